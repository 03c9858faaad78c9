//! The store compared with the same state in memory, and the rule for reopening.

#![expect(
    clippy::disallowed_methods,
    reason = "corrupts the store's files on purpose"
)]

use super::*;
use base::types::{Index, Term};
use kv::command::{Get, Put};
use prost::Message;
use state::command::{Command, Limits, Op};
use state::{Batch, Entry, Genesis};
use std::fs;

/// Small enough that a few hundred entries cause flushes and merges.
fn small() -> Knobs {
    Knobs {
        store_cache_bytes: 64 << 10,
        store_memtable_bytes: 16 << 10,
        ..Knobs::default()
    }
}

fn genesis() -> Writes {
    state::genesis(&Genesis {
        cluster_id: ClusterId(7),
        members: Vec::new(),
        limits: Limits {
            sessions_max: 10,
            history_revisions: 50,
        },
        position: (Index(0), Term(0)),
    })
}

/// Entries `from..=to`, one put each, over 40 keys.
fn entries(from: u64, to: u64) -> Vec<Entry> {
    let entry = |index: u64| {
        let put = Put {
            key: format!("key{}", index % 40).into(),
            value: vec![index as u8; 100].into(),
            ..Put::default()
        };
        let command = Command {
            op: Some(Op::Put(put)),
            ..Command::default()
        };
        Entry {
            index: Index(index),
            term: Term(1),
            payload: command.encode_to_vec().into(),
        }
    };
    (from..=to).map(entry).collect()
}

fn apply(view: &dyn View, entries: &[Entry]) -> Writes {
    let mut batch = Batch::new(view).unwrap();
    for entry in entries {
        batch.apply(entry).unwrap();
    }
    batch.finish()
}

fn everything(view: &dyn View) -> Vec<(Bytes, Bytes)> {
    let records = view.scan(&[], &base::view::END_KEY);
    records.map(Result::unwrap).collect()
}

/// A store with entries up to `to`, and the same state in memory.
fn filled(dir: &Path, to: u64) -> (Store, base::view::Memory) {
    let (store, mut memory) = (
        Store::create(dir, &small()).unwrap(),
        base::view::Memory::default(),
    );
    store.write(genesis()).unwrap();
    memory.write(&genesis());
    for chunk in entries(1, to).chunks(7) {
        store.write(apply(&store, chunk)).unwrap();
        memory.write(&apply(&memory, chunk));
    }
    (store, memory)
}

#[test]
fn the_store_equals_the_state_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (store, memory) = filled(dir.path(), 700);
    assert_eq!(everything(&store), everything(&memory));
    assert_eq!(everything(&store.view()), everything(&memory));
    assert!(store.belongs_to(ClusterId(7)).unwrap());
    assert!(!store.belongs_to(ClusterId(8)).unwrap());
}

#[test]
fn a_view_is_unaffected_by_later_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (store, memory) = filled(dir.path(), 100);
    let view = store.view();
    store.write(apply(&store, &entries(101, 600))).unwrap();
    assert_eq!(everything(&view), everything(&memory));
    let get = Get {
        key: "key0".into(),
        ..Get::default()
    };
    assert_eq!(kv::read(&view, &get, 1).unwrap().2, Index(100));
    assert_eq!(kv::read(&store, &get, 1).unwrap().2, Index(600));
}

/// The state in memory after entry `to`.
fn expected(to: u64) -> base::view::Memory {
    let mut memory = base::view::Memory::default();
    memory.write(&genesis());
    memory.write(&apply(&memory, &entries(1, to)));
    memory
}

/// The last entry in a store.
fn position(store: &Store) -> u64 {
    base::view::applied(store).unwrap().unwrap().index
}

fn open(dir: &Path) -> Result<Store, Error> {
    Store::open(dir, &small())
}

fn assert_unusable(dir: &Path, what: &str) {
    let opened = open(dir);
    assert!(matches!(opened, Err(Error::Unusable { .. })), "{what}");
}

/// Copies what is below `dir` on the disk now. A file that disappears in the meantime is left out.
fn copy(dir: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(dir).unwrap() {
        let name = entry.unwrap().file_name();
        let (from, to) = (dir.join(&name), to.join(name));
        if from.is_dir() {
            copy(&from, &to);
        } else if from.extension().is_some_and(|kind| kind == "jnl") {
            // The journal is 64 MiB of zeros.
            fs::write(&to, b"").unwrap();
        } else {
            drop(fs::copy(&from, &to));
        }
    }
}

/// All files below `dir`.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut found: Vec<PathBuf> = entries
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                vec![path]
            }
        })
        .collect();
    found.sort_unstable();
    found
}

#[test]
fn a_closed_store_reopens_with_all_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (store, memory) = filled(dir.path(), 300);
    store.close().unwrap();
    drop(store);
    for _ in 0..2 * UNVERIFIED_STARTS_MAX {
        let store = open(dir.path()).unwrap();
        assert_eq!(everything(&store), everything(&memory));
    }
    let fresh = Store::create(dir.path(), &small()).unwrap();
    assert!(everything(&fresh).is_empty());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_store_reopens_after_a_crash_at_its_last_flush() {
    let dir = tempfile::tempdir().unwrap();
    assert_unusable(dir.path(), "nothing there");
    let (store, _) = filled(dir.path(), 10);
    drop(store);
    assert_unusable(dir.path(), "never flushed");
    let (store, _) = filled(dir.path(), 700);
    drop(store);
    let store = open(dir.path()).unwrap();
    let last = position(&store);
    assert!((300..700).contains(&last), "{last}");
    assert_eq!(everything(&store), everything(&expected(last)));
    // The log has the rest.
    store.write(apply(&store, &entries(last + 1, 900))).unwrap();
    assert_eq!(everything(&store), everything(&expected(900)));
}

#[test]
fn full_tables_are_flushed_while_writes_continue() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 10);
    let mut flushes = Vec::new();
    for chunk in entries(11, 2_000).chunks(3) {
        store.write(apply(&store, chunk)).unwrap();
        flushes.extend(store.due_flush());
        // Every second one is late: a write has done it already, or the next one will.
        if flushes.len() > 1 {
            flushes.drain(..).for_each(|flush| flush.run().unwrap());
        }
    }
    assert_eq!(everything(&store), everything(&expected(2_000)));
    drop(store);
    flushes.drain(..).for_each(|flush| flush.run().unwrap());
    let store = open(dir.path()).unwrap();
    assert_eq!(everything(&store), everything(&expected(position(&store))));
}

/// What a crash during a flush or a merge of tables can leave: files that no manifest names, and a
/// manifest that is not the current one.
#[test]
fn half_a_flush_has_no_effect() {
    let dir = tempfile::tempdir().unwrap();
    let (store, memory) = filled(dir.path(), 400);
    store.close().unwrap();
    drop(store);
    let keyspace = dir.path().join("db-1/keyspaces/1");
    let mut tables = files(&keyspace.join("tables"));
    let table = fs::read(tables.pop().unwrap()).unwrap();
    fs::write(keyspace.join("tables/900"), &table).unwrap();
    fs::write(keyspace.join("tables/901"), &table[..table.len() / 2]).unwrap();
    fs::write(keyspace.join("tables/902"), b"").unwrap();
    fs::write(keyspace.join("v900"), b"half a manifest").unwrap();
    fs::write(keyspace.join(".tmpabcdef"), b"half").unwrap();
    let store = open(dir.path()).unwrap();
    assert_eq!(everything(&store), everything(&memory));
}

/// Copies of the directory of a store in use are what a crash leaves, if the files were written in
/// this order.
#[test]
fn copies_of_a_store_in_use_open_at_a_flush() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(&dir.path().join("used"), 10);
    let mut opened = 0;
    for (number, chunk) in entries(11, 1_500).chunks(37).enumerate() {
        store.write(apply(&store, chunk)).unwrap();
        let image = dir.path().join(format!("image-{number}"));
        copy(&dir.path().join("used"), &image);
        // Merges in the background may have changed a part while another was copied.
        if let Ok(copied) = open(&image) {
            opened += 1;
            assert_eq!(
                everything(&copied),
                everything(&expected(position(&copied)))
            );
        }
    }
    assert!(opened > 10, "{opened}");
}

#[test]
fn a_missing_cut_or_changed_file_makes_the_store_unusable_or_no_difference() {
    let dir = tempfile::tempdir().unwrap();
    let whole = dir.path().join("whole");
    let (store, memory) = filled(&whole, 150);
    store.close().unwrap();
    drop(store);
    let mut unusable = 0;
    for file in files(&whole) {
        let mut bytes = fs::read(&file).unwrap();
        bytes.truncate(1 << 20); // The journal is 64 MiB of zeros.
        let middle = bytes.len() / 2;
        let flipped = |at: usize| {
            let mut bytes = bytes.clone();
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 0x10;
            }
            Some(bytes)
        };
        let mut damages = vec![None, Some(Vec::new()), Some(bytes[..middle].to_vec())];
        damages.extend((0..bytes.len()).step_by(bytes.len() / 12 + 1).map(flipped));
        damages.extend(
            (bytes.len().saturating_sub(20)..bytes.len())
                .step_by(4)
                .map(flipped),
        );
        for damage in damages {
            let damaged = dir.path().join("damaged");
            copy(&whole, &damaged);
            let path = damaged.join(file.strip_prefix(&whole).unwrap());
            match damage {
                Some(bytes) => fs::write(&path, bytes).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            match open(&damaged) {
                Ok(store) => assert_eq!(everything(&store), everything(&memory), "{path:?}"),
                Err(Error::Unusable { .. }) => unusable += 1,
                Err(error) => panic!("{path:?}: {error}"),
            }
            fs::remove_dir_all(damaged).unwrap();
        }
    }
    assert!(unusable > 100, "{unusable}");
}

#[test]
fn a_large_store_is_verified_after_it_was_opened() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 300);
    // Bypass the state machine: the hash no longer matches.
    let mut writes = Writes::default();
    writes.set("\x10zzz".into(), Some("x".into()));
    store.write(writes).unwrap();
    store.close().unwrap();
    drop(store);
    assert_unusable(dir.path(), "small stores are verified first");
    let later = Knobs {
        store_verify_first_bytes: 0,
        ..small()
    };
    let store = Store::open(dir.path(), &later).unwrap();
    let damage = store.verification().unwrap().run().unwrap_err();
    assert!(damage.is_corruption());
    store.mark_corrupt().unwrap();
    drop(store);
    assert_unusable(dir.path(), "marked as damaged");
}

#[test]
fn a_store_that_no_start_verified_is_given_up() {
    let dir = tempfile::tempdir().unwrap();
    let later = Knobs {
        store_verify_first_bytes: 0,
        ..small()
    };
    let (store, _) = filled(dir.path(), 300);
    drop(store);
    for _ in 0..UNVERIFIED_STARTS_MAX {
        Store::open(dir.path(), &later).unwrap();
    }
    assert_unusable(dir.path(), "too many starts");
    let (store, _) = filled(dir.path(), 300);
    drop(store);
    for _ in 0..2 * UNVERIFIED_STARTS_MAX {
        let store = Store::open(dir.path(), &later).unwrap();
        store.verification().unwrap().run().unwrap();
    }
}

#[test]
fn a_graceful_stop_does_not_count_as_a_failed_start() {
    let dir = tempfile::tempdir().unwrap();
    let later = Knobs {
        store_verify_first_bytes: 0,
        ..small()
    };
    let (store, memory) = filled(dir.path(), 300);
    store.close().unwrap();
    drop(store);
    for _ in 0..2 * UNVERIFIED_STARTS_MAX {
        let store = Store::open(dir.path(), &later).unwrap();
        assert!(store.verification().is_some());
        store.close().unwrap();
    }
    // It does not repeat a verification that has ended, either.
    let store = Store::open(dir.path(), &later).unwrap();
    store.verification().unwrap().run().unwrap();
    store.close().unwrap();
    assert!(store.verification().is_none());
    assert_eq!(everything(&store), everything(&memory));
}

#[test]
fn a_sealed_table_is_durable_after_its_flush() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 5);
    assert_eq!(store.durable(), None);
    assert!(store.due_flush().is_none());
    store.seal().unwrap();
    store.write(apply(&store, &entries(6, 7))).unwrap();
    store.due_flush().unwrap().run().unwrap();
    assert_eq!(store.durable(), Some(Index(5)));
    // Nothing new: no flush.
    store.seal().unwrap();
    store.due_flush().unwrap().run().unwrap();
    store.seal().unwrap();
    assert!(store.due_flush().is_none());
    assert_eq!(store.durable(), Some(Index(7)));
    drop(store);
    let store = open(dir.path()).unwrap();
    assert_eq!((position(&store), store.durable()), (7, Some(Index(7))));
}

#[test]
fn a_flush_writes_nothing_after_the_store_was_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 5);
    store.seal().unwrap();
    let flush = store.due_flush().unwrap();
    drop(store);
    let before = files(dir.path());
    flush.run().unwrap();
    assert_eq!(files(dir.path()), before);
    let next = Store::create(dir.path(), &small()).unwrap();
    flush.run().unwrap();
    assert!(everything(&next).is_empty());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn merged_tables_have_the_same_records() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 400);
    let (view, before) = (store.view(), everything(&store));
    for chunk in entries(401, 900).chunks(7) {
        store.write(apply(&store, chunk)).unwrap();
        store.merges().run().unwrap();
    }
    assert_eq!(everything(&view), before);
    drop(view);
    store.close().unwrap();
    store.merges().run().unwrap();
    assert_eq!(everything(&store), everything(&expected(900)));
    drop(store);
    let store = open(dir.path()).unwrap();
    assert_eq!(everything(&store), everything(&expected(900)));
}

/// Writes 200 records of 1,000 bytes, or deletes them.
fn write_data(store: &Store, value: Option<Bytes>) {
    let mut writes = Writes::default();
    for number in 0..200 {
        writes.set(format!("\x10large{number}").into(), value.clone());
    }
    store.write(writes).unwrap();
}

#[test]
fn reclaiming_frees_the_space_of_deleted_records() {
    let dir = tempfile::tempdir().unwrap();
    let (store, memory) = filled(dir.path(), 30);
    let reclaimer = SpaceReclaimer::default();
    assert_eq!(reclaimer.space().unwrap(), StoreSpace::default());
    store.set_reclaimer(&reclaimer);
    write_data(&store, Some(vec![7; 1_000].into()));
    store.flush().unwrap();
    let view = store.view();
    let seen = everything(&view);
    write_data(&store, None);
    assert_eq!(reclaimer.pending(), 200);
    assert_eq!(reclaimer.reclaim().unwrap(), Reclaimed::Nothing);
    assert_eq!(everything(&view), seen);
    assert_eq!(
        reclaimer.pending(),
        200,
        "the view reads the deleted records"
    );
    drop(view);
    assert_eq!(reclaimer.reclaim().unwrap(), Reclaimed::All);
    assert_eq!(reclaimer.pending(), 0);
    let space = reclaimer.space().unwrap();
    assert!(space.state < 100_000, "{space:?}");
    assert_eq!(space.temporary, 0);
    assert_eq!(everything(&store), everything(&memory));
    // After a start it is unknown which deletions were merged.
    write_data(&store, Some(vec![7; 1_000].into()));
    write_data(&store, None);
    store.close().unwrap();
    drop(store);
    let store = open(dir.path()).unwrap();
    store.set_reclaimer(&reclaimer);
    assert!(reclaimer.pending() > 0);
    assert_eq!(reclaimer.reclaim().unwrap(), Reclaimed::All);
    assert_eq!(reclaimer.pending(), 0);
    assert_eq!(everything(&store), everything(&memory));
}

/// The names of the tables of a store in `dir`.
fn tables(dir: &Path) -> Vec<PathBuf> {
    files(&dir.join("db-1/keyspaces/1/tables"))
}

#[test]
fn tables_without_records_are_dropped_and_the_others_not_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), &small()).unwrap();
    let reclaimer = SpaceReclaimer::default();
    store.set_reclaimer(&reclaimer);
    let key = |group: char, number| format!("\x10{group}{number:03}").into_bytes();
    for group in ['a', 'b', 'c'] {
        let load = |sink: &mut layers::RecordSink<'_>| -> Result<(), Error> {
            (0..100).try_for_each(|number| sink(&key(group, number), Some(&[7; 1_000])))
        };
        store.layers.load(load).unwrap();
        store.merges().run().unwrap();
    }
    let before = tables(dir.path());
    assert_eq!(before.len(), 3);
    // All records of `b`, and all but one of `c`. A flush also writes a record at the start.
    let mut writes = Writes::default();
    writes.set("\x01".into(), Some("position".into()));
    let deleted = (0..100).map(|number| key('b', number));
    for key in deleted.chain((1..100).map(|number| key('c', number))) {
        writes.set(key.into(), None);
    }
    store.write(writes).unwrap();
    let rest = everything(&store);
    assert_eq!(rest.len(), 102);
    // A reader that is no view, as in a batch that is being applied.
    let mut reader = store.scan(&key('b', 0), &base::view::END_KEY);
    assert_eq!(reader.next().unwrap().unwrap().0, key('c', 0));
    assert_eq!(reclaimer.reclaim().unwrap(), Reclaimed::Some);
    assert_eq!(reader.count(), 0);
    let after = tables(dir.path());
    let kept: Vec<bool> = before.iter().map(|table| after.contains(table)).collect();
    assert_eq!(kept, [true, false, true]);
    assert_eq!(everything(&store), rest);
    assert_eq!(reclaimer.pending(), 199, "the rest needs a merge");
    assert_eq!(reclaimer.reclaim().unwrap(), Reclaimed::All);
    assert_eq!(reclaimer.pending(), 0);
    assert_eq!(everything(&store), rest);
    let space = reclaimer.space().unwrap();
    assert!(space.state < 120_000 && space.temporary == 0, "{space:?}");
}

#[test]
fn flushes_wait_for_merges_unless_space_is_about_to_be_reclaimed() {
    use fjall::AbstractTree;
    use layers::RUNS_MAX;
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 0);
    let reclaimer = SpaceReclaimer::default();
    store.set_reclaimer(&reclaimer);
    let runs = || store.layers.keyspace.tree.l0_run_count();
    let flush_next = || {
        let next = position(&store) + 1;
        store.write(apply(&store, &entries(next, next))).unwrap();
        store.flush().unwrap();
        runs()
    };
    assert!((0..2 * RUNS_MAX).any(|_| flush_next() == RUNS_MAX));

    reclaimer.prepare_reclaim();
    assert_eq!(flush_next(), RUNS_MAX + 1);
    assert!(store.merges().run().unwrap_err().is_resource_exhausted());
    assert_eq!(reclaimer.reclaim().unwrap(), Reclaimed::All);
    assert!(runs() < RUNS_MAX);

    assert!((0..2 * RUNS_MAX).any(|_| flush_next() == RUNS_MAX));
    assert!(flush_next() < RUNS_MAX);
}

#[test]
fn no_merge_starts_without_space() {
    let dir = tempfile::tempdir().unwrap();
    let (store, memory) = filled(dir.path(), 700);
    store.close().unwrap();
    drop(store);
    let full = Knobs {
        disk_low_bytes: u64::MAX / 4,
        ..small()
    };
    let store = Store::open(dir.path(), &full).unwrap();
    let reclaimer = SpaceReclaimer::default();
    store.set_reclaimer(&reclaimer);
    let before = files(dir.path());
    assert!(store.merges().run().unwrap_err().is_resource_exhausted());
    assert_eq!(files(dir.path()), before);
    assert!(reclaimer.pending() > 0, "the space is needed");
    assert_eq!(everything(&store), everything(&memory));
}

/// A snapshot that is being written, or a long read, must not keep a full disk full.
#[test]
fn unfinished_tables_are_removed_while_others_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 400);
    store.flush().unwrap();
    let (view, before) = (store.view(), everything(&store));
    // Not a view, but it also reads tables that this merge replaces.
    let mut reader = store.scan(&[], &base::view::END_KEY);
    assert_eq!(reader.next(), Some(Ok(before[0].clone())));
    store.write(apply(&store, &entries(401, 800))).unwrap();
    store.flush().unwrap();
    store.merges().run().unwrap();
    let unfinished = dir.path().join("db-1/keyspaces/1/tables/900000");
    fs::write(&unfinished, "half a table").unwrap();
    store.layers.merger.flush_failed();
    store.flush().unwrap();
    assert!(!unfinished.exists());
    assert_eq!(everything(&view), before);
    let rest: Vec<_> = reader.map(Result::unwrap).collect();
    assert_eq!(rest, before[1..]);
    drop(view);
    assert_eq!(everything(&store), everything(&expected(800)));
}

/// Without its journal, fjall would number new records lower than old ones.
#[test]
fn a_store_without_its_journal_is_unusable() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 100);
    store.close().unwrap();
    drop(store);
    let mut journals = files(dir.path());
    journals.retain(|file| file.extension().is_some_and(|kind| kind == "jnl"));
    assert_eq!(journals.len(), 1);
    fs::remove_file(&journals[0]).unwrap();
    assert_unusable(dir.path(), "without a journal");
}

#[test]
fn stores_and_views_can_move_between_threads() {
    fn movable<T: Send + Sync + 'static>() {}
    movable::<Store>();
    movable::<StoreView>();
}

#[test]
fn a_shortage_is_told_from_corruption_in_fjall_errors() {
    let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
    let error = Error::fjall("write to", &fjall::Error::Io(full));
    assert!(matches!(error, Error::Shortage { .. }) && !error.is_corruption());
    let open_files = std::io::Error::from(rustix::io::Errno::MFILE);
    let error = Error::fjall("write to", &fjall::Error::Io(open_files));
    assert!(matches!(error, Error::Shortage { .. }));
    let error = Error::fjall("write to", &fjall::Error::Poisoned);
    assert!(matches!(error, Error::Failed { .. }) && !error.is_corruption());
    let bad_sector = std::io::Error::from(rustix::io::Errno::IO);
    assert!(Error::fjall("write to", &fjall::Error::Io(bad_sector)).is_corruption());
}

#[test]
fn a_store_of_a_newer_format_is_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 100);
    let meta = state::meta(&store).unwrap().unwrap();
    let is_meta = |record: &base::view::Record| record.1 == meta.encode_to_vec();
    let key = everything(&store).into_iter().find(is_meta).unwrap().0;
    let newer = state::Meta {
        format: base::view::FORMAT + 1,
        ..meta
    };
    let mut writes = Writes::default();
    writes.set(key, Some(newer.encode_to_vec().into()));
    store.write(writes).unwrap();
    store.close().unwrap();
    drop(store);
    for _ in 0..2 * UNVERIFIED_STARTS_MAX {
        let opened = Store::open(dir.path(), &Knobs::default());
        assert!(matches!(opened, Err(Error::OtherFormat { .. })));
    }
    // The next version of the marker.
    let line = "seaworthy-store 3 what";
    let text = format!("{line} {:08x}\n", crc32c::crc32c(line.as_bytes()));
    fs::write(dir.path().join("db-1/marker"), text).unwrap();
    for _ in 0..2 {
        let opened = Store::open(dir.path(), &Knobs::default());
        assert!(matches!(opened, Err(Error::OtherFormat { .. })));
    }
}

#[test]
fn a_marker_that_the_file_system_cannot_read_is_lost() {
    use rustix::io::Errno;
    for errno in [Errno::NOENT, Errno::IO, Errno::BADMSG, Errno::UCLEAN] {
        assert!(marker::is_lost(&errno.into()), "{errno}");
    }
    for errno in [Errno::MFILE, Errno::ACCESS] {
        assert!(!marker::is_lost(&errno.into()), "{errno}");
    }
}

/// A view of the old store may still delete its merged tables by their paths.
#[test]
fn a_failed_creation_does_not_free_the_number_of_the_old_store() {
    let dir = tempfile::tempdir().unwrap();
    drop(filled(dir.path(), 10));
    // All that happens before the new directory is created.
    marker::empty_all(dir.path()).unwrap();
    assert_eq!(fs::read_dir(dir.path().join("db-1")).unwrap().count(), 0);
    let opened = Store::open(dir.path(), &small());
    assert!(matches!(opened, Err(Error::Unusable { .. })));
    let _store = Store::create(dir.path(), &small()).unwrap();
    assert_eq!(marker::names(dir.path()).unwrap(), ["db-2"]);
}

#[test]
fn a_purge_leaves_nothing_of_deleted_keys() {
    for is_flushed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::create(dir.path(), &Knobs::default()).unwrap();
        store.write(genesis()).unwrap();
        let before = everything(&store);
        for value in [Some(Bytes::new()), None] {
            let mut writes = Writes::default();
            for number in 0..1_000 {
                writes.set(base::view::record_key(0x10, &[number], &[]), value.clone());
            }
            store.write(writes).unwrap();
            if is_flushed {
                store.flush().unwrap();
            }
        }
        store.purge().unwrap().run().unwrap();
        assert!(!store.layers.has_unflushed());
        assert_eq!(store.layers.keyspace.approximate_len(), before.len());
        assert_eq!(everything(&store), before);
    }
}

#[test]
fn a_read_does_not_load_the_whole_index_or_filter_of_a_table() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), &small()).unwrap();
    let key = |number: u32| format!("{number:0100}").into_bytes();
    let fill = |sink: &mut layers::RecordSink<'_>| {
        (0..40_000).try_for_each(|number| sink(&key(number), Some(&[0; 100])))
    };
    store.layers.load(fill).unwrap();
    let keyspace = &store.layers.keyspace;
    let before = keyspace.metrics().block_io();
    for number in (0..100).map(|number| number * 400) {
        assert!(keyspace.contains_key(key(number)).unwrap());
    }
    let bytes = (keyspace.metrics().block_io() - before) / 100;
    assert!(bytes < 20_000, "{bytes} bytes for each read");
}
