//! Restores of topics into this cluster, and what the archive of topics reports.

use crate::records::Key;
use crate::{ArchiveStatus, REPLICAS_MAX, Streams, TopicRestore, refused};
use base::error::Refusal;
use base::feature_level::V0_3;
use base::records::{EntryContext, Refused, refuse};
use base::types::GroupId;
use std::collections::BTreeSet;

impl Streams {
    /// Whether a restore is filling this partition.
    pub fn is_restoring(&self, group: GroupId) -> bool {
        let partition = self.partitions.get(&group);
        partition.is_some_and(|partition| partition.restore.is_some())
    }

    /// Each restored partition is a new group. So it needs nothing of the old replicas, which may
    /// be corrupted or lost.
    pub(super) fn begin_restore(
        &mut self,
        name: &str,
        restore: &TopicRestore,
        at: EntryContext,
    ) -> Result<(), Refused> {
        if !self.filled_by(name, restore.id).is_empty() {
            return Ok(());
        }
        let numbers = match restore.partition {
            None if restore.partitions > 0 => 0..restore.partitions,
            Some(number) if number < restore.partitions => number..number + 1,
            _ => {
                return refuse(
                    Refusal::Invalid,
                    format!("topic {name} has no such partition"),
                );
            }
        };
        let old = self.topics.get(name).map(|topic| topic.partitions.clone());
        let old = old.unwrap_or_default();
        let mut replaced = numbers.clone().map_while(|number| old.get(number as usize));
        if replaced.any(|group| group.0 > restore.last_group) {
            let message = format!(
                "the partitions of topic {name} were just replaced: inspect it, and try again"
            );
            return refuse(Refusal::Conflict, message);
        }
        let brokers = u32::try_from(self.undrained()).unwrap_or(u32::MAX);
        if brokers == 0 {
            return refuse(
                Refusal::Conflict,
                "no broker accepts replicas: see `seaworthy broker ls`",
            );
        }
        let offline = &BTreeSet::new();
        if old.is_empty() {
            let replicas = restore.replicas.min(brokers);
            self.create_topic(
                name,
                restore.partitions,
                replicas,
                &restore.settings,
                offline,
                at,
            )?;
            // It gets its other replicas when brokers join, as after the restore of a cluster.
            if at.feature_level >= V0_3
                && let Some(topic) = self.topics.get_mut(name)
            {
                topic.replicas = restore.replicas.min(REPLICAS_MAX);
            }
        } else if old.len() < restore.partitions as usize {
            self.grow_topic(name, restore.partitions, offline, at)?;
        }
        let mut topic = self.topic(name).map_err(refused)?.clone();
        // Above those of the restored records, also if they come from another topic.
        let epoch = self.topic_counters().leader_epoch;
        for number in numbers.clone() {
            let group = &mut topic.partitions[number as usize];
            if (number as usize) < old.len() {
                self.await_removal(*group);
                self.remove_partition(*group);
                *group = self.add_partition(name, number, topic.replicas.min(brokers), offline);
            }
            if let Some(partition) = self.partitions.get_mut(group) {
                (partition.restore, partition.epoch) = (Some(restore.id), epoch);
            }
        }
        self.forget_stopped_partitions();
        self.topics.insert(name.to_owned(), topic);
        self.mark_dirty(Key::Topic(name.to_owned()));
        let (first, last) = (numbers.start, numbers.end - 1);
        let message = format!("topic {name}: restoring partitions {first} to {last}");
        self.emit("topic.updated", message, at);
        self.advance_rebalance(at);
        Ok(())
    }

    pub(super) fn end_restore(
        &mut self,
        name: &str,
        id: u64,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let groups = self.filled_by(name, id);
        if groups.is_empty() {
            return Ok(());
        }
        self.check_removed(name).map_err(refused)?;
        for group in &groups {
            if let Some(partition) = self.partitions.get_mut(group) {
                partition.restore = None;
                self.mark_dirty(Key::Partition(*group));
            }
        }
        if let Some(topic) = self.topics.get_mut(name) {
            topic.restored_ms = Some(at.time_ms);
            self.mark_dirty(Key::Topic(name.to_owned()));
        }
        let message = format!("topic {name}: {} partitions restored", groups.len());
        self.emit("topic.updated", message, at);
        Ok(())
    }

    fn filled_by(&self, name: &str, id: u64) -> Vec<GroupId> {
        let all = self.partitions.iter();
        let own =
            all.filter(|(_, partition)| partition.restore == Some(id) && partition.topic == name);
        own.map(|(group, _)| *group).collect()
    }

    pub(super) fn report_archive(
        &mut self,
        age_ms: Option<u64>,
        lag_ms_max: u64,
        at: EntryContext,
    ) {
        let reported = age_ms.map(|age_ms| at.time_ms.saturating_sub(age_ms));
        // An archive that begins again and again must not look current.
        let known = self.counters.archive.map(|status| status.complete_ms);
        self.counters.archive = Some(ArchiveStatus {
            complete_ms: reported.or(known).unwrap_or(at.time_ms),
            lag_ms_max,
        });
        self.mark_dirty(Key::Counters);
    }

    pub(super) fn forget_archive(&mut self, at: EntryContext) {
        self.counters.archive = None;
        self.mark_dirty(Key::Counters);
        self.emit(
            "backup.archive",
            "topics are no longer archived".to_owned(),
            at,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Broker;
    use base::types::NodeId;

    #[test]
    fn a_topic_that_is_restored_on_one_broker_regains_its_replicas() {
        let at = EntryContext {
            feature_level: V0_3,
            ..EntryContext::default()
        };
        let restore = TopicRestore {
            id: 7,
            partitions: 1,
            replicas: 3,
            ..TopicRestore::default()
        };
        let mut streams = Streams::default();
        streams.brokers.insert(NodeId(1), Broker::default());
        assert!(streams.begin_restore("a", &restore, at).is_ok());
        assert!(streams.end_restore("a", 7, at).is_ok());

        for node in [2, 3] {
            streams.brokers.insert(NodeId(node), Broker::default());
        }
        streams.replace_missing_replicas(at);
        let group = streams.topics.get("a").unwrap().partitions[0];
        assert_eq!(streams.partitions.get(&group).unwrap().replicas.len(), 3);
    }

    #[test]
    fn a_restore_waits_for_the_old_replicas_and_is_not_repeated_by_a_late_request() {
        let (mut streams, at) = (Streams::default(), EntryContext::default());
        streams.brokers.insert(NodeId(1), Broker::default());
        assert!(
            streams
                .create_topic("a", 2, 1, &Default::default(), &BTreeSet::new(), at)
                .is_ok()
        );
        let groups = |streams: &Streams| streams.topics.get("a").unwrap().partitions.clone();
        let restore = TopicRestore {
            id: 7,
            last_group: 3,
            partition: Some(1),
            partitions: 2,
            ..TopicRestore::default()
        };
        for _ in 0..2 {
            assert!(streams.begin_restore("a", &restore, at).is_ok());
            assert_eq!(groups(&streams), [GroupId(2), GroupId(4)]);
        }
        assert!(streams.end_restore("a", 7, at).is_err() && streams.is_restoring(GroupId(4)));
        streams.confirm_removed(NodeId(1), &[GroupId(3)]);
        assert!(streams.end_restore("a", 7, at).is_ok() && !streams.is_restoring(GroupId(4)));
        assert!(streams.begin_restore("a", &restore, at).is_err());
    }
}
