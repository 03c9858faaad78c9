//! Makes volumes of replicas that the managers do not know, as after a restore from a backup.
//!
//! Otherwise the next `apply` would start with an empty volume, and the data would stay hidden on
//! the disks. A recovered volume is an ordinary one: it can be mounted, exported and removed.
//!
//! A replica with writes that its volume has lost becomes such a volume, too.

use crate::records::Key;
use crate::{Fleet, NAMES_MAX};
use base::feature_level;
use base::records::EntryContext;
use base::types::{Index, Term, WorkerId};
use cluster_types::storage::ReplicaReport;
use scheduler::model::Volume;
use scheduler::replicas::ReplicaSet;
use service::check;
use service::spec::check_size_limit;

/// Bounds what workers can add to the state.
const RECOVERED_MAX: usize = 256;

impl Fleet {
    /// Trusts `worker` to report replicas that the managers do not know. Other workers could use
    /// such a report to create a volume, or to take one over.
    pub fn adopt_disk(&mut self, worker: WorkerId, at: EntryContext) {
        if at.feature_level >= feature_level::V0_3
            && let Some(details) = self.worker_details.get_mut(&worker)
        {
            details.has_adopted_disk = true;
            self.mark_dirty(Key::Worker(worker));
        }
    }

    /// Returns whether the unknown group of `replica` now has a volume.
    pub(super) fn recover_volume(
        &mut self,
        worker: WorkerId,
        replica: &ReplicaReport,
        at: EntryContext,
    ) -> bool {
        let details = self.worker_details.get(&worker);
        let is_diverged = self.may_have_diverged(worker, replica);
        let is_trusted = is_diverged || details.is_some_and(|details| details.has_adopted_disk);
        if !is_trusted && at.feature_level >= feature_level::V0_3 {
            return false;
        }

        let (former, size_bytes) = (&replica.volume, replica.size_bytes);
        let sets = self.view.replica_sets.values();
        // A replica that is still being opened reports its members and its size later.
        if at.feature_level < feature_level::V0_2
            || replica.voters.is_empty()
            || size_bytes == 0
            || check::name("the volume's name", former).is_err()
            || check_size_limit(former, size_bytes).is_err()
            || self.view.volumes.len() >= NAMES_MAX
            || sets.filter(|set| set.recovered_from.is_some()).count() >= RECOVERED_MAX
        {
            return false;
        }
        let is_free = |name: &String| {
            self.view
                .volumes
                .get(name)
                .is_none_or(|volume| volume.copy.is_none() && volume.transfer.is_none())
        };
        // Only an operator can choose between two copies, or accept an incomplete one.
        let name = if is_free(former) && !replica.is_partial && !is_diverged {
            former.clone()
        } else {
            format!("recovered-{}", replica.group.0)
        };
        if !is_free(&name) {
            return false;
        }
        let (copy, place) = (self.new_copy(), self.view.worker_name(worker));
        let message = format!("volume {name} recovered from a replica of {former} on {place}");
        self.emit("volume.recovered", worker, message, at);
        let stack = self.stack_of_volume(&name).map(str::to_owned);
        self.store_volume(Volume {
            name: name.clone(),
            worker: Some(worker),
            copy: Some(copy),
            is_replicated: true,
            size_bytes,
            stack,
            ..Volume::default()
        });
        // This replica may be stale, so the report of any leader replaces its members.
        let set = ReplicaSet {
            volume: name,
            copy,
            group: replica.group,
            voters: replica.voters.clone(),
            holders: replica.voters.clone(),
            reported_at: Some((Term(0), Index(0))),
            is_restored: true,
            recovered_from: Some(former.clone()),
            is_diverged,
            ..ReplicaSet::default()
        };
        self.store_replica_set(set, at);
        true
    }

    /// Whether `replica` claims to come from a volume that `worker` stores. A worker can add only
    /// one such copy of each, and can take over no name.
    fn may_have_diverged(&self, worker: WorkerId, replica: &ReplicaReport) -> bool {
        let mut sets = self.view.replica_sets.values();
        let has_copy = |set: &ReplicaSet| {
            set.is_diverged
                && set.writer == worker
                && set.recovered_from.as_ref() == Some(&replica.volume)
        };
        let is_original = |set: &ReplicaSet| {
            Some(set.group) == replica.diverged_from
                && set.volume == replica.volume
                && set.wanted.contains(&worker)
                && !set.is_diverged
        };
        self.view.replica_sets.values().any(is_original) && !sets.any(has_copy)
    }
}
