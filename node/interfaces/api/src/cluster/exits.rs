//! Finds services whose tasks have ended as their restart policy allows, although that is a fault:
//! a server that has exited with code 0, and a scheduled job whose last run has failed.

use api_types::conditions::{ConditionKind as Kind, HealthCondition};
use scheduler::ClusterView;
use scheduler::model::{Service, Task};
use service::State;
use service::spec::RestartCondition;
use std::collections::{BTreeMap, BTreeSet};

/// A dependency that has run for this long is a server. Compose files also list setup jobs in
/// `depends_on`, without saying that they complete.
const SERVER_RUN_MS_MIN: u64 = 30_000;

pub(crate) fn conditions(view: &ClusterView) -> Vec<HealthCondition> {
    let services = || {
        let all = view.services.values();
        all.filter(|service| !service.removing && view.runs(service))
    };
    let dependencies = services()
        .flat_map(|service| &service.current.spec.depends_on)
        .filter_map(|name| name.split(':').next())
        .collect();
    let found = services().filter_map(|service| match service.current.spec.schedule {
        Some(_) => of_scheduled_job(view, service),
        None => of_server(view, service, &dependencies),
    });
    found.collect()
}

/// `on-failure` is the default of Compose files, so it does not prove that a service is a job.
fn of_server(
    view: &ClusterView,
    service: &Service,
    dependencies: &BTreeSet<&str>,
) -> Option<HealthCondition> {
    let (spec, tasks) = (&service.current.spec, || view.tasks.of_service(service.id));
    if spec.restart.condition != RestartCondition::OnFailure
        || spec.replicas == 0
        || tasks().any(Task::is_live)
    {
        return None;
    }
    let last = tasks().next_back()?;
    let ran_ms = last.changed_ms.saturating_sub(last.running_since_ms?);
    let is_server = !spec.ports.is_empty()
        || !spec.routes.is_empty()
        || spec.health.is_some()
        || dependencies.contains(spec.name.as_str()) && ran_ms >= SERVER_RUN_MS_MIN;
    (is_server && last.state == State::Complete).then(|| {
        let name = &spec.name;
        let message = format!(
            "service {name} is down: it exited with code 0, so it was not restarted. Set \
             `restart: always`, or `restart: \"no\"` if it is a job"
        );
        Kind::ServiceExited.of(name, message)
    })
}

/// A run that was lost with its worker does not count: the worker has its own condition.
fn of_scheduled_job(view: &ClusterView, service: &Service) -> Option<HealthCondition> {
    let ended = view.tasks.of_service(service.id).filter(|task| {
        matches!(task.state, State::Complete | State::Failed)
            && task.lost_ms.is_none()
            && task.version == service.current.template_version
    });
    // Tasks come in the order of their creation, so the newest of each slot remains.
    let last = BTreeMap::from_iter(ended.map(|task| (task.slot, task.state)));
    let has_failed = last.values().any(|state| *state == State::Failed);
    let spec = &service.current.spec;
    (has_failed && spec.replicas > 0).then(|| {
        let message = format!("the last run of the scheduled job {} failed", spec.name);
        Kind::JobFailed.of(&spec.name, message)
    })
}
