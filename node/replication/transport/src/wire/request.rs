//! Requests forwarded to the leader, their responses, and snapshot transfer.
//!
//! [`Forward`] and [`ForwardReply`] are the wire formats; the replica uses [`PeerRequest`] and
//! [`PeerResponse`]. Errors are sent as JSON of [`base::error::Error`], the format that HTTP
//! clients get too.

use base::error::{Code, Error};
use base::types::NodeId;
use fleet::worker_protocol;
use prost::Message;
use state::MemberChange;
use state::command::{Command, Outcome};

/// Longest remaining time of a forwarded request, milliseconds: one hour. Greater values are
/// reduced to it.
pub const LEFT_MS_MAX: u64 = 3_600_000;

/// A request from one node to another on behalf of a client.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerRequest {
    /// Commit and apply a command.
    Propose(Command),
    /// Change the membership.
    Change(MemberChange),
    /// Pass a worker's request to the manager task.
    Dispatch(Box<worker_protocol::Call>),
    /// Commit and apply a command in another group than the control group.
    Group(GroupCommand),
}

/// The response to a [`PeerRequest`].
#[derive(Clone, Debug, PartialEq)]
pub enum PeerResponse {
    /// The outcome of a proposal.
    Outcome(Outcome),
    /// The member that a membership change was about.
    Member(NodeId),
    /// The reply to a worker's request.
    Dispatch(worker_protocol::Reply),
    /// The result of a [`GroupCommand`].
    Group(Vec<u8>),
}

/// A command for the leader of a group.
#[derive(Clone, PartialEq, Message)]
pub struct GroupCommand {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub command: Vec<u8>,
}

/// The wire format of a forwarded request.
#[derive(Clone, PartialEq, Message)]
pub struct Forward {
    /// Number of the request, unique on its connection.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Time that the sender will still wait, milliseconds.
    #[prost(uint64, tag = "2")]
    pub left_ms: u64,
    /// Length of the command in `ask`, bytes. An older node that does not know all fields decodes a
    /// shorter command.
    #[prost(uint64, tag = "3")]
    pub command_len: u64,
    #[prost(oneof = "WireAsk", tags = "10, 12, 13, 14")]
    pub ask: Option<WireAsk>,
}

/// The wire format of a [`PeerRequest`]. Tag 11 was used before and must not be reused.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum WireAsk {
    /// [`PeerRequest::Propose`].
    #[prost(message, tag = "10")]
    Propose(Command),
    /// [`PeerRequest::Change`].
    #[prost(message, tag = "12")]
    Change(WireChange),
    /// [`PeerRequest::Dispatch`] as JSON.
    #[prost(string, tag = "13")]
    Dispatch(String),
    /// [`PeerRequest::Group`].
    #[prost(message, tag = "14")]
    Group(GroupCommand),
}

/// The wire format of a [`MemberChange`].
#[derive(Clone, PartialEq, Message)]
pub struct WireChange {
    /// 1 add, 2 promote, 3 remove, 4 transfer, 5 demote.
    #[prost(uint32, tag = "1")]
    pub verb: u32,
    /// Id of the member, for all but add.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// Name of the member to add.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Peer address of the member to add.
    #[prost(string, tag = "4")]
    pub peer: String,
    /// HTTP address of the member to add.
    #[prost(string, tag = "5")]
    pub http: String,
}

impl From<MemberChange> for WireChange {
    fn from(change: MemberChange) -> Self {
        let of = |verb, id: NodeId| WireChange {
            verb,
            id: id.0,
            ..WireChange::default()
        };
        match change {
            MemberChange::Add { name, peer, http } => WireChange {
                name,
                peer,
                http,
                ..of(1, NodeId(0))
            },
            MemberChange::Promote { id } => of(2, id),
            MemberChange::Remove { id } => of(3, id),
            MemberChange::Transfer { to } => of(4, to),
            MemberChange::Demote { id } => of(5, id),
        }
    }
}

impl WireChange {
    fn open(self) -> Option<MemberChange> {
        let id = NodeId(self.id);
        Some(match self.verb {
            1 => MemberChange::Add {
                name: self.name,
                peer: self.peer,
                http: self.http,
            },
            2 => MemberChange::Promote { id },
            3 => MemberChange::Remove { id },
            4 => MemberChange::Transfer { to: id },
            5 => MemberChange::Demote { id },
            _ => return None,
        })
    }
}

impl Forward {
    /// `id` is the number of the request, `left_ms` the time that the sender will still wait.
    pub fn new(id: u64, left_ms: u64, ask: PeerRequest) -> Self {
        let command_len = match &ask {
            PeerRequest::Propose(command) => command.encoded_len() as u64,
            PeerRequest::Change(_) | PeerRequest::Dispatch(_) | PeerRequest::Group(_) => 0,
        };
        let ask = match ask {
            PeerRequest::Propose(command) => WireAsk::Propose(command),
            PeerRequest::Change(change) => WireAsk::Change(change.into()),
            PeerRequest::Dispatch(call) => WireAsk::Dispatch(to_json(&*call)),
            PeerRequest::Group(command) => WireAsk::Group(command),
        };
        Forward {
            id,
            left_ms,
            command_len,
            ask: Some(ask),
        }
    }

    /// The request, or the error to respond with.
    pub fn open(self) -> Result<PeerRequest, Error> {
        let ask = match self.ask {
            Some(WireAsk::Propose(command)) => {
                let is_whole = command.encoded_len() as u64 == self.command_len;
                is_whole.then_some(PeerRequest::Propose(command))
            }
            Some(WireAsk::Change(change)) => change.open().map(PeerRequest::Change),
            Some(WireAsk::Dispatch(json)) => {
                serde_json::from_str(&json).ok().map(PeerRequest::Dispatch)
            }
            Some(WireAsk::Group(command)) => Some(PeerRequest::Group(command)),
            None => None,
        };
        ask.ok_or_else(|| {
            Error::new(
                Code::InvalidArgument,
                "this node does not support the whole request",
            )
            .hint("upgrade this node: the sender has a newer version")
        })
    }
}

/// The wire format of the response to a [`Forward`].
#[derive(Clone, PartialEq, Message)]
pub struct ForwardReply {
    /// Number of the request.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(oneof = "WireAnswer", tags = "10, 12, 13, 14, 15")]
    pub answer: Option<WireAnswer>,
}

/// The wire format of a [`PeerResponse`] or an error. Tag 11 was used before and must not be
/// reused.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum WireAnswer {
    /// [`PeerResponse::Outcome`].
    #[prost(message, tag = "10")]
    Outcome(Outcome),
    /// [`PeerResponse::Member`].
    #[prost(uint64, tag = "12")]
    Member(u64),
    /// A [`base::error::Error`] as JSON.
    #[prost(string, tag = "13")]
    Error(String),
    /// [`PeerResponse::Dispatch`] as JSON.
    #[prost(string, tag = "14")]
    Dispatch(String),
    /// [`PeerResponse::Group`].
    #[prost(bytes = "vec", tag = "15")]
    Group(Vec<u8>),
}

impl ForwardReply {
    pub fn new(id: u64, answer: Result<PeerResponse, Error>) -> Self {
        let answer = match answer {
            Ok(PeerResponse::Outcome(outcome)) => WireAnswer::Outcome(outcome),
            Ok(PeerResponse::Member(id)) => WireAnswer::Member(id.0),
            Ok(PeerResponse::Dispatch(reply)) => WireAnswer::Dispatch(to_json(&reply)),
            Ok(PeerResponse::Group(result)) => WireAnswer::Group(result),
            Err(error) => WireAnswer::Error(error_to_json(&error)),
        };
        ForwardReply {
            id,
            answer: Some(answer),
        }
    }

    /// The response. If it cannot be parsed, the outcome is unknown.
    pub fn open(self) -> Result<PeerResponse, Error> {
        match self.answer {
            Some(WireAnswer::Outcome(outcome)) => Ok(PeerResponse::Outcome(outcome)),
            Some(WireAnswer::Member(id)) => Ok(PeerResponse::Member(NodeId(id))),
            Some(WireAnswer::Group(result)) => Ok(PeerResponse::Group(result)),
            Some(WireAnswer::Error(json)) => Err(error_from_json(&json)),
            Some(WireAnswer::Dispatch(json)) => match serde_json::from_str(&json) {
                Ok(reply) => Ok(PeerResponse::Dispatch(reply)),
                Err(error) => {
                    let message = format!("cannot parse the response of the leader: {error}");
                    Err(Error::new(Code::Internal, message).with_unknown_outcome())
                }
            },
            None => Err(
                Error::new(Code::Internal, "the response of the leader is empty")
                    .with_unknown_outcome(),
            ),
        }
    }
}

fn to_json(what: &impl serde::Serialize) -> String {
    serde_json::to_string(what).expect("calls are plain data with text keys")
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
    pub data: bytes::Bytes,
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

    fn travelled(ask: PeerRequest) -> PeerRequest {
        let wire = Forward::new(7, 100, ask).encode_to_vec();
        let forward = Forward::decode(&wire[..]).unwrap();
        assert_eq!((forward.id, forward.left_ms), (7, 100));
        forward.open().unwrap()
    }

    #[test]
    fn requests_round_trip() {
        let change = |change| PeerRequest::Change(change);
        let text = str::to_owned;
        let (name, peer, http) = (text("n"), text("p:1"), text("h:1"));
        let id = NodeId(9);
        for ask in [
            PeerRequest::Propose(Command {
                seq: 3,
                ..Command::default()
            }),
            change(MemberChange::Add { name, peer, http }),
            change(MemberChange::Promote { id }),
            change(MemberChange::Demote { id }),
            change(MemberChange::Remove { id }),
            change(MemberChange::Transfer { to: id }),
        ] {
            assert_eq!(travelled(ask.clone()), ask);
        }
    }

    #[test]
    fn unknown_request_is_an_error_with_a_known_outcome() {
        let change = WireChange {
            verb: 99,
            ..WireChange::default()
        };
        // Without the unknown field (a limit, for example) the command would do more than
        // requested.
        let longer = WireAsk::Propose(Command::default());
        for ask in [None, Some(WireAsk::Change(change)), Some(longer)] {
            let forward = Forward {
                ask,
                command_len: 2,
                ..Forward::default()
            };
            let error = forward.open().unwrap_err();
            assert_eq!(error.code, Code::InvalidArgument);
            assert!(!error.outcome_unknown);
        }
    }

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
        for answer in [
            Ok(PeerResponse::Outcome(Outcome {
                revision: 5,
                ..Outcome::default()
            })),
            Ok(PeerResponse::Member(NodeId(4))),
            Err(error),
        ] {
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
