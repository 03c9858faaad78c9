//! The wire format of Raft messages, and their validation.
//!
//! raft-rs trusts its messages: it panics on an unknown enum number, a read request without an
//! entry or a contradictory configuration. A decoded [`RaftMessage`] is therefore converted to
//! raft's own `Message` only by [`RaftMessage::open`], which refuses everything that no correct
//! node sends. [`admit`] checks what also depends on the receiver's state; the replica calls it
//! right before `step`.
//!
//! `MsgPropose` and `MsgTransferLeader` are neither sent nor accepted, although raft-rs knows them:
//! these requests are sent as forwarded requests (and raft-rs 0.7.0 panics when a follower that
//! knows a leader receives a `MsgTransferLeader`). Negative priorities are refused too, because a
//! node with term zero would panic on them.
//!
//! The contents of a snapshot are never part of a Raft message: `Snapshot.data` is an encoded
//! [`SnapshotFile`], with which the receiver fetches the file over a separate connection.

#[cfg(test)]
mod tests;

use base::types::{GroupId, NodeId};
use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType,
    Snapshot, SnapshotMetadata,
};
use raft::{RawNode, Storage};
use std::collections::BTreeSet;

/// Greatest accepted term, index or id: far above any real one, and far from an overflow in
/// raft-rs.
const NUMBER_MAX: u64 = 1 << 62;

/// Longest context of a message or read request, bytes.
const CONTEXT_LEN_MAX: usize = 4 << 10;

/// Maximum number of members in each list of a snapshot's configuration.
const MEMBERS_LEN_MAX: usize = 1024;

#[derive(Clone, PartialEq, prost::Message)]
pub struct RaftMessage {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// Number of raft's message type.
    #[prost(int32, tag = "2")]
    pub kind: i32,
    /// Id of the sender.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// Id of the receiver.
    #[prost(uint64, tag = "4")]
    pub to: u64,
    /// Term of the sender.
    #[prost(uint64, tag = "5")]
    pub term: u64,
    /// Term of the entry at `index`.
    #[prost(uint64, tag = "6")]
    pub log_term: u64,
    /// Index before the first of `entries`, or the index that a response refers to.
    #[prost(uint64, tag = "7")]
    pub index: u64,
    /// Consecutive entries.
    #[prost(message, repeated, tag = "8")]
    pub entries: Vec<WireEntry>,
    /// Commit index of the sender.
    #[prost(uint64, tag = "9")]
    pub commit: u64,
    /// Term of the entry at `commit`.
    #[prost(uint64, tag = "10")]
    pub commit_term: u64,
    #[prost(message, optional, tag = "11")]
    pub snapshot: Option<WireSnapshot>,
    /// Set by a follower that needs a snapshot at this index or later.
    #[prost(uint64, tag = "12")]
    pub request_snapshot: u64,
    /// True if the response is a rejection.
    #[prost(bool, tag = "13")]
    pub reject: bool,
    /// Index from which the leader should continue after a rejection.
    #[prost(uint64, tag = "14")]
    pub reject_hint: u64,
    /// Id of a read request, or the kind of campaign.
    #[prost(bytes = "bytes", tag = "15")]
    pub context: Bytes,
    /// Priority of a candidate.
    #[prost(int64, tag = "16")]
    pub priority: i64,
    /// True if the sender refuses writes because its disk is nearly full, so it should not become
    /// leader. Not a field of raft: the transport sets and reads it.
    #[prost(bool, tag = "17")]
    pub read_only: bool,
}

/// The wire format of a log entry.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WireEntry {
    /// Number of raft's entry type.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    /// Term of the leader that created the entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Position in the log.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The command or membership change.
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
    /// Additional data of the proposer.
    #[prost(bytes = "bytes", tag = "5")]
    pub context: Bytes,
}

/// The wire format of a snapshot's metadata.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WireSnapshot {
    /// Last entry in the snapshot.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Term of that entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Voters as of `index`.
    #[prost(uint64, repeated, tag = "3")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    pub learners: Vec<u64>,
    /// Voters of the outgoing configuration during a joint phase.
    #[prost(uint64, repeated, tag = "5")]
    pub voters_outgoing: Vec<u64>,
    /// Outgoing voters that will become learners.
    #[prost(uint64, repeated, tag = "6")]
    pub learners_next: Vec<u64>,
    /// True if raft ends the joint phase by itself.
    #[prost(bool, tag = "7")]
    pub auto_leave: bool,
    /// The file to fetch.
    #[prost(message, optional, tag = "8")]
    pub file: Option<SnapshotFile>,
}

/// The content of `Snapshot.data`: identifies the file to fetch, in place of the state itself.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SnapshotFile {
    /// Size of the file, bytes.
    #[prost(uint64, tag = "1")]
    pub size: u64,
    /// Checksum of the contents (xxh3-64).
    #[prost(fixed64, tag = "2")]
    pub checksum: u64,
}

impl SnapshotFile {
    /// Converts to the `data` of a raft snapshot.
    pub fn to_data(self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// Converts from the `data` of a raft snapshot.
    pub fn from_data(data: &[u8]) -> Result<Self, Invalid> {
        Self::decode(data).map_err(|_| Invalid::Snapshot("the file is missing"))
    }
}

/// The reason why a message is refused. A correct peer never causes one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error("unknown message type {0}")]
    UnknownType(i32),
    /// A type that is only valid within a node.
    #[error("a {0:?} must not be sent between nodes")]
    NotForWire(MessageType),
    /// Sender or receiver do not match the connection.
    #[error("received a message from {from} to {to} on the connection from {peer} to {me}")]
    WrongEnds {
        /// Sender in the message.
        from: u64,
        /// Receiver in the message.
        to: u64,
        /// The peer at the other end of the connection.
        peer: NodeId,
        me: NodeId,
    },
    /// A number is out of range.
    #[error("{field} is out of range: {value}")]
    Number { field: &'static str, value: u64 },
    /// The terms contradict each other.
    #[error("invalid term {term} in a {kind:?} with log term {log_term}")]
    Term {
        kind: MessageType,
        /// Term of the message.
        term: u64,
        /// Term of the entry that it refers to.
        log_term: u64,
    },
    /// An entry is invalid or out of order.
    #[error("invalid entry {position} in the message: {why}")]
    Entry {
        /// Position in the message, from zero.
        position: usize,
        why: &'static str,
    },
    #[error("invalid snapshot: {0}")]
    Snapshot(&'static str),
    /// A field is missing, or not allowed for the type.
    #[error("a {kind:?} {why}")]
    Shape {
        kind: MessageType,
        why: &'static str,
    },
    /// The leader expects entries on this node that it does not have.
    #[error(
        "the leader expects entry {commit} in this node's log, but the log ends at {last}: this node has lost entries"
    )]
    LostEntries {
        /// Commit index in the message.
        commit: u64,
        /// Last entry in this node's log.
        last: u64,
    },
    #[error(
        "the leader's entry {0} conflicts with the one this node has committed: a disk has lost \
         writes, or was restored from an old copy"
    )]
    Diverged(u64),
}

/// Converts `message` of `group` to the wire format. Payloads are shared, not copied.
pub fn to_wire(group: GroupId, message: &Message) -> Result<RaftMessage, Invalid> {
    message_type(message.msg_type)?;
    let snapshot = message.snapshot.as_ref().map(snapshot_to_wire);
    Ok(RaftMessage {
        group: group.0,
        kind: message.msg_type,
        from: message.from,
        to: message.to,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.entries.iter().map(entry_to_wire).collect(),
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot: snapshot.transpose()?,
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context.clone(),
        priority: message.priority,
        read_only: false,
    })
}

fn entry_to_wire(entry: &Entry) -> WireEntry {
    WireEntry {
        kind: entry.entry_type,
        term: entry.term,
        index: entry.index,
        data: entry.data.clone(),
        context: entry.context.clone(),
    }
}

fn snapshot_to_wire(snapshot: &Snapshot) -> Result<WireSnapshot, Invalid> {
    let metadata = snapshot.get_metadata();
    let members = metadata.get_conf_state();
    Ok(WireSnapshot {
        index: metadata.index,
        term: metadata.term,
        voters: members.voters.clone(),
        learners: members.learners.clone(),
        voters_outgoing: members.voters_outgoing.clone(),
        learners_next: members.learners_next.clone(),
        auto_leave: members.auto_leave,
        file: Some(SnapshotFile::from_data(&snapshot.data)?),
    })
}

impl RaftMessage {
    /// Validates the message and its endpoints, and converts it to raft's type.
    pub fn open(self, peer: NodeId, me: NodeId) -> Result<Message, Invalid> {
        let (from, to) = (self.from, self.to);
        if from != peer.0 || to != me.0 || from == 0 || to == 0 || from == to {
            return Err(Invalid::WrongEnds { from, to, peer, me });
        }
        self.try_into()
    }

    /// Checks the range of numbers, because raft-rs adds to them.
    fn check_numbers(&self) -> Result<(), Invalid> {
        let numbers = [
            ("from", self.from),
            ("to", self.to),
            ("term", self.term),
            ("log_term", self.log_term),
            ("index", self.index),
            ("commit", self.commit),
            ("commit_term", self.commit_term),
            ("request_snapshot", self.request_snapshot),
            ("reject_hint", self.reject_hint),
        ];
        match numbers.into_iter().find(|(_, value)| *value > NUMBER_MAX) {
            Some((field, value)) => Err(Invalid::Number { field, value }),
            None => Ok(()),
        }
    }

    /// Checks that no term is greater than the message's own, and that only read requests have no
    /// term.
    fn check_terms(&self, kind: MessageType) -> Result<(), Invalid> {
        let has_term = self.term > 0;
        let ordered = self.log_term <= self.term && self.commit_term <= self.term;
        let fits = match kind {
            MessageType::MsgReadIndex => !has_term && ordered,
            // Index 0 is before the start of the log. Every other index belongs to an entry with a
            // term.
            MessageType::MsgAppend => {
                has_term && ordered && (self.index == 0) == (self.log_term == 0)
            }
            _ => has_term && ordered,
        };
        if fits {
            return Ok(());
        }
        let (term, log_term) = (self.term, self.log_term);
        Err(Invalid::Term {
            kind,
            term,
            log_term,
        })
    }

    /// True for an append, and for a rejected pre-vote with a context: in that, a member without
    /// state sends entries to a candidate that has requested them.
    fn may_have_log_entries(&self) -> bool {
        let is_rejection =
            self.kind == MessageType::MsgRequestPreVoteResponse as i32 && self.reject;
        self.kind == MessageType::MsgAppend as i32 || (is_rejection && !self.context.is_empty())
    }

    /// Checks which fields are set, by message type.
    fn check_shape(&self, kind: MessageType) -> Result<(), Invalid> {
        let wrong = |why| Err(Invalid::Shape { kind, why });
        let is_read = matches!(
            kind,
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
        );
        if is_read && !matches!(self.entries.as_slice(), [entry] if is_read_request(entry)) {
            return wrong("needs exactly one request id");
        }
        if !is_read && !self.may_have_log_entries() && !self.entries.is_empty() {
            return wrong("has entries");
        }
        if (kind == MessageType::MsgSnapshot) != self.snapshot.is_some() {
            return wrong("has an unexpected snapshot, or lacks a required one");
        }
        if self.context.len() > CONTEXT_LEN_MAX {
            return wrong("has a context that is too long");
        }
        if self.priority < 0 {
            return wrong("has a negative priority");
        }
        Ok(())
    }
}

/// True for the single entry of a read request or its response.
fn is_read_request(entry: &WireEntry) -> bool {
    !entry.data.is_empty()
        && entry.data.len() <= CONTEXT_LEN_MAX
        && entry.kind == EntryType::EntryNormal as i32
}

/// The message type, if it may be sent between nodes.
fn message_type(number: i32) -> Result<MessageType, Invalid> {
    let kind = MessageType::try_from(number).map_err(|_| Invalid::UnknownType(number))?;
    match kind {
        MessageType::MsgAppend
        | MessageType::MsgAppendResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgSnapshot
        | MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgTimeoutNow
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse => Ok(kind),
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader => Err(Invalid::NotForWire(kind)),
    }
}

impl TryFrom<RaftMessage> for Message {
    type Error = Invalid;

    /// Performs all checks of [`RaftMessage::open`] except that of the endpoints.
    fn try_from(wire: RaftMessage) -> Result<Message, Invalid> {
        let kind = message_type(wire.kind)?;
        wire.check_numbers()?;
        wire.check_terms(kind)?;
        wire.check_shape(kind)?;
        if wire.may_have_log_entries() {
            check_entries(&wire)?;
        }
        let snapshot = wire
            .snapshot
            .map(|snapshot| snapshot_from_wire(snapshot, wire.term))
            .transpose()?;
        Ok(Message {
            msg_type: wire.kind,
            to: wire.to,
            from: wire.from,
            term: wire.term,
            log_term: wire.log_term,
            index: wire.index,
            entries: wire.entries.into_iter().map(entry_from_wire).collect(),
            commit: wire.commit,
            commit_term: wire.commit_term,
            snapshot,
            request_snapshot: wire.request_snapshot,
            reject: wire.reject,
            reject_hint: wire.reject_hint,
            context: wire.context,
            deprecated_priority: 0,
            priority: wire.priority,
        })
    }
}

/// Checks that the entries follow the message's index without a gap, and that terms never decrease
/// nor exceed the message's term.
fn check_entries(wire: &RaftMessage) -> Result<(), Invalid> {
    let (mut index, mut term) = (wire.index, wire.log_term);
    for (position, entry) in wire.entries.iter().enumerate() {
        let wrong = |why| Err(Invalid::Entry { position, why });
        if entry.index != index + 1 {
            return wrong("its index does not follow the previous one");
        }
        if entry.term == 0 || entry.term < term || entry.term > wire.term {
            return wrong(
                "its term is lower than the previous one or higher than that of the message",
            );
        }
        if !is_valid_payload(entry) {
            return wrong("unknown type or invalid membership change");
        }
        (index, term) = (entry.index, entry.term);
    }
    Ok(())
}

/// True if the entry's type is known and raft-rs can apply a membership change in it without a
/// panic.
fn is_valid_payload(entry: &WireEntry) -> bool {
    let known = |kind: i32, id: u64| {
        ConfChangeType::try_from(kind).is_ok() && (1..=NUMBER_MAX).contains(&id)
    };
    match EntryType::try_from(entry.kind) {
        Err(_) => false,
        Ok(EntryType::EntryNormal) => true,
        Ok(EntryType::EntryConfChange) => ConfChange::decode(entry.data.clone())
            .is_ok_and(|change| known(change.change_type, change.node_id)),
        Ok(EntryType::EntryConfChangeV2) => {
            ConfChangeV2::decode(entry.data.clone()).is_ok_and(|change| {
                let steps = &change.changes;
                (0..=2).contains(&change.transition)
                    && steps.len() <= MEMBERS_LEN_MAX
                    && steps
                        .iter()
                        .all(|step| known(step.change_type, step.node_id))
            })
        }
    }
}

/// Copies the bytes of the entry: it stays in the log for long, and a slice would keep the whole
/// receive buffer alive.
fn entry_from_wire(wire: WireEntry) -> Entry {
    Entry {
        entry_type: wire.kind,
        term: wire.term,
        index: wire.index,
        data: Bytes::copy_from_slice(&wire.data),
        context: Bytes::copy_from_slice(&wire.context),
        sync_log: false,
    }
}

/// Converts the snapshot, if its position and configuration are valid.
fn snapshot_from_wire(wire: WireSnapshot, message_term: u64) -> Result<Snapshot, Invalid> {
    if !(1..=NUMBER_MAX).contains(&wire.index) || !(1..=message_term).contains(&wire.term) {
        return Err(Invalid::Snapshot("its position is out of range"));
    }
    let Some(file) = wire.file.filter(|file| file.size > 0) else {
        return Err(Invalid::Snapshot("the file is missing"));
    };
    let (index, term) = (wire.index, wire.term);
    let conf_state = members_from_wire(wire)?;
    Ok(Snapshot {
        data: file.to_data(),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(conf_state),
            index,
            term,
        }),
    })
}

/// Converts the configuration, if raft-rs can restore it: raft-rs panics on one that it would not
/// produce itself.
fn members_from_wire(wire: WireSnapshot) -> Result<ConfState, Invalid> {
    let voters = id_set(&wire.voters)?;
    let learners = id_set(&wire.learners)?;
    let outgoing = id_set(&wire.voters_outgoing)?;
    let next = id_set(&wire.learners_next)?;
    let joint = !outgoing.is_empty();
    let contradicts = voters.is_empty()
        || !learners.is_disjoint(&voters)
        || !learners.is_disjoint(&outgoing)
        || !next.is_disjoint(&voters)
        || !next.is_subset(&outgoing)
        || (wire.auto_leave && !joint);
    if contradicts {
        return Err(Invalid::Snapshot("its members contradict each other"));
    }
    Ok(ConfState {
        voters: wire.voters,
        learners: wire.learners,
        voters_outgoing: wire.voters_outgoing,
        learners_next: wire.learners_next,
        auto_leave: wire.auto_leave,
    })
}

/// The ids as a set, if each is in range and unique.
fn id_set(ids: &[u64]) -> Result<BTreeSet<u64>, Invalid> {
    let set: BTreeSet<u64> = ids.iter().copied().collect();
    let possible = |id: &u64| (1..=NUMBER_MAX).contains(id);
    if ids.len() > MEMBERS_LEN_MAX || set.len() != ids.len() || !set.iter().all(possible) {
        return Err(Invalid::Snapshot(
            "its members are out of range, repeated or too many",
        ));
    }
    Ok(set)
}

/// Checks `message` against the state of the receiving node, right before `step`.
///
/// raft-rs panics if a leader of the current term expects this log to have committed entries that
/// are missing here. A correct leader expects that only of a node that has lost entries which it
/// had acknowledged. raft-rs also lets a snapshot replace the last committed entry, and confirms
/// committed entries without comparing them, so two histories would merge. The caller decides what
/// to do with such a node (it must not vote).
pub fn admit<S: Storage>(message: &Message, node: &RawNode<S>) -> Result<(), Invalid> {
    if message.term < node.raft.term {
        return Ok(());
    }
    let log = &node.raft.raft_log;
    if message.msg_type == MessageType::MsgSnapshot as i32 {
        let offered = message.get_snapshot().get_metadata();
        // Term 0: the log does not know the entry.
        let differs = |term: u64| term != 0 && term != offered.term;
        if offered.index == log.committed && log.term(offered.index).is_ok_and(differs) {
            return Err(Invalid::Diverged(offered.index));
        }
    }
    if message.msg_type == MessageType::MsgAppend as i32 {
        let entries = message
            .entries
            .iter()
            .map(|entry| (entry.index, entry.term));
        let known_term = |index: u64| log.term(index).ok().filter(|term| *term != 0);
        let positions = std::iter::once((message.index, message.log_term)).chain(entries);
        for (index, term) in positions.take_while(|(index, _)| *index <= log.committed) {
            let differs = match known_term(index) {
                Some(own) => term != 0 && term != own,
                // The entry was trimmed, but terms never decrease along a log.
                None => known_term(log.committed).is_some_and(|latest| term > latest),
            };
            if differs {
                return Err(Invalid::Diverged(index));
            }
        }
    }
    let last = log.last_index();
    if message.msg_type == MessageType::MsgHeartbeat as i32 && message.commit > last {
        let commit = message.commit;
        return Err(Invalid::LostEntries { commit, last });
    }
    Ok(())
}

/// Lets a heartbeat commit only entries that are known to be its sender's.
///
/// A heartbeat names no term for its commit index: the leader relies on what this node has
/// acknowledged. A disk from an old snapshot may have other entries there. A log that ends in the
/// leader's term is a prefix of the leader's log, and any other one commits with the next append.
pub fn limit_commit<S: Storage>(message: &mut Message, node: &RawNode<S>) {
    let log = &node.raft.raft_log;
    if message.msg_type == MessageType::MsgHeartbeat as i32 && log.last_term() != message.term {
        message.commit = message.commit.min(log.committed);
    }
}
