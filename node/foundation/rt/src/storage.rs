//! Where backups are kept: objects with a name, in a directory or an object store. A name with
//! slashes is in a subdirectory.
//!
//! The production implementation is the crate `object-storage`, which uses TLS; the simulator does
//! not link it.

use crate::net::BoxFuture;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// An error of the storage.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("there is no object {0}")]
    NotFound(String),
    /// The credentials lack the permission.
    #[error("{0}")]
    Denied(String),
    /// An encrypted object has failed its authentication.
    #[error("the object {name} is corrupt: {why}")]
    Corrupt { name: String, why: String },
    /// Everything else, for people.
    #[error("{0}")]
    Failed(String),
}

/// The contents of an object that is being written.
pub type Content = BoxStream<'static, io::Result<Bytes>>;

/// An object in the storage.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    pub name: String,
    pub bytes: u64,
}

/// An object in a subdirectory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NestedObject {
    /// The whole name, including the subdirectory.
    pub name: String,
    pub bytes: u64,
    /// When it was written, by the storage's clock, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
}

/// Implementation of a storage.
pub trait StorageDriver: Send + Sync {
    /// Writes an object, or replaces it. Until this returns, readers find the former object or
    /// none, never a part of the new one.
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), Error>>;
    /// Reads a range that begins inside the object. It is cut off at the end of the object.
    fn read(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, Error>>;
    /// The objects that are in no subdirectory.
    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, Error>>;
    /// The objects at any depth below `dir`, which has no trailing slash and need not exist.
    fn list_under(&self, dir: &str) -> BoxFuture<'static, Result<Vec<NestedObject>, Error>>;
    /// Succeeds if the object does not exist.
    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), Error>>;
}

/// Access to a storage. Clones share it.
#[derive(Clone)]
pub struct Storage(Arc<dyn StorageDriver>);

impl Storage {
    pub fn new(driver: impl StorageDriver + 'static) -> Self {
        Storage(Arc::new(driver))
    }

    pub async fn put(&self, name: &str, content: Content) -> Result<(), Error> {
        self.0.put(name, content).await
    }

    pub async fn put_bytes(&self, name: &str, content: Bytes) -> Result<(), Error> {
        self.put(name, stream::iter([Ok(content)]).boxed()).await
    }

    /// Reads a range that begins inside the object. It is cut off at the end of the object.
    pub async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        self.0.read(name, range).await
    }

    /// The objects that are in no subdirectory, sorted by name.
    pub async fn list(&self) -> Result<Vec<Object>, Error> {
        let mut objects = self.0.list().await?;
        objects.sort_unstable();
        Ok(objects)
    }

    /// The objects at any depth below `dir`, sorted by name. The list is not atomic: it may miss
    /// objects that are written or deleted meanwhile.
    pub async fn list_under(&self, dir: &str) -> Result<Vec<NestedObject>, Error> {
        let mut objects = self.0.list_under(dir).await?;
        objects.sort_unstable();
        Ok(objects)
    }

    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        self.0.delete(name).await
    }
}
