//! Hands out cuts through all partitions for the archive, and fills partitions that are restored
//! into this cluster. `docs/internals/decisions/topics-in-backups.md` has the reasons.

use crate::broker::ClusterBroker;
use crate::command::{Nothing, Op};
use crate::local::lock;
use crate::markers::PausedFor;
use base::types::GroupId;
use futures::future::join_all;
use kafka::broker::{BackupRecords, Pending, TopicArchive};
use rt::net::BoxFuture;
use std::time::Duration;
use stream::ErrorCode;
use stream::backup::Checkpoint;
use stream::follow::Fence;
use stream::offsets::TopicPartition;
use stream::restore::RestoreStep;
use stream::topics::{Refusal, refuse};
use topics::OFFSETS;

/// A partition without a majority is left out after this time. The archive may not need it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Partitions whose leadership is confirmed at once.
const PARALLEL_MAX: usize = 128;

impl TopicArchive for ClusterBroker {
    fn begin_cut(&self) -> Pending<'_, Checkpoint> {
        Box::pin(async move {
            let led = self.shared.offsets()?;
            self.confirm(&led, ErrorCode::NotCoordinator).await?;
            Ok(self.pause_markers(&led, PausedFor::Archive))
        })
    }

    fn cut_partitions(&self) -> BoxFuture<'_, Vec<Checkpoint>> {
        Box::pin(async move {
            let (view, mut groups) = (self.shared.control.view(), Vec::new());
            for (group, partition) in view.streams().partitions.iter() {
                if partition.topic != OFFSETS && partition.restore.is_none() {
                    groups.push(*group);
                }
            }
            let mut taken = Vec::new();
            for groups in groups.chunks(PARALLEL_MAX) {
                let taking = join_all(groups.iter().map(|group| self.cut_partition(*group)));
                taken.extend(taking.await.into_iter().flatten());
            }
            taken
        })
    }

    fn end_cut(&self) {
        self.markers.resume(PausedFor::Archive);
    }

    fn read_for_archive<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
    ) -> Pending<'a, BackupRecords> {
        Box::pin(async move {
            self.read_with_bounds(self.shared.find(place)?, place, offset)
                .await
        })
    }

    fn restore(&self, group: u64, mut step: RestoreStep) -> Pending<'_, i64, Refusal> {
        Box::pin(async move {
            let (view, group) = (self.current_view().await?, GroupId(group));
            let partition = view.streams().partitions.get(&group);
            let Some(partition) = partition.filter(|partition| partition.restore.is_some()) else {
                let message = "this restore was aborted: its topic was removed, or another restore has \
                     started";
                return refuse(ErrorCode::UnknownTopicOrPartition, message);
            };
            // The restore could not end, so the operator learns that before the copy.
            view.streams().check_removed(&partition.topic)?;
            if let Some(restored) = &mut step.offsets {
                restored.existing = view
                    .streams()
                    .partitions
                    .keys()
                    .map(|group| group.0)
                    .collect();
            }
            let offsets = view.streams().offsets().map(|(group, _)| group);
            self.fill(group, offsets, step).await.or_else(|code| {
                let (number, topic) = (partition.number, &partition.topic);
                let (code, why) = match code {
                    ErrorCode::NotLeaderOrFollower
                    | ErrorCode::LeaderNotAvailable
                    | ErrorCode::RequestTimedOut
                    // Its first leader has not begun its epoch.
                    | ErrorCode::FencedLeaderEpoch => (ErrorCode::LeaderNotAvailable, "the partition leader is unreachable"),
                    ErrorCode::KafkaStorageError => (code, "its managers are out of disk space"),
                    ErrorCode::InvalidCommitOffsetSize => (code, "too many groups have offsets"),
                    _ => (ErrorCode::InvalidRequest, "the batches do not start at the end of the partition"),
                };
                refuse(code, format!("partition {number} of topic {topic}: {why}"))
            })
        })
    }
}

impl ClusterBroker {
    async fn cut_partition(&self, group: GroupId) -> Option<Checkpoint> {
        let led = self.shared.led(group).ok()?;
        let confirming = self.confirm(&led, ErrorCode::NotLeaderOrFollower);
        let confirmed = self.shared.clock.timeout(CONFIRM_TIMEOUT, confirming).await;
        confirmed.ok()?.ok()?;
        let checkpoint = lock(&led.local.state).checkpoint(group);
        Some(checkpoint.without_history())
    }

    async fn fill(
        &self,
        group: GroupId,
        offsets: Option<GroupId>,
        step: RestoreStep,
    ) -> Result<i64, ErrorCode> {
        let mut end = 0;
        if let Some(append) = step.append {
            if append.from < 0 {
                return Err(ErrorCode::InvalidRequest);
            }
            let appending = self.follow(group, Fence::default(), Some(append.from), append.records);
            end = appending.await?.end;
        }
        if let Some(restored) = step.offsets {
            end = restored.end;
            let offsets = offsets.ok_or(ErrorCode::LeaderNotAvailable)?;
            for (group, op) in [
                (group, Op::EndRestore(Nothing {})),
                (offsets, Op::RestoreOffsets(restored)),
            ] {
                self.shared.propose_fenced(group, op, None).await?;
            }
        }
        Ok(end)
    }
}
