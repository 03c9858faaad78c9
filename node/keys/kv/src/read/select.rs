//! Selections: the keys of a range that a read returns, and their order.

use crate::command::{KeyValue, Selection, Target};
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

    /// The order of two keys. Those with the same field are in ascending key order.
    pub(super) fn compare(&self, a: &KeyValue, b: &KeyValue) -> Ordering {
        let order = match self
            .sort_by
            .and_then(|target| Target::try_from(target).ok())
        {
            None => a.key.cmp(&b.key),
            Some(Target::Value) => a.value.cmp(&b.value),
            Some(target) => number(Some(a), target).cmp(&number(Some(b), target)),
        };
        let order = if self.is_descending {
            order.reverse()
        } else {
            order
        };
        order.then_with(|| a.key.cmp(&b.key))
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
