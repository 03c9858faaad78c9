//! A temporary directory for copies of a backup, which contain all keys.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Only this user can read it. It is removed when it is dropped.
#[derive(Debug)]
pub struct PrivateDir(PathBuf);

impl PrivateDir {
    /// Creates a new one in the directory `above`.
    pub fn create(above: &str) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        let builder = builder.permissions(Permissions::from_mode(0o700));
        let made = builder.prefix("seaworthy-backup-").tempdir_in(above)?;
        Ok(PrivateDir(made.keep()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for PrivateDir {
    #[expect(
        clippy::disallowed_methods,
        reason = "a drop cannot wait for an I/O thread"
    )]
    fn drop(&mut self) {
        // After an interrupt, the last job of an I/O thread can still create a file.
        let is_refilled = |error: io::Error| error.kind() == ErrorKind::DirectoryNotEmpty;
        while fs::remove_dir_all(&self.0).is_err_and(is_refilled) {}
    }
}
