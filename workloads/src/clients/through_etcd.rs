//! Operations and a watcher that use etcd's protocol. They record what those over HTTP record.

use super::grpc::{Failure, GrpcClient};
use super::large::PAGE_MAX;
use super::watcher::draw_watch;
use super::{Driver, HistoryRecorder, Kind, value_id};
use crate::check::{WatchRecord, WatchStep};
use crate::history::{
    Compare, Consistency, Entry, Event, EventKind, Expect, Input, Key, Output, ReadMark, TxnOp,
    TxnResult, ValueId,
};
use base::types::Revision;
use bytes::Bytes;
use etcd::messages as pb;
use prost::Message;
use rand::Rng;
use std::time::Duration;

/// A watcher connects again after this time without an answer.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Pause after a failed call.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Driver {
    /// As [`Driver::run`]. The bounds of scenarios are about the client library, which finds a new
    /// leader quickly. So these writes are checked, but not measured.
    pub async fn run_through_etcd(mut self, mut client: GrpcClient, until: impl Fn() -> bool) {
        self.is_measured = false;
        while !until() {
            self.etcd_step(&mut client).await;
            self.pause().await;
        }
    }

    /// Runs one random operation. Kinds that etcd lacks become the nearest one that it has.
    async fn etcd_step(&mut self, client: &mut GrpcClient) {
        let (kind, key) = (self.draw_kind(), Key(self.draw_key()));
        let (id, value, call_ns) = self.begin();
        let (input, output) = match kind {
            Kind::Put | Kind::SessionPut | Kind::Swap => self.etcd_put(client, key, value).await,
            Kind::Pages => return self.etcd_pages(client).await,
            Kind::Get | Kind::Lease => self.etcd_get(client, key, Consistency::Linearizable).await,
            Kind::BoundedGet | Kind::LocalGet => {
                self.etcd_get(client, key, Consistency::Local).await
            }
            Kind::Delete => self.etcd_delete(client, key).await,
            Kind::Txn | Kind::Batch => self.etcd_txn(client, key, value).await,
        };
        let has_failed = output.is_err();
        match output {
            Ok(output) => self.end(id, call_ns, input, output),
            // A failed read proves nothing.
            Err(_) if input.writes().is_empty() => {}
            Err(Failure::Refused) => self.end(id, call_ns, input, Output::Refused),
            Err(Failure::Unknown) => self.end(id, call_ns, input, Output::Unknown),
        }
        if has_failed {
            self.clock.sleep(RETRY_PAUSE).await;
        }
    }

    /// As [`Driver::pages`].
    async fn etcd_pages(&mut self, client: &mut GrpcClient) {
        let Some(latest) = self.etcd_pages_at(client, None).await else {
            return self.clock.sleep(RETRY_PAUSE).await;
        };
        if let Some(old) = self.draw_old_revision(latest) {
            self.etcd_pages_at(client, Some(old)).await;
        }
    }

    async fn etcd_pages_at(
        &mut self,
        client: &mut GrpcClient,
        old: Option<Revision>,
    ) -> Option<Revision> {
        let ((id, _, call_ns), prefix) = (self.begin(), self.draw_prefix());
        let mut request = pb::RangeRequest {
            key: prefix.clone().into(),
            range_end: prefix_end(&prefix),
            limit: self.rng.random_range(1..=PAGE_MAX).cast_signed(),
            ..Default::default()
        };
        let (mut at, mut entries) = (old, Vec::new());
        loop {
            request.revision = at.map_or(0, |at| at.0.cast_signed());
            let page = self.etcd_read(client, request.clone()).await.ok()?;
            let at = *at.get_or_insert(Revision(revision(page.header)));
            let key = |kv: &pb::KeyValue| Key(String::from_utf8_lossy(&kv.key).into_owned());
            entries.extend(page.kvs.iter().map(|kv| (key(kv), to_entry(kv))));
            let has_more = page.more && page.count > request.limit;
            let Some(last) = page.kvs.last().filter(|_| has_more) else {
                self.end_pages(id, call_ns, prefix, old, (entries, at));
                return Some(at);
            };
            request.key = [&last.key[..], &[0]].concat().into();
            request.limit *= 2;
        }
    }

    /// Sends a read, sometimes as the only step of a transaction.
    async fn etcd_read(
        &mut self,
        client: &mut GrpcClient,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Failure> {
        if self.rng.random_bool(0.7) {
            return client.call("KV/Range", &request, self.config.timeout).await;
        }
        let request = Some(pb::Operation::Range(request));
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request }],
            ..Default::default()
        };
        let mut answer: pb::TxnResponse = client.call("KV/Txn", &txn, self.config.timeout).await?;
        match answer.responses.pop().and_then(|result| result.response) {
            Some(pb::OperationResult::Range(found)) => Ok(found),
            _ => panic!("a transaction has not answered its range"),
        }
    }

    async fn etcd_put(&self, client: &mut GrpcClient, key: Key, value: ValueId) -> Done {
        let request = self.put_request(&key, value);
        let answer = client.call("KV/Put", &request, self.config.timeout).await;
        let output = answer.map(|answer: pb::PutResponse| {
            let (version, create_revision) = after_put(&answer);
            Output::PutOk {
                revision: revision(answer.header),
                version,
                create_revision,
            }
        });
        let expect = Expect::Any;
        (Input::Put { key, value, expect }, output)
    }

    async fn etcd_get(
        &mut self,
        client: &mut GrpcClient,
        key: Key,
        consistency: Consistency,
    ) -> Done {
        let serializable = consistency == Consistency::Local;
        let request = pb::RangeRequest {
            serializable,
            limit: 1,
            ..range_request(&key)
        };
        let answer = self.etcd_read(client, request).await;
        let output = answer.map(|answer: pb::RangeResponse| Output::Value {
            entry: self.remember(&key, &answer),
            mark: serializable.then_some(ReadMark {
                node: client.endpoint as u64,
                connection: self.number << 32 | client.connections,
                applied_revision: revision(answer.header),
                age_ns: None,
            }),
        });
        (Input::Get { key, consistency }, output)
    }

    async fn etcd_delete(&self, client: &mut GrpcClient, key: Key) -> Done {
        let request = pb::DeleteRangeRequest {
            key: bytes(&key),
            ..Default::default()
        };
        let answer = client
            .call("KV/DeleteRange", &request, self.config.timeout)
            .await;
        let output = answer.map(|answer: pb::DeleteRangeResponse| Output::DeleteOk {
            existed: answer.deleted > 0,
            revision: revision(answer.header),
        });
        let expect = Expect::Any;
        (Input::Delete { key, expect }, output)
    }

    /// Writes the key and a second key if the first still has the version last seen. Otherwise
    /// reads it.
    async fn etcd_txn(&mut self, client: &mut GrpcClient, key: Key, value: ValueId) -> Done {
        let version = self.seen.get(&key.0).copied().unwrap_or(0);
        let keys = [key.clone(), Key(format!("{}-twin", key.0))];
        let step = |operation| pb::RequestOp {
            request: Some(operation),
        };
        let puts = keys
            .iter()
            .map(|key| pb::Operation::Put(self.put_request(key, value)));
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: bytes(&key),
                target_union: Some(pb::TargetUnion::Version(version.cast_signed())),
                ..Default::default()
            }],
            success: puts.map(step).collect(),
            failure: vec![step(pb::Operation::Range(range_request(&key)))],
        };
        let answer = client.call("KV/Txn", &request, self.config.timeout).await;
        let result = |result: pb::ResponseOp| match result.response? {
            pb::OperationResult::Range(found) => Some(TxnResult::Get(self.remember(&key, &found))),
            pb::OperationResult::Put(done) => {
                let (version, create_revision) = after_put(&done);
                Some(TxnResult::Put {
                    version,
                    create_revision,
                })
            }
            _ => None,
        };
        let output = answer.map(|answer: pb::TxnResponse| Output::TxnOk {
            succeeded: answer.succeeded,
            revision: revision(answer.header),
            results: answer.responses.into_iter().filter_map(result).collect(),
        });
        let input = Input::Txn {
            compares: vec![Compare {
                key: key.clone(),
                expect: Expect::Version(version),
            }],
            then: keys.map(|key| TxnOp::Put { key, value }).into(),
            otherwise: vec![TxnOp::Get { key }],
        };
        (input, output)
    }

    fn put_request(&self, key: &Key, value: ValueId) -> pb::PutRequest {
        pb::PutRequest {
            key: bytes(key),
            value: self.config.text(value).into(),
            prev_kv: true,
            ..Default::default()
        }
    }

    /// Converts the result of a read, and keeps its version for the next transaction.
    fn remember(&mut self, key: &Key, found: &pb::RangeResponse) -> Option<Entry> {
        let entry = found.kvs.first().map(to_entry);
        self.seen
            .insert(key.0.clone(), entry.map_or(0, |entry| entry.version));
        entry
    }
}

type Done = (Input, Result<Output, Failure>);

/// Watches some keys from the first revision. Like etcd's own client, it continues on a new
/// connection after the last event or progress report. So a report that is too early causes a gap,
/// and one that goes back causes duplicates.
pub async fn watch_through_etcd(mut client: GrpcClient, name: &str, recorder: HistoryRecorder) {
    let record = draw_watch(&client.env, name);
    let place = recorder.write(|history| {
        history.watches.push(record.clone());
        history.watches.len() - 1
    });
    let (clock, mut from) = (client.env.clock.clone(), 1);
    loop {
        let requests = watch_requests(&record, from);
        if let Ok(Ok(mut answers)) = clock
            .timeout(SILENCE_MAX, client.open("Watch/Watch", &requests))
            .await
        {
            while let Ok(Ok(answer)) = clock.timeout(SILENCE_MAX, answers.next()).await {
                for step in watch_steps(answer) {
                    from = match &step {
                        WatchStep::Event(Event { revision, .. })
                        | WatchStep::Progress(revision) => revision + 1,
                        WatchStep::Compacted { resume_at } => from.max(*resume_at),
                    };
                    recorder.write(|history| history.watches[place].steps.push(step));
                }
            }
        }
        client.disconnect();
        clock.sleep(RETRY_PAUSE).await;
    }
}

fn watch_requests(record: &WatchRecord, from: u64) -> [Vec<u8>; 2] {
    let create = pb::WatchAction::Create(pb::WatchCreateRequest {
        key: record.prefix.clone().into(),
        range_end: if record.is_single_key {
            Bytes::new()
        } else {
            prefix_end(&record.prefix)
        },
        start_revision: from.cast_signed(),
        progress_notify: true,
        ..Default::default()
    });
    let actions = [create, pb::WatchAction::Progress(pb::AnyRequest {})];
    actions
        .map(Some)
        .map(|request| pb::WatchRequest { request }.encode_to_vec())
}

fn watch_steps(answer: pb::WatchResponse) -> Vec<WatchStep> {
    if answer.compact_revision > 0 {
        let resume_at = answer.compact_revision.unsigned_abs();
        return vec![WatchStep::Compacted { resume_at }];
    }
    if answer.events.is_empty() && !answer.created && !answer.canceled {
        return vec![WatchStep::Progress(revision(answer.header))];
    }
    let step = |event: pb::Event| {
        let kv = event.kv.unwrap_or_default();
        WatchStep::Event(Event {
            revision: kv.mod_revision.unsigned_abs(),
            key: Key(String::from_utf8_lossy(&kv.key).into_owned()),
            kind: if event.r#type == pb::EventType::Delete as i32 {
                EventKind::Delete
            } else {
                EventKind::Put(to_entry(&kv).value)
            },
        })
    };
    answer.events.into_iter().map(step).collect()
}

/// Version and create revision after a put. They follow from the previous value.
fn after_put(done: &pb::PutResponse) -> (u64, u64) {
    match done.prev_kv.as_ref().map(to_entry) {
        Some(before) => (before.version + 1, before.create_revision),
        None => (1, revision(done.header)),
    }
}

fn to_entry(kv: &pb::KeyValue) -> Entry {
    Entry {
        value: value_id(&String::from_utf8_lossy(&kv.value)),
        version: kv.version.unsigned_abs(),
        create_revision: kv.create_revision.unsigned_abs(),
        mod_revision: kv.mod_revision.unsigned_abs(),
    }
}

/// No text has the byte `0xff`.
fn prefix_end(prefix: &str) -> Bytes {
    match prefix {
        "" => Bytes::from_static(&[0]),
        _ => [prefix.as_bytes(), &[0xff]].concat().into(),
    }
}

fn range_request(key: &Key) -> pb::RangeRequest {
    pb::RangeRequest {
        key: bytes(key),
        ..Default::default()
    }
}

fn bytes(key: &Key) -> Bytes {
    key.0.clone().into()
}

fn revision(header: Option<pb::ResponseHeader>) -> u64 {
    header.unwrap_or_default().revision.unsigned_abs()
}
