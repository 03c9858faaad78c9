//! Simulated workers and their tasks: machines with process tables, the workers on them, and the
//! services of a scenario.
//!
//! Reading order: `process_log`, the log of all processes; `machine`, the process table and its
//! executor; `lease_tap`, leases that a worker received; `secrets`, checks for secrets; `worker`,
//! the production worker on its host; `state_file`, checks of its disk.
//! `known_processes` compares a worker with its machine; `volume_data` checks the files of volumes.
//! `images` has the registry and the image caches.
//! This file starts workers and services, and checks them after the faults. The commands of tasks
//! (`behaviour`) and the measures (`service_measures`) are in `workloads`.

mod freeze;
pub mod images;
mod known_processes;
mod lease_tap;
pub mod machine;
pub mod process_log;
pub mod secrets;
pub(crate) mod state_file;
pub mod volume_data;
pub mod what_if;
pub mod worker;
pub(crate) mod workload;

pub use workloads::behaviour;
pub use workloads::service_measures;

use crate::cluster::Cluster;
use crate::run::ending::eventually;
use crate::run::plan::Plan;
use crate::trace::Level;
use base::records::JsonCommand;
use fleet::Command;
use rand::RngExt;
use scenarios::{Crash, Failure, Span, Target, failure};
use scheduler::model::Status;
use service::Spec;
use service::status::Availability;
use simdisk::CrashMode;
use state::{ClusterCommand, ClusterState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use workloads::churn::{Churn, ChurnAction, Step};

/// How long everything must stay unchanged; less in short runs, whose timers are shorter.
pub const STABLE_TIME: Duration = Duration::from_secs(15);
/// From the registration of a worker until it has a lease, and managers have its reports.
const FIRST_HEARTBEAT_TIME: Duration = Duration::from_secs(1);
/// Poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Attempts to send a command, and the pause between two.
const ATTEMPTS: (u32, Duration) = (40, Duration::from_millis(500));

/// Longest time that operators wait until a drained worker has no task.
const DRAIN_MAX: Duration = Duration::from_secs(40);

/// Collects what measures and checks need.
pub fn evidence(cluster: &Cluster, storm: (Duration, Duration)) -> service_measures::Evidence {
    let observer = cluster.observer.as_ref();
    service_measures::Evidence {
        runs: cluster.process_log.runs(),
        samples: observer
            .map(|observer| observer.observations())
            .unwrap_or_default(),
        events: observer
            .map(|observer| observer.observed_events())
            .unwrap_or_default(),
        specs: observer
            .map(|observer| service_measures::specs(&observer.newest()))
            .unwrap_or_default(),
        capacity: Some(worker::CAPACITY),
        calls: cluster.calls.all(),
        slot_tasks: observer.map_or(0, |observer| observer.slot_tasks()),
        fault_span: storm,
        end: cluster.recorder.now(),
    }
}

/// The newest fleet state that any manager showed; empty without workers.
pub(crate) fn newest(cluster: &Cluster) -> Arc<ClusterState> {
    let observer = cluster.observer.as_ref();
    observer
        .map(|observer| observer.newest())
        .unwrap_or_default()
}

/// Whether all of these workers are ready.
fn check_ready(state: &ClusterState, names: Vec<String>) -> Result<(), Failure> {
    for name in names {
        if state
            .fleet
            .worker(&name)
            .is_none_or(|worker| worker.status != Status::Ready)
        {
            return Err(failure!(Converged, "workers_ready: {name} is not"));
        }
    }
    Ok(())
}

/// Starts workers and services, and waits until they have converged.
pub async fn start(cluster: &Cluster, plan: &Plan) {
    if plan.workers == 0 {
        return;
    }
    let recorder = &cluster.recorder;
    if !plan.machines {
        worker::start_all(cluster, plan).await;
    }
    let ready = async || check_ready(&newest(cluster), cluster.worker_names());
    if let Err(failure) = eventually(ready).await {
        return recorder.fail(failure);
    }
    recorder.log("storm", Level::Story, "All workers are ready.");
    for table in &plan.scenario.service {
        let spec: Result<Spec, _> = table.clone().try_into();
        match spec {
            Ok(spec) => {
                secrets::create_missing(cluster, &spec).await;
                send_command(cluster, Command::ServiceCreate { spec }).await;
            }
            Err(error) => recorder.fail(format!("invalid service in the scenario: {error}")),
        }
    }
    if crate::traffic::floating_ip::is_planned(plan) {
        crate::traffic::floating_ip::add(cluster).await;
    }
    wait_converged(cluster, "at the start").await;
    let reached = eventually(async || crate::traffic::check_reachable(cluster).await).await;
    reached.unwrap_or_else(|failure| recorder.fail(failure));
}

pub async fn wait_converged(cluster: &Cluster, when: &str) {
    if let Err(failure) = eventually(async || check_converged(cluster)).await {
        cluster
            .recorder
            .fail(failure!(Converged, "{failure}, {when}"));
    }
}

/// Lets `span` pass before the adoption of the workers by a restored cluster. Meanwhile a machine
/// with an empty disk and a valid token asks for the name of one. No worker may be marked down, or
/// lose its name.
pub async fn check_await_adoption(cluster: &Cluster, span: Duration) -> Result<(), Failure> {
    let (names, before) = (cluster.worker_names(), newest(cluster));
    let stranger = worker::start_namesake(cluster);
    madsim::time::sleep(span).await;
    cluster.remove_machine(stranger).await;
    let after = newest(cluster);
    for name in &names {
        let disk = |state: &ClusterState| {
            let worker = state.fleet.worker(name)?;
            let details = state.fleet.worker_details.get(&worker.id)?;
            (worker.status != Status::Down).then_some(details.incarnation)
        };
        if disk(&after).is_none() || disk(&after) != disk(&before) {
            return Err(failure!(
                OldWorkers,
                "old_worker_given_up: {name} is down or has another disk before its adoption: {:?}",
                after.fleet.worker(name)
            ));
        }
    }
    Ok(())
}

/// Runs `change`, and waits until all workers have registered again and have had time for a
/// heartbeat. Before that, managers know only the former states of their tasks.
pub async fn wait_registered_after<T>(
    cluster: &Cluster,
    change: impl Future<Output = Result<T, Failure>>,
) -> Result<(), Failure> {
    let before = newest(cluster);
    change.await?;
    let have_registered = || {
        let state = newest(cluster);
        before.fleet.view.workers.values().all(|old| {
            let new = state.fleet.view.workers.get(&old.id);
            new.is_some_and(|new| new.epoch > old.epoch)
        })
    };
    let missing = || {
        failure!(
            Converged,
            "services_converged: a worker has not registered again"
        )
    };
    eventually(async || have_registered().then_some(()).ok_or_else(missing)).await?;
    madsim::time::sleep(FIRST_HEARTBEAT_TIME).await;
    Ok(())
}

/// Checks that services stay converged for [`STABLE_TIME`], and that no process is started
/// needlessly.
pub async fn check_stays_converged(cluster: &Cluster) {
    let begin = cluster.recorder.now();
    let starts = cluster.process_log.runs().len();
    while cluster.recorder.now() - begin < STABLE_TIME / cluster.plan.scenario.speedup() {
        madsim::time::sleep(POLL_INTERVAL).await;
        if let Err(wrong) = check_processes(cluster) {
            return cluster
                .recorder
                .fail(failure!(NoRestarts, "services_stay: {wrong}"));
        }
    }
    let begun = &cluster.process_log.runs()[starts..];
    if let Some(wrong) = service_measures::needless_start(&newest(cluster), begun) {
        cluster
            .recorder
            .fail(failure!(NoRestarts, "services_stay: {wrong}"));
    }
}

/// Whether the processes are as the managers want them, and no rollout or transfer is under way.
pub(crate) fn check_converged(cluster: &Cluster) -> Result<(), Failure> {
    let (seen, names) = (newest(cluster).index, cluster.manager_names());
    let mut handles = names.iter().filter_map(|name| cluster.handle(name));
    if cluster.observer.is_some() && handles.any(|handle| handle.cluster().index > seen) {
        return Err("services_converged: the state keeps changing".into());
    }
    check_processes(cluster).map_err(|wrong| failure!(Converged, "services_converged: {wrong}"))
}

fn check_processes(cluster: &Cluster) -> Result<(), String> {
    let (runs, now) = (cluster.process_log.runs(), cluster.recorder.now());
    let state = newest(cluster);
    let mut wrong =
        service_measures::not_converged(&state, &runs, now, |name| cluster.is_stopped(name));
    let moving = state
        .fleet
        .view
        .volumes
        .values()
        .filter(|volume| volume.transfer.is_some());
    wrong.extend(moving.map(|volume| format!("volume {} is being copied", volume.name)));
    let discarded = state
        .fleet
        .worker_details
        .values()
        .flat_map(|details| &details.discarded);
    wrong.extend(discarded.map(|dir| format!("volumes/{dir} is not deleted")));
    wrong
        .is_empty()
        .then_some(())
        .ok_or_else(|| wrong.join("; "))
}

/// Waits until `holds`; false if that takes longer than `longest`.
pub(crate) async fn wait_until(
    cluster: &Cluster,
    longest: Duration,
    holds: impl Fn() -> bool,
) -> bool {
    let end = cluster.recorder.now() + longest;
    while !holds() {
        if cluster.recorder.now() >= end {
            return false;
        }
        madsim::time::sleep(POLL_INTERVAL).await;
    }
    true
}

/// Operators who change services and workers all the time, until `done`. Returns the state that
/// must result.
pub async fn churn(cluster: Cluster, pause: Span, of_nodes: bool, done: Arc<AtomicBool>) -> Churn {
    let mut rng = cluster.world.stream("churn");
    let churn = if of_nodes {
        Churn::of_nodes()
    } else {
        Churn::default()
    };
    let mut churn = churn.sped_up(cluster.plan.scenario.speedup());
    while pause.high > 0.0 && !done.load(Ordering::Relaxed) {
        let step = churn.next(&cluster.worker_names(), &mut rng);
        apply_step(&cluster, &mut churn, step).await;
        let share = f64::from(rng.random_range(0..1_000_u32)) / 1e3;
        madsim::time::sleep(crate::run::plan::seconds(&pause, share)).await;
    }
    for step in churn.final_steps() {
        apply_step(&cluster, &mut churn, step).await;
    }
    churn
}

/// Carries out one step of the operators.
async fn apply_step(cluster: &Cluster, churn: &mut Churn, step: Step) {
    match step.act {
        ChurnAction::Command(command) => {
            send_with_retries(cluster, *command, step.may_be_refused).await
        }
        ChurnAction::Remove { name, off } => {
            if !remove(cluster, &name, off).await {
                churn.keep_drained(&name);
            }
        }
        ChurnAction::Rejoin { name, empty } => worker::rejoin(cluster, &name, empty).await,
    }
}

/// Removes a drained worker once it has no task; false if that takes too long, or if the worker is
/// not running normally.
async fn remove(cluster: &Cluster, name: &str, off: bool) -> bool {
    let has_none = || {
        let state = newest(cluster);
        let Some(worker) = state.fleet.worker(name) else {
            return false;
        };
        let mut tasks = state.fleet.view.tasks.values();
        let drained = worker.availability == Availability::Drain && worker.status == Status::Ready;
        drained && !tasks.any(|task| task.worker == Some(worker.id) && !task.state.is_end())
    };
    if !wait_until(cluster, DRAIN_MAX, has_none).await || cluster.is_stopped(name) {
        return false;
    }
    if off {
        cluster
            .end_process(name, Crash::Stop, CrashMode::KeepAll)
            .await;
    }
    cluster.recorder.sometimes("a drained worker was removed");
    let removal = Command::WorkerRemove {
        name: name.to_owned(),
        force: false,
    };
    send_command(cluster, removal).await;
    true
}

/// Replaces `the worker of NAME` in a command by the worker's name.
pub fn resolve_worker_names(
    order: &toml::Table,
    who: impl Fn(&Target) -> Vec<String>,
) -> toml::Table {
    let named = |value: &toml::Value| {
        let meant = Target::try_from(value.as_str()?.to_owned()).ok()?;
        let is_worker = matches!(meant, Target::WorkerOf(_));
        let names = is_worker.then(|| who(&meant))?;
        names.first().cloned().map(toml::Value::from)
    };
    let fields = order.iter();
    fields
        .map(|(name, value)| (name.clone(), named(value).unwrap_or_else(|| value.clone())))
        .collect()
}

/// The workers that were removed by force, and the others.
fn split_force_removed(cluster: &Cluster, state: &ClusterState) -> (Vec<String>, Vec<String>) {
    cluster.worker_names().into_iter().partition(|name| {
        let mut removed = state.fleet.view.removed.values();
        // A machine with a new disk takes the name of its predecessor.
        removed.any(|worker| worker.by_force && worker.name == *name)
            && !cluster.hosts.with(name, |host| host.has_new_disk)
    })
}

/// The workers that must be members at the end. A worker that was removed by force must not be, and
/// must run no task, although its process runs and its token is valid.
pub fn expected_workers(cluster: &Cluster, state: &ClusterState) -> Vec<String> {
    let (out, wanted) = split_force_removed(cluster, state);
    for name in out {
        let mut runs = cluster.process_log.runs().into_iter();
        if state.fleet.worker(&name).is_some() {
            let wrong = format!("stays_out: {name} was removed by force and has rejoined");
            cluster.recorder.fail(wrong);
        } else if runs.any(|run| run.host == name && run.ended.is_none()) {
            let wrong = format!("stays_out: {name} was removed by force and still runs tasks");
            cluster.recorder.fail(wrong);
        } else if !cluster.is_stopped(&name) {
            let probe = "a worker removed by force ended its tasks and did not rejoin";
            cluster.recorder.sometimes(probe);
        }
    }
    wanted
}

pub async fn run_scenario_command(cluster: &Cluster, table: toml::Table) {
    let read = serde_json::to_value(table).map_err(|error| error.to_string());
    match read.and_then(|given| ClusterCommand::from_user_input(&given)) {
        Ok(wanted) => {
            if let ClusterCommand::Fleet(Command::WorkerRemove { name, force: true }) = &wanted {
                cluster.process_log.declare_dead(name);
            }
            send_command(cluster, wanted).await;
        }
        Err(error) => cluster
            .recorder
            .fail(format!("invalid command in the scenario: {error}")),
    }
}

/// Sends a command until the cluster accepts it. A refusal fails the run, unless an earlier attempt
/// with unknown outcome may have succeeded.
pub async fn send_command(cluster: &Cluster, command: impl JsonCommand + std::fmt::Debug) {
    send_with_retries(cluster, command, false).await;
}

/// The same for a command that the cluster may refuse with good reason.
async fn send_with_retries(
    cluster: &Cluster,
    command: impl JsonCommand + std::fmt::Debug,
    may_be_refused: bool,
) {
    let recorder = &cluster.recorder;
    let mut in_doubt = false;
    for _ in 0..ATTEMPTS.0 {
        let name = cluster
            .leader()
            .or_else(|| cluster.running_managers().first().cloned());
        if let Some(handle) = name.and_then(|name| cluster.handle(&name)) {
            match handle.command(&command, Some(Duration::from_secs(5))).await {
                Ok((done, _)) => {
                    return recorder.log("storm", Level::Detail, format!("{command:?}: {done:?}"));
                }
                Err(error) if error.outcome_unknown => in_doubt = true,
                Err(error) if error.code.is_retryable() => {}
                Err(_) if in_doubt || may_be_refused => return,
                Err(error) => {
                    return recorder.fail(format!("{command:?} was refused: {error}"));
                }
            }
        }
        madsim::time::sleep(ATTEMPTS.1).await;
    }
    recorder.fail(format!(
        "{command:?} was not accepted in {} attempts",
        ATTEMPTS.0
    ));
}
