//! Marks silent workers unreachable, and expired ones down. If many expire at once, other managers
//! are asked first.

use super::LeaderState;
use crate::jobs::{self, Job};
use crate::liveness::{LivenessDecision, PeerView, decide};
use base::types::{CONTROL_GROUP, Epoch, WorkerId};
use rt::{Event, Instant};
use std::collections::BTreeSet;

/// When one worker expires, workers that were silent for 1/`SUSPECT_DIVISOR` of the timeout count
/// as suspects.
const SUSPECT_DIVISOR: u32 = 2;

/// Late workers are checked at most this often per heartbeat interval: there may be thousands.
const CHECKS_PER_HEARTBEAT: u32 = 10;

impl LeaderState {
    /// Probes the machines of workers whose heartbeats are late, and marks those that are silent.
    pub(super) fn check_suspects(&mut self, now: Instant) {
        let interval = self.context.knobs.worker_heartbeat_interval();
        let bound = interval * 3 / 2;
        self.suspects.add(self.liveness.expired(now, bound), now);
        let actions = self
            .suspects
            .step(&self.cluster.fleet.view, self.liveness.count(), now);
        for worker in actions.probe {
            let job = jobs::probe(self.context.clone(), self.term, worker, now);
            self.new_jobs.push(job);
        }
        for (worker, epoch) in actions.mark {
            self.record_reachability(worker, epoch, false);
        }
        let late = self.liveness.next_expiry_after(now, bound);
        let next = actions.next_probe.map_or(late, |at| at.min(late));
        self.next_suspects_check = next.max(now.plus(interval / CHECKS_PER_HEARTBEAT));
    }

    pub(super) fn suspects_due(&self) -> Option<Instant> {
        let is_active = self.liveness.count() > 0 && self.context.probes_workers();
        is_active.then_some(self.next_suspects_check)
    }

    /// If this fails, the next probe or heartbeat repeats it.
    pub(super) fn record_reachability(
        &mut self,
        worker: WorkerId,
        epoch: Epoch,
        is_reachable: bool,
    ) {
        if self.recording_reachability.insert(worker) {
            let context = self.context.clone();
            let job = jobs::record_reachability(context, self.term, worker, epoch, is_reachable);
            self.new_jobs.push(job);
        }
    }

    /// Marks expired workers down. If many expire at once, first checks that this leader is not
    /// partitioned.
    pub(super) fn check_liveness(&mut self, now: Instant) -> Option<Job> {
        let bound = self.context.knobs.worker_down;
        let expired = self.liveness.expired(now, bound);
        if expired.is_empty() {
            return None;
        }
        // A partitioned leader misses its workers one by one, so workers that expire soon count
        // too.
        let suspects = self.liveness.expired(now, bound / SUSPECT_DIVISOR).len();
        if !self.liveness.is_mass_failure(suspects, now, bound) {
            self.mark_down(expired);
            return None;
        }
        self.in_flight.checking_liveness = true;
        let ready = self.liveness.ready();
        Some(jobs::ask_peers(
            self.context.clone(),
            self.term,
            expired,
            ready,
        ))
    }

    /// Handles the answers of the other managers about the expired workers in `expired`.
    pub(super) fn on_peer_views(&mut self, expired: &[(WorkerId, Epoch)], peer_views: &[PeerView]) {
        let (now, bound) = (self.now(), self.context.knobs.worker_down);
        // Some workers may have been heard from in the meantime.
        let still: BTreeSet<_> = self.liveness.expired(now, bound).into_iter().collect();
        let expired: Vec<_> = expired
            .iter()
            .copied()
            .filter(|worker| still.contains(worker))
            .collect();
        let suspects = self.liveness.expired(now, bound / SUSPECT_DIVISOR).len();
        let heard = self.liveness.ready().len().saturating_sub(suspects);
        let LivenessDecision {
            down,
            alive,
            transfer_target: target,
        } = decide(&expired, heard, peer_views, bound);
        for (worker, ago) in &alive {
            let at = Instant(now.0.saturating_sub(*ago));
            self.liveness.on_contact(*worker, at);
        }
        self.context.journal.record(Event::MassFailureChecked {
            silent: expired.len(),
            heard: alive.len(),
        });
        if let Some(to) = target {
            self.context.journal.record(Event::TransfersLeadership {
                group: CONTROL_GROUP,
                to,
                reason: "it reaches more workers than this leader".to_owned(),
            });
        }
        self.transfer_target = target;
        self.mark_down(down);
    }

    /// Starts to mark workers down.
    fn mark_down(&mut self, expired: Vec<(WorkerId, Epoch)>) {
        if expired.is_empty() {
            return;
        }
        debug_assert!(self.caught_up && !self.in_flight.checking_liveness);
        // Their tasks are replaced, so a worker that was heard in time must not be among them.
        debug_assert!(expired.iter().all(|&(worker, epoch)| {
            self.liveness
                .is_silent(worker, epoch, self.now(), self.context.knobs.worker_down)
        }));
        self.in_flight.checking_liveness = true;
        let job = jobs::mark_down(self.context.clone(), self.term, expired);
        self.new_jobs.push(job);
    }

    /// Workers were marked down.
    pub(super) fn on_marked_down(&mut self, expired: &[(WorkerId, Epoch)], now: Instant) {
        self.liveness.on_marked_down(expired.len(), now);
        self.context
            .metrics
            .marked_down
            .increment(expired.len() as u64);
        for (worker, _) in expired {
            let found = self.cluster.fleet.view.workers.get(worker);
            let name = found.map_or("", |worker| worker.name.as_str());
            let bound = self.context.knobs.worker_down;
            tracing::warn!("worker {name} marked down: no heartbeat for {bound:.1?}");
        }
    }
}
