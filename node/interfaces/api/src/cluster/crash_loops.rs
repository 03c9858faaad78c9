//! Finds tasks, workers and managers that keep crashing ([`api_types::crash_loop`]).
//!
//! The restarts of tasks are in the cluster's events, so all managers agree, also after their own
//! restarts. Only a node itself knows whether it has crashed or was restarted on purpose.

use crate::Api;
use api_types::conditions::{ConditionKind as Kind, HealthCondition};
use api_types::crash_loop::{CRASH_LOOP_THRESHOLD, CrashLoop, INTERVAL_MS_MAX};
use api_types::services::ServiceInfo;
use base::records::Event;
use base::types::TaskId;
use fleet::Fleet;
use scheduler::model::Task;
use service::State;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use worker_protocol::report::Exit;

pub(crate) fn of_manager(api: &Api) -> Option<CrashLoop> {
    let uptime = api.clock.now().since(api.started_at);
    CrashLoop::detect(&api.process.crashes_ms, uptime.as_millis() as u64)
}

/// Workers that register again and again, but do not live long enough to say why.
pub(crate) fn of_unresponsive_workers(
    cluster: &ClusterState,
    responsive: &BTreeSet<String>,
    now_ms: u64,
) -> Vec<HealthCondition> {
    let mut restarts = BTreeMap::<_, Vec<u64>>::new();
    for event in recent(cluster, &["node.restarted"], now_ms) {
        restarts
            .entry(event.worker)
            .or_default()
            .push(event.time_ms);
    }
    let found = restarts.into_iter().filter_map(|(worker, times_ms)| {
        let name = &cluster.fleet.view.workers.get(&worker?)?.name;
        let found = detect(&times_ms, now_ms).filter(|_| !responsive.contains(name))?;
        Some(Kind::WorkerCrashLoop.of(name, format!("worker {name}: it is {found}")))
    });
    found.collect()
}

/// Sets [`ServiceInfo::crash_loop`].
pub(crate) fn annotate(services: &mut [ServiceInfo], cluster: &ClusterState, api: &Api) {
    // Reading a service that has never crashed must not scan the events.
    let tasks = &cluster.fleet.view.tasks;
    let has_crashed =
        |task: &Task| task.restarting || task.restarted_ms.is_some() || task.state == State::Failed;
    if !services
        .iter()
        .any(|info| tasks.of_service(info.id).any(has_crashed))
    {
        return;
    }
    for found in of_services(cluster, api.handle.log_time_ms()) {
        if let Some(info) = services.iter_mut().find(|info| info.name == found.object) {
            info.crash_loop = Some(found.message);
        }
    }
}

/// At most one condition for each service.
pub(crate) fn of_services(cluster: &ClusterState, now_ms: u64) -> Vec<HealthCondition> {
    let tasks = &cluster.fleet.view.tasks;
    // A task that runs out of attempts is replaced, so crashes count by slot. A new version starts
    // with a clean record.
    let mut crashes = BTreeMap::<_, BTreeMap<_, Vec<u64>>>::new();
    // Their machine has shut down, so their next restart is no crash.
    let mut stopped = BTreeSet::<TaskId>::new();
    let kinds = ["task.restarted", "task.failed", "node.shutdown"];
    for event in recent(cluster, &kinds, now_ms) {
        if let Some(worker) = event.worker.filter(|_| event.kind == "node.shutdown") {
            let own = tasks.of_worker(worker);
            let earlier = own.filter(|task| task.created_ms <= event.time_ms);
            stopped.extend(earlier.map(|task| task.id));
        } else if let Some(task) = event.task.and_then(|id| tasks.get(&id))
            && !stopped.remove(&task.id)
        {
            let slots = crashes.entry(task.service).or_default();
            slots
                .entry((task.slot, task.version))
                .or_default()
                .push(event.time_ms);
        }
    }
    let found = crashes.into_iter().filter_map(|(service, mut slots)| {
        let mut newest = BTreeMap::<u64, TaskId>::new();
        for task in tasks.of_service(service) {
            let id = newest.entry(task.slot).or_insert(task.id);
            *id = task.id.max(*id);
        }
        newest.values().find_map(|id| {
            let task = tasks.get(id)?;
            of_task(
                &cluster.fleet,
                task,
                slots.remove(&(task.slot, task.version))?,
                now_ms,
            )
        })
    });
    found.collect()
}

/// `task` is the newest of its slot.
fn of_task(
    fleet: &Fleet,
    task: &Task,
    mut crashes_ms: Vec<u64>,
    now_ms: u64,
) -> Option<HealthCondition> {
    let service = fleet.view.services.get(&task.service)?;
    let spec = &service.current.spec;
    if service.removing || spec.is_occasional() || !(task.is_live() || task.state == State::Failed)
    {
        return None;
    }
    // The event of a crash follows only after the restart delay, and `restarting` lasts beyond it,
    // until the task is healthy. It is a new crash if the task has been up since that event, or has
    // a message that no health check can have left.
    let details = fleet.task_details.get(&task.id);
    let has_been_up = task.restarted_ms > crashes_ms.last().copied();
    let has_exited =
        spec.health.is_none() && details.is_some_and(|details| !details.message.is_empty());
    if task.is_live() && task.restarting && (has_been_up || has_exited) {
        crashes_ms.push(now_ms);
    }
    let found = detect(&crashes_ms, now_ms)?;
    let exit = details.and_then(|details| details.exit);
    // Some programs exit regularly by design. With a health check, a clean exit may be the
    // response to a failed one. An unknown exit is a power loss of the machine.
    let is_routine = spec.health.is_none()
        && exit.is_some_and(Exit::is_success)
        && found.interval_ms > spec.restart.window_ms;
    if is_routine || exit == Some(Exit::UNKNOWN) {
        return None;
    }
    let name = &spec.name;
    let mut message = format!("service {name}: task {name}.{} is {found}", task.slot);
    message.extend(exit.map(|exit| format!("; it {}", exit.describe())));
    Some(Kind::TaskCrashLoop.of(name, message))
}

fn detect(times_ms: &[u64], now_ms: u64) -> Option<CrashLoop> {
    CrashLoop::detect(times_ms, now_ms.saturating_sub(*times_ms.last()?))
}

/// The events that can still be part of a loop, oldest first.
fn recent<'a>(
    cluster: &'a ClusterState,
    kinds: &[&str],
    now_ms: u64,
) -> impl Iterator<Item = &'a Event> {
    let since_ms = now_ms.saturating_sub(CRASH_LOOP_THRESHOLD as u64 * INTERVAL_MS_MAX);
    let events = cluster.events.values();
    events.filter(move |event| event.time_ms >= since_ms && kinds.contains(&event.kind.as_str()))
}
