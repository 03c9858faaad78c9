//! Serves HTTP routes to clients that speak HTTP/2. If that is all they speak, or for gRPC, their
//! tasks get HTTP/2, too, without TLS. The other requests go through `http2_bridge`.
//!
//! Each request is routed, admitted and counted by itself. Both bodies stream at the same time,
//! with their trailers. A connection of a client has one connection for new requests to each
//! destination. If its task is taken out, the next request opens another one.
//!
//! A request that a task may have received is never sent again: those of gRPC are not idempotent.
//! A stream may begin with a long silence, so only a service can set a timeout for the response.
//! It counts from the end of the request.

use crate::connection::{self, ConnectionGuard};
use crate::http_routes::{
    BAD_PATH, BUFFER_BYTES_MAX, Call, Client, Destination, Error, FAILED, NO_TASK, READ_MAX,
    Refusal, SILENT,
};
use crate::http2_bridge::Bridge;
use crate::outlier::Sample;
use crate::response_time::ResponseTime;
use crate::retry::TRIES_MAX;
use crate::{http_headers, probe};
use base::sync::lock;
use base::types::TaskId;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use h2::client::{ResponseFuture, SendRequest};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_TYPE, HOST, TE};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Request, Response, Uri, Version};
use rt::clock::Deadline;
use rt::{Instant, Stream};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Requests of one connection at the same time.
const STREAMS_MAX: u32 = 128;
/// Bytes that a peer may send ahead on one connection. Each stream may use 64 KiB of them.
const WINDOW_BYTES: u32 = 1 << 20;
/// Maximum size of the head of a request. Each stream can hold one.
const HEAD_BYTES_MAX: u32 = 16 << 10;
/// For browsers, whose uploads cross the internet, and whose cookies must fit as with HTTP/1.1.
const BROWSER_STREAM_WINDOW_BYTES: u32 = 1 << 20;
const BROWSER_WINDOW_BYTES: u32 = 2 * BROWSER_STREAM_WINDOW_BYTES;
const BROWSER_HEAD_BYTES_MAX: u32 = BUFFER_BYTES_MAX as u32;
/// A healthy task resets streams, too: at its limit, after their deadline, or if they are invalid.
const ORDINARY_RESETS: [Reason; 3] = [
    Reason::REFUSED_STREAM,
    Reason::CANCEL,
    Reason::PROTOCOL_ERROR,
];
const GRPC_STATUS: &str = "grpc-status";
/// The status after which clients of gRPC try again.
const GRPC_UNAVAILABLE: &str = "14";

/// A connection to a task. Its requests share it, and dropping it closes it.
struct Upstream {
    sender: SendRequest<Bytes>,
    place: Arc<ConnectionGuard>,
    _close: DropGuard,
}

/// Locked while a request connects, so that the others use the same connection. It has the
/// connection that was used last at its end, and one to the other version while calls are divided.
type Slot = tokio::sync::Mutex<Vec<Arc<Upstream>>>;

/// The connection of a client.
struct Relay {
    client: Client,
    upstreams: Mutex<BTreeMap<Destination, Arc<Slot>>>,
    bridge: Bridge,
}

/// A request whose head is on its way to a task.
struct Sent {
    upstream: Arc<Upstream>,
    body: SendStream<Bytes>,
    response: ResponseFuture,
}

/// Serves a connection until it ends, or has had no request for too long.
pub(crate) async fn serve(client: Client, stream: Stream) -> Result<(), Error> {
    let mut builder = h2::server::Builder::new();
    builder
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX)
        .max_send_buffer_size(BUFFER_BYTES_MAX)
        .initial_connection_window_size(WINDOW_BYTES);
    if client.offers_http1() {
        builder
            .max_header_list_size(BROWSER_HEAD_BYTES_MAX)
            .initial_window_size(BROWSER_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(BROWSER_WINDOW_BYTES);
    }
    let handshake = builder.handshake(stream);
    let mut connection = client.proxy.clock.timeout(READ_MAX, handshake).await??;
    let relay = Relay {
        client,
        upstreams: Mutex::default(),
        bridge: Bridge::default(),
    };
    let proxy = &relay.client.proxy;
    let (clock, quiet_max) = (&proxy.clock, proxy.limits.quiet_max);
    let (mut calls, mut quiet) = (FuturesUnordered::new(), Deadline::new(clock));
    // Set with GOAWAY. That takes effect only when the client answers a PING, which it may not do.
    let mut refuses_from: Option<Instant> = None;
    loop {
        if calls.is_empty() {
            quiet.set_once(quiet_max);
        } else {
            quiet.clear();
        }
        tokio::select! {
            biased; // Requests that were reset end before new ones begin.
            () = proxy.draining.cancelled(), if refuses_from.is_none() => quiet.clear(),
            () = proxy.closing(), if refuses_from.is_none() => quiet.clear(),
            () = quiet.passed() => if refuses_from.is_some() {
                return Ok(());
            },
            Some(()) = calls.next() => continue,
            accepted = connection.accept() => {
                let Some((request, mut respond)) = accepted.transpose()? else {
                    return Ok(());
                };
                if refuses_from.is_some_and(|from| from <= clock.now()) {
                    respond.send_reset(Reason::REFUSED_STREAM);
                } else {
                    calls.push(relay.answer(request, respond));
                }
                continue;
            }
        }
        connection.graceful_shutdown();
        refuses_from = Some(clock.now().plus(quiet_max));
    }
}

impl Relay {
    async fn answer(&self, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
        let forwarded = if self.client.offers_http1() && !is_grpc(request.headers()) {
            self.bridge
                .forward(&self.client, request, &mut respond)
                .await
        } else {
            self.forward(request, &mut respond).await
        };
        if let Err((status, why)) = forwarded {
            // Clients of gRPC translate the status.
            let mut response = Response::new(());
            *response.status_mut() = status;
            let text = HeaderValue::from_static("text/plain");
            response.headers_mut().insert(CONTENT_TYPE, text);
            if let Ok(mut body) = respond.send_response(response, false) {
                body.send_data(format!("{why}\n").into(), true).ok(); // The client may be gone.
            }
        }
    }

    /// An error if nothing of a response was sent. If the client resets its stream, dropping the
    /// stream to the task resets that one.
    async fn forward(
        &self,
        request: Request<RecvStream>,
        respond: &mut SendResponse<Bytes>,
    ) -> Result<(), Refusal> {
        let (mut head, mut body) = request.into_parts();
        let has_body = !body.is_end_stream();
        let sending = async {
            let (host, mut call) = self.client.begin(&head)?;
            self.client.admit(&mut call).await?;
            Self::rewrite(&call, &mut head, host)?;
            Ok((self.send(&call, &head, has_body).await?, call))
        };
        let (mut sent, mut call) = tokio::select! {
            biased; // A request that was reset is not sent.
            _ = poll_fn(|context| respond.poll_reset(context)) => return Ok(()),
            sent = sending => sent?,
        };
        let time = ResponseTime::new(&self.client.proxy.clock);
        let requests = async {
            if has_body {
                // An error shows in the response, too, unless the task needs no more of the body.
                pipe(&mut body, &mut sent.body).await.ok();
            }
            time.ask();
            pending().await
        };
        tokio::select! {
            biased; // The end of the response is the end of the call.
            ended = respond_with(sent.response, &sent.upstream, &time, &mut call, respond) => ended,
            never = requests => never,
            // It does not end this call, but the next ones go to another task.
            () = probe::machine_lost(&self.client.proxy, &sent.upstream.place, None) => Err(FAILED),
        }
    }

    /// Makes the head that the task gets.
    fn rewrite(call: &Call, head: &mut Parts, host: Authority) -> Result<(), Refusal> {
        // In HTTP/2 its only value is `trailers`, which some servers of gRPC require.
        let te = head.headers.remove(TE);
        http_headers::remove_hop_by_hop(&mut head.headers);
        call.set_origin(head, &host);
        head.headers.remove(HOST);
        head.headers.extend(te.map(|te| (TE, te)));
        let path = head.uri.path_and_query().ok_or(BAD_PATH)?.clone();
        let uri = Uri::builder().scheme("http").authority(host);
        head.uri = uri.path_and_query(path).build().map_err(|_| BAD_PATH)?;
        head.version = Version::HTTP_2;
        Ok(())
    }

    /// Sends a head on the connection to the destination, or on a new one if that has ended.
    async fn send(&self, call: &Call, head: &Parts, has_body: bool) -> Result<Sent, Refusal> {
        let slot = {
            let mut upstreams = lock(&self.upstreams);
            Arc::clone(upstreams.entry(call.destination).or_default())
        };
        let proxy = &self.client.proxy;
        let wait_ms = call.traffic.timeouts.no_task_ms;
        let wait_max = wait_ms.map_or(proxy.limits.wait_max, Duration::from_millis);
        let locking = proxy.clock.timeout(wait_max, slot.lock());
        let mut slot = locking.await.map_err(|_| NO_TASK)?;
        let mut failed = BTreeSet::new();
        for _ in 0..TRIES_MAX {
            // Dropping a connection locks the pool, so that must not be locked meanwhile.
            let now = proxy.clock.now();
            slot.retain(|open| call.shared.pool().may_reuse(open.place.choice.task, now));
            let turn = {
                let mut pool = call.shared.pool();
                slot.iter()
                    .rposition(|open| pool.takes_turn(open.place.choice.task, call.destination.1))
            };
            let upstream = match turn.map(|at| slot.remove(at)) {
                Some(upstream) => {
                    call.shared.pool().budget.deposit();
                    upstream
                }
                None => Arc::new(self.connect(call, failed.clone()).await?),
            };
            let request = Request::from_parts(head.clone(), ());
            match upstream.sender.clone().send_request(request, !has_body) {
                Ok((response, body)) => {
                    call.measured.sent_to(upstream.place.choice.task);
                    let spare = slot
                        .pop()
                        .filter(|_| call.traffic.current_percent.is_some());
                    slot.clear();
                    slot.extend(spare.into_iter().chain([Arc::clone(&upstream)]));
                    return Ok(Sent {
                        upstream,
                        body,
                        response,
                    });
                }
                Err(_) => drop(failed.insert(upstream.place.choice.task)),
            }
        }
        Err(FAILED)
    }

    async fn connect(&self, call: &Call, failed: BTreeSet<TaskId>) -> Result<Upstream, Refusal> {
        let (place, stream) = self.client.open(call, failed).await?;
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .max_header_list_size(BUFFER_BYTES_MAX as u32)
            .max_send_buffer_size(BUFFER_BYTES_MAX)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(stream);
        let (sender, driver) = handshake.await.map_err(|_| FAILED)?;
        let (closed, watched) = (CancellationToken::new(), Arc::clone(&place));
        let _close = closed.clone().drop_guard();
        let (lost_max, idle_max) = (self.client.proxy.limits.lost_max, call.idle_max());
        self.client.proxy.tasks.spawn(async move {
            // Whoever waits for a response gets the error.
            tokio::select! {
                biased; // Data before any other end.
                _ = driver => {}
                () = closed.cancelled() => {}
                () = connection::lost(&watched, lost_max) => {}
                () = connection::silent(&watched, idle_max) => {}
            }
        });
        Ok(Upstream {
            sender,
            place,
            _close,
        })
    }
}

/// Passes the response of a task on.
async fn respond_with(
    response: ResponseFuture,
    upstream: &Upstream,
    time: &ResponseTime,
    call: &mut Call,
    respond: &mut SendResponse<Bytes>,
) -> Result<(), Refusal> {
    let response = tokio::select! {
        biased; // A client that has given up gets nothing more.
        _ = poll_fn(|context| respond.poll_reset(context)) => return Ok(()),
        response = response => response,
        () = time.passed(call.response_max()) => {
            upstream.place.record_timeout(call.caller);
            return Err(SILENT);
        }
    };
    let (head, mut body) = match response {
        Ok(response) => response.into_parts(),
        Err(error) => {
            // With its reason the client knows whether it may send the request again.
            if let Some(reason) = reset_by_peer(&error) {
                if !ORDINARY_RESETS.contains(&reason) {
                    upstream.place.record(call.caller, Sample::NoResponse);
                }
                respond.send_reset(reason);
                return Ok(());
            }
            // Not if it sent something else: any client can send HTTP/2 to a task without it.
            if !error.is_library() {
                upstream.place.record_loss(call.caller);
            }
            return Err(FAILED);
        }
    };
    call.is_served = !head.status.is_server_error();
    let sample = time.sample(!call.is_served);
    upstream.place.record(call.caller, sample);
    call.measured.responded(!call.is_served);
    let is_grpc = is_grpc(&head.headers);
    let is_end = body.is_end_stream();
    let Ok(mut to_client) = respond.send_response(Response::from_parts(head, ()), is_end) else {
        return Ok(());
    };
    if !is_end && let Err(error) = pipe(&mut body, &mut to_client).await {
        match reset_by_peer(&error) {
            None if is_grpc => {
                let mut trailers = HeaderMap::new();
                trailers.insert(GRPC_STATUS, HeaderValue::from_static(GRPC_UNAVAILABLE));
                to_client.send_trailers(trailers).ok(); // The client may be gone.
            }
            reason => to_client.send_reset(reason.unwrap_or(Reason::INTERNAL_ERROR)),
        }
    }
    Ok(())
}

/// gRPC-Web is not: it works with HTTP/1.1.
fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    kind.is_some_and(|kind| kind == b"application/grpc" || kind.starts_with(b"application/grpc+"))
}

fn reset_by_peer(error: &h2::Error) -> Option<Reason> {
    error
        .reason()
        .filter(|_| error.is_reset() && error.is_remote())
}

/// Copies a body with its trailers, no faster than the receiver reads.
async fn pipe(from: &mut RecvStream, to: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    loop {
        let data = tokio::select! {
            biased; // A receiver that has reset its stream gets nothing more.
            reason = poll_fn(|context| to.poll_reset(context)) => return Err(reason?.into()),
            data = from.data() => data,
        };
        let Some(data) = data.transpose()? else {
            break;
        };
        let length = data.len();
        send_all(data, to).await?;
        from.flow_control().release_capacity(length)?;
    }
    match from.trailers().await? {
        Some(trailers) => to.send_trailers(trailers),
        None => to.send_data(Bytes::new(), true),
    }
}

/// Sends `data` as the receiver's window allows.
pub(crate) async fn send_all(mut data: Bytes, to: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    while !data.is_empty() {
        to.reserve_capacity(data.len());
        let free = poll_fn(|context| match to.capacity() {
            0 => to.poll_capacity(context),
            free => Poll::Ready(Some(Ok(free))),
        });
        let free = free.await.ok_or(Reason::CANCEL)??;
        to.send_data(data.split_to(free.min(data.len())), false)?;
    }
    Ok(())
}
