//! A position in a directory tree of any depth, with a bounded number of file descriptors.

use rustix::fs::{self, Mode, OFlags, Stat};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

/// The number of innermost directories that stay open.
const OPEN_DIRS_MAX: usize = 16;

pub(crate) struct Cursor {
    top: File,
    /// The directories that lead from the top to the current one, which is always open.
    levels: Vec<Level>,
}

struct Level {
    name: OsString,
    /// Device and inode.
    identity: (u64, u64),
    dir: Option<File>,
}

impl Cursor {
    /// The path of the top is trusted: it may be a link or a mount.
    pub(crate) fn open(top: &Path) -> io::Result<Self> {
        let top = fs::open(top, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?.into();
        let levels = Vec::new();
        Ok(Cursor { top, levels })
    }

    /// Fails if `top` is a link.
    pub(super) fn open_at(parent: BorrowedFd<'_>, top: &Path) -> io::Result<Self> {
        let (top, levels) = (open_dir(parent, top.as_os_str())?, Vec::new());
        Ok(Cursor { top, levels })
    }

    /// The current directory.
    pub(crate) fn dir(&self) -> &File {
        self.levels.last().map_or(&self.top, |level| {
            level.dir.as_ref().expect("the current directory is open")
        })
    }

    /// The names that lead from the top to the current directory.
    pub(crate) fn names(&self) -> impl Iterator<Item = &OsStr> {
        self.levels.iter().map(|level| level.name.as_os_str())
    }

    /// Zero at the top.
    pub(crate) fn depth(&self) -> usize {
        self.levels.len()
    }

    /// Moves to the subdirectory `name`, which must not be a link.
    pub(crate) fn enter(&mut self, name: &OsStr) -> io::Result<Stat> {
        let dir = open_dir(self.dir(), name)?;
        let stat = fs::fstat(&dir)?;
        self.levels.push(Level {
            name: name.to_owned(),
            identity: (stat.st_dev, stat.st_ino),
            dir: Some(dir),
        });
        if let Some(outer) = self.levels.iter_mut().nth_back(OPEN_DIRS_MAX) {
            outer.dir = None;
        }
        Ok(stat)
    }

    /// Moves to the parent, and returns the directory that was left. If the parent cannot be found
    /// any more, this fails, and the cursor is at the innermost ancestor that is still in place.
    pub(crate) fn leave(&mut self) -> io::Result<File> {
        let left = self.levels.pop().and_then(|level| level.dir);
        let left = left.expect("the cursor is below the top");
        if let Some(parent) = self.levels.last_mut().filter(|level| level.dir.is_none()) {
            // If a task has moved the directory, `..` is another one, perhaps above the top.
            match reopen(&left, "..".as_ref(), parent.identity) {
                Ok(dir) => parent.dir = Some(dir),
                Err(_) => self.descend_again()?,
            }
        }
        Ok(left)
    }

    fn descend_again(&mut self) -> io::Result<()> {
        for mut level in std::mem::take(&mut self.levels) {
            level.dir = Some(reopen(self.dir(), &level.name, level.identity)?);
            if let Some(parent) = self.levels.last_mut() {
                parent.dir = None;
            }
            self.levels.push(level);
        }
        Ok(())
    }
}

pub(super) fn open_dir(parent: impl AsFd, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(fs::openat(parent, name, flags, Mode::empty())?.into())
}

fn reopen(from: &File, name: &OsStr, identity: (u64, u64)) -> io::Result<File> {
    let dir = open_dir(from, name)?;
    let stat = fs::fstat(&dir)?;
    if (stat.st_dev, stat.st_ino) != identity {
        return Err(io::Error::other("a directory was moved while it was read"));
    }
    Ok(dir)
}
