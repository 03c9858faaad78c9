//! Copies a replica from the data directory of a stopped manager, with all entries of its log.

use super::{append, take_records};
use crate::files;
use crate::local::{LocalPartition, lock};
use crate::machine::{self, Failure, Machine, Saved, Sizes};
use base::types::{ClusterId, GroupId};
use raft::eraftpb::{ConfState, Entry, EntryType};
use replica::BOOTSTRAP_POSITION;
use replica::restore::SurvivingReplica;
use replica::state_machine::{Committed, NotLoaded, StateMachine};
use std::path::Path;
use std::sync::Arc;
use store::snapshot;
use stream::backup::Checkpoint;
use stream_log::{Options, StreamLog, batch};

/// Bytes of batches that are copied at a time.
const COPY_BYTES: usize = 4 << 20;

/// Returns the last state of `replica`, and its records in `group_dir`.
pub(super) fn copy(
    replica: &SurvivingReplica,
    (group, group_dir): (GroupId, &Path),
    options: Options,
) -> Result<(Checkpoint, Option<StreamLog>), Failure> {
    let sizes = Sizes {
        segment_bytes: options.segment_bytes,
        unsaved_bytes_max: Arc::new(usize::MAX.into()),
    };
    let local = Arc::new(LocalPartition::default());
    let mut machine = Machine::new(
        ClusterId::default(), // It writes no snapshot.
        group_dir,
        sizes,
        (BOOTSTRAP_POSITION, ConfState::default()),
        Arc::clone(&local),
        Arc::default(),
    );
    let entries = match copy_saved(replica, &group_dir.join(machine::DIR), options) {
        Ok(entries) => {
            machine.load_saved(false).map_err(|error| match error {
                NotLoaded::Shortage(why) => Failure::Full(why),
                NotLoaded::Lost(why) => Failure::Broken(why),
            })?;
            entries
        }
        // The manager may have ended while it installed a snapshot.
        Err(Failure::Broken(why)) => install_snapshot(replica, &mut machine)?.ok_or(why)?,
        Err(full) => return Err(full),
    };
    // The members are replaced anyway.
    let commands = entries.iter();
    let commands = commands.filter(|one| one.get_entry_type() == EntryType::EntryNormal);
    let commands = commands.map(|entry| Committed {
        entry: entry.clone(),
        conf: None,
    });
    if !machine.apply(commands.collect())?.rest.is_empty() {
        return Err(Failure::Full("the disk is full".to_owned()));
    }
    let log = lock(&local.log).take();
    let state = lock(&local.state);
    let mut checkpoint = Checkpoint::new(
        group.0,
        &state.partition,
        &state.progress,
        state.offsets.save(),
        &state.transactions,
    );
    // Unlike a backup, a replica lacks the records that are only in remote storage.
    checkpoint.partition.remote = state.partition.remote.clone();
    Ok((checkpoint, log))
}

/// The entries after the one with this index and term. None if the log does not continue it.
fn entries_after(replica: &SurvivingReplica, index: u64, term: u64) -> Option<&[Entry]> {
    let at = replica.entries.partition_point(|one| one.index <= index);
    let (earlier, later) = replica.entries.split_at(at);
    let differs = |one: &Entry| one.index == index && one.term != term;
    let indexes = later.iter().map(|one| one.index);
    let continues = indexes.eq(index + 1..=replica.last.1.0);
    (continues && !earlier.last().is_some_and(differs)).then_some(later)
}

/// Copies the saved state and its records to `to`. Returns the entries after it.
fn copy_saved<'a>(
    replica: &'a SurvivingReplica,
    to: &Path,
    options: Options,
) -> Result<&'a [Entry], Failure> {
    let from = replica.dir.join(machine::DIR);
    let saved = files::load(&from).map_err(Failure::io("reading its state"))?;
    let saved = saved.unwrap_or_else(|| Saved {
        index: BOOTSTRAP_POSITION.0.0,
        term: BOOTSTRAP_POSITION.1.0,
        ..Saved::default()
    });
    let entries = entries_after(replica, saved.index, saved.term);
    let entries = entries.ok_or("its log does not continue its saved state")?;
    let (mut next, end, mut log) = (saved.partition.local_start(), saved.partition.end, None);
    if next < end {
        // As the next start of its manager would open it.
        let mut source = StreamLog::open(&from, options, next..end)?;
        while next < end {
            let batches = source.read(next, COPY_BYTES)?;
            append(&mut log, (to, options), &batches)?;
            (_, next) = batch::before(&batches, end).ok_or("records are missing")?;
        }
    }
    take_records(log, (to, options), &saved.partition)?.sync()?;
    files::save(to, &saved).map_err(Failure::io("saving its state"))?;
    Ok(entries)
}

/// Installs the newest snapshot that the log continues, if there is one. Returns the entries after
/// it.
fn install_snapshot<'a>(
    replica: &'a SurvivingReplica,
    machine: &mut Machine,
) -> Result<Option<&'a [Entry]>, Failure> {
    for one in snapshot::list(&replica.snapshots).unwrap_or_default() {
        if let Ok(meta) = one.meta
            && let Some(entries) = entries_after(replica, meta.index.0, meta.term.0)
        {
            return match machine.install(&one.path)?.shortage {
                Some(why) => Err(Failure::Full(why)),
                None => Ok(Some(entries)),
            };
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Op;
    use crate::snapshot::tests::{open, target};
    use base::types::{Index, NodeId, Term};
    use stream::partition::{self, Append};
    use stream_log::records::{ProducerStamp, Record, encode};

    fn entry(index: u64) -> Entry {
        let batch = encode(&[Record::default()], ProducerStamp::NONE).into();
        entry_with(index, partition::Op::Append(Append { batch }))
    }

    fn entry_with(index: u64, op: partition::Op) -> Entry {
        let (time_ms, op) = (5, Some(op));
        let command = partition::Command { time_ms, op };
        Entry {
            index,
            term: 1,
            data: Op::Partition(command).into_command().into(),
            ..Entry::default()
        }
    }

    #[test]
    fn a_recovered_partition_keeps_its_remote_segments() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut segment = stream::remote::RemoteSegment::default();
        segment.id.next = 3;
        let advance = partition::AdvanceStart { offset: 3 };
        let saved = (2..=5).map(entry).chain([
            entry_with(6, partition::Op::AddRemote(segment)),
            entry_with(7, partition::Op::AdvanceLocalStart(advance)),
        ]);
        let saved = saved.map(|entry| Committed { entry, conf: None });
        let (mut machine, _) = open(from.path());
        machine.apply(saved.collect()).unwrap();
        machine.answer(()).unwrap();
        let replica = SurvivingReplica {
            member: NodeId(1),
            dir: from.path().to_owned(),
            snapshots: from.path().join("snapshots"),
            last: (Term(1), Index(8)),
            entries: vec![entry(8)],
        };
        let segment_bytes = 1_000;
        let copied = copy(&replica, (GroupId(5), to.path()), Options { segment_bytes });
        let (checkpoint, log) = copied.map_err(|failure| failure.to_string()).unwrap();
        assert_eq!(log.map(|log| (log.start(), log.end())), Some((3, 5)));
        let (partition, _) = checkpoint.restart(9, &[]);
        assert_eq!((partition.start, partition.local_start()), (0, 3));
        assert_eq!(partition.remote.segments(), [segment]);
    }

    #[test]
    fn a_replica_is_copied_from_its_saved_state_or_else_from_its_snapshot() {
        let [from, snapshots] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (mut machine, _) = open(from.path());
        let saved = (2..=5).map(entry);
        let saved = saved.map(|entry| Committed { entry, conf: None });
        machine.apply(saved.collect()).unwrap();
        machine.answer(()).unwrap();
        let replica = SurvivingReplica {
            member: NodeId(1),
            dir: from.path().to_owned(),
            snapshots: snapshots.path().to_owned(),
            last: (Term(1), Index(8)),
            entries: (4..=8).map(entry).collect(),
        };
        let copied_end = || {
            let (to, segment_bytes) = (tempfile::tempdir().unwrap(), 1_000);
            let copied = copy(&replica, (GroupId(5), to.path()), Options { segment_bytes });
            let (checkpoint, log) = copied.map_err(|failure| failure.to_string())?;
            assert_eq!(log.unwrap().end(), checkpoint.partition.end);
            Ok::<i64, String>(checkpoint.partition.end)
        };
        assert_eq!(copied_end(), Ok(7));
        let view = machine.freeze().unwrap().view.unwrap();
        files::remove(&from.path().join(machine::DIR)).unwrap();
        assert!(copied_end().unwrap_err().contains("does not continue"));
        // It reads the segment that is still open.
        Machine::write(&view, &target(snapshots.path())).unwrap();
        assert_eq!(copied_end(), Ok(7));
    }
}
