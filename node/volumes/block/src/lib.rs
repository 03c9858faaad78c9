//! The replicated state of a volume apart from its data: who may write, and in which order.
//!
//! Reading order: [`command`], the log entries; [`header`], the state machine that accepts or
//! refuses them; [`lease`], how long a new writer waits for the previous one; [`writer`], the
//! writer's side of both; [`protocol`], the messages between a device and its storage process;
//! [`lineage`], whether one replica has all writes of another; [`ext4`], its error flag.
//!
//! This crate is pure. `block-store` stores the blocks, and `device` writes and reads them.

pub mod command;
pub mod ext4;
pub mod header;
pub mod lease;
pub mod lineage;
pub mod protocol;
pub mod writer;

pub use command::{Attach, Attachment, Change, Command, Write};
pub use header::{Header, Outcome, Verdict};
pub use lease::LeaseTimer;
pub use lineage::{Ancestry, Lineage};
pub use protocol::{Read, ReadError, ReadOutput};
pub use writer::{AttachStep, WriterLease};

/// The unit of writes, reads and checksums.
pub const BLOCK_BYTES: usize = 4096;

/// The largest volume, 16 TiB less one block: ext4 has no larger files for its image.
pub const VOLUME_BLOCKS_MAX: u64 = (1 << 32) - 1;

#[cfg(test)]
mod tests;
