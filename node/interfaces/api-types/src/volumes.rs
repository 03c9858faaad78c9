//! Volumes.

use crate::header::ReadHeader;
use base::types::{TaskId, WorkerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::check::NAME_PATTERN;

/// Creates a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = VolumeRequest { name: "data".to_owned(), node: None })]
pub struct VolumeRequest {
    #[schemars(pattern(NAME_PATTERN))]
    pub name: String,
    /// Name of the worker for the volume; absent: the worker of its first task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeInfo {
    pub name: String,
    /// Name of the node with the volume; absent until the first task is assigned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<WorkerId>,
    /// The first task that used the volume. Its directory on the node is `volumes/NAME.FIRST_TASK`.
    /// Absent until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_task: Option<TaskId>,
    /// True if the node was removed.
    #[serde(default)]
    pub node_removed: bool,
    /// Services that mount the volume.
    pub services: Vec<String>,
    /// Tasks on workers that mount the volume.
    pub tasks: Vec<TaskId>,
}

/// Response with one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeAnswer {
    #[serde(flatten)]
    pub volume: VolumeInfo,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Response with all volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumesAnswer {
    /// Sorted by name.
    pub volumes: Vec<VolumeInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}
