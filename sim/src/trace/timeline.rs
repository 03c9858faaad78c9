//! Data for the timeline of a run: states of nodes, faults, and results of client operations.
//!
//! Recorded only if lines are recorded. Times are virtual microseconds since the start of the
//! simulation. Nothing here is part of the trace hash: everything follows from events that are.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// Start of clients and faults.
    pub start_us: u64,
    /// End of all faults.
    pub calm_us: u64,
    /// End of the run.
    pub end_us: u64,
    /// When each acknowledged write was answered.
    pub acknowledged_us: Vec<u64>,
    /// When each refused operation was answered.
    pub refused_us: Vec<u64>,
    /// When each operation with unknown outcome was sent.
    pub unknown_us: Vec<u64>,
    /// State changes of nodes, in order of time.
    pub state_changes: Vec<StateChange>,
    /// Faults, in the order in which they ended.
    pub fault_intervals: Vec<FaultInterval>,
}

/// A state change of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChange {
    pub at_us: u64,
    /// Name of the node.
    pub place: String,
    pub state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// The process runs, but has no role in the cluster yet.
    Starting,
    Leader,
    Follower,
    /// It requests votes.
    Candidate,
    /// It receives the log, but has no vote.
    Learner,
    /// The process does not run.
    Down,
    /// The process is paused by a signal.
    Paused,
    /// The process continues in the state that it had before its pause.
    Resumed,
}

/// A fault. Start and end are equal if it has no duration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultInterval {
    /// Name of the node, or `net`.
    pub place: String,
    pub kind: FaultKind,
    pub from_us: u64,
    pub to_us: u64,
    /// Short description.
    pub text: String,
}

/// The faulty component.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultKind {
    Cut,
    Disk,
    Clock,
}
