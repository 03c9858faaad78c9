//! Pending reads: linearizable reads are collected into read-index requests, then wait until the
//! state has reached the confirmed index.
//!
//! This is the read-index algorithm of the Raft thesis (6.4). A node cannot simply read its own
//! state: it may lag, or be a leader that was replaced without knowing it. So the leader notes its
//! commit index and confirms with a quorum that it still leads. A state that has reached that index
//! contains every write that was acknowledged before the read began.
//!
//! The age of a bounded or local read is the time since the start of the last confirmed request
//! whose index the state has reached: the response contains every write that was acknowledged
//! before that start. Requests wait for a leader and its first commit, because raft-rs would drop
//! them silently. Requests that got lost in a new term or on the network are repeated with a new
//! context, never the old one.

use super::{Effect, Failure, Notice, RequestId};
use crate::raft::core::{decode_context, encode_context};
use crate::state_machine::StateMachine;
use base::time::Instant;
use base::types::{Consistency, Index};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of read-index requests in flight; further reads wait for the next one. Each
/// request costs a round trip to every peer, so a few large ones serve more reads than many small
/// ones. The second keeps reads going if the first is lost.
const REQUESTS_MAX: usize = 2;

/// The retry timeout doubles with each retry, up to this multiple of its minimum. With a fixed
/// timeout below the round-trip time, every request would be abandoned before its response arrived.
const RETRY_FACTOR_MAX: u32 = 16;

/// Age from which a local or bounded read also starts a read-index request in the background.
const REFRESH_AGE: Duration = Duration::from_millis(100);

struct Read {
    request: RequestId,
    /// Time at which the read fails.
    deadline: Instant,
}

/// One round of leadership confirmation, shared by a batch of reads.
struct ReadIndexRequest {
    /// When the request was started, which is after all of its reads arrived.
    started: Instant,
    /// The reads that wait for the request.
    reads: Vec<Read>,
}

/// All pending reads of this node.
#[derive(Default)]
pub(super) struct Reads {
    /// Distinguishes this start of the node from all others.
    nonce: u64,
    /// Number of the last request.
    sequence: u64,
    /// Reads that are not part of a request yet.
    queued: Vec<Read>,
    /// Requests in progress, by number.
    requests: BTreeMap<u64, ReadIndexRequest>,
    /// Confirmed requests, by index and number, until the state has reached the index.
    waiting: BTreeMap<(Index, u64), ReadIndexRequest>,
    /// The state contains every write that was acknowledged before this time.
    fresh_as_of: Option<Instant>,
    /// True if a request should be started even without waiting reads, to keep the age low.
    refresh: bool,
    /// Twice the duration of the last request, or twice the wait for the last lost one.
    timeout: Duration,
}

impl Reads {
    /// `nonce` must be new at each start.
    pub(super) fn new(nonce: u64) -> Self {
        Reads {
            nonce,
            ..Reads::default()
        }
    }

    /// True if no read waits.
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty()
            && self.requests.is_empty()
            && self.waiting.is_empty()
            && !self.refresh
    }

    /// Number of reads that wait.
    pub(super) fn len(&self) -> usize {
        let requests = self.requests.values().chain(self.waiting.values());
        self.queued.len() + requests.map(|request| request.reads.len()).sum::<usize>()
    }

    /// Panics if the requests in progress exceed their bound, or if a context could repeat.
    pub(super) fn check_invariants(&self) {
        assert!(self.requests.len() <= REQUESTS_MAX);
        assert!(
            self.requests
                .keys()
                .all(|sequence| *sequence <= self.sequence)
        );
    }

    /// Adds a read. True if it can be served immediately.
    pub(super) fn push(
        &mut self,
        request: RequestId,
        consistency: Consistency,
        deadline: Instant,
        now: Instant,
    ) -> bool {
        let age = self.age(now);
        let at_once = match consistency {
            Consistency::Linearizable => false,
            Consistency::Local => true,
            Consistency::Bounded { max_age } => age.is_some_and(|age| age <= max_age),
        };
        // Only a majority can confirm that no other leader has accepted a write.
        assert!(!at_once || !matches!(consistency, Consistency::Linearizable));
        if at_once {
            // Refresh ahead of time, so that later bounded reads need not wait for a quorum.
            self.refresh |= age.is_none_or(|age| age > REFRESH_AGE);
        } else {
            // Never join a request that is in flight: its index may be older than a write that was
            // acknowledged just before this read arrived.
            self.queued.push(Read { request, deadline });
        }
        at_once
    }

    /// Starts a new request if one is needed and possible; returns its context.
    pub(super) fn start_request(&mut self, now: Instant) -> Option<Vec<u8>> {
        let wanted = !self.queued.is_empty() || (self.refresh && self.requests.is_empty());
        if !wanted || self.requests.len() >= REQUESTS_MAX {
            return None;
        }
        self.refresh = false;
        self.sequence += 1;
        let request = ReadIndexRequest {
            started: now,
            reads: std::mem::take(&mut self.queued),
        };
        // A late response to an earlier request must not confirm reads that began after it.
        assert!(!self.requests.contains_key(&self.sequence));
        self.requests.insert(self.sequence, request);
        Some(encode_context(self.nonce, self.sequence))
    }

    /// Handles a confirmation: the reads of the request can be served once the state has reached
    /// `index`.
    pub(super) fn confirmed(&mut self, context: &[u8], index: Index, now: Instant) {
        let context = Bytes::copy_from_slice(context);
        // Sequence numbers start again after a restart. Without the nonce, a delayed response to
        // the previous process could confirm a new read with an old index.
        let own = decode_context(&context).filter(|(nonce, _)| *nonce == self.nonce);
        if let Some((_, sequence)) = own
            && let Some(request) = self.requests.remove(&sequence)
        {
            self.timeout = now.since(request.started) * 2;
            self.waiting.insert((index, sequence), request);
        }
    }

    /// Releases the reads whose confirmed index is at most `applied`.
    pub(super) fn applied<M: StateMachine>(
        &mut self,
        applied: Index,
        effects: &mut Vec<Effect<M>>,
    ) {
        while let Some(first) = self.waiting.first_entry() {
            if first.key().0 > applied {
                return;
            }
            let done = first.remove();
            // The start of the request, not its confirmation: writes that were acknowledged in
            // between may be missing from the state.
            self.fresh_as_of = self.fresh_as_of.max(Some(done.started));
            if !done.reads.is_empty() {
                let ready = done.reads.into_iter().map(|read| read.request).collect();
                effects.push(Effect::Notify(Notice::ReadsReady(ready)));
            }
        }
    }

    /// Upper bound of the age of the state; none if unknown.
    pub(super) fn age(&self, now: Instant) -> Option<Duration> {
        self.fresh_as_of.map(|moment| now.since(moment))
    }

    /// Queues the reads of all requests in flight again, because requests of a previous term get no
    /// response.
    pub(super) fn retry_all(&mut self) {
        let requests = std::mem::take(&mut self.requests).into_values();
        self.queued
            .extend(requests.flat_map(|request| request.reads));
    }

    /// Repeats requests that got lost, and fails reads whose deadline has passed. `retry` is the
    /// shortest time after which a request counts as lost.
    pub(super) fn retry_and_expire<M: StateMachine>(
        &mut self,
        now: Instant,
        retry: Duration,
        effects: &mut Vec<Effect<M>>,
    ) {
        let count = cfg!(debug_assertions).then(|| self.len() + effects.len());
        let wait = self.timeout.clamp(retry, retry * RETRY_FACTOR_MAX);
        let lost = self
            .requests
            .extract_if(.., |_, request| now.since(request.started) >= wait);
        for (_, request) in lost {
            self.queued.extend(request.reads);
            self.timeout = wait * 2;
        }
        expire(&mut self.queued, now, effects);
        for request in self.waiting.values_mut() {
            expire(&mut request.reads, now, effects);
        }
        // Requests without reads only lower the age, and would pile up while nothing is applied.
        // The first one stays, so that the age also advances on a node that is always behind.
        let first = self.waiting.keys().next().copied();
        let is_needed = |key: &_, request: &mut ReadIndexRequest| {
            Some(*key) == first || !request.reads.is_empty()
        };
        self.waiting.retain(is_needed);
        // No read is dropped silently: each one still waits, or has been failed.
        debug_assert_eq!(count, Some(self.len() + effects.len()));
    }

    pub(super) fn fail_all<M: StateMachine>(&mut self, effects: &mut Vec<Effect<M>>) {
        let requests = std::mem::take(&mut self.requests).into_values();
        let waiting = std::mem::take(&mut self.waiting).into_values();
        let reads = requests.chain(waiting).flat_map(|request| request.reads);
        for read in reads.chain(std::mem::take(&mut self.queued)) {
            effects.push(failed(&read, Failure::Ended));
        }
    }
}

fn failed<M: StateMachine>(read: &Read, failure: Failure) -> Effect<M> {
    Effect::Notify(Notice::ReadFailed(read.request, failure))
}

/// Fails the reads whose deadline has passed.
fn expire<M: StateMachine>(reads: &mut Vec<Read>, now: Instant, effects: &mut Vec<Effect<M>>) {
    for late in reads.extract_if(.., |read| read.deadline <= now) {
        effects.push(failed(&late, Failure::TimedOut));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TextMap;

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    const RETRY: Duration = Duration::from_millis(300);

    /// One pending linearizable read.
    fn reads() -> Reads {
        let mut reads = Reads::new(1);
        assert!(!reads.push(RequestId(1), Consistency::Linearizable, at(1_000), at(0)));
        reads
    }

    /// Whether reads can be served when the state reaches `index`.
    fn is_served(reads: &mut Reads, index: u64) -> bool {
        let mut effects: Vec<Effect<TextMap>> = Vec::new();
        reads.applied(Index(index), &mut effects);
        !effects.is_empty()
    }

    #[test]
    fn a_linearizable_read_waits_for_its_request_and_for_the_state() {
        let mut reads = reads();
        let context = reads.start_request(at(1)).expect("a request starts");
        reads.confirmed(&context, Index(7), at(2));
        assert!(!is_served(&mut reads, 6));
        assert!(is_served(&mut reads, 7));
        assert_eq!(reads.age(at(11)), Some(Duration::from_millis(10)));
    }

    #[test]
    fn a_lost_read_index_request_is_repeated() {
        let mut reads = reads();
        let first = reads.start_request(at(0)).expect("a request starts");
        reads.retry_and_expire::<TextMap>(at(300), RETRY, &mut Vec::new());
        let second = reads.start_request(at(300)).expect("it is repeated");
        assert_ne!(first, second, "a context is never used twice");
        reads.confirmed(&first, Index(1), at(301));
        assert!(
            !is_served(&mut reads, 1),
            "a late response to a lost request serves no reads"
        );
    }

    #[test]
    fn a_request_that_takes_longer_than_the_retry_is_answered_in_the_end() {
        let mut reads = reads();
        let (took, mut started, mut context) = (500, 0, reads.start_request(at(0)).unwrap());
        for now in (0..1_000).step_by(10) {
            if now == started + took {
                reads.confirmed(&context, Index(1), at(now));
            }
            if is_served(&mut reads, 1) {
                assert_eq!(now, 300 + took, "the second request was waited for");
                return;
            }
            reads.retry_and_expire::<TextMap>(at(now), RETRY, &mut Vec::new());
            if let Some(next) = reads.start_request(at(now)) {
                (started, context) = (now, next);
            }
        }
        panic!("the read was never served");
    }

    #[test]
    fn a_new_term_repeats_requests_immediately() {
        let mut reads = reads();
        let first = reads.start_request(at(0)).expect("a request starts");
        assert_eq!(reads.start_request(at(1)), None);
        reads.retry_all();
        let second = reads.start_request(at(1)).expect("it is repeated");
        reads.confirmed(&first, Index(1), at(2));
        assert!(
            !is_served(&mut reads, 1),
            "the response of the old term is ignored"
        );
        reads.confirmed(&second, Index(1), at(2));
        assert!(is_served(&mut reads, 1));
    }

    #[test]
    fn a_bounded_read_is_only_served_if_the_state_is_recent_enough() {
        let mut reads = Reads::new(1);
        reads.refresh = true;
        let context = reads.start_request(at(0)).expect("one in the background");
        reads.confirmed(&context, Index(1), at(1));
        is_served(&mut reads, 1);
        let bounded = Consistency::Bounded {
            max_age: Duration::from_millis(50),
        };
        assert!(reads.push(RequestId(1), bounded, at(1_000), at(50)));
        assert!(!reads.push(RequestId(2), bounded, at(1_000), at(51)));
        assert!(reads.start_request(at(51)).is_some());
    }

    #[test]
    fn a_local_read_refreshes_a_state_that_is_old_or_of_unknown_age() {
        let mut reads = Reads::new(1);
        let mut request_at = |ms| {
            assert!(reads.push(RequestId(ms), Consistency::Local, at(1_000), at(ms)));
            let context = reads.start_request(at(ms))?;
            reads.confirmed(&context, Index(1), at(ms));
            assert!(!is_served(&mut reads, 1), "no read waits for it");
            Some(ms)
        };
        let requests = [0, 1, 100, 101, 102, 500].map(&mut request_at);
        assert_eq!(requests, [Some(0), None, None, Some(101), None, Some(500)]);
    }

    #[test]
    fn a_read_fails_at_its_deadline() {
        let mut reads = reads();
        let mut effects: Vec<Effect<TextMap>> = Vec::new();
        reads.retry_and_expire(at(1_000), RETRY, &mut effects);
        let [Effect::Notify(Notice::ReadFailed(read, failure))] = effects[..] else {
            panic!("one read fails");
        };
        assert_eq!((read, failure), (RequestId(1), Failure::TimedOut));
    }

    #[test]
    fn requests_do_not_pile_up_while_nothing_is_applied() {
        let mut reads = Reads::new(1);
        for ms in 1..=100 {
            let (consistency, deadline) = match ms {
                50 => (Consistency::Linearizable, at(1_000)),
                51.. => (Consistency::Linearizable, at(ms + 1)),
                _ => (Consistency::Local, at(ms + 1)),
            };
            reads.push(RequestId(ms), consistency, deadline, at(ms));
            let context = reads.start_request(at(ms)).expect("a request starts");
            reads.confirmed(&context, Index(ms), at(ms));
        }
        reads.retry_and_expire::<TextMap>(at(200), RETRY, &mut Vec::new());
        assert_eq!(reads.waiting.len(), 2);
        assert!(!is_served(&mut reads, 1));
        assert_eq!(reads.age(at(201)), Some(Duration::from_millis(200)));
        assert!(is_served(&mut reads, 50));
    }
}
