//! Serves HTTP routes: finds the service of each request, forwards it, and retries where that is
//! safe.
//!
//! A connection of a client has at most one connection to a task. It is used again for the next
//! request with the same destination, unless the task was taken out meanwhile. When the client
//! leaves, another one may get it ([`crate::upstream`]).

use crate::admission::{Admitted, Refused};
use crate::balancer::{self, Origin};
use crate::callers::Caller;
use crate::connection::{self, ConnectionGuard};
use crate::http_headers::Source;
use crate::listener::{CLOSING_IDLE_MAX, Proxy, Shared};
use crate::measured::Measured;
use crate::metered::Metered;
use crate::outcomes::SwitchedOff;
use crate::outlier::Sample;
use crate::pool::Target;
use crate::response_time::{AskOnDrop, ResponseTime};
use crate::retry::{FailedAttempts, Failure};
use crate::upstream::Upstream;
use crate::{Stage, Table, acme, http_headers, http2_routes, probe, tls};
use ::tls::first_bytes::FirstBytes;
use base::sync::lock;
use base::types::{ServiceId, TaskId};
use bytes::Bytes;
use http::header::CONNECTION;
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rand_chacha::rand_core::Rng;
use rt::Stream;
use rt::net::{Accepted, BoxFuture};
use service::class::Class;
use service::policy::Feature;
use service::spec::Traffic;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};

/// Time for a client to send its handshake, its next head, or a small body.
pub(crate) const READ_MAX: Duration = Duration::from_secs(30);
/// Time for a task to accept the next request on a connection.
const REUSE_MAX: Duration = Duration::from_millis(100);
/// Maximum size of a head, and of a body that is kept for retries.
pub(crate) const BUFFER_BYTES_MAX: usize = 64 << 10;
/// Enough for the first request of most connections.
const FIRST_READ_BYTES: usize = 1 << 10;

pub(crate) type Body = BoxBody<Bytes, Error>;
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;
/// A service and its target.
pub(crate) type Destination = (ServiceId, u16);
/// A response of the proxy itself.
pub(crate) type Refusal = (StatusCode, &'static str);

const BAD_HOST: Refusal = (StatusCode::BAD_REQUEST, "send one valid Host header");
pub(crate) const BAD_PATH: Refusal = (StatusCode::BAD_REQUEST, "send a path without . and ..");
const BAD_BODY: Refusal = (StatusCode::REQUEST_TIMEOUT, "the body is incomplete");
const NO_ROUTE: Refusal = (StatusCode::NOT_FOUND, "no route has this host and path");
const MISDIRECTED: Refusal = (
    StatusCode::MISDIRECTED_REQUEST,
    "this route has another certificate",
);
const LIMITED: Refusal = (StatusCode::TOO_MANY_REQUESTS, "the service is at its limit");
const SHED: Refusal = (
    StatusCode::TOO_MANY_REQUESTS,
    "the service is busy with more important requests",
);
pub(crate) const FAILED: Refusal = (StatusCode::BAD_GATEWAY, "the task sent no valid response");
pub(crate) const NO_TASK: Refusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "the service has no healthy task",
);
const SERVICE_OFF: Refusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "an operator has limited the calls to this service",
);
const FEATURE_OFF: Refusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "this feature is switched off",
);
pub(crate) const SILENT: Refusal = (
    StatusCode::GATEWAY_TIMEOUT,
    "the task did not respond in time",
);

/// The connection of a client.
pub(crate) struct Client {
    pub(crate) proxy: Proxy,
    port: u16,
    origin: Origin,
    /// That of its requests, unless it is a load balancer.
    source: Source,
    caller: Caller,
    tls: Option<tls::Session>,
    state: Mutex<State>,
}

/// What a request leaves behind.
#[derive(Default)]
struct State {
    upstream: Option<Upstream>,
    /// An idle connection to the other version, while the service divides its calls.
    spare: Option<Upstream>,
    /// Both sides of a WebSocket.
    upgrade: Option<(OnUpgrade, OnUpgrade, Option<Admitted>)>,
}

/// The body of a request.
enum Payload {
    /// It has a known, small length, and has arrived.
    Whole(Bytes),
    Stream(Body),
}

/// A request that has its service. It is an error of its caller unless it was served.
pub(crate) struct Call {
    pub(crate) shared: Arc<Shared>,
    pub(crate) destination: Destination,
    pub(crate) caller: Caller,
    /// The settings of the service when the request began.
    pub(crate) traffic: Traffic,
    pub(crate) measured: Measured,
    /// Whether a task has responded with a status below 500.
    pub(crate) is_served: bool,
    class: Class,
    source: Source,
    /// Its place within the limits of the service.
    admitted: Option<Admitted>,
}

impl Call {
    pub(crate) fn set_origin(&self, head: &mut Parts, host: &Authority) {
        http_headers::set_origin(head, host, &self.source);
    }

    /// The limit of the service for the time until a response begins.
    pub(crate) fn response_max(&self) -> Option<Duration> {
        self.traffic.timeouts.response_ms.map(Duration::from_millis)
    }

    /// The limit of the service for the time without a byte.
    pub(crate) fn idle_max(&self) -> Option<Duration> {
        self.traffic.timeouts.idle_ms.map(Duration::from_millis)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.measured.end(!self.is_served);
    }
}

/// Serves a connection until it ends or is idle for too long.
pub(crate) async fn serve(
    proxy: Proxy,
    port: u16,
    is_tls: bool,
    caller: Caller,
    accepted: Accepted,
) {
    let moved = Arc::new(AtomicBool::new(true));
    let mark = Arc::clone(&moved);
    let stream = Box::new(Metered {
        stream: accepted.stream,
        count: move |_, _| mark.store(true, Ordering::Relaxed),
    });
    let (clock, idle_max) = (proxy.clock.clone(), proxy.limits.idle_max);
    let idle = async {
        while moved.swap(false, Ordering::Relaxed) {
            clock.sleep(idle_max).await;
        }
    };
    let origin = Origin {
        peer: accepted.peer,
        is_tls,
    };
    let client = Client {
        proxy,
        port,
        caller,
        source: Source::new(&origin),
        origin,
        tls: None,
        state: Mutex::default(),
    };
    tokio::select! {
        biased; // Data before the end of the idle time.
        ended = client.run(stream) => if let Err(error) = ended {
            tracing::debug!(port, %error, "an HTTP connection has failed");
        },
        () = idle => {}
    }
    drop(accepted.permit);
}

impl Client {
    pub(crate) fn offers_http1(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.offers_http1)
    }

    /// The same client, for a request beside those of `self`. It has its own connection to a task.
    pub(crate) fn another(&self) -> Client {
        Client {
            proxy: self.proxy.clone(),
            port: self.port,
            origin: self.origin.clone(),
            source: self.source.clone(),
            caller: self.caller,
            tls: self.tls.clone(),
            state: Mutex::default(),
        }
    }

    async fn run(mut self, mut stream: Stream) -> Result<(), Error> {
        let clock = self.proxy.clock.clone();
        if self.origin.is_tls {
            let handshake = Box::pin(tls::accept(&self.proxy, self.port, stream));
            let (secured, session) = clock.timeout(READ_MAX, handshake).await??;
            stream = secured;
            self.tls = Some(session);
        }
        let (stream, is_http2) = clock.timeout(READ_MAX, detect_http2(stream)).await??;
        if is_http2 {
            return Box::pin(http2_routes::serve(self, stream)).await;
        }
        let client = Arc::new(self);
        let shared = Arc::clone(&client);
        let service = hyper::service::service_fn(move |request| {
            let client = Arc::clone(&shared);
            async move { Ok::<_, !>(client.respond(request).await) }
        });
        let serving = hyper::server::conn::http1::Builder::new()
            .timer(rt::http::Timer(clock))
            .header_read_timeout(READ_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            .preserve_header_case(true)
            .auto_date_header(false)
            .serve_connection(TokioIo::new(stream), service);
        let (mut serving, closed) = (Box::pin(serving.with_upgrades()), Arc::clone(&client));
        let mut closing = Box::pin(futures::FutureExt::fuse(async move {
            closed.proxy.closing().await;
            closed.proxy.clock.sleep(CLOSING_IDLE_MAX).await;
        }));
        let serving: BoxFuture<'static, hyper::Result<()>> = Box::pin(poll_fn(move |context| {
            if closing.as_mut().poll(context).is_ready() {
                serving.as_mut().graceful_shutdown();
            }
            serving.as_mut().poll(context)
        }));
        serving.await?;
        let upgrade = lock(&client.state).upgrade.take();
        let Some(upstream) = lock(&client.state).upstream.take() else {
            return Ok(());
        };
        if let Some((near, far, _admitted)) = upgrade {
            let (mut near, mut far) = (TokioIo::new(near.await?), TokioIo::new(far.await?));
            tokio::select! {
                biased; // Data before the end of the idle time.
                copied = tokio::io::copy_bidirectional(&mut near, &mut far) => drop(copied?),
                () = connection::silent(&upstream.place, upstream.idle_max) => {}
            }
        } else {
            client.proxy.idle_upstreams.offer(&client.proxy, upstream);
        }
        Ok(())
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        let mut response = self.forward(request).await.unwrap_or_else(refuse);
        // Closing an idle connection instead could cross the client's next request.
        let is_last =
            self.proxy.draining.is_cancelled() || self.proxy.table().stage != Stage::Serving;
        if is_last && !response.status().is_informational() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        response
    }

    /// Passes a request to a task, with HTTP/1.1.
    pub(crate) async fn forward<B>(
        &self,
        mut request: Request<B>,
    ) -> Result<Response<Body>, Refusal>
    where
        B: hyper::body::Body<Data = Bytes, Error: Into<Error>> + Send + Sync + 'static,
    {
        let near = hyper::upgrade::on(&mut request);
        let (mut head, body) = request.into_parts();
        if let Some(response) = acme::answer(&self.proxy, self.port, &head).await {
            return Ok(response.map(full));
        }
        let (host, mut call) = self.begin(&head)?;
        // A client that holds a small body back must not hold a place in the bulkhead.
        let body = match body.size_hint().exact() {
            Some(0) => Payload::Whole(Bytes::new()),
            _ => self.read_if_small(body.map_err(Into::into).boxed()).await?,
        };
        self.admit(&mut call).await?;
        let admitted = call.admitted.take();
        let is_websocket = http_headers::remove_hop_by_hop(&mut head.headers);
        call.set_origin(&mut head, &host);
        let mut response = self.send(&call, head, body).await?;
        let is_agreed = http_headers::remove_hop_by_hop(response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            if !is_websocket || !is_agreed {
                return Err(FAILED);
            }
            call.is_served = true;
            lock(&self.state).upgrade = Some((near, hyper::upgrade::on(&mut response), admitted));
            return Ok(response.map(|body| body.map_err(Error::from).boxed()));
        }
        call.is_served = !response.status().is_server_error();
        // The request counts until its body is dropped.
        let hold = move |error| {
            let _held = &admitted;
            Error::from(error)
        };
        Ok(response.map(|body| body.map_err(hold).boxed()))
    }

    async fn read_if_small(&self, body: Body) -> Result<Payload, Refusal> {
        let size = body.size_hint().exact();
        if size.is_none_or(|size| size > BUFFER_BYTES_MAX as u64) {
            return Ok(Payload::Stream(body));
        }
        let read = self.proxy.clock.timeout(READ_MAX, body.collect()).await;
        let whole = read.ok().and_then(Result::ok).ok_or(BAD_BODY)?;
        Ok(Payload::Whole(whole.to_bytes()))
    }

    /// Finds the service of a request.
    pub(crate) fn begin(&self, head: &Parts) -> Result<(Authority, Call), Refusal> {
        let host = http_headers::authority(head).ok_or(BAD_HOST)?;
        let table = self.proxy.table();
        let (destination, class, feature) = self.route(&table, host.host(), head.uri.path())?;
        let shared = self.proxy.service(destination.0).ok_or(NO_ROUTE)?;
        let measured = Measured::begin(&shared, &self.proxy.clock, self.caller, feature.as_ref());
        let measured = measured.map_err(|why| match why {
            SwitchedOff::Service => SERVICE_OFF,
            SwitchedOff::Feature => FEATURE_OFF,
        })?;
        let traffic = *shared.pool().limits();
        let source = match table.balancer {
            Some(_) => Source::new(&balancer::resolve(
                &table,
                self.origin.clone(),
                &head.headers,
            )),
            None => self.source.clone(),
        };
        // Counts also if the client gives up, and this value is dropped.
        let call = Call {
            shared,
            destination,
            caller: self.caller,
            traffic,
            measured,
            is_served: false,
            class,
            source,
            admitted: None,
        };
        Ok((host, call))
    }

    /// Waits until the limits of its service let a request in.
    pub(crate) async fn admit(&self, call: &mut Call) -> Result<(), Refusal> {
        let (clock, limits) = (&self.proxy.clock, &self.proxy.limits);
        let queue_max = limits.queue_max(&call.traffic.timeouts);
        let (admission, from) = (&call.shared.admission, call.source.ip);
        let entered = admission
            .enter_from(from, clock, call.class, queue_max)
            .await;
        call.admitted = Some(entered.map_err(|why| match why {
            Refused::Limit => LIMITED,
            Refused::Shed => SHED,
        })?);
        Ok(())
    }

    fn route(
        &self,
        table: &Table,
        host: &str,
        path: &str,
    ) -> Result<(Destination, Class, Option<Feature>), Refusal> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let path = http_headers::route_path(path).ok_or(BAD_PATH)?;
        let (service, route) = table.route(self.port, &host, &path).ok_or(NO_ROUTE)?;
        let class = route.class.unwrap_or_else(|| table.class_of(self.caller));
        // A service gets no requests under a certificate that it has no permission to.
        if route.secret().as_deref() != self.tls.as_ref().map(|tls| tls.secret.as_str()) {
            return Err(MISDIRECTED);
        }
        Ok(((service, route.target), class, route.feature.clone()))
    }

    /// Sends a request until a task begins to respond. A request that a task may have received is
    /// sent again only if it is idempotent and small. If the task may still carry it out, it must
    /// be safe, too: a late PUT would undo a later one.
    async fn send(
        &self,
        call: &Call,
        head: Parts,
        body: Payload,
    ) -> Result<Response<Incoming>, Refusal> {
        let is_whole = matches!(body, Payload::Whole(_));
        let is_safe = is_whole && head.method.is_safe();
        let may_share = matches!(&body, Payload::Whole(bytes) if bytes.is_empty())
            && http_headers::may_share(&head);
        let time = Arc::new(ResponseTime::new(&self.proxy.clock));
        let (mut unsent, copy) = match body {
            Payload::Whole(bytes) if head.method.is_idempotent() => {
                (None, Some(Request::from_parts(head, bytes)))
            }
            Payload::Whole(bytes) => (Some(Request::from_parts(head, full(bytes))), None),
            Payload::Stream(body) => {
                let end = AskOnDrop(Arc::clone(&time));
                let body = body.map_err(move |error| {
                    let _held = &end;
                    error
                });
                (Some(Request::from_parts(head, body.boxed())), None)
            }
        };
        if let Some(retry) = call.traffic.retry {
            let budget = &mut call.shared.pool().request_budget;
            budget.deposit_percent(retry.budget_percent);
        }
        let response_max = call.response_max();
        let response_max = response_max.unwrap_or(self.proxy.limits.response_max);
        let pause_max = response_max.max(self.proxy.limits.quiet_max);
        let (mut failed, mut tries) = (BTreeSet::new(), FailedAttempts::default());
        // Only for the first try, and not if the service forbids sending a request twice.
        let mut may_take_idle = may_share && tries.has_next(call.traffic.retry.as_ref());
        loop {
            let request = unsent.take().or_else(|| Some(copy.clone()?.map(full)));
            let request = request.ok_or(FAILED)?;
            let own = self.reuse(call).await;
            let idle = if std::mem::take(&mut may_take_idle) && own.is_none() {
                self.proxy.idle_upstreams.take(call, self.proxy.clock.now())
            } else {
                None
            };
            let (is_shared, is_new) = (idle.is_some(), own.is_none() && idle.is_none());
            let mut upstream = match own.or(idle) {
                Some(upstream) => upstream,
                // Boxed, because this future is moved for each request.
                None => Box::pin(self.connect(call, failed.clone())).await?,
            };
            if is_whole {
                time.ask();
            }
            upstream.is_waiting.store(true, Ordering::Relaxed);
            call.measured.sent_to(upstream.place.choice.task);
            let may_leave = is_safe && tries.has_next(call.traffic.retry.as_ref());
            let again = may_leave.then(|| Target::any(call.destination.1));
            let result = tokio::select! {
                biased; // The response before the timeout.
                result = upstream.sender.try_send_request(request) => Some(result),
                // Not in `failed`: the pool avoids the task now. The probe has been the pause.
                () = probe::machine_lost(&self.proxy, &upstream.place, again) => {
                    self.retry(call, &mut tries, Failure::Connection).ok_or(FAILED)?;
                    continue;
                }
                () = time.passed(Some(response_max)) => None,
                never = self.proxy.idle_upstreams.unblock(&self.proxy, &upstream.place),
                    if is_new && upstream.place.choice.is_local => match never {},
                // The client may be the silent one, so the task is not blamed.
                () = stalled(&upstream.place, &time, pause_max), if !is_whole => return Err(BAD_BODY),
            };
            upstream.is_waiting.store(false, Ordering::Relaxed);
            let place = &upstream.place;
            let (result, failure) = match result {
                // The task may have closed the idle connection, which some announce with 408. That
                // is no failure of the task, and costs the request no try.
                Some(Err(_)) if is_shared => continue,
                Some(Ok(response))
                    if is_shared && response.status() == StatusCode::REQUEST_TIMEOUT =>
                {
                    continue;
                }
                Some(Ok(response)) => {
                    upstream.is_private |=
                        !may_share || http_headers::is_personal(response.headers());
                    let status = response.status();
                    call.measured.responded(status.is_server_error());
                    place.record(call.caller, time.sample(status.is_server_error()));
                    let failure = is_unavailable(status).then_some(Failure::Unavailable);
                    (Ok(response), failure)
                }
                Some(Err(mut error)) => {
                    unsent = error.take_message();
                    let error = error.into_error();
                    // A client that breaks off its body must not open the breaker of a task.
                    if unsent.is_some() {
                        place.record_loss(call.caller);
                    } else if !error.is_user() {
                        place.record(call.caller, Sample::NoResponse);
                    }
                    let failure = unsent.as_ref().map(|_| Failure::Unsent);
                    // Behind a cut link, the task may still carry the request out.
                    let may_repeat = is_safe || !crate::links::is_lost(&error);
                    (
                        Err(FAILED),
                        failure.or(may_repeat.then_some(Failure::Connection)),
                    )
                }
                None => {
                    place.record_timeout(call.caller);
                    (Err(SILENT), is_safe.then_some(Failure::Unavailable))
                }
            };
            let failure = failure.filter(|_| unsent.is_some() || copy.is_some());
            let Some(pause) = failure.and_then(|failure| self.retry(call, &mut tries, failure))
            else {
                lock(&self.state).upstream = result.is_ok().then_some(upstream);
                return result;
            };
            failed.insert(place.choice.task);
            drop((result, upstream));
            if !pause.is_zero() {
                self.proxy.clock.sleep(pause).await;
            }
        }
    }

    /// The pause before the next try of a request that may be sent again. None if there is none.
    fn retry(&self, call: &Call, tries: &mut FailedAttempts, failure: Failure) -> Option<Duration> {
        let rules = call.traffic.retry.as_ref();
        let random = rules.map_or(0, |_| lock(&self.proxy.rng).next_u32());
        let mut pool = call.shared.pool();
        let pause = tries.next(failure, rules, &mut pool.request_budget, random)?;
        if failure == Failure::Unavailable {
            // It is paid for, and must not use up the attempts for tasks that cannot be reached.
            pool.budget.deposit_percent(100);
        }
        call.shared.retries.fetch_add(1, Ordering::Relaxed);
        Some(pause)
    }

    /// The connection of the last request, if it can serve this one. If it is the turn of the other
    /// version, the connection that was last used for that one.
    async fn reuse(&self, call: &Call) -> Option<Upstream> {
        let (shared, destination) = (&call.shared, call.destination);
        let fits = |upstream: &Upstream| {
            let (task, now) = (upstream.place.choice.task, self.proxy.clock.now());
            upstream.destination == destination && shared.pool().may_reuse(task, now)
        };
        let divides = call.traffic.current_percent.is_some();
        let mut next = {
            let mut state = lock(&self.state);
            state.spare.take_if(|upstream| !divides || !fits(upstream));
            state.upstream.take()
        };
        for _ in 0..2 {
            let mut upstream = next.filter(fits)?;
            if !upstream.sender.is_ready() {
                let ready = self.proxy.clock.timeout(REUSE_MAX, upstream.sender.ready());
                ready.await.ok()?.ok()?;
            }
            let task = upstream.place.choice.task;
            if shared.pool().takes_turn(task, destination.1) {
                shared.pool().budget.deposit();
                return Some(upstream);
            }
            next = lock(&self.state).spare.replace(upstream);
        }
        None
    }

    /// Connects to a task. The stream counts its bytes there.
    pub(crate) async fn open(
        &self,
        call: &Call,
        failed: BTreeSet<TaskId>,
    ) -> Result<(Arc<ConnectionGuard>, Stream), Refusal> {
        let (shared, target) = (&call.shared, Target::any(call.destination.1));
        let proxy = self.proxy.clone().with_timeouts(&call.traffic.timeouts);
        let Some((place, stream)) = connection::connect(&proxy, shared, target, failed).await
        else {
            shared.unserved.fetch_add(1, Ordering::Relaxed);
            return Err(NO_TASK);
        };
        let place = Arc::new(place);
        let counted = Arc::clone(&place);
        let count = move |read, written| {
            counted.sent.fetch_add(read, Ordering::Relaxed);
            counted.received.fetch_add(written, Ordering::Relaxed);
        };
        Ok((place, Box::new(Metered { stream, count })))
    }

    async fn connect(&self, call: &Call, failed: BTreeSet<TaskId>) -> Result<Upstream, Refusal> {
        let (place, stream) = self.open(call, failed).await?;
        let started = Upstream::start(&self.proxy, call, place, stream).await;
        started.map_err(|_| FAILED)
    }
}

/// Waits for the first bytes. The buffer saves a system call for the rest of the request.
async fn detect_http2(stream: Stream) -> std::io::Result<(Stream, bool)> {
    let mut stream = BufReader::with_capacity(FIRST_READ_BYTES, stream);
    if !matches!(stream.fill_buf().await?, [b'P'] | [b'P', b'R', ..]) {
        return Ok((Box::new(stream) as Stream, false));
    }
    let stream = FirstBytes::read(Box::new(stream)).await?;
    let is_http2 = stream.is_http2();
    Ok((Box::new(stream) as Stream, is_http2))
}

/// Completes when the body of a request is incomplete, and nothing was forwarded for `longest`.
async fn stalled(place: &ConnectionGuard, time: &ResponseTime, longest: Duration) {
    connection::silent(place, Some(longest)).await;
    if time.is_asked() {
        std::future::pending::<()>().await;
    }
}

/// Whether a task says that another try may succeed.
fn is_unavailable(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502..=504)
}

fn full(bytes: Bytes) -> Body {
    if bytes.is_empty() {
        // Its box needs no allocation.
        return Empty::<Bytes>::new()
            .map_err(|never| match never {})
            .boxed();
    }
    Full::new(bytes).map_err(|never| match never {}).boxed()
}

fn refuse(refusal: Refusal) -> Response<Body> {
    let (status, why) = refusal;
    let mut response = Response::new(full(format!("{why}\n").into()));
    *response.status_mut() = status;
    let text = HeaderValue::from_static("text/plain");
    response.headers_mut().insert("content-type", text);
    response
}
