//! Removal of this node from the cluster: how it learns of it, and what it does then.
//!
//! - It applies the entry that removes it. This is final, because an id is never used again.
//! - A peer refuses its connections as those of a former member. This node was down, or the leader
//!   failed before it could send the commit index. One peer may be wrong, so the refusal counts
//!   only while no leader sends messages to this node. A refusal by its leader counts at once.
//!
//! A removed node refuses all requests, so that clients use another one. It keeps its data, and
//! still votes: until the others have recorded the change, they may need its vote
//! (`docs/internals/decisions/membership-changes.md`).

use super::Control;
use base::types::{NodeId, Role};
use host::Host;
use manager_api::Condition;
use rt::Instant;
use std::time::Duration;
use transport::wire::{Reason, Reject};

/// Refusals of this node by its peers.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// When a peer last refused this node as a former member.
    last: Option<Instant>,
    /// When the leader that this node followed last did so.
    by_leader: Option<Instant>,
}

impl Refusals {
    /// Whether the refusals mean that this node was removed: no leader has sent a message since
    /// `leader_contact`, nor for at least `timeout`, unless the leader itself has refused.
    fn count(&self, leader_contact: Instant, now: Instant, timeout: Duration) -> bool {
        let is_newer = |refused: Option<Instant>| refused.is_some_and(|at| at > leader_contact);
        is_newer(self.by_leader) || is_newer(self.last) && now.since(leader_contact) >= timeout
    }
}

impl Control {
    /// Handles a rejection by a peer. The transport has recorded it in the journal.
    pub(super) fn on_rejected(&mut self, host: &Host, by: NodeId, reject: &Reject) {
        if reject.reason() == Reason::Removed && by == self.raft().leader() {
            self.refusals.by_leader = Some(host.now());
        }
        // Wrong incarnation: this directory is a copy, or another one has replaced it.
        if let Reason::Removed | Reason::WrongIncarnation = reject.reason() {
            self.refusals.last = Some(host.now());
        }
    }

    /// Updates the condition of this node after news about its membership.
    pub(super) fn check_membership(&mut self, host: &Host, now: Instant) {
        let timeout = host.shared.config.profile.election_max();
        let leader_contact = self.group.replica.last_leader_contact();
        let is_refused =
            self.raft().role() != Role::Leader && self.refusals.count(leader_contact, now, timeout);
        let is_removed = is_refused || self.is_unlisted(host);
        let condition = self.shared.status.borrow().condition.clone();
        match condition {
            Condition::Running if is_removed => {
                self.shared.set_condition(Condition::Removed);
                self.fail_waiting(host);
            }
            Condition::Removed if !is_removed => self.shared.set_condition(Condition::Running),
            _ => {}
        }
    }

    /// Whether the applied state has members, but not this node.
    fn is_unlisted(&self, host: &Host) -> bool {
        self.group.replica.applied().0.0 > 0 && self.members.get(host.identity.id).is_none()
    }

    /// Fails the requests that wait for entries or confirmations, which this node no longer gets.
    /// Forwarded requests still get the leader's response.
    fn fail_waiting(&mut self, host: &Host) {
        if let Some(error) = self.shared.removed_error() {
            self.fail_all(host, &error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_by_the_leader_counts_at_once_until_a_leader_calls() {
        let at = |ms| Instant(Duration::from_millis(ms));
        let timeout = Duration::from_millis(300);
        let refused = Refusals {
            last: Some(at(500)),
            by_leader: Some(at(500)),
        };
        assert!(refused.count(at(400), at(500), timeout));
        assert!(!refused.count(at(510), at(520), timeout));
    }

    #[test]
    fn a_refusal_counts_only_without_a_leader() {
        let at = |ms| Instant(Duration::from_millis(ms));
        let timeout = Duration::from_millis(300);
        let refused = Refusals {
            last: Some(at(500)),
            by_leader: None,
        };
        assert!(refused.count(at(400), at(700), timeout));
        assert!(
            !refused.count(at(400), at(699), timeout),
            "an election takes as long"
        );
        assert!(
            !refused.count(at(500), at(900), timeout),
            "a leader has called since"
        );
        assert!(
            !Refusals::default().count(at(0), at(900), timeout),
            "only partitioned"
        );
    }
}
