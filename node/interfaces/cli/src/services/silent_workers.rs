//! Reads logs so that a hung worker is named, and delays the others only once.

use crate::Error;
use crate::services::logs::Source;
use api_types::logs::LogsAnswer;
use api_types::operation::Json;
use api_types::{Call, Operation};
use base::error::Code;
use client::remote::Remote;
use rt::Instant;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// A manager waits 5 s for a worker, and an attempt gets half of the timeout. With less, the
/// attempt would end before the manager can name the worker, and would blame the manager.
pub(super) const TIMEOUT_MIN: Duration = Duration::from_secs(12);
/// Shortest time for which a worker is not asked again.
const PAUSE: Duration = Duration::from_secs(10);

/// The workers that could not be read, with the time and the error.
#[derive(Default)]
pub(super) struct SilentWorkers(BTreeMap<Option<String>, (Instant, Error)>);

impl SilentWorkers {
    /// Repeats the last error of the task's worker, until the cluster hears from that worker.
    pub(super) async fn read<O: Operation<Response = Json<LogsAnswer>>>(
        &mut self,
        task: &Source,
        call: Call<O>,
        remote: &Remote,
    ) -> Result<(LogsAnswer, Value), Error> {
        if let Some((failed, error)) = self.0.get(&task.node)
            && (task.is_node_silent || remote.clock.now() < failed.plus(PAUSE))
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
