//! Snapshots for replicas that are far behind: the state and the local records of a partition, in
//! the format of snapshot files.

use crate::files;
use crate::local::{LocalPartition, lock};
use crate::machine::{Failure, Saved};
use crate::restore::{append_unsynced, take_records};
use base::types::{ClusterId, Index, Term};
use base::view::{Error, Scan, View};
use bytes::Bytes;
use prost::Message;
use replica::state_machine::SnapshotTarget;
use std::path::Path;
use std::sync::Arc;
use store::snapshot::{self, Description, SnapshotInfo};
use stream_log::{StreamLog, batch};

/// Key of the state. It is less than all others.
const STATE: &[u8] = b"partition";
/// Beginning of the keys of records. Their first offset follows.
const RECORDS: &[u8] = b"records";
/// Length of the records under one key, if there are several batches.
const PART_BYTES: usize = 1 << 20;
/// An installation checks the free disk space after so many bytes. A smaller snapshot is always
/// installed: the reserve is far larger.
const SPACE_CHECK_BYTES: u64 = 4 << 20;

/// A partition at one moment. Its records stay where they are: they do not change meanwhile.
pub(crate) struct Frozen {
    pub(crate) cluster: ClusterId,
    /// None if there was no space to write all records.
    pub(crate) state: Option<Saved>,
    /// Of the records that belong to `state`.
    pub(crate) generation: u64,
    pub(crate) local: Arc<LocalPartition>,
    /// Makes compaction wait.
    pub(crate) _reader: Arc<()>,
}

impl Frozen {
    pub(crate) fn write(&self, target: &SnapshotTarget) -> Result<SnapshotInfo, snapshot::Error> {
        let no_space = snapshot::Error::NoSpace { what: "begin" };
        let state = self.state.as_ref().ok_or(no_space)?;
        let description = Description {
            cluster_id: self.cluster,
            group: target.group,
            applied: (Index(state.index), Term(state.term)),
            conf: state.conf.clone(),
            time_ms: target.time_ms,
            state_hash: None,
        };
        snapshot::write_described(&target.dir, &description, self, target.spare)
    }

    /// The records from `offset` on, whole batches, and the offset after them.
    fn read(&self, offset: i64, end: i64) -> Result<(Bytes, i64), Error> {
        let unreadable = |why: String| Error::Unreadable { why };
        let mut records = lock(&self.local.log);
        // A snapshot of the leader is replacing the records, or a copy has gone back.
        let replaced = || Error::Shortage {
            why: "the partition is not open".to_owned(),
        };
        let is_same = lock(&self.local.state).generation == self.generation;
        let log = records.as_mut().filter(|_| is_same).ok_or_else(replaced)?;
        let mut bytes = log.read(offset, PART_BYTES).map_err(|error| match error {
            // Retention or a client has removed them: the next snapshot begins later.
            stream_log::Error::OutOfRange { .. } | stream_log::Error::Full(_) => Error::Shortage {
                why: error.to_string(),
            },
            error => unreadable(error.to_string()),
        })?;
        let (length, next) = batch::before(&bytes, end).unwrap_or((0, offset));
        bytes.truncate(length);
        if let Some(state) = &self.state {
            crate::epochs::check(&state.partition, &bytes).map_err(unreadable)?;
        }
        Ok((bytes, next))
    }
}

impl View for Frozen {
    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(None)
    }

    /// All records, whatever the range: a snapshot file has no other reader.
    fn scan(&self, _: &[u8], _: &[u8]) -> Scan<'_> {
        let Some(state) = &self.state else {
            return Box::new(std::iter::empty());
        };
        let first = (Bytes::from_static(STATE), state.encode_to_vec().into());
        let (mut next, end) = (state.partition.local_start(), state.partition.end);
        let parts = std::iter::from_fn(move || {
            if next >= end {
                return None;
            }
            let key = [RECORDS, &next.to_be_bytes()].concat();
            let read = self.read(next, end);
            next = read.as_ref().map_or(end, |(_, after)| *after);
            Some(read.map(|(bytes, _)| (key.into(), bytes)))
        });
        Box::new(std::iter::once(Ok(first)).chain(parts))
    }
}

/// Reads a snapshot file, and writes its records to a new log in `dir`. Other partitions write
/// meanwhile, so it gives up whenever the rest would leave less than `reserve` bytes free.
pub(crate) fn read(
    file: &Path,
    dir: &Path,
    mut options: stream_log::Options,
    reserve: impl Fn() -> u64,
) -> Result<(snapshot::Meta, Saved, StreamLog), Failure> {
    let size = snapshot::read_meta(file).map_err(failure)?.bytes;
    // All segments stay open until the end, so a large partition must not get short ones.
    options.segment_bytes = options.segment_bytes.max((size / 256).min(64 << 20));
    let check_space = |done: u64| {
        let checked = snapshot::check_free_space(dir, size.saturating_sub(done), reserve());
        checked.map_err(failure)
    };
    if size > SPACE_CHECK_BYTES {
        check_space(0)?;
    }
    let (mut unpacked, mut done) = (Unpacked::default(), 0);
    let meta = snapshot::read_records(file, |key, value| {
        if unpacked.failure.is_some() {
            return;
        }
        let before = done;
        done += value.len() as u64;
        let mut result = unpacked.take(key, value, dir, options);
        if before / SPACE_CHECK_BYTES < done / SPACE_CHECK_BYTES {
            result = result.and_then(|()| check_space(done));
        }
        if let Err(Failure::Full(_)) = result {
            // Frees the space before the rest is read. If this fails, the next attempt does it.
            unpacked.log = None;
            drop(files::remove(dir));
        }
        unpacked.failure = result.err();
    });
    let meta = meta.map_err(failure)?;
    if let Some(failure) = unpacked.failure {
        return Err(failure);
    }
    let saved = unpacked.saved.ok_or("the snapshot has no state")?;
    let log = take_records(unpacked.log, dir, options, &saved.partition)?;
    Ok((meta, saved, log))
}

fn failure(error: snapshot::Error) -> Failure {
    if error.is_resource_exhausted() {
        Failure::Full(error.to_string())
    } else {
        Failure::Broken(error.to_string())
    }
}

#[derive(Default)]
struct Unpacked {
    saved: Option<Saved>,
    log: Option<StreamLog>,
    failure: Option<Failure>,
}

impl Unpacked {
    fn take(
        &mut self,
        key: &[u8],
        value: &[u8],
        dir: &Path,
        options: stream_log::Options,
    ) -> Result<(), Failure> {
        if key == STATE {
            let saved = Saved::decode(value).map_err(|error| error.to_string())?;
            self.saved = Some(saved);
            return Ok(());
        }
        append_unsynced(&mut self.log, dir, options, value)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use crate::command::Op;
    use crate::local::{LocalPartition, lock};
    use crate::machine::{Machine, Sizes};
    use base::types::{ClusterId, GroupId};
    use raft::eraftpb::{ConfState, Entry};
    use replica::state_machine::{Committed, SnapshotTarget, StateMachine};
    use std::path::Path;
    use std::sync::Arc;
    use store::snapshot;
    use stream::partition::{self, AdvanceStart, Append};
    use stream_log::records::{ProducerStamp, Record, encode};

    fn machine(dir: &Path) -> Machine {
        open(dir).0
    }

    pub(crate) fn open(dir: &Path) -> (Machine, Arc<LocalPartition>) {
        let sizes = Sizes {
            segment_bytes: 1_000,
            unsaved_bytes_max: Arc::new(usize::MAX.into()),
            install_reserve: Arc::default(),
        };
        let founded = (host::BOOTSTRAP_POSITION, ConfState::default());
        let local = Arc::new(LocalPartition::default());
        let shared = Arc::clone(&local);
        let mut machine = Machine::new(
            ClusterId(7),
            GroupId(5),
            dir,
            sizes,
            founded,
            shared,
            Arc::default(),
        );
        machine.load_saved(true).unwrap();
        (machine, local)
    }

    pub(crate) fn apply(machine: &mut Machine, index: u64, op: partition::Op) {
        let command = partition::Command {
            time_ms: 5,
            op: Some(op),
        };
        apply_op(machine, index, Op::Partition(command));
    }

    fn apply_op(machine: &mut Machine, index: u64, op: Op) {
        let entry = Entry {
            index,
            term: 1,
            data: op.into_fenced(None).into(),
            ..Entry::default()
        };
        let applied = machine.apply(vec![Committed { entry, conf: None }]);
        assert_eq!(applied.unwrap().entries.len(), 1);
    }

    pub(crate) fn target(dir: &Path) -> SnapshotTarget {
        SnapshotTarget {
            dir: dir.to_owned(),
            group: GroupId(5),
            time_ms: 0,
            spare: 0,
        }
    }

    #[test]
    fn the_saved_state_of_another_group_is_not_used() {
        let home = tempfile::tempdir().unwrap();
        let mut machine = machine(home.path());
        let saved = crate::machine::Saved {
            group: 6,
            ..Default::default()
        };
        crate::files::save(&home.path().join(crate::machine::DIR), &saved).unwrap();
        let loaded = machine.load_saved(true);
        assert!(matches!(
            loaded,
            Err(replica::state_machine::LoadError::Lost(why)) if why.contains("of group 6")
        ));
    }

    #[test]
    fn open_transactions_are_in_snapshots_and_saved_states() {
        use stream::isolation::{Begin, Serial};
        use stream::transactions::{Add, Command, Init, Op as Step, ProducerEpoch};
        let [from, to, files] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let (mut leader, producer) = (machine(from.path()), ProducerEpoch::default());
        for (index, op) in (2..).zip([Step::Init(Init::default()), Step::Add(Add::default())]) {
            let command = Command {
                id: "t".to_owned(),
                producer: Some(producer),
                op: Some(op),
            };
            apply_op(&mut leader, index, Op::Transaction(command));
        }
        let serial = Serial {
            coordinator: 1,
            number: 2,
        };
        apply(
            &mut leader,
            4,
            partition::Op::Begin(Begin { serial, producer }),
        );
        let view = leader.freeze().unwrap().view.unwrap();
        let written = Machine::write(&view, &target(files.path())).unwrap();
        machine(to.path())
            .install(
                &files
                    .path()
                    .join(Path::new(&written.file).file_name().unwrap()),
            )
            .unwrap();
        let restarted = machine(to.path())
            .freeze()
            .unwrap()
            .view
            .unwrap()
            .state
            .unwrap();
        assert_eq!(restarted.transactions.open.len(), 1);
        assert_eq!(restarted.partition.transactions.open().count(), 1);
        assert_eq!(Some(restarted), view.state);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "makes a save fail")]
    fn after_a_failed_save_nothing_is_saved_until_a_snapshot_is_installed() {
        let [dir, files] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut machine = machine(dir.path());
        let saved = |machine: &mut Machine| machine.answer(()).unwrap().durable.unwrap().0;
        let op = || partition::Op::AdvanceStart(AdvanceStart { offset: 0 });
        apply(&mut machine, 2, op());
        let view = machine.freeze().unwrap().view.unwrap();
        Machine::write(&view, &target(files.path())).unwrap();
        let obstacle = dir.path().join("partition/state.tmp");
        std::fs::create_dir_all(&obstacle).unwrap();
        assert!(machine.answer(()).is_err());
        std::fs::remove_dir_all(&obstacle).unwrap();
        assert_eq!(saved(&mut machine), 0);
        let file = files.path().join(snapshot::file_name(2, 1));
        machine.install(&file).unwrap();
        apply(&mut machine, 3, op());
        assert_eq!(saved(&mut machine), 3);
    }

    #[test]
    fn an_installation_leaves_the_reserve_and_frees_what_it_has_written() {
        let [from, to, files] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let mut leader = machine(from.path());
        for index in 2..=7 {
            let record = Record {
                value: Some(vec![0; 900_000].into()),
                ..Record::default()
            };
            let batch = encode(&[record], ProducerStamp::NONE).into();
            apply(&mut leader, index, partition::Op::Append(Append { batch }));
        }
        let view = leader.freeze().unwrap().view.unwrap();
        Machine::write(&view, &target(files.path())).unwrap();
        let file = files.path().join(snapshot::file_name(7, 1));
        let dir = to.path().join("partition");
        let options = stream_log::Options {
            segment_bytes: 1_000,
        };
        // The space is gone before the installation, during it, and never.
        for good_checks in 0..=2 {
            crate::files::create(&dir).unwrap();
            let checks = std::cell::Cell::new(0);
            let reserve = || {
                if checks.replace(checks.get() + 1) < good_checks {
                    0
                } else {
                    u64::MAX / 2
                }
            };
            match super::read(&file, &dir, options, reserve) {
                Ok((_, _, log)) => assert_eq!((good_checks, log.end()), (2, 6)),
                Err(failure) => {
                    assert!(good_checks < 2 && matches!(failure, super::Failure::Full(_)));
                    assert_eq!(crate::files::bytes_in(&dir), 0);
                }
            }
        }
    }

    /// It would end the replica: retention and clients remove records at any time.
    #[test]
    fn records_that_are_removed_during_a_snapshot_are_not_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = machine(dir.path());
        for index in 2..20 {
            let record = Record {
                value: Some(vec![0; 300].into()),
                ..Record::default()
            };
            let batch = encode(&[record], ProducerStamp::NONE).into();
            apply(&mut machine, index, partition::Op::Append(Append { batch }));
        }
        let view = machine.freeze().unwrap().view.unwrap();
        let removed = partition::Op::AdvanceStart(AdvanceStart { offset: 10 });
        apply(&mut machine, 20, removed);
        match Machine::write(&view, &target(dir.path())) {
            Err(snapshot::Error::State(error)) => assert!(!error.is_corruption(), "{error}"),
            other => panic!("{other:?}"),
        }
        assert!(lock(&view.local.log).is_some());
        // The next one begins later.
        let view = machine.freeze().unwrap().view.unwrap();
        Machine::write(&view, &target(dir.path())).unwrap();
    }
}
