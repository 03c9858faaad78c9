//! A manager whose state is larger than the bound of its log. Real files.
#![expect(clippy::disallowed_methods, reason = "reads and removes files")]

use crate::testing::Running;
use crate::tests::cluster::{WAIT_TIMEOUT, free, start_with, stop, wait_for_status};
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::Role;
use kv::command::{Delete, Get, Put};
use rt::real;
use state::command::{Command, Op};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

const VALUE_BYTES: u64 = 8_000;
/// A state of 1.6 MB.
const KEYS: u64 = 200;

/// A state is large from 128 KiB on.
fn knobs() -> Knobs {
    Knobs {
        snapshot_log_bytes: 32 << 10,
        segment_bytes: 64 << 10,
        store_memtable_bytes: 128 << 10,
        disk_check: Duration::from_millis(10),
        disk_low_bytes: 1 << 20,
        ..Knobs::default()
    }
}

async fn start(home: &Path) -> Running {
    let node = start_with(home, ("n1", &free()), &[], false, knobs()).await;
    wait_for_status(&node, |status| status.role == Role::Leader).await;
    node
}

async fn execute(node: &Running, op: Op) {
    let command = Command {
        op: Some(op),
        ..Command::default()
    };
    node.handle.propose(command, None).await.unwrap();
}

async fn put(node: &Running, key: u64) {
    let put = Put {
        key: format!("key{key:03}").into(),
        value: "x".repeat(VALUE_BYTES.try_into().unwrap()).into(),
        ..Put::default()
    };
    execute(node, Op::Put(put)).await;
}

/// Adds as many bytes to the log as [`put`], and none to the state.
async fn delete_nothing(node: &Running) {
    let delete = Delete {
        key: vec![b'x'; 1_000].into(),
        ..Delete::default()
    };
    for _ in 0..VALUE_BYTES / 1_000 {
        execute(node, Op::Delete(delete.clone())).await;
    }
}

async fn count(node: &Running) -> u64 {
    let all = Get {
        key: "key".into(),
        range_end: "kez".into(),
        count_only: true,
        ..Get::default()
    };
    let read = node.handle.read(all, Consistency::Linearizable, None).await;
    read.unwrap().0.count
}

/// Sizes of the files in a directory of the node whose names end with `extension`.
fn sizes(home: &Path, dir: &str, extension: &str) -> BTreeMap<PathBuf, u64> {
    let files = std::fs::read_dir(home.join("n1").join(dir)).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_some_and(|end| end == extension));
    let sized = paths.filter_map(|path| Some((path.clone(), path.metadata().ok()?.len())));
    sized.collect()
}

async fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let clock = real::env("clock").unwrap().clock;
    let done = clock.timeout(WAIT_TIMEOUT, async {
        while !is_done() {
            clock.sleep(Duration::from_millis(10)).await;
        }
    });
    done.await.expect(what);
}

#[tokio::test]
async fn snapshots_cost_fewer_bytes_than_the_log_which_stays_bounded() {
    let home = tempfile::tempdir().unwrap();
    let (home, mut written) = (home.path(), BTreeMap::new());
    let node = start(home).await;
    for key in 0..KEYS {
        put(&node, key).await;
        written.extend(sizes(home, "snapshots", "snap"));
    }
    let bytes = written.values().sum::<u64>();
    assert!(bytes < KEYS * VALUE_BYTES, "{written:?}");
    // The state grows no more, so the log reaches its size.
    let state_bytes = KEYS * VALUE_BYTES;
    for _ in 0..KEYS {
        delete_nothing(&node).await;
        written.extend(sizes(home, "snapshots", "snap"));
    }
    let is_whole = |bytes: &u64| *bytes > state_bytes;
    wait_until("one snapshot is left, and the log after it", || {
        let snapshots = sizes(home, "snapshots", "snap");
        let log = sizes(home, "wal", "wal").into_values().sum::<u64>();
        snapshots.len() == 1 && snapshots.values().all(is_whole) && log < state_bytes * 3 / 2
    })
    .await;
    let newest = sizes(home, "wal", "wal").pop_last().unwrap().0;
    let segments = newest.file_stem().unwrap().to_string_lossy().parse::<u64>();
    let log_bytes = segments.unwrap() * knobs().segment_bytes;
    assert!(written.values().sum::<u64>() < log_bytes, "{written:?}");
    stop(node).await;
}

#[tokio::test]
async fn a_long_log_is_continued_by_the_store_or_rebuilds_it() {
    let home = tempfile::tempdir().unwrap();
    let (home, mut keys) = (home.path(), 0..);
    let mut node = start(home).await;
    for key in keys.by_ref().take(KEYS.try_into().unwrap()) {
        put(&node, key).await;
    }
    for is_store_lost in [false, true] {
        stop(node).await;
        let snapshots = sizes(home, "snapshots", "snap");
        if is_store_lost {
            std::fs::remove_dir_all(home.join("n1/store")).unwrap();
        }
        node = start(home).await;
        let key = keys.next().unwrap();
        put(&node, key).await;
        assert_eq!(count(&node).await, key + 1);
        // A rebuilt store is small at first.
        if !is_store_lost {
            assert_eq!(sizes(home, "snapshots", "snap"), snapshots);
            assert!(sizes(home, "snapshots", "tmp").is_empty());
        }
    }
    stop(node).await;
}

/// Such entries never fill the table in memory. A start would apply all of them again.
#[tokio::test]
async fn the_store_is_flushed_after_entries_that_change_nothing() {
    let home = tempfile::tempdir().unwrap();
    let node = start(home.path()).await;
    for key in 0..KEYS {
        put(&node, key).await;
    }
    let applied = wait_for_status(&node, |_| true).await.applied_index;
    for _ in 0..KEYS / 4 {
        delete_nothing(&node).await;
    }
    let copy = home.path().join("copy");
    let is_flushed = || {
        // The files change while they are copied, so some attempts fail.
        drop(std::fs::remove_dir_all(&copy));
        let copied = copy_dir(&home.path().join("n1/store"), &copy).ok();
        let store = copied.and_then(|()| store::Store::open(&copy, &knobs()).ok());
        let position = store.and_then(|store| base::view::applied(&store).ok()?);
        position.is_some_and(|position| position.index > applied.0 + 300)
    };
    wait_until("the store on disk has most of these entries", is_flushed).await;
    stop(node).await;
}

fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir(to)?;
    for file in std::fs::read_dir(from)? {
        let file = file?;
        if file.file_type()?.is_dir() {
            copy_dir(&file.path(), &to.join(file.file_name()))?;
        } else {
            std::fs::copy(file.path(), to.join(file.file_name()))?;
        }
    }
    Ok(())
}
