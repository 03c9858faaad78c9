//! A broker serves clients only for a while after it has last read the current list of topics.
//!
//! A manager that is cut off learns neither that it was removed, nor that a topic was. Without the
//! lease, it could acknowledge records for ever that a new topic of the same name never gets.

use crate::local::lock;
use crate::shared::Shared;
use base::error::Error;
use rt::Instant;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use topics::{OFFSETS, StreamsView};

/// Far longer than an election in the control group.
const LENGTH: Duration = Duration::from_secs(30);
/// After this time the lease of a removed manager has ended, also if its clock is slower.
pub(crate) const ENDED_AFTER: Duration = Duration::from_secs(40);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// This long before its lease ends, a broker gives its partitions to others.
const TRANSFER_BEFORE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

// A removed manager is forgotten only after its lease has expired.
const _: () = assert!(LENGTH.as_secs() < ENDED_AFTER.as_secs());
// A single failed renewal does not transfer leaderships.
const _: () = assert!(RENEWAL_INTERVAL.as_secs() + TRANSFER_BEFORE.as_secs() < LENGTH.as_secs());

#[derive(Default)]
pub(crate) struct Lease {
    until: Mutex<Instant>,
}

impl Lease {
    pub(crate) fn is_valid(&self, now: Instant) -> bool {
        now < *lock(&self.until)
    }
}

/// Reads the current state of the control group. The lease counts from before the request.
pub(crate) async fn renew(shared: &Shared) -> Result<Arc<dyn StreamsView>, Error> {
    let end = shared.clock.now().plus(LENGTH);
    let view = shared.control.current_view().await?;
    let mut until = lock(&shared.lease.until);
    *until = end.max(*until);
    Ok(view)
}

/// Runs as long as the broker. `reconcile` gets the first lease, before it opens a partition.
pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        shared.clock.sleep(RENEWAL_INTERVAL).await;
        crate::liveness::probe_idle_connections(&shared);
        let (mut has_warned, mut transfers, mut transfer_at) = (false, 0, Instant::default());
        while let Err(error) = renew(&shared).await {
            let now = shared.clock.now();
            if now >= transfer_at && !shared.lease.is_valid(now.plus(TRANSFER_BEFORE)) {
                transfer_leaderships(&shared, transfers).await;
                (transfers, transfer_at) = (transfers + 1, now.plus(RENEWAL_INTERVAL));
            }
            if !has_warned && !shared.lease.is_valid(now) {
                has_warned = true;
                tracing::warn!(%error, "this broker rejects writes until it can reach a quorum of \
                    the managers");
            }
            shared.clock.sleep(RETRY_PAUSE).await;
        }
    }
}

/// A broker that has lost only its link to the leader of the managers keeps the majorities of its
/// partitions, so no election would replace it. A replica without that link ignores the transfer,
/// and each `attempt` asks another one.
async fn transfer_leaderships(shared: &Shared, attempt: usize) {
    let (view, status) = (shared.control.view(), shared.control.status());
    for (group, partition) in view.streams().partitions.iter() {
        // Commits of offsets need no lease.
        if partition.topic == OFFSETS || shared.leads(*group).is_none() {
            continue;
        }
        let mut others = partition.replicas.clone();
        others.retain(|node| *node != status.id && status.is_connected(*node));
        if let Some(turn) = attempt.checked_rem(others.len()) {
            drop(shared.groups.transfer(*group, others[turn]).await);
        }
    }
}
