//! The uploaded images of a backup, which no registry has.

use super::fetch::find;
use super::reason;
use crate::images::{Upload, read};
use crate::{Progress, local};
use backup::Manifest;
use backup::archive::find_newest;
use backup::fetched::Until;
use backup::images::{Images, StoredLayer};
use backup::tar_objects::TarObjects;
use client::remote::{Error, Remote};
use rt::storage::Storage;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Stores the `wanted` images, each with whether it is required, and adds them to the manifest.
pub(super) async fn store(
    remote: &Remote,
    storage: &Storage,
    manifest: &mut Manifest,
    wanted: &BTreeMap<String, bool>,
    is_full: bool,
) -> Result<(), Error> {
    // An encrypted backup never builds on plaintext.
    let is_encrypted = manifest.is_encrypted();
    let is_base =
        |old: &Manifest| !old.images.configs.is_empty() && old.is_encrypted() == is_encrypted;
    let base = find_newest(storage, manifest.cluster, is_base).await;
    let base = base.map_err(local)?.filter(|_| !is_full);
    let mut known = base.map(|base| base.images).unwrap_or_default();
    let objects = storage.list().await.map_err(local)?.into_iter();
    let present: BTreeSet<String> = objects.map(|object| object.name).collect();
    known.layers.retain(|_, layer| {
        layer
            .object_names()
            .iter()
            .all(|name| present.contains(name))
    });
    // They change the name of the backup.
    manifest.images.configs = wanted
        .keys()
        .map(|image| (image.clone(), String::new()))
        .collect();
    let mut copier = Copier {
        remote,
        storage,
        backup: manifest.object_name(),
        known,
        stored: Images::default(),
    };
    for (image, &is_required) in wanted {
        if let Err(error) = copier.copy_image(image).await
            && is_required
        {
            copier.stored.errors.insert(image.clone(), reason(&error));
        }
    }
    manifest.images = copier.stored;
    Ok(())
}

/// Uploads the images of a backup to the workers. Returns the result for each.
pub async fn restore(
    remote: &Remote,
    storage: &Storage,
    backup: Option<String>,
    progress: Progress<'_>,
) -> Result<BTreeMap<String, Result<String, String>>, Error> {
    let found = find(storage, backup, Until::default()).await?;
    let (images, mut results) = (found.manifest.map_err(local)?.images, BTreeMap::new());
    for (image, why) in &images.errors {
        let message = format!("not in this backup ({why}): run `seaworthy apply` again");
        results.insert(image.clone(), Err(message));
    }
    for (image, config) in &images.configs {
        progress(&format!("restoring image {image} ..."));
        let mut upload = Upload::new(remote, image.clone(), config.clone());
        let uploading = async {
            while let Some(diff_id) = upload.next_layer().await? {
                let layer = images.layers.get(&diff_id);
                let layer =
                    layer.ok_or_else(|| local(format!("the backup is missing layer {diff_id}")))?;
                let mut objects = layer.objects(storage);
                while let Some(object) = objects.read(&layer.archive).await.map_err(local)? {
                    upload.write(&object).await?;
                }
                upload.end_layer().await?;
            }
            Ok::<_, Error>("restored".to_owned())
        };
        results.insert(
            image.clone(),
            uploading.await.map_err(|error| reason(&error)),
        );
    }
    Ok(results)
}

struct Copier<'a> {
    remote: &'a Remote,
    storage: &'a Storage,
    backup: String,
    /// What the storage has already. No worker is asked for it.
    known: Images,
    stored: Images,
}

impl Copier<'_> {
    async fn copy_image(&mut self, image: &str) -> Result<(), Error> {
        let config = match self.known.configs.remove(image) {
            Some(config) => config,
            None => self.read_config(image).await?,
        };
        let parsed: Value = serde_json::from_str(&config).map_err(local)?;
        let diff_ids: Vec<String> =
            serde_json::from_value(parsed["rootfs"]["diff_ids"].clone()).map_err(local)?;
        for diff_id in diff_ids {
            let layer = match self.known.layers.remove(&diff_id) {
                Some(layer) => layer,
                None if self.stored.layers.contains_key(&diff_id) => continue,
                None => self.copy_layer(image, &diff_id).await?,
            };
            self.stored.layers.insert(diff_id, layer);
        }
        self.stored.configs.insert(image.to_owned(), config);
        Ok(())
    }

    async fn read(
        &self,
        image: &str,
        diff_id: Option<&str>,
        offset: u64,
    ) -> Result<(Vec<u8>, bool), Error> {
        let (part, is_last) = read(self.remote, image, diff_id, offset).await?;
        if !is_last && (part.is_empty() || diff_id.is_none() && offset > CONFIG_BYTES_MAX) {
            return Err(local("a worker sent more data than expected"));
        }
        Ok((part, is_last))
    }

    async fn read_config(&self, image: &str) -> Result<String, Error> {
        let mut config = Vec::new();
        loop {
            let (part, is_last) = self.read(image, None, config.len() as u64).await?;
            config.extend(part);
            if is_last {
                return String::from_utf8(config).map_err(local);
            }
        }
    }

    async fn copy_layer(&self, image: &str, diff_id: &str) -> Result<StoredLayer, Error> {
        // Longer than the name of any volume.
        let name = diff_id.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        let mut objects = TarObjects::new(self.storage, &self.backup, &name);
        let (mut hash, mut offset) = (Sha256::new(), 0);
        loop {
            let (part, is_last) = self.read(image, Some(diff_id), offset).await?;
            offset += part.len() as u64;
            hash.update(&part);
            objects.write(&part).await.map_err(local)?;
            if is_last {
                break;
            }
        }
        if diff_id
            != format!(
                "sha256:{}",
                base16ct::lower::encode_string(&hash.finalize())
            )
        {
            return Err(local(format!(
                "a worker's copy of layer {diff_id} is corrupt"
            )));
        }
        Ok(StoredLayer {
            backup: self.backup.clone(),
            archive: objects.finish().await.map_err(local)?,
        })
    }
}
