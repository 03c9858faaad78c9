//! Keeps the log for followers that are behind, so that they need at most one snapshot.
//!
//! A follower that gets a snapshot also needs everything that is written while it waits for the
//! file, verifies it, installs it and replays the log. If the leader removed those entries, the
//! next copy would begin, and so on. Two kinds of followers hold the log:
//!
//! - One that was offered a snapshot, while it responds and makes progress. The log may have about
//!   twice the size of the snapshot: see [`may_hold_log`].
//! - Any other one that responds, if a snapshot is expensive. For a large state the bound is the
//!   same. In a partition it may be behind by four times `Knobs::snapshot_log_bytes`, and only
//!   until it holds back the log that the partitions share.
//!
//! Neither holds anything while the disk is short of space. Held entries are not kept in memory.

use super::Replica;
use super::retention::{is_large, may_hold_log};
use crate::raft::core::Progress;
use crate::state_machine::StateMachine;
use base::types::{Index, NodeId};
use rt::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time without progress for which the log is kept after a snapshot. A follower may accept
/// no entries while it installs that snapshot, or those of other groups.
const STALL_MAX: Duration = Duration::from_secs(600);

/// A follower that was offered a snapshot.
struct CatchUp {
    /// It needs the entries after this one.
    index: Index,
    /// When it last responded.
    seen_at: Instant,
    /// When it was last offered a snapshot, or made progress while it was behind.
    moved_at: Instant,
}

#[derive(Default)]
pub(super) struct CatchUps {
    followers: BTreeMap<NodeId, CatchUp>,
    is_disk_short: bool,
}

impl<M: StateMachine> Replica<M> {
    /// Reports whether the disk has too little space for a long log.
    pub fn set_disk_short(&mut self, is_short: bool) {
        self.catch_ups.is_disk_short = is_short;
    }

    /// Records how far the followers are that were offered a snapshot. `members` is empty unless
    /// this node leads.
    pub(super) fn track_catch_ups(&mut self, members: &BTreeMap<NodeId, Progress>, now: Instant) {
        let (base, last) = (self.core.log().base().0, self.core.log().last().0);
        let followers = &mut self.catch_ups.followers;
        followers.retain(|id, one| {
            members.contains_key(id) && one.index >= base && now.since(one.moved_at) < STALL_MAX
        });
        for (id, progress) in members.iter().filter(|(_, one)| one.active) {
            if let Some(index) = progress.snapshot {
                let new = CatchUp {
                    index,
                    seen_at: now,
                    moved_at: now,
                };
                // It may still be installing the snapshot of an earlier offer.
                followers.entry(*id).or_insert(new).moved_at = now;
            }
            let Some(one) = followers.get_mut(id) else {
                continue;
            };
            one.seen_at = now;
            // Having caught up does not end this: the installation may still be running.
            if progress.matched > one.index && !progress.has_caught_up(last) {
                one.moved_at = now;
            }
            one.index = one.index.max(progress.matched);
        }
    }

    /// The entries after which followers that were offered a snapshot need the log.
    pub(super) fn catch_up_indexes(&self, snapshot_bytes: u64, now: Instant) -> Vec<Index> {
        let log = self.core.log();
        let bytes = (log.bytes(), snapshot_bytes);
        if self.catch_ups.is_disk_short || !may_hold_log(bytes, &self.knobs) {
            return Vec::new();
        }
        let holds = |one: &&CatchUp| {
            one.index >= log.base().0
                && now.since(one.seen_at) < self.knobs.snapshot_timeout
                && now.since(one.moved_at) < STALL_MAX
        };
        let followers = self.catch_ups.followers.values();
        followers.filter(holds).map(|one| one.index).collect()
    }

    /// The last entries of the followers that respond and are not far behind.
    pub(super) fn follower_indexes(&self, snapshot_bytes: u64, now: Instant) -> Vec<Index> {
        let is_expensive = M::SAVES_STATE || is_large(snapshot_bytes, &self.knobs);
        if self.catch_ups.is_disk_short || !is_expensive {
            return Vec::new();
        }
        let log = self.core.log();
        let may_be_far =
            !M::SAVES_STATE && may_hold_log((log.bytes(), snapshot_bytes), &self.knobs);
        let holds = |one: &Progress| {
            one.active
                && one.matched >= log.base().0
                && (may_be_far || !is_large(log.bytes_after(one.matched), &self.knobs))
        };
        let members = self.progress(now).into_values();
        members.filter(holds).map(|one| one.matched).collect()
    }
}
