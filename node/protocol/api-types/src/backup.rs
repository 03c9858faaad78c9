//! Backups: the snapshot that a manager takes for one, the recovery key, and the workers of the
//! cluster that was restored.

use base::types::{ClusterId, Index, Revision, Term};
pub use cluster_types::backup_schedule::BackupReport;
use cluster_types::backup_schedule::{BackupSchedule, BackupStatus, LockStep};
use cluster_types::retention::Retention;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A snapshot for a backup. Its file can be read until it has been idle for ten minutes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSnapshot {
    pub cluster_id: ClusterId,
    /// Name of the responding node.
    pub node: String,
    /// Names of the managers.
    pub members: Vec<String>,
    /// Last entry in the snapshot.
    pub index: Index,
    /// Term of that entry.
    pub term: Term,
    pub revision: Revision,
    /// Time of the snapshot, by the clock of the node, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// When the snapshot was requested: it has all writes that were acknowledged before.
    pub started_ms: u64,
    /// Size of the file, bytes.
    pub bytes: u64,
    /// Checksum of the contents (xxh3-64, hex).
    pub checksum: String,
    /// Number of secrets in the cluster.
    pub secrets: u64,
    /// Public part of the recovery key, hex; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<String>,
    /// Id of the storage key that encrypts the backup; zero if there is none.
    #[serde(default)]
    pub storage_key: u64,
    /// Keys of the cluster by name, encrypted for the recovery key, base64.
    pub sealed: BTreeMap<String, String>,
    /// The partitions of all topics, and the one of the committed offsets. The snapshot does not
    /// contain their records.
    pub partitions: Vec<BackupPartition>,
    pub topics: Vec<BackupTopic>,
    /// The uploaded images of services. False if a backup is complete without it: only a rollback
    /// needs it, or this site runs no services.
    #[serde(default)]
    pub images: BTreeMap<String, bool>,
    /// The names of all stacks. Absent from a manager of version 0.2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stacks: Option<BTreeSet<String>>,
}

/// The topics after all changes that were acknowledged before the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupTopics {
    pub cluster_id: ClusterId,
    /// The last applied entry.
    pub index: Index,
    /// By the clock of the node, milliseconds since the Unix epoch.
    pub time_ms: u64,
    pub topics: Vec<BackupTopic>,
    /// With the one of the committed offsets.
    pub partitions: Vec<BackupPartition>,
}

/// What a restore needs to create a topic again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupTopic {
    pub name: String,
    /// Index of the entry that created it.
    pub id: u64,
    pub partitions: u32,
    pub replicas: u32,
    /// Those that differ from the defaults.
    pub settings: BTreeMap<String, String>,
}

/// One step of a cut through all partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = CutRequest { step: CutStep::Partitions })]
pub struct CutRequest {
    pub step: CutStep,
}

/// The steps of a cut, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CutStep {
    /// On the leader of the committed offsets. Delays transaction completion for about a second.
    Offsets,
    /// On each leader of partitions.
    Partitions,
    /// On the leader of the committed offsets. Ends the delay.
    End,
}

/// The states of the requested partitions that the node leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CutAnswer {
    /// Protobuf messages, base64.
    pub checkpoints: Vec<String>,
}

/// How current the archive of topics is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ArchiveReport { age_ms: Some(40), lag_ms_max: 60_000 })]
pub struct ArchiveReport {
    /// It has all records that are older than this, milliseconds. Absent if it has only begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    /// Health has a warning when the age exceeds this, milliseconds.
    pub lag_ms_max: u64,
}

/// Begins to restore a topic, or one of its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = RestoreRequest { last_group: 100, partitions: 1, replicas: 1, ..Default::default() })]
pub struct RestoreRequest {
    /// The cluster that made the backup: this one, which is the default, or one that it was
    /// restored from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<ClusterId>,
    /// Partitions with a greater id of their Raft group are not replaced.
    pub last_group: u64,
    /// Only this partition; by default the first `partitions`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// The topic gets at least so many partitions.
    pub partitions: u32,
    /// Used if the topic does not exist.
    pub replicas: u32,
    /// Used if the topic does not exist.
    pub settings: BTreeMap<String, String>,
}

/// Records or committed offsets for a partition that is being restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = RestoreData { group: 2, data: String::new() })]
pub struct RestoreData {
    /// Id of its Raft group.
    pub group: u64,
    /// A protobuf message, base64.
    pub data: String,
}

/// How far a partition is restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreProgress {
    pub end_offset: i64,
}

/// A partition that a backup can copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupPartition {
    /// Name of its topic; `__consumer_offsets` for the committed offsets.
    pub topic: String,
    pub partition: u32,
    /// Id of its Raft group. A later topic of the same name has others.
    pub group: u64,
    /// HTTP address of its last leader; absent if it has had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_http: Option<String>,
    /// Id of the restore that fills it. Until that finishes, it cannot be copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<u64>,
}

/// The state of a partition without its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupCheckpoint {
    /// A protobuf message, base64. Absent if there is no such partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
}

/// Records of a partition as they are stored, also those of open and aborted transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRecords {
    /// Id of its Raft group. Absent if there is no such partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<u64>,
    /// Batches in Kafka's format, base64. Empty if the partition does not have the offset.
    pub data: String,
    /// The first offset of the partition.
    pub start_offset: i64,
    /// The records were compacted at least up to this offset.
    pub compacted_offset_min: i64,
    /// And at most up to this one.
    pub compacted_offset_max: i64,
    /// No tombstone from this offset on was removed.
    pub tombstones_offset_max: i64,
}

/// A part of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotPart {
    /// The bytes from the requested offset on, base64. Empty at the end of the file.
    pub data: String,
}

/// Entries of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupLogPart {
    pub cluster_id: ClusterId,
    /// Protobuf messages of Raft, each after its length, base64. Empty if nothing is newer.
    pub data: String,
    /// The last entry that this node has applied.
    pub applied_index: Index,
    /// Id of the storage key that encrypts the archive; zero if there is none.
    #[serde(default)]
    pub storage_key: u64,
}

/// The keys that encrypt backups. They do not decrypt the secrets in a backup.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct StorageKeysResponse {
    /// Public part of the recovery key, hex; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<String>,
    /// Oldest first. The last one encrypts new backups.
    pub keys: Vec<StorageKeyValue>,
    /// The keys of the site whose standby this cluster is, or was.
    pub primary_keys: Vec<StorageKeyValue>,
}

/// A key that encrypts backups.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct StorageKeyValue {
    pub id: u64,
    /// 32 bytes, base64.
    pub secret: String,
}

/// Sets the recovery key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = RecoveryKeyRequest { public_key: "5e".repeat(32) })]
pub struct RecoveryKeyRequest {
    /// Public part of the key, 64 hex digits. The private part stays with the operator.
    pub public_key: String,
}

/// The settings of backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSettingsAnswer {
    /// Public part of the recovery key, hex; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<String>,
    /// When the recovery key was set, milliseconds since the Unix epoch; absent without a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key_ms: Option<u64>,
    /// The cluster from which this one was restored; absent if it was not restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<RestoredFromInfo>,
    #[serde(default)]
    pub status: BackupStatus,
}

/// The cluster from which this one was restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredFromInfo {
    pub cluster_id: ClusterId,
    /// Last entry of that cluster in the restored state.
    pub index: Index,
    /// When the state was restored, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether the workers of that cluster, and of those before it, may register in this one.
    pub adopts_workers: bool,
}

/// Sets the backup schedule.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = example_schedule())]
pub struct BackupScheduleRequest {
    pub schedule: BackupSchedule,
    /// For S3: `AWS_ACCESS_KEY_ID` and the like. They are stored encrypted, and never returned.
    #[serde(default)]
    pub variables: BTreeMap<String, String>,
}

fn example_schedule() -> BackupScheduleRequest {
    BackupScheduleRequest {
        schedule: BackupSchedule {
            storage: "/mnt/backups".to_owned(),
            interval_ms: 21_600_000,
            retention: Some(Retention::default()),
            ..BackupSchedule::default()
        },
        variables: BTreeMap::new(),
    }
}

/// Asks a manager whether it can use a storage.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = StorageCheckRequest { storage: "/mnt/backups".to_owned(), ..Default::default() })]
pub struct StorageCheckRequest {
    pub storage: String,
    pub variables: BTreeMap<String, String>,
    /// An object that the sender has just stored there.
    pub object: String,
}

/// The manager can use the storage.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StorageChecked {
    /// Name of the responding manager.
    pub node: String,
}

/// Changes the lock on backup commands. It expires after a minute without a renewal.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = BackupLockRequest { holder: 7, step: LockStep::Acquire })]
pub struct BackupLockRequest {
    /// A random number of the backup.
    pub holder: u64,
    pub step: LockStep,
}

/// The result of a change of that lock.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupLockAnswer {
    /// False if another backup holds the lock, or has held it since the last renewal.
    pub accepted: bool,
}
