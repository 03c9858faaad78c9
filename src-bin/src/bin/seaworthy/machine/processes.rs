//! Runs the nodes of a machine as children of this process. Each has a process of its own, so the
//! worker and its tasks do not depend on the manager.

use access::TokenRole;
use cli::Error;
use machine::Record;
use rt::Clock;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The first argument of a child. The command of its node follows.
pub(crate) const RUN_CHILD: &str = "run-child";
const RESTART_PAUSE: Duration = Duration::from_secs(2);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Becomes the node, which stops when its parent ends in any way. Returns only an error.
pub(crate) fn run_child(args: &[String]) -> Error {
    set_parent_process_death_signal(Some(Signal::TERM)).ok(); // It fails only for invalid signals.
    crate::restart::run_installed_program(args.iter().cloned(), "")
}

pub(super) struct Processes {
    clock: Clock,
    log: String,
    /// In the order of their starts.
    nodes: Vec<Node>,
}

struct Node {
    role: TokenRole,
    command: Command,
    child: Child,
}

impl Processes {
    pub(super) fn new(clock: Clock, log: &str) -> Self {
        let (log, nodes) = (log.to_owned(), Vec::new());
        Processes { clock, log, nodes }
    }

    pub(super) fn start(&mut self, role: TokenRole, record: &Record) -> Result<(), Error> {
        let failed =
            |error: io::Error| Error::local(format!("cannot start the {role}: {error}"), "");
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        // In its own process group: it would receive ^C twice, which ends it at once.
        command.arg(RUN_CHILD).stdin(Stdio::null()).process_group(0);
        match role {
            TokenRole::Manager => command
                .args([
                    "server",
                    "--set",
                    &format!("log.filter={}", self.log),
                    "--config",
                ])
                .arg(record.manager_config()?),
            TokenRole::Worker => command
                .args(["worker", "start", "--log", &self.log])
                .args(record.worker_arguments()),
        };
        let child = command.spawn().map_err(failed)?;
        self.nodes.push(Node {
            role,
            command,
            child,
        });
        Ok(())
    }

    /// Fails if a node has ended.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        for Node { role, child, .. } in &mut self.nodes {
            if let Ok(Some(status)) = child.try_wait() {
                let hint = "fix the cause, which is printed above; the same command continues";
                return Err(Error::local(
                    format!("the {role} has ended ({status})"),
                    hint,
                ));
            }
        }
        Ok(())
    }

    /// Starts nodes again that have ended, as systemd would.
    pub(super) async fn supervise(&mut self) -> ! {
        loop {
            self.clock.sleep(RESTART_PAUSE).await;
            for Node {
                role,
                command,
                child,
            } in &mut self.nodes
            {
                let Ok(Some(status)) = child.try_wait() else {
                    continue;
                };
                crate::print_error(&format!(
                    "the {role} has ended ({status}), and starts again\n"
                ));
                match command.spawn() {
                    Ok(next) => *child = next,
                    Err(error) => crate::print_error(&format!("cannot start it: {error}\n")),
                }
            }
        }
    }

    /// Stops the worker first, so that it can still report to the manager.
    pub(super) async fn stop(&mut self, worker_signal: Signal) {
        while let Some(Node {
            role, mut child, ..
        }) = self.nodes.pop()
        {
            let signal = match role {
                TokenRole::Manager => Signal::TERM,
                TokenRole::Worker => worker_signal,
            };
            if let Ok(None) = child.try_wait() {
                kill_process(Pid::from_child(&child), signal).ok(); // It may have just ended.
            }
            while let Ok(None) = child.try_wait() {
                self.clock.sleep(STOP_POLL_INTERVAL).await;
            }
        }
    }
}
