//! Tests of forwarded requests: multiplexing, limits, and the outcome of lost responses.
#![expect(
    clippy::disallowed_methods,
    reason = "tokio::test builds the runtime of a test"
)]

use super::*;

/// Responds to each request with its sequence number, in reverse order.
async fn answer_backwards(two: &mut Node, count: usize) {
    let mut asked = Vec::new();
    while asked.len() < count {
        if let Inbound::Forward { request, reply, .. } = two.next().await {
            asked.push((request, reply));
        }
    }
    for (request, reply) in asked.into_iter().rev() {
        reply.send(Ok(request)).unwrap();
    }
}

#[tokio::test]
async fn requests_share_a_connection_and_get_their_own_responses() {
    let (net, one, mut two) = pair().await;
    let asked: Vec<_> = (1..51).map(|seq| one.ask(seq)).collect();
    answer_backwards(&mut two, 50).await;
    for (asked, seq) in asked.into_iter().zip(1..) {
        assert_eq!(asked.await, outcome(seq));
    }
    assert_eq!(
        net.made(&address(2)),
        2,
        "one connection for Raft messages, one for requests"
    );
}

#[tokio::test]
async fn large_requests_and_large_responses_pass_each_other() {
    let net = TestNet::default();
    let one = start(&net, 1, patient_knobs(), 64).await;
    let mut two = start(&net, 2, patient_knobs(), 64).await;
    one.call(2);
    // Four times what the network holds in one direction.
    let large = Bytes::from(vec![0; 256 << 10]);
    let (request, response) = (large.clone(), Ok(large));
    let deadline = one.deadline(60_000);
    let ask = |_| {
        one.transport
            .forward(NodeId(2), CONTROL_GROUP, request.clone(), deadline)
    };
    let asked: Vec<_> = (0..8).map(ask).collect();
    for _ in &asked {
        let Inbound::Forward { reply, .. } = two.next().await else {
            panic!("not a request");
        };
        assert!(reply.send(response.clone()).is_ok());
    }
    for asked in asked {
        assert!(asked.await == response);
    }
}

#[tokio::test]
async fn requests_reach_their_group_and_errors_come_back() {
    let (_net, one, mut two) = pair().await;
    let asked = (one.transport).forward(NodeId(2), GroupId(7), numbered(5), one.deadline(1_000));
    let Inbound::Forward {
        from,
        group,
        request,
        reply,
        ..
    } = two.next().await
    else {
        panic!()
    };
    assert_eq!((from, group, request), (NodeId(1), GroupId(7), numbered(5)));
    reply.send(outcome(6)).unwrap();
    assert_eq!(asked.await, outcome(6));
    let asked = one.ask(1);
    let Inbound::Forward { reply, .. } = two.next().await else {
        panic!()
    };
    let error = Error::new(Code::NoLeader, "no leader here");
    reply.send(Err(error.clone())).unwrap();
    assert_eq!(asked.await, Err(error));
}

#[tokio::test]
async fn unsent_request_has_a_known_outcome() {
    let net = TestNet::default();
    let one = start(&net, 1, knobs(), 64).await;
    let error = one.ask(1).await.unwrap_err();
    assert_eq!(
        (error.code, error.outcome_unknown),
        (Code::NotLeader, false)
    );
    one.call(2);
    let error = one.ask(2).await.unwrap_err();
    assert_eq!(
        (error.code, error.outcome_unknown),
        (Code::NotLeader, false)
    );
    net.hang(&address(2));
    let late = one
        .transport
        .forward(NodeId(2), CONTROL_GROUP, numbered(3), one.deadline(50))
        .await;
    let error = late.unwrap_err();
    assert_eq!((error.code, error.outcome_unknown), (Code::Timeout, false));
}

#[tokio::test]
async fn request_lost_in_transit_has_an_unknown_outcome() {
    let (net, one, mut two) = pair().await;
    let asked = one.ask(1);
    let held = two.next().await;
    net.reset(&address(2));
    let error = asked.await.unwrap_err();
    assert_eq!((error.code, error.outcome_unknown), (Code::NotLeader, true));
    drop(held);
}

#[tokio::test]
async fn a_member_that_is_removed_still_gets_the_responses_to_its_requests() {
    let (_net, one, mut two) = pair().await;
    let asked = one.ask(1);
    let Inbound::Forward { reply, .. } = two.next().await else {
        panic!()
    };
    two.policy
        .set_members([(NodeId(2), Incarnation(12))].into(), NodeId(3));
    two.transport.set_peers(BTreeMap::new());
    one.refusal("was removed from the cluster").await;
    reply.send(outcome(1)).unwrap();
    assert_eq!(asked.await, outcome(1));
    one.env.clock.sleep(knobs().request_timeout * 2).await;
    let error = one.ask(2).await.unwrap_err();
    assert!(
        !error.outcome_unknown,
        "it cannot forward requests any more"
    );
}

#[tokio::test]
async fn late_response_means_an_unknown_outcome() {
    let (_net, one, mut two) = pair().await;
    let asked = one.ask(1);
    let Inbound::Forward { reply, .. } = two.next().await else {
        panic!()
    };
    one.env.clock.sleep(knobs().peer_idle_timeout * 3).await;
    reply.send(outcome(1)).unwrap();
    assert_eq!(asked.await, outcome(1));
    let late = one
        .transport
        .forward(NodeId(2), CONTROL_GROUP, numbered(2), one.deadline(60));
    let held = two.next().await;
    let error = late.await.unwrap_err();
    assert_eq!((error.code, error.outcome_unknown), (Code::Timeout, true));
    drop(held);
}

#[tokio::test]
async fn requests_to_a_dead_peer_time_out() {
    let (net, one, mut two) = pair().await;
    let asked = one
        .transport
        .forward(NodeId(2), CONTROL_GROUP, numbered(1), one.deadline(60_000));
    let held = two.next().await;
    net.silence(&address(2));
    let error = one
        .env
        .clock
        .timeout(SOON, asked)
        .await
        .unwrap()
        .unwrap_err();
    assert!(error.outcome_unknown);
    drop(held);
}

#[tokio::test]
async fn expired_request_is_not_sent() {
    let (_net, one, mut two) = pair().await;
    let over = one.env.clock.now();
    let error = one
        .transport
        .forward(NodeId(2), CONTROL_GROUP, numbered(1), over)
        .await;
    let error = error.unwrap_err();
    assert_eq!((error.code, error.outcome_unknown), (Code::Timeout, false));
    one.env.clock.sleep(Duration::from_millis(20)).await;
    assert!(two.inbound.try_recv().is_err());
}

#[tokio::test]
async fn dropped_request_has_an_unknown_outcome() {
    let (_net, one, mut two) = pair().await;
    let asked = one.ask(1);
    drop(two.next().await);
    assert!(asked.await.unwrap_err().outcome_unknown);
}

#[tokio::test]
async fn requests_beyond_the_queue_are_overloaded() {
    let net = TestNet::default();
    let small = Knobs {
        peer_queue_len_max: 4,
        ..knobs()
    };
    let one = start(&net, 1, small, 64).await;
    net.hang(&address(2));
    one.call(2);
    let asked: Vec<_> = (1..40).map(|seq| one.ask(seq)).collect();
    let mut codes = Vec::new();
    for request in asked {
        codes.push(request.await.unwrap_err().code);
    }
    assert_eq!(
        codes
            .iter()
            .filter(|code| **code == Code::Overloaded)
            .count(),
        35
    );
}

#[tokio::test]
async fn requests_in_progress_are_limited() {
    let net = TestNet::default();
    let few = Knobs {
        forward_len_max: 3,
        ..knobs()
    };
    let one = start(&net, 1, few.clone(), 64).await;
    let mut two = start(&net, 2, few, 64).await;
    one.call(2);
    let asked: Vec<_> = (1..11).map(|seq| one.ask(seq)).collect();
    let mut held = vec![two.next().await, two.next().await, two.next().await];
    one.env.clock.sleep(Duration::from_millis(50)).await;
    assert!(two.inbound.try_recv().is_err());
    for _ in asked.iter() {
        let next = held.pop();
        let next = if let Some(next) = next {
            next
        } else {
            two.next().await
        };
        let Inbound::Forward { request, reply, .. } = next else {
            panic!()
        };
        reply.send(Ok(request)).unwrap();
    }
    for (asked, seq) in asked.into_iter().zip(1..) {
        assert_eq!(asked.await, outcome(seq));
    }
}
