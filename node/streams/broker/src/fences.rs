//! Keeps the writes of clients from the partitions that the other site decides on.
//!
//! Each manager learns the role of its site at its own time, and may have proposed a write just
//! before. So the write carries the version of the role, and the partition refuses it if a later
//! [`Fence`] is ahead of it in the log.

use crate::command::Op;
use crate::control::ControlGroup;
use base::types::GroupId;
use cluster_types::site::SiteRole;
use stream::follow::Fence;
use stream::{ErrorCode, partition, transactions};

/// The fence of a command that this node proposes now. An error if its site must not.
pub(crate) fn fence_of(
    control: &dyn ControlGroup,
    group: GroupId,
    op: &Op,
) -> Result<Option<Fence>, ErrorCode> {
    let is_marker = matches!(partition_op(op), Some(partition::Op::End(_)));
    let view = control.view();
    let Some(site) = view.site_of(group).filter(|_| is_marker || is_write(op)) else {
        return Ok(None);
    };
    let version = match site.state.role {
        SiteRole::Primary if is_marker || control.is_primary() => site.state.version,
        // The standby waits for the markers of committed transactions.
        SiteRole::Yielding if is_marker => site.state.version - 1,
        _ => return Err(refusal(op)),
    };
    Ok(Some(of_version(version)))
}

pub(crate) fn of_version(version: u64) -> Fence {
    Fence {
        version,
        ..Fence::default()
    }
}

/// Whether the success of this command is acknowledged only while the site is the primary.
pub(crate) fn needs_primary(op: &Op, fence: Option<Fence>) -> bool {
    matches!(partition_op(op), Some(partition::Op::Append(_))) || fence.is_some() && is_write(op)
}

/// Clients retry after these codes.
pub(crate) fn refusal(op: &Op) -> ErrorCode {
    match op {
        Op::Partition(_) => ErrorCode::KafkaStorageError,
        _ => ErrorCode::CoordinatorNotAvailable,
    }
}

fn is_write(op: &Op) -> bool {
    use transactions::Op::{Add, Decide, Init, Stage};
    match op {
        Op::Partition(command) => matches!(
            command.op,
            Some(partition::Op::Append(_) | partition::Op::Begin(_))
        ),
        Op::Transaction(command) => {
            matches!(command.op, Some(Init(_) | Add(_) | Stage(_) | Decide(_)))
        }
        Op::CommitOffsets(_) | Op::DeleteGroup(_) | Op::DeleteOffsets(_) => true,
        Op::ForgetTopics(_) | Op::ExpireOffsets(_) | Op::SaveGroups(_) | Op::Claim(_) => false,
        Op::EndRestore(_) | Op::RestoreOffsets(_) => false,
        Op::Fence(_) | Op::Follow(_) | Op::FollowOffsets(_) | Op::Copy(_) => false,
    }
}

fn partition_op(op: &Op) -> Option<&partition::Op> {
    match op {
        Op::Partition(command) => command.op.as_ref(),
        _ => None,
    }
}
