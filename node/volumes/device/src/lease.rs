//! The writer's lease. [`block::lease`] explains why two of them never overlap.

use crate::Error;
use crate::session::{Session, backoff};
use block::{Command, WriterLease};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

const RENEWALS_PER_LEASE: u32 = 4;

/// Whether the tasks that use the volume may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    Held,
    /// They must be frozen, since another writer may start. A renewal may still succeed.
    Expired,
    /// They must be killed. All I/O fails with this error.
    Ended(Error),
}

/// Waits for the leases of older epochs, then acquires and renews its own until it is dropped.
pub(crate) async fn run(session: &Session) {
    match session.read(0, 0..0).await {
        Ok(output) => {
            let wait = output.lease_wait();
            tracing::debug!(group = %session.group, ?wait, "waiting for older leases");
            session.clock.sleep(wait).await;
            renew(session).await;
        }
        Err(error) => session.end(error),
    }
}

async fn renew(session: &Session) {
    let (clock, duration) = (&session.clock, session.limits.lease);
    // A renewal does not wait for the previous one, which may be on its way to a dead leader.
    let mut in_flight = FuturesUnordered::new();
    let mut pauses = backoff();
    let mut lease = WriterLease::new(duration);
    let mut due = clock.now();
    loop {
        let now = clock.now();
        let is_held = lease.is_held(now);
        session.set_lease(if is_held { Lease::Held } else { Lease::Expired });
        if now >= due {
            due = now.plus(duration / RENEWALS_PER_LEASE);
            // This is the only timer of an idle device. A busy one refills its pool in a moment.
            session.pool.clear();
            let verdict = session.propose(&Command::Renew(session.attachment));
            in_flight.push(async move { (now, verdict.await) });
        }
        let wake_at = if is_held {
            due.min(lease.expiry())
        } else {
            due
        };
        tokio::select! {
            biased; // A renewal at the last moment saves a freeze.
            Some((sent, verdict)) = in_flight.next() => {
                if lease.on_renewal(sent, verdict) {
                    pauses.reset();
                } else {
                    due = due.min(clock.now().plus(session.next_pause(&mut pauses)));
                }
            }
            () = clock.sleep_until(wake_at) => {}
        }
    }
}
