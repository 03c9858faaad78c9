//! Topics, their records, and consumer groups.

use crate::header::ReadHeader;
use crate::text::{from_text, to_text};
use base::error::{Error, Leader};
use base::types::NodeId;
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Creates a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = TopicRequest { name: "orders".to_owned(), partitions: Some(3), ..TopicRequest::default() })]
pub struct TopicRequest {
    /// 1 to 249 letters, digits, dots, underscores and hyphens.
    pub name: String,
    /// Number of partitions; absent: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Replication factor; absent: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// Settings that differ from the defaults, by Kafka's names, such as `retention.ms`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// Changes settings of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = SettingsRequest::example())]
pub struct SettingsRequest {
    /// New values by name. `null` returns a setting to its default. Others stay unchanged.
    #[serde(default)]
    pub settings: BTreeMap<String, Option<String>>,
    /// Instead of settings: the new number of replicas. They move after the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
}

impl SettingsRequest {
    fn example() -> Self {
        let settings = [("retention.ms".to_owned(), Some("86400000".to_owned()))];
        SettingsRequest {
            settings: settings.into(),
            replicas: None,
        }
    }
}

/// Adds partitions to a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = PartitionsRequest { partitions: 6 })]
pub struct PartitionsRequest {
    /// Number of partitions that the topic will have. It can only grow.
    pub partitions: u32,
}

/// A topic in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicInfo {
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Replicas of each partition.
    pub replicas: u32,
    /// Partitions with replicas that are missing or behind.
    pub under_replicated: u32,
    /// Partitions that cannot be used now, because they have no leader.
    pub without_leader: u32,
    /// Partitions that accept no records, because disks or size quotas are full.
    #[serde(default)]
    pub full: u32,
}

/// Response with all topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicsAnswer {
    /// Sorted by name.
    pub topics: Vec<TopicInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Response with one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicAnswer {
    pub name: String,
    /// Replicas that each partition should have.
    #[serde(default)]
    pub replicas: u32,
    pub settings: Vec<SettingInfo>,
    /// By number, from 0.
    pub partitions: Vec<PartitionInfo>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// A setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingInfo {
    pub name: String,
    pub value: String,
    /// True if the topic does not set it.
    pub is_default: bool,
    /// What the setting does.
    pub about: String,
}

/// Response with the settings of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingsAnswer {
    pub name: String,
    pub settings: Vec<SettingInfo>,
}

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionInfo {
    /// Number of the partition, from 0.
    pub partition: u32,
    /// The manager that reads and writes the partition; absent during an election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<Leader>,
    /// Number of the leadership. It grows with each change.
    pub leader_epoch: i32,
    /// Names of the managers with a replica.
    pub replicas: Vec<String>,
    /// Names of the managers whose replica is up to date.
    pub in_sync: Vec<String>,
    /// Offset of the first record; absent if no manager reported it in time, as the next fields.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_offset: Option<i64>,
    /// Offset after the last committed record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_offset: Option<i64>,
    /// Size of the records on the disk of one manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Absent unless the topic has remote storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<RemoteInfo>,
}

/// The remote storage of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RemoteInfo {
    /// Size of the records in remote storage.
    pub bytes: u64,
    /// Offset of the first record on the disks. Earlier ones are read from remote storage.
    pub local_start_offset: i64,
    /// Why uploads or reads fail; absent while they do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Response with one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionAnswer {
    #[serde(flatten)]
    pub partition: PartitionInfo,
    /// Offset of the first record that is not older than the requested time; the end of the
    /// partition if there is none. Absent if no time was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub found_offset: Option<i64>,
}

/// A header of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordHeader {
    pub name: String,
    /// Value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Value in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
}

impl RecordHeader {
    pub fn new(name: impl Into<String>, value: Option<&[u8]>) -> Self {
        let (value, value_base64) = value.map_or((None, None), to_text);
        RecordHeader {
            name: name.into(),
            value,
            value_base64,
        }
    }

    /// `None` for a null value.
    pub fn value_bytes(&self) -> Result<Option<Bytes>, Error> {
        from_text("value", self.value.clone(), self.value_base64.clone())
    }
}

/// A record to write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRecord {
    /// Key as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Key in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// Value as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Value in base64. Without a value, the record has a null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<RecordHeader>,
    /// Time of the record, milliseconds since the Unix epoch; absent: now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<i64>,
}

impl NewRecord {
    pub fn new(key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        let (key, key_base64) = key.map_or((None, None), to_text);
        let (value, value_base64) = value.map_or((None, None), to_text);
        NewRecord {
            key,
            key_base64,
            value,
            value_base64,
            ..NewRecord::default()
        }
    }

    pub fn key_bytes(&self) -> Result<Option<Bytes>, Error> {
        from_text("key", self.key.clone(), self.key_base64.clone())
    }

    /// `None` for a null value.
    pub fn value_bytes(&self) -> Result<Option<Bytes>, Error> {
        from_text("value", self.value.clone(), self.value_base64.clone())
    }
}

/// Writes records to one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ProduceRequest::example())]
pub struct ProduceRequest {
    /// Number of the partition. By default the one of the records' key, as Kafka's Java client
    /// chooses it, or any if no record has a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// At least one.
    pub records: Vec<NewRecord>,
}

impl ProduceRequest {
    fn example() -> Self {
        ProduceRequest {
            partition: None,
            records: vec![NewRecord::new(Some(b"customer-7"), Some(b"two apples"))],
        }
    }
}

/// Response to written records. They are durable on a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProducedAnswer {
    pub topic: String,
    pub partition: u32,
    /// Offset of the first record.
    pub offset: i64,
    /// Number of records.
    pub count: u32,
}

/// A record with its place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordInfo {
    pub offset: i64,
    /// Time of the record, milliseconds since the Unix epoch; -1 if it has none.
    pub time_ms: i64,
    /// Key, if it is UTF-8. A record without key has neither this nor the next field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Key in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// Value, if it is UTF-8. A null value has neither this nor the next field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Value in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<RecordHeader>,
}

impl RecordInfo {
    pub fn key_bytes(&self) -> Result<Option<Bytes>, Error> {
        from_text("key", self.key.clone(), self.key_base64.clone())
    }

    /// `None` for a null value.
    pub fn value_bytes(&self) -> Result<Option<Bytes>, Error> {
        from_text("value", self.value.clone(), self.value_base64.clone())
    }
}

/// Response with records of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordsAnswer {
    pub topic: String,
    pub partition: u32,
    pub records: Vec<RecordInfo>,
    /// The parameter `offset` of the next request.
    pub next_offset: i64,
    /// Offset of the first record of the partition.
    pub start_offset: i64,
    /// Offset after the last record that can be read: an open transaction begins here, or the
    /// partition ends.
    pub end_offset: i64,
}

/// A consumer group in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupInfo {
    pub name: String,
    /// Kafka's name of the state: `Empty`, `PreparingRebalance`, `CompletingRebalance` or `Stable`.
    pub state: String,
    /// Number of members.
    pub members: u32,
    /// Names of the topics with committed offsets.
    pub topics: Vec<String>,
}

/// Response with all consumer groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupsAnswer {
    /// Sorted by name.
    pub groups: Vec<GroupInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
}

/// Response with one consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupAnswer {
    pub name: String,
    /// Kafka's name of the state: `Empty`, `PreparingRebalance`, `CompletingRebalance` or `Stable`.
    pub state: String,
    /// How the members share the partitions, such as `range`; empty without members.
    pub assignor: String,
    pub members: Vec<GroupMember>,
    /// By topic and partition: those with a committed offset, and those that a member reads.
    pub offsets: Vec<GroupOffset>,
    /// Records that the group has not read yet, in all partitions. Absent if that is unknown for a
    /// partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<i64>,
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupMember {
    pub id: String,
    /// Name of a static member, which keeps its partitions when it restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
    /// Name that the client has chosen.
    pub client_id: String,
    /// Address of the client.
    pub host: String,
}

/// The position of a consumer group in a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupOffset {
    pub topic: String,
    pub partition: u32,
    /// The committed offset: the next record that the group will read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
    /// Offset after the last committed record of the partition; absent if no manager reported it in
    /// time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_offset: Option<i64>,
    /// Records that the group has not read yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<i64>,
    /// Id of the member that reads the partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
}

/// Sets the offsets of a consumer group without members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ResetRequest { to: ResetTo::Start, topic: None, partitions: Vec::new(), dry_run: false })]
pub struct ResetRequest {
    pub to: ResetTo,
    /// Only this topic; absent: all topics for which the group has offsets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Only these partitions of the topic; empty: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<u32>,
    /// Only return what would change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// Where a consumer group continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ResetTo {
    /// The first record of each partition.
    Start,
    /// The next new record of each partition.
    End,
    /// This offset, or the nearest one that exists.
    Offset(i64),
    /// The first record that is not older than this time, milliseconds since the Unix epoch.
    TimeMs(i64),
}

/// Response with the new offsets of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResetAnswer {
    pub name: String,
    /// By topic and partition.
    pub offsets: Vec<ResetOffset>,
    /// True if nothing was changed.
    pub dry_run: bool,
}

/// The old and the new position of a consumer group in a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResetOffset {
    pub topic: String,
    pub partition: u32,
    /// The committed offset before; absent if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<i64>,
    pub offset: i64,
}

/// Response to the removal of a topic or of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RemovedAnswer {
    pub name: String,
}

/// The brokers and topics of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookMetadata {
    pub brokers: Vec<RunbookBroker>,
    pub topics: Vec<RunbookTopic>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// A manager that serves Kafka clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookBroker {
    pub id: NodeId,
    /// The advertised address of its main listener.
    pub address: String,
    /// The advertised addresses of its named listeners.
    pub listeners: BTreeMap<String, String>,
}

/// A topic, without its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookTopic {
    pub name: String,
    /// Replicas that each partition should have.
    pub replicas: u32,
    /// The settings that differ from the defaults.
    pub settings: BTreeMap<String, String>,
    /// For each partition, the brokers that should have a replica. The first one should lead.
    pub partitions: Vec<Vec<NodeId>>,
}

/// Partitions, in the format of the runbooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookPartitions {
    pub count: u32,
    pub partitions: Vec<RunbookPartition>,
}

/// A partition, in the format of the runbooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookPartition {
    pub topic: String,
    pub partition: u32,
    /// Name of its leader; empty during an election.
    pub leader: String,
    /// Names of the managers with a replica.
    pub replicas: Vec<String>,
    /// Names of the managers whose replica is up to date.
    pub in_sync: Vec<String>,
}

/// Partitions without leader, or with replicas that are missing or behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookPartitionHealth {
    /// Number of all other partitions.
    pub healthy: u32,
    pub unhealthy: Vec<RunbookPartition>,
}

/// The partition for a key, chosen as Kafka's Java client does it (murmur2). kafka-python, kafkajs
/// and franz-go choose alike; librdkafka only with `partitioner=murmur2_random`.
pub fn partition_of_key(key: &[u8], partitions: u32) -> u32 {
    (murmur2(key) & 0x7fff_ffff) % partitions.max(1)
}

fn murmur2(key: &[u8]) -> u32 {
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ key.len() as u32;
    let (words, rest) = key.as_chunks::<4>();
    for word in words {
        let mut word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        word ^= word >> 24;
        hash = hash.wrapping_mul(FACTOR) ^ word.wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let rest = rest.iter().rev();
        hash ^= rest.fold(0, |all, byte| all << 8 | u32::from(*byte));
        hash = hash.wrapping_mul(FACTOR);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(FACTOR);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values are from the tests of Kafka's Java client.
    #[test]
    fn keys_go_to_the_partitions_of_the_java_client() {
        for (key, hash) in [
            ("21", -973_932_308_i32),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            (
                "lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8",
                -58_897_971,
            ),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), hash, "{key}");
        }
        assert_eq!(partition_of_key(b"abc", 10), 7);
        assert_eq!(partition_of_key(b"21", 1), 0);
    }
}
