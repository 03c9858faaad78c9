//! What a restored cluster or a promoted standby inherits, so that clients can continue on it.

use super::Snapshot;
use super::leases::Leases;
use crate::keys::ChangeLog;
use crate::keys::history::{History, Lease, Operation, Outcome, Rejection, Reply, Request};
use scenarios::{Failure, failure};
use std::collections::BTreeMap;
use std::time::Duration;

/// A copy that is this far ahead has skipped revisions, because it may have lost some.
const SKIPPED_MIN: i64 = 1_000_000;

pub struct Succession<'a> {
    pub source: &'a History,
    /// The state of the copy.
    pub found: &'a Snapshot,
    /// The copy has everything that was acknowledged before this time.
    pub complete_until: Duration,
}

impl Succession<'_> {
    /// No revision gets a second meaning, and ended leases stay ended. `idle` is the final state of
    /// the source, if the copy is at least as new.
    pub fn check(&self, idle: Option<&Snapshot>) -> Result<(), Failure> {
        let (revision, seen) = (self.found.revision, self.last_seen());
        if revision < seen {
            return Err(failure!(
                Revisions,
                "the copy is at revision {revision}, but clients have seen {seen}"
            ));
        }
        let leases = Leases::of(self.source);
        for id in self.granted().into_keys() {
            let has_ended = idle.is_some_and(|idle| !idle.leases.contains(&id))
                || leases.exists(id, self.complete_until, Duration::MAX) == Some(false);
            if has_ended && self.found.leases.contains(&id) {
                return Err(failure!(Leases, "the copy has revived lease {id}"));
            }
        }
        Ok(())
    }

    /// The history and the log with which the copy begins.
    pub fn begin(&self, now: Duration) -> (History, ChangeLog) {
        let (mut history, mut log) = (History::default(), ChangeLog::default());
        log.skip_to(self.found.revision, self.found.kvs.clone(), now);
        if self.found.revision > self.last_seen() + SKIPPED_MIN {
            log.foreign = self.last_seen();
        }
        history.sessions.clone_from(&self.source.sessions);
        history.sessions.retain(|(_, at)| *at < self.complete_until);
        let stand_in = |request, outcome, at| Operation {
            request,
            outcome,
            called: at,
            returned: at,
            ..Operation::default()
        };
        for lease in self.granted().into_values() {
            let exists = self.found.leases.contains(&lease.id);
            let reply = if exists {
                Reply::Lease(lease)
            } else {
                Reply::Done
            };
            let granted = Outcome::ok(None, reply);
            let grant = stand_in(Request::Grant(lease), granted, Duration::ZERO);
            let gone = Outcome::Rejected(Rejection::LeaseNotFound);
            let end = (!exists).then(|| stand_in(Request::Renew(lease), gone, now));
            history.inherited.extend([grant].into_iter().chain(end));
        }
        (history, log)
    }

    fn last_seen(&self) -> i64 {
        let operations = self.source.operations.iter();
        operations.filter_map(Operation::revision).fold(0, i64::max)
    }

    fn granted(&self) -> BTreeMap<i64, Lease> {
        let grant = |sent: &Operation| match (&sent.request, &sent.response()?.reply) {
            (Request::Grant(_), Reply::Lease(lease)) => Some((lease.id, *lease)),
            _ => None,
        };
        self.source.operations.iter().filter_map(grant).collect()
    }
}
