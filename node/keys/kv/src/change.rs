//! Key-value commands: put and delete. All changes of a key go through [`Batch::change`].

use super::batch::{Abort, Batch, CommandContext, refuse};
use super::command::{Delete, DeleteDone, Expect, KeyEvent, KeyValue, Put, PutDone, Refused};
use super::read::{self, KeyRange};
use super::record::{StoredEvent, StoredKey, decode, encode};
use super::scans::SharedScans;
use super::{VALUE_BYTES_MAX, keys};
use base::error::Refusal;
use base::view::{Error, View};
use bytes::Bytes;

/// A current record and its encoded bytes.
pub(super) struct CurrentRecord {
    /// As stored.
    pub(super) raw: Bytes,
    pub(super) current: StoredKey,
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
        let Some(raw) = self.over.get(&keys::current(key))? else {
            return Ok(None);
        };
        let current = decode("current key", raw.clone())?;
        Ok(Some(CurrentRecord { raw, current }))
    }

    /// Rejects the command if the condition does not hold.
    fn check_expect(&self, key: &[u8], expect: Option<Expect>) -> Result<(), Abort> {
        let Some(expect) = expect else { return Ok(()) };
        let kv = self.current_record(key)?.map(|held| held.current.kv);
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
        // Without the value, which was not requested.
        let mut current = kv;
        current.iter_mut().for_each(read::drop_value);
        Err(Abort::Refused(Box::new(Refused {
            reason: Refusal::Precondition.into(),
            message: "the key does not match the condition".to_owned(),
            current,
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
            context.used.charge_read(held.raw.len())?;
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
        // A kept value is written again, although the command does not contain it.
        let kept = held.as_ref().filter(|_| put.keep_value);
        context.used.change(kept.map_or(0, |held| held.raw.len()))?;
        let before = held.as_ref().map(|held| &held.current.kv);
        let kv = KeyValue {
            key: put.key.clone(),
            value: match before.filter(|_| put.keep_value) {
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
        if let Some(held) = held.as_ref().filter(|_| put.prev) {
            context.used.add_result(held.raw.len())?;
        }
        let done = PutDone {
            version: kv.version,
            create_revision: kv.create_revision,
            prev: before.filter(|_| put.prev).cloned(),
        };
        self.change(context, held, Some(kv));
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
        for key in keys {
            let Some(held) = self.current_record(&key)? else {
                continue;
            };
            done.deleted += 1;
            if delete.prev {
                if delete.range_end.is_empty() {
                    context.used.add_result(held.raw.len())?; // For a range, `keys_to_remove` did this.
                }
                done.prev.push(held.current.kv.clone());
            }
            self.change(context, Some(held), None);
        }
        Ok(done)
    }

    /// The keys to delete, and whether keys of the range remain. A delete without a limit is
    /// rejected if it is too large for one entry. A single key may be missing.
    fn keys_to_remove(
        &self,
        context: &mut CommandContext,
        scans: &SharedScans<'a>,
        del: &Delete,
    ) -> Result<(Vec<Bytes>, bool), Abort> {
        let span = KeyRange::new(&del.key, &del.range_end);
        if let Some(key) = span.single() {
            context.used.change(0)?;
            return Ok((vec![key.clone()], false));
        }
        let (start, end) = span.bounds();
        let mut keys = Vec::new();
        let view = scans.view(&*self.over);
        for record in view.scan(&start, &end) {
            let (key, raw) = record?;
            if del.limit > 0 && keys.len() as u64 >= del.limit {
                return Ok((keys, true));
            }
            self.over.count_read(raw.len());
            let answered = if del.prev { raw.len() } else { 0 };
            let fits = context.used.change(raw.len());
            match fits.and_then(|()| context.used.add_result(answered)) {
                Ok(()) => keys.push(keys::user_key(&key)),
                Err(_) if del.limit > 0 && !keys.is_empty() => return Ok((keys, true)),
                Err(stop) => return Err(stop),
            }
        }
        Ok((keys, false))
    }

    /// Changes a key: current record, event, and lease links. All changes go through here. At least
    /// one of `before` and `after` must be given.
    pub(super) fn change(
        &mut self,
        context: &mut CommandContext,
        before: Option<CurrentRecord>,
        after: Option<KeyValue>,
    ) {
        let sub = context.events;
        context.events += 1;
        let old = before.as_ref().map(|held| &held.current.kv);
        let key = after.as_ref().or(old).map(|kv| kv.key.clone());
        let key = key.expect("a change has a before or an after");
        match (old.is_some(), after.is_some()) {
            (false, true) => self.meta.keys += 1,
            (true, false) => self.meta.keys = self.meta.keys.saturating_sub(1),
            _ => {}
        }
        self.move_to_lease(&key, old, after.as_ref());
        let past = StoredEvent {
            prev_sub: before.as_ref().map_or(0, |held| held.current.sub),
            prev_hash: before.as_ref().map_or(0, |held| held.current.event_hash),
            event: KeyEvent {
                deleted: after.is_none(),
                prev_revision: old.map_or(0, |kv| kv.mod_revision),
                time_ms: context.time_ms,
                kv: after.clone().unwrap_or_else(|| tombstone(&key, context)),
            },
        };
        let event_key = keys::history(context.revision, sub);
        let event_hash = self.over.add(event_key, encode(&past));
        let raw = before.as_ref().map(|held| &held.raw[..]);
        let after = after.map(|kv| {
            encode(&StoredKey {
                kv,
                sub,
                event_hash,
            })
        });
        self.over.replace(keys::current(&key), raw, after);
    }

    /// Moves a key from its old lease to its new one.
    fn move_to_lease(&mut self, key: &[u8], old: Option<&KeyValue>, new: Option<&KeyValue>) {
        let old = old.map_or(0, |kv| kv.lease);
        let new = new.map_or(0, |kv| kv.lease);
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
