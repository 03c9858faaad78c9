//! The worker's HTTP server: its status, metrics for Prometheus, and the logs of its tasks.
//!
//! It is small on purpose: people and programs normally ask managers, which fetch task logs from
//! here. A connection has a time limit, and serves one request with a bounded response, or several
//! parts of a volume. To follow a log, a client requests the next page at the offset where the last
//! one ended (`Seaworthy-Log-Next`).

mod exec_routes;
pub(crate) mod history;
mod image_route;
mod metrics;
pub(crate) mod restart_request;
pub mod status;
mod usage;
mod volume_route;

use crate::executor::Executor;
use crate::files::logs::{LogQuery, LogStart, LogStream};
use crate::http_server::restart_request::RestartRequest;
use crate::http_server::status::Status;
use crate::manager_client::security::Security;
use crate::running::WorkerHandle;
use crate::task::types::millis;
use crate::traffic::budgets::Budgets;
use crate::traffic::peers::{Responder, SERVING_PATH};
use api_types::crash_loop::CrashLoop;
use api_types::exec::INCARNATION_HEADER;
use api_types::images::WORKER_IMAGES_PATH;
use api_types::upgrade::{RestartAnswer, WORKER_RESTART_PATH};
use base::browsers::CrossSiteGuard;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::TaskId;
use bytes::Bytes;
use http::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use identity::{Peer, Subject};
use proxy::relay::{self, RelayServer};
use rt::budget::Budget;
use rt::http::Timer;
use rt::net::Listener;
use rt::serve::{Connection, Port};
use rt::{Clock, Instant, Stream, TaskGroup};
use serde_json::json;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tls::first_bytes::FirstBytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum concurrent requests; more wait.
const REQUESTS_MAX: usize = 64;
/// Further connections, whose request has not arrived, or waits.
const WAITING_MAX: usize = 384;
/// Time limit for all requests and responses of a connection.
const REQUEST_MAX: Duration = Duration::from_secs(15);
/// Maximum size of the request headers.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Default number of log lines.
const TAIL_LINES: usize = 100;
/// The paths of this server, for hints in errors.
const ROUTES: &str = "/health, /metrics, /v1/tasks, /v1/tasks/{id}/logs, /v1/images, /v1/usage, /v1/traffic and /v1/serving";

/// How long health and metrics wait for the free space of the disks.
const DISK_WAIT_MAX: Duration = Duration::from_millis(300);

type HttpResponse = Response<Full<Bytes>>;

/// Shared state of all requests.
pub(crate) struct Server {
    pub(crate) worker: WorkerHandle,
    /// Provides the logs of tasks.
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) clock: Clock,
    /// Rejects requests from web pages of other sites.
    pub(crate) guard: CrossSiteGuard,
    pub(crate) pulled: tokio::sync::watch::Receiver<worker_protocol::assignment::PullResults>,
    pub(crate) security: Security,
    pub(crate) peers: Responder,
    pub(crate) relay: RelayServer,
    pub(crate) snapshots: Arc<crate::snapshot::Snapshots>,
    pub(crate) gate: crate::snapshot::gate::Gate,
    pub(crate) transfers: crate::transfer::Transfers,
    /// Counts the connections to published ports.
    pub(crate) budgets: Arc<Budgets>,
    pub(crate) started_at: Instant,
    /// See [`rt::process::ResourceUsage::crashes_ms`].
    pub(crate) crashes_ms: Vec<u64>,
    pub(crate) restart: Arc<RestartRequest>,
    pub(crate) history: history::History,
    pub(crate) mounts: crate::mounts::Mounts,
}

impl Server {
    fn disk_account(&self) -> api_types::usage::DiskAccount {
        let mut account = self.executor.disk_account().unwrap_or_default();
        account.full_volumes.extend(self.mounts.full_volumes());
        account
    }
}

/// Accepts connections on `listener` for as long as the worker runs.
pub(crate) fn serve(
    tasks: &TaskGroup,
    listener: Box<dyn Listener>,
    server: Server,
) -> impl Future<Output = ()> + Send + use<> {
    let budget = Budget::new(&server.clock, 0);
    let port = Port::new("worker", REQUESTS_MAX + WAITING_MAX, &budget);
    let (server, turns) = (Arc::new(server), Arc::new(Semaphore::new(REQUESTS_MAX)));
    history::start(&server, tasks);
    port.serve(tasks.clone(), listener, move |stream, counted| {
        let turn = Turn {
            turns: Arc::clone(&turns),
            counted,
            held: Mutex::default(),
        };
        connection(Arc::clone(&server), stream, Arc::new(turn))
    })
}

/// What a connection counts as.
struct Turn {
    turns: Arc<Semaphore>,
    counted: Connection,
    /// Its permit, until the response is sent.
    held: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Turn {
    async fn wait(&self) {
        let permit = Arc::clone(&self.turns).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        *lock(&self.held) = Some(permit);
        // If that fails, the request is served all the same, but may be evicted.
        self.counted.identify(&self.counted.address_as_owner()).ok();
    }
}

async fn connection(server: Arc<Server>, stream: Stream, turn: Arc<Turn>) {
    let clock = server.clock.clone();
    server.relay.links.accepted(turn.counted.address());
    server.relay.links.keep_alive(&stream);
    let accepting = server.security.accept_client(stream);
    let Ok(Some((mut stream, peer))) = clock.timeout(REQUEST_MAX, accepting).await else {
        return;
    };
    let (cluster, _) = server.peers.catalog.borrow().identity();
    if let Some(peer) = &peer
        && let Subject::Worker(caller) = peer.identity.subject
        && peer.identity.cluster == cluster
    {
        let Ok(Ok(first)) = clock.timeout(REQUEST_MAX, FirstBytes::read(stream)).await else {
            return;
        };
        let is_relayed = first.bytes() == relay::PREFACE;
        stream = Box::new(first);
        if is_relayed {
            return server.relay.adopt(stream, turn.counted.address(), caller);
        }
    }
    let peer = peer.map(Arc::new);
    let service = service_fn(move |request: Request<Incoming>| {
        let (server, peer, turn) = (Arc::clone(&server), peer.clone(), Arc::clone(&turn));
        async move {
            let is_for_volume = request.uri().path() == worker_protocol::volume::PATH;
            let mut response = answer_in_turn(&server, peer.as_deref(), &turn, request).await;

            // Only a manager gets this far, and it sends the next part on the same connection.
            if is_for_volume && response.status().is_success() {
                lock(&turn.held).take();
            } else {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
            }
            Ok::<_, !>(response)
        }
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(Timer(clock.clone()))
        .header_read_timeout(REQUEST_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .auto_date_header(false); // The date header would read the system's clock.
    let serving = builder.serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = clock.timeout(REQUEST_MAX, serving).await {
        tracing::debug!(%error, "client connection failed");
    }
}

async fn answer_in_turn(
    server: &Server,
    peer: Option<&Peer>,
    turn: &Turn,
    request: Request<Incoming>,
) -> HttpResponse {
    let is_container = turn.counted.is_container();
    if is_container && request.uri().path() != "/health" {
        let message = "a container may only read /health from a worker";
        return refused(
            &Error::new(Code::Forbidden, message).hint("send the request to a manager"),
        );
    }

    turn.wait().await;
    // Sessions have a limit of their own, and must not delay health checks and logs.
    if let Some((_, exec_routes::Action::Stream(_))) = exec_routes::route(&request) {
        lock(&turn.held).take();
    }
    answer(server, peer, is_container, request).await
}

async fn answer(
    server: &Server,
    peer: Option<&Peer>,
    is_container: bool,
    request: Request<Incoming>,
) -> HttpResponse {
    if let Err(error) = server.guard.check(request.uri(), request.headers()) {
        return refused(&error);
    }
    if let Some((task, action)) = exec_routes::route(&request) {
        let served = exec_routes::serve(server, peer, task, action, request).await;
        return served.map_or_else(|error| refused(&error), |json| json_answer(&json));
    }
    let path = request.uri().path();
    if request.method() == Method::POST && path == WORKER_RESTART_PATH {
        let served = restart(server, peer, request.headers()).await;
        return served.unwrap_or_else(|error| refused(&error));
    }
    if request.method() == Method::POST && path == worker_protocol::volume::PATH {
        return match volume_route::serve(server, peer, request).await {
            Ok(body) => response(StatusCode::OK, "application/octet-stream", body),
            Err(error) => refused(&error),
        };
    }
    if request.method() == Method::POST && path == WORKER_IMAGES_PATH {
        let served = prune_images(server, peer, request.headers()).await;
        return served.unwrap_or_else(|error| refused(&error));
    }
    if request.method() == Method::POST && path == worker_protocol::image_source::PATH {
        let served = image_route::serve(server, peer, request).await;
        return served.unwrap_or_else(|error| refused(&error));
    }
    if request.method() == Method::POST && path == worker_protocol::image_upload::PATH {
        let served = image_route::upload(server, peer, request).await;
        return served.unwrap_or_else(|error| refused(&error));
    }
    if request.method() != Method::GET {
        let error = Error::new(
            Code::InvalidArgument,
            format!("{path} does not support {}", request.method()),
        );
        let mut answer = refused(&error.hint("use GET"));
        *answer.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        let allowed = HeaderValue::from_static("GET");
        answer.headers_mut().insert(ALLOW, allowed);
        return answer;
    }
    // Other workers may read this, too.
    if path == SERVING_PATH {
        let served = server
            .peers
            .answer(&server.security, peer, server.clock.now());
        return served.map_or_else(|error| refused(&error), |own| json_answer(&json!(own)));
    }
    let words: Vec<&str> = path.split('/').skip(1).collect();
    let permission = server.security.check_reader(peer);
    let is_reader = permission.is_ok() && !is_container;
    match (words.first(), permission) {
        (Some(&"v1"), Err(error)) => return refused(&error),
        (Some(&"metrics"), Err(error)) => {
            return refused(&error.hint("scrape /v1/nodes/NAME/metrics of a manager, with a key"));
        }
        _ => {}
    }
    let query = request.uri().query().unwrap_or_default();
    let served = match words[..] {
        ["health"] => health(server, is_reader).await,
        ["metrics"] => metrics(server).await,
        ["v1", "tasks"] => tasks(server).await,
        ["v1", "images"] => Ok(json_answer(&json!(*server.pulled.borrow()))),
        _ if path == WORKER_IMAGES_PATH => {
            let listed = server.executor.images().await;
            listed.map(|images| json_answer(&json!(images)))
        }
        ["v1", "usage"] => usage::measure(server)
            .await
            .map(|usage| json_answer(&json!(usage))),
        ["v1", "usage", "node"] => {
            let mut usage = server.history.read(query);
            usage.disk = server.disk_account();
            Ok(json_answer(&json!(usage)))
        }
        ["v1", "traffic"] => traffic(server, query).await,
        ["v1", "tasks", id, "logs"] => logs(server, id, query, false).await,
        ["v1", "logs"] => Ok(json_answer(&json!(server.executor.kept_logs().await))),
        ["v1", "logs", _, id] => logs(server, id, query, true).await,
        _ => {
            let error = Error::new(Code::NotFound, format!("unknown path {path}"));
            Err(error.hint(format!("this worker serves {ROUTES}")))
        }
    };
    served.unwrap_or_else(|error| refused(&error))
}

/// Checks that a manager has sent a request. `command` is what people use instead.
pub(crate) async fn check_manager(
    server: &Server,
    peer: Option<&Peer>,
    headers: &HeaderMap,
    command: &str,
) -> Result<(), Error> {
    server.security.check_reader(peer)?;
    // Without auth, this port may be open to those who cannot reach a manager, such as containers.
    let own = worker_status(server).await?.identity.incarnation;
    let shown = headers.get(INCARNATION_HEADER);
    if shown.and_then(|value| value.to_str().ok()?.parse().ok()) != Some(own.0) {
        let error = Error::new(Code::Forbidden, "only managers may send this request");
        return Err(error.hint(format!("use `{command}`")));
    }
    Ok(())
}

/// `POST /v1/restart`.
async fn restart(
    server: &Server,
    peer: Option<&Peer>,
    headers: &HeaderMap,
) -> Result<HttpResponse, Error> {
    check_manager(server, peer, headers, "seaworthy cluster restart NAME").await?;
    server.restart.request()?;
    Ok(json_answer(&json!(RestartAnswer { restarting: true })))
}

async fn prune_images(
    server: &Server,
    peer: Option<&Peer>,
    headers: &HeaderMap,
) -> Result<HttpResponse, Error> {
    check_manager(server, peer, headers, "seaworthy image prune").await?;
    let pruned = server.executor.prune_images().await?;
    Ok(json_answer(&json!(pruned)))
}

/// `GET /health`: 200 while the worker manages its tasks. Only a reader learns the problems, which
/// may name services.
async fn health(server: &Server, is_reader: bool) -> Result<HttpResponse, Error> {
    let status = worker_status(server).await?;
    let (mut problems, full) = (status.problems(), full_disk(server).await);
    let crash_loop = crash_loop(server).map(|found| format!("it is {found}"));
    problems.extend(full.iter().chain(&crash_loop).cloned());
    let word = if problems.is_empty() {
        "healthy"
    } else {
        "degraded"
    };
    if !is_reader {
        return Ok(json_answer(
            &json!({ "status": word, "worker": status.name }),
        ));
    }

    let mut answer = json!({
        "status": word,
        "worker": status.name,
        "id": status.identity.worker,
        "cluster": status.identity.cluster,
        "epoch": status.epoch,
        "assignments_version": status.assignments_version,
        "connection": status.connection,
        "lease_left_ms": status.lease_left_ms,
        "reports_waiting": status.reports_waiting,
        "tasks": status.tasks.len(),
        "problems": problems,
        "disk": full.or(status.unsaved).or_else(|| server.mounts.limit_problem()),
        "disk_account": server.disk_account(),
        "unpublished": status.unpublished,
    });
    if let Some(message) = status.network {
        answer["network"] = json!(message);
    }
    if let Some(message) = crash_loop {
        answer["crash_loop"] = json!(message);
    }
    Ok(json_answer(&answer))
}

fn crash_loop(server: &Server) -> Option<CrashLoop> {
    let uptime = server.clock.now().since(server.started_at);
    CrashLoop::detect(&server.crashes_ms, millis(uptime))
}

/// None also if the disk does not answer at once.
async fn full_disk(server: &Server) -> Option<String> {
    let asking = server.executor.full_disk();
    server.clock.timeout(DISK_WAIT_MAX, asking).await.ok()?
}

async fn tasks(server: &Server) -> Result<HttpResponse, Error> {
    let status = worker_status(server).await?;
    let uptime = server.clock.now().since(server.started_at);
    let answer = json!({ "tasks": status.tasks, "uptime_ms": millis(uptime) });
    Ok(json_answer(&answer))
}

async fn traffic(server: &Server, query: &str) -> Result<HttpResponse, Error> {
    let traffic = server.budgets.traffic().await;
    let mut traffic = traffic.map_err(|why| Error::new(Code::Timeout, why))?;
    traffic.relayed = server.relay.relayed();
    if let Some(ids) = query.strip_prefix("services=") {
        let ids: Result<Vec<u64>, _> = ids.split(',').map(str::parse).collect();
        let invalid = |_| Error::new(Code::InvalidArgument, "`services` must be a list of ids");
        let ids = ids.map_err(invalid)?;
        traffic
            .services
            .retain(|service| ids.contains(&service.service.0));
    }
    Ok(json_answer(&json!(traffic)))
}

/// `GET /metrics`, in the Prometheus text format.
async fn metrics(server: &Server) -> Result<HttpResponse, Error> {
    let status = worker_status(server).await?;
    let is_disk_full = full_disk(server).await.is_some();
    let usage = usage::measure(server).await.unwrap_or_default();
    let traffic = server.budgets.traffic().await.unwrap_or_default();
    let page = metrics::page(
        &status,
        is_disk_full,
        crash_loop(server).is_some(),
        &usage.tasks,
        &traffic.services,
    );
    Ok(response(
        StatusCode::OK,
        "text/plain; version=0.0.4; charset=utf-8",
        page.into(),
    ))
}

/// `GET /v1/tasks/{id}/logs`, or the kept log of a deleted task.
async fn logs(
    server: &Server,
    id: &str,
    query: &str,
    is_kept: bool,
) -> Result<HttpResponse, Error> {
    let Ok(task) = id.parse().map(TaskId) else {
        let error = Error::new(Code::InvalidArgument, format!("\"{id}\" is not a task id"));
        return Err(error.hint("GET /v1/tasks lists the tasks"));
    };
    let query = LogQuery {
        is_kept,
        ..log_query(query)?
    };
    let read = server.executor.logs(task, query).await;
    let page = read.map_err(|refusal| {
        if refusal.is_permanent {
            Error::new(Code::NotFound, refusal.message)
        } else {
            Error::new(Code::Overloaded, refusal.message)
        }
    })?;
    let mut answer = response(StatusCode::OK, "text/plain; charset=utf-8", page.bytes);
    let headers = answer.headers_mut();
    headers.insert("seaworthy-log-from", HeaderValue::from(page.from_offset));
    headers.insert("seaworthy-log-next", HeaderValue::from(page.next_offset));
    Ok(answer)
}

/// Parses the query parameters of a log request.
fn log_query(text: &str) -> Result<LogQuery, Error> {
    let mut query = LogQuery {
        stream: LogStream::Stdout,
        tail: Some(TAIL_LINES),
        since: None,
        timestamps: false,
        is_kept: false,
    };
    for pair in text.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let wrong = |takes: &str| {
            let message = format!("invalid value \"{value}\" for {name}");
            Error::new(Code::InvalidArgument, message).hint(format!("expected {takes}"))
        };
        match (name, value) {
            ("stream", "stdout") => query.stream = LogStream::Stdout,
            ("stream", "stderr") => query.stream = LogStream::Stderr,
            ("stream", _) => return Err(wrong("stdout or stderr")),
            ("timestamps", _) => {
                query.timestamps = value.parse().map_err(|_| wrong("true or false"))?
            }
            ("tail", lines) => {
                let lines = lines.parse().map_err(|_| wrong("a number of lines"))?;
                query.tail = Some(lines);
            }
            ("since_offset" | "since_ms_ago", _) if query.since.is_some() => {
                let message = "since_offset and since_ms_ago cannot be combined";
                return Err(Error::new(Code::InvalidArgument, message).hint("use one of them"));
            }
            ("since_offset", offset) => {
                let offset = offset.parse().map_err(|_| wrong("a number of bytes"))?;
                query.since = Some(LogStart::Offset(offset));
            }
            ("since_ms_ago", ago) => {
                let ago = ago.parse().map_err(|_| wrong("milliseconds"))?;
                query.since = Some(LogStart::AgoMs(ago));
            }
            _ => {
                let message = format!("unknown parameter {name}");
                let error = Error::new(Code::InvalidArgument, message);
                return Err(error.hint(
                    "known parameters are stream, tail, timestamps, since_offset and since_ms_ago",
                ));
            }
        }
    }
    Ok(query)
}

/// The worker's status, or an error if it does not answer.
pub(crate) async fn worker_status(server: &Server) -> Result<Status, Error> {
    server.worker.status().await.ok_or_else(|| {
        Error::new(
            Code::Overloaded,
            "the worker cannot report its status: it is starting, stopping or overloaded",
        )
        .hint("retry in a moment")
    })
}

/// Converts an error to a response.
fn refused(error: &Error) -> HttpResponse {
    let status = StatusCode::from_u16(error.code.http_status());
    let status = status.expect("every code's status is a valid one");
    let body = serde_json::to_vec(error).expect("an error is plain text and numbers");
    response(status, "application/json", body.into())
}

fn json_answer(value: &serde_json::Value) -> HttpResponse {
    response(StatusCode::OK, "application/json", value.to_string().into())
}

fn response(status: StatusCode, kind: &'static str, body: Bytes) -> HttpResponse {
    let mut answer = Response::new(Full::new(body));
    *answer.status_mut() = status;
    let kind = HeaderValue::from_static(kind);
    answer.headers_mut().insert(CONTENT_TYPE, kind);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_queries_are_parsed_and_unknown_parameters_are_refused() {
        let query = log_query("stream=stderr&tail=5&since_offset=7").unwrap();
        let wanted = LogQuery {
            stream: LogStream::Stderr,
            tail: Some(5),
            since: Some(LogStart::Offset(7)),
            timestamps: false,
            is_kept: false,
        };
        assert_eq!(query, wanted);
        assert_eq!(log_query("").unwrap().tail, Some(TAIL_LINES));
        let ago = log_query("since_ms_ago=9").unwrap().since;
        assert_eq!(ago, Some(LogStart::AgoMs(9)));
        let both = "since_offset=7&since_ms_ago=9";
        for wrong in [
            "stream=x",
            "tail=",
            "tail=-1",
            "since_offset=a",
            "follow=1",
            both,
        ] {
            let error = log_query(wrong).unwrap_err();
            assert!(error.hint.is_some(), "{wrong}: {error}");
        }
    }
}
