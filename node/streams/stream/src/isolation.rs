//! The transactions of one partition: which are open, and which were aborted. Replicated.
//!
//! The coordinator sends [`Begin`] and [`End`], and the partition accepts the batches of a
//! transaction only between them. Both have the [`Serial`] of the transaction, so a late or
//! repeated one does nothing. Hence a transaction is open here only while its coordinator knows it.

use crate::ErrorCode;
use crate::cut::{Decision, Point, Unfinished};
use crate::partition::BatchInfo;
use crate::transactions::ProducerEpoch;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Producers whose last transaction is remembered.
pub(crate) const ENDED_MAX: usize = 5_000;
/// With so many aborted transactions, none begins until old records are removed or compacted.
pub const ABORTED_MAX: usize = 100_000;
/// With debug assertions, a search among so many aborted transactions is compared with a scan.
const SEARCH_CHECK_LEN_MAX: usize = 128;

/// Which records a reader gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted,
    /// Those before the first open transaction.
    ReadCommitted,
}

/// Identifies a transaction. Later ones are greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Serial {
    /// The Raft group with the coordinator's state. If it is lost, a greater one replaces it.
    #[prost(uint64, tag = "1")]
    pub coordinator: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

/// Opens a transaction.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Begin {
    #[prost(message, required, tag = "1")]
    pub serial: Serial,
    #[prost(message, required, tag = "2")]
    pub producer: ProducerEpoch,
}

/// Ends a transaction, with a marker if it has records here.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct End {
    #[prost(message, required, tag = "1")]
    pub serial: Serial,
    #[prost(message, required, tag = "2")]
    pub producer: ProducerEpoch,
    #[prost(bool, tag = "3")]
    pub commit: bool,
    /// Only for a commit that the coordinator of this cluster has decided.
    #[prost(message, optional, tag = "4")]
    pub decision: Option<Decision>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PartitionTransactions {
    /// By producer id.
    #[prost(btree_map = "int64, message", tag = "1")]
    open: BTreeMap<i64, Open>,
    /// The last end of each producer.
    #[prost(btree_map = "int64, message", tag = "2")]
    ended: BTreeMap<i64, End>,
    /// The greatest serial that was removed from `ended`.
    #[prost(message, required, tag = "3")]
    forgotten: Serial,
    /// In the order of their markers. A replica forgets those that it has compacted.
    #[prost(message, repeated, tag = "4")]
    aborted: Vec<Aborted>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Open {
    #[prost(message, required, tag = "1")]
    begin: Begin,
    #[prost(int64, optional, tag = "2")]
    first_offset: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Aborted {
    #[prost(int64, tag = "1")]
    pub producer_id: i64,
    #[prost(int64, tag = "2")]
    pub first_offset: i64,
    #[prost(int64, tag = "3")]
    pub marker_offset: i64,
    /// Neither this nor a later aborted transaction has records before this offset.
    #[prost(int64, tag = "4")]
    stable_offset: i64,
}

impl PartitionTransactions {
    /// The first offset of all open transactions.
    pub(crate) fn first_open(&self) -> Option<i64> {
        self.open
            .values()
            .filter_map(|transaction| transaction.first_offset)
            .min()
    }

    /// The first offset of the open transaction of a producer.
    pub fn first_offset(&self, producer_id: i64) -> Option<i64> {
        self.open.get(&producer_id)?.first_offset
    }

    pub(crate) fn is_open(&self, producer_id: i64) -> bool {
        self.open.contains_key(&producer_id)
    }

    pub fn open(&self) -> impl Iterator<Item = Begin> {
        self.open.values().map(|transaction| transaction.begin)
    }

    /// Whether one of `serials`, or a transaction after `last`, may have committed here. Only the
    /// last end of each producer is known, so a later abort counts, too.
    pub(crate) fn may_have_committed(&self, serials: &BTreeSet<Serial>, last: Serial) -> bool {
        let counts = |end: &End| end.serial > last || end.commit && serials.contains(&end.serial);
        let is_forgotten = serials
            .first()
            .is_some_and(|first| *first <= self.forgotten);
        is_forgotten || self.ended.values().any(counts)
    }

    /// The aborted transactions that overlap `offsets`, by their first offsets.
    pub fn aborted(&self, offsets: Range<i64>) -> Vec<Aborted> {
        let later = self.aborted[self.aborted_before(offsets.start)..].iter();
        let near = later.take_while(|transaction| transaction.stable_offset < offsets.end);
        let found = near.filter(|transaction| transaction.first_offset < offsets.end);
        let mut found: Vec<Aborted> = found.copied().collect();
        // A transaction that the search misses would be read as committed.
        debug_assert!(
            self.aborted.len() > SEARCH_CHECK_LEN_MAX
                || found.len() == self.count_overlapping(&offsets)
        );
        found.sort_by_key(|transaction| transaction.first_offset);
        found
    }

    fn count_overlapping(&self, offsets: &Range<i64>) -> usize {
        let overlaps = |aborted: &&Aborted| {
            aborted.first_offset < offsets.end && offsets.start <= aborted.marker_offset
        };
        self.aborted.iter().filter(overlaps).count()
    }

    /// Panics if the transactions contradict each other, or a partition that ends at `end`.
    pub(crate) fn check_invariants(&self, end: i64) {
        for (id, open) in &self.open {
            assert_eq!(*id, open.begin.producer.id);
            assert!(open.first_offset.is_none_or(|first| first < end));
        }
        assert!(self.ended.len() <= ENDED_MAX);
        // A forgotten producer counts as ended at this serial, so it must be the lower bound.
        assert!(
            self.ended
                .values()
                .all(|ended| ended.serial > self.forgotten)
        );
        for aborted in &self.aborted {
            assert!(aborted.stable_offset <= aborted.first_offset);
            assert!(aborted.first_offset < aborted.marker_offset && aborted.marker_offset < end);
        }
        assert!(
            self.aborted
                .is_sorted_by(|a, b| a.marker_offset < b.marker_offset)
        );
        assert!(
            self.aborted
                .is_sorted_by_key(|aborted| aborted.stable_offset)
        );
    }

    fn aborted_before(&self, offset: i64) -> usize {
        self.aborted
            .partition_point(|transaction| transaction.marker_offset < offset)
    }

    /// Number of the aborted transactions that end at or after `offset`.
    pub fn count_aborted(&self, offset: i64) -> usize {
        self.aborted.len() - self.aborted_before(offset)
    }

    /// `compacted` is the end of the partition's compaction.
    pub(crate) fn begin(&mut self, begin: Begin, compacted: i64) -> Result<(), ErrorCode> {
        let id = begin.producer.id;
        match self.open.get(&id) {
            Some(open) if open.begin == begin => return Ok(()),
            Some(_) => return Err(ErrorCode::ConcurrentTransactions),
            None => {}
        }
        if begin.serial <= self.last_ended(id) {
            return Err(self.refusal(begin.producer));
        }
        if self.count_aborted(compacted) >= ABORTED_MAX {
            return Err(ErrorCode::PolicyViolation);
        }
        let first_offset = None;
        self.open.insert(
            id,
            Open {
                begin,
                first_offset,
            },
        );
        Ok(())
    }

    /// No later transaction of this producer has ended here.
    fn last_ended(&self, id: i64) -> Serial {
        self.ended.get(&id).map_or(self.forgotten, |end| end.serial)
    }

    /// Checks that a batch is transactional exactly if its producer has an open transaction.
    pub(crate) fn check(&self, batch: BatchInfo) -> Result<(), ErrorCode> {
        let producer = ProducerEpoch {
            id: batch.producer_id,
            epoch: batch.producer_epoch.into(),
        };
        match self.open.get(&producer.id) {
            Some(open) if open.begin.producer != producer => Err(ErrorCode::InvalidProducerEpoch),
            open if open.is_some() == batch.is_transactional => Ok(()),
            _ => Err(self.refusal(producer)),
        }
    }

    fn refusal(&self, producer: ProducerEpoch) -> ErrorCode {
        match self.ended.get(&producer.id) {
            Some(end) if end.producer.epoch > producer.epoch => ErrorCode::InvalidProducerEpoch,
            _ => ErrorCode::InvalidTxnState,
        }
    }

    pub(crate) fn on_append(&mut self, producer_id: i64, offset: i64) {
        if let Some(open) = self.open.get_mut(&producer_id) {
            open.first_offset.get_or_insert(offset);
        }
    }

    /// Returns whether a marker must be written at `marker_offset`.
    pub(crate) fn end(&mut self, end: End, marker_offset: i64) -> bool {
        self.remember(end);
        // A late `Begin` must not open it again: nobody would end it.
        debug_assert!(self.last_ended(end.producer.id) >= end.serial);
        let producer_id = end.producer.id;
        let open = self.open.get(&producer_id).copied();
        let Some(open) = open.filter(|open| open.begin.serial == end.serial) else {
            return false;
        };
        if let (Some(first_offset), false) = (open.first_offset, end.commit) {
            self.aborted.push(Aborted {
                producer_id,
                first_offset,
                marker_offset,
                stable_offset: self.first_open().unwrap_or(first_offset),
            });
        }
        debug_assert!(open.first_offset.is_none_or(|first| first < marker_offset));
        self.open.remove(&producer_id);
        open.first_offset.is_some()
    }

    /// Also for a transaction that is not open: its `Begin` may still be on its way.
    fn remember(&mut self, end: End) {
        if end.serial > self.last_ended(end.producer.id) {
            self.ended.insert(end.producer.id, end);
        }
        if self.ended.len() > ENDED_MAX {
            let mut serials: Vec<Serial> = self.ended.values().map(|ended| ended.serial).collect();
            serials.sort_unstable();
            self.forgotten = serials[ENDED_MAX / 10];
            self.ended.retain(|_, ended| ended.serial > self.forgotten);
        }
    }

    /// On a standby site: a batch of the primary opens its transaction, unless that is open.
    pub(crate) fn follow_batch(&mut self, batch: BatchInfo, offset: i64) {
        let producer = ProducerEpoch {
            id: batch.producer_id,
            epoch: batch.producer_epoch.into(),
        };
        self.open_copied(producer, offset);
    }

    fn open_copied(&mut self, producer: ProducerEpoch, offset: i64) {
        let begin = Begin {
            serial: Serial {
                coordinator: 0,
                number: offset.cast_unsigned(),
            },
            producer,
        };
        let first_offset = Some(offset);
        self.open.entry(producer.id).or_insert(Open {
            begin,
            first_offset,
        });
    }

    /// On a standby site: a marker of the primary ends the transaction of its producer.
    pub(crate) fn follow_marker(&mut self, producer_id: i64, commit: bool, offset: i64) {
        if let Some(Begin { serial, producer }) = self
            .open
            .get(&producer_id)
            .map(|transaction| transaction.begin)
        {
            let end = End {
                serial,
                producer,
                commit,
                decision: None,
            };
            self.end(end, offset);
        }
    }

    /// Takes the open transactions from their coordinator, because the site has become a standby.
    /// The primary ends those that have records. A failover aborts them if it has not.
    pub(crate) fn disown(&mut self) {
        self.open.retain(|_, transaction| {
            transaction.begin.serial.coordinator = 0;
            transaction.first_offset.is_some()
        });
    }

    /// Gives the open transactions the serials that they have in `original`: batches have none.
    pub(crate) fn identify_open(&mut self, original: &PartitionTransactions) {
        for (id, open) in &mut self.open {
            open.begin = original.open.get(id).unwrap_or(open).begin;
        }
    }

    /// The open transactions with records. `committed` has first offsets.
    pub(crate) fn unfinished(&self, committed: &[i64]) -> Vec<Unfinished> {
        let unfinished = self.open.values().filter_map(|open| {
            let first_offset = open.first_offset?;
            Some(Unfinished {
                serial: open.begin.serial,
                producer: open.begin.producer,
                first_offset,
                is_committed: committed.contains(&first_offset),
            })
        });
        unfinished.collect()
    }

    /// Forgets the markers after `point`. Its transactions are open again, without a coordinator.
    pub(crate) fn rewind(&mut self, point: &Point) {
        self.aborted.truncate(self.aborted_before(point.end));
        self.open.clear();
        for open in &point.open {
            self.open_copied(open.producer, open.first_offset);
            // After a gap, a copy has seen only the later records of this transaction.
            let later = self.aborted.iter_mut().rev();
            for aborted in later.take_while(|aborted| aborted.stable_offset > open.first_offset) {
                aborted.stable_offset = open.first_offset;
            }
        }
    }

    pub(crate) fn forget_open(&mut self) {
        self.open.clear();
    }

    /// Forgets which transactions have ended. No command about them may arrive any more.
    pub(crate) fn forget_ended(&mut self) {
        (self.ended, self.forgotten) = Default::default();
    }

    /// Forgets the aborted transactions that end before `offset`: their records are gone.
    pub fn forget_aborted(&mut self, offset: i64) {
        self.aborted.drain(..self.aborted_before(offset));
    }
}
