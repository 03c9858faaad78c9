//! Keys with versions and revisions as in etcd, their history, and leases. Pure.
//!
//! They are records in an ordered map of bytes ([`base::view`]). Nothing is kept in memory between
//! batches.
//!
//! Reading order: [`command`], commands and results; `keys` and [`record`], the stored records;
//! `batch`, one command and its limits; `change`, `txn` with `scans`, `lease` and `compact`, one
//! kind of command each; [`read()`] with `select`, and [`history()`], queries; [`site`], the copy
//! on a standby; `invariants`, what holds between the records.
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
mod invariants;
mod keys;
mod lease;
mod read;
pub mod record;
mod scans;
mod select;
pub mod site;
mod txn;

pub use batch::{Abort, Batch, CommandContext, Usage, refuse};
pub use invariants::check_invariants;
pub use lease::{lease, lease_keys, leases};
pub use read::{
    HistoryQuery, PREVIOUS_BYTES_MAX, ReadBudget, ReadError, TXN_READ_BUDGET, WatchBatch, history,
    read,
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
pub const CHANGES_MAX: usize = base::types::KEY_CHANGES_MAX;

/// Maximum bytes of records that one entry deletes from ranges and leases. The record that exceeds
/// it is still deleted.
const REMOVED_BYTES_MAX: usize = 64 << 20;

/// Maximum bytes of records in one outcome, unless it holds a single record.
pub const RESULT_BYTES_MAX: usize = 4 << 20;
