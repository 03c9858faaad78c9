//! `storm replay`: one run again, as text or as a page.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "commands use the terminal and real files"
)]

use crate::inevitability;
use crate::plan_command::{self, ScenarioArg};
use crate::replay_page::{self, Branches};
use crate::runner::{Job, run_all};
use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use sim::run::report::Report;
use sim::trace::Level;
use std::path::PathBuf;

/// Branches for each point of the curve on a page.
const BRANCHES: u32 = 12;

#[derive(Args)]
pub(crate) struct ReplayArgs {
    #[command(flatten)]
    which: ScenarioArg,
    /// Seed to run
    #[arg(long, required_unless_present = "plan", conflicts_with = "plan")]
    seed: Option<u64>,
    /// Run this plan, from `storm plan` or `storm shrink`, instead of a scenario and seed
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scenario", "file"])]
    plan: Option<PathBuf>,
    /// Print only events up to this virtual time, in seconds
    #[arg(long, value_name = "SECONDS")]
    until: Option<f64>,
    /// Print only lines that contain this text, or the events of this node
    #[arg(long)]
    grep: Option<String>,
    /// Level of detail
    #[arg(long, value_enum, default_value_t = DetailLevel::Story)]
    level: DetailLevel,
    /// Write the run as a self-contained HTML page [default: replay.html]
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "replay.html")]
    #[arg(conflicts_with_all = ["until", "grep", "level"])]
    html: Option<PathBuf>,
    /// If the run fails, find when the failure became inevitable, by trying N branches at each of
    /// up to 15 points in time [default: 12 with --html, otherwise 0]
    #[arg(long, value_name = "N")]
    branches: Option<u32>,
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum DetailLevel {
    /// Faults, elections, membership, recoveries
    Story,
    /// Also connections, commits and the output of commands
    Detail,
    /// Everything
    All,
}

/// Runs one seed again and prints its events.
pub(crate) fn replay(args: &ReplayArgs) -> Result<bool> {
    let level = Some(args.level());
    let job = match (&args.plan, args.seed) {
        (Some(path), _) => Job::from_plan(plan_command::read_plan(path)?, level),
        (None, Some(seed)) => Job::new(&args.which.scenario()?, seed, level),
        (None, None) => bail!("replay needs a scenario and --seed, or --plan"),
    };
    run_and_show(job, args)
}

/// Runs `job`, and prints its events or writes its page. Returns whether the run passed.
pub(crate) fn run_and_show(job: Job, args: &ReplayArgs) -> Result<bool> {
    let mut report = None;
    run_all([job.clone()], 1, |replayed| report = Some(replayed));
    let report = report.context("the run has no report")?;
    let write_page = |path: &PathBuf, curve: &[Branches]| {
        std::fs::write(path, replay_page::render(&report, curve))
            .with_context(|| format!("writing {}", path.display()))
    };
    match &args.html {
        Some(path) => {
            // The curve of a long run takes minutes. The page is of use before that.
            write_page(path, &[])?;
            println!("wrote {}: open it in a browser", path.display());
        }
        None => print_events(&report, args),
    }
    print_verdict(&report);
    if let Some(curve) = measure_curve(&job, &report, args) {
        println!("{}", inevitability::describe(&curve));
        if let Some(path) = &args.html {
            write_page(path, &curve)?;
            println!("added the curve to {}", path.display());
        }
    }
    Ok(report.failures.is_empty())
}

/// When the failure of `report` became inevitable; none if it has none, or nobody asks.
fn measure_curve(job: &Job, report: &Report, args: &ReplayArgs) -> Option<Vec<Branches>> {
    // A run that was killed has no times.
    let plan = (!report.lines.is_empty()).then(|| job.plan())?;
    let failure = plan_command::main_failure(&plan, &report.failures)?;
    let Some(runs) = args.branches.or(args.html.as_ref().map(|_| BRANCHES)) else {
        println!("to see when it became inevitable, add --html or --branches {BRANCHES}");
        return None;
    };
    (runs > 0).then(|| {
        println!("searching when the failure became inevitable (--branches 0 skips this)");
        inevitability::measure(&plan, report, failure, runs)
    })
}

impl ReplayArgs {
    pub(crate) fn level(&self) -> Level {
        match self.level {
            _ if self.html.is_some() => Level::Traffic,
            DetailLevel::Story => Level::Story,
            DetailLevel::Detail => Level::Detail,
            DetailLevel::All => Level::All,
        }
    }

    /// Scenario and seed; none when a plan is replayed.
    pub(crate) fn run(&self) -> Option<(&str, u64)> {
        Some((self.which.name()?, self.seed?))
    }
}

/// Prints the recorded lines, one event per line, then measures.
fn print_events(report: &Report, args: &ReplayArgs) {
    let width = report
        .lines
        .iter()
        .map(|line| line.place.len())
        .max()
        .unwrap_or(4);
    for line in &report.lines {
        let seconds = line.at_us as f64 / 1e6;
        if args.until.is_some_and(|until| seconds > until) {
            break;
        }
        if args
            .grep
            .as_ref()
            .is_some_and(|word| !line.text.contains(word) && line.place != *word)
        {
            continue;
        }
        for (place, text) in line.text.lines().enumerate() {
            if place == 0 {
                println!("{seconds:10.6} s  {:width$}  {text}", line.place);
            } else {
                println!("{:12}  {:width$}  {text}", "", "");
            }
        }
    }
    println!();
    for (key, value) in &report.measures {
        println!("{key}: {value:.1}");
    }
}

fn print_verdict(report: &Report) {
    println!(
        "{} operations, {} writes acknowledged, {} virtual s, trace {} over {} events",
        report.operations,
        report.acknowledged,
        report.virtual_ms as f64 / 1_000.0,
        report.hash,
        report.events
    );
    if !report.errors.is_empty() {
        println!("errors returned to clients: {:?}", report.errors);
    }
    match report.failures.as_slice() {
        [] => println!("verdict: passed"),
        failures => {
            for failure in failures {
                println!("verdict: FAILED: {failure}");
            }
        }
    }
}
