//! Reads the directory of a stopped storage process, or a `damaged-N` in it. All functions block on
//! the disk.

use crate::directory;
use base::knobs::Knobs;
use base::types::GroupId;
pub use block_store::Recovered;
use block_store::StoredReplica;
use host::BOOTSTRAP_POSITION;
use host::datadir::{self, Dirs};
use host::log_writer::wal_options;
use std::collections::BTreeMap;
use std::path::Path;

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
    let (_lock, dirs) = (datadir::lock_dir(dir)?, dirs_of(dir));
    let unusable = |why: &str| {
        let log = dirs.groups_log.display();
        format!("cannot use the log in {log}: {why}; use the replica on another machine")
    };
    if datadir::entry_names(&dirs.groups_log)?.is_empty() {
        return Err(unusable("it is missing"));
    }
    let opened = wal::Wal::open(&dirs.groups_log, wal_options(&Knobs::default()));
    let (logs, is_log_corrupt) = match &opened {
        Ok((_, stored)) => (&stored.groups, false),
        Err(wal::Error::Corrupt(damaged)) => (damaged.groups_before_corruption(), true),
        Err(error) => return Err(unusable(&error.to_string())),
    };
    let log = logs.get(&group);
    let replica = StoredReplica {
        group,
        group_dir: &dirs.of_group(group),
        snapshots_dir: &dirs.snapshots_of(group),
        log: log.ok_or_else(|| unusable("it has no entry of this volume"))?,
        first: BOOTSTRAP_POSITION.0,
    };
    Ok((block_store::recover(&replica, out)?, is_log_corrupt))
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
