//! A member that has lost its state, but not its log.
//!
//! It votes and acknowledges entries, but does not campaign, and it requests a snapshot from the
//! leader. If it has the most up-to-date log of all members that are up, it must reject every
//! candidate. So it gives its entries to a candidate that it has rejected, which then wins the next
//! election:
//!
//! ```text
//! candidate                         member without state
//!   pre-vote                  ──▶   rejects it, and offers its last index and term
//!   requests what follows its ──▶   sends the entries after the last one that may be common
//!   last entry that may be common
//!   appends them, and requests the next ones
//! ```
//!
//! A member that installs a snapshot does not campaign either, and gives its entries in the same
//! way.
//!
//! Neither becomes a leader by this, and nothing is acknowledged. It is safe because:
//!
//! - The entries follow a common one, so the candidate's log is still the beginning of the log of
//!   the leader that created its last entry. Elections rely on nothing else.
//! - Entries are replaced only by those of a log with a later last term. That log has every entry
//!   that was committed with the candidate's help, for the same reason as an election's winner.
//! - A leader may have recorded that the candidate has the replaced entries, and would tell it to
//!   commit what is in their place. So the candidate leaves its term first.
//! - The commit index comes with the entries, as in an append. So no log has a configuration change
//!   without a record that the previous one is committed.
//!
//! All these messages are rejections of a pre-vote with a context.

use super::{Core, decode_context, encode_context};
use base::types::{NodeId, Role};
use raft::eraftpb::{Message, MessageType};
use raft::{GetEntriesContext, StateRole, StorageError};

/// First number in the context of a message with entries, or of an offer. The second one is the
/// term of the sender's last entry.
const ENTRIES: u64 = 1;
/// First number in the context of a request for entries.
const REQUEST: u64 = 2;

impl Core {
    /// The state machine of this member, which does not lead, has lost its state. The member
    /// requests a snapshot after `pause_ticks`. Until then it is a voter like any other, except
    /// that it does not campaign.
    pub fn lose_state(&mut self, pause_ticks: u32) {
        assert!(
            self.role() != Role::Leader,
            "a leader gives up its leadership first"
        );
        if self.role() == Role::Candidate {
            self.raw.raft.become_follower(self.term().0, 0);
            self.reset_election_timeout();
        }
        self.has_state = false;
        self.installing = None;
        self.request_pause = pause_ticks;
        self.raw.raft.pending_request_snapshot = 0;
        self.requested_in = 0;
    }

    /// Requests a snapshot from the leader; called at each tick. raft-rs repeats the request, and
    /// accepts no entries before the snapshot has arrived.
    pub(super) fn request_snapshot(&mut self) {
        assert!(!self.has_state, "a request would stop all appends");
        self.drop_request_before(self.term().0);
        let raft = &mut self.raw.raft;
        // Refused without a leader, and until this log has an entry of the leader's term.
        if raft.pending_request_snapshot == 0 && raft.request_snapshot().is_ok() {
            (self.requested_in, self.request_ticks) = (raft.term, 0);
        }
        let index = raft.pending_request_snapshot;
        if self.requested_in != raft.term || index <= raft.raft_log.committed {
            return;
        }
        // The acknowledgement of the requested entry may be lost, and raft-rs sends no other one.
        // The leader may need it to commit the entry, and has no snapshot before that.
        self.request_ticks += 1;
        if self.request_ticks.is_multiple_of(self.election_ticks.1) && raft.leader_id != 0 {
            let to = raft.leader_id;
            let mut response = self.message(MessageType::MsgAppendResponse, to);
            response.index = index;
            self.raw.raft.msgs.push(response);
        }
    }

    /// Drops a request for a snapshot from before `term`. The next leader may not have the entries
    /// that the snapshot should contain, or may need this member to commit them.
    fn drop_request_before(&mut self, term: u64) {
        if (1..term).contains(&self.requested_in) {
            self.raw.raft.pending_request_snapshot = 0;
            self.requested_in = 0;
        }
    }

    /// A member that answers a heartbeat requests no snapshot: it may have been restarted with its
    /// state. If the requested entry is not committed, this leader has no snapshot for it, and must
    /// send appends again. After a late answer, the member repeats its request.
    fn drop_abandoned_request(&mut self, response: &Message) {
        if self.role() != Role::Leader || response.term != self.term().0 {
            return;
        }
        let commit = self.commit().0;
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(response.from)
            && progress.pending_request_snapshot > commit
        {
            progress.pending_request_snapshot = 0;
        }
    }

    /// A candidate that cannot get the entries of this member, because this log begins too late.
    /// None again when there is a leader.
    pub fn lagging_candidate(&self) -> Option<NodeId> {
        self.lagging_candidate
    }

    /// Handles `message` as far as it concerns a member without state. True if raft-rs must get it,
    /// too.
    pub(super) fn step_stateless(&mut self, message: &Message) -> bool {
        match (message.get_msg_type(), decode_context(&message.context)) {
            (MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot, _) => {
                if !self.has_state {
                    self.drop_request_before(message.term);
                }
                self.lagging_candidate = None;
            }
            (MessageType::MsgHeartbeatResponse, _) => self.drop_abandoned_request(message),
            (MessageType::MsgRequestPreVote, _) => self.offer_entries(message),
            (MessageType::MsgRequestPreVoteResponse, Some((kind, last_term))) => {
                match kind {
                    ENTRIES => self.on_entries(message, last_term),
                    REQUEST => self.on_entries_requested(message),
                    _ => {}
                }
                return false;
            }
            _ => {}
        }
        true
    }

    /// Offers entries to the sender of a pre-vote, if this member has a later log, but no installed
    /// state.
    fn offer_entries(&mut self, request: &Message) {
        let (raft, log) = (&self.raw.raft, &self.raw.raft.raft_log);
        let has_leader = raft.leader_id != 0 && raft.election_elapsed < self.election_ticks.0;
        let is_up_to_date = log.is_up_to_date(request.index, request.log_term);
        if self.has_installed_state() || has_leader || is_up_to_date {
            return;
        }
        let offer = self.exchange(ENTRIES, request.from, log.last_index(), log.last_term());
        self.raw.raft.msgs.push(offer);
    }

    fn on_entries_requested(&mut self, request: &Message) {
        if self.has_installed_state() {
            return;
        }
        let (common, _) = self.last_possibly_common(request);
        if common + 1 < self.raw.raft.raft_log.first_index() {
            self.lagging_candidate = Some(NodeId(request.from));
        }
        let is_on_disk = !self.send_entries(request.from, common);
        self.entries_request = is_on_disk.then_some((request.from, common));
    }

    /// Sends the entries after `index`, if there are any. False if they must be read from the disk.
    pub(super) fn send_entries(&mut self, to: u64, index: u64) -> bool {
        let log = &self.raw.raft.raft_log;
        let context = GetEntriesContext::empty(true);
        let entries = log.entries(index + 1, self.append_bytes_max, context);
        match (entries, log.term(index)) {
            (Ok(entries), Ok(term)) if !entries.is_empty() => {
                let mut message = self.exchange(ENTRIES, to, index, term);
                message.entries = entries;
                self.raw.raft.msgs.push(message);
                true
            }
            (Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable)), _) => false,
            // The receiver has all, or this log begins too late for it.
            _ => true,
        }
    }

    /// Handles entries, or an offer, of a member whose log ends in `last_term`.
    fn on_entries(&mut self, message: &Message, last_term: u64) {
        let (raft, log) = (&self.raw.raft, &self.raw.raft.raft_log);
        let is_waiting = raft.leader_id == 0 && raft.state != StateRole::Candidate;
        // After a partial copy, the last term of this log is below that of its source. An older log
        // must not replace the copied entries again.
        let is_late =
            last_term < log.last_term().max(self.copied_term) || message.index < log.committed;
        if !self.has_state || !is_waiting || is_late {
            return;
        }
        if log.match_term(message.index, message.log_term) {
            let first_new = log.find_conflict(&message.entries);
            if first_new == 0 {
                return;
            }
            let replaces = first_new <= log.last_index();
            let term = message.term.max(raft.term + u64::from(replaces));
            // A leader of this term may count on the entries that are replaced.
            assert!(!replaces || term > raft.term);
            // A candidate must not win before the entries are durable.
            self.raw.raft.become_follower(term, 0);
            self.reset_election_timeout();
            self.copied_term = last_term;
            let (log, entries) = (&mut self.raw.raft.raft_log, &message.entries);
            log.maybe_append(message.index, message.log_term, message.commit, entries);
            let (index, term) = (log.last_index(), log.last_term());
            self.request_entries(message.from, index, term);
        } else {
            let (index, term) = self.last_possibly_common(message);
            self.request_entries(message.from, index, term);
        }
    }

    /// Requests the entries after the one with this index and term.
    fn request_entries(&mut self, from: u64, index: u64, term: u64) {
        let request = self.exchange(REQUEST, from, index, term);
        self.raw.raft.msgs.push(request);
    }

    /// Index and term of the last entry that the sender of `message` may have, too.
    fn last_possibly_common(&self, message: &Message) -> (u64, u64) {
        let log = &self.raw.raft.raft_log;
        let index = message.index.min(log.last_index());
        let (index, term) = log.find_conflict_by_term(index, message.log_term);
        (index, term.unwrap_or(0))
    }

    /// A message of the exchange of entries, about the entry with this index and term.
    fn exchange(&self, kind: u64, to: u64, index: u64, log_term: u64) -> Message {
        Message {
            index,
            log_term,
            reject: true,
            context: encode_context(kind, self.raw.raft.raft_log.last_term()).into(),
            ..self.message(MessageType::MsgRequestPreVoteResponse, to)
        }
    }

    pub(super) fn message(&self, kind: MessageType, to: u64) -> Message {
        let mut message = Message {
            from: self.raw.raft.id,
            to,
            term: self.raw.raft.term,
            commit: self.raw.raft.raft_log.committed,
            ..Message::default()
        };
        message.set_msg_type(kind);
        message
    }
}
