//! Compares the segments with their checksums, a piece at a time.

use crate::segment::{compare_checksums, log_name, read_exact};
use crate::{Error, StreamLog};
use std::ops::Range;

/// Result of one step of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes that were read.
    pub bytes: u64,
    /// True if the round is complete. The next step begins another one.
    pub is_done: bool,
}

/// Where a round continues.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    /// An offset in the segment.
    offset: i64,
    begun: Option<Begun>,
}

impl Cursor {
    /// The segments with these offsets have other bytes now.
    pub(crate) fn on_replaced(&mut self, offsets: &Range<i64>) {
        self.begun.take_if(|begun| offsets.contains(&begun.base));
    }
}

/// A segment of which a part was read.
#[derive(Debug)]
struct Begun {
    base: i64,
    /// Its length and checksum at the beginning. Later batches are for the next round.
    bytes: u64,
    expected: u32,
    /// Length and checksum of the part.
    position: u64,
    checksum: u32,
}

impl StreamLog {
    /// Reads the next `bytes_max` of a segment, or less. After an error, the round continues with
    /// the next segment.
    pub fn scrub(&mut self, bytes_max: u64) -> Result<Scrubbed, Error> {
        let Cursor { offset, begun } = std::mem::take(&mut self.scrubbing);
        let at = self.position_of(offset);
        // During a swap, the files are not those of the segments.
        let Some(segment) = self.segments.get(at).filter(|_| self.swap.is_none()) else {
            return Ok(Scrubbed {
                bytes: 0,
                is_done: true,
            });
        };
        // Retention may have removed the one that was begun.
        let begun = begun.filter(|begun| begun.base == segment.base);
        let mut begun = begun.unwrap_or(Begun {
            base: segment.base,
            bytes: segment.bytes,
            expected: segment.checksum,
            position: 0,
            checksum: 0,
        });
        // The last segment grows, so it is read only once.
        let is_last = at + 1 == self.segments.len();
        self.scrubbing.offset = if is_last { i64::MAX } else { segment.next };
        let file = self.dir.open(&log_name(segment.base));
        let file = file.map_err(|source| Error::io("opening a segment", source))?;
        let bytes = bytes_max.min(begun.bytes - begun.position);
        let piece = read_exact(&file, segment.base, begun.position, bytes)?;
        begun.position += bytes;
        begun.checksum = crc32c::crc32c_append(begun.checksum, &piece);
        if begun.position == begun.bytes {
            compare_checksums(segment.base, begun.checksum, begun.expected)?;
        } else {
            let begun = Some(begun);
            self.scrubbing = Cursor { offset, begun };
        }
        Ok(Scrubbed {
            bytes,
            is_done: false,
        })
    }
}
