//! A restore point that was read from the storage.

use super::{Points, message};
use backup::Manifest;
use backup::points::Point;
use backup::removal::find_missing;
use fleet::stack::recovery::VolumeShape;
use operator::backups::points::read_definition;
use secrets::seal::{SealContext, Sealed};
use serde::{Deserialize, Serialize};
use service::release::ReleaseService;
use service::restore::PointInfo;
use std::collections::BTreeMap;

/// What a point has of the replicated state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Definition {
    /// In dependency order.
    pub(super) services: Vec<ReleaseService>,
    pub(super) commit: Option<String>,
    pub(super) volumes: Vec<VolumeShape>,
    /// They have a key of their own, because an admin may read the storage key but no secret.
    pub(super) secrets: BTreeMap<String, Sealed>,
}

pub(super) struct StoredPoint {
    pub(super) manifest: Manifest,
    pub(super) point: Point,
    pub(super) info: PointInfo,
    pub(super) definition: Definition,
}

impl Definition {
    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a definition is plain data with text keys")
    }
}

impl StoredPoint {
    /// Fails if the point, or one of its objects outside the repositories, is missing.
    pub(super) async fn read(points: &Points, id: u64) -> Result<Self, String> {
        let storage = &points.repository.storage;
        let unreadable = |why: &dyn std::fmt::Display| format!("restore point {id}: {why}");

        let manifest = points.find(id).await.map_err(|error| unreadable(&error))?;
        let manifest = manifest.ok_or_else(|| unreadable(&"it is no longer in the storage"))?;
        let (point, info) = (manifest.point.clone().zip(backup::points::info(&manifest)))
            .ok_or_else(|| unreadable(&"it is a backup of the whole cluster"))?;

        let missing = find_missing(storage, &manifest).await;
        if let Some(object) = missing.map_err(|error| unreadable(&error))? {
            return Err(unreadable(&format!("its object {object} is missing")));
        }

        let json = read_definition(&points.repository, &point).await;
        let json = json.map_err(|error| unreadable(&message(error)))?;
        Ok(StoredPoint {
            definition: serde_json::from_slice(&json).map_err(|error| unreadable(&error))?,
            manifest,
            point,
            info,
        })
    }
}

/// No value in the log has version zero, so neither can stand in for the other.
pub(super) fn secret_context(name: &str) -> SealContext<'_> {
    SealContext::Value { name, version: 0 }
}
