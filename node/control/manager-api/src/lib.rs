//! The in-process API of a manager, on which its HTTP, etcd and Kafka servers, its background jobs
//! and the simulator are built.
//!
//! A [`Handle`] is a cloneable sender to the bounded request queue of the control group. Every call
//! returns: with a response, or with an [`Error`] that states whether the command may have taken
//! effect. The other modules are the services that all protocols share on top of it.
//!
//! Reading order:
//!
//! - The handle: [`Status`], [`Request`] and [`Handle`], here; [`publisher`], the applied state;
//!   [`memory`], requests within a client's memory budget; `refusal`, errors of rejected commands.
//! - [`watches`]: delivers changes of keys to their watchers.
//! - [`security`]: secrets, certificates and authentication.
//! - Operations: `members`, `restart`, [`repair`], [`backup`], and [`site`] for standby sites.
//! - Monitoring: `status_metrics`, and [`last_seen`], the last contact with each worker.
//!
//! This crate has no Raft code: the crate `control` receives the requests and executes them.

pub mod backup;
pub mod last_seen;
mod members;
pub mod memory;
mod namespaces;
pub mod points;
pub mod publisher;
mod refusal;
pub mod repair;
mod restart;
pub mod security;
pub mod site;
mod status;
mod status_metrics;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod watches;

pub use namespaces::NamespaceStatus;
pub use refusal::refusal;
pub use security::authentication::CheckedState;
pub use security::put_secret::check_secret;
pub use status::{Condition, LeaseStatus, MemberStatus, Status, manager_addresses};

use crate::backup::SnapshotReader;
use crate::last_seen::LastSeen;
use crate::publisher::Subscriber;
use crate::security::vault::Vault;
use access::AuthMode;
use base::error::{Code, Error};
use base::records::JsonCommand;
use base::sync::lock;
use base::types::{Consistency, Index, LeaseId, NodeId, Revision};
use identity::{Peer, Subject, TrustBundle};
use kv::command::{Get, GetDone, Txn, TxnDone};
use kv::site::{Feed, FeedQuery};
use kv::{HistoryQuery, WatchBatch};
use rt::budget::Reservation;
use rt::{Clock, Instant, Reply};
use serde::Serialize;
use state::command::{ClusterOp, Command, Done, Op, Outcome};
use state::{ClusterState, MemberChange};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::snapshot::SnapshotInfo;
use tls::Tls;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

/// Freshness of a read response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ReadFreshness {
    /// Revision that the response reflects.
    pub revision: Revision,
    /// Last entry applied on the responding node.
    pub applied_index: Index,
    /// Upper bound of the response's age, milliseconds; none for linearizable reads and if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
}

/// Receives the reply to a call. Called exactly once.
pub type Answer = Box<dyn FnOnce(Result<worker_protocol::Reply, Error>) + Send>;

/// A call from a worker or a manager, queued for the manager task.
pub struct QueuedCall {
    pub call: worker_protocol::Call,
    pub answer: Answer,
}

/// A request to the replica. Public so that the HTTP server can be tested without a node.
#[derive(Debug)]
pub enum Request {
    /// Commits and applies `command`; forwards it to the leader if necessary.
    Propose {
        command: Command,
        /// After this time the outcome is unknown.
        deadline: Instant,
        reply: Reply<Outcome>,
    },
    Read {
        query: Get,
        consistency: Consistency,
        deadline: Instant,
        /// See [`memory::cover`].
        memory: Option<Reservation>,
        reply: Reply<(GetDone, ReadFreshness)>,
    },
    /// As `Read`, for a transaction that only reads.
    ReadTxn {
        query: Txn,
        consistency: Consistency,
        deadline: Instant,
        memory: Option<Reservation>,
        reply: Reply<(TxnDone, ReadFreshness)>,
    },
    /// Reads the history from a revision on, from this node's own store.
    History {
        query: HistoryQuery,
        memory: Option<Reservation>,
        /// Sent immediately, with an empty batch, if nothing is newer.
        reply: Reply<WatchBatch>,
    },
    /// Reads leases from this node's own store.
    Leases {
        /// None for all.
        id: Option<LeaseId>,
        /// Empty if there is no such lease.
        reply: Reply<Vec<LeaseStatus>>,
    },
    /// Reads for a site, from this node's own store.
    SiteFeed {
        query: FeedQuery,
        reply: Reply<Feed>,
    },
    /// Changes the membership.
    Change {
        change: MemberChange,
        deadline: Instant,
        /// Id of the member that was changed or added.
        reply: Reply<NodeId>,
    },
    /// For `cluster verify` and automatic repair.
    Repair(repair::RepairRequest),
    /// Calls a manager on behalf of a worker.
    Dispatch {
        /// The manager; none for the leader.
        to: Option<NodeId>,
        call: Box<worker_protocol::Call>,
        deadline: Instant,
        reply: Reply<worker_protocol::Reply>,
    },
    /// Takes a snapshot.
    Snapshot {
        /// Sent when the snapshot is durable.
        reply: Reply<SnapshotInfo>,
    },
    /// Reads applied entries from this node's log.
    ReadLog {
        /// The first one.
        from: Index,
        reply: Reply<LogEntries>,
    },
    /// Shuts down gracefully.
    Stop { reason: String },
}

/// Applied entries of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEntries {
    /// Protobuf messages of Raft, each after its length. Empty if nothing is newer.
    pub encoded: Vec<u8>,
    /// The last entry that this node has applied.
    pub applied: Index,
}

/// Interface of a running node.
#[derive(Clone)]
pub struct Handle {
    /// Queue of the replica.
    requests: mpsc::Sender<Request>,
    /// Places in that queue for reads of history.
    history_permits: Arc<Semaphore>,
    watches: Arc<Mutex<watches::Registry>>,
    status: watch::Receiver<Status>,
    /// The applied state.
    cluster: Subscriber,
    /// Last contact of the workers that call this node.
    last_seen: LastSeen,
    /// Encrypts and decrypts secrets; none in tests without a node.
    vault: Option<Vault>,
    /// Accepts TLS; none in tests without a node.
    tls: Option<Tls>,
    /// Whose requests these are, for events; empty for the cluster itself.
    user: Arc<str>,
    /// See [`Command::grants`].
    grants: bytes::Bytes,
    /// See [`Command::fence`].
    fence: u64,
    /// Reads snapshot files for backups; none in tests without a node.
    snapshots: Option<SnapshotReader>,
    /// None on a node that runs no scheduled backups.
    storage_checker: Arc<Mutex<Option<backup::StorageChecker>>>,
    /// None on such a node, too.
    point_reader: Arc<Mutex<Option<Arc<dyn points::PointReader>>>>,
    clock: Clock,
    /// Timeout of requests that set none.
    timeout: Duration,
    /// Renders the node's metrics as Prometheus text.
    metrics: std::sync::Arc<dyn Fn() -> String + Send + Sync>,
    restart: restart::Restart,
    /// When a leader last confirmed that the applied permissions are current.
    permissions_confirmed_at: Arc<Mutex<Option<Instant>>>,
    /// A time of the log, and when this node has first seen it.
    log_time: Arc<Mutex<(Instant, u64)>>,
    site_lease: Arc<Mutex<Option<site::SiteLease>>>,
}

impl Handle {
    /// `timeout` applies to requests that set none.
    pub fn new(
        requests: mpsc::Sender<Request>,
        status: watch::Receiver<Status>,
        cluster: Subscriber,
        clock: Clock,
        timeout: Duration,
        metrics: std::sync::Arc<dyn Fn() -> String + Send + Sync>,
    ) -> Self {
        Handle {
            history_permits: watches::history::permits(&requests),
            watches: Arc::default(),
            requests,
            status,
            cluster,
            last_seen: LastSeen::default(),
            vault: None,
            tls: None,
            user: Arc::from(""),
            grants: bytes::Bytes::new(),
            fence: 0,
            snapshots: None,
            storage_checker: Arc::default(),
            point_reader: Arc::default(),
            clock,
            timeout,
            metrics,
            restart: restart::Restart::default(),
            permissions_confirmed_at: Arc::default(),
            log_time: Arc::default(),
            site_lease: Arc::default(),
        }
    }

    pub fn with_vault(self, vault: Vault) -> Self {
        Handle {
            vault: Some(vault),
            ..self
        }
    }

    pub fn with_tls(self, tls: Tls) -> Self {
        Handle {
            tls: Some(tls),
            ..self
        }
    }

    pub fn with_snapshots(self, snapshots: SnapshotReader) -> Self {
        Handle {
            snapshots: Some(snapshots),
            ..self
        }
    }

    /// A handle for requests of this user. Events of its commands have the name.
    pub fn for_user(&self, user: &str) -> Self {
        Handle {
            user: Arc::from(user),
            ..self.clone()
        }
    }

    /// The state machine refuses the commands of this handle that claim more than `grants` allow.
    pub fn limited_to(self, grants: &identity::Grants) -> Self {
        let has_field = self.borrow_status().feature_level >= base::feature_level::V0_3;
        if !has_field || fleet::claims::Claims::are_unlimited(grants) {
            return self;
        }

        let json = serde_json::to_vec(grants).expect("grants are a list of strings");
        Handle {
            grants: json.into(),
            ..self
        }
    }

    /// The state machine refuses the commands of this handle once `attempt` has ended.
    pub fn fenced_by(self, attempt: u64) -> Self {
        Handle {
            fence: attempt,
            ..self
        }
    }

    /// None in tests without a node.
    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Whether requests need permissions. Until a manager knows the setting of a new cluster, it
    /// follows the configuration with which the cluster was created.
    pub fn auth_mode(&self) -> AuthMode {
        let access = Arc::clone(&self.cluster.cluster.borrow().access.settings);
        if access.is_set {
            return access.mode;
        }
        let status = self.status.borrow();
        let created = status.created.as_ref();
        if created.is_some_and(|created| created.requires_auth) {
            AuthMode::Required
        } else {
            AuthMode::Off
        }
    }

    /// The CAs whose certificates the cluster accepts; none before there is one.
    pub fn trust(&self) -> Option<TrustBundle> {
        let cluster = self.status.borrow().cluster_id;
        let state = self.cluster.cluster.borrow();
        state.access.usable_ca().map(|record| record.trust(cluster))
    }

    /// Whether the holder of a certificate was removed, or the certificate revoked, as far as this
    /// node knows.
    pub fn is_revoked(&self, peer: &Peer) -> bool {
        let is_removed = match peer.identity.subject {
            Subject::Manager(id) => self.status.borrow().member(id).is_none(),
            Subject::Worker(_) | Subject::User(_) => false,
        };
        is_removed || self.cluster.cluster.borrow().access.is_revoked(peer)
    }

    pub fn vault(&self) -> Result<&Vault, Error> {
        self.vault
            .as_ref()
            .ok_or_else(|| Error::new(Code::Internal, "this node has no vault for secrets"))
    }

    /// Last contact of the workers that call this node.
    pub fn last_seen(&self) -> &LastSeen {
        &self.last_seen
    }

    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// The status without a copy. The replica waits until it is dropped.
    pub fn borrow_status(&self) -> watch::Ref<'_, Status> {
        self.status.borrow()
    }

    /// The error for requests, if this manager was removed from the cluster.
    pub fn removed_error(&self) -> Option<Error> {
        self.status.borrow().removed_error()
    }

    /// The current log time, milliseconds. API keys and tokens expire by it. It stays ahead of the
    /// wall clocks if a leader's clock was ahead once, so it is no date: see the view's calendar.
    pub fn log_time_ms(&self) -> u64 {
        let (now, newest_ms) = (self.clock.now(), self.cluster.cluster.borrow().newest_ms());
        let mut known = lock(&self.log_time);
        let passed = u64::try_from(now.since(known.0).as_millis()).unwrap_or(u64::MAX);
        let mut log_ms = known.1.saturating_add(passed);
        if newest_ms > log_ms {
            (*known, log_ms) = ((now, newest_ms), newest_ms);
        }
        self.clock.wall_ms().max(log_ms)
    }

    /// Subscribes to changes of the status.
    pub fn subscribe_status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// The state that this node has applied.
    pub fn cluster(&self) -> Arc<ClusterState> {
        Arc::clone(&self.cluster.cluster.borrow())
    }

    /// Waits until this node has loaded its state after its start. Until then the state is empty or
    /// outdated, and says nothing about permissions.
    pub async fn wait_until_loaded(&self, timeout: Option<Duration>) -> Result<(), Error> {
        if self.is_loaded() {
            return Ok(());
        }
        let mut loaded = self.cluster.loaded.clone();
        let waiting = loaded.wait_for(|loaded| *loaded);
        let limit = timeout.unwrap_or(self.timeout);
        match self.clock.timeout(limit, waiting).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::new(Code::ShuttingDown, "this node is stopping")),
            Err(_) => {
                let message = "this manager is still starting, and has not loaded its state";
                let error = Error::new(Code::Timeout, message);
                Err(error.hint("retry later, or use another manager"))
            }
        }
    }

    /// Whether this node has loaded its state.
    pub fn is_loaded(&self) -> bool {
        *self.cluster.loaded.borrow()
    }

    /// Subscribes to changes of the state.
    pub fn subscribe_cluster(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.cluster.cluster.clone()
    }

    /// Notifies about changes of the fleet's workers or their assignments.
    pub fn subscribe_workers(&self) -> watch::Receiver<()> {
        self.cluster.workers.clone()
    }

    /// The state, as fresh as `consistency` requires.
    pub async fn read_cluster(
        &self,
        consistency: Consistency,
        timeout: Option<Duration>,
    ) -> Result<(Arc<ClusterState>, ReadFreshness), Error> {
        // A read without a key, only for its freshness: the state is published before reads of the
        // same applied index are served.
        let query = Get {
            key: bytes::Bytes::from_static(&[0]),
            count_only: true,
            ..Get::default()
        };
        let (_, stamp) = self.read_state(query, consistency, timeout).await?;
        Ok((self.cluster(), stamp))
    }

    /// Commits and applies a command of a subject. A refusal is an error.
    pub async fn command(
        &self,
        command: &dyn JsonCommand,
        timeout: Option<Duration>,
    ) -> Result<(base::records::CommandResult, Outcome), Error> {
        let json = command.to_json();
        let op = Op::Cluster(ClusterOp { json });
        let command = Command {
            op: Some(op),
            user: self.user.to_string(),
            grants: self.grants.clone(),
            fence: self.fence,
            ..Command::default()
        };
        let mut outcome = self.propose(command, timeout).await?;
        match outcome.done.take() {
            Some(Done::Cluster(done)) => match serde_json::from_slice(&done.json) {
                Ok(done) => Ok((done, outcome)),
                Err(error) => {
                    let message = format!("the outcome cannot be decoded: {error}");
                    Err(Error::new(Code::Internal, message).with_unknown_outcome())
                }
            },
            Some(Done::Refused(refused)) => Err(refusal(refused)),
            other => {
                let message = format!("unexpected outcome {other:?}");
                Err(Error::new(Code::Internal, message).with_unknown_outcome())
            }
        }
    }

    /// Calls the manager `to`, or the leader's manager. A worker's call to the leader is recorded
    /// as contact with this node.
    pub async fn dispatch(
        &self,
        to: Option<NodeId>,
        call: worker_protocol::Call,
        timeout: Option<Duration>,
    ) -> Result<worker_protocol::Reply, Error> {
        let deadline = self.deadline(timeout);
        if to.is_none() {
            let now = self.clock.now();
            self.last_seen
                .record(&call, &self.cluster.cluster.borrow(), now);
        }
        let call = Box::new(call);
        self.send_request(deadline, true, |reply| Request::Dispatch {
            to,
            call,
            deadline,
            reply,
        })
        .await
    }

    /// The node's metrics in Prometheus text format.
    pub fn metrics_text(&self) -> String {
        (self.metrics)()
    }

    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// As [`Handle::read`], whatever the role of the site.
    async fn read_state(
        &self,
        query: Get,
        consistency: Consistency,
        timeout: Option<Duration>,
    ) -> Result<(GetDone, ReadFreshness), Error> {
        let deadline = self.deadline(timeout);
        self.send_request(deadline, false, |reply| Request::Read {
            query,
            consistency,
            deadline,
            memory: None,
            reply,
        })
        .await
    }

    /// The lease with this id or, without one, all leases, as far as this node has applied them.
    pub async fn leases(&self, id: Option<LeaseId>) -> Result<Vec<LeaseStatus>, Error> {
        let deadline = self.deadline(None);
        self.send_request(deadline, false, |reply| Request::Leases { id, reply })
            .await
    }

    /// Reads applied entries from `from` on, as many as fit into a response.
    pub async fn read_log(&self, from: Index) -> Result<LogEntries, Error> {
        let deadline = self.deadline(None);
        self.send_request(deadline, false, |reply| Request::ReadLog { from, reply })
            .await
    }

    /// Takes a snapshot; returns when it is durable.
    pub async fn snapshot(&self) -> Result<SnapshotInfo, Error> {
        let deadline = self.clock.now().plus(Duration::from_secs(600));
        self.send_request(deadline, false, |reply| Request::Snapshot { reply })
            .await
    }

    /// Deadline after `timeout`, or after the default timeout.
    pub fn deadline(&self, timeout: Option<Duration>) -> Instant {
        self.clock.now().plus(timeout.unwrap_or(self.timeout))
    }

    /// Sends a request to the replica and waits for the response until `deadline`. `writes`:
    /// without a response the request may still have taken effect.
    async fn send_request<T>(
        &self,
        deadline: Instant,
        writes: bool,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        match self.requests.try_send(request(reply)) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => return Err(overloaded()),
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(stopping_error(false)),
        }
        let wait = deadline.since(self.clock.now());
        match self.clock.timeout(wait, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(stopping_error(writes)),
            Err(_) => Err(timeout_error(wait, writes)),
        }
    }
}

/// The request queue is full.
fn overloaded() -> Error {
    Error::new(
        Code::Overloaded,
        "too many requests are waiting on this node",
    )
    .hint("try again in a moment, or use another node")
}

/// The replica has ended.
fn stopping_error(outcome_unknown: bool) -> Error {
    let mut error = Error::new(Code::ShuttingDown, "this node is stopping")
        .hint("use another node of the cluster");
    error.outcome_unknown = outcome_unknown;
    error
}

/// No response in time.
fn timeout_error(waited: Duration, outcome_unknown: bool) -> Error {
    let mut error = Error::new(Code::Timeout, format!("no response within {waited:.1?}"));
    error.outcome_unknown = outcome_unknown;
    error
}
