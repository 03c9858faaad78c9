//! The entries of a volume's log. Each may be proposed any number of times, and may arrive late.

use crate::BLOCK_BYTES;
use bytes::Bytes;
use prost::Message;
use std::ops::Range;

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Command {
    /// Starts a new epoch, which fences the previous writer.
    #[prost(message, tag = "1")]
    Attach(Attach),
    #[prost(message, tag = "2")]
    Write(Write),
    /// Grants or extends the writer's lease.
    #[prost(message, tag = "3")]
    Renew(Attachment),
    /// Ends the epoch and all leases. A writer sends it only after it has waited for older leases.
    #[prost(message, tag = "4")]
    Detach(Attachment),
    /// The volume has its file system and initial contents, and must never be formatted again.
    #[prost(message, tag = "5")]
    Formatted(Attachment),
    /// Raises the size to this number of blocks. It needs no attachment.
    #[prost(uint64, tag = "6")]
    Grow(u64),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Envelope {
    #[prost(oneof = "Command", tags = "1, 2, 3, 4, 5, 6")]
    pub(crate) command: Option<Command>,
}

impl Command {
    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.encoded_len());
        self.encode(&mut bytes);
        bytes
    }

    /// None if it is malformed. The data of a write is not copied.
    pub fn from_bytes(bytes: Bytes) -> Option<Command> {
        Envelope::decode(bytes).ok()?.command
    }
}

/// Identifies a writer from its `Attach` until the next one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Attachment {
    /// Zero before the first `Attach`.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Drawn by the device. It tells apart two devices that have asked for the same epoch.
    #[prost(fixed64, tag = "2")]
    pub nonce: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Attach {
    /// Its epoch must follow the current one. Otherwise the delayed request of a device that has
    /// died could fence its successor.
    #[prost(message, required, tag = "1")]
    pub attachment: Attachment,
    /// The managers raise it whenever they choose another writer.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Duration of this writer's leases.
    #[prost(uint32, tag = "3")]
    pub lease_ms: u32,
    /// The nonce of the epoch that it follows, if the writer knows it. Version 0.2 ignores it.
    #[prost(fixed64, optional, tag = "4")]
    pub predecessor: Option<u64>,
}

/// A batch of changes, which take effect in order.
#[derive(Clone, PartialEq, Message)]
pub struct Write {
    #[prost(message, required, tag = "1")]
    pub attachment: Attachment,
    /// The first batch of an epoch has number 1.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(message, repeated, tag = "3")]
    pub changes: Vec<Change>,
}

/// Overwrites consecutive blocks.
#[derive(Clone, PartialEq, Message)]
pub struct Change {
    #[prost(uint64, tag = "1")]
    pub first_block: u64,
    #[prost(uint64, tag = "2")]
    pub blocks: u64,
    /// The contents of all blocks. Empty for a discard, after which they read as zeros.
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

impl Change {
    /// `data` consists of whole blocks.
    pub fn write(first_block: u64, data: Bytes) -> Change {
        assert!(data.len().is_multiple_of(BLOCK_BYTES));
        Change {
            first_block,
            blocks: (data.len() / BLOCK_BYTES) as u64,
            data,
        }
    }

    pub fn discard(first_block: u64, blocks: u64) -> Change {
        Change {
            first_block,
            blocks,
            data: Bytes::new(),
        }
    }

    pub fn is_discard(&self) -> bool {
        self.data.is_empty()
    }

    pub fn range(&self) -> Range<u64> {
        self.first_block..self.first_block.saturating_add(self.blocks)
    }

    pub(crate) fn is_valid(&self, size_blocks: u64) -> bool {
        self.blocks > 0
            && self.range().end <= size_blocks
            && (self.is_discard() || self.data.len() as u64 == self.blocks * BLOCK_BYTES as u64)
    }
}
