//! Requests over the HTTP API, through the product's client library.

use super::{CONNECT_TIMEOUT, HTTP_PORT, Host};
use crate::keys::history::{
    Lease, Operation, Outcome, Rejection, Reply, Request, Response, Role, steps,
};
use crate::keys::{UNBOUNDED, prefix_end};
use crate::reporter::Protocol;
use api_types::header::{ConsistencyName, ReadHeader, WriteHeader};
use api_types::kv::{
    CompactRequest, DeleteResult, LeaseAnswer, LeaseRequest, PutResult, RangeResult, Record,
};
use api_types::text::to_text;
use api_types::{Call, operations as ops, params, txn};
use base::config::TokenText;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{LeaseId, Revision, SessionId};
use bytes::Bytes;
use client::{Client, Options, ResponseOf, Retry};
use etcd::messages::{self as pb, KeyValue, TargetUnion};
use identity::Fingerprint;
use std::collections::BTreeMap;
use std::time::Duration;

/// Part of the error of a write whose place in the log a snapshot has taken. It has no code of its
/// own. If the node changes these words, the scenario `refused-but-done` misses its probe.
const COVERED_BY_SNAPSHOT: &str = "a snapshot replaced the entries";

pub(super) enum Route {
    /// The library finds the leader. It does not retry a write whose outcome is unknown.
    Library,
    /// The library retries in a session.
    LibrarySession,
    /// One attempt at this manager.
    Direct(String),
    /// The same, with a session and a sequence number.
    Session(String, SessionId, u64),
}

#[derive(Default)]
pub(super) struct Libraries {
    /// The managers and credentials with which the clients were created.
    target: (Vec<String>, Option<TokenText>, Option<Fingerprint>),
    /// By role, and by whether they use sessions.
    clients: BTreeMap<(Role, bool), Client>,
}

pub(super) fn address(manager: &str) -> String {
    format!("{manager}:{HTTP_PORT}")
}

impl Host {
    pub(super) async fn send_http(&self, operation: &Operation, route: &Route) -> Outcome {
        let result = self.translate(operation, route).await;
        result.map_or_else(|error| self.failed(operation.role, &error), Outcome::Ok)
    }

    pub(super) async fn call<O: api_types::Operation>(
        &self,
        role: Role,
        route: &Route,
        call: Call<O>,
    ) -> Result<ResponseOf<O>, Error> {
        let client = self.library(role, matches!(route, Route::LibrarySession));
        let failovers = client.failovers();
        let result = match route {
            Route::Library | Route::LibrarySession => Box::pin(client.call(call)).await,
            Route::Direct(manager) => Box::pin(client.call_at(&address(manager), call)).await,
            Route::Session(manager, session, seq) => {
                let call = call
                    .with(&params::SESSION, *session)
                    .with(&params::SEQ, *seq);
                Box::pin(client.call_at(&address(manager), call)).await
            }
        };
        if client.failovers() > failovers {
            self.sometimes("a client switched to the new leader");
        }
        match &result {
            Err(error) if error.retryable => {}
            Err(error)
                if error.code == Code::SessionUnknown && matches!(route, Route::LibrarySession) =>
            {
                self.sometimes("a write found its session evicted");
            }
            _ => self
                .group
                .reporter
                .exercised(Protocol::Http, O::ID.route().name, result.is_ok()),
        }
        result
    }

    fn library(&self, role: Role, sessions: bool) -> Client {
        let (admin, mut managers) = (self.credentials(Role::Admin), self.group.target.managers());
        // Each host starts with another manager.
        let turn = self.number as usize % managers.len();
        managers.rotate_left(turn);
        let current = (managers, admin.api_key, admin.authority);
        let Libraries { target, clients } = &mut *lock(&self.libraries);
        if *target != current {
            (*target, *clients) = (current, BTreeMap::new());
        }
        let create = || self.new_library(&target.0, role, sessions);
        clients
            .entry((role, sessions))
            .or_insert_with(create)
            .clone()
    }

    pub(super) fn new_library(&self, managers: &[String], role: Role, sessions: bool) -> Client {
        let options = Options {
            timeout: self.timeout(),
            connect_timeout: CONNECT_TIMEOUT,
            retry: Retry {
                tries_max: if sessions { 20 } else { 3 },
                ..Retry::default()
            },
            sessions,
            watch_silence: super::http_watch::SILENCE_MAX,
            stream: format!("client {role:?} {sessions}"),
            ..self.credentials(role)
        };
        let endpoints = managers.iter().map(|manager| address(manager)).collect();
        Client::with_options(&self.env, &self.group.tasks, endpoints, options)
    }

    fn failed(&self, role: Role, error: &Error) -> Outcome {
        if let Some(rejection) = rejection(role, error) {
            return Outcome::Rejected(rejection);
        }
        if error.message.contains(COVERED_BY_SNAPSHOT) {
            self.sometimes("a deposed leader installed a snapshot while a client waited");
        }
        let (outcome, note) = if error.outcome_unknown {
            (Outcome::Unknown, " (outcome unknown)")
        } else {
            (Outcome::Refused, "")
        };
        if self.group.profile.is_measured() {
            let (code, mut history) =
                (format!("{:?}{note}", error.code), self.group.history.lock());
            history
                .first_errors
                .entry(code.clone())
                .or_insert_with(|| error.to_string());
            *history.errors.entry(code).or_default() += 1;
        }
        outcome
    }

    async fn translate(&self, operation: &Operation, route: &Route) -> Result<Response, Error> {
        let role = operation.role;
        Ok(match &operation.request {
            Request::Kv(pb::Operation::Range(get))
                if get.range_end.is_empty() && !get.keys_only && !get.count_only =>
            {
                let call = Call::<ops::GetKey>::new().with(&params::KEY, get.key.clone());
                let reply = |kvs: Vec<_>| Reply::Range {
                    count: kvs.len() as i64,
                    kvs,
                    more: false,
                };
                match self
                    .call(role, route, with_consistency(call, get, operation))
                    .await
                {
                    Ok(found) => read(found.fresh, reply(vec![key_value(&found.record)])),
                    Err(error) if error.code == Code::NotFound => Response {
                        reply: reply(Vec::new()),
                        ..Response::default()
                    },
                    Err(error) => return Err(error),
                }
            }
            Request::Kv(pb::Operation::Range(get)) => {
                let call = with_consistency(range_call(get), get, operation);
                let page = self.call(role, route, call).await?;
                read(page.fresh, range_reply(&page.found))
            }
            Request::Kv(pb::Operation::Put(put)) => {
                let call = with_conditions(Call::<ops::PutKey>::new(), &put.key, operation)
                    .with_some(&params::LEASE, positive(put.lease).map(LeaseId))
                    .with(&params::PREV, put.prev_kv);
                let put = self.call(role, route, call.body(&put.value)).await?;
                written(put.place, put_reply(&put.done))
            }
            Request::Kv(pb::Operation::DeleteRange(delete)) => {
                let deleted = if delete.range_end.is_empty() {
                    let call =
                        with_conditions(Call::<ops::DeleteKey>::new(), &delete.key, operation);
                    self.call(role, route, call.with(&params::PREV, delete.prev_kv))
                        .await?
                } else {
                    let call = with_span(
                        Call::<ops::DeleteRange>::new(),
                        &delete.key,
                        &delete.range_end,
                    )
                    .with_some(&params::DELETE_LIMIT, operation.delete_limit);
                    self.call(role, route, call.with(&params::PREV, delete.prev_kv))
                        .await?
                };
                written(deleted.place, delete_reply(&deleted.done))
            }
            Request::Kv(pb::Operation::Txn(request)) => {
                let call = Call::<ops::Transact>::new().body(&txn::TxnRequest {
                    compare: request.compare.iter().map(compare).collect(),
                    success: steps(&request.success).map(txn_step).collect(),
                    failure: steps(&request.failure).map(txn_step).collect(),
                });
                let done = self.call(role, route, call).await?;
                let steps = done.results.iter().map(|result| match result {
                    txn::TxnResult::Put(put) => (0, put_reply(put)),
                    txn::TxnResult::Delete(delete) => (0, delete_reply(delete)),
                    txn::TxnResult::Get(found) => (0, range_reply(found)),
                });
                written(
                    done.place,
                    Reply::Txn {
                        succeeded: done.succeeded,
                        steps: steps.collect(),
                    },
                )
            }
            Request::Compact(through) => {
                let call = Call::<ops::Compact>::new().body(&CompactRequest {
                    revision: *through as u64,
                });
                written(self.call(role, route, call).await?, Reply::Done)
            }
            Request::Grant(lease) => {
                let call = Call::<ops::GrantLease>::new().body(&LeaseRequest {
                    ttl_ms: lease.ttl.as_millis() as u64,
                });
                leased(self.call(role, route, call).await?)
            }
            Request::Renew(lease) => {
                let call =
                    Call::<ops::KeepLease>::new().with(&params::LEASE_ID, LeaseId(lease.id as u64));
                leased(self.call(role, route, call).await?)
            }
            Request::Revoke(lease) => {
                let call = Call::<ops::RevokeLease>::new()
                    .with(&params::LEASE_ID, LeaseId(lease.id as u64));
                written(self.call(role, route, call).await?, Reply::Done)
            }
            Request::RevokeApiKey(_, id) => {
                let call = Call::<ops::RevokeApiKey>::new().with(&params::API_KEY, id.clone());
                written(self.call(role, route, call).await?, Reply::Done)
            }
            other => unreachable!("the HTTP API has no {other:?}"),
        })
    }
}

pub(super) fn rejection(role: Role, error: &Error) -> Option<Rejection> {
    Some(match error.code {
        _ if error.outcome_unknown => return None,
        Code::InvalidArgument | Code::TooLarge => Rejection::Invalid,
        // Scenarios replace the admin's credentials while they are in use.
        Code::Forbidden if role != Role::Admin && !error.retryable => Rejection::Forbidden,
        Code::PreconditionFailed => Rejection::Precondition,
        Code::NotFound => Rejection::KeyNotFound,
        Code::Compacted => Rejection::Compacted,
        Code::FutureRevision => Rejection::FutureRevision,
        Code::LeaseNotFound => Rejection::LeaseNotFound,
        _ => return None,
    })
}

pub(super) fn positive(number: i64) -> Option<u64> {
    (number > 0).then_some(number as u64)
}

pub(super) fn with_span<O: api_types::Operation>(
    call: Call<O>,
    start: &Bytes,
    end: &Bytes,
) -> Call<O> {
    if *end == prefix_end(start) {
        return call.with(&params::PREFIX, start.clone());
    }
    let bound = |key: &Bytes| (*key != UNBOUNDED).then(|| key.clone());
    call.with_some(&params::START, bound(start))
        .with_some(&params::END, bound(end))
}

fn range_call(get: &pb::RangeRequest) -> Call<ops::GetRange> {
    let call = match (&get.key[..], &get.range_end[..]) {
        (key, []) => with_span(Call::new(), &get.key, &[key, &[0]].concat().into()),
        ([_, .., 0], _) => {
            let after = get.key.slice(..get.key.len() - 1);
            with_span(Call::new(), &after, &get.range_end).with(&params::AFTER_KEY, after)
        }
        // A cursor before the range must not extend it.
        ([b'k', _, ..], _) if get.limit > 1 => {
            with_span(Call::new(), &get.key, &get.range_end).with(&params::AFTER_KEY, "k")
        }
        _ => with_span(Call::new(), &get.key, &get.range_end),
    };
    call.with_some(&params::RANGE_LIMIT, positive(get.limit))
        .with(&params::KEYS_ONLY, get.keys_only)
        .with(&params::COUNT_ONLY, get.count_only)
}

fn with_consistency<O: api_types::Operation>(
    call: Call<O>,
    get: &pb::RangeRequest,
    operation: &Operation,
) -> Call<O> {
    let stale = operation
        .max_age
        .map_or(ConsistencyName::Local, |_| ConsistencyName::Bounded);
    call.with_some(&params::CONSISTENCY, get.serializable.then_some(stale))
        .with_some(
            &params::MAX_AGE_MS,
            operation.max_age.map(|age| age.as_millis() as u64),
        )
        .with_some(&params::REVISION, positive(get.revision).map(Revision))
}

fn with_conditions<O: api_types::Operation>(
    call: Call<O>,
    key: &Bytes,
    operation: &Operation,
) -> Call<O> {
    call.with(&params::KEY, key.clone())
        .with(&params::IF_ABSENT, operation.conditions.if_absent)
        .with_some(&params::IF_VERSION, operation.conditions.if_version)
        .with_some(
            &params::IF_MOD_REVISION,
            operation.conditions.if_mod_revision,
        )
}

fn compare(compare: &pb::Compare) -> txn::Compare {
    use txn::{RelationName, TargetName};
    let mut wanted = txn::Compare::default();
    (wanted.key, wanted.key_base64) = to_text(&compare.key);
    wanted.relation = match compare.result() {
        pb::CompareResult::Equal => RelationName::Equal,
        pb::CompareResult::Greater => RelationName::Greater,
        pb::CompareResult::Less => RelationName::Less,
        pb::CompareResult::NotEqual => RelationName::NotEqual,
    };
    (wanted.target, wanted.number) = match compare
        .target_union
        .clone()
        .unwrap_or(TargetUnion::Version(0))
    {
        TargetUnion::Version(version) => (TargetName::Version, Some(version as u64)),
        TargetUnion::CreateRevision(at) => (TargetName::CreateRevision, Some(at as u64)),
        TargetUnion::ModRevision(at) => (TargetName::ModRevision, Some(at as u64)),
        TargetUnion::Lease(id) => (TargetName::Lease, Some(id as u64)),
        TargetUnion::Value(value) => {
            (wanted.value, wanted.value_base64) = to_text(&value);
            (TargetName::Value, None)
        }
    };
    wanted
}

fn txn_step(step: &pb::Operation) -> txn::TxnOp {
    let span = |start: &Bytes, end: &Bytes| {
        let mut step = txn::RangeStep::default();
        (step.key, step.key_base64) = to_text(start);
        step.prefix = *end == prefix_end(start);
        if !step.prefix && !end.is_empty() {
            (step.range_end, step.range_end_base64) = to_text(end);
        }
        step
    };
    match step {
        pb::Operation::Range(get) => txn::TxnOp::Get(txn::RangeStep {
            limit: get.limit as u64,
            keys_only: get.keys_only,
            count_only: get.count_only,
            ..span(&get.key, &get.range_end)
        }),
        pb::Operation::Put(put) => {
            let ((key, key_base64), (value, value_base64)) =
                (to_text(&put.key), to_text(&put.value));
            txn::TxnOp::Put(txn::PutStep {
                key,
                key_base64,
                value,
                value_base64,
                lease: put.lease as u64,
                prev: put.prev_kv,
            })
        }
        pb::Operation::DeleteRange(delete) => txn::TxnOp::Delete(txn::RangeStep {
            prev: delete.prev_kv,
            ..span(&delete.key, &delete.range_end)
        }),
        pb::Operation::Txn(_) => unreachable!("the HTTP API has no nested transactions"),
    }
}

fn read(header: ReadHeader, reply: Reply) -> Response {
    Response {
        revision: Some(header.revision.0 as i64),
        age: header.age_ms.map(Duration::from_millis),
        reply,
        ..Response::default()
    }
}

fn written(header: WriteHeader, reply: Reply) -> Response {
    Response {
        revision: Some(header.revision.0 as i64),
        index: Some(header.index.0),
        age: None,
        is_replayed: header.replayed,
        is_partial: header.partial,
        reply,
    }
}

fn leased(lease: LeaseAnswer) -> Response {
    let (id, ttl) = (lease.id.0 as i64, Duration::from_millis(lease.ttl_ms));
    written(lease.place, Reply::Lease(Lease { id, ttl }))
}

fn range_reply(found: &RangeResult) -> Reply {
    Reply::Range {
        kvs: found.kvs.iter().map(key_value).collect(),
        more: found.more,
        count: found.count as i64,
    }
}

fn put_reply(put: &PutResult) -> Reply {
    Reply::Put {
        prev: put.prev.as_ref().map(key_value),
        written: Some((put.version as i64, put.create_revision.0 as i64)),
    }
}

fn delete_reply(delete: &DeleteResult) -> Reply {
    Reply::Delete {
        deleted: delete.deleted as i64,
        prev: delete.prev.iter().map(key_value).collect(),
        more: delete.more,
    }
}

pub(super) fn key_value(record: &Record) -> KeyValue {
    KeyValue {
        key: record.key_bytes().unwrap_or_default(),
        value: record.value_bytes().ok().flatten().unwrap_or_default(),
        version: record.version as i64,
        create_revision: record.create_revision.0 as i64,
        mod_revision: record.mod_revision.0 as i64,
        lease: record.lease.0 as i64,
    }
}
