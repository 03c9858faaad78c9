//! What a member can do while earlier writes wait for a slow log.

use super::{Core, correct_appends};
use crate::raft::Ready;
use base::types::Role;
use raft::eraftpb::{Message, MessageType};

impl Core {
    /// Whether the log has entries that are not durable yet.
    pub fn has_unsynced_entries(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted < log.last_index()
    }

    /// Takes the next work if it consists only of messages and reads. It has no number, because
    /// raft-rs would keep a record of it until the log has caught up. Its `persisted_messages` must
    /// wait for the previous `Ready`.
    pub fn ready_without_write(&mut self) -> Option<Ready> {
        let messages = std::mem::take(&mut self.raw.raft.msgs);
        let reads = std::mem::take(&mut self.raw.raft.read_states);
        if self.raw.has_ready() || (self.role(), self.term(), self.leader()) != self.reported {
            (self.raw.raft.msgs, self.raw.raft.read_states) = (messages, reads);
            return None;
        }
        // The rules of `Core::ready`. Term, vote and commit index are those of its last call.
        let is_vote_durable = self.last_vote_number <= self.durable.0;
        let may_leave = |message: &Message| {
            let is_response = message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            is_vote_durable
                && (self.role() == Role::Leader || is_response && self.responds_before_sync())
        };
        let messages = correct_appends(messages, self.log(), self.append_bytes_max);
        let (messages, persisted_messages): (Vec<_>, _) = messages.into_iter().partition(may_leave);
        self.check_early_messages(&messages);
        self.track_commit_broadcast(&messages);
        Some(Ready {
            messages,
            persisted_messages,
            reads,
            ..Ready::default()
        })
    }
}
