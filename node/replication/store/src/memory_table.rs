//! An ordered table of recent records in memory. One thread writes it; others read it as it was
//! after a given batch.
//!
//! A record keeps a former version only while a view can see it. So a write copies nothing, and
//! memory is bounded by the written bytes.

use super::Error;
use super::layers::RecordSink;
use base::view::{Write, Writes};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard};

/// Memory of a record besides its own bytes: its share of the tree, and two reference-counted
/// buffers.
const RECORD_OVERHEAD_BYTES: usize = 200;

/// Maximum number of records that a scan copies under one lock. A scan begins with fewer, because
/// many read only the first record.
const CHUNK_LEN_MAX: usize = 256;

/// A key, with its first bytes as numbers: most comparisons then read only the tree's own memory.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// Big-endian, and padded with zeros, so it never contradicts the order of `bytes`.
    head: (u64, u64, u64),
    bytes: Bytes,
}

impl From<Bytes> for Key {
    fn from(bytes: Bytes) -> Self {
        let mut head = [[0; 8]; 3];
        let len = bytes.len().min(size_of_val(&head));
        head.as_flattened_mut()[..len].copy_from_slice(&bytes[..len]);
        let head = head.map(u64::from_be_bytes).into();
        Key { head, bytes }
    }
}

/// The versions of one record. A version without a value is a deletion.
#[derive(Debug)]
struct Versions {
    /// Batch that wrote the newest version.
    batch: u64,
    /// The newest version.
    value: Option<Bytes>,
    /// Former versions that a view may still see, with their batches; oldest first.
    former: Vec<(u64, Option<Bytes>)>,
}

impl Versions {
    /// The version after `batch`; none if the record was written later.
    fn at(&self, batch: u64) -> Option<&Option<Bytes>> {
        if self.batch <= batch {
            return Some(&self.value);
        }
        let former = self.former.iter().rev().find(|(at, _)| *at <= batch);
        former.map(|(_, value)| value)
    }

    /// Adds a version. `views` are the batches of all views, in ascending order. Returns the size
    /// of the versions that were dropped, bytes.
    fn add(&mut self, batch: u64, value: Option<Bytes>, views: &[u64]) -> usize {
        debug_assert!(self.batch < batch, "versions are ordered by batch");
        let before = (self.batch, std::mem::replace(&mut self.value, value));
        self.batch = batch;
        if views.is_empty() && self.former.is_empty() {
            return length(before.1.as_ref());
        }
        self.former.push(before);
        let (mut end, mut dropped) = (batch, 0);
        for place in (0..self.former.len()).rev() {
            let start = self.former[place].0;
            let next_view = views.get(views.partition_point(|view| *view < start));
            if next_view.is_none_or(|view| *view >= end) {
                dropped += length(self.former.remove(place).1.as_ref());
            }
            end = start;
        }
        dropped
    }
}

fn length(value: Option<&Bytes>) -> usize {
    value.map_or(0, Bytes::len)
}

#[derive(Debug, Default)]
pub(super) struct MemoryTable {
    records: RwLock<BTreeMap<Key, Versions>>,
    /// Approximate memory, bytes.
    bytes: AtomicUsize,
}

impl MemoryTable {
    /// Approximate memory, bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<Key, Versions>> {
        self.records
            .read()
            .expect("no code panics while it holds this lock")
    }

    /// Adds the writes of `batch`. `views` are the batches of all views, in ascending order.
    pub(super) fn write(&self, writes: Writes, batch: u64, views: &[u64]) {
        // A view must not see a batch that is written after it was taken.
        debug_assert!(views.last().is_none_or(|newest| *newest < batch));
        debug_assert!(views.is_sorted());
        let (mut added, mut dropped) = (0, 0);
        let mut records = self
            .records
            .write()
            .expect("no code panics while it holds this lock");
        for (key, value) in writes {
            added += length(value.as_ref());
            match records.entry(key.into()) {
                Entry::Occupied(mut known) => dropped += known.get_mut().add(batch, value, views),
                Entry::Vacant(free) => {
                    added += free.key().bytes.len() + RECORD_OVERHEAD_BYTES;
                    free.insert(Versions {
                        batch,
                        value,
                        former: Vec::new(),
                    });
                }
            }
        }
        drop(records);
        self.bytes.fetch_add(added, Ordering::Relaxed);
        debug_assert!(dropped <= self.bytes());
        self.bytes.fetch_sub(dropped, Ordering::Relaxed);
    }

    /// The record after `batch`: `Some(None)` if it was deleted, none if this table does not have
    /// it.
    pub(super) fn get(&self, key: &[u8], batch: u64) -> Option<Option<Bytes>> {
        let key = Bytes::copy_from_slice(key).into();
        self.read().get(&key)?.at(batch).cloned()
    }

    /// Passes the newest records to `sink`, in key order. Writes wait until it ends.
    pub(super) fn write_to(&self, sink: &mut RecordSink<'_>) -> Result<(), Error> {
        let records = self.read();
        let mut records = records.iter();
        records.try_for_each(|(key, versions)| sink(&key.bytes, versions.value.as_deref()))
    }

    /// The records of a range after `batch`, with deletions, in key order.
    pub(super) fn scan(
        self: &Arc<Self>,
        start: Bound<Bytes>,
        end: Bound<Bytes>,
        batch: u64,
    ) -> MemoryScan {
        MemoryScan {
            table: Arc::clone(self),
            batch,
            start,
            end,
            chunk: Vec::new().into_iter(),
            chunk_len: 4,
        }
    }
}

/// Copies records in chunks, so that writes are not blocked for long.
pub(super) struct MemoryScan {
    table: Arc<MemoryTable>,
    batch: u64,
    /// Where the next chunk starts.
    start: Bound<Bytes>,
    end: Bound<Bytes>,
    chunk: std::vec::IntoIter<Write>,
    /// Length of the next chunk; 0 at the end of the range.
    chunk_len: usize,
}

impl MemoryScan {
    fn read_chunk(&mut self) {
        let range = (
            self.start.clone().map(Key::from),
            self.end.clone().map(Key::from),
        );
        let records = self.table.read();
        let seen = records
            .range(range)
            .filter_map(|(key, versions)| Some((key, versions.at(self.batch)?)));
        let copied = seen.map(|(key, value)| (key.bytes.clone(), value.clone()));
        let chunk: Vec<Write> = copied.take(self.chunk_len).collect();
        drop(records);
        match chunk.last() {
            Some((last, _)) if chunk.len() == self.chunk_len => {
                self.start = Bound::Excluded(last.clone());
                self.chunk_len = (self.chunk_len * 4).min(CHUNK_LEN_MAX);
            }
            _ => self.chunk_len = 0,
        }
        self.chunk = chunk.into_iter();
    }
}

impl Iterator for MemoryScan {
    type Item = Write;

    fn next(&mut self) -> Option<Write> {
        if self.chunk.as_slice().is_empty() && self.chunk_len > 0 {
            self.read_chunk();
        }
        self.chunk.next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writes(records: &[(&str, Option<&str>)]) -> Writes {
        let mut writes = Writes::default();
        for (key, value) in records {
            let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
            writes.set(Bytes::copy_from_slice(key.as_bytes()), value);
        }
        writes
    }

    fn value(text: &str) -> Option<Option<Bytes>> {
        Some(Some(Bytes::copy_from_slice(text.as_bytes())))
    }

    #[test]
    fn keys_have_the_order_of_their_bytes() {
        let key = |len, last: &[u8]| Bytes::from([&vec![0; len], last].concat());
        let keys = (0..27).flat_map(|len| [key(len, b""), key(len, b"\x01"), key(len, b"\xff\0")]);
        let mut keys = Vec::from_iter(keys.map(Key::from));
        keys.sort();
        assert!(keys.is_sorted_by(|one, next| one.bytes < next.bytes));
    }

    #[test]
    fn a_view_sees_the_version_of_its_batch() {
        let table = MemoryTable::default();
        table.write(writes(&[("a", Some("1"))]), 1, &[]);
        table.write(writes(&[("a", Some("2"))]), 2, &[1]);
        table.write(writes(&[("a", None), ("b", Some("3"))]), 3, &[1, 2]);
        assert_eq!(table.get(b"a", 0), None);
        assert_eq!(table.get(b"a", 1), value("1"));
        assert_eq!(table.get(b"a", 2), value("2"));
        assert_eq!(table.get(b"a", 3), Some(None));
        assert_eq!(table.get(b"b", 2), None);
    }

    #[test]
    fn versions_that_no_view_sees_are_dropped() {
        let table = MemoryTable::default();
        let versions = |table: &MemoryTable| table.read()[&Bytes::from("a").into()].former.len();
        for batch in 1..100 {
            table.write(writes(&[("a", Some("x"))]), batch, &[]);
        }
        assert_eq!(versions(&table), 0);
        let bytes = table.bytes();
        for batch in 100..1_000 {
            // An old view, and a new one for each batch.
            table.write(writes(&[("a", Some("x"))]), batch, &[99, batch - 1]);
        }
        assert_eq!(versions(&table), 2);
        table.write(writes(&[("a", Some("x"))]), 1_000, &[]);
        assert_eq!(versions(&table), 0);
        assert_eq!(table.bytes(), bytes);
    }

    #[test]
    fn a_scan_is_unaffected_by_later_writes() {
        let table = Arc::new(MemoryTable::default());
        let keys: Vec<String> = (0..2_000).map(|number| format!("{number:04}")).collect();
        for key in &keys {
            table.write(writes(&[(key, Some("old"))]), 1, &[]);
        }
        let all = (Bound::Unbounded, Bound::Unbounded);
        let mut scan = table.scan(all.0, all.1, 1);
        assert_eq!(scan.next().unwrap().0, "0000");
        for key in &keys {
            let changed = writes(&[(key, None), (&format!("{key}+"), Some("new"))]);
            table.write(changed, 2, &[1]);
        }
        let rest: Vec<Write> = scan.collect();
        assert_eq!(rest.len(), 1_999);
        assert!(
            rest.iter()
                .all(|(_, value)| value.as_deref() == Some(b"old"))
        );
        let (start, end) = (Bytes::from("0010"), Bytes::from("0012"));
        let part = table.scan(Bound::Included(start), Bound::Excluded(end), 2);
        let part: Vec<Write> = part.collect();
        assert_eq!(part.len(), 4);
        assert_eq!(part[0], ("0010".into(), None));
        assert_eq!(part[1], ("0010+".into(), Some("new".into())));
    }
}
