//! `storm plan` and `storm shrink`: plans as files, and the smallest plan that still fails.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "commands use the terminal and real files"
)]

use crate::cli::scenarios_named;
use crate::file;
use crate::runner::{Job, run_all};
use crate::shrink::{kind_of, shrink};
use anyhow::{Context, Result, bail};
use clap::Args;
use scenarios::{Checker, Failure, Scenario};
use sim::planted::PlantedBug;
use sim::run::branch::Branch;
use sim::run::plan::Plan;
use sim::trace::micros;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A built-in scenario, or one from a file.
#[derive(Args)]
pub(crate) struct ScenarioArg {
    /// Name of a scenario (see `storm list`)
    scenario: Option<String>,
    /// Use the scenario in this file; `storm new` writes a template
    #[arg(long, value_name = "FILE", conflicts_with = "scenario")]
    file: Option<PathBuf>,
}

impl ScenarioArg {
    /// The name of a built-in scenario.
    pub(crate) fn name(&self) -> Option<&str> {
        self.scenario.as_deref()
    }

    /// The file of a scenario that is not built in.
    pub(crate) fn file(&self) -> Option<String> {
        Some(self.file.as_ref()?.display().to_string())
    }

    pub(crate) fn scenario(&self) -> Result<Scenario> {
        match &self.file {
            Some(path) => file::read(path),
            None => {
                let name = self.scenario.clone();
                let name = name
                    .context("missing scenario: give a name from `storm list`, or --file FILE")?;
                Ok(scenarios_named(&[name])?.remove(0))
            }
        }
    }
}

#[derive(Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    which: ScenarioArg,
    /// Seed of the plan
    #[arg(long, required_unless_present = "plan")]
    seed: Option<u64>,
    /// Start from the plan in this file instead of a scenario and seed
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["scenario", "file", "seed", "bug"])]
    plan: Option<PathBuf>,
    /// Add a branch: from this virtual time on, the run uses different random numbers; repeatable
    #[arg(long, value_name = "SECONDS:SALT", value_parser = parse_branch)]
    branch: Vec<Branch>,
    /// Plant this bug in the nodes (see `storm planted --list`)
    #[arg(long)]
    bug: Option<String>,
}

#[derive(Args)]
pub(crate) struct ShrinkArgs {
    #[command(flatten)]
    plan: PlanArgs,
    /// Output file for the smallest plan
    #[arg(long, default_value = "plan.json")]
    out: PathBuf,
    /// Maximum number of runs to try
    #[arg(long, default_value_t = 300)]
    runs: u64,
}

fn parse_branch(text: &str) -> Result<Branch, &'static str> {
    let branch = text.split_once(':').and_then(|(seconds, salt)| {
        let at_us = micros(Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?);
        let salt = salt.parse().ok()?;
        Some(Branch { at_us, salt })
    });
    branch.ok_or("expected a time in seconds and a whole number, for example 2.5:1")
}

fn chosen_plan(args: &PlanArgs) -> Result<Plan> {
    let planted = args.bug.as_deref().map(active_bug).transpose()?;
    let mut plan = match (&args.plan, args.seed) {
        (Some(path), _) => read_plan(path)?,
        (None, Some(seed)) => Plan::of(&args.which.scenario()?, seed, planted),
        (None, None) => bail!("give a scenario and --seed, or --plan"),
    };
    plan.branches.extend(&args.branch);
    plan.branches.sort_by_key(|branch| branch.at_us);
    Ok(plan)
}

/// The planted bug called `name`, switched on.
pub(crate) fn active_bug(name: &str) -> Result<PlantedBug> {
    let bug = sim::planted::find(name)
        .with_context(|| format!("unknown bug '{name}': see `storm planted --list`"))?;
    Ok(PlantedBug {
        bug,
        is_active: true,
    })
}

pub(crate) fn plan(args: &PlanArgs) -> Result<bool> {
    let text = chosen_plan(args)?.to_json().map_err(anyhow::Error::msg)?;
    println!("{text}");
    Ok(true)
}

pub(crate) fn read_plan(path: &Path) -> Result<Plan> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    Plan::from_json(&text)
        .map_err(anyhow::Error::msg)
        .with_context(|| format!("{} is not a valid plan", path.display()))
}

pub(crate) fn write_plan(path: &Path, plan: &Plan) -> Result<()> {
    let text = plan.to_json().map_err(anyhow::Error::msg)?;
    std::fs::write(path, text + "\n").with_context(|| format!("writing {}", path.display()))
}

/// The failures of a run of `plan`.
pub(crate) fn failures(plan: &Plan) -> Vec<Failure> {
    let mut failures = Vec::new();
    run_all([Job::from_plan(plan.clone(), None)], 1, |report| {
        failures = report.failures
    });
    failures
}

/// As [`failures`], but without those that the plan also has without its planted bug. A smaller
/// plan can break an expectation by itself, for example with too few workers.
pub(crate) fn failures_of_bug(plan: &Plan) -> Vec<Failure> {
    let mut found = failures(plan);
    let mut without = plan.clone();
    if let Some(planted) = without.planted_bug.as_mut().filter(|_| !found.is_empty())
        && !planted.bug.checkers.contains(&Checker::Canary)
    {
        planted.is_active = false;
        let kinds: Vec<String> = failures(&without).iter().map(kind_of).collect();
        found.retain(|failure| !kinds.contains(&kind_of(failure)));
    }
    found
}

/// The failure that stands for a run of `plan`: the first one of a checker for its planted bug, or
/// else the first one.
pub(crate) fn main_failure<'a>(plan: &Plan, failures: &'a [Failure]) -> Option<&'a Failure> {
    let checkers = plan
        .planted_bug
        .map_or(&[][..], |planted| planted.bug.checkers);
    let is_of_bug = |failure: &&Failure| failure.checker.is_some_and(|by| checkers.contains(&by));
    failures.iter().find(is_of_bug).or(failures.first())
}

/// Finds the smallest plan that fails in the same way, and writes it. Returns false, as every
/// command that saw a failure.
pub(crate) fn shrink_and_save(args: &ShrinkArgs) -> Result<bool> {
    let whole = chosen_plan(&args.plan)?;
    let first = failures(&whole);
    let Some(failure) = main_failure(&whole, &first) else {
        bail!("this run passes: there is nothing to shrink");
    };
    let kind = kind_of(failure);
    println!("fails: {}", failure.first_line());
    let mut runs = 0;
    let small = shrink(&whole, &kind, args.runs, |plan| {
        runs += 1;
        failures_of_bug(plan)
    });
    write_plan(&args.out, &small)?;
    println!(
        "after {runs} runs, reduced from {}\n                        to {}\nto replay it: storm replay --plan {out} --html\nto keep it:   storm save {out} NAME",
        size(&whole),
        size(&small),
        out = args.out.display()
    );
    Ok(false)
}

/// Describes the size of a plan.
pub(crate) fn size(plan: &Plan) -> String {
    format!(
        "{} steps, {} managers, {} workers, {} clients, {} kinds of operations, {} keys, {:.1} s",
        plan.steps.len(),
        plan.nodes,
        plan.workers,
        plan.clients,
        plan.client_config.mix.len(),
        plan.client_config.keys,
        plan.duration.as_secs_f64()
    )
}
