//! Simulated runs with a mutant or a past bug.

use super::build::Built;
use super::program::{End, wait, with_mutant};
use crate::shrink::kind_of;
use anyhow::{Result, ensure};
use sim::run::report::Report;
use std::path::PathBuf;
use std::time::Duration;

/// Runs hang if they give no report for so long. `storm` itself ends those that only compute.
const HANG_TIMEOUT: Duration = Duration::from_secs(600);

/// The simulator of the copy.
pub(super) struct Simulator {
    program: PathBuf,
    /// Folder for results that belong to this build.
    pub(super) folder: PathBuf,
    /// Parallel runs.
    jobs: usize,
}

/// Runs up to the first one that failed because of a mutant.
pub(super) struct Sweep {
    pub(super) reports: Vec<Report>,
    /// Scenario, seed and kind of that failure.
    pub(super) failure: Option<String>,
}

impl Simulator {
    pub(super) fn build(built: &Built, jobs: usize) -> Result<Simulator> {
        let (program, folder) = (built.storm()?, built.results.clone());
        Ok(Simulator {
            program,
            folder,
            jobs,
        })
    }

    /// Up to `runs` runs of `scenarios` with the mutant `number`. A failure counts if it happens
    /// again, and not without the mutant.
    pub(super) fn sweep(&self, number: u32, scenarios: &[String], runs: u64) -> Result<Sweep> {
        let mut failures_max = 1;
        loop {
            let mut args = vec![
                format!("--seeds={runs}"),
                "--first-seed=1".to_owned(),
                format!("--failures-max={failures_max}"),
            ];
            args.extend(scenarios.iter().map(|name| format!("--scenario={name}")));
            let reports = self.run(number, &args)?;
            let mut unrelated = 0;
            let mut failure = None;
            for report in reports.iter().filter(|report| !report.failures.is_empty()) {
                let (scenario, seed) = (&report.scenario, report.seed);
                let same = [format!("--scenario={scenario}"), format!("--seed={seed}")];
                let fails = |number| anyhow::Ok(!self.run(number, &same)?[0].failures.is_empty());
                if fails(number)? && !fails(0)? {
                    failure = describe_failure(report);
                    break;
                }
                println!("{scenario} failed with seed {seed}, but not because of the mutant");
                unrelated += 1;
            }
            if failure.is_some() || unrelated < failures_max {
                return Ok(Sweep { reports, failure });
            }
            failures_max = unrelated + 1;
        }
    }

    /// The reports of `storm run` with `args` and the mutant `number`; at least one.
    pub(super) fn run(&self, number: u32, args: &[String]) -> Result<Vec<Report>> {
        self.run_within(number, args, None)
    }

    /// One run with the mutant `number`. It fails if it needs more than `cpu_max`.
    pub(super) fn run_one(
        &self,
        number: u32,
        scenario: &str,
        seed: u64,
        cpu_max: Duration,
    ) -> Result<Report> {
        let args = [format!("--scenario={scenario}"), format!("--seed={seed}")];
        Ok(self.run_within(number, &args, Some(cpu_max))?.remove(0))
    }

    fn run_within(
        &self,
        number: u32,
        args: &[String],
        cpu_max: Option<Duration>,
    ) -> Result<Vec<Report>> {
        let file = self.folder.join(format!("runs-{number}.jsonl"));
        std::fs::remove_file(&file).ok();
        let mut storm = with_mutant(&self.program, number, cpu_max);
        storm.args(["run", &format!("--jobs={}", self.jobs), "--json"]);
        storm.arg(&file).args(args).env_remove("STORM_FIXED");
        let end = wait(storm, HANG_TIMEOUT, Some(&file))?;
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let reports: Vec<Report> = text.lines().flat_map(serde_json::from_str).collect();
        ensure!(
            end != End::Killed && !reports.is_empty(),
            "no result from `STORM_MUTANT={number} {} run {}`",
            self.program.display(),
            args.join(" ")
        );
        Ok(reports)
    }
}

/// Scenario, seed and kind of the run's failure, if it has one.
pub(super) fn describe_failure(report: &Report) -> Option<String> {
    let kind = kind_of(report.failures.first()?);
    // The text of a panic has paths of this machine.
    let kind = kind.split(':').next().unwrap_or_default().trim();
    Some(format!(
        "`{}`, seed {}: {kind}",
        report.scenario, report.seed
    ))
}
