//! Limits the size of a worker's assignments. They repeat the specification and the secrets for
//! each task, and a manager builds them in memory.
//!
//! Only the leader's placement checks the limit. Replicas apply an assignment without that check,
//! so all versions reach the same state.

use super::model::{ClusterView, Task};
use base::map::PersistentMap;
use base::types::ServiceId;
use service::{Spec, State};
use std::collections::BTreeMap;

/// Maximum size of the assignments of one worker, bytes.
pub const ASSIGNMENT_BYTES_MAX: u64 = 64 << 20;

/// Sizes of the parts of assignments, bytes. Derived from the state, and not stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AssignmentSizes {
    /// By service and template version.
    pub specs: PersistentMap<(ServiceId, u64), u64>,
    /// By name, then by version.
    pub secrets: PersistentMap<String, BTreeMap<u64, u64>>,
}

impl AssignmentSizes {
    fn sum<'a>(
        &self,
        spec: (ServiceId, u64),
        secrets: impl Iterator<Item = (&'a String, &'a u64)>,
    ) -> u64 {
        let secrets = secrets.filter_map(|(name, version)| self.secrets.get(name)?.get(version));
        secrets.chain(self.specs.get(&spec)).sum()
    }
}

/// Size of a task that has a worker. Ended tasks do not count, or they would block their
/// replacements for good. Managers shorten their assignments instead.
pub(super) fn of_assigned_task(view: &ClusterView, task: &Task) -> u64 {
    if task.state.is_end() {
        return 0;
    }
    let version = (task.service, task.version);
    // A task that this pass has assigned gets its secrets only when the plan is applied.
    if task.state == State::Assigned
        && task.secrets.is_empty()
        && let Some(service) = view.services.get(&task.service)
        && let Some(spec) = service.spec_of(task.version)
    {
        return of_new_task(view, version, spec);
    }
    view.sizes.sum(version, task.secrets.iter())
}

/// Size of a task that would be assigned now, with the newest versions of its secrets.
pub(super) fn of_new_task(view: &ClusterView, version: (ServiceId, u64), spec: &Spec) -> u64 {
    let names = spec.secret_names();
    let secrets = names.filter_map(|name| Some((name, view.secrets.get(name)?)));
    view.sizes.sum(version, secrets)
}
