//! Checkers: each takes the clients' observations and reports what no correct cluster could have
//! done.
//!
//! | checker | question |
//! |---|---|
//! | [`fleet`] | Do the managers' states of services, tasks and workers keep the contract? |
//! | [`Availability`] | Did each planned stop of a task leave enough others that serve? |
//! | [`tasks`] | Did the processes that really ran keep the contract? |
//! | [`streams`] | Did topics and consumer groups keep what clients were told? |
//!
//! The checkers of keys are in [`crate::keys::check`]. A checker reports only
//! what is certainly wrong. If an unknown outcome could explain an observation, it is not reported.

mod availability;
pub mod fleet;
mod streams;
pub mod tasks;
mod transactions;

use scenarios::Failure;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

pub use availability::Availability;
pub use streams::streams;
pub use transactions::transactions;

#[derive(Clone, Debug, Default)]
pub struct CheckResults {
    /// Measured values by name.
    pub measures: BTreeMap<String, f64>,
    pub failures: Vec<Failure>,
    /// Rare events that were seen. An event can occur more than once.
    pub probes: Vec<&'static str>,
}

/// The rule that a finding violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rule {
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
