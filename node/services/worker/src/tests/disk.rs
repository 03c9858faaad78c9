//! Tests of the worker's file, with corruption.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run on a runtime of their own, against real files and processes"
)]

use super::{assignment, timing, writer};
use crate::core::Worker;
use crate::core::types::{Input, PersistentState};
use crate::disk::{Decoded, Disk, Error, decode, encode};
use base::types::{ClusterId, Epoch, Incarnation, WorkerId};
use proptest::prelude::*;
use rt::{IoThread, real};
use rustix::fs::{Mode, OFlags};
use service::Spec;
use std::os::fd::AsRawFd;
use std::path::Path;
use worker_protocol::assignment::Assignments;

/// A worker's state with all kinds of contents.
fn full() -> PersistentState {
    let (mut worker, _) = Worker::resume(
        PersistentState::empty(Incarnation(7)),
        Vec::new(),
        &Default::default(),
        timing(),
    );
    worker.step(Input::Connected, 1);
    let (cluster, epoch) = (ClusterId(3), Epoch(1));
    worker.step(
        Input::Registered {
            cluster,
            worker: WorkerId(9),
            epoch,
        },
        2,
    );
    let tasks = vec![
        assignment(1, Spec::new("web", &["sleep", "1"])),
        assignment(2, writer("v")),
    ];
    worker.step(
        Input::Assigned(Assignments {
            epoch,
            assignments_version: 4,
            tasks,
        }),
        3,
    );
    assert_eq!(worker.reports().count(), 2);
    let payload = serde_json::to_vec(worker.saved()).unwrap();
    serde_json::from_slice(&payload).unwrap() // Without the fields that are not saved.
}

fn io_thread() -> IoThread {
    real::env("test").unwrap().io_threads.open("test")
}

#[test]
fn a_written_state_can_be_read() {
    assert_eq!(decode(&encode(&full())), Decoded::Good(Box::new(full())));
}

#[test]
fn another_version_is_distinguished_from_corruption() {
    let mut bytes = encode(&full());
    bytes[8] = 3;
    assert!(
        matches!(decode(&bytes), Decoded::Damaged(_)),
        "a flipped bit is not another version"
    );
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..20]), &bytes[24..]);
    bytes[20..24].copy_from_slice(&crc.to_le_bytes());
    assert_eq!(decode(&bytes), Decoded::OtherVersion(3));
}

/// Bytes of the worker's file with this format version.
fn file_of_version(version: u32, payload: &str) -> Vec<u8> {
    let mut bytes = b"swworker".to_vec();
    bytes.extend(version.to_le_bytes());
    bytes.extend((payload.len() as u64).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), payload.as_bytes());
    bytes.extend(crc.to_le_bytes());
    bytes.extend(payload.as_bytes());
    bytes
}

/// A worker that goes back a version must keep its tasks.
#[test]
fn unknown_fields_of_a_newer_version_are_ignored() {
    for path in [
        "",
        "/identity",
        "/tasks/2",
        "/tasks/2/assignment",
        "/tasks/2/assignment/spec",
        "/tasks/2/assignment/spec/volumes/0",
        "/reports",
    ] {
        let mut payload = serde_json::to_value(full()).unwrap();
        payload.pointer_mut(path).expect(path)["from_the_future"] = serde_json::json!([1, null]);
        let decoded = decode(&file_of_version(1, &payload.to_string()));
        assert_eq!(decoded, Decoded::Good(Box::new(full())), "{path}");
    }
}

/// The worker must not start without its tasks, and must not move the file aside.
#[tokio::test]
async fn file_of_another_version_is_refused_unchanged() {
    let other = file_of_version(2, "{}");
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("worker.state");
    std::fs::write(&path, &other).unwrap();
    let disk = Disk::new(io_thread(), root.path().to_owned());
    let error = disk.open(Incarnation(1)).await.unwrap_err().to_string();
    assert!(
        error.contains("worker.state has format 2, written by a newer version"),
        "{error}"
    );
    assert_eq!(std::fs::read(&path).unwrap(), other);
}

#[test]
fn an_inconsistent_state_counts_as_corruption() {
    let text = String::from_utf8(encode(&full())[24..].to_vec()).unwrap();
    let payload = text.replacen("\"state\":\"preparing\"", "\"state\":\"failed\"", 1);
    assert_ne!(payload, text);
    let bytes = file_of_version(1, &payload);
    assert!(matches!(decode(&bytes), Decoded::Damaged(why) if why.contains("inconsistent")));
}

#[tokio::test]
async fn a_corrupt_file_is_kept_and_a_new_incarnation_begins() {
    let root = tempfile::tempdir().unwrap();
    let disk = Disk::new(io_thread(), root.path().join("worker"));
    let path = |name: &str| root.path().join("worker").join(name);
    let opened = disk.open(Incarnation(1)).await.unwrap();
    assert_eq!(opened.saved, PersistentState::empty(Incarnation(1)));
    assert!(opened.damage.is_none());
    disk.save(&full()).await.unwrap();
    assert_eq!(disk.open(Incarnation(2)).await.unwrap().saved, full());
    flip(&path("worker.state"), 100);
    let opened = disk.open(Incarnation(3)).await.unwrap();
    assert!(opened.damage.unwrap().contains("checksum"));
    assert_eq!(opened.saved, PersistentState::empty(Incarnation(3)));
    assert!(path("worker.state.damaged").exists());
    let again = disk.open(Incarnation(4)).await.unwrap();
    assert_eq!(
        again.saved.identity.incarnation,
        Incarnation(3),
        "the new incarnation is durable"
    );
}

#[tokio::test]
async fn a_failed_write_keeps_the_old_file() {
    let root = tempfile::tempdir().unwrap();
    let disk = Disk::new(io_thread(), root.path().to_owned());
    disk.open(Incarnation(1)).await.unwrap();
    make_dir(&root.path().join("worker.state.tmp"));
    assert!(matches!(disk.save(&full()).await, Err(Error::Io { .. })));
    assert_eq!(
        disk.open(Incarnation(2)).await.unwrap().saved,
        PersistentState::empty(Incarnation(1))
    );
}

#[tokio::test]
async fn a_directory_is_refused_if_its_parent_cannot_be_synced() {
    let root = tempfile::tempdir().unwrap();
    let open = rustix::fs::open(root.path(), OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
    let open = open.unwrap();
    // A usable directory, whose parent is on a file system without `fsync`.
    let dir = format!("/proc/self/fd/{}", open.as_raw_fd());
    let disk = Disk::new(io_thread(), dir.into());
    let error = disk.open(Incarnation(1)).await.unwrap_err().to_string();
    assert!(error.contains("sync /proc/self/fd:"), "{error}");
    assert!(!root.path().join("worker.state").exists());
}

fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

fn make_dir(path: &Path) {
    std::fs::create_dir(path).unwrap();
}

proptest! {
    #[test]
    fn no_input_makes_the_decoder_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
        (cut, at) in (0_usize..2_000, 0_usize..2_000),
        bit in 0_u8..8,
    ) {
        prop_assert!(matches!(decode(&bytes), Decoded::Damaged(_)));
        let good = encode(&full());
        if cut < good.len() {
            prop_assert!(matches!(decode(&good[..cut]), Decoded::Damaged(_)));
        }
        let mut bad = good.clone();
        let at = at % bad.len();
        bad[at] ^= 1 << bit;
        prop_assert!(matches!(decode(&bad), Decoded::Damaged(_)), "a flipped bit is detected");
    }
}
