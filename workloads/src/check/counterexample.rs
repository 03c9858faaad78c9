//! Reduces a history that is not linearizable to the few operations that show it.
//!
//! Removing operations while the check still fails would prove nothing: a correct read fails it,
//! too, when its write is removed. So this module looks for two answers that contradict each other
//! in the whole history. If there are none, it shows where the search for an order ended.

use super::{Verdict, Violation, linearizable};
use crate::history::{Consistency, History, Input, Key, Operation, Output, ValueId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counterexample {
    /// `(client, id)` of the operations that the wrong ones contradict.
    pub context: Vec<(u64, u64)>,
    /// The operations whose answers are impossible after those.
    pub wrong: Vec<(u64, u64)>,
    pub reason: String,
}

/// None unless the history is certainly not linearizable.
#[must_use]
pub fn counterexample(history: &History) -> Option<Counterexample> {
    contradiction(history).or_else(|| match linearizable(history) {
        Verdict::Violation(violation) => Some(end_of_search(history, &violation)),
        Verdict::Linearizable | Verdict::Undecided(_) => None,
    })
}

/// What an answer says about one key.
struct Observation<'a> {
    operation: &'a Operation,
    return_ns: u64,
    /// The revision that changed the key last; none if a read did not find the key.
    revision: Option<u64>,
    value: Option<ValueId>,
    is_write: bool,
}

impl Observation<'_> {
    fn describe(&self) -> String {
        let (client, revision) = (self.operation.client, self.revision.unwrap_or_default());
        match (self.is_write, self.value) {
            (true, Some(value)) => format!("c{client} wrote {value} at revision {revision}"),
            (true, None) => format!("c{client} deleted the key at revision {revision}"),
            (false, Some(value)) => format!("c{client} read {value} of revision {revision}"),
            (false, None) => format!("c{client} did not find the key"),
        }
    }
}

/// The observations of each key, in the order of their answers.
fn observations(history: &History) -> BTreeMap<&Key, Vec<Observation<'_>>> {
    let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for operation in &history.operations {
        let is_checked = match operation.input {
            Input::Get { consistency, .. } => consistency == Consistency::Linearizable,
            Input::Range { .. } => false,
            _ => true,
        };
        let Some(return_ns) = operation.known_at_ns().filter(|_| is_checked) else {
            continue;
        };
        let mut add = |key, revision, value, is_write| {
            by_key.entry(key).or_default().push(Observation {
                operation,
                return_ns,
                revision,
                value,
                is_write,
            });
        };
        for (key, value) in operation.acknowledged_writes() {
            add(key, operation.write_revision(), value, true);
        }
        for (key, entry) in operation.seen_entries() {
            add(key, Some(entry.mod_revision), Some(entry.value), false);
        }
        if let (Input::Get { key, .. }, Output::Value { entry: None, .. })
        | (Input::Delete { key, .. }, Output::DeleteOk { existed: false, .. }) =
            (&operation.input, &operation.output)
        {
            add(key, None, None, false);
        }
    }
    for all in by_key.values_mut() {
        all.sort_by_key(|observation| observation.return_ns);
    }
    by_key
}

/// The first answer that contradicts one that was given before its call.
fn contradiction(history: &History) -> Option<Counterexample> {
    let by_key = observations(history);
    let first_of_each = by_key.iter().filter_map(|(key, all)| {
        all.iter().find_map(|later| {
            let before = all
                .iter()
                .take_while(|observation| observation.return_ns < later.operation.call_ns);
            let newest =
                before.max_by_key(|observation| (observation.revision, observation.is_write))?;
            let rule = broken_rule(history, key, newest, later)?;
            Some((key, newest, later, rule))
        })
    });
    let (key, newest, later, rule) =
        first_of_each.min_by_key(|(_, _, later, _)| later.return_ns)?;
    let (first, second) = (newest.describe(), later.describe());
    Some(Counterexample {
        context: vec![id(newest.operation)],
        wrong: vec![id(later.operation)],
        reason: format!(
            "Key {key}: {first}. In a request that began after that answer, {second}. {rule}"
        ),
    })
}

fn broken_rule(
    history: &History,
    key: &Key,
    earlier: &Observation<'_>,
    later: &Observation<'_>,
) -> Option<&'static str> {
    let known = earlier.revision?;
    let Some(revision) = later.revision else {
        let may_explain = |operation: &Operation| {
            let is_newer = operation.write_revision() > Some(known);
            operation.call_ns <= later.return_ns
                && (operation.possible_writes().contains(&(key, None))
                    || is_newer && operation.acknowledged_writes().contains(&(key, None)))
        };
        let is_lost = earlier.value.is_some() && !history.operations.iter().any(may_explain);
        return is_lost.then_some("No request can have deleted it in between.");
    };
    if later.is_write {
        (revision <= known).then_some("A later write must get a higher revision.")
    } else if revision < known {
        Some("A linearizable read must not return an older state.")
    } else {
        let differs = revision == known && later.value != earlier.value;
        differs.then_some("A key has one value at one revision.")
    }
}

/// The operations of which none can be the next, and the last writes to their keys.
fn end_of_search(history: &History, violation: &Violation) -> Counterexample {
    let by_id: BTreeMap<_, _> = history
        .operations
        .iter()
        .map(|operation| (id(operation), operation))
        .collect();
    let keys = violation
        .blocked
        .iter()
        .flat_map(|id| by_id[id].input.keys());
    let last_write = |key: &Key| {
        violation.prefix.iter().copied().rfind(|id| {
            let writes = [by_id[id].acknowledged_writes(), by_id[id].possible_writes()];
            writes.iter().flatten().any(|(written, _)| *written == key)
        })
    };
    let mut context: Vec<_> = keys.filter_map(last_write).collect();
    context.sort_unstable();
    context.dedup();
    Counterexample {
        context,
        wrong: violation.blocked.clone(),
        reason: format!(
            "{} operations can be put in order. One of the marked operations must be next, but none of their answers fits the last write of its key.",
            violation.prefix.len()
        ),
    }
}

fn id(operation: &Operation) -> (u64, u64) {
    (operation.client, operation.id)
}
