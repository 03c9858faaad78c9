//! Drains, rebalances and zones.

use super::*;
use api_types::brokers::{BrokerState, BrokersAnswer, RebalanceRequest};
use api_types::cluster::MemberRequest;
use api_types::operations::{ActivateBroker, AddMember, DrainBroker, ListBrokers, StartRebalance};

impl Cluster<'_> {
    /// Adds a manager that does not vote in the control group.
    pub(super) async fn add_learner(&mut self, client: &HttpClient) {
        let env = &self.any().env;
        let name = format!("n{}", self.members.len() + 1);
        let peer = listen(env).await.local_address();
        let http = listen(env).await.local_address();
        self.members.push(MemberConfig {
            name: name.clone(),
            peer: peer.clone(),
            http: http.clone(),
        });
        let call = Call::<AddMember>::new().body(&MemberRequest { name, peer, http });
        client.call(call).await.unwrap();
        self.nodes.push(None);
        self.restart(self.members.len() - 1).await;
        self.any().wait_for_brokers(self.members.len()).await;
    }

    /// Writes to `a` until the brokers have these numbers of replicas and none moves. No replica
    /// may be missing meanwhile.
    async fn write_until(&self, client: &HttpClient, expected: &[usize]) -> BrokersAnswer {
        let clock = &self.any().env.clock;
        let deadline = clock.now().plus(Duration::from_secs(60));
        loop {
            self.produce("a", "more", NONE).await;
            let answer = client.call(Call::<ListBrokers>::new()).await.unwrap();
            let replicas: Vec<usize> = answer
                .brokers
                .iter()
                .map(|broker| broker.replicas)
                .collect();
            if replicas == expected && answer.moving == 0 {
                return answer;
            }
            let cluster = self.any().running.handle.cluster();
            for partition in cluster.streams.partitions.values() {
                let wanted = cluster.streams.wanted_replicas(partition) as usize;
                assert!(partition.voters.len() >= wanted, "{partition:?}");
            }
            assert!(clock.now() < deadline, "{answer:?} {:?}", cluster.streams);
            clock.sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test]
async fn a_drained_broker_gets_its_replicas_back_by_a_rebalance() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 3).await;
    cluster.produce("a", "first", NONE).await;
    let tasks = TaskGroup::default();
    let client = cluster.client(&tasks);
    let drain = |id| client.call(Call::<DrainBroker>::new().with(&MEMBER, NodeId(id)));
    let refused = drain(1).await.unwrap_err();
    assert!(refused.message.contains("only 2 other"), "{refused}");
    cluster.add_learner(&client).await;

    drain(1).await.unwrap();
    let drained = cluster.write_until(&client, &[0, 4, 4, 4]).await;
    assert_eq!(drained.brokers[0].state, BrokerState::Drained);
    let activate = Call::<ActivateBroker>::new().with(&MEMBER, NodeId(1));
    client.call(activate).await.unwrap();
    let request = RebalanceRequest {
        max_moves: std::num::NonZeroU32::new(1),
        dry_run: false,
    };
    let start = Call::<StartRebalance>::new().body(&request);
    assert!(client.call(start).await.unwrap().in_progress);
    // The rebalance needs no particular manager.
    let leader = cluster.any().running.handle.status().leader;
    let at = cluster.with_id(leader.0 as i32).unwrap();
    cluster.stop(at).await;
    cluster.restart(at).await;
    let balanced = cluster.write_until(&client, &[3; 4]).await;
    assert_eq!(balanced.unbalanced, 0);

    // Now each partition is on the first manager again, and needs it for a majority.
    drain(4).await.unwrap();
    cluster.write_until(&client, &[4, 4, 4, 0]).await;
    tasks.stop().await;
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.read_without_each_other(0).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn records_can_be_only_on_managers_that_do_not_vote() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    cluster.produce("a", "first", NONE).await;
    let tasks = TaskGroup::default();
    let client = cluster.client(&tasks);
    for voter in 1..=3 {
        cluster.add_learner(&client).await;
        let drain = Call::<DrainBroker>::new().with(&MEMBER, NodeId(voter));
        client.call(drain).await.unwrap();
    }
    cluster.write_until(&client, &[0, 0, 0, 2, 2, 2]).await;
    cluster.create("b", 1).await;
    cluster.write_until(&client, &[0, 0, 0, 3, 3, 3]).await;
    tasks.stop().await;
    for at in 3..6 {
        let status = cluster.nodes[at].as_ref().unwrap().running.handle.status();
        assert_eq!(status.role, Role::Learner);
        cluster.stop(at).await;
        assert_eq!(cluster.read("a").await[0], "first");
        cluster.produce("b", "x", NONE).await;
        cluster.commit("g", "a", 1).await;
        cluster.restart(at).await;
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn clients_see_the_zone_of_a_broker_as_its_rack() {
    let home = tempfile::tempdir().unwrap();
    let mut config = Config::single_node(home.path());
    config.cluster.zone = Some("north".to_owned());
    let node = Node::start_with(config, Knobs::default()).await;
    node.wait_for_brokers(1).await;
    let request = MetadataRequest::default();
    let answer: MetadataResponse = node.connect().await.call(METADATA, 9, &request).await;
    assert_eq!(answer.brokers[0].rack.as_deref(), Some("north"));
    node.stop().await;
}
