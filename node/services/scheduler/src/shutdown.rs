//! Moves tasks off a machine that is about to shut down.
//!
//! Unlike a drain, this never stops a task that has nowhere to go: its worker starts it again after
//! the boot, without managers. So a shutdown of the whole cluster moves nothing.

use super::filter::{Explainer, Requirements};
use super::model::{ClusterView, LeaderContext, Service, Task};
use super::reconcile::Round;
use super::slots::{has_placed_volume, is_drained};
use base::types::WorkerId;
use service::spec::{Mode, Spec};
use service::status::HANDOVER_MS_MAX;

/// The number of tasks for which `worker` should still delay its shutdown. Volumes whose other
/// replicas are catching up count as one.
pub fn tasks_left(view: &ClusterView, worker: WorkerId) -> usize {
    let (mut explainer, mut left) = (None, usize::from(view.awaits_replicas(worker)));
    for task in view.tasks.of_worker(worker) {
        left += usize::from(task.is_stopping() || view.can_hand_over(task));
        let service = view.services.get(&task.service);
        let Some(service) = service.filter(|service| is_movable(view, service, task)) else {
            continue;
        };
        // Any slot counts: one that is stuck uses up the budget of the service.
        let mut preparations = service.preparations.iter();
        let newest = preparations.rfind(|known| known.key.slot.is_some());
        let has_failed = newest.is_some_and(|known| known.readiness.error().is_some());
        let pending = view
            .tasks
            .of_service(service.id)
            .find(|other| other.is_pending());
        let has_no_room = pending.is_some_and(|pending| {
            let explainer =
                explainer.get_or_insert_with(|| Explainer::new(view, &LeaderContext::default()));
            explainer.explain(pending).workers.len() == view.workers.len()
        });
        left += usize::from(!has_failed && !has_no_room);
    }
    left
}

impl Round<'_> {
    /// Whether `task` must be replaced because its worker is waiting to shut down. After that wait
    /// the machine may be booting, and the usual timeout applies.
    pub(super) fn is_handed_over(&mut self, service: &Service, task: &Task) -> bool {
        let Some(since_ms) = shutdown_ms(self.view, task) else {
            return false;
        };
        is_movable(self.view, service, task)
            && !self.is_due(since_ms.saturating_add(HANDOVER_MS_MAX))
    }
}

/// Whether a task that is handed over stays until its replacement runs, despite stop-first updates.
pub(super) fn starts_first(view: &ClusterView, service: &Service, task: &Task) -> bool {
    let current = &service.current.spec;
    current.update.start_first_on_shutdown
        && current.may_overlap()
        && service.spec_of(task.version).is_some_and(Spec::may_overlap)
        && task.is_available()
        && !is_drained(view, task)
}

pub(super) fn shutdown_ms(view: &ClusterView, task: &Task) -> Option<u64> {
    view.workers.get(&task.worker?)?.shutdown_ms
}

/// A task that is restarting has probably stopped with its worker already.
fn is_movable(view: &ClusterView, service: &Service, task: &Task) -> bool {
    let current = &*service.current.spec;
    let is_bound =
        current.mode == Mode::Global || current.is_occasional() || has_placed_volume(view, task);
    if is_bound || !task.is_live() || task.restarting {
        return false;
    }
    let need = Requirements::new(service.id, service.spec_of(task.version).unwrap_or(current));
    let mut workers = view.workers.values();
    workers.any(|worker| need.is_eligible(worker).is_ok())
}
