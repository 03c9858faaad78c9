//! The interface to helpers: processes that copy files of a container, or connect to its ports.
//!
//! A helper is the worker's own program, started with [`RUN_HELPER`] and its [`Options`] as JSON.
//! So the image needs neither `tar` nor `socat`. It runs as an exec session: it is frozen for a
//! snapshot, and killed with its task.

use super::key::Key;
use super::store::{self, RECORD_FILE, TaskImage};
pub use super::tree::open_regular;
use super::{ContainerExecutor, files, on_io_thread};
use crate::process::exec::{Launch, Streams};
use api_types::exec::{ConnectRequest, CopyRequest};
use base::error::{Code, Error};
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;
use std::sync::Arc;
use worker_protocol::assignment::Assignment;

/// First argument of a program that must act as a helper.
pub const RUN_HELPER: &str = "run-helper";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    Connect(ConnectRequest),
    Copy(CopyRequest),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Options {
    pub request: Request,
    /// The first process of the container.
    pub pid: u32,
    /// The marker of that process's parent. If it has another one, the id was used again.
    pub parent_mark: String,
    /// User and group of the task. None if the worker cannot give files away.
    pub owner: Option<(u32, u32)>,
    pub address: Option<Ipv4Addr>,
}

impl ContainerExecutor {
    pub(super) async fn launch_helper(
        self,
        assignment: Arc<Assignment>,
        attempt: u32,
        request: Request,
    ) -> Result<u64, Error> {
        let conflict = |message: String| Error::new(Code::Conflict, message);
        let key = Key::new(assignment.task, attempt);
        let bundle = self.bundle(key.task);
        let read = on_io_thread(&self.io_thread, move || {
            let image: TaskImage = store::read_record(&bundle.join(RECORD_FILE))?;
            Ok((files::container_pid(&bundle), image.user))
        });
        let (pid, user) = read.await.map_err(|error| conflict(error.message))?;
        let Some((pid, program)) = pid.zip(self.shim.clone()) else {
            return Err(conflict(format!("task {} is not running", key.task)));
        };

        let has_input = !matches!(request, Request::Copy(CopyRequest { upload: false, .. }));
        let options = Options {
            request,
            pid,
            parent_mark: self.mark(key),
            owner: self.runtime.is_root().then_some((user.uid, user.gid)),
            address: assignment.container.as_ref().map(|it| it.address),
        };
        let options = serde_json::json!(options).to_string();

        let id = self.process.next_exec();
        let mark = self.exec_mark(key, id);
        let mut command = self.plain(vec![program, RUN_HELPER.to_owned(), options]);
        command.mark.clone_from(&mark);
        command.kill_with = self.process.check_kill_with(&assignment);
        let launch = Launch {
            command,
            mark,
            stack: assignment.spec.stack.clone(),
            file: None,
            streams: Streams::new(has_input, false)?,
        };
        self.process.launch_exec((key.task, id), launch).await
    }
}
