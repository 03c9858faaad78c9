//! The settings of a log.

use super::sector::SECTOR;
use super::{Error, SEGMENT_SECTORS_MIN};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Length of a new segment file, bytes; a multiple of 512, at least 4,096.
    pub segment_bytes: u64,
    /// At least 1. With more live segments than this, `Wal::trim` writes the entries of slow
    /// groups again instead of waiting for the groups, or names them in `Trimmed::held_by`.
    pub segments_held_max: usize,
    /// Most bytes of entries that one `Wal::trim` writes again for slow groups that are not
    /// overdue.
    pub rewritten_bytes_max: u64,
    /// `Wal::trim` recycles files until so many are prepared, and deletes the others. If a trim
    /// frees more, appends wait for their deletion, and later for the zeros of new files.
    pub prepared_max: usize,
    /// Pages of 4 KiB in each write that fills a segment with zeros. The page cache keeps them
    /// together. That makes long appends cheaper, but `/proc/self/io` counts all of them for each
    /// short one, instead of the page that went to the disk.
    pub fill_pages: u8,
}

impl Options {
    /// The default proportions for segments of `segment_bytes`.
    pub fn new(segment_bytes: u64) -> Self {
        Options {
            segment_bytes,
            segments_held_max: 8,
            rewritten_bytes_max: segment_bytes / 4,
            prepared_max: 1,
            fill_pages: 1,
        }
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        let sector = SECTOR as u64;
        if !self.segment_bytes.is_multiple_of(sector)
            || self.segment_bytes < SEGMENT_SECTORS_MIN * sector
        {
            let bytes = self.segment_bytes;
            return Err(Error::Invalid(format!(
                "segment_bytes is {bytes}; it must be a multiple of 512 and at least 4096"
            )));
        }
        if self.segments_held_max == 0 {
            return Err(Error::Invalid("segments_held_max is 0".to_owned()));
        }
        Ok(())
    }
}
