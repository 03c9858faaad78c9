//! Managers that serve Kafka clients, and a client that sends single requests.
#![expect(clippy::disallowed_types, reason = "these tests are not simulated")]

use base::config::Config;
use base::knobs::Knobs;
use bytes::Bytes;
use kafka::apis::{API_VERSIONS, Api};
use kafka::messages::records::*;
use kafka::wire::{Reader, Wire, Writer};
use manager_api::Condition;
use rt::net::Listener;
use rt::objects::Objects;
use rt::{Env, Stream};
use server::Running;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;
use stream_log::records::{ProducerStamp, Record, encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Longer than any step here takes.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A time for records that topics accept, and that retention keeps.
pub(crate) static START_MS: LazyLock<i64> =
    LazyLock::new(|| rt::real::env("test").unwrap().clock.wall_ms().cast_signed());

/// Listens on a port that no other test gets: a manager that was stopped must find it free again.
pub(crate) async fn listen(env: &Env) -> Box<dyn Listener> {
    let address = test_ports::address().to_string();
    env.net.listen(&address).await.unwrap()
}

pub(crate) struct Node {
    pub(crate) env: Env,
    pub(crate) running: Running,
    address: String,
}

impl Node {
    /// Starts a cluster of one manager with the files in `dir`.
    pub(crate) async fn start(dir: &Path) -> Node {
        let node = Node::start_with(Config::single_node(dir), Knobs::default()).await;
        node.wait_until_running().await;
        node
    }

    /// Starts a manager. It serves clients when it runs.
    pub(crate) async fn start_with(config: Config, knobs: Knobs) -> Node {
        Node::start_with_remote(config, knobs, None).await
    }

    pub(crate) async fn start_with_remote(
        mut config: Config,
        knobs: Knobs,
        remote: Option<Objects>,
    ) -> Node {
        config.storage.remote = remote.as_ref().map(|_| "memory".to_owned());
        let env = rt::real::env(&config.name).unwrap();
        let any = || Some("127.0.0.1:0".to_owned());
        config.listen.kafka = config.listen.kafka.or_else(any);
        let starting =
            server::start_with_remote(env.clone(), config, knobs, |_| Ok(remote.unwrap()));
        let running = starting.await.unwrap();
        let address = running.kafka_address.clone().unwrap();
        Node {
            env,
            running,
            address,
        }
    }

    pub(crate) async fn wait_until_running(&self) {
        let mut status = self.running.handle.subscribe_status();
        let runs = status.wait_for(|status| status.condition == Condition::Running);
        let runs = self.env.clock.timeout(WAIT_TIMEOUT, runs).await;
        runs.expect("the manager runs in time").unwrap();
    }

    /// Waits until the cluster has this many brokers.
    pub(crate) async fn wait_for_brokers(&self, count: usize) {
        self.wait_until_running().await;
        let mut states = self.running.handle.subscribe_cluster();
        let registered = states.wait_for(|cluster| cluster.streams.brokers.len() == count);
        let registered = self.env.clock.timeout(WAIT_TIMEOUT, registered).await;
        registered.expect("the brokers register in time").unwrap();
    }

    pub(crate) async fn stop(self) {
        self.running.handle.stop("test").await;
        self.running.ended().await;
    }

    pub(crate) async fn connect(&self) -> Client {
        self.connect_to(&self.address).await
    }

    pub(crate) async fn connect_to(&self, address: &str) -> Client {
        Client {
            stream: self.env.net.connect(address).await.unwrap(),
            sent: 0,
            received: 0,
        }
    }
}

pub(crate) struct Client {
    pub(crate) stream: Stream,
    sent: i32,
    received: i32,
}

impl Client {
    /// Sends a request and returns the answer.
    pub(crate) async fn call<A: Wire>(&mut self, key: i16, version: i16, request: &impl Wire) -> A {
        self.send(key, version, request).await;
        self.receive(key, version).await
    }

    pub(crate) async fn send(&mut self, key: i16, version: i16, request: &impl Wire) {
        self.sent += 1;
        let is_flexible = Api::find(key).unwrap().is_flexible(version);
        let mut out = Writer::new(version, false);
        0_i32.write(&mut out);
        key.write(&mut out);
        version.write(&mut out);
        self.sent.write(&mut out);
        "test".to_owned().write(&mut out);
        out.is_flexible = is_flexible;
        out.no_tags();
        request.write(&mut out);
        let length = (out.bytes.len() - 4) as i32;
        out.bytes[..4].copy_from_slice(&length.to_be_bytes());
        self.stream.write_all(&out.bytes).await.unwrap();
    }

    /// The next answer, which must be to the next request.
    pub(crate) async fn receive<A: Wire>(&mut self, key: i16, version: i16) -> A {
        let length = self.stream.read_i32().await.unwrap();
        let mut bytes = vec![0; length as usize];
        self.stream.read_exact(&mut bytes).await.unwrap();
        let is_flexible = Api::find(key).unwrap().is_flexible(version);
        let mut reader = Reader::new(Bytes::from(bytes), version, is_flexible);
        self.received += 1;
        assert_eq!(i32::read(&mut reader).unwrap(), self.received);
        if key != API_VERSIONS {
            reader.skip_tags().unwrap();
        }
        let answer = A::read(&mut reader).unwrap();
        assert_eq!(reader.remaining(), 0);
        answer
    }

    /// Whether the server closes the connection without an answer.
    pub(crate) async fn is_closed(&mut self) -> bool {
        self.stream.read_u8().await.is_err()
    }
}

/// A batch with one record for each text.
pub(crate) fn batch(texts: &[&str], producer: ProducerStamp) -> Bytes {
    let records = texts.iter().map(|text| Record {
        timestamp: *START_MS,
        value: Some(Bytes::from(text.to_string())),
        ..Record::default()
    });
    encode(&records.collect::<Vec<_>>(), producer).into()
}

pub(crate) fn produce(topic: &str, records: Bytes) -> ProduceRequest {
    ProduceRequest {
        acks: -1,
        timeout_ms: 10_000,
        topic_data: vec![ProduceTopic {
            topic_id: Default::default(),
            name: topic.to_owned(),
            partition_data: vec![ProducePartition {
                index: 0,
                records: Some(records),
            }],
        }],
        ..ProduceRequest::default()
    }
}

/// Error code and offset of the only partition in an answer.
pub(crate) fn produced(answer: &ProduceResponse) -> (i16, i64) {
    let partition = &answer.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

pub(crate) fn fetch(topic: &str, offset: i64, wait_ms: i32) -> FetchRequest {
    FetchRequest {
        max_wait_ms: wait_ms,
        min_bytes: 1,
        topics: vec![FetchTopic {
            topic_id: Default::default(),
            topic: topic.to_owned(),
            partitions: vec![FetchPartition {
                fetch_offset: offset,
                partition_max_bytes: 1 << 20,
                ..FetchPartition::default()
            }],
        }],
        ..FetchRequest::default()
    }
}

/// Error code, high watermark and texts of the only partition in an answer.
pub(crate) fn fetched(answer: FetchResponse) -> (i16, i64, Vec<String>) {
    let partition = &answer.responses[0].partitions[0];
    let mut rest = partition.records.clone().unwrap();
    let mut texts = Vec::new();
    while !rest.is_empty() {
        let header = stream_log::batch::Header::parse(&rest).unwrap();
        let records = stream_log::records::decode(&rest.split_to(header.bytes)).unwrap();
        let values = records.into_iter().map(|(_, record)| record.value.unwrap());
        texts.extend(values.map(|value| String::from_utf8(value.to_vec()).unwrap()));
    }
    (partition.error_code, partition.high_watermark, texts)
}
