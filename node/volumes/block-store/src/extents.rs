//! The table of extents, and their pages of checksums.
//!
//! The table is in memory, and lists only extents that were written. Each has two slots for its
//! page in the file `checksums`. The slot that the last checkpoint names is never overwritten.
//! The next one may name the other slot, so changed pages stay in memory while it is written.

use crate::Error;
use crate::checkpoint::Checkpoint;
use crate::image::{BlockSum, Image, UNKNOWN, ZERO, checksum};
use crate::snapshot::UsedExtent;
use block::BLOCK_BYTES;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::num::NonZeroU64;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// The checksums of an extent fill one block, so an extent has 2 MiB.
pub(crate) const EXTENT_BLOCKS: usize = BLOCK_BYTES / size_of::<u64>();

/// Changed pages that are kept in memory, besides those of one operation.
const DIRTY_PAGES_MAX: usize = 128;
/// The same while a checkpoint is being written. Further writes wait for it.
const DIRTY_PAGES_DURING_CHECKPOINT_MAX: usize = 1_024;

pub(crate) fn blocks_of(number: u32) -> Range<u64> {
    let first = u64::from(number) * EXTENT_BLOCKS as u64;
    first..first + EXTENT_BLOCKS as u64
}

/// The extents that contain `blocks`, which must not be empty.
pub(crate) fn extents_of(blocks: &Range<u64>) -> RangeInclusive<u32> {
    let number = |block: u64| (block / EXTENT_BLOCKS as u64) as u32;
    assert!(!blocks.is_empty());
    number(blocks.start)..=number(blocks.end - 1)
}

/// The part of `blocks` that is in an extent.
pub(crate) fn within(number: u32, blocks: &Range<u64>) -> Range<u64> {
    let all = blocks_of(number);
    blocks.start.max(all.start)..blocks.end.min(all.end)
}

/// The position of a block in its extent.
pub(crate) fn position(block: u64) -> usize {
    (block % EXTENT_BLOCKS as u64) as usize
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Table {
    /// An extent stays after it was discarded: a resync must pass that on.
    #[prost(btree_map = "uint32, message", tag = "1")]
    pub(crate) extents: BTreeMap<u32, Extent>,
    /// A resync has copied all writes up to this entry.
    #[prost(uint64, tag = "2")]
    pub(crate) copied: u64,
    /// A resync may have copied writes up to this entry.
    #[prost(uint64, tag = "3")]
    pub(crate) exact_from: u64,
    /// The extents that need a repair, with the number of their corrupt blocks.
    #[prost(btree_map = "uint32, uint64", tag = "4")]
    pub(crate) corrupt: BTreeMap<u32, u64>,
    /// The scrub continues at this extent.
    #[prost(uint32, tag = "5")]
    pub(crate) scrub_from: u32,
}

impl Table {
    /// Panics if a restart at the entry `applied` could take this table for more than it is.
    pub(crate) fn check_invariants(&self, applied: u64) {
        assert!(
            self.copied <= self.exact_from,
            "a copy would count as exact"
        );
        for extent in self.extents.values() {
            assert!(
                extent.version <= applied.max(self.exact_from),
                "an extent is ahead of an image that counts as exact"
            );
            debug_assert!(extent.lost_at <= extent.version);
            assert!(extent.used_blocks as usize <= EXTENT_BLOCKS);
        }
    }

    /// Makes it the table of a new group, whose log begins after the entry `index`.
    pub(crate) fn rebase(&mut self, index: u64) {
        self.copied = 0;
        self.exact_from = 0;
        for extent in self.extents.values_mut() {
            extent.version = index;
            extent.lost_at = extent.lost_at.min(index);
        }
    }
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Extent {
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    /// See [`Page::lost_at`].
    #[prost(uint64, tag = "2")]
    lost_at: u64,
    /// Blocks that are not zero. Without any, there is no page.
    #[prost(uint32, tag = "3")]
    pub(crate) used_blocks: u32,
    #[prost(bool, tag = "4")]
    is_in_second_slot: bool,
    /// The checksum of the page in that slot.
    #[prost(fixed64, tag = "5")]
    digest: u64,
}

/// The checksums of an extent at one version.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Page {
    #[prost(uint32, tag = "1")]
    pub(crate) number: u32,
    /// The last entry that changed the extent.
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
    /// The blocks whose checksum is [`UNKNOWN`] have not changed since this version.
    #[prost(uint64, tag = "3")]
    pub(crate) lost_at: u64,
    /// Those that are missing at the end are [`ZERO`].
    #[prost(fixed64, repeated, tag = "4")]
    pub(crate) sums: Vec<u64>,
}

impl Page {
    pub(crate) fn sum(&self, block: u64) -> u64 {
        debug_assert!(blocks_of(self.number).contains(&block));
        self.sums.get(position(block)).copied().unwrap_or(ZERO)
    }

    pub(crate) fn set(&mut self, block: u64, sum: u64) {
        assert!(blocks_of(self.number).contains(&block));
        if self.sums.len() <= position(block) {
            self.sums.resize(position(block) + 1, ZERO);
        }
        self.sums[position(block)] = sum;
    }

    /// The blocks that are not zero.
    pub(crate) fn used(&self) -> Vec<BlockSum> {
        self.used_in(&blocks_of(self.number))
    }

    pub(crate) fn used_in(&self, blocks: &Range<u64>) -> Vec<BlockSum> {
        let sums = within(self.number, blocks).map(|block| BlockSum {
            block,
            sum: self.sum(block),
        });
        sums.filter(|block| block.sum != ZERO).collect()
    }

    /// Takes lost checksums from `other`, if these blocks were the same at its version. Returns
    /// whether there were any.
    pub(crate) fn complete_from(&mut self, other: &Page) -> bool {
        assert_eq!(self.number, other.number);
        if !(self.lost_at..=self.version).contains(&other.version) {
            return false;
        }
        let mut has_changed = false;
        for (block, sum) in blocks_of(self.number).zip(&mut self.sums) {
            if *sum == UNKNOWN {
                *sum = other.sum(block);
                has_changed |= *sum != UNKNOWN;
            }
        }
        has_changed
    }

    /// A discard of the whole volume holds all pages at once, so an empty one must use no memory.
    pub(crate) fn trim(&mut self) {
        let last = self.sums.iter().rposition(|sum| *sum != ZERO);
        self.sums.truncate(last.map_or(0, |last| last + 1));
        self.sums.shrink_to_fit();
    }

    pub(crate) fn to_block(&self) -> Vec<u8> {
        let mut block = vec![0; BLOCK_BYTES];
        for (bytes, sum) in block.as_chunks_mut::<8>().0.iter_mut().zip(&self.sums) {
            *bytes = sum.to_le_bytes();
        }
        block
    }
}

pub(crate) struct Extents {
    pub(crate) table: Table,
    pub(crate) used_blocks: u64,
    file: Image,
    /// Pages that are not in the file yet.
    dirty: BTreeMap<u32, Page>,
    /// Extents that have changed their slot since the last checkpoint.
    moved: BTreeSet<u32>,
    /// The checkpoint that has begun, until its result is known here.
    checkpoint: Option<Arc<Checkpoint>>,
}

impl Extents {
    pub(crate) fn new(table: Table, file: Image) -> Self {
        let used = table.extents.values().map(|extent| extent.used_blocks);
        Extents {
            used_blocks: used.map(u64::from).sum(),
            table,
            file,
            dirty: BTreeMap::new(),
            moved: BTreeSet::new(),
            checkpoint: None,
        }
    }

    /// Zero if the extent was never written.
    pub(crate) fn version(&self, number: u32) -> u64 {
        let extent = self.table.extents.get(&number);
        extent.map_or(0, |extent| extent.version)
    }

    /// The page of an extent. A corrupt one is computed again from `image`. If that does not match
    /// the digest either, all its checksums are unknown.
    pub(crate) fn page(&mut self, number: u32, image: &Image) -> Result<Page, Error> {
        if let Some(page) = self.dirty.get(&number) {
            return Ok(page.clone());
        }
        let extent = self.table.extents.get(&number).copied().unwrap_or_default();
        let mut page = Page {
            number,
            version: extent.version,
            lost_at: extent.lost_at,
            sums: Vec::new(),
        };
        if extent.used_blocks == 0 {
            return Ok(page);
        }
        let (stored, _) = self.file.read(slot(number, extent.is_in_second_slot), 1);
        if checksum(&stored) == extent.digest {
            let sums = stored.as_chunks::<8>().0.iter().copied();
            page.sums = sums.map(u64::from_le_bytes).collect();
            return Ok(page);
        }
        let (data, unreadable) = image.read(blocks_of(number).start, EXTENT_BLOCKS);
        if unreadable == EXTENT_BLOCKS {
            // The disk may come back, with the page.
            return Err(Error::Retry(format!("cannot read extent {number}")));
        }
        page.sums = data.chunks(BLOCK_BYTES).map(checksum).collect();
        if checksum(&page.to_block()) == extent.digest {
            tracing::warn!(extent = number, "recomputed corrupt checksums");
            if self.make_room().is_ok() {
                self.put(page.clone());
            }
        } else {
            page.sums.fill(UNKNOWN);
            page.lost_at = page.version;
            self.report_corrupt(number, extent.used_blocks as usize);
        }
        Ok(page)
    }

    /// The extents that have data, each with the digest of its page.
    pub(crate) fn list_used(&mut self, image: &Image) -> Vec<UsedExtent> {
        let mut listed = Vec::with_capacity(self.table.extents.len());
        // The digest in the table is outdated for a dirty page, and may cover lost checksums.
        let mut unsure = Vec::new();
        for (&number, extent) in &self.table.extents {
            if extent.used_blocks == 0 {
                continue;
            }
            if extent.lost_at > 0 || self.dirty.contains_key(&number) {
                unsure.push(listed.len());
            }
            listed.push(UsedExtent {
                number,
                fingerprint: NonZeroU64::new(extent.digest),
            });
        }

        for position in unsure {
            let extent = &mut listed[position];
            let page = self.page(extent.number, image).ok();
            let page = page.filter(|page| !page.sums.contains(&UNKNOWN));
            extent.fingerprint = page.and_then(|page| NonZeroU64::new(checksum(&page.to_block())));
        }
        listed
    }

    /// Replaces a page, after its blocks were written. Call [`Extents::make_room`] before both.
    pub(crate) fn put(&mut self, page: Page) {
        let extent = self.table.extents.entry(page.number).or_default();
        assert!(page.version >= extent.version && page.sums.len() <= EXTENT_BLOCKS);
        self.used_blocks -= u64::from(extent.used_blocks);
        extent.used_blocks = page.sums.iter().filter(|sum| **sum != ZERO).count() as u32;
        self.used_blocks += u64::from(extent.used_blocks);
        (extent.version, extent.lost_at) = (page.version, page.lost_at);
        if extent.used_blocks == 0 {
            self.dirty.remove(&page.number);
        } else {
            self.dirty.insert(page.number, page);
        }
    }

    /// Notes that at least this many blocks of an extent need a repair.
    pub(crate) fn report_corrupt(&mut self, number: u32, blocks: usize) {
        if blocks > 0 {
            let known = self.table.corrupt.entry(number).or_default();
            *known = (*known).max(blocks as u64);
        }
    }

    pub(crate) fn make_room(&mut self) -> Result<(), Error> {
        let pages_max = match self.checkpoint {
            Some(_) => DIRTY_PAGES_DURING_CHECKPOINT_MAX,
            None => DIRTY_PAGES_MAX,
        };
        if self.dirty.len() < pages_max {
            return Ok(());
        }
        self.write_pages()
    }

    /// Afterwards the file has all pages that the table names, though not durably.
    pub(crate) fn write_pages(&mut self) -> Result<(), Error> {
        self.release_slots()?;
        while let Some(dirty) = self.dirty.first_entry() {
            let (number, block) = (*dirty.key(), dirty.get().to_block());
            let extent = self.table.extents.entry(number).or_default();
            if self.moved.insert(number) {
                extent.is_in_second_slot = !extent.is_in_second_slot;
            }
            let written = self
                .file
                .write(slot(number, extent.is_in_second_slot), &block);
            written.map_err(Error::retry("write checksums"))?;
            extent.digest = checksum(&block);
            dirty.remove();
        }
        Ok(())
    }

    pub(crate) fn file(&self) -> Arc<File> {
        Arc::clone(&self.file.file)
    }

    /// Keeps the slots that the table names now, because `checkpoint` names them.
    pub(crate) fn reserve_slots(&mut self, checkpoint: Arc<Checkpoint>) {
        assert!(
            self.dirty.is_empty(),
            "the table names a page that is not stored"
        );
        let used = self.table.extents.values().map(|extent| extent.used_blocks);
        debug_assert_eq!(self.used_blocks, used.map(u64::from).sum::<u64>());

        let previous = self.checkpoint.replace(checkpoint);
        assert!(previous.is_none(), "one checkpoint is written at a time");
    }

    /// Waits for the checkpoint that has begun. Its result decides which slots are free.
    pub(crate) fn release_slots(&mut self) -> Result<(), Error> {
        let Some(checkpoint) = &self.checkpoint else {
            return Ok(());
        };
        match checkpoint.write() {
            Ok(()) => self.moved.clear(),
            Err(Error::Retry(_)) => {}
            // Either checkpoint may survive a crash, so no slot is ever free again.
            Err(error @ Error::SyncFailed(_)) => return Err(error),
        }
        self.checkpoint = None;
        Ok(())
    }

    pub(crate) fn evict(&mut self) {
        self.file.evict();
    }
}

fn slot(number: u32, is_second: bool) -> u64 {
    u64::from(number) * 2 + u64::from(is_second)
}
