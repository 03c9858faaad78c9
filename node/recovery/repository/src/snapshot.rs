//! A snapshot: the file that names the root tree of one backup.

use crate::{Error, FileKind, Id, Repository};
use serde::{Deserialize, Serialize};
use std::time::{Duration, UNIX_EPOCH};

/// The last millisecond of the year 9999. RFC 3339 has no later one.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

#[derive(Serialize, Deserialize)]
pub(crate) struct Snapshot {
    time: String,
    pub(crate) tree: Id,
    paths: Vec<String>,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    tags: Vec<String>,
    /// restic ignores it.
    #[serde(rename = "seaworthy")]
    pub(crate) details: Details,
}

/// Times are milliseconds since the Unix epoch.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Details {
    /// The size of the block device. None for a tar archive.
    pub(crate) image_bytes: Option<u64>,
    /// When its blobs were last looked for, and a sample of the packs was read.
    pub(crate) checked_ms: u64,
    /// When all data was last compared with the volume, regardless of fingerprints.
    pub(crate) compared_ms: u64,
}

impl Snapshot {
    pub(crate) fn new(tree: Id, time_ms: u64, backup: &str, details: Details) -> Self {
        let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX));
        let layout = match details.image_bytes {
            Some(_) => "image",
            None => "archive",
        };
        Snapshot {
            time: humantime::format_rfc3339_millis(time).to_string(),
            tree,
            paths: vec!["/".to_owned()],
            hostname: "seaworthy".to_owned(),
            tags: vec![layout.to_owned(), backup.to_owned()],
            details,
        }
    }
}

/// A snapshot that exists.
pub struct ListedSnapshot {
    pub id: Id,
    /// See [`crate::Options::backup`]. None if the file is corrupt.
    pub backup: Option<String>,
    /// By the storage's clock, in milliseconds since the Unix epoch.
    pub written_ms: u64,
}

impl Repository {
    pub async fn snapshots(&self) -> Result<Vec<ListedSnapshot>, Error> {
        let mut listed = Vec::new();
        for (id, object) in self.list(FileKind::Snapshot).await? {
            let backup = match self.read_snapshot(id, object.bytes).await {
                Ok(Some(mut snapshot)) => snapshot.tags.pop(),
                Ok(None) => continue,
                Err(Error::Corrupt { .. }) => None,
                Err(error) => return Err(error),
            };
            listed.push(ListedSnapshot {
                id,
                backup,
                written_ms: object.modified_ms,
            });
        }
        Ok(listed)
    }

    /// Deletes a snapshot. Its data stays until [`crate::prune`] frees it.
    pub async fn forget(&self, snapshot: Id) -> Result<(), Error> {
        self.delete(FileKind::Snapshot, snapshot).await
    }

    /// Fails with [`Error::Corrupt`] if the snapshot is missing or corrupt.
    pub(crate) async fn find_snapshot(&self, id: Id) -> Result<Snapshot, Error> {
        let snapshot = match self.list(FileKind::Snapshot).await?.get(&id) {
            Some(object) => self.read_snapshot(id, object.bytes).await?,
            None => None,
        };
        snapshot.ok_or_else(|| self.corrupt(format!("snapshot {id:.8} is missing")))
    }

    /// None if it was deleted.
    pub(crate) async fn read_snapshot(
        &self,
        id: Id,
        bytes: u64,
    ) -> Result<Option<Snapshot>, Error> {
        let Some(file) = self.read(FileKind::Snapshot, id, 0..bytes).await? else {
            return Ok(None);
        };
        let unreadable = || self.corrupt(format!("snapshot {id:.8} cannot be decrypted"));
        self.decode_json(&file).ok_or_else(unreadable).map(Some)
    }
}
