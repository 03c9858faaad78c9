//! `storm run` and `storm merge`.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "commands use the terminal, real files and real time"
)]

use super::mix::{Mix, Run, Shard};
use super::summary::Summary;
use crate::cli::{parallel_runs, scenarios_named};
use crate::runner::{Job, run_all};
use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::RangedU64ValueParser;
use indicatif::{ProgressBar, ProgressStyle};
use scenarios::{Costs, Scenario};
use sim::run::report::Report;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::time::Instant;

/// The file with the stored costs, in the sources of this program.
const COSTS_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scenarios/costs.toml");

/// Largest sweep: years of a core.
const RUNS_MAX: u64 = 1_000_000_000;

/// A smaller sweep leaves the program where a profiler finds its functions.
const HUGE_PAGES_RUNS_MIN: usize = 1_000;

/// Which runs to make.
#[derive(Args)]
pub(crate) struct SweepArgs {
    /// Number of runs; most are short, and 10000 runs cover every scenario
    #[arg(long, value_name = "N", default_value_t = 300)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=RUNS_MAX))]
    pub(crate) seeds: usize,
    /// First seed of each scenario [default: the one that CI uses]
    #[arg(long, value_name = "SEED")]
    first_seed: Option<u64>,
    /// Run only this scenario; repeatable
    #[arg(long, value_name = "NAME")]
    scenario: Vec<String>,
    /// Give every scenario the same number of runs, regardless of its cost
    #[arg(long)]
    evenly: bool,
    /// Parallel runs; 0 means one per core. Runs use the first cores, so separate concurrent sweeps
    /// with `taskset`
    #[arg(long, default_value_t = 0)]
    jobs: usize,
}

#[derive(Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) sweep: SweepArgs,
    /// Run only this seed, once per scenario
    #[arg(long, conflicts_with_all = ["seeds", "first_seed"])]
    seed: Option<u64>,
    /// Run the scenario in this file; repeatable. `storm new` writes a template
    #[arg(long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Run only shard I of N; I starts at 1. `storm merge` combines the shards' --json files
    #[arg(long, value_name = "I/N")]
    shard: Option<Shard>,
    /// Write one JSON line per run to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Start no new runs after this many failures
    #[arg(long, value_name = "N", default_value_t = 50)]
    failures_max: usize,
    /// Record the cost of these runs in scenarios/costs.toml, which is used to weight sweeps
    #[arg(long, conflicts_with = "file")]
    pub(crate) write_costs: bool,
}

#[derive(Args)]
pub(crate) struct MergeArgs {
    /// Files from `storm run --json`
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Expected total number of runs in the files
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Skip the density and cost checks, for shards that were run with --evenly or --scenario
    #[arg(long)]
    evenly: bool,
}

impl SweepArgs {
    /// The chosen scenarios, divided as the flags say.
    pub(crate) fn mix(&self) -> Result<Mix> {
        let scenarios = scenarios_named(&self.scenario)?;
        check_names(&scenarios)?;
        Ok(if self.is_by_cost() {
            Mix::by_cost(scenarios, &Costs::stored())
        } else {
            Mix::even(scenarios)
        })
    }

    fn is_by_cost(&self) -> bool {
        !self.evenly && self.scenario.is_empty()
    }

    /// The first seed; `default_seed` unless a flag sets it.
    pub(crate) fn first_seed(&self, default_seed: u64) -> u64 {
        self.first_seed.unwrap_or(default_seed)
    }

    pub(crate) fn at_once(&self) -> usize {
        parallel_runs(self.jobs)
    }

    /// The job for a run.
    pub(crate) fn job(&self, run: Run<'_>) -> Job {
        Job::new(run.scenario, run.seed, None)
    }
}

impl RunArgs {
    fn is_by_cost(&self) -> bool {
        self.sweep.is_by_cost() && self.file.is_empty() && self.seed.is_none()
    }

    /// The mix, and the files of its scenarios that are not built in, by name.
    fn mix_and_files(&self) -> Result<(Mix, BTreeMap<String, String>)> {
        let mut files = BTreeMap::new();
        if self.is_by_cost() {
            return Ok((self.sweep.mix()?, files));
        }
        let mut scenarios: Vec<Scenario> = Vec::new();
        if self.file.is_empty() || !self.sweep.scenario.is_empty() {
            scenarios = scenarios_named(&self.sweep.scenario)?;
        }
        for path in &self.file {
            let scenario = crate::file::read(path)?;
            files.insert(scenario.name.clone(), path.display().to_string());
            scenarios.push(scenario);
        }
        check_names(&scenarios)?;
        Ok((Mix::even(scenarios), files))
    }
}

/// Reports and summaries know a scenario only by its name.
fn check_names(scenarios: &[Scenario]) -> Result<()> {
    let mut seen = BTreeSet::new();
    for Scenario { name, .. } in scenarios {
        ensure!(
            seen.insert(name),
            "two scenarios have the name '{name}': name each once, and change `name` in a copy"
        );
    }
    Ok(())
}

/// Makes the runs and prints their summary. Returns whether all checks passed.
pub(crate) fn run(args: &RunArgs, default_seed: u64) -> Result<bool> {
    let (mix, files) = args.mix_and_files()?;
    let (first_seed, count) = match args.seed {
        Some(seed) => (seed, mix.shares().count()),
        None => (args.sweep.first_seed(default_seed), args.sweep.seeds),
    };
    let shard = args.shard.unwrap_or_default();
    let create =
        |path: &PathBuf| File::create(path).with_context(|| format!("creating {}", path.display()));
    let mut json = args.json.as_ref().map(create).transpose()?;
    let total = shard.select(0..count).count();
    ensure!(
        total > 0,
        "this shard of {count} runs is empty: use fewer shards"
    );
    println!("{total} runs, first seed {first_seed}");
    if total >= HUGE_PAGES_RUNS_MIN {
        crate::huge_pages::remap_program();
    }
    let (bar, began) = (progress(total as u64), Instant::now());
    let mut summary = Summary::new(mix.shares().map(|(scenario, _)| scenario));
    let (is_stopped, mut written) = (Cell::new(false), Ok(()));
    // The iterator is lazy: no run starts after too many failures.
    let runs = shard.select(mix.runs(first_seed).take(count));
    let jobs = (runs.take_while(|_| !is_stopped.get())).map(|run| args.sweep.job(run));
    run_all(jobs, args.sweep.at_once(), |mut report| {
        report.file = files.get(&report.scenario).cloned();
        // A full disk does not end the sweep: its summary is still worth having.
        if let Some(json) = json.as_mut().filter(|_| written.is_ok()) {
            let line = serde_json::to_string(&report).unwrap_or_default() + "\n";
            written = json.write_all(line.as_bytes());
        }
        if let Some(failure) = report.describe_failure() {
            bar.suspend(|| println!("{failure}"));
        }
        summary.add(&report);
        let failed = summary.failed().len();
        bar.inc(1);
        bar.set_message(format!("{failed} failed"));
        if failed > 0 && failed >= args.failures_max && !is_stopped.replace(true) {
            bar.suspend(|| eprintln!("{failed} failures: starting no new runs"));
        }
    });
    bar.finish_and_clear();
    println!("{summary}{} s of real time", began.elapsed().as_secs());
    let mut problems = summary.scenario_problems();
    if args.write_costs {
        write_costs(&summary)?;
    } else if args.is_by_cost() && args.shard.is_none() {
        problems.extend(summary.mix_problems(&Costs::stored()));
        problems.extend(summary.coverage_problems());
    }
    let has_passed = print_verdict(&summary, &problems);
    written.context("writing the file of --json")?;
    Ok(has_passed)
}

/// Prints the summary of the runs in several files. Returns whether all checks passed.
pub(crate) fn merge(args: &MergeArgs) -> Result<bool> {
    let mut summary = Summary::new(&scenarios::all());
    let (mut seen, mut repeated) = (BTreeSet::new(), Vec::new());
    for path in &args.files {
        let file = File::open(path).with_context(|| format!("reading {}", path.display()))?;
        for (index, line) in BufReader::new(file).lines().enumerate() {
            let place = || format!("{}, line {}", path.display(), index + 1);
            let report: Report = serde_json::from_str(&line.with_context(place)?)
                .with_context(|| format!("{}: not a report of `storm run --json`", place()))?;
            let name = &report.scenario;
            ensure!(
                report.file.is_none(),
                "{}: a run with --file cannot be merged, because its bounds are not known here",
                place()
            );
            if !seen.insert((name.clone(), report.seed)) {
                repeated.push(format!("{name} seed {} in {}", report.seed, place()));
                continue;
            }
            let is_known = summary.add(&report);
            ensure!(is_known, "{}: this storm has no scenario '{name}'", place());
        }
    }
    print!("{summary}");
    let mut problems = summary.scenario_problems();
    if let Some(first) = repeated.first() {
        let count = repeated.len();
        problems.push(format!("{count} runs appear twice, such as {first}"));
    }
    if !args.evenly {
        problems.extend(summary.mix_problems(&Costs::stored()));
        problems.extend(summary.coverage_problems());
    }
    let (runs, wanted) = (summary.runs(), args.seeds);
    if runs != wanted {
        problems.push(format!(
            "the files have {runs} different runs instead of {wanted}"
        ));
    }
    Ok(print_verdict(&summary, &problems))
}

/// Prints the failures and the closing line. Returns whether there were none.
fn print_verdict(summary: &Summary, problems: &[String]) -> bool {
    for failure in summary.failed() {
        println!("{failure}");
    }
    for problem in problems {
        println!("FAILED {problem}");
    }
    let passed = summary.runs() - summary.failed().len() as u64;
    let failed = summary.failed().len() + problems.len();
    println!("{passed} passed, {failed} failed");
    failed == 0
}

/// Replaces the stored costs of the scenarios that have run.
fn write_costs(summary: &Summary) -> Result<()> {
    let mut costs = Costs::stored();
    costs.0.retain(|name, _| scenarios::find(name).is_some());
    costs.0.extend(summary.costs());
    std::fs::write(COSTS_FILE, costs.to_string()).with_context(|| format!("writing {COSTS_FILE}"))
}

/// A progress bar, shown only on a terminal.
pub(crate) fn progress(total: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} runs  {msg}  {eta} left")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(total).with_style(style)
}
