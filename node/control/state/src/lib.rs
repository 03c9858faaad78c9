//! The replicated state machine. Pure: log entries in, writes and outcomes out.
//!
//! The state consists of keys and leases ([`kv`]), client sessions, members, the configuration, and
//! the [`ClusterState`] with services, topics and access. All of it is stored in an ordered map of
//! bytes, accessed through [`base::view::View`]. The records are the whole state, and two replicas
//! that applied the same entries hold the same bytes.
//!
//! ```text
//! Batch::new(&view)? -> apply(entry) -> Outcome, ..., finish() -> Writes -> store.write(writes)
//! ```
//!
//! Reading order: [`command`], commands and outcomes; `keys` and `record`, the stored records;
//! `apply`, applying an entry; `session`, `conf`, [`level`], [`site`] and `cluster_commands`, one
//! kind of command each; [`cluster`], the part that is also in memory. [`restart()`] makes the
//! state of one cluster the beginning of another.
//!
//! Invariants:
//! - A rejection is an ordinary [`command::Outcome`], the same on every replica. A
//!   [`base::view::Error`] means that this replica's store is broken; the command may have
//!   succeeded elsewhere. No input makes this crate panic.
//! - Nothing depends on a clock, on this node's knobs, or on how entries are grouped into batches.
//! - The state hash is the wrapping sum of a digest of every record except the applied position
//!   ([`base::view::full_hash`]).

mod apply;
pub mod cluster;
mod cluster_commands;
pub mod command;
mod conf;
mod keys;
pub mod level;
mod record;
mod restart;
mod session;
pub mod site;
#[cfg(test)]
mod tests;

pub use apply::{Batch, Entry};
pub use cluster::{ClusterCommand, ClusterState, ControlCommand};
pub use cluster_commands::is_readable;
pub use conf::{ConfEntry, Genesis, MemberChange, genesis, genesis_at_level, member, members};
pub use record::{Meta, meta};
pub use restart::{Gaps, Restart, Restarted, first_member_after, restart};
