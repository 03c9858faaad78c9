//! Starts an operator's program in a container, with the user and the variables of the task.

use super::key::Key;
use super::{ContainerExecutor, bundle, on_io_thread, shim};
use crate::process::exec::Launch;
use api_types::exec::ExecRequest;
use base::error::{Code, Error};
use serde_json::json;
use std::sync::Arc;
use worker_protocol::assignment::Assignment;

impl ContainerExecutor {
    pub(super) async fn launch_exec(
        self,
        assignment: Arc<Assignment>,
        attempt: u32,
        request: ExecRequest,
    ) -> Result<u64, Error> {
        let key = Key::new(assignment.task, attempt);
        let (this, exec) = (self.clone(), (key.task, self.process.next_exec()));
        let launch = on_io_thread(&self.io_thread, move || {
            let id = this.id(key);
            let mark = format!("{}exec.{key}.{}", this.mark_prefix(), exec.1);
            let mut process = this.with_bundle(&assignment, &id, &mark, |bundle| {
                bundle.process(&request.command, &mark)
            })?;
            let file = this.process.exec_dir(exec).join("process.json");
            let path = file.display().to_string();
            let (mut arguments, mut options) =
                (vec!["exec", "--process", &path], shim::Options::default());
            if let Some(size) = request.terminal {
                bundle::add_terminal(&mut process);
                process["consoleSize"] = json!({ "height": size.rows, "width": size.columns });
                arguments.extend(shim::TERMINAL_ARGUMENTS);
                arguments.extend(["--tty", "--pid-file", shim::PID_FILE]);
                options.terminal_dir = Some(this.process.exec_dir(exec));
            }
            arguments.push(&id);
            let mut command = this.plain(this.runtime_command(&arguments));
            this.add_shim(&mut command, &options);
            command.kill_with = this.process.check_kill_with(&assignment);
            Ok(Launch {
                command,
                mark,
                file: Some((file, process.to_string())),
                has_input: request.stdin,
            })
        });
        let launch = launch
            .await
            .map_err(|error| Error::new(Code::Conflict, error.message))?;
        self.process.launch_exec(exec, launch).await
    }
}
