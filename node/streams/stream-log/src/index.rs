//! The index of a segment: where offsets and times are, and what of the segment is durable.
//!
//! In memory it describes the whole segment. Its file describes the segment at the last sync.

use crate::batch::Header;
use bytes::Buf;

/// One entry is added for at least this many bytes of batches.
pub(crate) const INTERVAL_BYTES: u64 = 16 << 10;

const MAGIC: &[u8; 7] = b"swsindx";
const VERSION: u8 = 1;
const HEAD_BYTES: usize = 56;
const ENTRY_BYTES: usize = 24;

/// The start of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) offset: i64,
    /// Position in the segment file, bytes.
    pub(crate) position: u64,
    /// Greatest timestamp of all batches before this one; `i64::MIN` for none.
    pub(crate) time_before: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Index {
    /// First offset of the segment, as in its file name.
    pub(crate) base: i64,
    /// The offset after the last record.
    pub(crate) next: i64,
    /// Length of all batches.
    pub(crate) bytes: u64,
    /// Greatest timestamp; `i64::MIN` for none.
    pub(crate) max_time: i64,
    /// CRC-32C of all batches. Unlike the checksums of batches it covers their offsets.
    pub(crate) checksum: u32,
    entries: Vec<Entry>,
}

impl Index {
    pub(crate) fn new(base: i64) -> Self {
        Index {
            base,
            next: base,
            bytes: 0,
            max_time: i64::MIN,
            checksum: 0,
            entries: Vec::new(),
        }
    }

    /// Adds the batch that follows in the file.
    pub(crate) fn add(&mut self, header: &Header, batch: &[u8]) {
        // Committed entries are applied through here: a panic would return with each restart.
        debug_assert_eq!(header.base_offset, self.next, "batches have no gaps");
        let last = self.entries.last().map(|entry| entry.position);
        if last.is_none_or(|last| self.bytes - last >= INTERVAL_BYTES) {
            self.entries.push(Entry {
                offset: self.next,
                position: self.bytes,
                time_before: self.max_time,
            });
        }
        self.next = header.next_offset();
        self.bytes += batch.len() as u64;
        self.max_time = self.max_time.max(header.max_timestamp);
        self.checksum = crc32c::crc32c_append(self.checksum, batch);
    }

    /// The last entry at or before `offset`.
    pub(crate) fn before_offset(&self, offset: i64) -> Entry {
        self.last_where(|entry| entry.offset <= offset)
    }

    /// The last entry before which all records are older than `time_ms`.
    pub(crate) fn before_time(&self, time_ms: i64) -> Entry {
        self.last_where(|entry| entry.time_before < time_ms)
    }

    fn last_where(&self, is_before: impl Fn(&Entry) -> bool) -> Entry {
        let after = self.entries.partition_point(is_before);
        let start = Entry {
            offset: self.base,
            position: 0,
            time_before: i64::MIN,
        };
        after.checked_sub(1).map_or(start, |at| self.entries[at])
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEAD_BYTES + self.entries.len() * ENTRY_BYTES);
        out.extend([0; 4]);
        out.extend(MAGIC);
        out.push(VERSION);
        out.extend(self.base.to_le_bytes());
        out.extend(self.next.to_le_bytes());
        out.extend(self.bytes.to_le_bytes());
        out.extend(self.max_time.to_le_bytes());
        out.extend(self.checksum.to_le_bytes());
        out.extend([0; 8]);
        debug_assert_eq!(out.len(), HEAD_BYTES);
        for entry in &self.entries {
            out.extend(entry.offset.to_le_bytes());
            out.extend(entry.position.to_le_bytes());
            out.extend(entry.time_before.to_le_bytes());
        }
        let checksum = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&checksum.to_le_bytes());
        debug_assert_eq!(Index::decode(&out).as_ref(), Some(self));
        out
    }

    /// `None` if the bytes are corrupt, or were written by another version. The index can be made
    /// again from the segment.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Index> {
        let (head, entries) = bytes.split_first_chunk::<HEAD_BYTES>()?;
        let checksum = crc32c::crc32c(&bytes[4..]);
        if head[..4] != checksum.to_le_bytes() || head[4..11] != *MAGIC || head[11] != VERSION {
            return None;
        }
        let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
        if !rest.is_empty() {
            return None;
        }
        let entry = |bytes: &[u8; ENTRY_BYTES]| {
            let mut fields = &bytes[..];
            Entry {
                offset: fields.get_i64_le(),
                position: fields.get_u64_le(),
                time_before: fields.get_i64_le(),
            }
        };
        let mut fields = &head[12..];
        Some(Index {
            base: fields.get_i64_le(),
            next: fields.get_i64_le(),
            bytes: fields.get_u64_le(),
            max_time: fields.get_i64_le(),
            checksum: fields.get_u32_le(),
            entries: entries.iter().map(entry).collect(),
        })
    }
}
