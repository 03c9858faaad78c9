//! A manager as one process: listeners, replica, HTTP API and manager task.
//!
//! Reading order: [`start`], which the program and the simulator call; then what it starts:
//! [`control::prepare`], [`api::serve`], [`manager::run`],
//! [`manager_api::security::key_distribution::run`], [`manager_api::security::certificates::run`],
//! [`broker::ClusterBroker`] with [`kafka::Server`], [`site::run`] and [`etcd::serve`].

mod broker_control;
mod kafka_accounts;
#[cfg(test)]
mod tests;

pub use api::webhooks;
use base::config::{Config, Level};
use base::knobs::Knobs;
use base::types::Consistency;
use broker::ClusterBroker;
use control::{Prepared, Setup};
pub use host::Ended;
use host::Groups;
use kafka::server::{Context, Limits};
use manager_api::backup::SnapshotReader;
use manager_api::{Condition, Handle, Status};
use rt::budget::Budget;
use rt::net::Listener;
use rt::objects::Objects;
use rt::{Env, TaskGroup};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use telemetry::Metrics;
use tokio::sync::oneshot;

/// Pause between attempts to learn the current auth mode.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a node could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("configuration: {0}")]
    Config(String),
    /// An address cannot be listened on.
    #[error("{what}: {source}")]
    Listen {
        what: &'static str,
        source: std::io::Error,
    },
}

/// A running node.
pub struct Running {
    pub handle: Handle,
    /// The memory that requests have reserved.
    pub budget: Budget,
    /// Groups besides the control group.
    pub groups: Groups,
    /// None without a listener for Kafka clients.
    pub broker: Option<Arc<ClusterBroker>>,
    /// Local address of the HTTP listener.
    pub http_address: String,
    /// Local address of the peer listener.
    pub peer_address: String,
    /// Local address of the listener for Kafka clients, if there is one.
    pub kafka_address: Option<String>,
    /// Local address of the listener for clients of etcd, if there is one.
    pub etcd_address: Option<String>,
    ended: oneshot::Receiver<Ended>,
    notifications: webhooks::Notifications,
    alerts_file: std::path::PathBuf,
    tasks: TaskGroup,
    rngs: rt::Rngs,
    backups: backup_schedule::Setup,
}

impl Running {
    /// From now on, the node orders the certificates of routes while it leads. Call it at most
    /// once, and not for a copy of a cluster in a drill.
    pub fn order_certificates(&self, authority: Arc<dyn manager::acme::CertificateAuthority>) {
        let (handle, rng) = (self.handle.clone(), self.rngs.stream("acme"));
        self.tasks.spawn(manager::acme::run(handle, authority, rng));
    }

    /// From now on, the node runs the backup schedule while it leads. Call it at most once.
    pub fn run_backups(&self, open: backup_schedule::StorageOpener) {
        backup_schedule::start(self.backups.clone(), open, self.handle.clone(), &self.tasks);
    }

    /// From now on, the node notifies webhooks. Call it at most once, and not for a copy of a
    /// cluster in a drill.
    pub fn notify_webhooks(&self, sender: Arc<dyn webhooks::Sender>) {
        self.notifications.start(sender, self.alerts_file.clone());
    }

    /// Waits until the node has ended.
    pub async fn ended(self) -> Ended {
        let lost = Ended {
            reason: "the replica stopped unexpectedly".to_owned(),
            poisoned: true,
        };
        self.ended.await.unwrap_or(lost)
    }
}

/// Starts a node: opens its listeners, then its data, then takes part in the cluster. The listeners
/// respond from the start (`/health` shows what the node waits for). Returns when they are open.
pub async fn start(env: Env, config: Config, knobs: Knobs) -> Result<Running, StartError> {
    let refuse = |_: &str| Err("this binary does not support remote storage".to_owned());
    start_with_remote(env, config, knobs, refuse).await
}

/// As [`start`]. `open_remote` opens the location in `storage.remote`, if that is set.
pub async fn start_with_remote(
    env: Env,
    config: Config,
    knobs: Knobs,
    open_remote: impl FnOnce(&str) -> Result<Objects, String>,
) -> Result<Running, StartError> {
    let wrong = config
        .validate()
        .into_iter()
        .filter(|finding| finding.level == Level::Error);
    let wrong: Vec<String> = wrong.map(|finding| finding.to_string()).collect();
    if !wrong.is_empty() {
        return Err(StartError::Config(wrong.join("; ")));
    }
    let remote = config
        .storage
        .remote
        .as_deref()
        .map(open_remote)
        .transpose();
    let remote = remote.map_err(|why| StartError::Config(format!("storage.remote: {why}")))?;
    let client_tls = tls::files::LoadedSettings::load(&env, &config.client_tls).await;
    let client_tls = client_tls.map_err(|why| StartError::Config(format!("client_tls: {why}")))?;
    let knobs = apply_config(knobs, &config);
    let listen = async |what, address: &str| {
        env.net
            .listen(address)
            .await
            .map_err(|source| StartError::Listen { what, source })
    };
    let (tasks, metrics) = (env.tasks(), Metrics::new());
    let consensus = tasks.on_consensus();
    let peer_listener = listen_on(&consensus, &env, &config.listen.peer).await;
    let peer_listener = peer_listener.map_err(|source| StartError::Listen {
        what: "peer listener (listen.peer)",
        source,
    })?;
    let memory_bytes = config.limits.memory_bytes_or(rt::budget::DEFAULT_BYTES);
    let budget = Budget::new(&env.clock, memory_bytes);
    let reserved = budget.clone();
    let http_listener = listen("HTTP listener (listen.http)", &config.listen.http).await?;
    let kafka_listener = match &config.listen.kafka {
        Some(address) => Some(listen("Kafka listener (listen.kafka)", address).await?),
        None => None,
    };
    let (mut named_listeners, mut named_addresses) = (Vec::new(), BTreeMap::new());
    for named in config.listen.named_kafka_listeners() {
        let listener = listen("Kafka listener (listen.kafka_listeners)", &named.address).await?;
        let address = named.advertised.unwrap_or_else(|| listener.local_address());
        named_addresses.insert(named.name.clone(), address);
        named_listeners.push((named.name, listener));
    }
    let etcd_listener = match &config.listen.etcd {
        Some(address) => Some(listen("etcd listener (listen.etcd)", address).await?),
        None => None,
    };
    let etcd_address = etcd_listener
        .as_ref()
        .map(|listener| listener.local_address());
    let etcd_options = etcd::Options {
        address: {
            let advertised = config.listen.advertise_etcd.clone();
            advertised.or(etcd_address.clone()).unwrap_or_default()
        },
        limits: config.limits.clone(),
        budget: budget.clone(),
        metrics: metrics.clone(),
        guard: config.guard(),
        watch_progress: knobs.watch_progress,
    };
    let kafka_address = kafka_listener
        .as_ref()
        .map(|listener| listener.local_address());
    let (name, site_settings) = (config.name.clone(), config.site.clone());
    let zone = config.cluster.zone.clone();
    let connections_max = config.limits.connections_max;
    let create_on_use = config.topics.create_on_use;
    let num_partitions = config.topics.num_partitions;
    let transaction_ms_max = config.limits.transaction_ms_max;
    let bytes_max = config.storage.stream_bytes_max;
    let advertise_kafka = config.listen.advertise_kafka.clone();
    let (peer_address, http_address) =
        (peer_listener.local_address(), http_listener.local_address());
    let listen = &config.listen;
    let listen = [&listen.http, &listen.peer]
        .into_iter()
        .chain(&listen.kafka)
        .chain(&listen.etcd);
    let options = api::Options {
        profile: config.profile,
        worker_down: knobs.worker_down,
        listen: listen.cloned().collect(),
        name: config.name.clone(),
        addresses_that_need_auth: config.addresses_that_need_auth(),
        limits: config.limits.clone(),
        budget: budget.clone(),
        guard: config.guard(),
        watch_progress: knobs.watch_progress,
    };

    let backups = backup_schedule::Setup {
        env: env.clone(),
        temp_dir: config.data_dir.join("backup-temp"),
        free_bytes_min: knobs.disk_low_bytes,
        metrics: metrics.clone(),
    };
    let alerts_file = config.data_dir.join(host::datadir::ALERTS_FILE);
    let snapshots = SnapshotReader::new(&env, &tasks, &config.data_dir);
    let Prepared {
        replica,
        handle,
        groups,
        vault,
        tls,
        calls,
    } = control::prepare(Setup {
        env: env.clone(),
        config,
        knobs: knobs.clone(),
        tasks: consensus.clone(),
        metrics: metrics.clone(),
        peer_listener,
    });
    let handle = handle.with_snapshots(snapshots);
    client_tls.install(&tls, &tasks);
    tasks.spawn(manager_api::watches::dispatch(handle.clone()));
    let broker_control = Arc::new(broker_control::BrokerControl::new(handle.clone()));
    let broker = kafka_listener.map(|listener| {
        let address = advertise_kafka.unwrap_or_else(|| listener.local_address());
        let broker = Arc::new(ClusterBroker::start(
            broker::Options {
                listeners: named_addresses,
                bytes_max,
                memory_bytes: memory_bytes as u64,
                create_on_use,
                num_partitions,
                zone,
                address,
                remote,
            },
            &env,
            &tasks,
            broker_control.clone(),
            groups.clone(),
            metrics.clone(),
            &knobs,
        ));
        let accounts = Arc::new(kafka_accounts::ClusterAccounts(handle.clone()));
        let limits = Limits {
            transaction_ms_max,
            connections_max,
            ..Limits::default()
        };
        let context = Context::new(Arc::clone(&broker), accounts, &env, limits);
        let context = context.with_observer(kafka_observer(metrics.clone(), env.clock.clone()));
        let server = kafka::Server::new(context, &budget, tasks.clone());
        serve_kafka(&tasks, server, listener, named_listeners, handle.clone());
        broker
    });
    if broker.is_none() {
        tasks.spawn(broker::run_without_listener(
            broker_control,
            env.clock.clone(),
        ));
    }
    let streams = broker
        .clone()
        .map(|broker| broker as Arc<dyn kafka::Broker>);
    let notifications = api::serve(
        &env,
        &tasks,
        http_listener,
        handle.clone(),
        streams,
        metrics.clone(),
        options,
    );
    if let Some(listener) = etcd_listener {
        etcd::serve(&env, &tasks, listener, handle.clone(), etcd_options);
    }
    let (clock, rngs) = (env.clock.clone(), env.rngs.clone());
    tasks.spawn(site::run(
        env.clone(),
        tasks.clone(),
        knobs.clone(),
        site_settings.copy_bytes_per_s,
        handle.clone(),
        broker.clone(),
        metrics.clone(),
    ));
    tasks.spawn(site::hook::run(
        env.clone(),
        handle.clone(),
        name,
        site_settings,
    ));
    tasks.spawn(manager::repair::run(handle.clone()));
    tasks.spawn(manager::run(env, knobs, handle.clone(), metrics, calls));
    tasks.spawn(manager_api::security::key_distribution::run(
        clock,
        handle.clone(),
        vault.clone(),
    ));
    tasks.spawn(manager_api::security::certificates::run(
        handle.clone(),
        vault,
        tls,
        http_address.clone(),
    ));
    let (exit_sender, ended) = oneshot::channel();
    consensus.detach(async move {
        // Maybe nobody waits for the end.
        drop(exit_sender.send(replica.run().await));
    });
    Ok(Running {
        budget: reserved,
        backups,
        handle,
        groups,
        broker,
        http_address,
        peer_address,
        kafka_address,
        etcd_address,
        ended,
        notifications,
        alerts_file,
        tasks,
        rngs,
    })
}

/// Opens a listener on the executor of `tasks`, which then gets the events of its sockets.
async fn listen_on(
    tasks: &TaskGroup,
    env: &Env,
    address: &str,
) -> std::io::Result<Box<dyn Listener>> {
    let (net, address, (opened, listener)) =
        (env.net.clone(), address.to_owned(), oneshot::channel());
    // If nobody waits any more, the listener is closed again.
    tasks.spawn(async move { drop(opened.send(net.listen(&address).await)) });
    listener.await.map_err(std::io::Error::other)?
}

fn kafka_observer(metrics: Metrics, clock: rt::Clock) -> kafka::server::Observer {
    Box::new(
        move |operation: &'static str, code: i16, took: Duration, client: &str| {
            metrics.observe_kafka(operation, code, took);
            metrics.record_if_slow(&clock, took, || {
                let waits = matches!(operation, "Fetch" | "JoinGroup" | "SyncGroup");
                (!waits).then(|| telemetry::slow::Request {
                    protocol: "kafka",
                    operation,
                    client: client.to_owned(),
                    code: code.into(),
                    ..Default::default()
                })
            });
        },
    )
}

/// Answers Kafka clients.
fn serve_kafka(
    tasks: &TaskGroup,
    server: kafka::Server,
    mut listener: Box<dyn Listener>,
    mut named_listeners: Vec<(String, Box<dyn Listener>)>,
    handle: Handle,
) {
    let (mut status, group) = (handle.subscribe_status(), tasks.clone());
    tasks.spawn(async move {
        // Before the node runs, it knows neither the topics nor the auth mode. It may have missed
        // a change of the mode while it was down. Clients wait.
        let has_started =
            |status: &Status| matches!(status.condition, Condition::Running | Condition::Removed);
        if status.wait_for(has_started).await.is_err() {
            return;
        }
        let read = || handle.read_cluster(Consistency::Linearizable, None);
        while read().await.is_err() {
            // A removed manager never learns them. Its clients must try their next broker.
            if status.borrow().condition == Condition::Removed {
                close_waiting(&mut listener, &handle).await;
                for (_, listener) in &mut named_listeners {
                    close_waiting(listener, &handle).await;
                }
            }
            handle.clock().sleep(RETRY_PAUSE).await;
        }
        for (name, listener) in named_listeners {
            group.spawn(server.clone().run(Some(name), listener));
        }
        server.run(None, listener).await;
    });
}

/// Closes the connections in the listen backlog, and those that arrive during a short time.
async fn close_waiting(listener: &mut Box<dyn Listener>, handle: &Handle) {
    let closing = async { while listener.accept().await.is_ok() {} };
    _ = handle.clock().timeout(RETRY_PAUSE, closing).await;
}

/// Shrinks the buffers that are outside the clients' budget of `memory_bytes`, so that together
/// they stay below it. The defaults fit a budget of 256 MiB.
fn fit_to_memory(knobs: &mut Knobs, memory_bytes: usize) {
    const BUFFER_BYTES_MIN: usize = 4 << 20;
    let eighth = (memory_bytes / 8).max(BUFFER_BYTES_MIN);

    knobs.store_cache_bytes = knobs.store_cache_bytes.min(eighth as u64);
    knobs.store_memtable_bytes = knobs.store_memtable_bytes.min(eighth);
    knobs.uncommitted_bytes_max = knobs.uncommitted_bytes_max.min(2 * eighth as u64);
}

/// Overrides knobs that the configuration sets.
fn apply_config(mut knobs: Knobs, config: &Config) -> Knobs {
    let memory_bytes = config.limits.memory_bytes_or(rt::budget::DEFAULT_BYTES);
    fit_to_memory(&mut knobs, memory_bytes);

    if let Some(entries) = config.storage.snapshot_entries {
        knobs.snapshot_entries = entries;
    }
    if let Some(bytes) = config.storage.disk_low_bytes {
        knobs.disk_low_bytes = bytes;
    }
    if let Some(ms) = config.storage.history_ms {
        knobs.history_age = std::time::Duration::from_millis(ms);
    }
    if let Some(bytes) = config.storage.history_bytes {
        knobs.history_bytes = bytes;
    }
    if let Some(bytes) = config.storage.cache_bytes {
        knobs.store_cache_bytes = bytes;
    }
    if let Some(ms) = config.workers.down_after_ms {
        knobs.worker_down = std::time::Duration::from_millis(ms);
    }
    knobs
}
