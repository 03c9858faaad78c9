//! The demotion of a voter to a learner.
//!
//! For the quorum it is a removal, and it has the same rules (see `members`). The entry also
//! clears the fields of the member's record for which a leader would promote it.

use super::Control;
use super::members::conf_change;
use base::error::{Code, Error};
use base::member::Member;
use base::types::{Index, NodeId};
use host::{Host, failure_error};
use raft::eraftpb::{ConfChange, ConfChangeType};
use replica::raft::core::Progress;
use replica::{Failure, Input};
use std::collections::BTreeMap;

impl Control {
    /// Plans to demote a voter. If that is this leader, it starts to transfer its leadership and
    /// returns a retryable conflict: the next leader makes the change.
    pub(super) fn plan_demote(&mut self, host: &mut Host, id: NodeId) -> Result<ConfChange, Error> {
        let member = self.member(id)?.clone();
        let conflict = |message: String| Error::new(Code::Conflict, message);
        let voters = self.raft().configuration().voters;
        if !voters.contains(&id.0) {
            return Err(self.same_role_error(id, "learner"));
        }
        if self.raft().has_pending_change() || !self.raft().is_change_confirmed() {
            // Also true for a moment after each election.
            return Err(change_in_progress());
        }
        if voters.len() == 1 {
            let error = conflict(format!("member {id} is the last voter"));
            return Err(error.hint("promote another member first"));
        }
        if let Some(next) = self.members.find(|member| member.replaces == id.0) {
            let error = conflict(format!("member {} is replacing member {id}", next.id));
            return Err(error.hint("demote the new member when it has become a voter"));
        }
        self.check_quorum_without(host, id)?;
        if id == host.identity.id {
            if let Some(target) = self.group.replica.best_transfer_target(host.now()) {
                self.step(host, Input::Transfer(target));
            }
            let message = format!("member {id} is the leader, and no voter has taken over yet");
            let hint = "see LAG in `seaworthy cluster members`, and retry";
            return Err(retryable(conflict(message).hint(hint)));
        }
        let learner = Member {
            replaces: 0,
            token: 0,
            ..member
        };
        Ok(conf_change(ConfChangeType::AddLearnerNode, &learner))
    }

    /// The response to a promotion or demotion of a member that has `role` in the applied
    /// configuration. A caller that repeats its change takes the final conflict for done.
    pub(super) fn same_role_error(&self, id: NodeId, role: &str) -> Error {
        if !self.raft().is_change_confirmed() {
            failure_error(Failure::Unconfirmed, self.leader_info())
        } else if self.raft().has_pending_change() {
            // A new leader may not have applied the opposite change, which was reported as done.
            change_in_progress()
        } else {
            Error::new(Code::Conflict, format!("member {id} is already a {role}"))
        }
    }
}

/// Checks that a majority of the remaining `voters` can commit now. Otherwise writes would stop,
/// and with them the change that could undo this one.
pub(super) fn check_caught_up(
    voters: Vec<NodeId>,
    leader: NodeId,
    progress: &BTreeMap<NodeId, Progress>,
    last: Index,
) -> Result<(), Error> {
    let has_caught_up =
        |follower: &Progress| follower.has_caught_up(last) && follower.requested.0 == 0;
    let is_ready = |id: &&NodeId| **id == leader || progress.get(id).is_some_and(has_caught_up);
    let (ready, all) = (voters.iter().filter(is_ready).count(), voters.len());
    if ready * 2 > all {
        return Ok(());
    }
    let message =
        format!("only {ready} of the {all} remaining voters have caught up: writes would stop");
    let hint = "see LAG in `seaworthy cluster members`; retry when it is below 100";
    Err(retryable(Error::new(Code::Conflict, message).hint(hint)))
}

pub(super) fn change_in_progress() -> Error {
    let error = Error::new(Code::Conflict, "another membership change is in progress");
    retryable(error.hint("retry in a moment"))
}

pub(super) fn retryable(error: Error) -> Error {
    Error {
        retryable: true,
        ..error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_that_responds_but_is_behind_does_not_count() {
        let check = |voters: &[u64], matched, requested| {
            let follower = |matched, requested| Progress {
                matched: Index(matched),
                next: Index(matched + 1),
                active: true,
                snapshot: None,
                requested: Index(requested),
            };
            let (third, fourth) = (follower(matched, requested), follower(5_000, 0));
            let progress = [(NodeId(3), third), (NodeId(4), fourth)].into();
            let voters = voters.iter().copied().map(NodeId).collect();
            check_caught_up(voters, NodeId(1), &progress, Index(5_000))
        };
        assert_eq!(check(&[1, 3], 4_990, 0), Ok(()));
        assert_eq!(check(&[1, 3, 4], 7, 0), Ok(()));
        for (matched, requested) in [(7, 0), (5_000, 5_000)] {
            let error = check(&[1, 3], matched, requested).unwrap_err();
            assert!(error.retryable && error.message.contains("1 of the 2"));
        }
    }
}
