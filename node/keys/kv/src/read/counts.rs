//! Remembers how many keys parts of the index have.
//!
//! etcd's protocol returns the number of all keys of a range with each page. Without this cache, a
//! list in pages would pass the rest of the index for every page.
//!
//! The keys are divided into *spans*. Readers end a span at each key whose hash says so and at the
//! end of their range, and store the counts of those that they pass. Each span knows since which
//! revision none of its keys was created or deleted. Its count holds at all revisions from that one
//! on, so readers of different views and revisions share it. Updates leave it valid.
//!
//! It differs between replicas, so entries never use it: their budgets must be equal everywhere.

use crate::keys;
use crate::record::Version;
use base::sync::lock;
use base::view::Writes;
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh3::xxh3_64;

/// With more memory than this, bytes, no span is added, and the next batch drops all.
const BYTES_MAX: usize = 8 << 20;
/// Memory of a span besides its first key, bytes.
const SPAN_BYTES: usize = 100;

/// The counts of one store. Its owner shows it every batch before a view has that batch.
pub struct KeyCounts(Arc<Mutex<Spans>>);

/// The counts for the reader of one view.
#[derive(Clone)]
pub struct CountReader {
    spans: Arc<Mutex<Spans>>,
    generation: u64,
    span_keys: u64,
}

struct Spans {
    /// By first key. Each ends where the next begins, and the first begins at the empty key.
    by_start: BTreeMap<Bytes, Span>,
    /// Revision of the last batch; `u64::MAX` before the first.
    revision: u64,
    /// Grows when all spans are dropped. Earlier readers may have another history.
    generation: u64,
    bytes: usize,
}

#[derive(Clone, Copy)]
struct Span {
    /// No key was created or deleted after this revision.
    since: u64,
    count: Option<u64>,
}

impl Default for KeyCounts {
    fn default() -> Self {
        KeyCounts(Arc::new(Mutex::new(Spans::new(u64::MAX, 0))))
    }
}

impl KeyCounts {
    /// Drops the counts that a batch changes. `revision` is the latest one after it.
    pub fn apply(&self, writes: &Writes, revision: u64) {
        let mut spans = lock(&self.0);
        if spans.bytes > BYTES_MAX || !spans.follow(writes, revision) {
            *spans = Spans::new(revision, spans.generation + 1);
        }
    }

    /// Take it together with the view, with no batch in between. `span_keys` is the average number
    /// of keys of a span, the same for all readers.
    pub fn reader(&self, span_keys: u64) -> CountReader {
        CountReader {
            spans: Arc::clone(&self.0),
            generation: lock(&self.0).generation,
            span_keys: span_keys.max(1),
        }
    }
}

impl CountReader {
    pub(super) fn starts_span(&self, key: &[u8]) -> bool {
        xxh3_64(key).is_multiple_of(self.span_keys)
    }

    /// Stores that `start..end` had `count` keys at `revision`.
    pub(super) fn store(&self, start: &Bytes, end: &Bytes, count: u64, revision: u64) {
        let mut spans = lock(&self.spans);
        if spans.generation != self.generation || spans.bytes > BYTES_MAX || start >= end {
            return;
        }
        // Also if the count is too old: then later batches change only a part of the spans.
        spans.split(start);
        spans.split(end);
        let parts = || spans.by_start.range::<Bytes, _>(start..end);
        let since = parts().fold(0, |since, (_, part)| since.max(part.since));
        if since > revision {
            return;
        }
        let deleted: Vec<Bytes> = parts().skip(1).map(|(key, _)| key.clone()).collect();
        for key in deleted {
            spans.by_start.remove(&key);
            spans.bytes -= SPAN_BYTES + key.len();
        }
        let count = Some(count);
        *spans.containing(start) = Span { since, count };
    }

    /// Passes the spans from `start` on whose counts at `revision` are known, not beyond `end`.
    /// Returns where they end, and their number of keys; none if there is no such span.
    pub(super) fn skip(
        &self,
        start: &Bytes,
        end: Option<&Bytes>,
        revision: u64,
    ) -> Option<(Bytes, u64)> {
        let spans = lock(&self.spans);
        if spans.generation != self.generation {
            return None;
        }
        let (mut span, mut reached, mut total) = (spans.by_start.get(start)?, None, 0);
        for (key, next) in spans
            .by_start
            .range::<Bytes, _>((Excluded(start), Unbounded))
        {
            let is_usable = span.since <= revision && end.is_none_or(|end| key <= end);
            let Some(count) = span.count.filter(|_| is_usable) else {
                break;
            };
            (span, reached, total) = (next, Some(key), total + count);
        }
        Some((reached?.clone(), total))
    }
}

impl Spans {
    fn new(revision: u64, generation: u64) -> Self {
        Spans {
            by_start: [(Bytes::new(), Span::changed(revision))].into(),
            revision,
            generation,
            bytes: 0,
        }
    }

    /// Returns false if the batch does not continue the history: a full copy replaces the keys.
    fn follow(&mut self, writes: &Writes, revision: u64) -> bool {
        let before = std::mem::replace(&mut self.revision, revision);
        // Until somebody counts, no record is decoded.
        let is_unused = self.by_start.len() == 1;
        if is_unused {
            *self.containing(&[]) = Span::changed(revision);
        }
        for (key, raw) in writes.iter() {
            let is_current = base::view::is_current_key(key);
            if keys::is_staged(key) || is_current && revision == before {
                return false;
            }
            if is_current && !is_unused {
                let version = raw.and_then(|raw| Version::decode(&raw[..]).ok());
                if version.is_none_or(|version| version.create_revision > before) {
                    *self.containing(&key[1..]) = Span::changed(revision);
                }
            }
        }
        revision >= before
    }

    fn containing(&mut self, key: &[u8]) -> &mut Span {
        let mut before = self
            .by_start
            .range_mut::<[u8], _>((Unbounded, Included(key)));
        before
            .next_back()
            .expect("no key is before the first span")
            .1
    }

    /// Lets a span begin at `key`.
    fn split(&mut self, key: &[u8]) {
        if !self.by_start.contains_key(key) {
            let first = self.containing(key);
            first.count = None;
            let second = *first;
            // A copy, which keeps no larger buffer alive.
            self.by_start.insert(Bytes::copy_from_slice(key), second);
            self.bytes += SPAN_BYTES + key.len();
        }
    }
}

impl Span {
    fn changed(since: u64) -> Self {
        Span { since, count: None }
    }
}
