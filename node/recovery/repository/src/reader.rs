//! Reads a snapshot from start to end.
//!
//! The reader works in windows: it collects the blobs of many segments, scans the indexes for them,
//! and then downloads them. So its memory does not grow with the volume.

use crate::blobs::{Location, Locations, Trees};
use crate::difference::{Difference, chunk_offset, runs};
use crate::pack::BlobKind;
use crate::tree::Node;
use crate::{Error, Id, Repository, Unchanged};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use worker_protocol::delta::Kept;
use worker_protocol::segments::CHUNKS_MAX;

/// The number of chunks in a window. Each takes about 200 bytes.
const WINDOW_CHUNKS: usize = 256 << 10;
/// The same for a walk that keeps paths, of up to 1 KiB each.
const WINDOW_CHUNKS_WITH_PATHS: usize = 16 << 10;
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
    keeps_paths: bool,
}

impl Walk {
    pub(crate) fn new(trees: Trees, root: Id) -> Self {
        Walk {
            trees,
            pending: VecDeque::from([root]),
            lost: Vec::new(),
            keeps_paths: false,
        }
    }

    /// Empty at the end. The keys of the segments have no paths, except for [`Segments`].
    pub(crate) async fn next_window(&mut self) -> Result<VecDeque<Node>, Error> {
        let mut window = VecDeque::new();
        let mut chunks = 0;
        let chunks_max = if self.keeps_paths {
            WINDOW_CHUNKS_WITH_PATHS
        } else {
            WINDOW_CHUNKS
        };
        while chunks < chunks_max && !self.pending.is_empty() {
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
                    if !self.keeps_paths {
                        segment.key.path = Bytes::new();
                    }
                    window.push_back(segment);
                }
            }
        }
        Ok(window)
    }

    /// The same, but a tree that is lost is an error.
    pub(crate) async fn next_intact_window(&mut self) -> Result<VecDeque<Node>, Error> {
        let window = self.next_window().await?;
        if let Some(tree) = self.lost.first() {
            let why = format!("tree {tree:.8} is missing or unreadable");
            return Err(self.trees.repository.corrupt(why));
        }
        Ok(window)
    }
}

/// The segments of a snapshot one by one, for a comparison.
pub(crate) struct Segments {
    pub(crate) image_bytes: Option<u64>,
    walk: Walk,
    window: VecDeque<Node>,
}

impl Segments {
    pub(crate) async fn open(repository: &Repository, snapshot: Id) -> Result<Self, Error> {
        let snapshot = repository.find_snapshot(snapshot).await?;
        let walk = Walk {
            keeps_paths: true,
            ..Walk::new(Trees::open(repository).await?, snapshot.tree)
        };
        Ok(Segments {
            image_bytes: snapshot.details.image_bytes,
            walk,
            window: VecDeque::new(),
        })
    }

    pub(crate) async fn next_if(
        &mut self,
        is_wanted: impl FnOnce(&Node) -> bool + Send,
    ) -> Result<Option<Node>, Error> {
        if self.window.is_empty() {
            self.window = self.walk.next_intact_window().await?;
        }
        Ok(self.window.pop_front_if(|segment| is_wanted(segment)))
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
    selection: Selection,
    /// The number of segments that the walk has returned.
    position: u64,
    window: VecDeque<Piece>,
    locations: Locations,
}

/// The chunks that a reader downloads.
enum Selection {
    All,
    Only(Difference),
    Except(Unchanged),
}

/// Consecutive chunks of a segment.
struct Piece {
    number: u64,
    offset: u64,
    bytes: u64,
    blobs: Vec<Id>,
    kept: Option<Kept>,
}

impl Piece {
    fn new(segment: &Node, chunks: Range<usize>) -> Self {
        let offset = chunk_offset(chunks.start);
        let chunks = &segment.chunks[chunks];
        Piece {
            number: segment.key.number,
            offset,
            bytes: chunks.iter().map(|chunk| u64::from(chunk.bytes)).sum(),
            blobs: chunks.iter().map(|chunk| chunk.blob).collect(),
            kept: None,
        }
    }

    /// Stands for one chunk, which is not downloaded.
    fn kept(segment: &Node, at: usize, is_whole_file: bool) -> Self {
        let chunk = segment.chunks[at];
        let kept = Kept {
            bytes: chunk.bytes,
            fingerprint: chunk.fingerprint,
            is_whole_file,
        };
        Piece {
            blobs: Vec::new(),
            kept: Some(kept),
            ..Piece::new(segment, at..at + 1)
        }
    }
}

fn blobs_in<'a>(pieces: impl IntoIterator<Item = &'a Piece>) -> BTreeSet<Id> {
    let blobs = pieces.into_iter().flat_map(|piece| &piece.blobs);
    blobs.copied().collect()
}

pub struct SegmentData {
    /// In an image, the number of the extent.
    pub number: u64,
    /// In an image, where the data begins in the extent. Zero, except after [`Reader::only`].
    pub offset: u64,
    /// After [`Reader::except`]: a chunk that is left out. It has no data.
    pub kept: Option<Kept>,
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
            selection: Selection::All,
            position: 0,
            window: VecDeque::new(),
            locations: Locations::default(),
        })
    }

    /// Leaves out all but the data that `difference` needs, which must be that of this snapshot.
    pub fn only(mut self, difference: Difference) -> Self {
        self.selection = Selection::Only(difference);
        self
    }

    /// Only names the chunks that are `unchanged`, which must be of this snapshot.
    pub fn except(mut self, unchanged: Unchanged) -> Self {
        self.selection = Selection::Except(unchanged);
        self
    }

    /// The size of the block device whose extents the segments are. None if they make up a tar
    /// archive, which lacks the two empty blocks at its end.
    pub fn image_bytes(&self) -> Option<u64> {
        self.image_bytes
    }

    /// The next segments, verified. Empty at the end. The reader must not be used after an error.
    pub async fn next_segments(&mut self) -> Result<Vec<SegmentData>, Error> {
        if self.window.is_empty() {
            self.fill_window().await?;
            self.locate().await?;
        }

        let mut bytes = 0;
        let fitting = self.window.iter().take_while(|segment| {
            bytes += segment.bytes;
            bytes - segment.bytes < BATCH_BYTES
        });
        let count = fitting.count();

        let mut wanted = blobs_in(self.window.range(..count));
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

        let segments = self.window.drain(..count).map(|piece| {
            let chunks = piece.blobs.iter().map(|blob| &blobs[blob][..]);
            SegmentData {
                number: piece.number,
                offset: piece.offset,
                kept: piece.kept,
                data: Vec::from_iter(chunks).concat(),
            }
        });
        Ok(segments.collect())
    }

    /// Leaves the window empty only at the end.
    async fn fill_window(&mut self) -> Result<(), Error> {
        while self.window.is_empty() {
            let segments = self.walk.next_intact_window().await?;
            if segments.is_empty() {
                break;
            }
            for segment in segments {
                self.window.extend(self.pieces(&segment));
                self.position += 1;
            }
        }
        Ok(())
    }

    fn pieces(&self, segment: &Node) -> Vec<Piece> {
        let all = 0..segment.chunks.len();
        match &self.selection {
            Selection::Only(difference) => match difference.data.get(&segment.key.number) {
                None => Vec::new(),
                Some(chunks) if all.len() == CHUNKS_MAX => {
                    runs(*chunks).map(|run| Piece::new(segment, run)).collect()
                }
                Some(_) => vec![Piece::new(segment, all)],
            },
            Selection::Except(unchanged)
                if let Some(found) = unchanged.segments.get(&self.position) =>
            {
                let pieces = all.map(|at| match found.chunks.unbounded_shr(at as u32) & 1 {
                    0 => Piece::new(segment, at..at + 1),
                    _ => Piece::kept(segment, at, found.is_whole_file),
                });
                pieces.collect()
            }
            Selection::All | Selection::Except(_) => vec![Piece::new(segment, all)],
        }
    }

    async fn locate(&mut self) -> Result<(), Error> {
        let wanted = blobs_in(&self.window);
        if !wanted.is_empty() {
            let is_wanted = |found: &Location| {
                found.blob.kind == BlobKind::Data && wanted.contains(&found.blob.id)
            };
            self.locations = self.repository.locate(is_wanted).await?;
        }
        Ok(())
    }
}
