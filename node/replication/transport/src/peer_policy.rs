//! Decides which peers may connect, by the members that the node knows.
//!
//! These checks protect against accidents: two clusters connected by mistake; a disk that was lost,
//! cloned or restored from a backup; an address given to another machine; a removed member that
//! does not know it was removed.

use crate::wire::{Hello, Reason, Reject};
use base::sync::lock;
use base::types::{ClusterId, Incarnation, NodeId, WorkerId};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

/// The identity of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: ClusterId,
    pub id: NodeId,
    /// Incarnation of the data directory.
    pub incarnation: Incarnation,
    pub name: String,
}

/// Accepts the members of the cluster. The replica keeps the list of members up to date.
#[derive(Default)]
pub struct PeerPolicy {
    known: Mutex<Known>,
}

/// Maximum number of stored callers from other clusters.
const CALLERS_MAX: usize = 16;

/// Maximum length of the name and of the address of a stored caller, bytes.
const CALLER_TEXT_BYTES_MAX: usize = 300;

/// The state of a [`PeerPolicy`].
#[derive(Default)]
struct Known {
    me: Option<Identity>,
    /// Members with their recorded incarnations (zero until a member has connected).
    members: BTreeMap<NodeId, Incarnation>,
    /// The lowest id that is not assigned yet, as far as this node knows; zero if it knows nothing.
    next_id: NodeId,
    /// Members of other clusters that tried to connect to this node, also before it belonged to a
    /// cluster: names by peer address.
    callers: BTreeMap<String, String>,
    /// The worker of each member, in a storage process. None on a manager.
    workers: Option<BTreeMap<NodeId, WorkerId>>,
}

impl Known {
    /// Stores a caller that takes this node for a member of its own cluster.
    fn note_caller(&mut self, hello: &Hello) {
        // Strangers choose these texts, and they appear in the log and in `/health`.
        let is_plain =
            |text: &str| text.len() <= CALLER_TEXT_BYTES_MAX && !text.contains(char::is_control);
        let is_valid = !hello.peer.is_empty() && is_plain(&hello.peer) && is_plain(&hello.name);
        if self.callers.len() < CALLERS_MAX && is_valid {
            let (peer, name) = (hello.peer.clone(), hello.name.clone());
            self.callers.insert(peer, name);
        }
    }
}

impl PeerPolicy {
    /// Names and peer addresses of callers that take this node for a member of another cluster.
    pub fn callers(&self) -> Vec<(String, String)> {
        let known = self.known();
        let callers = known.callers.iter();
        callers
            .map(|(peer, name)| (name.clone(), peer.clone()))
            .collect()
    }

    /// Sets the identity of this node.
    pub fn set_identity(&self, me: Identity) {
        self.known().me = Some(me);
    }

    /// Sets the members, each with its recorded incarnation (zero accepts any).
    ///
    /// Ids are assigned in order and only once. So an unlisted id below `next_id` belongs to a
    /// former member, also after a restart of this node. Callers with an id of `next_id` or above
    /// are accepted: this node may lag behind, and may learn of a new member only from that member.
    /// With a `next_id` of zero only listed members are accepted.
    pub fn set_members(&self, members: BTreeMap<NodeId, Incarnation>, next_id: NodeId) {
        let mut known = self.known();
        (known.members, known.next_id) = (members, next_id);
    }

    /// Names the members that prove their identity with the certificate of a worker.
    pub fn set_workers(&self, workers: BTreeMap<NodeId, WorkerId>) {
        self.known().workers = Some(workers);
    }

    pub(super) fn worker_of(&self, id: NodeId) -> Option<WorkerId> {
        self.known().workers.as_ref()?.get(&id).copied()
    }

    pub(super) fn is_for_workers(&self) -> bool {
        self.known().workers.is_some()
    }

    /// Resets everything to the state of a new node.
    #[cfg(test)]
    pub(super) fn reset(&self) {
        *self.known() = Known::default();
    }

    /// This node; `None` while it belongs to no cluster. Until then only probes and joins are
    /// possible.
    pub(super) fn identity(&self) -> Option<Identity> {
        self.known().me.clone()
    }

    /// Reports a caller that takes this node for a member of its cluster, but cannot verify it.
    /// Nothing in `hello` is proven.
    pub(super) fn note_caller(&self, hello: &Hello) {
        let mut known = self.known();
        if known.me.as_ref().map(|me| me.cluster_id) != Some(hello.cluster()) {
            known.note_caller(hello);
        }
    }

    /// Checks whether the caller may use the connection.
    pub fn admit(&self, hello: &Hello) -> Result<(), Reject> {
        let mut known = self.known();
        let Some(me) = &known.me else {
            known.note_caller(hello);
            return Err(Reject::new(Reason::NotReady, "this node is still starting"));
        };
        if let Err(reject) = check_address(me, hello) {
            if reject.reason() == Reason::WrongCluster {
                known.note_caller(hello);
            }
            return Err(reject);
        }
        let sender = hello.sender();
        match known.members.get(&sender) {
            Some(recorded) => check_incarnation(sender, *recorded, Incarnation(hello.incarnation)),
            None if known.next_id.0 == 0 => Err(Reject::new(
                Reason::UnknownMember,
                format!("node {} does not know member {sender}", me.id),
            )),
            None if sender >= known.next_id => Ok(()),
            None => Err(Reject::new(
                Reason::Removed,
                format!(
                    "node {sender} was removed from the cluster: it can join again with an empty data directory and a new manager token"
                ),
            )),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.known)
    }
}

/// Checks that the caller wants to reach this cluster and this node.
fn check_address(me: &Identity, hello: &Hello) -> Result<(), Reject> {
    if hello.cluster() != me.cluster_id {
        let (theirs, ours) = (hello.cluster(), me.cluster_id);
        let text = format!(
            "the connecting peer belongs to cluster {theirs}, this node to {ours}: check the peer \
             addresses, one of them belongs to another cluster"
        );
        return Err(Reject::new(Reason::WrongCluster, text));
    }
    if hello.to != me.id.0 || hello.from == me.id.0 {
        let (from, to, id) = (hello.from, hello.to, me.id);
        let text = format!(
            "node {from} wants to reach node {to}, but this is node {id}: an address points to the wrong node, a data directory was copied, or a node has just rejoined with a new id"
        );
        return Err(Reject::new(Reason::WrongNode, text));
    }
    Ok(())
}

/// Checks that the caller has the recorded data directory.
fn check_incarnation(id: NodeId, recorded: Incarnation, shown: Incarnation) -> Result<(), Reject> {
    if recorded.0 == 0 || recorded == shown {
        return Ok(());
    }
    let text = format!(
        "node {id} has incarnation {shown}, expected {recorded}: its data directory was lost, copied or restored; remove the member, then let it join again with an empty data directory and a new manager token"
    );
    Err(Reject::new(Reason::WrongIncarnation, text))
}
