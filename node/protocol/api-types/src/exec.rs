//! Exec sessions: commands that operators run in tasks, forwarded connections, and copies of files.
//!
//! Each has an input, two output streams and an exit code. Clients pass them in parts, by offset,
//! so every request can be repeated, also through another manager.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Header with which a manager shows a worker that it knows the worker's incarnation.
pub const INCARNATION_HEADER: &str = "seaworthy-incarnation";
/// Maximum length of the data of one [`ExecInput`].
pub const INPUT_BYTES_MAX: usize = 256 << 10;
/// The same for a worker of version 0.2.
pub const OLD_INPUT_BYTES_MAX: usize = 64 << 10;
/// The session with the standard streams of an attached one-off run.
pub const RUN_SESSION: u64 = 0;

/// Starts a command in a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ExecRequest { command: vec!["date".to_owned()], ..ExecRequest::default() })]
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
    /// `USER` or `USER:GROUP`: numbers, or names in the container. Default: the task's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// Opens a TCP connection to a container, as if from inside it. The input of the session is sent,
/// and its stdout is what was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ConnectRequest { port: 5432 })]
pub struct ConnectRequest {
    #[schemars(range(min = 1))]
    pub port: u16,
}

/// Copies files out of a container or into it, as a tar archive. The image needs no tools for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = CopyRequest { path: "/etc/hosts".to_owned(), ..CopyRequest::default() })]
pub struct CopyRequest {
    /// The source in the container, or with `upload` the destination. As in `docker cp`, `DIR/.`
    /// means the contents of a directory, and an existing directory receives the copy.
    pub path: String,
    /// Whether the archive is the input of the session. Otherwise it is its stdout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub upload: bool,
    /// Whether uploaded files keep their owners. Otherwise they belong to the task's user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_owners: bool,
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
    /// At most 262,144 bytes.
    pub data_base64: String,
    /// Whether the input ends after the data.
    #[serde(default)]
    pub close: bool,
    /// A new size for the command's terminal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<TerminalSize>,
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

/// The next chunk of a command's output. What precedes the requested offsets is dropped, and the
/// command waits while its output is not read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExecOutput {
    pub stdout_base64: String,
    pub stderr_base64: String,
    /// Present when the command has exited and no output follows. 128 + N for signal N.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
}
