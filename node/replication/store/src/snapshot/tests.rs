//! Snapshot files: round trips, every kind of corruption, the committed fixture, and interrupted
//! transfers.

#![expect(
    clippy::disallowed_methods,
    reason = "reads and corrupts snapshot files on purpose"
)]

use super::*;
use crate::Store;
use base::knobs::Knobs;
use base::member::Member;
use base::types::{ClusterId, GroupId, Index, Term};
use base::view::{Memory, View, Writes, full_hash};
use kv::command::{Get, LeaseGrant, Put};
use proptest::prelude::*;
use prost::Message;
use state::command::{Command, Limits, Op, SessionOpen};
use state::{Batch, Entry, Genesis};
use std::fs;

fn offer(path: &Path) -> Offer {
    let meta = read_meta(path).unwrap();
    Offer {
        index: meta.index,
        term: meta.term,
        bytes: meta.bytes,
        checksum: meta.checksum,
    }
}

/// A state after `entries` entries. The fixture contains it: do not change it.
fn some_state(entries: u64) -> Memory {
    let mut memory = Memory::default();
    let member = Member {
        id: 1,
        name: "one".to_owned(),
        peer: "one:1".to_owned(),
        http: "one:2".to_owned(),
        incarnation: 5,
        replaces: 0,
        token: 0,
        etcd: String::new(),
    };
    let genesis = Genesis {
        cluster_id: ClusterId(0xfeed),
        members: vec![member],
        limits: Limits {
            sessions_max: 10,
            history_revisions: 100,
        },
        position: (Index(0), Term(0)),
    };
    memory.write(&state::genesis_at_level(&genesis, 1));
    let writes = {
        let mut batch = Batch::new(&memory).unwrap();
        for index in 1..=entries {
            batch.apply(&entry(index)).unwrap();
        }
        batch.finish()
    };
    memory.write(&writes);
    memory
}

fn entry(index: u64) -> Entry {
    let op = match index {
        1 => Op::SessionOpen(SessionOpen {}),
        2 => Op::LeaseGrant(LeaseGrant {
            ttl_ms: 5000,
            id: 0,
        }),
        _ => Op::Put(Put {
            key: format!("key{}", index % 30).into(),
            value: vec![index as u8; index as usize % 4000].into(),
            lease: 2 * (index % 2),
            ..Put::default()
        }),
    };
    let command = Command {
        time_ms: 1000 + index,
        op: Some(op),
        ..Command::default()
    };
    Entry {
        index: Index(index),
        term: Term(1 + index / 100),
        payload: command.encode_to_vec().into(),
    }
}

fn everything(view: &dyn View) -> Vec<base::view::Record> {
    let records = view.scan(&[], &base::view::END_KEY);
    records.map(Result::unwrap).collect()
}

/// A directory with one snapshot. Returns the directory, the file and the state.
fn state_and_snapshot(entries: u64) -> (tempfile::TempDir, PathBuf, Memory) {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path()).unwrap();
    let memory = some_state(entries);
    write(dir.path(), GroupId(0), 42, &memory, 0).unwrap();
    let path = list(dir.path()).unwrap().remove(0).path;
    (dir, path, memory)
}

#[test]
fn a_snapshot_loads_as_the_state_it_was_taken_from() {
    let (dir, path, memory) = state_and_snapshot(300);
    let meta = verify(&path).unwrap();
    assert_eq!(meta.cluster_id, ClusterId(0xfeed));
    assert_eq!((meta.index, meta.term), (Index(300), Term(4)));
    assert_eq!(meta.conf.voters, [1]);
    assert_eq!(meta.state_hash, full_hash(&memory).unwrap());
    assert_eq!(read_meta(&path).unwrap(), meta);
    let store = Store::create(&dir.path().join("store"), &Knobs::default()).unwrap();
    assert_eq!(load(&path, &store).unwrap(), meta);
    assert_eq!(everything(&store), everything(&memory));
    let again = write(dir.path(), GroupId(0), 42, &store.view(), 0).unwrap();
    assert_eq!(again.checksum, format!("{:016x}", meta.checksum));
    assert!(again.file.ends_with("00000000000000000300-4.snap"));
}

#[test]
fn every_flipped_bit_and_truncation_is_detected() {
    let (_dir, path, _) = state_and_snapshot(8);
    let good = fs::read(&path).unwrap();
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1 << (at % 8);
        fs::write(&path, &bad).unwrap();
        assert!(
            matches!(verify(&path), Err(Error::Invalid { .. })),
            "flip {at}"
        );
        fs::write(&path, &good[..at]).unwrap();
        assert!(
            matches!(verify(&path), Err(Error::Invalid { .. })),
            "cut {at}"
        );
    }
    fs::write(&path, [&good[..], b"x"].concat()).unwrap();
    assert!(verify(&path).is_err());
    fs::write(&path, &good).unwrap();
    verify(&path).unwrap();
}

#[test]
fn a_corrupt_state_is_not_written_as_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut memory = some_state(20);
    let mut writes = Writes::default();
    writes.set(bytes::Bytes::from_static(b"\x10new"), Some("x".into()));
    memory.write(&writes);
    let error = write(dir.path(), GroupId(0), 42, &memory, 0).unwrap_err();
    assert!(matches!(
        error,
        Error::State(base::view::Error::Corrupt { .. })
    ));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn the_list_is_newest_first_and_bad_files_do_not_count_as_kept() {
    let dir = tempfile::tempdir().unwrap();
    for entries in [10, 40, 20, 30] {
        write(dir.path(), GroupId(0), 42, &some_state(entries), 0).unwrap();
    }
    fs::write(dir.path().join(file_name(40, 1)), b"SEASNAP").unwrap();
    fs::write(dir.path().join("00000000000000000050-1.snap.tmp"), b"").unwrap();
    fs::write(dir.path().join("notes.txt"), b"").unwrap();
    prepare(dir.path()).unwrap();
    remove_old(dir.path(), 2, Index(40), &[]).unwrap();
    let listed = list(dir.path()).unwrap();
    let good = listed
        .iter()
        .map(|file| file.meta.as_ref().ok().map(|meta| meta.index.0));
    assert_eq!(good.collect::<Vec<_>>(), [None, Some(30), Some(20)]);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
}

#[test]
fn a_snapshot_under_the_name_of_another_entry_is_listed_as_invalid() {
    let (dir, path, _) = state_and_snapshot(10);
    for (index, term) in [(11, 1), (10, 2)] {
        fs::copy(&path, dir.path().join(file_name(index, term))).unwrap();
    }
    let listed = list(dir.path()).unwrap();
    let is_invalid = |file: &ListedSnapshot| matches!(file.meta, Err(Error::Invalid { .. }));
    assert_eq!(
        Vec::from_iter(listed.iter().map(is_invalid)),
        [true, true, false]
    );
}

#[test]
fn a_transfer_resumes_after_an_interruption() {
    let (_from, path, _) = state_and_snapshot(100);
    let to = tempfile::tempdir().unwrap();
    let offer = offer(&path);
    fs::write(to.path().join("other.part"), b"old").unwrap();
    let mut receiver = Receiver::open(to.path(), offer).unwrap();
    assert!(!to.path().join("other.part").exists());
    while receiver.offset() < offer.bytes {
        let chunk = read_chunk(&path, receiver.offset(), 1000).unwrap();
        let early = receiver.append(receiver.offset() + 1, &chunk);
        assert!(matches!(early, Err(Error::UnexpectedOffset { .. })));
        receiver.append(receiver.offset(), &chunk).unwrap();
        // Every chunk comes over a new connection.
        let offset = receiver.offset();
        drop(receiver);
        receiver = Receiver::open(to.path(), offer).unwrap();
        assert_eq!(receiver.offset(), offset);
    }
    assert!(receiver.append(receiver.offset(), b"more").is_err());
    let (meta, received) = receiver.finish().unwrap();
    assert_eq!(meta, verify(&path).unwrap());
    assert_eq!(fs::read(received).unwrap(), fs::read(&path).unwrap());
    for beyond in [offer.bytes + 5, u64::MAX] {
        assert!(read_chunk(&path, beyond, 10).unwrap().is_empty());
    }
}

#[test]
fn a_corrupt_transfer_is_removed() {
    let (_from, path, _) = state_and_snapshot(100);
    let to = tempfile::tempdir().unwrap();
    let offer = offer(&path);
    let mut receiver = Receiver::open(to.path(), offer).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[500] ^= 1;
    receiver.append(0, &bytes).unwrap();
    assert!(matches!(receiver.finish(), Err(Error::Invalid { .. })));
    assert_eq!(Receiver::open(to.path(), offer).unwrap().offset(), 0);
}

#[test]
fn a_transfer_of_a_newer_format_is_removed() {
    let (_from, path, _) = state_and_snapshot(100);
    let to = tempfile::tempdir().unwrap();
    let offer = offer(&path);
    let mut receiver = Receiver::open(to.path(), offer).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[format::MAGIC.len() - 1] = 2;
    bytes[format::MAGIC.len()..].fill(0);
    receiver.append(0, &bytes).unwrap();
    assert!(matches!(receiver.finish(), Err(Error::OtherFormat { .. })));
    assert_eq!(Receiver::open(to.path(), offer).unwrap().offset(), 0);
}

#[test]
fn a_flipped_bit_in_the_version_is_corruption() {
    let (_dir, path, _) = state_and_snapshot(10);
    let mut bytes = fs::read(&path).unwrap();
    for bit in 0..8 {
        bytes[format::MAGIC.len() - 1] = 1 ^ (1 << bit);
        fs::write(&path, &bytes).unwrap();
        assert!(read_meta(&path).unwrap_err().is_file_corrupt(), "{bit}");
    }
}

#[test]
fn a_transfer_starts_again_after_a_bad_sector_but_not_after_a_shortage() {
    use rustix::io::Errno;
    let (_from, path, _) = state_and_snapshot(10);
    let offer = offer(&path);
    for (errno, offset) in [(Errno::IO, 0), (Errno::MFILE, offer.bytes)] {
        let to = tempfile::tempdir().unwrap();
        let mut receiver = Receiver::open(to.path(), offer).unwrap();
        receiver.append(0, &fs::read(&path).unwrap()).unwrap();
        let finished = receiver.finish_with(|part| Err(Error::io("read", part)(errno.into())));
        assert!(finished.is_err());
        assert_eq!(Receiver::open(to.path(), offer).unwrap().offset(), offset);
    }
}

#[test]
fn a_transfer_whose_sync_failed_is_removed() {
    let (_from, path, _) = state_and_snapshot(100);
    let to = tempfile::tempdir().unwrap();
    let offer = offer(&path);
    let name = file_name(offer.index.0, offer.term.0);
    let part = to
        .path()
        .join(format!("{name}.{:016x}.part", offer.checksum));
    // Writes to this file succeed, and a sync fails.
    std::os::unix::fs::symlink("/dev/null", &part).unwrap();
    let mut receiver = Receiver::open(to.path(), offer).unwrap();
    receiver.append(0, &fs::read(&path).unwrap()).unwrap();
    let error = receiver.finish().unwrap_err();
    assert!(matches!(error, Error::Io { what: "sync", .. }), "{error}");
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
}

#[test]
fn snapshots_being_sent_or_received_are_not_removed() {
    let dir = tempfile::tempdir().unwrap();
    for entries in [10, 20, 30, 40, 50] {
        write(dir.path(), GroupId(0), 42, &some_state(entries), 0).unwrap();
    }
    // 50 was received and is not installed yet, this node has just taken 40, and 10 is being sent
    // to a follower.
    remove_old(dir.path(), 1, Index(40), &[Index(10)]).unwrap();
    let kept = || -> Vec<u64> {
        let listed = list(dir.path()).unwrap().into_iter();
        listed.map(|file| file.meta.unwrap().index.0).collect()
    };
    assert_eq!(kept(), [50, 40, 10]);
    let path = dir.path().join(file_name(40, 1));
    let aside = mark_unrelated(&path).unwrap();
    assert!(aside.exists() && !path.exists());
    assert_eq!(kept(), [50, 10]);
}

/// A snapshot after 120 entries, whose records have this format.
fn fixture(state_format: u32) -> PathBuf {
    let dir = format!("fixtures/state-{state_format}");
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(dir);
    dir.join(file_name(120, 2))
}

/// Fields of its records have other names now. Read as defaults, they would change the state.
#[test]
fn snapshot_with_format_1_is_refused_and_does_not_count_as_corrupt() {
    let error = verify(&fixture(1)).unwrap_err();
    assert!(!error.is_file_corrupt());
    let text = error.to_string();
    assert!(
        text.contains("its state has format 1, written by a development build")
            && text.contains("start with an empty data directory"),
        "{text}"
    );
}

/// An earlier build wrote this file. Later versions must read it and continue from it.
///
/// `SEAWORTHY_RECORD=1 cargo test -p store recorded_snapshot` writes the file for a new format of
/// the state. It replaces none that exists.
#[test]
fn recorded_snapshot_still_reads() {
    let path = fixture(base::view::FORMAT);
    if std::env::var("SEAWORTHY_RECORD").is_ok() && !path.exists() {
        let dir = path.parent().unwrap();
        fs::create_dir_all(dir).unwrap();
        write(dir, GroupId(0), 1_700_000_000_000, &some_state(120), 0).unwrap();
    }
    let meta = verify(&path).unwrap();
    assert_eq!(meta.time_ms, 1_700_000_000_000);
    let home = tempfile::tempdir().unwrap();
    let store = Store::create(home.path(), &Knobs::default()).unwrap();
    load(&path, &store).unwrap();
    assert_eq!(keys(&store), keys(&some_state(120)));
    for index in 121..=1_100 {
        let mut batch = Batch::new(&store).unwrap();
        batch.apply(&entry(index)).unwrap();
        let writes = batch.finish();
        store.write(writes).unwrap();
    }
    assert_eq!(keys(&store), keys(&some_state(1_100)));
    let hash = base::view::applied(&store).unwrap().unwrap().state_hash;
    assert_eq!(full_hash(&store).unwrap(), hash);
}

/// The current version of every key.
fn keys(view: &dyn View) -> Vec<kv::command::KeyValue> {
    let all = Get {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Get::default()
    };
    kv::read(view, &all, 1_000).unwrap().0.kvs
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn no_input_makes_a_reader_panic(
        payloads in proptest::collection::vec((1u8..4, proptest::collection::vec(any::<u8>(), 0..80)), 0..5),
        tail in proptest::collection::vec(any::<u8>(), 0..40),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.snap");
        let mut bytes = format::MAGIC.to_vec();
        for (kind, payload) in payloads {
            let kind = match kind {
                1 => format::Kind::Header,
                2 => format::Kind::Block,
                _ => format::Kind::Trailer,
            };
            bytes.extend(format::frame(kind, &payload));
        }
        bytes.extend(tail);
        fs::write(&path, bytes).unwrap();
        prop_assert!(verify(&path).is_err());
        // May succeed by chance for a trailer that decodes; it must not panic.
        drop(read_meta(&path));
    }
}
