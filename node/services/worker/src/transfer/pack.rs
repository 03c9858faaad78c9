//! Writes a directory as a tar archive. Sockets and devices are left out.
//!
//! The archive stays proportional to what the files take on disk: holes are skipped, and paths that
//! exceed `PATH_MAX` are not spelled out, which would be quadratic in the depth.

use super::pax::{self, ATTRIBUTE_BYTES_MAX, Records};
use super::sparse::{self, Extents};
use crate::tree::{Entry, Event, Walker, about};
use rustix::fs::{self, FileType, Stat};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use tar::{EntryType, Header};
use worker_protocol::segments;
use worker_protocol::volume::ARCHIVE_END;

/// How far the times of files can be behind the clock.
const TICK_MS: i64 = 10;
/// `PATH_MAX`. `tar` could not extract a longer path either.
const PATH_BYTES_MAX: usize = 4096;
/// The memory for the paths of files with several hard links. Further files get a number.
const LINK_PATHS_BYTES_MAX: usize = 128 << 20;

#[derive(Default)]
pub(crate) struct Packer {
    /// `None` after the last entry.
    walker: Option<Walker>,
    /// The file that is being read.
    contents: Option<Contents>,
    /// Files with several hard links, by device and inode.
    links: BTreeMap<(u64, u64), LinkTarget>,
    link_paths_bytes: usize,
    /// See [`pax::IMPORTED`].
    imported: Vec<u8>,
    /// Bytes that were not returned yet.
    out: Vec<u8>,
    began_ms: i64,
    /// If none has changed, the archive has the files of one moment.
    pub(super) changed_files: u64,
}

/// A stretch of an archive.
pub(crate) enum Piece<'a> {
    Bytes(Vec<u8>),
    Contents(&'a File, Range<u64>),
}

/// An entry of an archive, whose contents the caller reads.
pub(crate) struct PackedMember {
    /// Its path, cut off after [`segments::PATH_BYTES_MAX`].
    pub(crate) path: Vec<u8>,
    /// Everything that precedes the contents.
    pub(crate) headers: Vec<u8>,
    pub(crate) contents: Option<Contents>,
}

pub(crate) struct Contents {
    pub(crate) file: File,
    /// From before anything else was read of the file.
    pub(crate) stat: Stat,
    /// The extents that are not in the archive yet.
    pub(crate) left: Extents,
    /// The number of zeros that follow them.
    pub(crate) padding: usize,
}

enum LinkTarget {
    Path(PathBuf),
    /// See [`pax::LINK_ID`].
    Id(usize),
}

/// What the headers of an entry say, besides its `Stat`.
struct Member {
    kind: EntryType,
    path: PathBuf,
    link: PathBuf,
    bytes: u64,
    records: Records,
}

impl Packer {
    pub(super) fn empty() -> Self {
        Packer {
            out: ARCHIVE_END.to_vec(),
            ..Packer::default()
        }
    }

    pub(crate) fn new(top: &Path, imported: &[u8], now_ms: u64) -> io::Result<Self> {
        Ok(Packer {
            walker: Some(Walker::open(top)?),
            imported: imported.to_vec(),
            began_ms: now_ms.cast_signed(),
            ..Packer::default()
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.walker.is_none() && self.out.is_empty()
    }

    /// The packer must not be used after an error.
    pub(crate) fn next_part(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        while self.out.len() < bytes_max
            && let Some(mut walker) = self.walker.take()
        {
            if let Some(contents) = self.contents.take() {
                self.add_contents(contents, bytes_max - self.out.len())?;
            } else if let Some(entry) = walker.next_entry()? {
                match self.add(&entry) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        self.changed_files += 1;
                        walker.skip_directory();
                    }
                    added => added.map_err(|error| about(entry.path, &error))?,
                }
            } else {
                self.changed_files += walker.vanished;
                self.out.extend(ARCHIVE_END);
                break;
            }
            self.walker = Some(walker);
        }
        let rest = self.out.split_off(bytes_max.min(self.out.len()));
        Ok(std::mem::replace(&mut self.out, rest))
    }

    /// Like [`Packer::next_part`], but leaves it to the caller to read the contents of files.
    pub(crate) fn next_piece(&mut self) -> io::Result<Option<Piece<'_>>> {
        if let Some(extent) = self
            .contents
            .as_mut()
            .and_then(|open| open.left.pop_front())
        {
            return Ok(self
                .contents
                .as_ref()
                .map(|open| Piece::Contents(&open.file, extent)));
        }
        // Asking for one byte stops after the next header, before any contents.
        let mut bytes = self.next_part(1)?;
        bytes.append(&mut self.out);
        Ok((!bytes.is_empty()).then_some(Piece::Bytes(bytes)))
    }

    /// Instead of [`Packer::next_part`]. The end of the archive is left out. After an error it
    /// continues with the next entry.
    pub(crate) fn next_member(&mut self) -> io::Result<Option<PackedMember>> {
        let Some(mut walker) = self.walker.take() else {
            return Ok(None);
        };
        let member = self.pack_member(&mut walker);
        self.walker = Some(walker);
        member
    }

    fn pack_member(&mut self, walker: &mut Walker) -> io::Result<Option<PackedMember>> {
        while let Some(entry) = walker.next_entry()? {
            let added = self.add(&entry).map_err(|error| about(entry.path, &error));
            let path = entry.path.as_os_str().as_bytes();
            let member = PackedMember {
                path: path[..path.len().min(segments::PATH_BYTES_MAX)].to_vec(),
                headers: std::mem::take(&mut self.out),
                contents: self.contents.take(),
            };

            match added {
                Ok(()) if member.headers.is_empty() => {}
                Ok(()) => return Ok(Some(member)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => walker.skip_directory(),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    fn add(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        match (entry.event, entry.kind()) {
            (Event::Leave, _) => self.count_change(&entry.stat),
            (Event::Mount, _) => {
                return Err(io::Error::other(
                    "this is a mount point inside the volume, and a copy would omit its files: \
                     unmount it on the worker, or make it a volume of its own",
                ));
            }
            (Event::Enter, _) => {
                let mut member = Member::new(EntryType::Directory, entry);
                member.path.push("");
                add_attributes(&open(entry)?.0, &mut member.records);
                if entry.depth == 0 && !self.imported.is_empty() {
                    member
                        .records
                        .set("comment", [pax::IMPORTED, &self.imported].concat());
                }
                self.add_header(member, &entry.stat)?;
            }
            (Event::Leaf, FileType::RegularFile) => self.add_file(entry)?,
            (Event::Leaf, FileType::Symlink) => {
                let target = fs::readlinkat(entry.parent, entry.name, Vec::new())?;
                let mut member = Member::new(EntryType::Symlink, entry);
                member.link = OsStr::from_bytes(target.as_bytes()).into();
                self.track_links(&mut member, &entry.stat);
                self.add_header(member, &entry.stat)?;
            }
            (Event::Leaf, FileType::Fifo) => {
                let mut member = Member::new(EntryType::Fifo, entry);
                self.track_links(&mut member, &entry.stat);
                self.add_header(member, &entry.stat)?;
            }
            (Event::Leaf, _) => {}
        }
        Ok(())
    }

    fn add_file(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        let (file, stat) = open(entry)?;
        let mut member = Member::new(EntryType::Regular, entry);
        self.track_links(&mut member, &stat);
        if member.kind.is_hard_link() {
            self.count_change(&stat);
            return self.add_header(member, &stat);
        }
        add_attributes(&file, &mut member.records);
        let length = stat.st_size.cast_unsigned();
        let left = sparse::extents_of(&file, length)?;
        let (stored, mut map) = (sparse::stored_bytes(&left), Vec::new());
        if stored < length {
            map = sparse::encode(&left, length, &mut member.records);
            member
                .records
                .set(sparse::PATH, member.path.as_os_str().as_bytes());
            // Short enough to need no `path` record, which some programs would prefer.
            let name = &entry.name.as_bytes()[..entry.name.len().min(64)];
            member.path = Path::new(sparse::PLACEHOLDER_DIR).join(OsStr::from_bytes(name));
        }
        member.bytes = map.len() as u64 + stored;
        self.add_header(member, &stat)?;
        self.out.extend(map);
        let padding = pax::padding(stored);
        self.contents = Some(Contents {
            file,
            stat,
            left,
            padding,
        });
        Ok(())
    }

    /// Turns `member` into a hard link if the archive has its inode already.
    fn track_links(&mut self, member: &mut Member, stat: &Stat) {
        if stat.st_nlink < 2 {
            return;
        }
        let (inode, id) = ((stat.st_dev, stat.st_ino), self.links.len());
        if let Some(target) = self.links.get(&inode) {
            member.kind = EntryType::Link;
            member.link = match target {
                LinkTarget::Path(path) => path.clone(),
                LinkTarget::Id(id) => {
                    member.records.set(pax::LINK_ID, id.to_string());
                    omitted_path()
                }
            };
        } else if member.records.get(pax::DEPTH).is_some()
            || self.link_paths_bytes > LINK_PATHS_BYTES_MAX
        {
            member.records.set(pax::LINK_ID, id.to_string());
            self.links.insert(inode, LinkTarget::Id(id));
        } else {
            self.link_paths_bytes += member.path.as_os_str().len();
            self.links
                .insert(inode, LinkTarget::Path(member.path.clone()));
        }
    }

    fn add_contents(&mut self, mut contents: Contents, bytes_max: usize) -> io::Result<()> {
        let Some(piece) = sparse::take_front(&mut contents.left, bytes_max) else {
            self.out.resize(self.out.len() + contents.padding, 0);
            self.count_change(&fs::fstat(&contents.file)?);
            return Ok(());
        };
        let count = piece.end - piece.start;
        let end = self.out.len() + count as usize;
        contents.file.seek(SeekFrom::Start(piece.start))?;
        (&contents.file).take(count).read_to_end(&mut self.out)?;
        self.out.resize(end, 0); // The file may have shrunk.
        self.contents = Some(contents);
        Ok(())
    }

    fn count_change(&mut self, stat: &Stat) {
        let changed_ms = stat.st_ctime * 1_000 + stat.st_ctime_nsec / 1_000_000;
        self.changed_files += u64::from(changed_ms + TICK_MS >= self.began_ms);
    }

    fn add_header(&mut self, mut member: Member, stat: &Stat) -> io::Result<()> {
        let mut header = Header::new_ustar();
        let fields = header.as_old_mut();
        for (key, field, value) in [
            ("path", &mut fields.name, &member.path),
            ("linkpath", &mut fields.linkname, &member.link),
        ] {
            let value = value.as_os_str().as_bytes();
            let length = value.len().min(field.len());
            field[..length].copy_from_slice(&value[..length]);
            if length < value.len() {
                member.records.set(key, value);
            }
        }
        header.set_mode(stat.st_mode & 0o7777);
        header.set_uid(stat.st_uid.into());
        header.set_gid(stat.st_gid.into());
        header.set_mtime(stat.st_mtime.max(0).cast_unsigned());
        if stat.st_mtime_nsec != 0 || stat.st_mtime < 0 {
            let time = format!("{}.{:09}", stat.st_mtime, stat.st_mtime_nsec);
            member.records.set("mtime", time);
        }
        let mut add = |kind, bytes, contents: &[u8]| {
            header.set_entry_type(kind);
            header.set_size(bytes);
            header.set_cksum();
            self.out.extend_from_slice(header.as_bytes());
            self.out.extend_from_slice(contents);
            self.out
                .extend_from_slice(&ARCHIVE_END[..pax::padding(contents.len() as u64)]);
        };
        let encoded = member.records.encode();
        if encoded.len() as u64 > pax::EXTENSION_BYTES_MAX {
            return Err(io::Error::other(
                "its extended attributes are too large to be imported again: remove some",
            ));
        }
        if !encoded.is_empty() {
            add(EntryType::XHeader, encoded.len() as u64, &encoded);
        }
        add(member.kind, member.bytes, b"");
        Ok(())
    }
}

impl Member {
    fn new(kind: EntryType, entry: &Entry<'_>) -> Self {
        let mut records = Records::default();
        let path = if entry.path.as_os_str().len() <= PATH_BYTES_MAX {
            entry.path.to_owned()
        } else {
            records.set(pax::DEPTH, entry.depth.to_string());
            omitted_path().join(entry.name)
        };
        Member {
            kind,
            path,
            link: PathBuf::new(),
            bytes: 0,
            records,
        }
    }
}

/// Stands for a path that is not spelled out. It exceeds `NAME_MAX`, so that a program which does
/// not know our records fails with "File name too long", and does not misplace the entry.
fn omitted_path() -> PathBuf {
    format!("./{:_<256}", "use-seaworthy-volume-import").into()
}

/// An entry that a task has replaced by one of another type counts as deleted.
fn open(entry: &Entry<'_>) -> io::Result<(File, Stat)> {
    let file = entry.open()?;
    let stat = fs::fstat(&file)?;
    if FileType::from_raw_mode(stat.st_mode) != entry.kind() {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok((file, stat))
}

/// Some file systems have no extended attributes.
fn add_attributes(file: &File, records: &mut Records) {
    let mut names = vec![0_u8; ATTRIBUTE_BYTES_MAX];
    let length = fs::flistxattr(file, &mut names[..]).unwrap_or(0);
    let (names, mut total) = (names[..length].split(|byte| *byte == 0), 0);
    for name in names.filter(|name| pax::is_kept(name)) {
        let mut value = vec![0_u8; ATTRIBUTE_BYTES_MAX];
        if let Ok(length) = fs::fgetxattr(file, name, &mut value[..]) {
            records.set_attribute(name, &value[..length]);
            total += length as u64;
        }
        if total > pax::EXTENSION_BYTES_MAX {
            return; // The header is refused anyway.
        }
    }
}
