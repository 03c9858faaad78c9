//! The old contents of the blocks that were overwritten since a snapshot began.
//!
//! They are in a sparse file without a name, so not even a crash leaves it behind. Each changed
//! extent has a slot there: its old page of checksums, followed by its blocks at their positions.
//! Nothing is synced, and nothing is verified until it is read.

use crate::extents::{EXTENT_BLOCKS, Page, blocks_of, position};
use crate::image::{BlockSum, Image, Verified, bytes_of, checksum, runs};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, OpenOptions};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The name of the file for the moment of its creation.
const NAME: &str = "spill";
const SLOT_BLOCKS: u64 = 1 + EXTENT_BLOCKS as u64;
/// The free space is measured again after this many bytes. So a volume with few writes has its
/// snapshots even on a disk that is full to the reserve.
const UNCHECKED_BYTES_MAX: u64 = 4 << 20;

pub(crate) struct Spill {
    dir: PathBuf,
    free_bytes_min: u64,
    unchecked_bytes: u64,
    /// None until the first change.
    file: Option<Image>,
    slots: BTreeMap<u32, Slot>,
    next_slot_block: u64,
}

struct Slot {
    /// Where the page is in the file, and its checksum.
    page_block: u64,
    digest: u64,
    /// A bit for each block of the extent that has changed.
    changed: [u8; EXTENT_BLOCKS / 8],
}

impl Spill {
    pub(crate) fn new(dir: PathBuf, free_bytes_min: u64) -> Self {
        Spill {
            dir,
            free_bytes_min,
            unchecked_bytes: 0,
            file: None,
            slots: BTreeMap::new(),
            next_slot_block: 0,
        }
    }

    /// Keeps those of `blocks` that change for the first time. They are in the extent of `page`.
    pub(crate) fn preserve(
        &mut self,
        source: &Image,
        page: &Page,
        blocks: &Range<u64>,
    ) -> io::Result<()> {
        self.check_space()?;
        let file = match &mut self.file {
            Some(file) => file,
            absent => absent.insert(create_unnamed(&self.dir)?),
        };

        let slot = match self.slots.entry(page.number) {
            Entry::Occupied(slot) => slot.into_mut(),
            Entry::Vacant(vacant) => {
                let (page_block, stored) = (self.next_slot_block, page.to_block());
                file.write(page_block, &stored)?;
                self.next_slot_block += SLOT_BLOCKS;
                self.unchecked_bytes += bytes_of(1);
                vacant.insert(Slot {
                    page_block,
                    digest: checksum(&stored),
                    changed: [0; _],
                })
            }
        };

        let mut wanted = page.used_in(blocks);
        wanted.retain(|used| !slot.has_changed(used.block));
        for run in runs(&wanted) {
            let (data, _) = source.read(run[0].block, run.len());
            file.write(slot.place_of(run[0].block), &data)?;
            self.unchecked_bytes += data.len() as u64;
        }
        for block in blocks.clone() {
            slot.changed[position(block) / 8] |= 1 << (block % 8);
        }
        Ok(())
    }

    pub(crate) fn has_changed(&self, number: u32, block: u64) -> bool {
        let slot = self.slots.get(&number);
        slot.is_some_and(|slot| slot.has_changed(block))
    }

    /// Gives the blocks that have changed their old checksums. False if those are corrupt.
    ///
    /// The others keep their current ones, which a repair may have completed meanwhile.
    pub(crate) fn roll_back(&self, page: &mut Page) -> bool {
        let Some((slot, file)) = self.slots.get(&page.number).zip(self.file.as_ref()) else {
            return true;
        };
        let (stored, _) = file.read(slot.page_block, 1);
        for (block, sum) in blocks_of(page.number).zip(stored.as_chunks::<8>().0) {
            if slot.has_changed(block) {
                page.set(block, u64::from_le_bytes(*sum));
            }
        }
        checksum(&stored) == slot.digest
    }

    /// Reads blocks of one extent that have changed.
    pub(crate) fn read_verified(&self, number: u32, wanted: &[BlockSum]) -> Verified {
        let Some((slot, file)) = self.slots.get(&number).zip(self.file.as_ref()) else {
            assert!(wanted.is_empty());
            return Verified::default();
        };
        let places = Vec::from_iter(wanted.iter().map(|wanted| BlockSum {
            block: slot.place_of(wanted.block),
            sum: wanted.sum,
        }));

        let mut verified = file.read_verified(&places);
        let intact = verified.intact.iter_mut().map(|run| &mut run.first_block);
        for block in intact.chain(verified.corrupt.iter_mut().map(|bad| &mut bad.block)) {
            *block = blocks_of(number).start + (*block - slot.page_block - 1);
        }
        verified
    }

    /// Frees the slots of the extents before `number`.
    pub(crate) fn forget_before(&mut self, number: u32) {
        let kept = self.slots.split_off(&number);
        for slot in std::mem::replace(&mut self.slots, kept).values() {
            if let Some(file) = &self.file {
                // Otherwise the space stays in use until the snapshot ends.
                file.punch(slot.page_block, SLOT_BLOCKS).ok();
            }
        }
    }

    /// A snapshot must never make the logs of the volumes refuse writes.
    fn check_space(&mut self) -> io::Result<()> {
        if self.unchecked_bytes < UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        self.unchecked_bytes = 0;

        let free = store::disk_space(&self.dir)?.free;
        if free < self.free_bytes_min {
            let (free, needed) = (free >> 20, self.free_bytes_min >> 20);
            let message = format!("its disk has {free} MiB free, and must keep {needed} MiB");
            return Err(io::Error::other(message));
        }
        Ok(())
    }
}

impl Slot {
    fn has_changed(&self, block: u64) -> bool {
        self.changed[position(block) / 8] & (1 << (block % 8)) != 0
    }

    fn place_of(&self, block: u64) -> u64 {
        self.page_block + 1 + position(block) as u64
    }
}

fn create_unnamed(dir: &Path) -> io::Result<Image> {
    let (path, mut options) = (dir.join(NAME), OpenOptions::new());
    let file = Image::open(&path, options.write(true).create(true).truncate(true))?;
    fs::remove_file(path)?;
    Ok(file)
}
