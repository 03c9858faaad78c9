//! All groups of a node except the control group: created, driven and removed at run time.
//!
//! Only groups that got an input are looked at in an iteration of the event loop, and quiet groups
//! get no ticks, so that a node can have many groups.

use crate::datadir::{Dirs, remove_group_files};
use crate::groups::heartbeats::NodeHeartbeats;
use crate::groups::hosted::{GroupEvent, HostedGroup};
use crate::groups::log::OpenLogError;
use crate::groups::restore::StoredGroup;
use crate::groups::{GroupCall, GroupRequest, Opening, StartingGroup};
use crate::limits::backlog::Backlogs;
use crate::limits::stall::{ApplyProgress, STALLED};
use crate::log_writer::{LogTrimmed, Persisted, REMOVAL, WriteResult};
use crate::{BOOTSTRAP_POSITION, Host, TaskResult};
use base::error::{Code, Error};
use base::types::{CONTROL_GROUP, GroupId, Index, NODE_GROUP, NodeId};
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use rt::{Instant, IoThread, Reply};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use tokio::sync::oneshot;
use transport::SnapshotSource;
use transport::wire::SnapshotRequest;
use wal::GroupLog;

/// Bound of [`GroupSet::early_pre_votes`]. A dropped request costs an election timeout.
const EARLY_PRE_VOTES_MAX: usize = 2_048;

#[derive(Default)]
pub struct GroupSet {
    running: BTreeMap<GroupId, Box<dyn HostedGroup>>,
    /// The first request, which waits until this node has a log for groups.
    first_request: Option<GroupRequest>,
    /// Logs of groups that were not opened since the log was.
    stored: BTreeMap<GroupId, GroupLog>,
    /// Groups that are being restored.
    opening: BTreeSet<GroupId>,
    /// The first pre-vote requests of new groups, from members that have opened them sooner.
    early_pre_votes: BTreeMap<GroupId, Message>,
    /// Groups whose removal is not complete, with those who wait for it.
    removing: BTreeMap<GroupId, Vec<Reply<()>>>,
    /// Groups that were removed since the start of the node. Only a replica that knows of its
    /// predecessor may use their ids again: messages for that one may still arrive.
    removed: BTreeSet<GroupId>,
    /// Groups that were closed while they installed a snapshot. That goes on to write their files,
    /// on another thread than the one that would restore them.
    closed_installs: BTreeMap<GroupId, Weak<()>>,
    /// Groups whose leaders accept no more data.
    full: BTreeSet<GroupId>,
    /// Groups that may have work.
    busy: BTreeSet<GroupId>,
    /// Groups that are not quiet.
    awake: BTreeSet<GroupId>,
    heartbeats: NodeHeartbeats,
    /// Groups whose followers do not know the commit index yet.
    unsent_commits: BTreeSet<GroupId>,
    backlogs: Backlogs,
    /// The worst pace of an applier at the last check, if the shared budget was used up. Then no
    /// group accepts commands, so it counts for all of them.
    shared_pace: ApplyProgress,
    /// I/O thread of the state machines; opened with the first group.
    io_thread: Option<IoThread>,
}

impl GroupSet {
    /// `start` must be new at each start of the process.
    pub fn new(start: u64) -> Self {
        GroupSet {
            heartbeats: NodeHeartbeats::new(start),
            ..GroupSet::default()
        }
    }

    /// The log of the groups was opened. `stored` are the groups in it.
    pub fn on_log_opened(&mut self, host: &mut Host, stored: BTreeMap<GroupId, GroupLog>) {
        self.stored = stored;
        self.answer_first_request(host);
    }

    /// The log of the groups is open, or will never be.
    pub fn answer_first_request(&mut self, host: &mut Host) {
        if let Some(request) = self.first_request.take() {
            self.on_request(host, request);
        }
    }

    /// The log of the groups has failed: none of them may write, vote or acknowledge anything.
    /// Their owner opens them again when the log is open.
    pub fn close_all(&mut self, host: &mut Host, fault: OpenLogError) {
        let error = log_error(&fault).with_unknown_outcome();
        self.deliver_all(host, || GroupEvent::Fail(error.clone()));
        for reply in std::mem::take(&mut self.removing).into_values().flatten() {
            drop(reply.send(Err(error.clone())));
        }
        let jobs = self
            .running
            .iter()
            .map(|(id, group)| (*id, group.install_job()));
        self.closed_installs.extend(jobs);
        self.running.clear();
        self.stored.clear();
        self.opening.clear();
        self.busy.clear();
        self.awake.clear();
        self.unsent_commits.clear();
        self.backlogs = Backlogs::default();
        host.close_groups_log(fault);
        host.shared.roles.send_modify(BTreeMap::clear);
    }

    pub fn on_request(&mut self, host: &mut Host, request: GroupRequest) {
        if host.groups_log.is_unused() && matches!(request, GroupRequest::Open(..)) {
            host.open_groups_log();
            self.first_request = Some(request);
            return;
        }
        match request {
            GroupRequest::Open(group, removed, reply) => {
                let opening = self.open(host, group, removed.is_some());
                drop(reply.send(opening));
            }
            GroupRequest::List(reply) => {
                let running = self.running.keys().chain(self.stored.keys());
                let groups: BTreeSet<GroupId> = running.copied().collect();
                drop(reply.send(Ok(groups.into_iter().collect())));
            }
            GroupRequest::Running(reply) => {
                drop(reply.send(Ok(self.running.keys().copied().collect())));
            }
            GroupRequest::SetFull(groups, reply) => {
                self.full = groups;
                drop(reply.send(Ok(())));
            }
            GroupRequest::Start(starting, reply) => {
                let started = self.start(host, starting);
                drop(reply.send(started));
            }
            // Otherwise the log was closed in the meantime.
            GroupRequest::LogLost(group, found) if self.opening.contains(&group) => {
                host.exclude(group, &found);
            }
            GroupRequest::LogLost(..) => {}
            GroupRequest::Remove(group, reply) => {
                let (result, removal) = oneshot::channel();
                self.remove(host, group, result);
                drop(reply.send(Ok(removal)));
            }
            GroupRequest::Call(group, call) => self.call(host, group, call),
        }
    }

    fn open(&mut self, host: &Host, group: GroupId, rejoins: bool) -> Result<Opening, Error> {
        if is_reserved(group) {
            let text = "this group is always open";
            return Err(Error::new(Code::InvalidArgument, text));
        }
        if self.running.contains_key(&group) {
            let text = format!("group {group} is running");
            return Err(Error::new(Code::Conflict, text));
        }
        if self.removing.contains_key(&group) || self.removed.contains(&group) && !rejoins {
            let text = format!("group {group} was removed; its id cannot be used again");
            return Err(Error::new(Code::Conflict, text));
        }
        if let Some(fault) = host.groups_log.fault() {
            return Err(log_error(fault));
        }
        self.closed_installs.retain(|_, job| job.strong_count() > 0);
        if self.closed_installs.contains_key(&group) {
            let text = format!("group {group} is still installing a snapshot");
            return Err(Error::new(Code::Conflict, text).hint("retry later"));
        }
        self.opening.insert(group);
        let io_threads = &host.shared.env.io_threads;
        let io_thread = self
            .io_thread
            .get_or_insert_with(|| io_threads.open("groups"));
        Ok(Opening {
            shared: host.shared.clone(),
            identity: host.identity.clone(),
            stored: StoredGroup {
                id: group,
                cluster: host.identity.cluster_id,
                log: self.stored.get(&group).cloned(),
                snapshots: Dirs::new(&host.shared.config.data_dir).snapshots_of(group),
            },
            io_thread: io_thread.clone(),
            install_thread: host.groups_snapshot_thread.clone(),
        })
    }

    /// Starts a restored group, unless it was started or removed in the meantime.
    fn start(&mut self, host: &mut Host, starting: StartingGroup) -> Result<(), Error> {
        let id = starting.group.id();
        if !self.opening.remove(&id) {
            let text = format!("group {id} was started or removed in the meantime");
            return Err(Error::new(Code::Conflict, text));
        }
        // From now on the replica owns the log.
        self.stored.remove(&id);
        if starting.is_new
            && let Some(log) = host.log_of_mut(id)
        {
            log.found_group(id);
        }
        if starting.is_new && self.running.is_empty() {
            // The group can have a leader before the next tick, and peers must know by then that
            // this node is alive.
            let me = host.identity.id;
            let peers = host.shared.transport.releases(me).into_keys();
            self.send_heartbeats(host, peers.filter(|peer| *peer != me).collect());
        }
        self.running.insert(id, starting.group);
        self.deliver(host, id, GroupEvent::Started(starting.snapshots));
        if let Some(request) = self.early_pre_votes.remove(&id).filter(|_| starting.is_new) {
            self.on_messages(
                host,
                id,
                NodeId(request.from),
                vec![request],
                false,
                ApplyProgress::Normal,
            );
        }
        Ok(())
    }

    /// Keeps the request that starts the first election of a group until this node opens the group.
    /// To Raft, that is only a delay in the network.
    fn keep_early_pre_vote(&mut self, group: GroupId, messages: Vec<Message>) {
        let request = messages.into_iter().find(|message| {
            message.get_msg_type() == MessageType::MsgRequestPreVote
                && message.index == BOOTSTRAP_POSITION.0.0
        });
        self.early_pre_votes
            .extend(request.map(|request| (group, request)));
        if self.early_pre_votes.len() > EARLY_PRE_VOTES_MAX {
            self.early_pre_votes.pop_first();
        }
    }

    fn send_heartbeats(&self, host: &mut Host, peers: Vec<NodeId>) {
        let me = host.identity.id;
        let messages = peers
            .into_iter()
            .map(|peer| self.heartbeats.message(me, peer));
        host.send(NODE_GROUP, messages.collect());
    }

    /// Removes a group: first its records, then its files. An unknown group may have left files.
    fn remove(&mut self, host: &mut Host, group: GroupId, reply: Reply<()>) {
        if is_reserved(group) {
            let text = "this group cannot be removed";
            return drop(reply.send(Err(Error::new(Code::InvalidArgument, text))));
        }
        if let Some(fault @ OpenLogError::Failed(_)) = host.groups_log.fault() {
            return drop(reply.send(Err(log_error(fault))));
        }
        if let Some(mut removed) = self.running.remove(&group) {
            let error = Error::new(Code::NotFound, format!("group {group} was removed"));
            removed.handle(host, GroupEvent::Fail(error));
        }
        let roles = &host.shared.roles;
        roles.send_if_modified(|roles| roles.remove(&group).is_some());
        self.stored.remove(&group);
        self.opening.remove(&group);
        self.busy.remove(&group);
        self.awake.remove(&group);
        self.unsent_commits.remove(&group);
        self.backlogs.remove(group);
        self.removed.insert(group);
        let waiting = self.removing.entry(group).or_default();
        waiting.push(reply);
        if waiting.len() == 1 {
            match host.log_of_mut(group) {
                Some(log) => log.remove_group(group),
                // There is no log, so only files can be left.
                None => self.on_removed(host, group),
            }
        }
    }

    /// The removal of a group is durable: removes its files, and segments that only it has needed.
    fn on_removed(&mut self, host: &Host, group: GroupId) {
        let waiting = self.removing.remove(&group).unwrap_or_default();
        let dirs = Dirs::new(&host.shared.config.data_dir);
        // After the snapshots that are being written or installed on this thread.
        let removed = host
            .groups_snapshot_thread
            .run(move || remove_group_files(&dirs, group));
        host.release_log(group, Index(0));
        host.shared.tasks.spawn(async move {
            let result = match removed.await {
                Ok(result) => result.map_err(|reason| Error::new(Code::Internal, reason)),
                Err(closed) => Err(Error::new(Code::ShuttingDown, closed.to_string())),
            };
            for reply in waiting {
                drop(reply.send(result.clone()));
            }
        });
    }

    /// Proposes a command that a peer has sent.
    pub fn on_forward(
        &mut self,
        host: &mut Host,
        group: GroupId,
        command: Bytes,
        deadline: Instant,
        reply: Reply<Bytes>,
    ) {
        let call = GroupCall::Propose {
            command: command.into(),
            deadline,
            reply,
        };
        self.call(host, group, call);
    }

    fn call(&mut self, host: &mut Host, group: GroupId, call: GroupCall) {
        let is_command = matches!(call, GroupCall::Propose { .. } | GroupCall::Change { .. });
        if !self.running.contains_key(&group) {
            return call.refuse(not_running(group));
        }
        if is_command && !self.backlogs.total().accepts_commands(&host.shared.knobs) {
            let text = "this node is behind in applying entries";
            let hint = "the command was not executed; retry in a moment";
            return call.refuse(Error::new(Code::Overloaded, text).hint(hint));
        }
        self.deliver(host, group, GroupEvent::Call(call));
    }

    /// Passes an event to its group. Events of groups that this node does not run are dropped: they
    /// were removed.
    pub fn deliver(&mut self, host: &mut Host, group: GroupId, event: GroupEvent) {
        if let Some(running) = self.running.get_mut(&group) {
            running.handle(host, event);
            self.busy.insert(group);
        }
    }

    /// Passes Raft messages to their group.
    pub fn on_messages(
        &mut self,
        host: &mut Host,
        group: GroupId,
        from: NodeId,
        mut messages: Vec<Message>,
        read_only: bool,
        control_pace: ApplyProgress,
    ) {
        if group == NODE_GROUP {
            return self.on_heartbeats(host, from, &messages);
        }
        let Some(running) = self.running.get(&group) else {
            self.keep_early_pre_vote(group, messages);
            return tracing::debug!(%group, %from, "dropped messages for an unknown group");
        };
        let pace = running
            .pace(host.now())
            .max(self.shared_pace)
            .max(control_pace);
        messages.retain(|message| pace.accepts_message(message));
        let (backlog, knobs) = (self.backlogs.total(), &host.shared.knobs);
        let has_space = host.accepts_entries();
        // A full group must still commit, to elect leaders and to remove data. The reserve is not
        // for a member that only catches up.
        let has_reserve = self.full.contains(&group) && host.has_reserve_space(group);
        messages.retain(|message| {
            let is_append = crate::limits::backlog::is_for_log(message);
            let last = message.entries.last().filter(|_| is_append);
            let fits =
                last.is_none_or(|last| has_space || has_reserve && last.index > message.commit);
            backlog.accepts_message(knobs, message) && fits
        });
        let event = GroupEvent::Messages {
            from,
            messages,
            read_only,
            has_memory: backlog.has_stateless_memory(knobs),
        };
        self.deliver(host, group, event);
    }

    /// Passes the request for a snapshot file to its group.
    pub fn on_snapshot_request(
        &mut self,
        host: &mut Host,
        from: NodeId,
        request: SnapshotRequest,
        reply: Reply<SnapshotSource>,
    ) {
        let group = GroupId(request.group);
        if !self.running.contains_key(&group) {
            return drop(reply.send(Err(not_running(group))));
        }
        let event = GroupEvent::SnapshotRequest {
            from,
            request,
            reply,
        };
        self.deliver(host, group, event);
    }

    /// Messages to `peer` were lost.
    pub fn on_unreachable(&mut self, host: &mut Host, peer: NodeId) {
        self.deliver_all(host, || GroupEvent::Unreachable(peer));
    }

    /// Handles the result of a task. Ignores those that only the control group starts.
    pub fn on_result(&mut self, host: &mut Host, result: TaskResult) {
        match result {
            TaskResult::Group(group, result) => {
                self.deliver(host, group, GroupEvent::Result(result));
            }
            TaskResult::Replica(owner, result) => {
                if let Some(group) = owner.running_group() {
                    self.deliver(host, group, GroupEvent::Result(result));
                }
            }
            TaskResult::BatchEnded(group) => self.deliver(host, group, GroupEvent::BatchEnded),
            TaskResult::LogTrimmed(_, Ok(LogTrimmed { held_by, log_bytes })) => {
                for group in held_by {
                    self.deliver(host, group, GroupEvent::LogHeld { log_bytes });
                }
            }
            // After a failure, the log was closed.
            TaskResult::LogTrimmed(_, Err(reason)) if host.groups_log.writer().is_some() => {
                host.groups_fault = Some(OpenLogError::Failed(reason));
            }
            TaskResult::GroupsLogOpened(opened) => {
                if let Some(found) = host.on_groups_log_opened(*opened) {
                    self.on_log_opened(host, found);
                } else if let Some(OpenLogError::Lost(_)) = host.groups_log.fault() {
                    self.answer_first_request(host);
                }
            }
            TaskResult::GroupsDiskChecked(found) => host.on_groups_disk_checked(found),
            TaskResult::LogTrimmed(..)
            | TaskResult::DiskChecked(_)
            | TaskResult::SpaceReclaimed { .. } => {}
        }
    }

    /// Starts the next write to the log, and closes the groups if the log has failed. Returns
    /// whether a write has completed at once, so that there is more work.
    pub fn start_write(&mut self, host: &mut Host) -> bool {
        let persisted = host.groups_log.start();
        if let Some(persisted) = &persisted {
            self.on_persisted(host, persisted);
        }
        if let Some(fault) = host.groups_fault.take() {
            self.close_all(host, fault);
        }
        persisted.is_some()
    }

    /// A write to the log has ended.
    pub fn on_written(&mut self, host: &mut Host, result: WriteResult) {
        match result {
            WriteResult::Done(persisted) => {
                if !persisted.took.is_zero() {
                    host.shared.metrics.observe_sync(persisted.took);
                }
                self.on_persisted(host, &persisted);
            }
            // The writer tries again. Nobody else has to wait for that.
            WriteResult::DiskFull => {}
            WriteResult::Failed(reason) => host.groups_fault = Some(OpenLogError::Failed(reason)),
        }
    }

    /// A batch of the log is durable.
    pub fn on_persisted(&mut self, host: &mut Host, persisted: &Persisted) {
        for (group, number) in &persisted.numbers {
            match *number {
                REMOVAL => self.on_removed(host, *group),
                number => self.deliver(host, *group, GroupEvent::Persisted(number)),
            }
        }
    }

    /// Heartbeats of the node `from`. If it was restarted, the groups that it has led need a new
    /// leader.
    fn on_heartbeats(&mut self, host: &mut Host, from: NodeId, messages: &[Message]) {
        if messages.iter().all(|message| message.context.is_empty()) {
            return; // Only pings.
        }
        let now = host.now();
        for message in messages {
            if self.heartbeats.on_message(from, message, now) {
                self.deliver_all(host, || GroupEvent::PeerLost(from));
            }
        }
        let live_peers = &host.shared.live_peers;
        live_peers.send_if_modified(|peers| peers.insert(from));
    }

    /// Handles a tick of the profile's clock. `peers` are the other nodes.
    pub fn tick(&mut self, host: &mut Host, peers: impl FnOnce() -> Vec<NodeId>) {
        // A storage process without replicas still needs to know which peers are alive.
        if self.running.is_empty() && host.writer.is_some() {
            return;
        }
        self.deliver_awake(host, || GroupEvent::Tick);
        let (now, profile) = (host.now(), host.shared.config.profile);
        let timing = profile.timing();
        let interval = timing.tick * u32::try_from(timing.heartbeat_ticks).unwrap_or(u32::MAX);
        if self.heartbeats.take_due(now, interval) {
            self.send_heartbeats(host, peers());
        }
        for peer in self.heartbeats.newly_silent(now, profile.election_max()) {
            let live_peers = &host.shared.live_peers;
            live_peers.send_if_modified(|peers| peers.remove(&peer));
            self.deliver_all(host, || GroupEvent::PeerLost(peer));
        }
    }

    /// Regular checks. `yield_reason` says why this node should lead no group.
    pub fn check(&mut self, host: &mut Host, yield_reason: Option<&'static str>) {
        self.shared_pace = ApplyProgress::Normal;
        if !self.backlogs.total().accepts_commands(&host.shared.knobs) {
            let now = host.now();
            let paces = self.running.values().map(|group| group.pace(now));
            self.shared_pace = paces.max().unwrap_or_default();
        }
        let has_stalled = self.shared_pace == ApplyProgress::Stalled;
        let yield_reason = yield_reason.or(has_stalled.then_some(STALLED));
        let check = || GroupEvent::Check(yield_reason);
        match yield_reason {
            Some(_) => self.deliver_all(host, check),
            None => self.deliver_awake(host, check),
        }
        host.admit_snapshots();
        let total = self.backlogs.total();
        if total.log_bytes - total.stateless_bytes > host.shared.knobs.snapshot_log_bytes {
            self.deliver_all(host, || GroupEvent::ReleaseMemory);
        }
    }

    /// The applier of the control group has made no progress `since` then.
    pub fn on_control_stalled(&mut self, host: &mut Host, since: Instant) {
        self.deliver_all(host, || GroupEvent::ControlStalled { since });
    }

    /// Sends the commit index of all groups whose followers do not know it.
    pub fn send_commits(&mut self, host: &mut Host) {
        for group in std::mem::take(&mut self.unsent_commits) {
            self.deliver(host, group, GroupEvent::SendCommit);
        }
    }

    pub fn has_unsent_commits(&self) -> bool {
        !self.unsent_commits.is_empty()
    }

    fn deliver_all(&mut self, host: &mut Host, event: impl Fn() -> GroupEvent) {
        for (id, group) in &mut self.running {
            group.handle(host, event());
            self.busy.insert(*id);
        }
    }

    /// Passes an event to all groups that are not quiet.
    fn deliver_awake(&mut self, host: &mut Host, event: impl Fn() -> GroupEvent) {
        for id in &self.awake {
            if let Some(group) = self.running.get_mut(id) {
                group.handle(host, event());
                self.busy.insert(*id);
            }
        }
    }

    /// Carries out the next work of each group that may have some. Returns the number of entries to
    /// apply; none if there was no work.
    pub fn advance(&mut self, host: &mut Host) -> Option<usize> {
        let mut handed = None;
        for id in std::mem::take(&mut self.busy) {
            let Some(group) = self.running.get_mut(&id) else {
                continue;
            };
            if let Some(count) = group.advance(host) {
                handed = Some(handed.unwrap_or(0) + count);
                self.busy.insert(id);
                continue;
            }
            group.end_turn(host);
            if !group.is_quiet() {
                self.awake.insert(id);
            } else if self.awake.remove(&id) {
                // Every member has all entries, so nobody will ask for them soon.
                group.handle(host, GroupEvent::ReleaseMemory);
            }
            self.backlogs.set(id, group.backlog());
            if group.has_unsent_commit() {
                self.unsent_commits.insert(id)
            } else {
                self.unsent_commits.remove(&id)
            };
        }
        handed
    }

    /// Whether this node still leads a group that another member could lead.
    pub fn can_transfer(&self, now: Instant) -> bool {
        self.running.values().any(|group| group.can_transfer(now))
    }

    /// The node ends: all requests fail.
    pub fn fail_all(&mut self, host: &mut Host, error: &Error) {
        self.deliver_all(host, || GroupEvent::Fail(error.clone()));
    }
}

fn not_running(group: GroupId) -> Error {
    let text = format!("this node does not run group {group}");
    Error::new(Code::NotFound, text)
}

/// The error of requests while the log of the groups cannot be used.
fn log_error(fault: &OpenLogError) -> Error {
    let (OpenLogError::Failed(reason) | OpenLogError::Lost(reason)) = fault;
    let text = format!("the log of this manager's partitions cannot be used: {reason}");
    Error::new(Code::Internal, text).hint("use another manager")
}

/// Whether the id belongs to a group that has another purpose.
fn is_reserved(group: GroupId) -> bool {
    group == CONTROL_GROUP || group == NODE_GROUP
}
