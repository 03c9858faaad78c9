//! Pages of events, for watchers.

use super::{ReadError, bytes_of, check_span};
use crate::command::{KeyEvent, KeyValue};
use crate::index::KeyRange;
use crate::keys;
use crate::namespace::compacted_in;
use crate::record::{self, Meta, StoredEvent, decode};
use base::types::Revision;
use base::view::{Error, Scan, View};
use bytes::Bytes;
use prost::Message;

/// A history page ends after the revision that makes it exceed this size, bytes.
const HISTORY_BYTES_MAX: usize = 4 << 20;
/// A history page has no further old records when it has this size, bytes. One small command can
/// replace gigabytes.
pub const PREVIOUS_BYTES_MAX: usize = 32 << 20;
/// Maximum number of events that one history page reads, whether they match or not.
const HISTORY_SCAN_MAX: usize = 10_000;
/// As [`HISTORY_SCAN_MAX`], in bytes.
const HISTORY_SCAN_BYTES_MAX: usize = 16 << 20;
/// A read that is at least this many revisions behind looks for its events in the index.
const INDEXED_LAG_MIN: u64 = 8;
/// It gives up after one record of the index for each of these revisions, or after this many.
const INDEXED_RECORDS_MAX: u64 = 2_000;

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

/// The events to read from history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryQuery {
    /// First revision.
    pub from: Revision,
    /// Start of the key range.
    pub key: Bytes,
    /// End of the key range, as in [`crate::command::Get`].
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
    let (mut meta, _) = record::founded(view)?;
    let from = query.from.0.max(1);
    if check_span(&query.key, &query.range_end).is_ok() {
        let compacted = compacted_in(view, &meta, (&query.key, &query.range_end), from)?;
        // For this range, the store looks as if a command had compacted it that far.
        if compacted > meta.compacted {
            meta.compacted = compacted;
            meta.kept_revision = compacted;
        }
    }
    if from < record::history_from(meta.compacted, meta.kept_revision) {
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
    for record in candidates(view, query, from, &meta)? {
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
                // As in etcd, the compacted revision has its events, but not what they replaced.
                let former = past.former.filter(|_| revision > meta.compacted);
                let before = former.map(|former| former.load(view)).transpose()?;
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

/// Stored events from `from` on, with all those of the query. After the loss of a manager, its
/// watches resume on others, and most have few keys: they must not all read the whole history.
fn candidates<'v>(
    view: &'v dyn View,
    query: &HistoryQuery,
    from: u64,
    meta: &Meta,
) -> Result<Scan<'v>, Error> {
    let (key, range_end, lag) = (
        &query.key,
        &query.range_end,
        meta.revision.saturating_sub(from),
    );
    if lag >= INDEXED_LAG_MIN
        && from > meta.compacted
        && check_span(key, range_end).is_ok()
        && let Some(events) =
            KeyRange::new(key, range_end).events(view, from, lag.min(INDEXED_RECORDS_MAX))?
    {
        return Ok(Box::new(events.into_iter().map(|(revision, sub)| {
            let key = keys::history(revision, sub);
            let missing = || Error::corrupt(format!("event {revision}.{sub} is missing"));
            let raw = view.get(&key)?.ok_or_else(missing)?;
            Ok((key, raw))
        })));
    }
    let (start, end) = keys::history_range(from, 0, u64::MAX);
    Ok(view.scan(&start, &end))
}
