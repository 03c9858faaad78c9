//! Checkers: each takes the clients' observations and reports what no correct cluster could have
//! done.
//!
//! | checker | question |
//! |---|---|
//! | [`linearizable`] | Is there one order of all operations that explains every answer? |
//! | [`revisions`] | Are write revisions unique, and do they follow real time across all keys? |
//! | [`sessions`] | Did each logical write happen at most once, and exactly once if acknowledged? |
//! | [`durability`] | Is each acknowledged write in the log, and is the final state its replay? |
//! | [`watch`] | Did a watcher get exactly the log's events: no gap, no duplicate, no reordering? |
//! | [`stale`] | Did reads that may be stale state their age and revision correctly? |
//! | [`ranges`] | Did each range read show the state at one revision? |
//! | [`fleet`] | Do the managers' states of services, tasks and workers keep the contract? |
//! | [`Availability`] | Did each planned stop of a task leave enough others that serve? |
//! | [`tasks`] | Did the processes that really ran keep the contract? |
//! | [`streams`] | Did topics and consumer groups keep what clients were told? |
//!
//! `linearizable` and `revisions` need only the history. The others also take the *event log*: all
//! changes in order, as a watch from revision 1 shows them after the faults. A checker reports only
//! what is certainly wrong. If an unknown outcome could explain an observation, it is not reported.

mod availability;
mod counterexample;
mod durability;
pub mod fleet;
mod hints;
mod linearizable;
mod log;
mod model;
mod partition;
mod ranges;
mod revisions;
mod search;
mod sessions;
mod stale;
mod streams;
pub mod tasks;
mod transactions;
mod watch;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use availability::Availability;
pub use counterexample::{Counterexample, counterexample};
pub use durability::durability;
pub use linearizable::{STEPS_MAX, Verdict, Violation, linearizable, linearizable_within};
pub use ranges::ranges;
pub use revisions::revisions;
pub use sessions::sessions;
pub use stale::{StaleRules, stale};
pub use streams::streams;
pub use transactions::transactions;
pub use watch::{WatchRecord, WatchStep, watch};

/// The rule that a finding violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rule {
    /// The event log is in order: revisions never fall, and no key is written twice at one
    /// revision.
    LogOrder,
    /// No two acknowledged writes have the same revision.
    RevisionUnique,
    /// A write has a higher revision than everything that was known before it was called.
    RevisionRealTime,
    /// A logical write takes effect at most once, and never after it was refused.
    AtMostOnce,
    /// An acknowledged write is in the log, at the revision that was acknowledged.
    Durable,
    /// Each logical write is acknowledged at most once.
    AcknowledgedOnce,
    /// A replay of the log gives the final state.
    FinalState,
    /// A watch shows the log's events in order, without gaps or duplicates.
    WatchExact,
    /// A watch reports compaction only for compacted revisions.
    WatchCompaction,
    /// A stale read states age and revision, as its consistency requires.
    ReadMarked,
    /// A read shows what the key held at a revision that the node had applied.
    ReadCommitted,
    /// The applied revision does not fall on one connection.
    ReadMonotonic,
    /// A bounded read is not older than it states.
    AgeTruthful,
    /// A range read shows the state at one revision, which is new enough for its consistency.
    RangeConsistent,
    /// Observed and desired state of a task only move forward.
    Forward,
    /// Tasks are assigned only to workers that match.
    TaskPlace,
    /// Reservations never exceed a worker's capacity.
    Reservations,
    /// Every change of a task's state has an event.
    Explained,
    /// A single-writer volume has at most one writer at any time.
    SingleWriter,
    /// A task runs on one worker, one attempt at a time.
    OneAttempt,
    /// Two processes run in one slot only during a replacement, which ends.
    SlotDoubled,
    /// A slot has few tasks, ended ones included.
    SlotBounded,
    /// A removed worker does not join again until an operator allows it.
    StaysOut,
    /// An edit with a condition replaces the version that its client had read, and no other.
    EditOnce,
}

/// An observation that no correct cluster could cause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// The violated rule.
    pub rule: Rule,
    /// What was observed and why it is wrong.
    pub text: String,
}

impl Finding {
    pub(crate) fn new(rule: Rule, text: String) -> Self {
        Self { rule, text }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.text)
    }
}
