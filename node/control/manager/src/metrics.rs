//! Metrics of orchestration. Only the leader reports them; they are zero on all other nodes.

use base::map::PersistentMap;
use base::records::Event;
use base::types::{TaskId, WorkerId};
use fleet::Fleet;
use scheduler::model::{Status, Task};
use service::State;
use service::spec::Amounts;
use state::ClusterState;
use std::collections::BTreeMap;
use std::time::Duration;
use telemetry::{Histogram, Metrics};

/// Counts tasks by state, and their reservations by worker, incrementally from one fleet to the
/// next.
#[derive(Default)]
pub(crate) struct TaskCounts {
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
            let place = State::ALL.iter().position(|known| *known == state);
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

/// Records a pass of the reconciler over `fleet`. `tally` must be the one of the previous pass.
pub(crate) fn observe_pass(
    metrics: &Metrics,
    took: Duration,
    cluster: &ClusterState,
    tally: &mut TaskCounts,
) {
    metrics.passes.increment(1);
    metrics.pass_seconds.record(took.as_secs_f64());
    tally.update(&cluster.fleet.view.tasks);
    set_fleet(metrics, cluster, tally);
}

/// Resets the metrics of a node that does not lead.
pub(crate) fn reset_fleet(metrics: &Metrics) {
    set_fleet(metrics, &ClusterState::default(), &TaskCounts::default());
    metrics.suspicion.set(0.0);
    metrics.oldest_pending.set(0.0);
}

fn set_fleet(metrics: &Metrics, cluster: &ClusterState, tally: &TaskCounts) {
    let snapshot = &cluster.fleet.view;
    let services = snapshot.services.len() as u64;
    metrics.services.set(services as f64);
    for (state, count) in State::ALL.iter().zip(tally.states) {
        metrics.set_tasks(state.to_string(), count as u64);
    }
    for (status, word) in [
        (Status::Joining, "joining"),
        (Status::Ready, "ready"),
        (Status::Down, "down"),
    ] {
        let workers = snapshot.workers.values();
        let count = workers.filter(|worker| worker.status == status).count();
        metrics.set_nodes("worker", word, count as u64);
    }
    set_capacity(metrics, &cluster.fleet, tally);
}

/// Capacity and reservations of the workers that can run tasks.
fn set_capacity(metrics: &Metrics, fleet: &Fleet, tally: &TaskCounts) {
    let workers = fleet.view.workers.values();
    let ready = workers.filter(|worker| worker.status == Status::Ready);
    let (mut whole, mut reserved) = ([0.0; 2], [0.0; 2]);
    for worker in ready {
        let used = tally.reserved.get(&worker.id).copied().unwrap_or_default();
        for (sums, amounts) in [(&mut whole, worker.capacity), (&mut reserved, used)] {
            sums[0] += amounts.cpu_milli as f64 / 1_000.0;
            sums[1] += amounts.memory_bytes as f64;
        }
    }
    metrics.worker_cpus.set(whole[0]);
    metrics.worker_memory.set(whole[1]);
    metrics.worker_cpus_reserved.set(reserved[0]);
    metrics.worker_memory_reserved.set(reserved[1]);
}

/// Updates the metrics that come from events.
pub(crate) fn observe_event(metrics: &Metrics, event: &Event, fleet: &Fleet) {
    match event.kind.as_str() {
        "task.failed" | "task.rejected" => metrics.tasks_failed.increment(1),
        "task.assigned" => {
            let task = event.task.and_then(|id| fleet.view.tasks.get(&id));
            if let Some(task) = task {
                observe_span(&metrics.scheduling_seconds, task.created_ms, event.time_ms);
            }
        }
        "service.rollout.completed" => {
            let service = event.service;
            let service = service.and_then(|id| fleet.view.services.get(&id));
            if let Some(service) = service {
                let began_ms = service.rollout.started_ms;
                observe_span(&metrics.rollout_seconds, began_ms, event.time_ms);
            }
        }
        _ => {}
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
        let mut cluster = ClusterState::default();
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
        cluster.fleet.view.tasks.insert(TaskId(1), task);
        (cluster.fleet.view.workers).insert(WorkerId(1), Worker::default());
        let ready = Worker {
            id: WorkerId(2),
            status: Status::Ready,
            capacity: amounts(2_000, 256),
            ..Worker::default()
        };
        cluster.fleet.view.workers.insert(WorkerId(2), ready);
        observe_pass(
            &metrics,
            Duration::from_millis(1),
            &cluster,
            &mut TaskCounts::default(),
        );
        let event = |kind: &str| Event {
            time_ms: 1_250,
            kind: kind.to_owned(),
            service: None,
            service_name: None,
            task: Some(TaskId(1)),
            worker: None,
            topic: None,
            user: None,
            message: String::new(),
        };
        observe_event(&metrics, &event("task.assigned"), &cluster.fleet);
        observe_event(&metrics, &event("task.failed"), &cluster.fleet);
        metrics.oldest_pending.set(301.5);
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
        reset_fleet(&metrics);
        let page = metrics.render();
        assert!(page.contains("seaworthy_tasks_total{state=\"running\"} 0\n"));
        assert!(page.contains("seaworthy_task_pending_oldest_seconds 0\n"));
    }
}
