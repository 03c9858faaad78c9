//! Keeps three replicas of each replicated volume.
//!
//! After each command that may matter, every [`ReplicaSet`] is derived again from its volume, the
//! workers and their reports. Managers only name the targets; the group's leader changes members.
//!
//! ```text
//! wanted ─▶ its storage process reports ─▶ target and holder ─▶ the leader reports it as a voter
//! not wanted ─▶ the leader reports it as no member ─▶ retired ─▶ it confirms the deletion
//! ```

use crate::records::Key;
use crate::{Command, Fleet};
use base::feature_level;
use base::records::EntryContext;
use base::types::{GroupId, NodeId, TaskId, WorkerId};
use cluster_types::storage::{REPLICAS, ReplicaReport, ReplicaState};
use scheduler::filter::Requirements;
use scheduler::filter::may_store;
use scheduler::model::{Status, Volume, Worker};
use scheduler::replicas::{QUORUM, Redundancy, ReplicaSet, StorageNode};
use service::status::Availability;
use std::collections::{BTreeMap, BTreeSet};

/// Former replicas of a volume beyond which those on removed or wiped disks are forgotten.
const FORMER_REPLICAS_MAX: usize = 64;
/// Deleted copies beyond which the oldest no longer wait for removed machines.
const DELETED_SETS_MAX: usize = 256;
/// Replicas spread over this label, after those that their services name.
const ZONE_LABEL: &str = "zone";

/// How well a worker suits a replica. Lower is better, and earlier fields decide.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// It has no replica, and cannot get one now.
    is_unable: bool,
    is_leaving: bool,
    is_not_writer: bool,
    unmet_constraints: usize,
    /// For each spread label, the replicas chosen so far that may fail with it.
    shared_domains: Vec<usize>,
    /// It lacks the oldest volume that is mounted together with this one.
    is_apart: bool,
    /// The fields below move no replica.
    is_new: bool,
    is_down: bool,
    is_empty: bool,
    is_short_of_space: bool,
    is_outside_stack: bool,
    replicas: usize,
    worker: WorkerId,
}

impl Fleet {
    /// For a restored state. The old cluster may have moved replicas and writers since the backup.
    pub fn restore_replica_sets(&mut self, at: EntryContext) {
        for worker in Vec::from_iter(self.view.storage.keys().copied()) {
            self.forget_storage_report(worker);
        }
        let kept = self
            .view
            .replica_sets
            .values()
            .filter(|set| !set.is_deleted);
        for mut set in Vec::from_iter(kept.cloned()) {
            let volume = self.view.volumes.get(&set.volume);
            if volume.is_none_or(|volume| volume.copy != Some(set.copy)) {
                // Its transfer may have finished, so its replicas become a recovered volume.
                self.forget_replica_set(set);
                continue;
            }
            (set.is_restored, set.promotion) = (true, None);
            raise_generation(&mut set, at);
            self.store_replica_set(set, at);
        }
    }

    pub(super) fn create_replica_set(&mut self, name: &str, copy: TaskId, at: EntryContext) {
        // A counter would repeat in two clusters that are restored from one backup.
        let hash = access::token_hash(&format!("{name} {copy} {} {}", at.index, at.time_ms));
        let mut group = GroupId(u64::from_str_radix(&hash[..12], 16).unwrap_or(0) + 1);
        while self
            .view
            .replica_sets
            .values()
            .any(|set| set.group == group)
        {
            group.0 += 1;
        }
        let set = ReplicaSet {
            volume: name.to_owned(),
            copy,
            group,
            ..ReplicaSet::default()
        };
        self.store_replica_set(set, at);
    }

    /// Must follow each command that was not refused.
    pub(super) fn reconcile_replicas(&mut self, command: &Command, at: EntryContext) {
        if self.view.replica_sets.is_empty() && self.view.storage.is_empty() {
            return;
        }
        self.move_idle_volumes();
        let is_frequent = matches!(
            command,
            Command::Plan { .. } | Command::WorkerReports { .. }
        );
        let mut changed = self.changes.marked().iter();
        if !is_frequent || changed.any(|key| matches!(key, Key::Volume(_) | Key::Storage(_))) {
            self.update_replica_sets(at);
        }
    }

    pub(super) fn update_replica_sets(&mut self, at: EntryContext) {
        self.update_storage_nodes(at);
        let mut sets = Vec::from_iter(self.view.replica_sets.values().cloned());
        // Newer volumes follow the placement of older ones.
        sets.sort_by_key(|set| set.copy);
        let mut deleted = sets.iter().filter(|set| set.is_deleted).count();
        for mut set in sets {
            if set.is_deleted {
                let holders = std::mem::take(&mut set.holders);
                set.retired.extend(holders);
                // Restored managers may not know all holders. A forgotten one would be recovered.
                let reporting = self
                    .view
                    .storage
                    .values()
                    .filter(|storage| storage.replica(set.group).is_some());
                set.retired
                    .extend(reporting.filter_map(|storage| storage.node));
                // A removed machine may rejoin with its disk, and then deletes its replica. Not so
                // that of a lost volume: nobody has agreed to delete what may be the last copy.
                if deleted > DELETED_SETS_MAX || self.view.redundancy(&set) == Redundancy::Lost {
                    set.retired.retain(|node| self.storage_of(*node).is_some());
                }
                deleted -= 1;
                set.wanted.clear();
                set.voters.clear();
                (set.is_restored, set.promotion) = (false, None);
            } else {
                self.follow_volume(&mut set, at);
                self.follow_reports(&mut set, at);
                if !set.is_restored && !set.is_diverged && set.promotion.is_none() {
                    if at.feature_level >= feature_level::V0_3 {
                        self.follow_constraints(&mut set);
                    }
                    set.wanted = self.choose_replicas(&set);
                    self.update_targets(&mut set);
                    self.retire_replicas(&mut set);
                }
            }
            let group = set.group;
            set.retired.retain(|node| {
                let found = self.storage_of(*node);
                found.is_none_or(|(_, storage)| !storage.report.discarded.contains(&group))
            });
            if set.is_deleted && set.retired.is_empty() {
                self.forget_replica_set(set);
            } else {
                self.store_replica_set(set, at);
            }
        }
    }

    /// Stores `set` if it has changed, and tells the workers that it concerns.
    pub(super) fn store_replica_set(&mut self, set: ReplicaSet, at: EntryContext) {
        let key = (set.volume.clone(), set.copy);
        let old = self
            .view
            .replica_sets
            .get(&key)
            .cloned()
            .unwrap_or_default();
        if old == set {
            return;
        }
        for &worker in &set.wanted {
            if !self.view.storage.contains_key(&worker) && self.view.workers.contains_key(&worker) {
                self.view.storage.insert(worker, StorageNode::default());
                self.mark_dirty(Key::Storage(worker));
            }
        }
        let mut workers = set.wanted.clone();
        for known in [&old, &set] {
            workers.insert(known.writer);
            workers.extend(self.workers_of(&known.holders));
            workers.extend(self.workers_of(&known.retired));
        }
        for worker in workers {
            self.assignments_changed(worker, at);
        }
        if old.voters != set.voters && !set.is_deleted {
            let voters = self.workers_of(&set.voters).into_iter();
            let names = Vec::from_iter(voters.map(|id| self.view.worker_name(id))).join(", ");
            let message = format!("volume {} has replicas on {names}", set.volume);
            self.emit("volume.replicas", set.writer, message, at);
        }
        self.mark_dirty(Key::ReplicaSet(key.0.clone(), key.1));
        self.view.replica_sets.insert(key, set);
    }

    pub(super) fn forget_replica_set(&mut self, set: ReplicaSet) {
        self.mark_dirty(Key::ReplicaSet(set.volume.clone(), set.copy));
        self.view.replica_sets.remove(&(set.volume, set.copy));
    }

    /// Backups read a volume on its worker, so one without tasks must not stay on a dead machine.
    fn move_idle_volumes(&mut self) {
        let (view, mut moved) = (&self.view, Vec::new());
        for set in view.replica_sets.values() {
            if view
                .workers
                .get(&set.writer)
                .is_none_or(|writer| !view.is_storage_up(writer))
                && let Some(volume) = view.volumes.get(&set.volume)
                && (volume.copy, volume.worker) == (Some(set.copy), Some(set.writer))
                && view.can_change_writer(volume)
                && self.volume_holders(&set.volume).next().is_none()
                && let Some(worker) = view.current_replicas(set).first().copied()
            {
                moved.push(Volume {
                    worker: Some(worker),
                    ..volume.clone()
                });
            }
        }
        for volume in moved {
            self.store_volume(volume);
        }
    }

    /// Takes the writer and the size from the volume, or from the transfer that makes this copy.
    fn follow_volume(&mut self, set: &mut ReplicaSet, at: EntryContext) {
        let requested = self.requested_size(&set.volume);
        self.grow_volume(&set.volume, requested, at);
        let Some(volume) = self.view.volumes.get(&set.volume) else {
            return;
        };
        let (writer, size_bytes) = match volume.transfer {
            Some(transfer) if transfer.copy == set.copy => (transfer.to, transfer.size_bytes),
            _ => (volume.worker.unwrap_or(set.writer), volume.size_bytes),
        };
        set.size_bytes = size_bytes;
        set.is_partial = volume.copy != Some(set.copy) || volume.is_incomplete;
        if writer != set.writer {
            if set.generation > 0 {
                let [from, to] = [set.writer, writer].map(|id| self.view.worker_name(id));
                let message = format!("volume {} moves from {from} to {to}", set.volume);
                self.emit("volume.failover", writer, message, at);
            }
            set.writer = writer;
            raise_generation(set, at);
        }
    }

    fn follow_reports(&self, set: &mut ReplicaSet, at: EntryContext) {
        for (node, report) in self.replica_reports(set) {
            set.founding.remove(&node);
            if report.promotion == set.promotion {
                set.promotion = None;
            }
            // The managers of a former cluster have given these orders.
            if report.version > set.version {
                set.version = report.version.saturating_add(1);
            }
            if report.generation > set.generation {
                set.generation = report.generation;
                raise_generation(set, at);
            }
        }
        let Some(leader) = self.leader_report(set) else {
            // The backup may be from just before the group was founded.
            let mut wanted = set.wanted.iter().map(|id| self.view.storage.get(id));
            let is_known = wanted.all(|node| node.is_some_and(|node| node.report.number > 0));
            let may_found = !set.founders.is_empty() || self.replica_reports(set).is_empty();
            if set.reported_at.is_none() && is_known && may_found {
                set.is_restored = false;
            }
            return;
        };
        if leader.voters != set.voters || set.reported_at.is_none_or(|(term, _)| term < leader.term)
        {
            set.voters.clone_from(&leader.voters);
            set.reported_at = Some((leader.term, leader.applied));
        }
        if set.is_restored {
            // A founder may have deleted its replica since, and must not begin again.
            set.founding.clear();
            for node in &set.holders {
                if !leader.voters.contains(node) && !leader.learners.contains(node) {
                    set.removed_before
                        .insert(*node, (leader.applied, leader.term));
                }
            }
            set.holders.extend(leader.voters.union(&leader.learners));
            set.retired = &set.retired - &set.holders;
            set.wanted = self.workers_of(&leader.voters);
            set.targets.clone_from(&leader.voters);
            (set.is_restored, set.version) = (false, set.version.saturating_add(1));
        }
    }

    /// After a restore, any worker may have a replica.
    fn replica_reports(&self, set: &ReplicaSet) -> Vec<(NodeId, &ReplicaReport)> {
        let all = self.view.storage.values();
        all.filter(|storage| set.is_restored || storage.is_in(&set.holders))
            .filter_map(|storage| storage.node.zip(storage.replica(set.group)))
            .collect()
    }

    /// The newest report of a leader, unless the voters come from a later one.
    fn leader_report(&self, set: &ReplicaSet) -> Option<&ReplicaReport> {
        let reports = self
            .replica_reports(set)
            .into_iter()
            .map(|(_, report)| report);
        reports
            .filter(|report| report.is_leader && !report.voters.is_empty())
            .filter(|report| Some((report.term, report.applied)) >= set.reported_at)
            .max_by_key(|report| (report.term, report.applied))
            .filter(|_| set.promotion.is_none())
    }

    /// Data outlives its services, and so must their constraints.
    fn follow_constraints(&self, set: &mut ReplicaSet) {
        if let Some(constraints) = self.constraints_of_volume(&set.volume) {
            set.constraints = constraints;
        } else if set.voters.is_empty() {
            let volume = self.view.volumes.get(&set.volume);
            let current = volume.and_then(|volume| self.view.replica_set(volume));
            let inherited = current.into_iter().flat_map(|current| &current.constraints);
            set.constraints.extend(inherited.cloned());
        }
    }

    /// Those of all services that mount the volume. None if there is no such service.
    pub(super) fn constraints_of_volume(&self, name: &str) -> Option<BTreeSet<String>> {
        let mut users = self.volume_users(name).peekable();
        users.peek()?;
        let all = users.flat_map(|(service, _)| &service.current.spec.placement.constraints);
        Some(all.cloned().collect())
    }

    fn choose_replicas(&self, set: &ReplicaSet) -> BTreeSet<WorkerId> {
        let (view, joined) = (&self.view, self.joined_volumes(&set.volume));
        let (mut needs, mut labels) = (Vec::new(), Vec::new());
        for (service, _) in joined.iter().flat_map(|name| self.volume_users(name)) {
            needs.push(Requirements::new(service.id, &service.current.spec));
            for label in &service.current.spec.placement.spread {
                if !labels.contains(&label.as_str()) {
                    labels.push(label.as_str());
                }
            }
        }
        labels.push(ZONE_LABEL);
        let reports = self.replica_reports(set);
        let needed_bytes = reports
            .iter()
            .map(|(_, report)| report.allocated_bytes)
            .max()
            .unwrap_or(0);
        let together = joined
            .iter()
            .filter_map(|name| view.replica_set(view.volumes.get(name)?));
        let oldest = together.min_by_key(|other| other.copy).unwrap_or(set);
        let oldest = if oldest.group == set.group {
            set
        } else {
            oldest
        };
        let (mut counts, mut of_stack) = (BTreeMap::<WorkerId, usize>::new(), BTreeSet::new());
        let stack = self.stack_of_volume(&set.volume);
        for other in view.replica_sets.values().filter(|other| !other.is_deleted) {
            for &worker in &other.wanted {
                *counts.entry(worker).or_default() += 1;
            }
            if stack.is_some() && self.stack_of_volume(&other.volume) == stack {
                of_stack.extend(other.wanted.iter().copied());
            }
        }
        let (unused, mut ranks) = (StorageNode::default(), Vec::new());
        for worker in view.workers.values() {
            let (id, storage) = (worker.id, view.storage.get(&worker.id).unwrap_or(&unused));
            let (is_voter, is_new) = (storage.is_in(&set.voters), !set.wanted.contains(&id));
            let state = storage.replica(set.group).map(|replica| replica.state);
            // The confirmation of its last deletion would also count for the next one.
            if storage.is_in(&set.retired)
                || is_new && storage.report.discarded.contains(&set.group)
                || state == Some(ReplicaState::Failed) && !view.depends_on(set, id)
                || !is_voter && (worker.storage_error.is_some() || storage.is_leaving)
                || !is_voter && id != set.writer && !may_store(worker, &set.constraints)
            {
                continue;
            }
            let is_down = !view.is_storage_up(worker);
            let is_unable = if is_new {
                is_down || worker.cannot_save || worker.availability == Availability::Drain
            } else {
                // A short outage does not restart a rebuild.
                worker.status == Status::Down || view.storage_error(worker).is_some()
            };
            let unmet = needs
                .iter()
                .filter(|need| need.matches_constraints(worker).is_err());
            let (disk_bytes, free_bytes) =
                (storage.report.disk_bytes, storage.report.disk_free_bytes);
            let added_bytes = if state.is_none() { needed_bytes } else { 0 };
            let rank = Rank {
                is_unable: is_unable && !is_voter,
                // A writer with a full disk goes on, which only a member can.
                is_leaving: storage.is_leaving
                    || storage.is_given_up && (is_down || id != set.writer),
                is_not_writer: id != set.writer,
                unmet_constraints: unmet.count(),
                shared_domains: vec![0; labels.len()],
                is_apart: !oldest.wanted.contains(&id),
                is_new,
                is_down,
                is_empty: !is_voter,
                is_short_of_space: free_bytes.saturating_sub(added_bytes) < disk_bytes / 10,
                is_outside_stack: !of_stack.contains(&id),
                replicas: counts.get(&id).copied().unwrap_or(0),
                worker: id,
            };
            ranks.push((rank, worker));
        }
        choose_spread(ranks, &labels)
    }

    /// Waits for storage processes that are starting. Otherwise a group would begin with two
    /// voters, or lose one before its successor is added.
    fn update_targets(&self, set: &mut ReplicaSet) {
        let workers = set.wanted.iter().filter_map(|id| self.view.workers.get(id));
        let up = Vec::from_iter(workers.filter(|worker| self.view.is_storage_up(worker)));
        let is_starting = up.iter().any(|worker| self.node_of(worker.id).is_none());
        let targets = BTreeSet::from_iter(set.wanted.iter().filter_map(|id| self.node_of(*id)));
        if is_starting || up.len() < self.storage_needed(set) || targets == set.targets {
            return;
        }
        if set.voters.is_empty() {
            set.founders.clone_from(&targets);
            set.founding.clone_from(&targets);
            set.voters.clone_from(&targets);
        }
        set.holders.extend(&targets);
        (set.targets, set.version) = (targets, set.version.saturating_add(1));
    }

    /// The storage processes that must be up to found or change a group. After a total loss, an
    /// image is restored on the only machine, and gets its other replicas when machines join.
    fn storage_needed(&self, set: &ReplicaSet) -> usize {
        let transfer = self
            .view
            .volumes
            .get(&set.volume)
            .and_then(|volume| volume.transfer);
        let is_new_image = set.voters.is_empty()
            && transfer.is_some_and(|new| new.copy == set.copy && new.image_bytes.is_some());
        let workers = self.view.workers.values();
        let capable = workers.filter(|worker| worker.storage_error.is_none());
        if is_new_image && capable.count() == 1 {
            1
        } else {
            QUORUM
        }
    }

    /// Retires the holders that are no members, once no voter could add them again.
    fn retire_replicas(&self, set: &mut ReplicaSet) {
        let Some(leader) = self.leader_report(set) else {
            return;
        };
        let mut reports = self.replica_reports(set);
        reports.retain(|(node, report)| set.voters.contains(node) && report.version == set.version);
        if reports.len() < set.voters.len() {
            return;
        }
        for node in &set.holders - &set.targets {
            if !leader.voters.contains(&node) && !leader.learners.contains(&node) {
                set.holders.remove(&node);
                set.founding.remove(&node);
                set.retired.insert(node);
                set.removed_before
                    .insert(node, (leader.applied, leader.term));
            }
        }
        if set.removed_before.len() > FORMER_REPLICAS_MAX {
            set.removed_before
                .retain(|node, _| self.storage_of(*node).is_some());
            set.retired.retain(|node| self.storage_of(*node).is_some());
        }
    }

    fn workers_of(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<WorkerId> {
        let known = nodes.iter().filter_map(|node| self.storage_of(*node));
        known.map(|(worker, _)| worker).collect()
    }
}

/// Takes the best worker, counts it against those in its failure domains, and repeats.
fn choose_spread(mut ranks: Vec<(Rank, &Worker)>, labels: &[&str]) -> BTreeSet<WorkerId> {
    let mut chosen = BTreeSet::new();
    while chosen.len() < REPLICAS
        && let Some(at) = (0..ranks.len()).min_by_key(|at| &ranks[*at].0)
    {
        let (_, best) = ranks.swap_remove(at);
        chosen.insert(best.id);
        for (rank, worker) in &mut ranks {
            // Neither a missing label nor a disk that would fill up is a reason to move a replica.
            let lacks_space = rank.is_new && rank.is_short_of_space;
            for (count, label) in rank.shared_domains.iter_mut().zip(labels) {
                let values = worker.labels.get(*label).zip(best.labels.get(*label));
                if !lacks_space && values.is_some_and(|(own, other)| own != other) {
                    break;
                }
                *count += 1;
            }
        }
    }
    chosen
}

/// Follows the clock, so that a restored cluster passes the generations that its backup lacks.
pub(super) fn raise_generation(set: &mut ReplicaSet, at: EntryContext) {
    set.generation = set.generation.saturating_add(1).max(at.time_ms);
}
