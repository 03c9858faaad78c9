//! Managers that serve Kafka clients, over real connections and files: here one manager, in
//! `cluster` three, and in `http` their API. Clients of others are in `ci/compat/kafka`.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "#[tokio::test] builds a runtime, and a failed step should stop the test"
)]

mod client;
mod cluster;
mod compaction;
mod disk;
mod http;
mod store;
mod topic_rules;
mod transactions;

use crate::client::*;
use base::config::Config;
use base::knobs::Knobs;
use bytes::Bytes;
use kafka::apis::*;
use kafka::messages::admin::*;
use kafka::messages::cluster::*;
use kafka::messages::groups::*;
use kafka::messages::records::*;
use std::time::Duration;
use stream::ErrorCode;
use stream_log::records::{ProducerStamp, Record, encode};
use tokio::io::AsyncWriteExt;

const NONE: ProducerStamp = ProducerStamp::NONE;

/// Asks for a topic, which creates it, until it has a leader.
async fn create(client: &mut Client, topic: &str) -> MetadataTopic {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic::named(topic)]),
        ..MetadataRequest::default()
    };
    loop {
        let mut answer: MetadataResponse = client.call(METADATA, 9, &request).await;
        assert_eq!(answer.topics[0].error_code, 0);
        if answer.topics[0].partitions[0].error_code == 0 {
            return answer.topics.remove(0);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the node coordinates consumer groups.
async fn wait_for_coordinator(client: &mut Client) {
    let heartbeat = HeartbeatRequest {
        group_id: "none".to_owned(),
        ..HeartbeatRequest::default()
    };
    loop {
        let answer: HeartbeatResponse = client.call(HEARTBEAT, 4, &heartbeat).await;
        if answer.error_code != ErrorCode::NotCoordinator.number() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn unknown_version_of_api_versions_is_answered_with_the_list() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let mut client = node.connect().await;
    client
        .send(API_VERSIONS, 9, &ApiVersionsRequest::default())
        .await;
    let answer: ApiVersionsResponse = client.receive(API_VERSIONS, 0).await;
    assert_eq!(answer.error_code, ErrorCode::UnsupportedVersion.number());
    assert_eq!(answer.api_keys.len(), APIS.len());
    let answer: ApiVersionsResponse = client
        .call(API_VERSIONS, 3, &ApiVersionsRequest::default())
        .await;
    assert_eq!(answer.error_code, 0);
}

#[tokio::test]
async fn requests_that_cannot_be_read_close_only_their_connection() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let requests: [&[u8]; 6] = [
        b"GET / HTTP/1.1\r\n\r\n",
        &[0xff; 8],
        // Longer than the limit.
        &[1, 0x30, 0, 0, 0, 0],
        // Shorter than a header.
        &[0, 0, 0, 2, 0, 3],
        // A request of an unknown kind.
        &[0, 0, 0, 8, 0, 99, 0, 0, 0, 0, 0, 1],
        // Metadata for 2^31 - 1 topics.
        &[
            0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff,
        ],
    ];
    for request in requests {
        let mut client = node.connect().await;
        client.stream.write_all(request).await.unwrap();
        assert!(client.is_closed().await, "{request:?}");
    }
    create(&mut node.connect().await, "a").await;
}

#[tokio::test]
async fn produced_records_are_read_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let mut client = node.connect().await;
    let first_epoch = create(&mut client, "a").await.partitions[0].leader_epoch;
    for version in 3..=9 {
        let request = produce("a", batch(&["x", "y"], NONE));
        let answer = client.call(PRODUCE, version, &request).await;
        assert_eq!(produced(&answer), (0, i64::from(version - 3) * 2));
    }
    node.stop().await;
    let node = Node::start(dir.path()).await;
    let mut client = node.connect().await;
    let epoch = create(&mut client, "a").await.partitions[0].leader_epoch;
    assert!(epoch > first_epoch, "{epoch} after {first_epoch}");
    for version in 4..=12 {
        let answer = client.call(FETCH, version, &fetch("a", 12, 0)).await;
        assert_eq!(
            fetched(answer),
            (0, 14, vec!["x".to_owned(), "y".to_owned()])
        );
    }
}

/// Otherwise retention would remove them at once: they would look as old as 1970.
#[tokio::test]
async fn records_without_a_time_get_that_of_the_broker() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let mut client = node.connect().await;
    create(&mut client, "a").await;
    let record = Record {
        timestamp: -1,
        value: Some(Bytes::from_static(b"x")),
        ..Record::default()
    };
    let before = i64::try_from(node.env.clock.wall_ms()).unwrap();
    let request = produce("a", encode(&[record], NONE).into());
    let answer: ProduceResponse = client.call(PRODUCE, 8, &request).await;
    let time = answer.responses[0].partition_responses[0].log_append_time_ms;
    assert!(time >= before, "{answer:?}");
    let answer: FetchResponse = client.call(FETCH, 11, &fetch("a", 0, 0)).await;
    let records = answer.responses[0].partitions[0].records.clone().unwrap();
    let header = stream_log::batch::Header::parse(&records).unwrap();
    assert_eq!(header.max_timestamp, time);
}

#[tokio::test]
async fn refused_batches_have_the_code_that_clients_expect() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let mut client = node.connect().await;
    create(&mut client, "a").await;
    let good = batch(&["x"], NONE);
    let changed = |at: usize, to: u8| {
        let mut bytes = good.to_vec();
        bytes[at] = to;
        Bytes::from(bytes)
    };
    let long = "x".repeat(600_000);
    let cases = [
        (changed(62, 9), ErrorCode::CorruptMessage),
        (changed(16, 1), ErrorCode::UnsupportedForMessageFormat),
        (good.slice(..40), ErrorCode::CorruptMessage),
        (Bytes::new(), ErrorCode::CorruptMessage),
        (
            [&good[..], &good[..]].concat().into(),
            ErrorCode::InvalidRecord,
        ),
        (batch(&[&long, &long], NONE), ErrorCode::MessageTooLarge),
    ];
    for (records, code) in cases {
        let request = produce("a", records);
        let answer = client.call(PRODUCE, 8, &request).await;
        assert_eq!(produced(&answer), (code.number(), -1), "{code:?}");
    }
    let mut request = produce("a", good.clone());
    request.acks = 2;
    let answer = client.call(PRODUCE, 8, &request).await;
    assert_eq!(produced(&answer).0, ErrorCode::InvalidRequiredAcks.number());
    let answer = client.call(PRODUCE, 8, &produce("b", good.clone())).await;
    assert_eq!(
        produced(&answer).0,
        ErrorCode::UnknownTopicOrPartition.number()
    );
    assert_eq!(
        produced(&client.call(PRODUCE, 8, &produce("a", good)).await),
        (0, 0)
    );
}

#[tokio::test]
async fn pipelined_batches_keep_their_order_and_are_written_once() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let mut client = node.connect().await;
    create(&mut client, "a").await;
    let new: InitProducerIdResponse = client
        .call(INIT_PRODUCER_ID, 4, &InitProducerIdRequest::default())
        .await;
    let stamp = |sequence| ProducerStamp {
        id: new.producer_id,
        epoch: 0,
        sequence,
    };
    for round in 0..20 {
        let from = round * 5;
        for sequence in from..from + 5 {
            let text = sequence.to_string();
            client
                .send(PRODUCE, 9, &produce("a", batch(&[&text], stamp(sequence))))
                .await;
        }
        for sequence in from..from + 5 {
            let answer = client.receive(PRODUCE, 9).await;
            assert_eq!(produced(&answer), (0, i64::from(sequence)));
        }
    }
    // Repeated requests, also after a restart.
    node.stop().await;
    let node = Node::start(dir.path()).await;
    let mut client = node.connect().await;
    create(&mut client, "a").await;
    let repeated = client
        .call(PRODUCE, 9, &produce("a", batch(&["97"], stamp(97))))
        .await;
    assert_eq!(produced(&repeated), (0, 97));
    let gap = client
        .call(PRODUCE, 9, &produce("a", batch(&["x"], stamp(101))))
        .await;
    assert_eq!(
        produced(&gap).0,
        ErrorCode::OutOfOrderSequenceNumber.number()
    );
    let (_, end, texts) = fetched(client.call(FETCH, 12, &fetch("a", 0, 0)).await);
    assert_eq!(
        (end, texts),
        (100, (0..100).map(|number| number.to_string()).collect())
    );
}

#[tokio::test]
async fn fetch_waits_for_records_or_for_its_time_limit() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let (mut reader, mut writer) = (node.connect().await, node.connect().await);
    create(&mut writer, "a").await;
    let empty = reader.call(FETCH, 11, &fetch("a", 0, 50)).await;
    assert_eq!(fetched(empty), (0, 0, Vec::new()));
    reader.send(FETCH, 11, &fetch("a", 0, 60_000)).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    let answer = writer
        .call(PRODUCE, 8, &produce("a", batch(&["x"], NONE)))
        .await;
    assert_eq!(produced(&answer), (0, 0));
    let answer = reader.receive(FETCH, 11).await;
    assert_eq!(fetched(answer), (0, 1, vec!["x".to_owned()]));
    let outside = reader.call(FETCH, 11, &fetch("a", 7, 60_000)).await;
    assert_eq!(fetched(outside).0, ErrorCode::OffsetOutOfRange.number());
    let mut old = fetch("a", 0, 60_000);
    old.topics[0].partitions[0].current_leader_epoch = 0;
    let fenced = reader.call(FETCH, 11, &old).await;
    assert_eq!(fetched(fenced).0, ErrorCode::FencedLeaderEpoch.number());
}

#[tokio::test]
async fn everything_survives_a_trimmed_log() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || {
        let knobs = Knobs {
            stream_segment_bytes: 20_000,
            stream_unsaved_bytes: 50_000,
            segment_bytes: 64 << 10,
            snapshot_log_bytes: 64 << 10,
            ..Knobs::default()
        };
        let node = Node::start_with(Config::single_node(dir.path()), knobs).await;
        node.wait_until_running().await;
        node
    };
    let text = "x".repeat(5_000);
    let mut expected = 0;
    let groups = dir.path().join("n1/groups");
    for round in 0..4 {
        let node = start().await;
        let mut client = node.connect().await;
        create(&mut client, "a").await;
        let deleted = format!("deleted-{round}");
        create(&mut client, &deleted).await;
        for at in 0.. {
            if at >= 25 {
                // A stop can interrupt a trim, and only further records cause the next one.
                if round < 3 || is_trimmed(&groups.join("log")) {
                    break;
                }
                assert!(at < 300, "the log is not trimmed");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let answer = client
                .call(PRODUCE, 8, &produce("a", batch(&[&text], NONE)))
                .await;
            assert_eq!(produced(&answer), (0, expected));
            expected += 1;
            if at == 12 {
                let request = DeleteTopicsRequest {
                    topics: Vec::new(),
                    topic_names: vec![deleted.clone()],
                    timeout_ms: 1_000,
                };
                let answer: DeleteTopicsResponse = client.call(DELETE_TOPICS, 5, &request).await;
                assert_eq!(answer.responses[0].error_code, 0);
            }
        }
        let commit = OffsetCommitRequest {
            group_id: "g".to_owned(),
            topics: vec![CommitTopic {
                name: "a".to_owned(),
                partitions: vec![CommitPartition {
                    committed_offset: expected,
                    ..CommitPartition::default()
                }],
                ..CommitTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        wait_for_coordinator(&mut client).await;
        let answer: OffsetCommitResponse = client.call(OFFSET_COMMIT, 8, &commit).await;
        assert_eq!(answer.topics[0].partitions[0].error_code, 0);
        node.stop().await;
    }
    let node = start().await;
    let mut client = node.connect().await;
    create(&mut client, "a").await;
    for offset in 0..expected {
        let (code, end, texts) = fetched(client.call(FETCH, 11, &fetch("a", offset, 0)).await);
        assert_eq!((code, end, texts[0].len()), (0, expected, 5_000));
    }
    let request = OffsetFetchRequest {
        group_id: "g".to_owned(),
        topics: None,
        ..OffsetFetchRequest::default()
    };
    wait_for_coordinator(&mut client).await;
    let answer: OffsetFetchResponse = client.call(OFFSET_FETCH, 7, &request).await;
    assert_eq!(answer.topics[0].partitions[0].committed_offset, expected);
    // The group has no members, so its offset can be deleted.
    let delete = OffsetDeleteRequest {
        group_id: "g".to_owned(),
        topics: vec![OffsetDeleteTopic {
            name: "a".to_owned(),
            partitions: vec![OffsetDeletePartition::default()],
        }],
    };
    let answer: OffsetDeleteResponse = client.call(OFFSET_DELETE, 0, &delete).await;
    assert_eq!(answer.topics[0].partitions[0].error_code, 0);
    let answer: OffsetFetchResponse = client.call(OFFSET_FETCH, 7, &request).await;
    assert!(answer.topics.is_empty(), "{answer:?}");
    // One group for the topic, one for the offsets, and their log.
    let removed = async {
        while std::fs::read_dir(&groups).unwrap().count() > 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let removed = node.env.clock.timeout(WAIT_TIMEOUT, removed).await;
    removed.expect("the files of deleted topics are removed");
}

/// Whether the log has given up its first four segments. It keeps their files under later numbers.
fn is_trimmed(log: &std::path::Path) -> bool {
    (1..=4).all(|number| !log.join(format!("{number:020}.wal")).exists()) && log.exists()
}

#[tokio::test]
async fn a_manager_without_its_listener_does_not_block_the_name_of_a_topic() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    create(&mut node.connect().await, "a").await;
    node.stop().await;
    let (env, config) = (
        rt::real::env("n1").unwrap(),
        Config::single_node(dir.path()),
    );
    let running = server::start(env.clone(), config, Knobs::default())
        .await
        .unwrap();
    let mut status = running.handle.subscribe_status();
    status
        .wait_for(|status| status.leader.0 != 0)
        .await
        .unwrap();
    let remove = topics::Command::TopicRemove {
        name: "a".into(),
        id: None,
    };
    running.handle.command(&remove, None).await.unwrap();
    let mut states = running.handle.subscribe_cluster();
    let is_free =
        states.wait_for(|cluster| cluster.streams.check_create("a", 1, 1, &[].into()).is_ok());
    env.clock
        .timeout(WAIT_TIMEOUT, is_free)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn a_transactional_producer_finds_its_coordinator() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let mut client = node.connect().await;
    let leader = create(&mut client, "a").await.partitions[0].leader_id;
    let mut states = node.running.handle.subscribe_cluster();
    let is_led = states.wait_for(|cluster| {
        let offsets = cluster.streams.offsets();
        offsets.is_some_and(|(_, partition)| partition.leader.0 != 0)
    });
    is_led.await.unwrap();
    let request = FindCoordinatorRequest {
        key: "t".to_owned(),
        key_type: 1,
        ..FindCoordinatorRequest::default()
    };
    let answer: FindCoordinatorResponse = client.call(FIND_COORDINATOR, 3, &request).await;
    assert_eq!((answer.error_code, answer.node_id), (0, leader));
}
