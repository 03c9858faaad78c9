//! Metrics of orchestration. Only the leader reports them; they are zero on all other nodes.

use super::{Metrics, float};
use base::map::PersistentMap;
use base::types::{TaskId, WorkerId};
use fleet::{Event, Fleet};
use metrics::{Histogram, Label};
use scheduler::model::{Status, Task};
use service::State;
use service::spec::Amounts;
use std::collections::BTreeMap;
use std::time::Duration;

/// Counts tasks by state, and their reservations by worker, incrementally from one fleet to the
/// next.
#[derive(Default)]
pub struct TaskCounts {
    /// The tasks that were counted last.
    tasks: PersistentMap<TaskId, Task>,
    /// Number of tasks in each state, in the order of [`State::ALL`].
    states: [usize; State::ALL.len()],
    /// Reservations on each worker that has had tasks. The sums wrap, so that a removed task leaves
    /// exactly what was there before it.
    reserved: BTreeMap<WorkerId, Amounts>,
}

impl TaskCounts {
    fn update(&mut self, tasks: &PersistentMap<TaskId, Task>) {
        let place = |state: State| {
            let place = State::ALL.iter().position(|one| *one == state);
            place.expect("the list has every state")
        };
        for id in tasks.differences(&self.tasks) {
            if let Some(old) = self.tasks.get(id) {
                self.states[place(old.state)] -= 1;
                if let Some((sum, amounts)) = reservation(&mut self.reserved, old) {
                    sum.cpu_milli = sum.cpu_milli.wrapping_sub(amounts.cpu_milli);
                    sum.memory_bytes = sum.memory_bytes.wrapping_sub(amounts.memory_bytes);
                }
            }
            if let Some(new) = tasks.get(id) {
                self.states[place(new.state)] += 1;
                if let Some((sum, amounts)) = reservation(&mut self.reserved, new) {
                    sum.cpu_milli = sum.cpu_milli.wrapping_add(amounts.cpu_milli);
                    sum.memory_bytes = sum.memory_bytes.wrapping_add(amounts.memory_bytes);
                }
            }
        }
        self.tasks = tasks.clone();
    }
}

/// The sum that the reservations of `task` belong to, and its reservations; none while no worker
/// has the task.
fn reservation<'a>(
    reserved: &'a mut BTreeMap<WorkerId, Amounts>,
    task: &Task,
) -> Option<(&'a mut Amounts, Amounts)> {
    let worker = task.worker.filter(|_| task.state.is_on_worker())?;
    Some((reserved.entry(worker).or_default(), task.reservations))
}

impl Metrics {
    /// Records a pass of the reconciler over `fleet`. `tally` must be the one of the previous pass.
    pub fn observe_pass(&self, took: Duration, fleet: &Fleet, tally: &mut TaskCounts) {
        self.passes.increment(1);
        self.pass_seconds.record(took.as_secs_f64());
        tally.update(&fleet.view.tasks);
        self.set_fleet(fleet, tally);
    }

    /// Resets the metrics when this node is no longer the leader.
    pub fn reset_fleet(&self) {
        self.set_fleet(&Fleet::default(), &TaskCounts::default());
        self.set_suspicion(0.0);
        self.set_oldest_pending(Duration::ZERO);
    }

    fn set_fleet(&self, fleet: &Fleet, tally: &TaskCounts) {
        let snapshot = &fleet.view;
        let services = snapshot.services.len() as u64;
        self.services.set(float(services));
        for (state, count) in State::ALL.iter().zip(tally.states) {
            let labels = vec![Label::new("state", state.to_string())];
            self.gauge("seaworthy_tasks_total", labels)
                .set(float(count as u64));
        }
        for (status, word) in [
            (Status::Joining, "joining"),
            (Status::Ready, "ready"),
            (Status::Down, "down"),
        ] {
            let workers = snapshot.workers.values();
            let count = workers.filter(|worker| worker.status == status).count();
            self.set_nodes("worker", word, count as u64);
        }
        self.set_capacity(fleet, tally);
    }

    /// Capacity and reservations of the workers that can run tasks.
    fn set_capacity(&self, fleet: &Fleet, tally: &TaskCounts) {
        let workers = fleet.view.workers.values();
        let ready = workers.filter(|worker| worker.status == Status::Ready);
        let (mut whole, mut reserved) = ([0.0; 2], [0.0; 2]);
        for worker in ready {
            let used = tally.reserved.get(&worker.id).copied().unwrap_or_default();
            for (sums, amounts) in [(&mut whole, worker.capacity), (&mut reserved, used)] {
                sums[0] += float(amounts.cpu_milli) / 1_000.0;
                sums[1] += float(amounts.memory_bytes);
            }
        }
        self.worker_cpus.set(whole[0]);
        self.worker_memory.set(whole[1]);
        self.worker_cpus_reserved.set(reserved[0]);
        self.worker_memory_reserved.set(reserved[1]);
    }

    /// Updates the metrics that come from events.
    pub fn observe_event(&self, event: &Event, fleet: &Fleet) {
        match event.kind.as_str() {
            "task.failed" | "task.rejected" => self.tasks_failed.increment(1),
            "task.assigned" => {
                let task = event.task.and_then(|id| fleet.view.tasks.get(&id));
                if let Some(task) = task {
                    observe_span(&self.scheduling_seconds, task.created_ms, event.time_ms);
                }
            }
            "service.rollout.completed" => {
                let service = event.service;
                let service = service.and_then(|id| fleet.view.services.get(&id));
                if let Some(service) = service {
                    let began_ms = service.rollout.started_ms;
                    observe_span(&self.rollout_seconds, began_ms, event.time_ms);
                }
            }
            _ => {}
        }
    }

    pub fn count_heartbeat(&self) {
        self.heartbeats.increment(1);
    }

    pub fn count_marked_down(&self, count: u64) {
        self.marked_down.increment(count);
    }

    pub fn set_oldest_pending(&self, age: Duration) {
        self.oldest_pending.set(age.as_secs_f64());
    }

    pub fn set_suspicion(&self, phi: f64) {
        self.suspicion.set(phi);
    }
}

fn observe_span(seconds: &Histogram, from_ms: u64, to_ms: u64) {
    let span = Duration::from_millis(to_ms.saturating_sub(from_ms));
    seconds.record(span.as_secs_f64());
}

#[cfg(test)]
mod tests {
    use super::*;
    use scheduler::model::Worker;

    #[test]
    fn fleet_is_reported_and_reset_on_lost_leadership() {
        let metrics = Metrics::new();
        let mut fleet = Fleet::default();
        let amounts = |cpu_milli, memory_bytes| Amounts {
            cpu_milli,
            memory_bytes,
        };
        let task = Task {
            state: State::Running,
            created_ms: 1_000,
            worker: Some(WorkerId(2)),
            reservations: amounts(500, 64),
            ..Task::default()
        };
        fleet.view.tasks.insert(TaskId(1), task);
        (fleet.view.workers).insert(WorkerId(1), Worker::default());
        let ready = Worker {
            id: WorkerId(2),
            status: Status::Ready,
            capacity: amounts(2_000, 256),
            ..Worker::default()
        };
        fleet.view.workers.insert(WorkerId(2), ready);
        metrics.observe_pass(Duration::from_millis(1), &fleet, &mut TaskCounts::default());
        let event = |kind: &str| Event {
            time_ms: 1_250,
            kind: kind.to_owned(),
            service: None,
            service_name: None,
            task: Some(TaskId(1)),
            worker: None,
            user: None,
            message: String::new(),
        };
        metrics.observe_event(&event("task.assigned"), &fleet);
        metrics.observe_event(&event("task.failed"), &fleet);
        metrics.set_oldest_pending(Duration::from_millis(301_500));
        let page = metrics.render();
        for line in [
            "seaworthy_task_pending_oldest_seconds 301.5",
            "seaworthy_tasks_total{state=\"running\"} 1",
            "seaworthy_nodes_total{role=\"worker\",status=\"joining\"} 1",
            "seaworthy_scheduling_latency_seconds_sum 0.25",
            "seaworthy_worker_cpus 2",
            "seaworthy_worker_cpus_reserved 0.5",
            "seaworthy_worker_memory_bytes 256",
            "seaworthy_worker_memory_reserved_bytes 64",
            "seaworthy_tasks_failed_total 1",
            "seaworthy_reconcile_cycles_total 1",
        ] {
            assert!(page.contains(&format!("{line}\n")), "{line}: {page}");
        }
        metrics.reset_fleet();
        let page = metrics.render();
        assert!(page.contains("seaworthy_tasks_total{state=\"running\"} 0\n"));
        assert!(page.contains("seaworthy_task_pending_oldest_seconds 0\n"));
    }
}
