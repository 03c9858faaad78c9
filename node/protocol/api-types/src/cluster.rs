//! Members of the cluster, and the health of a node.

use crate::conditions::HealthCondition;
use base::feature_level::Release;
use base::types::{ClusterId, ClusterOrigin, Incarnation, Index, NodeId, Revision, Role, Term};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// How clients reach the cluster now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Discovery {
    pub cluster_id: ClusterId,
    /// HTTP addresses of the managers, `host:port`.
    pub endpoints: Vec<String>,
    /// Fingerprint of the CA. Absent while some managers may still use the previous one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// What a joining machine sends to whoever connects to the ports of a [`JoinCheckRequest`].
pub const JOIN_CHECK_GREETING: &[u8] = b"seaworthy join check\n";

/// Asks a manager to connect to a machine that is about to join.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = JoinCheckRequest::default())]
pub struct JoinCheckRequest {
    /// At most eight addresses, `ip:port`.
    pub addresses: Vec<String>,
}

/// What a manager has found out about a joining machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinCheckResponse {
    /// The manager's wall clock, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The addresses at which no joining machine responded.
    pub unreachable: Vec<String>,
}

/// Adds a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = MemberRequest::example())]
pub struct MemberRequest {
    /// Name, unique in the cluster.
    pub name: String,
    /// Peer address, `host:port`.
    pub peer: String,
    /// HTTP address, `host:port`.
    pub http: String,
}

impl MemberRequest {
    fn example() -> Self {
        MemberRequest {
            name: "n4".to_owned(),
            peer: "10.0.0.4:7000".to_owned(),
            http: "10.0.0.4:8000".to_owned(),
        }
    }
}

/// Transfers leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = TransferRequest::default())]
pub struct TransferRequest {
    /// The new leader; if absent or zero, the current leader chooses.
    pub to: NodeId,
}

/// Removes a manager, in the format of the runbooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = RunbookLeave { broker_id: NodeId(2) })]
pub struct RunbookLeave {
    /// The id of the member.
    pub broker_id: NodeId,
}

/// Response to a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberAnswer {
    /// The changed member; after a transfer the new leader.
    pub id: NodeId,
}

/// A member, as seen by the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberInfo {
    pub id: NodeId,
    pub name: String,
    /// Peer address, `host:port`.
    pub peer: String,
    /// HTTP address, `host:port`.
    pub http: String,
    /// Incarnation of the member's data directory; zero until the member has connected.
    pub incarnation: Incarnation,
    pub role: Role,
    /// Last entry that the member is known to have. Only the leader reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub match_index: Option<Index>,
    /// Number of entries that the member is behind. Only the leader reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_lag: Option<u64>,
    /// Whether the leader had recent contact with the member. Only the leader reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<bool>,
    /// The member's binary. Absent if the responding node is not connected to the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
}

/// The cluster, as seen by the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterAnswer {
    pub cluster_id: ClusterId,
    /// When and by which nodes the cluster was created; absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<ClusterOrigin>,
    /// Id of the responding node.
    pub id: NodeId,
    /// Name of the responding node.
    pub name: String,
    /// Known leader; zero if none.
    pub leader: NodeId,
    pub term: Term,
    pub commit_index: Index,
    pub applied_index: Index,
    pub revision: Revision,
    /// What the members may write: see `/v1/cluster/upgrade`.
    #[serde(default)]
    pub feature_level: u32,
    /// Members in the applied state. Only the leader reports their lag and activity.
    pub members: Vec<MemberInfo>,
}

/// A finished snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotAnswer {
    /// File name in the data directory. The field name is the one of the runbooks.
    pub snapshot: String,
    pub message: String,
    /// Last entry in the snapshot.
    pub index: Index,
    /// Term of that entry.
    pub term: Term,
    /// Revision of the snapshot.
    pub revision: Revision,
    /// Size of the file, bytes.
    pub bytes: u64,
    /// Checksum of the contents (xxh3-64, hex).
    pub checksum: String,
}

/// Health of a node or component.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum HealthStatus {
    Healthy,
    /// Works with restrictions and needs attention.
    Degraded,
    /// Does not work.
    Unhealthy,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Component {
    pub status: HealthStatus,
    /// The reason, in one sentence.
    pub message: String,
}

/// The components of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Components {
    pub raft: Component,
    /// Log and store.
    pub storage: Component,
    /// The HTTP API.
    pub api: Component,
}

/// The health of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthAnswer {
    /// Degraded if one of the conditions is a failure; unhealthy if this node has failed.
    pub status: HealthStatus,
    /// Name of the node.
    pub node: String,
    /// When and by which nodes the cluster was created; absent if unknown. A cluster that is
    /// younger than expected has replaced one whose data was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<ClusterOrigin>,
    /// The worst failure of each component of this node.
    pub components: Components,
    /// What needs attention, the worst first: of this node, and of the cluster without names.
    #[serde(default)]
    pub conditions: Vec<HealthCondition>,
    /// Last entry that the node has applied.
    #[serde(default)]
    pub applied_index: Index,
    /// The disk with the data directory. Absent until it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskSpace>,
    /// Whether the node knows that it was removed from the cluster. Absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_removed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskSpace {
    pub free_bytes: u64,
    pub size_bytes: u64,
    /// When it will be full if it fills as on the last day, seconds from now. Absent if it does not
    /// fill within a year, or if the node has run for less than an hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_in_s: Option<u64>,
}

/// The latest requests to this node that took long.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SlowRequestsAnswer {
    /// The newest first.
    pub requests: Vec<SlowRequest>,
}

/// A request that took at least half a second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SlowRequest {
    /// When it arrived, milliseconds since the Unix epoch.
    pub time_ms: u64,
    pub took_ms: u64,
    /// `http`, `etcd` or `kafka`.
    #[serde(default)]
    pub protocol: String,
    /// The client's address.
    #[serde(default)]
    pub client: String,
    /// Name of the operation in this document, or in its protocol.
    pub operation: String,
    /// Empty for etcd and Kafka, as is `path`.
    pub method: String,
    /// Without the query, and cut off after 200 characters.
    pub path: String,
    /// The HTTP status, gRPC status code or Kafka error code (65535 for -1).
    pub status: u16,
}

/// The health of the cluster, as the responding manager sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ManagersHealthAnswer {
    /// Degraded if one of the conditions is a failure.
    pub status: HealthStatus,
    /// One sentence about the worst conditions.
    pub headline: String,
    /// What needs attention, the worst first; at most 100 of each kind.
    pub conditions: Vec<HealthCondition>,
    /// Sorted by id.
    pub managers: Vec<ManagerHealth>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ManagerHealth {
    pub id: NodeId,
    pub name: String,
    /// Absent if the manager does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthAnswer>,
    /// Why it does not respond; empty if it does.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unreachable: String,
}

/// The node knows a leader and has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadyAnswer {
    /// Always true: otherwise the response is an error.
    pub ready: bool,
}

/// The process need not be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LiveAnswer {
    /// Always true: otherwise the response is an error.
    pub live: bool,
}

/// Statistics of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StatsAnswer {
    /// Version of the binary.
    pub version: String,
    pub uptime_ms: u64,
    /// Status of the node, for people: the fields may change.
    pub node: Map<String, Value>,
    /// Limits of the API, for people: the fields may change.
    pub limits: Map<String, Value>,
    pub timing: TimingSettings,
    pub store: StoreStats,
    pub wal: WalStats,
    pub http: HttpStats,
    /// Absent if the system does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<ProcessStats>,
}

/// The settings of a manager that decide how fast it reacts to failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimingSettings {
    /// Of heartbeats and elections: `lan`, `edge` or `wan`.
    #[schemars(with = "String")]
    pub profile: base::knobs::Profile,
    /// Time without contact until a worker is marked down.
    pub down_after_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoreStats {
    pub key_count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WalStats {
    pub size_bytes: u64,
    /// Number of segment files.
    pub segments: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HttpStats {
    /// Number of open connections.
    pub connections: u64,
}

/// Resource usage of the process. Some values are missing on some systems.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ProcessStats {
    pub pid: u32,
    /// CPU time so far, of all cores.
    pub cpu_seconds: f64,
    /// Bytes written to disks so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_bytes: Option<u64>,
    /// Memory in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rss_bytes: Option<u64>,
}

/// The members, in the format of the runbooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookNodes {
    pub nodes: Vec<RunbookNode>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookNode {
    pub id: u64,
    /// Peer address, `host:port`.
    pub address: String,
    pub suffrage: Suffrage,
}

/// Whether a member votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Suffrage {
    Voter,
    Nonvoter,
}

/// The leader, in the format of the runbooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunbookLeader {
    /// HTTP address of the leader; empty if unknown.
    pub leader: String,
    /// Role of the responding node.
    pub state: Role,
}

/// The Raft state of a node, in the format of the runbooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RaftState {
    pub state: Role,
    pub term: Term,
    /// Known leader; zero if none.
    pub leader: NodeId,
    pub first_index: Index,
    pub last_index: Index,
    pub commit_index: Index,
    pub applied_index: Index,
    /// Elections since the start of the node.
    pub elections: u64,
    /// Digest of the state at `applied_index`, hex.
    pub state_hash: String,
}
