//! The fleet: replicated state of services, tasks, workers, volumes, secrets, tokens, access and
//! topics. Pure.
//!
//! ```text
//! Command (JSON in an entry) -> Fleet::apply -> CommandResult or Refused, and the changed records
//! ```
//!
//! Every manager holds the whole [`Fleet`] in memory: the [`ClusterView`] that the scheduler uses,
//! and what only operators and workers need. It is built from replicated records and nothing else
//! ([`records`]), so it can be dropped and loaded again at any time; `state` keeps records and
//! memory equal. [`apply`] defines the effect of commands, [`scheduler::change`] the effect
//! of the scheduler's changes.
//!
//! Reading order: [`command`], commands and their results; [`event`]; [`apply`]; [`records`] with
//! [`keys`]; [`secret`], sealed values and who can open them; [`access`], the authority and API
//! keys; [`audit`]; [`backup`], the recovery key; [`repair`];
//! [`streams`], topics and their partitions; [`placement`], which brokers get their replicas;
//! [`switches`], what operators have switched off;
//! [`worker_protocol`], messages between workers and managers, with [`assignment`] and [`report`];
//! [`publisher`], publishes the fleet to other tasks of this node; [`site`], standby clusters.
//!
//! No code here uses a clock, a disk or the network. `docs/use/orchestration.md` is the contract.

pub mod access;
pub mod apply;
pub mod assignment;
pub mod audit;
pub mod backup;
mod broker_details;
pub mod command;
pub mod event;
pub mod keys;
pub mod placement;
pub mod publisher;
pub mod pulls;
pub mod quota;
pub mod recent;
pub mod records;
pub mod repair;
pub mod report;
pub mod secret;
pub mod site;
pub mod site_topics;
mod sizes;
pub mod streams;
pub mod switches;
#[cfg(test)]
mod tolerant_tests;
pub mod worker_protocol;

pub use command::{Command, CommandResult, PutCondition};
pub use event::Event;

use crate::recent::RecentChanges;
use crate::report::Exit;
use base::feature_level::Release;
use base::map::PersistentMap;
use base::types::{Incarnation, ServiceId, TaskId, WorkerId};
use identity::{ApiKey, Serial};
use scheduler::ClusterView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::Spec;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of events that are kept.
pub const EVENTS_MAX: usize = 4_096;
/// Maximum number of services, and of volumes: the leader scans all of them.
pub const NAMES_MAX: usize = 10_000;
/// Number of removed workers that are kept. Beyond this, the oldest without volumes is dropped.
pub const REMOVED_MAX: usize = 4_096;
/// Maximum size of a specification as JSON, bytes.
pub const SPEC_BYTES_MAX: usize = 64 << 10;

/// The replicated state of orchestration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Fleet {
    /// What the scheduler decides on.
    pub view: ClusterView,
    /// More about each task than the scheduler needs.
    pub task_details: PersistentMap<TaskId, TaskDetails>,
    /// More about each worker than the scheduler needs.
    pub worker_details: PersistentMap<WorkerId, WorkerDetails>,
    /// More about each service than the scheduler needs.
    pub service_details: PersistentMap<ServiceId, ServiceDetails>,
    /// The specification of each version that a task or a service still needs, by service and
    /// version.
    pub specs: PersistentMap<(ServiceId, u64), Arc<Spec>>,
    /// Join tokens, by id.
    pub tokens: PersistentMap<u64, Token>,
    /// Secrets, by name. Ciphertext only.
    pub secrets: PersistentMap<String, secret::Secret>,
    pub keyring: Arc<secret::Keyring>,
    pub access: Arc<access::Access>,
    pub switches: Arc<switches::Switches>,
    /// API keys, by id.
    pub api_keys: PersistentMap<String, ApiKey>,
    /// Revoked certificates, by serial number.
    pub revocations: PersistentMap<Serial, access::Revocation>,
    /// The recovery key, and the backup from which the cluster was restored.
    pub backup: backup::BackupSettings,
    pub repair: Arc<repair::RepairState>,
    /// None if the cluster is not paired with another one.
    pub site: Option<Arc<site::Site>>,
    /// Whether an operator has ended the pair and left this cluster as the one that serves.
    pub is_sole_site: bool,
    pub streams: streams::Streams,
    /// Recent events, by index of the entry and number within the entry.
    pub events: PersistentMap<(u64, u32), Event>,
    pub audit: audit::AuditLog,
    /// The last entry that changed the fleet.
    pub index: u64,
    /// The objects that recent commands have touched.
    pub recent: RecentChanges,
    /// Records that changed since `take_changes`.
    dirty: BTreeSet<records::Key>,
}

/// Status of a task that the scheduler does not need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDetails {
    /// Attempts started, as reported by the worker.
    pub attempts: u32,
    /// How the last attempt ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Exit>,
    /// Reason for people, one sentence. May be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// See [`report::Observation::ports`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<assignment::ContainerAddress>,
}

/// Status of a worker that the scheduler does not need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerDetails {
    /// HTTP address (`host:port`) at which managers read the logs of its tasks.
    pub address: String,
    /// Incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The key for which the secrets of its tasks are sealed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_key: Option<secrets::PublicKey>,
    /// Its program.
    #[serde(default)]
    pub release: Release,
    /// Id of the token with which this data directory joined. Zero: unknown.
    #[serde(default)]
    pub token: u64,
    /// Number of the newest report that was applied, within this incarnation.
    pub acknowledged: u64,
    /// Version of its assignments: the last entry that changed them. Grows within an epoch and
    /// across epochs.
    pub assignments_version: u64,
    /// When it joined, milliseconds since the Unix epoch.
    pub joined_ms: u64,
    /// When its status last changed, milliseconds since the Unix epoch.
    pub changed_ms: u64,
}

/// Specifications of each service that are kept for rollbacks.
const VERSIONS_KEPT: usize = 5;

/// What the scheduler does not need of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDetails {
    pub created_ms: u64,
    /// When its specification last changed, milliseconds since the Unix epoch.
    pub updated_ms: u64,
    pub size: ServiceSize,
}

/// The memory that a service takes on a manager, about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSize {
    /// All its specifications that are kept.
    pub specs_bytes: u64,
    /// Each of its tasks.
    pub task_bytes: u64,
}

/// Which nodes a token lets join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TokenRole {
    #[default]
    Worker,
    /// Members of group 0.
    Manager,
}

impl TokenRole {
    /// Whether this is the default, which old tokens without a role have too.
    pub fn is_worker(&self) -> bool {
        *self == TokenRole::Worker
    }

    /// The role in text for people.
    pub fn word(self) -> &'static str {
        match self {
            TokenRole::Worker => "worker",
            TokenRole::Manager => "manager",
        }
    }
}

/// A manager that was admitted with a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub name: String,
    /// Incarnation of its data directory.
    pub incarnation: Incarnation,
}

/// A join token. Only its hash is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// SHA-256 of the token's text, hex.
    pub hash: String,
    /// Expiry time, milliseconds since the Unix epoch. Compared with the time stamp of the entry
    /// that uses the token.
    pub expires_ms: u64,
    pub created_ms: u64,
    /// Number of nodes that joined with it.
    pub used: u64,
    #[serde(default, skip_serializing_if = "TokenRole::is_worker")]
    pub role: TokenRole,
    /// The last managers that it admitted, oldest first: a repeated request is not counted again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub admitted: Vec<Admission>,
    /// Managers that were removed after the token was created, oldest first: the token does not
    /// admit them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
}

/// The SHA-256 of a token's text in hex, as stored in the log.
pub fn token_hash(text: &str) -> String {
    base16ct::lower::encode_string(&Sha256::digest(text.as_bytes()))
}

impl Fleet {
    /// Time stamp of the newest event, milliseconds since the Unix epoch. Zero: no events.
    pub fn newest_ms(&self) -> u64 {
        self.events
            .last_key_value()
            .map_or(0, |(_, event)| event.time_ms)
    }

    pub fn service(&self, name: &str) -> Option<&scheduler::model::Service> {
        self.view.services.named(name)
    }

    /// An explanation if `name`, given as a service name, is a task id or a slot.
    pub fn suggest_service(&self, name: &str) -> Option<String> {
        if let Ok(id) = name.parse() {
            let task = self.view.tasks.get(&TaskId(id))?;
            let service = self.view.services.get(&task.service)?;
            let service = &service.current.spec.name;
            return Some(format!(
                "{id} is a task of service {service}: use the service name"
            ));
        }
        let (service, slot) = service::name_and_slot(name)?;
        self.service(service)?;
        Some(format!(
            "{name} is slot {slot} of service {service}: use the service name"
        ))
    }

    pub fn worker(&self, name: &str) -> Option<&scheduler::model::Worker> {
        self.view
            .workers
            .values()
            .find(|worker| worker.name == name)
    }
}
