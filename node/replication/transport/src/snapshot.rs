//! Snapshot transfer: the receiver requests a file from a position on, and the sender streams it in
//! chunks.
//!
//! A chunk is read from disk only after the stream has taken the previous one, so neither side
//! holds more than one chunk in memory. After a lost connection the transfer resumes after the last
//! stored chunk.

use super::accept::Error;
use super::dial::{self, Connection, Pauses};
use super::{Inbound, PeerAddress, Shared};
use crate::wire::frame::Received;
use crate::wire::request::{error_from_json, error_to_json};
use crate::wire::{Kind, Purpose, SnapshotChunk, SnapshotRequest, frame};
use base::error::{Code, Error as ClientError};
use base::types::NodeId;
use bytes::Bytes;
use replica::message::SnapshotFile;
use rt::net::BoxFuture;
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Reads a chunk of the file: takes the position and the maximum length, returns the bytes (none at
/// the end). Runs on an I/O thread.
pub type ReadChunk = Box<dyn FnMut(u64, usize) -> BoxFuture<'static, io::Result<Bytes>> + Send>;

/// An open snapshot file.
pub struct SnapshotSource {
    /// Size of the file, bytes.
    pub total: u64,
    pub read: ReadChunk,
}

/// The reason why a snapshot could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The peer does not have the snapshot, or cannot read it: wait for another offer.
    #[error("node {from} cannot provide the snapshot: {error}")]
    Refused { from: NodeId, error: ClientError },
    /// Nothing has arrived for `Knobs::snapshot_timeout`: wait for another offer.
    #[error("the transfer of the snapshot from node {from} stopped at byte {offset}: {why}")]
    Stalled {
        from: NodeId,
        /// Bytes stored so far; a later fetch may start here.
        offset: u64,
        /// The last error.
        why: String,
    },
    /// This node could not store a chunk on its disk.
    #[error("cannot store a chunk of the snapshot: {0}")]
    Sink(io::Error),
}

/// The reason why one attempt ended.
enum AttemptError {
    /// A retry may succeed.
    Retry(String),
    /// A retry would fail too.
    Fatal(FetchError),
}

impl From<frame::Error> for AttemptError {
    fn from(error: frame::Error) -> Self {
        AttemptError::Retry(error.to_string())
    }
}

/// A snapshot transfer in progress.
struct Fetch<S> {
    from: NodeId,
    /// The snapshot, and the position to continue from.
    request: SnapshotRequest,
    /// Size and checksum that the leader announced.
    file: SnapshotFile,
    /// Stores chunks.
    sink: S,
}

/// See [`super::Transport::fetch_snapshot`].
pub(super) async fn fetch<S>(
    shared: Arc<Shared>,
    from: NodeId,
    request: SnapshotRequest,
    file: SnapshotFile,
    sink: S,
) -> Result<(), FetchError>
where
    S: FnMut(u64, Bytes) -> BoxFuture<'static, io::Result<()>>,
{
    let mut pauses = Pauses::new(&shared, &format!("transport.snapshot.{from}"));
    let mut progress = shared.env.clock.now();
    let mut fetch = Fetch {
        from,
        request,
        file,
        sink,
    };
    loop {
        let before = fetch.request.offset;
        let why = match fetch.attempt(&shared).await {
            Ok(()) => {
                let (stored, size) = (fetch.request.offset, fetch.file.size);
                assert_eq!(stored, size, "a complete transfer has stored every byte");
                return Ok(());
            }
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Retry(why)) => why,
        };
        let (now, offset) = (shared.env.clock.now(), fetch.request.offset);
        assert!(offset >= before, "a transfer never loses progress");
        if offset > before {
            progress = now;
            pauses.reset();
        }
        if now.since(progress) >= shared.knobs.snapshot_timeout {
            return Err(FetchError::Stalled { from, offset, why });
        }
        pauses.wait().await;
    }
}

impl<S> Fetch<S>
where
    S: FnMut(u64, Bytes) -> BoxFuture<'static, io::Result<()>>,
{
    /// Receives chunks over one connection.
    async fn attempt(&mut self, shared: &Shared) -> Result<(), AttemptError> {
        let address = self.address(shared)?;
        let connection = dial::dial(shared, self.from, &address, Purpose::Snapshot).await;
        let mut connection = connection.map_err(|error| AttemptError::Retry(error.to_string()))?;
        connection
            .send(shared, Kind::SnapshotRequest, &self.request)
            .await?;
        loop {
            let chunk = recv_chunk(shared, &mut connection).await?;
            if self.store(chunk).await? {
                return Ok(());
            }
        }
    }

    fn address(&self, shared: &Shared) -> Result<PeerAddress, AttemptError> {
        let peers = shared.peers();
        let peer = peers.get(&self.from);
        peer.map(|peer| peer.address.clone())
            .ok_or_else(|| AttemptError::Retry("it is not a known peer".to_owned()))
    }

    /// Stores a chunk. Returns true after the last one.
    async fn store(&mut self, chunk: SnapshotChunk) -> Result<bool, AttemptError> {
        if !chunk.error.is_empty() {
            return Err(self.refused(error_from_json(&chunk.error)));
        }
        if let Some(why) = self.check_chunk(&chunk) {
            return Err(self.refused(ClientError::new(Code::Internal, why)));
        }
        let length = chunk.data.len() as u64;
        if length > 0 {
            let stored = (self.sink)(chunk.offset, chunk.data).await;
            stored.map_err(|error| AttemptError::Fatal(FetchError::Sink(error)))?;
        }
        self.request.offset += length;
        Ok(chunk.last)
    }

    fn refused(&self, error: ClientError) -> AttemptError {
        let from = self.from;
        AttemptError::Fatal(FetchError::Refused { from, error })
    }

    /// Returns an error if the chunk is not the next one of the announced file.
    fn check_chunk(&self, chunk: &SnapshotChunk) -> Option<String> {
        let (expected, size) = (self.request.offset, self.file.size);
        let end = chunk.offset.saturating_add(chunk.data.len() as u64);
        if chunk.total != size {
            let total = chunk.total;
            return Some(format!(
                "the file has {total} bytes instead of the announced {size}"
            ));
        }
        if chunk.offset != expected || end > size || chunk.last != (end == size) {
            let start = chunk.offset;
            return Some(format!(
                "unexpected chunk: bytes {start} to {end} of {size}, expected position {expected}"
            ));
        }
        if chunk.data.is_empty() && !chunk.last {
            return Some("empty chunk".to_owned());
        }
        None
    }
}

/// Receives the next chunk. It may take any time, as long as parts of it arrive.
async fn recv_chunk(
    shared: &Shared,
    connection: &mut Connection,
) -> Result<SnapshotChunk, AttemptError> {
    let limit = shared.knobs.peer_idle_timeout;
    let closed = || AttemptError::Retry("the peer closed the connection".to_owned());
    loop {
        let heard = shared.env.clock.timeout(limit, connection.reader.receive());
        let heard = heard.await;
        match heard.map_err(|error| AttemptError::Retry(error.to_string()))?? {
            Received::Frame(frame) => {
                return Ok(frame.open(Kind::SnapshotChunk, "a snapshot chunk")?);
            }
            Received::Part => {}
            Received::End => return Err(closed()),
        }
    }
}

/// Handles one snapshot request.
pub(super) async fn serve(
    shared: &Shared,
    connection: &mut Connection,
    from: NodeId,
) -> Result<(), Error> {
    let (clock, limit) = (&shared.env.clock, shared.knobs.connect_timeout);
    let Ok(frame) = clock.timeout(limit, connection.reader.next()).await else {
        return Ok(());
    };
    let Some(frame) = frame? else { return Ok(()) };
    let request: SnapshotRequest = frame.open(Kind::SnapshotRequest, "a snapshot request")?;
    let streamed = match open(shared, from, request).await {
        Ok(source) => stream(shared, connection, request.offset, source).await?,
        Err(error) => Err(error),
    };
    if let Err(error) = streamed {
        let chunk = SnapshotChunk {
            error: error_to_json(&error),
            ..SnapshotChunk::default()
        };
        connection.send(shared, Kind::SnapshotChunk, &chunk).await?;
    }
    // The receiver closes the connection after it has read everything. Closing it here first could
    // cut off data in transit.
    clock.timeout(limit, connection.reader.next()).await.ok();
    Ok(())
}

/// Requests the open file from the replica.
async fn open(
    shared: &Shared,
    from: NodeId,
    request: SnapshotRequest,
) -> Result<SnapshotSource, ClientError> {
    let (reply, answer) = oneshot::channel();
    let ask = Inbound::Snapshot {
        from,
        request,
        reply,
    };
    let stopping = |_| ClientError::new(Code::ShuttingDown, "the node is stopping");
    shared.inbound.send(ask).await.map_err(|_| stopping(()))?;
    let limit = shared.knobs.snapshot_timeout;
    let late = |error| ClientError::new(Code::Timeout, format!("opening the snapshot {error}"));
    let answer = shared.env.clock.timeout(limit, answer).await;
    let source = answer.map_err(late)?.map_err(|_| stopping(()))??;
    if request.offset > source.total {
        let (offset, total) = (request.offset, source.total);
        let message =
            format!("offset {offset} is beyond the end of the snapshot, which has {total} bytes");
        return Err(ClientError::new(Code::InvalidArgument, message));
    }
    Ok(source)
}

/// Streams the file, starting at `offset`. The outer error is one of the connection, the inner one
/// of the file.
async fn stream(
    shared: &Shared,
    connection: &mut Connection,
    mut offset: u64,
    mut source: SnapshotSource,
) -> Result<Result<(), ClientError>, Error> {
    let total = source.total;
    loop {
        assert!(offset <= total, "a chunk starts within the file");
        let data = match (source.read)(offset, shared.knobs.snapshot_chunk_bytes).await {
            Ok(data) => data,
            Err(error) => return Ok(Err(unreadable(&error.to_string()))),
        };
        let end = offset + data.len() as u64;
        if end > total || (data.is_empty() && end < total) {
            return Ok(Err(unreadable("the size of the file has changed")));
        }
        let chunk = SnapshotChunk {
            offset,
            data,
            last: end == total,
            total,
            error: String::new(),
        };
        connection.send(shared, Kind::SnapshotChunk, &chunk).await?;
        if chunk.last {
            return Ok(Ok(()));
        }
        offset = end;
    }
}

fn unreadable(why: &str) -> ClientError {
    ClientError::new(Code::Internal, format!("cannot read the snapshot: {why}"))
}
