//! The changes of a batch: [`Writes`], and [`Overlay`], a view of the state that includes them.
//!
//! The overlay also maintains the state hash. The hash is a wrapping sum of one digest per record,
//! so updating it has constant cost and does not depend on the order of writes.

use super::{Error, Scan, View, Write, overlay};
use bytes::Bytes;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// Records up to this length, including their key, are hashed in one call, bytes.
const HASH_WHOLE_LEN_MAX: usize = 256;

/// What a read costs besides its record, bytes: the search, and its place in an outcome.
const READ_OVERHEAD_BYTES: usize = 1 << 10;

/// Final values of the records that a batch changes; `None` deletes a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writes(BTreeMap<Bytes, Option<Bytes>>);

impl Writes {
    /// The changed records in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, Option<&Bytes>)> {
        self.0.iter().map(|(key, value)| (key, value.as_ref()))
    }

    /// Sets the final value of one record. Returns the value that was set before.
    pub fn set(&mut self, key: Bytes, value: Option<Bytes>) -> Option<Option<Bytes>> {
        self.0.insert(key, value)
    }
}

impl IntoIterator for Writes {
    type Item = Write;
    type IntoIter = std::collections::btree_map::IntoIter<Bytes, Option<Bytes>>;

    /// The changed records in key order.
    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// The share of one record in the state hash.
pub fn record_hash(key: &[u8], value: &[u8]) -> u64 {
    // The length of the key distinguishes (ab, c) from (a, bc).
    let prefix = (key.len() as u64).to_le_bytes();
    let length = prefix.len() + key.len() + value.len();
    let mut whole = [0; HASH_WHOLE_LEN_MAX];
    if let Some(whole) = whole.get_mut(..length) {
        // In one call: the hasher's own state is larger than most records.
        let (to_prefix, rest) = whole.split_at_mut(prefix.len());
        let (to_key, to_value) = rest.split_at_mut(key.len());
        to_prefix.copy_from_slice(&prefix);
        to_key.copy_from_slice(key);
        to_value.copy_from_slice(value);
        return xxh3_64(whole);
    }
    let mut hasher = Xxh3::new();
    hasher.update(&prefix);
    hasher.update(key);
    hasher.update(value);
    hasher.digest()
}

/// A view with uncommitted writes on top of it.
pub struct Overlay<'a> {
    /// The state before the batch.
    base: &'a dyn View,
    /// The writes of the batch so far.
    writes: Writes,
    /// Wrapping sum of [`record_hash`] over all records.
    hash: u64,
    /// Bytes of all keys and values written so far, including those that were overwritten.
    bytes: usize,
    /// Cost of all reads of single records so far, bytes.
    read_bytes: Cell<usize>,
    /// Data to roll back the writes since [`Overlay::begin`].
    undo: Option<Savepoint>,
}

/// Data to roll back a transaction.
struct Savepoint {
    /// The hash before the transaction.
    hash: u64,
    /// Records written since, with their previous entry in `writes`; oldest first.
    records: Vec<(Bytes, Option<Option<Bytes>>)>,
}

impl<'a> Overlay<'a> {
    /// An overlay without writes. `hash` is the sum over the base.
    pub fn new(base: &'a dyn View, hash: u64) -> Self {
        Overlay {
            base,
            writes: Writes::default(),
            hash,
            bytes: 0,
            read_bytes: Cell::new(0),
            undo: None,
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn read_bytes(&self) -> usize {
        self.read_bytes.get()
    }

    /// Counts the read of a record of `bytes`. [`View::get`] does that itself.
    pub fn count_read(&self, bytes: usize) {
        let cost = READ_OVERHEAD_BYTES + bytes;
        self.read_bytes.set(self.read_bytes.get() + cost);
    }

    /// Reads a record without counting it, so that assertions do not change the size of batches.
    fn peek(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.writes.0.get(key) {
            Some(written) => Ok(written.clone()),
            None => self.base.get(key),
        }
    }

    /// Starts a transaction that can be rolled back.
    pub fn begin(&mut self) {
        let records = Vec::new();
        self.undo = Some(Savepoint {
            hash: self.hash,
            records,
        });
    }

    /// Commits the writes since [`Overlay::begin`].
    pub fn commit(&mut self) {
        self.undo = None;
    }

    /// Rolls back the writes since [`Overlay::begin`].
    pub fn roll_back(&mut self) {
        let Some(undo) = self.undo.take() else { return };
        self.hash = undo.hash;
        for (key, before) in undo.records.into_iter().rev() {
            match before {
                Some(written) => drop(self.writes.0.insert(key, written)),
                None => drop(self.writes.0.remove(&key)),
            }
        }
    }

    fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        match &mut self.undo {
            None => drop(self.writes.set(key, value)),
            Some(undo) => {
                let before = self.writes.set(key.clone(), value);
                undo.records.push((key, before));
            }
        }
    }

    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Adds a record that does not exist yet. Returns its hash share.
    pub fn add(&mut self, key: Bytes, value: Bytes) -> u64 {
        debug_assert!(
            self.peek(&key).map_or(true, |found| found.is_none()),
            "the record must be new"
        );
        let share = record_hash(&key, &value);
        self.hash = self.hash.wrapping_add(share);
        self.write(key, Some(value));
        share
    }

    /// Deletes a record whose hash share is known, without reading it.
    pub fn remove_unread(&mut self, key: Bytes, share: u64) {
        debug_assert!(
            self.peek(&key).map_or(true, |found| found
                .is_some_and(|value| record_hash(&key, &value) == share)),
            "the hash share must match the record"
        );
        self.hash = self.hash.wrapping_sub(share);
        self.write(key, None);
    }

    /// Replaces a record. `old` must be its current value.
    pub fn replace(&mut self, key: Bytes, old: Option<&[u8]>, new: Option<Bytes>) {
        // Ignore read errors here; the next ordinary read reports them.
        debug_assert!(
            self.peek(&key)
                .map_or(true, |found| found.as_deref() == old),
            "`old` must be the current value"
        );
        if let Some(old) = old {
            self.hash = self.hash.wrapping_sub(record_hash(&key, old));
        }
        if let Some(new) = &new {
            self.hash = self.hash.wrapping_add(record_hash(&key, new));
        }
        self.write(key, new);
    }

    /// The state before the batch.
    pub fn base(&self) -> &'a dyn View {
        self.base
    }

    /// Whether the batch has replaced or deleted a record.
    pub fn is_written(&self, key: &[u8]) -> bool {
        self.writes.0.contains_key(key)
    }

    /// Changes a scan of the base by the writes of the batch. `start` must be before `end`.
    pub fn with_writes<'s>(&'s self, base: Scan<'s>, start: &[u8], end: &[u8]) -> Scan<'s> {
        let bounds = (Bound::Included(start), Bound::Excluded(end));
        let written = self.writes.0.range::<[u8], _>(bounds);
        let written = written.map(|(key, value)| (key.clone(), value.clone()));
        overlay(base, written)
    }

    pub fn into_writes(self) -> Writes {
        self.writes
    }
}

impl View for Overlay<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let found = self.peek(key)?;
        self.count_read(found.as_ref().map_or(0, Bytes::len));
        Ok(found)
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        if end <= start {
            return Box::new(std::iter::empty());
        }
        self.with_writes(self.base.scan(start, end), start, end)
    }
}
