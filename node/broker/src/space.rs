//! Refuses records while the disk is nearly full, so that streams leave space for the control
//! group: it stops writing at a lower limit.

use crate::shared::Shared;
use base::knobs::Knobs;
use base::types::GroupId;
use fleet::streams::Streams;
use rt::IoThread;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Records need this much free space, as a multiple of `Knobs::disk_low_bytes`. Entries of other
/// leaders need a little less, so that old records can still be removed.
const LOW_BYTES_FACTOR: u64 = 2;

/// Runs as long as the broker.
pub(crate) async fn run(shared: Arc<Shared>, thread: IoThread, knobs: Knobs) {
    let least = knobs.disk_low_bytes * LOW_BYTES_FACTOR;
    loop {
        let dir = shared.groups.data_dir().to_owned();
        let Ok(space) = thread.run(move || store::disk_space(&dir)).await else {
            return;
        };
        // The cluster learns of each change, so there must not be many.
        let was_full = shared.is_full.load(Ordering::Relaxed);
        let least = if was_full { least + least / 8 } else { least };
        let least = least + shared.groups.reserved_bytes();
        // If the space is not known, the log of the groups reports a full disk.
        let free = space.map_or(u64::MAX, |space| space.free);
        let is_full = free < least;
        // Compaction frees space, so it goes on for longer than producers.
        let is_reserve_near = free < least - knobs.disk_low_bytes / 2;
        shared
            .is_reserve_near
            .store(is_reserve_near, Ordering::Relaxed);
        if shared.is_full.swap(is_full, Ordering::Relaxed) != is_full {
            match is_full {
                true => tracing::warn!("the disk is nearly full: this broker refuses records"),
                false => tracing::info!("this broker accepts records again"),
            }
        }
        shared.clock.sleep(knobs.disk_check).await;
    }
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
            let partitions = partitions.filter(|(_, one)| streams.is_full(one));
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
    use fleet::streams::{Broker, Partition};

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
