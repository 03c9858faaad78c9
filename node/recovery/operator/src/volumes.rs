//! Exports and imports of volumes, part by part.

use crate::local;
use api_types::operations::{
    CancelTransfer, ReadExport, ShowVolume, StartExport, StartImport, WriteImport,
};
use api_types::params::{ARCHIVE, FROM_OFFSET, LAST_PART, VOLUME};
use api_types::volumes::{ImportRequest, VolumeInfo};
use api_types::{Call, Operation};
use base::error::{self, Code};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote};
use std::time::Duration;
use worker_protocol::volume::PART_BYTES_MAX;

/// Timeout of a request, at least: long enough for an election, and for the sync of a copy.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The position in an archive.
struct Cursor {
    remote: Remote,
    name: String,
    id: u64,
    offset: u64,
}

impl Cursor {
    fn new(remote: &Remote, name: &str, id: u64) -> Self {
        Cursor {
            remote: patient(remote),
            name: name.to_owned(),
            id,
            offset: 0,
        }
    }

    fn call<O: Operation>(&self) -> Call<O> {
        of(&self.name).with(&ARCHIVE, self.id)
    }
}

pub struct Export {
    at: Cursor,
    has_ended: bool,
    /// Files that tasks have changed meanwhile.
    pub changed_files: u64,
}

impl Export {
    pub async fn start(remote: &Remote, name: &str) -> Result<Self, Error> {
        let (started, _) = remote.call(of::<StartExport>(name)).await?;
        Ok(Export {
            at: Cursor::new(remote, name, started.id),
            has_ended: false,
            changed_files: 0,
        })
    }

    pub async fn next_part(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.has_ended {
            return Ok(None);
        }
        let call = self
            .at
            .call::<ReadExport>()
            .with(&FROM_OFFSET, self.at.offset);
        let (part, _) = self.at.remote.call(call).await?;
        let bytes = STANDARD.decode(part.data_base64).map_err(local)?;
        self.at.offset += bytes.len() as u64;
        (self.has_ended, self.changed_files) = (part.last, part.changed_files);
        Ok(Some(bytes))
    }
}

pub struct Import {
    at: Cursor,
    /// Bytes that are not sent yet.
    buffer: Vec<u8>,
}

impl Import {
    pub async fn start(
        remote: &Remote,
        name: &str,
        request: &ImportRequest,
    ) -> Result<Self, Error> {
        let (started, _) = remote.call(of::<StartImport>(name).body(request)).await?;
        Ok(Import {
            at: Cursor::new(remote, name, started.id),
            buffer: Vec::new(),
        })
    }

    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while let Some((front, rest)) = bytes.split_at_checked(PART_BYTES_MAX - self.buffer.len()) {
            self.buffer.extend_from_slice(front);
            self.send(false).await?;
            bytes = rest;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Waits until the volume has the new files, or gives the import up if not all was `written`.
    pub async fn finish(mut self, mut written: Result<(), Error>) -> Result<VolumeInfo, Error> {
        if written.is_ok() {
            written = self.send(true).await;
        }
        if written.is_err() {
            // If this fails, the leader does it.
            drop(self.at.remote.send(self.at.call::<CancelTransfer>()).await);
        }
        written?;
        let volume = wait_for_transfer(&self.at.remote, &self.at.name).await?;
        if volume.copy.is_none_or(|copy| copy.0 != self.at.id) {
            return Err(local("another command has changed the volume meanwhile"));
        }
        Ok(volume)
    }

    async fn send(&mut self, is_last: bool) -> Result<(), Error> {
        let call = self
            .at
            .call::<WriteImport>()
            .with(&FROM_OFFSET, self.at.offset)
            .with(&LAST_PART, is_last);
        let call = call.body(&std::mem::take(&mut self.buffer).into());
        self.at.offset = self.at.remote.call(call).await?.0.offset;
        Ok(())
    }
}

/// Waits for the end of a volume's move or import. An error if that has failed.
pub async fn wait_for_transfer(remote: &Remote, name: &str) -> Result<VolumeInfo, Error> {
    let remote = patient(remote);
    loop {
        let volume = remote.call(of::<ShowVolume>(name)).await?.0.volume;
        if let Some(why) = &volume.failure {
            let message = format!("volume {name} stays as it was: {why}");
            return Err(error::Error::new(Code::Conflict, message).into());
        }
        if volume.transfer.is_none() {
            return Ok(volume);
        }
        remote.clock.sleep(POLL_INTERVAL).await;
    }
}

/// A call about the volume `name`.
pub fn of<O: Operation>(name: &str) -> Call<O> {
    Call::new().with(&VOLUME, name)
}

fn patient(remote: &Remote) -> Remote {
    let mut remote = remote.clone();
    remote.timeout = remote.timeout.max(REQUEST_TIMEOUT);
    remote
}
