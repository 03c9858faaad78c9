//! The worker's view of its lease: the permission to run tasks of services that ask for one
//! (docs/reference/orchestration.md, section 3).
//!
//! Heartbeat responses grant the lease (Gray and Cheriton, "Leases", SOSP 1989). The worker counts
//! it from before it sent the heartbeat, and the managers from after they responded. So it expires
//! here first, however long the messages took, and the clocks need only run at about the same rate.
//! It is never stored: after a restart the worker has no lease.

use std::collections::VecDeque;

/// Maximum number of outstanding heartbeats that are remembered. A response to an older one grants
/// nothing, which is safe: it can only shorten the lease.
const IN_FLIGHT_LEN_MAX: usize = 64;

/// The lease, and the heartbeats that request it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    /// Expiry of the lease in the worker's own time, milliseconds; zero means no lease.
    until_ms: u64,
    /// Number of the newest heartbeat.
    number: u64,
    /// Numbers and send times (milliseconds) of outstanding heartbeats, oldest first.
    in_flight: VecDeque<(u64, u64)>,
}

impl Lease {
    pub(crate) fn until_ms(&self) -> u64 {
        self.until_ms
    }

    /// Records a heartbeat that is about to be sent, and returns its number.
    pub(crate) fn sending(&mut self, now_ms: u64) -> u64 {
        // A lease counts from this time, so the clock must be monotonic.
        assert!(
            self.in_flight
                .back()
                .is_none_or(|(_, sent_ms)| *sent_ms <= now_ms)
        );
        self.number += 1;
        self.in_flight.push_back((self.number, now_ms));
        if self.in_flight.len() > IN_FLIGHT_LEN_MAX {
            self.in_flight.pop_front();
        }
        self.number
    }

    /// Extends the lease after the heartbeat `number` was granted `lease_ms`.
    pub(crate) fn answered(&mut self, number: u64, lease_ms: u64) {
        // Without the send time there is no safe point to count from.
        let Some(place) = self.in_flight.iter().position(|(sent, _)| *sent == number) else {
            return;
        };
        if let Some((_, sent_ms)) = self.in_flight.remove(place) {
            // Count from the send time: a response that was delayed must not extend the lease past
            // the managers' deadline. `max` keeps a reordered one from shortening it.
            self.until_ms = self.until_ms.max(sent_ms.saturating_add(lease_ms));
        }
    }

    /// The connection is lost, so no more responses can arrive. The lease stays valid until it
    /// expires, which lets tasks survive a short outage or a change of leader.
    pub(crate) fn disconnected(&mut self) {
        self.in_flight.clear();
    }

    /// Ends the lease, because the worker has a new id or was removed.
    pub(crate) fn revoke(&mut self) {
        self.until_ms = 0;
        self.in_flight.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_starts_when_its_heartbeat_was_sent_and_counts_once() {
        let mut lease = Lease::default();
        let (first, second) = (lease.sending(1_000), lease.sending(2_000));
        lease.answered(second, 10_000);
        assert_eq!(lease.until_ms(), 12_000);
        lease.answered(first, 10_000);
        assert_eq!(
            lease.until_ms(),
            12_000,
            "a late answer does not shorten the lease"
        );
        lease.answered(second, 90_000);
        assert_eq!(lease.until_ms(), 12_000, "an answer counts once");
        let third = lease.sending(3_000);
        lease.disconnected();
        lease.answered(third, 10_000);
        assert_eq!(lease.until_ms(), 12_000);
    }
}
