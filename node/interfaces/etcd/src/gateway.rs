//! etcd's JSON gateway: the same calls as `POST /v3/...` over HTTP/1.1.
//!
//! The body of a request has one JSON object for each message. It is read to its end before the
//! first answer. A stream of answers has one line, and one chunk, for each message.

use crate::access::Credential;
use crate::cluster::{CLUSTER_VERSION, VERSION};
use crate::encoding::{self, Received, Room, Transport};
use crate::grpc::{TRANSFER_MAX, late};
use crate::json::Json;
use crate::services::Metadata;
use crate::status::{CANCELLED, Code, REQUEST_TOO_LARGE, STOPPED, Status};
use crate::{Node, health, services};
use base::browsers::CrossSiteGuard;
use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body, Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use prost::Message;
use rt::budget::SMALL_BYTES;
use rt::clock::{Deadline, Sleep};
use rt::http::Timer;
use rt::serve::Connection;
use rt::timeout_stream::TimeoutStream;
use rt::{Clock, Stream, TaskGroup};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tls::clients::Handshake;
use tokio::sync::{mpsc, oneshot};

/// A connection without a request is closed after this time. It is longer than the intervals at
/// which clients renew leases: they do not repeat a `POST` that meets a closing connection.
const IDLE_MAX: Duration = Duration::from_secs(100);
/// HTTP/1.1 has no pings, so only a write finds out that a client has gone. A call ends after this
/// time without one. Watches report their progress more often.
const SILENCE_MAX: Duration = Duration::from_secs(3_600);
pub(crate) const WATCH_PING_INTERVAL: Duration = Duration::from_secs(600);
/// Size of the buffers of a connection, and so the longest head of a request, bytes.
const BUFFER_BYTES_MAX: usize = 64 << 10;

type Response = http::Response<Either<Full<Bytes>, Lines>>;

/// All methods of gRPC, each with its path in this gateway.
pub const METHODS: &[(&str, &str)] = &[
    ("kv/range", "KV/Range"),
    ("kv/put", "KV/Put"),
    ("kv/deleterange", "KV/DeleteRange"),
    ("kv/txn", "KV/Txn"),
    ("kv/compaction", "KV/Compact"),
    ("watch", "Watch/Watch"),
    ("lease/grant", "Lease/LeaseGrant"),
    ("lease/keepalive", "Lease/LeaseKeepAlive"),
    ("lease/revoke", "Lease/LeaseRevoke"),
    ("kv/lease/revoke", "Lease/LeaseRevoke"),
    ("lease/timetolive", "Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "Lease/LeaseTimeToLive"),
    ("lease/leases", "Lease/LeaseLeases"),
    ("kv/lease/leases", "Lease/LeaseLeases"),
    ("cluster/member/list", "Cluster/MemberList"),
    ("cluster/member/add", "Cluster/MemberAdd"),
    ("cluster/member/remove", "Cluster/MemberRemove"),
    ("cluster/member/update", "Cluster/MemberUpdate"),
    ("cluster/member/promote", "Cluster/MemberPromote"),
    ("maintenance/status", "Maintenance/Status"),
    ("maintenance/alarm", "Maintenance/Alarm"),
    ("maintenance/snapshot", "Maintenance/Snapshot"),
    ("maintenance/hash", "Maintenance/Hash"),
    ("maintenance/hashkv", "Maintenance/HashKV"),
    ("maintenance/defragment", "Maintenance/Defragment"),
    ("maintenance/transfer-leadership", "Maintenance/MoveLeader"),
    ("maintenance/downgrade", "Maintenance/Downgrade"),
    ("lock/lock", "Lock/Lock"),
    ("lock/unlock", "Lock/Unlock"),
    ("election/campaign", "Election/Campaign"),
    ("election/proclaim", "Election/Proclaim"),
    ("election/leader", "Election/Leader"),
    ("election/observe", "Election/Observe"),
    ("election/resign", "Election/Resign"),
    ("auth/authenticate", "Auth/Authenticate"),
    ("auth/status", "Auth/AuthStatus"),
    ("auth/enable", "Auth/AuthEnable"),
    ("auth/disable", "Auth/AuthDisable"),
];

/// The gRPC method of a path.
fn method_of(path: &str) -> Option<&'static str> {
    let versions = ["/v3/", "/v3beta/", "/v3alpha/"];
    match versions
        .iter()
        .find_map(|version| path.strip_prefix(version))?
    {
        path if path.starts_with("auth/user/") => Some("Auth/User"),
        path if path.starts_with("auth/role/") => Some("Auth/Role"),
        path => METHODS
            .iter()
            .find(|(own, _)| *own == path)
            .map(|(_, method)| *method),
    }
}

/// Answers the requests of a connection until it ends.
pub(crate) async fn connection(
    node: Arc<Node>,
    client: Connection,
    handshake: Handshake,
    tasks: TaskGroup,
    stream: Stream,
) -> Result<(), String> {
    let (clock, closing) = (node.clock.clone(), node.closing.clone());
    let stream = TokioIo::new(TimeoutStream::new(stream, clock.clone(), TRANSFER_MAX));
    let service = service_fn(move |request| {
        let responding = respond(
            Arc::clone(&node),
            client.clone(),
            handshake.clone(),
            tasks.clone(),
            request,
        );
        async { Ok::<_, !>(responding.await.unwrap_or_else(|status| error(&status))) }
    });
    let mut server = http1::Builder::new();
    server
        .timer(Timer(clock))
        .header_read_timeout(IDLE_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .writev(true) // Otherwise hyper copies each answer into a buffer that no limit counts.
        .auto_date_header(false); // The header would use the system clock.
    let mut serving = pin!(server.serve_connection(stream, service));
    let ended = tokio::select! {
        biased; // A finished connection needs no shutdown.
        ended = serving.as_mut() => ended,
        () = closing.cancelled() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    ended.map_err(|error| error.to_string())
}

async fn respond(
    node: Arc<Node>,
    client: Connection,
    handshake: Handshake,
    tasks: TaskGroup,
    request: Request<Incoming>,
) -> Result<Response, Status> {
    let (head, body) = request.into_parts();
    // With TLS the client has verified the host name, so no page can have rebound it.
    // The clients of a built-in service use their own names for it.
    let knows_host = handshake.is_encrypted || handshake.tenant.is_some();
    if !knows_host || head.headers.contains_key(header::ORIGIN) {
        check_site(&node, &head)?;
    }
    let path = head.uri.path();
    let method = match (&head.method, method_of(path)) {
        (&Method::POST, Some(method)) => method,
        (&Method::GET, None) if path == "/health" => {
            let is_local = head
                .uri
                .query()
                .is_some_and(|query| query.contains("serializable=true"));
            return Ok(health_json(health::probe(&node, is_local).await));
        }
        (&Method::GET, None) if path == "/readyz" || path == "/livez" => {
            return Ok(match health::probe(&node, path == "/livez").await {
                Ok(()) => text(StatusCode::OK, "ok\n"),
                Err(why) => text(
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("{}\n", why.message),
                ),
            });
        }
        (&Method::GET, None) if path == "/metrics" => {
            let credential = Credential::of(&head.headers, &handshake);
            let metrics = client.run_fairly(health::metrics(&node, &client, &credential));
            return Ok(text(StatusCode::OK, metrics.await?));
        }
        (&Method::GET, None) if path == "/version" => {
            let versions = json!({ "etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION });
            return Ok(whole(StatusCode::OK, versions.to_string()));
        }
        _ => {
            let message = "Not Found: this port serves etcd v3, for example POST /v3/kv/range";
            return Err(Status::new(Code::NotFound, message));
        }
    };
    let requests = encoding::Requests::Json(Requests::new(&node, body));
    let (respond, response) = oneshot::channel();
    let transport = Transport::Json(Answer {
        respond: Some(respond),
        lines: None,
        silence: Deadline::new(&node.clock),
    });
    let metadata = Metadata::new(method, &head.headers, &handshake);
    services::start(&node, &client, &tasks, metadata, requests, transport);
    response.await.map_err(|_| STOPPED)
}

/// Refuses what a browser sends for a page of another site, as the HTTP API does. Unlike the API,
/// the gateway accepts any `Content-Type`, because etcd's clients send wrong ones. Browsers send
/// `Origin` with every `POST`.
fn check_site(node: &Node, head: &Parts) -> Result<(), Status> {
    let check = |guard: &CrossSiteGuard| guard.check(&head.uri, &head.headers);
    let Err(error) = check(&node.guard) else {
        return Ok(());
    };
    let advertised = CrossSiteGuard::new(Some(node.address.as_str()));
    check(&advertised).map_err(|_| {
        let hint = error.hint.as_deref().unwrap_or_default();
        Status::new(Code::PermissionDenied, format!("{}: {hint}", error.message))
    })
}

fn health_json(probed: Result<(), Status>) -> Response {
    let (code, reason) = match probed {
        Ok(()) => (StatusCode::OK, "".into()),
        Err(status) => (StatusCode::SERVICE_UNAVAILABLE, status.message),
    };
    let body = json!({ "health": code.is_success().to_string(), "reason": reason });
    whole(code, body.to_string())
}

/// The messages in the body of a request.
pub(crate) struct Requests {
    /// None after its end.
    body: Option<Incoming>,
    received: BytesMut,
    pub(crate) room: Room,
    clock: Clock,
    deadline: Sleep,
}

impl Requests {
    fn new(node: &Node, body: Incoming) -> Self {
        Requests {
            body: Some(body),
            received: BytesMut::new(),
            // Keys and values are in base64.
            room: Room::new(node.message_bytes_max.div_ceil(3) * 4),
            clock: node.clock.clone(),
            deadline: node.clock.sleep(TRANSFER_MAX),
        }
    }

    /// An empty body is a message without fields.
    pub(crate) async fn single(&mut self) -> Result<Received, Status> {
        let message = self.next().await?;
        self.received = BytesMut::new();
        Ok(Received {
            memory: self.room.memory.take(),
            ..message.unwrap_or(received(Bytes::from_static(b"{}")))
        })
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Received>, Status> {
        self.read_body().await?;
        let mut values = serde_json::Deserializer::from_slice(&self.received).into_iter();
        match values.next() {
            Some(Ok(IgnoredAny)) => {
                let length = values.byte_offset();
                Ok(Some(received(self.received.split_to(length).freeze())))
            }
            Some(Err(why)) => Err(Status::new(
                Code::InvalidArgument,
                format!("invalid JSON: {why}"),
            )),
            None => {
                (self.received, self.room.memory) = (BytesMut::new(), None);
                Ok(None)
            }
        }
    }

    async fn read_body(&mut self) -> Result<(), Status> {
        while let Some(body) = &mut self.body {
            let rest = body.size_hint().upper();
            let rest = rest.and_then(|rest| usize::try_from(rest).ok());
            let whole = match rest {
                Some(rest) => self.received.len().saturating_add(rest),
                None if self.received.len() > SMALL_BYTES => usize::MAX,
                None => 0,
            };
            let whole = whole.min(self.room.bytes_max);
            self.room.reserve(whole, &self.clock).await?;
            let frame = tokio::select! {
                biased; // A client that never pauses is limited by the size.
                frame = body.frame() => frame,
                () = &mut self.deadline => return Err(late()),
            };
            let Some(frame) = frame else {
                self.body = None;
                break;
            };
            let data = frame
                .map_err(|_| CANCELLED)?
                .into_data()
                .unwrap_or_default();
            let length = self.received.len() + data.len();
            if length > self.room.bytes_max {
                return Err(REQUEST_TOO_LARGE);
            }
            self.received.extend_from_slice(&data);
        }
        Ok(())
    }
}

/// The memory of a message is that of the whole body.
fn received(bytes: Bytes) -> Received {
    Received {
        bytes,
        is_json: true,
        memory: None,
    }
}

/// One JSON object, or after [`Answer::open`] a stream of them.
pub(crate) struct Answer {
    respond: Option<oneshot::Sender<Response>>,
    lines: Option<mpsc::Sender<Bytes>>,
    silence: Deadline,
}

impl Answer {
    pub(crate) fn open(&mut self) -> Result<(), Status> {
        let (lines, queue) = mpsc::channel(1);
        self.lines = Some(lines);
        self.respond(response(StatusCode::OK, Either::Right(Lines(queue))))
    }

    /// The body, or a line of the stream.
    pub(crate) fn encode(&self, message: &(impl Message + Json)) -> Vec<u8> {
        let (prefix, suffix) = match self.lines {
            Some(_) => ("{\"result\":", "}\n"),
            None => ("", ""),
        };

        // Base64 adds a third. A large buffer that grows would be in memory twice.
        let mut text = Vec::with_capacity(message.encoded_len() / 2 * 3);
        text.extend_from_slice(prefix.as_bytes());
        message.write_json(&mut text);
        text.extend_from_slice(suffix.as_bytes());
        text.shrink_to_fit();
        text
    }

    /// Waits at most until the connection gives up on a client that does not read.
    pub(crate) async fn send(&mut self, message: Bytes) -> Result<(), Status> {
        self.silence.clear();
        let Some(lines) = &self.lines else {
            return self.respond(whole(StatusCode::OK, message));
        };
        lines.send(message).await.map_err(|_| CANCELLED)
    }

    pub(crate) async fn cancelled(&mut self) {
        self.silence.set_once(SILENCE_MAX);
        let closed = async {
            match (&mut self.respond, &self.lines) {
                (Some(respond), _) => respond.closed().await,
                (None, Some(lines)) => lines.closed().await,
                (None, None) => {}
            }
        };
        tokio::select! {
            biased; // Both end the call.
            () = closed => {}
            () = self.silence.passed() => {}
        }
    }

    pub(crate) async fn finish(mut self, result: Result<(), Status>) {
        let Err(status) = result else { return };
        // The client may have gone.
        match &self.lines {
            Some(lines) => drop(
                lines
                    .send(format!("{}\n", stream_error(&status)).into())
                    .await,
            ),
            None => drop(self.respond(error(&status))),
        }
    }

    pub(crate) fn refuse(mut self, status: &Status) {
        drop(self.respond(error(status))); // The client may have gone.
    }

    fn respond(&mut self, response: Response) -> Result<(), Status> {
        let respond = self.respond.take().ok_or(CANCELLED)?;
        respond.send(response).map_err(|_| CANCELLED)
    }
}

/// The body of a stream.
struct Lines(mpsc::Receiver<Bytes>);

impl Body for Lines {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        self.0
            .poll_recv(context)
            .map(|line| line.map(Frame::data).map(Ok))
    }
}

fn response(code: StatusCode, body: Either<Full<Bytes>, Lines>) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}

fn whole(code: StatusCode, body: impl Into<Bytes>) -> Response {
    response(code, Either::Left(Full::new(body.into())))
}

fn text(code: StatusCode, body: impl Into<Bytes>) -> Response {
    let mut response = whole(code, body);
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}

fn error(Status { code, message }: &Status) -> Response {
    let body = json!({ "error": message, "code": *code as u16, "message": message });
    whole(http_code(*code), body.to_string())
}

fn stream_error(status: &Status) -> Value {
    let http = http_code(status.code);
    json!({ "error": {
        "grpc_code": status.code as u16,
        "http_code": http.as_u16(),
        "message": status.message,
        "http_status": http.canonical_reason(),
    } })
}

fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unknown | Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
    }
}
