//! Requests forwarded to the leader, their responses, and snapshot transfer.
//!
//! Requests and responses are bytes that only their group reads. Errors are sent as JSON of
//! [`base::error::Error`], the format that HTTP clients get too.

use base::error::{Code, Error};
use bytes::Bytes;
use prost::Message;

/// Longest remaining time of a forwarded request, milliseconds: one hour. Greater values are
/// reduced to it.
pub const LEFT_MS_MAX: u64 = 3_600_000;

/// A request for the leader of a group, on behalf of a client.
#[derive(Clone, PartialEq, Message)]
pub struct Forward {
    /// Number of the request, unique on its connection.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Time that the sender will still wait, milliseconds.
    #[prost(uint64, tag = "2")]
    pub left_ms: u64,
    #[prost(uint64, tag = "3")]
    pub group: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub request: Bytes,
}

/// The response to a [`Forward`].
#[derive(Clone, PartialEq, Message)]
pub struct ForwardReply {
    /// Number of the request.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(oneof = "WireAnswer", tags = "2, 3")]
    pub answer: Option<WireAnswer>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum WireAnswer {
    #[prost(bytes = "bytes", tag = "2")]
    Response(Bytes),
    /// A [`base::error::Error`] as JSON.
    #[prost(string, tag = "3")]
    Error(String),
}

impl ForwardReply {
    pub fn new(id: u64, answer: Result<Bytes, Error>) -> Self {
        let answer = Some(match answer {
            Ok(response) => WireAnswer::Response(response),
            Err(error) => WireAnswer::Error(error_to_json(&error)),
        });
        ForwardReply { id, answer }
    }

    /// The response. If there is none, the outcome is unknown.
    pub fn open(self) -> Result<Bytes, Error> {
        match self.answer {
            Some(WireAnswer::Response(response)) => Ok(response),
            Some(WireAnswer::Error(json)) => Err(error_from_json(&json)),
            None => Err(
                Error::new(Code::Internal, "the response of the leader is empty")
                    .with_unknown_outcome(),
            ),
        }
    }
}

pub fn error_to_json(error: &Error) -> String {
    serde_json::to_string(error).expect("an error has only texts, numbers and flags")
}

/// Parses an error. If it cannot be parsed, the other node has a bug, and the outcome is unknown.
pub fn error_from_json(json: &str) -> Error {
    serde_json::from_str(json).unwrap_or_else(|error| {
        let message = format!("cannot parse the error of the other node: {error}");
        Error::new(Code::Internal, message).with_unknown_outcome()
    })
}

/// Requests a snapshot file from a position on.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SnapshotRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// Last entry in the snapshot.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// Term of that entry.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// Position of the first byte.
    #[prost(uint64, tag = "4")]
    pub offset: u64,
}

/// A chunk of a snapshot file.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotChunk {
    /// Position of the first byte.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    /// True for the last chunk.
    #[prost(bool, tag = "3")]
    pub last: bool,
    /// Size of the whole file, bytes.
    #[prost(uint64, tag = "4")]
    pub total: u64,
    /// If not empty, the snapshot is not available: a [`base::error::Error`] as JSON.
    #[prost(string, tag = "5")]
    pub error: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::error::Leader;
    use base::types::NodeId;

    #[test]
    fn responses_and_errors_round_trip() {
        let leader = Leader {
            id: NodeId(2),
            name: "b".to_owned(),
            http: "h:2".to_owned(),
        };
        let error = Error::new(Code::NotLeader, "elsewhere")
            .with_unknown_outcome()
            .hint("ask there")
            .leader(Some(leader));
        for answer in [Ok(Bytes::from("done")), Ok(Bytes::new()), Err(error)] {
            let wire = ForwardReply::new(1, answer.clone()).encode_to_vec();
            let reply = ForwardReply::decode(&wire[..]).unwrap();
            assert_eq!(reply.open(), answer);
        }
    }

    #[test]
    fn unreadable_response_leaves_the_outcome_unknown() {
        assert!(error_from_json("{").outcome_unknown);
        let empty = ForwardReply::default().open().unwrap_err();
        assert!(empty.outcome_unknown);
    }
}
