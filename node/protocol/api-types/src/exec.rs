//! Programs that operators run in tasks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Header with which a manager shows a worker that it knows the worker's incarnation.
pub const INCARNATION_HEADER: &str = "seaworthy-incarnation";
/// Maximum length of the data of one [`ExecInput`].
pub const INPUT_BYTES_MAX: usize = 64 << 10;

/// Starts a command in a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ExecRequest { command: vec!["date".to_owned()], stdin: false, terminal: None })]
pub struct ExecRequest {
    /// Program and arguments.
    #[schemars(length(min = 1))]
    pub command: Vec<String>,
    /// Whether the command waits for input. Otherwise its standard input is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stdin: bool,
    /// Gives the command a terminal of this size. All output is then stdout. Needs a container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<TerminalSize>,
}

/// The size of a terminal, characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

/// A chunk of a command's standard input.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ExecInput::default())]
pub struct ExecInput {
    /// Position of the data in the input. Bytes that the command already has are skipped.
    pub offset: u64,
    /// At most 65,536 bytes.
    pub data_base64: String,
    /// Whether the input ends after the data.
    #[serde(default)]
    pub close: bool,
}

/// How much of its input a command has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExecInputWritten {
    /// Position of the first byte that it has not received. Send the data from there again.
    pub offset: u64,
    /// Whether the input is closed, or the command has exited.
    pub closed: bool,
}

/// A command that was started in a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExecStarted {
    /// Identifies it in requests for its output.
    pub exec: u64,
}

/// The next chunk of a command's output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExecOutput {
    pub stdout_base64: String,
    pub stderr_base64: String,
    /// Present when the command has exited and no output follows. 128 + N for signal N.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
}
