//! Checks every fleet state that every manager publishes, and keeps what measures need.
//!
//! It subscribes to each manager's fleet state as the manager's own API does, so it may miss some
//! states, and sees only applied ones. Managers that have applied the same entry must have the same
//! state.

use crate::trace::{Level, Recorder};
use base::types::TaskId;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;
use workloads::check;
use workloads::samples::{Observations, ObservedEvent, ServiceSample};

/// A manager that restarts goes back by fewer states than this.
const HISTORY_LEN_MAX: usize = 256;

type Listener = Box<dyn Fn(&ClusterState, &ClusterState) + Send>;

#[derive(Default)]
struct ObservedStates {
    /// The last state of each manager.
    last_by_manager: BTreeMap<String, Arc<ClusterState>>,
    /// Recent states by index, with the manager that published each first. A record that was not
    /// stored shows only until its next change, so a restarted manager is compared with the past.
    history: BTreeMap<u64, (String, Arc<ClusterState>)>,
    /// The newest state, and the noteworthy changes before it.
    observations: Observations,
    /// Number of notes that were already reported as probes.
    reported_notes: usize,
    availability: check::Availability,
    listener: Option<Listener>,
}

/// Checks fleet states. A clone is the same checker.
#[derive(Clone)]
pub struct FleetObserver {
    recorder: Recorder,
    seen: Arc<Mutex<ObservedStates>>,
}

impl FleetObserver {
    pub fn new(recorder: Recorder) -> Self {
        FleetObserver {
            recorder,
            seen: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ObservedStates> {
        self.seen
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The newest fleet state that any manager published.
    pub fn newest(&self) -> Arc<ClusterState> {
        Arc::clone(&self.lock().observations.newest)
    }

    /// The state after exactly this entry, if it was seen recently.
    pub(crate) fn at(&self, index: u64) -> Option<Arc<ClusterState>> {
        self.lock()
            .history
            .get(&index)
            .map(|(_, state)| Arc::clone(state))
    }

    /// Calls `listener` with the old and the new state whenever the newest one changes.
    pub(crate) fn on_change(&self, listener: Listener) {
        self.lock().listener = Some(listener);
    }

    /// The next states are those of a restored cluster: they do not follow from the last ones.
    pub fn forget_managers(&self) {
        let mut seen = self.lock();
        seen.last_by_manager.clear();
        seen.history.clear();
        seen.availability = check::Availability::default();
    }

    /// All observations of services so far.
    pub fn observations(&self) -> Vec<ServiceSample> {
        self.lock().observations.samples.clone()
    }

    /// Maximum number of tasks that one slot had at the same time, including finished ones that are
    /// still remembered.
    pub fn slot_tasks(&self) -> usize {
        self.lock().observations.slot_tasks
    }

    /// All noteworthy changes so far.
    pub fn observed_events(&self) -> Vec<ObservedEvent> {
        self.lock().observations.events.clone()
    }

    /// Follows the fleet state of `manager` until its process ends.
    pub async fn follow(self, manager: String, mut states: watch::Receiver<Arc<ClusterState>>) {
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            self.check(&manager, state);
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// Checks a state that a manager has published.
    fn check(&self, manager: &str, state: Arc<ClusterState>) {
        let mut violations = Vec::new();
        let mut lines = Vec::new();
        let mut seen = self.lock();
        if let Some((other, theirs)) = seen.history.get(&state.index) {
            violations.extend(compare((manager, &state), (other, theirs)));
        } else {
            seen.history
                .insert(state.index, (manager.to_owned(), Arc::clone(&state)));
        }
        if seen.history.len() > HISTORY_LEN_MAX {
            seen.history.pop_first();
        }
        let shortages = seen.availability.check(self.recorder.now(), &state);
        // Each state is checked once, for the first manager that publishes it.
        if state.index > seen.observations.newest.index {
            violations.extend(check::fleet::fleet(&state).iter().map(ToString::to_string));
        }
        if let Some(before) = seen
            .last_by_manager
            .insert(manager.to_owned(), Arc::clone(&state))
        {
            violations.extend(
                check::fleet::steps(&before, &state)
                    .iter()
                    .map(ToString::to_string),
            );
        }
        if state.index > seen.observations.newest.index {
            let old = seen.observations.record(self.recorder.now(), &state);
            if let Some(listener) = &seen.listener {
                listener(&old, &state);
            }
            let new_events = state.events.range((old.index + 1, 0)..);
            lines.extend(new_events.map(|(_, event)| format!("{}: {}", event.kind, event.message)));
        }
        let new_events = seen.observations.events.iter().skip(seen.reported_notes);
        let probes: BTreeSet<&'static str> = new_events.filter_map(ObservedEvent::probe).collect();
        seen.reported_notes = seen.observations.events.len();
        drop(seen);
        for probe in probes {
            self.recorder.sometimes(probe);
        }
        for line in lines {
            self.recorder.log("fleet", Level::Story, line);
        }
        for violation in violations {
            self.recorder.fail(violation);
        }
        for shortage in shortages {
            self.recorder.fail(shortage);
        }
    }
}

/// Describes how the states of two managers differ, if they are of the same entry. Values that are
/// not committed yet do not count.
pub fn compare(
    (name, state): (&str, &ClusterState),
    (other_name, other): (&str, &ClusterState),
) -> Option<String> {
    if state.index != other.index {
        return None;
    }
    macro_rules! first_different {
        ($($($field:ident).+),*) => {
            None$(.or_else(|| {
                (state.$($field).+ != other.$($field).+).then_some(stringify!($($field).+))
            }))*
        };
    }
    let field = first_different!(
        fleet.view,
        fleet.task_details,
        fleet.worker_details,
        fleet.service_details,
        fleet.specs,
        fleet.switches,
        fleet.acme,
        access.tokens,
        fleet.secrets,
        access.keyring,
        access.settings,
        audit,
        access.api_keys,
        access.revocations,
        backup,
        backup_status,
        repair,
        site,
        is_sole_site,
        streams,
        events
    )?;
    let what = match field {
        "fleet.view" => view_difference(state, other),
        field => field.to_owned(),
    };
    let index = state.index;
    Some(format!(
        "fleets_differ: {name} and {other_name} differ at entry {index}: {what}"
    ))
}

/// Describes the first difference in what the scheduler sees.
fn view_difference(state: &ClusterState, other: &ClusterState) -> String {
    let tasks: BTreeSet<TaskId> = state
        .fleet
        .view
        .tasks
        .keys()
        .chain(other.fleet.view.tasks.keys())
        .copied()
        .collect();
    for id in tasks {
        let (left, right) = (
            state.fleet.view.tasks.get(&id),
            other.fleet.view.tasks.get(&id),
        );
        if left != right {
            return format!("task {id} is {left:?} here and {right:?} there");
        }
    }
    if state.fleet.view.workers != other.fleet.view.workers {
        return format!(
            "workers {:?} here and {:?} there",
            state.fleet.view.workers, other.fleet.view.workers
        );
    }
    "services".to_owned()
}
