//! The peer protocol: frames, and the prost messages inside them.
//!
//! Reading order: [`frame`], the envelope of every message; [`handshake`], the handshake, and the
//! requests that a node may send before it belongs to a cluster; [`raft`], Raft messages and their
//! validation; [`request`], requests forwarded to the leader, and snapshot transfer.
//!
//! This module only converts between bytes and values. Converted values are safe to pass to
//! raft-rs; values directly from a decoder are not. Field numbers and frame kinds never change
//! their meaning.

pub mod frame;
pub mod handshake;
pub mod raft;
#[cfg(test)]
mod raft_tests;
pub mod request;

pub use frame::{Frame, FrameReader, FrameWriter, Kind};
pub use handshake::{
    Hello, Join, JoinAnswer, Joined, Probe, ProbeAnswer, Purpose, Reason, Reject, Welcome,
};
pub use raft::{Invalid, RaftMessage, SnapshotFile};
pub use request::{
    Forward, ForwardReply, GroupCommand, PeerRequest, PeerResponse, SnapshotChunk, SnapshotRequest,
};
