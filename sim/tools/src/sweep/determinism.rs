//! `storm determinism`: makes the runs of a sweep twice, and compares their traces.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "a command uses the terminal, and starts processes"
)]

use super::command::SweepArgs;
use super::mix::Run;
use crate::cli::FIXED_ADDRESSES;
use crate::runner::{Job, run_all};
use anyhow::{Context, Result};
use sim::run::plan::Plan;
use sim::run::report::Report;
use sim::trace::Level;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;

/// One of this many runs is repeated in a fresh process, and another one has a branch.
const FRESH_EVERY: usize = 8;
/// The time of that branch: among the faults of most short runs.
const BRANCH_AT_US: u64 = 2_000_000;

/// Hash, events and polls of each run, by scenario and seed.
type Traces = BTreeMap<(String, u64), (String, u64, u64)>;

/// Makes each run twice, in ways that must not change it. The first one records its events. The
/// second one has another number of neighbours, and its plan was written and read as JSON; or it
/// has a fresh process, as a replay does. Returns whether all traces are equal.
pub(crate) fn determinism(args: &SweepArgs, default_seed: u64) -> Result<bool> {
    let (mix, first_seed) = (args.mix()?, args.first_seed(default_seed));
    let runs: Vec<Run<'_>> = mix.runs(first_seed).take(args.seeds).collect();
    let (mut first, mut second) = (Traces::new(), Traces::new());
    let job = |index: usize| {
        let job = args.job(runs[index]);
        if index % FRESH_EVERY == 1 {
            Job::from_plan(job.plan().branch(BRANCH_AT_US, job.seed), None)
        } else {
            job
        }
    };
    let recorded = runs.iter().enumerate().map(|(index, run)| Job {
        // The capture for the replay page needs much memory in long runs.
        record_level: Some(if run.scenario.short && index % 4 == 1 {
            Level::Traffic
        } else {
            Level::Story
        }),
        ..job(index)
    });
    run_all(recorded, args.at_once(), |report| add(&mut first, report));
    let (mut fresh, mut from_json) = (Vec::new(), Vec::new());
    for (index, run) in runs.iter().enumerate() {
        if index % FRESH_EVERY == 0 {
            fresh.push(run);
        } else {
            let text = job(index).plan().to_json();
            let plan = text.and_then(|text| Plan::from_json(&text));
            from_json.push(Job::from_plan(plan.map_err(anyhow::Error::msg)?, None));
        }
    }
    run_all(from_json, args.at_once() + 1, |report| {
        add(&mut second, report)
    });
    for some in fresh.chunks(args.at_once()) {
        let start =
            |(core, run): (usize, &&Run<'_>)| NewProcess::start(&run.scenario.name, run.seed, core);
        let started: Result<Vec<_>> = some.iter().enumerate().map(start).collect();
        for process in started? {
            add(&mut second, process.report()?);
        }
    }
    let mut failed = 0;
    for (index, run) in runs.iter().enumerate() {
        let key = (run.scenario.name.clone(), run.seed);
        if !first.contains_key(&key) || !second.contains_key(&key) {
            failed += 1;
        } else if first[&key] != second[&key] {
            failed += 1;
            println!("DIFFERS {} seed {}", run.scenario.name, run.seed);
            show_first_difference(job(index));
        }
    }
    println!("{} passed, {failed} failed", runs.len() - failed);
    Ok(failed == 0)
}

/// A run that has died has no trace. Two of them would look equal.
fn add(traces: &mut Traces, report: Report) {
    if report.hash.is_empty() {
        return println!("{}", report.describe_failure().unwrap_or_default());
    }
    let trace = (report.hash, report.events, report.polls);
    traces.insert((report.scenario, report.seed), trace);
}

/// A fresh process of this program that runs one seed.
struct NewProcess {
    process: std::process::Child,
    /// File for its report.
    file: PathBuf,
}

impl NewProcess {
    /// Starts it on the core with the index `core`.
    #[expect(unsafe_code, reason = "std has no safe API for the core of a process")]
    fn start(scenario: &str, seed: u64, core: usize) -> Result<NewProcess> {
        use std::os::unix::process::CommandExt;
        let name = format!("storm-{}-{scenario}-{seed}.json", std::process::id());
        let file = std::env::temp_dir().join(name);
        let mut program = std::process::Command::new(std::env::current_exe()?);
        program.args(["run", "--scenario", scenario, "--json"]);
        program.arg(&file).args(["--seed", &seed.to_string()]);
        program.env_remove(FIXED_ADDRESSES);
        program.stdout(Stdio::null()).stderr(Stdio::piped());
        // A run takes the first core that its program may use.
        let pin = move || {
            simdisk::World::pin_to_core(core);
            Ok(())
        };
        // SAFETY: this process has one thread, so its copy may do everything.
        unsafe { program.pre_exec(pin) };
        let process = program.spawn().context("starting this program again")?;
        Ok(NewProcess { process, file })
    }

    /// Waits for its report.
    fn report(self) -> Result<Report> {
        // The verdict does not matter here; a process that did not run leaves no report.
        let output = self.process.wait_with_output()?;
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        std::fs::remove_file(&self.file).ok();
        serde_json::from_str(text.lines().next().unwrap_or_default()).with_context(|| {
            format!(
                "no report in {}: {}",
                self.file.display(),
                String::from_utf8_lossy(&output.stderr)
            )
        })
    }
}

/// Prints the first line that differs between two runs of a seed.
fn show_first_difference(mut job: Job) {
    job.record_level = Some(Level::All);
    let mut both = Vec::new();
    for _ in 0..2 {
        run_all([job.clone()], 1, |report| both.push(report));
    }
    let [a, b] = both.as_slice() else { return };
    let show = |line: Option<&sim::run::report::EventLine>| {
        line.map_or("(ended)".to_owned(), |line| {
            format!(
                "{:.6} s {} {}",
                line.at_us as f64 / 1e6,
                line.place,
                line.text
            )
        })
    };
    for place in 0..a.lines.len().max(b.lines.len()) {
        let (line, other) = (show(a.lines.get(place)), show(b.lines.get(place)));
        if line != other {
            println!("  line {place}:\n    {line}\n    {other}");
            return;
        }
    }
    println!(
        "  all recorded lines are equal; file operations or random draws differ (hashes {} and {})",
        a.hash, b.hash
    );
}
