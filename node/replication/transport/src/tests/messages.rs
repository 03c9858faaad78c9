//! Tests of Raft messages: order, drops, reports, dead peers, back-pressure, shutdown.
#![expect(
    clippy::disallowed_methods,
    reason = "tokio::test builds the runtime of a test"
)]

use super::*;
use raft::eraftpb::Entry;

#[tokio::test]
async fn messages_arrive_once_and_in_order() {
    let (_net, one, mut two) = pair().await;
    for from in [1, 11, 21] {
        one.transport
            .send(NodeId(2), GROUP, (from..from + 10).map(heartbeat).collect());
    }
    assert_eq!(terms(&mut two, 30).await, (1..31).collect::<Vec<_>>());
}

#[tokio::test]
async fn groups_stay_apart() {
    let (_net, one, mut two) = pair().await;
    for group in [GroupId(5), GroupId(7), GroupId(5)] {
        one.transport
            .send(NodeId(2), group, vec![heartbeat(group.0 + 1)]);
    }
    let mut seen = Vec::new();
    while seen.len() < 3 {
        let Inbound::Raft {
            group, messages, ..
        } = two.next().await
        else {
            continue;
        };
        for message in messages {
            assert_eq!(message.term, group.0 + 1);
            seen.push(group.0);
        }
    }
    assert_eq!(seen, [5, 7, 5]);
}

#[tokio::test]
async fn read_only_flag_is_sent_with_every_message() {
    let (_net, one, mut two) = pair().await;
    for full in [false, true, false] {
        one.transport.set_read_only(full);
        one.transport.send(NodeId(2), GROUP, vec![heartbeat(1)]);
        let heard = loop {
            if let Inbound::Raft { read_only, .. } = two.next().await {
                break read_only;
            }
        };
        assert_eq!(heard, full);
    }
}

#[tokio::test]
async fn full_queue_drops_messages_and_reports_the_peer() {
    let net = TestNet::default();
    let small = Knobs {
        peer_queue_len_max: 4,
        ..knobs()
    };
    let mut one = start(&net, 1, small, 64).await;
    net.hang(&address(2));
    one.call(2);
    one.transport
        .send(NodeId(2), GROUP, (1..100).map(heartbeat).collect());
    assert!(matches!(
        one.next().await,
        Inbound::Unreachable { peer: NodeId(2) }
    ));
}

/// An append with one entry of `bytes` bytes.
fn append(term: u64, bytes: usize) -> Message {
    let entry = Entry {
        term,
        index: term,
        data: vec![0; bytes].into(),
        ..Entry::default()
    };
    Message {
        msg_type: MessageType::MsgAppend.into(),
        index: term - 1,
        log_term: term - 1,
        entries: vec![entry],
        ..heartbeat(term)
    }
}

#[tokio::test]
async fn heartbeats_do_not_wait_for_a_long_backlog() {
    let (_net, one, mut two) = pair().await;
    let next = |index: u64, bytes| Message {
        term: 100,
        ..append(index + 1, bytes)
    };
    let backlog = (1..9).map(|index| next(index, 1 << 20)).collect();
    one.transport.send(NodeId(2), GROUP, backlog);
    // The backlog is being written; the network takes 64 KiB at a time.
    let index = |message: &Message| message.index;
    assert_eq!(numbers(&mut two, 1, index).await, [1]);
    one.transport
        .send(NodeId(2), GROUP, vec![heartbeat(100), next(9, 1)]);
    let order = numbers(&mut two, 9, index).await;
    let place = order.iter().position(|index| *index == 0);
    assert!(place.is_some_and(|place| place < 4), "{order:?}");
    let appends: Vec<u64> = order.into_iter().filter(|index| *index != 0).collect();
    assert_eq!(appends, (2..10).collect::<Vec<_>>());
}

/// Sends an append of `late` while `busy` has a long backlog and a full queue. Returns the number
/// of appends that arrive before it.
async fn appends_ahead(busy: GroupId, late: GroupId, kind: MessageType) -> usize {
    let net = TestNet::default();
    let small = Knobs {
        peer_queue_len_max: 32,
        append_bytes_max: 64 << 10,
        ..patient_knobs()
    };
    let one = start(&net, 1, small, 64).await;
    let mut two = start(&net, 2, patient_knobs(), 1).await;
    one.call(2);
    one.up().await;
    let reject = kind != MessageType::MsgAppend;
    let send = |group, indexes: std::ops::Range<u64>| {
        let appends = indexes.map(|index| Message {
            term: 100,
            msg_type: kind as i32,
            reject,
            context: vec![1; usize::from(reject)].into(),
            ..append(index, 64 << 10)
        });
        one.transport.send(NodeId(2), group, appends.collect());
    };
    send(busy, 1..33);
    two.next().await;
    send(busy, 33..70);
    send(late, 1..2);
    let mut ahead = 0;
    loop {
        match two.next().await {
            Inbound::Raft { group, .. } if group == late => return ahead,
            Inbound::Raft { messages, .. } => ahead += messages.len(),
            _ => {}
        }
    }
}

#[tokio::test]
async fn the_control_group_and_the_others_do_not_wait_for_each_other() {
    for (busy, late) in [(GroupId(7), GROUP), (GROUP, GroupId(7))] {
        let ahead = appends_ahead(busy, late, MessageType::MsgAppend).await;
        assert!(ahead < 10, "{late:?} waits for {ahead} appends");
    }
}

#[tokio::test]
async fn the_control_group_does_not_wait_for_entries_for_candidates() {
    let ahead = appends_ahead(GroupId(7), GROUP, MessageType::MsgRequestPreVoteResponse).await;
    assert!(ahead < 10, "it waits for {ahead} messages");
}

#[tokio::test]
async fn too_large_message_is_reported() {
    let net = TestNet::default();
    let small = Knobs {
        frame_bytes_max: 64 << 10,
        ..knobs()
    };
    let mut one = start(&net, 1, small, 64).await;
    let mut two = start(&net, 2, knobs(), 64).await;
    one.call(2);
    one.up().await;
    one.transport
        .send(NodeId(2), GROUP, vec![append(2, 1 << 20), heartbeat(3)]);
    assert!(matches!(
        one.next().await,
        Inbound::Unreachable { peer: NodeId(2) }
    ));
    assert_eq!(terms(&mut two, 1).await, [3]);
}

#[tokio::test]
async fn unknown_peer_is_unreachable() {
    let net = TestNet::default();
    let mut one = start(&net, 1, knobs(), 64).await;
    one.transport.send(NodeId(9), GROUP, vec![heartbeat(1)]);
    assert!(matches!(
        one.next().await,
        Inbound::Unreachable { peer: NodeId(9) }
    ));
}

#[tokio::test]
async fn messages_to_a_refusing_peer_are_reported() {
    let net = TestNet::default();
    let mut one = start(&net, 1, knobs(), 64).await;
    one.call(2);
    one.transport.send(NodeId(2), GROUP, vec![heartbeat(1)]);
    assert!(matches!(
        one.next().await,
        Inbound::Unreachable { peer: NodeId(2) }
    ));
}

#[tokio::test]
async fn restarted_peer_is_reconnected() {
    let (net, mut one, two) = pair().await;
    two.tasks.stop().await;
    net.reset(&address(2));
    assert!(matches!(one.next().await, Inbound::Unreachable { .. }));
    let mut again = start(&net, 2, knobs(), 64).await;
    one.event(|event| matches!(event, Event::Peer { up: false, .. }))
        .await;
    while net.made(&address(2)) < 2 {
        one.env.clock.sleep(Duration::from_millis(2)).await;
    }
    for term in 1..200 {
        one.transport.send(NodeId(2), GROUP, vec![heartbeat(term)]);
        one.env.clock.sleep(Duration::from_millis(1)).await;
    }
    assert!(terms(&mut again, 1).await[0] < 199);
}

#[tokio::test]
async fn dead_peer_is_noticed_only_after_a_message() {
    let (net, mut one, mut two) = pair().await;
    one.transport.send(NodeId(2), GROUP, vec![heartbeat(1)]);
    assert_eq!(terms(&mut two, 1).await, [1]);
    one.env.clock.sleep(knobs().peer_idle_timeout * 3).await;
    assert_eq!(net.made(&address(2)), 1, "an idle connection stays open");
    net.silence(&address(2));
    one.env.clock.sleep(knobs().peer_idle_timeout * 2).await;
    assert_eq!(
        net.made(&address(2)),
        1,
        "a dead connection stays open until something is sent"
    );
    one.transport.send(NodeId(2), GROUP, vec![heartbeat(2)]);
    assert!(matches!(one.next().await, Inbound::Unreachable { .. }));
    one.event(
        |event| matches!(event, Event::Peer { up: false, detail, .. } if detail.contains("respond")),
    )
    .await;
}

#[tokio::test]
async fn an_append_that_takes_longer_than_the_idle_timeout_arrives() {
    let net = TestNet::default();
    let mut one = start(&net, 1, knobs(), 64).await;
    let mut two = start(&net, 2, knobs(), 64).await;
    let clock = one.env.clock.clone();
    net.slow_down(&clock);
    one.call(2);
    let arrives = async {
        loop {
            let message = append(2, 200 << 10);
            one.transport.send(NodeId(2), GROUP, vec![message]);
            tokio::select! {
                biased;
                arrived = two.inbound.recv() => return arrived,
                // A stall of the test has ended the connection.
                _ = one.inbound.recv() => {}
            }
        }
    };
    let arrived = clock.timeout(SOON * 4, arrives).await;
    assert!(matches!(arrived, Ok(Some(Inbound::Raft { .. }))));
}

#[tokio::test]
async fn full_replica_queue_makes_the_peer_wait_without_loss() {
    let net = TestNet::default();
    let one = start(&net, 1, knobs(), 64).await;
    let mut two = start(&net, 2, knobs(), 1).await;
    one.call(2);
    one.up().await;
    one.transport
        .send(NodeId(2), GROUP, (1..501).map(heartbeat).collect());
    one.env.clock.sleep(Duration::from_millis(50)).await;
    assert_eq!(
        two.inbound.len(),
        1,
        "one batch is in the queue, the rest waits"
    );
    assert_eq!(terms(&mut two, 500).await, (1..501).collect::<Vec<_>>());
}

#[tokio::test]
async fn removed_peer_is_disconnected_for_good() {
    let (net, one, mut two) = pair().await;
    two.call(1);
    two.up().await;
    two.transport.set_peers(BTreeMap::new());
    // Node 2 has ended both directions. Node 1 connects again, because node 2 still accepts it.
    one.event(|event| matches!(event, Event::Peer { up: false, .. }))
        .await;
    let made = net.made(&address(1));
    two.transport.send(NodeId(1), GROUP, vec![heartbeat(1)]);
    assert!(matches!(two.next().await, Inbound::Unreachable { .. }));
    assert_eq!(net.made(&address(1)), made);
}

#[tokio::test]
async fn everything_ends_with_the_tasks() {
    let (_net, one, mut two) = pair().await;
    let asked = one.ask(1);
    two.next().await;
    one.tasks.stop().await;
    two.tasks.stop().await;
    let error = asked.await.unwrap_err();
    assert!(error.outcome_unknown, "it was sent");
    drop(one.transport);
    drop(two.transport);
    assert!(
        two.inbound.recv().await.is_none(),
        "the queue still has a sender"
    );
}

#[tokio::test]
async fn two_nodes_talk_over_tcp() {
    let net = || rt::real::env("tcp").unwrap().net;
    let one = start_on(net(), "127.0.0.1:0", 1, knobs(), 64).await;
    let mut two = start_on(net(), "127.0.0.1:0", 2, knobs(), 64).await;
    let mut there = peer(2, 12);
    there.peer = two.listens.clone();
    one.transport.set_peers([(NodeId(2), there)].into());
    one.up().await;
    let batch = (1..301).map(heartbeat).collect();
    one.transport.send(NodeId(2), GROUP, batch);
    assert_eq!(terms(&mut two, 300).await, (1..301).collect::<Vec<_>>());
    let asked = one.ask(7);
    let Inbound::Forward { reply, .. } = two.next().await else {
        panic!("expected a request")
    };
    reply.send(outcome(7)).unwrap();
    assert_eq!(asked.await, outcome(7));
    one.tasks.stop().await;
    two.tasks.stop().await;
}
