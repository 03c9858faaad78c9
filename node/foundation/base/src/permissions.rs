//! Files and directories that only their owner may read. Runs on an I/O thread.
//!
//! Data directories hold client data, environments of tasks, and keys.
#![expect(
    clippy::disallowed_methods,
    reason = "runs on an I/O thread; the simulator replaces the file system below"
)]

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

/// Mode bits of group and others.
const GROUP_AND_OTHERS: u32 = 0o077;

/// Clears all mode bits of a file or directory that are not in `most`. A missing path is not an
/// error. Returns true if the mode changed.
pub fn restrict_mode(path: &Path, most: u32) -> io::Result<bool> {
    let mode = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        found => found?.permissions().mode() & 0o7777,
    };
    if mode & !most == 0 {
        return Ok(false);
    }
    fs::set_permissions(path, Permissions::from_mode(mode & most))?;
    Ok(true)
}

/// Removes the access of other users to every entry of `dir` whose name `is_own` accepts,
/// recursively, and then to `dir` itself. `dir` comes last, so that after a power loss in between
/// the next call finds it open and continues. Other entries keep their modes, and a directory that
/// contains any keeps its own: it may be somebody's home directory, or `/var`.
pub fn restrict_to_owner(dir: &Path, is_own: impl Fn(&str) -> bool) -> io::Result<()> {
    if fs::metadata(dir)?.permissions().mode() & GROUP_AND_OTHERS == 0 {
        return Ok(());
    }
    let mut is_shared = false;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if is_own(&entry.file_name().to_string_lossy()) {
            restrict_entry(&entry)?;
        } else {
            is_shared = true;
        }
    }
    if is_shared {
        Ok(())
    } else {
        restrict_mode(dir, !GROUP_AND_OTHERS).map(drop)
    }
}

/// Does the same for one file, or for a directory with everything in it.
fn restrict_entry(entry: &fs::DirEntry) -> io::Result<()> {
    let (kind, path) = (entry.file_type()?, entry.path());
    if kind.is_dir() {
        restrict_to_owner(&path, |_| true)
    } else if kind.is_file() {
        restrict_mode(&path, !GROUP_AND_OTHERS).map(drop)
    } else {
        Ok(())
    }
}

/// Makes the owner of `dir` the owner of everything in it.
pub fn chown_to_dir_owner(dir: &Path) -> io::Result<()> {
    let found = fs::metadata(dir)?;
    give_entries(dir, found.uid(), found.gid())
}

fn give_entries(dir: &Path, user: u32, group: u32) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let found = match entry.metadata() {
            // Nobody can use a file with a corrupt inode.
            Err(error) if crate::disk_error::is_unreadable(&error) => continue,
            found => found?,
        };
        if found.uid() != user {
            lchown(entry.path(), Some(user), Some(group))?;
        }
        if found.is_dir() {
            give_entries(&entry.path(), user, group)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_of_others_is_removed_recursively() {
        let root = tempfile::tempdir().unwrap();
        let (dir, file) = (root.path().join("wal"), root.path().join("wal/1.log"));
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let open = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
        fs::create_dir(&dir).unwrap();
        fs::write(&file, "x").unwrap();
        for (path, mode) in [(&file, 0o644), (&dir, 0o755)] {
            open(path, mode).unwrap();
        }
        open(root.path(), 0o755).unwrap();
        restrict_to_owner(root.path(), |name| name == "wal").unwrap();
        assert_eq!(
            [mode(root.path()), mode(&dir), mode(&file)],
            [0o700, 0o700, 0o600]
        );
        assert!(!restrict_mode(&file, 0o600).unwrap());
        assert!(restrict_mode(&file, 0o400).unwrap());
        assert!(!restrict_mode(&root.path().join("none"), 0o600).unwrap());
    }
}
