//! A sparse file of blocks, and the checksum of a block.

use block::{BLOCK_BYTES, Change};
use bytes::Bytes;
use rustix::fs::{Advice, FallocateFlags};
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The checksum of a block of zeros. Such a block is a hole, and is never read from the disk.
pub(crate) const ZERO: u64 = 0;
/// Stands in for a checksum that was lost. No data matches it.
pub(crate) const UNKNOWN: u64 = 1;

/// Write-back is due after this many bytes. If a checkpoint wrote everything at once, the syncs of
/// the log would queue behind it.
const WRITE_BACK_BYTES: usize = 2 << 20;
/// After this many, a write starts it by itself.
const CACHED_BYTES_MAX: usize = 4 * WRITE_BACK_BYTES;

/// Not a CRC: replicas compare blocks by their checksums, and all blocks that end with their own
/// CRC, as metadata often does, have the same one.
pub(crate) fn checksum(block: &[u8]) -> u64 {
    const ZEROS: &[u8] = &[0; BLOCK_BYTES];
    if block == ZEROS {
        return ZERO;
    }
    xxh3_64(block).max(UNKNOWN + 1)
}

pub(crate) fn bytes_of(blocks: u64) -> u64 {
    blocks.saturating_mul(BLOCK_BYTES as u64)
}

/// A block, and the checksum that it must have.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct BlockSum {
    #[prost(uint64, tag = "1")]
    pub(crate) block: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) sum: u64,
}

/// Splits a list into runs of consecutive blocks.
pub(crate) fn runs(blocks: &[BlockSum]) -> impl Iterator<Item = &[BlockSum]> {
    blocks.chunk_by(|left, right| left.block.checked_add(1) == Some(right.block))
}

/// The checksums of the data in `change`; none for a discard.
pub(crate) fn sums_of(change: &Change) -> impl Iterator<Item = BlockSum> {
    let sums = change.data.chunks(BLOCK_BYTES).map(checksum);
    let blocks = change.range().zip(sums);
    blocks.map(|(block, sum)| BlockSum { block, sum })
}

#[derive(Default)]
pub(crate) struct Verified {
    pub(crate) intact: Vec<Change>,
    pub(crate) corrupt: Vec<BlockSum>,
}

pub(crate) struct Image {
    pub(crate) file: Arc<File>,
    /// Written since the last write-back.
    cached_bytes: usize,
}

impl Image {
    pub(crate) fn open(path: &Path, options: &mut OpenOptions) -> io::Result<Image> {
        Ok(Image {
            file: Arc::new(options.read(true).mode(0o600).open(path)?),
            cached_bytes: 0,
        })
    }

    /// Creates a file that does not exist yet.
    pub(crate) fn create(path: &Path) -> io::Result<Image> {
        Image::open(path, OpenOptions::new().write(true).create_new(true))
    }

    /// Reads blocks without checking them, and counts the unreadable ones. The file is only as long
    /// as its data: zeros follow.
    pub(crate) fn read(&self, first: u64, blocks: usize) -> (Bytes, usize) {
        let mut data = vec![0; blocks * BLOCK_BYTES];
        let mut unreadable = 0;
        if fill(&self.file, first, &mut data).is_err() {
            // A bad sector must not cost its neighbours.
            for (block, part) in (first..).zip(data.chunks_mut(BLOCK_BYTES)) {
                unreadable += usize::from(fill(&self.file, block, part).is_err());
            }
        }
        (data.into(), unreadable)
    }

    pub(crate) fn read_verified(&self, wanted: &[BlockSum]) -> Verified {
        let mut verified = Verified::default();
        for run in runs(wanted) {
            let first = run[0].block;
            let read = Change::write(first, self.read(first, run.len()).0);
            let mut intact = Vec::with_capacity(run.len());
            for (expected, found) in run.iter().zip(sums_of(&read)) {
                if *expected == found {
                    intact.push(found);
                } else {
                    verified.corrupt.push(*expected);
                }
            }
            let parts = runs(&intact).map(|run| part(&read, run[0].block, run.len() as u64));
            verified.intact.extend(parts);
        }
        verified
    }

    pub(crate) fn write(&mut self, first: u64, data: &[u8]) -> io::Result<()> {
        assert!(data.len().is_multiple_of(BLOCK_BYTES), "a partial block");
        self.file.write_all_at(data, bytes_of(first))?;
        self.cached_bytes += data.len();
        if self.cached_bytes >= CACHED_BYTES_MAX {
            self.evict();
        }
        Ok(())
    }

    /// Writes those blocks of `change` that are in `chosen`.
    pub(crate) fn write_some(&mut self, change: &Change, chosen: &[BlockSum]) -> io::Result<()> {
        assert!(chosen.is_empty() || !change.is_discard());
        for run in runs(chosen) {
            let first = run[0].block;
            self.write(first, &part(change, first, run.len() as u64).data)?;
        }
        Ok(())
    }

    /// Zeroes blocks, and frees their space if the file system can.
    pub(crate) fn clear(&mut self, first: u64, blocks: u64) -> io::Result<()> {
        match self.punch(first, blocks) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                (first..first + blocks).try_for_each(|block| self.write(block, &[0; BLOCK_BYTES]))
            }
            result => result.map_err(io::Error::from),
        }
    }

    pub(crate) fn punch(&self, first: u64, blocks: u64) -> Result<(), Errno> {
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.file, punch, bytes_of(first), bytes_of(blocks))
    }

    pub(crate) fn needs_write_back(&self) -> bool {
        self.cached_bytes >= WRITE_BACK_BYTES
    }

    /// Returns the file, which the caller must [`evict`].
    pub(crate) fn begin_write_back(&mut self) -> Arc<File> {
        self.cached_bytes = 0;
        Arc::clone(&self.file)
    }

    pub(crate) fn evict(&mut self) {
        evict(&self.begin_write_back());
    }
}

/// Starts the write-back of dirty pages, and drops clean ones from the page cache. The file system
/// on the volume has its own cache.
pub(crate) fn evict(file: &File) {
    // Only a hint. The next sync reports failed writes.
    rustix::fs::fadvise(file, 0, None, Advice::DontNeed).ok();
}

/// Reads the blocks from `first` on. What is beyond the end of the file stays as it is in `buffer`.
pub(crate) fn fill(file: &File, first: u64, buffer: &mut [u8]) -> io::Result<()> {
    let mut done = 0;
    while done < buffer.len() {
        let offset = bytes_of(first) + done as u64;
        match file.read_at(&mut buffer[done..], offset)? {
            0 => break,
            count => done += count,
        }
    }
    Ok(())
}

/// Some of the blocks of `change`, without copying them.
pub(crate) fn part(change: &Change, first: u64, blocks: u64) -> Change {
    assert!(change.first_block <= first && first + blocks <= change.range().end);
    if change.is_discard() {
        return Change::discard(first, blocks);
    }
    let start = bytes_of(first - change.first_block) as usize;
    let end = start + bytes_of(blocks) as usize;
    Change::write(first, change.data.slice(start..end))
}
