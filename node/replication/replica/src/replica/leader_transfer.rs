//! Leadership transfer: to which member, and how often it is tried.
//!
//! A leader whose log stalls, or whose disk is full, cannot serve clients, while another voter
//! could. It tries one target after the other: each attempt ends by itself within an election
//! timeout, and no target is tried twice within a pause. Every message between peers states whether
//! its sender is read-only, so a node with a full disk is never a target: if all disks are full,
//! leadership stays where it is.
//!
//! The leader of the control group also yields if it hears a voter that does not hear it, as behind
//! a firewall for one direction. That manager would serve nothing, not even its partitions.

use super::Replica;
use crate::state_machine::StateMachine;
use base::journal::Event;
use base::time::Instant;
use base::types::{CONTROL_GROUP, Index, NodeId, Term};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Pause before a target is tried again, as a multiple of the longest election timeout.
const PAUSE_ELECTIONS: u32 = 4;
/// Longest pause before a broker's transfer to a member that did not take over is repeated.
const REQUEST_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A leader yields when a voter has asked it for pre-votes for this time. A connection that has
/// only failed is back sooner.
const UNREACHED_MAX: Duration = Duration::from_secs(10);

/// A voter that could take over leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TransferTarget {
    id: NodeId,
    /// Last entry that it is known to have.
    matched: Index,
    /// True if it refuses writes because its disk is nearly full.
    read_only: bool,
    /// The last requested transfer to it in this term.
    requested_at: Option<Instant>,
}

impl TransferTarget {
    /// The best target has the highest rank. A member whose applier is slow has the whole log, but
    /// ignores transfers.
    fn rank(&self) -> (Reverse<Option<Instant>>, Index, Reverse<NodeId>) {
        (Reverse(self.requested_at), self.matched, Reverse(self.id))
    }
}

/// A voter that asks this leader for pre-votes.
#[derive(Clone, Copy, Debug)]
enum Unreached {
    Asking {
        first: Instant,
        last: Instant,
    },
    /// This node has yielded. It does so only once, because perhaps no leader can reach the voter.
    Yielded,
}

/// Recent targets of leadership transfers.
#[derive(Debug, Default)]
pub(super) struct TransferAttempts {
    /// Time of the last attempt for each target.
    tried: BTreeMap<NodeId, Instant>,
    /// The requested transfers to each target: their term, their number, and the time of the last.
    /// A transfer that succeeds ends the term.
    requested: BTreeMap<NodeId, (Term, u32, Instant)>,
    unreached: BTreeMap<NodeId, Unreached>,
}

impl TransferAttempts {
    pub(super) fn on_reached(&mut self, peer: NodeId) {
        self.unreached.remove(&peer);
    }

    /// Counts a request for a pre-vote, and returns whether to yield. After a silence longer than
    /// `gap`, the time starts again.
    fn on_pre_vote(&mut self, peer: NodeId, now: Instant, gap: Duration) -> bool {
        let first = match self.unreached.get(&peer) {
            Some(Unreached::Yielded) => return false,
            Some(Unreached::Asking { first, last }) if now.since(*last) <= gap => *first,
            _ => now,
        };
        let must_yield = now.since(first) >= UNREACHED_MAX;
        let state = if must_yield {
            Unreached::Yielded
        } else {
            Unreached::Asking { first, last: now }
        };
        self.unreached.insert(peer, state);
        must_yield
    }

    /// Number of the requested transfers to `to` in `term`, and the time of the last.
    fn requests(&self, to: NodeId, term: Term) -> Option<(u32, Instant)> {
        let &(of, count, at) = self.requested.get(&to)?;
        (of == term).then_some((count, at))
    }

    fn add_request(&mut self, to: NodeId, term: Term, now: Instant) {
        let count = self.requests(to, term).map_or(0, |(count, _)| count);
        self.requested.retain(|_, (of, ..)| *of == term);
        self.requested.insert(to, (term, count + 1, now));
    }

    /// Whether the pause after the last requested transfer has ended: 0, 1, 3, 7 s and so on.
    fn is_request_due(&self, to: NodeId, term: Term, now: Instant) -> bool {
        self.requests(to, term).is_none_or(|(count, at)| {
            let pause = Duration::from_secs((1 << (count - 1).min(8)) - 1);
            now.since(at) >= pause.min(REQUEST_PAUSE_MAX)
        })
    }

    /// Selects the next target: the one with the longest log, among those that accept writes and
    /// were not tried within `pause`. One that has ignored a requested transfer is the last choice.
    fn next(
        &mut self,
        targets: &[TransferTarget],
        now: Instant,
        pause: Duration,
    ) -> Option<NodeId> {
        self.tried.retain(|_, at| now.since(*at) < pause);
        let fit = targets
            .iter()
            .filter(|target| !target.read_only && !self.tried.contains_key(&target.id));
        let target = fit.max_by_key(|target| target.rank())?;
        self.tried.insert(target.id, now);
        Some(target.id)
    }
}

impl<M: StateMachine> Replica<M> {
    /// Transfers the leadership of this node to `to`. An attempt stops all writes for up to an
    /// election timeout, and brokers repeat it. So their target must be able to take over now, and
    /// the pause grows if it does not. In the control group the operator decides.
    pub(super) fn transfer(&mut self, to: NodeId, now: Instant) {
        assert!(self.leads(), "Raft would forward the request");
        self.wake(now);
        let (members, last) = (self.progress(now), self.core.log().last().0);
        let target = members.get(&to);
        let is_ready = target.is_some_and(|progress| {
            progress.has_caught_up(last) && self.peer_has_state(to, progress)
        });
        let (term, before) = (self.core.term(), self.core.transferring_to());
        let is_due = self.transfer_attempts.is_request_due(to, term, now);
        if is_ready && is_due || self.group == CONTROL_GROUP {
            self.core.transfer(to);
            if before != Some(to) && self.core.transferring_to() == Some(to) {
                self.transfer_attempts.add_request(to, term, now);
            }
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
            assert!(to != self.id && !self.is_read_only(to));
            self.record(Event::TransfersLeadership {
                group: self.group,
                to,
                reason: reason.to_owned(),
            });
            self.core.transfer(to);
        }
    }

    /// `peer` has asked this leader for a pre-vote.
    pub(super) fn on_unreached(&mut self, peer: NodeId, now: Instant) {
        let gap = self.profile.election_max() * 2;
        if self.group == CONTROL_GROUP
            && self.core.configuration().voters.contains(&peer.0)
            && self.transfer_attempts.on_pre_vote(peer, now, gap)
        {
            self.yield_leadership(&format!("it cannot reach node {peer}"), now);
        }
    }

    fn transfer_targets(&self, now: Instant) -> Vec<TransferTarget> {
        let voters = self.core.configuration().voters;
        let requests = |id| self.transfer_attempts.requests(id, self.core.term());
        self.progress(now)
            .into_iter()
            .filter(|(id, progress)| *id != self.id && progress.active && voters.contains(&id.0))
            .filter(|(id, progress)| self.peer_has_state(*id, progress))
            .map(|(id, progress)| TransferTarget {
                id,
                matched: progress.matched,
                read_only: self.is_read_only(id),
                requested_at: requests(id).map(|(_, at)| at),
            })
            .collect()
    }

    /// The voter that can take over most quickly; one with a full disk only if there is no other.
    /// The target of a running transfer stays: another one would abort it.
    pub fn best_transfer_target(&self, now: Instant) -> Option<NodeId> {
        let targets = self.transfer_targets(now).into_iter();
        let running = self.core.transferring_to();
        targets
            .max_by_key(|target| (!target.read_only, running == Some(target.id), target.rank()))
            .map(|target| target.id)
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
            requested_at: None,
        }
    }

    #[test]
    fn a_leader_yields_once_for_a_voter_that_keeps_asking() {
        let (mut attempts, peer) = (TransferAttempts::default(), NodeId(2));
        let ask = |attempts: &mut TransferAttempts, seconds: std::ops::Range<u64>| {
            let yields = |second: &u64| attempts.on_pre_vote(peer, at(second * 1_000), PAUSE);
            seconds.filter(yields).collect::<Vec<_>>()
        };
        assert!(ask(&mut attempts, 0..9).is_empty());
        assert_eq!(ask(&mut attempts, 20..60), [30]);
        assert!(ask(&mut attempts, 80..100).is_empty());
        attempts.on_reached(peer);
        assert_eq!(ask(&mut attempts, 100..120), [110]);
    }

    #[test]
    fn a_member_that_has_ignored_a_request_is_the_last_target() {
        let mut attempts = TransferAttempts::default();
        let mut targets = [target(2, 9, false), target(3, 7, false)];
        targets[0].requested_at = Some(at(0));
        assert_eq!(attempts.next(&targets, at(300), PAUSE), Some(NodeId(3)));
        assert_eq!(attempts.next(&targets, at(600), PAUSE), Some(NodeId(2)));
    }

    #[test]
    fn the_pause_between_requests_grows_within_a_term() {
        let (mut attempts, to) = (TransferAttempts::default(), NodeId(2));
        let mut begun = Vec::new();
        for second in (0..100).step_by(3) {
            if attempts.is_request_due(to, Term(2), at(second * 1_000)) {
                attempts.add_request(to, Term(2), at(second * 1_000));
                begun.push(second);
            }
        }
        assert_eq!(begun, [0, 3, 6, 9, 18, 33, 63, 93]);
        assert!(attempts.is_request_due(to, Term(3), at(94_000)));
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
