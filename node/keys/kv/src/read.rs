//! Queries: current keys, keys at a past revision, and history for watchers.
//!
//! A past state is the current state with later events undone: for each key that changed since, the
//! first event after the requested revision refers to the previous record. That costs a scan of the
//! events since then. A single key that existed at both times is found faster, by following its own
//! chain of events.

use super::KEY_BYTES_MAX;
use super::command::{Get, GetDone, KeyValue, Selection};
use super::keys;
use super::record;
use super::record::{Meta, StoredEvent, StoredKey, decode, fetch};
use crate::command::KeyEvent;
use base::error::{Cause, Code};
use base::types::{Index, Revision};
use base::view::{Applied, Error, View};
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Events of a watch, in order, whole revisions only.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchBatch {
    /// Events, oldest first; empty if none match.
    pub events: Vec<KeyEvent>,
    /// For each event, the record before it; empty if not requested. Shorter than `events` if the
    /// last revision has replaced more than [`PREVIOUS_BYTES_MAX`].
    pub previous: Vec<Option<KeyValue>>,
    /// The watch has covered everything up to and including this revision.
    pub through: Revision,
}

impl WatchBatch {
    /// Its size in memory, about.
    pub fn bytes(&self) -> usize {
        let records = self.events.iter().map(|event| &event.kv);
        bytes_of(records.chain(self.previous.iter().flatten()))
    }
}

impl GetDone {
    /// Its size in memory, about.
    pub fn bytes(&self) -> usize {
        bytes_of(self.kvs.iter())
    }
}

fn bytes_of<'r>(records: impl Iterator<Item = &'r KeyValue>) -> usize {
    let bytes = records.map(|kv| size_of::<KeyEvent>() + kv.key.len() + kv.value.len());
    bytes.sum()
}

/// Read budget. All reads that share a budget use it up together.
#[derive(Clone, Copy)]
pub struct ReadBudget {
    /// Maximum number of records in a result.
    pub(super) records_max: u64,
    /// Number of records that may still be read, and of events that may be undone.
    pub(super) records: u64,
    /// Bytes that may still be read. The record that exceeds it is still read.
    pub bytes: usize,
}

impl ReadBudget {
    /// Whether the budget is used up.
    pub fn is_exhausted(self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    /// Charges a record of `bytes`. Returns false if the budget is used up.
    pub(super) fn charge_record(&mut self, bytes: usize) -> bool {
        if self.is_exhausted() {
            return false;
        }
        self.records -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
        true
    }

    /// Subtracts what a transaction read, given what it has `left` of [`TXN_READ_BUDGET`].
    pub fn charge(&mut self, left: ReadBudget) {
        let (records, bytes) = (
            TXN_READ_BUDGET.records - left.records,
            TXN_READ_BUDGET.bytes - left.bytes,
        );
        self.records = self.records.saturating_sub(records);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// Budget for all reads of one transaction; the same on every replica. No other entry is applied
/// while it runs.
pub const TXN_READ_BUDGET: ReadBudget = ReadBudget {
    records_max: 1_000,
    records: 10_000,
    bytes: 64 << 20,
};
/// Maximum number of records that a query reads, and of events that it undoes.
const SCANNED_RECORDS_MAX: u64 = 1_000_000;
/// A range read ends after the record that makes it exceed this size, bytes. Needed even if no
/// values are returned, because they are still read.
const SCANNED_BYTES_MAX: usize = 256 << 20;
/// A read ends after the record that makes its result exceed this size, bytes.
const READ_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes of keys and values that a read with a selection holds.
const SELECTED_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes of keys that changed since the revision of a read.
const UNDONE_BYTES_MAX: usize = 64 << 20;
/// A history page ends after the revision that makes it exceed this size, bytes.
const HISTORY_BYTES_MAX: usize = 4 << 20;
/// A history page has no further old records when it has this size, bytes. One small command can
/// replace gigabytes.
pub const PREVIOUS_BYTES_MAX: usize = 32 << 20;
/// Maximum number of events that one history page reads, whether they match or not.
const HISTORY_SCAN_MAX: usize = 10_000;
/// As [`HISTORY_SCAN_MAX`], in bytes.
const HISTORY_SCAN_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The request is malformed.
    #[error("{why}")]
    Invalid {
        /// What is wrong with it.
        why: String,
    },
    #[error("revision {wanted} was compacted; history begins after revision {compacted}")]
    Compacted {
        /// The requested revision.
        wanted: Revision,
        /// The compacted revision, which is the oldest readable one.
        compacted: Revision,
    },
    #[error("revision {wanted} does not exist yet; the latest is {revision}")]
    FutureRevision {
        /// The requested revision.
        wanted: Revision,
        /// The latest revision of this node.
        revision: Revision,
    },
    /// Too many keys changed since the revision.
    #[error("revision {wanted} is too old to read: too many keys changed since")]
    TooFar {
        /// The requested revision.
        wanted: Revision,
    },
    /// A selection needs the whole range.
    #[error("the range has too many keys to select from")]
    RangeTooLarge,
    /// A standby replaces its keys.
    #[error("this site is installing a full copy of the primary")]
    Installing,
    /// The store is broken or still empty.
    #[error(transparent)]
    State(#[from] Error),
}

impl ReadError {
    /// The API error code.
    pub fn code(&self) -> Code {
        match self {
            ReadError::Invalid { .. } => Code::InvalidArgument,
            ReadError::Compacted { .. } => Code::Compacted,
            ReadError::FutureRevision { .. } => Code::FutureRevision,
            ReadError::TooFar { .. } | ReadError::RangeTooLarge => Code::TooLarge,
            // A node without data is too old for any request, but only temporarily and without
            // damage.
            ReadError::State(Error::NoState) | ReadError::Installing => Code::TooStale,
            ReadError::State(Error::Shortage { .. }) => Code::Overloaded,
            ReadError::State(_) => Code::Poisoned,
        }
    }
}

impl From<ReadError> for base::error::Error {
    fn from(error: ReadError) -> Self {
        let answer = base::error::Error::new(error.code(), error.to_string());
        match error {
            ReadError::State(Error::NoState) => {
                answer.hint("try again in a moment, or use another node")
            }
            ReadError::State(Error::Shortage { .. }) => answer.hint("try again in a moment"),
            ReadError::TooFar { .. } => Self {
                cause: Some(Cause::RevisionTooOld),
                ..answer.hint("read a later revision")
            },
            ReadError::RangeTooLarge => answer.hint("read smaller ranges"),
            _ => answer,
        }
    }
}

/// A range of user keys.
pub(super) struct KeyRange {
    start: Bytes,
    end: RangeEnd,
}

/// End of a span.
enum RangeEnd {
    /// Only the first key.
    Single,
    /// Before this key.
    Before(Bytes),
    /// No end.
    Open,
}

impl KeyRange {
    /// The span that `key` and `range_end` of a command describe.
    pub(super) fn new(key: &Bytes, range_end: &Bytes) -> Self {
        let end = match &range_end[..] {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Open,
            _ => RangeEnd::Before(range_end.clone()),
        };
        KeyRange {
            start: key.clone(),
            end,
        }
    }

    /// The key, if the span has only one.
    pub(super) fn single(&self) -> Option<&Bytes> {
        matches!(self.end, RangeEnd::Single).then_some(&self.start)
    }

    /// The current records of the span.
    pub(super) fn bounds(&self) -> base::view::Bounds {
        match &self.end {
            RangeEnd::Single => {
                let after = [&self.start[..], &[0]].concat();
                keys::current_range(&self.start, Some(&after))
            }
            RangeEnd::Before(end) => keys::current_range(&self.start, Some(end)),
            RangeEnd::Open => keys::current_range(&self.start, None),
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == &self.start[..],
            RangeEnd::Before(end) => key >= &self.start[..] && key < &end[..],
            RangeEnd::Open => key >= &self.start[..],
        }
    }

    pub(super) fn contains_any(&self, keys: &BTreeSet<&Bytes>) -> bool {
        let next = keys.range::<Bytes, _>(&self.start..).next();
        next.is_some_and(|key| self.contains(key))
    }
}

/// A result being built.
struct GetBuilder<'r> {
    done: GetDone,
    /// Maximum number of records.
    limit: u64,
    /// Size of the records so far.
    bytes: usize,
    /// Remaining read budget.
    budget: &'r mut ReadBudget,
    keys_only: bool,
    /// Only count from now on.
    count_only: bool,
    /// The last key counted.
    last_counted: Bytes,
    selection: Option<Selection>,
    /// True if keys are missing that the selection may need.
    is_incomplete: bool,
}

impl<'r> GetBuilder<'r> {
    /// An empty result. `budget.records_max` is both the default and the maximum limit, except for
    /// selections.
    fn new(get: &Get, budget: &'r mut ReadBudget) -> Self {
        let limit = match (get.limit, &get.selection) {
            (0, Some(_)) => u64::MAX,
            (limit, Some(_)) => limit,
            (0, None) => budget.records_max,
            (limit, None) => limit.min(budget.records_max),
        };
        GetBuilder {
            done: GetDone::default(),
            limit,
            bytes: 0,
            budget,
            keys_only: get.keys_only,
            count_only: get.count_only,
            last_counted: Bytes::new(),
            selection: get.selection,
            is_incomplete: false,
        }
    }

    fn done(mut self) -> Result<GetDone, ReadError> {
        let Some(selection) = self.selection else {
            if self.count_only && self.done.more {
                self.done.kvs.push(KeyValue {
                    key: Bytes::copy_from_slice(&self.last_counted),
                    ..KeyValue::default()
                });
            }
            return Ok(self.done);
        };
        if self.is_incomplete {
            return Err(ReadError::RangeTooLarge);
        }
        let kvs = &mut self.done.kvs;
        if !selection.is_in_key_order() {
            selection.sort(kvs);
        }
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        if kvs.len() > limit {
            kvs.truncate(limit);
            kvs.shrink_to_fit();
            self.done.more = true;
        }
        if self.keys_only && selection.needs_values() {
            kvs.iter_mut().for_each(drop_value);
        }
        Ok(self.done)
    }

    /// Charges a record of `bytes` to the budget. Returns false if the budget is used up; the
    /// result ends before that record.
    fn charge_record(&mut self, bytes: usize) -> bool {
        let is_charged = self.budget.charge_record(bytes);
        if !is_charged {
            self.done.more = true;
            // After its limit, a selection only counts: then the count is incomplete.
            self.is_incomplete = !self.count_only;
        }
        is_charged
    }

    /// Adds the next record. Returns false if no more are needed.
    fn push(&mut self, kv: KeyValue) -> bool {
        self.done.count += 1;
        if self.count_only {
            // A truncated count continues after this key.
            self.last_counted = kv.key;
            return true;
        }
        match self.selection {
            Some(selection) => self.select(&selection, kv),
            None => self.add(kv),
        }
    }

    /// Adds a record, unless the result is full.
    fn add(&mut self, mut kv: KeyValue) -> bool {
        let full = self.done.kvs.len() as u64 >= self.limit || self.bytes >= READ_BYTES_MAX;
        if full {
            self.done.more = true;
            return false;
        }
        if self.keys_only {
            drop_value(&mut kv);
        }
        self.bytes += kv.key.len() + kv.value.len();
        self.done.kvs.push(kv);
        true
    }

    /// Adds a record if it is selected.
    fn select(&mut self, selection: &Selection, mut kv: KeyValue) -> bool {
        if !selection.includes(&kv) {
            return true;
        }
        if selection.is_in_key_order() && self.done.kvs.len() as u64 >= self.limit {
            self.done.more = true;
            self.count_only = true;
            return true;
        }
        if self.keys_only && !selection.needs_values() {
            drop_value(&mut kv);
        }
        self.bytes += kv.key.len() + kv.value.len();
        self.done.kvs.push(kv);
        self.is_incomplete = self.bytes > SELECTED_BYTES_MAX;
        !self.is_incomplete
    }
}

/// Removes the value of a decoded record, and frees it. The key is copied, because it is a slice of
/// the same buffer.
pub(super) fn drop_value(kv: &mut KeyValue) {
    kv.key = Bytes::copy_from_slice(&kv.key);
    kv.value = Bytes::new();
}

/// Reads keys at the latest or a past revision. `range_max` limits the number of records. Also
/// returns the revision and applied index of the view.
pub fn read(
    view: &dyn View,
    get: &Get,
    range_max: u64,
) -> Result<(GetDone, Revision, Index), ReadError> {
    let (meta, applied) = record::founded(view)?;
    check_span(&get.key, &get.range_end).map_err(|why| ReadError::Invalid {
        why: why.to_owned(),
    })?;
    // Readers of the state in memory count this key, only to wait for it.
    let is_barrier = || get.count_only && get.key[..] == [0] && get.range_end.is_empty();
    if meta.phase().is_installing() && !is_barrier() {
        return Err(ReadError::Installing);
    }
    check_revision(get.revision, &meta)?;
    let mut get = get.clone();
    if get.revision == meta.revision {
        get.revision = 0;
    }
    let mut budget = ReadBudget {
        records_max: range_max,
        records: SCANNED_RECORDS_MAX,
        bytes: SCANNED_BYTES_MAX,
    };
    let done = lookup(view, &get, &mut budget)?;
    let Applied { index, .. } = applied;
    Ok((done, Revision(meta.revision), Index(index)))
}

/// Checks a key or range. The error is a message for people.
pub(super) fn check_span(key: &[u8], range_end: &[u8]) -> Result<(), &'static str> {
    if key.is_empty() && range_end.is_empty() {
        return Err("the key is empty");
    }
    // The stores have their own limits, and one of them panics on longer keys.
    if key.len().max(range_end.len()) > KEY_BYTES_MAX {
        return Err("the key is too long");
    }
    Ok(())
}

/// Whether the state at `revision` can be read.
fn check_revision(revision: u64, meta: &Meta) -> Result<(), ReadError> {
    if revision > meta.revision {
        return Err(ReadError::FutureRevision {
            wanted: Revision(revision),
            revision: Revision(meta.revision),
        });
    }
    if revision != 0 && revision < meta.compacted {
        return Err(ReadError::Compacted {
            wanted: Revision(revision),
            compacted: Revision(meta.compacted),
        });
    }
    Ok(())
}

/// Reads keys at a revision that was checked.
pub(super) fn lookup(
    view: &dyn View,
    get: &Get,
    budget: &mut ReadBudget,
) -> Result<GetDone, ReadError> {
    let span = KeyRange::new(&get.key, &get.range_end);
    let mut answer = GetBuilder::new(get, budget);
    match (get.revision, span.single()) {
        (0, Some(key)) => {
            if let Some(current) = current(view, key)?
                && answer.charge_record(current.kv.value.len())
            {
                answer.push(current.kv);
            }
        }
        (0, None) => read_latest(view, &span, &mut answer)?,
        (revision, Some(key)) => match follow_events(view, key, revision, answer.budget)? {
            Some(kv) => drop(answer.push(kv)),
            None => read_past(view, &span, revision, &mut answer)?,
        },
        (revision, None) => read_past(view, &span, revision, &mut answer)?,
    }
    answer.done()
}

fn current(view: &dyn View, key: &[u8]) -> Result<Option<StoredKey>, Error> {
    fetch(view, "current key", &keys::current(key))
}

/// Reads a span at the latest revision.
fn read_latest(view: &dyn View, span: &KeyRange, answer: &mut GetBuilder<'_>) -> Result<(), Error> {
    let (start, end) = span.bounds();
    for record in view.scan(&start, &end) {
        let (key, raw) = record?;
        if !answer.charge_record(raw.len()) {
            break;
        }
        let kv = if answer.count_only {
            KeyValue {
                key: keys::user_key(&key),
                ..KeyValue::default()
            }
        } else {
            decode::<StoredKey>("current key", raw)?.kv
        };
        if !answer.push(kv) {
            break;
        }
    }
    Ok(())
}

/// The record of one key at `revision`, if the key existed without interruption since then.
fn follow_events(
    view: &dyn View,
    key: &[u8],
    revision: u64,
    budget: &mut ReadBudget,
) -> Result<Option<KeyValue>, ReadError> {
    let Some(current) = current(view, key)? else {
        return Ok(None);
    };
    if current.kv.create_revision > revision {
        return Ok(None);
    }
    if current.kv.mod_revision <= revision {
        return Ok(Some(current.kv));
    }
    let mut past = event(view, current.kv.mod_revision, current.sub)?;
    while past.event.kv.mod_revision > revision {
        if !budget.charge_record(past.event.kv.value.len()) {
            let wanted = Revision(revision);
            return Err(ReadError::TooFar { wanted });
        }
        past = event(view, past.event.prev_revision, past.prev_sub)?;
    }
    Ok(Some(past.event.kv))
}

/// Reads an event that must exist.
fn event(view: &dyn View, revision: u64, sub: u32) -> Result<StoredEvent, Error> {
    fetch(view, "event", &keys::history(revision, sub))?
        .ok_or_else(|| Error::corrupt(format!("event {revision}.{sub} is missing")))
}

/// Reads a span at the past `revision`.
fn read_past(
    view: &dyn View,
    span: &KeyRange,
    revision: u64,
    answer: &mut GetBuilder<'_>,
) -> Result<(), ReadError> {
    let undone = records_before(view, span, revision, answer.budget)?;
    let mut undone = undone.into_iter().peekable();
    let (start, end) = span.bounds();
    let mut present = view.scan(&start, &end).peekable();
    loop {
        let next_present = match present.peek() {
            Some(Ok((key, _))) => Some(keys::user_key(key)),
            Some(Err(error)) => return Err(error.clone().into()),
            None => None,
        };
        // A key that changed since is in both; the undone record counts.
        let undone_first = match (undone.peek(), &next_present) {
            (Some((changed, _)), Some(key)) => changed <= key,
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (None, None) => return Ok(()),
        };
        let kv = if undone_first {
            let (key, before) = undone.next().expect("peeked");
            if next_present.as_ref() == Some(&key) {
                present.next();
            }
            match before {
                Some((revision, sub)) => {
                    let kv = event(view, revision, sub)?.event.kv;
                    if !answer.charge_record(kv.value.len()) {
                        return Ok(());
                    }
                    Some(kv)
                }
                None => None,
            }
        } else {
            let (_, raw) = present.next().expect("peeked")?;
            if !answer.charge_record(raw.len()) {
                return Ok(());
            }
            Some(decode::<StoredKey>("current key", raw)?.kv)
        };
        if kv.is_some_and(|kv| !answer.push(kv)) {
            return Ok(());
        }
    }
}

/// For each key that changed after `revision`, the event that wrote its record at that revision, as
/// revision and sub number. `None` if the key did not exist.
fn records_before(
    view: &dyn View,
    span: &KeyRange,
    revision: u64,
    budget: &mut ReadBudget,
) -> Result<BTreeMap<Bytes, Option<(u64, u32)>>, ReadError> {
    let mut before = BTreeMap::new();
    let mut bytes = 0;
    let (start, end) = keys::history_range(revision + 1, 0, u64::MAX);
    for record in view.scan(&start, &end) {
        let (_, raw) = record?;
        if !budget.charge_record(raw.len()) || bytes > UNDONE_BYTES_MAX {
            let wanted = Revision(revision);
            return Err(ReadError::TooFar { wanted });
        }
        let past: StoredEvent = decode("event", raw)?;
        let key = &past.event.kv.key;
        if !span.contains(key) || before.contains_key(key) {
            continue;
        }
        let former = match past.event.prev_revision {
            0 => None,
            prev => Some((prev, past.prev_sub)),
        };
        bytes += key.len();
        // Copy the key, so that the map does not keep the event's value in memory.
        before.insert(Bytes::copy_from_slice(key), former);
    }
    Ok(before)
}

/// The events to read from history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryQuery {
    /// First revision.
    pub from: Revision,
    /// Start of the key range.
    pub key: Bytes,
    /// End of the key range, as in [`Get`].
    pub range_end: Bytes,
    /// Also return the record before each event.
    pub with_previous: bool,
}

impl HistoryQuery {
    /// The events from `from` on, without the records before them.
    pub fn new(from: Revision, key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> Self {
        HistoryQuery {
            from,
            key: key.into(),
            range_end: range_end.into(),
            with_previous: false,
        }
    }
}

/// Events of a key range, in whole revisions, about `events_max` of them. One call may not reach
/// the latest revision, even if it returns no events: continue after `through` until it does. Each
/// call reads at least one revision.
pub fn history(
    view: &dyn View,
    query: &HistoryQuery,
    events_max: usize,
) -> Result<WatchBatch, ReadError> {
    let (meta, _) = record::founded(view)?;
    let from = query.from.0.max(1);
    if from <= meta.compacted {
        return Err(ReadError::Compacted {
            wanted: Revision(from),
            compacted: Revision(meta.compacted),
        });
    }
    // The history from before a full copy is being removed.
    if meta.phase() == crate::site::Phase::Clearing {
        return Err(ReadError::Installing);
    }
    let span = KeyRange::new(&query.key, &query.range_end);
    let (mut events, mut previous) = (Vec::new(), Vec::new());
    let (mut looked_at, mut scanned_bytes, mut bytes, mut last) = (0, 0, 0, from - 1);
    let (start, end) = keys::history_range(from, 0, u64::MAX);
    for record in view.scan(&start, &end) {
        let (key, raw) = record.map_err(ReadError::State)?;
        let (revision, _) = keys::history_position(&key);
        let full = events.len() >= events_max.max(1)
            || looked_at >= HISTORY_SCAN_MAX
            || scanned_bytes >= HISTORY_SCAN_BYTES_MAX
            || bytes >= HISTORY_BYTES_MAX;
        if full && revision != last {
            return Ok(WatchBatch {
                events,
                previous,
                through: Revision(last),
            });
        }
        last = revision;
        looked_at += 1;
        scanned_bytes += raw.len();
        let past: StoredEvent = decode("event", raw)?;
        if span.contains(&past.event.kv.key) {
            bytes += past.event.encoded_len();
            if query.with_previous && bytes < PREVIOUS_BYTES_MAX {
                let before = match past.event.prev_revision {
                    0 => None,
                    prev => Some(self::event(view, prev, past.prev_sub)?.event.kv),
                };
                bytes += before.as_ref().map_or(0, Message::encoded_len);
                previous.push(before);
            }
            events.push(past.event);
        }
    }
    let through = Revision(meta.revision.max(from - 1));
    Ok(WatchBatch {
        events,
        previous,
        through,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Selects from three keys, with a budget for two.
    fn select(limit: u64, count_only: bool) -> Result<(u64, bool), ReadError> {
        let get = Get {
            limit,
            count_only,
            selection: Some(Selection::default()),
            ..Get::default()
        };
        let mut budget = ReadBudget {
            records: 2,
            ..TXN_READ_BUDGET
        };
        let mut answer = GetBuilder::new(&get, &mut budget);
        for _ in 0..3 {
            if answer.charge_record(1) {
                answer.push(KeyValue::default());
            }
        }
        answer.done().map(|done| (done.count, done.more))
    }

    #[test]
    fn a_range_that_uses_up_its_budget_is_incomplete_but_a_count_is_not() {
        assert_eq!(select(0, false), Err(ReadError::RangeTooLarge));
        assert_eq!(select(0, true), Ok((2, true)));
        // After its limit, a selection only counts.
        assert_eq!(select(1, false), Ok((2, true)));
    }

    #[test]
    fn a_truncated_count_can_be_continued() {
        let (mut memory, mut writes) =
            (base::view::Memory::default(), base::view::Writes::default());
        for number in 0..50 {
            let key = keys::current(format!("k/{number:07}").as_bytes());
            writes.set(key, Some(record::encode(&StoredKey::default())));
        }
        memory.write(&writes);
        let count = Get {
            key: "k/".into(),
            range_end: "k0".into(),
            count_only: true,
            ..Get::default()
        };
        let reach = || ReadBudget {
            records_max: 10,
            records: 30,
            bytes: 1 << 20,
        };
        let first = lookup(&memory, &count, &mut reach()).unwrap();
        assert_eq!((first.count, first.more), (30, true));
        assert_eq!(first.kvs[0].key, "k/0000029");
        let rest = Get {
            key: "k/0000029\0".into(),
            ..count
        };
        let rest = lookup(&memory, &rest, &mut reach()).unwrap();
        assert_eq!((rest.count, rest.more, rest.kvs.len()), (20, false, 0));
    }
}
