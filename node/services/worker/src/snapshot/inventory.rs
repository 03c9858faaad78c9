//! The list of segments that a pass has found, with the fingerprints of their chunks.
//!
//! It is written once and read in order, so most of it can stay in the staging file. The worker's
//! memory then does not depend on the size of the volume, or on the number of its files.

use super::staging::Staging;
use bytes::Bytes;
use prost::Message;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use worker_protocol::segments::{Key, Segment};

/// Entries are written to the staging file in pages of about this size.
const PAGE_BYTES: usize = 1 << 20;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(message, required, tag = "1")]
    pub(super) segment: Segment,
    /// Empty if the reader has the segment from an earlier backup.
    #[prost(message, repeated, tag = "2")]
    pub(super) chunks: Vec<ChunkEntry>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct ChunkEntry {
    /// None for a clone, which was not read.
    #[prost(fixed64, optional, tag = "1")]
    pub(super) fingerprint: Option<u64>,
    /// Its place in the staging file. Empty if the reader has it.
    #[prost(uint64, tag = "2")]
    pub(super) start: u64,
    #[prost(uint64, tag = "3")]
    pub(super) end: u64,
}

/// A queue of entries, in the order of their keys. All are pushed before the first is taken.
#[derive(Default)]
pub(super) struct Inventory {
    /// The rest of the page that is being read.
    head: Bytes,
    next: Option<Entry>,
    pages: VecDeque<Range<u64>>,
    /// The page that is being written.
    tail: Vec<u8>,
    /// The number of entries that were pushed.
    pub(super) len: u64,
}

impl Inventory {
    pub(super) fn push(&mut self, staging: &mut Staging, entry: &Entry) -> io::Result<()> {
        entry
            .encode_length_delimited(&mut self.tail)
            .expect("a vector grows");
        self.len += 1;
        if self.tail.len() >= PAGE_BYTES {
            self.pages.push_back(staging.append(&self.tail)?);
            self.tail.clear();
        }
        Ok(())
    }

    pub(super) fn pop(&mut self, staging: &Staging) -> io::Result<Option<Entry>> {
        if self.next.is_some() {
            return Ok(self.next.take());
        }
        if self.head.is_empty() {
            self.head = match self.pages.pop_front() {
                Some(page) => staging.read(&page)?.into(),
                None => std::mem::take(&mut self.tail).into(),
            };
        }
        if self.head.is_empty() {
            return Ok(None);
        }

        let entry = Entry::decode_length_delimited(&mut self.head);
        entry
            .map(Some)
            .map_err(|_| io::Error::other("the staging file is corrupt"))
    }

    /// Takes the entry with this key, and drops those before it.
    pub(super) fn take(&mut self, staging: &Staging, key: &Key) -> io::Result<Option<Entry>> {
        while let Some(entry) = self.pop(staging)? {
            if entry.segment.key == *key {
                return Ok(Some(entry));
            }
            if entry.segment.key > *key {
                self.next = Some(entry);
                break;
            }
        }
        Ok(None)
    }
}
