//! When the leases of workers expire: those that this leader granted, and those that earlier
//! leaders may have granted.
//!
//! A worker needs a lease to run tasks of services that ask for one. The worker counts its lease
//! from before it sent the heartbeat. The leader counts from after its reply, and adds the maximum
//! clock drift. So the lease never expires at the leader before it expires at the worker.

use base::types::WorkerId;
use rt::Instant;
use scheduler::model;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Clocks may drift by 1/`DRIFT_DIVISOR` against each other (docs/reference/orchestration.md,
/// section 3).
const DRIFT_DIVISOR: u32 = 100;

/// Lease expiry times, by the leader's monotonic clock.
#[derive(Clone, Debug)]
pub(super) struct Leases {
    /// Duration of a lease as workers count it.
    lease: Duration,
    /// Duration of a lease plus the drift.
    duration: Duration,
    /// When all leases of earlier leaders have certainly expired.
    earlier_leaders_until: Instant,
    /// When the lease of each worker to which this leader granted one has certainly expired.
    until: BTreeMap<WorkerId, Instant>,
}

impl Leases {
    /// State of a leader whose term begins at `now`.
    pub(super) fn new(lease: Duration, now: Instant) -> Self {
        let whole = lease + lease / DRIFT_DIVISOR;
        Leases {
            lease,
            duration: whole,
            earlier_leaders_until: now.plus(whole),
            until: BTreeMap::new(),
        }
    }

    /// Records a lease that was granted to `worker` in a reply sent at `now` or earlier.
    pub(super) fn granted(&mut self, worker: WorkerId, now: Instant) {
        // A grant never shortens the time for which the scheduler waits.
        debug_assert!(self.remaining(worker, now) <= self.duration);
        self.until.insert(worker, now.plus(self.duration));
    }

    /// Time until the lease of `worker` has certainly expired; zero if it has.
    pub(super) fn remaining(&self, worker: WorkerId, now: Instant) -> Duration {
        let until = self
            .until
            .get(&worker)
            .unwrap_or(&self.earlier_leaders_until);
        until.since(now)
    }

    /// The workers that may still hold their lease, although the shorter one of a task has expired.
    pub(super) fn shortened_and_expired(
        &self,
        view: &model::ClusterView,
        now: Instant,
    ) -> BTreeSet<WorkerId> {
        let workers = view.workers.keys().copied();
        let expired = workers.filter(|worker| {
            let left = self.remaining(*worker, now);
            let is_over = |ms: u64| left + Duration::from_millis(ms) <= self.lease;
            !left.is_zero()
                && is_over(service::spec::LEASE_MS_MIN)
                && view
                    .tasks
                    .of_worker(*worker)
                    .any(|task| task.lease_ms.is_some_and(is_over))
        });
        expired.collect()
    }

    /// The leases in the scheduler's form. Drops expired leases once nothing depends on them.
    pub(super) fn at(&mut self, now: Instant) -> model::Leases {
        if self.earlier_leaders_until <= now {
            self.until.retain(|_, until| *until > now);
        }
        let until = self.until.iter();
        model::Leases {
            now_ms: floor_ms(now),
            duration_ms: u64::try_from(self.lease.as_millis()).unwrap_or(0),
            default_until_ms: ceil_ms(self.earlier_leaders_until),
            until_ms: until
                .map(|(worker, until)| (*worker, ceil_ms(*until)))
                .collect(),
        }
    }
}

fn floor_ms(at: Instant) -> u64 {
    u64::try_from(at.0.as_millis()).unwrap_or(u64::MAX)
}

fn ceil_ms(at: Instant) -> u64 {
    floor_ms(at.plus(Duration::from_nanos(999_999)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    #[test]
    fn new_leader_waits_for_leases_of_earlier_leaders() {
        let mut leases = Leases::new(Duration::from_millis(30_000), at(1_000));
        let worker = WorkerId(1);
        assert_eq!(leases.at(at(1_000)).remaining_ms(worker), 30_300);
        assert_eq!(leases.at(at(31_299)).remaining_ms(worker), 1);
        assert_eq!(leases.at(at(31_300)).remaining_ms(worker), 0);
    }

    #[test]
    fn lease_counts_from_the_reply_and_is_dropped_after_expiry() {
        let mut leases = Leases::new(Duration::from_millis(10_000), at(0));
        leases.granted(WorkerId(1), at(5_000));
        assert_eq!(leases.at(at(12_000)).remaining_ms(WorkerId(1)), 3_100);
        assert_eq!(leases.at(at(12_000)).remaining_ms(WorkerId(2)), 0);
        let ended = leases.at(at(15_100));
        assert_eq!(ended.until_ms, BTreeMap::new());
        assert_eq!(ended.remaining_ms(WorkerId(1)), 0);
        assert_eq!(leases.remaining(WorkerId(1), at(15_100)), Duration::ZERO);
    }

    #[test]
    fn rounding_to_milliseconds_never_expires_a_lease_early() {
        let start = Instant(Duration::from_micros(10));
        let mut leases = Leases::new(Duration::from_millis(100), start);
        let just_before = Instant(start.0 + Duration::from_millis(101) - Duration::from_nanos(1));
        assert_eq!(leases.at(just_before).remaining_ms(WorkerId(1)), 1);
    }
}
