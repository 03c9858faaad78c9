//! Commands of the transaction coordinator.

use crate::offsets::Commit;
use prost::Message;

/// One run of a producer. A later epoch fences the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ProducerEpoch {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int32, tag = "2")]
    pub epoch: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// The transactional id.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The sender; none for a producer that starts, and for the coordinator.
    #[prost(message, optional, tag = "2")]
    pub producer: Option<ProducerEpoch>,
    #[prost(oneof = "Op", tags = "10, 11, 12, 13, 14, 15")]
    pub op: Option<Op>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Op {
    #[prost(message, tag = "10")]
    Init(Init),
    #[prost(message, tag = "11")]
    Add(Add),
    #[prost(message, tag = "12")]
    Stage(Stage),
    #[prost(message, tag = "13")]
    Decide(Decide),
    /// Aborts the transaction with this number, unless it is decided.
    #[prost(uint64, tag = "14")]
    TimeOut(u64),
    /// All partitions have ended the transaction with this number.
    #[prost(uint64, tag = "15")]
    Complete(u64),
}

/// Begins an epoch, and aborts an undecided transaction of the previous one.
#[derive(Clone, PartialEq, Message)]
pub struct Init {
    /// The id for a producer that needs a new one.
    #[prost(int64, tag = "1")]
    pub unused_id: i64,
    #[prost(uint32, tag = "2")]
    pub timeout_ms: u32,
    /// Whose share of the limits the producer uses; empty without a login.
    #[prost(string, tag = "3")]
    pub user: String,
}

/// Adds partitions to the open transaction, or to a new one.
#[derive(Clone, PartialEq, Message)]
pub struct Add {
    /// Their Raft groups.
    #[prost(uint64, repeated, tag = "1")]
    pub partitions: Vec<u64>,
    /// The leader's wall clock, milliseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
}

/// Offsets of a consumer group that are stored if the transaction commits.
#[derive(Clone, PartialEq, Message)]
pub struct Stage {
    #[prost(string, tag = "1")]
    pub group: String,
    #[prost(message, repeated, tag = "2")]
    pub commits: Vec<Commit>,
    /// Its position among those of all transactions. Set when it is applied.
    #[prost(uint64, tag = "3")]
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Decide {
    #[prost(bool, tag = "1")]
    pub commit: bool,
    /// The newest transaction that the request can mean. For a later one, the command is refused
    /// with `NetworkException`: the request was delayed on a connection that the client gave up.
    #[prost(uint64, tag = "2")]
    pub number_max: u64,
}
