//! The images that workers have stored.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// In a worker's own API, `GET` returns [`NodeImages`], and `POST` prunes and returns [`Pruned`].
pub const WORKER_IMAGES_PATH: &str = "/v1/image-cache";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImagesAnswer {
    pub nodes: Vec<NodeImages>,
    /// One sentence for each worker that did not respond.
    pub errors: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeImages {
    pub node: String,
    /// The most recently used first.
    pub images: Vec<StoredImage>,
    /// Disk space of all images. A shared layer counts once.
    pub size_bytes: u64,
    /// What pruning would free.
    pub reclaimable_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredImage {
    /// Its reference. Empty for an unused image that version 0.1 has pulled.
    pub name: String,
    /// The digest of its manifest.
    pub digest: String,
    pub status: ImageStatus,
    pub size_bytes: u64,
    /// The part of its size that no other image shares.
    pub unique_bytes: u64,
}

/// Why a worker keeps an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImageStatus {
    InUse,
    Rollback,
    Standby,
    Unused,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PruneAnswer {
    pub nodes: Vec<Pruned>,
    /// One sentence for each worker that did not respond.
    pub errors: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pruned {
    pub node: String,
    /// The number of deleted images.
    pub images: u64,
    pub freed_bytes: u64,
}
