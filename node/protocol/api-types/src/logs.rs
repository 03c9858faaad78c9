//! Output of tasks.

use base::types::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum size of a page, bytes. A shorter page reaches to the end of the log.
pub const PAGE_BYTES_MAX: u64 = 256 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OutputStream {
    #[default]
    Stdout,
    Stderr,
}

/// A part of a task's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogsAnswer {
    pub task: TaskId,
    /// Name of the task's node.
    pub node: String,
    /// Offset of the first byte, counted from the start of the task's output. Greater than the
    /// requested offset if older output was deleted.
    pub from_offset: u64,
    /// Offset after the last byte: `since_offset=` of the next request.
    pub next_offset: u64,
    /// The output, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The output in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text_base64: Option<String>,
}

/// The log of a task that the cluster has deleted. Its worker keeps it for a while.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptLog {
    pub task: TaskId,
    pub service: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    pub slot: u64,
    /// Name of the worker. Managers add it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// When the task was deleted, milliseconds since the Unix epoch.
    #[serde(default)]
    pub deleted_ms: u64,
    /// Size on the worker's disk.
    #[serde(default)]
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptLogsResponse {
    /// By task.
    pub logs: Vec<KeptLog>,
    /// One for each worker that could not be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}
