//! What requests and background tasks share: this node's partitions, and where those of others are.

use crate::command::{Op, Outcome};
use crate::control::ControlGroup;
use crate::fences;
use crate::lease::Lease;
use crate::local::{LocalPartition, lock};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::{GroupId, NodeId, Role, Term};
use futures::future::Either;
use host::Groups;
use host::groups::GroupRoles;
use rt::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::future::Future;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::follow::Fence;
use stream::group::shares::Stamp;
use stream::offsets::TopicPartition;
use stream::topics::Settings;
use stream::{ErrorCode, partition};
use telemetry::Metrics;
use tokio::sync::watch;
use topics::{Partition, Streams};

/// A replica that needs longer to apply a committed entry does not keep up.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Shared {
    pub(crate) control: Arc<dyn ControlGroup>,
    pub(crate) groups: Groups,
    pub(crate) clock: Clock,
    pub(crate) lease: Lease,
    /// Before this time, metadata requests do not wait for the control group.
    pub(crate) catch_up_at: Mutex<rt::Instant>,
    pub(crate) metrics: Metrics,
    pub(crate) knobs: Knobs,
    /// The partitions of which this node has a replica.
    pub(crate) locals: Mutex<BTreeMap<GroupId, Arc<LocalPartition>>>,
    /// Counts the batches that were applied to any partition of this node.
    pub(crate) changes: Arc<watch::Sender<u64>>,
    pub(crate) roles: watch::Receiver<GroupRoles>,
    /// True while no records are accepted because the disk is nearly full.
    pub(crate) is_full: AtomicBool,
    /// True while the partitions on this node are near their size quota.
    pub(crate) is_at_quota: AtomicBool,
    pub(crate) stack_space: Mutex<crate::stack_space::StackSpace>,
    /// True while little more is free than the control group needs.
    pub(crate) is_reserve_near: AtomicBool,
    /// The managers that are known to use the same remote storage as this one. `None` if
    /// this one has no such storage, or cannot reach it.
    pub(crate) store_users: Mutex<Option<BTreeSet<NodeId>>>,
}

/// A partition that this node leads.
#[derive(Clone)]
pub(crate) struct Led {
    pub(crate) group: GroupId,
    pub(crate) term: Term,
    pub(crate) local: Arc<LocalPartition>,
}

impl Shared {
    /// Refuses changes while an operator keeps the cluster read-only, or on a standby site. A
    /// removed manager refuses them, too: it does not learn any more which topics were deleted.
    pub(crate) fn check_writable(&self) -> Result<(), ErrorCode> {
        if self.control.is_removed() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let view = self.control.view();
        let is_read_only = view
            .access_settings()
            .is_read_only(self.control.log_time_ms());
        if is_read_only || !self.control.is_primary() {
            return Err(ErrorCode::KafkaStorageError);
        }
        Ok(())
    }

    /// The term in which this node leads a group, if it does.
    pub(crate) fn leads(&self, group: GroupId) -> Option<Term> {
        let roles = self.roles.borrow();
        let role = roles
            .get(&group)
            .filter(|status| status.role == Role::Leader);
        role.map(|status| status.term)
    }

    /// A partition that this node leads. It has applied everything that other leaders have
    /// acknowledged.
    pub(crate) fn led(&self, group: GroupId) -> Result<Led, ErrorCode> {
        let local = self.local(group).ok_or(ErrorCode::NotLeaderOrFollower)?;
        let term = self.leads(group).ok_or(ErrorCode::NotLeaderOrFollower)?;
        // A new leader is not ready before its own first command.
        let is_ready = lock(&local.state).partition.leader_term == term.0;
        if !is_ready {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        Ok(Led { group, term, local })
    }

    /// The partition of a topic, if this node leads it.
    pub(crate) fn find(&self, place: &TopicPartition) -> Result<Led, ErrorCode> {
        // Removed managers can keep a quorum among themselves, for a topic that was deleted since.
        // The lease stops those that are cut off, and do not know of their removal.
        if self.control.is_removed() || !self.lease.is_valid(self.clock.now()) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.led(find_group(self.control.view().streams(), place)?)
    }

    /// This node's replica of a group, if it is open.
    pub(crate) fn local(&self, group: GroupId) -> Option<Arc<LocalPartition>> {
        lock(&self.locals).get(&group).cloned()
    }

    /// This node's copy of a partition.
    pub(crate) fn copy_of(&self, place: &TopicPartition) -> Option<Arc<LocalPartition>> {
        self.local(find_group(self.control.view().streams(), place).ok()?)
    }

    /// The managers that respond, as this one sees it. Without partitions of its own it gets no
    /// heartbeats, and returns all. A drained broker stays so, and goes by its connections.
    pub(crate) fn live_managers(&self) -> BTreeSet<NodeId> {
        let status = self.control.status();
        if self.roles.borrow().is_empty() {
            let view = self.control.view();
            let own = view.streams().brokers.get(&status.id);
            let is_drained = own.is_some_and(|own| own.is_drained);
            let is_live = |id: &NodeId| !is_drained || status.is_connected(*id);
            let members = status.members.iter().copied();
            return members.filter(is_live).collect();
        }
        let mut live = self.groups.live_peers();
        live.insert(status.id);
        live
    }

    /// The partition of the committed offsets, if this node leads it.
    pub(crate) fn offsets(&self) -> Result<Led, ErrorCode> {
        // A removed manager does not learn any more which topics were deleted.
        if self.control.is_removed() {
            return Err(ErrorCode::NotCoordinator);
        }
        let view = self.control.view();
        let (group, _) = view
            .streams()
            .offsets()
            .ok_or(ErrorCode::CoordinatorNotAvailable)?;
        self.led(group).map_err(|_| ErrorCode::NotCoordinator)
    }

    /// Waits until a committed entry `is_applied` on this node. False if that takes too long.
    pub(crate) async fn wait_until_applied(&self, is_applied: impl Fn() -> bool) -> bool {
        let mut changes = self.changes.subscribe();
        let waiting = async move { while !is_applied() && changes.changed().await.is_ok() {} };
        self.clock.timeout(APPLY_TIMEOUT, waiting).await.is_ok()
    }

    /// Reports that the records of a partition cannot be read. If there is another replica, this
    /// one gets them from there.
    pub(crate) async fn report_corruption(&self, group: GroupId, error: &(impl Display + Sync)) {
        let view = self.control.view();
        let partition = view.streams().partitions.get(&group);
        // The files of a partition that has left this node are being removed.
        let Some(partition) =
            partition.filter(|partition| partition.has_replica(self.control.id()))
        else {
            return;
        };
        let (topic, number) = (&partition.topic, partition.number);
        tracing::error!("reading partition {number} of topic {topic}: {error}");
        self.metrics.stream_damage.increment(1);
        self.metrics.report_corruption("a segment of a topic");
        drop(
            self.groups
                .report_corruption(group, error.to_string())
                .await,
        ); // The node is stopping.
    }

    /// Proposes a command now. The order of the calls is the order in the log.
    pub(crate) fn propose(
        &self,
        group: GroupId,
        op: Op,
    ) -> impl Future<Output = Result<Outcome, ErrorCode>> + Send + use<> {
        let proposed = self.propose_encoded(group, op);
        async move { outcome_of(Ok(proposed.await?)) }
    }

    /// As [`Shared::propose`], without decoding the outcome.
    pub(crate) fn propose_encoded(
        &self,
        group: GroupId,
        op: Op,
    ) -> impl Future<Output = Result<bytes::Bytes, ErrorCode>> + Send + use<> {
        self.submit(group, op, None, None)
    }

    /// As [`Shared::propose`], on the leader that this node's replica follows. After a failure, the
    /// command may still arrive there, also behind later ones.
    pub(crate) fn propose_as_replica(
        &self,
        group: GroupId,
        op: Op,
        stamp: Option<Stamp>,
    ) -> impl Future<Output = Result<Outcome, ErrorCode>> + Send + use<> {
        let other_leader = move |roles: &GroupRoles| {
            let role = roles.get(&group).filter(|role| role.role != Role::Leader)?;
            (role.leader.0 != 0).then_some(role.leader)
        };
        let mut roles = self.roles.clone();
        let leader = other_leader(&roles.borrow());
        let proposed = self.submit(group, op, stamp, leader);
        let replaced = async move {
            drop(roles.wait_for(|roles| other_leader(roles) != leader).await);
        };
        async move {
            tokio::select! {
                biased; // A result is better than none.
                result = proposed => outcome_of(Ok(result?)),
                // A leader that has lost its power never responds.
                () = replaced, if leader.is_some() => Err(ErrorCode::RequestTimedOut),
            }
        }
    }

    /// `leader` is none for this node.
    fn submit(
        &self,
        group: GroupId,
        op: Op,
        stamp: Option<Stamp>,
        leader: Option<NodeId>,
    ) -> impl Future<Output = Result<bytes::Bytes, ErrorCode>> + Send + use<> {
        let proposed = fences::fence_of(&*self.control, group, &op).map(|fence| {
            let is_checked =
                fences::needs_primary(&op, fence) && self.control.view().site().is_some();
            let site = is_checked.then(|| self.control.clone());
            let command = op.into_stamped(fence, stamp);
            let proposed = match leader {
                None => Either::Left(self.groups.propose_now(group, command)),
                Some(leader) => Either::Right(self.groups.forward(leader, group, command)),
            };
            (proposed, site)
        });
        async move {
            let (proposed, site) = proposed?;
            let outcome = proposed.await.map_err(|error| code_of(&error))?;
            let is_refused = matches!(Outcome::decode(&outcome), Some(Outcome::Refused(_)));
            // The lease may have ended meanwhile, and the other site may have taken over.
            if !is_refused && site.is_some_and(|control| !control.is_primary()) {
                Err(ErrorCode::RequestTimedOut)
            } else {
                Ok(outcome)
            }
        }
    }

    /// Proposes a command for the records of a partition.
    pub(crate) fn propose_to(
        &self,
        group: GroupId,
        op: partition::Op,
    ) -> impl Future<Output = Result<Outcome, ErrorCode>> + Send + use<> {
        self.propose(group, self.with_time(op))
    }

    /// As [`Shared::propose_to`], on whichever node leads the partition. `UnknownTopicOrPartition`
    /// means that it was removed.
    pub(crate) async fn propose_on_leader(
        &self,
        group: GroupId,
        op: partition::Op,
    ) -> Result<Outcome, ErrorCode> {
        let op = self.with_time(op);
        let fence = fences::fence_of(&*self.control, group, &op)?;
        self.propose_fenced(group, op, fence).await
    }

    /// As [`Shared::propose_on_leader`], for any command with its fence.
    pub(crate) async fn propose_fenced(
        &self,
        group: GroupId,
        op: Op,
        fence: Option<Fence>,
    ) -> Result<Outcome, ErrorCode> {
        let view = self.control.view();
        let Some(partition) = view.streams().partitions.get(&group) else {
            // This node may not know the newest topics yet.
            return Err(if group.0 <= view.streams().counters.groups {
                ErrorCode::UnknownTopicOrPartition
            } else {
                ErrorCode::LeaderNotAvailable
            });
        };
        let command = op.into_fenced(fence);
        if self.leads(group).is_some() {
            return outcome_of(self.groups.propose_now(group, command).await);
        }
        outcome_of(self.groups.forward(partition.leader, group, command).await)
    }

    pub(crate) fn with_time(&self, op: partition::Op) -> Op {
        Op::Partition(partition::Command {
            time_ms: self.wall_ms(),
            op: Some(op),
        })
    }

    /// Milliseconds since the Unix epoch.
    pub(crate) fn wall_ms(&self) -> i64 {
        i64::try_from(self.clock.wall_ms()).unwrap_or(i64::MAX)
    }
}

/// The group of a partition. While it is restored, it has no leader for clients.
pub(crate) fn find_group(streams: &Streams, place: &TopicPartition) -> Result<GroupId, ErrorCode> {
    let topic = streams.topics.get(&place.topic);
    let number = usize::try_from(place.partition).ok();
    let groups = topic.map(|topic| &topic.partitions);
    let group = groups.zip(number).and_then(|(all, at)| all.get(at));
    let group = *group.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if streams.is_restoring(group) {
        return Err(ErrorCode::LeaderNotAvailable);
    }
    Ok(group)
}

/// None if there is no such topic, or if a newer version has written its settings.
pub(crate) fn settings_of(streams: &Streams, topic: &str) -> Option<Settings> {
    Settings::read(&streams.topics.get(topic)?.settings).ok()
}

/// A node's id in the Kafka protocol.
pub(crate) fn broker_id(node: NodeId) -> i32 {
    i32::try_from(node.0).unwrap_or(i32::MAX)
}

/// The last leader that has reported itself.
pub(crate) fn leader_of(partition: &Partition) -> Option<i32> {
    (partition.leader.0 != 0).then(|| broker_id(partition.leader))
}

pub(crate) fn outcome_of(result: Result<bytes::Bytes, Error>) -> Result<Outcome, ErrorCode> {
    match Outcome::decode(&result.map_err(|error| code_of(&error))?) {
        Some(Outcome::Refused(number)) => {
            Err(ErrorCode::from_number(number).unwrap_or(ErrorCode::UnknownServerError))
        }
        Some(outcome) => Ok(outcome),
        None => Err(ErrorCode::UnknownServerError),
    }
}

/// What a client learns of a command that a group did not execute, or perhaps did.
fn code_of(error: &Error) -> ErrorCode {
    match error.code {
        // The client sends the same batch again, and the partition recognises it.
        _ if error.outcome_unknown => ErrorCode::RequestTimedOut,
        Code::Overloaded | Code::Timeout | Code::ReadOnly => ErrorCode::RequestTimedOut,
        Code::TooLarge => ErrorCode::MessageTooLarge,
        Code::Internal => ErrorCode::KafkaStorageError,
        _ => ErrorCode::NotLeaderOrFollower,
    }
}
