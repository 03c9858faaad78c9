//! What replicas ask of each other for a resync or a repair, and how they respond.
//!
//! The source keeps no state between requests, and need not be exact: it has only committed data,
//! and each response names its versions.

use crate::extents::{EXTENT_BLOCKS, Page, blocks_of};
use crate::image::{BlockSum, bytes_of};
use crate::{Error, Machine};
use base::types::Index;
use block::Change;
use prost::Message;

/// Extents in one part of a list.
const LIST_LEN_MAX: usize = 8_192;

/// No further extent is added to a response of this size.
const RESPONSE_BYTES: usize = 128 << 10;

#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(message, optional, tag = "1")]
    pub(crate) list: Option<List>,
    /// What the receiver has of the extents that it wants. It gets the blocks that differ, for one
    /// or more of the first extents.
    #[prost(message, repeated, tag = "2")]
    pub(crate) update: Vec<Page>,
    #[prost(message, optional, tag = "3")]
    pub(crate) repair: Option<Repair>,
    /// Asks the source to delay each write, because the resync does not catch up.
    #[prost(uint32, tag = "4")]
    pub write_delay_ms: u32,
}

/// Lists the extents with a version above `since`, starting at the extent `from`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct List {
    #[prost(uint64, tag = "1")]
    pub(crate) since: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) from: u32,
}

/// Asks for the page of an extent, and for those of these blocks that the source has.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Repair {
    #[prost(uint32, tag = "1")]
    pub(crate) number: u32,
    #[prost(message, repeated, tag = "2")]
    pub(crate) blocks: Vec<BlockSum>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Response {
    /// The source has all writes up to this entry.
    #[prost(uint64, tag = "1")]
    pub(crate) covered: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) listed: Vec<Listed>,
    /// The extent at which the list continues.
    #[prost(uint32, optional, tag = "3")]
    pub(crate) next: Option<u32>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) extents: Vec<ExtentData>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Listed {
    #[prost(uint32, tag = "1")]
    pub(crate) number: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) used_blocks: u32,
}

/// Blocks that are corrupt at the source are left out.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ExtentData {
    #[prost(message, required, tag = "1")]
    pub(crate) page: Page,
    #[prost(message, repeated, tag = "2")]
    pub(crate) blocks: Vec<Change>,
}

impl ExtentData {
    pub(crate) fn validate(&self) -> Result<(), Error> {
        let all = blocks_of(self.page.number);
        let fits = |change: &Change| {
            change.first_block >= all.start
                && change.range().end <= all.end
                && change.data.len() as u64 == bytes_of(change.blocks)
        };
        let page = &self.page;
        if page.sums.len() > EXTENT_BLOCKS || page.lost_at > page.version {
            return Err(malformed());
        }
        if !self.blocks.iter().all(fits) {
            return Err(malformed());
        }
        Ok(())
    }
}

impl Response {
    /// A repair can take checksums from this response only after it has applied this entry.
    pub fn version(&self) -> Index {
        Index(self.extents.first().map_or(0, |data| data.page.version))
    }
}

pub(crate) fn malformed() -> Error {
    Error::Retry("a peer has sent a malformed message".to_owned())
}

impl Machine {
    pub fn respond(&mut self, request: &Request) -> Result<Response, Error> {
        let mut response = Response {
            covered: self.covered(),
            ..Response::default()
        };
        let volume = self.volume()?;
        if let Some(List { since, from }) = request.list {
            let mut changed = (volume.extents.table.extents.range(from..))
                .filter(|(_, extent)| extent.version > since)
                .map(|(number, extent)| Listed {
                    number: *number,
                    version: extent.version,
                    used_blocks: extent.used_blocks,
                });
            response.listed = changed.by_ref().take(LIST_LEN_MAX).collect();
            response.next = changed.next().map(|extent| extent.number);
        }
        for old in &request.update {
            let mut page = volume.page(old.number)?;
            page.trim();
            let mut wanted = page.used();
            wanted.retain(|new| new.sum != old.sum(new.block));
            let blocks = volume.verify(page.number, &wanted).intact;
            response.extents.push(ExtentData { page, blocks });
            if response.encoded_len() >= RESPONSE_BYTES {
                break;
            }
        }
        if let Some(Repair { number, blocks }) = &request.repair {
            let fits = |wanted: &BlockSum| blocks_of(*number).contains(&wanted.block);
            if blocks.len() > EXTENT_BLOCKS || !blocks.iter().all(fits) {
                return Err(malformed());
            }
            // A mismatch is no corruption here: this replica may have another version.
            let blocks = volume.image.read_verified(blocks).intact;
            let page = volume.page(*number)?;
            response.extents.push(ExtentData { page, blocks });
        }
        self.publish();
        Ok(response)
    }
}
