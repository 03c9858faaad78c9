//! Exports and imports of volumes, part by part.

use crate::{fill_part, local};
use api_types::operations::{
    CancelTransfer, ReadExport, ReadSegments, ShowVolume, StartExport, StartImport, WriteImport,
};
use api_types::params::{ARCHIVE, DUMP, FROM_OFFSET, LAST_PART, MAX_PAUSE_MS, VOLUME, WITH_EXPORT};
use api_types::volumes::{ImportRequest, VolumeInfo};
use api_types::{Call, Operation};
use base::error::{self, Code};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::remote::{Error, Remote};
use prost::Message;
use repository::{ComparedImage, Source};
use std::time::Duration;
use worker_protocol::segments::{
    Action, Contents, IMAGE_CHUNK_BYTES, Listing, Pass, Read, Request, SEGMENT_BYTES_MAX, Wanted,
};

/// Timeout of a request, at least: long enough for an election, and for the sync of a copy.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a backup waits for a read, and for the snapshot. That may wait for others, and its
/// pause may last an hour.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_hours(2);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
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

/// How an export gets the files of one point in time.
#[derive(Clone, Copy, Debug)]
pub enum ExportMethod {
    /// Freezes the writers. Without `pause_max`, the managers' default applies.
    Snapshot { pause_max: Option<Duration> },
    /// Freezes nobody, and fails if the files change.
    Dump,
}

/// A volume at one instant, which is read as a tar archive, or in segments as a [`Source`].
pub struct Export {
    at: Cursor,
    has_ended: bool,
    /// The round of the live pass of a backup.
    pub(crate) round: u32,
    /// How long the writers were frozen.
    pub pause_ms: u64,
}

impl Export {
    /// The archive is of the same point in time as that of `with`, which must still be unread.
    pub async fn start(
        remote: &Remote,
        name: &str,
        method: ExportMethod,
        with: Option<&Export>,
    ) -> Result<Self, Error> {
        let (pause_max, dump) = match method {
            ExportMethod::Snapshot { pause_max } => (pause_max, None),
            ExportMethod::Dump => (None, Some(true)),
        };
        let pause_max_ms = pause_max.map(|max| u64::try_from(max.as_millis()).unwrap_or(u64::MAX));
        let call = of::<StartExport>(name)
            .with_some(&MAX_PAUSE_MS, pause_max_ms)
            .with_some(&DUMP, dump)
            .with_some(&WITH_EXPORT, with.map(|other| other.at.id));
        let (started, _) = remote.call(call).await?;
        Ok(Export::new(remote, name, started.id))
    }

    fn new(remote: &Remote, name: &str, id: u64) -> Self {
        Export {
            at: Cursor::new(remote, name, id),
            has_ended: false,
            round: 0,
            pause_ms: 0,
        }
    }

    /// Parts are empty while the worker takes the snapshot; it delays those responses.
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
        self.has_ended = part.last;
        if !bytes.is_empty() {
            let why = "a manager is too old for a consistent copy: finish the upgrade";
            self.pause_ms = part.pause_ms.ok_or_else(|| local(why))?;
        }
        Ok(Some(bytes))
    }

    /// Passes the blocks of a replicated volume that are not zero to `write`, with their offsets in
    /// bytes. Returns the size of the volume.
    pub async fn read_image(
        self,
        mut write: impl FnMut(u64, &[u8]) -> Result<(), String>,
    ) -> Result<u64, String> {
        let mut position = 0;
        loop {
            let listing = Source::list(&self, Pass::Final, position).await?;
            let size_bytes = listing.image_bytes.ok_or("the volume is not replicated")?;
            for segment in &listing.segments {
                let wanted = vec![Wanted {
                    position,
                    known: Vec::new(),
                }];
                let mut contents = self.read(Pass::Final, Read { wanted }).await?;
                let chunks = contents
                    .segments
                    .pop()
                    .ok_or("the response is empty")?
                    .chunks;

                let start = segment.key.number * SEGMENT_BYTES_MAX as u64;
                for (chunk, offset) in chunks.iter().zip((start..).step_by(IMAGE_CHUNK_BYTES)) {
                    write(offset, &chunk.data)?;
                }
                position += 1;
            }

            if listing.is_last {
                self.release().await;
                return Ok(size_bytes);
            }
        }
    }

    /// Lets the worker free what it keeps for a backup. Otherwise it does so after ten minutes.
    pub(crate) async fn release(self) {
        let releasing = self.request(Pass::Final, Action::Release(()));
        drop(
            self.at
                .remote
                .clock
                .timeout(RELEASE_TIMEOUT, releasing)
                .await,
        );
    }

    /// Repeats a request until the worker is ready. A disk that hangs must not hold up the backups
    /// of other volumes for ever.
    async fn await_response<T: Message + Default>(
        &self,
        pass: Pass,
        action: Action,
        timeout: Duration,
    ) -> Result<T, String> {
        let clock = &self.at.remote.clock;
        let began = clock.now();
        while clock.now().since(began) < timeout {
            let body = self.request(pass, action.clone()).await?;
            if !body.is_empty() {
                let undecodable =
                    |error| format!("the worker's response cannot be decoded: {error}");
                return T::decode(body).map_err(undecodable);
            }
        }

        let minutes = timeout.as_secs() / 60;
        Err(format!(
            "its worker has made no progress for {minutes} minutes: check its disk"
        ))
    }

    async fn request(&self, pass: Pass, action: Action) -> Result<Bytes, String> {
        let request = Request {
            round: self.round,
            ..Request::new(pass, action)
        };
        let call = self
            .at
            .call::<ReadSegments>()
            .body(&request.encode_to_vec().into());
        let response = self.at.remote.send_raw(call).await;
        response.map_err(|error| error.message)
    }
}

impl Source for Export {
    async fn list(&self, pass: Pass, position: u64) -> Result<Listing, String> {
        let timeout = match (pass, position) {
            (Pass::Final, 0) => SNAPSHOT_TIMEOUT,
            _ => STALL_TIMEOUT,
        };
        self.await_response(pass, Action::List(position), timeout)
            .await
    }

    async fn read(&self, pass: Pass, read: Read) -> Result<Contents, String> {
        self.await_response(pass, Action::Read(read), STALL_TIMEOUT)
            .await
    }
}

impl ComparedImage for Export {
    async fn list(&self, position: u64) -> Result<Listing, String> {
        self.await_response(Pass::Final, Action::List(position), STALL_TIMEOUT)
            .await
    }

    async fn fingerprints(&self, read: Read) -> Result<Contents, String> {
        self.await_response(Pass::Final, Action::Fingerprints(read), STALL_TIMEOUT)
            .await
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
        while fill_part(&mut self.buffer, &mut bytes) {
            self.send(false).await?;
        }
        Ok(())
    }

    /// Waits until the volume has the new files, or gives the import up if not all was `written`.
    pub async fn finish(mut self, mut written: Result<(), Error>) -> Result<VolumeInfo, Error> {
        if written.is_ok() {
            written = self.send(true).await;
        }
        if written.is_err() {
            // If this fails, the leader does it.
            drop(self.cancel().await);
        }
        written?;
        let volume = wait_for_transfer(&self.at.remote, &self.at.name).await?;
        if volume.copy.is_none_or(|copy| copy.0 != self.at.id) {
            return Err(local("another command changed the volume concurrently"));
        }
        Ok(volume)
    }

    pub(crate) async fn cancel(&self) -> Result<(), Error> {
        self.at
            .remote
            .send(self.at.call::<CancelTransfer>())
            .await?;
        Ok(())
    }

    /// Sends what was written.
    pub(crate) async fn flush(&mut self) -> Result<(), Error> {
        self.send(false).await
    }

    /// The replicated volume that is being patched, with all that was written.
    pub(crate) async fn compared(&mut self) -> Result<Export, Error> {
        self.flush().await?;
        Ok(Export::new(&self.at.remote, &self.at.name, self.at.id))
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
            let state = if volume.incomplete {
                "only partly restored"
            } else {
                "unchanged"
            };
            let message = format!("volume {name} is {state}: {why}");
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
