//! A manager with a corrupt snapshot, a corrupt store or a full disk. Real files.
#![expect(clippy::disallowed_methods, reason = "corrupts files on purpose")]

use crate::testing::Running;
use crate::tests::cluster::free;
use crate::tests::stuck::stuck;
use base::config::{Config, MemberConfig};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::Role;
use kv::command::{Get, Put};
use manager_api::{Condition, Handle};
use rt::{IoThreads, real};
use state::MemberChange;
use state::command::{Command, Op};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The store gets so little memory that it reads most data from its files.
fn small() -> Knobs {
    Knobs {
        store_cache_bytes: 64 << 10,
        store_memtable_bytes: 16 << 10,
        ..Knobs::default()
    }
}

/// A single manager that leads.
async fn single_node(home: &Path, knobs: Knobs, io_threads: Option<IoThreads>) -> Running {
    let mut env = real::env("n1").unwrap();
    env.io_threads = io_threads.unwrap_or(env.io_threads);
    let clock = env.clock.clone();
    let node = crate::testing::start(env, Config::single_node(home), knobs);
    let node = node.await.unwrap();
    let mut status = node.handle.subscribe_status();
    let leads = status.wait_for(|status| status.role == Role::Leader);
    clock
        .timeout(Duration::from_secs(30), leads)
        .await
        .unwrap()
        .unwrap();
    node
}

async fn fill(node: &Handle, keys: u32) {
    for key in 0..keys {
        let op = Op::Put(Put {
            key: format!("key{key:04}").into(),
            // Not compressible.
            value: (0..2_000_u32)
                .map(|at| (at.wrapping_mul(at + key) >> 3) as u8)
                .collect::<Vec<u8>>()
                .into(),
            ..Put::default()
        });
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        node.propose(command, None).await.unwrap();
    }
}

async fn count(node: &Handle) -> Result<u64, Error> {
    let all = Get {
        key: "key".into(),
        range_end: "kez".into(),
        limit: 1_000,
        ..Get::default()
    };
    let read = node.read(all, Consistency::Linearizable, None).await;
    read.map(|(found, _)| found.count)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let below = |path: PathBuf| {
        if path.is_dir() {
            files(&path)
        } else {
            vec![path]
        }
    };
    paths.flat_map(below).collect()
}

/// A compaction may replace tables meanwhile, so this goes on until it finds no new one.
fn damage_tables(store: &Path) {
    let mut damaged = Vec::new();
    loop {
        let mut tables = files(store);
        tables.retain(|path| path.to_string_lossy().contains("/tables/"));
        tables.retain(|path| !damaged.contains(path));
        if tables.is_empty() {
            return assert!(!damaged.is_empty());
        }
        tables.iter().for_each(|path| damage(path));
        damaged.extend(tables);
    }
}

#[expect(clippy::disallowed_types, reason = "corrupts a file in its place")]
fn damage(path: &Path) {
    use std::os::unix::fs::FileExt;
    let file = match fs::OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return,
        file => file.unwrap(),
    };
    let length = file.metadata().unwrap().len();
    // Keep both ends, which identify the file.
    let middle = vec![0xa5; (length / 2) as usize];
    file.write_all_at(&middle, length / 4).unwrap();
}

#[tokio::test]
async fn a_snapshot_counts_although_an_old_file_cannot_be_removed() {
    let home = tempfile::tempdir().unwrap();
    let node = single_node(home.path(), small(), None).await;
    fill(&node.handle, 3).await;
    node.handle.snapshot().await.unwrap();
    let old = files(&home.path().join("n1/snapshots")).remove(0);
    fs::create_dir(old.with_extension("snap.part")).unwrap();
    fill(&node.handle, 3).await;
    node.handle.snapshot().await.unwrap();
    node.handle.stop("test").await;
    node.ended().await;
}

#[tokio::test]
async fn a_corrupt_store_ends_the_node_and_is_rebuilt() {
    for by_read in [false, true] {
        let home = tempfile::tempdir().unwrap();
        let node = single_node(home.path(), small(), None).await;
        fill(&node.handle, 150).await;
        damage_tables(&home.path().join("n1/store"));
        if by_read {
            drop(count(&node.handle).await.unwrap_err());
        } else {
            drop(node.handle.snapshot().await.unwrap_err());
        }
        let end = node.ended().await;
        assert!(
            end.poisoned && end.reason.contains("rebuild the store"),
            "{end:?}"
        );
        let node = single_node(home.path(), small(), None).await;
        assert_eq!(count(&node.handle).await, Ok(150));
        node.handle.stop("test").await;
        node.ended().await;
    }
}

#[tokio::test]
async fn a_store_that_does_not_match_its_hash_ends_the_node_and_is_rebuilt() {
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        store_verify_first_bytes: 0,
        ..small()
    };
    let node = single_node(home.path(), knobs.clone(), None).await;
    fill(&node.handle, 20).await;
    node.handle.stop("test").await;
    node.ended().await;
    let store = store::Store::open(&home.path().join("n1/store"), &knobs).unwrap();
    let mut writes = base::view::Writes::default();
    writes.set("\x10zzz".into(), Some("not in the log".into()));
    store.write(writes).unwrap();
    store.close().unwrap();
    drop(store);
    let env = real::env("n1").unwrap();
    let node = crate::testing::start(env, Config::single_node(home.path()), knobs.clone());
    let end = node.await.unwrap().ended().await;
    assert!(
        end.poisoned && end.reason.contains("do not match the state hash"),
        "{end:?}"
    );
    let node = single_node(home.path(), knobs, None).await;
    assert_eq!(count(&node.handle).await, Ok(20));
    node.handle.stop("test").await;
    node.ended().await;
}

#[tokio::test]
async fn a_snapshot_that_is_requested_during_another_has_all_acknowledged_writes() {
    let home = tempfile::tempdir().unwrap();
    let node = single_node(home.path(), Knobs::default(), None).await;
    // A snapshot must take longer than a write.
    fill(&node.handle, 300).await;
    let before = node.handle.snapshot().await.unwrap().revision;
    for writes in 1..=10 {
        let write_then_snapshot = async {
            fill(&node.handle, 1).await;
            node.handle.snapshot().await.unwrap()
        };
        let (first, second) = tokio::join!(node.handle.snapshot(), write_then_snapshot);
        first.unwrap();
        assert_eq!(second.revision.0, before.0 + writes);
    }
    node.handle.stop("test").await;
    node.ended().await;
}

#[tokio::test]
async fn a_snapshot_that_does_not_fit_is_not_started() {
    let home = tempfile::tempdir().unwrap();
    // More than the whole free space must stay free.
    let knobs = Knobs {
        disk_low_bytes: u64::MAX / 4,
        snapshot_entries: 1,
        snapshot_ratio_percent: 0,
        ..small()
    };
    let node = single_node(home.path(), knobs, None).await;
    let error = node.handle.snapshot().await.unwrap_err();
    assert_eq!(error.code, Code::ReadOnly);
    assert!(error.message.contains("does not fit"), "{error:?}");
    assert_eq!(
        files(&home.path().join("n1/snapshots")),
        Vec::<PathBuf>::new()
    );
    let mut status = node.handle.subscribe_status();
    let no_snapshot = status.wait_for(|status| status.no_snapshot.is_some());
    let no_snapshot = no_snapshot.await.unwrap().no_snapshot.clone().unwrap();
    assert!(
        no_snapshot.contains("no snapshot can be written"),
        "{no_snapshot}"
    );
    node.handle.stop("test").await;
    node.ended().await;
}

#[tokio::test]
async fn free_space_is_checked_while_a_snapshot_is_written() {
    let home = tempfile::tempdir().unwrap();
    let io_threads = stuck(real::env("n1").unwrap().io_threads, "snapshot");
    let knobs = Knobs {
        disk_low_bytes: u64::MAX / 4,
        ..small()
    };
    let node = single_node(home.path(), knobs, Some(io_threads)).await;
    let mut status = node.handle.subscribe_status();
    let full = status.wait_for(|status| status.read_only);
    let clock = real::env("n1").unwrap().clock;
    let full = clock.timeout(Duration::from_secs(10), full).await;
    assert_eq!(full.unwrap().unwrap().condition, Condition::Running);
    node.handle.stop("test").await;
    node.ended().await;
}

#[tokio::test]
async fn a_leader_replaces_a_corrupt_snapshot_for_a_joining_member() {
    let (home, env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
    let addresses = [free(), free()];
    let knobs = Knobs {
        snapshot_timeout: Duration::from_secs(1),
        snapshots_kept: 1,
        ..Knobs::default()
    };
    let start = async |name: &str, peer: &String, joins: Option<MemberConfig>| {
        let mut config = Config::single_node(home.path());
        config.name = name.to_owned();
        config.data_dir = home.path().join(name);
        config.listen.peer.clone_from(peer);
        config.cluster.join = joins.is_some();
        config.cluster.members.extend(joins);
        let env = real::env(name).unwrap();
        crate::testing::start(env, config, knobs.clone())
            .await
            .unwrap()
    };
    let timeout = Duration::from_secs(30);
    let n1 = start("n1", &addresses[0], None).await;
    let mut status = n1.handle.subscribe_status();
    let leads = status.wait_for(|status| status.role == Role::Leader);
    env.clock.timeout(timeout, leads).await.unwrap().unwrap();
    fill(&n1.handle, 20).await;
    let add = MemberChange::Add {
        name: "n2".to_owned(),
        peer: addresses[1].clone(),
        http: "127.0.0.1:1".to_owned(),
    };
    n1.handle.change_members(add, None).await.unwrap();
    let cut = n1.handle.snapshot().await.unwrap();
    damage(&home.path().join("n1").join(&cut.file));

    let founder = MemberConfig {
        name: "n1".to_owned(),
        peer: addresses[0].clone(),
        http: "n1:1".to_owned(),
    };
    let n2 = start("n2", &addresses[1], Some(founder)).await;
    let mut status = n2.handle.subscribe_status();
    let joined = status.wait_for(|status| status.condition == Condition::Running);
    env.clock.timeout(timeout, joined).await.unwrap().unwrap();
    let files_of_n2 = home.path().join("n2/snapshots");
    let old = files_of_n2.join(store::snapshot::file_name(1, 1));
    fs::write(&old, "of an earlier catch-up").unwrap();
    let has_state = status.wait_for(|status| status.key_count == 20);
    // Do not hold the borrowed status: the node could not change it.
    let has_state = env.clock.timeout(timeout, has_state).await.is_ok();
    assert!(has_state, "the damaged snapshot is sent again and again");
    for _ in 0..100 {
        if !old.exists() {
            break;
        }
        env.clock.sleep(Duration::from_millis(50)).await;
    }
    assert!(
        !old.exists(),
        "old snapshots are removed when a new one is installed"
    );
    assert_eq!(files(&files_of_n2).len(), 1);
    n2.handle.stop("test").await;
    n1.handle.stop("test").await;
}
