//! Two stacks with the same Compose file use the same topic and keys through `x-builtin`.
//!
//! Their containers know only the names in that file, and have no credentials.
//!
//! - `builtin_shared`: a stack sees a name or a value that it has not written.
//! - `builtin_lost`: an acknowledged key or record is missing.
//! - `builtin_not_undone`: a key or record is there that is newer than the restored point.
//! - `builtin_unreachable`: a container cannot use them after the faults.

mod consumer;

pub(crate) use consumer::Consumer;

use crate::cluster::Cluster;
use crate::env::task::{JoinHandle, spawn};
use crate::run::ending::{Attempt, Ending, Workload, eventually};
use crate::run::report::Report;
use crate::traffic::Server;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::{LocalBoxFuture, join_all};
use kafka::apis::{FETCH, METADATA, PRODUCE};
use kafka::messages::cluster::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use kafka::messages::records::*;
use kafka::wire::{Reader, Wire, Writer};
use madsim::time::{sleep, timeout};
use rt::Stream;
use scenarios::{Failure, failure};
use serde_json::{Value, json};
use service::restore::RestoreScope;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use stream_log::records::{self, ProducerStamp, Record};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const FILE: &str = "
services:
  app: {image: sim, entrypoint: [sim], command: [ok], depends_on: [kafka, etcd], scale: 3}
  kafka: {image: apache/kafka, x-builtin: kafka}
  etcd: {image: quay.io/coreos/etcd, x-builtin: etcd}
";
const TOPIC: &str = "orders";
/// The default of Kafka's `retry.backoff.ms`.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(700);

pub(crate) struct Builtins {
    apps: Vec<Rc<App>>,
    writers: Vec<JoinHandle<()>>,
}

pub(crate) struct App {
    cluster: Cluster,
    stack: &'static str,
    /// The stack whose values it has: itself, or the one of which it is a copy.
    origin: &'static str,
    /// Chooses the container, and makes values unique.
    connections: Cell<usize>,
    /// The only container that it uses, if there is such a limit.
    container: Option<Arc<Server>>,
    written: RefCell<Written>,
    /// All values that were ever acknowledged.
    history: RefCell<Written>,
}

/// What a stack must have, and what it must not have.
#[derive(Clone, Default)]
pub(crate) struct Written {
    keys: Values,
    records: Values,
}

#[derive(Clone, Default)]
struct Values {
    acknowledged: BTreeSet<String>,
    /// Those that a restore has taken back.
    undone: BTreeSet<String>,
}

impl Builtins {
    pub(crate) async fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Self {
        let mut apps = Vec::new();
        // One name is a prefix of the other.
        for stack in ["twin", "twin-b"] {
            let applied = eventually(async || {
                let file = format!("name: {stack}{FILE}");
                match super::old_cli::apply(cluster, "", &file).await {
                    (0, _) => Ok(()),
                    (_, output) => Err(failure!("cannot apply {stack}: {output}")),
                }
            });
            if let Err(failure) = applied.await {
                cluster.recorder.fail(failure);
            }
            apps.push(Rc::new(App::new(cluster, stack)));
        }
        let writers = apps
            .iter()
            .map(|app| spawn(Rc::clone(app).run(Arc::clone(done))))
            .collect();
        Builtins { apps, writers }
    }

    /// For further clients. Their writes are audited, too.
    pub(crate) fn first_app(&self) -> Rc<App> {
        Rc::clone(&self.apps[0])
    }
}

impl Workload for Builtins {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { drop(join_all(self.writers.drain(..)).await) })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            for app in &self.apps {
                let audited = timeout(4 * TIMEOUT, app.audit()).await;
                audited.map_err(|_| "builtin_unreachable: no response")??;
            }
            Ok(())
        })
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, _: &mut Report) {}
}

impl App {
    /// `stack` must have the services `kafka` and `etcd`.
    pub(crate) fn new(cluster: &Cluster, stack: &'static str) -> Self {
        App {
            cluster: cluster.clone(),
            stack,
            origin: stack,
            connections: Cell::default(),
            container: None,
            written: RefCell::default(),
            history: RefCell::default(),
        }
    }

    /// For audits of the copy `stack`, after [`App::rewind`].
    pub(crate) fn copied_to(&self, stack: &'static str) -> Self {
        App {
            origin: self.origin,
            history: self.history.clone(),
            ..App::new(&self.cluster, stack)
        }
    }

    /// A client whose requests all come from one of the present containers. They are not audited.
    fn in_one_container(&self) -> Option<Self> {
        Some(App {
            container: Some(self.containers(None).pop()?),
            ..App::new(&self.cluster, self.stack)
        })
    }

    pub(crate) fn written(&self) -> Written {
        self.written.borrow().clone()
    }

    /// No value that was sent so far has a higher number.
    pub(crate) fn last_number(&self) -> usize {
        self.connections.get()
    }

    /// Follows the restore of a point that has the values `then`, and none after `last_number`. A
    /// filter for keys or a topic must cover all of them.
    pub(crate) fn rewind(&self, then: &Written, last_number: usize, scope: &RestoreScope) {
        let number_of = |value: &str| value.split([':', ' ']).nth(1)?.parse::<usize>().ok();
        let rewound = |then: &Values, history: &Values| {
            let all = history.acknowledged.iter();
            let later = all.filter(|it| number_of(it) > Some(last_number));
            let mut values = then.clone();
            values.undone.extend(later.cloned());
            values
        };

        let history = self.history.borrow();
        let mut written = self.written.borrow_mut();
        if matches!(scope, RestoreScope::Stack | RestoreScope::KeyPrefix(_)) {
            written.keys = rewound(&then.keys, &history.keys);
        }
        if matches!(scope, RestoreScope::Stack | RestoreScope::Topic(_)) {
            written.records = rewound(&then.records, &history.records);
        }
    }

    async fn run(self: Rc<Self>, done: Arc<AtomicBool>) {
        while !done.load(Ordering::Relaxed) {
            timeout(TIMEOUT, self.put(None)).await.ok();
            timeout(TIMEOUT, self.produce(None)).await.ok();
            sleep(PAUSE).await;
        }
    }

    pub(crate) async fn audit(&self) -> Result<(), Failure> {
        let unreachable = |what: &str| failure!("builtin_unreachable: {what} of {}", self.stack);
        let keys = self.read_keys().await.ok_or_else(|| unreachable("etcd"))?;
        let records = self.read_records(0).await;
        let records = records.ok_or_else(|| unreachable("kafka"))?;
        let records = BTreeSet::from_iter(records.into_iter().map(|(_, value)| value));

        let written = self.written();
        for (found, values) in [(keys, &written.keys), (records, &written.records)] {
            let own = format!("{}:", self.origin);
            if let Some(other) = found.iter().find(|value| !value.starts_with(&own)) {
                self.cluster.recorder.fail(failure!(
                    StackIsolation,
                    "builtin_shared: {own} reads {other}"
                ));
            }
            if let Some(lost) = values.acknowledged.difference(&found).next() {
                return Err(failure!("builtin_lost: {lost}"));
            }
            if let Some(later) = values.undone.intersection(&found).next() {
                return Err(failure!("builtin_not_undone: {later}"));
            }
        }
        Ok(())
    }

    /// The containers of its stack on `host`, or on any machine.
    pub(crate) fn containers(&self, host: Option<&str>) -> Vec<Arc<Server>> {
        let only = self.container.as_ref();
        let mut servers = self.cluster.traffic.servers();
        servers.retain(|server| {
            server.program.assignment.spec.stack.as_deref() == Some(self.stack)
                && host.is_none_or(|host| server.host() == host)
                && only.is_none_or(|only| Arc::ptr_eq(only, server))
        });
        servers
    }

    fn connect(&self, host: Option<&str>, name: &str, port: u16) -> Option<Stream> {
        let servers = self.containers(host);
        let turn = self.connections.replace(self.connections.get() + 1);
        servers
            .get(turn % servers.len().max(1))?
            .connect(name, port)
            .ok()
    }

    pub(crate) async fn put(&self, host: Option<&str>) -> Option<()> {
        let key = self.connections.get().to_string();
        let value = format!("{}:{key}", self.stack);
        let body = json!({ "key": STANDARD.encode(&key), "value": STANDARD.encode(&value) });
        self.etcd(host, "put", body).await?;
        self.cluster
            .recorder
            .sometimes("a container wrote to the built-in etcd");
        let value = format!("{value} at {key}");
        for written in [&self.history, &self.written] {
            written.borrow_mut().keys.acknowledged.insert(value.clone());
        }
        Some(())
    }

    /// Asks for all keys that there are.
    async fn read_keys(&self) -> Option<BTreeSet<String>> {
        let found = self
            .etcd(None, "range", json!({ "key": "AA==", "range_end": "AA==" }))
            .await?;
        let text = |value: &Value| String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok();
        let pairs = found["kvs"].as_array().into_iter().flatten();
        pairs
            .map(|pair| {
                Some(format!(
                    "{} at {}",
                    text(&pair["value"])?,
                    text(&pair["key"])?
                ))
            })
            .collect()
    }

    pub(crate) async fn etcd(&self, host: Option<&str>, verb: &str, body: Value) -> Option<Value> {
        let (mut stream, body) = (self.connect(host, "etcd", 2379)?, body.to_string());
        let length = body.len();
        let request = format!(
            "POST /v3/kv/{verb} HTTP/1.0\r\nhost: etcd\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        let body: Value = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
        body["header"].is_object().then_some(body)
    }

    /// Creates the topic by its use, and follows the advertised address of its leader.
    /// Returns the connection and the leader's epoch.
    async fn connect_to_leader(&self, host: Option<&str>) -> Option<(Stream, i32)> {
        let mut stream = self.connect(host, "kafka", 9092)?;
        let topic = MetadataRequestTopic {
            name: Some(TOPIC.to_owned()),
            ..Default::default()
        };
        let mut request = MetadataRequest {
            topics: Some(vec![topic]),
            ..Default::default()
        };
        call::<MetadataResponse>(&mut stream, METADATA, &request).await?;
        request.topics = None;
        let all: MetadataResponse = call(&mut stream, METADATA, &request).await?;
        if all.topics.len() > 1 || all.topics.first()?.name.as_deref() != Some(TOPIC) {
            self.cluster.recorder.fail(failure!(
                StackIsolation,
                "builtin_shared: {} sees {:?}",
                self.stack,
                all.topics
            ));
        }
        let partition = all.topics.first()?.partitions.first()?;
        let leader = partition.leader_id;
        let broker = all.brokers.iter().find(|broker| broker.node_id == leader)?;
        let stream = self.connect(host, &broker.host, u16::try_from(broker.port).ok()?)?;
        Some((stream, partition.leader_epoch))
    }

    pub(crate) async fn produce(&self, host: Option<&str>) -> Option<()> {
        let value = format!("{}:{}", self.stack, self.connections.get());
        self.produce_value(host, value.clone().into()).await?;
        self.note_record(&value);
        Some(())
    }

    /// Sends a rejected record again once the partition has a new leader, as Kafka's producers do:
    /// even a healthy cluster moves the lead back to the preferred replica. Without a new leader,
    /// it never returns.
    pub(crate) async fn produce_across_leader_change(&self, host: Option<&str>) -> Option<()> {
        let value = format!("{}:{}", self.stack, self.connections.get());
        let (stream, first_epoch) = self.connect_to_leader(host).await?;
        if Self::append(stream, value.clone().into()).await.is_none() {
            let stream = loop {
                sleep(RETRY_BACKOFF).await;
                let (stream, epoch) = self.connect_to_leader(host).await?;
                if epoch > first_epoch {
                    break stream;
                }
            };
            Self::append(stream, value.clone().into()).await?;
        }
        self.note_record(&value);
        Some(())
    }

    fn note_record(&self, value: &str) {
        self.cluster
            .recorder
            .sometimes("a container wrote to the built-in Kafka");
        for written in [&self.history, &self.written] {
            let records = &mut written.borrow_mut().records;
            records.acknowledged.insert(value.to_owned());
        }
    }

    /// The record is not audited.
    pub(crate) async fn produce_value(&self, host: Option<&str>, value: Vec<u8>) -> Option<()> {
        let (stream, _) = self.connect_to_leader(host).await?;
        Self::append(stream, value).await
    }

    async fn append(mut stream: Stream, value: Vec<u8>) -> Option<()> {
        let record = Record {
            timestamp: -1,
            key: None,
            value: Some(value.into()),
            headers: Vec::new(),
        };
        let records = Some(records::encode(&[record], ProducerStamp::NONE).into());
        let topic = ProduceTopic {
            name: TOPIC.to_owned(),
            partition_data: vec![ProducePartition { index: 0, records }],
            ..Default::default()
        };
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: 2_000,
            topic_data: vec![topic],
        };
        let response: ProduceResponse = call(&mut stream, PRODUCE, &request).await?;
        (response.responses.first()?.name == TOPIC).then_some(())
    }

    /// The offsets and values of all records from `fetch_offset` on.
    async fn read_records(&self, mut fetch_offset: i64) -> Option<Vec<(i64, String)>> {
        let (mut stream, _) = self.connect_to_leader(None).await?;
        let mut values = Vec::new();
        loop {
            let partition = FetchPartition {
                fetch_offset,
                partition_max_bytes: 1 << 20,
                ..Default::default()
            };
            let topic = FetchTopic {
                topic: TOPIC.to_owned(),
                partitions: vec![partition],
                ..Default::default()
            };
            let request = FetchRequest {
                topics: vec![topic],
                ..Default::default()
            };
            let response: FetchResponse = call(&mut stream, FETCH, &request).await?;
            let batches = response
                .responses
                .first()?
                .partitions
                .first()?
                .records
                .clone()
                .unwrap_or_default();
            if batches.is_empty() {
                return Some(values);
            }
            for (header, batch) in stream_log::batch::split(&batches) {
                fetch_offset = header.next_offset();
                for (offset, record) in records::decode(&Bytes::copy_from_slice(batch)).ok()? {
                    let value = String::from_utf8_lossy(&record.value?).into_owned();
                    values.push((offset, value));
                }
            }
        }
    }
}

async fn call<R: Wire>(stream: &mut Stream, key: i16, request: &impl Wire) -> Option<R> {
    call_in(7, stream, key, request).await
}

/// `version` must be one without tagged fields. None also if the response has an error.
async fn call_in<R: Wire>(
    version: i16,
    stream: &mut Stream,
    key: i16,
    request: &impl Wire,
) -> Option<R> {
    let mut out = Writer::new(version, false);
    Wire::write(&key, &mut out);
    Wire::write(&version, &mut out);
    Wire::write(&0_i32, &mut out);
    Wire::write(&"app".to_owned(), &mut out);
    Wire::write(request, &mut out);
    stream.write_u32(out.bytes.len() as u32).await.ok()?;
    stream.write_all(&out.bytes).await.ok()?;
    let mut bytes = vec![0_u8; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut bytes).await.ok()?;
    let mut body = Reader::new(Bytes::from(bytes).slice(4..), version, false);
    <R as Wire>::read(&mut body)
        .ok()
        .filter(|response| response.error_code() == 0)
}
