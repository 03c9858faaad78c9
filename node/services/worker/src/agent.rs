//! The worker's main loop: steps the core, carries out its effects, and feeds the results back.
//!
//! ```text
//!   managers -- events --+                       +--> executor (one async task per request)
//!   executor -- results -+--> Worker::step --> effects --> outbox (sent by `manager_client`)
//!   disk     -- saved ---+                       +--> disk (one write at a time)
//!   clock    -- ticks ---+
//! ```
//!
//! Order of effects (see [`super`]): signals are sent immediately. Effects behind a `Persist` wait
//! until a save that began after that `Persist` is durable. One save runs at a time and contains
//! everything that happened before it began, so changes that wait together share a write. A failed
//! save is retried after a pause. Meanwhile the worker takes inputs, and watches and signals
//! running tasks, but starts none. See [`unsaved`] for what it tells managers then.
//!
//! Heartbeats and health checks never wait, even behind a `Persist`. Neither leaves anything behind
//! that a crash could contradict, and a worker with a full disk must not look dead while it keeps
//! its tasks running. A registration does wait, because it contains report numbers, and a number
//! must not stand for two different reports.

mod unsaved;

use crate::core::Worker;
use crate::core::types::{Effect, Input, RunningAttempt, Shutdown};
use crate::disk::{self, Disk};
use crate::executor::Executor;
use crate::http_server::status::{ConnectionStatus, Status, TaskStatus};
use crate::manager_client::ManagerEvent;
use crate::manager_client::outbox::Outbox;
use crate::mounts::{Changes, Mounts};
use crate::process::temporary_error;
use crate::snapshot::gate::Gate;
use crate::task::types as task_types;
use crate::task::types::{NO_LEASE_NEEDED, millis};
use crate::traffic::Local;
use crate::traffic::ports::TaskPorts;
use crate::traffic::proxy_handle::ProxyHandle;
use base::types::TaskId;
use futures::future::OptionFuture;
use rt::clock::{Deadline, Sleep};
use rt::net::BoxFuture;
use rt::{Clock, Instant, TaskGroup};
use secrets::KeyPair;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use worker_protocol::assignment::Assignment;

/// Inputs that are processed before the next save begins: changes that wait together share a write.
const TURN_LEN_MAX: usize = 256;
/// Minimum pause before time alone steps the core again.
const TICK_MIN: Duration = Duration::from_millis(1);

/// The worker's own time, which continues from the value on disk.
#[derive(Clone)]
pub(crate) struct WorkerTime {
    clock: Clock,
    /// When this process started, on the clock.
    since: Instant,
    /// The worker's own time at that moment, milliseconds.
    from_ms: u64,
}

impl WorkerTime {
    fn new(clock: &Clock, from_ms: u64) -> Self {
        WorkerTime {
            clock: clock.clone(),
            since: clock.now(),
            from_ms,
        }
    }

    /// Current time, milliseconds.
    fn now_ms(&self) -> u64 {
        let passed = self.clock.now().since(self.since);
        self.from_ms.saturating_add(millis(passed))
    }

    /// Converts the worker's time to the clock. A time before the start of this process becomes
    /// that start.
    fn at(&self, at_ms: u64) -> Instant {
        self.since
            .plus(Duration::from_millis(at_ms.saturating_sub(self.from_ms)))
    }

    /// Sleeps until `at_ms`, but at least for the minimum pause.
    fn sleep_until(&self, at_ms: u64) -> Sleep {
        let soonest = self.clock.now().plus(TICK_MIN);
        self.clock.sleep_until(self.at(at_ms).max(soonest))
    }
}

/// A request to the loop.
pub(crate) enum Request {
    Status(oneshot::Sender<Status>),
    /// See [`Input::Handover`].
    Handover,
    /// Stop the tasks that cannot run without the worker. The answer is the number of tasks that
    /// have not ended, and how long the last of them may still take.
    Shutdown(Shutdown, oneshot::Sender<(usize, Duration)>),
}

/// Input queues of the loop.
pub(crate) struct Inputs {
    /// Results of the executor.
    pub(crate) results: mpsc::Receiver<Input>,
    /// Events of the manager client.
    pub(crate) events: mpsc::Receiver<ManagerEvent>,
    /// Requests to the loop.
    pub(crate) requests: mpsc::Receiver<Request>,
    pub(crate) mounts: Changes,
}

/// What the loop works with.
pub(crate) struct Context {
    pub(crate) clock: Clock,
    /// Runs the executor's futures.
    pub(crate) tasks: TaskGroup,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) gate: Gate,
    pub(crate) mounts: Mounts,
    pub(crate) disk: Disk,
    /// Messages for managers.
    pub(crate) outbox: Arc<Outbox>,
    /// Receives the results of the executor.
    pub(crate) results: mpsc::Sender<Input>,
    /// Decrypts the secrets.
    pub(crate) pair: Arc<KeyPair>,
    /// Chooses the ports of tasks.
    pub(crate) ports: TaskPorts,
    /// The healthy tasks behind published ports.
    pub(crate) serving: watch::Sender<Local>,
    pub(crate) proxy: Arc<dyn ProxyHandle>,
    /// Cancelled when the worker must stop.
    pub(crate) stop: CancellationToken,
    /// For log messages.
    pub(crate) name: String,
    /// Pause before a failed operation is retried.
    pub(crate) retry: Duration,
}

/// A running save.
struct Saving {
    /// The newest `Persist` that it covers.
    number: u64,
    /// Number of the newest report that it contains.
    report: u64,
    /// Completes when the save is durable or has failed.
    done: BoxFuture<'static, Result<(), disk::Error>>,
}

/// State of the loop.
struct Agent {
    worker: Worker,
    time: WorkerTime,
    context: Context,
    /// Effects that wait, with the number of the `Persist` that they need.
    held: VecDeque<(u64, Effect)>,
    /// Number of the newest `Persist`.
    wanted: u64,
    /// Number of the newest `Persist` that is durable.
    durable: u64,
    /// Number of the newest report that is durable.
    durable_report: u64,
    /// Number of the newest report that was sent although it is not durable.
    unsaved_report: u64,
    saving: Option<Saving>,
    /// When a failed save is retried.
    retry: Deadline,
    /// Why the last save failed; unset if it succeeded.
    unsaved: Option<String>,
    /// Why the core rejected a registration; reset at the next successful registration.
    rejected: Option<String>,
    /// State of the connection to managers.
    connection: ConnectionStatus,
    /// Orphans that are being killed.
    orphans: BTreeSet<(TaskId, u32)>,
    /// The end of the lease that was last given to the watchdogs, milliseconds.
    watchdog_deadline_ms: u64,
    /// Whether the shutdown stops all tasks; none before it begins.
    stops_all_tasks: Option<bool>,
}

/// What wakes the loop.
enum Event {
    /// The worker must stop.
    Stop,
    /// A save has completed.
    Saved(Result<(), disk::Error>),
    /// A timer has expired, or a failed save is due for a retry.
    Tick,
    Mounts,
    Result(Input),
    Manager(ManagerEvent),
    Request(Request),
}

/// Runs a worker until it is stopped: lists the running processes, restores the core, then loops.
pub(crate) async fn run(
    saved: crate::core::types::PersistentState,
    timing: task_types::Timing,
    around: Context,
    mut inputs: Inputs,
) {
    let Some(found) = list_running(&around, &mut inputs).await else {
        return; // Stopped before the loop began.
    };
    // Read before any task starts: everything on disk now is from earlier runs.
    let kept = around.executor.tasks_with_data().await;
    let mut exits = BTreeMap::new();
    for (task, attempt) in saved.live_attempts() {
        let exit = around.executor.recorded_exit(task, attempt).await;
        exits.extend(exit.map(|exit| (task, exit)));
    }
    let durable_report = saved.reports.newest();
    let (worker, effects) = Worker::resume(saved, found.clone(), &exits, timing);
    around.ports.resume(&worker).await;
    let mut shell = Agent {
        time: WorkerTime::new(&around.clock, worker.time_ms()),
        retry: Deadline::new(&around.clock),
        worker,
        context: around,
        held: VecDeque::new(),
        wanted: 0,
        durable: 0,
        durable_report,
        unsaved_report: 0,
        saving: None,
        unsaved: None,
        rejected: None,
        connection: ConnectionStatus::default(),
        orphans: BTreeSet::new(),
        watchdog_deadline_ms: 0,
        stops_all_tasks: None,
    };
    shell.remove_stale_data(kept, &found);
    shell.context.mounts.set_tasks(shell.worker.tasks());
    shell.context.mounts.adopt();
    shell.watch(found);
    shell.handle_effects(effects);
    shell.run_loop(&mut inputs).await;
    shell.save_final_state().await;
}

/// Lists the running processes, with retries. Nothing may be started before this succeeds. `None`
/// if the worker must stop.
async fn list_running(around: &Context, inputs: &mut Inputs) -> Option<Vec<RunningAttempt>> {
    let mut found = pin!(retry_list_running(around));
    loop {
        tokio::select! {
            biased; // A stop comes first; requests come last, because they are only dropped.
            () = around.stop.cancelled() => return None,
            found = &mut found => return Some(found),
            // The caller learns that there is no status yet.
            Some(request) = inputs.requests.recv() => drop(request),
        }
    }
}

/// Lists the running processes, and retries until the executor can answer.
async fn retry_list_running(around: &Context) -> Vec<RunningAttempt> {
    loop {
        match around.executor.list_running().await {
            Ok(found) => return found,
            Err(error) => tracing::error!(
                worker = around.name,
                error,
                "cannot list running tasks: no task is started"
            ),
        }
        around.clock.sleep(around.retry).await;
    }
}

impl Agent {
    async fn run_loop(&mut self, inputs: &mut Inputs) {
        loop {
            self.begin_save();
            match self.next(inputs).await {
                Event::Stop => return,
                Event::Saved(result) => {
                    if !self.saved(result) {
                        return;
                    }
                }
                Event::Tick => self.step(Input::Tick),
                Event::Mounts => self.follow_mounts(),
                Event::Result(input) => self.result(input),
                Event::Manager(manager_event) => self.on_manager_event(manager_event),
                Event::Request(request) => self.handle_request(request),
            }
            // Inputs that are already queued go into the same save.
            for _ in 0..TURN_LEN_MAX {
                let Ok(input) = inputs.results.try_recv() else {
                    break;
                };
                self.result(input);
            }
        }
    }

    /// Waits for the next event.
    async fn next(&mut self, inputs: &mut Inputs) -> Event {
        let wake = self
            .worker
            .wake_ms()
            .map(|at_ms| self.time.sleep_until(at_ms));
        let saving = self.saving.as_mut().map(|saving| &mut saving.done);
        tokio::select! {
            // Stop first; then saves, which hold effects back, and timers, on which leases depend;
            // then inputs.
            biased;
            () = self.context.stop.cancelled() => Event::Stop,
            Some(result) = OptionFuture::from(saving) => Event::Saved(result),
            Some(()) = OptionFuture::from(wake) => Event::Tick,
            () = self.retry.passed() => Event::Tick,
            Some(()) = inputs.mounts.next() => Event::Mounts,
            Some(input) = inputs.results.recv() => Event::Result(input),
            Some(manager_event) = inputs.events.recv() => Event::Manager(manager_event),
            Some(request) = inputs.requests.recv() => Event::Request(request),
        }
    }

    fn step(&mut self, input: Input) {
        // First, because a lost mount explains an exit, and forbids a start.
        self.follow_mounts();
        let effects = self.worker.step(input, self.time.now_ms());
        self.handle_effects(effects);
    }

    fn follow_mounts(&mut self) {
        for (id, state) in self.context.mounts.states() {
            if self
                .worker
                .task(id)
                .is_some_and(|task| task.volumes != state)
            {
                let input = Input::Task(id, task_types::Input::Volumes(state));
                let effects = self.worker.step(input, self.time.now_ms());
                self.handle_effects(effects);
            }
        }
    }

    fn result(&mut self, input: Input) {
        if let Input::OrphanEnded { task, attempt } = &input {
            self.orphans.remove(&(*task, *attempt));
        }
        self.step(input);
    }

    fn on_manager_event(&mut self, manager_event: ManagerEvent) {
        match manager_event {
            ManagerEvent::Connected { manager } => {
                self.connection.manager = Some(manager);
                self.step(Input::Connected);
            }
            ManagerEvent::Disconnected { reason } => {
                self.connection.on_disconnected(reason);
                self.step(Input::Disconnected);
            }
            ManagerEvent::Input(input) => {
                if matches!(input, Input::Removed { .. }) {
                    self.connection.removed = true;
                }
                if matches!(input, Input::Registered { .. }) {
                    tracing::info!(
                        worker = self.context.name,
                        manager = self.connection.manager,
                        "registered"
                    );
                    self.rejected = None;
                    self.connection.on_registered();
                }
                self.step(input);
            }
        }
    }

    /// Carries out the effects that wait for nothing, and holds back the others.
    fn handle_effects(&mut self, effects: Vec<Effect>) {
        self.update_watchdogs();
        self.update_proxy();
        self.context.mounts.set_tasks(self.worker.tasks());
        self.wanted += u64::from(effects.contains(&Effect::Persist));
        for effect in effects {
            let at_once = self.durable == self.wanted || never_waits(&effect);
            match effect {
                Effect::Persist => {}
                effect if at_once => self.carry_out(effect),
                effect => self.hold(effect),
            }
        }
        self.continue_without_disk();
    }

    /// Sends a changed end of the lease to the watchdogs, before any task starts that needs the
    /// lease.
    fn update_watchdogs(&mut self) {
        let until_ms = self.worker.watchdog_deadline_ms();
        if until_ms != self.watchdog_deadline_ms {
            self.watchdog_deadline_ms = until_ms;
            self.context.executor.lease(self.time.at(until_ms));
        }
    }

    /// Tells the proxy which tasks serve, before any of them gets a signal.
    fn update_proxy(&self) {
        let serving = Local::of(self.worker.tasks(), self.connection.removed);
        self.context.serving.send_if_modified(|known| {
            let has_changed = *known != serving;
            *known = serving;
            has_changed
        });
    }

    /// Begins a save if there are unsaved changes, no save is running, and no retry is pending.
    fn begin_save(&mut self) {
        if self.saving.is_none() && self.durable < self.wanted && !self.retry.is_set() {
            self.saving = Some(Saving {
                number: self.wanted,
                report: self.worker.saved().reports.newest(),
                done: self
                    .context
                    .disk
                    .save_or_free_space(self.worker.saved(), self.context.executor.free_space()),
            });
        }
    }

    /// Handles the end of a save. Returns false if the I/O thread has closed: the worker cannot
    /// continue.
    fn saved(&mut self, result: Result<(), disk::Error>) -> bool {
        let Some(Saving { number, report, .. }) = self.saving.take() else {
            return true;
        };
        self.context.outbox.set_cannot_save(result.is_err());
        match result {
            Ok(()) => {
                if self.unsaved.take().is_some() {
                    tracing::info!(
                        worker = self.context.name,
                        "the worker's state can be written again"
                    );
                }
                self.durable = number;
                self.durable_report = report;
                while let Some((_, effect)) = self.held.pop_front_if(|(needs, _)| *needs <= number)
                {
                    self.carry_out(effect);
                }
            }
            Err(disk::Error::Closed(closed)) => {
                tracing::error!(worker = self.context.name, %closed, "the worker is stopping");
                return false;
            }
            Err(error) => {
                let error = error.to_string();
                if self.unsaved.as_ref() != Some(&error) {
                    tracing::error!(
                        worker = self.context.name,
                        error,
                        "cannot write the worker's state: it starts no task until this succeeds"
                    );
                }
                self.unsaved = Some(error);
                self.retry.set_once(self.context.retry);
                self.continue_without_disk();
            }
        }
        true
    }

    /// Carries out one effect.
    fn carry_out(&mut self, effect: Effect) {
        let around = &self.context;
        match effect {
            Effect::Persist => {}
            Effect::Task(id, effect) => self.task(id, effect),
            Effect::EndOrphan { task, attempt } => {
                if self.orphans.insert((task, attempt)) {
                    let ended = around.executor.end_orphan(task, attempt);
                    around.spawn_input(async move {
                        ended.await;
                        Input::OrphanEnded { task, attempt }
                    });
                }
            }
            Effect::Register(registration) => around.outbox.register(registration),
            Effect::Report(report) => around.outbox.report(report),
            Effect::Heartbeat(heartbeat) => around.outbox.heartbeat(heartbeat),
            Effect::Remove(task) => {
                around.ports.release(task);
                around.tasks.spawn(around.executor.remove_data(task));
            }
            Effect::RegistrationRejected(why) => {
                tracing::error!(worker = around.name, why, "registration rejected");
                around.outbox.reject_registration(why.clone());
                self.rejected = Some(why);
            }
        }
    }

    /// Carries out one effect of a task.
    fn task(&self, id: TaskId, effect: task_types::Effect) {
        let around = &self.context;
        if let task_types::Effect::Signal { handle, signal, .. } = &effect {
            if let Some(task) = self.worker.task(id).filter(|task| task.is_losing_lease()) {
                tracing::warn!(
                    worker = around.name,
                    service = task.assignment().spec.name,
                    task = %id,
                    ?signal,
                    "stopping a task: it needs a lease, and no manager has renewed it"
                );
            }
            return around.executor.signal(handle, *signal);
        }
        let Some(task) = self.worker.task(id) else {
            return; // The task ended and was removed while this effect was held back.
        };
        let assignment = Arc::new(task.assignment().clone());
        match effect {
            task_types::Effect::Prepare => {
                let worker = self.worker.saved().identity.worker;
                let prepared = crate::files::secret_files::prepare(
                    &*around.executor,
                    &around.pair,
                    worker,
                    &assignment,
                );
                around.ports.release_ended(&self.worker);
                let ports = around.ports.clone();
                let executor = Arc::clone(&around.executor);
                let preparing = async move {
                    prepared.await?;
                    let image_health = executor.image_health(Arc::clone(&assignment)).await?;
                    let listening = ports.choose(&assignment).await?;
                    Ok(task_types::Prepared {
                        listening,
                        image_health,
                    })
                };
                around.spawn_input(async move {
                    Input::Task(id, task_types::Input::Prepared(preparing.await))
                });
            }
            task_types::Effect::Start { attempt, until_ms } => {
                let may_start = if task.must_stop() || task.has_lost_mount() {
                    Err("it was stopped before it could start")
                } else {
                    Ok(until_ms)
                };
                self.start(assignment, attempt, may_start);
            }
            task_types::Effect::Check { attempt, number } => {
                let entering = around.gate.enter(&assignment);
                let checked = around.executor.check(assignment, attempt);
                around.spawn_input(async move {
                    let _pass = entering.await;
                    let result = checked.await;
                    let checked = task_types::Input::Checked {
                        attempt,
                        number,
                        result,
                    };
                    Input::Task(id, checked)
                });
            }
            // `Signal` was handled above; the core never passes on the others.
            task_types::Effect::Signal { .. }
            | task_types::Effect::Persist
            | task_types::Effect::Report(_)
            | task_types::Effect::Remove => {}
        }
    }

    /// Starts an attempt and waits for its end. Fails without a start if the task must stop or the
    /// lease has ended.
    fn start(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        may_start: Result<u64, &'static str>,
    ) {
        let (executor, results) = (self.context.executor.clone(), self.context.results.clone());
        let (time, id) = (self.time.clone(), assignment.task);
        let worker = self.worker.saved().identity.worker;
        let secrets = crate::files::secret_files::open(&self.context.pair, worker, &assignment);
        let entering = self.context.gate.enter(&assignment);
        let mounts = self.context.mounts.clone();
        self.context.tasks.spawn(async move {
            let pass = entering.await;
            let may_start = may_start.and_then(|until_ms| {
                let in_time = until_ms == NO_LEASE_NEEDED || time.now_ms() < until_ms;
                in_time
                    .then_some(())
                    .ok_or("its lease expired before it could start")
            });
            let result = match may_start {
                Ok(()) => match secrets {
                    Ok(secrets) => executor.start(assignment, attempt, secrets).await,
                    Err(refusal) => Err(refusal),
                },
                Err(why) => Err(temporary_error(why)),
            };
            let handle = result.as_ref().ok().cloned();
            let started = task_types::Input::Started { attempt, result };
            if results.send(Input::Task(id, started)).await.is_err() {
                return; // The loop has ended: the next run of the worker finds the process.
            }
            drop(pass);
            let Some(handle) = handle else { return };
            let exit = executor.wait(id, attempt, handle).await;
            mounts.after_exit(id).await;
            let exited = Input::Task(id, task_types::Input::Exited { attempt, exit });
            results.send(exited).await.ok(); // As above.
        });
    }

    /// Removes the data of tasks that no longer exist: an earlier run may have ended before it
    /// removed them.
    fn remove_stale_data(&self, kept: Vec<TaskId>, found: &[RunningAttempt]) {
        let runs = |task: TaskId| found.iter().any(|attempt| attempt.task == task);
        let is_gone = |task: &TaskId| self.worker.task(*task).is_none() && !runs(*task);
        let gone: Vec<TaskId> = kept.into_iter().filter(is_gone).collect();
        let executor = Arc::clone(&self.context.executor);
        self.context.tasks.spawn(async move {
            for task in gone {
                executor.remove_data(task).await;
            }
        });
    }

    /// Waits for the end of the adopted processes.
    fn watch(&self, found: Vec<RunningAttempt>) {
        for RunningAttempt {
            task,
            attempt,
            handle,
        } in found
        {
            let known = self.worker.task(task);
            if known.is_some_and(|known| known.owns(attempt, &handle)) {
                let ended = self.context.executor.wait(task, attempt, handle);
                let mounts = self.context.mounts.clone();
                self.context.spawn_input(async move {
                    let exit = ended.await;
                    mounts.after_exit(task).await;
                    Input::Task(task, task_types::Input::Exited { attempt, exit })
                });
            }
        }
    }

    /// Begins a shutdown, once. Returns the number of tasks that have not ended, and how long the
    /// last of them may still take.
    fn shut_down(&mut self, shutdown: Shutdown) -> (usize, Duration) {
        // A stop of all tasks may follow one of those with a lease.
        let is_wider = |was_all: bool| shutdown.all_tasks && !was_all;
        if self.stops_all_tasks.is_none_or(is_wider) {
            self.stops_all_tasks = Some(shutdown.all_tasks);
            self.step(Input::Shutdown(shutdown));
        }
        let (left, last_ms) = self.worker.shutdown_progress();
        let span_ms = last_ms.saturating_sub(self.time.now_ms());
        (left, Duration::from_millis(span_ms))
    }

    /// Saves the final state.
    async fn save_final_state(&mut self) {
        if let Some(Saving { done, .. }) = self.saving.take() {
            done.await.ok(); // The next save contains everything that this one does.
        }
        self.worker.step(Input::Tick, self.time.now_ms());
        if let Err(error) = self.context.disk.save(self.worker.saved()).await {
            tracing::warn!(worker = self.context.name, %error, "cannot write the worker's final state");
        }
    }

    /// Answers a request.
    fn handle_request(&mut self, request: Request) {
        let reply = match request {
            Request::Status(reply) => reply,
            Request::Handover => return self.step(Input::Handover),
            Request::Shutdown(shutdown, reply) => {
                // The caller may have stopped waiting.
                reply.send(self.shut_down(shutdown)).ok();
                return;
            }
        };
        let now_ms = self.time.now_ms();
        let status = Status {
            name: self.context.name.clone(),
            identity: self.worker.saved().identity,
            epoch: self.worker.saved().epoch,
            assignments_version: self.worker.saved().assignments_version,
            connection: self.connection.clone(),
            lease_left_ms: self.worker.lease_until_ms().saturating_sub(now_ms),
            reports_waiting: self.worker.reports().count(),
            effects_held: self.held.len(),
            has_orphans: !self.orphans.is_empty(),
            has_unsaved_end: self.has_unsaved_end(),
            unsaved: self.unsaved.clone(),
            refused: self.rejected.clone(),
            unpublished: [self.context.proxy.problems(), self.context.ports.problems()].concat(),
            network: self.context.ports.network_problem(),
            tasks: self.worker.tasks().map(TaskStatus::of).collect(),
        };
        // The caller may have stopped waiting.
        drop(reply.send(status));
    }
}

impl Context {
    /// Runs `work` in the background; its output becomes an input of the loop.
    fn spawn_input(&self, work: impl Future<Output = Input> + Send + 'static) {
        let results = self.results.clone();
        self.tasks.spawn(async move {
            // If the loop has ended, the result is not needed.
            results.send(work.await).await.ok();
        });
    }
}

/// Whether an effect does not wait for a save (see the module documentation).
fn never_waits(effect: &Effect) -> bool {
    match effect {
        Effect::Task(_, task_types::Effect::Signal { .. } | task_types::Effect::Check { .. }) => {
            true
        }
        Effect::EndOrphan { .. } | Effect::Heartbeat(_) | Effect::RegistrationRejected(_) => true,
        Effect::Task(..)
        | Effect::Persist
        | Effect::Register(_)
        | Effect::Report(_)
        | Effect::Remove(_) => false,
    }
}
