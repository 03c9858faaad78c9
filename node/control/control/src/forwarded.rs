//! What a manager asks the leader of the control group on behalf of a client, and the responses.

use base::error::{Code, Error};
use base::types::{LeaseId, NodeId};
use bytes::Bytes;

use prost::Message;
use state::MemberChange;
use state::command::{Command, Outcome};

#[derive(Clone, Debug, PartialEq)]
pub enum PeerRequest {
    /// Commit and apply a command.
    Propose(Command),
    /// Change the membership.
    Change(MemberChange),
    /// Pass a worker's request to the manager task.
    Dispatch(Box<worker_protocol::Call>),
    /// Tell how long a lease still lives: as the outcome of a renewal for that time.
    TimeLeft(LeaseId),
}

#[derive(Clone, Debug, PartialEq)]
pub enum PeerResponse {
    /// The outcome of a proposal.
    Outcome(Outcome),
    /// The member that a membership change was about.
    Member(NodeId),
    /// The reply to a worker's request.
    Dispatch(worker_protocol::Reply),
}

impl PeerRequest {
    pub fn encode(self) -> Bytes {
        let mut wire = WireRequest::default();
        match self {
            PeerRequest::Propose(command) => wire.command = Some(command),
            PeerRequest::Change(change) => wire.change = Some(change.into()),
            PeerRequest::TimeLeft(id) => wire.lease = Some(id.0),
            PeerRequest::Dispatch(call) => wire.call = Some(to_json(&*call)),
        }
        wire.encode_to_vec().into()
    }

    /// The request, or the error to respond with.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let len = bytes.len();
        // Without a field that it does not know, such as a condition, this node would do more than
        // was requested.
        let whole = WireRequest::decode(bytes).ok();
        let whole = whole.filter(|wire| wire.encoded_len() == len);
        let request = whole.and_then(|wire| match (wire.command, wire.change, wire.call) {
            (Some(command), None, None) => Some(PeerRequest::Propose(command)),
            (None, Some(change), None) => change.open().map(PeerRequest::Change),
            (None, None, Some(json)) => serde_json::from_str(&json).ok().map(PeerRequest::Dispatch),
            (None, None, None) => wire.lease.map(|id| PeerRequest::TimeLeft(LeaseId(id))),
            _ => None,
        });
        request.ok_or_else(|| {
            let message = "this node does not support all fields of the request";
            Error::new(Code::InvalidArgument, message)
                .hint("upgrade this node: the sender has a newer version")
        })
    }
}

impl PeerResponse {
    pub fn encode(self) -> Bytes {
        let mut wire = WireResponse::default();
        match self {
            PeerResponse::Outcome(outcome) => wire.outcome = Some(outcome),
            PeerResponse::Member(id) => wire.member = Some(id.0),
            PeerResponse::Dispatch(reply) => wire.reply = Some(to_json(&reply)),
        }
        wire.encode_to_vec().into()
    }

    /// The response. If it cannot be parsed, the outcome is unknown.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let unknown = |why: String| {
            let message = format!("cannot parse the response of the leader: {why}");
            Error::new(Code::Internal, message).with_unknown_outcome()
        };
        let wire = WireResponse::decode(bytes).map_err(|error| unknown(error.to_string()))?;
        match (wire.outcome, wire.member, wire.reply) {
            (Some(outcome), _, _) => Ok(PeerResponse::Outcome(outcome)),
            (_, Some(id), _) => Ok(PeerResponse::Member(NodeId(id))),
            (_, _, Some(json)) => serde_json::from_str(&json)
                .map(PeerResponse::Dispatch)
                .map_err(|error| unknown(error.to_string())),
            (None, None, None) => Err(unknown("it is empty".to_owned())),
        }
    }
}

/// The wire format of a [`PeerRequest`]: one of the fields is set.
#[derive(Clone, PartialEq, Message)]
struct WireRequest {
    #[prost(message, optional, tag = "1")]
    command: Option<Command>,
    #[prost(message, optional, tag = "2")]
    change: Option<WireChange>,
    /// JSON.
    #[prost(string, optional, tag = "3")]
    call: Option<String>,
    #[prost(uint64, optional, tag = "4")]
    lease: Option<u64>,
}

/// The wire format of a [`PeerResponse`]: one of the fields is set.
#[derive(Clone, PartialEq, Message)]
struct WireResponse {
    #[prost(message, optional, tag = "1")]
    outcome: Option<Outcome>,
    #[prost(uint64, optional, tag = "2")]
    member: Option<u64>,
    /// JSON.
    #[prost(string, optional, tag = "3")]
    reply: Option<String>,
}

/// The wire format of a [`MemberChange`].
#[derive(Clone, PartialEq, Message)]
struct WireChange {
    /// 1 add, 2 promote, 3 remove, 4 transfer, 5 demote.
    #[prost(uint32, tag = "1")]
    verb: u32,
    /// Id of the member, for all but add.
    #[prost(uint64, tag = "2")]
    id: u64,
    /// Name of the member to add.
    #[prost(string, tag = "3")]
    name: String,
    /// Peer address of the member to add.
    #[prost(string, tag = "4")]
    peer: String,
    /// HTTP address of the member to add.
    #[prost(string, tag = "5")]
    http: String,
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

fn to_json(what: &impl serde::Serialize) -> String {
    serde_json::to_string(what).expect("calls are plain data with text keys")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn travelled(request: PeerRequest) -> PeerRequest {
        PeerRequest::decode(request.encode()).unwrap()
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
        let unknown_verb = WireRequest {
            change: Some(WireChange {
                verb: 99,
                ..WireChange::default()
            }),
            ..WireRequest::default()
        };
        // A command with the field 99.
        let unknown_field = vec![0x0a, 3, 0x98, 0x06, 1];
        for bytes in [Vec::new(), unknown_verb.encode_to_vec(), unknown_field] {
            let error = PeerRequest::decode(bytes.into()).unwrap_err();
            assert_eq!(error.code, Code::InvalidArgument);
            assert!(!error.outcome_unknown);
        }
    }

    #[test]
    fn responses_round_trip_and_an_empty_one_leaves_the_outcome_unknown() {
        for response in [
            PeerResponse::Outcome(Outcome::default()),
            PeerResponse::Member(NodeId(4)),
        ] {
            assert_eq!(
                PeerResponse::decode(response.clone().encode()),
                Ok(response)
            );
        }
        assert!(
            PeerResponse::decode(Bytes::new())
                .unwrap_err()
                .outcome_unknown
        );
    }
}
