//! The storage processes of workers: what they report, and what they must do.

use super::workers::MESSAGE_CHARS_MAX;
use crate::Fleet;
use crate::records::Key;
use base::records::EntryContext;
use base::types::{NodeId, TaskId, WorkerId};
use cluster_types::storage::{DesiredState, Group, Peer, ReplicaState, StorageReport};
use scheduler::model::Status;
use scheduler::replicas::StorageNode;
use service::share::Resource;
use service::status::Availability;
use std::collections::BTreeSet;
use worker_protocol::assignment::Attachment;

/// Bounds what a worker can add to the state. A group that replaces all its replicas has six.
const MEMBERS_MAX: usize = 16;

impl Fleet {
    /// What the writer of a replicated copy needs to attach it.
    pub fn attachment(&self, name: &str, copy: TaskId) -> Option<Attachment> {
        let set = self.view.replica_sets.get(&(name.to_owned(), copy))?;
        Some(Attachment {
            group: set.group,
            generation: set.generation,
            size_bytes: set.size_bytes,
        })
    }

    /// None: `worker` has never needed a storage process.
    pub fn desired_storage(&self, worker: WorkerId) -> Option<DesiredState> {
        let (own, mut desired) = (self.view.storage.get(&worker)?, DesiredState::default());
        let Some(node) = own.node else {
            return Some(desired);
        };
        desired.identity = Some((node, own.report.incarnation));
        for (&worker, storage) in &self.view.storage {
            desired.peers.extend(storage.node.map(|node| Peer {
                node,
                worker,
                name: self.view.worker_name(worker),
                address: storage.report.address.clone(),
            }));
        }
        for set in self
            .view
            .replica_sets
            .values()
            .filter(|set| !set.is_restored)
        {
            if set.retired.contains(&node) && set.promotion.is_none() {
                desired.discard.insert(set.group);
            }
            if set.holders.contains(&node) {
                let founders = set.founding.contains(&node).then(|| set.founders.clone());
                let volume = self.view.volumes.get(&set.volume);
                let stack = volume.and_then(|volume| volume.stack.as_deref());
                desired.groups.push(Group {
                    id: set.group,
                    stack: stack.unwrap_or_default().to_owned(),
                    quota_bytes: stack.and_then(|stack| self.quota(stack, Resource::VolumeBytes)),
                    volume: set.volume.clone(),
                    is_partial: set.is_partial,
                    size_bytes: set.size_bytes,
                    founders: founders.unwrap_or_default(),
                    replicas: set.targets.clone(),
                    version: set.version,
                    voters: set.voters.clone(),
                    removed_before: set.removed_before.get(&node).copied(),
                    allowed: set.holders.clone(),
                    writer: self
                        .node_of(set.writer)
                        .filter(|node| set.holders.contains(node)),
                    promotion: set.promotion,
                    diverged_from: None,
                });
            }
        }
        Some(desired)
    }

    /// Moves the replicas of a drained worker to others, as far as there are any.
    pub fn evacuate_replicas(&mut self, worker: WorkerId, at: EntryContext) {
        self.update_storage(worker, |storage| storage.is_leaving = true);
        self.update_replica_sets(at);
    }

    pub(super) fn apply_storage_report(
        &mut self,
        worker: WorkerId,
        report: &StorageReport,
        at: EntryContext,
    ) {
        let old = self.view.storage.get(&worker).cloned().unwrap_or_default();
        if report.number <= old.report.number {
            return;
        }
        let (mut new, node) = (old.clone(), NodeId(report.incarnation.0));
        let owner = self.storage_of(node).map(|(id, _)| id);
        let error = if let Some(error) = &report.error {
            Some(error.chars().take(MESSAGE_CHARS_MAX).collect::<String>())
        } else if let Some(owner) = owner.filter(|id| *id != worker) {
            let owner = self.view.worker_name(owner);
            Some(format!("its storage directory belongs to worker {owner}"))
        } else if node.0 == 0 || !super::register::is_valid_address(&report.address) {
            Some("its storage process has an invalid id or address".to_owned())
        } else {
            None
        };
        if error.is_some() {
            forget_report(&mut new);
            (new.report.number, new.report.error) = (report.number, error);
        } else {
            let mut known =
                BTreeSet::from_iter(self.view.replica_sets.values().map(|set| set.group));
            (new.node, new.report) = (Some(node), report.clone());
            new.report
                .replicas
                .retain(|replica| replica.voters.len() + replica.learners.len() <= MEMBERS_MAX);
            for replica in &new.report.replicas {
                if !known.contains(&replica.group) && self.recover_volume(worker, replica, at) {
                    known.insert(replica.group);
                }
            }
            new.report
                .unreachable
                .retain(|peer| self.storage_of(*peer).is_some());
            new.report.discarded.retain(|group| known.contains(group));
            new.report
                .replicas
                .retain(|replica| known.remove(&replica.group));
            for replica in &mut new.report.replicas {
                replica.volume = String::new();
                if let Some(error) = &mut replica.growth_error {
                    *error = error.chars().take(MESSAGE_CHARS_MAX).collect();
                }
            }
        }
        let is_new_peer = old.node != new.node || old.report.address != new.report.address;
        self.view.storage.insert(worker, new);
        self.mark_dirty(Key::Storage(worker));
        if is_new_peer {
            self.resend_peers(at);
        }
    }

    /// The machine may have rebooted, so its replicas do not count as current until it reports.
    pub(super) fn forget_storage_report(&mut self, worker: WorkerId) {
        self.update_storage(worker, forget_report);
    }

    /// Follows the status of the workers.
    pub(super) fn update_storage_nodes(&mut self, at: EntryContext) {
        for id in Vec::from_iter(self.view.storage.keys().copied()) {
            let Some(worker) = self.view.workers.get(&id) else {
                self.view.storage.remove(&id);
                self.mark_dirty(Key::Storage(id));
                self.resend_peers(at);
                continue;
            };
            let is_down =
                worker.status == Status::Down || self.view.storage_error(worker).is_some();
            let is_drained = worker.availability == Availability::Drain;
            self.update_storage(id, |storage| {
                let mut replicas = storage.report.replicas.iter();
                let is_down =
                    is_down || replicas.any(|replica| replica.state == ReplicaState::DiskFull);
                let since_ms = storage.down_since_ms.unwrap_or(at.time_ms);
                storage.down_since_ms = is_down.then_some(since_ms);
                storage.is_given_up &= is_down;
                storage.is_leaving &= is_drained;
            });
        }
    }

    pub(super) fn node_of(&self, worker: WorkerId) -> Option<NodeId> {
        self.view.storage.get(&worker)?.node
    }

    /// None: its worker was removed, or has another storage directory now.
    pub(super) fn storage_of(&self, node: NodeId) -> Option<(WorkerId, &StorageNode)> {
        let found = self
            .view
            .storage
            .iter()
            .find(|(_, storage)| storage.node == Some(node));
        found.map(|(worker, storage)| (*worker, storage))
    }

    fn resend_peers(&mut self, at: EntryContext) {
        for worker in Vec::from_iter(self.view.storage.keys().copied()) {
            self.assignments_changed(worker, at);
        }
    }

    fn update_storage(&mut self, worker: WorkerId, change: impl FnOnce(&mut StorageNode)) {
        let Some(old) = self.view.storage.get(&worker) else {
            return;
        };
        let mut new = old.clone();
        change(&mut new);
        if new != *old {
            self.view.storage.insert(worker, new);
            self.mark_dirty(Key::Storage(worker));
        }
    }
}

fn forget_report(storage: &mut StorageNode) {
    let report = &mut storage.report;
    (report.number, report.error) = (0, None);
    report.replicas.clear();
    report.discarded.clear();
    report.unreachable.clear();
}
