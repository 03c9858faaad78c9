//! Selections: the keys of a range that a read returns, and their order.

use super::command::{KeyValue, Selection, Target};
use std::cmp::Ordering;

impl Selection {
    /// Whether the keys are returned as they are stored: ascending by key.
    pub(super) fn is_in_key_order(&self) -> bool {
        self.sort_by.is_none() && !self.is_descending
    }

    /// Whether the order depends on the values.
    pub(super) fn needs_values(&self) -> bool {
        self.sort_by == Some(Target::Value as i32)
    }

    /// Whether the key is within the limits for revisions.
    pub(super) fn includes(&self, kv: &KeyValue) -> bool {
        let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
        is_within(
            kv.mod_revision,
            self.mod_revision_min,
            self.mod_revision_max,
        ) && is_within(
            kv.create_revision,
            self.create_revision_min,
            self.create_revision_max,
        )
    }

    /// Sorts keys that are in key order. Keys with the same field stay in this order.
    pub(super) fn sort(&self, kvs: &mut [KeyValue]) {
        let target = self
            .sort_by
            .and_then(|target| Target::try_from(target).ok());
        let compare = |a: &KeyValue, b: &KeyValue| match target {
            None => a.key.cmp(&b.key),
            Some(Target::Value) => a.value.cmp(&b.value),
            Some(target) => number(Some(a), target).cmp(&number(Some(b), target)),
        };
        if self.is_descending {
            kvs.sort_by(|a, b| Ordering::reverse(compare(a, b)));
        } else {
            kvs.sort_by(compare);
        }
    }
}

/// The number that a comparison or an order reads; zero for a missing key.
pub(super) fn number(kv: Option<&KeyValue>, target: Target) -> u64 {
    kv.map_or(0, |kv| match target {
        Target::Version => kv.version,
        Target::CreateRevision => kv.create_revision,
        Target::ModRevision => kv.mod_revision,
        Target::Lease => kv.lease,
        Target::Value => 0,
    })
}
