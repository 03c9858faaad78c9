//! Compares what the managers record about the tasks of the stacks with what really happened.
//!
//! A task that fails without a reason is replaced, so the final state would not show it.

use crate::workers::process_log::ProcessLog;
use base::records::EntryContext;
use base::types::Term;
use fleet::{Command, Fleet, TaskDetails};
use scenarios::{Failure, failure};
use scheduler::model::{Status, Task};
use service::spec::RestartCondition;
use service::{Desired, Spec, State};
use state::ClusterState;
use workloads::ledger::{DONE, STOPPED};
use workloads::stacks::{PASSWORD, is_own};

/// Checks the tasks and services that have changed between two states.
pub(super) fn check(
    old: &ClusterState,
    new: &ClusterState,
    log: &ProcessLog,
    executor_fails: bool,
) -> Result<(), Failure> {
    let (before, fleet) = (&old.fleet, &new.fleet);
    let mut tasks = fleet.view.tasks.differences(&before.view.tasks);
    tasks.extend(fleet.task_details.differences(&before.task_details));
    let mut services = fleet.view.services.differences(&before.view.services);
    services.extend(fleet.service_details.differences(&before.service_details));
    // Only touched records are stored, and sent to watches.
    if let Some(touched) = fleet.recent.after(old.index) {
        let is_stored = tasks.iter().all(|id| touched.tasks.contains(*id))
            && services.iter().all(|id| touched.services.contains(*id))
            && (touched.workers || fleet.worker_details == before.worker_details);
        if !is_stored {
            return Err(failure!(
                SameState,
                "change_not_stored: entry {} has only {touched:?}",
                new.index
            ));
        }
    }
    for id in tasks {
        if let Some((task, details)) = fleet.view.tasks.get(id).zip(fleet.task_details.get(id))
            && let Some(spec) = fleet.specs.get(&(task.service, task.version))
            && is_own(&spec.name)
            // The removal of a worker ends its tasks without a report.
            && task.worker.is_none_or(|worker| fleet.view.workers.contains_key(&worker))
            && let Some(why) = contradiction(task, details, spec, log, executor_fails)
        {
            return Err(failure!(
                ExitReports,
                "report_untrue: task {id} is {}, but {why}: {details:?}",
                task.state
            ));
        }
    }
    Ok(())
}

/// Checks that nothing is deleted while it is needed. Workers have their own copies, so the loss
/// would show only at some later restart or rollback.
pub(super) fn check_references(old: &Fleet, new: &Fleet) -> Result<(), Failure> {
    for task in new
        .view
        .tasks
        .values()
        .filter(|task| task.state.is_on_worker())
    {
        let is_new = old
            .view
            .tasks
            .get(&task.id)
            .is_none_or(|task| task.worker.is_none());
        // Other names are removed and created again.
        let has_password = task.secrets.get(PASSWORD).is_none_or(|version| {
            new.secrets
                .get(PASSWORD)
                .is_some_and(|secret| secret.versions.contains_key(version))
                && (!is_new || old.view.secrets.get(PASSWORD) <= Some(version))
        });
        let has_volumes = task.lost_ms.is_some()
            || task
                .volumes
                .iter()
                .all(|mount| new.view.volumes.contains_key(&mount.volume));
        if !has_password || !has_volumes || !new.specs.contains_key(&(task.service, task.version)) {
            return Err(failure!(
                "dangling_reference: a secret, a volume or the specification of {task:?}"
            ));
        }
    }
    for name in old
        .secrets
        .keys()
        .filter(|name| !new.secrets.contains_key(*name))
    {
        let mut services = new.view.services.values().filter(|service| {
            let before = old.view.services.get(&service.id);
            !service.removing && before.is_some_and(|before| before.current == service.current)
        });
        let is_used = services.any(|service| {
            let mut mounts = service.versions().flat_map(|version| &version.spec.secrets);
            mounts.any(|mount| mount.secret == *name)
        });
        if is_used {
            return Err(failure!(
                Secrets,
                "dangling_reference: secret {name} is removed while in use"
            ));
        }
    }
    Ok(())
}

/// Tries `node rm` on a copy of the state, for each worker that has changed. A real request could
/// arrive later, when it is allowed, and take a worker from the run.
pub(super) fn check_removals(old: &ClusterState, new: &ClusterState) -> Result<(), Failure> {
    let view = &new.fleet.view;
    let changed = view.workers.differences(&old.fleet.view.workers);
    for worker in changed.into_iter().filter_map(|id| view.workers.get(id)) {
        let is_needed = view.tasks.of_worker(worker.id).any(|task| {
            let is_exclusive = task.needs_lease
                || task
                    .volumes
                    .iter()
                    .any(|mount| !mount.shared && !mount.replicated);
            !task.state.is_end() && (is_exclusive || worker.status != Status::Down)
        });
        // Whether it has the last copy of something depends on reports that may be outdated.
        let mut specs = view
            .services
            .values()
            .flat_map(|service| service.versions());
        let is_upload = |image: &str| image.starts_with(service::uploaded::PREFIX);
        let may_be_needed = is_needed
            || view.storage.get(&worker.id).is_some()
            || specs.any(|version| version.spec.image.as_deref().is_some_and(is_upload));
        let removal = Command::WorkerRemove {
            name: worker.name.clone(),
            force: false,
        };
        let at = EntryContext {
            index: new.index + 1,
            term: Term(1),
            time_ms: new.newest_ms(),
            feature_level: base::feature_level::MAX,
        };
        let result = new.clone().apply(&removal.into(), at);
        let is_right = if result.is_ok() {
            !is_needed
        } else {
            may_be_needed
        };
        if !is_right {
            return Err(failure!("wrong_removal: {result:?} for {worker:?}"));
        }
    }
    Ok(())
}

fn contradiction(
    task: &Task,
    details: &TaskDetails,
    spec: &Spec,
    log: &ProcessLog,
    executor_fails: bool,
) -> Option<&'static str> {
    let process = log.attempt(task.id, details.attempts);
    let was_healthy = process
        .as_ref()
        .is_some_and(|(_, launch)| spec.health.is_none() || launch.has_passed);
    let may_fail = spec.restart.condition == RestartCondition::Never
        || (1..details.attempts).contains(&spec.restart.attempts_max);
    let may_be_rejected = executor_fails
        || spec
            .image
            .as_ref()
            .is_some_and(|image| log.images.may_have_failed(image))
        || task.desired != Desired::Run
        || spec
            .command
            .iter()
            .any(|word| word == "refuse" || word == "prepare-fails");
    // A task that must not restart ends with its worker, or with the mount of its volume.
    let has_seen_shutdown = process.as_ref().is_some_and(|it| it.1.has_seen_shutdown);
    let may_stop = spec.lease
        || spec.restart.condition == RestartCondition::Never
            && (has_seen_shutdown || !task.volumes.is_empty());
    match task.state {
        // A worker forgets a removed task, and may register before it has reported the exit.
        state if state.is_end() && task.desired == Desired::Remove => {
            process?.0.ended.is_none().then_some("its process runs")
        }
        State::Running if !task.restarting && !was_healthy => Some("it was never healthy"),
        State::Failed if !may_fail => Some("it has restarts left"),
        State::Rejected if !may_be_rejected => Some("it could run"),
        State::Stopped if task.desired == Desired::Run && !may_stop => Some("it is wanted"),
        State::Complete if process.is_none() => Some("it never ran"),
        state if state.is_end() => {
            // The exit status of a process that dies with its worker is lost.
            let (run, _) = process.filter(|_| !spec.lease)?;
            let is_success = [DONE, STOPPED].contains(&run.reason.as_str());
            let is_true = run.ended.is_some()
                && details.exit.map(|exit| exit.is_success()) == Some(is_success)
                && (is_success || state != State::Complete);
            (!is_true).then_some("its process has not ended like that")
        }
        _ => None,
    }
}
