//! Image registries: manifests and blobs by reference.
//!
//! Responses of a registry are not trusted: the caller verifies sizes and digests. The production
//! implementation is the crate `registry`, which uses HTTPS; the simulator does not link it.

use super::net::BoxFuture;
use bytes::Bytes;
use futures::stream::BoxStream;
use std::io;
use std::sync::Arc;

/// An error of a registry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The registry has responded that the image does not exist.
    #[error("{0}")]
    NotFound(String),
    /// Access is denied, or the request is invalid: a retry does not help.
    #[error("{0}")]
    Refused(String),
    /// The registry did not respond, or responded with an error: a retry may help.
    #[error("{0}")]
    Unreachable(String),
}

/// The contents of a blob as a stream.
pub type Blob = BoxStream<'static, io::Result<Bytes>>;

/// Implementation of the registries.
pub trait ImagesDriver: Send + Sync {
    /// The manifest or index of `image` (`host/name:tag` or `host/name@digest`).
    fn manifest(&self, image: &str) -> BoxFuture<'static, Result<Bytes, Error>>;
    /// The blob with `digest` in the repository of `image`.
    fn blob(&self, image: &str, digest: &str) -> BoxFuture<'static, Result<Blob, Error>>;
    /// The same registries with other credentials, in the format of Docker's `config.json`.
    fn with_credentials(&self, _text: &str) -> Result<Images, String> {
        Err("these registries do not accept credentials".to_owned())
    }
}

/// Access to all registries.
pub type Images = Arc<dyn ImagesDriver>;
