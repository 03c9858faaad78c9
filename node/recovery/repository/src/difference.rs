//! Finds the chunks in which the snapshot of an image differs from a volume, or from another
//! snapshot. The fingerprints of an image depend only on its data, so no data is read for that.

use crate::reader::Segments;
use crate::tree::Node;
use crate::writer::{check_listing, protocol_error};
use crate::{Error, Id, Repository};
use std::collections::BTreeMap;
use std::ops::Range;
use worker_protocol::segments::{
    CHUNKS_MAX, Contents, IMAGE_CHUNK_BYTES, Listing, Read, SEGMENT_BYTES_MAX, UNSTABLE, Wanted,
    ZERO_CHUNK,
};

/// The extents whose fingerprints are asked for with one request.
const EXTENTS_PER_REQUEST: usize = 64;

/// A bit for each chunk of an extent.
pub(crate) type ChunkSet = u128;
const ALL_CHUNKS: ChunkSet = ChunkSet::MAX;

const _: () = assert!(ChunkSet::BITS as usize == CHUNKS_MAX);

/// A replicated volume that nothing writes to. Errors are sentences for people.
pub trait ComparedImage: Sync {
    /// See [`worker_protocol::segments::Action::List`].
    fn list(&self, position: u64) -> impl Future<Output = Result<Listing, String>> + Send;

    /// See [`worker_protocol::segments::Action::Fingerprints`].
    fn fingerprints(&self, read: Read) -> impl Future<Output = Result<Contents, String>> + Send;
}

/// What must be written to an image to make it equal to a snapshot. It takes about 50 bytes for
/// each extent that differs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// By extent: the chunks that get data from the snapshot.
    pub(crate) data: BTreeMap<u64, ChunkSet>,
    /// By extent: the chunks that become zeros.
    zeros: BTreeMap<u64, ChunkSet>,
    /// The size of the image that is changed.
    image_bytes: u64,
}

impl Difference {
    /// Compares `snapshot` with a volume.
    pub async fn to_volume(
        repository: &Repository,
        snapshot: Id,
        volume: &impl ComparedImage,
    ) -> Result<Self, Error> {
        let mut stored = Segments::open(repository, snapshot).await?;
        let mut difference = Difference::default();
        let mut position = 0;
        let mut last_key = None;

        loop {
            let listing = volume.list(position).await.map_err(Error::Source)?;
            check_listing(&listing, last_key.as_ref())?;
            difference.image_bytes = listing
                .image_bytes
                .filter(|bytes| stored.image_bytes.is_some_and(|own| own <= *bytes))
                .ok_or_else(|| protocol_error("an image of a wrong size"))?;

            let mut changed = Vec::new();
            for segment in listing.segments {
                let number = segment.key.number;
                match difference.advance_to(&mut stored, number).await? {
                    Some(wanted) if is_same(&wanted, segment.fingerprint) => {}
                    Some(wanted) if wanted.chunks.len() == CHUNKS_MAX => {
                        changed.push((position, wanted));
                    }
                    Some(wanted) => difference.add(&wanted, None),
                    None => _ = difference.zeros.insert(number, ALL_CHUNKS),
                }
                position += 1;
                last_key = Some(segment.key);
            }
            for extents in changed.chunks(EXTENTS_PER_REQUEST) {
                difference.add_changed(volume, extents).await?;
            }

            if listing.is_last {
                difference.advance_to(&mut stored, u64::MAX).await?;
                return Ok(difference);
            }
        }
    }

    /// Compares `snapshot` with the image `other`, which may be in another repository.
    pub async fn to_snapshot(
        repository: &Repository,
        snapshot: Id,
        other_repository: &Repository,
        other: Id,
    ) -> Result<Self, Error> {
        let mut stored = Segments::open(repository, snapshot).await?;
        let mut others = Segments::open(other_repository, other).await?;
        let mut difference = Difference {
            image_bytes: others.image_bytes.unwrap_or_default(),
            ..Difference::default()
        };

        while let Some(present) = others.next_if(|_| true).await? {
            let number = present.key.number;
            let fingerprints = Vec::from_iter(present.chunks.iter().map(|it| it.fingerprint));
            match difference.advance_to(&mut stored, number).await? {
                Some(wanted) if is_same(&wanted, present.fingerprint) => {}
                Some(wanted) => difference.add(&wanted, fingerprints.as_array()),
                None => _ = difference.zeros.insert(number, ALL_CHUNKS),
            }
        }
        difference.advance_to(&mut stored, u64::MAX).await?;
        Ok(difference)
    }

    pub fn is_empty(&self) -> bool {
        self.data.is_empty() && self.zeros.is_empty()
    }

    /// The byte ranges that become zeros. Each is within the image, and within one extent.
    pub fn zeros(&self) -> impl Iterator<Item = Range<u64>> {
        let extents = self.zeros.iter();
        let ranges = extents.flat_map(|(number, chunks)| {
            let offset = move |chunk| number * SEGMENT_BYTES_MAX as u64 + chunk_offset(chunk);
            runs(*chunks).map(move |run| offset(run.start)..offset(run.end))
        });
        ranges
            .map(|range| range.start..range.end.min(self.image_bytes))
            .filter(|range| !range.is_empty())
    }

    /// Returns the stored extent `number`, if there is one. Those before it are missing in the
    /// image.
    async fn advance_to(
        &mut self,
        stored: &mut Segments,
        number: u64,
    ) -> Result<Option<Node>, Error> {
        while let Some(wanted) = stored.next_if(|it| it.key.number <= number).await? {
            if wanted.key.number == number {
                return Ok(Some(wanted));
            }
            self.add(&wanted, Some(&[ZERO_CHUNK; CHUNKS_MAX]));
        }
        Ok(None)
    }

    /// `extents` have their positions in the volume's listing.
    async fn add_changed(
        &mut self,
        volume: &impl ComparedImage,
        extents: &[(u64, Node)],
    ) -> Result<(), Error> {
        let wanted = extents.iter().map(|(position, _)| Wanted {
            position: *position,
            known: Vec::new(),
        });
        let read = Read {
            wanted: wanted.collect(),
        };
        let contents = volume.fingerprints(read).await.map_err(Error::Source)?;
        if contents.segments.len() != extents.len() {
            return Err(protocol_error("a wrong number of segments"));
        }

        for ((_, wanted), present) in extents.iter().zip(contents.segments) {
            let fingerprints = Vec::from_iter(present.chunks.iter().map(|it| it.fingerprint));
            self.add(wanted, fingerprints.as_array());
        }
        Ok(())
    }

    /// `present` has the fingerprints of the image's chunks, if they are known.
    fn add(&mut self, wanted: &Node, present: Option<&[u64; CHUNKS_MAX]>) {
        let number = wanted.key.number;
        // An extent that is stored as one blob has no fingerprints of its chunks.
        if wanted.chunks.len() != CHUNKS_MAX {
            self.data.insert(number, ALL_CHUNKS);
            return;
        }

        for (at, chunk) in wanted.chunks.iter().enumerate() {
            if present.is_some_and(|present| present[at] == chunk.fingerprint) {
                continue;
            }
            let sets = match chunk.fingerprint {
                ZERO_CHUNK => &mut self.zeros,
                _ => &mut self.data,
            };
            *sets.entry(number).or_default() |= 1 << at;
        }
    }
}

fn is_same(stored: &Node, fingerprint: u64) -> bool {
    fingerprint != UNSTABLE && fingerprint == stored.fingerprint
}

/// The ranges of consecutive chunks in a set.
pub(crate) fn runs(mut chunks: ChunkSet) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let start = chunks.trailing_zeros();
        let end = start + chunks.checked_shr(start)?.trailing_ones();
        chunks &= ALL_CHUNKS.unbounded_shl(end);
        Some(start as usize..end as usize)
    })
}

pub(crate) fn chunk_offset(chunk: usize) -> u64 {
    (chunk * IMAGE_CHUNK_BYTES) as u64
}
