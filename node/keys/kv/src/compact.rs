//! Compaction of history, by a command or by age. Readers lose compacted history immediately; the
//! store removes it in steps.
//!
//! Of the history below the compacted revision, one event is kept for each key that existed at that
//! revision: its last write. Reads at the compacted revision and above need it once the key
//! changes. So the sweep removes an event when it passes the event that *follows* it, and removes a
//! deletion event when it passes that event itself.

use super::batch::{Abort, Batch, refuse};
use super::command::Compact;
use super::record::{StoredEvent, decode};
use super::{CHANGES_MAX, keys};
use base::error::Refusal;
use base::view::{Error, Record, View, record_hash};

/// The sweep starts when this many revisions are compacted but not removed, because seeking the
/// start costs more than removing some events.
const SWEEP_REVISIONS: u64 = 128;
/// Fewer revisions than [`SWEEP_REVISIONS`] are swept by entries whose index is a multiple of this,
/// and by the command [`Compact`].
const SWEEP_ENTRIES: u64 = 1024;
/// Maximum number of events that one sweep reads. An entry creates fewer, and every entry sweeps
/// while at least [`SWEEP_REVISIONS`] are waiting, so the sweep never falls behind.
const SWEEP_EVENTS_MAX: usize = 10_240;
const _: () = assert!(SWEEP_EVENTS_MAX > CHANGES_MAX);
/// A sweep ends after the event that makes it exceed this size, bytes. An entry of the log is
/// smaller, so the sweep does not fall behind in bytes either.
const SWEEP_BYTES_MAX: usize = 64 << 20;

impl Batch<'_, '_> {
    /// Compacts history up to a revision. Even if it is already compacted, the caller requests a
    /// sweep.
    pub fn compact(&mut self, compact: &Compact) -> Result<(), Abort> {
        if compact.revision > self.meta.revision {
            return Err(refuse(
                Refusal::FutureRevision,
                "the revision does not exist yet",
            ));
        }
        if compact.revision <= self.meta.compacted {
            return Err(refuse(
                Refusal::Compacted,
                "the revision is already compacted",
            ));
        }
        self.meta.compacted = compact.revision;
        Ok(())
    }

    /// Runs after each entry: compacts all but `keep` revisions, and removes compacted history if
    /// enough is waiting or it `is_requested`.
    pub fn sweep(&mut self, index: u64, keep: u64, is_requested: bool) -> Result<(), Error> {
        if self.meta.phase() == crate::site::Phase::Clearing {
            return Ok(()); // The whole history is being removed.
        }
        let oldest = self.meta.revision.saturating_sub(keep.max(1));
        self.meta.compacted = self.meta.compacted.max(oldest);
        let waiting = (self.meta.compacted + 1).saturating_sub(self.meta.sweep_revision);
        let is_due = waiting >= SWEEP_REVISIONS || index.is_multiple_of(SWEEP_ENTRIES);
        if waiting == 0 || !(is_due || is_requested) {
            return Ok(());
        }
        let from = (self.meta.sweep_revision, self.meta.sweep_sub);
        let (start, end) = keys::history_range(from.0, from.1, self.meta.compacted);
        let mut events: Vec<SweptEvent> = Vec::new();
        let mut bytes = 0;
        let mut next = (self.meta.compacted + 1, 0);
        for record in self.over.scan(&start, &end) {
            let record = record?;
            bytes += record.1.len();
            let event = SweptEvent::of(&record)?;
            let at = event.at;
            events.push(event);
            if events.len() == SWEEP_EVENTS_MAX || bytes > SWEEP_BYTES_MAX {
                next = (at.0, at.1 + 1);
                break;
            }
        }
        self.over.count_read(bytes);
        (self.meta.sweep_revision, self.meta.sweep_sub) = next;
        for event in events {
            if let Some(((revision, sub), share)) = event.before {
                self.over.remove_unread(keys::history(revision, sub), share);
            }
            if let Some(share) = event.deletion {
                let (revision, sub) = event.at;
                self.over.remove_unread(keys::history(revision, sub), share);
            }
        }
        Ok(())
    }
}

/// The parts of an event that the sweep needs. Values are left out, because there may be thousands
/// of events.
struct SweptEvent {
    /// Revision and sub number.
    at: (u64, u32),
    /// Position and hash share of the previous event of the same key.
    before: Option<((u64, u32), u64)>,
    /// Hash share of this event if it deleted the key.
    deletion: Option<u64>,
}

impl SweptEvent {
    fn of((key, raw): &Record) -> Result<Self, Error> {
        let past: StoredEvent = decode("event", raw.clone())?;
        let before = (past.event.prev_revision, past.prev_sub);
        Ok(SweptEvent {
            at: keys::history_position(key),
            before: (before.0 != 0).then_some((before, past.prev_hash)),
            deletion: past.event.deleted.then(|| record_hash(key, raw)),
        })
    }
}
