//! A manager on a small disk that is full. Real files on a tmpfs, so the test needs a mount
//! namespace.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "mounts a small disk, fills it, and corrupts files on purpose"
)]

use crate::testing::Running;
use base::config::Config;
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::{GroupId, Role};
use host::BOOTSTRAP_POSITION;
use kv::command::{Compact, Delete, Get, Put};
use manager_api::Handle;
use raft::eraftpb::ConfState;
use replica::testing::TextMap;
use rt::real;
use state::command::{Command, Op, Outcome};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Names the directory of the small disk for a test that runs on it.
const DISK: &str = "SEAWORTHY_SMALL_DISK";
/// Longest time until a node accepts writes again.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `test` in a process that has a disk of its own with `mib` MiB. In that process, returns the
/// directory of the disk. Needs root or namespaces of users; `sim/disk` does not.
fn small_disk(test: &str, mib: u32) -> Option<PathBuf> {
    if let Ok(dir) = std::env::var(DISK) {
        return Some(dir.into());
    }
    let dir = tempfile::tempdir().unwrap();
    let in_namespace = |script: &str| {
        let mut command = std::process::Command::new("unshare");
        command.args(["--user", "--map-root-user", "--mount", "sh", "-ec", script]);
        command.env(DISK, dir.path());
        command.env("TEST", std::env::current_exe().unwrap());
        command.status().is_ok_and(|status| status.success())
    };
    let mount = format!("mount -t tmpfs -o size={mib}m tmpfs \"${DISK}\"");
    if !in_namespace(&mount) {
        test_skip::unsupported("this system does not let the test mount a file system");
        return None;
    }
    let run = format!("{mount}; exec \"$TEST\" --exact {test} --nocapture");
    assert!(in_namespace(&run), "{test} failed on the small disk");
    None
}

fn knobs() -> Knobs {
    Knobs {
        segment_bytes: 1 << 20,
        snapshot_log_bytes: 8 << 20,
        disk_check: Duration::from_millis(50),
        disk_low_bytes: 8 << 20,
        store_memtable_bytes: 2 << 20,
        ..Knobs::default()
    }
}

/// A single manager that leads.
async fn start(home: &Path) -> Running {
    start_with(home, knobs()).await
}

async fn start_with(home: &Path, knobs: Knobs) -> Running {
    let env = real::env("n1").unwrap();
    let clock = env.clock.clone();
    let node = crate::testing::start(env, Config::single_node(home), knobs);
    let node = node.await.unwrap();
    let mut status = node.handle.subscribe_status();
    let leads = status.wait_for(|status| status.role == Role::Leader);
    clock.timeout(WAIT_TIMEOUT, leads).await.unwrap().unwrap();
    node
}

async fn stop(node: Running) {
    node.handle.stop("test").await;
    node.ended().await;
}

async fn ask(node: &Handle, op: Op) -> Result<Outcome, Error> {
    let command = Command {
        op: Some(op),
        ..Command::default()
    };
    node.propose(command, None).await
}

async fn put(node: &Handle, key: u32) -> Result<(), Error> {
    let put = Put {
        key: format!("f/{key:06}").into(),
        value: vec![key as u8; 100_000].into(),
        ..Put::default()
    };
    ask(node, Op::Put(put)).await.map(drop)
}

/// Runs `mount` with these arguments.
fn mount(arguments: &[&str], dir: &Path) {
    let mut command = std::process::Command::new("mount");
    let status = command.args(arguments).arg("tmpfs").arg(dir).status();
    assert!(status.unwrap().success());
}

/// The log of all groups besides the control group is on a disk of its own here.
#[tokio::test]
async fn a_full_disk_of_groups_leaves_the_control_group_alone() {
    const GROUP: GroupId = GroupId(1);
    let test = "full_disk_tests::a_full_disk_of_groups_leaves_the_control_group_alone";
    let Some(home) = small_disk(test, 100) else {
        return;
    };
    let log = home.join("n1/groups/log");
    fs::create_dir_all(&log).unwrap();
    mount(&["-t", "tmpfs", "-o", "size=4m"], &log);
    let many = Knobs {
        snapshot_log_bytes: 1 << 30,
        ..knobs()
    };
    let node = start_with(&home, many).await;
    let status = node.handle.status();
    let conf = ConfState::from((vec![status.id.0], Vec::new()));
    let machine = TextMap::new(status.cluster_id, BOOTSTRAP_POSITION, conf);
    let machine = Arc::new(Mutex::new(machine));
    let opened = node.groups.open(
        GROUP,
        machine,
        host::groups::Membership {
            founders: vec![status.id],
            ..Default::default()
        },
    );
    opened.await.unwrap();
    let clock = real::env("clock").unwrap().clock;
    let value = "x".repeat(100_000);
    let propose = |number: u32| {
        let command = format!("a{number}={value}").into_bytes();
        node.groups.propose(GROUP, command)
    };
    let leads = async {
        while propose(0).await.is_err() {
            clock.sleep(Duration::from_millis(20)).await;
        }
    };
    clock.timeout(WAIT_TIMEOUT, leads).await.unwrap();
    let mut number = 1;
    while let Ok(done) = clock.timeout(Duration::from_secs(2), propose(number)).await {
        done.unwrap();
        number += 1;
        assert!(number < 100, "the disk has 4 MiB");
    }
    for key in 0..50 {
        put(&node.handle, key).await.unwrap();
    }
    assert!(!node.handle.status().read_only);
    mount(&["-o", "remount,size=40m"], &log);
    let continues = async { while propose(number).await.is_err() {} };
    clock.timeout(WAIT_TIMEOUT, continues).await.unwrap();
    stop(node).await;
}

/// Writes keys from `first` on until the node refuses them. Returns the first key that is missing.
async fn fill(node: &Handle, first: u32) -> u32 {
    for key in first.. {
        match put(node, key).await {
            Ok(()) => {}
            Err(error) => {
                assert_eq!(error.code, Code::ReadOnly, "{error:?}");
                return key;
            }
        }
    }
    unreachable!("the disk is finite")
}

/// Does what the error advises: deletes the keys `from..to`, and compacts the history.
async fn free(node: &Handle, from: u32, to: u32) {
    let delete = Delete {
        key: format!("f/{from:06}").into(),
        range_end: format!("f/{to:06}").into(),
        ..Delete::default()
    };
    let revision = ask_until_done(node, Op::Delete(delete)).await;
    ask_until_done(node, Op::Compact(Compact { revision })).await;
}

/// Repeats a command that is refused until the node has noticed that some space is free. Returns
/// the revision.
async fn ask_until_done(node: &Handle, op: Op) -> u64 {
    let clock = real::env("n1").unwrap().clock;
    let done = clock.timeout(WAIT_TIMEOUT, async {
        loop {
            match ask(node, op.clone()).await {
                Ok(outcome) => return outcome.revision,
                // An earlier attempt has succeeded after its timeout.
                Err(error) if error.code == Code::Compacted => return 0,
                Err(_) => clock.sleep(Duration::from_millis(50)).await,
            }
        }
    });
    done.await.unwrap()
}

/// Waits until the node accepts the key `number`.
async fn resumed(node: &Handle, number: u32) {
    let clock = real::env("n1").unwrap().clock;
    let accepted = clock.timeout(WAIT_TIMEOUT, async {
        while put(node, number).await.is_err() {
            clock.sleep(Duration::from_millis(50)).await;
        }
    });
    assert!(accepted.await.is_ok(), "the node is still read-only");
}

async fn count(node: &Handle) -> u64 {
    let all = Get {
        key: "f/".into(),
        range_end: "f0".into(),
        count_only: true,
        ..Get::default()
    };
    let read = node.read(all, Consistency::Linearizable, None).await;
    read.unwrap().0.count
}

/// Writes a file that takes all free space of the disk. The store that was closed before may still
/// remove files.
async fn fill_rest(disk: &Path, path: &Path) {
    let clock = real::env("n1").unwrap().clock;
    let (mut bytes, mut full) = (0, 0);
    for _ in 0..100 {
        let free = store::disk_space(disk).unwrap().free;
        full = if free == 0 { full + 1 } else { 0 };
        if full == 5 {
            return;
        }
        bytes += free;
        // The last page may not fit.
        drop(fs::write(path, vec![1; bytes as usize]));
        clock.sleep(Duration::from_millis(200)).await;
    }
    panic!("files are still being removed");
}

/// The directory of the store's tables.
fn tables(home: &Path) -> PathBuf {
    let store = fs::read_dir(home.join("n1/store")).unwrap().next();
    store.unwrap().unwrap().path().join("keyspaces/1/tables")
}

#[tokio::test]
async fn deleting_keys_frees_a_full_disk() {
    let test = "full_disk_tests::deleting_keys_frees_a_full_disk";
    let Some(home) = small_disk(test, 160) else {
        return;
    };
    let mut node = start(&home).await;
    let clock = real::env("n1").unwrap().clock;
    let (mut first, mut next) = (0, 0);
    // All keys, then a fifth of them: the less is deleted, the more must be copied.
    for share in [1, 5, 5] {
        next = fill(&node.handle, next).await;
        // Writes resume before all space of the last round is free, and can stop again.
        while next - first < 50 {
            resumed(&node.handle, next).await;
            next = fill(&node.handle, next + 1).await;
        }
        let freed = first + (next - first).div_ceil(share);
        let (keys, deleted) = (next - first, freed - first);
        free(&node.handle, first, freed).await;
        let since = clock.now();
        first = freed;
        resumed(&node.handle, next).await;
        let took = clock.now().since(since);
        eprintln!("{keys} keys of 100 kB, {deleted} deleted: writes again {took:?} later");
        next += 1;
        assert_eq!(count(&node.handle).await, u64::from(next - first));
    }

    // Nothing at all is free, because an unfinished merge has left a table.
    next = fill(&node.handle, next).await;
    stop(node).await;
    fill_rest(&home, &tables(&home).join("987654321")).await;
    node = start(&home).await;
    assert_eq!(count(&node.handle).await, u64::from(next - first));
    free(&node.handle, first, next).await;
    resumed(&node.handle, next).await;

    // Another program has filled the disk for a while, also during a start.
    next = fill(&node.handle, next + 1).await;
    let other = home.join("other");
    fill_rest(&home, &other).await;
    stop(node).await;
    node = start(&home).await;
    assert!(put(&node.handle, next).await.is_err());
    fs::remove_file(&other).unwrap();
    free(&node.handle, 0, next).await;
    resumed(&node.handle, next).await;
    assert_eq!(count(&node.handle).await, 1);
    stop(node).await;
}
