//! Service and task routes: create, update, scale, roll back and remove services; read services and
//! tasks.

pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod explain;
pub(crate) mod fleet_stream;
pub(crate) mod logs;
pub(crate) mod plan;
pub(crate) mod responses;
pub(crate) mod secrets;
pub(crate) mod usage;
pub(crate) mod volumes;
pub(crate) mod watch;

#[cfg(test)]
mod list_tests;
#[cfg(test)]
pub(crate) mod tests;

use crate::access::handle_for;
use crate::keys::responses::{read_header, write_header};
use crate::server::lists::{has_label, is_called, page};
use crate::server::reply::{Reply, reply};
use crate::server::request::{ApiRequest, invalid};
use crate::services::responses::{service_info, service_name, task_info, worker_name};
use crate::workers::nodes::{LastContacts, read_with_last_contacts};
use api_types::etag::{ETag, IfMatch};
use api_types::header::{ReadHeader, WriteHeader};
use api_types::params::{
    IF_MATCH, IF_NONE_MATCH, IN_STATE, NAME_PREFIX, OF_SERVICE, ON_NODE, SERVICE, TASK, TO_VERSION,
    WITH_LABEL,
};
use api_types::services::{
    ScaleRequest, ServiceAnswer, ServiceWritten, ServicesAnswer, TaskAnswer, TasksAnswer,
};
use base::error::{Code, Error};
use base::records::{CommandResult, JsonCommand};
use base::types::{Index, ServiceId, TaskId};
use fleet::{Command, Fleet, PutCondition};
use scheduler::model::{Service, Task};
use service::{Spec, State};
use state::ClusterState;
use std::cmp::Reverse;
use std::sync::Arc;

pub(crate) async fn create(call: ApiRequest, spec: Spec) -> Result<Reply<ServiceWritten>, Error> {
    let name = spec.name.clone();
    write_service(&call, name, Command::ServiceCreate { spec }).await
}

/// Creates or updates a service. The entry in the log decides, by its condition.
pub(crate) async fn put(call: ApiRequest, spec: Spec) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    if spec.name != name {
        let message = format!(
            "the path names service {name}, but the specification names {}: a service cannot be renamed",
            spec.name
        );
        return Err(
            invalid(message).hint("create a service with the new name, then remove this one")
        );
    }
    let condition = put_condition(&call)?;
    let written = write_service(&call, name, Command::ServicePut { spec, condition }).await?;
    let created = written.body.is_new();
    Ok(written.created(created))
}

/// The condition `If-Match`.
fn if_match(call: &ApiRequest) -> PutCondition {
    match call.get(&IF_MATCH) {
        None => PutCondition::None,
        Some(IfMatch::Any) => PutCondition::Exists,
        Some(IfMatch::Version(ETag { id, version })) => PutCondition::Version { id, version },
    }
}

/// The condition `If-Match` or `If-None-Match`.
fn put_condition(call: &ApiRequest) -> Result<PutCondition, Error> {
    match (if_match(call), call.get(&IF_NONE_MATCH)) {
        (condition, None) => Ok(condition),
        (PutCondition::None, Some(_)) => Ok(PutCondition::Absent),
        _ => Err(invalid(
            "use `If-Match` or `If-None-Match`, but not both".to_owned(),
        )),
    }
}

pub(crate) async fn scale(
    call: ApiRequest,
    body: ScaleRequest,
) -> Result<Reply<ServiceWritten>, Error> {
    let (name, replicas) = (call.required(&SERVICE), body.replicas);
    let scale = |name| Command::ServiceScale { name, replicas };
    write_service(&call, name.clone(), scale(name)).await
}

pub(crate) async fn roll_back(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    let Some(wanted) = call.get(&TO_VERSION) else {
        let command = Command::ServiceRollBack { name: name.clone() };
        return write_service(&call, name, command).await;
    };
    let handle = &call.api.handle;
    let reading = handle.read_cluster(base::types::Consistency::Linearizable, call.timeout());
    let (cluster, _) = reading.await?;
    // The rights were checked for the versions in an older state.
    crate::access::check_again(&call)?;
    let service = find(&cluster, &name)?;
    let Some(earlier) = cluster.fleet.specs.get(&(service.id, wanted)) else {
        let kept: Vec<String> = cluster
            .fleet
            .versions(service.id)
            .map(|version| version.to_string())
            .collect();
        let message = format!("service {name} cannot return to version {wanted}");
        let hint = format!("these versions are kept: {}", kept.join(", "));
        return Err(Error::new(Code::Conflict, message).hint(hint));
    };
    let (id, version) = (service.id, service.current.version);
    let (spec, condition) = (
        service.restored(earlier),
        PutCondition::Version { id, version },
    );
    write_service(&call, name, Command::ServicePut { spec, condition }).await
}

pub(crate) async fn rebalance(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    let command = Command::ServiceRebalance { name: name.clone() };
    write_service(&call, name, command).await
}

pub(crate) async fn restart(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    let (cluster, _) = call
        .api
        .handle
        .read_cluster(base::types::Consistency::Linearizable, call.timeout())
        .await?;
    let service = find(&cluster, &name)?;
    let mut spec = Spec::clone(&service.current.spec);
    if spec.schedule.is_some() {
        let error = Error::new(
            Code::Conflict,
            format!("service {name} runs only on its schedule"),
        );
        return Err(error.hint("to end a run, scale the service to 0 and back"));
    }
    // With the number of the previous version, its remaining tasks would be up to date again.
    let previous = service
        .previous
        .as_ref()
        .map_or(0, |previous| previous.spec.restarts);
    let restarts = spec.restarts.max(previous).checked_add(1);
    spec.restarts = restarts
        .ok_or_else(|| invalid(format!("`restarts` of service {name} is at its maximum")))?;
    let (id, version) = (service.id, service.current.version);
    let condition = PutCondition::Version { id, version };
    write_service(&call, name, Command::ServicePut { spec, condition }).await
}

pub(crate) async fn pause(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    set_paused(call, true).await
}

pub(crate) async fn resume(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    set_paused(call, false).await
}

async fn set_paused(call: ApiRequest, paused: bool) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    let command = Command::ServicePause {
        name: name.clone(),
        paused,
    };
    write_service(&call, name, command).await
}

pub(crate) async fn remove(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    let command = Command::ServiceRemove {
        name: name.clone(),
        condition: if_match(&call),
    };
    write_service(&call, name, command).await
}

pub(crate) async fn write_service(
    call: &ApiRequest,
    name: String,
    command: Command,
) -> Result<Reply<ServiceWritten>, Error> {
    let (done, place) = commit(call, &command).await?;
    match done {
        CommandResult::Service { id, version } => {
            let written = reply(ServiceWritten {
                place,
                id,
                name,
                version,
            })?;
            Ok(written.etag(ETag { id, version }))
        }
        other => Err(unexpected_outcome(&other)),
    }
}

/// Commits and applies an orchestration command.
pub(crate) async fn commit(
    call: &ApiRequest,
    command: &dyn JsonCommand,
) -> Result<(CommandResult, WriteHeader), Error> {
    let handle = handle_for(call);
    let (done, outcome) = handle.command(command, call.timeout()).await?;
    Ok((done, write_header(&outcome)))
}

/// The result does not belong to this command, which is a bug. The command was applied.
pub(crate) fn unexpected_outcome(done: &CommandResult) -> Error {
    Error::new(Code::Internal, format!("unexpected outcome {done:?}")).with_unknown_outcome()
}

/// The fleet with the requested consistency. `applied_index` is its last change: the node may have
/// applied later entries, but has not published their changes yet. A watch from there misses none.
pub(crate) async fn read(call: &ApiRequest) -> Result<(Arc<ClusterState>, ReadHeader), Error> {
    let (consistency, timeout) = (call.consistency()?, call.timeout());
    let (cluster, stamp) = call.api.handle.read_cluster(consistency, timeout).await?;
    let fresh = ReadHeader {
        applied_index: Index(cluster.index),
        ..read_header(stamp)
    };
    Ok((cluster, fresh))
}

/// Selects services by the parameters of a list or watch.
pub(crate) struct ServiceFilter {
    name_prefix: String,
    label: Option<String>,
}

impl ServiceFilter {
    pub(crate) fn of(call: &ApiRequest) -> Self {
        ServiceFilter {
            name_prefix: call.get(&NAME_PREFIX).unwrap_or_default(),
            label: call.get(&WITH_LABEL),
        }
    }

    /// Whether a service with this name can ever match: its name never changes.
    pub(crate) fn has_prefix(&self, name: &str) -> bool {
        name.starts_with(&self.name_prefix)
    }

    pub(crate) fn matches(&self, service: &Service) -> bool {
        let spec = &service.current.spec;
        let label = self.label.as_ref();
        self.has_prefix(&spec.name) && label.is_none_or(|label| has_label(&spec.labels, label))
    }
}

pub(crate) async fn list(call: ApiRequest) -> Result<Reply<ServicesAnswer>, Error> {
    let (cluster, fresh) = read(&call).await?;
    let filter = ServiceFilter::of(&call);
    let services = cluster.fleet.view.services.values();
    let services = services.filter(|service| filter.matches(service));
    let (services, next_page) = page(&call, services.map(|service| ([service.id.0], service)))?;
    let services = services
        .into_iter()
        .map(|service| service_info(&cluster.fleet, service));
    reply(ServicesAnswer {
        services: services.collect(),
        next_page,
        fresh,
    })
}

pub(crate) async fn show(call: ApiRequest) -> Result<Reply<ServiceAnswer>, Error> {
    let (cluster, fresh) = read(&call).await?;
    let service = service_info(&cluster.fleet, find(&cluster, &call.required(&SERVICE))?);
    let (id, version) = (service.id, service.version);
    Ok(reply(ServiceAnswer { service, fresh })?.etag(ETag { id, version }))
}

/// The service with this name.
pub(crate) fn find<'a>(cluster: &'a ClusterState, name: &str) -> Result<&'a Service, Error> {
    cluster.fleet.service(name).ok_or_else(|| {
        let services = cluster.fleet.view.services.values();
        let names = services.map(|service| service.current.spec.name.as_str());
        let error = not_found("service", name, names);
        match cluster.fleet.suggest_service(name) {
            Some(suggestion) => error.hint(suggestion),
            None => error,
        }
    })
}

/// Maximum number of names listed in a `not_found` error.
const LISTED_NAMES_MAX: usize = 10;

/// A `not_found` error whose hint lists the existing names.
pub(crate) fn not_found<'a>(
    noun: &str,
    name: &str,
    known: impl Iterator<Item = &'a str> + Clone,
) -> Error {
    let count = known.clone().count();
    let mut names: Vec<&str> = known.take(LISTED_NAMES_MAX).collect();
    if count > names.len() {
        names.push("...");
    }
    let hint = match count {
        0 => format!("there are no {noun}s"),
        _ => format!("existing {noun}s: {}", names.join(", ")),
    };
    Error::new(Code::NotFound, format!("{noun} {name} not found")).hint(hint)
}

/// Selects tasks by the parameters of a list or watch.
pub(crate) struct TaskFilter {
    /// Name or id of a service.
    pub(crate) service: Option<String>,
    /// Name or id of a node.
    pub(crate) node: Option<String>,
}

impl TaskFilter {
    pub(crate) fn of(call: &ApiRequest) -> Self {
        TaskFilter {
            service: call.get(&OF_SERVICE),
            node: call.get(&ON_NODE),
        }
    }

    pub(crate) fn matches(&self, cluster: &ClusterState, task: &Task) -> bool {
        self.matches_service(task.service, || service_name(cluster, task.service))
            && is_on_node(&cluster.fleet, task, self.node.as_deref())
    }

    pub(crate) fn matches_service(&self, id: ServiceId, name: impl FnOnce() -> String) -> bool {
        let wanted = self.service.as_ref();
        wanted.is_none_or(|wanted| is_called(wanted, id.0, &name()))
    }
}

fn is_on_node(fleet: &Fleet, task: &Task, wanted: Option<&str>) -> bool {
    wanted.is_none_or(|wanted| {
        let worker = task.worker;
        worker.is_some_and(|id| is_called(wanted, id.0, &worker_name(fleet, id)))
    })
}

pub(crate) async fn tasks(call: ApiRequest) -> Result<Reply<TasksAnswer>, Error> {
    let (cluster, fresh, last_contacts) = read_with_last_contacts(&call).await?;
    let service = find(&cluster, &call.required(&SERVICE))?.id;
    let node = call.get(&ON_NODE);
    let mut tasks = tasks_of(&cluster.fleet, Some(service));
    tasks.retain(|task| is_on_node(&cluster.fleet, task, node.as_deref()));
    task_page(&call, &cluster, tasks, fresh, &last_contacts)
}

pub(crate) async fn all_tasks(call: ApiRequest) -> Result<Reply<TasksAnswer>, Error> {
    let (cluster, fresh, last_contacts) = read_with_last_contacts(&call).await?;
    let filter = TaskFilter::of(&call);
    let mut tasks = tasks_of(&cluster.fleet, None);
    tasks.retain(|task| filter.matches(&cluster, task));
    task_page(&call, &cluster, tasks, fresh, &last_contacts)
}

/// The requested page of `tasks`, of those in the requested state.
fn task_page(
    call: &ApiRequest,
    cluster: &ClusterState,
    tasks: Vec<&Task>,
    fresh: ReadHeader,
    last_contacts: &LastContacts,
) -> Result<Reply<TasksAnswer>, Error> {
    let state: Option<State> = call.get(&IN_STATE);
    let tasks = tasks.into_iter();
    let tasks = tasks.filter(|task| state.is_none_or(|state| task.state == state));
    // The newest task of a slot comes first.
    let key = |task: &Task| [task.service.0, task.slot, u64::MAX - task.id.0];
    let (tasks, next_page) = page(call, tasks.map(|task| (key(task), task)))?;
    let tasks = tasks.into_iter();
    let tasks = tasks.map(|task| last_contacts.of_task(task_info(cluster, task)));
    reply(TasksAnswer {
        tasks: tasks.collect(),
        next_page,
        fresh,
    })
}

/// Tasks of one service, or of all. Sorted by service and slot, newest task of a slot first.
pub(crate) fn tasks_of(fleet: &Fleet, service: Option<ServiceId>) -> Vec<&Task> {
    let all = &fleet.view.tasks;
    let mut tasks: Vec<&Task> = match service {
        Some(service) => all.of_service(service).collect(),
        None => all.values().collect(),
    };
    tasks.sort_by_key(|task| (task.service, task.slot, Reverse(task.id)));
    tasks
}

pub(crate) async fn task(call: ApiRequest) -> Result<Reply<TaskAnswer>, Error> {
    let (cluster, fresh, last_contacts) = read_with_last_contacts(&call).await?;
    let task = find_task(&cluster.fleet, call.required(&TASK))?;
    let task = last_contacts.of_task(task_info(&cluster, task));
    reply(TaskAnswer { task, fresh })
}

pub(crate) fn find_task(fleet: &Fleet, id: TaskId) -> Result<&Task, Error> {
    let task = fleet.view.tasks.get(&id);
    task.ok_or_else(|| {
        Error::new(Code::NotFound, format!("task {id} not found"))
            .hint("ended tasks are removed after a while; GET /v1/events shows their history")
    })
}
