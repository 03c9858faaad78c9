//! Lets a pruner delete packs while others write. A storage has no locks, so each side first writes
//! and then reads:
//!
//! - A pruner stores a list of the packs that it will delete. Then it reads the snapshots, and
//!   copies all blobs that they need out of the listed packs.
//! - A writer stores its snapshot. Then it confirms that its own packs are in no list, and that its
//!   parent still exists.
//!
//! So a pruner either sees the new snapshot, or it has announced its packs before the writer looks.
//! In the second case it still sees the parent, which has all blobs that the writer did not upload.
//!
//! Pruners treat each other in the same way. None relies on a pack that is in any list, and each
//! confirms the packs into which it has copied. A list stays until its packs are gone, and any
//! pruner completes it. So a slow or crashed process needs no timeout, and safety needs no clock.

use crate::{Error, FileKind, Id, REQUESTS_MAX, Repository};
use futures::{StreamExt, TryStreamExt, stream};
use rt::storage::Error as StorageError;
use std::collections::{BTreeMap, BTreeSet};

/// restic ignores this subdirectory.
const DIR: &str = "removals";
const CORRUPT_SUFFIX: &str = ".corrupt";
/// Up to this many packs are confirmed one by one, which is cheaper than a list of all packs.
const PROBES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Unused,
    Corrupt,
}

/// Its file has the id of a pack in each line.
pub(crate) struct RemovalList {
    pub(crate) name: String,
    pub(crate) reason: Reason,
    pub(crate) packs: BTreeSet<Id>,
}

impl Repository {
    pub(crate) async fn announce(&self, reason: Reason, packs: &BTreeSet<Id>) -> Result<(), Error> {
        if packs.is_empty() {
            return Ok(());
        }

        let text = String::from_iter(packs.iter().map(|id| format!("{id}\n")));
        let suffix = match reason {
            Reason::Unused => "",
            Reason::Corrupt => CORRUPT_SUFFIX,
        };
        let name = format!("{}/{DIR}/{}{suffix}", self.dir, Id::of(text.as_bytes()));
        Ok(self.storage.put_bytes(&name, text.into()).await?)
    }

    pub(crate) async fn read_removal_lists(&self) -> Result<Vec<RemovalList>, Error> {
        let dir = format!("{}/{DIR}", self.dir);
        let mut lists = Vec::new();
        for object in self.storage.list_under(&dir).await? {
            let text = match object.bytes {
                0 => Default::default(),
                bytes => match self.storage.read(&object.name, 0..bytes).await {
                    Err(StorageError::NotFound(_)) => continue,
                    read => read?,
                },
            };

            let text = String::from_utf8_lossy(&text);
            let is_corrupt = object.name.ends_with(CORRUPT_SUFFIX);
            lists.push(RemovalList {
                reason: if is_corrupt {
                    Reason::Corrupt
                } else {
                    Reason::Unused
                },
                packs: text.lines().filter_map(|line| line.parse().ok()).collect(),
                name: object.name,
            });
        }
        Ok(lists)
    }

    /// Fails with [`Error::Overtaken`] if a pruner may delete what the caller relies on: the blobs
    /// of `parent`, and the `packs` that it has uploaded, with their lengths.
    pub(crate) async fn confirm(
        &self,
        parent: Option<Id>,
        packs: &BTreeMap<Id, u64>,
    ) -> Result<(), Error> {
        if let Some(parent) = parent
            && !self.list(FileKind::Snapshot).await?.contains_key(&parent)
        {
            return Err(Error::Overtaken);
        }
        if packs.is_empty() {
            return Ok(());
        }

        // In this order, because a list is deleted after its packs.
        let lists = self.read_removal_lists().await?;
        let mut listed = lists.iter().flat_map(|list| &list.packs);
        if listed.any(|id| packs.contains_key(id)) || !self.has_packs(packs).await? {
            return Err(Error::Overtaken);
        }
        Ok(())
    }

    async fn has_packs(&self, packs: &BTreeMap<Id, u64>) -> Result<bool, Error> {
        if packs.len() > PROBES_MAX {
            let present = self.list(FileKind::Pack).await?;
            let length = |id: &Id| present.get(id).map(|object| object.bytes);
            return Ok(packs.iter().all(|(id, bytes)| length(id) == Some(*bytes)));
        }

        let probes =
            (packs.iter()).map(|(&id, &bytes)| self.read(FileKind::Pack, id, bytes - 1..bytes));
        let probes = stream::iter(Vec::from_iter(probes)).buffered(REQUESTS_MAX);
        let last_bytes: Vec<_> = probes.try_collect().await?;
        Ok((last_bytes.iter()).all(|read| read.as_ref().is_some_and(|byte| byte.len() == 1)))
    }
}
