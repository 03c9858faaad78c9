//! The fleet: replicated state of services, tasks, workers, volumes and secrets. Pure.
//!
//! Every manager holds the whole [`Fleet`] in memory: the [`ClusterView`] that the scheduler uses,
//! and what only operators and workers need. [`base::records`] has the rules for its commands and
//! records. `apply` defines the effect of commands, [`scheduler::change`] the effect of the
//! scheduler's changes.
//!
//! Reading order: [`command`]; `apply`; `records`, with `sizes`; [`secret`], sealed values;
//! [`switches`], what operators have switched off; [`pulls`], images for a standby site;
//! [`acme`], orders for certificates; [`stack`], releases; [`claims`], [`consumers`] and
//! [`shares`], the boundaries between stacks;
//! [`recent`], what the last commands have touched; [`counts`] and [`explain`], the state of a
//! service for people.
//!
//! No code here uses a clock, a disk or the network. `docs/reference/orchestration.md` is the
//! contract.

pub mod acme;
mod apply;
pub mod claims;
pub mod command;
pub mod consumers;
pub mod counts;
pub mod explain;
pub mod pulls;
pub mod recent;
mod records;
pub mod secret;
pub mod shares;
mod sizes;
pub mod stack;
pub mod switches;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tolerant_tests;

pub use command::{Command, PutCondition};

use crate::recent::RecentChanges;
use base::feature_level::Release;
use base::map::PersistentMap;
use base::records::Changes;
use base::types::{Incarnation, ServiceId, TaskId, WorkerId};
use scheduler::ClusterView;
use serde::{Deserialize, Serialize};
use service::Spec;
use service::release::{ReleaseService, SeedManifest};
use service::share::Resource;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use worker_protocol::assignment::ContainerAddress;
use worker_protocol::floating_ip::FloatingIp;
use worker_protocol::report::Exit;

/// Maximum number of services, and of volumes.
pub const NAMES_MAX: usize = Resource::Services.limit() as usize;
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
    pub stacks: PersistentMap<String, stack::Stack>,
    /// The services of each kept release, by stack and number.
    pub releases: PersistentMap<(String, u64), Vec<ReleaseService>>,
    /// By volume, for those that a directory of a project has seeded.
    pub seeds: PersistentMap<String, SeedManifest>,
    /// By stack. See [`shares`].
    pub quotas: PersistentMap<String, std::collections::BTreeMap<Resource, u64>>,
    /// The smallest `limits.memory_bytes` that a manager has reported. Derived, and not stored
    /// here.
    pub memory_budget: Option<u64>,
    /// Secrets, by name. Ciphertext only.
    pub secrets: PersistentMap<String, secret::Secret>,
    pub balancer: Option<Arc<worker_protocol::balancer::Balancer>>,
    pub acme: acme::Acme,
    pub floating_ips: PersistentMap<IpAddr, FloatingIp>,
    pub switches: Arc<switches::Switches>,
    /// The objects that recent commands have touched.
    pub recent: RecentChanges,
    pub changes: Changes<records::Key>,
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
    /// See [`worker_protocol::report::Observation::ports`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<ContainerAddress>,
}

/// Status of a worker that the scheduler does not need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerDetails {
    /// The port on which its proxy answers the probes of other machines. None: it is not probed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe_port: Option<u16>,
    /// HTTP address (`host:port`) at which managers read the logs of its tasks.
    pub address: String,
    /// Incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The key for which the secrets of its tasks are sealed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_key: Option<secrets::PublicKey>,
    /// Its program.
    pub release: Release,
    /// Id of the token with which this data directory joined.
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
    /// Directories of copies of volumes that it must delete. A worker deletes nothing else: after a
    /// restore, a directory that the cluster does not know may be the only copy.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub discarded: BTreeSet<String>,
    /// Whether an admin has let it in with a disk that the managers do not know: after a restore,
    /// or after its removal. Only then may it report replicas of unknown volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_adopted_disk: bool,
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
    /// The replica count before it was last scaled to zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas_before_stop: Option<u32>,
}

/// The memory that a service takes on a manager, about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSize {
    /// All its specifications that are kept.
    pub specs_bytes: u64,
    /// Each of its tasks.
    pub task_bytes: u64,
}

impl Fleet {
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
