//! The part of a page about live runs: real processes in real time, recorded in `docs/operate/live`
//! by `storm live --record`.
//!
//! Nothing is run here: a live run never gives the same numbers twice, but a page must. A record
//! that no longer matches its scenario is an error, so that no page shows numbers for something
//! else.

use super::page::format_amount;
use anyhow::{Context, Result, ensure};
use scenarios::{LiveMeasure, LiveRecord, LiveRun, Scenario};
use std::fmt::Write;
use std::io::ErrorKind;
use std::path::Path;

/// The live runs recorded for `scenario`, beside the handbook at `out`; none if there is no file.
pub fn read(out: &Path, scenario: &Scenario) -> Result<Option<LiveRecord>> {
    let docs = out.parent().unwrap_or(Path::new("."));
    let path = docs.join("live").join(format!("{}.json", scenario.name));
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| path.display().to_string()),
    };
    parse(&text, scenario)
        .map(Some)
        .with_context(|| path.display().to_string())
}

/// Parses a record, and checks that it matches the current scenario.
pub fn parse(text: &str, scenario: &Scenario) -> Result<LiveRecord> {
    let record: LiveRecord = serde_json::from_str(text).context("not a record of live runs")?;
    ensure!(
        record.scenario == scenario.name,
        "the record is for scenario {}, not {}",
        record.scenario,
        scenario.name
    );
    for (run, measure) in measures(&record) {
        let known = scenario.expect.iter().find(|expectation| {
            (
                &expectation.id,
                &expectation.text,
                expectation.max,
                expectation.min,
            ) == (&measure.id, &measure.text, measure.max, measure.min)
        });
        ensure!(
            known.is_some(),
            "seed {} measured {} ({}), but that expectation has changed; record it again: storm live {} --seed {0} --record",
            run.seed,
            measure.id,
            measure.text,
            scenario.name
        );
    }
    Ok(record)
}

/// All measures, with their runs.
fn measures(record: &LiveRecord) -> impl Iterator<Item = (&LiveRun, &LiveMeasure)> {
    let runs = record.runs.iter();
    runs.flat_map(|run| run.measures.iter().map(move |measure| (run, measure)))
}

/// The section of the page; empty without live runs.
pub fn section(record: Option<&LiveRecord>) -> String {
    let Some(record) = record.filter(|record| !record.runs.is_empty()) else {
        return String::new();
    };
    let mut out = "These runs used real `seaworthy` processes on one machine, in real time, with the same checks. \
         The numbers depend on the machine and differ from run to run. Faults and checks that need the simulator are left out.\n\n\
         | Seed | Cluster | Id | Measure | Value | Bound |\n| ---: | --- | --- | --- | ---: | ---: |\n"
        .to_owned();
    for (run, measure) in measures(record) {
        let unit = measure.unit.as_str();
        let max = measure
            .max
            .map(|max| format!("at most {}", format_amount(max, unit)));
        let min = measure
            .min
            .map(|min| format!("at least {}", format_amount(min, unit)));
        let bounds: Vec<String> = max.into_iter().chain(min).collect();
        // Writing to a string cannot fail.
        writeln!(
            out,
            "| {} | {} nodes{}, {} | {} | {} | {} | {} |",
            run.seed,
            run.nodes,
            workers(run.workers),
            run.profile,
            measure.id,
            measure.text,
            format_amount(measure.value, unit),
            bounds.join(", ")
        )
        .ok();
    }
    out.push('\n');
    for run in &record.runs {
        writeln!(out, "- {}", describe_run(run, &record.scenario)).ok();
    }
    out
}

/// The number of workers in words; empty for none.
fn workers(count: u32) -> String {
    match count {
        0 => String::new(),
        count => format!(", {count} workers"),
    }
}

/// Describes where and when a run was made, and its size.
fn describe_run(run: &LiveRun, scenario: &str) -> String {
    let load = run.load.map(|load| format!(", load {load:.1}"));
    let sync = run
        .worst_sync_ms
        .map(|worst| format!(", worst sync {}", format_amount(worst, "ms")));
    let mut text = format!(
        "Seed {}, {}: {}{}{}; version {}, {} build of `{}`; {:.0} s, {} clients, {} operations checked, {} writes acknowledged. \
         Repeat: `storm live {scenario} --seed {0}`.",
        run.seed,
        run.date,
        run.machine,
        load.unwrap_or_default(),
        sync.unwrap_or_default(),
        run.version,
        run.build,
        run.commit,
        run.seconds,
        run.clients,
        run.operations,
        run.acknowledged
    );
    for difference in &run.differences {
        // Writing to a string cannot fail.
        write!(text, " {difference}.").ok();
    }
    text
}
