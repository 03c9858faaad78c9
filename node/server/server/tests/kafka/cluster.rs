//! Streams on three managers.

mod coordinators;
mod listeners;
mod members;
mod outages;
mod placement;
mod quota;
mod remote;

use crate::client::*;
use api_types::Call;
use api_types::operations::RemoveMember;
use api_types::params::MEMBER;
use base::config::{Config, MemberConfig};
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::{GroupId, NodeId, Role};
use client::Client as HttpClient;
use kafka::apis::*;
use kafka::messages::admin::*;
use kafka::messages::cluster::*;
use kafka::messages::groups::*;
use kafka::messages::records::*;
use manager_api::Condition;
use rt::TaskGroup;
use rt::objects::Objects;
use std::path::Path;
use std::time::Duration;
use stream::ErrorCode;
use stream_log::records::ProducerStamp;

const NONE: ProducerStamp = ProducerStamp::NONE;

pub(crate) struct Cluster<'h> {
    home: &'h Path,
    pub(crate) members: Vec<MemberConfig>,
    knobs: Knobs,
    remote: Option<Objects>,
    /// Changes the configuration of the managers that are started from now on.
    configure: fn(&mut Config),
    /// None while a manager is down.
    nodes: Vec<Option<Node>>,
}

impl<'h> Cluster<'h> {
    pub(crate) async fn start(home: &'h Path, knobs: Knobs) -> Cluster<'h> {
        Cluster::start_with_remote(home, knobs, None).await
    }

    async fn start_with_remote(home: &'h Path, knobs: Knobs, remote: Option<Objects>) -> Self {
        // Other tests may have done it.
        drop(tracing_subscriber::fmt().with_test_writer().try_init());
        let env = rt::real::env("free").unwrap();
        let mut members = Vec::new();
        for number in 1..=3 {
            // Held until all are chosen, so that they differ.
            let (peer, http) = (listen(&env).await, listen(&env).await);
            members.push((format!("n{number}"), peer, http));
        }
        let members = members.into_iter().map(|(name, peer, http)| MemberConfig {
            name,
            peer: peer.local_address(),
            http: http.local_address(),
        });
        let mut cluster = Cluster {
            home,
            members: members.collect(),
            knobs,
            remote,
            configure: |_| {},
            nodes: Vec::new(),
        };
        for at in 0..3 {
            let node = cluster.start_node(at).await;
            cluster.nodes.push(Some(node));
        }
        for node in cluster.nodes.iter().flatten() {
            node.wait_for_brokers(3).await;
        }
        cluster
    }

    async fn start_node(&self, at: usize) -> Node {
        let own = &self.members[at];
        let mut config = Config::single_node(self.home);
        // With `lan`, a busy machine causes elections, and ticks cost more than most tests.
        config.profile = base::knobs::Profile::Edge;
        config.name = own.name.clone();
        config.data_dir = self.home.join(&own.name);
        config.listen.peer = own.peer.clone();
        config.listen.http = own.http.clone();
        config.cluster.join = at >= 3;
        config.cluster.members = self.members[..3].to_vec();
        (self.configure)(&mut config);
        Node::start_with_remote(config, self.knobs.clone(), self.remote.clone()).await
    }

    pub(crate) async fn stop(&mut self, at: usize) {
        self.nodes[at].take().expect("it runs").stop().await;
    }

    pub(crate) async fn restart(&mut self, at: usize) {
        let node = self.start_node(at).await;
        node.wait_until_running().await;
        self.nodes[at] = Some(node);
    }

    pub(crate) fn any(&self) -> &Node {
        self.nodes.iter().flatten().next().expect("a manager runs")
    }

    fn http(&self) -> HttpClient {
        let node = self.any();
        let endpoints = vec![node.running.http_address.clone()];
        HttpClient::new(&node.env, &TaskGroup::default(), endpoints)
    }

    /// A client of all members. It waits for one that is only slow: by default it would abandon a
    /// change of members after 600 ms, with an unknown outcome.
    fn client(&self, tasks: &TaskGroup) -> HttpClient {
        let endpoints = self.members.iter().map(|member| member.http.clone());
        let options = client::Options {
            timeout: Duration::from_secs(60),
            leader_query_after: Duration::from_secs(5),
            silence_max: Duration::from_secs(10),
            ..client::Options::default()
        };
        HttpClient::with_options(&self.any().env, tasks, endpoints.collect(), options)
    }

    async fn eventually(&self, what: &str, is_so: impl AsyncFn() -> bool) {
        let clock = &self.any().env.clock;
        let waiting = async {
            while !is_so().await {
                clock.sleep(Duration::from_millis(100)).await;
            }
        };
        clock.timeout(2 * WAIT_TIMEOUT, waiting).await.expect(what);
    }

    /// The manager with this id.
    fn with_id(&self, id: i32) -> Option<usize> {
        let has_id = |node: &Option<Node>| {
            let node = node.as_ref();
            node.is_some_and(|node| node.running.handle.status().id == NodeId(id as u64))
        };
        self.nodes.iter().position(has_id)
    }

    pub(crate) async fn create(&self, topic: &str, partitions: i32) {
        self.create_with_replicas(topic, partitions, 3).await;
    }

    async fn create_with_replicas(&self, topic: &str, partitions: i32, replicas: i16) {
        let request = CreateTopicsRequest {
            topics: vec![NewTopic {
                name: topic.to_owned(),
                num_partitions: partitions,
                replication_factor: replicas,
                ..NewTopic::default()
            }],
            timeout_ms: 10_000,
            ..CreateTopicsRequest::default()
        };
        let mut client = self.any().connect().await;
        let answer: CreateTopicsResponse = client.call(CREATE_TOPICS, 5, &request).await;
        assert_eq!(answer.topics[0].error_code, 0, "{answer:?}");
    }

    async fn metadata(&self, topic: &str) -> MetadataTopic {
        let request = MetadataRequest {
            topics: Some(vec![MetadataRequestTopic::named(topic)]),
            ..MetadataRequest::default()
        };
        let mut client = self.any().connect().await;
        let mut answer: MetadataResponse = client.call(METADATA, 9, &request).await;
        answer.topics.remove(0)
    }

    /// Sends a request to the leader of the first partition until `is_done`.
    pub(crate) async fn ask_leader<A: kafka::wire::Wire + std::fmt::Debug>(
        &self,
        (key, version): (i16, i16),
        topic: &str,
        request: &impl kafka::wire::Wire,
        is_done: impl Fn(&A) -> bool,
    ) -> A {
        let clock = self.any().env.clock.clone();
        let mut last = String::new();
        let asking = async {
            loop {
                let leader = self.metadata(topic).await.partitions[0].leader_id;
                if let Some(at) = self.with_id(leader)
                    && let Some(node) = &self.nodes[at]
                {
                    let answer = node.connect().await.call(key, version, request).await;
                    if is_done(&answer) {
                        return answer;
                    }
                    last = format!("{answer:?}");
                }
                clock.sleep(Duration::from_millis(20)).await;
            }
        };
        match clock.timeout(Duration::from_secs(30), asking).await {
            Ok(answer) => answer,
            Err(_) => panic!("no leader answers: {last}{}", self.describe(topic).await),
        }
    }

    /// What the managers know about the first partition of a topic.
    async fn describe(&self, topic: &str) -> String {
        let mut text = String::new();
        for node in self.nodes.iter().flatten() {
            let cluster = node.running.handle.cluster();
            let group = cluster.streams.topics.get(topic).unwrap().partitions[0];
            let (partition, status) = (
                cluster.streams.partitions.get(&group),
                node.running.groups.status(group).await,
            );
            let id = node.running.handle.status().id;
            text += &format!("\nmanager {id}: {partition:?}\n  {status:?}");
        }
        text
    }

    async fn produce(&self, topic: &str, text: &str, producer: ProducerStamp) -> i64 {
        let request = produce(topic, batch(&[text], producer));
        let answer = self.ask_leader((PRODUCE, 9), topic, &request, |answer| {
            produced(answer).0 == 0
        });
        produced(&answer.await).1
    }

    async fn read(&self, topic: &str) -> Vec<String> {
        let request = fetch(topic, 0, 0);
        let is_done = |answer: &FetchResponse| answer.responses[0].partitions[0].error_code == 0;
        let answer = self.ask_leader((FETCH, 12), topic, &request, is_done);
        fetched(answer.await).2
    }

    /// Reads the first record of `a` while one of the managers besides `member` is down, then while
    /// the other one is. So `member` must have it, too.
    async fn read_without_each_other(&mut self, member: usize) {
        for at in (0..3).filter(|at| *at != member) {
            self.stop(at).await;
            assert_eq!(self.read("a").await[0], "first");
            self.restart(at).await;
        }
    }

    /// The group of the first partition.
    pub(crate) fn group(&self, topic: &str) -> GroupId {
        let cluster = self.any().running.handle.cluster();
        cluster.streams.topics.get(topic).unwrap().partitions[0]
    }

    /// The manager that coordinates a consumer group.
    async fn coordinator(&self, group: &str) -> Option<usize> {
        let request = FindCoordinatorRequest {
            key: group.to_owned(),
            ..FindCoordinatorRequest::default()
        };
        let mut client = self.any().connect().await;
        let found: FindCoordinatorResponse = client.call(FIND_COORDINATOR, 3, &request).await;
        self.with_id(found.node_id)
    }

    /// The only offset of a group.
    async fn committed(&self, group: &str) -> Option<i64> {
        let request = OffsetFetchRequest {
            group_id: group.to_owned(),
            topics: None,
            ..OffsetFetchRequest::default()
        };
        loop {
            if let Some(at) = self.coordinator(group).await {
                let mut client = self.nodes[at].as_ref().unwrap().connect().await;
                let answer: OffsetFetchResponse = client.call(OFFSET_FETCH, 7, &request).await;
                if answer.error_code == 0 {
                    return Some(answer.topics.first()?.partitions[0].committed_offset);
                }
            }
            self.any().env.clock.sleep(Duration::from_millis(20)).await;
        }
    }

    /// Commits an offset. Returns the manager that has accepted it.
    async fn commit(&self, group: &str, topic: &str, offset: i64) -> usize {
        let request = OffsetCommitRequest {
            group_id: group.to_owned(),
            topics: vec![CommitTopic {
                name: topic.to_owned(),
                partitions: vec![CommitPartition {
                    committed_offset: offset,
                    ..CommitPartition::default()
                }],
                ..CommitTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        loop {
            if let Some(at) = self.coordinator(group).await {
                let mut client = self.nodes[at].as_ref().unwrap().connect().await;
                let answer: OffsetCommitResponse = client.call(OFFSET_COMMIT, 8, &request).await;
                if answer.topics[0].partitions[0].error_code == 0 {
                    return at;
                }
            }
            let clock = &self.any().env.clock;
            clock.sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn stop_all(self) {
        for node in self.nodes.into_iter().flatten() {
            node.stop().await;
        }
    }
}

#[tokio::test]
async fn acknowledged_records_survive_the_loss_of_each_leader() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    let stamp = |sequence| ProducerStamp {
        id: 77,
        epoch: 0,
        sequence,
    };
    let (mut expected, mut epoch) = (Vec::new(), 0);
    for round in 0..6 {
        let text = round.to_string();
        assert_eq!(
            cluster.produce("a", &text, stamp(round)).await,
            i64::from(round)
        );
        expected.push(text.clone());
        let leader = cluster.metadata("a").await.partitions[0].leader_id;
        let at = cluster.with_id(leader).unwrap();
        cluster.stop(at).await;
        // A repeated request is answered with the first offset, also by the next leader.
        assert_eq!(
            cluster.produce("a", &text, stamp(round)).await,
            i64::from(round)
        );
        assert_eq!(cluster.read("a").await, expected);
        let partition = cluster.metadata("a").await.partitions.remove(0);
        assert!(partition.leader_epoch > epoch, "{partition:?}");
        epoch = partition.leader_epoch;
        cluster.restart(at).await;
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn partitions_are_spread_and_serve_only_at_their_leader() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 6).await;
    let topic = cluster.metadata("a").await;
    assert_eq!(topic.partitions.len(), 6);
    for partition in &topic.partitions {
        assert_eq!(partition.replica_nodes.len(), 3, "{partition:?}");
    }
    // The leader may change meanwhile: in the end, only one manager accepts records.
    let mut codes = Vec::new();
    while codes.iter().filter(|code| **code == 0).count() != 1 {
        codes.clear();
        for node in cluster.nodes.iter().flatten() {
            let request = produce("a", batch(&["x"], NONE));
            let answer = node.connect().await.call(PRODUCE, 9, &request).await;
            codes.push(produced(&answer).0);
        }
    }
    codes.retain(|code| *code != 0);
    assert_eq!(codes, [ErrorCode::NotLeaderOrFollower.number(); 2]);
    // All managers remove the files of a deleted topic.
    let request = DeleteTopicsRequest {
        topics: Vec::new(),
        topic_names: vec!["a".to_owned()],
        timeout_ms: 1_000,
    };
    let mut client = cluster.any().connect().await;
    let answer: DeleteTopicsResponse = client.call(DELETE_TOPICS, 5, &request).await;
    assert_eq!(answer.responses[0].error_code, 0);
    for node in cluster.nodes.iter().flatten() {
        let clock = &node.env.clock;
        let removed = async {
            while node.running.groups.list().await.unwrap().len() > 1 {
                clock.sleep(Duration::from_millis(20)).await;
            }
        };
        let removed = clock.timeout(Duration::from_secs(20), removed).await;
        removed.expect("the groups are removed in time");
    }
    cluster.stop_all().await;
}

/// A topic that is created again has newer epochs, and no committed offsets.
#[tokio::test]
async fn a_new_topic_of_an_old_name_begins_anew() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    cluster.produce("a", "x", NONE).await;
    let before = cluster.metadata("a").await.partitions[0].leader_epoch;
    cluster.commit("g", "a", 1).await;
    assert_eq!(cluster.committed("g").await, Some(1));

    let delete = DeleteTopicsRequest {
        topics: Vec::new(),
        topic_names: vec!["a".to_owned()],
        timeout_ms: 1_000,
    };
    let mut client = cluster.any().connect().await;
    let answer: DeleteTopicsResponse = client.call(DELETE_TOPICS, 5, &delete).await;
    assert_eq!(answer.responses[0].error_code, 0);
    cluster.create("a", 1).await;
    assert_eq!(cluster.produce("a", "y", NONE).await, 0);
    assert!(cluster.metadata("a").await.partitions[0].leader_epoch > before);
    assert_eq!(cluster.committed("g").await, None);
    cluster.stop_all().await;
}

/// Small limits, so that a replica that misses some records needs a snapshot.
pub(crate) fn small_log() -> Knobs {
    Knobs {
        stream_segment_bytes: 50_000,
        stream_unsaved_bytes: 50_000,
        snapshot_log_bytes: 64 << 10,
        snapshot_margin: 5,
        ..Knobs::default()
    }
}

impl Cluster<'_> {
    /// Stops a follower of the topic `a`, and writes more than the log keeps. Returns the follower.
    async fn leave_behind(&mut self) -> usize {
        let behind = self.stop_follower().await;
        self.fill(60).await;
        behind
    }

    async fn stop_follower(&mut self) -> usize {
        self.create("a", 1).await;
        self.produce("a", "first", NONE).await;
        let leader = self.metadata("a").await.partitions[0].leader_id;
        let behind = (self.with_id(leader).unwrap() + 1) % 3;
        self.stop(behind).await;
        behind
    }

    async fn fill(&self, records: usize) {
        let long = "x".repeat(20_000);
        for _ in 0..records {
            self.produce("a", &long, NONE).await;
        }
    }

    /// Waits until a manager has applied all records of the topic `a`. Returns the first entry in
    /// its log.
    async fn wait_for_copy(&self, at: usize) -> u64 {
        let node = self.nodes[at].as_ref().unwrap();
        let clock = node.env.clock.clone();
        let catching_up = async {
            loop {
                let cluster = node.running.handle.cluster();
                let topic = cluster.streams.topics.get("a");
                if let Some(group) = topic.map(|topic| topic.partitions[0])
                    && let Ok(status) = node.running.groups.status(group).await
                    && status.applied_index.0 > 60
                {
                    return status.first_index.0;
                }
                clock.sleep(Duration::from_millis(20)).await;
            }
        };
        let caught_up = clock.timeout(Duration::from_secs(30), catching_up).await;
        caught_up.expect("the replica catches up in time")
    }
}

/// The log no longer has what a manager missed, so it gets a snapshot with the records.
#[tokio::test]
async fn a_replica_that_is_far_behind_gets_the_segments() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), small_log()).await;
    let behind = cluster.leave_behind().await;
    cluster.restart(behind).await;
    let first = cluster.wait_for_copy(behind).await;
    assert!(first > 10, "it got a snapshot: {first}");
    // It can lead, and has the records from before.
    for at in (0..3).filter(|at| *at != behind) {
        cluster.stop(at).await;
        let (answer, last) = (cluster.read("a").await, cluster.produce("a", "last", NONE));
        assert_eq!(answer[0], "first");
        assert!(last.await > 60);
        cluster.restart(at).await;
    }
    cluster.stop_all().await;
}

impl Cluster<'_> {
    /// Changes a byte of the first segment of the topic `a` on its leader. Returns the leader.
    async fn corrupt_leader(&self) -> usize {
        let leader = self.metadata("a").await.partitions[0].leader_id;
        let leader = self.with_id(leader).unwrap();
        let (name, group) = (&self.members[leader].name, self.group("a"));
        let file = format!("{name}/groups/{}/partition/{:020}.log", group.0, 0);
        let file = self.home.join(file);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[30_000] ^= 1;
        std::fs::write(&file, bytes).unwrap();
        leader
    }

    /// Waits until the replica of a manager has a state, without a restart.
    async fn wait_for_state(&self, at: usize) {
        let node = self.nodes[at].as_ref().unwrap();
        let (clock, groups) = (node.env.clock.clone(), &node.running.groups);
        let group = self.group("a");
        let has_state = || groups.wait_for_read(group, Consistency::Linearizable);
        let recovering = async {
            while has_state().await.is_err() {
                clock.sleep(Duration::from_millis(20)).await;
            }
        };
        if clock
            .timeout(Duration::from_secs(30), recovering)
            .await
            .is_err()
        {
            panic!("the replica has no state: {}", self.describe("a").await);
        }
        assert_eq!(node.running.handle.status().condition, Condition::Running);
    }
}

/// The leader finds the corruption when it writes a snapshot for a follower. Its replica continues
/// without the state, and the next leader sends that.
#[tokio::test]
async fn corrupt_records_do_not_end_a_manager() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), small_log()).await;
    let behind = cluster.stop_follower().await;
    cluster.fill(10).await;
    let leader = cluster.corrupt_leader().await;
    cluster.fill(60).await;
    cluster.restart(behind).await;
    cluster.wait_for_copy(behind).await;
    assert!(cluster.produce("a", "last", NONE).await > 60);
    cluster.wait_for_state(leader).await;
    cluster.stop_all().await;
}

/// Another replica has the records that a consumer wants.
#[tokio::test]
async fn a_consumer_gets_the_records_that_are_corrupt_on_the_leader() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), small_log()).await;
    cluster.create("a", 1).await;
    cluster.produce("a", "first", NONE).await;
    cluster.fill(10).await;
    let damaged = cluster.corrupt_leader().await;
    assert_eq!(cluster.read("a").await[..2].len(), 2);
    cluster.wait_for_state(damaged).await;
    cluster.read_without_each_other(damaged).await;
    cluster.stop_all().await;
}

/// Nobody reads from a follower.
#[tokio::test]
async fn the_scrubber_finds_and_repairs_corruption_on_a_follower() {
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        stream_scrub_pause: Duration::from_millis(200),
        ..small_log()
    };
    let cluster = Cluster::start(home.path(), knobs).await;
    cluster.create("a", 1).await;
    cluster.fill(10).await;
    let leader = cluster.metadata("a").await.partitions[0].leader_id;
    let follower = (cluster.with_id(leader).unwrap() + 1) % 3;
    cluster.wait_for_state(follower).await;
    let (name, group) = (&cluster.members[follower].name, cluster.group("a"));
    let file = format!("{name}/groups/{}/partition/{:020}.log", group.0, 0);
    let file = home.path().join(file);
    let intact = std::fs::read(&file).unwrap();
    let mut damaged = intact.clone();
    damaged[30_000] ^= 1;
    std::fs::write(&file, damaged).unwrap();
    let clock = &cluster.any().env.clock;
    let repairing = async {
        while !std::fs::read(&file).is_ok_and(|bytes| bytes == intact) {
            clock.sleep(Duration::from_millis(50)).await;
        }
    };
    let repaired = clock.timeout(WAIT_TIMEOUT, repairing).await;
    repaired.expect("the follower gets the segment again");
    cluster.stop_all().await;
}

/// A coordinator that has lost the others may not know that there is a new one, with newer offsets.
#[tokio::test]
async fn a_coordinator_without_majority_returns_no_offsets() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    let coordinator = cluster.commit("g", "a", 100).await;
    let mut client = cluster.nodes[coordinator].as_ref().unwrap().connect().await;
    for at in (0..3).filter(|at| *at != coordinator) {
        cluster.stop(at).await;
    }
    let request = OffsetFetchRequest {
        group_id: "g".to_owned(),
        topics: None,
        ..OffsetFetchRequest::default()
    };
    let answer: OffsetFetchResponse = client.call(OFFSET_FETCH, 7, &request).await;
    assert_eq!(answer.error_code, ErrorCode::NotCoordinator.number());
    cluster.stop_all().await;
}

/// Its log still counts for the majority, and the leader sends the records.
#[tokio::test]
async fn a_corrupt_copy_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), small_log()).await;
    let damaged = cluster.leave_behind().await;
    cluster.restart(damaged).await;
    cluster.wait_for_copy(damaged).await;
    cluster.stop(damaged).await;
    let group = cluster.group("a");
    let name = &cluster.members[damaged].name;
    let file = home
        .path()
        .join(format!("{name}/groups/{}/partition/state", group.0));
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[10] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    cluster.restart(damaged).await;
    cluster.wait_for_copy(damaged).await;
    cluster.read_without_each_other(damaged).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_partition_gets_a_leader_although_all_disks_are_nearly_full() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    cluster.produce("a", "first", NONE).await;
    for at in 0..3 {
        cluster.stop(at).await;
    }
    cluster.knobs.disk_low_bytes = 2 * store::disk_space(home.path()).unwrap().free;
    for at in 0..3 {
        cluster.nodes[at] = Some(cluster.start_node(at).await);
    }
    cluster.any().wait_for_brokers(3).await;
    assert_eq!(cluster.read("a").await, ["first"]);
    cluster.stop_all().await;
}

/// The space that is left belongs to the control group.
#[tokio::test]
async fn a_follower_with_a_nearly_full_disk_gets_no_records() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    cluster.produce("a", "first", NONE).await;
    let leader = cluster.metadata("a").await.partitions[0].leader_id;
    let full = (cluster.with_id(leader).unwrap() + 1) % 3;
    cluster.stop(full).await;
    let knobs = std::mem::take(&mut cluster.knobs);
    cluster.knobs.disk_low_bytes = u64::MAX / 8;
    cluster.restart(full).await;
    cluster.knobs = knobs;
    let clock = cluster.any().env.clock.clone();
    // Until the disk was checked.
    clock.sleep(Duration::from_secs(2)).await;
    for _ in 0..20 {
        cluster.produce("a", "more", NONE).await;
    }
    let groups = &cluster.nodes[full].as_ref().unwrap().running.groups;
    let group = cluster.group("a");
    let open = async {
        loop {
            if let Ok(status) = groups.status(group).await {
                return status;
            }
            clock.sleep(Duration::from_millis(20)).await;
        }
    };
    let status = clock.timeout(Duration::from_secs(20), open).await;
    let status = status.expect("the group is open in time");
    assert!(status.last_index.0 < 20, "{status:?}");
    let reported = async {
        while cluster.metadata("a").await.partitions[0].isr_nodes.len() != 2 {
            clock.sleep(Duration::from_millis(100)).await;
        }
    };
    let reported = clock.timeout(Duration::from_secs(30), reported).await;
    reported.expect("the copy does not count as in sync");
    cluster.stop_all().await;
}
