//! The volumes of a backup. Each is a snapshot in the volume's own [`repository`]:
//!
//! ```text
//! volumes/CLUSTER-KEY/NAME
//! ```
//!
//! A snapshot belongs to one backup, and lives as long as that does. Before it is written, the
//! backup stores a small object, its *claim*. That takes part in [`super::removal`] like all
//! objects of a backup, and so protects the snapshot until the manifest exists.

use super::Error;
use super::keys::{Keyring, missing_key};
use super::manifest::{Manifest, SUFFIX as BACKUP_SUFFIX};
use super::tar_objects::OBJECT_BYTES;
use base::types::ClusterId;
use cluster_types::retention::DAY_MS;
use rand_core::Rng;
use repository::{Id, Repository};
use rt::Rngs;
use rt::storage::{Error as StorageError, Storage};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Suffix of the names of objects.
pub const SUFFIX: &str = ".volume";
/// The subdirectory of all repositories.
const DIR: &str = "volumes";
const CLAIM: &str = "claim";
/// Packs without a snapshot may belong to a backup that is still running, and stay this long.
const UNFINISHED_MS_MAX: u64 = 2 * DAY_MS;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVolume {
    pub name: String,
    /// The length of its tar archive, or of the used part of its image.
    pub bytes: u64,
    /// None if the volume has failed, or is in [`super::tar_objects`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<VolumeSnapshot>,
    /// Of an archive in [`super::tar_objects`].
    pub crc32c: u32,
    /// Files that tasks have changed during the copy. Only 0.1 stored such copies.
    pub changed_files: u64,
    /// How long its writers were frozen. Absent in backups of 0.1, which froze nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<u64>,
    /// Equal for the volumes of a backup that share a snapshot, such as a database's tables and its
    /// log. They are only consistent with each other if they come from one backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<usize>,
    /// Why the backup lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSnapshot {
    pub id: Id,
    /// What was uploaded for it.
    pub added_bytes: u64,
    /// The size of a replicated volume, whose blocks it has. None: it has a tar archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_bytes: Option<u64>,
    /// The number of blobs of the previous snapshot that the storage had lost.
    #[serde(default)]
    pub lost_blobs: u64,
}

impl StoredVolume {
    pub fn new(name: &str) -> Self {
        StoredVolume {
            name: name.to_owned(),
            ..StoredVolume::default()
        }
    }

    /// The bytes that its backup has added to the storage for it.
    pub fn added_bytes(&self) -> u64 {
        self.snapshot
            .map_or(self.bytes, |snapshot| snapshot.added_bytes)
    }

    /// The objects outside the repository that it needs.
    pub(crate) fn object_names(&self, backup: &str) -> Vec<String> {
        if self.snapshot.is_some() {
            return vec![self.object_name(backup, CLAIM)];
        }
        let numbers = 0..self.bytes.div_ceil(OBJECT_BYTES as u64);
        let names = numbers.map(|number| self.object_name(backup, &format!("{number:06}")));
        names.collect()
    }

    pub(crate) fn object_name(&self, backup: &str, part: &str) -> String {
        let stem = backup.trim_end_matches(BACKUP_SUFFIX);
        format!("{stem}.{}_{part}{SUFFIX}", self.name)
    }
}

/// The repositories in a storage.
#[derive(Clone, Copy)]
pub struct Repositories<'a> {
    pub storage: &'a Storage,
    pub keys: &'a Keyring,
    pub rngs: &'a Rngs,
}

/// The directory of the repository that has the volume `name` of `backup`, within the storage.
pub fn repository_dir(backup: &Manifest, name: &str) -> String {
    dir_of(backup.cluster, backup.storage_key, name)
}

fn dir_of(cluster: ClusterId, key: u64, name: &str) -> String {
    format!("{DIR}/{cluster}-{key:016x}/{name}")
}

impl Repositories<'_> {
    /// The repository that has the volume `name` of `backup`. Fails if its key is unknown.
    pub fn open(&self, backup: &Manifest, name: &str) -> Result<Repository, Error> {
        self.open_dir(&repository_dir(backup, name), backup.storage_key)
    }

    /// Must precede the snapshot of the volume `name` for `backup`.
    pub async fn claim(&self, backup: &str, name: &str) -> Result<(), Error> {
        let object = StoredVolume::new(name).object_name(backup, CLAIM);
        Ok(self.storage.put_bytes(&object, CLAIM.into()).await?)
    }

    /// Deletes the snapshots whose backups are gone, and the data that only they needed. `kept` are
    /// the cluster's readable backups. One repository that fails does not stop the others.
    pub async fn prune(
        &self,
        cluster: ClusterId,
        kept: &[Manifest],
        now_ms: u64,
    ) -> Result<(), Error> {
        let prefix = format!("{DIR}/{cluster}-");
        let objects = self.storage.list_under(DIR).await?;
        let found = objects.iter().filter_map(|object| {
            let mut parts = object.name.strip_prefix(&prefix)?.split('/');
            let key = u64::from_str_radix(parts.next()?, 16).ok()?;
            let name = parts.next()?;
            // A repository that has only the two files for restic is empty.
            (!["config", "keys"].contains(&parts.next()?)).then_some((key, name))
        });

        let mut result = Ok(());
        for (key, name) in BTreeSet::from_iter(found) {
            let pruning = async {
                let repository = self.open_dir(&dir_of(cluster, key, name), key)?;
                self.prune_one(&repository, name, kept, now_ms).await
            };
            result = result.and(pruning.await);
        }
        result
    }

    async fn prune_one(
        &self,
        repository: &Repository,
        name: &str,
        kept: &[Manifest],
        now_ms: u64,
    ) -> Result<(), Error> {
        // In this order, because a claim is written before its snapshot.
        let snapshots = repository.snapshots().await?;
        let objects = self.storage.list().await?.into_iter();
        let objects = BTreeSet::from_iter(objects.map(|object| object.name));

        let volumes = kept.iter().flat_map(|backup| &backup.volumes);
        let named = BTreeSet::from_iter(volumes.filter_map(|volume| Some(volume.snapshot?.id)));
        let claim = |backup: &str| StoredVolume::new(name).object_name(backup, CLAIM);
        let is_alive =
            |backup: &String| objects.contains(backup) || objects.contains(&claim(backup));

        let mut written_until_ms = now_ms.saturating_sub(UNFINISHED_MS_MAX);
        for snapshot in snapshots {
            if !named.contains(&snapshot.id) && !snapshot.backup.as_ref().is_some_and(is_alive) {
                repository.forget(snapshot.id).await?;
                written_until_ms = written_until_ms.max(snapshot.written_ms);
            }
        }

        match repository::prune(repository, written_until_ms).await {
            // Another pruner is at work, and the next run completes what both have left.
            Err(repository::Error::Overtaken) => Ok(()),
            pruned => Ok(pruned?),
        }
    }

    fn open_dir(&self, dir: &str, key: u64) -> Result<Repository, Error> {
        let unknown = || StorageError::Failed(missing_key(dir, key));
        let key = self.keys.get(key).ok_or_else(unknown)?;

        let mut salt = [0; 32];
        self.rngs.unique_stream("repository").fill_bytes(&mut salt);
        Ok(Repository::new(self.storage, dir, &key.secret, salt))
    }
}
