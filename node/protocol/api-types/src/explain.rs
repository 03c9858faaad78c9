//! Explanations of pending and failed tasks, and dry runs of changes.

use crate::events::EventInfo;
use crate::header::ReadHeader;
use crate::services::TaskInfo;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Explains the state of a service's tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainAnswer {
    /// A summary in a few sentences.
    pub summary: Vec<String>,
    /// Where request failures originate: at this service, or at those that it calls, directly or
    /// not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roots: Vec<crate::slo::CascadeRoot>,
    /// Published ports on which workers cannot listen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_ports: Vec<ClosedPort>,
    /// The certificates that the cluster orders for its routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<RouteCertificate>,
    /// Tasks by slot, the newest of a slot first, including recently finished ones. If there are
    /// too many, tasks with problems are kept.
    pub tasks: Vec<TaskExplained>,
    /// Number of tasks left out of `tasks`.
    #[serde(default)]
    pub left_out: u64,
    /// Recent events of the service itself.
    pub events: Vec<EventInfo>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// A certificate that the cluster orders by ACME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteCertificate {
    pub host: String,
    /// Milliseconds since the Unix epoch. Absent until there is a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// Whether the last order has failed.
    pub has_failed: bool,
    /// Its state, in one sentence.
    pub message: String,
}

/// A published port on which workers cannot listen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClosedPort {
    pub port: u16,
    /// Names of these workers.
    pub nodes: Vec<String>,
    /// The reason of the first of them.
    pub reason: String,
    /// True if all other workers are down.
    pub is_everywhere: bool,
}

impl std::fmt::Display for ClosedPort {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (port, nodes, reason) = (self.port, self.nodes.join(", "), &self.reason);
        write!(out, "its port {port} is unavailable on {nodes}: {reason}")
    }
}

/// Explains the state of a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TaskExplained {
    #[serde(flatten)]
    pub task: TaskInfo,
    /// The reason for the state, in one line.
    pub reason: String,
    /// For a pending task: why each node is unsuitable. Tasks with the same reason share one list,
    /// which only the first of them has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<RejectedNode>,
    /// Events of the task, oldest first.
    pub events: Vec<EventInfo>,
}

impl TaskExplained {
    /// True if no newer task has the same slot.
    pub fn is_latest(&self, answer: &ExplainAnswer) -> bool {
        let mut all = answer.tasks.iter();
        !all.any(|other| other.task.slot == self.task.slot && other.task.id > self.task.id)
    }
}

/// Why a node is unsuitable for a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RejectedNode {
    /// Name of the node.
    pub node: String,
    pub reason: String,
}

/// The effect of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanAnswer {
    /// Name of the service.
    pub service: String,
    /// `create`, `update`, or `none` if nothing would change.
    pub action: String,
    /// Version of the service after the change.
    pub version: u64,
    /// True if a rollout would replace tasks.
    pub rollout: bool,
    /// Tasks of the service that would start.
    pub starts: u64,
    /// Tasks of the service that would stop.
    pub stops: u64,
    /// Tasks of other services that would start or stop.
    pub others: u64,
    /// The changes on each node.
    pub nodes: Vec<NodePlan>,
    /// The first hundred tasks that would stay pending, with the reasons.
    pub pending: Vec<PendingTask>,
    /// Number of tasks that would stay pending.
    #[serde(default)]
    pub pending_count: u64,
    /// Shortest duration of the change, if each task starts without delay, milliseconds.
    pub duration_ms_min: u64,
    /// False if the rollout is too long to compute to its end.
    pub complete: bool,
    /// Freshness of the state on which the plan is based.
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// The effect of a change on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodePlan {
    /// Name of the node.
    pub node: String,
    /// Tasks of the service before the change.
    pub before: u64,
    /// Tasks of the service after the change.
    pub after: u64,
    /// Tasks of the service that would start.
    pub starts: u64,
    /// Tasks of the service that would stop.
    pub stops: u64,
}

/// A task that would stay pending.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PendingTask {
    pub slot: u64,
    pub reason: String,
}
