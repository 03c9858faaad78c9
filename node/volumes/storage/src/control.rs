//! Both ends of the worker's connection to its storage process.
//!
//! A frame is a length of four bytes, big-endian, and JSON. The data of snapshots follows in a
//! binary frame. A stream carries one request at a time. A caller that gives up a request must drop
//! the stream.

use crate::context::Context;
pub use crate::snapshots::SnapshotInfo;
use crate::{snapshots, space};
use base::error::{Code, Error};
use base::types::GroupId;
use bytes::Bytes;
use cluster_types::storage::{DesiredState, StorageReport};
use prost::Message;
use rt::Stream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use worker_protocol::segments;

const FRAME_BYTES_MAX: usize = 16 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    Sync(Option<DesiredState>),
    /// Takes copy-on-write snapshots.
    CopyImages(Vec<GroupId>),
    /// A frame with a [`segments::Request`] follows.
    ReadSegments {
        snapshot: u64,
    },
    ReadBlocks {
        snapshot: u64,
        blocks: Range<u64>,
    },
    Space {
        group: GroupId,
        used_bytes: u64,
    },
    Stop,
}

/// Passes on the desired state, if any. Returns the current report, which does not reflect it yet.
pub async fn sync(
    stream: &mut Stream,
    desired: Option<&DesiredState>,
) -> Result<StorageReport, Error> {
    call(stream, &Request::Sync(desired.cloned())).await
}

/// Takes snapshots of local replicas at one instant, and returns them in the order of `groups`.
/// They end when the stream is closed, or takes the next ones.
pub async fn take_snapshots(
    stream: &mut Stream,
    groups: &[GroupId],
) -> Result<Vec<SnapshotInfo>, Error> {
    call(stream, &Request::CopyImages(groups.to_vec())).await
}

/// Returns the encoded response to `request`. The snapshot may belong to another stream.
pub async fn read_segments(
    stream: &mut Stream,
    snapshot: u64,
    request: &segments::Request,
) -> Result<Bytes, Error> {
    let head = Request::ReadSegments { snapshot };
    write_frame(stream, &head).await.map_err(lost)?;
    let body = request.encode_to_vec();
    write_bytes(stream, &body).await.map_err(lost)?;
    read_data(stream).await
}

/// Reads up to [`block::protocol::READ_BLOCKS_MAX`] blocks of a snapshot.
pub async fn read_blocks(
    stream: &mut Stream,
    snapshot: u64,
    blocks: Range<u64>,
) -> Result<Bytes, Error> {
    let request = Request::ReadBlocks { snapshot, blocks };
    write_frame(stream, &request).await.map_err(lost)?;
    read_data(stream).await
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
    write_frame(stream, request).await.map_err(lost)?;
    read_frame::<Result<T, Error>>(stream).await.map_err(lost)?
}

async fn read_data(stream: &mut Stream) -> Result<Bytes, Error> {
    let head: Result<(), Error> = read_frame(stream).await.map_err(lost)?;
    head?;
    read_bytes(stream).await.map_err(lost)
}

fn lost(error: io::Error) -> Error {
    let message = format!("no response from the storage process: {error}");
    Error::new(Code::Unreachable, message)
}

pub(crate) async fn serve(context: Arc<Context>, mut stream: Stream) {
    if let Err(error) = handle(&context, &mut stream).await {
        tracing::debug!(%error, "a connection from the worker closed");
    }
}

async fn handle(context: &Arc<Context>, stream: &mut Stream) -> io::Result<()> {
    let mut kept: Option<snapshots::Owner> = None;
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
                let taken = snapshots::take(context, &groups).await;
                let infos = taken.map(|owner| kept.insert(owner).snapshots.clone());
                respond(stream, infos).await?;
            }
            Request::ReadSegments { snapshot } => {
                let request = read_bytes(stream).await?;
                let response = snapshots::serve(context, snapshot, request).await;
                respond_with_data(stream, response).await?;
            }
            Request::ReadBlocks { snapshot, blocks } => {
                let data = snapshots::read_blocks(context, snapshot, blocks).await;
                respond_with_data(stream, data).await?;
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

async fn respond_with_data(stream: &mut Stream, result: Result<Bytes, Error>) -> io::Result<()> {
    write_frame(stream, &result.as_ref().map(|_| ())).await?;
    match result {
        Ok(data) => write_bytes(stream, &data).await,
        Err(_) => Ok(()),
    }
}

async fn write_frame<T: Serialize>(stream: &mut Stream, message: &T) -> io::Result<()> {
    write_bytes(stream, &serde_json::to_vec(message)?).await
}

async fn write_bytes(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&len.to_be_bytes()[..], bytes].concat())
        .await?;
    stream.flush().await
}

async fn read_frame<T: DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    Ok(serde_json::from_slice(&read_bytes(stream).await?)?)
}

async fn read_bytes(stream: &mut Stream) -> io::Result<Bytes> {
    let len = stream.read_u32().await? as usize;
    if len > FRAME_BYTES_MAX {
        return Err(io::Error::other("the frame is too long"));
    }
    let mut bytes = vec![0; len];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes.into())
}
