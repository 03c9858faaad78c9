//! The connection to the local storage process. Requests are sent in order, and at most once.

use crate::Config;
use base::sync::lock;
use base::types::GroupId;
use block::protocol::{FRAME_BYTES_MAX, OutgoingRequest, Reply, Response, encode_frame};
use bytes::Bytes;
use prost::Message;
use rt::{Clock, Env, Stream};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};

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
    pub(crate) fn start(env: &Env, config: &Config) -> Link {
        let (calls, queue) = mpsc::channel(QUEUE_LEN_MAX);
        env.tasks()
            .detach(run(env.clock.clone(), config.clone(), queue));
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
    let len = stream.read_u32().await? as usize;
    if len > FRAME_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; len];
    stream.read_exact(&mut body).await?;
    M::decode(Bytes::from(body)).map_err(io::Error::other)
}

/// Connects when there is a request, so the backoff of the callers paces the attempts.
async fn run(clock: Clock, config: Config, mut queue: mpsc::Receiver<Call>) {
    while let Some(first) = queue.recv().await {
        if let Err(error) = exchange(&clock, &config, first, &mut queue).await {
            tracing::debug!(group = %config.group, %error, "no connection to the storage process");
            while queue.try_recv().is_ok() {}
        }
    }
}

async fn exchange(
    clock: &Clock,
    config: &Config,
    first: Call,
    queue: &mut mpsc::Receiver<Call>,
) -> io::Result<()> {
    let connecting = clock.timeout(CONNECT_TIMEOUT, config.net.connect(&config.address));
    let (reader, writer) = tokio::io::split(connecting.await.map_err(io::Error::other)??);
    let pending = Pending::default();
    tokio::select! {
        biased; // Responses first: somebody waits for them.
        result = receive(clock, reader, &pending) => result,
        result = send(config.group, writer, first, queue, &pending) => result,
    }
}

async fn send(
    group: GroupId,
    mut writer: WriteHalf<Stream>,
    first: Call,
    queue: &mut mpsc::Receiver<Call>,
    pending: &Pending,
) -> io::Result<()> {
    let (mut next, mut id) = (Some(first), 0);
    // Reused, because the page faults of a new buffer cost more than copying a batch into it.
    let mut frame = Vec::new();
    while let Some(Call { mut request, reply }) = next {
        if !reply.is_closed() {
            id += 1;
            lock(pending).insert(id, reply);
            (request.id, request.group) = (id, group.0);
            encode_frame(&request, &mut frame);
            writer.write_all(&frame).await?;
        }
        next = queue.recv().await;
    }
    Ok(())
}

async fn receive(clock: &Clock, reader: ReadHalf<Stream>, pending: &Pending) -> io::Result<()> {
    let mut reader = BufReader::new(reader);
    loop {
        let reading = clock.timeout(SILENCE_MAX, read_frame::<Response>(&mut reader));
        let response = reading.await.map_err(io::Error::other)??;
        let caller = lock(pending).remove(&response.id);
        if let (Some(caller), Some(reply)) = (caller, response.reply) {
            // The caller may have given up.
            caller.send(reply).ok();
        }
    }
}
