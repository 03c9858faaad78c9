//! Commands about topics and their partitions.

use crate::records::Key;
use crate::{Broker, OFFSETS, Partition, RemovedReplica, ShareHolder, Streams, Topic, refused};
use base::records::{CommandResult, EntryContext, Event, Refused};
use base::types::{GroupId, NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};
use stream::group::shares::SHARES;

impl Streams {
    pub(super) fn create_offsets(&mut self, offline: &BTreeSet<NodeId>) {
        if self.offsets().is_none() && !self.brokers.is_empty() {
            let replicas = self.default_replicas();
            self.add_partition(OFFSETS, 0, replicas, offline);
        }
    }

    /// Creates an empty group for committed offsets if most of their replicas were removed.
    /// Otherwise no consumer group could work any more.
    pub(super) fn replace_lost_offsets(&mut self, at: EntryContext) {
        let brokers = &self.brokers;
        let lost = self.offsets().filter(|(_, partition)| {
            !brokers.is_empty() && !partition.survives(|node| !brokers.contains_key(&node))
        });
        let Some((group, _)) = lost else { return };
        self.remove_partition(group);
        let replicas = self.default_replicas();
        self.add_partition(OFFSETS, 0, replicas, &BTreeSet::new());
        let message = "the committed offsets of all consumer groups are lost: most managers that had them were removed";
        self.emit("offsets.lost", message.to_owned(), at);
    }

    pub fn create_topic(
        &mut self,
        name: &str,
        partitions: u32,
        replicas: u32,
        settings: &BTreeMap<String, String>,
        offline: &BTreeSet<NodeId>,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_create(name, partitions, replicas, settings)
            .map_err(refused)?;
        self.create_offsets(offline);
        let numbers = 0..partitions;
        let groups = numbers.map(|number| self.add_partition(name, number, replicas, offline));
        let topic = Topic {
            id: at.index,
            replicas,
            partitions: groups.collect(),
            settings: settings.clone(),
            inherited: BTreeSet::new(),
            restored_ms: None,
        };
        self.topics.insert(name.to_owned(), topic);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let message =
            format!("topic {name} created: {partitions} partitions with {replicas} replicas");
        self.emit("topic.created", message, at);
        Ok(())
    }

    pub(super) fn add_partition(
        &mut self,
        topic: &str,
        number: u32,
        replicas: u32,
        offline: &BTreeSet<NodeId>,
    ) -> GroupId {
        let replicas = self.place(replicas, offline);
        let partition = Partition {
            topic: topic.to_owned(),
            number,
            voters: replicas.clone(),
            founders: replicas.clone(),
            replicas,
            epoch: self.counters.epochs,
            ..Partition::default()
        };
        self.counters.groups += 1;
        let group = GroupId(self.counters.groups);
        self.partitions.insert(group, partition);
        self.mark_dirty(Key::Counters);
        self.mark_dirty(Key::Partition(group));
        group
    }

    pub fn grow_topic(
        &mut self,
        name: &str,
        total: u32,
        offline: &BTreeSet<NodeId>,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_grow(name, total).map_err(refused)?;
        let mut topic = self.topic(name).map_err(refused)?.clone();
        let now = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        for number in now..total {
            let group = self.add_partition(name, number, topic.replicas, offline);
            topic.partitions.push(group);
        }
        self.topics.insert(name.to_owned(), topic);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let message = format!("topic {name} has {total} partitions, was {now}");
        self.emit("topic.updated", message, at);
        Ok(())
    }

    pub fn set_topic(
        &mut self,
        name: &str,
        settings: &BTreeMap<String, String>,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_set(name, settings).map_err(refused)?;
        let mut topic = self.topic(name).map_err(refused)?.clone();
        let is_unchanged = |name: &String| settings.get(name) == topic.settings.get(name);
        topic.inherited = topic
            .inherited
            .iter()
            .filter(|name| is_unchanged(name))
            .cloned()
            .collect();
        topic.settings = settings.clone();
        self.topics.insert(name.to_owned(), topic);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let message = format!("settings of topic {name} changed");
        self.emit("topic.updated", message, at);
        Ok(())
    }

    /// Gives a topic those of the `defaults` that it does not override, in place of earlier ones.
    /// Does nothing if they contradict its own settings.
    pub fn inherit_settings(&mut self, name: &str, defaults: &BTreeMap<String, String>) {
        let Some(old) = self.topics.get(name) else {
            return;
        };
        let mut topic = old.clone();
        for setting in std::mem::take(&mut topic.inherited) {
            topic.settings.remove(&setting);
        }
        for (setting, value) in defaults {
            if !topic.settings.contains_key(setting) {
                topic.settings.insert(setting.clone(), value.clone());
                topic.inherited.insert(setting.clone());
            }
        }

        if topic != *old && self.check_set(name, &topic.settings).is_ok() {
            self.topics.insert(name.to_owned(), topic);
            self.mark_dirty(Key::Topic(name.to_owned()));
        }
    }

    /// Refuses a command that would undo a change of settings that its sender has not seen.
    pub(super) fn check_unchanged(
        &self,
        name: &str,
        before: Option<&BTreeMap<String, String>>,
    ) -> Result<(), Refused> {
        let topic = self.topic(name).map_err(refused)?;
        if before.is_some_and(|before| *before != topic.settings) {
            let message = format!("another client is changing topic {name}: try again");
            return base::records::refuse(base::error::Refusal::Precondition, message);
        }
        Ok(())
    }

    /// Refuses a command that was meant for an earlier topic of the name.
    pub fn check_id(&self, name: &str, id: Option<u64>) -> Result<(), Refused> {
        let topic = self.topic(name).map_err(refused)?;
        if id.is_some_and(|id| id != topic.id) {
            let message = format!("topic {name} was deleted and created again");
            return base::records::refuse(base::error::Refusal::NotFound, message);
        }
        Ok(())
    }

    pub fn remove_topic(&mut self, name: &str, at: EntryContext) -> Result<(), Refused> {
        let topic = self.topic(name).map_err(refused)?.clone();
        for group in topic.partitions {
            self.await_removal(group);
            self.remove_partition(group);
        }
        self.forget_stopped_partitions();
        self.topics.remove(name);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let message = format!("topic {name} removed");
        self.changes.emit(Event {
            topic: Some(name.to_owned()),
            ..Event::new("topic.removed", message, at)
        });
        self.advance_rebalance(at);
        Ok(())
    }

    /// Asks the brokers of a partition to confirm that they have stopped their replicas.
    pub(super) fn await_removal(&mut self, group: GroupId) {
        let Some(partition) = self.partitions.get(&group) else {
            return;
        };
        let removed = partition.removed_replica(group);
        let nodes = self.brokers.keys().copied();
        let nodes: Vec<NodeId> = nodes.filter(|node| partition.has_replica(*node)).collect();
        for node in nodes {
            if let Some(broker) = self.brokers.get_mut(&node) {
                broker.removing.push(removed.clone());
                self.mark_dirty(Key::Broker(node));
            }
        }
    }

    /// The node has stopped its replicas of these deleted partitions.
    pub(super) fn confirm_removed(&mut self, node: NodeId, groups: &[GroupId]) {
        let groups: BTreeSet<&GroupId> = groups.iter().collect();
        self.forget_removed(node, |replica| groups.contains(&replica.group));
        self.forget_stopped_partitions();
    }

    /// Stops waiting for the deleted partitions that have too few replicas left for a quorum.
    pub(super) fn forget_stopped_partitions(&mut self) {
        let mut left: BTreeMap<GroupId, usize> = BTreeMap::new();
        let brokers = &self.brokers;
        let removing = brokers.values().flat_map(|broker| &broker.removing);
        for replica in removing.chain(self.departed.values().flatten()) {
            *left.entry(replica.group).or_default() += 1;
        }
        for node in brokers.keys().copied().collect::<Vec<_>>() {
            self.forget_removed(node, |replica| left[&replica.group] < replica.quorum);
        }
    }

    fn forget_removed(&mut self, node: NodeId, is_done: impl Fn(&RemovedReplica) -> bool) {
        let brokers = &mut self.brokers;
        let has_any = |broker: &Broker| broker.removing.iter().any(&is_done);
        if brokers.get(&node).is_some_and(has_any)
            && let Some(broker) = brokers.get_mut(&node)
        {
            broker.removing.retain(|replica| !is_done(replica));
            self.mark_dirty(Key::Broker(node));
        }
    }

    pub(super) fn remove_partition(&mut self, group: GroupId) {
        if let Some(partition) = self.partitions.remove(&group) {
            let epochs = &mut self.counters.epochs;
            *epochs = partition.epoch.max(*epochs);
            self.mark_dirty(Key::Counters);
            self.mark_dirty(Key::Partition(group));
        }
    }

    /// The node leads these groups since these terms.
    pub(super) fn lead_partitions(&mut self, node: NodeId, terms: &[(GroupId, Term)]) {
        for (group, term) in terms {
            let Some(partition) = self.partitions.get_mut(group) else {
                continue;
            };
            // A replica that moves away may lead until the others have its records.
            if *term > partition.term && partition.has_replica(node) {
                (partition.leader, partition.term) = (node, *term);
                partition.epoch = partition.epoch.saturating_add(1);
                self.mark_dirty(Key::Partition(*group));
            }
        }
    }

    /// The node leads these groups, and says which replicas are not up to date.
    pub(super) fn set_behind(&mut self, node: NodeId, partitions: &[(GroupId, Vec<NodeId>)]) {
        for (group, behind) in partitions {
            if let Some(partition) = self.partitions.get_mut(group)
                && partition.leader == node
                && partition.behind != *behind
            {
                partition.behind.clone_from(behind);
                self.mark_dirty(Key::Partition(*group));
            }
        }
    }

    pub(super) fn set_holder(&mut self, group: GroupId, share: u32, holder: ShareHolder) {
        if let Some(partition) = self.partitions.get_mut(&group)
            && share < SHARES
            && partition.holder(share).epoch < holder.epoch
        {
            partition
                .holders
                .resize(SHARES as usize, ShareHolder::default());
            partition.holders[share as usize] = holder;
            self.mark_dirty(Key::Partition(group));
        }
    }

    pub(super) fn give_producer_ids(&mut self, count: u32) -> CommandResult {
        let counters = &mut self.counters;
        let first = counters.producers + 1;
        counters.producers = counters.producers.saturating_add(i64::from(count));
        self.mark_dirty(Key::Counters);
        CommandResult::ProducerIds { first }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PARTITIONS_MAX;

    #[test]
    fn no_partition_is_added_while_a_broker_has_too_many_unconfirmed_replicas() {
        let (mut streams, at) = (Streams::default(), EntryContext::default());
        streams.brokers.insert(NodeId(1), Broker::default());
        let create = |streams: &mut Streams, name: &str| {
            let created =
                streams.create_topic(name, 100, 1, &BTreeMap::new(), &BTreeSet::new(), at);
            created.map_err(|refused| refused.message)
        };
        for name in (0..=PARTITIONS_MAX / 100).map(|round| round.to_string()) {
            create(&mut streams, &name).unwrap();
            assert!(streams.remove_topic(&name, at).is_ok());
        }
        let refused = create(&mut streams, "a").unwrap_err();
        assert!(refused.contains("removal of 2100 partitions"), "{refused}");
        let groups: Vec<GroupId> = (2..102).map(GroupId).collect();
        streams.confirm_removed(NodeId(1), &groups);
        create(&mut streams, "a").unwrap();
    }
}
