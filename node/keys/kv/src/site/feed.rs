//! Reads what a standby needs from the primary.
//!
//! A full copy needs no old revision: each page of keys comes with the events since the page
//! before. So it may take longer than the primary keeps its history.

use super::messages::{CopiedKey, Cursor, Feed, KeyBatch, LeaseTtl};
use crate::record::{self, Lease, Meta, StoredEvent, Version, decode};
use crate::{ReadError, keys};
use base::types::{LeaseId, Revision};
use base::view::{Error, View};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::Xxh3;

/// Maximum number of events and keys in a batch, and of leases in a page.
const RECORDS_MAX: usize = 5_000;
/// A backlog is counted up to this size. The rest is estimated.
const COUNTED_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedQuery {
    /// Only revision, phase and cursor.
    Position,
    /// The batch ends with the record that reaches `bytes_max`.
    Keys { from: Cursor, bytes_max: usize },
    /// The leases from this id on.
    Leases { from: u64 },
    /// The size of the changes after this revision, or without one, of all keys.
    Backlog { after: Option<u64> },
}

pub fn feed(view: &dyn View, query: &FeedQuery) -> Result<Feed, ReadError> {
    let (meta, _) = record::founded(view)?;
    let mut feed = Feed {
        revision: meta.revision,
        phase: meta.phase().into(),
        cursor: meta.cursor(),
        compacted: meta.compacted_anywhere(),
        history_id: meta.history_id(),
        seed_until_ms: meta.site.as_ref().map_or(0, |site| site.seed_until_ms),
        ..Feed::default()
    };
    match query {
        FeedQuery::Position => {}
        FeedQuery::Keys { from, bytes_max } => feed.batch = batch(view, &meta, from, *bytes_max)?,
        FeedQuery::Leases { from } => read_leases(view, *from, &mut feed)?,
        FeedQuery::Backlog { after } => feed.backlog_bytes = Some(backlog(view, &meta, *after)?),
    }
    Ok(feed)
}

fn backlog(view: &dyn View, meta: &Meta, after: Option<u64>) -> Result<u64, Error> {
    let after = after.map(|after| after.max(meta.compacted_anywhere()).min(meta.revision));
    let ((start, end), total) = match after {
        Some(after) => (
            keys::history_range(after + 1, 0, u64::MAX),
            meta.revision - after,
        ),
        None => (keys::current_range(&[], None), meta.keys),
    };
    let mut bytes = 0;
    for (count, record) in (1..).zip(view.scan(&start, &end)) {
        let (key, raw) = record?;
        bytes += match after {
            Some(_) => raw.len(),
            None => decode::<Version>("version", raw)?.bytes(&key),
        } as u64;
        if bytes >= COUNTED_BYTES_MAX {
            let counted = after.map_or(count, |after| keys::history_position(&key).0 - after);
            return Ok(bytes.saturating_mul(total) / counted);
        }
    }
    Ok(bytes)
}

/// What still fits into a batch.
struct Capacity {
    records: usize,
    bytes: usize,
}

impl Capacity {
    /// Counts a record; false if the batch was full before.
    fn take(&mut self, bytes: usize) -> bool {
        let fits = self.records > 0 && self.bytes > 0;
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        fits
    }
}

fn batch(
    view: &dyn View,
    meta: &Meta,
    from: &Cursor,
    bytes_max: usize,
) -> Result<KeyBatch, ReadError> {
    if meta.phase().is_installing() {
        return Err(ReadError::Installing);
    }
    if from.copied_key.len() > crate::KEY_BYTES_MAX {
        let why = "the key is too long".to_owned();
        return Err(ReadError::Invalid { why });
    }
    let mut batch = KeyBatch {
        from: from.clone(),
        revision: meta.revision,
        ..KeyBatch::default()
    };
    let mut capacity = Capacity {
        records: RECORDS_MAX,
        bytes: bytes_max.max(1),
    };
    let starts_copy = from.is_copying && from.copied_key.is_empty();
    if !starts_copy {
        read_events(view, meta, &mut batch, &mut capacity)?;
    }
    if from.is_copying && batch.revision == meta.revision {
        read_keys(view, &mut batch, &mut capacity)?;
    }
    add_leases(view, &mut batch)?;
    Ok(batch)
}

/// Adds the leases of its events and keys to a batch.
pub(super) fn add_leases(view: &dyn View, batch: &mut KeyBatch) -> Result<(), Error> {
    let events = batch.events.iter().map(|event| event.kv.lease);
    let leases: BTreeSet<u64> = events
        .chain(batch.keys.iter().map(|key| key.kv.lease))
        .collect();
    for id in leases.into_iter().filter(|id| *id != 0) {
        batch
            .leases
            .push(lease_ttl(id, crate::lease(view, LeaseId(id))?));
    }
    Ok(())
}

fn read_events(
    view: &dyn View,
    meta: &Meta,
    batch: &mut KeyBatch,
    capacity: &mut Capacity,
) -> Result<(), ReadError> {
    let wanted = Revision(batch.from.revision);
    if wanted.0 > meta.revision {
        let revision = Revision(meta.revision);
        return Err(ReadError::FutureRevision { wanted, revision });
    }
    if wanted.0 < meta.compacted_anywhere() {
        let compacted = Revision(meta.compacted_anywhere());
        return Err(ReadError::Compacted { wanted, compacted });
    }
    let (start, end) = keys::history_range(wanted.0 + 1, batch.from.held_events, u64::MAX);
    for record in view.scan(&start, &end) {
        let (key, raw) = record?;
        if !capacity.take(raw.len()) {
            batch.revision = keys::history_position(&key).0 - 1;
            break;
        }
        batch
            .events
            .push(decode::<StoredEvent>("event", raw)?.event);
    }
    Ok(())
}

fn read_keys(view: &dyn View, batch: &mut KeyBatch, capacity: &mut Capacity) -> Result<(), Error> {
    let next = [&batch.from.copied_key[..], &[0]].concat();
    let (start, end) = keys::current_range(&next, None);
    for record in view.scan(&start, &end) {
        let (key, raw) = record?;
        let version: Version = decode("version", raw)?;
        if !capacity.take(version.bytes(&key)) {
            return Ok(());
        }
        let (kv, sub) = (version.load(view)?, version.sub);
        batch.keys.push(CopiedKey { kv, sub });
    }
    batch.ends_copy = true;
    Ok(())
}

fn read_leases(view: &dyn View, from: u64, feed: &mut Feed) -> Result<(), Error> {
    let mut digest = Xxh3::new();
    for record in view.scan(&keys::lease(from), &keys::lease_range().1) {
        let (key, raw) = record?;
        if feed.leases.len() == RECORDS_MAX {
            feed.has_more_leases = true;
            digest.update(&[1]);
            break;
        }
        let lease = lease_ttl(keys::id(&key), Some(decode("lease", raw)?));
        digest.update(&lease.id.to_le_bytes());
        digest.update(&lease.ttl_ms.to_le_bytes());
        feed.leases.push(lease);
    }
    feed.leases_digest = digest.digest();
    Ok(())
}

pub(super) fn lease_ttl(id: u64, lease: Option<Lease>) -> LeaseTtl {
    let alive = lease.filter(|lease| !lease.ending);
    LeaseTtl {
        id,
        ttl_ms: alive.map_or(0, |lease| lease.ttl_ms),
    }
}
