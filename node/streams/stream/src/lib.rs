//! The state of streams: partitions, consumer groups and their offsets. Pure.
//!
//! Replicated state, changed only by commands in a log:
//! - [`partition`]: offsets, leader epochs and producers of one partition, and how far it is
//!   compacted ([`compaction`]) and in remote storage ([`remote`]);
//! - [`offsets`]: the offsets that consumer groups have committed;
//! - [`transactions`]: the transaction coordinator; [`isolation`]: transactions in a partition.
//!
//! State of a leader, which writes its changes to the log:
//! - [`group`]: the members of consumer groups, and who reads which partitions.
//!
//! [`backup`]: a partition in a backup, and its first state after a restore.
//! [`follow`]: the copy of a partition on a standby site; [`cut`]: where it takes over.
//!
//! [`topics`] has the rules for names and settings of topics, [`error`] the error codes. Which
//! topics there are is part of the fleet (`TOPICS`).
//!
//! Invariants:
//! - A refused command changes nothing but [`unknown_producers`]. It is an ordinary outcome, the
//!   same on every replica.
//! - Time is an argument: in a command it is the leader's, for groups it is monotonic.
//! - Commands and states are prost messages. Unknown fields are ignored; an unknown operation is an
//!   error, because a replica that skipped it would differ from the others.
//! - Everything has a bound, also what clients choose: names, producers, members, metadata.
//!
//! Records are not here: the crate `stream-log` stores them.

pub mod arrivals;
pub mod backup;
pub mod compaction;
pub mod cut;
pub mod error;
pub mod follow;
pub mod group;
pub mod isolation;
pub mod offsets;
pub mod partition;
pub mod remote;
pub mod restore;
pub mod topics;
pub mod transactions;
pub mod unknown_producers;

pub use error::ErrorCode;

/// A replica cannot apply a command because a newer version wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log has a command of a newer version: run that version")]
pub struct UnknownOperation;
