//! Finds blobs in packs, and reads them.

use crate::pack::{BlobEntry, BlobKind, PackEntry};
use crate::tree::{self, Node};
use crate::{Error, FileKind, Id, REQUESTS_MAX, Repository};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

/// Two blobs of a pack are read with one request if at most this much lies between them.
const GAP_BYTES_MAX: u64 = 128 << 10;

#[derive(Clone, Copy)]
pub(crate) struct Location {
    pub(crate) pack: Id,
    pub(crate) blob: BlobEntry,
}

/// Where some blobs are. A blob may have several copies.
#[derive(Default)]
pub(crate) struct Locations {
    /// Sorted by blob, so that lookups use binary search.
    sorted: Vec<Location>,
}

impl Locations {
    pub(crate) fn extend(&mut self, locations: impl IntoIterator<Item = Location>) {
        self.sorted.extend(locations);
        self.sorted.sort_by_key(|location| location.blob.id);
    }

    pub(crate) fn of(&self, blob: Id) -> &[Location] {
        let start = self.sorted.partition_point(|other| other.blob.id < blob);
        let end = self.sorted.partition_point(|other| other.blob.id <= blob);
        &self.sorted[start..end]
    }
}

/// The blobs of a pack of `bytes` bytes, without those beyond its end, which are lost.
pub(crate) fn locations_in(pack: &PackEntry, bytes: u64) -> impl Iterator<Item = Location> {
    let blobs = pack.blobs.iter().filter(move |blob| blob.end() <= bytes);
    blobs.map(|blob| Location {
        pack: pack.id,
        blob: *blob,
    })
}

impl Repository {
    /// Scans the repository for the blobs that are `wanted`.
    pub(crate) async fn locate(
        &self,
        wanted: impl Fn(&Location) -> bool + Send + Sync,
    ) -> Result<Locations, Error> {
        let mut found = Vec::new();
        let scanning =
            self.scan(|pack, bytes| found.extend(locations_in(pack, bytes).filter(&wanted)));
        scanning.await?;

        let mut locations = Locations::default();
        locations.extend(found);
        Ok(locations)
    }

    /// Reads and verifies blobs. Those without an intact copy at `locations` are not returned.
    pub(crate) async fn read_blobs(
        &self,
        locations: &Locations,
        wanted: &BTreeSet<Id>,
    ) -> Result<BTreeMap<Id, Bytes>, Error> {
        let mut blobs = BTreeMap::new();
        for copy in 0.. {
            let missing = wanted.iter().filter(|id| !blobs.contains_key(*id));
            let mut next =
                Vec::from_iter(missing.filter_map(|id| locations.of(*id).get(copy).copied()));
            if next.is_empty() {
                break;
            }

            next.sort_by_key(|location| (location.pack, location.blob.offset));
            let runs = next.chunk_by(|left, right| {
                left.pack == right.pack
                    && u64::from(right.blob.offset) <= left.blob.end() + GAP_BYTES_MAX
            });
            let requests = Vec::from_iter(runs.map(|run| self.read_run(run)));
            let mut responses = stream::iter(requests).buffered(2 * REQUESTS_MAX);
            while let Some(read) = responses.try_next().await? {
                blobs.extend(read);
            }
        }
        Ok(blobs)
    }

    /// Reads blobs that are near each other in one pack.
    async fn read_run(&self, run: &[Location]) -> Result<Vec<(Id, Bytes)>, Error> {
        let start = u64::from(run[0].blob.offset);
        let end = run[run.len() - 1].blob.end();
        let data = self.read(FileKind::Pack, run[0].pack, start..end).await?;
        let data = data.unwrap_or_default();

        let intact = run.iter().filter_map(|Location { blob, .. }| {
            let range = (u64::from(blob.offset) - start) as usize..(blob.end() - start) as usize;
            let plaintext = self.decode_blob(blob, data.get(range)?)?;
            Some((blob.id, plaintext.into()))
        });
        Ok(intact.collect())
    }
}

/// Reads trees, also while a pruner moves them to other packs.
pub(crate) struct Trees {
    pub(crate) repository: Repository,
    locations: Locations,
    /// Packs that must not be relied on.
    pub(crate) avoided: BTreeSet<Id>,
    /// Whether the locations are from a scan, and no tree has had one that failed since.
    is_complete: bool,
}

impl Trees {
    pub(crate) async fn open(repository: &Repository) -> Result<Self, Error> {
        let mut trees = Trees::empty(repository);
        trees.add_packs(&repository.indexed_tree_packs().await?);
        Ok(trees)
    }

    /// Scans the repository when the first tree is needed.
    pub(crate) fn empty(repository: &Repository) -> Self {
        Trees {
            repository: repository.clone(),
            locations: Locations::default(),
            avoided: BTreeSet::new(),
            is_complete: false,
        }
    }

    pub(crate) fn add_packs(&mut self, packs: &[PackEntry]) {
        let found = packs.iter().flat_map(|pack| locations_in(pack, u64::MAX));
        self.locations.extend(found);
    }

    /// None if the tree is lost.
    pub(crate) async fn read(&mut self, id: Id) -> Result<Option<Vec<Node>>, Error> {
        Ok(self.read_all(&[id]).await?.pop().flatten())
    }

    /// As [`Trees::read`] for each id.
    pub(crate) async fn read_all(&mut self, ids: &[Id]) -> Result<Vec<Option<Vec<Node>>>, Error> {
        let mut wanted = BTreeSet::from_iter(ids.iter().copied());
        let mut blobs = self.repository.read_blobs(&self.locations, &wanted).await;

        // The storage may also refuse a range that is beyond the end of a truncated pack.
        let may_have_moved = match &blobs {
            Ok(blobs) => {
                wanted.retain(|id| !blobs.contains_key(id));
                let was_known = |id: &Id| !self.locations.of(*id).is_empty();
                wanted.iter().any(|id| !self.is_complete || was_known(id))
            }
            Err(_) => !self.is_complete,
        };
        if may_have_moved {
            let avoided = &self.avoided;
            let is_usable = |found: &Location| {
                found.blob.kind == BlobKind::Tree && !avoided.contains(&found.pack)
            };
            self.locations = self.repository.locate(is_usable).await?;
            self.is_complete = true;

            let mut all = blobs.unwrap_or_default();
            all.extend(self.repository.read_blobs(&self.locations, &wanted).await?);
            blobs = Ok(all);
        }

        let blobs = blobs?;
        let decode = |id: &Id| {
            let foreign = || {
                self.repository
                    .corrupt(format!("tree {id:.8} has an unknown format"))
            };
            let blob = blobs.get(id);
            blob.map(|blob| tree::decode(blob).ok_or_else(foreign))
                .transpose()
        };
        ids.iter().map(decode).collect()
    }
}
