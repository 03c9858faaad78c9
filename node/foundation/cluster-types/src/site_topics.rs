//! The topics that two sites share, and how much of them a standby has. Their records are not here:
//! they go from the log of each partition to that of its copy.

use crate::site::Site;
use base::types::ClusterId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Name of the partition that holds the committed offsets of consumer groups. No topic has it.
pub const OFFSETS: &str = "__consumer_offsets";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteTopics {
    /// Names of topics, or their beginnings with a `*`. Sorted, and the same on both sites.
    pub patterns: Vec<String>,
    /// The topics that this site has created as copies.
    pub origins: BTreeMap<String, Origin>,
    /// What this standby has.
    pub copies: TopicCopies,
    /// What this primary had when it took over.
    pub takeover: Option<TopicCopies>,
    /// Why the leader cannot follow the topics.
    pub problem: Option<String>,
}

/// Identifies a topic on both sites. A later topic of the same name has another origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Origin {
    /// The cluster in which it was created.
    pub cluster_id: ClusterId,
    /// Its id there.
    pub topic_id: u64,
}

/// What a standby has of the primary's topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicCopies {
    /// Topics that the primary has created or removed since this time may be unknown. Null before
    /// the first contact.
    pub listed_ms: Option<u64>,
    /// Counts the cuts: places in all partitions that split no transaction. A forced failover goes
    /// back to the last one.
    pub cut: u64,
    /// By name.
    pub topics: BTreeMap<String, TopicCopy>,
}

/// What a standby has of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicCopy {
    pub origin: Origin,
    /// It has the records and committed offsets that were acknowledged before this time. Null
    /// before the first complete copy.
    pub synced_ms: Option<u64>,
    /// For each partition: it has the records before this offset, and the ends of their
    /// transactions.
    pub offsets: Vec<i64>,
    /// Offsets that it lacked at the last contact.
    pub lag_records: u64,
    /// Their size; an estimate.
    pub lag_bytes: u64,
}

/// What a standby copies of a topic, besides its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowedTopic {
    pub name: String,
    pub origin: Origin,
    pub partitions: u32,
    pub replicas: u32,
    pub settings: BTreeMap<String, String>,
}

/// The greatest numbers that the clients of a site may have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicCounters {
    pub leader_epoch: i32,
    pub producer_id: i64,
}

/// A change of the topics of a standby.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicChange {
    /// Creates a topic, or gives it these settings and partitions.
    Put(FollowedTopic),
    Remove(String),
    /// Raises the counters of this site above these of the primary.
    Raise(TopicCounters),
    /// Refused unless the site has these patterns, and its topics have these ids.
    Progress {
        patterns: Vec<String>,
        ids: Vec<(String, u64)>,
        copies: TopicCopies,
    },
    Problem(Option<String>),
}

/// Whether one of the patterns selects the topic `name`.
pub fn matches(patterns: &[String], name: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| match pattern.strip_suffix('*') {
            Some(start) => name.starts_with(start),
            None => name == pattern,
        })
}

impl SiteTopics {
    pub fn is_empty(&self) -> bool {
        *self == SiteTopics::default()
    }

    /// Whether the sites share this topic. For [`OFFSETS`]: whether they share any.
    pub fn follows(&self, name: &str) -> bool {
        matches(&self.patterns, name) || name == OFFSETS && !self.patterns.is_empty()
    }

    /// The origin of a topic of this site, which is the cluster `cluster_id`.
    pub fn origin(&self, cluster_id: ClusterId, name: &str, topic_id: u64) -> Origin {
        let own = Origin {
            cluster_id,
            topic_id,
        };
        self.origins.get(name).copied().unwrap_or(own)
    }
}

impl TopicCopies {
    /// The standby has everything in topics that was acknowledged before this time.
    pub fn synced_ms(&self) -> Option<u64> {
        let times = self.topics.values().map(|topic| topic.synced_ms);
        times.fold(self.listed_ms, Option::min)
    }
}

impl Site {
    /// As [`Site::synced_ms`], and for the followed topics, too.
    pub fn all_synced_ms(&self) -> Option<u64> {
        if self.topics.patterns.is_empty() {
            self.synced_ms
        } else {
            self.synced_ms.min(self.topics.copies.synced_ms())
        }
    }
}
