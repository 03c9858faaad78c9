//! Stores, lists and fetches backups.

#![expect(
    clippy::disallowed_types,
    reason = "files are read and written on an I/O thread, in a temporary directory of the caller"
)]

use super::manifest::{Decoded, FOOTER_BYTES, Manifest, Position, SUFFIX, parse_name};
use super::removal::withdrawal_marker;
use super::{Error, file};
use base::sync::lock;
use base::types::ClusterId;
use bytes::Bytes;
use futures::{StreamExt, stream};
use rt::IoThread;
use rt::storage::{Error as StorageError, Object, Storage};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh3::Xxh3;

/// Bytes that are sent or received at a time.
const PART_BYTES: u64 = 4 << 20;
/// Bytes at the end of an object that usually contain the manifest.
const END_BYTES: u64 = 8 << 10;

/// An object that is named like a backup.
pub struct ListedBackup {
    pub object: Object,
    /// Its manifest, or why it is unusable.
    pub manifest: Result<Manifest, Error>,
}

impl ListedBackup {
    /// An unusable backup has it in its name. None for unusable objects with other names.
    fn position(&self) -> Option<Position> {
        match &self.manifest {
            Ok(manifest) => Some(manifest.position()),
            Err(_) => parse_name(&self.object.name),
        }
    }
}

/// The newest backup of each cluster, by its last entry: clocks of managers may be wrong. It may be
/// unusable: whoever restores a cluster must know that, and not get an older one instead.
pub fn newest_of_each_cluster(listed: Vec<ListedBackup>) -> Vec<ListedBackup> {
    let mut newest: BTreeMap<ClusterId, (Position, ListedBackup)> = BTreeMap::new();
    for backup in listed {
        let Some(at) = backup.position() else {
            continue;
        };
        let cluster = at.cluster;
        if newest.get(&cluster).is_none_or(|(before, _)| at > *before) {
            newest.insert(cluster, (at, backup));
        }
    }
    newest.into_values().map(|(_, backup)| backup).collect()
}

/// Lists the backups of all clusters in the storage: by cluster, oldest first. Reads only the
/// manifests.
pub async fn list(storage: &Storage) -> Result<Vec<ListedBackup>, Error> {
    let objects = storage.list().await?;
    let names = BTreeSet::from_iter(objects.iter().map(|object| object.name.clone()));

    let mut listed = Vec::new();
    for object in objects {
        if object.name.ends_with(SUFFIX) && !names.contains(&withdrawal_marker(&object.name)) {
            let manifest = read_manifest(storage, &object).await;
            // Another command may have removed it meanwhile.
            if !matches!(manifest, Err(Error::Storage(StorageError::NotFound(_)))) {
                listed.push(ListedBackup { object, manifest });
            }
        }
    }
    Ok(listed)
}

/// The manifests of a cluster's backups, without those that are unusable.
pub async fn manifests_of(storage: &Storage, cluster: ClusterId) -> Result<Vec<Manifest>, Error> {
    let listed = list(storage).await?.into_iter();
    let all = listed.filter_map(|backup| backup.manifest.ok());
    Ok(all.filter(|manifest| manifest.cluster == cluster).collect())
}

/// As [`manifests_of`], but newest first, and only up to the first one for which `is_last` holds. A
/// storage has hundreds of manifests, and a new backup builds on few of them.
pub async fn newest_manifests(
    storage: &Storage,
    cluster: ClusterId,
    mut is_last: impl FnMut(&Manifest) -> bool,
) -> Result<Vec<Manifest>, Error> {
    let mut manifests = Vec::new();
    for object in objects_of(storage, cluster).await?.iter().rev() {
        if let Ok(manifest) = read_manifest(storage, object).await {
            let is_enough = is_last(&manifest);
            manifests.push(manifest);
            if is_enough {
                break;
            }
        }
    }
    Ok(manifests)
}

/// The newest usable backup of a cluster for which `is_wanted` holds.
pub async fn find_newest(
    storage: &Storage,
    cluster: ClusterId,
    is_wanted: impl Fn(&Manifest) -> bool,
) -> Result<Option<Manifest>, Error> {
    let mut manifests = newest_manifests(storage, cluster, &is_wanted).await?;
    Ok(manifests.pop().filter(is_wanted))
}

/// The objects of a cluster's backups that were not withdrawn, oldest first.
pub(crate) async fn objects_of(
    storage: &Storage,
    cluster: ClusterId,
) -> Result<Vec<Object>, Error> {
    let mut objects = storage.list().await?;
    let names = BTreeSet::from_iter(objects.iter().map(|object| object.name.clone()));

    objects.retain(|object| {
        parse_name(&object.name).is_some_and(|position| position.cluster == cluster)
            && !names.contains(&withdrawal_marker(&object.name))
    });
    objects.sort_by_key(|object| parse_name(&object.name));
    Ok(objects)
}

pub(crate) async fn read_manifest(storage: &Storage, object: &Object) -> Result<Manifest, Error> {
    let damaged = |why: String| Error::Corrupt {
        name: object.name.clone(),
        why,
    };
    let mut length = END_BYTES.min(object.bytes);
    loop {
        let range = object.bytes - length..object.bytes;
        let end = storage.read(&object.name, range).await?;
        match Manifest::decode(&end, object.bytes).map_err(damaged)? {
            Decoded::Manifest(manifest) => return Ok(*manifest),
            Decoded::NeedsBytes(needed) if needed as u64 > length => {
                length = needed as u64;
                if length > object.bytes {
                    let why = format!("it has only {} bytes", object.bytes);
                    return Err(damaged(why));
                }
            }
            Decoded::NeedsBytes(_) => {
                return Err(damaged(format!("it is shorter than {FOOTER_BYTES} bytes")));
            }
        }
    }
}

/// Makes the verified snapshot file at `path` a backup, stores it, and reads it back to verify it.
/// Returns the stored object.
pub async fn store(
    storage: &Storage,
    io_thread: &IoThread,
    path: PathBuf,
    manifest: &Manifest,
) -> Result<Object, Error> {
    let name = manifest.object_name();
    let (described, to) = (manifest.clone(), path.clone());
    io_thread
        .run(move || file::complete(&to, &described))
        .await??;
    let sent = Arc::new(Mutex::new(Checksum::default()));
    let content = read_parts(io_thread.clone(), path, Arc::clone(&sent));
    storage.put(&name, content.boxed()).await?;
    let sent = lock(&sent).clone();
    let object = Object {
        name,
        bytes: sent.bytes,
    };
    let mut stored = Checksum::default();
    while let Some(part) = next_part(storage, &object, stored.bytes).await? {
        stored.add(&part);
    }
    if stored.digest() != sent.digest() {
        return Err(Error::Corrupt {
            name: object.name,
            why: "the data read back from the storage differs from the data written".to_owned(),
        });
    }
    Ok(object)
}

/// Length and checksum of a backup.
#[derive(Clone, Default)]
struct Checksum {
    bytes: u64,
    hash: Xxh3,
}

impl Checksum {
    fn add(&mut self, part: &[u8]) {
        self.bytes += part.len() as u64;
        self.hash.update(part);
    }

    fn digest(&self) -> (u64, u64) {
        (self.bytes, self.hash.digest())
    }
}

/// The contents of a file in parts. Their checksum is added to `sent`.
fn read_parts(
    io_thread: IoThread,
    path: PathBuf,
    sent: Arc<Mutex<Checksum>>,
) -> impl futures::Stream<Item = io::Result<Bytes>> + Send + 'static {
    stream::try_unfold(None, move |file: Option<File>| {
        let (path, sent) = (path.clone(), Arc::clone(&sent));
        let reading = io_thread.run(move || {
            let file = match file {
                Some(file) => file,
                None => File::open(&path)?,
            };
            let mut part = Vec::new();
            (&file).take(PART_BYTES).read_to_end(&mut part)?;
            lock(&sent).add(&part);
            Ok((Bytes::from(part), file))
        });
        async move {
            let read: io::Result<(Bytes, File)> = reading.await.map_err(io::Error::other)?;
            let (part, file) = read?;
            Ok((!part.is_empty()).then_some((part, Some(file))))
        }
    })
}

/// Reads the part of an object at `offset`; none at its end.
async fn next_part(
    storage: &Storage,
    object: &Object,
    offset: u64,
) -> Result<Option<Bytes>, Error> {
    let end = object.bytes.min(offset + PART_BYTES);
    if offset >= end {
        return Ok(None);
    }
    let part = storage.read(&object.name, offset..end).await?;
    Ok((!part.is_empty()).then_some(part))
}

/// Downloads a backup to `path`, verifies it from start to end, and leaves only its snapshot there.
pub async fn fetch_snapshot(
    storage: &Storage,
    io_thread: &IoThread,
    object: &Object,
    path: &Path,
) -> Result<Manifest, Error> {
    let to = path.to_owned();
    let created = io_thread.run(move || File::create(&to)).await?;
    let file = Arc::new(created.map_err(file::io("write", path))?);
    let mut offset = 0;
    while let Some(part) = next_part(storage, object, offset).await? {
        offset += part.len() as u64;
        let file = Arc::clone(&file);
        let written = io_thread.run(move || (&*file).write_all(&part)).await?;
        written.map_err(file::io("write", path))?;
    }
    let at = path.to_owned();
    let extracted = io_thread.run(move || file::extract_snapshot(&at)).await?;
    extracted.map_err(|error| match error {
        Error::Corrupt { why, .. } => Error::Corrupt {
            name: object.name.clone(),
            why,
        },
        other => other,
    })
}

/// Makes `new` sort after the stored backups of the same entry, even if its manager's clock is
/// behind. Its time is an upper bound, so it may grow.
pub async fn order_last(storage: &Storage, new: &mut Manifest) -> Result<(), Error> {
    for object in storage.list().await? {
        if let Some(other) = parse_name(&object.name)
            && (other.cluster, other.index) == (new.cluster, new.index)
            && let Some(time_ms) = other.time_ms
        {
            new.time_ms = new.time_ms.max(time_ms.saturating_add(1));
        }
    }
    Ok(())
}
