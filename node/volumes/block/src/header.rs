//! The state machine that decides which commands take effect. It uses no clock.
//!
//! A file system is corrupted by a second writer, or by writes that are repeated or reordered. So
//! each writer attaches under a new epoch, which acts as a fencing token, and numbers its batches.
//! Both are checked in log order, so a writer that was replaced cannot change a block, however late
//! its commands arrive.

use crate::command::{Attach, Attachment, Command, Write};
use crate::protocol::{Read, ReadError};
use crate::{BLOCK_BYTES, VOLUME_BLOCKS_MAX};
use bytes::Bytes;
use prost::Message;

/// The replicated state of a volume, without its blocks. A new volume has the default: no size.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Header {
    #[prost(uint64, tag = "1")]
    pub size_blocks: u64,
    #[prost(bool, tag = "2")]
    pub is_formatted: bool,
    /// The highest generation that has attached.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// The latest writer.
    #[prost(message, required, tag = "4")]
    pub attachment: Attachment,
    /// False after `Detach`.
    #[prost(bool, tag = "5")]
    pub is_attached: bool,
    /// The last batch that was applied in this epoch.
    #[prost(uint64, tag = "6")]
    pub sequence: u64,
    /// The longest lease duration of all writers since the last `Detach`.
    #[prost(uint32, tag = "7")]
    pub lease_ms: u32,
}

/// The result of a command. Only `Applied` changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Verdict {
    /// It is malformed, or reaches beyond the end of the volume.
    Invalid = 0,
    Applied = 1,
    /// It has already taken effect: this is a retry.
    Duplicate = 2,
    /// A batch or an epoch does not follow the current one.
    OutOfOrder = 3,
    /// Its epoch has ended, or its generation is outdated.
    Fenced = 4,
}

/// The response to a command.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Outcome {
    #[prost(enumeration = "Verdict", tag = "1")]
    pub verdict: i32,
    /// The state after the command.
    #[prost(message, required, tag = "2")]
    pub header: Header,
}

impl Header {
    /// Applies a committed command. The caller stores the changes of a `Write` if, and only if, the
    /// verdict is [`Verdict::Applied`].
    pub fn apply(&mut self, command: &Command) -> Verdict {
        match command {
            Command::Attach(attach) => self.attach(attach),
            Command::Write(write) => self.write(write),
            // A retry of a `Detach` that succeeded. The next arm would report it as fenced.
            Command::Detach(writer) if *writer == self.attachment && !self.is_attached => {
                Verdict::Duplicate
            }
            Command::Renew(writer) | Command::Detach(writer) | Command::Formatted(writer)
                if !self.is_writer(*writer) =>
            {
                Verdict::Fenced
            }
            // Nothing to store: each replica's `LeaseTimer` notes the renewal on its own clock.
            Command::Renew(_) => Verdict::Applied,
            Command::Detach(_) => {
                self.is_attached = false;
                // The writer has given up its lease, so its successor need not wait for it.
                self.lease_ms = 0;
                Verdict::Applied
            }
            Command::Formatted(_) => {
                self.is_formatted = true;
                Verdict::Applied
            }
            Command::Grow(blocks) if *blocks > VOLUME_BLOCKS_MAX => Verdict::Invalid,
            // The size is absolute and never shrinks, so a late or repeated `Grow` is harmless.
            Command::Grow(blocks) if *blocks <= self.size_blocks => Verdict::Duplicate,
            Command::Grow(blocks) => {
                self.size_blocks = *blocks;
                Verdict::Applied
            }
        }
    }

    /// The encoded [`Outcome`] of the command that was applied last.
    pub fn outcome(&self, verdict: Verdict) -> Bytes {
        let outcome = Outcome {
            verdict: verdict.into(),
            header: *self,
        };
        outcome.encode_to_vec().into()
    }

    /// Whether a replica with this header and an exact image may serve `read`.
    ///
    /// A read specifies a batch and not a log index. Renewals advance the index too, so after a
    /// forced promotion a replica would reach any index without having the writes.
    pub fn check_read(&self, read: &Read) -> Result<(), ReadError> {
        // This replica has not applied the reader's `Attach` yet. It is behind, and must not tell a
        // valid writer that it was fenced.
        if self.attachment.epoch < read.attachment.epoch {
            return Err(ReadError::Behind);
        }
        if !self.is_writer(read.attachment) {
            return Err(ReadError::Fenced);
        }
        // The writer must see its own committed writes, whichever replica serves the read.
        if self.sequence < read.sequence || self.size_blocks < read.range().end {
            return Err(ReadError::Behind);
        }
        Ok(())
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_blocks.saturating_mul(BLOCK_BYTES as u64)
    }

    pub fn is_writer(&self, attachment: Attachment) -> bool {
        self.is_attached && self.attachment == attachment
    }

    fn attach(&mut self, attach: &Attach) -> Verdict {
        // The managers have chosen another writer since. The old one must not attach again.
        if attach.generation < self.generation {
            return Verdict::Fenced;
        }
        // The response was lost and the writer retries. Its sequence must not be reset.
        if self.is_writer(attach.attachment) {
            return Verdict::Duplicate;
        }
        // A compare-and-swap on the epoch: the delayed request of a dead device cannot fence its
        // successor, and of two devices that ask for the same epoch only one wins.
        if attach.attachment.epoch != self.attachment.epoch + 1 {
            return Verdict::OutOfOrder;
        }
        // Two histories can have equal terms (see `lineage`), so that Raft appends one to the
        // other. This keeps the foreign writer, and so its writes, out of the image.
        if (attach.predecessor).is_some_and(|nonce| nonce != self.attachment.nonce) {
            return Verdict::OutOfOrder;
        }
        self.generation = attach.generation;
        self.attachment = attach.attachment;
        self.is_attached = true;
        self.sequence = 0;
        // Keep the maximum: an earlier writer with a longer lease may still be running.
        self.lease_ms = self.lease_ms.max(attach.lease_ms);
        Verdict::Applied
    }

    fn write(&mut self, write: &Write) -> Verdict {
        if !self.is_writer(write.attachment) {
            return Verdict::Fenced;
        }
        // A repeated batch would undo later ones, and one after a gap would overtake earlier ones.
        if write.sequence <= self.sequence {
            return Verdict::Duplicate;
        }
        if write.sequence > self.sequence + 1 {
            return Verdict::OutOfOrder;
        }
        let size_blocks = self.size_blocks;
        // Check all changes before accepting any, so that a batch is applied whole or not at all.
        if !(write.changes.iter()).all(|change| change.is_valid(size_blocks)) {
            return Verdict::Invalid;
        }
        self.sequence = write.sequence;
        Verdict::Applied
    }
}
