//! The uploaded images of a backup. A layer is a tar archive. Later
//! backups refer to its objects instead of copying it again.

use super::tar_objects::TarObjects;
use super::volumes::StoredVolume;
use rt::storage::Storage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Images {
    /// The OCI config of each image, by its reference.
    pub configs: BTreeMap<String, String>,
    /// By diff id.
    pub layers: BTreeMap<String, StoredLayer>,
    /// Why the backup lacks images that services run.
    pub errors: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredLayer {
    /// The backup that has stored it. Its objects outlive that backup.
    pub backup: String,
    pub archive: StoredVolume,
}

impl Images {
    pub fn is_empty(&self) -> bool {
        self.configs.is_empty() && self.errors.is_empty()
    }

    pub(crate) fn object_names(&self) -> Vec<String> {
        self.layers
            .values()
            .flat_map(StoredLayer::object_names)
            .collect()
    }
}

impl StoredLayer {
    pub fn object_names(&self) -> Vec<String> {
        self.archive.object_names(&self.backup)
    }

    pub fn objects<'a>(&'a self, storage: &'a Storage) -> TarObjects<'a> {
        TarObjects::new(storage, &self.backup, &self.archive.name)
    }
}
