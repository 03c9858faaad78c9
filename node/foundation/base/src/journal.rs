//! The events of a node's journal (`rt::journal`), as values: pure code returns them.

use crate::types::{
    CONTROL_GROUP, ClusterId, GroupId, Incarnation, Index, NodeId, Revision, Role, Term,
};

/// An event of a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The node has opened its data and begins to participate.
    Started {
        /// Id in the cluster.
        id: NodeId,
        cluster: ClusterId,
        /// Incarnation of the data directory.
        incarnation: Incarnation,
        /// Last applied entry, according to the store.
        applied: Index,
        /// Last entry of the log.
        last: Index,
        /// Term of the hard state.
        term: Term,
    },
    /// The node has created a new, empty cluster with other founders.
    ClusterCreated {
        cluster: ClusterId,
        /// Names of the founders.
        by: Vec<String>,
    },
    /// The log was opened.
    Recovered {
        /// What recovery found: a torn tail, corruption, or nothing.
        detail: String,
    },
    /// The node's role, term or known leader has changed.
    RoleChanged {
        group: GroupId,
        role: Role,
        term: Term,
        /// Zero if unknown.
        leader: NodeId,
    },
    /// The node sends a vote or pre-vote, after it is durable.
    Voted {
        group: GroupId,
        /// Term of the vote.
        term: Term,
        /// The candidate that received the vote.
        candidate: NodeId,
    },
    /// The leader has proposed an entry.
    Proposed {
        group: GroupId,
        /// Index of the entry.
        index: Index,
    },
    /// A batch is durable on this node's disk.
    Persisted {
        group: GroupId,
        /// Last durable entry.
        index: Index,
        /// Its term.
        term: Term,
    },
    /// Entries were removed from the end of the log, because the leader's log differs.
    Truncated {
        group: GroupId,
        /// First replaced index.
        from: Index,
    },
    /// The known commit index has advanced.
    Committed {
        group: GroupId,
        /// New commit index.
        index: Index,
    },
    /// An entry was applied to the state machine.
    Applied {
        group: GroupId,
        index: Index,
        /// Term of the entry.
        term: Term,
        /// Digest of the entry's payload.
        entry_hash: u64,
        /// Digest of the complete state after the entry.
        state_hash: u64,
        /// Revision after the entry.
        revision: Revision,
    },
    /// The group's configuration has changed.
    MembershipChanged {
        group: GroupId,
        /// Entry with the change.
        index: Index,
        /// Voters after the change.
        voters: Vec<NodeId>,
        /// Learners after the change.
        learners: Vec<NodeId>,
    },
    /// A snapshot was written, verified and synced.
    SnapshotTaken {
        group: GroupId,
        /// Last entry that it includes.
        index: Index,
        /// Size, bytes.
        bytes: u64,
    },
    /// A snapshot has replaced this node's state.
    SnapshotInstalled {
        group: GroupId,
        /// Last entry that it includes.
        index: Index,
        /// Digest of the complete state.
        state_hash: u64,
    },
    /// An entry that a follower needs cannot be read from the log on disk.
    EntriesUnreadable { group: GroupId, first: Index },
    /// Log segments covered by a snapshot were deleted.
    Trimmed {
        group: GroupId,
        /// First entry that is still in the log.
        first: Index,
    },
    /// The store is being rebuilt.
    StoreRebuilt { reason: String },
    /// The node has entered or left read-only mode (disk nearly full).
    ReadOnly {
        /// True on entering.
        on: bool,
        /// Free disk space at that moment, bytes.
        free_bytes: u64,
    },
    /// A leader that cannot serve transfers its leadership.
    TransfersLeadership {
        group: GroupId,
        /// The new leader.
        to: NodeId,
        reason: String,
    },
    /// The leader lost contact with many workers at once, and asked the other managers before
    /// marking them down.
    MassFailureChecked {
        /// Workers without contact.
        silent: usize,
        /// Those of them that another manager has contact with.
        heard: usize,
    },
    /// A connection to a peer was opened or closed.
    Peer {
        peer: NodeId,
        /// True if opened.
        up: bool,
        /// Details of the connection, or why it was closed.
        detail: String,
    },
    /// The node has refused something dangerous (wrong cluster, old incarnation, invalid frame).
    Refused {
        /// What was refused, why, and what to do.
        detail: String,
    },
    /// The node has refused a Raft message that no correct node makes.
    InvalidMessage {
        /// The address from which it came. None if this node made it, and did not send it.
        sender: Option<String>,
        /// Which message, and what is wrong with it.
        detail: String,
    },
    /// The node has failed permanently: its disk failed or an invariant was violated. It
    /// acknowledges nothing any more.
    Poisoned { reason: String },
    /// The node is stopping gracefully.
    Stopping { reason: String },
}

impl Event {
    /// The Raft group of the event; none if it concerns the whole node.
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Event::RoleChanged { group, .. }
            | Event::Voted { group, .. }
            | Event::Proposed { group, .. }
            | Event::Persisted { group, .. }
            | Event::Truncated { group, .. }
            | Event::Committed { group, .. }
            | Event::Applied { group, .. }
            | Event::MembershipChanged { group, .. }
            | Event::SnapshotTaken { group, .. }
            | Event::SnapshotInstalled { group, .. }
            | Event::EntriesUnreadable { group, .. }
            | Event::Trimmed { group, .. }
            | Event::TransfersLeadership { group, .. } => Some(*group),
            _ => None,
        }
    }

    /// Whether the event belongs to a group other than the control group. A node may have thousands
    /// of them.
    pub fn is_of_other_group(&self) -> bool {
        self.group().is_some_and(|group| group != CONTROL_GROUP)
    }
}
