//! The replicas of volumes, as far as managers know them.
//!
//! None of this protects data: the volume's Raft group fences old writers and decides which copy
//! is good. Outdated knowledge only makes a task wait.

use super::model::{ClusterView, Volume, Worker};
use base::types::{GroupId, Index, NodeId, TaskId, Term, WorkerId};
use cluster_types::storage::{REPLICAS, ReplicaReport, ReplicaState, StorageReport};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The replicas that a write needs.
pub const QUORUM: usize = REPLICAS / 2 + 1;

/// The storage process of a worker that was chosen for a replica, or has reported any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageNode {
    /// None until its first report.
    pub node: Option<NodeId>,
    /// After a new registration of the worker, it has the number zero and no replicas.
    pub report: StorageReport,
    /// Since when the worker is down, the process does not run or its disk is full, milliseconds.
    pub down_since_ms: Option<u64>,
    /// Whether that has lasted so long that its replicas are rebuilt on other workers.
    pub is_given_up: bool,
    /// Whether its machine is being removed.
    pub is_leaving: bool,
}

/// The Raft group that stores one copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSet {
    pub volume: String,
    pub copy: TaskId,
    pub group: GroupId,
    pub size_bytes: u64,
    pub writer: WorkerId,
    pub generation: u64,
    /// The workers that should have a replica.
    pub wanted: BTreeSet<WorkerId>,
    /// What a worker must satisfy to get a replica: the constraints of the services that mount the
    /// volume, or of the last ones that did.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub constraints: BTreeSet<String>,
    /// The nodes of `wanted`, which the leader of the group makes its voters.
    pub targets: BTreeSet<NodeId>,
    /// Grows with each change of `targets`.
    pub version: u64,
    /// Empty until enough storage processes have started.
    pub founders: BTreeSet<NodeId>,
    /// The founders that have not reported their replica yet.
    pub founding: BTreeSet<NodeId>,
    /// As last reported by a leader; at first the founders.
    pub voters: BTreeSet<NodeId>,
    /// The position of that report. None: no leader has reported.
    pub reported_at: Option<(Term, Index)>,
    /// The nodes that may be members.
    pub holders: BTreeSet<NodeId>,
    /// Former holders. They are not chosen again until they have deleted their replica.
    pub retired: BTreeSet<NodeId>,
    /// For each node that was ever retired, a position at which it was no member.
    pub removed_before: BTreeMap<NodeId, (Index, Term)>,
    /// A forced promotion that the only voter has not confirmed yet.
    pub promotion: Option<u64>,
    /// Whether this record comes from a backup. It gives no orders until a leader has reported.
    pub is_restored: bool,
    /// Whether all replicas are being deleted.
    pub is_deleted: bool,
    /// Whether a transfer is still writing this copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// If this record was made from the report of a worker: the volume that it named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_from: Option<String>,
    /// Whether it has writes which that volume has lost. It keeps its only replica, because more
    /// would take space that nobody has agreed to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_diverged: bool,
}

/// A present or future replica.
#[derive(Clone, Copy, Debug)]
pub struct Replica<'a> {
    pub worker: &'a Worker,
    pub is_voter: bool,
    /// None: its worker is gone, or has not reported it.
    pub report: Option<&'a ReplicaReport>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redundancy {
    Creating,
    Healthy,
    /// It has a quorum, but fewer than three current replicas.
    Degraded,
    /// It has no quorum until machines return.
    Unavailable,
    /// Its quorum was removed or wiped: it needs a promotion or a restore.
    Lost,
}

impl std::fmt::Display for Redundancy {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl StorageNode {
    pub fn replica(&self, group: GroupId) -> Option<&ReplicaReport> {
        self.report
            .replicas
            .iter()
            .find(|replica| replica.group == group)
    }

    /// Whether the current run of its worker has reported that it has no replica of `group`.
    pub fn lacks(&self, group: GroupId) -> bool {
        self.report.number > 0 && self.report.error.is_none() && self.replica(group).is_none()
    }

    pub fn is_in(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.node.is_some_and(|node| nodes.contains(&node))
    }
}

impl Replica<'_> {
    pub fn is_current(&self) -> bool {
        self.is_voter && self.has_state(ReplicaState::Current)
    }

    pub fn has_state(&self, state: ReplicaState) -> bool {
        self.report.is_some_and(|report| report.state == state)
    }
}

impl ClusterView {
    /// None: the volume is local, or has no files yet.
    pub fn replica_set(&self, volume: &Volume) -> Option<&ReplicaSet> {
        let copy = volume.copy.filter(|_| volume.is_replicated)?;
        self.replica_sets.get(&(volume.name.clone(), copy))
    }

    /// The replicas that vote or are wanted, without those that were removed or wiped.
    pub fn replicas(&self, set: &ReplicaSet) -> Vec<Replica<'_>> {
        let mut replicas = Vec::new();
        for (id, storage) in &self.storage {
            let has_left = set.is_restored && storage.lacks(set.group);
            let is_voter = storage.is_in(&set.voters) && !has_left;
            if (is_voter || set.wanted.contains(id))
                && let Some(worker) = self.workers.get(id)
            {
                let report = storage.replica(set.group).filter(|_| !worker.is_gone());
                replicas.push(Replica {
                    worker,
                    is_voter,
                    report,
                });
            }
        }
        replicas
    }

    pub fn redundancy(&self, set: &ReplicaSet) -> Redundancy {
        let mut voters = self.replicas(set);
        voters.retain(|replica| replica.is_voter && !replica.has_state(ReplicaState::Failed));
        let up = voters
            .iter()
            .filter(|replica| self.is_storage_up(replica.worker))
            .count();
        let current = voters.iter().filter(|replica| replica.is_current()).count();
        let quorum = set.voters.len() / 2 + 1;
        if set.voters.is_empty() {
            Redundancy::Creating
        } else if voters.len() < quorum && !(set.is_restored && self.has_unknown_disks()) {
            Redundancy::Lost
        } else if up < quorum || set.is_restored {
            Redundancy::Unavailable
        } else if set.reported_at.is_none() {
            Redundancy::Creating
        } else if current < REPLICAS {
            Redundancy::Degraded
        } else {
            Redundancy::Healthy
        }
    }

    /// Whether a worker is gone that may have got its first replica after the managers' backup.
    fn has_unknown_disks(&self) -> bool {
        self.workers.values().any(|worker| {
            worker.is_gone()
                && self
                    .storage
                    .get(&worker.id)
                    .is_none_or(|storage| storage.node.is_none())
        })
    }

    pub fn lacks_quorum(&self, set: &ReplicaSet) -> bool {
        matches!(
            self.redundancy(set),
            Redundancy::Unavailable | Redundancy::Lost
        )
    }

    /// Why `worker` cannot have replicated volumes now.
    pub fn storage_error<'a>(&'a self, worker: &'a Worker) -> Option<&'a String> {
        let storage = self.storage.get(&worker.id);
        let reported = storage.and_then(|storage| storage.report.error.as_ref());
        worker.storage_error.as_ref().or(reported)
    }

    /// Whether the storage process of `worker` runs, or would start.
    pub fn is_storage_up(&self, worker: &Worker) -> bool {
        !worker.is_gone() && self.storage_error(worker).is_none()
    }

    /// The workers whose replicas are current.
    pub fn current_replicas(&self, set: &ReplicaSet) -> Vec<WorkerId> {
        let current = self.replicas(set).into_iter().filter(Replica::is_current);
        current.map(|replica| replica.worker.id).collect()
    }

    /// Whether `set` has no quorum of current replicas without the voter on `worker`.
    pub fn depends_on(&self, set: &ReplicaSet, worker: WorkerId) -> bool {
        let others = self.replicas(set).into_iter().filter(|other| {
            other.worker.id != worker && other.worker.shutdown_ms.is_none() && other.is_current()
        });
        self.storage
            .get(&worker)
            .is_some_and(|storage| storage.is_in(&set.voters))
            && others.count() <= set.voters.len() / 2
    }

    /// A volume that would stop if `worker` were restarted or removed now.
    pub fn volume_needing(&self, worker: WorkerId) -> Option<&str> {
        let set = self
            .replica_sets
            .values()
            .find(|set| self.depends_on(set, worker))?;
        Some(&set.volume)
    }

    /// A volume whose replica on `worker` is being replaced by one on another worker.
    pub fn volume_leaving(&self, worker: WorkerId) -> Option<&str> {
        let storage = self.storage.get(&worker)?;
        let mut sets = self.replica_sets.values();
        let set = sets.find(|set| storage.is_in(&set.voters) && !set.wanted.contains(&worker))?;
        Some(&set.volume)
    }

    /// Whether a volume needs `worker` only until its other replicas have caught up.
    pub(super) fn awaits_replicas(&self, worker: WorkerId) -> bool {
        self.replica_sets.values().any(|set| {
            let staying = self.replicas(set).into_iter().filter(|other| {
                other.worker.shutdown_ms.is_none() && self.is_storage_up(other.worker)
            });
            staying.count() >= QUORUM && self.depends_on(set, worker)
        })
    }
}
