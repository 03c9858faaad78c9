//! Reads entries back while the log is in use.
//!
//! A [`ReadJob`] knows the segments and terms of the entries. It needs no access to the log and can
//! run on another I/O thread. If a segment is trimmed in the meantime, its file is missing, or has
//! sectors of a greater segment number: then fewer entries are returned.

use super::anchor::Claim;
use super::disk::Dir;
use super::record::{Entry, Record};
use super::retention::{EntryRange, Retention};
use super::scan::{BatchLocation, read_segments};
use super::trim::ENTRY_OVERHEAD;
use super::{Error, Wal};
use base::types::{GroupId, Index};
use bytes::Bytes;
use std::cell::Cell;

/// A job that reads entries of one group.
#[derive(Debug)]
pub struct ReadJob {
    dir: Dir,
    /// Where to begin to read.
    start: Claim,
    collector: Collector,
}

/// Collects the entries of one group from the records of the log, in their order.
#[derive(Debug)]
pub(super) struct Collector {
    pub(super) group: GroupId,
    /// The entries to read, by term and segment.
    ranges: Vec<EntryRange>,
    first: Index,
    last: Index,
    /// Ends after the entry with which this size is reached.
    bytes_max: u64,
    /// Consecutive, from `first` on.
    pub(super) entries: Vec<Entry>,
    /// Their size, as it counts for `bytes_max`.
    bytes: u64,
}

impl Wal {
    /// Returns the job that reads the entries of `group` from `first` to `last`, or as many of them
    /// as `bytes_max` allows, but at least one. They must be synced. None if the log does not
    /// contain `first`.
    pub fn read_job(
        &self,
        group: GroupId,
        first: Index,
        last: Index,
        bytes_max: u64,
    ) -> Result<Option<ReadJob>, Error> {
        let collector = Collector::new(&self.retention, group, first, last, bytes_max);
        let oldest = collector.ranges.first();
        let Some(oldest) = oldest.filter(|range| range.first <= first.0) else {
            return Ok(None);
        };
        // A chain of batches can only be read from its beginning.
        let mut whole = self
            .segments
            .iter()
            .rev()
            .filter(|segment| !segment.chained);
        let Some(start) = whole.find(|segment| segment.number <= oldest.segment) else {
            return Ok(None);
        };
        let start = Claim {
            first_segment: start.number,
            first_batch: start.first_batch,
            ..Claim::default()
        };
        let dir = self.dir.reopen();
        Ok(Some(ReadJob {
            dir: dir.map_err(Error::reading("the log's directory"))?,
            start,
            collector,
        }))
    }
}

/// An entry that does not keep the memory of its batch, which has those of other groups, too.
fn detached(entry: Entry) -> Entry {
    Entry {
        context: Bytes::copy_from_slice(&entry.context),
        data: Bytes::copy_from_slice(&entry.data),
        ..entry
    }
}

impl ReadJob {
    /// Reads the entries. They are consecutive and begin with the first one.
    pub fn run(self) -> Result<Vec<Entry>, Error> {
        let mut collector = self.collector;
        let newest = collector.segments().last().unwrap_or(0);
        let is_full = Cell::new(collector.is_full());
        let mut visit = |batch: BatchLocation, record: Record| {
            if let Record::Entries { group, entries } = record
                && group == collector.group
            {
                collector.add(batch, entries);
                is_full.set(collector.is_full());
            }
            Ok(())
        };
        let (buffer, is_done) = (&mut Vec::new(), || is_full.get());
        read_segments(&self.dir, self.start, newest, buffer, &mut visit, &is_done)?;
        let indexes = collector.entries.iter().map(|entry| entry.index.0);
        debug_assert!(indexes.eq(collector.first.0..collector.next().0));
        debug_assert_eq!(
            collector.bytes,
            collector
                .entries
                .iter()
                .map(Entry::payload_bytes)
                .sum::<u64>()
        );
        Ok(collector.entries)
    }
}

impl Collector {
    pub(super) fn new(
        retention: &Retention,
        group: GroupId,
        first: Index,
        last: Index,
        bytes_max: u64,
    ) -> Self {
        Collector {
            group,
            ranges: retention.locate(group, first, last),
            first,
            last,
            bytes_max,
            entries: Vec::new(),
            bytes: 0,
        }
    }

    /// The segments in which the batches with the entries begin, ascending.
    pub(super) fn segments(&self) -> impl Iterator<Item = u64> {
        self.ranges.iter().map(|range| range.segment)
    }

    /// Bytes that the collected entries count for in a trim.
    pub(super) fn size(&self) -> u64 {
        self.bytes + self.entries.len() as u64 * ENTRY_OVERHEAD
    }

    pub(super) fn is_complete(&self) -> bool {
        self.next() > self.last
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    fn next(&self) -> Index {
        Index(self.first.0 + self.entries.len() as u64)
    }

    /// Goes on with the entries that the group has got since. False if the last collected entry is
    /// not in the log any more.
    pub(super) fn continue_to_end(&mut self, retention: &Retention) -> bool {
        let Some(last) = self.entries.last() else {
            return false;
        };
        let found = retention.locate(self.group, last.index, last.index);
        if found.first().is_none_or(|range| range.term != last.term) {
            return false;
        }
        let next = self.next();
        self.ranges = retention.locate(self.group, next, Index(u64::MAX));
        if let Some(range) = self.ranges.first_mut() {
            range.first = range.first.max(next.0);
        }
        let end = self.ranges.last();
        self.last = end.map_or(last.index, |range| Index(range.last));
        true
    }

    /// Takes the wanted ones of the group's entries in a record of `batch`.
    pub(super) fn add(&mut self, batch: BatchLocation, written: Vec<Entry>) {
        for entry in written {
            let next = self.next();
            let has_room = entry.index == next && next <= self.last && !self.is_full();
            let is_again = self.first <= entry.index && entry.index < next;
            if (has_room || is_again) && self.is_valid(&entry, batch) {
                // The newest batch counts, as after opening.
                let place = usize::try_from(entry.index.0 - self.first.0);
                let place = place.unwrap_or(usize::MAX).min(self.entries.len());
                let replaced = self
                    .entries
                    .drain(place..)
                    .map(|entry| entry.payload_bytes());
                self.bytes -= replaced.sum::<u64>();
                self.bytes += entry.payload_bytes();
                self.entries.push(detached(entry));
            }
        }
    }

    /// Whether the entry was not replaced later. In Raft, index and term identify an entry.
    fn is_valid(&self, entry: &Entry, batch: BatchLocation) -> bool {
        let place = self
            .ranges
            .partition_point(|range| range.last < entry.index.0);
        self.ranges.get(place).is_some_and(|range| {
            range.first <= entry.index.0
                && (range.term, range.segment) == (entry.term, batch.place.segment)
        })
    }
}
