//! Replicated volumes need a majority of their replicas. The scheduler moves their tasks.

use crate::machines::Machines;
use crate::majorities::majority;
use crate::predict::Faults;
use crate::risks::{is_safe, risk};
use crate::words;
use api_types::what_if::{Risk, VolumeEffect};
use base::types::WorkerId;
use scheduler::ClusterView;
use scheduler::model::{Task, Volume};
use scheduler::replicas::ReplicaSet;
use service::Spec;
use std::collections::BTreeSet;

/// Whether a volume of `task` has no quorum without the workers `down`.
pub(crate) fn is_stalled(view: &ClusterView, task: &Task, down: &BTreeSet<WorkerId>) -> bool {
    let volumes = task
        .volumes
        .iter()
        .filter_map(|mount| view.volumes.get(&mount.volume));
    let mut sets = volumes.filter_map(|volume| view.replica_set(volume));
    sets.any(|set| !has_quorum(view, set, down))
}

/// None unless the faults hit its writer, or stop one of its replicas.
pub(crate) fn effect(
    view: &ClusterView,
    volume: &Volume,
    faults: &Faults<'_>,
    is_in_backups: bool,
) -> Option<VolumeEffect> {
    let (set, down) = (view.replica_set(volume)?, &faults.down.workers);
    let mut voters = view.replicas(set);
    voters.retain(|replica| replica.is_voter);
    let voters = BTreeSet::from_iter(voters.iter().map(|replica| replica.worker.id));
    let writer = volume.worker.filter(|id| faults.hits(*id));
    let node = view.worker_name(writer.or(voters.intersection(down).next().copied())?);
    let kept = voters.difference(&faults.wiped.workers).count();
    let is_lost = !set.voters.is_empty() && kept < majority(set.voters.len());
    let summary = if is_lost && kept == 0 {
        "Lost with all its replicas. Only a backup can restore it.".to_owned()
    } else if is_lost {
        format!(
            "Loses quorum permanently. `seaworthy volume promote {}` may lose the last writes.",
            volume.name
        )
    } else if !has_quorum(view, set, down) {
        "Without quorum until the fault is repaired: its tasks are paused.".to_owned()
    } else {
        let left = &working(view, set) - down;
        let names = left.iter().map(|id| view.worker_name(*id));
        format!("Stays available, with replicas on {}.", words::all(names))
    };
    Some(VolumeEffect {
        name: volume.name.clone(),
        node,
        is_lost,
        is_in_backups,
        summary,
    })
}

/// The volumes that one machine or zone can stop.
pub(crate) fn risks(view: &ClusterView, machines: &Machines<'_>) -> Vec<Risk> {
    let sets = view
        .volumes
        .values()
        .filter_map(|volume| view.replica_set(volume));
    let risks = sets.filter(|set| !set.voters.is_empty()).filter_map(|set| {
        let hosts = working(view, set)
            .into_iter()
            .filter_map(|id| machines.of_worker(id));
        let hosts = Vec::from_iter(hosts);
        let causes = machines.causes(&hosts, majority(set.voters.len()));
        let advice = if hosts.len() < 3 {
            "It has fewer than three up-to-date replicas: see `seaworthy cluster health`."
        } else {
            "Its replicas need three machines, in three zones if there are several."
        };
        (!is_safe(&causes)).then(|| Risk {
            advice: advice.to_owned(),
            ..risk(
                format!("volume/{}", set.volume),
                &causes,
                "it has no quorum, and its tasks are paused.",
            )
        })
    });
    risks.collect()
}

/// `spec` with its volumes as they are now: a conversion does not change a service.
pub(crate) fn with_actual_mounts(view: &ClusterView, spec: &Spec) -> Spec {
    let mut spec = spec.clone();
    for mount in &mut spec.volumes {
        if let Some(volume) = view.volumes.get(&mount.of_slot(1).volume) {
            mount.replicated = volume.is_replicated;
        }
    }
    spec
}

/// A set that is not founded yet will be, on the workers that are left.
fn has_quorum(view: &ClusterView, set: &ReplicaSet, down: &BTreeSet<WorkerId>) -> bool {
    set.voters.is_empty()
        || working(view, set).difference(down).count() >= majority(set.voters.len())
}

fn working(view: &ClusterView, set: &ReplicaSet) -> BTreeSet<WorkerId> {
    view.current_replicas(set).into_iter().collect()
}
