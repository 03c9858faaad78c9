//! Proposals in progress, and when their requesters get a response.
//!
//! A proposal is identified by the nonce of this start and a sequence number, which are part of the
//! entry's context. The response follows when an entry is applied at its index: the outcome if it
//! is the same entry, or "not executed, retry" if another entry took its place (then the proposal
//! can never commit).
//!
//! Until then the outcome is unknown, and an expired deadline reports that. Losing leadership does
//! not fail a command: the next leader may have the entry and commit it. The response to a
//! configuration change follows a little later, when a majority has recorded its commit.

use super::{Effect, Failure, Notice, RequestId, Response};
use crate::raft::core::{decode_context, encode_context};
use crate::state_machine::{AppliedEntry, StateMachine};
use base::time::Instant;
use base::types::Index;
use std::collections::{BTreeMap, BTreeSet};

struct Pending {
    request: RequestId,
    /// True for a configuration change.
    is_change: bool,
    /// Index of the proposed entry.
    index: Index,
    /// Time of the proposal.
    since: Instant,
    /// Time at which the request fails.
    deadline: Instant,
}

/// All proposals of this node that are in progress and have a requester.
#[derive(Default)]
pub(super) struct Proposals {
    /// Distinguishes this start of the node from all others.
    nonce: u64,
    /// Last sequence number.
    sequence: u64,
    /// Proposals by sequence number.
    pending: BTreeMap<u64, Pending>,
    /// Keys of `pending`, by index and sequence number.
    by_index: BTreeSet<(Index, u64)>,
    /// Configuration changes that are applied, but not confirmed.
    unconfirmed: Vec<Pending>,
}

impl Proposals {
    /// `nonce` must be new at each start.
    pub(super) fn new(nonce: u64) -> Self {
        Proposals {
            nonce,
            ..Proposals::default()
        }
    }

    /// A context that no other proposal of this node has had, also before a restart.
    pub(super) fn next_context(&mut self) -> Vec<u8> {
        self.sequence += 1;
        encode_context(self.nonce, self.sequence)
    }

    /// Records that the proposal with the last context is in the log at `index`.
    pub(super) fn insert(
        &mut self,
        index: Index,
        request: Option<RequestId>,
        is_change: bool,
        deadline: Instant,
        since: Instant,
    ) {
        let Some(request) = request else { return };
        assert!(
            !self.pending.contains_key(&self.sequence),
            "a context is used twice"
        );
        self.by_index.insert((index, self.sequence));
        let pending = Pending {
            request,
            is_change,
            index,
            since,
            deadline,
        };
        self.pending.insert(self.sequence, pending);
    }

    /// Number of proposals in progress.
    pub(super) fn len(&self) -> usize {
        self.pending.len() + self.unconfirmed.len()
    }

    /// Handles an applied entry: responds to its proposer, and fails all other proposals that
    /// waited for its index.
    pub(super) fn applied<M: StateMachine>(
        &mut self,
        entry: AppliedEntry<M::Outcome>,
        now: Instant,
        effects: &mut Vec<Effect<M>>,
    ) {
        // Entries from other nodes, or from before a restart, may carry the same sequence number.
        // Only the nonce tells them apart.
        let own = decode_context(&entry.context).filter(|(nonce, _)| *nonce == self.nonce);
        if let Some(pending) = own.and_then(|(_, sequence)| self.take(sequence)) {
            // Otherwise the requester gets the outcome of another command.
            debug_assert_eq!(pending.index, entry.index);
            if pending.is_change {
                self.unconfirmed.push(pending);
            } else {
                let answer = Response::Applied {
                    outcome: entry.outcome,
                    took: now.since(pending.since),
                };
                effects.push(Effect::Notify(Notice::Response(pending.request, answer)));
            }
        }
        // Only one entry is ever committed at an index. Any other proposal at or below this one was
        // overwritten and can never commit, so its requester can safely retry.
        self.fail_through(entry.index, Failure::Superseded, effects);
        // A proposal that was left behind here would wait until its deadline.
        debug_assert!(self.by_index.first().is_none_or(|key| key.0 > entry.index));
    }

    /// True if a requester waits for the confirmation of a configuration change.
    pub(super) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Handles the confirmation of the applied configuration changes.
    pub(super) fn confirm_changes<M: StateMachine>(&mut self, effects: &mut Vec<Effect<M>>) {
        for pending in std::mem::take(&mut self.unconfirmed) {
            let notice = Notice::Response(pending.request, Response::Confirmed);
            effects.push(Effect::Notify(notice));
        }
    }

    /// Handles the loss of leadership before the applied changes were confirmed.
    pub(super) fn fail_unconfirmed<M: StateMachine>(&mut self, effects: &mut Vec<Effect<M>>) {
        for pending in std::mem::take(&mut self.unconfirmed) {
            effects.push(failed(&pending, Failure::Unconfirmed));
        }
    }

    /// Fails all proposals at or below `index`. The caller chooses `failure`, because only it knows
    /// whether they certainly did not commit.
    pub(super) fn fail_through<M: StateMachine>(
        &mut self,
        index: Index,
        failure: Failure,
        effects: &mut Vec<Effect<M>>,
    ) {
        while let Some(&(place, sequence)) = self.by_index.first() {
            if place > index {
                return;
            }
            if let Some(pending) = self.take(sequence) {
                effects.push(failed(&pending, failure));
            }
        }
    }

    /// Fails proposals whose deadline has passed, and those in `abandoned`, which is sorted.
    pub(super) fn expire<M: StateMachine>(
        &mut self,
        abandoned: &[RequestId],
        now: Instant,
        effects: &mut Vec<Effect<M>>,
    ) {
        let is_over = |pending: &Pending| {
            pending.deadline <= now || abandoned.binary_search(&pending.request).is_ok()
        };
        let late = self.pending.iter().filter(|(_, pending)| is_over(pending));
        let late: Vec<u64> = late.map(|(sequence, _)| *sequence).collect();
        // The entry stays in the log and may still commit, so a timeout means "outcome unknown".
        for sequence in late {
            if let Some(pending) = self.take(sequence) {
                effects.push(failed(&pending, Failure::TimedOut));
            }
        }
        for pending in self.unconfirmed.extract_if(.., |pending| is_over(pending)) {
            effects.push(failed(&pending, Failure::Unconfirmed));
        }
    }

    /// Fails all proposals with an unknown outcome: other members may still commit them.
    pub(super) fn fail_all<M: StateMachine>(&mut self, effects: &mut Vec<Effect<M>>) {
        self.by_index.clear();
        let pending = std::mem::take(&mut self.pending).into_values();
        for pending in pending.chain(std::mem::take(&mut self.unconfirmed)) {
            effects.push(failed(&pending, Failure::Ended));
        }
    }

    /// Panics if a proposal is not found by its index. Takes constant time.
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.pending.len(), self.by_index.len());
        if let Some((sequence, pending)) = self.pending.last_key_value() {
            assert!(*sequence <= self.sequence);
            assert!(self.by_index.contains(&(pending.index, *sequence)));
        }
    }

    fn take(&mut self, sequence: u64) -> Option<Pending> {
        let pending = self.pending.remove(&sequence)?;
        self.by_index.remove(&(pending.index, sequence));
        Some(pending)
    }
}

fn failed<M: StateMachine>(pending: &Pending, failure: Failure) -> Effect<M> {
    Effect::Notify(Notice::Response(pending.request, Response::Failed(failure)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TextMap;
    use base::types::{Revision, Term};
    use bytes::Bytes;
    use std::time::Duration;

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds))
    }

    /// Proposals with one command, or one configuration change, at `index`; and its context.
    fn propose(index: u64, is_change: bool) -> (Proposals, Bytes) {
        let mut all = Proposals::new(7);
        let context = all.next_context();
        all.insert(Index(index), Some(RequestId(1)), is_change, at(5), at(0));
        (all, context.into())
    }

    /// Applies an entry; returns the answers.
    fn apply(all: &mut Proposals, index: u64, context: &Bytes) -> Vec<Response<Bytes>> {
        let entry = AppliedEntry {
            index: Index(index),
            term: Term(1),
            context: context.clone(),
            outcome: Some("done".into()),
            entry_hash: 0,
            state_hash: 0,
            revision: Revision(0),
            conf: None,
        };
        let mut effects = Vec::new();
        all.applied(entry, at(1), &mut effects);
        answers(effects)
    }

    fn answers(effects: Vec<Effect<TextMap>>) -> Vec<Response<Bytes>> {
        let answers = effects.into_iter().map(|effect| match effect {
            Effect::Notify(Notice::Response(RequestId(1), answer)) => answer,
            _ => panic!("unexpected effect"),
        });
        answers.collect()
    }

    #[test]
    fn an_applied_entry_returns_its_outcome_to_the_proposer() {
        let (mut all, context) = propose(4, false);
        let answer = Response::Applied {
            outcome: Some("done".into()),
            took: Duration::from_secs(1),
        };
        assert_eq!(apply(&mut all, 4, &context), [answer]);
        assert_eq!(all.len(), 0);
    }

    #[test]
    fn another_entry_at_the_index_means_not_executed() {
        let (mut all, _) = propose(4, false);
        let foreign = encode_context(8, 1).into();
        assert_eq!(apply(&mut all, 3, &foreign), []);
        let superseded = Response::Failed(Failure::Superseded);
        assert_eq!(apply(&mut all, 4, &foreign), [superseded]);
    }

    #[test]
    fn a_configuration_change_is_answered_when_it_is_confirmed() {
        let (mut all, context) = propose(4, true);
        assert_eq!(apply(&mut all, 4, &context), []);
        assert_eq!(all.len(), 1);
        let mut effects = Vec::new();
        all.confirm_changes(&mut effects);
        assert_eq!(answers(effects), [Response::Confirmed]);
    }

    #[test]
    fn an_unconfirmed_configuration_change_has_an_unknown_outcome() {
        for loses_leadership in [true, false] {
            let (mut all, context) = propose(4, true);
            apply(&mut all, 4, &context);
            let mut effects = Vec::new();
            if loses_leadership {
                all.fail_unconfirmed(&mut effects);
            } else {
                all.expire(&[], at(5), &mut effects);
            }
            assert_eq!(answers(effects), [Response::Failed(Failure::Unconfirmed)]);
            assert_eq!(all.len(), 0);
        }
    }

    #[test]
    fn a_proposal_fails_at_its_deadline_or_when_its_requester_has_gone() {
        let (mut all, _) = propose(4, false);
        let mut effects = Vec::new();
        all.expire(&[], at(4), &mut effects);
        assert!(effects.is_empty());
        all.expire(&[], at(5), &mut effects);
        assert_eq!(answers(effects), [Response::Failed(Failure::TimedOut)]);
        let (mut all, _) = propose(4, false);
        let mut effects = Vec::new();
        all.expire(&[RequestId(1)], at(1), &mut effects);
        assert_eq!(answers(effects).len(), 1);
    }
}
