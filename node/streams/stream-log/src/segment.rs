//! One segment: a file of consecutive batches, with its index.

use crate::Error;
use crate::batch::{self, BatchError, HEADER_BYTES, Header};
use crate::disk::{Dir, FileHandle};
use crate::index::{INTERVAL_BYTES, Index};
use crate::records;
use base::disk_error::is_unreadable;
use bytes::Bytes;
use std::io;

pub(crate) const LOG_SUFFIX: &str = ".log";
pub(crate) const INDEX_SUFFIX: &str = ".idx";

pub(crate) fn log_name(base: i64) -> String {
    format!("{base:020}{LOG_SUFFIX}")
}

pub(crate) fn index_name(base: i64) -> String {
    format!("{base:020}{INDEX_SUFFIX}")
}

/// The first offset in a file name with `suffix`.
pub(crate) fn base_of(name: &str, suffix: &str) -> Option<i64> {
    let digits = name.strip_suffix(suffix)?;
    let plain = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| digits.parse().ok()).flatten()
}

/// The file and the index of a segment, in use.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) file: FileHandle,
    pub(crate) index: Index,
    /// True if the index file describes all batches.
    pub(crate) is_indexed: bool,
}

impl Segment {
    /// Creates an empty segment. Its name is durable after the next sync of the directory.
    pub(crate) fn create(dir: &Dir, base: i64) -> io::Result<Segment> {
        // An index of an earlier file with this name would describe other batches.
        dir.remove(&index_name(base))?;
        Ok(Segment {
            file: dir.create(&log_name(base))?,
            index: Index::new(base),
            is_indexed: false,
        })
    }

    /// Opens the segment whose batches end at offset `end`. Reads all batches only if the index is
    /// missing, corrupt or for another end.
    pub(crate) fn open(dir: &Dir, base: i64, end: i64) -> Result<Segment, Error> {
        let doing = |source| Error::io("opening a segment", source);
        let file = dir.open(&log_name(base)).map_err(doing)?;
        let bytes = file.len().map_err(doing)?;
        let index = read_index(dir, base)?;
        if let Some(index) = index.filter(|index| index.next == end && index.bytes <= bytes) {
            return Ok(Segment {
                file,
                index,
                is_indexed: true,
            });
        }
        let mut segment = Segment {
            file,
            index: Index::new(base),
            is_indexed: false,
        };
        while segment.index.next < end {
            let position = segment.index.bytes;
            let (header, batch) = segment.batch_at(position, bytes)?;
            if header.base_offset != segment.index.next || header.next_offset() > end {
                return Err(
                    segment.damaged(position, "the offsets of the batches are not contiguous")
                );
            }
            segment.index.add(&header, &batch);
        }
        Ok(segment)
    }

    /// Writes checked batches after the last one.
    pub(crate) fn append(&mut self, batches: &[u8]) -> io::Result<()> {
        self.file.write_at(batches, self.index.bytes)?;
        for (header, batch) in batch::split(batches) {
            self.index.add(&header, batch);
        }
        Ok(())
    }

    /// Whole batches from the one that contains `offset`, checked: at least one, and more while
    /// they fit into `bytes_max`.
    pub(crate) fn read(&self, offset: i64, bytes_max: usize) -> Result<Bytes, Error> {
        let entry = self.index.before_offset(offset);
        let left = self.index.bytes - entry.position;
        // The batch begins within one interval of the entry.
        let wanted = (bytes_max as u64).saturating_add(INTERVAL_BYTES).min(left);
        let mut chunk = self.read_exact(entry.position, wanted)?;
        let (mut position, mut next) = (entry.position, entry.offset);
        let mut skipped = 0;
        let mut used = 0;
        while position < self.index.bytes {
            let rest = &chunk[skipped + used..];
            let header = match Header::parse(rest) {
                Ok(header) if header.base_offset != next => {
                    return Err(self.damaged(position, "a batch has a wrong offset"));
                }
                Ok(header) if header.bytes <= rest.len() => header,
                Ok(_) | Err(BatchError::Incomplete) if used > 0 => break,
                Ok(_) | Err(BatchError::Incomplete) => {
                    // The first batch is longer than the limit, or begins at the end of the chunk.
                    let (header, batch) = self.batch_at(position, self.index.bytes)?;
                    if header.next_offset() > offset {
                        return Ok(batch.into());
                    }
                    position += header.bytes as u64;
                    next = header.next_offset();
                    let left = self.index.bytes - position;
                    chunk = self.read_exact(position, wanted.min(left))?;
                    skipped = 0;
                    continue;
                }
                Err(error) => return Err(self.damaged(position, error)),
            };
            position += header.bytes as u64;
            next = header.next_offset();
            if next <= offset {
                skipped += header.bytes;
                continue;
            }
            if used > 0 && used + header.bytes > bytes_max {
                break;
            }
            if let Err(error) = batch::check(&rest[..header.bytes]) {
                return Err(self.damaged(position - header.bytes as u64, error));
            }
            used += header.bytes;
        }
        Ok(Bytes::from(chunk).slice(skipped..skipped + used))
    }

    /// Offset and timestamp of the first record from `offset` on that is not older than `time_ms`.
    pub(crate) fn find_time(&self, offset: i64, time_ms: i64) -> Result<Option<(i64, i64)>, Error> {
        let by_time = self.index.before_time(time_ms).position;
        let mut position = by_time.max(self.index.before_offset(offset).position);
        while position < self.index.bytes {
            let head = self.read_exact(position, HEADER_BYTES as u64)?;
            let header = Header::parse(&head).map_err(|error| self.damaged(position, error))?;
            if header.max_timestamp >= time_ms && header.next_offset() > offset {
                let (_, batch) = self.batch_at(position, self.index.bytes)?;
                if let Some(found) = records::first_since(&batch, offset, time_ms) {
                    return Ok(Some(found));
                }
            }
            position += header.bytes as u64;
        }
        Ok(None)
    }

    /// The checked batch at `position` of a file that is used up to `end`.
    fn batch_at(&self, position: u64, end: u64) -> Result<(Header, Vec<u8>), Error> {
        let left = end.saturating_sub(position);
        if left < HEADER_BYTES as u64 {
            return Err(self.damaged(position, "the segment is truncated"));
        }
        let head = self.read_exact(position, HEADER_BYTES as u64)?;
        let header = Header::parse(&head).map_err(|error| self.damaged(position, error))?;
        if header.bytes as u64 > left {
            return Err(self.damaged(position, "a batch is longer than the segment"));
        }
        let batch = self.read_exact(position, header.bytes as u64)?;
        batch::check(&batch).map_err(|error| self.damaged(position, error))?;
        Ok((header, batch))
    }

    fn read_exact(&self, position: u64, bytes: u64) -> Result<Vec<u8>, Error> {
        read_exact(&self.file, self.index.base, position, bytes)
    }

    fn damaged(&self, position: u64, detail: impl ToString) -> Error {
        damaged(self.index.base, position, detail)
    }
}

/// Reads bytes that the file of the segment `base` must have.
pub(crate) fn read_exact(
    file: &FileHandle,
    base: i64,
    position: u64,
    bytes: u64,
) -> Result<Vec<u8>, Error> {
    let bytes = usize::try_from(bytes).map_err(|error| damaged(base, position, error))?;
    file.read_at(bytes, position).map_err(|source| {
        let lost = source.kind() == io::ErrorKind::UnexpectedEof || is_unreadable(&source);
        if lost {
            damaged(base, position, source)
        } else {
            Error::io("reading a segment", source)
        }
    })
}

pub(crate) fn damaged(base: i64, position: u64, detail: impl ToString) -> Error {
    Error::Damaged {
        file: log_name(base),
        position,
        detail: detail.to_string(),
    }
}

/// Compares the checksum of all bytes of the segment `base` with the one in its index.
pub(crate) fn compare_checksums(base: i64, found: u32, expected: u32) -> Result<(), Error> {
    if found != expected {
        return Err(damaged(base, 0, "the checksum of the segment is wrong"));
    }
    Ok(())
}

/// The index of a segment as of its last sync; `None` if it is missing or corrupt.
pub(crate) fn read_index(dir: &Dir, base: i64) -> Result<Option<Index>, Error> {
    match dir.read(&index_name(base)) {
        Ok(bytes) => Ok(bytes
            .and_then(|bytes| Index::decode(&bytes))
            .filter(|index| index.base == base)),
        Err(error) if is_unreadable(&error) => Ok(None),
        Err(error) => Err(Error::io("reading an index", error)),
    }
}
