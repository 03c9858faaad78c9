//! A mock worker: it reports its assigned tasks as running, and as stopped when requested.
//!
//! Any error ends its registration: it registers with the next manager. If nothing has changed, a
//! registration writes no log entry. So this is no more expensive than the behaviour of a real
//! worker, and simpler.

use crate::connection::{Dialer, ManagerConnection};
use crate::worker_pool::WorkerPool;
use api_types::Call;
use api_types::operations::{PollAssignments, RegisterWorker, SendHeartbeat, SendReports};
use api_types::params::{ASSIGNMENTS_VERSION, CLUSTER, EPOCH, INCARNATION, WAIT_MS, WORKER};
use base::error::{Code, Error};
use base::feature_level::{self, Release};
use base::sync::lock;
use base::types::{ClusterId, Epoch, Incarnation, TaskId};
use client::{Attempts, Retry};
use rand_chacha::ChaCha8Rng;
use rand_core::RngCore;
use rt::{Env, Instant};
use service::spec::Amounts;
use service::{Desired, State};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use worker_protocol::assignment::Assignments;
use worker_protocol::report::{
    Identity, MachineInfo, Observation, Registration, Report, WorkerReports,
};
use worker_protocol::{HeartbeatCall, RegisterCall, Reply};

/// Heartbeat interval.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time of a long poll for assignments, milliseconds.
const LONG_POLL_MS: u64 = 20_000;
/// Maximum number of reports in one request.
const REPORTS_MAX: usize = 256;
/// Longest pause after an error. It does not grow: the benchmark measures the managers.
const PAUSE: Duration = Duration::from_millis(200);
/// Capacity of each worker: enough for any number of tasks without reservations, and for some with.
const CAPACITY: Amounts = Amounts {
    cpu_milli: 64_000,
    memory_bytes: 256 << 30,
};
/// The label by which services select the workers of a benchmark.
pub(crate) const LABEL: &str = "bench";

/// Tasks and reports of a mock worker.
#[derive(Default)]
struct WorkerState {
    tasks: BTreeMap<TaskId, State>,
    /// Reports that are not acknowledged yet, by number.
    unacknowledged: BTreeMap<u64, Report>,
    /// Number of the newest report.
    newest: u64,
    /// Version of its assignments.
    assignments_version: u64,
}

pub(crate) struct Worker {
    pool: Arc<WorkerPool>,
    dialer: Dialer,
    identity: Identity,
    epoch: Epoch,
    name: String,
    /// Index of the current manager.
    manager: usize,
    rng: ChaCha8Rng,
    state: Mutex<WorkerState>,
    /// Notified when there are reports.
    reports_pending: Notify,
}

impl Worker {
    pub(crate) fn new(number: usize, pool: Arc<WorkerPool>, dialer: Dialer, env: &Env) -> Self {
        let mut rng = env.rngs.stream(&format!("bench worker {number}"));
        let incarnation = Incarnation(rng.next_u64());
        let name = format!("{}-{number}", pool.tag);
        Worker {
            pool,
            dialer,
            identity: Identity {
                incarnation,
                ..Identity::default()
            },
            epoch: Epoch(0),
            name,
            manager: number,
            rng,
            state: Mutex::default(),
            reports_pending: Notify::new(),
        }
    }

    /// Runs until its task is stopped.
    pub(crate) async fn run(mut self) {
        let began = self.dialer.clock.now();
        let mut is_known = false;
        let mut attempts = Attempts::idempotent(&Retry::unlimited(PAUSE, PAUSE));
        loop {
            let calls = self.connect();
            let failure = match self.register(&calls).await {
                Ok(()) => {
                    if !std::mem::replace(&mut is_known, true) {
                        self.pool
                            .count_registration(self.dialer.clock.now().since(began));
                    }
                    let beat_from = self.random_part(HEARTBEAT_INTERVAL);
                    let polls = self.connect();
                    tokio::select! {
                        biased; // The first failure is reported.
                        failure = self.send_all(&calls, beat_from) => failure,
                        failure = self.poll_assignments(&polls) => failure,
                    }
                }
                Err(failure) => failure,
            };
            self.pool.count_error(&failure);
            self.manager += 1;
            let pause = attempts.pause(PAUSE, &mut self.rng);
            self.dialer.clock.sleep(pause).await;
        }
    }

    /// A connection to the current manager.
    fn connect(&self) -> ManagerConnection {
        let managers = &self.pool.managers;
        let manager = managers[self.manager % managers.len()].clone();
        ManagerConnection::new(self.dialer.clone(), manager)
    }

    /// A random part of `span`.
    fn random_part(&mut self, span: Duration) -> Duration {
        let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(self.rng.next_u64() % millis.max(1))
    }

    async fn register(&mut self, calls: &ManagerConnection) -> Result<(), Error> {
        let call = Call::<RegisterWorker>::new().body(&RegisterCall {
            token: Some(self.pool.token.clone()),
            signing_request: None,
            machine: self.machine(),
            worker_state: self.registration(),
        });
        let reply = accepted(calls.call(call, Duration::ZERO).await?)?;
        let (cluster, worker, epoch) = match reply {
            Reply::Registered {
                cluster,
                worker,
                epoch,
                ..
            } => (cluster, worker, epoch),
            other => return Err(unexpected(&other)),
        };
        if epoch != self.epoch {
            lock(&self.state).assignments_version = 0;
        }
        self.epoch = epoch;
        (self.identity.cluster, self.identity.worker) = (cluster, worker);
        Ok(())
    }

    fn machine(&self) -> MachineInfo {
        MachineInfo {
            name: self.name.clone(),
            address: format!("{}.invalid:1", self.name),
            platform: "linux/amd64".to_owned(),
            capacity: CAPACITY,
            labels: BTreeMap::from([(LABEL.to_owned(), self.pool.tag.clone())]),
            release: Release::own(feature_level::MAX),
            ..MachineInfo::default()
        }
    }

    fn registration(&self) -> Registration {
        let held = lock(&self.state);
        let tasks = held.tasks.iter();
        Registration {
            identity: self.identity,
            epoch: self.epoch,
            assignments_version: held.assignments_version,
            process_restarted: self.identity.cluster == ClusterId(0),
            tasks: tasks
                .map(|(id, state)| (*id, observation_of(*state)))
                .collect(),
            newest_report: held.newest,
        }
    }

    /// Sends heartbeats and reports.
    async fn send_all(&self, calls: &ManagerConnection, beat_from: Duration) -> Error {
        let clock = &self.dialer.clock;
        let mut due = clock.now().plus(beat_from);
        let mut number = 0;
        loop {
            let is_beat = tokio::select! {
                biased; // A due heartbeat goes first: there may always be more reports.
                () = clock.sleep_until(due) => true,
                () = self.wait_for_reports() => false,
            };
            let sent = if is_beat {
                number += 1;
                let sent = self.heartbeat(calls, number).await;
                let pace = sent.as_ref().map_or(HEARTBEAT_INTERVAL, |pace| *pace);
                due = next_heartbeat(due, pace, clock.now());
                sent.map(drop)
            } else {
                self.report(calls).await
            };
            if let Err(failure) = sent {
                return failure;
            }
        }
    }

    /// Sends a heartbeat. Returns the time until the next one.
    async fn heartbeat(&self, calls: &ManagerConnection, number: u64) -> Result<Duration, Error> {
        let clock = &self.dialer.clock;
        let began = clock.now();
        let (assignments_version, reports) = {
            let held = lock(&self.state);
            (held.assignments_version, held.newest)
        };
        let call = Call::<SendHeartbeat>::new().with(&CLUSTER, self.identity.cluster);
        let call = call.body(&HeartbeatCall {
            worker: self.identity.worker,
            number,
            epoch: self.epoch,
            incarnation: self.identity.incarnation,
            assignments_version,
            reports,
            authority: 0,
            cannot_save: false,
        });
        match accepted(calls.call(call, Duration::ZERO).await?)? {
            Reply::Heartbeat {
                heartbeat_interval_ms,
                ..
            } => {
                self.pool.count_heartbeat(clock.now().since(began));
                Ok(heartbeat_interval_ms.map_or(HEARTBEAT_INTERVAL, Duration::from_millis))
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Waits until there are reports.
    async fn wait_for_reports(&self) {
        while lock(&self.state).unacknowledged.is_empty() {
            self.reports_pending.notified().await;
        }
    }

    async fn report(&self, calls: &ManagerConnection) -> Result<(), Error> {
        let reports = lock(&self.state).next_reports();
        let call = Call::<SendReports>::new().with(&CLUSTER, self.identity.cluster);
        let call = call.body(&WorkerReports {
            worker: self.identity.worker,
            epoch: self.epoch,
            incarnation: self.identity.incarnation,
            reports,
            ..WorkerReports::default()
        });
        match accepted(calls.call(call, Duration::ZERO).await?)? {
            Reply::Acknowledged { number, .. } => {
                let (running, stopped) = lock(&self.state).acknowledged(number);
                let now = self.dialer.clock.now();
                self.pool.count_acknowledged(running, stopped, now);
                Ok(())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Polls for assignments.
    async fn poll_assignments(&self, polls: &ManagerConnection) -> Error {
        loop {
            let call = Call::<PollAssignments>::new()
                .with(&WORKER, self.identity.worker)
                .with(&CLUSTER, self.identity.cluster)
                .with(&EPOCH, self.epoch)
                .with(&INCARNATION, self.identity.incarnation)
                .with(&ASSIGNMENTS_VERSION, lock(&self.state).assignments_version)
                .with(&WAIT_MS, LONG_POLL_MS);
            let more = Duration::from_millis(LONG_POLL_MS);
            let answer = match polls.call(call, more).await {
                Ok(answer) => answer,
                Err(failure) => return failure,
            };
            if let Some(given) = answer.assignments {
                lock(&self.state).apply(given);
                self.reports_pending.notify_one();
            }
        }
    }
}

/// A reply, unless it says that the worker must register again.
fn accepted(reply: Reply) -> Result<Reply, Error> {
    match reply {
        Reply::RegistrationEnded { reason } => Err(Error::new(Code::Conflict, reason)),
        reply => Ok(reply),
    }
}

impl WorkerState {
    /// Applies assignments immediately.
    fn apply(&mut self, given: Assignments) {
        let mut before = std::mem::take(&mut self.tasks);
        for assignment in given.tasks {
            let state = match assignment.desired {
                Desired::Run => State::Running,
                Desired::Stop | Desired::Remove => State::Stopped,
            };
            let state = match before.remove(&assignment.task) {
                // A stopped task never runs again.
                Some(State::Stopped) => State::Stopped,
                Some(was) if was == state => was,
                _ => {
                    self.report(assignment.task, state);
                    state
                }
            };
            self.tasks.insert(assignment.task, state);
        }
        // Tasks that are no longer assigned are dropped, with their reports.
        self.unacknowledged
            .retain(|_, report| !before.contains_key(&report.task));
        self.assignments_version = given.assignments_version;
    }

    fn report(&mut self, task: TaskId, state: State) {
        self.unacknowledged.retain(|_, older| older.task != task);
        self.newest += 1;
        let report = Report {
            number: self.newest,
            task,
            observation: observation_of(state),
        };
        self.unacknowledged.insert(self.newest, report);
    }

    /// The oldest reports, up to the limit of one request.
    fn next_reports(&self) -> Vec<Report> {
        self.unacknowledged
            .values()
            .take(REPORTS_MAX)
            .cloned()
            .collect()
    }

    /// Drops the reports up to `number`. Returns how many of them were of running and of stopped
    /// tasks.
    fn acknowledged(&mut self, number: u64) -> (usize, usize) {
        let later = self.unacknowledged.split_off(&number.saturating_add(1));
        let taken = std::mem::replace(&mut self.unacknowledged, later);
        let is_running = |report: &&Report| report.observation.state == State::Running;
        let running = taken.values().filter(is_running).count();
        (running, taken.len() - running)
    }
}

/// When the next heartbeat is due after the one at `due`: `pace` later, or now if that time has
/// passed.
fn next_heartbeat(due: Instant, pace: Duration, now: Instant) -> Instant {
    due.plus(pace).max(now)
}

/// The report of a task in its first attempt.
fn observation_of(state: State) -> Observation {
    Observation {
        state,
        restarting: false,
        attempts: 1,
        exit: None,
        message: String::new(),
        ports: Vec::new(),
        container: None,
    }
}

fn unexpected(reply: &Reply) -> Error {
    let message = format!("unexpected response: {reply:?}");
    Error::new(Code::Internal, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::ServiceId;
    use service::Spec;
    use std::collections::BTreeSet;
    use worker_protocol::assignment::Assignment;

    fn given(assignments_version: u64, tasks: &[(u64, Desired)]) -> Assignments {
        let tasks = tasks.iter().map(|(id, desired)| Assignment {
            task: TaskId(*id),
            service: ServiceId(1),
            slot: *id,
            version: 1,
            desired: *desired,
            spec: Spec::new("a", &["a"]).into(),
            secrets: BTreeMap::new(),
            volumes: BTreeMap::new(),
            lost_volumes: BTreeSet::new(),
            replicated: Default::default(),
            ports: Vec::new(),
            container: None,
        });
        Assignments {
            epoch: Epoch(1),
            assignments_version,
            tasks: tasks.collect(),
        }
    }

    #[test]
    fn assigned_tasks_run_and_stop_when_requested() {
        let mut held = WorkerState::default();
        held.apply(given(5, &[(1, Desired::Run), (2, Desired::Run)]));
        assert_eq!(
            (held.assignments_version, held.acknowledged(1)),
            (5, (1, 0))
        );
        held.apply(given(6, &[(1, Desired::Stop), (2, Desired::Run)]));
        assert_eq!(held.acknowledged(3), (1, 1));
        held.apply(given(7, &[(1, Desired::Stop), (2, Desired::Remove)]));
        held.apply(given(8, &[]));
        assert_eq!(
            held.acknowledged(9),
            (0, 0),
            "dropped tasks have no reports"
        );
        assert!(held.tasks.is_empty());
    }

    #[test]
    fn newer_report_replaces_the_older_one() {
        let mut held = WorkerState::default();
        held.apply(given(5, &[(1, Desired::Run)]));
        held.apply(given(6, &[(1, Desired::Remove)]));
        assert_eq!(held.acknowledged(2), (0, 1));
    }
}
