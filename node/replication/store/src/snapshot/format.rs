//! The encoding of snapshot files, version 1. No I/O.
//!
//! ```text
//! file   = magic (8) frame(header) frame(block)* frame(trailer)
//! frame  = kind u8, length u32, crc32c u32 (of kind, length and payload), payload
//! block  = (key length u32, value length u32, key, value)*
//! ```
//!
//! Numbers are little-endian.

use base::types::{ClusterId, GroupId, Index, Revision, Term};
use prost::Message;
use raft::eraftpb::ConfState;

/// The first bytes of every snapshot; the last one is the version.
pub(super) const MAGIC: [u8; 8] = *b"SEASNAP\x01";
/// Versions that future programs may write. Other values of this byte are corruption.
pub(super) const NEWER: std::ops::RangeInclusive<u8> = 2..=9;
/// Bytes of a frame before its payload.
pub(super) const FRAME_BYTES: usize = 9;
/// A block is closed when its records reach this size, bytes.
pub(super) const BLOCK_BYTES: usize = 64 << 10;

/// Longest key of a record, bytes: the limit of the store.
const KEY_BYTES_MAX: usize = 65_535;

/// Type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Header = 1,
    Block = 2,
    Trailer = 3,
}

/// The header frame.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Header {
    #[prost(fixed64, tag = "1")]
    pub(super) cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub(super) group: u64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(uint64, tag = "4")]
    pub(super) term: u64,
    #[prost(uint64, tag = "5")]
    pub(super) revision: u64,
    #[prost(message, required, tag = "6")]
    pub(super) conf: ConfState,
    #[prost(uint64, tag = "7")]
    pub(super) time_ms: u64,
    #[prost(uint32, tag = "8")]
    pub(super) state_format: u32,
    /// Zero for level 1.
    #[prost(uint32, tag = "9")]
    pub(super) feature_level: u32,
}

/// The trailer frame: totals over the whole file.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Trailer {
    /// Number of records in all blocks.
    #[prost(fixed64, tag = "1")]
    pub(super) records: u64,
    #[prost(fixed64, tag = "2")]
    pub(super) state_hash: u64,
    /// xxh3-64 of every byte before the trailer's frame.
    #[prost(fixed64, tag = "3")]
    pub(super) checksum: u64,
}

/// Metadata of a snapshot: header, trailer and size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    pub cluster_id: ClusterId,
    pub group: GroupId,
    /// Last entry that the snapshot covers.
    pub index: Index,
    pub term: Term,
    /// Revision of the key-value store.
    pub revision: Revision,
    /// Raft configuration at that entry.
    pub conf: ConfState,
    /// Wall clock of the node that took the snapshot, milliseconds since the Unix epoch.
    pub time_ms: u64,
    pub state_hash: u64,
    pub records: u64,
    /// xxh3-64 of every byte before the trailer's frame.
    pub checksum: u64,
    /// Size of the file, bytes.
    pub bytes: u64,
    /// Feature level of the state.
    pub feature_level: u32,
}

/// What the header of a snapshot says about a state.
#[derive(Clone, Debug, PartialEq)]
pub struct Description {
    pub cluster_id: ClusterId,
    pub group: GroupId,
    /// Last entry in the state, and its term.
    pub applied: (Index, Term),
    /// Raft configuration at that entry.
    pub conf: ConfState,
    /// Wall clock of this node, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Sum of [`base::view::record_hash`] over all records; none if the state does not know it.
    pub state_hash: Option<u64>,
}

impl Description {
    pub(super) fn to_header(&self) -> Header {
        Header {
            cluster_id: self.cluster_id.0,
            group: self.group.0,
            index: self.applied.0.0,
            term: self.applied.1.0,
            revision: 0,
            conf: self.conf.clone(),
            time_ms: self.time_ms,
            state_format: base::view::FORMAT,
            feature_level: 0,
        }
    }
}

impl Meta {
    pub(super) fn new(header: Header, trailer: Trailer, bytes: u64) -> Self {
        Meta {
            cluster_id: ClusterId(header.cluster_id),
            group: GroupId(header.group),
            index: Index(header.index),
            term: Term(header.term),
            revision: Revision(header.revision),
            conf: header.conf,
            time_ms: header.time_ms,
            state_hash: trailer.state_hash,
            records: trailer.records,
            checksum: trailer.checksum,
            bytes,
            feature_level: header.feature_level.max(1),
        }
    }

    pub(super) fn trailer(&self) -> Trailer {
        Trailer {
            records: self.records,
            state_hash: self.state_hash,
            checksum: self.checksum,
        }
    }
}

/// Encodes a frame.
pub(super) fn frame(kind: Kind, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a block holds at most one large record");
    let mut out = Vec::with_capacity(FRAME_BYTES + payload.len());
    out.push(kind as u8);
    out.extend(length.to_le_bytes());
    out.extend(checksum(&out[..5], payload).to_le_bytes());
    out.extend(payload);
    out
}

pub(super) fn checksum(head: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(head), payload)
}

/// Payload of a trailer: three fields of a tag byte and eight bytes each.
const TRAILER_PAYLOAD_BYTES: usize = 27;

/// Length of a trailer's frame, bytes. It is constant, so the trailer can be found from the end of
/// a file.
pub(super) fn trailer_bytes() -> usize {
    FRAME_BYTES + TRAILER_PAYLOAD_BYTES
}

/// Encodes a trailer's frame. All three fields are always written, even if zero.
pub(super) fn trailer_frame(trailer: &Trailer) -> Vec<u8> {
    let mut payload = Vec::with_capacity(TRAILER_PAYLOAD_BYTES);
    let fields = [trailer.records, trailer.state_hash, trailer.checksum];
    for (tag, field) in (1u32..).zip(fields) {
        prost::encoding::fixed64::encode(tag, &field, &mut payload);
    }
    frame(Kind::Trailer, &payload)
}

/// Appends a record to a block.
pub(super) fn push_record(block: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let length = |bytes: &[u8]| {
        u32::try_from(bytes.len()).expect("the state machine limits the size of records")
    };
    block.extend(length(key).to_le_bytes());
    block.extend(length(value).to_le_bytes());
    block.extend(key);
    block.extend(value);
}

/// The records of a block, in order. A malformed record yields `None` and ends the iteration.
pub(super) fn records(mut block: &[u8]) -> impl Iterator<Item = Option<(&[u8], &[u8])>> {
    std::iter::from_fn(move || {
        if block.is_empty() {
            return None;
        }
        let record = split_record(&mut block);
        if record.is_none() {
            block = &[];
        }
        Some(record)
    })
}

/// Removes the first record from a block and returns it.
fn split_record<'b>(block: &mut &'b [u8]) -> Option<(&'b [u8], &'b [u8])> {
    let key_length = split_length(block)?;
    let value_length = split_length(block)?;
    let (key, rest) = block.split_at_checked(key_length)?;
    let (value, rest) = rest.split_at_checked(value_length)?;
    *block = rest;
    // The store panics on keys of other lengths.
    (1..=KEY_BYTES_MAX)
        .contains(&key.len())
        .then_some((key, value))
}

/// Removes a length from the front of a block and returns it.
fn split_length(block: &mut &[u8]) -> Option<usize> {
    let (length, rest) = block.split_first_chunk::<4>()?;
    *block = rest;
    usize::try_from(u32::from_le_bytes(*length)).ok()
}

/// The header for a snapshot of a state.
pub(super) fn header(
    group: GroupId,
    time_ms: u64,
    meta: &crate::meta::StateMeta,
    applied: &base::view::Applied,
) -> Header {
    Header {
        cluster_id: meta.cluster_id,
        group: group.0,
        index: applied.index,
        term: applied.term,
        revision: meta.revision,
        conf: meta.conf.clone(),
        time_ms,
        state_format: meta.format,
        feature_level: meta.feature_level,
    }
}

pub(super) fn decode<M: Message + Default>(payload: &[u8]) -> Result<M, String> {
    M::decode(payload).map_err(|error| error.to_string())
}
