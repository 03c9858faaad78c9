//! Removes the objects that no backup needs, while other commands create backups that may reuse
//! them. A storage has no locks, so each side first writes and then reads:
//!
//! - A removal stores the list of its objects, and then reads the manifests.
//! - A new backup stores its manifest, and then reads the lists.
//!
//! At least one sees the other: the removal spares the objects, or the backup is withdrawn. A list
//! stays as long as one of its objects exists, so a slow or crashed removal needs no timeout.
//!
//! A command that may not delete withdraws its backup with a marker, which hides it.

use super::Error;
use super::manifest::{Manifest, parse_name};
use super::prune::read_all;
use super::topics::backup_of;
use base::types::ClusterId;
use bytes::Bytes;
use rt::storage::{Error as StorageError, Storage};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

const SUFFIX: &str = ".removal";
/// Follows the name of a backup that was withdrawn.
const WITHDRAWN_SUFFIX: &str = ".withdrawn";

/// The objects that exist, and that no removal has announced.
pub(crate) struct Inventory(BTreeSet<String>);

impl Inventory {
    pub(crate) async fn read(storage: &Storage) -> Result<Self, Error> {
        // In this order, because a list is deleted after its objects.
        let lists = read_lists(storage).await?;
        let mut safe = object_names(storage).await?;
        safe.retain(|name| !lists.values().any(|list| list.contains(name)));
        Ok(Inventory(safe))
    }

    pub(crate) fn find_missing(&self, backup: &Manifest) -> Option<String> {
        let mut needed = backup.needed_objects().into_iter();
        needed.find(|name| !self.0.contains(name))
    }
}

/// An object that `new` needs, and that is gone or about to be removed. If there is none after
/// `new` was stored, its objects stay for as long as it does.
pub async fn find_missing(storage: &Storage, new: &Manifest) -> Result<Option<String>, Error> {
    if new.needed_objects().is_empty() {
        return Ok(None);
    }
    Ok(Inventory::read(storage).await?.find_missing(new))
}

/// Takes back a stored backup that may lose objects.
pub async fn withdraw(storage: &Storage, backup: &str) -> Result<(), Error> {
    match storage.delete(backup).await {
        Err(StorageError::Denied(_)) => {
            let content = Bytes::from(backup.to_owned());
            Ok(storage
                .put_bytes(&withdrawal_marker(backup), content)
                .await?)
        }
        deleted => Ok(deleted?),
    }
}

pub(crate) fn withdrawal_marker(backup: &str) -> String {
    format!("{backup}{WITHDRAWN_SUFFIX}")
}

/// Whether an object belongs to this protocol. Every command must be able to read those.
pub(crate) fn is_marker(name: &str) -> bool {
    name.ends_with(SUFFIX) || name.ends_with(WITHDRAWN_SUFFIX)
}

/// Deletes the backups of a cluster that a marker hides, and then the markers.
pub(crate) async fn remove_withdrawn(storage: &Storage, cluster: ClusterId) -> Result<(), Error> {
    for marker in object_names(storage).await? {
        if let Some(backup) = marker.strip_suffix(WITHDRAWN_SUFFIX)
            && parse_name(backup).is_some_and(|position| position.cluster == cluster)
        {
            storage.delete(backup).await?;
            storage.delete(&marker).await?;
        }
    }
    Ok(())
}

/// Removes the objects of a cluster that are given up, and that no backup needs. Also finishes
/// removals that were interrupted.
pub(crate) async fn remove_unused(
    storage: &Storage,
    cluster: ClusterId,
    is_given_up: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let mut lists = read_lists(storage).await?;
    let mut announced = find_unused(storage, cluster).await?;
    announced.retain(|name| is_given_up(name) || lists.values().any(|list| list.contains(name)));

    if !announced.is_empty() {
        let name = announce(storage, cluster, &announced).await?;
        let still_unused = find_unused(storage, cluster).await?;
        for object in announced.intersection(&still_unused) {
            storage.delete(object).await?;
        }
        lists.insert(name, announced);
    }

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

/// The objects of a cluster's backups that do not exist, or not yet, unless a later backup builds
/// on them.
pub(crate) async fn find_unused(
    storage: &Storage,
    cluster: ClusterId,
) -> Result<BTreeSet<String>, Error> {
    let names = object_names(storage).await?;
    let (manifests, _) = read_all(storage, cluster).await?;
    let needed = BTreeSet::from_iter(manifests.iter().flat_map(Manifest::needed_objects));

    let unused = names.difference(&needed).filter(|name| {
        let backup = backup_of(name).filter(|backup| !names.contains(backup));
        let position = backup.and_then(|backup| parse_name(&backup));
        position.is_some_and(|position| position.cluster == cluster)
    });
    Ok(unused.cloned().collect())
}

/// Stores a list of objects. Returns its name.
pub(crate) async fn announce(
    storage: &Storage,
    cluster: ClusterId,
    objects: &BTreeSet<String>,
) -> Result<String, Error> {
    let text = Vec::from_iter(objects.iter().map(String::as_str)).join("\n");
    // The hash keeps a list from replacing a different one.
    let name = format!("{cluster}-{}{SUFFIX}", xxh3_64(text.as_bytes()));
    storage.put_bytes(&name, text.into()).await?;
    Ok(name)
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
