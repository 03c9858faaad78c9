//! Connections: they are accepted, their calls are answered, and their number and memory are
//! limited.

use crate::encoding::{Answer, Requests, Transport};
use crate::grpc::{self, Memory};
use crate::services::{self, Metadata};
use crate::{Node, gateway};
use base::browsers::CrossSiteGuard;
use base::config::Limits;
use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Ping, PingPong, RecvStream};
use handle::{Condition, Handle, Status};
use http::Request;
use identity::first_bytes::FirstBytes;
use identity::{AcceptPolicy, Callers};
use rt::net::{LimitedListener, Listener};
use rt::pool::{Pool, Share};
use rt::{Clock, Env, Stream, TaskGroup};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Calls of a connection that are in progress at once. Each watch stream is one of them, but has
/// any number of watches.
const CALLS_MAX: u32 = 1_000;
/// Longest head of a call, bytes.
const HEAD_BYTES_MAX: u32 = 32 << 10;
/// What a client may send on one connection before the server has read it, bytes.
const WINDOW_BYTES: u32 = 1 << 20;
/// Bytes of answers that wait for a client on one call.
const SEND_BUFFER_BYTES: usize = 256 << 10;
/// Bytes of a message besides its value.
const MESSAGE_BYTES: usize = 512 << 10;
/// Memory for the long requests of all connections, bytes.
const REQUESTS_BYTES_MAX: usize = 256 << 20;
/// How often the server asks whether the client is still there, and how long it waits for the
/// answer.
const PING_INTERVAL: Duration = Duration::from_secs(60);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Settings of the server.
#[derive(Clone, Debug)]
pub struct Options {
    /// The address that clients are told to use, `host:port`.
    pub address: String,
    pub limits: Limits,
    /// Checks the requests of the JSON gateway.
    pub guard: CrossSiteGuard,
    /// Time without events after which a watch reports its progress.
    pub watch_progress: Duration,
}

/// Limits for all connections together.
pub(crate) struct Capacity {
    /// Bytes of long answers that clients have not read yet.
    pub(crate) answers_bytes: usize,
    /// Calls that have shown no valid key yet.
    pub(crate) anonymous_calls: usize,
    pub(crate) watches: usize,
}

pub(crate) const CAPACITY: Capacity = Capacity {
    answers_bytes: 512 << 20,
    anonymous_calls: 1_024,
    watches: 100_000,
};

/// What the calls of a connection share.
pub(crate) struct Client {
    /// Cancelled to close the connection.
    pub(crate) evicted: CancellationToken,
    /// Held until a call has shown a valid key, or needed none.
    anonymous: Mutex<Option<Share>>,
}

impl Client {
    fn new(anonymous: &Pool) -> Self {
        let evicted = CancellationToken::new();
        Client {
            anonymous: Mutex::new(Some(anonymous.take(1, &evicted))),
            evicted,
        }
    }

    /// From now on the connection is not evicted to make room for a new one.
    pub(crate) fn leave_anonymous(&self) {
        let anonymous = self.anonymous.lock();
        *anonymous.expect("no code panics while it holds this lock") = None;
    }
}

/// Serves etcd's clients on `listener`, until `tasks` are stopped.
pub fn serve(
    env: &Env,
    tasks: &TaskGroup,
    listener: Box<dyn Listener>,
    handle: Handle,
    options: Options,
) {
    serve_within(CAPACITY, env, tasks, listener, handle, options);
}

pub(crate) fn serve_within(
    capacity: Capacity,
    env: &Env,
    tasks: &TaskGroup,
    listener: Box<dyn Listener>,
    handle: Handle,
    options: Options,
) {
    let node = Arc::new(Node {
        handle,
        clock: env.clock.clone(),
        message_bytes_max: options.limits.value_bytes_max + MESSAGE_BYTES,
        limits: options.limits,
        guard: options.guard,
        client_url: format!("http://{}", options.address),
        watch_progress: options.watch_progress,
        memory: Memory::new(REQUESTS_BYTES_MAX),
        answers: Pool::new(capacity.answers_bytes),
        anonymous_calls: Pool::new(capacity.anonymous_calls),
        watches: Arc::new(Semaphore::new(capacity.watches)),
        closing: CancellationToken::new(),
    });
    tasks.spawn(close(Arc::clone(&node)));
    tasks.spawn(accept(node, tasks.clone(), listener));
}

/// Closes the connections when this manager stops.
async fn close(node: Arc<Node>) {
    let mut status = node.handle.subscribe_status();
    let stops = |status: &Status| status.condition == Condition::Stopping;
    // An error means that the replica has ended.
    status.wait_for(stops).await.ok();
    node.closing.cancel();
}

async fn accept(node: Arc<Node>, tasks: TaskGroup, listener: Box<dyn Listener>) {
    let places = Arc::new(Semaphore::new(node.limits.connections_max));
    let mut listener = LimitedListener::new(listener, Arc::clone(&places), node.clock.clone());
    let anonymous = Pool::new(node.limits.connections_max);
    loop {
        let accepted = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("accepting an etcd client: {error}");
                continue;
            }
        };
        if places.available_permits() == 0 {
            // Connections without a key must not keep out the next one.
            anonymous.evict_oldest();
        }
        let client = Arc::new(Client::new(&anonymous));
        let (node, calls) = (Arc::clone(&node), tasks.clone());
        tasks.spawn(async move {
            let serving = connection(node, Arc::clone(&client), calls, accepted.stream);
            let ended = client.evicted.run_until_cancelled(serving).await;
            // Its calls may last longer, and evicting it would free no place.
            client.leave_anonymous();
            if let Err(reason) = ended.unwrap_or_else(|| Err("it was evicted".to_owned())) {
                let peer = &accepted.peer;
                tracing::debug!("closed the connection of the etcd client {peer}: {reason}");
            }
            drop(accepted.place);
        });
    }
}

/// Answers the calls of a connection until it ends. An error says why the server closed it.
async fn connection(
    node: Arc<Node>,
    client: Arc<Client>,
    tasks: TaskGroup,
    stream: Stream,
) -> Result<(), String> {
    let timeout = Duration::from_millis(node.limits.slow_client_ms);
    let opening = async {
        let stream = open_tls(&node, stream).await?;
        FirstBytes::read(stream)
            .await
            .map_err(|error| error.to_string())
    };
    let opened = node.clock.timeout(timeout, opening).await;
    let stream = opened.map_err(|_| "no request in time")??;
    match stream.is_http2() {
        true => grpc_connection(node, client, tasks, Box::new(stream), timeout).await,
        false => gateway::connection(node, client, tasks, Box::new(stream)).await,
    }
}

async fn grpc_connection(
    node: Arc<Node>,
    client: Arc<Client>,
    tasks: TaskGroup,
    stream: Stream,
    timeout: Duration,
) -> Result<(), String> {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(CALLS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES);
    let opening = async {
        let connection = builder.handshake::<_, Bytes>(stream).await;
        connection.map_err(|error| error.to_string())
    };
    let opened = node.clock.timeout(timeout, opening).await;
    let mut connection = opened.map_err(|_| "no HTTP/2 handshake in time")??;
    let pings = connection.ping_pong().expect("taken once");
    tokio::select! {
        biased; // A stopping node takes no further calls.
        () = node.closing.cancelled() => {
            connection.graceful_shutdown();
            // Calls in progress end by themselves: watches notice it, too.
            serve_calls(&node, &client, &tasks, &mut connection).await
        }
        ended = serve_calls(&node, &client, &tasks, &mut connection) => ended,
        () = silence(&node.clock, pings) => Err("the client does not respond".to_owned()),
    }
}

/// Opens TLS if the client begins with it.
async fn open_tls(node: &Node, stream: Stream) -> Result<Stream, String> {
    let Some(tls) = node.handle.tls() else {
        return Ok(stream);
    };
    let policy = AcceptPolicy {
        callers: Callers::Anyone,
        allow_plaintext: true,
    };
    let accepted = tls.accept_http2(stream, policy).await;
    let accepted = accepted.map_err(|error| error.to_string())?;
    Ok(accepted.stream)
}

async fn serve_calls(
    node: &Arc<Node>,
    client: &Arc<Client>,
    tasks: &TaskGroup,
    connection: &mut Connection<Stream, Bytes>,
) -> Result<(), String> {
    while let Some(call) = connection.accept().await {
        let (request, respond) = call.map_err(|error| error.to_string())?;
        start_call(node, client, tasks, request, respond);
    }
    Ok(())
}

/// Resolves when the client does not answer pings: it has gone without closing the connection.
async fn silence(clock: &Clock, mut pings: PingPong) {
    loop {
        clock.sleep(PING_INTERVAL).await;
        let answered = clock.timeout(PING_TIMEOUT, pings.ping(Ping::opaque()));
        if !matches!(answered.await, Ok(Ok(_))) {
            return;
        }
    }
}

fn start_call(
    node: &Arc<Node>,
    client: &Arc<Client>,
    tasks: &TaskGroup,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
) {
    let (head, body) = request.into_parts();
    let clock = node.clock.clone();
    let requests = grpc::Requests::new(
        body,
        node.message_bytes_max,
        node.memory.clone(),
        clock.clone(),
    );
    let answer = Answer {
        transport: Transport::Grpc(grpc::Answer::new(respond, clock)),
        memory: node.answers.clone(),
        evicted: CancellationToken::new(),
    };
    let path = head.uri.path();
    let packages = ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."];
    let method = packages
        .iter()
        .find_map(|one| path.strip_prefix(one))
        .unwrap_or(path);
    let metadata = Metadata::new(method, &head.headers);
    let (node, client) = (Arc::clone(node), Arc::clone(client));
    let requests = Requests::Grpc(requests);
    tasks.spawn(services::serve(node, client, metadata, requests, answer));
}
