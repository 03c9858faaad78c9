//! Volumes on the worker's disk: one directory each, created once.
//!
//! ```text
//! volumes/NAME.COPY          the volume; a move or an import makes a copy with a new id
//! volumes/NAME.COPY/_data    its files, as with Docker
//! volumes/NAME.COPY.img      its file system, if it has a size limit
//! volumes-known/NAME.COPY    a record that the directory existed
//! ```
//!
//! A database that finds an empty directory creates a new database there, even if its files are
//! only on a file system that is not mounted. So a volume directory that existed and is missing is
//! not created again: its tasks wait, with a message what to do. The same holds for volumes that
//! were on an earlier disk of the worker, which managers list in the assignment. The records are
//! outside of `volumes`, because that may be a separate file system.
//!
//! The root of a container can leave setuid programs and devices in a volume, and set the mode of
//! `_data`. So other users of the machine cannot enter the directory around it. They can while a
//! task without an image has the volume: that may drop its privileges, and must reach its files.
#![expect(
    clippy::disallowed_methods,
    reason = "volume directories; runs on an I/O thread, and on a simulated disk in the simulator"
)]

use crate::disk;
use crate::process::{permanent_error, temporary_error};
use crate::task::types::ExecutorError;
use rustix::fs::{Mode, OFlags};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use worker_protocol::assignment::Assignment;

/// Directory of the records.
pub(crate) const RECORDS: &str = "volumes-known";
/// Directory of the mount points of replicated volumes ([`crate::mounts`]).
pub const MOUNTS: &str = "mounts";
/// Contents of the record of a volume that is on another file system than the worker's directory.
const MOUNTED: &str = "mounted";
/// The directory in a volume that tasks see.
pub const FILES: &str = "_data";
/// The file beside it that says what was imported from a project.
pub(crate) const IMPORTED: &str = "imported.json";
/// Mode of the volume of a container. The runtime mounts as the worker's user.
pub(crate) const CLOSED_MODE: u32 = 0o700;
/// Mode of other volumes, and of `volumes`.
const OPEN_MODE: u32 = 0o711;

/// The names of a task's volumes, with their directories.
pub(crate) fn paths<'a>(
    dir: &Path,
    assignment: &'a Assignment,
) -> Result<Vec<(&'a String, PathBuf)>, ExecutorError> {
    let names = assignment.spec.volumes.iter().map(|mount| &mount.volume);
    let path = |name: &'a String| {
        if !is_plain(name) {
            return Err(permanent_error(format!(
                "volume name {name:?} is not a valid directory name"
            )));
        }
        let path = locate(&dir.join("volumes"), assignment, name);
        Ok((name, path))
    };
    names.map(path).collect()
}

/// The directory of a task's volume `name`. `local` is the parent of all local volumes.
pub(crate) fn locate(local: &Path, assignment: &Assignment, name: &str) -> PathBuf {
    let copy = assignment.volume_dir(name);
    if assignment.replicated.contains_key(name) {
        local.with_file_name(MOUNTS).join(copy)
    } else {
        local.join(copy)
    }
}

/// What a task of the worker in `dir` sees of its volume `name`.
pub fn files_dir(dir: &Path, assignment: &Assignment, name: &str) -> PathBuf {
    locate(&dir.join("volumes"), assignment, name).join(FILES)
}

/// Whether `name` can only be an entry of `volumes`.
pub(crate) fn is_plain(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(plain)
}

/// Whether the copy `name` has its files here. An error if it had, and they are missing.
pub(crate) fn exists(dir: &Path, name: &str) -> io::Result<bool> {
    let files = dir.join("volumes").join(name).join(FILES);
    let known = match fs::read_to_string(dir.join(RECORDS).join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return files.try_exists(),
        read => read?,
    };
    if files.try_exists()?
        && (known != MOUNTED || fs::metadata(&files)?.dev() != fs::metadata(dir)?.dev())
    {
        return Ok(true);
    }
    Err(io::Error::other(format!(
        "{} was deleted, or is not mounted",
        files.display()
    )))
}

/// Records that the copy `name` has existed, so that it is never created again.
pub(crate) fn record(dir: &Path, name: &str) -> io::Result<()> {
    let records = dir.join(RECORDS);
    if !records.join(name).try_exists()? {
        fs::create_dir_all(&records)?;
        disk::replace(&records, name, b"").map_err(io::Error::other)?;
    }
    Ok(())
}

/// Creates the directories of a task's new local volumes. Fails if a directory that existed before
/// is missing.
pub fn make(dir: &Path, assignment: &Assignment) -> Result<(), ExecutorError> {
    for (name, volume) in paths(dir, assignment)? {
        if assignment.replicated.contains_key(name) {
            continue;
        }
        let (file_name, path) = (assignment.volume_dir(name), volume.join(FILES));
        let note = dir.join(RECORDS).join(&file_name);
        let known = match fs::read_to_string(&note) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(read.map_err(|error| io_error("read", &note, &error))?),
        };
        let is_there = path.try_exists();
        if !is_there.map_err(|error| io_error("access", &path, &error))? {
            if has_files(&volume).unwrap_or(false) {
                return Err(temporary_error(format!(
                    "volume {name} has files in {}, but no directory {FILES}: create it, and move them into it",
                    volume.display()
                )));
            }
            let why = match (&known, assignment.lost_volumes.contains(name)) {
                (Some(_), _) => {
                    "its directory is missing: mount its file system or restore its files"
                }
                (None, true) => {
                    "the worker's disk was replaced: restore its files with `backup restore-volumes` or `volume import`"
                }
                (None, false) => "",
            };
            // The files of a path are elsewhere, and are checked when they are mounted.
            let mut mounts = assignment.spec.volumes.iter();
            let is_path = mounts.any(|mount| mount.volume == *name && mount.worker_path.is_some());
            if !why.is_empty() && !is_path {
                return Err(temporary_error(format!(
                    "volume {name} was used before, but {why}; to start with an empty volume, create the directory {}",
                    path.display()
                )));
            }
            fs::create_dir_all(&path).map_err(|error| io_error("create", &path, &error))?;
        }
        if known.is_none() {
            // Before the record: after a power loss there must be no record without a directory.
            for parent in [volume.as_path(), &dir.join("volumes"), dir] {
                disk::sync_dir(parent).map_err(|error| temporary_error(error.to_string()))?;
            }
        }
        let device = |path: &Path| {
            let metadata = fs::metadata(path).map_err(|error| io_error("access", path, &error))?;
            Ok::<_, ExecutorError>(metadata.dev())
        };
        let marker = if device(&path)? == device(dir)? {
            ""
        } else {
            MOUNTED
        };
        if known.as_deref() == Some(MOUNTED) && marker.is_empty() {
            return Err(temporary_error(format!(
                "volume {name} was on a file system that is not mounted now: mount it; to use the files in {} instead, remove {}",
                path.display(),
                note.display()
            )));
        }
        if known.as_deref() != Some(marker) {
            let records_dir = dir.join(RECORDS);
            fs::create_dir_all(&records_dir)
                .map_err(|error| io_error("create", &records_dir, &error))?;
            disk::replace(&records_dir, &file_name, marker.as_bytes())
                .map_err(|error| temporary_error(error.to_string()))?;
        }
        let mode = mode_for(assignment);
        for (path, mode) in [(&volume, mode), (&dir.join("volumes"), OPEN_MODE)] {
            // Some file systems have no modes.
            if let Err(error) = fs::set_permissions(path, fs::Permissions::from_mode(mode)) {
                tracing::warn!(%error, path = %path.display(), "cannot set the permissions: other users of this machine may be able to use the files of a volume");
            }
        }
    }
    Ok(())
}

/// Creates the directory for the files in each replicated volume of a task. Fails if one is not
/// mounted, and blocks while one has no quorum.
pub(crate) fn make_replicated(dir: &Path, assignment: &Assignment) -> Result<(), ExecutorError> {
    for (name, volume) in paths(dir, assignment)? {
        if assignment.replicated.contains_key(name) {
            let made = make_in_mount(&dir.join(MOUNTS), &volume, mode_for(assignment));
            made.map_err(|error| io_error("use", &volume, &error))?;
        }
    }
    Ok(())
}

/// Works through a descriptor, so that nothing is created below a mount that has just gone.
fn make_in_mount(parent: &Path, volume: &Path, mode: u32) -> io::Result<()> {
    let root = rustix::fs::open(volume, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    if rustix::fs::fstat(&root)?.st_dev == fs::metadata(parent)?.dev() {
        return Err(io::Error::other("the replicated volume is not mounted"));
    }
    rustix::fs::fchmod(&root, Mode::from_raw_mode(mode))?;
    fs::set_permissions(parent, fs::Permissions::from_mode(OPEN_MODE))?;
    match rustix::fs::mkdirat(&root, FILES, Mode::from_raw_mode(0o777)) {
        Err(rustix::io::Errno::EXIST) => Ok(()),
        made => Ok(made.and_then(|()| rustix::fs::fsync(&root))?),
    }
}

fn mode_for(assignment: &Assignment) -> u32 {
    match assignment.spec.image {
        Some(_) => CLOSED_MODE,
        None => OPEN_MODE,
    }
}

pub(crate) fn has_files(dir: &Path) -> io::Result<bool> {
    let is_used = |entry: fs::DirEntry| entry.file_name() != "lost+found";
    Ok(fs::read_dir(dir)?.flatten().any(is_used))
}

/// Changes the owner of a task's empty volumes to the task's user. Volumes with files or with
/// another owner than root stay as they are.
pub(crate) fn set_owner(
    dir: &Path,
    assignment: &Assignment,
    uid: u32,
    gid: u32,
) -> Result<(), ExecutorError> {
    for (_, path) in paths(dir, assignment)? {
        let path = path.join(FILES);
        let given = fs::metadata(&path).and_then(|metadata| {
            let is_new = (metadata.uid(), metadata.gid()) == (0, 0) && !has_files(&path)?;
            // Some file systems have no owners or do not allow changing them; the task may be able
            // to write anyway.
            if is_new && let Err(error) = chown(&path, Some(uid), Some(gid)) {
                tracing::warn!(%error, path = %path.display(), "cannot change the owner of a volume: its task may not be able to write to it");
            }
            Ok(())
        });
        given.map_err(|error| io_error("change the owner of", &path, &error))?;
    }
    Ok(())
}

fn io_error(verb: &str, path: &Path, error: &io::Error) -> ExecutorError {
    temporary_error(format!("cannot {verb} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{assignment, writer};

    #[test]
    fn a_missing_volume_is_not_created_again() {
        let root = tempfile::tempdir().unwrap();
        let task = assignment(1, writer("data"));
        let volume = root.path().join("volumes/data/_data");
        let note = root.path().join(RECORDS).join("data");
        let refused = |task: &Assignment, word: &str| {
            let refusal = make(root.path(), task).unwrap_err();
            let has_text = refusal.message.contains(word);
            assert!(has_text && !refusal.is_permanent, "{refusal:?}");
        };
        make(root.path(), &task).unwrap();
        make(root.path(), &task).unwrap();
        // As if the file system of all volumes were not mounted.
        fs::remove_dir_all(root.path().join("volumes")).unwrap();
        refused(&task, "its directory is missing");
        assert!(!volume.exists());
        // An operator wants an empty volume.
        fs::create_dir_all(&volume).unwrap();
        make(root.path(), &task).unwrap();
        // The mount point exists, but nothing is mounted there.
        fs::write(&note, MOUNTED).unwrap();
        refused(&task, "not mounted now");
        fs::remove_file(&note).unwrap();
        make(root.path(), &task).unwrap();
        assert!(note.exists());
    }

    #[test]
    fn a_volume_of_an_earlier_disk_is_not_created_again() {
        let root = tempfile::tempdir().unwrap();
        let mut task = assignment(1, writer("data"));
        task.lost_volumes.insert("data".to_owned());
        let refusal = make(root.path(), &task).unwrap_err();
        assert!(refusal.message.contains("disk was replaced"), "{refusal:?}");
        fs::create_dir_all(root.path().join("volumes/data/_data")).unwrap();
        make(root.path(), &task).unwrap();
    }

    #[test]
    fn a_replicated_volume_is_never_a_plain_directory() {
        let root = tempfile::tempdir().unwrap();
        let mut task = assignment(1, writer("data"));
        task.replicated
            .insert("data".to_owned(), Default::default());
        fs::create_dir_all(root.path().join("mounts/data")).unwrap();
        make(root.path(), &task).unwrap();
        let refusal = make_replicated(root.path(), &task).unwrap_err();
        assert!(refusal.message.contains("not mounted"), "{refusal:?}");
        assert!(!files_dir(root.path(), &task, "data").exists());
    }

    #[test]
    fn other_users_can_enter_only_the_volumes_of_commands() {
        let root = tempfile::tempdir().unwrap();
        for (name, image) in [("a", Some("db")), ("b", None)] {
            let mut spec = writer(name);
            spec.image = image.map(str::to_owned);
            make(root.path(), &assignment(1, spec)).unwrap();
        }
        let mode = |path: &str| fs::metadata(root.path().join(path)).unwrap().mode() & 0o777;
        let modes = ["volumes", "volumes/a", "volumes/b"].map(mode);
        assert_eq!(modes, [0o711, 0o700, 0o711]);
    }

    #[test]
    fn files_that_were_restored_to_the_wrong_place_are_not_hidden() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("volumes/data/base")).unwrap();
        let refusal = make(root.path(), &assignment(1, writer("data"))).unwrap_err();
        assert!(refusal.message.contains("move them"), "{refusal:?}");
    }
}
