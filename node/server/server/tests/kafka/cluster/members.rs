//! Streams while managers are replaced or removed.

use super::*;

/// Managers whose disks are replaced get new ids. The replicas move to them.
#[tokio::test]
async fn records_survive_the_replacement_of_all_disks() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    let mut expected = Vec::new();
    for at in 0..3 {
        let text = at.to_string();
        cluster.produce("a", &text, NONE).await;
        expected.push(text);
        cluster.stop(at).await;
        std::fs::remove_dir_all(home.path().join(&cluster.members[at].name)).unwrap();
        cluster.restart(at).await;
        let id = cluster.nodes[at]
            .as_ref()
            .unwrap()
            .running
            .handle
            .status()
            .id;
        let clock = cluster.any().env.clock.clone();
        let has_replicas = |node: &Node| {
            let (status, state) = (node.running.handle.status(), node.running.handle.cluster());
            let voters = status
                .members
                .iter()
                .filter(|member| member.role != Role::Learner);
            let partitions = state.streams.partitions.values();
            let has_one = |partition: &&topics::Partition| partition.voters.contains(&id);
            voters.count() == 3 && partitions.filter(|partition| has_one(partition)).count() == 2
        };
        let moved = async {
            while !cluster.nodes.iter().flatten().all(has_replicas) {
                clock.sleep(Duration::from_millis(50)).await;
            }
        };
        if clock.timeout(Duration::from_secs(60), moved).await.is_err() {
            panic!("{:?} has no replicas: {}", id, cluster.describe("a").await);
        }
        assert_eq!(cluster.read("a").await, expected);
    }
    cluster.stop_all().await;
}

/// A removed manager does not answer any more, so its replicas must have moved before.
#[tokio::test]
async fn records_and_offsets_survive_the_removal_of_two_managers() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 4).await;
    cluster.produce("a", "1", NONE).await;
    cluster.commit("g", "a", 1).await;
    let (env, tasks) = (cluster.any().env.clone(), TaskGroup::default());
    for left in [2, 1] {
        let client = cluster.client(&tasks);
        let leader = loop {
            let status = cluster.any().running.handle.status();
            if status.leader.0 != 0 {
                break status.leader;
            }
            env.clock.sleep(Duration::from_millis(20)).await;
        };
        let gone = cluster.nodes.iter().position(|node| {
            let id = node.as_ref().map(|node| node.running.handle.status().id);
            id.is_some_and(|id| id != leader)
        });
        let gone = gone.unwrap();
        let status = cluster.nodes[gone]
            .as_ref()
            .unwrap()
            .running
            .handle
            .status();
        let call = Call::<RemoveMember>::new().with(&MEMBER, status.id);
        client.call(call).await.unwrap();
        cluster.stop(gone).await;
        assert_eq!(cluster.nodes.iter().flatten().count(), left);
        assert_eq!(cluster.read("a").await, ["1"]);
        cluster.commit("g", "a", 1).await;
    }
    tasks.stop().await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_manager_whose_removal_was_refused_still_has_its_replicas() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    cluster.produce("a", "first", NONE).await;
    // Each manager has the only replica of one partition.
    cluster.create_with_replicas("single", 3, 1).await;
    let leader = cluster.any().running.handle.status().leader;
    let id = NodeId(if leader == NodeId(1) { 2 } else { 1 });
    let at = cluster.with_id(id.0 as i32).unwrap();
    cluster.stop(at).await;
    let is_connected = |node: &Node| {
        let members = node.running.handle.status().members;
        let mut member = members.iter().filter(|member| member.member.id == id.0);
        member.any(|member| member.release.is_some())
    };
    while cluster.nodes.iter().flatten().any(is_connected) {
        let clock = &cluster.any().env.clock;
        clock.sleep(Duration::from_millis(20)).await;
    }

    let tasks = TaskGroup::default();
    let client = cluster.client(&tasks);
    let call = Call::<RemoveMember>::new().with(&MEMBER, id);
    let refused = client.call(call).await.unwrap_err();
    assert!(
        refused.message.contains("single would be lost"),
        "{refused}"
    );

    cluster.restart(at).await;
    let partition = cluster.metadata("a").await.partitions.remove(0);
    assert_eq!(partition.replica_nodes.len(), 3, "{partition:?}");
    tasks.stop().await;
    cluster.read_without_each_other(at).await;
    cluster.stop_all().await;
}
