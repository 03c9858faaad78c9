//! Which worker mounts a replicated volume.
//!
//! While a task holds the volume, it binds other tasks to that worker, like a local one. When all
//! of them have ended or are lost, the next assignment chooses the writer anew. So the services
//! that share a volume move together. The volume fences lost tasks, so nobody waits for them.

use super::change::Change;
use super::filter::Requirements;
use super::model::{ClusterView, LeaderContext, Task, Volume, Worker};
use super::reconcile::Round;
use super::replicas::ReplicaSet;
use super::usage::ClusterUsage;
use base::types::WorkerId;
use service::Desired;
use service::spec::{Mode, Mount};
use service::status::HANDOVER_MS_MAX;
use std::collections::{BTreeMap, BTreeSet};

/// How well a worker suits the replicated volumes of a task. Lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriterRank {
    /// Of the services that must follow.
    unmet_constraints: usize,
    is_too_small: bool,
    /// Volumes that it would read from peers until it has a replica.
    remote_volumes: usize,
    is_new_writer: bool,
}

impl Task {
    /// Whether it has volumes, and all of them can follow it to another worker.
    pub fn has_only_replicated_volumes(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.iter().all(|mount| mount.replicated)
    }
}

impl ClusterView {
    /// Whether the volume of `mount` is replicated, or would be created so.
    pub fn is_replicated(&self, mount: &Mount) -> bool {
        match self.volumes.get(&mount.volume) {
            Some(volume) if volume.copy.is_some() => volume.is_replicated,
            Some(volume) if volume.is_replicated => mount.worker_path.is_none(),
            _ => mount.replicated,
        }
    }

    /// Whether another worker could attach `volume`.
    pub fn can_change_writer(&self, volume: &Volume) -> bool {
        volume.is_replicated
            && volume.transfer.is_none()
            && self
                .replica_set(volume)
                .is_none_or(|set| !self.lacks_quorum(set))
    }

    /// Whether a quorum of `set` works, but cannot reach the storage process of `worker`. That
    /// process cannot tell: to it, the loss of all other replicas looks the same.
    pub(super) fn is_cut_off(&self, set: &ReplicaSet, worker: WorkerId) -> bool {
        let Some(node) = self.storage.get(&worker).and_then(|storage| storage.node) else {
            return false;
        };
        let witnesses = self.storage.iter().filter(|&(id, storage)| {
            let silent = &storage.report.unreachable;
            silent.contains(&node)
                && silent.intersection(&set.voters).all(|voter| *voter == node)
                && self.current_replicas(set).contains(id)
        });
        witnesses.count() > set.voters.len() / 2
    }

    /// Whether the worker of `task` is up, but cannot use one of its volumes, while others could.
    pub fn has_lost_storage(&self, task: &Task) -> bool {
        let id = task.worker.filter(|_| task.has_only_replicated_volumes());
        let Some(worker) = id.and_then(|id| self.workers.get(&id)) else {
            return false;
        };
        let storage = self.storage.get(&worker.id);
        let has_failed = storage.is_some_and(|storage| storage.report.error.is_some());
        let is_lost = |volume: &Volume| {
            self.replica_set(volume).is_some_and(|set| {
                has_failed && !self.depends_on(set, worker.id) || self.is_cut_off(set, worker.id)
            }) && self.can_change_writer(volume)
        };
        let mut volumes = task
            .volumes
            .iter()
            .filter_map(|mount| self.volumes.get(&mount.volume));
        !worker.is_gone() && volumes.any(is_lost)
    }

    /// Whether `task` and those that share volumes with it could go on without their worker.
    pub(super) fn can_hand_over(&self, task: &Task) -> bool {
        let is_movable = task.is_live() && task.has_only_replicated_volumes();
        let Some(from) = task.worker.filter(|_| is_movable) else {
            return false;
        };
        let mut others = Vec::from_iter(self.tasks.of_worker(from).filter(|other| other.is_live()));
        let mut targets = Vec::from_iter(self.workers.values().filter(|other| other.id != from));
        let mut open = vec![task];
        while let Some(task) = open.pop() {
            let spec = self
                .services
                .get(&task.service)
                .map(|service| &*service.current.spec);
            let Some(spec) = spec.filter(|spec| spec.mode != Mode::Global) else {
                return false;
            };
            let need = Requirements::new(task.service, spec);
            targets.retain(|worker| need.is_eligible(worker).is_ok());
            for mount in &task.volumes {
                let volume = self.volumes.get(&mount.volume);
                let volume = volume.filter(|volume| self.can_change_writer(volume));
                let set = volume.and_then(|volume| self.replica_set(volume));
                let Some(set) = set.filter(|set| !self.depends_on(set, from)) else {
                    return false;
                };
                let current = self.current_replicas(set);
                targets.retain(|worker| current.contains(&worker.id));
                open.extend(others.extract_if(.., |other| {
                    other
                        .volumes
                        .iter()
                        .any(|theirs| theirs.volume == mount.volume)
                }));
            }
        }
        !targets.is_empty()
    }
}

impl Round<'_> {
    /// Stops a task whose replicated volume has another writer, or needs one. There is no budget:
    /// no replacement can start until all tasks of the volume have ended.
    pub(super) fn check_writer(&mut self, task: &Task) {
        if task.desired != Desired::Run || !task.volumes.iter().any(|mount| mount.replicated) {
            return;
        }
        let view = self.view;
        let Some(worker) = task.worker.and_then(|id| view.workers.get(&id)) else {
            return;
        };
        let mut volumes = task
            .volumes
            .iter()
            .filter_map(|mount| view.volumes.get(&mount.volume));
        let is_fenced = volumes.any(|volume| volume.worker != task.worker);
        let deadline_ms = worker
            .shutdown_ms
            .map(|ms| ms.saturating_add(HANDOVER_MS_MAX));
        // Without a lease, a task that has lost its storage is marked lost instead.
        let must_leave = self.must_drain(task)
            || worker.storage_error.is_some()
            || task.needs_lease && view.has_lost_storage(task)
            || deadline_ms.is_some_and(|ms| !self.is_due(ms));
        if is_fenced || must_leave && view.can_hand_over(task) {
            self.set_desired(task, Desired::Stop);
        } else if must_leave {
            // It may be held back by a task of another service.
            self.check_every_pass();
        }
    }
}

/// The ranks of `workers` for `task`. Empty unless its assignment chooses a writer.
pub(super) fn ranks(
    view: &ClusterView,
    usage: &ClusterUsage,
    task: &Task,
    workers: &[&Worker],
) -> BTreeMap<WorkerId, WriterRank> {
    let mut names = BTreeSet::new();
    for mount in &task.volumes {
        if view.is_replicated(mount) && usage.volume_worker(&mount.volume).is_none() {
            names.insert(&mount.volume);
            names.extend(usage.volume_groups.members(&mount.volume));
        }
    }
    if names.is_empty() {
        return BTreeMap::new();
    }
    let (mut needs, mut cpu_milli, mut memory_bytes) = (Vec::new(), 0_u64, 0_u64);
    for service in view.services.values().filter(|service| !service.removing) {
        let spec = &*service.current.spec;
        if spec.common_volumes().any(|name| names.contains(name)) {
            needs.push(Requirements::new(service.id, spec));
            for waiting in view
                .tasks
                .of_service(service.id)
                .filter(|other| other.is_pending())
            {
                cpu_milli = cpu_milli.saturating_add(waiting.reservations.cpu_milli);
                memory_bytes = memory_bytes.saturating_add(waiting.reservations.memory_bytes);
            }
        }
    }
    let volumes = Vec::from_iter(names.iter().filter_map(|name| view.volumes.get(*name)));
    let sets = volumes.iter().filter_map(|volume| view.replica_set(volume));
    let sets = Vec::from_iter(sets.map(|set| (set.writer, view.current_replicas(set))));
    let ranks = workers.iter().map(|worker| {
        let (id, free) = (worker.id, usage.free(worker));
        let unmet = needs
            .iter()
            .filter(|need| need.matches_constraints(worker).is_err());
        let remote = sets
            .iter()
            .filter(|(writer, current)| *writer != id && !current.contains(&id));
        let rank = WriterRank {
            unmet_constraints: unmet.count(),
            is_too_small: cpu_milli > free.cpu_milli || memory_bytes > free.memory_bytes,
            remote_volumes: remote.count(),
            is_new_writer: usage.failed_recently(task.service, id)
                || volumes.iter().all(|volume| volume.worker != Some(id)),
        };
        (id, rank)
    });
    ranks.collect()
}

/// For each storage process that is down: when its replicas are given up, and the change for that.
pub(super) fn rebuilds(view: &ClusterView, context: &LeaderContext) -> Vec<(u64, Change)> {
    let mut rebuilds = Vec::new();
    for (&worker, storage) in &view.storage {
        if let Some(since_ms) = storage.down_since_ms.filter(|_| !storage.is_given_up) {
            let from_ms = context.measured_from(since_ms);
            let due_ms = from_ms.saturating_add(context.limits.rebuild_delay_ms);
            rebuilds.push((due_ms, Change::GiveUpReplicas { worker, since_ms }));
        }
    }
    rebuilds
}
