//! Traverses directory trees that a task controls: to delete, copy, export or measure them.
//!
//! Such a tree may have any depth and width, and may change during the traversal. So nothing here
//! recurses or passes a path below the top to the kernel. Each step resolves one name in an open
//! directory, and neither follows a symbolic link nor enters a mount.
//!
//! `Cursor` is a position in a tree, and `Walker` visits all entries. `walkdir` and `jwalk`
//! resolve whole paths, which ends at `PATH_MAX` and races with a task that replaces a directory by
//! a link. `remove_dir_all` of `std` and of `cap-std` recurses, and crosses mounts.
#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

mod cursor;
#[cfg(test)]
pub(crate) mod hostile;
#[cfg(test)]
mod tests;
mod walker;

pub(crate) use cursor::Cursor;
pub(crate) use walker::{Entry, Event, Walker};

use rustix::fs::{self, AtFlags, CWD, Mode, SeekFrom, Stat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::ops::{Add, Range};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

/// Deletes `top` and everything below it; a missing one is no error. Mounts are spared, with the
/// directories that lead to them. Returns the first such mount, which may be `top` itself.
///
/// After an error it still deletes as much as it can.
pub fn remove(top: &Path) -> io::Result<Option<PathBuf>> {
    remove_at(CWD, top)
}

/// Like [`remove`], for a path that is relative to `parent`.
pub(crate) fn remove_at(parent: BorrowedFd<'_>, top: &Path) -> io::Result<Option<PathBuf>> {
    let stat = match fs::statat(parent, top, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => return Ok(None),
        stat => stat?,
    };
    match unlink(parent, top, &stat)? {
        Unlinked::Gone => return Ok(None),
        Unlinked::Mount => return Ok(Some(top.to_owned())),
        Unlinked::NotEmpty => make_writable(parent, top, &stat),
    }
    let mut walker = Walker::new(Cursor::open_at(parent, top)?);
    let (mut mount, mut failure) = (None, None);
    loop {
        match remove_next(&mut walker, &mut mount) {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => {
                walker.skip_directory();
                failure.get_or_insert(error);
            }
        }
    }
    failure.map_or(Ok(()), Err)?;
    if mount.is_none() {
        fs::unlinkat(parent, top, AtFlags::REMOVEDIR)?;
    }
    Ok(mount.map(|mount| top.join(mount).components().collect()))
}

/// Returns false at the end of the walk.
fn remove_next(walker: &mut Walker, mount: &mut Option<PathBuf>) -> io::Result<bool> {
    let Some(entry) = walker.next_entry()? else {
        return Ok(false);
    };
    let (parent, name) = (entry.parent.as_fd(), Path::new(entry.name));
    let unlinked = match entry.event {
        _ if entry.depth == 0 => return Ok(true),
        Event::Mount => Unlinked::Mount,
        Event::Enter | Event::Leaf | Event::Leave => unlink(parent, name, &entry.stat)?,
    };
    match unlinked {
        Unlinked::NotEmpty => make_writable(parent, name, &entry.stat),
        Unlinked::Gone => walker.skip_directory(),
        Unlinked::Mount => {
            mount.get_or_insert_with(|| entry.path.to_owned());
            walker.skip_directory();
        }
    }
    Ok(true)
}

enum Unlinked {
    Gone,
    NotEmpty,
    Mount,
}

/// This is also tried before a directory is entered: every kernel refuses to remove a mount point,
/// including those on which the walker cannot recognize a bind mount.
fn unlink(parent: BorrowedFd<'_>, name: &Path, stat: &Stat) -> io::Result<Unlinked> {
    let mut flags = AtFlags::empty();
    flags.set(AtFlags::REMOVEDIR, is_dir(stat));
    match fs::unlinkat(parent, name, flags) {
        Ok(()) | Err(Errno::NOENT) => Ok(Unlinked::Gone),
        Err(Errno::NOTEMPTY | Errno::EXIST) => Ok(Unlinked::NotEmpty),
        Err(Errno::BUSY) => Ok(Unlinked::Mount),
        Err(error) => Err(error.into()),
    }
}

/// Only root can empty a read-only directory. `chmod` would follow a link that has just replaced
/// the directory, so it is limited to what the owner of that directory could do as well.
fn make_writable(parent: BorrowedFd<'_>, name: &Path, stat: &Stat) {
    let user = rustix::process::geteuid();
    if stat.st_mode & 0o700 != 0o700 && !user.is_root() && stat.st_uid == user.as_raw() {
        // If this fails, so does the deletion, with a better message.
        fs::chmodat(parent, name, Mode::RWXU, AtFlags::empty()).ok();
    }
}

/// What files take from a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Allocated bytes: holes do not count.
    pub bytes: u64,
    pub inodes: u64,
}

impl Usage {
    pub(crate) fn saturating_sub(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes.saturating_sub(other.bytes),
            inodes: self.inodes.saturating_sub(other.inodes),
        }
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            bytes: self.bytes + other.bytes,
            inodes: self.inodes + other.inodes,
        }
    }
}

/// The usage of everything in the directory `top` that can be read, without nested mounts.
pub(crate) fn usage(top: &Path) -> Usage {
    let Ok(mut walker) = Walker::open(top) else {
        return Usage::default();
    };
    // Each hard link counts for its share of the file, which needs no table of inodes.
    let (mut bytes, mut inodes) = (0.0_f64, 0.0_f64);
    while let Some(entry) = walker.next_entry().transpose() {
        let Ok(Entry { event, stat, .. }) = entry else {
            continue;
        };
        let share = match event {
            Event::Enter => 1.0,
            Event::Leaf => 1.0 / stat.st_nlink.max(1) as f64,
            Event::Leave | Event::Mount => continue,
        };
        bytes += share * 512.0 * stat.st_blocks as f64;
        inodes += share;
    }
    Usage {
        bytes: bytes.round() as u64,
        inodes: inodes.round() as u64,
    }
}

/// The ranges of the first `length` bytes of `file` that are not holes, in ascending order. This
/// moves the file's position.
pub(crate) fn extents(file: &File, length: u64) -> impl Iterator<Item = io::Result<Range<u64>>> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        // Anything but an extent ends the iteration.
        let from = std::mem::replace(&mut offset, length);
        if from == length {
            return None;
        }
        let found = fs::seek(file, SeekFrom::Data(from))
            .and_then(|start| Ok(start..fs::seek(file, SeekFrom::Hole(start))?));
        let extent = match found {
            Ok(extent) => extent,
            Err(Errno::NXIO) => return None,
            // The file system does not report holes.
            Err(Errno::INVAL | Errno::NOTSUP) => from..length,
            Err(error) => return Some(Err(error.into())),
        };
        // A hole may have been punched between the two calls.
        offset = extent.end.max(extent.start + 1).min(length);
        (extent.start < length).then_some(Ok(extent.start..offset))
    })
}

/// Adds the name of a file to an error.
pub(crate) fn about(path: &Path, error: &io::Error) -> io::Error {
    let bytes = path.as_os_str().as_encoded_bytes();
    let path = String::from_utf8_lossy(&bytes[..bytes.len().min(200)]);
    io::Error::new(error.kind(), format!("{path:?}: {error}"))
}

fn is_dir(stat: &Stat) -> bool {
    fs::FileType::from_raw_mode(stat.st_mode).is_dir()
}
