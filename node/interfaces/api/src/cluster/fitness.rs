//! The health conditions that follow from the probes between machines.

use api_types::conditions::{ConditionKind as Kind, HealthCondition};
use base::types::WorkerId;
use cluster_types::fitness::{FailedProbe, MachineFault};
use scheduler::ClusterView;
use scheduler::model::Worker;
use std::collections::BTreeMap;

pub(crate) fn conditions(view: &ClusterView) -> Vec<HealthCondition> {
    let isolated = isolated_probers(view);
    let mut found = Vec::new();
    for worker in view.workers.values() {
        if worker.is_gone() {
            found.extend(last_verdict(view, worker));
        } else {
            found.extend(of_worker(view, worker, &isolated));
        }
    }

    for (prober, targets) in isolated {
        let (name, targets) = (view.worker_name(prober), targets.join(" and "));
        let message = format!(
            "worker {name} cannot connect to {targets}, which other machines reach; check its \
             routes and its firewall for outgoing connections"
        );
        found.push(Kind::ProbeFails.of(&name, message));
    }
    found
}

/// Probers with the names of the machines that only they fail to reach.
type Isolated<'a> = BTreeMap<WorkerId, Vec<&'a str>>;

/// A prober that alone fails to reach several machines is the likelier cause.
fn isolated_probers(view: &ClusterView) -> Isolated<'_> {
    let mut isolated = Isolated::new();
    for worker in view.workers.values().filter(|it| !it.is_gone()) {
        if let [probe] = &worker.fitness.failed_probes[..]
            && !probe.is_public
            && probe.fault != MachineFault::LargePackets
            && is_usable_prober(view, probe.from)
        {
            isolated.entry(probe.from).or_default().push(&worker.name);
        }
    }
    isolated.retain(|_, targets| targets.len() > 1);
    isolated
}

fn is_usable_prober(view: &ClusterView, id: WorkerId) -> bool {
    let prober = view.workers.get(&id);
    prober.is_some_and(|it| !it.is_gone() && !it.fitness.is_unreachable())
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

fn of_worker(view: &ClusterView, worker: &Worker, isolated: &Isolated<'_>) -> Vec<HealthCondition> {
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
                None => {
                    format!("{fault}; it is used again when its probes have passed for a while")
                }
            };
            let message = format!("worker {name} is unfit for {purpose}: {evidence}");
            found.push(kind.of(name, message));
            continue;
        }

        // The fault of a prober is reported once, for that machine.
        probes.retain(|it| is_usable_prober(view, it.from) && !isolated.contains_key(&it.from));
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
