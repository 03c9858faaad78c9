//! Copies a root file system, or a directory of one, that does not change meanwhile.
#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

use super::layers::{Budget, dir_mode, time};
use super::tree::invalid;
use crate::tree::{self, Cursor, Entry, Event, Walker, about};
use rustix::fs::{self, AtFlags, CWD, FileType, Gid, Mode, OFlags, Stat, Uid};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};

/// `to` must not exist. Owners are kept only if `is_root`. Uses reflinks where the file system
/// supports them.
pub(super) fn copy(from: &Path, to: &Path, is_root: bool, budget: &mut Budget) -> io::Result<()> {
    fs::mkdir(to, Mode::RWXU)?;
    copy_over(from, to, is_root, budget)
}

/// Copies a layer onto the copy of those below it. Directories merge, and other entries replace
/// what has their name. Special files are not copied, so a whiteout only removes.
pub(super) fn copy_over(
    from: &Path,
    to: &Path,
    is_root: bool,
    budget: &mut Budget,
) -> io::Result<()> {
    let mut walker = Walker::open(from)?;
    let mut copier = Copier {
        top: to,
        cursor: Cursor::open(to)?,
        is_root,
        budget,
        linked: BTreeMap::new(),
    };
    while let Some(entry) = walker.next_entry()? {
        copier
            .add(&entry)
            .map_err(|error| about(entry.path, &error))?;
    }
    Ok(())
}

struct Copier<'a> {
    top: &'a Path,
    /// Follows the walker in the copy.
    cursor: Cursor,
    is_root: bool,
    budget: &'a mut Budget,
    /// Copies of files with several hard links, by device and inode of the original.
    linked: BTreeMap<(u64, u64), PathBuf>,
}

impl Copier<'_> {
    fn add(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        let (dir, name, stat) = (self.cursor.dir(), entry.name, &entry.stat);
        if entry.event == Event::Leaf {
            tree::remove_at(dir.as_fd(), Path::new(name))?;
        }
        match (entry.event, entry.kind()) {
            (Event::Mount, _) => {
                return Err(invalid(
                    "this is a mount point inside the image: unmount it",
                ));
            }
            (Event::Enter, _) if entry.depth > 0 => {
                self.budget.spend(0)?;
                let is_dir = match fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
                    Err(rustix::io::Errno::NOENT) => false,
                    there => FileType::from_raw_mode(there?.st_mode).is_dir(),
                };
                if !is_dir {
                    tree::remove_at(dir.as_fd(), Path::new(name))?;
                    fs::mkdirat(dir, name, Mode::RWXU)?;
                }
                self.cursor.enter(name)?;
            }
            (Event::Leave, _) => {
                self.set_metadata(dir, stat, dir_mode(stat.st_mode, self.is_root))?;
                if entry.depth > 0 {
                    self.cursor.leave()?;
                }
            }
            (_, FileType::Symlink) => {
                self.budget.spend(0)?;
                fs::symlinkat(fs::readlinkat(entry.parent, name, Vec::new())?, dir, name)?;
                if self.is_root {
                    let (uid, gid) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
                    fs::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
                }
            }
            (_, FileType::RegularFile) => self.add_file(entry)?,
            _ => self.budget.spend(0)?,
        }
        Ok(())
    }

    fn add_file(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        let (dir, stat) = (self.cursor.dir(), &entry.stat);
        let (inode, length) = ((stat.st_dev, stat.st_ino), stat.st_size.cast_unsigned());
        if let Some(first) = self.linked.get(&inode) {
            self.budget.spend(0)?;
            return Ok(fs::linkat(CWD, first, dir, entry.name, AtFlags::empty())?);
        }
        self.budget.spend(length)?;
        if stat.st_nlink > 1 {
            self.budget.spend_name(entry.path)?;
            self.linked.insert(inode, self.top.join(entry.path));
        }
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let (from, to) = (
            entry.open()?,
            File::from(fs::openat(dir, entry.name, flags, Mode::WUSR)?),
        );
        copy_contents(&from, &to, length)?;
        self.set_metadata(&to, stat, stat.st_mode)?;
        if self.is_root {
            super::file_capabilities::copy(&from, &to);
        }
        Ok(())
    }

    /// The owner comes first, because changing it clears the setuid bits.
    fn set_metadata(&self, file: &File, stat: &Stat, mode: u32) -> io::Result<()> {
        if self.is_root {
            fchown(file, Some(stat.st_uid), Some(stat.st_gid))?;
        }
        fs::fchmod(file, Mode::from_raw_mode(mode & 0o7777))?;
        file.set_modified(time(u64::try_from(stat.st_mtime).unwrap_or(0)))
    }
}

fn copy_contents(mut from: &File, mut to: &File, length: u64) -> io::Result<()> {
    if fs::ioctl_ficlone(to, from).is_ok() {
        return Ok(());
    }
    for extent in tree::extents(from, length) {
        let extent = extent?;
        from.seek(SeekFrom::Start(extent.start))?;
        to.seek(SeekFrom::Start(extent.start))?;
        io::copy(&mut from.take(extent.end - extent.start), &mut to)?;
    }
    to.set_len(length)
}
