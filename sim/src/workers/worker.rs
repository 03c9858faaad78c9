//! The production worker as a process of its own host, started as the program starts it, on a
//! machine that outlives it.

use super::known_processes;
use super::lease_tap::LeaseTap;
use super::machine::Machine;
use crate::access::join_token;
use crate::cluster::{Cluster, ProcessName, get_shared, hosts, set_shared};
use crate::env::io_thread::SimIoThreads;
use crate::env::net::Owner;
use crate::planted::SharedExecutor;
use crate::run::plan::Plan;
use crate::trace::Level;
use crate::trace::timeline::State;
use crate::traffic::bugs::TrafficBug;
use access::Command;
use base::knobs::Knobs;
use host::Ended;
use rt::Net;
use scenarios::{Action, Crash};
use service::spec::Amounts;
use service::status::HANDOVER_MS_MAX;
use simdisk::CrashMode;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use worker::{RunningWorker, WorkerConfig};
use worker_protocol::report::MachineInfo;

/// Token with which all workers of a run join.
const TOKEN: &str = "sim-token";
/// Lifetime of tokens: the default for operators.
const TOKEN_TTL_MS: u64 = 24 * 3_600_000;
/// Longest grace period of tasks when their machine shuts down.
const SHUTDOWN_GRACE_MAX: Duration = Duration::from_secs(3);
/// Longest wait for tasks to move before that.
const HANDOVER_MAX: Duration = Duration::from_secs(3);
/// Capacity of each worker: four CPUs and 8 GiB.
pub(crate) const CAPACITY: Amounts = Amounts {
    cpu_milli: 4_000,
    memory_bytes: 8 << 30,
};

pub async fn start_all(cluster: &Cluster, plan: &Plan) {
    create_token(cluster).await;
    for number in 1..=plan.workers {
        start(cluster, config(cluster, number));
    }
}

pub(crate) async fn create_token(cluster: &Cluster) {
    let token = Command::TokenCreate {
        hash: access::token_hash(&join_token(cluster, TOKEN)),
        ttl_ms: TOKEN_TTL_MS,
        role: access::TokenRole::Worker,
    };
    super::send_command(cluster, token).await;
}

/// Starts a worker on a new machine of its name.
pub(crate) fn start(cluster: &Cluster, config: WorkerConfig) {
    let name = config.machine.name.clone();
    cluster.world.network.add_host(&name);
    let disk = simdisk::disk(&name);
    disk.set_capacity(64 << 20);
    if cluster.plan.strict_names {
        disk.set_name_mode(simdisk::NameMode::Strict);
    }
    cluster.add_worker(&name, config, cluster.plan.knobs.clone());
}

/// Starts a further machine whose worker has the name of the first one. Returns its host.
pub(super) fn start_namesake(cluster: &Cluster) -> &'static str {
    let host = "namesake";
    cluster.world.network.add_host(host);
    simdisk::disk(host).set_capacity(64 << 20);
    let config = WorkerConfig {
        data_dir: format!("/simdisk/{host}/worker").into(),
        listen: format!("{host}:8201"),
        publish_host: host.to_owned(),
        ..config(cluster, 1)
    };
    let text = format!("starts with an EMPTY disk as {}", config.machine.name);
    cluster.recorder.log(host, Level::Story, text);
    cluster.add_worker(host, config, cluster.plan.knobs.clone());
    host
}

/// Lets the machine of a removed worker rejoin: stops its process, empties its disk or gives it a
/// new token, and starts it.
pub(crate) async fn rejoin(cluster: &Cluster, name: &str, empty: bool) {
    if !cluster.is_stopped(name) {
        let newest = cluster.observer.as_ref().map(|observer| observer.newest());
        if newest.is_some_and(|state| state.fleet.worker(name).is_none()) {
            let probe = "a removed worker did not rejoin while its process ran";
            cluster.recorder.sometimes(probe);
        }
        cluster
            .end_process(name, Crash::Stop, CrashMode::KeepAll)
            .await;
    }
    if empty && cluster.is_stopped(name) {
        simdisk::disk(name).wipe();
        let text = "gets an EMPTY disk";
        cluster.recorder.log(name, Level::Story, text);
    } else {
        let token = format!("sim-token-{name}-{}", cluster.recorder.now().as_micros());
        let token = join_token(cluster, &token);
        let order = Command::TokenCreate {
            hash: access::token_hash(&token),
            ttl_ms: TOKEN_TTL_MS,
            role: access::TokenRole::Worker,
        };
        super::send_command(cluster, order).await;
        cluster.set_next_token(name, token);
        let text = "gets a new token";
        cluster.recorder.log(name, Level::Story, text);
    }
    cluster.recorder.sometimes("a removed worker rejoined");
    cluster.start_process(name);
}

fn config(cluster: &Cluster, number: u32) -> WorkerConfig {
    let name = format!("w{number}");
    let zone = workloads::targets::zone(number);
    config_of(cluster, &name, BTreeMap::from([("zone".to_owned(), zone)]))
}

pub(crate) fn config_of(
    cluster: &Cluster,
    name: &str,
    labels: BTreeMap<String, String>,
) -> WorkerConfig {
    let (name, managers) = (name.to_owned(), cluster.manager_names());
    WorkerConfig {
        machine: with_hardware(
            cluster,
            MachineInfo {
                name: name.clone(),
                labels,
                ..MachineInfo::default()
            },
        ),
        join: managers.iter().map(|name| format!("{name}:8001")).collect(),
        token: Some(join_token(cluster, TOKEN)),
        data_dir: format!("/simdisk/{name}/worker").into(),
        listen: format!("{name}:8201"),
        hosts: Vec::new(),
        publish_host: name,
        task_ports: worker::config::TASK_PORTS,
        reserved_ports: Vec::new(),
    }
}

/// Adds what the binary finds out about its machine.
pub(crate) fn with_hardware(cluster: &Cluster, configured: MachineInfo) -> MachineInfo {
    if let Some(trial) = &cluster.plan.trial
        && let Some(machine) = trial.stage.machine(&configured.name)
    {
        return MachineInfo {
            platform: machine.platform.clone(),
            containers: true,
            capacity: machine.capacity,
            labels: machine.labels.clone(),
            ..configured
        };
    }
    MachineInfo {
        platform: "linux/amd64".to_owned(),
        containers: cluster.plan.generated.services.is_some()
            || cluster.plan.generated.hostile
            || cluster.plan.generated.builtin
            || cluster.plan.freeze.is_some()
            || cluster.plan.scenario.workload.what_if
            || cluster
                .plan
                .scenario
                .service
                .iter()
                .any(|it| it.contains_key("image")),
        capacity: CAPACITY,
        ..configured
    }
}

/// What each start of a worker's process needs.
#[derive(Clone)]
pub(crate) struct WorkerProcess {
    /// Network, clocks, I/O threads, and the recorder.
    pub(crate) cluster: Cluster,
    /// The worker's host.
    pub(crate) name: String,
    /// Configuration by the operator.
    pub(crate) config: WorkerConfig,
    pub(crate) knobs: Knobs,
    /// The machine under the worker.
    pub(crate) machine: Machine,
    /// Set when the process has exited by itself.
    pub(crate) exited: Arc<Mutex<Option<Ended>>>,
    /// SIGTERM.
    pub(crate) sigterm: Arc<Notify>,
    /// Token that an operator gave the machine later, in place of the first one.
    pub(crate) next_token: Arc<Mutex<Option<String>>>,
}

impl WorkerProcess {
    fn place(&self) -> String {
        self.cluster.place(&ProcessName::worker(&self.name))
    }

    /// Runs the process once.
    pub(crate) async fn run(self) {
        let (world, recorder) = (&self.cluster.world, &self.cluster.recorder);
        let mut env = world.env(&self.name, recorder.journal(&self.place()));
        env.net = Net::new(world.network.driver_of(&self.name, Owner::Worker));
        let host = self.name.clone();
        let io_threads = SimIoThreads::new(env.rngs.clone(), simdisk::take_debt);
        let io_threads = io_threads.with_power_check(move || !simdisk::disk(&host).is_down());
        env.io_threads = rt::IoThreads::new(io_threads);
        let process = ProcessName::worker(&self.name);
        env.spawner = self
            .cluster
            .resources
            .spawner(process, &self.place(), recorder);
        let process_log = self.cluster.process_log.clone();
        env.net = Net::new(LeaseTap::new(env.net.clone(), process_log, &self.name));
        let executor: SharedExecutor = Arc::new(self.machine.start_worker(env.clock.clone()));
        let (env, executor) = self.cluster.worker_env(&self.name, env, executor);
        let mut config = self.config.clone();
        if self.cluster.plan.machines {
            config.token = hosts::read(&self.name, "worker-token".as_ref());
            hosts::spawn_agent(&self.cluster, &self.name);
        }
        config.token = get_shared(&self.next_token).or(config.token);
        let mut knobs = self.knobs.clone();
        if TrafficBug::of(&self.cluster.plan) == Some(TrafficBug::NoDrain) {
            knobs.worker_drain = Duration::ZERO;
        }
        let proxy = self.machine.programs().map(|programs| programs.proxy(&env));
        let host = crate::mounts::Host {
            cluster: self.cluster.clone(),
            machine: self.machine.clone(),
            name: self.name.clone(),
            net: Net::new(world.network.driver_of(&self.name, Owner::Worker)),
        };
        let mounter = mounter::new(&env, Arc::new(host));
        let started =
            worker::start_with_mounter(env, config, knobs, executor, proxy, Some(mounter));
        let reason = match started.await {
            Ok(running) => self.run_until_exit(running).await,
            Err(error) => {
                let reason = format!("cannot start: {error}");
                if self.cluster.plan.machines && reason.contains("cannot listen") {
                    // After a failure, the next start tries again.
                    tokio::select! {
                        biased; // The restart that it requests sends the signal.
                        _ = hosts::follow_address(&self.cluster, &self.name) => {}
                        () = self.sigterm.notified() => {}
                    }
                }
                reason
            }
        };
        recorder.log(&self.place(), Level::Story, format!("exited: {reason}"));
        recorder.state_changed(&self.place(), State::Down);
        self.machine.worker_ended();
        let ended = Ended {
            reason,
            poisoned: false,
        };
        set_shared(&self.exited, Some(ended));
    }

    /// Waits until the worker exits by itself or receives SIGTERM; returns the reason.
    async fn run_until_exit(&self, running: RunningWorker) -> String {
        self.cluster
            .recorder
            .state_changed(&self.place(), State::Follower);
        let started = self.cluster.recorder.now();
        let mut steps = self.cluster.plan.steps.iter();
        let has_shutdown = steps.any(|it| matches!(it.step.action, Action::Shutdown { .. }));
        // The check asks the worker all the time, which other runs do not pay for.
        let check = async {
            if has_shutdown {
                known_processes::check(&running, &self.machine, &self.cluster.recorder).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased; // A worker that has exited needs no signal.
            () = running.ended() => return "by itself".to_owned(),
            () = self.sigterm.notified() => {}
            () = running.restart_requested(), if self.cluster.plan.machines => {}
            () = check => {}
        }
        let signalled = self.cluster.recorder.now();
        if self.machine.is_shutting_down() {
            // A rehearsal has the limits of the binary.
            let (handover_max, grace_max) = if self.cluster.plan.trial.is_some() {
                (Duration::from_millis(HANDOVER_MS_MAX), Duration::MAX)
            } else {
                (HANDOVER_MAX, SHUTDOWN_GRACE_MAX)
            };
            running.hand_over(handover_max).await;
            running.stop_with_tasks(grace_max).await;
            let probe = "a worker stopped with its tasks";
            self.cluster.recorder.sometimes(probe);
        } else {
            running.stop().await;
        }
        let log = &self.cluster.process_log;
        log.check_stop_signals(&self.name, started..signalled);
        "as requested".to_owned()
    }
}
