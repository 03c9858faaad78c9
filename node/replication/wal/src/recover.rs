//! Opens a log: replays it, checks it, and repairs its end.
//!
//! Nothing is written before the log is known to be intact. Then, in this order:
//! 1. A torn tail is overwritten with zeros.
//! 2. Batches that are not proven to be synced are written again, unchanged. A failed sync may have
//!    left them in memory only, and the next sync would not report that.
//! 3. Both are synced.
//! 4. The anchor is written.
//! 5. Trimmed segments are removed. Until step 4, their trim may have been in memory only.
//!
//! A crash at any point leaves a log that opens with the same contents.

use super::anchor::Anchor;
use super::disk::{Dir, FileHandle};
use super::record::{self, Genesis, HardState, Record, SnapshotMark};
use super::retention::{Effect, Retention};
use super::scan::{BatchLocation, Position, Scan, scan};
use super::sector::{SECTOR, Sector, classify};
use super::segment::{self, Prepared, Segment, TEMPORARY_SUFFIX};
use super::tail::{SkippedEntry, Tail};
use super::{CorruptLog, Corruption, Error, Options, RecoveryStatus, Wal};
use base::types::{GroupId, Index};
use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::io;
use std::path::Path;

/// The contents of the log for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLog {
    /// Newest hard state; `None` if the group has none yet.
    pub hard_state: Option<HardState>,
    /// Newest snapshot mark. A snapshot file with this index and term must exist.
    pub snapshot: Option<SnapshotMark>,
    /// Entries, consecutive. The first index is at most one above the mark, unless there are
    /// [`Recovered::skipped`] ones.
    pub entries: Vec<record::Entry>,
}

/// The contents of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// Identity of the data directory; `None` for a new one.
    pub genesis: Option<Genesis>,
    /// All groups that were ever written, except those that were removed.
    pub groups: BTreeMap<GroupId, GroupLog>,
    /// After [`Wal::open_with_tail`], the entries of its group right before those in `groups`.
    pub skipped: Vec<SkippedEntry>,
    /// `Clean` or `TornTail`. A corrupt log is reported as [`Error::Corrupt`].
    pub verdict: RecoveryStatus,
    /// Number of live segments.
    pub segments: usize,
    /// Bytes of the live segment files.
    pub bytes: u64,
}

/// Rebuilds the log of each group by replaying the records in order.
#[derive(Debug, Default)]
pub(super) struct Replay {
    pub(super) retention: Retention,
    pub(super) genesis: Option<Genesis>,
    pub(super) groups: BTreeMap<GroupId, GroupLog>,
}

impl Replay {
    pub(super) fn apply(&mut self, batch: BatchLocation, record: Record) -> Result<(), String> {
        // The writer uses the same retention code to decide what a record truncates, so replay
        // cannot disagree with it.
        let effect = self.retention.apply(&record, batch.place.segment)?;
        match record {
            Record::Genesis(genesis) => self.genesis = Some(genesis),
            Record::Entries { group, entries } => {
                self.groups.entry(group).or_default().take(effect, entries);
            }
            Record::HardState { group, state } => {
                self.groups.entry(group).or_default().hard_state = Some(state);
            }
            Record::SnapshotMark { group, mark } => {
                let group = self.groups.entry(group).or_default();
                group.snapshot = Some(mark);
                group.take(effect, Vec::new());
            }
            Record::Restart { group } => {
                let group = self.groups.entry(group).or_default();
                group.take(effect, Vec::new());
            }
            Record::Removal { group } => drop(self.groups.remove(&group)),
            Record::Note(_) => {}
        }
        Ok(())
    }

    /// Panics if the entries that the caller gets end somewhere else than where the writer will
    /// continue the group's log.
    fn check_invariants(&self) {
        for (group, log) in &self.groups {
            let ranges = self.retention.locate(*group, Index(0), Index(u64::MAX));
            let end = ranges.last().map(|range| (range.last, range.term));
            assert_eq!(
                log.entries.last().map(|last| (last.index.0, last.term)),
                end
            );
        }
    }
}

impl GroupLog {
    /// Applies a record's effect, then appends its entries. The files are append-only, so entries
    /// that Raft has overwritten are still in them and are dropped here.
    fn take(&mut self, effect: Effect, mut entries: Vec<record::Entry>) {
        match effect {
            Effect::Unchanged => {}
            Effect::Cleared => self.entries.clear(),
            Effect::TruncatedFrom(index) => {
                let keep = self.entries.partition_point(|entry| entry.index < index);
                self.entries.truncate(keep);
            }
        }
        self.entries.append(&mut entries);
    }
}

impl Wal {
    /// Opens the log in `path`, or creates one. A corrupt log is left unchanged and reported as
    /// [`Error::Corrupt`]. No [`Wal`] exists for it, so nothing can be written to it.
    pub fn open(path: &Path, options: Options) -> Result<(Wal, Recovered), Error> {
        Wal::open_with_tail(path, options, GroupId(0), u64::MAX)
    }

    /// Like [`Wal::open`], for a log that may not fit into memory. Of `group` it returns only the
    /// last entries: at least `tail_bytes`, and about twice as many at most. All are checked.
    pub fn open_with_tail(
        path: &Path,
        options: Options,
        group: GroupId,
        tail_bytes: u64,
    ) -> Result<(Wal, Recovered), Error> {
        options.validate()?;
        let dir = Dir::open_or_create(path).map_err(Error::reading("the log's directory"))?;
        let mut replay = Replay::default();
        let mut tail = Tail::new(group, tail_bytes);
        let found = scan(&dir, &mut |batch, record| {
            let added = tail.bytes_of(&record);
            replay.apply(batch, record)?;
            tail.update(added, &mut replay.groups);
            Ok(())
        })?;
        let found = check_corruption(found, &mut replay)?;
        if cfg!(debug_assertions) {
            replay.check_invariants();
        }
        let wal = repair(dir, options, &found, replay.retention).map_err(Error::repairing)?;
        let recovered = Recovered {
            genesis: replay.genesis,
            groups: replay.groups,
            skipped: tail.into_skipped(),
            verdict: found.verdict,
            segments: wal.segments.len(),
            bytes: wal.segments.iter().map(|segment| segment.bytes).sum(),
        };
        Ok((wal, recovered))
    }
}

/// Passes an intact log through, and turns a corrupt one into an error that holds what is readable.
fn check_corruption(found: Scan, replay: &mut Replay) -> Result<Scan, Error> {
    let damage = match &found.verdict {
        RecoveryStatus::Corrupt(damage) => damage.clone(),
        // Every batch can be intact while a group still lacks entries that it needs.
        _ => match replay.retention.check_gaps() {
            Ok(()) => return Ok(found),
            Err(detail) => Corruption {
                segment: found.end.segment,
                offset: found.end.offset(),
                detail,
            },
        },
    };
    let genesis = replay.genesis.take();
    let groups = std::mem::take(&mut replay.groups);
    Err(Error::Corrupt(Box::new(CorruptLog {
        damage,
        genesis,
        groups,
    })))
}

fn repair(dir: Dir, options: Options, found: &Scan, live: Retention) -> io::Result<Wal> {
    // A corrupt log is evidence, and a repair would make it look intact.
    assert!(!matches!(found.verdict, RecoveryStatus::Corrupt(_)));
    repair_files(&dir, found)?;
    let anchor = match found.claim {
        Some(claim) => Anchor::open(&dir, claim)?,
        None => Anchor::create(&dir)?,
    };
    let first = anchor.claim().first_segment;
    let segments = open_segments(&dir, found)?;
    let next = segments.back().map_or(first, |segment| segment.number + 1);
    remove_unfinished(&dir)?;
    let prepared = open_prepared(&dir, found, next, options.segment_bytes)?;
    dir.sync()?;
    let mut wal = Wal {
        dir,
        options,
        tail: if segments.is_empty() {
            0
        } else {
            found.end.sector
        },
        segments,
        prepared,
        next_batch: found.last_batch.max(anchor.claim().first_batch - 1) + 1,
        // True because `repair_files` has just rewritten and synced every unproven batch.
        synced: found.last_batch,
        anchor,
        retention: live,
        payload: Vec::new(),
        frames: Vec::new(),
        poisoned: None,
        syncs: 0,
        spare_jobs: 0,
    };
    // Twice, so that both slots are new and valid, whatever they were before.
    wal.write_anchor()?;
    wal.write_anchor()?;
    // Last, because a durable anchor that still required these files would make their absence look
    // like corruption.
    remove_trimmed(&wal.dir, found, first)?;
    Ok(wal)
}

/// Overwrites the sectors in `to_clear` with zeros, writes unproven batches again, and syncs both.
pub(super) fn repair_files(dir: &Dir, found: &Scan) -> io::Result<()> {
    let mut files: BTreeMap<u64, FileHandle> = BTreeMap::new();
    let mut to_clear = found.to_clear.clone();
    to_clear.sort_unstable();
    // Write adjacent sectors together: an unreadable page can only be written as a whole.
    let behind = |position: &Position, next: &Position| {
        (position.segment, position.sector + 1) == (next.segment, next.sector)
    };
    for row in to_clear.chunk_by(behind) {
        let zeros = vec![0; row.len() * SECTOR];
        handle(dir, &mut files, row[0])?.write_at(&zeros, row[0].offset())?;
    }
    // Reading a batch does not prove that it is durable: it may have come from the page cache.
    // After a failed sync the kernel can mark such pages clean, so another sync would skip them.
    // Writing them again makes them dirty.
    let mut bytes = Vec::new();
    for batch in &found.maybe_unsynced {
        bytes.clear();
        bytes.resize(batch.count as usize * SECTOR, 0);
        let file = handle(dir, &mut files, batch.place)?;
        file.read_at(&mut bytes, batch.place.offset())?;
        // The kernel may have evicted such a page since the scan, and returned the old contents
        // from the disk. The batch was already replayed, so the whole `open` must be repeated.
        if !is_batch(&bytes, batch) {
            return Err(io::Error::other(format!(
                "batch {} changed while the log was opened: start again",
                batch.batch
            )));
        }
        file.write_at(&bytes, batch.place.offset())?;
    }
    files.values().try_for_each(FileHandle::sync)
}

/// Whether all sectors in `bytes` belong to `batch`.
fn is_batch(bytes: &[u8], batch: &BatchLocation) -> bool {
    let expected = (batch.place.segment, batch.batch);
    bytes.as_chunks::<SECTOR>().0.iter().all(|sector| {
        matches!(classify(sector), Sector::Valid(header, _) if (header.segment, header.batch) == expected)
    })
}

/// The open file of the segment of `place`.
fn handle<'a>(
    dir: &Dir,
    files: &'a mut BTreeMap<u64, FileHandle>,
    place: Position,
) -> io::Result<&'a FileHandle> {
    match files.entry(place.segment) {
        Entry::Occupied(open) => Ok(open.into_mut()),
        Entry::Vacant(vacant) => Ok(vacant.insert(open_segment(dir, place.segment)?)),
    }
}

fn open_segment(dir: &Dir, number: u64) -> io::Result<FileHandle> {
    let file = dir.file(&segment::name(number), true)?;
    file.ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn open_segments(dir: &Dir, found: &Scan) -> io::Result<VecDeque<Segment>> {
    let open = |(number, scanned): (&u64, &super::scan::ScannedSegment)| {
        Ok(Segment {
            number: *number,
            first_batch: scanned.first_batch,
            chained: scanned.chained,
            bytes: scanned.bytes,
            file: open_segment(dir, *number)?,
            dirty: false,
        })
    };
    found.segments.iter().map(open).collect()
}

/// Removes the files of segments before `first`.
fn remove_trimmed(dir: &Dir, found: &Scan, first: u64) -> io::Result<()> {
    assert!(found.segments.keys().all(|live| *live >= first));
    let trimmed = &found.files[..found.files.partition_point(|number| *number < first)];
    for number in trimmed {
        dir.remove(&segment::name(*number))?;
    }
    match trimmed {
        [] => Ok(()),
        _ => dir.sync(),
    }
}

/// Removes temporary files, such as a spare segment that a crash interrupted.
fn remove_unfinished(dir: &Dir) -> io::Result<()> {
    for name in dir
        .names()?
        .iter()
        .filter(|name| name.ends_with(TEMPORARY_SUFFIX))
    {
        dir.remove(name)?;
    }
    Ok(())
}

/// Opens the prepared segments after the last live one and removes unusable ones.
fn open_prepared(
    dir: &Dir,
    found: &Scan,
    mut next: u64,
    segment_bytes: u64,
) -> io::Result<VecDeque<Prepared>> {
    let mut prepared = VecDeque::new();
    let newer = found.files.iter().copied().filter(|number| *number >= next);
    for number in Vec::from_iter(newer) {
        let file = open_segment(dir, number)?;
        // The writer needs consecutive numbers and the configured size. These files hold no
        // accepted batch, so removing one loses nothing.
        if number == next && file.len()? == segment_bytes {
            prepared.push_back(Prepared { number, file });
            next += 1;
        } else {
            dir.remove(&segment::name(number))?;
        }
    }
    Ok(prepared)
}
