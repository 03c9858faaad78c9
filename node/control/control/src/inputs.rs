//! Order of the event loop's inputs, and which of them must wait while the state is behind the log.
//!
//! A node that replays a long log, or applies more slowly than others commit, has thousands of
//! entries to apply. New requests must wait then (`backlog` has the limits). Heartbeats, votes and
//! acknowledgements never wait: a leader that does not read them loses its majority, and a follower
//! campaigns against a healthy leader. Appends are refused only if the log in memory becomes too
//! long.

use crate::event_loop::EventLoop;
use crate::group::control_state::ControlState;
use crate::group::{ControlResult, ReadsDone};
use base::types::CONTROL_GROUP;
use host::TaskResult;
use host::applier::Batch;
use host::groups::GroupRequest;
use host::limits::stall::{ApplyProgress, SLOW};
use host::log_writer::{WriteResult, write_ended};
use manager_api::Request;
use tokio::sync::watch;
use transport::Inbound;

/// An input of the event loop.
pub(super) enum LoopInput {
    /// Tick of the profile's clock.
    Tick,
    /// No append has carried the commit index to the followers for a while.
    CommitDue,
    /// Requests of this node's clients.
    Requests(Vec<Request>),
    /// A request of an owner of groups.
    GroupRequest(GroupRequest),
    /// Messages and events from peers.
    Inbound(Vec<Inbound>),
    /// A write to the control group's log ended.
    Written(WriteResult),
    /// A write to the log of the other groups ended.
    GroupsWritten(WriteResult),
    /// A batch was applied.
    Applied(Result<Batch<ControlState>, String>),
    /// A batch of reads was served.
    Served(ReadsDone),
    /// A task that the event loop has started has a result.
    Result(TaskResult),
    ControlResult(ControlResult),
    /// The last iteration left work behind.
    Continue,
    /// All handles of the node were dropped.
    HandlesDropped,
}

impl EventLoop {
    /// Waits for the next input.
    pub(super) async fn next(&mut self) -> LoopInput {
        let batch_len_max = self.host.shared.knobs.batch_len_max;
        let backlog = self.control.group.backlog();
        let open = backlog.accepts_commands(&self.host.shared.knobs);
        let takes_groups = !self.host.groups_log.is_opening();
        let awaits_stop = !open && !self.control.is_stopping();
        let (mut requests, mut inbound) = (Vec::new(), Vec::new());
        tokio::select! {
            // Ticks first, or a busy node would miss its heartbeats; then results, which complete
            // work in progress; then messages of peers, which continue it; new requests last.
            biased;
            () = &mut self.tick => LoopInput::Tick,
            () = self.commit_due.passed() => LoopInput::CommitDue,
            Some(stop) = stop_request(&mut self.control.shared.stop), if awaits_stop => {
                LoopInput::Requests(vec![stop])
            }
            written = write_ended(self.host.writer.as_mut()) => LoopInput::Written(written),
            written = self.host.groups_log.ended() => LoopInput::GroupsWritten(written),
            applied = self.control.group.applier.ended() => LoopInput::Applied(applied),
            Some(result) = self.results.recv() => LoopInput::Result(result),
            Some(result) = self.control.results.recv() => LoopInput::ControlResult(result),
            served = self.control.reads.ended() => LoopInput::Served(served),
            _ = self.inbox.recv_many(&mut inbound, batch_len_max) => LoopInput::Inbound(inbound),
            () = std::future::ready(()), if self.has_more => LoopInput::Continue,
            Some(request) = self.group_requests.recv(), if takes_groups => {
                LoopInput::GroupRequest(request)
            }
            count = self.requests.recv_many(&mut requests, batch_len_max), if open => {
                if count == 0 { LoopInput::HandlesDropped } else { LoopInput::Requests(requests) }
            }
        }
    }

    /// Handles the requests that wait behind one for another group. Otherwise producers that keep
    /// the loop busy would starve the clients of the control group.
    pub(super) fn drain_requests(&mut self) {
        let knobs = &self.host.shared.knobs;
        if !self.control.group.backlog().accepts_commands(knobs) {
            return;
        }
        for _ in 0..knobs.batch_len_max {
            let Ok(request) = self.requests.try_recv() else {
                return;
            };
            self.control.on_request(&mut self.host, request);
        }
    }

    /// Handles requests of both queues, on each tick. They are the last inputs, so peers that keep
    /// the loop busy would starve them.
    pub(super) fn drain_all_requests(&mut self) {
        self.drain_requests();
        for _ in 0..self.host.shared.knobs.batch_len_max {
            if self.host.groups_log.is_opening() || self.host.groups_fault.is_some() {
                break;
            }
            let Ok(request) = self.group_requests.try_recv() else {
                break;
            };
            self.groups.on_request(&mut self.host, request);
            if self.control.is_stopping() {
                break; // The shutdown waits for the work that requests cause.
            }
        }
    }

    /// Handles messages that peers have sent meanwhile, whatever input came first: while a node
    /// replays its log, an applied batch is always ready, and it would read no message until the
    /// end.
    pub(super) fn drain_inbox(&mut self) {
        for _ in 0..self.host.shared.knobs.batch_len_max {
            let Ok(inbound) = self.inbox.try_recv() else {
                return;
            };
            self.handle_inbound(inbound);
        }
    }

    /// Handles a message or event from a peer: passes it to its group. Refuses what must wait; the
    /// peer sends it again.
    pub(super) fn handle_inbound(&mut self, inbound: Inbound) {
        let host = &mut self.host;
        let mut inbound = match inbound {
            Inbound::Raft {
                from,
                group,
                messages,
                read_only,
            } if group != CONTROL_GROUP => {
                let (control, now) = (&self.control.group, host.now());
                let is_leaderless = control.replica.leaderless_since(SLOW, now).is_some();
                let pace = if is_leaderless || self.control.cannot_call_leader(now) {
                    ApplyProgress::Slow
                } else {
                    control.applier.pace(now)
                };
                return self
                    .groups
                    .on_messages(host, group, from, messages, read_only, pace);
            }
            Inbound::Snapshot {
                from,
                request,
                reply,
            } if request.group != CONTROL_GROUP.0 => {
                return self.groups.on_snapshot_request(host, from, request, reply);
            }
            Inbound::Forward {
                group,
                request,
                deadline,
                reply,
                ..
            } if group != CONTROL_GROUP => {
                return self
                    .groups
                    .on_forward(host, group, request, deadline, reply);
            }
            other => other,
        };
        if let Inbound::Unreachable { peer } = &inbound {
            self.groups.on_unreachable(host, *peer);
        }
        if let Inbound::Raft { messages, .. } = &mut inbound {
            let (backlog, knobs) = (self.control.group.backlog(), &host.shared.knobs);
            self.control.group.check_log(host);
            let pace = self.control.group.applier.pace(host.now());
            messages.retain(|message| {
                backlog.accepts_message(knobs, message) && pace.accepts_message(message)
            });
        }
        self.control.on_inbound(host, inbound);
    }
}

/// Waits until a shutdown is requested, without reading the queue of requests.
async fn stop_request(stop: &mut watch::Receiver<Option<String>>) -> Option<Request> {
    let reason = stop.wait_for(Option::is_some).await.ok()?.clone()?;
    Some(Request::Stop { reason })
}

#[cfg(test)]
mod tests {
    use crate::testing::{Running, start};
    use base::config::Config;
    use base::knobs::Knobs;
    use base::types::Role;
    use futures::future::{join, join_all};
    use std::time::Duration;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// A single manager that leads, and ends as soon as it takes a request to stop.
    async fn leader(env: &rt::Env, home: &std::path::Path, knobs: Knobs) -> Running {
        let knobs = Knobs {
            stop_timeout: Duration::ZERO,
            ..knobs
        };
        let node = start(env.clone(), Config::single_node(home), knobs);
        let node = node.await.unwrap();
        let mut status = node.handle.subscribe_status();
        let leads = status.wait_for(|status| status.role == Role::Leader);
        env.clock.timeout(TIMEOUT, leads).await.unwrap().unwrap();
        node
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_node_that_takes_no_requests_can_be_stopped() {
        let (env, home) = (rt::real::env("n1").unwrap(), tempfile::tempdir().unwrap());
        let always_behind = Knobs {
            apply_backlog_max: 0,
            ..Knobs::default()
        };
        let node = leader(&env, home.path(), always_behind).await;
        node.handle.stop("test").await;
        let ended = env.clock.timeout(TIMEOUT, node.ended()).await;
        assert_eq!(ended.unwrap().reason, "test");
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_request_does_not_wait_for_all_requests_of_other_groups() {
        let (env, home) = (rt::real::env("n1").unwrap(), tempfile::tempdir().unwrap());
        let node = leader(&env, home.path(), Knobs::default()).await;
        // The runtime has one thread, so all are queued before the event loop takes the first.
        let others = join_all((0..20).map(|_| node.groups.running()));
        let (answers, ()) = join(others, node.handle.stop("test")).await;
        assert_eq!(answers.iter().flatten().count(), 1);
        node.ended().await;
    }
}
