//! The receivers of responses, and the errors that they get.

use crate::raft;
use crate::replica::Failure;
use base::error::{Code, Error, Leader};
use base::types::NodeId;
use rt::Reply;
use state::command::Outcome;
use tokio::sync::oneshot;
use transport::wire::PeerResponse;

/// The receiver of a response.
pub(super) enum Responder {
    /// A client that waits for a command.
    Command(Reply<Outcome>),
    /// A client that waits for a change of this member.
    Change(NodeId, Reply<NodeId>),
    /// A worker that waits for a call.
    Dispatch(Reply<fleet::worker_protocol::Reply>),
    /// A peer that forwarded a client's request.
    Remote(oneshot::Sender<Result<PeerResponse, Error>>),
    /// A peer that forwarded a change of this member.
    RemoteChange(NodeId, oneshot::Sender<Result<PeerResponse, Error>>),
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
            Responder::RemoteChange(id, reply) => drop(reply.send(Ok(PeerResponse::Member(id)))),
            Responder::Command(_) | Responder::Dispatch(_) | Responder::Remote(_) => {}
        }
    }

    /// Sends another node's response.
    pub(super) fn respond(self, answer: Result<PeerResponse, Error>) {
        let odd = || {
            Error::new(Code::Internal, "the leader sent an unexpected response")
                .with_unknown_outcome()
        };
        match (self, answer) {
            (responder, Err(error)) => respond_with_error(responder, error),
            (Responder::Command(reply), Ok(PeerResponse::Outcome(outcome))) => {
                drop(reply.send(Ok(outcome)));
            }
            (Responder::Change(_, reply), Ok(PeerResponse::Member(id))) => drop(reply.send(Ok(id))),
            (Responder::Dispatch(reply), Ok(PeerResponse::Dispatch(answer))) => {
                drop(reply.send(Ok(answer)))
            }
            (Responder::Remote(reply), Ok(answer)) => drop(reply.send(Ok(answer))),
            (responder, Ok(_)) => respond_with_error(responder, odd()),
        }
    }

    /// True if nobody waits for the response any more.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            Responder::Command(reply) => reply.is_closed(),
            Responder::Change(_, reply) => reply.is_closed(),
            Responder::Dispatch(reply) => reply.is_closed(),
            Responder::Remote(reply) | Responder::RemoteChange(_, reply) => reply.is_closed(),
        }
    }
}

/// Sends the outcome. If the reply is closed, nobody waits any more.
pub(super) fn respond_with_outcome(responder: Responder, outcome: Option<Outcome>) {
    let answer = outcome.map(PeerResponse::Outcome);
    let answer = answer.ok_or_else(|| {
        Error::new(
            Code::Internal,
            "the command had no outcome, although it was applied",
        )
        .with_unknown_outcome()
    });
    match responder {
        Responder::Change(id, reply) => drop(reply.send(Ok(id))),
        Responder::RemoteChange(id, reply) => drop(reply.send(Ok(PeerResponse::Member(id)))),
        other => other.respond(answer),
    }
}

/// Responds with an error.
pub(super) fn respond_with_error(responder: Responder, error: Error) {
    match responder {
        Responder::Command(reply) => drop(reply.send(Err(error))),
        Responder::Change(_, reply) => drop(reply.send(Err(error))),
        Responder::Dispatch(reply) => drop(reply.send(Err(error))),
        Responder::Remote(reply) | Responder::RemoteChange(_, reply) => {
            drop(reply.send(Err(error)))
        }
    }
}

/// The error of a proposal that Raft refused. Nothing was proposed.
pub(super) fn refusal(
    responder: &Responder,
    error: &raft::core::Error,
    leader: Option<Leader>,
) -> Error {
    match responder {
        Responder::Change(..) | Responder::RemoteChange(..) => {
            let error = Error::new(Code::Conflict, error.to_string());
            super::demotion::retryable(
                error.hint("this request changed nothing; retry in a moment"),
            )
        }
        _ => Error::new(Code::Overloaded, error.to_string())
            .leader(leader)
            .hint("the command was not executed; retry in a moment"),
    }
}

/// The error of a proposal that got no outcome.
pub(crate) fn failure_error(failure: Failure, leader: Option<Leader>) -> Error {
    match failure {
        Failure::Superseded => Error::new(
            Code::NotLeader,
            "leadership changed before the command was committed",
        )
        .hint("the command was not executed; send it again"),
        Failure::Covered => {
            let message = "leadership changed, and a snapshot replaced the entries since then";
            Error::new(Code::NotLeader, message).with_unknown_outcome().hint(
                "the command may have been executed; read before you send it again, or use a session",
            )
        }
        Failure::Unconfirmed => {
            let message = "the change was made, but a majority of the members has not confirmed it";
            Error::new(Code::Timeout, message)
                .with_unknown_outcome()
                .leader(leader)
                .hint("run `seaworthy cluster members`, and do not stop any member before it shows the change")
        }
        Failure::TimedOut => Error::new(Code::Timeout, "no majority confirmed the command in time")
            .with_unknown_outcome()
            .leader(leader)
            .hint("the command may still be executed; read before you send it again, or use a session"),
        Failure::Ended => {
            Error::new(Code::ShuttingDown, "this node is stopping").with_unknown_outcome()
        }
    }
}

#[test]
fn only_a_superseded_proposal_was_certainly_not_executed() {
    let unknown = |failure| failure_error(failure, None).outcome_unknown;
    assert!(!unknown(Failure::Superseded) && failure_error(Failure::Superseded, None).retryable);
    for failure in [
        Failure::Covered,
        Failure::TimedOut,
        Failure::Unconfirmed,
        Failure::Ended,
    ] {
        assert!(unknown(failure), "{failure:?}");
    }
}
