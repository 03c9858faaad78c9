//! Restores a group after a start of the node, or begins a new one.
//!
//! The state is what the state machine has saved itself, or the newest snapshot that the log
//! continues, and the entries after it. All founding members of a new group begin with the same
//! state and configuration, and with an empty log after [`BOOTSTRAP_POSITION`]. A member that is
//! added later begins with nothing and gets a snapshot.
//!
//! If all snapshots of a member are corrupt, its log is still intact. So it keeps its vote and what
//! it has acknowledged, and requests a snapshot from the leader.

use crate::BOOTSTRAP_POSITION;
use crate::datadir::create_dir_durably;
use crate::recovered_log::{
    build_log, continues_snapshot, is_whole, last_index, missing_snapshot_reason, term_at,
};
use crate::snapshots::files::existing_snapshots;
use base::sync::lock;
use base::types::{ClusterId, GroupId, Index, NodeId, Term};
use raft::eraftpb::ConfState;
use replica::raft::Log;
use replica::state_machine::{LoadError, Position, StateMachine};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use store::snapshot;
use wal::{GroupLog, HardState, SnapshotMark};

/// What is on disk of a group.
pub struct StoredGroup {
    pub id: GroupId,
    pub cluster: ClusterId,
    /// Contents of the log; none if this node does not have the group yet.
    pub log: Option<GroupLog>,
    /// Directory of the group's snapshots.
    pub snapshots: PathBuf,
}

/// Snapshot files that were intact, and whose installation then had a shortage. The next attempt
/// does not verify them again: all groups of the node wait while a file is read.
pub(crate) type VerifiedFiles = Mutex<BTreeSet<PathBuf>>;

/// A group that can start.
pub(crate) struct RestoredGroup {
    /// The log as Raft reads it.
    pub log: Log,
    /// Last entry in the state. If the state is lost, the entry before the log.
    pub applied: Index,
    /// False if the state is lost: the leader must send it.
    pub has_state: bool,
    /// Why the state is lost; empty if it is not.
    pub(crate) lost_reason: String,
    /// The snapshot files, newest first.
    pub snapshots: Vec<snapshot::Meta>,
    /// True if this node founds the group now. Then its log on disk must begin with a mark.
    pub is_new: bool,
}

/// Why a group cannot start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NotRestored {
    /// It concerns only this group, and can be tried again.
    Failed(String),
    /// The log has lost entries after a sync. It may have lost votes of other groups, too.
    LogLost(String),
}

impl From<String> for NotRestored {
    fn from(reason: String) -> Self {
        NotRestored::Failed(reason)
    }
}

/// Fills `machine`, which is in the state of a new group. `founders` are the voters of the new
/// group; empty on a node that was added later. Blocks on the disk.
pub(crate) fn restore<M: StateMachine>(
    machine: &Mutex<M>,
    stored: StoredGroup,
    founders: &[NodeId],
    verified: &VerifiedFiles,
) -> Result<RestoredGroup, NotRestored> {
    let dir = &stored.snapshots;
    create_dir_durably(dir).map_err(|error| format!("creating {}: {error}", dir.display()))?;
    snapshot::prepare(dir).map_err(|error| error.to_string())?;
    let snapshots = existing_snapshots(dir, stored.cluster, stored.id)?;
    let has_log = stored.log.is_some();
    let is_new = stored.log.is_none() && !founders.is_empty();
    let log = match stored.log {
        Some(log) => log,
        None if is_new => new_log(),
        None => GroupLog::default(),
    };
    let first = first_position(&log, founders);
    // A crash while a snapshot was installed leaves a corrupt state, but also the snapshot.
    let (saved, unreadable) = match lock(machine).load_saved(first.is_ok()) {
        Ok(saved) => (saved, None),
        Err(LoadError::Lost(reason)) => (None, Some(reason)),
        Err(LoadError::Shortage(reason)) => return Err(reason.into()),
    };
    let is_saved = saved.is_some();
    if let Some(((index, _), _)) = saved
        && index > last_index(&log)
    {
        let reason = format!("the log has lost entry {index}, which the saved state contains");
        // Without any record of the group, the files may be those of a former member.
        return Err(if has_log {
            NotRestored::LogLost(reason)
        } else {
            NotRestored::Failed(reason)
        });
    }
    let usable = saved.filter(|((index, _), _)| continues(&log, *index));
    let restored = match usable {
        Some(position) => Some(position),
        None => install_newest(machine, dir, &snapshots, &log, verified)?,
    };
    let position = match (restored, unreadable) {
        (Some(position), _) => Ok(position),
        (None, Some(reason)) => Err(reason),
        (None, None) if is_saved => Err("the log does not continue the saved state".to_owned()),
        (None, None) => first,
    };
    let (applied, conf) = match position {
        Ok(position) => position,
        Err(reason) if founders.len() == 1 || is_new => return Err(reason.into()),
        Err(reason) => return Ok(without_state(log, founders, reason)),
    };
    Ok(RestoredGroup {
        log: build_log(log, applied, conf),
        applied: applied.0,
        has_state: true,
        lost_reason: String::new(),
        snapshots,
        is_new,
    })
}

/// A member that has only its log. The configuration is a guess until it has a snapshot: only
/// candidates and leaders need it.
fn without_state(log: GroupLog, founders: &[NodeId], lost_reason: String) -> RestoredGroup {
    let voters: Vec<u64> = founders.iter().map(|id| id.0).collect();
    let conf = ConfState::from((voters, Vec::new()));
    let log = build_log(log, (Index(0), Term(0)), conf);
    RestoredGroup {
        applied: log.base().0,
        log,
        has_state: false,
        lost_reason,
        snapshots: Vec::new(),
        is_new: false,
    }
}

/// The log of a new group: the same on all founding members.
fn new_log() -> GroupLog {
    let (index, term) = BOOTSTRAP_POSITION;
    GroupLog {
        hard_state: Some(HardState {
            term,
            vote: NodeId(0),
            commit: index,
        }),
        snapshot: Some(SnapshotMark { index, term }),
        entries: Vec::new(),
    }
}

/// Whether `log` has all entries after `index`, which the state has.
fn continues(log: &GroupLog, index: Index) -> bool {
    let mark = log.snapshot.unwrap_or_default().index;
    let first = log.entries.first().map(|entry| entry.index);
    let has_next = mark <= index || first.is_some_and(|first| first.0 <= index.0 + 1);
    has_next && last_index(log) >= index
}

/// Installs the newest intact snapshot that `log` continues. Returns its position.
fn install_newest<M: StateMachine>(
    machine: &Mutex<M>,
    dir: &Path,
    snapshots: &[snapshot::Meta],
    log: &GroupLog,
    verified: &VerifiedFiles,
) -> Result<Option<Position>, String> {
    let fits = |meta: &&snapshot::Meta| match term_at(log, meta.index) {
        Some(term) => term == meta.term,
        None => continues_snapshot(log, meta.index, meta.term),
    };
    for meta in snapshots.iter().filter(fits) {
        let path = dir.join(snapshot::file_name(meta.index.0, meta.term.0));
        // An installation finds later corruption, too. Then it fails, and the next attempt
        // verifies.
        let was_verified = lock(verified).remove(&path);
        let checked = if was_verified {
            Ok(())
        } else {
            snapshot::verify(&path).map(drop)
        };
        match checked {
            Ok(()) => {
                if let Some(shortage) = lock(machine).install(&path)?.shortage {
                    lock(verified).insert(path);
                    return Err(shortage);
                }
                return Ok(Some(((meta.index, meta.term), meta.conf.clone())));
            }
            Err(error) if error.is_file_corrupt() => {
                tracing::warn!(%error, "a snapshot is corrupt and was skipped");
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    Ok(None)
}

/// The position without a snapshot. An error if the log does not begin there.
fn first_position(log: &GroupLog, founders: &[NodeId]) -> Result<Position, String> {
    if is_whole(log) && !founders.is_empty() {
        let voters: Vec<u64> = founders.iter().map(|id| id.0).collect();
        return Ok((BOOTSTRAP_POSITION, ConfState::from((voters, Vec::new()))));
    }
    if log.snapshot.unwrap_or_default().index == Index(0) && log.entries.is_empty() {
        return Ok(((Index(0), Term(0)), ConfState::default()));
    }
    Err(missing_snapshot_reason(log))
}

/// The entry at which the saved state of a restored group must be. It is after the beginning of new
/// groups, so that a manager never takes a missing state for an empty one.
pub const RESTORED_POSITION: (Index, Term) =
    (Index(BOOTSTRAP_POSITION.0.0 + 1), BOOTSTRAP_POSITION.1);

/// A replica of a group besides the control group, in the data directory of a stopped node.
pub struct SurvivingReplica {
    pub member: NodeId,
    /// False if the control log or state beside it is unusable: the disk may have lost writes.
    pub counts_for_majority: bool,
    /// The directories with its files, and with its snapshots.
    pub dir: PathBuf,
    pub snapshots: PathBuf,
    /// Term and index of the last entry.
    pub last: (Term, Index),
    /// Its log, committed or not.
    pub entries: Vec<raft::eraftpb::Entry>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use replica::state_machine::SnapshotTarget;
    use replica::testing::TextMap;

    const CLUSTER: ClusterId = ClusterId(7);
    const GROUP: GroupId = GroupId(5);

    fn founders() -> Vec<NodeId> {
        vec![NodeId(1), NodeId(2), NodeId(3)]
    }

    fn conf() -> ConfState {
        ConfState::from((vec![1, 2, 3], vec![]))
    }

    fn entry(index: u64, term: u64) -> wal::Entry {
        wal::Entry {
            index: Index(index),
            term: Term(term),
            ..wal::Entry::default()
        }
    }

    fn run(
        dir: &Path,
        log: Option<GroupLog>,
        founders: &[NodeId],
    ) -> (TextMap, Result<RestoredGroup, NotRestored>) {
        let machine = Mutex::new(TextMap::new(CLUSTER, BOOTSTRAP_POSITION, conf()));
        let stored = StoredGroup {
            id: GROUP,
            cluster: CLUSTER,
            log,
            snapshots: dir.to_owned(),
        };
        let restored = restore(&machine, stored, founders, &Mutex::default());
        (machine.into_inner().unwrap(), restored)
    }

    /// Why a member of three does not start with `machine`. None if it does.
    fn refusal(dir: &Path, machine: TextMap, log: Option<GroupLog>) -> Option<NotRestored> {
        let stored = StoredGroup {
            id: GROUP,
            cluster: CLUSTER,
            log,
            snapshots: dir.to_owned(),
        };
        restore(&Mutex::new(machine), stored, &founders(), &Mutex::default()).err()
    }

    /// Writes a snapshot at entry `index` of term 2.
    fn write_snapshot(dir: &Path, group: GroupId, index: u64) {
        let mut machine = TextMap::new(CLUSTER, (Index(index), Term(2)), conf());
        let view = machine.freeze().unwrap().view.unwrap();
        let target = SnapshotTarget {
            dir: dir.to_owned(),
            group,
            time_ms: 0,
            spare: 0,
        };
        TextMap::write(&view, &target).unwrap();
    }

    #[test]
    fn a_new_group_begins_after_its_founding_entry() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("groups/5/snapshots");
        let (_, founded) = run(&path, None, &founders());
        let founded = founded.unwrap();
        assert!(founded.is_new);
        assert_eq!(founded.log.last(), BOOTSTRAP_POSITION);
        let (_, added) = run(&path, None, &[]);
        let added = added.unwrap();
        assert!(!added.is_new);
        assert_eq!(added.log.last(), (Index(0), Term(0)));
    }

    #[test]
    fn the_state_comes_from_the_newest_snapshot_that_the_log_continues() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        for index in [20, 30, 40] {
            write_snapshot(path, GROUP, index);
        }
        // Another group's file does not count, whatever directory it is in.
        write_snapshot(path, GroupId(6), 35);
        let mark = SnapshotMark {
            index: Index(20),
            term: Term(2),
        };
        let log = GroupLog {
            hard_state: None,
            snapshot: Some(mark),
            entries: (15..=36).map(|index| entry(index, 2)).collect(),
        };
        let (machine, restored) = run(path, Some(log.clone()), &founders());
        let restored = restored.unwrap();
        assert_eq!(machine.applied(), (Index(30), Term(2)));
        assert_eq!((restored.applied, restored.is_new), (Index(30), false));
        let empty = tempfile::tempdir().unwrap();
        let lost = run(empty.path(), Some(log.clone()), &founders()).1.unwrap();
        assert_eq!((lost.applied, lost.has_state), (Index(15), false));
        assert_eq!(lost.log.last(), (Index(36), Term(2)));
        let alone = run(empty.path(), Some(log), &founders()[..1]).1;
        assert!(matches!(alone, Err(NotRestored::Failed(why)) if why.contains("entry 15")));
    }

    #[test]
    fn without_a_snapshot_only_a_whole_log_of_a_founder_or_an_empty_log_has_a_state() {
        let position = |mark, first: Option<u64>, founders: &[NodeId]| {
            let log = GroupLog {
                hard_state: None,
                snapshot: Some(SnapshotMark {
                    index: Index(mark),
                    term: Term(mark.min(2)),
                }),
                entries: Vec::from_iter(first.map(|index| entry(index, 2))),
            };
            first_position(&log, founders).ok()
        };
        let founded = Some((BOOTSTRAP_POSITION, conf()));
        assert_eq!(position(1, None, &founders()), founded);
        assert_eq!(position(20, Some(2), &founders()), founded);
        assert_eq!(position(20, Some(3), &founders()), None);
        assert_eq!(position(20, None, &founders()), None);
        // A member that was added later.
        assert_eq!(position(0, None, &[]), Some(Position::default()));
        assert_eq!(position(0, Some(21), &[]), None);
        assert_eq!(position(1, Some(2), &[]), None);
        assert_eq!(position(20, None, &[]), None);
    }

    #[test]
    fn a_group_without_a_snapshot_is_rebuilt_from_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let log = GroupLog {
            entries: vec![entry(2, 1), entry(3, 2)],
            ..new_log()
        };
        let (_, restored) = run(dir.path(), Some(log), &founders());
        let restored = restored.unwrap();
        assert_eq!(restored.applied, BOOTSTRAP_POSITION.0);
        assert_eq!(restored.log.last(), (Index(3), Term(2)));
    }

    #[test]
    fn a_saved_state_that_is_ahead_of_its_log_proves_a_loss() {
        let dir = tempfile::tempdir().unwrap();
        let saved = || TextMap::new(CLUSTER, (Index(9), Term(2)), conf()).saved();
        let found = refusal(dir.path(), saved(), Some(new_log()));
        assert!(matches!(found, Some(NotRestored::LogLost(_))), "{found:?}");
        let found = refusal(dir.path(), saved(), None);
        assert!(matches!(found, Some(NotRestored::Failed(_))), "{found:?}");
    }

    /// The group is opened again later, and needs no copy of its state from the leader.
    #[test]
    fn a_shortage_at_the_start_is_no_loss_of_the_state() {
        let dir = tempfile::tempdir().unwrap();
        write_snapshot(dir.path(), GROUP, 20);
        let log = GroupLog {
            snapshot: Some(SnapshotMark {
                index: Index(20),
                term: Term(2),
            }),
            ..GroupLog::default()
        };
        let machine = TextMap::new(CLUSTER, BOOTSTRAP_POSITION, conf());
        // While the snapshot is installed, and while the saved state is loaded.
        for mut machine in [machine.clone(), machine.saved()] {
            machine.lack_space(1);
            let expected = NotRestored::Failed("the disk is full".to_owned());
            let found = refusal(dir.path(), machine, Some(log.clone()));
            assert_eq!(found, Some(expected));
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the test corrupts a file")]
    #[test]
    fn a_snapshot_that_waits_for_space_is_verified_once() {
        let (dir, verified) = (tempfile::tempdir().unwrap(), VerifiedFiles::default());
        let mut machine = TextMap::new(CLUSTER, (Index(19), Term(2)), conf());
        let entry = raft::eraftpb::Entry {
            index: 20,
            term: 2,
            data: "a=intact".into(),
            ..Default::default()
        };
        let committed = replica::state_machine::Committed { entry, conf: None };
        machine.apply(vec![committed]).unwrap();
        let target = SnapshotTarget {
            dir: dir.path().to_owned(),
            group: GROUP,
            time_ms: 0,
            spare: 0,
        };
        TextMap::write(&machine.freeze().unwrap().view.unwrap(), &target).unwrap();
        let has_state = |shortages| {
            let mut machine = TextMap::new(CLUSTER, BOOTSTRAP_POSITION, conf());
            machine.lack_space(shortages);
            let (index, term) = (Index(20), Term(2));
            let stored = StoredGroup {
                id: GROUP,
                cluster: CLUSTER,
                log: Some(GroupLog {
                    snapshot: Some(SnapshotMark { index, term }),
                    ..GroupLog::default()
                }),
                snapshots: dir.path().to_owned(),
            };
            let restored = restore(&Mutex::new(machine), stored, &founders(), &verified);
            restored.map(|group| group.has_state)
        };
        let full = Err(NotRestored::Failed("the disk is full".to_owned()));
        assert_eq!(has_state(1), full);
        let path = dir.path().join(snapshot::file_name(20, 2));
        let mut bytes = std::fs::read(&path).unwrap();
        let value = bytes.windows(6).position(|part| part == b"intact");
        bytes[value.unwrap()] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(
            [has_state(1), has_state(1)].map(|state| state == full),
            [true; 2]
        );
        assert!(has_state(0).is_err_and(|error| Err(error) != full));
        assert_eq!(has_state(0), Ok(false));
    }
}
