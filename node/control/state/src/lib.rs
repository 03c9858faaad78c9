//! The replicated state machine. Pure: log entries in, writes and outcomes out.
//!
//! The state consists of keys with versions and revisions as in etcd, leases, client sessions,
//! members, the configuration, and the fleet (services, tasks, workers). All of it is stored in an
//! ordered map of bytes, accessed through [`base::view::View`]. Nothing is kept in memory between
//! batches, so the records are the whole state, and two replicas that applied the same entries hold
//! the same bytes.
//!
//! ```text
//! Batch::new(&view)? -> apply(entry) -> Outcome, ..., finish() -> Writes -> store.write(writes)
//! ```
//!
//! Reading order: [`command`], commands and outcomes; `keys` and `record`, the stored records;
//! `apply`, applying an entry; `kv`, `txn`, `lease`, `session`, `conf`,
//! `compact`, [`level`] and `fleet_commands`, one kind of command each; [`read()`] and
//! [`history()`], queries. [`restart()`] makes the state of one cluster the beginning of another.
//! [`site`]: a standby follows a primary.
//!
//! Invariants:
//! - A command that changes a key takes the next revision; other commands take none.
//! - A rejection is an ordinary [`command::Outcome`], the same on every replica. A
//!   [`base::view::Error`] means that this replica's store is broken; the command may have
//!   succeeded elsewhere. No input makes this crate panic.
//! - An entry changes at most [`CHANGES_MAX`] keys, and the size of its outcome is bounded: no
//!   command can exhaust the memory of the replicas.
//! - Nothing depends on a clock, on this node's knobs, or on how entries are grouped into batches.
//! - For every event in history whose previous record is still readable, that record is in history
//!   too.
//! - The state hash is the wrapping sum of a digest of every record except the applied position
//!   ([`base::view::full_hash`]).

mod apply;
pub mod cluster;
pub mod command;
mod compact;
mod conf;
mod fleet_commands;
mod keys;
mod kv;
mod lease;
pub mod level;
mod read;
mod record;
mod restart;
mod scans;
mod select;
mod session;
pub mod site;
#[cfg(test)]
mod tests;
mod txn;

pub use apply::{Batch, Entry};
pub use cluster::{ClusterCommand, ClusterState, ControlCommand};
pub use conf::{ConfEntry, Genesis, MemberChange, genesis, member, members};
pub use fleet_commands::is_readable;
pub use lease::{lease, lease_keys, leases};
pub use read::{HistoryQuery, PREVIOUS_BYTES_MAX, ReadError, WatchBatch, history, read};
pub use record::{Lease, Meta, meta};
pub use restart::{Gaps, Restart, Restarted, first_member_after, restart};
pub use txn::{Access, TXN_DEPTH_MAX};

pub use keys::is_history;

/// The key that exists while nodes are being restarted or upgraded.
pub const RESTART_LOCK: &str = "seaworthy/cluster-restart";

/// Longest key, bytes. The API has a lower limit.
pub const KEY_BYTES_MAX: usize = 16 << 10;
/// Longest value, bytes.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of keys that one entry changes. A command that would change more is rejected, or
/// executed partially and reports that. Part of the replicated state machine: all replicas must use
/// the same number.
pub const CHANGES_MAX: usize = 10_000;
/// Maximum bytes of records that one entry deletes from ranges and leases. The record that exceeds
/// it is still deleted.
const REMOVED_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes of records in one outcome, unless it holds a single record.
const RESULT_BYTES_MAX: usize = 4 << 20;
