//! What clients learn about proposals without an outcome.

use base::error::{Code, Error, Leader};
use replica::Failure;

/// The error of a proposal that got no outcome.
pub fn failure_error(failure: Failure, leader: Option<Leader>) -> Error {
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
            let message = "the change was made, but a quorum of members has not confirmed it";
            Error::new(Code::Timeout, message)
                .with_unknown_outcome()
                .leader(leader)
                .hint("run `seaworthy cluster members`, and do not stop any member before it shows the change")
        }
        Failure::TimedOut => Error::new(
            Code::Timeout,
            "the command timed out waiting for a quorum",
        )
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
