//! Append, sync, send, apply, respond: the order in which a replica carries out the work of Raft.
//!
//! - *A leader sends entries while it writes them itself* (Raft thesis 10.2.1): its own sync and
//!   those of the followers run in parallel. Its own copy counts for the majority only after
//!   [`Input::Persisted`](super::Input::Persisted).
//! - *A follower acknowledges entries after its sync*, and a vote is sent after it is durable: both
//!   are binding. These messages wait in [`Unsynced`].
//! - *Entries are applied when they are committed and durable here.*
//! - *A requester gets its response after its entry is applied*, so that it can read its own write
//!   on this node.
//! - *A slow log does not fill the memory.* The member refuses appends, and keeps only the newest
//!   of the messages that wait. Raft repeats both. Heartbeats are handled as always.

use super::{Effect, MEMORY_SHARE, Notice, Replica, Write};
use crate::raft::Ready;
use crate::state_machine::{Applied, Committed, StateMachine};
use base::journal::Event;
use base::time::Instant;
use base::types::{Index, NodeId, Term};
use raft::ReadState;
use raft::eraftpb::{ConfChange, Entry, EntryType, Message, MessageType};

/// Maximum number of empty writes that a member queues during one sync. They only keep its messages
/// in order, and each heartbeat causes one, so a stalled disk would pile them up.
pub(super) const EMPTY_WRITES_MAX: usize = 256;

/// A write that is not durable yet, and the messages that must not be sent before it is.
pub(super) struct Unsynced {
    /// Number of the write.
    number: u64,
    messages: Vec<Message>,
    /// Last entry of the write.
    last: Option<(Index, Term)>,
    /// Term and candidate of a vote.
    vote: Option<(Term, NodeId)>,
}

impl Unsynced {
    /// Adds a message, replacing earlier ones of the same kind to the same member. An
    /// acknowledgement of a lower index than one that is already held is dropped instead.
    fn replace_message(&mut self, message: Message) {
        // A pre-vote response that offers entries differs from a plain rejection only in its
        // context.
        let kind = |held: &Message| (held.to, held.msg_type, held.reject, held.context.is_empty());
        let is_ack = message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject;
        let is_higher = |held: &Message| {
            kind(held) == kind(&message) && held.term == message.term && held.index > message.index
        };
        if is_ack && self.messages.iter().any(is_higher) {
            return;
        }
        self.messages.retain(|held| kind(held) != kind(&message));
        self.messages.push(message);
    }
}

impl<M: StateMachine> Replica<M> {
    /// Reports whether too many entries, of any group, wait for the log on disk.
    pub fn set_log_behind(&mut self, is_behind: bool) {
        self.is_log_behind = is_behind;
    }

    /// Whether `message` is an append that the leader must send again, because the log is behind.
    /// Each group gets one append for each sync, so that busy groups cannot starve another one.
    pub(super) fn must_refuse(&self, message: &Message) -> bool {
        self.is_log_behind
            && message.get_msg_type() == MessageType::MsgAppend
            && !message.entries.is_empty()
            && self.core.has_unsynced_entries()
    }

    /// Takes the next work from Raft, if there is any.
    pub(super) fn advance(&mut self, now: Instant) {
        // One read-index request covers all reads that have queued up since the last one.
        if self.core.can_read_index()
            && let Some(context) = self.reads.start_request(now)
        {
            self.core.read_index(context);
        }
        // The disk is stalled and the queue of writes is full. Keep serving heartbeats and reads,
        // but merge held messages into the last write, so that memory stays bounded.
        if self.empty_writes >= EMPTY_WRITES_MAX
            && let Some(last) = self.unsynced.back_mut()
            && let Some(ready) = self.core.ready_without_write()
        {
            assert!(!ready.must_persist() && ready.committed.is_empty());
            for message in ready.persisted_messages {
                last.replace_message(message);
            }
            self.send(ready.messages);
            if !ready.reads.is_empty() {
                self.quiet.set_busy(now);
                self.confirm_reads(ready.reads, now);
            }
        } else if self.core.has_ready() {
            let ready = self.core.ready();
            self.process_ready(ready, now);
        }
    }

    fn confirm_reads(&mut self, reads: Vec<ReadState>, now: Instant) {
        for read in reads {
            self.reads
                .confirmed(&read.request_ctx, Index(read.index), now);
        }
        // The state may already be at the confirmed index, and then no apply would follow to
        // release these reads.
        self.reads.applied(self.applied.0, &mut self.effects);
    }

    /// Carries out a `Ready`, in the order that safety requires.
    fn process_ready(&mut self, mut ready: Ready, now: Instant) {
        // `on_persisted` releases everything up to a number, so the numbers must increase.
        assert!(
            self.unsynced
                .back()
                .is_none_or(|last| last.number < ready.number)
        );
        if !ready.must_persist() {
            self.empty_writes += 1;
            ready.persisted_messages.shrink_to_fit();
        }
        // Heartbeats alone do not count as work; otherwise a group could never become quiet.
        let is_settled = ready.committed.is_empty() && ready.reads.is_empty();
        if ready.must_persist() || ready.role_changed || !is_settled {
            self.quiet.set_busy(now);
        }
        // These messages promise nothing about this node's disk, so they need not wait for the
        // write. Sending first lets the followers sync in parallel with the leader.
        self.send(ready.messages);
        let group = self.group;
        if let Some(from) = ready.truncated {
            // A new leader may overwrite only uncommitted entries (leader completeness, Raft paper
            // 5.4). Anything else means that an acknowledged write is lost.
            assert!(
                from > self.commit_recorded,
                "a committed entry was replaced"
            );
            self.record(Event::Truncated { group, from });
        }
        if ready.role_changed {
            self.on_role_changed(now);
        }
        let mut snapshot = None;
        if let Some(offered) = &ready.snapshot {
            let meta = offered.get_metadata();
            snapshot = Some((Index(meta.index), Term(meta.term)));
            self.on_snapshot_accepted(ready.number, Index(meta.index));
        }
        self.confirm_reads(ready.reads, now);
        let last = ready.entries.last();
        // Votes and acknowledgements wait for the sync. If they left now and the node lost power,
        // it could vote twice in one term, or forget an entry that the leader has counted as
        // replicated. Even an empty write is queued: its messages may depend on an earlier one.
        self.unsynced.push_back(Unsynced {
            number: ready.number,
            messages: ready.persisted_messages,
            last: last.map(|entry| (Index(entry.index), Term(entry.term))),
            vote: ready.vote,
        });
        self.effects.push(Effect::Persist(Write {
            number: ready.number,
            snapshot,
            entries: ready.entries,
            hard_state: ready.hard_state,
        }));
        // A member without state has nothing to apply them to. The snapshot that it has requested
        // will contain them.
        if self.core.has_state() {
            for entry in ready.committed {
                self.apply(entry);
            }
        }
        let commit = self.core.commit();
        if commit > self.commit_recorded {
            self.commit_recorded = commit;
            self.record(Event::Committed {
                group,
                index: commit,
            });
        }
    }

    /// Hands a committed entry to the state machine. A configuration change takes effect in Raft
    /// here, and not when it is appended as in the Raft thesis (4.1).
    fn apply(&mut self, entry: Entry) {
        debug_assert!(
            Index(entry.index) > self.applied.0,
            "an entry is applied twice"
        );
        debug_assert!(Index(entry.index) <= self.core.commit());
        let conf = if entry.get_entry_type() == EntryType::EntryNormal {
            None
        } else {
            let index = entry.index;
            // The entry is committed, so it cannot be skipped: this member would go on with a
            // different membership than the others.
            let Ok(change) = <ConfChange as prost::Message>::decode(entry.data.clone()) else {
                return self.fail(format!("entry {index} is not a valid configuration change"));
            };
            self.track_removal(&change);
            match self.core.apply_change(&change) {
                Ok(conf) => Some(conf),
                Err(error) => return self.fail(format!("entry {index}: {error}")),
            }
        };
        self.effects.push(Effect::Apply(Committed { entry, conf }));
    }

    /// Everything up to the write with this number is durable: sends what waited for it.
    pub(super) fn on_persisted(&mut self, number: u64) {
        // A number from another group, or from an earlier replica, would release messages too
        // early.
        let newest = self.unsynced.back().map_or(0, |write| write.number);
        assert!(number <= newest, "write {number} does not wait for a sync");
        let group = self.group;
        self.empty_writes = 0;
        let (mut messages, mut last) = (Vec::new(), None);
        while let Some(unsynced) = self
            .unsynced
            .pop_front_if(|unsynced| unsynced.number <= number)
        {
            if let Some((term, candidate)) = unsynced.vote {
                self.record(Event::Voted {
                    group,
                    term,
                    candidate,
                });
            }
            messages.extend(unsynced.messages);
            last = unsynced.last.or(last);
        }
        if let Some((index, term)) = last {
            self.record(Event::Persisted { group, index, term });
        }
        // Queue the installation first. The call below lets Raft return the entries that follow the
        // snapshot, and they must be applied on top of it.
        while let Some(index) = self.snapshots.installs.next(number) {
            self.effects.push(Effect::Install(index));
        }
        // Only now does a leader's own copy of these entries count towards the quorum.
        self.core.persisted(number);
        self.send(messages);
    }

    /// The state machine has completed a task: responds to the proposals and reads that waited for
    /// it.
    pub(super) fn on_applied(&mut self, applied: Applied<M>, now: Instant) {
        if cfg!(debug_assertions) {
            self.check_applied(&applied);
        }
        let group = self.group;
        self.state_hash = applied.state_hash;
        self.durable = applied.durable;
        self.saved_bytes = applied.saved_bytes;
        if let Some(meta) = &applied.installed {
            self.record(Event::SnapshotInstalled {
                group,
                index: meta.index,
                state_hash: applied.state_hash,
            });
            self.applied = applied.position;
            self.core.installed(meta.index);
            self.on_snapshot_installed(meta, now);
        }
        for entry in applied.entries {
            self.record(Event::Applied {
                group,
                index: entry.index,
                term: entry.term,
                entry_hash: entry.entry_hash,
                state_hash: entry.state_hash,
                revision: entry.revision,
            });
            if let Some(conf) = &entry.conf {
                self.record(Event::MembershipChanged {
                    group,
                    index: entry.index,
                    voters: conf.voters.iter().copied().map(NodeId).collect(),
                    learners: conf.learners.iter().copied().map(NodeId).collect(),
                });
            }
            self.proposals.applied(entry, now, &mut self.effects);
        }
        self.applied = applied.position;
        self.notify(Notice::Changed(applied.changes));
        self.core.applied(self.applied.0);
        self.core
            .release_entries(self.knobs.snapshot_log_bytes / MEMORY_SHARE);
        self.reads.applied(self.applied.0, &mut self.effects);
        if let Some(view) = applied.view {
            self.write_snapshot(view, now);
        }
        // The log can shrink only up to a state that survives a crash: either the one that the
        // machine saves itself, or a snapshot.
        if M::SAVES_STATE {
            self.trim_saved(now);
        } else {
            self.take_snapshot_if_due(now);
        }
    }

    /// Panics if the state machine has skipped or repeated an entry, or reports a wrong position.
    fn check_applied(&self, applied: &Applied<M>) {
        assert!(applied.shortage.is_none(), "the host repeats such a task");
        if let Some(meta) = &applied.installed {
            assert_eq!((meta.index, meta.term), applied.position);
        }
        if let Some(last) = applied.entries.last() {
            assert_eq!((last.index, last.term), applied.position);
        }
        // A state that is lost, or about to be replaced, may be anywhere.
        if !self.core.has_installed_state() {
            return;
        }
        assert!(applied.position.0 >= self.applied.0, "the state went back");
        // The log is trimmed up to the durable index, so a value that is too high would lose
        // entries.
        assert!(applied.durable <= Some(applied.position.0));
        for (index, entry) in (self.applied.0.0 + 1..).zip(&applied.entries) {
            assert_eq!(entry.index.0, index, "entries are applied in order");
        }
    }

    fn on_role_changed(&mut self, now: Instant) {
        let role = (self.core.role(), self.core.term(), self.core.leader());
        let before = std::mem::replace(&mut self.role, role);
        assert!(role.1 >= before.1, "the term went back");
        assert!(role.0 != base::types::Role::Leader || role.2 == self.id);
        if before == role {
            return;
        }
        self.notify(Notice::RoleChanged { before, now: role });
        self.record(Event::RoleChanged {
            group: self.group,
            role: role.0,
            term: role.1,
            leader: role.2,
        });
        // A new leader knows nothing of the read-index requests that its predecessor received.
        if before.1 != role.1 {
            self.reads.retry_all();
        }
        if before.0 == base::types::Role::Leader {
            self.last_leader_contact = now;
        }
    }

    fn send(&mut self, mut messages: Vec<Message>) {
        // The receiver closes the connection if a message claims to come from another node.
        debug_assert!(messages.iter().all(|message| message.from == self.id.0));
        debug_assert!(messages.iter().all(|message| message.to != self.id.0));
        if !self.core.has_installed_state() {
            // Tell the leader that this member has no state and so cannot take over. raft-rs
            // ignores `reject` in a heartbeat response, which leaves the field free for this.
            for message in &mut messages {
                message.reject |= message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            }
        }
        if !messages.is_empty() {
            self.effects.push(Effect::Send(messages));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The indexes of the messages that still wait after all of `messages` were added.
    fn kept(kind: MessageType, reject: bool, messages: &[(u64, u64, &'static str)]) -> Vec<u64> {
        let mut unsynced = Unsynced {
            number: 1,
            messages: Vec::new(),
            last: None,
            vote: None,
        };
        for &(term, index, context) in messages {
            let mut message = Message {
                term,
                index,
                reject,
                context: context.into(),
                ..Message::default()
            };
            message.set_msg_type(kind);
            unsynced.replace_message(message);
        }
        unsynced
            .messages
            .iter()
            .map(|message| message.index)
            .collect()
    }

    #[test]
    fn the_rejection_of_a_pre_vote_does_not_replace_an_offer_of_entries() {
        let messages = [(1, 7, "offer"), (1, 0, ""), (1, 8, "offer"), (1, 0, "")];
        let kind = MessageType::MsgRequestPreVoteResponse;
        assert_eq!(kept(kind, true, &messages), [8, 0]);
    }

    #[test]
    fn the_highest_acknowledgement_of_a_term_stays() {
        let kind = MessageType::MsgAppendResponse;
        let messages = [(1, 95, ""), (1, 100, ""), (1, 90, "")];
        assert_eq!(kept(kind, false, &messages), [100]);
        assert_eq!(kept(kind, true, &messages), [90]);
        assert_eq!(kept(kind, false, &[(1, 100, ""), (2, 90, "")]), [90]);
    }
}
