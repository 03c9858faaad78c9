//! Recovery from the permanent loss of a quorum, like etcd's `--force-new-cluster`.

use super::Core;
use base::types::{Role, Term};
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};

impl Core {
    /// Commits this member's whole log, followed by the removal of all other members, in a term
    /// above `after`. Entries that only they have are lost, so none of them may ever return with
    /// its log. Repeat the call until this member leads: the log may add further members.
    ///
    /// The entries arrive as if a leader had sent them. So they are written, applied and replayed
    /// after a crash like all others.
    pub fn force_sole_voter(&mut self, after: Term) {
        let (raft, conf) = (&self.raw.raft, self.configuration());
        let log = &raft.raft_log;
        if self.role() == Role::Leader || !self.may_campaign() || log.applied < log.committed {
            return;
        }
        let members = conf.voters.iter().chain(&conf.learners).copied();
        let others: Vec<u64> = members.filter(|id| *id != raft.id).collect();
        let Some(&from) = others.first() else { return };
        let term = raft.term.max(after.0) + 1;
        // This member may not know of its promotion, or its log may end with its removal.
        let mut changes = vec![(ConfChangeType::AddNode, raft.id)];
        changes.extend(others.iter().map(|id| (ConfChangeType::RemoveNode, *id)));
        let mut append = Message {
            from,
            to: raft.id,
            term,
            index: log.last_index(),
            log_term: log.last_term(),
            commit: log.last_index() + changes.len() as u64,
            ..Message::default()
        };
        append.set_msg_type(MessageType::MsgAppend);
        for (index, (kind, node_id)) in (append.index + 1..).zip(changes) {
            let mut change = ConfChange {
                node_id,
                ..ConfChange::default()
            };
            change.set_change_type(kind);
            let mut entry = Entry {
                index,
                term,
                data: prost::Message::encode_to_vec(&change).into(),
                ..Entry::default()
            };
            entry.set_entry_type(EntryType::EntryConfChange);
            append.entries.push(entry);
        }
        self.step(append);
    }
}
