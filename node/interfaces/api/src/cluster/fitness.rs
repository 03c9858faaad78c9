//! The health conditions that follow from the probes between machines.

use api_types::conditions::{ConditionKind as Kind, HealthCondition};
use cluster_types::fitness::{FailedProbe, MachineFault};
use scheduler::ClusterView;
use scheduler::model::Worker;

pub(crate) fn conditions(view: &ClusterView) -> Vec<HealthCondition> {
    let mut found = Vec::new();
    for worker in view.workers.values() {
        if worker.is_gone() {
            found.extend(last_verdict(view, worker));
        } else {
            found.extend(of_worker(view, worker));
        }
    }
    found
}

/// A network fault also ends the heartbeats, as soon as the worker needs a new connection. The
/// verdict is then the only hint why a running machine is down.
fn last_verdict(view: &ClusterView, worker: &Worker) -> Option<HealthCondition> {
    let (name, fault) = (&worker.name, worker.fitness.tasks?);
    let probes = worker.fitness.failed_probes.iter();
    let probes = describe(view, &Vec::from_iter(probes.filter(|it| !it.is_public)))?;

    let remedy = fault.remedy();
    let message =
        format!("worker {name} was unfit before it fell silent: {fault} ({probes}); {remedy}");
    Some(Kind::WorkerUnfit.of(name, message))
}

fn of_worker(view: &ClusterView, worker: &Worker) -> Vec<HealthCondition> {
    let (name, fitness) = (&worker.name, &worker.fitness);
    let mut found = Vec::new();

    for (is_public, verdict, kind, purpose) in [
        (false, fitness.tasks, Kind::WorkerUnfit, "tasks"),
        (true, fitness.public, Kind::PublicPathFails, "floating IPs"),
    ] {
        let probes = fitness.failed_probes.iter();
        let mut probes = Vec::from_iter(probes.filter(|probe| probe.is_public == is_public));

        if let Some(fault) = verdict {
            let evidence = match describe(view, &probes) {
                Some(probes) => format!("{fault} ({probes}); {}", fault.remedy()),
                None if fault == MachineFault::DiskFailed => format!("{fault}; {}", fault.remedy()),
                None => "its probes pass again, and must do so for a while".to_owned(),
            };
            let message = format!("worker {name} is unfit for {purpose}: {evidence}");
            found.push(kind.of(name, message));
            continue;
        }

        // The fault of a prober is reported once, for that machine.
        probes.retain(|probe| {
            let prober = view.workers.get(&probe.from);
            prober.is_some_and(|it| !it.is_gone() && !it.fitness.is_unreachable())
        });
        if let Some(text) = describe(view, &probes) {
            let fault = probes[0].fault;
            let kind = match fault {
                MachineFault::LargePackets => Kind::PacketsLost,
                _ => Kind::ProbeFails,
            };
            let message = format!("worker {name}: {fault} ({text}); {}", fault.remedy());
            found.push(kind.of(name, message));
        }
    }
    found
}

/// Who probes which address. None without any probe.
fn describe(view: &ClusterView, probes: &[&FailedProbe]) -> Option<String> {
    let address = &probes.first()?.address;
    let probers = Vec::from_iter(probes.iter().map(|probe| view.worker_name(probe.from)));
    Some(format!("from {} to {address}", probers.join(" and ")))
}
