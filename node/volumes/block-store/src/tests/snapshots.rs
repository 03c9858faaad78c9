//! Copy-on-write snapshots, and their fingerprints.

use super::*;
use crate::extents::{EXTENT_BLOCKS, blocks_of};
use crate::{CHUNK_BLOCKS, Snapshot, SnapshotError, UsedExtent};
use fastrand::Rng;
use std::collections::BTreeSet;

/// Runs that cross the ends of extents.
const FIRST_BLOCKS: [u64; 4] = [0, 509, 1_021, 5_117];

fn begin(node: &mut Node) -> Snapshot {
    Snapshot::begin(&mut node.machine, 0).unwrap()
}

fn list(snapshot: &Snapshot, position: u64) -> Vec<UsedExtent> {
    snapshot.list(position, usize::MAX).unwrap().0
}

fn read(snapshot: &Snapshot, node: &mut Node, block: u64) -> Result<u8, SnapshotError> {
    let data = snapshot.read_blocks(&mut node.machine, &(block..block + 1))?;
    Ok(value_of(&data))
}

/// Few values, so that blocks often return to earlier contents.
fn random_change(rng: &mut Rng) -> Change {
    let first = FIRST_BLOCKS[rng.usize(..FIRST_BLOCKS.len())] + rng.u64(..4);
    if rng.u8(..5) == 0 {
        return Change::discard(first, rng.u64(1..700));
    }
    write(
        first,
        &Vec::from_iter((0..rng.u8(1..4)).map(|_| rng.u8(..3))),
    )
}

/// Checks that fingerprints and contents correspond one to one.
#[derive(Default)]
struct Fingerprints {
    contents: BTreeMap<u64, Vec<u8>>,
    fingerprints: BTreeMap<Vec<u8>, u64>,
}

impl Fingerprints {
    fn add(&mut self, fingerprint: u64, values: &[u8]) {
        let known = self.contents.entry(fingerprint).or_insert(values.to_vec());
        assert_eq!(known, values);
        let known = self
            .fingerprints
            .entry(values.to_vec())
            .or_insert(fingerprint);
        assert_eq!(*known, fingerprint);
    }
}

struct Reader {
    snapshot: Snapshot,
    index: u64,
    position: u64,
}

impl Reader {
    /// Checks the listing and the next extent. False at the end.
    fn step(&mut self, node: &mut Node, log: &Log, seen: &mut Fingerprints, rng: &mut Rng) -> bool {
        let contents = log.0[self.index as usize - 2].1.iter();
        let used = contents.filter(|(_, value)| **value != 0);
        let expected = BTreeSet::from_iter(used.map(|(block, _)| *block as usize / EXTENT_BLOCKS));
        let listed = list(&self.snapshot, self.position);
        let numbers = listed.iter().map(|extent| extent.number as usize);
        assert!(numbers.eq(expected.into_iter().skip(self.position as usize)));
        let Some(extent) = listed.first() else {
            return false;
        };

        let blocks = blocks_of(extent.number);
        let values = Vec::from_iter(blocks.clone().map(|block| log.value(self.index, block)));
        seen.add(extent.fingerprint.unwrap().get(), &values);
        assert_eq!(read(&self.snapshot, node, blocks.start), Ok(values[0]));

        let known = BTreeSet::from_iter(seen.contents.keys().copied().filter(|_| rng.bool()));
        let chunks = self
            .snapshot
            .read_chunks(&mut node.machine, self.position, &known);
        let chunks = chunks.unwrap();
        assert_eq!(chunks.len(), EXTENT_BLOCKS / CHUNK_BLOCKS);
        for (chunk, values) in chunks.iter().zip(values.chunks(CHUNK_BLOCKS)) {
            seen.add(chunk.fingerprint, values);
            let found = Vec::from_iter(chunk.data.chunks(BLOCK_BYTES).map(value_of));
            let is_known = known.contains(&chunk.fingerprint);
            assert_eq!(found, if is_known { &[] } else { values });
        }
        self.position += 1;
        true
    }
}

#[test]
fn snapshots_keep_their_instant_and_fingerprints_depend_only_on_the_data() {
    let mut seen = Fingerprints::default();
    for seed in 0..20 {
        let (mut rng, mut log) = (Rng::with_seed(seed), Log::new());
        let (mut node, mut readers) = (Node::with(&log), Vec::new());
        for _ in 0..100 {
            match rng.u8(..40) {
                0 => {
                    readers.clear();
                    node.restart();
                }
                1 => {
                    readers.clear();
                    let mut other = Node::empty();
                    other.resync(&mut node);
                    node = other;
                }
                2..6 => node.machine.checkpoint().unwrap(),
                6..10 => readers.push(Reader {
                    snapshot: begin(&mut node),
                    index: log.last(),
                    position: 0,
                }),
                10..18 => {
                    readers.retain_mut(|reader| reader.step(&mut node, &log, &mut seen, &mut rng))
                }
                _ => log.push((0..rng.u8(1..4)).map(|_| random_change(&mut rng)).collect()),
            }
            node.apply(&log, log.last());
        }
    }
    assert!(seen.contents.len() > 100, "{}", seen.contents.len());
}

#[test]
fn a_full_disk_fails_only_a_snapshot_that_still_wants_the_old_blocks() {
    let mut log = Log::new();
    log.push(vec![write(0, &[1; 2_048])]);
    let mut node = Node::with(&log);
    let [behind, ahead] = [(); 2].map(|()| Snapshot::begin(&mut node.machine, u64::MAX).unwrap());
    assert_eq!(list(&ahead, 3).len(), 1);

    log.push(vec![write(0, &[2; 2_048])]);
    node.apply(&log, log.last());
    let error = behind.check().unwrap_err().to_string();
    assert!(error.contains("free space"), "{error}");
    assert_eq!(read(&ahead, &mut node, 2_047), Ok(1));
    assert!(matches!(
        read(&ahead, &mut node, 0),
        Err(SnapshotError::Invalid(_))
    ));
    assert_eq!(node.read(0), Ok(2));
    assert!(!node.path("spill").exists());
}

#[test]
fn listing_and_known_chunks_read_no_data() {
    let mut log = Log::new();
    log.push(vec![write(0, &[1, 2, 3])]);
    let mut node = Node::with(&log);
    let before = begin(&mut node);
    let chunks = before.read_chunks(&mut node.machine, 0, &BTreeSet::new());
    let known = BTreeSet::from_iter(chunks.unwrap().iter().map(|chunk| chunk.fingerprint));

    fs::write(node.path("image"), "").unwrap();
    assert!(before.read_chunks(&mut node.machine, 0, &known).is_ok());
    fs::write(node.path("checksums"), "").unwrap();
    assert_eq!(list(&begin(&mut node), 0), list(&before, 0));
    assert_eq!(node.status().corrupt_blocks, 0);
}

#[test]
fn a_corrupt_block_is_repaired_unless_it_was_overwritten() {
    let mut log = Log::new();
    log.push(vec![write(0, &[1, 2])]);
    let mut node = Node::with(&log);
    let snapshot = begin(&mut node);
    node.overwrite("image", 0, 9);
    node.overwrite("image", 1, 9);
    log.push(vec![write(1, &[5])]);
    node.apply(&log, log.last());

    assert_eq!(
        read(&snapshot, &mut node, 0),
        Err(SnapshotError::Corrupt(0))
    );
    node.repair(&mut Node::with(&log));
    assert_eq!(read(&snapshot, &mut node, 0), Ok(1));
    assert!(matches!(
        read(&snapshot, &mut node, 1),
        Err(SnapshotError::Failed(_))
    ));
}

#[test]
fn an_extent_with_lost_checksums_has_no_fingerprint_until_its_repair() {
    let mut log = Log::new();
    log.push(vec![write(0, &[1, 2])]);
    let mut node = Node::with(&log);
    fs::write(node.path("checksums"), "").unwrap();
    node.overwrite("image", 0, 9);
    log.push(vec![write(1, &[5])]);
    node.apply(&log, log.last());
    node.machine.checkpoint().unwrap();

    let snapshot = begin(&mut node);
    assert_eq!(list(&snapshot, 0)[0].fingerprint, None);
    let mut peer = Node::with(&log);
    node.repair(&mut peer);
    assert_eq!(read(&snapshot, &mut node, 0), Ok(1));
    assert_eq!(list(&begin(&mut node), 0), list(&begin(&mut peer), 0));
}

#[test]
fn a_resync_ends_a_snapshot() {
    let mut log = Log::new();
    log.push(vec![write(0, &[1])]);
    let mut node = Node::with(&log);
    let snapshot = begin(&mut node);
    log.push(vec![write(0, &[2])]);
    node.resync(&mut Node::with(&log));
    assert!(matches!(
        read(&snapshot, &mut node, 0),
        Err(SnapshotError::Failed(_))
    ));
}
