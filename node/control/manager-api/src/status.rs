//! What a manager reports about itself, its members and its leases.

use crate::NamespaceStatus;
use base::error::{Code, Error, Leader};
use base::feature_level::Release;
use base::member::Member;
use base::types::{
    ClusterId, ClusterOrigin, Incarnation, Index, LeaseId, NodeId, Revision, Role, Term,
};
use serde::Serialize;
use std::sync::Arc;

/// A member and its replication progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    #[serde(flatten)]
    pub member: Member,
    /// Role as far as known: leader, follower (a voter) or learner.
    pub role: Role,
    /// Last entry that the member is known to have; only the leader knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub match_index: Option<Index>,
    /// Entries that the member lacks of the leader's log; only the leader knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_lag: Option<u64>,
    /// True if the leader has received messages from the member recently; only the leader knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active: Option<bool>,
    /// The member's program; none while this node is not connected to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    /// Why this node cannot connect to the member although it reaches it, such as a certificate
    /// that is not accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

/// A lease, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    pub id: LeaseId,
    /// Time to live that was granted, milliseconds.
    pub ttl_ms: u64,
    /// Time until it expires, milliseconds, if it is not renewed. The whole time to live in a
    /// list of leases, and if the leader does not answer.
    pub remaining_ms: u64,
    /// Its keys, if a single lease was requested.
    pub keys: Vec<bytes::Bytes>,
}

/// Whether the node can serve requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Condition {
    /// Opens its data, or waits for the other founding members.
    Starting { waiting_for: String },
    /// Takes part in the cluster.
    Running,
    /// Its durable state is lost or corrupt. It does not vote, and waits to be admitted as a
    /// learner.
    Rejoining { reason: String },
    /// It bootstrapped a cluster on its own, although an older cluster has it as a member. It
    /// refuses writes.
    Contested {
        /// The cause and what to do.
        reason: String,
    },
    /// Removed from the cluster.
    Removed,
    /// Stopped serving: its disk failed or an invariant broke.
    Poisoned { reason: String },
    /// Shuts down gracefully.
    Stopping,
}

/// Status of a node, published whenever it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    pub cluster_id: ClusterId,
    /// None until known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<ClusterOrigin>,
    pub id: NodeId,
    pub name: String,
    pub incarnation: Incarnation,
    pub condition: Condition,
    pub role: Role,
    pub term: Term,
    /// Current leader; zero if unknown.
    pub leader: NodeId,
    pub commit_index: Index,
    pub applied_index: Index,
    pub last_index: Index,
    pub first_index: Index,
    pub revision: Revision,
    /// History below this revision is compacted.
    pub compacted_revision: Revision,
    /// The first revision that can be watched.
    #[serde(skip)]
    pub history_from: Revision,
    /// The keys of built-in services, in the order of their prefixes. Up to a second old.
    #[serde(skip)]
    pub namespaces: Arc<Vec<NamespaceStatus>>,
    /// Number of keys in the applied state.
    pub key_count: u64,
    /// True if keys cannot be written: during an import, or while another site is the primary.
    #[serde(skip)]
    pub is_passive: bool,
    /// Feature level in the applied state.
    pub feature_level: u32,
    /// Size of the applied state on disk, bytes.
    pub store_bytes: u64,
    /// Members in the applied state.
    pub members: Vec<MemberStatus>,
    /// True while writes are refused because the disk is nearly full.
    pub read_only: bool,
    /// True while a write to a log, or to the store, has not ended for some seconds.
    pub is_disk_stalled: bool,
    /// True while this node has heard a leader for some seconds without a connection to it.
    pub cannot_call_leader: bool,
    /// Why the last snapshot could not be written or fetched from the leader; none if all is well.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_snapshot: Option<String>,
    /// Why this node has lost the log of its partitions; all its replicas are closed then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions_lost: Option<String>,
    /// Why an older cluster may have this node as a member, if the callers that suggest it have
    /// proven nothing. Unlike [`Condition::Contested`], this stops no writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub older_cluster: Option<String>,
    /// The directory with a former log of this node, which has writes that the cluster has lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicting_log: Option<String>,
    /// Elections since the start of this node.
    pub elections: u64,
    /// Digest of the state at `applied_index`, hex.
    pub state_hash: String,
}

impl Status {
    pub fn member(&self, id: NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.member.id == id.0)
    }

    /// The leader with its addresses, if known.
    pub fn leader_info(&self) -> Option<Leader> {
        let known = self.member(self.leader)?;
        Some(Leader {
            id: self.leader,
            name: known.member.name.clone(),
            http: known.member.http.clone(),
        })
    }

    /// Whether `node` is this manager, or one to which it is connected.
    pub fn is_connected(&self, node: NodeId) -> bool {
        let member = self.member(node);
        node == self.id || member.is_some_and(|member| member.release.is_some())
    }

    /// The error for requests to a manager that was removed from the cluster; none for a member.
    pub fn removed_error(&self) -> Option<Error> {
        if self.condition != Condition::Removed {
            return None;
        }
        let others = self.members.iter().map(|member| &member.member);
        let others = others.filter(|member| member.id != self.id.0);
        let others: Vec<&str> = others.map(|member| member.http.as_str()).collect();
        let message = format!("manager {} was removed from the cluster", self.name);
        let hint = format!("stop it, and use the other managers: {}", others.join(", "));
        Some(Error::new(Code::NoLeader, message).hint(hint))
    }
}

/// The HTTP addresses of all managers.
pub fn manager_addresses(status: &Status) -> Vec<String> {
    let members = status.members.iter();
    members.map(|member| member.member.http.clone()).collect()
}
