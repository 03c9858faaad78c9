//! Packs and unpacks the tar archives of `cp`, on the user's machine and for a container.
//!
//! Neither side trusts the other, and a container may change its files during the copy. So only the
//! path that the user has named is resolved as a whole. Below it, each step uses one name in an
//! open directory, and follows no symbolic link. Devices, pipes and sockets are left out.
#![expect(
    clippy::disallowed_types,
    reason = "runs on a thread or in a process of its own"
)]

use cli::context::{Copier, InputStream, Unpacker};
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, PipeWriter, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};
use tar::{Entry, EntryType, Header};
#[cfg(target_os = "linux")]
use worker::container::helper::open_regular;

/// Each level of directories costs a file descriptor and a stack frame.
const DEPTH_MAX: usize = 256;
/// The tar reader keeps the long names of an entry in memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;
pub(crate) const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

pub(crate) const LOCAL: Copier = Copier {
    pack: pack_local,
    unpack: unpack_local,
};

/// The file system of one side.
pub(crate) trait Root {
    /// Opens a directory by its whole path, with symbolic links.
    fn open_dir(&self, path: &Path) -> rustix::io::Result<OwnedFd>;

    /// Whether the entries of this directory are files, and not an interface of the kernel.
    fn has_files(&self, _dir: BorrowedFd<'_>) -> io::Result<bool> {
        Ok(true)
    }
}

/// Whom unpacked files belong to.
#[derive(Clone, Copy)]
pub(crate) enum Owner {
    ThisProcess,
    User(u32, u32),
    AsInArchive,
}

/// Writes `source` as a tar archive. Its entries begin with its name, or with `.` if it has none.
pub(crate) fn pack(root: &impl Root, source: &str, output: impl Write) -> io::Result<()> {
    let path = Path::new(source);
    let name = top_name(source);
    // With a slash at its end, a link to a directory means that directory.
    let (parent, entry) = match name.filter(|_| !source.ends_with('/')) {
        Some(name) => (parent_of(path), name),
        None => (path, OsStr::new(".")),
    };
    let parent = root.open_dir(parent).map_err(|error| about(path, error))?;
    if !root.has_files(parent.as_fd())? {
        return Err(about(path, invalid("files of the kernel cannot be copied")));
    }

    let mut packer = Packer {
        root,
        archive: tar::Builder::new(output),
    };
    let top = Path::new(name.unwrap_or(".".as_ref()));
    match packer.add(parent.as_fd(), entry, top, 0) {
        Ok(true) => packer.archive.into_inner()?.flush(),
        failed => {
            // Dropping the builder would end the archive, as if it were complete.
            std::mem::forget(packer);
            let unsupported = || about(path, invalid("it is no file, directory or link"));
            Err(failed.err().unwrap_or_else(unsupported))
        }
    }
}

/// Unpacks an archive. An existing directory `destination` receives its entries. Otherwise its top
/// entry gets that name. If `source` is given, the archive may have nothing but that.
pub(crate) fn unpack(
    root: &impl Root,
    destination: &str,
    source: Option<&str>,
    owner: Owner,
    input: impl Read,
) -> io::Result<()> {
    let path = Path::new(destination);
    let (dir, new_name) = match (root.open_dir(path), path.file_name()) {
        (Ok(dir), _) => (dir, None),
        (Err(Errno::NOENT | Errno::NOTDIR), Some(name)) => {
            let parent = root.open_dir(parent_of(path));
            (parent.map_err(|it| about(parent_of(path), it))?, Some(name))
        }
        (Err(error), _) => return Err(about(path, error)),
    };

    let budget = std::cell::Cell::new(HEADERS_BYTES_MAX);
    let mut archive = tar::Archive::new(Bounded(input, &budget));
    let mut top = source.map(|source| top_name(source).unwrap_or(".".as_ref()).to_owned());
    for (index, entry) in archive.entries()?.enumerate() {
        let mut entry = entry?;
        budget.set(entry.size().saturating_add(HEADERS_BYTES_MAX));
        let original = entry.path()?.into_owned();
        let mut names = names_of(&original).map_err(|error| about(&original, error))?;

        // The other side must not choose which files of the destination are replaced.
        if top.is_some() || new_name.is_some() {
            let first = names.first().cloned().unwrap_or(".".into());
            let top = top.get_or_insert_with(|| first.clone());
            if top != "." && *top != first {
                return Err(about(&original, invalid("it is not a part of the source")));
            }
            if let Some(new_name) = new_name {
                names.splice(..usize::from(top != "."), [new_name.to_owned()]);
            }
        }

        let is_dir = entry.header().entry_type().is_dir();
        if index == 0 && new_name.is_some() && destination.ends_with('/') && !is_dir {
            return Err(about(path, invalid("there is no such directory")));
        }
        // The next copy to the same destination would follow the link, wherever it leads.
        if source.is_some()
            && entry.header().entry_type().is_symlink()
            && names.len() == 1
            && top.as_deref() != Some(".".as_ref())
        {
            return Err(about(
                &original,
                invalid("it is a link: copy the path to which it points"),
            ));
        }
        create(dir.as_fd(), &names, &mut entry, owner).map_err(|error| about(&original, error))?;
        budget.set(HEADERS_BYTES_MAX);
    }

    // The reader also ends without an error if the input stops between two entries.
    let mut rest = archive.into_inner().0;
    if io::copy(&mut rest, &mut io::sink())? == 0 {
        return Err(invalid("the archive is incomplete"));
    }
    Ok(())
}

struct Packer<'a, R, W: Write> {
    root: &'a R,
    archive: tar::Builder<W>,
}

impl<R: Root, W: Write> Packer<'_, R, W> {
    /// Adds the entry `name` of `parent` as `path`. Returns false if it is left out.
    fn add(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        path: &Path,
        depth: usize,
    ) -> io::Result<bool> {
        let stat = match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) if depth > 0 => return Ok(false),
            stat => stat.map_err(|error| about(path, error))?,
        };

        let added = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => return self.add_dir(parent, name, path, depth).map(|()| true),
            FileType::RegularFile => self.add_file(parent, name, path),
            FileType::Symlink => {
                let target = fs::readlinkat(parent, name, Vec::new())?;
                let target = Path::new(OsStr::from_bytes(target.as_bytes()));
                let mut header = header(EntryType::Symlink, &stat);
                self.archive.append_link(&mut header, path, target)
            }
            _ => return Ok(false),
        };
        added.map(|()| true).map_err(|error| about(path, error))
    }

    fn add_dir(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        path: &Path,
        depth: usize,
    ) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(about(path, invalid("it is nested too deeply")));
        }
        let dir = enter(parent, name).map_err(|error| about(path, error))?;
        let mut header = header(EntryType::Directory, &fs::fstat(&dir)?);
        self.archive.append_data(&mut header, path, io::empty())?;
        if !self.root.has_files(dir.as_fd())? {
            return Ok(());
        }

        for entry in fs::Dir::read_from(&dir)? {
            let entry = entry?;
            let child = OsStr::from_bytes(entry.file_name().to_bytes());
            if child != "." && child != ".." {
                self.add(dir.as_fd(), child, &path.join(child), depth + 1)?;
            }
        }
        Ok(())
    }

    fn add_file(&mut self, parent: BorrowedFd<'_>, name: &OsStr, path: &Path) -> io::Result<()> {
        let file = open_regular(parent, name)?;
        let stat = fs::fstat(&file)?;
        let length = stat.st_size.cast_unsigned();
        let mut header = header(EntryType::Regular, &stat);
        header.set_size(length);

        let mut contents = file.take(length);
        self.archive.append_data(&mut header, path, &mut contents)?;
        if contents.limit() > 0 {
            return Err(invalid("it was truncated while it was read"));
        }
        Ok(())
    }
}

fn header(kind: EntryType, stat: &Stat) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode((u64::from(stat.st_mode) & 0o7777) as u32);
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(stat.st_mtime.max(0).cast_unsigned());
    header
}

/// Creates `entry` at `names` below `top`. Existing directories stay as they are.
fn create(
    top: BorrowedFd<'_>,
    names: &[OsString],
    entry: &mut Entry<'_, impl Read>,
    owner: Owner,
) -> io::Result<()> {
    let Some((name, parents)) = names.split_last() else {
        return Ok(());
    };
    let header = entry.header();
    let id = |id: u64| u32::try_from(id).map_err(|_| invalid("its owner is invalid"));
    let ids = match owner {
        Owner::ThisProcess => None,
        Owner::User(uid, gid) => Some((uid, gid)),
        Owner::AsInArchive => Some((id(header.uid()?)?, id(header.gid()?)?)),
    };
    if ids.is_some_and(|(uid, gid)| uid == u32::MAX || gid == u32::MAX) {
        return Err(invalid("its owner is invalid"));
    }
    let ids = ids.map(|(uid, gid)| (Uid::from_raw(uid), Gid::from_raw(gid)));
    // A setuid bit was meant for the owner in the archive.
    let mask = if matches!(owner, Owner::AsInArchive) {
        0o7777
    } else {
        0o777
    };
    let mode = header.mode()? & mask;

    let mut dir = enter(top, ".".as_ref())?;
    for parent in parents {
        dir = make_dir(dir.as_fd(), parent, 0o755, ids)?;
    }
    let dir = dir.as_fd();
    match header.entry_type() {
        EntryType::Directory => make_dir(dir, name, mode, ids).map(drop),
        EntryType::Regular | EntryType::GNUSparse | EntryType::Continuous => {
            replace(dir, name, |temporary| {
                write_file(dir, temporary, entry, mode, ids)
            })
        }
        EntryType::Symlink => replace(dir, name, |temporary| {
            let target = entry.link_name()?.unwrap_or_default();
            fs::symlinkat(&*target, dir, temporary)?;
            if let Some((uid, gid)) = ids {
                fs::chownat(
                    dir,
                    temporary,
                    Some(uid),
                    Some(gid),
                    AtFlags::SYMLINK_NOFOLLOW,
                )?;
            }
            Ok(())
        }),
        EntryType::Link => Err(invalid(
            "it is a hard link: create the archive with `tar --hard-dereference`",
        )),
        _ => Ok(()),
    }
}

fn make_dir(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    mode: u32,
    ids: Option<(Uid, Gid)>,
) -> io::Result<OwnedFd> {
    let is_new = match fs::mkdirat(parent, name, Mode::RWXU) {
        Err(Errno::EXIST) => false,
        made => made.map(|()| true)?,
    };
    let dir = enter(parent, name).map_err(|error| match error {
        Errno::NOTDIR | Errno::LOOP => invalid("the destination has a file or link in its place"),
        error => error.into(),
    })?;

    if is_new {
        // Its owner must be able to create its entries.
        set_access(dir.as_fd(), mode | 0o700, ids)?;
    }
    Ok(dir)
}

/// Lets `make` create a temporary entry, and renames that to `name`. So a copy that breaks off
/// leaves the old file, and whatever was at `name` is never opened.
fn replace(
    dir: BorrowedFd<'_>,
    name: &OsStr,
    make: impl FnOnce(&str) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = format!(".seaworthy-cp-{}", std::process::id());
    fs::unlinkat(dir, &temporary, AtFlags::empty()).ok();

    let rename = || match fs::renameat(dir, &temporary, dir, name) {
        Err(Errno::ISDIR) => Err(invalid("the destination has a directory in its place")),
        Err(Errno::BUSY) => Err(invalid("it is a mounted file: change it with `apply`")),
        renamed => Ok(renamed?),
    };
    let replaced = make(&temporary).and_then(|()| {
        sync_if_replacing(dir, &temporary, name)?;
        rename()
    });
    if replaced.is_err() {
        fs::unlinkat(dir, &temporary, AtFlags::empty()).ok();
    }
    replaced
}

/// Without this, a power loss could take both the old and the new contents.
fn sync_if_replacing(dir: BorrowedFd<'_>, temporary: &str, name: &OsStr) -> io::Result<()> {
    if fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()
        && let Ok(file) = open_regular(dir, temporary.as_ref())
    {
        file.sync_all()?;
    }
    Ok(())
}

fn write_file(
    dir: BorrowedFd<'_>,
    name: &str,
    entry: &mut Entry<'_, impl Read>,
    mode: u32,
    ids: Option<(Uid, Gid)>,
) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR)?);
    if io::copy(entry, &mut file)? != entry.size() {
        return Err(invalid("the archive is incomplete"));
    }

    set_access(file.as_fd(), mode, ids)?;
    let modified = UNIX_EPOCH.checked_add(Duration::from_secs(entry.header().mtime()?));
    modified.map_or(Ok(()), |time| file.set_modified(time))
}

fn set_access(file: BorrowedFd<'_>, mode: u32, ids: Option<(Uid, Gid)>) -> io::Result<()> {
    if let Some((uid, gid)) = ids {
        fs::fchown(file, Some(uid), Some(gid))?;
    }
    Ok(fs::fchmod(file, Mode::from_raw_mode(mode as fs::RawMode))?)
}

fn enter(parent: BorrowedFd<'_>, name: &OsStr) -> rustix::io::Result<OwnedFd> {
    fs::openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())
}

#[cfg(not(target_os = "linux"))]
fn open_regular(dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(fs::openat(dir, name, flags, Mode::empty())?.into())
}

/// The name under which `source` is copied. None if only its contents are, as for `DIR/.`.
fn top_name(source: &str) -> Option<&OsStr> {
    let name = Path::new(source).file_name();
    name.filter(|_| !source.ends_with("/."))
}

fn parent_of(path: &Path) -> &Path {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// The parts of an entry's path.
fn names_of(path: &Path) -> io::Result<Vec<OsString>> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    let name = |part| match part {
        Component::Normal(name) => Ok(name.to_owned()),
        _ => Err(invalid("its path leads out of the destination")),
    };
    parts.map(name).collect()
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn about(path: &Path, error: impl Into<io::Error>) -> io::Error {
    io::Error::other(format!("{path:?}: {}", error.into()))
}

/// Fails when it has read as many bytes as the cell allows.
struct Bounded<'a, R>(R, &'a std::cell::Cell<u64>);

impl<R: Read> Read for Bounded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        let left = self.1.get().checked_sub(length as u64);
        let left = left.ok_or_else(|| invalid("the headers of the archive are too long"))?;
        self.1.set(left);
        Ok(length)
    }
}

/// The user's machine.
struct Local;

impl Root for Local {
    fn open_dir(&self, path: &Path) -> rustix::io::Result<OwnedFd> {
        fs::open(path, DIRECTORY, Mode::empty())
    }
}

/// Feeds a thread that unpacks.
struct LocalUnpacker {
    pipe: Option<PipeWriter>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

fn pack_local(source: &str) -> io::Result<InputStream> {
    fs::lstat(source).map_err(|error| about(Path::new(source), error))?;
    let source = source.to_owned();
    crate::archiver::from_thread(move |output| pack(&Local, &source, output))
}

fn unpack_local(
    destination: &str,
    source: &str,
    keep_owners: bool,
) -> io::Result<Box<dyn Unpacker>> {
    // As with `tar`, only root can give files away.
    let owner = if keep_owners && rustix::process::geteuid().is_root() {
        Owner::AsInArchive
    } else {
        Owner::ThisProcess
    };
    let destination = destination.to_owned();
    let source = source.to_owned();

    let (input, pipe) = io::pipe()?;
    let work = move || unpack(&Local, &destination, Some(&source), owner, input);
    Ok(Box::new(LocalUnpacker {
        pipe: Some(pipe),
        thread: Some(std::thread::Builder::new().spawn(work)?),
    }))
}

impl Unpacker for LocalUnpacker {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self.pipe.as_mut().map(|pipe| pipe.write_all(bytes)) {
            Some(Err(broken)) => self.finish().and(Err(broken)),
            _ => Ok(()),
        }
    }

    fn finish(&mut self) -> io::Result<()> {
        self.pipe = None;
        let thread = self.thread.take();
        thread.map_or(Ok(()), |it| it.join().expect("a panic ends the process"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{create_dir_all, read_to_string, write};

    fn copy(dir: &Path, source: &str, destination: &str) -> io::Result<()> {
        let [source, destination] =
            [source, destination].map(|it| format!("{}/{it}", dir.display()));
        let mut archive = Vec::new();
        pack(&Local, &source, &mut archive)?;
        unpack(
            &Local,
            &destination,
            Some(&source),
            Owner::ThisProcess,
            &archive[..],
        )
    }

    #[test]
    fn paths_mean_what_they_mean_in_docker_cp() {
        for (source, destination, expected) in [
            ("src/sub/file", "new", Some("new")),
            ("src/sub/file", "old", Some("old")),
            ("src/sub/file", "dir", Some("dir/file")),
            ("src/sub/file", "new/", None),
            ("src/sub/file", "new/file", None),
            ("src", "new", Some("new/sub/file")),
            ("src/", "dir", Some("dir/src/sub/file")),
            ("src/.", "dir", Some("dir/sub/file")),
            ("src/.", "new", Some("new/sub/file")),
            ("src", "old", None),
            ("missing", "dir", None),
        ] {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            create_dir_all(root.join("src/sub")).unwrap();
            create_dir_all(root.join("dir")).unwrap();
            write(root.join("src/sub/file"), "new").unwrap();
            write(root.join("old"), "old").unwrap();

            let result = copy(root, source, destination);
            assert_eq!(
                result.is_ok(),
                expected.is_some(),
                "{source} {destination}: {result:?}"
            );
            if let Some(path) = expected {
                assert_eq!(read_to_string(root.join(path)).unwrap(), "new");
            }
        }
    }

    /// An archive of links (`name -> target`) and of files with the contents `evil`.
    fn archive(entries: &[&str]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for entry in entries {
            let (name, target) = entry.split_once(" -> ").unwrap_or((entry, ""));
            let contents = if target.is_empty() { "evil" } else { "" };
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            if !target.is_empty() {
                header.set_entry_type(EntryType::Symlink);
                header.set_link_name(target).unwrap();
            }
            header.set_mode(0o644);
            header.set_size(contents.len() as u64);
            header.set_cksum();
            archive.append(&header, contents.as_bytes()).unwrap();
        }
        archive.into_inner().unwrap()
    }

    #[test]
    fn an_archive_changes_nothing_but_the_requested_path() {
        let complete = archive(&["victim"]);
        for (source, archive) in [
            ("/logs", archive(&["victim"])),
            ("/logs", archive(&["logs/../victim"])),
            ("/logs", archive(&["logs/link -> ..", "logs/link/victim"])),
            ("/logs", archive(&["logs -> .", "logs/victim"])),
            ("/victim", complete[..514].to_vec()),
        ] {
            let root = tempfile::tempdir().unwrap();
            let victim = root.path().join("victim");
            write(&victim, "intact").unwrap();

            let destination = root.path().to_str().unwrap();
            let result = unpack(
                &Local,
                destination,
                Some(source),
                Owner::ThisProcess,
                &archive[..],
            );
            assert!(result.is_err());
            assert_eq!(read_to_string(victim).unwrap(), "intact");
        }
    }
}
