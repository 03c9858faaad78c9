//! A new cluster between its first and its last write: the state of the control group is on disk,
//! and the owner of the other groups writes theirs. No manager starts from such a directory.

use super::{Created, chown_to_dir_owner};
use base::files::sync_dir;
use base::knobs::Knobs;
use base::types::{Incarnation, NodeId};
use broker::restore::{Restorer, Target};
use control::startup::bootstrap::ClusterIdentity;
use control::startup::persist_identity;
use host::datadir::{ALERTS_FILE, DirLock, Dirs, IdentityFile, RECOVERY_FILE, write_identity_file};
use host::groups::restore::RESTORED_POSITION;
use state::ClusterState;
use std::io::ErrorKind;
use std::path::Path;
use store::Store;
use topics::Streams;
use wal::{HardState, Record, SnapshotMark, Wal};

pub struct Unfinished {
    pub created: Created,
    /// The topics of the new cluster.
    pub streams: Streams,
    /// The last state of the old one.
    pub former: ClusterState,
    pub(super) dirs: Dirs,
    pub(super) identity: ClusterIdentity,
    pub(super) incarnation: Incarnation,
    pub(super) level: u32,
    pub(super) options: wal::Options,
    pub(super) _lock: DirLock,
}

impl Unfinished {
    /// What writes the partitions.
    pub fn restorer(&self, knobs: &Knobs) -> Restorer {
        let target = Target {
            dirs: self.dirs.clone(),
            streams: self.streams.clone(),
            former_streams: self.former.streams.clone(),
            time_ms: self.created.from.time_ms,
        };
        Restorer::new(target, knobs)
    }

    /// Writes [`RECOVERY_FILE`], durably.
    pub fn record_recovery(&self, report: &str) -> Result<(), String> {
        let path = self.dirs.root.join(RECOVERY_FILE);
        let written = base::files::replace(&path, &path.with_extension("new"), report.as_bytes());
        written.map_err(|error| format!("writing {}: {error}", path.display()))
    }

    /// Copies the alerts that the manager of `old_dir` has sent without quorum, so that the new
    /// cluster resolves them. Returns whether there were any. An error must not stop a recovery.
    #[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
    pub(crate) fn inherit_alerts(&self, old_dir: &Path) -> bool {
        let (from, to) = (old_dir.join(ALERTS_FILE), self.dirs.root.join(ALERTS_FILE));
        // Root may run this, and the directory's owner can point a link anywhere.
        !from.is_symlink()
            && std::fs::read(&from).is_ok_and(|json| {
                json != b"{}" && base::files::replace(&to, &to.with_extension("new"), &json).is_ok()
            })
    }

    /// Removes what was written, so that another attempt can use the data directory. What is
    /// behind a link stays: root may run this, and the directory's owner can point it anywhere.
    #[expect(
        clippy::disallowed_methods,
        reason = "runs on an I/O thread, inside the data directory"
    )]
    pub fn cancel(self) -> Result<(), String> {
        let dirs = &self.dirs;
        let describe_error = |error| format!("emptying {}: {error}", dirs.root.display());
        if !dirs.store.is_symlink() {
            Store::destroy(&dirs.store).map_err(|error| error.to_string())?;
        }
        let key_file = dirs.root.join(secrets::keyfile::NAME);
        if key_file.exists() {
            std::fs::remove_file(key_file).map_err(describe_error)?;
        }
        // The snapshots last: until then, no manager takes the directory for a new one.
        for dir in [&dirs.groups, &dirs.snapshots] {
            if dir.is_symlink() {
                continue;
            }
            match std::fs::remove_dir_all(dir) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                // A mount point. It is empty now.
                Err(error) if error.kind() == ErrorKind::ResourceBusy => sync_dir(dir),
                removed => removed,
            }
            .map_err(describe_error)?;
        }
        sync_dir(&dirs.root).map_err(describe_error)?;
        chown_to_dir_owner(&dirs.root)
    }

    /// Makes the data directory usable. Each partition must have a durable state by now.
    pub fn finish(self) -> Result<Created, String> {
        let (dirs, incarnation) = (&self.dirs, self.incarnation);
        let (name, position) = (&self.created.members[0].name, self.created.position);
        let mut file = IdentityFile::fresh(name, incarnation);
        // Before the log: a version that does not read the level must refuse the directory.
        file.feature_level = self.level;
        if !self.streams.partitions.is_empty() {
            self.write_groups_log()?;
            // Otherwise a first start without their volume would found empty partitions.
            file.groups_logs.push(incarnation);
        }
        write_identity_file(dirs, &file)?;
        let identity = &self.identity;
        persist_identity(dirs, name, self.options, incarnation, identity, position)?;
        chown_to_dir_owner(&dirs.root)?;
        Ok(self.created)
    }

    fn write_groups_log(&self) -> Result<(), String> {
        let (index, term) = RESTORED_POSITION;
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
