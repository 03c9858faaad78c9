//! Sites: what a standby reads of the primary's topics, and what it has of them.

use crate::site::SiteSource;
use base::error::Error;
use base::types::{GroupId, NodeId};
use bytes::Bytes;
pub use cluster_types::site_topics::{Origin, TopicCopies, TopicCopy, TopicCounters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The topics that a site shares with its peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteTopicsInfo {
    /// Names of topics, or their beginnings with a `*`.
    pub patterns: Vec<String>,
    /// The time of this response. The lag of a topic is the time since its `synced_ms`.
    pub time_ms: u64,
    /// What a standby has. Null on other sites.
    pub copies: Option<TopicCopies>,
    /// What a primary had when it took over. Null on other sites.
    pub takeover: Option<TopicCopies>,
    /// Why the site cannot follow the topics.
    pub problem: Option<String>,
}

/// The followed topics of a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteTopicsAnswer {
    pub source: SiteSource,
    pub patterns: Vec<String>,
    /// By name.
    pub topics: BTreeMap<String, SiteTopic>,
    pub counters: TopicCounters,
    /// Partitions with a greater number are newer than this list.
    pub last_group: GroupId,
}

/// A followed topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteTopic {
    /// Its id on this site.
    pub id: u64,
    pub origin: Origin,
    pub replicas: u32,
    pub settings: BTreeMap<String, String>,
    /// By number, from 0.
    pub partitions: Vec<SitePartition>,
}

/// A partition of a followed topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SitePartition {
    /// No other partition of this site ever has this number.
    pub group: GroupId,
    /// The id of its last leader; zero for none.
    pub leader: NodeId,
}

/// Requests records of partitions that one manager leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = SiteRecordsRequest::default())]
pub struct SiteRecordsRequest {
    /// The manager that gets the request passes it on to this one. Absent: it responds itself.
    pub leader: Option<NodeId>,
    /// The first ones get the bytes first.
    pub partitions: Vec<SiteOffset>,
    /// Approximate size of all records; at most 4 MiB.
    pub bytes_max: u64,
    /// For a failover: the version of the role `yielding`. The partitions then get no more records.
    pub fence: Option<u64>,
    /// From a response with offsets. Each partition then reports where this cut lies in it.
    pub cut_base64: Option<String>,
}

/// The next record of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SiteOffset {
    pub group: GroupId,
    pub offset: i64,
}

/// Records for a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteRecordsAnswer {
    pub source: SiteSource,
    /// In the order of the request.
    pub partitions: Vec<SiteRecords>,
}

/// The records of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteRecords {
    /// A protobuf message.
    DataBase64(String),
    /// Why it cannot be read now.
    Error(String),
}

/// Asks for a page of the offsets that groups have committed in followed topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = SiteOffsetsRequest::default())]
pub struct SiteOffsetsRequest {
    /// The last group that the caller has.
    pub after: Option<String>,
    /// If the page has this digest, it is left out.
    pub digest: Option<u64>,
    /// For a failover: the version of the role `yielding`. No offset or transaction is committed
    /// any more, and the response waits for the markers of the last transactions.
    pub fence: Option<u64>,
    /// Whether another manager has passed the request on to the coordinator of the groups.
    pub is_forwarded: bool,
}

/// Committed offsets for a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteOffsetsAnswer {
    pub source: SiteSource,
    pub digest: u64,
    /// The transactions whose offsets the page has; a protobuf message.
    pub cut_base64: String,
    /// A protobuf message.
    pub data_base64: Option<String>,
}

/// The content of a field `data_base64`.
pub fn decode_data(data_base64: String) -> Result<Bytes, Error> {
    crate::text::from_text("data", None, Some(data_base64)).map(Option::unwrap_or_default)
}
