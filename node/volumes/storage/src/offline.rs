//! Reads the directory of a stopped storage process, or a `damaged-N` in it. All functions block on
//! the disk.

use crate::directory;
use base::knobs::Knobs;
use base::types::{GroupId, Index, NodeId};
use block::Lineage;
pub use block_store::Recovered;
use block_store::StoredReplica;
use host::BOOTSTRAP_POSITION;
use host::datadir::{self, Dirs, conflict};
use host::log_writer::wal_options;
use raft::eraftpb::ConfState;
use std::collections::BTreeMap;
use std::path::Path;
use wal::GroupLog;

/// The replicas in `dir`, with the names of their volumes. A name is empty if it is not known.
pub fn list(dir: &Path) -> Result<BTreeMap<GroupId, String>, String> {
    let dirs = dirs_of(dir);
    let groups = directory::load(&dirs.groups)
        .unwrap_or_default()
        .desired
        .groups;
    let names = datadir::entry_names(&dirs.groups)?;
    let ids = names.iter().filter_map(|name| name.parse::<u64>().ok());
    let mut found: BTreeMap<_, _> = ids.map(|id| (GroupId(id), String::new())).collect();
    for group in groups {
        if let Some(name) = found.get_mut(&group.id) {
            *name = group.volume;
        }
    }
    Ok(found)
}

/// Writes the volume of `group` to the new file `out`. Like a start, it cuts off a torn log tail.
/// Also returns whether the log is corrupt: the image then lacks the entries after that place.
pub fn recover(dir: &Path, group: GroupId, out: &Path) -> Result<(Recovered, bool), String> {
    let _lock = datadir::lock_dir(dir)?;
    let stored = Stored::open(dir, group)?;
    if stored.log.is_none() {
        return Err(stored.unusable("it is missing, or has no entry of this volume"));
    }
    let recovered = stored.with_replica(|replica| block_store::recover(replica, out))?;
    Ok((recovered, stored.is_log_corrupt))
}

/// Identifies the writes of a replica that may have been acknowledged. Empty if it is unusable.
pub(crate) fn summary(dir: &Path, group: GroupId) -> Result<Lineage, String> {
    let stored = Stored::open(dir, group)?;
    let has_conflict = conflict::is_marked(&stored.dirs.groups_log);
    let has_conflict = has_conflict.map_err(|error| stored.unusable(&error.to_string()))?;

    let summary = stored.with_replica(|replica| {
        // The last entries may be committed although this log does not say so. Usually the other
        // replicas know better, but not after a conflict.
        let commit = replica.log.hard_state.unwrap_or_default().commit;
        let last = if has_conflict {
            Index(u64::MAX)
        } else {
            commit
        };
        block_store::stored_summary(replica, last)
    });
    Ok(summary?.unwrap_or_default())
}

/// Makes a replica that of the new group `new`, whose only voter is `node`.
pub(crate) fn split_off(
    dir: &Path,
    group: GroupId,
    new: GroupId,
    node: NodeId,
) -> Result<(), String> {
    let first = (
        BOOTSTRAP_POSITION,
        ConfState::from((vec![node.0], Vec::new())),
    );
    Stored::open(dir, group)?.with_replica(|replica| block_store::split_off(replica, new, first))
}

/// A replica with what can be read of its log.
struct Stored {
    dirs: Dirs,
    group: GroupId,
    log: Option<GroupLog>,
    is_log_corrupt: bool,
}

impl Stored {
    fn open(dir: &Path, group: GroupId) -> Result<Self, String> {
        let mut stored = Stored {
            dirs: dirs_of(dir),
            group,
            log: None,
            is_log_corrupt: false,
        };

        // A log that has lost or conflicting entries was renamed before its directory was.
        let names = datadir::entry_names(&stored.dirs.groups)?;
        let mut logs = names.iter().filter(|name| name.starts_with("log"));
        let Some(name) = logs.next() else {
            return Ok(stored);
        };
        stored.dirs.groups_log = stored.dirs.groups.join(name);
        if datadir::entry_names(&stored.dirs.groups_log)?.is_empty() {
            return Ok(stored);
        }

        match wal::Wal::open(&stored.dirs.groups_log, wal_options(&Knobs::default())) {
            Ok((_, mut recovered)) => stored.log = recovered.groups.remove(&group),
            Err(wal::Error::Corrupt(damaged)) => {
                stored.log = damaged.groups_before_corruption().get(&group).cloned();
                stored.is_log_corrupt = true;
            }
            Err(error) => return Err(stored.unusable(&error.to_string())),
        }
        Ok(stored)
    }

    fn with_replica<T>(&self, work: impl FnOnce(&StoredReplica<'_>) -> T) -> T {
        work(&StoredReplica {
            group: self.group,
            group_dir: &self.dirs.of_group(self.group),
            snapshots_dir: &self.dirs.snapshots_of(self.group),
            log: self.log.as_ref().unwrap_or(&GroupLog::default()),
            first: BOOTSTRAP_POSITION.0,
        })
    }

    fn unusable(&self, why: &str) -> String {
        let log = self.dirs.groups_log.display();
        format!("cannot use the log in {log}: {why}; use the replica on another machine")
    }
}

/// Whether `dir` has replicas whose log was lost.
pub fn has_quarantined_replicas(dir: &Path) -> bool {
    let name = dir.file_name().unwrap_or_default();
    name.to_string_lossy()
        .starts_with(directory::CORRUPT_PREFIX)
}

fn dirs_of(dir: &Path) -> Dirs {
    let mut dirs = Dirs::new(dir);
    if has_quarantined_replicas(dir) {
        (dirs.groups, dirs.groups_log) = (dir.to_owned(), dir.join("log"));
    }
    dirs
}
