//! The log of all task processes of a run, with the checks that are possible while it is written.

use super::images::Images;
use super::secrets::SecretChecker;
use super::volume_data::VolumeData;
use crate::planted::MachineBug;
use crate::run::plan::Plan;
use crate::trace::{Level, Recorder};
use base::types::TaskId;
use scenarios::{Failure, Trigger, failure};
use service::spec::Amounts;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::ledger::{Launch, TaskProcess};

/// A worker's clock may lose one part in this many (docs/reference/orchestration.md, section 3).
const DRIFT: u32 = 100;

/// Every process of every task of a run. A clone is the same log.
#[derive(Clone)]
pub struct ProcessLog {
    /// The processes, in the order in which they started.
    processes: Arc<Mutex<Vec<TaskProcess>>>,
    /// In the same order.
    launches: Arc<Mutex<Vec<Launch>>>,
    /// When each worker's host last received a lease.
    grants: Arc<Mutex<BTreeMap<String, Duration>>>,
    /// Length of a worker's lease.
    lease: Duration,
    bug: Option<MachineBug>,
    /// Capacity of each machine.
    capacities: Arc<Mutex<BTreeMap<String, Amounts>>>,
    /// When a worker froze the writers of a volume for a snapshot.
    freezes: Arc<Mutex<Vec<Duration>>>,
    /// What is known about secrets.
    pub secrets: SecretChecker,
    pub volumes: VolumeData,
    pub images: Images,
    recorder: Recorder,
}

impl ProcessLog {
    pub fn new(recorder: Recorder, plan: &Plan) -> Self {
        ProcessLog {
            processes: Arc::default(),
            launches: Arc::default(),
            grants: Arc::default(),
            lease: plan.knobs.worker_lease,
            bug: MachineBug::of(plan),
            capacities: Arc::default(),
            freezes: Arc::default(),
            secrets: SecretChecker::new(recorder.clone()),
            images: Images::new(recorder.clone(), MachineBug::of(plan)),
            volumes: VolumeData::new(recorder.clone()),
            recorder,
        }
    }

    pub fn add_machine(&self, host: &str, capacity: Amounts) {
        base::sync::lock(&self.capacities).insert(host.to_owned(), capacity);
    }

    /// The worker of `host` has received a lease.
    pub fn lease_granted(&self, host: &str) {
        let now = self.recorder.now();
        // Checks tasks that ran between the two leases.
        self.check_leases(Some(host), now);
        let mut grants = self
            .grants
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        grants.insert(host.to_owned(), now);
    }

    /// How long before the end of its worker's lease the watchdog of a task acts.
    pub(super) fn watchdog_lead(&self, spec: &service::Spec) -> Duration {
        let short = spec
            .failover
            .lease_ms
            .filter(|_| self.bug != Some(MachineBug::FullLease));
        short.map_or(Duration::ZERO, |ms| {
            self.lease.saturating_sub(Duration::from_millis(ms))
        })
    }

    /// When the last lease of `run` has ended, even by the slowest clock.
    fn lease_end(&self, run: &TaskProcess) -> Duration {
        let lease = run.short_lease.unwrap_or(self.lease).min(self.lease);
        let grants = self
            .grants
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        grants
            .get(&run.host)
            .map_or(Duration::ZERO, |granted| *granted + lease + lease / DRIFT)
    }

    /// Checks that no task that needs a lease runs at `now`, on `host` or anywhere, after the lease
    /// of its worker has ended.
    pub fn check_leases(&self, host: Option<&str>, now: Duration) {
        let there: Vec<TaskProcess> = {
            let runs = self.lock();
            let alone = runs.iter().filter(|run| {
                run.ended.is_none() && run.needs_lease && host.is_none_or(|host| run.host == host)
            });
            alone.cloned().collect()
        };
        for run in there {
            self.check_lease(&run, now);
        }
    }

    /// Checks one task with a lease that runs at `now`.
    fn check_lease(&self, run: &TaskProcess, now: Duration) {
        let end = self.lease_end(run);
        if now > end {
            let (host, task) = (&run.host, describe(run));
            self.recorder.fail(failure!(VolumeLease, "lease_outlived: {task} still runs on {host} at {now:.3?}, but the lease ended at {end:.3?}"
            ));
        }
    }

    /// The worker of `host` has stopped gracefully. Its watchdogs now kill the leased tasks, so
    /// each one that it has `started` before its own signal must have had a stop signal.
    pub fn check_stop_signals(&self, host: &str, started: std::ops::Range<Duration>) {
        for run in self.runs() {
            let is_own = run.host == host && started.contains(&run.started);
            let is_unaware = run.ended.is_none() && run.stop_requested.is_none();
            if is_own && is_unaware && run.needs_lease {
                self.recorder.fail(format!(
                    "no_grace_period: the worker of {host} has stopped, but {} got no stop signal",
                    describe(&run)
                ));
            }
        }
    }

    pub fn launches(&self) -> Vec<(TaskProcess, Launch)> {
        let launches = base::sync::lock(&self.launches).clone();
        self.runs().into_iter().zip(launches).collect()
    }

    /// Whether any process so far was started with such a specification.
    pub(crate) fn has_launched(&self, is_meant: impl Fn(&service::Spec) -> bool) -> bool {
        let launches = base::sync::lock(&self.launches);
        launches.iter().any(|launch| is_meant(&launch.spec))
    }

    pub fn runs(&self) -> Vec<TaskProcess> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<TaskProcess>> {
        self.processes
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Adds a process that starts, and returns its index. Fails the run if a volume gets a second
    /// writer (U-9), if a task with a lease runs twice or without it, or if the machine is
    /// overcommitted.
    pub fn process_started(&self, run: TaskProcess, launch: Launch) -> usize {
        base::sync::lock(&self.launches).push(launch);
        self.recorder.announce(Trigger::TaskStarted, &run.host);
        let text = format!(
            "{} starts ({}, version {})",
            describe(&run),
            run.service,
            run.version
        );
        self.recorder.log(&run.host, Level::Detail, text);
        let mut violations = Vec::new();
        let mut runs = self.lock();
        for other in runs.iter().filter(|other| other.is_running(run.started)) {
            if other.may_share(&run, run.started) {
                continue;
            }
            let is_same_slot = (&other.service, other.slot) == (&run.service, run.slot);
            if is_same_slot && other.needs_lease && run.needs_lease {
                violations.push(failure!(
                    Writers,
                    "writers_at_once: a slot with a lease has two processes: {} on {} and {} on {}",
                    describe(other),
                    other.host,
                    describe(&run),
                    run.host
                ));
            }
            if let Some(volume) = other
                .volumes
                .iter()
                .find(|volume| run.volumes.contains(volume))
                && !other.is_frozen(run.started)
                && !run.is_frozen(run.started)
            {
                violations.push(failure!(
                    Writers,
                    "writers_at_once: volume {volume} has two writers: {} on {} and {} on {}",
                    describe(other),
                    other.host,
                    describe(&run),
                    run.host
                ));
            }
        }
        violations.extend(self.overcommitted(&runs, &run));
        if run.needs_lease {
            self.check_lease(&run, run.started);
        }
        runs.push(run);
        let place = runs.len() - 1;
        drop(runs);
        violations
            .into_iter()
            .for_each(|wrong| self.recorder.fail(wrong));
        place
    }

    /// The violation if `run` does not fit beside the processes on its machine that were not told
    /// to stop.
    fn overcommitted(&self, runs: &[TaskProcess], run: &TaskProcess) -> Option<Failure> {
        let there = runs.iter().filter(|other| {
            other.host == run.host
                && other.is_running(run.started)
                && other.stop_requested.is_none()
        });
        let (mut cpu_milli, mut memory_bytes) = (run.reserved.cpu_milli, run.reserved.memory_bytes);
        for other in there {
            cpu_milli += other.reserved.cpu_milli;
            memory_bytes += other.reserved.memory_bytes;
        }
        let has = base::sync::lock(&self.capacities)[&run.host];
        (cpu_milli > has.cpu_milli || memory_bytes > has.memory_bytes).then(|| {
            failure!(Capacity, "machine_overfull: with {} on {}, {cpu_milli} CPU thousandths and {memory_bytes} bytes are reserved, \
                 but the machine has {} and {}",
                describe(run), run.host, has.cpu_milli, has.memory_bytes
            )
        })
    }

    /// An operator has declared the machine `host` dead: its tasks may be replaced.
    pub fn declare_dead(&self, host: &str) {
        let now = self.recorder.now();
        let mut runs = self.lock();
        for run in runs.iter_mut() {
            if run.host == host && run.ended.is_none() {
                run.declared_dead.get_or_insert(now);
            }
        }
    }

    pub(super) fn set_frozen(&self, place: usize, is_frozen: bool) {
        if is_frozen {
            self.recorder.sometimes("a task was frozen");
        }
        let since = &mut self.lock()[place].frozen_since;
        *since = is_frozen.then_some(since.unwrap_or(self.recorder.now()));
    }

    /// The device of a replicated volume of `task` has ended.
    pub(super) fn volume_lost(&self, task: TaskId) {
        if let Some(place) = self.lock().iter().rposition(|run| run.task == task) {
            base::sync::lock(&self.launches)[place].has_lost_volume = true;
        }
    }

    /// A replicated volume was removed. A lost task may still write to its replicas, but a later
    /// volume of the same name has others.
    pub(crate) fn replicated_volume_removed(&self, name: &str) {
        for run in self.lock().iter_mut().filter(|run| run.ended.is_none()) {
            run.volumes.retain(|volume| volume != name);
        }
    }

    pub fn fail(&self, why: impl Into<Failure>) {
        self.recorder.fail(why);
    }

    /// A process was told to stop.
    pub fn stop_requested(&self, place: usize, signal: &'static str, is_shutdown: bool) {
        let launch = &mut base::sync::lock(&self.launches)[place];
        if launch.first_signal.is_empty() {
            (launch.first_signal, launch.has_seen_shutdown) = (signal, is_shutdown);
        }
        let now = self.recorder.now();
        self.lock()[place].stop_requested.get_or_insert(now);
    }

    pub fn record_freeze(&self) {
        base::sync::lock(&self.freezes).push(self.recorder.now());
    }

    pub fn freezes(&self) -> Vec<Duration> {
        base::sync::lock(&self.freezes).clone()
    }

    /// Records a health check, and returns its result.
    pub fn check_health(&self, place: usize, is_healthy: bool, has_hiccups: bool) -> bool {
        let launch = &mut base::sync::lock(&self.launches)[place];
        let is_hiccup = has_hiccups && launch.checks.ends_with(&[true, true]);
        let passes = is_healthy && !is_hiccup && !launch.is_hung;
        launch.checked = self.recorder.now();
        launch.has_passed |= passes;
        if launch.first_signal.is_empty() {
            launch.checks.push(passes);
        }
        passes
    }

    /// A new worker knows nothing of earlier health checks.
    pub fn forget_checks(&self, place: usize) {
        let launch = &mut base::sync::lock(&self.launches)[place];
        if launch.first_signal.is_empty() {
            launch.checks.clear();
        }
    }

    /// Makes all further health checks fail for the oldest process of `service` whose task
    /// `is_running`. A task that is still starting may wait for its first success without a limit.
    pub fn hang(&self, service: &str, is_running: impl Fn(TaskId) -> bool) {
        let is_meant = |run: &TaskProcess| {
            run.service == service && run.ended.is_none() && is_running(run.task)
        };
        if let Some(place) = self.lock().iter().position(is_meant) {
            base::sync::lock(&self.launches)[place].is_hung = true;
        }
    }

    pub fn attempt(&self, task: TaskId, attempt: u32) -> Option<(TaskProcess, Launch)> {
        let (launches, runs) = (base::sync::lock(&self.launches), self.lock());
        let place = runs
            .iter()
            .rposition(|run| (run.task, run.attempt) == (task, attempt))?;
        Some((runs[place].clone(), launches[place].clone()))
    }

    /// A process has exited.
    pub fn process_ended(&self, place: usize, why: &str) {
        let now = self.recorder.now();
        let mut runs = self.lock();
        let run = &mut runs[place];
        if run.ended.is_some() {
            return;
        }
        if run.needs_lease {
            self.check_lease(run, now);
        }
        run.ended = Some(now);
        why.clone_into(&mut run.reason);
        let (host, text) = (run.host.clone(), format!("{} exits: {why}", describe(run)));
        drop(runs);
        self.recorder.log(&host, Level::Detail, text);
    }
}

/// Names a process in messages.
fn describe(run: &TaskProcess) -> String {
    format!(
        "task {}.{} of {} slot {}",
        run.task, run.attempt, run.service, run.slot
    )
}
