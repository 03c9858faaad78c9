//! Health checks that run a program inside a container, and the `HEALTHCHECK` of images.

use super::key::Key;
use super::store::{RECORD_FILE, TaskImage, read_record};
use super::{ContainerExecutor, on_io_thread, write};
use crate::task::types::ExecutorError;
use rt::processes::Command;
use serde::{Deserialize, Serialize};
use service::container::START_PERIOD_MS;
use service::spec::{Health, HealthCheck};
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Assignment;

/// Docker's default timeout of a check.
const TIMEOUT_MS: u64 = 30_000;

/// The `HEALTHCHECK` of an image. Times are nanoseconds; zero means the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ImageCheck {
    test: Option<Vec<String>>,
    interval: Option<u64>,
    timeout: Option<u64>,
    start_period: Option<u64>,
    start_interval: Option<u64>,
    retries: Option<u32>,
}

impl ImageCheck {
    /// `shell` is the image's `SHELL`. None for `HEALTHCHECK NONE`.
    pub(super) fn health(&self, shell: Option<Vec<String>>) -> Option<Health> {
        let shell = shell.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]);
        let (kind, words) = self.test.as_ref()?.split_first()?;
        let command = match kind.as_str() {
            _ if words.is_empty() => return None,
            "CMD" => words.to_vec(),
            "CMD-SHELL" => [&shell, words].concat(),
            _ => return None,
        };
        let ms = |ns: Option<u64>| ns.map(|ns| ns / 1_000_000).filter(|ms| *ms > 0);
        let usual = Health::new(HealthCheck::Exec { command });
        Some(Health {
            interval_ms: ms(self.interval).unwrap_or(usual.interval_ms),
            timeout_ms: ms(self.timeout).unwrap_or(TIMEOUT_MS),
            retries: self
                .retries
                .filter(|count| *count > 0)
                .unwrap_or(usual.retries),
            start_period_ms: ms(self.start_period).unwrap_or(0).max(START_PERIOD_MS),
            start_interval_ms: ms(self.start_interval).unwrap_or(0),
            ..usual
        })
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_of_an_image_has_the_defaults_of_docker() {
        let health = |text| {
            serde_json::from_str::<ImageCheck>(text)
                .unwrap()
                .health(None)
        };
        assert_eq!(health(r#"{"Test":["NONE"]}"#), None);
        let found =
            health(r#"{"Test":["CMD-SHELL","a b"],"Interval":2000000,"Timeout":0}"#).unwrap();
        let command = ["/bin/sh", "-c", "a b"].map(str::to_owned).to_vec();
        assert_eq!(found.check, HealthCheck::Exec { command });
        assert_eq!(
            (found.interval_ms, found.timeout_ms, found.retries),
            (2, 30_000, 3)
        );
    }
}
