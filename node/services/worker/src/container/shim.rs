//! The interface to shims: processes that hold the standard streams of a container, also while its
//! worker is down.
//!
//! The streams must be pipes or a terminal. If they were files, `echo > /dev/stderr` would open the
//! log again and truncate it. A shim is the worker's own program, started with [`RUN_SHIM`], its
//! [`Options`] as JSON, and the command line of the runtime. It exits with the container's code.

use super::ContainerExecutor;
use crate::files::log_writer::LogLimits;
use rt::processes::Command;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// First argument of a program that must act as a shim.
pub const RUN_SHIM: &str = "run-shim";
/// The socket to which the runtime sends a terminal. Relative, because such paths must be short.
pub const CONSOLE_SOCKET: &str = "console";
/// The file in which the runtime notes the process that it has started.
pub const PID_FILE: &str = "pid";
/// Arguments of the runtime for a terminal. runc hands one over only if it may exit afterwards.
pub(super) const TERMINAL_ARGUMENTS: [&str; 3] = ["--detach", "--console-socket", CONSOLE_SOCKET];

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    /// The directory and the limits of the logs. None: output goes to the shim's own streams.
    pub logs: Option<(PathBuf, LogLimits)>,
    /// Whether output goes to the shim's own streams while somebody reads them, and only then to
    /// the logs.
    pub is_attached: bool,
    /// With a terminal: a pipe with its new sizes. Each is rows and columns, as two big-endian
    /// bytes.
    pub resize_pipe: Option<PathBuf>,
    /// Whether standard input is a pipe that never ends, instead of that of the shim.
    pub stdin_open: bool,
    /// With a terminal: the directory of [`CONSOLE_SOCKET`] and [`PID_FILE`].
    pub terminal_dir: Option<PathBuf>,
    /// Set if the runtime exits after the start although there is no terminal.
    pub pid_file: Option<PathBuf>,
    /// Where the shim records the exit code, in place of a keeper. Needs `pid_file`.
    pub exit_file: Option<PathBuf>,
}

impl ContainerExecutor {
    /// Names the program that acts as a shim. Without one, containers write to their log files
    /// themselves, and can have neither a terminal nor an open input.
    pub fn with_shim(mut self, program: String) -> Self {
        self.shim = Some(program);
        self
    }

    pub(super) fn add_shim(&self, command: &mut Command, options: &Options) {
        if let (Some(program), Ok(json)) = (&self.shim, serde_json::to_string(options)) {
            command
                .argv
                .splice(..0, [program.clone(), RUN_SHIM.to_owned(), json]);
            if options.logs.is_some() {
                // An open file would keep its space after the shim has deleted it.
                (command.stdout, command.stderr) = (None, None);
            }
        }
    }
}
