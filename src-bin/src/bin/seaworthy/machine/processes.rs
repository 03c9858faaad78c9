//! Runs the nodes of a machine as children of this process. Each has a process of its own, so the
//! worker and its tasks do not depend on the manager.

use access::TokenRole;
use base::sync::lock;
use cli::Error;
use machine::Record;
use rt::Clock;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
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

/// Clones share the nodes.
#[derive(Clone)]
pub(super) struct Processes {
    clock: Clock,
    log: String,
    nodes: Arc<Mutex<Vec<Node>>>,
}

struct Node {
    role: TokenRole,
    command: Command,
    child: Child,
}

impl Processes {
    pub(super) fn new(clock: Clock, log: &str) -> Self {
        let (log, nodes) = (log.to_owned(), Arc::default());
        Processes { clock, log, nodes }
    }

    pub(super) fn start(&mut self, role: TokenRole, record: &Record) -> Result<(), Error> {
        let failed =
            |error: io::Error| Error::local(format!("cannot start the {role}: {error}"), "");
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        // In its own process group: it would receive ^C twice, which ends it at once.
        command.arg(RUN_CHILD).stdin(Stdio::null()).process_group(0);
        // `init --from-backup` may have been given it, and no node must keep it.
        command.env_remove("SEAWORTHY_RECOVERY_KEY");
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
        lock(&self.nodes).push(Node {
            role,
            command,
            child,
        });
        Ok(())
    }

    /// Fails if a node has ended.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        for Node { role, child, .. } in lock(&self.nodes).iter_mut() {
            if let Ok(Some(status)) = child.try_wait() {
                let hint = "fix the error printed above, then rerun the command to resume";
                return Err(Error::local(format!("the {role} exited ({status})"), hint));
            }
        }
        Ok(())
    }

    /// Starts nodes again that have ended, as systemd would.
    pub(super) async fn supervise(&self) -> ! {
        loop {
            self.clock.sleep(RESTART_PAUSE).await;
            for Node {
                role,
                command,
                child,
            } in lock(&self.nodes).iter_mut()
            {
                let Ok(Some(status)) = child.try_wait() else {
                    continue;
                };
                crate::print_error(&format!("the {role} exited ({status}); restarting it\n"));
                match command.spawn() {
                    Ok(next) => *child = next,
                    Err(error) => crate::print_error(&format!("cannot start it: {error}\n")),
                }
            }
        }
    }

    /// Stops the worker first, so that it can still report to the manager.
    pub(super) async fn stop(&self, worker_signal: Signal) {
        self.stop_node(TokenRole::Worker, worker_signal).await;
        self.stop_node(TokenRole::Manager, Signal::TERM).await;
    }

    /// Stops a node, if it runs, and no longer restarts it.
    pub(super) async fn stop_node(&self, role: TokenRole, signal: Signal) {
        let stopped = Vec::from_iter(lock(&self.nodes).extract_if(.., |node| node.role == role));
        for Node { mut child, .. } in stopped {
            if let Ok(None) = child.try_wait() {
                kill_process(Pid::from_child(&child), signal).ok(); // It may have just ended.
            }
            while let Ok(None) = child.try_wait() {
                self.clock.sleep(STOP_POLL_INTERVAL).await;
            }
        }
    }
}
