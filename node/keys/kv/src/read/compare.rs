//! Evaluates one comparison of a transaction. Only one of values reads more than the index.

use super::{check_span, select};
use crate::command::{Compare, KeyValue, Relation, Target};
use crate::index::{KeyRange, ReadBudget};
use base::view::{Error, View};
use std::cmp::Ordering;

pub(crate) struct Comparison {
    compare: Compare,
    /// The keys that are not compared yet.
    rest: KeyRange,
    /// Whether it holds for the others; none if there are none.
    holds: Option<bool>,
}

impl Comparison {
    /// The error is a message for people.
    pub(crate) fn new(compare: &Compare) -> Result<Self, &'static str> {
        if Target::try_from(compare.target).is_err()
            || Relation::try_from(compare.relation).is_err()
        {
            return Err("unknown target or relation in a comparison");
        }
        check_span(&compare.key, &compare.range_end)?;
        Ok(Comparison {
            compare: compare.clone(),
            rest: KeyRange::new(&compare.key, &compare.range_end),
            holds: None,
        })
    }

    /// Whether it holds for all its keys; none if the budget ends first.
    pub(crate) fn advance(
        &mut self,
        view: &dyn View,
        budget: &mut ReadBudget,
    ) -> Result<Option<bool>, Error> {
        let is_complete = self.rest.walk(view, 0, budget, |key, version, budget| {
            let kv = if self.compare.target() == Target::Value {
                budget.charge_value(version.value_len as usize);
                version.load(view)?
            } else {
                version.without_value(key.clone())
            };
            Ok(*self.holds.insert(holds(Some(&kv), &self.compare)))
        })?;
        Ok(is_complete.then(|| self.holds.unwrap_or_else(|| holds(None, &self.compare))))
    }
}

/// Whether a comparison holds for a key; `None` if it does not exist.
fn holds(kv: Option<&KeyValue>, compare: &Compare) -> bool {
    let (target, relation) = (compare.target(), compare.relation());
    // A missing key has no value: it satisfies only `NotEqual`, for any value.
    let order = match (kv, target) {
        (None, Target::Value) => return relation == Relation::NotEqual,
        (Some(kv), Target::Value) => kv.value.cmp(&compare.value),
        (kv, target) => select::number(kv, target).cmp(&compare.number),
    };
    match relation {
        Relation::Equal => order == Ordering::Equal,
        Relation::NotEqual => order != Ordering::Equal,
        Relation::Greater => order == Ordering::Greater,
        Relation::Less => order == Ordering::Less,
    }
}
