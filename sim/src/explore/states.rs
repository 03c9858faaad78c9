//! The abstract states that a run passes through.
//!
//! A state is the set of managers without their names: each with its role, whether its term is the
//! newest, whether it is paused, and its faults under way. It is combined with what happens in it:
//! a rare event of a node, such as a transfer or a snapshot, or a probe. Log lines and failures are
//! not used, so a planted bug shows only through what the nodes do.

use crate::report::Report;
use crate::runner::{Job, simulate};
use crate::timeline::{FaultKind, State};
use rt::Event;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// None unless the run of this process is a part of a guided search.
static TRACKER: Mutex<Option<Tracker>> = Mutex::new(None);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct States {
    /// The virtual time from which the times of steps count.
    pub start: Option<Duration>,
    /// When each state was first reached after that, by its hash.
    pub first: BTreeMap<u64, Duration>,
}

#[derive(Default)]
pub(crate) struct Tracker {
    states: States,
    nodes: BTreeMap<String, Node>,
}

#[derive(Default)]
struct Node {
    state: u8,
    term: u64,
    is_paused: bool,
    /// The end of the last fault of each kind.
    faults: BTreeMap<u8, Duration>,
}

/// Makes a run, and reports its states.
pub(super) fn simulate_tracked(job: &Job) -> Report {
    let lock = || TRACKER.lock().unwrap_or_else(PoisonError::into_inner);
    *lock() = Some(Tracker::default());
    let mut report = simulate(job);
    report.states = lock().take().map(|tracker| tracker.states);
    report
}

/// Calls `change` if this run is tracked.
pub(crate) fn track(change: impl FnOnce(&mut Tracker)) {
    if let Some(tracker) = &mut *TRACKER.lock().unwrap_or_else(PoisonError::into_inner) {
        change(tracker);
    }
}

impl Tracker {
    pub(crate) fn on_start(&mut self, at: Duration) {
        self.states.start.get_or_insert(at);
    }

    pub(crate) fn on_state(&mut self, at: Duration, place: &str, state: State) {
        let node = self.node(place);
        let before = node.state;
        node.is_paused = state == State::Paused;
        if !matches!(state, State::Paused | State::Resumed) {
            node.state = state as u8;
        }
        self.reach(at, (before, state as u8));
    }

    pub(crate) fn on_fault(&mut self, place: &str, kind: FaultKind, from: Duration, to: Duration) {
        self.node(place).faults.insert(kind as u8, to);
        self.reach(from, kind as u8);
    }

    pub(crate) fn on_event(&mut self, at: Duration, place: &str, event: &Event) {
        let (node, is_control) = (self.node(place), !event.is_of_other_group());
        let mut new_role = None;
        if let Event::RoleChanged { term, role, .. } = event {
            new_role = Some(*role as u8);
            if is_control {
                node.term = term.0;
            }
        }
        let what = (
            std::mem::discriminant(event),
            new_role,
            is_control,
            node.state,
        );
        self.reach(at, what);
    }

    /// Records `what` by itself, and together with the state of the cluster.
    pub(crate) fn reach(&mut self, at: Duration, what: impl Hash) {
        let Some(since) = self.states.start.and_then(|start| at.checked_sub(start)) else {
            return;
        };
        let newest = self.nodes.values().map(|node| node.term).max();
        let mut nodes = Vec::from_iter(self.nodes.values().map(|node| {
            let faults = node.faults.iter().filter(|(_, end)| **end > at);
            let faults: u32 = faults.map(|(kind, _)| 1_u32 << kind).sum();
            (
                node.state,
                Some(node.term) == newest,
                node.is_paused,
                faults,
            )
        }));
        nodes.sort_unstable();
        // Otherwise large clusters, which cost most, would have nearly all states.
        nodes.dedup();
        let mut hasher = xxhash_rust::xxh3::Xxh3::new();
        what.hash(&mut hasher);
        self.states.first.entry(hasher.finish()).or_insert(since);
        nodes.hash(&mut hasher);
        self.states.first.entry(hasher.finish()).or_insert(since);
    }

    fn node(&mut self, place: &str) -> &mut Node {
        self.nodes.entry(place.to_owned()).or_default()
    }
}
