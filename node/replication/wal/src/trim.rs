//! Deletes segments at the front of the log that are no longer needed.
//!
//! Order: records in them that are still needed are written again and synced; the anchor is
//! updated; then the files are deleted. A crash in between leaves some records twice, or files that
//! the anchor no longer requires and that the next opening removes.
//!
//! Entries of slow groups must be read for that. [`SlowGroups::read`] does it without access to the
//! log, on another I/O thread, in one pass for all groups. [`Wal::trim_with`] makes a second pass
//! over the segments that have got entries of these groups meanwhile.
//!
//! A group with long entries is asked for a snapshot first. It may never take one: it is closed, or
//! waits for its state. So its entries are written again, too, when they are *overdue*: the log
//! after them is [`OVERDUE_FACTOR`] times as long as the entries of all slow groups. This bounds
//! the log by what it needs, and the bytes written again by a share of the new ones.

use super::disk::Dir;
use super::retention::SlowGroup;
use super::segment::{self, Prepared, Segment};
use super::slow_entries::{GivesWay, Selection, Starts, read_pass};
use super::{Entry, Error, Record, Wal};
use base::disk_error::is_resource_exhausted;
use base::types::GroupId;
use std::io;

/// Entries of any length are written again when the log after them has this multiple of the bytes
/// that all slow groups need, besides twice `Options::segments_held_max`.
const OVERDUE_FACTOR: u64 = 4;

/// One trim takes no further overdue group when it has entries for so many segments.
const OVERDUE_SEGMENTS_MAX: u64 = 4;

/// Bytes that an entry counts for besides its data and context.
pub(super) const ENTRY_OVERHEAD: u64 = 16;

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
    /// The log grows until each of them has a new snapshot, or is overdue.
    pub held_by: Vec<GroupId>,
}

/// Groups whose entries keep old segments alive.
#[derive(Debug, Default)]
pub struct SlowGroups {
    /// Where to read; `None` if there is nothing to read.
    source: Option<(Dir, Starts)>,
    /// Nothing is read yet.
    entries: SlowEntries,
}

impl SlowGroups {
    /// Whether there is nothing to read.
    pub fn is_empty(&self) -> bool {
        self.source.is_none()
    }

    /// Leaves these entries where they are, until a later trim.
    pub fn without_reading(self) -> SlowEntries {
        SlowEntries {
            too_long: self.entries.too_long,
            ..SlowEntries::default()
        }
    }

    /// Reads the entries. Needs no access to the log. If those of a group cannot be read, it holds
    /// the log until its next snapshot.
    pub fn read(self) -> SlowEntries {
        let Some((dir, starts)) = &self.source else {
            return self.without_reading();
        };
        let mut found = self.entries;
        read_pass(dir, starts, [&mut found.short, &mut found.overdue]);
        found
    }
}

/// What [`SlowGroups::read`] has found.
#[derive(Debug, Default)]
pub struct SlowEntries {
    /// All needed entries of groups for which they are short enough to be written again.
    short: Selection,
    /// The same for overdue groups, oldest first.
    overdue: Selection,
    /// Groups with longer entries, or with short ones if those of all groups are long.
    too_long: Vec<GroupId>,
}

/// Bytes that an entry counts for.
pub(super) fn entry_bytes(entry: &Entry) -> u64 {
    entry.payload_bytes() + ENTRY_OVERHEAD
}

impl Wal {
    /// Removes whole segments at the front. Syncs unsynced batches first. [`Error::Full`] leaves
    /// the log as it was.
    pub fn trim(&mut self) -> Result<Trimmed, Error> {
        self.sync()?;
        let slow = self.slow_groups(u64::MAX).read();
        self.trim_with(slow)
    }

    /// The groups whose entries must be read before [`Wal::trim_with`]. Everything must be synced.
    /// Overdue entries may use `space_bytes` of the disk.
    pub fn slow_groups(&self, space_bytes: u64) -> SlowGroups {
        let bytes_max = self.options.rewritten_bytes_max;
        let keep = self
            .segments
            .len()
            .checked_sub(self.options.segments_held_max);
        // A single group cannot hold back others.
        let Some(keep) = keep.filter(|keep| *keep > 0 && self.retention.has_many_groups()) else {
            return SlowGroups::default();
        };
        let groups = self.retention.slow_groups(self.segments[keep].number);
        let overdue = self.overdue_groups(&groups, space_bytes);
        // Together they would fill the new segments, and so be written again and again.
        let sizes = groups.iter().map(|group| group.bytes_min);
        let short_bytes: u64 = sizes.filter(|bytes| *bytes <= bytes_max).sum();
        let held_bytes = self.options.segments_held_max as u64 * self.options.segment_bytes;
        let are_too_many = short_bytes > held_bytes / 2;
        let (too_long, short): (Vec<_>, Vec<_>) = groups
            .into_iter()
            .filter(|group| !overdue.contains(group))
            .partition(|group| are_too_many || group.bytes_min > bytes_max);
        let entries = SlowEntries {
            short: Selection::new(&self.retention, &short, bytes_max, GivesWay::Longest),
            overdue: Selection::new(&self.retention, &overdue, space_bytes, GivesWay::Last),
            too_long: too_long.iter().map(|group| group.group).collect(),
        };
        let must_read = !entries.short.is_empty() || !entries.overdue.is_empty();
        // Without a file descriptor, a later trim does it.
        let dir = must_read.then(|| self.dir.reopen().ok()).flatten();
        let source = dir.map(|dir| (dir, self.starts()));
        SlowGroups { source, entries }
    }

    fn starts(&self) -> Starts {
        let whole = self.segments.iter().filter(|segment| !segment.chained);
        whole
            .map(|segment| (segment.number, segment.first_batch))
            .collect()
    }

    /// The overdue ones of `slow` that this trim writes again, oldest first.
    fn overdue_groups(&self, slow: &[SlowGroup], space_bytes: u64) -> Vec<SlowGroup> {
        let segment_bytes = self.options.segment_bytes;
        let needed = slow.iter().map(|group| group.bytes_min).sum::<u64>();
        let age_max = 2 * self.options.segments_held_max as u64
            + (needed * OVERDUE_FACTOR).div_ceil(segment_bytes);
        let newest = self.segments.back().map_or(0, |segment| segment.number);
        let mut overdue = slow.to_vec();
        overdue.retain(|group| newest - group.segment > age_max && group.bytes_min <= space_bytes);
        overdue.sort_by_key(|group| group.segment);
        let mut bytes = 0;
        overdue.retain(|group| {
            let fits = bytes < OVERDUE_SEGMENTS_MAX * segment_bytes;
            bytes += group.bytes_min;
            fits
        });
        overdue
    }

    /// Adds the entries that the groups have got since `slow` was read. Otherwise a group that gets
    /// entries all the time would always be left to the next trim.
    fn read_later_entries(&self, slow: &mut SlowEntries) {
        slow.short.continue_to_end(&self.retention);
        slow.overdue.continue_to_end(&self.retention);
        let selections = [&mut slow.short, &mut slow.overdue];
        read_pass(&self.dir, &self.starts(), selections);
    }

    /// Writes all needed entries of a group again, as one batch: replayed, the first ones replace
    /// all later ones. False if they are not the group's entries any more.
    fn rewrite_entries(&mut self, group: GroupId, mut entries: Vec<Entry>) -> Result<bool, Error> {
        self.retention.keep_needed(group, &mut entries);
        if entries.is_empty() {
            return Ok(false);
        }
        let record = Record::Entries { group, entries };
        let segment = self.rewrite_records(std::slice::from_ref(&record))?;
        if let Record::Entries { entries, .. } = &record {
            self.retention.entries_rewritten(group, entries, segment);
        }
        Ok(true)
    }

    /// Like [`Wal::trim`], with entries that were read before. Groups whose entries were replaced
    /// since are left to the next trim. Everything must be synced.
    pub fn trim_with(&mut self, mut slow: SlowEntries) -> Result<Trimmed, Error> {
        self.check_not_poisoned()?;
        self.read_later_entries(&mut slow);
        let (mut moved, mut held_by) = (0, slow.too_long);
        held_by.append(&mut slow.short.left_out);
        held_by.append(&mut slow.overdue.left_out);
        for (group, entries) in slow.overdue.into_entries() {
            let rewritten = self.rewrite_entries(group, entries);
            self.payload = Vec::new(); // It may be far larger than other batches.
            moved += usize::from(rewritten?);
        }
        for (group, entries) in slow.short.into_entries() {
            moved += usize::from(self.rewrite_entries(group, entries)?);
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
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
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
        let whole = self.segments.iter().filter(|segment| !segment.chained);
        let first = whole
            .map(|segment| segment.number)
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
        self.write_payload("rewriting records", sectors, segment)?;
        Ok(segment)
    }

    /// Removes the segments before `first`, first from the anchor, then from the directory. Returns
    /// how many, and how many of them were recycled.
    fn remove_segments(&mut self, first: u64) -> io::Result<(usize, usize)> {
        // Whatever is still needed of these segments must be durable in later ones.
        assert_eq!(self.synced + 1, self.next_batch);
        assert!(
            self.retention
                .oldest_needed()
                .is_none_or(|needed| needed >= first)
        );
        assert!(
            self.retention.small_records(first).is_empty(),
            "a vote or a mark would be lost"
        );
        let keep = self
            .segments
            .partition_point(|segment| segment.number < first);
        assert!(
            self.segments
                .get(keep)
                .is_some_and(|segment| !segment.chained)
        );
        let gone: Vec<Segment> = self.segments.drain(..keep).collect();
        self.retention.segments_removed(first);
        // Twice: the other slot still requires these segments, and counts if this one is corrupt.
        self.write_anchor()?;
        self.write_anchor()?;
        assert_eq!(self.anchor.claim().first_segment, first);
        // The next opening would report such a gap as corruption.
        debug_assert_eq!(self.retention.check_gaps(), Ok(()));
        let mut recycled = 0;
        let segments = gone.len();
        for segment in gone {
            let fits = segment.bytes == self.options.segment_bytes;
            let name = segment::name(segment.number);
            let is_wanted = self.prepared.len() < self.options.prepared_max;
            if fits && is_wanted && self.recycle(segment)? {
                recycled += 1;
            } else {
                self.dir.remove(&name)?;
            }
        }
        self.dir.sync()?;
        Ok((segments, recycled))
    }

    /// Renames the file of a removed segment to the next segment number. False if the file system
    /// has no room for the new name.
    fn recycle(&mut self, old: Segment) -> io::Result<bool> {
        let number = self.next_number();
        // Its old sectors are recognised only by their smaller segment number.
        assert!(number > old.number);
        let (from, to) = (segment::name(old.number), segment::name(number));
        match self.dir.rename(&from, &to) {
            Err(error) if is_resource_exhausted(&error) => return Ok(false),
            other => other?,
        }
        let file = old.file;
        self.prepared.push_back(Prepared { number, file });
        Ok(true)
    }
}
