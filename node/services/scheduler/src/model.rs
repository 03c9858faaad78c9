//! Input of the scheduler: workers, tasks, services and volumes as plain values.
//!
//! They are built from replicated records and nothing else, so every manager builds the same
//! values. What only the leader knows (when leases expire) is in [`LeaderContext`].

use super::assignment_size::AssignmentSizes;
use super::lookup::{Services, Tasks};
use super::replicas::{ReplicaSet, StorageNode};
use base::map::PersistentMap;
use base::types::{Epoch, Incarnation, ServiceId, TaskId, WorkerId};
use cluster_types::calendar::Calendar;
use cluster_types::fitness::Fitness;
use serde::{Deserialize, Serialize};
use service::spec::{Amounts, Mount, Spec, Standby};
use service::status::{AdmittedShare, Availability, Phase, Readiness};
use service::{Desired, State};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The replicated state that the scheduler uses.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterView {
    pub workers: PersistentMap<WorkerId, Worker>,
    /// Workers that were removed from the cluster, by id.
    pub removed: PersistentMap<WorkerId, RemovedWorker>,
    /// Tasks, by id, including ended ones that were not deleted yet.
    pub tasks: Tasks,
    pub services: Services,
    pub volumes: PersistentMap<String, Volume>,
    /// By volume and copy.
    pub replica_sets: PersistentMap<(String, TaskId), ReplicaSet>,
    pub storage: PersistentMap<WorkerId, StorageNode>,
    pub secrets: PersistentMap<String, u64>,
    pub sizes: AssignmentSizes,
    pub next_task: TaskId,
    pub calendar: Arc<Calendar>,
    /// Whether another site is the primary. See [`ClusterView::runs`].
    pub is_suspended: bool,
    /// Whether this site follows the primary.
    pub is_standby: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Worker {
    pub id: WorkerId,
    /// Used in messages and constraints.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// Operating system and processor, such as `linux/amd64`.
    pub platform: String,
    /// Whether it can run container images. Every worker can run commands.
    pub containers: bool,
    /// Whether its containers listen in the network of its machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_network: bool,
    /// The prerequisite of replicated volumes that it lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_error: Option<String>,
    /// Whether it cannot write its state, as on a full disk. Then it starts no task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cannot_save: bool,
    /// When it announced that its machine shuts down, milliseconds. It gets no tasks until it
    /// registers again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_ms: Option<u64>,
    /// When a majority of managers was found not to reach its machine, milliseconds. Only a ready
    /// worker has this mark. It gets no tasks and no lease until its next heartbeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable_ms: Option<u64>,
    /// What the probes of other machines say about it.
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub fitness: Fitness,
    /// Whether the host paths of services exist on its machine. Others are unknown.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_paths: BTreeMap<String, bool>,
    /// Resources for tasks. Zero: none.
    pub capacity: Amounts,
    /// Set by operators.
    pub availability: Availability,
    /// Set by the managers.
    pub status: Status,
    /// Epoch of its registration.
    pub epoch: Epoch,
}

/// A removed worker. Volumes and events still refer to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedWorker {
    pub name: String,
    /// The entry that removed it.
    pub index: u64,
    /// When it was removed, milliseconds since the Unix epoch.
    pub removed_ms: u64,
    /// Incarnation of its data directory: a registration with the same one is the same worker.
    pub incarnation: Incarnation,
    #[serde(default)]
    pub by_force: bool,
}

impl ClusterView {
    /// Whether this site runs the tasks of `service`. A standby runs only warm services, and a
    /// fenced site none.
    pub fn runs(&self, service: &Service) -> bool {
        !self.is_suspended || self.is_standby && service.current.spec.standby == Standby::Warm
    }

    /// The name of a worker, also of a removed one; a description with the id if the name is
    /// unknown.
    pub fn worker_name(&self, id: WorkerId) -> String {
        let name = self.workers.get(&id).map(|worker| &worker.name);
        let name = name.or_else(|| self.removed.get(&id).map(|removed| &removed.name));
        name.map_or_else(|| format!("removed worker {id}"), String::clone)
    }
}

/// Status of a worker, as set by the managers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// Registered, but its first report has not been applied completely.
    #[default]
    Joining,
    /// Sends heartbeats, and its tasks are recorded as it reported them.
    Ready,
    /// Its heartbeats stopped for longer than the timeout.
    Down,
}

/// One attempt to run one version of a service in one slot on one worker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Task {
    /// Later tasks have higher ids.
    pub id: TaskId,
    pub service: ServiceId,
    /// A number from 1. In a global service: the id of the worker.
    pub slot: u64,
    /// The version that introduced the template that the task runs
    /// ([`ServiceVersion::template_version`]).
    pub version: u64,
    /// None while the task is pending.
    pub worker: Option<WorkerId>,
    /// Epoch of the worker's registration when the task was assigned.
    pub epoch: Epoch,
    pub desired: Desired,
    /// State as reported by the worker.
    pub state: State,
    /// When it was given up with its worker, milliseconds. None: the task is not lost.
    pub lost_ms: Option<u64>,
    /// Milliseconds.
    pub created_ms: u64,
    /// When it was assigned to a worker, milliseconds.
    pub assigned_ms: Option<u64>,
    /// When its state last changed, milliseconds.
    pub changed_ms: u64,
    /// When it was first reported to have a process, milliseconds. Recorded from level `V0_2`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub launched_ms: Option<u64>,
    /// When it was first reported as running, milliseconds.
    pub running_since_ms: Option<u64>,
    /// Whether it ran, but its process has ended or is not healthy again yet: its worker restarts
    /// it. The state stays `running`, because it only moves forward.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restarting: bool,
    /// When its worker last reported that it runs again after a restart, milliseconds.
    #[serde(default)]
    pub restarted_ms: Option<u64>,
    /// When its process first ended before it had run for the monitor time of an update,
    /// milliseconds. Counts anew after an attempt that ran for longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unstable_since_ms: Option<u64>,
    /// Resources that are reserved for it.
    pub reservations: Amounts,
    /// The assignment sets `replicated` to what each volume is.
    pub volumes: Vec<Mount>,
    /// Whether it is a one-off run. That neither waits for the writer of a volume, nor blocks one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_one_off: bool,
    /// Whether it runs only while its worker has a lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_lease: bool,
    /// The length of that lease if its service shortens it, milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// Ports of the worker that only this task may use.
    pub ports: Vec<u16>,
    /// Ports of its container. They are ports of a worker that shares its network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub container_ports: Vec<u16>,
    /// Versions of its secrets. Set by the assignment.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, u64>,
    /// Consecutive failures of its version in its slot before it was created. They increase the
    /// back-off.
    pub failures: u32,
    /// Whether its failure was counted by a rollout.
    pub counted: bool,
}

/// A service and its versions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    /// The wanted version.
    pub current: ServiceVersion,
    /// Another version that tasks may still have. See [`Service::rollback_target`].
    pub previous: Option<ServiceVersion>,
    pub rollout: Rollout,
    /// None: it gets all its calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admitted: Option<AdmittedShare>,
    /// Whether it is being removed. Its record is deleted when its tasks have ended.
    pub removing: bool,
    /// Whether its copies are being moved for a better spread.
    #[serde(default)]
    pub rebalancing: bool,
    /// Counts the resets of its breakers. Proxies act when it changes.
    #[serde(default)]
    pub breaker_resets: u64,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preparations: Vec<Preparation>,
    /// Why the last rollout was paused or rolled back instead of stopping a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparation_error: Option<String>,
    /// Whether a release has declared that it runs once, as a migration does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_job: bool,
    /// While it is stopped: the services that depend on it. Its tasks stop after theirs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stops_after: Vec<ServiceId>,
}

/// A request to a worker to get ready for a task that does not exist yet. It reserves nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preparation {
    pub key: PreparationKey,
    pub requested_ms: u64,
    pub readiness: Readiness,
}

/// Unique within a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PreparationKey {
    /// A template version.
    pub version: u64,
    /// The slot whose task will be replaced. None: a standby copy of the image.
    pub slot: Option<u64>,
    /// None: no worker fits the replacement.
    pub worker: Option<WorkerId>,
}

/// One version of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServiceVersion {
    /// Counted from 1; increases with every change.
    pub version: u64,
    /// The version that introduced its template: everything that needs new tasks when it changes.
    /// Scaling and changes of labels keep the value. A rollback restores the old value, so that
    /// remaining tasks of the old version are up to date again.
    pub template_version: u64,
    /// Whether all tasks had this template at some time. True for the first version.
    #[serde(default)]
    pub rolled_out: bool,
    /// Whether its limits for calls were last changed without a rollout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_later_limits: bool,
    /// Shared, because the whole fleet is copied with each entry that changes it.
    #[serde(with = "service::serde_arc")]
    pub spec: Arc<Spec>,
}

/// Progress of a rollout: all that a new leader needs to continue it, together with the tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub phase: Phase,
    /// Milliseconds.
    pub started_ms: u64,
    /// Tasks of the new version that failed before they had run for the monitor time.
    pub failures: u32,
    /// Number of steps passed, of a canary or of a ramp.
    pub canary: u32,
    /// When the current canary step was reached, milliseconds.
    pub canary_since_ms: Option<u64>,
    /// Whether this rollback began during a ramp: the old version gets all calls at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_aborted: bool,
}

/// A volume. Only a [`Transfer`] changes its copy, and the worker of a local one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub name: String,
    /// The worker that holds it, or its writer. None until its first task is assigned.
    pub worker: Option<WorkerId>,
    /// Names its directory. It comes from the counter of tasks, so no two copies have the same: the
    /// id of its first task, or one that a transfer has taken. None: it has no files yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<TaskId>,
    /// Whether it was in use on a disk that was replaced. It starts empty only if an operator
    /// confirms that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost: bool,
    /// Whether an import in place has begun, and no import has succeeded since. Its blocks are no
    /// file system then, so nothing may mount or copy them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_incomplete: bool,
    /// Once it has files, only a conversion changes this, and no specification.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replicated: bool,
    /// Zero: no limit.
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub size_bytes: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transfer>,
    /// Why the last transfer was given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The output of the last check of its file system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_check: Option<String>,
    /// The path of its worker for which it stands. It has no files of its own then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_path: Option<String>,
    /// Its owner: the stack for which it was created, or else that of its first task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The pinned images of the last removed services that have written to it, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_images: Vec<String>,
}

/// The making of a new copy of a volume, which replaces the old one when it is complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// Volumes that move together have the same.
    pub copy: TaskId,
    pub to: WorkerId,
    /// The disk of that worker.
    pub incarnation: Incarnation,
    pub size_bytes: u64,
    /// Whether a client sends the files. Otherwise they come from the old copy.
    pub is_import: bool,
    /// Set if the client sends a block image of this size instead of an archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_bytes: Option<u64>,
    /// Whether the client sends only what differs from the old copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_patch: bool,
    /// Whether it makes no copy, and only checks and repairs the file system of a replicated one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_check: bool,
    /// Whether the volume is replicated afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replicated: bool,
    /// Whether the tasks of the volume were told to stop, and no other one may get it.
    pub is_exclusive: bool,
}

impl Transfer {
    /// Whether it changes the replicas of the old copy, and the new copy takes them over.
    pub fn is_in_place(&self) -> bool {
        self.is_patch && self.is_replicated
    }
}

impl Volume {
    /// Refuses to copy the files of a volume that only stands for a path.
    pub fn check_has_files(&self) -> Result<(), String> {
        let Some(path) = &self.worker_path else {
            return Ok(());
        };
        Err(format!(
            "volume {0} stands for {path} on its worker, whose files you must copy yourself; to use another worker, then remove the service, run `volume rm {0}`, and create the service with a constraint",
            self.name
        ))
    }

    /// Refuses to use the files of a volume that [is incomplete](Volume::is_incomplete).
    pub fn check_is_complete(&self) -> Result<(), String> {
        if !self.is_incomplete {
            return Ok(());
        }
        let stack = self.stack.as_deref().unwrap_or("STACK");
        Err(format!(
            "volume {} is only partly restored: let its restore end, or run `stack restore {stack}` \
             again",
            self.name
        ))
    }

    /// Whether its transfer writes files. A volume without any, or a replicated one, moves only in
    /// this record.
    pub fn is_being_copied(&self) -> bool {
        self.transfer.is_some_and(|transfer| {
            let is_handover = self.is_replicated && transfer.is_replicated;
            transfer.is_import || !is_handover && (self.copy.is_some() || transfer.size_bytes > 0)
        })
    }
}

/// What only the leader knows: the time, when leases expire, and limits.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LeaderContext {
    /// Time stamp for changes, milliseconds.
    pub now_ms: u64,
    /// Since when time stamps have followed the leader's monotonic clock, milliseconds: the
    /// beginning of its term, or when its wall clock was last set ahead. How much time passed
    /// before is unknown, so durations (such as a task's time to start or to prove itself) are
    /// measured from this time at the earliest.
    pub clock_stable_since_ms: u64,
    /// How long workers may still run tasks that need a lease.
    pub leases: Leases,
    pub limits: Limits,
    /// When each worker last had nothing left to report, as a time stamp. None: all workers just
    /// now. A task has proven itself only by the time that its worker has reported.
    pub reported_ms: Option<BTreeMap<WorkerId, u64>>,
}

/// When the leases of silent workers have certainly expired, by the leader's monotonic clock: the
/// reply to the last grant, plus the lease time, plus the maximum clock drift. Time stamps
/// ([`LeaderContext::now_ms`]) come from several leaders and would not be safe for this.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Leases {
    /// The leader's monotonic clock, milliseconds.
    pub now_ms: u64,
    /// Expiry for workers that are not in the map, milliseconds: the beginning of the leader's term
    /// plus a lease with its drift.
    pub default_until_ms: u64,
    /// The length of a worker's lease, milliseconds.
    pub duration_ms: u64,
    /// Expiry of each worker's lease, milliseconds.
    pub until_ms: BTreeMap<WorkerId, u64>,
}

/// Limits of the scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Ended tasks that are kept per slot, besides the newest.
    pub history_max: usize,
    /// How long a failure of a service on a worker counts against that worker, milliseconds.
    pub recent_failure_ms: u64,
    /// How long a start-first replacement may be pending before the old task is stopped first, if
    /// the service may be unavailable at all, milliseconds.
    pub pending_timeout_ms: u64,
    /// Whether workers may be asked for a [`Preparation`]. Not in forecasts, whose workers are
    /// always ready.
    pub allows_preparations: bool,
    /// How long a worker is down before its replicas are rebuilt elsewhere, milliseconds.
    pub rebuild_delay_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            history_max: 4,
            recent_failure_ms: 300_000,
            pending_timeout_ms: 1_000,
            allows_preparations: false,
            rebuild_delay_ms: 600_000,
        }
    }
}

impl Leases {
    /// Milliseconds until the lease of `worker` has certainly expired; zero if it has.
    pub fn remaining_ms(&self, worker: WorkerId) -> u64 {
        let until = self.until_ms.get(&worker).unwrap_or(&self.default_until_ms);
        until.saturating_sub(self.now_ms)
    }
}

impl LeaderContext {
    /// The time from which a duration counts that began at time stamp `since_ms`, as far as this
    /// leader knows.
    pub fn measured_from(&self, since_ms: u64) -> u64 {
        since_ms.max(self.clock_stable_since_ms)
    }

    /// Whether everything that the worker of `task` knew at `at_ms` has been reported.
    pub fn is_reported(&self, task: &Task, at_ms: u64) -> bool {
        let Some(known_ms) = &self.reported_ms else {
            return true;
        };
        let worker = task.worker.and_then(|worker| known_ms.get(&worker));
        worker.is_some_and(|&known_ms| known_ms >= at_ms)
    }
}

impl Task {
    /// Whether it must run, and waits for a worker.
    pub fn is_pending(&self) -> bool {
        self.state == State::Pending && self.desired == Desired::Run
    }

    /// Whether it must run, has not ended and is not lost.
    pub fn is_live(&self) -> bool {
        self.desired == Desired::Run && !self.state.is_end() && self.lost_ms.is_none()
    }

    /// Whether it has neither ended nor been lost.
    pub fn is_occupying(&self) -> bool {
        !self.state.is_end() && self.lost_ms.is_none()
    }

    /// Whether it is live and its process runs.
    pub fn is_available(&self) -> bool {
        self.has_run() && !self.restarting
    }

    /// Whether it is live and its process runs or is being restarted by its worker.
    pub fn has_run(&self) -> bool {
        self.is_live() && self.state == State::Running
    }

    /// When its process was last started, as far as it was reported, milliseconds. None: it never
    /// ran.
    pub fn up_since_ms(&self) -> Option<u64> {
        let first_ms = self.running_since_ms;
        first_ms.max(first_ms.and(self.restarted_ms))
    }

    /// Whether its worker was marked down before it reported the end of the task. It may never
    /// report it.
    pub fn is_lost(&self) -> bool {
        self.lost_ms.is_some() && !self.state.is_end()
    }

    /// Whether it must end, and its worker will report the end.
    pub fn is_stopping(&self) -> bool {
        self.desired != Desired::Run && !self.state.is_end() && self.lost_ms.is_none()
    }

    /// Records a report about its process: whether it is being restarted, and whether there was a
    /// `new_attempt` since the last report. An attempt that ran for `monitor_ms` ends a series of
    /// failures.
    pub fn record_process(
        &mut self,
        restarting: bool,
        new_attempt: bool,
        monitor_ms: u64,
        now_ms: u64,
    ) {
        if !self.restarting && (restarting || new_attempt) {
            let up_since_ms = self.up_since_ms();
            let ran_well = up_since_ms.is_some_and(|ms| ms.saturating_add(monitor_ms) <= now_ms);
            let since_ms = self.unstable_since_ms.filter(|_| !ran_well);
            self.unstable_since_ms = Some(since_ms.unwrap_or(now_ms));
        }
        if new_attempt || (self.restarting && !restarting) {
            self.restarted_ms = Some(now_ms);
        }
        self.restarting = restarting;
    }

    /// Whether it has a volume that only one task may use at a time, and that cannot fence it.
    pub fn is_single_writer(&self) -> bool {
        self.volumes
            .iter()
            .any(|mount| !mount.shared && !mount.replicated)
    }

    /// Milliseconds until it counts as ended although no end was reported. None: only a report of
    /// its worker can tell.
    pub fn presumed_end_ms(&self, leases: &Leases) -> Option<u64> {
        match self.worker {
            _ if self.lost_ms.is_none() => None,
            Some(worker) if self.needs_lease => {
                let early_ms = self
                    .lease_ms
                    .map_or(0, |ms| leases.duration_ms.saturating_sub(ms));
                Some(leases.remaining_ms(worker).saturating_sub(early_ms))
            }
            Some(_) if self.is_single_writer() => None,
            _ => Some(0),
        }
    }
}

impl Service {
    pub fn new(id: ServiceId, spec: Spec) -> Self {
        Service {
            id,
            current: ServiceVersion {
                version: 1,
                template_version: 1,
                rolled_out: true,
                has_later_limits: false,
                spec: Arc::new(spec),
            },
            previous: None,
            rollout: Rollout::default(),
            admitted: None,
            removing: false,
            rebalancing: false,
            breaker_resets: 0,
            preparations: Vec::new(),
            preparation_error: None,
            is_job: false,
            stops_after: Vec::new(),
        }
    }

    /// The current version, then the previous one.
    pub fn versions(&self) -> impl Iterator<Item = &ServiceVersion> {
        std::iter::once(&self.current).chain(&self.previous)
    }

    /// The specification of `template_version`, if it is still stored.
    pub fn spec_of(&self, template_version: u64) -> Option<&Spec> {
        self.versions()
            .find(|revision| revision.template_version == template_version)
            .map(|revision| &*revision.spec)
    }

    /// The version that a rollback restores: the last one with another template that was completely
    /// rolled out.
    pub fn rollback_target(&self) -> Option<&ServiceVersion> {
        self.previous.as_ref().filter(|version| version.rolled_out)
    }

    pub fn preparation(&self, key: PreparationKey) -> Option<&Preparation> {
        self.preparations.iter().find(|known| known.key == key)
    }

    /// Sets the progress of the rollout.
    pub fn set_rollout(&mut self, rollout: Rollout) {
        if self.rollout.phase == Phase::Paused && rollout.phase == Phase::Running {
            self.preparation_error = None;
        }
        self.rollout = rollout;
        self.current.rolled_out |= rollout.phase == Phase::Completed;
    }

    /// After each change of a service with a schedule: it has no rollouts, and its next run is the
    /// first one after `now_ms`.
    pub fn reset_schedule(&mut self, now_ms: u64) {
        if self.current.spec.schedule.is_some() {
            self.set_rollout(Rollout::started(Phase::Completed, now_ms));
        }
    }

    /// Sets a new specification. Starts a rollout if the template differs. The rollback target
    /// stays if the current version was never completely rolled out.
    pub fn set_spec(&mut self, spec: Spec, now_ms: u64) {
        let version = self.current.version + 1;
        let traffic = self.current.spec.traffic;
        let has_same_limits = traffic.with_limits_of(&spec.traffic) == traffic;
        if !self.current.spec.needs_rollout(&spec) {
            self.current.has_later_limits |= !has_same_limits;
            self.current.version = version;
            self.current.spec = Arc::new(spec);
            return;
        }
        let back = self.previous.as_ref();
        let back = back.filter(|previous| !previous.spec.needs_rollout(&spec));
        let template_version = back.map_or(version, |previous| previous.template_version);
        let revision = ServiceVersion {
            version,
            template_version,
            rolled_out: back.is_some_and(|previous| previous.rolled_out),
            has_later_limits: self.current.has_later_limits && has_same_limits,
            spec: Arc::new(spec),
        };
        let before = std::mem::replace(&mut self.current, revision);
        let is_target_kept = !before.rolled_out && self.rollback_target().is_some();
        if !is_target_kept || template_version != version {
            self.previous = Some(before);
        }
        self.rollout = Rollout::started(Phase::Running, now_ms);
        self.preparation_error = None;
        // `spec_of` finds a version by its template.
        debug_assert!(
            self.previous
                .as_ref()
                .is_none_or(|previous| previous.template_version != template_version)
        );
    }

    /// The specification with which this service returns to `earlier`. It keeps the number of
    /// copies, class, feature and objective, and limits for calls that were set without a
    /// rollout: an incident may depend on them.
    pub fn restored(&self, earlier: &Spec) -> Spec {
        let (current, has_port) = (&self.current.spec, earlier.is_reachable());
        // A built-in service has no replicas or limits to keep, and cannot take any.
        if current.builtin.is_some() || earlier.builtin.is_some() {
            return earlier.clone();
        }
        let keeps_limits = self.current.has_later_limits && has_port;
        Spec {
            mode: current.mode,
            replicas: current.replicas,
            stopped: current.stopped,
            class: current.class,
            feature: current.feature.clone().filter(|_| has_port),
            slo: current.slo.filter(|_| has_port),
            traffic: if keeps_limits {
                earlier.traffic.with_limits_of(&current.traffic)
            } else {
                earlier.traffic
            },
            ..earlier.clone()
        }
    }

    /// Returns to the rollback target. Does nothing without one.
    pub fn roll_back(&mut self, now_ms: u64) {
        let Some(previous) = self.rollback_target() else {
            return;
        };
        let revision = ServiceVersion {
            version: self.current.version + 1,
            template_version: previous.template_version,
            rolled_out: true,
            has_later_limits: self.current.has_later_limits,
            spec: Arc::new(self.restored(&previous.spec)),
        };
        let is_aborted = self.ramp().is_some();
        self.previous = Some(std::mem::replace(&mut self.current, revision));
        self.rollout = Rollout::started(Phase::RollingBack, now_ms);
        self.rollout.is_aborted = is_aborted;
    }
}

impl Rollout {
    pub fn started(phase: Phase, now_ms: u64) -> Self {
        Rollout {
            phase,
            started_ms: now_ms,
            ..Rollout::default()
        }
    }

    /// Ends the wait at a step of a canary or of a ramp. The scheduler goes on with the next one.
    pub fn pass_step(&mut self) {
        self.canary += 1;
        self.canary_since_ms = None;
    }

    /// Whether slots with another template are being replaced step by step.
    pub fn is_moving(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::RollingBack)
    }
}
