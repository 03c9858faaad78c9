//! Keys with versions and revisions as in etcd, their history, and leases. Pure.
//!
//! They are records in an ordered map of bytes ([`base::view`]). Nothing is kept in memory between
//! batches, except for a cache of readers ([`KeyCounts`]).
//!
//! Each value is stored once, in the event that wrote it. An index without values leads from a key
//! and a revision to that event.
//!
//! Reading order: [`command`], commands and results; `keys` and [`record`], the stored records;
//! `index`, the keys at a revision; `batch`, one command and its limits; `change`, `txn` with
//! `scans`, `lease` and `compact`, one kind of command each; [`namespace`], the keys of one
//! built-in service; `read`, queries; [`site`], the copy on a standby; `invariants`, what holds
//! between the records.
//!
//! Invariants:
//! - A command that changes a key takes the next revision; other commands take none.
//! - An entry changes at most [`CHANGES_MAX`] keys, and the size of its outcome is bounded: no
//!   command can exhaust the memory of the replicas.
//! - For every event in history whose previous record is still readable, that record is in history
//!   too.
//!
//! Not here: entries, sessions and members (crate `state`).

mod batch;
mod change;
pub mod command;
mod compact;
mod index;
mod invariants;
mod keys;
mod lease;
pub mod namespace;
mod read;
pub mod record;
mod scans;
pub mod site;
#[cfg(test)]
mod tests;
mod txn;

pub use batch::{Abort, Batch, CommandContext, TXN_READ_BUDGET, Usage, refuse};
pub use index::ReadBudget;
pub use invariants::check_invariants;
pub use lease::{lease, lease_keys, leases};
pub use read::{
    CountReader, Cursor, HistoryQuery, KeyCounts, PREVIOUS_BYTES_MAX, RangeCursor, ReadError,
    TxnCursor, WatchBatch, history, read,
};
pub use record::Lease;
pub use txn::{Access, TXN_DEPTH_MAX};

/// The key that exists while nodes are being restarted or upgraded.
pub const RESTART_LOCK: &str = "seaworthy/cluster-restart";

/// Longest key, bytes. The API has a lower limit.
pub const KEY_BYTES_MAX: usize = 16 << 10;

/// Longest value, bytes.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// Maximum number of keys that one entry changes. A command that would change more is rejected, or
/// executed partially and reports that. Part of the replicated state machine: all replicas must use
/// the same number.
pub const CHANGES_MAX: usize = 250_000;

/// Maximum total length of these keys, bytes. Their values do not count: a deletion reads none.
pub const CHANGED_KEY_BYTES_MAX: usize = 32 << 20;

/// Maximum bytes of records in one outcome, unless it holds a single record.
pub const RESULT_BYTES_MAX: usize = 4 << 20;
