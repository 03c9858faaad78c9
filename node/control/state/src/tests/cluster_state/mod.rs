//! Tests that need the whole [`ClusterState`]: events, the audit log, and commands that span
//! subjects. `random` applies random logs to two replicas. The crate `fleet` tests its own
//! commands.

mod access;
mod builtin_topics;
mod random;

use crate::cluster::EVENTS_MAX;
use crate::{ClusterCommand, ClusterState};
use ::secrets::KeyPair;
use ::secrets::seal::{SealContext, seal_for};
use base::error::Refusal;
use base::feature_level::Release;
use base::records::{Changed, CommandResult, EntryContext, Event, JsonCommand, Refused};
use base::types::{Epoch, Incarnation, NodeId, TaskId, Term};
use base::view::{Memory, Writes};
use fleet::command::WorkerRegistration;
use fleet::{Command, PutCondition};
use scheduler::model::{LeaderContext, Status};
use scheduler::{Change, reconcile};
use service::spec::Amounts;
use service::{Spec, State};
use worker_protocol::report::{
    Identity, MachineInfo, Observation, Registration, Report, WorkerReports,
};

/// A cluster state with a clock. After each command, its loaded records must equal it.
struct TestCluster {
    cluster: ClusterState,
    records: Memory,
    index: u64,
    term: Term,
    now_ms: u64,
}

impl TestCluster {
    /// An empty cluster with the token `a`, valid for a day.
    fn new() -> Self {
        let mut test = TestCluster {
            cluster: ClusterState::default(),
            records: Memory::default(),
            index: 100,
            term: Term(3),
            now_ms: 1_000_000,
        };
        test.apply_ok(::access::Command::TokenCreate {
            hash: hash('a'),
            ttl_ms: 86_400_000,
            role: ::access::TokenRole::Worker,
        });
        test
    }

    fn run(&mut self, command: impl Into<ClusterCommand>) -> Result<CommandResult, Refused> {
        let command = command.into();
        self.index += 1;
        self.now_ms += 10;
        let at = EntryContext {
            index: self.index,
            term: self.term,
            time_ms: self.now_ms,
            feature_level: base::feature_level::MAX,
        };
        let read = ClusterCommand::from_json(&command.to_json()).unwrap();
        assert_eq!(read, command);
        let before = self.cluster.clone();
        let result = self.cluster.apply(&command, at);
        if result.is_err() {
            assert_eq!(self.cluster, before, "a refused command changes nothing");
        }
        let mut writes = Writes::default();
        for Changed { key, value, .. } in self.cluster.take_changes() {
            writes.set(key, value);
        }
        self.records.write(&writes);
        assert_eq!(ClusterState::load(&self.records).unwrap(), self.cluster);
        result
    }

    fn apply_ok(&mut self, command: impl Into<ClusterCommand>) -> CommandResult {
        self.run(command).unwrap()
    }

    /// Runs a command that must be refused with `expected` in the message; returns the reason.
    fn refused(&mut self, command: impl Into<ClusterCommand>, expected: &str) -> Refusal {
        let refused = self.run(command).unwrap_err();
        assert!(refused.message.contains(expected), "{}", refused.message);
        refused.why
    }

    /// Kinds of the events of the last entry.
    fn event_kinds(&self) -> Vec<&str> {
        let events = self.cluster.events.range((self.index, 0)..);
        events.map(|(_, event)| event.kind.as_str()).collect()
    }

    fn last_event(&self) -> &Event {
        self.cluster.events.last_key_value().unwrap().1
    }

    fn keyring(&mut self) {
        let public_key = KeyPair::from_private(&[1; 32]).public();
        let share = seal_for(
            public_key,
            &[2; 32],
            SealContext::Share { node: 1 },
            &mut rt::Rngs::from_seed([3; 32]).stream("test"),
        );
        self.apply_ok(::access::Command::KeyringCreate {
            node: NodeId(1),
            public_key,
            share: share.unwrap(),
        });
    }
}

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

/// The registration that `name` would send: with token `a` and all its tasks as recorded here.
fn registration_of(cluster: &ClusterState, name: &str) -> WorkerRegistration {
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
    if let Some(worker) = cluster.fleet.worker(name) {
        let details = &cluster.fleet.worker_details[&worker.id];
        worker_state.identity.worker = worker.id;
        worker_state.identity.incarnation = details.incarnation;
        worker_state.epoch = worker.epoch;
        worker_state.newest_report = details.acknowledged;
        let tasks = cluster.fleet.view.tasks.values();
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

#[test]
fn number_of_events_is_limited() {
    let mut test = TestCluster::new();
    let spec = spec("web", 1);
    let CommandResult::Service { id: service, .. } = test.apply_ok(Command::ServiceCreate { spec })
    else {
        panic!("no service");
    };
    let create = |id| Change::Create {
        task: TaskId(id),
        service,
        slot: 1,
        version: 1,
        failures: 0,
    };
    let changes = (1..=EVENTS_MAX as u64 + 10).map(create).collect();
    let term = test.term;
    test.apply_ok(Command::Plan { term, changes });
    assert_eq!(test.cluster.events.len(), EVENTS_MAX);
    assert!(test.cluster.events.keys().all(|key| key.0 == test.index));
}
