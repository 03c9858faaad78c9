//! What scenarios about streams add to the Kafka clients that all runs with streams have.

use serde::{Deserialize, Serialize};

/// Further topics and clients. They need `workload.streams`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Streams {
    /// Replicas of the topics that have several; three by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// Partitions of the further topic `wide`; zero for no such topic.
    pub partitions: u32,
    /// Members of the consumer group `steady`. They read `wide`, and never leave by themselves.
    pub members: u32,
    /// Topics whose first partition gets enough records to fill segments.
    pub bulk: Vec<Topic>,
    /// Topics whose first partition a consumer reads from the start, again and again.
    pub replay: Vec<Topic>,
    /// Topics whose first partition has a consumer that pauses for seconds after each answer.
    pub slow: Vec<Topic>,
    /// At the end, an operator rebuilds the partitions that have only one replica left.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rebuild: bool,
}

impl Streams {
    pub fn is_empty(&self) -> bool {
        *self == Streams::default()
    }
}

/// Topics that all runs with streams have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// Keeps all records.
    Replicated,
    /// Keeps all records, and has one replica.
    Single,
    /// Has a size limit.
    Short,
    Compacted,
}

impl Topic {
    pub fn name(self) -> &'static str {
        match self {
            Topic::Replicated => "replicated",
            Topic::Single => "single",
            Topic::Short => "short",
            Topic::Compacted => "compacted",
        }
    }
}

/// A replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replica {
    Leader,
    Follower,
}
