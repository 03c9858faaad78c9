//! Writes a snapshot: compares the segments of a volume with those of the parent, and stores the
//! chunks that differ. Packs come first, then indexes, and the snapshot last.
//!
//! Both passes of [`worker_protocol::segments`] use the same code. The live pass builds a tree that
//! no snapshot names, and that tree is the parent of the final pass.

use crate::blobs::Trees;
use crate::check::{Sample, check};
use crate::pack::{BlobKind, PackWriter};
use crate::parent::Parent;
use crate::snapshot::{Details, Snapshot};
use crate::tree::{self, Names, Node, ROOT_LEN_MAX, StoredChunk};
use crate::{Error, FileKind, Id, Repository};
use futures::future::{self, Either, maybe_done};
use std::collections::BTreeSet;
use std::pin::pin;
use worker_protocol::segments::{
    CHUNKS_MAX, Chunk, Chunks, Contents, IMAGE_CHUNK_BYTES, Key, LISTING_LEN_MAX, LISTING_LEN_MIN,
    Listing, PATH_BYTES_MAX, Pass, Read, SEGMENT_BYTES_MAX, Segment, UNSTABLE, Wanted, ZERO_CHUNK,
    ZEROS,
};

pub(crate) const DAY_MS: u64 = 86_400_000;
/// A lost object is inherited by all later snapshots until a check finds it.
const CHECK_INTERVAL_MS: u64 = DAY_MS;
/// So is a change that a fingerprint has missed, until all data is compared.
const COMPARISON_INTERVAL_MS: u64 = 7 * DAY_MS;

/// A volume. Errors are sentences for people.
pub trait Source: Sync {
    fn list(
        &self,
        pass: Pass,
        position: u64,
    ) -> impl Future<Output = Result<Listing, String>> + Send;

    fn read(&self, pass: Pass, read: Read)
    -> impl Future<Output = Result<Contents, String>> + Send;
}

#[derive(Clone, Default)]
pub struct Options {
    /// A snapshot that [`Writer::finish`] has returned. One that merely exists may be incomplete.
    pub parent: Option<Id>,
    /// Milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The name of the backup that the snapshot belongs to. It becomes a tag.
    pub backup: String,
    /// Reads back the whole repository and compares all data now, instead of when that is due.
    pub verifies_all: bool,
}

#[derive(Clone, Debug)]
pub struct Written {
    pub snapshot: Id,
    /// The length of all segments.
    pub bytes: u64,
    /// What was uploaded.
    pub added_bytes: u64,
    /// See [`Listing::image_bytes`].
    pub image_bytes: Option<u64>,
    pub pause_ms: u64,
    /// The number of the parent's blobs that a check has found missing or corrupt. Those that the
    /// volume still has were stored again.
    pub lost_blobs: u64,
}

pub struct Writer {
    repository: Repository,
    options: Options,
    details: Details,
    trees: Trees,
    parent: Parent,
    packs: PackWriter,
    /// Whether this pass ignores fingerprints, and compares the hashes of all chunks.
    compares_all: bool,
    /// Blobs of the parent that this pass must not reuse.
    lost: BTreeSet<Id>,
    lost_blobs: u64,
}

/// The result of a pass.
struct Root {
    id: Id,
    bytes: u64,
    pause_ms: u64,
}

impl Writer {
    /// Prepares a snapshot, and checks its parent if that is due. Without a usable parent, all data
    /// is stored.
    pub async fn begin(repository: &Repository, mut options: Options) -> Result<Self, Error> {
        let snapshot = match options.parent {
            Some(id) => match repository.find_snapshot(id).await {
                Err(Error::Corrupt { .. }) => None,
                found => Some(found?),
            },
            None => None,
        };
        options.parent = options.parent.filter(|_| snapshot.is_some());

        let mut writer = Writer {
            repository: repository.clone(),
            details: Details {
                image_bytes: None,
                checked_ms: options.time_ms,
                compared_ms: options.time_ms,
            },
            options,
            trees: Trees::empty(repository),
            parent: Parent::default(),
            packs: PackWriter::new(repository),
            compares_all: false,
            lost: BTreeSet::new(),
            lost_blobs: 0,
        };
        match snapshot {
            Some(snapshot) => writer.build_on(&snapshot).await?,
            None => repository.initialize().await?,
        }
        Ok(writer)
    }

    /// Stores what has changed while the volume's tasks run. It must precede [`Writer::finish`].
    pub async fn store_live(&mut self, source: &impl Source) -> Result<(), Error> {
        let Some(root) = self.store_pass(source, Pass::Live).await? else {
            return Ok(());
        };

        self.trees.add_packs(&self.packs.flush_trees().await?);
        self.parent = Parent::open(&mut self.trees, root.id).await?;
        self.compares_all = false;
        self.lost.clear();
        Ok(())
    }

    /// Stores the volume as of one instant. From then on, pruning spares its data for as long as
    /// the snapshot exists.
    pub async fn finish(mut self, source: &impl Source) -> Result<Written, Error> {
        let root = self.store_pass(source, Pass::Final).await?;
        let root = root.expect("only the live pass is skipped");
        let (packs, index_bytes) = self.packs.finish().await?;

        let (repository, options) = (&self.repository, &self.options);
        let snapshot = Snapshot::new(root.id, options.time_ms, &options.backup, self.details);
        let file = repository.keys.encrypt(&Repository::encode_json(&snapshot));
        let added_bytes = packs.values().sum::<u64>() + index_bytes + file.len() as u64;
        let snapshot = repository.put(FileKind::Snapshot, file).await?;

        repository.confirm(options.parent, &packs).await?;
        Ok(Written {
            snapshot,
            bytes: root.bytes,
            added_bytes,
            image_bytes: self.details.image_bytes,
            pause_ms: root.pause_ms,
            lost_blobs: self.lost_blobs,
        })
    }

    async fn build_on(&mut self, parent: &Snapshot) -> Result<(), Error> {
        let Options {
            time_ms,
            verifies_all,
            ..
        } = self.options;
        // A clock that was wrong in either direction costs one check.
        let is_due =
            |last_ms: u64, interval_ms| verifies_all || time_ms.abs_diff(last_ms) >= interval_ms;

        if is_due(parent.details.checked_ms, CHECK_INTERVAL_MS) {
            let sample = if verifies_all {
                Sample::All
            } else {
                Sample::OfDay(time_ms / DAY_MS)
            };
            (self.trees, self.lost) = check(&self.repository, parent.tree, sample).await?;
            self.lost_blobs = self.lost.len() as u64;
        } else {
            self.trees = Trees::open(&self.repository).await?;
            self.details.checked_ms = parent.details.checked_ms;
        }

        self.compares_all = is_due(parent.details.compared_ms, COMPARISON_INTERVAL_MS);
        if !self.compares_all {
            self.details.compared_ms = parent.details.compared_ms;
        }

        self.parent = Parent::open(&mut self.trees, parent.tree).await?;
        Ok(())
    }

    /// None for the live pass of an image.
    async fn store_pass(
        &mut self,
        source: &impl Source,
        pass: Pass,
    ) -> Result<Option<Root>, Error> {
        let seed = self.repository.keys.boundary_seed;
        let mut branches = Vec::new();
        let mut leaves = Vec::new();
        let mut position = 0;
        let mut last_key = None;

        let pause_ms = loop {
            let listing = self.packs.during(source.list(pass, position)).await?;
            let listing = listing.map_err(Error::Source)?;
            if listing.image_bytes.is_some() && pass == Pass::Live {
                return Ok(None);
            }
            check_listing(&listing, last_key.as_ref())?;
            self.details.image_bytes = listing.image_bytes;

            // The segments of an incomplete leaf are listed again.
            let mut rest = &listing.segments[..];
            while let Some(len) = tree::leaf_len(rest, seed)
                .or((listing.is_last && !rest.is_empty()).then_some(rest.len()))
            {
                let leaf = self
                    .store_leaf(source, pass, position, &rest[..len])
                    .await?;
                last_key = Some(leaf.key.clone());
                leaves.push(leaf);
                position += len as u64;
                rest = &rest[len..];

                if tree::is_branch_complete(&leaves, seed) {
                    branches.push(self.store_branch(std::mem::take(&mut leaves)).await?);
                }
            }

            if branches.len() > ROOT_LEN_MAX {
                return Err(Error::Source("the volume has too many files".to_owned()));
            }
            if listing.is_last {
                break listing.pause_ms;
            }
        };

        if !leaves.is_empty() {
            branches.push(self.store_branch(leaves).await?);
        }
        Ok(Some(Root {
            id: self.store_tree(&branches, Names::Positions).await?,
            bytes: branches.iter().map(|branch| branch.bytes).sum(),
            pause_ms,
        }))
    }

    /// `position` is that of the first segment.
    async fn store_leaf(
        &mut self,
        source: &impl Source,
        pass: Pass,
        position: u64,
        segments: &[Segment],
    ) -> Result<Node, Error> {
        let fingerprint = tree::leaf_fingerprint(segments);
        let last_key = &segments[segments.len() - 1].key;
        if fingerprint != UNSTABLE
            && !self.compares_all
            && self.lost.is_empty()
            && let Some(old) = self.parent.leaf(&mut self.trees, last_key).await?
            && old.fingerprint == fingerprint
        {
            return Ok(old.clone());
        }

        let mut nodes = Vec::with_capacity(segments.len());
        let mut changed = Vec::new();
        for (at, segment) in segments.iter().enumerate() {
            let old = self
                .parent
                .segment(&mut self.trees, &segment.key)
                .await?
                .cloned();
            if !old
                .as_ref()
                .is_some_and(|old| self.is_unchanged(old, segment))
            {
                changed.push(at);
            }
            nodes.push(old);
        }

        // The source reads the next segments while those that have arrived are stored.
        let mut arrived: Vec<(usize, Chunks)> = Vec::new();
        while !changed.is_empty() {
            let wanted = changed.iter().map(|&at| Wanted {
                position: position + at as u64,
                known: self.known_chunks(nodes[at].as_ref()),
            });
            let read = Read {
                wanted: wanted.collect(),
            };
            let mut reading = pin!(maybe_done(source.read(pass, read)));
            let storing = self.store_segments(segments, &mut nodes, arrived);
            beside(reading.as_mut(), storing).await?;
            self.packs.during(reading.as_mut()).await?;

            let contents = reading.take_output().expect("it was awaited");
            let contents = contents.map_err(Error::Source)?.segments;
            if contents.is_empty() || contents.len() > changed.len() {
                return Err(protocol_error("a wrong number of segments"));
            }
            arrived = changed.drain(..contents.len()).zip(contents).collect();
        }
        self.store_segments(segments, &mut nodes, arrived).await?;

        let nodes = Vec::from_iter(nodes.into_iter().flatten());
        assert_eq!(nodes.len(), segments.len());
        let names = match self.details.image_bytes {
            Some(_) => Names::ExtentNumbers,
            None => Names::Positions,
        };
        let id = self.store_tree(&nodes, names).await?;
        Ok(Node::of_tree(id, &nodes, fingerprint))
    }

    /// Replaces the parent's `nodes` of the segments that have `arrived`, each with its index.
    async fn store_segments(
        &mut self,
        segments: &[Segment],
        nodes: &mut [Option<Node>],
        arrived: Vec<(usize, Chunks)>,
    ) -> Result<(), Error> {
        for (at, read) in arrived {
            let old = nodes[at].take();
            nodes[at] = Some(self.store_segment(&segments[at], old, read.chunks).await?);
        }
        Ok(())
    }

    fn is_unchanged(&self, old: &Node, segment: &Segment) -> bool {
        !self.compares_all
            && segment.fingerprint != UNSTABLE
            && segment.fingerprint == old.fingerprint
            && self.reusable(Some(old)).count() == old.chunks.len()
    }

    fn reusable<'a>(&'a self, old: Option<&'a Node>) -> impl Iterator<Item = &'a StoredChunk> {
        let chunks = old.into_iter().flat_map(|old| &old.chunks);
        chunks.filter(|chunk| !self.lost.contains(&chunk.blob))
    }

    fn known_chunks(&self, old: Option<&Node>) -> Vec<u64> {
        if self.compares_all || old.is_some_and(|old| self.is_whole_extent(old)) {
            return Vec::new();
        }
        self.reusable(old).map(|chunk| chunk.fingerprint).collect()
    }

    /// An extent is one blob until it first changes. Most never do, and large blobs compress better
    /// and keep the index small.
    fn is_whole_extent(&self, node: &Node) -> bool {
        self.details.image_bytes.is_some() && node.chunks.len() == 1
    }

    async fn store_segment(
        &mut self,
        segment: &Segment,
        old: Option<Node>,
        mut chunks: Vec<Chunk>,
    ) -> Result<Node, Error> {
        let is_image = self.details.image_bytes.is_some();
        if chunks.is_empty() || chunks.len() > CHUNKS_MAX || is_image && chunks.len() < CHUNKS_MAX {
            return Err(protocol_error("a segment with a wrong number of chunks"));
        }
        let is_misaligned = |chunk: &Chunk| ![0, IMAGE_CHUNK_BYTES].contains(&chunk.data.len());
        if is_image && chunks.iter().any(is_misaligned) {
            return Err(protocol_error("a chunk of a wrong length"));
        }

        for chunk in &mut chunks {
            if is_image && chunk.fingerprint == ZERO_CHUNK && chunk.data.is_empty() {
                chunk.data = ZEROS.into();
            }
        }

        let has_not_changed =
            |old: &Node| self.is_whole_extent(old) && old.fingerprint == segment.fingerprint;
        if is_image && old.as_ref().is_none_or(has_not_changed) {
            let parts = Vec::from_iter(chunks.iter().map(|chunk| &chunk.data[..]));
            chunks = vec![Chunk {
                fingerprint: segment.fingerprint,
                data: parts.concat().into(),
            }];
        }

        let mut stored = Vec::with_capacity(chunks.len());
        for chunk in chunks {
            stored.push(self.store_chunk(&chunk, old.as_ref()).await?);
        }

        let bytes: u64 = stored.iter().map(|chunk| u64::from(chunk.bytes)).sum();
        if bytes > SEGMENT_BYTES_MAX as u64 || is_image && bytes < SEGMENT_BYTES_MAX as u64 {
            return Err(protocol_error("a segment of a wrong length"));
        }
        Ok(Node {
            key: segment.key.clone(),
            fingerprint: segment.fingerprint,
            bytes,
            subtree: None,
            chunks: stored,
        })
    }

    async fn store_chunk(
        &mut self,
        chunk: &Chunk,
        old: Option<&Node>,
    ) -> Result<StoredChunk, Error> {
        if chunk.data.is_empty() {
            let known = self
                .reusable(old)
                .find(|known| known.fingerprint == chunk.fingerprint);
            return known
                .copied()
                .ok_or_else(|| protocol_error("a chunk without data"));
        }

        let blob = Id::of(&chunk.data);
        if !self.reusable(old).any(|known| known.blob == blob) {
            self.packs.add(BlobKind::Data, blob, &chunk.data).await?;
        }
        Ok(StoredChunk {
            blob,
            fingerprint: chunk.fingerprint,
            bytes: chunk.data.len() as u32,
        })
    }

    async fn store_branch(&mut self, leaves: Vec<Node>) -> Result<Node, Error> {
        let id = self.store_tree(&leaves, Names::Positions).await?;
        Ok(Node::of_tree(id, &leaves, UNSTABLE))
    }

    async fn store_tree(&mut self, nodes: &[Node], names: Names) -> Result<Id, Error> {
        let blob = tree::encode(nodes, names);
        let id = Id::of(&blob);
        if !self.parent.has_tree(id) {
            self.packs.add(BlobKind::Tree, id, &blob).await?;
        }
        Ok(id)
    }
}

/// A compromised worker must not be able to exhaust the memory of a manager.
pub(crate) fn check_listing(listing: &Listing, after: Option<&Key>) -> Result<(), Error> {
    let len = listing.segments.len();
    if len > LISTING_LEN_MAX || len < LISTING_LEN_MIN && !listing.is_last {
        return Err(protocol_error("a listing of a wrong length"));
    }

    let keys = listing.segments.iter().map(|segment| &segment.key);
    let is_valid = |key: &Key| match listing.image_bytes {
        Some(bytes) => key.path.is_empty() && key.number < bytes.div_ceil(SEGMENT_BYTES_MAX as u64),
        None => key.path.len() <= PATH_BYTES_MAX,
    };
    let is_ascending =
        (after.into_iter().chain(keys.clone())).is_sorted_by(|left, right| left < right);
    if !is_ascending || !keys.into_iter().all(is_valid) {
        return Err(protocol_error("segments with invalid keys"));
    }
    Ok(())
}

pub(crate) fn protocol_error(what: &str) -> Error {
    Error::Source(format!("the volume's worker has sent {what}"))
}

/// Runs `work`, and lets `request` go on meanwhile.
async fn beside<T>(request: impl Future<Output = ()> + Unpin, work: impl Future<Output = T>) -> T {
    let work = pin!(async {
        // Another task of this thread sends the request, and `work` would keep it waiting.
        tokio::task::yield_now().await;
        work.await
    });
    match future::select(request, work).await {
        Either::Left(((), work)) => work.await,
        Either::Right((output, _)) => output,
    }
}
