//! One fact per test: reading, times, retention, corruption, and formats.

use super::*;
use crate::batch::{Header, check_new};
use crate::index::Index;
use proptest::prelude::*;

fn filled(path: &Path, batches: i64, bytes: usize) -> StreamLog {
    let mut log = StreamLog::open(path, SMALL, 0..0).unwrap();
    for at in 0..batches {
        log.append(&batch(at * 3, 3, bytes, 1_000 + at * 100))
            .unwrap();
    }
    log
}

fn header(bytes: &[u8]) -> Header {
    Header::parse(bytes).unwrap()
}

#[test]
fn a_read_begins_with_the_batch_of_its_offset() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = filled(dir.path(), 100, 50);
    for offset in 0..300 {
        let chunk = log.read(offset, 700).unwrap();
        let first = header(&chunk);
        assert!(first.base_offset <= offset && offset < first.next_offset());
        assert!(chunk.len() <= 700 && chunk.len() > 200, "{}", chunk.len());
        let smallest = log.read(offset, 1).unwrap();
        assert_eq!(
            smallest.len(),
            first.bytes,
            "the first batch is always returned"
        );
    }
    assert!(log.read(300, 100).unwrap().is_empty());
    let two = 2 * log.read(0, 1).unwrap().len();
    assert_eq!(log.read(0, two).unwrap().len(), two, "both fit exactly");
    assert!(matches!(log.read(301, 100), Err(Error::OutOfRange { .. })));
}

#[test]
fn batches_longer_than_a_segment_and_an_index_interval_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = StreamLog::open(
        dir.path(),
        Options {
            segment_bytes: 1 << 20,
        },
        0..0,
    )
    .unwrap();
    let mut expected = Vec::new();
    for (at, bytes) in [10, 40_000, 10, 90_000, 2_000_000, 10]
        .into_iter()
        .enumerate()
    {
        let batch = batch(at as i64, 1, bytes, 0);
        log.append(&batch).unwrap();
        expected.extend(batch);
    }
    for bytes_max in [1, 100, 50_000, 5_000_000] {
        assert_eq!(read_all(&mut log, 0, bytes_max), expected);
    }
}

#[test]
fn a_time_leads_to_the_first_record_that_is_not_older() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = filled(dir.path(), 100, 50);
    assert_eq!(log.find_time(0).unwrap(), Some((0, 1_000)));
    assert_eq!(log.find_time(1_001).unwrap(), Some((1, 1_001)));
    assert_eq!(log.find_time(1_003).unwrap(), Some((3, 1_100)));
    assert_eq!(log.find_time(10_902).unwrap(), Some((299, 10_902)));
    assert_eq!(log.find_time(10_903).unwrap(), None);
    log.advance_start(4).unwrap();
    assert_eq!(log.find_time(0).unwrap(), Some((4, 1_101)));
}

#[test]
fn retention_removes_whole_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = filled(dir.path(), 100, 50);
    let total = log.bytes();
    let by_size = Retention {
        bytes: Some(total / 2),
        age_ms: None,
    };
    let from = log.retained_from(by_size, 0);
    assert!(from > 0 && from < 200, "{from}");
    let by_age = Retention {
        bytes: None,
        age_ms: Some(1_000),
    };
    assert_eq!(log.retained_from(by_age, 1_900), 0);
    // Everything is old: the last segment goes as well.
    assert_eq!(log.retained_from(by_age, 100_000), 300);

    log.advance_start(from).unwrap();
    log.remove_old_segments().unwrap();
    assert!(log.bytes() >= total / 2 && log.bytes() < total);
    assert!(matches!(log.read(0, 1), Err(Error::OutOfRange { .. })));
    log.advance_start(300).unwrap();
    log.remove_old_segments().unwrap();
    assert_eq!((log.start(), log.end(), log.bytes()), (300, 300, 0));
    log.append(&batch(300, 1, 1, 0)).unwrap();
}

/// The system may have dropped the data, and the next sync would succeed.
#[test]
fn a_failed_sync_is_final_also_without_space() {
    let no_space = || std::io::Error::from_raw_os_error(28);
    assert!(matches!(Error::io("writing", no_space()), Error::Full(_)));
    assert!(matches!(Error::sync(no_space()), Error::Io { .. }));
}

#[test]
fn a_changed_byte_is_never_served() {
    let dir = tempfile::tempdir().unwrap();
    let (path, damaged) = (dir.path().join("log"), dir.path().join("hurt"));
    let mut log = filled(&path, 40, 50);
    log.sync().unwrap();
    let files = image(&path);
    let expected = read_all(&mut log, 0, 10_000);
    let mut chance = TestRng(7);
    for _ in 0..300 {
        let mut files = files.clone();
        let at = chance.below(files.len() as u64) as usize;
        let (name, bytes) = files.iter_mut().nth(at).unwrap();
        if bytes.is_empty() {
            continue;
        }
        let place = chance.below(bytes.len() as u64) as usize;
        bytes[place] ^= 1 << chance.below(8);
        let is_index = name.ends_with(INDEX_SUFFIX);
        restore(&damaged, &files);
        let opened = StreamLog::open(&damaged, SMALL, 0..120);
        let result = opened.and_then(|mut log| {
            let (mut from, mut all) = (0, Vec::<u8>::new());
            while from < log.end() {
                let chunk = log.read(from, 1)?;
                from = header(&chunk).next_offset();
                all.extend(&chunk);
            }
            while !log.scrub(1_000)?.is_done {}
            Ok(all)
        });
        match result {
            Ok(all) => assert!(is_index && all == expected, "a changed byte was served"),
            Err(error) => assert!(
                !is_index && matches!(error, Error::Damaged { .. }),
                "{error}"
            ),
        }
    }
}

#[test]
fn a_lost_segment_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let (path, damaged) = (dir.path().join("log"), dir.path().join("hurt"));
    let mut log = filled(&path, 100, 50);
    log.sync().unwrap();
    let files = image(&path);
    for name in files.keys().filter(|name| name.ends_with(LOG_SUFFIX)) {
        let mut files = files.clone();
        files.remove(name);
        restore(&damaged, &files);
        let opened = StreamLog::open(&damaged, SMALL, 0..300);
        assert!(matches!(opened, Err(Error::Damaged { .. })), "{name}");
    }
}

#[test]
fn records_survive_encoding() {
    let record = |at: i64| Record {
        timestamp: 5_000 - at * 7,
        key: (at > 0).then(|| Bytes::from(vec![1; at as usize])),
        value: (at != 1).then(|| Bytes::from(vec![2; 200 * at as usize])),
        headers: vec![
            ("name".to_owned(), None),
            (String::new(), Some(Bytes::new())),
        ],
    };
    let records: Vec<Record> = (0..4).map(record).collect();
    let stamp = ProducerStamp {
        id: 9,
        epoch: 1,
        sequence: 4,
    };
    let mut bytes = records::encode(&records, stamp);
    batch::stamp(&mut bytes, 70, 3);
    let header = check_new(&bytes).unwrap();
    assert_eq!((header.base_offset, header.next_offset()), (70, 74));
    assert_eq!((header.producer_id, header.base_sequence), (9, 4));
    assert_eq!(batch::count_records(&bytes.repeat(2)), 8);
    let decoded = records::decode(&Bytes::from(bytes)).unwrap();
    let expected: Vec<_> = (70..).zip(records).collect();
    assert_eq!(decoded, expected);
}

#[test]
fn append_time_replaces_the_time_of_the_client() {
    let mut bytes = batch(0, 2, 10, 1_000);
    batch::set_append_time(&mut bytes, 7_000);
    assert_eq!(check_new(&bytes).unwrap().max_timestamp, 7_000);
    assert_eq!(records::first_since(&bytes, 0, 6_000), Some((0, 7_000)));
}

proptest! {
    #[test]
    fn arbitrary_bytes_cause_no_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        std::hint::black_box(Index::decode(&bytes));
        if bytes.len() > 16 {
            bytes[16] = 2;
        }
        std::hint::black_box(check_new(&bytes)).ok();
        std::hint::black_box(records::first_since(&bytes, 0, 0));
        std::hint::black_box(records::decode(&Bytes::from(bytes))).ok();
    }
}

#[test]
fn scrubbing_reads_each_byte_once_and_continues_after_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = StreamLog::open(dir.path(), SMALL, 0..0).unwrap();
    for offset in 0..40 {
        log.append(&batch(offset, 1, 300, 0)).unwrap();
    }
    log.sync().unwrap();
    let round = |log: &mut StreamLog| {
        let (mut bytes, mut errors) = (0, 0);
        loop {
            match log.scrub(500) {
                Ok(step) if step.is_done => return (bytes, errors),
                Ok(step) => {
                    assert!(step.bytes <= 500);
                    bytes += step.bytes;
                }
                Err(_) => errors += 1,
            }
        }
    };
    assert_eq!(round(&mut log), (log.bytes(), 0));
    // Appends and retention during a round are not corruption.
    for offset in 40..80 {
        log.scrub(500).unwrap();
        log.append(&batch(offset, 1, 10, 0)).unwrap();
        log.advance_start(offset / 4).unwrap();
        log.remove_old_segments().unwrap();
    }
    assert_eq!(round(&mut log).1, 0);
    // No checksum of a batch covers its leader epoch.
    let [first, second] = [0, 1].map(|at| dir.path().join(log_name(log.segments[at].base)));
    let mut bytes = fs::read(&first).unwrap();
    bytes[13] ^= 1;
    fs::write(first, bytes).unwrap();
    fs::remove_file(second).unwrap();
    assert_eq!(round(&mut log).1, 2);
}
