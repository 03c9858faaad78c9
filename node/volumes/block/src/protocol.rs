//! The messages between a device and the storage process of its machine.
//!
//! A frame is a length of four bytes, big-endian, and a [`Request`] or a [`Response`]. Writes are
//! proposed in the order of their frames; responses come in any order. A device outlives upgrades
//! of the storage process, so fields may be added but never changed.

use crate::command::{Attachment, Command, Envelope};
use bytes::Bytes;
use prost::Message;
use std::ops::Range;
use std::time::Duration;

pub const FRAME_BYTES_MAX: usize = 4 << 20;

/// The most blocks in one [`Read`].
pub const READ_BLOCKS_MAX: u64 = 256;

#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// Repeated in the response.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub group: u64,
    #[prost(oneof = "Operation", tags = "3, 4")]
    pub operation: Option<Operation>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Operation {
    /// An encoded [`Command`].
    #[prost(bytes = "bytes", tag = "3")]
    Propose(Bytes),
    #[prost(message, tag = "4")]
    Read(Read),
}

/// Has the same encoding as a [`Request`], but writes its command directly into the frame.
#[derive(Clone, PartialEq, Message)]
pub struct OutgoingRequest {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub group: u64,
    #[prost(message, optional, tag = "3")]
    propose: Option<Envelope>,
    #[prost(message, optional, tag = "4")]
    read: Option<Read>,
}

impl From<Command> for OutgoingRequest {
    fn from(command: Command) -> Self {
        let command = Some(command);
        OutgoingRequest {
            propose: Some(Envelope { command }),
            ..Self::default()
        }
    }
}

impl From<Read> for OutgoingRequest {
    fn from(read: Read) -> Self {
        OutgoingRequest {
            read: Some(read),
            ..Self::default()
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct Response {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(oneof = "Reply", tags = "2, 3, 4, 5")]
    pub reply: Option<Reply>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Reply {
    /// The command is committed, with this encoded [`Outcome`](crate::Outcome).
    #[prost(bytes = "bytes", tag = "2")]
    Committed(Bytes),
    #[prost(message, tag = "3")]
    Read(ReadOutput),
    #[prost(enumeration = "ReadError", tag = "4")]
    ReadFailed(i32),
    /// Why the request must be sent again. A command may still take effect.
    #[prost(string, tag = "5")]
    Retry(String),
}

impl Reply {
    pub fn from_read(result: Result<ReadOutput, ReadError>) -> Reply {
        result.map_or_else(|error| Reply::ReadFailed(error.into()), Reply::Read)
    }

    pub fn into_read(self) -> Result<ReadOutput, ReadError> {
        match self {
            Reply::Read(output) => Ok(output),
            Reply::ReadFailed(code) => Err(ReadError::try_from(code).unwrap_or_default()),
            Reply::Committed(_) | Reply::Retry(_) => Err(ReadError::Unavailable),
        }
    }
}

/// Reads consecutive blocks. A new writer reads none, to learn [`ReadOutput::lease_wait`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Read {
    #[prost(message, required, tag = "1")]
    pub attachment: Attachment,
    /// The replica must have applied this batch. The device still has all later ones.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(uint64, tag = "3")]
    pub first_block: u64,
    #[prost(uint64, tag = "4")]
    pub blocks: u64,
}

impl Read {
    pub fn range(&self) -> Range<u64> {
        self.first_block..self.first_block.saturating_add(self.blocks)
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct ReadOutput {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
    #[prost(uint64, tag = "2")]
    lease_wait_us: u64,
}

impl ReadOutput {
    pub fn new(data: Bytes, lease_wait: Duration) -> Self {
        ReadOutput {
            data,
            lease_wait_us: u64::try_from(lease_wait.as_micros()).unwrap_or(u64::MAX),
        }
    }

    /// See [`LeaseTimer::wait`](crate::LeaseTimer::wait).
    pub fn lease_wait(&self) -> Duration {
        Duration::from_micros(self.lease_wait_us)
    }
}

/// Why a replica does not answer a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ReadError {
    /// It is missing, unreachable or not exact.
    Unavailable = 0,
    /// It has not yet applied all that the reader knows to be committed.
    Behind = 1,
    /// The reader's epoch has ended.
    Fenced = 2,
    /// A block cannot be read, or has a wrong checksum.
    Corrupt = 3,
}

/// The length of the frame of `message`.
pub fn frame_len(message: &impl Message) -> usize {
    4 + message.encoded_len()
}

pub fn append_frame(message: &impl Message, frames: &mut Vec<u8>) {
    let len = message.encoded_len();
    assert!(len <= FRAME_BYTES_MAX);
    frames.reserve(4 + len);
    frames.extend_from_slice(&(len as u32).to_be_bytes());
    message.encode(frames).expect("a vector grows");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outgoing_request_has_the_frame_of_a_request() {
        let (command, read) = (Command::Grow(9), Read::default());
        let propose = Operation::Propose(command.to_vec().into());
        let (mut found, mut expected) = (Vec::new(), Vec::new());
        for (mut outgoing, operation) in [
            (OutgoingRequest::from(command), Some(propose)),
            (OutgoingRequest::from(read), Some(Operation::Read(read))),
        ] {
            let (id, group) = (1, 2);
            (outgoing.id, outgoing.group) = (id, group);
            append_frame(&outgoing, &mut found);
            let request = Request {
                id,
                group,
                operation,
            };
            append_frame(&request, &mut expected);
        }
        assert_eq!(found, expected);
    }
}
