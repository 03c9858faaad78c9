//! What no plan may do. Checked without the counts from which the plan was made.
//!
//! Only for debug assertions: every leader computes the same plan, so a panic would end each of
//! them in turn.

use super::change::Change;
use super::model::{ClusterView, LeaderContext, Service, Status, Task, Worker};
use super::slots::{Slot, is_job_done};
use service::spec::Amounts;
use service::status::Availability;
use service::{Desired, State};
use std::collections::BTreeSet;

/// Changes of a round that are checked. A check reads all tasks of a service or of a worker.
pub(super) const CHECKED_CHANGES_MAX: usize = 16;

/// Panics if a change of a round does not follow from `view`, for which it was decided.
pub(super) fn check_round(view: &ClusterView, context: &LeaderContext, changes: &[Change]) {
    let mut filled = BTreeSet::new();
    let status = |task: &Task| view.status_of(task);
    for change in changes.iter().take(CHECKED_CHANGES_MAX) {
        match (change, change.task().and_then(|id| view.tasks.get(&id))) {
            (
                &Change::Create {
                    task,
                    service,
                    slot,
                    version,
                    ..
                },
                _,
            ) => {
                assert!(task >= view.next_task, "the id of a task is used again");
                assert!(filled.insert((service, slot)), "a slot gets two tasks");
                let tasks = view
                    .tasks
                    .of_service(service)
                    .filter(|task| task.slot == slot);
                let slot = Slot {
                    number: slot,
                    tasks: tasks.collect(),
                };
                let service = view.services.get(&service).expect("a task has a service");
                assert!(view.runs(service) && !service.removing);
                check_creation(context, service, slot, version);
            }
            (Change::MarkLost { .. }, Some(task)) => {
                let is_gone = matches!(status(task), None | Some(Status::Down));
                assert!(is_gone || view.is_evictable(task));
            }
            (Change::ClearLost { .. }, Some(task)) => assert_eq!(status(task), Some(Status::Ready)),
            // While its worker is a member, only the worker knows whether it runs.
            (Change::End { .. }, Some(task)) => assert_eq!(status(task), None),
            (Change::DeleteTask { .. }, Some(task)) => {
                // Its record is what keeps others from its slot and its volumes.
                assert!(task.state.is_end() || task.presumed_end_ms(&context.leases) == Some(0));
            }
            (&Change::DeleteService { service }, _) => {
                assert!(view.tasks.of_service(service).next().is_none());
            }
            _ => {}
        }
    }
}

/// Panics if `slot` must not get a task of `version` now.
fn check_creation(context: &LeaderContext, service: &Service, slot: Slot<'_>, version: u64) {
    let spec = &service.current.spec;
    assert!(spec.one_off.is_none(), "a one-off run is repeated");
    if spec.schedule.is_none() {
        let is_done = |last: &Task| last.version == version && is_job_done(service, last);
        assert!(
            !slot.last().is_some_and(is_done),
            "a job that is done runs again"
        );
    }
    assert!(slot.count_occupying() <= 1, "a slot gets a third task");
    if spec.is_always_stop_first() || spec.schedule.is_some() {
        for other in slot.tasks.iter().filter(|task| !task.state.is_end()) {
            assert!(other.is_lost(), "a slot gets a second task");
            let may_hold_lease = other.presumed_end_ms(&context.leases) != Some(0);
            assert!(
                !(other.needs_lease && may_hold_lease),
                "its lease may still last"
            );
        }
    }
}

/// Panics if `change` is an assignment that does not fit `view`, which has all earlier ones.
pub(super) fn check_assignment(view: &ClusterView, context: &LeaderContext, change: &Change) {
    let Change::Assign {
        task,
        worker,
        epoch,
    } = change
    else {
        return;
    };
    let task = view.tasks.get(task).expect("an assigned task exists");
    let worker = view.workers.get(worker).expect("its worker exists");
    assert_eq!((task.state, task.desired), (State::Pending, Desired::Run));
    assert_eq!(
        (worker.status, worker.availability),
        (Status::Ready, Availability::Active)
    );
    assert_eq!(worker.epoch, *epoch);
    assert!(
        !worker.cannot_save && worker.shutdown_ms.is_none() && worker.unreachable_ms.is_none(),
        "a worker gets a task that it cannot begin"
    );
    let others = view.tasks.of_worker(worker.id);
    let others: Vec<&Task> = others.filter(|other| other.state.is_on_worker()).collect();
    check_resources(task, worker, &others);
    for mount in &task.volumes {
        let home = view
            .volumes
            .get(&mount.volume)
            .and_then(|volume| volume.worker);
        assert!(
            home.is_none_or(|home| home == worker.id || view.is_replicated(mount)),
            "a task runs where its volume is not"
        );
        let may_run = |other: &&&Task| other.presumed_end_ms(&context.leases) != Some(0);
        if let Some(home) = home.filter(|home| *home != worker.id) {
            let left = view
                .tasks
                .of_worker(home)
                .filter(|other| other.state.is_on_worker() && may_run(&other));
            assert!(
                left.flat_map(|other| &other.volumes)
                    .all(|used| used.volume != mount.volume),
                "a volume leaves a task behind"
            );
        }
        for used in others
            .iter()
            .filter(may_run)
            .filter(|other| !other.is_one_off && !task.is_one_off)
            .flat_map(|other| &other.volumes)
        {
            let is_shared = used.shared && mount.shared;
            assert!(
                used.volume != mount.volume || is_shared,
                "a volume gets two writers"
            );
        }
    }
}

/// Panics if `task` needs resources or ports that the `others` on `worker` do not leave.
fn check_resources(task: &Task, worker: &Worker, others: &[&Task]) {
    // The capacity may have shrunk below the reservations. Then tasks that reserve nothing fit.
    let fits = |amount: fn(&Amounts) -> u64| {
        let reserved = others.iter().map(|other| amount(&other.reservations));
        let free = reserved.fold(amount(&worker.capacity), u64::saturating_sub);
        amount(&task.reservations) <= free
    };
    assert!(fits(|amounts| amounts.cpu_milli), "CPU above the capacity");
    assert!(
        fits(|amounts| amounts.memory_bytes),
        "memory above the capacity"
    );
    let mut ports = others.iter().flat_map(|other| &other.ports);
    assert!(
        ports.all(|port| !task.ports.contains(port)),
        "a port gets two tasks"
    );
}
