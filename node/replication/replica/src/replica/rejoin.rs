//! A node that was removed from a group, has deleted its replica, and is added again with the same
//! id.
//!
//! The new replica must not be taken for the old one: it has neither its entries nor its votes.
//! `docs/internals/decisions/returning-replicas.md` says why the two rules here are enough.

use super::Replica;
use crate::state_machine::StateMachine;
use base::types::{Index, NodeId, Term};
use raft::eraftpb::{ConfChange, ConfChangeType, Message, MessageType};
use std::collections::BTreeMap;

/// A moment of a group after the removal of a node's earlier replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovedBefore {
    /// A committed entry: the removal, or a later one.
    pub index: Index,
    /// The term of a leader that had this entry.
    pub term: Term,
}

#[derive(Default)]
pub(super) struct Rejoins {
    /// Set if this node had a replica of the group before.
    own: Option<RemovedBefore>,
    /// The members that this node has removed as a leader, with its term and last entry then.
    removed: BTreeMap<NodeId, (Term, Index)>,
}

impl<M: StateMachine> Replica<M> {
    /// Declares that this node has deleted an earlier replica of the group. Must precede all input.
    pub fn set_removed_before(&mut self, removed: RemovedBefore) {
        self.rejoins.own = Some(removed);
    }

    /// Notes a change that is being applied.
    pub(super) fn track_removal(&mut self, change: &ConfChange) {
        if self.leads() && change.get_change_type() == ConfChangeType::RemoveNode {
            let sent = (self.core.term(), self.core.log().last().0);
            let member = NodeId(change.node_id);
            self.rejoins.removed.insert(member, sent);

            // `admit` would drop the acknowledgement of an older snapshot, again and again.
            let commit = self.core.commit();
            self.core.log_mut().withhold_snapshots(member, commit);
        }
    }

    /// Whether Raft may get `message`: it is neither from a deleted replica, nor meant for one.
    pub(super) fn admit(&mut self, message: &Message) -> bool {
        let kind = message.get_msg_type();
        if kind == MessageType::MsgAppendResponse
            && !message.reject
            && let Some((term, last)) = self.rejoins.removed.get(&NodeId(message.from))
            && message.term == term.0
            && message.index <= last.0
        {
            return false; // A new replica begins with a snapshot after `last`.
        }
        let is_empty = (self.core.commit(), self.core.log().last().0) == (Index(0), Index(0));
        let Some(removed) = self.rejoins.own.filter(|_| is_empty) else {
            return true;
        };
        // Raft then answers appends and heartbeats with this request, which confirms nothing.
        self.core.require_snapshot(removed.index);
        let is_for_new_replica = match kind {
            MessageType::MsgAppend => true,
            MessageType::MsgHeartbeat => message.commit == 0,
            MessageType::MsgSnapshot => {
                message.get_snapshot().get_metadata().index >= removed.index.0
            }
            _ => false,
        };
        is_for_new_replica && message.term >= removed.term.0
    }
}
