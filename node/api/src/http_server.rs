//! Accepts connections and enforces limits on their number and on slow clients.
//!
//! One task serves each connection. The connection ends when the client closes it, when the client
//! sends a request head or reads a response too slowly, or when the node stops (after the current
//! request). At a limit, the oldest connection that has shown no credentials is closed, so that
//! strangers cannot keep workers and operators out.

use super::Api;
use super::routes::{HttpService, is_workers};
use super::worker_access::Connected;
use base::error::{Code, Error};
use handle::Condition;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use identity::{AcceptPolicy, Callers};
use rt::http::Timer;
use rt::net::Listener;
use rt::pool::{Pool, Share};
use rt::timeout_stream::TimeoutStream;
use rt::{Clock, Stream, TaskGroup};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

/// Maximum number of connections over the limit that get an error response at one time. Others are
/// closed without one.
const REFUSALS_MAX: usize = 64;
/// Time for a refused client to read the response.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause after a failed accept. Such failures (no free file descriptors) do not pass immediately.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How often raw metric samples are aggregated.
const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum bytes of a request head.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Size of hyper's read and write buffers, bytes.
const BUFFER_BYTES_MAX: usize = 128 << 10;

/// Aggregates raw metric samples, which would pile up while nobody scrapes them.
pub(super) async fn upkeep_metrics(api: Arc<Api>) {
    loop {
        api.clock.sleep(METRICS_UPKEEP_INTERVAL).await;
        api.metrics.upkeep();
        let [free_bytes, size_bytes] = api.metrics.disk();
        if size_bytes > 0 {
            let forecast = api.disk_forecast.lock();
            let mut forecast = forecast.expect("no code panics while it holds this lock");
            forecast.add(api.clock.now(), free_bytes);
        }
    }
}

/// Accepts connections until the node stops.
pub(super) async fn accept(api: Arc<Api>, tasks: TaskGroup, mut listener: Box<dyn Listener>) {
    let front = HttpService::new(&api);
    let open = Counter::default();
    let refusing = Counter::default();
    let connections_max = api.options.limits.connections_max;
    let anonymous = Pool::new(usize::MAX);
    let clients = Clients {
        open: Counter::default(),
        open_max: connections_max - connections_max / 2,
        anonymous: Pool::new(usize::MAX),
    };
    let mut stopping = pin!(stopping(Arc::clone(&api)));
    loop {
        let next = tokio::select! {
            biased; // A stopping node accepts no connections.
            () = &mut stopping => {
                api.closing.cancel();
                return;
            }
            next = listener.accept() => next,
        };
        let Ok((stream, address)) = next else {
            api.clock.sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if let Some(permit) = open.acquire_or_evict(connections_max, &anonymous) {
            api.metrics.set_connections(open.count());
            let evicted = CancellationToken::new();
            let front = front.for_connection(ClientQuota::new(&clients, &anonymous, &evicted));
            let serving = connection(Arc::clone(&api), front, (stream, address), permit, evicted);
            tasks.spawn_unfinished(serving);
        } else {
            api.metrics.count_refused_connection();
            if let Some(permit) = refusing.try_acquire(REFUSALS_MAX) {
                tasks.spawn(reject_connection(
                    api.clock.clone(),
                    connections_max,
                    stream,
                    permit,
                ));
            }
        }
    }
}

/// Resolves when the node is stopping or has ended.
async fn stopping(api: Arc<Api>) {
    let mut status = api.handle.subscribe_status();
    let stops = |status: &handle::Status| status.condition == Condition::Stopping;
    // An error means that the replica has ended.
    status.wait_for(stops).await.ok();
}

/// Serves one connection. [`Api::closing`] signals that the node is stopping: if each connection
/// watched the node's status itself, each commit would wake all of them.
async fn connection(
    api: Arc<Api>,
    front: HttpService,
    (stream, address): (Stream, String),
    permit: Permit,
    evicted: CancellationToken,
) {
    let timeout = Duration::from_millis(api.options.limits.slow_client_ms);
    let serving = async {
        let accepted = tokio::select! {
            biased; // A stopping node starts no handshake.
            () = api.closing.cancelled() => None,
            accepted = accept_tls(&api, stream, timeout) => accepted,
        };
        if let Some((stream, connected)) = accepted {
            let connected = Connected {
                address,
                ..connected
            };
            serve_stream(&api, front.for_caller(connected), stream, timeout).await;
        }
    };
    if evicted.run_until_cancelled(serving).await.is_none() {
        api.metrics.count_refused_connection();
    }
    let open = permit.0.clone();
    drop(permit);
    api.metrics.set_connections(open.count());
}

/// Opens TLS if the client begins with it. Other connections are used as they are.
async fn accept_tls(api: &Api, stream: Stream, timeout: Duration) -> Option<(Stream, Connected)> {
    let Some(tls) = api.handle.tls() else {
        return Some((stream, Connected::default()));
    };
    let policy = AcceptPolicy {
        callers: Callers::Anyone,
        allow_plaintext: true,
    };
    match api.clock.timeout(timeout, tls.accept(stream, policy)).await {
        Ok(Ok(accepted)) => {
            let connected = Connected {
                encrypted: accepted.encrypted,
                peer: accepted.peer,
                ..Connected::default()
            };
            Some((accepted.stream, connected))
        }
        Ok(Err(error)) => {
            tracing::debug!(%error, "client connection refused");
            None
        }
        Err(_) => None,
    }
}

/// Serves the requests of a connection until it ends.
async fn serve_stream(api: &Api, front: HttpService, stream: Stream, timeout: Duration) {
    let io = TokioIo::new(TimeoutStream::new(stream, api.clock.clone(), timeout));
    let mut server = http1::Builder::new();
    server
        .timer(Timer(api.clock.clone()))
        .header_read_timeout(timeout)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .half_close(true) // A client may close its sending side and still read.
        .auto_date_header(false); // The header would use the system clock.
    let mut serving = pin!(server.serve_connection(io, front));
    let ended = tokio::select! {
        biased; // A finished connection needs no shutdown.
        ended = serving.as_mut() => ended,
        () = api.closing.cancelled() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "client connection failed");
    }
}

/// Sends the error for too many connections, and gives the client a moment to read it.
async fn reject_connection(
    clock: Clock,
    connections_max: usize,
    mut stream: Stream,
    permit: Permit,
) {
    let body = serde_json::to_string(&too_many_connections(connections_max))
        .expect("an error is plain text and numbers");
    let head =
        "HTTP/1.1 429 Too Many Requests\r\ncontent-type: application/json\r\nconnection: close";
    let answer = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let telling = async {
        stream.write_all(answer.as_bytes()).await?;
        stream.shutdown().await?;
        // Closing with the request unread would reset the connection, and the client would lose the
        // response.
        let mut unread = [0; 1024];
        while stream.read(&mut unread).await? > 0 {}
        io::Result::Ok(())
    };
    // A client that has gone or is slow gets no further attention.
    clock.timeout(REFUSAL_TIMEOUT, telling).await.ok();
    drop(permit);
}

/// The connections that have requested a route that workers do not use.
#[derive(Clone)]
struct Clients {
    open: Counter,
    open_max: usize,
    /// Those that have shown no credentials.
    anonymous: Pool,
}

/// Tracks whether a connection belongs to a client or a worker, and whether it may be evicted.
/// Clients get half of all connections, so that they cannot block workers: a worker that reaches no
/// manager is marked down.
pub(super) struct ClientQuota {
    clients: Clients,
    evicted: CancellationToken,
    held: Mutex<Held>,
}

struct Held {
    /// Set once the connection is one of a client.
    permit: Option<Permit>,
    /// Its shares in the pools of anonymous connections. Empty once it has shown credentials.
    anonymous: Vec<Share>,
}

impl ClientQuota {
    fn new(clients: &Clients, anonymous: &Pool, evicted: &CancellationToken) -> Arc<Self> {
        Arc::new(ClientQuota {
            clients: clients.clone(),
            evicted: evicted.clone(),
            held: Mutex::new(Held {
                permit: None,
                anonymous: vec![anonymous.take(1, evicted)],
            }),
        })
    }

    /// Refuses a request for `path` if it makes this connection one client connection too many.
    pub(super) fn admit(&self, path: &str) -> Result<(), Error> {
        let (mut held, clients) = (self.held(), &self.clients);
        if is_workers(path) || held.permit.is_some() {
            return Ok(());
        }
        let taken = (clients.open).acquire_or_evict(clients.open_max, &clients.anonymous);
        held.permit = Some(taken.ok_or_else(|| too_many_connections(clients.open_max))?);
        if !held.anonymous.is_empty() {
            held.anonymous
                .push(clients.anonymous.take(1, &self.evicted));
        }
        Ok(())
    }

    pub(super) fn is_anonymous(&self) -> bool {
        !self.held().anonymous.is_empty()
    }

    /// The caller has shown credentials, or needs none. From now on it is not evicted.
    pub(super) fn leave_anonymous(&self) {
        self.held().anonymous.clear();
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn too_many_connections(connections_max: usize) -> Error {
    Error::new(
        Code::Overloaded,
        format!("this node has reached its limit of {connections_max} connections"),
    )
    .hint("close idle connections, or use another node")
}

/// Counts open connections.
#[derive(Clone, Default)]
struct Counter(Arc<AtomicUsize>);

/// One counted connection; dropping it frees the place.
struct Permit(Counter);

impl Counter {
    /// Counts one more, unless `max` are counted already.
    fn try_acquire(&self, max: usize) -> Option<Permit> {
        (self.count() < max).then(|| self.acquire())
    }

    /// The same, but at the limit it takes the place of the oldest in `anonymous`, which ends soon.
    fn acquire_or_evict(&self, max: usize, anonymous: &Pool) -> Option<Permit> {
        (self.count() < max || anonymous.evict_oldest()).then(|| self.acquire())
    }

    fn acquire(&self) -> Permit {
        self.0.fetch_add(1, Ordering::Relaxed);
        Permit(self.clone())
    }

    fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}
