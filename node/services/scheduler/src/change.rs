//! Changes of the scheduler and their effects.
//!
//! Changes are small and checked again when they are applied: one that no longer applies is
//! ignored. [`ClusterView::apply`] defines the effects. The replicated state uses it, a pass uses
//! it to see the effect of one change on the next, and `plan` uses it for a dry run.

use super::model::{ClusterView, Preparation, PreparationKey, Rollout, Service, Task};
use base::types::{Epoch, ServiceId, TaskId, WorkerId};
use serde::{Deserialize, Serialize};
use service::{Desired, State};

/// One change of the cluster's desired state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Creates a task in a slot.
    Create {
        /// The next id of the cluster's counter.
        task: TaskId,
        service: ServiceId,
        slot: u64,
        /// One of the two versions whose specifications are stored.
        version: u64,
        /// Consecutive failures before it.
        failures: u32,
    },
    /// Assigns a pending task to a worker. New and replicated volumes are placed there.
    Assign {
        task: TaskId,
        worker: WorkerId,
        /// Epoch of the worker's registration. With another epoch the assignment is ignored.
        epoch: Epoch,
    },
    /// Changes the desired state of a task. A pending task that must stop is stopped immediately.
    SetDesired {
        task: TaskId,
        /// Never an earlier state than before.
        desired: Desired,
    },
    /// Its worker was marked down: the task is presumed dead.
    MarkLost { task: TaskId },
    /// Its worker is back and has reported its tasks.
    ClearLost { task: TaskId },
    /// Its worker was removed and will never report how it ended.
    End {
        task: TaskId,
        /// `failed`, or `stopped` if it had been told to stop.
        state: State,
    },
    /// Counts its failure against the rollout of its service, once.
    CountFailure { task: TaskId },
    /// Deletes an ended task.
    DeleteTask { task: TaskId },
    /// Sets the progress of a rollout.
    SetRollout {
        service: ServiceId,
        /// The version that was current when this was decided. Ignored for any other.
        version: u64,
        rollout: Rollout,
    },
    /// No move would improve the spread of a service any more.
    EndRebalance { service: ServiceId },
    /// Too many tasks of the new version failed: returns to the previous version.
    RollBack {
        service: ServiceId,
        /// The version that was current when this was decided. Ignored for any other.
        version: u64,
    },
    /// Begins to remove the service of a one-off run.
    EndRun { service: ServiceId },
    /// Deletes a service that is being removed and has no tasks left.
    DeleteService { service: ServiceId },
    /// Asks a worker to get ready for a version. Ignored if it was asked already.
    Prepare {
        service: ServiceId,
        preparation: Preparation,
    },
    /// Deletes a preparation that is no longer needed.
    EndPreparation {
        service: ServiceId,
        key: PreparationKey,
    },
    /// Records why a rollout is about to be paused or rolled back.
    FailPreparation {
        service: ServiceId,
        /// The version that was current when this was decided. Ignored for any other.
        version: u64,
        error: String,
    },
    /// A storage process has been down for so long that its replicas are rebuilt elsewhere.
    GiveUpReplicas {
        worker: WorkerId,
        /// Ignored for any other outage.
        since_ms: u64,
    },
}

/// The result of a pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Applied in this order.
    pub changes: Vec<Change>,
    /// Time of the next pass if nothing else happens, milliseconds. None: no pass is needed.
    pub wake_ms: Option<u64>,
}

impl Change {
    /// The task that it changes, if any.
    pub fn task(&self) -> Option<TaskId> {
        match *self {
            Change::Create { task, .. }
            | Change::Assign { task, .. }
            | Change::SetDesired { task, .. }
            | Change::MarkLost { task }
            | Change::ClearLost { task }
            | Change::End { task, .. }
            | Change::CountFailure { task }
            | Change::DeleteTask { task } => Some(task),
            Change::SetRollout { .. }
            | Change::EndRebalance { .. }
            | Change::RollBack { .. }
            | Change::Prepare { .. }
            | Change::EndPreparation { .. }
            | Change::FailPreparation { .. }
            | Change::GiveUpReplicas { .. }
            | Change::EndRun { .. }
            | Change::DeleteService { .. } => None,
        }
    }
}

impl ClusterView {
    /// Applies `change` at time `now_ms`. A change that no longer applies is ignored.
    pub fn apply(&mut self, change: &Change, now_ms: u64) {
        match *change {
            Change::Create {
                task,
                service,
                slot,
                version,
                failures,
            } => self.create(task, service, slot, version, failures, now_ms),
            Change::Assign {
                task,
                worker,
                epoch,
            } => self.assign(task, worker, epoch, now_ms),
            Change::SetDesired { task, desired } => {
                self.with_task(task, |task| set_desired(task, desired, now_ms))
            }
            Change::MarkLost { task } => self.with_task(task, |task| {
                task.lost_ms.get_or_insert(now_ms);
            }),
            Change::ClearLost { task } => self.with_task(task, |task| task.lost_ms = None),
            Change::End { task, state } => self.with_task(task, |task| {
                if state.is_end() && !task.state.is_end() {
                    task.state = state;
                    task.changed_ms = now_ms;
                }
            }),
            Change::CountFailure { task } => self.count_failure(task),
            Change::DeleteTask { task } => {
                self.tasks.remove(&task);
            }
            Change::SetRollout {
                service,
                version,
                rollout,
            } => self.with_version(service, version, |service| service.set_rollout(rollout)),
            Change::EndRebalance { service } => {
                if let Some(service) = self.services.get_mut(&service) {
                    service.rebalancing = false;
                }
            }
            Change::RollBack { service, version } => {
                self.with_version(service, version, |service| service.roll_back(now_ms))
            }
            Change::EndRun { service } => {
                if let Some(service) = self.services.get_mut(&service) {
                    service.removing |= service.current.spec.one_off.is_some();
                }
            }
            Change::DeleteService { service } => {
                self.services.remove(&service);
            }
            Change::Prepare {
                service,
                ref preparation,
            } => {
                if let Some(service) = self.services.get_mut(&service)
                    && service.preparation(preparation.key).is_none()
                {
                    service.preparations.push(preparation.clone());
                }
            }
            Change::EndPreparation { service, key } => {
                if let Some(service) = self.services.get_mut(&service) {
                    service.preparations.retain(|known| known.key != key);
                }
            }
            Change::FailPreparation {
                service,
                version,
                ref error,
            } => self.with_version(service, version, |service| {
                service.preparation_error = Some(error.clone());
            }),
            Change::GiveUpReplicas { worker, since_ms } => {
                if let Some(storage) = self.storage.get_mut(&worker) {
                    storage.is_given_up |= storage.down_since_ms == Some(since_ms);
                }
            }
        }
    }

    fn create(
        &mut self,
        id: TaskId,
        service: ServiceId,
        slot: u64,
        version: u64,
        failures: u32,
        now_ms: u64,
    ) {
        let spec = self.services.get(&service).and_then(|s| s.spec_of(version));
        let Some(spec) = spec.filter(|_| id >= self.next_task) else {
            return;
        };
        let task = Task {
            id,
            service,
            slot,
            version,
            created_ms: now_ms,
            changed_ms: now_ms,
            reservations: spec.resources.reservations,
            volumes: spec.volumes_of(slot),
            is_one_off: spec.one_off.is_some(),
            needs_lease: spec.lease,
            lease_ms: spec.failover.lease_ms,
            ports: spec.machine_ports(),
            container_ports: spec.container_ports(),
            failures,
            ..Task::default()
        };
        self.next_task = TaskId(id.0 + 1);
        self.tasks.insert(id, task);
    }

    fn assign(&mut self, id: TaskId, worker: WorkerId, epoch: Epoch, now_ms: u64) {
        let there = self.workers.get(&worker).is_some_and(|w| w.epoch == epoch);
        if !there || !self.tasks.get(&id).is_some_and(Task::is_pending) {
            return;
        }
        debug_assert!(
            self.tasks
                .get(&id)
                .is_some_and(|task| task.worker.is_none()),
            "a task moves"
        );
        self.tasks.assign(id, worker);
        let mounts = self
            .tasks
            .get(&id)
            .into_iter()
            .flat_map(|task| &task.volumes);
        let replicated = Vec::from_iter(mounts.map(|mount| self.is_replicated(mount)));
        let Some(task) = self.tasks.get_mut(&id) else {
            return;
        };
        task.state = State::Assigned;
        task.epoch = epoch;
        task.assigned_ms = Some(now_ms);
        task.changed_ms = now_ms;
        for (mount, is_replicated) in task.volumes.iter_mut().zip(replicated) {
            let volume = self.volumes.or_default(mount.volume.clone());
            volume.name.clone_from(&mount.volume);
            (mount.replicated, volume.is_replicated) = (is_replicated, is_replicated);
            if is_replicated || volume.worker.is_none() {
                volume.worker = Some(worker);
            }
            if volume.copy.is_none() {
                volume.copy = Some(id);
                volume.size_bytes = match mount.size_bytes.max(volume.size_bytes) {
                    _ if !is_replicated => mount.size_bytes,
                    0 => service::spec::REPLICATED_SIZE_BYTES,
                    size_bytes => size_bytes,
                };
                volume.worker_path.clone_from(&mount.worker_path);
                let service = self.services.get(&task.service);
                let stack = service.and_then(|service| service.current.spec.stack.clone());
                volume.stack = volume.stack.take().or(stack);
            }
        }
    }

    fn count_failure(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get_mut(&id).filter(|task| !task.counted) else {
            return;
        };
        task.counted = true;
        if let Some(service) = self.services.get_mut(&task.service) {
            service.rollout.failures += 1;
        }
    }

    fn with_task(&mut self, id: TaskId, change: impl FnOnce(&mut Task)) {
        if let Some(task) = self.tasks.get_mut(&id) {
            change(task);
        }
    }

    fn with_version(&mut self, id: ServiceId, version: u64, change: impl FnOnce(&mut Service)) {
        let service = self.services.get_mut(&id);
        if let Some(service) = service.filter(|service| service.current.version == version) {
            change(service);
        }
    }
}

fn set_desired(task: &mut Task, desired: Desired, now_ms: u64) {
    task.desired = task.desired.max(desired);
    if task.desired != Desired::Run && task.state == State::Pending {
        task.state = State::Stopped;
        task.changed_ms = now_ms;
    }
}
