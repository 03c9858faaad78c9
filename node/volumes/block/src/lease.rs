//! How long a new writer must wait until the leases of all earlier writers have expired.
//!
//! Fencing stops writes, but a database would go on answering queries from its cache. So a writer
//! runs its tasks only under a lease, which it counts from the moment at which it *sent* a renewal.
//! Every replica applies that renewal later, and before the successor's `Attach`. So any replica
//! that has applied the `Attach` knows an upper bound, on its own monotonic clock.
//!
//! An entry costs each replica a sync. So an idle writer renews outside the log: *all* members must
//! grant that, each before it has the successor's `Attach`, and each then knows the same bound. If
//! one of them does not, the renewal goes through the log. The first renewal of an epoch always
//! does, so a replica that restarts finds it there, and assumes that it has just granted another.

use crate::command::{Attachment, Command};
use crate::header::{Header, Verdict};
use base::time::Instant;
use std::time::Duration;

/// A successor waits longer by one in so many parts of the lease. That allows for clock drift, and
/// for the time that it takes to freeze tasks.
const MARGIN_SHARE: u32 = 8;

/// Local to one replica: it is neither stored nor part of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimer {
    /// All leases have expired by then.
    all_until: Instant,
    /// The leases of all epochs before the current one have expired by then.
    older_until: Instant,
}

impl LeaseTimer {
    /// For a header from a checkpoint or a snapshot, whose renewals may be as recent as `now`.
    pub fn new(header: &Header, now: Instant) -> Self {
        let until = expiry(header, now);
        LeaseTimer {
            all_until: until,
            older_until: until,
        }
    }

    /// Records a command. `header` is the state after it, and `now` was read after its commit.
    pub fn applied(&mut self, command: &Command, verdict: Verdict, header: &Header, now: Instant) {
        if verdict != Verdict::Applied {
            return;
        }
        match command {
            Command::Attach(_) => self.older_until = self.all_until,
            Command::Renew(_) => self.assume_renewal(header, now),
            Command::Detach(_) => *self = LeaseTimer::default(),
            Command::Write(_) | Command::Formatted(_) | Command::Grow(_) => {}
        }
    }

    /// Records a renewal outside the log, and returns whether `writer` may have it.
    ///
    /// The caller must then check that its log has no entry after `header`. Such an entry could be
    /// an `Attach` that it had applied before a restart.
    pub fn grant(&mut self, writer: Attachment, header: &Header, now: Instant) -> bool {
        if !header.is_writer(writer) {
            return false;
        }
        self.assume_renewal(header, now);
        true
    }

    /// For a replica that may have missed renewals outside the log, because it was no member.
    pub fn assume_renewal(&mut self, header: &Header, now: Instant) {
        self.all_until = self.all_until.max(expiry(header, now));
    }

    /// How long the writer of the current epoch must still wait.
    pub fn wait(&self, now: Instant) -> Duration {
        self.older_until.since(now)
    }
}

fn expiry(header: &Header, renewed: Instant) -> Instant {
    let lease = Duration::from_millis(header.lease_ms.into());
    renewed.plus(lease + lease / MARGIN_SHARE)
}
