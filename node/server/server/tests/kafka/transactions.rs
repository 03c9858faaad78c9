//! Transactions on one manager. The simulator tests them on several, with faults.

use crate::client::*;
use crate::{create, wait_for_coordinator};
use api_types::Call;
use api_types::operations::ReadRecords;
use api_types::params::{PARTITION, TOPIC};
use kafka::apis::*;
use kafka::broker::Broker;
use kafka::messages::records::*;
use kafka::messages::transactions::*;
use stream::ErrorCode::{self, *};
use stream::offsets::TopicPartition;
use stream_log::records::ProducerStamp;

async fn init(client: &mut Client, transaction_timeout_ms: i32) -> ProducerStamp {
    let transactional_id = Some("t".to_owned());
    let request = InitProducerIdRequest {
        transactional_id,
        transaction_timeout_ms,
        ..InitProducerIdRequest::default()
    };
    loop {
        let answer: InitProducerIdResponse = client.call(INIT_PRODUCER_ID, 4, &request).await;
        if answer.error_code != ConcurrentTransactions.number() {
            assert_eq!(answer.error_code, 0);
            return ProducerStamp {
                id: answer.producer_id,
                epoch: answer.producer_epoch,
                sequence: 0,
            };
        }
    }
}

async fn add(client: &mut Client, producer: ProducerStamp, partition: i32) -> Option<ErrorCode> {
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "t".to_owned(),
        v3_and_below_producer_id: producer.id,
        v3_and_below_producer_epoch: producer.epoch,
        v3_and_below_topics: vec![TxnTopic {
            name: "a".to_owned(),
            partitions: vec![partition],
        }],
    };
    loop {
        let answer: AddPartitionsToTxnResponse =
            client.call(ADD_PARTITIONS_TO_TXN, 3, &request).await;
        let added = &answer.results_by_topic_v3_and_below[0].results_by_partition[0];
        if added.partition_error_code != ConcurrentTransactions.number() {
            return ErrorCode::from_number(added.partition_error_code);
        }
    }
}

async fn write(client: &mut Client, producer: &mut ProducerStamp, text: &str) {
    assert_eq!(add(client, *producer, 0).await, None);
    let mut records = batch(&[text], *producer).to_vec();
    stream_log::batch::set_transactional(&mut records);
    let request = ProduceRequest {
        transactional_id: Some("t".to_owned()),
        ..produce("a", records.into())
    };
    assert_eq!(produced(&client.call(PRODUCE, 9, &request).await).0, 0);
    producer.sequence += 1;
}

fn ending(producer: ProducerStamp, committed: bool) -> EndTxnRequest {
    EndTxnRequest {
        transactional_id: "t".to_owned(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        committed,
    }
}

async fn end(client: &mut Client, producer: ProducerStamp, commit: bool) -> Option<ErrorCode> {
    let answer: EndTxnResponse = client.call(END_TXN, 3, &ending(producer, commit)).await;
    ErrorCode::from_number(answer.error_code)
}

/// The values that HTTP returns, and the last stable offset.
async fn read(node: &Node) -> (Vec<String>, i64) {
    let tasks = rt::TaskGroup::default();
    let http = ::client::Client::new(&node.env, &tasks, vec![node.running.http_address.clone()]);
    let call = Call::<ReadRecords>::new()
        .with(&TOPIC, "a")
        .with(&PARTITION, 0_u64);
    let answer = http.call(call).await.unwrap();
    let values = answer
        .records
        .into_iter()
        .map(|record| record.value.unwrap());
    (values.collect(), answer.end_offset)
}

async fn start(dir: &std::path::Path) -> (Node, Client) {
    let node = Node::start(dir).await;
    node.wait_for_brokers(1).await;
    let mut client = node.connect().await;
    create(&mut client, "a").await;
    wait_for_coordinator(&mut client).await;
    let client = node.connect().await;
    (node, client)
}

#[tokio::test]
async fn an_open_transaction_survives_a_restart_and_a_late_request() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut old) = start(dir.path()).await;
    let mut producer = init(&mut old, 600_000).await;
    write(&mut old, &mut producer, "aborted").await;
    // The abort is delayed on the old connection, so the client repeats it on a new one.
    let mut client = node.connect().await;
    assert_eq!(end(&mut client, producer, false).await, None);
    write(&mut client, &mut producer, "committed").await;
    old.send(END_TXN, 3, &ending(producer, false)).await;
    assert!(old.is_closed().await);
    for group in node.running.groups.running().await.unwrap() {
        node.running.groups.save(group).await.unwrap();
    }
    assert_eq!(read(&node).await, (vec![], 2));
    node.stop().await;

    let (node, mut client) = start(dir.path()).await;
    assert_eq!(read(&node).await, (vec![], 2));
    assert_eq!(end(&mut client, producer, true).await, None);
    // A commit cannot be taken back, but a transaction that could not begin can be aborted.
    assert_eq!(
        end(&mut client, producer, false).await,
        Some(InvalidTxnState)
    );
    assert_eq!(
        add(&mut client, producer, 9).await,
        Some(UnknownTopicOrPartition)
    );
    assert_eq!(end(&mut client, producer, false).await, None);
    write(&mut client, &mut producer, "fenced").await;
    let next = init(&mut client, 1).await;
    assert_eq!(
        end(&mut client, producer, true).await,
        Some(InvalidProducerEpoch)
    );
    assert_eq!(read(&node).await, (vec!["committed".to_owned()], 6));

    let clock = &node.env.clock;
    let timed_out = async {
        while add(&mut client, next, 0).await != Some(InvalidProducerEpoch) {
            clock.sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    clock.timeout(WAIT_TIMEOUT, timed_out).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn aborted_records_are_skipped_in_remote_storage() {
    use api_types::operations::{CreateTopic, ShowTopic};
    let dir = tempfile::tempdir().unwrap();
    let knobs = base::knobs::Knobs {
        stream_segment_bytes: 2_000,
        ..Default::default()
    };
    let config = base::config::Config::single_node(dir.path());
    let store = std::sync::Arc::new(crate::store::MemoryStore::default());
    let node = Node::start_with_remote(config, knobs, Some(store)).await;
    node.wait_for_brokers(1).await;
    let tasks = rt::TaskGroup::default();
    let http = ::client::Client::new(&node.env, &tasks, vec![node.running.http_address.clone()]);
    let settings = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", "0"),
    ];
    let topic = api_types::streams::TopicRequest {
        name: "a".to_owned(),
        settings: settings.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
        ..Default::default()
    };
    let create = Call::<CreateTopic>::new().body(&topic);
    http.call(create).await.unwrap();
    let mut client = node.connect().await;
    wait_for_coordinator(&mut client).await;
    let mut producer = init(&mut client, 600_000).await;
    for (text, commit) in [("aborted", false), ("committed", true)] {
        write(&mut client, &mut producer, text).await;
        assert_eq!(end(&mut client, producer, commit).await, None);
    }
    // It begins the next segment.
    write(&mut client, &mut producer, &"open".repeat(500)).await;
    let uploaded = async {
        loop {
            let show = Call::<ShowTopic>::new().with(&TOPIC, "a");
            let remote = http.call(show).await.unwrap().partitions.remove(0).remote;
            if remote.unwrap().local_start_offset == 4 {
                return;
            }
            let pause = std::time::Duration::from_millis(100);
            node.env.clock.sleep(pause).await;
        }
    };
    let uploaded = node.env.clock.timeout(WAIT_TIMEOUT, uploaded).await;
    uploaded.unwrap();
    assert_eq!(read(&node).await, (vec!["committed".to_owned()], 4));
    node.stop().await;
}

#[tokio::test]
async fn markers_wait_while_a_backup_takes_its_checkpoints() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut client) = start(dir.path()).await;
    let (broker, clock) = (node.running.broker.as_deref().unwrap(), &node.env.clock);
    let checkpoint = async |topic: &str| {
        let (topic, partition) = (topic.to_owned(), 0);
        let place = TopicPartition { topic, partition };
        broker.checkpoint(&place).await.unwrap()
    };
    let mut producer = init(&mut client, 600_000).await;
    write(&mut client, &mut producer, "late").await;
    let began = clock.now();
    let coordinator = checkpoint(topics::OFFSETS).await;
    assert_eq!(end(&mut client, producer, true).await, None);
    let marked = async {
        while !checkpoint("a").await.has_later_commits(&coordinator) {
            clock.sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    clock.timeout(WAIT_TIMEOUT, marked).await.unwrap();
    assert!(clock.now().since(began).as_secs() >= 1);
    node.stop().await;
}

#[tokio::test]
async fn a_standby_learns_its_lag_and_the_place_of_the_cut_that_it_has_read() {
    use api_types::operations::PairSite;
    use kafka::broker::SiteFeed;
    let dir = tempfile::tempdir().unwrap();
    let (node, mut client) = start(dir.path()).await;
    let (broker, clock) = (node.running.broker.as_deref().unwrap(), &node.env.clock);
    let tasks = rt::TaskGroup::default();
    let http = ::client::Client::new(&node.env, &tasks, vec![node.running.http_address.clone()]);
    let peer = serde_json::json!({
        "name": "west",
        "cluster_id": base::types::ClusterId(8),
        "endpoints": [test_ports::address().to_string()],
    });
    let pairing = serde_json::json!({
        "pair": 1, "name": "east", "is_primary": true, "topics": ["a"], "peer": peer,
    });
    let pairing: api_types::site::PairRequest = serde_json::from_value(pairing).unwrap();
    let pair = Call::<PairSite>::new().body(&pairing);
    http.call(pair).await.unwrap();
    let mut states = node.running.handle.subscribe_cluster();
    let paired = states.wait_for(|cluster| cluster.site.is_some()).await;
    let partitions = paired.unwrap().streams.partitions.clone();
    let (group, _) = partitions
        .iter()
        .find(|(_, partition)| partition.topic == "a")
        .unwrap();

    let mut producer = init(&mut client, 600_000).await;
    let mut commit = async |text: &str, stable_offset: i64| {
        write(&mut client, &mut producer, text).await;
        assert_eq!(end(&mut client, producer, true).await, None);
        let marked = async {
            while read(&node).await.1 < stable_offset {
                clock.sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        clock.timeout(WAIT_TIMEOUT, marked).await.unwrap();
    };
    commit("in the cut", 2).await;
    let cut = SiteFeed::offsets(broker, None, None).await.unwrap().cut;
    commit("after the cut", 4).await;

    let from_start = [(group.0, 0)];
    let feed = async |bytes_max| {
        let read = SiteFeed::records(broker, &from_start, bytes_max, None, cut.as_ref());
        read.await.remove(0).unwrap()
    };
    let (nothing, all) = (feed(0).await, feed(1 << 20).await);
    assert_eq!((all.end, all.bytes_left), (4, 0));
    assert_eq!(nothing.bytes_left, all.batches.len() as u64);
    assert_eq!(all.point.map(|point| point.stable()), Some(2));
    node.stop().await;
}
