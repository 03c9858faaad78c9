//! A manager with a fake replica: one fleet without a log, a majority that can be lost, scripted
//! answers of other managers, and a record of all commands.

use base::error::{Code, Error};
use base::feature_level::{self, Release};
use base::knobs::Knobs;
use base::records::{EntryContext, JsonCommand};
use base::types::{ClusterId, Epoch, Incarnation, NodeId, Revision, Role, Term, WorkerId};
use fleet::Command;
use kv::command::{GetDone, Refused};
use manager_api::QueuedCall;
use manager_api::publisher::Publisher;
use manager_api::{Handle, ReadFreshness, Request, Status};
use rt::{Env, TaskGroup};
use scheduler::model;
use service::spec::Amounts;
use state::command::{ClusterDone, Done, Op, Outcome};
use state::{ClusterCommand, ClusterState, MemberChange};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use telemetry::Metrics;
use tokio::sync::{mpsc, oneshot, watch};
use worker_protocol::report::{Identity, MachineInfo, Registration};
use worker_protocol::{Call, HeartbeatCall, RegisterCall, Reply};

/// State of the fake replica.
#[derive(Default)]
pub(super) struct ReplicaState {
    pub(super) cluster: ClusterState,
    /// Index of the last entry.
    pub(super) index: u64,
    /// How far time stamps are ahead of the index, milliseconds.
    pub(super) ahead_ms: u64,
    /// Committed commands of the fleet, oldest first.
    pub(super) commands: Vec<Command>,
    /// Requested membership changes.
    pub(super) changes: Vec<MemberChange>,
    /// Number of linearizable reads.
    pub(super) reads: usize,
    /// Whether reads stay unanswered because there is no majority.
    pub(super) is_cut_off: bool,
    /// Reads that wait for a majority.
    waiting: Vec<oneshot::Sender<()>>,
    /// How long ago each other manager heard from each worker, milliseconds.
    pub(super) heard: BTreeMap<NodeId, Vec<(WorkerId, u64)>>,
    /// Whether plans stay unanswered for now.
    pub(super) holds_plans: bool,
    /// Replies that plans wait for.
    pub(super) held: Vec<oneshot::Sender<Result<Outcome, Error>>>,
    /// Errors for the next commands.
    pub(super) failures: Vec<Error>,
}

/// A manager and its environment.
pub(super) struct TestManager {
    pub(super) env: Env,
    tasks: TaskGroup,
    pub(super) handle: Handle,
    pub(super) status: Arc<watch::Sender<Status>>,
    behind: Arc<Mutex<ReplicaState>>,
    calls: mpsc::Sender<QueuedCall>,
    pub(super) metrics: Metrics,
}

/// Short timeouts.
pub(super) fn knobs() -> Knobs {
    Knobs {
        worker_heartbeat: Duration::from_millis(50),
        worker_down: Duration::from_millis(300),
        worker_call_timeout: Duration::from_millis(100),
        worker_retry_max: Duration::from_millis(100),
        worker_lease: Duration::from_millis(400),
        manager_retry: Duration::from_millis(30),
        ..Knobs::default()
    }
}

impl TestManager {
    /// A cluster of three members with this one as leader.
    pub(super) fn new(knobs: Knobs) -> TestManager {
        TestManager::with_env(manager_api::testing::env(), knobs)
    }

    pub(super) fn with_env(env: Env, knobs: Knobs) -> TestManager {
        let tasks = TaskGroup::default();
        let (requests, queue) = mpsc::channel(1_024);
        let mut picture = manager_api::testing::status();
        let mut third = picture.members[1].clone();
        picture.members[1].role = Role::Follower;
        (third.member.id, third.role) = (3, Role::Follower);
        picture.members.push(third);
        let (status, pictures) = watch::channel(picture);
        let (cluster, states) = Publisher::new();
        let metrics = Metrics::new();
        let handle = Handle::new(
            requests,
            pictures,
            states,
            env.clock.clone(),
            Duration::from_secs(2),
            Arc::new(String::new),
        );
        let status = Arc::new(status);
        let behind = Arc::new(Mutex::new(ReplicaState {
            index: 100,
            ..ReplicaState::default()
        }));
        tasks.spawn(serve(
            queue,
            Arc::clone(&behind),
            cluster,
            Arc::clone(&status),
            tasks.clone(),
        ));
        let (calls, asked) = mpsc::channel(64);
        tasks.spawn(crate::run(
            env.clone(),
            knobs,
            handle.clone(),
            metrics.clone(),
            asked,
        ));
        TestManager {
            env,
            tasks,
            handle,
            status,
            behind,
            calls,
            metrics,
        }
    }

    /// The state of the fake replica.
    pub(super) fn replica(&self) -> MutexGuard<'_, ReplicaState> {
        self.behind.lock().unwrap()
    }

    pub(super) async fn pass(&self, ms: u64) {
        self.env.clock.sleep(Duration::from_millis(ms)).await;
    }

    /// Waits until `holds`; panics after 30 s.
    pub(super) async fn until(&self, what: &str, holds: impl Fn(&ReplicaState) -> bool) {
        for _ in 0..3_000 {
            if holds(&self.replica()) {
                return;
            }
            self.pass(10).await;
        }
        panic!("{what} never happened");
    }

    /// Calls the manager and returns the reply.
    pub(super) async fn ask(&self, call: Call) -> Result<Reply, Error> {
        self.send(call).await.await.unwrap()
    }

    /// Calls the manager; the reply comes later.
    pub(super) async fn send(&self, call: Call) -> oneshot::Receiver<Result<Reply, Error>> {
        let (sender, receiver) = oneshot::channel();
        let answer = Box::new(move |reply| drop(sender.send(reply)));
        let sent = self.calls.send(QueuedCall { call, answer }).await;
        assert!(sent.is_ok(), "the manager runs");
        receiver
    }

    /// Commits a command as an operator would.
    pub(super) async fn command(&self, command: impl JsonCommand) {
        self.handle.command(&command, None).await.unwrap();
    }

    /// Registers a new worker with a token; returns its id and epoch.
    pub(super) async fn join(&self, name: &str) -> (WorkerId, Epoch) {
        let hash = access::token_hash("secret");
        if self.replica().cluster.access.tokens.is_empty() {
            let ttl_ms = 1_000_000;
            self.command(access::Command::TokenCreate {
                hash,
                ttl_ms,
                role: access::TokenRole::Worker,
            })
            .await;
        }
        let reply = self.ask(register_call(name, 0, 0)).await.unwrap();
        let Reply::Registered { worker, epoch, .. } = reply else {
            panic!("{reply:?}");
        };
        (worker, epoch)
    }

    /// The heartbeat of a worker.
    pub(super) fn heartbeat(&self, (worker, epoch): (WorkerId, Epoch)) -> Call {
        let note = self
            .replica()
            .cluster
            .fleet
            .worker_details
            .get(&worker)
            .cloned();
        Call::Heartbeat(HeartbeatCall {
            worker,
            number: 1,
            epoch,
            incarnation: note.unwrap_or_default().incarnation,
            assignments_version: 0,
            reports: 0,
            authority: 0,
            cannot_save: false,
            probes: Default::default(),
        })
    }

    /// Sends a heartbeat; returns the granted lease, milliseconds.
    pub(super) async fn send_heartbeat(&self, (worker, epoch): (WorkerId, Epoch)) -> u64 {
        match self.ask(self.heartbeat((worker, epoch))).await.unwrap() {
            Reply::Heartbeat { lease_ms, .. } => lease_ms,
            other => panic!("{other:?}"),
        }
    }

    /// The status of a worker in the applied state.
    pub(super) fn status_of(&self, worker: WorkerId) -> model::Status {
        self.replica().cluster.fleet.view.workers[&worker].status
    }

    pub(super) async fn end(self) {
        self.tasks.stop().await;
    }
}

/// A registration with a token. The incarnation of the data directory is derived from the name.
pub(super) fn register_call(name: &str, worker: u64, epoch: u64) -> Call {
    let incarnation = name
        .bytes()
        .fold(7, |hash, byte| hash * 31 + u64::from(byte));
    Call::Register(Box::new(RegisterCall {
        token: Some("secret".to_owned()),
        signing_request: None,
        machine: MachineInfo {
            name: name.to_owned(),
            address: "127.0.0.1:1".to_owned(),
            platform: "linux/amd64".to_owned(),
            capacity: Amounts {
                cpu_milli: 4_000,
                memory_bytes: 8 << 30,
            },
            release: Release::own(feature_level::MAX),
            ..MachineInfo::default()
        },
        worker_state: Registration {
            identity: Identity {
                cluster: ClusterId(0),
                worker: WorkerId(worker),
                incarnation: Incarnation(incarnation),
            },
            epoch: Epoch(epoch),
            assignments_version: 0,
            process_restarted: epoch == 0,
            tasks: BTreeMap::new(),
            newest_report: 0,
        },
    }))
}

/// The replica's loop.
async fn serve(
    mut queue: mpsc::Receiver<Request>,
    behind: Arc<Mutex<ReplicaState>>,
    cluster: Publisher,
    status: Arc<watch::Sender<Status>>,
    tasks: TaskGroup,
) {
    while let Some(request) = queue.recv().await {
        let mut behind = behind.lock().unwrap();
        // Callers may have stopped waiting, so send errors are ignored.
        match request {
            Request::Propose { command, reply, .. }
                if behind.holds_plans && is_plan(&command.op) =>
            {
                behind.held.push(reply);
            }
            Request::Propose { command, reply, .. } => {
                let term = status.borrow().term;
                let result = behind.propose(command.op, term);
                let published = cluster.publish(Arc::new(behind.cluster.clone()));
                cluster.notify(published);
                status.send_modify(|status| status.applied_index.0 = behind.index);
                reply.send(result).ok();
            }
            Request::Read { reply, .. } => {
                behind.reads += 1;
                let stamp = ReadFreshness {
                    revision: Revision(0),
                    applied_index: status.borrow().applied_index,
                    age_ms: None,
                };
                let answer = Ok((GetDone::default(), stamp));
                if !behind.is_cut_off {
                    reply.send(answer).ok();
                    continue;
                }
                let (sender, published) = oneshot::channel();
                behind.waiting.push(sender);
                tasks.spawn(async move {
                    if published.await.is_ok() {
                        reply.send(answer).ok();
                    }
                });
            }
            Request::Dispatch { to, reply, .. } => {
                let heard = to.and_then(|to| behind.heard.get(&to));
                let unreachable = || Error::new(Code::Unreachable, "no answer");
                let heard = heard.cloned().map(|ago_ms| Reply::LastSeen { ago_ms });
                reply.send(heard.ok_or_else(unreachable)).ok();
            }
            Request::Change { change, reply, .. } => {
                behind.changes.push(change);
                reply.send(Ok(NodeId(2))).ok();
            }
            Request::History { .. }
            | Request::ReadTxn { .. }
            | Request::SiteFeed { .. }
            | Request::Repair(_)
            | Request::Leases { .. }
            | Request::Snapshot { .. }
            | Request::ReadLog { .. }
            | Request::Stop { .. } => {}
        }
    }
}

fn is_plan(op: &Option<Op>) -> bool {
    let Some(Op::Cluster(command)) = op else {
        return false;
    };
    let command = ClusterCommand::from_json(&command.json).unwrap();
    matches!(command, ClusterCommand::Fleet(Command::Plan { .. }))
}

impl ReplicaState {
    fn propose(&mut self, op: Option<Op>, term: Term) -> Result<Outcome, Error> {
        if let Some(error) = self.failures.pop() {
            return Err(error);
        }
        let Some(Op::Cluster(command)) = op else {
            panic!("{op:?}");
        };
        let command = ClusterCommand::from_json(&command.json).unwrap();
        self.index += 1;
        let at = EntryContext {
            index: self.index,
            term,
            time_ms: self.index + self.ahead_ms,
            feature_level: base::feature_level::MAX,
        };
        let done = match self.cluster.apply(&command, at) {
            Ok(done) => Done::Cluster(ClusterDone {
                json: serde_json::to_vec(&done).unwrap().into(),
            }),
            Err(refused) => Done::Refused(Refused {
                reason: refused.why as i32,
                message: refused.message,
                current: None,
            }),
        };
        if let ClusterCommand::Fleet(command) = command {
            self.commands.push(command);
        }
        Ok(Outcome {
            revision: 0,
            index: self.index,
            replayed: false,
            is_partial: false,
            done: Some(done),
        })
    }

    /// The majority is back: answers the reads that waited.
    pub(super) fn reach_majority(&mut self) {
        self.is_cut_off = false;
        for waiting in self.waiting.drain(..) {
            waiting.send(()).ok();
        }
    }
}
