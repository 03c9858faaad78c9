//! Key-value commands: put and delete. All changes of a key go through [`Batch::change`].

use super::batch::{Abort, Batch, CommandContext, refuse};
use super::command::{Delete, DeleteDone, Expect, KeyEvent, KeyValue, Put, PutDone, Refused};
use super::index::KeyRange;
use super::read;
use super::record::{StoredEvent, Version, decode, encode, fetch};
use super::scans::SharedScans;
use super::{VALUE_BYTES_MAX, keys};
use base::error::Refusal;
use base::view::{Error, View};
use bytes::Bytes;

/// An existing key with its current version.
pub(super) struct CurrentRecord {
    key: Bytes,
    version: Version,
}

impl CurrentRecord {
    fn bytes(&self) -> usize {
        self.version.bytes(&self.key)
    }
}

impl<'a> Batch<'_, 'a> {
    pub fn put_command(
        &mut self,
        context: &mut CommandContext,
        put: &Put,
    ) -> Result<PutDone, Abort> {
        check_put(put)?;
        self.check_expect(&put.key, put.expect)?;
        self.check_put_state(context, put)?;
        self.put(context, put)
    }

    pub fn delete_command(
        &mut self,
        context: &mut CommandContext,
        del: &Delete,
    ) -> Result<DeleteDone, Abort> {
        check_delete(del)?;
        self.check_expect(&del.key, del.expect)?;
        let scans = SharedScans::default();
        self.delete(context, &scans, del)
    }

    pub(super) fn current_record(&self, key: &[u8]) -> Result<Option<CurrentRecord>, Error> {
        let record_key = keys::current(key);
        let version = fetch(&*self.over, "version", &record_key)?;
        let key = keys::user_key(&record_key);
        Ok(version.map(|version| CurrentRecord { key, version }))
    }

    /// Rejects the command if the condition does not hold.
    fn check_expect(&self, key: &[u8], expect: Option<Expect>) -> Result<(), Abort> {
        let Some(expect) = expect else { return Ok(()) };
        let kv = self
            .current_record(key)?
            .map(|held| held.version.without_value(held.key));
        let (version, mod_revision) = kv
            .as_ref()
            .map_or((0, 0), |kv| (kv.version, kv.mod_revision));
        let holds = !(expect.absent && kv.is_some())
            && expect.version.is_none_or(|wanted| wanted == version)
            && expect
                .mod_revision
                .is_none_or(|wanted| wanted == mod_revision);
        if holds {
            return Ok(());
        }
        Err(Abort::Refused(Box::new(Refused {
            reason: Refusal::Precondition.into(),
            message: "the key does not match the condition".to_owned(),
            current: kv,
        })))
    }

    /// Checks the parts of a put that depend on the state, besides its condition.
    pub(super) fn check_put_state(
        &self,
        context: &mut CommandContext,
        put: &Put,
    ) -> Result<(), Abort> {
        if put.keep_value || put.keep_lease {
            let Some(held) = self.current_record(&put.key)? else {
                let message = "there is no such key whose value or lease could be kept";
                return Err(refuse(Refusal::NotFound, message));
            };
            if put.keep_value {
                context.used.charge_read(held.bytes())?;
            }
        }
        self.check_lease(put.lease)
    }

    /// Writes a key. All checks are done.
    pub(super) fn put(
        &mut self,
        context: &mut CommandContext,
        put: &Put,
    ) -> Result<PutDone, Abort> {
        let held = self.current_record(&put.key)?;
        context.used.change(&put.key)?;
        if let Some(held) = held.as_ref().filter(|_| put.prev) {
            context.used.add_result(held.bytes())?;
        }
        let before = held.as_ref().map(|held| held.version);
        let needed = before.filter(|_| put.keep_value || put.prev);
        let loaded = needed.map(|before| before.load(&*self.over)).transpose()?;
        let kv = KeyValue {
            key: put.key.clone(),
            value: match loaded.as_ref().filter(|_| put.keep_value) {
                Some(kv) => kv.value.clone(),
                None => put.value.clone(),
            },
            version: before.map_or(0, |kv| kv.version) + 1,
            create_revision: before.map_or(context.revision, |kv| kv.create_revision),
            mod_revision: context.revision,
            lease: match before.filter(|_| put.keep_lease) {
                Some(kv) => kv.lease,
                None => put.lease,
            },
        };
        let done = PutDone {
            version: kv.version,
            create_revision: kv.create_revision,
            prev: loaded.filter(|_| put.prev),
        };
        self.change(context, held, Some(kv))?;
        Ok(done)
    }

    /// Deletes a key or range. All checks are done.
    pub(super) fn delete(
        &mut self,
        context: &mut CommandContext,
        scans: &SharedScans<'a>,
        delete: &Delete,
    ) -> Result<DeleteDone, Abort> {
        let (keys, more) = self.keys_to_remove(context, scans, delete)?;
        let mut done = DeleteDone {
            more,
            ..DeleteDone::default()
        };
        for held in keys {
            done.deleted += 1;
            if delete.prev {
                done.prev.push(held.version.load(&*self.over)?);
            }
            self.change(context, Some(held), None)?;
        }
        Ok(done)
    }

    /// The keys to delete, and whether keys of the range remain. A delete without a limit is
    /// rejected if it is too large for one entry.
    fn keys_to_remove(
        &self,
        context: &mut CommandContext,
        scans: &SharedScans<'a>,
        del: &Delete,
    ) -> Result<(Vec<CurrentRecord>, bool), Abort> {
        let mut count = |held: &CurrentRecord| {
            context.used.change(&held.key)?;
            if del.prev {
                context.used.add_result(held.bytes())?;
            }
            Ok::<_, Abort>(())
        };
        let span = KeyRange::new(&del.key, &del.range_end);
        if let Some(key) = span.single() {
            let held = self.current_record(key)?;
            held.iter().try_for_each(count)?;
            return Ok((Vec::from_iter(held), false));
        }
        let (start, end) = span.bounds();
        let mut keys = Vec::new();
        let view = scans.view(&*self.over);
        for record in view.scan(&start, &end) {
            let (key, raw) = record?;
            if del.limit > 0 && keys.len() as u64 >= del.limit {
                return Ok((keys, true));
            }
            self.over.count_read(key.len());
            let held = CurrentRecord {
                key: keys::user_key(&key),
                version: decode("version", raw)?,
            };
            match count(&held) {
                Ok(()) => keys.push(held),
                Err(_) if del.limit > 0 && !keys.is_empty() => return Ok((keys, true)),
                Err(stop) => return Err(stop),
            }
        }
        Ok((keys, false))
    }

    /// Changes a key: its index, event, and lease links. All changes go through here. At least
    /// one of `before` and `after` must be given.
    pub(super) fn change(
        &mut self,
        context: &mut CommandContext,
        before: Option<CurrentRecord>,
        after: Option<KeyValue>,
    ) -> Result<(), Error> {
        let sub = context.events;
        context.events += 1;
        let old = before.as_ref().map(|held| held.version);
        let key = after
            .as_ref()
            .map(|kv| kv.key.clone())
            .or(before.map(|held| held.key));
        let key = key.expect("a change has a before or an after");
        match (old.is_some(), after.is_some()) {
            (false, true) => self.meta.keys += 1,
            (true, false) => self.meta.keys = self.meta.keys.saturating_sub(1),
            _ => {}
        }
        let lease = after.as_ref().map_or(0, |kv| kv.lease);
        self.move_to_lease(&key, old.map_or(0, |old| old.lease), lease);
        let past = StoredEvent {
            former: old,
            event: KeyEvent {
                deleted: after.is_none(),
                prev_revision: old.map_or(0, |old| old.mod_revision),
                time_ms: context.time_ms,
                kv: after.unwrap_or_else(|| tombstone(&key, context)),
            },
        };
        let event_key = keys::history(context.revision, sub);
        let event_hash = self.over.add(event_key, encode(&past));
        let new = Version::of(&past.event.kv, sub, event_hash);
        let new = (!past.event.deleted).then_some(new);
        if let Some(prefix) = self.account_of(&key) {
            self.update_namespace(prefix, |namespace| {
                namespace.bytes += new.map_or(0, |new| new.stored_bytes(&key));
                namespace.history_bytes += old.map_or(0, |old| old.stored_bytes(&key));
            })?;
        }
        let new = new.as_ref().map(encode);
        let raw = old.as_ref().map(encode);
        self.over.replace(keys::current(&key), raw.as_deref(), new);
        if let Some((old, raw)) = old.zip(raw) {
            self.over
                .add(keys::former(&key, context.revision, sub), raw);
            self.meta.history_bytes += old.stored_bytes(&key);
        }
        Ok(())
    }

    /// Moves a key from its old lease to its new one.
    fn move_to_lease(&mut self, key: &[u8], old: u64, new: u64) {
        if old == new {
            return;
        }
        if old != 0 {
            self.over
                .replace(keys::lease_key(old, key), Some(&[]), None);
        }
        if new != 0 {
            self.over
                .replace(keys::lease_key(new, key), None, Some(Bytes::new()));
        }
    }
}

/// The record in the event of a deletion.
fn tombstone(key: &Bytes, context: &CommandContext) -> KeyValue {
    KeyValue {
        key: key.clone(),
        mod_revision: context.revision,
        ..KeyValue::default()
    }
}

/// Rejects a malformed command.
pub(super) fn invalid(message: &str) -> Abort {
    refuse(Refusal::Invalid, message)
}

pub(super) fn check_put(put: &Put) -> Result<(), Abort> {
    if put.keep_value && !put.value.is_empty() || put.keep_lease && put.lease != 0 {
        return Err(invalid("a value or lease that is kept cannot be given"));
    }
    if put.value.len() > VALUE_BYTES_MAX {
        return Err(invalid("the value is too long"));
    }
    check_span(&put.key, &[])
}

pub(super) fn check_delete(delete: &Delete) -> Result<(), Abort> {
    check_span(&delete.key, &delete.range_end)?;
    if !delete.range_end.is_empty() && delete.expect.is_some() {
        return Err(invalid("a condition needs a single key, not a range"));
    }
    Ok(())
}

pub(super) fn check_span(key: &[u8], range_end: &[u8]) -> Result<(), Abort> {
    read::check_span(key, range_end).map_err(invalid)
}
