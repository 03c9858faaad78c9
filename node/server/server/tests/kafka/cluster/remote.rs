//! Topics with remote storage on three managers.

use super::*;
use crate::store::{MemoryStore, Mode};
use api_types::operations::{CreateTopic, DeleteTopic, ReadBackupRecords, SetTopic, ShowTopic};
use api_types::params::{BACKUP_OFFSET, PARTITION, TOPIC};
use api_types::streams::{RemoteInfo, SettingsRequest, TopicRequest};
use kafka::broker::{Broker, TopicLayout};
use std::sync::Arc;
use stream::offsets::TopicPartition;
use stream::topics::TopicId;
use stream_log::records::{Record, encode};
use stream_log::validation::ValidBatch;

/// The time of the record at offset 0. Far in the future: retention does not delete them.
const UNAVAILABLE: i16 = ErrorCode::ReplicaNotAvailable as i16;

/// Nine fill a segment, and two a block.
fn text(offset: i64) -> String {
    format!("{offset:5000}")
}

fn topic() -> TopicRequest {
    let settings = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", "0"),
    ];
    TopicRequest {
        name: "a".to_owned(),
        settings: settings.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
        ..TopicRequest::default()
    }
}

impl<'h> Cluster<'h> {
    async fn with_store(home: &'h Path) -> (Cluster<'h>, Arc<MemoryStore>) {
        let store = Arc::new(MemoryStore::default());
        let cluster = Cluster::start_with_remote(home, small_log(), Some(store.clone())).await;
        let create = Call::<CreateTopic>::new().body(&topic());
        cluster.http().call(create).await.unwrap();
        (cluster, store)
    }

    async fn write_offsets(&self, offsets: std::ops::Range<i64>) {
        for offset in offsets {
            let record = Record {
                timestamp: *START_MS + offset,
                value: Some(text(offset).into()),
                ..Record::default()
            };
            let (id, epoch, sequence) = (1, 0, offset as i32);
            let producer = ProducerStamp {
                id,
                epoch,
                sequence,
            };
            let request = produce("a", encode(&[record], producer).into());
            let is_done = |answer: &ProduceResponse| produced(answer) == (0, offset);
            self.ask_leader((PRODUCE, 9), "a", &request, is_done).await;
        }
    }

    /// The first answer of a leader: its error code, and the texts.
    async fn fetch_at(&self, offset: i64) -> (i16, Vec<String>) {
        let code = |answer: &FetchResponse| answer.responses[0].partitions[0].error_code;
        let is_done = |answer: &FetchResponse| [0, 1, UNAVAILABLE].contains(&code(answer));
        let request = fetch("a", offset, 0);
        let answer = self.ask_leader((FETCH, 12), "a", &request, is_done).await;
        match code(&answer) {
            0 => (0, fetched(answer).2),
            code => (code, Vec::new()),
        }
    }

    async fn expect_offsets(&self, mut offsets: std::ops::Range<i64>) {
        while !offsets.is_empty() {
            let (code, texts) = self.fetch_at(offsets.start).await;
            assert!(code == 0 && !texts.is_empty(), "{code} at {offsets:?}");
            for actual in texts {
                assert_eq!(Some(actual), offsets.next().map(text));
            }
        }
    }

    async fn offset_at(&self, timestamp: i64) -> i64 {
        let request = ListOffsetsRequest {
            topics: vec![ListOffsetsTopic {
                name: "a".to_owned(),
                partitions: vec![ListOffsetsPartition {
                    timestamp,
                    ..ListOffsetsPartition::default()
                }],
            }],
            ..ListOffsetsRequest::default()
        };
        let is_done = |answer: &ListOffsetsResponse| answer.topics[0].partitions[0].error_code == 0;
        let answer = self.ask_leader((LIST_OFFSETS, 7), "a", &request, is_done);
        answer.await.topics[0].partitions[0].offset
    }

    /// What `topic inspect` shows.
    async fn remote_info(&self) -> RemoteInfo {
        let call = Call::<ShowTopic>::new().with(&TOPIC, "a");
        let mut topic = self.http().call(call).await.unwrap();
        topic.partitions.remove(0).remote.unwrap()
    }

    async fn wait_for_local_start(&self, offset: i64) {
        let is_so = async || self.remote_info().await.local_start_offset >= offset;
        self.eventually("the local start advances", is_so).await;
    }

    async fn wait_for_problem(&self, expected: &str) {
        let problem = async || self.remote_info().await.problem.unwrap_or_default();
        let is_so = async || problem().await.contains(expected);
        self.eventually(expected, is_so).await;
    }

    /// Whether a manager has the file of the first segment.
    fn has_first_segment(&self, at: usize) -> bool {
        let (name, group) = (&self.members[at].name, self.group("a").0);
        let file = format!("{name}/groups/{group}/partition/{:020}.log", 0);
        self.home.join(file).exists()
    }
}

#[tokio::test]
async fn records_outlive_their_local_copies_and_their_leader() {
    let home = tempfile::tempdir().unwrap();
    let (mut cluster, store) = Cluster::with_store(home.path()).await;
    cluster.write_offsets(0..1).await;
    let is_so = async || (0..3).all(|at| cluster.has_first_segment(at));
    cluster.eventually("all have the segment", is_so).await;
    let is_so = async || store.edit().objects.len() >= 3;
    cluster.eventually("all have tried the store", is_so).await;
    let leader = cluster.metadata("a").await.partitions[0].leader_id;
    let behind = (cluster.with_id(leader).unwrap() + 1) % 3;
    cluster.stop(behind).await;
    cluster.write_offsets(1..60).await;
    cluster.wait_for_local_start(50).await;
    // An upload of this leader that was never added, and an object of another cluster.
    let first = store.segments().remove(0);
    let orphan = first.replace("-0.segment", "-99.segment");
    let foreign = format!("other{first}");
    for name in [&orphan, &foreign] {
        store.edit().objects.insert(name.clone(), Vec::new());
    }
    cluster.restart(behind).await;
    cluster.write_offsets(60..80).await;
    let is_so = async || (0..3).all(|at| !cluster.has_first_segment(at));
    cluster.eventually("none has the segment", is_so).await;

    let leader = cluster.metadata("a").await.partitions[0].leader_id;
    cluster.stop(cluster.with_id(leader).unwrap()).await;
    cluster.write_offsets(80..100).await;
    cluster.wait_for_local_start(90).await;
    cluster.expect_offsets(0..100).await;
    for offset in 0..100 {
        assert_eq!(cluster.offset_at(*START_MS + offset).await, offset);
    }
    assert_eq!(cluster.offset_at(-2).await, 0, "the start");
    assert_eq!(cluster.offset_at(-3).await, 99, "the latest time");
    assert!(
        (90..100).contains(&cluster.offset_at(-4).await),
        "the local start"
    );
    let is_so = async || !store.segments().contains(&orphan);
    cluster.eventually("the orphan is deleted", is_so).await;

    let settings = [("retention.bytes".to_owned(), Some("300000".to_owned()))].into();
    let set = Call::<SetTopic>::new().with(&TOPIC, "a");
    let set = set.body(&SettingsRequest {
        settings,
        replicas: None,
    });
    cluster.http().call(set).await.unwrap();
    let is_so = async || !store.segments().contains(&first);
    cluster.eventually("retention deletes", is_so).await;
    let start = cluster.offset_at(-2).await;
    assert!((30..=41).contains(&start), "{start}");
    assert_eq!(cluster.fetch_at(start - 1).await.0, 1, "out of range");
    cluster.expect_offsets(start..100).await;

    let delete = Call::<DeleteTopic>::new().with(&TOPIC, "a");
    cluster.http().call(delete).await.unwrap();
    let is_so = async || store.segments() == [foreign.clone()];
    cluster.eventually("the objects are deleted", is_so).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_failing_store_loses_nothing_and_serves_no_corruption() {
    let home = tempfile::tempdir().unwrap();
    let (cluster, store) = Cluster::with_store(home.path()).await;
    cluster.write_offsets(0..30).await;
    cluster.wait_for_local_start(27).await;

    // The leader epoch of a batch, which its own checksum does not cover.
    let first = store.segments().remove(0);
    let flip = || store.edit().objects.get_mut(&first).unwrap()[15] ^= 1;
    flip();
    assert_eq!(cluster.fetch_at(0).await, (UNAVAILABLE, vec![]));
    assert_eq!(cluster.fetch_at(2).await, (0, vec![text(2), text(3)]));
    cluster.wait_for_problem("is corrupt").await;
    flip();
    assert_eq!(cluster.fetch_at(0).await, (0, vec![text(0), text(1)]));
    assert_eq!(cluster.remote_info().await.problem, None);

    store.edit().mode = Mode::Unreachable;
    cluster.write_offsets(30..50).await;
    assert_eq!(cluster.fetch_at(10).await.0, UNAVAILABLE);
    cluster.wait_for_problem("records stay local").await;
    store.edit().mode = Mode::Corrupting;
    cluster.wait_for_problem("data read back differs").await;
    assert_eq!(cluster.remote_info().await.local_start_offset, 27);
    cluster.expect_offsets(27..50).await;
    store.edit().mode = Mode::Healthy;
    cluster.wait_for_local_start(45).await;
    cluster.expect_offsets(0..50).await;
    assert_eq!(cluster.remote_info().await.problem, None);

    // Only the first request waits for a store that does not answer.
    cluster.write_offsets(50..70).await;
    cluster.wait_for_local_start(63).await;
    store.edit().mode = Mode::Silent;
    let began = cluster.any().env.clock.now();
    for offset in 45..63 {
        assert_eq!(cluster.fetch_at(offset).await.0, UNAVAILABLE);
        cluster.expect_offsets(69..70).await;
    }
    assert!(cluster.any().env.clock.now().since(began) < Duration::from_secs(10));
    cluster.stop_all().await;
}

#[tokio::test]
async fn nothing_is_uploaded_unless_all_replicas_share_the_store() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), small_log()).await;
    let create = || Call::<CreateTopic>::new().body(&topic());
    let refused = cluster.http().call(create()).await.unwrap_err();
    assert!(refused.message.contains("storage.remote"), "{refused}");
    let stores = [(); 3].map(|()| Arc::new(MemoryStore::default()));
    for (at, store) in stores.iter().enumerate() {
        cluster.stop(at).await;
        cluster.remote = Some(store.clone());
        cluster.restart(at).await;
    }
    cluster.http().call(create()).await.unwrap();
    cluster.write_offsets(0..20).await;
    cluster.wait_for_problem("has not written").await;
    assert!(stores.iter().all(|store| store.segments().is_empty()));
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_backup_waits_for_remote_storage() {
    let home = tempfile::tempdir().unwrap();
    let (cluster, store) = Cluster::with_store(home.path()).await;
    cluster.write_offsets(0..10).await;
    cluster.wait_for_local_start(9).await;
    store.edit().mode = Mode::Unreachable;
    let (node, tasks) = (cluster.any(), TaskGroup::default());
    // As in `backup create`.
    let options = client::Options {
        retry: client::Retry::while_responding(),
        timeout: WAIT_TIMEOUT,
        ..client::Options::default()
    };
    let endpoints = vec![node.running.http_address.clone()];
    let http = HttpClient::with_options(&node.env, &tasks, endpoints, options);
    let call = Call::<ReadBackupRecords>::new().with(&TOPIC, "a");
    let call = call.with(&PARTITION, 0_u64).with(&BACKUP_OFFSET, 0_u64);
    let repairing = async {
        cluster.wait_for_problem("cannot read").await;
        store.edit().mode = Mode::Healthy;
    };
    let (read, ()) = tokio::join!(http.call(call), repairing);
    assert!(!read.unwrap().data.is_empty());
    cluster.stop_all().await;
}

#[tokio::test]
async fn many_remote_partitions_do_not_delay_a_local_one() {
    const REMOTE: i32 = 12;
    let (home, store) = (
        tempfile::tempdir().unwrap(),
        Arc::new(MemoryStore::default()),
    );
    let config = Config::single_node(home.path());
    let node = Node::start_with_remote(config, small_log(), Some(store.clone())).await;
    node.wait_for_brokers(1).await;
    let (broker, clock) = (node.running.broker.as_ref().unwrap(), &node.env.clock);
    let shape = TopicLayout {
        partitions: Some(REMOTE as usize + 1),
        replicas: None,
    };
    broker
        .create_topic("", "a", shape, topic().settings, false)
        .await
        .unwrap();
    let place = |partition| TopicPartition {
        topic: "a".to_owned(),
        partition,
    };
    let mut request = fetch("a", 0, 0);
    let wanted = request.topics[0].partitions.remove(0);
    for partition in 0..=REMOTE {
        while broker.position(&place(partition)).is_err() {
            clock.sleep(Duration::from_millis(20)).await;
        }
        for offset in 0..if partition < REMOTE { 10 } else { 1 } {
            let records = batch(&[&text(offset)], NONE);
            let records = ValidBatch::new(records, 0).unwrap();
            broker
                .produce(&place(partition), TopicId::NONE, vec![records])
                .await[0]
                .unwrap();
        }
        request.topics[0].partitions.push(FetchPartition {
            partition,
            ..wanted.clone()
        });
    }
    while (0..REMOTE).any(|at| broker.remote(&place(at)).unwrap().local_start == 0) {
        clock.sleep(Duration::from_millis(100)).await;
    }
    store.edit().mode = Mode::Slow;
    let mut client = node.connect().await;
    // One after the other, their indexes and blocks take 9.6 s.
    for round in 0.. {
        let began = clock.now();
        let answer: FetchResponse = client.call(FETCH, 12, &request).await;
        assert!(clock.now().since(began) < Duration::from_secs(5) && round < 6);
        let has_records =
            |partition: &FetchedPartition| partition.records.iter().any(|all| !all.is_empty());
        let partitions = &answer.responses[0].partitions;
        assert!(has_records(&partitions[REMOTE as usize]));
        if partitions.iter().all(has_records) {
            break;
        }
    }
    node.stop().await;
}
