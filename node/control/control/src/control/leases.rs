//! The leader's timers of leases. Expiry is a log entry; only its timing is local.
//!
//! Other managers have timers, too, but only to tell clients about them.
//!
//! Deadlines run on the leader's monotonic clock and are never stored: a new leader gives every
//! lease its full time again. So a lease may live longer than its time to live (by at most one time
//! to live per change of leader), but never shorter by more than the clocks' drift. Wall clocks are
//! not used.

use super::control_state::LeaseChange;
use base::error::{Code, Error};
use base::types::LeaseId;
use kv::command::ExpiredLease;
use rt::Instant;
use state::command::{Command, Op};
use std::collections::BTreeMap;
use std::time::Duration;

/// A leader with this many leases proposes no further grant. Each has a timer in memory.
const LEASES_MAX: usize = 200_000;

/// Timer of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Timer {
    /// Time at which the lease expires.
    deadline: Instant,
    /// Number of renewals so far.
    renewals: u64,
    /// True if an expiry was proposed and is not applied yet.
    proposed: bool,
}

/// Timers of all leases, on a leader. On other managers some may be missing.
#[derive(Debug, Default)]
pub(super) struct Leases {
    timers: BTreeMap<LeaseId, Timer>,
    /// True if the timers must be loaded as soon as this leader's state is complete.
    pub(super) must_load: bool,
    /// True while another site is the primary, which decides when leases expire.
    pub(super) is_paused: bool,
}

impl Leases {
    /// Refuses the grant of a lease at the limit.
    pub(super) fn check_room(&self, command: &Command) -> Result<(), Error> {
        if self.timers.len() < LEASES_MAX || !matches!(command.op, Some(Op::LeaseGrant(_))) {
            return Ok(());
        }
        let message = format!("the cluster has {LEASES_MAX} leases, the maximum");
        Err(Error::new(Code::Overloaded, message).hint("revoke leases, or wait until some expire"))
    }

    /// Removes all timers. They are loaded again if `must_load`.
    pub(super) fn reset(&mut self, must_load: bool) {
        self.timers.clear();
        self.must_load = must_load;
    }

    /// Updates the timers of changed leases; `is_all` if `changes` has all leases.
    pub(super) fn update(&mut self, changes: &[LeaseChange], is_all: bool, now: Instant) {
        if is_all {
            self.timers.clear();
        }
        for change in changes {
            match change.alive {
                Some((ttl, renewals)) => self.set(change.id, ttl, renewals, now),
                None => {
                    self.timers.remove(&change.id);
                }
            }
        }
    }

    /// Sets the timer of a lease that was granted, renewed or loaded after a change of leader: it
    /// gets its full time from `now`.
    fn set(&mut self, id: LeaseId, ttl: Duration, renewals: u64, now: Instant) {
        self.timers.insert(
            id,
            Timer {
                deadline: now.plus(ttl),
                renewals,
                proposed: false,
            },
        );
    }

    /// The time until a lease expires, or for all leases; without those whose timer is unknown.
    pub(super) fn remaining(
        &self,
        id: Option<LeaseId>,
        now: Instant,
    ) -> BTreeMap<LeaseId, Duration> {
        let left = |timer: &Timer| timer.deadline.since(now);
        match id {
            Some(id) => {
                let timer = self.timers.get(&id);
                timer.into_iter().map(|timer| (id, left(timer))).collect()
            }
            None => self
                .timers
                .iter()
                .map(|(id, timer)| (*id, left(timer)))
                .collect(),
        }
    }

    /// Takes expired leases whose expiry is not proposed yet, at most `limit`.
    pub(super) fn take_expired(&mut self, now: Instant, limit: usize) -> Vec<ExpiredLease> {
        let due = self
            .timers
            .iter_mut()
            .filter(|(_, timer)| !timer.proposed && timer.deadline <= now);
        due.take(limit)
            .map(|(id, timer)| {
                timer.proposed = true;
                ExpiredLease {
                    id: id.0,
                    renewals: timer.renewals,
                }
            })
            .collect()
    }

    /// Resets leases whose expiry could not be proposed: it is retried.
    pub(super) fn reset_proposed(&mut self, leases: &[ExpiredLease]) {
        for lease in leases {
            if let Some(timer) = self.timers.get_mut(&LeaseId(lease.id)) {
                timer.proposed = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    #[test]
    fn a_lease_expires_once_and_not_early() {
        let mut leases = Leases::default();
        leases.set(LeaseId(5), Duration::from_millis(100), 3, at(0));
        assert!(leases.take_expired(at(99), 10).is_empty());
        let due = leases.take_expired(at(100), 10);
        assert_eq!(due, [ExpiredLease { id: 5, renewals: 3 }]);
        assert!(leases.take_expired(at(200), 10).is_empty());
        leases.reset_proposed(&due);
        assert_eq!(leases.take_expired(at(200), 10).len(), 1);
    }

    #[test]
    fn a_renewal_gives_the_full_time_again() {
        let mut leases = Leases::default();
        leases.set(LeaseId(5), Duration::from_millis(100), 0, at(0));
        leases.set(LeaseId(5), Duration::from_millis(100), 1, at(90));
        assert!(leases.take_expired(at(189), 10).is_empty());
        assert_eq!(
            leases.take_expired(at(190), 10),
            [ExpiredLease { id: 5, renewals: 1 }]
        );
    }
}
