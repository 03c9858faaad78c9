//! Events.

use crate::header::ReadHeader;
use base::types::{ServiceId, TaskId, WorkerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventInfo {
    /// Index of the log entry that caused the event.
    pub index: u64,
    /// Number of the event within the entry, from 0.
    pub number: u32,
    pub time_ms: u64,
    /// A noun and a past participle, such as `task.failed`.
    pub kind: String,
    /// Name of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Id of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_id: Option<ServiceId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// Name of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Id of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<WorkerId>,
    /// Who caused it, if the request had an API key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// One sentence for people.
    pub message: String,
}

/// Response with events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventsAnswer {
    /// Oldest first.
    pub events: Vec<EventInfo>,
    /// True if the limit cut the list short: continue with `after=` the last index.
    pub more: bool,
    /// True if some of the events requested with `after` are no longer stored.
    #[serde(default)]
    pub gap: bool,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}
