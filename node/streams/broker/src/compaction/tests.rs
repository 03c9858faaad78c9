//! Compaction with the state machine: saved states, snapshots and transactions.

use super::*;
use crate::machine::Machine;
use crate::snapshot::tests::{apply, open, target};
use replica::state_machine::StateMachine;
use std::path::Path;
use stream::isolation::{Begin, End};
use stream::partition::Append;
use stream_log::batch::{self, Header};
use stream_log::records::{ProducerStamp, Record, decode, encode};
use tempfile::TempDir;

struct Replica {
    dir: TempDir,
    machine: Machine,
    local: Arc<LocalPartition>,
    index: u64,
}

fn settings() -> Settings {
    Settings {
        is_compacted: true,
        delete_retention_ms: 100,
        ..Settings::default()
    }
}

impl Replica {
    fn new() -> Replica {
        let dir = tempfile::tempdir().unwrap();
        let (machine, local) = open(dir.path());
        Replica {
            dir,
            machine,
            local,
            index: 1,
        }
    }

    /// Loses what was not saved.
    fn restart(&mut self) {
        (self.machine, self.local) = open(self.dir.path());
    }

    fn apply(&mut self, op: Op) {
        self.index += 1;
        apply(&mut self.machine, self.index, op);
    }

    /// Writes a record whose time is its offset. A key in upper case is a tombstone.
    fn write_as(&mut self, key: char, producer: ProducerStamp, is_transactional: bool) {
        let record = Record {
            timestamp: lock(&self.local.state).partition.end,
            key: Some(key.to_lowercase().to_string().into()),
            value: key.is_lowercase().then(|| vec![0; 300].into()),
            ..Record::default()
        };
        let mut batch = encode(&[record], producer);
        if is_transactional {
            batch::set_transactional(&mut batch);
        }
        let batch = batch.into();
        self.apply(Op::Append(Append { batch }));
    }

    fn write(&mut self, keys: &str) {
        for key in keys.chars() {
            self.write_as(key, ProducerStamp::NONE, false);
        }
    }

    fn save(&mut self) {
        self.machine.answer(()).unwrap();
    }

    fn decide(&mut self, settings: &Settings, now_ms: i64) -> Option<Compaction> {
        let next = next_compaction(&self.local, settings, now_ms).unwrap()?;
        self.apply(Op::Compact(next));
        Some(next)
    }

    /// Runs a pass without saving its result. False if none is due.
    fn pass(&mut self, now_ms: i64) -> bool {
        let Some(mut job) = Job::begin(&self.local, &settings(), 100, now_ms) else {
            return false;
        };
        loop {
            match job.step().unwrap() {
                Step::Continue => {}
                Step::Replace(segment) => {
                    let mut replaced = job.offer(segment);
                    self.save();
                    replaced.try_recv().unwrap();
                }
                Step::Done(compacted) => break job.finish(compacted, now_ms),
            }
        }
        true
    }

    fn compact(&mut self, now_ms: i64) {
        self.decide(&settings(), now_ms);
        self.save();
        self.pass(now_ms);
    }

    /// One character for each offset: its key, `|` for a marker, or a dot.
    fn contents(&self) -> String {
        let mut log = lock(&self.local.log);
        let log = log.as_mut().unwrap();
        let at = |offset| {
            let batches = log.read(offset, 1).unwrap();
            let is_marker = Header::parse(&batches).unwrap().is_control();
            match decode(&batches).unwrap().pop() {
                None => '.',
                Some(_) if is_marker => '|',
                Some((_, record)) => match (record.key.unwrap()[0] as char, record.value) {
                    (key, Some(_)) => key,
                    (key, None) => key.to_ascii_uppercase(),
                },
            }
        };
        let end = lock(&self.local.state).partition.end;
        (0..end).map(at).collect()
    }

    fn install(&mut self, view: &<Machine as StateMachine>::View) {
        let files = tempfile::tempdir().unwrap();
        let written = Machine::write(view, &target(files.path())).unwrap();
        let name = Path::new(&written.file).file_name().unwrap();
        self.machine.install(&files.path().join(name)).unwrap();
        self.index = written.index.0;
    }

    /// A pass that has come to its first replacement.
    fn begin_pass(&mut self) -> (Job, Replacement) {
        self.decide(&settings(), 0);
        self.save();
        let mut job = Job::begin(&self.local, &settings(), 100, 0).unwrap();
        loop {
            if let Step::Replace(segment) = job.step().unwrap() {
                return (job, segment);
            }
        }
    }

    fn aborted(&self) -> usize {
        lock(&self.local.state)
            .partition
            .transactions
            .count_aborted(0)
    }
}

#[test]
fn a_tombstone_stays_for_its_time() {
    let mut replica = Replica::new();
    replica.write("abcaAb");
    replica.decide(&settings(), 0);
    assert!(!replica.pass(0), "the decision is not saved yet");
    replica.compact(1_000);
    assert_eq!(replica.contents(), "..c.Ab");
    replica.compact(1_099);
    assert_eq!(replica.contents(), "..c.Ab");
    replica.restart();
    replica.compact(1_100);
    assert_eq!(replica.contents(), "..c..b");
    replica.save();
    assert_eq!(replica.decide(&settings(), 9_000), None);
}

#[test]
fn the_last_record_stays_until_another_one_follows() {
    let mut replica = Replica::new();
    replica.write("abA");
    replica.compact(0);
    replica.compact(1_000);
    assert_eq!(replica.contents(), ".bA");
    replica.write("c");
    replica.compact(1_001);
    assert_eq!(replica.contents(), ".b.c");
}

#[test]
fn a_late_replica_keeps_tombstones_for_the_full_time() {
    let mut replica = Replica::new();
    replica.write("abA");
    replica.apply(Op::Compact(Compaction {
        end: 3,
        tombstones_end: 3,
    }));
    for (now_ms, expected) in [(1_000, ".bA"), (1_099, ".bA"), (1_100, ".b.")] {
        replica.save();
        replica.pass(now_ms);
        assert_eq!(replica.contents(), expected);
    }
}

#[test]
fn young_records_and_few_new_bytes_wait() {
    let mut replica = Replica::new();
    replica.write("abcdefaaaa");
    let settings = Settings {
        compaction_lag_ms: 10,
        dirty_permille: 500,
        ..settings()
    };
    assert_eq!(replica.decide(&settings, 5), None);
    assert_eq!(replica.decide(&settings, 18).unwrap().end, 8);
    replica.save();
    replica.pass(18);
    assert_eq!(replica.contents(), ".bcdef.aaa");
    assert_eq!(replica.decide(&settings, 99), None);
    replica.write("aaaaaa");
    assert_eq!(replica.decide(&settings, 99).unwrap().end, 16);
    replica.save();
    replica.pass(99);
    replica.write("a");
    let settings = Settings {
        compaction_lag_ms_max: Some(100),
        ..settings
    };
    assert_eq!(replica.decide(&settings, 99), None);
    assert_eq!(replica.decide(&settings, 117).unwrap().end, 17);
}

#[test]
fn aborted_records_go_first_and_their_marker_last() {
    let mut replica = Replica::new();
    let stamp = ProducerStamp {
        id: 0,
        epoch: 0,
        sequence: 0,
    };
    let (mut begin, mut end) = (Begin::default(), End::default());
    (begin.serial.number, end.serial.number) = (1, 1);
    replica.write("aab");
    replica.apply(Op::Begin(begin));
    replica.write_as('a', stamp, true);
    replica.write("b");
    replica.compact(0);
    assert_eq!(replica.contents(), ".abab", "the transaction is open");
    replica.apply(Op::End(end));
    replica.compact(0);
    assert_eq!(
        (replica.contents(), replica.aborted()),
        (".a..b|".to_owned(), 0)
    );
    // The saved state still lists the transaction.
    replica.restart();
    assert_eq!(
        (replica.contents(), replica.aborted()),
        (".a..b|".to_owned(), 1)
    );
    replica.apply(Op::Compact(Compaction {
        end: 6,
        tombstones_end: 6,
    }));
    replica.compact(0);
    replica.pass(1_000);
    assert_eq!(replica.contents(), ".a..b|");
    replica.compact(1_000);
    replica.restart();
    assert_eq!(
        (replica.contents(), replica.aborted()),
        (".a..b.".to_owned(), 0)
    );
}

#[test]
fn a_producer_is_known_after_its_records_are_gone() {
    let mut replica = Replica::new();
    let stamp = |sequence| ProducerStamp {
        id: 7,
        epoch: 0,
        sequence,
    };
    replica.write_as('a', stamp(0), false);
    replica.write("a");
    replica.compact(0);
    replica.restart();
    replica.write_as('a', stamp(0), false);
    replica.write_as('b', stamp(1), false);
    assert_eq!(replica.contents(), ".ab");
}

#[test]
fn a_snapshot_delays_compaction_and_its_receiver_continues_it() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    leader.write("abcabcabA");
    let (job, segment) = leader.begin_pass();
    let view = leader.machine.freeze().unwrap().view.unwrap();
    let mut replaced = job.offer(segment);
    leader.save();
    assert_eq!(leader.contents(), "abcabcabA");
    drop(view);
    leader.save();
    replaced.try_recv().unwrap();
    assert_eq!(leader.contents(), "..cabcabA");
    follower.install(&leader.machine.freeze().unwrap().view.unwrap());
    for replica in [&mut leader, &mut follower] {
        assert!(replica.pass(0));
        assert_eq!(replica.contents(), ".....c.bA");
    }
}

#[test]
fn a_segment_from_before_a_snapshot_is_not_used() {
    let (mut leader, mut follower) = (Replica::new(), Replica::new());
    leader.write("aaab");
    follower.write("aaa");
    let (mut job, segment) = follower.begin_pass();
    follower.install(&leader.machine.freeze().unwrap().view.unwrap());
    let mut replaced = job.offer(segment);
    follower.save();
    assert!(replaced.try_recv().is_err());
    assert!(matches!(job.step(), Err(Stopped::Interrupted)));
    assert_eq!(follower.contents(), "aaab");
}
