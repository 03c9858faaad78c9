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

use super::freeze::Freeze;
use super::process_log::ProcessLog;
use super::state_file;
use super::volume_data::Location;
use crate::cluster::Cluster;
use crate::traffic::{Program, Programs, networks};
use base::types::TaskId;
use madsim::runtime::NodeHandle;
use rand::Rng;
use rt::net::BoxFuture;
use rt::processes::{Freezing, Frozen};
use rt::{Clock, Instant};
use service::spec::RestartCondition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use worker::core::types::RunningAttempt;
use worker::executor::Executor;
use worker::files::secret_files::SecretFile;
use worker::task::types::{ExecutorError, ProcessHandle, Signal};
use worker_protocol::assignment::Assignment;
use worker_protocol::report::Exit;
use workloads::behaviour::{Behaviour, End};
use workloads::ledger::{self, DONE, LEASE_ENDED, Launch, STOPPED, TaskProcess};
use workloads::salt::Salted;

/// Longest time until a watchdog has killed the processes tied to a worker.
const WATCHDOG_DELAY_MAX: Duration = Duration::from_millis(20);
/// Longest time in which a process stops after SIGTERM, unless its command says otherwise.
const STOP_MAX: Duration = Duration::from_millis(200);
/// Longest time to fetch, to start or to check, unless the task's command says otherwise.
const STEP_DELAY_MAX: Duration = Duration::from_millis(30);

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
    volumes: Vec<Location>,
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
        self.0.process_log.images.set_running(&self.0.host, true);
        let mut table = self.table();
        table.worker_starts += 1;
        table.uncollected_exits.clear();
        for process in table.processes.values() {
            self.0.process_log.forget_checks(process.log_index);
        }
        table.is_shutting_down = false;
        table.lease_until = Instant::default();
        SimExecutor {
            machine: self.clone(),
            worker_start: table.worker_starts,
            clock,
            networking: networks::networking(),
        }
    }

    /// Starts a watchdog of the worker's current process for a task's process.
    fn start_watchdog(&self, number: u64, clock: Clock) {
        let machine = self.clone();
        drop(self.0.madsim_node.spawn(async move {
            while let Some(until) = machine
                .lease_end(number)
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
        self.0.process_log.images.set_running(&self.0.host, false);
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
        let mut numbers = Vec::new();
        for (number, process) in &self.table().processes {
            numbers.extend((process.task == task).then_some(*number));
        }
        for number in numbers {
            self.end_process(number, KILLED, "crashed");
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
        self.0.process_log.images.set_running(&self.0.host, false);
        if let Some(programs) = self.programs() {
            programs.power_lost();
        }
        let all: Vec<u64> = self.table().processes.keys().copied().collect();
        for number in all {
            self.end_process(number, Exit::UNKNOWN, "the machine lost power");
        }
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
        drop(self.0.madsim_node.spawn(async move {
            madsim::time::sleep(after).await;
            machine.end_process(number, exit, why);
        }));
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
        if why == STOPPED {
            self.0
                .process_log
                .volumes
                .write(&process.volumes, bytes::Bytes::new());
        }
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
        volumes: Vec<Location>,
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
                data: self.0.process_log.volumes.clone(),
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

/// The executor of one process of a worker.
#[derive(Clone)]
pub struct SimExecutor {
    machine: Machine,
    /// Which start of the worker.
    worker_start: u64,
    /// The machine's clock as that process sees it.
    clock: Clock,
    networking: worker::network::Networking,
}

impl SimExecutor {
    /// Takes the given time, or a random one.
    async fn pause(&self, duration: Option<Duration>) {
        let span = duration.unwrap_or_else(|| self.machine.random_delay(STEP_DELAY_MAX));
        madsim::time::sleep(span).await;
    }

    /// The behaviour of a task; an error if it can never run here.
    fn behaviour(&self, assignment: &Assignment) -> Result<Behaviour, ExecutorError> {
        let never = |message| ExecutorError {
            is_permanent: true,
            message,
        };
        let behaviour = Behaviour::parse(&assignment.spec.command).map_err(never)?;
        if behaviour.is_refused_on(&self.machine.0.host) {
            Err(never("program not found".to_owned()))
        } else {
            Ok(behaviour)
        }
    }
}

/// A temporary error.
fn temporary_error(message: &str) -> ExecutorError {
    ExecutorError {
        is_permanent: false,
        message: message.to_owned(),
    }
}

impl Executor for SimExecutor {
    fn networking(&self) -> worker::network::Networking {
        self.networking.clone()
    }

    fn prepare(
        &self,
        assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let this = self.clone();
        Box::pin(async move {
            let behaviour = this.behaviour(&assignment)?;
            if let Some(image) = assignment.spec.image.clone() {
                this.pull(image, None).await?;
            }
            this.pause(behaviour.prepare).await;
            if this.machine.is_failing() || this.machine.random_bool(behaviour.prepare_fails) {
                return Err(temporary_error("cannot fetch the task's files now"));
            }
            Ok(())
        })
    }

    fn start(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        secrets: Vec<SecretFile>,
    ) -> BoxFuture<'static, Result<ProcessHandle, ExecutorError>> {
        let this = self.clone();
        Box::pin(async move {
            let behaviour = this.behaviour(&assignment)?;
            this.pause(behaviour.start).await;
            if this.machine.is_failing() || this.machine.random_bool(behaviour.start_fails) {
                return Err(temporary_error("cannot start a process now"));
            }
            let is_tied = assignment.spec.lease;
            if is_tied && this.machine.table().lease_until <= this.clock.now() {
                return Err(temporary_error("the worker's lease has ended"));
            }
            let machine = &this.machine.0;
            if let Err(failure) = state_file::check_start(&machine.host, assignment.task, attempt) {
                machine.process_log.fail(failure);
            }
            let volumes = machine.process_log.volumes.open(&machine.host, &assignment);
            let volumes = volumes.map_err(|error| temporary_error(&error))?;
            machine
                .process_log
                .secrets
                .check_task(&machine.host, &assignment, &secrets);
            let handle = this.machine.start_process(
                &assignment,
                attempt,
                behaviour,
                this.worker_start,
                volumes,
                &secrets,
            );
            if let (true, Ok(number)) = (is_tied, handle.0.parse()) {
                this.machine.start_watchdog(number, this.clock.clone());
            }
            // The process runs before the worker knows it: a worker that dies in between leaves it
            // behind.
            this.pause(None).await;
            Ok(handle)
        })
    }

    fn pull(
        &self,
        image: String,
        _: Option<(String, secrets::Plaintext)>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let machine = Arc::clone(&self.machine.0);
        Box::pin(async move { machine.process_log.images.pull(&machine.host, image).await })
    }

    fn retain_images(&self, images: Vec<worker::image_cache::ImageUse>) {
        let machine = &self.machine.0;
        machine.process_log.images.retain(&machine.host, &images);
    }

    fn lease(&self, until: Instant) {
        let mut table = self.machine.table();
        if table.worker_starts == self.worker_start {
            table.lease_until = until;
        }
    }

    fn wait(&self, _: TaskId, _: u32, handle: ProcessHandle) -> BoxFuture<'static, Exit> {
        let this = self.clone();
        Box::pin(async move {
            let number = handle.0.parse().unwrap_or(0);
            let found = {
                let mut table = this.machine.table();
                if let Some(exit) = table.uncollected_exits.remove(&number) {
                    return exit;
                }
                let process = table.processes.get(&number);
                process.map(|process| {
                    (
                        process.worker_start == this.worker_start || !process.is_tied,
                        process.ended.subscribe(),
                    )
                })
            };
            let Some((is_known, mut ended)) = found else {
                return Exit::UNKNOWN;
            };
            let exit = match ended.wait_for(Option::is_some).await {
                Ok(exit) => exit.unwrap_or(Exit::UNKNOWN),
                Err(_) => Exit::UNKNOWN,
            };
            this.machine.table().uncollected_exits.remove(&number);
            if is_known { exit } else { Exit::UNKNOWN }
        })
    }

    fn recorded_exit(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, Option<Exit>> {
        let recorded = self.machine.table().recorded_exits.get(&task).copied();
        let exit = recorded
            .filter(|(of, _)| *of == attempt)
            .map(|(_, exit)| exit);
        Box::pin(async move { exit })
    }

    fn signal(&self, handle: &ProcessHandle, signal: Signal) {
        if let Ok(number) = handle.0.parse() {
            self.machine.signal(number, signal);
        }
    }

    fn check(&self, assignment: Arc<Assignment>, attempt: u32) -> worker::executor::CheckFuture {
        let this = self.clone();
        Box::pin(async move {
            this.pause(None).await;
            let now = madsim::time::TimeHandle::current().elapsed();
            let found = this
                .machine
                .table()
                .processes
                .values()
                .find(|process| process.task == assignment.task && process.attempt == attempt)
                .map(|process| {
                    (
                        process.log_index,
                        process.started,
                        process.behaviour.clone(),
                    )
                });
            let is_healthy = found.is_some_and(|(place, started, behaviour)| {
                let is_healthy = behaviour.is_healthy(now.saturating_sub(started))
                    && !this.machine.random_bool(behaviour.flaky);
                let log = &this.machine.0.process_log;
                log.check_health(place, is_healthy, behaviour.has_hiccups)
            });
            is_healthy.then_some(()).ok_or_else(String::new)
        })
    }

    fn list_running(&self) -> BoxFuture<'static, Result<Vec<RunningAttempt>, String>> {
        let this = self.clone();
        Box::pin(async move {
            this.pause(None).await;
            if this.machine.is_failing() {
                return Err("cannot list processes now".to_owned());
            }
            Ok(this.machine.processes())
        })
    }

    fn end_orphan(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            for (number, mut ended) in this.machine.processes_of(task, attempt) {
                this.machine.signal(number, Signal::Kill);
                // A closed channel means that the process has ended, too.
                drop(ended.wait_for(Option::is_some).await);
            }
        })
    }

    fn freeze(&self, _: &[TaskId], limit: Duration) -> Freezing {
        let freeze: Box<dyn Frozen> =
            Box::new(Freeze(self.clock.clone(), self.clock.now().plus(limit)));
        Box::pin(async { Ok(freeze) })
    }

    fn tasks_with_data(&self) -> BoxFuture<'static, Vec<TaskId>> {
        Box::pin(std::future::ready(self.machine.tasks_with_data()))
    }

    fn remove_data(&self, task: TaskId) -> BoxFuture<'static, ()> {
        if self.machine.tasks().contains(&task) {
            self.machine
                .0
                .process_log
                .fail(format!("removed_while_running: the files of task {task}"));
        }
        self.machine.table().with_data.remove(&task);
        Box::pin(async {})
    }

    fn tidy(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}
