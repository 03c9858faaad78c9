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
    #[serde(default)]
    pub disk: DiskAccount,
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

/// Who uses the disk of a worker. All sizes are zero before the first measurement, and on a worker
/// without a container runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskAccount {
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// The part of the free space that stacks may use.
    pub spare_bytes: u64,
    /// Whether so little is left that each stack has only its own portion.
    pub is_tight: bool,
    /// When stacks run out of space if the disk fills as on the last day, seconds.
    pub full_in_s: Option<u64>,
    /// The largest first.
    pub users: Vec<DiskUse>,
    /// The volumes in use here that cannot grow, because their stack has used up its space.
    pub full_volumes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskUse {
    /// Empty for what belongs to no stack.
    pub stack: String,
    pub kind: DiskUseKind,
    /// Only for a volume.
    pub name: String,
    pub bytes: u64,
}

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum DiskUseKind {
    /// A local volume, or a replica.
    Volume,
    /// The files of containers outside their volumes, and their logs.
    Containers,
    Topics,
    Keys,
    Images,
    /// The operating system, host paths, and the cluster's own logs and state.
    Other,
}

impl DiskUse {
    /// Such as `volume shop-db of stack shop`.
    pub fn label(&self) -> String {
        let what = match self.kind {
            DiskUseKind::Volume => format!("volume {}", self.name),
            DiskUseKind::Containers => "container files and logs".to_owned(),
            DiskUseKind::Topics => "topics".to_owned(),
            DiskUseKind::Keys => "keys".to_owned(),
            DiskUseKind::Images => "images".to_owned(),
            DiskUseKind::Other => "other files".to_owned(),
        };
        match self.stack.as_str() {
            "" => what,
            stack => format!("{what} of stack {stack}"),
        }
    }
}

impl DiskAccount {
    /// The stack that holds most, with its bytes.
    pub fn largest_stack(&self) -> Option<(&str, u64)> {
        let mut sums = BTreeMap::<&str, u64>::new();
        for user in self.users.iter().filter(|user| !user.stack.is_empty()) {
            *sums.entry(&user.stack).or_default() += user.bytes;
        }
        sums.into_iter().max_by_key(|(_, bytes)| *bytes)
    }
}
