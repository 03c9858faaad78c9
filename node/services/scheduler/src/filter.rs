//! Whether a worker fits a task, and why not.
//!
//! Filters only reject workers; [`super::place`] chooses among those that fit. The reason is that
//! of the first filter that rejects the worker, so that a drained worker is not reported as short
//! of memory.

use super::assignment_size::{self, ASSIGNMENT_BYTES_MAX};
use super::model::{ClusterView, LeaderContext, Status, Task, Worker};
use super::replicas::Redundancy;
use super::usage::ClusterUsage;
use base::types::{ServiceId, TaskId, WorkerId};
use service::constraint::Constraint;
use service::spec::{Amounts, Mode, Mount, Spec};
use service::status::Availability;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Longest constraint in a reason, characters. An explanation has a reason for each worker.
const QUOTED_LEN_MAX: usize = 200;
/// Number of tasks with volumes of their own that one [`Explainer`] compares with all workers.
const EXAMINED_TASKS_MAX: usize = 200;

/// Why a worker does not fit a task.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// The task of a global service belongs to another worker.
    #[error("runs its own task of this global service")]
    OtherWorker,
    #[error("down")]
    Down,
    /// It came back, and its first report has not been applied yet.
    #[error("joining, its first report is still missing")]
    Joining,
    #[error("unreachable")]
    Unreachable,
    #[error("drained")]
    Drained,
    #[error("cannot write to its disk, which may be full")]
    CannotSave,
    #[error("its machine is shutting down or rebooting")]
    ShuttingDown,
    /// The task needs a container image, and the worker cannot run any.
    #[error("has no container runtime (crun or runc), or no network for it (see its /health)")]
    NoContainers,
    /// It does not satisfy this constraint.
    #[error("does not match {0}")]
    Constraint(String),
    /// The constraint is invalid, so no worker satisfies it.
    #[error("{0}")]
    BadConstraint(String),
    /// A volume is on another worker.
    #[error(
        "volume {volume} is on {worker}{}{unavailable_reason}",
        if .unavailable_reason.is_empty() { "" } else { ", " }
    )]
    VolumeElsewhere {
        volume: String,
        /// Name of the worker that holds the volume.
        worker: String,
        /// Why that worker accepts no tasks, or keeps the volume. May be empty.
        unavailable_reason: Cow<'static, str>,
    },
    /// A new volume must be placed with one that is on another worker.
    #[error("volume {volume} belongs on {worker}, because services mount it together with {other}")]
    VolumeGroup {
        volume: String,
        other: String,
        worker: String,
    },
    /// A volume is used by a task that does not share it.
    #[error("volume {volume} is in use by task {by}")]
    VolumeInUse {
        volume: String,
        /// The task that uses it, or may use it until its lease has expired.
        by: TaskId,
    },
    #[error("volume {0} is being moved or imported")]
    VolumeTransfer(String),
    #[error("volume {0} is only partly restored: run `stack restore` again")]
    VolumeIncomplete(String),
    #[error("cannot mount replicated volumes: {0}")]
    NoStorage(String),
    #[error("volume {0} has no quorum of replicas: see `volume ls`")]
    VolumeQuorum(String),
    #[error("the files of {path} are on {worker} (volume {volume})")]
    PathElsewhere {
        path: String,
        worker: String,
        volume: String,
    },
    /// A path or a device that other workers have.
    #[error("{0} does not exist there")]
    NoHostPath(String),
    /// A port is in use.
    #[error("port {port} is in use by task {by}")]
    Port {
        port: u16,
        /// The task that uses it.
        by: TaskId,
    },
    #[error("port {port} is in use by task {by}, and containers share the network of this worker")]
    SharedPort { port: u16, by: TaskId },
    /// The secret does not exist.
    #[error("there is no secret {0}: create it with `secret create {0}`")]
    NoSecret(String),
    /// Not enough CPU is left.
    #[error("not enough CPU (needs {}, free {})", cpu(*.needs), cpu(*.free))]
    Cpu {
        /// Reservation of the task, thousandths of a CPU.
        needs: u64,
        /// Thousandths of a CPU.
        free: u64,
    },
    /// Not enough memory is left.
    #[error("not enough memory (needs {}, free {})", bytes(*.needs), bytes(*.free))]
    Memory {
        /// Reservation of the task, bytes.
        needs: u64,
        /// Bytes.
        free: u64,
    },
    /// It has the maximum number of copies per worker.
    #[error("already runs {max} replicas, the limit per worker")]
    Copies { max: u32 },
    /// Its assignments would become too large.
    #[error(
        "specifications and secrets of its tasks would exceed {}, or their stack's half of what is left (needs {}): add workers, or scale large services down",
        bytes(ASSIGNMENT_BYTES_MAX), bytes(*.needs)
    )]
    AssignmentSize {
        /// Size of the task's assignment, bytes.
        needs: u64,
    },
}

/// Requirements of a task for its worker, computed once for all tasks of a version.
#[derive(Clone, Debug)]
pub struct Requirements<'a> {
    service: ServiceId,
    pub(super) stack: Option<&'a str>,
    global: bool,
    image: bool,
    is_one_off: bool,
    /// Each with its text for a reason.
    constraints: Result<Vec<(Constraint, String)>, String>,
    copies_max: u32,
    reservations: Amounts,
    volumes: &'a [Mount],
    /// Paths of the worker in which other services may have left files.
    paths: Vec<&'a String>,
    /// See [`Spec::host_paths`].
    host_paths: BTreeSet<&'a String>,
    secrets: Vec<&'a String>,
    ports: Vec<u16>,
    container_ports: Vec<u16>,
    /// Size of the task's assignment. Zero: not checked.
    pub(super) assignment_bytes: u64,
}

/// Why a task is pending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// All workers that do not fit, each with the reason.
    pub workers: Vec<(WorkerId, Reason)>,
    /// A summary in one line.
    pub summary: String,
}

impl Explanation {
    fn without_workers(summary: String) -> Self {
        let workers = Vec::new();
        Explanation { workers, summary }
    }
}

impl<'a> Requirements<'a> {
    pub fn new(service: ServiceId, spec: &'a Spec) -> Self {
        let constraints = spec.placement.constraints.iter();
        let binds = spec.container.binds.iter();
        let binds = binds.filter(|bind| spec.mode != Mode::Global && bind.is_local_data());
        Requirements {
            service,
            stack: spec.stack.as_deref(),
            global: spec.mode == Mode::Global,
            image: spec.image.is_some(),
            is_one_off: spec.one_off.is_some(),
            constraints: constraints.map(|text| parse_constraint(text)).collect(),
            copies_max: spec.placement.replicas_per_node_max,
            reservations: spec.resources.reservations,
            volumes: &spec.volumes,
            paths: binds.map(|bind| &bind.source).collect(),
            host_paths: spec.host_paths(),
            secrets: spec.secret_names().collect(),
            ports: spec.machine_ports(),
            container_ports: spec.container_ports(),
            assignment_bytes: 0,
        }
    }

    /// Also requires room in the worker's assignments.
    pub(super) fn for_placement(
        view: &ClusterView,
        version: (ServiceId, u64),
        spec: &'a Spec,
    ) -> Self {
        Requirements {
            assignment_bytes: assignment_size::of_new_task(view, version, spec),
            ..Requirements::new(version.0, spec)
        }
    }

    pub fn has_volumes(&self) -> bool {
        !self.volumes.is_empty()
    }

    /// Whether the worker satisfies the static requirements: containers and constraints.
    pub fn matches_constraints(&self, worker: &Worker) -> Result<(), Reason> {
        if self.image && !worker.containers {
            return Err(Reason::NoContainers);
        }
        let constraints = self.constraints.as_ref();
        let constraints = constraints.map_err(|error| Reason::BadConstraint(error.clone()))?;
        match constraints
            .iter()
            .find(|(rule, _)| !rule.holds(&worker.name, &worker.platform, &worker.labels))
        {
            Some((_, text)) => Err(Reason::Constraint(text.clone())),
            None => Ok(()),
        }
    }

    /// Whether the worker accepts tasks and satisfies the static requirements.
    pub fn is_eligible(&self, worker: &Worker) -> Result<(), Reason> {
        match (worker.status, worker.availability) {
            (Status::Down, _) => Err(Reason::Down),
            (Status::Joining, _) => Err(Reason::Joining),
            (Status::Ready, Availability::Drain) => Err(Reason::Drained),
            (Status::Ready, _) if worker.shutdown_ms.is_some() => Err(Reason::ShuttingDown),
            (Status::Ready, _) if worker.unreachable_ms.is_some() => Err(Reason::Unreachable),
            (Status::Ready, _) if worker.cannot_save => Err(Reason::CannotSave),
            (Status::Ready, Availability::Active) => self.matches_constraints(worker),
        }
    }

    /// Whether all secrets exist. Does not depend on the worker.
    fn has_secrets(&self, view: &ClusterView) -> Result<(), Reason> {
        let mut names = self.secrets.iter().copied();
        match names.find(|name| !view.secrets.contains_key(*name)) {
            Some(missing) => Err(Reason::NoSecret(missing.clone())),
            None => Ok(()),
        }
    }

    /// A path that no worker has excludes none: the task then fails with the kernel's error.
    fn has_host_paths(&self, view: &ClusterView, worker: &Worker) -> Result<(), Reason> {
        for &path in &self.host_paths {
            let has_it = |other: &Worker| other.host_paths.get(path) == Some(&true);
            if worker.host_paths.get(path) == Some(&false) && view.workers.values().any(has_it) {
                return Err(Reason::NoHostPath(path.clone()));
            }
        }
        Ok(())
    }

    /// Whether the worker has resources left for one more such task.
    pub fn has_capacity(
        &self,
        view: &ClusterView,
        usage: &ClusterUsage,
        worker: &Worker,
    ) -> Result<(), Reason> {
        self.has_secrets(view)?;
        self.has_host_paths(view, worker)?;
        for mount in self.volumes.iter().filter(|mount| !mount.per_replica) {
            self.volume_fits(mount, view, usage, worker)?;
        }
        for Mount { volume, .. } in self.volumes.iter().filter(|mount| !mount.per_replica) {
            if let Some((home, other)) = usage.volume_groups.elsewhere(volume, worker.id) {
                return Err(Reason::VolumeGroup {
                    volume: volume.clone(),
                    other: other.clone(),
                    worker: view.worker_name(*home),
                });
            }
        }
        for path in &self.paths {
            self.path_fits(path, view, usage, worker)?;
        }
        for port in &self.ports {
            if let Some(&by) = usage.of(worker.id).and_then(|used| used.ports.get(port)) {
                return Err(Reason::Port { port: *port, by });
            }
        }
        if let Some(used) = usage.of(worker.id).filter(|_| worker.shares_network) {
            for &port in self.ports.iter().chain(&self.container_ports) {
                if let Some(&by) = used.ports.get(&port).or(used.container_ports.get(&port)) {
                    return Err(Reason::SharedPort { port, by });
                }
            }
        }
        let free = usage.free(worker);
        let needs = self.reservations;
        if needs.cpu_milli > free.cpu_milli {
            let (needs, free) = (needs.cpu_milli, free.cpu_milli);
            return Err(Reason::Cpu { needs, free });
        }
        if needs.memory_bytes > free.memory_bytes {
            let (needs, free) = (needs.memory_bytes, free.memory_bytes);
            return Err(Reason::Memory { needs, free });
        }
        let max = self.copies_max;
        if max > 0 && usage.count_all(self.service, worker.id) >= max {
            return Err(Reason::Copies { max });
        }
        let needs = self.assignment_bytes;
        if needs > usage.free_assignment_bytes(worker.id, self.stack) {
            return Err(Reason::AssignmentSize { needs });
        }
        Ok(())
    }

    fn volume_fits(
        &self,
        mount: &Mount,
        view: &ClusterView,
        usage: &ClusterUsage,
        worker: &Worker,
    ) -> Result<(), Reason> {
        volume_is_reachable(mount, view, usage, worker)?;

        match usage.volume_holder(&mount.volume, mount.shared) {
            Some(by) if !self.is_one_off => Err(Reason::VolumeInUse {
                volume: mount.volume.clone(),
                by,
            }),
            _ => Ok(()),
        }
    }

    /// A service whose constraints exclude the workers that have `path` means other files.
    fn path_fits(
        &self,
        path: &str,
        view: &ClusterView,
        usage: &ClusterUsage,
        worker: &Worker,
    ) -> Result<(), Reason> {
        let homes = usage.volume_groups.homes_of_path(path);
        if homes.iter().any(|(home, _)| **home == worker.id) {
            return Ok(());
        }
        let is_possible = |id| {
            view.workers
                .get(id)
                .is_none_or(|home| self.matches_constraints(home).is_ok())
        };
        match homes.into_iter().find(|(home, _)| is_possible(*home)) {
            None => Ok(()),
            Some((home, volume)) => Err(Reason::PathElsewhere {
                path: path.to_owned(),
                worker: view.worker_name(*home),
                volume: volume.clone(),
            }),
        }
    }

    pub fn fits(
        &self,
        view: &ClusterView,
        usage: &ClusterUsage,
        worker: &Worker,
        slot: u64,
    ) -> Result<(), Reason> {
        if self.global && worker.id.0 != slot {
            return Err(Reason::OtherWorker);
        }
        self.is_eligible(worker)?;
        for mount in self.volumes.iter().filter(|mount| mount.per_replica) {
            self.volume_fits(&mount.of_slot(slot), view, usage, worker)?;
        }
        self.has_capacity(view, usage, worker)
    }
}

/// Whether the data of a service with these constraints may be stored on `worker`. Its platform
/// matters only for running the service.
pub fn may_store<'a>(worker: &Worker, constraints: impl IntoIterator<Item = &'a String>) -> bool {
    constraints.into_iter().all(|text| {
        Constraint::parse(text).is_ok_and(|rule| {
            rule.is_about_platform() || rule.holds(&worker.name, &worker.platform, &worker.labels)
        })
    })
}

fn parse_constraint(text: &str) -> Result<(Constraint, String), String> {
    let rule = Constraint::parse(text)?;
    let mut quoted = rule.to_string();
    if let Some((end, _)) = quoted.char_indices().nth(QUOTED_LEN_MAX) {
        quoted.replace_range(end.., "...");
    }
    Ok((rule, quoted))
}

/// Whether `worker` has the volume, or can get it.
fn volume_is_reachable(
    mount: &Mount,
    view: &ClusterView,
    usage: &ClusterUsage,
    worker: &Worker,
) -> Result<(), Reason> {
    let volume = &mount.volume;
    let transfer = view.volumes.get(volume).and_then(|volume| volume.transfer);
    if transfer.is_some_and(|transfer| transfer.is_exclusive) {
        return Err(Reason::VolumeTransfer(volume.clone()));
    }
    if view.volumes.get(volume).is_some_and(|it| it.is_incomplete) {
        return Err(Reason::VolumeIncomplete(volume.clone()));
    }
    if view.is_replicated(mount) {
        if let Some(error) = view.storage_error(worker) {
            return Err(Reason::NoStorage(error.clone()));
        }
        let set = view
            .volumes
            .get(volume)
            .and_then(|volume| view.replica_set(volume));
        if set.is_some_and(|set| view.is_cut_off(set, worker.id)) {
            let error = "the other replicas cannot reach its storage process";
            return Err(Reason::NoStorage(error.to_owned()));
        }
        // Managers may be wrong about the quorum, so the present writer can try.
        if set.is_some_and(|set| match view.redundancy(set) {
            Redundancy::Unavailable => set.writer != worker.id,
            other => other == Redundancy::Lost,
        }) {
            return Err(Reason::VolumeQuorum(volume.clone()));
        }
    }
    let place = usage.volume_worker(volume);
    let Some(place) = place.filter(|&place| place != worker.id) else {
        return Ok(());
    };
    let there = view.workers.get(&place);
    let unavailable_reason = match there.map(|there| (there.status, there.availability)) {
        None if view.removed.contains_key(&place) => {
            "which was removed (use `backup restore-volumes`, join it again with its disk, or use \
             `volume rm` to abandon the volume)"
        }
        None => "use `backup restore-volumes`, or `volume rm` to abandon the volume",
        Some((Status::Down, _)) => "which is down",
        Some((Status::Joining, _)) => "which is joining",
        Some((Status::Ready, Availability::Drain)) => "which is drained",
        Some((Status::Ready, Availability::Active)) if view.is_replicated(mount) => {
            "where tasks use it (`volume move` moves them together)"
        }
        Some((Status::Ready, Availability::Active)) => "",
    };
    Err(Reason::VolumeElsewhere {
        volume: volume.clone(),
        worker: view.worker_name(place),
        unavailable_reason: unavailable_reason.into(),
    })
}

/// Explains many tasks of one state. Resource usage is counted once, and copies with the same
/// requirements share one explanation.
pub struct Explainer<'a> {
    view: &'a ClusterView,
    usage: ClusterUsage,
    /// By service and version.
    known: BTreeMap<(ServiceId, u64), Arc<Explanation>>,
    /// Number of tasks so far that could not share an explanation.
    examined: usize,
}

impl<'a> Explainer<'a> {
    pub fn new(view: &'a ClusterView, context: &LeaderContext) -> Self {
        Explainer {
            view,
            usage: ClusterUsage::for_placement(view, context),
            known: BTreeMap::new(),
            examined: 0,
        }
    }

    /// Why `task` is pending. For a task of a global service, only its own worker counts.
    pub fn explain(&mut self, task: &Task) -> Arc<Explanation> {
        let service = self.view.services.get(&task.service);
        let spec = service.and_then(|service| service.spec_of(task.version));
        if spec.is_some_and(|spec| spec.mode == Mode::Global) {
            let own = self.view.workers.get(&WorkerId(task.slot));
            let mut explanation = explain_over(self.view, &self.usage, task, own);
            if own.is_none() && task.is_pending() {
                "its worker was removed".clone_into(&mut explanation.summary);
            }
            return Arc::new(explanation);
        }
        if !task.is_pending() {
            return Arc::new(explain_over(self.view, &self.usage, task, None));
        }
        let (view, usage) = (self.view, &self.usage);
        if spec.is_some_and(Spec::has_volumes_per_replica) {
            self.examined += 1;
            if self.examined > EXAMINED_TASKS_MAX {
                let summary = format!("only the first {EXAMINED_TASKS_MAX} tasks were examined");
                return Arc::new(Explanation::without_workers(summary));
            }
            return Arc::new(explain_over(view, usage, task, view.workers.values()));
        }
        let known = self.known.entry((task.service, task.version));
        let explanation = known
            .or_insert_with(|| Arc::new(explain_over(view, usage, task, view.workers.values())));
        Arc::clone(explanation)
    }
}

/// Why `task` is pending, considering only `workers`.
fn explain_over<'a>(
    view: &ClusterView,
    usage: &ClusterUsage,
    task: &Task,
    workers: impl IntoIterator<Item = &'a Worker>,
) -> Explanation {
    if !task.is_pending() {
        return Explanation::without_workers(placed(view, task));
    }
    let service = view.services.get(&task.service);
    let Some(spec) = service.and_then(|service| service.spec_of(task.version)) else {
        let summary = "the specification of its version was deleted: the task will be replaced";
        return Explanation::without_workers(summary.to_owned());
    };
    let need = Requirements::for_placement(view, (task.service, task.version), spec);
    let (mut total, mut unfit) = (0, Vec::new());
    for worker in workers {
        total += 1;
        if let Err(reason) = need.fits(view, usage, worker, task.slot) {
            unfit.push((worker.id, reason));
        }
    }
    Explanation {
        summary: summarize(total, &unfit),
        workers: unfit,
    }
}

fn placed(view: &ClusterView, task: &Task) -> String {
    let worker = task.worker.and_then(|worker| view.workers.get(&worker));
    let lost = if task.is_lost() { ", lost" } else { "" };
    match worker {
        Some(worker) => format!("{} on {}{lost}", task.state, worker.name),
        None => format!("{}{lost}", task.state),
    }
}

/// "2 of 5 workers: not enough memory (needs 512 MiB, free 100 MiB); 3 of 5: drained". The most
/// common reason comes first.
fn summarize(total: usize, workers: &[(WorkerId, Reason)]) -> String {
    if total == 0 {
        return "there are no workers".to_owned();
    }
    let mut kinds: BTreeMap<String, (usize, Reason)> = BTreeMap::new();
    for (_, reason) in workers {
        let entry = kinds.entry(reason.kind());
        let (count, most) = entry.or_insert_with(|| (0, reason.clone()));
        *count += 1;
        if reason.free() > most.free() {
            *most = reason.clone();
        }
    }
    let mut parts: Vec<(usize, String)> = kinds
        .into_values()
        .map(|(count, reason)| (count, reason.to_string()))
        .collect();
    parts.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    let fitting = total - workers.len();
    if fitting > 0 {
        parts.push((
            fitting,
            "fits, the task will be assigned in the next pass".to_owned(),
        ));
    }
    let parts = parts.iter().enumerate().map(|(index, (count, text))| {
        let noun = if index == 0 { " workers" } else { "" };
        format!("{count} of {total}{noun}: {text}")
    });
    parts.collect::<Vec<_>>().join("; ")
}

impl Reason {
    /// The same for reasons that differ only in the amount left or in the task that is in the way.
    fn kind(&self) -> String {
        match self {
            Reason::Cpu { .. } => "cpu".to_owned(),
            Reason::Memory { .. } => "memory".to_owned(),
            Reason::Port { port, .. } => format!("port {port}"),
            other => other.to_string(),
        }
    }

    fn free(&self) -> u64 {
        match self {
            Reason::Cpu { free, .. } | Reason::Memory { free, .. } => *free,
            _ => 0,
        }
    }
}

/// Formats thousandths of a CPU for people.
fn cpu(milli: u64) -> String {
    match (milli / 1000, milli % 1000) {
        (whole, 0) => format!("{whole} cpu"),
        (whole, milli) => format!("{whole}.{milli:03} cpu"),
    }
}

/// Formats bytes for people. Rounded down, so that too little never looks like enough.
fn bytes(bytes: u64) -> String {
    match bytes {
        _ if bytes >= 1 << 20 => format!("{} MiB", bytes >> 20),
        _ if bytes >= 1 << 10 => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}
