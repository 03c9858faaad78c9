//! The demotion of a voter to a learner.
//!
//! For the quorum it is a removal, and it has the same rules (see `members`). The entry also clears
//! the fields of the member's record for which a leader would promote it.

use super::Control;
use super::members::conf_change;
use super::responder::failure_error;
use crate::host::Host;
use crate::replica::{Failure, Input};
use base::error::{Code, Error};
use base::types::NodeId;
use raft::eraftpb::{ConfChange, ConfChangeType};
use state::command::Member;

impl Control {
    /// Plans to demote a voter. If that is this leader, it starts to transfer its leadership and
    /// returns a retryable conflict: the next leader makes the change.
    pub(super) fn plan_demote(&mut self, host: &mut Host, id: NodeId) -> Result<ConfChange, Error> {
        let member = self.member(id)?.clone();
        let conflict = |message: String| Error::new(Code::Conflict, message);
        let voters = self.raft().configuration().voters;
        if !voters.contains(&id.0) {
            return Err(match self.raft().is_change_confirmed() {
                true => conflict(format!("member {id} is already a learner")),
                // A caller that repeats a demotion takes the conflict for done.
                false => failure_error(Failure::Unconfirmed, self.leader_info()),
            });
        }
        if voters.len() == 1 {
            let error = conflict(format!("member {id} is the last voter"));
            return Err(error.hint("promote another member first"));
        }
        if let Some(next) = self.members.all.iter().find(|one| one.replaces == id.0) {
            let error = conflict(format!("member {} is replacing member {id}", next.id));
            return Err(error.hint("demote the new member when it has become a voter"));
        }
        if self.raft().has_pending_change() || !self.raft().is_change_confirmed() {
            // Also true for a moment after each election.
            let error = conflict("another membership change is in progress".to_owned());
            return Err(retryable(error.hint("retry in a moment")));
        }
        self.check_majority_without(host, id)?;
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
}

fn retryable(error: Error) -> Error {
    Error {
        retryable: true,
        ..error
    }
}
