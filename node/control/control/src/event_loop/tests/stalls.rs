//! What the event loop does if an I/O thread hangs, or if it is never idle.

use super::*;
use crate::tests::stuck::stuck;
use base::types::Index;
use futures::FutureExt;
use host::applier::ApplyTask;
use host::limits::stall::STALLED;
use std::pin::pin;

const LONG: Duration = Duration::from_secs(5);

#[tokio::test]
async fn a_node_whose_store_hangs_should_not_lead() {
    let mut node = ManualNode::start().await;
    // The loop learns of the end of a batch only when it takes an input.
    let applier = &mut node.inner.control.group.applier;
    applier.push(ApplyTask::Freeze);
    applier.start();
    for (span, reason) in [(LONG / 2, None), (LONG / 2, Some(STALLED))] {
        let now = node.pass(span);
        let (control, host) = node.parts();
        assert_eq!(control.yield_reason(host, now), reason);
    }
}

#[tokio::test]
async fn a_leader_that_is_behind_considers_a_forwarded_transfer() {
    let mut node = ManualNode::start().await;
    node.inner.host.shared.knobs.apply_backlog_max = 0;
    let (reply, mut answer) = oneshot::channel();
    let transfer = state::MemberChange::Transfer { to: NodeId(0) };
    node.inner.handle_inbound(Inbound::Forward {
        from: NodeId(2),
        group: CONTROL_GROUP,
        request: crate::forwarded::PeerRequest::Change(transfer).encode(),
        deadline: node.clock.now().plus(WAIT_TIMEOUT),
        reply,
    });
    let error = answer.try_recv().unwrap().unwrap_err();
    assert_eq!(error.code, Code::Conflict, "there is no other voter");
}

#[tokio::test]
async fn a_leader_whose_applier_stalls_transfers_its_leadership() {
    let mut node = ManualNode::follower_with_shortages(u32::MAX).await;
    node.win_election().await;
    let deadline = node.clock.now().plus(WAIT_TIMEOUT);
    for (span, is_transferring) in [(LONG / 2, false), (LONG / 2, true)] {
        node.pass(span);
        node.acknowledge(2).await;
        node.inner.groups.check(&mut node.inner.host, None);
        let mut answer = node.call(|reply| GroupCall::Propose {
            command: "a=1".into(),
            deadline,
            reply,
        });
        let refusal = answer
            .try_recv()
            .ok()
            .map(|result| result.unwrap_err().code);
        assert_eq!(refusal, is_transferring.then_some(Code::Overloaded));
    }
}

#[tokio::test]
async fn a_member_whose_applier_is_slow_does_not_take_over() {
    for (span, role) in [(LONG / 4, Role::Candidate), (LONG / 2, Role::Follower)] {
        let mut node = ManualNode::follower_with_shortages(u32::MAX).await;
        node.append(1, true).await;
        node.pass(span);
        node.receive(message(MessageType::MsgTimeoutNow, 2));
        assert_eq!(node.status().role, role);
    }
}

impl ManualNode {
    /// Starts a batch of the control group. It ends only when the loop takes an input.
    fn hang_control_store(&mut self) {
        let applier = &mut self.inner.control.group.applier;
        applier.push(ApplyTask::Freeze);
        applier.start();
    }

    /// The member 2 leads the control group, and sends one heartbeat.
    pub(crate) async fn follow_control_leader(&mut self) {
        let (control, host) = self.parts();
        let mut heartbeat = message(MessageType::MsgHeartbeat, 2);
        heartbeat.term = control.group.replica.raft().term().0 + 1;
        let input = Input::Messages {
            from: NodeId(2),
            messages: vec![heartbeat],
            read_only: false,
        };
        control.step(host, input);
        assert!(!control.group.replica.leads());
        self.settle().await;
    }

    /// The member 2 has the whole log. The loop takes no other input.
    fn hear_follower(&mut self) {
        let mut response = message(MessageType::MsgAppendResponse, 2);
        response.index = self.status().last_index.0;
        self.receive(response);
    }

    /// Whether the leader of `GROUP` refuses a command because of a transfer.
    fn is_transferring(&mut self) -> bool {
        let deadline = self.clock.now().plus(WAIT_TIMEOUT);
        let mut answer = self.call(|reply| GroupCall::Propose {
            command: "a=1".into(),
            deadline,
            reply,
        });
        let answer = answer.try_recv();
        answer.is_ok_and(|result| result.unwrap_err().code == Code::Overloaded)
    }

    /// The leader of `GROUP` after it has applied its log.
    async fn idle_leader() -> Self {
        let mut node = ManualNode::leader().await;
        while node.status().applied_index < node.status().last_index {
            let input = node.clock.real.timeout(WAIT_TIMEOUT, node.inner.next());
            let input = input.await.expect("the entry is applied in time");
            node.inner.handle_input(input);
            node.settle().await;
        }
        node
    }
}

#[tokio::test]
async fn a_node_whose_store_hangs_takes_over_no_partition() {
    for (span, role) in [(LONG / 4, Role::Candidate), (LONG / 2, Role::Follower)] {
        let mut node = ManualNode::follower().await;
        node.append(1, false).await;
        node.hang_control_store();
        node.pass(span);
        node.receive(message(MessageType::MsgTimeoutNow, 2));
        assert_eq!(node.status().role, role);
    }
}

#[tokio::test]
async fn a_node_whose_store_hangs_gives_up_only_its_new_partitions() {
    for (led_for, stalled_for, is_transferring) in [
        (LONG / 2, LONG, true),
        (LONG / 2, LONG / 2, false),
        (LONG, LONG, false),
    ] {
        let mut node = ManualNode::idle_leader().await;
        node.pass(led_for);
        node.hang_control_store();
        node.pass(stalled_for);
        node.hear_follower();
        node.inner.on_tick();
        assert_eq!(node.is_transferring(), is_transferring);
    }
}

#[tokio::test]
async fn a_node_without_a_control_leader_takes_over_no_partition() {
    for (span, role) in [(LONG / 4, Role::Candidate), (LONG / 2, Role::Follower)] {
        let mut node = ManualNode::follower().await;
        node.append(1, false).await;
        node.follow_control_leader().await;
        node.pass(span);
        node.receive(message(MessageType::MsgTimeoutNow, 2));
        assert_eq!(node.status().role, role);
    }
}

#[tokio::test]
async fn a_node_without_a_control_leader_gives_up_only_its_new_partitions() {
    let mut old = ManualNode::idle_leader().await;
    old.follow_control_leader().await;
    old.pass(LONG);
    old.hear_follower();
    old.inner.on_tick();
    assert!(!old.is_transferring());

    let mut new = ManualNode::follower().await;
    new.follow_control_leader().await;
    new.pass(LONG);
    new.win_election().await;
    new.inner.on_tick();
    assert!(new.is_transferring());
}

#[tokio::test]
async fn a_follower_whose_store_hangs_ends_its_watches() {
    let mut node = ManualNode::start().await;
    node.follow_control_leader().await;
    node.hang_control_store();
    for code in [None, Some(Code::NoLeader)] {
        node.pass(LONG / 2);
        let query = kv::HistoryQuery::new(base::types::Revision(u64::MAX), "", "");
        let (reply, mut answer) = oneshot::channel();
        let (control, host) = node.parts();
        control.on_request(
            host,
            Request::History {
                query,
                memory: None,
                reply,
            },
        );
        let error = answer.try_recv().unwrap().err();
        assert_eq!(error.map(|error| error.code), code);
    }
}

#[tokio::test]
async fn a_leader_that_only_waits_for_a_save_stays() {
    let mut node = ManualNode::idle_leader().await;
    node.deliver(GroupEvent::Call(GroupCall::Save));
    node.inner.process();
    node.pass(LONG);
    node.hear_follower();
    node.inner.groups.check(&mut node.inner.host, None);
    assert!(!node.is_transferring());
}

#[tokio::test]
async fn a_transfer_that_was_ignored_twice_is_not_repeated_at_once() {
    let mut node = ManualNode::idle_leader().await;
    for is_transferring in [true, true, false] {
        node.deliver(GroupEvent::Call(GroupCall::Transfer(NodeId(2))));
        assert_eq!(node.is_transferring(), is_transferring);
        for _ in 0..node.election_ticks() {
            node.deliver(GroupEvent::Tick);
            node.acknowledge(2).await;
        }
    }
}

#[tokio::test]
async fn reads_of_other_groups_do_not_use_the_thread_of_the_control_group() {
    let mut node = ManualNode::follower().await;
    let last = Index(node.append(1, false).await);
    let io_threads = stuck(real::env("n1").unwrap().io_threads, "files");
    node.inner.host.files_thread = io_threads.open("files");
    node.inner.host.read_entries(GROUP, last, last);
    let result = (node.clock.real).timeout(WAIT_TIMEOUT, node.inner.results.recv());
    assert!(matches!(
        result.await.unwrap(),
        Some(TaskResult::Group(GROUP, GroupResult::EntriesRead(_, read))) if read.len() == 1
    ));
}

#[tokio::test]
async fn a_tick_takes_the_requests_of_both_queues() {
    let mut node = ManualNode::start().await;
    let (handle, groups) = (node.handle.clone(), node.groups.clone());
    let (mut stop, mut running) = (pin!(handle.stop("test")), pin!(groups.running()));
    _ = stop.as_mut().now_or_never();
    assert!(running.as_mut().now_or_never().is_none());
    node.inner.handle_input(LoopInput::Tick);
    assert!(node.inner.control.is_stopping());
    assert!(running.now_or_never().is_some());
}
