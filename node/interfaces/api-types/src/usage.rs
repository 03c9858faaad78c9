//! The processor time and memory that tasks use.

use base::types::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsageAnswer {
    /// The tasks that have a process.
    pub tasks: Vec<TaskUsage>,
    /// One sentence for each worker that did not respond.
    pub errors: Vec<String>,
}

/// What the processes of a task use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskUsage {
    pub task: TaskId,
    pub service: String,
    pub slot: u64,
    pub node: String,
    /// Time of the measurement, by the worker's clock.
    pub measured_ms: u64,
    /// Processor time since the start of the attempt.
    pub cpu_ms: u64,
    /// Resident memory.
    pub memory_bytes: u64,
    pub processes: u64,
}
