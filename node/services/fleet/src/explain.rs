//! Explains a service to people: why its tasks are pending, and how they ended.

use crate::Fleet;
use crate::counts::count_tasks;
use scheduler::model::{Service, Task};
use scheduler::{Explainer, Explanation, Reason};
use service::status::{Phase, REPLACEMENT_MESSAGE};
use service::{Desired, State};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use worker_protocol::report::exit_reason;

/// Maximum number of tasks listed. Tasks that are not available or have an old version take
/// precedence.
const LISTED_TASKS_MAX: usize = 200;

/// Maximum number of reasons for pending tasks in the summary.
const LISTED_REASONS_MAX: usize = 10;

/// What the scheduler and workers advise for a lost volume. They know nothing of restore points.
const RESTORE_VOLUMES: &str = "backup restore-volumes";

/// A task with the reason for its state.
pub struct TaskReason<'a> {
    pub task: &'a Task,
    /// The reason, in one line.
    pub reason: String,
    /// Why no node fits, if the task is pending.
    pub placement_error: Option<Arc<Explanation>>,
}

impl<'a> TaskReason<'a> {
    pub fn of(fleet: &Fleet, explainer: &mut Explainer, service: &Service, task: &'a Task) -> Self {
        let waits = task.state == State::Pending && task.desired == Desired::Run;
        let waits = waits.then(|| explainer.explain(task));
        let reason = match &waits {
            Some(explanation) => format!("waiting for a node: {}", explanation.summary),
            None => describe_task(fleet, service, task),
        };
        TaskReason {
            task,
            reason,
            placement_error: waits,
        }
    }

    /// Advises `stack restore` for a lost volume that a restore point has. The log records reasons
    /// without this, because the advice changes with the backup schedule.
    pub fn with_restore_advice(mut self, fleet: &Fleet) -> Self {
        if !self.reason.contains(RESTORE_VOLUMES) {
            return self;
        }

        let mut mounts = self.task.volumes.iter();
        let mut command = mounts.find_map(|mount| fleet.volume_restore_command(&mount.volume));
        if let Some(explanation) = &mut self.placement_error {
            command = None;
            for (_, reason) in &mut Arc::make_mut(explanation).workers {
                if let Reason::VolumeElsewhere {
                    volume,
                    unavailable_reason,
                    ..
                } = reason
                    && let Some(advice) = fleet.volume_restore_command(volume)
                {
                    *unavailable_reason =
                        unavailable_reason.replace(RESTORE_VOLUMES, &advice).into();
                    command = Some(advice);
                }
            }
        }

        if let Some(command) = command {
            self.reason = self.reason.replace(RESTORE_VOLUMES, &command);
        }
        self
    }
}

/// Selects the tasks to list, in their order, and counts the others.
pub fn select_tasks<'a>(
    service: &Service,
    mut stories: Vec<TaskReason<'a>>,
) -> (Vec<TaskReason<'a>>, u64) {
    let left_out = stories.len().saturating_sub(LISTED_TASKS_MAX);
    let mut surplus = left_out;
    let is_fine =
        |task: &Task| task.is_available() && task.version == service.current.template_version;
    // Leaves out tasks from the end, healthy ones first.
    for fine_only in [true, false] {
        let mut kept = Vec::with_capacity(stories.len());
        for story in stories.into_iter().rev() {
            if surplus > 0 && (!fine_only || is_fine(story.task)) {
                surplus -= 1;
            } else {
                kept.push(story);
            }
        }
        kept.reverse();
        stories = kept;
    }
    (stories, u64::try_from(left_out).unwrap_or(u64::MAX))
}

/// Describes a task that is not waiting for a node.
fn describe_task(fleet: &Fleet, service: &Service, task: &Task) -> String {
    let node = task.worker.map(|worker| fleet.view.worker_name(worker));
    let node = node.as_deref().unwrap_or("no node");
    let details = fleet.task_details.get(&task.id).cloned();
    let details = details.unwrap_or_default();
    let mut text = match task.state {
        State::Pending => "cancelled before it was assigned to a node".to_owned(),
        State::Assigned => format!("assigned to {node}, which has not acknowledged it"),
        State::Preparing => format!("preparing on {node}"),
        State::Starting => format!("process started on {node}, health not known yet"),
        State::Running if task.restarting => {
            format!("restarting on {node} after {} attempts", details.attempts)
        }
        State::Running if details.attempts > 1 => {
            format!("running on {node}, attempt {}", details.attempts)
        }
        State::Running => format!("running on {node}"),
        State::Stopping => format!("stopping on {node}, within its grace period"),
        State::Complete => format!("completed on {node}"),
        State::Failed => format!("failed on {node}"),
        State::Rejected => format!("rejected by {node}"),
        State::Stopped => format!("stopped on {node}"),
    };
    let why = exit_reason(details.exit, &details.message);
    if !why.is_empty() {
        let runs = task.state == State::Running && !task.restarting;
        let whose = if runs { "; previous attempt " } else { ": " };
        text += &format!("{whose}{why}");
    }
    let worker = task.worker.and_then(|id| fleet.view.workers.get(&id));
    if !task.state.is_end() && worker.is_some_and(|worker| worker.unreachable_ms.is_some()) {
        let outcome = if task.is_lost() {
            "so the task is presumed dead"
        } else {
            "but the task is kept until it is down"
        };
        text += &format!("; {node} is unreachable, {outcome}");
    } else if let Some(fault) = worker.and_then(|worker| worker.fitness.tasks)
        && task.state.is_on_worker()
        && worker.is_some_and(|worker| !worker.is_gone())
    {
        let outcome = if task.is_lost() {
            "so the task is replaced"
        } else {
            "but the task has no better place"
        };
        text += &format!("; {node} is unfit ({fault}), {outcome}");
    } else if task.is_lost() && fleet.view.has_lost_storage(task) {
        text += &format!("; the storage of {node} has failed, so the task is replaced");
    } else if task.is_lost() && task.is_single_writer() && !task.needs_lease {
        text += &format!(
            "; {node} is down, but the task may still run there and holds its volume: \
             if that machine is certainly dead, use `seaworthy node rm --force {node}`"
        );
    } else if task.is_lost() && task.state == State::Assigned {
        text += &format!("; {node} is down or cannot write to its disk, so the task is replaced");
    } else if task.is_lost() {
        text += &format!("; {node} is down, so the task is presumed dead");
    }
    let delay_ms = service.current.spec.failover.delay_ms;
    if task.is_lost() && delay_ms > 0 {
        text += &format!("; the failover delay is {} s", delay_ms.div_ceil(1_000));
    }
    if task.version != service.current.template_version && !task.state.is_end() {
        text += &format!(
            "; runs version {} instead of version {}",
            task.version, service.current.template_version
        );
    }
    if task.desired != Desired::Run && !task.state.is_end() {
        text += "; stop requested";
    }
    let mut preparations = service.preparations.iter();
    let awaited = preparations.rfind(|known| known.key.slot == Some(task.slot));
    let failed = service.preparation_error.clone();
    let failed = failed.filter(|_| task.version != service.current.template_version);
    let replacement = awaited.map(|known| known.describe(&fleet.view)).or(failed);
    if let Some(replacement) = replacement.filter(|_| task.has_run()) {
        text += &format!("; {REPLACEMENT_MESSAGE}{replacement}");
    }
    text
}

/// The state of a service in a few sentences.
pub fn summary(
    fleet: &Fleet,
    service: &Service,
    tasks: &[TaskReason],
    leaderless: bool,
) -> Vec<String> {
    let counts = count_tasks(fleet, service);
    let mut lines = vec![format!(
        "{} of {} tasks running",
        counts.running, counts.desired
    )];
    if !fleet.view.runs(service) {
        lines.push("no task runs here: another site is the primary".to_owned());
    }
    if service.current.spec.stopped {
        lines.push("stopped: `seaworthy stack start` or `seaworthy apply` starts it".to_owned());
    }
    if leaderless {
        lines.push("no leader: nothing is scheduled until a leader is elected".to_owned());
    }
    if service.removing {
        lines.push("being removed: waiting for its tasks to stop".to_owned());
    }
    match &service.current.spec.schedule {
        Some(schedule) if service.current.spec.time_zone().is_some() => {
            lines.push(format!("runs on the schedule `{schedule}`"));
        }
        Some(schedule) => lines.push(format!("runs on the schedule `{schedule}` (UTC)")),
        None => lines.extend(rollout(service)),
    }
    if let Some(error) = &service.preparation_error {
        lines.push(format!("the rollout has failed: the new version {error}"));
    }
    for known in &service.preparations {
        if let (None, Some(worker), Some(error)) =
            (known.key.slot, known.key.worker, known.readiness.error())
        {
            let (worker, version) = (fleet.view.worker_name(worker), known.key.version);
            lines.push(format!(
                "{worker} has no standby image of version {version}: {error}"
            ));
        }
    }
    let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
    for explained in tasks
        .iter()
        .filter(|explained| explained.task.state == State::Pending)
    {
        *reasons.entry(&explained.reason).or_default() += 1;
    }
    let mut reasons: Vec<(&str, usize)> = reasons.into_iter().collect();
    reasons.sort_by_key(|&(_, count)| Reverse(count));
    for (reason, count) in reasons.iter().take(LISTED_REASONS_MAX) {
        lines.push(format!("{count} pending: {reason}"));
    }
    let others = reasons.iter().skip(LISTED_REASONS_MAX);
    match others.map(|(_, count)| count).sum() {
        0 => {}
        others => lines.push(format!("{others} pending for other reasons")),
    }
    let unended = tasks
        .iter()
        .filter(|explained| !explained.task.state.is_end());
    let unended = u64::try_from(unended.count()).unwrap_or(u64::MAX);
    let missing = counts.desired.saturating_sub(unended + counts.completed);
    if missing > 0 && !service.removing {
        let has_failed = |state| matches!(state, State::Failed | State::Rejected);
        lines.push(match tasks.iter().find(|explained| has_failed(explained.task.state)) {
            Some(failed) => format!(
                "{missing} missing: waiting for the restart delay, which doubles with each failure; task {}: {}",
                failed.task.id, failed.reason
            ),
            None => format!("{missing} missing: not created yet"),
        });
    }
    lines
}

/// Describes the rollout, if there is or was one to describe.
fn rollout(service: &Service) -> Option<String> {
    let rollout = &service.rollout;
    let version = service.current.version;
    let failures = rollout.failures;
    Some(match rollout.phase {
        Phase::None | Phase::Completed => return None,
        Phase::Running => {
            format!("rolling out version {version}; {failures} of its tasks failed")
        }
        Phase::Paused if service.preparation_error.is_some() => format!(
            "rollout of version {version} paused: continue it, roll it back, or update the service"
        ),
        Phase::Paused => format!(
            "rollout of version {version} paused after {failures} failures: continue it, roll it back, or update the service"
        ),
        Phase::RollingBack => format!("rolling back (version {version})"),
        Phase::RolledBack => format!("rolled back (version {version})"),
    })
}
