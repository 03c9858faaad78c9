//! Tests each mutant: first with the unit tests that reach its function, then with simulated runs.
#![expect(
    clippy::disallowed_types,
    reason = "a command uses real time and real files"
)]

use super::build::Built;
use super::plant::Mutant;
use crate::report::Report;
use crate::shrink::kind_of;
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Unit tests that take longer, or runs that give no new report for longer, hang.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a program is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Memory limit of a program: a mutant may allocate without end.
const MEMORY_KIB: u64 = 8 << 20;

/// The result for a mutant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Finding {
    /// A unit test failed.
    Test(String),
    /// A run failed, in this way.
    Run(String),
    /// Nothing failed.
    Survived {
        /// Unit tests that reach the mutant's function.
        tests: usize,
        /// Runs that reached the mutant's function.
        runs: usize,
        /// Runs whose trace differs from the one without the mutant.
        differ: usize,
    },
}

/// Names of unit tests, by crate.
type TestNames = BTreeMap<String, Vec<String>>;

/// Results without a mutant.
#[derive(Serialize, Deserialize)]
struct Baseline {
    /// Unit tests that reach each function.
    tests: BTreeMap<u32, TestNames>,
    /// Scenarios whose runs reach each function.
    scenarios: BTreeMap<u32, BTreeSet<String>>,
    /// Trace hashes by scenario and seed.
    traces: BTreeMap<String, String>,
}

/// A stored result, so that a second call continues after the first.
#[derive(Serialize, Deserialize)]
struct StoredFinding {
    number: u32,
    finding: Finding,
}

/// Tests all mutants of `built`.
pub(super) fn test_all(built: &Built, runs: u64, jobs: usize) -> Result<BTreeMap<u32, Finding>> {
    let folder = built.dir.join(format!("{:016x}", built.sources));
    std::fs::create_dir_all(&folder)?;
    let tester = MutantTester {
        built,
        folder,
        runs,
        jobs,
    };
    let baseline = tester.baseline()?;
    let findings_file = tester.folder.join("findings.jsonl");
    let text = std::fs::read_to_string(&findings_file).unwrap_or_default();
    let known = text
        .lines()
        .filter_map(|line| serde_json::from_str::<StoredFinding>(line).ok());
    let mut findings: BTreeMap<u32, Finding> =
        known.map(|noted| (noted.number, noted.finding)).collect();
    let mut findings_file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(findings_file)?;
    for (number, mutant) in &built.mutants {
        if findings.contains_key(number) {
            continue;
        }
        let began = Instant::now();
        let finding = tester.test_mutant(*number, mutant, &baseline)?;
        let seconds = began.elapsed().as_secs();
        println!("{number} {}: {finding:?} ({seconds} s)", mutant.name);
        let noted = StoredFinding {
            number: *number,
            finding,
        };
        writeln!(findings_file, "{}", serde_json::to_string(&noted)?)?;
        findings.insert(*number, noted.finding);
    }
    Ok(findings)
}

/// Programs and settings for the tests.
struct MutantTester<'a> {
    built: &'a Built,
    /// Folder of the results.
    folder: PathBuf,
    /// Maximum number of runs per mutant.
    runs: u64,
    /// Parallel runs.
    jobs: usize,
}

impl MutantTester<'_> {
    /// Results without a mutant, from an earlier call if there was one.
    fn baseline(&self) -> Result<Baseline> {
        let file = self.folder.join("baseline.json");
        if let Ok(text) = std::fs::read_to_string(&file) {
            return Ok(serde_json::from_str(&text)?);
        }
        println!("baseline without mutants: running each unit test, then simulated runs");
        let mut baseline = Baseline {
            tests: self.reached_by_tests()?,
            scenarios: BTreeMap::new(),
            traces: BTreeMap::new(),
        };
        let reports = self.run_simulator(0, &[], 3 * self.runs, u64::MAX)?.reports;
        let bad: BTreeSet<String> = reports
            .iter()
            .filter(|report| !report.failures.is_empty())
            .map(|report| report.scenario.clone())
            .collect();
        for report in reports
            .iter()
            .filter(|report| !bad.contains(&report.scenario))
        {
            baseline.traces.insert(key(report), report.hash.clone());
            for function in functions(report) {
                let scenarios = baseline.scenarios.entry(function).or_default();
                scenarios.insert(report.scenario.clone());
            }
        }
        println!(
            "{} runs; scenarios left out because they fail without a mutant: {bad:?}",
            reports.len()
        );
        std::fs::write(file, serde_json::to_string(&baseline)?)?;
        Ok(baseline)
    }

    /// The unit tests that reach each function; each test runs in its own process. Tests that fail
    /// without a mutant are left out.
    fn reached_by_tests(&self) -> Result<BTreeMap<u32, TestNames>> {
        let mut reached: BTreeMap<u32, TestNames> = BTreeMap::new();
        let file = self.folder.join("reached");
        for (of_crate, program) in &self.built.tests {
            let list = Command::new(program)
                .args(["--list", "--format", "terse"])
                .output()?;
            let list = String::from_utf8(list.stdout)?;
            for name in list.lines().filter_map(|line| line.strip_suffix(": test")) {
                std::fs::remove_file(&file).ok();
                let mut test = self.tests(0, of_crate, &[name.to_owned()]);
                test.env("STORM_MUTANT_REACHED", &file);
                if wait(test, None)? != Some(0) {
                    println!("{of_crate}::{name} fails without a mutant: left out");
                    continue;
                }
                let text = std::fs::read_to_string(&file).unwrap_or_default();
                for function in text.lines().filter_map(|line| line.parse().ok()) {
                    let names = reached.entry(function).or_default();
                    let names = names.entry(of_crate.clone()).or_default();
                    names.push(name.to_owned());
                }
            }
        }
        Ok(reached)
    }

    fn test_mutant(&self, number: u32, mutant: &Mutant, baseline: &Baseline) -> Result<Finding> {
        let function = self.function(mutant);
        let tests = baseline.tests.get(&function).cloned().unwrap_or_default();
        for (of_crate, names) in &tests {
            if wait(self.tests(number, of_crate, names), None)? != Some(0) {
                return Ok(Finding::Test(format!(
                    "{of_crate}: {}",
                    self.first_failed()
                )));
            }
        }
        let tests = tests.values().map(Vec::len).sum();
        let scenarios: Vec<String> = baseline
            .scenarios
            .get(&function)
            .into_iter()
            .flatten()
            .cloned()
            .collect();
        if scenarios.is_empty() {
            return Ok(Finding::Survived {
                tests,
                runs: 0,
                differ: 0,
            });
        }
        let swept = self.run_simulator(number, &scenarios, self.runs, 1)?;
        if let Some(failure) = swept.failure() {
            return Ok(Finding::Run(failure));
        }
        let reports = swept.reports.iter();
        let reached = reports
            .clone()
            .filter(|report| functions(report).any(|one| one == function));
        let differ = reports.filter(|report| {
            let before = baseline.traces.get(&key(report));
            before.is_some_and(|hash| *hash != report.hash)
        });
        Ok(Finding::Survived {
            tests,
            runs: reached.count(),
            differ: differ.count(),
        })
    }

    /// The number that identifies the function of `mutant`: that of its first mutant in the copy.
    fn function(&self, mutant: &Mutant) -> u32 {
        let place = |one: &Mutant| (one.file.clone(), one.function.as_ref().map(|one| one.span));
        let own = place(mutant);
        let mut all = self.built.planted.iter();
        all.find(|(_, one)| place(one) == own)
            .map_or(0, |(number, _)| *number)
    }

    /// The command that runs the unit tests `names` of a crate with a mutant.
    fn tests(&self, number: u32, of_crate: &str, names: &[String]) -> Command {
        let mut tests = limited(&self.built.tests[of_crate]);
        tests.args(["--exact", "--test-threads", "2"]).args(names);
        tests.current_dir(self.built.dir.join("tree/node").join(of_crate));
        tests.env("STORM_MUTANT", number.to_string());
        let output = std::fs::File::create(self.folder.join("output")).ok();
        tests
            .stdout(output.map_or(Stdio::null(), Stdio::from))
            .stderr(Stdio::null());
        tests
    }

    /// The first failed test in the last output.
    fn first_failed(&self) -> String {
        let text = std::fs::read(self.folder.join("output")).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let failed = text.lines().find_map(|line| {
            line.strip_prefix("test ")?
                .strip_suffix(" ... FAILED")
                .map(str::to_owned)
        });
        failed.unwrap_or_else(|| "the tests hang or abort".to_owned())
    }

    /// Simulated runs with a mutant, until `failures_max` have failed.
    fn run_simulator(
        &self,
        number: u32,
        scenarios: &[String],
        runs: u64,
        failures_max: u64,
    ) -> Result<SweepResult> {
        let file = self.folder.join("runs.jsonl");
        std::fs::remove_file(&file).ok();
        let mut storm = limited(&self.built.storm);
        storm.args([
            "run",
            "--seeds",
            &runs.to_string(),
            "--jobs",
            &self.jobs.to_string(),
        ]);
        storm
            .args(["--failures-max", &failures_max.to_string(), "--json"])
            .arg(&file);
        for scenario in scenarios {
            storm.args(["--scenario", scenario]);
        }
        storm
            .env("STORM_MUTANT", number.to_string())
            .env_remove("STORM_FIXED");
        storm.stdout(Stdio::null()).stderr(Stdio::null());
        let code = wait(storm, Some(&file))?;
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let reports: Vec<Report> = text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect();
        ensure!(
            number > 0 || !reports.is_empty(),
            "the simulator of the copy gave no reports"
        );
        Ok(SweepResult {
            reports,
            hung: code.is_none(),
        })
    }
}

/// Results of simulated runs with a mutant.
struct SweepResult {
    reports: Vec<Report>,
    /// Whether the runs were killed because they hung.
    hung: bool,
}

impl SweepResult {
    /// Describes the first failed run, if there is one.
    fn failure(&self) -> Option<String> {
        let mut failures = self.reports.iter().flat_map(|report| {
            let of_report = report.failures.first();
            of_report.map(|failure| format!("{}: {}", report.scenario, kind_of(failure)))
        });
        failures
            .next()
            .or_else(|| self.hung.then(|| "runs hang".to_owned()))
    }
}

fn key(report: &Report) -> String {
    format!("{} {}", report.scenario, report.seed)
}

/// The functions with mutants that a run reached.
fn functions(report: &Report) -> impl Iterator<Item = u32> + '_ {
    let probes = report.probes.keys();
    probes.filter_map(|probe| probe.strip_prefix("mutant ")?.parse().ok())
}

/// A command for `program` with limited memory.
fn limited(program: &Path) -> Command {
    let mut shell = Command::new("sh");
    let script = format!("ulimit -v {MEMORY_KIB}; exec \"$0\" \"$@\"");
    shell
        .args(["-c", &script])
        .arg(program)
        .stdin(Stdio::null());
    shell
}

/// Runs `command` and returns its exit code; none if it hangs, in which case it is killed with all
/// its children. While the file `grows` grows, the command does not hang.
fn wait(mut command: Command, grows: Option<&Path>) -> Result<Option<i32>> {
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    let mut child = command
        .process_group(0)
        .spawn()
        .context("starting a program")?;
    let size = || {
        grows
            .and_then(|path| path.metadata().ok())
            .map_or(0, |file| file.len())
    };
    let (mut since, mut last) = (Instant::now(), size());
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status
                .code()
                .or_else(|| status.signal().map(|signal| 128 + signal)));
        }
        if size() != last {
            (since, last) = (Instant::now(), size());
        }
        if since.elapsed() > HANG_TIMEOUT {
            let group = rustix::process::Pid::from_child(&child);
            rustix::process::kill_process_group(group, rustix::process::Signal::KILL)?;
            child.wait()?;
            return Ok(None);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
