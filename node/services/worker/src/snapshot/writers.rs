//! The tasks that can write to some volumes, and what must happen before they can be frozen.

use super::gate::{Dirs, Gate, POLL_INTERVAL, writable_dirs};
use crate::core::types::Input;
use crate::executor::Executor;
use crate::http_server::status::{Status, TaskStatus};
use crate::running::WorkerHandle;
use crate::task::types::Input::{ChecksSuspended, Frozen};
use crate::task::types::millis;
use base::sync::lock;
use base::types::TaskId;
use rt::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// How long a snapshot waits for starts and health checks in progress. Nothing is frozen yet.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often frozen tasks are credited with the time that they have lost.
const FROZEN_TICK: Duration = Duration::from_millis(250);

pub(crate) struct Writers {
    pub(crate) clock: Clock,
    pub(crate) gate: Gate,
    pub(crate) worker: WorkerHandle,
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) executor: Arc<dyn Executor>,
    /// How many snapshots, here or on other workers, suspend the health checks of each task.
    pub(crate) suspensions: Mutex<BTreeMap<TaskId, usize>>,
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
            Ok(writers) => tokio::select! {
                biased; // The second never ends.
                result = work(writers.clone()) => result,
                never = self.report_frozen(&writers) => match never {},
            },
            Err(elapsed) => Err(io::Error::other(format!(
                "waiting for a task's start or health check {elapsed}"
            ))),
        };
        self.gate.set_closed(Dirs::new());
        self.resume_checks(suspended).await;
        result
    }

    pub(super) async fn are_absent(&self, dirs: &Dirs) -> bool {
        let status = self.worker.status().await;
        status.is_some_and(|status| !status.has_orphans && writers(&status, dirs).is_empty())
    }

    pub(super) async fn suspend_checks_for(&self, tasks: Vec<TaskId>, time: Duration) {
        let mut suspended = BTreeSet::new();
        for task in tasks {
            self.suspend_checks(task, &mut suspended).await;
        }
        self.clock.sleep(time).await;
        self.resume_checks(suspended).await;
    }

    async fn settle(&self, dirs: &Dirs, suspended: &mut BTreeSet<TaskId>) -> Vec<TaskId> {
        loop {
            // Before the status, which then includes every start that has passed the gate.
            let is_settled = dirs.iter().all(|dir| !self.gate.has_passes(dir));
            if let Some(status) = self.worker.status().await {
                let writers = writers(&status, dirs);
                for task in &status.tasks {
                    if writers.iter().any(|writer| may_depend_on(task, writer)) {
                        self.suspend_checks(task.task, suspended).await;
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

    async fn report_frozen(&self, writers: &[TaskId]) -> ! {
        loop {
            self.clock.sleep(FROZEN_TICK).await;
            for task in writers {
                self.send(
                    *task,
                    Frozen {
                        time_ms: millis(FROZEN_TICK),
                    },
                )
                .await;
            }
        }
    }

    async fn suspend_checks(&self, task: TaskId, suspended: &mut BTreeSet<TaskId>) {
        if suspended.insert(task) {
            *lock(&self.suspensions).entry(task).or_default() += 1;
        }
        self.send(task, ChecksSuspended(true)).await;
    }

    async fn resume_checks(&self, suspended: BTreeSet<TaskId>) {
        for task in suspended {
            let is_last = {
                let mut counts = lock(&self.suspensions);
                let others = counts.remove(&task).map_or(0, |count| count - 1);
                counts.extend((others > 0).then_some((task, others)));
                others == 0
            };
            if is_last {
                self.send(task, ChecksSuspended(false)).await;
            }
        }
    }

    async fn send(&self, task: TaskId, input: crate::task::types::Input) {
        self.inputs.send(Input::Task(task, input)).await.ok(); // The worker may be stopping.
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
