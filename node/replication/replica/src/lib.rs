//! One member of a Raft group, as a pure state machine: inputs in, effects out.
//!
//! Reading order: [`Replica`], with scripts that show what it does (`replica/scripts`); [`raft`],
//! the core around raft-rs; [`state_machine`], what a group replicates (`testing` has a small
//! example); [`message`], Raft's messages on the wire.
//!
//! Nothing here uses a clock, a disk or the network: the crate `host` carries the effects out.

pub mod message;
pub mod raft;
mod replica;
pub mod state_machine;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use replica::{
    DiskReport, Effect, Failure, Input, Notice, RemovedBefore, Replica, RequestId, Response, Setup,
    SnapshotDemand, TakeSnapshotError, Write,
};
