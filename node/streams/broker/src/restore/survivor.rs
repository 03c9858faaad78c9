//! Ranks the replicas in the data directories of stopped managers, and copies one with all entries
//! of its log.

use super::{Contents, append, take_records};
use crate::files;
use crate::local::{LocalPartition, lock};
use crate::machine::{self, Failure, Machine, Saved, Sizes};
use base::types::{ClusterId, GroupId, Index, NodeId, Term};
use host::BOOTSTRAP_POSITION;
use host::groups::restore::SurvivingReplica;
use raft::eraftpb::{ConfState, Entry, EntryType};
use replica::state_machine::{Committed, LoadError, StateMachine};
use std::path::Path;
use std::sync::Arc;
use store::snapshot;
use stream::backup::Checkpoint;
use stream_log::{Options, StreamLog, batch};

/// Bytes of batches that are copied at a time.
const COPY_BYTES: usize = 4 << 20;

/// The replicas of one partition, the best one first, each with what a copy of it contains.
///
/// A replica whose saved state is newer than its log has lost the end of that log. It ranks by the
/// state, and does not count for a majority: it may have acknowledged still later entries.
pub(super) fn rank(
    replicas: &[SurvivingReplica],
    is_majority: impl FnOnce(&[NodeId]) -> bool,
) -> Vec<(&SurvivingReplica, Contents)> {
    let mut ranked: Vec<_> = replicas
        .iter()
        .map(|replica| (replica, position(replica)))
        .collect();
    ranked.sort_by_key(|(_, position)| std::cmp::Reverse(*position));
    let intact = ranked
        .iter()
        .filter(|(replica, at)| replica.counts_for_majority && replica.last == *at);
    // The best log of a majority has all committed entries. So has every better one.
    let best = intact.clone().map(|(_, position)| *position).max();
    let intact: Vec<NodeId> = intact.map(|(replica, _)| replica.member).collect();
    let complete = best.filter(|_| is_majority(&intact));
    let ranked = ranked.into_iter().map(|(replica, at)| {
        if complete.is_some_and(|best| at >= best) {
            (replica, Contents::Complete)
        } else {
            (replica, Contents::Incomplete)
        }
    });
    ranked.collect()
}

/// Term and index of the last entry in the log or the saved state. [`copy`] reports a state that
/// cannot be read.
fn position(replica: &SurvivingReplica) -> (Term, Index) {
    match files::load::<Saved>(&replica.dir.join(machine::DIR)) {
        Ok(Some(saved)) => replica.last.max((Term(saved.term), Index(saved.index))),
        Ok(None) | Err(_) => replica.last,
    }
}

/// Returns the last state of `replica`, and its records in `group_dir`. Fails if the copy would
/// have less than the `contents` that [`rank`] has given it.
pub(super) fn copy(
    replica: &SurvivingReplica,
    contents: Contents,
    group: GroupId,
    group_dir: &Path,
    options: Options,
) -> Result<(Checkpoint, Option<StreamLog>), Failure> {
    let sizes = Sizes {
        segment_bytes: options.segment_bytes,
        unsaved_bytes_max: Arc::new(usize::MAX.into()),
        install_reserve: Arc::default(),
    };
    let local = Arc::new(LocalPartition::default());
    let mut machine = Machine::new(
        ClusterId::default(), // It writes no snapshot.
        group,
        group_dir,
        sizes,
        (BOOTSTRAP_POSITION, ConfState::default()),
        Arc::clone(&local),
        Arc::default(),
    );
    let entries = match copy_saved(replica, group, &group_dir.join(machine::DIR), options) {
        Ok(entries) => {
            machine.load_saved(false).map_err(|error| match error {
                LoadError::Shortage(why) => Failure::Full(why),
                LoadError::Lost(why) => Failure::Broken(why),
            })?;
            entries
        }
        // The manager may have ended while it installed a snapshot.
        Err(Failure::Broken(why)) => {
            let is_complete = contents == Contents::Complete;
            let needed = if is_complete {
                position(replica).1
            } else {
                Index(0)
            };
            install_snapshot(replica, needed, &mut machine)?.ok_or(why)?
        }
        Err(full) => return Err(full),
    };
    // The members are replaced anyway.
    let commands = entries.iter();
    let commands = commands.filter(|entry| entry.get_entry_type() == EntryType::EntryNormal);
    let commands = commands.map(|entry| Committed {
        entry: entry.clone(),
        conf: None,
    });
    if !machine.apply(commands.collect())?.rest.is_empty() {
        return Err(Failure::Full("the disk is full".to_owned()));
    }
    let log = lock(&local.log).take();
    let state = lock(&local.state);
    let mut checkpoint = state.checkpoint(group);
    // Unlike a backup, a replica lacks the records that are only in remote storage.
    checkpoint.partition.remote = state.partition.remote.clone();
    Ok((checkpoint, log))
}

/// The entries after the one with this index and term. None if the log does not continue it.
fn entries_after(replica: &SurvivingReplica, index: u64, term: u64) -> Option<&[Entry]> {
    let at = replica
        .entries
        .partition_point(|entry| entry.index <= index);
    let (earlier, later) = replica.entries.split_at(at);
    let differs = |entry: &Entry| entry.index == index && entry.term != term;
    let indexes = later.iter().map(|entry| entry.index);
    let continues = indexes.eq(index + 1..=replica.last.1.0);
    (continues && !earlier.last().is_some_and(differs)).then_some(later)
}

/// Copies the saved state and its records to `to`. Returns the entries after it.
fn copy_saved<'a>(
    replica: &'a SurvivingReplica,
    group: GroupId,
    to: &Path,
    options: Options,
) -> Result<&'a [Entry], Failure> {
    let from = replica.dir.join(machine::DIR);
    let saved = files::load(&from).map_err(Failure::io("reading its state"))?;
    let saved = saved.unwrap_or_else(|| Saved {
        index: BOOTSTRAP_POSITION.0.0,
        term: BOOTSTRAP_POSITION.1.0,
        group: group.0,
        ..Saved::default()
    });
    let entries = entries_after(replica, saved.index, saved.term);
    let entries = entries.ok_or("its log does not match its saved state")?;
    let (mut next, end, mut log) = (saved.partition.local_start(), saved.partition.end, None);
    if next < end {
        // As the next start of its manager would open it.
        let mut source = StreamLog::open(&from, options, next..end)?;
        while next < end {
            let batches = source.read(next, COPY_BYTES)?;
            append(&mut log, to, options, &batches)?;
            (_, next) = batch::before(&batches, end).ok_or("records are missing")?;
        }
    }
    take_records(log, to, options, &saved.partition)?.sync()?;
    files::save(to, &saved).map_err(Failure::io("saving its state"))?;
    Ok(entries)
}

/// Installs the newest snapshot that the log continues, if one of the two reaches the entry
/// `needed`. Returns the entries after it.
fn install_snapshot<'a>(
    replica: &'a SurvivingReplica,
    needed: Index,
    machine: &mut Machine,
) -> Result<Option<&'a [Entry]>, Failure> {
    for file in snapshot::list(&replica.snapshots).unwrap_or_default() {
        if let Ok(meta) = file.meta
            && meta.index.max(replica.last.1) >= needed
            && let Some(entries) = entries_after(replica, meta.index.0, meta.term.0)
        {
            return match machine.install(&file.path)?.shortage {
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
            data: Op::Partition(command).into_fenced(None).into(),
            ..Entry::default()
        }
    }

    #[test]
    fn a_replica_that_lost_the_end_of_its_log_ranks_by_its_state_and_makes_no_majority() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let (mut machine, _) = open(dirs[1].path());
        let saved = (2..=9).map(entry);
        let saved = saved.map(|entry| Committed { entry, conf: None });
        machine.apply(saved.collect()).unwrap();
        machine.answer(()).unwrap();
        let mut replicas = [(0, 6), (1, 4), (2, 9)].map(|(at, last)| SurvivingReplica {
            member: NodeId(at as u64),
            counts_for_majority: true,
            dir: dirs[at].path().to_owned(),
            snapshots: dirs[at].path().join("snapshots"),
            last: (Term(1), Index(last)),
            entries: (2..=last).map(entry).collect(),
        });
        let ranked = |replicas: &[SurvivingReplica]| -> Vec<(u64, bool)> {
            let ranked = rank(replicas, |members| members.len() >= 2).into_iter();
            let ranked = ranked.map(|(replica, has)| (replica.member.0, has == Contents::Complete));
            ranked.collect()
        };
        assert_eq!(ranked(&replicas[..2]), [(1, false), (0, false)]);
        assert_eq!(ranked(&replicas), [(1, true), (2, true), (0, false)]);
        replicas[2].last.1 = Index(8);
        assert_eq!(ranked(&replicas), [(1, true), (2, true), (0, false)]);
        replicas[2].counts_for_majority = false;
        assert_eq!(ranked(&replicas), [(1, false), (2, false), (0, false)]);
        let (to, segment_bytes) = (tempfile::tempdir().unwrap(), 1_000);
        let options = Options { segment_bytes };
        let copied = copy(
            &replicas[1],
            Contents::Complete,
            GroupId(5),
            to.path(),
            options,
        );
        let (checkpoint, _) = copied.map_err(|failure| failure.to_string()).unwrap();
        assert_eq!(checkpoint.partition.end, 8);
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
            counts_for_majority: true,
            dir: from.path().to_owned(),
            snapshots: from.path().join("snapshots"),
            last: (Term(1), Index(8)),
            entries: vec![entry(8)],
        };
        let segment_bytes = 1_000;
        let copied = copy(
            &replica,
            Contents::Complete,
            GroupId(5),
            to.path(),
            Options { segment_bytes },
        );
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
            counts_for_majority: true,
            dir: from.path().to_owned(),
            snapshots: snapshots.path().to_owned(),
            last: (Term(1), Index(8)),
            entries: (4..=8).map(entry).collect(),
        };
        let copied_end = || {
            let (to, segment_bytes) = (tempfile::tempdir().unwrap(), 1_000);
            let copied = copy(
                &replica,
                Contents::Complete,
                GroupId(5),
                to.path(),
                Options { segment_bytes },
            );
            let (checkpoint, log) = copied.map_err(|failure| failure.to_string())?;
            assert_eq!(log.unwrap().end(), checkpoint.partition.end);
            Ok::<i64, String>(checkpoint.partition.end)
        };
        assert_eq!(copied_end(), Ok(7));
        let view = machine.freeze().unwrap().view.unwrap();
        files::remove(&from.path().join(machine::DIR)).unwrap();
        assert!(copied_end().unwrap_err().contains("does not match"));
        // It reads the segment that is still open.
        Machine::write(&view, &target(snapshots.path())).unwrap();
        assert_eq!(copied_end(), Ok(7));
    }

    #[test]
    fn a_snapshot_and_a_log_that_end_before_the_saved_state_are_not_complete() {
        let [from, snapshots] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (mut machine, _) = open(from.path());
        let committed = |entry| Committed { entry, conf: None };
        machine
            .apply((2..=5).map(entry).map(committed).collect())
            .unwrap();
        machine.answer(()).unwrap();
        let view = machine.freeze().unwrap().view.unwrap();
        Machine::write(&view, &target(snapshots.path())).unwrap();
        // The records up to entry 9 are lost, and the log ends earlier.
        let dir = from.path().join(machine::DIR);
        let mut saved: Saved = files::load(&dir).unwrap().unwrap();
        (saved.index, saved.partition.end) = (9, 8);
        files::save(&dir, &saved).unwrap();
        let replica = SurvivingReplica {
            member: NodeId(1),
            counts_for_majority: true,
            dir: from.path().to_owned(),
            snapshots: snapshots.path().to_owned(),
            last: (Term(1), Index(6)),
            entries: (2..=6).map(entry).collect(),
        };
        let copied_end = |contents| {
            let (to, segment_bytes) = (tempfile::tempdir().unwrap(), 1_000);
            let options = Options { segment_bytes };
            let copied = copy(&replica, contents, GroupId(5), to.path(), options);
            copied.ok().map(|(checkpoint, _)| checkpoint.partition.end)
        };
        assert_eq!(copied_end(Contents::Complete), None);
        assert_eq!(copied_end(Contents::Incomplete), Some(5));
    }
}
