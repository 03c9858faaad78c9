//! Brokers: their replicas, drains, and rebalances.

use crate::header::ReadHeader;
use base::types::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

/// Partitions that a rebalance moves at a time, unless the request names a number.
pub const MAX_MOVES_DEFAULT: u32 = 4;

/// All brokers, by id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrokersAnswer {
    pub brokers: Vec<BrokerInfo>,
    /// Partitions of which a replica moves now.
    pub moving: usize,
    /// Partitions that the rebalance in progress, or else a new one, has yet to change.
    pub unbalanced: usize,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// A manager that serves Kafka clients. The numbers include the partition of committed offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrokerInfo {
    pub id: NodeId,
    pub name: String,
    /// The address for Kafka clients.
    pub address: String,
    /// Its failure domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    pub state: BrokerState,
    /// Replicas that it has or is getting.
    pub replicas: usize,
    /// Partitions that it leads.
    pub leaders: usize,
}

/// Whether a broker gets replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BrokerState {
    /// It gets replicas.
    Active,
    /// Its replicas move to other brokers.
    Draining,
    /// It has no replicas, and gets none.
    Drained,
    /// Its manager is being removed.
    Leaving,
}

/// Starts a rebalance, or changes the budget of the one in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = RebalanceRequest { max_moves: NonZeroU32::new(2), dry_run: false })]
pub struct RebalanceRequest {
    /// Maximum number of partitions that move at a time; 4 if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_moves: Option<NonZeroU32>,
    /// Only return what would change.
    pub dry_run: bool,
}

/// A rebalance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebalanceAnswer {
    pub in_progress: bool,
    /// The budget of the rebalance in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_moves: Option<u32>,
    /// Partitions that the rebalance in progress is done with.
    pub completed: usize,
    /// What is left to do; after a dry run, what would be done.
    pub moves: Vec<PartitionMove>,
}

/// A change of a partition. Brokers are given by name; the first is the preferred leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionMove {
    pub topic: String,
    pub partition: u32,
    pub from: Vec<String>,
    pub to: Vec<String>,
    /// Whether it moves now.
    pub started: bool,
}
