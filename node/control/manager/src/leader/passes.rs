//! Reconciler passes of a leader: when the next one is due, its start and its result.

use super::{LeaderState, ReconcileTimer};
use crate::jobs::{self, Job, PassResult};
use base::feature_level::V0_3;
use cluster_types::calendar::TOLERANCE_MS;
use rt::Instant;
use scheduler::LeaderContext;
use scheduler::model::Limits;
use std::sync::Arc;
use std::time::Duration;

/// Replicas are rebuilt elsewhere after this many worker timeouts, by default ten minutes. A reboot
/// must not cause a full copy.
const REBUILD_AFTER_TIMEOUTS: u32 = 20;
/// A frozen wall clock must neither fill the log nor keep plans from being made.
const CLOCK_RECORD_PAUSE: Duration = Duration::from_secs(10);

impl LeaderState {
    /// When the next pass is due, if any.
    pub(super) fn pass_due(&self, now: Instant) -> Option<Instant> {
        let not_before = self.reconcile_timer.not_before;
        if self.reconcile_timer.seen_index != Some(self.cluster.index) {
            return Some(not_before);
        }
        if self.reconcile_timer.had_changes {
            // The last plan was not applied. A new pass would propose the same changes immediately.
            return Some(not_before.plus(self.context.knobs.manager_retry));
        }
        let left = self
            .reconcile_timer
            .wake_ms?
            .saturating_sub(self.time_ms(now));
        Some(not_before.max(now.plus(Duration::from_millis(left))))
    }

    /// Updates the calendar if the wall clock has left it.
    pub(super) fn check_clock(&mut self, now: Instant) -> Option<Job> {
        let wall_ms = self.context.clock.wall_ms();
        let ahead_ms = self.time_ms(now).saturating_sub(wall_ms);
        if ahead_ms.abs_diff(self.cluster.fleet.view.calendar.ahead_ms()) < TOLERANCE_MS
            || self.in_flight.planning
            || now < self.next_clock_record
            || self.context.status.borrow().feature_level < V0_3
        {
            return None;
        }

        self.in_flight.planning = true;
        self.next_clock_record = now.plus(CLOCK_RECORD_PAUSE);
        let context = self.context.clone();
        Some(jobs::record_clock_offset(context, self.term, ahead_ms))
    }

    /// Starts a reconciler pass.
    pub(super) fn start_pass(&mut self, now: Instant) -> Job {
        // A plan from an older state, or beside another plan, could give a slot two tasks.
        debug_assert!(self.caught_up && !self.in_flight.planning);
        let rebuild_delay = self
            .context
            .knobs
            .worker_down
            .saturating_mul(REBUILD_AFTER_TIMEOUTS);
        let leader_context = LeaderContext {
            now_ms: self.time_ms(now),
            clock_stable_since_ms: self.clock_stable_since_ms,
            leases: self.leases.at(now),
            limits: Limits {
                allows_preparations: true,
                rebuild_delay_ms: u64::try_from(rebuild_delay.as_millis()).unwrap_or(u64::MAX),
                ..Limits::default()
            },
            reported_ms: Some(self.liveness.reported_ms()),
        };
        // The scheduler never takes a lease for expired before this leader does.
        debug_assert!(self.cluster.fleet.view.workers.keys().all(|worker| {
            leader_context.leases.remaining_ms(*worker) > 0
                || self.leases.remaining(*worker, now).is_zero()
        }));
        debug_assert!(
            leader_context.now_ms >= self.cluster.newest_ms(),
            "time stamps go back"
        );
        self.planned_at = now;
        self.planned_without = self
            .leases
            .shortened_and_expired(&self.cluster.fleet.view, now);
        self.in_flight.planning = true;
        let reconciler = std::mem::take(&mut self.reconciler);
        let cluster = Arc::clone(&self.cluster);
        jobs::reconcile(
            &self.context,
            self.term,
            reconciler,
            cluster,
            leader_context,
        )
    }

    /// Handles a completed pass: proposes its plan.
    pub(super) fn on_pass_done(&mut self, passed: PassResult, now: Instant) {
        let PassResult {
            reconciler,
            seen,
            plan,
            steps,
            took,
        } = passed;
        self.reconciler = reconciler;
        self.update_metrics(took);
        // The reconciler uses at most half of the time.
        let pause = self.context.knobs.reconcile_pause.max(took);
        let had_changes = !plan.changes.is_empty() || !steps.is_empty();
        self.reconcile_timer = ReconcileTimer {
            seen_index: Some(seen),
            not_before: now.plus(pause),
            wake_ms: plan.wake_ms,
            had_changes,
        };
        if had_changes {
            self.in_flight.planning = true;
            let job = jobs::apply_plan(self.context.clone(), self.term, plan.changes, steps);
            self.new_jobs.push(job);
        }
    }

    /// Updates the metrics: pass duration, task counts, and events since the last pass.
    fn update_metrics(&mut self, took: Duration) {
        self.pending_since_ms = self.reconciler.pending_since_ms();
        let metrics = &self.context.metrics;
        crate::metrics::observe_pass(metrics, took, &self.cluster, &mut self.task_counts);
        for event in self.cluster.events.range((self.counted_index + 1, 0)..) {
            crate::metrics::observe_event(metrics, event.1, &self.cluster.fleet);
        }
        self.counted_index = self.cluster.index;
    }
}
