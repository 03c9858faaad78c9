//! Both ends of the worker's connection to its storage process.
//!
//! A frame is a length of four bytes, big-endian, and JSON. A stream carries one request at a
//! time. A caller that gives up a request must drop the stream.

use crate::context::Context;
use crate::{images, space};
use base::error::{Code, Error};
use base::types::GroupId;
use cluster_types::storage::{DesiredState, StorageReport};
use rt::Stream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const FRAME_BYTES_MAX: usize = 16 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    Sync(Option<DesiredState>),
    CopyImages(Vec<GroupId>),
    Space { group: GroupId, used_bytes: u64 },
    Stop,
}

/// Passes on the desired state, if any. Returns the current report, which does not reflect it yet.
pub async fn sync(
    stream: &mut Stream,
    desired: Option<&DesiredState>,
) -> Result<StorageReport, Error> {
    call(stream, &Request::Sync(desired.cloned())).await
}

/// Copies local replicas to plain images of one moment, and returns their paths in the order of
/// `groups`. The files are deleted when the stream is closed, or by its next copy.
pub async fn copy_images(stream: &mut Stream, groups: &[GroupId]) -> Result<Vec<PathBuf>, Error> {
    call(stream, &Request::CopyImages(groups.to_vec())).await
}

/// Reports the used space of a mounted volume, and returns how many more bytes it may hold. None
/// if no replica has responded.
pub async fn available_space(
    stream: &mut Stream,
    group: GroupId,
    used_bytes: u64,
) -> Result<Option<u64>, Error> {
    call(stream, &Request::Space { group, used_bytes }).await
}

/// Begins a graceful stop.
pub async fn stop(stream: &mut Stream) -> Result<(), Error> {
    call(stream, &Request::Stop).await
}

pub(crate) async fn call<T: DeserializeOwned>(
    stream: &mut Stream,
    request: &Request,
) -> Result<T, Error> {
    let lost = |error: io::Error| {
        let message = format!("no response from the storage process: {error}");
        Error::new(Code::Unreachable, message)
    };
    write_frame(stream, request).await.map_err(lost)?;
    read_frame::<Result<T, Error>>(stream).await.map_err(lost)?
}

pub(crate) async fn serve(context: Arc<Context>, mut stream: Stream) {
    if let Err(error) = handle(&context, &mut stream).await {
        tracing::debug!(%error, "a connection from the worker closed");
    }
}

async fn handle(context: &Arc<Context>, stream: &mut Stream) -> io::Result<()> {
    let mut kept: Option<images::Images> = None;
    loop {
        match read_frame::<Request>(stream).await? {
            Request::Sync(new) => {
                let has_changed = new.is_some() && *context.received.borrow() != new;
                if has_changed {
                    context.received.send_replace(new);
                }
                respond(stream, Ok(report(context).await)).await?;
            }
            Request::CopyImages(groups) => {
                drop(kept.take());
                let copied = tokio::select! {
                    biased; // A caller that has gone needs no copy.
                    _ = stream.read_u8() => return Ok(()),
                    copied = images::copy(context, &groups) => copied,
                };
                let paths = copied.map(|copied| kept.insert(copied).paths.clone());
                respond(stream, paths).await?;
            }
            Request::Space { group, used_bytes } => {
                let available = space::available(context, group, used_bytes).await;
                respond(stream, Ok(available)).await?;
            }
            Request::Stop => {
                context.stop();
                respond(stream, Ok(())).await?;
            }
        }
    }
}

async fn report(context: &Context) -> StorageReport {
    let mut has_started = context.has_started.subscribe();
    has_started.wait_for(|has_started| *has_started).await.ok();
    context.report.borrow().clone()
}

async fn respond<T: Serialize>(stream: &mut Stream, result: Result<T, Error>) -> io::Result<()> {
    write_frame(stream, &result).await
}

async fn write_frame<T: Serialize>(stream: &mut Stream, message: &T) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let len = u32::try_from(json.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&len.to_be_bytes()[..], &json[..]].concat())
        .await?;
    stream.flush().await
}

async fn read_frame<T: DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    let len = stream.read_u32().await? as usize;
    if len > FRAME_BYTES_MAX {
        return Err(io::Error::other("the frame is too long"));
    }
    let mut json = vec![0; len];
    stream.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}
