//! An ordered table of recent records in memory. One thread writes it; others read it as it was
//! after a given batch.
//!
//! A write appends versions, and finds their keys by hash. Keys are put in order only when somebody
//! scans their family (their first byte): most are first read in order by the flush. Nothing is
//! freed before the whole table, so it leaves no holes in the heap.

use super::Error;
use super::layers::RecordSink;
use base::sync::lock;
use base::view::{Write, Writes};
use bytes::Bytes;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

/// Memory of a key besides its bytes: in the hash table, and half of a place in the order.
const KEY_OVERHEAD_BYTES: usize = 64;

/// A buffer ends after this many bytes.
const BUFFER_BYTES: usize = 16 << 10;

/// Maximum number of records that a scan copies under one lock. A scan begins with fewer, because
/// many read only the first record.
const CHUNK_LEN_MAX: usize = 256;

/// Keys and values of one batch.
struct Buffer {
    batch: u64,
    bytes: Bytes,
}

impl Buffer {
    /// A part for a reader, who must not keep much more memory than it has reserved.
    fn share(&self, part: &[u8]) -> Bytes {
        if 2 * part.len() < self.bytes.len() {
            Bytes::copy_from_slice(part)
        } else {
            self.bytes.slice_ref(part)
        }
    }
}

/// A key, followed by its value, in a buffer.
#[derive(Clone, Copy)]
struct Version {
    buffer: u32,
    key_start: u32,
    key_end: u32,
    /// None for a deletion.
    value_end: Option<u32>,
    /// The version before it that a view may see, in [`Records::former`].
    former: Option<u32>,
}

impl Version {
    fn key<'b>(&self, buffers: &'b [Buffer]) -> &'b [u8] {
        &buffers[self.buffer as usize].bytes[self.key_start as usize..self.key_end as usize]
    }

    fn value<'b>(&self, buffers: &'b [Buffer]) -> Option<&'b [u8]> {
        Some(&buffers[self.buffer as usize].bytes[self.key_end as usize..self.value_end? as usize])
    }
}

#[derive(Default)]
struct Records {
    buffers: Vec<Buffer>,
    /// The newest version of each key, by the number of that key.
    newest: Vec<Version>,
    former: Vec<Version>,
    /// Hash and number of each key. Never iterated, so the seed of the hasher cannot be observed.
    numbers: HashTable<(u32, u32)>,
    hasher: foldhash::quality::RandomState,
    order: Mutex<Order>,
}

/// The numbers of the keys, each in one of the fields.
#[derive(Default)]
struct Order {
    sorted: BTreeMap<Bytes, u32>,
    /// By family.
    unsorted: BTreeMap<u8, Vec<u32>>,
}

fn family(key: &[u8]) -> u8 {
    key.first().copied().unwrap_or(0)
}

/// The hash table uses both ends of a hash.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

fn narrow(number: usize) -> u32 {
    u32::try_from(number).expect("a table is flushed long before it has 4 GiB")
}

impl Records {
    fn hash(&self, key: &[u8]) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    fn key(&self, number: u32) -> &[u8] {
        self.newest[number as usize].key(&self.buffers)
    }

    /// Adds a version whose buffer exists. Returns the memory that this takes, bytes.
    fn add(&mut self, mut version: Version, newest_view: Option<u64>) -> usize {
        let key = version.key(&self.buffers);
        let hash = self.hash(key);
        let is_same = |known: &(u32, u32)| {
            known.0 == hash && self.newest[known.1 as usize].key(&self.buffers) == key
        };
        match (self.numbers).entry(widen(hash), is_same, |known| widen(known.0)) {
            Entry::Vacant(free) => {
                let number = narrow(self.newest.len());
                free.insert((hash, number));
                self.newest.push(version);
                let unsorted = &mut lock(&self.order).unsorted;
                unsorted.entry(family(key)).or_default().push(number);
                size_of::<Version>() + KEY_OVERHEAD_BYTES
            }
            Entry::Occupied(known) => {
                let newest = &mut self.newest[known.get().1 as usize];
                let is_seen = newest_view >= Some(self.buffers[newest.buffer as usize].batch);
                version.former = newest.former;
                if is_seen {
                    version.former = Some(narrow(self.former.len()));
                    self.former.push(*newest);
                }
                *newest = version;
                usize::from(is_seen) * size_of::<Version>()
            }
        }
    }

    /// See [`MemoryTable::get`].
    fn value(&self, number: u32, batch: u64) -> Option<Option<Bytes>> {
        let mut version = &self.newest[number as usize];
        loop {
            let buffer = &self.buffers[version.buffer as usize];
            if buffer.batch <= batch {
                let value = version.value(&self.buffers);
                return Some(value.map(|value| buffer.share(value)));
            }
            version = &self.former[version.former? as usize];
        }
    }

    /// These keys in order. Their first bytes are compared as numbers, without following a pointer.
    fn sort(&self, numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = u32> {
        let with_head = |number| {
            let (key, mut head) = (self.key(number), [[0; 16]; 2]);
            let len = key.len().min(size_of_val(&head));
            head.as_flattened_mut()[..len].copy_from_slice(&key[..len]);
            (head.map(u128::from_be_bytes), number)
        };
        let mut keys = Vec::from_iter(numbers.map(with_head));
        keys.sort_unstable_by(|(one, first), (other, second)| {
            one.cmp(other)
                .then_with(|| self.key(*first).cmp(self.key(*second)))
        });
        keys.into_iter().map(|(_, number)| number)
    }
}

#[derive(Default)]
pub(super) struct MemoryTable {
    records: RwLock<Records>,
    /// Approximate memory, bytes.
    bytes: AtomicUsize,
}

impl MemoryTable {
    /// Approximate memory, bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn read(&self) -> RwLockReadGuard<'_, Records> {
        let records = self.records.read();
        records.expect("no code panics while it holds this lock")
    }

    /// Adds the writes of `batch`. `newest_view` is the last batch that a view sees.
    pub(super) fn write(&self, writes: Writes, batch: u64, newest_view: Option<u64>) {
        // A view must not see a batch that is written after it was taken.
        debug_assert!(newest_view < Some(batch));
        let records = self.records.write();
        let mut records = records.expect("no code panics while it holds this lock");
        let (mut parts, mut versions, mut len) = (Vec::<&[u8]>::new(), Vec::new(), 0);
        let mut writes = writes.iter().peekable();
        while let Some((key, value)) = writes.next() {
            let (key_start, key_end) = (narrow(len), narrow(len + key.len()));
            parts.extend([&key[..], value.map_or(&[][..], |value| value)]);
            len += key.len() + value.map_or(0, Bytes::len);
            versions.push(Version {
                buffer: narrow(records.buffers.len()),
                key_start,
                key_end,
                value_end: value.map(|_| narrow(len)),
                former: None,
            });
            if len >= BUFFER_BYTES || writes.peek().is_none() {
                let bytes = parts.concat().into();
                records.buffers.push(Buffer { batch, bytes });
                parts.clear();
                let mut added = std::mem::take(&mut len) + size_of::<Buffer>();
                for version in versions.drain(..) {
                    added += records.add(version, newest_view);
                }
                self.bytes.fetch_add(added, Ordering::Relaxed);
            }
        }
    }

    /// The record after `batch`: `Some(None)` if it was deleted, none if this table does not have
    /// it.
    pub(super) fn get(&self, key: &[u8], batch: u64) -> Option<Option<Bytes>> {
        let records = self.read();
        let hash = records.hash(key);
        let is_same = |known: &(u32, u32)| known.0 == hash && records.key(known.1) == key;
        records.value(records.numbers.find(widen(hash), is_same)?.1, batch)
    }

    /// Passes the newest records to `sink`, in key order. Writes wait until it ends.
    pub(super) fn write_to(&self, sink: &mut RecordSink<'_>) -> Result<(), Error> {
        let records = self.read();
        for number in records.sort(0..narrow(records.newest.len())) {
            let (version, buffers) = (&records.newest[number as usize], &records.buffers);
            sink(version.key(buffers), version.value(buffers))?;
        }
        Ok(())
    }

    /// The records with `start <= key < end` after `batch`, with deletions, in key order. `start`
    /// must be before `end`.
    pub(super) fn scan(self: &Arc<Self>, start: Bytes, end: Bytes, batch: u64) -> MemoryScan {
        MemoryScan {
            table: Arc::clone(self),
            batch,
            start: Bound::Included(start),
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
    /// Where the next chunk starts. Only the first one includes its start.
    start: Bound<Bytes>,
    end: Bytes,
    chunk: std::vec::IntoIter<Write>,
    /// Length of the next chunk; 0 at the end of the range.
    chunk_len: usize,
}

impl MemoryScan {
    fn read_chunk(&mut self) {
        let records = self.table.read();
        let Order { sorted, unsorted } = &mut *lock(&records.order);
        if let Bound::Included(start) = &self.start {
            let families = unsorted.range_mut(family(start)..);
            let families =
                families.take_while(|(family, _)| **family == 0 || [**family][..] < self.end[..]);
            for number in records.sort(families.flat_map(|(_, numbers)| numbers.drain(..))) {
                let buffer = &records.buffers[records.newest[number as usize].buffer as usize];
                sorted.insert(buffer.bytes.slice_ref(records.key(number)), number);
            }
        }
        let keys = sorted.range::<Bytes, _>((self.start.as_ref(), Bound::Excluded(&self.end)));
        let seen = keys.filter_map(|(key, number)| {
            let value = records.value(*number, self.batch)?;
            Some((Bytes::copy_from_slice(key), value))
        });
        let chunk: Vec<Write> = seen.take(self.chunk_len).collect();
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
    use proptest::prelude::*;

    type Model = BTreeMap<Bytes, Option<Bytes>>;

    /// Of three families. Some differ only in their length, or after their head.
    fn key() -> impl Strategy<Value = Bytes> {
        let middle = prop::sample::select(vec![0, 30, 31]);
        (0..3_u8, middle, prop::collection::vec(0..2_u8, 0..3))
            .prop_map(|(family, len, tail)| [vec![family], vec![0; len], tail].concat().into())
    }

    fn batch() -> impl Strategy<Value = Model> {
        let len = prop::sample::select(vec![0, 1, 2, BUFFER_BYTES]);
        let value = (any::<u8>(), len).prop_map(|(byte, len)| vec![byte; len].into());
        prop::collection::btree_map(key(), prop::option::of(value), 0..8)
    }

    #[test]
    fn a_small_record_does_not_keep_its_large_neighbour() {
        let (table, mut writes) = (Arc::new(MemoryTable::default()), Writes::default());
        writes.set("a".into(), Some("small".into()));
        writes.set("b".into(), Some(vec![0; BUFFER_BYTES].into()));
        table.write(writes, 1, None);
        let (key, value) = table.scan("a".into(), "b".into(), 1).next().unwrap();
        assert!(key.is_unique() && value.unwrap().is_unique());
    }

    proptest! {
        #[test]
        fn views_and_their_scans_see_the_versions_of_their_batch(
            steps in prop::collection::vec((batch(), key(), key()), 1..12),
        ) {
            let (table, mut model) = (Arc::new(MemoryTable::default()), Model::new());
            let (mut views, mut newest_view) = (Vec::new(), None);
            for (batch, (changes, start, end)) in (1..).zip(steps) {
                let mut writes = Writes::default();
                for (key, value) in changes {
                    writes.set(key.clone(), value.clone());
                    model.insert(key, value);
                }
                table.write(writes, batch, newest_view);
                if start < end {
                    let mut scan = table.scan(start.clone(), end.clone(), batch).peekable();
                    scan.peek();
                    views.push((batch, model.clone(), start..end, scan));
                    newest_view = Some(batch);
                }
            }
            for (batch, mut then, range, scan) in views {
                for key in model.keys() {
                    prop_assert_eq!(table.get(key, batch), then.get(key).cloned());
                }
                then.retain(|key, _| range.contains(key));
                prop_assert!(scan.eq(then.clone()));
                prop_assert!(table.scan(range.start, range.end, batch).eq(then));
            }
            let mut flushed = Vec::new();
            let mut sink = |key: &[u8], value: Option<&[u8]>| {
                flushed.push((Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice)));
                Ok(())
            };
            table.write_to(&mut sink).unwrap();
            prop_assert_eq!(flushed, Vec::from_iter(model));
        }
    }
}
