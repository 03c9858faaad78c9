//! The clients of a run. Each one carries out random operations, one after the other, and records
//! the results.
//!
//! Every write has a unique value, which makes the checks as strict as possible. Writes are sent
//! without a session, so that an unknown outcome stays unknown, or with a session, so that the
//! client library may retry. All times are from one clock that all clients share.

mod connector;
mod grpc;
mod large;
mod through_etcd;
mod watcher;

pub use grpc::GrpcClient;
pub use through_etcd::watch_through_etcd;
pub use watcher::{to_watch_step, watch_keys};

use crate::check::WatchRecord;
use crate::history::{
    Compare, Consistency, Entry, Expect, Input, Key, Operation, Output, ReadMark, TxnOp, TxnResult,
    ValueId,
};
use crate::salt::Salted;
use api_types::header::ReadHeader;
use api_types::kv::Record;
use api_types::txn;
use api_types::txn::TxnRequest;
use base::error::Error;
use client::{Client, Options, ReadOptions, WriteOptions};
use connector::Connector;
use rand::Rng;
use rt::{Clock, Env, TaskGroup};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Part of the error of a write whose place in the log a snapshot has taken. It has no code of its
/// own. If the node changes these words, the scenario `refused-but-done` misses its probe.
const COVERED_BY_SNAPSHOT: &str = "a snapshot replaced the entries";

/// Kinds of operations, with the names that scenarios use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A write without a session.
    Put,
    Get,
    /// A delete without a session.
    Delete,
    /// A compare-and-set transaction over two keys.
    Txn,
    /// A write in a session, retried until it has succeeded.
    SessionPut,
    /// A read that states its maximum age.
    BoundedGet,
    /// A read of a node's local state.
    LocalGet,
    /// A key with a lease: granted, renewed a few times, then left to expire.
    Lease,
    /// A range read in pages, all at one revision; then again at an earlier one.
    Pages,
    /// A transaction that writes many large values.
    Batch,
    /// A write that returns the previous value. It goes to a random node, which forwards it.
    Swap,
}

impl Kind {
    /// All kinds with their names in scenarios.
    pub const NAMES: [(&'static str, Kind); 11] = [
        ("put", Kind::Put),
        ("get", Kind::Get),
        ("delete", Kind::Delete),
        ("txn", Kind::Txn),
        ("session_put", Kind::SessionPut),
        ("bounded_get", Kind::BoundedGet),
        ("local_get", Kind::LocalGet),
        ("lease", Kind::Lease),
        ("pages", Kind::Pages),
        ("batch", Kind::Batch),
        ("swap", Kind::Swap),
    ];

    /// Finds a kind by its name.
    pub fn from_name(name: &str) -> Option<Kind> {
        let known = Self::NAMES.iter().find(|(known, _)| *known == name);
        known.map(|(_, kind)| *kind)
    }

    pub fn name(self) -> &'static str {
        let known = Self::NAMES.iter().find(|(_, kind)| *kind == self);
        known.map_or("", |(name, _)| name)
    }
}

/// Settings of a client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientConfig {
    /// Kinds with their weights; at least one.
    pub mix: BTreeMap<Kind, u32>,
    /// Number of different keys.
    pub keys: u32,
    /// Shortest and longest pause between two operations.
    pub pause: (Duration, Duration),
    /// Timeout of one operation.
    pub timeout: Duration,
    /// Minimum length of a written value, bytes. Values are padded with spaces.
    pub value_len: usize,
    /// Times at which clients are busy, on the shared clock; empty for always.
    pub busy: Vec<(Duration, Duration)>,
    /// Factor for longer pauses outside of the busy times.
    pub calm_factor: u32,
    /// Factor by which leases are shorter; at least 1.
    pub speedup: u32,
}

impl ClientConfig {
    /// Returns the factor for a pause that begins at `now`.
    pub fn pause_factor(&self, now: Duration) -> u32 {
        let within = |(from, to): &(Duration, Duration)| (*from..*to).contains(&now);
        if self.busy.is_empty() || self.busy.iter().any(within) {
            1
        } else {
            self.calm_factor.max(1)
        }
    }

    /// Formats a value.
    fn text(&self, value: ValueId) -> String {
        // `value_id` ignores the trailing spaces. The width in `format!` has only 16 bits.
        let number = value.0.to_string();
        let padding = " ".repeat(self.value_len.saturating_sub(number.len()));
        number + &padding
    }
}

/// Collects the history of all clients of a run. Clones share the same history.
#[derive(Clone, Default)]
pub struct HistoryRecorder(Arc<Mutex<ClientHistory>>);

/// The history of all clients of a run.
#[derive(Clone, Debug, Default)]
pub struct ClientHistory {
    /// Operations, in the order in which they ended.
    pub operations: Vec<Operation>,
    /// Messages to watchers.
    pub watches: Vec<WatchRecord>,
    /// Acknowledged writes: time of the call and of the answer, nanoseconds.
    pub acknowledged: Vec<(u64, u64)>,
    /// Leases with their renewals and reads.
    pub leases: Vec<LeaseRecord>,
    /// Operations that ended in an error, by code.
    pub errors: BTreeMap<String, u64>,
    /// The message of the first error of each code.
    pub first_errors: BTreeMap<String, String>,
    /// Number of requests that clients abandoned because the node did not answer and another one
    /// became leader.
    pub failovers: u64,
    /// Number of writes that waited at a deposed leader when it accepted a snapshot.
    pub covered_by_snapshot: u64,
    /// Longest time that a measured write took, with or without success, nanoseconds.
    pub slowest_write_ns: u64,
}

/// One lease, as its client saw it.
#[derive(Clone, Debug)]
pub struct LeaseRecord {
    /// The key with the lease.
    pub key: String,
    /// Time to live, nanoseconds.
    pub ttl_ns: u64,
    /// When the last successful renewal was sent, nanoseconds.
    pub renewed_ns: u64,
    /// When the last linearizable read that found the key was sent, nanoseconds.
    pub seen_ns: Option<u64>,
    /// When the first linearizable read that did not find the key was answered, nanoseconds.
    pub gone_ns: Option<u64>,
}

impl HistoryRecorder {
    /// Returns a copy of the history so far.
    pub fn history(&self) -> ClientHistory {
        self.0
            .lock()
            .expect("no client panics while it holds the lock")
            .clone()
    }

    pub fn read<T>(&self, look: impl FnOnce(&ClientHistory) -> T) -> T {
        self.write(|history| look(history))
    }

    fn write<T>(&self, note: impl FnOnce(&mut ClientHistory) -> T) -> T {
        note(
            &mut self
                .0
                .lock()
                .expect("no client panics while it holds the lock"),
        )
    }
}

/// Returns how often the node with this index was started. The applied revision never falls between
/// two starts, but may be lower after a restart.
pub type StartCounts = Arc<dyn Fn(usize) -> u64 + Send + Sync>;

/// The shared clock of the run, nanoseconds.
pub type SharedClock = Arc<dyn Fn() -> u64 + Send + Sync>;

pub struct Driver {
    pub number: u64,
    connector: Connector,
    /// Clients without and with sessions.
    plain: Client,
    sessions: Client,
    /// One client for each node, for reads that must come from a known node.
    by_node: Vec<Client>,
    /// Clock for pauses.
    clock: Clock,
    /// The shared clock.
    shared: SharedClock,
    /// Number of starts of each node.
    start_counts: StartCounts,
    config: ClientConfig,
    rng: Salted,
    /// Where results are recorded.
    recorder: HistoryRecorder,
    next: u64,
    /// Last seen version of each key, for compare-and-set.
    seen: BTreeMap<String, u64>,
    /// Whether its writes count for the measures of availability.
    is_measured: bool,
}

impl Driver {
    /// Creates a client of the cluster at `endpoints`.
    #[expect(
        clippy::too_many_arguments,
        reason = "each is an independent part of the client's environment"
    )]
    pub fn new(
        number: u64,
        env: &Env,
        tasks: &TaskGroup,
        endpoints: Vec<String>,
        config: ClientConfig,
        shared: SharedClock,
        start_counts: StartCounts,
        recorder: HistoryRecorder,
    ) -> Self {
        let connector = Connector {
            number,
            env: env.clone(),
            tasks: tasks.clone(),
            endpoints,
            timeout: config.timeout,
        };
        let (plain, sessions, by_node) = connector.clients(&Options::default());
        Driver {
            number,
            connector,
            plain,
            sessions,
            by_node,
            clock: env.clock.clone(),
            shared,
            start_counts,
            rng: Salted::new(&env.rngs, &format!("client {number}")),
            config,
            recorder,
            next: 0,
            seen: BTreeMap::new(),
            is_measured: true,
        }
    }

    /// Runs operations until `until` returns true.
    pub async fn run(self, until: impl Fn() -> bool) {
        self.run_with_credentials(Options::default, until).await;
    }

    /// As [`Driver::run`]. Each operation uses the API key and the authority in the options that
    /// `current` returns before it.
    pub async fn run_with_credentials(
        mut self,
        current: impl Fn() -> Options,
        until: impl Fn() -> bool,
    ) {
        let mut used = (None, None);
        while !until() {
            let options = current();
            let credentials = (options.api_key.clone(), options.authority);
            if credentials != used {
                used = credentials;
                self.record_failovers();
                (self.plain, self.sessions, self.by_node) = self.connector.clients(&options);
            }
            self.step().await;
            self.pause().await;
        }
        self.record_failovers();
    }

    fn record_failovers(&self) {
        let failovers = self.plain.failovers() + self.sessions.failovers();
        self.recorder
            .write(|history| history.failovers += failovers);
    }

    async fn pause(&mut self) {
        let (low, high) = self.config.pause;
        let pause = self.rng.random_range(low..=high);
        let now = Duration::from_nanos((self.shared)());
        self.clock
            .sleep(pause * self.config.pause_factor(now))
            .await;
    }

    fn draw_key(&mut self) -> String {
        format!("k{}", self.rng.random_range(0..self.config.keys.max(1)))
    }

    /// Runs one random operation.
    async fn step(&mut self) {
        let kind = self.draw_kind();
        let key = self.draw_key();
        match kind {
            Kind::Put => self.put(key, false).await,
            Kind::SessionPut => self.put(key, true).await,
            Kind::Get => self.get(key).await,
            Kind::Delete => self.delete(key).await,
            Kind::Txn => self.txn(key).await,
            Kind::BoundedGet => self.stale(key, Consistency::Bounded).await,
            Kind::LocalGet => self.stale(key, Consistency::Local).await,
            Kind::Lease => self.lease().await,
            Kind::Pages => self.pages().await,
            Kind::Batch => self.batch().await,
            Kind::Swap => self.swap(key).await,
        }
    }

    /// Draws a kind by weight.
    fn draw_kind(&mut self) -> Kind {
        let total: u32 = self.config.mix.values().sum();
        let mut left = self.rng.random_range(0..total.max(1));
        for (kind, weight) in &self.config.mix {
            if left < *weight {
                return *kind;
            }
            left -= weight;
        }
        Kind::Get
    }

    /// Starts an operation. Returns its number, the unique value for its write, and the call time.
    fn begin(&mut self) -> (u64, ValueId, u64) {
        self.next += 1;
        (
            self.next,
            ValueId(self.number * 1_000_000 + self.next),
            (self.shared)(),
        )
    }

    /// Records a completed operation.
    fn end(&self, id: u64, call_ns: u64, input: Input, output: Output) {
        let now = (self.shared)();
        let known = !matches!(output, Output::Unknown);
        let wrote = matches!(
            output,
            Output::PutOk { .. }
                | Output::DeleteOk { .. }
                | Output::TxnOk {
                    succeeded: true,
                    ..
                }
        );
        let return_ns = known.then_some(now);
        let operation = Operation {
            client: self.number,
            id,
            call_ns,
            return_ns,
            input,
            output,
        };
        self.recorder.write(|history| {
            if wrote && self.is_measured {
                history.acknowledged.push((call_ns, now));
            }
            if self.is_measured && !operation.input.writes().is_empty() {
                history.slowest_write_ns = history.slowest_write_ns.max(now - call_ns);
            }
            history.operations.push(operation);
        });
    }

    /// Sends a transaction.
    async fn send_txn(&mut self, request: &TxnRequest) -> Output {
        match self.plain.txn(request).await {
            Ok(answer) => Output::TxnOk {
                succeeded: answer.succeeded,
                revision: answer.place.revision.0,
                results: answer.results.iter().map(txn_result).collect(),
            },
            Err(error) => self.write_outcome(&error),
        }
    }

    /// Converts the error of a write to an outcome.
    fn write_outcome(&self, error: &Error) -> Output {
        self.count_error(error);
        if error.outcome_unknown {
            Output::Unknown
        } else {
            Output::Refused
        }
    }

    fn count_error(&self, error: &Error) {
        let unknown = if error.outcome_unknown {
            " (outcome unknown)"
        } else {
            ""
        };
        let code = format!("{:?}{unknown}", error.code);
        self.recorder.write(|history| {
            let first = history.first_errors.entry(code.clone());
            first.or_insert_with(|| error.to_string());
            *history.errors.entry(code).or_default() += 1;
            history.covered_by_snapshot += u64::from(error.message.contains(COVERED_BY_SNAPSHOT));
        });
    }

    async fn put(&mut self, key: String, in_session: bool) {
        let (id, value, call_ns) = self.begin();
        let client = if in_session {
            &self.sessions
        } else {
            &self.plain
        };
        let text = self.config.text(value);
        let output = match client
            .put(key.as_bytes(), text, WriteOptions::default())
            .await
        {
            Ok(answer) => {
                self.seen.insert(key.clone(), answer.done.version);
                Output::PutOk {
                    revision: answer.place.revision.0,
                    version: answer.done.version,
                    create_revision: answer.done.create_revision.0,
                }
            }
            Err(error) => self.write_outcome(&error),
        };
        let input = Input::Put {
            key: Key(key),
            value,
            expect: Expect::Any,
        };
        self.end(id, call_ns, input, output);
    }

    async fn get(&mut self, key: String) {
        let (id, _, call_ns) = self.begin();
        match self.plain.get(key.as_bytes(), ReadOptions::default()).await {
            Ok(answer) => {
                let entry = answer.and_then(|answer| to_entry(&answer.record));
                if let Some(entry) = entry {
                    self.seen.insert(key.clone(), entry.version);
                }
                let consistency = Consistency::Linearizable;
                let input = Input::Get {
                    key: Key(key),
                    consistency,
                };
                self.end(id, call_ns, input, Output::Value { entry, mark: None });
            }
            // A failed read proves nothing.
            Err(error) => self.count_error(&error),
        }
    }

    /// A read of one node's state, which may be stale.
    async fn stale(&mut self, key: String, consistency: Consistency) {
        let (id, _, call_ns) = self.begin();
        let node = self.rng.random_range(0..self.by_node.len());
        let level = match consistency {
            Consistency::Bounded => base::types::Consistency::Bounded {
                max_age: Duration::from_millis(500),
            },
            _ => base::types::Consistency::Local,
        };
        let reading = ReadOptions {
            consistency: level,
            revision: None,
        };
        let start_count = (self.start_counts)(node);
        match self.by_node[node].get(key.as_bytes(), reading).await {
            // If the node restarted during the read, the answer may be from before or after the
            // restart.
            Ok(Some(_)) if (self.start_counts)(node) != start_count => {}
            Ok(Some(answer)) => {
                let mark = Some(to_read_mark(node as u64, start_count, &answer.fresh));
                let entry = to_entry(&answer.record);
                let input = Input::Get {
                    key: Key(key),
                    consistency,
                };
                self.end(id, call_ns, input, Output::Value { entry, mark });
            }
            // An answer for a missing key has no revision to check.
            Ok(None) => {}
            Err(error) => self.count_error(&error),
        }
    }

    async fn delete(&mut self, key: String) {
        let (id, _, call_ns) = self.begin();
        let output = match self
            .plain
            .delete(key.as_bytes(), WriteOptions::default())
            .await
        {
            Ok(answer) => Output::DeleteOk {
                existed: answer.done.deleted > 0,
                revision: answer.place.revision.0,
            },
            Err(error) => self.write_outcome(&error),
        };
        self.end(
            id,
            call_ns,
            Input::Delete {
                key: Key(key),
                expect: Expect::Any,
            },
            output,
        );
    }

    /// Writes the key and a second key if the first still has the version last seen. Otherwise
    /// reads it.
    async fn txn(&mut self, key: String) {
        let (id, value, call_ns) = self.begin();
        let version = self.seen.get(&key).copied().unwrap_or(0);
        let twin = format!("{key}-twin");
        let put = |key: &str| {
            txn::TxnOp::Put(txn::PutStep {
                key: Some(key.to_owned()),
                value: Some(self.config.text(value)),
                ..txn::PutStep::default()
            })
        };
        let get = txn::TxnOp::Get(txn::RangeStep {
            key: Some(key.clone()),
            ..txn::RangeStep::default()
        });
        let request = TxnRequest {
            compare: vec![txn::Compare {
                key: Some(key.clone()),
                target: txn::TargetName::Version,
                number: Some(version),
                ..txn::Compare::default()
            }],
            success: vec![put(&key), put(&twin)],
            failure: vec![get],
        };
        let output = self.send_txn(&request).await;
        let write = |key: &str| TxnOp::Put {
            key: Key(key.to_owned()),
            value,
        };
        let expect = if version == 0 {
            Expect::Absent
        } else {
            Expect::Version(version)
        };
        let input = Input::Txn {
            compares: vec![Compare {
                key: Key(key.clone()),
                expect,
            }],
            then: vec![write(&key), write(&twin)],
            otherwise: vec![TxnOp::Get { key: Key(key) }],
        };
        self.end(id, call_ns, input, output);
    }

    /// Creates a key with its own lease, renews the lease a few times and waits until the key is
    /// deleted. The key must exist while the lease is renewed in time, and must be deleted
    /// afterwards.
    async fn lease(&mut self) {
        let (id, _, _) = self.begin();
        let key = format!("lease-{}-{id}", self.number);
        let ttl_ms = self.rng.random_range(1_500..3_000_u64) / u64::from(self.config.speedup);
        let ttl = Duration::from_millis(ttl_ms);
        let sent = (self.shared)();
        let Ok(lease) = self.plain.grant_lease(ttl_ms).await else {
            return;
        };
        let conditions = WriteOptions {
            lease: Some(lease.id),
            ..WriteOptions::default()
        };
        if self
            .plain
            .put(key.as_bytes(), "held", conditions)
            .await
            .is_err()
        {
            return;
        }
        let ttl_ns = u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX);
        let mut note = LeaseRecord {
            key,
            ttl_ns,
            renewed_ns: sent,
            seen_ns: None,
            gone_ns: None,
        };
        for _ in 0..self.rng.random_range(0..3) {
            self.clock.sleep(ttl / 3).await;
            let sent = (self.shared)();
            if self.plain.keep_lease(lease.id).await.is_ok() {
                note.renewed_ns = sent;
            }
            self.check_lease(&mut note).await;
        }
        // The first read is just before the end, where it shows a lease that is a little too short.
        let nearly_over_ns = note.renewed_ns + ttl_ns * 19 / 20;
        let first = Duration::from_nanos(nearly_over_ns.saturating_sub((self.shared)()));
        for pause in std::iter::once(first).chain([ttl / 4; 30]) {
            if note.gone_ns.is_some() {
                break;
            }
            self.clock.sleep(pause).await;
            self.check_lease(&mut note).await;
        }
        self.recorder.write(|history| history.leases.push(note));
    }

    /// Reads a key with a lease and records the result.
    async fn check_lease(&self, note: &mut LeaseRecord) {
        let sent = (self.shared)();
        match self
            .plain
            .get(note.key.as_bytes(), ReadOptions::default())
            .await
        {
            Ok(Some(_)) => note.seen_ns = Some(sent),
            Ok(None) if note.gone_ns.is_none() => note.gone_ns = Some((self.shared)()),
            _ => {}
        }
    }
}

/// Converts a record.
pub fn to_entry(record: &Record) -> Option<Entry> {
    Some(Entry {
        value: value_id(record.value.as_deref()?),
        version: record.version,
        create_revision: record.create_revision.0,
        mod_revision: record.mod_revision.0,
    })
}

/// The id of a value: the number in its text, or a hash of the text.
fn value_id(text: &str) -> ValueId {
    text.trim_end()
        .parse()
        .map_or_else(|_| ValueId::of_bytes(text.as_bytes()), ValueId)
}

/// Converts the freshness fields of an answer.
fn to_read_mark(node: u64, start_count: u64, fresh: &ReadHeader) -> ReadMark {
    ReadMark {
        node,
        connection: start_count,
        applied_revision: fresh.revision.0,
        age_ns: fresh.age_ms.map(|ms| ms * 1_000_000),
    }
}

/// Converts the result of one operation in a transaction.
fn txn_result(result: &txn::TxnResult) -> TxnResult {
    match result {
        txn::TxnResult::Put(done) => TxnResult::Put {
            version: done.version,
            create_revision: done.create_revision.0,
        },
        txn::TxnResult::Delete(done) => TxnResult::Delete {
            existed: done.deleted > 0,
        },
        txn::TxnResult::Get(done) => TxnResult::Get(done.kvs.first().and_then(to_entry)),
    }
}
