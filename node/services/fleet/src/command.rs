//! Commands of orchestration, as they are stored in the log, and their results.
//!
//! Commands are JSON in `state::command::Op::Fleet` and stay in logs: names of fields and
//! variants never change their meaning. A command that no longer applies is refused, or ignored
//! where its documentation says so.
//!
//! A manager that finds an unknown field or an unknown kind of command in the log stops
//! (`state::fleet_commands`). So a new field must be omitted while it has its default value, and
//! leaders may write it only when all members have that version.

use super::TokenRole;
use super::access::{AuthMode, StoredAuthority};
use super::audit::AuditEntry;
use super::secret::{KeyRotation, Version};
use crate::report::{Observation, Registration, Report};
use base::feature_level::Release;
use base::json_text;
use base::tolerant::UnknownFields;
use base::types::{
    ClusterId, Epoch, GroupId, Incarnation, Index, NodeId, ServiceId, TaskId, Term, WorkerId,
};
use bytes::Bytes;
use identity::api_key::StoredSecret;
use identity::{ApiKey, Serial};
use scheduler::Change;
use scheduler::model::{Availability, Status};
use schemars::JsonSchema;
use secrets::seal::{PublicKey, Sealed};
use serde::{Deserialize, Serialize};
use service::spec::Amounts;
use service::{Spec, State};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Command {
    /// Creates a service. Its name must be free. Returns [`CommandResult::Service`].
    ServiceCreate {
        #[serde(deserialize_with = "base::tolerant::read")]
        spec: Spec,
    },
    /// Gives the service of this name a new specification, or creates it. The mode of a service
    /// cannot change. Returns [`CommandResult::Service`].
    ServicePut {
        #[serde(deserialize_with = "base::tolerant::read")]
        spec: Spec,
        /// Refused if it does not hold.
        #[serde(default, skip_serializing_if = "PutCondition::is_none")]
        condition: PutCondition,
    },
    /// Sets the number of copies of a replicated service. Returns [`CommandResult::Service`].
    ServiceScale { name: String, replicas: u32 },
    /// Rolls a service back to its previous version. Refused if there is none. Returns
    /// [`CommandResult::Service`].
    ServiceRollBack { name: String },
    /// Pauses a running rollout or resumes a paused one. Refused in any other phase. Returns
    /// [`CommandResult::Service`].
    ServicePause {
        name: String,
        /// True pauses, false resumes.
        paused: bool,
    },
    /// Moves copies of a replicated service, one at a time, until no move improves the spread.
    /// Returns [`CommandResult::Service`].
    ServiceRebalance { name: String },
    /// Makes the open breakers of a service half-open, and ends its ejections, in all proxies.
    /// Returns [`CommandResult::Nothing`].
    BreakersReset {
        /// None: all services that have a breaker or eject outliers.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<String>,
    },
    /// Sets the share of a service's calls that proxies let in, and ends a gradual resume. Returns
    /// [`CommandResult::Service`].
    ServiceAdmit { name: String, percent: u32 },
    /// Begins to raise that share in steps. Returns [`CommandResult::Service`].
    ServiceResumeCalls { name: String },
    /// Ends a step of a ramp. Ignored if the service has another version or has left the step.
    /// Returns [`CommandResult::Nothing`].
    RampVerdict {
        service: ServiceId,
        version: u64,
        hold: scheduler::ramp::Hold,
        /// False aborts the ramp.
        has_passed: bool,
        /// What the leader has seen, for the event.
        reason: String,
    },
    /// Sets the degradation level. Returns [`CommandResult::Nothing`].
    DegradationSet {
        level: service::policy::DegradationLevel,
    },
    /// Switches a feature or a category on or off. Returns [`CommandResult::Nothing`].
    FeatureSet {
        name: String,
        is_category: bool,
        is_enabled: bool,
    },
    /// Removes a service and its tasks. The record of the service is deleted when all its tasks
    /// have ended. Returns [`CommandResult::Service`].
    ServiceRemove {
        name: String,
        /// Refused if it does not hold.
        #[serde(default, skip_serializing_if = "PutCondition::is_none")]
        condition: PutCondition,
    },
    /// Registers a worker with everything it has. Returns [`CommandResult::WorkerRegistered`].
    WorkerRegister(Box<WorkerRegistration>),
    /// Applies reports of workers. Reports of an older epoch or incarnation, and repeated reports,
    /// are ignored. Returns [`CommandResult::Nothing`].
    WorkerReports {
        /// One item per worker.
        batch: Vec<WorkerReports>,
    },
    /// Marks workers down. Any other status is ignored: only a registration makes a worker ready.
    /// Ignored if the worker has another epoch or `term` is over. Returns
    /// [`CommandResult::Nothing`].
    WorkerStatus {
        /// The term of the leader that decided this.
        term: Term,
        /// Worker, its epoch, its new status.
        changes: Vec<(WorkerId, Epoch, Status)>,
    },
    /// Sets the availability and labels of a worker. Returns [`CommandResult::Nothing`].
    WorkerSet {
        name: String,
        /// None: unchanged.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        availability: Option<Availability>,
        /// Labels to set. A label without a value is removed.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, Option<String>>,
    },
    /// Removes a worker. Its tasks are marked lost and end. Refused while the worker is ready and
    /// has tasks, or is down and may run tasks that must not run twice, unless `force` is set.
    /// Returns [`CommandResult::Nothing`].
    WorkerRemove {
        name: String,
        /// The machine is certainly dead: do not wait for its lease.
        #[serde(default)]
        force: bool,
    },
    /// Applies a plan of the scheduler. Changes that no longer apply are ignored, and the whole
    /// plan if `term` is over. Returns [`CommandResult::Nothing`].
    Plan {
        /// The term of the leader that decided this.
        term: Term,
        /// Applied in this order.
        changes: Vec<Change>,
    },
    /// Creates a volume, on a worker or not placed yet. Returns [`CommandResult::Nothing`].
    VolumeCreate {
        name: String,
        /// Name of the worker that holds it. None: the worker of its first task.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        worker: Option<String>,
    },
    /// Deletes the record of a volume that no service or task uses, or whose worker was removed.
    /// Services that still use the name start with an empty volume elsewhere. Returns
    /// [`CommandResult::Nothing`].
    VolumeRemove { name: String },
    /// Creates a join token. Returns [`CommandResult::Token`].
    TokenCreate {
        /// SHA-256 of its text, hex.
        hash: String,
        /// Lifetime from the entry's time stamp on, milliseconds.
        ttl_ms: u64,
        #[serde(default, skip_serializing_if = "TokenRole::is_worker")]
        role: TokenRole,
    },
    /// Revokes a token. Returns [`CommandResult::Nothing`].
    TokenRevoke { id: u64 },
    /// Adds a version of a secret. The first version creates the secret. Returns
    /// [`CommandResult::Secret`].
    SecretPut {
        name: String,
        /// One more than the newest version. Refused if that version exists.
        version: u64,
        data: Version,
    },
    /// Removes a secret that no service uses. Returns [`CommandResult::Nothing`].
    SecretRemove { name: String },
    /// Stores the data key that a manager generated. Refused while any manager has a data key.
    /// Returns [`CommandResult::Nothing`].
    KeyringCreate {
        node: NodeId,
        public_key: PublicKey,
        /// The data key, sealed for this manager.
        share: Sealed,
    },
    /// Publishes the public key of a manager that has no share of the data key, or cannot open it.
    /// Returns [`CommandResult::Nothing`].
    KeyringJoin { node: NodeId, public_key: PublicKey },
    /// Gives a manager its share of the data key. Ignored if it has a share or another public key
    /// by now. Returns [`CommandResult::Nothing`].
    KeyringShare {
        /// Id of the data key.
        key: u64,
        /// The manager that gets the share.
        node: NodeId,
        /// The public key for which the share is sealed.
        public_key: PublicKey,
        /// The data key, sealed.
        share: Sealed,
    },
    /// Removes a former member from the keyring. Returns [`CommandResult::Nothing`].
    KeyringLeave { node: NodeId },
    /// Replaces the data key and the authority. Refused if they have changed meanwhile. Returns
    /// [`CommandResult::Nothing`].
    KeysRotate { rotation: Box<KeyRotation> },
    /// Replaces a value by the same one, encrypted with the current data key. Ignored if it is no
    /// longer encrypted with the key `from`. Returns [`CommandResult::Nothing`].
    SecretReseal {
        name: String,
        version: u64,
        from: u64,
        data: Version,
    },
    /// Forgets the previous data key. Ignored while a secret needs it. Returns
    /// [`CommandResult::Nothing`].
    PreviousKeyDrop { id: u64 },
    /// Ends the acceptance of the previous authority. Returns [`CommandResult::Nothing`].
    AuthorityRetire,
    /// A manager has a certificate on its disk. Returns [`CommandResult::Nothing`].
    CertificateSaved { node: NodeId },
    /// Admits a new node with a manager token, so that the leader may add it as a member. Repeating
    /// it for the same node changes nothing. Returns [`CommandResult::Token`].
    ManagerJoin {
        name: String,
        /// Incarnation of its data directory.
        incarnation: Incarnation,
        /// SHA-256 of the token's text, hex.
        token_hash: String,
    },
    /// Sets whether requests need rights. Returns [`CommandResult::Nothing`].
    AuthModeSet { mode: AuthMode },
    /// Refuses commands that change data, or accepts them again. Returns
    /// [`CommandResult::Nothing`].
    ReadOnlySet {
        read_only: bool,
        /// When it ends by itself, from the entry's time stamp on, milliseconds.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>,
    },
    /// All managers have certificates. Ignored unless auth is `required`. Returns
    /// [`CommandResult::Nothing`].
    CertificatesRequire,
    /// Stores the certificate authority that a manager created. Refused if the cluster has one
    /// whose private key can be decrypted. Returns [`CommandResult::Nothing`].
    AuthorityCreate { authority: StoredAuthority },
    /// Adds entries to the audit log. Returns [`CommandResult::Nothing`].
    AuditRecord { entries: Vec<AuditEntry> },
    /// Creates an API key. Its times are moved to the entry's time stamp. Returns
    /// [`CommandResult::Nothing`].
    ApiKeyCreate { key: ApiKey },
    /// Gives an API key a new secret. Refused if the key has ended. Returns
    /// [`CommandResult::Nothing`].
    ApiKeyRotate {
        id: String,
        secret: StoredSecret,
        /// How long the old secret is accepted, milliseconds.
        overlap_ms: u64,
    },
    /// Revokes an API key. Repeating it changes nothing. Returns [`CommandResult::Nothing`].
    ApiKeyRevoke { id: String },
    /// Revokes one certificate. Its holder may get another one. Returns
    /// [`CommandResult::Nothing`].
    CertificateRevoke {
        serial: Serial,
        /// Such as `worker/7`.
        holder: String,
        /// Expiry of a person's certificate, milliseconds since the Unix epoch. None for nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until_ms: Option<u64>,
    },
    /// Sets the key for which backups seal the data key. Returns [`CommandResult::Nothing`].
    RecoveryKeySet { public_key: PublicKey },
    /// Turns automatic repair on or off. Returns [`CommandResult::Nothing`].
    RepairSet {
        settings: Option<crate::repair::RepairSettings>,
    },
    /// Records a step of a repair. Refused from the leader of another term. Returns
    /// [`CommandResult::Nothing`].
    RepairRecord {
        term: Term,
        change: crate::repair::RepairChange,
    },
    /// Accepts the workers of the clusters from which this one was restored, directly or not.
    /// Refused if it was not restored. Returns [`CommandResult::Nothing`].
    WorkersAdopt {
        /// Another cluster whose workers are accepted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<ClusterId>,
    },
    /// Registers a manager as a broker, or changes what is known of it. Returns
    /// [`CommandResult::Nothing`].
    BrokerRegister {
        node: NodeId,
        /// The address for Kafka clients, `host:port`.
        address: String,
        /// Whether its disk is nearly full.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_full: bool,
        /// Its failure domain.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        zone: Option<String>,
    },
    /// Moves the replicas of a broker to others and gives it no new ones, or ends that. Refused if
    /// too few other brokers are active. Returns [`CommandResult::Nothing`].
    BrokerDrain { node: NodeId, is_drained: bool },
    /// Evens out replicas and leaders, with at most `max_moves` moving partitions at a time. Of a
    /// rebalance in progress, changes this number. Returns [`CommandResult::Nothing`].
    BrokersRebalance { max_moves: u32 },
    /// Ends the rebalance in progress, if there is one. Returns [`CommandResult::Nothing`].
    BrokersRebalanceCancel,
    /// A broker confirms that it has deleted its replicas that have moved away, each with the index
    /// of the voters that it has seen. Returns [`CommandResult::Nothing`].
    ReplicasDeleted {
        node: NodeId,
        groups: Vec<(GroupId, Index)>,
    },
    /// Moves the replicas of a broker to others, because its manager will be removed, or lets it
    /// have replicas again. Returns [`CommandResult::Nothing`].
    BrokerLeave { node: NodeId, is_leaving: bool },
    /// Replaces the details of a broker, if it is registered. Returns [`CommandResult::Nothing`].
    BrokerUpdate {
        node: NodeId,
        details: crate::streams::BrokerDetails,
    },
    /// Removes a broker that is no member any more. Returns [`CommandResult::Nothing`].
    BrokerRemove { node: NodeId },
    /// Creates a topic. Its name must be free. Returns [`CommandResult::Nothing`].
    TopicCreate {
        name: String,
        partitions: u32,
        /// Replicas of each partition.
        replicas: u32,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        settings: BTreeMap<String, String>,
    },
    /// Adds partitions to a topic until it has this number. Returns [`CommandResult::Nothing`].
    TopicGrow { name: String, partitions: u32 },
    /// Replaces the settings of a topic. Returns [`CommandResult::Nothing`].
    TopicSet {
        name: String,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        settings: BTreeMap<String, String>,
    },
    /// Removes a topic with its records. Returns [`CommandResult::Nothing`].
    TopicRemove { name: String },
    /// A manager has become the leader of these groups. Each gets a new leader epoch, unless it has
    /// a leader of the same or a later term. Returns [`CommandResult::Nothing`].
    PartitionsLead {
        node: NodeId,
        terms: Vec<(GroupId, Term)>,
    },
    /// The leader of a partition's group reports its voters, after a replica has moved. Ignored
    /// from the leader of an older term, and after a later report. Returns
    /// [`CommandResult::Nothing`].
    PartitionVoters {
        group: GroupId,
        term: Term,
        /// The commit index of the group.
        #[serde(default)]
        index: Index,
        voters: Vec<NodeId>,
        /// Targets of cancelled moves that are no members of the group.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        absent: Vec<NodeId>,
    },
    /// The leader of these groups says which of their replicas are not up to date. Returns
    /// [`CommandResult::Nothing`].
    PartitionsBehind {
        node: NodeId,
        partitions: Vec<(GroupId, Vec<NodeId>)>,
    },
    /// A broker confirms that it has stopped its replicas of these deleted partitions. Returns
    /// [`CommandResult::Nothing`].
    ReplicasRemoved { node: NodeId, groups: Vec<GroupId> },
    /// Creates the partition for committed offsets and transactions, unless it exists. Returns
    /// [`CommandResult::Nothing`].
    OffsetsCreate,
    /// Replaces a quota, or removes it if it has no rates. Returns [`CommandResult::Nothing`].
    QuotaSet { quota: crate::quota::Quota },
    /// Reserves ids for idempotent producers. Returns [`CommandResult::ProducerIds`].
    ProducerIds { count: u32 },
}

/// What must hold before a service is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PutCondition {
    #[default]
    None,
    /// There is no service of this name.
    Absent,
    /// There is a service of this name.
    Exists,
    /// The service is this one, not a successor of the same name, and has this version.
    Version { id: ServiceId, version: u64 },
}

impl PutCondition {
    fn is_none(&self) -> bool {
        *self == PutCondition::None
    }
}

/// The JSON of [`Command::ServiceCreate`], parsed in one pass.
#[derive(Deserialize)]
struct ServiceCreate {
    #[serde(rename = "type")]
    _type: OnlyServiceCreate,
    #[serde(deserialize_with = "base::tolerant::read")]
    spec: Spec,
}

/// Accepts only the tag of that variant.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum OnlyServiceCreate {
    ServiceCreate,
}

impl Command {
    /// Whether it changes what users have stored. Such a command is refused while the cluster is
    /// read-only.
    pub fn changes_data(&self) -> bool {
        match self {
            Command::ServiceCreate { .. }
            | Command::ServicePut { .. }
            | Command::ServiceScale { .. }
            | Command::ServiceRollBack { .. }
            | Command::ServiceRemove { .. }
            | Command::VolumeCreate { .. }
            | Command::VolumeRemove { .. }
            | Command::SecretPut { .. }
            | Command::SecretRemove { .. }
            | Command::TopicCreate { .. }
            | Command::TopicGrow { .. }
            | Command::TopicSet { .. }
            | Command::TopicRemove { .. } => true,
            // What the cluster does by itself, and what an operator may need meanwhile.
            _ => false,
        }
    }

    /// Whether only the primary of two sites accepts it. Each site has its own volumes and topics.
    pub fn needs_primary(&self) -> bool {
        let is_local = matches!(
            self,
            Command::VolumeCreate { .. }
                | Command::VolumeRemove { .. }
                | Command::TopicCreate { .. }
                | Command::TopicGrow { .. }
                | Command::TopicSet { .. }
                | Command::TopicRemove { .. }
        );
        self.changes_data() && !is_local
    }

    /// Parses a command that a person wrote, such as a step of a scenario. Unknown keys are errors.
    #[inline] // So only its callers compile it, and the product has none.
    pub fn from_person(given: &serde_json::Value) -> Result<Command, String> {
        // Through text: a parser and a writer for `Value` would be compiled only for this function.
        let describe_error = |error| json_text::without_position(&error);
        let command = Command::from_json(given.to_string().as_bytes()).map_err(describe_error)?;
        if let Some(spec) = given.get("spec").map(ToString::to_string) {
            Spec::from_json(spec.as_bytes(), UnknownFields::Deny).map_err(describe_error)?;
        }
        let known: serde_json::Value =
            serde_json::from_slice(&command.to_json()).map_err(describe_error)?;
        let mut keys = given.as_object().into_iter().flatten();
        match keys.find(|(key, _)| known.get(key).is_none()) {
            Some((key, _)) => Err(format!("unknown field `{key}`")),
            None => Ok(command),
        }
    }

    /// The command in the form that is written to the log.
    pub fn to_json(&self) -> Bytes {
        super::records::write(self)
    }

    /// Parses a command. Serde must buffer the whole command until it finds the tag. The command
    /// that clients wait for most is tried first, without buffering.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Command> {
        match serde_json::from_slice(json) {
            Ok(ServiceCreate { spec, .. }) => Ok(Command::ServiceCreate { spec }),
            Err(_) => serde_json::from_slice(json),
        }
    }
}

/// A worker's registration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerRegistration {
    /// SHA-256 of the token's text, hex. Required for a worker that the cluster does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_hash: Option<String>,
    pub machine: MachineInfo,
    /// Identity, tasks and reports of the worker.
    pub worker_state: Registration,
}

/// What a worker publishes about its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MachineInfo {
    /// Unique among workers. Fixed when the worker joins.
    pub name: String,
    /// HTTP address, `host:port`.
    pub address: String,
    /// Operating system and processor, such as `linux/amd64`.
    pub platform: String,
    /// Whether it can run container images.
    #[serde(default)]
    pub containers: bool,
    /// Resources for tasks.
    #[serde(deserialize_with = "base::tolerant::read")]
    pub capacity: Amounts,
    /// The key for which the secrets of its tasks are sealed. None: it cannot receive secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub public_key: Option<PublicKey>,
    /// The worker's program.
    #[serde(default)]
    pub release: Release,
    /// Initial labels, used only when the worker joins.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(example = WorkerReports::example())]
pub struct WorkerReports {
    pub worker: WorkerId,
    /// Epoch of its registration.
    pub epoch: Epoch,
    /// Incarnation of its data directory. Reports are numbered within it.
    pub incarnation: Incarnation,
    /// Oldest first.
    pub reports: Vec<Report>,
}

impl WorkerReports {
    fn example() -> Self {
        let observation = Observation {
            state: State::Running,
            restarting: false,
            attempts: 1,
            exit: None,
            message: String::new(),
            ports: Vec::new(),
            container: None,
        };
        WorkerReports {
            worker: WorkerId(1),
            epoch: Epoch(3),
            incarnation: Incarnation(7),
            reports: vec![Report {
                number: 5,
                task: TaskId(6),
                observation,
            }],
        }
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum CommandResult {
    Nothing,
    /// A service was changed.
    Service {
        id: ServiceId,
        /// Its version now.
        version: u64,
    },
    /// A worker was registered.
    WorkerRegistered {
        worker: WorkerId,
        /// Epoch of its registration.
        epoch: Epoch,
    },
    /// A token was created or used.
    Token {
        id: u64,
        /// Expiry time, milliseconds since the Unix epoch.
        expires_ms: u64,
    },
    /// A secret was changed.
    Secret {
        /// Its newest version.
        version: u64,
    },
    /// Ids of producers were reserved.
    ProducerIds {
        first: i64,
    },
}
