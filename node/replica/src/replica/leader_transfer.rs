//! Leadership transfer: to which member, and how often it is tried.
//!
//! A leader whose log stalls, or whose disk is full, cannot serve clients, while another voter
//! could. It tries one target after the other: each attempt ends by itself within an election
//! timeout, and no target is tried twice within a pause. Every message between peers states whether
//! its sender is read-only, so a node with a full disk is never a target: if all disks are full,
//! leadership stays where it is.

use super::Replica;
use crate::state_machine::StateMachine;
use base::types::{CONTROL_GROUP, Index, NodeId};
use rt::{Event, Instant};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Pause before a target is tried again, as a multiple of the longest election timeout.
const PAUSE_ELECTIONS: u32 = 4;

/// A voter that could take over leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TransferTarget {
    id: NodeId,
    /// Last entry that it is known to have.
    matched: Index,
    /// True if it refuses writes because its disk is nearly full.
    read_only: bool,
}

/// Recent targets of leadership transfers.
#[derive(Debug, Default)]
pub(super) struct TransferAttempts {
    /// Time of the last attempt for each target.
    tried: BTreeMap<NodeId, Instant>,
}

impl TransferAttempts {
    /// Selects the next target: the one with the longest log, among those that accept writes and
    /// were not tried within `pause`.
    fn next(
        &mut self,
        targets: &[TransferTarget],
        now: Instant,
        pause: Duration,
    ) -> Option<NodeId> {
        self.tried.retain(|_, at| now.since(*at) < pause);
        let fit = targets
            .iter()
            .filter(|one| !one.read_only && !self.tried.contains_key(&one.id));
        let target = fit.max_by_key(|one| (one.matched, Reverse(one.id)))?;
        self.tried.insert(target.id, now);
        Some(target.id)
    }
}

impl<M: StateMachine> Replica<M> {
    /// Transfers the leadership of this node to `to`. An attempt stops all writes for up to an
    /// election timeout, and brokers repeat it. So their target must be able to take over now. In
    /// the control group the operator decides.
    pub(super) fn transfer(&mut self, to: NodeId, now: Instant) {
        self.wake(now);
        let (members, last) = (self.progress(now), self.core.log().last().0);
        let target = members.get(&to);
        let is_ready =
            target.is_some_and(|one| one.has_caught_up(last) && self.peer_has_state(to, one));
        if is_ready || self.group == CONTROL_GROUP {
            self.core.transfer(to);
        }
    }

    /// Transfers leadership if this node leads and there is a better member: the others can still
    /// commit the entries of this leader, but it cannot respond to clients, or refuses new writes.
    pub(super) fn yield_leadership(&mut self, reason: &str, now: Instant) {
        if !self.leads() || self.core.transferring_to().is_some() {
            return;
        }
        // The other members must be known to be active.
        self.wake(now);
        let pause = self.profile.election_max() * PAUSE_ELECTIONS;
        let targets = self.transfer_targets(now);
        if let Some(to) = self.transfer_attempts.next(&targets, now, pause) {
            self.record(Event::TransfersLeadership {
                group: self.group,
                to,
                reason: reason.to_owned(),
            });
            self.core.transfer(to);
        }
    }

    fn transfer_targets(&self, now: Instant) -> Vec<TransferTarget> {
        let voters = self.core.configuration().voters;
        self.progress(now)
            .into_iter()
            .filter(|(id, one)| *id != self.id && one.active && voters.contains(&id.0))
            .filter(|(id, one)| self.peer_has_state(*id, one))
            .map(|(id, one)| TransferTarget {
                id,
                matched: one.matched,
                read_only: self.is_read_only(id),
            })
            .collect()
    }

    /// The voter that can take over most quickly; one with a full disk only if there is no other.
    pub fn best_transfer_target(&self, now: Instant) -> Option<NodeId> {
        let targets = self.transfer_targets(now).into_iter();
        targets
            .max_by_key(|one| (!one.read_only, one.matched, Reverse(one.id)))
            .map(|one| one.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(2);

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    fn target(id: u64, matched: u64, read_only: bool) -> TransferTarget {
        TransferTarget {
            id: NodeId(id),
            matched: Index(matched),
            read_only,
        }
    }

    #[test]
    fn the_longest_log_with_free_space_is_the_first_target() {
        let mut attempts = TransferAttempts::default();
        let targets = [target(2, 9, true), target(3, 5, false), target(4, 7, false)];
        assert_eq!(attempts.next(&targets, at(0), PAUSE), Some(NodeId(4)));
    }

    #[test]
    fn no_target_is_tried_twice_within_the_pause() {
        let mut attempts = TransferAttempts::default();
        let targets = [target(2, 7, false), target(3, 7, false)];
        assert_eq!(attempts.next(&targets, at(0), PAUSE), Some(NodeId(2)));
        assert_eq!(attempts.next(&targets, at(300), PAUSE), Some(NodeId(3)));
        assert_eq!(attempts.next(&targets, at(600), PAUSE), None);
        assert_eq!(attempts.next(&targets, at(2_000), PAUSE), Some(NodeId(2)));
    }

    #[test]
    fn leadership_stays_if_all_disks_are_full() {
        let mut attempts = TransferAttempts::default();
        let targets = [target(2, 7, true), target(3, 7, true)];
        assert_eq!(attempts.next(&targets, at(0), PAUSE), None);
        assert!(attempts.tried.is_empty());
    }
}
