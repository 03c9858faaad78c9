//! Incoming connections: accepts them, performs the handshake, and receives Raft messages.
//!
//! At most `Knobs::peer_connections_max` connections are open. A caller must send its first frame
//! within `Knobs::connect_timeout`. At the limit, the oldest connection that is not one of a member
//! is closed, so that strangers cannot keep members out.

use super::dial::Connection;
use super::security::{Caller, is_refusal};
use super::{Inbound, Shared, serve, snapshot};
use crate::wire::frame::{Frame, Kind, Received};
use crate::wire::{Hello, Probe, Purpose, Reason, Reject, Welcome, frame};
use base::feature_level::Release;
use base::sync::lock;
use base::types::{GroupId, NodeId};
use raft::eraftpb::Message;
use replica::message::{Invalid, RaftMessage};
use rt::Instant;
use rt::budget::Budget;
use rt::clock::Deadline;
use rt::net::{Listener, Stream};
use rt::serve::{Connection as AddressGuard, Port};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The reason why an incoming connection ended, unless it was closed normally.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The stream or a frame on it failed.
    #[error(transparent)]
    Frame(#[from] frame::Error),
    /// A message that no correct peer sends.
    #[error("invalid Raft message: {0}")]
    Invalid(#[from] Invalid),
    /// This node refused the connection.
    #[error("{}", .0.text)]
    Rejected(Reject),
    /// The replica has ended.
    #[error("this node is stopping")]
    Stopping,
}

impl Error {
    /// True if an operator should know about it, unlike connections that simply fail.
    fn is_refusal(&self) -> bool {
        match self {
            Error::Frame(error) => !error.is_connection_lost(),
            // Not worth reporting: the caller retries until this node is ready.
            Error::Rejected(reject) => reject.reason() != Reason::NotReady,
            Error::Invalid(_) => true,
            Error::Stopping => false,
        }
    }
}

pub(super) async fn run(shared: Arc<Shared>, listener: Box<dyn Listener>) {
    // Peers reserve no memory: their frames and queues have limits.
    let budget = Budget::new(&shared.env.clock, 0);
    let port = Port::new("peer", shared.knobs.peer_connections_max, &budget);
    let tasks = shared.tasks.clone();
    let pacer = Arc::new(Pacer::default());
    let serve = move |stream, accepted: AddressGuard| {
        let (shared, pacer) = (Arc::clone(&shared), Arc::clone(&pacer));
        async move {
            // Unless auth is `required`, this port accepts members without a certificate.
            if accepted.is_container() {
                return;
            }
            let (clock, longest) = (&shared.env.clock, shared.knobs.connect_timeout);
            let Some(delay) = pacer.charge(accepted.host(), clock.now(), longest) else {
                return;
            };
            if !delay.is_zero() {
                clock.sleep(delay).await;
            }
            connection(Arc::clone(&shared), stream, accepted.clone()).await;
            if !accepted.is_unauthenticated() {
                pacer.refund(accepted.host());
            }
        }
    };
    port.serve(tasks, listener, serve).await;
}

/// Limits the rate of connections from each host that are not those of members: their handshakes
/// run beside consensus. It has the time until which each host has used its rate.
#[derive(Default)]
struct Pacer(Mutex<BTreeMap<String, Duration>>);

impl Pacer {
    const INTERVAL: Duration = Duration::from_millis(20);
    /// How much of its rate a host may use at once.
    const BURST: Duration = Duration::from_secs(1);

    /// How long a new connection must wait; none if longer than `longest`.
    fn charge(&self, host: &str, now: Instant, longest: Duration) -> Option<Duration> {
        let mut hosts = self.lock();
        hosts.retain(|_, until| *until > now.0);
        let until = hosts.entry(host.to_owned()).or_insert(now.0);
        let delay = until.saturating_sub(now.0 + Pacer::BURST);
        (delay <= longest).then(|| {
            *until += Pacer::INTERVAL;
            delay
        })
    }

    fn refund(&self, host: &str) {
        if let Some(until) = self.lock().get_mut(host) {
            *until = until.saturating_sub(Pacer::INTERVAL);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Duration>> {
        lock(&self.0)
    }
}

/// Describes an incoming connection for the log.
fn describe_caller(address: &str) -> String {
    format!("peer connection from {address}")
}

/// Runs one connection.
async fn connection(shared: Arc<Shared>, stream: Stream, counted: AddressGuard) {
    let address = counted.address().to_owned();
    let clock = &shared.env.clock;
    let limit = shared.knobs.connect_timeout;
    let accepting = shared.security.accept(stream);
    let accepted = match clock.timeout(limit, accepting).await {
        Ok(Ok(accepted)) => accepted,
        Ok(Err(error)) => {
            if is_refusal(&error) {
                shared.log_refusal(&describe_caller(&address), &error.to_string());
            }
            return;
        }
        // Closed or timed out without a byte: a port scan or a dead caller.
        Err(_) => return,
    };
    let caller = accepted.caller;
    let mut connection = Connection::over(accepted.stream, &shared);
    let first = clock.timeout(limit, connection.reader.next()).await;
    let ended = match first {
        Ok(Ok(Some(frame))) => {
            handle_first_frame(&shared, &mut connection, &caller, frame, &counted).await
        }
        Ok(Err(error)) if error.is_connection_lost() => Err(error.into()),
        Ok(Err(error)) => {
            let reject = Reject::new(Reason::BadGreeting, error.to_string());
            send_reject(&shared, &mut connection, reject).await
        }
        // Closed or timed out without a frame: a port scan or a dead caller.
        Ok(Ok(None)) | Err(_) => Ok(()),
    };
    if let Err(error) = ended
        && error.is_refusal()
    {
        let (whom, what) = (describe_caller(&address), error.to_string());
        match error {
            Error::Invalid(_) => shared.log_invalid(Some(address), &whom, &what),
            _ => shared.log_refusal(&whom, &what),
        }
    }
}

/// Handles the connection according to its first frame.
async fn handle_first_frame(
    shared: &Arc<Shared>,
    link: &mut Connection,
    caller: &Caller,
    frame: Frame,
    counted: &AddressGuard,
) -> Result<(), Error> {
    match frame.kind {
        Kind::Hello => {
            let hello: Hello = frame.open(Kind::Hello, "a hello")?;
            serve_member(shared, link, caller, hello, counted).await
        }
        Kind::Probe => {
            let probe: Probe = frame.open(Kind::Probe, "a probe")?;
            if let Some(hello) = &probe.caller {
                shared.policy.note_caller(hello);
            }
            serve::probe(shared, link).await
        }
        Kind::Join => {
            let join = frame.open(Kind::Join, "a join")?;
            match shared.security.check_join(caller) {
                Ok(()) => serve::join(shared, link, join).await,
                Err(reject) => send_reject(shared, link, reject).await,
            }
        }
        other => {
            let text = format!("a connection cannot start with a {other:?} frame");
            send_reject(shared, link, Reject::new(Reason::BadGreeting, text)).await
        }
    }
}

/// Sends the reason for a refusal.
async fn send_reject(
    shared: &Shared,
    connection: &mut Connection,
    reject: Reject,
) -> Result<(), Error> {
    // The caller may be gone or may not be a Seaworthy node, so a failed send is ignored.
    connection.send(shared, Kind::Reject, &reject).await.ok();
    Err(Error::Rejected(reject))
}

/// Runs a connection from another member.
async fn serve_member(
    shared: &Arc<Shared>,
    connection: &mut Connection,
    caller: &Caller,
    hello: Hello,
    counted: &AddressGuard,
) -> Result<(), Error> {
    let purpose = match check(shared, caller, &hello) {
        Ok(purpose) => purpose,
        Err(reject) => return send_reject(shared, connection, reject).await,
    };
    let Some(me) = shared.policy.identity() else {
        let text = "this node is still starting";
        return send_reject(shared, connection, Reject::new(Reason::NotReady, text)).await;
    };
    if let Err(error) = counted.identify(&format!("node {}", hello.sender())) {
        let reject = Reject::new(Reason::NotReady, error.to_string());
        return send_reject(shared, connection, reject).await;
    }
    super::learn_peer(shared, &hello);
    let end = replace_connection(shared, hello.sender(), purpose);
    let release = Release::own(shared.knobs.feature_level_max);
    let welcome = Welcome {
        id: me.id.0,
        incarnation: me.incarnation.0,
        peer: shared.advertise.peer.clone(),
        http: shared.advertise.http.clone(),
        version: release.version,
        level_max: release.level_max,
        etcd: shared.advertise.etcd.clone(),
    };
    connection.send(shared, Kind::Welcome, &welcome).await?;
    connection.reader.set_max(shared.knobs.frame_bytes_max);
    let from = hello.sender();
    tokio::select! {
        biased; // A replaced connection must deliver nothing more.
        () = end.cancelled() => Ok(()),
        // The caller connects again, with TLS.
        () = shared.security.until_refused(caller) => Ok(()),
        ended = serve_purpose(shared, connection, from, me.id, purpose) => ended,
    }
}

async fn serve_purpose(
    shared: &Arc<Shared>,
    connection: &mut Connection,
    from: NodeId,
    me: NodeId,
    purpose: Purpose,
) -> Result<(), Error> {
    match purpose {
        Purpose::Raft => receive(shared, connection, from, me).await,
        Purpose::Rpc => serve::requests(shared, connection, from).await,
        Purpose::Snapshot => snapshot::serve(shared, connection, from).await,
    }
}

/// The purpose of the connection, if the caller may connect.
fn check(shared: &Shared, caller: &Caller, hello: &Hello) -> Result<Purpose, Reject> {
    let purpose = Purpose::try_from(hello.purpose)
        .map_err(|_| Reject::new(Reason::BadGreeting, "unknown connection purpose"))?;
    let worker = shared.policy.worker_of(hello.sender());
    if worker.is_none() && shared.policy.is_for_workers() {
        // This is normal: workers learn of each other at slightly different times.
        let text = "this storage process does not know the connecting peer yet";
        return Err(Reject::new(Reason::NotReady, text));
    }
    let proven = shared.security.check_member(caller, hello.sender(), worker);
    // It may be a member of an older cluster that has no certificates.
    proven.inspect_err(|_| shared.policy.note_caller(hello))?;
    shared.policy.admit(hello)?;
    Ok(purpose)
}

/// Ends the previous connection with the same caller and purpose. The returned token will end this
/// one in turn. Snapshot connections are not replaced: several groups may transfer snapshots at the
/// same time, and a dead one ends by itself because it always writes.
fn replace_connection(shared: &Shared, from: NodeId, purpose: Purpose) -> CancellationToken {
    if purpose == Purpose::Snapshot {
        let mut incoming = shared.incoming();
        return incoming.entry((from, purpose)).or_default().clone();
    }
    let end = CancellationToken::new();
    let older = shared.incoming().insert((from, purpose), end.clone());
    if let Some(older) = older {
        older.cancel();
    }
    end
}

/// Receives Raft messages until the connection ends.
async fn receive(
    shared: &Shared,
    connection: &mut Connection,
    from: NodeId,
    me: NodeId,
) -> Result<(), Error> {
    let every = shared.knobs.peer_idle_timeout / 4;
    let mut due = Deadline::new(&shared.env.clock);
    loop {
        let received = tokio::select! {
            biased; // Messages first: a due acknowledgement is checked after each of them.
            received = connection.reader.receive() => received?,
            () = due.passed() => {
                connection.send(shared, Kind::Ack, &()).await?;
                continue;
            }
        };
        let frame = match received {
            Received::Frame(frame) => Some(frame),
            // Acknowledged too, or the peer would close a slow connection within each long frame.
            Received::Part => None,
            Received::End => return Ok(()),
        };
        // Acknowledged before delivery, so that the peer does not take a replica with a full queue
        // for a dead one, unless that lasts.
        due.set_once(every);
        if due.is_due() {
            connection.send(shared, Kind::Ack, &()).await?;
            due.clear();
        }
        if let Some(frame) = frame {
            deliver_batch(shared, connection, frame, from, me).await?;
        }
    }
}

/// Validates and delivers `first` and all messages that have arrived with it, in one batch per
/// group.
async fn deliver_batch(
    shared: &Shared,
    connection: &mut Connection,
    first: Frame,
    from: NodeId,
    me: NodeId,
) -> Result<(), Error> {
    let (mut group, mut read_only, message) = open(first, from, me)?;
    let mut messages = vec![message];
    while messages.len() < shared.knobs.batch_len_max
        && let Some(frame) = connection.reader.ready()?
    {
        let (next, is_read_only, message) = open(frame, from, me)?;
        if next != group {
            let batch = std::mem::take(&mut messages);
            deliver(shared, from, group, batch, read_only).await?;
            group = next;
        }
        read_only = is_read_only;
        messages.push(message);
    }
    deliver(shared, from, group, messages, read_only).await
}

async fn deliver(
    shared: &Shared,
    from: NodeId,
    group: GroupId,
    messages: Vec<Message>,
    read_only: bool,
) -> Result<(), Error> {
    assert!(
        (1..=shared.knobs.batch_len_max.max(1)).contains(&messages.len()),
        "a batch of Raft messages is neither empty nor oversized"
    );
    let batch = Inbound::Raft {
        from,
        group,
        messages,
        read_only,
    };
    serve::deliver(shared, batch).await
}

/// Decodes and validates a message. Returns its group, whether the sender is read-only, and the
/// message.
fn open(frame: Frame, from: NodeId, me: NodeId) -> Result<(GroupId, bool, Message), Error> {
    let wire: RaftMessage = frame.open(Kind::Raft, "a Raft message")?;
    let (group, read_only) = (GroupId(wire.group), wire.read_only);
    Ok((group, read_only, wire.open(from, me)?))
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Error::Frame(error.into())
    }
}

#[test]
fn a_flood_from_one_host_delays_no_other() {
    let (pacer, now) = (Pacer::default(), Instant::default());
    let charge = |host| pacer.charge(host, now, Duration::from_secs(1));
    let delays: Vec<Duration> = std::iter::from_fn(|| charge("bad")).collect();
    assert_eq!((delays.len(), delays[50]), (101, Duration::ZERO));
    assert_eq!(charge("good"), Some(Duration::ZERO));
}
