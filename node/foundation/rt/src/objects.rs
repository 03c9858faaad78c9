//! An object store that all managers share: the remote storage of topics.
//!
//! The production implementation is in the crate `object-storage`, which the simulator does not
//! link. Names are paths with `/`.

use crate::net::BoxFuture;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// After an error, and after its future was dropped, a change may still happen.
pub type Pending<T> = BoxFuture<'static, Result<T, Error>>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the object does not exist")]
    NotFound,
    /// Everything else, for people.
    #[error("{0}")]
    Failed(String),
}

/// No call blocks its thread. The caller sets time limits.
pub trait ObjectStore: Send + Sync {
    /// Writes or replaces an object, durably. Readers never find a part of it.
    fn put(&self, name: &str, content: Bytes) -> Pending<()>;
    /// Reads a range of bytes. Returns fewer if the object ends within it.
    fn read(&self, name: &str, range: Range<u64>) -> Pending<Bytes>;
    /// The last parts of the names of the objects and directories in `dir`. An upload that was
    /// interrupted may appear as its name, `#` and a number; it can be deleted.
    fn list(&self, dir: &str) -> Pending<Vec<String>>;
    /// Succeeds also if there is no such object.
    fn delete(&self, name: &str) -> Pending<()>;
}

pub type Objects = Arc<dyn ObjectStore>;
