//! The images that workers have stored.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
    Uploaded,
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = PushRequest { config: "{}".to_owned(), ..PushRequest::default() })]
pub struct PushRequest {
    /// The image's OCI configuration, byte for byte.
    pub config: String,
    /// From the previous response.
    #[serde(default)]
    pub stored: Vec<String>,
    /// From the previous response.
    #[serde(default)]
    pub failed: BTreeMap<String, String>,
    /// The placement constraints of each service that will run it. It is stored only on workers
    /// that suit one of them. By default, those of the services that have an image of this name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub placements: Vec<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PushAnswer {
    /// Whether enough workers have the image. Otherwise send what is missing, and ask again.
    pub complete: bool,
    /// The workers that have it.
    pub stored: Vec<String>,
    /// The workers that could not store it, with their errors.
    pub failed: BTreeMap<String, String>,
    /// The diff ids of the layers to send to `receiver`.
    pub missing: Vec<String>,
    pub receiver: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImagePart {
    pub data_base64: String,
    pub last: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = PlatformsRequest::default())]
pub struct PlatformsRequest {
    /// The placement constraints of the service that will run the image.
    #[serde(default)]
    pub constraints: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlatformsAnswer {
    /// Of the matching workers that run containers, such as `linux/amd64`.
    pub platforms: Vec<String>,
}
