//! What a forced recovery continues from: a state, and the entries after it.
//!
//! An intact log gives both. Without one, [`salvage`] takes the newest intact store or snapshot.
//! Those hold only committed entries. It adds the log up to its first corruption, which is the log
//! that this member had at an earlier time.

use super::replay::{Replay, change_conf};
use backup::fetched::Until;
use backup::log::time_of;
use base::knobs::Knobs;
use base::types::{CONTROL_GROUP, ClusterId, Index, NodeId, Term};
use control::startup::RecoveredData;
use host::datadir::{Dirs, MemberRef};
use host::log_writer::{from_wal, wal_options};
use host::recovered_log::{continues_snapshot, term_at};
use raft::eraftpb::{ConfState, Entry};
use std::path::PathBuf;
use store::{Store, snapshot};
use wal::{GroupLog, Wal};

/// A state, and the entries after it, committed or not.
pub(super) struct Source {
    state: State,
    entries: Vec<Entry>,
    /// Time of the last command that is known to be committed, milliseconds since the Unix epoch;
    /// zero if unknown.
    pub(super) committed_ms: u64,
}

/// What is intact in a directory without a usable log.
pub(super) struct Salvaged {
    pub(super) source: Source,
    /// Zero if no intact file names the member.
    pub(super) member: NodeId,
    /// Last entry that is known to be committed.
    pub(super) committed: Index,
}

struct State {
    files: StateFiles,
    cluster: ClusterId,
    /// Last entry in the state.
    applied: (Index, Term),
    conf: ConfState,
    level: u32,
}

enum StateFiles {
    Store(Store),
    Snapshot(PathBuf),
}

impl Source {
    /// The data of a member whose log is intact, and committed up to `committed`.
    pub(super) fn of_member(data: RecoveredData, committed: Index) -> Result<Self, String> {
        let entries = (data.applied.0 + 1..=data.log.last().0.0).map(|index| {
            let entry = data.log.entry(Index(index)).cloned();
            entry.ok_or_else(|| format!("entry {index} is missing in the log"))
        });
        let earlier = (1..=committed.0).rev();
        let earlier = earlier.map_while(|index| data.log.entry(Index(index)));
        Ok(Source {
            entries: entries.collect::<Result<_, _>>()?,
            committed_ms: first_time(earlier),
            state: State::of_store(data.store)?,
        })
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.state.cluster
    }

    /// Feature level of the state.
    pub(super) fn level(&self) -> u32 {
        self.state.level
    }

    /// Term and index of the last entry.
    pub(super) fn last(&self) -> (Term, Index) {
        let ((index, term), last) = (self.state.applied, self.entries.last());
        last.map_or((term, index), |last| (Term(last.term), Index(last.index)))
    }

    /// Term of the entry at `index`, which is the last one of the state or a later one.
    pub(super) fn term_at(&self, index: Index) -> Term {
        let entry = self.entries.iter().find(|entry| entry.index == index.0);
        entry.map_or(self.state.applied.1, |entry| Term(entry.term))
    }

    /// The voters after the last entry.
    pub(super) fn voters(&self) -> Result<Vec<NodeId>, String> {
        let mut conf = self.state.conf.clone();
        for entry in &self.entries {
            change_conf(&mut conf, entry)?;
        }
        Ok(conf.voters.into_iter().map(NodeId).collect())
    }

    /// Copies the state to a new store in `dirs`.
    pub(super) fn copy_state(
        &self,
        dirs: &Dirs,
        knobs: &Knobs,
        now_ms: u64,
    ) -> Result<Store, snapshot::Error> {
        let load = |file: &PathBuf| {
            let store = Store::create(&dirs.store, knobs)?;
            snapshot::load(file, &store).map(|_| store)
        };
        let view = match &self.state.files {
            StateFiles::Snapshot(file) => return load(file),
            StateFiles::Store(store) => store.view(),
        };
        snapshot::prepare(&dirs.snapshots)?;
        let written = snapshot::write(&dirs.snapshots, CONTROL_GROUP, now_ms, &view, 0)?;
        let file = dirs.root.join(written.file);
        let store = load(&file)?;
        snapshot::discard(&file)?;
        Ok(store)
    }

    /// Applies all entries to `store`, which is a copy of the state.
    pub(super) fn apply_entries(&self, store: &Store, level_max: u32) -> Result<(), String> {
        Replay::new(store, level_max, Until::default())?.apply(self.entries.iter())
    }
}

/// Reads what is intact in `dirs`, which belonged to `member` if that is known. Fails with the
/// reason if there is no state.
pub(super) fn salvage(
    dirs: &Dirs,
    member: Option<MemberRef>,
    knobs: &Knobs,
) -> Result<Salvaged, String> {
    let (owner, log) = readable_log(dirs, knobs);
    let member = owner.or(member);
    let state = newest_state(dirs, member.map(|member| member.cluster), knobs)?;
    let (applied, term) = state.applied;
    let continues = term_at(&log, applied) == Some(term) || continues_snapshot(&log, applied, term);
    let log = if continues { log } else { GroupLog::default() };
    let mut earlier: Vec<Entry> = log.entries.into_iter().map(from_wal).collect();
    let mut entries = earlier.split_off(earlier.partition_point(|entry| entry.index <= applied.0));
    if entries
        .first()
        .is_some_and(|entry| entry.index > applied.0 + 1)
    {
        entries.clear();
    }
    let commit = log.hard_state.unwrap_or_default().commit;
    let certain = entries.partition_point(|entry| entry.index <= commit.0);
    let committed_ms = first_time(earlier.iter().chain(&entries[..certain]).rev());
    Ok(Salvaged {
        source: Source {
            state,
            entries,
            committed_ms,
        },
        member: member.map_or(NodeId(0), |member| member.id),
        committed: Index(applied.0 + certain as u64),
    })
}

/// The owner of the log, and its entries up to the first corruption.
fn readable_log(dirs: &Dirs, knobs: &Knobs) -> (Option<MemberRef>, GroupLog) {
    let opened = dirs.wal.is_dir();
    let (owner, log) = match opened.then(|| Wal::open(&dirs.wal, wal_options(knobs))) {
        Some(Ok((_, mut found))) => (found.genesis, found.groups.remove(&CONTROL_GROUP)),
        Some(Err(wal::Error::Corrupt(found))) => {
            let log = found.groups_before_corruption().get(&CONTROL_GROUP);
            (found.genesis().cloned(), log.cloned())
        }
        Some(Err(error)) => {
            tracing::warn!(dir = %dirs.wal.display(), %error, "cannot read this log");
            (None, None)
        }
        None => (None, None),
    };
    (owner.as_ref().map(Into::into), log.unwrap_or_default())
}

/// The store, or a newer snapshot. Both are verified. Those that are corrupt or of another cluster
/// are skipped. Any other error is returned, because the newest state may be intact.
fn newest_state(dirs: &Dirs, cluster: Option<ClusterId>, knobs: &Knobs) -> Result<State, String> {
    let stored = match Store::open(&dirs.store, knobs) {
        Ok(store) => State::of_store(store).and_then(|state| {
            if cluster.is_none_or(|cluster| cluster == state.cluster) {
                Ok(state)
            } else {
                Err("the store belongs to another cluster".to_owned())
            }
        }),
        Err(error @ store::Error::Unusable { .. }) => Err(error.to_string()),
        Err(error) => return Err(error.to_string()),
    };
    let cluster = stored.as_ref().map(|state| state.cluster).ok().or(cluster);
    let applied = stored.as_ref().map_or(Index(0), |state| state.applied.0);
    let files = if dirs.snapshots.is_dir() {
        snapshot::list(&dirs.snapshots).map_err(|error| error.to_string())?
    } else {
        Vec::new()
    };
    for file in files {
        let is_wanted = |meta: &snapshot::Meta| {
            meta.index > applied && cluster.is_none_or(|cluster| cluster == meta.cluster_id)
        };
        let verified = match file.meta {
            Ok(meta) if !is_wanted(&meta) => continue,
            found => found.and_then(|_| snapshot::verify(&file.path)),
        };
        match verified {
            Ok(meta) => return Ok(State::of_snapshot(file.path, meta)),
            Err(error) if error.is_file_corrupt() => tracing::warn!(%error, "skipping a snapshot"),
            Err(error) => return Err(error.to_string()),
        }
    }
    stored.map_err(|why| format!("it has no intact snapshot, and {why}"))
}

impl State {
    fn of_snapshot(file: PathBuf, meta: snapshot::Meta) -> Self {
        State {
            files: StateFiles::Snapshot(file),
            cluster: meta.cluster_id,
            applied: (meta.index, meta.term),
            conf: meta.conf,
            level: meta.feature_level,
        }
    }

    fn of_store(store: Store) -> Result<Self, String> {
        let to_text = |error: base::view::Error| error.to_string();
        let meta = state::meta(&store).map_err(to_text)?;
        let meta = meta.ok_or("it has no state yet")?;
        let applied = base::view::applied(&store)
            .map_err(to_text)?
            .unwrap_or_default();
        Ok(State {
            files: StateFiles::Store(store),
            cluster: ClusterId(meta.cluster_id),
            applied: (Index(applied.index), Term(applied.term)),
            level: meta.level(),
            conf: meta.conf,
        })
    }
}

/// The time of the first command in `entries`; zero if there is none.
fn first_time<'a>(entries: impl Iterator<Item = &'a Entry>) -> u64 {
    entries.map(time_of).find(|ms| *ms != 0).unwrap_or(0)
}
