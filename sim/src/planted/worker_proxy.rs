//! Bugs in the protocol between workers and managers: a proxy on a worker's connections parses HTTP
//! and JSON, and changes requests or responses into what a worker or a manager with the bug would
//! have sent.
//!
//! It replaces whole messages, including their lengths; anything else passes unchanged.

use bytes::BytesMut;
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

/// Buffer of the proxy in each direction, in bytes.
const PIPE_BYTES: usize = 64 << 10;
/// End of a message's head.
const HEAD_END: &[u8] = b"\r\n\r\n";
/// One in this many reports is dropped, and one in this many lists of assignments is changed.
const AFFECTED_ONE_IN: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkerProtocolBug {
    /// Leases are ten times as long as granted.
    LongLease,
    /// Tasks that must stop are reported as running.
    NeverStop,
    /// If one task of a service must stop, all tasks of the service on the worker must.
    StopTogether,
    /// Some lists of assignments lack a task.
    MissingTask,
    /// Some lists of assignments are old, but have the new version.
    OldTasks,
    /// Some reports are acknowledged, but dropped.
    LostReport,
    /// Registrations list no task.
    EmptyRegistration,
    /// A new process claims to be the old one.
    OldSession,
    /// The worker does not learn that its session has ended.
    HiddenRegistrationEnd,
    /// A machine reports twice its capacity.
    DoubleCapacity,
    /// The worker does not learn the heartbeat interval that the leader requests.
    OwnHeartbeatInterval,
}

/// State shared by the proxies of one worker, across restarts.
#[derive(Default)]
pub(super) struct WorkerProxyState {
    /// Counter for bugs that affect only some messages.
    count: u64,
    /// The tasks of the last list of assignments.
    tasks: Option<Value>,
    /// The last list of managers.
    managers: Option<Value>,
}

/// A worker's network with a proxy.
pub(super) struct WorkerProxy {
    inner: Net,
    bug: WorkerProtocolBug,
    state: Arc<Mutex<WorkerProxyState>>,
}

impl WorkerProxy {
    /// Changes what a worker and managers send over `inner`.
    pub(super) fn new(
        inner: Net,
        bug: WorkerProtocolBug,
        heard: Arc<Mutex<WorkerProxyState>>,
    ) -> Self {
        WorkerProxy {
            inner,
            bug,
            state: heard,
        }
    }
}

impl NetDriver for WorkerProxy {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (inner, address) = (self.inner.clone(), address.to_owned());
        Box::pin(async move { inner.listen(&address).await })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (inner, address) = (self.inner.clone(), address.to_owned());
        let connection = ProxyConnection {
            bug: self.bug,
            state: Arc::clone(&self.state),
            pending_requests: VecDeque::new(),
        };
        Box::pin(async move {
            let stream = inner.connect(&address).await?;
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            drop(madsim::task::spawn(async move {
                // If one end closes or fails, the proxy closes the other.
                drop(pass(far, stream, connection).await);
            }));
            Ok(Box::new(near) as Stream)
        })
    }
}

/// Forwards messages in both directions until one side ends.
async fn pass(
    worker: DuplexStream,
    wire: Stream,
    mut connection: ProxyConnection,
) -> io::Result<()> {
    let (mut from_worker, mut to_worker) = tokio::io::split(worker);
    let (mut from_wire, mut to_wire) = tokio::io::split(wire);
    let (mut asked, mut answered) = (BytesMut::new(), BytesMut::new());
    loop {
        tokio::select! {
            biased; // Responses first: the worker waits for them.
            count = from_wire.read_buf(&mut answered) => {
                if count? == 0 { return Ok(()) }
                while let Some(message) = Message::take(&mut answered) {
                    to_worker.write_all(&connection.on_response(message).bytes()).await?;
                }
                to_worker.flush().await?;
            }
            count = from_worker.read_buf(&mut asked) => {
                if count? == 0 { return Ok(()) }
                while let Some(message) = Message::take(&mut asked) {
                    match connection.on_request(message) {
                        RequestAction::Forward(message) => to_wire.write_all(&message.bytes()).await?,
                        RequestAction::Respond(message) => to_worker.write_all(&message.bytes()).await?,
                    }
                }
                to_wire.flush().await?;
                to_worker.flush().await?;
            }
        }
    }
}

/// A message of HTTP/1.1 with a `content-length`.
struct Message {
    /// The head, without the empty line.
    head: String,
    body: Vec<u8>,
}

/// What happens to a request.
enum RequestAction {
    /// It is forwarded to the manager.
    Forward(Message),
    /// It is dropped, and this is the response.
    Respond(Message),
}

impl Message {
    /// Takes a whole message.
    fn take(from: &mut BytesMut) -> Option<Message> {
        let end = from
            .windows(HEAD_END.len())
            .position(|window| window == HEAD_END)?;
        let head = String::from_utf8_lossy(&from[..end]).into_owned();
        let length = head.split("\r\n").find_map(length_of).unwrap_or(0);
        let begin = end + HEAD_END.len();
        if from.len() < begin + length {
            return None;
        }
        let message = from.split_to(begin + length);
        let body = message[begin..].to_vec();
        Some(Message { head, body })
    }

    /// A successful response with `body`.
    fn ok(body: &Value) -> Message {
        let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 0";
        let mut message = Message {
            head: head.to_owned(),
            body: Vec::new(),
        };
        message.set(body);
        message
    }

    fn bytes(self) -> Vec<u8> {
        let mut bytes = self.head.into_bytes();
        bytes.extend(HEAD_END);
        bytes.extend(self.body);
        bytes
    }

    fn json(&self) -> Option<Value> {
        serde_json::from_slice(&self.body).ok()
    }

    fn set(&mut self, body: &Value) {
        self.body = body.to_string().into_bytes();
        let length = self.body.len();
        let lines = self.head.split("\r\n").map(|line| {
            if length_of(line).is_some() {
                format!("content-length: {length}")
            } else {
                line.to_owned()
            }
        });
        self.head = lines.collect::<Vec<_>>().join("\r\n");
    }
}

/// The value of a `content-length` header; none for another header.
fn length_of(line: &str) -> Option<usize> {
    let (name, value) = line.split_once(':')?;
    let named = name.eq_ignore_ascii_case("content-length");
    named.then(|| value.trim().parse().ok()).flatten()
}

/// A request that waits for its response.
struct PendingRequest {
    /// The first line.
    line: String,
    body: Option<Value>,
}

/// The proxy of one connection.
struct ProxyConnection {
    bug: WorkerProtocolBug,
    state: Arc<Mutex<WorkerProxyState>>,
    /// Requests without a response, in order.
    pending_requests: VecDeque<PendingRequest>,
}

impl ProxyConnection {
    fn heard(&self) -> MutexGuard<'_, WorkerProxyState> {
        self.state
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// True for one call in [`AFFECTED_ONE_IN`].
    fn is_affected(&self) -> bool {
        let mut heard = self.heard();
        heard.count += 1;
        heard.count.is_multiple_of(AFFECTED_ONE_IN)
    }

    /// Processes a request of the worker.
    fn on_request(&mut self, mut message: Message) -> RequestAction {
        let line = message.head.lines().next().unwrap_or_default().to_owned();
        let mut body = message.json();
        if let Some(body) = &mut body {
            match self.bug {
                WorkerProtocolBug::EmptyRegistration if line.contains("/register") => {
                    body["worker_state"]["tasks"] = json!({})
                }
                WorkerProtocolBug::OldSession if line.contains("/register") => {
                    body["worker_state"]["process_restarted"] = json!(false);
                }
                WorkerProtocolBug::DoubleCapacity if line.contains("/register") => double(body),
                WorkerProtocolBug::LostReport if line.contains("/report") && self.is_affected() => {
                    return RequestAction::Respond(Message::ok(&acknowledged(body)));
                }
                _ => {}
            }
            message.set(body);
        }
        self.pending_requests
            .push_back(PendingRequest { line, body });
        RequestAction::Forward(message)
    }

    /// Processes a response of a manager.
    fn on_response(&mut self, mut message: Message) -> Message {
        let (Some(asked), Some(mut body)) = (self.pending_requests.pop_front(), message.json())
        else {
            return message;
        };
        if body["managers"].is_array() {
            self.heard().managers = Some(body["managers"].clone());
        }
        let is_list = body["assignments"]["tasks"].is_array();
        match self.bug {
            WorkerProtocolBug::LongLease => {
                if let Some(lease_ms) = body["lease_ms"].as_u64() {
                    body["lease_ms"] = json!(10 * lease_ms);
                }
            }
            WorkerProtocolBug::OwnHeartbeatInterval => {
                if let Some(body) = body.as_object_mut() {
                    body.remove("heartbeat_interval_ms");
                }
            }
            WorkerProtocolBug::NeverStop if is_list => {
                let tasks = body["assignments"]["tasks"].as_array_mut();
                for task in tasks.into_iter().flatten() {
                    task["desired"] = json!("run");
                }
            }
            WorkerProtocolBug::StopTogether if is_list => {
                let tasks = body["assignments"]["tasks"].as_array_mut();
                stop_together(tasks.into_iter().flatten().collect());
            }
            WorkerProtocolBug::MissingTask if is_list && self.is_affected() => {
                let tasks = body["assignments"]["tasks"].as_array_mut();
                tasks.into_iter().for_each(|tasks| drop(tasks.pop()));
            }
            WorkerProtocolBug::OldTasks if is_list => {
                let new = body["assignments"]["tasks"].clone();
                let old = self.heard().tasks.replace(new);
                if let Some(old) = old.filter(|_| self.is_affected()) {
                    body["assignments"]["tasks"] = old;
                }
            }
            WorkerProtocolBug::HiddenRegistrationEnd => {
                if let Some(calm) = self.replaced_session_end(&asked, &message, &body) {
                    return calm;
                }
            }
            _ => {}
        }
        message.set(&body);
        message
    }

    /// The response that replaces the end of a session; none if `message` is something else.
    fn replaced_session_end(
        &self,
        asked: &PendingRequest,
        message: &Message,
        body: &Value,
    ) -> Option<Message> {
        let is_conflict = message.head.starts_with("HTTP/1.1 409");
        if is_conflict && asked.line.contains("/assignments") {
            let managers = self.heard().managers.clone().unwrap_or(json!([]));
            return Some(Message::ok(&json!({ "managers": managers })));
        }
        let requested = asked
            .body
            .as_ref()
            .filter(|_| body["reply"] == "registration_ended")?;
        if asked.line.contains("/report") {
            return Some(Message::ok(&acknowledged(requested)));
        }
        asked.line.contains("/heartbeat").then(|| {
            Message::ok(&json!({
                "reply": "heartbeat",
                "number": requested["number"],
                "epoch": requested["epoch"],
                "assignments_version": requested["assignments_version"],
                "lease_ms": 0,
            }))
        })
    }
}

/// Makes every task stop that belongs to the same service as one that must stop.
fn stop_together(mut tasks: Vec<&mut Value>) {
    let stopping = tasks.iter().filter(|task| task["desired"] == "stop");
    let services: Vec<Value> = stopping.map(|task| task["service"].clone()).collect();
    let same = tasks.iter_mut();
    for task in same.filter(|task| services.contains(&task["service"])) {
        task["desired"] = json!("stop");
    }
}

/// The response that acknowledges all of these reports.
fn acknowledged(reports: &Value) -> Value {
    let numbers = reports["reports"].as_array().into_iter().flatten();
    let greatest = numbers.filter_map(|report| report["number"].as_u64()).max();
    json!({ "reply": "acknowledged", "incarnation": reports["incarnation"], "number": greatest })
}

/// Doubles the capacity in a registration.
fn double(body: &mut Value) {
    let capacity = &mut body["machine"]["capacity"];
    for amount in ["cpu_milli", "memory_bytes"] {
        capacity[amount] = json!(capacity[amount].as_u64().map(|has| 2 * has));
    }
}
