//! Requests of this node's clients, and those that peers forward.
//!
//! A request is retried here only if it certainly was not executed. In every other case the client
//! gets an error with an unknown outcome, because a second attempt could apply a write twice.

#[cfg(test)]
mod retry_tests;

use super::bundles::OpenBundle;
use super::feature_level::FeatureLevel;
use super::reads::Query;
use super::responder::Responder;
use super::{Control, ControlResult, respond_error};
use crate::forwarded::{PeerRequest, PeerResponse};
use base::error::{Code, Error};
use base::types::{CONTROL_GROUP, Index, NodeId, Role};
use bytes::Bytes;
use host::group::GroupResult;
use host::{Host, Requesters};
use manager_api::{LogEntries, QueuedCall, Request};
use prost::Message as _;
use replica::Input;
use rt::{Instant, Reply};
use state::command::{Command, Op, WRITER};
use state::{MemberChange, is_readable};

use std::time::Duration;
use store::snapshot::SnapshotInfo;
use tokio::sync::watch;
use transport::Inbound;
use transport::wire::ProbeAnswer;
use worker_protocol::Call;

/// Ticks that a former leader has to respond to forwarded requests after its successor is known; 50
/// ms in the `lan` profile.
const SUCCESSOR_TICKS: u32 = 5;

/// Pause before a request that found no leader is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(30);

/// A request that finds no leader fails this long before its deadline, which is more than the
/// interval of the periodic tasks. The client thus learns that the command was not executed. If its
/// own timeout fired first, it would have to assume an unknown outcome.
const RESPONSE_TIME: Duration = Duration::from_millis(200);

/// Maximum bytes of entries in one read for the log archive.
const ARCHIVE_BYTES: u64 = 4 << 20;

/// A request that waits for a leader.
pub(crate) struct PendingRequest {
    request: PeerRequest,
    responder: Responder,
    deadline: Instant,
    /// The request is not retried earlier.
    not_before: Instant,
}

/// Proposals in progress, and requests that wait for something else.
#[derive(Default)]
pub(super) struct Requests {
    /// Requesters of proposals. Reads draw their ids from here too, so the two never collide.
    pub(super) responders: Requesters<Responder>,
    pub(super) bundle: OpenBundle,
    /// Requests that wait for a leader.
    pub(super) pending: Vec<PendingRequest>,
    /// Operators that wait for a snapshot. Each has the index of the newest entry that was applied
    /// at the time of its request.
    snapshot_replies: Vec<(Index, Reply<SnapshotInfo>)>,
    /// Current leader, for tasks that wait for a response from a leader.
    leader: watch::Sender<NodeId>,
}

impl Requests {
    /// Parks a request until there is a leader. A bundle is split into its commands, because each
    /// has its own deadline.
    pub(super) fn park(&mut self, parked: PendingRequest) {
        let PendingRequest {
            request:
                PeerRequest::Propose(Command {
                    op: Some(Op::Bundle(bundle)),
                    ..
                }),
            responder: Responder::Bundle(replies),
            not_before,
            ..
        } = parked
        else {
            return self.pending.push(parked);
        };
        assert_eq!(
            bundle.commands.len(),
            replies.len(),
            "each command of a bundle has a requester"
        );
        for (command, (reply, deadline)) in bundle.commands.into_iter().zip(replies) {
            self.pending.push(PendingRequest {
                request: PeerRequest::Propose(command),
                responder: Responder::Command(reply),
                deadline,
                not_before,
            });
        }
    }

    /// Sets the current leader; zero if unknown.
    pub(super) fn set_leader(&self, leader: NodeId) {
        self.leader
            .send_if_modified(|known| std::mem::replace(known, leader) != leader);
    }
}

impl Control {
    /// Handles a request of this node's clients.
    pub(crate) fn on_request(&mut self, host: &mut Host, request: Request) {
        match request {
            Request::Propose {
                command,
                deadline,
                reply,
            } => {
                let bytes = command.encoded_len();
                match host.check_command_size(bytes) {
                    Ok(()) => self.propose(host, (command, bytes), reply, deadline),
                    Err(error) => respond_error(reply, error),
                }
            }
            Request::Change {
                change,
                deadline,
                reply,
            } => {
                let responder = Responder::Change(NodeId(0), reply);
                self.handle_or_forward(host, PeerRequest::Change(change), responder, deadline);
            }
            Request::Read {
                query,
                consistency,
                deadline,
                memory,
                reply,
            } => self.read(
                host,
                Query::Get(query, reply),
                consistency,
                memory,
                deadline,
            ),
            Request::ReadTxn {
                query,
                consistency,
                deadline,
                memory,
                reply,
            } => self.read(
                host,
                Query::Txn(query, reply),
                consistency,
                memory,
                deadline,
            ),
            Request::Repair(request) => self.on_repair_request(host, request),
            Request::History {
                query,
                memory,
                reply,
            } => self.read_history(host, query, memory, reply),
            Request::SiteFeed { query, reply } => self.read_site_feed(host, query, reply),
            Request::Leases { id, reply } => self.read_leases(host, id, reply),
            Request::Dispatch {
                to,
                call,
                deadline,
                reply,
            } => self.dispatch(host, to, call, Responder::Dispatch(reply), deadline),
            Request::Snapshot { reply } => self.on_snapshot_request(host, reply),
            Request::ReadLog { from, reply } => self.read_log(host, from, reply),
            Request::Stop { reason } => self.stop(host, reason),
        }
    }

    /// Handles a message or event from a peer.
    pub(crate) fn on_inbound(&mut self, host: &mut Host, inbound: Inbound) {
        match inbound {
            Inbound::Raft {
                from,
                messages,
                read_only,
                ..
            } => {
                let input = Input::Messages {
                    from,
                    messages,
                    read_only,
                };
                self.step(host, input);
            }
            Inbound::Unreachable { peer } => self.step(host, Input::Unreachable(peer)),
            Inbound::Rejected { by, reject } => self.on_rejected(host, by, &reject),
            Inbound::Forward {
                request,
                deadline,
                reply,
                ..
            } => self.on_forward(host, request, deadline, reply),
            Inbound::Snapshot {
                from,
                request,
                reply,
            } => {
                let input = self.group.serve_snapshot(host, from, request, reply);
                self.step(host, input);
            }
            Inbound::Probe { reply } => {
                let answer = ProbeAnswer {
                    name: host.identity.name.clone(),
                    incarnation: host.identity.incarnation.0,
                    cluster_id: host.identity.cluster_id.0,
                    id: host.identity.id.0,
                    founders: self.members.founders.clone(),
                    members: self.members.all.clone(),
                    ..ProbeAnswer::default()
                };
                drop(reply.send(answer));
            }
            Inbound::Join { join, reply } => self.on_join(host, join, reply),
        }
    }

    /// Reads entries for an archive of the log. It returns only applied entries, because an
    /// uncommitted one could still be overwritten.
    fn read_log(&self, host: &Host, from: Index, reply: Reply<LogEntries>) {
        let (applied, _) = self.group.replica.applied();
        let (removed, _) = self.group.replica.raft().log().base();
        if from > applied {
            let none = LogEntries {
                encoded: Vec::new(),
                applied,
            };
            return drop(reply.send(Ok(none)));
        }
        if from <= removed {
            let message = format!("this node has removed the entries up to {removed} from its log");
            let error = Error::new(Code::Compacted, message);
            return respond_error(reply, error.hint("they can be read only from a backup"));
        }
        let files_thread = host.files_thread.clone();
        let read = host.control_log().read_entries(
            CONTROL_GROUP,
            from,
            applied,
            ARCHIVE_BYTES,
            files_thread,
        );
        host.shared.tasks.spawn(async move {
            let answer = match read.await {
                Ok(entries) => {
                    let mut encoded = Vec::new();
                    for entry in entries {
                        let written = entry.encode_length_delimited(&mut encoded);
                        written.expect("a vector grows as needed");
                    }
                    Ok(LogEntries { encoded, applied })
                }
                Err(reason) => {
                    let message = format!("the log cannot be read: {reason}");
                    Err(Error::new(Code::Internal, message))
                }
            };
            // The requester may have given up.
            drop(reply.send(answer));
        });
    }

    /// Handles an operator's request for a snapshot.
    fn on_snapshot_request(&mut self, host: &mut Host, reply: Reply<SnapshotInfo>) {
        let (applied, _) = self.group.replica.applied();
        if applied.0 == 0 {
            let error = Error::new(Code::NoLeader, "this node has no state yet");
            return respond_error(reply, error);
        }
        self.requests.snapshot_replies.push((applied, reply));
        self.step(host, Input::TakeSnapshot);
    }

    /// Handles the result of a task of the group.
    pub(crate) fn on_group_result(&mut self, host: &mut Host, result: GroupResult) {
        let answer = match &result {
            GroupResult::SnapshotTaken(Ok(taken)) => Some(Ok(taken.info.clone())),
            GroupResult::SnapshotTaken(Err(reason)) => {
                let error = Error::new(Code::ReadOnly, format!("no snapshot: {reason}"));
                Some(Err(error.hint(
                    "no data is lost, because the log keeps everything; free disk space",
                )))
            }
            _ => None,
        };
        // No input means that the node is failing, and its shutdown informs the requesters.
        let Some(input) = self.group.on_result(result, host) else {
            return;
        };
        let waiting = match &answer {
            Some(_) => std::mem::take(&mut self.requests.snapshot_replies),
            None => Vec::new(),
        };
        self.step(host, input);
        let Some(answer) = answer else { return };
        for (needed, reply) in waiting {
            match &answer {
                // This snapshot began before the request, so a backup made from it could lack
                // acknowledged writes. Take another one.
                Ok(taken) if taken.index < needed => self.on_snapshot_request(host, reply),
                _ => drop(reply.send(answer.clone())),
            }
        }
    }

    /// Handles a request that a peer forwarded: as the leader, or with an error. It is never
    /// forwarded again, so nodes that disagree about the leader cannot pass it around in a loop.
    fn on_forward(
        &mut self,
        host: &mut Host,
        request: Bytes,
        deadline: Instant,
        reply: Reply<Bytes>,
    ) {
        let responder = Responder::Remote(reply);
        let ask = match PeerRequest::decode(request) {
            Ok(PeerRequest::Dispatch(call)) => return self.call_manager(*call, responder),
            Ok(ask) => ask,
            Err(error) => return responder.fail(error),
        };
        // A leadership transfer needs no entry, and is the remedy for a leader that is behind.
        let is_transfer = matches!(ask, PeerRequest::Change(MemberChange::Transfer { .. }));
        if !is_transfer && !self.group.backlog().accepts_commands(&host.shared.knobs) {
            let error = Error::new(Code::Overloaded, "the leader is behind in applying entries")
                .hint("the command was not executed; retry in a moment");
            return responder.fail(error);
        }
        // The sender may allow larger frames than this node.
        if let PeerRequest::Propose(command) = &ask
            && let Err(error) = host.check_command_size(command.encoded_len())
        {
            return responder.fail(error);
        }
        if self.raft().role() == Role::Leader {
            self.handle_as_leader(host, ask, responder, deadline);
        } else {
            let error = Error::new(Code::NotLeader, "this node is no longer the leader")
                .leader(self.leader_info());
            responder.fail(error);
        }
    }

    /// Handles `request` if this node leads. Otherwise forwards it to the leader, or waits for one.
    pub(super) fn handle_or_forward(
        &mut self,
        host: &mut Host,
        ask: PeerRequest,
        responder: Responder,
        deadline: Instant,
    ) {
        if self.stopping.is_some() {
            let error = Error::new(Code::ShuttingDown, "this node is stopping")
                .leader(self.leader_info())
                .hint("use another node of the cluster");
            return responder.fail(error);
        }
        if let Some(error) = self.shared.removed_error() {
            return responder.fail(error);
        }
        let leader = self.raft().leader();
        if leader == host.identity.id {
            self.handle_as_leader(host, ask, responder, deadline);
        } else if leader.0 == 0 {
            self.retry_later(host, ask, responder, deadline);
        } else {
            self.forward(host, leader, ask, responder, deadline);
        }
    }

    /// Schedules a retry of a request that was not executed. A forwarded request goes back to its
    /// peer instead, which retries it.
    pub(super) fn retry_later(
        &mut self,
        host: &Host,
        request: PeerRequest,
        responder: Responder,
        deadline: Instant,
    ) {
        if let Responder::Remote(_) = responder {
            return responder.fail(no_leader());
        }
        self.requests.park(PendingRequest {
            request,
            responder,
            deadline,
            not_before: host.now().plus(RETRY_PAUSE),
        });
    }

    /// Handles `request` as the leader.
    fn handle_as_leader(
        &mut self,
        host: &mut Host,
        ask: PeerRequest,
        responder: Responder,
        deadline: Instant,
    ) {
        match ask {
            PeerRequest::Propose(command) => {
                self.propose_command(host, command, responder, deadline)
            }
            PeerRequest::Change(change) => {
                self.propose_member_change(host, change, responder, deadline)
            }
            PeerRequest::Dispatch(call) => self.call_manager(*call, responder),
            PeerRequest::TimeLeft(id) => self.tell_time_left(host, id, responder),
        }
    }

    /// Sends a worker's request to the manager `to`, or to the leader if `to` is `None`.
    fn dispatch(
        &mut self,
        host: &mut Host,
        to: Option<NodeId>,
        call: Box<Call>,
        responder: Responder,
        deadline: Instant,
    ) {
        let ask = PeerRequest::Dispatch(call);
        match to {
            None => self.handle_or_forward(host, ask, responder, deadline),
            Some(to) if to == host.identity.id => {
                self.handle_as_leader(host, ask, responder, deadline)
            }
            Some(to) => {
                let answer = send_to_peer(host, to, ask, deadline);
                (host.shared.tasks).spawn(async move { responder.respond(answer.await) });
            }
        }
    }

    /// Passes a worker's request to this node's manager. It never waits for room in the queue,
    /// because that would block the event loop.
    fn call_manager(&self, call: Call, responder: Responder) {
        let answer =
            move |reply: Result<_, Error>| responder.respond(reply.map(PeerResponse::Dispatch));
        let asked = QueuedCall {
            call,
            answer: Box::new(answer),
        };
        if let Err(full) = self.shared.manager.try_send(asked) {
            let error = Error::new(
                Code::Overloaded,
                "too many worker requests are queued on this manager",
            )
            .hint("try again in a moment");
            (full.into_inner().answer)(Err(error));
        }
    }

    /// Proposes a client's command, unless the leader must refuse it.
    fn propose_command(
        &mut self,
        host: &mut Host,
        mut command: Command,
        responder: Responder,
        deadline: Instant,
    ) {
        // Checks that depend on this node (its disk, version or timers) belong here, before the
        // log. Once the entry is committed, every replica must reach the same outcome.
        if let Err(error) = self.members.check_uncontested() {
            return responder.fail(error);
        }
        if host.disk.read_only
            && !(is_allowed_when_full(&command, &self.shared.cluster.cluster())
                && host.has_reserve_space(CONTROL_GROUP))
        {
            let missing = host.disk.missing.div_ceil(1 << 20);
            let reason = format!(
                "the leader's disk is nearly full, so it refuses writes until {missing} MiB more are free"
            );
            let error = Error::new(Code::ReadOnly, reason)
            .leader(self.leader_info())
            .hint(
                "the leader transfers leadership to a member with free disk space, if there is one: try again in a moment; \
                 otherwise free disk space on the members, or delete keys and compact the history; writes then resume automatically",
            );
            return responder.fail(error);
        }
        if let Some(op) = &command.op
            && self.level.current >= base::feature_level::V0_3
        {
            let fleet = &self.shared.cluster.cluster().fleet;
            command.limits = self.namespaces.limits_for(op, fleet, &host.shared.knobs);
        }
        if !is_readable(&command) {
            let error = Error::new(
                Code::InvalidArgument,
                "the member that received this request has a newer version than the leader, which cannot decode it",
            )
            .leader(self.leader_info())
            .hint("the command was not executed; upgrade all members first");
            return responder.fail(error);
        }
        // Most lease renewals need no entry, only a quorum's confirmation that this node leads.
        if self.renew(host, &command).is_some() {
            return self.confirm_renewal(host, command, responder, deadline);
        }
        let checked = (self.leases).check_room(&command, &self.shared.cluster.cluster().fleet);
        let checked = checked.and_then(|()| self.level.check(&command));
        if let Err(error) = checked.and_then(|()| self.check_raise(host, &mut command)) {
            return responder.fail(error);
        }
        // The time goes into the entry, so that applying it reads no clock.
        let command = self.stamp(host, command);
        let request = Some(self.requests.responders.add(responder));
        let input = Input::Propose {
            request,
            command: command.encode_to_vec(),
            deadline,
        };
        self.step(host, input);
        self.note_raise(&command);
    }

    /// Forwards a request to the leader. A request that was certainly not executed comes back and
    /// is retried.
    fn forward(
        &mut self,
        host: &mut Host,
        leader: NodeId,
        mut ask: PeerRequest,
        responder: Responder,
        deadline: Instant,
    ) {
        // Otherwise nodes that disagree about the leader could pass it around in a loop.
        assert!(
            !matches!(responder, Responder::Remote(_)),
            "a forwarded request is not forwarded again"
        );
        if let Err(error) = prepare_forward(&self.level, &mut ask) {
            return responder.fail(error);
        }
        let answer = send_to_peer(host, leader, ask.clone(), deadline);
        let (results, clock) = (self.result_sender.clone(), host.shared.env.clock.clone());
        // A dead leader never responds. Stop waiting for it soon after another one is elected.
        let successor = successor(self.requests.leader.subscribe(), leader);
        let timing = host.shared.config.profile.timing();
        let grace = timing.tick * SUCCESSOR_TICKS;
        host.shared.tasks.spawn(async move {
            let succeeded = async {
                let next = successor.await;
                // A leader that handed over gracefully still responds to the requests that it has
                // started.
                clock.sleep(grace).await;
                next
            };
            let answer = tokio::select! {
                biased; // A response that arrives together with the new leader still counts.
                answer = answer => answer,
                next = succeeded => Err(superseded(leader, next)),
            };
            match answer {
                Err(error) if may_retry(&error) && clock.now() < deadline => {
                    let not_before = clock.now().plus(RETRY_PAUSE);
                    let parked = PendingRequest {
                        request: ask,
                        responder,
                        deadline,
                        not_before,
                    };
                    // If the replica has ended, `responder` is dropped, which informs the
                    // requester.
                    drop(results.send(ControlResult::Retry(Box::new(parked))).await);
                }
                answer => responder.respond(answer),
            }
        });
    }

    /// Retries the requests that wait for a leader.
    pub(super) fn retry_pending(&mut self, host: &mut Host, now: Instant) {
        let limit = host.shared.knobs.request_queue_len_max;
        let is_removed = self.shared.removed_error().is_some();
        for (position, parked) in std::mem::take(&mut self.requests.pending)
            .into_iter()
            .enumerate()
        {
            // A parked request is in no log, so both errors can promise that it was not executed.
            if now.plus(RESPONSE_TIME) >= parked.deadline {
                parked.responder.fail(no_leader());
            } else if position >= limit {
                parked.responder.fail(Error::new(
                    Code::Overloaded,
                    "too many requests are waiting for a leader",
                ));
            } else if !is_removed && (parked.not_before > now || self.raft().leader().0 == 0) {
                self.requests.pending.push(parked);
            } else {
                self.handle_or_forward(host, parked.request, parked.responder, parked.deadline);
            }
        }
    }
}

/// Queues the request at once. The future waits for the response until `deadline`.
fn send_to_peer(
    host: &Host,
    to: NodeId,
    request: PeerRequest,
    deadline: Instant,
) -> impl Future<Output = Result<PeerResponse, Error>> + use<> {
    let response = (host.shared.transport).forward(to, CONTROL_GROUP, request.encode(), deadline);
    async move { PeerResponse::decode(response.await?) }
}

/// Stamps the command with this member's version, and refuses it if the feature level does not
/// allow it. A leader with an older version would drop the fields that it does not know, such as a
/// condition, and execute the rest.
fn prepare_forward(level: &FeatureLevel, ask: &mut PeerRequest) -> Result<(), Error> {
    let PeerRequest::Propose(command) = ask else {
        return Ok(());
    };
    command.writer = WRITER;
    level.check(command)
}

/// Whether a leader accepts `command` although its disk is nearly full. Refusing everything would
/// also refuse the commands that end the shortage.
///
/// Allowed are commands that free space, keep the leases of active clients alive, or fence this
/// site. Partitions need leaders in order to be read and to remove old records. A client opens a
/// session before it deletes or compacts, and the number of sessions is limited.
fn is_allowed_when_full(command: &Command, cluster: &state::ClusterState) -> bool {
    use topics::Command::{BrokerRegister, PartitionsBehind, PartitionsLead, ReplicasRemoved};
    use topics::Command::{BrokerUpdate, ReplicasDeleted, ShareHold, TopicRemove, TopicSet};
    if let Some(Op::Cluster(command)) = &command.op {
        let command = state::ClusterCommand::from_json(&command.json);
        // Without these records, each new leader would raise the full-disk alert again, and a
        // backup could not report its failure.
        if let Ok(state::ClusterCommand::Control(
            state::ControlCommand::AlertsRecord { .. } | state::ControlCommand::Backup { .. },
        )) = &command
        {
            return true;
        }
        if let Ok(state::ClusterCommand::Fleet(command)) = &command {
            return command.is_allowed_on_full_disk(&cluster.fleet);
        }
        // Removing a machine, like removing a worker, lets its tasks fail over.
        if let Ok(state::ClusterCommand::Control(state::ControlCommand::MachineUpdate { .. })) =
            &command
        {
            return true;
        }
        return matches!(
            command,
            Ok(state::ClusterCommand::Topics(
                TopicRemove { .. }
                    | TopicSet { .. }
                    | BrokerRegister { .. }
                    | BrokerUpdate { .. }
                    | PartitionsLead { .. }
                    | ReplicasRemoved { .. }
                    | ReplicasDeleted { .. }
                    | PartitionsBehind { .. }
                    | ShareHold { .. }
            ))
        );
    }
    if let Some(Op::Site(site)) = &command.op {
        return match &site.step {
            Some(state::site::SiteStep::Import(import)) => import.page.keys.is_empty(),
            step => matches!(step, Some(state::site::SiteStep::Change(_))),
        };
    }
    if let Some(Op::Txn(txn)) = &command.op {
        return !txn.has_put();
    }
    matches!(
        command.op,
        Some(
            Op::Compact(_)
                | Op::CompactNamespace(_)
                | Op::Delete(_)
                | Op::LeaseRevoke(_)
                | Op::LeaseKeepAlive(_)
                | Op::SessionOpen(_)
        )
    )
}

/// Waits for a leader other than `leader`.
async fn successor(mut leads: watch::Receiver<NodeId>, leader: NodeId) -> NodeId {
    let other = leads.wait_for(|next| next.0 != 0 && *next != leader).await;
    match other.map(|next| *next) {
        Ok(next) => next,
        // The replica has ended: the closed reply informs the requester.
        Err(_) => std::future::pending().await,
    }
}

/// The error for a request to which `leader` had not responded when `next` became leader. Without
/// it the request would wait for a failed node until its own deadline (scenario `leader-crash`,
/// seed 227). The outcome is unknown, because `next` may have the entry and commit it.
fn superseded(leader: NodeId, next: NodeId) -> Error {
    let message = format!("node {leader} had not responded when node {next} became leader");
    Error::new(Code::NotLeader, message)
        .with_unknown_outcome()
        .hint("check whether the command took effect before you repeat it; a write in a session can be repeated safely")
}

/// Whether a forwarded request was certainly not executed, for a temporary reason.
fn may_retry(error: &Error) -> bool {
    !error.outcome_unknown
        && matches!(
            error.code,
            Code::NotLeader | Code::NoLeader | Code::Overloaded
        )
}

/// No leader was found in time.
fn no_leader() -> Error {
    Error::new(
        Code::NoLeader,
        "no leader was found in time; the command was not executed",
    )
    .hint(
        "a quorum of the members must be able to reach each other; check /v1/cluster on each of \
        them",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kubernetes deletes an object with a transaction.
    #[test]
    fn a_full_disk_accepts_transactions_without_puts() {
        use kv::command::{Delete, Put, Txn, TxnOp, TxnStep};
        let txn = |step| Txn {
            failure: vec![TxnOp { step: Some(step) }],
            ..Txn::default()
        };
        let is_allowed = |step| {
            let command = Command {
                op: Some(Op::Txn(txn(TxnStep::Txn(txn(step))))),
                ..Command::default()
            };
            is_allowed_when_full(&command, &state::ClusterState::default())
        };
        assert!(is_allowed(TxnStep::Delete(Delete::default())));
        assert!(!is_allowed(TxnStep::Put(Put::default())));
    }

    #[test]
    fn a_command_of_the_next_feature_level_is_not_forwarded_to_an_older_leader() {
        let level = FeatureLevel::new();
        let propose = |next_level| {
            let command = Command {
                next_level,
                ..Command::default()
            };
            prepare_forward(&level, &mut PeerRequest::Propose(command))
        };
        assert!(propose(false).is_ok());
        assert_eq!(propose(true).unwrap_err().code, Code::Conflict);
    }
}
