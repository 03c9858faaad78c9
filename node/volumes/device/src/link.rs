//! The connection to the local storage process. Requests are sent in order, and at most once.

use crate::Config;
use crate::pool::Pool;
use base::sync::lock;
use base::types::GroupId;
use block::protocol::{FRAME_BYTES_MAX, OutgoingRequest, Reply, Response, append_frame, frame_len};
use bytes::Bytes;
use prost::Message;
use rt::{Clock, Env, Stream};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};

/// Small frames share a system call, up to about this size.
pub const SOCKET_BATCH_BYTES: usize = 32 << 10;

const QUEUE_LEN_MAX: usize = 256;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The storage process answers each request sooner, if only with a timeout.
const SILENCE_MAX: Duration = Duration::from_secs(10);

struct Call {
    request: OutgoingRequest,
    reply: oneshot::Sender<Reply>,
}

type Pending = Mutex<BTreeMap<u64, oneshot::Sender<Reply>>>;

/// Its task ends when it is dropped.
pub(crate) struct Link(mpsc::Sender<Call>);

impl Link {
    pub(crate) fn start(env: &Env, config: &Config, pool: Pool) -> Link {
        let (calls, queue) = mpsc::channel(QUEUE_LEN_MAX);
        env.tasks()
            .detach(run(env.clock.clone(), config.clone(), pool, queue));
        Link(calls)
    }

    /// Queues the request immediately. Every failure is a [`Reply::Retry`].
    pub(crate) fn call(
        &self,
        request: OutgoingRequest,
    ) -> impl Future<Output = Reply> + Send + use<> {
        let (reply, response) = oneshot::channel();
        // A full queue drops `reply`.
        self.0.try_send(Call { request, reply }).ok();
        async move {
            let lost = |_| Reply::Retry("the storage process does not respond".to_owned());
            response.await.unwrap_or_else(lost)
        }
    }
}

/// Reads one frame of [`block::protocol`]. Not cancel-safe.
pub async fn read_frame<M: Message + Default>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<M> {
    let len = read_len(stream).await?;
    let body = read_body(stream, len, Vec::with_capacity(len)).await?;
    M::decode(Bytes::from(body)).map_err(io::Error::other)
}

async fn read_response(stream: &mut (impl AsyncRead + Unpin), pool: &Pool) -> io::Result<Response> {
    let len = read_len(stream).await?;
    let body = read_body(stream, len, pool.take(len)).await?;
    Response::decode(pool.freeze(body)).map_err(io::Error::other)
}

async fn read_len(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
    let len = stream.read_u32().await? as usize;
    if len > FRAME_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(len)
}

/// Unlike `read_exact`, it needs no buffer that is filled with zeros first.
async fn read_body(
    stream: &mut (impl AsyncRead + Unpin),
    len: usize,
    mut body: Vec<u8>,
) -> io::Result<Vec<u8>> {
    let mut stream = stream.take(len as u64);
    while body.len() < len {
        if stream.read_buf(&mut body).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(body)
}

/// Connects when there is a request, so the backoff of the callers paces the attempts.
async fn run(clock: Clock, config: Config, pool: Pool, mut queue: mpsc::Receiver<Call>) {
    while let Some(first) = queue.recv().await {
        if let Err(error) = exchange(&clock, &config, &pool, first, &mut queue).await {
            tracing::debug!(group = %config.group, %error, "no connection to the storage process");
            while queue.try_recv().is_ok() {}
        }
    }
}

async fn exchange(
    clock: &Clock,
    config: &Config,
    pool: &Pool,
    first: Call,
    queue: &mut mpsc::Receiver<Call>,
) -> io::Result<()> {
    let connecting = clock.timeout(CONNECT_TIMEOUT, config.net.connect(&config.address));
    let (reader, writer) = tokio::io::split(connecting.await.map_err(io::Error::other)??);
    let pending = Pending::default();
    tokio::select! {
        biased; // Responses first: somebody waits for them.
        result = receive(clock, pool, reader, &pending) => result,
        result = send(config.group, pool, writer, first, queue, &pending) => result,
    }
}

async fn send(
    group: GroupId,
    pool: &Pool,
    mut writer: WriteHalf<Stream>,
    first: Call,
    queue: &mut mpsc::Receiver<Call>,
    pending: &Pending,
) -> io::Result<()> {
    let mut next = Some(first);
    let mut id = 0;
    let mut frames = Vec::new();
    while let Some(Call { mut request, reply }) = next {
        if !reply.is_closed() {
            id += 1;
            lock(pending).insert(id, reply);
            request.id = id;
            request.group = group.0;

            let len = frames.len() + frame_len(&request);
            if len > frames.capacity() {
                let earlier = std::mem::replace(&mut frames, pool.take(len));
                frames.extend(earlier);
            }
            append_frame(&request, &mut frames);
        }

        if queue.is_empty() || frames.len() >= SOCKET_BATCH_BYTES {
            writer.write_all(&frames).await?;
            pool.put(std::mem::take(&mut frames));
        }
        next = queue.recv().await;
    }
    Ok(())
}

async fn receive(
    clock: &Clock,
    pool: &Pool,
    reader: ReadHalf<Stream>,
    pending: &Pending,
) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(SOCKET_BATCH_BYTES, reader);
    loop {
        let reading = clock.timeout(SILENCE_MAX, read_response(&mut reader, pool));
        let response = reading.await.map_err(io::Error::other)??;
        let caller = lock(pending).remove(&response.id);
        if let (Some(caller), Some(reply)) = (caller, response.reply) {
            // The caller may have given up.
            caller.send(reply).ok();
        }
    }
}
