//! Commands in the log of a partition's group, and their results.

use bytes::Bytes;
use prost::Message;
use stream::ErrorCode;
use stream::offsets::{Commit, Expire};
use stream::partition;
use stream::transactions::{self, ProducerEpoch};

/// Payload of a log entry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Command {
    #[prost(oneof = "Op", tags = "10, 11, 12, 13, 14, 15, 16")]
    pub(crate) op: Option<Op>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Op {
    #[prost(message, tag = "10")]
    Partition(partition::Command),
    /// Stores offsets of a consumer group.
    #[prost(message, tag = "11")]
    CommitOffsets(Commits),
    /// Removes all offsets of a consumer group.
    #[prost(message, tag = "12")]
    DeleteGroup(Commits),
    /// Removes the offsets of these partitions; the offsets in the commits do not count.
    #[prost(message, tag = "13")]
    DeleteOffsets(Commits),
    /// Removes the offsets of deleted topics.
    #[prost(message, tag = "14")]
    ForgetTopics(Topics),
    /// Removes the offsets of groups that nobody uses any more.
    #[prost(message, tag = "15")]
    ExpireOffsets(Expire),
    #[prost(message, tag = "16")]
    Transaction(transactions::Command),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Commits {
    #[prost(string, tag = "1")]
    pub(crate) group: String,
    #[prost(message, repeated, tag = "2")]
    pub(crate) commits: Vec<Commit>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Topics {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) ids: Vec<u64>,
}

impl Op {
    /// The payload of the log entry.
    pub(crate) fn into_command(self) -> Vec<u8> {
        Command { op: Some(self) }.encode_to_vec()
    }
}

/// Result of a command, from the state machine to the requester.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// The offset of the first record; -1 for a batch that was appended long ago.
    Appended(i64),
    /// With the number of an error code.
    Refused(i16),
    /// A transactional producer has begun this epoch.
    Producer(ProducerEpoch),
    /// The number of an open transaction.
    Transaction(u64),
}

impl From<ErrorCode> for Outcome {
    fn from(code: ErrorCode) -> Outcome {
        Outcome::Refused(code.number())
    }
}

impl From<partition::Outcome> for Outcome {
    fn from(outcome: partition::Outcome) -> Outcome {
        match outcome {
            partition::Outcome::Appended { base_offset, .. } => Outcome::Appended(base_offset),
            partition::Outcome::Duplicate { base_offset } => {
                Outcome::Appended(base_offset.unwrap_or(-1))
            }
            partition::Outcome::Refused(code) => code.into(),
            partition::Outcome::Done => Outcome::Done,
        }
    }
}

impl From<transactions::Outcome> for Outcome {
    fn from(outcome: transactions::Outcome) -> Outcome {
        match outcome {
            transactions::Outcome::Done => Outcome::Done,
            transactions::Outcome::Producer(producer) => Outcome::Producer(producer),
            transactions::Outcome::Open(number) => Outcome::Transaction(number),
        }
    }
}

/// Kind of the only outcome that is a message instead of a number.
const PRODUCER: u8 = 4;

impl Outcome {
    pub(crate) fn encode(self) -> Bytes {
        let (kind, number) = match self {
            Outcome::Done => (0, 0),
            Outcome::Appended(offset) => (1, offset),
            Outcome::Refused(code) => (2, i64::from(code)),
            Outcome::Transaction(number) => (3, number.cast_signed()),
            Outcome::Producer(producer) => {
                return [vec![PRODUCER], producer.encode_to_vec()].concat().into();
            }
        };
        let mut bytes = [kind; 9];
        bytes[1..].copy_from_slice(&number.to_be_bytes());
        Bytes::copy_from_slice(&bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Outcome> {
        let (kind, rest) = bytes.split_first()?;
        if *kind == PRODUCER {
            return ProducerEpoch::decode(rest).ok().map(Outcome::Producer);
        }
        let number = i64::from_be_bytes(rest.try_into().ok()?);
        match kind {
            0 => Some(Outcome::Done),
            1 => Some(Outcome::Appended(number)),
            2 => Some(Outcome::Refused(i16::try_from(number).ok()?)),
            3 => Some(Outcome::Transaction(number.cast_unsigned())),
            _ => None,
        }
    }
}
