//! Transfer of a snapshot to another node. An [`Offer`] describes the file, chunks follow in order,
//! and the [`Receiver`] writes them to a `.part` file. An interrupted transfer resumes at the end
//! of that file if the same snapshot is offered again.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "snapshot files are written on the storage I/O thread; the simulator replaces the system calls"
)]

use super::Error;
use super::dir::{file_name, names, remove, sync_dir};
use super::file::verify;
use super::format::Meta;
use base::types::{Index, Term};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// Identifies a snapshot file that a sender offers. Two nodes' files for one index may differ in
/// the time stamp, so the offer includes the checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// Last entry that the snapshot covers.
    pub index: Index,
    pub term: Term,
    /// Size of the file, bytes.
    pub bytes: u64,
    /// Checksum in the trailer.
    pub checksum: u64,
}

/// Reads up to `length_max` bytes of a file, starting at `offset`. Empty at the end of the file.
pub fn read_chunk(path: &Path, offset: u64, length_max: usize) -> Result<Vec<u8>, Error> {
    OpenSnapshot::open(path)?.read_chunk(offset, length_max)
}

/// An open snapshot file. It stays readable after it was removed from its directory.
#[derive(Debug)]
pub struct OpenSnapshot {
    path: PathBuf,
    file: File,
}

impl OpenSnapshot {
    pub fn open(path: &Path) -> Result<Self, Error> {
        Ok(OpenSnapshot {
            file: File::open(path).map_err(Error::io("open", path))?,
            path: path.to_owned(),
        })
    }

    /// Reads up to `length_max` bytes, starting at `offset`. Empty at or beyond the end of the
    /// file. Calls must not overlap.
    pub fn read_chunk(&self, offset: u64, length_max: usize) -> Result<Vec<u8>, Error> {
        let (path, mut file) = (&self.path, &self.file);
        let length = file
            .metadata()
            .map_err(Error::io("read the length of", path))?
            .len();

        // The offset comes from a client, and the kernel refuses a very large one.
        let offset = offset.min(length);
        let left = usize::try_from(length - offset).unwrap_or(usize::MAX);
        let mut chunk = vec![0; left.min(length_max)];
        file.seek(SeekFrom::Start(offset))
            .and_then(|_| file.read_exact(&mut chunk))
            .map_err(Error::io("read", path))?;
        Ok(chunk)
    }
}

#[derive(Debug)]
pub struct Receiver {
    offer: Offer,
    /// The directory of snapshots.
    dir: PathBuf,
    /// Path of the `.part` file.
    path: PathBuf,
    /// The `.part` file.
    file: File,
    /// Bytes received so far.
    offset: u64,
}

impl Receiver {
    /// Starts or resumes the transfer of the offered file. Removes partial files of other
    /// transfers.
    pub fn open(dir: &Path, offer: Offer) -> Result<Self, Error> {
        let snapshot = file_name(offer.index.0, offer.term.0);
        let own = format!("{snapshot}.{:016x}.part", offer.checksum);
        for name in names(dir)? {
            if name.ends_with(".part") && name != own {
                remove(&dir.join(name))?;
            }
        }
        let path = dir.join(own);
        let mut options = OpenOptions::new();
        let opened = options.create(true).append(true).open(&path);
        let file = opened.map_err(Error::io("create", &path))?;
        let metadata = file
            .metadata()
            .map_err(Error::io("read the length of", &path))?;
        let mut offset = metadata.len();
        if offset > offer.bytes {
            file.set_len(0).map_err(Error::io("truncate", &path))?;
            offset = 0;
        }
        let dir = dir.to_owned();
        Ok(Receiver {
            offer,
            dir,
            path,
            file,
            offset,
        })
    }

    pub fn offer(&self) -> &Offer {
        &self.offer
    }

    /// Bytes received so far, which is the offset of the next chunk.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Aborts the transfer and removes the partial file.
    pub fn abort(self) -> Result<(), Error> {
        remove(&self.path)
    }

    /// Appends the chunk at `offset`. After a file system error, open the receiver again. If the
    /// disk is full, the partial file is removed.
    pub fn append(&mut self, offset: u64, chunk: &[u8]) -> Result<(), Error> {
        if offset != self.offset {
            return Err(Error::UnexpectedOffset {
                expected: self.offset,
                got: offset,
            });
        }
        if chunk.len() as u64 > self.offer.bytes - self.offset {
            return Err(Error::invalid(
                &self.path,
                "the sender sent more bytes than it offered",
            ));
        }
        if let Err(error) = self.file.write_all(chunk) {
            let error = Error::io("write", &self.path)(error);
            if matches!(error, Error::NoSpace { .. }) {
                remove(&self.path)?;
            }
            return Err(error);
        }
        self.offset += chunk.len() as u64;
        assert!(self.offset <= self.offer.bytes);
        Ok(())
    }

    /// Verifies the whole file and renames it to its final name. An unusable file is removed, so
    /// that the transfer starts again. That includes a file of another format: corruption of the
    /// version number looks the same. It also includes a file whose sync failed: the next sync
    /// would report no error, although data is missing on the disk.
    pub fn finish(self) -> Result<(Meta, PathBuf), Error> {
        self.finish_with(verify)
    }

    pub(super) fn finish_with(
        self,
        verify: impl FnOnce(&Path) -> Result<Meta, Error>,
    ) -> Result<(Meta, PathBuf), Error> {
        if let Err(error) = self.file.sync_all() {
            remove(&self.path)?;
            return Err(Error::io("sync", &self.path)(error));
        }
        let checked = verify(&self.path).and_then(|meta| self.check(meta));
        let meta = match checked {
            Err(error) if error.is_file_corrupt() || matches!(error, Error::OtherFormat { .. }) => {
                remove(&self.path)?;
                return Err(error);
            }
            other => other?,
        };
        let name = file_name(self.offer.index.0, self.offer.term.0);
        let path = self.dir.join(name);
        fs::rename(&self.path, &path).map_err(Error::io("rename", &path))?;
        sync_dir(&self.dir)?;
        Ok((meta, path))
    }

    /// Checks that the received file is the one offered.
    fn check(&self, meta: Meta) -> Result<Meta, Error> {
        let described = Offer {
            index: meta.index,
            term: meta.term,
            bytes: meta.bytes,
            checksum: meta.checksum,
        };
        if described == self.offer {
            Ok(meta)
        } else {
            Err(Error::invalid(
                &self.path,
                "it differs from the snapshot that was offered",
            ))
        }
    }
}
