//! What a Raft group replicates: [`StateMachine`], and the entries and results that pass between it
//! and its replica.

use base::types::{GroupId, Index, Revision, Term};
use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry};
use std::path::{Path, PathBuf};
use std::time::Duration;
use store::snapshot;
use store::snapshot::SnapshotInfo;

/// Index and term of the last entry in a state, and the configuration there.
pub type Position = ((Index, Term), ConfState);

/// The replicated state of a group.
///
/// It runs on an I/O thread, so its methods may block on the disk. Equal entries must lead to equal
/// states on all nodes: no clock, no random numbers. An error of the control group ends the node,
/// an error of another group ends only this node's replica of it.
pub trait StateMachine: Sized + Send + 'static {
    /// Result of a command, for the requester.
    type Outcome: Send + 'static;
    /// Everything else that the owner of the group learns from a batch.
    type Changes: Default + Send + 'static;
    /// A question of the owner that is answered in the order of the log.
    type Question: Send + 'static;
    /// The state at one moment.
    type View: Send + 'static;

    /// True if the machine saves its state itself, as far as [`Applied::durable`] says. Then a
    /// snapshot file is written only when a follower needs one.
    const SAVES_STATE: bool = false;

    /// The least time between two batches of a follower. If nobody waits for its state, it can
    /// apply many small entries at once, and need not wake a thread for each.
    const FOLLOWER_PAUSE: Duration = Duration::ZERO;

    /// Loads what the machine has saved itself, and returns its position; none if there is nothing.
    /// Called once, before everything else. Unless the log has all entries of the group, a missing
    /// state cannot be rebuilt: then the machine must leave its other files as they are.
    fn load_saved(&mut self, _is_log_whole: bool) -> Result<Option<Position>, LoadError> {
        Ok(None)
    }

    /// Applies committed entries as one atomic batch. Entries that do not fit into it are returned
    /// in [`Applied::rest`].
    fn apply(&mut self, entries: Vec<Committed>) -> Result<Applied<Self>, String>;

    /// Replaces the state by the contents of a snapshot file. After a shortage there may be no
    /// state until a retry succeeds.
    fn install(&mut self, file: &Path) -> Result<Applied<Self>, String>;

    /// Returns the current state in [`Applied::view`]. Later entries do not change it.
    fn freeze(&mut self) -> Result<Applied<Self>, String>;

    /// Answers a question of the owner in [`Applied::changes`]. A machine that saves its state
    /// itself does that now.
    fn answer(&mut self, question: Self::Question) -> Result<Applied<Self>, String>;

    /// Writes a view to a snapshot file, in parallel with later entries.
    fn write(view: &Self::View, target: &SnapshotTarget) -> Result<SnapshotInfo, snapshot::Error>;
}

/// Why a machine cannot load what it has saved.
#[derive(Debug)]
pub enum LoadError {
    /// No disk space, memory or file descriptor: try again later.
    Shortage(String),
    /// The state is corrupt or missing.
    Lost(String),
}

/// Where and how to write a snapshot file.
pub struct SnapshotTarget {
    pub dir: PathBuf,
    pub group: GroupId,
    /// Wall clock, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Disk space that must stay free, bytes.
    pub spare: u64,
}

/// A committed entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    pub entry: Entry,
    /// The configuration from this entry on, if it is a configuration change.
    pub conf: Option<ConfState>,
}

/// An applied entry.
#[derive(Clone, Debug)]
pub struct AppliedEntry<Outcome> {
    pub index: Index,
    pub term: Term,
    /// Identifies the entry to its proposer.
    pub context: Bytes,
    /// Result of the command; none for empty entries and configuration changes.
    pub outcome: Option<Outcome>,
    /// Digest of the entry's payload.
    pub entry_hash: u64,
    /// Digest of the state after the entry.
    pub state_hash: u64,
    /// Revision after the entry; zero if the state has none.
    pub revision: Revision,
    /// The configuration from this entry on, if it is a configuration change.
    pub conf: Option<ConfState>,
}

/// Result of one task of a state machine.
pub struct Applied<M: StateMachine> {
    /// Applied entries, in order.
    pub entries: Vec<AppliedEntry<M::Outcome>>,
    /// Entries that did not fit into the batch.
    pub rest: Vec<Committed>,
    /// Why no entry was applied, or why the snapshot was not installed: disk space, memory or file
    /// descriptors ran out. The host ignores all other fields except `rest` and `unanswered`, and
    /// tries the same task again after a pause.
    pub shortage: Option<String>,
    /// The question that must be asked again after a shortage.
    pub unanswered: Option<M::Question>,
    /// The snapshot that was installed.
    pub installed: Option<snapshot::Meta>,
    /// The state for a snapshot, if requested.
    pub view: Option<M::View>,
    pub changes: M::Changes,
    /// Index and term of the last applied entry.
    pub position: (Index, Term),
    /// Last entry that the state would still contain after a crash. The log on disk keeps all later
    /// entries. None if a crash loses the state, so that it must be rebuilt from a snapshot.
    pub durable: Option<Index>,
    /// About the size of a snapshot, if the machine saves its state itself; otherwise zero.
    pub saved_bytes: u64,
    /// Digest of the state.
    pub state_hash: u64,
}

impl<M: StateMachine> Default for Applied<M> {
    fn default() -> Self {
        Applied {
            entries: Vec::new(),
            rest: Vec::new(),
            shortage: None,
            unanswered: None,
            installed: None,
            view: None,
            changes: M::Changes::default(),
            position: (Index(0), Term(0)),
            durable: None,
            saved_bytes: 0,
            state_hash: 0,
        }
    }
}
