//! `storm save`: turns a failing plan into a scenario file that also fails, and that remains as a
//! regression test once the bug is fixed.
//!
//! A plan belongs to its commit: the next change moves every event a little. So the file has ranges
//! instead of exact times, as wide as possible while at least one of [`ONE_IN`] seeds fails in the
//! same way. The seed and the branches of the plan are left out.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "a command uses the terminal and real files"
)]

use crate::plan_command;
use crate::runner::{Job, run_all};
use crate::shrink::{kind_of, remove_stale_expectations};
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use scenarios::{Action, Cluster, Expectation, Scenario, Span, Step, Workload};
use sim::planted::PlantedBug;
use sim::run::plan::{Plan, fixed_knobs};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;
use workloads::sampling::PlannedStep;

/// A regression scenario fails in at least one of this many seeds.
const ONE_IN: u64 = 20;
/// How far times may move either way, seconds, widest first.
const TIME_SPREADS_S: [f64; 4] = [1.0, 0.4, 0.1, 0.0];
/// Maximum number of probes that a file expects.
const PROBES_MAX: usize = 3;

#[derive(Args)]
pub(crate) struct SaveArgs {
    /// Failing plan from `storm shrink`
    plan: PathBuf,
    /// Name of the scenario
    name: String,
    /// File to write [default: NAME.toml]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Number of seeds to try with each version of the file
    #[arg(long, value_name = "N", default_value_t = 60)]
    seeds: u64,
    /// Parallel runs; 0 means one per core
    #[arg(long, default_value_t = 0)]
    jobs: usize,
}

/// Results of one version of the file.
#[derive(Default)]
struct VersionResult {
    /// Seeds that failed as the plan does.
    failed: Vec<u64>,
    /// Number of runs in which each probe was hit.
    probes: BTreeMap<String, u64>,
}

/// Finds the widest ranges, and writes the file. Returns false, because the scenario fails.
pub(crate) fn save(args: &SaveArgs, at_once: usize) -> Result<bool> {
    ensure!(args.seeds >= ONE_IN, "--seeds must be at least {ONE_IN}");
    let plan = plan_command::read_plan(&args.plan)?;
    let first = plan_command::failures(&plan);
    let Some(failure) = plan_command::main_failure(&plan, &first) else {
        bail!("the run of {} passes", args.plan.display());
    };
    let (kind, failure) = (kind_of(failure), failure.first_line());
    let at_once = if args.jobs > 0 { args.jobs } else { at_once };
    println!("fails: {failure}");
    for knobs in [BTreeMap::new(), fixed_knobs(&plan.unscaled_knobs())] {
        for spread_s in TIME_SPREADS_S {
            let mut scenario = scenario_of(&plan, &args.name, spread_s, &knobs);
            let tried = run_version(&scenario, plan.planted_bug, args.seeds, at_once, &kind);
            let (failed, seeds) = (tried.failed.len() as u64, args.seeds);
            println!(
                "times +-{spread_s} s, {} fixed knobs: {failed} of {seeds} seeds fail",
                knobs.len()
            );
            if failed * ONE_IN < seeds {
                continue;
            }
            scenario.probes = expected(&tried.probes, seeds);
            let out = args.out.clone();
            let out = out.unwrap_or_else(|| format!("{}.toml", args.name).into());
            let text = write(&scenario, failure, &tried.failed)?;
            std::fs::write(&out, text).with_context(|| format!("writing {}", out.display()))?;
            println!(
                "wrote {}; add a description, and list it in scenarios/src/registry.rs",
                out.display()
            );
            return Ok(false);
        }
    }
    bail!(
        "no scenario made from this plan fails in one of {ONE_IN} seeds: the failure needs the exact schedule of the plan"
    )
}

/// Runs one version of the file.
fn run_version(
    scenario: &Scenario,
    planted_bug: Option<PlantedBug>,
    seeds: u64,
    at_once: usize,
    kind: &str,
) -> VersionResult {
    let mut tried = VersionResult::default();
    let jobs = (1..=seeds).map(|seed| Job {
        planted_bug,
        ..Job::new(scenario, seed, None)
    });
    run_all(jobs, at_once, |report| {
        if report
            .failures
            .iter()
            .any(|failure| kind_of(failure) == kind)
        {
            tried.failed.push(report.seed);
        }
        for probe in report.probes.into_keys() {
            *tried.probes.entry(probe).or_default() += 1;
        }
    });
    tried.failed.sort_unstable();
    tried
}

/// The probes that best show that the scenario works: the rarest of those that half of the runs
/// hit.
fn expected(probes: &BTreeMap<String, u64>, seeds: u64) -> BTreeMap<String, u64> {
    let mut often: Vec<_> = probes
        .iter()
        .filter(|(_, runs)| **runs * 2 >= seeds)
        .collect();
    often.sort_by_key(|(_, runs)| **runs);
    let rarest = often.into_iter().take(PROBES_MAX);
    rarest.map(|(probe, _)| (probe.clone(), 5)).collect()
}

/// The scenario that draws plans like `plan`.
pub fn scenario_of(
    plan: &Plan,
    name: &str,
    spread_s: f64,
    knobs: &BTreeMap<String, Span>,
) -> Scenario {
    // The seed may not have drawn a step that an expectation names.
    let mut plan = plan.clone();
    remove_stale_expectations(&mut plan);
    let client_config = &plan.client_config;
    let mix = client_config.mix.iter();
    let mix: BTreeMap<String, u32> = mix
        .map(|(kind, weight)| (kind.name().to_owned(), *weight))
        .collect();
    let mut scenario = Scenario {
        name: name.to_owned(),
        handbook: false,
        cluster: Cluster {
            nodes: vec![plan.nodes],
            profiles: vec![format!("{:?}", plan.profile).to_lowercase()],
            duration_s: Span::one(tenths(plan.duration.as_secs_f64())),
            random_knobs: 0.0,
            machines: plan.machines.into(),
            workers: Span::one(plan.workers.into()),
            knobs: knobs.clone(),
            auth: if plan.auth {
                Some(scenarios::Auth::Required)
            } else {
                plan.scenario.cluster.auth
            },
            ..plan.scenario.cluster.clone()
        },
        workload: Workload {
            clients: Span::one(plan.clients.into()),
            keys: Span::one(client_config.keys.into()),
            pause_ms: Span {
                low: client_config.pause.0.as_secs_f64() * 1e3,
                high: client_config.pause.1.as_secs_f64() * 1e3,
            },
            timeout_s: Span::one(tenths(client_config.timeout.as_secs_f64())),
            calm_factor: client_config.calm_factor,
            value_bytes: Span::one(client_config.value_len as f64),
            always: mix.keys().cloned().collect(),
            mix,
            watchers: plan.watchers,
            machines: (plan.scenario.workload.machines.as_ref())
                .filter(|_| plan.changes_machines())
                .map(|table| scenarios::Machines {
                    share: 1.0,
                    operations: plan.machine_operations.clone(),
                    count: Span::one(plan.machine_operations.len() as f64),
                    interrupted: table.interrupted,
                }),
            generated: scenarios::Generated {
                keys: plan.generated.keys.is_some().into(),
                streams: plan.generated.streams.is_some().into(),
                services: plan.generated.services.is_some().into(),
                api: plan.generated.api.is_some().into(),
                backups: plan.generated.backups.into(),
                standby: plan.generated.standby.into(),
                webhooks: plan.generated.webhooks.into(),
                floating_ip: plan.generated.floating_ip.into(),
                builtin: plan.generated.builtin.into(),
                restores: plan.generated.restores.into(),
                replicated_volumes: plan.generated.replicated_volumes.into(),
                ..plan.scenario.workload.generated
            },
            ..plan.scenario.workload.clone()
        },
        step: plan
            .steps
            .iter()
            .map(|planned| step_of(planned, spread_s))
            .collect(),
        random: None,
        sweep: scenarios::Sweep::default(),
        ..plan.scenario.clone()
    };
    // These have their own clients, and their files must have no workload.
    if scenario.has_operator_script() {
        scenario.workload = Workload::default();
    }
    scenario
}

/// The step at about the same time, with the same choices.
fn step_of(planned: &PlannedStep, spread_s: f64) -> Step {
    let at_s = planned.at.as_secs_f64();
    Step {
        at_s: Span {
            low: tenths((at_s - spread_s).max(0.0)),
            high: tenths(at_s + spread_s),
        },
        chance: 1.0,
        action: with_drawn_choices(planned),
        ..planned.step.clone()
    }
}

/// The action with the choices that the plan had drawn. Other ranges are unchanged.
fn with_drawn_choices(planned: &PlannedStep) -> Action {
    let mut action = planned.step.action.clone();
    let fix = |span: &mut Span, share: usize| {
        *span = Span::one(tenths(span.at(planned.shares[share])));
    };
    match &mut action {
        Action::Crash { how, down_s, .. } => {
            *how = vec![*planned.pick(how, 0)];
            fix(down_s, 1);
        }
        Action::Partition { cut, flow, for_s } => {
            (*cut, *flow) = (vec![*planned.pick(cut, 0)], vec![*planned.pick(flow, 1)]);
            fix(for_s, 2);
        }
        Action::CutOff { flow, for_s, .. } => {
            *flow = vec![*planned.pick(flow, 0)];
            fix(for_s, 1);
        }
        Action::AddManager { token, for_s } => {
            *token = vec![*planned.pick(token, 0)];
            fix(for_s, 1);
        }
        _ => {}
    }
    action
}

/// Rounds to tenths, for readability.
fn tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// The text of the file, with one table per step.
pub fn write(scenario: &Scenario, failure: &str, seeds: &[u64]) -> Result<String> {
    let (steps, expect) = (&scenario.step, &scenario.expect);
    let head = Scenario {
        title: scenario.name.replace('-', " "),
        summary: format!("Failed once: {failure}"),
        step: Vec::new(),
        expect: Vec::new(),
        ..scenario.clone()
    };
    // Inline tables, as in the other scenario files.
    let table = toml::Table::try_from(&head)?;
    let mut out = format!("# Written by `storm save`. Before the fix, seeds {seeds:?} failed.\n");
    for (key, value) in table
        .iter()
        .filter(|(_, value)| !value.is_table() && !is_empty(value))
    {
        writeln!(out, "{key} = {value}")?;
    }
    for (key, value) in &table {
        if let Some(part) = value.as_table() {
            writeln!(out, "\n[{key}]")?;
            for (key, value) in part {
                writeln!(out, "{} = {value}", toml::Value::from(key.as_str()))?;
            }
        }
    }
    for step in steps {
        let step = toml::Table::try_from(step)?;
        out.push_str("\n[[step]]\n");
        for (key, value) in &step {
            writeln!(out, "{key} = {value}")?;
        }
    }
    for expectation in expect
        .iter()
        .chain(expect.is_empty().then_some(&default_expectation()))
    {
        out.push_str("\n[[expect]]\n");
        for (key, value) in &toml::Table::try_from(expectation)? {
            writeln!(out, "{key} = {value}")?;
        }
    }
    Ok(out)
}

/// Whether a value is an empty list.
fn is_empty(value: &toml::Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty)
}

/// The expectation that every scenario has at least.
fn default_expectation() -> Expectation {
    Expectation {
        id: "T-18".to_owned(),
        measure: "acknowledged_writes_lost".to_owned(),
        max: Some(0.0),
        unit: "writes".to_owned(),
        text: "Acknowledged writes lost.".to_owned(),
        ..Expectation::default()
    }
}
