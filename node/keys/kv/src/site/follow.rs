//! Applies the primary's keys and leases on a standby.
//!
//! Invariant: unless a copy is being installed, the keys of a standby are those of the primary at
//! the standby's revision, and the lease of each key exists. So a revision that needs several
//! entries is held back until it is complete, and a full copy is staged beside the keys.

use super::messages::{CopiedKey, Cursor, KeyBatch, LeaseChanges, LeaseTtl, Phase, SiteMeta};
use crate::batch::{Abort, Batch, CommandContext, refuse};
use crate::change::invalid;
use crate::command::KeyEvent;
use crate::record::{Lease, Meta, decode, encode};
use crate::{CHANGES_MAX, KEY_BYTES_MAX, keys};
use base::error::Refusal;
use base::view::{Bounds, Error, Record, View};
use bytes::Bytes;

/// Maximum number of events and keys that a standby takes in one entry.
const BATCH_RECORDS_MAX: usize = 10_000;
/// Maximum number of records that one entry removes or moves for a full copy.
const WORK_RECORDS_MAX: usize = 2_000;
/// The work of an entry ends with the record that reaches this size, bytes.
const WORK_BYTES_MAX: usize = 2 << 20;

impl Meta {
    /// The id of a lease that the entry `index` creates.
    pub(crate) fn new_id(&self, index: u64) -> u64 {
        index + self.site.as_ref().map_or(0, |site| site.id_offset)
    }

    pub fn phase(&self) -> Phase {
        self.site.as_ref().map_or(Phase::Idle, |site| site.phase())
    }

    /// See [`super::Feed::history_id`].
    pub(super) fn history_id(&self) -> u64 {
        self.site.as_ref().map_or(0, |site| site.sessions_from)
    }

    pub(super) fn cursor(&self) -> Cursor {
        let site = self.site.clone().unwrap_or_default();
        let is_copying = site.phase() == Phase::Copying;
        Cursor {
            revision: if is_copying {
                site.copy_revision
            } else {
                self.revision
            },
            held_events: site.held_events,
            is_copying,
            copied_key: site.copied_key,
        }
    }
}

impl Batch<'_, '_> {
    /// Applies the next changes of the primary.
    pub fn follow_primary(
        &mut self,
        context: &CommandContext,
        batch: &KeyBatch,
    ) -> Result<(), Abort> {
        self.follow_keys(context, batch)?;
        self.site_meta().seed_until_ms = 0;
        Ok(())
    }

    pub fn check_installed(&self) -> Result<(), Abort> {
        let message = "this site is installing a full copy: try again in a moment";
        if self.meta.phase().is_installing() {
            return Err(refuse(Refusal::Conflict, message));
        }
        Ok(())
    }

    pub(super) fn site_meta(&mut self) -> &mut SiteMeta {
        self.meta.site.get_or_insert_default()
    }

    pub(super) fn follow_keys(
        &mut self,
        context: &CommandContext,
        batch: &KeyBatch,
    ) -> Result<(), Abort> {
        let phase = self.meta.phase();
        if batch.from != self.meta.cursor() || phase == Phase::Discarding {
            return Err(refuse(
                Refusal::Conflict,
                "the changes do not start at the standby's position",
            ));
        }
        if !is_well_formed(batch) {
            return Err(invalid("the changes of the primary are malformed"));
        }
        for lease in &batch.leases {
            self.put_lease(*lease)?;
        }
        let is_complete = |event: &KeyEvent| event.kv.mod_revision <= batch.revision;
        let (complete, partial) = batch
            .events
            .split_at(batch.events.partition_point(is_complete));
        if batch.revision > batch.from.revision {
            let mut events = self.take_held_events()?;
            events.extend_from_slice(complete);
            for revision in events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision) {
                for (sub, event) in (0..).zip(revision) {
                    self.follow_event(context.index, event, sub)?;
                }
            }
        }
        for event in partial {
            let key = keys::held_event(self.site_meta().held_events);
            self.set_record(key, Some(encode(event)))?;
            self.site_meta().held_events += 1;
        }
        for key in &batch.keys {
            self.set_record(keys::staged(&key.kv.key), Some(encode(key)))?;
            self.site_meta().copied_key = key.kv.key.clone();
        }
        if batch.ends_copy {
            self.set_phase(Phase::Clearing);
            (self.meta.kept_revision, self.meta.history_bytes) = (0, 0);
        }
        match self.meta.phase() {
            Phase::Copying => self.site_meta().copy_revision = batch.revision,
            Phase::Idle => self.meta.revision = batch.revision,
            _ => (self.meta.revision, self.meta.compacted) = (batch.revision, batch.revision),
        }
        Ok(())
    }

    fn follow_event(&mut self, index: u64, event: &KeyEvent, sub: u32) -> Result<(), Error> {
        let (key, phase) = (&event.kv.key, self.meta.phase());
        match phase {
            // A later page has this key.
            Phase::Copying if *key > self.site_meta().copied_key => Ok(()),
            Phase::Copying | Phase::Clearing => {
                let kv = event.kv.clone();
                let staged = (!event.deleted).then(|| encode(&CopiedKey { kv, sub }));
                self.set_record(keys::staged(key), staged)
            }
            Phase::Moving => {
                self.set_record(keys::staged(key), None)?;
                self.repeat_change(index, event, sub)
            }
            Phase::Idle | Phase::Discarding => self.repeat_change(index, event, sub),
        }
    }

    /// Changes a key as the primary did, at the same place in the history.
    fn repeat_change(&mut self, index: u64, event: &KeyEvent, sub: u32) -> Result<(), Error> {
        let before = self.current_record(&event.kv.key)?;
        let after = (!event.deleted).then(|| event.kv.clone());
        let id = event.kv.lease;
        // The lease may have ended and been removed while the key was held back or staged.
        if id != 0 && self.over.get(&keys::lease(id))?.is_none() {
            self.put_lease(LeaseTtl { id, ttl_ms: 0 })?;
        }
        if before.is_some() || after.is_some() {
            let mut context = self.step(index, event.time_ms);
            (context.revision, context.events) = (event.kv.mod_revision, sub);
            self.change(&mut context, before, after)?;
        }
        Ok(())
    }

    fn take_held_events(&mut self) -> Result<Vec<KeyEvent>, Error> {
        let mut events = Vec::new();
        for number in 0..std::mem::take(&mut self.site_meta().held_events) {
            let key = keys::held_event(number);
            let raw = self.over.get(&key)?;
            let raw = raw.ok_or_else(|| Error::corrupt("an event of the primary is missing"))?;
            self.over.replace(key, Some(&raw), None);
            events.push(decode("held event", raw)?);
        }
        Ok(events)
    }

    pub fn follow_leases(&mut self, changes: &LeaseChanges) -> Result<(), Error> {
        for lease in &changes.put {
            self.put_lease(*lease)?;
        }
        for &id in &changes.remove {
            let (start, end) = keys::lease_key_range(id);
            let link = self.over.scan(&start, &end).next().transpose()?;
            match link {
                Some(_) => self.put_lease(LeaseTtl { id, ttl_ms: 0 })?,
                None => self.set_record(keys::lease(id), None)?,
            }
        }
        Ok(())
    }

    pub(super) fn put_lease(&mut self, LeaseTtl { id, ttl_ms }: LeaseTtl) -> Result<(), Error> {
        let lease = Lease {
            ttl_ms,
            ending: ttl_ms == 0,
            ..Lease::default()
        };
        self.set_record(keys::lease(id), Some(encode(&lease)))
    }

    /// Drops what has arrived from the primary but is not applied.
    pub fn discard_staged(&mut self, needs_copy: bool) -> Result<(), Error> {
        self.take_held_events()?;
        self.set_phase(Phase::Discarding);
        self.site_meta().needs_copy = needs_copy;
        Ok(())
    }

    /// Runs after each entry: does a bounded part of the local work of a full copy.
    pub fn continue_copy(&mut self, index: u64) -> Result<(), Error> {
        match self.meta.phase() {
            Phase::Idle | Phase::Copying => {}
            Phase::Discarding => {
                if self.take_records(&[keys::staged_range()])?.is_empty() {
                    let needs_copy = std::mem::take(&mut self.site_meta().needs_copy);
                    self.set_phase(if needs_copy {
                        Phase::Copying
                    } else {
                        Phase::Idle
                    });
                }
            }
            Phase::Clearing => {
                if self.take_records(&keys::data_ranges())?.is_empty() {
                    let meta = &mut self.meta;
                    (meta.keys, meta.sweep_revision, meta.sweep_sub) = (0, meta.revision + 1, 0);
                    meta.namespace_count = 0;
                    meta.namespaces_history_bytes = 0;
                    meta.namespaces_compacted = 0;
                    self.set_phase(Phase::Moving);
                }
            }
            Phase::Moving => {
                let staged = self.take_records(&[keys::staged_range()])?;
                if staged.is_empty() {
                    self.set_phase(Phase::Idle);
                    if let Some(import) = &mut self.site_meta().import {
                        import.is_complete = true;
                    }
                }
                for (_, raw) in staged {
                    let CopiedKey { kv, sub } = decode("staged key", raw)?;
                    let event = KeyEvent {
                        kv,
                        ..KeyEvent::default()
                    };
                    self.repeat_change(index, &event, sub)?;
                }
            }
        }
        Ok(())
    }

    /// Removes the next records of these ascending ranges, and returns them.
    fn take_records(&mut self, ranges: &[Bounds]) -> Result<Vec<Record>, Error> {
        let from = self.site_meta().work_from.clone();
        let (mut taken, mut bytes) = (Vec::new(), 0);
        let records = ranges
            .iter()
            .flat_map(|(start, end)| self.over.scan(start.max(&from), end));
        for record in records.take(WORK_RECORDS_MAX) {
            let record = record?;
            bytes += record.0.len() + record.1.len();
            taken.push(record);
            if bytes >= WORK_BYTES_MAX {
                break;
            }
        }
        for (key, raw) in &taken {
            self.over.replace(key.clone(), Some(raw), None);
            self.site_meta().work_from = key.clone();
        }
        Ok(taken)
    }

    fn set_phase(&mut self, phase: Phase) {
        let site = self.site_meta();
        site.set_phase(phase);
        if phase != Phase::Copying {
            (site.seed_revision, site.seed_until_ms) = (0, 0);
        }
        (site.work_from, site.copied_key, site.copy_revision) = (Bytes::new(), Bytes::new(), 0);
    }

    pub(super) fn set_record(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), Error> {
        let old = self.over.get(&key)?;
        if old != value {
            self.over.replace(key, old.as_deref(), value);
        }
        Ok(())
    }
}

/// Whether a batch can be applied. It comes from another cluster.
fn is_well_formed(batch: &KeyBatch) -> bool {
    let KeyBatch {
        from,
        events,
        keys,
        revision,
        ..
    } = batch;
    let fits = |key: &Bytes| (1..=KEY_BYTES_MAX).contains(&key.len());
    let is_new = |at: u64| at > from.revision && at <= revision + 1;
    (from.revision..1 << 62).contains(revision)
        && from.held_events as usize <= CHANGES_MAX
        && events.len() + keys.len() <= BATCH_RECORDS_MAX
        && events.is_sorted_by_key(|event| event.kv.mod_revision)
        && events
            .iter()
            .all(|event| fits(&event.kv.key) && is_new(event.kv.mod_revision))
        && keys
            .iter()
            .all(|key| fits(&key.kv.key) && key.kv.mod_revision <= *revision && key.sub < u32::MAX)
        && (from.is_copying || keys.is_empty() && !batch.ends_copy)
}

#[test]
fn a_standby_holds_back_no_more_than_one_entry_can_change() {
    let accepted = [CHANGES_MAX, CHANGES_MAX + 1].map(|held| {
        let mut batch = KeyBatch::default();
        batch.from.held_events = held as u32;
        is_well_formed(&batch)
    });
    assert_eq!(accepted, [true, false]);
}
