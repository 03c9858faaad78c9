//! Moves tasks off a machine that is unfit to serve them.
//!
//! Placement uses such a machine only as a last resort. A task is given up only if its replacement
//! would be placed on a fit one, so a task that cannot move keeps running. It is marked lost rather
//! than stopped: it may still serve some callers, and its worker may never confirm a stop.

use super::change::Change;
use super::filter::Requirements;
use super::model::{ClusterView, Status, Task, Worker};
use super::prepare::{Replacement, targets};
use super::reconcile::Round;
use cluster_types::fitness::MachineFault;
use service::Desired;
use service::spec::Mode;

impl Worker {
    /// Whether it is the last resort for tasks.
    pub fn is_unfit(&self) -> bool {
        self.fitness.tasks.is_some()
    }
}

impl ClusterView {
    /// Whether the worker of `task` is unfit in a way that affects it, and it may run elsewhere.
    pub fn is_evictable(&self, task: &Task) -> bool {
        let worker = task.worker.and_then(|id| self.workers.get(&id));
        let Some(worker) = worker.filter(|it| it.is_unfit() && it.status == Status::Ready) else {
            return false;
        };
        let Some(service) = self.services.get(&task.service) else {
            return false;
        };

        let spec = &service.current.spec;
        // Without large packets, the worker may not even get its assignments.
        let is_affected = match worker.fitness.tasks {
            Some(MachineFault::DiskFailed | MachineFault::LargePackets) => true,
            _ => spec.is_reachable() || !spec.upstreams.is_empty(),
        };
        spec.mode == Mode::Replicated
            && spec.is_long_running()
            && !service.is_job
            && !task.is_one_off
            && task.volumes.iter().all(|mount| mount.replicated)
            && is_affected
    }

    /// The live tasks that must move with `task` because they share volumes, itself included.
    fn tasks_moving_with<'a>(&'a self, task: &'a Task) -> Vec<&'a Task> {
        let neighbours = task.worker.iter().flat_map(|id| self.tasks.of_worker(*id));
        let mut others = Vec::from_iter(neighbours.filter(|it| it.is_live() && it.id != task.id));
        let mut group = vec![task];

        let mut next = 0;
        while let Some(&member) = group.get(next) {
            let uses = |name: &String| member.volumes.iter().any(|mount| mount.volume == *name);
            let shares = |other: &mut &Task| other.volumes.iter().any(|mount| uses(&mount.volume));
            group.extend(others.extract_if(.., shares));
            next += 1;
        }
        group.sort_by_key(|member| member.id);
        group
    }
}

impl<'a> Round<'a> {
    /// Gives up a task on an unfit machine, and later stops it. `slot` has the tasks of its slot.
    pub(super) fn check_fitness(&mut self, task: &'a Task, slot: &[&'a Task]) {
        let view = self.view;
        if task.desired == Desired::Remove || !view.is_evictable(task) {
            return;
        }

        if task.lost_ms.is_some() {
            self.stop_evicted(task, slot);
        } else if view.status_of(task) != Some(Status::Ready) {
            // It is lost for another reason, or waits for its worker.
        } else if self.has_better_place(task) {
            self.changes.push(Change::MarkLost { task: task.id });
        } else {
            // Whether there is room depends on the tasks of all services.
            self.check_every_pass();
        }
    }

    /// A task with a lease must end before its replacement starts. Any other one stays until then.
    fn stop_evicted(&mut self, task: &Task, slot: &[&Task]) {
        let view = self.view;
        let worker = task.worker.and_then(|id| view.workers.get(&id));
        if task.desired != Desired::Run || worker.is_none_or(Worker::is_gone) {
            return;
        }

        let service = view.services.get(&task.service);
        let delay_ms = service.map_or(0, |it| it.current.spec.failover.delay_ms);
        let due_ms = task.lost_ms.unwrap_or(0).saturating_add(delay_ms);
        if slot.iter().any(|other| other.is_available()) || task.needs_lease && self.is_due(due_ms)
        {
            self.set_desired(task, Desired::Stop);
        }
    }

    fn has_better_place(&self, task: &'a Task) -> bool {
        let view = self.view;
        let mut batch = Vec::new();
        for old in view.tasks_moving_with(task) {
            let Some(service) = view.services.get(&old.service) else {
                return false;
            };
            let (version, spec) = match service.spec_of(old.version) {
                Some(spec) => (old.version, spec),
                None => (service.current.template_version, &*service.current.spec),
            };

            // This is much cheaper than a placement, and decides most tasks that must stay.
            let need = Requirements::new(service.id, spec);
            let mut fit = view.workers.values().filter(|it| !it.is_unfit());
            if !view.is_evictable(old) || !fit.any(|it| need.is_eligible(it).is_ok()) {
                return false;
            }
            batch.push(Replacement { old, version });
        }
        if task.is_live() && !task.volumes.is_empty() && !view.can_hand_over(task) {
            return false;
        }

        let is_fit = |id| view.workers.get(&id).is_some_and(|it| !it.is_unfit());
        let mut places = targets(view, self.context, &batch).into_iter();
        places.all(|place| place.is_ok_and(is_fit))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{SimulatedCluster, spec, with_volume};
    use base::types::{TaskId, WorkerId};
    use cluster_types::fitness::MachineFault;
    use service::Spec;

    const OLD: TaskId = TaskId(1);

    /// Runs `spec` on two workers, and then gives that of its first task this fault.
    fn with_fault(spec: Spec, fault: MachineFault) -> (SimulatedCluster, WorkerId) {
        let mut world = SimulatedCluster::new(1, 2);
        world.create(spec);
        world.converge(60_000);

        let unfit = world.view.tasks.get(&OLD).unwrap().worker.unwrap();
        world.worker(unfit).fitness.tasks = Some(fault);
        world.run(20_000);
        (world, unfit)
    }

    fn running(world: &SimulatedCluster) -> Vec<TaskId> {
        let tasks = world.view.tasks.values();
        let running = tasks.filter(|task| !task.state.is_end());
        running.map(|task| task.id).collect()
    }

    #[test]
    fn a_task_is_replaced_and_then_stopped_also_with_a_lease() {
        for lease in [false, true] {
            let spec = Spec {
                lease,
                ..spec("web", 1)
            };
            let (world, unfit) = with_fault(spec, MachineFault::DiskFailed);
            assert_eq!(running(&world), [TaskId(2)]);
            assert_ne!(
                world.view.tasks.get(&TaskId(2)).unwrap().worker,
                Some(unfit)
            );
        }
    }

    #[test]
    fn a_task_without_a_better_place_stays() {
        let mut one_each = spec("web", 2);
        one_each.placement.replicas_per_node_max = 1;
        for spec in [one_each, with_volume(spec("db", 1), "data")] {
            let count = spec.replicas as usize;
            let (world, _) = with_fault(spec, MachineFault::DiskFailed);
            assert_eq!(world.view.tasks.values().count(), count);
            assert!(world.view.tasks.get(&OLD).unwrap().is_available());
        }
    }

    #[test]
    fn a_machine_without_its_host_path_is_no_better_place() {
        let mut site = spec("site", 1);
        site.container.binds.push(service::container::Bind {
            source: "/srv/site".to_owned(),
            target: "/www".to_owned(),
            read_only: true,
            shared: true,
            create: false,
            follow_mounts: false,
        });
        let mut world = SimulatedCluster::new(1, 2);
        let workers = Vec::from_iter(world.view.workers.keys().copied());
        for (id, exists) in workers.iter().zip([false, true]) {
            world.worker(*id).host_paths = [("/srv/site".to_owned(), exists)].into();
        }
        world.create(site);
        world.converge(60_000);
        assert_eq!(world.view.tasks.get(&OLD).unwrap().worker, Some(workers[1]));

        world.worker(workers[1]).fitness.tasks = Some(MachineFault::DiskFailed);
        world.run(20_000);
        assert_eq!(running(&world), [OLD]);
    }

    #[test]
    fn a_task_that_nobody_calls_needs_no_inbound_connections() {
        let (world, _) = with_fault(spec("batch", 1), MachineFault::NoConnection);
        assert_eq!(running(&world), [OLD]);
    }
}
