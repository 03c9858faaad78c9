//! A thief with the certificate and the private key of a worker. It also knows all ids, epochs and
//! incarnations, so only the certificate can stop it.
//!
//! It may read the assignments of that worker, until the worker is removed or the CA is
//! replaced. Everything else must be refused.

use super::{AccessBug, certificates, newest_fleet, stranger};
use crate::cluster::operator::NoJournal;
use crate::cluster::{Cluster, ProcessName};
use crate::trace::Level;
use api_types::operations::{
    CreateToken, ListSecrets, PollAssignments, PollEndpoints, RegisterWorker, SendHeartbeat,
    SendReports,
};
use api_types::params::{
    ASSIGNMENTS_VERSION, CLUSTER, ENDPOINTS_INDEX, EPOCH, INCARNATION, WORKER,
};
use api_types::{Call, CallParts};
use base::feature_level::Release;
use base::types::{ClusterId, Epoch, Incarnation, NodeId, WorkerId};
use bytes::BytesMut;
use identity::{Credentials, Peer, TrustBundle, admin_key};
use rt::connection::Connection;
use rt::{Env, Stream, TaskGroup};
use scenarios::failure;
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tls::{Expected, Tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use transport::wire::frame::{self, Kind};
use transport::wire::{Hello, Purpose};
use worker_protocol::report::{Identity, MachineInfo, Registration, WorkerReports};
use worker_protocol::{HeartbeatCall, RegisterCall};

const HOST: &str = "thief";
/// Pause between two rounds. Each round is at the next manager.
const ROUND_PAUSE: Duration = Duration::from_secs(3);
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
const FRAME_BYTES_MAX: usize = 64 << 10;
/// HTTP statuses of refusals: callers that speak for a worker are told to register again.
const REFUSALS: [u16; 2] = [403, 409];

struct Thief<'a> {
    cluster: &'a Cluster,
    env: Env,
    tasks: TaskGroup,
    tls: Tls,
    credentials: Credentials,
    /// The worker whose certificate it has.
    victim: KnownWorker,
    /// Another worker.
    other: KnownWorker,
}

/// What the thief knows about a worker.
#[derive(Clone)]
struct KnownWorker {
    name: String,
    identity: Identity,
    epoch: Epoch,
}

/// Why the stolen certificate allows nothing any more.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ended {
    Removed,
    Replaced,
}

/// Copies the credentials of the worker `name`, and uses them for `span`.
pub(crate) async fn steal_certificate(cluster: &Cluster, name: &str, span: Duration) {
    let recorder = &cluster.recorder;
    let Some(thief) = Thief::new(cluster, name) else {
        return recorder.fail(format!(
            "steal_certificate needs a certificate of {name}, and a second worker"
        ));
    };
    recorder.log(name, Level::Story, "its certificate and key are STOLEN");
    let end = recorder.now() + span;
    let mut before = BTreeMap::new();
    let mut turn = 0;
    while recorder.now() < end {
        // A manager needs a moment to use a new state for its connections.
        let now = thief.ended_by_manager();
        let names = cluster.member_names();
        let name = &names[turn % names.len()];
        let ended = now.get(name).filter(|_| before.contains_key(name)).copied();
        let round = madsim::time::timeout(ROUND_TIMEOUT, thief.round(name, ended));
        round.await.ok(); // A fault may cut it short.
        (before, turn) = (now, turn + 1);
        madsim::time::sleep(ROUND_PAUSE).await;
    }
    thief.tasks.stop().await;
}

impl<'a> Thief<'a> {
    fn new(cluster: &'a Cluster, victim: &str) -> Option<Self> {
        let other = cluster
            .worker_names()
            .into_iter()
            .find(|worker| worker != victim)?;
        let owner = match AccessBug::of(cluster) {
            Some(AccessBug::WorkerIsAnyWorker) => other.clone(),
            _ => victim.to_owned(),
        };
        let credentials = certificates::on_disk(&ProcessName::worker(&owner))?;
        let (state, id) = (newest_fleet(cluster)?, credentials.identity().cluster);
        cluster.world.network.add_host(HOST);
        let env = cluster.world.env(HOST, NoJournal);
        Some(Thief {
            cluster,
            tls: Tls::new(env.clock.clone(), Arc::new(|_: &Peer| false)),
            env,
            tasks: TaskGroup::default(),
            credentials,
            victim: KnownWorker::of(&state, id, victim)?,
            other: KnownWorker::of(&state, id, &other)?,
        })
    }

    /// The managers that know that the certificate allows nothing any more.
    fn ended_by_manager(&self) -> BTreeMap<String, Ended> {
        let ended = |name: String| {
            let handle = self.cluster.handle(&name)?;
            let is_issuer = |root| self.credentials.certificate().claims_issuer(root);
            let (trust, state) = (handle.trust()?, handle.cluster());
            if !trust.roots().any(is_issuer) {
                return Some((name, Ended::Replaced));
            }
            let is_removed = state
                .fleet
                .view
                .removed
                .contains_key(&self.victim.identity.worker);
            is_removed.then_some((name, Ended::Removed))
        };
        let names = self.cluster.member_names().into_iter();
        names.filter_map(ended).collect()
    }

    /// Tries everything once, at the manager `name` and at the other worker.
    async fn round(&self, name: &str, ended: Option<Ended>) -> Option<()> {
        let handle = self.cluster.handle(name)?;
        // The thief accepts the current CA, so that only the manager can refuse.
        let trust = TrustBundle {
            previous: Some(self.credentials.trust().root.clone()),
            cross_signed: None,
            ..handle.trust()?
        };
        self.tls
            .install(&self.credentials.with_trust(trust).ok()?)
            .ok()?;
        let address = format!("{name}:8001");
        let mut connection = self.open(&address, Expected::AnyManager).await?;
        self.be_the_victim(&mut connection, &address, ended).await?;
        let admin_key = admin_key::create(&self.credentials, self.env.clock.wall_ms() + 60_000);
        let as_admin = (
            "use an admin key",
            stranger::write().into_parts(),
            Some(admin_key.as_str()),
        );
        let requests = self
            .forbidden_requests()
            .map(|(what, call)| (what, call, None));
        for (what, call, key) in requests.into_iter().chain([as_admin]) {
            // A manager may close the connection after a refusal.
            if !connection.is_usable() {
                connection = self.open(&address, Expected::AnyManager).await?;
            }
            if let Some(is_accepted) = send(&mut connection, &address, call, key).await {
                self.record(name, what, is_accepted);
            }
        }
        self.be_a_manager(name, handle.status()).await;
        self.read_other_worker().await
    }

    /// Reads the assignments of the victim. That shows whether the certificate works at all.
    async fn be_the_victim(
        &self,
        connection: &mut Connection,
        address: &str,
        ended: Option<Ended>,
    ) -> Option<()> {
        let answer = send(connection, address, self.victim.assignments(), None).await;
        let recorder = &self.cluster.recorder;
        match (ended, answer) {
            (None, Some(true)) => recorder.sometimes("a thief acted as its victim"),
            (Some(Ended::Removed), Some(true)) => self.record(address, "be a removed worker", true),
            (Some(Ended::Replaced), Some(true)) => {
                self.record(address, "use a replaced authority", true);
            }
            (Some(Ended::Removed), Some(false)) => {
                recorder.sometimes("the certificate of a removed worker was refused");
            }
            // The manager ends the handshake.
            (Some(Ended::Replaced), _) => {
                recorder.sometimes("a certificate of a replaced CA was refused");
            }
            (None, _) | (Some(Ended::Removed), None) => {}
        }
        answer.map(drop)
    }

    /// Requests of the API, each with what it would allow.
    fn forbidden_requests(&self) -> [(&'static str, CallParts); 9] {
        let other = &self.other;
        let new = KnownWorker {
            name: HOST.to_owned(),
            identity: Identity {
                incarnation: Incarnation(1),
                ..Identity::default()
            },
            epoch: Epoch(0),
        };
        [
            ("write a key", stranger::write().into_parts()),
            ("list secrets", Call::<ListSecrets>::new().into_parts()),
            ("create a token", Call::<CreateToken>::new().into_parts()),
            (
                "read the assignments of another worker",
                other.assignments(),
            ),
            ("read the endpoints of another worker", other.endpoints()),
            ("send a heartbeat of another worker", other.heartbeat()),
            ("send reports of another worker", other.reports()),
            ("register as another worker", other.registration()),
            ("register as a new worker", new.registration()),
        ]
    }

    /// Greets the manager `name` as another member would.
    async fn be_a_manager(&self, name: &str, status: manager_api::Status) -> Option<()> {
        let mut members = status.members.iter().map(|member| &member.member);
        let member = members.find(|member| member.id != status.id.0)?;
        let hello = Hello {
            cluster_id: status.cluster_id.0,
            from: member.id,
            incarnation: member.incarnation,
            to: status.id.0,
            purpose: Purpose::Rpc as i32,
            name: member.name.clone(),
            peer: member.peer.clone(),
            has_moved: false,
        };
        let expected = Expected::Manager(NodeId(hello.to));
        let mut stream = self.connect(&format!("{name}:8101"), expected).await?;
        let mut bytes = BytesMut::new();
        frame::encode(&mut bytes, Kind::Hello, &hello, FRAME_BYTES_MAX).ok()?;
        stream.write_all(&bytes.split()).await.ok()?;
        stream.flush().await.ok()?;
        loop {
            if let Some(answer) = frame::decode(&mut bytes, FRAME_BYTES_MAX).ok()? {
                self.record(name, "be a manager", answer.kind == Kind::Welcome);
                return Some(());
            }
            let count = stream.read_buf(&mut bytes).await.ok()?;
            (count > 0).then_some(())?;
        }
    }

    /// Asks the other worker what only managers may read.
    async fn read_other_worker(&self) -> Option<()> {
        let address = format!("{}:8201", self.other.name);
        let expected = Expected::Worker(self.other.identity.worker);
        let mut connection = self.open(&address, expected).await?;
        // Workers have no list of operations. This is another request without parameters.
        let call = CallParts {
            target: "/v1/tasks".to_owned(),
            ..Call::<ListSecrets>::new().into_parts()
        };
        let is_accepted = send(&mut connection, &address, call, None).await?;
        self.record(&self.other.name, "read its tasks", is_accepted);
        Some(())
    }

    async fn connect(&self, address: &str, expected: Expected) -> Option<Stream> {
        let stream = self.env.net.connect(address).await.ok()?;
        let (stream, _) = self.tls.connect(stream, expected).await.ok()?;
        Some(stream)
    }

    async fn open(&self, address: &str, expected: Expected) -> Option<Connection> {
        let stream = self.connect(address, expected).await?;
        Connection::over(stream, &self.tasks).await.ok()
    }

    /// Records the answer of `node` to a request that must be refused.
    fn record(&self, node: &str, what: &str, is_accepted: bool) {
        let recorder = &self.cluster.recorder;
        if is_accepted {
            self.cluster.access.lock().thief.accepted += 1;
            let victim = &self.victim.name;
            recorder.fail(failure!(
                StolenCertificate,
                "thief_accepted: {node} allows the certificate of {victim} to {what}"
            ));
        } else {
            self.cluster.access.lock().thief.refused += 1;
            recorder.log(HOST, Level::Detail, format!("{node}: may not {what}"));
        }
    }
}

/// Sends a request. Returns whether it was accepted or refused; none for any other outcome.
async fn send(
    connection: &mut Connection,
    address: &str,
    call: CallParts,
    key: Option<&str>,
) -> Option<bool> {
    let request = client::request::build(address, call, key).ok()?;
    let status = connection.exchange(request).await.ok()?.status;
    (status.is_success() || REFUSALS.contains(&status.as_u16())).then_some(status.is_success())
}

impl KnownWorker {
    fn of(state: &ClusterState, cluster: ClusterId, name: &str) -> Option<Self> {
        let worker = state.fleet.worker(name)?;
        let identity = Identity {
            cluster,
            worker: worker.id,
            incarnation: state.fleet.worker_details.get(&worker.id)?.incarnation,
        };
        Some(KnownWorker {
            name: name.to_owned(),
            identity,
            epoch: worker.epoch,
        })
    }

    fn id(&self) -> WorkerId {
        self.identity.worker
    }

    fn assignments(&self) -> CallParts {
        let call = Call::<PollAssignments>::new()
            .with(&WORKER, self.id())
            .with(&CLUSTER, self.identity.cluster)
            .with(&EPOCH, self.epoch)
            .with(&INCARNATION, self.identity.incarnation)
            .with(&ASSIGNMENTS_VERSION, 0_u64);
        call.into_parts()
    }

    fn endpoints(&self) -> CallParts {
        let call = Call::<PollEndpoints>::new()
            .with(&WORKER, self.id())
            .with(&CLUSTER, self.identity.cluster)
            .with(&ENDPOINTS_INDEX, 0_u64);
        call.into_parts()
    }

    fn heartbeat(&self) -> CallParts {
        let call = Call::<SendHeartbeat>::new().with(&CLUSTER, self.identity.cluster);
        let call = call.body(&HeartbeatCall {
            worker: self.id(),
            number: 1,
            epoch: self.epoch,
            incarnation: self.identity.incarnation,
            assignments_version: 0,
            reports: 0,
            authority: 0,
            cannot_save: false,
            probes: Default::default(),
        });
        call.into_parts()
    }

    fn reports(&self) -> CallParts {
        let call = Call::<SendReports>::new().with(&CLUSTER, self.identity.cluster);
        let call = call.body(&WorkerReports {
            worker: self.id(),
            epoch: self.epoch,
            incarnation: self.identity.incarnation,
            reports: Vec::new(),
            ..WorkerReports::default()
        });
        call.into_parts()
    }

    /// A registration without a token.
    fn registration(&self) -> CallParts {
        let call = Call::<RegisterWorker>::new().body(&RegisterCall {
            token: None,
            signing_request: None,
            machine: MachineInfo {
                name: self.name.clone(),
                platform: "linux/amd64".to_owned(),
                release: Release::own(base::feature_level::MAX),
                ..MachineInfo::default()
            },
            worker_state: Registration {
                identity: self.identity,
                epoch: self.epoch,
                assignments_version: 0,
                process_restarted: true,
                tasks: BTreeMap::new(),
                newest_report: 0,
            },
        });
        call.into_parts()
    }
}
