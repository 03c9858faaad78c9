//! Targets whose input comes from a corrupt disk, or from a storage of backups.

use crate::parts;
use backup::Manifest;
use bytes::Bytes;
use std::fs;
use store::snapshot;
use stream_log::compaction::{Pass, Plan, Step};
use stream_log::{StreamLog, batch, object, records};
use wal::Wal;

/// The files of the log in the corpus, and the length of its segments.
const WAL_FILES: [&str; 3] = [
    "anchor",
    "00000000000000000001.wal",
    "00000000000000000002.wal",
];
const WAL_SEGMENT_BYTES: u64 = 16 << 10;

/// The parts are the files of a log. A log that opens must open again, with the same contents.
pub fn wal_files(input: &[u8]) -> bool {
    let has_records = wal_records(input);
    let dir = tempfile::tempdir().expect("a temporary folder");
    for (name, bytes) in WAL_FILES.iter().zip(parts(input)) {
        fs::write(dir.path().join(name), bytes).expect("a temporary file");
    }
    let verdict = wal::inspect(dir.path()).map(|inspection| inspection.verdict);
    let options = wal::Options::new(WAL_SEGMENT_BYTES);
    let Ok((log, first)) = Wal::open(dir.path(), options) else {
        return has_records;
    };
    drop(log);
    assert_eq!(verdict.ok().as_ref(), Some(&first.verdict));
    let (_, second) = Wal::open(dir.path(), options).expect("a log that opened opens again");
    assert_eq!(second.verdict, wal::RecoveryStatus::Clean);
    assert_eq!(
        (&second.genesis, &second.groups),
        (&first.genesis, &first.groups)
    );
    first.genesis.is_some()
}

/// The input is the body of a record. If it decodes, it must survive a round trip.
fn wal_records(body: &[u8]) -> bool {
    let head = [body.len() as u32, crc32c::crc32c(body)].map(u32::to_le_bytes);
    let Ok(records) = wal::decode([head.as_flattened(), body].concat().into()) else {
        return false;
    };
    let mut again = Vec::new();
    for record in &records {
        wal::encode(record, &mut again).expect("a decoded record is short enough to encode");
    }
    assert_eq!(wal::decode(again.into()).as_ref(), Ok(&records));
    !records.is_empty()
}

/// A batch of records with the right length and checksum.
pub(crate) fn repaired_batch(bytes: &[u8]) -> Vec<u8> {
    let mut batch = bytes.to_vec();
    if let Some(checked) = bytes.get(21..) {
        batch[8..12].copy_from_slice(&(bytes.len() as u32 - 12).to_be_bytes());
        batch[17..21].copy_from_slice(&crc32c::crc32c(checked).to_be_bytes());
    }
    batch
}

/// The parts are batches, which are read alone and as a segment. Those that a producer may send are
/// also appended to a log, which must then be compacted, read and opened again.
pub fn segments(input: &[u8]) -> bool {
    let batches: Vec<Vec<u8>> = parts(input).into_iter().map(repaired_batch).collect();
    let (segment, options) = (batches.concat(), stream_log::Options { segment_bytes: 256 });
    drop((
        object::decode_index(input),
        object::read_block(&segment, 1, 100),
    ));
    let _ = (
        object::find_time(&segment, 0, 5),
        batch::count_records(&segment),
    );
    let dir = tempfile::tempdir().expect("a temporary folder");
    fs::write(dir.path().join("00000000000000000000.log"), &segment).expect("a temporary file");
    if let Ok(mut log) = StreamLog::open(dir.path(), options, 0..1) {
        drop((log.read(0, 1 << 20), log.find_time(5)));
    }
    let dir = dir.path().join("new");
    let mut log = StreamLog::open(&dir, options, 0..0).expect("an empty log opens");
    for mut batch in batches {
        drop(records::decode(&Bytes::from(batch.clone())));
        if batch::check_new(&batch).is_ok() {
            batch::stamp(&mut batch, log.end(), 1);
            log.append(&batch).expect("a valid batch is appended");
        }
    }
    let end = log.end();
    compact(&mut log).expect("valid batches are compacted");
    drop(log);
    let mut log = StreamLog::open(&dir, options, 0..end).expect("a log opens again");
    log.find_time(5).expect("an intact log is searched");
    end > 0
        && !log
            .read(0, 1 << 20)
            .expect("an intact log is read")
            .is_empty()
}

fn compact(log: &mut StreamLog) -> Result<(), stream_log::Error> {
    log.close_before(log.end())?;
    log.sync()?;
    let mut pass = Pass::new(Plan {
        offsets: 0..log.end(),
        tombstones_end: 0,
        aborted: Vec::new(),
        keys_max: 1_000,
        period_ms: Some(1_000),
    });
    loop {
        pass.read(log)?;
        match pass.work()? {
            Step::Continue => {}
            Step::Replace(replacement) => log.replace(replacement)?,
            Step::Done(_) => return Ok(()),
        }
    }
}

/// The input is read as a backup, as its manifest, as its snapshot, and as a part of an archive.
pub fn backups(input: &[u8]) -> bool {
    drop(Manifest::decode(input, input.len() as u64));
    drop(backup::log::decode_entries(input));
    let _ = backup::manifest::parse_name(&String::from_utf8_lossy(input));
    let manifest = serde_json::from_slice::<Manifest>(input);
    if let Ok(manifest) = &manifest {
        let end = manifest.encode();
        if let Some(total) = manifest.snapshot_bytes.checked_add(end.len() as u64) {
            Manifest::decode(&end, total).expect("an encoded manifest decodes");
        }
        drop((Manifest::decode(&end, 1), manifest.object_name()));
    }
    let dir = tempfile::tempdir().expect("a temporary folder");
    let path = dir.path().join("00000000000000000120-2.snap");
    fs::write(&path, input).expect("a temporary file");
    let (verified, meta) = (snapshot::verify(&path), snapshot::read_meta(&path));
    assert!(
        verified.is_err() || meta.is_ok(),
        "a valid snapshot is read"
    );
    manifest.is_ok() || verified.is_ok()
}
