//! The restore points of stacks. Each stack has a part of the storage to itself:
//!
//! ```text
//! stacks/NAME/points/     manifests, the objects of topics, keys and images, and removal markers
//! stacks/NAME/volumes/    the repositories of its volumes
//! ```
//!
//! Seen through [`storage_of`], that part has the layout of a whole storage, and a point is a
//! backup without a snapshot. So points are written, encrypted and pruned as backups are, and the
//! cost of one does not depend on the other stacks.

use super::archive::{objects_of, read_manifest};
use super::images::StoredLayer;
use super::manifest::parse_name;
use super::{Error, Manifest};
use base::types::{ClusterId, Index};
use bytes::Bytes;
use futures::{StreamExt, stream};
use rt::net::BoxFuture;
use rt::storage::{Content, Error as StorageError, NestedObject, Object, Storage, StorageDriver};
use serde::{Deserialize, Serialize};
use service::restore::{PointInfo, PointReason};
use std::collections::BTreeSet;
use std::ops::Range;

/// The subdirectory of all stacks.
pub const DIR: &str = "stacks";
const POINTS_DIR: &str = "points";
/// Suffix of a marker `CLUSTER-INDEX`: the stack did not exist at that entry.
const REMOVED_SUFFIX: &str = ".removed";
/// Manifests that a list reads at the same time.
const READS_MAX: usize = 16;

/// What the manifest of a point has besides its volumes, topics and images. The index of the
/// manifest is the point's id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Point {
    pub stack_id: u64,
    pub reason: PointReason,
    pub release: Option<u64>,
    /// When all data had been read, in milliseconds since the Unix epoch.
    pub ended_ms: u64,
    /// Its services, secrets and kinds of volumes, as JSON.
    pub definition: Option<Part>,
    /// Its keys without a lease, in order. Each key and each value follows its length, a
    /// little-endian u32. None if it has no keys.
    pub keys: Option<Part>,
    pub key_count: u64,
    /// See [`PointInfo::lacks`].
    pub lacks: BTreeSet<String>,
    pub is_partial: bool,
    /// Equal for equal services and secrets. Unlike that of `definition`, it needs only the state.
    pub release_fingerprint: String,
    /// Whether an operator had stopped the stack.
    pub is_stopped: bool,
}

/// Objects that later points share while their contents stay the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Equal for equal contents.
    pub fingerprint: String,
    pub stored: StoredLayer,
}

impl Point {
    /// Its definition and its keys.
    pub fn parts(&self) -> impl Iterator<Item = &StoredLayer> {
        let parts = self.definition.iter().chain(&self.keys);
        parts.map(|part| &part.stored)
    }

    pub(crate) fn object_names(&self) -> Vec<String> {
        self.parts().flat_map(StoredLayer::object_names).collect()
    }
}

/// None if the manifest is that of a backup.
pub fn info(manifest: &Manifest) -> Option<PointInfo> {
    let point = manifest.point.as_ref()?;
    let topics = manifest.topics.iter().flat_map(|topics| {
        let names = topics.definitions.iter().map(|topic| &topic.name);
        names.filter(|name| topics.partitions.iter().any(|it| it.topic == **name))
    });

    Some(PointInfo {
        id: manifest.index.0,
        stack_id: point.stack_id,
        time_ms: point.ended_ms,
        reason: point.reason,
        release: point.release,
        added_bytes: super::usage::added_bytes(manifest, manifest.encode().len() as u64),
        volumes: manifest.volumes.iter().map(|it| it.name.clone()).collect(),
        topics: topics
            .filter(|name| name.starts_with("_stack."))
            .cloned()
            .collect(),
        keys: point.key_count,
        lacks: point.lacks.iter().cloned().collect(),
        is_partial: point.is_partial,
    })
}

/// Stores the manifest of a point, which makes it visible, and reads it back.
pub async fn store(storage: &Storage, manifest: &Manifest) -> Result<(), Error> {
    let name = manifest.object_name();
    let content = Bytes::from(manifest.encode());
    storage.put_bytes(&name, content.clone()).await?;

    if storage.read(&name, 0..content.len() as u64).await? != content {
        let why = "the data read back from the storage differs from the data written".to_owned();
        return Err(Error::Corrupt { name, why });
    }
    Ok(())
}

/// The points of a cluster in the storage of one stack, oldest first. It skips corrupt ones. Any
/// other failure is an error, or a restore by time could silently choose an older point.
pub async fn list(storage: &Storage, cluster: ClusterId) -> Result<Vec<Manifest>, Error> {
    let mut reads = Vec::new();
    for object in objects_of(storage, cluster).await? {
        reads.push(async move { read_manifest(storage, &object).await });
    }

    let mut manifests = Vec::new();
    let mut reads = stream::iter(reads).buffered(READS_MAX);
    while let Some(read) = reads.next().await {
        match read {
            Ok(manifest) => manifests.push(manifest),
            Err(Error::Corrupt { .. }) => {}
            Err(Error::Storage(StorageError::NotFound(_) | StorageError::Corrupt { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(manifests)
}

/// The point with this id, unless it was pruned.
pub async fn find(
    storage: &Storage,
    cluster: ClusterId,
    id: u64,
) -> Result<Option<Manifest>, Error> {
    let has_id =
        |object: &&Object| parse_name(&object.name).is_some_and(|it| it.index == Index(id));
    match objects_of(storage, cluster).await?.iter().find(has_id) {
        Some(object) => Ok(Some(read_manifest(storage, object).await?)),
        None => Ok(None),
    }
}

/// Records in the storage of a stack that it did not exist at the entry `index`. Otherwise a total
/// loss before the next backup would bring it back.
pub async fn mark_removed(
    storage: &Storage,
    cluster: ClusterId,
    index: Index,
) -> Result<(), Error> {
    let name = removal_marker(cluster, index);
    Ok(storage.put_bytes(&name, name.clone().into()).await?)
}

/// The entries that [`mark_removed`] has recorded.
pub async fn removals(storage: &Storage, cluster: ClusterId) -> Result<BTreeSet<Index>, Error> {
    let prefix = format!("{cluster}-");
    let index_of = |object: &Object| {
        let rest = object.name.strip_prefix(&prefix)?;
        rest.strip_suffix(REMOVED_SUFFIX)?.parse().ok().map(Index)
    };
    Ok(storage.list().await?.iter().filter_map(index_of).collect())
}

/// Deletes the markers up to `backup`, the entry of a backup that makes them redundant.
pub async fn forget_removals(
    storage: &Storage,
    cluster: ClusterId,
    backup: Index,
) -> Result<(), Error> {
    for index in removals(storage, cluster).await?.range(..=backup) {
        storage.delete(&removal_marker(cluster, *index)).await?;
    }
    Ok(())
}

fn removal_marker(cluster: ClusterId, index: Index) -> String {
    format!("{cluster}-{:020}{REMOVED_SUFFIX}", index.0)
}

/// The names of the stacks that have objects in a whole storage.
pub async fn stacks(storage: &Storage) -> Result<BTreeSet<String>, Error> {
    let objects = storage.list_under(DIR).await?;
    let names = objects.iter().filter_map(|it| it.name.split('/').nth(1));
    Ok(names.map(str::to_owned).collect())
}

/// The directory of a stack within a whole storage.
pub fn dir_of(stack: &str) -> String {
    format!("{DIR}/{stack}")
}

/// The part of `whole` that belongs to a stack. `whole` must not be wrapped for encryption.
pub fn storage_of(whole: Storage, stack: &str) -> Storage {
    let dir = dir_of(stack);
    Storage::new(StackStorage { whole, dir })
}

struct StackStorage {
    whole: Storage,
    dir: String,
}

impl StackStorage {
    /// Top-level objects get a directory of their own, so that listing them lists no packs.
    fn path(&self, name: &str) -> String {
        if name.contains('/') {
            format!("{}/{name}", self.dir)
        } else {
            format!("{}/{POINTS_DIR}/{name}", self.dir)
        }
    }

    /// The objects below `dir`, with names that are relative to `base`.
    fn list_relative(
        &self,
        dir: String,
        base: &str,
    ) -> BoxFuture<'static, Result<Vec<NestedObject>, StorageError>> {
        let whole = self.whole.clone();
        let prefix_len = base.len() + 1;
        Box::pin(async move {
            let mut objects = whole.list_under(&dir).await?;
            for object in &mut objects {
                object.name.drain(..prefix_len);
            }
            Ok(objects)
        })
    }
}

impl StorageDriver for StackStorage {
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), StorageError>> {
        let whole = self.whole.clone();
        let path = self.path(name);
        Box::pin(async move { whole.put(&path, content).await })
    }

    fn read(
        &self,
        name: &str,
        range: Range<u64>,
    ) -> BoxFuture<'static, Result<Bytes, StorageError>> {
        let whole = self.whole.clone();
        let path = self.path(name);
        Box::pin(async move { whole.read(&path, range).await })
    }

    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, StorageError>> {
        let dir = format!("{}/{POINTS_DIR}", self.dir);
        let listing = self.list_relative(dir.clone(), &dir);
        Box::pin(async move {
            let objects = listing.await?.into_iter();
            let objects = objects.map(|NestedObject { name, bytes, .. }| Object { name, bytes });
            Ok(objects.collect())
        })
    }

    fn list_under(&self, dir: &str) -> BoxFuture<'static, Result<Vec<NestedObject>, StorageError>> {
        self.list_relative(format!("{}/{dir}", self.dir), &self.dir)
    }

    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), StorageError>> {
        let whole = self.whole.clone();
        let path = self.path(name);
        Box::pin(async move { whole.delete(&path).await })
    }
}
