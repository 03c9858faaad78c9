//! The archive of one volume in a snapshot. All of this runs on an I/O thread.

use super::spool::{Check, Spool};
use crate::transfer::{Packer, interrupted, open_mounted_packer, open_packer};
use bytes::Bytes;
use std::io;
use std::path::{Path, PathBuf};
use worker_protocol::volume::{PART_BYTES_MAX, Progress};
use xxhash_rust::xxh3::Xxh3;

pub(super) struct Archive {
    worker_dir: PathBuf,
    name: String,
    is_lost: bool,
    /// The mount point, if the volume is replicated.
    pub(super) mount: Option<PathBuf>,
    source: Source,
    /// For a repeated request.
    last: (Progress, Bytes),
}

enum Source {
    None,
    Spool(Spool),
    /// A mounted image, which nobody writes to.
    Image(Box<Packer>),
    /// The volume itself. Its archive must have the `expected` checksum of an earlier pass.
    Volume {
        packer: Box<Packer>,
        checksum: Box<Xxh3>,
        expected: u64,
    },
}

impl Archive {
    pub(super) fn new(worker_dir: PathBuf, name: String, is_lost: bool) -> Self {
        Archive {
            worker_dir,
            name,
            is_lost,
            mount: None,
            source: Source::None,
            last: Default::default(),
        }
    }

    pub(super) fn packer(&self) -> io::Result<Packer> {
        match &self.mount {
            Some(mount) => open_mounted_packer(mount, 0),
            None => open_packer(&self.worker_dir, &self.name, self.is_lost, 0),
        }
    }

    pub(super) fn read_image(&mut self, mount: &Path) -> io::Result<()> {
        self.source = Source::Image(Box::new(open_mounted_packer(mount, 0)?));
        Ok(())
    }

    pub(super) fn first_pass(&mut self, check: Check<'_>) -> io::Result<()> {
        let packer = self.packer()?;
        let local = self.worker_dir.join("volumes").join(&self.name);
        let mut spool = Spool::create(self.mount.as_ref().unwrap_or(&local))?;
        spool.check_fits(packer, check)?;
        spool.first_pass(self.packer()?, check)?;
        self.source = Source::Spool(spool);
        Ok(())
    }

    pub(super) fn final_pass(&mut self, check: Check<'_>) -> io::Result<()> {
        let packer = self.packer()?;
        self.with_spool(|spool| spool.final_pass(packer, check))
    }

    /// Does without a staging copy, for files that nobody should be writing. If two passes find the
    /// same contents and timestamps, that was the volume's state between them.
    pub(super) fn read_in_place(&mut self, check: Check<'_>) -> io::Result<()> {
        let (mut packer, mut checksum) = (self.packer()?, Xxh3::new());
        while !packer.has_ended() {
            check(None)?;
            checksum.update(&packer.next_part(PART_BYTES_MAX)?);
        }
        self.source = Source::Volume {
            packer: Box::new(self.packer()?),
            checksum: Box::default(),
            expected: checksum.digest(),
        };
        Ok(())
    }

    pub(super) fn with_spool(
        &mut self,
        work: impl FnOnce(&mut Spool) -> io::Result<()>,
    ) -> io::Result<()> {
        match &mut self.source {
            Source::Spool(spool) => work(spool),
            Source::None | Source::Image(_) | Source::Volume { .. } => Ok(()),
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.last.0.is_complete
    }

    /// Frees the staging copy. That can take seconds.
    pub(super) fn release(&mut self) {
        self.source = Source::None;
    }

    /// Returns the next part, or the last one again.
    pub(super) fn read(&mut self, offset: u64) -> io::Result<(Progress, Bytes)> {
        let (progress, part) = &self.last;
        if offset == progress.offset {
            // A read that has failed may have consumed a piece of the archive.
            let (part, is_complete) = self.next_part().inspect_err(|_| self.release())?;
            let offset = offset + part.len() as u64;
            self.last = (
                Progress {
                    offset,
                    is_complete,
                    ..Progress::default()
                },
                part.into(),
            );
        } else if offset != progress.offset - part.len() as u64 {
            return Err(interrupted());
        }
        Ok(self.last.clone())
    }

    fn next_part(&mut self) -> io::Result<(Vec<u8>, bool)> {
        match &mut self.source {
            Source::None => Err(interrupted()),
            Source::Spool(spool) => Ok((spool.next_part(PART_BYTES_MAX)?, spool.has_ended())),
            Source::Image(packer) => Ok((packer.next_part(PART_BYTES_MAX)?, packer.has_ended())),
            Source::Volume {
                packer,
                checksum,
                expected,
            } => {
                let part = packer.next_part(PART_BYTES_MAX)?;
                checksum.update(&part);
                if packer.has_ended() && checksum.digest() != *expected {
                    return Err(io::Error::other(
                        "no consistent copy: the files changed during an export without a staging copy; stop their writers, or free space",
                    ));
                }
                Ok((part, packer.has_ended()))
            }
        }
    }
}
