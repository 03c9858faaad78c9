//! Resources in use on each worker: reservations, ports, copies, and the tasks that use each
//! volume.
//!
//! Counted once from the state, then updated with every placement, so that each placement counts
//! for the next.

use super::assignment_size::{ASSIGNMENT_BYTES_MAX, of_assigned_task};
use super::model::{ClusterView, LeaderContext, Task, Worker};
use super::volume_groups::VolumeGroups;
use base::types::{ServiceId, TaskId, WorkerId};
use service::spec::Amounts;
use service::{Desired, State};
use std::collections::{BTreeMap, BTreeSet};

/// Usage of all workers.
#[derive(Clone, Debug, Default)]
pub struct ClusterUsage {
    by_worker: BTreeMap<WorkerId, WorkerUsage>,
    /// Tasks that use each volume, and how.
    holders: BTreeMap<String, Vec<(TaskId, VolumeUse)>>,
    /// The worker that holds each volume.
    volumes: BTreeMap<String, WorkerId>,
    /// Services that failed recently on a worker.
    failed: BTreeSet<(ServiceId, WorkerId)>,
    /// Workers of the live tasks of each slot.
    slots: BTreeMap<(ServiceId, u64), Vec<WorkerId>>,
    /// Slots in which a task was told to stop so that its replacement can run.
    replaced: BTreeSet<(ServiceId, u64)>,
    /// Size of the assignments of each worker. Only the leader counts it.
    assignment_bytes: BTreeMap<WorkerId, u64>,
    /// The part of each stack in that.
    stack_bytes: BTreeMap<String, BTreeMap<WorkerId, u64>>,
    /// Only the leader knows them.
    pub(super) volume_groups: VolumeGroups,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VolumeUse {
    Exclusive,
    Shared,
    /// It keeps the volume on its worker, but excludes nobody.
    OneOff,
}

/// Usage of one worker.
#[derive(Clone, Debug, Default)]
pub struct WorkerUsage {
    /// Sum of the reservations.
    pub reserved: Amounts,
    /// Number of tasks, including those that are stopping.
    pub tasks: u32,
    /// Ports in use, with their tasks.
    pub ports: BTreeMap<u16, TaskId>,
    /// See [`Task::container_ports`].
    pub container_ports: BTreeMap<u16, TaskId>,
    /// Tasks per service, including those that are stopping.
    present: BTreeMap<ServiceId, u32>,
    /// Live tasks per service: the ones that are spread.
    copies: BTreeMap<ServiceId, u32>,
}

impl ClusterUsage {
    /// Counts the usage in `view`.
    pub fn new(view: &ClusterView, context: &LeaderContext) -> Self {
        let mut usage = ClusterUsage::default();
        usage.count(view.tasks.values(), context);
        for volume in view.volumes.values() {
            let is_free = view.can_change_writer(volume) && {
                let holders = usage.holders.get(&volume.name).into_iter().flatten();
                holders
                    .filter_map(|(id, _)| view.tasks.get(id))
                    .all(|task| task.worker != volume.worker)
            };
            if let Some(worker) = volume.worker.filter(|_| !is_free) {
                usage.volumes.insert(volume.name.clone(), worker);
            }
        }
        usage
    }

    /// Also counts the size of each worker's assignments, and groups the volumes.
    pub(super) fn for_placement(view: &ClusterView, context: &LeaderContext) -> Self {
        let mut usage = ClusterUsage::new(view, context);
        usage.volume_groups = VolumeGroups::new(view, &usage.volumes);
        for task in view.tasks.values() {
            if let Some(worker) = task.worker {
                usage.add_assignment(view, worker, task);
            }
        }
        usage
    }

    fn add_assignment(&mut self, view: &ClusterView, worker: WorkerId, task: &Task) {
        let service = view.services.get(&task.service);
        let stack = service.and_then(|service| service.current.spec.stack.as_deref());
        self.add_assignment_bytes(worker, stack, of_assigned_task(view, task));
    }

    pub(super) fn add_assignment_bytes(
        &mut self,
        worker: WorkerId,
        stack: Option<&str>,
        bytes: u64,
    ) {
        *self.assignment_bytes.entry(worker).or_default() += bytes;
        if let Some(stack) = stack {
            let of_stack = self.stack_bytes.entry(stack.to_owned()).or_default();
            *of_stack.entry(worker).or_default() += bytes;
        }
    }

    /// A stack may hold as much as stays free.
    pub(super) fn free_assignment_bytes(&self, worker: WorkerId, stack: Option<&str>) -> u64 {
        let used = self.assignment_bytes.get(&worker);
        let free = ASSIGNMENT_BYTES_MAX.saturating_sub(used.copied().unwrap_or(0));
        let Some(stack) = stack else {
            return free;
        };
        let own = self.stack_bytes.get(stack).and_then(|all| all.get(&worker));
        free.saturating_sub(own.copied().unwrap_or(0)) / 2
    }

    /// Counts the usage of `workers` only, without volumes.
    pub fn of_workers(
        view: &ClusterView,
        context: &LeaderContext,
        workers: impl IntoIterator<Item = WorkerId>,
    ) -> Self {
        let mut usage = ClusterUsage::default();
        for worker in workers {
            usage.count(view.tasks.of_worker(worker), context);
        }
        usage
    }

    /// Counts the usage of one worker as if the tasks that `ends` selects had ended.
    pub(super) fn after_end(
        view: &ClusterView,
        context: &LeaderContext,
        worker: WorkerId,
        ends: impl Fn(&Task) -> bool,
    ) -> Self {
        let mut usage = ClusterUsage::default();
        let tasks = || view.tasks.of_worker(worker).filter(|task| !ends(task));
        usage.count(tasks(), context);
        tasks().for_each(|task| usage.add_assignment(view, worker, task));
        usage
    }

    fn count<'a>(&mut self, tasks: impl Iterator<Item = &'a Task>, context: &LeaderContext) {
        for task in tasks {
            let Some(worker) = task.worker else { continue };
            if task.desired == Desired::Stop {
                self.replaced.insert((task.service, task.slot));
            }
            let failed = matches!(task.state, State::Failed | State::Rejected);
            let age_ms = context.now_ms.saturating_sub(task.changed_ms);
            if failed && task.lost_ms.is_none() && age_ms < context.limits.recent_failure_ms {
                self.failed.insert((task.service, worker));
            }
            if task.state.is_on_worker() {
                self.add_task(task, worker);
                if task.presumed_end_ms(&context.leases) != Some(0) {
                    self.add_volumes(task);
                }
            }
        }
    }

    /// Adds a task to a worker.
    pub fn place(&mut self, task: &Task, worker: WorkerId) {
        self.add_task(task, worker);
        self.add_volumes(task);
        for mount in &task.volumes {
            self.volumes.entry(mount.volume.clone()).or_insert(worker);
            self.volume_groups.place(&mount.volume, worker);
            if let Some(path) = &mount.worker_path {
                self.volume_groups.place_path(path, &mount.volume, worker);
            }
        }
    }

    /// None if the worker has no tasks.
    pub fn of(&self, worker: WorkerId) -> Option<&WorkerUsage> {
        self.by_worker.get(&worker)
    }

    /// The worker that holds `volume`. None if it was not placed yet, or may get another writer.
    pub fn volume_worker(&self, volume: &str) -> Option<WorkerId> {
        self.volumes.get(volume).copied()
    }

    /// The task that prevents another one from using `volume`.
    pub fn volume_holder(&self, volume: &str, shared: bool) -> Option<TaskId> {
        let mut holders = self.holders.get(volume)?.iter();
        let in_the_way = holders.find(|(_, how)| match how {
            VolumeUse::Exclusive => true,
            VolumeUse::Shared => !shared,
            VolumeUse::OneOff => false,
        });
        in_the_way.map(|&(task, _)| task)
    }

    pub fn failed_recently(&self, service: ServiceId, worker: WorkerId) -> bool {
        self.failed.contains(&(service, worker))
    }

    /// Number of live tasks of `service` on `worker`.
    pub fn replica_count(&self, service: ServiceId, worker: WorkerId) -> u32 {
        self.of(worker)
            .and_then(|used| used.copies.get(&service))
            .map_or(0, |&copies| copies)
    }

    /// Number of tasks of `service` on `worker`, including those that are stopping.
    pub fn count_all(&self, service: ServiceId, worker: WorkerId) -> u32 {
        self.of(worker)
            .and_then(|used| used.present.get(&service))
            .map_or(0, |&present| present)
    }

    /// Workers of the live tasks of a slot, which a new task would replace.
    pub fn slot_workers(&self, service: ServiceId, slot: u64) -> &[WorkerId] {
        self.slots.get(&(service, slot)).map_or(&[], Vec::as_slice)
    }

    /// Whether a task of the slot was told to stop so that its replacement can run.
    pub(super) fn is_replaced(&self, service: ServiceId, slot: u64) -> bool {
        self.replaced.contains(&(service, slot))
    }

    /// Resources of `worker` that are not reserved.
    pub fn free(&self, worker: &Worker) -> Amounts {
        let (capacity, reserved) = (worker.capacity, self.reserved(worker.id));
        Amounts {
            cpu_milli: capacity.cpu_milli.saturating_sub(reserved.cpu_milli),
            memory_bytes: capacity.memory_bytes.saturating_sub(reserved.memory_bytes),
        }
    }

    /// Reserved share of the worker's capacity, in millionths, of the scarcer resource.
    pub fn share(&self, worker: &Worker) -> u64 {
        let (capacity, reserved) = (worker.capacity, self.reserved(worker.id));
        let share = |part: u64, whole: u64| match whole {
            0 => 0,
            _ => (u128::from(part) * 1_000_000 / u128::from(whole)) as u64,
        };
        share(reserved.cpu_milli, capacity.cpu_milli)
            .max(share(reserved.memory_bytes, capacity.memory_bytes))
    }

    fn reserved(&self, worker: WorkerId) -> Amounts {
        self.of(worker)
            .map(|used| used.reserved)
            .unwrap_or_default()
    }

    pub fn tasks(&self, worker: WorkerId) -> u32 {
        self.of(worker).map_or(0, |used| used.tasks)
    }

    fn add_task(&mut self, task: &Task, worker: WorkerId) {
        let used = self.by_worker.entry(worker).or_default();
        used.tasks += 1;
        let (reserved, more) = (&mut used.reserved, task.reservations);
        reserved.cpu_milli = reserved.cpu_milli.saturating_add(more.cpu_milli);
        reserved.memory_bytes = reserved.memory_bytes.saturating_add(more.memory_bytes);
        used.ports
            .extend(task.ports.iter().map(|&port| (port, task.id)));
        used.container_ports
            .extend(task.container_ports.iter().map(|&port| (port, task.id)));
        *used.present.entry(task.service).or_default() += 1;
        if task.desired == Desired::Run && task.lost_ms.is_none() {
            *used.copies.entry(task.service).or_default() += 1;
            let slot = self.slots.entry((task.service, task.slot)).or_default();
            slot.push(worker);
        }
    }

    fn add_volumes(&mut self, task: &Task) {
        for mount in &task.volumes {
            let holders = self.holders.entry(mount.volume.clone()).or_default();
            let how = match (task.is_one_off, mount.shared) {
                (true, _) => VolumeUse::OneOff,
                (false, true) => VolumeUse::Shared,
                (false, false) => VolumeUse::Exclusive,
            };
            holders.push((task.id, how));
        }
    }
}
