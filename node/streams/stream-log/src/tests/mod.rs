//! Tests of the segment files, against a model that keeps all batches in memory.
#![expect(
    clippy::disallowed_methods,
    reason = "the tests copy and corruption the files"
)]

mod compaction;
mod crash;
mod facts;

use super::*;
use crate::records::{ProducerStamp, Record};
use std::collections::BTreeMap;
use std::fs;

/// Small segments, so that segments often fill up.
pub(super) const SMALL: Options = Options {
    segment_bytes: 4096,
};

/// A deterministic random number generator (splitmix64).
pub(super) struct TestRng(pub(super) u64);

impl TestRng {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}

/// A batch of `count` records of `bytes` each, at `offset`; record n has timestamp `time + n`.
pub(super) fn batch(offset: i64, count: i64, bytes: usize, time: i64) -> Vec<u8> {
    let record = |at| Record {
        timestamp: time + at,
        value: Some(Bytes::from(vec![(offset + at) as u8; bytes])),
        ..Record::default()
    };
    let records: Vec<Record> = (0..count).map(record).collect();
    let mut batch = records::encode(&records, ProducerStamp::NONE);
    batch::stamp(&mut batch, offset, 1);
    batch
}

/// All batches from offset `from` on, read in steps of `bytes_max`.
pub(super) fn read_all(log: &mut StreamLog, mut from: i64, bytes_max: usize) -> Vec<u8> {
    let mut all = Vec::new();
    while from < log.end() {
        let chunk = log.read(from, bytes_max).unwrap();
        let mut rest = &chunk[..];
        assert!(!rest.is_empty(), "no batch at {from}");
        while !rest.is_empty() {
            let header = batch::Header::parse(rest).unwrap();
            from = header.next_offset();
            rest = &rest[header.bytes..];
        }
        all.extend(&chunk);
    }
    all
}

/// The contents of every file of a directory, by name.
pub(super) type Image = BTreeMap<String, Vec<u8>>;

pub(super) fn image(path: &Path) -> Image {
    let files = fs::read_dir(path).unwrap().map(|entry| entry.unwrap());
    files
        .map(|file| {
            let name = file.file_name().into_string().unwrap();
            (name, fs::read(file.path()).unwrap())
        })
        .collect()
}

/// Replaces the contents of `path` by `image`.
pub(super) fn restore(path: &Path, image: &Image) {
    if path.exists() {
        fs::remove_dir_all(path).unwrap();
    }
    fs::create_dir_all(path).unwrap();
    for (name, bytes) in image {
        fs::write(path.join(name), bytes).unwrap();
    }
}
