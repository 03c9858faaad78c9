//! Commands in the log of a partition's group, and their results.

use bytes::Bytes;
use prost::Message;
use stream::follow::{self, Fence, OffsetsPage, Position};
use stream::group::Change;
use stream::group::shares::{Claim, Stamp};
use stream::offsets::{Commit, Expire};
use stream::restore::RestoredOffsets;
use stream::transactions::{self, ProducerEpoch};
use stream::{ErrorCode, partition};

/// Payload of a log entry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Command {
    #[prost(
        oneof = "Op",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 19, 41, 42, 43, 44, 50, 51"
    )]
    pub(crate) op: Option<Op>,
    /// Only in partitions that two sites share.
    #[prost(message, optional, tag = "40")]
    pub(crate) fence: Option<Fence>,
    /// Only from the coordinator of consumer groups.
    #[prost(message, optional, tag = "18")]
    pub(crate) stamp: Option<Stamp>,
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
    #[prost(message, tag = "17")]
    SaveGroups(GroupChanges),
    #[prost(message, tag = "19")]
    Claim(Claim),
    /// Only raises the fence.
    #[prost(message, tag = "41")]
    Fence(Nothing),
    /// Appends records of the primary site.
    #[prost(message, tag = "42")]
    Follow(follow::Append),
    /// Stores committed offsets of the primary site.
    #[prost(message, tag = "43")]
    FollowOffsets(OffsetsPage),
    /// A restored partition has all its records.
    #[prost(message, tag = "50")]
    EndRestore(Nothing),
    #[prost(message, tag = "51")]
    RestoreOffsets(RestoredOffsets),
    /// Changes the cuts of a copy, or takes it back to one.
    #[prost(message, tag = "44")]
    Copy(stream::cut::Command),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Nothing {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct GroupChanges {
    #[prost(message, repeated, tag = "2")]
    pub(crate) changes: Vec<Change>,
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
    pub(crate) fn into_fenced(self, fence: Option<Fence>) -> Vec<u8> {
        self.into_stamped(fence, None)
    }

    pub(crate) fn into_stamped(self, fence: Option<Fence>, stamp: Option<Stamp>) -> Vec<u8> {
        let op = Some(self);
        Command { op, fence, stamp }.encode_to_vec()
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
    /// The epoch of a claim.
    Claimed(u64),
    /// How far the copy of a partition is now.
    Followed(Position),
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

/// Kinds of the outcomes that are not one number.
const PRODUCER: u8 = 4;
const FOLLOWED: u8 = 5;

impl Outcome {
    /// Length of the encoded outcome of a batch.
    pub(crate) const NUMBER_BYTES: usize = 9;

    pub(crate) fn encode(self) -> Bytes {
        let (kind, number) = match self {
            Outcome::Done => (0, 0),
            Outcome::Appended(offset) => (1, offset),
            Outcome::Refused(code) => (2, i64::from(code)),
            Outcome::Transaction(number) => (3, number.cast_signed()),
            Outcome::Claimed(epoch) => (6, epoch.cast_signed()),
            Outcome::Followed(Position { end, stable }) => {
                let numbers = [end, stable].map(i64::to_be_bytes);
                return [&[FOLLOWED], numbers.as_flattened()].concat().into();
            }
            Outcome::Producer(producer) => {
                return [vec![PRODUCER], producer.encode_to_vec()].concat().into();
            }
        };
        let mut bytes = [kind; Outcome::NUMBER_BYTES];
        bytes[1..].copy_from_slice(&number.to_be_bytes());
        Bytes::copy_from_slice(&bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Outcome> {
        let (kind, rest) = bytes.split_first()?;
        if *kind == PRODUCER {
            return ProducerEpoch::decode(rest).ok().map(Outcome::Producer);
        }
        if *kind == FOLLOWED {
            let (end, stable) = rest.split_first_chunk()?;
            return Some(Outcome::Followed(Position {
                end: i64::from_be_bytes(*end),
                stable: i64::from_be_bytes(stable.try_into().ok()?),
            }));
        }
        let number = i64::from_be_bytes(rest.try_into().ok()?);
        match kind {
            0 => Some(Outcome::Done),
            1 => Some(Outcome::Appended(number)),
            2 => Some(Outcome::Refused(i16::try_from(number).ok()?)),
            3 => Some(Outcome::Transaction(number.cast_unsigned())),
            6 => Some(Outcome::Claimed(number.cast_unsigned())),
            _ => None,
        }
    }
}
