//! The scheduler on a copy of its state, with ideal workers: each task runs as soon as it is
//! assigned, and ends as soon as it is stopped.

use base::types::{ServiceId, WorkerId};
use scheduler::model::{Service, Status, Task, Worker};
use scheduler::{Change, ClusterView, LeaderContext, Reconciler};
use service::spec::{Mode, RestartCondition};
use service::{Desired, Spec, State};
use std::collections::BTreeSet;

/// How long planned replacements may take, milliseconds: one day.
pub(crate) const HORIZON_MS: u64 = 24 * 3_600_000;

/// What is left of the scheduler's work for one part of an answer. A pass costs one unit for each
/// task, service and worker.
pub(crate) struct Work(pub(crate) usize);

impl Default for Work {
    fn default() -> Self {
        Work(1_000_000)
    }
}

#[derive(Clone)]
pub(crate) struct Forecast {
    pub(crate) view: ClusterView,
    /// In it, the leases of all lost workers have ended.
    pub(crate) context: LeaderContext,
    /// Services that had too few running tasks after one of theirs was stopped or lost.
    pub(crate) interrupted: BTreeSet<ServiceId>,
}

impl Forecast {
    pub(crate) fn new(view: &ClusterView, now_ms: u64) -> Self {
        let mut view = view.clone();
        suspend_schedules(&mut view);
        Forecast {
            view,
            context: LeaderContext {
                now_ms,
                ..LeaderContext::default()
            },
            interrupted: BTreeSet::new(),
        }
    }

    pub(crate) fn change_workers(&mut self, ids: &BTreeSet<WorkerId>, change: fn(&mut Worker)) {
        for id in ids {
            self.view.workers.get_mut(id).into_iter().for_each(change);
        }
    }

    /// Runs passes until nothing more is due within `horizon_ms`. False if `work` ends before.
    pub(crate) fn settle(&mut self, horizon_ms: u64, work: &mut Work) -> bool {
        let end_ms = self.context.now_ms.saturating_add(horizon_ms);
        let mut reconciler = Reconciler::default();
        while work.0 > 0 {
            let (view, now_ms) = (&mut self.view, self.context.now_ms);
            let plan = reconciler.pass(view, &self.context);
            // To choose a move, a rebalance compares each of its tasks with each worker.
            let rebalancing = view.services.values().filter(|service| service.rebalancing);
            let compared = rebalancing.map(|service| {
                service.current.spec.replicas as usize * view.workers.len() / 8 + view.tasks.len()
            });
            let cost = view.tasks.len() + view.services.len() + view.workers.len();
            work.0 = work.0.saturating_sub(1 + cost + compared.sum::<usize>());
            let mut reduced = BTreeSet::new();
            for change in &plan.changes {
                if let Change::SetDesired { task, .. } | Change::MarkLost { task } = change {
                    reduced.extend(view.tasks.get(task).map(|task| task.service));
                }
                view.apply(change, now_ms);
            }
            reduced.retain(|service| !serves(view, *service));
            self.interrupted.extend(reduced);
            if simulate_workers(view, now_ms) {
                continue;
            }
            match plan.wake_ms.filter(|wake_ms| *wake_ms <= end_ms) {
                Some(wake_ms) => self.context.now_ms = wake_ms.max(now_ms),
                None => return true,
            }
        }
        false
    }
}

/// The tasks that a service needs. A program that replicates its data is taken to need a quorum.
pub(crate) fn needed_tasks(view: &ClusterView, service: ServiceId) -> usize {
    let spec = view
        .services
        .get(&service)
        .map(|service| &*service.current.spec);
    spec.filter(|spec| {
        spec.mode == Mode::Replicated
            && spec.replicas >= 3
            && advice::State::of(spec) == advice::State::Replicated
    })
    .map_or(1, |spec| {
        crate::majorities::majority(spec.replicas as usize)
    })
}

pub(crate) fn serves(view: &ClusterView, service: ServiceId) -> bool {
    running(view, service)
        .nth(needed_tasks(view, service) - 1)
        .is_some()
}

pub(crate) fn running(view: &ClusterView, service: ServiceId) -> impl Iterator<Item = &Task> {
    view.tasks
        .of_service(service)
        .filter(|task| task.is_available())
}

pub(crate) fn pending(view: &ClusterView, service: ServiceId) -> Option<&Task> {
    view.tasks
        .of_service(service)
        .find(|task| task.is_pending())
}

/// Whether nobody expects the service to run all the time. Servers have the condition
/// `on-failure` too, so that does not make a job.
pub(crate) fn is_job(spec: &Spec) -> bool {
    let has_ports = !(spec.ports.is_empty() && spec.expose.is_empty() && spec.routes.is_empty());
    spec.is_occasional()
        || spec.restart.condition == RestartCondition::Never
            && !has_ports
            && spec.volumes.is_empty()
}

/// Whether the service should run, and has no running task.
pub(crate) fn is_out(view: &ClusterView, service: &Service) -> bool {
    let (spec, tasks) = (&service.current.spec, || view.tasks.of_service(service.id));
    let is_wanted = !service.removing
        && !spec.stopped
        && view.runs(service)
        && (spec.replicas > 0 || spec.mode == Mode::Global);
    let has_completed = spec.restart.condition != RestartCondition::Always
        && !tasks().any(Task::is_live)
        && tasks()
            .next_back()
            .is_some_and(|task| task.state == State::Complete);
    is_wanted && !is_job(spec) && !has_completed && !tasks().any(Task::is_available)
}

/// Keeps scheduled jobs from starting. Their future runs are no effect of what is being tried.
pub fn suspend_schedules(view: &mut ClusterView) {
    let scheduled = view
        .services
        .values()
        .filter(|service| service.current.spec.schedule.is_some());
    for id in Vec::from_iter(scheduled.map(|service| service.id)) {
        if let Some(service) = view.services.get_mut(&id) {
            service.reset_schedule(u64::MAX);
        }
    }
}

/// Starts assigned tasks and ends stopped ones, on all ready workers. Returns true if anything
/// changed. Other tasks stay shared with earlier copies of `view`.
pub fn simulate_workers(view: &mut ClusterView, now_ms: u64) -> bool {
    let is_ready = |id| {
        view.workers
            .get(&id)
            .is_some_and(|worker| worker.status == Status::Ready)
    };
    let changing = view.tasks.values().filter(|task| {
        !task.is_available()
            && task.state.is_on_worker()
            && task.lost_ms.is_none()
            && task.worker.is_some_and(is_ready)
    });
    let changing = Vec::from_iter(changing.map(|task| task.id));
    for id in &changing {
        let Some(task) = view.tasks.get_mut(id) else {
            continue;
        };
        match (task.desired, task.state) {
            (Desired::Run, State::Running) => task.record_process(false, true, 0, now_ms),
            (Desired::Run, State::Assigned | State::Preparing | State::Starting) => {
                (task.state, task.changed_ms) = (State::Running, now_ms);
                task.running_since_ms.get_or_insert(now_ms);
            }
            _ => (task.state, task.changed_ms) = (State::Stopped, now_ms),
        }
    }
    !changing.is_empty()
}
