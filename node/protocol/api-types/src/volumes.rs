//! Volumes.

use crate::header::ReadHeader;
use base::types::{TaskId, WorkerId};
use cluster_types::storage::ReplicaState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::Spec;
use service::check::NAME_PATTERN;
use service::release::SeedManifest;

/// Creates a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = VolumeRequest { name: "data".to_owned(), node: None, stack: None })]
pub struct VolumeRequest {
    #[schemars(pattern(NAME_PATTERN))]
    pub name: String,
    /// Name of the worker for the volume; absent: the worker of its first task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The stack that will own it; absent: that of the service that mounts it first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeInfo {
    pub name: String,
    /// Name of the node with the volume; absent until the first task is assigned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<WorkerId>,
    /// Its directory on the node is `volumes/NAME.COPY`. Absent while it has no files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<TaskId>,
    /// True if the node was removed.
    #[serde(default)]
    pub node_removed: bool,
    /// Services that mount the volume.
    pub services: Vec<String>,
    /// Tasks on workers that mount the volume.
    pub tasks: Vec<TaskId>,
    /// True if its files were on a disk that was replaced, or if its quorum is lost for good.
    #[serde(default)]
    pub lost: bool,
    /// True if a restore has begun to overwrite it, and has not ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// Its size limit; zero for none.
    #[serde(default)]
    pub size_bytes: u64,
    /// The move or import in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<VolumeTransfer>,
    /// Why the last move or import has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The output of the last complete check of its file system, shortened to 4 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_check: Option<String>,
    /// The path of the node for which it stands. Its files are never copied or deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_path: Option<String>,
    /// The stack that owns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The pinned images of the last removed services that have written to it, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_images: Vec<String>,
    /// Absent for a local volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<VolumeReplication>,
}

/// The replicas of a volume. Its `node` is the one that may write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeReplication {
    pub status: ReplicationStatus,
    pub replicas: Vec<VolumeReplica>,
    /// Used space, to about 1 % of the size. Absent while it is not mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
    /// Why its file system has not grown to its size. The node retries every minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth_error: Option<String>,
    /// Whether its file system has errors that only a check can repair.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub file_system_errors: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationStatus {
    /// It gets its replicas with its first task.
    #[default]
    Unused,
    /// Its first replicas have not elected a leader yet.
    Creating,
    /// Three replicas are current.
    Healthy,
    /// Three replicas are current, but the file system on them has errors.
    Corrupt,
    /// It works, but might not survive another failure.
    Degraded,
    /// I/O waits until replicas return.
    Unavailable,
    /// A majority of its replicas is permanently lost. It needs a promotion or a restore.
    Lost,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeReplica {
    pub node: String,
    /// False until a new replica is complete.
    pub voter: bool,
    /// Absent if the node is down, or has not reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<ReplicaState>,
    /// Why the node has no working storage process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Present during a rebuild.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuilt_percent: Option<u8>,
    /// The space that it takes on the node's disk.
    pub allocated_bytes: u64,
    /// Blocks with a wrong checksum that are not repaired yet.
    pub corrupt_blocks: u64,
}

impl VolumeReplication {
    pub fn current_replicas(&self) -> usize {
        self.replicas
            .iter()
            .filter(|replica| replica.is_current())
            .count()
    }

    /// Such as `m1, m2, m3 (rebuilding 40%)`.
    pub fn describe_replicas(&self) -> String {
        let texts = self.replicas.iter().map(|replica| {
            if replica.is_current() {
                replica.node.clone()
            } else {
                format!("{} ({})", replica.node, replica.describe_state())
            }
        });
        Vec::from_iter(texts).join(", ")
    }
}

impl VolumeReplica {
    pub fn is_current(&self) -> bool {
        self.voter && self.state == Some(ReplicaState::Current)
    }

    pub fn describe_state(&self) -> String {
        match (self.state, self.rebuilt_percent) {
            (None, _) => self.error.as_deref().unwrap_or("starting").to_owned(),
            (_, Some(percent)) => format!("rebuilding {percent}%"),
            (Some(ReplicaState::Current), _) if !self.voter => "joining".to_owned(),
            (Some(state), _) => state.to_string().replace('_', " "),
        }
    }
}

impl std::fmt::Display for ReplicationStatus {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// Makes a local volume replicated, or a replicated one local.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ConvertVolumeRequest { replicated: false, size_bytes: None })]
pub struct ConvertVolumeRequest {
    pub replicated: bool,
    /// Zero for the default; absent: what its services ask for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_bytes: Option<u64>,
}

/// Continues a volume from its last replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = PromoteVolumeRequest { node: None, lose_writes: true })]
pub struct PromoteVolumeRequest {
    /// The worker with that replica; only needed if several are left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Must be true: the replica may be missing acknowledged writes.
    pub lose_writes: bool,
}

/// Response with one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeAnswer {
    #[serde(flatten)]
    pub volume: VolumeInfo,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Response with all volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumesAnswer {
    /// Sorted by name.
    pub volumes: Vec<VolumeInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// A move, a conversion, an import or a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeTransfer {
    /// The `copy` of the volume after a success.
    pub id: TaskId,
    /// The node that gets the files.
    pub node: String,
    pub import: bool,
    /// Whether it changes the volume from local to replicated, or back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub conversion: bool,
    /// Whether it only checks and repairs the file system.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check: bool,
}

/// Moves a volume, or changes its size limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = MoveRequest { node: Some("w1".to_owned()), size_bytes: Some(1 << 30) })]
pub struct MoveRequest {
    /// Absent: it stays on its worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Zero for no limit; absent: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_bytes: Option<u64>,
}

/// The volume of a move, and those that are joined with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveStarted {
    pub volumes: Vec<String>,
}

/// Begins an import.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ImportRequest { replace: true, ..ImportRequest::default() })]
pub struct ImportRequest {
    /// The worker for a volume that has none; absent: one that suits its services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Whether the volume may have files, which are then deleted.
    #[serde(default)]
    pub replace: bool,
    /// Present if the files are a directory of a project. The volume must never have had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<VolumeSeedRequest>,
    /// Present if the parts are not a tar archive, but an ext4 image of this size with the files in
    /// `_data`. It is sent as records in ascending order: an offset (8 bytes) and a length (4
    /// bytes, at most 2 MiB), both little-endian and multiples of 4096, and the data. A record of
    /// length zero ends it. This needs an admin API key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_bytes: Option<u64>,
    /// For the managers, while they restore a stack: the parts have only what differs from the
    /// volume, in an internal format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub patch: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeSeedRequest {
    /// The services that will mount the volume. They decide its stack, worker, kind and size.
    #[serde(deserialize_with = "crate::stacks::read_services")]
    #[schemars(length(max = crate::stacks::RELEASE_SERVICES_MAX))]
    pub services: Vec<Spec>,
    /// The XXH3 hashes of the path and of the contents of each file, for up to 2,048 files.
    pub manifest: SeedManifest,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeedResponse {
    /// Whether the volume has ever had files.
    pub has_data: bool,
    /// As in the request that has seeded it. Empty if it got its files in another way.
    pub manifest: SeedManifest,
}

/// An export or import that has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveStarted {
    /// Identifies it in the requests for its parts.
    pub id: u64,
}

/// A part of the tar archive of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchivePart {
    /// The first request starts a snapshot. This is empty until that is ready: ask again.
    pub data_base64: String,
    pub last: bool,
    /// Files that have changed during the export so far. Zero for a snapshot.
    pub changed_files: u64,
    /// How long the volume's writers were frozen. Data without it is not from a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<u64>,
}

/// How much of an archive a worker has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveWritten {
    /// Where the next part begins.
    pub offset: u64,
}
