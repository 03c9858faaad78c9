//! Snapshots of a group: when to take one, which followers get which, and what the log can remove
//! then.
//!
//! A state machine that saves its state itself ([`StateMachine::SAVES_STATE`]) needs no snapshots
//! for a restart. The log is trimmed by what is saved, and a file is written only for a follower
//! that needs one.
//!
//! A snapshot file is durable before the log removes anything, and the log's snapshot mark is
//! durable before the entries are removed. The host fetches the file of an offered snapshot before
//! Raft gets the message, so a snapshot known to Raft always exists on disk.

mod invariants;
pub(super) mod turns;

use super::io::{DiskReport, TakeSnapshotError};
use super::retention::{
    LOG_GROWTH_MAX, LogGrowth, PendingInstalls, SnapshotClass, Transfers, classify_snapshot,
    compactable_index, is_due, is_large, is_large_due,
};
use super::{Effect, Failure, Replica};
use crate::message::SnapshotFile;
use crate::raft::core::Progress;
use crate::state_machine::StateMachine;
use base::journal::Event;
use base::time::Instant;
use base::types::{Index, NodeId, Term};
use raft::Storage as _;
use raft::eraftpb::{Message, Snapshot};
use std::collections::BTreeSet;
use std::time::Duration;
use store::snapshot::Meta;
use turns::needs_snapshot;

/// Pause after a snapshot could not be taken: the disk is full, or there is no memory or file
/// descriptor left.
const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Interval of the check whether followers still need saved entries.
const HELD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Entries after the newest snapshot do not hold back the log if they have at most this fraction of
/// a segment: one in so many. The log moves a quarter of a segment, and needs some bytes for each
/// entry.
const HELD_SHARE: u64 = 8;

/// State of everything that concerns snapshots.
#[derive(Default)]
pub(super) struct Snapshots {
    /// Last entry in the newest snapshot.
    newest: Index,
    /// Size of the newest snapshot, bytes.
    newest_bytes: u64,
    /// Last entry in the previous snapshot. The log on disk goes back to it, because the newest
    /// file may turn out to be corrupted.
    previous: Index,
    /// Bytes of log kept below the newest snapshot.
    kept_bytes: u64,
    /// Commit index at startup. The log's snapshot mark may be up to here: a snapshot at a lower
    /// index frees nothing, and the log would refuse its mark.
    pub(super) commit_at_start: Index,
    /// The log's newest snapshot mark may be up to here. Marks never go back.
    marked: Index,
    /// Last entry that followers do not get from the log, but by a snapshot: it cannot be read from
    /// the disk, or the log must become shorter.
    withheld: Index,
    /// Last entry that the log on disk does not have to keep.
    released: Index,
    /// When to check whether followers still need saved entries; none if they hold none.
    check_held_at: Option<Instant>,
    /// When the newest snapshot was offered to followers.
    published_at: Instant,
    /// The last snapshot that a follower has begun to fetch.
    last_requested: Index,
    /// False while other groups of the node have their turn to write a snapshot.
    has_turn: bool,
    /// No automatic snapshot is taken before this time.
    paused_until: Instant,
    /// True while a snapshot is being taken.
    taking: bool,
    /// The snapshot that is being fetched.
    fetching: Option<Index>,
    /// Fetched snapshots that can be installed.
    fetched: BTreeSet<Index>,
    /// Snapshots that wait until their mark is durable in the log.
    pub(super) installs: PendingInstalls,
    /// Snapshots that are being sent to followers.
    pub(super) transfers: Transfers,
    /// True while the newest file is being verified, because a follower did not get it correctly,
    /// or there is no space for two.
    verifying: bool,
    /// True if the older snapshot must be removed, provided that the newest is intact: there is no
    /// space for the next one, or the log must become shorter.
    must_remove_older: bool,
    /// True if the only snapshot was corrupted, until there is another one.
    must_replace: bool,
    /// True if an older snapshot may have stayed because it was being sent.
    has_held_older: bool,
    /// The last check of the disk; none if the group shares its log.
    disk: Option<DiskReport>,
}

impl Snapshots {
    pub(super) fn new(commit_at_start: Index) -> Self {
        Snapshots {
            commit_at_start,
            marked: commit_at_start,
            has_turn: true,
            ..Snapshots::default()
        }
    }
}

impl<M: StateMachine> Replica<M> {
    /// Whether a snapshot is being sent to `peer`.
    pub fn is_sending_snapshot(&self, peer: NodeId) -> bool {
        self.snapshots.transfers.contains(peer)
    }

    /// Takes a snapshot if one is due.
    pub(super) fn take_snapshot_if_due(&mut self, now: Instant) {
        let is_due =
            (self.is_large_due()).unwrap_or_else(|| is_due(self.log_growth(), &self.knobs));
        let is_due = (is_due || self.snapshots.must_replace)
            && self.applied.0 >= self.snapshots.commit_at_start;
        if is_due && now >= self.snapshots.paused_until {
            self.take_snapshot();
        }
    }

    /// Whether the next snapshot of a large state is due; none if the state is not large.
    fn is_large_due(&self) -> Option<bool> {
        let mut disk = self.snapshots.disk?;
        if disk.marked < self.snapshots.newest {
            disk.log_bytes = 0; // Measured before the newest snapshot.
        }
        is_large_due(self.log_growth(), disk, &self.knobs)
    }

    /// Keeps the log of a large state short: it goes back only to the newest snapshot, once that is
    /// verified.
    pub(super) fn on_disk_checked(&mut self, report: DiskReport, now: Instant) {
        self.snapshots.disk = Some(report);
        self.set_disk_low(report.is_short);
        // A read-only node may apply no more entries.
        if report.is_short && self.is_large_due().is_some() {
            self.take_snapshot_if_due(now);
        }
        let snapshots = &self.snapshots;
        let newest = snapshots.newest;
        if !is_large(snapshots.newest_bytes, &self.knobs) || snapshots.verifying {
            return;
        }
        if newest > snapshots.previous {
            self.remove_older();
        } else if self.releasable(self.compactable(newest, now)) > snapshots.released {
            self.trim_log(newest, now);
        }
    }

    /// Whether the state must become durable. Snapshots of a large state are too rare for that: a
    /// start applies all later entries again, and the log keeps them.
    pub fn must_flush(&self) -> bool {
        let (log, snapshots, knobs) = (self.core.log(), &self.snapshots, &self.knobs);
        let is_behind = |durable| {
            durable < snapshots.newest || log.bytes_after(durable) > knobs.snapshot_log_bytes
        };
        self.is_large_due().is_some() && self.durable.is_some_and(is_behind)
    }

    /// Changes since the newest snapshot.
    fn log_growth(&self) -> LogGrowth {
        let snapshots = &self.snapshots;
        LogGrowth {
            entries: self.applied.0.0.saturating_sub(snapshots.newest.0),
            log_bytes: self.core.log().bytes().saturating_sub(snapshots.kept_bytes),
            snapshot_bytes: snapshots.newest_bytes,
        }
    }

    /// Starts to take a snapshot, unless one is being taken.
    pub(super) fn take_snapshot(&mut self) {
        let may_take = self.core.has_state() && self.snapshots.has_turn;
        if may_take && !std::mem::replace(&mut self.snapshots.taking, true) {
            self.effects.push(Effect::Freeze);
        }
    }

    /// Has a frozen view written to a file.
    pub(super) fn write_snapshot(&mut self, view: M::View, now: Instant) {
        let held = self.active_transfers(now);
        self.effects.push(Effect::WriteSnapshot { view, held });
    }

    /// Snapshots that are being sent.
    fn active_transfers(&self, now: Instant) -> Vec<Index> {
        let (knobs, log_bytes) = (&self.knobs, self.core.log().bytes());
        let snapshot_bytes = self.snapshots.newest_bytes;
        let timeout = knobs.snapshot_timeout;
        let transfers = &self.snapshots.transfers;
        let mut active = transfers.active_indexes(now, timeout, log_bytes, snapshot_bytes, knobs);
        // A snapshot for a follower is not being sent immediately.
        let (newest, at) = (self.snapshots.newest, self.snapshots.published_at);
        if M::SAVES_STATE && newest.0 > 0 && now.since(at) < timeout {
            active.push(newest);
        }
        active
    }

    /// The entries after which followers need the log.
    fn held_indexes(&self, now: Instant) -> Vec<Index> {
        let mut held = self.active_transfers(now);
        held.extend(self.catch_up_indexes(self.snapshots.newest_bytes, now));
        held.extend(self.voter_indexes(self.core.log().bytes(), now));
        held.extend(self.follower_indexes(self.snapshots.newest_bytes, now));
        held
    }

    /// Handles that the log on disk does not return the entry `first`, for example because of a bad
    /// sector. A follower that needs it would wait for ever, so it gets a snapshot.
    pub(super) fn on_entries_unreadable(&mut self, first: Index, now: Instant) {
        let snapshots = &mut self.snapshots;
        if first <= self.core.log().base().0 || now < snapshots.paused_until {
            return; // It was removed in the meantime, or the next read will be handled.
        }
        snapshots.withheld = snapshots.withheld.max(first);
        let newest = snapshots.newest;
        self.record(Event::EntriesUnreadable {
            group: self.group,
            first,
        });
        if newest >= first {
            self.trim_log(newest, now);
        } else {
            self.take_snapshot();
        }
    }

    /// Handles the result of writing a snapshot. If it failed, the log keeps its entries until a
    /// later attempt succeeds.
    pub(super) fn on_snapshot_taken(
        &mut self,
        result: Result<Meta, TakeSnapshotError>,
        now: Instant,
    ) {
        self.snapshots.taking = false;
        match result {
            Ok(meta) => {
                self.record(Event::SnapshotTaken {
                    group: self.group,
                    index: meta.index,
                    bytes: meta.bytes,
                });
                self.release_log(&meta, now);
            }
            Err(reason) => {
                self.snapshots.paused_until = now.plus(SNAPSHOT_RETRY_PAUSE);
                if reason == TakeSnapshotError::NoSpace {
                    self.free_space();
                }
            }
        }
    }

    /// Without space for another snapshot, removes the older one and the log that it needs, if the
    /// newest is intact.
    pub(super) fn free_space(&mut self) {
        if self.snapshots.newest > self.snapshots.previous || self.snapshots.has_held_older {
            self.remove_older();
        }
    }

    /// Removes the older snapshot and the log that it needs, if the newest is intact.
    fn remove_older(&mut self) {
        self.snapshots.must_remove_older = true;
        self.verify_snapshot(self.snapshots.newest);
    }

    /// Handles that entries of this group keep old segments of the node's log alive, which has
    /// `log_bytes`. Without commands, a group would take no snapshot, and the log would grow until
    /// the disk is full.
    pub(super) fn on_log_held(&mut self, log_bytes: u64, now: Instant) {
        if M::SAVES_STATE {
            return self.release_margin(log_bytes, now);
        }
        let Snapshots {
            newest, previous, ..
        } = self.snapshots;
        let applied = self.applied.0;
        let can_take = now >= self.snapshots.paused_until
            && !self.snapshots.taking
            && applied >= self.snapshots.commit_at_start;
        // A large state is not written again for less log.
        if !can_take || log_bytes < self.snapshots.newest_bytes {
            return;
        }
        let later = self.core.log().bytes_after(newest);
        if later >= self.knobs.segment_bytes / HELD_SHARE {
            if applied > newest {
                self.take_snapshot();
            }
        } else if newest > previous {
            self.remove_older();
        } else {
            if self.active_transfers(now).is_empty() {
                self.snapshots.withheld = self.snapshots.withheld.max(newest);
            }
            let through = self.compactable(newest, now);
            if self.releasable(through) > self.snapshots.released {
                self.trim_log(newest, now);
            }
        }
    }

    /// Removes saved entries that were kept for followers. Those that respond keep what they need,
    /// unless the node's log exceeds its bound with `log_bytes` and they have had no snapshot.
    /// Voters of a large state have a higher bound.
    fn release_margin(&mut self, log_bytes: u64, now: Instant) {
        let saved = self.durable.unwrap_or_default();
        let Ok(term) = self.core.log().term(saved.0) else {
            return;
        };
        if self.snapshots.taking || !self.core.has_state() {
            return;
        }
        let mut needed = self.active_transfers(now);
        needed.extend(self.catch_up_indexes(self.snapshots.newest_bytes, now));
        needed.extend(self.voter_indexes(log_bytes, now));
        if self.leads() && log_bytes <= self.knobs.snapshot_log_bytes * LOG_GROWTH_MAX {
            let active = self
                .progress(now)
                .into_values()
                .filter(|progress| progress.active);
            needed.extend(active.map(|progress| progress.matched));
        }
        let through = needed.into_iter().fold(saved, Index::min);
        self.snapshots.withheld = self.snapshots.withheld.max(through);
        if self.releasable(through) > self.snapshots.released {
            self.trim_to_saved(saved, Term(term), now);
        }
    }

    fn remove_snapshots(&mut self, keep: usize, newest: Index, now: Instant) {
        let held = self.active_transfers(now);
        self.snapshots.has_held_older = held.iter().any(|index| *index < newest);
        self.effects
            .push(Effect::RemoveSnapshots { keep, newest, held });
    }

    /// Makes a snapshot of this node available to followers, and compacts the log.
    fn release_log(&mut self, meta: &Meta, now: Instant) {
        let least = self.core.log().base().0.max(self.snapshots.commit_at_start);
        let class = classify_snapshot(meta.index, self.snapshots.newest, least);
        if class == SnapshotClass::Obsolete {
            return;
        }
        self.publish_snapshot(meta);
        self.snapshots.published_at = now;
        if class == SnapshotClass::Newest {
            self.mark_snapshot(meta.index, meta.term);
            self.trim_log(meta.index, now);
        }
    }

    /// Records in the log that its entries up to `index` can be removed.
    fn mark_snapshot(&mut self, index: Index, term: Term) {
        if index >= self.snapshots.marked {
            // A mark that contradicts the log on disk empties it.
            debug_assert_eq!(self.core.log().term(index.0), Ok(term.0));
            self.snapshots.marked = index;
            self.effects.push(Effect::MarkSnapshot(index, term));
        }
    }

    /// Removes entries that the state machine has saved, except a margin and what followers need. A
    /// snapshot that the log does not continue any more is removed, too.
    pub(super) fn trim_saved(&mut self, now: Instant) {
        let saved = self.durable.unwrap_or_default();
        // The log must continue a snapshot that is being taken.
        if saved <= self.snapshots.marked || self.snapshots.taking {
            return;
        }
        if let Ok(term) = self.core.log().term(saved.0) {
            self.trim_to_saved(saved, Term(term), now);
        }
    }

    fn trim_to_saved(&mut self, saved: Index, term: Term, now: Instant) {
        debug_assert!(M::SAVES_STATE && !self.snapshots.taking);
        self.mark_snapshot(saved, term);
        self.trim_log(saved, now);
        let is_held = self.core.log().base().0 < self.below_margin(saved);
        self.snapshots.check_held_at = is_held.then(|| now.plus(HELD_CHECK_INTERVAL));
        let newest = self.snapshots.newest;
        if newest.0 > 0 && newest < self.core.log().base().0 {
            self.withdraw_snapshot(now);
        }
    }

    /// The last entry that the log could remove at `index` if no follower were behind.
    fn below_margin(&self, index: Index) -> Index {
        compactable_index(self.core.log(), index, &[], &self.knobs)
    }

    /// Whether the log has saved entries only because of a follower.
    pub fn must_trim_later(&self) -> bool {
        self.snapshots.check_held_at.is_some()
    }

    /// Removes those entries when no follower needs them any more. There may be no further save.
    fn trim_held(&mut self, now: Instant) {
        if self.snapshots.check_held_at.is_none_or(|at| now < at) {
            return;
        }
        let saved = self.durable.unwrap_or_default();
        let term = self.core.log().term(saved.0).ok();
        let Some(term) = term.filter(|_| self.core.has_state()) else {
            return self.snapshots.check_held_at = None;
        };
        if self.snapshots.taking || self.compactable(saved, now) < self.below_margin(saved) {
            self.snapshots.check_held_at = Some(now.plus(HELD_CHECK_INTERVAL));
        } else {
            self.trim_to_saved(saved, Term(term), now);
        }
    }

    fn withdraw_snapshot(&mut self, now: Instant) {
        let newest = std::mem::take(&mut self.snapshots.newest);
        self.core.log_mut().clear_snapshot();
        self.remove_snapshots(0, newest, now);
    }

    /// Whether there is a file that only followers could need.
    pub(super) fn must_remove_snapshot(&self) -> bool {
        M::SAVES_STATE && self.snapshots.newest.0 > 0
    }

    /// Removes the snapshot of a state machine that saves its state itself, if no follower needs it
    /// any more. Without new entries it would otherwise stay, as large as the state.
    fn remove_unused_snapshot(&mut self, now: Instant) {
        let first = self.core.log().base().0;
        let needs_one = |progress: &Progress| needs_snapshot(progress, first);
        if self.must_remove_snapshot()
            && !self.snapshots.taking
            && (self.active_transfers(now).is_empty() || self.is_delivered(now))
            && !self.progress(now).values().any(needs_one)
        {
            self.withdraw_snapshot(now);
        }
    }

    /// Removes entries that the snapshot at `index` covers, except a margin and what followers
    /// need. On disk, only removes what the previous snapshot covers.
    fn trim_log(&mut self, index: Index, now: Instant) {
        let through = self.compactable(index, now);
        let before = self.core.log().base().0;
        self.core.log_mut().compact(through);
        let log = self.core.log();
        self.snapshots.kept_bytes = log.bytes() - log.bytes_after(index);
        if through > before {
            self.record(Event::Trimmed {
                group: self.group,
                first: Index(through.0 + 1),
            });
        }
        self.snapshots.released = self.releasable(through);
        if cfg!(debug_assertions) {
            self.check_trimmed(index, through);
        }
        self.effects
            .push(Effect::ReleaseLog(self.snapshots.released));
    }

    /// The last entry that followers do not need if they have the snapshot at `index`.
    fn compactable(&self, index: Index, now: Instant) -> Index {
        let held = self.held_indexes(now);
        let through = compactable_index(self.core.log(), index, &held, &self.knobs);
        through.max(self.snapshots.withheld.min(index))
    }

    /// The last entry that can be removed on disk if followers need none up to `through`.
    fn releasable(&self, through: Index) -> Index {
        if M::SAVES_STATE {
            return through.min(self.durable.unwrap_or(through));
        }
        // Keeps the entry of the snapshot itself, which contains its term.
        let spare = match self.knobs.snapshots_kept {
            0 | 1 => through,
            _ => Index(self.snapshots.previous.0.saturating_sub(1)),
        };
        // After a crash the state continues from where it is durable. That entry contains its term.
        let before = |durable: Index| Index(durable.0.saturating_sub(1));
        let durable = self.durable.map_or(through, before);
        through.min(spare).min(durable)
    }

    /// Makes a snapshot available to followers.
    fn publish_snapshot(&mut self, info: &Meta) {
        if info.index > self.snapshots.newest {
            self.snapshots.previous = self.snapshots.newest;
        }
        self.snapshots.newest = info.index;
        self.snapshots.newest_bytes = info.bytes;
        self.snapshots.must_replace = false;
        let mut offered = Snapshot::default();
        let meta = offered.mut_metadata();
        meta.index = info.index.0;
        meta.term = info.term.0;
        meta.set_conf_state(info.conf.clone());
        offered.data = SnapshotFile {
            size: info.bytes,
            checksum: info.checksum,
        }
        .to_data();
        self.core.log_mut().set_snapshot(offered);
    }

    /// At startup, makes the newest file that matches the log available again.
    pub(super) fn on_snapshots_found(&mut self, found: &[Meta], now: Instant) {
        let log = self.core.log();
        // After a power loss a snapshot may be ahead of the state, which still needs the entries
        // that the snapshot covers.
        let applied = self.applied.0;
        let fits = |meta: &&Meta| {
            let in_log = log.term(meta.index.0).is_ok_and(|term| term == meta.term.0);
            meta.index <= applied && in_log
        };
        let newest: Vec<&Meta> = found.iter().filter(fits).take(2).collect();
        for meta in newest.iter().rev() {
            self.publish_snapshot(meta);
        }
        if let Some(meta) = newest.first() {
            // The log stores marks, but not up to where it can be compacted: repeat that.
            self.trim_log(meta.index, now);
        }
    }

    /// Handles the offer of a snapshot by a leader.
    pub(super) fn on_snapshot_offered(&mut self, from: NodeId, message: Message) {
        let index = Index(message.get_snapshot().get_metadata().index);
        // A member that has lost its state also needs what it knows to be committed.
        let is_known = if self.core.has_state() {
            index <= self.core.commit()
        } else {
            index < self.core.commit()
        };
        if is_known || self.snapshots.fetched.contains(&index) {
            return self.core.step(message);
        }
        let Ok(file) = SnapshotFile::from_data(&message.get_snapshot().data) else {
            return;
        };
        if self.snapshots.fetching.is_none() {
            self.snapshots.fetching = Some(index);
            let unused_after = self.forget_unused_files();
            self.effects.push(Effect::FetchSnapshot {
                from,
                file,
                message,
                unused_after,
            });
        } else {
            self.effects.push(Effect::UpdateOffer {
                from,
                file,
                message,
            });
        }
    }

    /// Gives up files that were fetched but not accepted, because the leader changed or the node
    /// crashed: they may have the space that the next one needs. Returns the last entry at which a
    /// file may be needed.
    fn forget_unused_files(&mut self) -> Index {
        // Raft commits a snapshot when it accepts it, before the log has it. After a crash, the
        // newest file of this node can be after the mark and the commit index, but is in the log.
        let accepted = self.snapshots.marked.max(self.core.commit());
        let last = accepted.max(self.core.log().last().0);
        self.snapshots.fetched.retain(|at| *at <= last);
        last
    }

    /// Handles the result of a fetch. If it failed, the leader sends the message again, because it
    /// gets no response.
    pub(super) fn on_snapshot_fetched(&mut self, message: Message, is_here: bool) {
        self.snapshots.fetching = None;
        // The commit index may have changed since the offer was validated.
        if is_here && self.admit(&message) && self.core.validate(&message).is_ok() {
            let index = Index(message.get_snapshot().get_metadata().index);
            self.snapshots.fetched.insert(index);
            self.core.step(message);
        }
    }

    /// Raft has accepted the fetched snapshot at `index`: it replaces the state when the write with
    /// `number` is durable.
    pub(super) fn on_snapshot_accepted(&mut self, number: u64, index: Index) {
        assert!(index >= self.snapshots.marked, "a snapshot mark goes back");
        assert!(self.applied.0 <= index && index <= self.core.commit());
        self.snapshots.marked = self.snapshots.marked.max(index);
        self.proposals
            .fail_through(index, Failure::Covered, &mut self.effects);
        if self.snapshots.fetched.contains(&index) {
            self.snapshots.installs.push(number, index);
        } else {
            self.fail(format!("the snapshot at entry {index} was not fetched"));
        }
    }

    /// Handles that the state machine has lost its state: what was to be installed is void.
    pub(super) fn lose_state(&mut self, pause: Duration, now: Instant) {
        self.wake(now);
        let snapshots = &mut self.snapshots;
        snapshots.installs = PendingInstalls::default();
        snapshots.fetched.clear();
        snapshots.taking = false;
        let ticks = pause.as_millis() / self.profile.timing().tick.as_millis().max(1);
        self.core
            .lose_state(u32::try_from(ticks).unwrap_or(u32::MAX));
    }

    /// Handles an installed snapshot, which is now also the newest one of this node.
    pub(super) fn on_snapshot_installed(&mut self, meta: &Meta, now: Instant) {
        let index = meta.index;
        if !self.snapshots.fetched.remove(&index) {
            return;
        }
        self.snapshots.fetched.retain(|at| *at > index);
        if M::SAVES_STATE {
            return self.remove_snapshots(0, index, now);
        }
        self.publish_snapshot(meta);
        self.trim_log(index, now);
        self.remove_snapshots(self.knobs.snapshots_kept, index, now);
    }

    /// Has the file of the snapshot at `index` verified, after a follower could not get it, or did
    /// not confirm it.
    pub(super) fn verify_snapshot(&mut self, index: Index) {
        let offered = self.core.log().snapshot_for(self.id);
        let meta = offered.map(|snapshot| snapshot.get_metadata());
        let Some(meta) = meta.filter(|meta| meta.index == index.0) else {
            return;
        };
        let term = Term(meta.term);
        if !std::mem::replace(&mut self.snapshots.verifying, true) {
            self.effects.push(Effect::VerifySnapshot(index, term));
        }
    }

    /// Handles the result of a verification. A corrupt snapshot is withdrawn, and a new one
    /// replaces it.
    pub(super) fn on_snapshot_verified(
        &mut self,
        index: Index,
        is_corrupt: Option<bool>,
        now: Instant,
    ) {
        self.snapshots.verifying = false;
        let must_remove_older = std::mem::take(&mut self.snapshots.must_remove_older);
        if index != self.snapshots.newest {
            return;
        }
        match is_corrupt {
            Some(true) => {
                self.core.log_mut().clear_snapshot();
                self.snapshots.must_replace = self.snapshots.previous == index;
                self.snapshots.newest = self.snapshots.previous;
                self.take_snapshot();
            }
            Some(false) if must_remove_older => {
                self.snapshots.previous = index;
                self.remove_snapshots(1, index, now);
                self.trim_log(index, now);
            }
            // Intact, or it cannot be read now.
            Some(false) | None => {}
        }
    }

    /// Gives up transfers without progress, so that Raft sends the snapshot again; takes a snapshot
    /// if a follower needs entries that the log no longer has.
    pub(super) fn check_snapshots(&mut self, now: Instant) {
        let members = self.progress(now);
        self.track_catch_ups(&members, now);
        self.trim_held(now);
        self.remove_unused_snapshot(now);
        if !self.leads() {
            return self.snapshots.transfers.clear();
        }
        let first = self.core.log().base().0;
        for (id, progress) in members {
            let transfers = &mut self.snapshots.transfers;
            if let Some(offered) = progress.snapshot {
                if transfers.idle_for(id, offered, now) >= self.knobs.snapshot_timeout {
                    let was_sent = transfers.remove(id);
                    self.core.snapshot_failed(id);
                    if was_sent {
                        self.verify_snapshot(offered);
                    }
                }
                continue;
            }
            transfers.matched(id, progress.matched);
            let offered = self.core.log().snapshot_for(id);
            let offered = offered
                .is_some_and(|snapshot| snapshot.get_metadata().index >= progress.requested.0);
            let is_behind = progress.next <= first || progress.requested.0 > 0;
            let needs_one = progress.active && is_behind && !offered;
            let has_applied = self.applied.0 >= progress.requested;
            if needs_one && has_applied && now >= self.snapshots.paused_until {
                self.take_snapshot();
            }
        }
    }
}
