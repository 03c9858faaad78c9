//! Bugs in the protocol between managers: a proxy between a node and its network reads the frames,
//! changes some, and adds others.
//!
//! The result is what a node with the bug would send or accept: an acknowledgement before the disk
//! has the entries, a second vote, a
//! frame with a changed byte. Everything else passes unchanged, and all of it travels over the
//! simulated network.

use super::data_dir::flipped;
use crate::env::task::spawn;
use bytes::{Bytes, BytesMut};
use control::forwarded::{PeerRequest, PeerResponse};
use replica::message::RaftMessage;
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use transport::wire::frame;
use transport::wire::frame::Kind;
use transport::wire::request::{Forward, ForwardReply, WireAnswer};
use transport::wire::{Hello, Purpose, Welcome};
use worker_protocol::{Call, Reply};

/// Buffer of a proxy in each direction, in bytes.
const PIPE_BYTES: usize = 64 << 10;
/// Longest frame, in bytes: practically unlimited.
const FRAME_BYTES_MAX: usize = 256 << 20;
/// Raft's message type of an append.
const APPEND: i32 = 3;
/// Raft's message type of the response to an append.
const APPEND_RESPONSE: i32 = 4;
/// Raft's message type of a vote request.
const REQUEST_VOTE: i32 = 5;
/// Raft's message type of the response to a vote request.
const REQUEST_VOTE_RESPONSE: i32 = 6;
/// Raft's message type of a snapshot offer.
const SNAPSHOT: i32 = 7;
/// One append in this many is changed.
const CORRUPTED_ONE_IN: u64 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerProtocolBug {
    /// A follower acknowledges entries on arrival.
    EarlyAck,
    /// A voter also grants its vote to a second candidate of the term.
    TwoVotes,
    /// A byte of a received entry is changed, with a valid checksum of the frame.
    ChangedEntry,
    /// A voter grants each vote request immediately, and writes its vote later.
    EarlyVote,
    /// A snapshot is confirmed when it is offered, and fetched later.
    EarlySnapshot,
    /// A node has another incarnation each time it reconnects.
    NewIncarnation,
    /// Managers neither forward requests of workers nor tell the leader when they heard from them.
    NoForwarding,
    /// A manager claims to read one feature level more than it does.
    ClaimedLevel,
}

/// Maximum number of frames that wait to be added to a connection; further ones are dropped.
const ADDED_LEN_MAX: usize = 1_024;

/// Adds frames to a connection.
type Added = mpsc::Sender<Bytes>;

/// State shared by the proxies of a node, across restarts.
#[derive(Default)]
pub(super) struct PeerProxyState {
    /// Open consensus connections, by the peer's id.
    outgoing: BTreeMap<u64, Added>,
    /// The first frame that this node sent to each peer, by the peer's id.
    first_hellos: BTreeMap<u64, Hello>,
    /// Last term and last index of a candidate's log, by term and candidate.
    candidates: BTreeMap<(u64, u64), (u64, u64)>,
    /// Last term and last index of the log that got this node's vote, by term.
    votes: BTreeMap<u64, (u64, u64)>,
    /// Number of received appends with entries.
    appends: u64,
}

/// A node's network with a proxy for peer connections.
pub(super) struct PeerProxy {
    inner: Net,
    bug: PeerProtocolBug,
    known: Arc<Mutex<PeerProxyState>>,
}

impl PeerProxy {
    /// Wraps `inner`.
    pub(super) fn new(inner: Net, bug: PeerProtocolBug, known: Arc<Mutex<PeerProxyState>>) -> Self {
        PeerProxy { inner, bug, known }
    }

    /// The proxy for one connection.
    fn proxy_connection(&self) -> PeerProxyConnection {
        PeerProxyConnection {
            bug: self.bug,
            known: Arc::clone(&self.known),
        }
    }
}

impl NetDriver for PeerProxy {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (inner, connection, address) = (
            self.inner.clone(),
            self.proxy_connection(),
            address.to_owned(),
        );
        Box::pin(async move {
            let listener = inner.listen(&address).await?;
            if !is_peers(&address) {
                return Ok(listener);
            }
            Ok(Box::new(PeerProxyListener {
                listener,
                connection,
            }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (inner, connection, address) = (
            self.inner.clone(),
            self.proxy_connection(),
            address.to_owned(),
        );
        Box::pin(async move {
            let stream = inner.connect(&address).await?;
            if !is_peers(&address) {
                return Ok(stream);
            }
            Ok(proxied(stream, connection, Side::Caller))
        })
    }
}

/// Whether the address is for peers: only their connections carry frames.
fn is_peers(address: &str) -> bool {
    address.ends_with(":8101")
}

/// A listener with a proxy on each connection.
struct PeerProxyListener {
    listener: Box<dyn Listener>,
    /// Copied for each connection.
    connection: PeerProxyConnection,
}

impl Listener for PeerProxyListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        let connection = self.connection.clone();
        let accepted = self.listener.accept();
        Box::pin(async move {
            let (stream, from) = accepted.await?;
            Ok((proxied(stream, connection, Side::Called), from))
        })
    }

    fn local_address(&self) -> String {
        self.listener.local_address()
    }
}

/// The side that opened the connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Caller,
    Called,
}

/// Puts a proxy on `stream`. It ends when either end does, and with the node.
fn proxied(stream: Stream, connection: PeerProxyConnection, side: Side) -> Stream {
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    drop(spawn(async move {
        // If one end closes or fails, the proxy closes the other, as the tasks of a node expect.
        drop(pass(far, stream, connection, side).await);
    }));
    Box::new(near)
}

/// Forwards frames in both directions until one side ends.
async fn pass(
    node: DuplexStream,
    wire: Stream,
    mut connection: PeerProxyConnection,
    side: Side,
) -> io::Result<()> {
    let (mut from_node, mut to_node) = tokio::io::split(node);
    let (mut from_wire, mut to_wire) = tokio::io::split(wire);
    let (mut sent, mut came) = (BytesMut::new(), BytesMut::new());
    let (add, mut added) = mpsc::channel::<Bytes>(ADDED_LEN_MAX);
    loop {
        tokio::select! {
            // Added frames first: a node with the bug would have sent them before anything else.
            biased;
            Some(frame) = added.recv() => to_wire.write_all(&frame).await?,
            count = from_node.read_buf(&mut sent) => {
                if count? == 0 { return Ok(()) }
                while let Some(bytes) = take_frame(&mut sent) {
                    let bytes = if side == Side::Caller { connection.on_sent(bytes, &add) } else { bytes };
                    to_wire.write_all(&bytes).await?;
                }
            }
            count = from_wire.read_buf(&mut came) => {
                if count? == 0 { return Ok(()) }
                while let Some(bytes) = take_frame(&mut came) {
                    let bytes = match side {
                        Side::Called => connection.on_received(bytes),
                        Side::Caller => connection.on_response(bytes),
                    };
                    to_node.write_all(&bytes).await?;
                }
            }
        }
        to_wire.flush().await?;
    }
}

/// Takes the bytes of one whole frame.
fn take_frame(from: &mut BytesMut) -> Option<Bytes> {
    let length = from.get(..4)?.try_into().ok().map(u32::from_le_bytes)?;
    let length = usize::try_from(length).ok()? + 8;
    (from.len() >= length).then(|| from.split_to(length).freeze())
}

/// The message in a frame, if it is of `kind`.
fn open<M: prost::Message + Default>(bytes: &Bytes, kind: Kind) -> Option<M> {
    let mut copy = BytesMut::from(&bytes[..]);
    frame::decode(&mut copy, FRAME_BYTES_MAX)
        .ok()??
        .open(kind, "a message")
        .ok()
}

/// Encodes a message as a frame.
fn close<M: prost::Message>(kind: Kind, message: &M) -> Bytes {
    let mut bytes = BytesMut::new();
    frame::encode(&mut bytes, kind, message, FRAME_BYTES_MAX).expect("a short message");
    bytes.freeze()
}

/// Whether a frame forwards a request of a worker.
fn is_of_a_worker(bytes: &Bytes) -> bool {
    let forward = open::<Forward>(bytes, Kind::Forward).filter(|forward| forward.group == 0);
    let request = forward.and_then(|forward| PeerRequest::decode(forward.request).ok());
    matches!(request, Some(PeerRequest::Dispatch(call)) if !matches!(*call, Call::LastSeen { .. }))
}

/// The proxy of one connection.
#[derive(Clone)]
struct PeerProxyConnection {
    bug: PeerProtocolBug,
    /// State shared by the proxies of this node.
    known: Arc<Mutex<PeerProxyState>>,
}

impl PeerProxyConnection {
    fn known(&self) -> MutexGuard<'_, PeerProxyState> {
        self.known
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Processes a frame that the node sends on a connection that it opened; returns what to send
    /// instead.
    fn on_sent(&mut self, bytes: Bytes, add: &Added) -> Bytes {
        if let Some(mut hello) = open::<Hello>(&bytes, Kind::Hello) {
            let is_again = self.known().first_hellos.contains_key(&hello.to);
            self.on_connected(hello.clone(), add);
            if is_again && self.bug == PeerProtocolBug::NewIncarnation {
                hello.incarnation ^= 1;
                return close(Kind::Hello, &hello);
            }
            return bytes;
        }
        if self.bug == PeerProtocolBug::NoForwarding && is_of_a_worker(&bytes) {
            return Bytes::new();
        }
        let Some(message) = open::<RaftMessage>(&bytes, Kind::Raft) else {
            return bytes;
        };
        match self.bug {
            PeerProtocolBug::TwoVotes => self.handle_vote(message).unwrap_or(bytes),
            _ => bytes,
        }
    }

    /// Processes a message about votes; returns the grant that replaces a refusal.
    fn handle_vote(&self, mut message: RaftMessage) -> Option<Bytes> {
        let mut known = self.known();
        if message.kind == REQUEST_VOTE {
            // A candidate votes for itself.
            known
                .votes
                .insert(message.term, (message.log_term, message.index));
        }
        if message.kind != REQUEST_VOTE_RESPONSE {
            return None;
        }
        let theirs = known.candidates.get(&(message.term, message.to)).copied()?;
        if !message.reject {
            known.votes.insert(message.term, theirs);
            return None;
        }
        let granted = known.votes.get(&message.term)?;
        if theirs < *granted {
            return None;
        }
        message.reject = false;
        Some(close(Kind::Raft, &message))
    }

    /// The node has opened a connection.
    fn on_connected(&mut self, hello: Hello, add: &Added) {
        if hello.purpose != Purpose::Raft as i32 {
            return;
        }
        let mut known = self.known();
        known.outgoing.insert(hello.to, add.clone());
        known.first_hellos.entry(hello.to).or_insert(hello);
    }

    /// Processes a frame on a connection that a peer opened; returns what the node receives
    /// instead.
    fn on_received(&self, bytes: Bytes) -> Bytes {
        let Some(message) = open::<RaftMessage>(&bytes, Kind::Raft) else {
            return bytes;
        };
        match self.bug {
            PeerProtocolBug::EarlyAck if message.kind == APPEND => {
                self.acknowledge_early(&message, message.entries.last().map(|last| last.index));
            }
            PeerProtocolBug::EarlySnapshot if message.kind == SNAPSHOT => {
                let offered = message.snapshot.as_ref();
                self.acknowledge_early(&message, offered.map(|offered| offered.index));
            }
            PeerProtocolBug::EarlyVote if message.kind == REQUEST_VOTE => self.vote_early(&message),
            PeerProtocolBug::ChangedEntry => return self.corrupt_entry(message).unwrap_or(bytes),
            PeerProtocolBug::TwoVotes if message.kind == REQUEST_VOTE => {
                let complete = (message.log_term, message.index);
                self.known()
                    .candidates
                    .insert((message.term, message.from), complete);
            }
            _ => {}
        }
        bytes
    }

    /// Processes a response on a connection that the node opened; returns what the node receives
    /// instead.
    fn on_response(&self, bytes: Bytes) -> Bytes {
        if self.bug == PeerProtocolBug::ClaimedLevel
            && let Some(mut welcome) = open::<Welcome>(&bytes, Kind::Welcome)
        {
            welcome.level_max = base::feature_level::MAX;
            return close(Kind::Welcome, &welcome);
        }
        let heard = (self.bug == PeerProtocolBug::NoForwarding)
            .then(|| open::<ForwardReply>(&bytes, Kind::ForwardReply))
            .flatten();
        let Some(mut reply) = heard else {
            return bytes;
        };
        let Some(WireAnswer::Response(response)) = &mut reply.answer else {
            return bytes;
        };
        match PeerResponse::decode(response.clone()) {
            Ok(PeerResponse::Dispatch(Reply::LastSeen { .. })) => {
                let nobody = Reply::LastSeen { ago_ms: Vec::new() };
                *response = PeerResponse::Dispatch(nobody).encode();
                close(Kind::ForwardReply, &reply)
            }
            _ => bytes,
        }
    }

    /// Changes a byte of the last entry in some appends.
    fn corrupt_entry(&self, mut message: RaftMessage) -> Option<Bytes> {
        let last = message
            .entries
            .last_mut()
            .filter(|_| message.kind == APPEND)?;
        if last.kind != 0 || last.data.is_empty() {
            return None;
        }
        let mut known = self.known();
        known.appends += 1;
        if !known.appends.is_multiple_of(CORRUPTED_ONE_IN) {
            return None;
        }
        (last.data, _) = flipped(&last.data)?;
        Some(close(Kind::Raft, &message))
    }

    /// Acknowledges all entries up to `last`, which `append` contains, immediately.
    fn acknowledge_early(&self, append: &RaftMessage, last: Option<u64>) {
        let Some(last) = last else { return };
        let answer = RaftMessage {
            group: append.group,
            kind: APPEND_RESPONSE,
            from: append.to,
            to: append.from,
            term: append.term,
            index: last,
            ..RaftMessage::default()
        };
        let known = self.known();
        if let Some(outgoing) = known.outgoing.get(&append.from) {
            // A closed connection drops it; the node's own response follows in any case.
            outgoing.try_send(close(Kind::Raft, &answer)).ok();
        }
    }

    /// Grants a vote immediately.
    fn vote_early(&self, asked: &RaftMessage) {
        let answer = RaftMessage {
            group: asked.group,
            kind: REQUEST_VOTE_RESPONSE,
            from: asked.to,
            to: asked.from,
            term: asked.term,
            ..RaftMessage::default()
        };
        if let Some(outgoing) = self.known().outgoing.get(&asked.from) {
            outgoing.try_send(close(Kind::Raft, &answer)).ok();
        }
    }
}
