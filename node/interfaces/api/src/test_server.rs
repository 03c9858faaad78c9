//! A test server: the real API over one map without consensus, with failures on demand.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "only tests use it"
)]

mod points;
mod workers;

pub use crate::topics::test_broker::FakeBroker;
use crate::{Options, serve};
use base::config::Limits;
use base::error::{Code, Error, Refusal};
use base::records::EntryContext;
use base::types::{Index, NodeId, Revision, Term};
use bytes::Bytes;
use manager_api::publisher::Publisher;
use state::{ClusterState, MemberChange};

use identity::{
    CertificateAuthority, Credentials, Identity, Peer, PrivateKey, SigningRequest, Subject,
};
use kv::WatchBatch;
use kv::command::{
    Delete, DeleteDone, Get, GetDone, KeyEvent, KeyValue, LeaseDone, Put, PutDone, Refused, Step,
    StepDone, Txn, TxnDone, TxnStep,
};
use manager_api::testing::status;
use manager_api::{Handle, LogEntries, ReadFreshness, Request, Status};
use rt::{Env, Rngs, Stream, TaskGroup};
use secrets::seal::DataKey;
use state::command::{
    ClusterDone, ClusterOp, Command, Done, LevelDone, Nothing, Op, Outcome, SessionDone,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::snapshot::SnapshotInfo;
use telemetry::Metrics;
use tls::{Expected, Tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, watch};

/// How the server handles the next write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFault {
    /// Applies it, then responds that the outcome is unknown.
    LoseResponse,
    /// Applies it, drops all sessions, then responds that the outcome is unknown.
    LoseSession,
    /// Does not apply it: there is no leader.
    NoLeader,
    /// Does not apply it, and responds that the outcome is unknown.
    LoseRequest,
}

/// The state behind the API.
#[derive(Default)]
pub struct FakeReplica {
    pub kvs: BTreeMap<Bytes, KeyValue>,
    /// All changes of keys.
    pub history: Vec<KeyEvent>,
    /// Index of the last entry.
    pub index: u64,
    pub revision: u64,
    /// History up to this revision is compacted.
    pub compacted: u64,
    /// Whether the node has lost contact with the leader.
    pub is_cut_off: bool,
    /// Sequence number and outcome of each session's last write.
    pub sessions: BTreeMap<u64, (u64, Option<Outcome>)>,
    /// How the next writes are handled.
    pub write_faults: VecDeque<WriteFault>,
    /// Results of the next commands, which then change nothing.
    pub results: VecDeque<Done>,
    /// Requested membership changes.
    pub changes: Vec<MemberChange>,
    /// Requests other than reads.
    pub others: u64,
    pub cluster: ClusterState,
    /// Whether linearizable reads fail.
    pub has_no_leader: bool,
    /// Who has sent the last write.
    pub user: String,
    /// Writes that only added entries to the audit log.
    pub audit_writes: u64,
    /// What the node learns from the others while it handles the next read.
    pub learned_by_read: Option<ClusterState>,
    /// If set, local reads get no response, and are kept here.
    pub held_reads: Option<Vec<Request>>,
}

/// A running test server.
pub struct TestServer {
    pub env: Env,
    /// Tasks of the API server and of the loop behind it.
    pub tasks: TaskGroup,
    /// Address of the API.
    pub address: String,
    pub replica: Arc<Mutex<FakeReplica>>,
    pub status: Arc<watch::Sender<Status>>,
    /// Publishes the fleet to subscribers.
    pub cluster: Arc<Publisher>,
    /// Used only by a server that was started with streams.
    pub broker: Arc<FakeBroker>,
    /// Accepts TLS when it has a certificate.
    pub(crate) tls: Tls,
    /// Opens TLS for all requests of the test; none: they use plain connections.
    pub(crate) client: Option<Tls>,
    pub vault: manager_api::security::vault::Vault,
    /// Holds the data key of the secrets.
    _home: tempfile::TempDir,
}

impl TestServer {
    /// Starts a server with default limits.
    pub async fn new() -> TestServer {
        TestServer::with(Limits::default()).await
    }

    /// Starts a server with `limits`.
    pub async fn with(limits: Limits) -> TestServer {
        let world = TestServer::begin(limits, false).await;
        world.cluster.set_loaded();
        world
    }

    /// Starts a server that has topics and consumer groups.
    pub async fn with_streams() -> TestServer {
        let world = TestServer::begin(Limits::default(), true).await;
        world.cluster.set_loaded();
        world
    }

    /// Starts a server that has not loaded its state: [`Publisher::set_loaded`] ends this.
    pub async fn starting() -> TestServer {
        TestServer::begin(Limits::default(), false).await
    }

    async fn begin(limits: Limits, has_streams: bool) -> TestServer {
        let env = manager_api::testing::env();
        let tasks = TaskGroup::default();
        let (requests, queue) = mpsc::channel(64);
        let (status, picture) = watch::channel(status());
        let metrics = Metrics::new();
        let page = metrics.clone();
        let clock = env.clock.clone();
        let render = Arc::new(move || page.render());
        let (cluster, followed) = Publisher::new();
        let cluster = Arc::new(cluster);
        let timeout = Duration::from_secs(5);
        let home = tempfile::tempdir().unwrap();
        let vault = manager_api::security::vault::Vault::new(&env, home.path().to_owned());
        let handle = Handle::new(requests, picture, followed, clock, timeout, render);
        tasks.spawn(manager_api::watches::dispatch(handle.clone()));
        // The file of the snapshot that the loop below reports.
        let snapshots = home.path().join("snapshots");
        std::fs::create_dir(&snapshots).unwrap();
        let name = store::snapshot::file_name(4, 2);
        std::fs::write(snapshots.join(name), "snapshot").unwrap();
        let snapshots = manager_api::backup::SnapshotReader::new(&env, &tasks, home.path());
        let tls = Tls::new(env.clock.clone(), Arc::new(|_: &Peer| false));
        let handle = handle.with_vault(vault.clone()).with_snapshots(snapshots);
        let handle = handle.with_tls(tls.clone());
        handle.allow_restart();
        handle.set_storage_checker(Arc::new(|_, _| Box::pin(async { Ok(()) })));
        handle.set_point_reader(Arc::new(points::OnePoint));
        let listener = env.net.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address();
        let fake = Arc::new(Mutex::new(FakeReplica::default()));
        let status = Arc::new(status);
        // The leader's address is the server's own.
        status.send_modify(|status| status.members[0].member.http.clone_from(&address));
        let loop_fleet = Arc::clone(&cluster);
        tasks.spawn(run(
            queue,
            Arc::clone(&fake),
            Arc::clone(&status),
            loop_fleet,
        ));
        let options = Options {
            name: "n1".to_owned(),
            addresses_that_need_auth: Vec::new(),
            listen: vec!["0.0.0.0:8001".to_owned()],
            budget: rt::budget::Budget::new(&env.clock, limits.memory_bytes_or(1 << 30)),
            limits,
            guard: base::browsers::CrossSiteGuard::default(),
            watch_progress: Duration::from_millis(100),
            profile: base::knobs::Profile::Edge,
            worker_down: Duration::from_secs(30),
        };
        let broker = Arc::new(FakeBroker::default());
        let streams = has_streams.then(|| Arc::clone(&broker) as Arc<dyn kafka::Broker>);
        serve(&env, &tasks, listener, handle, streams, metrics, options);
        TestServer {
            broker,
            env,
            tasks,
            address,
            replica: fake,
            status,
            cluster,
            tls,
            client: None,
            vault,
            _home: home,
        }
    }

    /// Sends all further requests with TLS and the certificate of `caller`, which belongs to the
    /// cluster of the server.
    pub fn certify(&mut self, caller: Subject) {
        let mut rng = Rngs::from_seed([5; 32]).stream("test");
        let authority = CertificateAuthority::new(PrivateKey::generate(&mut rng));
        let record = authority.seal(&DataKey::generate(&mut rng), &mut rng);
        let (cluster, now_ms) = (status().cluster_id, self.env.clock.wall_ms());
        let mut install = |tls: &Tls, subject: Subject| {
            let key = PrivateKey::generate(&mut rng);
            let request = SigningRequest::verify(&SigningRequest::create(&key, &[])).unwrap();
            let holder = Identity { cluster, subject };
            let day = Duration::from_hours(24);
            let certificate = authority.issue(&request, &holder, day, now_ms, &mut rng);
            let credentials = Credentials::new(key, certificate, record.trust(cluster));
            tls.install(&credentials.unwrap()).unwrap();
        };
        install(&self.tls, Subject::Manager(status().id));
        let client = Tls::new(self.env.clock.clone(), Arc::new(|_: &Peer| false));
        install(&client, caller);
        self.client = Some(client);
    }

    pub(crate) async fn connect(&self) -> Stream {
        let stream = self.env.net.connect(&self.address).await.unwrap();
        match &self.client {
            None => stream,
            Some(tls) => tls.connect(stream, Expected::AnyManager).await.unwrap().0,
        }
    }

    /// Changes the fleet directly and publishes it.
    pub fn cluster(&self, change: impl FnOnce(&mut ClusterState)) {
        let mut fake = self.replica.lock().unwrap();
        change(&mut fake.cluster);
        let published = self.cluster.publish(Arc::new(fake.cluster.clone()));
        self.cluster.notify(published);
    }

    /// Makes both members brokers. The first one, in the zone `north`, has all four partitions.
    pub fn add_brokers(&self) {
        let register = |node: u64, zone: Option<&str>| topics::Command::BrokerRegister {
            node: NodeId(node),
            address: format!("n{node}.invalid:9092"),
            is_full: false,
            zone: zone.map(str::to_owned),
        };
        let create = topics::Command::TopicCreate {
            name: "placed".to_owned(),
            partitions: 3,
            replicas: 1,
            settings: BTreeMap::new(),
            offline: Default::default(),
        };
        for command in [register(1, Some("north")), create, register(2, None)] {
            self.cluster(|cluster| {
                let at = EntryContext {
                    index: cluster.index,
                    ..EntryContext::default()
                };
                cluster.apply(&command.into(), at).unwrap();
            });
        }
    }

    /// Sends bytes on a new connection. Returns everything received until the node closes it or
    /// sends nothing for 3 s.
    pub async fn raw(&self, bytes: &[u8]) -> String {
        let mut stream = self.connect().await;
        // The server may have closed the connection already; only the response matters.
        stream.write_all(bytes).await.ok();
        let mut answer = Vec::new();
        let reading = async {
            let mut part = [0; 4096];
            while let Ok(count @ 1..) = stream.read(&mut part).await {
                answer.extend_from_slice(&part[..count]);
            }
        };
        self.env
            .clock
            .timeout(Duration::from_secs(3), reading)
            .await
            .ok();
        String::from_utf8_lossy(&answer).into_owned()
    }

    /// Sends a request with a JSON content type. Returns status and body.
    pub async fn request(&self, method: &str, target: &str, body: &[u8]) -> (u16, String) {
        let json = "content-type: application/json\r\n";
        self.request_with_headers(method, target, json, body).await
    }

    /// Sends a request with headers (each ended by CRLF) and a body. Returns status and body.
    pub(crate) async fn request_with_headers(
        &self,
        method: &str,
        target: &str,
        headers: &str,
        body: &[u8],
    ) -> (u16, String) {
        let length = body.len();
        let head = format!(
            "{method} {target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n"
        );
        let answer = self.raw(&[head.as_bytes(), body].concat()).await;
        parse(&answer)
    }

    /// Sends a request. Returns status and parsed JSON.
    pub async fn json(&self, method: &str, target: &str, body: &str) -> (u16, serde_json::Value) {
        let (status, text) = self.request(method, target, body.as_bytes()).await;
        let value = serde_json::from_str(&text);
        (
            status,
            value.unwrap_or_else(|_| panic!("{method} {target}: {status} {text}")),
        )
    }

    pub async fn stop(self) {
        self.tasks.stop().await;
    }
}

/// Status and body of a response with a content length.
pub fn parse(answer: &str) -> (u16, String) {
    let status = answer.get(9..12).and_then(|code| code.parse().ok());
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    (status.unwrap_or(0), body.to_owned())
}

/// Serves requests until the API server has ended.
async fn run(
    mut queue: mpsc::Receiver<Request>,
    fake: Arc<Mutex<FakeReplica>>,
    status: Arc<watch::Sender<Status>>,
    cluster: Arc<Publisher>,
) {
    while let Some(request) = queue.recv().await {
        let mut fake = fake.lock().unwrap();
        let is_read = matches!(request, Request::Read { .. } | Request::History { .. });
        fake.others += u64::from(!is_read);
        if let Some(held) = &mut fake.held_reads
            && let Request::Read { consistency, .. } = &request
            && matches!(consistency, base::types::Consistency::Local)
        {
            held.push(request);
            continue;
        }
        // A client that has given up does not matter here.
        match request {
            Request::Propose { command, reply, .. } => {
                let answer = fake.propose(command);
                if fake.cluster != *cluster.cluster() {
                    let published = cluster.publish(Arc::new(fake.cluster.clone()));
                    cluster.notify(published);
                }
                reply.send(answer).ok();
                let revision = Revision(fake.revision);
                status.send_modify(|status| status.revision = revision);
            }
            Request::Read {
                consistency: base::types::Consistency::Linearizable,
                reply,
                ..
            } if fake.has_no_leader => drop(reply.send(Err(Error::new(Code::Timeout, "late")))),
            Request::Read { query, reply, .. } => {
                if let Some(newest) = fake.learned_by_read.take() {
                    fake.cluster = newest;
                    let published = cluster.publish(Arc::new(fake.cluster.clone()));
                    cluster.notify(published);
                }
                let stamp = ReadFreshness {
                    revision: Revision(fake.revision),
                    applied_index: Index(fake.index),
                    age_ms: None,
                };
                reply.send(Ok((fake.get(&query), stamp))).ok();
            }
            Request::History { query, reply, .. } => {
                let (key, end) = (&query.key, &query.range_end);
                reply.send(fake.watch(query.from.0, key, end)).ok();
            }
            Request::ReadTxn { query, reply, .. } => {
                let stamp = ReadFreshness {
                    revision: Revision(fake.revision),
                    applied_index: Index(fake.index),
                    age_ms: None,
                };
                if let Done::Txn(done) = fake.txn(query) {
                    reply.send(Ok((done, stamp))).ok();
                }
            }
            Request::SiteFeed { reply, .. } => drop(reply.send(Ok(Default::default()))),
            Request::Leases { reply, .. } => drop(reply.send(Ok(Vec::new()))),
            Request::Change { change, reply, .. } => {
                let id = match &change {
                    MemberChange::Add { .. } => Ok(NodeId(9)),
                    MemberChange::Promote { id }
                    | MemberChange::Demote { id }
                    | MemberChange::Remove { id } => Ok(*id),
                    MemberChange::Transfer { to } if to.0 == 4 => {
                        Err(Error::new(Code::Conflict, "4 has not caught up"))
                    }
                    MemberChange::Transfer { to } => Ok(*to),
                };
                fake.changes.push(change);
                reply.send(id).ok();
            }
            Request::Repair(manager_api::repair::RepairRequest::Hashes(reply)) => {
                drop(reply.send(Ok(vec![(Index(fake.index), 0)])));
            }
            Request::Repair(request) => request.fail(Error::new(Code::Conflict, "no store")),
            Request::Dispatch { call, reply, .. } => {
                reply.send(Ok(workers::worker_reply(&call))).ok();
            }
            Request::Snapshot { reply } => {
                let done = SnapshotInfo {
                    index: Index(4),
                    term: Term(2),
                    revision: Revision(3),
                    bytes: 100,
                    checksum: "00ff".to_owned(),
                    file: "4.snap".to_owned(),
                };
                reply.send(Ok(done)).ok();
            }
            Request::ReadLog { reply, .. } => {
                let applied = Index(fake.index);
                let encoded = b"entries".to_vec();
                reply.send(Ok(LogEntries { encoded, applied })).ok();
            }
            // A restart: the next requests reach the new process.
            Request::Stop { .. } => {}
        }
    }
}

/// True when `key` is in the range.
fn in_range(key: &Bytes, start: &Bytes, end: &Bytes) -> bool {
    match &end[..] {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}

impl FakeReplica {
    fn propose(&mut self, command: Command) -> Result<Outcome, Error> {
        let fault = self.write_faults.pop_front();
        match fault {
            Some(WriteFault::NoLeader) => return Err(Error::new(Code::NoLeader, "no leader")),
            Some(WriteFault::LoseRequest) => {
                return Err(Error::new(Code::Timeout, "lost").with_unknown_outcome());
            }
            Some(WriteFault::LoseResponse | WriteFault::LoseSession) | None => {}
        }
        let outcome = self.apply_once(command);
        if fault == Some(WriteFault::LoseSession) {
            self.sessions.clear();
        }
        match fault {
            Some(_) => Err(Error::new(Code::Timeout, "answer lost").with_unknown_outcome()),
            None => Ok(outcome),
        }
    }

    fn apply_once(&mut self, command: Command) -> Outcome {
        self.index += 1;
        self.user = command.user;
        let op = command.op.unwrap();
        if command.session == 0 {
            return self.apply(op);
        }
        let refuse = |why, fake: &FakeReplica| fake.outcome(refused(why, None));
        match self.sessions.get(&command.session) {
            None => return refuse(Refusal::SessionUnknown, self),
            Some((seq, _)) if *seq > command.seq => return refuse(Refusal::SessionStale, self),
            Some((seq, Some(kept))) if *seq == command.seq => {
                return Outcome {
                    replayed: true,
                    ..kept.clone()
                };
            }
            Some(_) => {}
        }
        let outcome = self.apply(op);
        let kept = (command.seq, Some(outcome.clone()));
        self.sessions.insert(command.session, kept);
        outcome
    }

    fn outcome(&self, done: Done) -> Outcome {
        Outcome {
            revision: self.revision,
            index: self.index,
            replayed: false,
            is_partial: false,
            done: Some(done),
        }
    }

    fn apply(&mut self, op: Op) -> Outcome {
        if let Some(done) = self.results.pop_front() {
            return self.outcome(done);
        }
        let done = match op {
            Op::Put(put) => match self.check(&put.key, put.expect) {
                Some(refused) => refused,
                None => {
                    self.revision += 1;
                    Done::Put(self.put(put))
                }
            },
            Op::Delete(delete) => match self.check(&delete.key, delete.expect) {
                Some(refused) => refused,
                None => {
                    self.revision += 1;
                    Done::Delete(self.delete(delete))
                }
            },
            Op::Txn(txn) => self.txn(txn),
            Op::LeaseGrant(grant) => Done::Lease(LeaseDone {
                id: self.index,
                ttl_ms: grant.ttl_ms,
            }),
            Op::LeaseKeepAlive(keep) if keep.id == 404 => refused(Refusal::LeaseNotFound, None),
            Op::LeaseKeepAlive(keep) => Done::Lease(LeaseDone {
                id: keep.id,
                ttl_ms: 5,
            }),
            Op::SessionOpen(_) => {
                self.sessions.insert(self.index, (0, None));
                Done::Session(SessionDone { id: self.index })
            }
            Op::SessionClose(close) => {
                self.sessions.remove(&close.id);
                Done::Nothing(Nothing {})
            }
            Op::Compact(compact) => {
                self.compacted = compact.revision;
                Done::Nothing(Nothing {})
            }
            Op::RaiseLevel(_) => Done::Level(LevelDone {
                before: 1,
                level: 2,
            }),
            Op::Cluster(command) => self.command(&command),
            _ => Done::Nothing(Nothing {}),
        };
        self.outcome(done)
    }

    fn command(&mut self, command: &ClusterOp) -> Done {
        let at = EntryContext {
            index: self.index,
            term: Term(2),
            time_ms: 1_000,
            feature_level: base::feature_level::MAX,
        };
        let command = state::ClusterCommand::from_json(&command.json).unwrap();
        self.audit_writes += u64::from(matches!(
            command,
            state::ClusterCommand::Control(state::ControlCommand::AuditRecord { .. })
        ));
        match self.cluster.apply_for(&self.user, &command, at) {
            Ok(done) => Done::Cluster(ClusterDone {
                json: serde_json::to_vec(&done).unwrap().into(),
            }),
            Err(refused) => Done::Refused(Refused {
                reason: refused.why as i32,
                message: refused.message,
                current: None,
            }),
        }
    }

    fn check(&self, key: &Bytes, expect: Option<kv::command::Expect>) -> Option<Done> {
        let expect = expect?;
        let current = self.kvs.get(key);
        let version = current.map_or(0, |kv| kv.version);
        let fails = expect.absent && current.is_some()
            || expect.version.is_some_and(|wanted| wanted != version);
        fails.then(|| refused(Refusal::Precondition, current.cloned()))
    }

    fn put(&mut self, put: Put) -> PutDone {
        let old = self.kvs.get(&put.key).cloned();
        let kv = KeyValue {
            key: put.key.clone(),
            value: put.value,
            version: old.as_ref().map_or(0, |old| old.version) + 1,
            create_revision: old
                .as_ref()
                .map_or(self.revision, |old| old.create_revision),
            mod_revision: self.revision,
            lease: put.lease,
        };
        self.history.push(KeyEvent {
            deleted: false,
            kv: kv.clone(),
            prev_revision: old.as_ref().map_or(0, |old| old.mod_revision),
            time_ms: 1,
        });
        self.kvs.insert(put.key, kv.clone());
        PutDone {
            version: kv.version,
            create_revision: kv.create_revision,
            prev: old.filter(|_| put.prev),
        }
    }

    fn delete(&mut self, delete: Delete) -> DeleteDone {
        let keys: Vec<Bytes> = self.kvs.keys().cloned().collect();
        let mut prev = Vec::new();
        for key in keys {
            if in_range(&key, &delete.key, &delete.range_end) {
                let old = self.kvs.remove(&key).unwrap();
                self.history.push(KeyEvent {
                    deleted: true,
                    kv: KeyValue {
                        key,
                        mod_revision: self.revision,
                        ..KeyValue::default()
                    },
                    prev_revision: old.mod_revision,
                    time_ms: 1,
                });
                prev.push(old);
            }
        }
        DeleteDone {
            deleted: prev.len() as u64,
            prev: if delete.prev { prev } else { Vec::new() },
            more: false,
        }
    }

    fn txn(&mut self, txn: Txn) -> Done {
        // Simplified: a comparison succeeds when the key's version equals the number.
        let succeeded = txn.compare.iter().all(|compare| {
            let version = self.kvs.get(&compare.key).map_or(0, |kv| kv.version);
            version == compare.number
        });
        self.revision += u64::from(!txn.only_reads());
        let steps = if succeeded { txn.success } else { txn.failure };
        let results = steps
            .into_iter()
            .map(|op| {
                let step = match op.step.unwrap() {
                    TxnStep::Put(put) => Step::Put(self.put(put)),
                    TxnStep::Delete(delete) => Step::Delete(self.delete(delete)),
                    TxnStep::Get(get) => Step::Get(self.get(&get)),
                    TxnStep::Txn(_) => panic!("the API has no such steps"),
                };
                StepDone { step: Some(step) }
            })
            .collect();
        Done::Txn(TxnDone { succeeded, results })
    }

    fn get(&self, query: &Get) -> GetDone {
        let found: Vec<KeyValue> = self
            .kvs
            .values()
            .filter(|kv| in_range(&kv.key, &query.key, &query.range_end))
            .cloned()
            .collect();
        let count = found.len() as u64;
        let limit = usize::try_from(query.limit).unwrap();
        GetDone {
            more: found.len() > limit && !query.count_only,
            kvs: found
                .into_iter()
                .take(if query.count_only { 0 } else { limit })
                .collect(),
            count,
        }
    }

    fn watch(&self, from: u64, key: &Bytes, range_end: &Bytes) -> Result<WatchBatch, Error> {
        if self.is_cut_off {
            return Err(Error::new(Code::NoLeader, "no contact with a leader"));
        }
        if from <= self.compacted {
            return Err(Error::new(Code::Compacted, "compacted"));
        }
        let events = self
            .history
            .iter()
            .filter(|event| event.kv.mod_revision >= from)
            .filter(|event| in_range(&event.kv.key, key, range_end))
            .cloned()
            .collect();
        Ok(WatchBatch {
            events,
            previous: Vec::new(),
            through: Revision(self.revision),
        })
    }
}

/// The result of a refused command.
pub fn refused(why: Refusal, current: Option<KeyValue>) -> Done {
    Done::Refused(Refused {
        reason: why as i32,
        message: format!("refused: {why:?}"),
        current,
    })
}
