//! Targets whose input comes from a damaged disk: log records, whole logs, snapshot files.
#![expect(
    clippy::disallowed_methods,
    reason = "writes damaged files to a real disk; never runs in the simulator"
)]

use crate::Target;
use crate::mutate::Source;
use base::types::{ClusterId, GroupId, Incarnation, Index, NodeId, Term};
use bytes::Bytes;
use std::fs;
use store::snapshot;
use wal::{Entry, Genesis, HardState, Record, SnapshotMark, Wal};

pub const TARGETS: &[Target] = &[
    Target {
        name: "wal-record",
        cost: 1,
        run: wal_record,
    },
    Target {
        name: "wal-files",
        cost: 20,
        run: wal_files,
    },
    Target {
        name: "snapshot",
        cost: 20,
        run: snapshot_file,
    },
];

/// The committed log of format version 1: file names and contents.
const WAL: [(&str, &[u8]); 3] = [
    (
        "anchor",
        include_bytes!("../../node/wal/fixtures/wal-v1/anchor"),
    ),
    (
        "00000000000000000001.wal",
        include_bytes!("../../node/wal/fixtures/wal-v1/00000000000000000001.wal"),
    ),
    (
        "00000000000000000002.wal",
        include_bytes!("../../node/wal/fixtures/wal-v1/00000000000000000002.wal"),
    ),
];

/// The committed snapshot, whose state has format 2.
const SNAPSHOT: (&str, &[u8]) = (
    "00000000000000000120-2.snap",
    include_bytes!("../../node/store/fixtures/state-3/00000000000000000120-2.snap"),
);

/// Segment length of the committed log, bytes.
const SEGMENT_BYTES: u64 = 16 << 10;

/// Records that decode must survive a round trip.
fn wal_record(source: &mut Source) -> bool {
    let mut bytes = source.mutated(&[sample_records()]);
    if !source.one_in(4) {
        repair(&mut bytes);
    }
    let Ok(records) = wal::decode(Bytes::from(bytes)) else {
        return false;
    };
    let mut again = Vec::new();
    for record in &records {
        wal::encode(record, &mut again).expect("a decoded record is short enough to encode");
    }
    assert_eq!(
        wal::decode(Bytes::from(again)).as_ref(),
        Ok(&records),
        "records survive a round trip"
    );
    !records.is_empty()
}

/// One record of each kind, encoded.
fn sample_records() -> Vec<u8> {
    let group = GroupId(0);
    let entry = |index| Entry {
        index: Index(index),
        term: Term(2),
        kind: 0,
        context: Bytes::from_static(b"context"),
        data: Bytes::from_static(b"some data"),
    };
    let genesis = Genesis {
        cluster_id: ClusterId(7),
        node_id: NodeId(1),
        incarnation: Incarnation(9),
        extra: Bytes::from_static(b"extra"),
    };
    let state = HardState {
        term: Term(2),
        vote: NodeId(1),
        commit: Index(4),
    };
    let records = [
        Record::Genesis(genesis),
        Record::HardState { group, state },
        Record::Entries {
            group,
            entries: vec![entry(4), entry(5)],
        },
        Record::SnapshotMark {
            group,
            mark: SnapshotMark {
                index: Index(3),
                term: Term(1),
            },
        },
        Record::Removal { group },
        Record::Note("a note".to_owned()),
    ];
    let mut bytes = Vec::new();
    for record in &records {
        wal::encode(record, &mut bytes).expect("a short record encodes");
    }
    bytes
}

/// Corrects the checksums of all records with plausible lengths, so that mutated records reach the
/// decoder after the checksum.
fn repair(bytes: &mut [u8]) {
    let mut at = 0;
    while let Some(head) = bytes.get(at..at + 4) {
        let length = u32::from_le_bytes(head.try_into().expect("four bytes")) as usize;
        let Some(body) = bytes.get(at + 8..).and_then(|rest| rest.get(..length)) else {
            return;
        };
        let crc = crc32c_bitwise(body);
        bytes[at + 4..at + 8].copy_from_slice(&crc.to_le_bytes());
        at += 8 + length;
    }
}

/// CRC-32C, computed bit by bit, independently of the product's implementation.
fn crc32c_bitwise(bytes: &[u8]) -> u32 {
    let step = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
    !bytes
        .iter()
        .fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step))
}

/// Inspecting a damaged log must not panic, and opening it returns a log or an error. A log that
/// opens must open again.
fn wal_files(source: &mut Source) -> bool {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let damaged = source.below(WAL.len());
    for (at, (name, bytes)) in WAL.iter().enumerate() {
        if at == damaged && source.one_in(8) {
            continue; // A missing file.
        }
        let bytes = if at == damaged {
            source.mutated(&[bytes])
        } else {
            bytes.to_vec()
        };
        fs::write(dir.path().join(name), bytes).expect("a temporary file");
    }
    let verdict = wal::inspect(dir.path()).map(|inspection| inspection.verdict);
    let options = wal::Options::new(SEGMENT_BYTES);
    let Ok((log, first)) = Wal::open(dir.path(), options) else {
        return false;
    };
    drop(log);
    assert_eq!(
        verdict.ok().as_ref(),
        Some(&first.verdict),
        "inspection and opening agree"
    );
    let (_, second) = Wal::open(dir.path(), options).expect("a log that opened opens again");
    assert_eq!(
        second.verdict,
        wal::RecoveryStatus::Clean,
        "opening repairs the end of the log"
    );
    assert_eq!(second.genesis, first.genesis);
    assert_eq!(second.groups, first.groups, "opening twice changes nothing");
    true
}

/// A changed snapshot must not verify.
fn snapshot_file(source: &mut Source) -> bool {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let path = dir.path().join(SNAPSHOT.0);
    let untouched = source.one_in(8);
    let bytes = if untouched {
        SNAPSHOT.1.to_vec()
    } else {
        source.mutated(&[SNAPSHOT.1])
    };
    fs::write(&path, &bytes).expect("a temporary file");
    let verified = snapshot::verify(&path).is_ok();
    assert_eq!(
        verified,
        bytes == SNAPSHOT.1,
        "a snapshot verifies if and only if it is unchanged"
    );
    drop(snapshot::read_meta(&path)); // Must not panic, but may succeed.
    verified
}
