//! Types that the worker's core shares with its surroundings: inputs, effects, and the state on
//! disk.

use crate::core::report::Reports;
use crate::task::types::ProcessHandle;
use crate::task::{Task, types as task_types};
use base::types::{ClusterId, Epoch, Incarnation, TaskId, WorkerId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use worker_protocol::assignment::Assignments;
use worker_protocol::report::{Identity, Registration, Report};

/// Everything that a worker keeps on its disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PersistentState {
    pub(crate) identity: Identity,
    /// Highest epoch received.
    pub(crate) epoch: Epoch,
    /// Version of the assignments, within the epoch.
    pub(crate) assignments_version: u64,
    /// The worker's own time at its last step, milliseconds.
    pub(crate) time_ms: u64,
    pub(crate) tasks: BTreeMap<TaskId, Task>,
    /// Reports that managers have not acknowledged.
    pub(crate) reports: Reports,
}

impl PersistentState {
    /// The newest attempt of each task that may have had a process.
    pub(crate) fn live_attempts(&self) -> Vec<(TaskId, u32)> {
        let live = self.tasks.iter().filter(|(_, task)| !task.state.is_end());
        live.map(|(id, task)| (*id, task.attempts)).collect()
    }

    /// The state of a new worker on a disk with a new incarnation.
    pub fn empty(incarnation: Incarnation) -> Self {
        PersistentState {
            identity: Identity {
                incarnation,
                ..Identity::default()
            },
            ..PersistentState::default()
        }
    }

    /// Whether a state that was read from disk is consistent.
    pub(crate) fn is_consistent(&self) -> bool {
        let named = self
            .tasks
            .iter()
            .all(|(id, task)| *id == task.assignment().task && task.is_consistent());
        named && self.reports.is_consistent()
    }
}

/// A running process that carries the worker's marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningAttempt {
    pub task: TaskId,
    pub attempt: u32,
    pub handle: ProcessHandle,
}

/// An event for the worker.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    Tick,
    /// A connection to a manager was opened.
    Connected,
    /// The connection to managers was lost.
    Disconnected,
    /// A cluster that was restored from a backup of another one adopts the workers of that one.
    Adopted {
        from: ClusterId,
        /// The restored cluster.
        by: ClusterId,
    },
    /// The cluster has registered the worker.
    Registered {
        cluster: ClusterId,
        /// The worker's id in the cluster.
        worker: WorkerId,
        /// Epoch of the registration.
        epoch: Epoch,
    },
    /// The cluster has removed this worker: it must stop all its tasks.
    Removed {
        /// Id of the removed worker.
        worker: WorkerId,
    },
    /// New assignments.
    Assigned(Assignments),
    HeartbeatAnswered {
        heartbeat: u64,
        /// Epoch of the registration.
        epoch: Epoch,
        /// Version of the worker's assignments that the manager knows.
        assignments_version: u64,
        /// Length of the granted lease, milliseconds, counted from before the heartbeat was sent;
        /// zero: no lease.
        lease_ms: u64,
        /// Heartbeat interval that the leader asks for, milliseconds, if it needs a shorter one
        /// than usual.
        heartbeat_interval_ms: Option<u64>,
    },
    /// Managers have received reports.
    Acknowledged {
        /// Incarnation of the disk in which the reports were numbered.
        incarnation: Incarnation,
        /// All reports up to this number.
        number: u64,
    },
    /// An event for one task.
    Task(TaskId, task_types::Input),
    /// The worker is shutting down. Tasks that need a lease cannot run without it: they
    /// are stopped now and start again after the worker's restart.
    Shutdown(Shutdown),
    /// The machine is about to shut down, and its tasks move to other workers.
    Handover,
    /// An orphan has ended, with all processes that it started.
    OrphanEnded {
        task: TaskId,
        attempt: u32,
    },
}

/// Parameters of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shutdown {
    /// Whether to stop the tasks without a lease too.
    pub all_tasks: bool,
    /// Upper bound of the grace period of each task, milliseconds.
    pub grace_max_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub number: u64,
    /// Epoch of the registration.
    pub epoch: Epoch,
    /// Version of the worker's assignments.
    pub assignments_version: u64,
    /// Number of the newest report.
    pub reports: u64,
}

/// An effect of the worker, listed in the order of execution. Effects before [`Effect::Persist`]
/// wait for nothing; effects after it wait until [`Worker::saved`](crate::core::Worker::saved) is
/// durable.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// For a task. Never `Persist`, `Report` or `Remove`: the worker has its own variants of these.
    Task(TaskId, task_types::Effect),
    /// Kill a process that carries the worker's marker but belongs to none of its attempts, then
    /// send [`Input::OrphanEnded`].
    EndOrphan { task: TaskId, attempt: u32 },
    /// Make [`Worker::saved`](crate::core::Worker::saved) durable.
    Persist,
    /// Register with the connected manager.
    Register(Box<Registration>),
    /// Send a report. Lost reports are sent again after the next registration.
    Report(Report),
    /// Send a heartbeat. The lease's start time is already recorded.
    Heartbeat(Heartbeat),
    /// Remove all data of a task.
    Remove(TaskId),
    /// Something was refused; the reason for people.
    RegistrationRejected(String),
}

impl Effect {
    /// Sort key among the effects of one step.
    pub(crate) fn order(&self) -> u8 {
        match self {
            Effect::Task(_, effect) => effect.order(),
            Effect::EndOrphan { .. } => 0,
            Effect::Persist => 1,
            _ => 2,
        }
    }
}
