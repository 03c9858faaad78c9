//! What clients see while a manager is down or removed, and right after a topic is created.

use super::*;

impl Cluster<'_> {
    /// Stops the third manager, and waits until the first one no longer lists it.
    async fn lose_third(&mut self) {
        self.stop(2).await;
        let is_fenced = async || self.listed(false).await == [(1, false), (2, false)];
        self.eventually("the broker is fenced", is_fenced).await;
    }

    /// The id of each broker in `DescribeCluster`, and whether it is fenced.
    async fn listed(&self, include_fenced_brokers: bool) -> Vec<(i32, bool)> {
        let request = DescribeClusterRequest {
            include_fenced_brokers,
            ..DescribeClusterRequest::default()
        };
        let mut client = self.any().connect().await;
        let response: DescribeClusterResponse = client.call(DESCRIBE_CLUSTER, 2, &request).await;
        let brokers = response.brokers.iter();
        brokers
            .map(|broker| (broker.broker_id, broker.is_fenced))
            .collect()
    }
}

async fn all_metadata(node: &Node) -> MetadataResponse {
    let request = MetadataRequest {
        topics: None,
        ..MetadataRequest::default()
    };
    node.connect().await.call(METADATA, 9, &request).await
}

#[tokio::test]
async fn a_dead_broker_is_not_listed_until_it_returns() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 3).await;
    cluster.lose_third().await;
    assert_eq!(cluster.listed(true).await[2], (3, true));
    let metadata = all_metadata(cluster.any()).await;
    assert_eq!(metadata.brokers.len(), 2);
    assert_ne!(metadata.controller_id, 3);
    for partition in &metadata.topics[0].partitions {
        assert_eq!(partition.offline_replicas, [3]);
        assert!(partition.leader_id != 3 && !partition.isr_nodes.contains(&3));
    }
    cluster.restart(2).await;
    let is_back = async || cluster.listed(false).await.len() == 3;
    cluster.eventually("the broker is listed", is_back).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn new_partitions_avoid_a_dead_broker() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.lose_third().await;
    for (topic, replicas) in [("single", 1), ("replicated", 3)] {
        cluster.create_with_replicas(topic, 3, replicas).await;
        for partition in cluster.metadata(topic).await.partitions {
            assert_eq!(partition.replica_nodes.len(), replicas as usize);
            assert_ne!(partition.replica_nodes[0], 3);
        }
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn replication_factor_two_tolerates_a_failure() {
    use kafka::broker::{ReplicaAdmin, Replicas};
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create_with_replicas("created", 3, 2).await;
    assert_eq!(
        cluster.metadata("created").await.partitions[0]
            .replica_nodes
            .len(),
        3
    );
    let running = &cluster.any().running;
    let broker = running.broker.as_ref().unwrap();
    let chosen = Replicas::Brokers([(0, Some(vec![3, 1]))].into());
    for (topic, replicas) in [("resized", Replicas::Count(2)), ("assigned", chosen)] {
        cluster.create_with_replicas(topic, 1, 1).await;
        broker.assign("", topic, replicas).await.unwrap();
    }
    // As version 0.1 created it.
    let create = topics::Command::TopicCreate {
        name: "existing".to_owned(),
        partitions: 3,
        replicas: 2,
        settings: Default::default(),
        offline: Default::default(),
    };
    running.handle.command(&create, None).await.unwrap();
    let have_three = async || {
        let streams = &running.handle.cluster().streams;
        streams
            .topics
            .values()
            .filter(|topic| topic.replicas == 3)
            .count()
            == 4
            && streams
                .partitions
                .values()
                .all(|partition| partition.voters.len() == 3)
    };
    cluster
        .eventually("all have three replicas", have_three)
        .await;
    cluster.stop(2).await;
    for topic in ["created", "resized", "assigned", "existing"] {
        cluster.produce(topic, "x", NONE).await;
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn every_broker_names_a_new_leader_that_accepts_the_first_write() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(home.path(), Knobs::default()).await;
    let node = |at: usize| cluster.nodes[at].as_ref().unwrap();
    let mut preferred = 0;
    for number in 0..18 {
        let topic = format!("t{number:02}");
        cluster.create(&topic, 1).await;
        let metadata = all_metadata(node(number / 6)).await;
        let partition = &metadata.topics[number].partitions[0];
        preferred += usize::from(partition.leader_id == partition.replica_nodes[0]);
        let leader = node(cluster.with_id(partition.leader_id).unwrap());
        let request = produce(&topic, batch(&["x"], NONE));
        let response = leader.connect().await.call(PRODUCE, 9, &request).await;
        assert_eq!(produced(&response).0, 0);
    }
    // After an election timeout, the first replica would win only one election in three.
    assert!(preferred >= 15, "{preferred}");
    cluster.stop_all().await;
}

/// It still leads the partition of which it has the only replica.
#[tokio::test]
async fn a_removed_manager_serves_nothing() {
    use api_types::params::LOSE_RECORDS;
    use kafka::Broker;
    use tokio::io::AsyncReadExt;
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create_with_replicas("a", 3, 1).await;
    let controller = cluster.any().running.handle.status().leader.0 as i32;
    let mut partitions = cluster.metadata("a").await.partitions.into_iter();
    let partition = partitions
        .find(|partition| partition.leader_id != controller)
        .unwrap();
    let node = cluster.nodes[cluster.with_id(partition.leader_id).unwrap()]
        .as_ref()
        .unwrap();
    let (mut connected, request) = (node.connect().await, MetadataRequest::default());
    let _: MetadataResponse = connected.call(METADATA, 9, &request).await;

    let (tasks, id) = (TaskGroup::default(), NodeId(partition.leader_id as u64));
    let remove = Call::<RemoveMember>::new()
        .with(&MEMBER, id)
        .with(&LOSE_RECORDS, true);
    cluster.client(&tasks).call(remove).await.unwrap();
    let knows = async || node.running.handle.status().condition == Condition::Removed;
    cluster.eventually("it learns of its removal", knows).await;

    connected.send(METADATA, 9, &request).await;
    assert!(connected.stream.read_u8().await.is_err());
    assert!(node.connect().await.stream.read_u8().await.is_err());
    let place = stream::offsets::TopicPartition {
        topic: "a".to_owned(),
        partition: partition.partition_index,
    };
    let position = node.running.broker.as_ref().unwrap().position(&place);
    assert_eq!(position, Err(ErrorCode::NotLeaderOrFollower));
    tasks.stop().await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_partition_is_rebuilt_from_its_last_replica() {
    use api_types::operations::RebuildTopic;
    use api_types::params::{LOSE_RECORDS, TOPIC};
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    let tasks = TaskGroup::default();
    let client = cluster.client(&tasks);
    // Creates the partition of the committed offsets, so that `a` goes to the new managers.
    cluster.create("other", 1).await;
    cluster.add_learner(&client).await;
    cluster.add_learner(&client).await;
    let are_live = async || cluster.listed(false).await.len() == 5;
    cluster.eventually("all are connected", are_live).await;
    cluster.create("a", 1).await;
    cluster.produce("a", "before", NONE).await;
    let replicas = cluster
        .metadata("a")
        .await
        .partitions
        .remove(0)
        .replica_nodes;
    let last = cluster.with_id(*replicas.iter().min().unwrap()).unwrap();
    cluster.wait_for_state(last).await;
    cluster.stop(3).await;
    cluster.stop(4).await;
    let rebuild = |accepts_loss| {
        let call = Call::<RebuildTopic>::new().with(&TOPIC, "a");
        client.call(call.with(&LOSE_RECORDS, accepts_loss))
    };
    for node in [NodeId(4), NodeId(5)] {
        assert!(rebuild(true).await.is_err());
        let remove = Call::<RemoveMember>::new().with(&MEMBER, node);
        client.call(remove.with(&LOSE_RECORDS, true)).await.unwrap();
    }
    cluster.any().wait_for_brokers(3).await;
    for node in [NodeId(4), NodeId(5)] {
        // Instead of waiting for the lease to expire.
        let forget = topics::Command::BrokerForget { node };
        cluster
            .any()
            .running
            .handle
            .command(&forget, None)
            .await
            .unwrap();
    }
    assert!(rebuild(false).await.is_err());
    rebuild(true).await.unwrap();
    assert_eq!(cluster.produce("a", "after", NONE).await, 1);
    // It replays the forced entries.
    cluster.stop(last).await;
    cluster.restart(last).await;
    let is_whole = async || cluster.metadata("a").await.partitions[0].isr_nodes.len() == 3;
    cluster.eventually("it has new replicas", is_whole).await;
    cluster.stop(last).await;
    assert_eq!(cluster.read("a").await, ["before", "after"]);
    tasks.stop().await;
    cluster.stop_all().await;
}
