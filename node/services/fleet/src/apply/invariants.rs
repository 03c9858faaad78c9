//! What no command may do to the fleet. Only for debug assertions: a panic here would end every
//! manager, again after each restart.
//!
//! Copies of a fleet share what has not changed, so a check costs about as much as its command.

use crate::records::Key;
use crate::{Command, Fleet};
use base::records::EntryContext;
use scheduler::model::Task;
use service::State;

impl Fleet {
    /// Panics if `command` must not have led from `before` to this state.
    pub(super) fn check_transition(&self, before: &Fleet, command: &Command, at: EntryContext) {
        let (old, new) = (&before.view, &self.view);
        assert!(old.next_task <= new.next_task);
        for id in new.tasks.differences(&old.tasks) {
            self.check_marked(&Key::Task(*id));
            assert_eq!(
                new.tasks.contains_key(id),
                self.task_details.contains_key(id)
            );
            match (old.tasks.get(id), new.tasks.get(id)) {
                (None, _) => assert!(
                    (old.next_task..new.next_task).contains(id),
                    "an id is reused"
                ),
                (Some(old), Some(new)) => {
                    check_task(old, new);
                    let is_news = (old.worker, old.desired) != (new.worker, new.desired);
                    if is_news && matches!(command, Command::Plan { .. }) {
                        // A worker asks for its assignments only if their version has changed.
                        let details = new.worker.and_then(|id| self.worker_details.get(&id));
                        assert!(
                            details.is_none_or(|details| details.assignments_version == at.index)
                        );
                    }
                }
                (Some(_), None) => {}
            }
        }
        for id in new.workers.differences(&old.workers) {
            self.check_marked(&Key::Worker(*id));
            match (old.workers.get(id), new.workers.get(id)) {
                (Some(old), Some(new)) => assert!(old.epoch <= new.epoch, "an epoch went back"),
                // Nobody would report the end of its tasks.
                (_, None) => assert!(new.tasks.of_worker(*id).all(|task| task.state.is_end())),
                (None, Some(_)) => {}
            }
        }
        for name in new.volumes.differences(&old.volumes) {
            self.check_marked(&Key::Volume(name.clone()));
            if let Some((old, new)) = old.volumes.get(name).zip(new.volumes.get(name)) {
                // A removed worker that joins again has a new id, but the same disk.
                let removed = old.worker.and_then(|id| before.view.removed.get(&id));
                let joined = new.worker.and_then(|id| self.worker_details.get(&id));
                let is_same_disk = removed
                    .zip(joined)
                    .is_some_and(|(removed, joined)| removed.incarnation == joined.incarnation);
                let has_moved = old.worker.is_some() && old.worker != new.worker && !is_same_disk;
                if has_moved && !new.is_replicated || old.copy.is_some() && old.copy != new.copy {
                    assert!(
                        matches!(command, Command::VolumeCopied { .. }),
                        "a volume moved"
                    );
                    assert!(before.volume_holders(name).next().is_none());
                }
            }
        }
        for key in new.replica_sets.differences(&old.replica_sets) {
            self.check_marked(&Key::ReplicaSet(key.0.clone(), key.1));
            if let Some((old, new)) = old.replica_sets.get(key).zip(new.replica_sets.get(key)) {
                assert!(old.group == new.group && old.generation <= new.generation);
                assert!(old.writer == new.writer || old.generation < new.generation);
                assert!(old.founders.is_empty() || old.founders == new.founders);
                assert!(new.retired.is_disjoint(&new.holders), "a member is deleted");
            }
        }
        for id in new.services.differences(&old.services) {
            self.check_marked(&Key::Service(*id));
            if let Some((old, new)) = old.services.get(id).zip(new.services.get(id)) {
                // Conditional writes and plans name the version that they have seen.
                assert!(old.current.version <= new.current.version);
            }
        }
    }

    /// Panics unless the record is stored. Otherwise a manager would differ after its restart.
    fn check_marked(&self, key: &Key) {
        assert!(
            self.changes.marked().contains(key),
            "{key:?} has changed, but is not stored"
        );
    }
}

/// Panics if a task has moved, or has gone back in its life.
fn check_task(old: &Task, new: &Task) {
    assert_eq!(
        (old.service, old.slot, old.version),
        (new.service, new.slot, new.version)
    );
    assert!(
        old.worker.is_none() || old.worker == new.worker,
        "a task moved"
    );
    assert!(old.state == new.state || old.state.may_become(new.state));
    assert!(
        old.desired <= new.desired,
        "a task that had to stop must run again"
    );
    assert!(new.state != State::Pending || new.worker.is_none());
}
