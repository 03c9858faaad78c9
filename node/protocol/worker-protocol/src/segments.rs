//! How a backup reads a volume, so that only what has changed is transferred.
//!
//! A volume is a sequence of [`Segment`]s, and a segment is a sequence of [`Chunk`]s. Both have
//! fingerprints. The reader keeps them in its previous backup: it lists all segments, reads those
//! whose fingerprint differs, and gets only the chunks that it does not name as known. So the
//! source keeps no state between backups, and failovers, moves and restores need no special care.
//!
//! The messages are protobuf, and each request may be repeated. A worker that is not ready, as
//! while it takes the snapshot, responds after a delay without a body. The reader then asks again.

use bytes::Bytes;

/// The most data in a segment. In an image, a segment is an extent of exactly this length.
pub const SEGMENT_BYTES_MAX: usize = 2 << 20;
/// The length of each chunk of an image.
pub const IMAGE_CHUNK_BYTES: usize = 16 << 10;
/// The most chunks in a segment.
pub const CHUNKS_MAX: usize = SEGMENT_BYTES_MAX / IMAGE_CHUNK_BYTES;
/// The longest path in a [`Key`].
pub const PATH_BYTES_MAX: usize = 1 << 10;
/// In an archive, the segments with the contents of a large file are numbered from here, after
/// those of its header. Only a path that is cut off may have headers among them.
pub const FIRST_WINDOW: u64 = 1 << 20;
/// A [`Listing`] has at least this many segments, unless it is the last.
pub const LISTING_LEN_MIN: usize = 128;
/// The most segments in a [`Listing`].
pub const LISTING_LEN_MAX: usize = 4 << 10;
/// The most segments that a request may read.
pub const WANTED_LEN_MAX: usize = 256;
/// No segment is added to [`Contents`] that have this much data.
pub const CONTENTS_BYTES: usize = 2 << 20;
/// The fingerprint of a segment that may change without notice. It equals no other, nor itself.
pub const UNSTABLE: u64 = 0;

/// The fingerprint of a chunk of an image that is all zeros. Its data is never sent.
pub const ZERO_CHUNK: u64 = 0;
/// The data of a [`ZERO_CHUNK`].
pub const ZEROS: &[u8] = &[0; IMAGE_CHUNK_BYTES];

/// Which state of a volume a request is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Pass {
    /// The files while their tasks run. They are of no single instant, but what the reader gets
    /// here need not be staged for the final pass. An image has no segments in this pass.
    Live = 0,
    /// The volume at one instant. The first request takes the snapshot of the whole session. Of an
    /// archive, it has only what differs from the live pass, which must have been read to its end.
    Final = 1,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    #[prost(enumeration = "Pass", tag = "1")]
    pub pass: i32,
    #[prost(oneof = "Action", tags = "2, 3, 4, 6")]
    pub action: Option<Action>,
    /// The live pass may be repeated, so that less has changed when the writers are frozen. Its
    /// rounds are counted from zero, and each begins when the previous one was read to its end.
    #[prost(uint32, tag = "5")]
    pub round: u32,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Action {
    /// Returns the [`Listing`] that begins at this position, counted in segments from zero. It is
    /// within the previous listing, or at its end. The source may forget all earlier segments.
    #[prost(uint64, tag = "2")]
    List(u64),
    /// Returns [`Contents`].
    #[prost(message, tag = "3")]
    Read(Read),
    /// The reader needs nothing more of this volume. The response is empty.
    #[prost(message, tag = "4")]
    Release(()),
    /// Returns the [`Contents`] of all wanted extents of an image, without any data.
    #[prost(message, tag = "6")]
    Fingerprints(Read),
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Read {
    /// Segments of the latest listing, in ascending order.
    #[prost(message, repeated, tag = "1")]
    pub wanted: Vec<Wanted>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Wanted {
    #[prost(uint64, tag = "1")]
    pub position: u64,
    /// The fingerprints of the chunks that the reader has.
    #[prost(fixed64, repeated, tag = "2")]
    pub known: Vec<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Listing {
    /// In strictly ascending order of their keys.
    #[prost(message, repeated, tag = "1")]
    pub segments: Vec<Segment>,
    #[prost(bool, tag = "2")]
    pub is_last: bool,
    /// Set if the segments are the extents of a block device of this size, without those that are
    /// all zeros. Otherwise they make up a tar archive.
    #[prost(uint64, optional, tag = "3")]
    pub image_bytes: Option<u64>,
    /// How long the writers were frozen for the snapshot.
    #[prost(uint64, tag = "4")]
    pub pause_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Segment {
    #[prost(message, required, tag = "1")]
    pub key: Key,
    /// Segments with equal keys and fingerprints have the same data. See also [`UNSTABLE`].
    #[prost(fixed64, tag = "2")]
    pub fingerprint: u64,
}

/// Identifies a segment across backups. To the reader, only its order has a meaning, and the number
/// of an extent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Key {
    /// Empty in an image.
    #[prost(bytes = "bytes", tag = "1")]
    pub path: Bytes,
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Contents {
    /// For the first of the wanted segments, and for as many more as fit.
    #[prost(message, repeated, tag = "1")]
    pub segments: Vec<Chunks>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Chunks {
    #[prost(message, repeated, tag = "1")]
    pub chunks: Vec<Chunk>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Chunk {
    /// A 64-bit hash of the data.
    #[prost(fixed64, tag = "1")]
    pub fingerprint: u64,
    /// Empty if the reader knows the fingerprint, and for a [`ZERO_CHUNK`].
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

impl Request {
    pub fn new(pass: Pass, action: Action) -> Self {
        Request {
            pass: pass.into(),
            action: Some(action),
            round: 0,
        }
    }
}

impl Chunk {
    /// A chunk of an image, without its data if that is all zeros.
    pub fn of_image(fingerprint: u64, data: Bytes) -> Self {
        if data == ZEROS {
            return Chunk {
                fingerprint: ZERO_CHUNK,
                data: Bytes::new(),
            };
        }
        Chunk { fingerprint, data }
    }
}

impl Contents {
    /// Whether no further segment may be added.
    pub fn is_full(&self) -> bool {
        let chunks = self.segments.iter().flat_map(|segment| &segment.chunks);
        chunks.map(|chunk| chunk.data.len()).sum::<usize>() >= CONTENTS_BYTES
    }
}
