//! Crashes, races and lost objects.

use super::{Bucket, Volume, block_on, read, write};
use crate::writer::DAY_MS;
use crate::{Error, Id, Options, Written, prune};
use futures::future::{join, join_all, join3};
use std::cell::RefCell;

/// Three snapshots, each of which replaces most data of the one before.
pub(super) fn history(bucket: &Bucket) -> Vec<(Written, Volume)> {
    let mut volume = Volume::archive(40);
    let mut history: Vec<(Written, Volume)> = Vec::new();
    for round in 0..3 {
        for file in 0..40 - 10 * round {
            volume.write(2 * file, 0, 100 * round + file);
        }
        let written = bucket.back_up(&volume, history.last().map(|(last, _)| last));
        history.push((written, volume.clone()));
    }
    history
}

#[test]
fn crash_at_any_write_of_a_backup_loses_nothing() {
    for writes in 0.. {
        let bucket = Bucket::new(0);
        let (parent, old) = history(&bucket).pop().unwrap();
        let new = Volume::archive(60);
        let options = Options {
            parent: Some(parent.snapshot),
            ..Options::default()
        };

        let written = block_on(write(&bucket.open_until(writes), &new, options));
        bucket.prune();

        bucket.assert_restores(parent.snapshot, &old);
        bucket.assert_restores(bucket.back_up(&new, Some(&parent)).snapshot, &new);
        if let Ok(written) = written {
            assert!(writes >= 5);
            return bucket.assert_restores(written.snapshot, &new);
        }
    }
}

#[test]
fn crash_at_any_write_of_a_prune_loses_nothing_and_the_next_one_completes_it() {
    for writes in 0.. {
        let bucket = Bucket::new(0);
        let mut history = history(&bucket);
        let (kept, volume) = history.pop().unwrap();
        history
            .iter()
            .for_each(|(old, _)| bucket.forget(old.snapshot));
        let before = bucket.bytes();

        let pruned = block_on(prune(&bucket.open_until(writes), u64::MAX));
        bucket.assert_restores(kept.snapshot, &volume);
        bucket.prune();

        bucket.assert_restores(kept.snapshot, &volume);
        assert!(bucket.bytes() < before * 2 / 3, "after {writes} writes");
        assert_eq!(bucket.names("removals"), [""; 0]);
        if pruned.is_ok() {
            return assert!(writes >= 10);
        }
    }
}

/// The snapshots that writers have confirmed, and that were not forgotten. The last is the newest.
type Listed = RefCell<Vec<(Id, Volume)>>;

/// Most processes do not crash.
fn writes_until_crash(bucket: &Bucket) -> i64 {
    match bucket.random(0..4) {
        0 => bucket.random(0..10) as i64,
        _ => i64::MAX,
    }
}

async fn keep_writing(bucket: &Bucket, listed: &Listed) {
    for _ in 0..6 {
        let (parent, mut volume) = listed.borrow().last().cloned().unwrap();
        for _ in 0..bucket.random(0..12) {
            // Few seeds, so that data returns that an earlier snapshot had.
            volume.write(2 * bucket.random(0..10), 0, bucket.random(0..30));
        }
        let options = Options {
            parent: Some(parent),
            time_ms: bucket.random(0..DAY_MS * 5 / 4),
            ..Options::default()
        };

        let repository = bucket.open_until(writes_until_crash(bucket));
        match write(&repository, &volume, options).await {
            Ok(written) => listed.borrow_mut().push((written.snapshot, volume)),
            Err(Error::Storage(_) | Error::Overtaken) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Forgets snapshots at random, and spares no pack for its age.
async fn keep_pruning(bucket: &Bucket, listed: &Listed) {
    for _ in 0..6 {
        bucket.delay().await;
        while listed.borrow().len() > 1 && bucket.random(0..4) > 0 {
            let at = bucket.random(0..listed.borrow().len() as u64);
            bucket.forget(listed.borrow_mut().remove(at as usize).0);
        }

        match prune(&bucket.open_until(writes_until_crash(bucket)), u64::MAX).await {
            Ok(()) | Err(Error::Storage(_) | Error::Overtaken) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

async fn keep_reading(bucket: &Bucket, listed: &Listed, seed: u64) {
    for _ in 0..10 {
        let (snapshot, volume) = listed.borrow()[0].clone();
        match read(&bucket.open(), snapshot).await {
            Ok(contents) => assert!(contents == volume.contents(), "seed {seed}"),
            Err(error) => {
                let is_listed = listed.borrow().iter().any(|(id, _)| *id == snapshot);
                assert!(!is_listed, "seed {seed}: {error}");
            }
        }
    }
}

#[test]
fn every_listed_snapshot_restores_among_crashing_writers_and_pruners() {
    for seed in 0..150 {
        let (bucket, volume) = (Bucket::new(seed), Volume::archive(10));
        let listed = RefCell::new(vec![(bucket.back_up(&volume, None).snapshot, volume)]);

        block_on(join3(
            join(
                keep_writing(&bucket, &listed),
                keep_writing(&bucket, &listed),
            ),
            join_all([(); 2].map(|()| keep_pruning(&bucket, &listed))),
            keep_reading(&bucket, &listed, seed),
        ));
        bucket.prune();

        for (snapshot, volume) in listed.into_inner() {
            let restored = block_on(read(&bucket.open(), snapshot));
            let restored = restored.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert!(restored == volume.contents(), "seed {seed}");
        }
    }
}

#[test]
fn daily_check_replaces_any_object_that_is_missing_corrupt_or_truncated() {
    let objects = {
        let bucket = Bucket::new(0);
        history(&bucket);
        bucket.names("").len()
    };

    for (object, fault) in (0..objects).flat_map(|object| [0, 1, 2].map(|fault| (object, fault))) {
        let bucket = Bucket::new(0);
        let mut history = history(&bucket);
        let (parent, volume) = history.last().cloned().unwrap();
        let name = bucket.names("").remove(object);
        let (data, time_ms) = bucket.state().objects.remove(&name).unwrap();
        let mut data = data.to_vec();
        match fault {
            0 => data.iter_mut().step_by(50).for_each(|byte| *byte ^= 1),
            1 => data.truncate(data.len() / 3),
            _ => data.clear(),
        }
        if !data.is_empty() {
            bucket
                .state()
                .objects
                .insert(name.clone(), (data.into(), time_ms));
        }

        // The snapshot that has inherited the fault is not restored as something else.
        if let Ok(contents) = block_on(read(&bucket.open(), parent.snapshot)) {
            assert!(contents == volume.contents(), "{name}");
        }
        let healed = bucket.back_up_at(&volume, Some(&parent), DAY_MS);
        bucket.assert_restores(healed.snapshot, &volume);

        history
            .drain(..)
            .for_each(|(old, _)| bucket.forget(old.snapshot));
        bucket.prune();
        bucket.assert_restores(healed.snapshot, &volume);
        for (name, (data, _)) in &bucket.state().objects {
            let is_intact = name.ends_with(&Id::of(data).to_string());
            assert!(
                is_intact || name.ends_with("config"),
                "{name} after fault {fault}"
            );
        }
    }
}
