//! The inputs of a [`Replica`](super::Replica), and the effects that follow from them.

use crate::message::SnapshotFile;
use crate::raft;
use crate::state_machine::{Applied, Committed, StateMachine};
use ::raft::eraftpb::{ConfChange, Entry, HardState, Message};
use base::journal::Event;
use base::time::Instant;
use base::types::{Consistency, Index, NodeId, Role, Term};
use std::time::Duration;
use store::snapshot;

/// Identifies a request of the host. Never reused while the node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// What a group with a log of its own uses of the disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskReport {
    /// Size of the state. The next snapshot has about as many bytes.
    pub state_bytes: u64,
    /// The entry of the log's snapshot mark.
    pub marked: Index,
    /// Bytes of the log on disk after that entry.
    pub log_bytes: u64,
    /// True if the log must not become long.
    pub is_short: bool,
}

/// An input of a replica.
pub enum Input<M: StateMachine> {
    /// One tick of the profile's clock.
    Tick,
    /// Messages from a peer, in the order in which they were sent.
    Messages {
        from: NodeId,
        messages: Vec<Message>,
        /// True if the sender refuses writes because its disk is nearly full.
        read_only: bool,
    },
    /// Messages to this peer were lost.
    Unreachable(NodeId),
    /// The node of this peer was restarted, or is silent. Only groups that may be quiet need it.
    PeerLost(NodeId),
    /// Starts an election now, unless this member knows a leader.
    Campaign,
    /// See [`Core::force_sole_voter`](crate::raft::core::Core::force_sole_voter).
    ForceSoleVoter(Term),
    /// Proposes a command.
    Propose {
        /// None if nobody waits for the answer.
        request: Option<RequestId>,
        command: Vec<u8>,
        /// After this time the request fails with an unknown outcome.
        deadline: Instant,
    },
    /// Proposes a configuration change.
    ProposeChange {
        /// None if nobody waits for the answer.
        request: Option<RequestId>,
        change: ConfChange,
        deadline: Instant,
    },
    /// Asks when the applied state is recent enough for a read.
    Read {
        request: RequestId,
        consistency: Consistency,
        deadline: Instant,
    },
    /// Takes the next work from Raft. Repeat it until there are no effects.
    Advance,
    /// Everything up to the write with this number is durable.
    Persisted(u64),
    /// The state machine has completed a task.
    Applied(Applied<M>),
    /// Entries from `first` on were read for followers; empty if that failed.
    EntriesRead { first: Index, entries: Vec<Entry> },
    /// Entries from this one on cannot be read now: memory or file descriptors ran out.
    EntriesNotRead(Index),
    /// Memory is short: the replica keeps only entries in memory that it needs itself.
    ReleaseMemory,
    /// Answers configuration changes that are confirmed. For the end of a turn.
    AnswerChanges,
    /// No append has carried the commit index to the followers for a while.
    SendCommit,
    /// Fails requests whose time is over, or whose requester has given up. Regularly.
    Expire { abandoned: Vec<RequestId> },
    /// Transfers leadership to this member. Except in the control group, only if it is up to date.
    Transfer(NodeId),
    /// This leader cannot serve clients: transfers leadership if there is a better member.
    YieldLeadership { reason: &'static str },
    /// Snapshot files that exist at startup, newest first.
    FoundSnapshots(Vec<snapshot::Meta>),
    /// Takes a snapshot now.
    TakeSnapshot,
    /// Disk space is short: removes the older snapshot and the log that it needs, if the newest is
    /// intact.
    FreeSpace,
    /// The disk was checked. Regularly, and only for a group with a log of its own.
    DiskChecked(DiskReport),
    /// Entries of this group keep old segments of the node's log alive, which has `log_bytes`.
    LogHeld { log_bytes: u64 },
    /// A snapshot was written, or not.
    SnapshotTaken(Result<snapshot::Meta, TakeSnapshotError>),
    /// The newest snapshot file was verified. Unknown if it could not be read now.
    SnapshotVerified {
        index: Index,
        is_corrupt: Option<bool>,
    },
    /// This snapshot could not be read for a follower.
    SnapshotUnreadable(Index),
    /// A snapshot that a leader has offered was fetched, or not.
    SnapshotFetched { message: Message, is_here: bool },
    /// The state machine has failed and is empty now. This member must not lead. After the pause it
    /// requests the state from the leader.
    LoseState { pause: Duration },
    /// Ends that pause.
    RequestState,
    /// A follower requests a snapshot file.
    SnapshotRequested { by: NodeId, index: Index },
    /// A part of a snapshot file was read for a follower.
    SnapshotProgress {
        to: NodeId,
        at: Instant,
        /// True after the last part.
        is_complete: bool,
    },
    /// Removes the snapshot file for followers: none of them reads it, and its space is needed.
    WithdrawSnapshot,
    /// Gives up transfers without progress, and takes a snapshot that a follower needs. Regularly.
    CheckSnapshots,
    /// Fails all requests: the node ends, or was removed.
    FailRequests,
}

/// Why no snapshot was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeSnapshotError {
    /// The disk has no space for another file.
    NoSpace,
    /// Another reason; a later attempt may succeed.
    Failed,
}

/// What the host must do.
pub enum Effect<M: StateMachine> {
    /// Record an event in the journal.
    Record(Event),
    /// Send messages to peers.
    Send(Vec<Message>),
    /// Make this durable, then report [`Input::Persisted`].
    Persist(Write),
    /// Read entries from `first` to `last` from the log on disk, or as many as fit into a few
    /// messages, then report [`Input::EntriesRead`].
    ReadEntries { first: Index, last: Index },
    /// Queue a committed entry for the state machine. Its results return as [`Input::Applied`].
    Apply(Committed),
    /// Queue the fetched snapshot at this index for the state machine.
    Install(Index),
    /// Queue a request for the state at this point, for a snapshot.
    Freeze,
    /// Tell the owner of the group.
    Notify(Notice<M>),
    /// Write the state to a snapshot file. Keep the files at `held`, which are being sent.
    WriteSnapshot { view: M::View, held: Vec<Index> },
    /// Verify the snapshot file with this index and term.
    VerifySnapshot(Index, Term),
    /// Fetch the snapshot file that the leader `from` offers with `message`.
    FetchSnapshot {
        from: NodeId,
        file: SnapshotFile,
        message: Message,
        /// Remove the complete files after this entry, before any other file is completed.
        unused_after: Index,
    },
    /// If the fetch still waits for its turn, fetch the file of this later offer instead.
    UpdateOffer {
        from: NodeId,
        file: SnapshotFile,
        message: Message,
    },
    /// Remove snapshot files except the newest `keep`, those at `held`, and those after `newest`.
    RemoveSnapshots {
        keep: usize,
        newest: Index,
        held: Vec<Index>,
    },
    /// Record in the log on disk that a snapshot file covers entries up to here.
    MarkSnapshot(Index, Term),
    /// Remove entries up to here from the log on disk.
    ReleaseLog(Index),
    /// This node has lost entries that it had acknowledged, or has committed ones that the leader
    /// lacks. It must send nothing more, and never use its log again.
    Exclude(crate::message::Invalid),
    /// End the node: an invariant is violated.
    Fail(String),
}

/// What the owner of a group learns from its replica.
pub enum Notice<M: StateMachine> {
    /// The state has changed.
    Changed(M::Changes),
    /// Role, term or leader have changed.
    RoleChanged {
        before: (Role, Term, NodeId),
        now: (Role, Term, NodeId),
    },
    /// Raft refused a proposal. Nothing was proposed.
    Refused(Option<RequestId>, raft::core::Error),
    /// The answer to a proposal.
    Response(RequestId, Response<M::Outcome>),
    /// The applied state is recent enough for these reads.
    ReadsReady(Vec<RequestId>),
    /// The read was not possible in time.
    ReadFailed(RequestId, Failure),
}

/// Data of a replica that must become durable.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Write {
    /// Increases with each write of the replica.
    pub number: u64,
    /// Index and term of a snapshot that replaces the log, before `entries`.
    pub snapshot: Option<(Index, Term)>,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
}

/// The answer to a proposal.
#[derive(Clone, Debug, PartialEq)]
pub enum Response<Outcome> {
    /// The entry was applied.
    Applied {
        /// Result of the command.
        outcome: Option<Outcome>,
        /// Time since the proposal.
        took: Duration,
    },
    /// The configuration change is applied, and confirmed by a majority.
    Confirmed,
    Failed(Failure),
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Another entry has taken the place of the proposal, which can never commit.
    Superseded,
    /// A snapshot covers the index of the proposal: it is unknown whether it was executed.
    Covered,
    /// No majority has confirmed the request in time. The outcome of a proposal is unknown.
    TimedOut,
    /// The configuration change is made, but no majority has confirmed it.
    Unconfirmed,
    /// The node ends, or was removed. The outcome of a proposal is unknown.
    Ended,
}
