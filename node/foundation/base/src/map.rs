//! An ordered map with cheap copies: a copy shares all unchanged entries.
//!
//! Entries are stored in order in chunks, and a map is a list of chunks. Copying a map copies the
//! list, not the entries. A later change copies one chunk (a vector of pointers) and one value. So
//! a state with ten thousand tasks that a reader still holds costs a few hundred reference counts
//! per batch of entries that changes it.
//!
//! Equality compares entries; chunk boundaries depend on history. [`PersistentMap::differences`]
//! skips shared chunks, so its cost is proportional to what changed since one map was copied from
//! the other.
//!
//! `imbl::OrdMap` was measured instead, with values behind an `Arc`: with 10,000 entries a scan
//! takes twice as long, reads and changes take the same time. Only beyond 100,000 entries it is
//! faster.
//!
//! Not supported: taking an owned value out without a copy, and more than two levels. The list of
//! chunks is copied as a whole.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::{Bound, Index, RangeBounds};
use std::sync::Arc;

/// Maximum number of entries of a chunk. Copying a map costs its length divided by this; changing
/// an entry costs up to this.
const CHUNK_LEN_MAX: usize = 32;
/// Two neighbouring chunks with no more entries than this together are merged.
const CHUNK_LEN_MERGE_MAX: usize = CHUNK_LEN_MAX / 2;

/// An entry. Each value has its own reference count, so copying a chunk copies no value.
type Pair<K, V> = (K, Arc<V>);
/// Neighbouring entries in order; never empty.
type Chunk<K, V> = Arc<Vec<Pair<K, V>>>;

/// An ordered map with cheap copies: a copy shares all unchanged entries.
#[derive(Clone)]
pub struct PersistentMap<K, V> {
    chunks: Vec<Chunk<K, V>>,
    /// Number of entries in all chunks.
    len: usize,
}

type PairsOf<'a, K, V> = fn(&'a Chunk<K, V>) -> std::slice::Iter<'a, Pair<K, V>>;
type Pairs<'a, K, V> = std::iter::FlatMap<
    std::slice::Iter<'a, Chunk<K, V>>,
    std::slice::Iter<'a, Pair<K, V>>,
    PairsOf<'a, K, V>,
>;
/// All entries of a map in order.
pub type Iter<'a, K, V> = std::iter::Map<Pairs<'a, K, V>, fn(&'a Pair<K, V>) -> (&'a K, &'a V)>;

/// Position of an entry, or where it would be inserted: chunk, and index in the chunk.
type Position = (usize, usize);

impl<K: Ord + Clone, V: Clone> PersistentMap<K, V> {
    pub fn new() -> Self {
        PersistentMap::default()
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key).ok()?;
        Some(&self.chunks[chunk][at].1)
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key).ok()?;
        let chunk = Arc::make_mut(&mut self.chunks[chunk]);
        Some(Arc::make_mut(&mut chunk[at].1))
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Sets the value of `key` and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<Arc<V>> {
        let value = Arc::new(value);
        match self.find(&key) {
            Ok((chunk, at)) => {
                let chunk = Arc::make_mut(&mut self.chunks[chunk]);
                Some(std::mem::replace(&mut chunk[at].1, value))
            }
            Err(place) => {
                self.insert_at(place, (key, value));
                None
            }
        }
    }

    /// The value of `key`, mutable. Inserts the default value if the key is missing.
    pub fn or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        if !self.contains_key(&key) {
            self.insert(key.clone(), V::default());
        }
        self.get_mut(&key).expect("the key was just inserted")
    }

    /// Removes an entry and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<Arc<V>>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key).ok()?;
        let (_, value) = Arc::make_mut(&mut self.chunks[chunk]).remove(at);
        self.len -= 1;
        if self.chunks[chunk].is_empty() {
            drop(self.chunks.remove(chunk));
        } else {
            self.merge_small(chunk);
        }
        Some(value)
    }

    /// Removes all entries for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        let gone = self.iter().filter(|(key, value)| !keep(key, value));
        let gone: Vec<K> = gone.map(|(key, _)| key.clone()).collect();
        for key in gone {
            self.remove(&key);
        }
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        self.into_iter()
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// All values, ordered by key.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// All values, mutable. Copies each shared value.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let chunks = self.chunks.iter_mut();
        let pairs = chunks.flat_map(|chunk| Arc::make_mut(chunk).iter_mut());
        pairs.map(|(_, value)| Arc::make_mut(value))
    }

    /// The entries with keys in `range`, in order.
    pub fn range<R: RangeBounds<K>>(&self, range: R) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let from = match range.start_bound() {
            Bound::Unbounded => (0, 0),
            Bound::Included(key) => self.place(key, false),
            Bound::Excluded(key) => self.place(key, true),
        };
        let to = match range.end_bound() {
            Bound::Unbounded => (self.chunks.len(), 0),
            Bound::Included(key) => self.place(key, true),
            Bound::Excluded(key) => self.place(key, false),
        };
        let last = self.chunks.len().min(to.0 + 1);
        let numbers = from.0.min(last)..if from < to { last } else { 0 };
        let pairs = numbers.flat_map(move |number| {
            let chunk = &self.chunks[number];
            let first = if number == from.0 { from.1 } else { 0 };
            let end = if number == to.0 { to.1 } else { chunk.len() };
            chunk[first..end].iter()
        });
        pairs.map(|(key, value)| (key, &**value))
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    /// True if neither map changed since one was copied from the other. Replacing an entry by an
    /// equal one counts as a change.
    pub fn is_shared(&self, other: &Self) -> bool {
        let pairs = self.chunks.iter().zip(&other.chunks);
        self.chunks.len() == other.chunks.len() && pairs.into_iter().all(|(a, b)| Arc::ptr_eq(a, b))
    }

    /// The keys whose values differ between this map and `other`, in order, including keys that
    /// only one map has.
    pub fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a K>
    where
        V: PartialEq,
    {
        let mut found = Vec::new();
        let (mut left, mut right) = (Cursor::new(self), Cursor::new(other));
        loop {
            if left.skip_shared(&mut right) {
                continue;
            }
            let order = match (left.pair(), right.pair()) {
                (None, None) => return found,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(left), Some(right)) => left.0.cmp(&right.0),
            };
            match (order, left.pair(), right.pair()) {
                (Ordering::Equal, Some((key, one)), Some((_, two))) => {
                    if !Arc::ptr_eq(one, two) && one != two {
                        found.push(key);
                    }
                    left.step();
                    right.step();
                }
                (Ordering::Less, Some((key, _)), _) => {
                    found.push(key);
                    left.step();
                }
                (_, _, Some((key, _))) => {
                    found.push(key);
                    right.step();
                }
                _ => return found,
            }
        }
    }

    /// The position of `key`, or the position where it would be inserted.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let begins_by_then = |chunk: &Chunk<K, V>| chunk[0].0.borrow() <= key;
        let chunk = self.chunks.partition_point(begins_by_then);
        let chunk = chunk.saturating_sub(1);
        let Some(pairs) = self.chunks.get(chunk) else {
            return Err((0, 0));
        };
        match pairs.binary_search_by(|(stored, _)| stored.borrow().cmp(key)) {
            Ok(at) => Ok((chunk, at)),
            Err(at) => Err((chunk, at)),
        }
    }

    /// The position of `key` or, if `after`, the position after it.
    fn place(&self, key: &K, after: bool) -> Position {
        match self.find(key) {
            Ok((chunk, at)) => (chunk, at + usize::from(after)),
            Err(place) => place,
        }
    }

    fn insert_at(&mut self, (chunk, at): Position, pair: Pair<K, V>) {
        self.len += 1;
        let Some(pairs) = self.chunks.get_mut(chunk) else {
            return self.chunks.push(Arc::new(vec![pair]));
        };
        if pairs.len() < CHUNK_LEN_MAX {
            return Arc::make_mut(pairs).insert(at, pair);
        }
        if at == CHUNK_LEN_MAX {
            // Ids mostly grow: the full chunk stays shared and unchanged.
            return self.chunks.insert(chunk + 1, Arc::new(vec![pair]));
        }
        let mut low = pairs.to_vec();
        let mut high = low.split_off(CHUNK_LEN_MAX / 2);
        if at <= low.len() {
            low.insert(at, pair);
        } else {
            high.insert(at - low.len(), pair);
        }
        *pairs = Arc::new(low);
        self.chunks.insert(chunk + 1, Arc::new(high));
    }

    /// Merges `chunk` with a neighbour if both together are small.
    fn merge_small(&mut self, chunk: usize) {
        let fits = |first: usize| {
            let both = self.chunks.get(first..first + 2);
            both.is_some_and(|both| both[0].len() + both[1].len() <= CHUNK_LEN_MERGE_MAX)
        };
        let before = chunk.checked_sub(1).filter(|&first| fits(first));
        if let Some(first) = before.or_else(|| fits(chunk).then_some(chunk)) {
            let second = self.chunks.remove(first + 1);
            Arc::make_mut(&mut self.chunks[first]).extend(second.iter().cloned());
        }
    }
}

/// A position in a map that moves forward.
struct Cursor<'a, K, V> {
    chunks: &'a [Chunk<K, V>],
    at: usize,
}

impl<'a, K, V> Cursor<'a, K, V> {
    fn new(map: &'a PersistentMap<K, V>) -> Self {
        Cursor {
            chunks: &map.chunks,
            at: 0,
        }
    }

    fn pair(&self) -> Option<&'a Pair<K, V>> {
        self.chunks.first().map(|chunk| &chunk[self.at])
    }

    fn step(&mut self) {
        self.at += 1;
        if self.chunks.first().is_some_and(|c| c.len() == self.at) {
            self.next_chunk();
        }
    }

    fn next_chunk(&mut self) {
        self.chunks = &self.chunks[1..];
        self.at = 0;
    }

    /// Skips the current chunk if both maps share it. Returns whether it did.
    fn skip_shared(&mut self, other: &mut Self) -> bool {
        let (Some(one), Some(two)) = (self.chunks.first(), other.chunks.first()) else {
            return false;
        };
        let shared = self.at == other.at && Arc::ptr_eq(one, two);
        if shared {
            self.next_chunk();
            other.next_chunk();
        }
        shared
    }
}

impl<K, V> Default for PersistentMap<K, V> {
    fn default() -> Self {
        PersistentMap {
            chunks: Vec::new(),
            len: 0,
        }
    }
}

impl<K, V, Q> Index<&Q> for PersistentMap<K, V>
where
    K: Ord + Clone + Borrow<Q>,
    V: Clone,
    Q: Ord + ?Sized,
{
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("no entry for this key")
    }
}

impl<'a, K, V> IntoIterator for &'a PersistentMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        let pairs_of: PairsOf<'a, K, V> = |chunk| chunk.iter();
        let parts: fn(&'a Pair<K, V>) -> (&'a K, &'a V) = |(key, value)| (key, &**value);
        self.chunks.iter().flat_map(pairs_of).map(parts)
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for PersistentMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.differences(other).is_empty()
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for PersistentMap<K, V> {}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for PersistentMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for PersistentMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut map = PersistentMap::new();
        map.extend(pairs);
        map
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for PersistentMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, pairs: I) {
        for (key, value) in pairs {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone, const N: usize> From<[(K, V); N]> for PersistentMap<K, V> {
    fn from(pairs: [(K, V); N]) -> Self {
        pairs.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[derive(Clone, Debug)]
    enum Operation {
        Insert(u16, u8),
        Append(u8),
        Change(u16, u8),
        Remove(u16),
        RemoveFirst,
        Copy,
    }

    fn operation() -> impl Strategy<Value = Operation> {
        let key = 0..400u16;
        prop_oneof![
            4 => (key.clone(), any::<u8>()).prop_map(|(key, value)| Operation::Insert(key, value)),
            4 => any::<u8>().prop_map(Operation::Append),
            2 => (key.clone(), any::<u8>()).prop_map(|(key, value)| Operation::Change(key, value)),
            3 => key.prop_map(Operation::Remove),
            1 => Just(Operation::RemoveFirst),
            1 => Just(Operation::Copy),
        ]
    }

    fn assert_equal(map: &PersistentMap<u16, u8>, model: &BTreeMap<u16, u8>) {
        assert!(map.iter().eq(model.iter()), "{map:?} is not {model:?}");
        assert!(map.iter().rev().eq(model.iter().rev()));
        assert_eq!(map.len(), model.len());
        assert_eq!(map.first_key_value(), model.first_key_value());
        assert_eq!(map.last_key_value(), model.last_key_value());
        for chunk in &map.chunks {
            assert!(!chunk.is_empty() && chunk.len() <= CHUNK_LEN_MAX);
        }
    }

    proptest! {
        #[test]
        fn map_equals_btree_map_and_copies_do_not_change(
            deeds in proptest::collection::vec(operation(), 0..600),
            bounds in (0..400u16, 0..400u16),
        ) {
            let (mut map, mut model) = (PersistentMap::new(), BTreeMap::new());
            let mut copies = vec![(map.clone(), model.clone())];
            for deed in deeds {
                match deed {
                    Operation::Insert(key, value) => {
                        let before = map.insert(key, value);
                        prop_assert_eq!(before.as_deref().copied(), model.insert(key, value));
                    }
                    Operation::Append(value) => {
                        let key = model.last_key_value().map_or(0, |(key, _)| key + 1);
                        map.insert(key, value);
                        model.insert(key, value);
                    }
                    Operation::Change(key, value) => {
                        if let Some(place) = map.get_mut(&key) {
                            *place = value;
                        }
                        model.entry(key).and_modify(|place| *place = value);
                    }
                    Operation::Remove(key) => {
                        let before = map.remove(&key);
                        prop_assert_eq!(before.as_deref().copied(), model.remove(&key));
                    }
                    Operation::RemoveFirst => {
                        if let Some((key, _)) = model.pop_first() {
                            map.remove(&key);
                        }
                    }
                    Operation::Copy => copies.push((map.clone(), model.clone())),
                }
            }
            assert_equal(&map, &model);
            let (start, end) = (bounds.0.min(bounds.1), bounds.0.max(bounds.1));
            prop_assert!(map.range(start..end).eq(model.range(start..end)));
            prop_assert!(map.range(start..).rev().eq(model.range(start..).rev()));
            prop_assert!(map.range(..=end).eq(model.range(..=end)));
            let after = (Bound::Excluded(start), Bound::Unbounded);
            prop_assert!(map.range(after).eq(model.range(after)));
            for (copy, was) in &copies {
                assert_equal(copy, was);
                let all: std::collections::BTreeSet<_> = model.keys().chain(was.keys()).collect();
                let others = all.into_iter().filter(|key| model.get(key) != was.get(key));
                prop_assert!(map.differences(copy).into_iter().eq(others));
            }
            let again: PersistentMap<u16, u8> = model.into_iter().collect();
            prop_assert_eq!(&again, &map);
        }
    }

    #[test]
    fn changing_an_entry_copies_one_chunk_and_one_value() {
        let map: PersistentMap<u32, u32> = (0..1_000).map(|key| (key, key)).collect();
        let mut copy = map.clone();
        *copy.get_mut(&500).unwrap() = 0;
        let shared = map.chunks.iter().zip(&copy.chunks);
        let copied = shared.filter(|(one, two)| !Arc::ptr_eq(one, two)).count();
        assert_eq!(copied, 1);
        assert_eq!(map.differences(&copy), vec![&500]);
    }
}
