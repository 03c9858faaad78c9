//! Checks each response against the model, at a revision that real time permits.

use super::order::clock_error;
use super::{Judge, contradiction, model};
use crate::keys::display::records;
use crate::keys::history::{Operation, Outcome, Rejection, Reply, Request, Role};
use etcd::messages as pb;
use scenarios::{Checker, Failure};

/// The error says what the model expects instead.
pub(super) type Verdict = Result<(), String>;

pub(super) fn expect(holds: bool, expected: &str) -> Verdict {
    if holds {
        Ok(())
    } else {
        Err(expected.to_owned())
    }
}

pub(super) fn expect_denial(operation: &Operation) -> Verdict {
    let is_denied = operation.outcome == Outcome::Rejected(Rejection::Forbidden);
    expect(is_denied, "the rejection Forbidden")
}

impl Judge<'_> {
    pub(super) fn response(&self, operation: &Operation) -> Result<(), Failure> {
        self.respects_revocation(operation)?;
        let is_denied = operation.outcome == Outcome::Rejected(Rejection::Forbidden);
        if operation.has_failed()
            || is_denied && self.may_be_revoked(operation.role, operation.returned)
        {
            return Ok(());
        }
        let has_changes = operation
            .response()
            .is_some_and(|response| response.reply.has_changes());
        let checker = match &operation.request {
            _ if has_changes => Checker::Revisions,
            _ if operation.is_serializable() => Checker::Freshness,
            _ => Checker::Linearizable,
        };
        let witness = self.must_follow(operation);
        let oldest = witness.and_then(Operation::revision).unwrap_or(0);
        // The revisions in which the request may have found the cluster.
        let (from, to) = match operation.revision() {
            Some(revision) if revision > self.log.last() => {
                let why = format!("revision {revision} is lost: the log ends before it");
                return Err(contradiction(Checker::Durability, &why, [operation]));
            }
            Some(revision) => (
                revision - i64::from(has_changes),
                revision - i64::from(has_changes),
            ),
            None => (
                oldest,
                self.order.revision_max(operation.returned).max(oldest),
            ),
        };
        if from < oldest {
            let why = format!(
                "a request found revision {from}, although an earlier response had revision {oldest}"
            );
            return Err(contradiction(
                checker,
                &why,
                witness.into_iter().chain([operation]),
            ));
        }
        if self.log.has_gap(from - 1, to + 1) {
            return Ok(());
        }
        let Err(expected) = self.at(to, operation) else {
            return self.is_logged(to, operation);
        };
        if (from..to)
            .rev()
            .any(|revision| self.at(revision, operation).is_ok())
        {
            return Ok(());
        }
        self.is_logged(to, operation)?;
        let checker = match &operation.request {
            Request::Kv(pb::Operation::Range(range)) if !range.range_end.is_empty() => {
                Checker::Ranges
            }
            request if super::leases::lease_of(request).is_some() => Checker::Leases,
            _ => Checker::Linearizable,
        };
        let why = format!("wrong response: at revision {to}, the model expects {expected}");
        Err(contradiction(
            checker,
            &why,
            witness.into_iter().chain([operation]),
        ))
    }

    /// The newest response that the request must not fall behind.
    fn must_follow(&self, operation: &Operation) -> Option<&Operation> {
        if !operation.is_serializable() {
            return self.order.newest_before(operation.called);
        }
        let stated = operation.response().and_then(|response| response.age);
        let age = stated.into_iter().chain(operation.max_age).min();
        let since = age.map(|age| operation.called.saturating_sub(age + clock_error(age)));
        let by_age = since.and_then(|since| self.order.newest_before(since));
        let both = by_age
            .into_iter()
            .chain(self.order.newest_local_before(operation));
        both.max_by_key(|earlier| earlier.revision())
    }

    /// An acknowledged write must have made exactly the changes of its revision.
    fn is_logged(&self, before: i64, operation: &Operation) -> Result<(), Failure> {
        if let (Request::Kv(request), Some(response)) = (&operation.request, operation.response())
            && response.reply.has_changes()
            && let expected = model::execute(self.log, before, operation, request).changes
            && expected != self.log.changes(before + 1)
        {
            let (found, expected) = (records(self.log.changes(before + 1)), records(&expected));
            let why = format!(
                "an acknowledged write is not in the log: it has {found} instead of {expected}"
            );
            return Err(contradiction(Checker::Durability, &why, [operation]));
        }
        Ok(())
    }

    /// Whether the outcome is right for a request that found the cluster at `revision`.
    fn at(&self, revision: i64, operation: &Operation) -> Verdict {
        match &operation.request {
            Request::Kv(request) => self.kv(revision, operation, request),
            Request::Compact(through) => self.compaction(revision, operation, *through),
            Request::Hash(_) if operation.role != Role::Admin => expect_denial(operation),
            Request::Hash(at) => self.hash(revision, operation, *at),
            Request::RevokeApiKey(..) => Ok(()),
            Request::Leases => self.lease_list(operation),
            request => match super::leases::lease_of(request) {
                Some(lease) => self.lease(revision, operation, lease),
                None => self.election(revision, operation),
            },
        }
    }

    fn kv(&self, revision: i64, operation: &Operation, request: &pb::Operation) -> Verdict {
        let mut effect = model::execute(self.log, revision, operation, request);
        let mut possible = Vec::new();
        for lease in &effect.leases {
            match self
                .leases
                .exists(*lease, operation.called, operation.returned)
            {
                Some(true) => {}
                Some(false) => effect.rejections.push(Rejection::LeaseNotFound),
                None => possible.push(Rejection::LeaseNotFound),
            }
        }
        for old in &effect.old_revisions {
            if *old <= self.log.foreign
                || !operation.is_serializable() && *old < self.compacted_before(operation)
            {
                effect.rejections.push(Rejection::Compacted);
            } else if self.log.has_gap(*old, *old) {
                return Ok(());
            } else if *old < self.log.compacted_max(revision) {
                possible.push(Rejection::Compacted);
            }
        }
        let fits = match &operation.outcome {
            Outcome::Ok(response) => {
                let needs_age = operation.max_age.is_some() && response.revision.is_some();
                expect(response.age.is_some() || !needs_age, "the age of the data")?;
                if response.is_partial && response.is_replayed {
                    model::remove_records(&mut effect.reply);
                }
                effect.rejections.is_empty() && response.reply == effect.reply
            }
            Outcome::Rejected(why) => effect.rejections.contains(why) || possible.contains(why),
            Outcome::Refused | Outcome::Unknown => true,
        };
        match effect.rejections[..] {
            _ if fits => Ok(()),
            [] => Err(effect.reply.to_string()),
            [why, ..] => Err(format!("the rejection {why:?}")),
        }
    }

    fn compaction(&self, revision: i64, operation: &Operation, through: i64) -> Verdict {
        let is_admin = operation.role == Role::Admin;
        let fits = match operation.outcome {
            Outcome::Ok(_) => {
                is_admin && through <= revision && through > self.compacted_before(operation)
            }
            Outcome::Rejected(Rejection::Forbidden) => !is_admin,
            Outcome::Rejected(Rejection::FutureRevision) => through > revision,
            Outcome::Rejected(Rejection::Compacted) => through <= self.log.compacted_max(revision),
            _ => false,
        };
        expect(fits, "another outcome of the compaction")
    }

    /// The highest compaction that was acknowledged before a request.
    fn compacted_before(&self, later: &Operation) -> i64 {
        let earlier = self
            .history
            .operations
            .iter()
            .take_while(|operation| operation.returned < later.called);
        let compacted = earlier.filter_map(|operation| match operation.request {
            Request::Compact(through) => operation.response().map(|_| through),
            _ => None,
        });
        compacted.max().unwrap_or(0)
    }

    /// The model does not know the hash function: equal keys have equal hashes, and only they.
    fn hash(&self, revision: i64, operation: &Operation, at: i64) -> Verdict {
        let hashed = |operation: &Operation| {
            let (at, hash) = match (&operation.request, &operation.response()?.reply) {
                (Request::Hash(0), Reply::Hash(hash)) => (operation.revision()?, *hash),
                (Request::Hash(at), Reply::Hash(hash)) => (*at, *hash),
                _ => return None,
            };
            (!self.log.has_gap(at, at)).then_some((at, hash))
        };
        match (&operation.outcome, hashed(operation)) {
            (_, Some((at, hash))) => {
                let mut others = self.history.operations.iter().filter_map(hashed);
                let agrees = |(other_at, other)| {
                    self.log.all(at).eq(self.log.all(other_at)) == (hash == other)
                };
                expect(others.all(agrees), "equal hashes exactly for equal keys")
            }
            (Outcome::Rejected(Rejection::FutureRevision), _) => expect(at > revision, "a hash"),
            (Outcome::Rejected(_), _) => expect(at < self.log.compacted_max(revision), "a hash"),
            _ => Ok(()),
        }
    }
}
