//! The route that explains a service ([`fleet::explain`]), with its events and failing calls.

use crate::server::request::ApiRequest;
use crate::services::responses::{event_info, task_info};
use crate::services::{find, tasks_of};
use crate::traffic::{Findings, certificates, findings};
use api_types::events::EventInfo;
use api_types::explain::{ExplainAnswer, RejectedNode, TaskExplained};
use api_types::params::SERVICE;
use base::error::Error;
use base::types::{NodeId, TaskId};
use fleet::explain::{TaskReason, select_tasks, summary};
use manager::dry_run::leader_clock;
use scheduler::model::Service;
use scheduler::{Explainer, Explanation};
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of events listed per task, and for the service itself. The newest are listed.
const LISTED_EVENTS_MAX: usize = 50;

pub(crate) async fn explain(call: ApiRequest) -> Result<ExplainAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let service = find(&cluster, &call.required(&SERVICE))?;
    let Findings {
        roots,
        closed_ports,
        cuts,
        unread,
    } = findings(&call, &cluster, service).await?;
    let leader_context = leader_clock(call.api.clock.wall_ms().max(cluster.newest_ms()));
    let leaderless = call.api.handle.status().leader == NodeId(0);
    let mut explainer = Explainer::new(&cluster.fleet.view, &leader_context);
    let tasks = tasks_of(&cluster.fleet, Some(service.id));
    let stories: Vec<TaskReason> = tasks
        .into_iter()
        .map(|task| TaskReason::of(&cluster.fleet, &mut explainer, service, task))
        .map(|story| story.with_restore_advice(&cluster.fleet))
        .collect();
    let mut summary = summary(&cluster.fleet, service, &stories, leaderless);
    if let Some(prefix) = service.current.spec.builtin_prefix() {
        summary.push(format!(
            "built in: the managers serve it without tasks, and its data has the prefix {prefix}"
        ));
    }
    summary.extend(closed_ports.iter().map(ToString::to_string));
    summary.extend(cuts);
    let now_ms = call.api.clock.wall_ms();
    let certificates = certificates::of_service(&cluster.fleet, &service.current.spec, now_ms);
    summary.extend(
        certificates
            .iter()
            .map(|certificate| certificate.message.clone()),
    );
    summary.extend(manager::calls::ramps::controls(&cluster, service));
    summary.extend(roots.iter().map(ToString::to_string));
    if unread > 0 {
        summary.push(format!(
            "{unread} workers did not report their traffic; `seaworthy service traffic` shows why"
        ));
    }
    let (selected, left_out) = select_tasks(service, stories);
    let mut events = events_of(&cluster, service);
    let about = events.remove(&None).unwrap_or_default();
    Ok(ExplainAnswer {
        summary,
        roots,
        closed_ports,
        certificates,
        tasks: explain_tasks(&cluster, selected, events),
        left_out,
        events: about,
        fresh,
    })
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
            node: cluster.fleet.view.worker_name(*worker),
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
        task: task_info(&cluster.fleet, story.task),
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
