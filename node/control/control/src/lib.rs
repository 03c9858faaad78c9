//! The control group: the Raft group that every manager has, with the duties of a manager, and the
//! event loop that drives it and the other groups of the `host`.
//!
//! Reading order: [`prepare`], here; [`startup`], how a node finds its identity and its cluster;
//! `event_loop` with `inputs`, their order; `group`, requests of clients, members, leases and
//! status; [`forwarded`], what followers ask the leader.
//!
//! # Limitations
//!
//! All founding members must be up together once to bootstrap a cluster. (Raft needs only a
//! majority, but each member's incarnation must be known, because the protection against lost disks
//! depends on it.)

mod event_loop;
pub mod forwarded;
mod group;
mod inputs;
pub mod startup;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use group::control_state;

use base::config::{Config, is_unspecified_address};
use base::knobs::Knobs;
use base::types::{ClusterId, Incarnation, Index, NodeId, Revision, Role, Term};
use host::groups::GroupRequest;
use host::{Ended, Groups, datadir};
use identity::Peer;
use manager_api::publisher::Publisher;
use manager_api::security::certificates::Issuer;
use manager_api::security::vault::Vault;
use manager_api::{Condition, Handle, QueuedCall, Request, Status};
use rt::net::BoxFuture;
use rt::net::Listener;
use rt::{Env, TaskGroup};
use startup::join_certificate::{self, JoinIssuer};
use std::sync::Arc;
use std::time::Duration;
use telemetry::Metrics;
use tls::Tls;
use tokio::sync::{mpsc, watch};
use transport::{Addresses, Inbound, PeerPolicy, Security, Transport};

/// Time for clients to get the answers to their last requests when the node stops.
const LAST_ANSWERS_MAX: Duration = Duration::from_secs(1);
const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Everything that the parts of a node share.
#[derive(Clone)]
struct Shared {
    host: host::Shared,
    /// Decides which peers may connect.
    peer_policy: Arc<PeerPolicy>,
    tls: Tls,
    /// Tells the transport what the applied state says about certificates.
    requires_certificates: watch::Sender<Option<bool>>,
    status: Arc<watch::Sender<Status>>,
    /// Publishes the applied cluster state.
    cluster: Arc<Publisher>,
    /// Calls for the manager.
    manager: mpsc::Sender<QueuedCall>,
    /// The reason, once a shutdown was requested.
    stop: watch::Receiver<Option<String>>,
}

impl Shared {
    fn set_condition(&self, condition: Condition) {
        self.status.send_if_modified(|status| {
            let changed = status.condition != condition;
            if changed {
                log_condition(&status.name, &condition);
            }
            status.condition = condition;
            changed
        });
    }

    /// Publishes why an older cluster may have this node as a member, or that nothing suggests it.
    fn set_older_cluster_warning(&self, warning: Option<String>) {
        self.status.send_if_modified(|status| {
            let changed = status.older_cluster != warning;
            if let Some(warning) = warning.as_ref().filter(|_| changed) {
                tracing::error!(node = status.name, "{warning}");
            }
            status.older_cluster = warning;
            changed
        });
    }

    /// Records that the node has failed.
    fn record_failure(&self, reason: &str) -> Ended {
        let ended = self.host.record_failure(reason);
        self.publish_failure(&ended);
        ended
    }

    fn publish_failure(&self, ended: &Ended) {
        let reason = ended.reason.clone();
        self.set_condition(Condition::Poisoned { reason });
    }

    /// The error for requests, if this node was removed from the cluster.
    fn removed_error(&self) -> Option<base::error::Error> {
        self.status.borrow().removed_error()
    }
}

/// What a replica needs.
pub struct Setup {
    pub env: Env,
    pub config: Config,
    pub knobs: Knobs,
    /// The tasks of the node. The replica stops them when it ends.
    pub tasks: TaskGroup,
    pub metrics: Metrics,
    pub peer_listener: Box<dyn Listener>,
}

/// A replica that does not run yet, and what others need of it.
pub struct Prepared {
    pub replica: UnstartedReplica,
    pub handle: Handle,
    /// Creates, uses and removes groups besides the control group.
    pub groups: Groups,
    pub vault: Vault,
    pub tls: Tls,
    /// Calls for the manager task.
    pub calls: mpsc::Receiver<QueuedCall>,
}

/// A replica that does not run yet. Requests to its handle wait.
pub struct UnstartedReplica {
    shared: Shared,
    requests: mpsc::Receiver<Request>,
    group_requests: mpsc::Receiver<GroupRequest>,
    inbox: mpsc::Receiver<Inbound>,
}

/// Prepares a replica and starts its transport.
pub fn prepare(setup: Setup) -> Prepared {
    let Setup {
        env,
        config,
        knobs,
        tasks,
        metrics,
        peer_listener,
    } = setup;
    let (status, status_receiver) = watch::channel(initial_status(&config));
    let (cluster, subscriber) = Publisher::new();
    let (requests, request_queue) = mpsc::channel(knobs.request_queue_len_max);
    let (inbound, inbox) = mpsc::channel(knobs.inbox_len_max);
    let text = metrics.clone();
    let applied = subscriber.cluster.clone();
    let handle = Handle::new(
        requests,
        status_receiver,
        subscriber,
        env.clock.clone(),
        knobs.request_timeout,
        Arc::new(move || text.render()),
    );
    let known = applied.clone();
    let is_revoked = move |peer: &Peer| known.borrow().access.is_revoked(peer);
    let tls = Tls::new(env.clock.clone(), Arc::new(is_revoked));
    let vault = Vault::new(&env, config.data_dir.clone());
    let handle = handle.with_vault(vault.clone()).with_tls(tls.clone());
    let requires_certificates = watch::Sender::new(None);
    let security = Security {
        tls: tls.clone(),
        requires_certificates: requires_certificates.subscribe(),
        issuer: Arc::new(JoinIssuer(Issuer::new(&handle, vault.clone()))),
    };
    let peer_policy = Arc::new(PeerPolicy::default());
    let transport = Transport::start(transport::Setup {
        env: env.clone(),
        knobs: knobs.clone(),
        tasks: tasks.clone(),
        listener: peer_listener,
        policy: Arc::clone(&peer_policy),
        security,
        inbound,
        advertise: advertised_addresses(&config),
    });
    if config.listen.announce_peer {
        transport.announce_address();
    }
    let (manager, calls) = mpsc::channel(knobs.request_queue_len_max);
    let describe_group = move |group| {
        let cluster = applied.borrow();
        let partition = cluster.streams.partitions.get(&group)?;
        Some(format!(
            "partition {} of the topic {}",
            partition.number, partition.topic
        ))
    };
    let host = host::Shared::new(host::Setup {
        env,
        config,
        knobs,
        tasks,
        transport,
        metrics,
        describe_group: Arc::new(describe_group),
    });
    let (groups, group_request_queue) = Groups::new(&host);
    let shared = Shared {
        host,
        peer_policy,
        tls: tls.clone(),
        requires_certificates,
        status: Arc::new(status),
        cluster: Arc::new(cluster),
        manager,
        stop: handle.subscribe_stop(),
    };
    let replica = UnstartedReplica {
        shared,
        requests: request_queue,
        group_requests: group_request_queue,
        inbox,
    };
    Prepared {
        replica,
        handle,
        groups,
        vault,
        tls,
        calls,
    }
}

impl UnstartedReplica {
    /// Runs the replica to its end, and stops the tasks of the node.
    pub fn run(self) -> BoxFuture<'static, Ended> {
        // Unless it is boxed here, the event loop is compiled in each crate that starts a node.
        Box::pin(self.run_to_end())
    }

    async fn run_to_end(self) -> Ended {
        let UnstartedReplica {
            shared,
            requests,
            group_requests,
            inbox,
        } = self;
        let (tasks, clock) = (shared.host.tasks.clone(), shared.host.env.clock.clone());
        let status = Arc::clone(&shared.status);
        let claimed = datadir::lock_data_dir(&shared.host).await;
        let end = match &claimed {
            Ok(_) => {
                join_certificate::use_saved(&shared).await;
                run_node(shared, requests, group_requests, inbox).await
            }
            Err(reason) => shared.record_failure(reason),
        };
        if status.borrow().condition == Condition::Stopping {
            // Clients get the answers to their last requests.
            clock.timeout(LAST_ANSWERS_MAX, tasks.finish()).await.ok();
        }
        tasks.stop().await;
        // Nothing writes any more: another process may use the directory.
        drop(claimed);
        end
    }
}

/// Runs a node to its end: startup and recovery, then the replica.
async fn run_node(
    shared: Shared,
    mut requests: mpsc::Receiver<Request>,
    group_requests: mpsc::Receiver<GroupRequest>,
    mut inbox: mpsc::Receiver<Inbound>,
) -> Ended {
    let booted = match startup::start_up(&shared, &mut requests, &mut inbox).await {
        Ok(booted) => booted,
        Err(startup::StartupAborted::Stopped(reason)) => {
            return Ended {
                reason,
                poisoned: false,
            };
        }
        Err(startup::StartupAborted::Failed(reason)) => return shared.record_failure(&reason),
    };
    shared.host.tasks.spawn(report_conflict(shared.clone()));
    let event_loop =
        event_loop::EventLoop::new(shared.clone(), booted, requests, group_requests, inbox);
    match event_loop {
        Ok(run) => run.run().await,
        Err(reason) => shared.record_failure(&reason),
    }
}

/// Names a former log with writes that the cluster has lost, until an operator deletes it.
async fn report_conflict(shared: Shared) {
    let env = &shared.host.env;
    let thread = env.io_threads.open("conflict");
    loop {
        let dirs = datadir::Dirs::new(&shared.host.config.data_dir);
        match thread.run(move || datadir::conflict::find(&dirs)).await {
            Ok(Ok(found)) => {
                let found = found.map(|dir| dir.display().to_string());
                shared.status.send_if_modified(|status| {
                    std::mem::replace(&mut status.conflicting_log, found.clone()) != found
                });
                if found.is_none() {
                    return;
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, "cannot look for a conflicting log"),
            Err(_) => return,
        }
        env.clock.sleep(CONFLICT_CHECK_INTERVAL).await;
    }
}

/// The addresses that this node advertises to others; an address of all interfaces is left empty.
fn advertised_addresses(config: &Config) -> Addresses {
    let me = config.as_member();
    let dialable = |address: String| {
        if is_unspecified_address(&address) {
            String::new()
        } else {
            address
        }
    };
    Addresses {
        peer: dialable(me.peer),
        http: dialable(me.http),
        etcd: {
            let listen = &config.listen;
            let address = listen.advertise_etcd.as_ref().or(listen.etcd.as_ref());
            address.cloned().map(dialable).unwrap_or_default()
        },
    }
}

/// Logs conditions that need an operator's attention; everything else is logged from the journal.
fn log_condition(node: &str, condition: &Condition) {
    match condition {
        Condition::Starting { waiting_for } => tracing::info!(node, "waiting for {waiting_for}"),
        Condition::Rejoining { reason } => tracing::warn!(node, "not voting: {reason}"),
        Condition::Contested { reason } => tracing::error!(node, "refusing writes: {reason}"),
        Condition::Removed => tracing::warn!(
            node,
            "this node was removed from the cluster: stop it; it can join again with an empty data directory and a new manager token"
        ),
        Condition::Running | Condition::Poisoned { .. } | Condition::Stopping => {}
    }
}

/// The status before anything is known.
fn initial_status(config: &Config) -> Status {
    Status {
        cluster_id: ClusterId(0),
        created: None,
        id: NodeId(0),
        name: config.name.clone(),
        incarnation: Incarnation(0),
        condition: Condition::Starting {
            waiting_for: "the data directory to be opened".to_owned(),
        },
        role: Role::Learner,
        term: Term(0),
        leader: NodeId(0),
        commit_index: Index(0),
        applied_index: Index(0),
        last_index: Index(0),
        first_index: Index(0),
        revision: Revision(0),
        compacted_revision: Revision(0),
        history_from: Revision(1),
        namespaces: Default::default(),
        key_count: 0,
        is_passive: false,
        feature_level: base::feature_level::MIN,
        store_bytes: 0,
        members: Vec::new(),
        read_only: false,
        is_disk_stalled: false,
        cannot_call_leader: false,
        no_snapshot: None,
        partitions_lost: None,
        older_cluster: None,
        conflicting_log: None,
        elections: 0,
        state_hash: String::new(),
    }
}
