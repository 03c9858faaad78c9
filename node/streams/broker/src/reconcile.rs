//! Makes this node's groups match the topics: opens the partitions of which it has a replica,
//! removes those of deleted topics, and begins a leader epoch where it was elected.
//!
//! One task on every broker. It compares what should be with what is, whenever one of them changes,
//! and again after a failure. So no step needs to be remembered. While nothing changes and
//! nothing is left to do, it seldom looks at the partitions: there may be thousands.

use crate::control::Status;
use crate::files;
use crate::lease;
use crate::local::{LocalPartition, lock};
use crate::machine::{Machine, Sizes};
use crate::moves::STEP_PAUSE;
use crate::options::Options;
use crate::removals::{self, Removals};
use crate::shared::{Led, Shared};
use crate::shares::Coordinators;
use crate::space::FullPartitions;
use base::error::Error;
use base::types::{GroupId, NodeId, Role, Term};
use host::BOOTSTRAP_POSITION;
use host::groups::Membership;
use raft::eraftpb::ConfState;
use replica::RemovedBefore;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::partition::{Lead, Op};
use topics::{BrokerDetails, Command, OFFSETS, Partition, Streams, StreamsView};

/// Pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Interval of checks without a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// So many of these checks in a row do not look at settled partitions.
const SKIPPED_CHECKS_MAX: u32 = 9;
/// A partition is saved at the earliest after this many bytes of commands.
const UNSAVED_BYTES_MIN: usize = 16 << 10;
/// A broker is removed when it was missing among the members for this time.
const MISSING_MAX: Duration = Duration::from_secs(2);
/// Longest pause before a partition that could not be opened is opened again.
const REOPEN_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A node gives a partition back to the broker that should lead it after this time.
const RETURN_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct Reconciler {
    pub(crate) shared: Arc<Shared>,
    pub(crate) coordinators: Coordinators,
    pub(crate) options: Options,
    pub(crate) sizes: Sizes,
    pub(crate) files: rt::IoThread,
    /// True when this node has seen the state of the cluster since its start.
    pub(crate) is_current: bool,
    pub(crate) tasks: rt::TaskGroup,
    /// Groups in whose log this node is beginning a leader epoch.
    pub(crate) beginning: Arc<Mutex<BTreeSet<GroupId>>>,
    /// Whether there were such groups at the last comparison.
    pub(crate) is_beginning: bool,
    /// Groups whose members this node is changing.
    pub(crate) moving: Arc<Mutex<BTreeSet<GroupId>>>,
    /// The last group whose members this node has changed, or tried to.
    pub(crate) last_moved: GroupId,
    /// When managers were first missing among the members.
    pub(crate) missing: BTreeMap<NodeId, rt::Instant>,
    /// Groups that could not be opened, with the first failure and the next try.
    pub(crate) closed: BTreeMap<GroupId, (rt::Instant, rt::Instant)>,
    /// Removed groups whose files could not be deleted at the start.
    pub(crate) leftovers: Vec<GroupId>,
    pub(crate) removals: Removals,
    /// When this node should return the leadership of a group, with the term.
    pub(crate) returns: BTreeMap<GroupId, (Term, rt::Instant)>,
    pub(crate) full: FullPartitions,
    pub(crate) settled: Settled,
}

/// What the last comparison has seen, if it has found nothing to do.
#[derive(Default)]
pub(crate) struct Settled {
    streams: Option<Streams>,
    /// Checks since then.
    skipped: u32,
}

impl Settled {
    /// Whether a check need not look at the partitions. If it must, they are not settled any more.
    fn skips(&mut self, streams: &Streams, is_unchanged: bool) -> bool {
        let is_same = |seen: &Streams| seen.is_shared(streams);
        self.skipped += 1;
        let skips = is_unchanged
            && self.skipped <= SKIPPED_CHECKS_MAX
            && self.streams.as_ref().is_some_and(is_same);
        if !skips {
            *self = Settled::default();
        }
        skips
    }
}

impl Reconciler {
    /// Runs until the node's tasks are stopped.
    pub(crate) async fn run(mut self) {
        let control = Arc::clone(&self.shared.control);
        let mut roles = self.shared.groups.subscribe_roles();
        let mut changes = self.shared.changes.subscribe();
        // `changed` marks the value of `roles` as seen.
        let mut compared_roles = roles.clone();
        let clock = self.shared.clock.clone();
        loop {
            let view = control.view();
            roles.mark_unchanged();
            if compared_roles.borrow_and_update().has_changed() {
                self.settled = Settled::default();
            }
            changes.mark_unchanged();
            let status = self.shared.control.status();
            let pause = if !status.is_running {
                Ok(RETRY_PAUSE)
            } else if self.is_current {
                self.reconcile(view.streams(), &status).await
            } else {
                self.begin().await
            };
            let pause = pause.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot reconcile topics; retrying");
                RETRY_PAUSE
            });
            let is_beginning = self.is_beginning;
            // Most changes of the state are about services.
            let is_new = |now: &dyn StreamsView| !now.streams().is_shared(view.streams());
            let next = async {
                let streams_changed = control.wait_for(&is_new);
                // The order does not matter: all of them lead to the next comparison.
                tokio::select! {
                    biased;
                    is_running = streams_changed => is_running,
                    changed = roles.changed() => changed.is_ok(),
                    changed = changes.changed(), if is_beginning => changed.is_ok(),
                    () = clock.sleep(pause) => true,
                }
            };
            if !next.await {
                return;
            }
        }
    }

    /// Waits until the state on this node is not older than its start: which groups are removed
    /// must not be decided by an old one. Also removes the files of groups that are not in the log
    /// any more.
    async fn begin(&mut self) -> Result<Duration, Error> {
        let view = lease::renew(&self.shared).await?;
        let dir = self.shared.groups.dir(GroupId(0));
        let ids = self.files.run(move || files::numbers_beside(&dir)).await;
        let known = self.shared.groups.list().await?;
        self.leftovers.clear();
        for group in ids.unwrap_or_default().into_iter().map(GroupId) {
            let is_gone = is_removed(view.streams(), group, self.shared.control.id());
            if is_gone
                && !known.contains(&group)
                && let Err(error) = self.shared.groups.remove(group).await
            {
                removals::warn_failed(group, &error);
                self.leftovers.push(group);
            }
        }
        // Its removal was cancelled, or will be asked for again.
        let me = self.shared.control.id();
        let broker = view.streams().brokers.get(&me);
        if broker.is_some_and(|broker| broker.is_leaving) {
            let command = Command::BrokerLeave {
                node: me,
                is_leaving: false,
            };
            self.shared.control.propose("", &command).await?;
        }
        self.is_current = true;
        Ok(Duration::ZERO)
    }

    /// One comparison. Returns the time until the next one if nothing changes.
    async fn reconcile(&mut self, streams: &Streams, status: &Status) -> Result<Duration, Error> {
        let me = status.id;
        let is_full = self.shared.is_full.load(Ordering::Relaxed);
        let known = streams.brokers.get(&me);
        let Options { address, zone, .. } = &self.options;
        let is_registered = known.is_some_and(|broker| {
            (&broker.address, broker.is_full, &broker.zone) == (address, is_full, zone)
        });
        if !is_registered {
            let command = Command::BrokerRegister {
                node: me,
                address: address.clone(),
                is_full,
                zone: zone.clone(),
            };
            self.shared.control.propose("", &command).await?;
        }
        let mut stacks = base::sync::lock(&self.shared.stack_space).clone();
        let mut memory_bytes = Some(self.options.memory_bytes);
        if status.feature_level < base::feature_level::V0_3 {
            (stacks, memory_bytes) = Default::default();
        }
        let details = BrokerDetails {
            memory_bytes,
            stack_bytes: stacks.bytes,
            full_stacks: stacks.full,
            is_at_quota: self.shared.is_at_quota.load(Ordering::Relaxed),
            listeners: self.options.listeners.clone(),
        };
        if known.is_some_and(|broker| broker.details != details) {
            let command = Command::BrokerUpdate { node: me, details };
            self.shared.control.propose("", &command).await?;
        }
        if status.is_leader {
            self.remove_former_brokers(streams, status).await?;
        } else {
            self.missing.clear();
        }
        let are_connected = streams.brokers.keys().all(|id| status.is_connected(*id));
        if self
            .settled
            .skips(streams, are_connected && status.unfit.is_empty())
        {
            return Ok(CHECK_INTERVAL);
        }
        self.remove_groups(streams, me).await?;
        if let Some(full) = self.full.changed(streams) {
            // It fails only if the node stops.
            self.shared.groups.set_full(full).await?;
        }
        // After a failure of their log, all partitions are closed.
        let running = self.shared.groups.running().await?;
        lock(&self.shared.locals).retain(|group, _| running.contains(group));
        let now = self.shared.clock.now();
        for (group, partition) in streams.partitions.iter() {
            let is_open = lock(&self.shared.locals).contains_key(group);
            let is_due = self.closed.get(group).is_none_or(|(_, at)| *at <= now);
            if partition.has_replica(me) && !is_open && is_due && !self.removals.contains(*group) {
                self.open(*group, partition, status).await;
            }
        }
        let count = lock(&self.shared.locals).len().max(1);
        let unsaved = (self.shared.knobs.stream_unsaved_bytes / count).max(UNSAVED_BYTES_MIN);
        self.sizes
            .unsaved_bytes_max
            .store(unsaved, Ordering::Relaxed);
        let mut has_reported = self.report_leaderships(streams, me).await?;
        has_reported |= self.report_behind(streams, me).await?;
        self.is_beginning = self.begin_epochs(streams, me);
        let mut is_moving = self.move_replicas(streams, me);
        self.coordinators.check_now();
        has_reported |= self.report_lost_leaders(streams, status).await?;
        let pause = self.return_leaderships(streams, status).await;
        // Last, because it fails while the control group has no leader.
        if let Some(broker) = known.filter(|broker| !broker.removing.is_empty()) {
            let groups = broker.removing_groups();
            let command = Command::ReplicasRemoved { node: me, groups };
            self.shared.control.propose("", &command).await?;
        }
        self.confirm_deletions(streams, me).await?;
        crate::rebuild::report_lost_quorums(&self.shared, streams).await?;
        is_moving |= crate::rebuild::advance(&self.shared, streams).await?;
        crate::replicas::add_third_replicas(&self.shared, streams).await;
        let is_busy = has_reported || self.is_beginning || is_moving || !self.removals.is_empty();
        if are_connected && !is_busy && self.closed.is_empty() && self.returns.is_empty() {
            self.settled.streams = Some(streams.clone());
        }
        let reopens = self.closed.values().map(|(_, at)| at.since(now));
        let mut pause = reopens.fold(pause, |pause, due| pause.min(due.max(RETRY_PAUSE)));
        if self.removals.is_running() {
            pause = pause.min(RETRY_PAUSE);
        }
        if is_moving {
            pause = pause.min(STEP_PAUSE);
        }
        Ok(pause)
    }

    /// Wakes the groups whose leader is not connected. Clients would ask only that one. Returns
    /// whether there are any.
    async fn report_lost_leaders(&self, streams: &Streams, status: &Status) -> Result<bool, Error> {
        let mut has_reported = false;
        for (group, partition) in streams.partitions.iter() {
            let leader = partition.leader;
            let has_replica = partition.has_replica(status.id);
            if has_replica && !status.is_connected(leader) {
                self.shared.groups.report_lost(*group, leader).await?;
                has_reported = true;
            }
        }
        Ok(has_reported)
    }

    /// Removes brokers that are no members any more. Their partitions get other replicas. The
    /// status may be a little older than the topics, so a member must be missing for a while.
    async fn remove_former_brokers(
        &mut self,
        streams: &Streams,
        status: &Status,
    ) -> Result<(), Error> {
        let now = self.shared.clock.now();
        let is_member = |id: &NodeId| status.members.contains(id);
        let missing = streams.brokers.keys().filter(|id| !is_member(id));
        let missing = missing.chain(streams.departed.keys());
        let since = |id: &NodeId| self.missing.get(id).copied().unwrap_or(now);
        self.missing = missing.map(|id| (*id, since(id))).collect();
        for (node, since) in &self.missing {
            let (wait, command) = if streams.brokers.contains_key(node) {
                (MISSING_MAX, Command::BrokerRemove { node: *node })
            } else {
                (lease::ENDED_AFTER, Command::BrokerForget { node: *node })
            };
            if now.since(*since) >= wait {
                self.shared.control.propose("", &command).await?;
            }
        }
        Ok(())
    }

    /// Stops the groups of partitions that were deleted or have moved, and begins their removal.
    async fn remove_groups(&mut self, streams: &Streams, me: NodeId) -> Result<(), Error> {
        // A view from before the restart could list a live replica as removed.
        assert!(
            self.is_current,
            "replicas are removed only by a current view"
        );
        let is_gone = |group: GroupId| is_removed(streams, group, me);
        let must_confirm = |group: GroupId| {
            let partition = streams.partitions.get(&group);
            partition.is_some_and(|partition| partition.awaits_deletion(me))
        };
        let mut groups = self.shared.groups.list().await?;
        groups.append(&mut self.leftovers);
        groups.retain(|group| is_gone(*group));
        // The list misses them while the log is closed, or if only files are left.
        let moved = streams.partitions.iter();
        let moved = moved.filter(|(_, partition)| partition.awaits_deletion(me));
        groups.extend(moved.map(|(group, _)| *group));
        let now = self.shared.clock.now();
        let mut due = BTreeSet::from_iter(self.removals.update(now, is_gone, must_confirm));
        due.extend(groups.into_iter().filter(|id| !self.removals.contains(*id)));
        for group in due {
            lock(&self.shared.locals).remove(&group);
            let removal = self.shared.groups.start_removal(group).await?;
            self.removals.add(group, removal);
            self.closed.remove(&group);
        }
        Ok(())
    }

    /// Confirms that the replicas that have moved away are deleted. Then they can return.
    async fn confirm_deletions(&self, streams: &Streams, me: NodeId) -> Result<(), Error> {
        let mut groups = Vec::new();
        for (group, partition) in streams.partitions.iter() {
            if partition.awaits_deletion(me) && self.removals.is_done(*group) {
                groups.push((*group, partition.voters_index));
            }
        }
        if !groups.is_empty() {
            let command = Command::ReplicasDeleted { node: me, groups };
            self.shared.control.propose("", &command).await?;
        }
        Ok(())
    }

    async fn open(&mut self, group: GroupId, partition: &Partition, status: &Status) {
        assert!(
            !self.removals.contains(group),
            "a replica is not opened during its removal"
        );
        let voters = partition.founders.iter().map(|node| node.0);
        let conf = ConfState::from((voters.collect::<Vec<_>>(), Vec::new()));
        let local = Arc::new(LocalPartition::default());
        crate::rolling::configure(&self.shared, group, &local);
        let machine = Machine::new(
            status.cluster_id,
            group,
            &self.shared.groups.dir(group),
            self.sizes.clone(),
            (BOOTSTRAP_POSITION, conf),
            Arc::clone(&local),
            Arc::clone(&self.shared.changes),
        );
        let machine = Arc::new(Mutex::new(machine));
        // The only founder cannot open a corrupt replica, but has got other voters since.
        let (founders, voters) = (&partition.founders, &partition.voters);
        let can_rejoin = founders.len() == 1 && voters.len() > 1;
        let founders =
            if founders.contains(&status.id) && !(can_rejoin && self.closed.contains_key(&group)) {
                founders.clone()
            } else {
                // It was added later, or has lost its state, and gets that from the leader.
                Vec::new()
            };
        let (index, term) = (partition.voters_index, partition.term);

        let has_returned = partition.deleted.contains(&status.id);
        let membership = Membership {
            founders,
            removed: has_returned.then_some(RemovedBefore { index, term }),
            // During a move the group may have voters that are not reported yet.
            is_only_member: voters[..] == [status.id] && !partition.is_moving(),
        };
        let opened = self.shared.groups.open(group, machine, membership).await;
        match opened {
            Ok(()) => {
                let previous = lock(&self.shared.locals).insert(group, local);
                assert!(previous.is_none(), "an open partition is not opened again");
                self.closed.remove(&group);
                if partition.term == Term(0) && partition.founders.first() == Some(&status.id) {
                    drop(self.shared.groups.campaign(group).await); // The node is stopping.
                }
            }
            Err(error) => {
                // A short failure, such as a lack of file descriptors, costs a short wait.
                let now = self.shared.clock.now();
                let since = self.closed.get(&group).map_or(now, |(since, _)| *since);
                let pause = (now.since(since) / 2).clamp(RETRY_PAUSE, REOPEN_PAUSE_MAX);
                if self
                    .closed
                    .insert(group, (since, now.plus(pause)))
                    .is_none()
                {
                    let (topic, number) = (&partition.topic, partition.number);
                    tracing::error!(%error, "partition {number} of topic {topic} is closed on this node; trying again");
                }
            }
        }
    }

    /// Tells the cluster which groups this node leads now. They get new leader epochs. Returns
    /// whether there are any.
    async fn report_leaderships(&self, streams: &Streams, me: NodeId) -> Result<bool, Error> {
        let roles = self.shared.roles.borrow().clone();
        let led = roles
            .iter()
            .filter(|(_, status)| status.role == Role::Leader);
        let is_new = |group: &GroupId, term: Term| {
            let partition = streams.partitions.get(group);
            partition.is_some_and(|partition| partition.term < term)
        };
        let new = led.filter(|(group, status)| is_new(group, status.term));
        let terms: Vec<(GroupId, Term)> =
            new.map(|(group, status)| (*group, status.term)).collect();
        if terms.is_empty() {
            return Ok(false);
        }
        let command = Command::PartitionsLead { node: me, terms };
        self.shared.control.propose("", &command).await?;
        Ok(true)
    }

    /// Tells the cluster which replicas of the partitions that this node leads are not up to date.
    /// Returns whether that has changed.
    async fn report_behind(&self, streams: &Streams, me: NodeId) -> Result<bool, Error> {
        let roles = self.shared.roles.borrow().clone();
        let changed = roles.into_iter().filter(|(group, role)| {
            let partition = streams.partitions.get(group);
            let is_led = role.role == Role::Leader;
            is_led
                && partition.is_some_and(|partition| {
                    partition.leader == me && partition.behind != role.behind
                })
        });
        let partitions: Vec<(GroupId, Vec<NodeId>)> =
            changed.map(|(group, role)| (group, role.behind)).collect();
        if partitions.is_empty() {
            return Ok(false);
        }
        let command = Command::PartitionsBehind {
            node: me,
            partitions,
        };
        self.shared.control.propose("", &command).await?;
        Ok(true)
    }

    /// Begins the leader epochs that this node got. From then on it serves the partitions. Returns
    /// whether there are any.
    fn begin_epochs(&self, streams: &Streams, me: NodeId) -> bool {
        let mut is_beginning = false;
        for (group, partition) in streams.partitions.iter() {
            let term = partition.term;
            // A standby site raises epochs without an election.
            let has_epoch =
                |led: Led| lock(&led.local.state).partition.leader_epoch >= partition.epoch;
            if partition.leader != me
                || self.shared.leads(*group) != Some(term)
                || self.shared.led(*group).is_ok_and(has_epoch)
            {
                continue;
            }
            is_beginning = true;
            if !lock(&self.beginning).insert(*group) {
                continue;
            }
            let lead = Lead {
                epoch: partition.epoch,
                leader: me.0,
                term: term.0,
            };
            let begun = self.shared.propose_to(*group, Op::Lead(lead));
            let (group, beginning) = (*group, Arc::clone(&self.beginning));
            let (changes, clock) = (Arc::clone(&self.shared.changes), self.shared.clock.clone());
            self.tasks.spawn(async move {
                if let Err(code) = begun.await {
                    tracing::debug!(%group, ?code, "cannot start a leader epoch; retrying");
                    // A leader refuses at once, for example during a transfer of its leadership.
                    clock.sleep(RETRY_PAUSE).await;
                }
                let was_listed = lock(&beginning).remove(&group);
                assert!(was_listed, "one task at a time begins a leader epoch");
                changes.send_modify(|count| *count += 1);
            });
        }
        is_beginning
    }

    /// Transfers partitions to the brokers that should lead them, if they are connected. So the
    /// load is spread again after a restart. The leader of the committed offsets stays where it is:
    /// each change interrupts the commits and transactions of all clients. A broker whose disk is
    /// full or unfit is of no use to clients, so it leads only if no other one can.
    async fn return_leaderships(&mut self, streams: &Streams, status: &Status) -> Duration {
        let now = self.shared.clock.now();
        let mut pause = CHECK_INTERVAL;
        let is_unusable = |node: &NodeId| {
            status.unfit.contains(node) || streams.brokers.get(node).is_some_and(|it| it.is_full)
        };
        let must_leave = is_unusable(&status.id);
        let is_unfit = status.unfit.contains(&status.id);
        let delay = if must_leave {
            RETRY_PAUSE
        } else {
            RETURN_AFTER
        };
        for (group, partition) in streams.partitions.iter() {
            let mut candidates = partition.replicas.iter().filter(|node| !is_unusable(node));
            let first = candidates.find(|node| !must_leave || status.is_connected(**node));
            let first = first.copied().unwrap_or(status.id);
            let term = self.shared.leads(*group);
            let term = term.filter(|_| partition.topic != OFFSETS || is_unfit);
            let Some(term) = term.filter(|_| first != status.id && status.is_connected(first))
            else {
                self.returns.remove(group);
                continue;
            };
            let due = (term, now.plus(delay));
            let (since, at) = *self.returns.entry(*group).or_insert(due);
            if since != term {
                self.returns.insert(*group, due);
                pause = pause.min(delay);
            } else if at > now {
                pause = pause.min(at.since(now));
            } else {
                // If the other one lags, the next attempt is later.
                self.returns
                    .insert(*group, (term, now.plus(CHECK_INTERVAL)));
                drop(self.shared.groups.transfer(*group, first).await);
            }
        }
        pause
    }
}

/// Whether `group` was a partition with a replica on `me`, and is not any more.
fn is_removed(streams: &Streams, group: GroupId, me: NodeId) -> bool {
    let partition = streams.partitions.get(&group);
    let was_known = (1..=streams.counters.groups).contains(&group.0);
    was_known && !partition.is_some_and(|partition| partition.has_replica(me))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settled_partitions_are_skipped_for_a_while_unless_something_changes() {
        let mut streams = Streams::default();
        streams.partitions.insert(GroupId(1), Partition::default());
        let settled = |streams: &Streams| Settled {
            streams: Some(streams.clone()),
            skipped: 0,
        };
        let mut idle = settled(&streams);
        let skipped = (0..100).filter(|_| idle.skips(&streams, true)).count();
        assert_eq!(skipped, 9);
        let mut disturbed = settled(&streams);
        assert!(!disturbed.skips(&streams, false) && !disturbed.skips(&streams, true));
        let mut older = settled(&streams);
        streams.partitions.insert(GroupId(2), Partition::default());
        assert!(!older.skips(&streams, true));
    }
}
