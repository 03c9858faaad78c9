//! A reader with the rules of the protocol, whose result must equal a plain archive.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests with files"
)]

use super::changes::Changes;
use super::segmenter::Stamps;
use super::spool::tests::{apply, changes};
use super::staging::Staging;
use crate::files::volumes::FILES;
use crate::transfer::Packer;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use worker_protocol::segments::{Chunk, Key, Read, SEGMENT_BYTES_MAX, UNSTABLE, Wanted};
use worker_protocol::volume::ARCHIVE_END;

/// No timestamp is trusted.
const RECENT: Stamps = Stamps {
    seed: 0,
    reliable_before_ms: None,
};
/// All are.
const SETTLED: Stamps = Stamps {
    seed: 0,
    reliable_before_ms: Some(i64::MAX),
};

struct Volume {
    home: tempfile::TempDir,
    files: PathBuf,
}

#[derive(Default)]
struct Reader {
    segments: BTreeMap<Key, (u64, Vec<Chunk>)>,
    /// In the latest pass.
    read_segments: usize,
    received_bytes: usize,
}

impl Volume {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let files = home.path().join(FILES);
        fs::create_dir(&files).unwrap();
        Volume { home, files }
    }

    fn packer(&self) -> Packer {
        Packer::new(&self.files, b"", 0).unwrap()
    }

    fn begin(&self, stamps: Stamps, has_reflinks: bool) -> Changes {
        let staging = Staging::for_tests(self.home.path(), has_reflinks);
        Changes::new(staging, self.packer(), stamps)
    }

    fn archive(&self) -> Vec<u8> {
        let (mut packer, mut archive) = (self.packer(), Vec::new());
        while !packer.has_ended() {
            archive.extend(packer.next_part(1 << 20).unwrap());
        }
        archive
    }

    fn write_large(&self, name: &str) -> File {
        let data = Vec::from_iter((0..1_300_000_u32).flat_map(u32::to_le_bytes).chain([1]));
        fs::write(self.files.join(name), data).unwrap();
        File::options()
            .write(true)
            .open(self.files.join(name))
            .unwrap()
    }
}

impl Reader {
    fn pass(&mut self, source: &mut Changes) {
        let parent = std::mem::take(self).segments;
        loop {
            let position = self.segments.len() as u64;
            let listing = source.list(position).unwrap();
            assert_eq!(source.list(position).unwrap(), listing);

            for (position, segment) in (position..).zip(listing.segments) {
                let (fingerprint, old) = parent.get(&segment.key).cloned().unwrap_or_default();
                let is_unchanged = fingerprint == segment.fingerprint && fingerprint != UNSTABLE;
                let chunks = if is_unchanged {
                    old
                } else {
                    self.read(source, position, &old)
                };

                assert!(self.segments.keys().next_back() < Some(&segment.key));
                assert!(
                    chunks.iter().map(|chunk| chunk.data.len()).sum::<usize>() <= SEGMENT_BYTES_MAX
                );
                self.segments
                    .insert(segment.key, (segment.fingerprint, chunks));
            }
            if listing.is_last {
                return;
            }
        }
    }

    fn read(&mut self, source: &mut Changes, position: u64, old: &[Chunk]) -> Vec<Chunk> {
        let known = old.iter().map(|chunk| chunk.fingerprint).collect();
        let wanted = vec![Wanted { position, known }];
        let mut chunks = source
            .read(&Read { wanted })
            .unwrap()
            .segments
            .remove(0)
            .chunks;

        self.read_segments += 1;
        for chunk in &mut chunks {
            self.received_bytes += chunk.data.len();
            if chunk.data.is_empty() {
                *chunk = old
                    .iter()
                    .find(|old| old.fingerprint == chunk.fingerprint)
                    .unwrap()
                    .clone();
            }
        }
        chunks
    }

    fn archive(&self) -> Vec<u8> {
        let chunks = self.segments.values().flat_map(|(_, chunks)| chunks);
        Vec::from_iter(chunks.map(|chunk| &chunk.data[..]).chain([ARCHIVE_END])).concat()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn backup_has_the_files_of_the_final_pass(
        steps in [changes(), changes(), changes(), changes()],
        has_reflinks: bool,
    ) {
        let (volume, mut reader) = (Volume::new(), Reader::default());
        apply(&volume.files, &steps[0]);
        let mut source = volume.begin(RECENT, has_reflinks);
        reader.pass(&mut source);
        apply(&volume.files, &steps[1]);
        source.next_round(volume.packer(), RECENT).unwrap();
        reader.pass(&mut source);

        apply(&volume.files, &steps[2]);
        source.final_pass(volume.packer(), &|_| Ok(())).unwrap();
        let expected = volume.archive();
        apply(&volume.files, &steps[3]);
        reader.pass(&mut source);

        prop_assert!(reader.archive() == expected);
    }
}

#[test]
fn unchanged_files_are_not_read_and_only_changed_chunks_are_staged() {
    let (volume, mut reader) = (Volume::new(), Reader::default());
    volume.write_large("cold");
    let hot = volume.write_large("hot");
    let mut source = volume.begin(SETTLED, false);
    reader.pass(&mut source);

    hot.write_all_at(b"page", 3 << 20).unwrap();
    hot.set_modified(std::time::UNIX_EPOCH).unwrap();
    source.final_pass(volume.packer(), &|_| Ok(())).unwrap();
    reader.pass(&mut source);

    assert_eq!(
        reader.read_segments, 4,
        "the header and the windows of one file"
    );
    assert!(reader.received_bytes < 70_000, "{}", reader.received_bytes);
    assert!(reader.archive() == volume.archive());

    reader.pass(&mut volume.begin(SETTLED, false));
    assert_eq!(reader.read_segments, 0);
}

#[test]
fn many_files_long_paths_and_huge_holes_keep_their_order() {
    let (volume, mut reader) = (Volume::new(), Reader::default());
    let deep = volume.files.join(["d".repeat(250).as_str(); 6].join("/"));
    fs::create_dir_all(&deep).unwrap();
    for number in 0..2_200 {
        fs::write(deep.join(number.to_string()), "x").unwrap();
        fs::write(volume.files.join(format!("d-{number}")), "y").unwrap();
    }
    let sparse = File::create(deep.join("1000-sparse")).unwrap();
    sparse.write_all_at(b"end", 1 << 40).unwrap();

    let mut source = volume.begin(RECENT, false);
    reader.pass(&mut source);
    fs::write(deep.join("0-new"), "z").unwrap();
    source.final_pass(volume.packer(), &|_| Ok(())).unwrap();
    reader.pass(&mut source);

    assert!(reader.archive() == volume.archive());
}

#[test]
fn files_that_nothing_freezes_must_not_change() {
    for change in ["", "written", "added", "deleted"] {
        let volume = Volume::new();
        let dump = volume.write_large("dump");
        fs::write(volume.files.join("other"), "").unwrap();
        let mut source = volume.begin(RECENT, true);
        Reader::default().pass(&mut source);

        let top = File::open(&volume.files).unwrap();
        let times = [&top, &dump].map(|file| (file, file.metadata().unwrap().modified().unwrap()));
        match change {
            "" => {}
            "added" => fs::write(volume.files.join("new"), "").unwrap(),
            "deleted" => fs::remove_file(volume.files.join("other")).unwrap(),
            _ => dump.write_all_at(b"changed", 1 << 20).unwrap(),
        }
        times
            .iter()
            .for_each(|(file, time)| file.set_modified(*time).unwrap());

        let passed = source.final_pass_unfrozen(volume.packer(), &|_| Ok(()));
        assert_eq!(passed.is_ok(), change.is_empty(), "{change}");
    }
}
