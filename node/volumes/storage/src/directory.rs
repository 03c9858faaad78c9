//! The directory of a storage process. All functions block on the disk.
//!
//! ```text
//! identity.json     the incarnation, which is also the node id
//! groups/log        the log of all replicas
//! groups/desired    the saved state: a CRC-32C in hexadecimal, a line break, and JSON
//! groups/ID         a replica
//! damaged-N         `groups` of an earlier incarnation, whose log was lost
//! ```
#![expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]

use crate::CLUSTER;
use base::disk_error::is_unreadable;
use base::files::{replace, sync_dir};
use base::knobs::Knobs;
use base::types::{GroupId, Incarnation, NodeId};
use cluster_types::storage::{DesiredState, Group};
use host::datadir::{self, DirLock, Dirs, IdentityFile, Volumes};
use host::log_writer::wal_options;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use transport::Identity;

const SAVED_FILE: &str = "desired";
pub(crate) const CORRUPT_PREFIX: &str = "damaged-";

pub(crate) struct Opened {
    pub lock: DirLock,
    pub identity: Identity,
    pub saved: Saved,
    pub volumes: Volumes,
}

/// What the process needs to run without its worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Saved {
    /// It includes the groups that managers no longer list.
    pub desired: DesiredState,
    /// Replicas whose deletion has begun. A crash must not bring back what is left of them.
    pub deleting: BTreeSet<GroupId>,
    /// Groups of which this node has ever deleted a replica, and so forgotten its votes.
    pub deleted: BTreeSet<GroupId>,
    /// The last complete promotion of each replica.
    pub promotions: BTreeMap<GroupId, u64>,
}

impl Saved {
    /// Takes over a new desired state. Only an explicit order removes a group: managers that were
    /// restored from a backup do not know the latest ones.
    pub(crate) fn merge(&mut self, mut desired: DesiredState) {
        let before = std::mem::take(&mut self.desired);
        let mut needed: BTreeSet<NodeId> = BTreeSet::new();
        for old in before.groups {
            let listed = desired.groups.iter().position(|group| group.id == old.id);
            if desired.discard.contains(&old.id) {
                self.deleting.insert(old.id);
                self.deleted.insert(old.id);
                self.promotions.remove(&old.id);
            } else if let Some(at) = listed {
                // A log that starts at the first entry is replayed with the first voters.
                desired.groups[at].founders = old.founders;
            } else {
                needed.extend(&old.allowed);
                desired.groups.push(old);
            }
        }
        let discard = &desired.discard;
        desired.groups.retain(|group| !discard.contains(&group.id));
        desired.groups.sort_by_key(|group| group.id);
        for old in before.peers {
            let is_listed = desired.peers.iter().any(|peer| peer.node == old.node);
            if !is_listed && needed.contains(&old.node) {
                desired.peers.push(old);
            }
        }
        self.desired = desired;
    }

    /// Adds a group that this process has created, unless it is known or was deleted.
    pub(crate) fn add(&mut self, group: Group) {
        let groups = &mut self.desired.groups;
        if !groups.iter().any(|known| known.id == group.id) && !self.deleted.contains(&group.id) {
            groups.push(group);
            groups.sort_by_key(|group| group.id);
        }
    }

    /// Panics if a deleted replica could be opened as if it had never existed, and vote again.
    fn check_invariants(&self) {
        assert!(self.deleting.is_subset(&self.deleted));
        assert!(
            self.deleting
                .iter()
                .all(|id| !self.promotions.contains_key(id))
        );
    }
}

/// Locks the directory. It gets the incarnation `unused` if it is new, or has lost its log: a
/// member that has forgotten votes or entries must never return under its id.
pub(crate) fn open(
    dir: &Path,
    name: String,
    unused: Incarnation,
    knobs: &Knobs,
) -> Result<Opened, String> {
    let lock = datadir::lock_dir(dir)?;
    let dirs = Dirs::new(dir);
    let failed = |error: io::Error| format!("cannot use {}: {error}", dir.display());
    let file = datadir::read_identity_file(&dirs)?;
    let known = match &file {
        Some(file) if file.unusable_log.is_some() => None,
        Some(file) if file.lost().is_none() => Some(file.incarnation),
        _ => recover_identity(&dirs, &name, knobs)?,
    };
    if known.is_none() {
        if dirs.groups.try_exists().map_err(failed)? {
            let aside = dir.join(format!("{CORRUPT_PREFIX}{unused}"));
            std::fs::rename(&dirs.groups, &aside).map_err(failed)?;
            tracing::error!(
                kept = %aside.display(),
                "the log of this machine's replicas is lost; they are rebuilt from other machines"
            );
        }
        sync_dir(dir).map_err(failed)?;
        datadir::write_identity_file(&dirs, &IdentityFile::fresh(&name, unused))?;
    }
    datadir::create_dir_durably(&dirs.groups).map_err(failed)?;
    // The previous process may have been killed between a rename and its sync.
    sync_dir(dir)
        .and_then(|()| sync_dir(&dirs.groups))
        .map_err(failed)?;
    let incarnation = known.unwrap_or(unused);
    Ok(Opened {
        lock,
        identity: Identity {
            cluster_id: CLUSTER,
            id: NodeId(incarnation.0),
            incarnation,
            name,
        },
        saved: load(&dirs.groups).map_err(failed)?,
        volumes: Volumes::find(&dirs)?,
    })
}

/// Writes a missing or corrupt identity file again, if an intact log says whose it is.
fn recover_identity(dirs: &Dirs, name: &str, knobs: &Knobs) -> Result<Option<Incarnation>, String> {
    if datadir::entry_names(&dirs.groups_log)?.is_empty() {
        return Ok(None);
    }
    let genesis = match wal::Wal::open(&dirs.groups_log, wal_options(knobs)) {
        Ok((_, recovered)) => recovered.genesis,
        Err(wal::Error::Corrupt(_)) => None,
        Err(error) => return Err(error.to_string()),
    };
    if let Some(genesis) = &genesis {
        datadir::record_member(dirs, name, genesis)?;
    }
    Ok(genesis.map(|genesis| genesis.incarnation))
}

/// Without the file, the replicas wait until the worker passes on the desired state again.
pub(crate) fn load(groups_dir: &Path) -> io::Result<Saved> {
    let path = groups_dir.join(SAVED_FILE);
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Saved::default()),
        Err(error) if is_unreadable(&error) => Vec::new(),
        read => read?,
    };
    let text = String::from_utf8_lossy(&bytes);
    match text.split_once('\n') {
        Some((_, json)) if with_checksum(json) == *text => Ok(serde_json::from_str(json)?),
        _ => {
            tracing::warn!(file = %path.display(), "the file is corrupt; waiting for the managers");
            Ok(Saved::default())
        }
    }
}

pub(crate) fn save(dir: &Path, saved: &Saved) -> io::Result<()> {
    saved.check_invariants();
    let (path, text) = (
        Dirs::new(dir).groups.join(SAVED_FILE),
        with_checksum(&serde_json::to_string(saved)?),
    );
    replace(&path, &path.with_extension("new"), text.as_bytes())
}

fn with_checksum(json: &str) -> String {
    format!("{:08x}\n{json}", crc32c::crc32c(json.as_bytes()))
}

#[test]
fn only_an_order_removes_a_group() {
    let mut desired = DesiredState::default();
    desired.groups.push(Group {
        id: GroupId(7),
        founders: [NodeId(1), NodeId(2)].into(),
        ..Group::default()
    });
    let mut saved = Saved::default();
    saved.merge(desired.clone());
    let first = saved.clone();
    saved.merge(DesiredState::default());
    desired.groups[0].founders.clear();
    saved.merge(desired.clone());
    assert_eq!(saved, first);

    desired.discard.insert(GroupId(7));
    saved.merge(desired);
    assert!(saved.desired.groups.is_empty());
    assert!(saved.deleting.contains(&GroupId(7)) && saved.deleted.contains(&GroupId(7)));
}
