//! Watches the steps of ramps on the leader, and proposes a verdict on each.
//!
//! The step is replicated ([`scheduler::ramp`]); what was counted for it is not. So a new leader
//! holds the current step again. Workers are asked only while a step is held.

use super::ramp_trial::{Subject, Trial};
use api_types::traffic::WorkerTraffic;
use base::error::Error;
use base::types::{Role, ServiceId, Term};
use fleet::{Command, Fleet};
use futures::StreamExt;
use futures::stream::BoxStream;
use manager_api::Handle;
use rt::Clock;
use scheduler::model::{Service, Task};
use scheduler::ramp::{Hold, RampKind};
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Shortest pause between two looks at the fleet.
const PAUSE: Duration = Duration::from_millis(250);

/// With the term, because what was counted before an interruption of the leadership has a gap.
type Trials = BTreeMap<(Term, ServiceId, Hold), Trial>;

/// The name of a worker, and what it has counted.
pub type Report = (String, Result<WorkerTraffic, Error>);

/// The connections to workers, which the API server has.
pub trait Workers: Send + Sync {
    /// Asks each worker that is not down, in any order. Other services may be left out.
    fn reports<'a>(
        &'a self,
        cluster: &'a ClusterState,
        services: &BTreeSet<ServiceId>,
    ) -> BoxStream<'a, Report>;
}

/// Runs until the node stops.
pub async fn run(handle: Handle, clock: Clock, workers: Arc<dyn Workers>) {
    let (mut states, mut trials) = (handle.subscribe_cluster(), Trials::new());
    loop {
        let cluster = Arc::clone(&states.borrow_and_update());
        let services = cluster.fleet.view.services.values();
        let holds = services.flat_map(|service| service.holds().map(|hold| (service.id, hold)));
        let holds: Vec<(ServiceId, Hold)> = holds.collect();
        let (status, mut before) = (handle.status(), std::mem::take(&mut trials));
        for (service, hold) in holds.iter().filter(|_| status.role == Role::Leader) {
            let key = (status.term, *service, *hold);
            trials.insert(key, before.remove(&key).unwrap_or_default());
        }
        if trials.values().any(|trial| trial.due <= clock.now()) {
            sample(&handle, &clock, &*workers, &cluster, &mut trials).await;
        }
        drop(cluster);
        if holds.is_empty() && states.changed().await.is_err() {
            return;
        }
        clock.sleep(PAUSE).await;
    }
}

/// Asks all workers once, for all trials.
async fn sample(
    handle: &Handle,
    clock: &Clock,
    workers: &dyn Workers,
    cluster: &ClusterState,
    trials: &mut Trials,
) {
    let mut subjects = Vec::new();
    for ((_, id, hold), trial) in trials {
        let service = &cluster.fleet.view.services[id];
        subjects.push((
            service,
            *hold,
            subject(&cluster.fleet, service, *hold),
            trial,
        ));
    }
    let services = subjects.iter().map(|(service, ..)| service.id).collect();
    let mut reports = workers.reports(cluster, &services);
    let (mut asked, mut read, mut last_error) = (0, BTreeSet::new(), None);
    while let Some((worker, report)) = reports.next().await {
        asked += 1;
        let Ok(report) = report.map_err(|error| last_error = Some(error)) else {
            continue;
        };
        for (service, _, of, trial) in &mut subjects {
            let own = report
                .services
                .iter()
                .find(|traffic| traffic.service == service.id);
            trial.add(&worker, own, of);
        }
        read.insert(worker);
    }
    let has_most_workers = 2 * read.len() > asked;
    if let Some(error) = last_error.filter(|_| !has_most_workers) {
        let read = read.len();
        tracing::warn!(asked, read, %error, "ramps are paused: too few workers report traffic");
    }
    // Tasks may have failed while the workers were asked.
    let newest = handle.cluster();
    for (service, hold, _, trial) in subjects {
        let of = subject(&newest.fleet, service, hold);
        let is_read = |task: &Task| {
            let worker = task
                .worker
                .and_then(|id| newest.fleet.view.workers.get(&id));
            worker.is_some_and(|worker| read.contains(&worker.name))
        };
        trial.count(&of, is_read);
        let Some(verdict) = trial.judge(&of, has_most_workers, clock.now()) else {
            continue;
        };
        let command = Command::RampVerdict {
            service: service.id,
            version: service.current.version,
            hold,
            has_passed: verdict.has_passed,
            reason: verdict.reason,
        };
        // The next sample repeats it.
        if let Err(error) = handle.command(&command, None).await {
            let service = &service.current.spec.name;
            tracing::warn!(service, %error, "cannot complete a traffic ramp step");
        }
    }
}

fn subject<'a>(fleet: &'a Fleet, service: &'a Service, hold: Hold) -> Subject<'a> {
    let tasks = fleet.view.tasks.of_service(service.id).filter(|task| {
        hold.kind == RampKind::Resume || task.version == service.current.template_version
    });
    Subject {
        update: &service.current.spec.update,
        since_ms: hold.since_ms,
        tasks: tasks.map(|task| (task.id, task)).collect(),
    }
}

/// What limits or divides the calls to a service now, one sentence each.
pub fn controls(cluster: &ClusterState, service: &Service) -> Vec<String> {
    let restrictions = cluster.fleet.switches.restrictions(service).into_iter();
    let mut lines: Vec<String> = restrictions
        .map(|restriction| {
            format!(
                "{} % of requests are admitted: {}",
                restriction.percent, restriction.reason
            )
        })
        .collect();
    for route in &service.current.spec.routes {
        if let Some(off) = route
            .feature
            .as_ref()
            .filter(|feature| cluster.fleet.switches.is_off(feature))
        {
            let name = &off.name;
            lines.push(format!("route {route} is disabled: feature {name} is off"));
        }
    }
    if let Some((ramp, percent)) = service.ramp().zip(service.current_percent()) {
        let (step, steps) = (service.rollout.canary + 1, ramp.steps_percent.len());
        lines.push(format!(
            "the new version gets {percent} % of requests: step {step} of {steps}; `service \
             update --ramp off` skips the steps"
        ));
    }
    if service.holds().next().is_some() {
        let ramp = service.ramp_settings();
        lines.push(format!(
            "the step passes after {} s and {} requests, if its tasks stay healthy and at most \
             {} % of requests fail",
            ramp.hold_ms / 1_000,
            ramp.calls_min,
            ramp.errors_max_percent
        ));
    }
    lines
}
