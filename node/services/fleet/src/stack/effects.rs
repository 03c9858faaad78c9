//! Says what the change of a service means for its clients and its data.

use super::driver::has_completed;
use crate::Fleet;
use scheduler::model::Service;
use service::Spec;
use service::release::ReleaseService;
use service::spec::{Mode, Order};

pub(super) fn of_creation(fleet: &Fleet, new: &ReleaseService) -> Vec<String> {
    let mut effects = Vec::new();
    if new.is_job {
        effects.push("the job runs".to_owned());
    }
    effects.extend(of_new_volumes(fleet, None, &new.spec));
    effects
}

pub(super) fn of_update(fleet: &Fleet, service: &Service, new: &ReleaseService) -> Vec<String> {
    let old = &*service.current.spec;
    let spec = &new.spec;
    let mut effects = Vec::new();

    if old.stopped {
        effects.push("its tasks start".to_owned());
    } else if !old.needs_rollout(spec) {
        effects.push("no task restarts".to_owned());
    } else if spec.schedule.is_some() {
        effects.push("its next run has the new version".to_owned());
    } else if fleet.has_running_job(&old.name) {
        effects.push("the job runs again, when its current run has ended".to_owned());
    } else if new.is_job || has_completed(fleet, service) {
        effects.push("the job runs again".to_owned());
    } else if spec.builtin.is_none() && old.replicas > 0 {
        effects.extend(of_rollout(old, spec));
        effects.extend(caused_by_others(old, spec));
    }

    if spec.mode == Mode::Replicated && old.replicas != spec.replicas {
        let from = old.replicas;
        let to = spec.replicas;
        effects.push(format!("scales from {from} to {to} replicas"));
    }

    let before = old.writable_data();
    let after = spec.writable_data();
    let kept = Vec::from_iter(before.iter().copied().filter(|name| after.contains(name)));
    if old.image != spec.image && !kept.is_empty() {
        effects.push(format!("another image runs on {}", kept.join(", ")));
    }
    for mount in &old.volumes {
        let volume = &mount.volume;
        if spec.volumes.iter().all(|other| other.volume != *volume) {
            effects.push(format!("no longer mounts volume {volume}, which is kept"));
        }
    }
    effects.extend(of_new_volumes(fleet, Some(old), spec));
    effects
}

pub(super) fn of_removal(old: &Spec) -> Vec<String> {
    let volumes = old.volumes.iter();
    let kept = volumes.map(|mount| format!("volume {} is kept", mount.volume));
    kept.collect()
}

fn of_rollout(old: &Spec, new: &Spec) -> Vec<String> {
    let update = &new.update;
    let starts_first = update.order == Order::StartFirst
        && update.surge_max > 0
        && !new.is_always_stop_first()
        && !old.is_single_writer();
    if starts_first {
        let mut effects = vec!["its tasks are replaced without downtime".to_owned()];
        let data = new.writable_data().join(", ");
        if !data.is_empty() {
            effects.push(format!(
                "old and new tasks write to {data} at the same time"
            ));
        }
        return effects;
    }

    let step = update.unavailable_max.max(1);
    if new.mode == Mode::Global || step < old.replicas.min(new.replicas) {
        return vec![format!("its tasks restart, {step} at a time")];
    }
    let grace_s = old.stop_grace_ms.div_ceil(1_000);
    vec![format!(
        "is down while it restarts: up to {grace_s} s to stop, and then its start time"
    )]
}

/// Reasons for new tasks that are in the definitions of other services.
fn caused_by_others(old: &Spec, new: &Spec) -> Vec<String> {
    let mut reasons = Vec::new();
    for mount in &new.volumes {
        let volume = &mount.volume;
        let before = old.volumes.iter().find(|other| other.volume == *volume);
        if before.is_some_and(|before| before.shared != mount.shared) {
            let users = if mount.shared {
                "several tasks"
            } else {
                "only one task"
            };
            reasons.push(format!("volume {volume} is now used by {users}"));
        }
    }
    if old.container.aliases != new.container.aliases {
        reasons.push("its aliases change".to_owned());
    }
    reasons
}

fn of_new_volumes(fleet: &Fleet, old: Option<&Spec>, new: &Spec) -> Vec<String> {
    let known = old.map(|old| old.volumes_of(1)).unwrap_or_default();
    let mut effects = Vec::new();
    for mount in new.volumes_of(1) {
        let name = &mount.volume;
        if mount.worker_path.is_some() || known.iter().any(|other| other.volume == *name) {
            continue;
        }

        let volume = fleet.view.volumes.get(name);
        let owner = volume.and_then(|volume| volume.stack.as_ref());
        let other = owner.filter(|owner| Some(*owner) != new.stack.as_ref());
        effects.push(if let Some(other) = other {
            format!("mounts volume {name} of stack {other}")
        } else if volume.is_some_and(|volume| volume.copy.is_some()) {
            format!("mounts volume {name}, with its data")
        } else {
            format!("mounts the new volume {name}")
        });
    }
    effects
}
