//! Which tasks are given up with their worker, and when they are replaced.
//!
//! A worker is marked unreachable within seconds, and down much later. Both make tasks lost, so
//! fencing and the return of the worker work the same way for both.

use super::model::{ClusterView, Service, Status, Task, Worker};
use super::reconcile::Round;
use super::slots::{Slot, is_drained};
use service::{Desired, Spec, State};

/// The usual time from the loss of a machine until its worker is marked unreachable.
pub const DETECTION_MS: u64 = 4_000;

/// Whether the loss of `gone` of `ready` workers is too large for an early replacement. The network
/// is the likelier cause then, and the remaining workers could be overwhelmed.
pub fn is_mass_failure(gone: usize, ready: usize) -> bool {
    gone >= ready || ready >= 3 && gone * 3 > ready
}

/// The expected time from the loss of a worker until a task of `spec` gets a replacement.
/// `is_early`: the worker is marked unreachable.
pub fn wait_ms(spec: &Spec, down_after_ms: u64, lease_ms: u64, is_early: bool) -> u64 {
    let lost_ms = if is_early && spec.fails_over_early() {
        DETECTION_MS.min(down_after_ms)
    } else {
        down_after_ms
    };
    let fenced_ms = if spec.lease {
        lease_ms - spec.failover.lease_early_ms(lease_ms)
    } else {
        0
    };
    fenced_ms.max(lost_ms.saturating_add(spec.failover.delay_ms))
}

impl Worker {
    /// Whether it is unreachable or down.
    pub fn is_gone(&self) -> bool {
        self.status == Status::Down || self.unreachable_ms.is_some()
    }
}

impl ClusterView {
    /// The status of a worker as far as `task` is concerned: down makes the task lost, ready brings
    /// it back, and joining does neither. None: it has no worker, or that one was removed.
    pub fn status_of(&self, task: &Task) -> Option<Status> {
        let worker = self.workers.get(&task.worker?)?;
        let is_free = task.volumes.is_empty() && !task.needs_lease;
        // The worker cannot begin it, and another one could.
        if worker.cannot_save && task.state == State::Assigned && is_free {
            return Some(Status::Down);
        }
        // It is frozen or waits for a disk, so it might never confirm a stop. One with a lease
        // must: its worker still renews that.
        if !task.needs_lease && self.has_lost_storage(task) {
            return Some(Status::Down);
        }
        // Whether it is given up is the decision of a plan: see `eviction`.
        if task.lost_ms.is_some() && !worker.is_gone() && self.is_evictable(task) {
            return Some(Status::Down);
        }
        if worker.status != Status::Ready || worker.unreachable_ms.is_none() {
            return Some(worker.status);
        }
        // Also a job: its volume has frozen it, and it would hold back the volume's other tasks.
        if task.has_only_replicated_volumes() && (!task.needs_lease || task.lease_ms.is_some()) {
            return Some(Status::Down);
        }
        // The task may have an older version than its service.
        let may_move = is_free || task.volumes.is_empty() && task.lease_ms.is_some();
        let service = self.services.get(&task.service);
        if may_move && service.is_some_and(|service| service.current.spec.fails_over_early()) {
            Some(Status::Down)
        } else {
            Some(Status::Joining)
        }
    }
}

impl Round<'_> {
    /// Stops a task that does not serve and could move, if its worker cannot write to its disk and
    /// so cannot start it. A one-off run waits, because nothing would replace it.
    pub(super) fn check_disk(&mut self, task: &Task) {
        let worker = task.worker.and_then(|id| self.view.workers.get(&id));
        let is_stalled = worker.is_some_and(|worker| worker.cannot_save && !worker.is_gone())
            && task.is_live()
            && !task.is_available();
        let can_move = task.volumes.iter().all(|mount| mount.replicated) && !task.is_one_off;
        if is_stalled && can_move {
            self.set_desired(task, Desired::Stop);
        }
    }

    /// Whether a lost task of `slot` is within the failover delay. A drain ends the wait.
    pub(super) fn awaits_return(&mut self, service: &Service, slot: &Slot<'_>) -> bool {
        let delay_ms = service.current.spec.failover.delay_ms;
        if delay_ms == 0 {
            return false;
        }
        let awaited = slot.tasks.iter().filter(|task| {
            // The expiry of a lease stops a task that is still wanted.
            let is_wanted = task.desired == Desired::Run || task.needs_lease;
            task.is_lost() && is_wanted && !is_drained(self.view, task)
        });
        let lost_ms = awaited.filter_map(|task| task.lost_ms).max();
        lost_ms.is_some_and(|ms| !self.is_due(ms.saturating_add(delay_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{SimulatedCluster, spec, with_volume};
    use base::types::{TaskId, WorkerId};

    const OLD: TaskId = TaskId(1);

    /// Runs one task of `spec`, and marks its worker unreachable.
    fn cut_off(workers: u64, spec: Spec) -> (SimulatedCluster, WorkerId) {
        let mut world = SimulatedCluster::new(1, workers);
        world.create(spec);
        world.converge(60_000);
        let id = world.view.tasks.get(&OLD).unwrap().worker.unwrap();
        world.cut(id, false);
        world.worker(id).unreachable_ms = Some(world.now_ms);
        world.step(1);
        (world, id)
    }

    fn available(world: &SimulatedCluster) -> Vec<TaskId> {
        let tasks = world.view.tasks.values();
        tasks
            .filter(|task| task.is_available())
            .map(|task| task.id)
            .collect()
    }

    #[test]
    fn a_task_that_returns_stays_unless_its_replacement_runs() {
        for (workers, away_ms, kept) in [(2, 15_000, TaskId(2)), (2, 0, OLD), (1, 15_000, OLD)] {
            let (mut world, id) = cut_off(workers, spec("web", 1));
            assert_eq!(world.view.next_task, TaskId(3));
            world.run(away_ms);
            world.cut(id, true);
            world.worker(id).unreachable_ms = None;
            for _ in 0..100 {
                world.step(50);
                assert_eq!(available(&world), [kept]);
            }
        }
    }

    #[test]
    fn a_replacement_waits_for_the_delay_and_for_the_lease() {
        let (mut delayed, mut leased) = (spec("web", 1), spec("web", 1));
        delayed.failover.delay_ms = 45_000;
        (leased.lease, leased.failover.lease_ms) = (true, Some(10_000));
        for (spec, wait_ms) in [(delayed, 45_000), (leased, 10_000)] {
            let (mut world, _) = cut_off(2, spec);
            world.step(wait_ms - 1);
            assert_eq!(world.view.next_task, TaskId(2));
            world.step(1_000);
            assert_eq!(world.view.next_task, TaskId(3));
        }
    }

    #[test]
    fn only_tasks_that_do_not_serve_leave_a_worker_that_cannot_save() {
        let mut leased = spec("web", 1);
        leased.lease = true;
        let mut world = SimulatedCluster::new(1, 2);
        world.create(leased);
        world.converge(60_000);
        let id = world.view.tasks.get(&OLD).unwrap().worker.unwrap();
        let desired = |world: &SimulatedCluster| world.view.tasks.get(&OLD).unwrap().desired;

        world.worker(id).cannot_save = true;
        world.run(5_000);
        assert_eq!(desired(&world), Desired::Run);

        let service = world.view.tasks.get(&OLD).unwrap().service;
        world.unstable.insert((service, 1));
        world.run(2_500);
        assert_eq!(desired(&world), Desired::Stop);
    }

    #[test]
    fn a_task_with_a_volume_is_not_given_up_early() {
        let (mut world, _) = cut_off(2, with_volume(spec("db", 1), "data"));
        world.run(20_000);
        assert_eq!(available(&world), [OLD]);
    }
}
