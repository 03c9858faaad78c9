//! Events about services, tasks, workers and volumes. Every state transition emits one event.
//! Events are replicated with the state and streamed to clients.

use base::types::{ServiceId, TaskId, WorkerId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Time stamp of the entry that emitted it, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The kind: a noun and a past participle, such as `task.failed`, `node.down`,
    /// `service.updated`.
    pub kind: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceId>,
    /// Name of the service. Finds the event when the service no longer exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerId>,
    /// Who caused it, if it was the request of a known user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// One sentence for people, with names and the reason.
    pub message: String,
}
