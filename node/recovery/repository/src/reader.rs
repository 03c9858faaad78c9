//! Reads a snapshot from start to end.
//!
//! The reader works in windows: it collects the blobs of many segments, scans the indexes for them,
//! and then downloads them. So its memory does not grow with the volume.

use crate::blobs::{Location, Locations, Trees};
use crate::pack::BlobKind;
use crate::tree::Node;
use crate::{Error, Id, Repository};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};

/// The number of chunks in a window. Each takes about 200 bytes.
const WINDOW_CHUNKS: usize = 256 << 10;
/// The number of trees that are downloaded together.
pub(crate) const TREES_PER_READ: usize = 32;
/// About this much data is returned at a time.
const BATCH_BYTES: u64 = 16 << 20;
/// How often blobs are looked for. A pruner may move them, and in rare cases twice.
const LOCATE_ATTEMPTS: usize = 3;

/// Visits the segments of a snapshot in their order.
pub(crate) struct Walk {
    pub(crate) trees: Trees,
    /// Trees that are still to be read, in order.
    pending: VecDeque<Id>,
    /// The trees that could not be read. Their segments were left out.
    pub(crate) lost: Vec<Id>,
}

impl Walk {
    pub(crate) fn new(trees: Trees, root: Id) -> Self {
        Walk {
            trees,
            pending: VecDeque::from([root]),
            lost: Vec::new(),
        }
    }

    /// Empty at the end. The keys of the segments have no paths.
    pub(crate) async fn next_window(&mut self) -> Result<VecDeque<Node>, Error> {
        let mut window = VecDeque::new();
        let mut chunks = 0;
        while chunks < WINDOW_CHUNKS && !self.pending.is_empty() {
            let ids = Vec::from_iter(self.pending.iter().copied().take(TREES_PER_READ));
            for (id, nodes) in ids.iter().zip(self.trees.read_all(&ids).await?) {
                self.pending.pop_front();
                let Some(nodes) = nodes else {
                    self.lost.push(*id);
                    continue;
                };

                // The children of a root or a branch come before the other trees of this read.
                if nodes.iter().any(|node| node.subtree.is_some()) {
                    for child in nodes.iter().rev().filter_map(|node| node.subtree) {
                        self.pending.push_front(child);
                    }
                    break;
                }
                for mut segment in nodes {
                    chunks += segment.chunks.len();
                    segment.key.path = Bytes::new();
                    window.push_back(segment);
                }
            }
        }
        Ok(window)
    }
}

pub(crate) fn blobs_of<'a>(segments: impl IntoIterator<Item = &'a Node>) -> BTreeSet<Id> {
    let chunks = segments.into_iter().flat_map(|segment| &segment.chunks);
    chunks.map(|chunk| chunk.blob).collect()
}

pub struct Reader {
    repository: Repository,
    image_bytes: Option<u64>,
    walk: Walk,
    window: VecDeque<Node>,
    locations: Locations,
}

pub struct SegmentData {
    /// In an image, the number of the extent.
    pub number: u64,
    pub data: Vec<u8>,
}

impl Reader {
    /// Fails with [`Error::Corrupt`] if the snapshot does not exist.
    pub async fn open(repository: &Repository, snapshot: Id) -> Result<Self, Error> {
        let snapshot = repository.find_snapshot(snapshot).await?;
        Ok(Reader {
            repository: repository.clone(),
            image_bytes: snapshot.details.image_bytes,
            walk: Walk::new(Trees::open(repository).await?, snapshot.tree),
            window: VecDeque::new(),
            locations: Locations::default(),
        })
    }

    /// The size of the block device whose extents the segments are. None if they make up a tar
    /// archive, which lacks the two empty blocks at its end.
    pub fn image_bytes(&self) -> Option<u64> {
        self.image_bytes
    }

    /// The next segments, verified. Empty at the end. The reader must not be used after an error.
    pub async fn next_segments(&mut self) -> Result<Vec<SegmentData>, Error> {
        if self.window.is_empty() {
            self.window = self.walk.next_window().await?;
            if let Some(tree) = self.walk.lost.first() {
                let why = format!("tree {tree:.8} is missing or unreadable");
                return Err(self.repository.corrupt(why));
            }
            self.locate().await?;
        }

        let mut bytes = 0;
        let fitting = self.window.iter().take_while(|segment| {
            bytes += segment.bytes;
            bytes - segment.bytes < BATCH_BYTES
        });
        let count = fitting.count();

        let mut wanted = blobs_of(self.window.range(..count));
        let mut blobs = self.repository.read_blobs(&self.locations, &wanted).await?;
        for attempt in 1.. {
            wanted.retain(|id| !blobs.contains_key(id));
            match wanted.first() {
                None => break,
                Some(blob) if attempt == LOCATE_ATTEMPTS => {
                    let why = format!("blob {blob:.8} is missing or unreadable");
                    return Err(self.repository.corrupt(why));
                }
                Some(_) => self.locate().await?,
            }
            blobs.extend(self.repository.read_blobs(&self.locations, &wanted).await?);
        }

        let segments = self.window.drain(..count).map(|segment| {
            let chunks = segment.chunks.iter().map(|chunk| &blobs[&chunk.blob][..]);
            SegmentData {
                number: segment.key.number,
                data: Vec::from_iter(chunks).concat(),
            }
        });
        Ok(segments.collect())
    }

    async fn locate(&mut self) -> Result<(), Error> {
        let wanted = blobs_of(&self.window);
        if !wanted.is_empty() {
            let is_wanted = |found: &Location| {
                found.blob.kind == BlobKind::Data && wanted.contains(&found.blob.id)
            };
            self.locations = self.repository.locate(is_wanted).await?;
        }
        Ok(())
    }
}
