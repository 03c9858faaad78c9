//! A client of the Kafka protocol: connections, and the leaders of partitions.
//!
//! Like the clients that people use, it learns the brokers from any of them, ignores leader epochs
//! that are older than what it knows, and asks again after every error.

use super::history::TopicPartition;
use bytes::Bytes;
use kafka::apis::{
    API_VERSIONS, Api, FETCH, METADATA, OFFSET_COMMIT, OFFSET_FETCH, PRODUCE, SASL_AUTHENTICATE,
    SASL_HANDSHAKE, TXN_OFFSET_COMMIT,
};
use kafka::messages::cluster::*;
use kafka::wire::{Reader, Wire, Writer};
use rt::{Clock, Env, Net, Stream};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use stream::ErrorCode;
use stream::topics::TopicId;
use tls::{Expected, Tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Longest answer that a client accepts, bytes.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Port of the listener for Kafka clients.
pub const PORT: u16 = 9092;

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
    /// Number of the last request, and of the last answer.
    sent: i32,
    received: i32,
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
    /// Whether it writes and reads records by the ids of topics, and not by their names.
    pub uses_ids: bool,
    /// The same for committed offsets.
    pub commits_by_id: bool,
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
            uses_ids: false,
            commits_by_id: false,
            timeout,
            brokers: BTreeMap::new(),
            connections: BTreeMap::new(),
            leaders: BTreeMap::new(),
        }
    }

    /// Sends a request in the newest version, and waits for the answer.
    pub async fn call<A: Wire>(
        &mut self,
        address: &str,
        key: i16,
        request: &impl Wire,
    ) -> Result<A, NoAnswer> {
        self.send(address, key, request).await?;
        self.receive(address, key).await
    }

    /// Sends a request without waiting for the answer.
    pub async fn send(
        &mut self,
        address: &str,
        key: i16,
        request: &impl Wire,
    ) -> Result<(), NoAnswer> {
        let (clock, timeout) = (self.clock.clone(), self.timeout);
        let sending = self.try_send(address, key, request);
        let sent = clock.timeout(timeout, sending).await;
        self.keep_connection(address, sent.ok().flatten())
    }

    /// The answer to the oldest request without one.
    pub async fn receive<A: Wire>(&mut self, address: &str, key: i16) -> Result<A, NoAnswer> {
        let (clock, timeout) = (self.clock.clone(), self.timeout);
        let version = self.version(key);
        let received = match self.connections.get_mut(address) {
            Some(connection) => {
                clock
                    .timeout(timeout, receive(connection, key, version))
                    .await
            }
            None => return Err(NoAnswer),
        };
        self.keep_connection(address, received.ok().flatten())
    }

    fn version(&self, key: i16) -> i16 {
        match key {
            PRODUCE | FETCH if !self.uses_ids => 12,
            OFFSET_COMMIT | OFFSET_FETCH if !self.commits_by_id => 9,
            // As real clients do, unless a broker announces a new epoch for each transaction.
            TXN_OFFSET_COMMIT => 4,
            _ => Api::find(key).map_or(0, |api| api.max),
        }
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

    async fn try_send(&mut self, address: &str, key: i16, request: &impl Wire) -> Option<()> {
        if !self.connections.contains_key(address) {
            let connection = self.connect(address).await?;
            self.connections.insert(address.to_owned(), connection);
        }
        let version = self.version(key);
        let connection = self.connections.get_mut(address)?;
        send(connection, &self.name, key, version, request).await
    }

    async fn connect(&mut self, address: &str) -> Option<Connection> {
        let options = (self.locator)().options;
        let mut stream = self.net.connect(address).await.ok()?;
        if let Some(authority) = options.authority {
            (stream, _) = self
                .tls
                .connect(stream, Expected::Authority(authority))
                .await
                .ok()?;
        }
        let mut connection = Connection {
            stream,
            sent: 0,
            received: 0,
        };
        let Some(key) = options.authority.and(options.api_key) else {
            return Some(connection);
        };
        let id = key
            .0
            .strip_prefix("swk-")
            .and_then(|rest| rest.split('-').next());
        let handshake = SaslHandshakeRequest {
            mechanism: "PLAIN".to_owned(),
        };
        let auth_bytes = format!("\0{}\0{}", id.unwrap_or("root"), key.0).into();
        let login = SaslAuthenticateRequest { auth_bytes };
        send(&mut connection, &self.name, SASL_HANDSHAKE, 1, &handshake).await?;
        send(&mut connection, &self.name, SASL_AUTHENTICATE, 2, &login).await?;
        receive::<SaslHandshakeResponse>(&mut connection, SASL_HANDSHAKE, 1).await?;
        let response: SaslAuthenticateResponse =
            receive(&mut connection, SASL_AUTHENTICATE, 2).await?;
        (response.error_code == 0).then_some(connection)
    }

    /// Asks the next broker for the leaders of these topics, or of all topics for none.
    pub async fn refresh(&mut self, topics: &[String]) -> Result<MetadataResponse, NoAnswer> {
        let seeds = (self.locator)()
            .hosts
            .into_iter()
            .map(|host| format!("{host}:{PORT}"));
        let known = Vec::from_iter(self.brokers.values().cloned().chain(seeds));
        self.turn += 1;
        let address = known[self.turn % known.len()].clone();
        let names = topics.iter().map(|name| MetadataRequestTopic::named(name));
        let request = MetadataRequest {
            topics: (!topics.is_empty()).then(|| names.collect()),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let answer: MetadataResponse = self.call(&address, METADATA, &request).await?;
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

    fn known_leader(&self, place: &TopicPartition) -> Option<(String, i32)> {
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

    pub fn is_connected(&self, address: &str) -> bool {
        self.connections.contains_key(address)
    }

    /// The address of a broker that was named in an answer.
    pub fn broker(&self, node: i32) -> Option<String> {
        self.brokers.get(&node).cloned()
    }
}

async fn send(
    connection: &mut Connection,
    name: &str,
    key: i16,
    version: i16,
    request: &impl Wire,
) -> Option<()> {
    connection.sent += 1;
    let mut out = Writer::new(version, false);
    0_i32.write(&mut out);
    key.write(&mut out);
    version.write(&mut out);
    connection.sent.write(&mut out);
    name.to_owned().write(&mut out);
    out.is_flexible = Api::find(key)?.is_flexible(version);
    out.no_tags();
    request.write(&mut out);
    let length = i32::try_from(out.bytes.len() - 4).ok()?;
    out.bytes[..4].copy_from_slice(&length.to_be_bytes());
    connection.stream.write_all(&out.bytes).await.ok()?;
    connection.stream.flush().await.ok()
}

async fn receive<A: Wire>(connection: &mut Connection, key: i16, version: i16) -> Option<A> {
    let length = connection.stream.read_i32().await.ok()?;
    let length = usize::try_from(length).ok()?;
    if length > ANSWER_BYTES_MAX {
        return None;
    }
    let mut bytes = vec![0; length];
    connection.stream.read_exact(&mut bytes).await.ok()?;
    let api = Api::find(key)?;
    let mut reader = Reader::new(Bytes::from(bytes), version, api.is_flexible(version));
    connection.received += 1;
    let number = i32::read(&mut reader).ok()?;
    assert_eq!(number, connection.received, "answers are in order");
    if key != API_VERSIONS {
        reader.skip_tags().ok()?;
    }
    let answer = A::read(&mut reader);
    let answer = answer.unwrap_or_else(|error| panic!("an answer to request {key}: {error}"));
    assert_eq!(reader.remaining(), 0, "bytes follow an answer");
    Some(answer)
}

/// The error in an answer; none for 0.
pub fn error(number: i16) -> Option<ErrorCode> {
    match number {
        0 => None,
        number => Some(ErrorCode::from_number(number).unwrap_or(ErrorCode::UnknownServerError)),
    }
}
