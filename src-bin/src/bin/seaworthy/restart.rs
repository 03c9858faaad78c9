//! The restart of a node in its own process. Supervisors such as systemd see no end of the process.

use cli::Error;
use std::io;
use std::os::unix::process::CommandExt;

/// Replaces this process by the program that is installed now. Returns only if that fails, with
/// `hint` in the error.
pub(crate) fn run_installed_program(args: impl Iterator<Item = String>, hint: &str) -> Error {
    let failed =
        |error: io::Error| Error::local(format!("cannot re-execute the binary: {error}"), hint);
    let running = match std::env::current_exe() {
        Ok(running) => running,
        Err(error) => return failed(error),
    };
    // Linux adds this to the name of a program whose file was replaced.
    let name = running.to_string_lossy();
    let installed = name.strip_suffix(" (deleted)").unwrap_or(&name);
    tracing::info!(program = installed, "restarting");
    let mut command = std::process::Command::new(installed);
    crate::allocator::reset(&mut command);
    failed(command.args(args).exec())
}
