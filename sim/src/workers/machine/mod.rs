//! The machine under a simulated worker: its process table, which outlives the worker's process,
//! and an executor for it.
//!
//! Killing the worker leaves processes running, except those that are tied to it (they need
//! a lease), which their watchdogs kill within a moment. Power loss ends everything. Stopping the
//! worker (SIGSTOP) stops nothing else: watchdogs use the machine's clock and the end of the last
//! lease they were given. A process that an earlier worker process started is not a child of the
//! new one: its end is seen, its exit code is not.
//!
//! Every process is an entry in the [`ProcessLog`]. The command of a task defines what it does
//! ([`Behaviour`]); the rest is random, from one stream per machine.

mod executor;

pub use executor::SimExecutor;

use super::process_log::ProcessLog;
use super::volume_data::TaskVolumes;
use crate::cluster::Cluster;
use crate::env::task::spawn_on;
use crate::mounts::Mounts;
use crate::traffic::{Program, Programs};
use base::types::TaskId;
use madsim::runtime::NodeHandle;
use rand::RngExt;
use rt::{Clock, Instant};
use service::spec::RestartCondition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use worker::core::types::RunningAttempt;
use worker::files::secret_files::SecretFile;
use worker::task::types::{ProcessHandle, Signal};
use worker_protocol::assignment::Assignment;
use worker_protocol::report::Exit;
use workloads::behaviour::{Behaviour, End};
use workloads::ledger::{self, DONE, LEASE_ENDED, Launch, STOPPED, TaskProcess};
use workloads::salt::Salted;

/// Longest time until a watchdog has killed the processes tied to a worker.
const WATCHDOG_DELAY_MAX: Duration = Duration::from_millis(20);
/// Longest time in which a process stops after SIGTERM, unless its command says otherwise.
const STOP_MAX: Duration = Duration::from_millis(200);

/// Killed by SIGKILL.
const KILLED: Exit = Exit {
    code: None,
    signal: Some(9),
    oom: false,
    evicted: false,
};

#[derive(Clone)]
pub struct Machine(Arc<MachineState>);

struct MachineState {
    /// Name of the machine; also its worker's host.
    host: String,
    /// madsim node of its processes, which outlives the worker's process.
    madsim_node: Arc<NodeHandle>,
    process_log: ProcessLog,
    /// Only in runs with callers.
    programs: Option<Programs>,
    mounts: Mounts,
    table: Mutex<ProcessTable>,
}

struct ProcessTable {
    rng: Salted,
    /// Running processes, by number.
    processes: BTreeMap<u64, Process>,
    /// Exit statuses that the worker's current process has not collected yet.
    uncollected_exits: BTreeMap<u64, Exit>,
    /// The attempt and the end of each task's newest process, as its keeper has recorded them.
    recorded_exits: BTreeMap<TaskId, (u32, Exit)>,
    /// Jobs whose process has succeeded by itself. They must not run again.
    succeeded: BTreeSet<TaskId>,
    /// Tasks that have logs and other files outside of their volumes.
    with_data: BTreeSet<TaskId>,
    last_number: u64,
    /// Number of starts of the worker's process.
    worker_starts: u64,
    /// The executor fails until this time.
    fails_until: Duration,
    /// End of the lease of the worker's current process, on the clock as that process sees it.
    lease_until: Instant,
    /// Whether the next SIGTERM of the worker is part of a shutdown of the machine.
    is_shutting_down: bool,
}

struct Process {
    task: TaskId,
    attempt: u32,
    /// Behaviour, from the task's command.
    behaviour: Behaviour,
    started: Duration,
    /// The start of the worker's process that started it, as counted by
    /// [`ProcessTable::worker_starts`].
    worker_start: u64,
    /// Whether it ends with the worker.
    is_tied: bool,
    /// Whether only a failure can be a reason to start it again.
    is_job: bool,
    /// Its index in the process log.
    log_index: usize,
    volumes: TaskVolumes,
    /// Its exit status, once it has exited.
    ended: watch::Sender<Option<Exit>>,
}

impl Machine {
    /// A machine without processes. `rng` is its own stream of the seed.
    pub fn new(host: &str, home: Arc<NodeHandle>, cluster: &Cluster, rng: Salted) -> Self {
        Machine(Arc::new(MachineState {
            host: host.to_owned(),
            programs: Programs::of(cluster, host, &home),
            madsim_node: home,
            mounts: Mounts::default(),
            process_log: cluster.process_log.clone(),
            table: Mutex::new(ProcessTable {
                rng,
                processes: BTreeMap::new(),
                uncollected_exits: BTreeMap::new(),
                recorded_exits: BTreeMap::new(),
                succeeded: BTreeSet::new(),
                with_data: BTreeSet::new(),
                last_number: 0,
                worker_starts: 0,
                fails_until: Duration::ZERO,
                lease_until: Instant::default(),
                is_shutting_down: false,
            }),
        }))
    }

    fn table(&self) -> MutexGuard<'_, ProcessTable> {
        self.0
            .table
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// A worker's process starts: returns its executor. `clock` is the machine's clock as that
    /// process sees it.
    pub fn start_worker(&self, clock: Clock) -> SimExecutor {
        self.0.process_log.images.worker_started(&self.0.host);
        let mut table = self.table();
        table.worker_starts += 1;
        table.uncollected_exits.clear();
        for process in table.processes.values() {
            self.0.process_log.forget_checks(process.log_index);
        }
        table.is_shutting_down = false;
        table.lease_until = Instant::default();
        SimExecutor::new(self.clone(), table.worker_starts, clock)
    }

    /// Starts a watchdog of the worker's current process for a task's process.
    fn start_watchdog(&self, number: u64, lead: Duration, clock: Clock) {
        let machine = self.clone();
        drop(spawn_on(&self.0.madsim_node, async move {
            while let Some(until) = machine
                .lease_end(number)
                .map(|until| Instant(until.0.saturating_sub(lead)))
                .filter(|until| clock.now() < *until)
            {
                clock.sleep_until(until).await;
            }
            let reacts = machine.random_delay(WATCHDOG_DELAY_MAX);
            madsim::time::sleep(reacts).await;
            machine.end_process(number, KILLED, LEASE_ENDED);
        }));
    }

    /// End of the lease that the process `number` depends on, while it runs.
    fn lease_end(&self, number: u64) -> Option<Instant> {
        let table = self.table();
        let process = table.processes.get(&number)?;
        (process.worker_start == table.worker_starts).then_some(table.lease_until)
    }

    /// The worker's process has exited: watchdogs kill the processes tied to it.
    pub fn worker_ended(&self) {
        let tied: Vec<u64> = {
            let table = self.table();
            let tied = table
                .processes
                .iter()
                .filter(|(_, process)| process.is_tied);
            tied.map(|(number, _)| *number).collect()
        };
        for number in tied {
            let after = self.random_delay(WATCHDOG_DELAY_MAX);
            self.end_process_after(number, after, KILLED, "its worker has exited");
        }
    }

    pub(crate) fn mounts(&self) -> &Mounts {
        &self.0.mounts
    }

    pub(crate) fn node(&self) -> &NodeHandle {
        &self.0.madsim_node
    }

    /// Whether a process has this copy of a replicated volume.
    pub(crate) fn uses_mount(&self, dir: &str) -> bool {
        let table = self.table();
        let mut processes = table.processes.values();
        processes.any(|process| process.volumes.mounts.contains(dir))
    }

    /// A device has frozen or thawed its tasks.
    pub(crate) fn record_frozen_tasks(&self) {
        for process in self.table().processes.values() {
            let is_frozen = process.volumes.mounts.is_frozen();
            self.0.process_log.set_frozen(process.log_index, is_frozen);
        }
    }

    pub fn programs(&self) -> Option<&Programs> {
        self.0.programs.as_ref()
    }

    /// From now until its next start, the worker stops its tasks when it stops.
    pub fn begin_shutdown(&self) {
        self.table().is_shutting_down = true;
    }

    pub fn is_shutting_down(&self) -> bool {
        self.table().is_shutting_down
    }

    /// Kills the processes of a task.
    pub fn crash_task(&self, task: TaskId) {
        self.kill_task(task, "crashed");
    }

    /// The same because the device of one of its volumes has ended.
    pub(crate) fn fence_task(&self, task: TaskId) {
        self.0.process_log.volume_lost(task);
        self.kill_task(task, "its volume is gone");
    }

    fn kill_task(&self, task: TaskId, why: &str) {
        let mut numbers = Vec::new();
        for (number, process) in &self.table().processes {
            numbers.extend((process.task == task).then_some(*number));
        }
        for number in numbers {
            self.end_process(number, KILLED, why);
        }
    }

    /// The running processes.
    pub fn processes(&self) -> Vec<RunningAttempt> {
        let table = self.table();
        let found = table
            .processes
            .iter()
            .map(|(number, process)| RunningAttempt {
                task: process.task,
                attempt: process.attempt,
                handle: ProcessHandle(number.to_string()),
            });
        found.collect()
    }

    pub fn power_lost(&self) {
        if let Some(programs) = self.programs() {
            programs.power_lost();
        }
        let all: Vec<u64> = self.table().processes.keys().copied().collect();
        for number in all {
            self.end_process(number, Exit::UNKNOWN, "the machine lost power");
        }
        self.mounts().power_lost();
    }

    /// Makes the executor fail until `end`.
    pub fn fails_until(&self, end: Duration) {
        self.table().fails_until = end;
    }

    /// Tasks with a running process.
    pub fn tasks(&self) -> Vec<TaskId> {
        self.table()
            .processes
            .values()
            .map(|process| process.task)
            .collect()
    }

    pub fn tasks_with_data(&self) -> Vec<TaskId> {
        self.table().with_data.iter().copied().collect()
    }

    /// A random part of `longest`.
    fn random_delay(&self, longest: Duration) -> Duration {
        let longest_us = u64::try_from(longest.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(self.table().rng.random_range(0..=longest_us))
    }

    /// True with probability `chance`; draws nothing if it is zero.
    fn random_bool(&self, chance: f64) -> bool {
        chance > 0.0 && self.table().rng.random_bool(chance)
    }

    /// Ends a process after a delay, whatever happens to the worker meanwhile.
    fn end_process_after(&self, number: u64, after: Duration, exit: Exit, why: &'static str) {
        let machine = self.clone();
        drop(spawn_on(&self.0.madsim_node, async move {
            madsim::time::sleep(after).await;
            if exit != KILLED {
                machine.prepare_exit(number, why == STOPPED).await;
            }
            machine.end_process(number, exit, why);
        }));
    }

    /// A frozen process cannot exit by itself. A graceful stop writes a last record.
    async fn prepare_exit(&self, number: u64, is_graceful: bool) {
        let volumes = || Some(self.table().processes.get(&number)?.volumes.clone());
        if let Some(volumes) = volumes() {
            volumes.mounts.thawed().await;
        }
        if let Some(volumes) = volumes().filter(|_| is_graceful) {
            volumes.store(bytes::Bytes::new()).await;
        }
    }

    /// Ends a process, unless it has ended already.
    fn end_process(&self, number: u64, exit: Exit, why: &str) {
        let mut table = self.table();
        let Some(process) = table.processes.remove(&number) else {
            return;
        };
        if process.worker_start == table.worker_starts || !process.is_tied {
            table.uncollected_exits.insert(number, exit);
        }
        if !process.is_tied && exit != Exit::UNKNOWN {
            table
                .recorded_exits
                .insert(process.task, (process.attempt, exit));
            if why == DONE && process.is_job && !table.is_shutting_down {
                table.succeeded.insert(process.task);
            }
        }
        drop(table);
        self.0.process_log.process_ended(process.log_index, why);
        process.ended.send_replace(Some(exit));
    }

    /// Starts a process.
    fn start_process(
        &self,
        assignment: &Assignment,
        attempt: u32,
        behaviour: Behaviour,
        parent: u64,
        volumes: TaskVolumes,
        secrets: &[SecretFile],
    ) -> ProcessHandle {
        let secrets = secrets.iter().map(|file| {
            let value = String::from_utf8_lossy(&file.value).into_owned();
            (file.target.clone(), (file.version, value))
        });
        let mut launch = Launch::new(Arc::clone(&assignment.spec), secrets.collect());
        launch.worker_start = parent;
        let (spec, from) = (
            &assignment.spec,
            madsim::time::TimeHandle::current().elapsed(),
        );
        let alone = spec.volumes.iter().filter(|mount| !mount.shared);
        let run = TaskProcess {
            host: self.0.host.clone(),
            task: assignment.task,
            attempt,
            service: spec.name.clone(),
            slot: assignment.slot,
            version: assignment.version,
            volumes: alone.map(|mount| mount.volume.clone()).collect(),
            needs_lease: spec.lease,
            short_lease: spec.failover.lease_ms.map(Duration::from_millis),
            ports: spec.host_ports(),
            reserved: spec.resources.reservations,
            started: from,
            // Its port opens only then, whether or not a health check looks.
            ready_after: if spec.health.is_some() || self.programs().is_some() {
                behaviour.healthy_from
            } else {
                Duration::ZERO
            },
            stop_requested: None,
            declared_dead: None,
            frozen_since: volumes.mounts.is_frozen().then_some(from),
            ended: None,
            reason: String::new(),
        };
        let place = self.0.process_log.process_started(run, launch);
        if self.table().succeeded.contains(&assignment.task) {
            self.0.process_log.fail(format!(
                "job_runs_twice: task {} of {} has succeeded, and is started again",
                assignment.task, spec.name
            ));
        }
        let end = behaviour.end;
        let process = Process {
            task: assignment.task,
            attempt,
            behaviour,
            started: from,
            worker_start: parent,
            is_tied: spec.lease,
            is_job: spec.restart.condition != RestartCondition::Always && spec.health.is_none(),
            log_index: place,
            volumes,
            ended: watch::Sender::new(None),
        };
        if let Some(programs) = self.programs() {
            let mut ended = process.ended.subscribe();
            let ended = async move { ended.changed().await.unwrap_or(()) };
            let program = Program {
                process: place,
                started: from,
                assignment: assignment.clone(),
                attempt,
                behaviour: process.behaviour.clone(),
                volumes: process.volumes.clone(),
            };
            programs.serve(program, ended);
        }
        let number = {
            let mut table = self.table();
            table.with_data.insert(assignment.task);
            table.last_number += 1;
            let number = table.last_number;
            table.processes.insert(number, process);
            number
        };
        if let Some((after, end)) = end {
            let (exit, why) = exit_of(end);
            self.end_process_after(number, after, exit, why);
        }
        ProcessHandle(number.to_string())
    }

    /// Sends a signal to a process.
    fn signal(&self, number: u64, signal: Signal) {
        let signalled = {
            let table = self.table();
            table
                .processes
                .get(&number)
                .map(|process| (process.log_index, process.behaviour.clone()))
        };
        let Some((place, behaviour)) = signalled else {
            return;
        };
        let name = match signal {
            Signal::Kill => "SIGKILL",
            Signal::Term => "SIGTERM",
            Signal::Stop(signal) => signal.name(),
        };
        self.0
            .process_log
            .stop_requested(place, name, self.is_shutting_down());
        match signal {
            Signal::Kill => {
                self.end_process_after(number, Duration::from_micros(500), KILLED, ledger::KILLED)
            }
            Signal::Term | Signal::Stop(_) if behaviour.ignores_term => {}
            Signal::Term | Signal::Stop(_) => {
                let after = behaviour
                    .stop
                    .unwrap_or_else(|| self.random_delay(STOP_MAX));
                let exit = Exit {
                    code: Some(0),
                    ..Exit::UNKNOWN
                };
                self.end_process_after(number, after, exit, STOPPED);
            }
        }
    }

    /// Whether the executor fails now.
    fn is_failing(&self) -> bool {
        madsim::time::TimeHandle::current().elapsed() < self.table().fails_until
    }

    /// Running processes of an attempt.
    fn processes_of(
        &self,
        task: TaskId,
        attempt: u32,
    ) -> Vec<(u64, watch::Receiver<Option<Exit>>)> {
        let table = self.table();
        let all = table.processes.iter();
        let mine = all.filter(|(_, process)| process.task == task && process.attempt == attempt);
        mine.map(|(number, process)| (*number, process.ended.subscribe()))
            .collect()
    }
}

/// The exit status of an end, and its reason.
fn exit_of(end: End) -> (Exit, &'static str) {
    match end {
        End::Done => (
            Exit {
                code: Some(0),
                ..Exit::UNKNOWN
            },
            DONE,
        ),
        End::Crash => (
            Exit {
                code: Some(1),
                ..Exit::UNKNOWN
            },
            "crashed",
        ),
        End::Oom => (
            Exit {
                oom: true,
                ..KILLED
            },
            "out of memory",
        ),
    }
}
