//! Segment files of one stream partition: record batches as the clients sent them, with an index.
//!
//! # Place in the system
//!
//! The truth is the log of the partition's Raft group. Committed batches are appended here, without
//! a sync. From time to time the owner calls [`StreamLog::sync`], then saves its own state with the
//! offsets that the log had, and only then trims the Raft log. After a crash it passes these
//! offsets to [`StreamLog::open`], which removes everything after them, and appends the rest again
//! from the Raft log. So no recovery has to guess where a valid end is: what was not synced does
//! not count, whatever the disk made of it, and what was synced must be there.
//!
//! # Guarantees
//!
//! - After `sync`, `open` with the same offsets returns the same batches, or [`Error::Damaged`].
//! - Each batch is checked before it is written and when it is read. A corrupt batch is never
//!   returned. [`StreamLog::scrub`] checks whole segments, also the fields that a batch's own
//!   checksum does not cover.
//! - The offsets of batches have no gaps. Where compaction has removed all records, there is an
//!   empty batch.
//!
//! The format is described in `docs/internals/formats/stream-log-v1.md`.
//!
//! # Reading order
//!
//! `batch` and `records` (the format of clients) with `compression` and `validation`, `index`,
//! `segment`, `disk`, this file, `scrub`, `compaction` with `replacement`, `object` (a segment in
//! remote storage).

pub mod batch;
pub mod compaction;
mod compression;
mod disk;
mod index;
pub mod object;
pub mod records;
mod replacement;
mod scrub;
mod segment;
pub mod validation;

#[cfg(test)]
mod tests;

pub use replacement::Replacement;
pub use scrub::Scrubbed;

use base::disk_error::is_resource_exhausted;
use batch::BatchError;
use bytes::Bytes;
use disk::{Dir, TEMPORARY_SUFFIX};
use index::Index;
use segment::{INDEX_SUFFIX, LOG_SUFFIX, Segment, base_of, index_name, log_name, read_index};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;

/// A read gives up after this many bytes of empty batches, and returns them. Each stands for a
/// segment, so this is a terabyte before compaction.
const EMPTY_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// A segment ends before it becomes longer than this, bytes. A single append may be longer.
    pub segment_bytes: u64,
}

/// What a partition keeps. `None` means without limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub age_ms: Option<i64>,
    /// Bytes of all segments.
    pub bytes: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Data that was durable is missing or changed: copy the partition from another replica.
    #[error("segment file {file} is corrupt at byte {position}: {detail}")]
    Damaged {
        file: String,
        position: u64,
        detail: String,
    },
    #[error("offset {offset} is out of range: the partition has {start} to {end}")]
    OutOfRange { offset: i64, start: i64, end: i64 },
    /// The batch is invalid, and nothing was written.
    #[error("invalid batch: {0}")]
    Invalid(#[from] BatchError),
    /// No space, file descriptor or memory. Nothing was written; retry later.
    #[error("no space for stream data: {0}")]
    Full(io::Error),
    /// The state of the files is uncertain: stop using the partition, and open it again.
    #[error("{doing}: {source}")]
    Io {
        doing: &'static str,
        source: io::Error,
    },
}

impl Error {
    fn io(doing: &'static str, source: io::Error) -> Error {
        if is_resource_exhausted(&source) {
            Error::Full(source)
        } else {
            Error::Io { doing, source }
        }
    }

    /// A failed sync is final, also without space: the system may have dropped what was not
    /// written, and the next sync would succeed without it.
    fn sync(source: io::Error) -> Error {
        Error::Io {
            doing: "syncing a segment",
            source,
        }
    }
}

/// What is always known of a segment.
#[derive(Debug)]
struct Known {
    base: i64,
    /// The offset after the last record.
    next: i64,
    bytes: u64,
    max_time: i64,
    /// CRC-32C of all bytes.
    checksum: u32,
    /// True if something was not synced.
    dirty: bool,
    /// Open if it is the last segment, dirty, or the one that was read last.
    open: Option<Segment>,
}

impl Known {
    /// A segment that is synced, and not open.
    fn closed(index: &Index) -> Known {
        Known {
            base: index.base,
            next: index.next,
            bytes: index.bytes,
            max_time: index.max_time,
            checksum: index.checksum,
            dirty: false,
            open: None,
        }
    }

    fn opened(segment: Segment) -> Known {
        let mut known = Known::closed(&segment.index);
        (known.dirty, known.open) = (!segment.is_indexed, Some(segment));
        known
    }
}

/// The segments of a partition. It has one owner, and every call blocks on the disk.
#[derive(Debug)]
pub struct StreamLog {
    dir: Dir,
    options: Options,
    /// Oldest first, at least one. The last one is written to.
    segments: VecDeque<Known>,
    /// Offsets before this one are not served any more.
    start: i64,
    /// First offset of the closed segment that was read last.
    read_last: Option<i64>,
    /// Appended since the last sync or [`StreamLog::write_back`].
    cached_bytes: usize,
    scrubbing: scrub::Cursor,
    /// The offsets of a compacted segment whose file does not have its final name yet.
    swap: Option<Range<i64>>,
}

impl StreamLog {
    /// Opens the log in `path`, or creates one. It must have the offsets of `durable`, which were
    /// the log's at a [`StreamLog::sync`]. Everything after them is removed.
    pub fn open(path: &Path, options: Options, durable: Range<i64>) -> Result<StreamLog, Error> {
        let reading = |source| Error::io("opening the directory of a partition", source);
        let dir = Dir::open_or_create(path).map_err(reading)?;
        replacement::complete_all(&dir)?;
        let names = dir.names().map_err(reading)?;
        let mut bases: Vec<i64> = names
            .iter()
            .filter_map(|name| base_of(name, LOG_SUFFIX))
            .collect();
        bases.retain(|base| *base <= durable.end);
        // Segments before the first offset are leftovers of a removal.
        let first = bases.partition_point(|base| *base <= durable.start);
        bases.drain(..first.saturating_sub(1));
        let missing = match bases.first() {
            Some(first) => *first > durable.start,
            None => !durable.is_empty(),
        };
        if missing {
            return Err(segment::damaged(durable.start, 0, "the segment is missing"));
        }
        let mut segments = VecDeque::new();
        for (at, base) in bases.iter().enumerate() {
            let next = bases.get(at + 1).copied();
            segments.push_back(open_segment(&dir, *base, next, durable.end)?);
        }
        remove_others(&dir, &names, &bases).map_err(reading)?;
        let mut log = StreamLog {
            dir,
            options,
            segments,
            start: durable.start,
            read_last: None,
            cached_bytes: 0,
            scrubbing: scrub::Cursor::default(),
            swap: None,
        };
        if log.segments.is_empty() {
            log.begin_segment(durable.end)?;
        }
        // The owner appends the entries after its saved state from here on.
        assert_eq!(log.end(), durable.end);
        Ok(log)
    }

    /// The first offset that is served.
    pub fn start(&self) -> i64 {
        self.start
    }

    /// The offset of the next record.
    pub fn end(&self) -> i64 {
        self.last().next
    }

    /// Bytes of all segments.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Bytes of the batches before `offset`. An estimate within its segment.
    pub fn bytes_before(&self, offset: i64) -> u64 {
        let share = |segment: &Known| {
            let part = (offset.clamp(segment.base, segment.next) - segment.base) as u128;
            (u128::from(segment.bytes) * part / (segment.next - segment.base).max(1) as u128) as u64
        };
        self.segments.iter().map(share).sum()
    }

    /// Appends a batch whose base offset is [`StreamLog::end`]. Not durable before
    /// [`StreamLog::sync`].
    pub fn append(&mut self, batch: &[u8]) -> Result<(), Error> {
        batch::check(batch)?;
        self.write(batch)
    }

    /// Like [`StreamLog::append`] for one or more consecutive batches: all or none, with one write
    /// to one segment.
    pub fn append_all(&mut self, batches: &[u8]) -> Result<(), Error> {
        let mut checked_bytes = 0;
        for (_, batch) in batch::split(batches) {
            checked_bytes += batch::check(batch)?.bytes;
        }
        if batches.is_empty() || checked_bytes < batches.len() {
            return Err(BatchError::Incomplete.into());
        }
        self.write(batches)
    }

    fn write(&mut self, batches: &[u8]) -> Result<(), Error> {
        let last = self.last();
        let is_full = last.bytes + batches.len() as u64 > self.options.segment_bytes;
        if last.bytes > 0 && is_full {
            self.begin_segment(self.end())?;
        }
        let last = self.segments.back_mut().expect("there is always a segment");
        let segment = last.open.as_mut().expect("the last segment is open");
        last.dirty = true;
        segment
            .append(batches)
            .map_err(|source| Error::io("writing to a segment", source))?;
        last.next = segment.index.next;
        last.bytes = segment.index.bytes;
        last.max_time = segment.index.max_time;
        last.checksum = segment.index.checksum;
        self.cached_bytes += batches.len();
        Ok(())
    }

    /// Passes appended batches to the disk if they have `bytes_min`, so that [`StreamLog::sync`]
    /// has little left to do. Promises no durability. An error is as final as that of a sync.
    pub fn write_back(&mut self, bytes_min: usize) -> Result<(), Error> {
        if self.cached_bytes < bytes_min {
            return Ok(());
        }
        self.cached_bytes = 0;
        let last = self.last().open.as_ref().expect("the last segment is open");
        last.file.sync_data().map_err(Error::sync)
    }

    /// Whole batches from the one that contains `offset`: at least one, and more while they fit
    /// into `bytes_max`. Nothing at the end of the log. The first batch may begin before `offset`.
    /// Empty batches come with the records after them: some clients fail without any record.
    pub fn read(&mut self, offset: i64, bytes_max: usize) -> Result<Bytes, Error> {
        let (start, end) = (self.start, self.end());
        if offset < start || offset > end {
            return Err(Error::OutOfRange { offset, start, end });
        }
        if offset == end {
            return Ok(Bytes::new());
        }
        let mut last = self.read_segment(offset, bytes_max)?;
        let mut empty = Vec::new();
        while empty.len() < EMPTY_BYTES_MAX
            && batch::count_records(&last) == 0
            && let Some((_, next)) = batch::before(&last, end).filter(|(_, next)| *next < end)
        {
            empty.extend_from_slice(&last);
            last = self.read_segment(next, bytes_max.saturating_sub(empty.len()))?;
        }
        if empty.is_empty() {
            Ok(last)
        } else {
            Ok([&empty[..], &last].concat().into())
        }
    }

    /// Batches of the segment that has `offset`.
    fn read_segment(&mut self, offset: i64, bytes_max: usize) -> Result<Bytes, Error> {
        let at = self.position_of(offset);
        debug_assert!((self.segments[at].base..self.segments[at].next).contains(&offset));
        self.use_segment(at)?.read(offset, bytes_max)
    }

    /// Offset and timestamp of the first record that is not older than `time_ms`.
    pub fn find_time(&mut self, time_ms: i64) -> Result<Option<(i64, i64)>, Error> {
        self.find_time_from(self.start, time_ms)
    }

    /// The same among the records from `offset` on.
    pub fn find_time_from(
        &mut self,
        offset: i64,
        time_ms: i64,
    ) -> Result<Option<(i64, i64)>, Error> {
        let offset = offset.max(self.start);
        for at in self.position_of(offset)..self.segments.len() {
            if self.segments[at].max_time >= time_ms
                && let Some(found) = self.use_segment(at)?.find_time(offset, time_ms)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The offsets of each segment with batches, and its latest timestamp.
    pub fn latest_times(&self) -> Vec<(Range<i64>, i64)> {
        let filled = self.segments.iter().filter(|segment| segment.bytes > 0);
        filled
            .map(|segment| (segment.base..segment.next, segment.max_time))
            .collect()
    }

    /// The offsets of the segment that is written to.
    pub fn active(&self) -> Range<i64> {
        self.last().base..self.end()
    }

    pub fn set_options(&mut self, options: Options) {
        self.options = options;
    }

    /// Begins a new segment if the last one has records before `offset`. Compaction changes only
    /// closed segments.
    pub fn close_before(&mut self, offset: i64) -> Result<(), Error> {
        if self.last().bytes > 0 && self.last().base < offset {
            self.begin_segment(self.end())
        } else {
            Ok(())
        }
    }

    /// Makes everything so far durable.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.complete_swap()?;
        let writing = |source| Error::io("writing an index", source);
        let mut changed = false;
        for known in self.segments.iter_mut().filter(|segment| segment.dirty) {
            let segment = known.open.as_ref().expect("a dirty segment is open");
            segment.file.sync().map_err(Error::sync)?;
            let index = segment.index.encode();
            self.dir
                .replace(&index_name(known.base), &index)
                .map_err(writing)?;
            changed = true;
        }
        if !changed {
            return Ok(());
        }
        self.dir.sync().map_err(Error::sync)?;
        self.cached_bytes = 0;
        let last = self.segments.len() - 1;
        for (at, segment) in self.segments.iter_mut().enumerate() {
            segment.dirty = false;
            if at != last && self.read_last != Some(segment.base) {
                segment.open = None;
            }
        }
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        Ok(())
    }

    /// The first offset that `retention` keeps.
    pub fn retained_from(&self, retention: Retention, now_ms: i64) -> i64 {
        let mut excess = match retention.bytes {
            Some(bytes) => self.bytes().saturating_sub(bytes),
            None => 0,
        };
        let mut from = self.start;
        for (at, segment) in self.segments.iter().enumerate() {
            let is_last = at + 1 == self.segments.len();
            let is_old = retention
                .age_ms
                .is_some_and(|age| segment.max_time < now_ms.saturating_sub(age));
            // By size, the last segment stays.
            let is_excess = !is_last && excess >= segment.bytes;
            if segment.bytes == 0 || !(is_old || is_excess || segment.next <= self.start) {
                break;
            }
            excess = excess.saturating_sub(segment.bytes);
            from = from.max(segment.next);
        }
        debug_assert!((self.start..=self.end()).contains(&from));
        from
    }

    /// Stops serving offsets before `start`. Their files remain until
    /// [`StreamLog::remove_old_segments`].
    pub fn advance_start(&mut self, start: i64) -> Result<(), Error> {
        let end = self.end();
        self.start = self.start.max(start.min(end));
        if self.start == end && self.last().bytes > 0 {
            self.begin_segment(end)?;
        }
        Ok(())
    }

    /// Removes segments before the log's start. The owner has durably recorded the start.
    pub fn remove_old_segments(&mut self) -> Result<(), Error> {
        self.complete_swap()?;
        let removing = |source| Error::io("removing a segment", source);
        while self.segments.len() > 1 && self.segments[0].next <= self.start {
            let base = self.segments[0].base;
            self.dir.remove(&log_name(base)).map_err(removing)?;
            self.dir.remove(&index_name(base)).map_err(removing)?;
            self.segments.pop_front();
        }
        debug_assert!(
            self.segments[0].base <= self.start,
            "served records were removed"
        );
        Ok(())
    }

    /// Position of the segment that has `offset`; the number of segments if none has it yet.
    fn position_of(&self, offset: i64) -> usize {
        self.segments.partition_point(|known| known.next <= offset)
    }

    fn last(&self) -> &Known {
        self.segments.back().expect("there is always a segment")
    }

    /// Panics if the segments have a gap, or if a sync or an append would lack an open file.
    fn check_invariants(&self) {
        assert!(self.segments.iter().is_sorted_by(|a, b| a.next == b.base));
        assert!(self.segments[0].base <= self.start && self.start <= self.end());
        assert!(
            self.segments
                .iter()
                .all(|known| !known.dirty || known.open.is_some())
        );
        let last = self.last();
        let index = &last.open.as_ref().expect("the last segment is open").index;
        assert_eq!(
            (last.next, last.bytes, last.checksum),
            (index.next, index.bytes, index.checksum)
        );
    }

    fn begin_segment(&mut self, base: i64) -> Result<(), Error> {
        // A segment with the base of the last one would overwrite its file.
        debug_assert!(
            self.segments
                .back()
                .is_none_or(|last| last.base < base && last.next == base)
        );
        let segment = Segment::create(&self.dir, base)
            .map_err(|source| Error::io("creating a segment", source))?;
        self.segments.push_back(Known::opened(segment));
        Ok(())
    }

    /// Opens the segment at a position, and closes the one that was read before.
    fn use_segment(&mut self, at: usize) -> Result<&Segment, Error> {
        if self.segments[at].open.is_none() {
            let last = self.segments.len() - 1;
            let before = self.read_last.take();
            for (at, segment) in self.segments.iter_mut().enumerate() {
                if before == Some(segment.base) && !segment.dirty && at != last {
                    segment.open = None;
                }
            }
            let segment = &mut self.segments[at];
            segment.open = Some(Segment::open(&self.dir, segment.base, segment.next)?);
            self.read_last = Some(segment.base);
        }
        let open = self.segments[at].open.as_ref();
        Ok(open.expect("the segment was opened"))
    }
}

/// Opens a segment that ends where the next one begins, or at the end of the log.
fn open_segment(dir: &Dir, base: i64, next: Option<i64>, end: i64) -> Result<Known, Error> {
    if let Some(next) = next {
        return match read_index(dir, base)? {
            Some(index) if index.next == next => Ok(Known::closed(&index)),
            _ => Segment::open(dir, base, next).map(Known::opened),
        };
    }
    let segment = Segment::open(dir, base, end)?;
    // What follows was never durable, and is written again.
    segment
        .file
        .set_len(segment.index.bytes)
        .map_err(|source| Error::io("truncating a segment", source))?;
    Ok(Known::opened(segment))
}

/// Removes unfinished files, and the files of segments that are not in `used`, durably.
fn remove_others(dir: &Dir, names: &[String], used: &[i64]) -> io::Result<()> {
    let is_other = |name: &&String| {
        let base = base_of(name, LOG_SUFFIX).or_else(|| base_of(name, INDEX_SUFFIX));
        let is_unused = base.is_some_and(|base| used.binary_search(&base).is_err());
        is_unused || name.ends_with(TEMPORARY_SUFFIX)
    };
    let others: Vec<&String> = names.iter().filter(is_other).collect();
    for name in &others {
        dir.remove(name)?;
    }
    if others.is_empty() {
        Ok(())
    } else {
        dir.sync()
    }
}
