//! Runs all checkers of [`crate::check`] on the history of one run and collects findings and
//! measures.
//!
//! Pure. The history checkers do not know keys with leases,
//! which are deleted by expiry. So these keys are checked here, against the time to live that their
//! clients requested.

use crate::check::{self, Finding, StaleRules, Verdict, WatchStep};
use crate::clients::{ClientHistory, LeaseRecord};
use crate::history::{
    Consistency, Entry, Event, History, Input, Key, Operation, Output, TxnResult,
};
use scenarios::{Checker, Failure, failure};
use std::collections::BTreeMap;

/// Results of all checkers.
#[derive(Clone, Debug, Default)]
pub struct CheckResults {
    /// Measured values by name.
    pub measures: BTreeMap<String, f64>,
    pub failures: Vec<Failure>,
    /// Rare events that were seen. An event can occur more than once.
    pub probes: Vec<&'static str>,
}

/// Input of the checkers.
pub struct CheckInput<'a> {
    /// History of the clients.
    pub client_history: &'a ClientHistory,
    /// All changes, in order.
    pub log: &'a [Event],
    /// All keys at the end.
    pub final_state: &'a BTreeMap<Key, Entry>,
    /// Largest compacted revision.
    pub compacted: u64,
}

/// Whether a key has a lease. The history checkers do not know such keys.
fn is_leased(key: &Key) -> bool {
    key.0.starts_with("lease-")
}

/// Runs all checkers.
pub fn check_history(evidence: &CheckInput<'_>) -> CheckResults {
    let mut judged = CheckResults::default();
    let history = History {
        operations: evidence.client_history.operations.clone(),
    };
    let log: Vec<Event> = evidence
        .log
        .iter()
        .filter(|event| !is_leased(&event.key))
        .cloned()
        .collect();
    let finals: BTreeMap<Key, Entry> = evidence
        .final_state
        .iter()
        .filter(|(key, _)| !is_leased(key))
        .map(|(key, entry)| (key.clone(), *entry))
        .collect();
    match check::linearizable(&history) {
        Verdict::Linearizable => {}
        Verdict::Violation(violation) => {
            judged.fail(failure!(Linearizable, "not linearizable: {violation}"))
        }
        Verdict::Undecided(why) => judged.fail(failure!("linearizability undecided: {why}")),
    }
    judged.count(
        Checker::Durability,
        "acknowledged_writes_lost",
        check::durability(&history, &log, &finals),
    );
    judged.count(
        Checker::Revisions,
        "revisions_out_of_order",
        check::revisions(&history),
    );
    judged.count(
        Checker::Sessions,
        "writes_done_twice",
        check::sessions(&history, &log),
    );
    judged.count(
        Checker::Ranges,
        "ranges_inconsistent",
        check::ranges(&history, &log),
    );
    // Ages are in whole milliseconds. In simulations and on one machine, clients and nodes share a
    // clock.
    let rules = StaleRules {
        tolerance_ns: 2_000_000,
        exact: true,
    };
    judged.count(
        Checker::Freshness,
        "stale_reads_unlabelled",
        check::stale(&history, &log, rules),
    );
    let mut gaps = Vec::new();
    for record in &evidence.client_history.watches {
        // Watchers also receive the keys with leases.
        gaps.extend(check::watch(record, evidence.log, evidence.compacted));
    }
    judged.count(Checker::Watches, "watch_gaps", gaps);
    judged.leases(&evidence.client_history.leases);
    let slowest_ms = evidence.client_history.slowest_write_ns as f64 / 1e6;
    judged
        .measures
        .insert("slowest_write_ms".to_owned(), slowest_ms);
    let mut read = history.operations.iter();
    if read.any(|operation| matches!(operation.input, Input::Range { .. })) {
        judged.probes.push("a range was read page by page");
    }
    let events = evidence
        .client_history
        .watches
        .iter()
        .flat_map(|watch| &watch.steps);
    let seen = events
        .filter(|step| matches!(step, WatchStep::Event(_)))
        .count();
    if seen > 0 {
        judged.probes.push("a watcher saw changes");
    }
    if evidence.compacted > 1 {
        judged.probes.push("history was compacted");
    }
    if evidence.client_history.failovers > 0 {
        judged.probes.push("a client switched to the new leader");
    }
    judged.probes.extend(rare_answers(evidence.client_history));
    judged
}

/// The probes for answers that clients get only in some runs.
fn rare_answers(history: &ClientHistory) -> Vec<&'static str> {
    let mut steps = history.watches.iter().flat_map(|watch| &watch.steps);
    let mut codes = history.errors.keys();
    let has_previous = |operation: &Operation| match &operation.output {
        Output::TxnOk { results, .. } => {
            matches!(
                results[..],
                [TxnResult::Get(Some(_)), TxnResult::Put { .. }]
            )
        }
        _ => false,
    };
    let is_old_read = |operation: &Operation| {
        matches!(
            operation.input,
            Input::Range {
                consistency: Consistency::Local,
                ..
            }
        )
    };
    let probes = [
        (
            history.operations.iter().any(is_old_read),
            "a range was read at an old revision",
        ),
        (
            history.operations.iter().any(has_previous),
            "a write returned a previous value",
        ),
        (
            history.covered_by_snapshot > 0,
            "a deposed leader installed a snapshot while a client waited",
        ),
        (
            steps.any(|step| matches!(step, WatchStep::Compacted { .. })),
            "a watcher fell behind the compacted history",
        ),
        (
            codes.any(|code| code.starts_with("SessionUnknown")),
            "a write found its session evicted",
        ),
    ];
    probes
        .into_iter()
        .filter_map(|(is_hit, probe)| is_hit.then_some(probe))
        .collect()
}

impl CheckResults {
    fn fail(&mut self, what: Failure) {
        self.failures.push(what);
    }

    /// Adds the findings of one checker as a measure and as failures.
    fn count(&mut self, checker: Checker, name: &str, findings: Vec<Finding>) {
        self.measures.insert(name.to_owned(), findings.len() as f64);
        for finding in findings {
            let (checker, text) = (Some(checker), format!("{name}: {finding}"));
            self.fail(Failure { checker, text });
        }
    }

    /// Counts leases whose key was deleted before the time to live was over.
    fn leases(&mut self, leases: &[LeaseRecord]) {
        let mut early = 0.0;
        for lease in leases {
            let Some(gone_ns) = lease.gone_ns else {
                continue;
            };
            self.probes.push("a lease ended");
            // Up to 500 ppm of drift on both clocks, and the resolution of timers.
            let tolerance = lease.ttl_ns / 500 + 2_000_000;
            if gone_ns + tolerance < lease.renewed_ns + lease.ttl_ns {
                early += 1.0;
                let short = (lease.renewed_ns + lease.ttl_ns - gone_ns) / 1_000_000;
                self.fail(failure!(
                    Leases,
                    "the lease of {} ended {short} ms early",
                    lease.key
                ));
            }
        }
        self.measures.insert("leases_ended_early".to_owned(), early);
    }
}
