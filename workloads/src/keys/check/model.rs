//! The reference model of the key-value store: what a request does to the keys of one revision.

use crate::keys::history::{Api, Operation, Rejection, Reply, Role, leaves, steps};
use crate::keys::log::deletion;
use crate::keys::{ChangeLog, contains};
use bytes::Bytes;
use etcd::messages::{self as pb, CompareResult, KeyValue, SortOrder, SortTarget, TargetUnion};

/// The default limits of a manager.
pub(crate) const KEY_BYTES_MAX: usize = 4 << 10;
pub(crate) const TXN_STEPS_MAX: usize = 128;

#[derive(Default)]
pub(super) struct Effect {
    pub(super) reply: Reply,
    /// The changes of the next revision, in order.
    pub(super) changes: Vec<KeyValue>,
    /// If there are any, the request fails with one of them and changes nothing.
    pub(super) rejections: Vec<Rejection>,
    /// The leases that must exist. That does not follow from the revision.
    pub(super) leases: Vec<i64>,
    /// The revisions that must not be compacted.
    pub(super) old_revisions: Vec<i64>,
}

/// Executes `request`, with the API, the role and the options of `operation`.
pub(super) fn execute(
    log: &ChangeLog,
    revision: i64,
    operation: &Operation,
    request: &pb::Operation,
) -> Effect {
    let mut model = Model {
        log,
        revision,
        operation,
        effect: Effect::default(),
    };
    model.require(is_valid(request), Rejection::Invalid);
    model.require(is_permitted(request, operation.role), Rejection::Forbidden);
    model.effect.reply = model.step(request);
    model.effect
}

struct Model<'a> {
    log: &'a ChangeLog,
    /// The revision before the request.
    revision: i64,
    operation: &'a Operation,
    effect: Effect,
}

impl Model<'_> {
    fn step(&mut self, request: &pb::Operation) -> Reply {
        match request {
            pb::Operation::Range(range) => self.range(range),
            pb::Operation::Put(put) => self.put(put),
            pb::Operation::DeleteRange(delete) => self.delete(delete),
            pb::Operation::Txn(txn) => self.txn(txn),
        }
    }

    fn range(&mut self, range: &pb::RangeRequest) -> Reply {
        self.require(range.revision <= self.revision, Rejection::FutureRevision);
        let mut kvs = if range.revision > 0 {
            self.effect.old_revisions.push(range.revision);
            self.stored(&range.key, &range.range_end, range.revision)
        } else {
            self.current(&range.key, &range.range_end)
        };
        let mut count = kvs.len() as i64;
        let is_within = |revision, min, max| revision >= min && (max <= 0 || revision <= max);
        kvs.retain(|kv| {
            !range.count_only
                && is_within(
                    kv.mod_revision,
                    range.min_mod_revision,
                    range.max_mod_revision,
                )
                && is_within(
                    kv.create_revision,
                    range.min_create_revision,
                    range.max_create_revision,
                )
        });
        kvs.sort_by(|a, b| {
            let order = match range.sort_target() {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                SortTarget::Value => a.value.cmp(&b.value),
            };
            if range.sort_order() == SortOrder::Descend {
                order.reverse()
            } else {
                order
            }
        });
        let more = range.limit > 0 && kvs.len() as i64 > range.limit;
        if more {
            kvs.truncate(range.limit as usize);
        }
        // The HTTP API stops counting at the first key after a page.
        if more && self.is_http() {
            count = range.limit + 1;
        }
        if range.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        Reply::Range { kvs, more, count }
    }

    fn put(&mut self, put: &pb::PutRequest) -> Reply {
        self.check_conditions(&put.key);
        let prev = self.log.get(&put.key, self.revision);
        self.require(
            prev.is_some() || !(put.ignore_value || put.ignore_lease),
            Rejection::KeyNotFound,
        );
        let mut kv = prev.cloned().unwrap_or_else(|| KeyValue {
            key: put.key.clone(),
            create_revision: self.revision + 1,
            ..KeyValue::default()
        });
        kv.version += 1;
        kv.mod_revision = self.revision + 1;
        if !put.ignore_value {
            kv.value = put.value.clone();
        }
        if !put.ignore_lease {
            kv.lease = put.lease;
        }
        if put.lease != 0 {
            self.effect.leases.push(put.lease);
        }
        let written = self.is_http().then_some((kv.version, kv.create_revision));
        self.effect.changes.push(kv);
        Reply::Put {
            prev: prev.filter(|_| put.prev_kv).cloned(),
            written,
        }
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) -> Reply {
        self.check_conditions(&delete.key);
        let mut kvs = self.current(&delete.key, &delete.range_end);
        let limit = self.operation.delete_limit.unwrap_or(u64::MAX) as usize;
        let more = kvs.len() > limit;
        kvs.truncate(limit);
        let deletions = kvs.iter().map(|kv| deletion(&kv.key, self.revision + 1));
        self.effect.changes.extend(deletions);
        Reply::Delete {
            deleted: kvs.len() as i64,
            prev: if delete.prev_kv { kvs } else { Vec::new() },
            more,
        }
    }

    fn txn(&mut self, txn: &pb::TxnRequest) -> Reply {
        // Over HTTP, a transaction without steps needs a role for the whole cluster.
        let is_unscoped = self.is_http() && txn.success.is_empty() && txn.failure.is_empty();
        self.require(
            !is_unscoped || self.operation.role == Role::Admin,
            Rejection::Forbidden,
        );
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let branch = if succeeded {
            &txn.success
        } else {
            &txn.failure
        };
        let steps = steps(branch).map(|step| {
            let reply = self.step(step);
            let has_header = !self.is_http() && !matches!(step, pb::Operation::Txn(_));
            let revision = self.revision + i64::from(!self.effect.changes.is_empty());
            (if has_header { revision } else { 0 }, reply)
        });
        Reply::Txn {
            succeeded,
            steps: steps.collect(),
        }
    }

    /// Even a nested comparison sees the keys as they were before the request.
    fn holds(&self, compare: &pb::Compare) -> bool {
        let mut kvs = self.stored(&compare.key, &compare.range_end, self.revision);
        if kvs.is_empty() {
            if compare.target() == pb::CompareTarget::Value {
                return self.is_http() && compare.result() == CompareResult::NotEqual;
            }
            kvs.push(KeyValue::default());
        }
        kvs.iter().all(|kv| {
            let order = match &compare.target_union {
                None => kv.version.cmp(&0),
                Some(TargetUnion::Version(version)) => kv.version.cmp(version),
                Some(TargetUnion::CreateRevision(revision)) => kv.create_revision.cmp(revision),
                Some(TargetUnion::ModRevision(revision)) => kv.mod_revision.cmp(revision),
                Some(TargetUnion::Value(value)) => kv.value.cmp(value),
                Some(TargetUnion::Lease(lease)) => kv.lease.cmp(lease),
            };
            match compare.result() {
                CompareResult::Equal => order.is_eq(),
                CompareResult::Greater => order.is_gt(),
                CompareResult::Less => order.is_lt(),
                CompareResult::NotEqual => order.is_ne(),
            }
        })
    }

    fn check_conditions(&mut self, key: &[u8]) {
        let wanted = self.operation.conditions;
        let kv = self
            .log
            .get(key, self.revision)
            .cloned()
            .unwrap_or_default();
        let has_number = wanted.if_version.is_some() || wanted.if_mod_revision.is_some();
        self.require(!(wanted.if_absent && has_number), Rejection::Invalid);
        let holds = (!wanted.if_absent || kv.version == 0)
            && wanted
                .if_version
                .is_none_or(|version| version as i64 == kv.version)
            && wanted
                .if_mod_revision
                .is_none_or(|revision| revision.0 as i64 == kv.mod_revision);
        self.require(holds, Rejection::Precondition);
    }

    fn stored(&self, start: &Bytes, end: &Bytes, revision: i64) -> Vec<KeyValue> {
        self.log
            .range(start.clone(), end.clone(), revision)
            .cloned()
            .collect()
    }

    /// A range with the changes of the earlier steps.
    fn current(&self, start: &Bytes, end: &Bytes) -> Vec<KeyValue> {
        let (mut kvs, changes) = (self.stored(start, end, self.revision), &self.effect.changes);
        kvs.retain(|kv| changes.iter().all(|change| change.key != kv.key));
        let written = changes
            .iter()
            .filter(|kv| kv.version > 0 && contains(start, end, &kv.key));
        kvs.extend(written.cloned());
        kvs.sort_by(|a, b| a.key.cmp(&b.key));
        kvs
    }

    fn require(&mut self, holds: bool, otherwise: Rejection) {
        if !holds {
            self.effect.rejections.push(otherwise);
        }
    }

    fn is_http(&self) -> bool {
        self.operation.api == Api::Http
    }
}

/// Removes the records, as a session does before it stores a large response.
pub(super) fn remove_records(reply: &mut Reply) {
    match reply {
        Reply::Put { prev, .. } => *prev = None,
        Reply::Range { kvs, .. } | Reply::Delete { prev: kvs, .. } => kvs.clear(),
        Reply::Txn { steps, .. } => steps.iter_mut().for_each(|(_, step)| remove_records(step)),
        _ => {}
    }
}

fn is_valid(request: &pb::Operation) -> bool {
    let is_key = |key: &Bytes| (1..=KEY_BYTES_MAX).contains(&key.len());
    match request {
        // The page after a key of the greatest length begins at a longer one.
        pb::Operation::Range(range) => SortOrder::is_valid(range.sort_order),
        pb::Operation::Put(put) => {
            is_key(&put.key)
                && (!put.ignore_value || put.value.is_empty())
                && (!put.ignore_lease || put.lease == 0)
        }
        pb::Operation::DeleteRange(delete) => is_key(&delete.key),
        pb::Operation::Txn(txn) => [&txn.success, &txn.failure].into_iter().all(|branch| {
            branch.len() <= TXN_STEPS_MAX
                && steps(branch).enumerate().all(|(index, step)| {
                    is_valid(step)
                        && !steps(&branch[..index]).any(|earlier| conflict(earlier, step))
                })
        }),
    }
}

/// Whether one step may put a key that the other puts or deletes.
pub(crate) fn conflict(a: &pb::Operation, b: &pb::Operation) -> bool {
    use pb::Operation::{DeleteRange, Put, Txn};
    match (a, b) {
        (txn @ Txn(_), other) | (other, txn @ Txn(_)) => {
            leaves(txn).iter().any(|leaf| conflict(leaf, other))
        }
        (Put(a), Put(b)) => a.key == b.key,
        (Put(put), DeleteRange(delete)) | (DeleteRange(delete), Put(put)) => {
            contains(&delete.key, &delete.range_end, &put.key)
        }
        _ => false,
    }
}

fn is_permitted(request: &pb::Operation, role: Role) -> bool {
    match request {
        pb::Operation::Range(range) => role.may_read(&range.key, &range.range_end),
        pb::Operation::Put(put) => role.may_write(&put.key, b""),
        pb::Operation::DeleteRange(delete) => role.may_write(&delete.key, &delete.range_end),
        pb::Operation::Txn(txn) => {
            txn.compare
                .iter()
                .filter(|compare| !always_holds(compare))
                .all(|compare| role.may_read(&compare.key, &compare.range_end))
                && steps(&txn.success)
                    .chain(steps(&txn.failure))
                    .all(|step| is_permitted(step, role))
        }
    }
}

/// Such a comparison reads no key and reveals nothing, so it needs no permission.
fn always_holds(compare: &pb::Compare) -> bool {
    use TargetUnion::{CreateRevision, ModRevision, Version};
    matches!(
        compare.target_union,
        Some(Version(..0) | CreateRevision(..0) | ModRevision(..0))
    ) && matches!(
        compare.result(),
        CompareResult::Greater | CompareResult::NotEqual
    )
}
