//! A directory tree in which every path is resolved as if the root of the tree were `/`.
//!
//! Images control all names, links, modes and owners in their archives. So nothing here uses a path
//! of the host. [`Tree::dir`] descends one directory at a time from a descriptor of the root,
//! follows symbolic links inside the tree, and returns a descriptor. All other functions work on a
//! single name in such a directory, and never follow links. This works on every kernel, with and
//! without `openat2`.

#![expect(
    clippy::disallowed_types,
    reason = "runs on an I/O thread, inside the worker's directory of images"
)]

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// Maximum number of symbolic links that are followed for one path.
pub(super) const LINKS_MAX: usize = 40;
/// Maximum depth of a directory in an image. Each entry is resolved from the root.
pub(super) const DEPTH_MAX: usize = 128;

/// Flags to open a directory for lookups.
const LOOKUP_FLAGS: OFlags = OFlags::PATH
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);
/// Flags to open a directory for listing or changing it.
const LIST: OFlags = OFlags::DIRECTORY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

pub(crate) struct Tree {
    top: OwnedFd,
}

pub(crate) struct Dir {
    /// Open for lookups only.
    pub(crate) fd: OwnedFd,
    /// Path below the root, without symbolic links.
    pub(crate) path: PathBuf,
}

/// What to do with missing directories of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// Create them.
    Create,
    /// Return `None`.
    Skip,
}

impl Tree {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let top = fs::open(path, flags, Mode::empty())?;
        Ok(Tree { top })
    }

    /// The directory at `path`, following symbolic links.
    pub(crate) fn dir(&self, path: &Path, missing: Missing) -> io::Result<Option<Dir>> {
        let mut here = self.root()?;
        let (mut rest, mut links) = (VecDeque::from(parts(path)), 0);
        while let Some(part) = rest.pop_front() {
            if part == ".." {
                let above = here.path.parent().unwrap_or(Path::new("")).to_owned();
                here = self.dir_without_links(&above)?;
                continue;
            }
            match here.enter(&part) {
                Ok(next) => here = next,
                Err(Errno::NOENT) if missing == Missing::Skip => return Ok(None),
                Err(Errno::NOENT) => {
                    fs::mkdirat(&here.fd, &part, Mode::from_raw_mode(0o755))?;
                    here = here.enter(&part)?;
                }
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    let to = here.link(&part)?;
                    let to = to.ok_or_else(|| invalid("a part of the path is not a directory"))?;
                    links += 1;
                    if links > LINKS_MAX {
                        return Err(invalid("too many symbolic links"));
                    }
                    if to.is_absolute() {
                        here = self.root()?;
                    }
                    for part in parts(&to).into_iter().rev() {
                        rest.push_front(part);
                    }
                }
                Err(error) => return Err(error.into()),
            }
            if here.path.components().count() > DEPTH_MAX {
                return Err(invalid("its directories are nested too deeply"));
            }
        }
        Ok(Some(here))
    }

    /// The directory at a path without symbolic links.
    pub(crate) fn dir_without_links(&self, path: &Path) -> io::Result<Dir> {
        let mut here = self.root()?;
        for part in path {
            here = here.enter(part)?;
        }
        Ok(here)
    }

    /// The contents of a regular file of at most `most` bytes, following symbolic links; `None` if
    /// there is no such file.
    pub(crate) fn read(&self, path: &Path, most: u64) -> io::Result<Option<Vec<u8>>> {
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let (Some(name), parent) = (path.file_name(), path.parent()) else {
                return Ok(None);
            };
            let parent = parent.unwrap_or(Path::new(""));
            let Some(dir) = self.dir(parent, Missing::Skip)? else {
                return Ok(None);
            };
            match dir.stat(name)?.map(|there| kind(&there)) {
                Some(FileType::Symlink) => {
                    let to = dir.link(name)?.unwrap_or_default();
                    path = dir.path.join(to);
                }
                Some(FileType::RegularFile) => return dir.read(name, most).map(Some),
                _ => return Ok(None),
            }
        }
        Err(invalid("too many symbolic links"))
    }

    fn root(&self) -> io::Result<Dir> {
        Ok(Dir {
            fd: fs::openat(&self.top, ".", LOOKUP_FLAGS, Mode::empty())?,
            path: PathBuf::new(),
        })
    }
}

impl Dir {
    /// Opens the subdirectory `name`. Does not follow a symbolic link.
    fn enter(&self, name: &OsStr) -> Result<Dir, Errno> {
        let fd = fs::openat(&self.fd, name, LOOKUP_FLAGS, Mode::empty())?;
        let path = self.path.join(name);
        Ok(Dir { fd, path })
    }

    /// The target of the symbolic link `name`; `None` if it is something else.
    fn link(&self, name: &OsStr) -> io::Result<Option<PathBuf>> {
        match fs::readlinkat(&self.fd, name, Vec::new()) {
            Ok(to) => Ok(Some(PathBuf::from(OsStr::from_bytes(to.to_bytes())))),
            Err(Errno::INVAL) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The status of `name`; `None` if it does not exist.
    fn stat(&self, name: &OsStr) -> io::Result<Option<Stat>> {
        match fs::statat(&self.fd, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(there) => Ok(Some(there)),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn is_dir(&self, name: &OsStr) -> io::Result<bool> {
        let there = self.stat(name)?;
        Ok(there.is_some_and(|there| kind(&there) == FileType::Directory))
    }

    /// Creates the directory `name`. Keeps an existing directory, replaces anything else.
    pub(crate) fn make_dir(&self, name: &OsStr) -> io::Result<()> {
        if self.is_dir(name)? {
            return Ok(());
        }
        self.remove(name)?;
        Ok(fs::mkdirat(&self.fd, name, Mode::RWXU)?)
    }

    /// Creates the file `name`, which must not exist, and opens it for writing.
    pub(crate) fn make_file(&self, name: &OsStr) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(File::from(fs::openat(
            &self.fd,
            name,
            flags,
            Mode::RUSR | Mode::WUSR,
        )?))
    }

    /// Creates the symbolic link `name`, which must not exist.
    pub(crate) fn make_link(
        &self,
        name: &OsStr,
        to: &Path,
        owner: Option<(u32, u32)>,
    ) -> io::Result<()> {
        fs::symlinkat(to, &self.fd, name)?;
        if let Some((uid, gid)) = owner {
            let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
            fs::chownat(
                &self.fd,
                name,
                Some(uid),
                Some(gid),
                AtFlags::SYMLINK_NOFOLLOW,
            )?;
        }
        Ok(())
    }

    /// Creates a hard link `name`, which must not exist, to the file `from` in `source`.
    pub(crate) fn make_hard_link(
        &self,
        name: &OsStr,
        source: &Dir,
        from: &OsStr,
    ) -> io::Result<()> {
        Ok(fs::linkat(
            &source.fd,
            from,
            &self.fd,
            name,
            AtFlags::empty(),
        )?)
    }

    pub(crate) fn rename(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        Ok(fs::renameat(&self.fd, from, &self.fd, to)?)
    }

    /// Opens the directory `name` for changes; `None` if it is not a directory.
    pub(crate) fn open_dir(&self, name: &OsStr) -> io::Result<Option<File>> {
        match fs::openat(&self.fd, name, LIST, Mode::empty()) {
            Ok(dir) => Ok(Some(File::from(dir))),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes `name` recursively; a missing one is no error.
    pub(crate) fn remove(&self, name: &OsStr) -> io::Result<()> {
        crate::tree::remove_at(self.fd.as_fd(), name.as_ref()).map(drop)
    }

    fn read(&self, name: &OsStr, most: u64) -> io::Result<Vec<u8>> {
        let file = open_regular(self.fd.as_fd(), name)?;
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut io::Read::take(file, most + 1), &mut bytes)?;
        if bytes.len() as u64 > most {
            return Err(invalid("the file is too long"));
        }
        Ok(bytes)
    }
}

/// Opens the regular file `name` for reading. A running container may have replaced it by a pipe,
/// which would block, or by a device, for which even `open` has effects.
pub fn open_regular(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = fs::openat(dir, name, flags, Mode::empty())?;
    if kind(&fs::fstat(&found)?) != FileType::RegularFile {
        return Err(invalid("it is no regular file any more"));
    }

    let same_file = format!("/proc/self/fd/{}", found.as_raw_fd());
    Ok(fs::open(same_file, OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn kind(there: &Stat) -> FileType {
    FileType::from_raw_mode(there.st_mode)
}

/// The components of a path, including `..`.
pub(super) fn parts(path: &Path) -> Vec<OsString> {
    let kept = path.components().filter_map(|part| match part {
        Component::Normal(_) | Component::ParentDir => Some(part.as_os_str().to_owned()),
        _ => None,
    });
    kept.collect()
}

/// An error about invalid contents of an archive.
pub(crate) fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
