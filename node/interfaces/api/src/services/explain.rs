//! Explains the state of a service's tasks: why they are pending, how they ended, and their events.

use crate::server::reply::{Reply, reply};
use crate::server::request::ApiRequest;
use crate::services::responses::{event_info, service_info, task_info, worker_name};
use crate::services::{find, read, tasks_of};
use api_types::events::EventInfo;
use api_types::explain::{ExplainAnswer, RejectedNode, TaskExplained};
use api_types::params::SERVICE;
use api_types::services::TaskInfo;
use base::error::Error;
use base::types::{NodeId, TaskId};
use fleet::Fleet;
use manager::dry_run::leader_clock;
use scheduler::model::{Service, Task};
use scheduler::{Explainer, Explanation};
use service::status::Phase;
use service::{Desired, State};
use state::ClusterState;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use worker_protocol::report::exit_reason;

/// Maximum number of events listed per task, and for the service itself. The newest are listed.
const LISTED_EVENTS_MAX: usize = 50;

/// Maximum number of tasks listed. Tasks that are not available or have an old version take
/// precedence.
const LISTED_TASKS_MAX: usize = 200;

/// Maximum number of reasons for pending tasks in the summary.
const LISTED_REASONS_MAX: usize = 10;

/// A task with the reason for its state.
struct TaskReason<'a> {
    task: &'a Task,
    info: TaskInfo,
    /// The reason, in one line.
    reason: String,
    /// Why no node fits, if the task is pending.
    placement_error: Option<Arc<Explanation>>,
}

pub(crate) async fn explain(call: ApiRequest) -> Result<Reply<ExplainAnswer>, Error> {
    let (cluster, fresh) = read(&call).await?;
    let service = find(&cluster, &call.required(&SERVICE))?;
    let (roots, unread) = crate::traffic::roots(&call, &cluster, service).await?;
    let leader_context = leader_clock(call.api.clock.wall_ms().max(cluster.newest_ms()));
    let leaderless = call.api.handle.status().leader == NodeId(0);
    let mut explainer = Explainer::new(&cluster.fleet.view, &leader_context);
    let tasks = tasks_of(&cluster.fleet, Some(service.id));
    let stories: Vec<TaskReason> = tasks
        .into_iter()
        .map(|task| TaskReason::of(&cluster, &mut explainer, service, task))
        .collect();
    let mut summary = summary(&cluster.fleet, service, &stories, leaderless);
    summary.extend(manager::calls::ramps::controls(&cluster, service));
    summary.extend(roots.iter().map(ToString::to_string));
    if unread > 0 {
        summary.push(format!(
            "{unread} workers did not report their calls; `seaworthy service traffic` says why"
        ));
    }
    let (selected, left_out) = select_tasks(service, stories);
    let mut events = events_of(&cluster, service);
    let about = events.remove(&None).unwrap_or_default();
    reply(ExplainAnswer {
        summary,
        roots,
        tasks: explain_tasks(&cluster, selected, events),
        left_out,
        events: about,
        fresh,
    })
}

/// Selects the tasks to list, in their order, and counts the others.
fn select_tasks<'a>(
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

/// Builds the list of tasks. Tasks that are pending for the same reason share one list of
/// unsuitable nodes.
fn explain_tasks(
    cluster: &ClusterState,
    stories: Vec<TaskReason>,
    mut events: BTreeMap<Option<TaskId>, Vec<EventInfo>>,
) -> Vec<TaskExplained> {
    let mut seen: Vec<Arc<Explanation>> = Vec::new();
    let mut tell = |explanation: Arc<Explanation>| {
        let known = seen.contains(&explanation);
        let unfit = explanation.workers.iter().filter(|_| !known);
        let nodes = unfit.map(|(worker, reason)| RejectedNode {
            node: worker_name(&cluster.fleet, *worker),
            reason: reason.to_string(),
        });
        let nodes: Vec<RejectedNode> = nodes.collect();
        seen.push(explanation);
        nodes
    };
    let stories = stories.into_iter().map(|story| TaskExplained {
        reason: story.reason,
        nodes: story.placement_error.map_or_else(Vec::new, &mut tell),
        events: events.remove(&Some(story.task.id)).unwrap_or_default(),
        task: story.info,
    });
    stories.collect()
}

/// The newest events of a service, by task. `None` holds the events of the service itself.
fn events_of(
    cluster: &ClusterState,
    service: &Service,
) -> BTreeMap<Option<TaskId>, Vec<EventInfo>> {
    let mut found: BTreeMap<_, Vec<EventInfo>> = BTreeMap::new();
    for (&key, event) in cluster.events.iter().rev() {
        if event.service == Some(service.id) {
            let events = found.entry(event.task).or_default();
            if events.len() < LISTED_EVENTS_MAX {
                events.push(event_info(cluster, key, event));
            }
        }
    }
    found.values_mut().for_each(|events| events.reverse());
    found
}

impl<'a> TaskReason<'a> {
    fn of(
        cluster: &ClusterState,
        explainer: &mut Explainer,
        service: &Service,
        task: &'a Task,
    ) -> Self {
        let waits = task.state == State::Pending && task.desired == Desired::Run;
        let waits = waits.then(|| explainer.explain(task));
        let info = task_info(cluster, task);
        let reason = match &waits {
            Some(explanation) => format!("waiting for a node: {}", explanation.summary),
            None => describe_task(service, task, &info),
        };
        TaskReason {
            task,
            info,
            reason,
            placement_error: waits,
        }
    }
}

/// Describes a task that is not waiting for a node.
fn describe_task(service: &Service, task: &Task, info: &TaskInfo) -> String {
    let node = info.node.as_deref().unwrap_or("no node");
    let mut text = match task.state {
        State::Pending => "cancelled before it was assigned to a node".to_owned(),
        State::Assigned => format!("assigned to {node}, which has not acknowledged it"),
        State::Preparing => format!("preparing on {node}"),
        State::Starting => format!("process started on {node}, health not known yet"),
        State::Running if info.restarting => {
            format!("restarting on {node} after {} attempts", info.attempts)
        }
        State::Running if info.attempts > 1 => {
            format!("running on {node}, attempt {}", info.attempts)
        }
        State::Running => format!("running on {node}"),
        State::Stopping => format!("stopping on {node}, within its grace period"),
        State::Complete => format!("completed on {node}"),
        State::Failed => format!("failed on {node}"),
        State::Rejected => format!("rejected by {node}"),
        State::Stopped => format!("stopped on {node}"),
    };
    let why = exit_reason(info.exit, &info.message);
    if !why.is_empty() {
        let runs = task.state == State::Running && !info.restarting;
        let whose = if runs { "; previous attempt " } else { ": " };
        text += &format!("{whose}{why}");
    }
    if task.is_lost() && task.is_single_writer() && !task.needs_lease {
        text += &format!(
            "; {node} is down, but the task may still run there and holds its volume: \
             if that machine is certainly dead, use `seaworthy node rm --force {node}`"
        );
    } else if task.is_lost() {
        text += &format!("; {node} is down, so the task is presumed dead");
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
    text
}

fn summary(
    fleet: &Fleet,
    service: &Service,
    tasks: &[TaskReason],
    leaderless: bool,
) -> Vec<String> {
    let info = service_info(fleet, service);
    let mut lines = vec![format!(
        "{} of {} tasks running",
        info.running_tasks, info.desired_tasks
    )];
    if !fleet.view.runs(service) {
        lines.push("no task runs here: another site is the primary".to_owned());
    }
    if leaderless {
        lines.push("no leader: nothing is scheduled until a leader is elected".to_owned());
    }
    if service.removing {
        lines.push("being removed: waiting for its tasks to stop".to_owned());
    }
    match &service.current.spec.schedule {
        Some(schedule) => lines.push(format!("runs on the schedule `{schedule}` (UTC)")),
        None => lines.extend(rollout(service)),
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
    let missing = info
        .desired_tasks
        .saturating_sub(unended + info.completed_tasks);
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
        Phase::Paused => format!(
            "rollout of version {version} paused after {failures} failures: continue it, roll it back, or update the service"
        ),
        Phase::RollingBack => format!("rolling back (version {version})"),
        Phase::RolledBack => format!("rolled back (version {version})"),
    })
}
