//! Replaces consecutive segments by one, so that a crash leaves the old ones or the new one.
//!
//! The new segment is written as `compacted.tmp` and synced. Its rename to `FIRST-NEXT.swap` is the
//! point of no return: [`complete`] does the remaining steps, also after a crash.

use crate::batch::{self, Header};
use crate::disk::{Dir, FileHandle};
use crate::index::Index;
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, Segment, base_of, log_name};
use crate::{Error, Known, StreamLog};
use std::io;
use std::ops::Range;

const TEMPORARY_NAME: &str = "compacted.tmp";
const SWAP_SUFFIX: &str = ".swap";
/// Batches are collected up to this length before they are written, bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// A segment that is being written, for the place of others.
#[derive(Debug)]
pub(crate) struct Writer {
    file: FileHandle,
    index: Index,
    /// The last batches of `index`, which are not in the file yet.
    buffer: Vec<u8>,
    /// The offset after the last batch that was left out.
    skipped_end: i64,
    /// The leader epoch of that batch.
    skipped_epoch: i32,
}

/// A complete and durable segment for [`StreamLog::replace`].
#[derive(Debug)]
pub struct Replacement(Segment);

impl Writer {
    pub(crate) fn create(dir: &Dir, base: i64) -> Result<Writer, Error> {
        Ok(Writer {
            file: dir.create(TEMPORARY_NAME).map_err(not_written)?,
            index: Index::new(base),
            buffer: Vec::new(),
            skipped_end: base,
            skipped_epoch: 0,
        })
    }

    /// Leaves out the next batch.
    pub(crate) fn skip(&mut self, header: &Header) {
        self.skipped_end = header.next_offset();
        self.skipped_epoch = header.leader_epoch;
    }

    /// Adds the next batch.
    pub(crate) fn append(&mut self, batch: &[u8]) -> Result<(), Error> {
        self.fill_gap()?;
        self.add(batch)?;
        if self.buffer.len() < BUFFER_BYTES {
            Ok(())
        } else {
            self.flush()
        }
    }

    pub(crate) fn finish(mut self) -> Result<Replacement, Error> {
        self.fill_gap()?;
        self.flush()?;
        debug_assert!(self.buffer.is_empty() && self.index.next >= self.skipped_end);
        self.file.sync().map_err(not_written)?;
        Ok(Replacement(Segment {
            file: self.file,
            index: self.index,
            is_indexed: false,
        }))
    }

    /// Adds an empty batch for those that were left out.
    fn fill_gap(&mut self) -> Result<(), Error> {
        let (end, leader_epoch) = (self.skipped_end, self.skipped_epoch);
        while self.index.next < end {
            let count = i32::try_from(end - self.index.next).unwrap_or(i32::MAX);
            self.add(&batch::empty(self.index.next, count - 1, leader_epoch))?;
        }
        Ok(())
    }

    fn add(&mut self, batch: &[u8]) -> Result<(), Error> {
        self.index.add(&batch::check(batch)?, batch);
        self.buffer.extend_from_slice(batch);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Error> {
        let position = self.index.bytes - self.buffer.len() as u64;
        let written = self.file.write_at(&self.buffer, position);
        self.buffer.clear();
        written.map_err(not_written)
    }
}

fn not_written(source: io::Error) -> Error {
    Error::io("writing a compacted segment", source)
}

impl StreamLog {
    /// Puts a compacted segment in the place of those with its offsets. Its index is written by the
    /// next [`StreamLog::sync`]. After [`Error::Io`] the log must be opened again; after other
    /// errors nothing has changed.
    pub fn replace(&mut self, Replacement(segment): Replacement) -> Result<(), Error> {
        let offsets = segment.index.base..segment.index.next;
        self.check_kept(offsets.start)?;
        let position = |base| {
            self.segments
                .iter()
                .position(|segment| segment.base == base)
        };
        let places = position(offsets.start).zip(position(offsets.end));
        let (first, after) = places.expect("a replacement has the offsets of closed segments");
        self.complete_swap()?;
        let renamed = self.dir.rename(TEMPORARY_NAME, &swap_name(&offsets));
        renamed.map_err(not_replaced)?;
        self.segments.drain(first..after);
        self.segments.insert(first, Known::opened(segment));
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        self.scrubbing.on_replaced(&offsets);
        debug_assert!(self.swap.is_none(), "an earlier swap would stay incomplete");
        self.swap = Some(offsets);
        match self.complete_swap() {
            // The new segment is durable and open. The next sync gives it its name.
            Err(Error::Full(_)) => Ok(()),
            result => result,
        }
    }

    pub(crate) fn complete_swap(&mut self) -> Result<(), Error> {
        if let Some(offsets) = &self.swap {
            complete(&self.dir, offsets)?;
        }
        self.swap = None;
        Ok(())
    }

    /// Removes the file of a replacement that will not be used.
    pub fn discard_replacement(&mut self) -> Result<(), Error> {
        self.dir.remove(TEMPORARY_NAME).map_err(not_written)
    }

    /// Fails if retention has removed the segment that begins at `offset`.
    pub(crate) fn check_kept(&self, offset: i64) -> Result<(), Error> {
        let (start, end) = (self.start, self.end());
        if self.segments[0].base <= offset {
            Ok(())
        } else {
            Err(Error::OutOfRange { offset, start, end })
        }
    }
}

/// Completes the replacement that a crash has interrupted.
pub(crate) fn complete_all(dir: &Dir) -> Result<(), Error> {
    let names = dir.names().map_err(not_replaced)?;
    let mut swaps = names.iter().filter_map(|name| offsets_of(name));
    swaps.try_for_each(|offsets| complete(dir, &offsets))
}

/// Each step is durable before the next one begins. Can be repeated after [`Error::Full`].
fn complete(dir: &Dir, offsets: &Range<i64>) -> Result<(), Error> {
    dir.sync().map_err(Error::sync)?;
    for name in dir.names().map_err(not_replaced)? {
        let base = base_of(&name, LOG_SUFFIX).or_else(|| base_of(&name, INDEX_SUFFIX));
        if base.is_some_and(|base| offsets.contains(&base)) {
            dir.remove(&name).map_err(not_replaced)?;
        }
    }
    dir.sync().map_err(Error::sync)?;
    let renamed = dir.rename(&swap_name(offsets), &log_name(offsets.start));
    renamed.map_err(not_replaced)?;
    dir.sync().map_err(Error::sync)
}

fn not_replaced(source: io::Error) -> Error {
    Error::io("replacing segments", source)
}

fn swap_name(offsets: &Range<i64>) -> String {
    format!("{:020}-{:020}{SWAP_SUFFIX}", offsets.start, offsets.end)
}

fn offsets_of(name: &str) -> Option<Range<i64>> {
    let (first, rest) = name.split_once('-')?;
    Some(base_of(first, "")?..base_of(rest, SWAP_SUFFIX)?)
}
