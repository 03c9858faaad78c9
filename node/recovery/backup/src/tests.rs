//! Backups in a storage in memory.
#![expect(
    clippy::disallowed_methods,
    reason = "corrupts files on purpose, and each test builds the runtime it runs on"
)]

mod encryption;
mod log;
mod removed_stacks;
mod retention;
mod topics;

use super::archive::{fetch_snapshot, list, newest_of_each_cluster, store};
use super::manifest::Position;
use super::prune::Plan;
use super::volumes::StoredVolume;
use super::{Error, Manifest};
use base::member::Member;
use base::types::{CONTROL_GROUP, ClusterId, Index, Revision, Term};
use base::view::Memory;
use bytes::Bytes;
use cluster_types::backup::DATA_KEY;
use cluster_types::retention::Retention;
use futures::TryStreamExt;
use rt::net::BoxFuture;
use rt::storage::{Content, Error as StorageError, NestedObject, Object, Storage, StorageDriver};
use rt::{IoThread, Rngs, real};
use secrets::recovery::RecoveryKey;
use secrets::seal::{DataKey, SealContext, seal_for};
use state::command::Limits;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use store::snapshot;

type Objects = Arc<Mutex<BTreeMap<String, Bytes>>>;

/// Reads of an object with these contents fail.
const UNAVAILABLE: &str = "unavailable";

/// While an object has this name, deletes are denied.
const APPEND_ONLY: &str = "policy/append-only";

/// A storage in memory.
#[derive(Clone, Default)]
struct InMemory(Objects);

impl StorageDriver for InMemory {
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), StorageError>> {
        let (objects, name) = (Arc::clone(&self.0), name.to_owned());
        Box::pin(async move {
            let parts: Vec<Bytes> = content.try_collect().await.unwrap();
            objects.lock().unwrap().insert(name, parts.concat().into());
            Ok(())
        })
    }

    fn read(
        &self,
        name: &str,
        range: Range<u64>,
    ) -> BoxFuture<'static, Result<Bytes, StorageError>> {
        let found = self.0.lock().unwrap().get(name).cloned();
        let name = name.to_owned();
        Box::pin(async move {
            let found = found.ok_or(StorageError::NotFound(name))?;
            if found == UNAVAILABLE {
                return Err(StorageError::Failed("503".to_owned()));
            }
            Ok(found.slice(range.start as usize..found.len().min(range.end as usize)))
        })
    }

    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, StorageError>> {
        let objects = self.0.lock().unwrap();
        let outermost = objects.iter().filter(|(name, _)| !name.contains('/'));
        let listed = outermost.map(|(name, content)| Object {
            name: name.clone(),
            bytes: content.len() as u64,
        });
        let listed = listed.collect();
        Box::pin(async { Ok(listed) })
    }

    fn list_under(&self, dir: &str) -> BoxFuture<'static, Result<Vec<NestedObject>, StorageError>> {
        let objects = self.0.lock().unwrap();
        let nested = objects.iter().filter(|(name, _)| name.starts_with(dir));
        let listed = nested.map(|(name, content)| NestedObject {
            name: name.clone(),
            bytes: content.len() as u64,
            modified_ms: 0,
        });
        let listed = listed.collect();
        Box::pin(async { Ok(listed) })
    }

    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), StorageError>> {
        if self.0.lock().unwrap().contains_key(APPEND_ONLY) {
            return Box::pin(async { Err(StorageError::Denied("403".to_owned())) });
        }
        self.0.lock().unwrap().remove(name);
        Box::pin(async { Ok(()) })
    }
}

struct World {
    home: tempfile::TempDir,
    objects: Objects,
    storage: Storage,
    io_thread: IoThread,
}

impl World {
    fn new() -> Self {
        let objects = Objects::default();
        World {
            home: tempfile::tempdir().unwrap(),
            storage: Storage::new(InMemory(Arc::clone(&objects))),
            objects,
            io_thread: real::env("test").unwrap().io_threads.open("backup"),
        }
    }

    /// Makes a backup at entry `index` of a cluster.
    async fn back_up(&self, cluster: u64, index: u64, sealed: Sealing<'_>) -> Manifest {
        let (path, manifest) = snapshot_file(self.home.path(), cluster, index, sealed);
        let object = store(&self.storage, &self.io_thread, path, &manifest).await;
        assert_eq!(object.unwrap().name, manifest.object_name());
        manifest
    }

    async fn fetch(&self, name: &str) -> Result<Manifest, Error> {
        let objects = self.storage.list().await.unwrap();
        let object = objects.iter().find(|object| object.name == name).unwrap();
        let path = self.home.path().join("fetched");
        fetch_snapshot(&self.storage, &self.io_thread, object, &path).await
    }
}

/// Prunes all but the `last` backups up to `newest`. Returns the names of those removed.
async fn remove_old(storage: &Storage, newest: Position, last: u32) -> Result<Vec<String>, Error> {
    let policy = Retention::of_count(last, 0);
    let plan = Plan::new(
        storage,
        newest.cluster,
        &policy,
        Some(newest),
        None,
        u64::MAX,
    )
    .await?;
    plan.carry_out(storage).await?;
    Ok(plan.removed.iter().map(Manifest::object_name).collect())
}

/// The recovery key and the data key that is sealed for it.
type Sealing<'a> = Option<(&'a RecoveryKey, &'a DataKey)>;

fn snapshot_file(
    dir: &Path,
    cluster: u64,
    index: u64,
    sealed: Sealing<'_>,
) -> (std::path::PathBuf, Manifest) {
    let mut memory = Memory::default();
    memory.write(&state::genesis(&state::Genesis {
        cluster_id: ClusterId(cluster),
        members: vec![Member {
            id: 1,
            name: "n1".to_owned(),
            ..Member::default()
        }],
        limits: Limits {
            sessions_max: 10,
            history_revisions: 100,
        },
        position: (Index(index), Term(2)),
    }));
    let written = snapshot::write(dir, CONTROL_GROUP, 5, &memory, 0).unwrap();
    let mut rng = Rngs::from_seed([7; 32]).stream("test");
    let seal = |(key, data): (&RecoveryKey, &DataKey)| {
        let context = SealContext::Recovery {
            cluster,
            item: DATA_KEY,
        };
        let public = key.pair().public();
        seal_for(public, data.bytes(), context, &mut rng).unwrap()
    };
    let manifest = Manifest {
        point: None,
        cluster: ClusterId(cluster),
        index: Index(index),
        term: Term(2),
        revision: Revision(0),
        time_ms: 5,
        started_ms: 5,
        node: "n1".to_owned(),
        members: vec!["n1".to_owned()],
        version: "0.1.0".to_owned(),
        tag: None,
        topics: None,
        volumes: Vec::new(),
        snapshot_bytes: written.bytes,
        snapshot_checksum: written.checksum,
        images: Default::default(),
        storage_key: 0,
        left_out: Default::default(),
        stacks: None,
        recovery_key: sealed.map(|(key, _)| key.pair().public()),
        sealed: sealed
            .map(seal)
            .map(|sealed| (DATA_KEY.to_owned(), sealed))
            .into_iter()
            .collect(),
    };
    let name = snapshot::file_name(index, 2);
    (dir.join(name), manifest)
}

#[tokio::test]
async fn fetched_backup_contains_the_snapshot_and_the_keys() {
    let world = World::new();
    let mut rng = Rngs::from_seed([1; 32]).stream("test");
    let (key, other) = (
        RecoveryKey::generate(&mut rng),
        RecoveryKey::generate(&mut rng),
    );
    let data_key = DataKey::generate(&mut rng);
    let made = world.back_up(9, 40, Some((&key, &data_key))).await;
    let fetched = world.fetch(&made.object_name()).await.unwrap();
    assert_eq!(fetched, made);
    let meta = snapshot::verify(&world.home.path().join("fetched")).unwrap();
    assert_eq!((meta.cluster_id, meta.index), (ClusterId(9), Index(40)));
    let opened = fetched.data_key(&key.pair()).unwrap();
    assert_eq!(opened.bytes(), data_key.bytes());
    assert!(fetched.data_key(&other.pair()).is_none(), "another key");
}

#[tokio::test]
async fn every_corrupt_byte_of_a_backup_is_found() {
    let world = World::new();
    let made = world.back_up(9, 40, None).await;
    let name = made.object_name();
    let whole = world.objects.lock().unwrap()[&name].clone();
    for at in 0..whole.len() {
        let mut bytes = whole.to_vec();
        bytes[at] ^= 0x40;
        world
            .objects
            .lock()
            .unwrap()
            .insert(name.clone(), bytes.into());
        assert!(world.fetch(&name).await.is_err(), "byte {at}");
    }
    for length in [0, 1, 15, 16, 100, whole.len() - 1] {
        let part = whole.slice(..length);
        world.objects.lock().unwrap().insert(name.clone(), part);
        assert!(world.fetch(&name).await.is_err(), "{length} bytes");
        let listed = list(&world.storage).await.unwrap();
        assert!(listed[0].manifest.is_err(), "{length} bytes");
    }
}

#[tokio::test]
async fn retention_keeps_the_newest_backups_of_each_cluster() {
    let world = World::new();
    let last = world.back_up(1, 100, None).await.position();
    for index in [5, 20] {
        world.back_up(1, index, None).await;
    }
    let other = world.back_up(2, 3, None).await;
    let unreadable = "0000000000000001-00000000000000000900-1.backup".to_owned();
    let foreign = "notes.txt".to_owned();
    for name in [&unreadable, &foreign] {
        let content = Bytes::from_static(b"not a backup");
        world.objects.lock().unwrap().insert(name.clone(), content);
    }
    let removed = remove_old(&world.storage, last, 2).await.unwrap();
    assert_eq!(removed.len(), 1, "{removed:?}");
    assert!(removed[0].contains("00005-"), "{removed:?}");
    remove_old(&world.storage, last, 0).await.unwrap();
    let left = world.storage.list().await.unwrap();
    let left: Vec<String> = left.into_iter().map(|object| object.name).collect();
    let newest = left.iter().any(|name| name.contains("0100-"));
    assert!(newest, "the last good backup is never removed: {left:?}");
    assert!(left.contains(&other.object_name()) && left.contains(&foreign));
    assert!(left.contains(&unreadable), "it may be of a newer version");
    assert_eq!(left.len(), 4);
}

#[tokio::test]
async fn incomplete_backups_never_displace_the_last_good_copy() {
    let (world, mut names, mut removed) = (World::new(), Vec::new(), Vec::new());
    for (index, failed) in (1..).zip(["", "files", "log", "log", "log"]) {
        let (path, mut manifest) = snapshot_file(world.home.path(), 1, index, None);
        for (name, group) in [("tables", Some(0)), ("log", Some(0)), ("files", None)] {
            manifest.volumes.push(StoredVolume {
                group,
                error: (name == failed).then(|| "its worker is down".to_owned()),
                ..StoredVolume::new(name)
            });
        }
        let usable = ["tables", "files"].map(|name| manifest.consistent_volume(name).is_some());
        assert_eq!(usable, [failed != "log", failed != "files"]);
        let stored = store(&world.storage, &world.io_thread, path, &manifest).await;
        names.push(stored.unwrap().name);
        removed.extend(
            remove_old(&world.storage, manifest.position(), 1)
                .await
                .unwrap(),
        );
    }
    // The first one is the last complete one, and the second has the last good `log`.
    assert_eq!(removed, names[2..4]);
}

#[tokio::test]
async fn retention_keeps_the_log_of_a_backup_that_it_fails_to_read() {
    let world = World::new();
    let older = world.back_up(1, 5, None).await.object_name();
    let last = world.back_up(1, 20, None).await.position();
    let part = format!("{}-{:020}-{:020}.log", ClusterId(1), 6, 10);
    let objects = [older, part.clone()].map(|name| (name, Bytes::from(UNAVAILABLE)));
    world.objects.lock().unwrap().extend(objects);
    assert!(remove_old(&world.storage, last, 2).await.is_err());
    assert!(world.objects.lock().unwrap().contains_key(&part));
}

#[tokio::test]
async fn an_older_backup_does_not_replace_an_unusable_newer_one() {
    let world = World::new();
    for index in [5, 100, 20] {
        world.back_up(1, index, None).await;
    }
    let other = world.back_up(2, 3, None).await.object_name();
    let newest = async || {
        let listed = list(&world.storage).await.unwrap();
        let newest = newest_of_each_cluster(listed).into_iter();
        newest.map(|backup| backup.object.name).collect::<Vec<_>>()
    };
    let (intact, half) = (
        newest().await,
        "0000000000000001-00000000000000000900-2.backup",
    );
    assert!(
        intact[0].contains("0100-") && intact[1] == other,
        "{intact:?}"
    );
    for (name, content) in [(half, "half"), ("notes.backup", "x")] {
        let mut objects = world.objects.lock().unwrap();
        objects.insert(name.to_owned(), content.into());
    }
    assert_eq!(newest().await, [half, &other]);
}

#[tokio::test]
async fn storage_that_changes_the_bytes_is_found_when_the_backup_is_made() {
    /// Loses the last byte of each object.
    struct Lossy(InMemory);

    impl StorageDriver for Lossy {
        fn put(
            &self,
            name: &str,
            content: Content,
        ) -> BoxFuture<'static, Result<(), StorageError>> {
            let (objects, key) = (Arc::clone(&self.0.0), name.to_owned());
            let put = self.0.put(name, content);
            Box::pin(async move {
                put.await?;
                let mut objects = objects.lock().unwrap();
                let mut bytes = objects[&key].to_vec();
                *bytes.last_mut().unwrap() ^= 1;
                objects.insert(key, bytes.into());
                Ok(())
            })
        }

        fn read(
            &self,
            name: &str,
            range: Range<u64>,
        ) -> BoxFuture<'static, Result<Bytes, StorageError>> {
            self.0.read(name, range)
        }

        fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, StorageError>> {
            self.0.list()
        }

        fn list_under(
            &self,
            dir: &str,
        ) -> BoxFuture<'static, Result<Vec<NestedObject>, StorageError>> {
            self.0.list_under(dir)
        }

        fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), StorageError>> {
            self.0.delete(name)
        }
    }

    let world = World::new();
    let (path, manifest) = snapshot_file(world.home.path(), 1, 5, None);
    let storage = Storage::new(Lossy(InMemory::default()));
    let stored = store(&storage, &world.io_thread, path, &manifest).await;
    let error = stored.unwrap_err().to_string();
    assert!(error.contains("differs from the data written"), "{error}");
}
