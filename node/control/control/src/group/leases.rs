//! The leader's timers of leases. Expiry is a log entry; only its timing is local.
//!
//! Deadlines run on the leader's monotonic clock and are never stored: a new leader gives every
//! lease its full time again. So a lease may live longer than its time to live (by at most one time
//! to live per change of leader), but never shorter by more than the clocks' drift. Wall clocks are
//! not used.

use super::control_state::LeaseChange;
use base::error::{Code, Error};
use base::types::{Index, LeaseId, ServiceId};
use fleet::Fleet;
use kv::command::ExpiredLease;
use rt::Instant;
use service::builtin::service_of_lease;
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
    /// Zero if the lease is ending.
    ttl: Duration,
    /// Number of renewals in the log.
    renewals: u64,
    /// True if an expiry was proposed and is not applied yet.
    proposed: bool,
}

/// Timers of all leases, on a leader. Those of other managers are not used.
#[derive(Debug, Default)]
pub(super) struct Leases {
    timers: BTreeMap<LeaseId, Timer>,
    /// How many of them each built-in service has, by its id.
    counts: BTreeMap<ServiceId, usize>,
    /// Leases whose expiry this node has proposed and not applied, with the index of that entry.
    /// Unlike [`Timer::proposed`], this survives when the timers are loaded again.
    expiring: BTreeMap<LeaseId, Index>,
    /// True if the timers must be loaded as soon as this leader's state is complete.
    pub(super) must_load: bool,
    /// True while another site is the primary, which decides when leases expire.
    pub(super) is_paused: bool,
}

impl Leases {
    /// Refuses the grant of a lease at the limit, or beyond the share of a stack.
    pub(super) fn check_room(&self, command: &Command, fleet: &Fleet) -> Result<(), Error> {
        let Some(Op::LeaseGrant(grant)) = &command.op else {
            return Ok(());
        };
        let free = LEASES_MAX.saturating_sub(self.timers.len());
        let message = if free == 0 {
            format!("the cluster has {LEASES_MAX} leases, the maximum")
        } else if free <= LEASES_MAX / 2 && self.of_same_stack(grant.id, fleet) >= free {
            format!("the stack has used up its share of the cluster's {LEASES_MAX} leases")
        } else {
            return Ok(());
        };
        Err(Error::new(Code::Overloaded, message).hint("revoke leases, or wait until some expire"))
    }

    /// The number of leases of the stack that would own the lease `id`.
    fn of_same_stack(&self, id: u64, fleet: &Fleet) -> usize {
        let stack_of = |service: ServiceId| {
            let service = fleet.view.services.get(&service)?;
            service.current.spec.stack.as_deref()
        };
        let Some(stack) = service_of_lease(id).map(stack_of) else {
            return 0;
        };
        let counts = self.counts.iter();
        let own = counts.filter(|(service, _)| stack_of(**service) == stack);
        own.map(|(_, count)| count).sum()
    }

    /// Removes all timers. They are loaded again if `must_load`.
    pub(super) fn reset(&mut self, must_load: bool) {
        self.timers.clear();
        self.counts.clear();
        self.must_load = must_load;
    }

    /// Updates the timers of changed leases; `is_all` if `changes` has all leases.
    pub(super) fn update(&mut self, changes: &[LeaseChange], is_all: bool, now: Instant) {
        if is_all {
            self.timers.clear();
            self.counts.clear();
        }
        for change in changes {
            match change.alive {
                Some(lease) => self.set(change.id, lease.ttl, lease.renewals, now),
                None => self.remove(change.id),
            }
        }
    }

    fn remove(&mut self, id: LeaseId) {
        if self.timers.remove(&id).is_some()
            && let Some(service) = service_of_lease(id.0)
            && let Some(count) = self.counts.remove(&service).filter(|count| *count > 1)
        {
            self.counts.insert(service, count - 1);
        }
    }

    /// Sets the timer of a lease that was granted, renewed or loaded after a change of leader: it
    /// gets its full time from `now`.
    fn set(&mut self, id: LeaseId, ttl: Duration, renewals: u64, now: Instant) {
        if let Some(service) = service_of_lease(id.0).filter(|_| !self.timers.contains_key(&id)) {
            *self.counts.entry(service).or_default() += 1;
        }
        self.timers.insert(
            id,
            Timer {
                deadline: now.plus(ttl),
                ttl,
                renewals,
                proposed: false,
            },
        );
    }

    /// Gives a lease its full time from `now`, and returns that time. None if the log may end it.
    pub(super) fn renew(&mut self, id: LeaseId, now: Instant) -> Option<Duration> {
        let timer = self.timers.get_mut(&id)?;
        if timer.proposed || timer.ttl.is_zero() || self.expiring.contains_key(&id) {
            return None;
        }
        timer.deadline = now.plus(timer.ttl);
        Some(timer.ttl)
    }

    /// The time until a lease expires.
    pub(super) fn remaining(&self, id: LeaseId, now: Instant) -> Option<Duration> {
        Some(self.timers.get(&id)?.deadline.since(now))
    }

    /// The expiry of these leases is the entry `index`.
    pub(super) fn set_expiring(&mut self, leases: &[ExpiredLease], index: Index) {
        self.expiring
            .extend(leases.iter().map(|lease| (LeaseId(lease.id), index)));
    }

    pub(super) fn forget_expiries(&mut self, applied: Index) {
        self.expiring.retain(|_, index| *index > applied);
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
    fn a_built_in_service_leaves_half_of_the_leases_to_others() {
        let mut leases = Leases::default();
        let fleet = Fleet::default();
        let grant = |id| Command {
            op: Some(Op::LeaseGrant(kv::command::LeaseGrant { ttl_ms: 1, id })),
            ..Command::default()
        };
        let mut id = service::builtin::lease_base(ServiceId(7));
        while leases.check_room(&grant(id + 1), &fleet).is_ok() {
            id += 1;
            leases.set(LeaseId(id), Duration::from_secs(1), 0, at(0));
        }
        assert_eq!(leases.timers.len(), LEASES_MAX / 2);
        assert!(leases.check_room(&grant(0), &fleet).is_ok());

        leases.remove(LeaseId(id));
        assert!(leases.check_room(&grant(id), &fleet).is_ok());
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
    fn a_renewal_needs_an_entry_while_an_expiry_is_in_the_log() {
        let (mut leases, id, ttl) = (Leases::default(), LeaseId(5), Duration::from_millis(100));
        leases.set(id, ttl, 0, at(0));
        assert_eq!(leases.renew(id, at(90)), Some(ttl));
        assert!(leases.take_expired(at(189), 10).is_empty());
        let due = leases.take_expired(at(190), 10);
        leases.set_expiring(&due, Index(7));
        leases.reset(true);
        leases.set(id, ttl, 0, at(200));
        for (applied, renewed) in [(6, None), (7, Some(ttl))] {
            leases.forget_expiries(Index(applied));
            assert_eq!(leases.renew(id, at(210)), renewed);
        }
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
