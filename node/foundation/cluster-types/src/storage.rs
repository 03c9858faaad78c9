//! What managers want from a worker's storage process, and what it reports.
//!
//! Each replicated volume is a Raft group of storage processes. Managers choose the members and
//! the writer. The worker passes [`DesiredState`] down and [`StorageReport`] up.

use base::types::{GroupId, Incarnation, Index, NodeId, Term, WorkerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The replicas of a healthy volume.
pub const REPLICAS: usize = 3;
/// The shortest time between two reports that differ only in progress or usage.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Usage is reported in steps of this fraction of the capacity.
const USAGE_STEPS: u64 = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DesiredStorage")]
pub struct DesiredState {
    /// The id of this process, and the directory for which it is valid. Without it, or with another
    /// directory, the process ignores the rest and only reports.
    pub identity: Option<(NodeId, Incarnation)>,
    /// Set by the worker: whether peers may connect without TLS.
    pub allows_plaintext: bool,
    /// All storage processes of the cluster, including this one.
    pub peers: Vec<Peer>,
    /// The groups of which this process has or must get a replica. A replica that is not listed
    /// keeps its last desired state: managers may have been restored from an old backup.
    pub groups: Vec<Group>,
    /// The replicas to delete. An order is repeated until a report confirms it.
    pub discard: BTreeSet<GroupId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StoragePeer")]
pub struct Peer {
    pub node: NodeId,
    /// The worker whose certificate it presents.
    pub worker: WorkerId,
    pub name: String,
    pub address: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StorageGroup")]
pub struct Group {
    pub id: GroupId,
    pub volume: String,
    /// The stack that owns the volume; empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stack: String,
    /// The most that all volumes of that stack may hold on one disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// Whether an import or a conversion is still writing this copy.
    #[serde(default)]
    pub is_partial: bool,
    pub size_bytes: u64,
    /// The first voters, two or three. Only a founder that has never reported its replica gets
    /// them. Any other missing replica starts without members, and waits for the leader.
    pub founders: BTreeSet<NodeId>,
    /// The wanted voters. The leader adds and promotes all of them before it removes a voter.
    pub replicas: BTreeSet<NodeId>,
    /// Changes with `replicas`.
    pub version: u64,
    /// As last reported. A leader with other voters has outdated orders, and changes no members.
    pub voters: BTreeSet<NodeId>,
    /// If this node has deleted an earlier replica: a position at which it was no member
    /// (`docs/internals/decisions/returning-replicas.md`).
    pub removed_before: Option<(Index, Term)>,
    /// The nodes that may send to the group: `replicas`, members that are leaving, and the writer.
    pub allowed: BTreeSet<NodeId>,
    pub writer: Option<NodeId>,
    /// An order to make this replica the only voter. It is carried out once. The number is
    /// greater than all reported terms.
    pub promotion: Option<u64>,
    /// See [`ReplicaReport::diverged_from`]. Only the storage process sets this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diverged_from: Option<GroupId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StorageReport {
    /// Set by the worker. It grows with each report of a registration, from 1.
    pub number: u64,
    /// Why the process does not run, or cannot use its disk. The fields below are then ignored.
    pub error: Option<String>,
    /// Of the storage directory. Its number is also the id of the node.
    pub incarnation: Incarnation,
    /// Where peers connect, `host:port`.
    pub address: String,
    pub disk_bytes: u64,
    pub disk_free_bytes: u64,
    /// All replicas on the disk, in the order of their groups.
    pub replicas: Vec<ReplicaReport>,
    /// Those of the current [`DesiredState::discard`] that are durably gone, or never existed.
    pub discarded: BTreeSet<GroupId>,
    /// The peers of its groups with which it has had no contact for several seconds.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unreachable: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicaReport {
    pub group: GroupId,
    /// This and `is_partial` repeat the saved [`Group`], for managers that do not know it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub volume: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// Set until managers know this group, if it was made of a replica of another one, and has
    /// writes that the other one has lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diverged_from: Option<GroupId>,
    pub state: ReplicaState,
    /// The saved [`Group::version`].
    pub version: u64,
    /// The last [`Group::promotion`] that is durably complete.
    pub promotion: Option<u64>,
    /// Whether it is the confirmed leader. Managers take the members only from such reports.
    pub is_leader: bool,
    pub term: Term,
    /// The members as of `applied`.
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    pub applied: Index,
    /// The generation of the last attachment.
    pub generation: u64,
    pub size_bytes: u64,
    /// The space that the replica takes on the disk.
    pub allocated_bytes: u64,
    /// The used space of the file system. The worker that has mounted it sets this.
    pub used_bytes: Option<u64>,
    /// Why the file system is smaller than the volume. The same worker sets this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub growth_error: Option<String>,
    pub rebuilt_percent: u8,
    /// Blocks with a wrong checksum that are not repaired yet.
    pub corrupt_blocks: u64,
    /// Whether the superblock says that the file system needs a repair.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_file_system_errors: bool,
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[schemars(rename = "VolumeReplicaState")]
pub enum ReplicaState {
    /// It has not caught up since it started, or has had no leader for several seconds.
    #[default]
    Behind,
    /// It copies extents from a peer.
    Rebuilding,
    /// Its image is exact, and it keeps up with the log.
    Current,
    /// It waits for free disk space.
    DiskFull,
    /// It cannot recover by itself. Managers replace it while two other replicas are current.
    Failed,
}

impl StorageReport {
    /// How long after the `last` report this one is due. None: it has nothing new. Each report is
    /// an entry in the managers' log, so ordinary writes to a volume must not cause any.
    pub fn due_after(&self, last: &StorageReport) -> Option<Duration> {
        if self.without_progress() != last.without_progress() {
            return Some(Duration::ZERO);
        }
        let differs = |new: u64, old: u64, total: u64| new.abs_diff(old) > total / USAGE_STEPS;
        let has_progressed = self.replicas.iter().zip(&last.replicas).any(|(new, old)| {
            let used = [new, old].map(|replica| replica.used_bytes.unwrap_or(0));
            new.rebuilt_percent != old.rebuilt_percent
                || new.corrupt_blocks != old.corrupt_blocks
                || new.used_bytes.is_some() != old.used_bytes.is_some()
                || differs(used[0], used[1], new.size_bytes)
                || differs(new.allocated_bytes, old.allocated_bytes, new.size_bytes)
        });
        (has_progressed || differs(self.disk_free_bytes, last.disk_free_bytes, self.disk_bytes))
            .then_some(PROGRESS_INTERVAL)
    }

    /// Removes what managers of version 0.2 would not store.
    pub fn remove_additions(&mut self) {
        self.replicas
            .retain(|replica| replica.diverged_from.is_none());
        for replica in &mut self.replicas {
            replica.has_file_system_errors = false;
        }
    }

    fn without_progress(&self) -> StorageReport {
        let mut report = self.clone();
        (report.number, report.disk_bytes, report.disk_free_bytes) = (0, 0, 0);
        for replica in &mut report.replicas {
            (replica.applied, replica.used_bytes) = (Index(0), None);
            (replica.allocated_bytes, replica.corrupt_blocks) = (0, 0);
            replica.rebuilt_percent = 0;
        }
        report
    }
}

#[test]
fn writes_cause_no_report_and_progress_is_delayed() {
    let last = StorageReport {
        replicas: vec![ReplicaReport {
            size_bytes: 1_000,
            ..ReplicaReport::default()
        }],
        ..StorageReport::default()
    };
    let mut next = last.clone();
    next.replicas[0].applied = Index(99);
    next.replicas[0].allocated_bytes = 10;
    assert_eq!(next.due_after(&last), None);
    next.replicas[0].rebuilt_percent = 1;
    assert_eq!(next.due_after(&last), Some(PROGRESS_INTERVAL));
    next.replicas[0].state = ReplicaState::Current;
    assert_eq!(next.due_after(&last), Some(Duration::ZERO));
}
