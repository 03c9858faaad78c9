//! The archive of one volume in a snapshot. All of this runs on an I/O thread.

use super::changes::{Changes, out_of_order};
use super::segmenter::Stamps;
use super::spool::Spool;
use super::staging::{Check, Staging};
use crate::transfer::{Packer, interrupted, open_mounted_packer, open_packer};
use bytes::Bytes;
use prost::Message;
use std::io;
use std::path::{Path, PathBuf};
use worker_protocol::segments::{self, Action, Pass};
use worker_protocol::volume::{PART_BYTES_MAX, Progress};
use xxhash_rust::xxh3::Xxh3;

pub(super) struct Archive {
    worker_dir: PathBuf,
    name: String,
    is_lost: bool,
    /// The mount point, if the volume is replicated.
    pub(super) mount: Option<PathBuf>,
    source: Source,
    /// For a repeated request of an export.
    last: (Progress, Bytes),
    /// The same for a backup.
    last_segments: Option<(segments::Request, Bytes)>,
}

enum Source {
    None,
    Spool(Spool),
    Changes(Box<Changes>),
    /// A backup needs nothing more.
    Released,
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
            last_segments: None,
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
        let mut spool = Spool::new(Staging::create(&self.dir())?);
        spool.check_fits(packer, check)?;
        spool.first_pass(self.packer()?, check)?;
        self.source = Source::Spool(spool);
        Ok(())
    }

    pub(super) fn final_pass(&mut self, check: Check<'_>) -> io::Result<()> {
        if matches!(self.source, Source::None | Source::Released) {
            return Ok(());
        }
        let packer = self.packer()?;
        match &mut self.source {
            Source::Spool(spool) => spool.final_pass(packer, check),
            Source::Changes(changes) => changes.final_pass(packer, check),
            _ => Ok(()),
        }
    }

    /// The final pass of a backup for which nothing is frozen.
    pub(super) fn final_pass_unfrozen(&mut self, check: Check<'_>) -> io::Result<()> {
        if !matches!(self.source, Source::Changes(_)) {
            return Ok(());
        }
        let packer = self.packer()?;
        self.changes()?.final_pass_unfrozen(packer, check)
    }

    /// Returns the encoded response to a request of a backup. `now_ms` is the wall clock.
    pub(super) fn serve_segments(
        &mut self,
        request: segments::Request,
        seed: u64,
        now_ms: u64,
    ) -> io::Result<Bytes> {
        if let Some((last, response)) = &self.last_segments
            && *last == request
        {
            return Ok(response.clone());
        }

        let round = (request.pass() == Pass::Live).then_some(request.round);
        if let Some(round) = round
            && request.action == Some(Action::List(0))
        {
            self.begin_round(round, seed, now_ms)?;
        }
        let changes = self.changes()?;
        let response = match &request.action {
            _ if changes.round() != round => Err(out_of_order()),
            Some(Action::List(position)) => changes
                .list(*position)
                .map(|listing| listing.encode_to_vec()),
            Some(Action::Read(read)) => changes.read(read).map(|contents| contents.encode_to_vec()),
            Some(Action::Release(()) | Action::Fingerprints(_)) | None => Err(out_of_order()),
        };

        // A request that has failed in another way may have consumed a part of the inventory.
        if response
            .as_ref()
            .is_err_and(|error| error.kind() != io::ErrorKind::InvalidData)
        {
            self.finish();
        }
        let response = Bytes::from(response?);
        self.last_segments = Some((request, response.clone()));
        Ok(response)
    }

    /// Does nothing unless `round` is the next one.
    fn begin_round(&mut self, round: u32, seed: u64, now_ms: u64) -> io::Result<()> {
        let next = match &self.source {
            Source::None => Some(0),
            Source::Changes(changes) => changes.round().map(|current| current + 1),
            _ => None,
        };
        if next != Some(round) {
            return Ok(());
        }

        let dir = self.dir();
        let stamps = Stamps::after_sync(&dir, seed, now_ms);
        let packer = self.packer()?;
        if round > 0 {
            return self.changes()?.next_round(packer, stamps);
        }
        let changes = Changes::new(Staging::create(&dir)?, packer, stamps);
        self.source = Source::Changes(Box::new(changes));
        Ok(())
    }

    fn changes(&mut self) -> io::Result<&mut Changes> {
        match &mut self.source {
            Source::Changes(changes) => Ok(changes),
            _ => Err(interrupted()),
        }
    }

    fn dir(&self) -> PathBuf {
        let local = || self.worker_dir.join("volumes").join(&self.name);
        self.mount.clone().unwrap_or_else(local)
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

    /// Makes the staged data durable.
    pub(super) fn seal(&mut self) -> io::Result<()> {
        match &mut self.source {
            Source::Spool(spool) => spool.seal(),
            Source::Changes(changes) => changes.seal(),
            _ => Ok(()),
        }
    }

    /// Fails if the tasks need the space of the staged data.
    pub(super) fn check_space(&self) -> io::Result<()> {
        match &self.source {
            Source::Spool(spool) => spool.check_space(),
            Source::Changes(changes) => changes.check_space(),
            _ => Ok(()),
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.last.0.is_complete || matches!(self.source, Source::Released)
    }

    /// Ends the part of this volume in a backup.
    pub(super) fn finish(&mut self) {
        self.source = Source::Released;
        self.last_segments = None;
    }

    /// Frees the staging copy. That can take seconds.
    pub(super) fn release(&mut self) {
        if !matches!(self.source, Source::Released) {
            self.source = Source::None;
        }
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
            Source::None | Source::Changes(_) | Source::Released => Err(interrupted()),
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
