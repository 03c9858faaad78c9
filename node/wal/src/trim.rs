//! Deletes segments at the front of the log that are no longer needed.
//!
//! Order: records in them that are still needed are written again and synced; the anchor is
//! updated; then the files are deleted. A crash in between leaves some records twice, or files that
//! the anchor no longer requires and that the next opening removes.
//!
//! Entries of slow groups must be read for that. [`SlowGroups::read`] does it without access to the
//! log, on another I/O thread, and reads only the segments that have them.

use super::read::ReadJob;
use super::segment::{self, Prepared, Segment};
use super::{Entry, Error, Record, Wal};
use base::types::GroupId;
use std::io;

/// Result of a trim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trimmed {
    /// Segments removed from the log.
    pub segments: usize,
    /// How many of their files are reused as prepared segments.
    pub recycled: usize,
    /// Records written again: newest hard states, marks, genesis record, and entries of slow
    /// groups.
    pub rewritten: usize,
    /// Groups that keep old segments alive, and whose entries are too long to be written again.
    /// Until each of them has a new snapshot, the log grows.
    pub held_by: Vec<GroupId>,
}

/// Groups whose entries keep old segments alive.
#[derive(Debug, Default)]
pub struct SlowGroups {
    /// Jobs that read the entries which may be short enough to be written again.
    jobs: Vec<(GroupId, ReadJob)>,
    /// Groups with longer entries.
    too_long: Vec<GroupId>,
    /// Most bytes to write again.
    bytes_max: u64,
}

impl SlowGroups {
    /// Whether there is nothing to read.
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Leaves these entries where they are, until a later trim.
    pub fn without_reading(self) -> SlowEntries {
        SlowEntries {
            entries: Vec::new(),
            held_by: self.too_long,
        }
    }

    /// Reads the entries. Needs no access to the log.
    pub fn read(self) -> SlowEntries {
        let mut found = SlowEntries {
            entries: Vec::new(),
            held_by: self.too_long,
        };
        let mut budget = self.bytes_max;
        for (group, job) in self.jobs {
            let last = job.last();
            // If they cannot be read, the group holds the log until its next snapshot.
            let entries = job.run().unwrap_or_default();
            let bytes = entries.iter().map(entry_bytes).sum::<u64>();
            if entries.last().map(|entry| entry.index) != Some(last) || bytes > budget {
                found.held_by.push(group);
            } else {
                budget -= bytes;
                found.entries.push((group, entries));
            }
        }
        found
    }
}

/// What [`SlowGroups::read`] has found.
#[derive(Debug, Default)]
pub struct SlowEntries {
    /// All needed entries of some groups.
    entries: Vec<(GroupId, Vec<Entry>)>,
    held_by: Vec<GroupId>,
}

/// Bytes that an entry counts for.
pub(super) fn entry_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len() + 16) as u64
}

impl Wal {
    /// Removes whole segments at the front. Syncs unsynced batches first. [`Error::Full`] leaves
    /// the log as it was.
    pub fn trim(&mut self) -> Result<Trimmed, Error> {
        self.sync()?;
        let slow = self.slow_groups().read();
        self.trim_with(slow)
    }

    /// The groups whose entries must be read before [`Wal::trim_with`]. Everything must be synced.
    pub fn slow_groups(&self) -> SlowGroups {
        let bytes_max = self.options.rewritten_bytes_max;
        let mut slow = SlowGroups {
            bytes_max,
            ..SlowGroups::default()
        };
        let keep = self
            .segments
            .len()
            .checked_sub(self.options.segments_held_max);
        // A single group cannot hold back others.
        let Some(keep) = keep.filter(|keep| *keep > 0 && self.retention.has_many_groups()) else {
            return slow;
        };
        for one in self.retention.slow_groups(self.segments[keep].number) {
            if one.bytes_min > bytes_max {
                slow.too_long.push(one.group);
            } else if let Ok(Some(job)) = self.read_job(one.group, one.entries, bytes_max + 1) {
                // Without a file descriptor for it, a later trim does it.
                slow.jobs.push((one.group, job));
            }
        }
        slow
    }

    /// Like [`Wal::trim`], with entries that were read before. Groups that have changed since are
    /// left to the next trim.
    pub fn trim_with(&mut self, slow: SlowEntries) -> Result<Trimmed, Error> {
        self.check_not_poisoned()?;
        let (mut moved, held_by) = (0, slow.held_by);
        for (group, mut entries) in slow.entries {
            self.retention.keep_needed(group, &mut entries);
            if entries.is_empty() {
                continue;
            }
            let record = Record::Entries { group, entries };
            let segment = self.rewrite_records(std::slice::from_ref(&record))?;
            if let Record::Entries { entries, .. } = &record {
                self.retention.entries_rewritten(group, entries, segment);
            }
            moved += 1;
        }
        let Some(first) = self.first_to_keep() else {
            return Ok(Trimmed {
                rewritten: moved,
                held_by,
                ..Trimmed::default()
            });
        };
        let small = self.retention.small_records(first);
        if !small.is_empty() {
            let segment = self.rewrite_records(&small)?;
            self.retention.small_records_rewritten(first, segment);
        }
        self.sync()?;
        let given_up = self.remove_segments(first);
        let (segments, recycled) = self.poison_on_io_error("removing old segments", given_up)?;
        Ok(Trimmed {
            segments,
            recycled,
            rewritten: moved + small.len(),
            held_by,
        })
    }

    /// The first segment to keep, if any before it can be removed. Never later than the current
    /// one, and never one that begins in the middle of a chain.
    fn first_to_keep(&self) -> Option<u64> {
        let current = self.segments.back()?.number;
        let needed = self
            .retention
            .oldest_needed()
            .unwrap_or(current)
            .min(current);
        let whole = self.segments.iter().filter(|one| !one.chained);
        let first = whole
            .map(|one| one.number)
            .filter(|at| *at <= needed)
            .max()?;
        (first > self.segments.front()?.number).then_some(first)
    }

    /// Writes existing records again, without the checks for new records. Returns the segment in
    /// which they begin.
    fn rewrite_records(&mut self, records: &[Record]) -> Result<u64, Error> {
        self.encode(records)?;
        let sectors = super::sector::sectors_for(self.payload.len()) as u64;
        let segment = self.prepare_segments(sectors)?;
        let payload = std::mem::take(&mut self.payload);
        let written = self.write(&payload, sectors);
        self.payload = payload;
        self.poison_on_io_error("rewriting records", written)?;
        Ok(segment)
    }

    /// Removes the segments before `first`, first from the anchor, then from the directory. Returns
    /// how many, and how many of them were recycled.
    fn remove_segments(&mut self, first: u64) -> io::Result<(usize, usize)> {
        let keep = self.segments.partition_point(|one| one.number < first);
        let gone: Vec<Segment> = self.segments.drain(..keep).collect();
        self.retention.segments_removed(first);
        self.write_anchor()?;
        let mut recycled = 0;
        let segments = gone.len();
        for one in gone {
            let fits = one.bytes == self.options.segment_bytes;
            if fits && self.prepared.is_empty() {
                self.recycle(one)?;
                recycled += 1;
            } else {
                self.dir.remove(&segment::name(one.number))?;
            }
        }
        self.dir.sync()?;
        Ok((segments, recycled))
    }

    /// Renames the file of a removed segment to the next segment number.
    fn recycle(&mut self, old: Segment) -> io::Result<()> {
        let number = self.next_number();
        let (from, to) = (segment::name(old.number), segment::name(number));
        self.dir.rename(&from, &to)?;
        let file = old.file;
        self.prepared.push_back(Prepared { number, file });
        Ok(())
    }
}
