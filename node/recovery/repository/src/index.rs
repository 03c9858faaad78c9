//! Index files, which list the blobs of many packs.
//!
//! Here an index is only a cache of the headers of packs. A [`Scan`] reads the header of each pack
//! that no index lists. So neither a lost index nor one that a pruner is replacing hides a blob.
//!
//! Indexes are never held in memory together, because a terabyte has millions of blobs.

use crate::pack::PackEntry;
use crate::{Error, FileKind, Id, REQUESTS_MAX, Repository};
use futures::{StreamExt, TryStreamExt, stream};
use rt::storage::NestedObject;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An index is written when it has this many blobs or packs. The second limit bounds the number of
/// headers that a scan reads while a large backup is under way.
pub(crate) const BLOBS_MAX: usize = 16 << 10;
const PACKS_MAX: usize = 256;

#[derive(Default, Serialize, Deserialize)]
struct Index {
    packs: Vec<PackEntry>,
}

/// An index with its packs, or none if it is missing or corrupt.
type IndexEntries = (Id, Option<Vec<PackEntry>>);

/// Whether an index of ours lists trees or data. A backup needs only the trees of its parent, and
/// must not download the far larger indexes of data. The name of an index is its hash, so a writer
/// encrypts it anew until the last bit of the name has this meaning. That takes two attempts.
fn lists_trees(index: Id) -> bool {
    index.0[31] % 2 == 1
}

pub(crate) struct IndexWriter {
    repository: Repository,
    /// By whether they list trees.
    open: BTreeMap<bool, Index>,
    bytes: u64,
}

impl IndexWriter {
    pub(crate) fn new(repository: &Repository) -> Self {
        IndexWriter {
            repository: repository.clone(),
            open: BTreeMap::new(),
            bytes: 0,
        }
    }

    pub(crate) async fn add(&mut self, pack: PackEntry) -> Result<(), Error> {
        let has_trees = pack.has_trees();
        let packs = &mut self.open.entry(has_trees).or_default().packs;
        packs.push(pack);

        let blobs: usize = packs.iter().map(|pack| pack.blobs.len()).sum();
        if blobs >= BLOBS_MAX || packs.len() >= PACKS_MAX {
            self.write(has_trees).await?;
        }
        Ok(())
    }

    /// Returns the bytes that were written.
    pub(crate) async fn finish(mut self) -> Result<u64, Error> {
        self.write(false).await?;
        self.write(true).await?;
        Ok(self.bytes)
    }

    async fn write(&mut self, has_trees: bool) -> Result<(), Error> {
        let Some(index) = self.open.remove(&has_trees) else {
            return Ok(());
        };

        let plaintext = Repository::encode_json(&index);
        let file = loop {
            let file = self.repository.keys.encrypt(&plaintext);
            if lists_trees(Id::of(&file)) == has_trees {
                break file;
            }
        };

        self.bytes += file.len() as u64;
        self.repository.put(FileKind::Index, file).await.map(drop)
    }
}

/// What a scan of a repository has found.
#[derive(Default)]
pub(crate) struct Scan {
    /// All packs that exist.
    pub(crate) packs: BTreeMap<Id, NestedObject>,
    /// None for an index that is corrupt, or was deleted during the scan.
    pub(crate) indexes: BTreeMap<Id, Option<IndexSummary>>,
    /// The packs that exist, but are in no index.
    pub(crate) unindexed: BTreeSet<Id>,
}

pub(crate) struct IndexSummary {
    pub(crate) packs: Vec<Id>,
    pub(crate) blobs: usize,
}

impl IndexSummary {
    pub(crate) fn is_small(&self) -> bool {
        self.blobs < BLOBS_MAX / 4 && self.packs.len() < PACKS_MAX / 4
    }
}

impl Repository {
    /// Calls `visit` once for each pack that exists, unless it is in no index and has a corrupt
    /// header. It also gets the length of the pack.
    pub(crate) async fn scan(
        &self,
        mut visit: impl FnMut(&PackEntry, u64) + Send,
    ) -> Result<Scan, Error> {
        // In this order, so that a pack is missing only if it was deleted after it was indexed.
        let indexes = self.list(FileKind::Index).await?;
        let packs = self.list(FileKind::Pack).await?;
        let mut scan = Scan {
            unindexed: packs.keys().copied().collect(),
            packs,
            indexes: BTreeMap::new(),
        };

        let mut reading = self.read_indexes(indexes);
        while let Some((id, entries)) = reading.try_next().await? {
            for pack in entries.iter().flatten() {
                if scan.unindexed.remove(&pack.id) {
                    visit(pack, scan.packs[&pack.id].bytes);
                }
            }
            let summary = entries.map(|entries| IndexSummary {
                packs: entries.iter().map(|pack| pack.id).collect(),
                blobs: entries.iter().map(|pack| pack.blobs.len()).sum(),
            });
            scan.indexes.insert(id, summary);
        }

        let unindexed = Vec::from_iter(scan.unindexed.iter().map(|id| (*id, scan.packs[id].bytes)));
        let mut headers = stream::iter(unindexed)
            .map(|(id, bytes)| self.read_header(id, bytes))
            .buffered(REQUESTS_MAX)
            .boxed();
        while let Some(header) = headers.try_next().await? {
            if let Some(pack) = header {
                visit(&pack, scan.packs[&pack.id].bytes);
            }
        }
        Ok(scan)
    }

    /// The packs that the indexes of trees list. Far cheaper than a scan, but it may miss some, and
    /// name some that do not exist.
    pub(crate) async fn indexed_tree_packs(&self) -> Result<Vec<PackEntry>, Error> {
        let mut indexes = self.list(FileKind::Index).await?;
        indexes.retain(|id, _| lists_trees(*id));

        let mut packs = Vec::new();
        let mut reading = self.read_indexes(indexes);
        while let Some((_, entries)) = reading.try_next().await? {
            packs.extend(entries.into_iter().flatten().filter(PackEntry::has_trees));
        }
        Ok(packs)
    }

    pub(crate) fn read_indexes(
        &self,
        indexes: BTreeMap<Id, NestedObject>,
    ) -> stream::BoxStream<'_, Result<IndexEntries, Error>> {
        let downloads = stream::iter(indexes).map(async |(id, object)| {
            let file = self.read(FileKind::Index, id, 0..object.bytes).await?;
            Ok((id, file))
        });
        let decoded = downloads.buffered(REQUESTS_MAX).map_ok(|(id, file)| {
            let index = file.and_then(|file| self.decode_json::<Index>(&file));
            (id, index.map(|index| index.packs))
        });
        decoded.boxed()
    }
}
