//! Publishes the status of the node, which health checks, status requests and watches use, and the
//! metrics.

use super::Control;
use base::types::{Index, NodeId, Role, Term};
use host::Host;
use host::limits::stall::SLOW;
use manager_api::MemberStatus;
use rt::Instant;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the members' progress and the metrics are published: both change with every
/// message, and computing them costs more than handling one.
const DETAIL_INTERVAL: Duration = Duration::from_millis(100);

/// What the status contains besides the state of the replica.
#[derive(Default)]
pub(super) struct StatusPublisher {
    /// Elections since the start of this node.
    pub(super) elections: u64,
    pub(super) key_count: u64,
    /// Size of the state on disk, bytes.
    pub(super) store_bytes: u64,
    /// The digest of the state that was last published; none at first. It can change without
    /// the applied index: after a start, the replica learns it from the store.
    state_hash: Option<u64>,
    /// Role, term and leader when progress and metrics were last published; none at first.
    role: Option<(Role, Term, NodeId)>,
    /// Time when they were last published.
    published_at: Instant,
    /// Since when this node has had a leader, but no connection to it.
    unconnected_since: Option<Instant>,
}

impl StatusPublisher {
    /// Publishes the members with the next status, even if their progress is not due.
    pub(super) fn publish_soon(&mut self) {
        self.published_at = Instant::default();
    }
}

impl Control {
    /// Whether this node has heard a leader for some time, and cannot call it. It gets no entries
    /// then, because the leader does not get its responses.
    pub(crate) fn cannot_call_leader(&self, now: Instant) -> bool {
        let since = self.status.unconnected_since;
        since.is_some_and(|since| now.since(since) >= SLOW)
    }

    /// Publishes the status if it has changed. Subscribers are only woken if it has.
    pub(crate) fn publish_status(&mut self, host: &Host) {
        let (role, term, leader) = (self.raft().role(), self.raft().term(), self.raft().leader());
        let log = self.raft().log();
        let (first, last) = (Index(log.base().0.0 + 1), log.last().0);
        let commit = self.raft().commit();
        let now = host.now();
        let applied = self.group.replica.applied().0;
        let state_hash = self.group.replica.state_hash();
        let has_new_hash = self.status.state_hash.replace(state_hash) != Some(state_hash);
        let turned = self.status.role != Some((role, term, leader));
        let is_due = turned || now.since(self.status.published_at) >= DETAIL_INTERVAL;
        let members = is_due.then(|| {
            self.status.role = Some((role, term, leader));
            self.status.published_at = now;
            self.member_statuses(host)
        });
        let detailed = members.is_some();
        if let Some(members) = &members {
            let of_leader = members.iter().find(|member| member.role == Role::Leader);
            let is_unconnected = of_leader.is_some_and(|leader| leader.release.is_none());
            let since = self.status.unconnected_since.unwrap_or(now);
            self.status.unconnected_since = is_unconnected.then_some(since);
        }
        let (cannot_call_leader, is_disk_stalled) = (
            self.cannot_call_leader(now),
            host.is_log_stalled(now) || self.group.applier.stalled_since(now).is_some(),
        );
        let no_snapshot = self.group.files.recent_error(now);
        let no_snapshot = no_snapshot.or_else(|| host.replication_problem(now));
        let partitions_lost = host.groups_log.lost_reason();
        self.shared.status.send_if_modified(|status| {
            let before = (
                status.role,
                status.term,
                status.leader,
                status.applied_index,
            );
            let has_changed = before != (role, term, leader, applied)
                || has_new_hash
                || (status.commit_index, status.last_index, status.first_index)
                    != (commit, last, first)
                || status.revision != self.revision
                || status.is_passive != self.leases.is_paused
                || status.read_only != host.disk.read_only
                || (status.cannot_call_leader, status.is_disk_stalled)
                    != (cannot_call_leader, is_disk_stalled)
                || status.no_snapshot.as_deref() != no_snapshot
                || status.partitions_lost.as_deref() != partitions_lost
                || status.id != host.identity.id
                || !Arc::ptr_eq(&status.namespaces, &self.namespaces.statuses)
                || members
                    .as_ref()
                    .is_some_and(|members| *members != status.members);
            if !has_changed {
                return false;
            }
            status.cluster_id = host.identity.cluster_id;
            status.id = host.identity.id;
            status.incarnation = host.identity.incarnation;
            (status.role, status.term, status.leader) = (role, term, leader);
            (status.commit_index, status.last_index, status.first_index) = (commit, last, first);
            (status.revision, status.compacted_revision) =
                (self.revision, self.retention.history.compacted);
            status.history_from = self.retention.history.from;
            status.namespaces = Arc::clone(&self.namespaces.statuses);
            status.key_count = self.status.key_count;
            status.is_passive = self.leases.is_paused;
            status.store_bytes = self.status.store_bytes;
            status.feature_level = self.level.current;
            status.read_only = host.disk.read_only;
            (status.cannot_call_leader, status.is_disk_stalled) =
                (cannot_call_leader, is_disk_stalled);
            status.no_snapshot = no_snapshot.map(str::to_owned);
            status.partitions_lost = partitions_lost.map(str::to_owned);
            status.elections = self.status.elections;
            status.applied_index = applied;
            if has_new_hash {
                status.state_hash = format!("{state_hash:016x}");
            }
            if let Some(members) = members {
                status.members = members;
            }
            true
        });
        if detailed {
            self.publish_metrics(host);
        }
    }

    /// The members with their replication progress.
    fn member_statuses(&self, host: &Host) -> Vec<MemberStatus> {
        let (conf, progress) = (
            self.raft().configuration(),
            self.group.replica.progress(host.now()),
        );
        let last = self.raft().log().last().0;
        let leader = self.raft().leader();
        let releases = host.shared.transport.releases(host.identity.id);
        let refusals = host.shared.transport.refusals();
        self.members
            .all
            .iter()
            .map(|member| {
                let id = NodeId(member.id);
                let role = match id {
                    _ if id == leader => Role::Leader,
                    _ if conf.learners.contains(&member.id) => Role::Learner,
                    _ => Role::Follower,
                };
                let known = progress.get(&id);
                MemberStatus {
                    member: member.clone(),
                    role,
                    match_index: known.map(|progress| progress.matched),
                    replication_lag: known
                        .map(|progress| last.0.saturating_sub(progress.matched.0)),
                    active: known.map(|progress| progress.active || id == host.identity.id),
                    release: releases.get(&id).cloned(),
                    refusal: refusals.get(&id).cloned(),
                }
            })
            .collect()
    }

    /// Updates the metrics that follow from the status.
    fn publish_metrics(&self, host: &Host) {
        let metrics = &host.shared.metrics;
        self.shared.status.borrow().report(metrics);
        metrics
            .history_bytes
            .set(self.retention.history.bytes as f64);
        // The counts wait in the store while entries are applied.
        if let Ok(state) = self.group.applier.machine().try_lock()
            && let Some(store) = state.store()
        {
            let (hits, misses) = store.take_cache_counts();
            metrics.cache_hits.increment(hits);
            metrics.cache_misses.increment(misses);
        }
        if let (Some(own), Some(others)) = (host.control_log().stats(), host.groups_log.stats()) {
            let segments = own.segments + others.segments;
            metrics.set_wal(own.bytes + others.bytes, segments as u64);
        }
        if let Some(free) = host.disk.free() {
            metrics.set_disk_free(free);
        }
    }
}
