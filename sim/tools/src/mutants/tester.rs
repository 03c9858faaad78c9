//! Tests each mutant: with the tests that reach its function, and with simulated runs that do.

use super::build::Built;
use super::plant::Mutant;
use super::program::{End, for_each, wait, with_mutant};
use super::results::Results;
use super::runs::{Simulator, describe_failure};
use super::table::Outcome;
use anyhow::Result;
use serde::{Deserialize, Serialize};
use sim::run::report::Report;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

/// A unit test without a mutant may take so long.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);
/// With a mutant, a test hangs after so many times its usual duration, and a margin: that of the
/// CPU time, or that of the real time.
const HANG_FACTOR: u32 = 4;
const HANG_MARGIN_CPU: Duration = Duration::from_secs(5);
const HANG_MARGIN: Duration = Duration::from_secs(45);
/// No further test of a mutant starts after this time.
const TESTS_MAX: Duration = Duration::from_secs(60);
/// Runs without a mutant, which show who reaches each function: each scenario once, and a sweep.
const BASELINE: [&[&str]; 2] = [&["--seed=1"], &["--first-seed=2", "--seeds=600"]];
/// A scenario that draws its faults gets so many times the CPU time of a script.
const SHORT_WEIGHT: u64 = 4;

/// A unit test, and what it does without a mutant.
#[derive(Clone, Serialize, Deserialize)]
struct UnitTest {
    of_crate: String,
    name: String,
    duration: Duration,
    /// The functions with mutants that it reaches; none if it fails.
    functions: BTreeSet<u32>,
}

/// A run that passes without a mutant.
#[derive(Clone, Serialize, Deserialize)]
struct Run {
    scenario: String,
    seed: u64,
    /// Hash of its trace.
    hash: String,
    cpu_us: u64,
    /// The functions with mutants that it reaches.
    functions: BTreeSet<u32>,
}

/// Judges each of the `wanted` mutants by tests, and by `seconds` of runs. Returns the outcomes in
/// the same order. What an earlier call has found stays found. Its survivors are tried again if the
/// sources have changed, and all that passed their runs if `seconds` is greater.
pub(super) fn test_all(
    built: &Built,
    wanted: &BTreeMap<u32, &Mutant>,
    seconds: u64,
    jobs: usize,
) -> Result<Vec<Outcome>> {
    let outcomes = Results::<Outcome>::open(&built.dir.join("mutants.jsonl"))?;
    let outcome = |mutant: &Mutant| outcomes.get(&mutant.name).unwrap_or_default();
    let select = |is_due: &dyn Fn(&Outcome) -> bool| -> Vec<(u32, &Mutant)> {
        let all = wanted.iter().map(|(number, mutant)| (*number, *mutant));
        all.filter(|(_, mutant)| is_due(&outcome(mutant))).collect()
    };
    let record = |number: u32, mutant: &Mutant, outcome: Outcome| {
        let Mutant { name, span, .. } = mutant;
        println!("{number} {name}, line {}: {outcome}", span.start.line);
        outcomes.set(name, outcome)
    };

    let due = select(&|outcome| !outcome.is_found() && outcome.sources != built.sources);
    if !due.is_empty() {
        // Many tests mostly wait.
        let threads = 3 * jobs;
        let tests = unit_tests(built, threads)?;
        for_each(due, threads, |_, (number, mutant)| {
            let function = built.function(mutant);
            let reaching = tests
                .iter()
                .filter(|test| test.functions.contains(&function));
            let outcome = Outcome {
                sources: built.sources,
                tests: reaching.clone().count(),
                failed_test: first_failed(built, number, reaching)?,
                ..Outcome::default()
            };
            record(number, mutant, outcome)
        })?;
    }

    let due = select(&|outcome| outcome.failed_run.is_none() && outcome.seconds < seconds);
    if !due.is_empty() {
        let simulator = Simulator::build(built, jobs)?;
        let baseline = baseline(&simulator)?;
        for_each(due, jobs, |core, (number, mutant)| {
            // A run takes the first core that its program may use.
            simdisk::World::pin_to_core(core);
            let mut outcome = Outcome {
                seconds,
                runs: 0,
                changed_traces: 0,
                ..outcome(mutant)
            };
            for run in runs_for(&baseline, built.function(mutant), seconds) {
                let Run { scenario, seed, .. } = run;
                let cpu_max = Duration::from_micros(run.cpu_us) * HANG_FACTOR + HANG_MARGIN_CPU;
                let report = simulator.run_one(number, scenario, *seed, cpu_max)?;
                outcome.runs += 1;
                outcome.changed_traces += usize::from(report.hash != run.hash);
                outcome.failed_run = describe_failure(&report);
                if outcome.failed_run.is_some() {
                    break;
                }
            }
            record(number, mutant, outcome)
        })?;
    }
    Ok(wanted.values().map(|mutant| outcome(mutant)).collect())
}

/// Runs that reach `function`, for `seconds` of CPU time. Their scenarios share that time.
fn runs_for(baseline: &[Run], function: u32, seconds: u64) -> impl Iterator<Item = &Run> {
    let mut spent: BTreeMap<&str, u64> = BTreeMap::new();
    let mut runs = Vec::new();
    for run in baseline
        .iter()
        .filter(|run| run.functions.contains(&function))
    {
        let is_short = run.scenario.starts_with("short-");
        let spent = spent.entry(&run.scenario).or_default();
        *spent += run.cpu_us / if is_short { SHORT_WEIGHT } else { 1 };
        runs.push((*spent, run));
    }
    runs.sort_by_key(|(spent, _)| *spent);
    let mut left_us = seconds.saturating_mul(1_000_000);
    runs.into_iter().map(|(_, run)| run).take_while(move |run| {
        let has_time = left_us > 0;
        left_us = left_us.saturating_sub(run.cpu_us);
        has_time
    })
}

/// Runs each unit test in its own process, without a mutant. The fastest comes first.
fn unit_tests(built: &Built, threads: usize) -> Result<Vec<UnitTest>> {
    println!("running each unit test without a mutant");
    let known = Results::<UnitTest>::open(&built.results.join("tests.jsonl"))?;
    let mut all = Vec::new();
    for (of_crate, program) in &built.tests {
        let mut list = Command::new(program);
        let list = list.args(["--list", "--format", "terse"]).output()?;
        for line in String::from_utf8(list.stdout)?.lines() {
            let name = line.strip_suffix(": test");
            all.extend(name.map(|name| (of_crate, name.to_owned(), format!("{of_crate}::{name}"))));
        }
    }
    let due = all.iter().enumerate();
    let due = due.filter(|(_, (.., path))| known.get(path).is_none());
    for_each(
        due.collect(),
        threads,
        |_, (place, (of_crate, name, path))| {
            let file = built.results.join(format!("reached-{place}"));
            std::fs::write(&file, "")?;
            let mut command = unit_test(built, 0, of_crate, name, None);
            command.env("STORM_MUTANT_REACHED", &file);
            let began = Instant::now();
            let end = wait(command, TEST_TIMEOUT, None)?;
            let duration = began.elapsed();
            let mut reached = std::fs::read_to_string(&file)?;
            std::fs::remove_file(&file)?;
            if end != End::Passed {
                println!("{path} fails without a mutant: left out");
                reached.clear();
            }
            let test = UnitTest {
                of_crate: (*of_crate).clone(),
                name: name.clone(),
                duration,
                functions: reached.lines().flat_map(str::parse).collect(),
            };
            known.set(path, test)
        },
    )?;
    let paths = all.iter().map(|(.., path)| path);
    let mut tests: Vec<UnitTest> = paths.filter_map(|path| known.get(path)).collect();
    tests.sort_by_key(|test| test.duration);
    Ok(tests)
}

/// The first of `tests` that hangs or fails with the mutant `number`. A failure counts only if it
/// happens twice, and not without the mutant in between: a busy machine must find no mutants.
fn first_failed<'a>(
    built: &Built,
    number: u32,
    tests: impl Iterator<Item = &'a UnitTest>,
) -> Result<Option<String>> {
    let began = Instant::now();
    for UnitTest {
        of_crate,
        name,
        duration,
        ..
    } in tests.take_while(|_| began.elapsed() < TESTS_MAX)
    {
        let usual = *duration * HANG_FACTOR;
        let run = |number| {
            let command = unit_test(built, number, of_crate, name, Some(usual + HANG_MARGIN_CPU));
            wait(command, usual + HANG_MARGIN, None)
        };
        if run(number)? == End::Passed || run(0)? != End::Passed {
            continue;
        }
        match run(number)? {
            End::Killed => return Ok(Some(format!("{of_crate}::{name} hangs or aborts"))),
            End::Failed => return Ok(Some(format!("{of_crate}::{name} fails"))),
            End::Passed => {}
        }
    }
    Ok(None)
}

/// The command that runs one unit test with the mutant `number`.
fn unit_test(
    built: &Built,
    number: u32,
    of_crate: &str,
    name: &str,
    cpu_max: Option<Duration>,
) -> Command {
    let mut test = with_mutant(&built.tests[of_crate], number, cpu_max);
    test.args(["--exact", name]);
    // A failure needs no smaller example, and must not become an input of other tests.
    test.env("PROPTEST_MAX_SHRINK_ITERS", "0");
    test.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
    test.current_dir(&built.copy);
    test
}

/// What runs do without a mutant, from an earlier call if there was one.
fn baseline(simulator: &Simulator) -> Result<Vec<Run>> {
    let file = simulator.folder.join("baseline.json");
    if let Ok(text) = std::fs::read_to_string(&file) {
        return Ok(serde_json::from_str(&text)?);
    }
    println!("making runs without a mutant");
    let mut baseline = Vec::new();
    for args in BASELINE {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        for report in simulator.run(0, &args)? {
            if let Some(failure) = describe_failure(&report) {
                println!("fails without a mutant, left out: {failure}");
                continue;
            }
            baseline.push(Run {
                functions: functions(&report).collect(),
                scenario: report.scenario,
                seed: report.seed,
                hash: report.hash,
                cpu_us: report.cpu_us,
            });
        }
    }
    std::fs::write(file, serde_json::to_string(&baseline)?)?;
    Ok(baseline)
}

/// The functions with mutants that a run reached.
fn functions(report: &Report) -> impl Iterator<Item = u32> + '_ {
    let probes = report.probes.keys();
    probes.filter_map(|probe| probe.strip_prefix("mutant ")?.parse().ok())
}
