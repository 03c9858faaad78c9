//! How a manager passes an uploaded image to a worker.

use crate::image_source::ImageSource;
use base::types::WorkerId;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Takes an [`UploadRequest`] in the framing of [`crate::volume::encode`], and returns
/// [`UploadStatus`]. Repeating a request is harmless.
pub const PATH: &str = "/v1/image-uploads";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum UploadRequest {
    /// Stores the image whose configuration follows: from `sources`, or else from written layers.
    Store {
        image: String,
        sources: Vec<ImageSource>,
    },
    /// A part of a layer's archive follows, in any compression.
    Write {
        image: String,
        diff_id: String,
        offset: u64,
        is_last: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum UploadStatus {
    /// These layers must be written first.
    Missing {
        diff_ids: Vec<String>,
    },
    InProgress,
    /// Verified and synced.
    Stored,
}

/// Orders workers by rendezvous hashing. The versions of an image go to the same workers, which
/// have most of their layers, and managers find them there without a record.
pub fn rank(image: &str, worker: WorkerId) -> Vec<u8> {
    let name = service::uploaded::repository(image);
    Sha256::digest(format!("{name} {}", worker.0)).to_vec()
}
