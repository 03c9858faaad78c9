//! Pages of events, for watchers.

use super::{ReadError, bytes_of};
use crate::command::{KeyEvent, KeyValue};
use crate::index::KeyRange;
use crate::keys;
use crate::record::{self, StoredEvent, decode};
use base::types::Revision;
use base::view::View;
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
    let (meta, _) = record::founded(view)?;
    let from = query.from.0.max(1);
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
