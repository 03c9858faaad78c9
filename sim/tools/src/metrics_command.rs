//! `storm metrics`: runs a scenario and writes the nodes' metrics as a unit test of alert rules.
//! `promtool test rules` then decides which alerts fire.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "a command uses the terminal and real files"
)]

use crate::plan_command::ScenarioArg;
use crate::runner::{Job, run_all_with};
use anyhow::{Context, Result, ensure};
use clap::Args;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use sim::run;
use sim::run::plan::{Plan, root_seed};
use sim::run::report::Report;
use sim::trace::monitoring::{Monitor, Scrapes};
use std::collections::BTreeSet;
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct MetricsArgs {
    #[command(flatten)]
    which: ScenarioArg,
    /// Seed to run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// File containing the alert rules to test; metrics that they do not use are omitted
    #[arg(long, value_name = "FILE")]
    rules: PathBuf,
    /// Output file for the unit test; run it with `promtool test rules FILE`
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// Runs one seed and writes the test. False if the run fails.
pub(crate) fn metrics(args: &MetricsArgs) -> Result<bool> {
    let scenario = args.which.scenario()?;
    let path = args.rules.display();
    let rules = std::fs::read_to_string(&args.rules).with_context(|| format!("reading {path}"))?;
    let full = std::path::absolute(&args.rules).with_context(|| format!("finding {path}"))?;
    let used = metric_names(&rules);
    ensure!(!used.is_empty(), "{path} uses no metric of Seaworthy");
    let job = Job::new(&scenario, args.seed, None);
    let mut failures = Vec::new();
    let mut scrapes = Scrapes::default();
    run_all_with([job], 1, simulate_with_monitoring, |_, mut report| {
        report.file = args.which.file();
        if !report.failures.is_empty() {
            println!("{}", report.describe_failure().unwrap_or_default());
        }
        (failures, scrapes) = (report.failures, report.scrapes.unwrap_or_default());
    });
    if !failures.is_empty() {
        return Ok(false);
    }
    scrapes.keep_metrics(&used);
    let text = scrapes.unit_test(&full.display().to_string(), &scenario.alerts);
    let out = args.out.display();
    std::fs::write(&args.out, text).with_context(|| format!("writing {out}"))?;
    let (series, minutes) = (scrapes.series.len(), scrapes.intervals / 4);
    println!("wrote {out}: {series} series over {minutes} minutes");
    Ok(true)
}

/// A scenario lists exactly the alerts that fire. So its plan has no clients that it does not ask
/// for, and does not depend on the name of its file.
fn plan(job: &Job) -> Plan {
    let mut rng = ChaCha8Rng::from_seed(root_seed(job.seed));
    Plan {
        // Otherwise nodes measure no time for their disks.
        storage_threads: true,
        two_versions: true,
        streams: job.scenario.workload.streams,
        etcd: false,
        auth: job.scenario.requires_auth(),
        ..Plan::draw(&job.scenario, job.seed, &mut rng)
    }
}

fn simulate_with_monitoring(job: &Job) -> Report {
    let monitor = Monitor::default();
    let mut report = run::run_monitored(plan(job), job.record_level, Some(monitor.clone()));
    report.scrapes = Some(monitor.scrapes());
    report
}

/// The metrics that rules use: ours, and `up`.
fn metric_names(rules: &str) -> BTreeSet<&str> {
    rules
        .split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
        .filter(|word| word.starts_with("seaworthy_") || *word == "up")
        .collect()
}
