//! Starts an operator's program in a container, with the variables of the task.

use super::bundle::{self, User};
use super::key::Key;
use super::store::USERS_BYTES_MAX;
use super::tree::Tree;
use super::{ContainerExecutor, files, on_io_thread, permanent_error, shim};
use crate::process::exec::{Launch, Streams};
use crate::task::types::ExecutorError;
use api_types::exec::ExecRequest;
use base::error::{Code, Error};
use serde_json::json;
use std::path::Path;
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
        let id = self.process.next_exec();
        let streams = Streams::new(request.stdin, request.terminal.is_some())?;

        let this = self.clone();
        let prepare = move || this.prepare_exec(&assignment, key, id, &request, streams);
        let launch = on_io_thread(&self.io_thread, prepare).await;
        let launch = launch.map_err(|error| Error::new(Code::Conflict, error.message))?;
        self.process.launch_exec((key.task, id), launch).await
    }

    pub(super) fn exec_mark(&self, key: Key, id: u64) -> String {
        format!("{}exec.{key}.{id}", self.mark_prefix())
    }

    fn prepare_exec(
        &self,
        assignment: &Assignment,
        key: Key,
        id: u64,
        request: &ExecRequest,
        streams: Streams,
    ) -> Result<Launch, ExecutorError> {
        let container = self.id(key);
        let mark = self.exec_mark(key, id);
        let user = request.user.as_ref();
        let user = user
            .map(|name| self.find_user(assignment, name))
            .transpose()?;
        let mut process = self.with_bundle(assignment, &container, &mark, |mut bundle| {
            bundle.user = user.unwrap_or(bundle.user);
            bundle.process(&request.command, &mark)
        })?;

        let dir = self.process.exec_dir((key.task, id));
        let file = dir.join("process.json");
        let path = file.display().to_string();
        let mut arguments = vec!["exec", "--process", &path];
        let mut options = shim::Options::default();
        if let Some(size) = request.terminal {
            bundle::add_terminal(&mut process);
            process["consoleSize"] = json!({ "height": size.rows, "width": size.columns });
            arguments.extend(shim::TERMINAL_ARGUMENTS);
            arguments.extend(["--tty", "--pid-file", shim::PID_FILE]);
            options.terminal_dir = Some(dir);
            options.resize_pipe = streams.resize_pipe();
        }
        arguments.push(&container);

        let mut command = self.plain(self.runtime_command(&arguments));
        self.add_shim(&mut command, &options);
        command.kill_with = self.process.check_kill_with(assignment);
        Ok(Launch {
            command,
            mark,
            stack: assignment.spec.stack.clone(),
            file: Some((file, process.to_string())),
            streams,
        })
    }

    /// Looks a user up in the files of the running container, which may have added it.
    fn find_user(&self, assignment: &Assignment, name: &str) -> Result<User, ExecutorError> {
        let pid = files::container_pid(&self.bundle(assignment.task)).unwrap_or_default();
        let read = |file: &str| -> Result<String, ExecutorError> {
            let root = Tree::open(Path::new(&format!("/proc/{pid}/root")));
            let bytes = root.and_then(|root| root.read(Path::new(file), USERS_BYTES_MAX));
            let bytes =
                bytes.map_err(|error| permanent_error(format!("cannot read {file}: {error}")))?;
            Ok(String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default())
        };
        let groups = &assignment.spec.container.group_add;
        User::find(name, groups, &read("/etc/passwd")?, &read("/etc/group")?)
    }
}
