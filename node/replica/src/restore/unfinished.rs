//! A new cluster between its first and its last write: the state of the control group is on disk,
//! and the owner of the other groups writes theirs. No manager starts from such a directory.

use super::{Created, give_to_owner};
use crate::bootstrap::ClusterIdentity;
use crate::datadir::{
    DirLock, Dirs, IdentityFile, create_dir_durably, sync_dir, write_identity_file,
};
use crate::startup::{BOOTSTRAP_POSITION, persist_identity};
use base::types::{GroupId, Incarnation, Index, NodeId, Term};
use fleet::streams::Streams;
use std::path::PathBuf;
use wal::{HardState, Record, SnapshotMark, Wal};

/// The entry at which the saved state of a restored group must be. It is after the beginning of new
/// groups, so that a manager never takes a missing state for an empty one.
pub const GROUP_POSITION: (Index, Term) = (Index(BOOTSTRAP_POSITION.0.0 + 1), BOOTSTRAP_POSITION.1);

pub struct Unfinished {
    pub created: Created,
    /// The topics of the new cluster, and as they were in the old one.
    pub streams: Streams,
    pub former_streams: Streams,
    pub(super) dirs: Dirs,
    pub(super) identity: ClusterIdentity,
    pub(super) incarnation: Incarnation,
    pub(super) level: u32,
    pub(super) options: wal::Options,
    pub(super) _lock: DirLock,
}

impl Unfinished {
    /// Creates the directory for the files of `group`.
    pub fn group_dir(&self, group: GroupId) -> Result<PathBuf, String> {
        let dir = self.dirs.of_group(group);
        create_dir_durably(&dir).map_err(|error| format!("creating {}: {error}", dir.display()))?;
        Ok(dir)
    }

    /// Makes the data directory usable. Each partition must have a durable state by now.
    pub fn finish(self) -> Result<Created, String> {
        if !self.streams.partitions.is_empty() {
            self.write_groups_log()?;
        }
        let (dirs, incarnation) = (&self.dirs, self.incarnation);
        let (name, position) = (&self.created.members[0].name, self.created.position);
        // First the level: a version that does not read it must refuse the directory.
        write_identity_file(dirs, &IdentityFile::fresh(name, incarnation))?;
        crate::level::record(&dirs.store, self.level).map_err(|error| error.to_string())?;
        let identity = &self.identity;
        persist_identity(dirs, name, self.options, incarnation, identity, position)?;
        give_to_owner(&dirs.root)?;
        Ok(self.created)
    }

    fn write_groups_log(&self) -> Result<(), String> {
        let (index, term) = GROUP_POSITION;
        let mark = SnapshotMark { index, term };
        let state = HardState {
            term,
            vote: NodeId(0),
            commit: index,
        };
        let mut records = vec![Record::Genesis(wal::Genesis {
            cluster_id: self.identity.cluster,
            node_id: self.identity.id,
            incarnation: self.incarnation,
            extra: bytes::Bytes::new(),
        })];
        for group in self.streams.partitions.keys().copied() {
            records.push(Record::SnapshotMark { group, mark });
            records.push(Record::HardState { group, state });
        }
        let to_text = |error: wal::Error| error.to_string();
        let (mut wal, _) = Wal::open(&self.dirs.groups_log, self.options).map_err(to_text)?;
        wal.append_and_sync(&records).map_err(to_text)?;
        let dir = &self.dirs.groups;
        sync_dir(dir).map_err(|error| format!("syncing {}: {error}", dir.display()))
    }
}
