//! Named listeners on three managers.

use super::*;

async fn metadata(client: &mut Client) -> MetadataResponse {
    let request = MetadataRequest {
        topics: None,
        ..MetadataRequest::default()
    };
    client.call(METADATA, 9, &request).await
}

fn addresses(answer: &MetadataResponse) -> Vec<String> {
    let brokers = answer.brokers.iter();
    brokers
        .map(|broker| format!("{}:{}", broker.host, broker.port))
        .collect()
}

#[tokio::test]
async fn clients_get_the_addresses_of_the_listener_through_which_they_came() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create_with_replicas("a", 3, 1).await;
    let brokers = cluster
        .any()
        .running
        .handle
        .cluster()
        .streams
        .brokers
        .clone();
    for broker in brokers.values() {
        assert!(broker.details.listeners.is_empty());
    }

    // The third manager has only its main listener. The second one has another advertised address.
    cluster.configure = |config| {
        let listeners = match &*config.name {
            "n1" => "outside=127.0.0.1:0",
            _ => "other=127.0.0.1:0,outside=127.0.0.1:0/n2.example.com:9093",
        };
        config.listen.kafka_listeners = Some(listeners.to_owned());
    };
    for at in 0..2 {
        cluster.stop(at).await;
        cluster.restart(at).await;
    }
    let node = cluster.any();
    let outside = |id| {
        let state = node.running.handle.cluster();
        let broker = state.streams.brokers.get(&NodeId(id))?;
        broker.details.listeners.get("outside").cloned()
    };
    let is_so = async || outside(1).and(outside(2)).is_some();
    cluster.eventually("the listeners are known", is_so).await;
    let expected = [outside(1).unwrap(), "n2.example.com:9093".to_owned()];
    let is_so = async || {
        let answer = metadata(&mut node.connect().await).await;
        answer.topics[0]
            .partitions
            .iter()
            .all(|partition| partition.error_code == 0)
    };
    cluster
        .eventually("all partitions have leaders", is_so)
        .await;

    let main = addresses(&metadata(&mut node.connect().await).await);
    assert!(
        main.len() == 3 && main.iter().all(|address| !expected.contains(address)),
        "{main:?}"
    );
    let mut client = node.connect_to(&expected[0]).await;
    let answer = metadata(&mut client).await;
    assert_eq!(addresses(&answer), expected);
    let partitions = answer.topics[0].partitions.iter();
    let mut leaders: Vec<_> = partitions
        .map(|partition| (partition.leader_id, partition.error_code))
        .collect();
    leaders.sort_unstable();
    assert_eq!(
        leaders,
        [(-1, ErrorCode::LeaderNotAvailable.number()), (1, 0), (2, 0)]
    );

    let request = FindCoordinatorRequest {
        key: "g".to_owned(),
        ..FindCoordinatorRequest::default()
    };
    let found: FindCoordinatorResponse = client.call(FIND_COORDINATOR, 3, &request).await;
    match found.error_code {
        0 => assert!(expected.contains(&format!("{}:{}", found.host, found.port))),
        code => assert_eq!(code, ErrorCode::CoordinatorNotAvailable.number()),
    }
    cluster.stop_all().await;
}
