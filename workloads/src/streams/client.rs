//! A client of the Kafka protocol: connections, and the leaders of partitions.
//!
//! Like the clients that people use, it learns the brokers from any of them, ignores leader epochs
//! that are older than what it knows, and asks again after every error.

use super::history::TopicPartition;
use super::requests::{self, *};
use crate::reporter::{Protocol, SharedReporter};
use bytes::Bytes;
use kafka::apis::*;
use kafka::wire::{Reader, Wire, Writer};
use rand::RngExt;
use rt::{Clock, Env, Net, Stream};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use stream::ErrorCode;
use stream::topics::TopicId;
use tls::{Expected, Tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Longest answer that a client accepts, bytes.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Port of the listener for Kafka clients.
pub const PORT: u16 = 9092;

/// A fault may wait for the response to one of these.
const WRITES: [i16; 6] = [
    PRODUCE,
    OFFSET_COMMIT,
    TXN_OFFSET_COMMIT,
    END_TXN,
    SYNC_GROUP,
    DELETE_RECORDS,
];

/// What a client is configured with.
pub struct Bootstrap {
    pub hosts: Vec<String>,
    /// With a CA, connections use TLS. With an API key too, they log in with SASL.
    pub options: client::Options,
}

/// Is asked for each new connection, so that clients can follow a restore or a failover.
pub type Locator = Arc<dyn Fn() -> Bootstrap + Send + Sync>;

/// Why a request has no answer. It may have been executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoAnswer;

/// The leader of a partition, as a client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// None during an election.
    pub node: Option<i32>,
    pub epoch: i32,
    pub topic_id: TopicId,
}

struct Connection {
    stream: Stream,
    /// Correlation id of the last request.
    sent: i32,
    /// Correlation id and version of the requests that wait for a response.
    waiting: VecDeque<(i32, i16)>,
}

pub struct Client {
    pub name: String,
    pub clock: Clock,
    net: Net,
    tls: Tls,
    pub locator: Locator,
    /// Counts the requests for metadata, which go to the brokers in turn.
    turn: usize,
    /// Longest wait for an answer.
    pub timeout: Duration,
    pub reporter: Option<SharedReporter>,
    /// Whether the client belongs to a generated run, and so draws optional fields.
    pub is_varied: bool,
    /// By key. Other requests have the newest version.
    pub versions: BTreeMap<i16, i16>,
    brokers: BTreeMap<i32, String>,
    connections: BTreeMap<String, Connection>,
    leaders: BTreeMap<TopicPartition, Leader>,
}

impl Client {
    pub fn new(env: &Env, name: String, locator: Locator, timeout: Duration) -> Client {
        Client {
            name,
            clock: env.clock.clone(),
            net: env.net.clone(),
            tls: Tls::new(env.clock.clone(), Arc::new(|_: &_| false)),
            locator,
            turn: 0,
            reporter: None,
            is_varied: false,
            // The last ones without the ids of topics.
            versions: [
                (PRODUCE, 12),
                (FETCH, 12),
                (OFFSET_COMMIT, 9),
                (OFFSET_FETCH, 9),
            ]
            .into(),
            timeout,
            brokers: BTreeMap::new(),
            connections: BTreeMap::new(),
            leaders: BTreeMap::new(),
        }
    }

    /// Draws the version of each request.
    pub fn vary(&mut self, rng: &mut impl RngExt) {
        self.is_varied = true;
        for api in APIS {
            let version = rng.random_range(api.oldest..=api.max + 1);
            self.versions.insert(api.key, version.min(api.max));
        }
    }

    /// Limits the version of a request to those with the fields that the caller needs.
    pub fn require(&mut self, key: i16, versions: std::ops::RangeInclusive<i16>) {
        self.versions.insert(
            key,
            self.version(key).clamp(*versions.start(), *versions.end()),
        );
    }

    pub fn version(&self, key: i16) -> i16 {
        self.versions.get(&key).copied().unwrap_or(api(key).max)
    }

    pub async fn call<R: Request>(
        &mut self,
        address: &str,
        request: &R,
    ) -> Result<R::Response, NoAnswer> {
        self.send(address, request).await?;
        self.receive::<R>(address).await
    }

    /// Sends a request without waiting for the response.
    pub async fn send(&mut self, address: &str, request: &impl Request) -> Result<(), NoAnswer> {
        let (clock, timeout) = (self.clock.clone(), self.timeout);
        let sending = async {
            if !self.is_connected(address) {
                Box::pin(self.connect(address)).await?;
            }
            self.write(address, request).await
        };
        let sent = clock.timeout(timeout, sending).await;
        self.keep_connection(address, sent.ok().flatten())
    }

    /// Makes sure that the broker has accepted a connection.
    pub async fn open(&mut self, address: &str) -> Option<()> {
        if !self.is_connected(address) {
            self.call(address, &ApiVersionsRequest::default())
                .await
                .ok()?;
        }
        Some(())
    }

    /// Keeps a connection open under `alias`. The next request to `address` opens another one.
    pub fn set_aside(&mut self, address: &str, alias: &str) -> Option<()> {
        let connection = self.connections.remove(address)?;
        self.connections.insert(alias.to_owned(), connection);
        Some(())
    }

    /// The last request had `acks=0`.
    pub fn expect_no_response(&mut self, address: &str) {
        if let Some(connection) = self.connections.get_mut(address) {
            connection.waiting.pop_back();
        }
    }

    /// The response to the oldest request without one.
    pub async fn receive<R: Request>(&mut self, address: &str) -> Result<R::Response, NoAnswer> {
        let connection = self.connections.get_mut(address).ok_or(NoAnswer)?;
        let received = self
            .clock
            .timeout(self.timeout, connection.read(R::KEY))
            .await;
        let mut reader = self.keep_connection(address, received.ok().flatten())?;
        let name = api(R::KEY).name;
        let response = R::Response::read(&mut reader)
            .unwrap_or_else(|error| panic!("a response to {name}: {error}"));
        assert_eq!(reader.remaining(), 0, "bytes follow a response to {name}");
        if let Some(reporter) = &self.reporter {
            let code = error(response.error_code());
            reporter.exercised(Protocol::Kafka, name, code.is_none());
            reporter.log(&self.name, &|| {
                format!("{name} v{} at {address}: error {code:?}", reader.version)
            });
            if code.is_none() && WRITES.contains(&R::KEY) {
                reporter.acknowledged(address);
            }
        }
        Ok(response)
    }

    /// The id that came with the leader of a partition.
    pub fn topic_id(&self, place: &TopicPartition) -> TopicId {
        self.leaders
            .get(place)
            .map_or(TopicId::NONE, |leader| leader.topic_id)
    }

    /// Drops the connection after a failure: a later answer would be taken for another one.
    fn keep_connection<T>(&mut self, address: &str, result: Option<T>) -> Result<T, NoAnswer> {
        if result.is_none() {
            self.connections.remove(address);
        }
        result.ok_or(NoAnswer)
    }

    async fn write<R: Request>(&mut self, address: &str, request: &R) -> Option<()> {
        let version = self.version(R::KEY);
        let connection = self.connections.get_mut(address)?;
        connection.sent += 1;
        connection.waiting.push_back((connection.sent, version));
        let mut out = Writer::new(version, false);
        0_i32.write(&mut out);
        R::KEY.write(&mut out);
        version.write(&mut out);
        connection.sent.write(&mut out);
        self.name.write(&mut out);
        out.is_flexible = api(R::KEY).is_flexible(version);
        out.no_tags();
        request.write(&mut out);
        let length = i32::try_from(out.bytes.len() - 4).ok()?;
        out.bytes[..4].copy_from_slice(&length.to_be_bytes());
        connection.stream.write_all(&out.bytes).await.ok()?;
        connection.stream.flush().await.ok()
    }

    async fn connect(&mut self, address: &str) -> Option<()> {
        let options = (self.locator)().options;
        let mut stream = self.net.connect(address).await.ok()?;
        if let Some(authority) = options.authority {
            let expected = Expected::Ca(authority);
            (stream, _) = self.tls.connect(stream, expected).await.ok()?;
        }
        let connection = Connection {
            stream,
            sent: 0,
            waiting: VecDeque::new(),
        };
        self.connections.insert(address.to_owned(), connection);
        let Some(key) = options.authority.and(options.api_key) else {
            return Some(());
        };
        let id = key
            .0
            .strip_prefix("swk-")
            .and_then(|rest| rest.split('-').next());
        let auth_bytes = format!("\0{}\0{}", id.unwrap_or("root"), key.0).into();
        let handshake = message!(SaslHandshakeRequest, mechanism: "PLAIN".into());
        self.require(SASL_HANDSHAKE, 1..=1);
        self.write(address, &handshake).await?;
        self.write(address, &SaslAuthenticateRequest { auth_bytes })
            .await?;
        self.receive::<SaslHandshakeRequest>(address).await.ok()?;
        let login = self.receive::<SaslAuthenticateRequest>(address).await;
        (login.ok()?.error_code == 0).then_some(())
    }

    /// The brokers, in turn.
    pub fn next_broker(&mut self) -> String {
        let mut known = Vec::from_iter(self.brokers.values().cloned());
        // Other addresses of the same brokers would cost further handshakes.
        if self.connections.is_empty() || known.len() < 3 {
            let hosts = (self.locator)().hosts;
            known.extend(hosts.iter().map(|host| format!("{host}:{PORT}")));
        }
        self.turn += 1;
        known.swap_remove(self.turn % known.len())
    }

    /// The address of the coordinator of a group (type 0) or of a transactional id (1).
    pub async fn coordinator(&mut self, key_type: i8, key: &str) -> Option<String> {
        if self.brokers.is_empty() {
            self.refresh(&[]).await.ok()?;
        }
        self.require(FIND_COORDINATOR, key_type.into()..=i16::MAX);
        let (address, request) = (
            self.next_broker(),
            requests::find_coordinator(key_type, key),
        );
        let mut found = self.call(&address, &request).await.ok()?;
        let (node, host, port) = match found.coordinators.pop() {
            Some(found) => (found.node_id, found.host, found.port),
            None => (found.node_id, found.host, found.port),
        };
        (node >= 0).then(|| format!("{host}:{port}"))
    }

    /// Asks the next broker for the leaders of these topics, or of all topics for none.
    pub async fn refresh(&mut self, topics: &[String]) -> Result<MetadataResponse, NoAnswer> {
        // With leader epochs and the ids of topics.
        self.require(METADATA, 10..=i16::MAX);
        let address = self.next_broker();
        let answer = self.call(&address, &requests::metadata(topics)).await?;
        let brokers = answer.brokers.iter();
        self.brokers = brokers
            .map(|broker| (broker.node_id, format!("{}:{}", broker.host, broker.port)))
            .collect();
        for topic in &answer.topics {
            for partition in &topic.partitions {
                let place = TopicPartition::new(
                    topic.name.as_ref().ok_or(NoAnswer)?,
                    partition.partition_index,
                );
                let leader = Leader {
                    node: (partition.leader_id >= 0).then_some(partition.leader_id),
                    epoch: partition.leader_epoch,
                    topic_id: topic.topic_id,
                };
                let known = self.leaders.get(&place);
                // Some brokers know only an older leader.
                if known.is_none_or(|known| known.epoch <= leader.epoch) {
                    self.leaders.insert(place, leader);
                }
            }
        }
        Ok(answer)
    }

    /// The address of a partition's leader, with the leader epoch. Asks for it if it is not known.
    pub async fn leader(&mut self, place: &TopicPartition) -> Option<(String, i32)> {
        if self.known_leader(place).is_none() {
            self.refresh(std::slice::from_ref(&place.topic))
                .await
                .ok()?;
        }
        self.known_leader(place)
    }

    pub fn known_leader(&self, place: &TopicPartition) -> Option<(String, i32)> {
        let leader = self.leaders.get(place)?;
        let address = self.brokers.get(&leader.node?)?;
        Some((address.clone(), leader.epoch))
    }

    /// The next request for this partition asks for its leader again.
    pub fn forget_leader(&mut self, place: &TopicPartition) {
        if let Some(leader) = self.leaders.get_mut(place) {
            leader.node = None;
        }
    }

    pub fn disconnect(&mut self) {
        self.connections.clear();
    }

    pub fn is_connected(&self, address: &str) -> bool {
        self.connections.contains_key(address)
    }

    /// The address of a broker that was named in an answer.
    pub fn broker(&self, node: i32) -> Option<String> {
        self.brokers.get(&node).cloned()
    }
}

impl Connection {
    /// The next response, behind its header.
    async fn read(&mut self, key: i16) -> Option<Reader> {
        let length = usize::try_from(self.stream.read_i32().await.ok()?).ok();
        let mut bytes = vec![0; length.filter(|length| *length <= RESPONSE_BYTES_MAX)?];
        self.stream.read_exact(&mut bytes).await.ok()?;
        let (number, version) = self.waiting.pop_front()?;
        let mut reader = Reader::new(Bytes::from(bytes), version, api(key).is_flexible(version));
        assert_eq!(i32::read(&mut reader), Ok(number), "responses are in order");
        if key != API_VERSIONS {
            reader.skip_tags().ok()?;
        }
        Some(reader)
    }
}

fn api(key: i16) -> &'static Api {
    Api::find(key).expect("the keys come from this table")
}

/// Whether a fault, or a broker that lags, explains this error for any request. The outcome of a
/// write is then unknown.
pub fn is_transient(code: ErrorCode) -> bool {
    use ErrorCode::*;
    matches!(
        code,
        UnknownTopicOrPartition
            | UnknownTopicId
            | LeaderNotAvailable
            | NotLeaderOrFollower
            | FencedLeaderEpoch
            | UnknownLeaderEpoch
            | RequestTimedOut
            | ReplicaNotAvailable
            | NotEnoughReplicas
            | KafkaStorageError
            | NetworkException
            | CoordinatorLoadInProgress
            | CoordinatorNotAvailable
            | NotCoordinator
            | ConcurrentTransactions
    )
}

/// The error in an answer; none for 0.
pub fn error(number: i16) -> Option<ErrorCode> {
    match number {
        0 => None,
        number => Some(ErrorCode::from_number(number).unwrap_or(ErrorCode::UnknownServerError)),
    }
}
