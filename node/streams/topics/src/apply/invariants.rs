//! What no command may do to the streams. Only for debug assertions: a panic here would end every
//! manager, again after each restart.

use crate::records::Key;
use crate::{Partition, Streams};

impl Streams {
    /// Panics if no command may lead from `before` to this state. Reads only what has changed.
    pub(super) fn check_transition(&self, before: &Streams) {
        let (old, new) = (before.counters, self.counters);
        // Ids of groups and of producers are never used again.
        assert!(old.groups <= new.groups && old.producers <= new.producers);
        assert!(old.epochs <= new.epochs);
        assert!(old == new || self.is_marked(&Key::Counters));
        for group in self.partitions.differences(&before.partitions) {
            assert!(self.is_marked(&Key::Partition(*group)));
            match (before.partitions.get(group), self.partitions.get(group)) {
                (Some(old), Some(new)) => check_partition(old, new),
                // Clients of an earlier topic with its name ignore leaders with a lower epoch.
                (None, Some(created)) => {
                    assert!(group.0 > old.groups && created.epoch >= old.epochs)
                }
                (removed, None) => {
                    assert!(removed.is_none_or(|removed| removed.epoch <= new.epochs))
                }
            }
        }
        for name in self.topics.differences(&before.topics) {
            assert!(self.is_marked(&Key::Topic(name.clone())));
            match (before.topics.get(name), self.topics.get(name)) {
                // Producers choose a partition by its number.
                (Some(old), Some(new)) => {
                    assert!(new.partitions.len() >= old.partitions.len());
                    let mut pairs = old.partitions.iter().zip(&new.partitions);
                    assert!(pairs.all(|(old, new)| old == new || self.is_restoring(*new)));
                }
                // Replicas of the earlier topic could acknowledge records that this one never gets.
                (None, _) => assert!(before.check_removed(name).is_ok()),
                (Some(old), None) => {
                    assert!(
                        !old.partitions
                            .iter()
                            .any(|group| self.partitions.contains_key(group))
                    );
                }
            }
        }
        for node in self.brokers.differences(&before.brokers) {
            assert!(self.is_marked(&Key::Broker(*node)));
        }
    }

    /// Whether the record is stored. Otherwise a manager would differ after its restart.
    fn is_marked(&self, key: &Key) -> bool {
        self.changes.marked().contains(key)
    }
}

/// Panics if a partition has gone back to an earlier report, or has lost track of a replica.
fn check_partition(old: &Partition, new: &Partition) {
    assert!(old.epoch <= new.epoch && old.term <= new.term);
    assert!(old.voters_index <= new.voters_index || old.rebuild != new.rebuild);
    assert!(
        old.leader == new.leader || old.term < new.term,
        "a term has two leaders"
    );
    // All replicas must open the group with the same voters.
    assert_eq!(old.founders, new.founders);
    // A new replica of these nodes must not pass for their old one.
    assert!(old.deleted.is_subset(&new.deleted));
    assert!(
        old.voters
            .iter()
            .all(|node| new.voters.contains(node) || new.former.contains(node))
    );
}
