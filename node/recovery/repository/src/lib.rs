//! Stores the backups of a volume in restic's format, and only what has changed.
//!
//! A repository holds the snapshots of one volume. Data is cut into *blobs*, which are compressed,
//! encrypted, named by their hash, and collected in *packs*. `restic` can check and restore what
//! this crate writes; see "References" in its manual, and `docs/internals/formats/repository.md`.
//!
//! There are no locks. Any number of writers, readers and pruners may work at once, and any of them
//! may crash. Only a pruner deletes. [`removal`] explains why that is safe.
//!
//! Reading order: `crypto`, `pack`, `index`, `tree` and `snapshot`, the format; `blobs`, how blobs
//! are found and read; `reader`; `parent` and `writer`; `difference` and `unchanged`, for
//! restores; `check`; `removal`, `blob_set` and `prune`.
//!
//! This crate does not decide which snapshots to keep, and talks to no cluster.

mod blob_set;
mod blobs;
mod check;
mod crypto;
mod difference;
mod id;
mod index;
mod pack;
mod parent;
mod prune;
mod reader;
pub mod removal;
mod snapshot;
#[cfg(test)]
mod tests;
mod tree;
mod unchanged;
mod writer;

pub use difference::{ComparedImage, Difference};
pub use id::Id;
pub use prune::prune;
pub use reader::{Reader, SegmentData};
pub use snapshot::ListedSnapshot;
pub use unchanged::Unchanged;
pub use writer::{Options, Source, Writer, Written};

use bytes::Bytes;
use crypto::Keys;
use rt::storage::{Error as StorageError, NestedObject, Storage};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The first byte of an index or a snapshot whose JSON is compressed.
const COMPRESSED_FILE: u8 = 2;
/// The most that a blob, an index or a snapshot may have after decompression.
const PLAINTEXT_BYTES_MAX: usize = 256 << 20;
/// Requests to the storage that run at the same time.
const REQUESTS_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Something that is needed is missing from the storage, or corrupt.
    #[error("{repository} is corrupt: {why}")]
    Corrupt { repository: String, why: String },
    /// The volume cannot be read, or its worker has broken the protocol.
    #[error("{0}")]
    Source(String),
    /// Nothing is lost, but the operation must begin again.
    #[error("a concurrent prune has removed data that this operation needed")]
    Overtaken,
}

/// Access to a repository, which need not exist yet. Clones share it.
#[derive(Clone)]
pub struct Repository {
    storage: Storage,
    dir: String,
    keys: Arc<Keys>,
}

/// The subdirectories of a repository. Their files are named by the hash of their contents.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileKind {
    Key,
    Snapshot,
    Index,
    Pack,
}

impl Repository {
    /// The repository in the subdirectory `dir` of `storage`. Its keys are derived from `secret`
    /// and `dir`. `salt` must be random, and new for each call: it makes the names of files unique.
    pub fn new(storage: &Storage, dir: &str, secret: &[u8; 32], salt: [u8; 32]) -> Self {
        Repository {
            storage: storage.clone(),
            dir: dir.to_owned(),
            keys: Arc::new(Keys::derive(secret, dir, salt)),
        }
    }

    /// The password with which `restic` opens this repository, and no other.
    pub fn password(&self) -> Zeroizing<String> {
        self.keys.password()
    }

    /// Writes the two files that only `restic` needs. They are the same each time.
    async fn initialize(&self) -> Result<(), Error> {
        self.put(FileKind::Key, self.keys.key_file()).await?;
        let name = format!("{}/config", self.dir);
        let config = self.keys.config_file().into();
        Ok(self.storage.put_bytes(&name, config).await?)
    }

    fn name(&self, kind: FileKind, id: Id) -> String {
        let dir = self.subdir(kind);
        match kind {
            FileKind::Pack => format!("{dir}/{:02x}/{id}", id.0[0]),
            _ => format!("{dir}/{id}"),
        }
    }

    fn subdir(&self, kind: FileKind) -> String {
        let name = match kind {
            FileKind::Key => "keys",
            FileKind::Snapshot => "snapshots",
            FileKind::Index => "index",
            FileKind::Pack => "data",
        };
        format!("{}/{name}", self.dir)
    }

    /// Ignores files that are not named by an id.
    async fn list(&self, kind: FileKind) -> Result<BTreeMap<Id, NestedObject>, Error> {
        let objects = self.storage.list_under(&self.subdir(kind)).await?;
        let named = objects.into_iter().filter_map(|mut object| {
            let name = std::mem::take(&mut object.name);
            Some((name.rsplit('/').next()?.parse().ok()?, object))
        });
        Ok(named.collect())
    }

    async fn put(&self, kind: FileKind, contents: Vec<u8>) -> Result<Id, Error> {
        let id = Id::of(&contents);
        let name = self.name(kind, id);
        self.storage.put_bytes(&name, contents.into()).await?;
        Ok(id)
    }

    /// None if the file does not exist.
    async fn read(
        &self,
        kind: FileKind,
        id: Id,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Error> {
        if range.is_empty() {
            return Ok(Some(Bytes::new()));
        }
        match self.storage.read(&self.name(kind, id), range).await {
            Err(StorageError::NotFound(_)) => Ok(None),
            read => Ok(Some(read?)),
        }
    }

    async fn delete(&self, kind: FileKind, id: Id) -> Result<(), Error> {
        Ok(self.storage.delete(&self.name(kind, id)).await?)
    }

    /// The contents of an index or a snapshot, before their encryption.
    fn encode_json(value: &impl Serialize) -> Vec<u8> {
        let json = serde_json::to_vec(value).expect("it is plain data with string keys");
        [&[COMPRESSED_FILE], &pack::compress(&json)[..]].concat()
    }

    /// None if the file is corrupt.
    fn decode_json<T: DeserializeOwned>(&self, file: &[u8]) -> Option<T> {
        let plaintext = self.keys.decrypt(file)?;
        match plaintext.split_first()? {
            (&COMPRESSED_FILE, compressed) => {
                serde_json::from_slice(&pack::decompress_stream(compressed)?).ok()
            }
            _ => serde_json::from_slice(&plaintext).ok(),
        }
    }

    fn corrupt(&self, why: impl Into<String>) -> Error {
        Error::Corrupt {
            repository: self.dir.clone(),
            why: why.into(),
        }
    }
}
