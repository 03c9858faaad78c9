//! Operators choose the replicas of partitions, and with that their number.

use crate::records::Key;
use crate::{Partition, REPLICAS_MAX, Streams, refused};
use base::records::{EntryContext, Refused};
use base::types::{GroupId, NodeId};
use std::collections::BTreeSet;
use stream::ErrorCode;
use stream::topics::{Refusal, Settings, refuse};

impl Streams {
    /// Whether these partitions of a topic could get these replicas.
    pub fn check_assign(
        &self,
        name: &str,
        assignments: &[(GroupId, Vec<NodeId>)],
    ) -> Result<(), Refusal> {
        let settings = Settings::read(&self.topic(name)?.settings)?;
        let mut seen = BTreeSet::new();
        for (group, replicas) in assignments {
            let partition = self.partitions.get(group).filter(|_| seen.insert(group));
            let Some(partition) = partition.filter(|partition| partition.topic == name) else {
                let message = format!("the partitions of topic {name} have changed");
                return refuse(ErrorCode::UnknownTopicOrPartition, message);
            };
            self.check_brokers(replicas)?;
            settings.check_replicas(replicas.len())?;
            if !can_change(partition, replicas) {
                let message = format!(
                    "replicas of partition {} of topic {name} are still moving: try again later",
                    partition.number
                );
                return refuse(ErrorCode::ReassignmentInProgress, message);
            }
        }
        Ok(())
    }

    pub(super) fn assign(
        &mut self,
        name: &str,
        assignments: &[(GroupId, Vec<NodeId>)],
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_assign(name, assignments).map_err(refused)?;
        let mut topic = self.topic(name).map_err(refused)?.clone();
        for (group, replicas) in assignments {
            self.change_partition(*group, |partition| {
                partition.wanted = u32::try_from(replicas.len()).ok();
                partition.reassign(replicas.clone());
            });
        }
        let partitions = topic
            .partitions
            .iter()
            .filter_map(|group| self.partitions.get(group));
        let counts =
            BTreeSet::from_iter(partitions.map(|partition| self.wanted_replicas(partition)));
        if let [count] = Vec::from_iter(counts)[..] {
            topic.replicas = count;
            self.topics.insert(name.to_owned(), topic);
            self.mark_dirty(Key::Topic(name.to_owned()));
        }
        let message = format!(
            "{} partitions of topic {name} get other replicas",
            assignments.len()
        );
        self.emit("topic.updated", message, at);
        self.advance_rebalance(at);
        Ok(())
    }

    fn check_brokers(&self, replicas: &[NodeId]) -> Result<(), Refusal> {
        let count = BTreeSet::from_iter(replicas).len();
        let message = if count != replicas.len() || !(1..=REPLICAS_MAX as usize).contains(&count) {
            format!("a partition needs 1 to {REPLICAS_MAX} replicas on different brokers")
        } else if let Some(node) = replicas.iter().find(|node| !self.is_active(**node)) {
            format!("broker {node} is unknown, drained or leaving")
        } else {
            return Ok(());
        };
        refuse(ErrorCode::InvalidReplicaAssignment, message)
    }
}

/// A move can only be undone, and only until all its targets vote: then the leader begins to remove
/// the old voters. A former member must delete its replica before it gets a new one.
fn can_change(partition: &Partition, replicas: &[NodeId]) -> bool {
    let voters = &partition.voters;
    let is_undone =
        replicas == voters && !partition.replicas.iter().all(|node| voters.contains(node));
    let is_free = !replicas.iter().any(|node| partition.former.contains(node));
    replicas == partition.replicas || is_undone || is_free && !partition.is_moving()
}
