//! An ordered table of recent records in memory. One thread writes it; others read it as it was
//! after a given batch.
//!
//! A write appends versions, and finds their keys by hash. Their order is a B-tree whose leaves are
//! sorted only when they are split or read, so a scan does not pay for writes outside its range.
//! No record is freed before the whole table, so it leaves no holes in the heap.

use super::Error;
use super::layers::RecordSink;
use base::sync::lock;
use base::view::{Write, Writes};
use bytes::Bytes;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Bound::{Included, Unbounded};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

/// Memory of a key besides its bytes: in the hash table, in the order, and as spare capacity.
const KEY_OVERHEAD_BYTES: usize = 64;

/// A buffer ends after this many bytes.
const BUFFER_BYTES: usize = 16 << 10;

/// Maximum number of records that a scan copies under one lock. A scan begins with fewer, because
/// many read only the first record.
const CHUNK_LEN_MAX: usize = 256;

/// A leaf with this many keys is split.
const LEAF_LEN_MAX: usize = 256;

/// Up to this many new keys of a leaf are inserted one by one, instead of sorting all.
const INSERTIONS_MAX: usize = 16;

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
    /// By the lowest key that each may have. The first one begins at the empty key.
    leaves: Mutex<BTreeMap<Box<[u8]>, Leaf>>,
}

/// The numbers of the keys of a range.
#[derive(Default)]
struct Leaf {
    numbers: Vec<u32>,
    /// So many of them, from the first on, are in key order.
    sorted: usize,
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
                self.add_to_leaf(number);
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

    fn add_to_leaf(&self, number: u32) {
        let mut leaves = lock(&self.leaves);
        if leaves.is_empty() {
            leaves.insert(Box::default(), Leaf::default());
        }
        let mut before = leaves.range_mut::<[u8], _>((Unbounded, Included(self.key(number))));
        let (_, leaf) = before.next_back().expect("no key is before the first leaf");
        leaf.numbers.push(number);
        if leaf.numbers.len() == LEAF_LEN_MAX {
            self.sort(leaf);
            let sorted = LEAF_LEN_MAX / 2;
            let numbers = leaf.numbers.split_off(sorted);
            leaf.sorted = sorted;
            leaves.insert(self.key(numbers[0]).into(), Leaf { numbers, sorted });
        }
    }

    /// The numbers of the keys from `start` on, in key order. Sorts each leaf when it gets there.
    fn in_order<'a>(
        &'a self,
        leaves: &'a mut BTreeMap<Box<[u8]>, Leaf>,
        start: &'a [u8],
    ) -> impl Iterator<Item = u32> + 'a {
        let mut before = leaves.range::<[u8], _>((Unbounded, Included(start)));
        let first = before.next_back().map(|(key, _)| key.clone());
        let leaves = leaves.range_mut(first.unwrap_or_default()..);
        leaves.flat_map(move |(_, leaf)| {
            self.sort(leaf);
            let skipped = (leaf.numbers).partition_point(|number| self.key(*number) < start);
            leaf.numbers[skipped..].iter().copied()
        })
    }

    fn sort(&self, leaf: &mut Leaf) {
        let numbers = &mut leaf.numbers;
        let new = std::mem::replace(&mut leaf.sorted, numbers.len())..numbers.len();
        if new.len() <= INSERTIONS_MAX {
            for last in new {
                let key = self.key(numbers[last]);
                let place = numbers[..last].partition_point(|number| self.key(*number) < key);
                numbers[place..=last].rotate_right(1);
            }
            return;
        }
        // The first bytes of keys are compared as numbers, without following a pointer.
        let with_head = |number| {
            let (key, mut head) = (self.key(number), [[0; 16]; 2]);
            let len = key.len().min(size_of_val(&head));
            head.as_flattened_mut()[..len].copy_from_slice(&key[..len]);
            (head.map(u128::from_be_bytes), number)
        };
        let mut keys = Vec::from_iter(numbers.drain(..).map(with_head));
        keys.sort_by(|(one, first), (other, second)| {
            one.cmp(other)
                .then_with(|| self.key(*first).cmp(self.key(*second)))
        });
        numbers.extend(keys.into_iter().map(|(_, number)| number));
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
        // Scans wait neither for all leaves, nor for the disk.
        let starts = Vec::from_iter(lock(&records.leaves).keys().cloned());
        for start in starts {
            let numbers = lock(&records.leaves).get_mut(&start).map(|leaf| {
                records.sort(leaf);
                leaf.numbers.clone()
            });
            for number in numbers.expect("no leaf is removed") {
                let (version, buffers) = (&records.newest[number as usize], &records.buffers);
                sink(version.key(buffers), version.value(buffers))?;
            }
        }
        Ok(())
    }

    /// The records with `start <= key < end` after `batch`, with deletions, in key order. `start`
    /// must be before `end`.
    pub(super) fn scan(self: &Arc<Self>, start: Bytes, end: Bytes, batch: u64) -> MemoryScan {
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
    start: Bytes,
    end: Bytes,
    chunk: std::vec::IntoIter<Write>,
    /// Length of the next chunk; 0 at the end of the range.
    chunk_len: usize,
}

impl MemoryScan {
    fn read_chunk(&mut self) {
        let records = self.table.read();
        let mut leaves = lock(&records.leaves);
        let numbers = records.in_order(&mut leaves, &self.start);
        let keys = numbers.map(|number| (records.key(number), number));
        let keys = keys.take_while(|(key, _)| *key < &self.end[..]);
        let seen = keys.filter_map(|(key, number)| {
            let value = records.value(number, self.batch)?;
            Some((Bytes::copy_from_slice(key), value))
        });
        let chunk: Vec<Write> = seen.take(self.chunk_len).collect();
        match chunk.last() {
            Some((last, _)) if chunk.len() == self.chunk_len => {
                self.start = [&last[..], &[0]].concat().into();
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

    #[test]
    fn a_scan_sorts_only_the_leaves_of_its_range() {
        const KEYS: u32 = 5003;
        let key = |number: u32| Bytes::from(format!("{number:040}"));
        let table = Arc::new(MemoryTable::default());
        for batch in 1..=KEYS {
            let mut writes = Writes::default();
            writes.set(key(batch * 1237 % KEYS), None);
            table.write(writes, batch.into(), None);
        }
        let unsorted = || {
            let is_unsorted = |leaf: &&Leaf| leaf.sorted < leaf.numbers.len();
            (lock(&table.read().leaves).values().filter(is_unsorted)).count()
        };
        let assert_scan = |start, end| {
            let expected = (start..end).map(|number| (key(number), None));
            assert!(table.scan(key(start), key(end), u64::MAX).eq(expected));
        };
        let before = unsorted();
        assert_scan(2000, 2100);
        assert!(before > 10 && unsorted() >= before - 2);

        let mut expected = (0..KEYS).map(key);
        let mut sink = |flushed: &[u8], _: Option<&[u8]>| {
            assert_eq!(flushed, expected.next().unwrap());
            Ok(())
        };
        table.write_to(&mut sink).unwrap();
        assert_eq!(expected.next(), None);
        assert_scan(0, KEYS);
        (0..KEYS).for_each(|start| assert_scan(start, start + 1));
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
