//! One replica of a volume on disk: a sparse image with checksums.
//!
//! The image is overwritten in place, and synced only at checkpoints. Its metadata is a hash tree
//! that a checkpoint replaces atomically: the file `state` lists the extents, each extent has the
//! digest of its page of checksums, and each checksum covers a block. So a block that is torn,
//! corrupt, outdated or misplaced is never returned. Neither is one that was written after the last
//! checkpoint before a crash: it fails its checksum until the log has written it again.
//!
//! Each extent has a *version*, the last entry that changed it. A resync copies the extents of
//! which a peer has a later version, and entries skip extents that contain them already. The image
//! is *exact* when no extent is ahead of the applied index.
//!
//! Reading order: `image`, the blocks; `extents`, their checksums; `checkpoint`; `volume`, which
//! keeps these in step; `machine`, the state machine of the Raft group; `read`; [`peer`], the
//! messages of `resync` and `repair`; `snapshot`, the volume at one moment, and its `spill`;
//! `offline`.
//!
//! Everything here blocks on the disk. The crate `storage` has the tasks and the network.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "runs on I/O threads; the simulator replaces the system calls"
)]

mod checkpoint;
mod extents;
mod image;
mod machine;
mod offline;
pub mod peer;
mod read;
mod repair;
mod resync;
mod snapshot;
mod spill;
#[cfg(test)]
mod tests;
mod volume;

pub use checkpoint::Frozen;
pub use machine::{Chores, Machine, Setup, Status, WriteBack};
pub use offline::{Recovered, StoredReplica, recover, split_off, stored_summary};
pub use read::PreparedRead;
pub use resync::{Pass, Progress};
pub use snapshot::{CHUNK_BLOCKS, Chunk, Snapshot, SnapshotError, UsedExtent};
pub use volume::DIR;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The operation may be repeated, for example when the disk has space again.
    #[error("{0}")]
    Retry(String),
    /// After a failed sync, the next one can succeed without the data. The replica must be opened
    /// again, so that its log repeats all writes since the last checkpoint.
    #[error("{0}")]
    SyncFailed(String),
}

impl Error {
    fn retry(what: &'static str) -> impl FnOnce(std::io::Error) -> Error {
        move |error| Error::Retry(format!("cannot {what}: {error}"))
    }

    fn sync(what: &'static str) -> impl FnOnce(std::io::Error) -> Error {
        move |error| Error::SyncFailed(format!("cannot sync {what}: {error}"))
    }
}
