//! What tasks and machines use.

use base::types::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
    /// CPU time since the start of the attempt.
    pub cpu_ms: u64,
    /// Resident memory.
    pub memory_bytes: u64,
    pub processes: u64,
}

/// What the machines of workers use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodesUsageAnswer {
    /// By the name of the worker.
    pub nodes: BTreeMap<String, NodeUsage>,
    /// One sentence for each worker that is down or did not respond.
    pub errors: Vec<String>,
}

/// What one machine uses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeUsage {
    /// Null in the worker's first seconds.
    pub latest: Option<UsageSample>,
    pub memory_bytes_max: u64,
    /// Size of the file system with the worker's data directory.
    pub disk_bytes_max: u64,
    /// Disk use by `NAME.COPY`. Measured in the background after a request without parameters.
    pub volumes_bytes: BTreeMap<String, u64>,
    /// The last hour, oldest first: of the service in the request, or else of its node.
    pub history: Vec<UsageSample>,
}

/// The usage of a machine, or of a service on it, during about ten seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UsageSample {
    /// Time since their end, so that clocks need not agree.
    pub age_ms: u64,
    /// Of all cores for a machine, and of one core for a service.
    pub cpu_percent: f32,
    pub memory_bytes: u64,
    /// Only for a machine. It includes the blocks that are reserved for root.
    pub disk_bytes: u64,
    /// Only for a service: requests through this machine's proxy, and those that failed.
    pub calls_per_s: f32,
    pub errors_per_s: f32,
}
