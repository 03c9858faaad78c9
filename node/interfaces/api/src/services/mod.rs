//! Service and task routes: create, update, scale, roll back and remove services; read services and
//! tasks.

pub(crate) mod check;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod explain;
pub(crate) mod fleet_stream;
pub(crate) mod kept_logs;
pub(crate) mod logs;
pub(crate) mod plan;
pub(crate) mod responses;
pub(crate) mod secrets;
pub(crate) mod usage;
pub(crate) mod watch;

#[cfg(test)]
mod list_tests;
#[cfg(test)]
pub(crate) mod tests;

use crate::access::stacks::Visibility;
use crate::cluster::crash_loops;
use crate::server::lists::{has_label, is_called, page};
use crate::server::reply::Reply;
use crate::server::request::{ApiRequest, invalid, not_found};
use crate::services::responses::{service_info, service_name, task_info};
use crate::workers::nodes::{LastContacts, read_with_last_contacts};
use api_types::etag::{ETag, IfMatch};
use api_types::header::ReadHeader;
use api_types::params::{
    IF_MATCH, IF_NONE_MATCH, IN_STATE, NAME_PREFIX, OF_SERVICE, ON_NODE, SERVICE, TASK, TO_VERSION,
    WITH_LABEL,
};
use api_types::services::{
    ScaleRequest, ServiceAnswer, ServiceWritten, ServicesAnswer, TaskAnswer, TasksAnswer,
};
use base::error::{Code, Error};
use base::records::CommandResult;
use base::types::{ServiceId, TaskId};
use fleet::{Command, Fleet, PutCondition};
use identity::permissions::Kind;
use scheduler::model::{Service, Task};
use service::{Spec, State};
use state::ClusterState;
use std::cmp::Reverse;

pub(crate) async fn create(call: ApiRequest, spec: Spec) -> Result<Reply<ServiceWritten>, Error> {
    let name = spec.name.clone();
    write_service(&call, name, Command::ServiceCreate { spec }).await
}

/// Creates or updates a service. The entry in the log decides, by its condition.
pub(crate) async fn put(call: ApiRequest, spec: Spec) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    if spec.name != name {
        let message = format!(
            "the service is {name} in the path, but {} in the specification: a service cannot be \
             renamed",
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
        _ => Err(invalid("use `If-Match` or `If-None-Match`, but not both")),
    }
}

pub(crate) async fn scale(
    call: ApiRequest,
    body: ScaleRequest,
) -> Result<Reply<ServiceWritten>, Error> {
    let replicas = body.replicas;
    let name = call.required(&SERVICE);
    if let Some(service) = call.api.handle.cluster().fleet.service(&name) {
        check_scalable(&service.current.spec, replicas)?;
    }
    change_service(call, |name| Command::ServiceScale { name, replicas }).await
}

/// More replicas would wait forever for a volume that only one task may use.
fn check_scalable(spec: &Spec, replicas: u32) -> Result<(), Error> {
    let mut mounts = spec.volumes.iter();
    let exclusive = mounts.find(|mount| !mount.shared && !mount.per_replica);
    let Some(mount) = exclusive.filter(|_| replicas > spec.replicas.max(1)) else {
        return Ok(());
    };

    let message = format!(
        "service {} cannot have {replicas} replicas: volume {} has a single writer",
        spec.name, mount.volume
    );
    let hint = match spec.stack {
        Some(_) => {
            "if several tasks may write to it, set `deploy.replicas` in the file, and apply it"
        }
        None => "if several tasks may write to it, update the service with `shared = true`",
    };
    Err(Error::new(Code::Conflict, message).hint(hint))
}

pub(crate) async fn roll_back(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    let Some(wanted) = call.get(&TO_VERSION) else {
        return change_service(call, |name| Command::ServiceRollBack { name }).await;
    };
    let name = call.required(&SERVICE);
    let cluster = call.newest_cluster().await?;
    // The permissions were checked for the versions in an older state.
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
    change_service(call, |name| Command::ServiceRebalance { name }).await
}

pub(crate) async fn restart(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    let command = restart_command(&*call.newest_cluster().await?, &name)?;
    write_service(&call, name, command).await
}

fn restart_command(cluster: &ClusterState, name: &str) -> Result<Command, Error> {
    let service = find(cluster, name)?;
    let mut spec = Spec::clone(&service.current.spec);
    if spec.schedule.is_some() {
        let error = Error::new(
            Code::Conflict,
            format!("service {name} runs only on its schedule"),
        );
        return Err(error.hint("to stop a run, scale the service to 0 and back"));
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
    Ok(Command::ServicePut { spec, condition })
}

pub(crate) async fn pause(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    change_service(call, |name| Command::ServicePause { name, paused: true }).await
}

pub(crate) async fn resume(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    let paused = false;
    change_service(call, |name| Command::ServicePause { name, paused }).await
}

pub(crate) async fn remove(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    let condition = if_match(&call);
    change_service(call, |name| Command::ServiceRemove { name, condition }).await
}

/// Commits the command for the service that the path names.
pub(crate) async fn change_service(
    call: ApiRequest,
    command: impl FnOnce(String) -> Command,
) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    write_service(&call, name.clone(), command(name)).await
}

async fn write_service(
    call: &ApiRequest,
    name: String,
    command: Command,
) -> Result<Reply<ServiceWritten>, Error> {
    check_command(call, &command)?;
    let (done, place) = call.commit_for_result(command).await?;
    match done {
        CommandResult::Service { id, version } => {
            let written = Reply::new(ServiceWritten {
                place,
                id,
                name,
                version,
            });
            Ok(written.etag(ETag { id, version }))
        }
        other => Err(unexpected_outcome(&other)),
    }
}

/// The checks that the state machine cannot make, because they need the addresses of the members.
fn check_command(call: &ApiRequest, command: &Command) -> Result<(), Error> {
    if let Command::ServiceCreate { spec } | Command::ServicePut { spec, .. } = command {
        check_on_manager(spec, &call.api)?;
    }
    if let Command::ServiceRollBack { name } = command {
        let cluster = call.api.handle.cluster();
        if let Some(target) = cluster
            .fleet
            .service(name)
            .and_then(Service::rollback_target)
        {
            crate::access::reserved_ports::check_free(&target.spec, &call.api)?;
        }
    }
    Ok(())
}

/// The checks of a specification whose result may differ between managers.
pub(crate) fn check_on_manager(spec: &Spec, api: &crate::Api) -> Result<(), Error> {
    let unknown = |why| invalid(format!("the schedule of service {}: {why}", spec.name));
    spec.check_time_zone().map_err(unknown)?;
    crate::access::reserved_ports::check_free(spec, api)
}

/// The result does not belong to this command, which is a bug. The command was applied.
pub(crate) fn unexpected_outcome(done: &CommandResult) -> Error {
    Error::new(Code::Internal, format!("unexpected outcome {done:?}")).with_unknown_outcome()
}

/// Selects services by the parameters of a list or watch.
pub(crate) struct ServiceFilter {
    name_prefix: String,
    label: Option<String>,
    visible: Visibility,
}

impl ServiceFilter {
    pub(crate) fn of(call: &ApiRequest) -> Result<Self, Error> {
        Ok(ServiceFilter {
            name_prefix: call.get(&NAME_PREFIX).unwrap_or_default(),
            label: call.get(&WITH_LABEL),
            visible: Visibility::of(call)?,
        })
    }

    /// Whether this service can ever match: its name and its stack never change.
    pub(crate) fn can_match(&self, spec: &Spec) -> bool {
        spec.name.starts_with(&self.name_prefix)
            && self
                .visible
                .includes(Kind::Service, spec.stack.as_deref(), &spec.name)
    }

    /// Whether a deleted service may have matched.
    pub(crate) fn may_have_matched(&self, name: &str) -> bool {
        name.starts_with(&self.name_prefix) && self.visible.includes_missing(Kind::Service, name)
    }

    pub(crate) fn matches(&self, service: &Service) -> bool {
        let spec = &service.current.spec;
        let label = self.label.as_ref();
        self.can_match(spec) && label.is_none_or(|label| has_label(&spec.labels, label))
    }
}

pub(crate) async fn list(call: ApiRequest) -> Result<ServicesAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let filter = ServiceFilter::of(&call)?;
    let services = cluster.fleet.view.services.values();
    let services = services.filter(|service| filter.matches(service));
    let (services, next_page) = page(&call, services.map(|service| ([service.id.0], service)))?;
    let services = services
        .into_iter()
        .map(|service| service_info(&cluster.fleet, service));
    let mut services = Vec::from_iter(services);
    crash_loops::annotate(&mut services, &cluster, &call.api);
    Ok(ServicesAnswer {
        services,
        next_page,
        fresh,
    })
}

pub(crate) async fn show(call: ApiRequest) -> Result<Reply<ServiceAnswer>, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let mut service = service_info(&cluster.fleet, find(&cluster, &call.required(&SERVICE))?);
    crash_loops::annotate(std::slice::from_mut(&mut service), &cluster, &call.api);
    let (id, version) = (service.id, service.version);
    Ok(Reply::new(ServiceAnswer { service, fresh }).etag(ETag { id, version }))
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

    pub(crate) fn matches(&self, fleet: &Fleet, task: &Task) -> bool {
        self.matches_service(task.service, || service_name(fleet, task.service))
            && is_on_node(fleet, task, self.node.as_deref())
    }

    pub(crate) fn matches_service(&self, id: ServiceId, name: impl FnOnce() -> String) -> bool {
        let wanted = self.service.as_ref();
        wanted.is_none_or(|wanted| is_called(wanted, id.0, &name()))
    }
}

fn is_on_node(fleet: &Fleet, task: &Task, wanted: Option<&str>) -> bool {
    wanted.is_none_or(|wanted| {
        let worker = task.worker;
        worker.is_some_and(|id| is_called(wanted, id.0, &fleet.view.worker_name(id)))
    })
}

pub(crate) async fn tasks(call: ApiRequest) -> Result<TasksAnswer, Error> {
    let (cluster, fresh, last_contacts) = read_with_last_contacts(&call).await?;
    let service = find(&cluster, &call.required(&SERVICE))?.id;
    let node = call.get(&ON_NODE);
    let mut tasks = tasks_of(&cluster.fleet, Some(service));
    tasks.retain(|task| is_on_node(&cluster.fleet, task, node.as_deref()));
    task_page(&call, &cluster, tasks, fresh, &last_contacts)
}

pub(crate) async fn all_tasks(call: ApiRequest) -> Result<TasksAnswer, Error> {
    let (cluster, fresh, last_contacts) = read_with_last_contacts(&call).await?;
    let filter = TaskFilter::of(&call);
    let mut tasks = tasks_of(&cluster.fleet, None);
    let visible = Visibility::of(&call)?;
    tasks.retain(|task| {
        filter.matches(&cluster.fleet, task)
            && visible.includes_service(&cluster.fleet, Some(task.service))
    });
    task_page(&call, &cluster, tasks, fresh, &last_contacts)
}

/// The requested page of `tasks`, of those in the requested state.
fn task_page(
    call: &ApiRequest,
    cluster: &ClusterState,
    tasks: Vec<&Task>,
    fresh: ReadHeader,
    last_contacts: &LastContacts,
) -> Result<TasksAnswer, Error> {
    let state: Option<State> = call.get(&IN_STATE);
    let tasks = tasks.into_iter();
    let tasks = tasks.filter(|task| state.is_none_or(|state| task.state == state));
    // The newest task of a slot comes first.
    let key = |task: &Task| [task.service.0, task.slot, u64::MAX - task.id.0];
    let (tasks, next_page) = page(call, tasks.map(|task| (key(task), task)))?;
    let tasks = tasks.into_iter();
    let tasks = tasks.map(|task| last_contacts.of_task(task_info(&cluster.fleet, task)));
    Ok(TasksAnswer {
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

pub(crate) async fn task(call: ApiRequest) -> Result<TaskAnswer, Error> {
    let (cluster, fresh, last_contacts) = read_with_last_contacts(&call).await?;
    let task = find_task(&cluster.fleet, call.required(&TASK))?;
    let task = last_contacts.of_task(task_info(&cluster.fleet, task));
    Ok(TaskAnswer { task, fresh })
}

pub(crate) fn find_task(fleet: &Fleet, id: TaskId) -> Result<&Task, Error> {
    let task = fleet.view.tasks.get(&id);
    task.ok_or_else(|| {
        Error::new(Code::NotFound, format!("task {id} not found"))
            .hint("finished tasks are removed after a while; GET /v1/events shows their history")
    })
}
