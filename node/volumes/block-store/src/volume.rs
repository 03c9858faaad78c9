//! The blocks of a replica together with their checksums.

use crate::Error;
use crate::extents::{Extents, Page, Table, extents_of, within};
use crate::image::{BlockSum, Image, Verified, ZERO, bytes_of, part, runs, sums_of};
use crate::snapshot::Snapshots;
use block::{Change, ReadError};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::OpenOptions;
use std::io;
use std::ops::Range;
use std::path::Path;

/// The directory of these files in that of their group.
pub const DIR: &str = "volume";

pub(crate) struct Volume {
    pub(crate) image: Image,
    pub(crate) extents: Extents,
    pub(crate) snapshots: Snapshots,
}

impl Volume {
    pub(crate) fn open(dir: &Path, table: Table, options: &mut OpenOptions) -> io::Result<Self> {
        Ok(Volume {
            image: Image::open(&dir.join("image"), options)?,
            extents: Extents::new(table, Image::open(&dir.join("checksums"), options)?),
            snapshots: Snapshots::default(),
        })
    }

    pub(crate) fn page(&mut self, number: u32) -> Result<Page, Error> {
        self.extents.page(number, &self.image)
    }

    /// Reads blocks of one extent, and queues its repair if any is corrupt.
    pub(crate) fn verify(&mut self, number: u32, wanted: &[BlockSum]) -> Verified {
        let verified = self.image.read_verified(wanted);
        self.extents.report_corrupt(number, verified.corrupt.len());
        verified
    }

    pub(crate) fn read(&mut self, blocks: &Range<u64>) -> Result<Bytes, ReadError> {
        if blocks.is_empty() {
            return Ok(Bytes::new());
        }
        let mut data = vec![0; bytes_of(blocks.end - blocks.start) as usize];
        let mut is_intact = true;
        for number in extents_of(blocks) {
            let page = self.page(number).map_err(|_| ReadError::Unavailable)?;
            let verified = self.verify(number, &page.used_in(blocks));
            is_intact &= verified.corrupt.is_empty();
            for run in verified.intact {
                let start = bytes_of(run.first_block - blocks.start) as usize;
                data[start..start + run.data.len()].copy_from_slice(&run.data);
            }
        }
        if !is_intact {
            return Err(ReadError::Corrupt);
        }
        Ok(data.into())
    }

    /// None if it fails its checksum. That is normal during the replay of the log, so it is not
    /// reported as corruption.
    pub(crate) fn first_block(&mut self) -> Option<Bytes> {
        let used = self.page(0).ok()?.used_in(&(0..1));
        let mut verified = self.image.read_verified(&used);
        let data = verified.intact.pop().map(|block| block.data);
        verified
            .corrupt
            .is_empty()
            .then(|| data.unwrap_or_default())
    }

    /// Stores the changes of the entry `index`. Checksums and versions change only after all blocks
    /// are written, so that neither a checkpoint nor a peer gets half an entry.
    pub(crate) fn write(&mut self, index: u64, changes: &[Change]) -> Result<(), Error> {
        assert!(
            index > 0,
            "version zero means that an extent was never written"
        );
        self.extents.make_room()?;
        let mut pages: BTreeMap<u32, Page> = BTreeMap::new();
        for change in changes {
            let all = extents_of(&change.range());
            let mut numbers: Vec<u32> = if change.is_discard() {
                let written = self.extents.table.extents.range(all.clone());
                let staged = pages.range(all).map(|(number, _)| *number);
                written.map(|(number, _)| *number).chain(staged).collect()
            } else {
                all.collect()
            };
            // The others came from a peer that had applied this entry.
            numbers.retain(|number| self.extents.version(*number) < index);
            for number in numbers {
                let page = match pages.entry(number) {
                    Entry::Occupied(staged) => staged.into_mut(),
                    Entry::Vacant(vacant) => vacant.insert(self.page(number)?),
                };
                let blocks = within(number, &change.range());
                self.snapshots.preserve(&self.image, page, &blocks);
                let change = part(change, blocks.start, blocks.end - blocks.start);
                (self.write_blocks(page, &change)).map_err(Error::retry("write to the image"))?;
                page.version = index;
            }
        }

        for page in pages.into_values() {
            assert_eq!(page.version, index);
            self.extents.put(page);
        }
        Ok(())
    }

    fn write_blocks(&mut self, page: &mut Page, change: &Change) -> io::Result<()> {
        assert_eq!(within(page.number, &change.range()), change.range());
        let old = page.used_in(&change.range());
        let new: Vec<BlockSum> = sums_of(change).filter(|block| block.sum != ZERO).collect();
        old.iter().for_each(|old| page.set(old.block, ZERO));
        new.iter().for_each(|new| page.set(new.block, new.sum));
        page.trim();
        self.clear_unused(old, page)?;
        self.image.write_some(change, &new)
    }

    /// Frees those of the `old` blocks that are zero in `page`.
    pub(crate) fn clear_unused(&mut self, mut old: Vec<BlockSum>, page: &Page) -> io::Result<()> {
        old.retain(|old| page.sum(old.block) == ZERO);
        for run in runs(&old) {
            self.image.clear(run[0].block, run.len() as u64)?;
        }
        Ok(())
    }
}
