//! Draws requests. It remembers what clients have seen, so that conditions often hold, and so that
//! revisions lie near the latest and the compacted one.

use super::check::model::{KEY_BYTES_MAX, TXN_STEPS_MAX, conflict};
use super::history::{Api, History, Lease, Operation, Reply, Request, Role, branch};
use super::{ChangeLog, INSERTED_PREFIX, Kind, Profile, UNBOUNDED, prefix_end};
use crate::salt::Salted;
use base::types::Revision;
use bytes::Bytes;
use etcd::messages::{self as pb, KeyValue, TargetUnion};
use rand::RngExt;
use rand::distr::uniform::{SampleRange, SampleUniform};
use std::collections::BTreeMap;
use std::time::Duration;

/// A whole batch stays below the request limit.
const BATCH_KEYS_MAX: u32 = 48;
const BATCH_VALUE_BYTES_MAX: usize = 16 << 10;
/// Ids that clients choose lie above those that the cluster does.
const CHOSEN_LEASES_FROM: i64 = 1 << 50;
const NEVER_GRANTED: Lease = Lease {
    id: CHOSEN_LEASES_FROM,
    ttl: Duration::from_secs(2),
};

pub(super) struct Generator {
    profile: Profile,
    rng: Salted,
    /// How often this seed uses each option.
    shares: BTreeMap<&'static str, f64>,
    /// Makes values unique.
    counter: i64,
    /// The roles besides the admin whose API keys exist.
    pub(super) roles: Vec<Role>,
    latest: i64,
    compacted: i64,
    seen: BTreeMap<Bytes, KeyValue>,
    leases: Vec<Lease>,
    last_key: Bytes,
    /// Of the request that is being drawn.
    api: Api,
    role: Role,
}

impl Generator {
    pub(super) fn new(profile: Profile, rng: Salted) -> Self {
        Generator {
            counter: if profile.is_measured() { 0 } else { 1_000_000 },
            profile,
            rng,
            shares: BTreeMap::new(),
            roles: Vec::new(),
            latest: 0,
            compacted: 0,
            seen: BTreeMap::new(),
            leases: Vec::new(),
            last_key: "k0".into(),
            api: Api::Http,
            role: Role::Admin,
        }
    }

    /// On a copy, clients still know the leases and the revisions of its source.
    pub(super) fn inherit(&mut self, history: &History, log: &ChangeLog) {
        history.inherited.iter().for_each(|old| self.learn(old));
        (self.latest, self.compacted) = (log.last(), log.foreign);
        self.counter *= 2;
    }

    /// Whether to use an option this time. A seed uses each never, sometimes or often.
    pub(super) fn option(&mut self, name: &'static str) -> bool {
        if !self.profile.has_options {
            return false;
        }
        let draw = || [0.0, 0.1, 0.25, 0.6][self.rng.random_range(0..4)];
        let share = *self.shares.entry(name).or_insert_with(draw);
        self.rng.random_bool(share)
    }

    /// An option that would leave little else to check if it were frequent.
    pub(super) fn rare(&mut self, name: &'static str) -> bool {
        self.option(name) && self.rng.random_bool(0.2)
    }

    /// An option that a seed uses always or never.
    fn mode(&mut self, name: &'static str) -> bool {
        self.option(name);
        self.shares.get(name).is_some_and(|share| *share > 0.5)
    }

    pub(super) fn within<T: SampleUniform>(&mut self, range: impl SampleRange<T>) -> T {
        self.rng.random_range(range)
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.within(0..choices.len())].clone()
    }

    pub(super) fn kind(&mut self) -> Kind {
        self.profile.kinds.pick(&mut *self.rng)
    }

    pub(super) fn api(&mut self) -> Api {
        if self.rng.random_bool(self.profile.etcd_share) {
            Api::Etcd
        } else {
            Api::Http
        }
    }

    pub(super) fn role(&mut self) -> Role {
        if !self.roles.is_empty() && self.rng.random_bool(0.3) {
            self.pick(&self.roles.clone())
        } else {
            Role::Admin
        }
    }

    pub(super) fn learn(&mut self, operation: &Operation) {
        let Some(response) = operation.response() else {
            return;
        };
        self.latest = self.latest.max(response.revision.unwrap_or(0));
        match (&operation.request, &response.reply) {
            (Request::Grant(_), Reply::Lease(lease)) => self.leases.push(*lease),
            (Request::Compact(through), _) => self.compacted = *through,
            (_, Reply::Range { kvs, .. }) => kvs.iter().for_each(|kv| self.see(kv)),
            _ => {}
        }
    }

    pub(super) fn see(&mut self, kv: &KeyValue) {
        self.latest = self.latest.max(kv.mod_revision);
        let seen = self.seen.entry(kv.key.clone()).or_default();
        if kv.mod_revision > seen.mod_revision {
            *seen = kv.clone();
        }
    }

    /// A request of a kind; for a kind that has several, the first.
    pub(super) fn operation(&mut self, kind: Kind, api: Api, role: Role) -> Operation {
        (self.api, self.role) = (api, role);
        let request = match kind {
            Kind::Lease => Request::Grant(self.new_lease()),
            Kind::OtherLease => self.lease_request(),
            Kind::Compact => Request::Compact(self.revision()),
            _ => Request::Kv(self.kv(kind)),
        };
        let mut operation = Operation {
            api,
            role,
            request,
            ..Operation::default()
        };
        if api == Api::Http && kind != Kind::Insert {
            self.add_http_options(kind, &mut operation);
        }
        operation
    }

    fn kv(&mut self, kind: Kind) -> pb::Operation {
        match kind {
            Kind::Get | Kind::LocalGet | Kind::BoundedGet | Kind::Range => {
                let is_range = kind == Kind::Range || self.option("stale range");
                pb::Operation::Range(pb::RangeRequest {
                    serializable: matches!(kind, Kind::LocalGet | Kind::BoundedGet),
                    ..self.range(is_range)
                })
            }
            Kind::Delete => pb::Operation::DeleteRange(self.delete()),
            Kind::Txn => {
                let only_reads = self.option("read-only txn");
                self.txn(only_reads, 0)
            }
            Kind::ReadTxn => self.txn(true, 0),
            Kind::Fill => {
                let keys = self.profile.config.keys;
                let (first, count) = (self.within(0..keys), self.within(1..=keys.min(100)));
                self.puts("k", (first..first + count).map(|number| number % keys), 0)
            }
            Kind::Batch => {
                let (count, len) = (
                    self.within(2..=BATCH_KEYS_MAX),
                    self.within(0..=BATCH_VALUE_BYTES_MAX),
                );
                self.puts("large-", 0..count, len)
            }
            Kind::Invalid => self.invalid(),
            Kind::Insert => self.insert(),
            Kind::InsertTxn => self.insert_txn(),
            Kind::Swap => pb::Operation::Put(pb::PutRequest {
                prev_kv: true,
                ..self.put()
            }),
            _ => pb::Operation::Put(self.put()),
        }
    }

    fn add_http_options(&mut self, kind: Kind, operation: &mut Operation) {
        match &operation.request {
            _ if kind == Kind::BoundedGet => {
                operation.max_age = Some(Duration::from_millis(self.pick(&[20, 200, 500])))
            }
            Request::Kv(pb::Operation::DeleteRange(delete)) if !delete.range_end.is_empty() => {
                operation.delete_limit = self.option("delete limit").then(|| self.within(1..5));
            }
            Request::Kv(
                pb::Operation::Put(pb::PutRequest { key, .. })
                | pb::Operation::DeleteRange(pb::DeleteRangeRequest { key, .. }),
            ) => {
                let (seen, conditions) = (self.last_seen(key), &mut operation.conditions);
                conditions.if_absent = self.rare("if_absent");
                conditions.if_version = self.option("if_version").then_some(seen.version as u64);
                conditions.if_mod_revision = self
                    .option("if_mod_revision")
                    .then_some(Revision(seen.mod_revision as u64));
            }
            _ => {}
        }
    }

    pub(super) fn key(&mut self) -> Bytes {
        // As in a compare-and-swap, or a read of one's own write.
        if self.option("same key") {
            return self.last_key.clone();
        }
        let keys = if self.option("hot key") {
            2
        } else {
            self.profile.config.keys.max(1)
        };
        let mut key = format!("k{}", self.within(0..keys)).into_bytes();
        if self.role == Role::Tenant && self.rng.random_bool(0.85) {
            key[1] = self.pick(b"11110");
        }
        if self.rare("binary key") {
            key.extend(self.pick::<&[u8]>(&[b"\0", b"\xff", b"\0\xff", b"/a b%2f+&?\n"]));
        }
        self.last_key = key.into();
        self.last_key.clone()
    }

    /// A range of this workload's keys.
    fn own_span(&mut self) -> (Bytes, Bytes) {
        let (a, b) = (self.key(), self.key());
        if a != b && self.option("span") {
            return (a.clone().min(b.clone()), a.max(b));
        }
        let prefix = a.slice(..self.pick(&[1, 1, 2, a.len()]));
        (prefix.clone(), prefix_end(&prefix))
    }

    /// A range to read.
    pub(super) fn span(&mut self) -> (Bytes, Bytes) {
        match self.within(0..8) {
            0 => (UNBOUNDED, UNBOUNDED),
            1 => (self.key(), UNBOUNDED),
            _ => self.own_span(),
        }
    }

    pub(super) fn value(&mut self, len_min: usize) -> Bytes {
        self.counter += 1;
        let mut value = self.counter.to_string().into_bytes();
        if self.rare("binary value") {
            value.extend(b"\xff\0\n\n");
        }
        value.resize(value.len().max(len_min), b' ');
        value.into()
    }

    /// A recent revision; sometimes one at the edges of the history.
    pub(super) fn revision(&mut self) -> i64 {
        let revision = match self.within(0..8) {
            0 => self.compacted + self.within(-1..=1),
            1 => self.latest + self.within(0..=3),
            2 | 3 => self.latest - self.within(0..=40),
            _ => self.latest - self.within(0..=8),
        };
        revision.max(1)
    }

    fn etcd_option(&mut self, name: &'static str) -> bool {
        self.api == Api::Etcd && self.option(name)
    }

    fn last_seen(&self, key: &Bytes) -> KeyValue {
        self.seen
            .get(key)
            .filter(|kv| kv.version > 0)
            .cloned()
            .unwrap_or_default()
    }

    fn range(&mut self, is_range: bool) -> pb::RangeRequest {
        let mut range = pb::RangeRequest {
            key: self.key(),
            ..Default::default()
        };
        if is_range {
            (range.key, range.range_end) = self.span();
        } else if self.role == Role::Admin && self.rare("any end") {
            range.range_end = self.key();
        }
        if self.etcd_option("negative for none") {
            (range.limit, range.revision) = (-1, -1);
        }
        if self.option("limit") {
            range.limit = self.pick(&[1, 1, 2, 3, 5, 20]);
        }
        if self.option("old revision") {
            range.revision = self.revision();
        }
        (range.keys_only, range.count_only) = (self.option("keys_only"), self.option("count_only"));
        if self.etcd_option("sort") {
            (range.sort_order, range.sort_target) = (self.within(0..3), self.within(0..5));
        }
        while self.etcd_option("revision filter") {
            let bounds = [
                &mut range.min_mod_revision,
                &mut range.max_mod_revision,
                &mut range.min_create_revision,
                &mut range.max_create_revision,
            ];
            *bounds[self.within(0..4)] = self.revision();
        }
        range
    }

    fn put(&mut self) -> pb::PutRequest {
        // A session does not store a response with such a value.
        let len = if self.rare("long value") {
            4_200
        } else {
            self.profile.config.value_len
        };
        let keeps = self.etcd_option("ignore");
        let (ignore_value, ignore_lease) = (keeps && self.rng.random(), keeps && self.rng.random());
        let has_lease = !ignore_lease && !self.leases.is_empty() && self.option("lease");
        pb::PutRequest {
            key: self.key(),
            value: if ignore_value || self.rare("empty value") {
                Bytes::new()
            } else {
                self.value(len)
            },
            lease: if has_lease { self.lease().id } else { 0 },
            prev_kv: self.option("prev_kv"),
            ignore_value,
            ignore_lease,
        }
    }

    /// A transaction that puts numbered keys.
    pub(super) fn puts(
        &mut self,
        prefix: &str,
        numbers: impl Iterator<Item = u32>,
        len: usize,
    ) -> pb::Operation {
        let lease = if len == 0 && self.rare("leased batch") {
            self.lease().id
        } else {
            0
        };
        let puts = numbers.map(|number| {
            pb::Operation::Put(pb::PutRequest {
                key: format!("{prefix}{number}").into(),
                value: self.value(len),
                lease,
                ..Default::default()
            })
        });
        pb::Operation::Txn(pb::TxnRequest {
            success: branch(puts),
            ..Default::default()
        })
    }

    fn insert(&mut self) -> pb::Operation {
        let key = format!("{INSERTED_PREFIX}{:016x}", self.rng.random::<u64>());
        plain_put(key, 0)
    }

    /// Every other one deletes the key `toggle`, and the rest create it.
    fn insert_txn(&mut self) -> pb::Operation {
        // Some revisions are larger than a batch of a standby.
        let len = if self.rng.random_bool(0.1) { 5_000 } else { 8 };
        let puts = [plain_put("t/1", len), self.insert(), plain_put("t/2", len)];
        let with = |step| branch(puts.iter().cloned().chain([step]));

        let exists = pb::Compare {
            result: pb::CompareResult::Greater as i32,
            key: "toggle".into(),
            target_union: Some(TargetUnion::Version(0)),
            ..Default::default()
        };
        let delete = pb::DeleteRangeRequest {
            key: "toggle".into(),
            ..Default::default()
        };
        pb::Operation::Txn(pb::TxnRequest {
            compare: vec![exists],
            success: with(pb::Operation::DeleteRange(delete)),
            failure: with(plain_put("toggle", 0)),
        })
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = if self.option("range delete") {
            self.own_span()
        } else if self.role == Role::Admin && self.rare("any end") {
            (self.key(), self.key())
        } else {
            (self.key(), Bytes::new())
        };
        pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.option("prev_kv"),
        }
    }

    fn txn(&mut self, only_reads: bool, depth: u32) -> pb::Operation {
        let compares = self.pick(&[0, 1, 1, 1, 2, 3]);
        pb::Operation::Txn(pb::TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.branch(only_reads, depth),
            failure: self.branch(only_reads, depth),
        })
    }

    fn branch(&mut self, only_reads: bool, depth: u32) -> Vec<pb::RequestOp> {
        let mut steps = Vec::new();
        for _ in 0..self.pick(&[0, 1, 1, 1, 2, 3, 5]) {
            let step = match self.within(0..7) {
                0 | 6 if depth < 2 && self.etcd_option("nested txn") => {
                    self.txn(only_reads, depth + 1)
                }
                0..3 if !only_reads => pb::Operation::Put(self.put()),
                3 if !only_reads => pb::Operation::DeleteRange(self.delete()),
                _ => {
                    let is_range = self.option("range in txn");
                    let mut range = self.range(is_range);
                    range.serializable = self.etcd_option("serializable step");
                    if !self.etcd_option("old step") {
                        range.revision = 0;
                    }
                    pb::Operation::Range(range)
                }
            };
            if !steps.iter().any(|earlier| conflict(earlier, &step)) || self.rare("duplicate key") {
                steps.push(step);
            }
        }
        branch(steps)
    }

    fn compare(&mut self) -> pb::Compare {
        let (key, range_end) = if self.etcd_option("range compare") {
            self.span()
        } else {
            (self.key(), Bytes::new())
        };
        let seen = self.last_seen(&key);
        let (offset, lowest) = (
            self.pick(&[0, 0, 0, 1, -1]),
            -i64::from(self.api == Api::Etcd),
        );
        let near = |number: i64| (number + offset).max(lowest);
        let (target, operand) = self.pick(&[
            (
                pb::CompareTarget::Version,
                TargetUnion::Version(near(seen.version)),
            ),
            (
                pb::CompareTarget::Create,
                TargetUnion::CreateRevision(near(seen.create_revision)),
            ),
            (
                pb::CompareTarget::Mod,
                TargetUnion::ModRevision(near(seen.mod_revision)),
            ),
            (pb::CompareTarget::Value, TargetUnion::Value(seen.value)),
            (pb::CompareTarget::Lease, TargetUnion::Lease(seen.lease)),
        ]);
        pb::Compare {
            result: self.pick(&[0, 0, 0, 1, 2, 3]),
            target: target as i32,
            key,
            target_union: Some(operand),
            range_end,
        }
    }

    /// A request at or beyond a limit, or with fields that contradict each other.
    fn invalid(&mut self) -> pb::Operation {
        let mut put = self.put();
        match self.within(0..if self.api == Api::Etcd { 7 } else { 4 }) {
            0 => put.key = vec![b'k'; KEY_BYTES_MAX + self.within(0..2)].into(),
            1 => put.key.clear(),
            2 => put.lease = NEVER_GRANTED.id,
            3 => return self.puts("k", 0..=TXN_STEPS_MAX as u32, 0),
            4 => put.ignore_value = true,
            5 => (put.ignore_lease, put.lease) = (true, self.lease().id),
            _ => {
                return pb::Operation::Range(pb::RangeRequest {
                    sort_order: 3,
                    ..self.range(true)
                });
            }
        }
        // A URL cannot name the empty key. In a transaction, the valid step must not be applied.
        if self.api == Api::Http && put.key.is_empty() || self.rng.random() {
            let success = branch([self.put(), put].map(pb::Operation::Put));
            return pb::Operation::Txn(pb::TxnRequest {
                success,
                ..Default::default()
            });
        }
        pb::Operation::Put(put)
    }

    fn new_lease(&mut self) -> Lease {
        self.counter += 1;
        let id = if self.etcd_option("chosen lease id") {
            CHOSEN_LEASES_FROM + self.counter
        } else {
            0
        };
        let api = self.api;
        let ttl_ms = match api {
            _ if self.rare("long ttl") => 3_600_000,
            Api::Etcd => self.pick(&[0, 1_000, 2_000, 3_000]),
            Api::Http if self.rare("zero ttl") => 0,
            Api::Http if self.option("tiny ttl") => self.within(1..300),
            Api::Http if self.option("ttl in seconds") => 1_000,
            Api::Http => self.within(1_500..3_000) / u64::from(self.profile.config.speedup),
        };
        Lease {
            id,
            ttl: Duration::from_millis(ttl_ms),
        }
    }

    /// One of the latest leases.
    pub(super) fn lease(&mut self) -> Lease {
        let age = self.pick(&[0, 0, 0, 1, 1, 2, 3, 5]) % self.leases.len().max(1);
        self.leases
            .iter()
            .rev()
            .nth(age)
            .copied()
            .unwrap_or(NEVER_GRANTED)
    }

    fn lease_request(&mut self) -> Request {
        let (lease, is_etcd) = (self.lease(), self.api == Api::Etcd);
        match self.within(0..if is_etcd { 7 } else { 2 }) {
            0 => Request::Revoke(lease),
            1 => Request::Renew(lease),
            2 => Request::Leases,
            3 if lease.id > CHOSEN_LEASES_FROM => Request::Grant(lease),
            _ => Request::TimeToLive {
                lease,
                with_keys: self.rng.random_bool(0.7),
            },
        }
    }

    pub(super) fn watch(&mut self, api: Api, role: Role) -> pb::WatchCreateRequest {
        (self.api, self.role) = (api, role);
        let (key, range_end) = match self.within(0..5) {
            // The watches of a stream share reads, so a wide one hides mistakes in the others.
            _ if self.mode("watch single keys") => (self.key(), Bytes::new()),
            1.. if self.mode("watch bounded ranges") => self.own_span(),
            0 => (self.key(), Bytes::new()),
            1 => (UNBOUNDED, UNBOUNDED),
            2 if self.profile.has_bulk => ("large-".into(), UNBOUNDED),
            _ => self.span(),
        };
        let filters = [
            pb::WatchFilter::NoPut as i32,
            pb::WatchFilter::NoDelete as i32,
        ];
        pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: if self.option("watch from now") {
                0
            } else {
                self.revision()
            },
            progress_notify: self.etcd_option("progress_notify"),
            filters: filters
                .into_iter()
                .filter(|_| self.etcd_option("watch filter"))
                .collect(),
            prev_kv: api == Api::Etcd && self.rng.random(),
            watch_id: if self.etcd_option("chosen watch id") {
                self.within(1..8)
            } else {
                0
            },
            fragment: api == Api::Etcd && self.rng.random(),
        }
    }
}

fn plain_put(key: impl Into<Bytes>, value_len: usize) -> pb::Operation {
    pb::Operation::Put(pb::PutRequest {
        key: key.into(),
        value: vec![b'v'; value_len].into(),
        ..Default::default()
    })
}
