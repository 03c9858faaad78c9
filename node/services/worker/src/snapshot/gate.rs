//! Keeps the worker from starting processes that could write to a volume during its snapshot. A
//! freeze only covers the processes that exist.

use base::sync::lock;
use rt::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker_protocol::assignment::Assignment;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Names of volume directories.
pub(super) type Dirs = BTreeSet<String>;

#[derive(Clone)]
pub(crate) struct Gate {
    clock: Clock,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    closed: Dirs,
    passes: BTreeMap<String, usize>,
}

/// Delays snapshots of a task's volumes until it is dropped.
pub(crate) struct Pass {
    gate: Gate,
    dirs: Dirs,
}

impl Gate {
    pub(crate) fn new(clock: Clock) -> Self {
        Gate {
            clock,
            state: Arc::default(),
        }
    }

    /// Waits until a process of this task may start.
    pub(crate) fn enter(&self, assignment: &Assignment) -> impl Future<Output = Pass> + use<> {
        let (gate, dirs) = (self.clone(), writable_dirs(assignment));
        async move {
            while !gate.try_enter(&dirs) {
                gate.clock.sleep(POLL_INTERVAL).await;
            }
            Pass { gate, dirs }
        }
    }

    /// Closes the gate for exactly these volumes: there is one snapshot at a time.
    pub(super) fn set_closed(&self, dirs: Dirs) {
        lock(&self.state).closed = dirs;
    }

    pub(super) fn has_passes(&self, dir: &str) -> bool {
        lock(&self.state)
            .passes
            .get(dir)
            .is_some_and(|held| *held > 0)
    }

    fn try_enter(&self, dirs: &Dirs) -> bool {
        let mut state = lock(&self.state);
        if !state.closed.is_disjoint(dirs) {
            return false;
        }
        for dir in dirs {
            *state.passes.entry(dir.clone()).or_default() += 1;
        }
        true
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let mut state = lock(&self.gate.state);
        for dir in &self.dirs {
            *state.passes.get_mut(dir).expect("counted on entry") -= 1;
        }
    }
}

pub(super) fn writable_dirs(assignment: &Assignment) -> Dirs {
    let writable = assignment
        .spec
        .volumes
        .iter()
        .filter(|mount| !mount.read_only);
    writable
        .map(|mount| assignment.volume_dir(&mount.volume))
        .collect()
}
