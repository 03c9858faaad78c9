//! Routes that hand out partitions for backups.

use crate::server::request::ApiRequest;
use crate::topics::streams::{
    broker, group_error, not_leader, other_manager, partition_error, place,
};
use api_types::backup::{BackupCheckpoint, BackupPartition, BackupRecords};
use api_types::params::BACKUP_OFFSET;
use base::error::Error;
use base::types::Consistency;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kafka::Broker;
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use topics::{OFFSETS, Streams};

pub(crate) fn partitions(call: &ApiRequest, streams: &Streams) -> Vec<BackupPartition> {
    let status = call.api.handle.status();
    let partitions = streams.partitions.iter().map(|(group, partition)| {
        let leader = status.member(partition.leader);
        BackupPartition {
            topic: partition.topic.clone(),
            partition: partition.number,
            group: group.0,
            leader_http: leader.map(|member| member.member.http.clone()),
        }
    });
    partitions.collect()
}

pub(crate) async fn checkpoint(call: ApiRequest) -> Result<BackupCheckpoint, Error> {
    let (broker, place) = (broker(&call)?, place(&call)?);
    wait_for_topics(&call).await?;
    let taken = broker.checkpoint(&place).await;
    let taken = unless_removed(&call, &*broker, &place, taken)?;
    Ok(BackupCheckpoint {
        data: taken.map(|taken| STANDARD.encode(taken.to_bytes())),
    })
}

pub(crate) async fn records(call: ApiRequest) -> Result<BackupRecords, Error> {
    let (broker, place) = (broker(&call)?, place(&call)?);
    wait_for_topics(&call).await?;
    let offset = i64::try_from(call.required(&BACKUP_OFFSET)).unwrap_or(i64::MAX);
    let read = broker.read_for_backup(&place, offset).await;
    let read = unless_removed(&call, &*broker, &place, read)?;
    Ok(
        read.map_or_else(BackupRecords::default, |read| BackupRecords {
            group: Some(read.group),
            data: STANDARD.encode(read.batches),
            start_offset: read.start,
            compacted_offset_min: read.compaction.done_end,
            compacted_offset_max: read.compaction.wanted.end,
            tombstones_offset_max: read.compaction.wanted.tombstones_end,
        }),
    )
}

/// A topic that this manager does not know yet must not look like a removed one.
async fn wait_for_topics(call: &ApiRequest) -> Result<(), Error> {
    let handle = &call.api.handle;
    let reading = handle.read_cluster(Consistency::Linearizable, None);
    reading.await.map(drop)
}

fn unless_removed<T>(
    call: &ApiRequest,
    broker: &dyn Broker,
    place: &TopicPartition,
    result: Result<T, ErrorCode>,
) -> Result<Option<T>, Error> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(ErrorCode::UnknownTopicOrPartition) => Ok(None),
        Err(_) if place.topic == OFFSETS => {
            let coordinator = broker.offsets_leader().ok();
            Err(match coordinator.and_then(|id| other_manager(call, id)) {
                Some(leader) => not_leader("the consumer groups", leader),
                None => group_error(OFFSETS, ErrorCode::CoordinatorNotAvailable),
            })
        }
        Err(code) => Err(partition_error(call, broker, place, code)),
    }
}
