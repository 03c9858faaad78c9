//! The processes of a live run: `seaworthy server` and `seaworthy worker start` on loopback, each
//! with its own directory.
//!
//! Nodes are managers (n1, n2, ...) and workers (w1, w2, ...).
//!
//! A node is on, off or paused. If the process of a node that is on ends by itself, the run fails,
//! because no step of a live run is a reason for that. The supervisor restarts it anyway, like a
//! production supervisor.

use crate::clock::RunClock;
use crate::journal;
use crate::plan::Plan;
use crate::report::RunLog;
use anyhow::{Context, Result};
use api_types::cluster::ClusterAnswer;
use base::types::Role;
use client::{Client, Options, Retry};
use futures::future::join_all;
use rt::{Env, TaskGroup};
use rustix::process::{Pid, Signal, kill_process};
use scenarios::Crash;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use workloads::measure::JournalEvent;

/// Longest graceful stop: the node's own limit and some reserve.
const STOP_MAX: Duration = Duration::from_secs(12);
/// Polling interval while a process stops.
const STOP_POLL: Duration = Duration::from_millis(20);
/// Delay before the supervisor restarts a process that ended by itself.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// Timeout of a status request to a node.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of all other requests to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Capacity of each worker, the same as in simulation.
const CAPACITY: [&str; 4] = ["--cpu", "4", "--memory", "8GiB"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunState {
    /// The process runs, or has ended by itself.
    On,
    /// Stopped on purpose.
    Off,
    /// The process is paused by a signal and will continue.
    Paused,
}

/// One node, manager or worker.
struct NodeProcess {
    /// Address of the HTTP API.
    http: String,
    /// Address of the proxy that is advertised instead, if there is one.
    proxy: Option<String>,
    is_worker: bool,
    /// Arguments of the program.
    args: Vec<OsString>,
    /// Directory with configuration, log and data.
    dir: PathBuf,
    process: Option<Process>,
    run_state: RunState,
    /// Number of starts.
    start_count: u64,
    /// When the supervisor restarts the process, after it has ended by itself.
    restart_at: Option<Duration>,
}

impl NodeProcess {
    /// A manager that is off.
    fn new(http: String, gate: Option<String>, home: PathBuf, argv: Vec<OsString>) -> Self {
        NodeProcess {
            http,
            proxy: gate,
            is_worker: false,
            args: argv,
            dir: home,
            process: None,
            run_state: RunState::Off,
            start_count: 0,
            restart_at: None,
        }
    }
}

/// Shell wrapper that starts a node. It becomes the node's program and leaves a watchdog process
/// that reads from a pipe of the test program. When the test program ends, even by `kill -9`, the
/// pipe closes and the watchdog kills the node. It never kills a process that is no longer its
/// parent.
const WATCHDOG_SCRIPT: &str = r#"exec 3<&0 </dev/null
( trap '' HUP INT TERM; exec >/dev/null 2>&1
read -r _ <&3; read -r _ _ _ parent _ </proc/self/stat
[ "$parent" != $$ ] || kill -KILL $$ ) &
exec 3<&-; exec "$@""#;

/// A process that is killed when this value is dropped. Its standard input is the pipe of its
/// watchdog.
struct Process(Child);

impl Drop for Process {
    /// Sends SIGKILL and reaps the process.
    fn drop(&mut self) {
        // The process may have ended already. Then `wait` only reaps it.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

impl Process {
    /// Returns the exit status if the process has ended.
    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }

    fn send_signal(&self, signal: Signal) {
        let pid = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // The process may have ended already. The supervisor detects that.
            kill_process(pid, signal).ok();
        }
    }
}

/// All processes of a run. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) clock: RunClock,
    /// Log of events of the run.
    pub(crate) run_log: RunLog,
    /// The `seaworthy` program, for nodes and for operators' commands.
    pub(crate) program: PathBuf,
    /// For requests to single nodes, without retries.
    pub(crate) client: Client,
    /// For status requests.
    status_client: Client,
    /// Nodes by name.
    nodes: Arc<Mutex<BTreeMap<String, NodeProcess>>>,
}

impl Cluster {
    /// Creates directories and configurations for all nodes of `plan` under `dir`. Starts no
    /// process.
    pub(crate) fn create(
        plan: &Plan,
        dir: &Path,
        program: PathBuf,
        (env, tasks): (&Env, &TaskGroup),
        (clock, run_log): (RunClock, RunLog),
    ) -> Result<Self> {
        let names: Vec<String> = (1..=plan.nodes)
            .map(|number| format!("n{number}"))
            .collect();
        let workers: Vec<String> = (1..=plan.workers)
            .map(|number| format!("w{number}"))
            .collect();
        let mut addresses = std::iter::repeat_with(|| test_ports::address().to_string());
        let mut of_each = || -> Vec<String> { addresses.by_ref().take(names.len()).collect() };
        let (http, peer, mut advertised) = (of_each(), of_each(), of_each());
        let is_gated = plan.needs_proxies();
        if !is_gated {
            advertised.clone_from(&http);
        }
        let mut members = String::new();
        for ((name, http), peer) in names.iter().zip(&advertised).zip(&peer) {
            write!(
                members,
                "[[cluster.members]]\nname = \"{name}\"\nhttp = \"{http}\"\npeer = \"{peer}\"\n"
            )?;
        }
        let mut slots = BTreeMap::new();
        for (((name, http), peer), advertised) in
            names.iter().zip(&http).zip(&peer).zip(&advertised)
        {
            let home = new_home(dir, name)?;
            let text = format!(
                "name = \"{name}\"\ndata_dir = {:?}\nprofile = \"{}\"\n[listen]\nhttp = \"{http}\"\npeer = \"{peer}\"\n\
                 advertise_http = \"{advertised}\"\n[log]\nformat = \"json\"\nfilter = \"info\"\n{members}",
                home.join("data"),
                plan.profile_name()
            );
            let bound = plan.scenario.cluster.down_after_ms;
            let workers = bound.map(|ms| format!("[workers]\ndown_after_ms = {ms}\n"));
            let config = home.join("node.toml");
            fs::write(&config, text + &workers.unwrap_or_default())?;
            let argv = ["server".into(), "--config".into(), config.into()];
            let gate = is_gated.then(|| advertised.clone());
            let slot = NodeProcess::new(http.clone(), gate, home, argv.to_vec());
            slots.insert(name.clone(), slot);
        }
        for (name, address) in workers.iter().zip(addresses) {
            let home = new_home(dir, name)?;
            let (join, data) = (advertised.join(","), home.join("data"));
            let argv = ["worker", "start", "--join", &join, "--name", name];
            let mut argv: Vec<OsString> = argv.map(OsString::from).to_vec();
            argv.extend(["--listen".into(), OsString::from(&address)]);
            argv.extend(["--data-dir".into(), data.into()]);
            argv.extend(CAPACITY.map(OsString::from));
            let slot = NodeProcess {
                is_worker: true,
                ..NodeProcess::new(address, None, home, argv)
            };
            slots.insert(name.clone(), slot);
        }
        let options = |timeout| Options {
            timeout,
            connect_timeout: STATUS_TIMEOUT,
            retry: Retry::never(),
            sessions: false,
            follow_leader: false,
            stream: "status requests".to_owned(),
            ..Options::default()
        };
        Ok(Cluster {
            clock,
            run_log,
            program,
            client: Client::with_options(env, tasks, http.to_vec(), options(REQUEST_TIMEOUT)),
            status_client: Client::with_options(env, tasks, http.to_vec(), options(STATUS_TIMEOUT)),
            nodes: Arc::new(Mutex::new(slots)),
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, NodeProcess>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.names_where(|slot| !slot.is_worker)
    }

    pub(crate) fn workers(&self) -> Vec<String> {
        self.names_where(|slot| slot.is_worker)
    }

    /// Returns the names of the nodes that match `holds`, sorted.
    fn names_where(&self, holds: impl Fn(&NodeProcess) -> bool) -> Vec<String> {
        let slots = self.lock();
        let found = slots.iter().filter(|(_, slot)| holds(slot));
        found.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the API addresses of all managers, sorted by name.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let slots = self.lock();
        let managers = slots.values().filter(|slot| !slot.is_worker);
        managers.map(|slot| slot.http.clone()).collect()
    }

    /// Returns the names of the managers whose process should run.
    pub(crate) fn running(&self) -> Vec<String> {
        self.names_where(|slot| !slot.is_worker && slot.run_state == RunState::On)
    }

    /// Returns the proxy address and the real address of each manager that has a proxy.
    pub(crate) fn proxies(&self) -> Vec<(String, String)> {
        let slots = self.lock();
        let gates = slots.values();
        gates
            .filter_map(|slot| Some((slot.proxy.clone()?, slot.http.clone())))
            .collect()
    }

    /// Returns name and process id of each running worker.
    pub(crate) fn worker_pids(&self) -> Vec<(String, u32)> {
        let slots = self.lock();
        let workers = slots.iter().filter(|(_, slot)| slot.is_worker);
        workers
            .filter_map(|(name, slot)| Some((name.clone(), slot.process.as_ref()?.0.id())))
            .collect()
    }

    /// Starts a worker for the first time, with additional arguments.
    pub(crate) fn add_worker(&self, name: &str, argv: &[OsString]) {
        if let Some(slot) = self.lock().get_mut(name) {
            slot.args.extend_from_slice(argv);
        }
        self.start(name);
    }

    pub(crate) fn endpoint(&self, name: &str) -> Option<String> {
        self.lock().get(name).map(|slot| slot.http.clone())
    }

    pub(crate) fn home(&self, name: &str) -> Option<PathBuf> {
        self.lock().get(name).map(|slot| slot.dir.clone())
    }

    /// Returns how often `name` was started.
    pub(crate) fn start_count(&self, name: &str) -> u64 {
        self.lock().get(name).map_or(0, |slot| slot.start_count)
    }

    /// Whether `name` was stopped or paused on purpose.
    pub(crate) fn is_off(&self, name: &str) -> bool {
        let slots = self.lock();
        slots
            .get(name)
            .is_none_or(|slot| slot.run_state != RunState::On)
    }

    /// Returns the cluster status from each running manager that answers.
    pub(crate) async fn statuses(&self) -> Vec<(String, ClusterAnswer)> {
        let asked = self.running().into_iter().map(|name| async move {
            let endpoint = self.endpoint(&name)?;
            let answer = self.status_client.cluster_at(&endpoint).await.ok()?;
            Some((name, answer))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the manager that reports itself as leader, the one with the highest term.
    pub(crate) async fn leader(&self) -> Option<String> {
        let statuses = self.statuses().await;
        let leading = statuses
            .into_iter()
            .filter(|(_, status)| status.leader == status.id);
        leading
            .max_by_key(|(_, status)| status.term)
            .map(|(name, _)| name)
    }

    /// Starts `name`, unless it runs.
    pub(crate) fn start(&self, name: &str) {
        let mut slots = self.lock();
        let Some(slot) = slots
            .get_mut(name)
            .filter(|slot| slot.run_state == RunState::Off)
        else {
            return;
        };
        slot.run_state = RunState::On;
        slot.restart_at = None;
        slot.start_count += 1;
        if slot.start_count > 1 {
            self.run_log.line(self.clock.now(), name, "is started");
        }
        match spawn(&self.program, slot) {
            Ok(process) => slot.process = Some(process),
            Err(error) => self
                .run_log
                .fail(format!("{name} cannot be started: {error:#}")),
        }
    }

    /// Ends the process of `name`. A power loss is a kill.
    pub(crate) async fn end_process(&self, name: &str, how: Crash) {
        let process = self.take(name, how);
        let Some(mut process) = process.filter(|_| how == Crash::Stop) else {
            return;
        };
        match self.stop_gracefully(&mut process).await {
            Some(status) if status.success() => self.run_log.probe("a clean shutdown completed"),
            Some(status) => {
                let what = format!("{name} did not stop cleanly: {status}");
                self.run_log.fail(what);
            }
            None => {
                let what = format!("{name} did not stop within {STOP_MAX:?}");
                self.run_log.fail(what);
            }
        }
    }

    /// Removes the process of `name`. Dropping the returned value kills it.
    fn take(&self, name: &str, how: Crash) -> Option<Process> {
        let mut slots = self.lock();
        let slot = slots.get_mut(name)?;
        slot.run_state = RunState::Off;
        let text = match how {
            Crash::PowerLoss if slot.is_worker => "LOSES POWER (killed with all its tasks)",
            Crash::Kill | Crash::PowerLoss => "is KILLED (kill -9)",
            Crash::Stop => "gets a stop signal (SIGTERM)",
        };
        self.run_log.line(self.clock.now(), name, text);
        slot.process.take()
    }

    /// Sends SIGTERM and waits up to [`STOP_MAX`] for the process to end.
    async fn stop_gracefully(&self, process: &mut Process) -> Option<ExitStatus> {
        process.send_signal(Signal::TERM);
        let end = self.clock.now() + STOP_MAX;
        while self.clock.now() < end {
            if let Some(status) = process.exit_status() {
                return Some(status);
            }
            tokio::time::sleep(STOP_POLL).await;
        }
        None
    }

    /// Pauses the process of `name` until [`Cluster::resume`].
    pub(crate) fn pause(&self, name: &str) {
        self.signal(
            name,
            RunState::On,
            RunState::Paused,
            Signal::STOP,
            "is PAUSED (SIGSTOP)",
        );
    }

    /// Continues a paused process.
    pub(crate) fn resume(&self, name: &str) {
        self.signal(
            name,
            RunState::Paused,
            RunState::On,
            Signal::CONT,
            "continues (SIGCONT)",
        );
    }

    /// Sends a signal and changes the state, if the node is in state `from`.
    fn signal(&self, name: &str, from: RunState, to: RunState, signal: Signal, text: &str) {
        let mut slots = self.lock();
        let Some(slot) = slots.get_mut(name).filter(|slot| slot.run_state == from) else {
            return;
        };
        slot.run_state = to;
        self.run_log.line(self.clock.now(), name, text);
        if let Some(process) = &slot.process {
            process.send_signal(signal);
        }
    }

    /// Reports processes that ended by themselves, and restarts them after a delay.
    pub(crate) fn supervise(&self) {
        let now = self.clock.now();
        let (mut ended, mut due) = (Vec::new(), Vec::new());
        for (name, slot) in self.lock().iter_mut() {
            let process = slot
                .process
                .as_mut()
                .filter(|_| slot.run_state == RunState::On);
            if let Some(status) = process.and_then(Process::exit_status) {
                slot.process = None;
                slot.run_state = RunState::Off;
                slot.restart_at = Some(now + RESTART_AFTER);
                ended.push((name.clone(), status));
            }
            if slot.restart_at.is_some_and(|at| at <= now) {
                due.push(name.clone());
            }
        }
        for (name, status) in ended {
            self.run_log
                .fail(format!("{name} ended unexpectedly: {status}"));
        }
        due.iter().for_each(|name| self.start(name));
    }

    /// Resumes all paused processes and starts all that are off.
    pub(crate) fn restore_all(&self) {
        for name in self.names_where(|_| true) {
            self.resume(&name);
            self.start(&name);
        }
    }

    /// Kills all processes. They are not restarted.
    pub(crate) fn kill_all(&self) {
        for slot in self.lock().values_mut() {
            slot.run_state = RunState::Off;
            slot.restart_at = None;
            slot.process = None;
        }
    }

    /// Stops all nodes gracefully, in parallel.
    pub(crate) async fn stop_all(&self) {
        let names = self.names_where(|slot| slot.run_state == RunState::On);
        let on = names.iter();
        join_all(on.map(|name| self.end_process(name, Crash::Stop))).await;
    }

    /// Reads the journal events from all managers' logs, in order of time.
    pub(crate) fn journal_events(&self) -> Vec<JournalEvent> {
        let mut events = Vec::new();
        for name in self.names() {
            let log = self.home(&name).map(|home| home.join("log"));
            let text = log.and_then(|log| fs::read(log).ok()).unwrap_or_default();
            // A kill can tear a line, even within a character.
            events.extend(journal::read(
                &name,
                &String::from_utf8_lossy(&text),
                &self.clock,
            ));
        }
        events.sort_by_key(|entry| entry.at);
        events
    }

    /// Describes the state of each manager, for the message that they do not agree.
    pub(crate) async fn describe_disagreement(&self) -> String {
        let statuses = self.statuses().await;
        let say = |name: &String| match statuses.iter().find(|(place, _)| place == name) {
            None => format!("{name} does not answer"),
            Some((_, status)) => format!(
                "{name}: term {}, leader {}, applied {} of {}, {} members",
                status.term,
                status.leader,
                status.applied_index,
                status.commit_index,
                status.members.len()
            ),
        };
        self.names().iter().map(say).collect::<Vec<_>>().join("; ")
    }

    /// Whether all managers answer, have the same leader and the same applied entry, and are
    /// voters.
    pub(crate) async fn agrees(&self) -> bool {
        let (statuses, nodes) = (self.statuses().await, self.names().len());
        let Some((_, first)) = statuses.first() else {
            return false;
        };
        statuses.len() == nodes
            && first.leader.0 != 0
            && statuses.iter().all(|(_, status)| {
                status.leader == first.leader
                    && status.term == first.term
                    && status.applied_index == first.applied_index
                    && status.applied_index == status.commit_index
                    && status.members.len() == nodes
                    && status
                        .members
                        .iter()
                        .all(|member| member.role != Role::Learner)
            })
    }
}

fn new_home(dir: &Path, name: &str) -> Result<PathBuf> {
    let home = dir.join(name);
    fs::create_dir(&home).with_context(|| format!("creating {}", home.display()))?;
    Ok(home)
}

/// Starts a node's program. Its output is appended to `log` in its directory.
fn spawn(program: &Path, slot: &NodeProcess) -> Result<Process> {
    let log = File::options()
        .append(true)
        .create(true)
        .open(slot.dir.join("log"))?;
    Command::new("/bin/sh")
        .args(["-c", WATCHDOG_SCRIPT, "sh"])
        .arg(program)
        .args(&slot.args)
        // The test's environment may have `SEAWORTHY_` variables, which are settings of a node.
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .map(Process)
        .with_context(|| program.display().to_string())
}
