//! The work of a core.

use base::types::{Index, NodeId, Term};
use raft::ReadState;
use raft::eraftpb::{Entry, HardState, Message, Snapshot};

/// Everything that must be done after an input, as data.
#[derive(Default)]
pub struct Ready {
    /// Number to pass to [`super::Core::persisted`] once `entries`, `hard_state` and `snapshot` are
    /// durable.
    pub number: u64,
    /// Messages that may be sent immediately.
    pub messages: Vec<Message>,
    /// Messages that must wait until this `Ready` is durable.
    pub persisted_messages: Vec<Message>,
    /// Entries to append to the WAL (already in the core's log).
    pub entries: Vec<Entry>,
    /// Hard state to write: with every batch of entries, with a new term or vote, and when a
    /// configuration change became committed.
    pub hard_state: Option<HardState>,
    /// A snapshot that replaces state and log, before `entries`.
    pub snapshot: Option<Snapshot>,
    /// Entries to apply, in order.
    pub committed: Vec<Entry>,
    /// Responses to read-index requests.
    pub reads: Vec<ReadState>,
    /// Term and candidate of a vote that becomes binding with this `Ready`.
    pub vote: Option<(Term, NodeId)>,
    /// True if role, term or leader changed.
    pub role_changed: bool,
    /// First index of the log that was replaced.
    pub truncated: Option<Index>,
}

impl Ready {
    /// True if something must become durable before [`super::Core::persisted`].
    pub fn must_persist(&self) -> bool {
        !self.entries.is_empty() || self.hard_state.is_some() || self.snapshot.is_some()
    }
}
