//! Tests of the fleet's commands.
//!
//! [`TestFleet`] is a fleet with a clock and its written records. After each command, the loaded
//! records must equal the fleet.

mod assignment_size;
mod boundaries;
mod cluster;
mod plan;
mod reconnect;
mod recovery;
mod releases;
mod replicas;
mod runs;
mod secrets;
mod services;
mod stacks;
mod tokens;
mod traffic;
mod transfers;
mod workers;

use crate::command::WorkerRegistration;
use crate::{Command, PutCondition};
use base::error::Refusal;
use base::feature_level::Release;
use base::records::{CommandResult, EntryContext, Event, JsonCommand, Refused};
use base::types::{Epoch, Incarnation, ServiceId, TaskId, Term, WorkerId};
use base::view::Memory;
use cluster::{TestCluster, TestCommand};
use scheduler::model::{LeaderContext, Status, Task, Worker};
use scheduler::{Change, reconcile};
use service::spec::Amounts;
use service::{Spec, State};
use worker_protocol::report::{
    Identity, MachineInfo, Observation, Registration, Report, WorkerReports,
};

/// The hash of the test token `letter`.
fn hash(letter: char) -> String {
    letter.to_string().repeat(64)
}

fn seen(state: State) -> Observation {
    Observation {
        state,
        restarting: false,
        attempts: 1,
        exit: None,
        message: String::new(),
        ports: Vec::new(),
        container: None,
    }
}

struct TestFleet {
    cluster: TestCluster,
    records: Memory,
    index: u64,
    term: Term,
    now_ms: u64,
    leader_context: LeaderContext,
}

impl TestFleet {
    /// An empty fleet with the token `a`, valid for a day.
    fn new() -> Self {
        let mut test = TestFleet {
            cluster: TestCluster::default(),
            records: Memory::default(),
            index: 100,
            term: Term(3),
            now_ms: 1_000_000,
            leader_context: LeaderContext::default(),
        };
        test.apply_ok(::access::Command::TokenCreate {
            hash: hash('a'),
            ttl_ms: 86_400_000,
            role: ::access::TokenRole::Worker,
        });
        test
    }

    /// A fleet with these workers, each with one CPU and 1 GiB.
    fn with_workers(names: &[&str]) -> Self {
        let mut test = TestFleet::new();
        for name in names {
            test.register(name).unwrap();
        }
        test
    }

    fn run(&mut self, command: impl Into<TestCommand>) -> Result<CommandResult, Refused> {
        let command = command.into();
        self.index += 1;
        self.now_ms += 10;
        let at = EntryContext {
            index: self.index,
            term: self.term,
            time_ms: self.now_ms,
            feature_level: base::feature_level::MAX,
        };
        if let TestCommand::Fleet(command) = &command {
            let read: Command = serde_json::from_slice(&command.to_json()).unwrap();
            assert_eq!(read, **command);
        }
        let before = self.cluster.clone();
        let result = self.cluster.apply(&command, at);
        if result.is_err() {
            assert_eq!(self.cluster, before, "a refused command changes nothing");
        }
        self.records.write(&self.cluster.take_writes());
        self.cluster.assert_equals_records(&self.records);
        result
    }

    fn apply_ok(&mut self, command: impl Into<TestCommand>) -> CommandResult {
        self.run(command).unwrap()
    }

    /// Runs a command that must be refused with `expected` in the message; returns the reason.
    fn refused(&mut self, command: impl Into<TestCommand>, expected: &str) -> Refusal {
        let refused = self.run(command).unwrap_err();
        assert!(refused.message.contains(expected), "{}", refused.message);
        refused.why
    }

    fn create(&mut self, spec: Spec) -> ServiceId {
        match self.apply_ok(Command::ServiceCreate { spec }) {
            CommandResult::Service { id, version: 1 } => id,
            other => panic!("{other:?}"),
        }
    }

    fn plan(&mut self, changes: Vec<Change>) {
        let term = self.term;
        self.apply_ok(Command::Plan { term, changes });
    }

    /// Runs the reconciler and applies its plans until there is nothing left to do.
    fn converge(&mut self) {
        for _ in 0..20 {
            self.leader_context.now_ms = self.now_ms;
            let plan = reconcile(&self.cluster.fleet.view, &self.leader_context);
            if plan.changes.is_empty() {
                return;
            }
            self.plan(plan.changes);
        }
        panic!("the reconciler does not converge");
    }

    fn service(&self, name: &str) -> &scheduler::model::Service {
        self.cluster.fleet.service(name).unwrap()
    }

    fn worker(&self, name: &str) -> &Worker {
        self.cluster.fleet.worker(name).unwrap()
    }

    fn task(&self, id: u64) -> &Task {
        &self.cluster.fleet.view.tasks[&TaskId(id)]
    }

    fn states(&self) -> Vec<(u64, State)> {
        let tasks = self.cluster.fleet.view.tasks.values();
        tasks.map(|task| (task.id.0, task.state)).collect()
    }

    /// The registration that `name` would send: with token `a` and all its tasks as recorded here.
    fn registration_of(&self, name: &str) -> WorkerRegistration {
        let letter = name.bytes().map(u64::from).sum();
        let mut worker_state = Registration {
            identity: Identity {
                incarnation: Incarnation(letter),
                ..Identity::default()
            },
            epoch: Epoch(0),
            assignments_version: 0,
            process_restarted: false,
            tasks: Default::default(),
            newest_report: 0,
        };
        if let Some(worker) = self.cluster.fleet.worker(name) {
            let details = &self.cluster.fleet.worker_details[&worker.id];
            worker_state.identity.worker = worker.id;
            worker_state.identity.incarnation = details.incarnation;
            worker_state.epoch = worker.epoch;
            worker_state.newest_report = details.acknowledged;
            let tasks = self.cluster.fleet.view.tasks.values();
            let tasks = tasks.filter(|task| task.worker == Some(worker.id));
            let on_disk = tasks.filter(|task| task.state.rank() > State::Assigned.rank());
            worker_state.tasks = on_disk.map(|task| (task.id, seen(task.state))).collect();
        }
        WorkerRegistration {
            needs_new_id: false,
            token_hash: Some(hash('a')),
            machine: MachineInfo {
                name: name.to_owned(),
                address: format!("{name}:8201"),
                platform: "linux/amd64".to_owned(),
                containers: true,
                public_key: None,
                shares_network: false,
                storage_error: None,
                release: Release::own(base::feature_level::MAX),
                capacity: Amounts {
                    cpu_milli: 1_000,
                    memory_bytes: 1 << 30,
                },
                labels: [("zone".to_owned(), "north".to_owned())].into(),
            },
            worker_state,
        }
    }

    fn register_with(
        &mut self,
        registration: WorkerRegistration,
    ) -> Result<(WorkerId, Epoch), Refused> {
        match self.run(Command::WorkerRegister(Box::new(registration)))? {
            CommandResult::WorkerRegistered { worker, epoch } => Ok((worker, epoch)),
            other => panic!("{other:?}"),
        }
    }

    fn register(&mut self, name: &str) -> Result<(WorkerId, Epoch), Refused> {
        self.register_with(self.registration_of(name))
    }

    /// Sends a registration that must be refused; returns the reason.
    fn register_refused(&mut self, registration: WorkerRegistration, expected: &str) -> Refusal {
        self.refused(Command::WorkerRegister(Box::new(registration)), expected)
    }

    /// Reports a state for a task, as its worker, with the next number.
    fn report(&mut self, task: u64, state: State) {
        self.report_as(task, seen(state));
    }

    fn report_as(&mut self, task: u64, observation: Observation) {
        let worker = self.task(task).worker.unwrap();
        let number = self.cluster.fleet.worker_details[&worker].acknowledged + 1;
        self.report_numbered(worker, number, task, observation);
    }

    fn report_numbered(
        &mut self,
        worker: WorkerId,
        number: u64,
        task: u64,
        observation: Observation,
    ) {
        let reports = vec![Report {
            number,
            task: TaskId(task),
            observation,
        }];
        let batch = vec![WorkerReports {
            worker,
            epoch: self.cluster.fleet.view.workers[&worker].epoch,
            incarnation: self.cluster.fleet.worker_details[&worker].incarnation,
            reports,
            ..WorkerReports::default()
        }];
        self.apply_ok(Command::WorkerReports { batch });
    }

    fn drain(&mut self, name: &str) {
        self.apply_ok(Command::WorkerSet {
            name: name.to_owned(),
            availability: Some(service::status::Availability::Drain),
            labels: Default::default(),
        });
    }

    fn down(&mut self, name: &str) {
        let worker = self.worker(name);
        let changes = vec![(worker.id, worker.epoch, Status::Down)];
        let term = self.term;
        self.apply_ok(Command::WorkerStatus { term, changes });
    }

    fn assignments_version(&self, name: &str) -> u64 {
        self.cluster.fleet.worker_details[&self.worker(name).id].assignments_version
    }

    /// Kinds of the events of the last entry.
    fn event_kinds(&self) -> Vec<&str> {
        let events = self.cluster.events.range((self.index, 0)..);
        events.map(|(_, event)| event.kind.as_str()).collect()
    }

    fn last_event(&self) -> &Event {
        self.cluster.events.last_key_value().unwrap().1
    }
}

/// A service with `replicas` replicas that reserve a tenth of a CPU each.
fn spec(name: &str, replicas: u32) -> Spec {
    let mut spec = Spec::new(name, &["run", "1"]);
    spec.replicas = replicas;
    spec.resources.reservations.cpu_milli = 100;
    spec.update.monitor_ms = 0;
    spec
}

/// Adds a single-writer volume.
fn with_volume(mut spec: Spec, volume: &str) -> Spec {
    spec.volumes = vec![service::spec::Mount {
        volume: volume.to_owned(),
        target: "/data".to_owned(),
        shared: false,
        ..Default::default()
    }];
    spec
}
