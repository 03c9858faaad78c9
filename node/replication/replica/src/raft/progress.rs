//! How far the members of a group are, as their leader knows.

use base::types::Index;

/// Maximum number of entries that a learner may lag behind when it becomes a voter.
const CAUGHT_UP_LAG: u64 = 100;

/// Replication progress of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Last entry that the member is known to have.
    pub matched: Index,
    /// Next entry to send.
    pub next: Index,
    /// True if the member was recently in contact.
    pub active: bool,
    /// Snapshot that was sent to the member and is not confirmed yet.
    pub snapshot: Option<Index>,
    /// The member has lost its state, and needs a snapshot at this entry or later; zero if not.
    pub requested: Index,
}

impl Progress {
    /// Whether a member could become a voter: it responds and has nearly all entries up to `last`.
    pub fn has_caught_up(&self, last: Index) -> bool {
        self.active && self.matched.0 + CAUGHT_UP_LAG >= last.0 && self.matched.0 > 0
    }
}
