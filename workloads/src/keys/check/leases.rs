//! The model of leases. They have no revisions, so it reasons with real time.
//!
//! A lease lives for its TTL from the moment when a successful grant or renewal was *sent*, unless
//! it is revoked. It may live much longer, because each new leader starts its timer again. Once it
//! is gone, only a new grant of its id brings it back.

use super::order::clock_error;
use super::responses::{Verdict, expect};
use super::{Judge, contradiction};
use crate::keys::history::{
    Api, History, Lease, Operation, Outcome, Rejection, Reply, Request, Role,
};
use crate::keys::is_own;
use bytes::Bytes;
use scenarios::{Checker, Failure};
use std::collections::BTreeMap;
use std::time::Duration;

/// The operations on each lease.
pub(super) struct Leases<'a>(BTreeMap<i64, Vec<&'a Operation>>);

/// One of the `existing` leases whose time was over at `time`. It must expire eventually.
pub fn overdue_lease(history: &History, existing: &[i64], time: Duration) -> Option<i64> {
    let leases = Leases::of(history);
    let is_overdue = |id: &i64| {
        leases
            .on(*id)
            .filter_map(promised_until)
            .max()
            .is_some_and(|end| end < time)
    };
    existing.iter().copied().find(is_overdue)
}

pub(super) fn lease_of(request: &Request) -> Option<Lease> {
    match request {
        Request::Grant(lease)
        | Request::Renew(lease)
        | Request::Revoke(lease)
        | Request::TimeToLive { lease, .. } => Some(*lease),
        _ => None,
    }
}

impl<'a> Leases<'a> {
    pub(super) fn of(history: &'a History) -> Self {
        let mut leases: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for operation in history.inherited.iter().chain(&history.operations) {
            let lease = match operation.response().map(|response| &response.reply) {
                Some(Reply::Lease(granted)) => Some(*granted),
                _ => lease_of(&operation.request),
            };
            if let Some(lease) = lease.filter(|lease| lease.id != 0) {
                leases.entry(lease.id).or_default().push(operation);
            }
        }
        Leases(leases)
    }

    /// Whether a lease existed during all of a time span, or during none of it; if that is certain.
    pub(super) fn exists(&self, id: i64, from: Duration, to: Duration) -> Option<bool> {
        self.exists_without(id, from, to, None)
    }

    /// The same, if the operation `ignored` had not been sent.
    fn exists_without(
        &self,
        id: i64,
        from: Duration,
        to: Duration,
        ignored: Option<&Operation>,
    ) -> Option<bool> {
        let may_act = |kind: fn(&Operation) -> bool, since: Duration| {
            self.on(id).any(|other| {
                kind(other)
                    && ignored.is_none_or(|ignored| !std::ptr::eq(ignored, other))
                    && other.called <= to
                    && (other.returned >= since || other.outcome == Outcome::Unknown)
            })
        };
        for earlier in self.on(id).filter(|earlier| earlier.returned <= from) {
            if promised_until(earlier) > Some(to) && !may_act(is_revoke, earlier.called) {
                return Some(true);
            }
            let was_gone = earlier.outcome == Outcome::Rejected(Rejection::LeaseNotFound)
                || is_revoke(earlier) && earlier.response().is_some();
            if was_gone && !may_act(is_grant, earlier.called) {
                return Some(false);
            }
        }
        (!may_act(is_grant, Duration::ZERO)).then_some(false)
    }

    fn on(&self, id: i64) -> impl Iterator<Item = &'a Operation> {
        self.0.get(&id).into_iter().flatten().copied()
    }
}

impl Judge<'_> {
    pub(super) fn lease(&self, revision: i64, operation: &Operation, mut lease: Lease) -> Verdict {
        let Operation {
            called,
            returned,
            role,
            ref request,
            ..
        } = *operation;
        let exists = |id| {
            self.leases
                .exists_without(id, called, returned, Some(operation))
        };
        let attached = self.log.keys_of(lease.id, revision);
        let may_see_keys = attached.iter().all(|key| role.may_read(key, b""));
        let is_permitted = match request {
            Request::TimeToLive { with_keys, .. } => may_see_keys || !with_keys,
            Request::Revoke(_) => {
                role != Role::Reader && attached.iter().all(|key| role.may_write(key, b""))
            }
            _ => role != Role::Reader,
        };
        let reply = match &operation.outcome {
            Outcome::Ok(response) => &response.reply,
            Outcome::Rejected(Rejection::Forbidden) => return expect(!is_permitted, "permission"),
            Outcome::Rejected(Rejection::LeaseExists) => {
                return expect(exists(lease.id) != Some(false), "a new lease");
            }
            Outcome::Rejected(Rejection::LeaseNotFound) => {
                return expect(
                    exists(lease.id) != Some(true) && attached.is_empty(),
                    "that the lease exists",
                );
            }
            _ => return expect(lease.ttl.is_zero(), "that the request is valid"),
        };
        expect(is_permitted, "the rejection Forbidden")?;
        if operation.api == Api::Etcd {
            // A renewal for zero seconds would mean that the lease has expired.
            let least = u64::from(matches!(request, Request::Renew(_)));
            lease.ttl = Duration::from_secs(lease.ttl.as_secs().max(least));
        }
        if let (Request::Grant(_), Reply::Lease(granted)) = (request, reply) {
            let ttl_min = Duration::from_millis(if operation.api == Api::Etcd { 2_000 } else { 1 });
            expect(exists(granted.id) != Some(true), "that the id is in use")?;
            let grants = self.leases.on(granted.id).filter(|other| is_grant(other));
            expect(
                lease.id != 0 || grants.count() == 1,
                "an id that was never used",
            )?;
            let fits = granted.ttl == lease.ttl.max(ttl_min) && [0, granted.id].contains(&lease.id);
            return expect(fits, "the requested id and TTL");
        }
        expect(exists(lease.id) != Some(false), "that the lease is gone")?;
        match (request, reply) {
            (
                Request::TimeToLive { with_keys, .. },
                Reply::TimeToLive {
                    lease: found,
                    left,
                    keys,
                },
            ) => {
                expect(*found == lease && *left <= lease.ttl, "the granted TTL")?;
                // The response rounds down to seconds.
                let end = returned + *left + Duration::from_secs(1);
                let mut earlier = self
                    .leases
                    .on(lease.id)
                    .filter(|other| other.returned < called);
                expect(
                    earlier.all(|other| promised_until(other) <= Some(end)),
                    "more time to live",
                )?;
                let attached = if *with_keys { attached } else { Vec::new() };
                expect(*keys == attached, &format!("the keys {attached:?}"))
            }
            (Request::Revoke(_), _) => {
                expect(attached.is_empty(), "that the lease has no keys left")
            }
            _ => expect(*reply == Reply::Lease(lease), "the granted TTL"),
        }
    }

    pub(super) fn lease_list(&self, operation: &Operation) -> Verdict {
        let Some(Reply::Leases(listed)) = operation.response().map(|response| &response.reply)
        else {
            return expect(operation.role != Role::Admin, "a list");
        };
        expect(operation.role == Role::Admin, "the rejection Forbidden")?;
        self.leases.0.keys().try_for_each(|id| {
            let exists = self
                .leases
                .exists(*id, operation.called, operation.returned);
            expect(
                exists != Some(!listed.contains(id)),
                &format!("the opposite for lease {id}"),
            )
        })
    }

    /// Whether the end of leases explains a revision. None unless it only deletes keys of leases.
    pub(super) fn lease_end(&self, revision: i64) -> Option<Result<(), Failure>> {
        let mut deleted: BTreeMap<i64, Vec<Bytes>> = BTreeMap::new();
        for change in self
            .log
            .changes(revision)
            .iter()
            .filter(|kv| is_own(&kv.key))
        {
            let before = self.log.get(&change.key, revision - 1)?;
            if change.version > 0 || before.lease == 0 {
                return None;
            }
            deleted
                .entry(before.lease)
                .or_default()
                .push(change.key.clone());
        }
        (!deleted.is_empty()).then(|| {
            deleted
                .iter()
                .try_for_each(|(id, keys)| self.may_end(*id, keys, revision))
        })
    }

    fn may_end(&self, id: i64, keys: &[Bytes], revision: i64) -> Result<(), Failure> {
        let fail = |what: &str, promise: Option<&Operation>| {
            let why = format!("lease {id} ended at revision {revision}, {what}");
            Err(contradiction(Checker::Leases, &why, promise))
        };
        if keys != self.log.keys_of(id, revision - 1) {
            return fail("but not with all its keys", None);
        }
        let is_reused = self
            .leases
            .on(id)
            .filter(|operation| is_grant(operation))
            .count()
            > 1;
        if !is_reused && self.log.changes_from(revision).any(|kv| kv.lease == id) {
            return fail("but got a key later", None);
        }
        let ended = self.order.committed_by(revision);
        let has_revoked = |revoke: &Operation| {
            // Permissions are checked at some revision before the revocation.
            let from = self.order.revision_min(revoke.called);
            let is_permitted = |at| {
                self.log
                    .keys_of(id, at)
                    .iter()
                    .all(|key| revoke.role.may_write(key, b""))
            };
            is_revoke(revoke)
                && revoke.called <= ended
                && (is_reused || revoke.revision().is_none_or(|at| at == revision))
                && (self.log.has_gap(from, revision) || (from..revision).any(is_permitted))
        };
        // Other promises for a reused id may belong to its next lease.
        let counts = |promise: &&Operation| {
            !is_reused || is_grant(promise) && promise.revision() < Some(revision)
        };
        let mut promises = self.leases.on(id).filter(counts);
        match promises.find(|promise| promised_until(promise) > Some(ended)) {
            Some(promise) if !self.leases.on(id).any(has_revoked) => {
                fail(&format!("by {ended:?}: too early"), Some(promise))
            }
            _ => Ok(()),
        }
    }
}

/// The time until which a successful grant or renewal keeps its lease alive.
fn promised_until(operation: &Operation) -> Option<Duration> {
    match (&operation.request, &operation.response()?.reply) {
        // The request has the exact TTL, which an etcd response rounds.
        (Request::Renew(lease), _) | (_, Reply::Lease(lease)) => {
            (operation.called + lease.ttl).checked_sub(clock_error(lease.ttl))
        }
        _ => None,
    }
}

fn is_grant(operation: &Operation) -> bool {
    matches!(operation.request, Request::Grant(_)) && operation.may_be_applied()
}

fn is_revoke(operation: &Operation) -> bool {
    matches!(operation.request, Request::Revoke(_)) && operation.may_be_applied()
}
