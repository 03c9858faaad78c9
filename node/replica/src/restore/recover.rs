//! Forced recovery: chooses the best of several data directories, and creates a cluster from it.
//!
//! A committed entry is on a majority of the voters. So the best log of a majority has everything
//! that was acknowledged; the best log of fewer may lack entries. Logs are compared as Raft does
//! it: by the last entry's term, then by its index. Time stamps of files say nothing.
//!
//! Without a majority, only the entries that the best log knows to be committed are certain. The
//! missing voters may have elected another leader, and committed other entries in place of the
//! later ones.

use super::replay::{Replay, RestoreEnd, change_conf, time_of};
use super::{NewCluster, RECOVERY_FILE, Unfinished, begin, check_level, claim, give_to_owner};
use crate::datadir::{DirLock, Dirs, is_log_unusable, lock_dir};
use crate::host::groups_log;
use crate::host::log_writer::from_wal;
use crate::startup::{MemberData, RecoveredData, recover, wal_options};
use base::knobs::Knobs;
use base::types::{CONTROL_GROUP, ClusterId, GroupId, Index, NodeId, Term};
use raft::eraftpb::Entry;
use rand_core::RngCore;
use secrets::keyfile;
use secrets::seal::{DataKey, SealContext};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use store::{Store, snapshot};
use wal::Wal;

/// A data directory whose log could continue the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub dir: PathBuf,
    pub cluster: ClusterId,
    pub member: NodeId,
    /// Term and index of the last entry.
    pub last: (Term, Index),
    /// Last entry that this member knows to be committed.
    pub committed: Index,
}

/// What a recovery without a majority may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PossibleLoss {
    /// Acknowledged writes after this entry may be missing.
    pub after: Index,
    /// Time of the last command up to that entry, milliseconds since the Unix epoch; zero if
    /// unknown.
    pub after_ms: u64,
    /// Number of later entries in the best log. They are applied, but may never have been
    /// committed.
    pub uncertain_entries: u64,
}

/// A replica of a group besides the control group, in one of the data directories.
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
    pub entries: Vec<Entry>,
}

/// The data directories of a cluster, compared.
pub struct RecoverySource {
    /// Usable directories, the best one first.
    pub candidates: Vec<Candidate>,
    /// Directories that cannot be used, with the reason.
    pub unusable: Vec<(PathBuf, String)>,
    /// Voters in the best log.
    pub voters: Vec<NodeId>,
    /// Unusable directories that have a log of partitions, which may be intact.
    partitions_only: Vec<PathBuf>,
    /// The opened data of the best directory.
    best: RecoveredData,
    /// Locks on all directories.
    _locks: Vec<DirLock>,
}

impl RecoverySource {
    /// Whether the usable directories are those of a majority: then no acknowledged write is lost.
    pub fn is_majority(&self) -> bool {
        let present = self.voters.iter();
        let present = present.filter(|id| self.candidates.iter().any(|one| one.member == **id));
        present.count() > self.voters.len() / 2
    }

    /// What may be lost of the control group; none with a majority.
    pub fn possible_loss(&self) -> Option<PossibleLoss> {
        if self.is_majority() {
            return None;
        }
        let best = &self.candidates[0];
        let earlier = (1..=best.committed.0).rev();
        let earlier = earlier.map_while(|index| self.best.log.entry(Index(index)));
        Some(PossibleLoss {
            after: best.committed,
            after_ms: earlier.map(time_of).find(|ms| *ms != 0).unwrap_or(0),
            uncertain_entries: best.last.1.0.saturating_sub(best.committed.0),
        })
    }

    /// Begins a cluster from the best directory, which stays as it is. Uses the data key of any
    /// of the managers.
    pub fn begin<R: RngCore>(&self, mut new: NewCluster<'_, R>) -> Result<Unfinished, String> {
        let meta = state::meta(&self.best.store).map_err(|error| error.to_string())?;
        check_level(meta.map_or(1, |meta| meta.level()), new.knobs)?;
        let dirs = Dirs::new(&new.config.data_dir);
        let lock = claim(&dirs)?;
        // The log is applied to a copy: the old manager must not find entries in its store that
        // another leader may still replace.
        let store = copy_state(&self.best.store, &dirs, new.knobs, new.now_ms)?;
        let applied = apply_log(&self.best, &store, new.knobs.feature_level_max);
        let data_key = applied.and_then(|()| match new.data_key.take() {
            None => self.find_data_key(&store),
            given => Ok(given),
        });
        new.data_key = match data_key {
            Ok(key) => key,
            Err(error) => {
                drop(store);
                Store::destroy(&dirs.store).map_err(|error| error.to_string())?;
                return Err(error);
            }
        };
        let message = self.event_message(&new.config.name);
        begin((dirs, lock), store, new, Some(message))
    }

    /// The data key of any directory. An unreadable key file matters only if no other one has it.
    fn find_data_key(&self, store: &Store) -> Result<Option<DataKey>, String> {
        let fleet = fleet::Fleet::load(store).map_err(|error| error.to_string())?;
        let mut failure = None;
        for one in &self.candidates {
            match own_data_key(&one.dir, one.member, &fleet) {
                Ok(None) => {}
                Err(error) => failure = Some(error),
                found => return found,
            }
        }
        // The member of such a directory is not known.
        let found = self.unusable.iter().find_map(|(dir, _)| {
            let mut members = fleet.keyring.managers.keys();
            members.find_map(|member| own_data_key(dir, *member, &fleet).ok()?)
        });
        match (found, failure) {
            (None, Some(error)) => Err(error),
            (found, _) => Ok(found),
        }
    }

    /// Says where the cluster of the first manager `name` comes from, and what may be lost.
    fn event_message(&self, name: &str) -> String {
        let dirs = self.candidates.iter();
        let dirs: Vec<String> = dirs
            .map(|one| format!("{} (member {})", one.dir.display(), one.member))
            .collect();
        let (dirs, voters) = (dirs.join(", "), self.voters.len());
        let loss = match self.possible_loss() {
            None => format!(
                "a majority of {voters} voters, so no write to keys or services is lost, if these were the current disks, not older copies"
            ),
            Some(PossibleLoss { after, .. }) => format!(
                "no majority of {voters} voters, and the loss of writes after entry {after} was accepted"
            ),
        };
        format!(
            "cluster recovered from {dirs}: {loss}; {RECOVERY_FILE} in the data directory of {name} lists the losses of partitions"
        )
    }

    /// Calls `read` with the replicas of the other groups. It may open their files as their
    /// managers would. Logs that cannot be read are added to `unusable`.
    pub fn with_replicas<T>(
        &self,
        knobs: &Knobs,
        unusable: &mut Vec<String>,
        read: impl FnOnce(&BTreeMap<GroupId, Vec<SurvivingReplica>>) -> T,
    ) -> Result<T, String> {
        let mut groups: BTreeMap<GroupId, Vec<SurvivingReplica>> = BTreeMap::new();
        let dirs = self
            .candidates
            .iter()
            .map(|one| (&one.dir, Some(one.member)));
        let dirs = dirs.chain(self.partitions_only.iter().map(|dir| (dir, None)));
        for (dir, member) in dirs.clone() {
            match replicas_in(dir, self.candidates[0].cluster, member, knobs) {
                Ok(replicas) => replicas.into_iter().for_each(|(group, replica)| {
                    groups.entry(group).or_default().push(replica);
                }),
                Err(why) => unusable.push(format!("{}: {why}", dir.display())),
            }
        }
        let result = read(&groups);
        for (dir, _) in dirs {
            restore_owner(dir, &self.candidates)?;
        }
        Ok(result)
    }
}

/// Gives the files in an old directory to its owner. An unusable one must not end the recovery.
fn restore_owner(dir: &Path, candidates: &[Candidate]) -> Result<(), String> {
    match give_to_owner(dir) {
        Err(error) if candidates.iter().all(|one| one.dir != dir) => {
            tracing::warn!(%error, "files of an unusable directory may have another owner now");
            Ok(())
        }
        result => result,
    }
}

/// `member` is the owner of the control log in `dir`, if that is usable.
fn replicas_in(
    dir: &Path,
    cluster: ClusterId,
    member: Option<NodeId>,
    knobs: &Knobs,
) -> Result<Vec<(GroupId, SurvivingReplica)>, String> {
    let dirs = Dirs::new(dir);
    if !dirs.groups_log.is_dir() {
        return match groups_log::is_used(&dirs) {
            true => Err("the log of its partitions is missing: is groups/ mounted?".to_owned()),
            false => Ok(Vec::new()),
        };
    }
    let opened = Wal::open(&dirs.groups_log, wal_options(knobs));
    let (_, recovered) = opened.map_err(|error| format!("the log of its partitions: {error}"))?;
    let owner = recovered.genesis.filter(|one| one.cluster_id == cluster);
    let owner = owner.filter(|one| member.is_none_or(|member| member == one.node_id));
    let owner = owner.ok_or("the log of its partitions is that of another member or cluster")?;
    let replicas = recovered.groups.into_iter().map(|(group, log)| {
        let mark = log.snapshot.unwrap_or_default();
        let last = log.entries.last().filter(|last| last.index > mark.index);
        let replica = SurvivingReplica {
            member: owner.node_id,
            counts_for_majority: member.is_some(),
            dir: dirs.of_group(group),
            snapshots: dirs.snapshots_of(group),
            last: last.map_or((mark.term, mark.index), |last| (last.term, last.index)),
            entries: log.entries.into_iter().map(from_wal).collect(),
        };
        (group, replica)
    });
    // A member that was added has nothing before its first snapshot.
    Ok(replicas.filter(|(_, one)| one.last.1 > Index(0)).collect())
}

/// Copies the state in `from` to a new store in `dirs`.
fn copy_state(from: &Store, dirs: &Dirs, knobs: &Knobs, now_ms: u64) -> Result<Store, String> {
    let copy = || {
        snapshot::prepare(&dirs.snapshots)?;
        let written = snapshot::write(&dirs.snapshots, CONTROL_GROUP, now_ms, &from.view(), 0)?;
        let file = dirs.root.join(written.file);
        let store = Store::create(&dirs.store, knobs)?;
        snapshot::load(&file, &store)?;
        snapshot::discard(&file)?;
        Ok(store)
    };
    copy().map_err(|error: snapshot::Error| error.to_string())
}

/// The data key in the share of the manager whose data directory is `dir`.
fn own_data_key(
    dir: &Path,
    member: NodeId,
    fleet: &fleet::Fleet,
) -> Result<Option<DataKey>, String> {
    let Some(share) = fleet.keyring.share(member) else {
        return Ok(None);
    };
    let Some(pair) = keyfile::open(dir)? else {
        return Ok(None);
    };
    let clear = pair.open(share, SealContext::Share { node: member.0 });
    Ok(clear.and_then(|clear| DataKey::from_plaintext(&clear)))
}

/// A directory whose log was opened.
struct OpenedLog {
    candidate: Candidate,
    data: MemberData,
    lock: DirLock,
}

/// Opens the data directories of stopped managers of one cluster, as their next start would, and
/// compares their logs. This may repair a store from its log, but loses nothing.
pub fn compare(
    dirs: &[PathBuf],
    knobs: &Knobs,
    journal: &rt::Journal,
) -> Result<RecoverySource, String> {
    // No manager runs that could verify a large store later. A damaged one is rebuilt now.
    let knobs = &Knobs {
        store_verify_first_bytes: u64::MAX,
        ..knobs.clone()
    };
    let mut opened = Vec::new();
    let mut unusable = Vec::new();
    for dir in dirs {
        match open(dir, knobs) {
            Ok(one) => opened.push(one),
            Err(reason) => unusable.push((dir.clone(), reason)),
        }
    }
    if let [first, rest @ ..] = &opened[..] {
        let first = &first.candidate;
        let others = rest.iter().map(|one| &one.candidate);
        check_same_cluster(first, others)?;
    }
    opened.sort_by_key(|one| std::cmp::Reverse(one.candidate.last));
    let (mut best, mut candidates, mut locks) = (None, Vec::new(), Vec::new());
    for one in opened {
        // Also if it is not the best: a log that has lost entries does not count for a majority.
        match recover(&Dirs::new(&one.candidate.dir), knobs, one.data, journal) {
            Ok(data) => {
                locks.push(one.lock);
                best.get_or_insert(data);
                candidates.push(one.candidate);
            }
            Err(error) => unusable.push((one.candidate.dir, error.reason())),
        }
    }
    let mut partitions_only = Vec::new();
    for (dir, why) in &mut unusable {
        let dirs = Dirs::new(dir);
        if dirs.groups_log.is_dir()
            && crate::level::check(&dirs, knobs.feature_level_max).is_ok()
            && let Ok(lock) = lock_dir(dir)
        {
            locks.push(lock);
            partitions_only.push(dir.clone());
            why.push_str(" (only its partitions and key file can be used)");
        }
    }
    // A directory without a log was not opened, and may have the files of other users.
    let has_log = |dir: &&PathBuf| Dirs::new(dir).wal.is_dir() || partitions_only.contains(dir);
    for dir in dirs.iter().filter(has_log) {
        restore_owner(dir, &candidates)?;
    }
    let Some(best) = best else {
        let reasons = unusable.iter();
        let reasons = reasons.map(|(dir, why)| format!("{}: {why}", dir.display()));
        let reasons: Vec<String> = reasons.collect();
        let reasons = reasons.join("; ");
        return Err(format!("no data directory can be used: {reasons}"));
    };
    let voters = voters(&best)?;
    Ok(RecoverySource {
        candidates,
        unusable,
        voters,
        partitions_only,
        best,
        _locks: locks,
    })
}

fn check_same_cluster<'a>(
    first: &Candidate,
    mut others: impl Iterator<Item = &'a Candidate>,
) -> Result<(), String> {
    let Some(other) = others.find(|one| one.cluster != first.cluster) else {
        return Ok(());
    };
    let (one, two) = (first.dir.display(), other.dir.display());
    Err(format!(
        "{one} belongs to cluster {}, and {two} to cluster {}: give only the directories of one cluster",
        first.cluster, other.cluster
    ))
}

/// Opens one directory. An error changes nothing in it.
fn open(dir: &Path, knobs: &Knobs) -> Result<OpenedLog, String> {
    let dirs = Dirs::new(dir);
    if !dirs.wal.is_dir() {
        return Err("it has no log: it is not the data directory of a manager".to_owned());
    }
    let lock = lock_dir(dir)?;
    crate::level::check(&dirs, knobs.feature_level_max)?;
    let identity = crate::datadir::read_identity_file(&dirs)?;
    let (wal, recovered) = match Wal::open(&dirs.wal, wal_options(knobs)) {
        Ok(opened) => opened,
        Err(wal::Error::Damaged(damaged)) => {
            return Err(format!("its log is damaged: {}", damaged.damage));
        }
        Err(error) => return Err(error.to_string()),
    };
    let genesis = crate::startup::checked_genesis(&dirs, &recovered)?
        .ok_or("its log is empty: it has never belonged to a member")?;
    if is_log_unusable(&dirs, identity.as_ref(), genesis.incarnation)? {
        return Err("its log lacks entries that it had acknowledged".to_owned());
    }
    let group = recovered.groups.get(&CONTROL_GROUP);
    let mark = group.and_then(|group| group.snapshot).unwrap_or_default();
    let last = group.and_then(|group| group.entries.last());
    let last = last.map_or((mark.term, mark.index), |entry| (entry.term, entry.index));
    let committed = group.and_then(|group| group.hard_state.as_ref());
    Ok(OpenedLog {
        candidate: Candidate {
            dir: dir.to_owned(),
            cluster: genesis.cluster_id,
            member: genesis.node_id,
            last: last.max((mark.term, mark.index)),
            committed: committed.map_or(mark.index, |state| state.commit.max(mark.index)),
        },
        data: MemberData {
            wal,
            recovered,
            genesis,
        },
        lock,
    })
}

/// The entries after the state, committed or not.
fn entries(data: &RecoveredData) -> impl Iterator<Item = Result<&Entry, String>> {
    let last = data.log.last().0.0;
    (data.applied.0 + 1..=last).map(move |index| {
        let entry = data.log.entry(Index(index));
        entry.ok_or_else(|| format!("entry {index} is missing in the log"))
    })
}

/// The voters after the last entry.
fn voters(data: &RecoveredData) -> Result<Vec<NodeId>, String> {
    let meta = state::meta(&data.store).map_err(|error| error.to_string())?;
    let mut conf = meta.map(|meta| meta.conf).unwrap_or_default();
    for entry in entries(data) {
        change_conf(&mut conf, entry?)?;
    }
    Ok(conf.voters.into_iter().map(NodeId).collect())
}

/// Applies all entries of the log to `store`, which has the state of `data`.
fn apply_log(data: &RecoveredData, store: &Store, level_max: u32) -> Result<(), String> {
    let entries = entries(data).collect::<Result<Vec<&Entry>, String>>()?;
    let mut replay = Replay::new(store, level_max, RestoreEnd::default())?;
    replay.apply(entries.into_iter())
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::Incarnation;
    use wal::{Genesis, Record, SnapshotMark};

    #[test]
    fn replicas_survive_if_the_log_is_that_of_the_member_and_has_something_of_them() {
        let (home, knobs) = (tempfile::tempdir().unwrap(), Knobs::default());
        let found = |cluster, member| {
            let replicas = replicas_in(
                home.path(),
                ClusterId(cluster),
                Some(NodeId(member)),
                &knobs,
            );
            let replicas = replicas.ok()?.into_iter();
            let summary = replicas.map(|(group, one)| (group.0, one.last.1.0, one.entries.len()));
            Some(Vec::from_iter(summary))
        };
        let dirs = Dirs::new(home.path());
        assert_eq!(found(7, 2), Some(Vec::new()));
        base::files::replace(&dirs.groups_log_owner, &home.path().join("new"), b"1").unwrap();
        assert_eq!(found(7, 2), None, "its volume is not mounted");
        assert!(!dirs.groups_log.exists());

        let mark = |group, index| Record::SnapshotMark {
            group: GroupId(group),
            mark: SnapshotMark {
                index: Index(index),
                term: Term(1),
            },
        };
        let records = [
            Record::Genesis(Genesis {
                cluster_id: ClusterId(7),
                node_id: NodeId(2),
                incarnation: Incarnation(1),
                extra: bytes::Bytes::new(),
            }),
            mark(1, 1),
            Record::Entries {
                group: GroupId(1),
                entries: vec![wal::Entry {
                    index: Index(2),
                    term: Term(1),
                    ..wal::Entry::default()
                }],
            },
            mark(2, 30),
            // A member that was added, before its first snapshot.
            Record::HardState {
                group: GroupId(3),
                state: wal::HardState::default(),
            },
        ];
        crate::datadir::create_dir_durably(&dirs.groups).unwrap();
        let (mut log, _) = Wal::open(&dirs.groups_log, wal_options(&knobs)).unwrap();
        log.append_and_sync(&records).unwrap();
        drop(log);
        assert_eq!(found(7, 2), Some(vec![(1, 2, 1), (2, 30, 0)]));
        assert_eq!((found(7, 3), found(8, 2)), (None, None));
    }
}
