//! The receivers of responses, and the errors that they get.

use super::demotion::retryable;
use crate::forwarded::PeerResponse;
use base::error::{Code, Error, Leader};
use base::types::NodeId;
use bytes::Bytes;
use replica::raft;
use rt::{Instant, Reply};
use state::command::{Done, Outcome};

/// The receiver of a response.
pub(super) enum Responder {
    /// A client that waits for a command.
    Command(Reply<Outcome>),
    /// The clients of a bundle, each with its deadline.
    Bundle(Vec<(Reply<Outcome>, Instant)>),
    /// A client that waits for a change of this member.
    Change(NodeId, Reply<NodeId>),
    /// A worker that waits for a call.
    Dispatch(Reply<worker_protocol::Reply>),
    /// A peer that forwarded a client's request.
    Remote(Reply<Bytes>),
    /// A peer that forwarded a change of this member.
    RemoteChange(NodeId, Reply<Bytes>),
}

impl Responder {
    /// Sets the member that a change is about.
    pub(super) fn for_member(self, id: NodeId) -> Self {
        match self {
            Responder::Change(_, reply) => Responder::Change(id, reply),
            Responder::Remote(reply) => Responder::RemoteChange(id, reply),
            other => other,
        }
    }

    /// Reports success without an outcome.
    pub(super) fn succeed(self) {
        match self {
            Responder::Change(id, reply) => drop(reply.send(Ok(id))),
            Responder::RemoteChange(id, reply) => {
                drop(reply.send(Ok(PeerResponse::Member(id).encode())))
            }
            Responder::Command(_)
            | Responder::Bundle(_)
            | Responder::Dispatch(_)
            | Responder::Remote(_) => {}
        }
    }

    /// Sends another node's response.
    pub(super) fn respond(self, answer: Result<PeerResponse, Error>) {
        let odd = || {
            Error::new(Code::Internal, "the leader sent an unexpected response")
                .with_unknown_outcome()
        };
        match (self, answer) {
            (responder, Err(error)) => responder.fail(error),
            (Responder::Command(reply), Ok(PeerResponse::Outcome(outcome))) => {
                drop(reply.send(Ok(outcome)));
            }
            (Responder::Bundle(replies), Ok(PeerResponse::Outcome(outcome))) => {
                match outcome.done {
                    Some(Done::Bundle(done)) if done.outcomes.len() == replies.len() => {
                        for ((reply, _), outcome) in replies.into_iter().zip(done.outcomes) {
                            drop(reply.send(Ok(outcome)));
                        }
                    }
                    _ => Responder::Bundle(replies).fail(odd()),
                }
            }
            (Responder::Change(_, reply), Ok(PeerResponse::Member(id))) => drop(reply.send(Ok(id))),
            (Responder::Dispatch(reply), Ok(PeerResponse::Dispatch(answer))) => {
                drop(reply.send(Ok(answer)))
            }
            (Responder::Remote(reply), Ok(answer)) => drop(reply.send(Ok(answer.encode()))),
            (responder, Ok(_)) => responder.fail(odd()),
        }
    }

    /// True if nobody waits for the response any more.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            Responder::Command(reply) => reply.is_closed(),
            Responder::Bundle(replies) => replies.iter().all(|(reply, _)| reply.is_closed()),
            Responder::Change(_, reply) => reply.is_closed(),
            Responder::Dispatch(reply) => reply.is_closed(),
            Responder::Remote(reply) | Responder::RemoteChange(_, reply) => reply.is_closed(),
        }
    }

    fn is_change(&self) -> bool {
        matches!(self, Responder::Change(..) | Responder::RemoteChange(..))
    }

    /// Reports that an entry was applied.
    pub(super) fn respond_with_outcome(self, outcome: Option<Outcome>) {
        match outcome {
            _ if self.is_change() => self.succeed(),
            Some(outcome) => self.respond(Ok(PeerResponse::Outcome(outcome))),
            None => {
                let message = "the command was applied but returned no result";
                self.fail(Error::new(Code::Internal, message).with_unknown_outcome());
            }
        }
    }

    /// Responds with an error. The requester may have given up.
    pub(super) fn fail(self, error: Error) {
        match self {
            Responder::Command(reply) => drop(reply.send(Err(error))),
            Responder::Bundle(replies) => {
                for (reply, _) in replies {
                    drop(reply.send(Err(error.clone())));
                }
            }
            Responder::Change(_, reply) => drop(reply.send(Err(error))),
            Responder::Dispatch(reply) => drop(reply.send(Err(error))),
            Responder::Remote(reply) | Responder::RemoteChange(_, reply) => {
                drop(reply.send(Err(error)))
            }
        }
    }

    /// The error of a proposal that Raft refused. Nothing was proposed.
    pub(super) fn refusal(&self, error: &raft::core::Error, leader: Option<Leader>) -> Error {
        if self.is_change() {
            let error = Error::new(Code::Conflict, error.to_string());
            return retryable(error.hint("this request changed nothing; retry in a moment"));
        }
        Error::new(Code::Overloaded, error.to_string())
            .leader(leader)
            .hint("the command was not executed; retry in a moment")
    }
}
