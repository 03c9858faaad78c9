//! Files and directory entries of the log. The only file of `wal` that uses `std::fs`.
//!
//! A directory entry is durable once [`Dir::sync`] returned; file contents are durable once
//! [`FileHandle::sync`] returned. Nothing here retries or hides an error.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the log uses std::fs by design: it runs on an I/O thread, and the simulator replaces the system calls"
)]

use base::disk_error::is_unreadable;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// An open file, read and written at offsets.
#[derive(Debug)]
pub(super) struct FileHandle(File);

impl FileHandle {
    pub(super) fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    /// Reads the whole file into `into`, replacing its contents. Pages that the disk cannot read
    /// are filled with 0xff, which is never a valid sector.
    pub(super) fn read_all(&self, into: &mut Vec<u8>) -> io::Result<()> {
        let len = usize::try_from(self.len()?).map_err(io::Error::other)?;
        if into.len() != len {
            *into = vec![0; len];
        }
        read_by_pages(into, |piece, offset| self.0.read_exact_at(piece, offset))
    }

    /// Fills `into`, starting at `offset`.
    pub(super) fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(into, offset)
    }

    pub(super) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    /// Makes the contents durable (`fdatasync`).
    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    /// Makes contents and length durable (`fsync`), for files that grew.
    pub(super) fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
}

/// The kernel reads at least one page at a time, so one bad sector makes a whole page unreadable.
pub(super) const PAGE_BYTES: usize = 4 << 10;

/// Fills `into` by one `read`, or page by page if the disk reports unreadable data.
fn read_by_pages(
    into: &mut [u8],
    read: impl Fn(&mut [u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    match read(into, 0) {
        Err(error) if is_unreadable(&error) => {}
        other => return other,
    }
    for (place, piece) in into.chunks_mut(PAGE_BYTES).enumerate() {
        match read(piece, (place * PAGE_BYTES) as u64) {
            Err(error) if is_unreadable(&error) => piece.fill(0xff),
            other => other?,
        }
    }
    Ok(())
}

/// The log's directory.
#[derive(Debug)]
pub(super) struct Dir {
    path: PathBuf,
    /// Held open for `fsync`.
    handle: File,
}

impl Dir {
    /// Opens the directory. Creates it durably if it does not exist.
    pub(super) fn open_or_create(path: &Path) -> io::Result<Self> {
        if !path.try_exists()? {
            fs::create_dir_all(path)?;
            sync_parent(path)?;
        }
        Dir::open(path)
    }

    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Dir {
            path: path.to_owned(),
            handle: File::open(path)?,
        })
    }

    /// Opens another handle to the same directory.
    pub(super) fn reopen(&self) -> io::Result<Self> {
        Dir::open(&self.path)
    }

    /// Names of its files, sorted.
    pub(super) fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // The log writes only UTF-8 names; other names are foreign files.
            names.extend(entry?.file_name().into_string());
        }
        names.sort();
        Ok(names)
    }

    /// Opens a file for reading and, if `writable`, for writing. `None` if it does not exist.
    pub(super) fn file(&self, name: &str, writable: bool) -> io::Result<Option<FileHandle>> {
        #[cfg(test)]
        crate::tests::injected_error("open", name)?;
        let mut how = OpenOptions::new();
        how.read(true).write(writable);
        match how.open(self.path.join(name)) {
            Ok(file) => Ok(Some(FileHandle(file))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates an empty file, replacing an existing one.
    pub(super) fn create(&self, name: &str) -> io::Result<FileHandle> {
        let mut how = OpenOptions::new();
        how.read(true).write(true).create(true).truncate(true);
        Ok(FileHandle(how.open(self.path.join(name))?))
    }

    /// Renames a file; durable after [`Dir::sync`].
    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        #[cfg(test)]
        crate::tests::injected_error("rename", from)?;
        fs::rename(self.path.join(from), self.path.join(to))
    }

    /// Removes a file; durable after [`Dir::sync`].
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    /// Makes all creations, renames and removals so far durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }
}

/// Renames the directory `path` to the first free name `path.damaged-N`, durably.
pub(super) fn quarantine(path: &Path) -> io::Result<PathBuf> {
    let mut number = 1_u32;
    loop {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".damaged-{number}"));
        let aside = PathBuf::from(name);
        if !aside.try_exists()? {
            fs::rename(path, &aside)?;
            sync_parent(path)?;
            return Ok(aside);
        }
        number += 1;
    }
}

/// Makes the directory entry of `path` in its parent durable.
fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
        _ => File::open(".")?.sync_all(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sector::{SECTOR, Sector, classify};
    use rustix::io::Errno;

    #[test]
    fn unreadable_page_reads_as_bad_sectors() {
        let read = |piece: &mut [u8], offset: u64| {
            let end = offset + piece.len() as u64;
            if offset <= 5_000 && 5_000 < end {
                Err(Errno::IO.into())
            } else {
                piece.fill(0);
                Ok(())
            }
        };
        let mut bytes = vec![1; 3 * PAGE_BYTES];
        read_by_pages(&mut bytes, read).unwrap();
        for (place, sector) in bytes.as_chunks::<SECTOR>().0.iter().enumerate() {
            let is_bad = matches!(classify(sector), Sector::Bad);
            assert_eq!(is_bad, (8..16).contains(&place), "sector {place}");
        }
        // A shortage of file descriptors is an error, not corruption.
        let short = |_: &mut [u8], _| Err(Errno::MFILE.into());
        assert!(read_by_pages(&mut bytes, short).is_err());
    }
}
