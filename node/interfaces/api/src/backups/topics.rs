//! Routes that hand out partitions for backups and the archive, and that restore them.

use crate::server::request::{ApiRequest, invalid};
use crate::topics::streams::{
    broker, group_error, not_leader, other_manager, partition_error, place, refused,
};
use api_types::backup::*;
use api_types::header::WriteHeader;
use api_types::params::{BACKUP_OFFSET, FOR_ARCHIVE, RESTORE_ID, TOPIC};
use base::error::{Code, Error};
use base::types::Consistency;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kafka::Broker;
use kafka::broker::TopicArchive;
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::restore::RestoreStep;
use topics::{Command, OFFSETS, Streams, TopicRestore};

pub(crate) fn partitions(call: &ApiRequest, streams: &Streams) -> Vec<BackupPartition> {
    let status = call.api.handle.status();
    let partitions = streams.partitions.iter().map(|(group, partition)| {
        let leader = status.member(partition.leader);
        BackupPartition {
            topic: partition.topic.clone(),
            partition: partition.number,
            group: group.0,
            restore: partition.restore,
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
    let read = if call.flag(&FOR_ARCHIVE) {
        archive(&*broker)?.read_for_archive(&place, offset).await
    } else {
        broker.read_for_backup(&place, offset).await
    };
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

pub(crate) fn definitions(streams: &Streams) -> Vec<BackupTopic> {
    let topics = streams.topics.iter().map(|(name, topic)| BackupTopic {
        name: name.clone(),
        id: topic.id,
        partitions: topic.partitions.len() as u32,
        replicas: topic.replicas,
        settings: topic.settings.clone(),
    });
    topics.collect()
}

pub(crate) async fn list(call: ApiRequest) -> Result<BackupTopics, Error> {
    let handle = &call.api.handle;
    let reading = handle.read_cluster(Consistency::Linearizable, call.timeout());
    let (cluster, freshness) = reading.await?;
    Ok(BackupTopics {
        cluster_id: handle.status().cluster_id,
        index: freshness.applied_index,
        time_ms: handle.clock().wall_ms(),
        topics: definitions(&cluster.streams),
        partitions: partitions(&call, &cluster.streams),
    })
}

pub(crate) async fn cut(call: ApiRequest, body: CutRequest) -> Result<CutAnswer, Error> {
    let broker = broker(&call)?;
    let archive = archive(&*broker)?;
    let taken = match body.step {
        CutStep::Offsets => Vec::from_iter(archive.begin_cut().await.ok()),
        CutStep::Partitions => archive.cut_partitions().await,
        CutStep::End => {
            archive.end_cut();
            Vec::new()
        }
    };
    let encoded = taken.iter().map(|taken| STANDARD.encode(taken.to_bytes()));
    Ok(CutAnswer {
        checkpoints: encoded.collect(),
    })
}

pub(crate) async fn report_archive(
    call: ApiRequest,
    body: ArchiveReport,
) -> Result<WriteHeader, Error> {
    let ArchiveReport { age_ms, lag_ms_max } = body;
    call.commit(Command::ArchiveReport { age_ms, lag_ms_max })
        .await
}

pub(crate) async fn forget_archive(call: ApiRequest) -> Result<WriteHeader, Error> {
    call.commit(Command::ArchiveForget).await
}

pub(crate) async fn begin_restore(
    call: ApiRequest,
    body: RestoreRequest,
) -> Result<WriteHeader, Error> {
    let cluster = call.newest_cluster().await?;
    let own = call.api.handle.status().cluster_id;
    // Its leader epochs and producer ids may be ones that this cluster is yet to give out.
    if let Some(other) = body
        .cluster_id
        .filter(|id| *id != own && !cluster.backup.former.contains(id))
    {
        let message =
            format!("the backup is of cluster {other}, and this cluster was not restored from it");
        return Err(Error::new(Code::Conflict, message)
            .hint("restore it as a new cluster, and copy the topic with a Kafka client"));
    }
    let restore = TopicRestore {
        id: call.required(&RESTORE_ID),
        last_group: body.last_group,
        partition: body.partition,
        partitions: body.partitions,
        replicas: body.replicas,
        settings: body.settings,
    };
    let name = call.required(&TOPIC);
    call.commit(Command::TopicRestore { name, restore }).await
}

pub(crate) async fn continue_restore(
    call: ApiRequest,
    body: RestoreData,
) -> Result<RestoreProgress, Error> {
    let data = STANDARD
        .decode(body.data)
        .map_err(|error| error.to_string());
    let step = data.and_then(|data| RestoreStep::from_bytes(data.into()));
    let step = step.map_err(|why| invalid(format!("`data`: {why}")))?;
    let broker = broker(&call)?;
    let end_offset = archive(&*broker)?
        .restore(body.group, step)
        .await
        .map_err(refused)?;
    Ok(RestoreProgress { end_offset })
}

pub(crate) async fn end_restore(call: ApiRequest) -> Result<WriteHeader, Error> {
    let (name, id) = (call.required(&TOPIC), call.required(&RESTORE_ID));
    call.commit(Command::TopicRestoreEnd { name, id }).await
}

fn archive(broker: &dyn Broker) -> Result<&dyn TopicArchive, Error> {
    let refusal = || {
        Error::new(
            Code::Conflict,
            "this broker cannot archive or restore topics",
        )
    };
    broker.topic_archive().ok_or_else(refusal)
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
