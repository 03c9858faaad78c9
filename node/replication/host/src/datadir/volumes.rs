//! The volumes of a data directory: each of the two logs, `wal` and `groups`, can be a mount point.

use super::Dirs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Refuses the directory of a worker, links, and volumes for anything but the logs. Blocks on the
/// disk.
pub fn check_layout(dirs: &Dirs) -> Result<(), String> {
    if dirs.root.join("worker.state").exists() {
        return Err(format!(
            "the data directory {} belongs to a worker: use a different data_dir for the manager",
            dirs.root.display()
        ));
    }
    let parts = [&dirs.wal, &dirs.groups, &dirs.store, &dirs.snapshots];
    if let Some(link) = parts.iter().find(|part| part.is_symlink()) {
        return Err(format!(
            "{} is a symbolic link: replace it with the directory itself. To put wal or groups on \
             another disk, mount the disk there",
            link.display()
        ));
    }
    let root = device(&dirs.root)?;
    for part in [&dirs.store, &dirs.snapshots] {
        if device(part)?.is_some_and(|device| Some(device) != root) {
            return Err(format!(
                "{} is on a different volume than the data directory, which is only allowed for \
                 wal and groups: move its files to the data directory's volume, and unmount it",
                part.display()
            ));
        }
    }
    Ok(())
}

/// None if `dir` does not exist.
#[expect(
    clippy::disallowed_methods,
    reason = "runs on an I/O thread, inside the data directory"
)]
fn device(dir: &Path) -> Result<Option<u64>, String> {
    match std::fs::metadata(dir) {
        Ok(found) => Ok(Some(found.dev())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("reading {}: {error}", dir.display())),
    }
}

/// A directory on the volume of the state, and of each log; the same one for the same volume.
#[derive(Clone)]
pub struct Volumes {
    state: PathBuf,
    wal: PathBuf,
    pub groups: PathBuf,
}

/// Free space on the volumes, bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct FreeSpace {
    /// For the store and its snapshots.
    pub state: u64,
    /// For the log of the control group; none if it is on the volume of the store.
    pub log: Option<u64>,
    /// For the other groups; none if there is only one volume, or theirs has failed.
    pub groups: Option<u64>,
}

impl Volumes {
    /// A part that does not exist will be created on the volume of the root. Blocks on the disk.
    pub fn find(dirs: &Dirs) -> Result<Self, String> {
        let (root, log) = (device(&dirs.root)?, device(&dirs.wal)?);
        let wal = if log.is_none() || log == root {
            &dirs.root
        } else {
            &dirs.wal
        };
        let groups = match device(&dirs.groups) {
            Ok(device) if device.is_none() || device == root => &dirs.root,
            Ok(device) if device == log => wal,
            // The control group goes on if this volume has failed.
            Ok(_) | Err(_) => &dirs.groups,
        };
        Ok(Volumes {
            state: dirs.root.clone(),
            wal: wal.clone(),
            groups: groups.clone(),
        })
    }

    /// Whether the log of the control group is on the volume of the other groups.
    pub(crate) fn is_log_with_groups(&self) -> bool {
        self.wal == self.groups
    }

    /// Whether the volume of the other groups has no part of the control group.
    pub(crate) fn are_groups_apart(&self) -> bool {
        self.groups != self.state && self.groups != self.wal
    }

    /// The space of the other groups; none if their volume has failed. Blocks on the disk.
    pub(crate) fn groups_space(&self) -> Option<store::DiskSpace> {
        store::disk_space(&self.groups).ok()
    }

    /// The free space, and the size of the volume that has the least. Reads each volume of the
    /// control group once. A volume that only other groups use may hang: `groups` is its last known
    /// space. Blocks on the disk.
    pub fn free_space(&self, groups: Option<store::DiskSpace>) -> io::Result<(FreeSpace, u64)> {
        let state = store::disk_space(&self.state)?;
        let is_log_apart = self.wal != self.state;
        let log = is_log_apart
            .then(|| store::disk_space(&self.wal))
            .transpose()?;
        let groups = if self.are_groups_apart() {
            groups
        } else if self.is_log_with_groups() {
            log
        } else {
            Some(state)
        };
        let found = FreeSpace {
            state: state.free,
            log: log.map(|space| space.free),
            groups: groups.map(|space| space.free),
        };
        let spaces = log.into_iter().chain(groups);
        let fullest = spaces.fold(state, |a, b| if b.free < a.free { b } else { a });
        Ok((found, fullest.size))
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
    }

    #[test]
    fn links_and_a_volume_for_the_store_are_refused() {
        let home = tempfile::tempdir().unwrap();
        let mut dirs = Dirs::new(home.path());
        (dirs.wal, dirs.groups) = ("/proc".into(), "/proc".into());
        assert_eq!(check_layout(&dirs), Ok(()));
        dirs.store = "/proc".into();
        assert!(
            check_layout(&dirs)
                .unwrap_err()
                .contains("different volume")
        );
        let dirs = Dirs::new(home.path());
        std::os::unix::fs::symlink(home.path(), &dirs.wal).unwrap();
        assert!(check_layout(&dirs).unwrap_err().contains("symbolic link"));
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
