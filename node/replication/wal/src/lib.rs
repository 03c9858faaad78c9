//! A write-ahead log for several Raft groups. A manager has one for its control group, and one for
//! all others.
//!
//! # Guarantees
//!
//! After [`Wal::sync`] returned, [`Wal::open`] returns every batch so far, whole and in order, or
//! fails with [`Error::Corrupt`] if it cannot prove that. A batch that was not synced is recovered
//! whole or not at all. Records that were trimmed, truncated or overwritten never come back. The
//! format is described in `docs/internals/formats/wal-v1.md`.
//!
//! # Layout on disk
//!
//! A directory holds segments (files of equal length, named by an increasing number) and a small
//! `anchor` file. A segment is an array of 512-byte sectors. One call of [`Wal::append`] writes one
//! *batch*: it starts at a new sector and occupies consecutive sectors of one segment. Records too
//! large for a segment become a chain of batches that is valid only as a whole. So no sector is
//! written again after it was synced, and a power cut can only affect what was being written.
//!
//! Segments are created before they are needed, filled with zeros, and recycled after trimming. So
//! an append changes neither a file length nor the directory, which makes `fdatasync` cheap. A
//! recycled file still holds its old sectors. Each sector stores the number of its segment, and a
//! file is only reused under a greater number, so old sectors are always recognised.
//!
//! # Torn tail or corruption
//!
//! In both cases the log stops being readable somewhere, but they need opposite treatment. A torn
//! tail was never acknowledged and can be discarded. Discarding corrupt data would silently take
//! back votes and acknowledgements (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST 2018). Three facts distinguish them.
//!
//! 1. Every sector has a checksum over all of its bytes. A disk writes a sector whole or not at
//!    all, so after a power cut it holds the new or the old contents, both with a valid checksum. A
//!    wrong checksum is therefore corruption, wherever a batch could have been. (A device that
//!    tears inside a sector is reported as corrupt, which is the safe mistake.)
//! 2. Every sector records the last batch that was synced when the sector was written. The greatest
//!    such number is the *floor*. Recovery accepts batches in order until one is incomplete. If it
//!    stops below the floor, synced data is missing: corruption. If it stops at or above it, it
//!    found a torn tail, in whatever order the sectors after it reached the disk, even if a later
//!    unsynced batch is complete and an earlier one is not.
//! 3. The anchor records which segments must exist and how long the newest one is, and raises the
//!    floor. It is synced before the first sync in a new segment is reported, and before a trimmed
//!    segment is deleted. So the loss of any segment is detected, and so is a file that was cut.
//!
//! A torn tail is overwritten with zeros and synced before anything is written after it. Its batch
//! numbers can then be reused, because no sectors are left that could be mistaken for the new
//! batch. A corrupt log is never changed: `open` returns an error with a [`CorruptLog`] and no
//! `Wal`, so a node cannot vote or acknowledge writes based on it. The node moves the directory
//! away and rejoins as a learner under a new incarnation.
//!
//! # Failures at runtime
//!
//! A failed write or sync poisons the log permanently: after a failed `fdatasync` the kernel may
//! have dropped the data and report success next time. For the same reason, `open` writes every
//! batch above the floor again, unchanged, and syncs it before returning it. A shortage of space,
//! file descriptors or memory is different: space is reserved before the first byte of a batch is
//! written, and if that fails, [`Error::Full`] leaves the log as it was.
//!
//! A sector that the disk cannot read (EIO) counts as one with a wrong checksum.
//!
//! # Trimming
//!
//! The log keeps in memory which segment holds which entries of which group. [`Wal::release`] marks
//! entries that a group no longer needs (never more than its snapshot mark covers). [`Wal::trim`]
//! deletes segments at the front that hold nothing needed. It first writes again the small records
//! in them that still count (the newest hard states, marks and genesis record), and the entries of
//! groups that are so slow that they would keep segments alive for all. It names the groups that
//! have too many entries for that: they need a snapshot. If they take none, it writes their entries
//! again when the log is several times as long. Then it updates the anchor, then it deletes the
//! files. To read the entries of slow groups on another I/O thread, call [`Wal::slow_groups`],
//! [`SlowGroups::read`] and [`Wal::trim_with`].
//!
//! A mark that empties a group's log (a snapshot from the leader that contradicts the log) is
//! preceded by a [`Record::Restart`]: replaying a trimmed log could not detect the contradiction.
//!
//! A [`Record::Removal`] ends a group: nothing of it is needed any more. The record itself may be
//! trimmed, because every earlier record of the group is trimmed with it or before it. The log does
//! not remember removed groups: later records with that id begin a new log.
//!
//! # Reading order
//!
//! `sector` and `record` (encoding), `retention` (which records are still needed), `scan` (reading
//! and verifying), `recover` (opening), this file (writing), `read` (reading entries back),
//! `trim`, `slow_entries`, `tail`, `anchor`, `segment`, `disk`, `inspect`.
//!
//! # Caveats
//!
//! - The loss of the last synced batch cannot be detected as long as nothing was written after it
//!   and the log was not opened since. If the disk acknowledged it but lost every sector, the log
//!   opens clean and shorter. If only some sectors arrived, that looks like a torn tail. No log
//!   without a second copy can do better. Likewise, zeros or old sectors over the end of the newest
//!   segment hide the loss of all batches there: one page has up to eight.
//! - Two corruptions can mask each other in rare cases (both anchor slots stale and the newest
//!   segment missing).
//! - Opening reads the whole log and keeps all entries in memory; entries share the memory of their
//!   batch. [`Wal::open_with_tail`] keeps only the last ones.
//! - One call of `append` is encoded in memory as a whole, twice (payload and sectors), and the
//!   buffers are kept.
//! - On a full disk, `trim` may need a segment for the records it writes again, and then fails with
//!   [`Error::Full`]. Stop accepting writes before the disk is full.
//! - `release` is not persisted. After opening, the log keeps a little more than needed until it is
//!   called again.
//! - Only one process may open a directory; the caller holds the lock.
#![cfg_attr(
    test,
    expect(
        clippy::disallowed_macros,
        reason = "tests inject errors for their own thread"
    )
)]

mod anchor;
mod disk;
mod inspect;
mod options;
mod read;
mod record;
mod recover;
mod retention;
mod scan;
mod sector;
mod segment;
mod slow_entries;
mod tail;
mod trim;

#[cfg(test)]
mod tests;

pub use inspect::{InspectedRecord, Inspection, inspect};
pub use options::Options;
pub use read::ReadJob;
pub use record::{DecodeError, Entry, Genesis, HardState, Record, SnapshotMark, decode, encode};
pub use recover::{GroupLog, Recovered};
pub use segment::{Spare, SpareJob};
pub use tail::SkippedEntry;
pub use trim::{SlowEntries, SlowGroups, Trimmed};

use anchor::{Anchor, Claim};
use base::disk_error::is_resource_exhausted;
use base::types::{GroupId, Index};
use disk::{Dir, PAGE_BYTES};
use retention::Retention;
use sector::{Header, PAYLOAD_MAX, SECTOR};
use segment::{Prepared, Segment};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// Minimum size of a segment, in sectors.
const SEGMENT_SECTORS_MIN: u64 = 8;

/// With debug assertions, every batch whose number is a multiple of this is decoded again before it
/// is written.
const ROUND_TRIP_INTERVAL: u64 = 32;

/// The number of a batch. Numbers increase by one. Only the number of a torn batch is used again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Batch(pub u64);

/// The first corruption found in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// Segment number; zero for the anchor.
    pub segment: u64,
    /// Offset in the segment file, bytes.
    pub offset: u64,
    /// Human-readable description.
    pub detail: String,
}

impl fmt::Display for Corruption {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (segment, offset) = (self.segment, self.offset);
        write!(out, "segment {segment}, offset {offset}: {}", self.detail)
    }
}

/// The state in which a log was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryStatus {
    /// Intact, with nothing after its end.
    Clean,
    /// Intact, followed by sectors of a batch that was being written when the node stopped. The
    /// batch was never acknowledged.
    TornTail {
        /// The first batch that is incomplete.
        batch: u64,
        /// How many of its sectors were found.
        sectors_seen: u32,
        /// How many sectors it has; zero if none was found (only sectors of a later batch).
        sectors_total: u32,
    },
    /// Synced data is missing or changed.
    Corrupt(Corruption),
}

impl fmt::Display for RecoveryStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryStatus::Clean => out.write_str("clean"),
            RecoveryStatus::TornTail {
                batch,
                sectors_seen,
                sectors_total: of,
            } => write!(
                out,
                "torn tail: batch {batch} has {sectors_seen} of {of} sectors; it was never acknowledged"
            ),
            RecoveryStatus::Corrupt(damage) => write!(out, "corrupt: {damage}"),
        }
    }
}

/// The readable part of a corrupt log. It shows which node this was, and must not be used to take
/// part in the cluster. So it is deliberately neither a [`Recovered`] nor convertible into one.
#[derive(Clone, PartialEq, Eq)]
pub struct CorruptLog {
    pub damage: Corruption,
    genesis: Option<Genesis>,
    groups: BTreeMap<GroupId, GroupLog>,
}

impl fmt::Debug for CorruptLog {
    /// Without the entries, which would flood the logs.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.groups.len();
        write!(out, "CorruptLog({}; {groups} groups readable)", self.damage)
    }
}

impl CorruptLog {
    /// The genesis record, if it was readable. The node must not vote again under this identity.
    pub fn genesis(&self) -> Option<&Genesis> {
        self.genesis.as_ref()
    }

    /// The groups, up to the corruption. Hard states written after it are unknown, so no vote and
    /// no acknowledgement may be based on these.
    pub fn groups_before_corruption(&self) -> &BTreeMap<GroupId, GroupLog> {
        &self.groups
    }
}

/// Errors of the log, grouped by what the caller must do next.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Synced data is missing or changed. Call [`quarantine`] and rejoin under a new incarnation.
    #[error("the log is corrupt: {}", .0.damage)]
    Corrupt(Box<CorruptLog>),
    /// A newer version of Seaworthy wrote the log: use that version. Nothing was changed.
    #[error(
        "{file} has format version {version}, but this binary reads only up to {}: run the newer \
         version",
        sector::VERSION
    )]
    NewerVersion { file: String, version: u8 },
    /// No space for another segment, or no file descriptor or memory. Nothing was written; retry
    /// later.
    #[error("no space for a log segment of {bytes} bytes: {source}")]
    Full {
        /// Size of the segment, bytes.
        bytes: u64,
        source: io::Error,
    },
    /// A write or sync failed, so the state on disk is uncertain: stop the node.
    #[error("the log failed and accepts no more writes: {why}")]
    Poisoned { why: String },
    /// The log could not be read or repaired when it was opened.
    #[error("{doing}: {source}")]
    Open { doing: String, source: io::Error },
    /// The request contradicts the log: a bug of the caller. Nothing was written.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    pub fn poisoned(why: String) -> Error {
        Error::Poisoned { why }
    }

    /// True if nothing was written for lack of space, memory or descriptors. A later attempt may
    /// succeed.
    pub fn is_full(&self) -> bool {
        matches!(self, Error::Full { .. })
    }

    /// For `map_err`: an error while reading `what`.
    fn reading(what: &str) -> impl FnOnce(io::Error) -> Error {
        let doing = format!("reading {what}");
        move |source| Error::Open { doing, source }
    }

    fn repairing(source: io::Error) -> Error {
        let doing = "repairing the end of the log".to_owned();
        Error::Open { doing, source }
    }

    /// Classifies an error while preparing a segment of `bytes`. A shortage is safe to retry,
    /// because no byte of the batch has been written yet.
    fn preparing(source: io::Error, bytes: u64) -> Error {
        if is_resource_exhausted(&source) {
            Error::Full { bytes, source }
        } else {
            Error::Poisoned {
                why: format!("preparing a segment: {source}"),
            }
        }
    }
}

/// Statistics of an open log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Bytes of all segment files, including prepared ones.
    pub bytes: u64,
    /// Number of live segments.
    pub segments: usize,
    /// Number of prepared segments.
    pub prepared: usize,
    /// Number of the oldest live segment; zero for none.
    pub first_segment: u64,
    /// Number of the newest live segment; zero for none.
    pub last_segment: u64,
    /// Last batch written.
    pub batch: Batch,
    /// Last batch known to be durable.
    pub synced: Batch,
    /// Syncs since the log was opened.
    pub syncs: u64,
}

/// An open log. It has one owner, and every call blocks on the disk.
#[derive(Debug)]
pub struct Wal {
    dir: Dir,
    options: Options,
    /// Live segments, oldest first. The last one is written to.
    segments: VecDeque<Segment>,
    /// Prepared segments, numbered consecutively from the last live one.
    prepared: VecDeque<Prepared>,
    /// Sectors used in the last live segment.
    tail: u64,
    next_batch: u64,
    /// Every batch up to this one is durable.
    synced: u64,
    anchor: Anchor,
    retention: Retention,
    /// Buffer for encoded records, reused.
    payload: Vec<u8>,
    /// Buffer for framed sectors, reused.
    frames: Vec<u8>,
    /// The first fatal failure, if any.
    poisoned: Option<String>,
    syncs: u64,
    /// Number of spare jobs created, for unique file names.
    spare_jobs: u64,
}

impl Wal {
    /// Writes `records` as one batch: after a crash, all or none of them are recovered. Durable
    /// only after [`Wal::sync`]. [`Error::Full`] and [`Error::Invalid`] leave the log unchanged.
    pub fn append(&mut self, records: &[Record]) -> Result<Batch, Error> {
        self.check_not_poisoned()?;
        if records.is_empty() {
            return Ok(Batch(self.next_batch - 1));
        }
        self.encode(records)?;
        let sectors = sector::sectors_for(self.payload.len()) as u64;
        // Everything that can fail harmlessly comes before the first write: reserving space, and
        // checking the records against the log. The caller can then retry after a full disk.
        let segment = self.prepare_segments(sectors)?;
        let staged = self
            .retention
            .stage(records, segment)
            .map_err(Error::Invalid)?;
        self.write_payload("writing a batch", sectors, segment)?;
        // Only now, so that the retention never describes records that the log does not have.
        self.retention.commit(staged);
        Ok(Batch(self.next_batch - 1))
    }

    /// Makes all batches so far durable and returns the last one.
    pub fn sync(&mut self) -> Result<Batch, Error> {
        self.check_not_poisoned()?;
        let synced = self.sync_now();
        self.poison_on_io_error("syncing", synced)?;
        assert_eq!(self.synced + 1, self.next_batch);
        // Without the anchor, the loss of a whole new segment would look like a shorter log.
        let newest = self.segments.back().map_or(0, |segment| segment.number);
        assert_eq!(self.anchor.claim().newest_segment, newest);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        Ok(Batch(self.synced))
    }

    pub fn append_and_sync(&mut self, records: &[Record]) -> Result<Batch, Error> {
        self.append(records)?;
        self.sync()
    }

    /// Marks the group's entries up to `through` as no longer needed. Entries that no snapshot mark
    /// covers are kept until one does. Not persisted: call it again after opening.
    pub fn release(&mut self, group: GroupId, through: Index) {
        self.retention.release(group, through);
    }

    /// Ensures that a segment is prepared before the current one is full, so that no append has to
    /// wait for a new file to be filled with zeros.
    pub fn prepare_spare(&mut self) -> Result<(), Error> {
        match self.spare_job()? {
            Some(job) => {
                let spare = self.poison_on_error(job.run())?;
                self.adopt_spare(spare)
            }
            None => Ok(()),
        }
    }

    /// Returns the job that creates a spare segment, to run on another thread, or `None` if a
    /// segment is prepared. Pass the result to [`Wal::adopt_spare`].
    pub fn spare_job(&mut self) -> Result<Option<SpareJob>, Error> {
        self.check_not_poisoned()?;
        if !self.prepared.is_empty() {
            return Ok(None);
        }
        self.spare_jobs += 1;
        let name = format!("spare-{}", self.spare_jobs);
        self.new_spare_job(&name).map(Some)
    }

    /// The job that creates a segment file called `name`.
    fn new_spare_job(&mut self, name: &str) -> Result<SpareJob, Error> {
        let bytes = self.options.segment_bytes;
        let dir = self.dir.reopen();
        let dir = self.poison_on_error(dir.map_err(|error| Error::preparing(error, bytes)))?;
        Ok(SpareJob::new(dir, name, self.options))
    }

    /// Adds a finished spare as the next segment to use.
    pub fn adopt_spare(&mut self, spare: Spare) -> Result<(), Error> {
        self.check_not_poisoned()?;
        // The number is assigned here and not when the job starts, because an append may have
        // created segments while the job ran.
        let number = self.next_number();
        let renamed = self.dir.rename(&spare.name, &segment::name(number));
        if renamed.is_err() {
            // The next spare gets another name, so this file would leak. If the removal fails too,
            // the next `open` removes it.
            drop(self.dir.remove(&spare.name));
        }
        let bytes = self.options.segment_bytes;
        self.poison_on_error(renamed.map_err(|error| Error::preparing(error, bytes)))?;
        // The name must be durable before a batch goes into the file. Syncing a file does not sync
        // its directory entry, so a power cut could otherwise take acknowledged batches.
        let synced = self.dir.sync();
        self.poison_on_io_error("naming a segment", synced)?;
        let file = spare.file;
        self.prepared.push_back(Prepared { number, file });
        Ok(())
    }

    pub fn stats(&self) -> Stats {
        let live: u64 = self.segments.iter().map(|segment| segment.bytes).sum();
        Stats {
            bytes: live + self.prepared.len() as u64 * self.options.segment_bytes,
            segments: self.segments.len(),
            prepared: self.prepared.len(),
            first_segment: self.segments.front().map_or(0, |segment| segment.number),
            last_segment: self.segments.back().map_or(0, |segment| segment.number),
            batch: Batch(self.next_batch - 1),
            synced: Batch(self.synced),
            syncs: self.syncs,
        }
    }

    /// The snapshot mark of `group`, and a lower bound on the bytes of log after that entry.
    pub fn bytes_after_mark(&self, group: GroupId) -> (Index, u64) {
        let (mark, segment) = self.retention.segment_after_mark(group);
        let newest = self.segments.back().map_or(0, |segment| segment.number);
        let whole = segment.and_then(|segment| newest.checked_sub(segment + 1));
        let bytes = |whole| whole * self.options.segment_bytes + self.tail * SECTOR as u64;
        (mark, whole.map_or(0, bytes))
    }

    /// Retires this handle before the directory is opened again, so that the log never has two
    /// writers. Every later call fails.
    pub fn retire(&mut self) {
        let why = || "it is being opened again".to_owned();
        self.poisoned.get_or_insert_with(why);
    }

    /// Why the log is poisoned, if it is.
    pub fn poisoned(&self) -> Option<&str> {
        self.poisoned.as_deref()
    }

    fn encode(&mut self, records: &[Record]) -> Result<(), Error> {
        self.payload.clear();
        // A mark that contradicts the log empties it. Recovery cannot see the contradiction once
        // the old entries are trimmed, so a `Restart` record states it explicitly.
        let restarts = self.retention.marks_that_restart(records);
        for (place, record) in records.iter().enumerate() {
            if let (true, Record::SnapshotMark { group, .. }) = (restarts.contains(&place), record)
            {
                let restart = Record::Restart { group: *group };
                encode(&restart, &mut self.payload)
                    .map_err(|why| Error::Invalid(why.to_string()))?;
            }
            encode(record, &mut self.payload).map_err(|why| Error::Invalid(why.to_string()))?;
        }
        if cfg!(debug_assertions) && self.next_batch.is_multiple_of(ROUND_TRIP_INTERVAL) {
            record::check_round_trip(records, &self.payload);
        }
        Ok(())
    }

    /// Ensures that `sectors` can be written without creating a file. Returns the segment in which
    /// they will begin.
    fn prepare_segments(&mut self, sectors: u64) -> Result<u64, Error> {
        if self.fits(sectors) {
            return Ok(self.segments.back().map_or(0, |segment| segment.number));
        }
        // A batch never straddles two segments. If it does not fit, it starts in a new one, and the
        // rest of the current segment stays unused.
        let each = self.options.segment_bytes / SECTOR as u64;
        let needed = sectors.div_ceil(each);
        while (self.prepared.len() as u64) < needed {
            let made = self.new_spare_job("next")?.run_in_steps(u64::MAX);
            let spare = self.poison_on_error(made)?;
            self.adopt_spare(spare)?;
        }
        Ok(self.prepared.front().map_or(0, |segment| segment.number))
    }

    /// True if the current segment has room for `sectors`.
    fn fits(&self, sectors: u64) -> bool {
        let room = self
            .segments
            .back()
            .map(|segment| segment.bytes / SECTOR as u64);
        room.is_some_and(|room| self.tail + sectors <= room)
    }

    /// Writes the encoded records, for which [`Wal::prepare_segments`] has returned `segment`.
    fn write_payload(&mut self, doing: &str, sectors: u64, segment: u64) -> Result<(), Error> {
        let payload = std::mem::take(&mut self.payload);
        let first_batch = self.next_batch;
        let written = self.write(&payload, sectors);
        self.payload = payload;
        self.poison_on_io_error(doing, written)?;
        // Trimming trusts the retention's record of what each segment holds. If that were wrong, it
        // would delete entries that are still needed.
        assert_eq!(self.segment_of(first_batch), Some(segment));
        Ok(())
    }

    /// Writes the payload as one batch, or as a chain of batches that each fill a segment.
    fn write(&mut self, payload: &[u8], sectors: u64) -> io::Result<()> {
        assert!(self.poisoned.is_none(), "a write follows a failed one");
        assert_eq!(sector::sectors_for(payload.len()) as u64, sectors);
        if self.fits(sectors) {
            return self.write_batch(payload, false);
        }
        let each = usize::try_from(self.options.segment_bytes).map_err(io::Error::other)?;
        let parts = payload.chunks(each / SECTOR * PAYLOAD_MAX);
        let last = parts.len() - 1;
        for (place, part) in parts.enumerate() {
            self.begin_segment(place > 0);
            self.write_batch(part, place < last)?;
        }
        Ok(())
    }

    /// Continues in the next prepared segment.
    fn begin_segment(&mut self, chained: bool) {
        let ready = self.prepared.pop_front();
        let Prepared { number, file } =
            ready.expect("prepare_segments has prepared enough segments");
        // Recovery treats a gap in the numbers as the end of the log.
        assert!(
            self.segments
                .back()
                .is_none_or(|last| last.number + 1 == number)
        );
        self.segments.push_back(Segment {
            number,
            first_batch: self.next_batch,
            chained,
            bytes: self.options.segment_bytes,
            file,
            dirty: false,
        });
        self.tail = 0;
    }

    fn write_batch(&mut self, payload: &[u8], continues: bool) -> io::Result<()> {
        let segment = self.segments.back_mut().expect("begin_segment was called");
        let like = Header {
            segment: segment.number,
            batch: self.next_batch,
            // This is how recovery tells corruption from a torn tail: any sector that survives
            // proves that all batches up to this number were durable.
            synced: self.synced,
            continues,
            index: 0,
            count: 0,
        };
        self.frames.clear();
        sector::frame(payload, like, &mut self.frames);
        // A write past the end would grow the file: the sync would have to flush metadata too, and
        // the disk could fill up in the middle of a batch.
        let start = self.tail * SECTOR as u64;
        let end = start + self.frames.len() as u64;
        assert!(end <= segment.bytes);

        // To write a part of a page that is not cached, the kernel first reads it from the disk.
        // So a batch that enters a page fills the rest of it with blank sectors.
        let page_end = end.next_multiple_of(PAGE_BYTES as u64);
        if page_end - PAGE_BYTES as u64 >= start {
            let padded_len = page_end.min(segment.bytes) - start;
            self.frames.resize(padded_len as usize, 0);
        }

        segment.dirty = true;
        segment.file.write_at(&self.frames, start)?;
        self.tail = end / SECTOR as u64;
        self.next_batch += 1;
        Ok(())
    }

    fn sync_now(&mut self) -> io::Result<()> {
        // After a failed sync the kernel may have dropped the data, and report success now.
        assert!(self.poisoned.is_none());
        // Several segments are dirty if the log has moved on to a new one since the last sync.
        for segment in self.segments.iter_mut().filter(|segment| segment.dirty) {
            segment.file.sync()?;
            segment.dirty = false;
        }
        self.syncs += 1;
        self.synced = self.next_batch - 1;
        // The anchor must list a new segment before the sync is reported. Otherwise the loss of
        // that whole file would go undetected.
        let newest = self.segments.back().map_or(0, |segment| segment.number);
        if newest != self.anchor.claim().newest_segment {
            self.write_anchor()?;
        }
        Ok(())
    }

    /// Writes the current segments and the last synced batch to the anchor.
    fn write_anchor(&mut self) -> io::Result<()> {
        // If the anchor required data that a power cut can still lose, recovery would report a
        // harmless torn tail as corruption.
        assert!(self.segments.iter().all(|segment| !segment.dirty));
        let old = self.anchor.claim();
        let first = self.segments.front();
        assert!(first.is_none_or(|first| first.number >= old.first_segment));
        self.anchor.write(Claim {
            sequence: 0,
            first_segment: first.map_or(old.first_segment, |segment| segment.number),
            first_batch: first.map_or(old.first_batch, |segment| segment.first_batch),
            newest_segment: self.segments.back().map_or(0, |segment| segment.number),
            synced: self.synced,
            newest_bytes: self.segments.back().map_or(0, |segment| segment.bytes),
        })
    }

    /// The number of the next segment to prepare.
    fn next_number(&self) -> u64 {
        let live = self.segments.back().map(|segment| segment.number + 1);
        let ready = self.prepared.back().map(|segment| segment.number + 1);
        let first = self.anchor.claim().first_segment;
        ready.or(live).unwrap_or(first)
    }

    /// The live segment that holds `batch`.
    fn segment_of(&self, batch: u64) -> Option<u64> {
        let mut newest_first = self.segments.iter().rev();
        let segment = newest_first.find(|segment| segment.first_batch <= batch)?;
        Some(segment.number)
    }

    /// Panics if the next `open` would not find the segments as they are recorded in memory.
    /// Everything must be synced.
    fn check_invariants(&self) {
        let claim = self.anchor.claim();
        assert!(claim.synced <= self.synced);
        let live = self.segments.iter().map(|segment| segment.number);
        let numbers = live.chain(self.prepared.iter().map(|segment| segment.number));
        for (expected, number) in (claim.first_segment..).zip(numbers) {
            assert_eq!(number, expected, "segments are numbered consecutively");
        }
        assert!(self.segments.iter().all(|segment| !segment.dirty));
        assert!(
            self.segments
                .iter()
                .is_sorted_by(|a, b| a.first_batch < b.first_batch)
        );
        if let Some((first, last)) = self.segments.front().zip(self.segments.back()) {
            assert!(!first.chained, "the log begins in the middle of a chain");
            assert_eq!(first.first_batch, claim.first_batch);
            assert!(
                last.first_batch < self.next_batch,
                "a live segment is empty"
            );
        }
    }

    fn check_not_poisoned(&self) -> Result<(), Error> {
        match &self.poisoned {
            Some(why) => Err(Error::Poisoned { why: why.clone() }),
            None => Ok(()),
        }
    }

    /// Poisons the log if `result` is an error.
    fn poison_on_io_error<T>(&mut self, doing: &str, result: io::Result<T>) -> Result<T, Error> {
        let why = |error: io::Error| Error::Poisoned {
            why: format!("{doing}: {error}"),
        };
        self.poison_on_error(result.map_err(why))
    }

    /// Poisons the log if `result` is [`Error::Poisoned`].
    fn poison_on_error<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Poisoned { why }) = &result {
            self.poisoned = Some(why.clone());
        }
        result
    }
}

/// Renames the directory of an unusable log, so that a new log can be created at `path`. Returns
/// the new path. Nothing is deleted.
pub fn quarantine(path: &Path) -> Result<PathBuf, Error> {
    disk::quarantine(path).map_err(|source| Error::Open {
        doing: format!("renaming {}", path.display()),
        source,
    })
}
