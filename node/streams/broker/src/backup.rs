//! Hands out partitions for backups: first a checkpoint, then the records before it, as a consumer
//! reads them. The broker keeps nothing for a backup, so that can continue with another leader.

use crate::broker::ClusterBroker;
use crate::local::{LocalPartition, lock};
use crate::markers::PausedFor;
use crate::shared::Led;
use kafka::Broker;
use kafka::broker::BackupRecords;
use rt::Instant;
use std::sync::Arc;
use std::time::Duration;
use stream::ErrorCode;
use stream::backup::{Checkpoint, CompactionBounds};
use stream::isolation::Isolation;
use stream::offsets::TopicPartition;
use topics::OFFSETS;

/// Bytes of batches in one response. A single batch may be longer.
const READ_BYTES_MAX: usize = 1 << 20;
/// A leader begins no compaction for this time after a backup has read from it. The backup would
/// have to copy the partition again.
const COMPACTION_PAUSE: Duration = Duration::from_secs(60);
/// After its own checkpoint, the coordinator writes no markers of later decisions for this time,
/// and the second one for each partition of the cluster. The backup takes the other checkpoints.
const MARKERS_PAUSE: Duration = Duration::from_secs(1);
const MARKERS_PAUSE_PER_PARTITION: Duration = Duration::from_millis(2);

impl LocalPartition {
    pub(crate) fn is_read_by_backup(&self, now: Instant) -> bool {
        lock(&self.backup_read).is_some_and(|at| now.since(at) < COMPACTION_PAUSE)
    }
}

impl ClusterBroker {
    pub(crate) async fn take_checkpoint(
        &self,
        place: &TopicPartition,
    ) -> Result<Checkpoint, ErrorCode> {
        let led = self.find_for_backup(place)?;
        self.confirm(&led, ErrorCode::NotLeaderOrFollower).await?;
        if place.topic == OFFSETS {
            return Ok(self.pause_markers(&led, PausedFor::Backup));
        }
        Ok(lock(&led.local.state).checkpoint(led.group))
    }

    /// Returns the checkpoint of the committed offsets, at which the pause begins.
    pub(crate) fn pause_markers(&self, led: &Led, owner: PausedFor) -> Checkpoint {
        let partitions = self.shared.control.view().streams().partitions.len();
        let more = MARKERS_PAUSE_PER_PARTITION * u32::try_from(partitions).unwrap_or(0);
        let until = self.shared.clock.now().plus(MARKERS_PAUSE + more);
        let state = lock(&led.local.state);
        self.markers.pause(owner, &state.transactions, until);
        state.checkpoint(led.group)
    }

    pub(crate) async fn read_with_bounds(
        &self,
        Led { group, local, .. }: Led,
        place: &TopicPartition,
        offset: i64,
    ) -> Result<BackupRecords, ErrorCode> {
        let before = {
            let state = lock(&local.state);
            (state.generation, state.progress.done.end)
        };
        let reading = self.read(place, offset, READ_BYTES_MAX, Isolation::ReadUncommitted);
        let batches = match reading.await {
            Err(ErrorCode::OffsetOutOfRange) => Default::default(),
            read => read?.batches,
        };
        let is_same = Arc::ptr_eq(&local, &self.shared.find(place)?.local);
        let state = lock(&local.state);
        if !is_same || state.generation != before.0 {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        Ok(BackupRecords {
            group: group.0,
            batches,
            start: state.partition.start,
            compaction: CompactionBounds {
                done_end: before.1,
                wanted: state.partition.compaction,
            },
        })
    }

    pub(crate) fn find_for_backup(&self, place: &TopicPartition) -> Result<Led, ErrorCode> {
        let led = if place.topic == OFFSETS && place.partition == 0 {
            self.shared.offsets()?
        } else {
            self.shared.find(place)?
        };
        *lock(&led.local.backup_read) = Some(self.shared.clock.now());
        Ok(led)
    }
}
