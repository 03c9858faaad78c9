//! Ids and settings of topics, and the times of their records.

use super::*;
use stream::topics::TopicId;

fn new_topic(name: &str, settings: &[(&str, &str)]) -> NewTopic {
    let config = |(name, value): &(&str, &str)| ConfigValue {
        name: name.to_string(),
        value: Some(value.to_string()),
    };
    NewTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: settings.iter().map(config).collect(),
    }
}

async fn create_all(client: &mut Client, topics: &[NewTopic]) -> Vec<CreatedTopic> {
    let request = CreateTopicsRequest {
        topics: topics.to_vec(),
        ..CreateTopicsRequest::default()
    };
    let answer: CreateTopicsResponse = client.call(CREATE_TOPICS, 7, &request).await;
    for topic in &answer.topics {
        assert_eq!((topic.error_code, &topic.error_message), (0, &None));
        assert_eq!(create(client, &topic.name).await.partitions.len(), 1);
    }
    answer.topics
}

/// Writes a batch with these times after [`START_MS`]. Returns the error code.
async fn write(client: &mut Client, id: TopicId, times: &[i64]) -> i16 {
    let records = times.iter().map(|time| Record {
        timestamp: *START_MS + time,
        key: Some("word".into()),
        value: Some("1".into()),
        headers: Vec::new(),
    });
    let mut request = produce("", encode(&Vec::from_iter(records), NONE).into());
    request.topic_data[0].topic_id = id;
    produced(&client.call(PRODUCE, 13, &request).await).0
}

/// The error code, and the number of records.
async fn read(client: &mut Client, id: TopicId) -> (i16, usize) {
    let mut request = fetch("", 0, 0);
    request.topics[0].topic_id = id;
    let (code, _, texts) = fetched(client.call(FETCH, 18, &request).await);
    (code, texts.len())
}

async fn delete(client: &mut Client, topic_id: TopicId) -> i16 {
    let topics = vec![TopicToDelete {
        name: None,
        topic_id,
    }];
    let request = DeleteTopicsRequest {
        topics,
        ..DeleteTopicsRequest::default()
    };
    let answer: DeleteTopicsResponse = client.call(DELETE_TOPICS, 6, &request).await;
    answer.responses[0].error_code
}

async fn delete_before(client: &mut Client, name: &str, offset: i64) {
    let partitions = vec![DeleteRecordsPartition {
        partition_index: 0,
        offset,
    }];
    let topics = vec![DeleteRecordsTopic {
        name: name.to_owned(),
        partitions,
    }];
    let request = DeleteRecordsRequest {
        topics,
        timeout_ms: 30_000,
    };
    let answer: DeleteRecordsResponse = client.call(DELETE_RECORDS, 2, &request).await;
    assert_eq!(answer.topics[0].partitions[0].low_watermark, offset);
}

/// Offset and timestamp.
async fn find(client: &mut Client, name: &str, timestamp: i64) -> (i64, i64) {
    let partitions = vec![ListOffsetsPartition {
        timestamp,
        ..ListOffsetsPartition::default()
    }];
    let topics = vec![ListOffsetsTopic {
        name: name.to_owned(),
        partitions,
    }];
    let request = ListOffsetsRequest {
        topics,
        ..ListOffsetsRequest::default()
    };
    let answer: ListOffsetsResponse = client.call(LIST_OFFSETS, 11, &request).await;
    let found = &answer.topics[0].partitions[0];
    (found.offset, found.timestamp)
}

async fn describe_error(client: &mut Client, name: &str, may_create: bool) -> i16 {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic::named(name)]),
        allow_auto_topic_creation: may_create,
        ..MetadataRequest::default()
    };
    let answer: MetadataResponse = client.call(METADATA, 13, &request).await;
    answer.topics[0].error_code
}

/// What Kafka Streams does with its own topics for `groupBy(..).count()`. It looks for them,
/// creates them, asks where the changelog ends, writes both, and deletes what it has read of the
/// first.
#[tokio::test]
async fn kafka_streams_gets_the_topics_of_a_word_count() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let client = &mut node.connect().await;
    let time = ("message.timestamp.type", "CreateTime");
    let repartition = [
        ("cleanup.policy", "delete"),
        ("segment.bytes", "52428800"),
        ("retention.ms", "-1"),
        time,
    ];
    let store = "wordcount-KSTREAM-AGGREGATE-STATE-STORE-0000000003";
    let topics = [
        new_topic(&format!("{store}-repartition"), &repartition),
        new_topic(
            &format!("{store}-changelog"),
            &[("cleanup.policy", "compact"), time],
        ),
    ];
    for topic in &topics {
        assert_eq!(describe_error(client, &topic.name, false).await, 3);
    }
    for (wanted, created) in topics.iter().zip(create_all(client, &topics).await) {
        let shown = created.configs.unwrap();
        for ConfigValue { name, value } in &wanted.configs {
            let found = shown.iter().find(|config| config.name == *name).unwrap();
            assert_eq!((&found.value, found.config_source), (value, 1));
        }
        assert_eq!(find(client, &wanted.name, -1).await.0, 0);
        assert_eq!(write(client, created.topic_id, &[0]).await, 0);
        assert_eq!(read(client, created.topic_id).await, (0, 1));
    }
    delete_before(client, &topics[0].name, 1).await;
}

#[tokio::test]
async fn the_id_of_a_deleted_topic_does_not_reach_the_next_one() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let client = &mut node.connect().await;
    let old = create_all(client, &[new_topic("a", &[])]).await[0].topic_id;
    assert_eq!(delete(client, old).await, 0);
    let mut states = node.running.handle.subscribe_cluster();
    states
        .wait_for(|cluster| cluster.streams.check_removed("a").is_ok())
        .await
        .unwrap();
    let new = create_all(client, &[new_topic("a", &[])]).await[0].topic_id;
    assert_eq!(write(client, new, &[0]).await, 0);
    let unknown = ErrorCode::UnknownTopicId.number();
    assert_eq!(write(client, old, &[0]).await, unknown);
    assert_eq!(read(client, old).await, (unknown, 0));
    assert_eq!(delete(client, old).await, unknown);
    assert_eq!(read(client, new).await, (0, 1));
}

#[tokio::test]
async fn times_have_limits_and_deleted_records_are_not_found() {
    const DAY_MS: i64 = 86_400_000;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path()).await;
    let client = &mut node.connect().await;
    let topic = new_topic("a", &[("message.timestamp.before.max.ms", "80000000")]);
    let id = create_all(client, &[topic]).await[0].topic_id;
    for time in [DAY_MS, -DAY_MS] {
        assert_eq!(
            write(client, id, &[0, time, 0]).await,
            ErrorCode::InvalidTimestamp.number()
        );
    }
    assert_eq!(write(client, id, &[9, 1, 5, 3]).await, 0);
    assert_eq!(find(client, "a", -3).await, (0, *START_MS + 9));
    delete_before(client, "a", 1).await;
    for wanted in [-3, *START_MS + 2] {
        assert_eq!(find(client, "a", wanted).await, (2, *START_MS + 5));
    }
    assert_eq!(find(client, "a", *START_MS + 6).await, (-1, -1));
}

#[tokio::test]
async fn creation_by_use_can_be_turned_off() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::single_node(dir.path());
    config.topics.create_on_use = false;
    let node = Node::start_with(config, Knobs::default()).await;
    node.wait_for_brokers(1).await;
    let client = &mut node.connect().await;
    assert_eq!(describe_error(client, "a", true).await, 3);
    create_all(client, &[new_topic("a", &[])]).await;
}

#[tokio::test]
async fn the_default_number_of_partitions_is_a_setting() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::single_node(dir.path());
    config.topics.num_partitions = 4;
    let node = Node::start_with(config, Knobs::default()).await;
    node.wait_for_brokers(1).await;
    let client = &mut node.connect().await;
    assert_eq!(create(client, "a").await.partitions.len(), 4);
}

#[tokio::test]
async fn pipelined_batches_get_their_own_offsets_across_bundles_and_refusals() {
    let home = tempfile::tempdir().unwrap();
    let node = Node::start(home.path()).await;
    node.wait_for_brokers(1).await;
    let client = &mut node.connect().await;
    create_all(client, &[new_topic("a", &[("max.message.bytes", "10000")])]).await;
    // A batch of 9 kB ends its bundle, and one of 11 kB is refused.
    let lengths = [11_000, 1, 9_000, 11_000, 2, 11_000, 3, 9_000, 4].repeat(3);
    for length in &lengths {
        let request = produce("a", batch(&[&"x".repeat(*length)], NONE));
        client.send(PRODUCE, 9, &request).await;
    }
    let mut accepted = Vec::new();
    for length in lengths {
        let result = produced(&client.receive(PRODUCE, 9).await);
        if length > 10_000 {
            assert_eq!(result, (stream::ErrorCode::MessageTooLarge.number(), -1));
        } else {
            assert_eq!(result, (0, accepted.len() as i64));
            accepted.push(length);
        }
    }
    let (_, _, texts) = fetched(client.call(FETCH, 12, &fetch("a", 0, 0)).await);
    assert_eq!(Vec::from_iter(texts.iter().map(String::len)), accepted);
    node.stop().await;
}
