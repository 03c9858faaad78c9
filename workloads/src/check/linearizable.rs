//! Checks linearizability: is there one order of all operations, within their times, in which a
//! single copy of the store would have given the same answers?
//!
//! Checked: puts, linearizable gets, deletes and transactions. Every part of an answer counts:
//! value, version, create and mod revision, and the version that a failed condition reports. Writes
//! must be in the order of their revisions. An operation with an unknown outcome may have taken
//! effect at any time after its call, or never. Reads that may be stale ([`super::stale`]) and
//! ranges ([`super::ranges`]) are checked elsewhere.
//!
//! Two cases are checked less strictly. If the mod revision of a write with an unknown outcome
//! stays unknown, a condition on it may succeed or fail. And if such a write was overwritten before
//! anyone saw it, there need not be a free revision for it between its neighbours.

use std::fmt;

use super::model::{Live, Rev};
use super::partition::{Item, Partition, partitions};
use super::search::{Mode, Outcome, Stuck, search};
use crate::history::{History, Key};

/// Step limit of [`linearizable`] for one partition: about one second of work.
pub const STEPS_MAX: u64 = 10_000_000;

/// Number of prefix operations in an explanation.
const PREFIX_SHOWN: usize = 8;

/// Result of the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An order exists.
    Linearizable,
    /// No order exists.
    Violation(Box<Violation>),
    /// The step limit was reached. Contains the reason.
    Undecided(String),
}

impl Verdict {
    /// Whether an order certainly exists.
    #[must_use]
    pub fn is_linearizable(&self) -> bool {
        *self == Self::Linearizable
    }
}

/// Why a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The keys of the violation: one, or several that transactions connect.
    pub keys: Vec<Key>,
    /// The longest valid prefix that was found: `(client, id)` of each operation.
    pub prefix: Vec<(u64, u64)>,
    /// The operations of which one had to come next, but none fits: `(client, id)`.
    pub blocked: Vec<(u64, u64)>,
    /// Explanation, in several lines.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Checks a history, with [`STEPS_MAX`] steps for each partition.
#[must_use]
pub fn linearizable(history: &History) -> Verdict {
    linearizable_within(history, STEPS_MAX)
}

/// Checks a history, with at most `steps_max` steps for each of three searches of a partition.
/// Reports the violation of the first partition, by key.
#[must_use]
pub fn linearizable_within(history: &History, steps_max: u64) -> Verdict {
    let backwards = |operation: &&_| returned_before_called(operation);
    if let Some(operation) = history.operations.iter().find(backwards) {
        return Verdict::Undecided(format!("returned before it was called: {operation}"));
    }
    let mut verdict = Verdict::Linearizable;
    for partition in partitions(&history.operations) {
        match check_partition(&partition, steps_max) {
            Verdict::Linearizable => {}
            Verdict::Violation(violation) => return Verdict::Violation(violation),
            undecided @ Verdict::Undecided(_) => verdict = undecided,
        }
    }
    verdict
}

/// The pruned search usually finds an order if there is one. The lenient search usually proves that
/// there is none. The exact search handles the remaining cases.
fn check_partition(partition: &Partition<'_>, steps_max: u64) -> Verdict {
    let pruned = search(partition, Mode::Pruned, steps_max.div_ceil(10));
    if matches!(pruned, Outcome::Found) {
        return Verdict::Linearizable;
    }
    let lenient = search(partition, Mode::Lenient, steps_max);
    let outcome = match lenient {
        Outcome::Stuck(_) => lenient,
        Outcome::Found | Outcome::GaveUp => search(partition, Mode::Exact, steps_max),
    };
    match outcome {
        Outcome::Found => Verdict::Linearizable,
        Outcome::Stuck(stuck) => Verdict::Violation(Box::new(violation(partition, &stuck))),
        Outcome::GaveUp => Verdict::Undecided(gave_up(partition, steps_max)),
    }
}

fn returned_before_called(operation: &crate::history::Operation) -> bool {
    operation
        .return_ns
        .is_some_and(|return_ns| return_ns < operation.call_ns)
}

fn gave_up(partition: &Partition<'_>, steps_max: u64) -> String {
    let (operations, keys) = (partition.items.len(), key_list(partition));
    format!(
        "no order of {operations} operations on {keys} was found or ruled out in {steps_max} steps"
    )
}

fn violation(partition: &Partition<'_>, stuck: &Stuck) -> Violation {
    let names = |items: &[usize]| {
        let operations = items.iter().map(|item| partition.items[*item].operation);
        operations
            .map(|operation| (operation.client, operation.id))
            .collect()
    };
    Violation {
        keys: partition.keys.iter().map(|key| (*key).clone()).collect(),
        prefix: names(&stuck.prefix),
        blocked: names(&stuck.blocked),
        text: describe_history(partition, stuck),
    }
}

fn describe_history(partition: &Partition<'_>, stuck: &Stuck) -> String {
    let (placed, total) = (stuck.prefix.len(), partition.items.len());
    let mut lines = vec![
        format!("not linearizable on {}", key_list(partition)),
        format!("{placed} of {total} operations can be put in order; the last of them:"),
    ];
    let shown = &stuck.prefix[placed.saturating_sub(PREFIX_SHOWN)..];
    lines.extend(
        shown
            .iter()
            .map(|item| format!("  {}", partition.items[*item].operation)),
    );
    lines.push("the store then holds:".to_owned());
    let touched = |key: &usize| {
        stuck
            .blocked
            .iter()
            .any(|item| touches(&partition.items[*item], *key))
    };
    let keys = (0..partition.keys.len()).filter(touched);
    lines.extend(keys.map(|key| {
        format!(
            "  {}: {}",
            partition.keys[key],
            live(stuck.current[key].as_ref())
        )
    }));
    lines.push("one of these operations must be next, but none fits:".to_owned());
    for item in &stuck.blocked {
        let item = &partition.items[*item];
        lines.push(format!(
            "  {}{}",
            item.operation,
            blocking_write(partition, stuck, item)
        ));
    }
    lines.join("\n")
}

fn key_list(partition: &Partition<'_>) -> String {
    let shown: Vec<String> = partition
        .keys
        .iter()
        .take(6)
        .map(ToString::to_string)
        .collect();
    match partition.keys.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more keys", shown.join(", ")),
    }
}

fn touches(item: &Item<'_>, key: usize) -> bool {
    let acts = item.step.then.iter().chain(&item.step.otherwise);
    item.step.compares.iter().any(|(at, _)| *at == key)
        || acts.into_iter().any(|act| act.key() == key)
}

/// Names the write with a smaller revision that must come before a blocked write, if there is one.
fn blocking_write(partition: &Partition<'_>, stuck: &Stuck, item: &Item<'_>) -> String {
    let unplaced = partition
        .items
        .iter()
        .enumerate()
        .filter(|(at, _)| !stuck.prefix.contains(at));
    let earlier = unplaced
        .map(|(_, other)| other)
        .filter(|other| other.revision < item.revision);
    match earlier
        .filter(|other| other.revision.is_some())
        .min_by_key(|other| other.revision)
    {
        Some(other) => {
            let (client, id) = (other.operation.client, other.operation.id);
            format!(" (after the smaller revision of client {client} op {id})")
        }
        None => String::new(),
    }
}

fn live(live: Option<&Live>) -> String {
    let Some(Live {
        value,
        version,
        create,
        modified,
    }) = live
    else {
        return "nothing".to_owned();
    };
    let value = value.map_or("a value that no answer shows".to_owned(), |value| {
        value.to_string()
    });
    let (create, modified) = (revision(*create), revision(*modified));
    format!("{value} (version {version}, created at {create}, put at {modified})")
}

fn revision(rev: Rev) -> String {
    match (rev.lo, rev.hi) {
        (lo, hi) if lo == hi => lo.to_string(),
        (lo, u64::MAX) => format!("{lo} or later"),
        (lo, hi) => format!("{lo} to {hi}"),
    }
}
