//! `backup schedule`: the backups that the cluster creates by itself.

use super::args::Schedule;
use crate::args::to_millis;
use crate::{CommandOutput, Context, Error, printable, table};
use api_types::Call;
use api_types::backup::BackupScheduleRequest;
use api_types::operations::{
    ListVolumes, RemoveBackupSchedule, ReportBackup, RunBackupSchedule, SetBackupSchedule,
    ShowBackupSettings,
};
use client::remote::Remote;
use cluster_types::backup_schedule::{
    BackupReport, BackupSchedule, BackupStatus, NotPruned, SLOW_POINTS_FACTOR, is_directory,
};
use serde_json::json;
use std::time::Duration;

/// The managers check the storage before they respond, and the first endpoint gets half the time.
const SET_TIMEOUT: Duration = Duration::from_secs(100);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const DOES_NOT_PRUNE: &str =
    "the cluster does not prune, because it may not delete: run `seaworthy backup prune` elsewhere";

pub(super) async fn run(
    verb: Schedule,
    mut remote: Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    match verb {
        Schedule::Set {
            storage,
            every,
            points_every,
            without_points,
            retention,
            contents,
        } => {
            let (topics, volumes) = (contents.topics, contents.volumes);
            let has_points = !without_points && !volumes.without_volumes;
            let schedule = BackupSchedule {
                storage: super::storage::location(storage.as_ref(), context)?.clone(),
                interval_ms: to_millis(every),
                retention: Some(retention.policy()?),
                keep: 0,
                without_secrets: false,
                topics: topics.topics,
                excluded_topics: topics.excluded,
                without_topics: topics.without_topics,
                volumes: volumes.volumes,
                all_volumes: volumes.all_volumes,
                without_volumes: volumes.without_volumes,
                without_images: volumes.without_images,
                pause_ms_max: volumes.max_pause.map(to_millis),
                point_interval_ms: has_points.then(|| to_millis(points_every)),
            };
            let text = table::pairs(&settings(&schedule))
                + "the first backup starts now; see its result with `seaworthy backup schedule show`\n";
            let mut variables = context.variables.clone();
            variables
                .retain(|name, _| name.starts_with("AWS_") && !is_directory(&schedule.storage));
            let call = Call::<SetBackupSchedule>::new().body(&BackupScheduleRequest {
                schedule,
                variables,
            });
            remote.timeout = remote.timeout.max(SET_TIMEOUT);
            Ok(CommandOutput::new(remote.send(call).await?, text))
        }
        Schedule::Show => {
            let status = status(&remote).await?;
            let text = describe(&status, &remote).await?;
            Ok(CommandOutput::new(json!(status), text))
        }
        Schedule::Run => run_now(&remote, context).await,
        Schedule::Rm => {
            let json = remote.send(Call::<RemoveBackupSchedule>::new()).await?;
            Ok(CommandOutput::new(
                json,
                "backup schedule removed\n".to_owned(),
            ))
        }
    }
}

/// Tells health how a manual backup has ended. The backup counts even if the cluster cannot record
/// it, for example before an upgrade.
pub(super) async fn report(mut remote: Remote, report: &BackupReport) {
    remote.timeout = remote.timeout.min(REPORT_TIMEOUT);
    drop(remote.send(Call::<ReportBackup>::new().body(report)).await);
}

async fn run_now(remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let (requested, _) = remote.call(Call::<RunBackupSchedule>::new()).await?;
    context.note("waiting for the backup, which continues if you stop this command ...");
    loop {
        remote.clock.sleep(POLL_INTERVAL).await;
        let status = status(remote).await?;
        if status.schedule.is_none() {
            return Err(Error::local("the schedule was removed while waiting", ""));
        }
        if status.ended_run > requested.index {
            let text = describe(&status, remote).await?;
            let has_passed = status.scheduled.failure.is_none()
                && !matches!(status.scheduled.not_pruned, Some(NotPruned::Failed(_)));
            return Ok(CommandOutput::of_check(json!(status), text, has_passed));
        }
    }
}

async fn status(remote: &Remote) -> Result<BackupStatus, Error> {
    Ok(remote
        .call(Call::<ShowBackupSettings>::new())
        .await?
        .0
        .status)
}

fn settings(schedule: &BackupSchedule) -> Vec<(&'static str, String)> {
    let mut topics = match schedule.topics.as_slice() {
        _ if schedule.without_topics => "none".to_owned(),
        [] => "all".to_owned(),
        names => names.join(", "),
    };
    if !schedule.excluded_topics.is_empty() {
        topics += &format!(", except {}", schedule.excluded_topics.join(", "));
    }
    let volumes = match schedule.volumes.as_slice() {
        _ if schedule.without_volumes => "none".to_owned(),
        _ if schedule.all_volumes => "all".to_owned(),
        [] if schedule.point_interval_ms.is_some() => {
            "those of stacks, in their restore points, and of services with x-backup".to_owned()
        }
        [] => "only those of services with x-backup".to_owned(),
        names => format!("{}, and those of services with x-backup", names.join(", ")),
    };
    let time = |ms: u64| humantime::format_duration(Duration::from_millis(ms)).to_string();
    let points = schedule
        .point_interval_ms
        .map_or("only on request".to_owned(), |ms| {
            let slow = time(ms.saturating_mul(SLOW_POINTS_FACTOR));
            format!(
                "before releases, and every {} ({slow} for a stack with local volumes)",
                time(ms)
            )
        });
    vec![
        ("storage", schedule.storage.clone()),
        ("every", time(schedule.interval_ms)),
        ("keep", super::retention::describe(&schedule.retention())),
        ("topics", topics),
        ("volumes", volumes),
        ("restore points", points),
    ]
}

async fn describe(status: &BackupStatus, remote: &Remote) -> Result<String, Error> {
    let volumes = remote.list(Call::<ListVolumes>::new()).await?.0.volumes;
    let now_ms = remote.clock.wall_ms();
    let ago = |then_ms: u64| format!("{} ago", table::ago(now_ms, then_ms));
    let mut rows = match &status.schedule {
        Some(schedule) => settings(schedule),
        None => vec![(
            "schedule",
            "none: see `seaworthy backup schedule set --help`".to_owned(),
        )],
    };
    if let Some(run) = status.running() {
        rows.push((
            "running",
            format!("on {}, started {}", run.node, ago(run.started_ms)),
        ));
    } else if let Some(due_ms) = status.due_in_ms(now_ms) {
        rows.push(("next", table::time(now_ms + due_ms)));
    }
    for (good_label, failed_label, results) in [
        ("last good", "FAILED", &status.scheduled),
        ("last good (manual)", "FAILED (manual)", &status.manual),
    ] {
        if let Some(good) = &results.last_good {
            rows.push((good_label, format!("{}: {}", ago(good.ended_ms), good.name)));
        }
        if let Some(failure) = &results.failure {
            rows.push((
                failed_label,
                format!("{}: {}", ago(failure.ended_ms), printable(&failure.error)),
            ));
        }
    }
    match &status.scheduled.not_pruned {
        None => {}
        Some(NotPruned::Denied) => rows.push(("pruning", DOES_NOT_PRUNE.to_owned())),
        Some(NotPruned::Failed(why)) => rows.push(("FAILED (pruning)", printable(why).to_string())),
    }
    let mut text = table::pairs(&rows);
    if !volumes.is_empty() {
        let rows = volumes.into_iter().map(|volume| {
            let last = status.volumes_ms.get(&volume.name).copied();
            vec![volume.name, last.map_or("never".to_owned(), ago)]
        });
        text += &format!("\n{}", table::table(&["VOLUME", "LAST BACKUP"], rows));
    }
    Ok(text)
}
