//! The peer network: connections between managers over the byte streams of the runtime interface.
//!
//! Each peer has one connection for Raft messages, one for forwarded requests, and one for each
//! snapshot that is fetched. Each carries data in one direction (apart from responses and
//! acknowledgements), so that a slow snapshot or a full request queue never delays a heartbeat. A
//! new connection replaces the previous one with the same peer and purpose, which must be dead even
//! if this node has not noticed.
//!
//! Reading order: [`wire`], the messages; [`peer_policy`], which peers may connect; `dial`, the
//! calling side of the handshake; [`security`], TLS; `peer`, outgoing Raft messages;
//! `address_book`, peers whose address has changed; `rpc`, outgoing requests; `accept` and `serve`,
//! everything incoming; `snapshot`, both ends of a transfer; `report`, reports to the replica.
//!
//! Invariants:
//! - [`Transport::send`] never waits. Messages that do not fit into a queue are dropped, and the
//!   replica receives [`Inbound::Unreachable`].
//! - The queue of the replica is bounded. When it is full, connections with new data wait, and TCP
//!   makes their peers wait.
//! - A forwarded request is sent at most once. Its error has `outcome_unknown` unless the request
//!   certainly never left this node.
//! - Every wait has a timeout, and everything ends with the node's [`TaskGroup`].
//!
//! Caveats: raft-rs gets no report of a dropped `MsgSnapshot` (its sender has
//! `Knobs::snapshot_timeout`). A dead peer is noticed only while something waits for its
//! acknowledgement.
//!
//! Connections use TLS as soon as both nodes have certificates. If auth is `required`, a member
//! must prove with its certificate that it is the node that it names ([`security`]). Only probes
//! need no proof, because a starting node has none: their answers contain no secrets.

mod accept;
mod address_book;
mod dial;
mod peer;
pub mod peer_policy;
mod report;
mod rpc;
pub mod security;
mod serve;
mod snapshot;
#[cfg(test)]
mod testnet;
#[cfg(test)]
mod tests;
pub mod wire;

pub use address_book::Addresses;
pub use peer_policy::{Identity, PeerPolicy};
pub use security::{Issuer, Security};
pub use snapshot::{FetchError, ReadChunk, SnapshotSource};

use crate::wire::{Hello, Join, Joined, Probe, ProbeAnswer, Purpose, Reject, SnapshotRequest};
use base::error::Error;
use base::feature_level::Release;
use base::knobs::Knobs;
use base::sync::lock;
use base::types::{CONTROL_GROUP, GroupId, Incarnation, NODE_GROUP, NodeId};
use bytes::Bytes;
use raft::eraftpb::Message;
use replica::message::SnapshotFile;
use rt::clock::Sleep;
use rt::net::{BoxFuture, Listener};
use rt::{Env, Event, Instant, TaskGroup};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// An event for the replica.
pub enum Inbound {
    /// Validated Raft messages of one group from one peer, in the order in which they were sent.
    Raft {
        from: NodeId,
        group: GroupId,
        /// At least one message. Each must pass [`replica::message::admit`] before `step`.
        messages: Vec<Message>,
        /// True if the sender refuses writes because its disk is nearly full, as of the last
        /// message.
        read_only: bool,
    },
    /// Messages to this peer were lost, or may have been. Several reports for one peer are merged.
    Unreachable { peer: NodeId },
    /// A peer refuses connections of this node. Repeated with each attempt.
    Rejected { by: NodeId, reject: Reject },
    /// A peer forwards a request. If `reply` is dropped, the peer gets an error with unknown
    /// outcome.
    Forward {
        from: NodeId,
        group: GroupId,
        request: Bytes,
        /// The peer waits no longer than this.
        deadline: Instant,
        reply: oneshot::Sender<Result<Bytes, Error>>,
    },
    /// A peer requests a snapshot file.
    Snapshot {
        from: NodeId,
        /// The snapshot, and the position to start from.
        request: SnapshotRequest,
        /// The open file, or an error.
        reply: oneshot::Sender<Result<SnapshotSource, Error>>,
    },
    /// A starting node requests the identity of this one.
    Probe {
        /// The response; dropping it closes the connection.
        reply: oneshot::Sender<ProbeAnswer>,
    },
    /// A node wants to join the cluster.
    Join {
        join: Join,
        reply: oneshot::Sender<Result<Joined, Error>>,
    },
}

/// The addresses of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The name, for people.
    pub name: String,
    /// The recorded peer address, `host:port`.
    pub peer: String,
    /// The peer address in this node's configuration; empty for none.
    pub listed: String,
    /// Incarnation of the data directory; zero accepts any.
    pub incarnation: Incarnation,
}

/// Arguments of [`Transport::start`].
pub struct Setup {
    pub env: Env,
    pub knobs: Knobs,
    pub tasks: TaskGroup,
    /// Listener for peer connections.
    pub listener: Box<dyn Listener>,
    /// Decides which peers may connect.
    pub policy: Arc<PeerPolicy>,
    pub security: Security,
    /// The queue of the replica.
    pub inbound: mpsc::Sender<Inbound>,
    /// The addresses at which others reach this node.
    pub advertise: Addresses,
}

/// The peer connections of a node. Clones share them.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<Shared>,
}

/// State shared by all tasks of the transport.
struct Shared {
    env: Env,
    knobs: Knobs,
    tasks: TaskGroup,
    /// Decides which peers may connect.
    policy: Arc<PeerPolicy>,
    security: Security,
    /// The queue of the replica.
    inbound: mpsc::Sender<Inbound>,
    /// The addresses at which others reach this node.
    advertise: Addresses,
    /// See [`Transport::announce_address`].
    has_moved: AtomicBool,
    /// Current addresses of the peers.
    address_book: address_book::AddressBook,
    /// True while this node refuses writes because its disk is nearly full; sent with every Raft
    /// message.
    read_only: AtomicBool,
    /// Pending reports to the replica.
    reports: report::Reports,
    /// Limits the number of logged refusals.
    log_throttle: report::LogThrottle,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Tokens that end incoming connections, by caller and purpose.
    incoming: Mutex<BTreeMap<(NodeId, Purpose), CancellationToken>>,
}

/// A peer and the queues of its tasks.
struct Peer {
    address: PeerAddress,
    /// Raft messages of the control group to the peer, and heartbeats of the node.
    control_messages: mpsc::Sender<(GroupId, Message)>,
    /// Raft messages of all other groups.
    messages: mpsc::Sender<(GroupId, Message)>,
    /// Requests to the peer.
    requests: mpsc::Sender<rpc::PendingRequest>,
    /// Ends the tasks of the peer.
    stop: CancellationToken,
}

impl Shared {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        lock(&self.peers)
    }

    fn incoming(&self) -> MutexGuard<'_, BTreeMap<(NodeId, Purpose), CancellationToken>> {
        lock(&self.incoming)
    }

    /// Resolves when a stream without progress must be closed.
    fn idle(&self) -> Sleep {
        self.env.clock.sleep(self.knobs.peer_idle_timeout)
    }

    /// Logs that `what` was refused, for the peer `whom`. The same refusal is not repeated within
    /// `Knobs::peer_idle_timeout`, even if it comes from another port.
    fn log_refusal(&self, whom: &str, what: &str) {
        self.log_once(whom, what, |detail| Event::Refused { detail });
    }

    /// The same for a Raft message that came from the address `sender`, or from this node.
    fn log_invalid(&self, sender: Option<String>, whom: &str, what: &str) {
        self.log_once(whom, what, |detail| Event::InvalidMessage {
            sender,
            detail,
        });
    }

    fn log_once(&self, whom: &str, what: &str, event: impl FnOnce(String) -> Event) {
        let now = self.env.clock.now();
        let span = self.knobs.peer_idle_timeout;
        if self.log_throttle.allow(what, now, span) {
            self.env.journal.record(event(format!("{whom}: {what}")));
        }
    }

    /// Ends a connection with forwarded requests when their responses are due.
    fn end_after_responses(&self, end: CancellationToken) {
        let due = self.env.clock.sleep(self.knobs.request_timeout);
        self.tasks.spawn(async move {
            due.await;
            end.cancel();
        });
    }

    /// Spawns `work`, which ends with `stop` or with the node.
    fn spawn(&self, stop: &CancellationToken, work: impl Future<Output = ()> + Send + 'static) {
        let stop = stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                biased; // A removed peer gets nothing more, even if something is ready.
                () = stop.cancelled() => {}
                () = work => {}
            }
        });
    }
}

impl Transport {
    /// Starts to listen. No outgoing connections are opened before [`Transport::set_peers`].
    pub fn start(setup: Setup) -> Transport {
        let shared = Arc::new(Shared {
            env: setup.env,
            knobs: setup.knobs,
            tasks: setup.tasks,
            policy: setup.policy,
            security: setup.security,
            inbound: setup.inbound,
            advertise: setup.advertise,
            has_moved: AtomicBool::new(false),
            address_book: address_book::AddressBook::default(),
            read_only: AtomicBool::new(false),
            reports: report::Reports::default(),
            log_throttle: report::LogThrottle::default(),
            peers: Mutex::default(),
            incoming: Mutex::default(),
        });
        let tasks = shared.tasks.clone();
        tasks.spawn(accept::run(Arc::clone(&shared), setup.listener));
        tasks.spawn(report::run(Arc::clone(&shared)));
        Transport { shared }
    }

    /// Replaces the list of peers (without this node). Reconnects to peers whose address or
    /// incarnation changed, and leaves the connections to the others open.
    ///
    /// Ends the connections to and from all other nodes, which are former members. Requests that
    /// they have forwarded are still answered: one of them may be the request to remove that
    /// member.
    pub fn set_peers(&self, book: BTreeMap<NodeId, PeerAddress>) {
        let mut peers = self.shared.peers();
        peers.retain(|id, peer| {
            let stays = book.get(id) == Some(&peer.address);
            if !stays {
                peer.stop.cancel();
            }
            stays
        });
        self.shared.incoming().retain(|(from, purpose), end| {
            let stays = book.contains_key(from);
            match purpose {
                _ if stays => {}
                Purpose::Rpc => self.shared.end_after_responses(end.clone()),
                Purpose::Raft | Purpose::Snapshot => end.cancel(),
            }
            stays
        });
        for (id, address) in book {
            peers
                .entry(id)
                .or_insert_with(|| start_peer(&self.shared, id, address));
        }
    }

    /// Asks peers to try this node's advertised address if it does not respond at the one that they
    /// know. Call it before [`Transport::set_peers`].
    pub fn announce_address(&self) {
        self.shared.has_moved.store(true, Ordering::Relaxed);
    }

    /// Ends the connections to and from all peers at once.
    pub fn disconnect(&self) {
        let peers = std::mem::take(&mut *self.shared.peers());
        let outgoing = peers.into_values().map(|peer| peer.stop);
        let incoming = std::mem::take(&mut *self.shared.incoming());
        outgoing
            .chain(incoming.into_values())
            .for_each(|end| end.cancel());
    }

    /// The addresses that this node and its peers advertise. A peer's addresses are included only
    /// while it is reachable there.
    pub fn addresses(&self, me: NodeId) -> BTreeMap<NodeId, Addresses> {
        let mut all = self.shared.address_book.confirmed();
        all.insert(me, self.shared.advertise.clone());
        all
    }

    /// The programs of this node and of the peers that it is connected to.
    pub fn releases(&self, me: NodeId) -> BTreeMap<NodeId, Release> {
        let mut all = self.shared.address_book.releases();
        all.insert(me, Release::own(self.shared.knobs.feature_level_max));
        all
    }

    /// The current peers that this node is connected to.
    pub fn connected(&self) -> BTreeSet<NodeId> {
        let connected = self.shared.address_book.releases().into_keys();
        let peers = self.shared.peers();
        connected.filter(|id| peers.contains_key(id)).collect()
    }

    /// Why peers cannot be connected to although they are reached, such as a certificate that is
    /// not accepted.
    pub fn refusals(&self) -> BTreeMap<NodeId, String> {
        self.shared.address_book.refusals()
    }

    /// Queues `messages` of `group` for the peer `to` without waiting. Messages that do not fit are
    /// dropped and reported by [`Inbound::Unreachable`].
    pub fn send(&self, to: NodeId, group: GroupId, messages: Vec<Message>) {
        let peers = self.shared.peers();
        let taken = peers.get(&to).is_some_and(|peer| {
            let queue = match group {
                CONTROL_GROUP | NODE_GROUP => &peer.control_messages,
                _ => &peer.messages,
            };
            messages
                .into_iter()
                .all(|message| queue.try_send((group, message)).is_ok())
        });
        if !taken {
            self.shared.reports.unreachable(to);
        }
    }

    /// Sets whether this node refuses writes because its disk is nearly full.
    pub fn set_read_only(&self, on: bool) {
        self.shared.read_only.store(on, Ordering::Relaxed);
    }

    /// Forwards a request to the peer `to`. Returns the response, or an error by `deadline`. The
    /// request is queued immediately, before the future is polled.
    pub fn forward(
        &self,
        to: NodeId,
        group: GroupId,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        Box::pin(rpc::forward(&self.shared, to, group, request, deadline))
    }

    /// Asks the node at `address`, whichever it is, whether there is a cluster already.
    pub async fn probe(&self, address: &str) -> Result<ProbeAnswer, Error> {
        dial::probe(&self.shared, address, &Probe::default()).await
    }

    /// Asks the node at `address` to add this node to the cluster. Returns by `deadline`.
    pub async fn join(
        &self,
        address: &str,
        join: Join,
        deadline: Instant,
    ) -> Result<Joined, Error> {
        dial::join(&self.shared, address, join, deadline).await
    }

    /// Fetches the snapshot `request` from the peer `from`, starting at `request.offset`. Passes
    /// each chunk to `sink` (position, bytes), one at a time and in order. A lost connection is
    /// resumed where it ended, until nothing has arrived for `Knobs::snapshot_timeout`. The caller
    /// verifies the checksum of the file.
    pub fn fetch_snapshot<S>(
        &self,
        from: NodeId,
        request: SnapshotRequest,
        file: SnapshotFile,
        sink: S,
    ) -> BoxFuture<'static, Result<(), FetchError>>
    where
        S: FnMut(u64, Bytes) -> BoxFuture<'static, io::Result<()>> + Send + 'static,
    {
        let shared = Arc::clone(&self.shared);
        Box::pin(snapshot::fetch(shared, from, request, file, sink))
    }
}

/// Adds an accepted but unknown caller as a peer until the next [`Transport::set_peers`]: a node
/// that lags behind learns of new members only from them, and must be able to respond.
fn learn_peer(shared: &Arc<Shared>, hello: &Hello) {
    if hello.peer.is_empty() {
        return;
    }
    let address = PeerAddress {
        name: hello.name.clone(),
        peer: hello.peer.clone(),
        listed: String::new(),
        incarnation: Incarnation(hello.incarnation),
    };
    let id = hello.sender();
    if hello.has_moved {
        shared.address_book.announce(id, &hello.peer);
    }
    let mut peers = shared.peers();
    peers
        .entry(id)
        .or_insert_with(|| start_peer(shared, id, address));
}

/// Starts the two tasks of a peer.
fn start_peer(shared: &Arc<Shared>, id: NodeId, address: PeerAddress) -> Peer {
    let (control_messages, control_queue) = mpsc::channel(shared.knobs.peer_queue_len_max);
    let (messages, queue) = mpsc::channel(shared.knobs.peer_queue_len_max);
    let (calls, requests) = mpsc::channel(shared.knobs.peer_queue_len_max);
    let stop = CancellationToken::new();
    let world = Arc::clone(shared);
    let queues = [control_queue, queue];
    shared.spawn(&stop, peer::run(world, id, address.clone(), queues));
    let world = Arc::clone(shared);
    shared.spawn(&stop, rpc::run(world, id, address.clone(), requests));
    Peer {
        address,
        control_messages,
        messages,
        requests: calls,
        stop,
    }
}
