//! Applies random logs: the fleet in memory must equal its records, refused commands must change
//! nothing, and the batch size must not matter.
//!
//! Half of the commands are plans of the real reconciler, some of them late or of another leader.
//! Workers are random: they may lie, repeat themselves or be late.

use super::*;
use crate::command;
use crate::command::{ClusterOp, Op, Outcome};
use crate::{Batch, Entry, Genesis, genesis};
use ::access::TokenRole;
use base::types::{ClusterId, Index};
use base::view::full_hash;
use proptest::prelude::*;
use prost::Message;
use scheduler::model::{Leases, Limits};
use service::spec::{OnFailure, Rebalance};
use service::status::Availability;
use std::sync::Arc;

const NAMES: [&str; 3] = ["web", "db", "each"];
const WORKERS: [&str; 3] = ["w1", "w2", "w3"];

/// States that workers report; `Running` is the most likely.
const REPORTED: [State; 11] = [
    State::Assigned,
    State::Preparing,
    State::Starting,
    State::Running,
    State::Running,
    State::Running,
    State::Stopping,
    State::Stopped,
    State::Complete,
    State::Failed,
    State::Rejected,
];

/// The next command. Numbers select one of the existing objects.
#[derive(Clone, Debug)]
enum Step {
    Create(usize, u32),
    Update(usize, u8),
    Scale(usize, u32),
    RollBack(usize),
    Pause(usize, bool),
    Rebalance(usize),
    ResetBreakers(usize),
    /// None: a gradual resume.
    Admit(usize, Option<u32>),
    Verdict(usize, bool),
    Switch(usize, bool),
    RemoveService(usize),
    Register(usize, RegistrationKind),
    Report(usize, usize, u64, usize),
    Down(usize, bool),
    Set(usize, bool),
    RemoveWorker(usize, bool),
    Plan,
    LatePlan,
    Volume(bool, usize),
    Token(u64),
    Manager(usize, u64),
    Revoke,
    Term,
    Wait(u64),
    Unreadable,
}

/// How a worker registers.
#[derive(Clone, Copy, Debug)]
enum RegistrationKind {
    Honest,
    Anew,
    Forgetful,
    OtherDisk,
    Stranger,
    Late,
}

fn hail() -> impl Strategy<Value = RegistrationKind> {
    prop_oneof![
        4 => Just(RegistrationKind::Honest),
        2 => Just(RegistrationKind::Anew),
        1 => Just(RegistrationKind::Forgetful),
        1 => Just(RegistrationKind::OtherDisk),
        1 => Just(RegistrationKind::Stranger),
        1 => Just(RegistrationKind::Late),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let (name, worker) = (0..NAMES.len(), 0..WORKERS.len());
    prop_oneof![
        3 => (name.clone(), 0..5u32).prop_map(|(name, count)| Step::Create(name, count)),
        2 => (name.clone(), 0..4u8).prop_map(|(name, number)| Step::Update(name, number)),
        2 => (name.clone(), 0..6u32).prop_map(|(name, count)| Step::Scale(name, count)),
        1 => name.clone().prop_map(Step::RollBack),
        1 => (name.clone(), any::<bool>()).prop_map(|(name, paused)| Step::Pause(name, paused)),
        1 => name.clone().prop_map(Step::Rebalance),
        1 => name.clone().prop_map(Step::ResetBreakers),
        1 => (name.clone(), prop::option::of(0..102u32))
            .prop_map(|(name, percent)| Step::Admit(name, percent)),
        1 => (name.clone(), any::<bool>()).prop_map(|(name, passed)| Step::Verdict(name, passed)),
        1 => (name.clone(), any::<bool>()).prop_map(|(name, is_on)| Step::Switch(name, is_on)),
        1 => name.clone().prop_map(Step::RemoveService),
        5 => (worker.clone(), hail()).prop_map(|(worker, hail)| Step::Register(worker, hail)),
        16 => (worker.clone(), 0..9usize, 0..3u64, 0..REPORTED.len())
            .prop_map(|(worker, task, number, state)| Step::Report(worker, task, number, state)),
        2 => (worker.clone(), any::<bool>()).prop_map(|(worker, right)| Step::Down(worker, right)),
        1 => (worker.clone(), any::<bool>()).prop_map(|(worker, drain)| Step::Set(worker, drain)),
        1 => (worker, any::<bool>()).prop_map(|(worker, force)| Step::RemoveWorker(worker, force)),
        16 => Just(Step::Plan),
        2 => Just(Step::LatePlan),
        1 => (any::<bool>(), name).prop_map(|(make, name)| Step::Volume(make, name)),
        1 => (0..50_000u64).prop_map(Step::Token),
        1 => Just(Step::Revoke),
        1 => Just(Step::Term),
        4 => (0..40_000u64).prop_map(Step::Wait),
        1 => Just(Step::Unreadable),
        1 => (0..3usize, 0..4u64).prop_map(|(token, incarnation)| Step::Manager(token, incarnation)),
    ]
}

/// Two replicas of one log. The first applies each entry in its own batch and keeps the fleet in
/// memory. The second applies several entries per batch and loads the fleet again each time.
struct Pair {
    /// Records of the first replica.
    records: Memory,
    /// Fleet of the first replica.
    cluster: Arc<ClusterState>,
    /// Entries that the second replica has not applied.
    waiting: Vec<Entry>,
    /// Records of the second replica.
    second: Memory,
    term: Term,
    index: u64,
    now_ms: u64,
    /// An earlier plan, to be proposed late.
    late: Vec<Change>,
}

impl Pair {
    fn new() -> Self {
        let mut records = Memory::default();
        records.write(&genesis(&Genesis {
            cluster_id: ClusterId(7),
            members: Vec::new(),
            limits: command::Limits {
                sessions_max: 10,
                history_revisions: 100,
            },
            position: (Index(0), Term(0)),
        }));
        let mut pair = Pair {
            second: records.clone(),
            records,
            cluster: Arc::default(),
            waiting: Vec::new(),
            term: Term(1),
            index: 0,
            now_ms: 1_000_000,
            late: Vec::new(),
        };
        pair.propose(&::access::Command::TokenCreate {
            hash: hash('a'),
            ttl_ms: 100_000_000,
            role: TokenRole::Worker,
        });
        pair
    }

    fn propose(&mut self, command: &dyn JsonCommand) -> Outcome {
        self.propose_json(command.to_json().into())
    }

    fn propose_json(&mut self, json: Vec<u8>) -> Outcome {
        self.index += 1;
        let op = Op::Cluster(ClusterOp { json: json.into() });
        let command = command::Command {
            time_ms: self.now_ms,
            op: Some(op),
            ..command::Command::default()
        };
        let entry = Entry {
            index: Index(self.index),
            term: self.term,
            payload: command.encode_to_vec().into(),
        };
        self.waiting.push(entry.clone());
        let batch = Batch::new(&self.records).unwrap();
        let mut batch = batch.with_cluster(Arc::clone(&self.cluster));
        let outcome = batch.apply(&entry).unwrap();
        let changed = batch.changed_cluster();
        let writes = batch.finish();
        if matches!(outcome.done, Some(command::Done::Refused(_))) {
            assert!(changed.is_none(), "a refused command changes nothing");
        }
        // A command without effect writes only the position and its metadata.
        if changed.is_none() {
            let families = 0x60..0x80;
            assert!(writes.iter().all(|(key, _)| !families.contains(&key[0])));
        }
        self.records.write(&writes);
        if let Some(cluster) = changed {
            self.cluster = cluster;
        }
        assert_eq!(
            outcome.revision, 0,
            "orchestration uses no key-value revision"
        );
        outcome
    }

    /// The second replica applies the remaining entries in one batch.
    fn catch_up(&mut self) {
        let mut batch = Batch::new(&self.second).unwrap();
        for entry in self.waiting.drain(..) {
            batch.apply(&entry).unwrap();
        }
        let hash = batch.state_hash();
        let writes = batch.finish();
        self.second.write(&writes);
        assert_eq!(full_hash(&self.second).unwrap(), hash);
        assert_eq!(self.second, self.records);
    }

    fn leader_context(&self) -> LeaderContext {
        LeaderContext {
            now_ms: self.now_ms,
            clock_stable_since_ms: 0,
            leases: Leases::default(),
            limits: Limits::default(),
            reported_ms: None,
        }
    }

    /// The command for a step. None if the step is not possible now.
    fn command(&mut self, step: &Step) -> Option<ClusterCommand> {
        let name = |at: &usize| NAMES[*at].to_owned();
        let worker = |at: &usize| WORKERS[*at].to_owned();
        let term = self.term;
        let command = match step {
            Step::Create(at, count) => Command::ServiceCreate {
                spec: service(*at, *count, 0),
            },
            Step::Update(at, number) => {
                let replicas = self
                    .cluster
                    .fleet
                    .service(NAMES[*at])?
                    .current
                    .spec
                    .replicas;
                Command::ServicePut {
                    spec: service(*at, replicas, *number),
                    condition: PutCondition::None,
                }
            }
            Step::Scale(at, replicas) => Command::ServiceScale {
                name: name(at),
                replicas: *replicas,
            },
            Step::RollBack(at) => Command::ServiceRollBack { name: name(at) },
            Step::Pause(at, paused) => Command::ServicePause {
                name: name(at),
                paused: *paused,
            },
            Step::Rebalance(at) => Command::ServiceRebalance { name: name(at) },
            Step::ResetBreakers(at) => Command::BreakersReset {
                name: (*at > 0).then(|| name(at)),
            },
            Step::Admit(at, None) => Command::ServiceResumeCalls { name: name(at) },
            Step::Admit(at, Some(percent)) => Command::ServiceAdmit {
                name: name(at),
                percent: *percent,
            },
            Step::Verdict(at, has_passed) => {
                let service = self.cluster.fleet.service(NAMES[*at])?;
                Command::RampVerdict {
                    service: service.id,
                    version: service.current.version,
                    hold: service.holds().next()?,
                    has_passed: *has_passed,
                    reason: String::new(),
                }
            }
            Step::Switch(at, is_enabled) => Command::FeatureSet {
                name: name(at),
                is_category: *at == 0,
                is_enabled: *is_enabled,
            },
            Step::RemoveService(at) => Command::ServiceRemove {
                name: name(at),
                condition: PutCondition::None,
            },
            Step::Register(at, kind) => self.register(WORKERS[*at], *kind),
            Step::Report(at, task, number, state) => {
                self.reports(WORKERS[*at], *task, *number, REPORTED[*state])?
            }
            Step::Down(at, right) => {
                let worker = self.cluster.fleet.worker(WORKERS[*at])?;
                let epoch = Epoch(worker.epoch.0 + u64::from(!right));
                Command::WorkerStatus {
                    term,
                    changes: vec![(worker.id, epoch, Status::Down)],
                }
            }
            Step::Set(at, drain) => Command::WorkerSet {
                name: worker(at),
                availability: Some(if *drain {
                    Availability::Drain
                } else {
                    Availability::Active
                }),
                labels: [("a".to_owned(), drain.then(|| "b".to_owned()))].into(),
            },
            Step::RemoveWorker(at, force) => Command::WorkerRemove {
                name: worker(at),
                force: *force,
            },
            Step::Plan => {
                let changes = reconcile(&self.cluster.fleet.view, &self.leader_context()).changes;
                self.late.clone_from(&changes);
                Command::Plan { term, changes }
            }
            Step::LatePlan => Command::Plan {
                term,
                changes: self.late.clone(),
            },
            Step::Volume(true, at) => Command::VolumeCreate {
                name: name(at),
                worker: None,
                stack: None,
            },
            Step::Volume(false, at) => Command::VolumeRemove { name: name(at) },
            Step::Token(..) | Step::Manager(..) | Step::Revoke => return self.token_command(step),
            Step::Term | Step::Wait(_) | Step::Unreadable => return None,
        };
        Some(command.into())
    }

    fn token_command(&self, step: &Step) -> Option<ClusterCommand> {
        let command = match step {
            Step::Token(ttl_ms) => ::access::Command::TokenCreate {
                hash: format!("{:064x}", self.index),
                ttl_ms: *ttl_ms,
                role: match ttl_ms % 2 {
                    0 => TokenRole::Worker,
                    _ => TokenRole::Manager,
                },
            },
            Step::Manager(at, incarnation) => ::access::Command::ManagerJoin {
                name: format!("n{incarnation}"),
                incarnation: Incarnation(*incarnation),
                token_hash: self.cluster.access.tokens.values().nth(*at)?.hash.clone(),
            },
            Step::Revoke if self.cluster.access.tokens.len() < 2 => {
                let record = crate::ControlCommand::AuditRecord {
                    entries: vec![crate::cluster::audit::AuditEntry {
                        time_ms: self.index,
                        kind: "access.refused".to_owned(),
                        user: None,
                        message: "DELETE /v1/tokens/1".to_owned(),
                    }],
                };
                return Some(record.into());
            }
            Step::Revoke => ::access::Command::TokenRevoke {
                id: *self.cluster.access.tokens.keys().nth(1)?,
            },
            _ => return None,
        };
        Some(command.into())
    }

    fn register(&self, name: &str, kind: RegistrationKind) -> Command {
        let mut registration = registration_of(&self.cluster, name);
        let worker_state = &mut registration.worker_state;
        match kind {
            RegistrationKind::Honest => {}
            RegistrationKind::Anew => worker_state.process_restarted = true,
            RegistrationKind::Forgetful => worker_state.tasks.clear(),
            RegistrationKind::OtherDisk => {
                worker_state.identity.incarnation = Incarnation(self.index);
                worker_state.tasks.clear();
                worker_state.newest_report = 0;
            }
            RegistrationKind::Stranger => registration.token_hash = None,
            RegistrationKind::Late => {
                worker_state.newest_report = worker_state.newest_report.saturating_sub(1)
            }
        }
        Command::WorkerRegister(Box::new(registration))
    }

    fn reports(&self, name: &str, task: usize, number: u64, state: State) -> Option<Command> {
        let worker = self.cluster.fleet.worker(name)?;
        let details = &self.cluster.fleet.worker_details[&worker.id];
        let tasks = self.cluster.fleet.view.tasks.values();
        let own: Vec<_> = tasks
            .filter(|task| task.worker == Some(worker.id))
            .collect();
        let task = own.get(task % own.len().max(1))?;
        let report = Report {
            number: details.acknowledged + number,
            task: task.id,
            observation: seen(state),
        };
        Some(Command::WorkerReports {
            batch: vec![WorkerReports {
                worker: worker.id,
                epoch: worker.epoch,
                incarnation: details.incarnation,
                reports: vec![report],
                ..WorkerReports::default()
            }],
        })
    }

    fn check(&self) {
        let cluster = &*self.cluster;
        let loaded = ClusterState::load(&self.records).unwrap();
        assert_eq!(
            loaded, *cluster,
            "the loaded fleet equals the one in memory"
        );
        let snapshot = &cluster.fleet.view;
        assert!(snapshot.tasks.keys().eq(cluster.fleet.task_details.keys()));
        assert!(
            snapshot
                .workers
                .keys()
                .eq(cluster.fleet.worker_details.keys())
        );
        assert!(
            snapshot
                .services
                .keys()
                .eq(cluster.fleet.service_details.keys())
        );
        for task in snapshot.tasks.values() {
            let spec = cluster
                .fleet
                .specs
                .contains_key(&(task.service, task.version));
            assert!(spec, "the specification of {task:?} is kept");
            assert!(task.id < snapshot.next_task);
        }
        for worker in snapshot.workers.values() {
            let tasks = snapshot.tasks.values();
            let here = tasks.filter(|task| task.worker == Some(worker.id));
            let here = here.filter(|task| task.state.is_on_worker());
            let reserved: u64 = here.map(|task| task.reservations.cpu_milli).sum();
            assert!(reserved <= worker.capacity.cpu_milli, "over-committed");
        }
    }
}

/// One of three services: replicated, single writer, global.
fn service(at: usize, replicas: u32, number: u8) -> Spec {
    let mut spec = spec(NAMES[at], replicas);
    spec.command.push(number.to_string());
    spec.resources.reservations.cpu_milli = 250;
    spec.update.on_failure = match number {
        0 | 1 => OnFailure::Continue,
        2 => OnFailure::Pause,
        _ => OnFailure::Rollback,
    };
    if NAMES[at] == "web" {
        spec.expose = vec![80];
        spec.update.ramp = (number >= 2).then(Default::default);
    }
    spec.placement.rebalance = match number {
        1 => Rebalance::OnJoin,
        _ => Rebalance::Manual,
    };
    match NAMES[at] {
        "db" => with_volume(spec, "data"),
        "each" => Spec {
            mode: service::spec::Mode::Global,
            ..spec
        },
        _ => spec,
    }
}

/// Observed and desired states only move forward.
fn assert_forward(before: &ClusterState, after: &ClusterState) {
    for (id, old) in before.fleet.view.tasks.iter() {
        if let Some(new) = after.fleet.view.tasks.get(id) {
            assert!(old.state == new.state || old.state.may_become(new.state));
            assert!(old.desired <= new.desired);
        }
    }
}

proptest! {
    // A case takes a tenth of a second. Each run draws new ones; PROPTEST_CASES sets their number.
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn memory_records_and_replicas_agree(
        steps in prop::collection::vec((step(), prop::bool::weighted(0.2)), 1..160),
    ) {
        let mut pair = Pair::new();
        for (step, cut) in steps {
            match &step {
                Step::Wait(ms) => pair.now_ms += ms,
                Step::Term => pair.term.0 += 1,
                Step::Unreadable => drop(pair.propose_json(b"{\"type\":\"what\"}".to_vec())),
                step => {
                    if let Some(command) = pair.command(step) {
                        let before = Arc::clone(&pair.cluster);
                        pair.propose(&command);
                        assert_forward(&before, &pair.cluster);
                    }
                }
            }
            pair.check();
            if cut {
                pair.catch_up();
            }
        }
        pair.catch_up();
    }
}
