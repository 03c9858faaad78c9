//! The client library: typed requests over HTTP/1.1. Used by the command line and by workloads.
//!
//! Reading order: [`Client`], here; `leader_discovery`, leader discovery while a node does not
//! respond; `calls`, the typed methods; [`watch`], the event stream; [`remote`], the client as
//! commands use it.
//!
//! Workers and managers choose the node themselves, and use only the parts: [`request`], from an
//! operation to an HTTP request; [`pool`], connections and timeouts; [`errors`], what a failure
//! says about a write; [`retry`], what is repeated and when.
//!
//! Rules:
//! - A call returns the node's response, or an [`Error`] that says whether a write may have been
//!   applied. If a connection fails after the request was sent, the outcome of a write is unknown,
//!   and failures of later attempts do not change that.
//! - A request that was certainly not applied is retried, within the retry policy and the timeout.
//!   A request that may have been applied is retried only if that is harmless: reads, and writes in
//!   a session.
//! - Sessions are opened when first needed. A session carries one write at a time, so that its
//!   sequence numbers arrive in order; concurrent writes use several sessions.
//! - The client uses the last known leader, follows `leader` hints, and tries the next endpoint
//!   when one fails. While a node does not respond, it queries the others for the leader and
//!   switches to it.
//! - A request for a partition of a topic, or for a consumer group, goes to the leader that the
//!   error `not_leader` names. Other requests stay with the leader of the cluster.

mod calls;
pub mod errors;
mod leader_discovery;
pub mod pool;
pub mod remote;
pub mod request;
pub mod retry;
pub mod watch;

#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod tests;

pub use calls::{Page, Range, ReadOptions, WriteOptions};
pub use pool::Pool;
pub use retry::{Attempts, Retry};

use crate::errors::response_error;
use api_types::operation::{Class, Response as _};
use api_types::operations::Id;
use api_types::params::{SEQ, SESSION, TIMEOUT_MS};
use api_types::stacks::FENCE_HEADER;
use api_types::{Call, CallParts, Idempotency, Operation};
use base::config::TokenText;
use base::error::{Code, Error, Leader};
use base::sync::lock;
use base::types::SessionId;
use http::HeaderValue;
use http::header::ACCEPT;
use identity::{Credentials, Fingerprint, Peer};
use leader_discovery::LeaderDiscovery;
use rand_chacha::ChaCha8Rng;
use rt::connection::{Connection, Outgoing, RawResponse};
use rt::{Clock, Env, Net, TaskGroup};
use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tls::{Expected, Tls};

/// An attempt with less time would end without a response, and hide the error of the one before.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(100);
/// Idle sessions kept for later writes.
const SESSIONS_LEN_MAX: usize = 256;
/// An attempt at one endpoint may use `1 / TRY_SHARE` of the remaining time, so that time is left
/// for others if the node does not respond.
const TRY_SHARE: u32 = 2;

/// The response of an operation.
pub type ResponseOf<O> = <<O as Operation>::Response as api_types::operation::Response>::Value;

#[derive(Clone, Debug)]
pub struct Options {
    /// Timeout of a call, including retries.
    pub timeout: Duration,
    pub connect_timeout: Duration,
    /// Time without a response after which the client queries other nodes for the leader. The
    /// default of 200 ms is longer than an ordinary request and than such a query (two round
    /// trips), and shorter than an election.
    pub leader_query_after: Duration,
    /// A write that cannot be repeated is given up when another node leads, and its own has not
    /// answered a query within this time. A busy node may need long for a new connection with TLS.
    pub silence_max: Duration,
    pub retry: Retry,
    /// Whether writes use sessions, so that they can be retried when their outcome is unknown.
    pub sessions: bool,
    /// Sent with each request, for clusters that require permissions.
    pub api_key: Option<TokenText>,
    /// Sent with each request by a manager that restores a stack: see [`FENCE_HEADER`].
    pub fence: Option<u64>,
    /// The cluster's certificate authority. With it, all connections use TLS, and managers must
    /// prove that they belong to the cluster.
    pub authority: Option<Fingerprint>,
    /// A client certificate, instead of an API key. With it, all connections use TLS, and its
    /// CAs replace `authority`.
    pub certificate: Option<Credentials>,
    /// Whether the client switches to the leader when it learns of it, and queries for it. Off for
    /// a client that must use only its own endpoints.
    pub follow_leader: bool,
    /// A watch that receives nothing for this time is considered dead. Should be several times the
    /// progress interval of the nodes.
    pub watch_silence: Duration,
    /// What to do if no endpoint responds, for the error ([`Retry::needs_response`]).
    pub no_response_hint: Option<&'static str>,
    /// Name of the random stream for pauses. Clients that share an [`Env`] should use different
    /// names.
    pub stream: String,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(1),
            leader_query_after: Duration::from_millis(200),
            silence_max: Duration::from_millis(400),
            retry: Retry::default(),
            sessions: true,
            api_key: None,
            fence: None,
            authority: None,
            certificate: None,
            follow_leader: true,
            watch_silence: Duration::from_secs(20),
            no_response_hint: None,
            stream: "client".to_owned(),
        }
    }
}

/// A client of one cluster. Clones share their connections and sessions.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

struct Inner {
    net: Net,
    clock: Clock,
    /// Runs the connections.
    tasks: TaskGroup,
    tls: Tls,
    pool: Pool,
    options: Options,
    state: Mutex<State>,
}

/// The mutable state of a client. Its lock is never held across an await.
struct State {
    /// Addresses of nodes, `host:port`.
    endpoints: Vec<String>,
    /// Index of the endpoint to use when no leader is known.
    turn: usize,
    /// Address of the last known leader.
    leader: Option<String>,
    /// The node that has sent the last successful response.
    responder: Option<String>,
    /// Leader discovery while a node does not respond.
    leader_discovery: LeaderDiscovery,
    /// Number of attempts that were abandoned for another leader.
    failovers: u64,
    /// Idle sessions.
    sessions: Vec<Session>,
    /// Random numbers for pauses between attempts.
    rng: ChaCha8Rng,
}

/// An idle session.
#[derive(Clone, Copy)]
struct Session {
    id: SessionId,
    /// Sequence number of its last write.
    seq: u64,
}

/// A request to any node of the cluster.
#[derive(Clone)]
pub struct ClientRequest {
    parts: CallParts,
    /// Session and sequence number of a write.
    session: Option<(SessionId, u64)>,
    /// Timeout, if it is not the client's default.
    timeout: Option<Duration>,
    /// The first endpoint to use, if it is not the client's choice.
    first: Option<String>,
}

impl<O: Operation> From<Call<O>> for ClientRequest {
    fn from(call: Call<O>) -> Self {
        ClientRequest {
            parts: call.into_parts(),
            session: None,
            timeout: None,
            first: None,
        }
    }
}

impl fmt::Display for ClientRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.parts.route.method, self.parts.target)
    }
}

impl ClientRequest {
    fn idempotency(&self) -> Idempotency {
        self.parts.route.class.idempotency()
    }

    /// True when the request may change something.
    pub fn is_write(&self) -> bool {
        self.idempotency() != Idempotency::Idempotent
    }

    /// The request with its own timeout, including retries.
    pub fn within(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// The request, but sent to this endpoint first, such as to the known leader of a partition.
    pub fn starting_at(mut self, endpoint: Option<&str>) -> Self {
        self.first = endpoint.map(bare_address);
        self
    }

    /// True when the leader of a partition must serve the request, not that of the cluster.
    fn is_of_partition(&self) -> bool {
        self.parts.route.class.is_of_partition()
    }

    /// True when the request may be repeated although its outcome is unknown.
    fn is_repeatable(&self) -> bool {
        !self.is_write() || self.session.is_some()
    }

    /// True when the client should wait for the node, however slow it is. A snapshot takes its
    /// time, and no other node need take one instead.
    fn needs_patience(&self) -> bool {
        matches!(
            self.parts.route.id,
            Id::TakeSnapshot | Id::RunbookTakeSnapshot | Id::RunbookTakeRaftSnapshot
        )
    }
}

impl Client {
    /// A client with default options. `endpoints` are addresses of nodes: `host:port` or
    /// `http://host:port`. The connections run in `tasks`.
    pub fn new(env: &Env, tasks: &TaskGroup, endpoints: Vec<String>) -> Self {
        Client::with_options(env, tasks, endpoints, Options::default())
    }

    pub fn with_options(
        env: &Env,
        tasks: &TaskGroup,
        endpoints: Vec<String>,
        options: Options,
    ) -> Self {
        let endpoints = endpoints
            .iter()
            .map(|endpoint| bare_address(endpoint))
            .collect();
        let state = State {
            endpoints,
            turn: 0,
            leader: None,
            responder: None,
            leader_discovery: LeaderDiscovery::default(),
            failovers: 0,
            sessions: Vec::new(),
            rng: env.rngs.stream(&options.stream),
        };
        Client(Arc::new(Inner {
            net: env.net.clone(),
            clock: env.clock.clone(),
            tasks: tasks.clone(),
            tls: Tls::new(env.clock.clone(), Arc::new(|_: &Peer| false)),
            pool: Pool::new(env.clock.clone()),
            options,
            state: Mutex::new(state),
        }))
    }

    /// Address of the last known leader, `host:port`.
    pub fn known_leader(&self) -> Option<String> {
        self.state().leader.clone()
    }

    /// Number of attempts that were abandoned because their node did not respond and another one
    /// was the leader.
    pub fn failovers(&self) -> u64 {
        self.state().failovers
    }

    /// Builds the HTTP request, with the API key. `limit` is the time that the client will wait for
    /// the response.
    fn http_request(
        &self,
        endpoint: &str,
        request: &ClientRequest,
        limit: Duration,
    ) -> Result<http::Request<Outgoing>, Error> {
        let mut parts = request.parts.clone();
        if parts.route.has(&TIMEOUT_MS.info) {
            // The node gives up before the client does, and can report the outcome.
            let node_limit_ms = (limit * 9 / 10).as_millis().max(1);
            parts.add_query(TIMEOUT_MS.info.name, node_limit_ms.to_string().as_bytes());
        }
        let key = self.0.options.api_key.as_ref().map(|key| key.0.as_str());
        let mut built = crate::request::build(endpoint, parts, key)?;
        let headers = built.headers_mut();
        headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
        if let Some(attempt) = self.0.options.fence {
            headers.insert(FENCE_HEADER, HeaderValue::from(attempt));
        }
        if let Some((session, seq)) = request.session {
            headers.insert(SESSION.info.name, HeaderValue::from(session.0));
            headers.insert(SEQ.info.name, HeaderValue::from(seq));
        }
        Ok(built)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    /// Calls an operation.
    pub async fn call<O: Operation>(&self, call: Call<O>) -> Result<ResponseOf<O>, Error> {
        let request = ClientRequest::from(call);
        let writes = request.is_write();
        let raw = self.send(request).await?;
        decode::<O>(&raw, writes)
    }

    /// Sends a request, in a session if necessary, with retries.
    pub async fn send(&self, mut request: ClientRequest) -> Result<RawResponse, Error> {
        if request.idempotency() != Idempotency::WithSession || !self.0.options.sessions {
            return self.send_with_retries(&request).await;
        }
        let mut session = self.take_session().await?;
        let mut result = self.send_in_session(&mut request, &mut session).await;
        if matches!(&result, Err(error) if session_was_dropped(error)) {
            // The cluster drops sessions that were idle for long. The other idle sessions are even
            // older.
            self.state().sessions.clear();
            session = self.take_session().await?;
            result = self.send_in_session(&mut request, &mut session).await;
        }
        let lost = matches!(
            &result,
            Err(error) if matches!(error.code, Code::SessionUnknown | Code::SessionStale)
        );
        let mut state = self.state();
        if !lost && state.sessions.len() < SESSIONS_LEN_MAX {
            state.sessions.push(session);
        }
        result
    }

    /// Sends the request as the next write of `session`.
    ///
    /// The session stores the refusal of a read-only cluster, and repeats it for the same sequence
    /// number. So the next attempt takes a new number, unless an earlier one may have been applied.
    async fn send_in_session(
        &self,
        request: &mut ClientRequest,
        session: &mut Session,
    ) -> Result<RawResponse, Error> {
        session.seq += 1;
        request.session = Some((session.id, session.seq));
        let (id, request) = (session.id, &*request);
        let (seq, is_unknown) = (&AtomicU64::new(session.seq), &AtomicBool::new(false));
        let attempts = self.with_retries(request, |endpoint, limit| async move {
            let mut request = request.clone();
            request.session = Some((id, seq.load(Relaxed)));
            let result = self.attempt(&endpoint, &request, limit).await;
            if let Err(error) | Ok(Err(error)) = &result {
                is_unknown.fetch_or(error.outcome_unknown, Relaxed);
                if error.code == Code::ReadOnly && !is_unknown.load(Relaxed) {
                    seq.fetch_add(1, Relaxed);
                }
            }
            result
        });
        let result = attempts.await;
        session.seq = seq.load(Relaxed);
        result
    }

    /// An idle session, or a new one.
    async fn take_session(&self) -> Result<Session, Error> {
        let idle = self.state().sessions.pop();
        if let Some(session) = idle {
            return Ok(session);
        }
        let id = self.open_session().await?;
        Ok(Session { id, seq: 0 })
    }

    /// Sends a request until there is a response, or until the retry policy or the timeout ends the
    /// attempts.
    async fn send_with_retries(&self, request: &ClientRequest) -> Result<RawResponse, Error> {
        self.with_retries(request, |endpoint, limit| async move {
            self.attempt(&endpoint, request, limit).await
        })
        .await
    }

    /// One attempt at one endpoint. The inner error is the node's.
    async fn attempt(
        &self,
        endpoint: &str,
        request: &ClientRequest,
        limit: Duration,
    ) -> Result<Result<RawResponse, Error>, Error> {
        let raw = self.send_once(endpoint, request, limit).await?;
        Ok(if raw.status.is_success() {
            Ok(raw)
        } else {
            Err(response_error(endpoint, &raw, request.is_write()))
        })
    }

    /// Makes attempts at one endpoint after the other, until one succeeds, or until the retry
    /// policy or the timeout ends them. An attempt returns `Ok(Err(_))` if the endpoint responded
    /// with an error, and `Err(_)` if there was no response.
    async fn with_retries<T, A>(
        &self,
        request: &ClientRequest,
        attempt: impl Fn(String, Duration) -> A,
    ) -> Result<T, Error>
    where
        A: Future<Output = Result<Result<T, Error>, Error>>,
    {
        let (clock, timeout) = (&self.0.clock, self.0.options.timeout);
        let deadline = match request.timeout {
            // A stream may wait for a node for long: only each attempt has a timeout.
            None if request.parts.route.class == Class::Stream => None,
            own => Some(clock.now().plus(own.unwrap_or(timeout))),
        };
        let time_left = || deadline.map_or(timeout, |end| end.since(clock.now()));
        let retry = &self.0.options.retry;
        let in_session = request.session.is_some();
        let mut tries = Attempts::new(retry, request.idempotency(), in_session);
        let mut next = request.first.clone();
        // Why endpoints did not respond, since the last response.
        let mut silent: BTreeMap<String, String> = BTreeMap::new();
        // The last response, which says more than the silence after it.
        let mut answered = None;
        loop {
            let endpoint = match next.take() {
                Some(endpoint) => endpoint,
                None => self.endpoint().map_err(|error| tries.final_error(error))?,
            };
            let is_last = retry.needs_response && self.is_last_endpoint(&endpoint, &silent);
            let limit = if is_last || deadline.is_none() {
                time_left()
            } else {
                self.attempt_timeout(request, time_left())
            };
            let error = match attempt(endpoint.clone(), limit).await {
                Ok(Ok(done)) => {
                    self.state().responder = Some(endpoint);
                    return Ok(done);
                }
                Ok(Err(error)) => {
                    silent.clear();
                    answered = Some(error.clone());
                    error
                }
                Err(error) if is_last && !error.outcome_unknown => {
                    silent.insert(endpoint, error.message);
                    if let Some(answered) = answered {
                        return Err(tries.final_error(answered));
                    }
                    let reasons: Vec<String> = silent.into_values().collect();
                    let mut error = Error::new(Code::Unreachable, reasons.join("; "));
                    error.hint = self.0.options.no_response_hint.map(str::to_owned);
                    return Err(tries.final_error(error));
                }
                Err(error) => {
                    silent.insert(endpoint.clone(), error.message.clone());
                    error
                }
            };
            next = self.partition_leader(request, &endpoint, &error);
            if next.is_none() {
                self.update_route(&endpoint, &error);
            }
            let pause = tries.next(&error, &mut self.state().rng);
            let has_time = |pause| match deadline {
                Some(_) => pause + ATTEMPT_TIME_MIN < time_left(),
                None => pause < time_left(),
            };
            match pause.filter(|pause| has_time(*pause)) {
                Some(pause) => clock.sleep(pause).await,
                None => return Err(tries.final_error(error)),
            }
        }
    }

    /// The time limit of one attempt: a part of the remaining time, so that time is left for others
    /// if the node does not respond. If no other attempt could follow, the limit is all of the
    /// remaining time.
    fn attempt_timeout(&self, request: &ClientRequest, left: Duration) -> Duration {
        if !request.is_repeatable() || request.needs_patience() {
            return left;
        }
        let part = left / TRY_SHARE;
        part.max(self.0.options.connect_timeout).min(left)
    }

    /// Whether all endpoints but this one are known to be silent.
    fn is_last_endpoint(&self, endpoint: &str, silent: &BTreeMap<String, String>) -> bool {
        let state = self.state();
        let mut others = state.endpoints.iter().filter(|other| *other != endpoint);
        others.all(|other| silent.contains_key(other))
    }

    /// The endpoint for the next attempt.
    fn endpoint(&self) -> Result<String, Error> {
        let state = self.state();
        if let Some(leader) = &state.leader {
            return Ok(leader.clone());
        }
        let count = state.endpoints.len().max(1);
        let next = state.endpoints.get(state.turn % count);
        next.cloned().ok_or_else(|| {
            Error::new(Code::InvalidArgument, "the client has no endpoints")
                .hint("set at least one endpoint, `host:port`")
        })
    }

    /// The leader that a request for a partition must use next. Other requests do not: each
    /// partition may have another leader.
    fn partition_leader(
        &self,
        request: &ClientRequest,
        endpoint: &str,
        error: &Error,
    ) -> Option<String> {
        let follow = request.is_of_partition() && self.0.options.follow_leader;
        let leader = error.leader.as_ref().filter(|_| follow)?;
        let is_other = error.code == Code::NotLeader && leader.http != endpoint;
        is_other.then(|| leader.http.clone())
    }

    /// Chooses the next endpoint after a failed attempt: the leader if the error names one, else
    /// the next in the list.
    fn update_route(&self, endpoint: &str, error: &Error) {
        let mut state = self.state();
        let hint = error.leader.as_ref().map(|leader| leader.http.clone());
        let follow = self.0.options.follow_leader;
        let hint = hint.filter(|http| follow && !http.is_empty() && http != endpoint);
        let failed = error.retryable;
        if failed && hint.is_none() {
            state.turn = state.turn.wrapping_add(1);
        }
        if failed || hint.is_some() {
            state.leader = hint;
        }
    }

    /// One attempt at one endpoint. Returns any response. The attempt is abandoned when the
    /// endpoint does not respond and another node is the leader.
    async fn send_once(
        &self,
        endpoint: &str,
        request: &ClientRequest,
        limit: Duration,
    ) -> Result<RawResponse, Error> {
        let mut leader_change = pin!(self.wait_for_leader_change(endpoint, request));
        let opened = tokio::select! {
            // An open connection is used, whoever leads.
            biased;
            opened = self.connection(endpoint, limit) => opened,
            leader = &mut leader_change => Err(self.abandoned_error(endpoint, leader, false)),
        };
        let sending = self.exchange(endpoint, opened?, request, limit);
        tokio::select! {
            // A response takes precedence over a leader change.
            biased;
            answered = sending => answered,
            leader = self.wait_until_abandoned(endpoint, request, leader_change) => {
                Err(self.abandoned_error(endpoint, leader, request.is_write()))
            }
        }
    }

    /// Resolves when the client waits for `endpoint` and another node is known to be the leader.
    /// Never resolves if leader following is off, if the client should wait for this node, or if
    /// the leader of a partition must serve the request.
    async fn wait_for_leader_change(&self, endpoint: &str, request: &ClientRequest) -> Leader {
        let follows = self.0.options.follow_leader && !request.is_of_partition();
        if !follows || request.needs_patience() {
            return std::future::pending().await;
        }
        self.wait_for_new_leader(endpoint).await
    }

    /// Resolves when a request that was sent to `endpoint` should be abandoned.
    async fn wait_until_abandoned(
        &self,
        endpoint: &str,
        request: &ClientRequest,
        leader_change: impl Future<Output = Leader>,
    ) -> Leader {
        let leader = leader_change.await;
        if !request.is_repeatable() {
            self.wait_until_silent(endpoint).await;
        }
        leader
    }

    /// Sends a request once, to `endpoint` only, and returns any response.
    pub async fn send_to(
        &self,
        endpoint: &str,
        request: &ClientRequest,
        limit: Duration,
    ) -> Result<RawResponse, Error> {
        let deadline = self.0.clock.now().plus(limit);
        let connection = self.connection(endpoint, limit).await?;
        let left = deadline.since(self.0.clock.now());
        self.exchange(endpoint, connection, request, left).await
    }

    /// Sends a request once, to `endpoint` only. A response without success status is an error.
    pub async fn send_at(
        &self,
        endpoint: &str,
        request: &ClientRequest,
    ) -> Result<RawResponse, Error> {
        let endpoint = bare_address(endpoint);
        let limit = request.timeout.unwrap_or(self.0.options.timeout);
        let raw = self.send_to(&endpoint, request, limit).await?;
        if !raw.status.is_success() {
            return Err(response_error(&endpoint, &raw, request.is_write()));
        }
        Ok(raw)
    }

    /// Calls an operation once, at `endpoint` only.
    pub async fn call_at<O: Operation>(
        &self,
        endpoint: &str,
        call: Call<O>,
    ) -> Result<ResponseOf<O>, Error> {
        let request = ClientRequest::from(call);
        let raw = self.send_at(endpoint, &request).await?;
        decode::<O>(&raw, request.is_write())
    }

    async fn exchange(
        &self,
        endpoint: &str,
        connection: Connection,
        request: &ClientRequest,
        limit: Duration,
    ) -> Result<RawResponse, Error> {
        let (pool, built) = (&self.0.pool, self.http_request(endpoint, request, limit)?);
        pool.exchange(endpoint, connection, built, limit, request.is_write())
            .await
    }

    /// An idle connection to `endpoint`, or a new one.
    async fn connection(&self, endpoint: &str, limit: Duration) -> Result<Connection, Error> {
        let limit = limit.min(self.0.options.connect_timeout);
        let open = || self.open_connection(endpoint);
        self.0.pool.connection(endpoint, limit, open).await
    }

    async fn open_connection(&self, endpoint: &str) -> Result<Connection, String> {
        let (net, tasks) = (&self.0.net, &self.0.tasks);
        let (options, tls) = (&self.0.options, &self.0.tls);
        let expected = match (&options.certificate, options.authority) {
            (None, None) => return Connection::open(net, tasks, endpoint).await,
            (None, Some(authority)) => Expected::Ca(authority),
            (Some(_), _) => Expected::AnyManager,
        };
        if let Some(certificate) = &options.certificate
            && !tls.has_certificate()
        {
            let installed = tls.install(certificate);
            installed.map_err(|error| error.to_string())?;
        }
        let stream = net.connect(endpoint).await;
        let stream = stream.map_err(|error| error.to_string())?;
        let connected = tls.connect(stream, expected).await;
        let (stream, peer) = connected.map_err(|error| error.to_string())?;
        // A stolen certificate must not work for ever.
        let checked = peer.check_time(self.0.clock.wall_ms());
        checked.map_err(|error| error.to_string())?;
        Connection::over(stream, tasks).await
    }
}

/// Parses a successful response. If that fails, a write has probably been applied.
fn decode<O: Operation>(raw: &RawResponse, writes: bool) -> Result<ResponseOf<O>, Error> {
    O::Response::decode(&raw.body).map_err(|mut broken| {
        broken.outcome_unknown = writes;
        broken
    })
}

/// True when a write was certainly not applied because its session no longer exists.
fn session_was_dropped(error: &Error) -> bool {
    error.code == Code::SessionUnknown && !error.outcome_unknown
}

/// The `host:port` of an endpoint that may be a URL.
fn bare_address(endpoint: &str) -> String {
    let bare = endpoint.strip_prefix("http://").unwrap_or(endpoint);
    bare.trim_end_matches('/').to_owned()
}
