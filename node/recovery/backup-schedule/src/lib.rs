//! Runs the scheduled backups of a cluster on its leader.
//!
//! The leader is a client of the HTTP API here, and runs the same procedure as `backup create`. It
//! records the start and the end of each run in the log, so the next leader knows what is due, and
//! what was interrupted. A deposed leader cancels its run. Until it notices, it is only one more
//! concurrent backup, which [`operator::backups::create`] tolerates.
//!
//! Reading order: [`start`]; `job`, the thread and the client of one piece of work; `run`, a
//! backup; `storage`, the check that all managers have the same storage; `points`, the
//! restore points of stacks.
//!
//! Not here: when a backup is due ([`cluster_types::backup_schedule`]).

mod job;
mod points;
mod run;
mod storage;

use base::error::Error;
use base::types::{Index, Role, Term};
use cluster_types::backup_schedule::BackupReport;
use job::Jobs;
use manager_api::{Condition, Handle};
use rt::storage::Storage;
use rt::{Env, TaskGroup};
use state::ControlCommand;
use state::cluster::BackupChange;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use telemetry::Metrics;

/// How often a manager with a schedule looks at it.
const INTERVAL: Duration = Duration::from_secs(1);
/// Backups and checks of the storage at the same time, and as many requests that read points.
const JOBS_MAX: usize = 8;
const END_TRIES: u32 = 5;

/// Opens a location with the given variables. It must not create a missing directory: that may be
/// on a file system that is not mounted.
pub type StorageOpener =
    Arc<dyn Fn(&str, &BTreeMap<String, String>) -> Result<Storage, String> + Send + Sync>;

/// What backups use of their manager.
#[derive(Clone)]
pub struct Setup {
    pub env: Env,
    /// Holds a copy of the snapshot during a backup, and is deleted afterwards.
    pub temp_dir: PathBuf,
    /// Free space that the copy must leave.
    pub free_bytes_min: u64,
    /// Knows the free space.
    pub metrics: Metrics,
}

/// From now on, the manager checks storages, and runs the schedule while it leads.
pub fn start(setup: Setup, open: StorageOpener, handle: Handle, tasks: &TaskGroup) {
    let new_jobs = |count_max| Jobs::new(setup.clone(), Arc::clone(&open), count_max);
    handle.set_point_reader(Arc::new(points::reader::Reader(new_jobs(JOBS_MAX))));
    let attempts = new_jobs(points::ATTEMPTS_MAX);
    tasks.spawn(points::follow_stacks(attempts, handle.clone()));
    tasks.spawn(points::removals::follow(new_jobs(1), handle.clone()));

    let jobs = new_jobs(JOBS_MAX);
    let checking = jobs.clone();
    handle.set_storage_checker(Arc::new(move |handle, check| {
        Box::pin(storage::check(checking.clone(), handle, check))
    }));
    tasks.spawn(follow_schedule(jobs, handle));
}

async fn follow_schedule(jobs: Jobs, handle: Handle) {
    let (mut states, mut is_clean) = (handle.subscribe_cluster(), false);
    loop {
        let scheduled = states.wait_for(|cluster| cluster.backup_status.schedule.is_some());
        if scheduled.await.is_err() {
            return;
        }
        if !std::mem::replace(&mut is_clean, true) {
            run::remove_temp_dir(&jobs.setup).await;
        }
        if let Some(term) = leading_term(&handle)
            && let Err(error) = run_if_due(&jobs, &handle, term).await
        {
            tracing::debug!(%error, "cannot record a scheduled backup; retrying");
        }
        handle.clock().sleep(INTERVAL).await;
    }
}

async fn run_if_due(jobs: &Jobs, handle: &Handle, term: Term) -> Result<(), Error> {
    // A schedule of version 0.2 is encrypted as soon as it can be: the first key requests a run.
    if handle.cluster().backup.storage_key.is_none() {
        handle.renew_storage_key().await?;
    }

    let (status, now_ms) = (
        Arc::clone(&handle.cluster().backup_status),
        handle.clock().wall_ms(),
    );
    // It counts as a failure, with its backoff: the backup may be what has crashed the leader.
    if let Some(run) = status.running() {
        let why = format!("it was interrupted on {}, and will be repeated", run.node);
        return end(handle, run.id, BackupReport::failed(why)).await;
    }
    if status.due_in_ms(now_ms) != Some(0) {
        return Ok(());
    }
    let node = handle.status().name;
    let start = ControlCommand::from(BackupChange::Start { term, node, now_ms });
    handle.command(&start, None).await?;
    let (cluster, _) = handle
        .read_cluster(base::types::Consistency::Linearizable, None)
        .await?;
    let Some(id) = cluster.backup_status.running().map(|run| run.id) else {
        return Ok(());
    };
    let cancelled = async {
        while leading_term(handle) == Some(term)
            && handle
                .cluster()
                .backup_status
                .running()
                .is_some_and(|run| run.id == id)
        {
            handle.clock().sleep(INTERVAL).await;
        }
    };
    let report = tokio::select! {
        biased; // A run that was cancelled does not begin.
        () = cancelled => None,
        report = run::back_up(jobs, handle, cluster) => Some(report),
    };
    run::remove_temp_dir(&jobs.setup).await;
    match report {
        Some(report) => end(handle, id, report).await,
        None => Ok(()),
    }
}

async fn end(handle: &Handle, run: Index, report: BackupReport) -> Result<(), Error> {
    if let Some(error) = &report.error {
        tracing::warn!(%error, "the scheduled backup has failed");
    }
    let change = BackupChange::End {
        run: Some(run),
        report,
        now_ms: handle.clock().wall_ms(),
    };
    let command = ControlCommand::from(change);
    // Otherwise a complete backup would count as interrupted.
    for _ in 1..END_TRIES {
        if handle.command(&command, None).await.is_ok() {
            return Ok(());
        }
        handle.clock().sleep(INTERVAL).await;
    }
    handle.command(&command, None).await.map(drop)
}

fn leading_term(handle: &Handle) -> Option<Term> {
    let status = handle.borrow_status();
    let leads = status.role == Role::Leader && status.condition == Condition::Running;
    leads.then_some(status.term)
}
