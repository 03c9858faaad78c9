//! Random changes by operators: services are created, scaled, updated, rolled back and removed, and
//! workers are drained and activated. With [`Churn::of_nodes`] workers are also labelled, switched
//! off and removed, and brought back with or without their disks.
//!
//! [`Churn`] draws one change at a time and tracks the expected final state. It does not know how a
//! cluster works. Pure: random numbers are an argument.

use fleet::{Command, PutCondition};
use rand::RngExt;
use scheduler::model::Status;
use service::Spec;
use service::spec::{Health, HealthCheck, Order};
use service::status::Availability;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of services.
const SERVICES_MAX: usize = 4;
/// Maximum number of copies of a service.
const COPIES_MAX: u32 = 5;
/// The label that keeps some services off a worker.
const LABEL: &str = "tier";
/// The label's value on such a worker.
const SLOW: &str = "slow";

/// Generates changes and tracks the expected state.
#[derive(Clone, Debug, Default)]
pub struct Churn {
    /// Services that must exist.
    wanted: BTreeMap<String, ExpectedService>,
    /// Services that must not exist.
    removed_services: BTreeSet<String>,
    /// The worker that is drained.
    drained: Option<String>,
    next: u32,
    /// Whether workers are also removed and brought back.
    of_nodes: bool,
    /// Workers with the label.
    labelled: BTreeSet<String>,
    /// Workers that were drained at any time.
    ever_drained: BTreeSet<String>,
    /// Workers that are removed.
    removed_workers: BTreeSet<String>,
    /// Factor by which tasks start and stop faster; `None` for 1.
    speedup: Option<u64>,
}

/// Expected state of a service.
#[derive(Clone, Debug, PartialEq)]
struct ExpectedService {
    spec: Spec,
    /// Whether the expected command is known. After a rollback it depends on which versions were
    /// completed.
    is_known: bool,
}

/// One change.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub act: ChurnAction,
    /// Whether the cluster may refuse the change for a good reason.
    pub may_be_refused: bool,
}

/// An operator's action.
#[derive(Clone, Debug, PartialEq)]
pub enum ChurnAction {
    /// Sends a command.
    Command(Box<Command>),
    /// Waits until a drained worker is empty and removes it. A worker that never becomes empty
    /// stays ([`Churn::keep_drained`]).
    Remove {
        name: String,
        /// Whether its process is stopped first. If not, the worker learns that it was removed, and
        /// does not join again.
        off: bool,
    },
    /// Lets the machine of a removed worker join again, with a new token or with an empty disk.
    Rejoin { name: String, empty: bool },
}

impl From<Command> for Step {
    fn from(command: Command) -> Self {
        Step {
            act: ChurnAction::Command(Box::new(command)),
            may_be_refused: false,
        }
    }
}

impl Churn {
    /// Creates a generator that also removes workers and brings them back.
    pub fn of_nodes() -> Self {
        Churn {
            of_nodes: true,
            ..Churn::default()
        }
    }

    /// The same with tasks that start and stop `factor` times faster.
    pub fn sped_up(self, factor: u32) -> Self {
        Churn {
            speedup: Some(factor.into()),
            ..self
        }
    }

    /// Draws the next change. `workers` are the workers that may be drained.
    pub fn next(&mut self, workers: &[String], rng: &mut impl RngExt) -> Step {
        self.next += 1;
        let names: Vec<String> = self.wanted.keys().cloned().collect();
        let dice = rng.random_range(0..100);
        let name = (!names.is_empty()).then(|| names[rng.random_range(0..names.len())].clone());
        let command = match name {
            None => self.create(rng),
            Some(_) if dice < 20 && names.len() < SERVICES_MAX => self.create(rng),
            Some(name) if dice < 40 => self.scale(name, rng),
            Some(name) if dice < 65 => self.update(name, rng),
            Some(name) if dice < 72 => {
                if let Some(wanted) = self.wanted.get_mut(&name) {
                    wanted.is_known = false;
                }
                return Step {
                    act: ChurnAction::Command(Box::new(Command::ServiceRollBack { name })),
                    may_be_refused: true,
                };
            }
            Some(name) if dice < 80 => {
                self.wanted.remove(&name);
                self.removed_services.insert(name.clone());
                Command::ServiceRemove {
                    name,
                    condition: PutCondition::None,
                }
            }
            Some(_) if self.of_nodes => return self.change_worker(workers, rng),
            Some(_) => self.toggle(workers, rng),
        };
        command.into()
    }

    /// Records that a worker could not be removed because it never became empty. It stays drained.
    pub fn keep_drained(&mut self, name: &str) {
        self.removed_workers.remove(name);
        self.drained = Some(name.to_owned());
    }

    /// Returns the final changes: every worker runs, is active, and does not have the label.
    pub fn final_steps(&mut self) -> Vec<Step> {
        let gone = std::mem::take(&mut self.removed_workers).into_iter();
        let back = gone.map(|name| Step {
            act: ChurnAction::Rejoin { name, empty: false },
            may_be_refused: false,
        });
        let labelled = std::mem::take(&mut self.labelled).into_iter();
        let labels = labelled.map(|name| label(name, None));
        let active = self.ever_drained.iter().cloned();
        let active = active.map(|name| set(name, Availability::Active));
        // A removed worker joins again active and without labels. Until then the cluster does not
        // know it, and refuses commands for it.
        let commands = labels.chain(active).map(|command| Step {
            act: ChurnAction::Command(Box::new(command)),
            may_be_refused: self.of_nodes,
        });
        let all = back.chain(commands).collect();
        self.drained = None;
        all
    }

    /// Draws a change of a worker.
    fn change_worker(&mut self, workers: &[String], rng: &mut impl RngExt) -> Step {
        let name = workers[rng.random_range(0..workers.len())].clone();
        let dice = rng.random_range(0..100);
        if let Some(name) = self.removed_workers.first().cloned().filter(|_| dice < 40) {
            self.removed_workers.remove(&name);
            return Step {
                act: ChurnAction::Rejoin {
                    name,
                    empty: rng.random_bool(0.5),
                },
                may_be_refused: false,
            };
        }
        let may_go = self.removed_workers.len() + 1 < workers.len();
        if let Some(name) = self.drained.clone().filter(|_| dice < 70 && may_go) {
            let off = rng.random_bool(0.6);
            self.drained = None;
            self.removed_workers.insert(name.clone());
            return Step {
                act: ChurnAction::Remove { name, off },
                may_be_refused: false,
            };
        }
        let command = if self.removed_workers.contains(&name) || dice % 2 == 0 {
            self.toggle(workers, rng)
        } else if self.labelled.remove(&name) {
            label(name, None)
        } else {
            self.labelled.insert(name.clone());
            label(name, Some(SLOW))
        };
        // A removed worker may not have joined again yet.
        Step {
            act: ChurnAction::Command(Box::new(command)),
            may_be_refused: true,
        }
    }

    /// Creates a service with an unused name.
    fn create(&mut self, rng: &mut impl RngExt) -> Command {
        let spec = self.spec(format!("s{}", self.next), rng);
        let wanted = ExpectedService {
            spec: spec.clone(),
            is_known: true,
        };
        self.wanted.insert(spec.name.clone(), wanted);
        Command::ServiceCreate { spec }
    }

    /// Changes the number of copies.
    fn scale(&mut self, name: String, rng: &mut impl RngExt) -> Command {
        let replicas = rng.random_range(0..=COPIES_MAX);
        if let Some(wanted) = self.wanted.get_mut(&name) {
            wanted.spec.replicas = replicas;
        }
        Command::ServiceScale { name, replicas }
    }

    /// Updates a service to a new version. The condition refuses a late repetition that arrives
    /// after the service was removed.
    fn update(&mut self, name: String, rng: &mut impl RngExt) -> Command {
        let spec = self.spec(name.clone(), rng);
        let wanted = ExpectedService {
            spec: spec.clone(),
            is_known: true,
        };
        self.wanted.insert(name.clone(), wanted);
        Command::ServicePut {
            spec,
            condition: PutCondition::Exists,
        }
    }

    /// Drains a worker, or activates the one that is drained.
    fn toggle(&mut self, workers: &[String], rng: &mut impl RngExt) -> Command {
        if let Some(name) = self.drained.take() {
            return set(name, Availability::Active);
        }
        let there = workers
            .iter()
            .filter(|name| !self.removed_workers.contains(*name));
        let there: Vec<&String> = there.collect();
        let name = there[rng.random_range(0..there.len())].clone();
        self.ever_drained.insert(name.clone());
        self.drained = Some(name.clone());
        set(name, Availability::Drain)
    }

    /// Draws a specification with a command that was never used before.
    fn spec(&self, name: String, rng: &mut impl RngExt) -> Spec {
        let speedup = self.speedup.unwrap_or(1);
        let slow = format!("{}ms", rng.random_range(0..3_000) / speedup);
        let tag = format!("t{}", self.next);
        let mut spec = Spec::new(name, &["sim", "slow-start", &slow, "tag", &tag]);
        spec.replicas = rng.random_range(1..=COPIES_MAX);
        spec.stop_grace_ms = rng.random_range(1_000..5_000) / speedup;
        spec.update.monitor_ms = rng.random_range(500..3_000) / speedup;
        if rng.random_bool(0.5) {
            spec.update.order = Order::StopFirst;
            spec.update.unavailable_max = rng.random_range(0..=2);
        }
        if self.of_nodes && rng.random_bool(0.3) {
            let rule = format!("node.labels.{LABEL} != {SLOW}");
            spec.placement.constraints.push(rule);
        }
        if rng.random_bool(0.5) {
            spec.health = Some(Health {
                check: HealthCheck::Tcp { port: 80 },
                interval_ms: 2_000,
                timeout_ms: 1_000,
                retries: 5,
                start_period_ms: 5_000,
                start_interval_ms: 0,
            });
        }
        spec
    }

    /// Describes how `fleet` differs from the expected state. All of `workers` must exist.
    pub fn differences(&self, cluster: &ClusterState, workers: &[String]) -> Vec<String> {
        let mut wrong = Vec::new();
        for name in workers {
            let worker = cluster.fleet.worker(name);
            let is_well = worker.is_some_and(|worker| {
                worker.status == Status::Ready
                    && worker.availability == Availability::Active
                    && !worker.labels.contains_key(LABEL)
            });
            if !is_well {
                wrong.push(format!(
                    "worker {name} must be ready, active and without the label {LABEL}, but is {worker:?}"
                ));
            }
        }
        for (name, wanted) in &self.wanted {
            let Some(service) = cluster.fleet.service(name) else {
                wrong.push(format!("service {name} does not exist"));
                continue;
            };
            let has = &service.current.spec;
            if has.replicas != wanted.spec.replicas {
                wrong.push(format!(
                    "service {name} has {} copies instead of {}",
                    has.replicas, wanted.spec.replicas
                ));
            }
            if wanted.is_known && has.command != wanted.spec.command {
                wrong.push(format!(
                    "service {name} runs {:?} instead of {:?}",
                    has.command, wanted.spec.command
                ));
            }
        }
        let left = self
            .removed_services
            .iter()
            .filter(|name| cluster.fleet.service(name).is_some());
        wrong.extend(left.map(|name| format!("service {name} was removed but still exists")));
        wrong
    }
}

/// A command that sets a worker's availability.
fn set(name: String, availability: Availability) -> Command {
    Command::WorkerSet {
        name,
        availability: Some(availability),
        labels: BTreeMap::new(),
    }
}

/// A command that sets or removes the label of a worker.
fn label(name: String, value: Option<&str>) -> Command {
    Command::WorkerSet {
        name,
        availability: None,
        labels: BTreeMap::from([(LABEL.to_owned(), value.map(str::to_owned))]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::records::EntryContext;
    use base::types::Term;
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    /// Applies the first `many` changes of `seed` to a fleet, except those that `is_lost` selects.
    fn after(seed: u64, many: u64, is_lost: impl Fn(&Command) -> bool) -> (Churn, ClusterState) {
        let (mut churn, mut cluster) = (Churn::default(), ClusterState::default());
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        for index in 1..=many {
            let step = churn.next(&["w1".to_owned()], &mut rng);
            let ChurnAction::Command(command) = step.act else {
                panic!("this generator does not remove workers: {step:?}");
            };
            if is_lost(&command) {
                continue;
            }
            let at = EntryContext {
                index,
                term: Term(1),
                time_ms: index,
                feature_level: base::feature_level::MAX,
            };
            let taken = cluster.apply(&(*command).clone().into(), at).is_ok();
            // This fleet has no workers.
            let of_worker = matches!(*command, Command::WorkerSet { .. });
            assert!(taken || step.may_be_refused || of_worker, "{command:?}");
        }
        (churn, cluster)
    }

    #[test]
    fn applied_changes_give_the_expected_state() {
        for seed in 0..50 {
            let (churn, cluster) = after(seed, 40, |_| false);
            let mut differences = churn.differences(&cluster, &[]);
            // Only a leader's pass deletes a removed service, and there is no leader here.
            differences.retain(|difference| !difference.ends_with("was removed but still exists"));
            assert!(differences.is_empty(), "seed {seed}: {differences:?}");
        }
    }

    #[test]
    fn lost_command_is_a_difference() {
        let (churn, cluster) = after(1, 1, |_| true);
        assert_eq!(churn.differences(&cluster, &[]).len(), 1);
        let missing = churn.differences(&cluster, &["w1".to_owned()]);
        assert_eq!(missing.len(), 2, "{missing:?}");
    }

    #[test]
    fn all_removed_workers_are_back_at_the_end() {
        let workers: Vec<String> = (1..=3).map(|number| format!("w{number}")).collect();
        let (mut removed, mut labelled) = (0, 0);
        for seed in 0..20 {
            let mut churn = Churn::of_nodes();
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut off: BTreeSet<String> = BTreeSet::new();
            let take = |off: &mut BTreeSet<String>, act: &ChurnAction| match act {
                ChurnAction::Remove { name, .. } => {
                    assert!(off.insert(name.clone()), "{name} was already removed");
                }
                ChurnAction::Rejoin { name, .. } => {
                    assert!(off.remove(name), "{name} was not removed")
                }
                _ => {}
            };
            for _ in 0..200 {
                let act = churn.next(&workers, &mut rng).act;
                removed += u32::from(matches!(act, ChurnAction::Remove { .. }));
                if let ChurnAction::Command(command) = &act
                    && let Command::WorkerSet { labels, .. } = &**command
                {
                    labelled += u32::from(!labels.is_empty());
                }
                take(&mut off, &act);
                assert!(off.len() < workers.len(), "no worker is left");
            }
            churn
                .final_steps()
                .iter()
                .for_each(|step| take(&mut off, &step.act));
            assert!(off.is_empty(), "{off:?}");
        }
        assert!(removed > 20 && labelled > 20, "{removed} {labelled}");
    }
}
