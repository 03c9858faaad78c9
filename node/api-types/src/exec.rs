//! Programs that operators run in tasks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Header with which a manager shows a worker that it knows the worker's incarnation.
pub const INCARNATION_HEADER: &str = "seaworthy-incarnation";

/// Starts a program in a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ExecRequest { command: vec!["date".to_owned()] })]
pub struct ExecRequest {
    /// Program and arguments.
    #[schemars(length(min = 1))]
    pub command: Vec<String>,
}

/// A program that was started in a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExecStarted {
    /// Identifies it in requests for its output.
    pub exec: u64,
}

/// The next part of a program's output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExecOutput {
    pub stdout_base64: String,
    pub stderr_base64: String,
    /// Present when the program has ended and no output follows. 128 + N for signal N.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
}
