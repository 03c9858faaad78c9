//! Methods for keys, leases, sessions and the cluster. For every other operation, use
//! [`Client::call`].

use super::watch::Watch;
use super::{Client, ResponseOf};
use api_types::cluster::{ClusterAnswer, ManagersHealthAnswer};
use api_types::header::ConsistencyName;
use api_types::kv::{DeleteAnswer, GetAnswer, LeaseAnswer, LeaseRequest, PutAnswer, RangeAnswer};
use api_types::operation::Response as _;
use api_types::operations::{
    DeleteKey, GetKey, GetRange, GrantLease, KeepLease, OpenSession, PutKey, ShowCluster,
    ShowManagersHealth, ShowMetrics, Transact, WatchKeys,
};
use api_types::params::{
    AFTER_KEY, CONSISTENCY, COUNT_ONLY, END, IF_ABSENT, IF_MOD_REVISION, IF_VERSION, KEY,
    KEYS_ONLY, LEASE, LEASE_ID, MAX_AGE_MS, PREFIX, PREV, RANGE_LIMIT, REVISION, START,
    WATCHED_KEY,
};
use api_types::txn::{TxnAnswer, TxnRequest};
use api_types::{Call, Operation};
use base::error::{Code, Error};
use base::types::{Consistency, LeaseId, Revision, SessionId};
use bytes::Bytes;

/// Preconditions and options of a put or delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Write only if the key has this version.
    pub if_version: Option<u64>,
    /// Write only if the key was last modified at this revision.
    pub if_mod_revision: Option<Revision>,
    /// Write only if the key does not exist.
    pub if_absent: bool,
    /// Lease to attach to the key (only for puts).
    pub lease: Option<LeaseId>,
    /// Whether to return the previous record.
    pub prev: bool,
}

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Range {
    All,
    Key(Bytes),
    /// All keys with this prefix.
    Prefix(Bytes),
    /// From the first key (inclusive) to the second (exclusive). An empty second key means no end.
    Span(Bytes, Bytes),
}

/// Options of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    pub consistency: Consistency,
    /// Revision to read at; `None` for the latest one.
    pub revision: Option<Revision>,
}

impl Default for ReadOptions {
    fn default() -> Self {
        ReadOptions {
            consistency: Consistency::Linearizable,
            revision: None,
        }
    }
}

/// Which part of a range to return.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Maximum number of records; `None` for the server's limit.
    pub limit: Option<u64>,
    /// Only keys after this one.
    pub after: Option<Bytes>,
    /// Return keys without values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
}

impl Client {
    pub async fn put(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        conditions: WriteOptions,
    ) -> Result<PutAnswer, Error> {
        let call = Call::<PutKey>::new().with(&KEY, key_of(key)?);
        let call = conditions.add_to(call).with_some(&LEASE, conditions.lease);
        self.call(call.body(&value.into())).await
    }

    /// Reads `key`; `None` if the key does not exist.
    pub async fn get(&self, key: &[u8], reading: ReadOptions) -> Result<Option<GetAnswer>, Error> {
        let call = Call::<GetKey>::new().with(&KEY, key_of(key)?);
        absent_is_none(self.call(reading.add_to(call)).await)
    }

    pub async fn delete(
        &self,
        key: &[u8],
        conditions: WriteOptions,
    ) -> Result<DeleteAnswer, Error> {
        let call = Call::<DeleteKey>::new().with(&KEY, key_of(key)?);
        self.call(conditions.add_to(call)).await
    }

    pub async fn range(
        &self,
        range: &Range,
        page: &Page,
        reading: ReadOptions,
    ) -> Result<RangeAnswer, Error> {
        let call = range.add_to(Call::<GetRange>::new());
        let call = call
            .with_some(&AFTER_KEY, page.after.clone())
            .with_some(&RANGE_LIMIT, page.limit)
            .with(&KEYS_ONLY, page.keys_only)
            .with(&COUNT_ONLY, page.count_only);
        self.call(reading.add_to(call)).await
    }

    pub async fn txn(&self, txn: &TxnRequest) -> Result<TxnAnswer, Error> {
        self.call(Call::<Transact>::new().body(txn)).await
    }

    pub async fn grant_lease(&self, ttl_ms: u64) -> Result<LeaseAnswer, Error> {
        let call = Call::<GrantLease>::new().body(&LeaseRequest { ttl_ms });
        self.call(call).await
    }

    pub async fn keep_lease(&self, id: LeaseId) -> Result<LeaseAnswer, Error> {
        self.call(Call::<KeepLease>::new().with(&LEASE_ID, id))
            .await
    }

    /// Opens a session for use outside this client. The client opens its own sessions itself.
    pub async fn open_session(&self) -> Result<SessionId, Error> {
        // If the response is lost, a second session is opened. The cluster drops the unused one
        // after a while.
        let answer = Box::pin(self.call(Call::<OpenSession>::new())).await?;
        Ok(answer.id)
    }

    /// Watches a range, starting at revision `from`, or with the next change.
    pub async fn watch(&self, range: &Range, from: Option<Revision>) -> Result<Watch, Error> {
        let call = Call::<WatchKeys>::new();
        let call = match range {
            Range::Key(key) => call.with(&WATCHED_KEY, key.clone()),
            other => other.add_to(call),
        };
        Watch::open(self.clone(), call, from).await
    }

    /// The cluster as seen by the node at `endpoint`.
    pub async fn cluster_at(&self, endpoint: &str) -> Result<ClusterAnswer, Error> {
        self.read_at(endpoint, Call::<ShowCluster>::new()).await
    }

    /// What needs attention in the cluster, as the node at `endpoint` sees it.
    pub async fn cluster_health(&self, endpoint: &str) -> Result<ManagersHealthAnswer, Error> {
        self.read_at(endpoint, Call::<ShowManagersHealth>::new())
            .await
    }

    /// Metrics of the node at `endpoint`, in the Prometheus text format.
    pub async fn metrics(&self, endpoint: &str) -> Result<String, Error> {
        self.read_at(endpoint, Call::<ShowMetrics>::new()).await
    }

    /// Sends a read once, to `endpoint` only, and parses the response, whatever its status.
    async fn read_at<O: Operation>(
        &self,
        endpoint: &str,
        call: Call<O>,
    ) -> Result<ResponseOf<O>, Error> {
        let endpoint = super::bare_address(endpoint);
        let limit = self.0.options.timeout;
        let raw = self.send_to(&endpoint, &call.into(), limit).await?;
        O::Response::decode(&raw.body)
    }
}

/// Converts a `NotFound` error to `None`.
fn absent_is_none<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.code == Code::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

impl WriteOptions {
    fn add_to<O: Operation>(self, call: Call<O>) -> Call<O> {
        call.with_some(&IF_VERSION, self.if_version)
            .with_some(&IF_MOD_REVISION, self.if_mod_revision)
            .with(&IF_ABSENT, self.if_absent)
            .with(&PREV, self.prev)
    }
}

impl Range {
    fn add_to<O: Operation>(&self, call: Call<O>) -> Call<O> {
        match self {
            Range::All => call,
            Range::Key(key) => {
                let end = Bytes::from([&key[..], &[0]].concat());
                call.with(&START, key.clone()).with(&END, end)
            }
            Range::Prefix(prefix) => call.with(&PREFIX, prefix.clone()),
            Range::Span(start, end) if end.is_empty() => call.with(&START, start.clone()),
            Range::Span(start, end) => call.with(&START, start.clone()).with(&END, end.clone()),
        }
    }
}

impl ReadOptions {
    fn add_to<O: Operation>(self, call: Call<O>) -> Call<O> {
        let call = match self.consistency {
            Consistency::Linearizable => call,
            Consistency::Local => call.with(&CONSISTENCY, ConsistencyName::Local),
            Consistency::Bounded { max_age } => {
                let ms = u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX);
                let call = call.with(&CONSISTENCY, ConsistencyName::Bounded);
                call.with(&MAX_AGE_MS, ms)
            }
        };
        call.with_some(&REVISION, self.revision)
    }
}

fn key_of(key: &[u8]) -> Result<Bytes, Error> {
    match key {
        [] => Err(Error::new(Code::InvalidArgument, "the key is empty")),
        key => Ok(Bytes::copy_from_slice(key)),
    }
}
