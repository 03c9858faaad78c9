//! Outgoing connections: connect, handshake and pauses between attempts. Also sends probes and
//! joins, which need no handshake.

use super::address_book::Greeting;
use super::security::is_refusal;
use super::{Addresses, Identity, PeerAddress, Shared};
use crate::wire::frame;
use crate::wire::frame::{FrameReader, FrameWriter, Kind};
use crate::wire::request::error_from_json;
use crate::wire::{
    Hello, Join, JoinAnswer, Joined, Probe, ProbeAnswer, Purpose, Reason, Reject, Welcome,
};
use base::error::{Code, Error as ClientError};
use base::feature_level::Release;
use base::types::NodeId;
use identity::{JoinToken, Rejection};
use rand_chacha::ChaCha8Rng;
use rt::clock::Elapsed;
use rt::net::Stream;
use rt::{Backoff, Clock, Instant};
use std::sync::atomic::Ordering;
use tls::Expected;
use tokio::io::{ReadHalf, WriteHalf};

/// Longest frame accepted before the handshake is done, bytes.
pub(super) const HANDSHAKE_LEN_MAX: usize = 256 << 10;

/// The reason why a connection to a peer failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The stream or a frame on it failed.
    #[error(transparent)]
    Frame(#[from] frame::Error),
    #[error("cannot connect: {0}")]
    Timeout(#[from] Elapsed),
    /// The peer refused the connection.
    #[error("refused by the peer: {}", .0.text)]
    Rejected(Reject),
    /// Another node is at the address.
    #[error("{0}")]
    WrongPeer(String),
    #[error("the peer closed the connection")]
    Closed,
    #[error("this node belongs to no cluster yet")]
    NotReady,
    #[error("TLS handshake failed: {0}")]
    Tls(#[from] tls::Error),
}

impl Error {
    /// True if an operator must act: the peer refuses this node, or another node is at its address.
    pub(super) fn is_refusal(&self) -> bool {
        match self {
            // Not worth reporting: a later attempt succeeds when the peer is ready.
            Error::Rejected(reject) => reject.reason() != Reason::NotReady,
            Error::WrongPeer(_) => true,
            Error::Frame(error) => !error.is_connection_lost(),
            Error::Tls(error) => is_refusal(error),
            Error::Timeout(_) | Error::Closed | Error::NotReady => false,
        }
    }

    /// True if the peer may have lost its certificate with its disk: it has ended the TLS
    /// handshake, or has the certificate of another CA.
    pub(super) fn may_be_lost_identity(&self) -> bool {
        use tls::Error::{Failed, Rejected};
        matches!(self, Error::Tls(Failed(_) | Rejected(Rejection::UnknownCa)))
    }

    /// True if no other address of the peer would help.
    fn is_final(&self) -> bool {
        match self {
            Error::Rejected(reject) => matches!(
                reject.reason(),
                Reason::UnknownMember | Reason::Removed | Reason::WrongIncarnation
            ),
            Error::NotReady => true,
            Error::Tls(_)
            | Error::WrongPeer(_)
            | Error::Frame(_)
            | Error::Timeout(_)
            | Error::Closed => false,
        }
    }
}

/// An open connection that sends and receives frames.
pub(super) struct Connection {
    pub(super) reader: FrameReader<ReadHalf<Stream>>,
    pub(super) writer: FrameWriter<WriteHalf<Stream>>,
}

impl Connection {
    /// Wraps `stream`. Only short frames are accepted until [`FrameReader::set_max`].
    pub(super) fn over(stream: Stream, shared: &Shared) -> Connection {
        let (read, write) = tokio::io::split(stream);
        Connection {
            reader: FrameReader::new(read, HANDSHAKE_LEN_MAX),
            writer: FrameWriter::new(write, shared.knobs.frame_bytes_max),
        }
    }

    /// Sends one message.
    pub(super) async fn send<M: prost::Message>(
        &mut self,
        shared: &Shared,
        kind: Kind,
        message: &M,
    ) -> Result<(), frame::Error> {
        self.writer.push(kind, message)?;
        self.writer.flush(|| shared.idle()).await
    }

    /// Receives the next frame. The end of the stream is an error.
    async fn recv(&mut self) -> Result<frame::Frame, Error> {
        self.reader.next().await?.ok_or(Error::Closed)
    }
}

/// Connects to the peer `id` for `purpose` and performs the handshake. Tries all known addresses.
pub(super) async fn dial(
    shared: &Shared,
    id: NodeId,
    address: &PeerAddress,
    purpose: Purpose,
) -> Result<Connection, Error> {
    let mut failed = None;
    for at in shared.address_book.candidates(id, address) {
        match dial_address(shared, id, &at, address, purpose).await {
            Ok((connection, greeting)) => {
                let is_lasting = purpose == Purpose::Raft;
                // The peer advertises another address. Use and remember that one if it works.
                let named = greeting.addresses.peer.clone();
                if is_lasting
                    && !named.is_empty()
                    && named != at
                    && let Ok((better, greeting)) =
                        dial_address(shared, id, &named, address, purpose).await
                {
                    shared.address_book.record(id, &named, greeting);
                    return Ok(better);
                }
                shared.address_book.record(id, &at, greeting);
                return Ok(connection);
            }
            Err(error) if error.is_final() => return Err(error),
            // An error that needs an operator takes precedence over an unreachable address.
            Err(error) => match &failed {
                Some(_) if !error.is_refusal() => {}
                _ => failed = Some(error),
            },
        }
    }
    Err(failed.unwrap_or(Error::Closed))
}

/// One attempt at one address. Returns what the peer says about itself.
async fn dial_address(
    shared: &Shared,
    id: NodeId,
    at: &str,
    address: &PeerAddress,
    purpose: Purpose,
) -> Result<(Connection, Greeting), Error> {
    let limit = shared.knobs.connect_timeout;
    let work = handshake(shared, id, at, address, purpose);
    shared.env.clock.timeout(limit, work).await?
}

async fn handshake(
    shared: &Shared,
    id: NodeId,
    at: &str,
    address: &PeerAddress,
    purpose: Purpose,
) -> Result<(Connection, Greeting), Error> {
    let me = shared.policy.identity().ok_or(Error::NotReady)?;
    let worker = shared.policy.worker_of(id);
    let expected = worker.map_or(Expected::Manager(id), Expected::Worker);
    let mut connection = connect(shared, at, expected).await?;
    let hello = hello(shared, me, id, purpose);
    connection.send(shared, Kind::Hello, &hello).await?;
    let frame = connection.recv().await?;
    if frame.kind == Kind::Reject {
        return Err(Error::Rejected(frame.open(Kind::Reject, "a refusal")?));
    }
    let welcome: Welcome = frame.open(Kind::Welcome, "a welcome")?;
    check_welcome(id, at, address, &welcome)?;
    connection.reader.set_max(shared.knobs.frame_bytes_max);
    let greeting = Greeting {
        addresses: Addresses {
            peer: welcome.peer,
            http: welcome.http,
            etcd: welcome.etcd,
        },
        release: Release {
            version: welcome.version,
            level_max: welcome.level_max,
        },
    };
    Ok((connection, greeting))
}

fn hello(shared: &Shared, me: Identity, id: NodeId, purpose: Purpose) -> Hello {
    Hello {
        cluster_id: me.cluster_id.0,
        from: me.id.0,
        incarnation: me.incarnation.0,
        to: id.0,
        purpose: purpose.into(),
        name: me.name,
        peer: shared.advertise.peer.clone(),
        has_moved: shared.has_moved.load(Ordering::Relaxed),
    }
}

/// Tells the node at the addresses of the member `id`, which this node cannot verify, that this
/// cluster takes it for that member. A node that has lost its disk learns in no other way whom to
/// ask. This needs no TLS: the answer to any probe contains the same data.
pub(super) async fn announce(shared: &Shared, id: NodeId, address: &PeerAddress) {
    let Some(me) = shared.policy.identity() else {
        return;
    };
    let request = Probe {
        caller: Some(hello(shared, me, id, Purpose::Raft)),
    };
    for at in shared.address_book.candidates(id, address) {
        // It is repeated after the next failed handshake.
        drop(probe(shared, &at, &request).await);
    }
}

/// Checks that the peer has the expected id and incarnation.
fn check_welcome(
    id: NodeId,
    at: &str,
    address: &PeerAddress,
    welcome: &Welcome,
) -> Result<(), Error> {
    let name = &address.name;
    if welcome.id != id.0 {
        let found = welcome.id;
        return Err(Error::WrongPeer(format!(
            "found node {found} at {at} instead of node {id} ({name}): correct the address"
        )));
    }
    let expected = address.incarnation;
    if expected.0 != 0 && expected != welcome.incarnation() {
        let shown = welcome.incarnation();
        return Err(Error::WrongPeer(format!(
            "node {id} ({name}) at {at} has incarnation {shown}, expected {expected}: its data directory was lost, copied or restored"
        )));
    }
    Ok(())
}

/// Connects with TLS if this node can, and verifies the other side. While a cluster moves to TLS,
/// some nodes have no certificate yet: then without.
async fn connect(shared: &Shared, address: &str, to: Expected) -> Result<Connection, Error> {
    let security = &shared.security;
    if security.can_verify(to) {
        let stream = open(shared, address).await?;
        match security.tls.connect(stream, to).await {
            Ok((stream, _)) => return Ok(Connection::over(stream, shared)),
            Err(error) if security.allows_plaintext(to) && !is_refusal(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Connection::over(open(shared, address).await?, shared))
}

async fn open(shared: &Shared, address: &str) -> Result<Stream, Error> {
    let stream = shared.env.net.connect(address).await;
    stream.map_err(|error| Error::Frame(error.into()))
}

/// Requests the identity of the node at `address`.
pub(super) async fn probe(
    shared: &Shared,
    address: &str,
    request: &Probe,
) -> Result<ProbeAnswer, ClientError> {
    let work = async {
        let mut link = Connection::over(open(shared, address).await?, shared);
        link.send(shared, Kind::Probe, request).await?;
        let frame = link.recv().await?;
        Ok::<ProbeAnswer, Error>(frame.open(Kind::ProbeAnswer, "a probe response")?)
    };
    let limit = shared.knobs.connect_timeout;
    let answer = shared.env.clock.timeout(limit, work).await;
    answer.map_err(Error::from).flatten().map_err(|error| {
        ClientError::new(
            Code::NoLeader,
            format!("no response from {address}: {error}"),
        )
    })
}

/// Asks the node at `address` to add this node to the cluster.
pub(super) async fn join(
    shared: &Shared,
    address: &str,
    join: Join,
    deadline: Instant,
) -> Result<Joined, ClientError> {
    let clock = &shared.env.clock;
    // The token is shown only to a manager of the cluster that it names.
    let token = join.token.parse::<JoinToken>().ok();
    let authority = token.and_then(|token| token.authority());
    let to = authority.map_or(Expected::AnyManager, Expected::Ca);
    let connected = clock.timeout(shared.knobs.connect_timeout, connect(shared, address, to));
    let connected = connected.await.map_err(Error::from).flatten();
    let mut connection = connected.map_err(|error| {
        ClientError::new(Code::NoLeader, format!("cannot reach {address}: {error}"))
    })?;
    let work = async {
        connection.send(shared, Kind::Join, &join).await?;
        let frame = connection.recv().await?;
        if frame.kind == Kind::Reject {
            return Err(Error::Rejected(frame.open(Kind::Reject, "a refusal")?));
        }
        Ok::<JoinAnswer, Error>(frame.open(Kind::JoinAnswer, "a join response")?)
    };
    let answer = clock.timeout(deadline.since(clock.now()), work).await;
    let answer = answer.map_err(Error::from).flatten();
    if let Err(Error::Rejected(reject)) = &answer {
        return Err(ClientError::new(Code::Forbidden, reject.text.clone()));
    }
    let answer = answer.map_err(|error| {
        let message = format!("no response from {address} to the join request: {error}");
        ClientError::new(Code::Timeout, message).with_unknown_outcome()
    })?;
    answer.joined.ok_or_else(|| error_from_json(&answer.error))
}

/// Pauses between attempts to reach a peer.
pub(super) struct Pauses {
    clock: Clock,
    rng: ChaCha8Rng,
    backoff: Backoff,
}

impl Pauses {
    /// `name` is the name of the random stream for the jitter.
    pub(super) fn new(shared: &Shared, name: &str) -> Self {
        let knobs = &shared.knobs;
        Pauses {
            clock: shared.env.clock.clone(),
            rng: shared.env.rngs.stream(name),
            backoff: Backoff::new(knobs.reconnect_min, knobs.reconnect_max),
        }
    }

    /// Starts again with the shortest pause, after a success.
    pub(super) fn reset(&mut self) {
        self.backoff.reset();
    }

    pub(super) async fn wait(&mut self) {
        let pause = self.backoff.next(&mut self.rng);
        self.clock.sleep(pause).await;
    }
}
