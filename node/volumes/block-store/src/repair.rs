//! Finds corrupt blocks, and replaces them by those of a peer.
//!
//! A block is requested by its checksum. So any replica may supply it, whatever its index and its
//! own corruption, and a repair never changes the contents of the volume.

use crate::image::{BlockSum, UNKNOWN, ZERO, bytes_of, sums_of};
use crate::peer::{Repair, Request, Response, malformed};
use crate::{Error, Machine};

impl Machine {
    /// Verifies the next extent, and returns the bytes verified; none at the end of a round.
    pub fn scrub(&mut self) -> Result<Option<u64>, Error> {
        if !self.is_exact() {
            return Ok(None);
        }
        let volume = self.volume()?;
        let table = &mut volume.extents.table;
        let mut rest = table.extents.range(table.scrub_from..);
        let Some((&number, _)) = rest.find(|(_, extent)| extent.used_blocks > 0) else {
            table.scrub_from = 0;
            volume.extents.evict();
            volume.image.evict();
            // Replaces the state, which is read only at a start and may be corrupt, too.
            return self.checkpoint().map(|()| None);
        };
        table.scrub_from = number + 1;
        let used = volume.page(number)?.used();
        volume.verify(number, &used);
        self.publish();
        // Without its checksums, even a sparse extent looks full. Counting that would slow the
        // scrub down on a disk that has just shown corruption.
        let verified = used.iter().filter(|block| block.sum != UNKNOWN).count();
        Ok(Some(bytes_of(verified as u64 + 1)))
    }

    pub fn corrupt_extents(&mut self) -> Result<Vec<u32>, Error> {
        let corrupt = &self.volume()?.extents.table.corrupt;
        Ok(corrupt.keys().copied().collect())
    }

    /// Verifies an extent again. Returns what to ask of a peer, unless it is intact now.
    pub fn repair_request(&mut self, number: u32) -> Result<Option<Request>, Error> {
        let volume = self.volume()?;
        let used = volume.page(number)?.used();
        volume.extents.table.corrupt.remove(&number);
        let mut blocks = volume.verify(number, &used).corrupt;
        self.publish();
        if blocks.is_empty() {
            return Ok(None);
        }
        blocks.retain(|block| block.sum != UNKNOWN);
        Ok(Some(Request {
            repair: Some(Repair { number, blocks }),
            ..Request::default()
        }))
    }

    /// Takes checksums and blocks from the response. Returns whether it had any that were needed.
    pub fn repair(&mut self, response: &Response) -> Result<bool, Error> {
        let data = response.extents.first().ok_or_else(malformed)?;
        data.validate()?;
        let volume = self.volume()?;
        volume.extents.make_room()?;
        let mut page = volume.page(data.page.number)?;
        let has_new_sums = page.complete_from(&data.page);
        let mut repaired = 0;
        for change in &data.blocks {
            // The log may have overwritten a block since the request.
            let is_current = |new: &BlockSum| new.sum != ZERO && new.sum == page.sum(new.block);
            let current: Vec<BlockSum> = sums_of(change).filter(is_current).collect();
            (volume.image.write_some(change, &current)).map_err(Error::retry("repair a block"))?;
            repaired += current.len() as u64;
        }
        if has_new_sums {
            volume.extents.put(page);
        }
        self.status.repaired_blocks += repaired;
        Ok(has_new_sums || repaired > 0)
    }
}
