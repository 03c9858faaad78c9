//! Bugs in brokers: a proxy between a manager's listener for Kafka clients and its network. It
//! reads requests and answers, and changes some into what a broker with the bug would have
//! understood or sent.

use crate::env::task::spawn;
use bytes::{Bytes, BytesMut};
use kafka::apis::{
    API_VERSIONS, Api, CREATE_TOPICS, FETCH, HEARTBEAT, JOIN_GROUP, OFFSET_COMMIT, PRODUCE,
};
use kafka::messages::admin::CreateTopicsRequest;
use kafka::messages::groups::{HeartbeatResponse, OffsetCommitResponse};
use kafka::messages::records::{FetchRequest, FetchResponse, ProduceRequest};
use kafka::wire::{Reader, Wire, Writer};
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use std::collections::BTreeMap;
use std::io;
use stream_log::batch::Header;
use stream_log::records::{ProducerStamp, decode, encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

/// Buffer of the proxy in each direction, bytes.
const PIPE_BYTES: usize = 64 << 10;
/// One in this many reads is shifted.
const SHIFTED_ONE_IN: u32 = 20;
/// One in this many heartbeats begins a rebalance.
const REBALANCED_ONE_IN: u32 = 20;
/// Kafka's error code for that.
const REBALANCE_IN_PROGRESS: i16 = 27;
const UNKNOWN_MEMBER_ID: i16 = 25;
/// Position of the leader epoch in a batch.
const EPOCH_AT: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BrokerBug {
    /// The numbers of idempotent producers are ignored.
    NoSequence,
    /// Some reads begin one record too late.
    ShiftedIndex,
    /// Retention also removes the segment that is written to.
    ActiveSegment,
    /// Offsets that were refused are acknowledged.
    EarlyCommit,
    /// Some heartbeats are told that the group rebalances.
    EndlessRebalance,
    /// Members are known only where they have joined.
    ForgottenMembers,
    /// Records have the leader epoch that counts down.
    FallingEpoch,
    /// The isolation level is ignored.
    NoIsolation,
}

/// A manager's network with a proxy for Kafka clients.
pub(super) struct BrokerProxy {
    inner: Net,
    bug: BrokerBug,
}

impl BrokerProxy {
    pub(super) fn new(inner: Net, bug: BrokerBug) -> Self {
        BrokerProxy { inner, bug }
    }
}

impl NetDriver for BrokerProxy {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (inner, bug, address) = (self.inner.clone(), self.bug, address.to_owned());
        Box::pin(async move {
            let listener = inner.listen(&address).await?;
            if !address.ends_with(":9092") {
                return Ok(listener);
            }
            Ok(Box::new(ProxyListener { listener, bug }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (inner, address) = (self.inner.clone(), address.to_owned());
        Box::pin(async move { inner.connect(&address).await })
    }
}

struct ProxyListener {
    listener: Box<dyn Listener>,
    bug: BrokerBug,
}

impl Listener for ProxyListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        let editor = ConnectionEditor {
            bug: self.bug,
            asked: BTreeMap::new(),
            reads: 0,
            heartbeats: 0,
            has_joined: false,
        };
        let accepted = self.listener.accept();
        Box::pin(async move {
            let (stream, from) = accepted.await?;
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            drop(spawn(async move {
                // If one end closes or fails, the proxy closes the other.
                drop(pass(far, stream, editor).await);
            }));
            Ok((Box::new(near) as Stream, from))
        })
    }

    fn local_address(&self) -> String {
        self.listener.local_address()
    }
}

/// Forwards messages in both directions, edited, until one side ends.
async fn pass(node: DuplexStream, wire: Stream, mut editor: ConnectionEditor) -> io::Result<()> {
    let (mut from_node, mut to_node) = tokio::io::split(node);
    let (mut from_wire, mut to_wire) = tokio::io::split(wire);
    let (mut answers, mut requests) = (BytesMut::new(), BytesMut::new());
    loop {
        tokio::select! {
            biased; // Answers first: the client waits for them.
            count = from_node.read_buf(&mut answers) => {
                if count? == 0 { return Ok(()) }
                while let Some(answer) = take_message(&mut answers) {
                    to_wire.write_all(&with_length(&editor.edit_answer(answer))).await?;
                    to_wire.flush().await?;
                }
            }
            count = from_wire.read_buf(&mut requests) => {
                if count? == 0 { return Ok(()) }
                while let Some(request) = take_message(&mut requests) {
                    to_node.write_all(&with_length(&editor.edit_request(request))).await?;
                }
            }
        }
    }
}

/// Takes a whole message, without its length.
fn take_message(from: &mut BytesMut) -> Option<Bytes> {
    let length = i32::from_be_bytes(*from.first_chunk()?);
    let length = usize::try_from(length).ok()?;
    (from.len() >= 4 + length).then(|| from.split_to(4 + length).freeze().slice(4..))
}

fn with_length(message: &[u8]) -> Vec<u8> {
    let length = i32::try_from(message.len()).expect("messages are short");
    [&length.to_be_bytes(), message].concat()
}

/// Edits one connection.
struct ConnectionEditor {
    bug: BrokerBug,
    /// Key and version of the requests without a response, by correlation id.
    asked: BTreeMap<Bytes, (i16, i16)>,
    /// Number of reads so far.
    reads: u32,
    heartbeats: u32,
    has_joined: bool,
}

impl ConnectionEditor {
    fn edit_request(&mut self, request: Bytes) -> Bytes {
        let number = |at: usize| i16::from_be_bytes([request[at], request[at + 1]]);
        let (key, version) = (number(0), number(2));
        self.asked.insert(request.slice(4..8), (key, version));
        self.has_joined |= key == JOIN_GROUP;
        // Key, version, number, and the name of the client with its length.
        let head = 10 + usize::try_from(number(8)).unwrap_or(0);
        match (self.bug, key) {
            (BrokerBug::NoSequence, PRODUCE) => {
                edit(&request, head, (key, version), forget_producers)
            }
            (BrokerBug::ShiftedIndex, FETCH) => {
                self.reads += 1;
                if self.reads.is_multiple_of(SHIFTED_ONE_IN) {
                    edit(&request, head, (key, version), read_later)
                } else {
                    request
                }
            }
            (BrokerBug::ActiveSegment, CREATE_TOPICS) => {
                edit(&request, head, (key, version), keep_nothing)
            }
            (BrokerBug::NoIsolation, FETCH) => {
                let change = |fetch: &mut FetchRequest| fetch.isolation_level = 0;
                edit(&request, head, (key, version), change)
            }
            _ => request,
        }
    }

    fn edit_answer(&mut self, answer: Bytes) -> Bytes {
        let Some(asked) = self.asked.remove(&answer[..4]) else {
            return answer;
        };
        match (self.bug, asked.0) {
            (BrokerBug::EarlyCommit, OFFSET_COMMIT) => edit(&answer, 4, asked, accept_offsets),
            (BrokerBug::EndlessRebalance, HEARTBEAT) => {
                self.heartbeats += 1;
                edit(&answer, 4, asked, |answer: &mut HeartbeatResponse| {
                    if self.heartbeats.is_multiple_of(REBALANCED_ONE_IN) {
                        answer.error_code = REBALANCE_IN_PROGRESS;
                    }
                })
            }
            (BrokerBug::ForgottenMembers, HEARTBEAT) if !self.has_joined => {
                edit(&answer, 4, asked, |answer: &mut HeartbeatResponse| {
                    answer.error_code = UNKNOWN_MEMBER_ID;
                })
            }
            (BrokerBug::FallingEpoch, FETCH) => edit(&answer, 4, asked, count_down),
            _ => answer,
        }
    }
}

/// Changes a message behind the first `head` bytes.
fn edit<M: Wire>(
    message: &Bytes,
    head: usize,
    (key, version): (i16, i16),
    change: impl FnOnce(&mut M),
) -> Bytes {
    let is_flexible = Api::find(key).is_some_and(|api| api.is_flexible(version));
    let mut reader = Reader::new(message.slice(head..), version, is_flexible);
    if key != API_VERSIONS {
        reader.skip_tags().expect("clients and brokers are right");
    }
    let mut body = M::read(&mut reader).expect("clients and brokers are right");
    change(&mut body);
    let mut out = Writer::new(version, is_flexible);
    out.bytes.extend_from_slice(&message[..head]);
    out.no_tags();
    body.write(&mut out);
    out.bytes.freeze()
}

/// Makes the producer one that is not idempotent.
fn forget_producers(request: &mut ProduceRequest) {
    if request.transactional_id.is_some() {
        return;
    }
    let topics = request.topic_data.iter_mut();
    for partition in topics.flat_map(|topic| &mut topic.partition_data) {
        let records = partition
            .records
            .as_ref()
            .filter(|batch| Header::parse(batch).is_ok_and(|header| header.producer_id >= 0))
            .and_then(|batch| decode(batch).ok());
        let Some(records) = records else { continue };
        let records = records.into_iter().map(|(_, record)| record);
        let records: Vec<_> = records.collect();
        partition.records = Some(encode(&records, ProducerStamp::NONE).into());
    }
}

fn read_later(request: &mut FetchRequest) {
    let topics = request.topics.iter_mut();
    for partition in topics.flat_map(|topic| &mut topic.partitions) {
        partition.fetch_offset += 1;
    }
}

/// Gives the topics that keep some bytes an age limit that even the newest records exceed.
fn keep_nothing(request: &mut CreateTopicsRequest) {
    let configs = request
        .topics
        .iter_mut()
        .flat_map(|topic| &mut topic.configs);
    for config in configs.filter(|config| config.name == "retention.bytes") {
        config.name = "retention.ms".to_owned();
        config.value = Some("1".to_owned());
    }
}

fn accept_offsets(answer: &mut OffsetCommitResponse) {
    let topics = answer.topics.iter_mut();
    for partition in topics.flat_map(|topic| &mut topic.partitions) {
        partition.error_code = 0;
    }
}

/// Subtracts each leader epoch from a great number.
fn count_down(answer: &mut FetchResponse) {
    let topics = answer.responses.iter_mut();
    for partition in topics.flat_map(|topic| &mut topic.partitions) {
        let mut edited = BytesMut::from(&partition.records.take().unwrap_or_default()[..]);
        let mut at = 0;
        while let Ok(header) = Header::parse(&edited[at..]) {
            let epoch = 1_000_000 - header.leader_epoch;
            edited[at + EPOCH_AT..at + EPOCH_AT + 4].copy_from_slice(&epoch.to_be_bytes());
            at += header.bytes;
        }
        partition.records = Some(edited.freeze());
    }
}
