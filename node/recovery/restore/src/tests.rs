//! Clusters of one manager that are created from the state of another one, on real files.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use super::{ArchivedLog, Created, NewCluster, Replayed, Unfinished, begin_from_snapshot, compare};
use backup::fetched::Until;
use base::config::Config;
use base::feature_level::{MAX, MIN};
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::{CONTROL_GROUP, ClusterId, GroupId, Index, Role, Term};
use control::testing::{Running, start};
use host::datadir::{Dirs, read_identity_file, write_identity_file};
use host::groups::log::{OpenLogError, is_used, open_as};
use kv::command::{Get, Put};
use manager_api::Handle;
use prost::Message;
use raft::eraftpb::{ConfChange, Entry, EntryType};
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use rt::{Rngs, real};
use state::command::{Command, Op, RaiseLevel};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A manager that leads a cluster of its own, with its data in `home/n1`.
async fn leader(home: &Path) -> Running {
    leader_with(home, Knobs::default()).await
}

async fn leader_with(home: &Path, knobs: Knobs) -> Running {
    let env = real::env("n1").unwrap();
    let clock = env.clock.clone();
    let node = start(env, Config::single_node(home), knobs);
    let node = node.await.unwrap();
    let mut status = node.handle.subscribe_status();
    let leads = status.wait_for(|status| status.role == Role::Leader);
    let leads = clock.timeout(Duration::from_secs(30), leads).await;
    assert!(leads.unwrap().is_ok());
    node
}

async fn put(node: &Handle, key: &str) {
    let put = Put {
        key: key.to_owned().into(),
        value: "v".into(),
        ..Put::default()
    };
    let command = Command {
        op: Some(Op::Put(put)),
        ..Command::default()
    };
    node.propose(command, None).await.unwrap();
}

async fn keys(node: &Handle) -> u64 {
    let all = Get {
        key: vec![0].into(),
        range_end: vec![0].into(),
        count_only: true,
        ..Get::default()
    };
    let read = node.read(all, Consistency::Linearizable, None).await;
    read.unwrap().0.count
}

async fn stop(node: Running) {
    node.handle.stop("test").await;
    assert!(!node.ended().await.poisoned);
}

fn new<'a>(config: &'a Config, knobs: &'a Knobs) -> NewCluster<'a, ChaCha8Rng> {
    NewCluster {
        config,
        knobs,
        now_ms: 1_000,
        data_key: None,
        adopts_workers: false,
        rng: Rngs::from_seed([4; 32]).stream("test"),
    }
}

#[tokio::test]
async fn snapshot_becomes_a_cluster_with_a_new_id_and_greater_numbers() {
    let (old_home, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = leader(old_home.path()).await;
    put(&old.handle, "a").await;
    let taken = old.handle.snapshot().await.unwrap();
    put(&old.handle, "b").await;
    let before = old.handle.status();
    let file = old_home.path().join("n1").join(taken.file);
    let (config, knobs) = (Config::single_node(home.path()), Knobs::default());
    let (created, _) =
        from_snapshot(&file, no_log(&mut std::iter::empty()), new(&config, &knobs)).unwrap();
    assert_eq!((created.keys, created.from.index), (1, taken.index));
    let again =
        from_snapshot(&file, no_log(&mut std::iter::empty()), new(&config, &knobs)).unwrap_err();
    assert!(again.contains("move it away first"), "{again}");

    let restored = leader(home.path()).await;
    assert_eq!(keys(&restored.handle).await, 1);
    put(&restored.handle, "c").await;
    let after = restored.handle.status();
    assert_ne!(after.cluster_id, before.cluster_id);
    assert!(after.commit_index > before.commit_index);
    assert!((after.term, after.revision) > (before.term, before.revision));
    assert!(after.id > before.id);
    stop(restored).await;
    // Also after a restart, from its own log.
    let restored = leader(home.path()).await;
    assert_eq!(keys(&restored.handle).await, 2);
    stop(restored).await;
    stop(old).await;
}

/// The entries after `from`, as an archive has them.
async fn log_after(node: &Handle, from: Index) -> Vec<Entry> {
    let read = node.read_log(Index(from.0 + 1)).await.unwrap();
    let mut encoded = &read.encoded[..];
    let mut entries = Vec::new();
    while !encoded.is_empty() {
        entries.push(Entry::decode_length_delimited(&mut encoded).unwrap());
    }
    assert_eq!(entries.last().map(|last| last.index), Some(read.applied.0));
    entries
}

#[tokio::test]
async fn archived_log_continues_a_snapshot_up_to_any_entry_or_time() {
    let old_home = tempfile::tempdir().unwrap();
    let old = leader(old_home.path()).await;
    put(&old.handle, "a").await;
    let taken = old.handle.snapshot().await.unwrap();
    for key in ["b", "c", "d"] {
        put(&old.handle, key).await;
        old.handle.clock().sleep(Duration::from_millis(5)).await;
    }
    let entries = log_after(&old.handle, taken.index).await;
    let times = entries.iter().map(|entry| {
        let command = Command::decode(entry.data.clone()).unwrap();
        command.time_ms
    });
    let times: Vec<u64> = times.collect();
    let file = old_home.path().join("n1").join(taken.file);
    let restored = |end: Until, mut parts: Vec<Result<Vec<Entry>, String>>| {
        let home = tempfile::tempdir().unwrap();
        let (config, knobs) = (Config::single_node(home.path()), Knobs::default());
        let log = ArchivedLog {
            parts: &mut parts.drain(..),
            end,
        };
        let (created, replayed) = from_snapshot(&file, log, new(&config, &knobs))?;
        Ok::<_, String>((created.keys, replayed.entries))
    };
    let all = || {
        let (first, second) = entries.split_at(1);
        // Parts of two archivers may overlap.
        vec![Ok(first.to_vec()), Ok(entries.clone()), Ok(second.to_vec())]
    };
    assert_eq!(restored(Until::default(), all()), Ok((4, 3)));
    let until = |index: u64| Until {
        entry: Some(Index(index)),
        time_ms: None,
    };
    assert_eq!(restored(until(taken.index.0 + 2), all()), Ok((3, 2)));
    assert_eq!(restored(until(taken.index.0), all()), Ok((1, 0)));
    let refused = restored(until(taken.index.0 + 9), all()).unwrap_err();
    assert!(refused.contains("before entry"), "{refused}");
    let until_first = Until {
        entry: None,
        time_ms: Some(times[0]),
    };
    assert_eq!(restored(until_first, all()), Ok((2, 1)));
    let gap = vec![Ok(entries[1..].to_vec())];
    let refused = restored(Until::default(), gap).unwrap_err();
    assert!(refused.contains("is missing"), "{refused}");
    stop(old).await;
}

#[tokio::test]
async fn recovery_uses_the_whole_log_and_leaves_the_old_directory_usable() {
    let (old_home, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = leader(old_home.path()).await;
    for key in ["a", "b", "c"] {
        put(&old.handle, key).await;
    }
    let knobs = Knobs::default();
    let dir = old_home.path().join("n1");
    let journal = real::env("test").unwrap().journal;
    let compare = |dirs: &[PathBuf]| compare(dirs, &knobs, &journal);
    let running = compare(std::slice::from_ref(&dir)).err().unwrap();
    assert!(running.contains("in use"), "{running}");
    stop(old).await;

    let empty = home.path().join("empty");
    let source = compare(&[empty.clone(), dir.clone()]).unwrap();
    assert_eq!(source.possible_loss(), None);
    assert_eq!(
        (source.candidates.len(), &source.unusable[0].0),
        (1, &empty)
    );
    let config = Config::single_node(home.path());
    let cancelled = source.begin(new(&config, &knobs)).unwrap();
    cancelled.cancel().unwrap();
    let unfinished = source.begin(new(&config, &knobs)).unwrap();
    let created = unfinished.finish().unwrap();
    drop(source);
    assert_eq!(created.keys, 3);
    let restored = leader(home.path()).await;
    assert_eq!(keys(&restored.handle).await, 3);
    stop(restored).await;
    let old = leader(old_home.path()).await;
    assert_eq!(keys(&old.handle).await, 3);
    stop(old).await;
    let mixed = compare(&[dir, home.path().join("n1")]).err().unwrap();
    assert!(
        mixed.contains("only the directories of one cluster"),
        "{mixed}"
    );
}

/// The missing voters may have committed other entries in place of the last ones.
#[tokio::test]
async fn without_a_majority_the_loss_begins_after_the_last_committed_entry() {
    let home = tempfile::tempdir().unwrap();
    let old = leader(home.path()).await;
    let began_ms = old.handle.clock().wall_ms();
    for key in ["a", "b"] {
        put(&old.handle, key).await;
    }
    stop(old).await;
    let (dirs, knobs) = ([home.path().join("n1")], Knobs::default());
    let journal = real::env("test").unwrap().journal;
    let (term, last) = compare(&dirs, &knobs, &journal).unwrap().candidates[0].last;

    // An entry that is not committed. It adds a voter, so this log is no majority any more.
    let change = ConfChange {
        node_id: 99,
        ..ConfChange::default()
    };
    let entries = vec![wal::Entry {
        index: Index(last.0 + 1),
        term,
        kind: EntryType::EntryConfChange as u8,
        context: bytes::Bytes::new(),
        data: change.encode_to_vec().into(),
    }];
    let options = host::log_writer::wal_options(&knobs);
    let (mut log, _) = wal::Wal::open(&Dirs::new(&dirs[0]).wal, options).unwrap();
    let group = CONTROL_GROUP;
    log.append_and_sync(&[wal::Record::Entries { group, entries }])
        .unwrap();
    drop(log);

    let source = compare(&dirs, &knobs, &journal).unwrap();
    let loss = source.possible_loss().unwrap();
    assert_eq!(loss.after, source.candidates[0].committed);
    assert!(loss.after <= last && loss.after_ms >= began_ms, "{loss:?}");
    assert_eq!(loss.after.0 + loss.uncertain_entries, last.0 + 1);

    let new_home = tempfile::tempdir().unwrap();
    let config = Config::single_node(new_home.path());
    let unfinished = source.begin(new(&config, &knobs)).unwrap();
    unfinished.finish().unwrap();
    let recovered = leader(new_home.path()).await;
    assert_eq!(keys(&recovered.handle).await, 2);
    let cluster = recovered.handle.cluster();
    let mut events = cluster.events.values();
    let event = events
        .find(|event| event.kind == "cluster.recovered")
        .unwrap();
    let accepted = format!("writes after entry {} was accepted", loss.after);
    let message = &event.message;
    assert!(message.contains(&accepted) && message.contains(dirs[0].to_str().unwrap()));
    stop(recovered).await;
}

/// Copies parts of a data directory.
fn copy(from: &Path, to: &Path, parts: &[&str]) {
    std::fs::create_dir_all(to).unwrap();
    for part in parts {
        let mut copying = std::process::Command::new("cp");
        let copied = copying.arg("-r").arg(from.join(part)).arg(to).status();
        assert!(copied.unwrap().success(), "{part}");
    }
}

#[tokio::test]
async fn a_log_that_lost_entries_does_not_count_for_a_majority() {
    let home = tempfile::tempdir().unwrap();
    let old = leader(home.path()).await;
    put(&old.handle, "a").await;
    let (dir, reverted) = (home.path().join("n1"), home.path().join("reverted"));
    copy(&dir, &reverted, &["wal", "identity.json"]);
    for key in ["b", "c"] {
        put(&old.handle, key).await;
    }
    stop(old).await;
    copy(&dir, &reverted, &["store"]);

    let journal = real::env("test").unwrap().journal;
    let source = compare(&[dir.clone(), reverted], &Knobs::default(), &journal).unwrap();
    let usable: Vec<&PathBuf> = source
        .candidates
        .iter()
        .map(|candidate| &candidate.dir)
        .collect();
    assert_eq!(usable, [&dir]);
    let why = &source.unusable[0].1;
    assert!(why.contains("lost entries after a sync"), "{why}");
}

/// Flips a bit in the batch of the log in `dir` that `choose` takes from all of them.
fn corrupt_log(dir: &Path, choose: fn(&[wal::InspectedRecord]) -> Option<&wal::InspectedRecord>) {
    let log = Dirs::new(dir).wal;
    let records = wal::inspect(&log).unwrap().items;
    let record = choose(&records).unwrap();
    let file = log.join(format!("{:020}.wal", record.segment));
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[usize::try_from(record.offset).unwrap()] ^= 1;
    std::fs::write(&file, bytes).unwrap();
}

#[tokio::test]
async fn without_an_intact_log_the_directory_that_gets_furthest_is_used() {
    let home = tempfile::tempdir().unwrap();
    let old = leader(home.path()).await;
    let dir = |name: &str| home.path().join(name);
    let all = ["wal", "store", "snapshots", "identity.json"];
    put(&old.handle, "a").await;
    copy(&dir("n1"), &dir("older"), &all);
    put(&old.handle, "b").await;
    old.handle.snapshot().await.unwrap();
    copy(
        &dir("n1"),
        &dir("snapshot"),
        &["snapshots", "identity.json"],
    );
    for key in ["c", "d", "e", "f"] {
        put(&old.handle, key).await;
    }
    for name in ["first", "last"] {
        copy(
            &dir("n1"),
            &dir(name),
            &["wal", "snapshots", "identity.json"],
        );
    }
    stop(old).await;
    copy(&dir("n1"), &dir("current"), &all);
    copy(&dir("n1"), &dir("damaged-1"), &all[..3]);
    copy(&dir("damaged-1"), &dir("renamed"), &all[..3]);
    corrupt_log(&dir("first"), <[_]>::first);
    corrupt_log(&dir("last"), <[_]>::last);
    corrupt_log(&dir("n1"), <[_]>::first);

    let (knobs, journal) = (Knobs::default(), real::env("test").unwrap().journal);
    let recovered_keys = |names: &[&str]| {
        let dirs = Vec::from_iter(names.iter().map(|name| dir(name)));
        let source = compare(&dirs, &knobs, &journal).unwrap();
        let new_home = tempfile::tempdir().unwrap();
        let config = Config::single_node(new_home.path());
        let unfinished = source.begin(new(&config, &knobs)).unwrap();
        (unfinished.finish().unwrap().keys, source.is_majority())
    };
    assert_eq!(recovered_keys(&["snapshot"]), (2, false));
    assert_eq!(recovered_keys(&["first"]), (2, false));
    let (keys, is_majority) = recovered_keys(&["first", "last", "snapshot"]);
    assert!(keys >= 5 && !is_majority, "only the last batch is lost");
    assert_eq!(recovered_keys(&["last", "n1"]), (6, false), "its store");
    assert_eq!(recovered_keys(&["first", "older"]), (2, false));
    assert_eq!(recovered_keys(&["last", "current"]), (6, true));
    assert_eq!(recovered_keys(&["damaged-1"]), (6, false), "set aside");
    assert_eq!(recovered_keys(&["renamed"]), (6, false));

    std::fs::remove_dir_all(dir("first").join("snapshots")).unwrap();
    let refused = compare(&[dir("first")], &knobs, &journal).err().unwrap();
    assert!(refused.contains("no intact snapshot"), "{refused}");
    // A manager that has joined again has an empty store.
    std::fs::create_dir_all(dir("first").join("store")).unwrap();
    let refused = compare(&[dir("first")], &knobs, &journal).err().unwrap();
    assert!(refused.contains("damaged-*"), "{refused}");
}

#[tokio::test]
async fn older_copies_do_not_hide_the_best_corrupt_directory() {
    let home = tempfile::tempdir().unwrap();
    let dir = |name: &str| home.path().join(name);
    let all = ["wal", "store", "snapshots", "identity.json"];
    stop(leader(home.path()).await).await;
    copy(&dir("n1"), &dir("older"), &all);
    let old = leader(home.path()).await;
    put(&old.handle, "a").await;
    stop(old).await;
    for name in ["damaged-short", "damaged-long"] {
        copy(&dir("n1"), &dir(name), &all[..3]);
    }
    let (knobs, journal) = (Knobs::default(), real::env("test").unwrap().journal);
    let best = |names: &[&str]| {
        let dirs = Vec::from_iter(names.iter().map(|name| dir(name)));
        compare(&dirs, &knobs, &journal).unwrap().candidates[0].clone()
    };
    let add_uncommitted = |name: &str| {
        let (term, last) = best(&[name]).last;
        let entry = |n| wal::Entry {
            index: Index(last.0 + n),
            term,
            ..wal::Entry::default()
        };
        let (group, entries) = (CONTROL_GROUP, (1..=100u64).map(entry).collect());
        let options = host::log_writer::wal_options(&knobs);
        let (mut log, _) = wal::Wal::open(&dir(name).join("wal"), options).unwrap();
        log.append_and_sync(&[wal::Record::Entries { group, entries }])
            .unwrap();
    };
    add_uncommitted("damaged-long");
    let of_three = best(&["older", "damaged-short", "damaged-long"]).dir;
    // Now only its term shows that this copy is older.
    add_uncommitted("older");
    let of_two = best(&["older", "damaged-short"]).dir;
    assert_eq!(
        [of_three, of_two],
        [dir("damaged-long"), dir("damaged-short")]
    );
}

#[tokio::test]
async fn a_version_that_does_not_read_the_feature_level_creates_no_cluster() {
    let (old_home, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let config = Config::single_node(home.path());
    let older = Knobs {
        feature_level_max: MIN,
        ..Knobs::default()
    };
    let newer = Knobs {
        feature_level_initial: MIN,
        ..Knobs::default()
    };
    let old = leader_with(old_home.path(), newer.clone()).await;
    let raise = Command {
        op: Some(Op::RaiseLevel(RaiseLevel::default())),
        ..Command::default()
    };
    old.handle.propose(raise, None).await.unwrap();
    put(&old.handle, "a").await;
    // The store in the copy ends before the entry that raises the level.
    let (dir, crashed) = (old_home.path().join("n1"), old_home.path().join("crashed"));
    copy(
        &dir,
        &crashed,
        &["wal", "store", "snapshots", "identity.json"],
    );
    let taken = old.handle.snapshot().await.unwrap();
    stop(old).await;

    let journal = real::env("test").unwrap().journal;
    let refused = compare(std::slice::from_ref(&dir), &older, &journal)
        .err()
        .unwrap();
    assert!(refused.contains("has feature level"), "{refused}");
    let mut identity = read_identity_file(&Dirs::new(&crashed)).unwrap().unwrap();
    identity.feature_level = MIN;
    write_identity_file(&Dirs::new(&crashed), &identity).unwrap();
    let source = compare(&[crashed], &older, &journal).unwrap();
    let refused = source.begin(new(&config, &older)).err().unwrap();
    drop(source);
    assert!(refused.contains("has feature level"), "{refused}");

    let file = dir.join(taken.file);
    let refused =
        from_snapshot(&file, no_log(&mut std::iter::empty()), new(&config, &older)).unwrap_err();
    assert!(refused.contains("has feature level"), "{refused}");
    // Nothing was left behind, and the right version records the level.
    from_snapshot(&file, no_log(&mut std::iter::empty()), new(&config, &newer)).unwrap();
    let identity = read_identity_file(&Dirs::new(&config.data_dir)).unwrap();
    assert_eq!(identity.unwrap().feature_level, MAX);
}

/// Root restores, and the manager runs as the owner of the directory.
#[tokio::test]
async fn restored_files_belong_to_the_owner_of_the_directory() {
    let (old_home, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = leader(old_home.path()).await;
    let taken = old.handle.snapshot().await.unwrap();
    let (config, knobs) = (Config::single_node(home.path()), Knobs::default());
    let dir = &config.data_dir;
    std::fs::create_dir(dir).unwrap();
    let is_root = dir.metadata().unwrap().uid() == 0;
    if is_root {
        chown(dir, Some(4_321), Some(4_321)).unwrap();
    }
    let file = old_home.path().join("n1").join(taken.file);
    from_snapshot(&file, no_log(&mut std::iter::empty()), new(&config, &knobs)).unwrap();
    let owner = dir.metadata().unwrap().uid();
    assert_eq!(owner == 4_321, is_root);
    for part in ["wal", "snapshots", "identity.json", "lock"] {
        assert_eq!(dir.join(part).metadata().unwrap().uid(), owner, "{part}");
    }
    stop(old).await;
}

/// The operator names the parent of a data directory. Only root can give a file to another user.
#[tokio::test]
async fn recovery_changes_no_owner_in_a_directory_without_a_log() {
    let home = tempfile::tempdir().unwrap();
    let volume = home.path().join("worker/volumes/database");
    std::fs::create_dir_all(&volume).unwrap();
    if volume.metadata().unwrap().uid() == 0 {
        chown(&volume, Some(4_321), Some(4_321)).unwrap();
    }
    let owner = volume.metadata().unwrap().uid();
    let journal = real::env("test").unwrap().journal;
    let compared = compare(&[home.path().to_owned()], &Knobs::default(), &journal);
    let refused = compared.err().unwrap();
    assert!(refused.contains("it has no log"), "{refused}");
    assert_eq!(volume.metadata().unwrap().uid(), owner);
}

/// The largest table of the store below `dir`.
fn largest_table(dir: &Path) -> Option<PathBuf> {
    let paths = std::fs::read_dir(dir).unwrap();
    let tables = paths.filter_map(|entry| match entry.unwrap().path() {
        path if path.is_dir() => largest_table(&path),
        path => dir.ends_with("tables").then_some(path),
    });
    tables.max_by_key(|path| path.metadata().unwrap().len())
}

#[tokio::test]
async fn recovery_rebuilds_a_large_store_that_is_corrupt() {
    let (old_home, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = leader(old_home.path()).await;
    for key in 0..20 {
        put(&old.handle, &format!("{key:02}{}", "k".repeat(1_000))).await;
    }
    stop(old).await;
    let dirs = Dirs::new(&old_home.path().join("n1"));
    let table = largest_table(&dirs.store).unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    let at = bytes.len() / 3;
    bytes[at] ^= 1;
    std::fs::write(&table, bytes).unwrap();
    let knobs = Knobs {
        store_verify_first_bytes: 0,
        ..Knobs::default()
    };
    let store = store::Store::open(&dirs.store, &knobs).unwrap();
    assert!(store.verification().unwrap().run().is_err());
    drop(store);

    let journal = real::env("test").unwrap().journal;
    let source = compare(&[dirs.root], &knobs, &journal).unwrap();
    let config = Config::single_node(home.path());
    let unfinished = source.begin(new(&config, &knobs)).unwrap();
    assert_eq!(unfinished.finish().unwrap().keys, 20);
}

#[test]
fn empty_mount_points_are_no_use_of_a_directory() {
    let home = tempfile::tempdir().unwrap();
    let dirs = Dirs::new(home.path());
    for part in [&dirs.wal, &dirs.groups, &dirs.snapshots, &dirs.store] {
        std::fs::create_dir_all(part.join("lost+found")).unwrap();
    }
    assert!(super::claim(&dirs).is_ok());
    std::fs::create_dir(&dirs.groups_log).unwrap();
    assert!(super::claim(&dirs).is_err());
}

/// Begins to restore an empty state, and adds a partition.
fn begin_with_partition(config: &Config, group: GroupId) -> Unfinished {
    let (backup, knobs) = (tempfile::tempdir().unwrap(), Knobs::default());
    let mut memory = base::view::Memory::default();
    memory.write(&state::genesis(&state::Genesis {
        cluster_id: ClusterId(7),
        members: Vec::new(),
        limits: state::command::Limits::default(),
        position: (Index(1), Term(1)),
    }));
    store::snapshot::write(backup.path(), CONTROL_GROUP, 0, &memory, 0).unwrap();
    let file = backup.path().join(store::snapshot::file_name(1, 1));
    let mut parts = std::iter::empty();
    let begun = super::begin_from_snapshot(&file, no_log(&mut parts), new(config, &knobs));
    let (mut unfinished, _) = begun.unwrap();
    let partition = topics::Partition::default();
    unfinished.streams.partitions.insert(group, partition);
    std::fs::create_dir_all(unfinished.dirs.of_group(group)).unwrap();
    unfinished
}

#[test]
fn the_first_start_after_a_restore_misses_the_volume_of_the_partitions() {
    let home = tempfile::tempdir().unwrap();
    let (config, group) = (Config::single_node(home.path()), GroupId(5));
    let unfinished = begin_with_partition(&config, group);
    let me = transport::Identity {
        cluster_id: unfinished.identity.cluster,
        id: unfinished.identity.id,
        incarnation: unfinished.incarnation,
        name: config.name.clone(),
    };
    unfinished.finish().unwrap();
    let (dirs, volume) = (Dirs::new(&config.data_dir), home.path().join("volume"));
    let open = || open_as(&dirs, me.clone(), &[]);
    std::fs::rename(&dirs.groups, &volume).unwrap();
    assert!(is_used(&dirs));
    assert!(matches!(open(), Err(OpenLogError::Lost(_))));
    std::fs::remove_dir_all(&dirs.groups).unwrap();
    std::fs::rename(&volume, &dirs.groups).unwrap();
    assert!(open().unwrap().contains_key(&group));
}

#[test]
fn a_cancelled_restore_deletes_no_directory_behind_a_link() {
    let home = tempfile::tempdir().unwrap();
    let config = Config::single_node(home.path());
    std::fs::create_dir(&config.data_dir).unwrap();
    let parts = ["groups", "snapshots", "store"];
    let unfinished = begin_with_partition(&config, GroupId(5));
    let links = parts.map(|part| config.data_dir.join(part));
    // Other directories are behind the links now. They are named like a partition and a store.
    for link in &links {
        let other = home.path().join("other").join(link.file_name().unwrap());
        std::fs::create_dir_all(other.join("5")).unwrap();
        std::fs::create_dir_all(other.join("db-1")).unwrap();
        std::fs::remove_dir_all(link).unwrap();
        std::os::unix::fs::symlink(other, link).unwrap();
    }
    unfinished.cancel().unwrap();
    for link in links {
        assert!(link.is_symlink() && link.join("5").exists() && link.join("db-1").exists());
    }
}

/// Creates a cluster without topics.
fn from_snapshot<R: Rng>(
    file: &Path,
    log: ArchivedLog<'_>,
    new: NewCluster<'_, R>,
) -> Result<(Created, Replayed), String> {
    let (unfinished, replayed) = begin_from_snapshot(file, log, new)?;
    Ok((unfinished.finish()?, replayed))
}

/// For a restore without an archived log.
fn no_log(parts: &mut dyn Iterator<Item = Result<Vec<Entry>, String>>) -> ArchivedLog<'_> {
    ArchivedLog {
        parts,
        end: Until::default(),
    }
}
