//! What the operations for topics, records and consumer groups share: the broker, its errors, and
//! the managers that lead partitions.

use crate::server::request::{ApiRequest, invalid, not_found};
use api_types::params::{PARTITION, TOPIC};
use base::error::{Code, Error, Leader};
use kafka::Broker;
use kafka::broker::TopicInfo;
use std::sync::Arc;
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::topics::Refusal;

/// The broker, or how to get one.
pub(crate) fn broker(call: &ApiRequest) -> Result<Arc<dyn Broker>, Error> {
    call.api.streams.clone().ok_or_else(|| {
        let message = "this manager does not serve topics and consumer groups";
        Error::new(Code::Conflict, message).hint(
            "set `listen.kafka` in the configuration of all managers, such as 0.0.0.0:9092, and \
             restart them",
        )
    })
}

/// Waits for a change, at most as long as the request allows.
pub(crate) async fn within<T>(
    call: &ApiRequest,
    change: impl Future<Output = T>,
) -> Result<T, Error> {
    let clock = &call.api.clock;
    let left = call.api.handle.deadline(call.timeout()).since(clock.now());
    clock.timeout(left, change).await.map_err(|late| {
        let message = format!("the change was not confirmed within {:.1?}", late.after);
        Error::new(Code::Timeout, message).with_unknown_outcome()
    })
}

/// The manager with this id, as the error `not_leader` names it.
pub(crate) fn manager(call: &ApiRequest, id: i32) -> Option<Leader> {
    let members = call.api.handle.status().members;
    let found = members
        .into_iter()
        .find(|member| i32::try_from(member.member.id) == Ok(id))?;
    Some(Leader {
        id: base::types::NodeId(found.member.id),
        name: found.member.name,
        http: found.member.http,
    })
}

/// As [`manager`], unless it is this one.
pub(crate) fn other_manager(call: &ApiRequest, id: i32) -> Option<Leader> {
    manager(call, id).filter(|manager| manager.id != call.api.handle.status().id)
}

pub(crate) fn find_topic(broker: &dyn Broker, name: &str) -> Result<TopicInfo, Error> {
    let found = broker.topics(Some(&[name.to_owned()])).pop();
    found.ok_or_else(|| {
        let topics = broker.topics(None);
        not_found("topic", name, topics.iter().map(|topic| &*topic.name))
    })
}

/// The topic that a write names. If this manager does not know it, it may be new.
pub(crate) async fn topic_to_write(
    call: &ApiRequest,
    broker: &dyn Broker,
) -> Result<TopicInfo, Error> {
    let name = call.required(&TOPIC);
    if let Ok(topic) = find_topic(broker, &name) {
        return Ok(topic);
    }
    call.newest_cluster().await?;
    find_topic(broker, &name)
}

/// The partition that the path names.
pub(crate) fn place(call: &ApiRequest) -> Result<TopicPartition, Error> {
    let partition = call.required(&PARTITION);
    Ok(TopicPartition {
        topic: call.required(&TOPIC),
        partition: i32::try_from(partition)
            .map_err(|_| invalid(format!("there is no partition {partition}")))?,
    })
}

/// The error of a refused change of a topic.
pub(crate) fn refused(refusal: Refusal) -> Error {
    let error = Error::new(api_code(refusal.code), refusal.message);
    match refusal.code {
        // The change may be in a log.
        ErrorCode::RequestTimedOut | ErrorCode::KafkaStorageError => error.with_unknown_outcome(),
        _ => error,
    }
}

/// The error of a partition that cannot be used here, or does not exist.
pub(crate) fn partition_error(
    call: &ApiRequest,
    broker: &dyn Broker,
    place: &TopicPartition,
    code: ErrorCode,
) -> Error {
    let TopicPartition { topic, partition } = place;
    let info = match find_topic(broker, topic) {
        Ok(info) => info,
        Err(error) => return error,
    };
    let index = usize::try_from(*partition).unwrap_or(usize::MAX);
    let Some(known) = info.partitions.get(index) else {
        let count = info.partitions.len();
        let message = format!("topic {topic} has no partition {partition}");
        let hint = format!("it has {count}, from 0 to {}", count.saturating_sub(1));
        return Error::new(Code::NotFound, message).hint(hint);
    };
    let name = format!("partition {partition} of topic {topic}");
    let leader = known.leader.and_then(|id| other_manager(call, id));
    match (code, leader) {
        (ErrorCode::NotLeaderOrFollower, Some(leader)) => not_leader(&name, leader),
        (ErrorCode::NotLeaderOrFollower | ErrorCode::LeaderNotAvailable, _) => {
            let message = format!("{name} has no leader at the moment");
            Error::new(Code::NoLeader, message)
                .hint("retry in a few seconds; if this persists, run `seaworthy cluster health`")
        }
        _ => Error::new(api_code(code), format!("{name}: {}", reason(code))),
    }
}

pub(crate) fn not_leader(what: &str, leader: Leader) -> Error {
    let message = format!("{} is the leader of {what}, not this manager", leader.name);
    let hint = format!("send the request to {}", leader.http);
    Error::new(Code::NotLeader, message)
        .hint(hint)
        .leader(Some(leader))
}

/// The error of a request to a consumer group.
pub(crate) fn group_error(group: &str, code: ErrorCode) -> Error {
    let error = Error::new(
        api_code(code),
        format!("consumer group {group}: {}", reason(code)),
    );
    match code {
        ErrorCode::NonEmptyGroup | ErrorCode::GroupSubscribedToTopic => {
            error.hint("stop its members first; `seaworthy group inspect` lists them")
        }
        _ => error,
    }
}

/// What a code of Kafka's protocol means, for people.
pub(crate) fn reason(code: ErrorCode) -> String {
    let text = match code {
        ErrorCode::OffsetOutOfRange => "the offset does not exist",
        ErrorCode::MessageTooLarge => {
            "the records are longer than the setting `max.message.bytes` allows"
        }
        ErrorCode::InvalidTimestamp => {
            "a time exceeds `message.timestamp.after.max.ms` or `message.timestamp.before.max.ms`"
        }
        ErrorCode::KafkaStorageError => {
            "its storage has failed or is full, or the cluster is read-only"
        }
        ErrorCode::ReplicaNotAvailable => {
            "the records are in remote storage, which is slow or failing; see `topic inspect`"
        }
        ErrorCode::CoordinatorLoadInProgress => "its coordinator cannot reach the leader",
        ErrorCode::RequestTimedOut => "the request was not confirmed by a quorum in time",
        ErrorCode::CoordinatorNotAvailable | ErrorCode::NotCoordinator => {
            "no manager coordinates it at the moment"
        }
        ErrorCode::NonEmptyGroup
        | ErrorCode::GroupSubscribedToTopic
        | ErrorCode::UnknownMemberId
        | ErrorCode::RebalanceInProgress => "it has members",
        ErrorCode::GroupIdNotFound => "there is no such group",
        ErrorCode::NotLeaderOrFollower => "it has no leader at the moment",
        other => return format!("error {} ({other:?})", other.number()),
    };
    text.to_owned()
}

fn api_code(code: ErrorCode) -> Code {
    match code {
        ErrorCode::UnknownTopicOrPartition | ErrorCode::GroupIdNotFound => Code::NotFound,
        ErrorCode::TopicAlreadyExists
        | ErrorCode::ReassignmentInProgress
        | ErrorCode::NonEmptyGroup
        | ErrorCode::GroupSubscribedToTopic
        | ErrorCode::UnknownMemberId
        | ErrorCode::RebalanceInProgress => Code::Conflict,
        ErrorCode::InvalidTopic
        | ErrorCode::InvalidPartitions
        | ErrorCode::InvalidReplicationFactor
        | ErrorCode::InvalidReplicaAssignment
        | ErrorCode::InvalidConfig
        | ErrorCode::InvalidTimestamp
        | ErrorCode::InvalidGroupId
        | ErrorCode::InvalidRequest
        | ErrorCode::InvalidRecord => Code::InvalidArgument,
        ErrorCode::MessageTooLarge
        | ErrorCode::InvalidCommitOffsetSize
        | ErrorCode::OffsetMetadataTooLarge => Code::TooLarge,
        ErrorCode::NotLeaderOrFollower => Code::NotLeader,
        ErrorCode::LeaderNotAvailable
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::NotCoordinator => Code::NoLeader,
        ErrorCode::RequestTimedOut | ErrorCode::ReplicaNotAvailable => Code::Timeout,
        ErrorCode::KafkaStorageError => Code::Poisoned,
        _ => Code::Internal,
    }
}
