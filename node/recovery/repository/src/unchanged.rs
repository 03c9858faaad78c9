//! Finds the contents of large files that two snapshots of an archive have in common.

use crate::difference::ChunkSet;
use crate::reader::Segments;
use crate::tree::Node;
use crate::{Error, Id, Repository};
use std::collections::BTreeMap;
use worker_protocol::segments::{CHUNKS_MAX, FIRST_WINDOW, PATH_BYTES_MAX};

/// What a volume that is equal to another snapshot need not be sent. It takes about 60 bytes for
/// each 2 MiB.
#[derive(Default)]
pub struct Unchanged {
    /// By the position of the segment in the snapshot.
    pub(crate) segments: BTreeMap<u64, UnchangedChunks>,
}

#[derive(Clone, Copy)]
pub(crate) struct UnchangedChunks {
    pub(crate) chunks: ChunkSet,
    /// Whether the file is the same in both, with its header.
    pub(crate) is_whole_file: bool,
}

impl Unchanged {
    /// Compares `snapshot` with `other`, which may be in another repository.
    pub async fn between(
        repository: &Repository,
        snapshot: Id,
        other_repository: &Repository,
        other: Id,
    ) -> Result<Self, Error> {
        let mut own = Segments::open(repository, snapshot).await?;
        let mut others = Segments::open(other_repository, other).await?;
        let mut unchanged = Unchanged::default();
        let mut position = 0;

        while let Some(header) = own.next_if(|_| true).await? {
            let first = position;
            let path = header.key.path.clone();
            let mut is_whole_file = true;

            let mut next = Some(header);
            while let Some(segment) = next {
                let chunks = common_chunks(&segment, &mut others).await?;
                is_whole_file &= chunks.count_ones() as usize == segment.chunks.len();
                if chunks != 0 && has_only_contents(&segment) {
                    let found = UnchangedChunks {
                        chunks,
                        is_whole_file: false,
                    };
                    unchanged.segments.insert(position, found);
                }
                position += 1;
                next = own.next_if(|segment| segment.key.path == path).await?;
            }

            for (_, found) in unchanged.segments.range_mut(first..) {
                found.is_whole_file = is_whole_file;
            }
        }
        Ok(unchanged)
    }
}

fn has_only_contents(segment: &Node) -> bool {
    segment.key.number >= FIRST_WINDOW && segment.key.path.len() < PATH_BYTES_MAX
}

/// The chunks that the segment with the same key has in the same places.
async fn common_chunks(segment: &Node, others: &mut Segments) -> Result<ChunkSet, Error> {
    while let Some(other) = others.next_if(|other| other.key <= segment.key).await? {
        if other.key == segment.key {
            let pairs = (0..CHUNKS_MAX).zip(segment.chunks.iter().zip(&other.chunks));
            let same = pairs.filter(|(_, (own, other))| own.blob == other.blob);
            return Ok(same.fold(0, |chunks, (at, _)| chunks | 1 << at));
        }
    }
    Ok(0)
}
