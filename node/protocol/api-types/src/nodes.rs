//! Nodes: managers and workers.

use crate::header::ReadHeader;
use crate::machines::MachineStatus;
use crate::services::TaskInfo;
use base::feature_level::Release;
use base::types::{Epoch, TaskId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::State;
use service::spec::Amounts;
use service::status::Availability;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// A member of the Raft group.
    Manager,
    /// Runs tasks.
    Worker,
}

/// A node: a worker or a manager. A machine that is both is listed twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeInfo {
    pub name: String,
    pub role: NodeRole,
    /// Id, unique among nodes of the same role.
    pub id: u64,
    /// For a worker `ready`, `joining`, `shutting_down`, `unfit`, `unreachable` or `down`; for a
    /// manager `leader`, `follower`, `candidate`, `learner`, `unreachable` or
    /// `unreachable_learner`.
    pub status: String,
    /// HTTP address, `host:port`.
    pub address: String,
    /// The node's binary. Absent for a manager to which the responding node is not connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    /// Only present for workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerInfo>,
    /// Present for machines from `init` and `join`, and during a removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineStatus>,
}

/// Details of a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerInfo {
    /// Availability set by the operator.
    pub availability: Availability,
    /// Operating system and architecture, such as `linux/amd64`.
    pub platform: String,
    /// True if the worker can run container images.
    pub containers: bool,
    /// A replicated volume that would lose its quorum if this machine were restarted now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_by_volume: Option<String>,
    /// Whether the paths and devices that services mount exist on its machine.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_paths: BTreeMap<String, bool>,
    pub labels: BTreeMap<String, String>,
    pub capacity: Amounts,
    /// Resources reserved by tasks.
    pub reserved: Amounts,
    /// Tasks on the worker that have not finished.
    pub tasks: u64,
    /// Epoch of the current session.
    pub epoch: Epoch,
    pub joined_ms: u64,
    /// Time of the last status change.
    pub changed_ms: u64,
    /// Time since the leader's last contact with the worker. Absent if the worker is not ready or
    /// the leader was not asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_seen_ms_ago: Option<u64>,
    /// True if the leader suspects the worker: no heartbeat for more than two intervals, or for
    /// longer than is likely.
    #[serde(default)]
    pub suspected: bool,
}

/// Response with one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeAnswer {
    #[serde(flatten)]
    pub node: NodeInfo,
    /// Tasks on the node that have not finished.
    pub tasks: Vec<TaskInfo>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Response of a worker with its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerTasksAnswer {
    pub tasks: Vec<WorkerTaskInfo>,
    /// Time since the start of the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime_ms: Option<u64>,
}

/// A task, as its worker reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerTaskInfo {
    pub task: TaskId,
    pub service_name: String,
    pub slot: u64,
    pub state: State,
    /// Its volumes, each with the name of its directory on the worker.
    #[serde(default)]
    pub volumes: BTreeMap<String, String>,
}

/// Response with all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodesAnswer {
    /// Managers, then workers, each sorted by id.
    pub nodes: Vec<NodeInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Sets and removes labels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = LabelsRequest::example())]
pub struct LabelsRequest {
    /// Labels to set. Null removes a label; labels that are not named stay unchanged.
    pub labels: BTreeMap<String, Option<String>>,
}

impl LabelsRequest {
    fn example() -> Self {
        let labels = [("zone", Some("north")), ("old", None)];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.map(str::to_owned)));
        LabelsRequest {
            labels: labels.into(),
        }
    }
}
