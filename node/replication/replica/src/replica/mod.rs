//! One member of a Raft group, as a pure state machine.
//!
//! [`Replica::step`] takes an [`Input`] and the time, and returns [`Effect`]s as data. It never
//! awaits, reads no clock and touches no disk or network. The host carries the effects out in their
//! order, and reports what it has done as further inputs:
//!
//! ```text
//! Propose, Messages, Tick ──▶ step ──▶ Send, Response, ...
//! Advance                 ──▶ step ──▶ Send, Persist(number, entries), Apply(entry)
//!                                            │                          │
//! Persisted(number)       ◀── log, synced ◀──┘                          │
//! Applied(results)        ◀── state machine, on an I/O thread ◀─────────┘
//! ```
//!
//! Reading order: [`Input`] and [`Effect`] in `io`; `ready`, which has the order in which entries
//! become durable, are sent, applied and answered; `proposals` and `reads`, the requests in
//! progress; `snapshots` with `retention` and `catch_up`; `leader_transfer`; `quiet`. The scripts
//! in `scripts` show all of it by example.

mod catch_up;
mod io;
mod leader_transfer;
mod proposals;
mod quiet;
mod reads;
mod ready;
mod rejoin;
mod retention;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod snapshot_tests;
mod snapshots;

pub use io::{
    DiskReport, Effect, Failure, Input, Notice, RequestId, Response, TakeSnapshotError, Write,
};
pub use rejoin::RemovedBefore;
pub use snapshots::turns::SnapshotDemand;

use crate::raft::core::{Progress, Settings};
use crate::raft::{Core, Log};
use crate::state_machine::StateMachine;
use base::journal::Event;
use base::knobs::{Knobs, Profile};
use base::time::Instant;
use base::types::{GroupId, Index, NodeId, Role, Term};
use catch_up::CatchUps;
use leader_transfer::TransferAttempts;
use proposals::Proposals;
use quiet::Quiet;
use raft::eraftpb::{Message, MessageType};
use rand_chacha::ChaCha8Rng;
use reads::Reads;
use ready::Unsynced;
use rejoin::Rejoins;
use snapshots::Snapshots;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// What a new [`Replica`] needs.
pub struct Setup {
    pub group: GroupId,
    /// This node.
    pub id: NodeId,
    pub profile: Profile,
    pub knobs: Knobs,
    /// The recovered log.
    pub log: Log,
    /// Last entry that the state machine has applied.
    pub applied: Index,
    /// False if the state is lost and only the log is left. A snapshot from the leader then
    /// replaces it.
    pub has_state: bool,
    /// Must be new at each start, so that a proposal or read from before a restart is never
    /// mistaken for a current one.
    pub nonce: u64,
    /// Random stream of election timeouts.
    pub rng: ChaCha8Rng,
    /// Whether the group sends no heartbeats while it has no work. Then the host must report
    /// [`Input::PeerLost`].
    pub may_be_quiet: bool,
}

/// Applied entries stay in memory for followers that lag a little. All entries in memory may use
/// `Knobs::snapshot_log_bytes` divided by this number.
const MEMORY_SHARE: u64 = 16;

/// Last contact with a peer.
#[derive(Clone, Copy, Debug)]
struct PeerContact {
    at: Instant,
    /// True if the peer refuses writes because its disk is nearly full.
    read_only: bool,
    /// True if its last heartbeat response reported that it has no state, or is still installing
    /// it.
    lacks_state: bool,
}

/// One member of a Raft group.
pub struct Replica<M: StateMachine> {
    group: GroupId,
    id: NodeId,
    profile: Profile,
    knobs: Knobs,
    core: Core,
    proposals: Proposals,
    reads: Reads,
    snapshots: Snapshots,
    catch_ups: CatchUps,
    /// Writes that are not durable yet, oldest first, with the messages that wait for them.
    unsynced: VecDeque<Unsynced>,
    /// Writes without records since the last one that became durable.
    empty_writes: usize,
    /// True if too many entries wait for the log on disk.
    is_log_behind: bool,
    /// First entries of the ranges that are being read from the disk for followers.
    reading: BTreeSet<Index>,
    /// Index and term of the last applied entry.
    applied: (Index, Term),
    /// Last entry that the state would still contain after a crash; none if a crash loses the
    /// state.
    durable: Option<Index>,
    /// About the size of a snapshot, if the machine saves its state itself.
    saved_bytes: u64,
    /// Digest of the applied state.
    state_hash: u64,
    /// Role, term and leader before the last `Ready`.
    role: (Role, Term, NodeId),
    /// Last commit index in the journal.
    commit_recorded: Index,
    /// Last contact with a leader, or the last time this node led.
    last_leader_contact: Instant,
    /// Last contact of each peer.
    peers: BTreeMap<NodeId, PeerContact>,
    transfer_attempts: TransferAttempts,
    quiet: Quiet,
    rejoins: Rejoins,
    /// True if this node has lost entries that it had acknowledged. It ignores all messages from
    /// then on: its vote could elect a leader that lacks committed entries.
    is_excluded: bool,
    /// Effects of the current step.
    effects: Vec<Effect<M>>,
}

impl<M: StateMachine> Replica<M> {
    pub fn new(setup: Setup, now: Instant) -> Result<Self, String> {
        let settings = Settings {
            id: setup.id,
            timing: setup.profile.timing(),
            applied: setup.applied,
            has_state: setup.has_state,
            append_bytes_max: setup.knobs.append_bytes_max,
            append_inflight_max: setup.knobs.append_inflight_max,
            uncommitted_bytes_max: setup.knobs.uncommitted_bytes_max,
            rng: setup.rng,
        };
        let core = Core::new(settings, setup.log).map_err(|error| error.to_string())?;
        Ok(Replica {
            group: setup.group,
            id: setup.id,
            profile: setup.profile,
            knobs: setup.knobs,
            proposals: Proposals::new(setup.nonce),
            reads: Reads::new(setup.nonce),
            snapshots: Snapshots::new(core.commit()),
            catch_ups: CatchUps::default(),
            core,
            unsynced: VecDeque::new(),
            empty_writes: 0,
            is_log_behind: false,
            reading: BTreeSet::new(),
            applied: (setup.applied, Term(0)),
            durable: None,
            saved_bytes: 0,
            state_hash: 0,
            role: (Role::Learner, Term(0), NodeId(0)),
            commit_recorded: Index(0),
            last_leader_contact: now,
            peers: BTreeMap::new(),
            transfer_attempts: TransferAttempts::default(),
            quiet: Quiet::new(setup.may_be_quiet, now),
            rejoins: Rejoins::default(),
            is_excluded: false,
            effects: Vec::new(),
        })
    }

    /// Handles one input. The effects must be carried out in their order.
    pub fn step(&mut self, input: Input<M>, now: Instant) -> Vec<Effect<M>> {
        match input {
            Input::Tick => self.tick(now),
            Input::Messages {
                from,
                messages,
                read_only,
            } => self.on_messages(from, messages, read_only, now),
            Input::Unreachable(peer) => self.core.unreachable(peer),
            Input::Campaign => self.core.campaign(),
            Input::ForceSoleVoter(after) => {
                self.wake(now);
                self.core.force_sole_voter(after);
            }
            Input::PeerLost(peer) => self.on_peer_lost(peer, now),
            Input::Propose {
                request,
                command,
                deadline,
            } => self.propose(request, command, deadline, now),
            Input::ProposeChange {
                request,
                change,
                deadline,
            } => self.propose_change(request, change, deadline, now),
            Input::Read {
                request,
                consistency,
                deadline,
            } => self.read(request, consistency, deadline, now),
            // Other inputs mostly just change Raft's state in memory. Its work is collected here,
            // so that many proposals and messages share one write and one append.
            Input::Advance => self.advance(now),
            Input::Persisted(number) => self.on_persisted(number),
            Input::Applied(applied) => self.on_applied(applied, now),
            Input::EntriesRead { first, entries } => {
                debug_assert!(entries.first().is_none_or(|entry| entry.index == first.0));
                self.reading.remove(&first);
                if entries.is_empty() {
                    self.on_entries_unreadable(first, now);
                }
                self.core.send_read_back(entries);
            }
            // Nothing is lost: the read is started again when Raft next misses these entries.
            Input::EntriesNotRead(first) => _ = self.reading.remove(&first),
            Input::ReleaseMemory => self.core.release_entries(0),
            Input::AnswerChanges => self.answer_changes(),
            Input::SendCommit => self.core.broadcast_commit(),
            Input::Expire { abandoned } => self.expire(&abandoned, now),
            // Raft would send the request of a former leader to the new one, which refuses it.
            Input::Transfer(_) if !self.leads() => {}
            Input::Transfer(to) => self.transfer(to, now),
            Input::YieldLeadership { reason } => self.yield_leadership(reason, now),
            Input::FoundSnapshots(found) => self.on_snapshots_found(&found, now),
            Input::TakeSnapshot => self.take_snapshot(),
            Input::FreeSpace => self.free_space(),
            Input::DiskChecked(report) => self.on_disk_checked(report, now),
            Input::LogHeld { log_bytes } => self.on_log_held(log_bytes, now),
            Input::SnapshotTaken(result) => self.on_snapshot_taken(result, now),
            Input::SnapshotVerified { index, is_corrupt } => {
                self.on_snapshot_verified(index, is_corrupt, now);
            }
            Input::SnapshotUnreadable(index) => self.verify_snapshot(index),
            Input::SnapshotFetched { message, is_here } => {
                self.on_snapshot_fetched(message, is_here);
            }
            Input::LoseState { pause } => self.lose_state(pause, now),
            Input::RequestState if self.core.has_state() => {}
            Input::RequestState => self.core.lose_state(0),
            Input::SnapshotRequested { by, index } => self.on_snapshot_requested(by, index, now),
            Input::SnapshotProgress {
                to,
                at,
                is_complete,
            } => {
                self.snapshots.transfers.set_progress(to, at, is_complete);
            }
            Input::WithdrawSnapshot => self.give_up_offers(now),
            Input::CheckSnapshots => self.check_snapshots(now),
            Input::FailRequests => self.fail_requests(),
        }
        // Any input may have made Raft look for entries that are no longer in memory.
        self.read_missed_entries();
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        std::mem::take(&mut self.effects)
    }

    /// This node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Read-only access to the Raft core.
    pub fn raft(&self) -> &Core {
        &self.core
    }

    pub fn leads(&self) -> bool {
        self.core.role() == Role::Leader
    }

    /// Index and term of the last applied entry.
    pub fn applied(&self) -> (Index, Term) {
        self.applied
    }

    /// Whether the state has caught up with the commit index that this node had at startup.
    pub fn has_applied_known_commit(&self) -> bool {
        self.applied.0 >= self.snapshots.commit_at_start
    }

    /// Digest of the applied state.
    pub fn state_hash(&self) -> u64 {
        self.state_hash
    }

    /// Last contact with a leader, or the last time this node led.
    pub fn last_leader_contact(&self) -> Instant {
        self.last_leader_contact
    }

    /// The last contact with a leader, if there was none for `span`. None on a leader.
    pub fn leaderless_since(&self, span: Duration, now: Instant) -> Option<Instant> {
        // Right after a step-down the time is stale: only the next `Ready` updates it.
        let leads = self.leads() || self.role.0 == Role::Leader;
        let since = self.last_leader_contact;
        (!leads && now.since(since) >= span).then_some(since)
    }

    /// Number of proposals whose requesters wait.
    pub fn proposals_len(&self) -> usize {
        self.proposals.len()
    }

    /// Upper bound of the age of the applied state; none if unknown.
    pub fn age(&self, now: Instant) -> Option<Duration> {
        self.reads.age(now)
    }

    /// Whether `peer` refuses writes because its disk is nearly full.
    pub fn is_read_only(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.read_only)
    }

    /// Replication progress of each member, on a leader. A member is active if a message from it
    /// arrived recently: raft-rs resets its own flag at every quorum check. The members of a quiet
    /// group send nothing, but the host reports lost ones.
    pub fn progress(&self, now: Instant) -> BTreeMap<NodeId, Progress> {
        let timeout = self.profile.election_max() * 2;
        let mut all = self.core.progress();
        for (id, progress) in &mut all {
            let contact = self.peers.get(id);
            let is_recent = |peer: &PeerContact| now.since(peer.at) <= timeout;
            progress.active =
                *id == self.id || contact.is_some_and(|peer| self.is_quiet() || is_recent(peer));
        }
        all
    }

    /// Whether another member has the state and could lead the group. Only a leader knows that for
    /// certain; a follower assumes it if there is another voter.
    pub fn has_other_replica(&self, now: Instant) -> bool {
        let (last, voters) = (self.core.log().last().0, self.core.configuration().voters);
        let has_copy = |(id, progress): (NodeId, Progress)| {
            let has_state = self.peer_has_state(id, &progress);
            let can_lead = voters.contains(&id.0) && !self.is_read_only(id);
            id != self.id && can_lead && has_state && progress.has_caught_up(last)
        };
        if self.leads() {
            self.progress(now).into_iter().any(has_copy)
        } else {
            voters != [self.id.0]
        }
    }

    /// Whether `peer` has the state, as far as this leader knows. Only then can it lead.
    pub fn peer_has_state(&self, peer: NodeId, progress: &Progress) -> bool {
        progress.snapshot.is_none() && progress.requested == Index(0) && !self.lacks_state(peer)
    }

    fn lacks_state(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.lacks_state)
    }

    /// Panics if the parts of this member contradict each other. Takes constant time.
    fn check_invariants(&self) {
        self.core.check_invariants();
        self.proposals.check_invariants();
        self.reads.check_invariants();
        self.check_snapshot_invariants();
        self.check_quiet_invariants();
        let commit = self.core.commit();
        assert!(self.applied.0 <= commit, "an uncommitted entry was applied");
        assert!(self.commit_recorded <= commit, "the commit index went back");
        assert!(self.role.1 <= self.core.term(), "the term went back");
    }

    fn record(&mut self, event: Event) {
        self.effects.push(Effect::Record(event));
    }

    fn notify(&mut self, notice: Notice<M>) {
        self.effects.push(Effect::Notify(notice));
    }

    fn fail(&mut self, reason: String) {
        self.effects.push(Effect::Fail(reason));
    }

    /// Requests a disk read of the entries that followers need and that have left memory.
    fn read_missed_entries(&mut self) {
        for first in self.core.missed_entries() {
            // Raft reports the same miss again and again until the entries arrive.
            if self.reading.insert(first) {
                let last = Index(self.core.log().memory_start().0 - 1);
                assert!(self.core.log().base().0 < first && first <= last);
                self.effects.push(Effect::ReadEntries { first, last });
            }
        }
    }

    /// Passes a peer's messages to Raft. An offered snapshot is held back until its file has been
    /// fetched: Raft discards its log when it accepts one.
    fn on_messages(&mut self, from: NodeId, messages: Vec<Message>, read_only: bool, now: Instant) {
        let is_response =
            |message: &&Message| message.get_msg_type() == MessageType::MsgHeartbeatResponse;
        // The sender uses `reject` in a heartbeat response to report that it has no state.
        let lacks_state = match messages.iter().rfind(is_response) {
            Some(response) => response.reject,
            None => self.lacks_state(from),
        };
        let contact = PeerContact {
            at: now,
            read_only,
            lacks_state,
        };
        // A peer that sends only pre-votes can reach this leader but does not hear it. It must not
        // count as active.
        let is_pre_vote =
            |message: &Message| message.get_msg_type() == MessageType::MsgRequestPreVote;
        if !self.leads() || messages.is_empty() || !messages.iter().all(is_pre_vote) {
            self.peers.insert(from, contact);
        } else {
            self.on_unreached(from, now);
        }
        if !messages.iter().all(is_pre_vote) {
            self.transfer_attempts.on_reached(from);
        }
        for message in messages {
            if self.is_excluded {
                break;
            }
            if !self.admit(&message) {
                continue;
            }
            if let Err(invalid) = self.core.validate(&message) {
                // The leader assumes entries that this node does not have, or contradicts a
                // committed one: a disk has lost data after a sync. Raft's safety rests on
                // acknowledged entries staying durable, so this member must stop taking part.
                self.is_excluded = true;
                self.effects.push(Effect::Exclude(invalid));
            } else if !self.wakes_for(&message, now) {
                // The message only concerns the group's quiet state; Raft does not need it.
            } else if message.get_msg_type() == MessageType::MsgSnapshot {
                self.on_snapshot_offered(from, message);
            } else if !self.must_refuse(&message) {
                self.core.step(message);
            }
        }
        if from == self.core.leader() {
            self.last_leader_contact = now;
        }
    }

    /// Proposes a command on this leader.
    fn propose(
        &mut self,
        request: Option<RequestId>,
        command: Vec<u8>,
        deadline: Instant,
        now: Instant,
    ) {
        self.wake(now);
        // The index alone cannot identify the proposal, because a later leader may put another
        // entry there. The context travels in the entry.
        let context = self.proposals.next_context();
        match self.core.propose(context, command) {
            Ok(index) => {
                // Even a sole voter must sync an entry before it commits it.
                assert!(self.leads() && index > self.core.commit());
                let group = self.group;
                self.record(Event::Proposed { group, index });
                self.proposals.insert(index, request, false, deadline, now);
            }
            Err(error) => self.notify(Notice::Refused(request, error)),
        }
    }

    /// Proposes a configuration change on this leader.
    fn propose_change(
        &mut self,
        request: Option<RequestId>,
        change: raft::eraftpb::ConfChange,
        deadline: Instant,
        now: Instant,
    ) {
        self.wake(now);
        let context = self.proposals.next_context();
        match self.core.propose_change(context, change) {
            Ok(index) => self.proposals.insert(index, request, true, deadline, now),
            Err(error) => self.notify(Notice::Refused(request, error)),
        }
    }

    fn read(
        &mut self,
        request: RequestId,
        consistency: base::types::Consistency,
        deadline: Instant,
        now: Instant,
    ) {
        self.wake(now);
        if self.reads.push(request, consistency, deadline, now) {
            self.notify(Notice::ReadsReady(vec![request]));
        }
    }

    /// Responds to configuration changes that are both applied here and confirmed by a majority.
    /// With an earlier response, an operator who then stops the removed member could leave a group
    /// behind that cannot elect a leader.
    fn answer_changes(&mut self) {
        if !self.proposals.has_unconfirmed() {
            return;
        }
        // Only a leader learns what the other members have recorded.
        if !self.leads() {
            self.proposals.fail_unconfirmed(&mut self.effects);
        } else if self.core.is_change_confirmed() {
            self.proposals.confirm_changes(&mut self.effects);
        }
    }

    /// Fails requests whose deadline has passed, and repeats lost read-index requests.
    fn expire(&mut self, abandoned: &[RequestId], now: Instant) {
        debug_assert!(abandoned.is_sorted(), "it is searched by halving");
        self.proposals.expire(abandoned, now, &mut self.effects);
        let retry = self.knobs.read_retry;
        self.reads.retry_and_expire(now, retry, &mut self.effects);
    }

    fn fail_requests(&mut self) {
        self.proposals.fail_all(&mut self.effects);
        self.reads.fail_all(&mut self.effects);
        assert_eq!(self.proposals.len() + self.reads.len(), 0);
    }
}
