//! Commands about brokers, topics and their partitions.

use super::events::EventSubject;
use super::{EntryContext, Refused, refuse};
use crate::Fleet;
use crate::audit::CHANGES_MAX;
use crate::command::CommandResult;
use crate::quota::{QUOTAS_MAX, Quota};
use crate::records::Key;
use crate::streams::{Broker, BrokerDetails, OFFSETS, Partition, RemovedReplica, Topic};
use base::error::Refusal;
use base::types::{GroupId, NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stream::ErrorCode;

/// Leader epochs that a restored cluster skips: the old cluster may have used them after the
/// backup.
const EPOCH_MARGIN: i32 = 1_000_000;
/// Its epochs are also above the seconds since this time, the beginning of 2025.
const EPOCHS_SINCE_S: u64 = 1_735_689_600;
/// A wrong clock must not use up all epochs.
const EPOCH_SECONDS_MAX: u64 = 1_000_000_000;
/// Ids of producers that it skips.
const PRODUCER_MARGIN: i64 = 1_000_000;
/// The kind of the event that reports the removal of a topic.
const TOPIC_REMOVED: &str = "topic.removed";

/// [`Fleet::topic_removal_after`] looks for this text, also in events of older versions.
fn removal_message(topic: &str) -> String {
    format!("topic {topic} removed")
}

impl From<stream::topics::Refusal> for Refused {
    fn from(refusal: stream::topics::Refusal) -> Refused {
        let why = match refusal.code {
            ErrorCode::UnknownTopicOrPartition => Refusal::NotFound,
            ErrorCode::TopicAlreadyExists => Refusal::Conflict,
            ErrorCode::LeaderNotAvailable => Refusal::Precondition,
            _ => Refusal::Invalid,
        };
        Refused {
            why,
            message: refusal.message,
        }
    }
}

impl Fleet {
    pub(super) fn register_broker(
        &mut self,
        node: NodeId,
        (address, is_full): (&str, bool),
        zone: Option<&str>,
        at: EntryContext,
    ) -> CommandResult {
        let known = self.streams.brokers.get(&node);
        let broker = Broker {
            address: address.to_owned(),
            is_leaving: known.is_some_and(|known| known.is_leaving),
            is_drained: known.is_some_and(|known| known.is_drained),
            zone: zone.map(str::to_owned),
            is_full,
            removing: known.map_or_else(Vec::new, |known| known.removing.clone()),
            details: known.map(|known| known.details.clone()).unwrap_or_default(),
        };
        let before = self.streams.brokers.insert(node, broker.clone());
        if before.as_deref() != Some(&broker) {
            self.mark_dirty(Key::Broker(node));
        }
        if before.as_ref().is_some_and(|one| one.zone != broker.zone) {
            let message = format!("broker {node} has the zone {}", zone.unwrap_or("(none)"));
            self.emit("broker.updated", EventSubject::default(), message, at);
            self.cancel_rebalance("a broker has another zone", at);
        }
        if before.is_none_or(|before| before.address != address) {
            let message = format!("manager {node} serves Kafka clients at {address}");
            self.emit("broker.registered", EventSubject::default(), message, at);
            self.replace_missing_replicas(at);
        }
        CommandResult::Nothing
    }

    pub(super) fn set_broker_leaving(
        &mut self,
        node: NodeId,
        is_leaving: bool,
        at: EntryContext,
    ) -> CommandResult {
        if let Some(broker) = self.streams.brokers.get_mut(&node)
            && broker.is_leaving != is_leaving
        {
            broker.is_leaving = is_leaving;
            self.mark_dirty(Key::Broker(node));
            let message = match is_leaving {
                true => format!("the partitions of manager {node} move to others"),
                false => format!("manager {node} gets partitions again"),
            };
            self.emit("broker.updated", EventSubject::default(), message, at);
            if is_leaving {
                self.cancel_rebalance("a broker is removed", at);
            }
        }
        self.replace_missing_replicas(at);
        CommandResult::Nothing
    }

    pub(super) fn update_broker(
        &mut self,
        node: NodeId,
        details: &BrokerDetails,
        at: EntryContext,
    ) -> CommandResult {
        let Some(broker) = self.streams.brokers.get_mut(&node) else {
            return CommandResult::Nothing;
        };
        let before = std::mem::replace(&mut broker.details, details.clone());
        self.mark_dirty(Key::Broker(node));
        if before.is_at_quota != details.is_at_quota {
            let message = match details.is_at_quota {
                true => {
                    format!("manager {node} is at its size quota: its partitions refuse records")
                }
                false => format!("manager {node} is below its size quota again"),
            };
            self.emit("broker.updated", EventSubject::default(), message, at);
        }
        CommandResult::Nothing
    }

    pub(super) fn remove_broker(&mut self, node: NodeId, at: EntryContext) -> CommandResult {
        if self.streams.brokers.remove(&node).is_some() {
            self.mark_dirty(Key::Broker(node));
            let message = format!("manager {node} does not serve Kafka clients any more");
            self.emit("broker.removed", EventSubject::default(), message, at);
            self.forget_stopped_partitions();
            self.cancel_rebalance("a broker is removed", at);
            self.replace_lost_offsets(at);
            self.replace_missing_replicas(at);
        }
        CommandResult::Nothing
    }

    pub(super) fn set_quota(
        &mut self,
        quota: &Quota,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        quota.check().or_else(|why| refuse(Refusal::Invalid, why))?;
        let (mut quotas, subject) = (self.access.quotas.clone(), quota.subject());
        let place = quotas.binary_search_by_key(&quota.key(), Quota::key);
        match (place, quota.has_rates()) {
            (Ok(place), true) => quotas[place] = quota.clone(),
            (Ok(place), false) => drop(quotas.remove(place)),
            (Err(place), true) if quotas.len() < QUOTAS_MAX => quotas.insert(place, quota.clone()),
            (Err(_), true) => {
                let message = format!("there are {QUOTAS_MAX} quotas already: remove one first");
                return refuse(Refusal::Conflict, message);
            }
            (Err(_), false) => {
                return refuse(Refusal::NotFound, format!("there is no quota of {subject}"));
            }
        }
        Arc::make_mut(&mut self.access).quotas = quotas;
        self.mark_dirty(Key::Access);
        let done = if quota.has_rates() { "set" } else { "removed" };
        let message = format!("quota of {subject} {done}");
        self.emit("cluster.updated", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn create_offsets(&mut self) -> CommandResult {
        if self.streams.offsets().is_none() && !self.streams.brokers.is_empty() {
            let replicas = self.streams.default_replicas();
            self.add_partition(OFFSETS, 0, replicas);
        }
        CommandResult::Nothing
    }

    /// Creates an empty group for committed offsets if most of their replicas were removed.
    /// Otherwise no consumer group could work any more.
    fn replace_lost_offsets(&mut self, at: EntryContext) {
        let brokers = &self.streams.brokers;
        let lost = self.streams.offsets().filter(|(_, partition)| {
            !brokers.is_empty() && !partition.survives(|node| !brokers.contains_key(&node))
        });
        let Some((group, _)) = lost else { return };
        self.remove_partition(group);
        let replicas = self.streams.default_replicas();
        self.add_partition(OFFSETS, 0, replicas);
        let message = "the committed offsets of all consumer groups are lost: most managers that had them were removed";
        let message = message.to_owned();
        self.emit("offsets.lost", EventSubject::default(), message, at);
    }

    pub(super) fn create_topic(
        &mut self,
        name: &str,
        (partitions, replicas): (u32, u32),
        settings: &BTreeMap<String, String>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let streams = &self.streams;
        streams.check_create(name, partitions, replicas, settings)?;
        self.create_offsets();
        let numbers = 0..partitions;
        let groups = numbers.map(|number| self.add_partition(name, number, replicas));
        let topic = Topic {
            id: at.index,
            replicas,
            partitions: groups.collect(),
            settings: settings.clone(),
        };
        self.streams.topics.insert(name.to_owned(), topic);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let message =
            format!("topic {name} created: {partitions} partitions with {replicas} replicas");
        self.emit("topic.created", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    fn add_partition(&mut self, topic: &str, number: u32, replicas: u32) -> GroupId {
        let replicas = self.streams.place(replicas);
        let partition = Partition {
            topic: topic.to_owned(),
            number,
            voters: replicas.clone(),
            founders: replicas.clone(),
            replicas,
            epoch: self.streams.counters.epochs,
            ..Partition::default()
        };
        self.streams.counters.groups += 1;
        let group = GroupId(self.streams.counters.groups);
        self.streams.partitions.insert(group, partition);
        self.mark_dirty(Key::StreamCounters);
        self.mark_dirty(Key::Partition(group));
        group
    }

    pub(super) fn grow_topic(
        &mut self,
        name: &str,
        total: u32,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        self.streams.check_grow(name, total)?;
        let mut topic = self.streams.topic(name)?.clone();
        let now = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        for number in now..total {
            let group = self.add_partition(name, number, topic.replicas);
            topic.partitions.push(group);
        }
        self.streams.topics.insert(name.to_owned(), topic);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let message = format!("topic {name} has {total} partitions, was {now}");
        self.emit("topic.updated", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn set_topic(
        &mut self,
        name: &str,
        settings: &BTreeMap<String, String>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        self.streams.check_set(name, settings)?;
        let mut topic = self.streams.topic(name)?.clone();
        topic.settings = settings.clone();
        self.streams.topics.insert(name.to_owned(), topic);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let message = format!("settings of topic {name} changed");
        self.emit("topic.updated", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn remove_topic(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let topic = self.streams.topic(name)?.clone();
        for group in topic.partitions {
            self.await_removal(group);
            self.remove_partition(group);
        }
        self.forget_stopped_partitions();
        self.streams.topics.remove(name);
        self.forget_copy(name);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let message = removal_message(name);
        self.emit(TOPIC_REMOVED, EventSubject::default(), message, at);
        self.advance_rebalance(at);
        Ok(CommandResult::Nothing)
    }

    /// The last entry after `index` that may have removed a topic of this name. If the audit log
    /// has dropped entries, one of them may have been the removal.
    pub fn topic_removal_after(&self, name: &str, index: u64) -> Option<u64> {
        let (streams, changes) = (&self.streams, &self.audit.changes);
        // No partition was ever removed.
        if streams.counters.groups == streams.partitions.len() as u64 {
            return None;
        }
        let message = removal_message(name);
        let later = changes.range((index.saturating_add(1), 0)..);
        let removals = later.filter(|(_, one)| one.kind == TOPIC_REMOVED && one.message == message);
        let oldest = changes.keys().next();
        let oldest = oldest.filter(|key| changes.len() >= CHANGES_MAX && key.0 > index);
        removals
            .map(|(key, _)| key)
            .max()
            .or(oldest)
            .map(|key| key.0)
    }

    /// Asks the brokers of a partition to confirm that they have stopped their replicas.
    fn await_removal(&mut self, group: GroupId) {
        let Some(partition) = self.streams.partitions.get(&group) else {
            return;
        };
        let removed = RemovedReplica {
            topic: partition.topic.clone(),
            group,
            quorum: partition.quorum(),
        };
        let nodes = self.streams.brokers.keys().copied();
        let nodes: Vec<NodeId> = nodes.filter(|node| partition.has_replica(*node)).collect();
        for node in nodes {
            if let Some(broker) = self.streams.brokers.get_mut(&node) {
                broker.removing.push(removed.clone());
                self.mark_dirty(Key::Broker(node));
            }
        }
    }

    /// The node has stopped its replicas of these deleted partitions.
    pub(super) fn confirm_removed(&mut self, node: NodeId, groups: &[GroupId]) -> CommandResult {
        let groups: BTreeSet<&GroupId> = groups.iter().collect();
        self.forget_removed(node, |one| groups.contains(&one.group));
        self.forget_stopped_partitions();
        CommandResult::Nothing
    }

    /// Stops waiting for the deleted partitions that have too few replicas left for a quorum.
    fn forget_stopped_partitions(&mut self) {
        let mut left: BTreeMap<GroupId, usize> = BTreeMap::new();
        let brokers = &self.streams.brokers;
        for one in brokers.values().flat_map(|broker| &broker.removing) {
            *left.entry(one.group).or_default() += 1;
        }
        for node in brokers.keys().copied().collect::<Vec<_>>() {
            self.forget_removed(node, |one| left[&one.group] < one.quorum);
        }
    }

    fn forget_removed(&mut self, node: NodeId, is_done: impl Fn(&RemovedReplica) -> bool) {
        let brokers = &mut self.streams.brokers;
        let has_any = |broker: &Broker| broker.removing.iter().any(&is_done);
        if brokers.get(&node).is_some_and(has_any)
            && let Some(broker) = brokers.get_mut(&node)
        {
            broker.removing.retain(|one| !is_done(one));
            self.mark_dirty(Key::Broker(node));
        }
    }

    fn remove_partition(&mut self, group: GroupId) {
        if let Some(partition) = self.streams.partitions.remove(&group) {
            let epochs = &mut self.streams.counters.epochs;
            *epochs = partition.epoch.max(*epochs);
            self.mark_dirty(Key::StreamCounters);
            self.mark_dirty(Key::Partition(group));
        }
    }

    /// The node leads these groups since these terms.
    pub(super) fn lead_partitions(
        &mut self,
        node: NodeId,
        terms: &[(GroupId, Term)],
    ) -> CommandResult {
        for (group, term) in terms {
            let Some(partition) = self.streams.partitions.get_mut(group) else {
                continue;
            };
            // A replica that moves away may lead until the others have its records.
            if *term > partition.term && partition.has_replica(node) {
                (partition.leader, partition.term) = (node, *term);
                partition.epoch = partition.epoch.saturating_add(1);
                self.mark_dirty(Key::Partition(*group));
            }
        }
        CommandResult::Nothing
    }

    /// The node leads these groups, and says which replicas are not up to date.
    pub(super) fn set_behind(
        &mut self,
        node: NodeId,
        partitions: &[(GroupId, Vec<NodeId>)],
    ) -> CommandResult {
        for (group, behind) in partitions {
            if let Some(partition) = self.streams.partitions.get_mut(group)
                && partition.leader == node
                && partition.behind != *behind
            {
                partition.behind.clone_from(behind);
                self.mark_dirty(Key::Partition(*group));
            }
        }
        CommandResult::Nothing
    }

    pub(super) fn give_producer_ids(&mut self, count: u32) -> CommandResult {
        let counters = &mut self.streams.counters;
        let first = counters.producers + 1;
        counters.producers = counters.producers.saturating_add(i64::from(count));
        self.mark_dirty(Key::StreamCounters);
        CommandResult::ProducerIds { first }
    }

    /// Gives all partitions to `first`, the only manager of a restored cluster. The restore writes
    /// their records.
    pub(super) fn restart_streams(&mut self, first: NodeId, at: EntryContext) {
        let nodes: Vec<NodeId> = self.streams.brokers.keys().copied().collect();
        for node in nodes {
            self.streams.brokers.remove(&node);
            self.mark_dirty(Key::Broker(node));
        }
        // Clients may also know the numbers of another cluster that was restored from the same
        // state. Only the clock says something about those.
        let seconds = (at.time_ms / 1_000).saturating_sub(EPOCHS_SINCE_S);
        let seconds = i32::try_from(seconds.min(EPOCH_SECONDS_MAX)).unwrap_or(0);
        let restores = i32::try_from(self.backup.former.len()).unwrap_or(i32::MAX);
        let by_clock = seconds.saturating_add(restores.saturating_mul(EPOCH_MARGIN));
        let epochs = self.streams.partitions.values().map(|one| one.epoch);
        let known = epochs.fold(self.streams.counters.epochs, i32::max);
        // The epochs of a restored cluster begin at the clock, and elections raise them more
        // slowly than it goes. Another margin would be above a later restore of an older backup.
        // But a failover between sites skips epochs, and a clock can be wrong.
        let now = seconds.saturating_add(EPOCH_MARGIN);
        let epoch = match restores > 0 && self.site.is_none() && known < now {
            true => now,
            false => known.max(by_clock).saturating_add(EPOCH_MARGIN),
        };
        let counters = &mut self.streams.counters;
        counters.epochs = epoch;
        counters.rebalance = None;
        let by_clock = i64::try_from(at.time_ms).unwrap_or(0).saturating_mul(1_000);
        let known = counters.producers.saturating_add(PRODUCER_MARGIN);
        counters.producers = known.max(by_clock);
        self.mark_dirty(Key::StreamCounters);

        let groups: Vec<GroupId> = self.streams.partitions.keys().copied().collect();
        for group in groups {
            if let Some(partition) = self.streams.partitions.get_mut(&group) {
                *partition = Partition {
                    topic: partition.topic.clone(),
                    number: partition.number,
                    replicas: vec![first],
                    voters: vec![first],
                    founders: vec![first],
                    epoch,
                    ..Partition::default()
                };
                self.mark_dirty(Key::Partition(group));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::PARTITIONS_MAX;

    #[test]
    fn no_partition_is_added_while_a_broker_has_too_many_unconfirmed_replicas() {
        let (mut fleet, at) = (Fleet::default(), EntryContext::default());
        fleet.streams.brokers.insert(NodeId(1), Broker::default());
        let create = |fleet: &mut Fleet, name: &str| {
            let created = fleet.create_topic(name, (100, 1), &BTreeMap::new(), at);
            created.map_err(|refused| refused.message)
        };
        for name in (0..=PARTITIONS_MAX / 100).map(|round| round.to_string()) {
            create(&mut fleet, &name).unwrap();
            assert!(fleet.remove_topic(&name, at).is_ok());
        }
        let refused = create(&mut fleet, "a").unwrap_err();
        assert!(refused.contains("removal of 2100 partitions"), "{refused}");
        let groups: Vec<GroupId> = (2..102).map(GroupId).collect();
        fleet.confirm_removed(NodeId(1), &groups);
        create(&mut fleet, "a").unwrap();
    }

    #[test]
    fn the_last_removal_of_a_name_is_bounded_after_the_audit_log_has_dropped_it() {
        let at = |index| EntryContext {
            index,
            ..EntryContext::default()
        };
        let fill_audit_log = |fleet: &mut Fleet, first: u64| {
            for index in (first..).take(CHANGES_MAX) {
                fleet.emit(
                    "cluster.updated",
                    EventSubject::default(),
                    String::new(),
                    at(index),
                );
            }
        };
        let removals = |fleet: &Fleet| ["a", "b"].map(|name| fleet.topic_removal_after(name, 0));
        let mut fleet = Fleet::default();
        fleet.streams.brokers.insert(NodeId(1), Broker::default());
        let mut without_removal = fleet.clone();
        fill_audit_log(&mut without_removal, 1);
        assert_eq!(removals(&without_removal), [None, None]);

        for index in [2, 4] {
            let created = fleet.create_topic("a", (1, 1), &BTreeMap::new(), at(index - 1));
            assert!(created.is_ok() && fleet.remove_topic("a", at(index)).is_ok());
            fleet.confirm_removed(NodeId(1), &[GroupId(fleet.streams.counters.groups)]);
            assert_eq!(removals(&fleet), [Some(index), None]);
            assert_eq!(fleet.topic_removal_after("a", index - 1), Some(index));
            assert_eq!(fleet.topic_removal_after("a", index), None);
        }
        assert_eq!(removal_message("a"), "topic a removed");
        fill_audit_log(&mut fleet, 10);
        assert_eq!(removals(&fleet), [Some(10), Some(10)]);
        assert_eq!(fleet.topic_removal_after("b", 10), None);
    }

    #[test]
    fn epochs_rise_if_the_first_backup_is_restored_after_a_later_one() {
        let restored = |fleet: &Fleet, minutes: u64| {
            let time_ms = 1_800_000_000_000 + minutes * 60_000;
            let at = EntryContext {
                time_ms,
                ..EntryContext::default()
            };
            let mut fleet = fleet.clone();
            fleet.restart_streams(NodeId(1), at);
            fleet.backup.former.insert(base::types::ClusterId(time_ms));
            fleet
        };
        let backup = Fleet::default();
        let first = restored(&backup, 10);
        let second = restored(&first, 20);
        let third = restored(&second, 30);
        let again = restored(&backup, 40);
        let clock_went_back = restored(&again, 0);
        let all = [first, second, third, again, clock_went_back];
        let epochs = all.map(|fleet| fleet.streams.counters.epochs);
        assert!(epochs.is_sorted_by(|a, b| a + 600 <= *b), "{epochs:?}");
    }
}
