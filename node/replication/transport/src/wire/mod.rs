//! The peer protocol: frames, and the prost messages inside them.
//!
//! Reading order: [`frame`], the envelope of every message; [`handshake`], the handshake, and the
//! requests that a node may send before it belongs to a cluster; [`request`], requests forwarded to
//! the leader, and snapshot transfer. Raft's messages are in [`replica::message`].
//!
//! This module only converts between bytes and values. Field numbers and frame kinds never change
//! their meaning.

pub mod frame;
pub mod handshake;
pub mod request;

pub use frame::{Frame, FrameReader, FrameWriter, Kind};
pub use handshake::{
    Hello, Join, JoinAnswer, Joined, Probe, ProbeAnswer, Purpose, Reason, Reject, Welcome,
};
pub use request::{Forward, ForwardReply, SnapshotChunk, SnapshotRequest};
