//! Compaction of history, by a command or by count. Readers lose compacted history immediately; the
//! store removes it in steps.
//!
//! Of the history below the compacted revision, one event is kept for each key that existed at that
//! revision: its last write. Reads at the compacted revision and above need it once the key
//! changes. So the sweep removes an event when it passes the event that *follows* it, and removes a
//! deletion event when it passes that event itself.
//!
//! A watch may begin at the revision that a command has compacted. So the deletion events of that
//! revision stay, and the sweep passes it again after the next compaction.

use super::batch::{Abort, Batch, refuse};
use super::command::Compact;
use super::keys;
use super::record::{StoredEvent, Version, decode, encode};
use base::error::Refusal;
use base::view::{Error, Record, View, record_hash};
use bytes::Bytes;

/// The sweep starts when this many revisions are compacted but not removed, because seeking the
/// start costs more than removing some events.
const SWEEP_REVISIONS: u64 = 128;
/// Fewer revisions than [`SWEEP_REVISIONS`] are swept by entries whose index is a multiple of this,
/// and by the command [`Compact`].
const SWEEP_ENTRIES: u64 = 1024;
/// Number of events and bytes after which the sweep of the command [`Compact`] ends. The leader
/// repeats that command until nothing is left.
const REQUESTED_SWEEP_MAX: (usize, usize) = (10_240, 64 << 20);
/// The same for other entries, whose clients wait.
const SWEEP_MAX: (usize, usize) = (256, 1 << 20);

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
        self.release_kept_revision();
        self.meta.kept_revision = compact.revision;
        Ok(())
    }

    /// Lets the sweep return to the revision that was kept, once a later one is compacted.
    fn release_kept_revision(&mut self) {
        let meta = &mut self.meta;
        if (1..meta.compacted).contains(&meta.kept_revision) {
            let kept = std::mem::take(&mut meta.kept_revision);
            if meta.sweep_revision >= kept {
                (meta.sweep_revision, meta.sweep_sub) = (kept, 0);
            }
        }
    }

    /// Runs after each entry: compacts all but `keep` revisions, and removes compacted history if
    /// enough is waiting or it `is_requested`.
    pub fn sweep(&mut self, index: u64, keep: u64, is_requested: bool) -> Result<(), Error> {
        if self.meta.phase() == crate::site::Phase::Clearing {
            return Ok(()); // The whole history is being removed.
        }
        let oldest = self.meta.revision.saturating_sub(keep.max(1));
        self.meta.compacted = self.meta.compacted.max(oldest);
        self.release_kept_revision();
        let waiting = (self.meta.compacted + 1).saturating_sub(self.meta.sweep_revision);
        let is_due = waiting >= SWEEP_REVISIONS || index.is_multiple_of(SWEEP_ENTRIES);
        if waiting == 0 || !(is_due || is_requested) {
            return Ok(());
        }
        let (events_max, bytes_max) = if is_requested {
            REQUESTED_SWEEP_MAX
        } else {
            SWEEP_MAX
        };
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
            if events.len() == events_max || bytes > bytes_max {
                next = (at.0, at.1 + 1);
                break;
            }
        }
        self.over.count_read(bytes);
        (self.meta.sweep_revision, self.meta.sweep_sub) = next;
        for event in events {
            let (revision, sub) = event.at;
            if let Some((key, former)) = event.former {
                let place = keys::former(&key, revision, sub);
                // Only the first revision can have been passed before, except in a namespace.
                let is_stored = revision > from.0 && self.account_of(&key).is_none();
                if is_stored || self.over.get(&place)?.is_some() {
                    self.remove_former(&key, event.at, &former)?;
                }
            }
            if let Some(share) = event
                .deletion
                .filter(|_| revision != self.meta.kept_revision)
            {
                self.over.remove_unread(keys::history(revision, sub), share);
            }
        }
        Ok(())
    }

    /// Removes the version of `key` that the event at `ended_by` has replaced, with its value.
    pub(super) fn remove_former(
        &mut self,
        key: &[u8],
        ended_by: (u64, u32),
        former: &Version,
    ) -> Result<(), Error> {
        let place = keys::former(key, ended_by.0, ended_by.1);
        self.over.replace(place, Some(&encode(former)), None);
        let value = keys::history(former.mod_revision, former.sub);
        self.over.remove_unread(value, former.event_hash);

        let bytes = former.stored_bytes(key);
        self.meta.history_bytes = self.meta.history_bytes.saturating_sub(bytes);
        let Some(prefix) = self.account_of(key) else {
            return Ok(());
        };
        self.update_namespace(prefix, |namespace| {
            namespace.bytes = namespace.bytes.saturating_sub(bytes);
            namespace.history_bytes = namespace.history_bytes.saturating_sub(bytes);
        })
    }
}

/// The parts of an event that the sweep needs. Values are left out, because there may be thousands
/// of events.
struct SweptEvent {
    /// Revision and sub number.
    at: (u64, u32),
    /// Its key, and the version that it has ended.
    former: Option<(Bytes, Version)>,
    /// Hash share of this event if it deleted the key.
    deletion: Option<u64>,
}

impl SweptEvent {
    fn of((key, raw): &Record) -> Result<Self, Error> {
        let past: StoredEvent = decode("event", raw.clone())?;
        let user_key = || Bytes::copy_from_slice(&past.event.kv.key);
        Ok(SweptEvent {
            at: keys::history_position(key),
            former: past.former.map(|former| (user_key(), former)),
            deletion: past.event.deleted.then(|| record_hash(key, raw)),
        })
    }
}
