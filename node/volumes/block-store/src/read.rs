//! A read that waits for the disk without the lock of its replica, so that many can run at once.
//!
//! It takes the checksums under the lock, and reads the blocks afterwards. If they match, it has
//! the blocks as they were at that moment, whatever was written since.

use crate::extents::extents_of;
use crate::image::{BlockSum, bytes_of, checksum, fill, runs};
use crate::volume::Volume;
use block::{BLOCK_BYTES, ReadError, ReadOutput};
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub struct PreparedRead {
    image: Arc<File>,
    blocks: Range<u64>,
    /// Those of `blocks` that are not zero.
    used: Vec<BlockSum>,
    lease_wait: Duration,
}

impl PreparedRead {
    pub(crate) fn new(
        volume: &mut Volume,
        blocks: Range<u64>,
        lease_wait: Duration,
    ) -> Result<Self, ReadError> {
        let mut used = Vec::new();
        if !blocks.is_empty() {
            for number in extents_of(&blocks) {
                let page = volume.page(number).map_err(|_| ReadError::Unavailable)?;
                used.extend(page.used_in(&blocks));
            }
        }

        Ok(PreparedRead {
            image: Arc::clone(&volume.image.file),
            blocks,
            used,
            lease_wait,
        })
    }

    /// None if a block was overwritten meanwhile, or is corrupt. [`Machine::read`] tells which.
    ///
    /// [`Machine::read`]: crate::Machine::read
    pub fn finish(self) -> Option<ReadOutput> {
        let mut data = vec![0; bytes_of(self.blocks.end - self.blocks.start) as usize];
        for run in runs(&self.used) {
            let start = bytes_of(run[0].block - self.blocks.start) as usize;
            let part = &mut data[start..start + run.len() * BLOCK_BYTES];
            fill(&self.image, run[0].block, part).ok()?;

            let found = part.chunks(BLOCK_BYTES).map(checksum);
            if !found.eq(run.iter().map(|expected| expected.sum)) {
                return None;
            }
        }
        Some(ReadOutput::new(data.into(), self.lease_wait))
    }
}
