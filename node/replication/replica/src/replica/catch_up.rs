//! Keeps the log for followers that are behind, so that they need at most one snapshot.
//!
//! A follower that gets a snapshot also needs everything that is written while it waits for the
//! file, verifies it, installs it and replays the log. If the leader removed those entries, the
//! next copy would begin, and so on. Three kinds of followers hold the log:
//!
//! - One that was offered a snapshot, while it responds and makes progress. The log may have about
//!   twice the size of the snapshot: see [`may_hold_log`].
//! - Any other one that responds, if a snapshot is expensive. For a large state the bound is the
//!   same. In a partition it may be behind by four times `Knobs::snapshot_log_bytes`, and only
//!   until it holds back the log that the partitions share.
//! - A voter of a large partition, also if it does not respond: it may be restarting. It holds the
//!   log while that is cheaper than a copy, and the shared log is within [`SHARED_LOG_FACTOR`].
//!
//! None holds anything while the disk is short of space. Held entries are not kept in memory.

use super::Replica;
use super::retention::{is_large, may_hold_log};
use crate::raft::core::Progress;
use crate::state_machine::StateMachine;
use base::time::Instant;
use base::types::{Index, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time without progress for which the log is kept after a snapshot. A follower may accept
/// no entries while it installs that snapshot, or those of other groups.
const STALL_MAX: Duration = Duration::from_secs(600);

/// Voters of large partitions hold the shared log up to this multiple of a group's
/// `Knobs::snapshot_log_bytes`: 1 GiB by default. A node reads that log into memory when it starts.
const SHARED_LOG_FACTOR: u64 = 256;

/// They also hold it only up to this multiple of the partition. The leader reads all of the shared
/// log to find the entries of one partition; a copy is read or written about so many times.
const COPY_COST_FACTOR: u64 = 4;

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
    /// The last entry of each member that lacks some, and since when it has that one.
    lagging: BTreeMap<NodeId, (Index, Instant)>,
    is_disk_low: bool,
}

impl<M: StateMachine> Replica<M> {
    /// Reports whether the disk has too little space for a long log.
    pub fn set_disk_low(&mut self, is_low: bool) {
        self.catch_ups.is_disk_low = is_low;
    }

    /// Records how far the followers are that were offered a snapshot. `members` is empty unless
    /// this node leads.
    pub(super) fn track_catch_ups(&mut self, members: &BTreeMap<NodeId, Progress>, now: Instant) {
        let (base, last) = (self.core.log().base().0, self.core.log().last().0);
        let lagging = &mut self.catch_ups.lagging;
        lagging.retain(|id, (at, _)| {
            members
                .get(id)
                .is_some_and(|progress| progress.matched == *at)
        });
        for (id, progress) in members
            .iter()
            .filter(|(_, progress)| progress.matched < last)
        {
            lagging.entry(*id).or_insert((progress.matched, now));
        }
        let followers = &mut self.catch_ups.followers;
        followers.retain(|id, catch_up| {
            members.contains_key(id)
                && catch_up.index >= base
                && now.since(catch_up.moved_at) < STALL_MAX
        });
        for (id, progress) in members.iter().filter(|(_, progress)| progress.active) {
            if let Some(index) = progress.snapshot {
                let new = CatchUp {
                    index,
                    seen_at: now,
                    moved_at: now,
                };
                // It may still be installing the snapshot of an earlier offer.
                followers.entry(*id).or_insert(new).moved_at = now;
            }
            let Some(catch_up) = followers.get_mut(id) else {
                continue;
            };
            catch_up.seen_at = now;
            // Having caught up does not end this: the installation may still be running.
            if progress.matched > catch_up.index && !progress.has_caught_up(last) {
                catch_up.moved_at = now;
            }
            catch_up.index = catch_up.index.max(progress.matched);
        }
    }

    /// The entries after which followers that were offered a snapshot need the log.
    pub(super) fn catch_up_indexes(&self, snapshot_bytes: u64, now: Instant) -> Vec<Index> {
        let log = self.core.log();

        if self.catch_ups.is_disk_low || !may_hold_log(log.bytes(), snapshot_bytes, &self.knobs) {
            return Vec::new();
        }
        let holds = |catch_up: &&CatchUp| {
            catch_up.index >= log.base().0
                && now.since(catch_up.seen_at) < self.knobs.snapshot_timeout
                && now.since(catch_up.moved_at) < STALL_MAX
        };
        let followers = self.catch_ups.followers.values();
        followers
            .filter(holds)
            .map(|catch_up| catch_up.index)
            .collect()
    }

    /// The entries after which the voters of a large partition need the log, if the node's log has
    /// `shared_bytes`.
    pub(super) fn voter_indexes(&self, shared_bytes: u64, now: Instant) -> Vec<Index> {
        let (log, copy_bytes) = (self.core.log(), self.saved_bytes);
        let shared_max = self.knobs.snapshot_log_bytes * SHARED_LOG_FACTOR;
        let is_worth = is_large(copy_bytes, &self.knobs)
            && log.bytes() <= copy_bytes
            && shared_bytes <= shared_max.min(copy_bytes.saturating_mul(COPY_COST_FACTOR));
        if self.catch_ups.is_disk_low || !is_worth {
            return Vec::new();
        }
        let (base, voters) = (log.base().0, self.core.configuration().voters);
        let needed = |(id, progress): (NodeId, Progress)| {
            let lag = self.catch_ups.lagging.get(&id);
            let is_stalled = lag.is_some_and(|(at, since)| {
                *at == progress.matched && now.since(*since) >= STALL_MAX
            });
            // A new leader does not know what a silent member has. It may need the whole log.
            let is_unknown = progress.matched == Index(0) && progress.next > base;
            let index = if is_unknown { base } else { progress.matched };
            (voters.contains(&id.0) && !is_stalled && index >= base).then_some(index)
        };
        self.progress(now).into_iter().filter_map(needed).collect()
    }

    /// The last entries of the followers that respond and are not far behind.
    pub(super) fn follower_indexes(&self, snapshot_bytes: u64, now: Instant) -> Vec<Index> {
        let is_expensive = M::SAVES_STATE || is_large(snapshot_bytes, &self.knobs);
        if self.catch_ups.is_disk_low || !is_expensive {
            return Vec::new();
        }
        let log = self.core.log();
        let may_be_far = !M::SAVES_STATE && may_hold_log(log.bytes(), snapshot_bytes, &self.knobs);
        let holds = |progress: &Progress| {
            progress.active
                && progress.matched >= log.base().0
                && (may_be_far || !is_large(log.bytes_after(progress.matched), &self.knobs))
        };
        let members = self.progress(now).into_values();
        members
            .filter(holds)
            .map(|progress| progress.matched)
            .collect()
    }
}
