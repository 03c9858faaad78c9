//! What the holder of a revoked API key can still do.
//!
//! A manager checks permissions against the state that it has read, so the holder never sees a
//! revision after the revocation. For a write, it may rely on a check of the last second.

use super::order::clock_error;
use super::{Judge, contradiction};
use crate::keys::history::{Operation, Request, Role};
use scenarios::{Checker, Failure};
use std::time::Duration;

const WRITES_ACCEPTED_FOR: Duration = Duration::from_secs(1);

impl Judge<'_> {
    pub(super) fn may_be_revoked(&self, role: Role, time: Duration) -> bool {
        self.revocation(role)
            .is_some_and(|revocation| revocation.called <= time)
    }

    pub(super) fn may_see(&self, role: Role, revision: i64) -> bool {
        self.revocation(role)
            .and_then(Operation::revision)
            .is_none_or(|last| revision <= last)
    }

    pub(super) fn respects_revocation(&self, operation: &Operation) -> Result<(), Failure> {
        let (Some(revocation), Some(revision)) =
            (self.revocation(operation.role), operation.revision())
        else {
            return Ok(());
        };
        let has_keys = matches!(
            operation.request,
            Request::Kv(_) | Request::Leader(_) | Request::Observe { .. }
        );
        let is_right = if has_keys && !operation.is_write() {
            self.may_see(operation.role, revision)
        } else {
            let end = revocation.returned + WRITES_ACCEPTED_FOR + clock_error(WRITES_ACCEPTED_FOR);
            revocation.response().is_none() || operation.called <= end
        };
        let failure = || {
            contradiction(
                Checker::Strangers,
                "a revoked API key was accepted",
                [revocation, operation],
            )
        };
        is_right.then_some(()).ok_or_else(failure)
    }

    fn revocation(&self, role: Role) -> Option<&Operation> {
        self.revocations.get(&role).copied()
    }
}
