//! A group that the event loop runs without knowing the type of its state machine.
//!
//! [`TypedGroup`] does for any state machine what `control` does for the control group, without the
//! duties of a manager: it passes inputs to the replica, carries out the effects, and answers the
//! requests.

use crate::applier::{Applier, ApplyTask, Batch};
use crate::datadir::Dirs;
use crate::failure_error;
use crate::group::{Group, GroupResult, entries_to_apply};
use crate::groups::{GroupCall, GroupPeer, GroupRole, GroupRoles, GroupStatus};
use crate::limits::backlog::{Backlog, accepts_while_installing};
use crate::limits::stall::{ApplyProgress, LEADER_ANNOUNCEMENT_TIME, STALLED};
use crate::snapshots::files::SnapshotFiles;
use crate::snapshots::send_queue::Turn;
use crate::{Host, Requesters, Shared, TaskResult};
use base::error::{Code, Error};
use base::types::{GroupId, Index, NodeId, Role};
use bytes::Bytes;
use raft::eraftpb::Message;
use replica::raft::core::Progress;
use replica::state_machine::StateMachine;
use replica::{Effect, Input, Notice, Replica, Response};
use rt::{Instant, IoThread, Reply};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use store::snapshot;
use tokio::sync::{oneshot, watch};
use transport::SnapshotSource;
use transport::wire::SnapshotRequest;

/// Something that a group must handle.
#[expect(
    clippy::large_enum_variant,
    reason = "an event is handled at once and never stored"
)]
pub enum GroupEvent {
    /// The group starts, with these snapshot files, newest first.
    Started(Vec<snapshot::Meta>),
    /// One tick of the profile's clock.
    Tick,
    /// Regular checks. With a reason why this node should lead no group, if there is one.
    Check(Option<&'static str>),
    /// The applier of the control group has made no progress `since` then.
    ControlStalled {
        since: Instant,
    },
    /// No append has carried the commit index to the followers for a while.
    SendCommit,
    Messages {
        from: NodeId,
        messages: Vec<Message>,
        /// True if the sender refuses writes because its disk is nearly full.
        read_only: bool,
        /// False if the members without state on this node have too many entries in memory.
        has_memory: bool,
    },
    /// Messages to this peer were lost.
    Unreachable(NodeId),
    /// The node of this peer was restarted, or is silent.
    PeerLost(NodeId),
    /// A follower requests a snapshot file.
    SnapshotRequest {
        from: NodeId,
        request: SnapshotRequest,
        reply: Reply<SnapshotSource>,
    },
    /// Everything up to the write with this number is durable.
    Persisted(u64),
    /// The running batch of the applier has ended.
    BatchEnded,
    /// A task of the group has a result.
    Result(GroupResult),
    Call(GroupCall),
    /// The logs in memory are too long: this group must release what it can.
    ReleaseMemory,
    /// Entries of this group keep old segments of the node's log alive, which has `log_bytes`.
    LogHeld {
        log_bytes: u64,
    },
    /// The group ends: all requests fail with this error.
    Fail(Error),
}

/// A running group with any state machine.
pub trait HostedGroup: Send {
    fn id(&self) -> GroupId;

    fn handle(&mut self, host: &mut Host, event: GroupEvent);

    /// Carries out the next work of Raft. Returns the number of entries to apply; none if there was
    /// no work.
    fn advance(&mut self, host: &mut Host) -> Option<usize>;

    /// Does what follows when there is no more work of Raft.
    fn end_turn(&mut self, host: &mut Host);

    /// Whether the group needs no ticks and no regular checks.
    fn is_quiet(&self) -> bool;

    fn backlog(&self) -> Backlog;

    fn pace(&self, now: Instant) -> ApplyProgress;

    /// See [`Applier::install_job`].
    fn install_job(&self) -> Weak<()>;

    /// Whether the followers do not know the commit index of this leader yet.
    fn has_unsent_commit(&self) -> bool;

    /// Whether this node leads the group, and another member could take over.
    fn can_transfer(&self, now: Instant) -> bool;
}

/// A requester that waits for an answer.
enum Requester {
    Command(Reply<Bytes>),
    Change(Reply<()>),
    Read(Reply<()>),
}

impl Requester {
    fn fail(self, error: Error) {
        // The requester may have given up.
        match self {
            Requester::Command(reply) => drop(reply.send(Err(error))),
            Requester::Change(reply) | Requester::Read(reply) => drop(reply.send(Err(error))),
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Requester::Command(reply) => reply.is_closed(),
            Requester::Change(reply) | Requester::Read(reply) => reply.is_closed(),
        }
    }
}

/// A running group with the state machine `M`.
pub(crate) struct TypedGroup<M: StateMachine> {
    group: Group<M>,
    requesters: Requesters<Requester>,
    /// Result of the batch that is being applied.
    batch: Option<oneshot::Receiver<Result<Batch<M>, String>>>,
    /// Why this member has failed, usually its state machine. Then it gives up its leadership. As
    /// soon as it does not lead, it continues without its state, and requests a snapshot.
    failure: Option<String>,
    /// How often this member has lost its state, and the last time.
    losses: (u32, Instant),
    /// End of the pause before it requests its state.
    paused_until: Instant,
    /// True if the operator was warned of a candidate that cannot get the entries of this member.
    has_warned: bool,
    /// When each other member was last up to date, on a leader, with the commit index that this
    /// was compared with.
    current: (Index, BTreeMap<NodeId, Instant>),
    roles: watch::Sender<GroupRoles>,
    /// The last change of the role, the term or the leader.
    role_since: Instant,
}

impl<M: StateMachine<Outcome = Bytes, Changes = (), Question = ()>> TypedGroup<M> {
    /// `io_thread` runs the state machine, except that `install_thread` installs its snapshots.
    pub(crate) fn new(
        id: GroupId,
        replica: Replica<M>,
        machine: Arc<Mutex<M>>,
        io_thread: IoThread,
        install_thread: IoThread,
        shared: &Shared,
    ) -> Self {
        let snapshots = Dirs::new(&shared.config.data_dir).snapshots_of(id);
        let clock = shared.env.clock.clone();
        TypedGroup {
            group: Group {
                id,
                replica,
                applier: Applier::new(machine, io_thread, clock, &shared.knobs)
                    .installing_on(install_thread),
                files: SnapshotFiles::new(snapshots),
                failure: None,
            },
            requesters: Requesters::default(),
            batch: None,
            failure: None,
            losses: Default::default(),
            paused_until: Instant::default(),
            has_warned: false,
            current: Default::default(),
            roles: shared.roles.clone(),
            role_since: Instant::default(),
        }
    }

    /// Passes an input to the replica, and carries out everything that follows.
    fn step(&mut self, host: &mut Host, input: Input<M>) {
        let effects = self.group.replica.step(input, host.now());
        self.carry_out(host, effects);
    }

    fn carry_out(&mut self, host: &mut Host, effects: Vec<Effect<M>>) {
        for effect in effects {
            if let Some(notice) = self.group.carry_out(effect, host) {
                if matches!(notice, Notice::RoleChanged { .. }) {
                    self.role_since = host.now();
                }
                self.on_notice(notice);
            }
        }
        self.check_failure(host);
        self.recover(host);
    }

    /// Stops this member if a step has found that it cannot go on.
    fn check_failure(&mut self, host: &mut Host) {
        if let Some(reason) = self.group.failure.take()
            && self.failure.is_none()
        {
            self.fail(host, reason);
        }
    }

    fn on_notice(&mut self, notice: Notice<M>) {
        match notice {
            Notice::Changed(()) => {}
            // A member that has failed serves nobody, even if it still leads.
            Notice::RoleChanged { .. } if self.failure.is_some() => {}
            Notice::RoleChanged { .. } => self.publish_role(),
            Notice::Refused(request, error) => {
                let requester = request.and_then(|request| self.requesters.take(request));
                if let Some(requester) = requester {
                    requester.fail(refusal(&error));
                }
            }
            Notice::Response(request, answer) => {
                if let Some(requester) = self.requesters.take(request) {
                    respond(requester, answer);
                }
            }
            Notice::ReadsReady(reads) => {
                for read in reads {
                    if let Some(Requester::Read(reply)) = self.requesters.take(read) {
                        drop(reply.send(Ok(())));
                    }
                }
            }
            Notice::ReadFailed(read, _) => {
                if let Some(requester) = self.requesters.take(read) {
                    let text = "the read timed out waiting for a quorum";
                    requester.fail(Error::new(Code::Timeout, text));
                }
            }
        }
    }

    fn publish_role(&mut self) {
        assert!(
            self.failure.is_none(),
            "clients would be sent to a failed member"
        );
        let raft = self.group.replica.raft();
        let state = GroupRole {
            role: raft.role(),
            term: raft.term(),
            leader: raft.leader(),
            behind: Vec::new(),
        };
        self.current = Default::default();
        self.roles
            .send_modify(|roles| _ = roles.insert(self.group.id, state));
    }

    fn on_call(&mut self, host: &mut Host, call: GroupCall) {
        assert!(self.failure.is_none(), "a failed member serves nobody");
        let input = match call {
            GroupCall::Read { reply, .. } if !self.group.replica.raft().has_state() => {
                let text = format!("this node has lost the state of group {}", self.group.id);
                let hint = "it is recovering the state from the leader; retry in a moment";
                return drop(reply.send(Err(Error::new(Code::TooStale, text).hint(hint))));
            }
            GroupCall::Propose {
                command,
                deadline,
                reply,
            } => match host.check_command_size(command.len()) {
                Ok(()) => Input::Propose {
                    request: Some(self.requesters.add(Requester::Command(reply))),
                    command,
                    deadline,
                },
                Err(error) => return drop(reply.send(Err(error))),
            },
            GroupCall::Change {
                change,
                deadline,
                reply,
            } => Input::ProposeChange {
                request: Some(self.requesters.add(Requester::Change(reply))),
                change,
                deadline,
            },
            GroupCall::Read {
                consistency,
                deadline,
                reply,
            } => Input::Read {
                request: self.requesters.add(Requester::Read(reply)),
                consistency,
                deadline,
            },
            GroupCall::Transfer(to) => Input::Transfer(to),
            GroupCall::PeerLost(peer) => Input::PeerLost(peer),
            GroupCall::Campaign => Input::Campaign,
            GroupCall::ForceSoleVoter(after) => Input::ForceSoleVoter(after),
            GroupCall::Save => return self.save(),
            GroupCall::Corrupt(found) => {
                self.group.on_corruption(host, &found);
                return self.check_failure(host);
            }
            GroupCall::Status(reply) => return drop(reply.send(Ok(self.status(host.now())))),
        };
        self.step(host, input);
    }

    /// A member without state applies nothing, so its entries stay in memory. Without memory it
    /// refuses them, except the first ones of a leader: it needs those to request the state. Then
    /// it counts for no majority, so it requests the state now.
    fn refuse_entries(&mut self, host: &mut Host, messages: &mut Vec<Message>) {
        if self.group.applier.is_installing() {
            // It has its snapshot already. The leader sends the entries again.
            let last_term = self.group.replica.raft().log().last().1;
            return messages.retain(|message| accepts_while_installing(message, last_term));
        }
        let (raft, count) = (self.group.replica.raft(), messages.len());
        if raft.has_state() {
            return;
        }
        let term = raft.log().last().1.0;
        messages.retain(|message| message.entries.is_empty() || message.term != term);
        if messages.len() < count && host.now() < std::mem::take(&mut self.paused_until) {
            self.step(host, Input::RequestState);
        }
    }

    /// Lets the state machine save its state, unless that is lost, or about to be replaced.
    fn save(&mut self) {
        if self.group.replica.raft().has_installed_state() {
            self.group.applier.push(ApplyTask::Answer(()));
        }
    }

    fn status(&self, now: Instant) -> GroupStatus {
        let (replica, raft) = (&self.group.replica, self.group.replica.raft());
        let (last, voters) = (raft.log().last().0, raft.configuration().voters);
        let peer = |id: NodeId, progress: &Progress| GroupPeer {
            is_active: progress.active,
            has_caught_up: progress.has_caught_up(last),
            has_state: replica.peer_has_state(id, progress),
        };
        let others = replica.progress(now).into_iter();
        let others = others.filter(|(id, _)| *id != replica.id());
        GroupStatus {
            group: self.group.id,
            role: raft.role(),
            term: raft.term(),
            leader: raft.leader(),
            commit_index: raft.commit(),
            applied_index: replica.applied().0,
            last_index: last,
            first_index: Index(raft.log().base().0.0 + 1),
            has_state: raft.has_installed_state(),
            state_hash: replica.state_hash(),
            voters: voters.into_iter().map(NodeId).collect(),
            is_confirmed: raft.is_change_confirmed() && !raft.has_pending_change(),
            peers: others.map(|(id, other)| (id, peer(id, &other))).collect(),
            is_quiet: replica.is_quiet(),
        }
    }

    /// Regular checks: late requests, transfers of snapshots, and whether this node should lead.
    fn check(&mut self, host: &mut Host, yield_reason: Option<&'static str>) {
        for progress in self.group.transfer_progress() {
            self.step(host, progress);
        }
        let abandoned = self.requesters.abandoned(Requester::is_closed);
        self.step(host, Input::Expire { abandoned });
        // A save can wait long behind those of other groups. Alone, it delays no client.
        let has_entries = self.group.replica.applied().0 < self.group.replica.raft().commit();
        let has_stalled =
            has_entries && self.group.applier.pace(host.now()) == ApplyProgress::Stalled;
        if let Some(reason) = yield_reason.or(has_stalled.then_some(STALLED)) {
            self.step(host, Input::YieldLeadership { reason });
        }
        let is_short = host.is_short_for_groups();
        self.group.replica.set_disk_low(is_short);
        if M::SAVES_STATE {
            self.check_turn(host);
        }
        self.step(host, Input::CheckSnapshots);
        self.check_members(host.now());
        self.check_candidate();
    }

    /// Warns once if this member has no state, and cannot help a candidate to win.
    fn check_candidate(&mut self) {
        let (group, candidate) = (self.group.id, self.group.replica.raft().lagging_candidate());
        let has_warned = std::mem::replace(&mut self.has_warned, candidate.is_some());
        if let Some(candidate) = candidate.filter(|_| !has_warned) {
            tracing::warn!(
                %group,
                %candidate,
                "the group has no leader: this node's replica has lost its state, and the \
                 candidate needs entries that its log no longer has; start the managers that have \
                 the other replicas"
            );
        }
    }

    /// Tells the node's queue what this group needs for a follower's snapshot, and obeys it.
    fn check_turn(&mut self, host: &mut Host) {
        let (group, now) = (&mut self.group, host.now());
        // A member that has failed writes no file, and must not keep a turn.
        let demand = group.replica.snapshot_demand(now);
        let turn = demand.filter(|_| self.failure.is_none()).map(|demand| {
            let read_at = group.files.last_read();
            host.send_queue.report(group.id, demand, read_at, now)
        });
        group.replica.set_snapshot_turn(turn == Some(Turn::Granted));
        if turn == Some(Turn::Expired) {
            self.step(host, Input::WithdrawSnapshot);
        }
    }

    /// Reports which members were not up to date for a while.
    fn check_members(&mut self, now: Instant) {
        let (replica, (commit, current)) = (&self.group.replica, &mut self.current);
        if !replica.leads() || self.failure.is_some() {
            return;
        }
        let (me, members) = (replica.id(), replica.progress(now));
        current.retain(|id, _| members.contains_key(id));
        for (id, progress) in members {
            let is_current = progress.matched >= *commit && progress.requested == Index(0);
            if id != me && (is_current || !current.contains_key(&id)) {
                current.insert(id, now);
            }
        }
        *commit = replica.raft().commit();
        let late = current
            .iter()
            .filter(|(_, at)| now.since(**at) >= BEHIND_AFTER);
        let behind: Vec<NodeId> = late.map(|(id, _)| *id).collect();
        self.roles.send_if_modified(|roles| {
            let role = roles.get_mut(&self.group.id);
            role.is_some_and(|role| std::mem::replace(&mut role.behind, behind.clone()) != behind)
        });
    }

    /// Starts the next batch of the applier. A task waits for its end, because the event loop
    /// cannot wait for a thousand appliers.
    fn start_applier(&mut self, host: &Host) {
        self.group.applier.start();
        let Some(running) = self.group.applier.take_running() else {
            return;
        };
        let (sender, receiver) = oneshot::channel();
        assert!(self.batch.is_none(), "the result of a batch would be lost");
        self.batch = Some(receiver);
        let group = self.group.id;
        let pauses = !M::FOLLOWER_PAUSE.is_zero() && !self.group.replica.leads();
        let pause = pauses.then(|| host.shared.env.clock.sleep(M::FOLLOWER_PAUSE));
        host.spawn(async move {
            // The pause includes the batch, whose end then wakes no task.
            if let Some(pause) = pause {
                pause.await;
            }
            // The group may have been removed.
            drop(sender.send(running.await));
            Some(TaskResult::BatchEnded(group))
        });
    }

    fn on_batch_ended(&mut self, host: &mut Host) {
        let batch = self.batch.as_mut();
        // The batch may be one from before the group was closed and opened again.
        let Some(result) = batch.and_then(|batch| batch.try_recv().ok()) else {
            return;
        };
        self.batch = None;
        match self.group.applier.end(result) {
            // The same task follows again, and the replica learns nothing.
            Ok((applied, _)) if applied.shortage.is_some() => {
                if let Some(reason) = applied.shortage
                    && self.group.applier.is_installing()
                {
                    host.on_install_failed(self.group.id, &reason);
                }
            }
            Ok((applied, took)) => {
                if applied.installed.is_some() {
                    let now = host.now();
                    host.send_queue.on_fetched(self.group.id, None, now);
                }
                let input = self.group.on_applied(applied, took, host);
                self.step(host, input);
            }
            Err(reason) => self.fail(host, reason),
        }
    }

    /// This member has failed: the other groups of the node go on.
    fn fail(&mut self, host: &mut Host, reason: String) {
        let group = self.group.id;
        let voters = self.group.replica.raft().configuration().voters;
        let advice = if voters[..] == [self.group.replica.id().0] {
            "there is no other replica: restart the node to try again"
        } else {
            "it will recover the state from another replica"
        };
        tracing::error!(%group, %reason, "this node's replica of the group has failed; {advice}");
        self.group.applier.stop();
        self.group.files.cancel_install();
        self.fail_all(&failed_error(group, &reason));
        self.failure = Some(reason);
        self.roles.send_modify(|roles| _ = roles.remove(&group));
        self.step(host, Input::YieldLeadership { reason: FAILED });
    }

    /// If this member has failed and another one can lead, continues without the state: it still
    /// votes, and acknowledges entries, but wins no election. The leader sends the state.
    fn recover(&mut self, host: &mut Host) {
        let raft = self.group.replica.raft();
        if self.failure.is_none() || raft.role() == Role::Leader {
            return;
        }
        let is_only_voter = raft.configuration().voters == [self.group.replica.id().0];
        if is_only_voter && raft.leader() == NodeId(0) {
            return;
        }
        self.failure = None;
        let now = host.now();
        let (count, last) = self.losses;
        let count = if now.since(last) >= RECOVERY_PAUSE_MAX * 2 {
            0
        } else {
            count
        };
        self.losses = (count + 1, now);
        // Their answers would come from a state that is gone.
        assert!(self.requesters.is_empty());
        self.group.applier.restart();
        self.group.files.lose_state();
        self.publish_role();
        let pause = recovery_pause(count);
        self.paused_until = now.plus(pause);
        self.step(host, Input::LoseState { pause });
    }

    /// Responds with `error` to all requests. A leader may still commit the proposals, so their
    /// outcome is unknown.
    fn fail_all(&mut self, error: &Error) {
        for requester in self.requesters.take_all() {
            let error = error.clone();
            match requester {
                Requester::Read(_) => requester.fail(error),
                _ => requester.fail(error.with_unknown_outcome()),
            }
        }
    }
}

impl<M: StateMachine<Outcome = Bytes, Changes = (), Question = ()>> HostedGroup for TypedGroup<M> {
    fn id(&self) -> GroupId {
        self.group.id
    }

    fn handle(&mut self, host: &mut Host, event: GroupEvent) {
        let event = match (event, &self.failure) {
            (GroupEvent::Call(call), Some(reason)) => {
                return call.refuse(failed_error(self.group.id, reason));
            }
            // The transfer of its leadership may need several attempts.
            (GroupEvent::Check(None), Some(_)) => GroupEvent::Check(Some(FAILED)),
            (event, _) => event,
        };
        match event {
            GroupEvent::Started(snapshots) => self.step(host, Input::FoundSnapshots(snapshots)),
            GroupEvent::Tick => self.step(host, Input::Tick),
            GroupEvent::Check(yield_reason) => self.check(host, yield_reason),
            // The broker does not learn of a new leadership. It still serves an older one.
            GroupEvent::ControlStalled { since } => {
                if self.role_since.plus(LEADER_ANNOUNCEMENT_TIME) > since {
                    self.step(host, Input::YieldLeadership { reason: STALLED });
                }
            }
            GroupEvent::SendCommit => self.step(host, Input::SendCommit),
            GroupEvent::Messages {
                from,
                mut messages,
                read_only,
                has_memory,
            } => {
                self.group.check_log(host);
                if !has_memory {
                    self.refuse_entries(host, &mut messages);
                }
                let input = Input::Messages {
                    from,
                    messages,
                    read_only,
                };
                self.step(host, input);
            }
            GroupEvent::Unreachable(peer) => self.step(host, Input::Unreachable(peer)),
            GroupEvent::PeerLost(peer) => self.step(host, Input::PeerLost(peer)),
            GroupEvent::SnapshotRequest {
                from,
                request,
                reply,
            } => {
                let input = self.group.serve_snapshot(host, from, request, reply);
                self.step(host, input);
            }
            GroupEvent::Persisted(number) => self.step(host, Input::Persisted(number)),
            GroupEvent::BatchEnded => self.on_batch_ended(host),
            GroupEvent::Result(result) => match self.group.on_result(result, host) {
                Some(input) => self.step(host, input),
                None => self.check_failure(host),
            },
            GroupEvent::Call(call) => self.on_call(host, call),
            GroupEvent::ReleaseMemory => self.step(host, Input::ReleaseMemory),
            GroupEvent::LogHeld { log_bytes } => {
                // While a follower holds the log, a save frees nothing and causes the next trim.
                if M::SAVES_STATE && !self.group.replica.must_trim_later() {
                    self.save();
                }
                self.step(host, Input::LogHeld { log_bytes });
            }
            GroupEvent::Fail(error) => self.fail_all(&error),
        }
    }

    fn advance(&mut self, host: &mut Host) -> Option<usize> {
        let effects = self.group.replica.step(Input::Advance, host.now());
        let count = entries_to_apply(&effects);
        self.carry_out(host, effects);
        count
    }

    fn end_turn(&mut self, host: &mut Host) {
        if self.failure.is_some() {
            return;
        }
        self.step(host, Input::AnswerChanges);
        self.start_applier(host);
    }

    fn is_quiet(&self) -> bool {
        // An applier that lacks disk space is started again by the next tick.
        // A leader that has failed repeats the transfer of its leadership at the regular checks.
        self.failure.is_none() && self.group.replica.is_quiet() && self.group.applier.is_idle()
    }

    fn backlog(&self) -> Backlog {
        let backlog = self.group.backlog();
        if self.group.applier.is_installing() {
            backlog.while_installing()
        } else {
            backlog
        }
    }

    fn pace(&self, now: Instant) -> ApplyProgress {
        self.group.applier.pace(now)
    }

    fn install_job(&self) -> Weak<()> {
        self.group.applier.install_job()
    }

    fn has_unsent_commit(&self) -> bool {
        self.group.replica.raft().has_unsent_commit()
    }

    fn can_transfer(&self, now: Instant) -> bool {
        let replica = &self.group.replica;
        replica.leads() && replica.best_transfer_target(now).is_some()
    }
}

/// A member that was not up to date for this time is reported. Kafka waits for 30 seconds.
const BEHIND_AFTER: Duration = Duration::from_secs(10);

/// Pause before the state is requested from the leader, if that has already failed. It doubles with
/// each attempt.
const RECOVERY_PAUSE: Duration = Duration::from_secs(10);
const RECOVERY_PAUSE_MAX: Duration = Duration::from_secs(1_200);

/// The pause after `losses` earlier ones.
fn recovery_pause(losses: u32) -> Duration {
    match losses.checked_sub(1) {
        None => Duration::ZERO,
        Some(doublings) => (RECOVERY_PAUSE * (1 << doublings.min(7))).min(RECOVERY_PAUSE_MAX),
    }
}

/// Why a member whose state machine has failed gives up its leadership.
const FAILED: &str = "the state machine has failed";

fn failed_error(group: GroupId, reason: &str) -> Error {
    let text = format!("group {group} has stopped on this node: {reason}");
    Error::new(Code::Internal, text).hint("use another member of the group")
}

/// The error of a proposal that Raft refused. Nothing was proposed.
fn refusal(error: &replica::raft::core::Error) -> Error {
    let code = match error {
        replica::raft::core::Error::NotLeader => Code::NotLeader,
        replica::raft::core::Error::Dropped => Code::Overloaded,
        replica::raft::core::Error::Refused(_) => Code::Conflict,
    };
    Error::new(code, error.to_string()).hint("nothing was changed; retry in a moment")
}

/// Passes the answer to a proposal to its requester.
fn respond(requester: Requester, answer: Response<Bytes>) {
    // A read has no entry, and only a change of the members waits for a confirmation.
    debug_assert!(!matches!(requester, Requester::Read(_)));
    debug_assert!(answer != Response::Confirmed || matches!(requester, Requester::Change(_)));
    let outcome = match answer {
        Response::Applied { outcome, .. } => outcome,
        Response::Confirmed => None,
        Response::Failed(failure) => return requester.fail(failure_error(failure, None)),
    };
    match requester {
        Requester::Command(reply) => drop(reply.send(Ok(outcome.unwrap_or_default()))),
        Requester::Change(reply) | Requester::Read(reply) => drop(reply.send(Ok(()))),
    }
}
