//! One fault or one cost at a time.

use super::*;
use crate::{Error, StoredReplica, recover};

/// Blocks 0 to 2 have the values 1 to 3.
fn three_blocks() -> Log {
    let mut log = Log::new();
    log.push(vec![write(0, &[1, 2, 3])]);
    log
}

fn values(node: &mut Node) -> [Option<u8>; 3] {
    [0, 1, 2].map(|block| node.read(block).ok())
}

fn lose_checksums(node: &Node) {
    fs::write(node.path("checksums"), "").unwrap();
}

#[test]
fn the_cost_of_a_thin_volume_depends_on_its_data() {
    let mut log = Log::new();
    log.push(vec![Change::discard(0, SIZE_BLOCKS)]);
    log.push(vec![write(SIZE_BLOCKS - 3, &[1, 0, 2])]);
    let mut node = Node::with(&log);
    assert_eq!(node.status().used_bytes, bytes_of(2));
    assert!(fs::metadata(node.path("state")).unwrap().len() < 200);
    assert_eq!(Node::empty().resync(&mut node), 2);
}

#[test]
fn a_returning_replica_gets_only_changed_blocks_and_discards() {
    let mut log = three_blocks();
    log.push(vec![write(9_000, &[4])]);
    let mut stale = Node::with(&log);
    log.push(vec![write(1, &[5]), Change::discard(2, 10_000)]);
    assert_eq!(stale.resync(&mut Node::with(&log)), 1);
    assert_eq!(values(&mut stale), [1, 5, 0].map(Some));
    assert_eq!(stale.read(9_000), Ok(0));
}

#[test]
fn replicas_with_different_corrupt_blocks_repair_each_other() {
    let log = three_blocks();
    let (mut left, mut right) = (Node::with(&log), Node::with(&log));
    left.overwrite("image", 0, 2); // A misdirected write.
    right.overwrite("image", 1, 0); // A lost one.
    lose_checksums(&right);
    assert!(left.scrub() == 1 && right.scrub() > 0);
    assert_eq!(values(&mut left), [None, Some(2), Some(3)]);
    left.repair(&mut right);
    right.repair(&mut left);
    for mut node in [left, right] {
        assert_eq!(values(&mut node), [1, 2, 3].map(Some));
        assert_eq!(node.status().corrupt_blocks, 0);
    }
}

#[test]
fn corrupt_checksums_of_intact_blocks_need_no_peer() {
    let mut node = Node::with(&three_blocks());
    lose_checksums(&node);
    assert_eq!(values(&mut node), [1, 2, 3].map(Some));
}

#[test]
fn lost_checksums_do_not_slow_the_scrub_down() {
    let mut node = Node::with(&three_blocks());
    lose_checksums(&node);
    node.overwrite("image", 0, 9);
    assert_eq!(node.machine.scrub().unwrap(), Some(bytes_of(1)));
    assert!(node.status().corrupt_blocks > 0);
}

#[test]
fn a_write_that_is_lost_with_its_checksum_is_repaired_only_by_a_peer_that_has_it() {
    let mut log = three_blocks();
    let (mut node, mut peer) = (Node::with(&log), Node::with(&log));
    log.push(vec![write(1, &[5])]);
    node.apply(&log, log.last());
    node.machine.checkpoint().unwrap();
    for name in ["image", "checksums"] {
        fs::write(node.path(name), fs::read(peer.path(name)).unwrap()).unwrap();
    }
    log.push(vec![write(2, &[6])]);
    node.apply(&log, log.last());
    node.repair(&mut peer);
    assert_eq!(values(&mut node), [None, None, Some(6)]);
    peer.apply(&log, log.last() - 1);
    node.repair(&mut peer);
    assert_eq!(values(&mut node), [1, 5, 6].map(Some));
}

#[test]
fn a_late_repair_does_not_undo_a_write() {
    let mut log = three_blocks();
    let (mut node, mut peer) = (Node::with(&log), Node::with(&log));
    node.overwrite("image", 0, 9);
    let request = node.machine.repair_request(0).unwrap().unwrap();
    let response = peer.machine.respond(&request).unwrap();
    log.push(vec![write(0, &[5])]);
    node.apply(&log, log.last());
    assert!(!node.machine.repair(&response).unwrap());
    assert_eq!(node.read(0), Ok(5));
}

#[test]
fn a_block_that_is_corrupt_at_the_source_comes_from_the_third_replica() {
    let log = three_blocks();
    let (mut node, mut source) = (Node::empty(), Node::with(&log));
    source.overwrite("image", 1, 9);
    node.resync(&mut source);
    node.restart();
    assert_eq!(node.status().corrupt_blocks, 1);
    node.repair(&mut Node::with(&log));
    assert_eq!(values(&mut node), [1, 2, 3].map(Some));
}

#[test]
fn a_corrupt_state_is_replaced_by_a_resync_but_not_by_a_snapshot_alone() {
    let mut log = three_blocks();
    let mut node = Node::with(&log);
    let snapshot = node.snapshot();
    let mut state = fs::read(node.path("state")).unwrap();
    state[14] ^= 1;
    fs::write(node.path("state"), state).unwrap();
    node.machine = machine(node.dir.path());
    assert!(node.machine.load_saved(false).is_err());
    assert!(node.machine.install(&snapshot).is_err() && !snapshot.exists());
    log.push(vec![Change::discard(1, 1)]);
    node.resync(&mut Node::with(&log));
    assert_eq!(values(&mut node), [1, 0, 3].map(Some));
}

#[test]
fn a_full_disk_delays_an_entry_and_a_failed_sync_is_final() {
    let (mut node, log) = (Node::with(&Log::new()), three_blocks());
    // This device accepts neither writes nor syncs.
    let mut other = open(Path::new("/dev/full"));
    let mut swap = |node: &mut Node| {
        std::mem::swap(&mut node.machine.volume().unwrap().image, &mut other);
    };
    swap(&mut node);
    let (before, entries) = (node.status(), node.entries(&log, log.last()));
    assert!(node.machine.apply(entries).unwrap().shortage.is_some());
    assert_eq!(node.status(), before);
    swap(&mut node);
    node.apply(&log, log.last());
    swap(&mut node);
    assert!(matches!(
        node.machine.checkpoint(),
        Err(Error::SyncFailed(_))
    ));
    assert_eq!(node.read(0), Err(ReadError::Unavailable));
    node.restart();
    assert_eq!(node.status(), before);
    node.apply(&log, log.last());
    assert_eq!(values(&mut node), [1, 2, 3].map(Some));
}

#[test]
fn writes_during_a_checkpoint_keep_the_checksums_of_the_one_in_force() {
    let mut log = three_blocks();
    let mut node = Node::with(&log);
    log.push(vec![write(0, &[7])]);
    node.apply(&log, log.last());
    node.machine.unsaved_bytes = CHECKPOINT_BYTES;
    let _never_run = node.machine.begin_write_back().unwrap();

    log.push(vec![write(0, &[8])]);
    node.apply(&log, log.last());
    let extents = &mut node.machine.volume().unwrap().extents;
    extents.write_pages().unwrap();

    node.restart();
    node.apply(&log, log.last());
    assert_eq!(values(&mut node), [8, 2, 3].map(Some));
}

#[test]
fn an_offline_image_has_the_log_and_names_corrupt_blocks() {
    let mut log = three_blocks();
    let node = Node::with(&log);
    log.push(vec![write(0, &[5]), Change::discard(2, 1)]);
    node.overwrite("image", 0, 9);
    node.overwrite("image", 1, 9);
    let entry = wal::Entry {
        index: Index(log.last()),
        data: log.data(log.last()),
        ..wal::Entry::default()
    };
    let stored = wal::GroupLog {
        entries: vec![entry],
        ..wal::GroupLog::default()
    };
    let replica = StoredReplica {
        group: GROUP,
        group_dir: node.dir.path(),
        snapshots_dir: node.dir.path(),
        log: &stored,
        first: Index(1),
    };
    let path = node.path("plain");
    assert_eq!(recover(&replica, &path).unwrap().corrupt_blocks, [1]);
    assert!(recover(&replica, &path).is_err(), "the file exists");
    let found = [0, 1, 2].map(|block| value_of(&open(&path).read(block, 1).0));
    assert_eq!(found, [5, 9, 0]);
    assert_eq!(fs::metadata(path).unwrap().len(), bytes_of(SIZE_BLOCKS));
}
