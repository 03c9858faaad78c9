//! Snapshot files: the whole state at one index, in one file that can be verified and sent to
//! another node.
//!
//! Snapshots and the WAL are the durable data of a node. A file is written under a temporary name,
//! synced, renamed, and then the directory is synced. So it has its final name only when it is
//! complete and durable. Format version 1 is described in `docs/internals/formats/snapshot-v1.md`;
//! a test reads a committed file of it.
//!
//! Modules: `format`, the encoding; `file`, [`write()`], [`verify`] and [`load`]; `dir`, file
//! names, [`list`] and [`remove_old`]; `transfer`, reading chunks of a file for another node, and
//! the [`Receiver`] that assembles them.
//!
//! Invariants: no input, however corrupt, makes a reader panic or allocate more memory than the
//! file is long. The records of a file that passes [`verify`] match its state hash. All functions
//! block: call them on an I/O thread.
//!
//! The replica decides when to take a snapshot, where to send it, and which log entries to trim.

mod dir;
mod file;
mod format;
#[cfg(test)]
mod tests;
mod transfer;

use base::types::{Index, Revision, Term};
pub use dir::{
    ListedSnapshot, SnapshotSpace, check_free_space, discard, file_name, list, mark_unrelated,
    prepare, remove_old, space,
};
pub use file::{load, read_meta, read_records, verify, write, write_described};
pub use format::{Description, Meta};
use serde::Serialize;
pub use transfer::{Offer, OpenSnapshot, Receiver, read_chunk};

use base::disk_error::{is_resource_exhausted, is_unreadable};
use std::path::{Path, PathBuf};

/// Why a snapshot could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk is full. No file was left behind.
    #[error("cannot {what} the snapshot file: the disk is full")]
    NoSpace {
        /// The failed operation.
        what: &'static str,
    },
    /// The disk has too little free space for another snapshot. No file was left behind.
    #[error("the snapshot does not fit on the disk: {} MiB are free, {} MiB are needed, including a reserve of {} MiB", free >> 20, (bytes + spare) >> 20, spare >> 20)]
    LowSpace {
        /// Bytes still to be written; zero if unknown.
        bytes: u64,
        /// Free bytes of the disk.
        free: u64,
        /// Bytes that must stay free.
        spare: u64,
    },
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The failed operation.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// The file is incomplete or corrupt.
    #[error("{} is not a valid snapshot: {why}", path.display())]
    Invalid { path: PathBuf, why: String },
    /// Another version wrote the file, in another format. It is not corrupt.
    #[error("{}: {why}", path.display())]
    OtherFormat { path: PathBuf, why: String },
    /// The chunk does not continue the bytes received so far.
    #[error("unexpected chunk at offset {got}: the next offset is {expected}")]
    UnexpectedOffset {
        /// Bytes received so far.
        expected: u64,
        /// Offset of the chunk.
        got: u64,
    },
    /// The state to write is corrupt.
    #[error(transparent)]
    State(#[from] base::view::Error),
    /// The store to load into failed.
    #[error(transparent)]
    Store(#[from] crate::Error),
}

impl Error {
    /// For `map_err`: an error of the file system.
    fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error + use<> {
        let path = path.to_owned();
        move |source| match source.kind() {
            std::io::ErrorKind::StorageFull => Error::NoSpace { what },
            _ => Error::Io { what, path, source },
        }
    }

    /// True if the file itself is corrupt or missing, so that a retry would fail again. Other
    /// errors are temporary: a full disk, or a lack of memory or file descriptors.
    pub fn is_file_corrupt(&self) -> bool {
        match self {
            Error::Invalid { .. } | Error::State(base::view::Error::Corrupt { .. }) => true,
            Error::Io { source, .. } => {
                let gone = [
                    std::io::ErrorKind::NotFound,
                    std::io::ErrorKind::UnexpectedEof,
                ];
                is_unreadable(source) || gone.contains(&source.kind())
            }
            _ => false,
        }
    }

    /// True if disk space, memory or file descriptors ran out, so that a later retry may succeed.
    pub fn is_resource_exhausted(&self) -> bool {
        match self {
            Error::NoSpace { .. } | Error::LowSpace { .. } => true,
            Error::Io { source, .. } => is_resource_exhausted(source),
            Error::State(error) => matches!(error, base::view::Error::Shortage { .. }),
            Error::Store(error) => error.is_resource_exhausted(),
            _ => false,
        }
    }

    fn invalid(path: &Path, why: impl Into<String>) -> Self {
        Error::Invalid {
            path: path.to_owned(),
            why: why.into(),
        }
    }
}

/// A finished snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SnapshotInfo {
    /// Last entry that the snapshot contains.
    pub index: Index,
    /// Term of that entry.
    pub term: Term,
    /// Revision that the snapshot contains.
    pub revision: Revision,
    /// Size of the file, bytes.
    pub bytes: u64,
    /// Checksum of the contents, as written in the file (xxh3-64, hex).
    pub checksum: String,
    /// File name inside the data directory.
    pub file: String,
}
