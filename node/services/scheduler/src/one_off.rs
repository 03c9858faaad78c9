//! One-off runs. The entry that creates a run also creates its task, and nothing here creates
//! another one: a migration must not run twice because its worker was lost.

use super::change::Change;
use super::model::{ClusterView, Service, Task};
use super::reconcile::Round;
use super::slots::is_drained;
use service::{Desired, State};

/// A run that has found no worker by then is cancelled, milliseconds. It must not start hours
/// later, when nobody expects it.
pub const PLACEMENT_MS_MAX: u64 = 60_000;
/// The same for one that its worker has not started, which includes the pull of its image.
const START_MS_MAX: u64 = 1_200_000;
/// A run is kept for this time after its end, so that its client gets the result, milliseconds.
pub const KEPT_MS: u64 = 600_000;

impl ClusterView {
    /// Whether a one-off run with the command of `service` is in progress.
    pub fn is_run_by_hand(&self, service: &Service) -> bool {
        self.services.values().any(|other| {
            let run = other.current.spec.one_off.as_ref();
            run.is_some_and(|run| run.has_same_command && run.service == service.current.spec.name)
                && self.tasks.of_service(other.id).any(Task::is_occupying)
        })
    }

    /// Whether `task` is in the middle of work that ends by itself: a job, a scheduled run or a
    /// one-off run. Stopping it would leave that work half done.
    pub fn is_running_job(&self, task: &Task) -> bool {
        let service = self.services.get(&task.service);
        service.is_some_and(|service| service.is_job || service.current.spec.is_occasional())
            && task.is_live()
            && !task.restarting
            && matches!(task.state, State::Starting | State::Running)
    }
}

impl Round<'_> {
    /// Whether a drain wants `task` to leave now. It waits for a running job, and so do the tasks
    /// that share a volume with one: they could not start elsewhere before its end.
    pub(super) fn must_drain(&mut self, task: &Task) -> bool {
        let view = self.view;
        let Some(worker) = task.worker.filter(|_| is_drained(view, task)) else {
            return false;
        };

        let has_volume = |name: &String| task.volumes.iter().any(|own| own.volume == *name);
        let waits = view.tasks.of_worker(worker).any(|other| {
            let mut volumes = other.volumes.iter();
            (other.id == task.id || volumes.any(|mount| has_volume(&mount.volume)))
                && view.is_running_job(other)
        });
        if waits {
            self.check_every_pass();
        }
        !waits
    }

    /// The deadlines count from time stamps, not from the leader's election. After a restore from a
    /// backup, they have passed.
    pub(super) fn check_one_off(&mut self, service: &Service, task: Option<&Task>) {
        let end = Change::EndRun {
            service: service.id,
        };
        let Some(task) = task else {
            return self.changes.push(end);
        };
        if task.state.is_end() {
            if self.is_due(task.changed_ms.saturating_add(KEPT_MS)) {
                self.changes.push(end);
            }
            return;
        }

        let wait_ms_max = match task.state {
            State::Pending => PLACEMENT_MS_MAX,
            State::Assigned | State::Preparing => START_MS_MAX,
            _ => return,
        };
        if task.desired == Desired::Run && self.is_due(task.created_ms.saturating_add(wait_ms_max))
        {
            self.set_desired(task, Desired::Stop);
        }
    }
}
