//! Unpacks a tar archive from anybody into a directory that nobody else uses.
//!
//! No path or link leads out of the directory ([`Tree`]). The memory does not grow with the
//! archive, and the files are no larger than it is.

use super::about;
use super::pax::{self, BLOCK_BYTES, Records};
use crate::container::tree::{DEPTH_MAX, Dir, Missing, Tree, invalid};
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags};
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};
use tar::{EntryType, Header};

/// Maximum length of the extended headers of an entry and of the directories above it.
const EXTENSION_BYTES_MAX: u64 = 4 << 20;
/// Such a piece of a file becomes a hole.
const ZEROS: &[u8] = &[0; 4096];

pub(super) struct Unpacker {
    tree: Tree,
    /// Open from the start, so that its sync reports every write that has failed.
    top: File,
    expected: Expected,
    /// The beginning of a header or of an extension.
    buffer: Vec<u8>,
    /// Bytes to skip before what is expected.
    padding: usize,
    /// The extensions for the next entry, and their length.
    extensions: (Records, u64),
    /// Directories get their mode and time when the archive leaves them.
    dirs: Vec<(File, Entry)>,
    pub(super) offset: u64,
    /// See [`pax::IMPORTED`].
    pub(super) imported: Vec<u8>,
}

enum Expected {
    Header,
    Extension(EntryType, usize),
    /// With the number of bytes that were written.
    Contents(File, Entry, u64),
    /// Only zeros follow the end.
    Nothing,
}

struct Entry {
    /// Empty for the top directory.
    path: PathBuf,
    bytes: u64,
    mode: u32,
    owner: (u32, u32),
    times: Timestamps,
    records: Records,
    extension_bytes: u64,
}

impl Unpacker {
    pub(super) fn new(top: &Path) -> io::Result<Self> {
        Ok(Unpacker {
            tree: Tree::open(top)?,
            top: File::open(top)?,
            expected: Expected::Header,
            buffer: Vec::new(),
            padding: 0,
            extensions: Default::default(),
            dirs: Vec::new(),
            offset: 0,
            imported: Vec::new(),
        })
    }

    /// Takes the next bytes of the archive. Nothing may follow an error.
    pub(super) fn add(&mut self, mut part: &[u8]) -> io::Result<()> {
        self.offset += part.len() as u64;
        while !part.is_empty() {
            if self.padding > 0 {
                self.padding -= take(&mut part, self.padding as u64).len();
                continue;
            }
            self.expected = match std::mem::replace(&mut self.expected, Expected::Nothing) {
                Expected::Header => match self.collect(&mut part, BLOCK_BYTES) {
                    Some(block) => self.header(&block)?,
                    None => Expected::Header,
                },
                Expected::Extension(kind, length) => match self.collect(&mut part, length) {
                    Some(bytes) => self.extension(kind, bytes)?,
                    None => Expected::Extension(kind, length),
                },
                Expected::Contents(file, entry, at) => {
                    let (piece, path) = (take(&mut part, entry.bytes - at), entry.path.clone());
                    self.contents(file, entry, at, piece)
                        .map_err(|error| about(&path, &error))?
                }
                Expected::Nothing if is_zero(take(&mut part, ZEROS.len() as u64)) => {
                    Expected::Nothing
                }
                Expected::Nothing => return Err(invalid("the archive has data after its end")),
            };
        }
        Ok(())
    }

    /// Makes the files durable.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        if !matches!(self.expected, Expected::Nothing) {
            return Err(invalid(
                "the input is not a complete, uncompressed tar archive",
            ));
        }
        while let Some((dir, entry)) = self.dirs.pop() {
            entry.apply(&dir)?;
        }
        Ok(fs::syncfs(&self.top)?)
    }

    /// Returns `length` bytes when they have all arrived.
    fn collect(&mut self, part: &mut &[u8], length: usize) -> Option<Vec<u8>> {
        let missing = length - self.buffer.len();
        self.buffer.extend_from_slice(take(part, missing as u64));
        (self.buffer.len() == length).then(|| std::mem::take(&mut self.buffer))
    }

    fn header(&mut self, block: &[u8]) -> io::Result<Expected> {
        if is_zero(block) {
            return Ok(Expected::Nothing);
        }
        let header = Header::from_byte_slice(block);
        let mut checked = header.clone();
        checked.set_cksum();
        if header.cksum().ok() != checked.cksum().ok() {
            return Err(invalid(
                "the input is damaged, or no tar archive; if it is compressed, pipe it through a program such as `gunzip`",
            ));
        }
        let kind = header.entry_type();
        if matches!(
            kind,
            EntryType::XHeader
                | EntryType::XGlobalHeader
                | EntryType::GNULongName
                | EntryType::GNULongLink
        ) {
            let held: u64 = self.dirs.iter().map(|(_, dir)| dir.extension_bytes).sum();
            let length = header.entry_size()?;
            if length.saturating_add(held + self.extensions.1) > EXTENSION_BYTES_MAX {
                return Err(invalid("the headers of the archive are too long"));
            }
            self.extensions.1 += length;
            return Ok(Expected::Extension(kind, length as usize));
        }
        let (mut records, extension_bytes) = std::mem::take(&mut self.extensions);
        let path = records
            .remove("path")
            .unwrap_or_else(|| header.path_bytes().into_owned());
        let path = Path::new(OsStr::from_bytes(&path));
        let entry = Entry::read(header, path, records, extension_bytes);
        entry
            .and_then(|entry| self.create(header, entry))
            .map_err(|error| about(path, &error))
    }

    fn extension(&mut self, kind: EntryType, mut bytes: Vec<u8>) -> io::Result<Expected> {
        self.padding = pax::padding(bytes.len() as u64);
        let records = &mut self.extensions.0;
        if kind == EntryType::XHeader {
            records.extend(
                pax::decode(&bytes).ok_or_else(|| invalid("a header of the archive is damaged"))?,
            );
        } else if kind != EntryType::XGlobalHeader {
            bytes.pop_if(|last| *last == 0);
            let key = if kind.is_gnu_longname() {
                "path"
            } else {
                "linkpath"
            };
            records.insert(key.into(), bytes);
        }
        Ok(Expected::Header)
    }

    fn create(&mut self, header: &Header, entry: Entry) -> io::Result<Expected> {
        let (kind, path) = (header.entry_type(), entry.path.clone());
        let is_left =
            |(_, dir): &mut (File, Entry)| path == dir.path || !path.starts_with(&dir.path);
        while let Some((dir, left)) = self.dirs.pop_if(is_left) {
            left.apply(&dir)?;
        }
        let (dir, name) = self.parent(&path, Missing::Create)?;
        if kind.is_dir() {
            let comment = entry.records.get("comment").filter(|_| name == ".");
            if let Some(imported) = comment.and_then(|text| text.strip_prefix(pax::IMPORTED)) {
                self.imported = imported.to_vec();
            }
            dir.make_dir(name)?;
            self.dirs
                .extend(dir.open_dir(name)?.map(|made| (made, entry)));
            return Ok(Expected::Header);
        }
        if dir.is_dir(name)? {
            return Err(invalid("it would replace a directory"));
        }
        let short = header.link_name_bytes().unwrap_or_default();
        let link = entry.records.get("linkpath").map_or(&*short, Vec::as_slice);
        let link = Path::new(OsStr::from_bytes(link));
        // This is how tar stores a file that was named twice.
        if kind.is_hard_link() && relative(link)? == path {
            return Ok(Expected::Header);
        }
        dir.remove(name)?;
        match kind {
            EntryType::Regular | EntryType::Continuous => {
                return self.contents(dir.make_file(name)?, entry, 0, b"");
            }
            EntryType::Link => {
                let first = relative(link)?;
                let (source, from) = self.parent(&first, Missing::Skip)?;
                dir.make_hard_link(name, &source, from)?;
            }
            EntryType::Symlink => {
                dir.make_link(name, link, is_root().then_some(entry.owner))?;
                fs::utimensat(&dir.fd, name, &entry.times, AtFlags::SYMLINK_NOFOLLOW)?;
            }
            EntryType::Fifo => {
                fs::mknodat(&dir.fd, name, FileType::Fifo, Mode::RUSR, 0)?;
                let pipe = fs::openat(
                    &dir.fd,
                    name,
                    OFlags::NONBLOCK | OFlags::CLOEXEC,
                    Mode::empty(),
                )?;
                entry.apply(&pipe.into())?;
            }
            _ => {
                return Err(invalid(
                    "a volume can get only files, directories, links and pipes",
                ));
            }
        }
        Ok(Expected::Header)
    }

    fn contents(
        &mut self,
        file: File,
        entry: Entry,
        mut at: u64,
        mut bytes: &[u8],
    ) -> io::Result<Expected> {
        let page = ZEROS.len() as u64;
        while !bytes.is_empty() {
            let piece = take(&mut bytes, page - at % page);
            if !is_zero(piece) {
                file.write_all_at(piece, at)?;
            }
            at += piece.len() as u64;
        }
        if at < entry.bytes {
            return Ok(Expected::Contents(file, entry, at));
        }
        file.set_len(at)?;
        entry.apply(&file)?;
        self.padding = pax::padding(at);
        Ok(Expected::Header)
    }

    fn parent<'a>(&self, path: &'a Path, missing: Missing) -> io::Result<(Dir, &'a OsStr)> {
        let dir = self.tree.dir(path.parent().unwrap_or(path), missing)?;
        let dir = dir.ok_or_else(|| invalid("the target of the link is not in the archive"))?;
        Ok((dir, path.file_name().unwrap_or(".".as_ref())))
    }
}

impl Entry {
    fn read(
        header: &Header,
        path: &Path,
        records: Records,
        extension_bytes: u64,
    ) -> io::Result<Self> {
        if header.entry_type().is_gnu_sparse()
            || records.keys().any(|key| key.starts_with("GNU.sparse."))
        {
            return Err(invalid(
                "create the archive without --sparse: zeros become holes anyway",
            ));
        }
        let damaged = || invalid("its header has an invalid number");
        let text = |key: &str| records.get(key).map(|value| String::from_utf8_lossy(value));
        let number =
            |key, short: io::Result<u64>| text(key).map_or(short.ok(), |text| text.parse().ok());
        // The highest id means "unchanged".
        let id = |key, short| {
            u32::try_from(number(key, short)?)
                .ok()
                .filter(|id| *id < u32::MAX)
        };
        let time = match text("mtime") {
            Some(text) => parse_time(&text).ok_or_else(damaged)?,
            None => Timespec {
                tv_sec: header.mtime()?.cast_signed(),
                tv_nsec: 0,
            },
        };
        Ok(Entry {
            path: relative(path)?,
            bytes: number("size", header.entry_size()).ok_or_else(damaged)?,
            mode: header.mode()? & 0o7777,
            owner: id("uid", header.uid())
                .zip(id("gid", header.gid()))
                .ok_or_else(damaged)?,
            times: Timestamps {
                last_access: time,
                last_modification: time,
            },
            records,
            extension_bytes,
        })
    }

    /// The owner comes first, because a new one clears the setuid bits and the capabilities. The
    /// tasks of a worker that is not root have one user, who then owns all files.
    fn apply(&self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        if (metadata.uid(), metadata.gid()) != self.owner && is_root() {
            fchown(file, Some(self.owner.0), Some(self.owner.1))?;
        }
        for (key, value) in &self.records {
            if let Some(name) = key
                .strip_prefix(pax::ATTRIBUTE)
                .filter(|name| pax::is_kept(name))
            {
                let set = fs::fsetxattr(file, name, value, XattrFlags::empty());
                set.map_err(|error| about(name.as_ref(), &error.into()))?;
            }
        }
        file.set_permissions(Permissions::from_mode(self.mode))?;
        Ok(fs::futimens(file, &self.times)?)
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

fn relative(path: &Path) -> io::Result<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    if !parts
        .clone()
        .all(|part| matches!(part, Component::Normal(_)))
    {
        return Err(invalid("the path leads out of the volume"));
    }
    if parts.clone().count() > DEPTH_MAX {
        return Err(invalid("directories are nested too deeply"));
    }
    Ok(parts.collect())
}

/// Takes up to `bytes` from the front of `part`.
fn take<'a>(part: &mut &'a [u8], bytes: u64) -> &'a [u8] {
    let (taken, rest) = part.split_at(bytes.min(part.len() as u64) as usize);
    *part = rest;
    taken
}

fn is_zero(piece: &[u8]) -> bool {
    ZEROS.starts_with(piece)
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
