//! The archive of one volume in a snapshot. All of this runs on an I/O thread.

use super::gate::Gate;
use super::spool::{Check, Spool};
use crate::transfer::{Packer, interrupted, open_packer};
use bytes::Bytes;
use std::io;
use std::path::PathBuf;
use worker_protocol::volume::{PART_BYTES_MAX, Progress};

pub(super) struct Archive {
    worker_dir: PathBuf,
    name: String,
    is_lost: bool,
    source: Source,
    /// For a repeated request.
    last: (Progress, Bytes),
}

enum Source {
    None,
    Spool(Spool),
    /// The volume itself, which has no writer as long as the gate has issued only so many passes.
    Volume(Box<Packer>, u64),
}

impl Archive {
    pub(super) fn new(worker_dir: PathBuf, name: String, is_lost: bool) -> Self {
        Archive {
            worker_dir,
            name,
            is_lost,
            source: Source::None,
            last: Default::default(),
        }
    }

    pub(super) fn packer(&self) -> io::Result<Packer> {
        open_packer(&self.worker_dir, &self.name, self.is_lost, 0)
    }

    pub(super) fn first_pass(&mut self, check: Check<'_>) -> io::Result<()> {
        let packer = self.packer()?;
        let mut spool = Spool::create(&self.worker_dir.join("volumes").join(&self.name))?;
        spool.check_fits(packer, check)?;
        spool.first_pass(self.packer()?, check)?;
        self.source = Source::Spool(spool);
        Ok(())
    }

    pub(super) fn final_pass(&mut self, check: Check<'_>) -> io::Result<()> {
        let packer = self.packer()?;
        self.with_spool(|spool| spool.final_pass(packer, check))
    }

    /// Does without a staging copy. The gate must be closed, and the volume must have no writer.
    pub(super) fn read_in_place(&mut self, gate: &Gate) -> io::Result<()> {
        self.source = Source::Volume(Box::new(self.packer()?), gate.passes(&self.name).issued);
        Ok(())
    }

    pub(super) fn with_spool(
        &mut self,
        work: impl FnOnce(&mut Spool) -> io::Result<()>,
    ) -> io::Result<()> {
        match &mut self.source {
            Source::Spool(spool) => work(spool),
            Source::None | Source::Volume(..) => Ok(()),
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
    pub(super) fn read(&mut self, offset: u64, gate: &Gate) -> io::Result<(Progress, Bytes)> {
        let (progress, part) = &self.last;
        if offset == progress.offset {
            // A read that has failed may have consumed a piece of the archive.
            let (part, is_complete) = self.next_part(gate).inspect_err(|_| self.release())?;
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

    fn next_part(&mut self, gate: &Gate) -> io::Result<(Vec<u8>, bool)> {
        match &mut self.source {
            Source::None => Err(interrupted()),
            Source::Spool(spool) => Ok((spool.next_part(PART_BYTES_MAX)?, spool.has_ended())),
            Source::Volume(packer, issued) => {
                let part = packer.next_part(PART_BYTES_MAX)?;
                if gate.passes(&self.name).issued != *issued {
                    return Err(io::Error::other(
                        "a task started during the export, and there is no space for a staging copy",
                    ));
                }
                Ok((part, packer.has_ended()))
            }
        }
    }
}
