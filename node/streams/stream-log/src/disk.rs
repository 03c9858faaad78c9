//! Files and directory entries of a partition. The only file of `stream_log` that uses `std::fs`.
//!
//! A directory entry is durable once [`Dir::sync`] returned; file contents are durable once
//! [`FileHandle::sync`] returned. Nothing here retries or hides an error.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "segment files use std::fs by design: the log runs on an I/O thread, and the simulator replaces the system calls"
)]

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// An open file, read and written at offsets.
#[derive(Debug)]
pub(crate) struct FileHandle(File);

impl FileHandle {
    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    pub(crate) fn read_at(&self, bytes: usize, position: u64) -> io::Result<Vec<u8>> {
        let mut into = vec![0; bytes];
        self.0.read_exact_at(&mut into, position)?;
        Ok(into)
    }

    pub(crate) fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, position)
    }

    pub(crate) fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    /// Like [`FileHandle::sync`], without the times of the file.
    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    /// Makes contents and length durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.0.sync_all()
    }
}

/// The directory of a partition.
#[derive(Debug)]
pub(crate) struct Dir {
    path: PathBuf,
    /// Held open for `fsync`.
    handle: File,
    /// What was done to its entries, so that tests can cut the power after each step.
    #[cfg(test)]
    pub(crate) steps: std::cell::RefCell<Vec<Step>>,
}

#[cfg(test)]
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Rename(String, String),
    Remove(String),
    Sync,
}

impl Dir {
    /// Opens the directory. Creates it durably if it does not exist.
    pub(crate) fn open_or_create(path: &Path) -> io::Result<Self> {
        if !path.try_exists()? {
            fs::create_dir_all(path)?;
            if let Some(parent) = path.parent() {
                File::open(parent)?.sync_all()?;
            }
        }
        Ok(Dir {
            path: path.to_owned(),
            handle: File::open(path)?,
            #[cfg(test)]
            steps: Default::default(),
        })
    }

    /// Names of its files, sorted.
    pub(crate) fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // The log writes only UTF-8 names; other names are foreign files.
            names.extend(entry?.file_name().into_string());
        }
        names.sort();
        Ok(names)
    }

    pub(crate) fn open(&self, name: &str) -> io::Result<FileHandle> {
        let mut how = OpenOptions::new();
        Ok(FileHandle(
            how.read(true).write(true).open(self.path.join(name))?,
        ))
    }

    /// Creates an empty file, replacing an existing one.
    pub(crate) fn create(&self, name: &str) -> io::Result<FileHandle> {
        let mut how = OpenOptions::new();
        how.read(true).write(true).create(true).truncate(true);
        Ok(FileHandle(how.open(self.path.join(name))?))
    }

    /// The contents of a file; `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.path.join(name)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Replaces a file by `bytes`: after a crash it has the old or the new contents. Durable after
    /// [`Dir::sync`].
    pub(crate) fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let temporary = format!("{name}{TEMPORARY_SUFFIX}");
        let file = self.create(&temporary)?;
        file.write_at(bytes, 0)?;
        file.sync()?;
        fs::rename(self.path.join(temporary), self.path.join(name))
    }

    /// Durable after [`Dir::sync`].
    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        #[cfg(test)]
        self.record(Step::Rename(from.to_owned(), to.to_owned()));
        fs::rename(self.path.join(from), self.path.join(to))
    }

    /// Removes a file if it exists; durable after [`Dir::sync`].
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        #[cfg(test)]
        self.record(Step::Remove(name.to_owned()));
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Makes all creations, renames and removals so far durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        #[cfg(test)]
        self.record(Step::Sync);
        self.handle.sync_all()
    }

    #[cfg(test)]
    fn record(&self, step: Step) {
        self.steps.borrow_mut().push(step);
    }
}

/// Suffix of unfinished files, which are removed when the log is opened.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";
