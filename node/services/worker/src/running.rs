//! Starting and stopping a worker.
//!
//! The same code runs on the operating system and in the simulator: both provide an environment
//! ([`Env`]) and an executor.

use crate::agent::{self, Context, Inputs, Request};
use crate::config::WorkerConfig;
use crate::core::types::Shutdown;
use crate::disk::{self, DirLock, Disk};
use crate::executor::Executor;
use crate::files::size_limit::SizeLimits;
use crate::floating_ip::FloatingIps;
use crate::http_server;
use crate::http_server::restart_request::RestartRequest;
use crate::http_server::status::Status;
use crate::manager_client::ManagerClient;
use crate::manager_client::managers::Managers;
use crate::manager_client::outbox::Outbox;
use crate::manager_client::preparations::Preparer;
use crate::manager_client::security::Security;
use crate::mounts::{Mounter, Mounts};
use crate::network::Networking;
use crate::probes::{self, Probes};
use crate::snapshot::Snapshots;
use crate::snapshot::gate::Gate;
use crate::snapshot::writers::Writers;
use crate::task::types::{Timing, millis};
use crate::traffic::budgets::{Budgets, Histories};
use crate::traffic::certificates::Certificates;
use crate::traffic::departure::Departure;
use crate::traffic::peers::{HEARTBEATS_MISSED, PeerProber, Responder};
use crate::traffic::ports::TaskPorts;
use crate::traffic::proxy_handle::ProxyHandle;
use crate::traffic::{self, Catalog};
use crate::transfer::Transfers;
use base::browsers::CrossSiteGuard;
use base::config::is_loopback_address;
use base::feature_level::Release;
use base::knobs::Knobs;
use base::types::Incarnation;
use proxy::relay::RelayServer;
use proxy::{Limits, Proxy, allowed_ips};
use rand_core::Rng;
use rt::net::Listener;
use rt::{Clock, Env, TaskGroup};
use secrets::keyfile;
use secrets::seal::{KEY_BYTES, KeyPair};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

/// Requests that may wait for the loop; more are rejected.
const REQUEST_QUEUE_LEN_MAX: usize = 64;
/// Pause between two checks whether stopped tasks have ended.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Pause between two requests whether the tasks have moved.
const HANDOVER_POLL: Duration = Duration::from_millis(200);
/// Time for managers to acknowledge that the tasks have stopped.
const LAST_REPORTS_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for the response to a request to restart, before the HTTP server stops.
const RESPONSE_PAUSE: Duration = Duration::from_millis(200);

/// Why a worker could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("configuration: {0}")]
    Config(String),
    /// The private key cannot be read or written.
    #[error("{0}")]
    Key(String),
    /// The listen address cannot be used.
    #[error("the worker's HTTP server: {0}")]
    Listen(std::io::Error),
    /// The worker's file cannot be read or created.
    #[error(transparent)]
    Disk(#[from] disk::Error),
}

/// A running worker. Dropping this handle does not stop it.
pub struct RunningWorker {
    /// Address of its HTTP server.
    pub http_address: String,
    /// Whether it runs containers in the network of the machine.
    pub shares_network: bool,
    /// For requests to the main loop.
    handle: WorkerHandle,
    outbox: Arc<Outbox>,
    executor: Arc<dyn Executor>,
    proxy: Arc<dyn ProxyHandle>,
    budgets: Arc<Budgets>,
    floating_ips: Option<FloatingIps>,
    departure: Departure,
    clock: Clock,
    tasks: TaskGroup,
    /// Cancelled when the worker must stop.
    stop: CancellationToken,
    /// Cancelled when the main loop has ended.
    loop_ended: CancellationToken,
    /// Upper bound of a graceful stop.
    stop_timeout: Duration,
    restart: Arc<RestartRequest>,
    size_limits: SizeLimits,
    mounts: Mounts,
}

/// A handle for requests to the worker's main loop.
#[derive(Clone)]
pub(crate) struct WorkerHandle(mpsc::Sender<Request>);

impl WorkerHandle {
    /// `None` if the loop has ended, has not begun, or has too many requests.
    pub(crate) async fn status(&self) -> Option<Status> {
        let (reply, answer) = oneshot::channel();
        self.0.try_send(Request::Status(reply)).ok()?;
        answer.await.ok()
    }

    /// See [`Request::Shutdown`]. `None` if the loop has ended or has not begun.
    async fn shut_down(&self, is_all: bool, grace_max: Duration) -> Option<(usize, Duration)> {
        let (reply, answer) = oneshot::channel();
        let shutdown = Shutdown {
            all_tasks: is_all,
            grace_max_ms: millis(grace_max),
        };
        self.0.send(Request::Shutdown(shutdown, reply)).await.ok()?;
        answer.await.ok()
    }
}

/// Starts a worker: opens its file and its HTTP server, then returns. In the background, the worker
/// lists the running processes, adopts them, and connects to the managers. It contains its
/// proxy, unless `proxy` is one that runs elsewhere.
pub async fn start(
    env: Env,
    config: WorkerConfig,
    knobs: Knobs,
    executor: Arc<dyn Executor>,
    proxy: Option<Arc<dyn ProxyHandle>>,
) -> Result<RunningWorker, StartError> {
    start_with_mounter(env, config, knobs, executor, proxy, None).await
}

/// Like [`start`]. Only a worker with a `mounter` can have replicated volumes.
pub async fn start_with_mounter(
    env: Env,
    config: WorkerConfig,
    knobs: Knobs,
    executor: Arc<dyn Executor>,
    proxy: Option<Arc<dyn ProxyHandle>>,
    mounter: Option<Arc<dyn Mounter>>,
) -> Result<RunningWorker, StartError> {
    config.validate().map_err(StartError::Config)?;
    let listener = env.net.listen(&config.listen).await;
    let listener = listener.map_err(StartError::Listen)?;
    let disk = Disk::new(env.io_threads.open("worker"), config.data_dir.clone());
    let claim = disk.lock_dir().await?;
    let incarnation = Incarnation(env.rngs.stream("worker.incarnation").next_u64() | 1);
    let opened = disk.open(incarnation).await?;
    if let Some(damage) = &opened.damage {
        tracing::error!(
            worker = config.machine.name,
            damage,
            "the worker starts with an empty state"
        );
    }
    let opening = StartArgs {
        listener,
        claim,
        saved: opened.saved,
        pair: Arc::new(key_pair(&env, &config).await?),
        security: Security::load(&env, disk.clone(), config.token.as_deref()).await,
        managers: Managers::new(config.join.clone(), disk.managers().await),
        catalog: disk.catalog().await,
        budgets: disk.budgets().await,
        disk,
        proxy,
        mounter,
    };
    Ok(begin(&env, config, &knobs, executor, opening))
}

/// Reads the worker's key pair; creates it if its directory has none.
async fn key_pair(env: &Env, config: &WorkerConfig) -> Result<KeyPair, StartError> {
    let mut fresh = Zeroizing::new([0; KEY_BYTES]);
    env.rngs.stream("worker.key").fill_bytes(&mut *fresh);
    let dir = config.data_dir.clone();
    let io_thread = env.io_threads.open("worker.key");
    let opened = io_thread
        .run(move || keyfile::open_or_create(&dir, &fresh))
        .await;
    let opened = opened.map_err(|closed| StartError::Key(closed.to_string()))?;
    opened.map_err(StartError::Key)
}

/// What `start` opens before it spawns the worker's tasks.
struct StartArgs {
    listener: Box<dyn Listener>,
    disk: Disk,
    claim: DirLock,
    /// The state on disk.
    saved: crate::core::types::PersistentState,
    /// Decrypts the secrets.
    pair: Arc<KeyPair>,
    managers: Managers,
    security: Security,
    /// The last known tasks behind published ports.
    catalog: Catalog,
    budgets: Histories,
    mounter: Option<Arc<dyn Mounter>>,
    proxy: Option<Arc<dyn ProxyHandle>>,
}

/// Spawns the worker's tasks.
fn begin(
    env: &Env,
    config: WorkerConfig,
    knobs: &Knobs,
    executor: Arc<dyn Executor>,
    opening: StartArgs,
) -> RunningWorker {
    let http_address = opening.listener.local_address();
    let mut machine = config.machine.clone();
    if machine.address.is_empty() {
        machine.address.clone_from(&http_address);
    }
    // Otherwise it would get tasks that other workers can run.
    machine.containers &= !matches!(executor.networking(), Networking::Refused(_));
    let shares_network = machine.containers && matches!(executor.networking(), Networking::Host(_));
    machine.shares_network = shares_network;
    machine.public_key = Some(opening.pair.public());
    machine.release = Release::own(knobs.feature_level_max);
    let own = [&machine.name, &machine.address, &config.listen];
    let names = own.into_iter().chain(&config.hosts);
    let guard = CrossSiteGuard::new(names.map(String::as_str));
    let tasks = env.tasks();
    let (stop, gone) = (CancellationToken::new(), CancellationToken::new());
    let (results, result_queue) = mpsc::channel(knobs.worker_queue_len_max);
    let (events, event_queue) = mpsc::channel(knobs.worker_queue_len_max);
    let (requests, request_queue) = mpsc::channel(REQUEST_QUEUE_LEN_MAX);
    let outbox = Arc::new(Outbox::default());
    let mounts = Mounts::start(
        env,
        &tasks,
        config.data_dir.clone(),
        opening.mounter,
        Arc::clone(&outbox),
        opening.security.tunnel_auth(),
    );
    machine.storage_error = mounts.missing_prerequisite();
    let view = WorkerHandle(requests);
    let (catalog, known) = watch::channel(opening.catalog);
    let (serving, healthy) = watch::channel(traffic::Local::default());
    let (tables, followed) = watch::channel(Arc::default());
    let host = config.publish_host.clone();
    let limits = Limits {
        allows_loopback: is_loopback_address(&machine.address),
        ..Limits::default()
    };
    let (last_heartbeat, heard) = watch::channel(env.clock.now());
    let (down, taken_out) = watch::channel(BTreeSet::new());
    let prober = PeerProber {
        clock: env.clock.clone(),
        net: env.net.clone(),
        tasks: tasks.clone(),
        security: opening.security.clone(),
        is_allowed: allowed_ips(false, limits.allows_loopback),
        catalog: known.clone(),
        local: healthy.clone(),
        last_heartbeat: heard,
        silence_max: HEARTBEATS_MISSED * knobs.worker_heartbeat,
        down,
    };
    let image_peers = crate::image_peers::ImagePeers {
        clock: env.clock.clone(),
        net: env.net.clone(),
        tasks: tasks.clone(),
        security: opening.security.clone(),
        is_allowed: prober.is_allowed,
        sources: Arc::default(),
    };
    executor.use_image_peers(image_peers.clone());
    let relay = RelayServer::new(env, &tasks, followed.clone(), prober.is_allowed);
    let is_allowed = prober.is_allowed;
    tasks.spawn(prober.run());
    let peers = Responder {
        catalog: known.clone(),
        local: healthy.clone(),
        pacer: Mutex::default(),
    };
    let proxy = opening
        .proxy
        .unwrap_or_else(|| Arc::new(Proxy::new(env, &tasks, host.clone(), limits)));
    let departure = Departure {
        clock: env.clock.clone(),
        catalog: known.clone(),
        proxy: Arc::clone(&proxy),
        reasons: watch::Sender::default(),
    };
    let public_address = watch::Sender::default();
    let sources = probes::Sources {
        proxy: Arc::clone(&proxy),
        catalog: known.clone(),
        local: healthy.clone(),
        public_address: public_address.subscribe(),
        is_allowed,
    };
    let probes = Arc::new(Probes::new(env, &tasks, &config, sources));
    tasks.spawn(Arc::clone(&probes).watch_disk(opening.disk.clone()));
    let host_paths = Arc::clone(&probes.host_paths);
    tasks.spawn(host_paths.watch(env.clone(), Arc::clone(&executor), known.clone()));
    let floating_ip_generation = watch::Sender::new(0);
    let addresses = proxy.addresses(env, crate::floating_ip::Nat::of(&config));
    let floating_ips = addresses.map(|addresses| FloatingIps {
        public_address,
        clock: env.clock.clone(),
        addresses,
        departure: departure.reasons.clone(),
        outbox: Arc::clone(&outbox),
        catalog: known.clone(),
        local: healthy.clone(),
        last_heartbeat: last_heartbeat.subscribe(),
        leader_generation: floating_ip_generation.subscribe(),
    });
    if let Some(floating_ips) = &floating_ips {
        tasks.spawn(floating_ips.clone().run());
    }
    tasks.spawn(traffic::save_changes(
        env.clock.clone(),
        opening.disk.clone(),
        known.clone(),
    ));
    let budgets = Arc::new(Budgets {
        clock: env.clock.clone(),
        disk: opening.disk.clone(),
        proxy: Arc::clone(&proxy),
        histories: opening.budgets.into(),
    });
    tasks.spawn(Arc::clone(&budgets).save_repeatedly());
    let certificates = Certificates::new(Arc::clone(&opening.pair));
    tasks.spawn(traffic::make_tables(
        traffic::TableSources {
            catalog: known.clone(),
            local: healthy,
            down: taken_out,
            reasons: departure.reasons.subscribe(),
            probe: probes.endpoint.subscribe(),
        },
        certificates,
        config.reserved_ports.clone(),
        tables,
    ));
    tasks.spawn(proxy.run(followed));
    proxy.follow_auth(opening.security.tunnel_auth());
    let (pulls, wanted) = watch::channel(crate::manager_client::pulls::Wanted::default());
    let (results_of_pulls, pulled) = watch::channel(Default::default());
    tasks.spawn(crate::manager_client::pulls::run(
        env.clock.clone(),
        Arc::clone(&executor),
        Arc::clone(&opening.pair),
        wanted,
        results_of_pulls,
    ));
    let (preparations, requested) = watch::channel(Default::default());
    let preparer = Preparer {
        clock: env.clock.clone(),
        executor: Arc::clone(&executor),
        pair: Arc::clone(&opening.pair),
        outbox: Arc::clone(&outbox),
    };
    tasks.spawn(preparer.run(requested));
    let ports = TaskPorts::new(
        env.net.clone(),
        Arc::clone(&executor),
        host,
        config.task_ports,
    );
    let gate = Gate::new(env.clock.clone());
    let writers = Writers {
        clock: env.clock.clone(),
        gate: gate.clone(),
        worker: view.clone(),
        inputs: results.clone(),
        executor: Arc::clone(&executor),
        suspensions: Default::default(),
    };
    let around = Context {
        mounts: mounts.clone(),
        gate: gate.clone(),
        clock: env.clock.clone(),
        tasks: tasks.clone(),
        executor: Arc::clone(&executor),
        disk: opening.disk.clone(),
        outbox: Arc::clone(&outbox),
        results,
        pair: opening.pair,
        ports: ports.without(config.reserved_ports, known),
        serving,
        proxy: Arc::clone(&proxy),
        stop: stop.clone(),
        name: machine.name.clone(),
        retry: knobs.worker_save_retry,
    };
    let inputs = Inputs {
        results: result_queue,
        events: event_queue,
        requests: request_queue,
        mounts: mounts.changes(),
    };
    let client = ManagerClient {
        mounts: mounts.clone(),
        net: env.net.clone(),
        clock: env.clock.clone(),
        tasks: tasks.clone(),
        knobs: knobs.clone(),
        rng: Mutex::new(env.rngs.stream("worker.managers")),
        heartbeat_interval: Mutex::default(),
        disk: opening.disk,
        outbox: Arc::clone(&outbox),
        events,
        machine,
        token: config.token,
        managers: Mutex::new(opening.managers),
        pulls,
        image_peers,
        preparations,
        security: opening.security.clone(),
        catalog,
        last_heartbeat,
        floating_ip_generation,
        probes,
    };
    let (ends, claim) = (gone.clone().drop_guard(), opening.claim);
    let round = agent::run(opening.saved, Timing::of(knobs), around, inputs);
    tasks.spawn(async move {
        round.await;
        drop((ends, claim));
    });
    tasks.spawn(client.run());
    let restart = Arc::<RestartRequest>::default();
    let size_limits = SizeLimits {
        processes: env.processes.clone(),
        io_thread: env.io_threads.open("volumes"),
        dir: config.data_dir,
        low_bytes: knobs.disk_low_bytes,
    };
    let server = http_server::Server {
        history: http_server::history::History::new(env, size_limits.dir.clone()),
        snapshots: Snapshots::new(env, &tasks, size_limits.clone(), writers, mounts.clone()),
        gate,
        mounts: mounts.clone(),
        transfers: Transfers::start(env, &tasks, size_limits.clone(), mounts.clone()),
        worker: view.clone(),
        executor: Arc::clone(&executor),
        clock: env.clock.clone(),
        guard,
        pulled,
        security: opening.security,
        peers,
        relay,
        budgets: Arc::clone(&budgets),
        started_at: env.clock.now(),
        crashes_ms: env.process.crashes_ms.clone(),
        restart: Arc::clone(&restart),
    };
    tasks.spawn(http_server::serve(&tasks, opening.listener, server));
    tasks.spawn(executor.watch_disk());
    tasks.spawn(tidy(
        env.clock.clone(),
        knobs.task_log_check,
        Arc::clone(&executor),
    ));
    RunningWorker {
        http_address,
        shares_network,
        handle: view,
        outbox,
        executor,
        proxy,
        budgets,
        floating_ips,
        departure,
        clock: env.clock.clone(),
        tasks,
        stop,
        loop_ended: gone,
        stop_timeout: knobs.stop_timeout,
        size_limits,
        mounts,
        restart,
    }
}

/// Rotates the logs of tasks periodically.
async fn tidy(clock: Clock, every: Duration, executor: Arc<dyn Executor>) {
    loop {
        clock.sleep(every).await;
        executor.tidy().await;
    }
}

impl RunningWorker {
    /// `None` if the worker has ended, or has not listed the running processes yet.
    pub async fn status(&self) -> Option<Status> {
        self.handle.status().await
    }

    /// Completes when the worker has ended, for whatever reason.
    pub async fn ended(&self) {
        self.loop_ended.cancelled().await;
    }

    /// Completes when a manager has requested a restart. The caller must then stop the worker and
    /// start it again. If nobody calls this, such requests are refused.
    pub async fn restart_requested(&self) {
        self.restart.wait().await;
        self.clock.sleep(RESPONSE_PAUSE).await;
    }

    /// The slow part of [`RunningWorker::stop`]. Either kind of stop may interrupt or follow it.
    pub async fn stop_leased_tasks(&self) {
        self.stop_tasks(false, Duration::MAX).await;
    }

    /// Stops the worker gracefully. Its tasks keep running, except those with a lease, which need
    /// the worker: they are stopped first and have their grace period, while it keeps the lease.
    pub async fn stop(self) {
        self.stop_tasks(false, Duration::MAX).await;
        self.stop_loop().await;
        self.executor.networking().close().await;
        self.proxy.detach().await;
    }

    /// Announces that the machine shuts down, and waits until the tasks that can move have been
    /// replaced. Gives up after `limit`, and sooner if no leader responds. The worker gets no more
    /// tasks, so [`RunningWorker::stop_with_tasks`] must follow. Clients are sent to other
    /// machines meanwhile, which can take longer than `limit`.
    pub async fn hand_over(&self, limit: Duration) {
        self.departure.run(self.move_tasks(limit)).await;
    }

    async fn move_tasks(&self, limit: Duration) {
        let status = self.status().await;
        if !status.is_some_and(|status| status.connection.registered) {
            return;
        }
        self.handle.0.send(Request::Handover).await.ok(); // The loop may have ended.
        let mut responses = self.outbox.tasks_left.subscribe();
        let mut last_response = self.clock.now();
        let deadline = last_response.plus(limit);
        while self.clock.now() < deadline.min(last_response.plus(self.stop_timeout)) {
            self.outbox.announce_shutdown();
            let response = self.clock.timeout(HANDOVER_POLL, responses.changed()).await;
            if response.is_ok() {
                if *responses.borrow_and_update() == 0 {
                    return;
                }
                last_response = self.clock.now();
                self.clock.sleep(HANDOVER_POLL).await;
            }
        }
        tracing::warn!("stopping the tasks that have not moved to other workers in time");
    }

    /// Stops all tasks, each with its grace period but at most `grace_max`, and then the worker and
    /// its proxy.
    pub async fn stop_with_tasks(self, grace_max: Duration) {
        self.wait_for_adoption().await;
        self.stop_tasks(true, grace_max).await;
        self.wait_for_reports().await;
        self.mounts.close().await;
        self.stop_loop().await;
        // Processes that the worker did not know or could not end.
        for found in self.executor.list_running().await.unwrap_or_default() {
            self.executor.end_orphan(found.task, found.attempt).await;
        }
        if let Some(floating_ips) = &self.floating_ips {
            floating_ips.release_all().await;
        }
        self.proxy.stop().await;
        self.mounts.stop_storage().await;
        let unmounting = self.size_limits.unmount_volumes();
        if let Ok(Err(error)) = self.clock.timeout(self.stop_timeout, unmounting).await {
            tracing::warn!(%error, "cannot unmount a volume");
        }
        self.executor.networking().close().await;
    }

    /// Otherwise managers would list the stopped tasks as running until the worker is marked down.
    async fn wait_for_reports(&self) {
        let is_sending =
            |status: Status| status.connection.registered && status.reports_waiting > 0;
        let deadline = self.clock.now().plus(LAST_REPORTS_TIMEOUT);
        while self.clock.now() < deadline && self.status().await.is_some_and(is_sending) {
            self.clock.sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    /// A worker that has just started does not know its processes yet. They would be killed as
    /// orphans, without a grace period.
    async fn wait_for_adoption(&self) {
        let adopting = async {
            while self.status().await.is_none() && !self.loop_ended.is_cancelled() {
                self.clock.sleep(EXIT_POLL_INTERVAL).await;
            }
        };
        if let Err(elapsed) = self.clock.timeout(self.stop_timeout, adopting).await {
            tracing::warn!(%elapsed, "the worker has not found its tasks in time");
        }
    }

    /// Stops the tasks that must end before the worker. Does not wait for a task that survives its
    /// kill.
    async fn stop_tasks(&self, is_all: bool, grace_max: Duration) {
        let mut until = None;
        while let Some((left, longest)) = self.handle.shut_down(is_all, grace_max).await {
            let now = self.clock.now();
            let until = *until.get_or_insert_with(|| now.plus(longest).plus(self.stop_timeout));
            if left == 0 {
                return;
            }
            if until <= now {
                return tracing::warn!(left, "killed tasks are still running");
            }
            self.clock.sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    /// Stops the worker immediately, as a kill would: nothing more is written.
    pub async fn kill(self) {
        self.tasks.stop().await;
    }

    /// Waits for the main loop to end, up to the limit, and then stops everything else.
    async fn stop_loop(&self) {
        self.budgets.save_at_stop().await;
        self.stop.cancel();
        let ended = self
            .clock
            .timeout(self.stop_timeout, self.loop_ended.cancelled());
        if let Err(elapsed) = ended.await {
            tracing::warn!(%elapsed, "the worker did not stop gracefully in time");
        }
        self.tasks.stop().await;
    }
}
