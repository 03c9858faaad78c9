//! What fills a partition that is restored into a running cluster. Each step can be repeated.

use crate::follow::{Append, GroupCommits};
use crate::offsets::{Commit, Offsets};
use crate::transactions::Transactions;
use bytes::Bytes;
use prost::Message;

/// One request of a restore. Its fields are executed in their order.
#[derive(Clone, PartialEq, Message)]
pub struct RestoreStep {
    #[prost(message, optional, tag = "1")]
    pub append: Option<Append>,
    /// Also says that the partition has all its records.
    #[prost(message, optional, tag = "2")]
    pub offsets: Option<RestoredOffsets>,
}

/// The committed offsets of some groups in a restored partition.
#[derive(Clone, PartialEq, Message)]
pub struct RestoredOffsets {
    #[prost(uint64, tag = "1")]
    pub topic_id: u64,
    #[prost(int32, tag = "2")]
    pub partition: i32,
    /// No group stays after this offset: it would skip new records.
    #[prost(int64, tag = "3")]
    pub end: i64,
    #[prost(message, repeated, tag = "4")]
    pub groups: Vec<GroupCommits>,
    /// The Raft groups of all partitions, ascending. The broker sets them.
    #[prost(uint64, repeated, tag = "5")]
    pub existing: Vec<u64>,
}

impl RestoreStep {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(bytes: Bytes) -> Result<RestoreStep, String> {
        RestoreStep::decode(bytes).map_err(|error| error.to_string())
    }
}

impl RestoredOffsets {
    /// Stores the offsets, and aborts the transactions that have lost a partition: they would
    /// commit only a part of their records. Refused if there are too many groups.
    pub fn apply(
        &self,
        offsets: &mut Offsets,
        transactions: &mut Transactions,
    ) -> Result<(), crate::ErrorCode> {
        // A group after the last one is newer than this command.
        transactions.abort_in(|group| {
            self.existing
                .binary_search(group)
                .is_err_and(|at| at < self.existing.len())
        });
        let mut groups = self.groups.iter();
        let stored = groups.try_for_each(|group| offsets.commit(&group.name, &group.commits));
        offsets.limit(|topic_id, partition| {
            let is_restored = (topic_id, partition) == (self.topic_id, self.partition);
            Some(if is_restored { self.end } else { i64::MAX })
        });
        stored
    }

    pub fn commits_mut(&mut self) -> impl Iterator<Item = &mut Commit> {
        self.groups.iter_mut().flat_map(|group| &mut group.commits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transactions::Transaction;

    #[test]
    fn only_transactions_that_have_lost_a_partition_are_aborted() {
        let mut transactions = Transactions::default();
        for group in [3, 4, 5] {
            let mut open = Transaction::default();
            open.partitions = vec![2, group];
            transactions.open.insert(group.to_string(), open);
        }
        let restored = RestoredOffsets {
            existing: vec![1, 2, 4],
            ..Default::default()
        };
        restored
            .apply(&mut Offsets::default(), &mut transactions)
            .unwrap();
        let decisions = transactions.open.values().map(|open| open.is_committed);
        assert!(decisions.eq([Some(false), None, None]));
    }
}
