//! Rebuilds a partition from its last replica, after the managers with the others were removed.
//!
//! The last replica rewrites the end of the Raft log, so nobody may be left with the old one.
//! Removed managers are fenced by the end of their leases. The target of an unfinished move may
//! have later entries, too, so it deletes its copy first.

use crate::{Partition, RebuildPhase, Streams, refused};
use base::error::Refusal;
use base::records::{EntryContext, Refused, refuse};
use base::types::{GroupId, Index, NodeId};

impl Streams {
    /// The only voter of a partition that is still a broker, if there were others.
    pub fn last_replica(&self, partition: &Partition) -> Option<NodeId> {
        let mut left = partition
            .voters
            .iter()
            .filter(|node| self.brokers.contains_key(node));
        let last = *left.next()?;
        (left.next().is_none() && partition.voters.len() > 1).then_some(last)
    }

    /// Whether a group has shrunk to `voters`, and lost its quorum with removed brokers before its
    /// leader could report that.
    pub fn has_unreported_loss(&self, partition: &Partition, voters: &[NodeId]) -> bool {
        let left = voters.iter().filter(|node| self.brokers.contains_key(node));
        voters.len() < partition.voters.len()
            && voters.iter().all(|node| partition.voters.contains(node))
            && left.count() * 2 <= voters.len()
    }

    /// The partitions of a topic that have only their [`Streams::last_replica`].
    pub fn rebuildable(&self, name: &str) -> Vec<GroupId> {
        let groups = self
            .topics
            .get(name)
            .into_iter()
            .flat_map(|topic| &topic.partitions);
        let last = |group: &GroupId| self.last_replica(self.partitions.get(group)?);
        groups
            .copied()
            .filter(|group| last(group).is_some())
            .collect()
    }

    /// The number of partitions of a topic whose voters were all removed.
    pub fn lost_partitions(&self, name: &str) -> usize {
        let topic = self.topics.get(name).into_iter();
        let groups = topic.flat_map(|topic| &topic.partitions);
        let is_broker = |node: &NodeId| self.brokers.contains_key(node);
        groups
            .filter_map(|group| self.partitions.get(group))
            .filter(|partition| !partition.voters.iter().any(is_broker))
            .count()
    }

    pub(super) fn request_rebuild(&mut self, name: &str, at: EntryContext) -> Result<(), Refused> {
        self.topic(name).map_err(refused)?;
        let groups = self.rebuildable(name);
        if groups.is_empty() {
            let message = format!(
                "no partition of topic {name} is down to its last replica. First remove the \
                 managers with the others: `seaworthy node rm NAME --lose-records`. \
                 If you just have, try again in a minute. \
                 If no replica is left, use `seaworthy backup restore-topic`"
            );
            return refuse(Refusal::Conflict, message);
        }
        for (node, replicas) in self.departed.iter() {
            if replicas
                .iter()
                .any(|replica| groups.contains(&replica.group))
            {
                let message = format!(
                    "the removed manager {node} is not fenced yet: it could serve topic {name} \
                     until its lease expires. Try again in a minute"
                );
                return refuse(Refusal::Conflict, message);
            }
        }
        for group in &groups {
            self.change_partition(*group, |partition| {
                partition.rebuild.get_or_insert(RebuildPhase::Requested);
            });
        }
        let message = format!(
            "topic {name}: rebuilding {} partitions from their last replicas; records may be lost",
            groups.len()
        );
        self.emit("topic.updated", message, at);
        Ok(())
    }

    pub(super) fn start_rebuild(&mut self, group: GroupId, node: NodeId) {
        let is_due = self.partitions.get(&group).is_some_and(|partition| {
            partition.rebuild == Some(RebuildPhase::Requested)
                && self.last_replica(partition) == Some(node)
        });
        if !is_due {
            return;
        }
        self.change_partition(group, |partition| {
            partition.rebuild = Some(RebuildPhase::Started);
            partition.reassign(vec![node]);
            partition.former.append(&mut partition.cancelled);
            // The new log may be shorter than the old one. Instead of the index, the term rejects
            // late reports of earlier leaders.
            partition.voters_index = Index(0);
            partition.term.0 += 1;
        });
    }
}
