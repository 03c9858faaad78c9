//! Records the verdicts of the [`Assessor`](crate::fitness::Assessor), and gives up the leadership
//! of an unfit machine.

use super::LeaderState;
use crate::fitness::Findings;
use crate::jobs;
use base::feature_level::V0_3;
use base::types::{NodeId, Role, WorkerId};
use rt::Instant;
use service::Desired;
use state::ClusterState;
use std::time::Duration;

/// Assessments per heartbeat interval. Each one reads the reports of all workers.
const ASSESSMENTS_PER_HEARTBEAT: u32 = 4;
/// Pause between two attempts to give up the leadership.
const TRANSFER_PAUSE: Duration = Duration::from_secs(5);

impl LeaderState {
    /// Follows each heartbeat: without any, there is no evidence.
    pub(super) fn assess_fitness(&mut self, now: Instant) {
        if now < self.next_assessment
            || self.in_flight.recording_fitness
            || self.context.status.borrow().feature_level < V0_3
        {
            return;
        }
        let interval = self.context.knobs.worker_heartbeat_interval();
        self.next_assessment = now.plus(interval / ASSESSMENTS_PER_HEARTBEAT);

        let findings = self.assessor.assess(&self.cluster.fleet, now);
        if findings != Findings::default() {
            self.in_flight.recording_fitness = true;
            let job = jobs::record_fitness(self.context.clone(), self.term, findings);
            self.new_jobs.push(job);
        } else if now >= self.next_unfit_transfer
            && let Some(successor) = self.fit_successor()
        {
            self.transfer_target = Some(successor);
            self.next_unfit_transfer = now.plus(self.context.clock.time_scale().of(TRANSFER_PAUSE));
        }
    }

    /// If clients cannot use this manager's machine, a voter on another one.
    fn fit_successor(&self) -> Option<NodeId> {
        let fleet = &self.cluster.fleet;
        let status = self.context.status.borrow();
        if !fleet.is_unfit_to_lead(&status.name) {
            return None;
        }

        let mut voters = status.members.iter().filter(|it| it.role != Role::Learner);
        let successor = voters.find(|it| {
            status.is_connected(NodeId(it.member.id)) && !fleet.is_unfit_to_lead(&it.member.name)
        })?;
        Some(NodeId(successor.member.id))
    }
}

/// Whether a task on an unfit machine waits for the end of its lease. The worker usually reports
/// the stop long before that, so its other tasks keep their leases.
pub(super) fn must_lose_lease(cluster: &ClusterState, id: WorkerId) -> bool {
    let view = &cluster.fleet.view;
    let mut tasks = view.tasks.of_worker(id);
    view.workers.get(&id).is_some_and(|it| it.is_unfit())
        && tasks.any(|task| task.needs_lease && task.is_lost() && task.desired != Desired::Run)
}
