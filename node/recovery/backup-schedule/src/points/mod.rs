//! Takes and restores the restore points of stacks, on the leader.
//!
//! The log says what is due ([`fleet::stack::recovery`]), and records each step. So this remembers
//! nothing, and the next leader continues where the last one has stopped. Each stack has a thread
//! of its own while it has an attempt.
//!
//! Reading order: [`follow_stacks`]; `take`; `stored`, a point that was read, and `changes`, what
//! its restore does; `restore`; `copy`, a restore under another name; `reader`, for the API;
//! `former`, the points of lost clusters; `removals`, which stacks a total loss must not revive.

mod changes;
mod copy;
mod former;
pub(crate) mod reader;
pub(crate) mod removals;
mod restore;
mod stored;
mod take;

use crate::job::{Job, Jobs, redact};
use crate::run::open_credentials;
use crate::{INTERVAL, leading_term, storage};
use backup::keys::StorageKey;
use base::error::{Code, Error};
use base::types::{Consistency, Term};
use client::remote::Remote;
use cluster_types::backup::STORAGE_KEYS_SECRET;
use fleet::stack::Stack;
use fleet::stack::recovery::{Attempt, RecoveryChange, RecoveryStep, StackCopy};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use manager_api::Handle;
use manager_api::security::storage_keys;
use operator::backups::Repository;
use rt::Instant;
use service::restore::PointReason;
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Attempts at the same time. Periodic points leave half of them to work that somebody waits for.
pub(crate) const ATTEMPTS_MAX: usize = 32;
/// A periodic point begins when the others have run for this time. So quick ones need the memory of
/// only one, and a slow one delays nobody for long.
const HEAD_START: Duration = Duration::from_secs(2);
/// An attempt must end before its admin key expires.
const TIMEOUT: Duration = Duration::from_hours(20);
const STEP_TRIES: u32 = 5;

/// The points of one stack in the storage of the schedule.
pub(crate) struct Points {
    job: Job,
    stack: String,
    /// The whole storage.
    whole: Repository,
    /// The part of this stack. After [`Points::locate`]: the part that has the point to restore.
    repository: Repository,
    former: former::Storages,
}

/// An attempt in progress. Its writes are refused after it has ended.
struct Work {
    points: Points,
    attempt: Attempt,
    handle: Handle,
    remote: Remote,
}

pub(crate) async fn follow_stacks(jobs: Jobs, handle: Handle) {
    let mut attempts = FuturesUnordered::new();
    let mut began: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let term = leading_term(&handle);
        if let Some(term) = term {
            while let Some(stack) = next_due(&handle, &began) {
                began.insert(stack.clone(), handle.clock().now());
                attempts.push(Box::pin(attend(&jobs, &handle, stack, term)));
            }
        }

        let ended = tokio::select! {
            biased; // An attempt that has ended makes room for the next one.
            Some(stack) = attempts.next() => Some(stack),
            () = wait_for_work(&handle, &began, term.is_some()) => None,
        };
        began.retain(|stack, _| Some(stack) != ended.as_ref());
    }
}

/// The stack whose attempt begins next: urgent work first, then the one with the oldest point.
fn next_due(handle: &Handle, began: &BTreeMap<String, Instant>) -> Option<String> {
    let cluster = handle.cluster();
    let now = handle.clock().now();
    let has_room = began.len() < ATTEMPTS_MAX;
    let has_periodic_room =
        began.len() < ATTEMPTS_MAX / 2 && began.values().all(|it| now.since(*it) >= HEAD_START);

    let due = cluster.fleet.stacks.iter().filter(|(name, stack)| {
        let is_urgent = stack.urgent_work().is_some();
        (has_periodic_room || is_urgent && has_room)
            && !began.contains_key(*name)
            && is_due(handle, &cluster, name)
    });
    let rank = |stack: &Stack| {
        let newest = stack.recovery.newest_point.map(|point| point.id);
        (stack.urgent_work().is_none(), newest)
    };
    let (name, _) = due.min_by_key(|(_, stack)| rank(stack))?;
    Some(name.clone())
}

fn is_due(handle: &Handle, cluster: &ClusterState, stack: &str) -> bool {
    let schedule = cluster.backup_status.schedule.as_ref();
    let now_ms = handle.clock().wall_ms();
    cluster.fleet.is_recovery_due(stack, schedule, now_ms)
}

/// Returns after the interval, or as soon as somebody waits for a leader. A cluster that has no
/// points does not wake this task at all.
async fn wait_for_work(handle: &Handle, began: &BTreeMap<String, Instant>, leads: bool) {
    let mut states = handle.subscribe_cluster();
    let has_points = |cluster: &Arc<ClusterState>| {
        let schedule = cluster.backup_status.schedule.as_ref();
        let mut stacks = cluster.fleet.stacks.values();
        schedule.is_some_and(|schedule| schedule.point_interval_ms.is_some())
            || stacks.any(|stack| stack.urgent_work().is_some())
    };
    if states.wait_for(has_points).await.is_err() {
        return std::future::pending().await;
    }

    let is_awaited = |cluster: &Arc<ClusterState>| {
        let mut idle = cluster
            .fleet
            .stacks
            .iter()
            .filter(|(name, _)| !began.contains_key(*name));
        leads
            && began.len() < ATTEMPTS_MAX
            && idle
                .any(|(name, stack)| stack.urgent_work().is_some() && is_due(handle, cluster, name))
    };
    let waiting = async {
        if states.wait_for(is_awaited).await.is_err() {
            std::future::pending().await
        }
    };
    handle.clock().timeout(INTERVAL, waiting).await.ok();
}

/// Makes one attempt for `stack`, and returns its name.
async fn attend(jobs: &Jobs, handle: &Handle, stack: String, term: Term) -> String {
    if let Err(error) = try_attend(jobs, handle, &stack, term).await {
        tracing::debug!(%error, stack, "cannot record an attempt at a restore point; retrying");
        handle.clock().sleep(INTERVAL).await;
    }
    stack
}

async fn try_attend(jobs: &Jobs, handle: &Handle, stack: &str, term: Term) -> Result<(), Error> {
    let cluster = newest(handle).await?;
    if !is_due(handle, &cluster, stack) || leading_term(handle) != Some(term) {
        return Err(Error::new(Code::PreconditionFailed, "it is not due"));
    }
    // It counts as a failure, with its backoff: it may be what has crashed the last leader.
    if let Some(attempt) = attempt_of(&cluster, stack) {
        let why = "it was interrupted by a change of the leader".to_owned();
        return record(handle, stack, attempt, RecoveryStep::Fail(why)).await;
    }

    let begin = command(stack, RecoveryChange::Begin { term });
    let (_, outcome) = handle.command(&begin, None).await?;
    let cluster = newest(handle).await?;
    let attempt = attempt_of(&cluster, stack);
    let Some(attempt) = attempt.filter(|attempt| attempt.id == outcome.index) else {
        return Ok(());
    };

    let copy = cluster
        .fleet
        .stacks
        .get(stack)
        .and_then(|it| it.copy.clone());
    drop(cluster);
    let working = async {
        match copy {
            // This needs no storage, so it also works after the schedule was removed.
            Some(copy) if copy.is_discarded => {
                let discard = |job| copy::discard(job, stack.to_owned(), attempt);
                jobs.run(handle, TIMEOUT, discard).await
            }
            _ => {
                let work = move |points| work(points, copy, attempt);
                Points::run(jobs, handle, stack, TIMEOUT, work).await
            }
        }
    };
    let result = tokio::select! {
        biased; // The last step ends the attempt, and must not count as a cancellation.
        result = working => result,
        () = replaced(handle, stack, attempt, term) => return Ok(()),
    };
    match result {
        Ok(()) => Ok(()),
        Err(error) => {
            tracing::warn!(%error, stack, "an attempt at a restore point has failed");
            record(handle, stack, attempt, RecoveryStep::Fail(error)).await
        }
    }
}

/// `copy` is present if the stack is one.
async fn work(mut points: Points, copy: Option<StackCopy>, attempt: Attempt) -> Result<(), String> {
    let cluster = points.job.handle.cluster();
    let record = cluster.fleet.stacks.get(&points.stack);
    let point = record.and_then(Stack::restore).map(|it| it.info.point);
    drop(cluster);
    if let Some(point) = point {
        let owner = copy.as_ref().map_or(&points.stack, |it| &it.source).clone();
        points.locate(&owner, point).await?;
    }

    let work = Work {
        handle: points.job.handle.clone().fenced_by(attempt.id),
        remote: points.job.connect_fenced(Some(attempt.id)).await?,
        points,
        attempt,
    };
    if attempt.reason == PointReason::BeforeRestore {
        return Box::pin(restore::run(&work, copy.as_ref())).await;
    }

    Box::pin(take::run(&work, &changes::Changes::default())).await?;
    work.record(RecoveryStep::Stored).await
}

/// Returns when this manager no longer leads, or the attempt is no longer the current one.
async fn replaced(handle: &Handle, stack: &str, attempt: Attempt, term: Term) {
    let mut states = handle.subscribe_cluster();
    while leading_term(handle) == Some(term) {
        let ended = states.wait_for(|cluster| attempt_of(cluster, stack) != Some(attempt));
        if handle.clock().timeout(INTERVAL, ended).await.is_ok() {
            return;
        }
    }
}

/// Repeats the entry after an unknown outcome, or finished work would count as interrupted.
async fn record(
    handle: &Handle,
    stack: &str,
    attempt: Attempt,
    step: RecoveryStep,
) -> Result<(), Error> {
    let change = RecoveryChange::Step {
        attempt: attempt.id,
        step,
        now_ms: handle.clock().wall_ms(),
    };
    let command = command(stack, change);
    for _ in 1..STEP_TRIES {
        match handle.command(&command, None).await {
            Err(error) if error.retryable || error.outcome_unknown => {}
            result => return result.map(drop),
        }
        handle.clock().sleep(INTERVAL).await;
    }
    handle.command(&command, None).await.map(drop)
}

fn command(stack: &str, change: RecoveryChange) -> fleet::Command {
    fleet::Command::StackRecovery {
        name: stack.to_owned(),
        change: Box::new(change),
    }
}

fn attempt_of(cluster: &ClusterState, stack: &str) -> Option<Attempt> {
    cluster.fleet.stacks.get(stack)?.recovery.attempt
}

async fn newest(handle: &Handle) -> Result<Arc<ClusterState>, Error> {
    let (cluster, _) = handle.read_cluster(Consistency::Linearizable, None).await?;
    Ok(cluster)
}

impl Points {
    /// Opens the storage, and runs `work` with it as a job. Errors show no credentials.
    async fn run<T, F>(
        jobs: &Jobs,
        handle: &Handle,
        stack: &str,
        timeout: Duration,
        work: impl FnOnce(Points) -> F + Send + 'static,
    ) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let cluster = handle.cluster();
        let Some(schedule) = cluster.backup_status.schedule.clone() else {
            let why = "there is no backup schedule, whose storage has the restore points: see \
                       `seaworthy backup schedule set`";
            return Err(why.to_owned());
        };
        let variables = open_credentials(handle, Arc::clone(&cluster)).await?;

        let stack = stack.to_owned();
        let credentials = variables.clone();
        let running = jobs.run(handle, timeout, |job| async move {
            let storage = storage::open_checked(&job, &schedule.storage, &credentials).await?;
            let temp_parent = job.setup.temp_dir.display().to_string();
            let whole = Repository::new(storage, temp_parent, job.setup.env.clone());

            let keys = job.handle.open_secret(&cluster, STORAGE_KEYS_SECRET).await;
            let (_, keys) = keys.map_err(|error| error.message)?.unwrap_or_default();
            let keys = storage_keys::parse(&keys);
            whole
                .keys
                .add(keys.filter_map(|(id, secret)| StorageKey::new(id, secret)));

            let points = Points {
                repository: whole.of_stack(&stack),
                former: former::Storages::new(&job, &cluster, &schedule.storage, &credentials),
                whole,
                stack,
                job,
            };
            Box::pin(work(points)).await
        });
        running.await.map_err(|error| redact(error, &variables))
    }
}

impl Work {
    async fn record(&self, step: RecoveryStep) -> Result<(), String> {
        let recorded = record(&self.handle, &self.points.stack, self.attempt, step).await;
        recorded.map_err(|error| error.message)
    }

    /// The newest state. Fails if this attempt has ended.
    async fn cluster(&self) -> Result<Arc<ClusterState>, String> {
        let cluster = newest(&self.handle).await.map_err(|error| error.message)?;
        if attempt_of(&cluster, &self.points.stack) != Some(self.attempt) {
            return Err("a later attempt has replaced this one".to_owned());
        }
        Ok(cluster)
    }
}

/// The message of a procedure's error.
fn message(error: client::remote::Error) -> String {
    operator::backups::reason(&error)
}
