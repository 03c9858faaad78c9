//! Observations of services and workers, derived from the states that managers report: samples of
//! services when they change, and single events.
//!
//! Pure: times are arguments. Managers' states may be late or wrong. The processes that really ran
//! are in [`crate::ledger`].

use crate::check;
use base::types::TaskId;
use fleet::Fleet;
use scheduler::model::{Service, Status};
use service::State;
use service::spec::{Mode, Order};
use service::status::{Availability, Phase};
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Label of a service that never converges, because of what its tasks do.
pub const UNSTABLE: &str = "sim.unstable";

/// State of a service at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceSample {
    pub at: Duration,
    pub service: String,
    /// Number of wanted tasks.
    pub wanted: usize,
    /// Number of tasks that may be missing during a planned change.
    pub unavailable_max: usize,
    /// Number of tasks that may run above `wanted` during a planned change.
    pub surge_max: usize,
    /// Number of serving tasks.
    pub available: usize,
    /// Whether a rollout is in progress.
    pub is_rolling_out: bool,
    /// Whether all serving tasks have the current version.
    pub is_current: bool,
    /// Whether there are more tasks than wanted.
    pub has_excess: bool,
}

impl ServiceSample {
    /// Whether the service has converged.
    pub fn is_converged(&self) -> bool {
        self.available == self.wanted && !self.is_rolling_out && self.is_current && !self.has_excess
    }
}

/// An event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedEvent {
    Worker {
        at: Duration,
        name: String,
        /// The new status.
        status: Status,
    },
    Ended {
        at: Duration,
        task: TaskId,
        service: String,
        state: State,
    },
    /// A drained worker has no running tasks.
    Drained { at: Duration, name: String },
    /// A rollout started or changed its phase.
    Rollout {
        at: Duration,
        service: String,
        phase: Phase,
    },
    /// A canary succeeded, and the rollout continues.
    CanaryPassed {
        at: Duration,
        service: String,
        /// How long the canary was monitored.
        watched: Duration,
    },
}

/// All observations so far.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The newest state of the cluster.
    pub newest: Arc<ClusterState>,
    /// States of services, recorded on each change.
    pub samples: Vec<ServiceSample>,
    /// Events.
    pub events: Vec<ObservedEvent>,
    /// Largest number of tasks of one slot at any time, ended ones included.
    pub slot_tasks: usize,
    /// Drained workers without tasks.
    drained: BTreeSet<String>,
    /// Start of the current canary window, by service.
    canaries: BTreeMap<String, Duration>,
}

impl ObservedEvent {
    /// The probe for this event.
    pub fn probe(&self) -> Option<&'static str> {
        Some(match self {
            ObservedEvent::Worker {
                status: Status::Down,
                ..
            } => "a worker was marked down",
            ObservedEvent::Worker {
                status: Status::Ready,
                ..
            } => "a worker was ready",
            ObservedEvent::Worker { .. } => return None,
            ObservedEvent::Ended {
                state: State::Failed,
                ..
            } => "a task failed",
            ObservedEvent::Ended {
                state: State::Rejected,
                ..
            } => "a task was rejected",
            ObservedEvent::Ended { .. } => "a task ended",
            ObservedEvent::Drained { .. } => "a worker was drained",
            ObservedEvent::Rollout { phase, .. } => match phase {
                Phase::Paused => "a rollout paused",
                Phase::RollingBack => "a rollout was rolled back",
                Phase::Completed => "a rollout was completed",
                Phase::None | Phase::Running | Phase::RolledBack => return None,
            },
            ObservedEvent::CanaryPassed { .. } => "a canary passed",
        })
    }
}

impl Observations {
    /// Records `fleet`, which is newer than all before. Returns the previous state.
    pub fn record(&mut self, at: Duration, cluster: &Arc<ClusterState>) -> Arc<ClusterState> {
        self.record_changes(at, cluster);
        std::mem::replace(&mut self.newest, Arc::clone(cluster))
    }

    /// Records changes and events from the previous state to `fleet`.
    fn record_changes(&mut self, at: Duration, cluster: &ClusterState) {
        let fullest = check::fleet::fullest_slot(cluster).map_or(0, |(_, tasks)| tasks);
        self.slot_tasks = self.slot_tasks.max(fullest);
        for (id, worker) in &cluster.fleet.view.workers {
            let before = self.newest.fleet.view.workers.get(id);
            if before.is_none_or(|before| before.status != worker.status) {
                self.events.push(ObservedEvent::Worker {
                    at,
                    name: worker.name.clone(),
                    status: worker.status,
                });
            }
            let mut tasks = cluster.fleet.view.tasks.values();
            let busy = tasks.any(|task| task.worker == Some(*id) && !task.state.is_end());
            if busy || worker.availability != Availability::Drain {
                self.drained.remove(&worker.name);
            } else if self.drained.insert(worker.name.clone()) {
                let name = worker.name.clone();
                self.events.push(ObservedEvent::Drained { at, name });
            }
        }
        for (id, task) in cluster.fleet.view.tasks.iter() {
            let before = self.newest.fleet.view.tasks.get(id);
            if task.state.is_end() && before.is_some_and(|before| !before.state.is_end()) {
                let service = cluster.fleet.view.services.get(&task.service);
                self.events.push(ObservedEvent::Ended {
                    at,
                    task: *id,
                    service: service
                        .map_or_else(String::new, |service| service.current.spec.name.clone()),
                    state: task.state,
                });
            }
        }
        let calm = |service: &&Service| !service.current.spec.labels.contains_key(UNSTABLE);
        for service in cluster.fleet.view.services.values().filter(calm) {
            let look = sample(at, cluster, service);
            let mut before = self.samples.iter().rev();
            let before = before.find(|before| before.service == look.service);
            if before.is_none_or(|before| {
                ServiceSample {
                    at,
                    ..before.clone()
                } != look
            }) {
                self.samples.push(look);
            }
            self.record_rollout(at, service);
        }
        self.record_removed(at, &cluster.fleet);
    }

    /// Records changes of a service's rollout.
    fn record_rollout(&mut self, at: Duration, service: &Service) {
        let (name, now) = (&service.current.spec.name, &service.rollout);
        let before = self.newest.fleet.view.services.get(&service.id);
        let before = before.map(|before| &before.rollout);
        if before.is_some_and(|before| before.phase != now.phase) {
            self.events.push(ObservedEvent::Rollout {
                at,
                service: name.clone(),
                phase: now.phase,
            });
        }
        if now.canary_since_ms.is_some() {
            self.canaries.entry(name.clone()).or_insert(at);
        } else if let Some(since) = self.canaries.remove(name)
            && before.is_some_and(|before| before.canary < now.canary)
        {
            self.events.push(ObservedEvent::CanaryPassed {
                at,
                service: name.clone(),
                watched: at.saturating_sub(since),
            });
        }
    }

    /// Records services that no longer exist: no task of them is wanted.
    fn record_removed(&mut self, at: Duration, fleet: &Fleet) {
        let services = self.newest.fleet.view.services.values();
        for name in services.map(|service| service.current.spec.name.as_str()) {
            if fleet.service(name).is_none() {
                self.samples.push(ServiceSample {
                    at,
                    service: name.to_owned(),
                    wanted: 0,
                    unavailable_max: 0,
                    surge_max: 0,
                    available: 0,
                    is_rolling_out: false,
                    is_current: true,
                    has_excess: false,
                });
            }
        }
    }
}

/// Number of wanted tasks: the specified number, or one for each ready and active worker.
pub(crate) fn wanted(cluster: &ClusterState, service: &Service) -> usize {
    match service.current.spec.mode {
        Mode::Replicated => service.current.spec.replicas as usize,
        Mode::Global => {
            let workers = cluster.fleet.view.workers.values();
            let takes = workers.filter(|worker| {
                worker.status == Status::Ready && worker.availability == Availability::Active
            });
            takes.count()
        }
    }
}

/// Samples a service.
fn sample(at: Duration, cluster: &ClusterState, service: &Service) -> ServiceSample {
    let spec = &service.current.spec;
    let mine = || cluster.fleet.view.tasks.of_service(service.id);
    let serving = || mine().filter(|task| task.is_available());
    let slots: BTreeSet<u64> = serving().map(|task| task.slot).collect();
    let wanted = if service.removing {
        0
    } else {
        wanted(cluster, service)
    };
    let live = mine().filter(|task| task.is_live());
    ServiceSample {
        at,
        service: spec.name.clone(),
        wanted,
        unavailable_max: spec.update.unavailable_max as usize,
        surge_max: match spec.update.order {
            Order::StartFirst => spec.update.surge_max as usize,
            Order::StopFirst => 0,
        },
        available: slots.len(),
        is_rolling_out: matches!(service.rollout.phase, Phase::Running | Phase::RollingBack),
        is_current: serving().all(|task| task.version == service.current.template_version),
        has_excess: live.count() > wanted,
    }
}
