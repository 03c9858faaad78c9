//! Checks that a watch gets exactly the changes of its keys: in order, once, and in full.

use super::Judge;
use super::responses::{Verdict, expect};
use crate::keys::display::{record, records};
use crate::keys::history::{Api, Rejection, Update, Watch};
use crate::keys::{ChangeLog, contains};
use etcd::messages::{KeyValue, WatchFilter};
use scenarios::{Failure, failure};

/// An error while a watch has yet to receive a change. It must receive it eventually.
pub fn missing_event(watch: &Watch, log: &ChangeLog) -> Result<(), Failure> {
    let reached = watch.updates.iter().map(|(_, update)| match update {
        Update::Event { kv, .. } => kv.mod_revision,
        Update::Complete(revision) => *revision,
        Update::Rejected(_) => i64::MAX,
    });
    let reached = reached.max().unwrap_or(0);
    match wanted(watch, log).find(|kv| kv.mod_revision > reached) {
        Some(kv) => Err(failure!(
            Watches,
            "a watch waits for {}\n  {:?}",
            record(kv),
            watch.request
        )),
        None if watch.awaits_progress || watch.awaits_cancellation => Err(failure!(
            Watches,
            "a progress request or a cancellation gets no response\n  {:?}",
            watch.request
        )),
        None => Ok(()),
    }
}

impl Judge<'_> {
    pub(super) fn watch(&self, watch: &Watch) -> Result<(), Failure> {
        let Watch {
            api, role, request, ..
        } = watch;
        self.updates(watch)
            .map_err(|why| failure!(Watches, "a watch {why}\n  {api:?}, {role:?}, {request:?}"))
    }

    fn updates(&self, watch: &Watch) -> Verdict {
        let (log, request) = (self.log, &watch.request);
        let is_permitted = watch.role.may_read(&request.key, &request.range_end);
        let mut wanted = wanted(watch, log).peekable();
        let mut complete = request.start_revision - 1;
        for (at, update) in &watch.updates {
            let is_denied = *update == Update::Rejected(Rejection::Forbidden);
            expect(
                is_denied != is_permitted || is_denied && self.may_be_revoked(watch.role, *at),
                "is not treated as its permissions say",
            )?;
            let compacted = log.compacted_max(self.order.revision_max(*at));
            match update {
                // Leases go on expiring after the log was read.
                Update::Event { kv, .. } if kv.mod_revision > log.last() => break,
                Update::Event { kv, .. } if log.has_gap(kv.mod_revision, kv.mod_revision) => {}
                Update::Event { kv, prev } => {
                    expect(
                        self.may_see(watch.role, kv.mod_revision),
                        "has outlived its API key",
                    )?;
                    let next = wanted.next();
                    if next != Some(kv) {
                        let next = records(next.cloned().as_slice());
                        return Err(format!("expects {next}, but got {} at {at:?}", record(kv)));
                    }
                    // The compacted revision keeps its events, but not what they have replaced.
                    let may_lack = watch.api == Api::Etcd && kv.mod_revision <= compacted;
                    if *prev != previous(watch, log, kv) && !(may_lack && prev.is_none()) {
                        return Err(format!(
                            "got {} with the previous record {}",
                            record(kv),
                            records(prev.as_slice())
                        ));
                    }
                }
                Update::Complete(revision) => {
                    expect(
                        *revision <= complete
                            || !(1..=log.foreign).contains(&request.start_revision),
                        "has continued from a revision of another cluster",
                    )?;
                    if let Some(kv) = wanted.next_if(|kv| kv.mod_revision <= *revision) {
                        return Err(format!(
                            "lacks {}, but was told at {at:?} that it has reached {revision}",
                            record(kv)
                        ));
                    }
                    // The client would resume there, and get events twice.
                    if *revision < complete {
                        return Err(format!(
                            "went back from revision {complete} to {revision} at {at:?}"
                        ));
                    }
                    complete = *revision;
                }
                Update::Rejected(Rejection::Compacted) => expect(
                    complete < compacted,
                    "was told that history is compacted that still existed",
                )?,
                Update::Rejected(_) => expect(is_denied, "was rejected")?,
            }
        }
        Ok(())
    }
}

fn wanted<'a>(watch: &'a Watch, log: &'a ChangeLog) -> impl Iterator<Item = &'a KeyValue> {
    let request = &watch.request;
    log.changes_from(request.start_revision).filter(move |kv| {
        let filter = if kv.version == 0 {
            WatchFilter::NoDelete
        } else {
            WatchFilter::NoPut
        };
        contains(&request.key, &request.range_end, &kv.key)
            && !request.filters.contains(&(filter as i32))
            && !log.has_gap(kv.mod_revision, kv.mod_revision)
    })
}

fn previous(watch: &Watch, log: &ChangeLog, change: &KeyValue) -> Option<KeyValue> {
    let before = log.get(&change.key, change.mod_revision - 1)?;
    match watch.api {
        Api::Http => Some(KeyValue {
            mod_revision: before.mod_revision,
            ..KeyValue::default()
        }),
        Api::Etcd => watch.request.prev_kv.then(|| before.clone()),
    }
}
