//! The volumes of a data directory: each of its parts can be a mount point.

use super::Dirs;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// For each part, a directory on its volume. Parts on one volume have the same one.
#[derive(Clone)]
pub struct Volumes {
    wal: PathBuf,
    store: PathBuf,
    snapshots: PathBuf,
    pub groups: PathBuf,
}

/// Free space on the volumes, bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct FreeSpace {
    /// For the store and its snapshots: the lower one.
    pub state: u64,
    /// For the log of the control group; none if it is on the volume of the store.
    pub log: Option<u64>,
    /// For the other groups; none if there is only one volume, or theirs has failed.
    pub groups: Option<u64>,
}

impl Volumes {
    /// A part that does not exist will be created on the volume of the root. Blocks on the disk.
    #[expect(
        clippy::disallowed_methods,
        reason = "runs on an I/O thread, inside the data directory"
    )]
    pub fn find(dirs: &Dirs) -> Result<Self, String> {
        let mut by_device = BTreeMap::new();
        let mut find = |dir: &PathBuf| match std::fs::metadata(dir) {
            Ok(found) => Ok(by_device.entry(found.dev()).or_insert(dir.clone()).clone()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(dirs.root.clone()),
            Err(error) => Err(format!("reading {}: {error}", dir.display())),
        };
        find(&dirs.root)?;
        Ok(Volumes {
            wal: find(&dirs.wal)?,
            store: find(&dirs.store)?,
            snapshots: find(&dirs.snapshots)?,
            // The control group goes on if this volume has failed.
            groups: find(&dirs.groups).unwrap_or_else(|_| dirs.groups.clone()),
        })
    }

    /// Whether the log of the control group is on the volume of the other groups.
    pub(crate) fn is_log_with_groups(&self) -> bool {
        self.wal == self.groups
    }

    /// Whether the volume of the other groups has no part of the control group.
    pub(crate) fn are_groups_apart(&self) -> bool {
        ![&self.wal, &self.store, &self.snapshots].contains(&&self.groups)
    }

    /// The space of the other groups; none if their volume has failed. Blocks on the disk.
    pub(crate) fn groups_space(&self) -> Option<store::DiskSpace> {
        store::disk_space(&self.groups).ok()
    }

    /// The free space, and the size of the volume that has the least. Reads each volume of the
    /// control group once. A volume that only other groups use may hang: `groups` is its last known
    /// space. Blocks on the disk.
    pub fn free_space(&self, groups: Option<store::DiskSpace>) -> io::Result<(FreeSpace, u64)> {
        let mut spaces: BTreeMap<&Path, store::DiskSpace> = BTreeMap::new();
        for dir in [&self.wal, &self.store, &self.snapshots] {
            if !spaces.contains_key(dir.as_path()) {
                spaces.insert(dir, store::disk_space(dir)?);
            }
        }
        if let Some(space) = groups {
            spaces.entry(&self.groups).or_insert(space);
        }
        let free = |dir: &Path| spaces.get(dir).map(|space| space.free);
        let state = free(&self.store).min(free(&self.snapshots));
        let found = FreeSpace {
            state: state.expect("both were read"),
            log: free(&self.wal).filter(|_| self.wal != self.store),
            groups: free(&self.groups).filter(|_| spaces.len() > 1),
        };
        let fullest = spaces.values().min_by_key(|space| space.free);
        Ok((found, fullest.expect("there is a volume").size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For the state, the log and the groups: whether they have no space, if they were measured.
    fn is_full_with(full_part: Option<&str>) -> [Option<bool>; 3] {
        let home = tempfile::tempdir().unwrap();
        if let Some(part) = full_part {
            // Another file system, without free space.
            std::os::unix::fs::symlink("/proc", home.path().join(part)).unwrap();
        }
        let volumes = Volumes::find(&Dirs::new(home.path())).unwrap();
        assert_eq!(volumes.are_groups_apart(), full_part == Some("groups"));
        let (free, size) = volumes.free_space(volumes.groups_space()).unwrap();
        assert_eq!(size == 0, full_part.is_some());
        [Some(free.state), free.log, free.groups].map(|free| free.map(|free| free == 0))
    }

    #[test]
    fn each_part_has_the_free_space_of_its_volume() {
        let (full, free) = (Some(true), Some(false));
        assert_eq!(is_full_with(None), [free, None, None]);
        assert_eq!(is_full_with(Some("groups")), [free, None, full]);
        assert_eq!(is_full_with(Some("wal")), [free, full, free]);
        assert_eq!(is_full_with(Some("store")), [full, free, free]);
        assert_eq!(is_full_with(Some("snapshots")), [full, None, free]);
    }

    #[test]
    fn a_failed_volume_of_the_groups_is_no_error() {
        let home = tempfile::tempdir().unwrap();
        let dirs = Dirs::new(home.path());
        std::os::unix::fs::symlink(&dirs.groups, &dirs.groups).unwrap();
        let volumes = Volumes::find(&dirs).unwrap();
        assert!(!volumes.is_log_with_groups());
        let (free, _) = volumes.free_space(volumes.groups_space()).unwrap();
        assert_eq!(free.groups, None);
    }
}
