//! `storm rehearse`: a user's own cluster goes through outages.
//!
//! This file makes all runs, each with `sim::rehearse`, and `command` is the CLI. What needs no
//! simulation is in the crate `rehearsal`.

pub(crate) mod command;
mod images;

pub use command::Disk;

use crate::runner::{Job, run_all};
use base::knobs::Knobs;
use rehearsal::{BrokenRun, Figures, Layout, LimitResult, Outage, OutageResult, Rehearsal, Stage};
use scenarios::{Scenario, Span};
use sim::rehearse::Trial;
use sim::run::plan::Plan;
use sim::run::report::Report;
use sim::trace::Level;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Runs of an outage whose runs do not agree.
const SEEDS_MAX: u64 = 6;

/// What to rehearse.
#[derive(clap::Args, Default)]
pub struct Options {
    /// Rehearse only this outage; repeatable
    ///
    /// One of machine:NAME, freeze:MACHINE, reboot:MACHINE, zone:NAME, leader, majority, managers,
    /// cut:MACHINE, cut-zone:NAME, link:MACHINE,MACHINE, full-disk:MACHINE, lost-disk:MACHINE,
    /// no-connections:MACHINE, public-link:MACHINE, mtu:MACHINE, read-only-disk:MACHINE,
    /// hung-proxy:MACHINE or rollout:SERVICE. A+B runs both at once. A kind alone, such as `cut` or
    /// `pairs`, selects all outages of that kind.
    #[arg(long, value_name = "NAME")]
    pub outage: Vec<String>,
    /// Repair each fault after this time [default: once the cluster has settled; 30s for a reboot]
    #[arg(long, value_name = "TIME", value_parser = outage_length)]
    pub outage_length: Option<Duration>,
    /// Also measure writes to the key-value store
    #[arg(long)]
    pub keys: bool,
    /// Number of runs per outage [default: until two agree, at most 6]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub seeds: Option<u64>,
    /// Exit with code 1 if downtime in any run exceeds this limit: web=5s, keys=3s,
    /// topic:orders=10s, or 5s for everything else; repeatable
    ///
    /// Requests that keep failing until the repair exceed any limit, and so does an unknown result.
    /// Pairs, `majority` and `managers` count only if they are selected with --outage.
    #[arg(long, value_name = "NAME=TIME")]
    pub max_outage: Vec<String>,
    /// Parallel runs; 0 means one per core
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub jobs: usize,
}

impl Options {
    /// The cluster under these options.
    pub fn stage(&self, cluster: blueprint::Blueprint) -> Result<Stage, String> {
        let mut stage = Stage::new(cluster)?;
        stage.outage_length = self.outage_length;
        if let Some(length) = self.outage_length {
            stage
                .notes
                .push(format!("Each fault is repaired after {length:?}."));
        }
        stage.has_keys |= self.keys || self.limits_keys();
        Ok(stage)
    }

    fn limits_keys(&self) -> bool {
        self.max_outage
            .iter()
            .any(|limit| limit.starts_with("keys="))
    }

    /// Whether `outage` needs another run after these, which are in the order of their seeds.
    /// `others` has the first run of each outage before it.
    fn needs_run(&self, outage: &Outage, reports: &[Report], others: &[&[Figures]]) -> bool {
        let count = reports.len() as u64;
        if let Some(seeds) = self.seeds {
            return count < seeds;
        }
        if self.outage.is_empty() && !outage.is_single() {
            return count == 0; // Neither the verdict nor a limit depends on it.
        }
        let runs = reports
            .iter()
            .filter_map(|report| report.rehearsed.as_ref());
        let runs = Vec::from_iter(runs.map(|run| run.figures.as_slice()));
        // The first run has the worst leader. An overview repeats it only to measure a time that no
        // other outage confirms, as the power loss of a machine does for its freeze.
        let is_overview = self.outage.is_empty() && self.max_outage.is_empty();
        if is_overview && let [only] = runs[..] {
            let mut confirming = others.iter();
            return !only.iter().all(Figures::is_all_or_nothing)
                && !confirming.any(|other| rehearsal::have_converged(&[*other, only]))
                && count < SEEDS_MAX;
        }
        count < SEEDS_MAX && !rehearsal::have_converged(&runs)
    }
}

fn outage_length(text: &str) -> Result<Duration, String> {
    match service::units::time_ms(text)? {
        ms @ 1_000..=3_600_000 => Ok(Duration::from_millis(ms)),
        _ => Err("it must be 1s to 1h".to_owned()),
    }
}

/// Makes all runs. `command` is the command line that names this cluster, for replays.
///
/// Fails for wrong options, and if the cluster does not work without a fault.
pub fn rehearse(stage: &Arc<Stage>, options: &Options, command: &str) -> Result<Rehearsal, String> {
    let mut limits = LimitResult::parse_all(&options.max_outage, stage)?;
    let layout = layout(stage)?;
    let outages = rehearsal::choose(stage, &layout, &options.outage)?;
    let mut reports = run_outages(stage, options, &outages);
    // A replay has no limits, but needs the same clients.
    let implied = options.limits_keys() && !options.keys;
    let command = &format!("{command}{}", if implied { " --keys" } else { "" });
    let mut results = Vec::new();
    for outage in outages {
        let reports = reports.remove(&outage.title).unwrap_or_default();
        results.push(conclude(stage, outage, reports, command)?);
    }
    for limit in &mut limits {
        limit.judge(&results, !options.outage.is_empty());
    }
    Ok(Rehearsal {
        seeds: results.iter().map(|row| row.runs).max().unwrap_or(0),
        subjects: stage.subjects(),
        outages: results,
        are_chosen: !options.outage.is_empty(),
        limits,
        // Tasks that have no place come first: a terminal shows only some notes.
        notes: [layout.notes, stage.notes.clone()].concat(),
    })
}

/// The reports by the title of their outage, in the order of their seeds.
fn run_outages(
    stage: &Arc<Stage>,
    options: &Options,
    outages: &[Outage],
) -> BTreeMap<String, Vec<Report>> {
    let bar = crate::sweep::command::progress(options.seeds.unwrap_or(2) * outages.len() as u64);
    let mut reports: BTreeMap<String, Vec<Report>> = BTreeMap::new();
    let (mut open, mut seeds) = (Vec::from_iter(outages), 1..=options.seeds.unwrap_or(1));
    while !open.is_empty() {
        // Seed by seed, so that the estimate of the time left is soon right.
        let jobs = seeds.clone().flat_map(|seed| {
            open.iter()
                .map(move |outage| job(stage, outage, seed, None))
        });
        run_all(jobs, crate::cli::parallel_runs(options.jobs), |report| {
            bar.inc(1);
            let known = reports.entry(report.scenario.clone()).or_default();
            known.insert(
                known.partition_point(|other| other.seed < report.seed),
                report,
            );
        });
        open.retain(|outage| {
            let before = outages
                .iter()
                .take_while(|other| other.title != outage.title);
            let firsts =
                before.filter_map(|other| reports.get(&other.title)?.first()?.rehearsed.as_ref());
            let others = Vec::from_iter(firsts.map(|run| run.figures.as_slice()));
            reports
                .get(&outage.title)
                .is_some_and(|known| options.needs_run(outage, known, &others))
        });
        let next = seeds.end() + 1;
        seeds = next..=next;
        bar.set_length(bar.position() + open.len() as u64);
    }
    bar.finish_and_clear();
    reports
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
    reports: Vec<Report>,
    command: &str,
) -> Result<OutageResult, String> {
    let name = sim::run::report::shell_word(&outage.name);
    let replay = |seed| format!("{command} --outage {name} --replay {seed}");
    let (mut runs, mut broken_runs) = (BTreeMap::new(), Vec::new());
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
            "no run of {name} completed: {why}\nThis is a bug. Please report it with: {}",
            replay(1)
        )
    })?;
    Ok(OutageResult {
        outage,
        runs: runs.len() as u64,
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
        auth: true,
        machines: stage.fits_init(),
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
