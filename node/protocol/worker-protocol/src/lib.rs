//! Messages between workers and managers: JSON over HTTP, and between managers when one forwards a
//! call to the leader.
//!
//! A worker may call any manager. Registrations, heartbeats and reports are forwarded to the
//! leader. Any manager answers requests for assignments from the state that it has applied.
//!
//! Reading order: [`Call`] and [`Reply`], here; [`assignment`], what a worker must run; [`report`],
//! what it tells managers; [`volume`], how managers reach the files of volumes;
//! [`segments`], how backups read only what has changed in them.
//! [`preparation`] is what a worker gets ready in advance.
//! [`floating_ip`] is an address that moves. [`probe`] is how machines judge each other.
//! [`config`] is how a worker is started.
//! Plain data: no scheduler, no state, no network.

pub mod assignment;
pub mod balancer;
pub mod config;
pub mod delta;
pub mod floating_ip;
pub mod image_source;
pub mod image_upload;
pub mod preparation;
pub mod probe;
pub mod report;
pub mod segments;
pub mod volume;

use crate::assignment::{Assignments, SealedSecret};
use crate::report::{Identity, MachineInfo, Registration, WorkerReports};
use access::AuthMode;
use base::types::{ClusterId, Epoch, Incarnation, NodeId, ServiceId, TaskId, WorkerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::spec::{Route, Traffic};
use std::collections::{BTreeMap, BTreeSet};

/// A call to a manager: of a worker, or of another manager.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub enum Call {
    /// Registers a worker. Answered by [`Reply::Registered`].
    Register(Box<RegisterCall>),
    /// A heartbeat. Answered by [`Reply::Heartbeat`].
    Heartbeat(HeartbeatCall),
    /// Reports about tasks. Answered by [`Reply::Acknowledged`].
    Report(WorkerReports),
    /// Asks another manager when it last heard from these workers, and how current its fleet is.
    /// Answered by [`Reply::LastSeen`].
    LastSeen { workers: Vec<WorkerId> },
    /// Sent by the leader: asks another manager whether it reaches this one. Answered by
    /// [`Reply::Probed`].
    Probe { manager: NodeId },
    /// Sent by the leader: asks another manager to connect to the machine of a silent worker for
    /// some seconds. Answered by [`Reply::Probed`], or by an error if that manager cannot tell.
    ProbeWorker { worker: WorkerId },
    /// Sent by the API of any manager: asks the leader how long each ready worker has been silent.
    /// Answered by [`Reply::LastContacts`].
    LastContacts,
}

/// The last contact of a worker, as known by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastContact {
    pub worker: WorkerId,
    /// Time since the last contact, milliseconds. Counted from the beginning of the leader's term
    /// at most.
    pub ago_ms: u64,
    /// Whether the silence is longer than two heartbeat intervals, or very unlikely for this
    /// worker.
    pub suspected: bool,
    /// The CA whose certificate its last heartbeat came with: see
    /// [`HeartbeatCall::authority`].
    #[serde(default)]
    pub authority: u64,
}

/// A registration on its way to the leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(example = RegisterCall::example())]
pub struct RegisterCall {
    /// The text of the token. Required for a worker that the cluster does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Request for a certificate, in PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signing_request: Option<String>,
    pub machine: MachineInfo,
    /// Identity, tasks and reports of the worker.
    pub worker_state: Registration,
}

impl RegisterCall {
    fn example() -> Self {
        let identity = Identity {
            incarnation: Incarnation(7),
            ..Identity::default()
        };
        RegisterCall {
            token: Some("swt-...".to_owned()),
            signing_request: None,
            machine: MachineInfo {
                name: "w1".to_owned(),
                address: "10.0.0.9:8200".to_owned(),
                platform: "linux/amd64".to_owned(),
                ..MachineInfo::default()
            },
            worker_state: Registration {
                identity,
                epoch: Epoch(0),
                assignments_version: 0,
                process_restarted: true,
                tasks: BTreeMap::new(),
                newest_report: 0,
            },
        }
    }
}

/// A heartbeat of a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(example = HeartbeatCall::example())]
pub struct HeartbeatCall {
    pub worker: WorkerId,
    /// Number of the heartbeat, returned in the reply.
    pub number: u64,
    /// Epoch of the worker's registration.
    pub epoch: Epoch,
    /// Incarnation of the worker's data directory. Secret between worker and managers, so no
    /// other caller can keep a dead worker alive.
    pub incarnation: Incarnation,
    /// Version of the worker's assignments. Managers ignore it.
    #[serde(default)]
    pub assignments_version: u64,
    /// Number of the worker's newest report. Once it is acknowledged, the log has everything
    /// that the worker knew.
    #[serde(default)]
    pub reports: u64,
    /// The CA of the certificate with which the worker has proven who it is, by the entry
    /// that created the CA; zero without a certificate. Set by the manager that receives the
    /// heartbeat.
    #[serde(default)]
    pub authority: u64,
    /// Whether the last write of the worker's state has failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cannot_save: bool,
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub probes: probe::ProbeStatus,
}

impl HeartbeatCall {
    fn example() -> Self {
        HeartbeatCall {
            worker: WorkerId(1),
            number: 2,
            epoch: Epoch(3),
            incarnation: Incarnation(7),
            assignments_version: 0,
            reports: 0,
            authority: 0,
            cannot_save: false,
            probes: probe::ProbeStatus::default(),
        }
    }
}

/// The reply to a [`Call`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum Reply {
    /// The worker is registered.
    Registered {
        cluster: ClusterId,
        worker: WorkerId,
        /// Epoch of its registration.
        epoch: Epoch,
        /// HTTP addresses of all managers.
        managers: Vec<String>,
        /// The requested certificate and the CAs of the cluster, in PEM. None if the
        /// manager cannot issue certificates yet.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        certificate: Option<String>,
        /// Former clusters whose workers this one adopts: such a worker belongs to this cluster
        /// from now on.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        adopted_from: Vec<ClusterId>,
    },
    /// The heartbeat was accepted.
    Heartbeat {
        /// Number of the heartbeat.
        number: u64,
        epoch: Epoch,
        /// Version of the worker's assignments, as known by the leader.
        assignments_version: u64,
        /// The granted lease, milliseconds from before the worker sent the heartbeat. Zero: none.
        lease_ms: u64,
        /// Interval between heartbeats, milliseconds, if the leader's timeout is so short that it
        /// needs more of them. None: the worker's default.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        heartbeat_interval_ms: Option<u64>,
        /// HTTP addresses of all managers. A long poll may outlast those that the worker knows.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        managers: Vec<String>,
        /// The machines that the worker must probe. None: the cluster needs no probes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        probes: Option<Vec<probe::ProbeTarget>>,
        /// The newest generation among the floating IPs; zero without any. It tells a worker that
        /// its records are stale, even if the larger response with the new ones cannot reach it.
        #[serde(default, skip_serializing_if = "service::is_default")]
        floating_ip_generation: u64,
    },
    /// The reports were applied.
    Acknowledged {
        /// Incarnation of the data directory in which the reports are numbered.
        incarnation: Incarnation,
        /// Number of the newest applied report.
        number: u64,
    },
    /// The worker's shutdown is recorded.
    Handover {
        /// Tasks that are still moving to other workers.
        tasks_left: usize,
    },
    /// When this manager last heard from workers.
    LastSeen {
        /// Worker and time since its last call, milliseconds. Workers without a call are missing.
        ago_ms: Vec<(WorkerId, u64)>,
    },
    /// Whether this manager reaches another one, or the machine of a worker.
    Probed { is_reached: bool },
    /// The worker's machine is silent, but this manager has not reached it before either.
    NeverReached,
    /// How long workers have been silent.
    LastContacts {
        /// The ready workers. Empty if the leader's term has just begun.
        workers: Vec<LastContact>,
    },
    /// The worker was removed and cannot register again: it ends its tasks.
    Removed {
        worker: WorkerId,
        /// Why, and how the machine can join again.
        reason: String,
    },
    /// The registration is no longer valid, or the worker is unknown: it must register again.
    RegistrationEnded {
        /// Why, in one sentence.
        reason: String,
    },
}

/// Response of `GET /v1/workers/{id}/endpoints`: where the tasks behind published ports listen.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointsAnswer {
    /// The worker sends it with its next request, to any manager. It then gets everything that
    /// changed after this answer. The same number as in the request: nothing changed.
    pub index: u64,
    /// The services that changed.
    pub changed: Vec<ServiceEndpoints>,
    /// All services that may have ports. A service that is missing here was removed.
    pub services: Vec<ServiceId>,
    /// The external load balancer. None: there is none.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "base::tolerant::read"
    )]
    pub balancer: Option<balancer::Balancer>,
    /// Whether there is a load balancer, and this worker is drained or cannot reach other tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_drained: bool,
    /// All addresses that a worker may hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub floating_ips: Vec<floating_ip::FloatingIp>,
    /// The hosts of all workers, which may connect to containers. None: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers: Option<BTreeMap<WorkerId, String>>,
    /// The ports on which `workers` listen, for probes and relays. Valid only with `workers`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub worker_ports: BTreeMap<WorkerId, u16>,
    /// The workers that are unreachable or down. None: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<BTreeSet<WorkerId>>,
}

/// The published ports of a service, and its healthy tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceEndpoints {
    pub service: ServiceId,
    pub name: String,
    /// More names, for the tasks of its stack.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<String>,
    /// Workers report whether these paths exist on their machines.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub host_paths: BTreeSet<String>,
    /// The published ports, each with its target.
    pub ports: Vec<(u16, u16)>,
    /// The same for UDP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub udp_ports: Vec<(u16, u16)>,
    /// The published ports that answer only on the loopback address.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub loopback_ports: BTreeSet<u16>,
    /// The published ports that do not serve IPv6.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ipv4_ports: BTreeSet<u16>,
    /// Containers in these networks may call it.
    #[serde(default)]
    pub networks: BTreeSet<String>,
    #[serde(default)]
    pub traffic: Traffic,
    /// Changes when an operator resets its breakers.
    #[serde(default)]
    pub resets: u64,
    /// The version whose template new tasks have.
    #[serde(default)]
    pub version: u64,
    pub tasks: Vec<Endpoint>,
    /// Containers with their own network that run, but are not healthy yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub starting: Vec<Endpoint>,
    /// Whether published ports and routes lead to `starting` too, while `tasks` is empty.
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub serve_unhealthy: bool,
    /// For a built-in service: the id of each manager that serves it, with the address of its port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub managers: Vec<(u64, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// Number of slots of a replicated service.
    #[serde(default)]
    pub replicas: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub policy: service::policy::CallPolicy,
    /// The newest certificates of the routes, by secret, sealed for this worker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub certificates: BTreeMap<String, SealedSecret>,
    /// Identifies the cluster's ACME account in answers to challenges, if a route needs that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme_thumbprint: Option<String>,
}

/// Where a task listens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    pub task: TaskId,
    #[serde(default)]
    pub slot: u64,
    /// The version whose template it has.
    #[serde(default)]
    pub version: u64,
    pub worker: WorkerId,
    /// Where other workers ask that one about its tasks while managers are away, `host:port`.
    #[serde(default)]
    pub worker_address: String,
    /// Host name or IP address of its worker.
    pub host: String,
    /// The port of its worker through which other workers reach every port of a container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<u16>,
    /// Each target with the port on which the task listens instead.
    pub ports: Vec<(u16, u16)>,
}

/// Response of `GET /v1/workers/{id}/assignments`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AssignmentsAnswer {
    /// All assignments, if they are newer than those of the worker. None if the wait timed out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignments: Option<Assignments>,
    /// Valid only with `assignments`.
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub preparations: preparation::Preparations,
    /// Valid only with `assignments`. None: the worker need not start a storage process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<cluster_types::storage::DesiredState>,
    /// The images that a worker of a standby site must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pulls: Vec<assignment::Pull>,
    /// HTTP addresses of all managers.
    pub managers: Vec<String>,
    /// The auth mode of the cluster.
    #[serde(default)]
    pub auth: AuthMode,
    /// The CAs whose certificates managers accept (`identity::TrustBundle::version`).
    /// None if managers issue no certificates yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}
