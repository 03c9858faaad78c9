//! Groups that write snapshots only for followers take turns: `host::send_queue` decides.

use crate::raft::core::Progress;
use crate::replica::Replica;
use crate::state_machine::StateMachine;
use base::time::Instant;
use base::types::{Index, NodeId};

/// What a group that saves its state itself needs for the snapshot of a follower.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotDemand {
    /// A follower that needs one; none if only the file is left.
    pub follower: Option<NodeId>,
    /// About the size of the file.
    pub bytes: u64,
    pub is_writing: bool,
    pub has_file: bool,
}

/// Whether a member waits for a snapshot, if it cannot get the entries up to `first`.
pub(super) fn needs_snapshot(progress: &Progress, first: Index) -> bool {
    progress.active
        && (progress.snapshot.is_some() || progress.requested.0 > 0 || progress.next <= first)
}

impl<M: StateMachine> Replica<M> {
    /// What this group needs for snapshots, if it writes them only for followers.
    pub fn snapshot_demand(&self, now: Instant) -> Option<SnapshotDemand> {
        let snapshots = &self.snapshots;
        let first = self.core.log().base().0.max(snapshots.withheld);
        let mut members = self.progress(now).into_iter();
        let follower =
            members.find(|(id, progress)| *id != self.id && needs_snapshot(progress, first));
        let demand = SnapshotDemand {
            follower: follower.map(|(id, _)| id),
            bytes: self.saved_bytes,
            is_writing: snapshots.taking,
            has_file: snapshots.newest.0 > 0,
        };
        let wants_one = demand.follower.is_some() && now >= snapshots.paused_until;
        (wants_one || demand.is_writing || demand.has_file).then_some(demand)
    }

    /// Allows or forbids new snapshots.
    pub fn set_snapshot_turn(&mut self, has_turn: bool) {
        self.snapshots.has_turn = has_turn;
    }

    /// Removes the file although followers wait for it. They get a later one.
    pub(in crate::replica) fn give_up_offers(&mut self, now: Instant) {
        for (id, progress) in self.progress(now) {
            if progress.snapshot.is_some() {
                self.core.snapshot_failed(id);
            }
        }
        self.snapshots.transfers.clear();
        self.withdraw_snapshot(now);
    }

    pub(in crate::replica) fn on_snapshot_requested(
        &mut self,
        by: NodeId,
        index: Index,
        now: Instant,
    ) {
        self.snapshots.last_requested = index;
        self.snapshots.transfers.begin(by, index, now);
    }

    /// Whether the newest snapshot was fetched, and no follower needs the saved entries after it.
    pub(super) fn is_delivered(&self, now: Instant) -> bool {
        let saved = self.durable.unwrap_or_default();
        let is_done = |(id, progress): (NodeId, Progress)| {
            !self.is_sending_snapshot(id) && (!progress.active || progress.matched >= saved)
        };
        self.leads()
            && self.snapshots.last_requested == self.snapshots.newest
            && self.progress(now).into_iter().all(is_done)
    }
}
