//! Reads a key or a range: first chooses the keys in the index, then reads only their values.

use super::{CountReader, Cursor, ReadError, check_revision, check_span, invalid};
use crate::command::{Get, GetDone, KeyValue, Selection};
use crate::index::{KeyRange, ReadBudget};
use crate::keys;
use crate::record::{self, Version};
use base::types::{Index, Revision};
use base::view::{Error, View};
use bytes::Bytes;

/// A page ends with the record that makes it reach this size, bytes. Selections have no pages.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// From this many consecutive events on, one scan costs less than a lookup for each.
const SCANNED_EVENTS_MIN: usize = 4;
/// Longer values are looked up: a scan saves little, and a batch does not count its bytes.
const SCANNED_VALUE_BYTES_MAX: u32 = 4 << 10;

pub struct RangeCursor {
    /// The part of the index that is not read yet.
    rest: Option<KeyRange>,
    /// Zero for the latest.
    revision: u64,
    latest: u64,
    choice: Choice,
    counter: Option<Counter>,
    /// Number of chosen keys whose values were read.
    loaded: usize,
}

/// Stores the counts of the spans that a read passes, and finds those that it can skip.
struct Counter {
    counts: CountReader,
    /// Of the read; not zero for the latest.
    revision: u64,
    /// End of the range.
    end: Option<Bytes>,
    /// The start of the span that is being read, and the number of keys before it.
    span: Option<(Bytes, u64)>,
}

/// The keys of a result.
#[derive(Default)]
struct Choice {
    selection: Option<Selection>,
    limit: usize,
    keys_only: bool,
    count_only: bool,
    keys: Vec<Chosen>,
    /// Length of their keys and of the values that are needed.
    bytes: usize,
    count: u64,
    more: bool,
}

struct Chosen {
    kv: KeyValue,
    /// As in [`Version`].
    sub: u32,
    /// Zero if the value is not needed.
    value_len: u32,
}

impl RangeCursor {
    /// For a query that was checked. `latest` is the revision that the current versions have.
    pub(crate) fn new(get: &Get, latest: u64, range_max: u64) -> Self {
        let most = if get.selection.is_some() {
            u64::MAX
        } else {
            range_max
        };
        let limit = if get.limit == 0 {
            most
        } else {
            get.limit.min(most)
        };
        RangeCursor {
            rest: Some(KeyRange::new(&get.key, &get.range_end)),
            revision: if get.revision == latest {
                0
            } else {
                get.revision
            },
            latest,
            counter: None,
            choice: Choice {
                selection: get.selection,
                limit: usize::try_from(limit).unwrap_or(usize::MAX),
                keys_only: get.keys_only,
                count_only: get.count_only,
                ..Choice::default()
            },
            loaded: 0,
        }
    }

    /// As [`Cursor::advance`].
    pub(crate) fn read_slice(
        &mut self,
        view: &dyn View,
        budget: &mut ReadBudget,
    ) -> Result<Option<GetDone>, Error> {
        if !self.choose(view, budget)? || !self.load(view, budget)? {
            return Ok(None);
        }
        let choice = &mut self.choice;
        Ok(Some(GetDone {
            kvs: choice.keys.drain(..).map(|chosen| chosen.kv).collect(),
            more: choice.more,
            count: choice.count,
        }))
    }

    /// Reads the values of the chosen keys. Returns false if the budget ends first.
    fn load(&mut self, view: &dyn View, budget: &mut ReadBudget) -> Result<bool, Error> {
        let keys_only = self.choice.keys_only;
        for run in self.choice.keys[self.loaded..].chunk_by_mut(Chosen::precedes) {
            let (revision, first) = (run[0].kv.mod_revision, run[0].sub);
            let mut events = (run.len() >= SCANNED_EVENTS_MIN).then(|| {
                let end = keys::history(revision, first + run.len() as u32);
                view.scan(&keys::history(revision, first), &end)
            });
            for chosen in run {
                if keys_only {
                    chosen.kv.value = Bytes::new();
                } else if chosen.lacks_value() {
                    if budget.is_exhausted() {
                        return Ok(false);
                    }
                    budget.charge_value(chosen.value_len as usize);
                    chosen.kv = match &mut events {
                        Some(events) => record::next_written(events, revision, chosen.sub)?,
                        None => record::written_by(view, revision, chosen.sub)?,
                    };
                }
                self.loaded += 1;
            }
        }
        Ok(true)
    }

    /// Reads the index. Returns false if the budget ends first.
    fn choose(&mut self, view: &dyn View, budget: &mut ReadBudget) -> Result<bool, Error> {
        let choice = &mut self.choice;
        while let Some(rest) = &mut self.rest {
            let mut known = None;
            let has_stopped = rest.walk(view, self.revision, budget, |key, version, budget| {
                let counter = self.counter.as_mut();
                known = counter.and_then(|counter| counter.reach(key, choice));
                let Some((end, count)) = &known else {
                    return choice.add(view, key, version, budget);
                };
                debug_assert!(
                    count_keys(view, KeyRange::new(key, end), self.revision)
                        .map_or(true, |found| found == *count),
                    "a cached count of keys differs from the index"
                );
                Ok(false)
            })?;
            if let Some((end, count)) = known {
                choice.count += count;
                rest.skip_to(end, budget);
            } else if has_stopped {
                self.rest = None;
                choice.keep_first();
                if let Some(counter) = &self.counter {
                    counter.finish(choice.count);
                }
            } else {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn count_keys(view: &dyn View, mut range: KeyRange, revision: u64) -> Result<u64, Error> {
    let (mut count, mut budget) = (0, ReadBudget::UNLIMITED);
    range.walk(view, revision, &mut budget, |_, _, _| {
        count += 1;
        Ok(true)
    })?;
    Ok(count)
}

impl Counter {
    /// Sees each key before `choice` does. If the read can skip it, returns where the read
    /// continues, and the number of keys up to there.
    fn reach(&mut self, key: &Bytes, choice: &Choice) -> Option<(Bytes, u64)> {
        if !choice.only_counts() || !self.counts.starts_span(key) {
            return None;
        }
        if let Some((start, before)) = self.span.replace((key.clone(), choice.count)) {
            self.counts
                .store(&start, key, choice.count - before, self.revision);
        }
        let (end, count) = self.counts.skip(key, self.end.as_ref(), self.revision)?;
        self.span = Some((end.clone(), choice.count + count));
        Some((end, count))
    }

    /// Stores the last span of a range with `count` keys, which each page would count again.
    fn finish(&self, count: u64) {
        if let (Some((start, before)), Some(end)) = (&self.span, &self.end) {
            self.counts.store(start, end, count - before, self.revision);
        }
    }
}

impl Cursor for RangeCursor {
    type Query = Get;
    type Done = GetDone;

    fn open(
        view: &dyn View,
        get: &Get,
        range_max: u64,
    ) -> Result<(Self, Revision, Index), ReadError> {
        let (meta, applied) = record::founded(view)?;
        check_span(&get.key, &get.range_end).map_err(invalid)?;
        // Readers of the state in memory count this key, only to wait for it.
        let is_barrier = || get.count_only && get.key[..] == [0] && get.range_end.is_empty();
        if meta.phase().is_installing() && !is_barrier() {
            return Err(ReadError::Installing);
        }
        check_revision(view, get, &meta)?;
        let cursor = RangeCursor::new(get, meta.revision, range_max);
        Ok((cursor, Revision(meta.revision), Index(applied.index)))
    }

    fn use_counts(&mut self, counts: CountReader) {
        if let Some(range) = &mut self.rest {
            range.seeks_early = true; // Entries use no counts.
        }
        let range = self.rest.as_ref().filter(|range| range.single().is_none());
        self.counter = range.map(|range| Counter {
            counts,
            revision: match self.revision {
                0 => self.latest,
                earlier => earlier,
            },
            end: range.end().cloned(),
            span: None,
        });
    }

    fn advance(
        &mut self,
        view: &dyn View,
        budget: &mut ReadBudget,
    ) -> Result<Option<GetDone>, ReadError> {
        Ok(self.read_slice(view, budget)?)
    }

    fn bytes(&self) -> usize {
        self.choice.bytes + self.choice.keys.len().max(self.loaded) * size_of::<Chosen>()
    }
}

impl Choice {
    /// Whether further keys change nothing but the count.
    fn only_counts(&self) -> bool {
        self.count_only || self.more && self.selection.is_none_or(|order| order.is_in_key_order())
    }

    /// Takes the next key of the range. Returns false if no more are needed.
    fn add(
        &mut self,
        view: &dyn View,
        key: &Bytes,
        version: Version,
        budget: &mut ReadBudget,
    ) -> Result<bool, Error> {
        self.count += 1;
        if self.only_counts() {
            return Ok(true);
        }
        let selection = self.selection.unwrap_or_default();
        let mut kv = version.without_value(key.clone());
        if !selection.includes(&kv) {
            return Ok(true);
        }
        let is_page = self.selection.is_none();
        let is_full = self.keys.len() >= self.limit || is_page && self.bytes >= PAGE_BYTES_MAX;
        if is_full && selection.is_in_key_order() {
            self.more = true;
            return Ok(!is_page);
        }
        if selection.needs_values() {
            budget.charge_value(version.value_len as usize);
            kv.value = version.load(view)?.value;
        }
        let needs_value = selection.needs_values() || !self.keys_only;
        let chosen = Chosen {
            kv,
            sub: version.sub,
            value_len: if needs_value { version.value_len } else { 0 },
        };
        self.bytes += chosen.bytes();
        self.keys.push(chosen);
        // So the memory of a sort depends on its limit, not on its range.
        if self.keys.len() / 2 >= self.limit {
            self.keep_first();
        }
        Ok(true)
    }

    /// Sorts the keys, and drops those beyond the limit.
    fn keep_first(&mut self) {
        let Some(order) = self.selection.filter(|order| !order.is_in_key_order()) else {
            return;
        };
        self.keys.sort_by(|a, b| order.compare(&a.kv, &b.kv));
        for dropped in self.keys.drain(self.limit.min(self.keys.len())..) {
            self.bytes -= dropped.bytes();
            self.more = true;
        }
    }
}

impl Chosen {
    fn lacks_value(&self) -> bool {
        self.value_len > 0 && self.kv.value.is_empty()
    }

    /// Whether one scan should read the values of both: their events are consecutive.
    fn precedes(&self, next: &Chosen) -> bool {
        (self.kv.mod_revision, self.sub + 1) == (next.kv.mod_revision, next.sub)
            && self.value_len.max(next.value_len) <= SCANNED_VALUE_BYTES_MAX
            && self.lacks_value()
            && next.lacks_value()
    }

    fn bytes(&self) -> usize {
        self.kv.key.len() + self.value_len as usize
    }
}
