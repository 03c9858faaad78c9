//! The control group and the duties of a manager: requests of clients and peers, members, leases
//! and the status of the node.
//!
//! Reading order: [`Control`], here; `control_state`, the state machine; `requests` with
//! `bundles` and `responder`; `reads` and `long_reads`; `members` with `demotion` and `removal`;
//! `leases` with `renewals`; `periodic` with `retention` and `namespaces`; `feature_level`;
//! `status`; `repair`.

mod bundles;
pub mod control_state;
mod demotion;
mod feature_level;
mod leases;
mod long_reads;
mod members;
mod namespaces;
mod periodic;
mod reads;
mod removal;
mod renewals;
mod repair;
mod requests;
mod responder;
mod retention;
mod status;

pub(crate) use reads::{Reads, ReadsDone};

use crate::Shared;
use base::error::{Error, Leader};
use base::member::Member;
use base::sync::lock;
use base::types::{CONTROL_GROUP, NodeId, Revision, Role};
use control_state::{Changes, ControlState, Question};
use feature_level::FeatureLevel;
use host::applier::ApplyTask;
use host::group::{Group, entries_to_apply};
use host::groups::set::GroupSet;
use host::{Host, failure_error};
use leases::Leases;
use manager_api::Condition;
use members::Members;
use prost::Message as _;
use removal::Refusals;
use replica::raft::Core;
use replica::{DiskReport, Effect, Input, Notice, RequestId, Response};
use requests::{PendingRequest, Requests};

use rt::{Event, Instant, Reply};
use state::command::{Command, Op, WRITER};
use status::StatusPublisher;
use std::collections::BTreeMap;
use store::Store;
use tokio::sync::mpsc;

/// A graceful shutdown in progress.
struct Stopping {
    reason: String,
    /// The shutdown is forced after this time.
    deadline: Instant,
}

/// The timestamp from which those of later cluster commands count.
struct TimestampBase {
    at: Instant,
    time_ms: u64,
}

/// Results of tasks that may wait for the event loop.
const RESULTS_LEN_MAX: usize = 64;

/// Result of a task that the control group has started.
pub(crate) enum ControlResult {
    /// A forwarded request that was certainly not executed: retry it.
    Retry(Box<PendingRequest>),
    /// An older cluster counts this node as a member: what that means, and what to do.
    OlderCluster(String),
}

/// The control group, and everything that only this group has.
pub(crate) struct Control {
    pub(crate) shared: Shared,
    result_sender: mpsc::Sender<ControlResult>,
    pub(crate) results: mpsc::Receiver<ControlResult>,
    pub(crate) group: Group<ControlState>,
    requests: Requests,
    pub(crate) reads: Reads,
    members: Members,
    /// Refusals of this node by its peers.
    refusals: Refusals,
    leases: Leases,
    renewals: BTreeMap<RequestId, renewals::Renewal>,
    status: StatusPublisher,
    verifier: repair::Verifier,
    /// Revision of the applied state.
    revision: Revision,
    retention: retention::Retention,
    namespaces: namespaces::Namespaces,
    level: FeatureLevel,
    timestamp_base: TimestampBase,
    /// True until this node has applied what it knew to be committed when it started.
    is_loading: bool,
    stopping: Option<Stopping>,
}

impl Control {
    /// `members` and `next_member_id` as far as known.
    pub(crate) fn new(
        shared: Shared,
        group: Group<ControlState>,
        host: &mut Host,
        founders: Vec<Member>,
        members: Vec<Member>,
        next_member_id: u64,
    ) -> Self {
        let (result_sender, results) = mpsc::channel(RESULTS_LEN_MAX);
        let mut control = Control {
            shared,
            result_sender,
            results,
            group,
            requests: Requests::default(),
            reads: Reads::new(&host.shared.env.io_threads),
            members: Members::new(founders, next_member_id),
            refusals: Refusals::default(),
            leases: Leases::default(),
            status: StatusPublisher::default(),
            verifier: repair::Verifier::new(),
            revision: Revision(0),
            retention: retention::Retention::default(),
            namespaces: namespaces::Namespaces::default(),
            renewals: BTreeMap::new(),
            level: FeatureLevel::new(),
            timestamp_base: TimestampBase {
                at: host.now(),
                time_ms: 0,
            },
            is_loading: true,
            stopping: None,
        };
        control.shared.set_condition(Condition::Starting {
            waiting_for: "its log to be applied".to_owned(),
        });
        control.set_members(host, members);
        let snapshots = control.group.files.existing(host, CONTROL_GROUP);
        control.step(host, Input::FoundSnapshots(snapshots));
        // Publish what the store contains (revision, digest) before the first request is served.
        control.ask(Question::Everything);
        control
    }

    /// Passes an input to the replica, and carries out everything that follows.
    pub(crate) fn step(&mut self, host: &mut Host, input: Input<ControlState>) {
        self.verifier.observe(&input);
        let effects = self.group.replica.step(input, host.now());
        self.carry_out(host, effects);
    }

    /// Carries out the next work of Raft. Returns the number of entries to apply; none if there was
    /// no work.
    pub(crate) fn advance(&mut self, host: &mut Host) -> Option<usize> {
        let effects = self.group.replica.step(Input::Advance, host.now());
        let count = entries_to_apply(&effects);
        self.carry_out(host, effects);
        count
    }

    fn carry_out(&mut self, host: &mut Host, effects: Vec<Effect<ControlState>>) {
        for effect in effects {
            if let Some(notice) = self.group.carry_out(effect, host) {
                self.on_notice(host, notice);
            }
        }
    }

    fn on_notice(&mut self, host: &mut Host, notice: Notice<ControlState>) {
        match notice {
            Notice::Changed(changes) => self.on_changes(host, changes),
            Notice::RoleChanged { before, now } => self.on_role_changed(before.0, now.0, now.2),
            Notice::Refused(request, error) => {
                let responder = request.and_then(|request| self.requests.responders.take(request));
                if let Some(responder) = responder {
                    let error = responder.refusal(&error, self.leader_info());
                    responder.fail(error);
                }
            }
            Notice::Response(request, answer) => {
                let Some(responder) = self.requests.responders.take(request) else {
                    return;
                };
                match answer {
                    Response::Applied { outcome, took } => {
                        responder.respond_with_outcome(outcome);
                        host.shared.metrics.observe_commit(took);
                    }
                    Response::Confirmed => responder.succeed(),
                    Response::Failed(failure) => {
                        responder.fail(failure_error(failure, self.leader_info()));
                    }
                }
            }
            Notice::ReadsReady(reads) => {
                self.finish_renewals(host, &reads);
                self.reads.set_ready(reads);
            }
            Notice::ReadFailed(read, _) => {
                let leader = self.leader_info();
                self.reads.time_out(read, leader);
                self.fail_renewal(read);
            }
        }
    }

    /// Ends the start as soon as everything is applied that was known to be committed. Earlier,
    /// tasks and requests would act on a state that may be days old: the store's last flush.
    pub(crate) fn finish_loading(&mut self, host: &Host) {
        if self.is_loading && self.group.replica.has_applied_known_commit() {
            self.is_loading = false;
            self.shared.cluster.set_loaded();
            if self.stopping.is_none() {
                // Other threads read the rest of the status as soon as they see the condition.
                self.publish_status(host);
                self.shared.set_condition(Condition::Running);
                self.check_membership(host, host.now());
            }
        }
    }

    pub(crate) fn on_result(&mut self, result: ControlResult) {
        match result {
            ControlResult::Retry(request) => self.requests.park(*request),
            ControlResult::OlderCluster(reason) => self.on_older_cluster(reason),
        }
    }

    /// Asks the state machine; the answer follows the entries that are queued now.
    fn ask(&mut self, question: Question) {
        self.group.applier.push(ApplyTask::Answer(question));
    }

    /// Handles a check of the disk.
    pub(crate) fn on_disk_checked(&mut self, host: &mut Host, report: DiskReport) {
        self.step(host, Input::DiskChecked(report));
        if self.group.replica.must_flush() {
            self.ask(Question::Flush);
        }
    }

    /// Removes the older snapshot, and the log that it needs.
    pub(crate) fn free_space(&mut self, host: &mut Host) {
        // The last flush may have ended after the last entry was applied.
        self.ask(Question::Durable);
        self.step(host, Input::FreeSpace);
    }

    /// Handles changes of the applied state.
    fn on_changes(&mut self, host: &mut Host, mut changes: Changes) {
        self.revision = changes.revision;
        self.retention.history = changes.history;
        self.namespaces.exist = changes.has_namespaces;
        if let Some(stored) = changes.namespaces.take() {
            let cluster = self.shared.cluster.cluster();
            let disk = host.disk.size_and_spare;
            let knobs = &host.shared.knobs;
            self.namespaces.update(stored, disk, &cluster.fleet, knobs);
        }
        self.status.key_count = changes.key_count;
        self.status.store_bytes = changes.store_bytes;
        self.members.next_id = changes.next_member_id;
        self.level.update(&changes);
        if let Some(members) = changes.members {
            self.set_members(host, members);
        }
        self.leases
            .update(&changes.leases, changes.all_leases, host.now());
        if let Some(is_passive) = changes
            .is_passive
            .filter(|now| *now != self.leases.is_paused)
        {
            // After a failover, each lease gets its full time.
            self.leases.is_paused = is_passive;
            self.leases.reset(self.raft().role() == Role::Leader);
        }
    }

    fn on_role_changed(&mut self, before: Role, role: Role, leader: NodeId) {
        self.requests.set_leader(leader);
        if role == Role::Candidate && before != Role::Candidate {
            self.status.elections += 1;
        }
        if before != role {
            self.leases.reset(role == Role::Leader);
            if role == Role::Leader {
                self.level.begin_term(self.raft().last_index());
                self.retention.proposed = self.raft().last_index();
            }
        }
    }

    /// Proposes a command of this node itself. False if Raft refused it.
    fn propose_own(&mut self, host: &mut Host, op: Op) -> bool {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        self.propose_own_command(host, command)
    }

    fn propose_own_command(&mut self, host: &mut Host, command: Command) -> bool {
        let command = self.stamp(host, command);
        let input = Input::Propose {
            request: None,
            command: command.encode_to_vec(),
            deadline: host.now(),
        };
        let effects = self.group.replica.step(input, host.now());
        let refused = effects
            .iter()
            .any(|effect| matches!(effect, Effect::Notify(Notice::Refused(..))));
        self.carry_out(host, effects);
        !refused
    }

    /// Sets the timestamp of a command: the wall clock. Timestamps of cluster commands never go
    /// back and never stall after a wall clock was set back, also after a change of leader: the
    /// running time of tasks is computed from them (scenario `many-faults`, seed 1030).
    ///
    /// The end of the read-only mode is such a timestamp. So all commands get one while the wall
    /// clock is before that end.
    fn stamp(&mut self, host: &Host, mut command: Command) -> Command {
        if command.writer == 0 {
            command.writer = WRITER;
        }
        let wall_ms = host.shared.env.clock.wall_ms();
        command.time_ms = wall_ms;
        let cluster = self.shared.cluster.cluster();
        if matches!(command.op, Some(Op::Cluster(_) | Op::Site(_)))
            || cluster.access.settings.is_read_only(wall_ms)
        {
            let least_ms = wall_ms.max(cluster.newest_ms());
            command.time_ms = next_timestamp(&mut self.timestamp_base, host.now(), least_ms);
        }
        assert!(
            command.time_ms >= wall_ms,
            "a timestamp is never behind the wall clock"
        );
        command.ahead_ms = command.time_ms - wall_ms;
        command
    }

    /// Starts a graceful shutdown; transfers leadership first.
    pub(crate) fn stop(&mut self, host: &mut Host, reason: String) {
        if self.stopping.is_some() {
            return;
        }
        self.close_bundle(host);
        host.record(Event::Stopping {
            reason: reason.clone(),
        });
        self.shared.set_condition(Condition::Stopping);
        let deadline = host.now().plus(host.shared.knobs.stop_timeout);
        if let Some(target) = self.group.replica.best_transfer_target(host.now()) {
            self.step(host, Input::Transfer(target));
        }
        self.stopping = Some(Stopping { reason, deadline });
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Why the node ends now: a graceful shutdown is complete or out of time.
    pub(crate) fn stop_reason(&self, host: &Host, groups: &GroupSet) -> Option<String> {
        let stopping = self.stopping.as_ref()?;
        let (now, replica) = (host.now(), &self.group.replica);
        let leads = replica.leads() && replica.best_transfer_target(now).is_some();
        let waits = leads || groups.can_transfer(now);
        let is_writing = !host.control_log().is_idle() || !host.groups_log.is_idle();
        let busy = is_writing || !self.group.applier.is_idle() || replica.proposals_len() > 0;
        let late = now >= stopping.deadline;
        (late || !(waits || busy)).then(|| stopping.reason.clone())
    }

    /// Responds with `error` to all reads, and to all proposals: a leader may still commit them, so
    /// their outcome is unknown.
    pub(crate) fn fail_all(&mut self, host: &Host, error: &Error) {
        for effect in self.group.replica.step(Input::FailRequests, host.now()) {
            match effect {
                Effect::Notify(Notice::Response(request, _)) => {
                    if let Some(responder) = self.requests.responders.take(request) {
                        responder.fail(error.clone().with_unknown_outcome());
                    }
                }
                Effect::Notify(Notice::ReadFailed(read, _)) => {
                    self.reads.fail(read, error);
                    self.fail_renewal(read);
                }
                _ => {}
            }
        }
        self.reads.fail_ready(error);
    }

    /// Writes the store to the disk, so that the next start applies nothing again.
    pub(crate) async fn close(self) {
        let machine = self.group.applier.machine();
        let is_idle = self.group.applier.is_idle();
        let close = move || {
            let state = if is_idle {
                Some(lock(&machine))
            } else {
                // A batch that is being applied may hold the lock for long.
                machine.try_lock().ok()
            };
            match state.as_ref().and_then(|state| state.store()) {
                Some(store) if is_idle => store.close(),
                Some(store) => store.discard_start_attempt(),
                None => Ok(()),
            }
        };
        if let Ok(Err(error)) = self.reads.threads.keys.run(close).await {
            tracing::warn!(%error, "the store was not flushed to disk; the next start will replay \
                more of the log");
        }
    }

    /// After a failure: if the store was found corrupt, the next start rebuilds it.
    pub(crate) async fn abandon_corrupt_store(&mut self) {
        if !self.group.files.is_state_corrupt() {
            return;
        }
        let machine = self.group.applier.machine();
        let mark = move || lock(&machine).store().map_or(Ok(()), Store::mark_corrupt);
        if let Ok(Err(error)) = self.reads.threads.keys.run(mark).await {
            tracing::warn!(%error, "the next start may reuse the corrupt store");
        }
    }

    /// The leader with its addresses, if known.
    fn leader_info(&self) -> Option<Leader> {
        let id = self.raft().leader();
        let member = self.members.get(id)?;
        Some(Leader {
            id,
            name: member.name.clone(),
            http: member.http.clone(),
        })
    }

    /// The other managers.
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        let (conf, me) = (self.raft().configuration(), self.group.replica.id());
        let members = conf.voters.into_iter().chain(conf.learners).map(NodeId);
        members.filter(|id| *id != me).collect()
    }

    fn raft(&self) -> &Core {
        self.group.replica.raft()
    }
}

/// Responds with an error; the requester may have given up.
fn respond_error<T>(reply: Reply<T>, error: Error) {
    drop(reply.send(Err(error)));
}

/// The value of `base` plus the time since, or `least_ms` if that is later. Only then `base` moves,
/// because each move loses a fraction of a millisecond.
fn next_timestamp(base: &mut TimestampBase, now: Instant, least_ms: u64) -> u64 {
    let passed = u64::try_from(now.since(base.at).as_millis()).unwrap_or(u64::MAX);
    let counted_ms = base.time_ms.saturating_add(passed);
    if least_ms > counted_ms {
        base.at = now;
        base.time_ms = least_ms;
    }
    counted_ms.max(least_ms)
}

#[cfg(test)]
mod tests {
    use super::{Instant, TimestampBase, next_timestamp};
    use std::time::Duration;

    #[test]
    fn frequent_commands_do_not_stall_timestamps_after_a_clock_was_set_back() {
        let mut base = TimestampBase {
            at: Instant::default(),
            time_ms: 0,
        };
        assert_eq!(next_timestamp(&mut base, Instant::default(), 1_000), 1_000);
        for step in 1..=10 {
            let now = Instant(Duration::from_micros(500 * step));
            assert_eq!(next_timestamp(&mut base, now, 0), 1_000 + step / 2);
        }
    }
}
