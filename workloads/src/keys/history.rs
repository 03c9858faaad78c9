//! What the clients have sent and received, in one form for both APIs.
//!
//! Requests use etcd's messages, which can express nearly everything that the HTTP API can. An
//! [`Operation`] is one logical request, however often it was retried. All times are virtual.

use super::{INSERTED_PREFIX, prefix_end};
use base::sync::lock;
use base::types::SessionId;
use bytes::Bytes;
use client::WriteOptions;
use etcd::messages::{self as pb, KeyValue};
use scenarios::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Collects the history of all clients of a run. Clones share it.
#[derive(Clone, Default)]
pub struct HistoryRecorder(Arc<Mutex<History>>);

impl HistoryRecorder {
    pub fn lock(&self) -> MutexGuard<'_, History> {
        lock(&self.0)
    }

    pub fn read<T>(&self, look: impl FnOnce(&History) -> T) -> T {
        look(&self.lock())
    }
}

#[derive(Clone, Debug, Default)]
pub struct History {
    /// In the order in which they ended.
    pub operations: Vec<Operation>,
    pub watches: Vec<Watch>,
    /// Sessions that have passed sequence number 2, and since when.
    pub sessions: Vec<(SessionId, Duration)>,
    /// On a copy of another cluster: stand-ins for the operations on that cluster's leases.
    pub inherited: Vec<Operation>,
    /// Responses that are wrong in any state of the cluster.
    pub violations: Vec<Failure>,
    /// Acknowledged writes of the measured clients: time of request and response, nanoseconds.
    pub acknowledged: Vec<(u64, u64)>,
    /// Errors of the measured clients, by code.
    pub errors: BTreeMap<String, u64>,
    /// The message of the first error of each code.
    pub first_errors: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default)]
pub struct Operation {
    /// The number of the client's host.
    pub client: u64,
    pub id: u64,
    pub called: Duration,
    /// When the client had the response, or gave up.
    pub returned: Duration,
    pub is_measured: bool,
    pub api: Api,
    pub role: Role,
    pub request: Request,
    /// Preconditions of a put or delete over HTTP.
    pub conditions: WriteOptions,
    /// Most keys that a range delete over HTTP removes.
    pub delete_limit: Option<u64>,
    /// Makes a read over HTTP a bounded one.
    pub max_age: Option<Duration>,
    /// The process that has responded, if the client knows it.
    pub source: Option<Process>,
    pub outcome: Outcome,
}

/// A manager's name, and how often it has been started.
pub type Process = (String, u64);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Api {
    #[default]
    Http,
    Etcd,
}

/// The API key of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    #[default]
    Admin,
    /// Reads the keys with the prefixes `k` and `lock-`.
    Reader,
    /// Reads and writes the keys with the prefix `k1`, and reads those with `k0`.
    Tenant,
    /// Has no API key.
    Anonymous,
}

#[derive(Clone, Debug, Default)]
pub enum Request {
    Kv(pb::Operation),
    Compact(i64),
    /// The cluster chooses the id if it is zero.
    Grant(Lease),
    Renew(Lease),
    Revoke(Lease),
    TimeToLive {
        lease: Lease,
        with_keys: bool,
    },
    #[default]
    Leases,
    /// With the id of the key.
    RevokeApiKey(Role, String),
    /// The checksum of all keys at a revision.
    Hash(i64),
    /// For a lock if it has no value.
    Campaign(pb::CampaignRequest),
    Unlock(Bytes),
    Proclaim(pb::LeaderKey, Bytes),
    Resign(pb::LeaderKey),
    Leader(Bytes),
    /// The next message to an observer of an election, whose last one had the revision `after`.
    Observe {
        name: Bytes,
        after: Option<i64>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub id: i64,
    pub ttl: Duration,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Outcome {
    Ok(Response),
    /// Not applied, for a reason that the model must confirm.
    Rejected(Rejection),
    /// Not applied, because the cluster was unavailable.
    Refused,
    /// It may have been applied, or may still be.
    #[default]
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    Invalid,
    Forbidden,
    Precondition,
    KeyNotFound,
    Compacted,
    FutureRevision,
    LeaseNotFound,
    LeaseExists,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Response {
    /// The revision after the request, if the response states it.
    pub revision: Option<i64>,
    /// The log entry of a write, if the response states it.
    pub index: Option<u64>,
    /// How stale a read may be, if the response states it.
    pub age: Option<Duration>,
    /// It is the stored response of a session.
    pub is_replayed: bool,
    /// The session has stored it without its records.
    pub is_partial: bool,
    pub reply: Reply,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Reply {
    #[default]
    Done,
    Range {
        kvs: Vec<KeyValue>,
        more: bool,
        count: i64,
    },
    Put {
        prev: Option<KeyValue>,
        /// Version and create revision; only over HTTP.
        written: Option<(i64, i64)>,
    },
    Delete {
        deleted: i64,
        prev: Vec<KeyValue>,
        more: bool,
    },
    Txn {
        succeeded: bool,
        /// Each with the revision in its header; zero if it has none.
        steps: Vec<(i64, Reply)>,
    },
    Lease(Lease),
    TimeToLive {
        lease: Lease,
        left: Duration,
        keys: Vec<Bytes>,
    },
    Leases(Vec<i64>),
    Hash(u32),
    /// A lock has only the key.
    Elected(pb::LeaderKey),
    Leader(Option<KeyValue>),
}

/// One watch. A client that resumes it begins another one.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    pub api: Api,
    pub role: Role,
    /// Its start revision is filled in when the first response tells it.
    pub request: pb::WatchCreateRequest,
    /// The processes that may be serving it; none once it has ended.
    pub sources: Vec<Process>,
    pub updates: Vec<(Duration, Update)>,
    /// The client has sent such a request, and has no response yet.
    pub awaits_progress: bool,
    pub awaits_cancellation: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Update {
    /// A deletion has version zero. Over HTTP, `prev` has only its `mod_revision`.
    Event {
        kv: KeyValue,
        prev: Option<KeyValue>,
    },
    /// The client has all events up to this revision, and may resume after it.
    Complete(i64),
    Rejected(Rejection),
}

/// An acknowledged write of [`Kind::Insert`](super::Kind::Insert) or
/// [`Kind::InsertTxn`](super::Kind::InsertTxn).
#[derive(Clone, Debug)]
pub struct Insert {
    /// The new key.
    pub key: String,
    /// All keys that it has put, with the new one.
    pub puts: BTreeSet<String>,
    pub deletes: BTreeSet<String>,
    pub index: u64,
    pub revision: u64,
    /// Whether an earlier attempt was applied, and the session has responded.
    pub is_replayed: bool,
    pub sent: Duration,
    pub acknowledged: Duration,
}

impl History {
    /// In the order of their acknowledgements.
    pub fn inserts(&self) -> impl Iterator<Item = Insert> {
        self.operations.iter().filter_map(Insert::of)
    }
}

impl Insert {
    /// Whether `kvs`, which are sorted, have the key as this write has created it.
    pub fn is_in(&self, kvs: &[KeyValue]) -> bool {
        let found = kvs.binary_search_by(|kv| kv.key[..].cmp(self.key.as_bytes()));
        found.is_ok_and(|at| kvs[at].mod_revision as u64 == self.revision)
    }

    fn of(operation: &Operation) -> Option<Insert> {
        let response = operation.response()?;
        let executed = match (&operation.request, &response.reply) {
            (Request::Kv(pb::Operation::Txn(txn)), Reply::Txn { succeeded, .. }) => {
                steps(if *succeeded {
                    &txn.success
                } else {
                    &txn.failure
                })
                .collect()
            }
            (Request::Kv(request), _) => vec![request],
            _ => return None,
        };

        let text = |key: &Bytes| String::from_utf8_lossy(key).into_owned();
        let (mut puts, mut deletes) = (BTreeSet::new(), BTreeSet::new());
        for step in executed {
            match step {
                pb::Operation::Put(put) => puts.insert(text(&put.key)),
                pb::Operation::DeleteRange(delete) => deletes.insert(text(&delete.key)),
                _ => false,
            };
        }

        let key = puts.iter().find(|key| key.starts_with(INSERTED_PREFIX))?;
        Some(Insert {
            key: key.clone(),
            puts,
            deletes,
            index: response.index?,
            revision: response.revision? as u64,
            is_replayed: response.is_replayed,
            sent: operation.called,
            acknowledged: operation.returned,
        })
    }
}

impl Operation {
    pub fn response(&self) -> Option<&Response> {
        match &self.outcome {
            Outcome::Ok(response) => Some(response),
            _ => None,
        }
    }

    pub fn revision(&self) -> Option<i64> {
        self.response()?.revision
    }

    pub fn has_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Refused | Outcome::Unknown)
    }

    pub(super) fn may_be_applied(&self) -> bool {
        matches!(self.outcome, Outcome::Ok(_) | Outcome::Unknown)
    }

    pub fn is_put(&self) -> bool {
        matches!(self.request, Request::Kv(pb::Operation::Put(_)))
    }

    /// Whether it is a put, a delete, or a transaction with one of them.
    pub fn is_write(&self) -> bool {
        let writes = |leaf: &&pb::Operation| !matches!(leaf, pb::Operation::Range(_));
        matches!(&self.request, Request::Kv(request) if leaves(request).iter().any(writes))
    }

    /// Whether the client accepts a stale response.
    pub(super) fn is_serializable(&self) -> bool {
        let accepts = |step: &pb::Operation| matches!(step, pb::Operation::Range(range) if range.serializable);
        match &self.request {
            Request::Kv(pb::Operation::Txn(txn)) => {
                let mut all = steps(&txn.success).chain(steps(&txn.failure)).peekable();
                all.peek().is_some() && all.all(accepts)
            }
            Request::Kv(request) => accepts(request),
            Request::Hash(_) | Request::Observe { after: Some(_), .. } => true,
            _ => false,
        }
    }
}

impl Outcome {
    pub(super) fn ok(revision: Option<i64>, reply: Reply) -> Outcome {
        Outcome::Ok(Response {
            revision,
            reply,
            ..Response::default()
        })
    }
}

impl Reply {
    pub(super) fn has_changes(&self) -> bool {
        match self {
            Reply::Put { .. } | Reply::Delete { deleted: 1.., .. } => true,
            Reply::Txn { steps, .. } => steps.iter().any(|(_, step)| step.has_changes()),
            _ => false,
        }
    }
}

impl Role {
    pub(super) fn may_read(self, start: &[u8], end: &[u8]) -> bool {
        match self {
            Role::Admin => true,
            Role::Reader => covers(b"k", start, end) || covers(b"lock-", start, end),
            Role::Tenant => covers(b"k0", start, end) || covers(b"k1", start, end),
            Role::Anonymous => false,
        }
    }

    pub(super) fn may_write(self, start: &[u8], end: &[u8]) -> bool {
        self == Role::Admin || self == Role::Tenant && covers(b"k1", start, end)
    }
}

fn covers(prefix: &[u8], start: &[u8], end: &[u8]) -> bool {
    start.starts_with(prefix) && end != [0] && *end <= *prefix_end(prefix)
}

pub(super) fn steps(branch: &[pb::RequestOp]) -> impl Iterator<Item = &pb::Operation> {
    branch.iter().filter_map(|step| step.request.as_ref())
}

pub(super) fn branch(steps: impl IntoIterator<Item = pb::Operation>) -> Vec<pb::RequestOp> {
    let wrap = |step| pb::RequestOp {
        request: Some(step),
    };
    steps.into_iter().map(wrap).collect()
}

/// The ranges, puts and deletes in all branches of a request.
pub(super) fn leaves(request: &pb::Operation) -> Vec<&pb::Operation> {
    match request {
        pb::Operation::Txn(txn) => {
            let all = steps(&txn.success).chain(steps(&txn.failure));
            all.flat_map(leaves).collect()
        }
        leaf => vec![leaf],
    }
}
