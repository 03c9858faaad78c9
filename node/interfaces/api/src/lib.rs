//! The HTTP API of a manager: JSON over HTTP/1.1.
//!
//! Reading order: `server`, the way of a request from its connection to its handler; `access`, who
//! sends it and whether they may. Then the handlers, in one folder for each noun: `keys`,
//! `services`, `traffic`, `volumes`, `workers`, `topics`, `cluster`, `backups` and `sites`. The
//! operations and their JSON types are in [`api_types`].
//!
//! Rules:
//! - Requests that a web page made a browser send are refused before anything else
//!   ([`base::browsers`]).
//! - Handlers use the replica only through [`Handle`], which forwards to the leader where
//!   necessary.
//! - Every error has the same JSON format ([`base::error::Error`]), whether a route, a parser or a
//!   limit caused it. There are two exceptions, both in hyper: bytes that are not HTTP get an empty
//!   400, and a request head that takes too long gets no response.
//! - Keys are percent-encoded in the path. Everything after `/v1/kv/` is the key, slashes included,
//!   so `a/b` and `a%2Fb` are the same key. Query parameters are form-encoded (`+` is a space).
//! - An unknown parameter or field is an error: a misspelt condition must not become an
//!   unconditional write.
//! - Bodies and responses count in their caller's share of the memory (`memory`). A watch reads
//!   history only when the client is ready, and a write that waits too long closes the connection.

mod access;
mod backups;
mod cluster;
pub mod keys;
mod server;
mod services;
mod sites;
mod stacks;
mod topics;
mod traffic;
mod volumes;
pub mod webhooks;
mod workers;

#[cfg(any(test, feature = "testing"))]
pub mod test_server;
#[cfg(test)]
mod tests;

use base::browsers::CrossSiteGuard;
use base::config::Limits;
use base::error::Error;
use base::sync::lock;
use http::HeaderValue;
use manager::endpoints::Endpoints;
use manager_api::Handle;
use rand_chacha::ChaCha8Rng;
use rt::budget::Budget;
use rt::net::Listener;
use rt::serve::Port;
use rt::{Clock, Env, Instant, Net, ResourceUsage, TaskGroup};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use telemetry::Metrics;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Maximum number of plans computed at the same time.
const PLANS_MAX: usize = 1;
/// Shortest time between two log lines about requests without the necessary permissions.
const UNAUTHORIZED_PAUSE: Duration = Duration::from_secs(1);

/// Settings of the API server.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node's name, sent in every response (`Seaworthy-Node`).
    pub name: String,
    /// See [`base::config::Config::addresses_that_need_auth`].
    pub addresses_that_need_auth: Vec<String>,
    /// Where this manager listens. It may advertise other ports.
    pub listen: Vec<String>,
    pub limits: Limits,
    /// Shared with the other protocols of the manager.
    pub budget: Budget,
    /// Refuses requests of web pages of other sites.
    pub guard: CrossSiteGuard,
    /// Time without events after which a watch sends a progress event
    /// ([`base::knobs::Knobs::watch_progress`]).
    pub watch_progress: Duration,
    /// Only reported, as is `worker_down`.
    pub profile: base::knobs::Profile,
    pub worker_down: Duration,
}

/// State shared by all requests.
struct Api {
    handle: Handle,
    /// Topics and consumer groups; `None` if this manager does not serve them.
    streams: Option<Arc<dyn kafka::Broker>>,
    clock: Clock,
    metrics: Metrics,
    options: Options,
    /// Start time of the API server.
    started_at: Instant,
    /// Resource usage of the process.
    process: ResourceUsage,
    /// The node's name as a header value; `None` if the name has characters that a header cannot
    /// hold.
    node_header: Option<HeaderValue>,
    /// Random numbers for tokens and API keys.
    token_rng: Mutex<ChaCha8Rng>,
    /// When a request without the necessary permissions was last logged.
    unauthorized_at: Mutex<Option<Instant>>,
    /// None: requests have no limits.
    admission: Option<Arc<proxy::admission::Admission>>,
    audit: access::audit::Recorder,
    diagnostics: cluster::diagnostics::Diagnostics,
    disk_forecast: Mutex<base::disk_space::Forecast>,
    /// The time of the last snapshot for a backup.
    backup_time_ms: Mutex<u64>,
    /// Cancelled when the node is stopping.
    closing: CancellationToken,
    /// Used to read task output from workers.
    dialer: Dialer,
    worker_connections: volumes::connections::WorkerConnections,
    /// Permits for plans and predictions: each uses a processor for up to seconds.
    plan_permits: Arc<Semaphore>,
    port: Port,
    observed: Mutex<cluster::conditions::Observed>,
    /// The OpenAPI document, once somebody has asked for it.
    openapi: Mutex<Option<bytes::Bytes>>,
    /// Healthy tasks behind published ports, for the long polls of workers.
    endpoints: Mutex<Endpoints>,
    webhooks: Mutex<webhooks::Shared>,
}

impl Api {
    /// Logs a request that would be refused if auth were `required`; at most one a second.
    fn warn_unauthorized(&self, operation: &str, error: &Error) {
        let now = self.clock.now();
        let mut last = lock(&self.unauthorized_at);
        if last.is_some_and(|last| now.since(last) < UNAUTHORIZED_PAUSE) {
            return;
        }
        *last = Some(now);
        tracing::warn!(operation, %error, "request allowed only because auth is not required");
    }
}

/// What is needed to open connections to other nodes.
struct Dialer {
    net: Net,
    /// Runs the connections.
    tasks: TaskGroup,
}

/// Starts the API server on `listener` as tasks in `tasks`, and returns immediately. The server
/// stops when the node is stopping (after the current requests) or when `tasks` are stopped.
pub fn serve(
    env: &Env,
    tasks: &TaskGroup,
    listener: Box<dyn Listener>,
    handle: Handle,
    streams: Option<Arc<dyn kafka::Broker>>,
    metrics: Metrics,
    options: Options,
) -> webhooks::Notifications {
    let signature = HeaderValue::from_str(&options.name).ok();
    // The time is part of the name, so that a node restarted with the same seed draws other tokens.
    let rng = env.rngs.stream(&format!("tokens {}", env.clock.wall_ms()));
    let port = Port::new("http", options.limits.connections_max, &options.budget);
    let api = Arc::new(Api {
        handle,
        streams,
        clock: env.clock.clone(),
        metrics,
        admission: server::overload::admission(&options.limits),
        options,
        started_at: env.clock.now(),
        process: env.process.clone(),
        node_header: signature,
        token_rng: Mutex::new(rng),
        worker_connections: Default::default(),
        unauthorized_at: Mutex::new(None),
        audit: access::audit::Recorder::default(),
        diagnostics: cluster::diagnostics::Diagnostics::new(env),
        disk_forecast: Mutex::default(),
        backup_time_ms: Mutex::default(),
        closing: CancellationToken::new(),
        dialer: Dialer {
            net: env.net.clone(),
            tasks: tasks.clone(),
        },
        plan_permits: Arc::new(Semaphore::new(PLANS_MAX)),
        port,
        observed: Mutex::default(),
        openapi: Mutex::default(),
        endpoints: Mutex::default(),
        webhooks: Mutex::default(),
    });
    tasks.spawn(server::upkeep_metrics(Arc::clone(&api)));
    if !api.options.addresses_that_need_auth.is_empty() {
        tasks.spawn(access::exposure::log_problem(Arc::clone(&api)));
    }
    tasks.spawn(cluster::conditions::observe(Arc::clone(&api)));
    tasks.spawn(volumes::transfers::run(Arc::clone(&api)));
    tasks.spawn(access::audit::write_changes(Arc::clone(&api)));
    tasks.spawn(access::audit::write_access(Arc::clone(&api)));
    let (handle, clock) = (api.handle.clone(), api.clock.clone());
    tasks.spawn(manager::calls::ramps::run(handle, clock, api.clone()));
    if let Some(broker) = api.streams.clone() {
        tasks.spawn(topics::metrics::run(Arc::clone(&api), broker));
    }
    tasks.spawn(server::accept(Arc::clone(&api), tasks.clone(), listener));
    let io_threads = env.io_threads.clone();
    webhooks::Notifications { api, io_threads }
}
