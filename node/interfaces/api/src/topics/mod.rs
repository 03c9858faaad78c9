//! Topic routes: create, change, list and delete topics, and show their partitions.

pub(crate) mod brokers;
pub(crate) mod groups;
pub(crate) mod leaders;
pub(crate) mod metrics;
pub(crate) mod quotas;
pub(crate) mod records;
pub(crate) mod streams;

#[cfg(any(test, feature = "testing"))]
pub(crate) mod test_broker;
#[cfg(test)]
pub(crate) mod tests;

use crate::access::caller;
use crate::server::lists::page;
use crate::server::request::{ApiRequest, invalid};
use crate::topics::leaders::ask;
use crate::topics::streams::{
    broker, find_topic, manager, partition_error, place, refused, topic_to_write, within,
};
use api_types::Call;
use api_types::header::WriteHeader;
use api_types::operations::ShowPartition;
use api_types::params::{AT_TIME, LOSE_RECORDS, MEMBER, NAME_PREFIX, PARTITION, TOPIC};
use api_types::streams::{
    PartitionAnswer, PartitionInfo, PartitionsRequest, RemoteInfo, RemovedAnswer, RunbookBroker,
    RunbookMetadata, RunbookPartition, RunbookPartitionHealth, RunbookPartitions, RunbookTopic,
    SettingInfo, SettingsAnswer, SettingsRequest, TopicAnswer, TopicInfo, TopicRequest,
    TopicsAnswer,
};
use base::error::{Code, Error};
use futures::future::join_all;
use kafka::Broker;
use kafka::broker::{self, OffsetSpec, Position, Replicas, TopicLayout};
use std::collections::BTreeMap;
use std::time::Duration;
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::topics::TopicId;

/// Time for other managers to say where their partitions end. The response is sent without those
/// that are late.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of requests to other managers at the same time.
const ASKED_MAX: usize = 16;

pub(crate) async fn create(call: ApiRequest, body: TopicRequest) -> Result<TopicInfo, Error> {
    let broker = broker(&call)?;
    let size = |count: Option<u32>| count.map(|count| count as usize);
    let shape = TopicLayout {
        partitions: size(body.partitions),
        replicas: size(body.replicas),
    };
    let user = caller::user(&call);
    let creating = broker.create_topic(&user, &body.name, shape, body.settings, false);
    let topic = within(&call, creating).await?.map_err(|refusal| {
        // This lasts until an operator acts. A retry would end in a timeout that hides the reason.
        match call.api.handle.cluster().streams.check_removed(&body.name) {
            Err(late) if late.code == refusal.code => Error::new(Code::Conflict, late.message),
            _ => refused(refusal),
        }
    })?;
    Ok(topic_info(&call.api.handle.cluster(), &topic))
}

pub(crate) async fn list(call: ApiRequest) -> Result<TopicsAnswer, Error> {
    let broker = broker(&call)?;
    let (_, fresh) = call.cluster().await?;
    let prefix = call.get(&NAME_PREFIX).unwrap_or_default();
    let topics = broker.topics(None).into_iter();
    let topics = topics.filter(|topic| topic.name.starts_with(&prefix));
    let cluster = call.api.handle.cluster();
    let topics = topics.map(|topic| (topic.name.clone(), topic_info(&cluster, &topic)));
    let (topics, next_page) = page(&call, topics)?;
    Ok(TopicsAnswer {
        topics,
        next_page,
        fresh,
    })
}

pub(crate) async fn show(call: ApiRequest) -> Result<TopicAnswer, Error> {
    let broker = broker(&call)?;
    let (_, fresh) = call.cluster().await?;
    let topic = find_topic(&*broker, &call.required(&TOPIC))?;
    let place = |partition| TopicPartition {
        topic: topic.name.clone(),
        partition,
    };
    let numbered = || (0..).zip(&topic.partitions);
    let places = numbered().map(|(partition, _)| place(partition));
    let mut extents = extents(&call, &*broker, places.collect()).await;
    let partitions = numbered().map(|(partition, info)| {
        partition_info(&call, partition, info, extents.remove(&place(partition)))
    });
    Ok(TopicAnswer {
        partitions: partitions.collect(),
        replicas: topic_info(&call.api.handle.cluster(), &topic).replicas,
        settings: settings(&*broker, &topic.name)?,
        name: topic.name,
        fresh,
    })
}

pub(crate) async fn set(call: ApiRequest, body: SettingsRequest) -> Result<SettingsAnswer, Error> {
    let broker = broker(&call)?;
    let name = topic_to_write(&call, &*broker).await?.name;
    if body.replicas.is_some() && !body.settings.is_empty() {
        return Err(invalid("change `replicas` and `settings` in two requests"));
    }
    let edit = |own: &mut BTreeMap<String, String>| {
        for (setting, value) in &body.settings {
            match value {
                Some(value) => own.insert(setting.clone(), value.clone()),
                None => own.remove(setting),
            };
        }
        Ok(())
    };
    let user = caller::user(&call);
    let changing = match body.replicas {
        Some(count) => broker
            .replica_admin()
            .assign(&user, &name, Replicas::Count(count as usize)),
        None => broker.set_settings(&user, &name, &edit, false),
    };
    within(&call, changing).await?.map_err(refused)?;
    let settings = settings(&*broker, &name).map_err(Error::with_unknown_outcome)?;
    Ok(SettingsAnswer { name, settings })
}

pub(crate) async fn add_partitions(
    call: ApiRequest,
    body: PartitionsRequest,
) -> Result<TopicInfo, Error> {
    let broker = broker(&call)?;
    let name = topic_to_write(&call, &*broker).await?.name;
    let user = caller::user(&call);
    let growing = broker.grow_topic(&user, &name, body.partitions as usize, false);
    within(&call, growing).await?.map_err(refused)?;
    let topic = find_topic(&*broker, &name).map_err(Error::with_unknown_outcome)?;
    Ok(topic_info(&call.api.handle.cluster(), &topic))
}

pub(crate) async fn rebuild(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = call.required(&TOPIC);
    if !call.flag(&LOSE_RECORDS) {
        let message = format!(
            "a rebuild of topic {name} loses the records that are missing from its \
                     remaining replicas"
        );
        let hint = "accept that with `--lose-records` (API: `lose_records=true`)";
        return Err(Error::new(Code::Conflict, message).hint(hint));
    }
    call.commit(topics::Command::TopicRebuild { name }).await
}

pub(crate) async fn delete(call: ApiRequest) -> Result<RemovedAnswer, Error> {
    let broker = broker(&call)?;
    let name = topic_to_write(&call, &*broker).await?.name;
    let user = caller::user(&call);
    let deleting = broker.delete_topic(&user, &name, TopicId::NONE);
    within(&call, deleting).await?.map_err(refused)?;
    Ok(RemovedAnswer { name })
}

/// Answers only if this manager leads the partition: others may ask for it (`show_anywhere`).
pub(crate) async fn show_partition(call: ApiRequest) -> Result<PartitionAnswer, Error> {
    let broker = broker(&call)?;
    let (place, time_ms) = (place(&call)?, call.get(&AT_TIME));
    let shown = show_here(&call, &*broker, &place, time_ms).await;
    shown.map_err(|code| partition_error(&call, &*broker, &place, code))
}

/// A partition as its leader sees it. Asks the leader if that is another manager.
pub(crate) async fn show_anywhere(
    call: &ApiRequest,
    broker: &dyn Broker,
    place: &TopicPartition,
    time_ms: Option<u64>,
) -> Result<PartitionAnswer, Error> {
    let code = match show_here(call, broker, place, time_ms).await {
        Ok(partition) => return Ok(partition),
        Err(code) => code,
    };
    let error = partition_error(call, broker, place, code);
    match &error.leader {
        Some(leader) if error.code == Code::NotLeader => {
            let request = Call::<ShowPartition>::new()
                .with(&TOPIC, place.topic.clone())
                .with(&PARTITION, u64::try_from(place.partition).unwrap_or(0))
                .with_some(&AT_TIME, time_ms);
            ask(call, leader, request, ASK_TIMEOUT).await
        }
        _ => Err(error),
    }
}

async fn show_here(
    call: &ApiRequest,
    broker: &dyn Broker,
    place: &TopicPartition,
    time_ms: Option<u64>,
) -> Result<PartitionAnswer, ErrorCode> {
    broker::wait_for_leader(broker, place).await;
    let position = broker.position(place)?;
    let found_offset = match time_ms {
        None => None,
        Some(time_ms) => {
            let at = OffsetSpec::Time(i64::try_from(time_ms).unwrap_or(i64::MAX));
            let found = broker.find(place, at).await?;
            Some(found.map_or(position.end, |found| found.offset))
        }
    };
    let topic = broker
        .topics(Some(std::slice::from_ref(&place.topic)))
        .pop();
    let index = usize::try_from(place.partition).unwrap_or(usize::MAX);
    let info = topic.as_ref().and_then(|topic| topic.partitions.get(index));
    let info = info.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let extent = Extent::of(broker, place, position);
    Ok(PartitionAnswer {
        partition: partition_info(call, place.partition, info, Some(extent)),
        found_offset,
    })
}

pub(crate) async fn runbook_partitions(call: ApiRequest) -> Result<RunbookPartitions, Error> {
    let partitions = all_partitions(&call)?;
    let count = partitions.len() as u32;
    Ok(RunbookPartitions { count, partitions })
}

pub(crate) async fn runbook_partitions_of(call: ApiRequest) -> Result<RunbookPartitions, Error> {
    let id = call.required(&MEMBER).0;
    let member = i32::try_from(id).ok().and_then(|id| manager(&call, id));
    // A replica on a removed manager has its id as its name.
    let name = member.map_or_else(|| id.to_string(), |member| member.name);
    let mut partitions = all_partitions(&call)?;
    partitions.retain(|partition| partition.replicas.contains(&name));
    let count = partitions.len() as u32;
    Ok(RunbookPartitions { count, partitions })
}

pub(crate) async fn runbook_health(call: ApiRequest) -> Result<RunbookPartitionHealth, Error> {
    let partitions = all_partitions(&call)?.into_iter();
    let (healthy, unhealthy): (Vec<_>, Vec<_>) = partitions.partition(|partition| {
        !partition.leader.is_empty() && partition.in_sync.len() == partition.replicas.len()
    });
    Ok(RunbookPartitionHealth {
        healthy: healthy.len() as u32,
        unhealthy,
    })
}

pub(crate) async fn runbook_metadata(call: ApiRequest) -> Result<RunbookMetadata, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let streams = &cluster.streams;
    let brokers = streams.brokers.iter().map(|(id, broker)| RunbookBroker {
        id: *id,
        address: broker.address.clone(),
        listeners: broker.details.listeners.clone(),
    });
    let topics = streams.topics.iter().map(|(name, topic)| {
        let partitions = topic
            .partitions
            .iter()
            .filter_map(|group| streams.partitions.get(group));
        RunbookTopic {
            name: name.clone(),
            replicas: topic.replicas,
            settings: topic.settings.clone(),
            partitions: partitions
                .map(|partition| partition.replicas.clone())
                .collect(),
        }
    });
    Ok(RunbookMetadata {
        brokers: brokers.collect(),
        topics: topics.collect(),
        fresh,
    })
}

fn all_partitions(call: &ApiRequest) -> Result<Vec<RunbookPartition>, Error> {
    let topics = broker(call)?.topics(None).into_iter();
    let partitions = topics.flat_map(|topic| {
        let partitions = (0..).zip(topic.partitions);
        partitions.map(move |(partition, info)| {
            let info = partition_info(call, partition, &info, None);
            RunbookPartition {
                topic: topic.name.clone(),
                partition: info.partition,
                leader: info.leader.map(|leader| leader.name).unwrap_or_default(),
                replicas: info.replicas,
                in_sync: info.in_sync,
            }
        })
    });
    Ok(partitions.collect())
}

/// The records that a partition has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    start: i64,
    /// Offset after the last committed record.
    pub(crate) end: i64,
    bytes: Option<u64>,
    remote: Option<RemoteInfo>,
}

impl Extent {
    /// As this manager knows it.
    fn of(broker: &dyn Broker, place: &TopicPartition, position: Position) -> Extent {
        Extent {
            start: position.start,
            end: position.end,
            bytes: broker.bytes(place),
            remote: broker.remote(place).map(|remote| RemoteInfo {
                bytes: remote.bytes,
                local_start_offset: remote.local_start,
                problem: remote.problem,
            }),
        }
    }
}

/// The extents of partitions, as far as this manager or their leaders say them in time.
pub(crate) async fn extents(
    call: &ApiRequest,
    broker: &dyn Broker,
    places: Vec<TopicPartition>,
) -> BTreeMap<TopicPartition, Extent> {
    let mut found = BTreeMap::new();
    let mut unknown = Vec::new();
    for place in places {
        let Some(position) = broker.known_position(&place) else {
            unknown.push(place);
            continue;
        };
        let extent = Extent::of(broker, &place, position);
        // Only the leader knows the problems of remote storage.
        if extent.remote.is_some() && broker.position(&place).is_err() {
            unknown.push(place.clone());
        }
        found.insert(place, extent);
    }
    let until = call.api.clock.now().plus(ASK_TIMEOUT);
    for places in unknown.chunks(ASKED_MAX) {
        let left = until.since(call.api.clock.now());
        let asking = places
            .iter()
            .map(|place| show_anywhere(call, broker, place, None));
        let Ok(answers) = call.api.clock.timeout(left, join_all(asking)).await else {
            break;
        };
        let answers = answers.into_iter().map(|answer| {
            let partition = answer.ok()?.partition;
            Some(Extent {
                start: partition.start_offset?,
                end: partition.end_offset?,
                bytes: partition.bytes,
                remote: partition.remote,
            })
        });
        let known = places.iter().zip(answers);
        found.extend(known.filter_map(|(place, extent)| Some((place.clone(), extent?))));
    }
    found
}

pub(crate) fn topic_info(cluster: &state::ClusterState, topic: &broker::TopicInfo) -> TopicInfo {
    let partitions = &topic.partitions;
    let count = |is_so: fn(&broker::PartitionInfo) -> bool| {
        partitions
            .iter()
            .filter(|partition| is_so(partition))
            .count() as u32
    };
    let replicas = partitions
        .iter()
        .map(|partition| partition.replicas.len().max(partition.wanted));
    let replicas = replicas.max();
    TopicInfo {
        name: topic.name.clone(),
        partitions: partitions.len() as u32,
        replicas: replicas.unwrap_or(0) as u32,
        under_replicated: count(broker::PartitionInfo::is_under_replicated),
        without_leader: count(|partition| partition.leader.is_none()),
        full: cluster.streams.count_full(&topic.name),
    }
}

fn partition_info(
    call: &ApiRequest,
    partition: i32,
    info: &broker::PartitionInfo,
    extent: Option<Extent>,
) -> PartitionInfo {
    let name = |id: &i32| manager(call, *id).map_or_else(|| id.to_string(), |member| member.name);
    PartitionInfo {
        partition: partition.cast_unsigned(),
        leader: info.leader.and_then(|id| manager(call, id)),
        leader_epoch: info.leader_epoch,
        replicas: info.replicas.iter().map(name).collect(),
        in_sync: info.in_sync.iter().map(name).collect(),
        start_offset: extent.as_ref().map(|extent| extent.start),
        end_offset: extent.as_ref().map(|extent| extent.end),
        bytes: extent.as_ref().and_then(|extent| extent.bytes),
        remote: extent.and_then(|extent| extent.remote),
    }
}

fn settings(broker: &dyn Broker, topic: &str) -> Result<Vec<SettingInfo>, Error> {
    let settings = broker.settings(topic).map_err(refused)?.into_iter();
    let settings = settings.filter(|setting| setting.has_effect || !setting.is_default);
    let settings = settings.map(|setting| SettingInfo {
        name: setting.name.to_owned(),
        value: setting.value,
        is_default: setting.is_default,
        about: setting.about.to_owned(),
    });
    Ok(settings.collect())
}
