//! Writes a directory as a tar archive.
//!
//! A task may change the files meanwhile, and may try to lead the worker to others. So each step
//! opens one name in an open directory, and follows no link. Sockets and devices are left out.

use super::pax::{self, Records};
use super::{about, unless_missing};
use crate::container::tree::DEPTH_MAX;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tar::{EntryType, Header};
use worker_protocol::volume::ARCHIVE_END;

/// How far the times of files can be behind the clock.
const TICK_MS: i64 = 10;
/// The kernel's limit for an extended attribute, and for the list of their names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Packer {
    /// The open directories, each with its path and its remaining names, the next one last.
    dirs: Vec<(File, PathBuf, Vec<OsString>)>,
    /// The file that is being read, its length in the archive, and how much of that is left.
    file: Option<(File, u64, u64)>,
    /// The first path of each file with several, by device and inode.
    links: BTreeMap<(u64, u64), PathBuf>,
    /// Bytes that were not returned yet.
    out: Vec<u8>,
    began_ms: i64,
    /// If none has changed, the archive has the files of one moment.
    pub(super) changed_files: u64,
}

impl Packer {
    pub(super) fn empty() -> Self {
        Packer {
            out: ARCHIVE_END.to_vec(),
            ..Packer::default()
        }
    }

    pub(super) fn new(top: &Path, imported: &[u8], now_ms: u64) -> io::Result<Self> {
        let mut packer = Packer {
            began_ms: now_ms.cast_signed(),
            ..Packer::default()
        };
        let mut records = Records::new();
        if !imported.is_empty() {
            records.insert("comment".into(), [pax::IMPORTED, imported].concat());
        }
        packer.add_open(File::open(top)?, Path::new("."), records)?;
        Ok(packer)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.dirs.is_empty() && self.out.is_empty()
    }

    pub(super) fn next_part(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        while self.out.len() < bytes_max
            && let Some((_, dir, names)) = self.dirs.last_mut()
        {
            if self.file.is_some() {
                self.add_contents(bytes_max - self.out.len())?;
            } else if let Some(name) = names.pop() {
                let path = dir.join(&name);
                let added = unless_missing(self.add(&name, &path).map(|()| true));
                self.changed_files += u64::from(!added.map_err(|error| about(&path, &error))?);
            } else {
                self.dirs.pop();
                if self.dirs.is_empty() {
                    self.out.extend(ARCHIVE_END);
                }
            }
        }
        let rest = self.out.split_off(bytes_max.min(self.out.len()));
        Ok(std::mem::replace(&mut self.out, rest))
    }

    fn add(&mut self, name: &OsStr, path: &Path) -> io::Result<()> {
        let (dir, ..) = self.dirs.last().expect("the name is from this directory");
        let stat = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory | FileType::RegularFile => {
                // It may be a pipe by now, which would wait for a writer.
                let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
                let file = fs::openat(dir, name, flags, Mode::empty())?;
                self.add_open(file.into(), path, Records::new())?;
            }
            FileType::Symlink => {
                let to = fs::readlinkat(dir, name, Vec::new())?;
                self.add_header(
                    EntryType::Symlink,
                    path,
                    to.as_bytes(),
                    &stat,
                    Records::new(),
                );
            }
            FileType::Fifo => self.add_header(EntryType::Fifo, path, b"", &stat, Records::new()),
            _ => {}
        }
        Ok(())
    }

    fn add_open(&mut self, file: File, path: &Path, mut records: Records) -> io::Result<()> {
        let stat = fs::fstat(&file)?;
        let inode = (stat.st_dev, stat.st_ino);
        add_attributes(&file, &mut records);
        match (
            FileType::from_raw_mode(stat.st_mode),
            self.links.get(&inode).cloned(),
        ) {
            (FileType::Directory, _) if self.dirs.len() == DEPTH_MAX => {
                return Err(io::Error::other("directories are nested too deeply"));
            }
            (FileType::Directory, _) => {
                let names = list(&file)?;
                self.count_change(&file)?;
                self.add_header(EntryType::Directory, &path.join(""), b"", &stat, records);
                self.dirs.push((file, path.to_owned(), names));
            }
            (FileType::RegularFile, Some(first)) if stat.st_nlink > 1 => {
                self.count_change(&file)?;
                self.add_header(
                    EntryType::Link,
                    path,
                    first.as_os_str().as_bytes(),
                    &stat,
                    Records::new(),
                );
            }
            (FileType::RegularFile, _) => {
                if stat.st_nlink > 1 {
                    self.links.insert(inode, path.to_owned());
                }
                self.add_header(EntryType::Regular, path, b"", &stat, records);
                let length = stat.st_size.cast_unsigned();
                self.file = Some((file, length, length));
            }
            _ => self.changed_files += 1,
        }
        Ok(())
    }

    fn add_contents(&mut self, bytes_max: usize) -> io::Result<()> {
        let Some((file, length, left)) = self.file.take() else {
            return Ok(());
        };
        let count = left.min(bytes_max as u64);
        let end = self.out.len() + count as usize;
        (&file).take(count).read_to_end(&mut self.out)?;
        if count < left {
            self.out.resize(end, 0); // The file may have shrunk.
            self.file = Some((file, length, left - count));
            return Ok(());
        }
        self.out.resize(end + pax::padding(length), 0);
        self.count_change(&file)
    }

    fn count_change(&mut self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        let changed_ms = metadata.ctime() * 1_000 + metadata.ctime_nsec() / 1_000_000;
        self.changed_files += u64::from(changed_ms + TICK_MS >= self.began_ms);
        Ok(())
    }

    fn add_header(
        &mut self,
        kind: EntryType,
        path: &Path,
        link: &[u8],
        stat: &Stat,
        mut records: Records,
    ) {
        let mut header = Header::new_ustar();
        let fields = header.as_old_mut();
        for (key, field, value) in [
            ("path", &mut fields.name, path.as_os_str().as_bytes()),
            ("linkpath", &mut fields.linkname, link),
        ] {
            let length = value.len().min(field.len());
            field[..length].copy_from_slice(&value[..length]);
            if length < value.len() {
                records.insert(key.into(), value.to_vec());
            }
        }
        header.set_mode(stat.st_mode & 0o7777);
        header.set_uid(stat.st_uid.into());
        header.set_gid(stat.st_gid.into());
        header.set_mtime(stat.st_mtime.max(0).cast_unsigned());
        if stat.st_mtime_nsec != 0 || stat.st_mtime < 0 {
            records.insert(
                "mtime".into(),
                format!("{}.{:09}", stat.st_mtime, stat.st_mtime_nsec).into(),
            );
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
        if !records.is_empty() {
            let encoded = pax::encode(&records);
            add(EntryType::XHeader, encoded.len() as u64, &encoded);
        }
        add(
            kind,
            if kind.is_file() {
                stat.st_size.cast_unsigned()
            } else {
                0
            },
            b"",
        );
    }
}

/// The names in a directory, in descending order.
fn list(dir: &File) -> io::Result<Vec<OsString>> {
    let own = fs::openat(dir, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let mut names = Vec::new();
    for entry in fs::Dir::new(own)? {
        names.push(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned());
    }
    names.retain(|name| name != "." && name != "..");
    names.sort_unstable_by(|name, other| other.cmp(name));
    Ok(names)
}

/// Some file systems have no extended attributes.
fn add_attributes(file: &File, records: &mut Records) {
    let mut names = vec![0_u8; ATTRIBUTE_BYTES_MAX];
    let length = fs::flistxattr(file, &mut names[..]).unwrap_or(0);
    let names = names[..length]
        .split(|byte| *byte == 0)
        .flat_map(str::from_utf8);
    for name in names.filter(|name| pax::is_kept(name)) {
        let mut value = vec![0_u8; ATTRIBUTE_BYTES_MAX];
        if let Ok(length) = fs::fgetxattr(file, name, &mut value[..]) {
            records.insert([pax::ATTRIBUTE, name].concat(), value[..length].to_vec());
        }
    }
}
