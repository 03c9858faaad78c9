//! Output of the network: notes for the event log of a run, and counters for its probes.
//!
//! Notes are rare (connections and faults, never data). They are reported after the network's lock
//! is released, in the order of the events.

use std::sync::Arc;
use std::time::Duration;

/// Receives notes with their virtual time. It may call the network.
pub type NetTrace = Arc<dyn Fn(Duration, &Note) + Send + Sync>;

pub type HostName = Arc<str>;

/// An ordered pair of hosts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub from: HostName,
    pub to: HostName,
}

/// An event in the network.
#[derive(Clone, Debug, PartialEq)]
pub enum Note {
    /// A connection is established at the caller.
    Connected(Pair),
    /// Nothing listens on the port.
    Refused(Pair),
    /// The first packet of a connection got no response; the attempt continues.
    Hangs(Pair),
    /// A connection attempt timed out.
    ConnectTimedOut(Pair),
    /// The `to` end of a connection was reset by its `from` end.
    Reset(Pair),
    /// `from` got no acknowledgement from `to` for too long, and its end of a connection failed.
    GaveUp(Pair),
    /// A packet was lost. Its retransmission arrives this much later.
    Retransmitted(Pair, Duration),
    /// Packets in this direction are dropped from now on.
    Blocked(Pair),
    /// Packets in this direction pass again.
    Healed(Pair),
    /// Latency, bandwidth or loss of this direction has changed.
    Changed(Pair),
    PowerLost(HostName),
    /// The process of a host was killed; the kernel closed its connections.
    Killed(HostName),
    /// A host has power.
    Up(HostName),
}

/// Statistics. The counters cannot overflow within a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Established connections.
    pub connects: u64,
    /// Refused connections.
    pub refused: u64,
    /// Connection attempts whose first packet got no response.
    pub hangs: u64,
    /// Connection attempts that timed out.
    pub connect_timeouts: u64,
    /// Delivered data segments.
    pub segments: u64,
    /// Delivered bytes.
    pub bytes: u64,
    /// Connection ends that were reset.
    pub resets: u64,
    /// Segments that were dropped and sent again.
    pub retransmits: u64,
    /// Connection ends that failed without acknowledgements.
    pub give_ups: u64,
    /// Writes that found the window full.
    pub window_stalls: u64,
    /// Partial reads and writes.
    pub partial: u64,
    /// Flipped bits.
    pub flips: u64,
    /// Events handled by the pump.
    pub events: u64,
}
