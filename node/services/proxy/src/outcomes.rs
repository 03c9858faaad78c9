//! Applies the policy of a service to its calls, and sums up how they ended: latency, errors by
//! task, and the error budget. Pure.

use crate::share::Share;
use crate::sliding::Sliding;
use crate::table::Service;
use api_types::slo::{BudgetCounts, CallOutcomes, TaskOutcomes};
use base::types::TaskId;
use rt::Instant;
use service::latency::Histogram;
use service::policy::{CallPolicy, Feature};
use service::slo::{BURN_WINDOWS, Tally};
use std::collections::BTreeMap;
use std::time::Duration;

/// The window of [`CallOutcomes::recent_latency`].
const RECENT: Duration = Duration::from_secs(300);
/// Tasks whose counts are kept although they get no new calls: they may return after a restart.
const GONE_MAX: usize = 32;

/// Why a call is not let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SwitchedOff {
    Service,
    Feature,
}

#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    policy: CallPolicy,
    share: Share,
    ended: Tally,
    switched_off: u64,
    latency: Histogram,
    recent_latency: Sliding<Histogram>,
    tasks: BTreeMap<TaskId, TaskOutcomes>,
    budget: Option<Budget>,
}

#[derive(Debug, Default)]
struct Budget {
    since: Instant,
    total: Tally,
    window: Sliding<Tally>,
    /// One for each of [`BURN_WINDOWS`].
    recent: [Sliding<Tally>; 3],
}

impl Outcomes {
    /// A changed objective keeps the counts, unless it changes what a bad call is.
    pub(crate) fn update(&mut self, service: &Service, now: Instant) {
        let limit = |policy: &CallPolicy| policy.slo.map(|slo| slo.latency_ms);
        if limit(&self.policy) != limit(&service.policy) {
            self.budget = service.policy.slo.map(|_| Budget {
                since: now,
                ..Budget::default()
            });
        }
        self.policy.clone_from(&service.policy);
        let known = self.tasks.keys().rev().copied();
        let gone = known.filter(|task| !service.tasks.contains_key(task));
        for task in gone.skip(GONE_MAX).collect::<Vec<_>>() {
            self.tasks.remove(&task);
        }
    }

    /// Decides on a call. `feature` is that of its route.
    pub(crate) fn admit(&mut self, feature: Option<&Feature>) -> Result<(), SwitchedOff> {
        let why = if feature.is_some_and(|feature| self.policy.features_off.contains(feature)) {
            SwitchedOff::Feature
        } else if self.share.next(self.policy.admitted_percent.unwrap_or(100)) {
            return Ok(());
        } else {
            SwitchedOff::Service
        };
        self.switched_off += 1;
        Err(why)
    }

    /// An attempt at a task has ended. It has a `latency` if the task has responded.
    pub(crate) fn attempt(&mut self, task: TaskId, is_error: bool, latency: Option<Duration>) {
        let counts = self.tasks.entry(task).or_default();
        counts.task = task;
        counts.attempts += Tally::of(is_error);
        if let Some(latency) = latency {
            counts.latency.record(latency);
        }
    }

    /// A call has ended for its caller. It has a `latency` if a task has responded.
    pub(crate) fn end(&mut self, is_error: bool, latency: Option<Duration>, now: Instant) {
        self.ended += Tally::of(is_error);
        if let Some(latency) = latency {
            self.latency.record(latency);
            self.recent_latency.current(RECENT, now).record(latency);
        }
        let (Some(slo), Some(budget)) = (self.policy.slo, &mut self.budget) else {
            return;
        };
        let limit = slo.latency_ms.map(Duration::from_millis);
        let is_slow = limit.is_some_and(|limit| latency > Some(limit));
        let tally = Tally::of(is_error || is_slow);
        budget.total += tally;
        let window = Duration::from_millis(slo.window_ms);
        budget.window.add(tally, window, now);
        for (recent, (_, ms)) in budget.recent.iter_mut().zip(BURN_WINDOWS) {
            recent.add(tally, Duration::from_millis(ms), now);
        }
    }

    pub(crate) fn summary(&self, now: Instant) -> CallOutcomes {
        let sum = |calls: &Sliding<Tally>, ms| calls.sum(Duration::from_millis(ms), now);
        let budget = self.policy.slo.zip(self.budget.as_ref());
        CallOutcomes {
            ended: self.ended,
            switched_off: self.switched_off,
            latency: self.latency,
            recent_latency: self.recent_latency.sum(RECENT, now),
            tasks: self.tasks.values().cloned().collect(),
            budget: budget.map(|(slo, budget)| BudgetCounts {
                slo,
                count_id: budget.since.0.as_micros() as u64,
                counted_ms: now.since(budget.since).as_millis() as u64,
                total: budget.total,
                window: sum(&budget.window, slo.window_ms),
                recent: std::array::from_fn(|at| sum(&budget.recent[at], BURN_WINDOWS[at].1)),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use service::slo::Slo;

    fn minute(number: u64) -> Instant {
        Instant(Duration::from_secs(60 * number))
    }

    /// N-F6.
    #[test]
    fn errors_and_slow_calls_leave_each_window_in_turn() {
        let (mut outcomes, mut web) = (Outcomes::default(), Service::default());
        let mut slo = Slo::new("99".parse().unwrap());
        (slo.window_ms, slo.latency_ms) = (24 * 3_600_000, Some(100));
        web.policy.slo = Some(slo);
        outcomes.update(&web, minute(0));
        outcomes.end(true, None, minute(0));
        for ms in [100, 101] {
            outcomes.end(false, Some(Duration::from_millis(ms)), minute(0));
        }
        let bad = |outcomes: &Outcomes, at| {
            let budget = outcomes.summary(minute(at)).budget.unwrap();
            (budget.recent.map(|tally| tally.bad), budget.window.bad)
        };
        assert_eq!(bad(&outcomes, 4), ([2, 2, 2], 2));
        assert_eq!(bad(&outcomes, 5), ([0, 2, 2], 2));
        assert_eq!(bad(&outcomes, 60), ([0, 0, 2], 2));
        assert_eq!(bad(&outcomes, 24 * 60), ([0, 0, 0], 0));
        let summary = outcomes.summary(minute(5));
        assert_eq!(summary.ended, Tally { calls: 3, bad: 1 });
        assert_eq!(
            [summary.latency, summary.recent_latency].map(|histogram| histogram.count()),
            [2, 0]
        );

        slo.objective_percent = "90".parse().unwrap();
        web.policy.slo = Some(slo);
        outcomes.update(&web, minute(400));
        assert_eq!(bad(&outcomes, 400).1, 2, "the same calls are bad");
        slo.latency_ms = None;
        web.policy.slo = Some(slo);
        outcomes.update(&web, minute(400));
        let budget = outcomes.summary(minute(401)).budget.unwrap();
        assert_eq!((budget.window.calls, budget.counted_ms), (0, 60_000));
    }

    #[test]
    fn only_the_newest_of_the_former_tasks_are_kept() {
        let (mut outcomes, mut web) = (Outcomes::default(), Service::default());
        (0..100).for_each(|id| outcomes.attempt(TaskId(id), false, None));
        web.tasks.insert(TaskId(0), Default::default());
        outcomes.update(&web, minute(0));
        let kept = outcomes.tasks.keys().map(|task| task.0);
        assert!(kept.eq([0].into_iter().chain(68..100)));
    }
}
