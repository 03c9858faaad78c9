//! Reads entries back while the log is in use.
//!
//! A [`ReadJob`] knows the segments and terms of the entries. It needs no access to the log and can
//! run on another I/O thread. If a segment is trimmed in the meantime, its file is missing, or has
//! sectors of a greater segment number: then fewer entries are returned.

use super::anchor::Claim;
use super::disk::Dir;
use super::record::{Entry, Record};
use super::retention::EntryRange;
use super::scan::{BatchLocation, read_segments};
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
    group: GroupId,
    /// The entries to read, by term and segment.
    ranges: Vec<EntryRange>,
    first: Index,
    last: Index,
    /// Ends after the entry with which this size is reached.
    bytes_max: u64,
}

impl Wal {
    /// Returns the job that reads the entries of `group` from `first` to `last`, or as many of them
    /// as `bytes_max` allows, but at least one. They must be synced. None if the log does not
    /// contain `first`.
    pub fn read_job(
        &self,
        group: GroupId,
        (first, last): (Index, Index),
        bytes_max: u64,
    ) -> Result<Option<ReadJob>, Error> {
        let ranges = self.retention.locate(group, first, last);
        let Some(oldest) = ranges.first().filter(|range| range.first <= first.0) else {
            return Ok(None);
        };
        // A chain of batches can only be read from its beginning.
        let mut whole = self.segments.iter().rev().filter(|one| !one.chained);
        let Some(start) = whole.find(|one| one.number <= oldest.segment) else {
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
            group,
            ranges,
            first,
            last,
            bytes_max,
        }))
    }
}

/// Bytes that count for the limit.
fn data_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64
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
        let newest = self.ranges.last().map_or(0, |range| range.segment);
        let (mut entries, bytes) = (Vec::<Entry>::new(), Cell::new(0));
        let mut next = self.first;
        let mut visit = |batch: BatchLocation, record: Record| {
            if let Record::Entries {
                group,
                entries: written,
            } = record
                && group == self.group
            {
                for entry in written {
                    let is_next = entry.index == next && next <= self.last;
                    let has_room = is_next && bytes.get() < self.bytes_max;
                    let is_again = self.first <= entry.index && entry.index < next;
                    if (has_room || is_again) && self.is_valid(&entry, batch) {
                        // The newest batch counts, as after opening.
                        let place = usize::try_from(entry.index.0 - self.first.0);
                        let place = place.unwrap_or(usize::MAX).min(entries.len());
                        let replaced = entries.drain(place..).map(|one| data_bytes(&one));
                        bytes.set(bytes.get() - replaced.sum::<u64>() + data_bytes(&entry));
                        next = Index(entry.index.0 + 1);
                        entries.push(detached(entry));
                    }
                }
            }
            Ok(())
        };
        let is_done = || bytes.get() >= self.bytes_max;
        read_segments(&self.dir, self.start, newest, &mut visit, &is_done)?;
        Ok(entries)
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
