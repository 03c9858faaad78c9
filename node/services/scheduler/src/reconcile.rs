//! Compares the desired state with the observed state and returns the necessary changes.
//!
//! A pass works in rounds on a copy of the state: the changes of one round are applied to the copy,
//! then the next round runs, until there is nothing left to do. So a plan that was fully applied
//! leaves nothing to do at the same moment. This module has one round; [`Reconciler`] selects the
//! services that it checks.

use super::change::{Change, Plan};
use super::filter::Requirements;
use super::model::{ClusterView, LeaderContext, Rollout, Service, Status, Task, Worker};
use super::reconciler::Reconciler;
use super::slots::{self, ReplacementPolicy, Slot, SlotAvailability};
use base::types::{ServiceId, TaskId};
use service::status::Phase;
use service::{Desired, State};
use std::collections::{BTreeMap, BTreeSet};

/// The longest wait for the reports of host paths. A worker of version 0.2 sends none.
const HOST_PATHS_WAIT_MS: u64 = 5_000;

/// The changes for `view` at `context`, and the time of the next pass if nothing else happens.
/// Checks all services.
pub fn reconcile(view: &ClusterView, context: &LeaderContext) -> Plan {
    Reconciler::default().pass(view, context)
}

/// The tasks of one service, by slot number.
type Slots<'a> = BTreeMap<u64, Vec<&'a Task>>;

/// One round over some services.
pub(super) struct Round<'a> {
    pub(super) view: &'a ClusterView,
    pub(super) context: &'a LeaderContext,
    /// In the order in which they must be applied.
    pub(super) changes: Vec<Change>,
    /// When each service must be checked again. Complete only if there are no changes.
    pub(super) next_checks: Vec<(ServiceId, NextCheck)>,
    /// The service, slot and version of each replacement that this round has waited for.
    pub(super) awaited: BTreeSet<(ServiceId, u64, u64)>,
    next_check: NextCheck,
    next_task: TaskId,
}

/// When a service must be checked again although neither it nor its tasks change.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NextCheck {
    /// At this time at the latest, milliseconds. None: never.
    pub(super) wake_ms: Option<u64>,
    /// Check it in every pass: it waits for an external event whose time is unknown.
    pub(super) is_every_pass: bool,
}

impl<'a> Round<'a> {
    pub(super) fn new(view: &'a ClusterView, context: &'a LeaderContext) -> Self {
        Round {
            view,
            context,
            changes: Vec::new(),
            next_checks: Vec::new(),
            awaited: BTreeSet::new(),
            next_check: NextCheck::default(),
            next_task: view.next_task,
        }
    }

    /// Checks `services`, in order of their ids, each with its tasks in order of their ids.
    pub(super) fn run<T: Iterator<Item = &'a Task>>(
        &mut self,
        services: impl Iterator<Item = (ServiceId, T)>,
    ) {
        let mut looked: Vec<(ServiceId, Slots<'a>, NextCheck)> = Vec::new();
        for (service, tasks) in services {
            let mut slots = Slots::new();
            for task in tasks {
                slots.entry(task.slot).or_default().push(task);
            }
            self.next_check = NextCheck::default();
            for slot in slots.values() {
                slot.iter().for_each(|task| self.check_task(task, slot));
            }
            looked.push((service, slots, self.next_check));
        }
        // Decide nothing about services while facts about their tasks are about to change. A
        // rollout would otherwise count a task as available that this round marks as lost.
        if !self.changes.is_empty() {
            return;
        }
        for (id, slots, note) in looked {
            self.next_check = note;
            if let Some(service) = self.view.services.get(&id) {
                self.service(service, &slots);
                // Whether a better spread exists depends on the tasks of all services.
                self.next_check.is_every_pass |= service.rebalancing;
            }
            self.next_checks.push((id, self.next_check));
        }
    }

    /// Checks a task independently of what its service wants: its worker is down, back or removed,
    /// or the task can be deleted.
    fn check_task(&mut self, task: &'a Task, slot: &[&'a Task]) {
        let id = task.id;
        let service = self.view.services.get(&task.service);
        let is_unwanted =
            service.is_none_or(|service| service.removing || !self.view.runs(service));
        if is_unwanted && task.desired != Desired::Remove {
            self.set_desired(task, Desired::Remove);
        }
        if !task.state.is_end() {
            self.check_task_worker(task, slot);
            self.check_writer(task);
            self.check_disk(task);
            self.check_fitness(task, slot);
        }
        // A lost task can be deleted too. If its worker comes back with it, the task is no longer
        // among the worker's assignments, and the worker stops it.
        let ended = task.state.is_end() || self.presumed_ended(task);
        if task.desired == Desired::Remove && ended {
            self.changes.push(Change::DeleteTask { task: id });
        }
    }

    fn check_task_worker(&mut self, task: &'a Task, slot: &[&'a Task]) {
        let id = task.id;
        match self.view.status_of(task) {
            // Pending: it has no worker yet.
            None if task.worker.is_none() => {}
            // Its worker was removed, so no report will ever end this task.
            None => {
                let is_stop_requested = task.desired != Desired::Run;
                let state = if is_stop_requested {
                    State::Stopped
                } else {
                    State::Failed
                };
                self.changes.push(Change::MarkLost { task: id });
                self.changes.push(Change::End { task: id, state });
            }
            // Lost is not ended: the worker may only be cut off, with the task still running.
            Some(Status::Down) if task.lost_ms.is_none() => {
                self.changes.push(Change::MarkLost { task: id });
            }
            Some(Status::Ready) if task.lost_ms.is_some() => self.on_worker_back(task, slot),
            Some(_) if task.needs_lease => self.check_lease(task),
            Some(_) => {}
        }
    }

    /// Gives up a lost task whose lease has expired. This must happen before its slot gets another
    /// task. Otherwise its worker could return, get a new lease, and run it alongside the
    /// replacement.
    fn check_lease(&mut self, task: &Task) {
        let Some(wait_ms) = task.presumed_end_ms(&self.context.leases) else {
            return;
        };
        if self.is_due(self.context.now_ms + wait_ms) && task.desired == Desired::Run {
            self.set_desired(task, Desired::Stop);
        }
    }

    /// Handles a lost task whose worker is back. The task is stopped if a replacement is available
    /// or has another version; otherwise it stays, because it may be the only one that serves. A
    /// new version that a ramp is still testing does not replace a task of the old one.
    fn on_worker_back(&mut self, task: &'a Task, slot: &[&'a Task]) {
        self.changes.push(Change::ClearLost { task: task.id });
        let service = self.view.services.get(&task.service);
        let ramping = service.filter(|service| service.ramp().is_some());
        let on_trial = ramping
            .filter(|service| service.spec_of(task.version).is_some())
            .map(|service| service.current.template_version)
            .filter(|version| *version != task.version);
        let others = slot.iter().filter(|other| other.is_live());
        let mut others = others.filter(|other| Some(other.version) != on_trial);
        // A start-first update that began before the loss goes on, so the slot keeps serving.
        let was_paired =
            |other: &Task| task.state == State::Running && Some(other.created_ms) < task.lost_ms;
        if others.any(|other| {
            other.is_available() || other.version != task.version && !was_paired(other)
        }) {
            self.set_desired(task, Desired::Stop);
        }
    }

    /// Runs the stages for one service; the crate documentation describes each.
    fn service(&mut self, service: &'a Service, slots: &Slots<'a>) {
        if service.removing {
            if slots.is_empty() {
                let service = service.id;
                self.changes.push(Change::DeleteService { service });
            }
            return;
        }
        if service.current.spec.one_off.is_some() {
            return self.check_one_off(service, slots.values().flatten().next().copied());
        }
        if !self.view.runs(service) {
            return;
        }
        if service.current.spec.stopped {
            return self.stop_service(service, slots);
        }

        let before = self.changes.len();
        let (wanted, surplus) = slots::wanted(self.view, service, slots);
        for task in surplus {
            self.set_desired(task, Desired::Remove);
        }
        if self.awaits_host_paths(service) {
            return;
        }
        let stages: &[fn(&mut Self, &'a Service, &[Slot<'a>])] = match service.current.spec.schedule
        {
            Some(_) => &[
                Self::run_on_schedule,
                Self::prune,
                Self::update_preparations,
            ],
            None => &[
                Self::check_failures,
                Self::finish_jobs,
                Self::resolve,
                Self::release_volumes,
                Self::advance,
                Self::fill,
                Self::rebalance,
                Self::prune,
                Self::update_preparations,
            ],
        };
        for stage in stages {
            // The view does not include this round's changes yet. A later stage would decide on
            // stale data, and could change the same slot or spend the same budget again.
            if self.changes.len() > before {
                return;
            }
            stage(self, service, &wanted);
        }
    }

    /// The tasks are not removed, so their logs stay, and a completed job stays done.
    fn stop_service(&mut self, service: &Service, slots: &Slots<'a>) {
        let view = self.view;
        let dependents = service.stops_after.iter();
        let mut dependents = dependents.filter_map(|id| view.services.get(id));
        let is_needed = dependents.any(|dependent| {
            let mut tasks = view.tasks.of_service(dependent.id);
            dependent.current.spec.stopped
                && tasks.any(|task| task.state.is_on_worker() && !task.is_lost())
        });

        let tasks = slots.values().flatten();
        for task in tasks.filter(|task| task.desired == Desired::Run && !task.state.is_end()) {
            if is_needed && task.is_available() {
                self.check_every_pass();
            } else {
                self.set_desired(task, Desired::Stop);
            }
        }
    }

    /// If one task has completed the job of its slot, removes the others, so that the job does not
    /// run twice. The exception is a running task of the same version: it stays, and its result
    /// counts from then on.
    fn finish_jobs(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        for slot in wanted {
            let Some((done, others)) = slot.finished_job(service) else {
                continue;
            };
            let serves = |task: &&Task| task.version == done.version && task.is_available();
            if others.iter().any(serves) {
                self.set_desired(done, Desired::Stop);
            } else {
                others
                    .iter()
                    .for_each(|task| self.set_desired(task, Desired::Remove));
            }
        }
    }

    /// Creates tasks for empty slots.
    fn fill(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        for slot in wanted {
            if slot.live().next().is_some() || slot.is_done(service) || !self.is_open(service, slot)
            {
                continue;
            }
            // A failover should not wait for a new version that may never start, so it can fall
            // back to the version of the lost task.
            let version = match self.fallback(service, slot) {
                Some(lost) => lost.version,
                None => version_for(service, slot, wanted),
            };
            let over = |last: &Task| last.version == version && slots::is_job_done(service, last);
            // If the job was done with the old version, wait until the rollout reaches the slot.
            if !slot.last().is_some_and(over) {
                self.create_task(service, slot, version);
            }
        }
    }

    /// Creates a task of `version` in `slot`, unless its back-off has not passed yet.
    pub(super) fn create_task(&mut self, service: &'a Service, slot: &Slot<'a>, version: u64) {
        let (failures, ready_ms) = backoff(service, slot, version);
        if self.is_due(ready_ms) {
            self.add_task(service, slot, version, failures);
        }
    }

    pub(super) fn add_task(
        &mut self,
        service: &Service,
        slot: &Slot<'_>,
        version: u64,
        failures: u32,
    ) {
        let task = self.next_task;
        self.next_task = TaskId(task.0 + 1);
        self.changes.push(Change::Create {
            task,
            service: service.id,
            slot: slot.number,
            version,
            failures,
        });
    }

    /// Whether workers have yet to report which of them have the host paths of a new version. A
    /// task on the wrong one would fail, and could leave its volumes there.
    fn awaits_host_paths(&mut self, service: &Service) -> bool {
        let started_ms = service.rollout.started_ms;
        let due_ms = started_ms.saturating_add(HOST_PATHS_WAIT_MS);
        if !(started_ms..due_ms).contains(&self.context.now_ms) {
            return false;
        }

        let spec = &service.current.spec;
        let (paths, need) = (spec.host_paths(), Requirements::new(service.id, spec));
        let is_unknown = |worker: &&Worker| {
            let mut paths = paths.iter();
            paths.any(|path| !worker.host_paths.contains_key(*path))
        };
        let mut unknown = self.view.workers.values().filter(is_unknown);
        self.view.workers.len() > 1
            && unknown.any(|worker| need.is_eligible(worker).is_ok())
            && !self.is_due(due_ms)
    }

    /// Whether the other tasks of `slot` allow a new one now.
    pub(super) fn is_open(&mut self, service: &Service, slot: &Slot<'_>) -> bool {
        if self.is_absent(service, slot) || self.awaits_return(service, slot) {
            return false;
        }
        // A slot without a live task is not necessarily free. A lost task may still be running, and
        // a service with a lease or a single-writer volume must never have two.
        match slot.availability(&service.current.spec, &self.context.leases) {
            SlotAvailability::Open => true,
            SlotAvailability::Blocked => false,
            SlotAvailability::Lease(wait_ms) => self.is_due(self.context.now_ms + wait_ms),
        }
    }

    /// Whether the slot belongs to a global service and its worker is not ready. No other worker
    /// can take the task.
    pub(super) fn is_absent(&self, service: &Service, slot: &Slot<'_>) -> bool {
        let worker = base::types::WorkerId(slot.number);
        let worker = self.view.workers.get(&worker);
        service.current.spec.mode == service::spec::Mode::Global
            && worker.is_none_or(|worker| worker.status != Status::Ready)
    }

    /// Deletes the oldest ended tasks of each slot. The newest always stays, because the back-off
    /// is computed from it.
    fn prune(&mut self, _: &'a Service, wanted: &[Slot<'a>]) {
        for slot in wanted {
            let ended = slot.tasks.iter().filter(|task| task.state.is_end());
            let mut ended: Vec<&Task> = ended.copied().collect();
            ended.sort_by_key(|task| (task.changed_ms, task.id));
            let many = ended
                .len()
                .saturating_sub(self.context.limits.history_max + 1);
            let oldest = ended.iter().take(many);
            self.changes
                .extend(oldest.map(|task| Change::DeleteTask { task: task.id }));
        }
    }

    pub(super) fn set_desired(&mut self, task: &Task, desired: Desired) {
        let task = task.id;
        self.changes.push(Change::SetDesired { task, desired });
    }

    pub(super) fn update_rollout(&mut self, service: &Service, update: impl FnOnce(&mut Rollout)) {
        let mut rollout = service.rollout;
        update(&mut rollout);
        self.changes.push(Change::SetRollout {
            service: service.id,
            version: service.current.version,
            rollout,
        });
    }

    /// Checks the service in every pass: it waits for something that a worker must report.
    pub(super) fn check_every_pass(&mut self) {
        self.next_check.is_every_pass = true;
    }

    /// Whether `at_ms` has come. If not, schedules a check for that time. Time conditions must go
    /// through here: a plain comparison would leave the service waiting with nothing to wake it.
    pub(super) fn is_due(&mut self, at_ms: u64) -> bool {
        let come = at_ms <= self.context.now_ms;
        if !come {
            let wake_ms = self.next_check.wake_ms.get_or_insert(at_ms);
            *wake_ms = at_ms.min(*wake_ms);
        }
        come
    }

    /// Whether `wait_ms` have passed since the time stamp `since_ms`, as far as this leader knows.
    pub(super) fn has_passed(&mut self, wait_ms: u64, since_ms: u64) -> bool {
        self.is_due(self.context.measured_from(since_ms).saturating_add(wait_ms))
    }

    /// Whether a lost task that is being removed can count as ended without a report from its
    /// worker. A task with a lease must wait for the lease to expire.
    fn presumed_ended(&mut self, task: &Task) -> bool {
        match task.presumed_end_ms(&self.context.leases) {
            None => false,
            Some(wait_ms) if task.desired == Desired::Remove => {
                self.is_due(self.context.now_ms + wait_ms)
            }
            Some(_) => false,
        }
    }
}

/// The version for a new task in an empty slot. If the slot lost its task for a reason other than
/// the rollout, it keeps its version until the rollout reaches it, as long as that version is
/// stored. Otherwise crashes would spread a new version past a pause or a canary limit.
fn version_for(service: &Service, slot: &Slot<'_>, wanted: &[Slot<'_>]) -> u64 {
    let current = service.current.template_version;
    let previous = service
        .rollback_target()
        .map(|target| target.template_version);
    let kept = |version: &u64| *version == current || Some(*version) == previous;
    let old = match (service.rollout.phase, slot.last()) {
        (Phase::Paused, Some(last)) => Some(last.version),
        (Phase::Paused, None) => previous,
        (Phase::Running, Some(last)) if !slot.is_awaiting_stop() => Some(last.version),
        (Phase::Running, None) => previous.filter(|_| {
            super::rollout::canary_limit(service, wanted).is_some_and(|limit| {
                super::rollout::reached(service, wanted) + added_before(service, slot, wanted)
                    >= limit
            })
        }),
        _ => None,
    };
    old.filter(kept).unwrap_or(current)
}

/// What [`version_for`] will choose once `task` has been stopped on purpose.
pub(super) fn version_after_stop(service: &Service, task: &Task) -> u64 {
    let previous = service.rollback_target();
    let is_previous = previous.is_some_and(|target| target.template_version == task.version);
    if service.rollout.phase == Phase::Paused && is_previous {
        task.version
    } else {
        service.current.template_version
    }
}

/// The number of new slots that get their tasks before `slot` in this round, and so count towards a
/// canary limit. Zero if no live task has another version, as on a promoted standby: then there is
/// nothing to split between versions.
fn added_before(service: &Service, slot: &Slot<'_>, wanted: &[Slot<'_>]) -> usize {
    let mut live = wanted.iter().flat_map(Slot::live);
    if live.all(|task| task.version == service.current.template_version) {
        return 0;
    }
    let earlier = wanted
        .iter()
        .take_while(|other| other.number != slot.number);
    earlier.filter(|other| other.tasks.is_empty()).count()
}

/// Consecutive failures of `version` in `slot`, and when the next task may start after them. The
/// delay grows exponentially, so that a crash loop does not flood the log with tasks.
pub(super) fn backoff(service: &Service, slot: &Slot<'_>, version: u64) -> (u32, u64) {
    let Some(last) = slot.newest_of(version).filter(|task| task.state.is_end()) else {
        return (0, 0);
    };
    let failed = match last.state {
        // Losing its worker is not the task's fault, and must not delay the failover.
        _ if last.lost_ms.is_some() => false,
        State::Failed | State::Rejected => true,
        // The slot needs another task, so even a clean exit is a loop to slow down.
        State::Complete => true,
        _ => last.counted,
    };
    if !failed {
        return (0, 0);
    }
    let spec = service.spec_of(version).unwrap_or(&service.current.spec);
    let restart = &spec.restart;
    let ran_ms = last
        .up_since_ms()
        .map_or(0, |since| last.changed_ms.saturating_sub(since));
    // A task that stayed up for the whole window was healthy, so the count starts again.
    let failures = if ran_ms >= restart.window_ms.max(1) {
        1
    } else {
        last.failures.saturating_add(1)
    };
    let doublings = (failures - 1).min(32);
    let delay_ms = restart.delay_ms.max(1).saturating_mul(1 << doublings);
    let delay_ms = delay_ms.min(restart.delay_max_ms.max(1));
    (failures, last.changed_ms.saturating_add(delay_ms))
}

/// How many tasks may be stopped or added on purpose now. Rollouts and drains share the budget.
pub(super) struct Budget {
    /// Tasks that may stop before a replacement runs.
    pub(super) spare: i64,
    /// The same for tasks whose replacement fits on no worker while they run. This allows at least
    /// one unavailable replica, or a full cluster could never be updated.
    pub(super) yielding: i64,
    /// Tasks that may start before the old ones stop.
    pub(super) surge: i64,
}

impl Budget {
    pub(super) fn new(service: &Service, policy: &ReplacementPolicy, wanted: &[Slot<'_>]) -> Self {
        let needed = wanted.iter().filter(|slot| !slot.is_done(service)).count() as i64;
        let available = wanted
            .iter()
            .filter(|slot| slot.available().is_some())
            .count() as i64;
        let extra = wanted.iter().map(|slot| {
            // A ramp keeps both versions of a slot, perhaps for hours. Drains go on meanwhile.
            let is_new = |task: &Task| task.version == service.current.template_version;
            let is_paired =
                service.ramp().is_some() && slot.live().any(is_new) && !slot.live().all(is_new);
            let regular = 1 + usize::from(is_paired);
            slot.count_occupying().saturating_sub(regular) as i64
        });
        Budget {
            // Replicas that are already missing, for whatever reason, use up the budget. So a
            // rollout slows down or waits during an outage, instead of making it worse.
            spare: available - (needed - policy.unavailable),
            yielding: available - (needed - policy.unavailable.max(1)),
            surge: policy.surge - extra.sum::<i64>(),
        }
    }
}
