//! `storm rehearse`: a user's own cluster goes through outages.
//!
//! This file makes all runs, each with `sim::rehearse`, and `command` is the CLI. What needs no
//! simulation is in the crate `rehearsal`.

pub(crate) mod command;

pub use command::Disk;

use crate::runner::{Job, run_all};
use base::knobs::Knobs;
use rehearsal::{BrokenRun, Layout, LimitResult, Outage, OutageResult, Rehearsal, Stage};
use scenarios::{Scenario, Span};
use sim::rehearse::Trial;
use sim::run::plan::Plan;
use sim::run::report::Report;
use sim::trace::Level;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What to rehearse.
#[derive(clap::Args, Default)]
pub struct Options {
    /// Rehearse only this outage; can be repeated
    ///
    /// machine:NAME, zone:NAME, leader, majority, managers, cut:MACHINE, cut-zone:NAME,
    /// link:MACHINE,MACHINE, full-disk:MACHINE, lost-disk:MACHINE or rollout:SERVICE. A+B is both
    /// at once. A kind alone, such as `cut` or `pairs`, is all of that kind.
    #[arg(long, value_name = "NAME")]
    pub outage: Vec<String>,
    /// Runs of each outage [default: 2 to 20, by the size of the cluster]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub seeds: Option<u64>,
    /// Exit with code 1 if a run is without service for longer: web=5s, keys=3s, topic:orders=10s,
    /// or 5s for all others; can be repeated
    ///
    /// Calls that keep failing until the repair exceed any limit.
    /// Pairs, `majority` and `managers` count only if --outage names them.
    #[arg(long, value_name = "NAME=TIME")]
    pub max_outage: Vec<String>,
    /// Runs at the same time; 0 for one on each core
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub jobs: usize,
}

/// Makes all runs. `command` is the command line that names this cluster, for replays.
///
/// Fails for wrong options, and if the cluster does not work without a fault.
pub fn rehearse(stage: &Arc<Stage>, options: &Options, command: &str) -> Result<Rehearsal, String> {
    let mut limits = LimitResult::parse_all(&options.max_outage, stage)?;
    let layout = layout(stage)?;
    let outages = rehearsal::choose(stage, &layout, &options.outage)?;
    let seeds = options
        .seeds
        .unwrap_or_else(|| rehearsal::default_seeds(stage, &layout, &outages));
    let bar = crate::sweep::command::progress(seeds * outages.len() as u64);
    // Seed by seed, so that the estimate of the time left is soon right.
    let jobs =
        (1..=seeds).flat_map(|seed| outages.iter().map(move |it| job(stage, it, seed, None)));
    let mut reports: BTreeMap<String, Vec<Report>> = BTreeMap::new();
    run_all(jobs, crate::cli::parallel_runs(options.jobs), |report| {
        bar.inc(1);
        reports
            .entry(report.scenario.clone())
            .or_default()
            .push(report);
    });
    bar.finish_and_clear();
    let mut results = Vec::new();
    for outage in outages {
        let reports = reports.remove(&outage.title).unwrap_or_default();
        results.push(conclude(stage, outage, reports, command)?);
    }
    for limit in &mut limits {
        limit.judge(&results, !options.outage.is_empty());
    }
    Ok(Rehearsal {
        seeds,
        subjects: stage.subjects(),
        outages: results,
        are_chosen: !options.outage.is_empty(),
        limits,
        // Tasks that have no place come first: a terminal shows only some notes.
        notes: [layout.notes, stage.notes.clone()].concat(),
    })
}

/// Makes one run, and keeps its lines up to the level `keep`.
pub fn run_once(stage: &Arc<Stage>, outage: &Outage, seed: u64, keep: Option<Level>) -> Report {
    let mut report = Report::default();
    run_all([job(stage, outage, seed, keep)], 1, |made| report = made);
    report
}

/// Starts the cluster without a fault.
fn layout(stage: &Arc<Stage>) -> Result<Layout, String> {
    let report = run_once(stage, &Outage::of(Vec::new()), 1, None);
    if let Some(failure) = report.failures.first() {
        return Err(format!(
            "this cluster does not work even without an outage:\n  {}\n\
             Change the machines or the services, and rehearse again.",
            failure.text.replace('\n', "\n  ")
        ));
    }
    Ok(report.rehearsed.ok_or("the run has no result")?.layout)
}

fn conclude(
    stage: &Stage,
    outage: Outage,
    mut reports: Vec<Report>,
    command: &str,
) -> Result<OutageResult, String> {
    let name = sim::run::report::shell_word(&outage.name);
    let replay = |seed| format!("{command} --outage {name} --replay {seed}");
    let (mut runs, mut broken_runs) = (BTreeMap::new(), Vec::new());
    reports.sort_by_key(|report| report.seed);
    for report in reports {
        let seed = report.seed;
        broken_runs.extend(report.failures.first().map(|it| BrokenRun {
            seed,
            failure: it.text.clone(),
            replay: replay(seed),
        }));
        runs.extend(report.rehearsed.map(|it| (seed, it.figures)));
    }
    let effects = rehearsal::effects(stage, &runs, &replay).ok_or_else(|| {
        let why = broken_runs.first().map_or("", |it| &it.failure);
        format!(
            "no run of {name} came to its end: {why}\nThis is a bug. Please report it with: {}",
            replay(1)
        )
    })?;
    Ok(OutageResult {
        outage,
        effects,
        broken_runs,
    })
}

/// Nothing of this plan is drawn. The seed decides the timing of all messages, disks and elections.
fn job(stage: &Arc<Stage>, outage: &Outage, seed: u64, keep: Option<Level>) -> Job {
    let settings = &stage.blueprint.settings;
    let duration = stage.hold(&outage.faults).1 + 3 * stage.start_max();
    let mut scenario = Scenario::parse("").expect("every field has a default");
    scenario.name.clone_from(&outage.title);
    scenario.cluster.down_after_ms = settings.down_after_ms;
    // The runner's limit of CPU time follows from this, and is made for a few machines.
    let size = stage.blueprint.machines.len() + stage.services.len();
    scenario.cluster.duration_s = Span::one(duration.as_secs_f64() * size as f64);
    let plan = Plan {
        nodes: stage.managers().count() as u32,
        // Only runs with workers follow the state of the cluster.
        workers: stage.workers().count().max(1) as u32,
        profile: settings
            .profile
            .unwrap_or(base::config::Config::default().profile),
        knobs: Knobs::default(),
        net: sim::NetConfig::default(),
        strict_names: false,
        storage_threads: false,
        streams: !stage.topics.is_empty(),
        etcd: false,
        two_versions: false,
        auth: false,
        duration,
        clients: 0,
        trial: Some(Trial {
            stage: Arc::clone(stage),
            outage: outage.clone(),
        }),
        ..Plan::of(&scenario, seed, None)
    };
    Job::from_plan(plan, keep)
}
