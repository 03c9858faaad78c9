//! Frees the space of blobs that no snapshot needs. See [`crate::removal`] for the protocol.
//!
//! A pack that is mostly unused is deleted, after its other blobs were copied to new packs.

use crate::blob_set::BlobSet;
use crate::blobs::{Locations, Trees, locations_in};
use crate::index::{IndexWriter, Scan};
use crate::pack::{BlobKind, PACK_BYTES, PackWriter};
use crate::reader::TREES_PER_READ;
use crate::removal::Reason;
use crate::{Error, FileKind, Id, Repository};
use futures::TryStreamExt;
use std::collections::{BTreeMap, BTreeSet};

/// Small packs and small indexes are merged when there are more than this many of them.
const SMALL_FILES_MAX: usize = 16;
const SMALL_PACK_BYTES: u64 = PACK_BYTES as u64 / 8;
/// One run copies about this many blobs at most, which bounds its memory.
const COPIED_BLOBS_MAX: usize = 256 << 10;
const COPY_BATCH_BYTES: u64 = 16 << 20;
/// How often the marking begins if other pruners delete what it reads.
const MARK_ATTEMPTS: usize = 4;

/// Deletes what the snapshots of the repository do not need, and completes interrupted prunes.
///
/// Only packs that were written up to `written_until_ms`, by the storage's clock, are considered.
/// Later ones may belong to a backup that has no snapshot yet, and that would have to begin again.
///
/// Fails with [`Error::Overtaken`] if another pruner has interfered. The next run does the rest.
pub async fn prune(repository: &Repository, written_until_ms: u64) -> Result<(), Error> {
    let mut live = Live::default();
    live.mark(repository).await?;
    let (chosen, mut scan) = choose(repository, &live, written_until_ms).await?;
    repository.announce(Reason::Unused, &chosen).await?;

    let lists = repository.read_removal_lists().await?;
    let mut doomed = BTreeSet::from_iter(lists.iter().flat_map(|list| &list.packs).copied());
    if !doomed.is_empty() {
        live.mark(repository).await?;
        let spared = rescue(repository, &live, &doomed).await?;
        doomed.retain(|id| !spared.contains(id));
        scan = repository.scan(|_, _| {}).await?;
    }

    // restic needs indexes that list exactly the packs that exist.
    rewrite_indexes(repository, &scan, &doomed, &live).await?;
    for id in doomed.iter().filter(|id| scan.packs.contains_key(id)) {
        repository.delete(FileKind::Pack, *id).await?;
    }
    for list in lists.iter().filter(|list| list.packs.is_subset(&doomed)) {
        repository.storage.delete(&list.name).await?;
    }
    Ok(())
}

/// The blobs that snapshots need.
#[derive(Default)]
struct Live {
    snapshots: BTreeSet<Id>,
    trees: BTreeSet<Id>,
    data: BlobSet,
}

impl Live {
    fn contains(&self, kind: BlobKind, id: Id) -> bool {
        match kind {
            BlobKind::Tree => self.trees.contains(&id),
            BlobKind::Data => self.data.may_contain(id),
        }
    }

    /// Adds the blobs of all snapshots that exist now.
    ///
    /// A tree that cannot be read may be lost, and then nothing can reach its blobs. But it may
    /// also have been moved or deleted by another pruner. So the result counts only if no pack has
    /// changed meanwhile.
    async fn mark(&mut self, repository: &Repository) -> Result<(), Error> {
        if self.mark_snapshots(repository).await? {
            return Ok(());
        }

        for _ in 1..MARK_ATTEMPTS {
            *self = Live::default();
            let before = repository.list(FileKind::Pack).await?;
            if self.mark_snapshots(repository).await?
                || repository.list(FileKind::Pack).await? == before
            {
                return Ok(());
            }
        }
        Err(Error::Overtaken)
    }

    /// Returns whether all trees could be read.
    async fn mark_snapshots(&mut self, repository: &Repository) -> Result<bool, Error> {
        let mut is_complete = true;

        // A snapshot that is deleted before it is read may have a new child. So this ends only with
        // a listing whose snapshots are all marked.
        loop {
            let mut snapshots = repository.list(FileKind::Snapshot).await?;
            snapshots.retain(|id, _| !self.snapshots.contains(id));
            if snapshots.is_empty() {
                return Ok(is_complete);
            }

            let mut roots = Vec::new();
            for (id, object) in snapshots {
                if let Some(snapshot) = repository.read_snapshot(id, object.bytes).await? {
                    self.snapshots.insert(id);
                    roots.push(snapshot.tree);
                }
            }
            is_complete &= self.mark_trees(repository, roots).await?;
        }
    }

    async fn mark_trees(
        &mut self,
        repository: &Repository,
        mut pending: Vec<Id>,
    ) -> Result<bool, Error> {
        let mut trees = Trees::open(repository).await?;
        let mut is_complete = true;
        pending.retain(|id| self.trees.insert(*id));

        while !pending.is_empty() {
            let ids = pending.split_off(pending.len().saturating_sub(TREES_PER_READ));
            for nodes in trees.read_all(&ids).await? {
                is_complete &= nodes.is_some();
                for node in nodes.into_iter().flatten() {
                    pending.extend(node.subtree.filter(|id| self.trees.insert(*id)));
                    for chunk in &node.chunks {
                        self.data.insert(chunk.blob);
                    }
                }
            }
        }
        Ok(is_complete)
    }
}

/// Chooses the packs to delete: those that are less than half used, and small ones if there are
/// many. So at most half of the repository is waste, and each byte is rarely copied.
async fn choose(
    repository: &Repository,
    live: &Live,
    written_until_ms: u64,
) -> Result<(BTreeSet<Id>, Scan), Error> {
    /// What a pack has of live blobs.
    #[derive(Clone, Copy, Default)]
    struct Usage {
        blobs: usize,
        bytes: u64,
        unused_bytes: u64,
    }

    let mut usage = BTreeMap::<Id, Usage>::new();
    let scanning = repository.scan(|pack, _| {
        let usage = usage.entry(pack.id).or_default();
        for blob in &pack.blobs {
            if live.contains(blob.kind, blob.id) {
                usage.blobs += 1;
                usage.bytes += u64::from(blob.length);
            } else {
                usage.unused_bytes += u64::from(blob.length);
            }
        }
    });
    let scan = scanning.await?;

    let old = (scan.packs.iter()).filter(|(_, object)| object.modified_ms <= written_until_ms);
    let mut old =
        Vec::from_iter(old.map(|(id, _)| (*id, usage.get(id).copied().unwrap_or_default())));
    let is_small = |usage: &Usage| usage.bytes < SMALL_PACK_BYTES && usage.blobs < 1 << 10;
    let merges = old.iter().filter(|(_, usage)| is_small(usage)).count() > SMALL_FILES_MAX;
    old.retain(|(_, usage)| usage.bytes <= usage.unused_bytes || merges && is_small(usage));

    old.sort_by_key(|(_, usage)| usage.blobs);
    let mut copied = 0;
    let affordable = old.into_iter().take_while(|(_, usage)| {
        copied += usage.blobs;
        copied <= COPIED_BLOBS_MAX
    });
    Ok((affordable.map(|(id, _)| id).collect(), scan))
}

/// Gives each live blob of the `doomed` packs a copy outside them. Returns the packs that must
/// stay, because such a blob is unreadable: the corruption may be in the transfer.
async fn rescue(
    repository: &Repository,
    live: &Live,
    doomed: &BTreeSet<Id>,
) -> Result<BTreeSet<Id>, Error> {
    let mut endangered = Vec::new();
    let scanning = repository.scan(|pack, bytes| {
        if doomed.contains(&pack.id) {
            let all = locations_in(pack, bytes);
            endangered.extend(all.filter(|found| live.contains(found.blob.kind, found.blob.id)));
        }
    });
    scanning.await?;
    if endangered.is_empty() {
        return Ok(BTreeSet::new());
    }

    let mut unsaved = BTreeSet::from_iter(endangered.iter().map(|at| (at.blob.kind, at.blob.id)));
    let scanning = repository.scan(|pack, bytes| {
        for found in locations_in(pack, bytes).filter(|_| !doomed.contains(&pack.id)) {
            unsaved.remove(&(found.blob.kind, found.blob.id));
        }
    });
    scanning.await?;

    // The blobs keep their order, so that a restore reads long runs.
    let mut locations = Locations::default();
    locations.extend(endangered.iter().copied());
    let mut packs = PackWriter::new(repository);
    let mut rest = &endangered[..];
    while !rest.is_empty() {
        let mut bytes = 0;
        let fitting = rest.iter().take_while(|found| {
            let is_first = bytes == 0;
            bytes += u64::from(found.blob.length.max(found.blob.uncompressed_length));
            is_first || bytes <= COPY_BATCH_BYTES
        });
        let (batch, later) = rest.split_at(fitting.count());
        rest = later;

        let blobs = batch.iter().map(|found| (found.blob.kind, found.blob.id));
        let wanted = blobs.clone().filter(|blob| unsaved.contains(blob));
        let wanted = BTreeSet::from_iter(wanted.map(|(_, id)| id));
        let read = packs
            .during(repository.read_blobs(&locations, &wanted))
            .await??;
        for (kind, id) in Vec::from_iter(blobs) {
            if let Some(blob) = read.get(&id)
                && unsaved.remove(&(kind, id))
            {
                packs.add(kind, id, blob).await?;
            }
        }
    }

    let (written, _) = packs.finish().await?;
    repository.confirm(None, &written).await?;
    let unreadable = unsaved.iter().flat_map(|(_, id)| locations.of(*id));
    Ok(unreadable.map(|found| found.pack).collect())
}

/// Replaces the indexes that are corrupt, or list a pack that is gone, doomed or listed twice, and
/// merges small ones. Also indexes the packs with live blobs whose index was lost.
async fn rewrite_indexes(
    repository: &Repository,
    scan: &Scan,
    doomed: &BTreeSet<Id>,
    live: &Live,
) -> Result<(), Error> {
    let stays = |pack: &Id| scan.packs.contains_key(pack) && !doomed.contains(pack);
    let summaries = scan.indexes.values().flatten();
    let merges = summaries.filter(|index| index.is_small()).count() > SMALL_FILES_MAX;

    let mut replaced = repository.list(FileKind::Index).await?;
    let mut indexed = BTreeSet::new();
    replaced.retain(|id, _| match scan.indexes.get(id) {
        None => false, // It is newer than the scan.
        Some(None) => true,
        Some(Some(index)) => {
            let is_right = (index.packs.iter()).all(|pack| stays(pack) && !indexed.contains(pack));
            let is_kept = is_right && !(merges && index.is_small());
            if is_kept {
                indexed.extend(index.packs.iter().copied());
            }
            !is_kept
        }
    });

    let mut writer = IndexWriter::new(repository);
    let mut reading = repository.read_indexes(replaced.clone());
    while let Some((_, packs)) = reading.try_next().await? {
        for pack in packs.into_iter().flatten() {
            if stays(&pack.id) && indexed.insert(pack.id) {
                writer.add(pack).await?;
            }
        }
    }
    for id in &scan.unindexed {
        if stays(id)
            && let Some(pack) = repository.read_header(*id, scan.packs[id].bytes).await?
            && pack
                .blobs
                .iter()
                .any(|blob| live.contains(blob.kind, blob.id))
        {
            writer.add(pack).await?;
        }
    }
    writer.finish().await?;

    for id in replaced.into_keys() {
        repository.delete(FileKind::Index, id).await?;
    }
    Ok(())
}
