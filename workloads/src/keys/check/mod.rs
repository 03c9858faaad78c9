//! Compares the clients' history with the log of changes. Pure.
//!
//! Revisions order all writes, so linearizability needs no search:
//!
//! - `responses`: each response is the one that the `model` gives at its revision, and that
//!   revision fits the `order` of real time. One without a revision must fit some such revision.
//! - `changes`: each revision is the effect of one request, or of the end of `leases`. No request
//!   has two effects, and a refused one has none.
//! - `watches`: each watch gets exactly the changes of its keys.
//! - `revocations`: a revoked API key reads nothing newer, and soon writes nothing.
//!
//! Only what is certainly wrong is reported.

mod changes;
mod copy;
mod elections;
mod leases;
pub(super) mod model;
mod order;
mod responses;
mod revocations;
mod succession;
#[cfg(test)]
mod tests;
mod watches;

pub use copy::copy;
pub use leases::overdue_lease;
pub use succession::Succession;
pub use watches::missing_event;

use super::display::record;
use super::history::{History, Operation, Request, Role};
use super::{ChangeLog, is_own};
use crate::check::CheckResults;
use etcd::messages::KeyValue;
use leases::Leases;
use order::Order;
use scenarios::{Checker, Failure, failure};
use std::collections::BTreeMap;

/// The measures that count the failures of a checker.
const COUNTS: [(Checker, &str); 7] = [
    (Checker::Durability, "acknowledged_writes_lost"),
    (Checker::Revisions, "revisions_out_of_order"),
    (Checker::Sessions, "writes_done_twice"),
    (Checker::Ranges, "ranges_inconsistent"),
    (Checker::Freshness, "stale_reads_unlabelled"),
    (Checker::Watches, "watch_gaps"),
    (Checker::Leases, "leases_ended_early"),
];

/// The state after the last request.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub revision: i64,
    pub kvs: Vec<KeyValue>,
    /// The leases that existed just before or after that revision was read.
    pub leases: Vec<i64>,
}

struct Judge<'a> {
    history: &'a History,
    log: &'a ChangeLog,
    order: Order<'a>,
    leases: Leases<'a>,
    revocations: BTreeMap<Role, &'a Operation>,
}

/// The log must reach the revision of the snapshot.
pub fn check(history: &History, log: &ChangeLog, snapshot: &Snapshot) -> CheckResults {
    let revocations = history
        .operations
        .iter()
        .filter_map(|operation| match operation.request {
            Request::RevokeApiKey(role, _) => Some((role, operation)),
            _ => None,
        });
    let judge = Judge {
        revocations: revocations.collect(),
        history,
        log,
        order: Order::of(history, log),
        leases: Leases::of(history),
    };
    let (mut results, operations) = (CheckResults::default(), &history.operations);
    let failures = &mut results.failures;
    failures.extend(
        operations
            .iter()
            .filter_map(|operation| judge.response(operation).err()),
    );
    failures.extend(judge.changes(&mut results.probes));
    failures.extend(
        history
            .watches
            .iter()
            .filter_map(|watch| judge.watch(watch).err()),
    );
    failures.extend(judge.snapshot(snapshot).err());
    failures.extend(history.violations.iter().cloned());
    for (checker, name) in COUNTS {
        let count = failures
            .iter()
            .filter(|failure| failure.checker == Some(checker))
            .count();
        results.measures.insert(name.to_owned(), count as f64);
    }
    let writes = operations
        .iter()
        .filter(|operation| operation.is_measured && operation.is_write());
    let slowest = writes.map(|write| write.returned - write.called).max();
    let slowest_ms = slowest.unwrap_or_default().as_secs_f64() * 1e3;
    results
        .measures
        .insert("slowest_write_ms".to_owned(), slowest_ms);
    results
}

impl Judge<'_> {
    fn snapshot(&self, snapshot: &Snapshot) -> Result<(), Failure> {
        let expected = Vec::from_iter(self.log.all(snapshot.revision).cloned());
        let differs = |index: &usize| expected.get(*index) != snapshot.kvs.get(*index);
        if let Some(index) = (0..=expected.len()).find(differs) {
            let [found, expected] =
                [&snapshot.kvs, &expected].map(|kvs| kvs.get(index).map(record));
            return Err(failure!(
                Durability,
                "the final state has {found:?} instead of {expected:?}"
            ));
        }
        let mut leased = expected
            .iter()
            .filter(|kv| is_own(&kv.key) && kv.lease != 0);
        match leased.find(|kv| !snapshot.leases.contains(&kv.lease)) {
            Some(kv) => Err(failure!(
                Leases,
                "a key has outlived its lease: {}",
                record(kv)
            )),
            None => Ok(()),
        }
    }
}

/// A failure with the operations that show it, the wrong one last.
fn contradiction<'a>(
    checker: Checker,
    why: &str,
    operations: impl IntoIterator<Item = &'a Operation>,
) -> Failure {
    let mut lines = vec![why.to_owned()];
    lines.extend(operations.into_iter().map(Operation::to_string));
    Failure {
        checker: Some(checker),
        text: lines.join("\n  "),
    }
}
