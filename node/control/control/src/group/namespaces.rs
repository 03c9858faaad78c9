//! How much the keys of each built-in service may grow, and when their history is compacted. Pure.
//!
//! Quotas come from the cluster's state, and the disk is this manager's own. So the leader puts the
//! limits into each command that may add keys, and all replicas check them against the exact size.

use base::disk_space::{Holding, Ledger, Reserves};
use base::knobs::Knobs;
use fleet::Fleet;
use kv::Access;
use kv::command::{CompactNamespace, NamespaceLimit};
use kv::namespace::{Namespace, namespace_of, stack_of};
use manager_api::NamespaceStatus;
use rt::Instant;
use service::builtin::QUOTA_BYTES_DEFAULT;
use service::share::Resource;
use state::command::Op;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Keys are in the store and in a snapshot, and the manager keeps room for another copy.
const DISK_FACTOR: u64 = 3;
/// A stack may hold this fraction of `Knobs::disk_low_bytes` for as long as the control log
/// accepts writes. Its locks and leader elections must not fail because others have filled the
/// disk.
const SMALL_DIVISOR: u64 = 64;
/// The most namespaces of one stack that belong to no service. Its API key can make them up.
const UNUSED_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Namespaces {
    /// Whether the applied state has any.
    pub(super) exist: bool,
    next_check: Instant,
    stored: BTreeMap<String, Namespace>,
    ledger: Ledger<String>,
    /// For each namespace, the size from which its history is compacted.
    history_bytes_max: BTreeMap<String, u64>,
    /// What was last derived from those two, in the order of the prefixes.
    pub(super) statuses: Arc<Vec<NamespaceStatus>>,
}

impl Namespaces {
    /// Whether to read them from the state now.
    pub(super) fn is_check_due(&mut self, now: Instant, knobs: &Knobs) -> bool {
        let is_due = (self.exist || !self.stored.is_empty()) && now >= self.next_check;
        if is_due {
            self.next_check = now.plus(knobs.disk_check);
        }
        is_due
    }

    /// `disk` has the size and the free space beyond what the control group has reserved.
    pub(super) fn update(
        &mut self,
        stored: BTreeMap<String, Namespace>,
        disk: Option<(u64, u64)>,
        fleet: &Fleet,
        knobs: &Knobs,
    ) {
        let before = std::mem::replace(&mut self.stored, stored);
        if let Some((size, free)) = disk {
            let holdings = self.stored.iter().map(|(prefix, namespace)| {
                let holding = Holding {
                    stack: stack_of(prefix).to_owned(),
                    bytes: namespace.bytes * DISK_FACTOR,
                    ..Holding::default()
                };
                (prefix.clone(), holding)
            });
            let reserves = Reserves::new(knobs.disk_low_bytes);
            self.ledger.update(reserves, size, free, holdings.collect());
        }

        let statuses = self.stored.iter().map(|(prefix, state)| NamespaceStatus {
            prefix: prefix.clone(),
            state: state.clone(),
            limit_bytes: self.limit(prefix, fleet, knobs),
        });
        let statuses = Vec::from_iter(statuses);

        let mut thresholds = BTreeMap::new();
        for status in &statuses {
            let prefix = &status.prefix;
            let bytes = status.state.bytes;
            // Other stacks can lower the limit. It counts only if the namespace has grown up to
            // it, where a compaction is better than refused writes.
            let has_grown = before.get(prefix).is_some_and(|old| old.bytes < bytes);
            let limit = if has_grown && bytes >= status.limit_bytes / 10 * 9 {
                status.limit_bytes
            } else {
                self.quota(prefix, fleet)
            };
            thresholds.insert(prefix.clone(), knobs.history_bytes.min(limit / 2));
        }
        self.history_bytes_max = thresholds;

        if *self.statuses != statuses {
            self.statuses = Arc::new(statuses);
        }
    }

    /// The limits of the namespaces to which `op` may add keys.
    pub(super) fn limits_for(&self, op: &Op, fleet: &Fleet, knobs: &Knobs) -> Vec<NamespaceLimit> {
        let prefixes: BTreeSet<&str> = match op {
            Op::Put(put) => namespace_of(&put.key).into_iter().collect(),
            Op::Txn(txn) if txn.has_put() => {
                let written = txn.ranges().filter(|(access, ..)| *access == Access::Write);
                written
                    .filter_map(|(_, key, _)| namespace_of(key))
                    .collect()
            }
            _ => return Vec::new(),
        };
        let limits = prefixes.into_iter().map(|prefix| NamespaceLimit {
            prefix: prefix.to_owned(),
            bytes: self.limit(prefix, fleet, knobs),
        });
        limits.collect()
    }

    /// The next compaction that the leader should propose. `compacted` is that of the store.
    ///
    /// A namespace loses history only for its own size, and half of its revisions at a time.
    pub(super) fn due(&self, latest: u64, compacted: u64) -> Option<CompactNamespace> {
        self.statuses.iter().find_map(|status| {
            let state = &status.state;
            let from = state.compacted.max(compacted);
            let history_bytes_max = *self.history_bytes_max.get(&status.prefix)?;
            let is_obsolete = state.bytes == 0 && state.compacted <= compacted;
            let revision = if !state.sweep_from.is_empty() || is_obsolete {
                0
            } else if state.history_bytes > history_bytes_max && from < latest {
                from + (latest - from).div_ceil(2)
            } else {
                return None;
            };
            let prefix = status.prefix.clone();
            Some(CompactNamespace { prefix, revision })
        })
    }

    fn limit(&self, prefix: &str, fleet: &Fleet, knobs: &Knobs) -> u64 {
        let stack = stack_of(prefix);
        let own = self.stored.get(prefix);
        let spec = fleet.builtin_service(prefix);
        if own.is_none() && spec.is_none() && self.unused_count(stack, fleet) >= UNUSED_MAX {
            return 0;
        }

        let held: u64 = self.of_stack(stack).map(|(_, state)| state.bytes).sum();
        let small = (knobs.disk_low_bytes / SMALL_DIVISOR).saturating_sub(held);
        let on_disk = (self.ledger.available(stack) / DISK_FACTOR).max(small);
        let own_bytes = own.map_or(0, |own| own.bytes);
        own_bytes
            .saturating_add(on_disk)
            .min(self.quota(prefix, fleet))
    }

    /// The limit of a namespace that does not depend on the disk.
    fn quota(&self, prefix: &str, fleet: &Fleet) -> u64 {
        let stack = stack_of(prefix);
        let others = self.of_stack(stack).filter(|(other, _)| *other != prefix);
        let others_bytes: u64 = others.map(|(_, state)| state.bytes).sum();
        let of_admin = fleet.quota(stack, Resource::KeyBytes);
        let of_admin = of_admin.map_or(u64::MAX, |quota| quota.saturating_sub(others_bytes));

        let spec = fleet.builtin_service(prefix);
        let of_service = spec.and_then(|spec| spec.builtin_settings.quota_bytes);
        of_service.unwrap_or(QUOTA_BYTES_DEFAULT).min(of_admin)
    }

    fn of_stack(&self, stack: &str) -> impl Iterator<Item = (&String, &Namespace)> {
        let range = format!("_stack/{stack}/")..format!("_stack/{stack}0");
        self.stored.range(range)
    }

    fn unused_count(&self, stack: &str, fleet: &Fleet) -> usize {
        let all = self.of_stack(stack);
        all.filter(|(prefix, _)| fleet.builtin_service(prefix).is_none())
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOG: &str = "_stack/hog/etcd/";
    const SHOP: &str = "_stack/shop/etcd/";
    const DISK: u64 = 10 << 30;

    fn with_bytes(bytes: u64, history_bytes: u64) -> Namespace {
        Namespace {
            bytes,
            history_bytes,
            ..Namespace::default()
        }
    }

    #[test]
    fn a_stack_stops_at_its_quota_or_its_disk_space_and_others_go_on() {
        let fleet = Fleet::default();
        let knobs = Knobs::default();
        for free in [DISK, 3 << 30] {
            let mut namespaces = Namespaces::default();
            let mut held = 1;
            loop {
                let stored = [(HOG, held), (SHOP, 100 << 20)];
                let stored =
                    stored.map(|(prefix, bytes)| (prefix.to_owned(), with_bytes(bytes, 0)));
                let disk = Some((DISK, free - held * DISK_FACTOR));
                namespaces.update(stored.into(), disk, &fleet, &knobs);
                let limit = namespaces.limit(HOG, &fleet, &knobs);
                if limit <= held {
                    break;
                }
                held = limit.min(held + (50 << 20));
            }

            assert_eq!(held == QUOTA_BYTES_DEFAULT, free == DISK);
            assert!(namespaces.limit(SHOP, &fleet, &knobs) > 140 << 20);
        }
    }

    #[test]
    fn only_its_own_size_costs_a_namespace_history() {
        let fleet = Fleet::default();
        let knobs = Knobs::default();
        let mut namespaces = Namespaces::default();
        let large = knobs.history_bytes + 1;
        for (hog_bytes, expected) in [(large - 1, None), (large, Some((HOG.to_owned(), 60)))] {
            let stored = [(HOG, hog_bytes), (SHOP, 1 << 20)];
            let stored =
                stored.map(|(prefix, bytes)| (prefix.to_owned(), with_bytes(bytes, bytes)));
            namespaces.update(stored.into(), None, &fleet, &knobs);

            let due = namespaces.due(100, 20);
            assert_eq!(due.map(|due| (due.prefix, due.revision)), expected);
        }
    }

    #[test]
    fn a_full_disk_costs_history_only_if_the_namespace_grows() {
        let fleet = Fleet::default();
        let knobs = Knobs::default();
        let mut namespaces = Namespaces::default();
        for (mib, is_due) in [(60, false), (60, false), (61, true)] {
            let stored = [(SHOP.to_owned(), with_bytes(mib << 20, 50 << 20))];
            namespaces.update(stored.into(), Some((100 << 30, 0)), &fleet, &knobs);
            assert_eq!(namespaces.due(100, 20).is_some(), is_due);
        }
    }
}
