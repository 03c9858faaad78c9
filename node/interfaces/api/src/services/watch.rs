//! Watches of services and tasks, from an entry of the log on.
//!
//! A client lists the objects, then watches from the `applied_index` of the list. It receives each
//! object that changed, with its new state, and needs no further list. After a lost connection it
//! continues at any manager with the last `id`.
//!
//! A stream compares the state that the client knows with the newest one. A client that continues
//! may know a state that this manager never had, because managers apply entries in different
//! batches. So it first receives everything that was touched since
//! ([`fleet::Fleet::recent`]), even if it looks unchanged. If that is not known any
//! more, the response is a `compacted` error, and the client lists again.

use crate::keys::watch::format_event;
use crate::server::request::ApiRequest;
use crate::services::fleet_stream::{Source, respond};
use crate::services::responses::{service_info, service_name, task_info};
use crate::services::{ServiceFilter, TaskFilter};
use api_types::params::{AFTER_INDEX, LAST_EVENT_ID};
use api_types::services::{FleetProgress, ServiceInfo, ServiceRemoved, TaskInfo, TaskRemoved};
use axum::response::Response;
use base::error::{Code, Error};
use base::types::{Index, ServiceId, TaskId};
use fleet::Fleet;
use fleet::recent::Touched;
use serde::Serialize;
use service::spec::Mode;
use state::ClusterState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) async fn services(call: ApiRequest) -> Result<Response, Error> {
    let filter = ServiceFilter::of(&call)?;
    watch(call, filter).await
}

pub(crate) async fn tasks(call: ApiRequest) -> Result<Response, Error> {
    let filter = TaskFilter::of(&call);
    watch(call, filter).await
}

async fn watch(call: ApiRequest, filter: impl Filter) -> Result<Response, Error> {
    let (consistency, timeout) = (call.consistency()?, call.timeout());
    let is_local = matches!(consistency, base::types::Consistency::Local);
    let (cluster, fresh) = call.api.handle.read_cluster(consistency, timeout).await?;
    let applied = fresh.applied_index;
    let seen = call.get(&LAST_EVENT_ID).map(Index);
    let (index, known) = match seen.or(call.get(&AFTER_INDEX)) {
        None => (Index(cluster.index), Some(cluster)),
        Some(Index(0)) => (Index(0), Some(Arc::default())),
        Some(after) if after > applied => {
            let message = format!("this node has applied entry {applied}, not yet entry {after}");
            let error = Error::new(Code::TooStale, message);
            return Err(error.hint("retry later, or use another node"));
        }
        Some(after) if !cluster.fleet.recent.covers(after.0) => return Err(compacted(after)),
        Some(after) => (after, None),
    };
    let source = Changes {
        index,
        known,
        filter,
    };
    Ok(respond(call.api, source, is_local))
}

/// The error for a client that knows nothing after the entry `after`, which is too long ago.
fn compacted(after: Index) -> Error {
    let message = format!("this node no longer has the changes since entry {after}");
    Error::new(Code::Compacted, message).hint("list the objects again, then watch")
}

/// Selects objects, and compares them.
trait Filter: Send + 'static {
    type Info: Serialize;
    type Removed: Serialize;

    /// The selected objects that differ, by id.
    fn changes(&self, before: &Fleet, now: &Fleet) -> Vec<Change<Self::Info, Self::Removed>>;

    /// The touched objects. Those that are not selected count as deleted.
    fn touched(&self, touched: &Touched, now: &Fleet) -> Vec<Change<Self::Info, Self::Removed>>;
}

/// What happened to an object, from the client's point of view.
#[derive(Serialize)]
#[serde(untagged)]
enum Change<T, R> {
    Put(T),
    /// It does not exist, or is not selected any more.
    Delete(R),
}

impl<T: PartialEq, R> Change<T, R> {
    /// The change from `before` to `now`, if any.
    fn between(before: Option<T>, now: Option<T>, removed: impl FnOnce(T) -> R) -> Option<Self> {
        match (before, now) {
            (before, Some(now)) if before.as_ref() != Some(&now) => Some(Change::Put(now)),
            (Some(before), None) => Some(Change::Delete(removed(before))),
            _ => None,
        }
    }
}

impl Filter for ServiceFilter {
    type Info = ServiceInfo;
    type Removed = ServiceRemoved;

    fn changes(&self, before: &Fleet, now: &Fleet) -> Vec<Change<ServiceInfo, ServiceRemoved>> {
        let info = |fleet: &Fleet, id: ServiceId| {
            let service = fleet.view.services.get(&id);
            let service = service.filter(|service| self.matches(service));
            service.map(|service| service_info(fleet, service))
        };
        let removed = |service: ServiceInfo| ServiceRemoved {
            id: service.id,
            name: service.name,
        };
        let ids = changed_services(before, now).into_iter();
        ids.filter_map(|id| Change::between(info(before, id), info(now, id), removed))
            .collect()
    }

    fn touched(&self, touched: &Touched, now: &Fleet) -> Vec<Change<ServiceInfo, ServiceRemoved>> {
        // Names with another prefix never matched. The client may not be allowed to see them.
        let deleted = touched.deleted.iter();
        let deleted = deleted.filter(|(_, name)| self.may_have_matched(name));
        let deleted = deleted.map(|(&id, name)| {
            let name = name.clone();
            Change::Delete(ServiceRemoved { id, name })
        });
        let services = now.view.services.values();
        let services = services.filter(|service| {
            let needs_workers = service.current.spec.mode == Mode::Global;
            let is_touched = touched.services.contains(&service.id);
            self.can_match(&service.current.spec)
                && (is_touched || touched.workers && needs_workers)
        });
        let existing = services.map(|service| {
            if self.matches(service) {
                Change::Put(service_info(now, service))
            } else {
                Change::Delete(ServiceRemoved {
                    id: service.id,
                    name: service.current.spec.name.clone(),
                })
            }
        });
        deleted.chain(existing).collect()
    }
}

/// Services whose information may differ: it also counts their tasks.
fn changed_services(before: &Fleet, now: &Fleet) -> BTreeSet<ServiceId> {
    let services = before.view.services.differences(&now.view.services);
    let times = before.service_details.differences(&now.service_details);
    let mut found: BTreeSet<ServiceId> = services.into_iter().chain(times).copied().collect();
    for id in before.view.tasks.differences(&now.view.tasks) {
        let task = now.view.tasks.get(id).or_else(|| before.view.tasks.get(id));
        found.extend(task.map(|task| task.service));
    }
    if !before.view.workers.is_shared(&now.view.workers) {
        // A global service has a task on each suitable worker.
        let services = now.view.services.values();
        let global = services.filter(|service| service.current.spec.mode == Mode::Global);
        found.extend(global.map(|service| service.id));
    }
    found
}

impl Filter for TaskFilter {
    type Info = TaskInfo;
    type Removed = TaskRemoved;

    fn changes(&self, before: &Fleet, now: &Fleet) -> Vec<Change<TaskInfo, TaskRemoved>> {
        let info = |fleet: &Fleet, id: TaskId| {
            let task = fleet.view.tasks.get(&id);
            let task = task.filter(|task| self.matches(fleet, task));
            task.map(|task| task_info(fleet, task))
        };
        let tasks = before.view.tasks.differences(&now.view.tasks);
        let details = before.task_details.differences(&now.task_details);
        let ids: BTreeSet<TaskId> = tasks.into_iter().chain(details).copied().collect();
        let removed = |task: TaskInfo| TaskRemoved { id: task.id };
        ids.into_iter()
            .filter_map(|id| Change::between(info(before, id), info(now, id), removed))
            .collect()
    }

    fn touched(&self, touched: &Touched, now: &Fleet) -> Vec<Change<TaskInfo, TaskRemoved>> {
        let change = |&id: &TaskId| {
            let task = now.view.tasks.get(&id);
            let task = task.filter(|task| self.matches(now, task));
            task.map_or(Change::Delete(TaskRemoved { id }), |task| {
                Change::Put(task_info(now, task))
            })
        };
        // Tasks of other services never matched. The client may not be allowed to see them.
        let is_of_service = |id: &&TaskId| {
            let existing = now.view.tasks.get(*id).map(|task| &task.service);
            let service = existing.or_else(|| touched.deleted_tasks.get(*id));
            service.is_none_or(|&service| {
                let deleted = touched.deleted.get(&service).cloned();
                self.matches_service(service, || {
                    deleted.unwrap_or_else(|| service_name(now, service))
                })
            })
        };
        touched
            .tasks
            .iter()
            .filter(is_of_service)
            .map(change)
            .collect()
    }
}

/// The changes that a client has not received.
struct Changes<F> {
    /// The client knows everything up to this entry.
    index: Index,
    /// The state that the client knows. None: this manager may never have had it.
    known: Option<Arc<ClusterState>>,
    filter: F,
}

impl<F: Filter> Source for Changes<F> {
    const PAUSE: Duration = Duration::from_millis(50);

    fn new_events(&mut self, cluster: &Arc<ClusterState>) -> Result<String, Error> {
        let changes = match &self.known {
            Some(known) => self.filter.changes(&known.fleet, &cluster.fleet),
            None if cluster.index <= self.index.0 => return Ok(String::new()),
            None => {
                let touched = cluster.fleet.recent.after(self.index.0);
                let touched = touched.ok_or_else(|| compacted(self.index))?;
                self.filter.touched(&touched, &cluster.fleet)
            }
        };
        self.known = Some(Arc::clone(cluster));
        self.index = self.index.max(Index(cluster.index));
        let mut text = String::new();
        let mut changes = changes.into_iter().peekable();
        while let Some(change) = changes.next() {
            // Only the last event has an `id`: a client that has not received all of them receives
            // all again.
            let id = changes.peek().is_none().then_some(self.index.0);
            let kind = match change {
                Change::Put(_) => "put",
                Change::Delete(_) => "delete",
            };
            text += &format_event(id, kind, &change);
        }
        Ok(text)
    }

    fn progress(&self) -> String {
        let index = self.index;
        format_event(Some(index.0), "progress", &FleetProgress { index })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resumed_watch_names_no_tasks_of_other_services() {
        let cluster = crate::services::tests::sample_fleet();
        let (web, gone) = (cluster.fleet.view.tasks[&TaskId(7)].service, ServiceId(99));
        let touched = Touched {
            tasks: [7, 20, 21].map(TaskId).into(),
            deleted_tasks: [(TaskId(20), web), (TaskId(21), gone)].into(),
            deleted: [(gone, "gone".to_owned())].into(),
            ..Touched::default()
        };
        for (service, ids) in [("web", vec![7, 20]), ("gone", vec![21]), ("other", vec![])] {
            let filter = TaskFilter {
                service: Some(service.to_owned()),
                node: None,
            };
            let changes = filter.touched(&touched, &cluster.fleet).into_iter();
            let named = changes.map(|change| match change {
                Change::Put(task) => task.id.0,
                Change::Delete(task) => task.id.0,
            });
            assert_eq!(named.collect::<Vec<_>>(), ids, "{service}");
        }
    }
}
