//! A partition on a standby site: it gets the batches of the primary's partition, with their
//! offsets and leader epochs. `docs/internals/decisions/topics-on-a-standby.md` has the reasons.
//!
//! Producers and transactions are read from the batches. So the copy can take over after any batch:
//! it knows repeated batches, and hides the records of open and aborted transactions.

#[cfg(test)]
pub(crate) mod tests;

use crate::ErrorCode;
use crate::compaction::Compaction;
use crate::cut::{Cut, Point};
use crate::offsets::Commit;
use crate::partition::{BatchInfo, Partition};
use bytes::Bytes;
use prost::Message;

/// Orders the commands of a followed partition. The partition refuses a command with a lower fence
/// than it has seen. The control group cannot do that: its log does not order those of partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Fence {
    /// Version of the role of the site in which the command was decided.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// On a standby: the term of the manager that copies.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// On a standby: the monotonic time of that manager, microseconds.
    #[prost(uint64, tag = "3")]
    pub time_us: u64,
}

/// Batches of the primary's partition, and the state of that partition.
#[derive(Clone, PartialEq, Message)]
pub struct Records {
    #[prost(bytes = "bytes", tag = "1")]
    pub batches: Bytes,
    #[prost(int64, tag = "2")]
    pub start: i64,
    /// Everything that was acknowledged before the request is before this offset.
    #[prost(int64, tag = "3")]
    pub end: i64,
    /// The batches were compacted at least up to this offset.
    #[prost(int64, tag = "4")]
    pub compacted_end: i64,
    /// They were compacted at most this far.
    #[prost(message, required, tag = "5")]
    pub compaction: Compaction,
    /// Size of the later batches on the primary's disk; an estimate.
    #[prost(uint64, tag = "6")]
    pub bytes_left: u64,
    /// Of the cut in the request; none if the partition has passed it.
    #[prost(message, optional, tag = "7")]
    pub point: Option<Point>,
    /// For a request beyond the end: up to where it has copied the previous primary, if it has.
    #[prost(message, optional, tag = "8")]
    pub fork: Option<Point>,
}

/// Appends the batches of the primary. Does nothing unless the partition ends at `from`.
#[derive(Clone, PartialEq, Message)]
pub struct Append {
    #[prost(int64, tag = "1")]
    pub from: i64,
    /// Its batches begin at `from`, and have no gaps.
    #[prost(message, required, tag = "2")]
    pub records: Records,
    #[prost(int64, tag = "3")]
    pub time_ms: i64,
}

/// What the header of a copied batch says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiedBatch {
    pub leader_epoch: i32,
    /// `records` is the number of its offsets.
    pub info: BatchInfo,
    /// For a marker: whether it commits its transaction.
    pub is_commit: Option<bool>,
}

/// How far a partition of a standby is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub end: i64,
    /// A failover aborts the transactions that are open from here on.
    pub stable: i64,
}

/// The committed offsets of the groups in a range of names.
#[derive(Clone, PartialEq, Message)]
pub struct OffsetsPage {
    /// The range begins after this name.
    #[prost(string, optional, tag = "1")]
    pub after: Option<String>,
    /// Its last name; none if it has no end.
    #[prost(string, optional, tag = "2")]
    pub last: Option<String>,
    /// Ids of the topics. The page has all their offsets in the range.
    #[prost(uint64, repeated, tag = "3")]
    pub topics: Vec<u64>,
    #[prost(message, repeated, tag = "4")]
    pub groups: Vec<GroupCommits>,
    /// The transactions whose offsets it has. Only on its way from the primary.
    #[prost(message, optional, tag = "5")]
    pub cut: Option<Cut>,
}

#[derive(Clone, PartialEq, Message)]
pub struct GroupCommits {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, repeated, tag = "2")]
    pub commits: Vec<Commit>,
}

impl Records {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(bytes: Bytes) -> Result<Records, String> {
        Records::decode(bytes).map_err(|error| error.to_string())
    }
}

impl OffsetsPage {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(bytes: Bytes) -> Result<OffsetsPage, String> {
        OffsetsPage::decode(bytes).map_err(|error| error.to_string())
    }

    pub(crate) fn covers(&self, group: &str) -> bool {
        self.after.as_deref().is_none_or(|after| after < group)
            && self.last.as_deref().is_none_or(|last| group <= last)
    }
}

impl Partition {
    /// Whether a command with this fence may be applied. Then no older one may.
    pub fn pass(&mut self, fence: Fence) -> bool {
        self.fence = self.fence.max(Some(fence));
        self.fence == Some(fence)
    }

    pub fn followed(&self) -> Position {
        Position {
            end: self.end,
            stable: self.stable(),
        }
    }

    /// Applies `append`, which has `batches`. Returns the leader epochs of those that the owner
    /// must write. `OffsetOutOfRange` means that the copy cannot continue, and must begin again.
    pub fn follow(
        &mut self,
        append: &Append,
        batches: &[CopiedBatch],
    ) -> Result<Vec<i32>, ErrorCode> {
        let records = &append.records;
        if append.from != self.end {
            self.transactions.disown();
            return Ok(Vec::new());
        }
        let keeps_records = self.start.max(records.start) < self.end;
        let compacted_min = if keeps_records {
            self.compacted_min.min(records.compacted_end)
        } else {
            records.compacted_end
        };
        // The copy may have a record whose tombstone or marker the primary has removed.
        if keeps_records && records.compaction.tombstones_end > self.end.max(compacted_min) {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        // After a failover, the epochs of this site must be the later ones.
        if batches
            .iter()
            .any(|batch| batch.leader_epoch >= self.leader_epoch)
        {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        self.compacted_min = compacted_min;
        self.transactions.disown();
        if records.start > self.end {
            // Their markers may be among the records that retention has removed.
            self.transactions.forget_open();
        }
        let epochs = batches.iter().map(|batch| self.add_copied(batch, append));
        let epochs = epochs.collect();
        if !batches.is_empty() {
            self.arrivals.record(self.end, append.time_ms);
            self.begin_epoch(self.leader_epoch);
        }
        self.restored_end = self.end;
        let pinned = self.pinned().filter(|_| records.start <= append.from);
        let (start_max, stable) = match pinned {
            Some(point) => (point.start, point.stable()),
            None => (i64::MAX, i64::MAX),
        };
        self.advance_start(records.start.min(start_max));
        self.note_fork();
        // Earlier passes would only remove what the primary has removed already.
        if self.stable().min(stable) >= records.compaction.end {
            self.compact(records.compaction);
        }
        // The owner writes the batches at these offsets.
        let count = |batch: &CopiedBatch| i64::from(batch.info.records);
        debug_assert_eq!(
            self.end,
            append.from + batches.iter().map(count).sum::<i64>()
        );
        // After a failover, new records must have an epoch of this site.
        debug_assert!(batches.is_empty() || self.epoch_at(self.end) == self.leader_epoch);
        Ok(epochs)
    }

    /// Returns the leader epoch of the batch. An empty one for a gap continues the last epoch.
    fn add_copied(&mut self, batch: &CopiedBatch, append: &Append) -> i32 {
        let (offset, info) = (self.end, batch.info);
        let is_compacted = info.is_transactional && offset < append.records.compacted_end;
        if batch.is_commit.unwrap_or(is_compacted) {
            self.note_copied_commit();
        }
        self.epochs.pop_if(|start| start.offset == offset);
        let last = self.epochs.last().map(|start| start.epoch);
        let epoch = batch.leader_epoch.max(last.unwrap_or(0));
        if last != Some(epoch) {
            self.begin_epoch(epoch);
        }
        if let Some(is_commit) = batch.is_commit {
            self.transactions
                .follow_marker(info.producer_id, is_commit, offset);
        } else if info.producer_id >= 0 {
            // Compaction has left only committed records, perhaps without their markers.
            if info.is_transactional && offset >= append.records.compacted_end {
                self.transactions.follow_batch(info, offset);
            }
            self.remember(info, offset, append.time_ms);
        }
        self.end += i64::from(info.records);
        epoch
    }
}
