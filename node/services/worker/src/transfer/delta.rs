//! Parses a [`worker_protocol::delta`] part by part, and finds the files of the old copy.

use super::destination::split;
use super::sparse::Extents;
use super::unpack::Unpacker;
use crate::tree::Cursor;
use rustix::fs::{self, Mode, OFlags};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use worker_protocol::delta::{HEADER_BYTES, KEPT_BYTES_MAX, Kept, Record};
use xxhash_rust::xxh3::xxh3_64;

pub(super) struct Delta {
    /// The files of the old copy.
    base: PathBuf,
    /// The beginning of a record.
    header: Vec<u8>,
    /// What is left of the current literal.
    literal_bytes: usize,
}

/// A regular file of the old copy.
pub(super) struct OldFile {
    /// At its directory.
    pub(super) parent: Cursor,
    pub(super) file: File,
}

impl Delta {
    pub(super) fn new(base: PathBuf) -> Self {
        Delta {
            base,
            header: Vec::new(),
            literal_bytes: 0,
        }
    }

    /// Nothing may follow an error.
    pub(super) fn add(&mut self, mut part: &[u8], unpacker: &mut Unpacker) -> io::Result<()> {
        let mut kept_bytes = 0;
        while !part.is_empty() {
            if self.literal_bytes > 0 {
                let literal;
                (literal, part) = part.split_at(self.literal_bytes.min(part.len()));
                self.literal_bytes -= literal.len();
                unpacker.add(literal)?;
                continue;
            }

            match self.next_record(&mut part)? {
                None => {}
                Some(Record::Literal(bytes)) => self.literal_bytes = bytes as usize,
                Some(Record::Kept(kept)) => {
                    // Free space is checked, and other requests are served, only between parts.
                    kept_bytes += u64::from(kept.bytes);
                    if kept_bytes > KEPT_BYTES_MAX {
                        return Err(io::Error::other("a part keeps too much of the old files"));
                    }
                    unpacker.add_kept(&self.base, kept)?;
                }
            }
        }
        Ok(())
    }

    /// None if it continues in the next part.
    fn next_record(&mut self, part: &mut &[u8]) -> io::Result<Option<Record>> {
        let (taken, rest) = part.split_at(part.len().min(HEADER_BYTES - self.header.len()));
        self.header.extend_from_slice(taken);
        *part = rest;

        let Some(header) = self.header.as_array() else {
            return Ok(None);
        };
        let record = Record::decode(header);
        let record = record.ok_or_else(|| io::Error::other("a record has an unknown kind"))?;
        self.header.clear();
        Ok(Some(record))
    }
}

impl OldFile {
    /// Follows no link, so the file is inside `base`.
    pub(super) fn open(base: &Path, path: &Path) -> io::Result<Self> {
        let (parents, name) = split(path)?;
        let mut parent = Cursor::open(base)?;
        for dir in parents {
            parent.enter(dir)?;
        }

        // A device must not even be opened.
        let stat = fs::statat(parent.dir(), name, fs::AtFlags::SYMLINK_NOFOLLOW)?;
        if !fs::FileType::from_raw_mode(stat.st_mode).is_file() {
            return Err(has_changed());
        }
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = fs::openat(parent.dir(), name, flags, Mode::empty())?.into();
        Ok(OldFile { parent, file })
    }

    /// Returns the bytes of the archive for which `kept` stands. `left` has the extents of the
    /// file that are still to come.
    pub(super) fn read(&self, left: &Extents, kept: Kept) -> io::Result<Vec<u8>> {
        let mut data = vec![0; kept.bytes as usize];
        let mut unread = &mut data[..];
        for extent in left {
            let len = unread.len().min((extent.end - extent.start) as usize);
            let piece;
            (piece, unread) = unread.split_at_mut(len);
            self.file.read_exact_at(piece, extent.start)?;
            if unread.is_empty() {
                break;
            }
        }

        // What is left over is the padding.
        if xxh3_64(&data) != kept.fingerprint {
            return Err(has_changed());
        }
        Ok(data)
    }
}

fn has_changed() -> io::Error {
    io::Error::other("the volume's file differs from the restore point of the present")
}
