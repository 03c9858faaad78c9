//! Limits what the tasks of one service add to the replicated state: each task has a copy of the
//! mounts and of the names of the secrets.
//!
//! The API checks that, not the state machine, so all versions apply the same entries.

use super::request::invalid;
use base::error::Error;
use fleet::Fleet;
use service::check::REPLICAS_MAX;
use service::spec::{Mode, Spec};

/// Maximum for one task in each slot, bytes. Ended tasks can take four times as much again.
const MOUNTS_BYTES_MAX: usize = 16 << 20;
/// Memory of a mount or a secret's name besides its text, bytes.
const MOUNT_BYTES: usize = 96;

/// Refuses a service that would be too large with `replicas`, unless it is that large already.
pub(super) fn check(fleet: &Fleet, spec: &Spec, replicas: u32) -> Result<(), Error> {
    let tasks = |replicas: u32| match spec.mode {
        Mode::Global => fleet.view.workers.len(),
        Mode::Replicated => replicas.min(REPLICAS_MAX) as usize,
    };
    let current = fleet.service(&spec.name).map(|one| &*one.current.spec);
    let current = current.map_or(0, |spec| tasks(spec.replicas) * task_bytes(spec));
    let (tasks, bytes) = (tasks(replicas), task_bytes(spec));
    if tasks * bytes <= MOUNTS_BYTES_MAX.max(current) {
        return Ok(());
    }
    let message = format!(
        "{tasks} tasks are too many for a service with these volumes and secrets: at most {}",
        MOUNTS_BYTES_MAX / bytes
    );
    Err(invalid(message).hint("use fewer replicas, volumes or secrets, or shorter targets"))
}

fn task_bytes(spec: &Spec) -> usize {
    let volumes = spec.volumes.iter();
    let volumes = volumes.map(|mount| mount.volume.len() + mount.target.len());
    let texts = volumes.chain(spec.secret_names().map(String::len));
    texts.map(|text| text + MOUNT_BYTES).sum()
}
