//! The tasks that can write to some volumes, and what must happen before they can be frozen.

use super::gate::{Dirs, Gate, POLL_INTERVAL, writable_dirs};
use crate::core::types::Input;
use crate::executor::Executor;
use crate::http_server::status::{Status, TaskStatus};
use crate::running::WorkerHandle;
use crate::task::types::Input::ChecksSuspended;
use base::types::TaskId;
use rt::Clock;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long a snapshot waits for starts and health checks in progress. Nothing is frozen yet.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Writers {
    pub(crate) clock: Clock,
    pub(crate) gate: Gate,
    pub(crate) worker: WorkerHandle,
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) executor: Arc<dyn Executor>,
}

impl Writers {
    /// Calls `work` with the writers of `dirs`. Until it ends, the worker starts no process that
    /// could write there, and suspends the health checks that a freeze would fail.
    pub(super) async fn hold<T, F: Future<Output = io::Result<T>>>(
        &self,
        dirs: &Dirs,
        work: impl FnOnce(Vec<TaskId>) -> F,
    ) -> io::Result<T> {
        let mut suspended = BTreeSet::new();
        self.gate.set_closed(dirs.clone());
        let settling = self.settle(dirs, &mut suspended);
        let result = match self.clock.timeout(SETTLE_TIMEOUT, settling).await {
            Ok(writers) => work(writers).await,
            Err(elapsed) => Err(io::Error::other(format!(
                "waiting for a task's start or health check {elapsed}"
            ))),
        };
        self.gate.set_closed(Dirs::new());
        for task in suspended {
            self.suspend_checks(task, false).await;
        }
        result
    }

    async fn settle(&self, dirs: &Dirs, suspended: &mut BTreeSet<TaskId>) -> Vec<TaskId> {
        loop {
            // Before the status, which then includes every start that has passed the gate.
            let is_settled = dirs.iter().all(|dir| self.gate.passes(dir).held == 0);
            if let Some(status) = self.worker.status().await {
                let writers = writers(&status, dirs);
                for task in &status.tasks {
                    if writers.iter().any(|writer| may_depend_on(task, writer)) {
                        suspended.insert(task.task);
                        self.suspend_checks(task.task, true).await;
                    }
                }
                // Orphans may have any volume, and are being killed.
                if is_settled && !status.has_orphans {
                    return writers.iter().map(|writer| writer.task).collect();
                }
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn suspend_checks(&self, task: TaskId, is_suspended: bool) {
        let input = Input::Task(task, ChecksSuspended(is_suspended));
        self.inputs.send(input).await.ok(); // The worker may be stopping.
    }
}

fn writers<'a>(status: &'a Status, dirs: &Dirs) -> Vec<&'a TaskStatus> {
    let live = status
        .tasks
        .iter()
        .filter(|task| !task.observation.state.is_end());
    live.filter(|task| !writable_dirs(&task.assignment).is_disjoint(dirs))
        .collect()
}

/// An application's health check often queries the database of its stack.
fn may_depend_on(task: &TaskStatus, writer: &TaskStatus) -> bool {
    let stack = &task.assignment.spec.stack;
    task.task == writer.task || stack.is_some() && *stack == writer.assignment.spec.stack
}
