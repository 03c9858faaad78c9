//! Quiet groups: a group without work costs nothing.
//!
//! If nothing has happened for a while, and every member has the whole log, the leader asks all
//! members to be quiet. The clock of a quiet member stands still: it sends no heartbeats, and
//! starts no election. A member agrees by not answering. Every other message wakes it, and so does
//! a request of its own node.
//!
//! A quiet member does not notice that its leader has failed, or was restarted: then it would still
//! believe in the old leader, and reject every candidate. So the nodes exchange heartbeats, one for
//! each pair of nodes instead of one for each group, and the host reports
//! [`Input::PeerLost`](super::Input::PeerLost).

use super::{Effect, Replica};
use crate::state_machine::StateMachine;
use base::time::Instant;
use base::types::NodeId;
use raft::eraftpb::{Message, MessageType};

/// Context of a heartbeat that asks a member to be quiet. A member that does not agree answers it.
const REQUEST: &[u8] = b"quiet";

/// Time without work before a group becomes quiet, as a multiple of the longest election timeout. A
/// leader without a majority has stepped down by then.
const IDLE_ELECTIONS: u32 = 2;

pub(super) struct Quiet {
    /// True if this group may be quiet.
    is_allowed: bool,
    is_quiet: bool,
    /// Last time at which the group had work.
    busy_at: Instant,
}

impl Quiet {
    pub(super) fn new(is_allowed: bool, now: Instant) -> Self {
        Quiet {
            is_allowed,
            is_quiet: false,
            busy_at: now,
        }
    }

    /// The group has work.
    pub(super) fn set_busy(&mut self, now: Instant) {
        self.busy_at = now;
    }
}

impl<M: StateMachine> Replica<M> {
    /// Whether the clock of this member stands still. Then it needs no ticks and no regular checks.
    pub fn is_quiet(&self) -> bool {
        self.quiet.is_quiet
    }

    /// Handles a tick of the profile's clock.
    pub(super) fn tick(&mut self, now: Instant) {
        if self.quiet.is_quiet {
            return;
        }
        if self.can_be_quiet(now) {
            // Nothing would repeat an entry that a member lacks.
            assert_eq!(self.core.commit(), self.core.log().last().0);
            // Raft gets no tick: the heartbeats of this tick would wake the members again.
            self.quiet.is_quiet = true;
            let requests = self.core.heartbeats(REQUEST);
            if !requests.is_empty() {
                self.effects.push(Effect::Send(requests));
            }
        } else {
            self.core.tick();
        }
    }

    /// Whether this leader has had no work for a while, and nothing is left to do.
    fn can_be_quiet(&mut self, now: Instant) -> bool {
        let idle = self.profile.election_max() * IDLE_ELECTIONS;
        if !self.quiet.is_allowed || !self.leads() || now.since(self.quiet.busy_at) < idle {
            return false;
        }
        // If it cannot be quiet now, it tries again later.
        self.quiet.busy_at = now;
        // Without a member the group stays awake: the member may need a leader when it is back.
        // One that waits for a snapshot keeps its place in the node's queue only while it is awake.
        // Only the response to a heartbeat tells that a member has its state again.
        let mut members = self.progress(now).into_iter();
        let needs_nothing = members.all(|(id, progress)| {
            progress.active && progress.requested.0 == 0 && !self.lacks_state(id)
        });
        self.has_no_work() && self.core.is_settled() && needs_nothing
    }

    /// Lets the clock continue.
    pub(super) fn wake(&mut self, now: Instant) {
        if std::mem::take(&mut self.quiet.is_quiet) {
            self.quiet.busy_at = now;
            // The host would have reported a lost peer.
            for contact in self.peers.values_mut() {
                contact.at = now;
            }
            self.core.restart_quorum_check();
        }
    }

    /// A peer was restarted, or its node is silent. Its groups need a new leader, and a leader must
    /// check whether it still has a majority.
    pub(super) fn on_peer_lost(&mut self, peer: NodeId, now: Instant) {
        if self.leads() || self.core.leader() == peer {
            self.wake(now);
            self.peers.remove(&peer);
        }
    }

    /// Handles a message as far as it concerns quiet members. True if Raft must get it, too.
    pub(super) fn wakes_for(&mut self, message: &Message, now: Instant) -> bool {
        let kind = message.get_msg_type();
        if kind == MessageType::MsgHeartbeat && message.context == REQUEST {
            let is_equal = self.core.is_equal_to_leader(message);
            if self.quiet.is_allowed && is_equal && self.has_no_work() {
                self.quiet.is_quiet = true;
                return false;
            }
        }
        // Answers to what the leader sent before it became quiet.
        let is_late = match kind {
            MessageType::MsgHeartbeatResponse => message.context.is_empty(),
            MessageType::MsgAppendResponse => !message.reject,
            _ => false,
        };
        if self.quiet.is_quiet && is_late {
            return false;
        }
        self.wake(now);
        true
    }

    /// Panics if this member is quiet although something waits for its clock.
    pub(super) fn check_quiet_invariants(&self) {
        if self.quiet.is_quiet {
            assert!(self.quiet.is_allowed && self.core.has_state());
            assert_eq!(self.proposals.len(), 0, "a proposal has not woken it");
            assert!(self.reads.is_empty(), "a read has not woken it");
            assert_eq!(self.core.transferring_to(), None);
        }
    }

    fn has_no_work(&self) -> bool {
        self.proposals.len() == 0
            && self.reads.is_empty()
            && self.unsynced.is_empty()
            && self.core.has_installed_state()
            && !self.must_remove_snapshot()
            && !self.must_trim_later()
    }
}
