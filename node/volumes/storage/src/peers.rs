//! Connections and requests between storage processes, and the path of a proposal to its leader.
//!
//! A writer that cannot reach the leader sends its proposals through another replica. Leadership
//! moves to the node from which proposals arrive: to that relay, and from there to the writer. So
//! a cut link costs one short pause, and the usual write is not forwarded at all.

use crate::context::{Context, Service};
use crate::{devices, divergence, monitor, renewals, resync, space};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{ClusterId, GroupId, Incarnation, NodeId};
use bytes::{Buf, Bytes};
use cluster_types::storage::{DesiredState, Peer};
use identity::credentials::Credentials;
use rt::Env;
use rt::net::BoxFuture;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tls::Tls;
use tokio::sync::watch;
use transport::security::RejectJoins;
use transport::{Identity, PeerAddress, PeerPolicy, Security};

// The first byte of a request. That of a proposal has only the two flags.
const MAY_RELAY: u8 = 1;
const SENDER_MAY_LEAD: u8 = 2;
const DEVICE: u8 = 4;
const STORE: u8 = 5;
const MONITOR: u8 = 6;
const SPACE: u8 = 7;
const RENEWAL: u8 = 8;
const DIVERGENCE: u8 = 9;

/// How long leadership stays after a local proposal or an attempted transfer. It is longer than
/// the interval of renewals, so that a fenced writer cannot draw it away from its successor.
const LEADERSHIP_PAUSE: Duration = Duration::from_secs(2);

type Response = BoxFuture<'static, Result<Bytes, Error>>;

/// Decides who may connect. Expired certificates are accepted: only managers could renew them.
pub(crate) struct PeerAccess {
    pub policy: Arc<PeerPolicy>,
    tls: Tls,
    requires_certificates: watch::Sender<Option<bool>>,
    /// Of the own certificate. A cluster that was restored from this one has the same CA.
    cluster: Arc<Mutex<ClusterId>>,
    /// What the transport was last given.
    book: BTreeMap<NodeId, PeerAddress>,
}

impl PeerAccess {
    pub(crate) fn new(env: &Env, me: Identity) -> Self {
        let policy = Arc::new(PeerPolicy::default());
        policy.set_identity(me);
        policy.set_workers(BTreeMap::new());
        let cluster = Arc::new(Mutex::new(ClusterId(0)));
        let own = Arc::clone(&cluster);
        let is_foreign = move |peer: &identity::Peer| peer.identity.cluster != *lock(&own);
        PeerAccess {
            policy,
            tls: Tls::new(env.clock.clone(), Arc::new(is_foreign)),
            requires_certificates: watch::Sender::new(Some(true)),
            cluster,
            book: BTreeMap::new(),
        }
    }

    pub(crate) fn security(&self) -> Security {
        Security {
            tls: self.tls.clone(),
            requires_certificates: self.requires_certificates.subscribe(),
            issuer: Arc::new(RejectJoins),
        }
    }

    pub(crate) fn install(&self, pem: &[u8]) -> Result<(), String> {
        let credentials = Credentials::from_pem(pem).map_err(|error| error.to_string())?;
        self.tls
            .install(&credentials)
            .map_err(|error| error.to_string())?;
        *lock(&self.cluster) = credentials.identity().cluster;
        Ok(())
    }

    /// Accepts all peers, and connects to those that share a group with this node.
    pub(crate) fn update(&mut self, context: &Context, desired: &DesiredState) {
        let allows_plaintext = desired.allows_plaintext;
        self.requires_certificates
            .send_replace(Some(!allows_plaintext));
        let peers = || desired.peers.iter().filter(|peer| peer.node != context.me);
        self.policy
            .set_workers(peers().map(|peer| (peer.node, peer.worker)).collect());
        let members = peers().map(|peer| (peer.node, Incarnation(peer.node.0)));
        self.policy.set_members(members.collect(), NodeId(0));
        let may_connect = allows_plaintext || self.tls.has_certificate();
        let shares_group = |peer: &Peer| {
            desired
                .groups
                .iter()
                .any(|group| group.allowed.contains(&peer.node))
        };
        let mut book = BTreeMap::new();
        for peer in peers().filter(|peer| may_connect && shares_group(peer)) {
            let address = PeerAddress {
                name: peer.name.clone(),
                peer: peer.address.clone(),
                listed: String::new(),
                incarnation: Incarnation(peer.node.0),
            };
            book.insert(peer.node, address);
        }
        if book != self.book {
            context.transport.set_peers(book.clone());
            self.book = book;
        }
    }
}

impl Context {
    /// Makes one attempt to commit a command, and returns its outcome. Commands are queued by the
    /// call, so they keep their order unless the path to the leader changes.
    pub(crate) fn propose(&self, group: GroupId, command: Vec<u8>) -> Response {
        if let Some(replica) = self.replica(group) {
            *lock(&replica.leads_until) = self.env.clock.now().plus(LEADERSHIP_PAUSE);
        }
        let leader = self.leader(group);
        if leader == self.me {
            return self.propose_here(group, command);
        }
        if self.is_reachable(leader) {
            return self.forward(leader, group, MAY_RELAY, &command);
        }
        let failed = lock(&self.failed_relays).get(&group).copied();
        let relays = self
            .sources(group)
            .into_iter()
            .filter(|node| self.is_reachable(*node));
        let Some(relay) = relays.min_by_key(|node| (Some(*node) <= failed, *node)) else {
            return refuse(Code::NoLeader, "no other replica is reachable");
        };
        let response = self.forward(relay, group, MAY_RELAY, &command);
        let failed_relays = Arc::clone(&self.failed_relays);
        Box::pin(async move {
            let result = response.await;
            if result.is_err() {
                lock(&failed_relays).insert(group, relay);
            }
            result
        })
    }

    /// Sends a request to a peer. It fails as soon as the peer is unreachable.
    pub(crate) fn call(
        &self,
        to: NodeId,
        group: GroupId,
        service: Service,
        request: &[u8],
    ) -> Response {
        let kind = match service {
            Service::Device => DEVICE,
            Service::Store => STORE,
            Service::Monitor => MONITOR,
            Service::Space => SPACE,
            Service::Renewal => RENEWAL,
            Service::Divergence => DIVERGENCE,
        };
        self.send(to, group, kind, request)
    }

    fn propose_here(&self, group: GroupId, command: Vec<u8>) -> Response {
        if self.is_disk_full.load(Ordering::Relaxed) || lock(&self.full_groups).contains(&group) {
            return refuse(Code::ReadOnly, "the disk of a replica is nearly full");
        }
        Box::pin(self.groups.propose_now(group, command))
    }

    fn forward(&self, to: NodeId, group: GroupId, mut flags: u8, command: &[u8]) -> Response {
        if let Some(replica) = self.replica(group)
            && replica.may_lead.load(Ordering::Relaxed)
            && self.may_lead.load(Ordering::Relaxed)
        {
            flags |= SENDER_MAY_LEAD;
        }
        self.send(to, group, flags, command)
    }

    fn send(&self, to: NodeId, group: GroupId, kind: u8, body: &[u8]) -> Response {
        let silent = move || format!("node {to} is unreachable");
        if !self.is_reachable(to) {
            return refuse(Code::Unreachable, &silent());
        }
        let request = Bytes::from([&[kind][..], body].concat());
        let deadline = self.env.clock.now().plus(self.knobs.request_timeout);
        let response = self.transport.forward(to, group, request, deadline);
        let mut reachable = self.reachable.subscribe();
        let lost = async move {
            reachable
                .wait_for(|nodes| !nodes.contains(&to))
                .await
                .is_ok()
        };
        Box::pin(async move {
            tokio::select! {
                biased; // A response counts, even if it was the peer's last one.
                result = response => result,
                _ = lost => Err(Error::new(Code::Unreachable, silent()).with_unknown_outcome()),
            }
        })
    }
}

/// Handles the request of a peer that may use the group. A proposal is queued by the call.
pub(crate) fn on_request(
    context: &Arc<Context>,
    from: NodeId,
    group: GroupId,
    mut request: Bytes,
) -> Response {
    let context = Arc::clone(context);
    match request.try_get_u8() {
        Ok(flags @ 0..DEVICE) => on_proposal(context, from, group, flags, request),
        Ok(DEVICE) => Box::pin(devices::on_peer_request(context, from, group, request)),
        Ok(STORE) => Box::pin(resync::on_peer_request(context, from, group, request)),
        Ok(MONITOR) => Box::pin(monitor::on_peer_request(context, from, group, request)),
        Ok(SPACE) => Box::pin(space::on_peer_request(context, group, request)),
        Ok(RENEWAL) => Box::pin(renewals::on_peer_request(context, group, request)),
        Ok(DIVERGENCE) => Box::pin(divergence::on_peer_request(context, group, request)),
        _ => refuse(
            Code::InvalidArgument,
            "this version does not support the request",
        ),
    }
}

fn on_proposal(
    context: Arc<Context>,
    from: NodeId,
    group: GroupId,
    flags: u8,
    command: Bytes,
) -> Response {
    let leader = context.leader(group);
    if leader != context.me {
        if flags & MAY_RELAY == 0 || leader == NodeId(0) {
            return refuse(Code::NoLeader, "the volume has no leader");
        }
        return context.forward(leader, group, 0, &command);
    }
    let response = context.propose_here(group, command.into());
    Box::pin(async move {
        let outcome = response.await?;
        if flags & SENDER_MAY_LEAD != 0 && take_transfer_turn(&context, group) {
            tracing::debug!(%group, to = %from, "leadership follows the writer");
            drop(context.groups.transfer(group, from).await); // The process may be stopping.
        }
        Ok(outcome)
    })
}

/// Whether leadership may move to another node now.
pub(crate) fn take_transfer_turn(context: &Context, group: GroupId) -> bool {
    let Some(replica) = context.replica(group) else {
        return false;
    };
    let (now, mut until) = (context.env.clock.now(), lock(&replica.leads_until));
    let is_due = now >= *until;
    if is_due {
        *until = now.plus(LEADERSHIP_PAUSE);
    }
    is_due
}

fn refuse(code: Code, message: &str) -> Response {
    Box::pin(std::future::ready(Err(Error::new(code, message))))
}
