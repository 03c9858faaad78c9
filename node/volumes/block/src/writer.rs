//! The writer's decisions: which epoch it asks for, and until when it holds its lease.
//!
//! `device` sends the requests and keeps the timers. The decisions are here, apart from its tasks,
//! so that a model checker can drive them together with those of the replicas.

use crate::command::Attach;
use crate::header::{Outcome, Verdict};
use base::time::Instant;
use std::time::Duration;

/// What a writer does after the response to its `Attach`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttachStep {
    /// The epoch is its own. It has no lease yet.
    Attached,
    /// The managers have chosen another writer, so it gives up.
    Fenced,
    /// It asked for the wrong epoch, and sends this request instead.
    Retry(Attach),
}

impl Attach {
    pub fn next_step(mut self, outcome: &Outcome) -> AttachStep {
        // Judge by the header and not the verdict: an earlier attempt may have succeeded although
        // its response was lost.
        if outcome.header.is_writer(self.attachment) {
            return AttachStep::Attached;
        }
        // Only a newer generation is final. A wrong epoch is retried with the next one.
        if outcome.verdict() == Verdict::Fenced {
            return AttachStep::Fenced;
        }
        self.attachment.epoch = outcome.header.attachment.epoch + 1;
        self.predecessor = Some(outcome.header.attachment.nonce);
        AttachStep::Retry(self)
    }
}

/// A lease on its writer's clock. [`lease`](crate::lease) explains why two of them never overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterLease {
    duration: Duration,
    expiry: Instant,
}

impl WriterLease {
    /// It is not held before the first renewal.
    pub fn new(duration: Duration) -> Self {
        WriterLease {
            duration,
            expiry: Instant::default(),
        }
    }

    /// Records the response to a renewal that was sent at `sent`, and returns whether it succeeded.
    /// `verdict` is `None` if the outcome is unknown.
    pub fn on_renewal(&mut self, sent: Instant, verdict: Option<Verdict>) -> bool {
        let is_granted = verdict == Some(Verdict::Applied);
        if is_granted {
            self.expiry = self.expiry.max(sent.plus(self.duration));
        }
        is_granted
    }

    pub fn is_held(&self, now: Instant) -> bool {
        now < self.expiry
    }

    pub fn expiry(&self) -> Instant {
        self.expiry
    }
}
