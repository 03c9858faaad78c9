//! Records the verdicts of the [`Assessor`](crate::fitness::Assessor), and gives up the leadership
//! of an unfit machine. A verdict needs heartbeats, so a leader that they no longer reach gives up
//! its leadership without one.

use super::LeaderState;
use crate::fitness::{Findings, HEARTBEATS_MISSED};
use crate::jobs;
use crate::liveness::PeerView;
use base::feature_level::V0_3;
use base::types::{CONTROL_GROUP, NodeId, Role, WorkerId};
use rt::{Event, Instant};
use service::Desired;
use state::ClusterState;
use std::cmp::Reverse;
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
            self.give_up_leadership(successor, now);
        }
    }

    /// Asks the other managers if most workers are late. A machine that accepts no new connections
    /// may keep those of Raft, and so its leadership, while nobody can forward a request to it.
    pub(super) fn check_reach(&mut self, now: Instant) {
        if self.in_flight.comparing_reach || now < self.next_reach_check {
            return;
        }
        let late = self.liveness.expired(now, self.lateness()).len();
        if 2 * late <= self.liveness.count() {
            return;
        }

        self.in_flight.comparing_reach = true;
        let job = jobs::compare_reach(self.context.clone(), self.term, self.liveness.ready());
        self.new_jobs.push(job);
    }

    pub(super) fn on_reach_compared(&mut self, peer_views: &[PeerView], now: Instant) {
        self.in_flight.comparing_reach = false;
        self.next_reach_check = now.plus(self.context.knobs.worker_heartbeat_interval());

        // A worker that gets no response tries the managers in turn, so all of them count.
        let bound = self.lateness();
        let late = self.liveness.expired(now, bound);
        let hears = |view: &PeerView, id| view.ago.get(id).is_some_and(|ago| *ago < bound);
        let missed = late
            .iter()
            .filter(|(id, _)| peer_views.iter().any(|view| hears(view, id)));
        if 2 * missed.count() <= self.liveness.count() || now < self.next_unfit_transfer {
            return;
        }

        let voters = peer_views.iter().filter(|view| view.is_voter);
        let heard_by = |view| late.iter().filter(|(id, _)| hears(view, id)).count();
        if let Some(best) = voters.max_by_key(|view| (heard_by(view), Reverse(view.id))) {
            self.context.journal.record(Event::TransfersLeadership {
                group: CONTROL_GROUP,
                to: best.id,
                reason: "heartbeats reach the other managers, but not this leader".to_owned(),
            });
            self.give_up_leadership(best.id, now);
        }
    }

    /// The silence after which a worker is late.
    fn lateness(&self) -> Duration {
        let knobs = &self.context.knobs;
        let missed = knobs.worker_heartbeat_interval() * HEARTBEATS_MISSED;
        knobs.worker_unreachable.max(missed)
    }

    fn give_up_leadership(&mut self, successor: NodeId, now: Instant) {
        self.transfer_target = Some(successor);
        self.next_unfit_transfer = now.plus(self.context.clock.time_scale().of(TRANSFER_PAUSE));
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
