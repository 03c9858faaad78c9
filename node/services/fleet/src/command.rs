//! Commands of orchestration, as they are stored in the log.

use crate::secret::Version;
use crate::stack::recovery::RecoveryChange;
use crate::stack::{Step, Submission};
use base::records::{JsonCommand, write};
use base::types::{Epoch, ServiceId, TaskId, Term, WorkerId};
use bytes::Bytes;
use scheduler::Change;
use scheduler::model::Status;
use serde::{Deserialize, Serialize};
use service::Spec;
use service::release::{ReleaseOrigin, ReleaseStatus, SeedManifest, StackAction};
use service::status::Availability;
use std::collections::BTreeMap;
use std::net::IpAddr;
use worker_protocol::report::{MachineInfo, Registration, WorkerReports};

/// Returns [`CommandResult::Nothing`], unless its documentation names another result. A command
/// that no longer applies is refused, or ignored where its documentation says so.
///
/// [`CommandResult::Nothing`]: base::records::CommandResult::Nothing
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Command {
    /// Creates a service. Its name must be free. Returns `CommandResult::Service`.
    ServiceCreate {
        #[serde(deserialize_with = "base::tolerant::read")]
        spec: Spec,
    },
    /// Gives the service of this name a new specification, or creates it. The mode of a service
    /// cannot change. Returns `CommandResult::Service`.
    ServicePut {
        #[serde(deserialize_with = "base::tolerant::read")]
        spec: Spec,
        /// Refused if it does not hold.
        #[serde(default, skip_serializing_if = "service::is_default")]
        condition: PutCondition,
    },
    /// Sets the number of copies of a replicated service. Returns `CommandResult::Service`.
    ServiceScale { name: String, replicas: u32 },
    /// Rolls a service back to its previous version. Refused if there is none. Returns
    /// `CommandResult::Service`.
    ServiceRollBack { name: String },
    /// Pauses a running rollout or resumes a paused one. Refused in any other phase. Returns
    /// `CommandResult::Service`.
    ServicePause {
        name: String,
        /// True pauses, false resumes.
        paused: bool,
    },
    /// Moves copies of a replicated service, one at a time, until no move improves the spread.
    /// Returns `CommandResult::Service`.
    ServiceRebalance { name: String },
    /// Makes the open breakers of a service half-open, and ends its ejections, in all proxies.
    ///
    BreakersReset {
        /// None: all services that have a breaker or eject outliers.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<String>,
    },
    /// Sets the share of a service's calls that proxies let in, and ends a gradual resume. Returns
    /// `CommandResult::Service`.
    ServiceAdmit { name: String, percent: u32 },
    /// Begins to raise that share in steps. Returns `CommandResult::Service`.
    ServiceResumeCalls { name: String },
    /// Ends a step of a ramp. Ignored if the service has another version or has left the step.
    ///
    RampVerdict {
        service: ServiceId,
        version: u64,
        hold: scheduler::ramp::Hold,
        /// False aborts the ramp.
        has_passed: bool,
        /// What the leader has seen, for the event.
        reason: String,
    },
    /// Tells workers how to answer challenges. Refused if `term` is over.
    AcmeAccount { term: Term, thumbprint: String },
    /// Sets or removes the status of the orders for a host. Refused if `term` is over.
    AcmeHost {
        term: Term,
        host: String,
        status: Option<crate::acme::HostStatus>,
    },
    /// Sets the degradation level.
    DegradationSet {
        level: service::policy::DegradationLevel,
    },
    /// Sets or removes the settings for an external load balancer.
    BalancerSet {
        #[serde(default, deserialize_with = "base::tolerant::read")]
        balancer: Option<worker_protocol::balancer::Balancer>,
    },
    /// Switches a feature or a category on or off.
    FeatureSet {
        name: String,
        is_category: bool,
        is_enabled: bool,
    },
    /// Adds a floating IP, or enables one that was refused or restored.
    FloatingIpAdd {
        address: IpAddr,
        hook: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        dns_name: Option<String>,
    },
    /// Removes a floating IP. Its holder releases it.
    FloatingIpRemove { address: IpAddr },
    /// Removes a service and its tasks. The record of the service is deleted when all its tasks
    /// have ended. Returns `CommandResult::Service`.
    ServiceRemove {
        name: String,
        /// Refused if it does not hold.
        #[serde(default, skip_serializing_if = "service::is_default")]
        condition: PutCondition,
    },
    /// Creates a one-off run of a service, with its task. Returns `CommandResult::Service`.
    ServiceRun {
        name: String,
        condition: PutCondition,
        #[serde(deserialize_with = "base::tolerant::read")]
        options: Box<service::one_off::RunOptions>,
    },
    /// Stores a release, and ends the one in progress. Refused if the stack has changed since the
    /// plan, or if any of its writes would be refused. Returns `CommandResult::Release`.
    ReleaseSubmit {
        #[serde(deserialize_with = "base::tolerant::read")]
        submission: Box<Submission>,
    },
    /// Ignored if `term` is over, or the release no longer has this `status`.
    ReleaseStep {
        term: Term,
        stack: String,
        release: u64,
        status: ReleaseStatus,
        step: Step,
    },
    /// Stops, starts or restarts the services of a stack.
    StackControl { name: String, action: StackAction },
    /// Sets quotas of a stack, or removes those that are `None`.
    QuotaSet {
        stack: String,
        quotas: std::collections::BTreeMap<service::share::Resource, Option<u64>>,
    },
    /// Removes the services and the releases of a stack.
    StackRemove { name: String },
    /// Takes a restore point of a stack, or restores one.
    StackRecovery {
        name: String,
        change: Box<RecoveryChange>,
    },
    /// Registers a worker with everything it has. Returns `CommandResult::WorkerRegistered`.
    WorkerRegister(Box<WorkerRegistration>),
    /// Applies reports of workers. Reports of an older epoch or incarnation, and repeated reports,
    /// are ignored.
    WorkerReports {
        /// One item per worker.
        batch: Vec<WorkerReports>,
    },
    /// Marks workers down. Any other status is ignored: only a registration makes a worker ready.
    /// Ignored if the worker has another epoch or `term` is over.
    WorkerStatus {
        /// The term of the leader that decided this.
        term: Term,
        /// Worker, its epoch, its new status.
        changes: Vec<(WorkerId, Epoch, Status)>,
    },
    /// Marks a ready worker unreachable, or clears the mark. Ignored if the worker has another
    /// epoch or `term` is over.
    WorkerReachability {
        term: Term,
        worker: WorkerId,
        epoch: Epoch,
        is_reachable: bool,
    },
    /// Records whether a worker can write its state. Ignored if the worker is gone.
    WorkerDisk { worker: WorkerId, cannot_save: bool },
    /// Records how far log time is ahead of the leader's wall clock. Ignored if `term` is over.
    ClockOffset { term: Term, ahead_ms: u64 },
    /// Records the results of probes between machines. Ignored if `term` is over.
    ProbeResults {
        term: Term,
        workers: Vec<FitnessChange>,
        addresses: Vec<AddressProbe>,
    },
    /// Sets the availability and labels of a worker.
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
    ///
    WorkerRemove {
        name: String,
        /// The machine is certainly dead: do not wait for its lease.
        #[serde(default)]
        force: bool,
    },
    /// Applies a plan of the scheduler. Changes that no longer apply are ignored, and the whole
    /// plan if `term` is over.
    Plan {
        /// The term of the leader that decided this.
        term: Term,
        /// Applied in this order.
        changes: Vec<Change>,
    },
    /// Creates a volume, on a worker or not placed yet.
    VolumeCreate {
        name: String,
        /// Name of the worker that holds it. None: the worker of its first task.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        worker: Option<String>,
        /// Its owner. None: the stack of the service that mounts it first.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stack: Option<String>,
    },
    /// Deletes a volume that no service or task uses, or whose worker was removed.
    /// Services that still use the name start with an empty volume elsewhere.
    VolumeRemove { name: String },
    /// Stops the tasks of a volume, and begins to copy it and the volumes that are joined with it.
    /// A replicated volume moves without a copy, and grows without a stop.
    VolumeMove {
        name: String,
        /// None: its own.
        worker: Option<String>,
        /// None: unchanged.
        size_bytes: Option<u64>,
    },
    /// Stops the tasks of a volume, and begins to copy it into a replicated or a local one.
    VolumeConvert {
        name: String,
        replicated: bool,
        /// None: what its services ask for.
        size_bytes: Option<u64>,
    },
    /// Makes a replica the only voter of a volume whose quorum was removed or wiped.
    VolumePromote {
        name: String,
        /// None: the only one that is left.
        worker: Option<String>,
    },
    /// Begins a copy whose files a client sends. Creates the volume if necessary.
    VolumeImport {
        name: String,
        /// None: its own, or else one that suits its services.
        worker: Option<String>,
        /// Whether the volume may have files.
        replace: bool,
        /// See [`scheduler::model::Transfer::image_bytes`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        image_bytes: Option<u64>,
    },
    /// Begins an import of only what differs, while the volume's stack is being restored.
    VolumePatch {
        name: String,
        /// See [`scheduler::model::Transfer::image_bytes`].
        image_bytes: Option<u64>,
    },
    /// Stops the tasks of a replicated volume, and begins to check and repair its file system.
    VolumeCheck { name: String },
    /// That check has left a consistent file system. Ignored if it has ended.
    VolumeChecked { copy: TaskId, output: String },
    /// Begins an import into a volume that has never had files.
    VolumeSeed { seed: Box<VolumeSeed> },
    /// The new copies of a transfer are durable. They replace the old ones if no task has those;
    /// otherwise the tasks stop. Ignored if the transfer has ended.
    VolumeCopied { copy: TaskId },
    /// Gives a transfer up. Refused if it has ended.
    VolumeCancel { copy: TaskId, reason: String },
    /// A worker has deleted a discarded copy.
    VolumeDeleted { worker: WorkerId, dir: String },
    /// Adds a version of a secret. The first version creates the secret. Returns
    /// `CommandResult::Secret`.
    SecretPut {
        name: String,
        /// One more than the newest version. Refused if that version exists.
        version: u64,
        data: Version,
        /// The owner of a new secret.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stack: Option<String>,
    },
    /// Removes a secret that no service uses.
    SecretRemove { name: String },
    /// Replaces a value by the same one, encrypted with the current data key. Ignored if it is no
    /// longer encrypted with the key `from`.
    SecretReseal {
        name: String,
        version: u64,
        from: u64,
        data: Version,
    },
}

impl JsonCommand for Command {
    fn to_json(&self) -> Bytes {
        write(self)
    }
}

/// A volume that a directory of a project fills, before any service mounts it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeSeed {
    pub name: String,
    pub stack: Option<String>,
    pub worker: String,
    pub is_replicated: bool,
    pub size_bytes: u64,
    pub manifest: SeedManifest,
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

/// What the leader has found out about the machine of a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FitnessChange {
    pub worker: WorkerId,
    /// See [`crate::WorkerDetails::probe_port`].
    pub probe_port: Option<u16>,
    pub fitness: cluster_types::fitness::Fitness,
    /// See [`scheduler::model::Worker::host_paths`]. None: they have not changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_paths: Option<BTreeMap<String, bool>>,
}

/// Whether a floating IP reaches its holder. Ignored if the address has another generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressProbe {
    pub address: IpAddr,
    pub generation: u64,
    pub is_reached: bool,
    /// Whether the holder must announce it, or run its hook, again.
    pub must_reclaim: bool,
}

impl Command {
    /// Whether a leader accepts it below its low-water mark. Failovers, rollbacks and deletions
    /// must go on, and add little: the history of tasks and versions is bounded.
    pub fn is_allowed_on_full_disk(&self, fleet: &crate::Fleet) -> bool {
        if let Command::ReleaseSubmit { submission } = self {
            return submission.origin == ReleaseOrigin::Rollback;
        }
        // A restore would stop the tasks, and then be unable to write their data.
        if let Command::StackRecovery { change, .. } = self {
            return !matches!(
                **change,
                RecoveryChange::Submit { .. } | RecoveryChange::SubmitCopy { .. }
            );
        }
        // A rollback to an explicit version.
        if let Command::ServicePut { spec, .. } = self
            && let Some(service) = fleet.service(&spec.name)
        {
            let mut kept = fleet.specs.range((service.id, 0)..=(service.id, u64::MAX));
            return kept.any(|(_, earlier)| service.restored(earlier) == *spec);
        }
        matches!(
            self,
            Command::Plan { .. }
                | Command::WorkerRegister(_)
                | Command::WorkerReports { .. }
                | Command::WorkerStatus { .. }
                | Command::WorkerDisk { .. }
                | Command::ClockOffset { .. }
                | Command::ProbeResults { .. }
                | Command::WorkerReachability { .. }
                | Command::WorkerSet { .. }
                | Command::WorkerRemove { .. }
                | Command::FloatingIpRemove { .. }
                | Command::RampVerdict { .. }
                | Command::ReleaseStep { .. }
                | Command::StackRemove { .. }
                | Command::QuotaSet { .. }
                | Command::StackControl {
                    action: StackAction::Stop,
                    ..
                }
                | Command::ServiceRollBack { .. }
                | Command::ServicePause { .. }
                | Command::ServiceScale { replicas: 0, .. }
                | Command::ServiceRemove { .. }
                | Command::VolumeCopied { .. }
                | Command::VolumeChecked { .. }
                | Command::VolumeCancel { .. }
                | Command::VolumePromote { .. }
                | Command::VolumeRemove { .. }
                | Command::VolumeDeleted { .. }
                | Command::SecretRemove { .. }
        )
    }

    /// Whether it changes what users have stored. The others are what the cluster does by itself,
    /// and what an operator may need while it is read-only.
    pub fn changes_data(&self) -> bool {
        if let Command::StackRecovery { change, .. } = self {
            return matches!(**change, RecoveryChange::Submit { .. });
        }
        matches!(
            self,
            Command::ServiceCreate { .. }
                | Command::ServicePut { .. }
                | Command::ServiceScale { .. }
                | Command::ServiceRollBack { .. }
                | Command::ServiceRemove { .. }
                | Command::ServiceRun { .. }
                | Command::ReleaseSubmit { .. }
                | Command::StackControl { .. }
                | Command::StackRemove { .. }
                | Command::VolumeCreate { .. }
                | Command::VolumeRemove { .. }
                | Command::VolumeMove { .. }
                | Command::VolumeConvert { .. }
                | Command::VolumeImport { .. }
                | Command::VolumePatch { .. }
                | Command::VolumeCheck { .. }
                | Command::VolumeSeed { .. }
                | Command::SecretPut { .. }
                | Command::SecretRemove { .. }
        )
    }

    /// Whether only the primary of two sites accepts it. Each site has its own volumes.
    pub fn needs_primary(&self) -> bool {
        let is_local = matches!(
            self,
            Command::VolumeCreate { .. }
                | Command::VolumeRemove { .. }
                | Command::VolumeMove { .. }
                | Command::VolumeConvert { .. }
                | Command::VolumeImport { .. }
                | Command::VolumePatch { .. }
                | Command::VolumeCheck { .. }
                | Command::VolumeSeed { .. }
        );
        self.changes_data() && !is_local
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
    /// If it replaces a worker, that one is removed, and this one gets a new id. Certificates name
    /// the id, so those on the lost disk end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_new_id: bool,
}

#[test]
fn a_full_disk_accepts_a_kept_version_but_no_new_one() {
    let (mut fleet, id) = (crate::Fleet::default(), ServiceId(1));
    let service = scheduler::model::Service::new(id, Spec::new("web", &["current"]));
    fleet.view.services.insert(id, service);
    fleet
        .specs
        .insert((id, 1), Spec::new("web", &["kept"]).into());
    let allowed = [("web", "kept"), ("web", "new"), ("db", "kept")].map(|(name, program)| {
        let (spec, condition) = (Spec::new(name, &[program]), PutCondition::None);
        Command::ServicePut { spec, condition }.is_allowed_on_full_disk(&fleet)
    });
    assert_eq!(allowed, [true, false, false]);
}
