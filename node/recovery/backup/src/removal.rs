//! Removes the objects that no backup needs, while other commands create backups that may reuse
//! them. A storage has no locks, so each side first writes and then reads:
//!
//! - A removal stores the list of its objects, and then reads the manifests.
//! - A new backup stores its manifest, and then reads the lists.
//!
//! At least one sees the other: the removal spares the objects, or the backup is withdrawn. A list
//! stays as long as one of its objects exists, so a slow or crashed removal needs no timeout.

use super::Error;
use super::manifest::{Manifest, Position};
use super::topics::find_unused;
use bytes::Bytes;
use futures::{StreamExt, stream};
use rt::storage::{Error as StorageError, Storage};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

const SUFFIX: &str = ".removal";

/// An object that `new` needs, and that is gone or about to be removed. If there is none after
/// `new` was stored, its objects stay for as long as it does.
pub async fn find_missing(storage: &Storage, new: &Manifest) -> Result<Option<String>, Error> {
    let (name, mut needed) = (new.object_name(), new.images.object_names());
    for stored in new.topics.iter().flat_map(|topics| &topics.partitions) {
        needed.extend(stored.object_names(&name));
    }
    for stored in &new.volumes {
        needed.extend(stored.object_names(&name));
    }
    if needed.is_empty() {
        return Ok(None);
    }
    // In this order, because a list is deleted after its objects.
    let lists = read_lists(storage).await?;
    let mut safe = object_names(storage).await?;
    safe.retain(|name| !lists.values().any(|list| list.contains(name)));
    Ok(needed.into_iter().find(|name| !safe.contains(name)))
}

/// Removes the unused objects of the cluster's backups before `oldest`, also those that interrupted
/// commands have left.
pub(crate) async fn remove_before(storage: &Storage, oldest: Position) -> Result<(), Error> {
    let is_older = |of: Position| of.cluster == oldest.cluster && of < oldest;
    let announced = find_unused(storage, is_older).await?;
    if !announced.is_empty() {
        announce(storage, oldest, &announced).await?;
        let still_unused = find_unused(storage, is_older).await?;
        for name in &announced & &still_unused {
            storage.delete(&name).await?;
        }
    }
    let lists = read_lists(storage).await?;
    if !lists.is_empty() {
        let present = object_names(storage).await?;
        for (name, list) in lists {
            if list.is_disjoint(&present) {
                storage.delete(&name).await?;
            }
        }
    }
    Ok(())
}

pub(crate) async fn announce(
    storage: &Storage,
    oldest: Position,
    objects: &BTreeSet<String>,
) -> Result<(), Error> {
    let text = Vec::from_iter(objects.iter().map(String::as_str)).join("\n");
    // The hash keeps a list from replacing a different one.
    let (cluster, index, hash) = (oldest.cluster, oldest.index.0, xxh3_64(text.as_bytes()));
    let name = format!("{cluster}-{index:020}-{hash}{SUFFIX}");
    let content = stream::iter([Ok(Bytes::from(text))]).boxed();
    Ok(storage.put(&name, content).await?)
}

async fn read_lists(storage: &Storage) -> Result<BTreeMap<String, BTreeSet<String>>, Error> {
    let mut lists = BTreeMap::new();
    for object in storage.list().await? {
        if !object.name.ends_with(SUFFIX) || object.bytes == 0 {
            continue;
        }
        let bytes = match storage.read(&object.name, 0..object.bytes).await {
            Err(StorageError::NotFound(_)) => continue,
            read => read?,
        };
        let text = String::from_utf8_lossy(&bytes);
        lists.insert(object.name, text.lines().map(str::to_owned).collect());
    }
    Ok(lists)
}

async fn object_names(storage: &Storage) -> Result<BTreeSet<String>, Error> {
    let objects = storage.list().await?.into_iter();
    Ok(objects.map(|object| object.name).collect())
}
