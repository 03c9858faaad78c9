//! Consensus: [`Core`], a pure state machine around raft-rs, over an in-memory [`Log`].
//!
//! ```text
//!   inputs                     Core                        Ready (data)
//!   tick, step(message) ──▶ raft-rs RawNode ──▶ messages to send immediately
//!   propose, read_index                         records to make durable, then `persisted(number)`
//!   change, transfer                            messages to send after that
//!   persisted(number) ──▶                       entries to apply in order, then `applied(index)`
//!   applied(index)    ──▶                       read states, role changes
//! ```
//!
//! The core never awaits, reads no clock and draws its election timeouts from a random stream that
//! it is given. [`crate::replica`] turns its work into effects, and reports to the core what is
//! done.
//!
//! # Pitfalls of raft-rs 0.7 and how each is avoided
//!
//! - *`read_index` is silently dropped* if the leader has not committed in its term, or a follower
//!   has no leader. The replica waits until neither is the case
//!   ([`Core::can_read_index`](core::Core::can_read_index)), repeats its requests in each new term,
//!   and repeats lost ones after `knobs.read_retry` (test `a_lost_read_index_request_is_repeated`),
//!   always with a new context.
//! - *Read contexts must never repeat* (as in etcd issue 20418). A context is a nonce of this start
//!   and a counter.
//! - *Ids must never be reused* (raft-rs issue 571): ids come from a counter in the replicated
//!   state. A node that returns to a group with its id follows the rules of `replica::rejoin`.
//! - *`step` panics on unknown enum numbers*: `wire` converts and validates every message before it
//!   reaches the core.
//! - *Proposals vanish when a leader loses its role*: the replica keeps them, and responds when an
//!   entry is applied at their index.
//! - *Election timeouts are drawn from process entropy*: [`Core`] replaces them after each
//!   transition by a draw from its own stream.
//! - *A configuration takes effect when its entry is applied*, so a node must never start with one
//!   that is two changes old. Therefore the commit index is written with every batch of entries and
//!   with every committed change, and the next change waits until this one is confirmed
//!   ([`Core::is_change_confirmed`]; `docs/internals/decisions/membership-changes.md`).
//! - *A single voter sends appends before its new term is durable*: [`Core`] holds them back.
//! - *A leader that applies its own removal panics* at its next commit: it steps down first.
//! - *A node panics if it campaigns while it installs a snapshot*, or if it wins as the only voter
//!   before its log is synced: it waits.
//! - *Two members whose election timeouts end together reject each other*: the one with the higher
//!   id yields.
//! - *A request for a snapshot outlives its term*, and replaces all acknowledgements: it is dropped
//!   before the next leader's first message, and its entry is acknowledged again.
//! - *A former leader forwards read requests* in the name of the requester, and the next leader
//!   rejects them: they are dropped.
//! - *`batch_append` merges all entries that may be in flight* into one append, whatever
//!   `max_size_per_msg` is: the append is split again. It also adds entries to an empty append that
//!   they do not follow: index and term are corrected.
//! - *Fixes after 0.7.0*: 557 (a follower's next index could fall to its match index or below: the
//!   leader then repeats an entry that the follower already has; costs a message, loses nothing),
//!   530 (an unbounded scan for configuration changes at campaign: bounded here by the snapshot
//!   triggers), 543 (upper bound of `applied`: asserted in [`Core::applied`]).
//!
//! # What may overlap
//!
//! A leader sends entries while it still writes them itself (Raft thesis 10.2.1): its own copy of
//! an entry counts only after `persisted`. A follower's responses wait for the sync. A batch is
//! applied while the next one is written.

mod appends;
mod context;
pub mod core;
pub mod log;
mod progress;
mod ready;
#[cfg(test)]
mod tests;

pub use self::core::{Core, Ready, Settings};
pub use self::log::Log;
