//! The removals of replicas on this node. A replica stops at once. Its files are deleted after the
//! snapshots that the node writes or installs, which can take minutes, so nobody waits for that.

use base::error::Error;
use base::types::GroupId;
use host::groups::Removal;
use rt::Instant;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot::error::TryRecvError;

/// Pause before a removal that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(crate) fn warn_failed(group: GroupId, error: &Error) {
    tracing::warn!(%group, %error, "cannot delete the files of a removed partition; retrying");
}

enum State {
    Running(Removal),
    /// It is repeated at this time.
    Failed(Instant),
    Done,
}

#[derive(Default)]
pub(crate) struct Removals(BTreeMap<GroupId, State>);

impl Removals {
    pub(crate) fn add(&mut self, group: GroupId, removal: Removal) {
        let previous = self.0.insert(group, State::Running(removal));
        assert!(
            matches!(previous, None | Some(State::Failed(_))),
            "only a failed removal is repeated"
        );
    }

    /// Takes the results that have arrived. Forgets a failed removal unless its group `is_gone`,
    /// and a complete one unless it `must_confirm` that. Returns the groups to remove again.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        is_gone: impl Fn(GroupId) -> bool,
        must_confirm: impl Fn(GroupId) -> bool,
    ) -> Vec<GroupId> {
        let mut due = Vec::new();
        self.0.retain(|&group, state| {
            if let State::Running(removal) = state {
                match removal.try_recv() {
                    Err(TryRecvError::Empty) => {}
                    Ok(Ok(())) => {
                        tracing::info!(%group, "removed a partition whose topic was deleted or that has moved");
                        *state = State::Done;
                    }
                    Ok(Err(error)) => {
                        warn_failed(group, &error);
                        *state = State::Failed(now.plus(RETRY_PAUSE));
                    }
                    // The node is stopping.
                    Err(TryRecvError::Closed) => *state = State::Failed(now.plus(RETRY_PAUSE)),
                }
            }
            match state {
                State::Running(_) => true,
                State::Failed(at) if is_gone(group) => {
                    due.extend((*at <= now).then_some(group));
                    true
                }
                State::Failed(_) => false,
                State::Done => must_confirm(group),
            }
        });
        due
    }

    /// Whether `group` must be neither opened nor removed now.
    pub(crate) fn contains(&self, group: GroupId) -> bool {
        self.0.contains_key(&group)
    }

    /// Whether the log and the files of `group` are deleted.
    pub(crate) fn is_done(&self, group: GroupId) -> bool {
        matches!(self.0.get(&group), Some(State::Done))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.0
            .values()
            .any(|state| matches!(state, State::Running(_)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::error::{Code, Error};
    use tokio::sync::oneshot;

    const GROUP: GroupId = GroupId(1);

    #[test]
    fn a_removal_is_confirmed_only_when_it_is_complete_and_repeated_after_a_failure() {
        let (mut removals, now) = (Removals::default(), Instant::default());
        let update = |removals: &mut Removals, now| removals.update(now, |_| true, |_| true);
        let (result, removal) = oneshot::channel();
        removals.add(GROUP, removal);
        assert!(update(&mut removals, now).is_empty() && !removals.is_done(GROUP));
        result.send(Err(Error::new(Code::Internal, "x"))).unwrap();
        assert!(update(&mut removals, now).is_empty() && !removals.is_done(GROUP));
        assert_eq!(update(&mut removals, now.plus(RETRY_PAUSE)), [GROUP]);
        let (result, removal) = oneshot::channel();
        removals.add(GROUP, removal);
        result.send(Ok(())).unwrap();
        assert!(update(&mut removals, now).is_empty() && removals.is_done(GROUP));
    }

    #[test]
    fn a_replica_that_returns_waits_until_the_old_files_are_deleted() {
        let (mut removals, now) = (Removals::default(), Instant::default());
        let (result, removal) = oneshot::channel();
        removals.add(GROUP, removal);
        removals.update(now, |_| false, |_| false);
        assert!(removals.contains(GROUP) && removals.is_running());
        result.send(Ok(())).unwrap();
        removals.update(now, |_| false, |_| false);
        assert!(removals.is_empty());
    }
}
