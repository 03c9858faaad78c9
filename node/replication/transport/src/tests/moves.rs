//! Tests of peers whose address has changed.
#![expect(
    clippy::disallowed_methods,
    reason = "tokio::test builds the runtime of a test"
)]

use super::*;

/// Starts node 2 at `at`, which it advertises as its address.
async fn two_at(net: &TestNet, at: &str) -> Node {
    let names = Addresses {
        peer: at.to_owned(),
        http: format!("http.{at}"),
        etcd: format!("etcd.{at}"),
    };
    start_as(Net::new(net.clone()), at, 2, knobs(), 64, names).await
}

/// Waits until node 1 has connected to node 2 at `at`.
async fn found(one: &Node, at: &str) {
    let text = format!("connected to {at}");
    one.event(|event| matches!(event, Event::Peer { up: true, detail, .. } if *detail == text))
        .await;
}

#[tokio::test]
async fn copy_of_a_peer_does_not_change_its_address() {
    let net = TestNet::default();
    let one = start(&net, 1, knobs(), 64).await;
    let old = two_at(&net, &address(2)).await;
    one.call(2);
    found(&one, "node2:1").await;
    old.tasks.stop().await;
    net.refuse("node2:1", true);
    let copy = two_at(&net, "copy:1").await;
    copy.call(1);
    copy.up().await;
    one.env.clock.sleep(knobs().connect_timeout).await;
    assert_eq!(net.made("copy:1"), 0);
}

#[tokio::test]
async fn moved_peer_is_found_at_the_address_that_it_announces() {
    let net = TestNet::default();
    let one = start(&net, 1, knobs(), 64).await;
    one.call(2);
    let two = two_at(&net, "moved:1").await;
    two.transport.announce_address();
    two.call(1);
    found(&one, "moved:1").await;
    let advertised = one.transport.addresses(NodeId(1));
    assert_eq!(advertised[&NodeId(2)].http, "http.moved:1");
}

#[tokio::test]
async fn moved_peer_is_found_by_its_configured_address() {
    let net = TestNet::default();
    let one = start(&net, 1, knobs(), 64).await;
    let _two = two_at(&net, "moved:1").await;
    let moved = PeerAddress {
        listed: "moved:1".to_owned(),
        ..peer(2, 12)
    };
    one.transport.set_peers([(NodeId(2), moved)].into());
    found(&one, "moved:1").await;
}

#[tokio::test]
async fn advertised_address_is_used_only_if_reachable() {
    let net = TestNet::default();
    let one = start(&net, 1, knobs(), 64).await;
    let names = Addresses {
        peer: "nowhere:1".to_owned(),
        http: String::new(),
        etcd: String::new(),
    };
    let two = Net::new(net.clone());
    let _two = start_as(two, "node2:1", 2, knobs(), 64, names).await;
    one.call(2);
    found(&one, "node2:1").await;
    let named = one.transport.addresses(NodeId(1));
    assert!(
        !named.contains_key(&NodeId(2)),
        "an unreachable address was recorded"
    );
}
