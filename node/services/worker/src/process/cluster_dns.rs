//! A private `/etc/resolv.conf` for tasks without an image that have `cluster_dns`.
//!
//! Each process of such a task begins in a mount namespace of its own, in which a file of the task
//! covers that of the machine. Later mounts of the machine appear there, too.
#![expect(clippy::disallowed_methods, reason = "on an I/O thread")]

use crate::network::Networking;
use crate::process::exec_input::odd_variables;
use crate::process::{PATH, ProcessExecutor, on_io_thread, temporary_error};
use crate::task::types::ExecutorError;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use worker_protocol::assignment::Assignment;

/// The file in the directory of the task.
const FILE: &str = "resolv.conf";
/// Each program replaces the one before it, so the task has the process id that was started. The
/// paths are absolute, because the service may set `PATH`.
const ENTER: &str = "/usr/bin/unshare --mount --propagation slave /bin/sh -c";

impl ProcessExecutor {
    /// Sets the network whose name server tasks with `cluster_dns` use.
    pub fn with_networking(mut self, networking: Networking) -> Self {
        self.networking = networking;
        self
    }

    /// Starts the name server for an attempt, and writes its file.
    pub(crate) async fn prepare_dns(
        &self,
        assignment: &Assignment,
        attempt: u32,
    ) -> Result<(), ExecutorError> {
        let network = match &self.networking {
            _ if !assignment.spec.cluster_dns => return Ok(()),
            Networking::Own(network) => network,
            Networking::Host(why) | Networking::Refused(why) => {
                return Err(temporary_error(format!(
                    "`cluster_dns` needs a worker that has a network for containers ({why}); `upstreams` works on every worker"
                )));
            }
        };
        let (task, stack) = (assignment.task, assignment.spec.stack.clone());
        let text = network.add_command(task, attempt, stack).await;
        let (text, file) = (
            text.map_err(temporary_error)?,
            self.task_dir(task).join(FILE),
        );
        on_io_thread(&self.io_thread, move || {
            // The task may change its user.
            let readable = Permissions::from_mode(0o644);
            let written =
                fs::write(&file, text).and_then(|()| fs::set_permissions(&file, readable));
            written
                .map_err(|why| temporary_error(format!("cannot write {}: {why}", file.display())))
        })
        .await
    }

    /// The command line that runs `argv` as a process of this task.
    pub(crate) fn argv(&self, assignment: &Assignment, argv: &[String]) -> Vec<String> {
        if !assignment.spec.cluster_dns {
            return argv.to_vec();
        }
        let file = self.task_dir(assignment.task).join(FILE);
        let script =
            format!(r#"PATH={PATH} mount -n --bind "$1" /etc/resolv.conf && shift && exec "$@""#);
        let own = [script, "sh".to_owned(), file.display().to_string()];
        let words = ENTER.split(' ').map(str::to_owned).chain(own);
        let mut restore = odd_variables(&assignment.spec.env);
        if !restore.is_empty() {
            restore.splice(..0, ["/usr/bin/env", "--"].map(str::to_owned));
        }
        words.chain(restore).chain(argv.iter().cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::assignment;
    use service::Spec;

    #[tokio::test]
    async fn variables_that_the_shell_drops_are_set_after_it() {
        let env = rt::real::env("test").unwrap();
        let executor = ProcessExecutor::new(&env, "/none".into(), &Default::default());
        let mut spec = Spec::new("web", &["web"]);
        spec.cluster_dns = true;
        for (name, end) in [
            ("PLAIN", "resolv.conf web"),
            ("a.b", "resolv.conf /usr/bin/env -- a.b=1 web"),
        ] {
            spec.env.insert(name.to_owned(), "1".to_owned());
            let argv = executor.argv(&assignment(1, spec.clone()), &spec.command);
            assert!(argv.join(" ").ends_with(end), "{argv:?}");
        }
    }
}
