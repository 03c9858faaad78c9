//! All changes of keys in the order of their revisions, and so the keys at every revision.
//!
//! The log comes from the cluster, but is not trusted: it only proposes an order. The model must
//! derive each of its changes from a request.

use super::{UNBOUNDED, contains};
use bytes::Bytes;
use etcd::messages::KeyValue;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// A deletion is a record with version zero.
#[derive(Clone, Debug, Default)]
pub struct ChangeLog {
    changes: BTreeMap<i64, Vec<KeyValue>>,
    /// The same records by key, oldest first.
    versions: BTreeMap<Bytes, Vec<KeyValue>>,
    /// When the log had reached a revision.
    pub(super) read_at: BTreeMap<i64, Duration>,
    /// Revisions that were compacted before they could be read. Nothing is checked there.
    gaps: Vec<RangeInclusive<i64>>,
    /// How far history was compacted when the cluster was at a revision.
    compacted: BTreeMap<i64, i64>,
    /// Revisions up to this one belong to another cluster, and must count as compacted.
    pub(super) foreign: i64,
}

impl ChangeLog {
    pub fn last(&self) -> i64 {
        self.read_at.keys().next_back().copied().unwrap_or(0)
    }

    /// Adds the changes up to the revision `through`. Ignores those that it has.
    pub fn extend(&mut self, changes: Vec<KeyValue>, through: i64, now: Duration) {
        let last = self.last();
        for kv in changes.into_iter().filter(|kv| kv.mod_revision > last) {
            self.changes
                .entry(kv.mod_revision)
                .or_default()
                .push(kv.clone());
            self.versions.entry(kv.key.clone()).or_default().push(kv);
        }
        self.read_at.entry(through).or_insert(now);
    }

    /// Continues after a gap, with all keys at `revision`.
    pub fn skip_to(&mut self, revision: i64, mut kvs: Vec<KeyValue>, now: Duration) {
        if revision <= self.last() {
            return;
        }
        let is_gone = |old: &&KeyValue| !kvs.iter().any(|kv| kv.key == old.key);
        let gone = self.all(self.last()).filter(is_gone);
        let deletions = Vec::from_iter(gone.map(|old| deletion(&old.key, revision)));
        kvs.extend(deletions);
        self.gaps.push(self.last() + 1..=revision);
        self.extend(kvs, revision, now);
    }

    pub fn record_compacted(&mut self, revision: i64, compacted: i64) {
        let before = self.compacted.values().next_back().copied().unwrap_or(0);
        self.compacted.insert(revision, compacted.max(before));
    }

    /// History was compacted at most this far while the cluster had not passed `revision`.
    pub(super) fn compacted_max(&self, revision: i64) -> i64 {
        let later = self.compacted.range(revision + 1..).next();
        later.map_or(i64::MAX, |(_, compacted)| *compacted)
    }

    /// All revisions outside the gaps, which may be far too long to iterate over.
    pub(super) fn revisions(&self) -> impl Iterator<Item = i64> {
        let starts = std::iter::once(1).chain(self.gaps.iter().map(|gap| gap.end() + 1));
        let ends = self.gaps.iter().map(|gap| *gap.start());
        starts
            .zip(ends.chain([self.last() + 1]))
            .flat_map(|(start, end)| start..end)
    }

    pub(super) fn has_gap(&self, from: i64, to: i64) -> bool {
        self.gaps
            .iter()
            .any(|gap| *gap.start() <= to && from <= *gap.end())
    }

    pub(super) fn changes(&self, revision: i64) -> &[KeyValue] {
        self.changes.get(&revision).map_or(&[], Vec::as_slice)
    }

    pub(super) fn changes_from(&self, revision: i64) -> impl Iterator<Item = &KeyValue> {
        self.changes
            .range(revision..)
            .flat_map(|(_, changes)| changes)
    }

    pub(super) fn get(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        version_at(self.versions.get(key)?, revision)
    }

    pub(super) fn range(
        &self,
        start: Bytes,
        end: Bytes,
        revision: i64,
    ) -> impl Iterator<Item = &KeyValue> {
        self.versions
            .range(start.clone()..)
            .take_while(move |(key, _)| contains(&start, &end, key))
            .filter_map(move |(_, versions)| version_at(versions, revision))
    }

    pub(super) fn all(&self, revision: i64) -> impl Iterator<Item = &KeyValue> {
        self.range(UNBOUNDED, UNBOUNDED, revision)
    }

    /// How `kvs` differ from all keys at `revision`. None also if the log lacks that revision.
    pub fn difference(&self, revision: i64, kvs: &[KeyValue]) -> Option<String> {
        if revision > self.last() || self.has_gap(revision, revision) {
            return None;
        }
        let mut expected = self.all(revision);
        let found = kvs.iter().map(Some).chain([None]);
        let pair = found
            .map(|kv| [kv, expected.next()])
            .find(|[a, b]| a != b)?;
        let [found, wanted] = pair.map(|kv| kv.map(super::display::record));
        Some(format!("{found:?} instead of {wanted:?}"))
    }

    pub(super) fn keys_of(&self, lease: i64, revision: i64) -> Vec<Bytes> {
        let attached = self.all(revision).filter(|kv| kv.lease == lease);
        attached.map(|kv| kv.key.clone()).collect()
    }
}

pub(super) fn deletion(key: &Bytes, revision: i64) -> KeyValue {
    KeyValue {
        key: key.clone(),
        mod_revision: revision,
        ..KeyValue::default()
    }
}

fn version_at(versions: &[KeyValue], revision: i64) -> Option<&KeyValue> {
    let written = versions.partition_point(|kv| kv.mod_revision <= revision);
    versions[..written].last().filter(|kv| kv.version > 0)
}
