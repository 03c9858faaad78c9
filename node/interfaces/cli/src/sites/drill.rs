//! `site drill`: tries a failover on a copy of the standby, and keeps a report of all drills.
//!
//! The copy is a backup that exists only during the drill. The [host](crate::context::Host) starts
//! it and runs the checks.

use crate::args::Output;
use crate::backups::{FetchedBackup, temporary_copy};
use crate::context::{CommandOutput, Context, HostCommand};
use crate::exit::{Error, Exit};
use crate::remote::Remote;
use crate::services::spec_flags::to_millis;
use crate::sites::args::{Drill, DrillVerb};
use crate::sites::topics as site_topics;
use crate::table;
use api_types::Call;
use api_types::operations::ShowSite;
use api_types::site::{Promotion, SiteInfo, SiteRole};
use base::config::TokenText;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;

/// What the host does with the copy.
#[derive(Clone, Debug)]
pub struct CopyDrill {
    pub backup: FetchedBackup,
    /// The operator's programs.
    pub checks: Vec<String>,
    pub check_timeout: Duration,
    /// Gets one message, when the copy is removed.
    pub result: mpsc::Sender<CopyResult>,
}

#[derive(Debug, Default)]
pub struct CopyResult {
    /// From the start of the copy until it accepts writes and has assigned its tasks.
    pub takeover: Duration,
    pub checks: Vec<Check>,
    /// What a real failover needs besides.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub name: String,
    /// None if it has passed.
    pub failure: Option<String>,
}

/// A line of the report.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    time_ms: u64,
    /// Empty if the cluster did not tell.
    site: String,
    passed: bool,
    /// The sum of the next two.
    rto_ms: Option<u64>,
    /// What a forced failover waits for the primary, by the settings of the pair.
    wait_ms: Option<u64>,
    takeover_ms: Option<u64>,
    /// The lag of the standby when it was copied.
    rpo_ms: Option<u64>,
    checks: Vec<Check>,
    notes: Vec<String>,
}

impl Check {
    pub fn new(name: &str, result: Result<(), String>) -> Self {
        Check {
            name: name.to_owned(),
            failure: result.err(),
        }
    }
}

pub(crate) async fn run(
    options: Drill,
    remote: impl FnOnce() -> Result<Remote, Error>,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let (answer, passed) = match &options.verb {
        Some(DrillVerb::Report { month, file }) => {
            let lines = context.read(&file.report)?;
            report(&parse(&file.report, &lines)?, month.as_deref())
        }
        None => {
            let record = drill(&options, &remote()?, context).await;
            if let Err(error) = append(&options.file.report, &record, context).await {
                context.print(output, &describe(&record))?;
                return Err(error);
            }
            (describe(&record), record.passed)
        }
    };
    context.print(output, &answer)?;
    Ok(if passed { Exit::Ok } else { Exit::CheckFailed })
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
    for (name, value, target) in [
        ("RTO", record.rto_ms, options.max_rto),
        ("RPO", record.rpo_ms, options.max_rpo),
    ] {
        let check = |ms| match ms <= to_millis(target) {
            true => Ok(()),
            false => Err(format!(
                "the target is {}",
                seconds(Some(to_millis(target)))
            )),
        };
        record
            .checks
            .extend(value.map(|ms| Check::new(name, check(ms))));
    }
    record.passed = record.checks.iter().all(|check| check.failure.is_none());
    record
}

async fn try_copy(
    record: &mut Record,
    options: &Drill,
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    let site = read_standby(remote).await?;
    // Before the copy, which then has at least this.
    (record.site, record.rpo_ms) = (site.name.clone(), site_topics::lag_ms(&site));
    let (of_topics, note) = (
        site_topics::problems(&site).pop(),
        site_topics::drill_note(&site),
    );
    let problem = site.problem.or(site.witness_problem).or(of_topics);
    record
        .checks
        .push(Check::new("standby", problem.map_or(Ok(()), Err)));
    let parts = (&options.key, &options.topics);
    let backup = temporary_copy(remote, options.temp_dir.clone(), parts, context).await?;
    let (result, mut results) = mpsc::channel(1);
    let copy = CopyDrill {
        backup,
        checks: options.checks.clone(),
        check_timeout: options.check_timeout,
        result,
    };
    context.host(HostCommand::SiteDrill(Box::new(copy))).await?;
    let result = results.try_recv().map_err(crate::backups::local)?;
    let lease_ms = site.lease_ms.unwrap_or(0);
    let wait_ms = Promotion::default().wait_ms.max(lease_ms + lease_ms / 4);
    let takeover_ms = to_millis(result.takeover);
    (record.wait_ms, record.takeover_ms) = (Some(wait_ms), Some(takeover_ms));
    record.rto_ms = Some(wait_ms + takeover_ms);
    record.checks.extend(result.checks);
    record.notes = result.notes;
    record.notes.extend(note);
    Ok(())
}

async fn read_standby(remote: &Remote) -> Result<SiteInfo, Error> {
    let (answer, _) = remote.call(Call::<ShowSite>::new()).await?;
    let message = match answer.site {
        None => "this cluster is not paired with another site".to_owned(),
        Some(site) if site.state.role != SiteRole::Standby => {
            format!("site {} is {}, not a standby", site.name, site.state.role)
        }
        Some(site) if site.synced_ms.is_none() => {
            format!("site {} has no complete copy of the primary yet", site.name)
        }
        Some(site) => return Ok(site),
    };
    let hint = "select the standby with --context; see `seaworthy site status`";
    Err(Error::local(message, hint))
}

/// Replaces the file, so that an interruption leaves no half line.
async fn append(path: &str, record: &Record, context: &Context) -> Result<(), Error> {
    let before = context.read_if_exists(path)?.unwrap_or_default();
    // A mistyped name must not change another file.
    parse(path, &before)?;
    let before = String::from_utf8_lossy(&before);
    let lines = before.lines().map(str::to_owned);
    let lines: Vec<String> = lines.chain([json!(record).to_string()]).collect();
    let (path, text) = (path.to_owned(), TokenText(lines.join("\n") + "\n"));
    let save = HostCommand::SavePrivate { path, text };
    context.host(save).await.map(drop)
}

fn parse(path: &str, file: &[u8]) -> Result<Vec<Record>, Error> {
    let records = serde_json::Deserializer::from_slice(file).into_iter::<Record>();
    let records = records.collect::<Result<Vec<_>, _>>();
    let records = records.map_err(|error| error.to_string()).and_then(|all| {
        let has_times = all.iter().all(|one| one.time_ms > 0);
        has_times
            .then_some(all)
            .ok_or("a line has no time".to_owned())
    });
    records.map_err(|why| {
        let message = format!("{path} is no report of drills: {why}");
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
        ("loss if it happened now (RPO)", seconds(record.rpo_ms)),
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
    let json = json!(record);
    CommandOutput { json, text }
}

/// The summary of each month, or the drills of one. Also whether that month has passed.
fn report(records: &[Record], month: Option<&str>) -> (CommandOutput, bool) {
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
        let failed = all.iter().filter(|one| !one.passed).count();
        let rto_ms = all.iter().filter_map(|one| one.rto_ms).max();
        let rpo_ms = all.iter().filter_map(|one| one.rpo_ms).max();
        json.push(json!({
            "month": month, "drills": all.len(), "failed": failed,
            "rto_ms_max": rto_ms, "rpo_ms_max": rpo_ms,
        }));
        let (count, failed) = (all.len().to_string(), failed.to_string());
        rows.push(vec![month, count, failed, seconds(rto_ms), seconds(rpo_ms)]);
    }
    let heading = ["month", "drills", "failed", "worst RTO", "worst RPO"];
    let (json, text) = (json!({ "months": json }), table::table(&heading, rows));
    (CommandOutput { json, text }, true)
}

fn list(month: &str, records: &[&Record]) -> (CommandOutput, bool) {
    let rows = records.iter().map(|one| {
        let failed = one.checks.iter().filter(|check| check.failure.is_some());
        let failed: Vec<&str> = failed.map(|check| check.name.as_str()).collect();
        vec![
            table::time(one.time_ms),
            one.site.clone(),
            seconds(one.rto_ms),
            seconds(one.rpo_ms),
            word(one.passed).to_owned(),
            failed.join(", "),
        ]
    });
    let heading = ["time", "site", "RTO", "RPO", "result", "failed checks"];
    let text = match records.is_empty() {
        true => format!("there was no drill in {month}\n"),
        false => table::table(&heading, rows),
    };
    let json = json!({ "month": month, "drills": records });
    let passed = records.last().is_some_and(|last| last.passed);
    (CommandOutput { json, text }, passed)
}

fn word(passed: bool) -> &'static str {
    if passed { "passed" } else { "failed" }
}

fn seconds(ms: Option<u64>) -> String {
    ms.map_or("-".to_owned(), |ms| format!("{:.1} s", ms as f64 / 1e3))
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
        assert_eq!(report(&records, None).0.json["months"][1], december);
        let passed = ["2026-10", "2026-11", "2026-12"].map(|one| report(&records, Some(one)).1);
        assert_eq!(passed, [false, true, false]);
        assert!(parse("other", br#"{"name": "web"}"#).is_err());
    }
}
