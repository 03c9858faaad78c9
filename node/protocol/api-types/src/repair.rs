//! Tools for repairs: what a manager reaches, digests of its data, and automatic repair.

use crate::header::ReadHeader;
use base::types::{ClusterId, Index, NodeId, Role, Term};
pub use cluster_types::repair::{RepairSettings, RepairState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whom the responding manager reaches now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinksAnswer {
    pub cluster_id: ClusterId,
    pub id: NodeId,
    pub role: Role,
    pub term: Term,
    pub applied_index: Index,
    /// All members, also the responding one.
    pub members: Vec<MemberLink>,
    /// The workers that have called a manager which this one reaches.
    pub workers: Vec<WorkerLink>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberLink {
    pub id: NodeId,
    pub name: String,
    /// HTTP address, `host:port`.
    pub http: String,
    pub is_voter: bool,
    /// Why it did not respond to a request to its peer address. Null if it did.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerLink {
    pub name: String,
    /// The manager that it has called last, and the time since then. Null if it has called none.
    pub manager: Option<NodeId>,
    pub silent_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = VerifyRequest::default())]
pub struct VerifyRequest {
    /// Also read all records of the store, and compare them with the state hash.
    pub scan: bool,
    /// Also list the partitions.
    pub partitions: bool,
}

/// The hash of a replica's state after an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StateHash {
    pub index: Index,
    /// Hex.
    pub hash: String,
}

/// The state of the responding manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerifyAnswer {
    pub cluster_id: ClusterId,
    pub id: NodeId,
    /// Oldest first. All managers keep those of the same entries.
    pub hashes: Vec<StateHash>,
    /// What the scan has found. The manager then replaces its store.
    pub damage: Option<String>,
    pub partitions: Vec<VerifyPartition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerifyPartition {
    pub topic: String,
    pub partition: u32,
    /// Id of its Raft group.
    pub group: u64,
    /// The managers that must have a replica.
    pub voters: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = ReplicaRequest::default())]
pub struct ReplicaRequest {
    /// Id of the partition's Raft group.
    pub group: u64,
    /// Read the batches that begin at this offset or later, and before `end_offset`.
    pub start_offset: i64,
    pub end_offset: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaAnswer {
    /// Null if the manager has no open replica of the partition.
    pub replica: Option<ReplicaState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaState {
    /// Hashes of all commands and their results, oldest first.
    pub hashes: Vec<StateHash>,
    /// The first offset on this disk that is not compacted.
    pub start_offset: i64,
    pub end_offset: i64,
    /// Sum of the hashes of the requested batches before `next_offset`, hex. Null if the first one
    /// is missing or corrupt.
    pub records_hash: Option<String>,
    /// A request reads about 4 MiB. The next one continues here.
    pub next_offset: i64,
    /// Why the records cannot be read. The manager then copies them from another replica.
    pub damage: Option<String>,
}

/// Replaces the settings of automatic repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = RepairRequest::default())]
pub struct RepairRequest {
    /// Null turns it off.
    pub settings: Option<RepairSettings>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepairAnswer {
    #[serde(flatten)]
    pub state: RepairState,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}
