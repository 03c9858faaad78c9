//! Decides how much of the log a node keeps, and when the next snapshot is due. Pure; `snapshots`
//! carries the decisions out.
//!
//! A follower that has fetched a snapshot continues with the entry after it. If every new snapshot
//! removed the log before it, a slow transfer in a busy cluster would start again and again. So the
//! log keeps a margin below each snapshot, and everything after a snapshot that is being sent, as
//! long as the transfer makes progress and the log does not exceed its bound. `catch_up` keeps it
//! after the transfer.
//!
//! The state of the control group is *large* if it exceeds that bound. Then the log may become as
//! long as the state, so that snapshots cost fewer bytes than the log. Only one snapshot is kept:
//! two would need twice that log, and a node reads all of it when it starts.

use super::io::DiskReport;
use crate::raft::Log;
use base::knobs::Knobs;
use base::time::Instant;
use base::types::{Index, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Factor by which a log may exceed `Knobs::snapshot_log_bytes` for a large state or a slow
/// follower.
pub(super) const LOG_GROWTH_MAX: u64 = 4;

/// The margin below a snapshot has at most this fraction of `Knobs::snapshot_log_bytes`: one in so
/// many.
const MARGIN_SHARE: u64 = 4;

/// The log of a large state exceeds it by this fraction before a snapshot is due, because the size
/// of that snapshot is only estimated: one in so many.
const ESTIMATE_SHARE: u64 = 8;

/// Changes since the newest snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogGrowth {
    /// Applied entries.
    pub(super) entries: u64,
    /// Bytes of log.
    pub(super) log_bytes: u64,
    /// Size of the newest snapshot, bytes.
    pub(super) snapshot_bytes: u64,
}

/// Whether a state or a log of so many bytes is large.
pub(super) fn is_large(bytes: u64, knobs: &Knobs) -> bool {
    bytes > knobs.snapshot_log_bytes * LOG_GROWTH_MAX
}

/// Whether the next snapshot of a large state is due; none if the state is not large. If disk space
/// is short, the log has the bound of a small state.
pub(super) fn is_large_due(since: LogGrowth, disk: DiskReport, knobs: &Knobs) -> Option<bool> {
    let state_bytes = disk.state_bytes.max(since.snapshot_bytes);
    let log_bytes = disk.log_bytes.max(since.log_bytes);
    let estimate = state_bytes + state_bytes / ESTIMATE_SHARE;
    let is_worth = log_bytes >= estimate * knobs.snapshot_ratio_percent / 100;
    let is_due = since.entries > 0 && is_large(log_bytes, knobs) && (is_worth || disk.is_short);
    is_large(state_bytes, knobs).then_some(is_due)
}

/// Whether the next snapshot is due: by entries or by log bytes, but not while the log is small
/// compared to the snapshot that would be written again. The log has a bound all the same, because
/// other groups may share it.
pub(super) fn is_due(since: LogGrowth, knobs: &Knobs) -> bool {
    let worth = since.snapshot_bytes * knobs.snapshot_ratio_percent / 100;
    let bytes = knobs.snapshot_log_bytes;
    let by_entries = since.entries >= knobs.snapshot_entries && since.log_bytes >= worth;
    let by_bytes = since.log_bytes >= worth.clamp(bytes, bytes * LOG_GROWTH_MAX);
    since.entries > 0 && (by_entries || by_bytes)
}

/// Whether a log of `log_bytes` may keep entries for followers that get a snapshot.
pub(super) fn may_hold_log(log_bytes: u64, snapshot_bytes: u64, knobs: &Knobs) -> bool {
    let log_bytes_max = knobs.snapshot_log_bytes * LOG_GROWTH_MAX;
    // The log of a large state is already longer than the state when a snapshot is due.
    let factor = if is_large(snapshot_bytes, knobs) {
        2
    } else {
        1
    };
    log_bytes <= log_bytes_max.max(snapshot_bytes * factor)
}

/// The last entry that `log` can remove when a snapshot at `index` is durable and those in
/// `active_indexes` are being sent.
pub(super) fn compactable_index(
    log: &Log,
    index: Index,
    active_indexes: &[Index],
    knobs: &Knobs,
) -> Index {
    let mut through = index;
    let mut bytes = 0;
    let bytes_max = knobs.snapshot_log_bytes / MARGIN_SHARE;
    while index.0 - through.0 < knobs.snapshot_margin
        && let Some(payload_bytes) = log.payload_bytes(through)
    {
        bytes += payload_bytes;
        if bytes > bytes_max {
            break;
        }
        through.0 -= 1;
    }
    let oldest = active_indexes.iter().copied().min().unwrap_or(through);
    through.min(oldest)
}

/// What to do with a finished snapshot of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotClass {
    /// The newest snapshot: the log can remove what it covers.
    Newest,
    /// It replaced the file of the newest snapshot and has another checksum, which followers need.
    Rewritten,
    /// A newer snapshot of the leader was installed in the meantime. The log cannot go back to this
    /// one.
    Obsolete,
}

/// Compares a snapshot at entry `own` with the newest one and the `base` of the log.
pub(super) fn classify_snapshot(own: Index, newest: Index, base: Index) -> SnapshotClass {
    match own {
        _ if own < newest.max(base) => SnapshotClass::Obsolete,
        _ if own == newest => SnapshotClass::Rewritten,
        _ => SnapshotClass::Newest,
    }
}

/// Snapshots of the leader that wait until the log on disk contains their mark. Raft panics if the
/// state is ahead of the durable log.
#[derive(Default)]
pub(super) struct PendingInstalls(VecDeque<(u64, Index)>);

impl PendingInstalls {
    /// Adds the snapshot at `index`, whose mark is part of the write with `number`.
    pub(super) fn push(&mut self, number: u64, index: Index) {
        // `next` looks only at the first one.
        assert!(
            self.0
                .back()
                .is_none_or(|last| last.0 < number && last.1 <= index)
        );
        self.0.push_back((number, index));
    }

    /// Returns the next snapshot whose mark is durable, given that every write up to `number` is.
    pub(super) fn next(&mut self, number: u64) -> Option<Index> {
        let next = self.0.pop_front_if(|(at, _)| *at <= number);
        next.map(|(_, index)| index)
    }
}

/// A snapshot that is being sent to a follower.
struct Transfer {
    index: Index,
    /// Time of the last progress.
    moved_at: Instant,
    /// True if the whole file was read.
    is_complete: bool,
}

/// Snapshots that are being sent, by follower.
#[derive(Default)]
pub(super) struct Transfers(BTreeMap<NodeId, Transfer>);

impl Transfers {
    /// Starts a transfer: `to` requests the snapshot at `index`.
    pub(super) fn begin(&mut self, to: NodeId, index: Index, now: Instant) {
        let transfer = Transfer {
            index,
            moved_at: now,
            is_complete: false,
        };
        self.0.insert(to, transfer);
    }

    /// Whether there is a transfer to `to`.
    pub(super) fn contains(&self, to: NodeId) -> bool {
        self.0.contains_key(&to)
    }

    /// Records that a part of the file was read for `to`; `is_complete` for the last one.
    pub(super) fn set_progress(&mut self, to: NodeId, at: Instant, is_complete: bool) {
        if let Some(transfer) = self.0.get_mut(&to) {
            (transfer.moved_at, transfer.is_complete) = (at, is_complete);
        }
    }

    /// Time without progress of the transfer to `to`, for which Raft waits. Starts the timer if
    /// there is no transfer yet.
    pub(super) fn idle_for(&mut self, to: NodeId, offered: Index, now: Instant) -> Duration {
        if !self.0.contains_key(&to) {
            self.begin(to, offered, now);
        }
        self.0
            .get(&to)
            .map_or(Duration::ZERO, |transfer| now.since(transfer.moved_at))
    }

    /// Ends the transfer to `to` if the follower has the log up to the snapshot.
    pub(super) fn matched(&mut self, to: NodeId, matched: Index) {
        if self
            .0
            .get(&to)
            .is_some_and(|transfer| transfer.index <= matched)
        {
            self.0.remove(&to);
        }
    }

    /// Gives up the transfer to `to`. True if the whole file was sent: then the file may be
    /// corrupt.
    pub(super) fn remove(&mut self, to: NodeId) -> bool {
        self.0
            .remove(&to)
            .is_some_and(|transfer| transfer.is_complete)
    }

    /// Removes all transfers: this node does not lead.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Snapshots whose transfer made progress within `timeout`. None if the log exceeds its bound
    /// with `log_bytes`: then the followers must start again. That costs at least as much as the
    /// snapshot has bytes, so the log may grow to this size meanwhile. Otherwise a follower of a
    /// busy group would never catch up.
    pub(super) fn active_indexes(
        &self,
        now: Instant,
        timeout: Duration,
        log_bytes: u64,
        snapshot_bytes: u64,
        knobs: &Knobs,
    ) -> Vec<Index> {
        if !may_hold_log(log_bytes, snapshot_bytes, knobs) {
            return Vec::new();
        }
        let moving = |transfer: &&Transfer| now.since(transfer.moved_at) < timeout;
        self.0
            .values()
            .filter(moving)
            .map(|transfer| transfer.index)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::Term;
    use raft::eraftpb::{ConfState, Entry, HardState};

    const MIB: u64 = 1 << 20;

    fn knobs() -> Knobs {
        Knobs {
            snapshot_entries: 10_000,
            snapshot_margin: 5_000,
            snapshot_log_bytes: 64 * MIB,
            snapshot_ratio_percent: 100,
            ..Knobs::default()
        }
    }

    fn due(entries: u64, log_mib: u64, snapshot_mib: u64) -> bool {
        let since = LogGrowth {
            entries,
            log_bytes: log_mib * MIB,
            snapshot_bytes: snapshot_mib * MIB,
        };
        is_due(since, &knobs())
    }

    #[test]
    fn a_large_state_is_not_written_again_after_few_changes() {
        assert!(due(10_000, 1, 0) && !due(9_999, 1, 0));
        assert!(due(64, 64, 10), "few large entries");
        assert!(!due(1_000_000, 100, 200), "less log than state");
        assert!(due(1_000_000, 200, 200));
        assert!(due(1_000_000, 256, 2_000), "the log has a bound");
        assert!(!due(0, 300, 10), "nothing new");
    }

    fn large_due(log_mib: u64, snapshot_mib: u64, disk: DiskReport) -> Option<bool> {
        let since = LogGrowth {
            entries: 1_000_000,
            log_bytes: log_mib * MIB,
            snapshot_bytes: snapshot_mib * MIB,
        };
        is_large_due(since, disk, &knobs())
    }

    #[test]
    fn the_log_of_a_large_state_becomes_longer_than_its_next_snapshot() {
        let disk = |state_mib, log_mib, is_short| DiskReport {
            state_bytes: state_mib * MIB,
            marked: Index(0),
            log_bytes: log_mib * MIB,
            is_short,
        };
        assert_eq!(large_due(999, 256, disk(256, 0, false)), None);
        assert_eq!(large_due(2_000, 2_000, disk(0, 0, false)), Some(false));
        assert_eq!(large_due(2_250, 2_000, disk(0, 0, false)), Some(true));
        let grown = disk(2_000, 0, false);
        assert_eq!(large_due(1_000, 100, grown), Some(false), "it has grown");
        let sectors = disk(2_000, 2_250, false);
        assert_eq!(large_due(300, 2_000, sectors), Some(true), "short entries");
        assert_eq!(large_due(300, 2_000, disk(2_000, 0, true)), Some(true));
        assert_eq!(large_due(200, 2_000, disk(2_000, 0, true)), Some(false));
    }

    /// A log of entries 1 to `last` with `bytes` each.
    fn log(last: u64, bytes: usize) -> Log {
        let entry = |index| Entry {
            index,
            term: 1,
            data: vec![0; bytes].into(),
            ..Entry::default()
        };
        let entries = (1..=last).map(entry);
        let base = (Index(0), Term(0));
        Log::new(base, entries, HardState::default(), ConfState::default())
    }

    #[test]
    fn a_snapshot_older_than_the_leader_s_is_ignored() {
        let worth = |own, newest, base| classify_snapshot(Index(own), Index(newest), Index(base));
        assert_eq!(
            worth(600, 400, 1_000),
            SnapshotClass::Obsolete,
            "fetched, not installed"
        );
        assert_eq!(worth(600, 1_000, 100), SnapshotClass::Obsolete);
        assert_eq!(worth(600, 600, 100), SnapshotClass::Rewritten);
        assert_eq!(worth(600, 400, 300), SnapshotClass::Newest);
        assert_eq!(
            worth(600, 0, 600),
            SnapshotClass::Newest,
            "the first own snapshot"
        );
    }

    #[test]
    fn a_snapshot_is_only_installed_after_its_mark_is_durable() {
        let mut installs = PendingInstalls::default();
        installs.push(7, Index(70));
        installs.push(9, Index(90));
        assert_eq!(installs.next(6), None);
        assert_eq!(installs.next(8), Some(Index(70)));
        assert_eq!(installs.next(8), None);
        assert_eq!(installs.next(9), Some(Index(90)));
        assert_eq!(installs.next(9), None);
    }

    #[test]
    fn the_margin_is_bounded_by_entries_and_bytes() {
        let through = |log: &Log, at| compactable_index(log, Index(at), &[], &knobs()).0;
        assert_eq!(through(&log(12_000, 10), 11_000), 6_000);
        assert_eq!(
            through(&log(100, 10), 90),
            0,
            "the log is shorter than the margin"
        );
        let large = log(40, 1 << 20);
        assert_eq!(through(&large, 30), 14, "16 MiB");
    }

    #[test]
    fn the_log_after_a_snapshot_is_kept_while_its_transfer_makes_progress() {
        let (knobs, timeout) = (knobs(), Duration::from_secs(10));
        let at = |seconds| Instant(Duration::from_secs(seconds));
        let mut transfers = Transfers::default();
        transfers.begin(NodeId(3), Index(2_000), at(0));
        transfers.idle_for(NodeId(2), Index(2_500), at(0));
        let active_indexes =
            |transfers: &Transfers, now| transfers.active_indexes(at(now), timeout, MIB, 0, &knobs);
        assert_eq!(active_indexes(&transfers, 9), [Index(2_500), Index(2_000)]);
        assert_eq!(active_indexes(&transfers, 10), [], "no progress");
        transfers.set_progress(NodeId(3), at(20), false);
        assert_eq!(
            transfers.idle_for(NodeId(3), Index(9_000), at(25)),
            Duration::from_secs(5)
        );
        let sending = active_indexes(&transfers, 25);
        assert_eq!(
            compactable_index(&log(12_000, 10), Index(11_000), &sending, &knobs),
            Index(2_000)
        );
        let grown = |snapshot_mib: u64| {
            transfers.active_indexes(at(25), timeout, 300 * MIB, snapshot_mib * MIB, &knobs)
        };
        assert_eq!(grown(0), [], "too much log");
        assert_eq!(grown(400), sending, "less than the snapshot");
        assert_eq!(grown(260), sending, "a large snapshot is only just due");
        assert!(!transfers.remove(NodeId(2)), "never requested");
        transfers.idle_for(NodeId(2), Index(2_500), at(0));
        transfers.matched(NodeId(3), Index(1_999));
        assert_eq!(active_indexes(&transfers, 25).len(), 1);
        transfers.matched(NodeId(3), Index(2_000));
        assert_eq!(active_indexes(&transfers, 25), []);
        transfers.begin(NodeId(3), Index(2_000), at(0));
        transfers.set_progress(NodeId(3), at(1), true);
        assert!(
            transfers.remove(NodeId(3)),
            "sent completely, but not confirmed"
        );
    }
}
