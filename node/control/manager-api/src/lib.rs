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
pub mod publisher;
mod refusal;
pub mod repair;
mod restart;
pub mod security;
pub mod site;
mod status_metrics;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod watches;

pub use namespaces::NamespaceStatus;
pub use refusal::refusal;
pub use security::authentication::CheckedState;
pub use security::put_secret::check_secret;

use crate::backup::SnapshotReader;
use crate::last_seen::LastSeen;
use crate::publisher::Subscriber;
use crate::security::vault::Vault;
use access::AuthMode;
use base::error::{Code, Error, Leader};
use base::feature_level::Release;
use base::member::Member;
use base::records::JsonCommand;
use base::sync::lock;
use base::types::Consistency;
use base::types::{
    ClusterId, ClusterOrigin, Incarnation, Index, LeaseId, NodeId, Revision, Role, Term,
};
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

/// A member and its replication progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    #[serde(flatten)]
    pub member: Member,
    /// Role as far as known: leader, follower (a voter) or learner.
    pub role: Role,
    /// Last entry that the member is known to have; only the leader knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub match_index: Option<Index>,
    /// Entries that the member lacks of the leader's log; only the leader knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_lag: Option<u64>,
    /// True if the leader has received messages from the member recently; only the leader knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active: Option<bool>,
    /// The member's program; none while this node is not connected to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    /// Why this node cannot connect to the member although it reaches it, such as a certificate
    /// that is not accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

/// A lease, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    pub id: LeaseId,
    /// Time to live that was granted, milliseconds.
    pub ttl_ms: u64,
    /// Time until it expires, milliseconds, if it is not renewed. The whole time to live in a
    /// list of leases, and if the leader does not answer.
    pub remaining_ms: u64,
    /// Its keys, if a single lease was requested.
    pub keys: Vec<bytes::Bytes>,
}

/// Whether the node can serve requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Condition {
    /// Opens its data, or waits for the other founding members.
    Starting { waiting_for: String },
    /// Takes part in the cluster.
    Running,
    /// Its durable state is lost or corrupt. It does not vote, and waits to be admitted as a
    /// learner.
    Rejoining { reason: String },
    /// It bootstrapped a cluster on its own, although an older cluster has it as a member. It
    /// refuses writes.
    Contested {
        /// The cause and what to do.
        reason: String,
    },
    /// Removed from the cluster.
    Removed,
    /// Stopped serving: its disk failed or an invariant broke.
    Poisoned { reason: String },
    /// Shuts down gracefully.
    Stopping,
}

/// Status of a node, published whenever it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    pub cluster_id: ClusterId,
    /// None until known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<ClusterOrigin>,
    pub id: NodeId,
    pub name: String,
    pub incarnation: Incarnation,
    pub condition: Condition,
    pub role: Role,
    pub term: Term,
    /// Current leader; zero if unknown.
    pub leader: NodeId,
    pub commit_index: Index,
    pub applied_index: Index,
    pub last_index: Index,
    pub first_index: Index,
    pub revision: Revision,
    /// History below this revision is compacted.
    pub compacted_revision: Revision,
    /// The first revision that can be watched.
    #[serde(skip)]
    pub history_from: Revision,
    /// The keys of built-in services, in the order of their prefixes. Up to a second old.
    #[serde(skip)]
    pub namespaces: Arc<Vec<NamespaceStatus>>,
    /// Number of keys in the applied state.
    pub key_count: u64,
    /// True if keys cannot be written: during an import, or while another site is the primary.
    #[serde(skip)]
    pub is_passive: bool,
    /// Feature level in the applied state.
    pub feature_level: u32,
    /// Size of the applied state on disk, bytes.
    pub store_bytes: u64,
    /// Members in the applied state.
    pub members: Vec<MemberStatus>,
    /// True while writes are refused because the disk is nearly full.
    pub read_only: bool,
    /// True while a write to a log, or to the store, has not ended for some seconds.
    pub is_disk_stalled: bool,
    /// True while this node has heard a leader for some seconds without a connection to it.
    pub cannot_call_leader: bool,
    /// Why the last snapshot could not be written or fetched from the leader; none if all is well.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_snapshot: Option<String>,
    /// Why this node has lost the log of its partitions; all its replicas are closed then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions_lost: Option<String>,
    /// Why an older cluster may have this node as a member, if the callers that suggest it have
    /// proven nothing. Unlike [`Condition::Contested`], this stops no writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub older_cluster: Option<String>,
    /// Elections since the start of this node.
    pub elections: u64,
    /// Digest of the state at `applied_index`, hex.
    pub state_hash: String,
}

impl Status {
    pub fn member(&self, id: NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.member.id == id.0)
    }

    /// The leader with its addresses, if known.
    pub fn leader_info(&self) -> Option<Leader> {
        let known = self.member(self.leader)?;
        Some(Leader {
            id: self.leader,
            name: known.member.name.clone(),
            http: known.member.http.clone(),
        })
    }

    /// Whether `node` is this manager, or one to which it is connected.
    pub fn is_connected(&self, node: NodeId) -> bool {
        let member = self.member(node);
        node == self.id || member.is_some_and(|member| member.release.is_some())
    }

    /// The error for requests to a manager that was removed from the cluster; none for a member.
    pub fn removed_error(&self) -> Option<Error> {
        if self.condition != Condition::Removed {
            return None;
        }
        let others = self.members.iter().map(|member| &member.member);
        let others = others.filter(|member| member.id != self.id.0);
        let others: Vec<&str> = others.map(|member| member.http.as_str()).collect();
        let message = format!("manager {} was removed from the cluster", self.name);
        let hint = format!("stop it, and use the other managers: {}", others.join(", "));
        Some(Error::new(Code::NoLeader, message).hint(hint))
    }
}

/// The HTTP addresses of all managers.
pub fn manager_addresses(status: &Status) -> Vec<String> {
    let members = status.members.iter();
    members.map(|member| member.member.http.clone()).collect()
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
    /// Reads snapshot files for backups; none in tests without a node.
    snapshots: Option<SnapshotReader>,
    /// None on a node that runs no scheduled backups.
    storage_checker: Arc<Mutex<Option<backup::StorageChecker>>>,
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
            snapshots: None,
            storage_checker: Arc::default(),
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
