//! A plain image of the volume at one log index, made while writes go on.
//!
//! Extents are copied one after another. A write to a block that is not copied yet copies its old
//! contents first. So each block is copied once, however busy the volume is.

use crate::extents::{EXTENT_BLOCKS, Page, blocks_of, position};
use crate::image::Image;
use crate::{Error, Machine};
use base::sync::lock;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

/// A copy in progress. It ends when the last clone is dropped; the file stays.
#[derive(Clone)]
pub struct ImageCopy(Arc<Mutex<Target>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyStep {
    Copied,
    /// This extent must be repaired first.
    Corrupt(u32),
    Complete,
}

struct Target {
    image: Image,
    /// The extents that are left, with a bit for each block that is copied already.
    left: BTreeMap<u32, [u8; EXTENT_BLOCKS / 8]>,
    failure: Option<String>,
}

impl Target {
    /// Copies what is left of `blocks`. Returns false, and copies nothing, if one is corrupt.
    fn copy(&mut self, source: &Image, page: &Page, blocks: &Range<u64>) -> Result<bool, Error> {
        let Some(copied) = self.left.get_mut(&page.number) else {
            return Ok(true);
        };
        let bit = |block: u64| 1_u8 << (block % 8);
        let mut wanted = page.used_in(blocks);
        wanted.retain(|used| (copied[position(used.block) / 8] & bit(used.block)) == 0);
        let verified = source.read_verified(&wanted);
        if !verified.corrupt.is_empty() {
            return Ok(false);
        }
        for change in verified.intact {
            let written = self.image.write(change.first_block, &change.data);
            written.map_err(Error::retry("write the copy of the image"))?;
        }
        for block in blocks.clone() {
            copied[position(block) / 8] |= bit(block);
        }
        Ok(true)
    }

    fn fail(&mut self, reason: &str) {
        if !std::mem::take(&mut self.left).is_empty() {
            self.failure = Some(reason.to_owned());
        }
    }
}

/// The copies of a volume that are in progress. Their failures never affect the volume.
#[derive(Default)]
pub(crate) struct Copies(Vec<Weak<Mutex<Target>>>);

impl Copies {
    /// Must precede a write to `blocks`, which are in the extent of `page`.
    pub(crate) fn preserve(&self, source: &Image, page: &Page, blocks: &Range<u64>) {
        for target in self.0.iter().filter_map(Weak::upgrade) {
            let mut target = lock(&target);
            match target.copy(source, page, blocks) {
                Ok(true) => {}
                Ok(false) => target.fail("a corrupt block was overwritten before its repair"),
                Err(error) => target.fail(&error.to_string()),
            }
        }
    }

    pub(crate) fn abort(&self, reason: &str) {
        for target in self.0.iter().filter_map(Weak::upgrade) {
            lock(&target).fail(reason);
        }
    }
}

impl ImageCopy {
    /// Begins a copy of the volume as it is now, in a new file.
    pub fn begin(machine: &mut Machine, path: &Path) -> Result<Self, Error> {
        if !machine.is_exact() {
            return Err(Error::Retry("the replica is being resynced".to_owned()));
        }
        let image = Image::create(path).map_err(Error::retry("create the copy of the image"))?;
        let resized = image.file.set_len(machine.state.header.size_bytes());
        resized.map_err(Error::retry("resize the copy of the image"))?;
        let volume = machine.volume()?;
        let left = (volume.extents.table.extents.iter())
            .filter(|(_, extent)| extent.used_blocks > 0)
            .map(|(number, _)| (*number, [0; EXTENT_BLOCKS / 8]))
            .collect();
        let target = Arc::new(Mutex::new(Target {
            image,
            left,
            failure: None,
        }));
        volume.copies.0.retain(|copy| copy.strong_count() > 0);
        volume.copies.0.push(Arc::downgrade(&target));
        Ok(ImageCopy(target))
    }

    /// Copies the next extent.
    pub fn step(&self, machine: &mut Machine) -> Result<CopyStep, Error> {
        let mut target = lock(&self.0);
        if let Some(reason) = &target.failure {
            return Err(Error::Retry(reason.clone()));
        }
        let Some(&number) = target.left.keys().next() else {
            return Ok(CopyStep::Complete);
        };
        let volume = machine.volume()?;
        let page = volume.page(number)?;
        if !target.copy(&volume.image, &page, &blocks_of(number))? {
            return Ok(CopyStep::Corrupt(number));
        }
        target.left.remove(&number);
        Ok(CopyStep::Copied)
    }

    /// Must follow [`CopyStep::Complete`]: only a sync reports a write-back that has failed. Writes
    /// to the volume do not wait for it.
    pub fn finish(&self) -> Result<(), Error> {
        let file = Arc::clone(&lock(&self.0).image.file);
        (file.sync_data()).map_err(Error::retry("write the copy of the image"))
    }
}
