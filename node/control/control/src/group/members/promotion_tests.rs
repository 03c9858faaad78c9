//! Which learners a leader promotes by itself. The test plays the other members.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use super::*;
use crate::event_loop::tests::ManualNode;
use raft::eraftpb::{Message, MessageType};

/// The member `id` has the whole log.
fn acknowledge(control: &mut Control, host: &mut Host, id: u64) {
    receive(control, host, id, MessageType::MsgAppendResponse);
}

fn receive(control: &mut Control, host: &mut Host, id: u64, kind: MessageType) {
    let mut response = Message {
        from: id,
        to: host.identity.id.0,
        term: control.raft().term().0,
        index: control.raft().log().last().0.0,
        ..Message::default()
    };
    response.set_msg_type(kind);
    let input = Input::Messages {
        from: NodeId(id),
        messages: vec![response],
        read_only: false,
    };
    control.step(host, input);
}

/// Checks the learners, of which `caught_up` respond. Returns the voters and learners after that.
async fn promote(node: &mut ManualNode, caught_up: &[u64]) -> (Vec<u64>, Vec<u64>) {
    let (control, host) = node.parts();
    for id in caught_up {
        acknowledge(control, host, *id);
    }
    control.promote_learners(host, host.now());
    node.settle().await;
    let mut conf = node.parts().0.raft().configuration();
    conf.voters.sort_unstable();
    conf.learners.sort_unstable();
    (conf.voters, conf.learners)
}

#[tokio::test]
async fn a_learner_is_promoted_when_it_has_caught_up_and_its_older_id_is_removed() {
    for (replaces, token) in [(3, 0), (0, 7)] {
        let mut node = ManualNode::start().await;
        // An operator has added 2 and 3. The node of 3 has lost its disk, and is 4 now.
        for (id, name) in [(2, "n2"), (3, "n3"), (4, "n3")] {
            let mut member = Member {
                id,
                name: name.to_owned(),
                peer: "127.0.0.1:1".to_owned(),
                incarnation: id,
                ..Member::default()
            };
            if id == 4 {
                (member.replaces, member.token) = (replaces, token);
            }
            let (control, host) = node.parts();
            let change = conf_change(ConfChangeType::AddLearnerNode, &member);
            control.propose_change(host, change, None, host.now().plus(OWN_CHANGE_TIMEOUT));
            node.settle().await;
        }
        assert_eq!(promote(&mut node, &[2]).await, (vec![1], vec![2, 3, 4]));
        let (control, host) = node.parts();
        acknowledge(control, host, 4);
        let by_hand = control.plan_promote(host, NodeId(4)).unwrap_err();
        assert!(by_hand.message.contains("replaces member 3"), "{by_hand}");
        assert_eq!(promote(&mut node, &[2, 4]).await, (vec![1], vec![2, 4]));
        assert_eq!(promote(&mut node, &[2, 4]).await, (vec![1, 4], vec![2]));
    }
}

#[tokio::test]
async fn a_member_that_only_asks_for_pre_votes_is_not_alive() {
    let mut node = ManualNode::start().await;
    let (control, host) = node.parts();
    let add = control.plan_add("n2".into(), "127.0.0.1:1".into(), "n2:1".into());
    control.propose_change(
        host,
        add.unwrap(),
        None,
        host.now().plus(OWN_CHANGE_TIMEOUT),
    );
    node.settle().await;
    let (control, host) = node.parts();
    receive(control, host, 2, MessageType::MsgRequestPreVote);
    assert!(!control.progress(host)[&NodeId(2)].active);
    acknowledge(control, host, 2);
    assert!(control.progress(host)[&NodeId(2)].active);
}

#[tokio::test]
async fn a_member_whose_addition_is_not_applied_yet_is_not_reported_as_unknown() {
    let mut node = ManualNode::start().await;
    let (control, host) = node.parts();
    let add = control.plan_add("n2".into(), "127.0.0.1:1".into(), "n2:1".into());
    let deadline = host.now().plus(OWN_CHANGE_TIMEOUT);
    control.propose_change(host, add.unwrap(), None, deadline);
    let error = control.plan_remove(host, NodeId(2)).unwrap_err();
    assert_eq!((error.code, error.retryable), (Code::Conflict, true));
    node.settle().await;
    let (control, host) = node.parts();
    let error = control.plan_remove(host, NodeId(3)).unwrap_err();
    assert_eq!(error.code, Code::NotFound);
}

#[tokio::test]
async fn a_member_with_a_very_long_name_is_refused() {
    let mut node = ManualNode::start().await;
    let (control, _) = node.parts();
    let add = |len| control.plan_add("n".repeat(len), "127.0.0.1:1".into(), "n2:1".into());
    assert!(add(FIELD_LEN_MAX).is_ok());
    assert_eq!(
        add(FIELD_LEN_MAX + 1).unwrap_err().code,
        Code::InvalidArgument
    );
}

#[tokio::test]
async fn no_member_already_has_a_role_while_a_change_is_not_applied() {
    let mut node = ManualNode::start().await;
    let add = |node: &mut ManualNode, name: &str, peer: &str| {
        let (control, host) = node.parts();
        let add = control.plan_add(name.into(), peer.into(), "http:1".into());
        let deadline = host.now().plus(OWN_CHANGE_TIMEOUT);
        control.propose_change(host, add.unwrap(), None, deadline);
    };
    add(&mut node, "n2", "127.0.0.1:1");
    node.settle().await;
    add(&mut node, "n3", "127.0.0.1:2");
    for is_pending in [true, false] {
        let (control, host) = node.parts();
        let promoted = control.plan_promote(host, NodeId(1)).unwrap_err();
        let demoted = control.plan_demote(host, NodeId(2)).unwrap_err();
        let last_voter = control.plan_demote(host, NodeId(1)).unwrap_err();
        let added = control.plan_add("n2".into(), "n2:1".into(), "n2:2".into());
        for error in [promoted, demoted, last_voter, added.unwrap_err()] {
            assert_eq!((error.code, error.retryable), (Code::Conflict, is_pending));
        }
        node.settle().await;
    }
}
