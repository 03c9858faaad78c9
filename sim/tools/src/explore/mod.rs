//! `storm explore`: searches for a given time, groups the failures by cause, and saves a shrunk
//! plan of each.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a command uses the terminal, real files and real time"
)]

use crate::cli::{parallel_runs, scenarios_named};
use crate::plan_command::{active_bug, failures_of_bug, main_failure, size, write_plan};
use crate::runner::{Job, run_all_with, simulate};
use crate::shrink::{kind_of, shrink};
use crate::sweep::mix::Mix;
use anyhow::{Context, Result, ensure};
use clap::Args;
use indicatif::ProgressBar;
use scenarios::Costs;
use sim::planted::PlantedBug;
use sim::run::plan::Plan;
use sim::run::report::Report;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Only the first causes are shrunk, so that a broken build does not take hours.
const SHRUNK_MAX: usize = 10;

#[derive(Args)]
pub(crate) struct ExploreArgs {
    /// Wall-clock minutes during which new runs start; shrinking takes additional time
    #[arg(long, value_name = "N", default_value = "10", value_parser = parse_minutes)]
    minutes: Duration,
    /// Search only this scenario; repeatable [default: all, weighted as in a sweep]
    #[arg(long, value_name = "NAME")]
    scenario: Vec<String>,
    /// Search the scenario in this file
    #[arg(long, value_name = "FILE", conflicts_with = "scenario")]
    file: Option<PathBuf>,
    /// Plant this bug, to see what a finding looks like (see `storm planted --list`)
    #[arg(long)]
    bug: Option<String>,
    /// First seed of each scenario [default: derived from the clock, so different for each search]
    #[arg(long, value_name = "SEED")]
    first_seed: Option<u64>,
    /// Output directory for failing plans
    #[arg(long, value_name = "DIR", default_value = "failures")]
    out: PathBuf,
    /// Maximum number of runs for shrinking the plan of each cause
    #[arg(long, value_name = "RUNS", default_value_t = 150)]
    shrink: u64,
    /// Parallel runs; 0 means one per core
    #[arg(long, default_value_t = 0)]
    jobs: usize,
}

/// The runs that failed in the same way.
pub struct Cause {
    /// See [`kind_of`].
    pub kind: String,
    pub runs: u64,
    pub scenarios: BTreeSet<String>,
    /// The plan of the first run, and its failure.
    pub plan: Plan,
    pub failure: String,
    /// False if that run was killed. Each try to shrink it could take minutes.
    has_trace: bool,
}

/// Adds a run to `causes` if it has failed. Returns its cause if that is new.
pub fn group<'a>(causes: &'a mut Vec<Cause>, job: &Job, report: &Report) -> Option<&'a Cause> {
    let plan = (!report.failures.is_empty()).then(|| job.plan())?;
    let failure = main_failure(&plan, &report.failures)?;
    let (kind, scenario) = (kind_of(failure), plan.scenario.name.clone());
    if let Some(known) = causes.iter_mut().find(|cause| cause.kind == kind) {
        known.runs += 1;
        known.scenarios.insert(scenario);
        return None;
    }
    // The message of a panic is in the line after its place.
    let text = failure.text.replacen(":\n", ": ", 1);
    causes.push(Cause {
        kind,
        runs: 1,
        scenarios: BTreeSet::from([scenario]),
        plan,
        failure: text.lines().next().unwrap_or_default().to_owned(),
        has_trace: !report.hash.is_empty(),
    });
    causes.last()
}

/// Searches, shrinks and saves. Returns whether no run failed.
pub(crate) fn explore(args: &ExploreArgs) -> Result<bool> {
    let causes = search(args)?;
    let storm = sim_launch::invocation();
    for (index, cause) in causes.iter().enumerate() {
        let scenarios = Vec::from_iter(cause.scenarios.iter().cloned()).join(", ");
        println!("\n{}. {}", index + 1, cause.failure);
        println!("   runs    {}, in {scenarios}", cause.runs);
        println!("   found   {}", size(&cause.plan));
        let mut path = cause.path(&args.out, "");
        if index < SHRUNK_MAX && cause.has_trace && args.shrink > 0 {
            let small = shrink(&cause.plan, &cause.kind, args.shrink, failures_of_bug);
            path = cause.path(&args.out, "-shrunk");
            write_plan(&path, &small)?;
            println!("   shrunk  {}", size(&small));
        }
        println!("   {storm} replay --plan {} --html", path.display());
    }
    Ok(causes.is_empty())
}

/// Makes the runs. Each new cause is saved at once, so an interrupted search loses none.
fn search(args: &ExploreArgs) -> Result<Vec<Cause>> {
    let planted_bug = args.bug.as_deref().map(active_bug).transpose()?;
    let mix = args.mix(planted_bug)?;
    let out = &args.out;
    std::fs::create_dir_all(out).with_context(|| format!("creating {}", out.display()))?;
    let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let first_seed = args.first_seed.unwrap_or(sim::trace::micros(since_1970));
    println!(
        "searching for {:.0?}, first seed {first_seed}",
        args.minutes
    );
    let (bar, began) = (ProgressBar::new_spinner(), Instant::now());
    let (mut causes, mut runs, mut saved) = (Vec::new(), 0_u64, Ok(()));
    let in_time = mix
        .runs(first_seed)
        .take_while(|_| began.elapsed() < args.minutes);
    let jobs = in_time.map(|run| Job {
        planted_bug,
        ..Job::new(run.scenario, run.seed, None)
    });
    run_all_with(jobs, parallel_runs(args.jobs), simulate, |job, report| {
        runs += 1;
        if let Some(cause) = group(&mut causes, job, &report) {
            let path = cause.path(out, "");
            bar.suspend(|| println!("FAILED {}: {}", path.display(), cause.failure));
            if let Err(error) = write_plan(&path, &cause.plan) {
                saved = Err(error);
            }
        }
        let left = args.minutes.saturating_sub(began.elapsed()).as_secs();
        bar.set_message(format!("{runs} runs, {left} s left"));
    });
    bar.finish_and_clear();
    ensure!(
        runs > 0,
        "the time was too short for a run: raise --minutes"
    );
    let failed: u64 = causes.iter().map(|cause| cause.runs).sum();
    println!("{} passed, {failed} failed", runs - failed);
    saved.map(|()| causes)
}

impl ExploreArgs {
    fn mix(&self, planted: Option<PlantedBug>) -> Result<Mix> {
        Ok(if let Some(path) = &self.file {
            Mix::even(vec![crate::file::read(path)?])
        } else if !self.scenario.is_empty() {
            Mix::even(scenarios_named(&self.scenario)?)
        } else if let Some(planted) = planted {
            let names = planted.bug.scenarios.iter();
            Mix::even(names.filter_map(|name| scenarios::find(name)).collect())
        } else {
            Mix::by_cost(scenarios::all(), &Costs::stored())
        })
    }
}

impl Cause {
    fn path(&self, folder: &Path, suffix: &str) -> PathBuf {
        let name = self
            .plan
            .scenario
            .name
            .replace(|letter: char| !letter.is_alphanumeric(), "-");
        folder.join(format!("{name}-{}{suffix}.json", self.plan.seed))
    }
}

fn parse_minutes(text: &str) -> Result<Duration, &'static str> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let time = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    time.ok_or("expected a number above 0, for example 10 or 0.5")
}
