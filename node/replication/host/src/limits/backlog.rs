//! How far the states of groups are behind their logs, and what a node refuses because of that.
//!
//! The control group has limits of its own, so that no other group can delay it. All other groups
//! share one budget: [`Backlogs`] counts what they use together.

use base::knobs::Knobs;
use base::types::{GroupId, Term};
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeMap;

/// Size of the log in memory at which a follower refuses entries, as a multiple of the size that
/// forces a snapshot. The leader sends them again.
const LOG_SNAPSHOTS_MAX: u64 = 2;

/// How far the state is behind the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Entries that wait until they are applied.
    pub len: usize,
    /// Payload bytes of these entries.
    pub bytes: u64,
    /// Size of the log in memory, bytes.
    pub log_bytes: u64,
    /// The part of it in members without state, which cannot release it.
    pub(crate) stateless_bytes: u64,
}

impl Backlog {
    /// The backlog of a member that installs a snapshot. Its entries wait for minutes, so they use
    /// the memory of members without state, and not the budget that commands need.
    pub(crate) fn while_installing(self) -> Backlog {
        Backlog {
            len: 0,
            bytes: 0,
            log_bytes: self.log_bytes,
            stateless_bytes: self.log_bytes,
        }
    }

    /// Whether new commands are accepted.
    pub fn accepts_commands(self, knobs: &Knobs) -> bool {
        self.len < knobs.apply_backlog_max && self.bytes < knobs.snapshot_log_bytes
    }

    /// Whether members without state accept more entries.
    pub(crate) fn has_stateless_memory(self, knobs: &Knobs) -> bool {
        self.stateless_bytes <= knobs.snapshot_log_bytes
    }

    /// Whether Raft receives `message`.
    pub fn accepts_message(self, knobs: &Knobs, message: &Message) -> bool {
        let has_entries = is_for_log(message) && !message.entries.is_empty();
        let is_long = self.log_bytes > knobs.snapshot_log_bytes * LOG_SNAPSHOTS_MAX;
        !has_entries || !is_long || self.accepts_commands(knobs)
    }
}

/// Whether the entries of `message` are for the log: those of a leader, or of a member without
/// state for a candidate.
pub(crate) fn is_for_log(message: &Message) -> bool {
    use MessageType::{MsgAppend, MsgRequestPreVoteResponse};
    matches!(
        message.get_msg_type(),
        MsgAppend | MsgRequestPreVoteResponse
    )
}

/// Whether a member that installs a snapshot, and has no memory for entries, receives `message`.
/// Its log ends in `last_term`. It accepts the first entries of a new leader, which may need this
/// member to commit them, and serves no read before that.
pub(crate) fn accepts_while_installing(message: &Message, last_term: Term) -> bool {
    let begins_term = |term| term == message.term && term > last_term.0;
    message.get_msg_type() != MessageType::MsgAppend
        || (message.entries.last()).is_none_or(|last| begins_term(last.term))
}

/// The backlogs of all groups that share a budget.
#[derive(Debug, Default)]
pub(crate) struct Backlogs {
    groups: BTreeMap<GroupId, Backlog>,
    total: Backlog,
}

impl Backlogs {
    /// Sets the backlog of `group`.
    pub(crate) fn set(&mut self, group: GroupId, backlog: Backlog) {
        self.remove(group);
        self.groups.insert(group, backlog);
        self.total.len += backlog.len;
        self.total.bytes += backlog.bytes;
        self.total.log_bytes += backlog.log_bytes;
        self.total.stateless_bytes += backlog.stateless_bytes;
    }

    pub(crate) fn remove(&mut self, group: GroupId) {
        if let Some(backlog) = self.groups.remove(&group) {
            self.total.len -= backlog.len;
            self.total.bytes -= backlog.bytes;
            self.total.log_bytes -= backlog.log_bytes;
            self.total.stateless_bytes -= backlog.stateless_bytes;
        }
    }

    /// What all groups use together.
    pub(crate) fn total(&self) -> Backlog {
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::Entry;

    fn message(kind: MessageType, entries: usize) -> Message {
        let mut message = Message {
            entries: vec![Entry::default(); entries],
            ..Message::default()
        };
        message.set_msg_type(kind);
        message
    }

    #[test]
    fn a_node_that_is_behind_accepts_messages_but_no_commands() {
        let knobs = Knobs::default();
        let backlog = Backlog {
            len: 200_000,
            bytes: 0,
            log_bytes: knobs.snapshot_log_bytes,
            stateless_bytes: 0,
        };
        assert!(!backlog.accepts_commands(&knobs));
        for kind in [
            MessageType::MsgHeartbeat,
            MessageType::MsgHeartbeatResponse,
            MessageType::MsgAppendResponse,
            MessageType::MsgRequestVote,
        ] {
            assert!(
                backlog.accepts_message(&knobs, &message(kind, 0)),
                "{kind:?}"
            );
        }
        assert!(backlog.accepts_message(&knobs, &message(MessageType::MsgAppend, 3)));
    }

    #[test]
    fn appends_are_refused_when_the_log_in_memory_is_too_long() {
        let knobs = Knobs::default();
        let append = message(MessageType::MsgAppend, 1);
        let mut backlog = Backlog {
            len: knobs.apply_backlog_max,
            bytes: 0,
            log_bytes: knobs.snapshot_log_bytes * LOG_SNAPSHOTS_MAX + 1,
            stateless_bytes: 0,
        };
        assert!(!backlog.accepts_message(&knobs, &append));
        assert!(backlog.accepts_message(&knobs, &message(MessageType::MsgAppend, 0)));
        // A log that is long for another reason, such as a snapshot that cannot be written, does
        // not block appends.
        backlog.len = 0;
        assert!(backlog.accepts_message(&knobs, &append));
        // A few large entries fill the memory like many small ones.
        (backlog.len, backlog.bytes) = (64, knobs.snapshot_log_bytes);
        assert!(!backlog.accepts_message(&knobs, &append));
        assert!(!backlog.accepts_commands(&knobs));
    }

    #[test]
    fn groups_share_one_budget() {
        let backlog = |len, log_bytes| Backlog {
            len,
            bytes: 10,
            log_bytes,
            stateless_bytes: log_bytes,
        };
        let mut backlogs = Backlogs::default();
        backlogs.set(GroupId(1), backlog(5, 100));
        backlogs.set(GroupId(2), backlog(6, 300));
        backlogs.set(GroupId(1), backlog(7, 200));
        assert_eq!((backlogs.total().len, backlogs.total().bytes), (13, 20));
        assert_eq!(backlogs.total().log_bytes, 500);
        let knobs = Knobs {
            snapshot_log_bytes: 400,
            ..Knobs::default()
        };
        assert!(!backlogs.total().has_stateless_memory(&knobs));
        backlogs.remove(GroupId(2));
        backlogs.remove(GroupId(2));
        assert_eq!(backlogs.total(), backlog(7, 200));
    }

    #[test]
    fn a_member_that_installs_accepts_only_the_first_entries_of_a_leader() {
        let accepts = |entry_term, last_term| {
            let mut append = message(MessageType::MsgAppend, 1);
            (append.term, append.entries[0].term) = (3, entry_term);
            accepts_while_installing(&append, Term(last_term))
        };
        assert!(accepts(3, 2));
        assert!(!accepts(3, 3) && !accepts(2, 2));
        let empty = message(MessageType::MsgAppend, 0);
        assert!(accepts_while_installing(&empty, Term(3)));
    }
}
