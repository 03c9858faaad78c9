//! Health checks that run a program inside a container, and the `HEALTHCHECK` of images.

use super::key::Key;
use super::store::{RECORD_FILE, TaskImage, read_record};
use super::{ContainerExecutor, on_io_thread, write};
use crate::task::types::ExecutorError;
use rt::processes::Command;
use service::spec::Health;
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Assignment;

impl ContainerExecutor {
    pub(super) async fn health_of_image(
        self,
        assignment: Arc<Assignment>,
    ) -> Result<Option<Health>, ExecutorError> {
        let (spec, changes) = (&assignment.spec, &assignment.spec.container.image_health);
        if spec.image.is_none() || spec.health.is_some() || changes.disable {
            return Ok(None);
        }
        let file = self.bundle(assignment.task).join(RECORD_FILE);
        let TaskImage { config, .. } =
            on_io_thread(&self.io_thread, move || read_record(&file)).await?;
        let health = config
            .healthcheck
            .and_then(|check| check.health(config.shell));
        Ok(health.map(|health| changes.apply(health)))
    }

    /// Runs a program in a container. After the timeout it is killed.
    pub(super) async fn exec(
        &self,
        assignment: Arc<Assignment>,
        key: Key,
        argv: &[String],
        span: Duration,
    ) -> Result<(), String> {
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
        let result = match written.await {
            Ok(()) => self.process.run_check(command, Some(&mark), span).await,
            Err(error) => Err(error.message),
        };
        // If this fails, the file is removed with the task.
        drop(self.io_thread.run(move || fs::remove_file(file)).await);
        result
    }
}
