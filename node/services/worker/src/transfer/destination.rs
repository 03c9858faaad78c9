//! Creates the entries of an archive in a directory that nobody else uses.
//!
//! Paths are resolved one name at a time and through no link, so none leads out of the directory.

use super::delta::OldFile;
use super::pax::{self, Attribute, Records, invalid_number};
use crate::container::tree::invalid;
use crate::tree::{self, Cursor, about};
use rustix::fs::{self, AtFlags, CWD, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};
use tar::{EntryType, Header};

/// The memory for the extended attributes of the directories above an entry.
const HELD_BYTES_MAX: usize = 128 << 20;
/// The number of directories that one path may create without entries of their own. Free space is
/// only checked between the parts of an archive.
const IMPLIED_DIRS_MAX: usize = 1 << 15;

pub(super) struct Destination {
    top: PathBuf,
    /// At the directory of the latest entry.
    cursor: Cursor,
    /// By depth. A directory gets its metadata when the archive leaves it: new entries would change
    /// its time, inherit its default ACL, or be refused by its mode.
    deferred: Vec<(usize, Metadata)>,
    held_bytes: usize,
    /// A directory beside the top, with a hard link for each [`pax::LINK_ID`].
    link_targets: PathBuf,
}

pub(super) struct Metadata {
    mode: u32,
    owner: (u32, u32),
    times: Timestamps,
    attributes: Vec<Attribute>,
}

impl Destination {
    pub(super) fn open(top: &Path) -> io::Result<Self> {
        let link_targets = top.with_extension("links");
        tree::remove(&link_targets)?;
        let cursor = Cursor::open(top)?;
        // The files must not inherit an ACL from the worker's directory. Usually there is none.
        for name in ["system.posix_acl_default", "system.posix_acl_access"] {
            fs::fremovexattr(cursor.dir(), name).ok();
        }
        Ok(Destination {
            top: top.to_owned(),
            cursor,
            deferred: Vec::new(),
            held_bytes: 0,
            link_targets,
        })
    }

    /// For a regular file, the caller writes the contents and then applies the metadata.
    pub(super) fn create(
        &mut self,
        path: &Path,
        header: &Header,
        records: &Records,
    ) -> io::Result<Option<(File, Metadata)>> {
        let (kind, metadata) = (header.entry_type(), Metadata::read(header, records)?);
        let (parents, name) = split(path)?;
        match records.number(pax::DEPTH)? {
            None => self.move_to(&parents)?,
            Some(depth) if name != "." && (1..=self.cursor.depth() as u64 + 1).contains(&depth) => {
                self.ascend_to(depth as usize - 1)?;
            }
            Some(_) => return Err(invalid_number()),
        }
        if kind.is_dir() {
            return self.create_dir(name, metadata).map(|()| None);
        }
        let short = header.link_name_bytes().unwrap_or_default();
        let link = Path::new(OsStr::from_bytes(records.get("linkpath").unwrap_or(&short)));
        // This is how tar stores a file that was named twice.
        if kind.is_hard_link() && split(link)? == (parents, name) {
            return Ok(None);
        }
        if self.clear_unless_dir(name)? {
            return Err(invalid("it would replace a directory"));
        }
        let by_id = records.number(pax::LINK_ID)?;
        let by_id = by_id.map(|id| self.link_targets.join(id.to_string()));
        if kind.is_hard_link() {
            return self.create_hard_link(name, link, by_id).map(|()| None);
        }
        let file = create_leaf(self.cursor.dir(), name, kind, link, &metadata)?;
        if let Some(by_id) = by_id {
            std::fs::create_dir_all(&self.link_targets)?;
            fs::linkat(self.cursor.dir(), name, CWD, by_id, AtFlags::empty())?;
        }
        Ok(file.map(|file| (file, metadata)))
    }

    /// Replaces the file at `path`, which was just created, by a hard link to `old`. That fails if
    /// the copies have separate file systems.
    pub(super) fn link_to_old(&self, path: &Path, old: &OldFile) -> io::Result<()> {
        let (_, name) = split(path)?;
        let link = self.link_targets.join("old");
        std::fs::create_dir_all(&self.link_targets)?;
        fs::linkat(old.parent.dir(), name, CWD, &link, AtFlags::empty())?;
        Ok(fs::renameat(CWD, &link, self.cursor.dir(), name)?)
    }

    /// Makes the files durable.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.ascend_to(0)?;
        if let Some(metadata) = self.take_deferred() {
            metadata.apply(self.cursor.dir())?;
        }
        tree::remove(&self.link_targets)?;
        // The top has been open from the start, so this reports every write that has failed.
        Ok(fs::syncfs(self.cursor.dir())?)
    }

    fn move_to(&mut self, names: &[&OsStr]) -> io::Result<()> {
        let pairs = self.cursor.names().zip(names);
        let common = pairs.take_while(|(own, name)| own == *name).count();
        self.ascend_to(common)?;
        if names.len() - common > IMPLIED_DIRS_MAX {
            return Err(invalid(
                "the archive must list the directories of such a long path",
            ));
        }
        for name in &names[common..] {
            match fs::mkdirat(self.cursor.dir(), *name, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => self.cursor.enter(name).map_err(bad_path)?,
                Err(error) => return Err(error.into()),
            };
        }
        Ok(())
    }

    fn ascend_to(&mut self, depth: usize) -> io::Result<()> {
        while self.cursor.depth() > depth {
            let (metadata, dir) = (self.take_deferred(), self.cursor.leave()?);
            metadata.map_or(Ok(()), |metadata| metadata.apply(&dir))?;
        }
        Ok(())
    }

    /// The metadata for the current directory.
    fn take_deferred(&mut self) -> Option<Metadata> {
        let current = self.cursor.depth();
        let (_, metadata) = self.deferred.pop_if(|(depth, _)| *depth == current)?;
        self.held_bytes -= metadata.attribute_bytes();
        Some(metadata)
    }

    fn create_dir(&mut self, name: &OsStr, metadata: Metadata) -> io::Result<()> {
        if name == "." {
            self.take_deferred(); // The last entry for the top counts.
        } else {
            if !self.clear_unless_dir(name)? {
                fs::mkdirat(self.cursor.dir(), name, Mode::RWXU)?;
            }
            self.cursor.enter(name)?;
        }
        self.held_bytes += metadata.attribute_bytes();
        self.deferred.push((self.cursor.depth(), metadata));
        if self.held_bytes > HELD_BYTES_MAX {
            return Err(invalid(
                "the extended attributes of its directories are too large",
            ));
        }
        Ok(())
    }

    /// Deletes an earlier entry of this name. Returns true if it is a directory, which stays.
    fn clear_unless_dir(&self, name: &OsStr) -> io::Result<bool> {
        match fs::statat(self.cursor.dir(), name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) if FileType::from_raw_mode(stat.st_mode).is_dir() => return Ok(true),
            Ok(_) => fs::unlinkat(self.cursor.dir(), name, AtFlags::empty())?,
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(false)
    }

    fn create_hard_link(
        &self,
        name: &OsStr,
        link: &Path,
        by_id: Option<PathBuf>,
    ) -> io::Result<()> {
        let dir = self.cursor.dir();
        let linked = if let Some(by_id) = by_id {
            fs::linkat(CWD, by_id, dir, name, AtFlags::empty())
        } else {
            let ((parents, target), mut source) = (split(link)?, Cursor::open(&self.top)?);
            for parent in parents {
                source.enter(parent).map_err(bad_path)?;
            }
            fs::linkat(source.dir(), target, dir, name, AtFlags::empty())
        };
        linked.map_err(|error| bad_path(error.into()))
    }
}

/// Returns a regular file, still without its metadata.
fn create_leaf(
    dir: &File,
    name: &OsStr,
    kind: EntryType,
    link: &Path,
    metadata: &Metadata,
) -> io::Result<Option<File>> {
    let open = |flags| fs::openat(dir, name, flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
    match kind {
        EntryType::Regular | EntryType::Continuous => {
            return Ok(Some(
                open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?.into(),
            ));
        }
        EntryType::Symlink => {
            fs::symlinkat(link, dir, name)?;
            if is_root() {
                let (uid, gid) = (
                    Uid::from_raw(metadata.owner.0),
                    Gid::from_raw(metadata.owner.1),
                );
                fs::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
            }
            fs::utimensat(dir, name, &metadata.times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        EntryType::Fifo => {
            fs::mknodat(dir, name, FileType::Fifo, Mode::RUSR, 0)?;
            metadata.apply(&open(OFlags::NONBLOCK)?.into())?;
        }
        _ => {
            return Err(invalid(
                "a volume can get only files, directories, links and pipes",
            ));
        }
    }
    Ok(None)
}

impl Metadata {
    fn read(header: &Header, records: &Records) -> io::Result<Self> {
        let id = |key, short: io::Result<u64>| {
            let id = records.number(key)?.or(short.ok());
            let id = id.and_then(|id| u32::try_from(id).ok());
            // The highest id means "unchanged".
            id.filter(|id| *id < u32::MAX).ok_or_else(invalid_number)
        };
        let time = match records.get("mtime") {
            Some(text) => parse_time(&String::from_utf8_lossy(text)).ok_or_else(invalid_number)?,
            None => Timespec {
                tv_sec: header.mtime()?.cast_signed(),
                tv_nsec: 0,
            },
        };
        Ok(Metadata {
            mode: header.mode()? & 0o7777,
            owner: (id("uid", header.uid())?, id("gid", header.gid())?),
            times: Timestamps {
                last_access: time,
                last_modification: time,
            },
            attributes: records.attributes(),
        })
    }

    /// The owner comes first, because a new one clears the setuid bits and the capabilities. The
    /// tasks of a worker that is not root have one user, who then owns all files.
    pub(super) fn apply(&self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        if (metadata.uid(), metadata.gid()) != self.owner && is_root() {
            fchown(file, Some(self.owner.0), Some(self.owner.1))?;
        }
        for (name, value) in &self.attributes {
            let name = OsStr::from_bytes(name);
            let set = fs::fsetxattr(file, name, value, fs::XattrFlags::empty());
            set.map_err(|error| about(name.as_ref(), &error.into()))?;
        }
        file.set_permissions(Permissions::from_mode(self.mode))?;
        Ok(fs::futimens(file, &self.times)?)
    }

    /// Whether `file` has this mode, owner and time.
    pub(super) fn describes(&self, file: &std::fs::Metadata) -> bool {
        let time = self.times.last_modification;
        file.mode() & 0o7777 == self.mode
            && (file.uid(), file.gid()) == self.owner
            && (file.mtime(), file.mtime_nsec()) == (time.tv_sec, time.tv_nsec)
    }

    fn attribute_bytes(&self) -> usize {
        let bytes = |(name, value): &Attribute| size_of::<Attribute>() + name.len() + value.len();
        self.attributes.iter().map(bytes).sum()
    }
}

/// The directories of a path, and its last name, which is `.` for the top.
pub(super) fn split(path: &Path) -> io::Result<(Vec<&OsStr>, &OsStr)> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => names.push(name),
            Component::CurDir => {}
            _ => return Err(invalid("the path points outside the volume")),
        }
    }
    let last = names.pop().unwrap_or(".".as_ref());
    Ok((names, last))
}

/// Tells a fault of the archive from one of the disk.
fn bad_path(error: io::Error) -> io::Error {
    match Errno::from_io_error(&error) {
        Some(Errno::NOTDIR | Errno::LOOP) => invalid("the path passes through a link or a file"),
        Some(Errno::NOENT) => invalid("the target of the link is not in the archive"),
        _ => error,
    }
}

fn parse_time(text: &str) -> Option<Timespec> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanoseconds: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    Some(Timespec {
        tv_sec: seconds.parse().ok()?,
        tv_nsec: nanoseconds.into(),
    })
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
