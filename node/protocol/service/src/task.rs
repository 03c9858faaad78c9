//! The states of a task and their order (docs/reference/orchestration.md, section 2).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// State of a task. It only moves forward: a report with a lower or equal rank is outdated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Created, but not assigned to a worker.
    #[default]
    Pending,
    /// Assigned to a worker, which may not know yet.
    Assigned,
    /// The worker has stored it and fetches what it needs.
    Preparing,
    /// The process runs, but its health is not known yet.
    Starting,
    /// The process runs and is healthy, or has no health check.
    Running,
    /// It was told to stop, and its grace period runs.
    Stopping,
    /// It exited with code 0.
    Complete,
    /// It ended with another code, was killed for memory, or failed its health check.
    Failed,
    /// It cannot run on this worker.
    Rejected,
    /// It ended because it was told to, or was never started.
    Stopped,
}

impl State {
    /// In order of rank.
    pub const ALL: [State; 10] = [
        State::Pending,
        State::Assigned,
        State::Preparing,
        State::Starting,
        State::Running,
        State::Stopping,
        State::Complete,
        State::Failed,
        State::Rejected,
        State::Stopped,
    ];

    /// Position in the life of a task. The four final states share the last rank, so none replaces
    /// another.
    pub fn rank(self) -> u8 {
        match self {
            State::Pending => 0,
            State::Assigned => 1,
            State::Preparing => 2,
            State::Starting => 3,
            State::Running => 4,
            State::Stopping => 5,
            State::Complete | State::Failed | State::Rejected | State::Stopped => 6,
        }
    }

    /// Whether the task has ended.
    pub fn is_end(self) -> bool {
        self.rank() == 6
    }

    /// Whether a report of `next` is newer than this state.
    pub fn may_become(self, next: State) -> bool {
        self.rank() < next.rank()
    }

    /// Whether a worker has it, so that it uses resources and perhaps volumes.
    pub fn is_on_worker(self) -> bool {
        (1..6).contains(&self.rank())
    }
}

impl fmt::Display for State {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The name in JSON.
        self.serialize(out)
    }
}

/// What managers want a task to do. Only moves down this list.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Desired {
    #[default]
    Run,
    /// It must end. Its slot gets another task.
    Stop,
    /// It must end and is then deleted, together with its slot.
    Remove,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_never_moves_back_and_final_states_are_final() {
        for from in State::ALL {
            for to in State::ALL {
                assert_eq!(from.may_become(to), from.rank() < to.rank());
                if from.is_end() {
                    assert!(!from.may_become(to), "{from} -> {to}");
                }
            }
        }
    }

    #[test]
    fn displayed_names_equal_json_names() {
        for state in State::ALL {
            let json = serde_json::to_string(&state).unwrap();
            assert_eq!(json, format!("\"{state}\""));
        }
    }
}
