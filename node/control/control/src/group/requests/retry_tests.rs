//! Requests that wait for a leader.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use super::*;
use crate::event_loop::tests::ManualNode;
use futures::FutureExt;
use state::command::Outcome;
use tokio::sync::oneshot;

/// Adds a request that has just found no leader.
fn park(node: &mut ManualNode, timeout: Duration) -> oneshot::Receiver<Result<Outcome, Error>> {
    let command = crate::testing::put_command();
    let ((control, host), (reply, response)) = (node.parts(), oneshot::channel());
    control.requests.pending.push(PendingRequest {
        request: PeerRequest::Propose(command),
        responder: Responder::Command(reply),
        deadline: host.now().plus(timeout),
        not_before: host.now().plus(RETRY_PAUSE),
    });
    response
}

/// How many requests still wait after `span`.
fn waiting_after(node: &mut ManualNode, span: Duration) -> usize {
    let now = node.pass(span);
    let (control, host) = node.parts();
    control.retry_pending(host, now);
    control.requests.pending.len()
}

#[tokio::test]
async fn a_request_is_retried_after_its_pause_if_it_has_time_and_a_place() {
    let mut node = ManualNode::start().await;
    let (long, ms) = (Duration::from_secs(60), Duration::from_millis(1));
    for rest in [ms, ms * 2] {
        let response = park(&mut node, long);
        assert_eq!(waiting_after(&mut node, RETRY_PAUSE - ms), 1);
        assert_eq!(waiting_after(&mut node, rest), 0);
        node.answer(response).await.unwrap().unwrap();
    }

    let mut late = park(&mut node, RESPONSE_TIME + ms);
    assert_eq!(waiting_after(&mut node, Duration::ZERO), 1);
    assert_eq!(waiting_after(&mut node, ms), 0);
    assert_eq!(late.try_recv().unwrap().unwrap_err().code, Code::NoLeader);

    let limit = node.parts().1.shared.knobs.request_queue_len_max;
    let mut all = Vec::from_iter((0..=limit).map(|_| park(&mut node, long)));
    assert_eq!(waiting_after(&mut node, ms), limit);
    let error = all[limit].try_recv().unwrap().unwrap_err();
    assert_eq!(error.code, Code::Overloaded);
}

#[test]
fn a_forwarded_request_is_retried_only_if_it_was_certainly_not_executed() {
    for code in [Code::NotLeader, Code::NoLeader, Code::Overloaded] {
        let error = Error::new(code, "refused");
        assert!(may_retry(&error), "{code:?}");
        assert!(!may_retry(&error.with_unknown_outcome()), "{code:?}");
    }
    assert!(!may_retry(&Error::new(Code::Conflict, "refused")));
}

#[test]
fn a_forwarded_request_is_given_up_only_when_another_node_leads() {
    for (leader, expected) in [(2, None), (0, None), (3, Some(NodeId(3)))] {
        let (_sender, leads) = watch::channel(NodeId(leader));
        assert_eq!(successor(leads, NodeId(2)).now_or_never(), expected);
    }
}
