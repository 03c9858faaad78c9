//! The partitions of backups.

use super::*;
use crate::records::{Cut, CutPartition, PartName, PartWriter};
use crate::removal::{announce, find_missing, withdraw};
use crate::topics::{Definition, PartitionWriter, StoredPartition, StoredTopics, Topics};
use stream::backup::Checkpoint;
use stream_log::batch;
use stream_log::records::{ProducerStamp, Record, encode};

/// A batch with two records.
fn pair(offset: i64) -> Vec<u8> {
    let mut pair = encode(&[Record::default(), Record::default()], ProducerStamp::NONE);
    batch::stamp(&mut pair, offset, 1);
    pair
}

impl World {
    /// Stores `reads` as the offsets 11 to 20 of a partition, in small objects.
    async fn store_partition(
        &self,
        backup: &str,
        reads: &[Vec<u8>],
    ) -> Result<StoredPartition, Error> {
        let mut checkpoint = Checkpoint::default();
        (checkpoint.partition.start, checkpoint.partition.end) = (11, 20);
        let backup = (&self.storage, backup);
        let mut writer = PartitionWriter::new(backup, ("orders", 3), checkpoint, 100);
        for read in reads {
            writer.add(read).await?;
        }
        writer.finish().await
    }

    /// Makes a backup with one partition, always at the same entry.
    async fn back_up_topic(&self, time_ms: u64, reads: &[Vec<u8>]) -> Manifest {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut manifest) = snapshot_file(dir.path(), 7, 10, None);
        (manifest.time_ms, manifest.topics) = (time_ms, Some(Topics::default()));
        let stored = self.store_partition(&manifest.object_name(), reads).await;
        manifest.topics.as_mut().unwrap().partitions = vec![stored.unwrap()];
        let stored = store(&self.storage, &self.io_thread, path, &manifest).await;
        assert_eq!(self.fetch(&stored.unwrap().name).await.unwrap(), manifest);
        manifest
    }

    /// The batches of all partitions.
    async fn batches(&self, manifest: &Manifest) -> Result<Vec<u8>, Error> {
        let topics = StoredTopics::list(&self.storage, manifest).await?;
        let mut batches = Vec::new();
        for partition in &topics.partitions {
            let mut reader = topics.reader(partition);
            while let Some(part) = reader.next_part().await? {
                batches.extend(part.batches);
            }
        }
        Ok(batches)
    }

    fn partition_objects(&self) -> Vec<String> {
        let objects = self.objects.lock().unwrap();
        let names = objects.keys().filter(|name| name.ends_with(".partition"));
        names.cloned().collect()
    }
}

#[tokio::test]
async fn a_partition_ends_at_its_checkpoint_and_merged_gaps_are_cut() {
    let world = World::new();
    let first = [pair(10), batch::empty(12, 1, 1)].concat();
    let compacted_since = [batch::empty(10, 7, 1), pair(18), pair(20)].concat();
    let manifest = world
        .back_up_topic(5, &[first.clone(), compacted_since])
        .await;
    let expected = [first, batch::empty(14, 3, 1), pair(18)].concat();
    assert_eq!(world.batches(&manifest).await.unwrap(), expected);
}

#[tokio::test]
async fn gaps_and_corrupt_batches_are_not_stored() {
    let mut damaged = pair(12);
    *damaged.last_mut().unwrap() ^= 1;
    for (second, why) in [(pair(14), "offsets 14 to 15"), (damaged, "checksum")] {
        let (world, reads) = (World::new(), [pair(10), second]);
        let error = world.store_partition("a.backup", &reads).await.unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[tokio::test]
async fn any_corrupt_or_missing_object_names_its_partition() {
    let world = World::new();
    let manifest = world
        .back_up_topic(5, &[10, 12, 14, 16, 18].map(pair))
        .await;
    let names = world.partition_objects();
    assert_eq!(names.len(), 3);
    for (at, name) in names.iter().enumerate() {
        let get = |name: &str| world.objects.lock().unwrap()[name].clone();
        let intact = get(name);
        let flipped = (0..intact.len()).map(|at| {
            let mut bytes = intact.to_vec();
            bytes[at] ^= 1;
            Some(Bytes::from(bytes))
        });
        let cut = (0..intact.len()).map(|length| Some(intact.slice(..length)));
        let another = Some(get(&names[(at + 1) % 3]));
        for damaged in flipped.chain(cut).chain([another, None]) {
            world.objects.lock().unwrap().remove(name);
            let damaged = damaged.map(|bytes| (name.clone(), bytes));
            world.objects.lock().unwrap().extend(damaged);
            let error = world.batches(&manifest).await.unwrap_err().to_string();
            let is_named = error.contains("partition 3 of topic orders") && error.contains(name);
            assert!(is_named, "{error}");
        }
        world.objects.lock().unwrap().insert(name.clone(), intact);
    }
}

#[tokio::test]
async fn old_backups_and_leftovers_lose_their_objects_but_a_running_backup_does_not() {
    let (world, reads) = (World::new(), [batch::empty(0, 19, 1)]);
    let mut manifest = world.back_up_topic(9, &reads).await;
    let newest = world.back_up_topic(10, &reads).await;
    for time_ms in [8, 11] {
        manifest.time_ms = time_ms;
        let name = manifest.object_name();
        world.store_partition(&name, &reads).await.unwrap();
    }
    let found = newest_of_each_cluster(list(&world.storage).await.unwrap());
    assert_eq!(found[0].object.name, newest.object_name());
    remove_old(&world.storage, newest.position(), 1)
        .await
        .unwrap();
    let left = world.partition_objects();
    let is_right = left.len() == 2 && left[0].contains("-10.") && left[1].contains("-11.");
    assert!(is_right, "{left:?}");
}

#[tokio::test]
async fn the_archive_continues_a_backup_up_to_its_last_complete_cut() {
    let (world, base) = (World::new(), [10, 12, 14, 16, 18].map(pair));
    let manifest = world.back_up_topic(5, &base).await;
    // The first piece overlaps the backup.
    for offsets in [18..22, 22..24, 24..26] {
        let mut partition = CutPartition {
            topic: "orders".to_owned(),
            number: 3,
            ..Default::default()
        };
        partition.checkpoint.partition.end = offsets.end;
        let topic = Definition {
            name: "orders".to_owned(),
            ..Default::default()
        };
        let cut = Cut {
            topics: vec![topic],
            partitions: vec![partition],
        };
        let number = offsets.end.unsigned_abs();
        let name = PartName {
            cluster: manifest.cluster,
            entry: manifest.index,
            number,
            time_ms: number,
        };
        let batches = Vec::from_iter(offsets.clone().step_by(2).flat_map(pair));
        let mut writer = PartWriter::default();
        writer.add(0, offsets, 0, &batches);
        writer
            .store(&world.storage, name, Some((&cut, 0)))
            .await
            .unwrap();
    }
    remove_old(&world.storage, manifest.position(), 1)
        .await
        .unwrap();
    let restore = async |time_ms| {
        let mut topics = StoredTopics::list(&world.storage, &manifest).await?;
        let until = crate::fetched::Until {
            entry: None,
            time_ms,
        };
        topics.add_archive(&manifest, until, None).await?;
        let (mut reader, mut batches, mut end) =
            (topics.reader(&topics.partitions[0]), Vec::new(), 0);
        while let Some(part) = reader.next_part().await? {
            batches.extend(part.batches);
            end = part.checkpoint.map_or(0, |last| last.partition.end);
        }
        assert_eq!(batches, Vec::from_iter((10..end).step_by(2).flat_map(pair)));
        Ok::<_, Error>((end, topics.archive_gap.is_some()))
    };
    assert_eq!(restore(None).await.unwrap(), (26, false));
    assert_eq!(restore(Some(25)).await.unwrap(), (24, false));
    assert_eq!(restore(Some(21)).await.unwrap(), (20, false));
    let objects = world.objects.lock().unwrap().clone();
    let (name, intact) = objects
        .iter()
        .find(|(name, _)| name.ends_with("-24.records"))
        .unwrap();
    for at in 0..intact.len() {
        let mut bytes = intact.to_vec();
        bytes[at] ^= 1;
        world
            .objects
            .lock()
            .unwrap()
            .insert(name.clone(), bytes.into());
        assert!(matches!(
            restore(Some(25)).await,
            Ok((22, true)) | Err(Error::Corrupt { .. })
        ));
    }
    world.objects.lock().unwrap().remove(name);
    assert_eq!(restore(None).await.unwrap(), (22, true));
}

/// `seaworthy backup create` wrote them. Add a directory for a new format, and never change one.
#[tokio::test]
async fn stored_backups_of_format_1_still_read() {
    for (fixture, records) in [("without-topics", 0), ("partition-v1", 3)] {
        let world = World::new();
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
        for file in std::fs::read_dir(fixtures.join(fixture)).unwrap() {
            let file = file.unwrap();
            let name = file.file_name().into_string().unwrap();
            let content = std::fs::read(file.path()).unwrap().into();
            world.objects.lock().unwrap().insert(name, content);
        }
        let name = list(&world.storage).await.unwrap().remove(0).object.name;
        let manifest = world.fetch(&name).await.unwrap();
        assert_eq!(manifest.object_name(), name);
        let batches = world.batches(&manifest).await.unwrap();
        assert_eq!(batch::count_records(&batches), records);
    }
}

#[tokio::test]
async fn a_backup_notices_what_the_retention_of_another_command_has_removed() {
    let (world, reads) = (World::new(), [batch::empty(0, 19, 1)]);
    let old = world.back_up_topic(8, &reads).await;
    let pruning = world.back_up_topic(9, &reads).await;
    let later = world.back_up_topic(10, &reads).await;
    let storage = &world.storage;
    let removed = remove_old(storage, pruning.position(), 1).await.unwrap();
    assert_eq!(removed, [old.object_name()], "the later one does not count");
    assert!(find_missing(storage, &old).await.unwrap().is_some());
    assert_eq!(find_missing(storage, &later).await.unwrap(), None);
}

#[tokio::test]
async fn no_backup_relies_on_objects_that_a_stalled_removal_may_still_delete() {
    let (world, reads) = (World::new(), [batch::empty(0, 19, 1)]);
    let (storage, slow) = (&world.storage, world.back_up_topic(8, &reads).await);
    let objects = world.partition_objects().into_iter().collect();
    announce(storage, slow.cluster, &objects).await.unwrap();
    assert!(find_missing(storage, &slow).await.unwrap().is_some());

    let next = world.back_up_topic(9, &reads).await;
    remove_old(storage, next.position(), 2).await.unwrap();
    assert!(find_missing(storage, &slow).await.unwrap().is_some());
    remove_old(storage, next.position(), 1).await.unwrap();
    assert_eq!(find_missing(storage, &next).await.unwrap(), None);
    assert_eq!(storage.list().await.unwrap().len(), 2, "no list is left");
}

#[tokio::test]
async fn a_backup_of_the_same_entry_is_newer_although_its_clock_is_behind() {
    let world = World::new();
    let first = world.back_up_topic(9, &[batch::empty(0, 19, 1)]).await;
    let mut second = first.clone();
    second.time_ms = 3;
    crate::archive::order_last(&world.storage, &mut second)
        .await
        .unwrap();
    assert!(second.position() > first.position());
}

#[tokio::test]
async fn thinning_frees_the_middle_but_spares_a_slow_backup_beside_it() {
    let (world, reads) = (World::new(), [batch::empty(0, 19, 1)]);
    let mut backups = Vec::new();
    for minutes in [50, 70, 80, 90] {
        backups.push(world.back_up_topic(minutes * 60_000, &reads).await);
    }
    let mut slow = backups[0].clone();
    slow.time_ms = 75 * 60_000;
    world
        .store_partition(&slow.object_name(), &reads)
        .await
        .unwrap();

    let policy = Retention {
        last: 1,
        all_ms: 0,
        ..Retention::default()
    };
    let plan = Plan::new(&world.storage, slow.cluster, &policy, None, None, u64::MAX)
        .await
        .unwrap();
    plan.carry_out(&world.storage).await.unwrap();

    assert_eq!(plan.removed, backups[1..3]);
    let left = world.partition_objects();
    let owners = Vec::from_iter(left.iter().filter_map(|name| name.split(['-', '.']).nth(3)));
    assert_eq!(owners, ["3000000", "4500000", "5400000"]);
}

#[tokio::test]
async fn a_backup_that_misses_objects_displaces_no_intact_one() {
    let (world, reads) = (World::new(), [batch::empty(0, 19, 1)]);
    world.back_up_topic(8, &reads).await;
    let broken = world.back_up_topic(9, &reads).await;
    world
        .storage
        .delete(&world.partition_objects()[1])
        .await
        .unwrap();

    let removed = remove_old(&world.storage, broken.position(), 1)
        .await
        .unwrap();
    assert!(removed.is_empty(), "{removed:?}");
}

#[tokio::test]
async fn without_deletes_a_backup_is_withdrawn_and_pruning_writes_nothing() {
    let (world, reads) = (World::new(), [batch::empty(0, 19, 1)]);
    let storage = &world.storage;
    world.back_up_topic(8, &reads).await;
    let withdrawn = world.back_up_topic(9, &reads).await;
    let newest = world.back_up_topic(10, &reads).await;
    storage.put_bytes(APPEND_ONLY, "on".into()).await.unwrap();

    withdraw(storage, &withdrawn.object_name()).await.unwrap();
    assert_eq!(list(storage).await.unwrap().len(), 2);

    let before = storage.list().await.unwrap();
    let denied = remove_old(storage, newest.position(), 1).await;
    assert!(matches!(
        denied,
        Err(Error::Storage(StorageError::Denied(_)))
    ));
    assert_eq!(storage.list().await.unwrap(), before);

    world.objects.lock().unwrap().remove(APPEND_ONLY);
    remove_old(storage, newest.position(), 1).await.unwrap();
    assert_eq!(storage.list().await.unwrap().len(), 2);
}
