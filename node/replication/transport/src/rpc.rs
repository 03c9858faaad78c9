//! Requests forwarded to one peer, multiplexed over one connection.
//!
//! A write must not be executed twice, so a caller may retry only if it knows that the request
//! never left this node. The sender and the caller's timeout therefore race for a *claim*. If the
//! sender wins, a missing response means "may have been applied". If the caller wins, the request
//! is never sent. So no request is sent twice, and an outcome is unknown only if the sender had
//! claimed the request.

use super::dial::{self, Connection, Pauses};
use super::{PeerAddress, Shared};
use crate::wire::{Forward, ForwardReply, Kind, Purpose, frame};
use base::error::{Code, Error};
use base::types::{GroupId, NodeId};
use bytes::Bytes;
use rt::Instant;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{mpsc, oneshot};

/// A request that waits to be sent.
pub(super) struct PendingRequest {
    group: GroupId,
    request: Bytes,
    /// The caller waits no longer than this.
    deadline: Instant,
    /// Taken by the task that sends the request, or by the caller if it gives up first.
    claim: Claim,
    reply: oneshot::Sender<Result<Bytes, Error>>,
}

/// A flag that can be taken once.
#[derive(Clone, Default)]
struct Claim(Arc<AtomicBool>);

impl Claim {
    /// True for the first caller.
    fn take(&self) -> bool {
        !self.0.swap(true, Ordering::SeqCst)
    }

    fn is_taken(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

/// Queues `request` for `to` immediately. The future waits for the response until `deadline`.
pub(super) fn forward(
    shared: &Arc<Shared>,
    to: NodeId,
    group: GroupId,
    request: Bytes,
    deadline: Instant,
) -> impl Future<Output = Result<Bytes, Error>> + Send + 'static + use<> {
    let (reply, answer) = oneshot::channel();
    let claim = Claim::default();
    let call = PendingRequest {
        group,
        request,
        deadline,
        claim: claim.clone(),
        reply,
    };
    // Queued outside the future, so that requests are sent in the order of the calls.
    let queued = enqueue(shared, to, call);
    let clock = shared.env.clock.clone();
    async move {
        queued?;
        tokio::select! {
            biased; // A response at the deadline still counts.
            answer = answer => answer.unwrap_or_else(|_| {
                // The task has ended: the peer was removed, or the node is stopping.
                Err(forward_error(to, "no longer a peer", !claim.take()))
            }),
            () = clock.sleep_until(deadline) => {
                // Taking the claim cancels the request if it is still queued. If the claim is gone,
                // the request may be on the wire.
                Err(mark_unknown(timeout_error(to), !claim.take()))
            }
        }
    }
}

fn enqueue(shared: &Shared, to: NodeId, call: PendingRequest) -> Result<(), Error> {
    let peers = shared.peers();
    let Some(peer) = peers.get(&to) else {
        return Err(forward_error(to, "it is not a known peer", false));
    };
    // Never wait for room: a slow peer must not block the event loop that calls this.
    peer.requests.try_send(call).map_err(|_| {
        Error::new(
            Code::Overloaded,
            format!("too many requests are queued for node {to}"),
        )
    })
}

/// Marks the outcome as unknown if the request may have been applied.
fn mark_unknown(error: Error, unknown: bool) -> Error {
    if unknown {
        error.with_unknown_outcome()
    } else {
        error
    }
}

/// The error of a request without a response in time.
fn timeout_error(to: NodeId) -> Error {
    let message = format!("node {to} did not respond in time");
    Error::new(Code::Timeout, message)
}

/// The error of a request that will get no response.
fn forward_error(to: NodeId, why: &str, unknown: bool) -> Error {
    let message = format!("cannot forward the request to node {to}: {why}");
    mark_unknown(Error::new(Code::NotLeader, message), unknown)
}

/// Sends requests to `id` until the task ends. Connects when there is a request.
pub(super) async fn run(
    shared: Arc<Shared>,
    id: NodeId,
    address: PeerAddress,
    mut calls: mpsc::Receiver<PendingRequest>,
) {
    let mut pauses = Pauses::new(&shared, &format!("transport.rpc.{id}"));
    let mut batch = Vec::new();
    while calls
        .recv_many(&mut batch, shared.knobs.batch_len_max)
        .await
        > 0
    {
        // Connect before claiming anything. If the peer is down, the requests then fail as "not
        // sent", and their callers can retry them at the next leader.
        match dial::dial(&shared, id, &address, Purpose::Rpc).await {
            Ok(connection) => {
                pauses.reset();
                RpcStream::new(&shared, id, connection)
                    .run(batch, &mut calls)
                    .await;
            }
            Err(error) => {
                fail_all(id, &error.to_string(), batch, &mut calls);
                pauses.wait().await;
            }
        }
        batch = Vec::new();
    }
}

/// Fails all waiting requests. None of them was sent.
fn fail_all(
    id: NodeId,
    why: &str,
    batch: Vec<PendingRequest>,
    calls: &mut mpsc::Receiver<PendingRequest>,
) {
    let queued = std::iter::from_fn(|| calls.try_recv().ok());
    for call in batch.into_iter().chain(queued) {
        if call.claim.take() {
            send_reply(call.reply, Err(forward_error(id, why, false)));
        }
    }
}

/// Delivers a response. The caller may have given up.
fn send_reply(to: oneshot::Sender<Result<Bytes, Error>>, answer: Result<Bytes, Error>) {
    to.send(answer).ok();
}

/// Receivers of the responses to sent requests, by request number.
type Receivers = BTreeMap<u64, oneshot::Sender<Result<Bytes, Error>>>;

/// Runs the requests on one connection.
struct RpcStream<'a> {
    shared: &'a Shared,
    id: NodeId,
    connection: Connection,
    sent: Receivers,
    /// Number of the next request.
    next: u64,
    /// When the peer last sent something, or when the wait for it began, whichever is later.
    last_received: Instant,
}

impl<'a> RpcStream<'a> {
    fn new(shared: &'a Shared, id: NodeId, connection: Connection) -> Self {
        RpcStream {
            last_received: shared.env.clock.now(),
            shared,
            id,
            connection,
            sent: BTreeMap::new(),
            next: 1,
        }
    }

    /// Sends `first` and later requests, and delivers responses, until the connection ends.
    async fn run(mut self, first: Vec<PendingRequest>, calls: &mut mpsc::Receiver<PendingRequest>) {
        let why = match self.exchange(first, calls).await {
            Ok(()) => "the connection was closed".to_owned(),
            Err(error) => format!("the connection was lost: {error}"),
        };
        // The peer may have executed these before the connection broke. They are not resent on the
        // next connection: only the caller knows whether a retry is safe.
        for reply in std::mem::take(&mut self.sent).into_values() {
            send_reply(reply, Err(forward_error(self.id, &why, true)));
        }
    }

    async fn exchange(
        &mut self,
        first: Vec<PendingRequest>,
        calls: &mut mpsc::Receiver<PendingRequest>,
    ) -> Result<(), frame::Error> {
        let turn = self.shared.knobs.batch_len_max;
        let mut batch = first;
        loop {
            self.write(batch.drain(..)).await?;
            assert!(
                self.sent.len() <= self.shared.knobs.forward_len_max.saturating_add(turn),
                "requests in flight exceed their limit by at most one batch"
            );
            let silence_ends = self.last_received.plus(self.shared.knobs.peer_idle_timeout);
            tokio::select! {
                biased; // Responses first: they make room for new requests.
                frame = self.connection.reader.next() => match frame? {
                    Some(frame) => self.take(frame)?,
                    None => return Ok(()),
                },
                // A peer that has lost power does not close the connection; only silence shows it.
                () = self.shared.env.clock.sleep_until(silence_ends), if !self.sent.is_empty() => {
                    return Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into());
                }
                taken = calls.recv_many(&mut batch, turn), if self.has_capacity() => {
                    if taken == 0 {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// True if another request may be sent. Requests whose caller has given up do not count.
    fn has_capacity(&mut self) -> bool {
        let max = self.shared.knobs.forward_len_max;
        if self.sent.len() >= max {
            self.sent.retain(|_, reply| !reply.is_closed());
        }
        self.sent.len() < max
    }

    async fn write(
        &mut self,
        batch: impl Iterator<Item = PendingRequest>,
    ) -> Result<(), frame::Error> {
        let now = self.shared.env.clock.now();
        for call in batch {
            // The caller has given up and reported "not sent", so it must never be sent.
            if !call.claim.take() {
                continue;
            }
            if call.deadline <= now {
                send_reply(call.reply, Err(timeout_error(self.id)));
                continue;
            }
            self.push(call, now);
        }
        self.flush().await
    }

    /// Sends the buffered requests, and delivers responses meanwhile. The peer reads nothing while
    /// it writes, so with full socket buffers both ends would deadlock if this one did the same.
    async fn flush(&mut self) -> Result<(), frame::Error> {
        let (shared, Connection { reader, writer }) = (self.shared, &mut self.connection);
        let mut flushed = std::pin::pin!(writer.flush(|| shared.idle()));
        loop {
            let frame = tokio::select! {
                biased; // Most writes are complete at once.
                result = &mut flushed => return result,
                frame = reader.next() => frame?,
            };
            let frame = frame.ok_or(std::io::Error::from(std::io::ErrorKind::UnexpectedEof))?;
            self.last_received = shared.env.clock.now();
            deliver(&mut self.sent, frame)?;
        }
    }

    /// Buffers a claimed request.
    fn push(&mut self, call: PendingRequest, now: Instant) {
        // Otherwise the caller could report "not sent", and retry a write that is executed.
        assert!(
            call.claim.is_taken(),
            "a request is claimed before it is sent"
        );
        assert!(now < call.deadline, "an expired request is not sent");
        // The peer owed nothing while the connection was idle, so its silence counts from now.
        if self.sent.is_empty() {
            self.last_received = now;
        }
        // Send the remaining time and not the deadline: monotonic clocks of different machines
        // cannot be compared.
        let left = call.deadline.since(now).as_millis();
        let left_ms = u64::try_from(left).unwrap_or(u64::MAX);
        let forward = Forward {
            id: self.next,
            left_ms,
            group: call.group.0,
            request: call.request,
        };
        if let Err(error) = self.connection.writer.push(Kind::Forward, &forward) {
            return send_reply(
                call.reply,
                Err(Error::new(Code::TooLarge, error.to_string())),
            );
        }
        let previous = self.sent.insert(self.next, call.reply);
        assert!(previous.is_none(), "request ids are unique");
        self.next += 1;
    }

    /// Handles a response or an acknowledgement.
    fn take(&mut self, frame: frame::Frame) -> Result<(), frame::Error> {
        self.last_received = self.shared.env.clock.now();
        deliver(&mut self.sent, frame)
    }
}

/// Passes a response to its receiver. Ignores an acknowledgement.
fn deliver(sent: &mut Receivers, frame: frame::Frame) -> Result<(), frame::Error> {
    if frame.kind == Kind::Ack {
        return Ok(());
    }
    let reply: ForwardReply = frame.open(Kind::ForwardReply, "a response")?;
    // The receiver is missing if its caller gave up and `has_capacity` removed it.
    if let Some(asker) = sent.remove(&reply.id) {
        send_reply(asker, reply.open());
    }
    Ok(())
}
