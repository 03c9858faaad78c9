//! Tests each mutant: first with the unit tests that reach its function, then with simulated runs.

use super::build::Built;
use super::plant::Mutant;
use super::program::{End, for_each, wait, with_mutant};
use super::results::Results;
use super::runs::Simulator;
use super::table::Outcome;
use crate::report::Report;
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

/// A unit test without a mutant may take so long.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);
/// With a mutant, a test hangs after so many times its usual duration, and a margin: that of the
/// processor time, or that of the real time.
const HANG_FACTOR: u32 = 4;
const HANG_MARGIN_CPU: Duration = Duration::from_secs(5);
const HANG_MARGIN: Duration = Duration::from_secs(45);
/// Runs without a mutant, which show the scenarios that reach each function.
const BASELINE_RUNS: u64 = 220;

/// A unit test, and what it does without a mutant.
#[derive(Clone, Serialize, Deserialize)]
struct UnitTest {
    of_crate: String,
    name: String,
    duration: Duration,
    /// The functions with mutants that it reaches; none if it fails.
    functions: BTreeSet<u32>,
}

/// What runs do without a mutant.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Baseline {
    /// Scenarios whose runs reach each function.
    scenarios: BTreeMap<u32, BTreeSet<String>>,
    /// Trace hashes by scenario and seed.
    traces: BTreeMap<String, String>,
}

/// Tests the `wanted` mutants, and returns their outcomes in the same order. What an earlier call
/// has found stays found. Its survivors get the unit tests again if the sources have changed, and
/// the runs if `runs` is greater.
pub(super) fn test_all(
    built: &Built,
    wanted: &BTreeMap<u32, &Mutant>,
    runs: u64,
    jobs: usize,
) -> Result<Vec<Outcome>> {
    let outcomes = Results::<Outcome>::open(&built.dir.join("mutants.jsonl"))?;
    let outcome = |mutant: &Mutant| outcomes.get(&mutant.name).unwrap_or_default();
    let survivors = |is_due: &dyn Fn(&Outcome) -> bool| -> Vec<(u32, &Mutant)> {
        let all = wanted.iter().map(|(number, mutant)| (*number, *mutant));
        all.filter(|(_, mutant)| !outcome(mutant).is_found() && is_due(&outcome(mutant)))
            .collect()
    };
    let record = |number: u32, mutant: &Mutant, outcome: Outcome| {
        let Mutant { name, span, .. } = mutant;
        println!("{number} {name}, line {}: {outcome}", span.start.line);
        outcomes.set(name, outcome)
    };

    let due = survivors(&|outcome| outcome.sources != built.sources);
    if !due.is_empty() {
        // Many tests mostly wait.
        let threads = 2 * jobs;
        let tests = unit_tests(built, threads)?;
        for_each(due, threads, |(number, mutant)| {
            let function = built.function(mutant);
            let reaching = tests
                .iter()
                .filter(|test| test.functions.contains(&function));
            let outcome = Outcome {
                sources: built.sources,
                tests: reaching.clone().count(),
                failed_test: first_failed(built, number, reaching)?,
                ..outcome(mutant)
            };
            record(number, mutant, outcome)
        })?;
    }

    let due = survivors(&|outcome| outcome.runs_max < runs);
    if !due.is_empty() {
        let simulator = Simulator::build(built, jobs)?;
        let baseline = baseline(&simulator)?;
        for (number, mutant) in due {
            let mut outcome = outcome(mutant);
            outcome.runs_max = runs;
            let function = built.function(mutant);
            if let Some(scenarios) = baseline.scenarios.get(&function) {
                let scenarios: Vec<String> = scenarios.iter().cloned().collect();
                let sweep = simulator.sweep(number, &scenarios, runs)?;
                let reports = || sweep.reports.iter();
                let reaches =
                    |report: &&Report| functions(report).any(|reached| reached == function);
                let differs = |report: &&Report| {
                    let before = baseline.traces.get(&key(report));
                    before.is_some_and(|hash| *hash != report.hash)
                };
                outcome.runs = reports().filter(reaches).count();
                outcome.changed_traces = reports().filter(differs).count();
                outcome.failed_run = sweep.failure;
            }
            record(number, mutant, outcome)?;
        }
    }
    Ok(wanted.values().map(|mutant| outcome(mutant)).collect())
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
    for_each(due.collect(), threads, |(place, (of_crate, name, path))| {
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
    })?;
    let paths = all.iter().map(|(.., path)| path);
    let mut tests: Vec<UnitTest> = paths.filter_map(|path| known.get(path)).collect();
    tests.sort_by_key(|test| test.duration);
    Ok(tests)
}

/// The first of `tests` that hangs or fails with the mutant `number`. A failure counts only if it
/// happens twice, so that a busy machine finds no mutants.
fn first_failed<'a>(
    built: &Built,
    number: u32,
    tests: impl Iterator<Item = &'a UnitTest>,
) -> Result<Option<String>> {
    for UnitTest {
        of_crate,
        name,
        duration,
        ..
    } in tests
    {
        let usual = *duration * HANG_FACTOR;
        let run = || {
            let command = unit_test(built, number, of_crate, name, Some(usual + HANG_MARGIN_CPU));
            wait(command, usual + HANG_MARGIN, None)
        };
        if run()? == End::Passed {
            continue;
        }
        match run()? {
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
fn baseline(simulator: &Simulator) -> Result<Baseline> {
    let file = simulator.folder.join("baseline.json");
    if let Ok(text) = std::fs::read_to_string(&file) {
        return Ok(serde_json::from_str(&text)?);
    }
    println!("making {BASELINE_RUNS} runs without a mutant");
    let mut baseline = Baseline::default();
    let args = [
        "--evenly",
        "--first-seed=1",
        &format!("--seeds={BASELINE_RUNS}"),
    ];
    for report in simulator.run(0, &args.map(str::to_owned))? {
        baseline.traces.insert(key(&report), report.hash.clone());
        for function in functions(&report) {
            let scenarios = baseline.scenarios.entry(function).or_default();
            scenarios.insert(report.scenario.clone());
        }
    }
    std::fs::write(file, serde_json::to_string(&baseline)?)?;
    Ok(baseline)
}

fn key(report: &Report) -> String {
    format!("{} {}", report.scenario, report.seed)
}

/// The functions with mutants that a run reached.
fn functions(report: &Report) -> impl Iterator<Item = u32> + '_ {
    let probes = report.probes.keys();
    probes.filter_map(|probe| probe.strip_prefix("mutant ")?.parse().ok())
}
