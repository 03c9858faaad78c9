//! Archives of hostile trees, and hostile archives.

use super::pack::Packer;
use super::sparse::MapReader;
use super::unpack::Unpacker;
use crate::tree::hostile::{self, Step};
use crate::tree::{Cursor, remove};
use proptest::prelude::*;
use rustix::fs::{Mode, mkdirat};
use std::fs;
use std::path::Path;

/// Copies a tree through an archive, compares and removes both, and returns the archive's length.
fn round_trip(build: impl FnOnce(&Path), part_bytes: usize) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
    fs::create_dir(&from).unwrap();
    fs::create_dir(&to).unwrap();
    build(&from);
    let mut packer = Packer::new(&from, b"", 0).unwrap();
    let mut unpacker = Unpacker::new(&to).unwrap();
    let mut archive_bytes = 0;
    while !packer.has_ended() {
        let part = packer.next_part(part_bytes).unwrap();
        unpacker.add(&part).unwrap();
        archive_bytes += part.len() as u64;
        assert!(archive_bytes < 100 << 20, "holes or paths are spelled out");
    }
    unpacker.finish().unwrap();
    assert_eq!(hostile::describe(&from), hostile::describe(&to));
    remove(dir.path()).unwrap();
    archive_bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn hostile_trees_survive_an_archive(steps in hostile::steps(), part_bytes in 300..9_000_usize) {
        round_trip(|top| drop(hostile::build(top, Path::new("/none"), &steps)), part_bytes);
    }
}

#[test]
fn hard_links_refer_to_entries_with_omitted_paths() {
    for leaf in [Step::File(vec![7], 1), Step::Symlink, Step::Fifo] {
        let steps = [
            Step::Descend(30),
            leaf,
            Step::HardLink,
            Step::Ascend(30),
            Step::HardLink,
        ];
        let steps = steps.map(|step| (step, vec![b'x'; 200]));
        round_trip(
            |top| drop(hostile::build(top, Path::new("/none"), &steps)),
            4_096,
        );
    }
}

#[test]
fn archive_of_a_deep_tree_is_linear_in_its_depth() {
    const DEPTH: u64 = 20_000;
    let build = |top: &Path| {
        let (mut cursor, name) = (Cursor::open(top).unwrap(), "d".repeat(20));
        for _ in 0..DEPTH {
            mkdirat(cursor.dir(), &name, Mode::RWXU).unwrap();
            cursor.enter(name.as_ref()).unwrap();
        }
    };
    assert!(round_trip(build, 1 << 20) < DEPTH * 2_048);
}

#[test]
fn corrupt_sparse_maps_are_refused() {
    let read = |map: &str| MapReader::default().add(map.as_bytes(), 100);
    assert_eq!(
        read("2\n0\n5\n90\n10\n\0").unwrap().unwrap(),
        [0..5, 90..100]
    );
    for map in [
        "1\n90\n11\n",
        "2\n0\n5\n4\n1\n",
        "1\n1\n18446744073709551615\n",
        "1\n99999999999999999999\n",
        "5000000\n",
        "1\n\0",
    ] {
        assert!(read(map).is_err(), "{map:?}");
    }
}
