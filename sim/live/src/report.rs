//! Output of a live run: the log of events, the report, and the stored record.

use crate::clock::today;
use crate::host::{load, machine};
use crate::plan::Plan;
use anyhow::{Context, Result};
use scenarios::{Expectation, LiveMeasure, LiveRecord, LiveRun};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Prefix of the first and the last line of the output.
pub(crate) const HEAD: &str = "LIVE, real processes, real time";

/// If a synced write takes longer than this, every cluster stalls: elections of profile `lan` start
/// after 150 ms.
const SLOW_DISK: Duration = Duration::from_millis(500);

/// One line of the run's log.
#[derive(Clone, Debug)]
pub(crate) struct RunLogLine {
    /// Time on the run's clock.
    pub(crate) at: Duration,
    /// Name of the node or part.
    pub(crate) place: String,
    pub(crate) text: String,
}

/// Events, failures and probes, collected during a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunLogData {
    pub(crate) lines: Vec<RunLogLine>,
    pub(crate) failures: Vec<String>,
    /// Rare events that happened, with their number.
    pub(crate) probes: BTreeMap<&'static str, u64>,
}

/// Collects events, failures and probes. Clones share the same log.
#[derive(Clone, Default)]
pub(crate) struct RunLog(Arc<Mutex<RunLogData>>);

impl RunLog {
    pub(crate) fn line(&self, at: Duration, place: &str, text: &str) {
        let (place, text) = (place.to_owned(), text.to_owned());
        self.write(|data| data.lines.push(RunLogLine { at, place, text }));
    }

    /// Records a failure.
    pub(crate) fn fail(&self, what: String) {
        self.write(|data| data.failures.push(what));
    }

    /// Records a rare event.
    pub(crate) fn probe(&self, probe: &'static str) {
        self.write(|data| *data.probes.entry(probe).or_default() += 1);
    }

    /// Returns everything recorded so far.
    pub(crate) fn data(&self) -> RunLogData {
        self.write(|data| data.clone())
    }

    fn write<T>(&self, write: impl FnOnce(&mut RunLogData) -> T) -> T {
        write(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Result of a live run.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// Log, failures and probes.
    pub(crate) run_log: RunLogData,
    /// Measured values by `measure` or `measure@label`.
    pub(crate) measures: BTreeMap<String, f64>,
    /// Measured expectations, with their values.
    pub(crate) measured: Vec<(Expectation, f64)>,
    /// Expectations for this profile that could not be measured, with the reason.
    pub(crate) unmeasured: Vec<String>,
    /// Number of client operations.
    pub(crate) operations: u64,
    /// Number of acknowledged writes.
    pub(crate) acknowledged: u64,
    /// Errors that clients saw, by code.
    pub(crate) errors: BTreeMap<String, u64>,
    /// Message of the first error of each code.
    pub(crate) first_errors: BTreeMap<String, String>,
    /// Longest time for a small synced write by the test itself during the run.
    pub(crate) worst_sync: Duration,
    /// Length of the run.
    pub(crate) length: Duration,
    /// The commit of the build, read when the run started.
    pub(crate) commit: Option<String>,
}

/// Text that is printed before the run.
pub(crate) fn opening(plan: &Plan, build: &str) -> String {
    let mut out = format!(
        "{HEAD}: {}, seed {}: {} nodes{}, profile {}, {} clients, {:.0} s\n{}; seaworthy {} ({build})\n",
        plan.scenario.name,
        plan.seed,
        plan.nodes,
        workers(plan.workers),
        plan.profile_name(),
        plan.clients,
        plan.duration.as_secs_f64(),
        machine(),
        env!("CARGO_PKG_VERSION"),
    );
    for departure in plan.differences() {
        // Writing to a string cannot fail.
        writeln!(out, "note: {departure}").ok();
    }
    out
}

/// Formats the number of workers; empty for none.
fn workers(count: u32) -> String {
    match count {
        0 => String::new(),
        count => format!(", {count} workers"),
    }
}

impl Report {
    /// Whether no check failed.
    pub(crate) fn is_good(&self) -> bool {
        self.run_log.failures.is_empty()
    }

    /// Log, measures and verdict, in the format of `storm replay`.
    pub(crate) fn text(&self) -> String {
        let width = self.run_log.lines.iter().map(|line| line.place.len()).max();
        let width = width.unwrap_or(4);
        let mut out = String::new();
        for line in &self.run_log.lines {
            let seconds = line.at.as_secs_f64();
            writeln!(
                out,
                "{seconds:10.3} s  {:width$}  {}",
                line.place, line.text
            )
            .ok();
        }
        out.push('\n');
        for (key, value) in &self.measures {
            writeln!(out, "{key}: {value:.1}").ok();
        }
        for why in &self.unmeasured {
            writeln!(out, "not measured: {why}").ok();
        }
        writeln!(
            out,
            "{} operations, {} writes acknowledged, {:.1} real s",
            self.operations,
            self.acknowledged,
            self.length.as_secs_f64()
        )
        .ok();
        if !self.errors.is_empty() {
            writeln!(out, "errors that clients saw: {:?}", self.errors).ok();
        }
        for (code, text) in &self.first_errors {
            writeln!(out, "  first {code}: {text}").ok();
        }
        let worst_sync = self.worst_sync;
        writeln!(
            out,
            "longest sync of a small file during the run: {worst_sync:.1?}"
        )
        .ok();
        if worst_sync > SLOW_DISK {
            out.push_str("note: other processes keep this machine's disk busy, so the measured times are not reliable\n");
        }
        let probes = self.run_log.probes.iter();
        let probes: Vec<String> = probes
            .map(|(probe, count)| format!("{probe} ({count})"))
            .collect();
        writeln!(out, "rare events: {}", probes.join(", ")).ok();
        if self.is_good() {
            out.push_str("verdict: passed\n");
        }
        for failure in &self.run_log.failures {
            writeln!(out, "verdict: FAILED: {failure}").ok();
        }
        let failed = usize::from(!self.is_good());
        writeln!(out, "{} passed, {failed} failed ({HEAD})", 1 - failed).ok();
        out
    }

    /// Stores this run in the record file of its scenario.
    pub(crate) fn record(&self, plan: &Plan, build: &str, path: &Path) -> Result<()> {
        let mut record = match fs::read_to_string(path) {
            Ok(text) => serde_json::from_str(&text)
                .with_context(|| format!("{} is not a record of live runs", path.display()))?,
            Err(_) => LiveRecord {
                scenario: plan.scenario.name.clone(),
                runs: Vec::new(),
            },
        };
        anyhow::ensure!(
            record.scenario == plan.scenario.name,
            "{} is about {}, not about {}: use one file for each scenario",
            path.display(),
            record.scenario,
            plan.scenario.name
        );
        record.add(self.run_of(plan, build));
        let text = serde_json::to_string_pretty(&record)? + "\n";
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        }
        fs::write(path, text).with_context(|| format!("writing {}", path.display()))
    }

    /// Converts the report to the stored form.
    fn run_of(&self, plan: &Plan, build: &str) -> LiveRun {
        let measure = |(expectation, value): &(Expectation, f64)| LiveMeasure {
            id: expectation.id.clone(),
            text: expectation.text.clone(),
            unit: expectation.unit.clone(),
            value: rounded(*value),
            max: expectation.max,
            min: expectation.min,
        };
        LiveRun {
            seed: plan.seed,
            date: today(),
            machine: machine(),
            load: load(),
            worst_sync_ms: Some(rounded(self.worst_sync.as_secs_f64() * 1_000.0)),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            build: build.to_owned(),
            commit: self.commit.clone().unwrap_or_else(|| "unknown".to_owned()),
            nodes: plan.nodes,
            workers: plan.workers,
            profile: plan.profile_name().to_owned(),
            seconds: rounded(self.length.as_secs_f64()),
            clients: plan.clients,
            operations: self.operations,
            acknowledged: self.acknowledged,
            errors: self.errors.clone(),
            measures: self.measured.iter().map(measure).collect(),
            differences: plan.differences(),
        }
    }
}

/// Rounds to one decimal place. More digits would be noise.
fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64) -> Plan {
        let scenario = scenarios::find("leader-crash").expect("the scenario exists");
        Plan::draw(&scenario, seed)
    }

    #[test]
    fn record_has_one_run_per_seed_and_a_single_scenario() {
        let dir = tempfile::tempdir().expect("the disk has space");
        let path = dir.path().join("live/leader-crash.json");
        for seed in [2, 1, 2] {
            let report = Report::default();
            report
                .record(&plan(seed), "debug", &path)
                .expect("the disk has space");
        }
        let text = fs::read_to_string(&path).expect("it was written");
        let record: LiveRecord = serde_json::from_str(&text).expect("it is a record");
        let seeds: Vec<u64> = record.runs.iter().map(|run| run.seed).collect();
        assert_eq!(seeds, [1, 2]);
        let mut other = plan(3);
        other.scenario.name = "another".to_owned();
        let refused = Report::default().record(&other, "debug", &path);
        assert!(
            refused
                .expect_err("the scenario differs")
                .to_string()
                .contains("is about leader-crash")
        );
    }

    #[test]
    fn report_has_the_live_header_and_the_failures() {
        let run_log = RunLog::default();
        run_log.line(Duration::from_millis(1_500), "n1", "LEADS term 2");
        let mut report = Report {
            run_log: run_log.data(),
            ..Report::default()
        };
        assert!(report.text().contains("     1.500 s  n1  LEADS term 2"));
        assert!(
            report
                .text()
                .ends_with(&format!("1 passed, 0 failed ({HEAD})\n"))
        );
        run_log.fail("a write was lost".to_owned());
        report.run_log = run_log.data();
        assert!(report.text().contains("verdict: FAILED: a write was lost"));
        assert!(opening(&plan(1), "debug").starts_with(HEAD));
    }
}
