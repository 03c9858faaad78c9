//! Backups: a snapshot of the control group in one object, with everything that is needed to
//! restore it elsewhere. The records of topics are in further objects.
//!
//! A backup is a snapshot file, followed by a [`Manifest`] (`docs/internals/formats/backup-v1.md`).
//! So the snapshot is verified, copied and loaded by the code that managers use for their own, and
//! a list of backups needs only the end of each object.
//!
//! Reading order: [`manifest`], the format; [`file`](mod@file), a backup on the local disk;
//! [`archive`], storing, listing, fetching and removing them in an [`rt::storage`];
//! [`log`](mod@log), the entries after a backup; [`topics`], the records of partitions;
//! [`records`], those after a backup; [`volumes`]; [`images`] and their [`tar_objects`];
//! [`encryption`] of all these objects, and its [`keys`]; [`retention`], which backups stay;
//! [`prune`], removing the others; [`census`], which stacks were removed;
//! [`removal`], of objects that backups share; [`usage`], sizes;
//! [`points`], the restore points of stacks; [`successors`], where restored clusters continue;
//! [`seed`], its keys for a standby site; [`fetched`], what a restore starts from;
//! [`restored`], what it has made.
//!
//! This crate talks to no cluster: `operator::backups` gets the snapshot from a manager, and
//! the crate `restore` creates a cluster from it.

pub mod archive;
pub mod census;
pub mod encryption;
pub mod fetched;
pub mod file;
pub mod images;
pub mod keys;
pub mod log;
pub mod manifest;
pub mod points;
pub mod private_dir;
pub mod prune;
pub mod records;
pub mod removal;
pub mod restored;
pub mod retention;
pub mod seed;
pub mod successors;
pub mod tar_objects;
#[cfg(test)]
mod tests;
pub mod topics;
pub mod usage;
pub mod volumes;

pub use manifest::Manifest;

/// Why a backup cannot be stored or used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Storage(rt::storage::Error),
    /// The backup is incomplete or corrupt.
    #[error("backup {name} is corrupt: {why}")]
    Corrupt { name: String, why: String },
    /// Another version wrote the backup, in another format.
    #[error("{0}")]
    OtherFormat(String),
    /// A local file cannot be read or written.
    #[error("cannot {what} {path}: {source}")]
    Io {
        /// The failed operation.
        what: &'static str,
        path: String,
        source: std::io::Error,
    },
    /// The command is stopping.
    #[error(transparent)]
    Closed(#[from] rt::io_thread::Closed),
}

impl Error {
    /// Whether stored data is corrupt or missing, so that no retry will succeed.
    pub fn is_corruption(&self) -> bool {
        matches!(
            self,
            Error::Corrupt { .. } | Error::Storage(rt::storage::Error::NotFound(_))
        )
    }
}

impl From<rt::storage::Error> for Error {
    fn from(error: rt::storage::Error) -> Self {
        match error {
            rt::storage::Error::Corrupt { name, why } => Error::Corrupt { name, why },
            other => Error::Storage(other),
        }
    }
}

impl From<repository::Error> for Error {
    fn from(error: repository::Error) -> Self {
        match error {
            repository::Error::Storage(error) => Error::Storage(error),
            repository::Error::Corrupt { repository, why } => Error::Corrupt {
                name: repository,
                why,
            },
            other => Error::Storage(rt::storage::Error::Failed(other.to_string())),
        }
    }
}
