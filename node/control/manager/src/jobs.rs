//! Jobs: everything the manager waits for. Each job is a future that returns its result.
//!
//! A job that serves workers answers them itself. What the manager must know comes back as
//! [`Completion`].

use super::fitness::Findings;
use super::liveness::PeerView;
use super::prober::Evidence;
use super::registration::acknowledged;
use super::{Context, leading_term};
use base::error::{Code, Error};
use base::records::CommandResult;
use base::types::{Consistency, Epoch, NodeId, Role, Term, WorkerId};
use fleet::Command;
use fleet::command::WorkerRegistration;
use fleet::stack::driver::{self, Decision};
use manager_api::Answer;
use rt::Instant;
use rt::net::BoxFuture;
use scheduler::model::Status;
use scheduler::{Change, LeaderContext, Plan, Reconciler};
use state::{ClusterState, MemberChange};
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::report::WorkerReports;
use worker_protocol::{Call, HeartbeatCall, Reply};

pub(super) type Job = BoxFuture<'static, Completion>;

/// A heartbeat that waits for a lease.
pub(super) struct Heartbeat {
    pub(super) call: HeartbeatCall,
    pub(super) answer: Answer,
}

/// Reports that wait to be committed.
pub(super) struct PendingReport {
    pub(super) reports: WorkerReports,
    pub(super) answer: Answer,
}

/// The result of a job.
pub(super) struct Completion {
    /// The term in which the job started.
    pub(super) term: Term,
    pub(super) result: JobResult,
}

/// The result of a job, by kind.
pub(super) enum JobResult {
    /// Everything that was committed before this term is applied here, or an error.
    CaughtUp(Result<(), Error>),
    /// This node still led after these heartbeats arrived, or an error.
    Confirmed(Vec<Heartbeat>, Result<(), Error>),
    /// A registration was answered.
    Registered,
    Reported,
    DiskRecorded(Result<(), Error>),
    FitnessRecorded(Result<(), Error>),
    /// The result of the probe that began at this time.
    Probed(WorkerId, Instant, Evidence),
    ReachabilityRecorded(WorkerId, Result<(), Error>),
    /// The reconciler computed a plan. None: the node is stopping.
    PassDone(Option<Box<PassResult>>),
    /// The whole plan was applied, or an error.
    PlanApplied(Result<(), Error>),
    /// These workers were marked down, or an error.
    MarkedDown(Vec<(WorkerId, Epoch)>, Result<(), Error>),
    /// This leader has a majority, and these managers answered about the expired workers.
    PeersAnswered(Vec<(WorkerId, Epoch)>, Result<Vec<PeerView>, Error>),
    /// These managers answered while most workers were late.
    ReachCompared(Vec<PeerView>),
    /// Leadership was transferred, or an error.
    LeadershipTransferred(Result<(), Error>),
}

/// The result of a reconciler pass.
pub(super) struct PassResult {
    /// The reconciler, for the next pass.
    pub(super) reconciler: Reconciler,
    /// Index of the fleet that the pass used.
    pub(super) seen: u64,
    pub(super) plan: Plan,
    /// The next steps of releases.
    pub(super) steps: Vec<Decision>,
    pub(super) took: Duration,
}

/// The job that does `work` for the leader of `term`.
fn job(term: Term, work: impl Future<Output = JobResult> + Send + 'static) -> Job {
    Box::pin(async move {
        let result = work.await;
        Completion { term, result }
    })
}

/// Runs a reconciler pass on `cluster`. With ten thousand tasks a pass takes longer than heartbeats
/// and elections can wait, so it runs on its own thread.
pub(super) fn reconcile(
    context: &Context,
    term: Term,
    mut reconciler: Reconciler,
    cluster: Arc<ClusterState>,
    leader_context: LeaderContext,
) -> Job {
    let clock = context.clock.clone();
    let pass = context.io_thread.run(move || {
        let began = clock.now();
        let mut plan = reconciler.pass(&cluster.fleet.view, &leader_context);
        let releases = driver::decide(&cluster.fleet, &leader_context);
        plan.wake_ms = plan.wake_ms.into_iter().chain(releases.wake_ms).min();
        Box::new(PassResult {
            reconciler,
            seen: cluster.index,
            plan,
            steps: releases.steps,
            took: clock.now().since(began),
        })
    });
    job(term, async move { JobResult::PassDone(pass.await.ok()) })
}

/// Waits until everything that was committed before is applied here.
pub(super) fn catch_up(context: Context, term: Term) -> Job {
    job(term, async move {
        JobResult::CaughtUp(context.confirm_leadership().await)
    })
}

/// Confirms with a majority that this node still leads.
pub(super) fn confirm(context: Context, term: Term, heartbeats: Vec<Heartbeat>) -> Job {
    job(term, async move {
        JobResult::Confirmed(heartbeats, context.confirm_leadership().await)
    })
}

/// Proposes a registration and answers the worker.
pub(super) fn register(
    context: Context,
    term: Term,
    registration: Box<WorkerRegistration>,
    answer: Answer,
) -> Job {
    job(term, async move {
        let result = context
            .command(&Command::WorkerRegister(registration))
            .await;
        answer(result.and_then(|done| match done {
            CommandResult::WorkerRegistered { worker, epoch } => {
                Ok(context.registration_reply(worker, epoch))
            }
            other => {
                let message = format!("unexpected result of a worker registration: {other:?}");
                Err(Error::new(Code::Internal, message).with_unknown_outcome())
            }
        }));
        JobResult::Registered
    })
}

/// Proposes the reports of several workers and answers each worker.
pub(super) fn report(context: Context, term: Term, reported: Vec<PendingReport>) -> Job {
    job(term, async move {
        let (batch, answers): (Vec<_>, Vec<_>) = reported
            .into_iter()
            .map(|pending| (pending.reports, pending.answer))
            .unzip();
        let command = Command::WorkerReports { batch };
        let result = context.command(&command).await;
        let Command::WorkerReports { batch } = command else {
            unreachable!("`command` was created above");
        };
        let cluster = context.handle.cluster();
        for (reports, answer) in batch.iter().zip(answers) {
            answer(match &result {
                Ok(_) => Ok(acknowledged(&cluster, reports)),
                Err(error) => Err(error.clone()),
            });
        }
        JobResult::Reported
    })
}

/// Proposes a plan entry by entry, and then the steps of releases. Each entry is applied before the
/// next is proposed.
pub(super) fn apply_plan(
    context: Context,
    term: Term,
    changes: Vec<Change>,
    steps: Vec<Decision>,
) -> Job {
    job(term, async move {
        let (most, bytes_max) = (context.knobs.plan_changes_max, context.knobs.plan_bytes_max);
        let plans = chunks(changes, most, bytes_max).into_iter();
        let plans = plans.map(|changes| Command::Plan { term, changes });
        // A step changes services, so it would invalidate a plan that came after it.
        let steps = steps.into_iter().map(|decision| Command::ReleaseStep {
            term,
            stack: decision.stack,
            release: decision.release,
            status: decision.status,
            step: decision.step,
        });

        let mut result = Ok(());
        for command in Vec::from_iter(plans.chain(steps)) {
            if leading_term(&context.status.borrow()) != Some(term) {
                break; // The next leader would ignore the rest.
            }
            let done = context.command(&command).await;
            result = done.map(drop);
            if result.is_err() {
                break;
            }
        }
        JobResult::PlanApplied(result)
    })
}

/// Splits `changes` into chunks of at most `most` changes and about `bytes_max` bytes, in order.
fn chunks(changes: Vec<Change>, most: usize, bytes_max: usize) -> Vec<Vec<Change>> {
    let mut chunks = Vec::new();
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    for change in changes {
        let length = serde_json::to_vec(&change).map_or(0, |json| json.len());
        if !chunk.is_empty() && (chunk.len() >= most || bytes + length > bytes_max) {
            chunks.push(std::mem::take(&mut chunk));
            bytes = 0;
        }
        chunk.push(change);
        bytes += length;
    }
    if !chunk.is_empty() {
        chunks.push(chunk);
    }
    chunks
}

/// Records whether a worker can write its state.
pub(super) fn record_disk(context: Context, term: Term, call: &HeartbeatCall) -> Job {
    let command = Command::WorkerDisk {
        worker: call.worker,
        cannot_save: call.cannot_save,
    };
    job(term, async move {
        JobResult::DiskRecorded(context.command(&command).await.map(drop))
    })
}

/// Takes the place of a plan, because schedules depend on it.
pub(super) fn record_clock_offset(context: Context, term: Term, ahead_ms: u64) -> Job {
    let command = Command::ClockOffset { term, ahead_ms };
    job(term, async move {
        JobResult::PlanApplied(context.command(&command).await.map(drop))
    })
}

pub(super) fn record_fitness(context: Context, term: Term, findings: Findings) -> Job {
    let command = Command::ProbeResults {
        term,
        workers: findings.workers,
        addresses: findings.addresses,
    };
    job(term, async move {
        JobResult::FitnessRecorded(context.command(&command).await.map(drop))
    })
}

/// Has all voters probe the machine of `worker`.
pub(super) fn probe(context: Context, term: Term, worker: WorkerId, now: Instant) -> Job {
    job(term, async move {
        JobResult::Probed(worker, now, context.probe_with_voters(worker).await)
    })
}

pub(super) fn record_reachability(
    context: Context,
    term: Term,
    worker: WorkerId,
    epoch: Epoch,
    is_reachable: bool,
) -> Job {
    let command = Command::WorkerReachability {
        term,
        worker,
        epoch,
        is_reachable,
    };
    job(term, async move {
        JobResult::ReachabilityRecorded(worker, context.command(&command).await.map(drop))
    })
}

/// Marks workers down.
pub(super) fn mark_down(context: Context, term: Term, expired: Vec<(WorkerId, Epoch)>) -> Job {
    job(term, async move {
        let changes = expired.iter();
        let changes = changes
            .map(|(worker, epoch)| (*worker, *epoch, Status::Down))
            .collect();
        let command = Command::WorkerStatus { term, changes };
        let result = context.command(&command).await.map(drop);
        JobResult::MarkedDown(expired, result)
    })
}

/// Confirms with a majority that this node still leads, then asks all other managers when they last
/// heard from the workers.
pub(super) fn ask_peers(
    context: Context,
    term: Term,
    expired: Vec<(WorkerId, Epoch)>,
    ready: Vec<WorkerId>,
) -> Job {
    job(term, async move {
        let views = match context.confirm_leadership().await {
            Ok(()) => Ok(peer_views(&context, &ready).await),
            Err(error) => Err(error),
        };
        JobResult::PeersAnswered(expired, views)
    })
}

/// Asks the other managers when they last heard from the `ready` workers.
pub(super) fn compare_reach(context: Context, term: Term, ready: Vec<WorkerId>) -> Job {
    job(term, async move {
        JobResult::ReachCompared(peer_views(&context, &ready).await)
    })
}

/// The answers of the other managers. Managers that do not answer are left out.
async fn peer_views(context: &Context, ready: &[WorkerId]) -> Vec<PeerView> {
    let status = context.handle.status();
    let others = status
        .members
        .iter()
        .map(|member| (member.member.id, member.role));
    let others = others.filter(|(id, _)| *id != status.id.0);
    let asked = others.map(async |(id, role)| {
        let id = NodeId(id);
        let workers = ready.to_vec();
        let call = Call::LastSeen { workers };
        let heard = context.handle.dispatch(Some(id), call, None).await;
        let Ok(Reply::LastSeen { ago_ms }) = heard else {
            return None;
        };
        let ago = ago_ms.into_iter();
        Some(PeerView {
            id,
            is_voter: role != Role::Learner,
            ago: ago
                .map(|(worker, ms)| (worker, Duration::from_millis(ms)))
                .collect(),
        })
    });
    let answers = futures::future::join_all(asked).await;
    answers.into_iter().flatten().collect()
}

/// Transfers leadership to `target`.
pub(super) fn transfer_leadership(context: Context, term: Term, target: NodeId) -> Job {
    job(term, async move {
        let change = MemberChange::Transfer { to: target };
        let result = context.handle.change_members(change, None).await;
        JobResult::LeadershipTransferred(result.map(drop))
    })
}

impl Context {
    /// Succeeds when the leader had a majority after this call began and everything committed
    /// before it is applied here. The leader may be another node by then.
    async fn confirm_leadership(&self) -> Result<(), Error> {
        let read = self.handle.read_cluster(Consistency::Linearizable, None);
        read.await.map(drop)
    }

    async fn command(&self, command: &Command) -> Result<CommandResult, Error> {
        let (done, _) = self.handle.command(command, None).await?;
        Ok(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::TaskId;

    #[test]
    fn plans_are_split_by_count_and_bytes_in_order() {
        let changes: Vec<Change> = (1..=25)
            .map(|id| Change::MarkLost { task: TaskId(id) })
            .collect();
        let length = serde_json::to_vec(&changes[20]).unwrap().len();
        for (most, bytes_max, pieces) in [(10, usize::MAX, 3), (100, 5 * length, 5), (7, 1, 25)] {
            let cut = chunks(changes.clone(), most, bytes_max);
            assert_eq!(cut.len(), pieces);
            assert_eq!(cut.concat(), changes);
        }
        assert!(chunks(Vec::new(), 1, 1).is_empty());
    }
}
