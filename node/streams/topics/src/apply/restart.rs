//! Makes the streams those of a restored cluster.

use crate::records::Key;
use crate::{Partition, Streams};
use base::records::EntryContext;
use base::types::{GroupId, NodeId};

/// Leader epochs that a restored cluster skips: the old cluster may have used them after the
/// backup.
const EPOCH_MARGIN: i32 = 1_000_000;

/// Its epochs are also above the seconds since this time, the beginning of 2025.
const EPOCHS_SINCE_S: u64 = 1_735_689_600;

/// A wrong clock must not use up all epochs.
const EPOCH_SECONDS_MAX: u64 = 1_000_000_000;

/// Ids of producers that it skips.
const PRODUCER_MARGIN: i64 = 1_000_000;

impl Streams {
    /// Gives all partitions to `first`, the only manager of a restored cluster. The restore writes
    /// their records. `restores`: the number of former clusters that the state knows.
    pub fn restart(&mut self, first: NodeId, restores: usize, is_site: bool, at: EntryContext) {
        let nodes: Vec<NodeId> = self.brokers.keys().copied().collect();
        for node in nodes {
            self.brokers.remove(&node);
            self.mark_dirty(Key::Broker(node));
        }
        for node in self.departed.keys().copied().collect::<Vec<_>>() {
            self.forget_broker(node);
        }
        // Clients may also know the numbers of another cluster that was restored from the same
        // state. Only the clock says something about those.
        let seconds = (at.time_ms / 1_000).saturating_sub(EPOCHS_SINCE_S);
        let seconds = i32::try_from(seconds.min(EPOCH_SECONDS_MAX)).unwrap_or(0);
        let restores = i32::try_from(restores).unwrap_or(i32::MAX);
        let by_clock = seconds.saturating_add(restores.saturating_mul(EPOCH_MARGIN));
        let epochs = self.partitions.values().map(|partition| partition.epoch);
        let known = epochs.fold(self.counters.epochs, i32::max);
        // The epochs of a restored cluster begin at the clock, and elections raise them more
        // slowly than it goes. Another margin would be above a later restore of an older backup.
        // But a failover between sites skips epochs, and a clock can be wrong.
        let now = seconds.saturating_add(EPOCH_MARGIN);
        let epoch = if restores > 0 && !is_site && known < now {
            now
        } else {
            known.max(by_clock).saturating_add(EPOCH_MARGIN)
        };
        let counters = &mut self.counters;
        counters.epochs = epoch;
        counters.rebalance = None;
        counters.archive = None;
        let by_clock = i64::try_from(at.time_ms).unwrap_or(0).saturating_mul(1_000);
        let known = counters.producers.saturating_add(PRODUCER_MARGIN);
        counters.producers = known.max(by_clock);
        self.mark_dirty(Key::Counters);

        let groups: Vec<GroupId> = self.partitions.keys().copied().collect();
        for group in groups {
            if let Some(partition) = self.partitions.get_mut(&group) {
                *partition = Partition {
                    topic: partition.topic.clone(),
                    number: partition.number,
                    wanted: partition.wanted,
                    replicas: vec![first],
                    voters: vec![first],
                    founders: vec![first],
                    epoch,
                    ..Partition::default()
                };
                self.mark_dirty(Key::Partition(group));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_rise_if_the_first_backup_is_restored_after_a_later_one() {
        let restored = |streams: &Streams, restores, minutes: u64| {
            let time_ms = 1_800_000_000_000 + minutes * 60_000;
            let at = EntryContext {
                time_ms,
                ..EntryContext::default()
            };
            let mut streams = streams.clone();
            streams.restart(NodeId(1), restores, false, at);
            streams
        };
        let backup = Streams::default();
        let first = restored(&backup, 0, 10);
        let second = restored(&first, 1, 20);
        let third = restored(&second, 2, 30);
        let again = restored(&backup, 0, 40);
        let clock_went_back = restored(&again, 1, 0);
        let all = [first, second, third, again, clock_went_back];
        let epochs = all.map(|streams| streams.counters.epochs);
        assert!(epochs.is_sorted_by(|a, b| a + 600 <= *b), "{epochs:?}");
    }
}
