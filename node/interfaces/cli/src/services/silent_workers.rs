//! Reads logs so that a hung worker is named, and delays the others only once.

use crate::Error;
use api_types::Call;
use api_types::logs::LogsAnswer;
use api_types::operations::ShowTaskLogs;
use api_types::services::TaskInfo;
use base::error::Code;
use client::remote::Remote;
use rt::Instant;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// A manager waits 5 s for a worker, and an attempt gets half of the timeout. With less, the
/// attempt would end before the manager can name the worker, and would blame the manager.
const TIMEOUT_MIN: Duration = Duration::from_secs(12);
/// Shortest time for which a worker is not asked again.
const PAUSE: Duration = Duration::from_secs(10);

/// The workers that could not be read, with the time and the error.
#[derive(Default)]
pub(super) struct SilentWorkers(BTreeMap<Option<String>, (Instant, Error)>);

impl SilentWorkers {
    /// Repeats the last error of the task's worker, until the cluster hears from that worker.
    pub(super) async fn read(
        &mut self,
        task: &TaskInfo,
        call: Call<ShowTaskLogs>,
        remote: &Remote,
    ) -> Result<(LogsAnswer, Value), Error> {
        let is_missed = task.lost_ms.or(task.node_last_seen_ms_ago).is_some();
        if let Some((failed, error)) = self.0.get(&task.node)
            && (is_missed || remote.clock.now() < failed.plus(PAUSE))
        {
            return Err(error.clone());
        }
        self.0.remove(&task.node);
        let mut remote = remote.clone();
        remote.timeout = remote.timeout.max(TIMEOUT_MIN);
        let error = match remote.call(call).await {
            Err(Error::Remote(error)) if error.code == Code::Unreachable => error.into(),
            Err(Error::Remote(mut error)) if error.code == Code::Timeout => {
                let node = task.node.as_deref().unwrap_or_default();
                error.message = format!("timed out reading from worker {node}");
                Error::from(error.hint("check it with `seaworthy node ls`"))
            }
            other => return other,
        };
        self.0.insert(
            task.node.clone(),
            (remote.clock.now(), Error::clone(&error)),
        );
        Err(error)
    }
}
