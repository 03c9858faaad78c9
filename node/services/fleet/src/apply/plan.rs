//! Applies plans of the scheduler.
//!
//! The leader computes a plan from the state at one moment, and other entries can be committed
//! before the plan is. So each change is checked again here. One that no longer applies is skipped,
//! and the scheduler's next pass decides again.
//!
//! [`ClusterView::apply`](scheduler::ClusterView) defines the effect of a change. This
//! module decides whether the change still applies, emits events, and updates the versions of the
//! workers' assignments. Consecutive assignments share one count of what is used on each worker.

use crate::records::Key;
use crate::{Fleet, TaskDetails};
use base::records::{CommandResult, EntryContext};
use base::types::{ServiceId, TaskId, Term, WorkerId};
use scheduler::Change;
use scheduler::filter::Requirements;
use scheduler::model::{LeaderContext, Leases, Rollout, Status};
use scheduler::usage::ClusterUsage;
use service::status::Phase;
use service::{Desired, Spec, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum distance of a new task's id from the counter. Gaps are normal: earlier changes may have
/// been skipped.
const TASK_GAP_MAX: u64 = 1 << 20;

impl Fleet {
    pub(super) fn plan(
        &mut self,
        term: Term,
        changes: &[Change],
        at: EntryContext,
    ) -> CommandResult {
        // A plan also rests on what its leader knew outside the log, such as lease timers. That is
        // valid only in the term in which the plan was made.
        if term != at.term {
            return CommandResult::Nothing;
        }
        let mut freed = BTreeSet::new();
        // Group consecutive assignments, so that they share one computation of the workers' usage.
        let is_assign = |change: &Change| matches!(change, Change::Assign { .. });
        for run in changes.chunk_by(|a, b| is_assign(a) && is_assign(b)) {
            if let [change] = run {
                freed.extend(self.frees(change));
                self.change(change, at);
            } else {
                self.assign_all(run, at);
            }
        }
        // Collect garbage once per plan and not once per change.
        if !freed.is_empty() {
            self.drop_secret_versions();
        }
        for service in freed {
            self.gc_specs(service);
        }
        CommandResult::Nothing
    }

    /// The service whose old specifications may become unused through `change`.
    fn frees(&self, change: &Change) -> Option<ServiceId> {
        match *change {
            Change::DeleteTask { task } => self.view.tasks.get(&task).map(|task| task.service),
            Change::DeleteService { service } | Change::RollBack { service, .. } => Some(service),
            _ => None,
        }
    }

    /// Applies one change. Consecutive assignments are applied together, by `assign_all`.
    pub(super) fn change(&mut self, change: &Change, at: EntryContext) {
        match *change {
            Change::Assign { .. } => self.assign_all(std::slice::from_ref(change), at),
            Change::Create { task, service, .. } => self.create(change, task, service, at),
            Change::SetDesired { task, desired } => self.set_desired(task, desired, at),
            Change::MarkLost { task } => self.mark_lost(change, task, at),
            Change::ClearLost { task } => self.clear_lost(change, task, at),
            Change::End { task, .. } => {
                // A plan may end a task only if its worker was removed. A worker that is merely
                // down may still be running it.
                let gone = self.status_of(task).is_none();
                let unended = self.view.tasks.get(&task);
                if gone && unended.is_some_and(|task| task.worker.is_some()) {
                    self.end_task(task, "its worker was removed", at);
                }
            }
            Change::CountFailure { task } => self.count_failure(change, task, at),
            Change::DeleteTask { task } => self.delete_task(change, task, at),
            Change::SetRollout {
                service,
                version,
                rollout,
            } => self.set_rollout(change, service, version, rollout, at),
            Change::RollBack { service, version } => {
                let entry = self.view.services.get(&service);
                // The failures were counted for one version. They must not roll back an update that
                // was committed since.
                let fits = entry.is_some_and(|service| {
                    service.current.version == version && service.rollback_target().is_some()
                });
                if fits {
                    let why = match entry.and_then(|service| service.preparation_error.as_ref()) {
                        Some(error) => format!("the new version {error}"),
                        None => "too many tasks of the new version failed".to_owned(),
                    };
                    self.roll_back(service, &why, at);
                }
            }
            Change::EndRebalance { service } => self.end_rebalance(change, service, at),
            Change::EndRun { service } => self.end_run(service, at),
            Change::DeleteService { service } => self.delete_service(change, service, at),
            Change::Prepare {
                service,
                ref preparation,
            } => self.change_preparations(change, service, Some(preparation.key), at),
            Change::EndPreparation { service, key } => {
                self.change_preparations(change, service, Some(key), at)
            }
            Change::GiveUpReplicas { worker, .. } => {
                self.view.apply(change, at.time_ms);
                self.mark_dirty(Key::Storage(worker));
            }
            Change::FailPreparation { service, .. } => {
                self.change_preparations(change, service, None, at)
            }
        }
    }

    fn create(&mut self, change: &Change, id: TaskId, service: ServiceId, at: EntryContext) {
        let entry = self.view.services.get(&service);
        let next = self.view.next_task.0;
        // Ids below the counter are taken, so a plan that is proposed twice creates its tasks once.
        // The upper bound keeps a bad plan from exhausting the ids.
        let near = (next..=next.saturating_add(TASK_GAP_MAX)).contains(&id.0) && id.0 < u64::MAX;
        if !near || entry.is_none_or(|service| service.removing) {
            return;
        }
        self.view.apply(change, at.time_ms);
        let Some(task) = self.view.tasks.get(&id) else {
            return;
        };
        let message = match task.failures {
            0 => format!("created with version {}", task.version),
            failures => format!(
                "created with version {} after {failures} consecutive failures",
                task.version
            ),
        };
        self.task_details.insert(id, TaskDetails::default());
        self.mark_dirty(Key::Task(id));
        self.emit_task("task.created", id, &message, at);
    }

    /// Applies assignments: each only if the worker is ready, has the same epoch, and has capacity
    /// left after the assignments before.
    fn assign_all(&mut self, assigns: &[Change], at: EntryContext) {
        let mut specs: BTreeMap<(ServiceId, u64), Arc<Spec>> = BTreeMap::new();
        let ids = assigns.iter().filter_map(Change::task);
        for task in ids.filter_map(|id| self.view.tasks.get(&id)) {
            let key = (task.service, task.version);
            if let Some(spec) = self.specs.get(&key) {
                specs.entry(key).or_insert_with(|| Arc::clone(spec));
            }
        }
        let needs: BTreeMap<_, _> = specs
            .iter()
            .map(|(key, spec)| (*key, Requirements::new(key.0, spec)))
            .collect();
        let mut usage = self.usage(assigns, &needs, at);
        for change in assigns {
            let Change::Assign {
                task,
                worker,
                epoch,
            } = *change
            else {
                continue;
            };
            let pending = self.view.tasks.get(&task).filter(|task| task.is_pending());
            let (Some(pending), Some(target)) = (pending, self.view.workers.get(&worker)) else {
                continue;
            };
            let need = needs.get(&(pending.service, pending.version));
            let fits =
                |need: &Requirements<'_>| need.fits(&self.view, &usage, target, pending.slot);
            // A different epoch means that the worker has registered again since the plan was made,
            // so the scheduler's picture of it is out of date.
            if target.epoch != epoch || need.is_none_or(|need| fits(need).is_err()) {
                continue;
            }
            self.assign(change, task, worker, at);
            // Count the task at once, or the next assignment could overcommit the worker.
            if let Some(task) = self.view.tasks.get(&task) {
                usage.place(task, worker);
            }
        }
    }

    /// The resources in use on the workers that get a task. A volume can be held by a task on any
    /// worker, so assignments with volumes need the usage of the whole cluster.
    fn usage(
        &self,
        assigns: &[Change],
        needs: &BTreeMap<(ServiceId, u64), Requirements<'_>>,
        at: EntryContext,
    ) -> ClusterUsage {
        let leader_context = self.leader_context(at);
        if needs.values().any(Requirements::has_volumes) {
            return ClusterUsage::new(&self.view, &leader_context);
        }
        let workers = assigns.iter().filter_map(|change| match change {
            Change::Assign { worker, .. } => Some(*worker),
            _ => None,
        });
        let workers: BTreeSet<WorkerId> = workers.collect();
        ClusterUsage::of_workers(&self.view, &leader_context, workers)
    }

    /// A stand-in for the leader's lease timers, which are not replicated and so must not affect
    /// the outcome. It assumes that a ready worker holds a lease, and that the leader has waited
    /// out the leases of workers that are down.
    fn leader_context(&self, at: EntryContext) -> LeaderContext {
        let workers = self.view.workers.values();
        let ready = workers.filter(|worker| worker.status == Status::Ready);
        LeaderContext {
            now_ms: at.time_ms,
            leases: Leases {
                until_ms: ready.map(|worker| (worker.id, u64::MAX)).collect(),
                ..Leases::default()
            },
            ..LeaderContext::default()
        }
    }

    fn assign(&mut self, change: &Change, id: TaskId, worker: WorkerId, at: EntryContext) {
        let Some(task) = self.view.tasks.get(&id) else {
            return;
        };
        // The volumes that this assignment changes, and whether it places them for the first time.
        // This must be read before the change is applied.
        let fresh = |name: &String| match self.view.volumes.get(name) {
            Some(volume) if volume.is_replicated => Some((name.clone(), volume.worker.is_none())),
            Some(volume) if volume.copy.is_some() => None,
            Some(volume) => Some((name.clone(), volume.worker.is_none())),
            None => Some((name.clone(), true)),
        };
        let names = task.volumes.iter().map(|mount| &mount.volume);
        let volumes: BTreeMap<String, bool> = names.filter_map(fresh).collect();
        self.view.apply(change, at.time_ms);
        self.pin_secrets(id);
        self.mark_dirty(Key::Task(id));
        self.assignments_changed(worker, at);
        let place = self.view.worker_name(worker);
        for (name, is_placed) in volumes {
            let message = format!("volume {name} placed on {place}");
            let volume = self.view.volumes.get(&name);
            if volume.is_some_and(|volume| volume.is_replicated && volume.copy == Some(id)) {
                self.create_replica_set(&name, id, at);
            }
            self.mark_dirty(Key::Volume(name));
            if is_placed {
                self.emit("volume.placed", worker, message, at);
            }
        }
        self.emit_task("task.assigned", id, &format!("assigned to {place}"), at);
    }

    pub(super) fn set_desired(&mut self, id: TaskId, desired: Desired, at: EntryContext) {
        let Some(task) = self.view.tasks.get(&id) else {
            return;
        };
        // The desired state only moves forward: run, stop, remove. A stale plan must not revive a
        // task that is being stopped.
        if task.desired >= desired {
            return;
        }
        let (state, worker) = (task.state, task.worker);
        let service = self.view.services.get(&task.service);
        let is_one_off = task.is_one_off;
        let is_service_stopped = service.is_some_and(|service| service.current.spec.stopped);
        self.view
            .apply(&Change::SetDesired { task: id, desired }, at.time_ms);
        self.mark_dirty(Key::Task(id));
        if let Some(worker) = worker {
            self.assignments_changed(worker, at);
        }
        if state == State::Pending {
            self.emit_task_state(id, at);
        } else if !state.is_end() {
            let message = match desired {
                _ if is_one_off => "stopping: the run was cancelled",
                Desired::Remove => "stopping: slot removed",
                _ if is_service_stopped => "stopping: its service was stopped",
                _ => "stopping: replaced by another task",
            };
            self.emit_task("task.stop_requested", id, message, at);
        }
    }

    /// Status of a task's worker. None if the task has no worker or the worker was removed.
    fn status_of(&self, id: TaskId) -> Option<Status> {
        self.view.status_of(self.view.tasks.get(&id)?)
    }

    fn mark_lost(&mut self, change: &Change, id: TaskId, at: EntryContext) {
        // The worker may have come back since the plan was made.
        let here = matches!(self.status_of(id), Some(Status::Ready | Status::Joining));
        let Some(task) = self.view.tasks.get(&id) else {
            return;
        };
        let is_evicted = here && self.view.is_evictable(task);
        let Some(worker) = task.worker.filter(|_| !here || is_evicted) else {
            return;
        };
        if task.state.is_end() || task.lost_ms.is_some() {
            return;
        }
        let has_lost_storage = self.view.has_lost_storage(task);
        self.view.apply(change, at.time_ms);
        self.mark_dirty(Key::Task(id));
        let place = self.view.worker_name(worker);
        let message = match self.view.workers.get(&worker) {
            Some(there) if there.unreachable_ms.is_some() => {
                format!("lost: worker {place} is unreachable")
            }
            _ if is_evicted => format!("lost: worker {place} is unfit for tasks"),
            _ if has_lost_storage => format!("lost: the storage of worker {place} has failed"),
            Some(there) if there.cannot_save => {
                format!("lost: worker {place} cannot write to its disk")
            }
            _ => format!("lost: worker {place} is down"),
        };
        self.emit_task("task.lost", id, &message, at);
    }

    fn clear_lost(&mut self, change: &Change, id: TaskId, at: EntryContext) {
        let back = self.status_of(id) == Some(Status::Ready);
        let task = self.view.tasks.get(&id);
        if !back || task.is_none_or(|task| task.lost_ms.is_none()) {
            return;
        }
        self.view.apply(change, at.time_ms);
        self.mark_dirty(Key::Task(id));
        self.emit_task("task.recovered", id, "found: its worker is ready again", at);
    }

    fn count_failure(&mut self, change: &Change, id: TaskId, at: EntryContext) {
        // `counted` makes this idempotent: a repeated plan must not use up the rollout's failure
        // limit twice.
        let task = self.view.tasks.get(&id).filter(|task| !task.counted);
        let Some(service) = task.map(|task| task.service) else {
            return;
        };
        self.view.apply(change, at.time_ms);
        self.mark_dirty(Key::Task(id));
        if self.view.services.contains_key(&service) {
            self.mark_dirty(Key::Service(service));
        }
        let message = "counted as a failure of the rollout";
        self.emit_task("task.failure_counted", id, message, at);
    }

    /// Deletes a task that has ended or is presumed to have. A stale plan must not delete a task
    /// whose worker is back, because its process may still be running.
    fn delete_task(&mut self, change: &Change, id: TaskId, at: EntryContext) {
        let back = self.status_of(id) == Some(Status::Ready);
        let Some(task) = self.view.tasks.get(&id) else {
            return;
        };
        let presumed = task.lost_ms.is_some() && task.desired == Desired::Remove && !back;
        if !task.state.is_end() && !presumed {
            return;
        }
        let worker = task.worker;
        self.recent.task_deleted(id, task.service);
        self.emit_task("task.deleted", id, "deleted", at);
        self.view.apply(change, at.time_ms);
        self.task_details.remove(&id);
        self.mark_dirty(Key::Task(id));
        if let Some(worker) = worker {
            self.assignments_changed(worker, at);
        }
    }

    fn set_rollout(
        &mut self,
        change: &Change,
        id: ServiceId,
        version: u64,
        rollout: Rollout,
        at: EntryContext,
    ) {
        let service = self.view.services.get(&id);
        // Progress that was computed for one version says nothing about a newer one.
        let Some(service) = service.filter(|service| service.current.version == version) else {
            return;
        };
        let before = service.rollout;
        // The scheduler never changes a paused ramp or resumes a rollout, so this change was
        // planned before the pause and must not undo it. Version 0.1 did let it resume the rollout,
        // and its entries must have the same effect when they are applied again.
        let keeps_pause = service.ramp().is_some()
            || rollout.phase == Phase::Running && at.feature_level >= base::feature_level::V0_2;
        if before == rollout || before.phase == Phase::Paused && keeps_pause {
            return;
        }
        let name = service.current.spec.name.clone();
        let why = match &service.preparation_error {
            Some(error) => format!("version {version} {error}"),
            None => format!("{} tasks of version {version} failed", rollout.failures),
        };
        self.view.apply(change, at.time_ms);
        self.mark_dirty(Key::Service(id));
        let (kind, message) = match rollout.phase {
            Phase::Completed if before.phase != Phase::Completed => (
                "service.rollout.completed",
                format!("rollout of service {name} to version {version} completed"),
            ),
            Phase::RolledBack if before.phase != Phase::RolledBack => (
                "service.rollout.completed",
                format!("rollback of service {name} completed"),
            ),
            Phase::Paused if before.phase != Phase::Paused => (
                "service.paused",
                format!(
                    "rollout of service {name} paused: {why}; \
                     use `service continue`, `service update` or `service rollback`"
                ),
            ),
            _ if rollout.canary > before.canary => (
                "service.rollout.canary",
                format!(
                    "rollout of service {name} passed canary step {}",
                    rollout.canary
                ),
            ),
            _ => return,
        };
        self.emit(kind, id, message, at);
    }

    fn end_rebalance(&mut self, change: &Change, id: ServiceId, at: EntryContext) {
        let service = self.view.services.get(&id);
        if service.is_none_or(|service| !service.rebalancing) {
            return;
        }
        self.view.apply(change, at.time_ms);
        self.mark_dirty(Key::Service(id));
        let name = self.service_name(id);
        let message = format!("rebalancing of service {name} completed");
        self.emit("service.rebalanced", id, message, at);
    }

    fn delete_service(&mut self, change: &Change, id: ServiceId, at: EntryContext) {
        let service = self.view.services.get(&id);
        let Some(service) = service.filter(|service| service.removing) else {
            return;
        };
        // The service stays until its last task is deleted, so that no task is left without one.
        if self.view.tasks.of_service(id).next().is_some() {
            return;
        }
        let name = service.current.spec.name.clone();
        let message = format!("service {name} deleted: all its tasks have ended");
        let prepared = service.preparations.iter();
        for worker in Vec::from_iter(prepared.filter_map(|known| known.key.worker)) {
            self.assignments_changed(worker, at);
        }
        // Emitted before the deletion, while the service still has a name.
        self.emit("service.deleted", id, message, at);
        self.view.apply(change, at.time_ms);
        self.service_details.remove(&id);
        self.recent.service_deleted(id, name);
        self.mark_dirty(Key::Service(id));
    }
}
