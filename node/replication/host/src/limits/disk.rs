//! The state of the node's disk: free space, read-only mode, and syncs that take too long.
//!
//! A node keeps space for a snapshot and for one more copy of its state. It needs this copy for the
//! next snapshot, without which the log cannot shrink, and for a merge of the store, without which
//! deleted records keep their space. Old snapshots count as such space, because they can be
//! removed. Before there is less, the node becomes read-only. Then deleting keys always helps: the
//! node frees their space as soon as no more are deleted.
//!
//! [`base::disk_space`] has the thresholds of all users of a disk.
//!
//! If a log has a volume of its own, each limit applies to the volume that is written.

#[cfg(test)]
mod space_tests;

use crate::datadir::{Dirs, Volumes};
use crate::{Host, TaskResult};
use base::disk_space::{MANAGER_RESERVE_FILE, Reserves};
use base::knobs::{Knobs, Profile};
use base::types::{CONTROL_GROUP, GroupId};
use replica::DiskReport;
use rt::{Event, Instant};
use std::time::Duration;
use store::snapshot::{self, SnapshotSpace};
use store::{DiskSpace, Reclaimed, SpaceReclaimer};

/// Pause between two warnings about a slow disk.
const SLOW_PAUSE: Duration = Duration::from_secs(60);

/// Shortest pause between two attempts to free space, if the first one could not free all of it.
const RECLAIM_PAUSE: Duration = Duration::from_secs(5);
/// While space is freed, reading and writing all records takes at most this share of the time: one
/// in so many. Clients wait for the space.
const RECLAIM_SHARE: u32 = 2;
/// Checks of the disk for which a node waits until no more records are deleted, before it frees
/// their space.
const RECLAIM_CHECKS_MAX: u32 = 10;

/// The log of a large state may be long while the spare space has this multiple of
/// `Knobs::disk_low_bytes`. Writes go on during the snapshot that shortens it.
const LONG_LOG_FACTOR: u64 = 4;

/// Use of a disk, bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskUse {
    /// Free space for the store and its snapshots.
    free: u64,
    /// Free space for the log of the control group, and for the other groups, if it may differ.
    log_free: Option<u64>,
    groups_free: Option<u64>,
    /// Files that will soon be removed, such as unfinished results of merges.
    temporary: u64,
    snapshots: SnapshotSpace,
    /// The state in the store. The next snapshot needs about as much, and so does a merge of all
    /// tables, which frees the space of deleted records.
    state: u64,
    size: u64,
}

impl DiskUse {
    /// A disk without any state.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_free(free: u64) -> Self {
        DiskUse {
            free,
            ..DiskUse::default()
        }
    }

    /// The use of the disk. None if it cannot be read. Blocks on the disk.
    fn read(
        dirs: &Dirs,
        volumes: &Volumes,
        reclaimer: &SpaceReclaimer,
        groups: Option<DiskSpace>,
    ) -> Option<Self> {
        // The free space is read last: a file that is removed in the meantime counts twice, not
        // never.
        let store = reclaimer.space().ok()?;
        let snapshots = snapshot::space(&dirs.snapshots).ok()?;
        let (free, size) = volumes.free_space(groups).ok()?;
        Some(DiskUse {
            free: free.state,
            log_free: free.log,
            groups_free: free.groups,
            temporary: store.temporary,
            snapshots,
            state: store.state,
            size,
        })
    }

    /// Space for more data: what is free, and would still be free with a snapshot of the whole
    /// state and another copy of it.
    fn spare(self) -> u64 {
        let spare = (self.free + self.temporary).saturating_sub(self.reserved());
        spare.min(self.log_free.unwrap_or(u64::MAX))
    }

    /// Space that must become free, so that there is `enough` besides the reserved space.
    fn missing(self, enough: u64) -> u64 {
        let for_log = self.log_free.map_or(0, |free| enough.saturating_sub(free));
        for_log.max((self.reserved() + enough).saturating_sub(self.free))
    }

    /// Free space that the next snapshot needs, and a copy of the state. An older snapshot can be
    /// removed for them.
    fn reserved(self) -> u64 {
        let next_snapshot = self.state.saturating_sub(self.snapshots.newest);
        (self.state + next_snapshot).saturating_sub(self.snapshots.removable)
    }
}

/// Tells the worker and the storage process of this machine how much more than usual they must
/// leave free. It is rounded down, so that the file rarely changes, and a small state needs none.
#[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
fn publish_reserve(dirs: &Dirs, state_bytes: u64, low_bytes: u64) {
    let step = (low_bytes / 8).max(1);
    let custom = low_bytes.saturating_sub(Knobs::default().disk_low_bytes);
    let bytes = (state_bytes - state_bytes % step).saturating_add(custom);

    let file = dirs.root.join(MANAGER_RESERVE_FILE);
    let known = std::fs::read_to_string(&file).unwrap_or_else(|_| "0".to_owned());
    if known != bytes.to_string() {
        let temporary = file.with_extension("tmp");
        // The next check tries again.
        let written = std::fs::write(&temporary, bytes.to_string());
        written.and_then(|()| std::fs::rename(temporary, file)).ok();
    }
}

pub struct DiskState {
    /// True while writes are refused because the disk is nearly full.
    pub read_only: bool,
    volumes: Volumes,
    /// Free space of the control group at the last check, bytes.
    free: Option<u64>,
    /// The same for the other groups, if there are several volumes.
    groups_free: Option<u64>,
    /// The size of the disk, and its free space beyond room for a copy of the state, bytes.
    pub size_and_spare: Option<(u64, u64)>,
    /// Space that must become free before a read-only node accepts writes, bytes.
    pub missing: u64,
    /// True while a check is running.
    is_checking: bool,
    /// The same for a volume that only the other groups use, and the last result.
    is_checking_groups: bool,
    groups_space: Option<DiskSpace>,
    next_check: Instant,
    /// Time of the last warning about a slow disk.
    slow_warned_at: Option<Instant>,
    /// Watches the space of the store.
    reclaimer: SpaceReclaimer,
    /// Deletions at the last check whose space was not freed yet, and for how many checks there
    /// were some.
    deletions: (u64, u32),
    /// True while the space of deletions is being freed.
    is_reclaiming: bool,
    next_reclaim: Instant,
    /// True if the last attempt has failed.
    reclaim_failed: bool,
    /// No old snapshot is removed for its space before this.
    next_removal: Instant,
    /// Since when the reads of the applier lack memory or file descriptors.
    reads_failing_since: Option<Instant>,
}

impl DiskState {
    pub fn new(now: Instant, reclaimer: SpaceReclaimer, volumes: Volumes) -> Self {
        DiskState {
            read_only: false,
            volumes,
            free: None,
            groups_free: None,
            size_and_spare: None,
            missing: 0,
            is_checking: false,
            is_checking_groups: false,
            groups_space: None,
            next_check: now,
            slow_warned_at: None,
            reclaimer,
            deletions: (0, 0),
            is_reclaiming: false,
            next_reclaim: now,
            reclaim_failed: false,
            next_removal: now,
            reads_failing_since: None,
        }
    }

    /// Records whether the last batch of the applier could not read the store.
    pub fn set_reads_failing(&mut self, is_failing: bool, now: Instant) {
        self.reads_failing_since = is_failing.then(|| self.reads_failing_since.unwrap_or(now));
    }

    /// Free space of the fullest volume at the last check, bytes.
    pub fn free(&self) -> Option<u64> {
        self.free.min(self.groups_free())
    }

    /// Free space for groups besides the control group at the last check, bytes.
    pub(crate) fn groups_free(&self) -> Option<u64> {
        self.groups_free.or(self.free)
    }

    /// Free space for `group`, bytes.
    fn free_for(&self, group: GroupId) -> Option<u64> {
        match group {
            CONTROL_GROUP => self.free,
            _ => self.groups_free(),
        }
    }

    /// Whether to free the space of deletions now: at best when no more follow.
    fn is_reclaim_due(&mut self, now: Instant) -> bool {
        let pending = self.reclaimer.pending();
        let (before, checks) = self.deletions;
        self.deletions = (pending, if pending == 0 { 0 } else { checks + 1 });
        let is_quiet = pending == before || checks >= RECLAIM_CHECKS_MAX;
        pending > 0 && is_quiet && !self.is_reclaiming && now >= self.next_reclaim
    }
}

/// Whether syncs of this duration are too slow for elections: a candidate writes its term, and then
/// a voter its vote, before the first election timeout ends.
fn is_slow(took: Duration, profile: Profile) -> bool {
    let timing = profile.timing();
    let timeout = timing.tick * u32::try_from(timing.election_ticks_min).unwrap_or(u32::MAX);
    took * 2 >= timeout
}

impl Host {
    /// Starts a check of the free disk space if it is time, unless one is running.
    pub fn check_disk(&mut self, now: Instant) {
        if now < self.disk.next_check {
            return;
        }
        self.disk.next_check = now.plus(self.shared.knobs.disk_check);
        self.check_groups_disk();
        if self.writer.is_none() || std::mem::replace(&mut self.disk.is_checking, true) {
            return;
        }
        let dirs = Dirs::new(&self.shared.config.data_dir);
        let (volumes, reclaimer) = (self.disk.volumes.clone(), self.disk.reclaimer.clone());
        let groups = self.disk.groups_space;
        let low_bytes = self.shared.knobs.disk_low_bytes;
        let found = self.files_thread.run(move || {
            let found = DiskUse::read(&dirs, &volumes, &reclaimer, groups)?;
            publish_reserve(&dirs, found.reserved(), low_bytes);
            Some(found)
        });
        let metrics = self.shared.metrics.clone();
        self.spawn(async move {
            let found = found.await.ok()?;
            if let Some(found) = found {
                metrics.set_disk_size(found.size);
            }
            Some(TaskResult::DiskChecked(found))
        });
    }

    /// The same for a volume that only the other groups use.
    fn check_groups_disk(&mut self) {
        let is_shared = self.writer.is_some() && !self.disk.volumes.are_groups_apart();
        if is_shared || std::mem::replace(&mut self.disk.is_checking_groups, true) {
            return;
        }
        let volumes = self.disk.volumes.clone();
        let found = self.groups_files_thread.run(move || volumes.groups_space());
        self.spawn(async move { found.await.ok().map(TaskResult::GroupsDiskChecked) });
    }

    pub fn on_groups_disk_checked(&mut self, found: Option<DiskSpace>) {
        self.disk.is_checking_groups = false;
        self.disk.groups_space = found;
        self.disk.groups_free = found.map(|space| space.free);
        if self.writer.is_none() {
            self.disk.free = self.disk.groups_free;
            self.set_read_only(!self.accepts_entries());
        }
    }

    /// Enters or leaves read-only mode. Leaves it only with some space to spare, to avoid frequent
    /// changes. Returns whether an old snapshot and its log must make room: nothing else can free
    /// more space, or that needs space itself.
    pub fn on_disk_checked(&mut self, found: Option<DiskUse>) -> bool {
        self.disk.is_checking = false;
        let Some(found) = found else { return false };
        self.disk.free = Some(found.free.min(found.log_free.unwrap_or(u64::MAX)));
        if !self.disk.volumes.are_groups_apart() {
            self.disk.groups_free = found.groups_free;
        }
        self.shared.reserved_bytes.send_replace(found.reserved());
        let low = self.shared.knobs.disk_low_bytes;
        let (spare, enough) = (found.spare(), low + low / 4);
        self.disk.size_and_spare = Some((found.size, spare));
        self.disk.missing = found.missing(enough);
        // Temporary files are no space for writes, should they stay for long.
        if spare < low || !self.has_reserve_space(CONTROL_GROUP) {
            self.set_read_only(true);
        } else if spare >= enough {
            self.set_read_only(false);
        }
        let now = self.now();
        if self.disk.is_reclaim_due(now) && self.disk.read_only {
            self.reclaim_space();
        }
        let must_remove = self.disk.read_only
            && (self.disk.deletions.0 == 0
                || self.disk.reclaim_failed
                || !self.has_reserve_space(CONTROL_GROUP))
            && now >= self.disk.next_removal;
        if must_remove {
            self.disk.next_removal = now.plus(RECLAIM_PAUSE);
        }
        must_remove
    }

    /// What the control group uses of the disk.
    pub fn disk_report(&self, found: DiskUse) -> DiskReport {
        let (marked, log_bytes) = self.control_log().control_bytes_after_mark();
        let least = (self.shared.knobs.disk_low_bytes).saturating_mul(LONG_LOG_FACTOR);
        DiskReport {
            state_bytes: found.state,
            marked,
            log_bytes,
            is_short: found.spare() < least,
        }
    }

    /// Handles a write that failed because the disk is full.
    pub fn on_disk_full(&mut self) {
        let low = self.shared.knobs.disk_low_bytes;
        (self.disk.free, self.disk.missing) = (Some(0), low + low / 4);
        self.set_read_only(true);
    }

    /// The same for a write to the log of the control group.
    pub fn on_log_disk_full(&mut self) {
        if self.disk.volumes.is_log_with_groups() {
            self.disk.groups_free = Some(0);
        }
        self.on_disk_full();
    }

    /// Starts to free the space of deleted records.
    fn reclaim_space(&mut self) {
        self.disk.is_reclaiming = true;
        let reclaimer = self.disk.reclaimer.clone();
        reclaimer.prepare_reclaim();
        // Not while a snapshot is written: there is space for only one of the two.
        let clock = self.shared.env.clock.clone();
        let job_clock = clock.clone();
        let reclaimed = (self.snapshot_thread).run(move || (job_clock.now(), reclaimer.reclaim()));
        self.spawn(async move {
            let (started, reclaimed) = reclaimed.await.ok()?;
            Some(TaskResult::SpaceReclaimed {
                took: clock.now().since(started),
                result: reclaimed.map_err(|error| error.to_string()),
            })
        });
    }

    pub fn on_space_reclaimed(&mut self, took: Duration, result: &Result<Reclaimed, String>) {
        let pause = match result {
            Ok(Reclaimed::All) => took * (RECLAIM_SHARE - 1),
            Ok(Reclaimed::Nothing | Reclaimed::Some) => Duration::ZERO,
            Err(_) => RECLAIM_PAUSE.max(took * (RECLAIM_SHARE - 1)),
        };
        let has_failed = std::mem::replace(&mut self.disk.reclaim_failed, result.is_err());
        if let Err(error) = result
            && !has_failed
        {
            tracing::warn!(%error, "cannot reclaim the space of deleted keys; retrying");
        }
        self.disk.next_reclaim = self.now().plus(pause);
        self.disk.is_reclaiming = false;
    }

    fn set_read_only(&mut self, on: bool) {
        if self.disk.read_only != on {
            self.disk.read_only = on;
            self.shared.transport.set_read_only(on);
            self.record(Event::ReadOnly {
                on,
                free_bytes: self.disk.free.unwrap_or(0),
            });
        }
    }

    /// Whether the nearly full disk of `group` has space for commands that free space: a quarter of
    /// `disk_low_bytes` is never used for them.
    pub fn has_reserve_space(&self, group: GroupId) -> bool {
        let least = self.reserves().cleanup();
        self.disk.free_for(group).is_some_and(|free| free >= least)
    }

    fn reserves(&self) -> Reserves {
        Reserves {
            low_bytes: self.shared.knobs.disk_low_bytes,
            manager_bytes: *self.shared.reserved_bytes.borrow(),
        }
    }

    /// Disk space that the logs of all other groups leave to the control group, bytes.
    pub(crate) fn control_reserve(&self) -> u64 {
        self.reserves().replica_logs()
    }

    /// Whether the log of the other groups must not grow for followers that are behind.
    pub(crate) fn is_short_for_groups(&self) -> bool {
        let least = (self.shared.knobs.disk_low_bytes).saturating_mul(LONG_LOG_FACTOR);
        let reserved = *self.shared.reserved_bytes.borrow();
        (self.disk.groups_free()).is_some_and(|free| free.saturating_sub(reserved) < least)
    }

    /// Disk space for a copy of entries that hold back a log, bytes. The trim frees more than that.
    pub(crate) fn space_for_trim(&self, group: GroupId) -> u64 {
        let least = self.shared.knobs.disk_low_bytes / 2;
        let free = self.disk.free_for(group);
        free.unwrap_or(u64::MAX).saturating_sub(least)
    }

    /// Whether there is space for entries of groups besides the control group.
    pub(crate) fn accepts_entries(&self) -> bool {
        self.disk
            .groups_free()
            .is_none_or(|free| free >= self.control_reserve())
    }

    /// Disk space that a snapshot of `group` must leave free, bytes. A read-only node uses most of
    /// its reserve for one of the control group, because only then can its log shrink.
    pub(crate) fn free_bytes_min(&self, group: GroupId) -> u64 {
        let low = self.shared.knobs.disk_low_bytes;
        match group {
            CONTROL_GROUP if self.disk.read_only => self.reserves().cleanup(),
            CONTROL_GROUP => low,
            _ => self.control_reserve(),
        }
    }

    /// Why this node should not lead; none if it may.
    pub fn unhealthy_reason(&self, now: Instant) -> Option<&'static str> {
        let timeout = self.shared.config.profile.election_max();
        let running = self.writer.as_ref().and_then(|log| log.running_for(now));
        if self.disk.read_only {
            Some("its disk is nearly full")
        } else if running.is_some_and(|span| span >= timeout) {
            Some("its disk has stalled")
        } else if (self.disk.reads_failing_since).is_some_and(|at| now.since(at) >= timeout) {
            Some("it is out of memory or file descriptors")
        } else {
            None
        }
    }

    /// Why this node should lead no group besides the control group; none if it may.
    pub fn groups_unhealthy_reason(&self, now: Instant) -> Option<&'static str> {
        let timeout = self.shared.config.profile.election_max();
        let own = || self.groups_log.unhealthy_reason(now, timeout);
        self.unhealthy_reason(now).or_else(own)
    }

    /// Whether a write to one of the logs takes far too long.
    pub fn is_log_stalled(&self, now: Instant) -> bool {
        let logs = [self.writer.as_ref(), self.groups_log.writer()];
        let mut running = logs
            .into_iter()
            .flatten()
            .filter_map(|log| log.running_for(now));
        running.any(|time| time >= crate::limits::stall::SLOW)
    }

    /// Logs a warning if the disk is too slow for the profile.
    pub fn warn_if_slow(&mut self, took: Duration) {
        let (now, profile) = (self.now(), self.shared.config.profile);
        let warned = self.disk.slow_warned_at;
        let is_recent = warned.is_some_and(|at| now.since(at) < SLOW_PAUSE);
        if is_slow(took, profile) && !is_recent {
            self.disk.slow_warned_at = Some(now);
            let took_ms = took.as_millis();
            tracing::warn!(
                took_ms,
                ?profile,
                "syncing the log takes so long that leader elections may fail: use a slower profile"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_space_is_what_a_copy_of_the_state_would_leave() {
        let disk = DiskUse {
            free: 500,
            state: 300,
            snapshots: SnapshotSpace {
                newest: 300,
                removable: 0,
            },
            ..DiskUse::default()
        };
        assert_eq!(disk.spare(), 200);
        let first = DiskUse {
            free: 800,
            snapshots: SnapshotSpace::default(),
            ..disk
        };
        assert_eq!(first.spare(), 200, "there is no snapshot yet");
        let copying = DiskUse {
            free: 350,
            temporary: 150,
            ..disk
        };
        assert_eq!(copying.spare(), 200, "a copy in progress changes nothing");
        let with_old = |removable| DiskUse {
            snapshots: SnapshotSpace {
                newest: 300,
                removable,
            },
            ..disk
        };
        let removable = with_old(280);
        assert_eq!(removable.spare(), 480);
        let larger = with_old(900);
        assert_eq!(
            larger.spare(),
            500,
            "an old snapshot is no space for more data"
        );
        let full = DiskUse { free: 100, ..disk };
        assert_eq!(full.spare(), 0);
    }

    #[test]
    fn a_disk_is_slow_if_two_syncs_take_as_long_as_an_election_timeout() {
        let ms = Duration::from_millis;
        assert!(is_slow(ms(75), Profile::Lan) && !is_slow(ms(74), Profile::Lan));
        assert!(is_slow(ms(250), Profile::Edge) && !is_slow(ms(200), Profile::Edge));
    }
}
