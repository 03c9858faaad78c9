//! What one client can cost: memory and time are proportional to what it sends.

#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use super::broker::{BATCH_BYTES, OneKey, OneTopic, PARTITIONS, TOPIC, WITHOUT_QUORUM};
use crate::apis::*;
use crate::messages::cluster::*;
use crate::messages::groups::*;
use crate::messages::records::*;
use crate::request::{ConnectionState, Reply, handle};
use crate::server::{Context, Limits, Server};
use crate::wire::{Reader, Wire, Writer};
use bytes::Bytes;
use rt::budget::{Budget, Purpose};
use rt::net::Stream;
use rt::{Env, TaskGroup, real};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use stream_log::records::{self, ProducerStamp, Record};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

/// A request without its length.
pub(super) fn encode(key: i16, version: i16, request: &impl Wire) -> Bytes {
    let mut out = Writer::new(version, false);
    key.write(&mut out);
    version.write(&mut out);
    1_i32.write(&mut out);
    "test".to_owned().write(&mut out);
    out.is_flexible = Api::find(key).unwrap().is_flexible(version);
    out.no_tags();
    request.write(&mut out);
    out.bytes.freeze()
}

fn context(broker: &Arc<OneTopic>, env: &Env, limits: Limits) -> Context {
    Context::new(Arc::clone(broker), Arc::new(OneKey::default()), env, limits)
}

/// The answer of a broker to one request.
async fn ask<A: Wire>(broker: &Arc<OneTopic>, key: i16, version: i16, request: &impl Wire) -> A {
    let env = real::env("n1").unwrap();
    let context = Arc::new(context(broker, &env, Limits::default()));
    let account = Budget::new(&env.clock, 1 << 30).account("test");
    let session = Arc::new(ConnectionState::new(
        &context,
        "127.0.0.1:1",
        account.clone(),
    ));
    let (caller, request) = (
        context.caller(&session).unwrap(),
        (
            encode(key, version, request),
            account.reservation(Purpose::Requests),
        ),
    );
    let Reply::Answer(bytes) = handle(&context, &session, caller, Duration::ZERO, request).await
    else {
        panic!("the request is answered");
    };
    decode(key, version, bytes.slice(4..))
}

/// Reads an answer without its length.
pub(super) fn decode<A: Wire>(key: i16, version: i16, bytes: Bytes) -> A {
    let is_flexible = Api::find(key).unwrap().is_flexible(version);
    let mut reader = Reader::new(bytes.slice(4..), version, is_flexible);
    reader.skip_tags().unwrap();
    A::read(&mut reader).unwrap()
}

#[tokio::test]
async fn repeated_names_are_answered_once() {
    let broker = Arc::new(OneTopic::default());
    let name = MetadataRequestTopic::named(TOPIC);
    let request = MetadataRequest {
        topics: Some(vec![name; 10_000]),
        ..MetadataRequest::default()
    };
    let answer: MetadataResponse = ask(&broker, METADATA, 9, &request).await;
    assert_eq!(answer.topics.len(), 1);
    assert_eq!(answer.topics[0].partitions.len(), PARTITIONS);

    let request = DescribeGroupsRequest {
        groups: vec!["g".to_owned(); 10_000],
        ..DescribeGroupsRequest::default()
    };
    let answer: DescribeGroupsResponse = ask(&broker, DESCRIBE_GROUPS, 5, &request).await;
    assert_eq!(answer.groups.len(), 1);

    // Some clients name a topic several times, with other partitions.
    let topic = |partition| OffsetFetchTopic {
        name: TOPIC.to_owned(),
        partition_indexes: vec![partition; 100],
        ..OffsetFetchTopic::default()
    };
    let group = OffsetFetchGroup {
        group_id: "g".to_owned(),
        topics: Some(vec![topic(1), topic(2), topic(1)]),
        ..OffsetFetchGroup::default()
    };
    let request = OffsetFetchRequest {
        groups: vec![group; 300],
        ..OffsetFetchRequest::default()
    };
    let answer: OffsetFetchResponse = ask(&broker, OFFSET_FETCH, 8, &request).await;
    let topics = answer.groups.iter().flat_map(|group| &group.topics);
    let partitions = topics.flat_map(|topic| &topic.partitions);
    let indexes: Vec<i32> = partitions
        .map(|partition| partition.partition_index)
        .collect();
    assert_eq!(indexes, [1, 2]);
}

#[tokio::test]
async fn offsets_of_unknown_partitions_are_refused_in_linear_time() {
    let broker = Arc::new(OneTopic::default());
    let partition = |index| CommitPartition {
        partition_index: index,
        ..CommitPartition::default()
    };
    let request = OffsetCommitRequest {
        group_id: "g".to_owned(),
        topics: vec![CommitTopic {
            name: TOPIC.to_owned(),
            partitions: (0..50_000).map(partition).collect(),
            ..CommitTopic::default()
        }],
        ..OffsetCommitRequest::default()
    };
    let answer: OffsetCommitResponse = ask(&broker, OFFSET_COMMIT, 8, &request).await;
    let partitions = &answer.topics[0].partitions;
    let accepted = partitions
        .iter()
        .filter(|partition| partition.error_code == 0)
        .count();
    assert_eq!((accepted, partitions.len()), (PARTITIONS, 50_000));
    assert_eq!(broker.lookups.load(Ordering::Relaxed), 1);
}

const MEMORY_BYTES: usize = 160 << 20;

/// Starts a server, and returns how to connect to it.
async fn serve(broker: &Arc<OneTopic>, env: &Env, limits: Limits) -> (TaskGroup, String) {
    let listener = env.net.listen("127.0.0.1:0").await.unwrap();
    let (address, tasks) = (listener.local_address(), TaskGroup::default());
    let context = context(broker, env, limits);
    tasks.spawn(
        Server::new(
            context,
            &Budget::new(&env.clock, MEMORY_BYTES),
            tasks.clone(),
        )
        .run(None, listener),
    );
    (tasks, address)
}

pub(super) async fn send(stream: &mut Stream, announced: usize, bytes: &[u8]) {
    let length = i32::try_from(announced).unwrap();
    stream.write_all(&length.to_be_bytes()).await.unwrap();
    stream.write_all(bytes).await.unwrap();
}

#[tokio::test]
async fn a_request_with_too_many_items_gets_one_error() {
    let request = DescribeGroupsRequest {
        groups: vec![String::new(); 100_001],
        ..DescribeGroupsRequest::default()
    };
    let answer: DescribeGroupsResponse = ask(&Arc::default(), DESCRIBE_GROUPS, 5, &request).await;
    let codes: Vec<i16> = answer.groups.iter().map(|group| group.error_code).collect();
    assert_eq!(codes, [stream::ErrorCode::InvalidRequest.number()]);
}

#[tokio::test]
async fn announced_requests_delay_no_small_one_and_end() {
    let env = real::env("n1").unwrap();
    let limits = Limits {
        transfer_max: Duration::from_secs(2),
        ..Limits::default()
    };
    let (_tasks, address) = serve(&Arc::default(), &env, limits).await;
    let mut slow = Vec::new();
    for _ in 0..16 {
        let mut stream = env.net.connect(&address).await.unwrap();
        // The beginning of a long `Produce`.
        send(&mut stream, limits.request_bytes_max, &[0; 100]).await;
        slow.push(stream);
    }
    env.clock.sleep(Duration::from_millis(200)).await;
    let request = encode(METADATA, 9, &MetadataRequest::default());
    let mut stream = env.net.connect(&address).await.unwrap();
    send(&mut stream, request.len(), &request).await;
    let answered = env.clock.timeout(Duration::from_secs(1), stream.read_i32());
    assert!(answered.await.expect("there is memory").unwrap() > 0);
    // A byte now and then does not keep a connection.
    let mut stream = slow.pop().unwrap();
    let dripping = async {
        while stream.write_all(&[0]).await.is_ok() {
            env.clock.sleep(Duration::from_millis(100)).await;
        }
    };
    let closed = env.clock.timeout(Duration::from_secs(10), dripping).await;
    closed.expect("the server closes the connection");
}

#[tokio::test]
async fn a_fetch_from_busy_partitions_ends_after_its_wait_time() {
    fetch_too_little(i64::MAX - 1, 200).await;
}

#[tokio::test]
async fn a_fetch_does_not_wait_for_records_that_would_not_fit() {
    fetch_too_little(0, i32::MAX).await;
}

async fn fetch_too_little(fetch_offset: i64, max_wait_ms: i32) {
    let (env, broker) = (real::env("n1").unwrap(), Arc::new(OneTopic::default()));
    let request = FetchRequest {
        max_wait_ms,
        min_bytes: i32::MAX,
        topics: vec![FetchTopic {
            topic_id: Default::default(),
            topic: TOPIC.to_owned(),
            partitions: vec![FetchPartition {
                fetch_offset,
                ..FetchPartition::default()
            }],
        }],
        ..FetchRequest::default()
    };
    let fetch = ask(&broker, FETCH, 12, &request);
    let answer = env.clock.timeout(Duration::from_secs(10), fetch).await;
    let answer: FetchResponse = answer.expect("the fetch waits too long");
    let records = answer.responses[0].partitions[0].records.as_ref();
    assert_eq!(records.map(Bytes::len), Some(BATCH_BYTES));
}

#[tokio::test]
async fn consumers_that_do_not_read_share_the_memory_for_answers() {
    let (env, broker) = (real::env("n1").unwrap(), Arc::new(OneTopic::default()));
    // An answer is longer than the buffers of a socket.
    let limits = Limits {
        fetch_bytes_max: 16 << 20,
        transfer_max: Duration::from_secs(2),
        ..Limits::default()
    };
    let (_tasks, address) = serve(&broker, &env, limits).await;
    let request = FetchRequest {
        topics: vec![FetchTopic {
            topic_id: Default::default(),
            topic: TOPIC.to_owned(),
            partitions: vec![FetchPartition {
                partition_max_bytes: i32::MAX,
                ..FetchPartition::default()
            }],
        }],
        ..FetchRequest::default()
    };
    let request = encode(FETCH, 12, &request);
    // Returns the connection, and the length of its answer.
    let fetch = async || {
        let mut stream = env.net.connect(&address).await.unwrap();
        send(&mut stream, request.len(), &request).await;
        let length = stream.read_i32().await.unwrap() as usize;
        (stream, length)
    };
    // Their owner gets a quarter of the budget.
    let start = env.clock.now();
    let _stalled = [fetch().await, fetch().await];
    let early = env.clock.timeout(Duration::from_millis(300), fetch()).await;
    // On an overloaded machine, the first connection may have timed out already.
    if env.clock.now().since(start) < limits.transfer_max {
        assert!(early.is_err(), "a third answer has got memory");
        assert_eq!(broker.bytes_read.load(Ordering::Relaxed), 32 << 20);
    }
    // The server closes the two connections that have the memory.
    let freed = async { while fetch().await.1 < limits.fetch_bytes_max {} };
    let freed = env.clock.timeout(Duration::from_secs(30), freed).await;
    freed.expect("answers are long again");
}

/// A request with one record.
fn produce(index: i32, acks: i16) -> Bytes {
    let batch = records::encode(&[Record::default()], ProducerStamp::NONE);
    let request = ProduceRequest {
        acks,
        topic_data: vec![ProduceTopic {
            topic_id: Default::default(),
            name: TOPIC.to_owned(),
            partition_data: vec![ProducePartition {
                index,
                records: Some(batch.into()),
            }],
        }],
        ..ProduceRequest::default()
    };
    encode(PRODUCE, 9, &request)
}

/// The error code and the offset in the next response.
async fn produced(answers: &mut (impl AsyncRead + Unpin)) -> (i16, i64) {
    let mut bytes = vec![0; answers.read_i32().await.unwrap() as usize];
    answers.read_exact(&mut bytes).await.unwrap();
    let answer: ProduceResponse = decode(PRODUCE, 9, bytes.into());
    let partition = &answer.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

#[tokio::test]
async fn each_request_of_a_burst_has_its_own_outcome_whatever_follows() {
    let (stuck, malformed) = (produce(WITHOUT_QUORUM, 1), produce(0, 1).slice(..30));
    for (last, closes) in [(stuck, false), (malformed, true)] {
        let (env, broker) = (real::env("n1").unwrap(), Arc::new(OneTopic::default()));
        broker.is_synced.send_replace(true);
        let (_tasks, address) = serve(&broker, &env, Limits::default()).await;
        let requests = [(0, 1), (1, 1), (0, 7), (0, 0), (1, 1), (0, 1)];
        let requests = requests.map(|(index, acks)| produce(index, acks));
        let mut burst: Vec<u8> = Vec::new();
        for request in requests.into_iter().chain([last]) {
            burst.extend(i32::try_from(request.len()).unwrap().to_be_bytes());
            burst.extend(request);
        }
        let mut client = env.net.connect(&address).await.unwrap();
        client.write_all(&burst).await.unwrap();
        let invalid = stream::ErrorCode::InvalidRequiredAcks.number();
        let receiving = async {
            // This broker numbers all batches, and gets those of each partition in one call.
            for expected in [(0, 0), (0, 3), (invalid, -1), (0, 4), (0, 2)] {
                assert_eq!(produced(&mut client).await, expected);
            }
            assert!(!closes || client.read_u8().await.is_err());
        };
        let done = env.clock.timeout(Duration::from_secs(30), receiving).await;
        done.expect("no response waits for a later request");
    }
}

/// Sends `count` single records and a request for metadata without waiting. Checks that the broker
/// gets `expected` of them before the first sync, and that all answers come in order.
async fn check_pipeline(limits: Limits, count: usize, expected: usize) {
    let (env, broker) = (real::env("n1").unwrap(), Arc::new(OneTopic::default()));
    let (_tasks, address) = serve(&broker, &env, limits).await;
    let mut requests = vec![produce(0, -1); count];
    requests.push(encode(METADATA, 9, &MetadataRequest::default()));
    let stream = env.net.connect(&address).await.unwrap();
    let (mut answers, mut out) = tokio::io::split(stream);
    let sending = async {
        for request in requests {
            let length = i32::try_from(request.len()).unwrap().to_be_bytes();
            out.write_all(&[&length[..], &request].concat())
                .await
                .unwrap();
        }
    };
    let receiving = async {
        while broker.proposed.load(Ordering::Relaxed) < expected {
            env.clock.sleep(Duration::from_millis(10)).await;
        }
        env.clock.sleep(Duration::from_millis(100)).await;
        assert_eq!(broker.proposed.load(Ordering::Relaxed), expected);
        // A read waits for the writes before it.
        assert_eq!(broker.lookups.load(Ordering::Relaxed), 0);
        broker.is_synced.send_replace(true);
        for offset in 0..count as i64 {
            assert_eq!(produced(&mut answers).await, (0, offset));
        }
        assert!(answers.read_i32().await.unwrap() > 0);
        assert_eq!(broker.lookups.load(Ordering::Relaxed), 1);
    };
    let both = async { tokio::join!(sending, receiving) };
    let done = env.clock.timeout(Duration::from_secs(30), both).await;
    done.expect("the broker gets the records before the first answer");
}

#[tokio::test]
async fn single_records_of_one_connection_share_a_sync() {
    check_pipeline(Limits::default(), 1_000, 1_000).await;
}

#[tokio::test]
async fn pipelined_requests_have_a_bound() {
    check_pipeline(Limits::default(), 1_500, 1_024).await;
    let limits = Limits {
        pipelined_bytes_max: 20 << 10,
        ..Limits::default()
    };
    check_pipeline(limits, 100, 8 + 20).await;
}
