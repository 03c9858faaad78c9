//! Forced recovery: chooses the best of several data directories, and creates a cluster from it.
//!
//! A committed entry is on a majority of the voters. So the best log of a majority has everything
//! that was acknowledged; the best log of fewer may lack entries. Logs are compared as Raft does
//! it: by the last entry's term, then by its index. Time stamps of files say nothing.
//!
//! Without a majority, only the entries that the best log knows to be committed are certain. The
//! missing voters may have elected another leader, and committed other entries in place of the
//! later ones. Then a directory with a corrupt log can be the best one, too (`source`).

use super::source::{Source, salvage};
use super::{
    NewCluster, Unfinished, begin, check_level, check_replayable, chown_to_dir_owner, claim,
};
use backup::restored::{Candidate, Comparison, PossibleLoss};
use base::knobs::Knobs;
use base::types::{CONTROL_GROUP, ClusterId, GroupId, Index, NodeId};
use control::startup::{MemberData, recover};
use host::datadir::RECOVERY_FILE;
use host::datadir::{DirLock, Dirs, MemberRef, former_data, lock_dir, read_identity_file};
use host::groups::log as groups_log;
use host::groups::restore::SurvivingReplica;
use host::log_writer::{from_wal, wal_options};
use rand_core::Rng;
use secrets::keyfile;
use secrets::seal::{DataKey, SealContext};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use store::Store;
use wal::Wal;

/// The data directories of a cluster, compared.
pub struct RecoverySource {
    /// Usable directories, the best one first.
    pub candidates: Vec<Candidate>,
    /// Directories that cannot be used, with the reason.
    pub unusable: Vec<(PathBuf, String)>,
    /// Voters in the best log.
    pub voters: Vec<NodeId>,
    /// Directories without an intact control log. Their log of partitions may be intact.
    damaged: Vec<Dirs>,
    /// The opened data of the best directory.
    best: Source,
    /// Locks on all directories.
    _locks: Vec<DirLock>,
}

impl RecoverySource {
    /// Whether the usable directories are those of a majority: then no acknowledged write is lost.
    pub fn is_majority(&self) -> bool {
        is_majority(&self.candidates, &self.voters)
    }

    /// What may be lost of the control group; none with a majority.
    pub fn possible_loss(&self) -> Option<PossibleLoss> {
        if self.is_majority() {
            return None;
        }
        let best = &self.candidates[0];
        Some(PossibleLoss {
            after: best.committed,
            after_ms: self.best.committed_ms,
            uncertain_entries: best.last.1.0.saturating_sub(best.committed.0),
        })
    }

    pub(crate) fn comparison(&self) -> Comparison {
        Comparison {
            candidates: self.candidates.clone(),
            unusable: self.unusable.clone(),
            voters: self.voters.clone(),
            possible_loss: self.possible_loss(),
        }
    }

    /// Begins a cluster from the best directory, which stays as it is. Uses the data key of any
    /// of the managers.
    pub fn begin<R: Rng>(&self, mut new: NewCluster<'_, R>) -> Result<Unfinished, String> {
        let what = "the recovered state";
        check_replayable(what, self.best.level(), new.knobs)?;
        let dirs = Dirs::new(&new.config.data_dir);
        let lock = claim(&dirs)?;
        // The log is applied to a copy: the old manager must not find entries in its store that
        // another leader may still replace.
        let store = self.best.copy_state(&dirs, new.knobs, new.now_ms);
        let store = store.map_err(|error| error.to_string())?;
        let applied = self.best.apply_entries(&store, new.knobs.feature_level_max);
        let applied = applied.and_then(|()| check_level(what, &store, new.knobs));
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
        begin(dirs, lock, store, new, Some(message))
    }

    /// The data key of any directory. An unreadable key file matters only if no other one has it.
    fn find_data_key(&self, store: &Store) -> Result<Option<DataKey>, String> {
        let cluster = state::ClusterState::load(store).map_err(|error| error.to_string())?;
        let mut failure = None;
        for candidate in &self.candidates {
            match own_data_key(&candidate.dir, candidate.member, &cluster) {
                Ok(None) => {}
                Err(error) => failure = Some(error),
                found => return found,
            }
        }
        // The member of such a directory is not known.
        let unusable = self.unusable.iter().map(|(dir, _)| dir);
        let found = unusable.chain([&self.candidates[0].dir]).find_map(|dir| {
            let mut members = cluster.access.keyring.managers.keys();
            members.find_map(|member| own_data_key(dir, *member, &cluster).ok()?)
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
            .map(|candidate| match candidate.damage {
                None => format!("{} (member {})", candidate.dir.display(), candidate.member),
                Some(_) => format!("{} (without an intact log)", candidate.dir.display()),
            })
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
        let intact = self
            .candidates
            .iter()
            .filter(|candidate| candidate.damage.is_none());
        let intact = intact.map(|candidate| (Dirs::new(&candidate.dir), Some(candidate.member)));
        let damaged = self.damaged.iter().filter(|dirs| dirs.groups_log.is_dir());
        let all = intact.chain(damaged.map(|dirs| (dirs.clone(), None)));
        for (dirs, member) in all.clone() {
            match replicas_in(&dirs, self.candidates[0].cluster, member, knobs) {
                Ok(replicas) => replicas.into_iter().for_each(|(group, replica)| {
                    groups.entry(group).or_default().push(replica);
                }),
                Err(why) => unusable.push(format!("{}: {why}", dirs.root.display())),
            }
        }
        let result = read(&groups);
        for (dirs, _) in all {
            restore_owner(&dirs.root, &self.candidates)?;
        }
        Ok(result)
    }
}

/// Whether `candidates` have the intact logs of a majority of `voters`, and no better data.
fn is_majority(candidates: &[Candidate], voters: &[NodeId]) -> bool {
    let present = voters.iter();
    let present = present.filter(|id| candidates.iter().any(|candidate| candidate.member == **id));
    present.count() > voters.len() / 2
        && candidates
            .iter()
            .all(|candidate| candidate.damage.is_none())
}

/// Gives the files in an old directory to its owner. A corrupt one must not end the recovery.
fn restore_owner(dir: &Path, candidates: &[Candidate]) -> Result<(), String> {
    match chown_to_dir_owner(dir) {
        Err(error)
            if candidates
                .iter()
                .all(|candidate| candidate.dir != dir || candidate.damage.is_some()) =>
        {
            tracing::warn!(%error, "files of a corrupt directory may have another owner now");
            Ok(())
        }
        result => result,
    }
}

/// `member` is the owner of the control log in `dirs`, if that is usable.
fn replicas_in(
    dirs: &Dirs,
    cluster: ClusterId,
    member: Option<NodeId>,
    knobs: &Knobs,
) -> Result<Vec<(GroupId, SurvivingReplica)>, String> {
    if !dirs.groups_log.is_dir() {
        return if groups_log::is_used(dirs) {
            Err("the log of its partitions is missing: is groups/ mounted?".to_owned())
        } else {
            Ok(Vec::new())
        };
    }
    let opened = Wal::open(&dirs.groups_log, wal_options(knobs));
    let (_, recovered) = opened.map_err(|error| format!("the log of its partitions: {error}"))?;
    let owner = recovered
        .genesis
        .filter(|genesis| genesis.cluster_id == cluster);
    let owner = owner.filter(|genesis| member.is_none_or(|member| member == genesis.node_id));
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
    Ok(replicas
        .filter(|(_, replica)| replica.last.1 > Index(0))
        .collect())
}

/// The data key in the share of the manager whose data directory is `dir`.
fn own_data_key(
    dir: &Path,
    member: NodeId,
    cluster: &state::ClusterState,
) -> Result<Option<DataKey>, String> {
    let Some(share) = cluster.access.keyring.share(member) else {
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
    // No manager runs that could verify a large store later. A corrupt one is rebuilt now.
    let knobs = &Knobs {
        store_verify_first_bytes: u64::MAX,
        ..knobs.clone()
    };
    let mut opened = Vec::new();
    let mut unusable = Vec::new();
    for dir in dirs {
        match open(dir, knobs) {
            Ok(directory) => opened.push(directory),
            Err(reason) => unusable.push((dir.clone(), reason)),
        }
    }
    if let [first, rest @ ..] = &opened[..] {
        let first = &first.candidate;
        let others = rest.iter().map(|directory| &directory.candidate);
        check_same_cluster(first, others)?;
    }
    opened.sort_by_key(|directory| std::cmp::Reverse(directory.candidate.last));
    let (mut best, mut candidates, mut locks) = (None, Vec::new(), Vec::new());
    for directory in opened {
        // Also if it is not the best: a log that has lost entries does not count for a majority.
        let data = recover(
            &Dirs::new(&directory.candidate.dir),
            knobs,
            directory.data,
            journal,
        );
        let checked = data.map_err(|error| error.reason()).and_then(|data| {
            if best.is_none() {
                best = Some(Source::of_member(data, directory.candidate.committed)?);
            }
            Ok(())
        });
        match checked {
            Ok(()) => {
                locks.push(directory.lock);
                candidates.push(directory.candidate);
            }
            Err(why) => unusable.push((directory.candidate.dir, why)),
        }
    }
    let mut damaged = Vec::new();
    for (dir, _) in &unusable {
        if let Some((directory, lock)) = open_corrupt(dir, knobs) {
            damaged.push(directory);
            locks.push(lock);
        }
    }
    let voters = best.as_ref().map_or(Ok(Vec::new()), Source::voters)?;
    let salvaged = best_corrupt(
        &damaged,
        candidates.first(),
        is_majority(&candidates, &voters),
        &mut unusable,
        knobs,
    );
    let damaged: Vec<Dirs> = damaged
        .into_iter()
        .map(|directory| directory.dirs)
        .collect();
    for dir in dirs.iter().filter(|dir| is_of_manager(&Dirs::new(dir))) {
        restore_owner(dir, &candidates)?;
    }
    if let Some((candidate, source)) = salvaged? {
        unusable.retain(|(dir, _)| *dir != candidate.dir);
        candidates.insert(0, candidate);
        best = Some(source);
    }
    let Some(best) = best else {
        let reasons = unusable.iter();
        let reasons = reasons.map(|(dir, why)| format!("{}: {why}", dir.display()));
        let reasons: Vec<String> = reasons.collect();
        let reasons = reasons.join("; ");
        return Err(format!("no data directory can be used: {reasons}"));
    };
    for (dir, why) in &mut unusable {
        let has_partitions = |dirs: &Dirs| dirs.root == *dir && dirs.groups_log.is_dir();
        if damaged.iter().any(has_partitions) {
            why.push_str(" (only its partitions and key file can be used)");
        }
    }
    Ok(RecoverySource {
        candidates,
        unusable,
        voters: best.voters()?,
        damaged,
        best,
        _locks: locks,
    })
}

/// A manager's directory without an intact control log.
struct CorruptDir {
    /// Where its data is. A manager that has started with the corruption has moved it aside.
    dirs: Dirs,
    member: Option<MemberRef>,
}

/// Whether a manager has used this directory. Any other one may have the files of other users, and
/// must stay as it is.
fn is_of_manager(dirs: &Dirs) -> bool {
    let has_remains = dirs.snapshots.is_dir() && (dirs.identity.is_file() || dirs.store.is_dir());
    has_remains || dirs.wal.is_dir() || dirs.groups_log.is_dir()
}

/// Locks `dir`, unless it is in use, of another version, or not a manager's.
fn open_corrupt(dir: &Path, knobs: &Knobs) -> Option<(CorruptDir, DirLock)> {
    let mut dirs = Dirs::new(dir);
    if !is_of_manager(&dirs) {
        return None;
    }
    host::datadir::level::check(&dirs, knobs.feature_level_max).ok()?;
    let lock = lock_dir(dir).ok()?;
    let identity = read_identity_file(&dirs).ok()?;
    if let Some(incarnation) = identity.as_ref().and_then(|file| file.unused_incarnation()) {
        dirs = former_data(&dirs, incarnation);
    }
    let member = identity.and_then(|file| file.member());
    Some((CorruptDir { dirs, member }, lock))
}

/// The best of `damaged`, if it is better than the best `intact` log. Adds to the reasons in
/// `unusable` what each one has.
fn best_corrupt(
    damaged: &[CorruptDir],
    intact: Option<&Candidate>,
    is_majority: bool,
    unusable: &mut [(PathBuf, String)],
    knobs: &Knobs,
) -> Result<Option<(Candidate, Source)>, String> {
    let mut salvaged = Vec::new();
    for (dir, why) in unusable {
        let Some(directory) = damaged.iter().find(|directory| directory.dirs.root == *dir) else {
            continue;
        };
        let found = match salvage(&directory.dirs, directory.member, knobs) {
            Ok(found) => found,
            Err(error) => {
                let advice = "if it has a directory damaged-*, pass that one, too";
                *why = format!("{why}; {error}; {advice}");
                continue;
            }
        };
        let candidate = Candidate {
            dir: dir.clone(),
            cluster: found.source.cluster(),
            member: found.member,
            last: found.source.last(),
            committed: found.committed,
            damage: Some(why.clone()),
        };
        *why = format!("{why}; its data ends with entry {}", candidate.last.1);
        salvaged.push((candidate, found.source));
    }
    // The one that is most likely to show that the intact logs are older copies comes first.
    salvaged.sort_by_key(|(candidate, _)| std::cmp::Reverse((candidate.committed, candidate.last)));
    let mut best: Option<(Candidate, Source)> = None;
    for (candidate, source) in salvaged {
        let other = best.as_ref().map(|(other, _)| other).or(intact);
        check_same_cluster(&candidate, other.into_iter())?;
        let committed_term = source.term_at(candidate.committed);
        let is_better = |other: &Candidate| {
            // A majority that lacks a committed entry consists of older copies.
            let is_outdated = candidate.committed > other.last.1 || committed_term > other.last.0;
            let is_complete = is_majority && other.damage.is_none();
            let is_newer = candidate.last > other.last && other.committed <= candidate.last.1;
            is_outdated || (is_newer && !is_complete)
        };
        if other.is_none_or(is_better) {
            best = Some((candidate, source));
        }
    }
    Ok(best)
}

fn check_same_cluster<'a>(
    first: &Candidate,
    mut others: impl Iterator<Item = &'a Candidate>,
) -> Result<(), String> {
    let Some(other) = others.find(|candidate| candidate.cluster != first.cluster) else {
        return Ok(());
    };
    let (first_dir, two) = (first.dir.display(), other.dir.display());
    Err(format!(
        "{first_dir} belongs to cluster {}, and {two} to cluster {}: pass only the directories of \
         one cluster",
        first.cluster, other.cluster
    ))
}

/// Opens one directory. An error changes nothing in it.
fn open(dir: &Path, knobs: &Knobs) -> Result<OpenedLog, String> {
    let dirs = Dirs::new(dir);
    if !is_of_manager(&dirs) {
        return Err("it has no log: it is not the data directory of a manager".to_owned());
    }
    let lock = lock_dir(dir)?;
    host::datadir::level::check(&dirs, knobs.feature_level_max)?;
    // A log that was moved aside may be well-formed, but lack acknowledged entries. The file that
    // records this stays behind.
    let identity = read_identity_file(&dirs)?
        .ok_or("it has no identity.json, so its log may be missing acknowledged entries")?;
    let no_log = identity
        .lost()
        .unwrap_or("its log is missing or empty")
        .to_owned();
    if !dirs.wal.is_dir() {
        return Err(no_log);
    }
    let (wal, recovered) = match Wal::open(&dirs.wal, wal_options(knobs)) {
        Ok(opened) => opened,
        Err(wal::Error::Corrupt(damaged)) => {
            return Err(format!("its log is corrupt: {}", damaged.damage));
        }
        Err(error) => return Err(error.to_string()),
    };
    let genesis = control::startup::checked_genesis(&dirs, &recovered)?.ok_or(no_log)?;
    if identity.unusable_log == Some(genesis.incarnation) {
        return Err("its log is missing entries that it had acknowledged".to_owned());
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
            damage: None,
        },
        data: MemberData {
            wal,
            recovered,
            genesis,
        },
        lock,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{Incarnation, Term};
    use wal::{Genesis, Record, SnapshotMark};

    #[test]
    fn replicas_survive_if_the_log_is_that_of_the_member_and_has_something_of_them() {
        let (home, knobs) = (tempfile::tempdir().unwrap(), Knobs::default());
        let found = |cluster, member| {
            let replicas = replicas_in(
                &Dirs::new(home.path()),
                ClusterId(cluster),
                Some(NodeId(member)),
                &knobs,
            );
            let replicas = replicas.ok()?.into_iter();
            let summary =
                replicas.map(|(group, replica)| (group.0, replica.last.1.0, replica.entries.len()));
            Some(Vec::from_iter(summary))
        };
        let dirs = Dirs::new(home.path());
        assert_eq!(found(7, 2), Some(Vec::new()));
        let mut file = host::datadir::IdentityFile::fresh("n1", base::types::Incarnation(1));
        file.groups_logs.push(file.incarnation);
        host::datadir::write_identity_file(&dirs, &file).unwrap();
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
        host::datadir::create_dir_durably(&dirs.groups).unwrap();
        let (mut log, _) = Wal::open(&dirs.groups_log, wal_options(&knobs)).unwrap();
        log.append_and_sync(&records).unwrap();
        drop(log);
        assert_eq!(found(7, 2), Some(vec![(1, 2, 1), (2, 30, 0)]));
        assert_eq!((found(7, 3), found(8, 2)), (None, None));
    }
}
