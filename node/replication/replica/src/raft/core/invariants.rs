//! What must hold in a [`Core`], and in the work that it returns.

use super::Core;
use crate::raft::Ready;
use crate::raft::log::entry_bytes;
use base::types::Role;
use raft::eraftpb::{Message, MessageType};

impl Core {
    /// Panics if the positions in the log contradict each other. Takes constant time.
    pub(crate) fn check_invariants(&self) {
        self.log().check_invariants();
        let (commit, applied) = (self.commit().0, self.raw.raft.raft_log.applied);
        let base = self.log().base().0.0;
        assert!(base <= commit, "uncommitted entries were removed");
        // Only followers can wait for entries that are read back from the disk.
        assert!(self.log().memory_start().0 <= applied.max(base) + 1);
        assert!(self.last_change <= self.searched && self.searched <= commit);
        assert!(self.durable.1 <= commit);
        assert!(self.commit_sent <= commit);
        if let Some((number, _)) = self.unsynced.front() {
            assert!(*number > self.durable.0, "a durable write still waits");
        }
        if let Some(index) = self.installing {
            assert!(self.has_state && index.0 <= commit);
        }
        if self.role() == Role::Leader {
            assert!(self.has_installed_state(), "a leader has no state");
            assert!(!self.is_learner(), "a leader is no voter");
        }
    }

    /// Panics if this member takes back its term or its vote. That could elect two leaders.
    pub(super) fn check_promise(&self) {
        let ((term, vote), raft) = (self.last_vote, &self.raw.raft);
        assert!(raft.term >= term, "the term went back");
        if raft.term == term && vote != 0 {
            assert_eq!(raft.vote, vote, "a second vote in term {term}");
        }
    }

    /// Panics if `work` would leave a log from which this member cannot restart safely.
    pub(super) fn check_ready(&self, work: &Ready) {
        let (raft, log) = (&self.raw.raft, self.log());
        assert_eq!(
            self.last_vote,
            (raft.term, raft.vote),
            "a vote is not written"
        );
        assert!(self.commit() <= log.last().0);
        let has_data = !work.entries.is_empty() || work.snapshot.is_some();
        if has_data || work.vote.is_some() {
            assert!(work.hard_state.is_some(), "the commit index is not written");
        }
        // A committed change of the configuration is durable, or on its way to the disk.
        let recorded = self.unsynced.back().map_or(self.durable.1, |write| write.1);
        assert!(recorded >= self.last_change, "a change is not recorded");
        // Elections compare logs by their last term.
        debug_assert!(work.entries.is_sorted_by_key(|entry| entry.term));
        if let Some(last) = work.entries.last() {
            assert!(last.term <= raft.term, "an entry of a future term");
            assert_eq!(last.index, log.last().0.0);
        }
        self.check_early_messages(&work.messages);
    }

    /// Panics if one of `messages`, which do not wait for a sync, promises something.
    pub(super) fn check_early_messages(&self, messages: &[Message]) {
        for message in messages {
            assert!(
                self.last_vote_number <= self.durable.0,
                "the term is not durable"
            );
            let kind = message.get_msg_type();
            if self.role() != Role::Leader {
                assert_eq!(kind, MessageType::MsgHeartbeatResponse);
                // The leader takes its commit index as durable: see `is_change_confirmed`.
                assert!(self.durable.1 >= self.last_change);
            }
            if cfg!(debug_assertions) && kind == MessageType::MsgAppend {
                self.check_append(message);
            }
        }
    }

    /// The sender's side of the checks with which a follower opens an append.
    fn check_append(&self, append: &Message) {
        for (index, entry) in (append.index + 1..).zip(&append.entries) {
            assert_eq!(entry.index, index, "an append has a gap");
            assert!((append.log_term..=append.term).contains(&entry.term));
        }
        assert!(append.commit <= self.commit().0);
        if append.entries.len() > 1 {
            let bytes: u64 = append.entries.iter().map(entry_bytes).sum();
            assert!(bytes <= self.append_bytes_max, "an append is too long");
        }
    }
}
