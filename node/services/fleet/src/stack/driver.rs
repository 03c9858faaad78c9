//! Decides the next steps of the releases in progress. The leader calls it after each scheduler
//! pass. It remembers nothing, so a new leader continues where the last one has stopped.

use super::{Progress, Stack, Step, Written};
use crate::Fleet;
use crate::counts::count_tasks;
use crate::explain::TaskReason;
use base::types::WorkerId;
use scheduler::model::{Service, Task};
use scheduler::{Explainer, LeaderContext, start_deadline_ms};
use service::release::{Dependency, DependencyCondition, ReleaseService, ReleaseStatus};
use service::spec::{Mode, OnFailure, RestartCondition};
use service::status::Phase;
use service::{Desired, State};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Decisions {
    /// Each is proposed as an entry of its own, in this order.
    pub steps: Vec<Decision>,
    /// When to decide again if nothing changes, milliseconds.
    pub wake_ms: Option<u64>,
}

#[derive(Debug)]
pub struct Decision {
    pub stack: String,
    pub release: u64,
    pub status: ReleaseStatus,
    pub step: Step,
}

/// What the tasks of a service say about the release that has written it.
enum Verdict {
    Works,
    Undecided,
    /// Its rollout waits on purpose.
    Suspended,
    /// With the end of a sentence that begins with the name of the service.
    Failed(String),
}

pub fn decide(fleet: &Fleet, context: &LeaderContext) -> Decisions {
    // A fenced site runs no tasks, which is not the fault of any release.
    if fleet.view.is_suspended {
        return Decisions::default();
    }

    let mut driver = Driver {
        fleet,
        context,
        wake_ms: None,
    };

    let mut steps = Vec::new();
    for (name, stack) in fleet.stacks.iter() {
        if let (Some(progress), Some(newest)) = (&stack.progress, stack.newest()) {
            let next = driver.next_steps(name, stack, progress);
            steps.extend(next.into_iter().map(|step| Decision {
                stack: name.clone(),
                release: newest.number,
                status: newest.status,
                step,
            }));
        }
    }

    let wake_ms = driver.wake_ms;
    Decisions { steps, wake_ms }
}

/// Whether all tasks of the service have exited with code 0, as those of a job do.
pub(crate) fn has_completed(fleet: &Fleet, service: &Service) -> bool {
    let counts = count_tasks(fleet, service);
    let is_done = counts.completed > 0 && counts.completed >= counts.desired;
    let mut tasks = newest_tasks(fleet, service).into_iter();
    service.current.spec.schedule.is_none()
        && is_done
        && tasks.all(|task| task.state == State::Complete)
}

/// Whether the service has failed in a way that only new tasks can end.
pub(super) fn needs_retry(fleet: &Fleet, service: &Service) -> bool {
    let is_given_up = service.rollout.phase == Phase::Paused && has_failed_rollout(fleet, service);
    is_given_up || failed_job_task(fleet, service).is_some()
}

struct Driver<'a> {
    fleet: &'a Fleet,
    context: &'a LeaderContext,
    wake_ms: Option<u64>,
}

impl Driver<'_> {
    fn next_steps(&mut self, name: &str, stack: &Stack, progress: &Progress) -> Vec<Step> {
        if progress.awaits_point {
            let is_late = self.has_passed(progress.timeout_ms, progress.since_ms);
            return Vec::from_iter(is_late.then(|| Step::Fail {
                service: None,
                reason: "it has taken longer than the release timeout".to_owned(),
            }));
        }

        let mut steps = Vec::new();
        let mut working = Vec::new();
        let mut is_suspended = false;

        // Failures come first: no further service is changed after one.
        for (service, written) in &progress.watched {
            let is_job = self
                .fleet
                .target_of(name, service)
                .is_some_and(|it| it.is_job);
            match self.judge(name, service, *written, is_job) {
                Verdict::Works => working.push(service.clone()),
                Verdict::Undecided => {}
                Verdict::Suspended => is_suspended = true,
                // A rollback must reach the other services all the same.
                Verdict::Failed(_) if stack.is_rolling_back() && !progress.pending.is_empty() => {}
                Verdict::Failed(why) => return vec![failure(service, &why)],
            }
        }
        if !working.is_empty() {
            steps.push(Step::Accept(working));
        }

        for service in &progress.pending {
            // Its name is free when the tasks of its predecessor have ended.
            let is_leaving = self.fleet.service(service).is_some_and(|old| old.removing);
            if is_leaving || self.fleet.has_running_job(service) {
                continue;
            }
            // The earlier versions have run beside each other, so a rollback waits for nothing.
            let target = self.fleet.target_of(name, service);
            let target = target.filter(|_| !stack.is_rolling_back());
            match target.map_or(Ok(true), |target| self.is_ready(name, progress, target)) {
                Ok(true) => steps.push(Step::Write(service.clone())),
                Ok(false) => {}
                Err(step) => return vec![step],
            }
        }

        let mut changed = progress.pending.iter().chain(&progress.removals);
        let running_job = changed.find(|it| self.fleet.has_running_job(it));
        if !steps.is_empty() {
            steps
        } else if progress.pending.is_empty()
            && progress.watched.is_empty()
            && running_job.is_none()
        {
            vec![Step::Finish]
        } else if is_suspended != progress.is_suspended {
            vec![Step::Suspend(is_suspended)]
        } else if !is_suspended && self.has_passed(progress.timeout_ms, progress.since_ms) {
            let mut waiting = progress.watched.keys().chain(&progress.pending);
            let service = running_job.or(waiting.next()).map_or(name, String::as_str);
            let timeout_s = progress.timeout_ms.div_ceil(1_000);
            let why = format!("was not ready within the release timeout of {timeout_s} s");
            vec![failure(service, &why)]
        } else {
            Vec::new()
        }
    }

    /// Whether all dependencies of `service` are met. An error if one never will be.
    fn is_ready(
        &mut self,
        stack: &str,
        progress: &Progress,
        service: &ReleaseService,
    ) -> Result<bool, Step> {
        let newest = self.fleet.stacks.get(stack).and_then(Stack::newest);
        let is_rollback = newest.is_some_and(|info| info.restores.is_some());
        for dependency in &service.dependencies {
            let needed = &dependency.service;
            if progress.pending.contains(needed) {
                return Ok(false);
            }
            // It is the way out of an incident, which may have taken that service down.
            if is_rollback && !progress.watched.contains_key(needed) {
                continue;
            }

            match self.check_dependency(stack, progress, dependency) {
                Verdict::Works => {}
                Verdict::Undecided | Verdict::Suspended => return Ok(false),
                Verdict::Failed(_) if dependency.is_optional => {}
                Verdict::Failed(why) => {
                    let why = format!("{why}; {} depends on it", service.name());
                    return Err(failure(needed, &why));
                }
            }
        }
        Ok(true)
    }

    fn check_dependency(
        &mut self,
        stack: &str,
        progress: &Progress,
        dependency: &Dependency,
    ) -> Verdict {
        let fleet = self.fleet;
        let Some(service) = fleet.stack_service(stack, &dependency.service) else {
            return Verdict::Failed("was removed".to_owned());
        };

        let has_started = |task: &Task| {
            let is_first = service.rollout.phase == Phase::None && task.state == State::Starting;
            task.version == service.current.template_version && (task.is_available() || is_first)
        };
        let is_up = is_converged(fleet, service) && failed_job_task(fleet, service).is_none();
        let has_exited = has_completed(fleet, service);
        let is_met = match dependency.condition {
            DependencyCondition::Started => {
                is_up || fleet.view.tasks.of_service(service.id).any(has_started)
            }
            DependencyCondition::Healthy if has_exited => {
                return Verdict::Failed("has exited instead of becoming healthy".to_owned());
            }
            DependencyCondition::Healthy => is_up,
            DependencyCondition::Completed => is_up && count_tasks(fleet, service).running == 0,
        };
        if is_met {
            return Verdict::Works;
        }

        let why = self.find_failure(service, progress.since_ms, false);
        why.map_or(Verdict::Undecided, Verdict::Failed)
    }

    fn judge(&mut self, stack: &str, name: &str, written: Written, is_job: bool) -> Verdict {
        let fleet = self.fleet;
        let Some(service) = fleet.stack_service(stack, name) else {
            return Verdict::Failed("was removed".to_owned());
        };

        let is_undone = matches!(
            service.rollout.phase,
            Phase::RollingBack | Phase::RolledBack
        ) && service.current.template_version != written.template_version;
        if is_undone {
            let why = self.describe_trouble(service, written.template_version);
            return Verdict::Failed(format!("was rolled back{why}"));
        }
        if let Some(why) = self.find_failure(service, written.at_ms, written.was_server) {
            return Verdict::Failed(why);
        }
        if service.rollout.phase == Phase::Paused || service.rollout.canary_since_ms.is_some() {
            return Verdict::Suspended;
        }
        if !is_converged(fleet, service) {
            return Verdict::Undecided;
        }

        // No rollout watches the tasks of a new service, so they are monitored here.
        let spec = &service.current.spec;
        let tasks = fleet.view.tasks.of_service(service.id);
        let running = tasks.filter(|task| task.is_available());
        match running.filter_map(Task::up_since_ms).max() {
            _ if spec.schedule.is_some() => Verdict::Works,
            None => Verdict::Works,
            Some(_) if is_job => Verdict::Undecided,
            Some(_) if service.rollout.phase == Phase::RolledBack => Verdict::Works,
            Some(since_ms) if self.has_passed(spec.update.monitor_ms, since_ms) => Verdict::Works,
            Some(_) => Verdict::Undecided,
        }
    }

    /// Why the service will not work without help, if so. `since_ms` is when it was written.
    fn find_failure(
        &mut self,
        service: &Service,
        since_ms: u64,
        was_server: bool,
    ) -> Option<String> {
        let fleet = self.fleet;
        let spec = &service.current.spec;
        let phase = service.rollout.phase;
        let version = service.current.template_version;
        if spec.schedule.is_some() {
            return None;
        }

        let continues = spec.update.on_failure == OnFailure::Continue;
        let is_given_up = matches!(phase, Phase::Running | Phase::Paused)
            && !continues
            && has_failed_rollout(fleet, service);
        if is_given_up || failed_job_task(fleet, service).is_some() {
            return Some(match &service.preparation_error {
                Some(error) => format!("has failed: the new version {error}"),
                None => format!("has failed{}", self.describe_trouble(service, version)),
            });
        }

        // `on-failure` is the default of Compose files, so a server that exits with code 0 looks
        // like a job. Its past, its ports and its routes tell them apart.
        let is_server = was_server || !spec.ports.is_empty() || !spec.routes.is_empty();
        if is_server
            && spec.restart.condition == RestartCondition::OnFailure
            && has_completed(fleet, service)
        {
            let why = "is down: it exited with code 0; if it is a job, set `restart: \"no\"`";
            return Some(why.to_owned());
        }

        // A new service may crash until its database is up, so it gets the whole progress time. The
        // scheduler judges the crashes of a rollout, but not those after the monitor time, and it
        // lets tasks wait for a worker.
        let is_up = fleet
            .view
            .tasks
            .of_service(service.id)
            .any(Task::is_available);
        let counts_crashes = phase != Phase::Running || continues || !is_up;
        let has_time =
            |driver: &mut Self, from_ms| !driver.has_passed(spec.update.progress_ms, from_ms);
        for task in newest_tasks(fleet, service) {
            let is_stuck = if task.is_pending() {
                !has_time(self, since_ms.max(task.created_ms))
            } else {
                counts_crashes && is_crashing(task) && !has_time(self, since_ms)
            };
            if is_stuck && phase != Phase::Paused {
                let why = self.describe_trouble(service, version);
                return Some(format!("does not start{why}"));
            }

            let is_tolerated = spec.serve_unhealthy && is_starting(task) && task.version == version;
            if is_tolerated && self.has_passed(start_deadline_ms(spec), task.changed_ms) {
                let why = self.describe_trouble(service, version);
                return Some(format!("does not become healthy{why}"));
            }
        }
        None
    }

    /// What has happened to the newest task of `version` that is in trouble, after a colon.
    fn describe_trouble(&self, service: &Service, version: u64) -> String {
        let tasks = self.fleet.view.tasks.of_service(service.id);
        let tasks = Vec::from_iter(tasks.filter(|task| task.version == version));
        let newest = |holds: fn(&Task) -> bool| tasks.iter().rfind(|task| holds(task));
        let task = newest(|task| is_crashing(task) || task.counted);
        let task = task.or_else(|| newest(Task::is_pending));
        let Some(task) = task.or_else(|| newest(is_starting)) else {
            return String::new();
        };

        let mut explainer = Explainer::new(&self.fleet.view, self.context);
        let reason = TaskReason::of(self.fleet, &mut explainer, service, task).reason;
        format!(": task {}: {reason}", task.id)
    }

    /// Whether `span_ms` have passed since `since_ms`. If not, asks to be called again then.
    fn has_passed(&mut self, span_ms: u64, since_ms: u64) -> bool {
        let due_ms = self.context.measured_from(since_ms).saturating_add(span_ms);
        if due_ms > self.context.now_ms {
            self.wake_ms = Some(self.wake_ms.map_or(due_ms, |known| known.min(due_ms)));
        }
        due_ms <= self.context.now_ms
    }
}

fn failure(service: &str, why: &str) -> Step {
    Step::Fail {
        service: Some(service.to_owned()),
        reason: format!("{service} {why}"),
    }
}

/// Whether every slot has a task of the current version that runs or has completed. A worker that
/// is down does not hold up a global service.
fn is_converged(fleet: &Fleet, service: &Service) -> bool {
    let spec = &service.current.spec;
    if spec.schedule.is_some() {
        return true;
    }
    if service.rollout.is_moving() || service.rollout.phase == Phase::Paused {
        return false;
    }

    let tasks = newest_tasks(fleet, service);
    let is_absent = |task: &Task| {
        let worker = fleet.view.workers.get(&WorkerId(task.slot));
        spec.mode == Mode::Global && worker.is_none_or(|worker| worker.is_gone())
    };
    let settled = tasks.iter().filter(|task| {
        let is_current = task.version == service.current.template_version;
        is_current && task.is_available() || is_absent(task)
    });

    let counts = count_tasks(fleet, service);
    settled.count() as u64 + counts.completed >= counts.desired
}

/// For each slot, its running task, or else its newest one.
fn newest_tasks<'a>(fleet: &'a Fleet, service: &Service) -> Vec<&'a Task> {
    let mut by_slot = BTreeMap::<u64, &Task>::new();
    let tasks = fleet.view.tasks.of_service(service.id);
    for task in tasks.filter(|task| task.desired != Desired::Remove) {
        let rank = |task: &Task| {
            let is_current = task.version == service.current.template_version;
            (is_current, task.is_available(), task.is_live(), task.id)
        };
        let known = by_slot.entry(task.slot).or_insert(task);
        if rank(task) > rank(known) {
            *known = task;
        }
    }
    by_slot.into_values().collect()
}

/// A task that has failed, and that the restart policy does not replace.
fn failed_job_task<'a>(fleet: &'a Fleet, service: &Service) -> Option<&'a Task> {
    if service.current.spec.restart.condition != RestartCondition::Never {
        return None;
    }
    newest_tasks(fleet, service).into_iter().find(|task| {
        task.version == service.current.template_version
            && task.state == State::Failed
            && task.desired == Desired::Run
            && task.lost_ms.is_none()
    })
}

/// Whether the failures are more than the update policy allows. An operator can pause a rollout
/// too.
fn has_failed_rollout(fleet: &Fleet, service: &Service) -> bool {
    let percent_max = u64::from(service.current.spec.update.failures_max_percent);
    let slots = count_tasks(fleet, service).desired.max(1);
    service.preparation_error.is_some()
        || u64::from(service.rollout.failures) * 100 > percent_max * slots
}

fn is_starting(task: &Task) -> bool {
    task.is_live() && task.state == State::Starting
}

fn is_crashing(task: &Task) -> bool {
    let has_failed = matches!(task.state, State::Failed | State::Rejected);
    task.lost_ms.is_none() && (has_failed || task.is_live() && task.restarting)
}
