//! Services and tasks.

use crate::header::{ReadHeader, WriteHeader};
use base::types::{Index, ServiceId, TaskId, WorkerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::spec::{Mode, Spec};
use service::status::Phase;
use service::{Desired, State};
use std::collections::BTreeMap;
use worker_protocol::report::Exit;

/// Response to a write of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceWritten {
    #[serde(flatten)]
    pub place: WriteHeader,
    pub id: ServiceId,
    pub name: String,
    /// Version after the write.
    pub version: u64,
}

impl ServiceWritten {
    /// Whether the write created the service. The id of a service is the entry that created it.
    pub fn is_new(&self) -> bool {
        self.id.0 == self.place.index.0
    }
}

/// A service and its status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceInfo {
    pub id: ServiceId,
    pub name: String,
    /// Version of the specification; grows by one with each change.
    pub version: u64,
    /// Version in which the current template (everything whose change requires new tasks) first
    /// appeared.
    pub template_version: u64,
    pub mode: Mode,
    /// Number of tasks that the service should have.
    pub desired_tasks: u64,
    /// Tasks that are available.
    pub running_tasks: u64,
    /// Available tasks that are up to date.
    pub updated_tasks: u64,
    /// Tasks that have completed and will not be replaced.
    pub completed_tasks: u64,
    /// Unfinished tasks, by state; lost tasks count as `lost`, those between two attempts
    /// as `restarting`.
    pub tasks_by_state: BTreeMap<String, u64>,
    /// True when all tasks are up to date and no rollout, rebalance or removal is in progress.
    pub converged: bool,
    /// Present from a task's third crash in a row until it has run for a while. Watches omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash_loop: Option<String>,
    /// True when the service was removed, but some of its tasks have not stopped.
    pub removing: bool,
    /// True while replicas are moved for a better spread.
    #[serde(default)]
    pub rebalancing: bool,
    pub rollout: RolloutInfo,
    /// Present while an operator admits only a part of its traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admitted: Option<service::status::AdmittedShare>,
    /// Version that a rollback would restore, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_version: Option<u64>,
    /// If it was scaled to zero: its replica count before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas_before_stop: Option<u32>,
    /// The latest versions that have replaced the tasks, oldest first. A rollback can name them.
    #[serde(default)]
    pub versions: Vec<u64>,
    pub created_ms: u64,
    /// Time of the last change of the specification.
    pub updated_ms: u64,
    /// The specification with all defaults filled in.
    pub spec: Spec,
}

/// Progress of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutInfo {
    pub phase: Phase,
    pub started_ms: u64,
    /// Tasks that failed during the rollout.
    pub failures: u32,
    /// Number of completed steps, of a canary or of a ramp.
    pub canary: u32,
    /// Share of the traffic for the current version while tasks of another one run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_percent: Option<u32>,
}

/// Response with one service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceAnswer {
    #[serde(flatten)]
    pub service: ServiceInfo,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Response with all services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServicesAnswer {
    /// Sorted by id.
    pub services: Vec<ServiceInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Sets the number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ScaleRequest { replicas: 3 })]
pub struct ScaleRequest {
    pub replicas: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskInfo {
    pub id: TaskId,
    /// Name of the service, or its id if it was removed.
    pub service: String,
    pub service_id: ServiceId,
    /// Slot: a number from 1, or the worker's id for a global service.
    pub slot: u64,
    /// Version whose template the task runs ([`ServiceInfo::template_version`]).
    pub version: u64,
    /// Name of the node; absent while the task is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<WorkerId>,
    /// State last reported by the worker.
    pub state: State,
    /// True while the worker restarts the process of a `running` task: it exited, or is not healthy
    /// again yet.
    #[serde(default)]
    pub restarting: bool,
    /// State that the managers want.
    pub desired: Desired,
    /// Time since the leader's last contact with the node, if the leader suspects the node. Absent
    /// otherwise, and if the leader was not asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_last_seen_ms_ago: Option<u64>,
    /// When the node was marked down while it had the task; absent if the task is not lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_ms: Option<u64>,
    pub created_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assigned_ms: Option<u64>,
    /// Time of the last state change.
    pub changed_ms: u64,
    /// When the task was first reported to have a process, after the pull of its image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub launched_ms: Option<u64>,
    /// When the task was first reported as running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_since_ms: Option<u64>,
    /// Attempts started.
    pub attempts: u32,
    /// Exit status of the last attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Exit>,
    /// Reason for the state, in one sentence.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// Response with one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskAnswer {
    #[serde(flatten)]
    pub task: TaskInfo,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Response with the tasks of one service or of all services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TasksAnswer {
    /// Sorted by service and slot, newest task of a slot first.
    pub tasks: Vec<TaskInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// The data of a `delete` event of a watch: the service does not exist, or no longer matches the
/// filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRemoved {
    pub id: ServiceId,
    pub name: String,
}

/// The data of a `delete` event of a watch: the task does not exist, or no longer matches the
/// filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRemoved {
    pub id: TaskId,
}

/// The data of a `progress` event of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetProgress {
    /// All changes up to this log entry have been sent.
    pub index: Index,
}
