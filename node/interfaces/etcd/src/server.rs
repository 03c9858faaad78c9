//! Connections, and the beginning of their calls.

use crate::access::Credential;
use crate::authority::AnyAuthority;
use crate::encoding::{Requests, Transport};
use crate::grpc;
use crate::services::{self, Metadata};
use crate::{Node, gateway};
use base::browsers::CrossSiteGuard;
use base::config::Limits;
use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Ping, PingPong, RecvStream};
use http::Request;
use manager_api::security::builtin::Builtin;
use manager_api::{Condition, Handle, Status};
use rand_core::Rng;
use rt::budget::{Budget, Purpose};
use rt::net::Listener;
use rt::pool::Pool;
use rt::serve::{Connection as Client, Port};
use rt::{Clock, Env, Stream, TaskGroup};
use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::ready;
use std::time::Duration;
use telemetry::Metrics;
use tls::clients::Handshake;
use tls::first_bytes::FirstBytes;
use tokio_util::sync::CancellationToken;

/// Calls of a connection that are in progress at once. Each watch stream is one of them, but has
/// any number of watches.
const CALLS_MAX: u32 = 1_000;
/// A connection is closed after this many calls without a valid key.
const STRANGER_CALLS_MAX: usize = 64;
/// What a connection keeps for each call that it has ever had at the same time, bytes.
const STREAM_BYTES: usize = 1 << 10;
/// So many of them are part of the cost of any connection.
const FREE_STREAMS: usize = 16;
/// Longest head of a call, bytes.
const HEAD_BYTES_MAX: u32 = 32 << 10;
/// What a known client may send on one connection before the server has read it, bytes. Others get
/// the 64 KiB with which HTTP/2 begins.
const WINDOW_BYTES: u32 = 256 << 10;
/// `h2` counts up to 256 bytes for each unread frame, and closes the connection above this. Clients
/// send thousands of renewals at once, so it allows a window full of the shortest ones, of 7 bytes.
const UNREAD_FRAMES_BYTES: usize = WINDOW_BYTES as usize / 7 * 256;
/// Bytes of answers that wait for a client on one call.
const SEND_BUFFER_BYTES: usize = 256 << 10;
/// Calls of all connections that wait, and have shown no valid key yet.
const ANONYMOUS_CALLS_MAX: usize = 512;
/// Bytes of a message besides its value.
const MESSAGE_BYTES: usize = 512 << 10;
/// How often the server asks whether the client is still there, and how long it waits for the
/// answer.
const PING_INTERVAL: Duration = Duration::from_secs(60);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// Failed handshakes are logged at most once in this time: clients can cause any number.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// Settings of the server.
#[derive(Clone, Debug)]
pub struct Options {
    /// The address that clients are told to use, `host:port`.
    pub address: String,
    pub limits: Limits,
    /// Shared with the other protocols of the manager.
    pub budget: Budget,
    pub metrics: Metrics,
    /// Checks the requests of the JSON gateway.
    pub guard: CrossSiteGuard,
    /// Time without events after which a watch reports its progress.
    pub watch_progress: Duration,
}

/// Serves etcd's clients on `listener`, until `tasks` are stopped.
pub fn serve(
    env: &Env,
    tasks: &TaskGroup,
    listener: Box<dyn Listener>,
    handle: Handle,
    options: Options,
) {
    let port = Port::new("etcd", options.limits.connections_max, &options.budget);
    let node = Arc::new(Node {
        handle,
        clock: env.clock.clone(),
        message_bytes_max: options.limits.value_bytes_max + MESSAGE_BYTES,
        limits: options.limits,
        guard: options.guard,
        address: options.address,
        handshake_logged_at: Mutex::default(),
        watch_progress: options.watch_progress,
        metrics: options.metrics,
        budget: options.budget,
        anonymous_calls: Pool::new(ANONYMOUS_CALLS_MAX),
        next_lease: env.rngs.stream("etcd leases").next_u32().into(),
        closing: CancellationToken::new(),
    });
    tasks.spawn(close(Arc::clone(&node)));
    let calls = tasks.clone();
    let serve = move |stream, client: Client| {
        let serving = connection(Arc::clone(&node), client.clone(), calls.clone(), stream);
        async move {
            if let Err(reason) = serving.await {
                let peer = client.address();
                tracing::debug!("closed the connection of the etcd client {peer}: {reason}");
            }
        }
    };
    tasks.spawn(port.serve(tasks.clone(), listener, serve));
}

/// Closes the connections when this manager stops.
async fn close(node: Arc<Node>) {
    let mut status = node.handle.subscribe_status();
    let stops = |status: &Status| status.condition == Condition::Stopping;
    // An error means that the replica has ended.
    status.wait_for(stops).await.ok();
    node.closing.cancel();
}

/// Answers the calls of a connection until it ends. An error says why the server closed it.
async fn connection(
    node: Arc<Node>,
    client: Client,
    tasks: TaskGroup,
    stream: Stream,
) -> Result<(), String> {
    let timeout = Duration::from_millis(node.limits.slow_client_ms);
    let opening = async {
        let (mut stream, mut handshake) = open_tls(&node, &client, stream).await?;
        if let Some(request) = handshake.proxy.take() {
            let admitting =
                node.handle
                    .admit_proxy(&mut stream, request, Builtin::Etcd, client.is_container());
            let admitted = Box::pin(admitting).await;
            let tenant = admitted.and_then(|tenant| tenant.ok_or_else(|| "a probe".to_owned()));
            handshake.tenant =
                Some(tenant.map_err(|why| tls::Error::Failed(std::io::Error::other(why)))?);
        }
        let stream = FirstBytes::read(stream).await.map_err(tls::Error::Failed)?;
        Ok::<_, tls::Error>((stream, handshake))
    };
    let opened = node.clock.timeout(timeout, opening).await;
    let opened = opened.map_err(|_| "no request in time")?;
    let (stream, handshake) = opened.map_err(|error| error.to_string())?;
    if stream.is_http2() {
        let stream = Box::new(AnyAuthority::new(stream, client.clone()));
        let serving = grpc_connection(node, client, handshake, tasks, stream, timeout);
        after_other_tasks(pin!(serving)).await
    } else {
        gateway::connection(node, client, handshake, tasks, Box::new(stream)).await
    }
}

/// Lets the tasks that are ready run first whenever `work` is woken. So the answers of calls that
/// end together share a write to the socket.
async fn after_other_tasks<T>(mut work: Pin<&mut impl Future<Output = T>>) -> T {
    let mut others = pin!(tokio::task::yield_now());
    poll_fn(|context| {
        ready!(others.as_mut().poll(context));
        others.set(tokio::task::yield_now());
        work.as_mut().poll(context)
    })
    .await
}

async fn grpc_connection(
    node: Arc<Node>,
    client: Client,
    handshake: Handshake,
    tasks: TaskGroup,
    stream: Stream,
    timeout: Duration,
) -> Result<(), String> {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(CALLS_MAX)
        .data_frame_budget(UNREAD_FRAMES_BYTES)
        .max_header_list_size(HEAD_BYTES_MAX)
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
            serve_calls(&node, &client, &handshake, &tasks, &mut connection).await
        }
        ended = serve_calls(&node, &client, &handshake, &tasks, &mut connection) => ended,
        () = silence(&node.clock, pings) => Err("the client does not respond".to_owned()),
    }
}

/// Opens TLS if the client begins with it.
async fn open_tls(
    node: &Node,
    client: &Client,
    stream: Stream,
) -> Result<(Stream, Handshake), tls::Error> {
    let Some(tls) = node.handle.tls() else {
        return Ok((stream, Handshake::default()));
    };
    // Clients of gRPC insist on `h2`. One that also offers HTTP/1.1 wants the gateway.
    let accepted = tls.accept_client(stream, &[b"http/1.1", b"h2"]).await;
    match &accepted {
        Ok(_) => {}
        // A probe of the port.
        Err(tls::Error::Failed(error)) if error.kind() != ErrorKind::InvalidData => {}
        Err(error) => {
            let (now, mut last) = (
                node.clock.now(),
                base::sync::lock(&node.handshake_logged_at),
            );
            if last.is_none_or(|last| now.since(last) >= LOG_PAUSE) {
                *last = Some(now);
                let peer = client.address();
                tracing::info!("refused the etcd client {peer} (see client_tls): {error}");
            }
        }
    }
    accepted
}

async fn serve_calls(
    node: &Arc<Node>,
    client: &Client,
    handshake: &Handshake,
    tasks: &TaskGroup,
    connection: &mut Connection<Stream, Bytes>,
) -> Result<(), String> {
    let (mut is_wide, mut stranger_calls) = (false, 0);
    let (mut streams_max, mut memory) = (FREE_STREAMS, None);
    while let Some(call) = connection.accept().await {
        let (request, respond) = call.map_err(|error| error.to_string())?;
        // Before a call starts: that would keep the memory of all streams.
        let credential = || Credential::of(request.headers(), handshake);
        if client.is_unauthenticated() && node.grants(client, &credential()).is_err() {
            stranger_calls += 1;
            if connection.num_wired_streams().max(stranger_calls) > STRANGER_CALLS_MAX {
                return Err("too many requests without a valid API key".to_owned());
            }
        }
        start_call(node, client, handshake, tasks, request, respond);
        let streams = connection.num_wired_streams().next_power_of_two();
        if streams > streams_max {
            // Apart from its calls: idle connections must not keep their owner from making any.
            let owner = format!("the connections of {}", client.account().name());
            let account = node.budget.account(&owner);
            drop(memory.take());
            let reserved = account.try_reserve(Purpose::Calls, streams * STREAM_BYTES);
            memory = Some(reserved.map_err(|error| error.to_string())?);
            streams_max = streams;
        }
        if !is_wide && !client.is_unauthenticated() {
            connection.set_target_window_size(WINDOW_BYTES);
            is_wide = true;
        }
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
    client: &Client,
    handshake: &Handshake,
    tasks: &TaskGroup,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
) {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let packages = [
        "/etcdserverpb.",
        "/v3lockpb.",
        "/v3electionpb.",
        "/grpc.health.v1.",
    ];
    let method = packages
        .iter()
        .find_map(|package| path.strip_prefix(package))
        .unwrap_or(path);
    let metadata = Metadata::new(method, &head.headers, handshake);
    let requests = grpc::Requests::new(body, node.message_bytes_max, node.clock.clone());
    let transport = Transport::Grpc(grpc::Answer::new(respond, node.clock.clone()));
    services::start(
        node,
        client,
        tasks,
        metadata,
        Requests::Grpc(requests),
        transport,
    );
}
