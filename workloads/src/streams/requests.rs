//! Kafka's requests with their keys and responses, and short ways to write the common ones.

use super::history::TopicPartition;
use bytes::Bytes;
use kafka::apis;
pub(super) use kafka::messages::{
    acls::*, admin::*, cluster::*, consumers::*, groups::*, records::*, replicas::*,
    transactions::*,
};
use kafka::wire::Wire;
use std::fmt::Debug;
use stream::topics::TopicId;

/// The requests that are never generated, with the reason.
pub const KAFKA_EXCUSED: &[(&str, &str)] = &[];

/// The names of all requests that a broker serves.
pub fn kafka_requests() -> impl Iterator<Item = &'static str> {
    apis::APIS.iter().map(|api| api.name)
}

pub trait Request: Wire + Debug + Sync {
    const KEY: i16;
    type Response: Wire + Debug + Send;
}

macro_rules! requests {
    ($($key:ident: $request:ident => $response:ident,)*) => {$(
        impl Request for $request {
            const KEY: i16 = apis::$key;
            type Response = $response;
        }
    )*};
}

requests! {
    PRODUCE: ProduceRequest => ProduceResponse,
    FETCH: FetchRequest => FetchResponse,
    LIST_OFFSETS: ListOffsetsRequest => ListOffsetsResponse,
    METADATA: MetadataRequest => MetadataResponse,
    OFFSET_COMMIT: OffsetCommitRequest => OffsetCommitResponse,
    OFFSET_FETCH: OffsetFetchRequest => OffsetFetchResponse,
    FIND_COORDINATOR: FindCoordinatorRequest => FindCoordinatorResponse,
    JOIN_GROUP: JoinGroupRequest => JoinGroupResponse,
    HEARTBEAT: HeartbeatRequest => HeartbeatResponse,
    LEAVE_GROUP: LeaveGroupRequest => LeaveGroupResponse,
    SYNC_GROUP: SyncGroupRequest => SyncGroupResponse,
    DESCRIBE_GROUPS: DescribeGroupsRequest => DescribeGroupsResponse,
    LIST_GROUPS: ListGroupsRequest => ListGroupsResponse,
    SASL_HANDSHAKE: SaslHandshakeRequest => SaslHandshakeResponse,
    API_VERSIONS: ApiVersionsRequest => ApiVersionsResponse,
    CREATE_TOPICS: CreateTopicsRequest => CreateTopicsResponse,
    DELETE_TOPICS: DeleteTopicsRequest => DeleteTopicsResponse,
    DELETE_RECORDS: DeleteRecordsRequest => DeleteRecordsResponse,
    INIT_PRODUCER_ID: InitProducerIdRequest => InitProducerIdResponse,
    OFFSET_FOR_LEADER_EPOCH: OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse,
    ADD_PARTITIONS_TO_TXN: AddPartitionsToTxnRequest => AddPartitionsToTxnResponse,
    ADD_OFFSETS_TO_TXN: AddOffsetsToTxnRequest => AddOffsetsToTxnResponse,
    END_TXN: EndTxnRequest => EndTxnResponse,
    TXN_OFFSET_COMMIT: TxnOffsetCommitRequest => TxnOffsetCommitResponse,
    DESCRIBE_ACLS: DescribeAclsRequest => DescribeAclsResponse,
    CREATE_ACLS: CreateAclsRequest => CreateAclsResponse,
    DELETE_ACLS: DeleteAclsRequest => DeleteAclsResponse,
    DESCRIBE_CONFIGS: DescribeConfigsRequest => DescribeConfigsResponse,
    ALTER_CONFIGS: AlterConfigsRequest => AlterConfigsResponse,
    DESCRIBE_LOG_DIRS: DescribeLogDirsRequest => DescribeLogDirsResponse,
    SASL_AUTHENTICATE: SaslAuthenticateRequest => SaslAuthenticateResponse,
    CREATE_PARTITIONS: CreatePartitionsRequest => CreatePartitionsResponse,
    DELETE_GROUPS: DeleteGroupsRequest => DeleteGroupsResponse,
    INCREMENTAL_ALTER_CONFIGS: IncrementalAlterConfigsRequest => AlterConfigsResponse,
    ALTER_REASSIGNMENTS: AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse,
    LIST_REASSIGNMENTS: ListPartitionReassignmentsRequest => ListPartitionReassignmentsResponse,
    OFFSET_DELETE: OffsetDeleteRequest => OffsetDeleteResponse,
    DESCRIBE_CLUSTER: DescribeClusterRequest => DescribeClusterResponse,
    DESCRIBE_PRODUCERS: DescribeProducersRequest => DescribeProducersResponse,
    DESCRIBE_TRANSACTIONS: DescribeTransactionsRequest => DescribeTransactionsResponse,
    LIST_TRANSACTIONS: ListTransactionsRequest => ListTransactionsResponse,
    CONSUMER_GROUP_HEARTBEAT: ConsumerGroupHeartbeatRequest => ConsumerGroupHeartbeatResponse,
    CONSUMER_GROUP_DESCRIBE: ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse,
}

/// A message whose other fields have their defaults.
macro_rules! message {
    ($name:ident $(, $field:ident $(: $value:expr)?)* $(,)?) => {{
        #[allow(clippy::needless_update, reason = "it depends on the message")]
        let message = $name { $($field $(: $value)?,)* ..Default::default() };
        message
    }};
}
pub(super) use message;

/// A partition with the id of its topic: the version decides whether name or id is sent.
pub(super) type Target<'a> = (&'a TopicPartition, TopicId);

/// Lists adjacent partitions of one topic in one entry, as real clients do.
pub(super) fn merge_topics<T, P>(
    topics: &mut Vec<T>,
    parts: impl Fn(&mut T) -> (&String, &mut Vec<P>),
) {
    topics.dedup_by(|next, first| {
        let (next, first) = (parts(next), parts(first));
        if next.0 == first.0 {
            first.1.append(next.1);
        }
        next.0 == first.0
    });
}

pub(super) fn produce((place, topic_id): Target<'_>, batch: Bytes) -> ProduceRequest {
    let partition = message!(ProducePartition, index: place.partition, records: Some(batch));
    let (name, partition_data) = (place.topic.clone(), vec![partition]);
    let topic = message!(ProduceTopic, name, topic_id, partition_data);
    message!(ProduceRequest, acks: -1, timeout_ms: 10_000, topic_data: vec![topic])
}

pub(super) fn fetch((place, topic_id): Target<'_>, fetch_offset: i64, epoch: i32) -> FetchRequest {
    let partition = message!(FetchPartition, partition: place.partition, fetch_offset,
        current_leader_epoch: epoch, partition_max_bytes: 64 << 10);
    let partitions = vec![partition];
    let topic = message!(FetchTopic, topic: place.topic.clone(), topic_id, partitions);
    message!(FetchRequest, min_bytes: 1, topics: vec![topic])
}

pub(super) fn list_offsets(place: &TopicPartition, timestamp: i64) -> ListOffsetsRequest {
    let partition = message!(ListOffsetsPartition, partition_index: place.partition, timestamp);
    let topic = message!(ListOffsetsTopic, name: place.topic.clone(), partitions: vec![partition]);
    message!(ListOffsetsRequest, topics: vec![topic])
}

pub(super) fn end_of_epoch(
    place: &TopicPartition,
    leader_epoch: i32,
    current: i32,
) -> OffsetForLeaderEpochRequest {
    let partition = message!(EpochPartition, partition: place.partition, leader_epoch,
        current_leader_epoch: current);
    let topic = message!(EpochTopic, topic: place.topic.clone(), partitions: vec![partition]);
    message!(OffsetForLeaderEpochRequest, topics: vec![topic])
}

pub(super) fn delete_records(place: &TopicPartition, offset: i64) -> DeleteRecordsRequest {
    let partition = message!(DeleteRecordsPartition, partition_index: place.partition, offset);
    let name = place.topic.clone();
    let topic = message!(DeleteRecordsTopic, name, partitions: vec![partition]);
    message!(DeleteRecordsRequest, topics: vec![topic])
}

pub(super) fn describe_producers(place: &TopicPartition) -> DescribeProducersRequest {
    let partition_indexes = vec![place.partition];
    let topic = message!(ProducersTopic, name: place.topic.clone(), partition_indexes);
    message!(DescribeProducersRequest, topics: vec![topic])
}

/// Asks for all topics if there are no `names`.
pub(super) fn metadata(names: &[impl AsRef<str>]) -> MetadataRequest {
    let topics = names
        .iter()
        .map(|name| MetadataRequestTopic::named(name.as_ref()));
    let topics = (!names.is_empty()).then(|| topics.collect());
    message!(MetadataRequest, topics, allow_auto_topic_creation: false)
}

pub(super) fn config((name, value): (&str, &str)) -> ConfigValue {
    message!(ConfigValue, name: name.into(), value: Some(value.into()))
}

pub(super) fn create_topic(
    name: &str,
    (num_partitions, replication_factor): (i32, i16),
    configs: Vec<ConfigValue>,
) -> CreateTopicsRequest {
    let topic = message!(NewTopic, name: name.into(), num_partitions, replication_factor, configs);
    message!(CreateTopicsRequest, topics: vec![topic])
}

pub(super) fn delete_topic(name: &str) -> DeleteTopicsRequest {
    let topic = message!(TopicToDelete, name: Some(name.into()));
    message!(DeleteTopicsRequest, topics: vec![topic], topic_names: vec![name.into()])
}

pub(super) fn grow(name: &str, count: i32, validate_only: bool) -> CreatePartitionsRequest {
    let topic = message!(GrowingTopic, name: name.into(), count);
    message!(CreatePartitionsRequest, topics: vec![topic], validate_only)
}

pub(super) fn reassign(
    name: &str,
    replicas: Option<Vec<i32>>,
) -> AlterPartitionReassignmentsRequest {
    let partitions = vec![message!(ReassignPartition, replicas)];
    let topic = message!(ReassignTopic, name: name.into(), partitions);
    message!(AlterPartitionReassignmentsRequest, topics: vec![topic])
}

pub(super) fn describe_configs(resource_type: i8, name: &str) -> DescribeConfigsRequest {
    let resource = message!(DescribeConfigsResource, resource_type, resource_name: name.into());
    message!(DescribeConfigsRequest, resources: vec![resource])
}

pub(super) fn alter_configs(topic: &str, configs: Vec<ConfigValue>) -> AlterConfigsRequest {
    let resource_name = topic.into();
    let resource = message!(AlterConfigsResource, resource_type: 2, resource_name, configs);
    message!(AlterConfigsRequest, resources: vec![resource])
}

pub(super) fn change_config(
    topic: &str,
    config_operation: i8,
    (name, value): (&str, &str),
) -> IncrementalAlterConfigsRequest {
    let (resource_name, value) = (topic.into(), Some(value.into()));
    let configs = vec![message!(ConfigChange, name: name.into(), config_operation, value)];
    let resource = message!(IncrementalResource, resource_type: 2, resource_name, configs);
    message!(IncrementalAlterConfigsRequest, resources: vec![resource])
}

pub(super) fn find_coordinator(key_type: i8, key: &str) -> FindCoordinatorRequest {
    message!(FindCoordinatorRequest, key_type, key: key.into(), coordinator_keys: vec![key.into()])
}

pub(super) fn commit_topic((place, topic_id): Target<'_>, offset: CommitPartition) -> CommitTopic {
    let partitions = vec![CommitPartition {
        partition_index: place.partition,
        ..offset
    }];
    message!(CommitTopic, name: place.topic.clone(), topic_id, partitions)
}

/// Asks for all offsets of the group if there are no `targets`.
pub(super) fn fetch_offsets(group: &str, targets: &[Target<'_>]) -> OffsetFetchRequest {
    let topics = targets.iter().map(|&(place, topic_id)| {
        let partition_indexes = vec![place.partition];
        message!(OffsetFetchTopic, name: place.topic.clone(), topic_id, partition_indexes)
    });
    let topics = (!targets.is_empty()).then(|| Vec::from_iter(topics));
    let groups = vec![message!(OffsetFetchGroup, group_id: group.into(), topics: topics.clone())];
    message!(OffsetFetchRequest, group_id: group.into(), topics, groups)
}

/// The offsets of the only group, in any version.
pub(super) fn offsets_in(mut response: OffsetFetchResponse) -> Vec<CommittedTopic> {
    response
        .groups
        .pop()
        .map_or(response.topics, |group| group.topics)
}

pub(super) fn delete_offset(group: &str, place: &TopicPartition) -> OffsetDeleteRequest {
    let partitions = vec![message!(OffsetDeletePartition, partition_index: place.partition)];
    let topic = message!(OffsetDeleteTopic, name: place.topic.clone(), partitions);
    message!(OffsetDeleteRequest, group_id: group.into(), topics: vec![topic])
}

pub(super) fn leave(group: &str, member: &str) -> LeaveGroupRequest {
    let members = vec![message!(LeavingMember, member_id: member.into())];
    message!(LeaveGroupRequest, group_id: group.into(), member_id: member.into(), members)
}
