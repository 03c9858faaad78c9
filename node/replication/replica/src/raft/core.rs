//! The pure core: raft-rs with our own election timeouts, and its `Ready` converted to plain data.

mod force;
mod invariants;
mod log_access;
mod slow_log;
mod stateless;

pub use super::context::{decode_context, encode_context};
pub use super::progress::Progress;
pub use super::ready::Ready;

use super::Log;
use super::appends::correct_appends;
use base::knobs::Timing;
use base::types::{Index, NodeId, Role, Term};
use bytes::Bytes;
use raft::eraftpb::{ConfChangeType, ConfState, Entry, EntryType, Message, MessageType};
use raft::{Config, RawNode, ReadOnlyOption, SnapshotStatus, StateRole};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Configuration of a [`Core`].
pub struct Settings {
    pub id: NodeId,
    /// Timings of the profile.
    pub timing: Timing,
    /// Last entry that the store has applied.
    pub applied: Index,
    /// False if the state is lost, except for the log. The member requests a snapshot, and does not
    /// campaign before it has one.
    pub has_state: bool,
    /// Largest append message, bytes.
    pub append_bytes_max: u64,
    /// Append messages in flight to one follower.
    pub append_inflight_max: usize,
    /// Proposed bytes not yet committed.
    pub uncommitted_bytes_max: u64,
    /// Random stream of election timeouts.
    pub rng: ChaCha8Rng,
}

/// raft-rs refused a request; nothing was proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A leadership transfer is in progress, or too much is uncommitted.
    #[error(
        "the proposal was dropped: leadership is being transferred, or too many entries are \
         uncommitted"
    )]
    Dropped,
    #[error("this node is not the leader")]
    NotLeader,
    /// raft-rs refused for another reason.
    #[error("raft refused the request: {0}")]
    Refused(String),
}

/// Ticks after which a member that requested votes supports other candidates again.
const VOTE_PRIORITY_TICKS: usize = 2;

/// The Raft state machine of one group on one node.
pub struct Core {
    raw: RawNode<Log>,
    /// Random stream of election timeouts.
    rng: ChaCha8Rng,
    /// Bounds of the election timeout, ticks.
    election_ticks: (usize, usize),
    /// The timeout that we set last. If raft-rs has a different one, it has drawn its own.
    timeout_ticks: usize,
    /// Role, term and leader last reported in a `Ready`.
    reported: (Role, Term, NodeId),
    /// Term and vote last returned to be written.
    last_vote: (u64, u64),
    /// Number of the `Ready` that contains `last_vote`.
    last_vote_number: u64,
    /// Hard states that are not durable yet: number of the `Ready`, commit index.
    unsynced: VecDeque<(u64, u64)>,
    /// Number of the last durable `Ready`, and the durable commit index.
    durable: (u64, u64),
    /// Ticks since the last `Ready` became durable, while others wait.
    sync_ticks: usize,
    /// Commit index up to which committed entries were searched for configuration changes.
    searched: u64,
    /// Index of the last committed configuration change, or of an entry after it.
    last_change: u64,
    /// Highest commit index that this leader has sent to all other members, or has scheduled to be
    /// sent.
    commit_sent: u64,
    /// Largest append message, bytes.
    append_bytes_max: u64,
    /// False until a snapshot replaces a lost state.
    has_state: bool,
    /// Index of the last accepted snapshot, until it is installed.
    installing: Option<Index>,
    /// Term in which a snapshot was requested.
    requested_in: u64,
    /// Ticks until a snapshot is requested.
    request_pause: u32,
    /// Ticks for which the entry of the requested snapshot was not known to be committed.
    request_ticks: usize,
    /// A candidate, and the index after which it needs entries that are only on disk.
    entries_request: Option<(u64, u64)>,
    /// Last term of the log from which entries were copied since the last pre-vote; zero if none.
    copied_term: u64,
    /// A candidate that needs entries which this log no longer has.
    lagging_candidate: Option<NodeId>,
}

impl Core {
    pub fn new(settings: Settings, log: Log) -> Result<Self, Error> {
        let timing = settings.timing;
        let config = Config {
            id: settings.id.0,
            election_tick: timing.election_ticks_min,
            // raft-rs draws timeouts from process entropy, which a seed cannot replay. This range
            // makes its draws recognizable, and `reset_election_timeout` replaces them.
            min_election_tick: timing.election_ticks_min,
            max_election_tick: usize::MAX >> 1,
            heartbeat_tick: timing.heartbeat_ticks,
            applied: settings.applied.0,
            max_size_per_msg: settings.append_bytes_max,
            max_inflight_msgs: settings.append_inflight_max,
            max_uncommitted_size: settings.uncommitted_bytes_max,
            max_committed_size_per_ready: 4 << 20,
            // A leader without a quorum steps down (Raft thesis 6.2), and a node that was cut off
            // cannot depose a healthy leader with a higher term (9.6).
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            // Lease-based reads would make safety depend on clocks.
            read_only_option: ReadOnlyOption::Safe,
            // The next append carries the commit index, or [`Core::broadcast_commit`] sends it:
            // this saves a message and a response for each follower.
            skip_bcast_commit: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, log, &logger).map_err(convert_error)?;
        let hard_state = raw.raft.hard_state();
        // An entry that is no longer in the log may have been a configuration change.
        let base = raw.store().base().0.0;
        let mut core = Core {
            raw,
            rng: settings.rng,
            election_ticks: (timing.election_ticks_min, timing.election_ticks_max),
            timeout_ticks: 0,
            reported: (Role::Follower, Term(0), NodeId(0)),
            last_vote: (hard_state.term, hard_state.vote),
            last_vote_number: 0,
            unsynced: VecDeque::new(),
            // The state may have applied later changes that the log does not record as committed,
            // and the state may not survive a power loss: the first `Ready` records them.
            durable: (0, base),
            sync_ticks: 0,
            searched: base,
            last_change: base,
            commit_sent: 0,
            append_bytes_max: settings.append_bytes_max,
            has_state: settings.has_state,
            installing: None,
            requested_in: 0,
            request_pause: 0,
            request_ticks: 0,
            entries_request: None,
            copied_term: 0,
            lagging_candidate: None,
        };
        core.reset_election_timeout();
        Ok(core)
    }

    /// Advances the profile's clock by one tick.
    pub fn tick(&mut self) {
        self.reset_election_timeout(); // Never tick with a timeout that raft-rs has drawn.
        self.sync_ticks = if self.unsynced.is_empty() {
            0
        } else {
            self.sync_ticks + 1
        };
        if self.raw.raft.state != StateRole::Follower || self.may_campaign() {
            self.raw.raft.set_priority(self.candidate_priority());
            self.raw.tick();
            self.raw.raft.set_priority(0);
        } else {
            // The node still votes, and its last contact with a leader still ages.
            self.raw.raft.election_elapsed += 1;
        }
        if self.raw.raft.state == StateRole::PreCandidate {
            self.copied_term = 0;
        }
        if !self.has_state {
            match self.request_pause {
                0 => self.request_snapshot(),
                _ => self.request_pause -= 1,
            }
        }
        self.reset_election_timeout();
    }

    /// Ends the election timeout of a follower that knows no leader. The election starts with a
    /// pre-vote as usual, so it cannot disturb a leader that the others follow.
    pub fn campaign(&mut self) {
        if self.role() == Role::Follower && self.leader() == NodeId(0) {
            self.raw.raft.election_elapsed = self.timeout_ticks;
            self.tick();
        }
    }

    /// Makes this member, which has no log, accept nothing but a snapshot at `index` or later.
    pub fn require_snapshot(&mut self, index: Index) {
        self.raw.raft.pending_request_snapshot = index.0;
    }

    /// Whether the log of this leader may have a configuration change that is not applied yet.
    pub fn has_pending_change(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// False if the state is lost, and no snapshot has replaced it yet.
    pub fn has_state(&self) -> bool {
        self.has_state
    }

    /// Whether this member has the state, and no accepted snapshot is still to replace it.
    pub fn has_installed_state(&self) -> bool {
        self.has_state && self.installing.is_none()
    }

    /// Reports that the snapshot at `index` has replaced the state.
    pub fn installed(&mut self, index: Index) {
        if self.installing.take_if(|last| *last <= index).is_some() {
            self.lagging_candidate = None;
        }
    }

    /// Whether this node can campaign. raft-rs panics if a node campaigns while it is still
    /// installing a snapshot (its state is behind the start of its log), or if it wins as the only
    /// voter before its log is synced. A leader without state could not apply anything.
    fn may_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.has_installed_state()
            && log.applied + 1 >= log.first_index()
            && log.persisted == log.last_index()
    }

    /// If the election timeouts of two members end together, both vote for themselves, and there is
    /// no leader until one of them retries. To avoid this, a member that has just requested votes
    /// rejects candidates with a higher id.
    fn candidate_priority(&self) -> i64 {
        i64::MAX - i64::try_from(self.raw.raft.id).unwrap_or(i64::MAX - 1)
    }

    /// Whether this member requested votes in the last [`VOTE_PRIORITY_TICKS`]. After that it
    /// supports other candidates again, because it may be unable to win.
    fn has_requested_votes(&self) -> bool {
        self.role() == Role::Candidate && self.raw.raft.election_elapsed < VOTE_PRIORITY_TICKS
    }

    /// Checks a message against this node's own state, before [`Core::step`].
    pub fn validate(&self, message: &Message) -> Result<(), crate::message::Invalid> {
        crate::message::admit(message, &self.raw)
    }

    /// Processes a validated message from a peer.
    pub fn step(&mut self, mut message: Message) {
        crate::message::limit_commit(&mut message, &self.raw);
        if !self.step_stateless(&message) {
            return;
        }
        if message.get_msg_type() == MessageType::MsgReadIndex && self.role() != Role::Leader {
            // raft-rs would forward it with the requester as sender, and the leader rejects a
            // sender that is not the connection's peer. The requester retries at the new leader.
            return;
        }
        if message.get_msg_type() == MessageType::MsgSnapshot
            && message.get_snapshot().get_metadata().index < self.raw.raft.pending_request_snapshot
        {
            return; // A late offer. raft-rs would drop the acknowledged entries after it.
        }
        if message.get_msg_type() == MessageType::MsgTimeoutNow && !self.may_campaign() {
            return; // The leader stays, and selects another target.
        }
        if message.get_msg_type() == MessageType::MsgRequestPreVote && self.has_requested_votes() {
            self.raw.raft.set_priority(self.candidate_priority());
        }
        let matched = (message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject)
            .then_some((message.from, message.index));
        // raft-rs rejects messages from unknown or removed peers, which needs no action.
        self.raw.step(message).ok();
        if let Some((from, index)) = matched {
            self.end_requested_snapshot(from, index);
        }
        self.raw.raft.set_priority(0);
        self.reset_election_timeout();
    }

    /// Ends the snapshot request of `from`, which has acknowledged `index` and so has received the
    /// snapshot. raft-rs does not notice that if the member already had that entry.
    fn end_requested_snapshot(&mut self, from: u64, index: u64) {
        let Some(progress) = self.raw.raft.mut_prs().get_mut(from) else {
            return;
        };
        let requested = progress.pending_request_snapshot;
        if requested == 0 || index < requested.max(progress.pending_snapshot) {
            return;
        }
        progress.pending_request_snapshot = 0;
        if progress.state == raft::ProgressState::Snapshot {
            self.raw.report_snapshot(from, SnapshotStatus::Finish);
        }
    }

    /// Appends one entry and returns its index. It may still be overwritten until it commits.
    pub fn propose(&mut self, context: Vec<u8>, data: Vec<u8>) -> Result<Index, Error> {
        self.require_leader()?;
        self.raw.propose(context, data).map_err(convert_error)?;
        Ok(self.last_index())
    }

    /// Proposes a configuration change and returns its index. Refused until the previous one is
    /// confirmed: quorums overlap only if configurations differ by one voter (Raft thesis 4.1).
    pub fn propose_change(
        &mut self,
        context: Vec<u8>,
        change: raft::eraftpb::ConfChange,
    ) -> Result<Index, Error> {
        self.require_leader()?;
        if self.raw.raft.has_pending_conf() || !self.is_change_confirmed() {
            return Err(Error::Refused(
                "another membership change is in progress".to_owned(),
            ));
        }
        let pending = self.raw.raft.pending_conf_index;
        if let Err(error) = self.raw.propose_conf_change(context, change) {
            // raft-rs marks the change as pending before it checks `max_uncommitted_size`.
            self.raw.raft.pending_conf_index = pending;
            return Err(convert_error(error));
        }
        Ok(self.last_index())
    }

    /// Whether the last configuration change is confirmed: a majority of the current voters has
    /// durably recorded that it is committed. From then on any majority of these voters can elect a
    /// leader. Before that only the leader may know of the commit, and the others still need a
    /// majority of the previous voters. Always false on a node that does not lead.
    pub fn is_change_confirmed(&self) -> bool {
        if self.role() != Role::Leader {
            return false;
        }
        let prs = self.raw.raft.prs();
        let voters = prs.conf().to_conf_state().voters;
        let knows = |id: &&u64| {
            let durable = if **id == self.raw.raft.id {
                self.durable.1
            } else {
                // A response leaves after the hard state of the same `Ready` is durable.
                prs.get(**id).map_or(0, |progress| progress.committed_index)
            };
            durable >= self.last_change
        };
        voters.iter().filter(knows).count() * 2 > voters.len()
    }

    /// Applies a committed configuration change to Raft.
    pub fn apply_change(&mut self, change: &raft::eraftpb::ConfChange) -> Result<ConfState, Error> {
        let leaves = change.node_id == self.raw.raft.id
            && change.get_change_type() != ConfChangeType::AddNode;
        if leaves && self.role() == Role::Leader {
            // The previous leader proposed the removal. raft-rs panics if a leader is not a member.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, 0);
        }
        self.raw.apply_conf_change(change).map_err(convert_error)?;
        self.reset_election_timeout();
        Ok(self.configuration())
    }

    /// Requests a read index under `context`, which must never be reused. raft-rs may drop the
    /// request silently.
    pub fn read_index(&mut self, context: Vec<u8>) {
        self.raw.read_index(context);
    }

    /// Starts to transfer leadership to `to`.
    pub fn transfer(&mut self, to: NodeId) {
        self.raw.transfer_leader(to.0);
    }

    /// Reports that every `Ready` up to `number` is durable.
    pub fn persisted(&mut self, number: u64) {
        self.durable.0 = self.durable.0.max(number);
        self.sync_ticks = 0;
        while let Some((_, commit)) = self.unsynced.pop_front_if(|unsynced| unsynced.0 <= number) {
            self.durable.1 = self.durable.1.max(commit);
        }
        self.raw.on_persist_ready(number);
    }

    /// Reports that entries up to `index` are applied.
    pub fn applied(&mut self, index: Index) {
        assert!(
            index.0 <= self.raw.raft.raft_log.committed,
            "an uncommitted entry was applied"
        );
        if index.0 > self.raw.raft.raft_log.applied {
            self.raw.advance_apply_to(index.0);
        }
    }

    /// Whether nothing is left to do: every member has the whole log of this leader, which is
    /// committed and applied here, and was sent the commit index.
    pub fn is_settled(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let last = log.last_index();
        let is_done = (log.applied, log.persisted) == (last, last) && !self.has_unsent_commit();
        let mut members = self.raw.raft.prs().iter();
        self.role() == Role::Leader
            && self.transferring_to().is_none()
            && is_done
            && members.all(|(_, progress)| progress.matched == last)
    }

    /// Whether this member has the whole log of the leader that has sent the heartbeat `message`,
    /// and knows that it is committed.
    pub fn is_equal_to_leader(&self, message: &Message) -> bool {
        let log = &self.raw.raft.raft_log;
        self.role() != Role::Leader
            && (self.term().0, self.leader().0) == (message.term, message.from)
            && (log.last_index(), log.committed) == (message.commit, message.commit)
    }

    /// A heartbeat with `context` for each other member. They must all have the whole log.
    pub fn heartbeats(&self, context: &'static [u8]) -> Vec<Message> {
        let conf = self.configuration();
        let members = conf.voters.into_iter().chain(conf.learners);
        let others = members.filter(|id| *id != self.raw.raft.id);
        let heartbeat = |to| Message {
            context: Bytes::from_static(context),
            ..self.message(MessageType::MsgHeartbeat, to)
        };
        others.map(heartbeat).collect()
    }

    /// Gives the members of this leader a whole election timeout to respond.
    pub fn restart_quorum_check(&mut self) {
        if self.role() == Role::Leader {
            self.raw.raft.election_elapsed = 0;
        }
    }

    /// Removes applied entries from memory, oldest first, until `memory_bytes` are left.
    pub fn release_entries(&mut self, memory_bytes: u64) {
        // Entries that were not searched for configuration changes are still needed.
        let through = self.raw.raft.raft_log.applied.min(self.searched);
        self.raw.mut_store().release(Index(through), memory_bytes);
    }

    /// The first entry that each lagging member needs from the disk. Empty unless raft-rs has asked
    /// for such entries since the last call.
    pub fn missed_entries(&self) -> BTreeSet<Index> {
        let log = self.raw.store();
        if !log.missed() {
            return BTreeSet::new();
        }
        let on_disk = Index(log.base().0.0 + 1)..log.memory_start();
        let requested = self.entries_request.map(|(_, index)| Index(index + 1));
        let members = self.progress().into_values();
        members
            .filter(|progress| progress.snapshot.is_none() && on_disk.contains(&progress.next))
            .map(|progress| progress.next)
            .chain(requested.filter(|next| on_disk.contains(next)))
            .collect()
    }

    /// Sends entries that were read from the disk to the members that need them.
    pub fn send_read_back(&mut self, entries: Vec<Entry>) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return;
        };
        let indexes = first.index..=last.index;
        self.raw.mut_store().set_read_back(entries);
        if let Some((to, index)) = self.entries_request.take() {
            self.send_entries(to, index);
        }
        for (id, progress) in self.progress() {
            let mut next = progress.next.0;
            // Several appends may be in flight to one member.
            while id.0 != self.raw.raft.id && indexes.contains(&next) {
                self.raw.raft.send_append(id.0);
                let sent = self.raw.raft.prs().get(id.0).map_or(0, |pr| pr.next_idx);
                if std::mem::replace(&mut next, sent) == sent {
                    break;
                }
            }
        }
        self.raw.mut_store().set_read_back(Vec::new());
    }

    /// Whether this leader's commit index is ahead of the one that it has sent to the others.
    pub fn has_unsent_commit(&self) -> bool {
        self.role() == Role::Leader && self.commit_sent < self.raw.raft.raft_log.committed
    }

    /// Sends the commit index to the others. Members that accept no appends now get it later.
    pub fn broadcast_commit(&mut self) {
        if self.has_unsent_commit() {
            self.commit_sent = self.raw.raft.raft_log.committed;
            self.raw.raft.bcast_append();
        }
    }

    /// Reports that `peer` could not be reached.
    pub fn unreachable(&mut self, peer: NodeId) {
        self.raw.report_unreachable(peer.0);
    }

    /// Reports that a snapshot sent to `peer` did not arrive.
    pub fn snapshot_failed(&mut self, peer: NodeId) {
        self.raw.report_snapshot(peer.0, SnapshotStatus::Failure);
    }

    /// True if [`Core::ready`] returns something to do.
    pub fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// Takes the next `Ready`. Each one must be carried out, in order.
    pub fn ready(&mut self) -> Ready {
        self.check_promise();
        let mut ready = self.raw.ready();
        let mut work = Ready {
            number: ready.number(),
            messages: correct_appends(ready.take_messages(), self.log(), self.append_bytes_max),
            persisted_messages: ready.take_persisted_messages(),
            entries: ready.take_entries(),
            committed: ready.take_committed_entries(),
            reads: ready.take_read_states(),
            ..Ready::default()
        };
        // Only a non-leader holds messages back, so these appends are from a term that it just
        // lost. They may be merged, and its log may be too new to correct them: drop them.
        let is_append = |message: &mut Message| message.get_msg_type() == MessageType::MsgAppend;
        work.persisted_messages
            .extract_if(.., is_append)
            .for_each(drop);
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            let meta = snapshot.get_metadata();
            let base = (Index(meta.index), Term(meta.term));
            self.raw
                .mut_store()
                .reset_to_snapshot(base, meta.get_conf_state().clone());
            work.snapshot = Some(snapshot);
            // It is installed before anything that follows.
            self.has_state = true;
            self.installing = Some(base.0);
        }
        work.truncated = self.raw.mut_store().append(work.entries.iter().cloned());
        let hard_state = self.raw.raft.hard_state();
        let promise = (hard_state.term, hard_state.vote);
        let fresh = promise != self.last_vote;
        // A new commit index alone needs no write: the leader sends it again after a restart. The
        // commit of a configuration change does. Otherwise a node could restart with a later change
        // in its log but no record of this commit, and count votes by a configuration that is two
        // changes old.
        let changed = self.find_change();
        if fresh || changed || !work.entries.is_empty() || work.snapshot.is_some() {
            let voted = fresh && hard_state.vote != 0;
            work.vote = voted.then_some((Term(hard_state.term), NodeId(hard_state.vote)));
            self.last_vote = promise;
            self.unsynced.push_back((work.number, hard_state.commit));
            work.hard_state = Some(hard_state);
        }
        if fresh {
            self.last_vote_number = work.number;
        }
        if self.last_vote_number > self.durable.0 {
            // Only a sole voter can lead before its term is durable. After a power loss it would
            // lead the same term again with different entries, so none may leave before the sync.
            let early = std::mem::take(&mut work.messages);
            work.persisted_messages.splice(0..0, early);
        } else if self.responds_before_sync() {
            let answers = work.persisted_messages.extract_if(.., |message| {
                message.get_msg_type() == MessageType::MsgHeartbeatResponse
            });
            work.messages.extend(answers);
        }
        self.raw.advance_append_async(ready);
        self.track_commit_broadcast(&work.messages);
        let now = (self.role(), self.term(), self.leader());
        work.role_changed = now != self.reported;
        self.reported = now;
        self.check_ready(&work);
        work
    }

    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.is_learner() => Role::Learner,
            StateRole::Follower => Role::Follower,
        }
    }

    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Current leader; zero if unknown.
    pub fn leader(&self) -> NodeId {
        NodeId(self.raw.raft.leader_id)
    }

    pub fn commit(&self) -> Index {
        Index(self.raw.raft.raft_log.committed)
    }

    /// Voters and learners in effect, sorted by id. They are part of the replicated state, and the
    /// order in raft-rs depends on the history of the process.
    pub fn configuration(&self) -> ConfState {
        let mut state = self.raw.raft.prs().conf().to_conf_state();
        state.voters.sort_unstable();
        state.learners.sort_unstable();
        state
    }

    /// True if an entry of this term is committed. Until then a new leader's commit index may be
    /// too low (Raft thesis 6.4), so neither reads nor the lease table are valid.
    pub fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Whether a read-index request would be processed: the leader is known, and an entry of its
    /// term is committed as far as this node knows. Before that raft-rs drops the request silently.
    /// Every follower receives the commit index within a short time.
    pub fn can_read_index(&self) -> bool {
        self.leader() != NodeId(0) && self.has_committed_in_term()
    }

    /// Target of a leadership transfer in progress.
    pub fn transferring_to(&self) -> Option<NodeId> {
        self.raw.raft.lead_transferee.map(NodeId)
    }

    /// Replication progress of each member; empty on a node that does not lead.
    pub fn progress(&self) -> BTreeMap<NodeId, Progress> {
        if self.role() != Role::Leader {
            return BTreeMap::new();
        }
        let all = self.raw.raft.prs().iter();
        all.map(|(id, tracked)| {
            let snapshot = (tracked.state == raft::ProgressState::Snapshot)
                .then_some(Index(tracked.pending_snapshot));
            let progress = Progress {
                matched: Index(tracked.matched),
                next: Index(tracked.next_idx),
                active: tracked.recent_active,
                snapshot,
                requested: Index(tracked.pending_request_snapshot),
            };
            (NodeId(*id), progress)
        })
        .collect()
    }

    /// Whether heartbeats get a response before the current sync ends. raft-rs holds back all
    /// responses of a follower, but this one promises nothing that the sync makes durable, provided
    /// that the term is durable and the last configuration change as well (see
    /// [`Core::is_change_confirmed`]). Otherwise a sync that takes longer than an election timeout
    /// would cost a healthy leader its quorum. A stalled disk is still noticed.
    fn responds_before_sync(&self) -> bool {
        self.durable.1 >= self.last_change && self.sync_ticks < self.election_ticks.1 * 2
    }

    /// Records whether `messages` carry the commit index to every other member.
    fn track_commit_broadcast(&mut self, messages: &[Message]) {
        let commit = self.raw.raft.raft_log.committed;
        let tells = |message: &&Message| {
            message.get_msg_type() == MessageType::MsgAppend && message.commit == commit
        };
        let notified_peers = messages.iter().filter(tells).map(|message| message.to);
        // A member that lags may get several messages.
        let notified_peers: BTreeSet<u64> = notified_peers.collect();
        if notified_peers.len() + 1 >= self.raw.raft.prs().iter().len() {
            self.commit_sent = commit;
        }
    }

    /// Searches the newly committed entries for configuration changes. True if there is one.
    fn find_change(&mut self) -> bool {
        let commit = self.raw.raft.raft_log.committed;
        let log = self.raw.store();
        let is_change = |index: &u64| match log.entry(Index(*index)) {
            Some(entry) => entry.get_entry_type() != EntryType::EntryNormal,
            // Compacted into a snapshot, so assume that it was a change.
            None => true,
        };
        let found = (self.searched + 1..=commit).rev().find(is_change);
        self.searched = commit;
        self.last_change = found.unwrap_or(self.last_change);
        found.is_some()
    }

    /// True if this node is a learner in the configuration, or not part of it.
    fn is_learner(&self) -> bool {
        !self.raw.raft.promotable()
    }

    fn require_leader(&self) -> Result<(), Error> {
        if self.raw.raft.state == StateRole::Leader {
            Ok(())
        } else {
            Err(Error::NotLeader)
        }
    }

    /// Replaces the election timeout that raft-rs has drawn by one from our stream.
    fn reset_election_timeout(&mut self) {
        if self.raw.raft.randomized_election_timeout() == self.timeout_ticks {
            return;
        }
        let (low, high) = self.election_ticks;
        self.timeout_ticks = self.rng.random_range(low..high);
        self.raw
            .raft
            .set_randomized_election_timeout(self.timeout_ticks);
    }
}

fn convert_error(error: raft::Error) -> Error {
    match error {
        raft::Error::ProposalDropped => Error::Dropped,
        other => Error::Refused(other.to_string()),
    }
}

#[cfg(test)]
mod tests;
