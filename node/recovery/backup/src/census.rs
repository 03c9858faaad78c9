//! Which stacks were removed, as the backups of their cluster tell.
//!
//! The points of a stack cannot tell that: they also end when they fail, or when the cluster is
//! down. So a stack counts as removed only if a backup that is newer than all its points lacks it.
//! The backups are then also the clock of those points, so these expire only as backups do.

use super::manifest::{Position, parse_name};
use super::prune::{points, read_all};
use super::retention::trusted_now_ms;
use super::{Error, Manifest};
use base::types::{ClusterId, Index};
use cluster_types::retention::Retention;
use rt::storage::Storage;

/// The backups of one cluster.
pub struct Census {
    /// Oldest first. Empty if the newest one is corrupt, because that may have any stack.
    backups: Vec<Manifest>,
}

/// A stack that the newest backup does not have.
#[derive(Clone, Copy, Debug)]
pub struct Absence {
    /// That backup. The stack has returned if it has a later point.
    pub(crate) backup: Position,
    /// The time from which the ages of its points count.
    pub(crate) now_ms: u64,
    /// Whether a backup that has not expired still has the stack. Its newest points then stay: they
    /// undo the removal, also if they were old by then, and that backup's restore needs them.
    pub(crate) is_recent: bool,
}

impl Census {
    /// `storage` is the whole one.
    pub async fn read(storage: &Storage, cluster: ClusterId) -> Result<Self, Error> {
        let (mut backups, corrupt) = read_all(storage, cluster).await?;
        let newest_corrupt = corrupt.iter().filter_map(|name| parse_name(name)).max();
        if newest_corrupt > backups.last().map(Manifest::position) {
            backups.clear();
        }
        Ok(Census { backups })
    }

    /// The last entry in the newest backup.
    pub fn index(&self) -> Option<Index> {
        self.backups.last().map(|backup| backup.index)
    }

    /// None if the stack may exist.
    pub fn absence(&self, stack: &str, policy: &Retention, now_ms: u64) -> Option<Absence> {
        let may_have = |backup: &&Manifest| {
            let stacks = backup.stacks.as_ref();
            stacks.is_none_or(|stacks| stacks.contains(stack))
        };
        let newest = self.backups.last().filter(|backup| !may_have(backup))?;

        let now_ms = trusted_now_ms(policy, &points(&Vec::from_iter(&self.backups)), now_ms);
        let mut witnesses = self.backups.iter().filter(may_have);
        Some(Absence {
            backup: newest.position(),
            now_ms,
            is_recent: witnesses.any(|it| now_ms.saturating_sub(it.time_ms) <= policy.daily_ms),
        })
    }
}
