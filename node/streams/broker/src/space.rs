//! Refuses records while the disk is nearly full, so that streams leave space for the control
//! group: it stops writing at a lower limit. Also refuses them near the size quota of this manager.

use crate::shared::Shared;
use crate::stack_space::Accounts;
use crate::{files, machine};
use base::disk_space::Reserves;
use base::knobs::Knobs;
use base::types::GroupId;
use host::Groups;
use rt::IoThread;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use topics::{Partition, Streams};

/// Records are refused from this share of the quota. The rest is for those that arrive before all
/// leaders know it.
const QUOTA_REACHED_PERCENT: u128 = 90;
/// They are accepted again below this share.
const QUOTA_LEFT_PERCENT: u128 = 85;
const _: () = assert!(QUOTA_LEFT_PERCENT < QUOTA_REACHED_PERCENT);

/// Disk space that the installation of a snapshot leaves free, bytes. With it the control group
/// accepts writes. It is less than a fetch leaves, so that what has arrived usually fits.
pub(crate) fn install_reserve(knobs: &Knobs, reserved_bytes: u64) -> u64 {
    knobs.disk_low_bytes + knobs.disk_low_bytes / 4 + reserved_bytes
}

/// Runs as long as the broker. `quota` is in bytes. Keeps `reserve` at [`install_reserve`].
pub(crate) async fn run(
    shared: Arc<Shared>,
    thread: IoThread,
    quota: Option<u64>,
    reserve: Arc<AtomicU64>,
) {
    let (metrics, knobs) = (&shared.metrics, &shared.knobs);
    let mut accounts = Accounts::default();
    loop {
        accounts.measure(&shared, &thread).await;
        let dir = shared.groups.volume();
        let Ok(space) = thread.run(move || store::disk_space(&dir)).await else {
            return;
        };
        let reserves = Reserves {
            low_bytes: knobs.disk_low_bytes,
            manager_bytes: shared.groups.reserved_bytes(),
        };
        reserve.store(
            install_reserve(knobs, reserves.manager_bytes),
            Ordering::Relaxed,
        );
        // If the space is not known, the log of the groups reports a full disk.
        let (free, size) = (space.as_ref()).map_or((u64::MAX, 0), |space| (space.free, space.size));
        if let Ok(space) = space {
            accounts.update(&shared, reserves, space);
        }

        // The cluster learns of each change, so there must not be many.
        let was_full = shared.is_full.load(Ordering::Relaxed);
        let margin = if was_full {
            knobs.disk_low_bytes / 4
        } else {
            0
        };
        let is_full = free < reserves.stack_data(size).saturating_add(margin);
        // Compaction frees space, so it goes on for longer than producers.
        let is_reserve_near = free < reserves.replica_logs();
        assert!(
            is_full || !is_reserve_near,
            "producers stop before compaction does"
        );
        shared
            .is_reserve_near
            .store(is_reserve_near, Ordering::Relaxed);
        if shared.is_full.swap(is_full, Ordering::Relaxed) != is_full {
            if is_full {
                tracing::warn!("the disk is nearly full: this broker rejects writes");
            } else {
                tracing::info!("this broker accepts writes again");
            }
        }
        if let Some(quota) = quota {
            let state = Arc::clone(&shared);
            let Ok(used) = thread.run(move || used_bytes(&state.groups)).await else {
                return;
            };
            metrics.stream_quota.set(quota as f64);
            metrics.stream_quota_used.set(used as f64);
            check_quota(&shared, used, quota);
        }
        let refuses = is_full || shared.is_at_quota.load(Ordering::Relaxed);
        metrics.stream_full.set(f64::from(refuses));
        shared.clock.sleep(knobs.disk_check).await;
    }
}

/// The files of all partitions, also of closed ones. Without their shared log: it shrinks only when
/// more is written, so it could keep a manager at its quota for ever.
fn used_bytes(groups: &Groups) -> u64 {
    let ids = files::numbers_beside(&groups.dir(GroupId(0))).into_iter();
    let dirs = ids.map(|id| groups.dir(GroupId(id)).join(machine::DIR));
    dirs.map(|dir| files::bytes_in(&dir)).sum()
}

fn check_quota(shared: &Shared, used: u64, quota: u64) {
    let was_reached = shared.is_at_quota.load(Ordering::Relaxed);
    let is_reached = is_quota_reached(was_reached, used, quota);
    shared.is_at_quota.store(is_reached, Ordering::Relaxed);
    match (was_reached, is_reached) {
        (false, true) => tracing::warn!(used, quota, "partitions are at their size quota"),
        (true, false) => tracing::info!(used, quota, "partitions are below their size quota"),
        _ => {}
    }
}

fn is_quota_reached(was_reached: bool, used: u64, quota: u64) -> bool {
    let percent = if was_reached {
        QUOTA_LEFT_PERCENT
    } else {
        QUOTA_REACHED_PERCENT
    };
    u128::from(used) * 100 >= u128::from(quota) * percent
}

/// Whether a partition refuses records, because of its brokers' disks or quotas, or its stack's.
pub(crate) fn is_exhausted(shared: &Shared, streams: &Streams, group: GroupId) -> bool {
    let lacks_space = |partition| {
        let mut without_space = streams.brokers_without_space(partition);
        streams.is_full(partition)
            || exceeds_quota(shared, streams, partition)
            || without_space.any(|node| shared.control.is_connected(node))
    };
    streams.partitions.get(&group).is_some_and(lacks_space)
}

/// Whether a connected broker with a replica is at its quota. One is enough: unlike a nearly full
/// disk, a quota does not stop a follower, because that could then not remove old records either.
fn exceeds_quota(shared: &Shared, streams: &Streams, partition: &Partition) -> bool {
    let brokers = streams.brokers.iter();
    let mut reached = brokers.filter(|(_, broker)| broker.details.is_at_quota);
    reached.any(|(node, _)| partition.has_replica(*node) && shared.control.is_connected(*node))
}

/// The partitions that accept no more records, as the groups of this node know them.
#[derive(Default)]
pub(crate) struct FullPartitions(BTreeSet<GroupId>);

impl FullPartitions {
    /// The full partitions, if they are not those of the last call. Looks at no partition while all
    /// brokers have space.
    pub(crate) fn changed(&mut self, streams: &Streams) -> Option<BTreeSet<GroupId>> {
        let mut full = BTreeSet::new();
        if streams.brokers.values().any(|broker| broker.is_full) {
            let partitions = streams.partitions.iter();
            let partitions = partitions.filter(|(_, partition)| streams.is_full(partition));
            full.extend(partitions.map(|(group, _)| *group));
        }
        (full != self.0).then(|| {
            self.0.clone_from(&full);
            full
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::NodeId;
    use topics::Broker;

    #[test]
    fn a_quota_is_reached_at_90_percent_and_left_below_85() {
        let mut is_reached = false;
        let states = [899, 900, 850, 849, 899, u64::MAX].map(|used| {
            is_reached = is_quota_reached(is_reached, used, 1_000);
            is_reached
        });
        assert_eq!(states, [false, true, true, false, false, true]);
    }

    #[test]
    fn full_partitions_are_reported_only_when_they_change() {
        let mut streams = Streams::default();
        let partition = Partition {
            replicas: vec![NodeId(1)],
            ..Partition::default()
        };
        streams.partitions.insert(GroupId(7), partition);
        let mut full = FullPartitions::default();
        let reports = [false, true, true, false, false].map(|is_full| {
            let broker = Broker {
                is_full,
                ..Broker::default()
            };
            streams.brokers.insert(NodeId(1), broker);
            full.changed(&streams).map(|groups| groups.len())
        });
        assert_eq!(reports, [None, Some(1), None, Some(0), None]);
    }
}
