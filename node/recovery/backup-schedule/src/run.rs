//! One scheduled backup.

use crate::job::{Job, Jobs, redact};
use crate::{Setup, storage};
use cluster_types::backup_schedule::{BackupReport, BackupSchedule, CREDENTIALS_SECRET, NotPruned};
use manager_api::Handle;
use operator::backups::prune::StackState;
use operator::backups::topics::TopicChoice;
use operator::backups::volumes::VolumeChoice;
use operator::backups::{self, Options, Repository, prune};
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A run must end before its admin key expires.
const TIMEOUT: Duration = Duration::from_hours(20);

pub(crate) async fn back_up(
    jobs: &Jobs,
    handle: &Handle,
    cluster: Arc<ClusterState>,
) -> BackupReport {
    let Some(schedule) = cluster.backup_status.schedule.clone() else {
        return BackupReport::failed("the schedule was removed");
    };
    let variables = match open_credentials(handle, cluster).await {
        Ok(variables) => variables,
        Err(why) => return BackupReport::failed(why),
    };
    let running = jobs.run(handle, TIMEOUT, |job| {
        create(job, schedule, variables.clone())
    });
    let mut report = running.await.unwrap_or_else(BackupReport::failed);
    report.error = report.error.map(|error| redact(error, &variables));
    if let Some(NotPruned::Failed(why)) = &mut report.not_pruned {
        *why = redact(std::mem::take(why), &variables);
    }
    report.at_level(handle.status().feature_level)
}

/// Also removes what a crash has left. If it fails, the next run tries again.
#[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
pub(crate) async fn remove_temp_dir(setup: &Setup) {
    let (dir, io_thread) = (setup.temp_dir.clone(), setup.env.io_threads.open("backup"));
    drop(io_thread.run(move || std::fs::remove_dir_all(dir)).await);
}

pub(crate) async fn open_credentials(
    handle: &Handle,
    cluster: Arc<ClusterState>,
) -> Result<BTreeMap<String, String>, String> {
    if !cluster.fleet.secrets.contains_key(CREDENTIALS_SECRET) {
        return Ok(BTreeMap::new());
    }
    let opened = handle.open_secret(&cluster, CREDENTIALS_SECRET).await;
    let opened = opened.map_err(|error| error.message)?;
    opened
        .and_then(|(_, json)| serde_json::from_slice(&json).ok())
        .ok_or_else(|| "the storage's credentials are lost: set the schedule again".to_owned())
}

async fn create(
    job: Job,
    schedule: BackupSchedule,
    variables: BTreeMap<String, String>,
) -> Result<BackupReport, String> {
    let location = schedule.storage.clone();
    let storage = storage::open_checked(&job, &location, &variables).await?;
    let temp_parent = job.setup.temp_dir.display().to_string();
    let repository = Repository::new(storage, temp_parent, job.setup.env.clone());
    create_temp_dir(&job).await?;
    let remote = job.connect().await?;
    let mut options = options(schedule, job.handle.status().name);
    // A machine that has joined since would otherwise fail only when this one is lost.
    let not_shared = storage::check_shared(&job, &location).await.err();
    // The retries of a failed run must not displace older backups.
    options.retention = options.retention.filter(|_| not_shared.is_none());
    let created = Box::pin(backups::create(&remote, &repository, &options)).await;
    for volume in created.iter().flat_map(|created| &created.manifest.volumes) {
        if let Some(snapshot) = volume.snapshot.filter(|snapshot| snapshot.lost_blobs > 0) {
            tracing::warn!(
                volume = volume.name,
                chunks = snapshot.lost_blobs,
                "the storage had lost data; this backup is complete, but earlier ones may not be"
            );
        }
    }

    let mut report = backups::report(&created);
    report.error = report.error.or(not_shared);
    if let Some(retention) = options
        .retention
        .filter(|_| created.is_ok() && report.not_pruned.is_none())
    {
        let state_of = |stack: &str| stack_state(&job.handle.cluster(), stack);
        let pruned = Box::pin(prune::prune_points(&repository, retention, false, state_of)).await;
        report.not_pruned = pruned.err().map(prune::not_pruned);
    }
    Ok(report)
}

fn stack_state(cluster: &ClusterState, stack: &str) -> StackState {
    if cluster.fleet.is_restoring(stack) {
        StackState::Restoring
    } else if cluster.fleet.stacks.contains_key(stack) {
        StackState::Exists
    } else {
        StackState::Unknown
    }
}

#[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
async fn create_temp_dir(job: &Job) -> Result<(), String> {
    let (setup, status) = (&job.setup, job.handle.status());
    let [free_bytes, size_bytes] = setup.metrics.disk();
    // For the snapshot and its copy.
    let needed_bytes = 2 * status.store_bytes + setup.free_bytes_min;
    if size_bytes > 0 && free_bytes < needed_bytes {
        return Err(format!(
            "manager {} needs {} MiB of free disk space for a copy of the snapshot, and has {} MiB",
            status.name,
            needed_bytes >> 20,
            free_bytes >> 20
        ));
    }
    let (dir, io_thread) = (setup.temp_dir.clone(), setup.env.io_threads.open("backup"));
    let created = io_thread.run(move || std::fs::create_dir_all(dir)).await;
    let created = created.map_err(|closed| closed.to_string())?;
    created.map_err(|error| format!("cannot create {}: {error}", setup.temp_dir.display()))
}

fn options(schedule: BackupSchedule, leader: String) -> Options {
    Options {
        // A follower that lost power during its snapshot would hold the run up for ten minutes.
        node: Some(leader),
        tag: Some("scheduled".to_owned()),
        retention: Some(schedule.retention()),
        skips_unavailable_topics: true,
        without_secrets: schedule.without_secrets,
        without_images: schedule.without_images,
        topics: TopicChoice {
            topics: schedule.topics,
            excluded: schedule.excluded_topics,
            without_topics: schedule.without_topics,
        },
        volumes: VolumeChoice {
            volumes: schedule.volumes,
            all_volumes: schedule.all_volumes,
            without_volumes: schedule.without_volumes,
            pause_max: schedule.pause_ms_max.map(Duration::from_millis),
            delay_max: Some(Duration::from_millis(schedule.interval_ms).saturating_mul(2)),
        },
        ..Options::default()
    }
}
