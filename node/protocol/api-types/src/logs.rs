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
