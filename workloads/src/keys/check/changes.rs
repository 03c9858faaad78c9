//! Finds the cause of each revision: an acknowledged write, the end of leases, or a request whose
//! effect its client does not know.

use super::{Judge, contradiction, elections, model};
use crate::keys::display::records;
use crate::keys::history::{Operation, Outcome, Request};
use crate::keys::is_own;
use etcd::messages as pb;
use scenarios::{Checker, Failure};
use std::collections::{BTreeMap, BTreeSet};

impl Judge<'_> {
    pub(super) fn changes(&self, probes: &mut Vec<&'static str>) -> Vec<Failure> {
        let (mut failures, mut acknowledged, mut open) = (Vec::new(), BTreeMap::new(), Vec::new());
        for operation in &self.history.operations {
            match (&operation.request, &operation.outcome) {
                (_, Outcome::Ok(response)) if response.reply.has_changes() => {
                    if let Some(other) = acknowledged.insert(response.revision, operation) {
                        let why = "two writes have the same revision";
                        failures.push(contradiction(Checker::Revisions, why, [other, operation]));
                    }
                }
                (Request::Kv(write), Outcome::Unknown) if operation.is_write() => {
                    open.push((operation, write.clone()))
                }
                _ if operation.may_be_applied() => {
                    open.extend(
                        elections::writes(operation)
                            .into_iter()
                            .map(|write| (operation, write)),
                    );
                }
                _ => {}
            }
        }
        let mut matching = Matching::default();
        for revision in self.log.revisions() {
            if acknowledged.contains_key(&Some(revision)) || !self.needs_cause(revision) {
                continue;
            }
            let lease_end = self.lease_end(revision);
            if lease_end == Some(Ok(())) {
                probes.push("a lease ended");
                continue;
            }
            let fits =
                |index: &usize| self.may_have_caused(revision, open[*index].0, &open[*index].1);
            matching
                .candidates
                .insert(revision, (0..open.len()).filter(fits).collect());
            if !matching.assign(revision, &mut BTreeSet::new()) {
                failures.push(
                    lease_end
                        .and_then(Result::err)
                        .unwrap_or_else(|| self.unexplained(revision)),
                );
            }
        }
        failures
    }

    fn needs_cause(&self, revision: i64) -> bool {
        match self.log.changes(revision) {
            // The first read of an etcd client moves an empty store to revision 1.
            [] => revision > 1,
            changes => changes.iter().any(|kv| is_own(&kv.key)),
        }
    }

    fn may_have_caused(&self, revision: i64, operation: &Operation, write: &pb::Operation) -> bool {
        let (from, to) = (operation.called, self.order.committed_by(revision));
        if to < from || operation.revision().is_some_and(|after| after < revision) {
            return false;
        }
        let effect = model::execute(self.log, revision - 1, operation, write);
        effect.rejections.is_empty()
            && !effect.changes.is_empty()
            && effect.changes == self.log.changes(revision)
            && effect
                .leases
                .iter()
                .all(|lease| self.leases.exists(*lease, from, to) != Some(false))
    }

    fn unexplained(&self, revision: i64) -> Failure {
        let suspect = self.history.operations.iter().rfind(|operation| {
            matches!(&operation.request, Request::Kv(write)
                if operation.called <= self.order.committed_by(revision)
                    && model::execute(self.log, revision - 1, operation, write).changes
                        == self.log.changes(revision))
        });
        let what = match suspect {
            Some(operation) if operation.may_be_applied() => "a write was applied twice",
            Some(_) => "a refused write was applied",
            None => "no request explains a change",
        };
        let why = format!(
            "{what}: revision {revision} has {}",
            records(self.log.changes(revision))
        );
        contradiction(Checker::Sessions, &why, suspect)
    }
}

/// Gives each revision a request of its own. Several deletes may fit a revision, and taking the
/// first could leave a later revision without its only cause. So this is a bipartite matching.
#[derive(Default)]
struct Matching {
    candidates: BTreeMap<i64, Vec<usize>>,
    assigned: BTreeMap<usize, i64>,
}

impl Matching {
    fn assign(&mut self, revision: i64, tried: &mut BTreeSet<usize>) -> bool {
        for request in self.candidates[&revision].clone() {
            let holder = self.assigned.get(&request).copied();
            if tried.insert(request) && holder.is_none_or(|other| self.assign(other, tried)) {
                self.assigned.insert(request, revision);
                return true;
            }
        }
        false
    }
}
