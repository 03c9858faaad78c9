//! How many tasks a service should have, and how many it has.

use crate::Fleet;
use scheduler::count_done;
use scheduler::filter::Requirements;
use scheduler::model::{ClusterView, Service, Status, Task, Worker};
use service::spec::Mode;
use service::status::Availability;
use std::collections::BTreeSet;

/// The numbers of a service's tasks.
pub struct TaskCounts {
    pub desired: u64,
    pub running: u64,
    pub completed: u64,
}

pub fn count_tasks(fleet: &Fleet, service: &Service) -> TaskCounts {
    let tasks: Vec<&Task> = fleet.view.tasks.of_service(service.id).collect();
    let count = |holds: fn(&Task) -> bool| tasks.iter().filter(|task| holds(task)).count() as u64;
    TaskCounts {
        desired: if service.current.spec.is_occasional() {
            count(Task::is_live)
        } else {
            count_desired(&fleet.view, service)
        },
        running: count(Task::is_available),
        // Sorting the tasks into their slots takes far longer than this.
        completed: match count(|task| task.state.is_end()) {
            0 => 0,
            _ => count_done(service, &tasks) as u64,
        },
    }
}

/// Number of tasks that `service` should have. A global service has one on each active worker that
/// matches its constraints. A worker that is down counts only if it has a task already.
fn count_desired(snapshot: &ClusterView, service: &Service) -> u64 {
    let spec = &service.current.spec;
    match spec.mode {
        _ if !snapshot.runs(service) || spec.stopped => 0,
        Mode::Replicated => u64::from(spec.replicas),
        Mode::Global => {
            let need = Requirements::new(service.id, spec);
            let tasks = snapshot.tasks.of_service(service.id);
            let slots: BTreeSet<u64> = tasks.map(|task| task.slot).collect();
            let has = |worker: &Worker| slots.contains(&worker.id.0);
            let suits = |worker: &&Worker| {
                worker.availability == Availability::Active
                    && need.matches_constraints(worker).is_ok()
                    && (worker.status == Status::Ready || has(worker))
            };
            let count = snapshot.workers.values().filter(suits).count();
            u64::try_from(count).unwrap_or(u64::MAX)
        }
    }
}
