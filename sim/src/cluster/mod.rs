//! The simulated cluster: one host with a disk per node, on which the production node starts, dies
//! and starts again.
//!
//! Order when a node dies: its connections fall silent or are reset, its disk stops, the executor
//! drops its tasks. 1 ms later, when the tasks are dropped, the disk is available again and the
//! node may restart. In between, the dead process can reach neither network nor disk.

pub mod configs;
pub mod groups;
pub mod join;
pub mod levels;
pub mod operator;

use crate::access::Access;
use crate::cluster::configs::{config, founder, founder_names};
use crate::cluster::groups::GroupOwner;
use crate::cluster::join::JoinedManagers;
use crate::cluster::levels::Levels;
use crate::env::io_thread::SimIoThreads;
use crate::env::world::SimWorld;
use crate::keys::key_history::KeyHistory;
use crate::oracle::fleet::FleetObserver;
use crate::oracle::frames;
use crate::oracle::polls::PollCounter;
use crate::planted::{BugInjector, SharedExecutor};
use crate::run::plan::Plan;
use crate::trace::timeline::State;
use crate::trace::{Level, Recorder};
use crate::workers::alert::AlertHistory;
use crate::workers::machine::Machine;
use crate::workers::process_log::ProcessLog;
use crate::workers::service_client::CallLog;
use crate::workers::worker::WorkerProcess;
use base::config::{Config, TokenText};
use base::types::Role;
use handle::{Condition, Status};
use madsim::runtime::{Handle, NodeHandle};
use rt::Env;
use scenarios::Crash;
use simdisk::CrashMode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use worker::WorkerConfig;

/// State of a node's process, as the simulator controls it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunState {
    /// Running, or just exited by itself.
    On,
    /// Stopped on purpose, until it is started again.
    Off,
    /// Stopped by SIGSTOP.
    Paused,
}

/// A manager or a worker.
struct NodeProcess {
    /// madsim's id for its tasks.
    task_node: madsim::task::NodeId,
    run_state: RunState,
    /// Handle of the running node.
    handle: Arc<Mutex<Option<handle::Handle>>>,
    /// Set when the process has exited by itself.
    exited: Arc<Mutex<Option<host::Ended>>>,
    /// The supervisor does not restart it before this time.
    restart_at: Duration,
    /// When each of its processes was started.
    starts: Vec<Duration>,
    /// The machine under a worker.
    machine: Option<Machine>,
    /// SIGTERM for a worker.
    sigterm: Arc<Notify>,
    /// Token for a worker's next start, if not its first.
    next_token: Arc<Mutex<Option<String>>>,
    /// Configuration for a manager's next start.
    next_config: Arc<Mutex<Option<Config>>>,
}

/// The cluster. A clone is the same cluster.
#[derive(Clone)]
pub struct Cluster {
    pub world: SimWorld,
    pub recorder: Recorder,
    nodes: Arc<Mutex<BTreeMap<String, NodeProcess>>>,
    executor: Handle,
    /// A bug planted in the nodes.
    injector: Option<BugInjector>,
    /// Follows the fleet state that managers publish; only with workers.
    pub observer: Option<FleetObserver>,
    /// Groups besides the control group; only in a share of all runs.
    pub groups: Option<GroupOwner>,
    /// Processes of tasks.
    pub process_log: ProcessLog,
    /// Outcomes of calls to services.
    pub calls: CallLog,
    pub traffic: crate::traffic::Traffic,
    /// History of the alert on waiting tasks.
    pub alerts: AlertHistory,
    /// madsim node of the tasks' processes; only with workers.
    tasks_node: Option<Arc<NodeHandle>>,
    pub plan: Arc<Plan>,
    /// Managers that joined later.
    pub joined: JoinedManagers,
    /// All key changes so far.
    pub key_history: KeyHistory,
    /// Faulty machines, and until when.
    faulty: Arc<Mutex<BTreeMap<String, Duration>>>,
    /// Machines whose disk lied about a sync.
    lying_disks: Arc<Mutex<BTreeSet<String>>>,
    /// The versions of the managers.
    pub levels: Levels,
    pub access: Access,
}

/// Longest clean shutdown; then the process is killed.
const GRACEFUL_STOP_MAX: Duration = Duration::from_secs(8);

impl Cluster {
    pub fn start(plan: &Plan, prefix: &str, world: SimWorld, recorder: Recorder) -> Self {
        let injector = plan.planted_bug.map(|planted| {
            let rng = world.stream("planted");
            BugInjector::new(planted, &plan.knobs, &recorder, rng)
        });
        let executor = Handle::current();
        let home =
            (plan.workers > 0).then(|| Arc::new(executor.create_node().name("tasks").build()));
        let cluster = Cluster {
            world,
            nodes: Arc::default(),
            executor,
            injector,
            observer: (plan.workers > 0).then(|| FleetObserver::new(recorder.clone())),
            groups: plan.groups.then(|| GroupOwner::new(recorder.clone())),
            process_log: ProcessLog::new(recorder.clone(), plan.knobs.worker_lease),
            calls: CallLog::default(),
            traffic: crate::traffic::Traffic::default(),
            alerts: AlertHistory::default(),
            tasks_node: home,
            recorder,
            plan: Arc::new(plan.clone()),
            joined: JoinedManagers::default(),
            key_history: KeyHistory::default(),
            faulty: Arc::default(),
            lying_disks: Arc::default(),
            levels: Levels::new(plan),
            access: Access::default(),
        };
        cluster.recorder.follow_services(&cluster);
        let names = founder_names(plan, prefix);
        for name in &names {
            cluster.create_machine(name);
            cluster.start_manager(name, config(plan, name, &names), plan.knobs.clone());
        }
        cluster
    }

    /// Creates host and disk of a manager.
    fn create_machine(&self, name: &str) {
        self.world.network.add_host(name);
        let disk = simdisk::disk(name);
        disk.set_capacity(1 << 30);
        if self.plan.strict_names {
            disk.set_name_mode(simdisk::NameMode::Strict);
        }
        if self.plan.storage_threads {
            crate::env::io_thread::slow_down_some_syncs(name);
        }
    }

    /// Starts a new manager on a new machine; it joins with `token` through the existing managers.
    pub fn add_manager(&self, name: &str, token: String) {
        self.create_machine(name);
        let mut config = config(&self.plan, name, &self.manager_names());
        config.cluster.join = true;
        config.cluster.token = Some(TokenText(token));
        self.recorder
            .log(name, Level::Story, "starts on a new machine");
        self.start_manager(name, config, self.plan.knobs.clone());
    }

    /// Removes a manager's machine permanently.
    pub async fn remove_machine(&self, name: &str) {
        self.end_process(name, Crash::Kill, CrashMode::KeepAll)
            .await;
        self.lock().remove(name);
        self.recorder
            .log(name, Level::Story, "is removed with its machine");
    }

    /// Creates the madsim node of `name` and starts the manager on it.
    fn start_manager(&self, name: &str, config: Config, knobs: base::knobs::Knobs) {
        let handle: Arc<Mutex<Option<handle::Handle>>> = Arc::default();
        let exited: Arc<Mutex<Option<host::Ended>>> = Arc::default();
        let (world, recorder, place) = (self.world.clone(), self.recorder.clone(), name.to_owned());
        let (injector, observer) = (self.injector.clone(), self.observer.clone());
        let (groups, levels) = (self.groups.clone(), self.levels.clone());
        let (plan, threads) = (Arc::clone(&self.plan), self.plan.storage_threads);
        let (to_handle, to_exited) = (Arc::clone(&handle), Arc::clone(&exited));
        let newest = Arc::new(Mutex::new(Some(config.clone())));
        let (to_config, acme) = (Arc::clone(&newest), crate::traffic::authority::of(self));
        let init = move || {
            let (world, recorder, place) = (world.clone(), recorder.clone(), place.clone());
            let (injector, observer) = (injector.clone(), observer.clone());
            let (groups, acme) = (groups.clone(), acme.clone());
            let (config, mut knobs, plan) = (
                get_shared(&to_config).unwrap_or_else(|| config.clone()),
                knobs.clone(),
                Arc::clone(&plan),
            );
            knobs.feature_level_max = levels.at_start(&place);
            let (handle, exited) = (Arc::clone(&to_handle), Arc::clone(&to_exited));
            async move {
                let mut env = world.env(&place, recorder.journal(&place));
                let host = place.clone();
                let io_threads = SimIoThreads::new(env.rngs.clone(), simdisk::take_debt);
                let io_threads = io_threads.with_threads(threads);
                let io_threads =
                    io_threads.with_power_check(move || !simdisk::disk(&host).is_down());
                env.io_threads = rt::IoThreads::new(io_threads);
                env.net = frames::with_frame_reader(env.net, &place, &recorder);
                env.processes = world.hooks.processes(&env, &plan);
                env.spawner = rt::tasks::Spawner::new(PollCounter::new(&place, &recorder));
                let env = match injector {
                    Some(injector) => injector.manager_env(&place, env),
                    None => env,
                };
                let tell = |running: &server::Running| {
                    acme.inspect(|acme| running.order_certificates(Arc::clone(acme)));
                    if let Some(observer) = observer {
                        let states = running.handle.subscribe_cluster();
                        drop(madsim::task::spawn(observer.follow(place.clone(), states)));
                    }
                    if let Some(groups) = groups {
                        let (handle, on_node) = (running.handle.clone(), running.groups.clone());
                        let owner = groups.run_on_node(place.clone(), handle, on_node);
                        drop(madsim::task::spawn(owner));
                    }
                };
                let objects = world.objects.open(&recorder);
                let starting = server::start_with_remote(env, config, knobs, |_| Ok(objects));
                run_manager(starting, recorder, place.clone(), handle, exited, tell).await;
                // madsim ends a node when its `init` returns; here the supervisor decides that.
                std::future::pending::<()>().await;
            }
        };
        let made = self.executor.create_node().name(name).init(init).build();
        let slot = NodeProcess {
            task_node: made.id(),
            run_state: RunState::On,
            handle,
            exited,
            restart_at: Duration::ZERO,
            starts: vec![self.recorder.now()],
            machine: None,
            sigterm: Arc::default(),
            next_token: Arc::default(),
            next_config: newest,
        };
        self.lock().insert(name.to_owned(), slot);
    }

    /// Creates the machine of a worker and starts the worker on it. Its host must exist.
    pub fn add_worker(&self, name: &str, config: WorkerConfig, mut knobs: base::knobs::Knobs) {
        knobs.feature_level_max = self.levels.of_workers();
        let Some(home) = self.tasks_node.clone() else {
            return; // A plan without workers starts none.
        };
        let rng = self.world.stream(&format!("tasks.{name}"));
        self.process_log.add_machine(name, config.machine.capacity);
        let machine = Machine::new(name, home, self, rng);
        let boot = WorkerProcess {
            cluster: self.clone(),
            name: name.to_owned(),
            config,
            knobs,
            machine: machine.clone(),
            exited: Arc::default(),
            sigterm: Arc::default(),
            next_token: Arc::default(),
        };
        let (exited, term) = (Arc::clone(&boot.exited), Arc::clone(&boot.sigterm));
        let token = Arc::clone(&boot.next_token);
        let init = move || {
            let running = boot.clone().run();
            async move {
                running.await;
                // As for managers: the supervisor decides when the node has ended.
                std::future::pending::<()>().await;
            }
        };
        let made = self.executor.create_node().name(name).init(init).build();
        let slot = NodeProcess {
            task_node: made.id(),
            run_state: RunState::On,
            handle: Arc::default(),
            exited,
            restart_at: Duration::ZERO,
            starts: vec![self.recorder.now()],
            machine: Some(machine),
            sigterm: term,
            next_token: token,
            next_config: Arc::default(),
        };
        self.lock().insert(name.to_owned(), slot);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, NodeProcess>> {
        locked(&self.nodes)
    }

    /// Writes all members into the configuration of `name` if it lists only one, as an operator
    /// would: a node that loses its data must know its peers.
    pub(crate) fn write_member_list(&self, name: &str) {
        let members = self.member_names();
        let place = self
            .lock()
            .get(name)
            .map(|slot| Arc::clone(&slot.next_config));
        let known = place.as_ref().and_then(|place| get_shared(place));
        if let (Some(place), Some(mut config)) = (place, known)
            && config.cluster.members.len() == 1
        {
            config.cluster.members = members.iter().map(founder).collect();
            set_shared(&place, Some(config));
        }
    }

    /// Sets the token for the next starts of `name`.
    pub(crate) fn set_next_token(&self, name: &str, token: String) {
        if let Some(slot) = self.lock().get(name) {
            if let Some(config) = &mut *locked(&slot.next_config) {
                config.cluster.join = true;
                config.cluster.token = Some(TokenText(token.clone()));
            }
            set_shared(&slot.next_token, Some(token));
        }
    }

    /// Runs `tend` if a bug is planted.
    pub fn with_injector(&self, tend: impl FnOnce(&BugInjector)) {
        if let Some(injector) = &self.injector {
            tend(injector);
        }
    }

    /// The process of a worker has ended: kills the tasks that are tied to it, unless the planted
    /// bug prevents that.
    pub fn end_tied_tasks(&self, machine: &Machine) {
        if self
            .injector
            .as_ref()
            .is_none_or(BugInjector::has_watchdogs)
        {
            machine.worker_ended();
        }
    }

    /// Environment and executor of a worker that starts, as changed by a planted bug, if any.
    pub fn worker_env(
        &self,
        name: &str,
        env: Env,
        executor: SharedExecutor,
    ) -> (Env, SharedExecutor) {
        match &self.injector {
            Some(injector) => injector.worker_env(name, env, executor),
            None => (env, executor),
        }
    }

    /// Whether this run is about a planted bug, with or without it. Some bugs are fault rules of a
    /// disk, which no other fault may clear then.
    pub fn has_injector(&self) -> bool {
        self.injector.is_some()
    }

    /// Names of all managers.
    pub fn manager_names(&self) -> Vec<String> {
        let slots = self.lock();
        let managers = slots.iter().filter(|(_, slot)| slot.machine.is_none());
        managers.map(|(name, _)| name.clone()).collect()
    }

    /// Names of the managers that are members, or are about to be.
    pub fn member_names(&self) -> Vec<String> {
        let mut names = self.manager_names();
        names.retain(|name| !self.joined.was_removed(name));
        names
    }

    /// Marks the machine of `name` as faulty until `until`: checks expect nothing of its node.
    pub fn mark_faulty(&self, name: &str, until: Duration) {
        let mut broken = locked(&self.faulty);
        let known = broken.entry(name.to_owned()).or_default();
        *known = until.max(*known);
    }

    /// Whether the machine of `name` is faulty.
    pub fn is_faulty(&self, name: &str, now: Duration) -> bool {
        locked(&self.faulty)
            .get(name)
            .is_some_and(|until| now <= *until)
    }

    /// Records that the disk of `name` lied about a sync.
    pub fn mark_lying_disk(&self, name: &str) {
        locked(&self.lying_disks).insert(name.to_owned());
    }

    /// Whether the disk of `name` ever lied about a sync.
    pub fn has_lying_disk(&self, name: &str) -> bool {
        locked(&self.lying_disks).contains(name)
    }

    /// Names of all workers.
    pub fn worker_names(&self) -> Vec<String> {
        let slots = self.lock();
        let workers = slots.iter().filter(|(_, slot)| slot.machine.is_some());
        workers.map(|(name, _)| name.clone()).collect()
    }

    /// Names of all managers and workers.
    pub fn all_names(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// The machine under a worker.
    pub fn machine(&self, name: &str) -> Option<Machine> {
        self.lock().get(name)?.machine.clone()
    }

    /// Names of the managers whose process runs.
    pub fn running_managers(&self) -> Vec<String> {
        let slots = self.lock();
        let up = slots.iter().filter(|(_, slot)| {
            slot.machine.is_none()
                && slot.run_state == RunState::On
                && get_shared(&slot.exited).is_none()
        });
        up.map(|(name, _)| name.clone()).collect()
    }

    /// The handle of `name`, while it runs.
    pub fn handle(&self, name: &str) -> Option<handle::Handle> {
        let slots = self.lock();
        let slot = slots.get(name)?;
        let up = slot.run_state == RunState::On && get_shared(&slot.exited).is_none();
        up.then(|| get_shared(&slot.handle)).flatten()
    }

    /// The status of each running manager.
    pub fn statuses(&self) -> Vec<(String, Status)> {
        let names = self.running_managers();
        names
            .into_iter()
            .filter_map(|name| self.handle(&name).map(|handle| (name, handle.status())))
            .collect()
    }

    /// The leader of the highest term, if any running node leads.
    pub fn leader(&self) -> Option<String> {
        let leading = self.statuses().into_iter().filter(|(_, status)| {
            status.role == Role::Leader && status.condition == Condition::Running
        });
        leading
            .max_by_key(|(_, status)| status.term)
            .map(|(name, _)| name)
    }

    /// Whether the leader has admitted a manager by its token that is not a member yet.
    pub fn is_manager_joining(&self) -> bool {
        let handle = self.leader().and_then(|name| self.handle(&name));
        handle.is_some_and(|handle| {
            let (state, status) = (handle.cluster(), handle.status());
            let is_in = |name: &String| {
                status
                    .members
                    .iter()
                    .any(|member| member.member.name == *name)
            };
            let mut admitted = state
                .access
                .tokens
                .values()
                .flat_map(|token| &token.admitted);
            admitted.any(|admitted| !is_in(&admitted.name))
        })
    }

    /// Stops the process of `name`.
    pub async fn end_process(&self, name: &str, how: Crash, mode: CrashMode) {
        self.recorder.log(
            name,
            Level::Story,
            match how {
                Crash::PowerLoss => "LOSES POWER".to_owned(),
                Crash::Kill => "is KILLED (kill -9)".to_owned(),
                Crash::Stop => "receives SIGTERM".to_owned(),
            },
        );
        if how == Crash::Stop {
            self.stop_gracefully(name).await;
        }
        let Some(task_node) = self.set_run_state(name, RunState::Off) else {
            return;
        };
        self.with_injector(|injector| injector.on_process_ended(name, how));
        let mode = self
            .injector
            .as_ref()
            .and_then(BugInjector::crash_mode)
            .unwrap_or(mode);
        let disk = simdisk::disk(name);
        if how == Crash::PowerLoss {
            self.world.network.host_power_loss(name);
            disk.power_loss(mode);
        } else {
            self.world.network.host_killed(name);
            disk.kill();
        }
        self.executor.kill(task_node);
        if let Some(machine) = self.machine(name) {
            match how {
                Crash::PowerLoss => machine.power_lost(),
                Crash::Kill | Crash::Stop => self.end_tied_tasks(&machine),
            }
        }
        madsim::time::sleep(Duration::from_millis(1)).await;
        if how != Crash::PowerLoss {
            disk.power_on();
        }
    }

    /// Stops a node cleanly; waits for [`GRACEFUL_STOP_MAX`] at most.
    async fn stop_gracefully(&self, name: &str) {
        let signalled = self.start_count(name);
        let (handle, is_worker) = (self.handle(name), self.machine(name).is_some());
        if handle.is_none() && !is_worker {
            return;
        }
        // After a stop on purpose the supervisor must not restart the node.
        self.delay_restart(name, Duration::MAX);
        if let Some(handle) = handle {
            handle.stop("SIGTERM").await;
        }
        if let Some(slot) = self.lock().get(name).filter(|_| is_worker) {
            slot.sigterm.notify_one();
        }
        let end = self.recorder.now() + GRACEFUL_STOP_MAX;
        while self.recorder.now() < end {
            let (gone, off) = self.lock().get(name).map_or((true, true), |slot| {
                (
                    get_shared(&slot.exited).is_some(),
                    slot.run_state == RunState::Off,
                )
            });
            if gone {
                self.recorder.sometimes("a clean shutdown completed");
            }
            // Another fault may have stopped it meanwhile, and started the next process.
            if gone || off || self.start_count(name) != signalled {
                return;
            }
            madsim::time::sleep(Duration::from_millis(20)).await;
        }
        if !self.is_faulty(name, self.recorder.now()) {
            self.recorder
                .fail(format!("{name} did not stop within {GRACEFUL_STOP_MAX:?}"));
        }
    }

    pub fn start_process(&self, name: &str) {
        let Some(task_node) = self.set_run_state(name, RunState::On) else {
            return;
        };
        let disk = simdisk::disk(name);
        if disk.is_down() {
            disk.power_on();
        }
        self.with_injector(|injector| injector.before_start(name));
        self.world.network.host_up(name);
        self.recorder.log(name, Level::Story, "is started");
        self.executor.restart(task_node);
    }

    /// Pauses the process of `name` (SIGSTOP), if there is one, until [`Cluster::resume`].
    pub fn pause(&self, name: &str) {
        let ended = |slot: &NodeProcess| get_shared(&slot.exited).is_some();
        if self.is_stopped(name) || self.lock().get(name).is_some_and(ended) {
            return;
        }
        if let Some(task_node) = self.set_run_state(name, RunState::Paused) {
            self.recorder
                .log(name, Level::Story, "is STOPPED (SIGSTOP)");
            self.executor.pause(task_node);
        }
    }

    /// Resumes a paused process.
    pub fn resume(&self, name: &str) {
        let paused = self
            .lock()
            .get(name)
            .is_some_and(|slot| slot.run_state == RunState::Paused);
        if !paused {
            return;
        }
        if let Some(task_node) = self.set_run_state(name, RunState::On) {
            self.recorder
                .log(name, Level::Story, "is resumed (SIGCONT)");
            self.executor.resume(task_node);
        }
    }

    /// Why the process of `name` has exited by itself, if it has.
    pub fn exit_reason(&self, name: &str) -> Option<String> {
        get_shared(&self.lock().get(name)?.exited).map(|ended| ended.reason)
    }

    /// Number of starts of `name`.
    pub fn start_count(&self, name: &str) -> u64 {
        self.lock().get(name).map_or(0, |slot| slot.starts.len()) as u64
    }

    /// When the process was started that `name` had at the time `at`.
    pub fn start_before(&self, name: &str, at: Duration) -> Option<Duration> {
        let starts = self.lock().get(name)?.starts.clone();
        starts.into_iter().rfind(|start| *start <= at)
    }

    /// Whether `name` was stopped or paused on purpose.
    pub fn is_stopped(&self, name: &str) -> bool {
        self.lock()
            .get(name)
            .is_none_or(|slot| slot.run_state != RunState::On)
    }

    /// Keeps the supervisor from restarting `name` before `until`.
    pub fn delay_restart(&self, name: &str, until: Duration) {
        if let Some(slot) = self.lock().get_mut(name) {
            slot.restart_at = until;
        }
    }

    /// Restarts processes that exited by themselves, as a machine's supervisor does.
    pub async fn supervise(&self) {
        let now = self.recorder.now();
        let ended: Vec<String> = {
            let mut slots = self.lock();
            let gone = slots.iter_mut().filter(|(_, slot)| {
                slot.run_state == RunState::On
                    && slot.restart_at <= now
                    && get_shared(&slot.exited).is_some()
            });
            gone.map(|(name, _)| name.clone()).collect()
        };
        for name in ended {
            self.end_process(&name, Crash::Kill, CrashMode::KeepAll)
                .await;
            self.start_process(&name);
        }
    }

    /// Stops everything, so that nothing outlives the run.
    pub async fn stop_all(&self) {
        let all: Vec<madsim::task::NodeId> =
            self.lock().values().map(|slot| slot.task_node).collect();
        for name in self.all_names() {
            simdisk::disk(&name).freeze();
        }
        for task_node in all {
            self.executor.kill(task_node);
        }
        if let Some(home) = &self.tasks_node {
            self.executor.kill(home.id());
        }
        self.world.network.shutdown();
        madsim::time::sleep(Duration::from_millis(2)).await;
    }

    /// Sets the power state of `name`; none if it is unchanged.
    fn set_run_state(&self, name: &str, power: RunState) -> Option<madsim::task::NodeId> {
        let mut slots = self.lock();
        let slot = slots.get_mut(name)?;
        if slot.run_state == power {
            return None;
        }
        let state = match (slot.run_state, power) {
            (_, RunState::Off) => State::Down,
            (_, RunState::Paused) => State::Paused,
            (RunState::Paused, RunState::On) => State::Resumed,
            (_, RunState::On) => State::Starting,
        };
        slot.run_state = power;
        self.recorder.state_changed(name, state);
        if power == RunState::Off {
            set_shared(&slot.handle, None);
        }
        if power == RunState::On {
            set_shared(&slot.exited, None);
            slot.restart_at = Duration::ZERO;
            slot.starts.push(self.recorder.now());
        }
        Some(slot.task_node)
    }
}

/// Locks shared state.
fn locked<T>(place: &Mutex<T>) -> MutexGuard<'_, T> {
    place
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// A copy of a shared value.
pub(crate) fn get_shared<T: Clone>(place: &Mutex<Option<T>>) -> Option<T> {
    locked(place).clone()
}

pub(crate) fn set_shared<T>(place: &Mutex<Option<T>>, value: Option<T>) {
    *locked(place) = value;
}

/// Runs a manager's process once, started as the program starts it.
async fn run_manager(
    starting: impl Future<Output = Result<server::Running, server::StartError>>,
    recorder: Recorder,
    name: String,
    handle: Arc<Mutex<Option<handle::Handle>>>,
    exited: Arc<Mutex<Option<host::Ended>>>,
    tell: impl FnOnce(&server::Running),
) {
    match starting.await {
        Ok(running) => {
            tell(&running);
            set_shared(&handle, Some(running.handle.clone()));
            let ended = running.ended().await;
            let code = u8::from(ended.poisoned);
            let story = format!("exited (exit code {code}): {}", ended.reason);
            recorder.log(&name, Level::Story, story);
            set_shared(&handle, None);
            recorder.state_changed(&name, State::Down);
            set_shared(&exited, Some(ended));
        }
        Err(error) => {
            recorder.log(&name, Level::Story, format!("cannot start: {error}"));
            recorder.state_changed(&name, State::Down);
            let reason = error.to_string();
            let poisoned = true;
            set_shared(&exited, Some(host::Ended { reason, poisoned }));
        }
    }
}
