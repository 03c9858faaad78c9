//! Stacks and their releases.
//!
//! ```text
//! request --plan--> Submission --log--> Stack::progress --driver--> Step --log--> services
//! ```
//!
//! [`plan`] compares a request with the state, and says what it would change. Its result is stored
//! by one entry. From then on, the leader asks [`driver`] for the next steps, and each step is an
//! entry too. So a release needs neither its client nor one particular leader. `apply::releases`
//! has the effects of these entries, and `apply::history` what is kept afterwards.
//! [`recovery`] has restore points and restores.

pub mod driver;
mod effects;
mod mounts;
pub mod plan;
pub mod recovery;

use crate::Fleet;
use base::types::ServiceId;
use recovery::Recovery;
use scheduler::model::Service;
use serde::{Deserialize, Serialize};
use service::release::{ReleaseInfo, ReleaseOrigin, ReleaseService, ReleaseStatus};
use service::{Spec, is_default};
use std::collections::{BTreeMap, BTreeSet};

/// The record of a stack. The services of its releases are in [`Fleet::releases`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stack {
    /// The index of the entry that created it. A later stack with the same name has another one.
    #[serde(default)]
    pub id: u64,
    /// Oldest first. Only the newest one can be in progress.
    pub history: Vec<ReleaseInfo>,
    /// The size of each of these releases as JSON, bytes.
    pub sizes: BTreeMap<u64, u64>,
    /// The newest release that has succeeded. A failed one returns to it.
    pub current: Option<u64>,
    /// The services that later releases have changed or removed, and that have not returned.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub diverged: BTreeSet<String>,
    /// Those of them whose new image has run on a volume. It may have migrated the data, so the
    /// image of [`Stack::current`] does not return by itself.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ran_on_volume: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub recovery: Recovery,
    /// Present if this is an isolated copy of another stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<recovery::StackCopy>,
}

/// What is left to do for the newest release, or for its rollback.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// The services that are still to be written, in dependency order.
    pub pending: Vec<String>,
    /// The services that were written, and have not been seen to work yet.
    pub watched: BTreeMap<String, Written>,
    /// The services that are removed at the end, or as soon as they are in the way.
    pub removals: Vec<String>,
    /// When the last step was taken, milliseconds.
    pub since_ms: u64,
    pub timeout_ms: u64,
    pub no_rollback: bool,
    /// Whether a rollout waits on purpose: for an operator, a canary or a ramp. That has no
    /// timeout.
    pub is_suspended: bool,
    /// Whether no step is taken until a restore point is stored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaits_point: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub template_version: u64,
    pub at_ms: u64,
    /// Whether the version before it was running, and was no job.
    #[serde(default)]
    pub was_server: bool,
}

/// A planned release, as it is stored in the log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Submission {
    pub stack: String,
    pub origin: ReleaseOrigin,
    pub restores: Option<u64>,
    pub user: Option<String>,
    pub commit: Option<String>,
    /// The whole stack, in dependency order.
    pub services: Vec<ReleaseService>,
    /// See [`Progress::pending`].
    pub pending: Vec<String>,
    /// Services that an unfinished or failed release has written already.
    pub watched: Vec<String>,
    pub removals: Vec<String>,
    /// Volumes without an owner that join the stack.
    pub adopted_volumes: Vec<String>,
    pub timeout_ms: u64,
    pub no_rollback: bool,
    /// Whether a restore point is taken before the first step.
    #[serde(default, skip_serializing_if = "is_default")]
    pub needs_point: bool,
    /// For a restore: the id of its point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point: Option<u64>,
    /// The release gets at least this number. Lower ones were used by a cluster that is lost.
    #[serde(default, skip_serializing_if = "is_default")]
    pub number_min: u64,
    /// The number of the newest release that the plan has seen, or zero.
    pub after: u64,
    /// The id and version of each service that the plan leaves alone.
    pub unchanged: BTreeMap<String, (ServiceId, u64)>,
}

/// One step of a release. It is ignored if the release has moved on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Creates or updates a pending service.
    Write(String),
    /// These watched services work.
    Accept(Vec<String>),
    /// Sets [`Progress::is_suspended`].
    Suspend(bool),
    /// Begins the rollback, if there is one. During a rollback, gives that up.
    Fail {
        service: Option<String>,
        reason: String,
    },
    /// Nothing is pending or watched.
    Finish,
}

impl Submission {
    /// The services that it creates or changes.
    pub fn written(&self) -> impl Iterator<Item = &ReleaseService> {
        let services = self.services.iter();
        services.filter(|service| self.pending.contains(&service.spec.name))
    }
}

impl Stack {
    pub fn newest(&self) -> Option<&ReleaseInfo> {
        self.history.last()
    }

    pub fn release(&self, number: u64) -> Option<&ReleaseInfo> {
        self.history.iter().find(|info| info.number == number)
    }

    pub fn is_rolling_back(&self) -> bool {
        self.newest()
            .is_some_and(|info| info.status == ReleaseStatus::RollingBack)
    }

    /// The release whose services are being written, if any.
    fn target(&self) -> Option<u64> {
        self.progress.as_ref()?;
        if self.is_rolling_back() {
            self.current
        } else {
            self.newest().map(|info| info.number)
        }
    }
}

impl Fleet {
    /// The services of a release. Empty if it is not kept.
    pub fn release_services(&self, stack: &str, number: u64) -> &[ReleaseService] {
        let services = self.releases.get(&(stack.to_owned(), number));
        services.map_or(&[], Vec::as_slice)
    }

    /// The services of a stack as they are now, without one-off runs and what is being removed.
    pub fn stack_services<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Service> {
        let services = self.view.services.values();
        services.filter(move |service| is_member(service, stack))
    }

    /// The service `name` of `stack`, unless it is being removed.
    pub(crate) fn stack_service(&self, stack: &str, name: &str) -> Option<&Service> {
        self.service(name)
            .filter(|service| is_member(service, stack))
    }

    /// Whether `name` is a job that is in the middle of its work. No release interrupts it.
    pub(crate) fn has_running_job(&self, name: &str) -> bool {
        let job = self.service(name).filter(|service| service.is_job);
        job.is_some_and(|job| {
            let mut tasks = self.view.tasks.of_service(job.id);
            tasks.any(|task| self.view.is_running_job(task))
        })
    }

    /// The service `name` in the release `number`.
    pub(crate) fn release_service(
        &self,
        stack: &str,
        number: Option<u64>,
        name: &str,
    ) -> Option<&ReleaseService> {
        let services = self.release_services(stack, number?);
        services.iter().find(|service| service.name() == name)
    }

    /// What the pending service `name` will be.
    pub(crate) fn target_of(&self, stack: &str, name: &str) -> Option<&ReleaseService> {
        self.release_service(stack, self.stacks.get(stack)?.target(), name)
    }

    /// What releases in progress may still write, and what the next failed one would restore.
    pub(crate) fn upcoming_specs(&self) -> impl Iterator<Item = &Spec> {
        self.stacks.iter().flat_map(|(name, stack)| {
            let in_progress = stack.newest().filter(|_| stack.progress.is_some());
            let numbers = [stack.current, in_progress.map(|info| info.number)];
            let releases = numbers.into_iter().flatten();
            let services = releases.flat_map(|number| self.release_services(name, number));
            services.map(|service| &service.spec)
        })
    }

    /// The specifications in the kept releases of `stack`.
    pub fn specs_in_history<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Spec> {
        let history = self
            .stacks
            .get(stack)
            .into_iter()
            .flat_map(|it| &it.history);
        let services = history.flat_map(|info| self.release_services(stack, info.number));
        services.map(|service| &service.spec)
    }

    /// The specifications in all releases that are kept.
    pub fn released_specs(&self) -> impl Iterator<Item = &Spec> {
        let services = self.releases.values().flatten();
        services.map(|service| &service.spec)
    }
}

fn is_member(service: &Service, stack: &str) -> bool {
    let spec = &service.current.spec;
    !service.removing && spec.one_off.is_none() && spec.stack.as_deref() == Some(stack)
}
