//! The keys of a restored cluster, or of a standby that has taken over, are exactly those of one
//! revision of its source.

use super::Snapshot;
use crate::keys::display::record;
use crate::keys::history::{History, Operation, Reply, Request};
use crate::keys::{ChangeLog, KeyValue};
use scenarios::{Failure, failure};
use std::collections::BTreeSet;
use std::time::Duration;

/// A lease that is at least so long does not expire before the copy is read.
const LONG_TTL: Duration = Duration::from_secs(600);

/// That revision must include all that clients saw before `complete_until`. The leases of `found`
/// were read after its keys.
pub fn copy(
    history: &History,
    log: &ChangeLog,
    found: &Snapshot,
    complete_until: Duration,
) -> Result<(), Failure> {
    let earlier = history
        .operations
        .iter()
        .filter(|operation| operation.returned < complete_until);
    let oldest = earlier.filter_map(Operation::revision).max().unwrap_or(0);
    let lasting = lasting_leases(history, complete_until);
    if let Some(id) = lasting.iter().find(|id| !found.leases.contains(id)) {
        return Err(failure!(RestoreComplete, "the copy lacks lease {id}"));
    }
    // The other leases may have expired in the copy.
    let stays = |kv: &&KeyValue| kv.lease == 0 || found.leases.contains(&kv.lease);
    let kvs = Vec::from_iter(found.kvs.iter().filter(stays));
    let first = kvs.iter().map(|kv| kv.mod_revision).fold(oldest, i64::max);
    let expected = |revision| Vec::from_iter(log.all(revision).filter(stays));
    if log.has_gap(first, log.last())
        || (first..=log.last().max(first)).any(|revision| expected(revision) == kvs)
    {
        return Ok(());
    }
    let expected = expected(first);
    let index = expected
        .iter()
        .zip(&kvs)
        .take_while(|(one, other)| one == other)
        .count();
    let [has, expected] = [kvs, expected].map(|kvs| kvs.get(index).copied().map(record));
    Err(failure!(
        RestoreComplete,
        "the copy has the keys of no revision from {first} on: {has:?} instead of {expected:?}"
    ))
}

/// The long leases that were granted before `time`, and that nobody has tried to revoke.
fn lasting_leases(history: &History, time: Duration) -> BTreeSet<i64> {
    let (mut granted, mut revoked) = (BTreeSet::new(), BTreeSet::new());
    for operation in &history.operations {
        match (
            &operation.request,
            operation.response().map(|response| &response.reply),
        ) {
            (Request::Grant(_), Some(Reply::Lease(lease)))
                if lease.ttl >= LONG_TTL && operation.returned < time =>
            {
                granted.insert(lease.id)
            }
            (Request::Revoke(lease), _) => revoked.insert(lease.id),
            _ => false,
        };
    }
    &granted - &revoked
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::history::{Outcome, Response};

    #[test]
    fn a_copy_must_be_one_revision_and_not_too_old() {
        let kv = |revision: i64| KeyValue {
            key: format!("k{revision}").into(),
            version: 1,
            mod_revision: revision,
            ..KeyValue::default()
        };
        let (mut history, mut log) = (History::default(), ChangeLog::default());
        log.extend((1..=4).map(kv).collect(), 4, Duration::ZERO);
        let outcome = Outcome::Ok(Response {
            revision: Some(2),
            ..Response::default()
        });
        history.operations.push(Operation {
            outcome,
            ..Operation::default()
        });
        let passes = |revisions: &[i64]| {
            let found = Snapshot {
                kvs: revisions.iter().copied().map(kv).collect(),
                ..Snapshot::default()
            };
            copy(&history, &log, &found, Duration::from_secs(1)).is_ok()
        };
        assert!(passes(&[1, 2]) && passes(&[1, 2, 3, 4]));
        assert!(!passes(&[1]) && !passes(&[1, 2, 4]) && !passes(&[1, 2, 3, 4, 5]));
    }
}
