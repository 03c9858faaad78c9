//! Health checks that run a program inside a container.

use super::key::Key;
use super::{ContainerExecutor, on_io_thread, write};
use rt::processes::Command;
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Assignment;

impl ContainerExecutor {
    /// Runs a program in a container. After the timeout it is killed.
    pub(super) async fn exec(
        &self,
        assignment: Arc<Assignment>,
        key: Key,
        argv: &[String],
        span: Duration,
    ) -> bool {
        // A check that has timed out may still be ending when the next one starts.
        let number = self.process.next_check();
        let mark = format!("{}.{number}", self.check_mark(key));
        let file = self.bundle(key.task).join(format!("check-{number}.json"));
        let (path, id) = (file.display().to_string(), self.id(key));
        let command = Command {
            kill_with: self.process.check_kill_with(&assignment),
            ..self.plain(self.runtime_command(&["exec", "--process", &path, &id]))
        };
        let (this, argv) = (self.clone(), argv.to_vec());
        let (described, its_mark) = (file.clone(), mark.clone());
        let written = on_io_thread(&self.io_thread, move || {
            let process = this.with_bundle(&assignment, &id, &its_mark, |bundle| {
                bundle.process(&argv, &its_mark)
            })?;
            write(&described, &process)
        });
        let is_healthy =
            written.await.is_ok() && self.process.run_check(command, Some(&mark), span).await;
        // If this fails, the file is removed with the task.
        drop(self.io_thread.run(move || fs::remove_file(file)).await);
        is_healthy
    }
}
