//! Signals to containers.

use super::ContainerExecutor;
use super::bundle::STOP_SIGNAL;
use super::key::Key;
use crate::task::types::Signal;
use base::types::TaskId;
use rt::processes::{self, ProcessId};
use std::fs;

impl ContainerExecutor {
    /// The signal for a graceful stop of the container.
    async fn stop_signal(&self, task: TaskId) -> String {
        let file = self.bundle(task).join("config.json");
        let read = self.io_thread.run(move || fs::read(file).ok()).await;
        let config: serde_json::Value = read
            .ok()
            .flatten()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default();
        let named = config["annotations"][STOP_SIGNAL].as_str();
        named.unwrap_or("TERM").to_owned()
    }

    /// Sends a signal to a container; if the runtime cannot deliver it, to the attempt's process.
    pub(super) async fn signal_container(&self, key: Key, process: ProcessId, signal: Signal) {
        let (name, direct) = match signal {
            Signal::Term | Signal::Stop(_) => {
                (self.stop_signal(key.task).await, processes::Signal::Term)
            }
            Signal::Kill => ("KILL".to_owned(), processes::Signal::Kill),
        };
        if self.run_runtime(&["kill", &self.id(key), &name]).await {
            return;
        }
        // The container has ended, or has not started yet.
        if let Err(error) = self.processes.signal(process, direct) {
            tracing::warn!(%key, ?signal, %error, "cannot signal a container");
        }
    }
}
