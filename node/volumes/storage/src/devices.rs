//! Serves the devices of this machine: proposes their commands, and answers their reads.
//!
//! Nothing here is needed after a restart. A device keeps its writes until they are committed, and
//! repeats each request that fails.

use crate::context::{Context, Service};
use crate::renewals;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{GroupId, NodeId};
use block::protocol::{Operation, READ_BLOCKS_MAX, Reply, Request, Response, append_frame};
use block::{Attachment, Command, Outcome, Read, ReadError, ReadOutput, Verdict};
use block_store::Status;
use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use prost::Message;
use rt::Stream;
use rt::net::BoxFuture;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::mpsc;

/// Requests of one device that are in progress. Further ones wait in its socket.
const REQUESTS_MAX: usize = 64;
/// Requests that are read from the socket at once, and then start together.
const STARTED_MAX: usize = 16;
/// More than a device has in flight.
const QUEUED_WRITES_MAX: usize = 32;
/// How long a read waits for a replica that is behind. A follower learns of a commit a little
/// later than the device does.
const CATCH_UP_WAIT: Duration = Duration::from_millis(25);
/// After this time a read does not count on the local disk, and asks the peers.
const SLOW_READ: Duration = Duration::from_secs(1);

type ReadResult = Result<ReadOutput, ReadError>;
type Pending = BoxFuture<'static, Response>;

/// What the connections of all devices share.
#[derive(Default)]
pub(crate) struct Devices {
    holds: Mutex<Vec<Weak<[GroupId]>>>,
}

pub(crate) struct Hold {
    _groups: Arc<[GroupId]>,
}

impl Devices {
    /// Proposes no write to these groups until the result is dropped. All their writes that commit
    /// meanwhile began before this moment, so images of that time are consistent with each other.
    pub(crate) fn hold(&self, groups: &[GroupId]) -> Hold {
        let groups: Arc<[GroupId]> = Arc::from(groups);
        let mut holds = lock(&self.holds);
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(&groups));
        Hold { _groups: groups }
    }

    fn is_held(&self, group: GroupId) -> bool {
        let holds = lock(&self.holds);
        holds
            .iter()
            .filter_map(Weak::upgrade)
            .any(|groups| groups.contains(&group))
    }
}

/// The writer whose renewal through the log was the last command on a connection. Each other
/// command replaces the value by a new one, so that a late response cannot set it.
type IdleWriter = Arc<Mutex<Option<(GroupId, Attachment)>>>;

struct QueuedWrite {
    id: u64,
    group: GroupId,
    command: Bytes,
}

/// Serves one connection until it ends.
pub(crate) async fn serve(context: Arc<Context>, stream: Stream) {
    let (reader, writer) = tokio::io::split(stream);
    let (started, queue) = mpsc::channel(STARTED_MAX);
    let (writes, queued_writes) = mpsc::channel(QUEUED_WRITES_MAX);
    let result = tokio::select! {
        biased; // Responses make room for requests.
        result = respond(writer, queue) => result,
        result = propose_writes(&context, queued_writes, started.clone()) => result,
        result = receive(&context, reader, writes, started) => result,
    };
    tracing::debug!(?result, "a device connection closed");
}

/// Answers a read for the device of another machine.
pub(crate) async fn on_peer_request(
    context: Arc<Context>,
    from: NodeId,
    group: GroupId,
    request: Bytes,
) -> Result<Bytes, Error> {
    let read = Read::decode(request).map_err(|error| {
        let message = format!("node {from} has sent a malformed read: {error}");
        Error::new(Code::InvalidArgument, message)
    })?;
    let reply = Some(Reply::from_read(read_local(&context, group, read).await));
    Ok(Response { id: 0, reply }.encode_to_vec().into())
}

async fn receive(
    context: &Arc<Context>,
    reader: ReadHalf<Stream>,
    writes: mpsc::Sender<QueuedWrite>,
    started: mpsc::Sender<Pending>,
) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(device::SOCKET_BATCH_BYTES, reader);
    let mut idle = IdleWriter::default();
    loop {
        let request: Request = device::read_frame(&mut reader).await?;
        let (id, group) = (request.id, GroupId(request.group));
        let response = match request.operation {
            Some(Operation::Propose(command)) => match Command::from_bytes(command.clone()) {
                Some(Command::Renew(writer)) => {
                    let renewing = renew(Arc::clone(context), group, writer, Arc::clone(&idle));
                    response_to(id, renewing)
                }
                Some(Command::Write(_)) => {
                    idle = IdleWriter::default();
                    let write = QueuedWrite { id, group, command };
                    writes.send(write).await.map_err(closed)?;
                    continue;
                }
                _ => {
                    idle = IdleWriter::default();
                    response_to(id, propose(context, group, command))
                }
            },
            Some(Operation::Read(read)) => {
                let context = Arc::clone(context);
                response_to(id, async move {
                    Reply::from_read(read_any(&context, group, read).await)
                })
            }
            None => retry(id, "the storage process does not support this operation"),
        };
        started.send(response).await.map_err(closed)?;
    }
}

/// Writes have their own queue, so that throttling them delays no renewal and no read.
async fn propose_writes(
    context: &Context,
    mut writes: mpsc::Receiver<QueuedWrite>,
    started: mpsc::Sender<Pending>,
) -> io::Result<()> {
    let clock = &context.env.clock;
    while let Some(QueuedWrite { id, group, command }) = writes.recv().await {
        let delay = (context.replica(group)).map(|replica| replica.resync.write_delay(clock.now()));
        if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
            clock.sleep(delay).await;
        }
        let replicas = context.with_group(group, |group| group.replicas.clone());
        let admitting = (context.windows).admit(group, replicas.unwrap_or_default(), command.len());
        let permit = admitting.await;

        let response = if context.devices.is_held(group) {
            retry(id, "taking a snapshot")
        } else if context.space.is_overdrawn(group) {
            retry(id, "the stack has exceeded its disk space")
        } else {
            let proposing = propose(context, group, command);
            response_to(id, async move {
                let reply = proposing.await;
                if let (Some(permit), Reply::Committed(_)) = (permit, &reply) {
                    permit.committed();
                }
                reply
            })
        };
        started.send(response).await.map_err(closed)?;
    }
    Ok(())
}

async fn respond(
    mut writer: WriteHalf<Stream>,
    mut started: mpsc::Receiver<Pending>,
) -> io::Result<()> {
    let mut pending: FuturesUnordered<Pending> = FuturesUnordered::new();
    loop {
        let has_room = pending.len() < REQUESTS_MAX;
        tokio::select! {
            biased; // Responses make room for requests.
            Some(response) = pending.next() => {
                let mut frames = Vec::new();
                append_frame(&response, &mut frames);
                while frames.len() < device::SOCKET_BATCH_BYTES
                    && let Some(response) = pending.next().now_or_never().flatten()
                {
                    append_frame(&response, &mut frames);
                }
                writer.write_all(&frames).await?;
            }
            Some(response) = started.recv(), if has_room => pending.push(response),
            else => return Ok(()),
        }
    }
}

/// Queues the command immediately, so that batches keep their order.
fn propose(
    context: &Context,
    group: GroupId,
    command: Bytes,
) -> impl Future<Output = Reply> + use<> {
    let outcome = context.propose(group, command.into());
    async move {
        match outcome.await {
            Ok(outcome) => Reply::Committed(outcome),
            Err(error) => Reply::Retry(error.message),
        }
    }
}

/// Only an idle writer renews outside the log. One whose writes cannot commit must lose its lease.
async fn renew(
    context: Arc<Context>,
    group: GroupId,
    writer: Attachment,
    idle: IdleWriter,
) -> Reply {
    let is_idle = *lock(&idle) == Some((group, writer));
    if is_idle && let Some(outcome) = renewals::renew(&context, group, writer).await {
        return Reply::Committed(outcome);
    }

    *lock(&idle) = None;
    let reply = propose(&context, group, Command::Renew(writer).to_vec().into()).await;
    if let Reply::Committed(outcome) = &reply
        && Outcome::decode(outcome.clone()).is_ok_and(|it| it.verdict() == Verdict::Applied)
    {
        *lock(&idle) = Some((group, writer));
    }
    reply
}

fn retry(id: u64, reason: &str) -> Pending {
    response_to(id, std::future::ready(Reply::Retry(reason.to_owned())))
}

fn response_to(id: u64, reply: impl Future<Output = Reply> + Send + 'static) -> Pending {
    Box::pin(async move {
        let reply = Some(reply.await);
        Response { id, reply }
    })
}

fn closed<T>(_: mpsc::error::SendError<T>) -> io::Error {
    io::ErrorKind::BrokenPipe.into()
}

/// Reads from the first replica that can answer. The result is `Corrupt` only if all say so.
async fn read_any(context: &Context, group: GroupId, read: Read) -> ReadResult {
    let is_final = |result: &ReadResult| matches!(result, Ok(_) | Err(ReadError::Fenced));
    let mut reading = pin!(read_local(context, group, read));
    let local = match context.env.clock.timeout(SLOW_READ, &mut reading).await {
        Ok(result) if is_final(&result) => return result,
        local => local.ok(),
    };
    tracing::debug!(%group, ?read, ?local, "reading from a peer");
    let mut is_corrupt_on_peers = true;
    for peer in context.sources(group) {
        let result = read_from(context, peer, group, read).await;
        if is_final(&result) {
            return result;
        }
        is_corrupt_on_peers &= result == Err(ReadError::Corrupt);
    }
    let local = match local {
        Some(result) => result,
        None => reading.await,
    };
    match local {
        Err(ReadError::Corrupt) if !is_corrupt_on_peers => Err(ReadError::Unavailable),
        result => result,
    }
}

async fn read_local(context: &Context, group: GroupId, read: Read) -> ReadResult {
    let replica = context.replica(group).ok_or(ReadError::Unavailable)?;
    let mut status = replica.status.clone();
    let is_exact = status.borrow().is_exact;
    if !is_exact || read.blocks > READ_BLOCKS_MAX {
        return Err(ReadError::Unavailable);
    }
    // This only saves a futile job: the machine checks the read again, under its lock.
    let is_ready = |status: &Status| status.header.check_read(&read) != Err(ReadError::Behind);
    let ready = async { status.wait_for(is_ready).await.is_ok() };
    if context.env.clock.timeout(CATCH_UP_WAIT, ready).await != Ok(true) {
        return Err(ReadError::Behind);
    }
    let machine = Arc::clone(&replica.machine);
    let job = context.readers.run(move || {
        let prepared = lock(&machine).prepare_read(&read)?;
        match prepared.finish() {
            Some(output) => Ok(output),
            None => lock(&machine).read(&read),
        }
    });

    let output = job.await.unwrap_or(Err(ReadError::Unavailable))?;
    assert_eq!(output.data.len(), read.blocks as usize * block::BLOCK_BYTES);
    Ok(output)
}

async fn read_from(context: &Context, peer: NodeId, group: GroupId, read: Read) -> ReadResult {
    let call = context.call(peer, group, Service::Device, &read.encode_to_vec());
    let bytes = call.await.map_err(|_| ReadError::Unavailable)?;
    let reply = Response::decode(bytes)
        .ok()
        .and_then(|response| response.reply);
    reply.ok_or(ReadError::Unavailable)?.into_read()
}
