//! `site drill`: tries a failover on a copy of the standby, and keeps a report of all drills.
//!
//! The copy is a backup that exists only during the drill. The [host](crate::context::Host) starts
//! it and runs the checks.

use crate::args::to_millis;
use crate::backups::temporary_copy;
use crate::sites::args::{Drill, DrillVerb};
use crate::{CommandOutput, Context, Error, Exit, HostCommand, Output, table};
use client::remote::Remote;
use operator::sites::drill::{Check, CopyDrill, Record};
use serde_json::json;
use std::collections::BTreeMap;
use tokio::sync::mpsc;

pub(crate) async fn run(
    options: Drill,
    remote: impl FnOnce() -> Result<Remote, Error>,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    if let Some(DrillVerb::Report { month, file }) = &options.verb {
        let records = parse(&file.report, &context.read(&file.report)?)?;
        return context.print(output, &report(&records, month.as_deref()));
    }
    let record = drill(&options, &remote()?, context).await;
    // The result is also printed if the report cannot be written.
    let appended = append(&options.file.report, &record, context).await;
    let exit = context.print(output, &describe(&record))?;
    appended.map(|()| exit)
}

/// A drill that cannot run has failed, and belongs in the report.
async fn drill(options: &Drill, remote: &Remote, context: &Context) -> Record {
    let mut record = Record {
        time_ms: context.env.clock.wall_ms(),
        ..Record::default()
    };
    if let Err(error) = try_copy(&mut record, options, remote, context).await {
        record
            .checks
            .push(Check::new("copy", Err(error.to_string())));
    }
    record.judge(to_millis(options.max_rto), to_millis(options.max_rpo));
    record
}

async fn try_copy(
    record: &mut Record,
    options: &Drill,
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    let site = record.check_standby(remote).await?;
    let (temp_dir, topics) = (options.temp_dir.clone(), options.topics.clone().into());
    let backup = temporary_copy(remote, temp_dir, &options.key, topics, context).await?;
    let (result, mut results) = mpsc::channel(1);
    let copy = CopyDrill {
        backup,
        checks: options.checks.clone(),
        check_timeout: options.check_timeout,
        result,
    };
    context.host(HostCommand::SiteDrill(Box::new(copy))).await?;
    let result = results.try_recv();
    record.add_copy(
        &site,
        result.map_err(|error| Error::local(error.to_string(), ""))?,
    );
    Ok(())
}

/// Replaces the file, so that an interruption leaves no half line.
async fn append(path: &str, record: &Record, context: &Context) -> Result<(), Error> {
    let before = context.read_if_exists(path)?.unwrap_or_default();
    // A mistyped name must not change another file.
    parse(path, &before)?;
    let before = String::from_utf8_lossy(&before);
    let lines = before.lines().map(str::to_owned);
    let lines: Vec<String> = lines.chain([json!(record).to_string()]).collect();
    let text = lines.join("\n") + "\n";
    context.save_private(path.to_owned(), text).await
}

fn parse(path: &str, file: &[u8]) -> Result<Vec<Record>, Error> {
    let records = serde_json::Deserializer::from_slice(file).into_iter::<Record>();
    let records = records.collect::<Result<Vec<_>, _>>();
    let records = records.map_err(|error| error.to_string()).and_then(|all| {
        let has_times = all.iter().all(|record| record.time_ms > 0);
        has_times
            .then_some(all)
            .ok_or("a line has no time".to_owned())
    });
    records.map_err(|why| {
        let message = format!("{path} is not a drill report: {why}");
        Error::local(message, "choose another file with --report")
    })
}

fn describe(record: &Record) -> CommandOutput {
    let mut rto = seconds(record.rto_ms);
    if record.rto_ms.is_some() {
        let (wait, takeover) = (seconds(record.wait_ms), seconds(record.takeover_ms));
        rto += &format!(
            ": {wait} wait for the primary, {takeover} measured; without the start of tasks"
        );
    }
    let mut rows = vec![
        ("recovery time (RTO)", rto),
        (
            "data loss if disaster struck now (RPO)",
            seconds(record.rpo_ms),
        ),
    ];
    rows.extend(record.notes.iter().map(|note| ("note", note.clone())));
    let mut text = table::pairs(&rows) + "\n";
    for Check { name, failure } in &record.checks {
        text += &match failure {
            None => format!("ok      {name}\n"),
            Some(why) => format!("FAILED  {name}: {why}\n"),
        };
    }
    text += &format!("\nthe drill has {}\n", word(record.passed));
    CommandOutput::of_check(json!(record), text, record.passed)
}

/// The summary of each month, or the drills of one, which has passed if its last drill has.
fn report(records: &[Record], month: Option<&str>) -> CommandOutput {
    let mut months: BTreeMap<String, Vec<&Record>> = BTreeMap::new();
    for record in records {
        let month = table::time(record.time_ms).chars().take(7).collect();
        months.entry(month).or_default().push(record);
    }
    if let Some(month) = month {
        return list(month, &months.remove(month).unwrap_or_default());
    }
    let (mut rows, mut json) = (Vec::new(), Vec::new());
    for (month, all) in months {
        let failed = all.iter().filter(|record| !record.passed).count();
        let rto_ms = all.iter().filter_map(|record| record.rto_ms).max();
        let rpo_ms = all.iter().filter_map(|record| record.rpo_ms).max();
        json.push(json!({
            "month": month, "drills": all.len(), "failed": failed,
            "rto_ms_max": rto_ms, "rpo_ms_max": rpo_ms,
        }));
        let (count, failed) = (all.len().to_string(), failed.to_string());
        rows.push(vec![month, count, failed, seconds(rto_ms), seconds(rpo_ms)]);
    }
    let heading = ["month", "drills", "failed", "worst RTO", "worst RPO"];
    let (json, text) = (json!({ "months": json }), table::table(&heading, rows));
    CommandOutput::new(json, text)
}

fn list(month: &str, records: &[&Record]) -> CommandOutput {
    let rows = records.iter().map(|record| {
        let failed = record.checks.iter().filter(|check| check.failure.is_some());
        let failed: Vec<&str> = failed.map(|check| check.name.as_str()).collect();
        vec![
            table::time(record.time_ms),
            record.site.clone(),
            seconds(record.rto_ms),
            seconds(record.rpo_ms),
            word(record.passed).to_owned(),
            failed.join(", "),
        ]
    });
    let heading = ["time", "site", "RTO", "RPO", "result", "failed checks"];
    let text = if records.is_empty() {
        format!("there was no drill in {month}\n")
    } else {
        table::table(&heading, rows)
    };
    let json = json!({ "month": month, "drills": records });
    let passed = records.last().is_some_and(|last| last.passed);
    CommandOutput::of_check(json, text, passed)
}

fn word(passed: bool) -> &'static str {
    if passed { "passed" } else { "failed" }
}

fn seconds(ms: Option<u64>) -> String {
    table::or_dash(ms.map(super::seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// N-S8.
    #[test]
    fn the_report_has_the_worst_times_of_each_month() {
        // The last millisecond of November 2026, and the first ones of December.
        let file = br#"{"time_ms": 1796083199999, "passed": true, "rto_ms": 5100, "rpo_ms": 900}
            {"time_ms": 1796083200000, "passed": true, "rto_ms": 7000, "rpo_ms": 100}
            {"time_ms": 1796083200001, "passed": false, "rpo_ms": 6000}"#;
        let records = parse("drills", file).unwrap();
        let december = json!({
            "month": "2026-12", "drills": 2, "failed": 1, "rto_ms_max": 7000, "rpo_ms_max": 6000,
        });
        assert_eq!(report(&records, None).json["months"][1], december);
        let exits =
            ["2026-10", "2026-11", "2026-12"].map(|month| report(&records, Some(month)).exit);
        assert_eq!(exits, [Exit::CheckFailed, Exit::Ok, Exit::CheckFailed]);
        assert!(parse("other", br#"{"name": "web"}"#).is_err());
    }
}
