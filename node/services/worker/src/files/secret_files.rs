//! Secrets on a worker: sealed in its file, decrypted when an attempt starts, and available as
//! files in memory while the attempt runs.
//!
//! Managers seal each value for the worker's public key. Only the sealed form is on the worker's
//! disk, next to the key file that opens it (`secrets::keyfile`), so attempts start without
//! managers too. The plaintext exists in this process until the files are written, and then only in
//! the files. They are on an in-memory file system, in a directory that only the worker can open.
//! They are removed when the attempt ends, and leftovers when the worker starts. A worker without
//! an in-memory file system starts no task with secrets, rather than write them to a disk.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "files in memory for tasks; runs on the executor's I/O thread"
)]

use crate::executor::Executor;
use crate::process::{permanent_error, temporary_error};
use crate::task::types::ExecutorError;
use base::types::{TaskId, WorkerId};
use rt::net::BoxFuture;
use secrets::seal::{KeyPair, Plaintext, SealContext};
use service::spec::SecretMount;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use worker_protocol::assignment::Assignment;

/// Default directory of the files.
pub const BASE: &str = worker_protocol::config::SECRETS_DIR;
/// The environment variable with the directory of a task's secrets.
pub(crate) const VARIABLE: &str = "SEAWORTHY_SECRETS";
/// The directory of the secrets inside a container.
pub(crate) const IN_CONTAINER: &str = "/run/secrets";
/// Types of in-memory file systems: tmpfs and ramfs.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// A decrypted secret for one attempt.
pub struct SecretFile {
    pub secret: String,
    pub version: u64,
    pub target: String,
    pub mode: u32,
    pub value: Plaintext,
}

/// Decrypts the secrets of a task: its files, the parts of its archives, and its mount options.
pub fn open(
    pair: &KeyPair,
    worker: WorkerId,
    assignment: &Assignment,
) -> Result<Vec<SecretFile>, ExecutorError> {
    let mounts = assignment.spec.secrets.iter().cloned();
    mounts
        .chain(assignment.spec.archive_parts().map(SecretMount::new))
        .chain(assignment.spec.mount_secrets().map(SecretMount::new))
        .map(|mount| open_one(pair, worker, assignment, &mount))
        .collect()
}

/// Prepares a task, with the credentials for its registry if its service has some.
pub(crate) fn prepare(
    executor: &dyn Executor,
    pair: &KeyPair,
    worker: WorkerId,
    assignment: &Arc<Assignment>,
) -> BoxFuture<'static, Result<(), ExecutorError>> {
    let Some(name) = &assignment.spec.container.registry_secret else {
        return executor.prepare(Arc::clone(assignment));
    };
    match open_one(pair, worker, assignment, &SecretMount::new(name)) {
        Ok(file) => executor.prepare_with_credentials(Arc::clone(assignment), file.value),
        Err(error) => Box::pin(async { Err(error) }),
    }
}

/// Where the file or directory for `target` is, below the directory of a task's secrets.
pub(crate) fn path_of(dir: &Path, target: &str) -> PathBuf {
    match target.strip_prefix('/') {
        Some(path) => dir.join(".mounted").join(path),
        None => dir.join(target),
    }
}

fn open_one(
    pair: &KeyPair,
    worker: WorkerId,
    assignment: &Assignment,
    mount: &SecretMount,
) -> Result<SecretFile, ExecutorError> {
    let name = &*mount.secret;
    let Some(given) = assignment.secrets.get(name) else {
        return Err(temporary_error(format!(
            "managers have not sent secret {name}"
        )));
    };
    Ok(SecretFile {
        secret: name.to_owned(),
        version: given.version,
        target: mount.target.clone(),
        mode: mount.mode,
        value: open_value(pair, worker, name, given)?,
    })
}

pub(crate) fn open_value(
    pair: &KeyPair,
    worker: WorkerId,
    name: &str,
    given: &worker_protocol::assignment::SealedSecret,
) -> Result<Plaintext, ExecutorError> {
    let version = given.version;
    let Some(sealed) = &given.sealed else {
        let why = given
            .reason
            .as_deref()
            .unwrap_or("managers could not send it");
        return Err(temporary_error(format!("secret {name} is missing: {why}")));
    };
    let about = SealContext::Delivery {
        worker: worker.0,
        name,
        version,
    };
    pair.open(sealed, about).ok_or_else(|| {
            temporary_error(format!(
                "version {version} of secret {name} is sealed for an old key of this worker: waiting for managers to send it again"
            ))
        })
}

/// The directory with the secrets of a worker's tasks. All functions block: call them on an I/O
/// thread.
#[derive(Clone, Debug)]
pub struct SecretDir {
    /// The in-memory file system.
    base: PathBuf,
    /// This worker's directory on it.
    own: PathBuf,
}

impl SecretDir {
    /// The directory below `base` for the worker in `dir`.
    pub fn new(base: &Path, dir: &Path) -> Self {
        let hash = xxhash_rust::xxh3::xxh3_64(dir.as_os_str().as_encoded_bytes());
        SecretDir {
            base: base.to_owned(),
            own: base.join(format!("seaworthy-{hash:016x}")),
        }
    }

    pub fn dir(&self, task: TaskId) -> PathBuf {
        self.own.join(task.to_string())
    }

    /// Writes the files of an attempt and removes earlier ones. `owner`: user and group, if not
    /// those of this process.
    pub fn write(
        &self,
        task: TaskId,
        files: &[SecretFile],
        owner: Option<(u32, u32)>,
    ) -> Result<(), ExecutorError> {
        self.check_base()?;
        let dir = self.dir(task);
        let to_error = |error: io::Error| {
            temporary_error(format!(
                "cannot write secrets to {}: {error}",
                dir.display()
            ))
        };
        self.check_own().map_err(to_error)?;
        self.clear(task);
        let write = || {
            make_dir(&dir)?;
            for file in files {
                let path = path_of(&dir, &file.target);
                make_parents(&dir, &path, file.mode)?;
                let mut options = fs::OpenOptions::new();
                let options = options.write(true).create_new(true).mode(0o600);
                let mut open = options.open(&path)?;
                open.write_all(&file.value)?;
                // Set explicitly, because the umask applies to the mode at creation.
                let mode = std::os::unix::fs::PermissionsExt::from_mode(file.mode);
                open.set_permissions(mode)?;
                if let Some((uid, gid)) = owner {
                    std::os::unix::fs::chown(&path, Some(uid), Some(gid))?;
                }
            }
            match owner {
                Some((uid, gid)) => std::os::unix::fs::chown(&dir, Some(uid), Some(gid)),
                None => Ok(()),
            }
        };
        write().map_err(|error| {
            self.clear(task);
            to_error(error)
        })
    }

    pub fn clear(&self, task: TaskId) {
        remove(&self.dir(task));
    }

    /// Removes the files of all tasks except `running`.
    pub fn retain_tasks(&self, running: &BTreeSet<TaskId>) {
        let listed = fs::read_dir(&self.own).into_iter().flatten().flatten();
        for entry in listed {
            let name = entry.file_name();
            let task = name.to_str().and_then(|name| name.parse().ok());
            if !task.is_some_and(|id| running.contains(&TaskId(id))) {
                remove(&entry.path());
            }
        }
    }

    /// Checks that the base directory is in memory.
    fn check_base(&self) -> Result<(), ExecutorError> {
        let base = self.base.display();
        let advice = "mount a tmpfs there, or set another directory with --secrets-dir";
        match rustix::fs::statfs(&self.base) {
            Ok(found) if IN_MEMORY.contains(&(found.f_type as u32)) => Ok(()),
            Ok(_) => Err(permanent_error(format!(
                "{base} is not in memory, and this worker never writes secrets to a disk: {advice}"
            ))),
            Err(error) => Err(permanent_error(format!(
                "cannot use {base} for secrets: {error}; {advice}"
            ))),
        }
    }

    /// Creates this worker's directory. If it exists, checks its owner and mode, because other
    /// users can write to the base directory.
    fn check_own(&self) -> io::Result<()> {
        match make_dir(&self.own) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => return made,
        }
        let found = fs::symlink_metadata(&self.own)?;
        let own = rustix::process::geteuid().as_raw();
        if !found.is_dir() || found.uid() != own || found.mode() & 0o077 != 0 {
            let message = format!(
                "{} is not owned by this worker's user alone",
                self.own.display()
            );
            return Err(io::Error::other(message));
        }
        Ok(())
    }
}

/// Creates the directories between `dir` and a file. If all users of a container may read the file,
/// they may enter `dir` too. The directory above it keeps the other users of the machine out.
fn make_parents(dir: &Path, file: &Path, mode: u32) -> io::Result<()> {
    for parent in file
        .ancestors()
        .skip(1)
        .take_while(|parent| parent.starts_with(dir))
    {
        if parent != dir || mode & 0o004 != 0 {
            fs::create_dir_all(parent)?;
            fs::set_permissions(parent, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        }
    }
    Ok(())
}

/// Creates a directory that only its owner can access.
fn make_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(dir)
}

/// Removes a directory; a missing one is no error.
fn remove(dir: &Path) {
    if let Err(error) = crate::tree::remove(dir) {
        tracing::error!(dir = %dir.display(), %error, "cannot remove secrets");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use zeroize::Zeroizing;

    fn file(target: &str, value: &str) -> SecretFile {
        SecretFile {
            secret: target.to_owned(),
            version: 1,
            target: target.to_owned(),
            mode: 0o440,
            value: Zeroizing::new(value.as_bytes().to_vec()),
        }
    }

    #[test]
    fn secrets_exist_only_while_their_task_runs() {
        let work = tempfile::tempdir_in(BASE).unwrap();
        let secret_dir = SecretDir::new(work.path(), Path::new("/w"));
        let (first, second) = (TaskId(1), TaskId(2));
        secret_dir
            .write(first, &[file("a", "one"), file("b", "two")], None)
            .unwrap();
        secret_dir
            .write(first, &[file("a", "three")], None)
            .unwrap();
        secret_dir
            .write(second, &[file("a", "four")], None)
            .unwrap();
        let path = secret_dir.dir(first).join("a");
        assert_eq!(fs::read_to_string(&path).unwrap(), "three");
        assert!(
            !secret_dir.dir(first).join("b").exists(),
            "the earlier files are removed"
        );
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(&secret_dir.dir(first))), (0o440, 0o700));
        assert_eq!(mode(&secret_dir.own), 0o700);
        secret_dir.retain_tasks(&BTreeSet::from([second]));
        assert!(!secret_dir.dir(first).exists() && secret_dir.dir(second).exists());
        secret_dir.clear(second);
        assert!(!secret_dir.dir(second).exists());
    }

    #[test]
    fn secrets_are_never_written_to_a_disk() {
        let work = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        for base in [work.path().to_owned(), work.path().join("missing")] {
            let secret_dir = SecretDir::new(&base, Path::new("/w"));
            let refused = secret_dir
                .write(TaskId(1), &[file("a", "one")], None)
                .unwrap_err();
            assert!(refused.is_permanent && refused.message.contains("--secrets-dir"));
            assert!(!secret_dir.own.exists());
        }
    }

    #[test]
    fn a_directory_that_others_can_access_is_not_used() {
        let work = tempfile::tempdir_in(BASE).unwrap();
        let secret_dir = SecretDir::new(work.path(), Path::new("/w"));
        fs::create_dir(&secret_dir.own).unwrap();
        fs::set_permissions(&secret_dir.own, fs::Permissions::from_mode(0o755)).unwrap();
        let refused = secret_dir
            .write(TaskId(1), &[file("a", "one")], None)
            .unwrap_err();
        assert!(refused.message.contains("alone"), "{}", refused.message);
    }
}
