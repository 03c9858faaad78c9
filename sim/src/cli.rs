//! The command line `storm`.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the simulator's command line uses the terminal and real time"
)]

use crate::coverage::{CoverageArgs, coverage};
use crate::edge_build::{self, CpuArgs};
use crate::file::{self, NewArgs};
use crate::handbook::command::{HandbookArgs, handbook};
use crate::metrics_command::{MetricsArgs, metrics};
use crate::mutants::{MutantsArgs, mutants};
use crate::plan::Plan;
use crate::plan_command::{self, PlanArgs, ShrinkArgs};
use crate::replay_command::{ReplayArgs, replay};
use crate::report::Report;
use crate::run_cache::{self, RunCache, run_missing};
use crate::runner::{Job, run_all, run_all_with, simulate, warm_up};
use crate::save::{self, SaveArgs};
use crate::schedule::{is_long, schedule, seeds_for};
use crate::summary::{Missing, SweepSummary, missing, print_failure};
use crate::trace::Level;
use anyhow::{Context, Result, bail};
use clap::{Args, Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use scenarios::Scenario;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};

/// Set in a process that runs without address randomisation.
const FIXED_ADDRESSES: &str = "STORM_FIXED";
/// Seeds per scenario that the determinism check also runs from a plan written as JSON.
const PLAN_SEEDS: u64 = 5;
/// Seeds per scenario that the determinism check also runs in a fresh process.
const FRESH_SEEDS: u64 = 3;

/// Run simulated clusters under faults and check the results
#[derive(Parser)]
#[command(name = "storm", version, about, long_about = None)]
struct Storm {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run many seeds over the scenarios; exit code 1 if a run fails
    Run(RunArgs),
    /// Run one seed again and print its events, or write them as a page (--html)
    Replay(ReplayArgs),
    /// Print the plan of a seed as JSON: cluster, clients, and faults with their times
    Plan(PlanArgs),
    /// Find the smallest plan that fails like this seed; exit code 1 if the seed fails
    Shrink(ShrinkArgs),
    /// Write a regression scenario from a failing plan; it fails in at least 1 of 20 seeds
    Save(SaveArgs),
    /// Write a scenario template to edit; run it with `storm run --file`
    New(NewArgs),
    /// Run each seed twice, in separate processes, and compare the traces
    Determinism(DeterminismArgs),
    /// List the functions of the node that no run reached; exit code 1 if a run fails
    Coverage(CoverageArgs),
    /// Measure the simulator's speed: virtual seconds and runs per second of one core
    Bench(BenchArgs),
    /// Generate the operator's handbook from runs, or check that it is up to date
    Handbook(HandbookArgs),
    /// Run one seed and write the nodes' metrics as a unit test of alert rules, for promtool
    Metrics(MetricsArgs),
    /// List the scenarios
    List(ListArgs),
    /// Run a scenario on real processes in real time (needs an ordinary build of storm)
    #[command(disable_help_flag = true)]
    Live(LiveArgs),
    /// Change the node's code, one mutant at a time, and check that a test or run fails
    Mutants(MutantsArgs),
    /// Plant known bugs in the nodes and check that they are found; exit code 1 if one is missed
    Planted(crate::planted::command::PlantedArgs),
}

#[derive(Args)]
struct RunArgs {
    /// Number of runs, spread over the chosen scenarios; scenarios with long runs get fewer
    #[arg(long, value_name = "N", default_value_t = 60)]
    seeds: u64,
    /// Run only this seed, once per scenario
    #[arg(long)]
    seed: Option<u64>,
    /// First seed of each scenario
    #[arg(long, default_value_t = 1)]
    first_seed: u64,
    /// Run only this scenario (repeatable)
    #[arg(long)]
    scenario: Vec<String>,
    /// Run the scenario in this file (repeatable); `storm new` writes a template
    #[arg(long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Parallel runs; 0 means one per core. They use the first cores: separate sweeps with
    /// `taskset`
    #[arg(long, default_value_t = 0)]
    jobs: usize,
    /// Run only shard I of N, written I/N; I starts at 1
    #[arg(long, value_name = "I/N")]
    shard: Option<String>,
    /// Write one JSON line per run to this file
    #[arg(long)]
    json: Option<PathBuf>,
    /// Start no new runs after this many failures
    #[arg(long, default_value_t = 50)]
    failures_max: usize,
    /// Keep the reports of the first seeds: `storm handbook` and `storm determinism` of the same
    /// build then need not run them again
    #[arg(long)]
    keep_reports: bool,
    #[command(flatten)]
    cpu: CpuArgs,
}

#[derive(Args)]
struct DeterminismArgs {
    /// Seeds per scenario; scenarios with long runs get fewer
    #[arg(long, value_name = "N", default_value_t = 50)]
    seeds: u64,
    /// Run only this scenario (repeatable)
    #[arg(long)]
    scenario: Vec<String>,
    /// Parallel runs; 0 means one per core
    #[arg(long, default_value_t = 0)]
    jobs: usize,
    #[command(flatten)]
    cpu: CpuArgs,
}

#[derive(Args)]
struct BenchArgs {
    /// Seeds per scenario, always from 1; scenarios with long runs get fewer
    #[arg(long, value_name = "N", default_value_t = 40)]
    seeds: u64,
    /// Run only this scenario (repeatable)
    #[arg(long)]
    scenario: Vec<String>,
    /// Parallel runs; 0 means one per core
    #[arg(long, default_value_t = 0)]
    jobs: usize,
}

#[derive(Args)]
struct ListArgs {
    /// List the measures for `[[expect]]` instead of the scenarios
    #[arg(long)]
    measures: bool,
}

/// Arguments of `live`, which only the ordinary build implements.
#[derive(Args)]
struct LiveArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    rest: Vec<String>,
}

pub fn main() -> ExitCode {
    disable_address_randomisation();
    restore_sigpipe();
    warm_up();
    let storm = Storm::parse();
    if let Err(error) = crate::access::read_override() {
        eprintln!("error: {error}");
        return ExitCode::from(2);
    }
    match storm
        .command
        .must_count()
        .and_then(edge_build::switch_if_needed)
    {
        Ok(None) => {}
        Ok(Some(code)) => return code,
        Err(error) => {
            eprintln!("error: {error:#}");
            return ExitCode::from(2);
        }
    }
    let result = match storm.command {
        Command::Run(args) => run_many(&args),
        Command::Replay(args) => replay(&args),
        Command::Plan(args) => plan_command::plan(&args),
        Command::Shrink(args) => plan_command::shrink_and_save(&args),
        Command::Save(args) => save::save(&args, parallel_runs(0)),
        Command::New(args) => file::new(&args),
        Command::Determinism(args) => determinism(&args),
        Command::Coverage(args) => coverage(&args),
        Command::Bench(args) => bench(&args),
        Command::Handbook(args) => handbook(&args, parallel_runs(0)),
        Command::Metrics(args) => metrics(&args),
        Command::List(args) => list(&args),
        Command::Live(args) => Err(anyhow::anyhow!(
            "this build of storm simulates time; run live scenarios with an ordinary build: \
             cargo run -p seaworthy --bin storm -- live {}",
            args.rest.join(" ")
        )),
        Command::Mutants(args) => mutants(&args),
        Command::Planted(args) => crate::planted::command::planted(&args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

impl Command {
    /// Whether the command needs the build that counts edges.
    fn must_count(&self) -> Result<bool> {
        Ok(match self {
            Command::Run(args) => args.cpu.edge_ps() > 0,
            Command::Determinism(args) => args.cpu.edge_ps() > 0,
            Command::Shrink(args) => args.edge_ps() > 0,
            Command::Replay(args) => args.edge_ps()? > 0,
            Command::Coverage(_) => true,
            _ => false,
        })
    }
}

/// Restarts this program without address randomisation, so that no result depends on memory
/// addresses, and with allocator settings for simulations.
#[expect(unsafe_code, reason = "std has no safe API for personality and exec")]
fn disable_address_randomisation() {
    use std::os::unix::process::CommandExt;
    if std::env::var_os(FIXED_ADDRESSES).is_some() {
        return;
    }
    let Ok(program) = std::env::current_exe() else {
        return;
    };
    // SAFETY: only changes how the next exec of this process lays out memory.
    unsafe { libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) };
    let mut again = std::process::Command::new(program);
    again
        .args(std::env::args_os().skip(1))
        .env(FIXED_ADDRESSES, "1");
    // The allocator returns memory after a delay, for which it would read the simulated clock, and
    // races: never return any.
    again.env("MIMALLOC_PURGE_DELAY", "-1");
    // A run touches a little of many huge pages; clearing them took a sixth of its time.
    again.env("MIMALLOC_ALLOW_THP", "0");
    // Returns only on failure. The run then continues with random addresses: only a precaution is
    // lost.
    drop(again.exec());
}

/// Restores the default action of SIGPIPE, so that the program ends silently when its reader does
/// (`storm replay ... | head`). Rust ignores the signal and would panic instead.
#[expect(unsafe_code, reason = "std has no safe API for signal dispositions")]
fn restore_sigpipe() {
    // SAFETY: restores the default disposition of one signal, before any other thread runs.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
}

/// The scenarios called `names`, or all if there are no names.
pub(crate) fn scenarios_named(names: &[String]) -> Result<Vec<Scenario>> {
    if names.is_empty() {
        return Ok(scenarios::all());
    }
    names
        .iter()
        .map(|name| {
            scenarios::find(name).with_context(|| {
                let known: Vec<String> = scenarios::all().into_iter().map(|one| one.name).collect();
                format!(
                    "unknown scenario '{name}'; known scenarios: {}",
                    known.join(", ")
                )
            })
        })
        .collect()
}

/// The number of parallel processes for `--jobs`.
pub(crate) fn parallel_runs(jobs: usize) -> usize {
    if jobs > 0 {
        jobs
    } else {
        std::thread::available_parallelism().map_or(1, usize::from)
    }
}

/// The scenarios to run, and the files of those that are not built in, by name.
fn scenarios_and_files(args: &RunArgs) -> Result<(Vec<Scenario>, BTreeMap<String, String>)> {
    let mut files = BTreeMap::new();
    let mut scenarios = match args.file.is_empty() || !args.scenario.is_empty() {
        true => scenarios_named(&args.scenario)?,
        false => Vec::new(),
    };
    for path in &args.file {
        let scenario = file::read(path)?;
        files.insert(scenario.name.clone(), path.display().to_string());
        scenarios.push(scenario);
    }
    Ok((scenarios, files))
}

fn run_many(args: &RunArgs) -> Result<bool> {
    let (scenarios, files) = scenarios_and_files(args)?;
    let cache = match args.keep_reports {
        true => {
            let cache = run_cache::default_dir().and_then(RunCache::create);
            Some(cache.context("preparing --keep-reports")?)
        }
        false => None,
    };
    let job = |scenario: &Scenario, seed: u64| {
        let is_kept = args.keep_reports && seed <= run_cache::SEEDS;
        Job::new(scenario, seed, is_kept.then_some(run_cache::LEVEL))
    };
    let mut jobs: Vec<Job> = Vec::new();
    match args.seed {
        Some(seed) => jobs.extend(scenarios.iter().map(|one| job(one, seed))),
        None => {
            for (place, turn) in schedule(&scenarios, args.seeds) {
                jobs.push(job(&scenarios[place], args.first_seed + turn));
            }
        }
    }
    if let Some(shard) = &args.shard {
        let (part, parts) = parse_shard(shard)?;
        jobs = jobs.into_iter().skip(part - 1).step_by(parts).collect();
    }
    let mut file = args
        .json
        .as_ref()
        .map(File::create)
        .transpose()
        .context("creating --json")?;
    let total = jobs.len();
    let bar = progress(total as u64);
    let mut tally = SweepSummary::new();
    let stopped = Cell::new(false);
    // The iterator is lazy: no run starts after too many failures.
    let jobs = jobs.into_iter().take_while(|_| !stopped.get());
    let jobs = jobs.map(|job| job.with_edge_price(args.cpu.edge_ps()));
    let at_once = parallel_runs(args.jobs);
    run_all_with(jobs, at_once, simulate, |job, mut report, json| {
        if let Some(cache) = &cache {
            cache.keep(job, &report, json);
        }
        report.file = files.get(&report.scenario).cloned();
        if let Some(file) = &mut file {
            let line = serde_json::to_string(&report).unwrap_or_default();
            // A full disk must not end the sweep; the gap shows in the file.
            writeln!(file, "{line}").ok();
        }
        if !report.failures.is_empty() {
            bar.suspend(|| print_failure(&report));
        }
        tally.add(report);
        bar.inc(1);
        bar.set_message(tally.speed());
        if tally.failed() >= args.failures_max && !stopped.replace(true) {
            bar.suspend(|| eprintln!("{} failures: starting no new runs", args.failures_max));
        }
    });
    bar.finish_and_clear();
    tally.print();
    let probes = missing(&scenarios, tally.by_scenario());
    for probe in &probes {
        println!("{probe}");
    }
    Ok(tally.failed() == 0 && !probes.iter().any(Missing::is_failure))
}

/// Parses `I/N`.
fn parse_shard(text: &str) -> Result<(usize, usize)> {
    let parsed = text.split_once('/').and_then(|(part, parts)| {
        Some((part.parse::<usize>().ok()?, parts.parse::<usize>().ok()?))
    });
    match parsed {
        Some((part, parts)) if part >= 1 && part <= parts => Ok((part, parts)),
        _ => bail!("--shard must be I/N with I from 1 to N, for example 2/8; got '{text}'"),
    }
}

/// A progress bar, shown only on a terminal.
fn progress(total: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} runs  {msg}  {eta} left")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(total).with_style(style)
}

/// Runs each seed twice and compares the traces.
fn determinism(args: &DeterminismArgs) -> Result<bool> {
    let scenarios = scenarios_named(&args.scenario)?;
    let jobs = |keep| -> Vec<Job> {
        let has = |one: &&Scenario, seed| seed <= seeds_for(one, &scenarios, args.seeds);
        let seeds = 1..=args.seeds;
        let of_seed = |seed| {
            scenarios
                .iter()
                .filter(move |one| has(one, seed))
                .map(move |one| Job::new(one, seed, keep).with_edge_price(args.cpu.edge_ps()))
        };
        seeds.flat_map(of_seed).collect()
    };
    let at_once = parallel_runs(args.jobs);
    let mut first = Traces::new();
    let kept = run_missing(jobs(Some(run_cache::LEVEL)), at_once, |report| {
        first.insert((report.scenario, report.seed), (report.hash, report.events));
    });
    println!("first traces: {kept} of {} from a sweep", first.len());
    let mut differ = Vec::new();
    // The second time with another number of processes and without recorded lines: neither may
    // change a trace.
    run_all(jobs(None), at_once + 1, |report| {
        let key = (report.scenario.clone(), report.seed);
        let again = (report.hash.clone(), report.events);
        if first.get(&key) != Some(&again) {
            differ.push(key);
        }
    });
    differ.extend(repeat_in_other_ways(&scenarios, args, &first)?);
    differ.sort();
    differ.dedup();
    for (name, seed) in &differ {
        println!("DIFFERS {name} seed {seed}");
        let scenario = scenarios::find(name).context("the scenario was just run")?;
        show_first_difference(&scenario, *seed, args.cpu.edge_ps());
    }
    let total = first.len();
    println!("{} passed, {} failed", total - differ.len(), differ.len());
    Ok(differ.is_empty())
}

/// Hash and event count of each run, by scenario and seed.
type Traces = BTreeMap<(String, u64), (String, u64)>;

/// Repeats a few runs in two other ways: from a plan that was written and read as JSON, and in a
/// fresh process, as a replay does. Skips scenarios with long runs. Returns the runs that differ.
fn repeat_in_other_ways(
    scenarios: &[Scenario],
    args: &DeterminismArgs,
    first: &Traces,
) -> Result<Vec<(String, u64)>> {
    let is_short = |one: &&Scenario| !is_long(one, scenarios);
    let mut differ = Vec::new();
    let mut jobs = Vec::new();
    for seed in 1..=args.seeds.min(PLAN_SEEDS) {
        for scenario in scenarios.iter().filter(is_short) {
            let plan = Plan {
                edge_ps: args.cpu.edge_ps(),
                ..Plan::of(scenario, seed, None)
            };
            let text = plan.to_json();
            let plan = text.and_then(|text| Plan::from_json(&text));
            // The capture for the replay page must not change a run either.
            let level = scenario.random.is_some().then_some(Level::Traffic);
            jobs.push(Job::from_plan(plan.map_err(anyhow::Error::msg)?, level));
        }
    }
    run_all(jobs, parallel_runs(args.jobs), |report| {
        let key = (report.scenario.clone(), report.seed);
        if first.get(&key) != Some(&(report.hash, report.events)) {
            differ.push(key);
        }
    });
    let mut runs: Vec<(&str, u64)> = Vec::new();
    for seed in 1..=args.seeds.min(FRESH_SEEDS) {
        let short = scenarios.iter().filter(is_short);
        runs.extend(short.map(|one| (one.name.as_str(), seed)));
    }
    for some in runs.chunks(parallel_runs(args.jobs)) {
        let mut started = Vec::new();
        for (core, (scenario, seed)) in some.iter().enumerate() {
            started.push(NewProcess::start(scenario, *seed, &args.cpu, core)?);
        }
        for ((scenario, seed), process) in some.iter().zip(started) {
            let report = process.report()?;
            let key = ((*scenario).to_owned(), *seed);
            if first.get(&key) != Some(&(report.hash, report.events)) {
                differ.push(key);
            }
        }
    }
    Ok(differ)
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
    fn start(scenario: &str, seed: u64, cpu: &CpuArgs, core: usize) -> Result<NewProcess> {
        use std::os::unix::process::CommandExt;
        let name = format!("storm-{}-{scenario}-{seed}.json", std::process::id());
        let file = std::env::temp_dir().join(name);
        let mut program = std::process::Command::new(std::env::current_exe()?);
        program.args(["run", "--scenario", scenario, "--json"]);
        program.arg(&file).args(["--seed", &seed.to_string()]);
        if cpu.edge_ps() > 0 {
            program.args(["--cpu", &cpu.edge_ps().to_string()]);
        }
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
fn show_first_difference(scenario: &Scenario, seed: u64, edge_ps: u32) {
    let mut both = Vec::new();
    for _ in 0..2 {
        run_all(
            vec![Job::new(scenario, seed, Some(Level::All)).with_edge_price(edge_ps)],
            1,
            |report| both.push(report),
        );
    }
    let [a, b] = both.as_slice() else { return };
    let show = |line: Option<&crate::report::EventLine>| {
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
        let (one, other) = (show(a.lines.get(place)), show(b.lines.get(place)));
        if one != other {
            println!("  line {place}:\n    {one}\n    {other}");
            return;
        }
    }
    println!(
        "  all recorded lines are equal; file operations or random draws differ (hashes {} and {})",
        a.hash, b.hash
    );
}

/// Measures the cost of runs, whatever their verdicts.
fn bench(args: &BenchArgs) -> Result<bool> {
    let mut costs = crate::bench::BenchResults::default();
    run_all(
        crate::bench::jobs(&scenarios_named(&args.scenario)?, args.seeds),
        parallel_runs(args.jobs),
        |report| {
            costs.add(&report);
        },
    );
    print!("{costs}");
    Ok(true)
}

fn list(args: &ListArgs) -> Result<bool> {
    if args.measures {
        for measure in crate::checks::all_measures() {
            println!("{measure}");
        }
        return Ok(true);
    }
    for scenario in scenarios::all() {
        let weight = match scenario.one_in {
            1 => String::new(),
            many => format!(" (long runs: one for every {many} of other scenarios)"),
        };
        println!("{:16} {}{weight}", scenario.name, scenario.summary);
    }
    Ok(true)
}
