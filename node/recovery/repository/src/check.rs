//! Finds the blobs of a snapshot that the storage has lost, so that a writer stores them again.
//!
//! A missing pack shows in a listing. Corruption shows only in a read, which costs traffic, so each
//! day reads another part of the packs.

use crate::blobs::{Location, Trees};
use crate::pack::{BlobKind, PACK_BYTES};
use crate::reader::{Walk, blobs_of};
use crate::removal::Reason;
use crate::{Error, FileKind, Id, Repository};
use std::collections::BTreeSet;

/// With a check each day, every pack is read back once in this many days.
const ROTATION_DAYS: u64 = 32;
/// A repository of up to this size is always read back completely.
const SMALL_BYTES: u64 = 4 * PACK_BYTES as u64;

#[derive(Clone, Copy)]
pub(crate) enum Sample {
    All,
    /// Days since the Unix epoch.
    OfDay(u64),
}

/// Returns the lost blobs below `root`, and a reader of trees that avoids corrupt packs.
pub(crate) async fn check(
    repository: &Repository,
    root: Id,
    sample: Sample,
) -> Result<(Trees, BTreeSet<Id>), Error> {
    repository.initialize().await?;
    let corrupt = find_corrupt_packs(repository, sample).await?;

    let mut walk = Walk::new(Trees::empty(repository), root);
    walk.trees.avoided.clone_from(&corrupt);
    let mut lost = BTreeSet::new();
    loop {
        let wanted = blobs_of(&walk.next_window().await?);
        if wanted.is_empty() {
            break;
        }

        let is_wanted = |found: &Location| {
            found.blob.kind == BlobKind::Data
                && wanted.contains(&found.blob.id)
                && !corrupt.contains(&found.pack)
        };
        let locations = repository.locate(is_wanted).await?;
        lost.extend(wanted.iter().filter(|id| locations.of(**id).is_empty()));
    }

    lost.extend(walk.lost);
    Ok((walk.trees, lost))
}

/// Reads a sample of the packs. Those that are corrupt are announced, so that later checks know
/// them, and a pruner salvages and deletes them.
async fn find_corrupt_packs(
    repository: &Repository,
    sample: Sample,
) -> Result<BTreeSet<Id>, Error> {
    let mut corrupt = BTreeSet::new();
    for list in repository.read_removal_lists().await? {
        if list.reason == Reason::Corrupt {
            corrupt.extend(list.packs);
        }
    }

    let packs = repository.list(FileKind::Pack).await?;
    let is_small = packs.values().map(|pack| pack.bytes).sum::<u64>() <= SMALL_BYTES;
    let is_sampled = |id: Id| match sample {
        Sample::OfDay(day) if !is_small => id.prefix() % ROTATION_DAYS == day % ROTATION_DAYS,
        _ => true,
    };

    let mut found = BTreeSet::new();
    for (&id, object) in &packs {
        if is_sampled(id)
            && !corrupt.contains(&id)
            && let Some(pack) = repository.read(FileKind::Pack, id, 0..object.bytes).await?
            && Id::of(&pack) != id
        {
            found.insert(id);
        }
    }

    repository.announce(Reason::Corrupt, &found).await?;
    corrupt.extend(found);
    Ok(corrupt)
}
