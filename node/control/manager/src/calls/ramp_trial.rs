//! Decides whether a step of a ramp has passed, from the health of its tasks and from what the
//! proxies have counted since the step began. Pure.

use api_types::traffic::ServiceTraffic;
use base::types::TaskId;
use rt::Instant;
use scheduler::model::Task;
use service::State;
use service::slo::Tally;
use service::spec::Update;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Fewer calls count as this many, so that the first error does not abort a ramp.
const SAMPLE_MIN: u64 = 20;
/// Samples of a hold, and the longest pause between two.
const SAMPLES: u32 = 6;
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A worker that was not read for this long, and is not lost, is alive: its calls count.
const UNREAD_MAX: Duration = Duration::from_secs(90);

/// The counters of a proxy for one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Counter {
    Attempts(TaskId),
    FailedConnections(TaskId),
}

/// What one leader has seen of one hold. Its successor begins anew.
#[derive(Debug, Default)]
pub(crate) struct Trial {
    /// The first sample that had most workers.
    began: Option<Instant>,
    /// When the next sample is needed.
    pub(crate) due: Instant,
    /// The last counters of each worker, by its name.
    last: BTreeMap<String, BTreeMap<Counter, Tally>>,
    /// The calls of the sample that is being taken.
    added: BTreeMap<TaskId, Tally>,
    /// The tasks whose workers were silent in the last sample.
    silent: BTreeSet<TaskId>,
    /// Those of them that are not lost, and about when their silence began.
    unread: BTreeMap<TaskId, Instant>,
    calls: Tally,
}

/// Ends a hold.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) has_passed: bool,
    pub(crate) reason: String,
}

/// What the replicated state says about a hold.
pub(crate) struct Subject<'a> {
    pub(crate) update: &'a Update,
    /// Time stamp of the beginning of the hold, milliseconds.
    pub(crate) since_ms: u64,
    /// The tasks on trial, also ended ones.
    pub(crate) tasks: BTreeMap<TaskId, &'a Task>,
}

impl Trial {
    /// Adds what a worker has counted since its last report. Its first one only sets the base.
    pub(crate) fn add(&mut self, worker: &str, report: Option<&ServiceTraffic>, of: &Subject) {
        let is_first = !self.last.contains_key(worker);
        let last = self.last.entry(worker.to_owned()).or_default();
        let Some(report) = report else { return };
        let attempts = report.outcomes.tasks.iter();
        let attempts = attempts.map(|task| (Counter::Attempts(task.task), task.attempts));
        let failed = report.tasks.iter().map(|task| {
            let (calls, bad) = (task.errors, task.errors);
            (Counter::FailedConnections(task.task), Tally { calls, bad })
        });
        for (counter, now) in attempts.chain(failed) {
            let (Counter::Attempts(task) | Counter::FailedConnections(task)) = counter;
            if !of.tasks.contains_key(&task) {
                continue;
            }
            // Lower numbers are those of a new proxy.
            let is_continued = |before: &Tally| before.calls <= now.calls && before.bad <= now.bad;
            let before = last.insert(counter, now).filter(is_continued);
            let before = before.unwrap_or_default();
            if !is_first {
                *self.added.entry(task).or_default() += Tally {
                    calls: now.calls - before.calls,
                    bad: now.bad - before.bad,
                };
            }
        }
    }

    /// Ends a sample. It leaves out the calls to tasks whose worker was not read at its beginning
    /// or at its end: the loss of a worker is not the fault of a version. See [`UNREAD_MAX`].
    pub(crate) fn count(&mut self, of: &Subject, is_read: impl Fn(&Task) -> bool) {
        let tasks = of.tasks.iter().filter(|(_, task)| task.worker.is_some());
        let silent = tasks.filter(|(_, task)| task.lost_ms.is_some() || !is_read(task));
        let before = std::mem::replace(&mut self.silent, silent.map(|(id, _)| *id).collect());
        let is_alive = |id: &&TaskId| of.tasks[*id].lost_ms.is_none();
        let since = |id: &TaskId| (*id, *self.unread.get(id).unwrap_or(&self.due));
        let unread = self.silent.iter().filter(is_alive);
        self.unread = unread.filter(|_| self.began.is_some()).map(since).collect();
        for (task, calls) in std::mem::take(&mut self.added) {
            let is_unread = |since: &Instant| self.due.since(*since) >= UNREAD_MAX;
            if self.unread.get(&task).is_some_and(is_unread)
                || !before.contains(&task) && !self.silent.contains(&task)
            {
                self.calls += calls;
            }
        }
    }

    /// Called after [`Trial::count`]. None: the hold goes on. No step passes unless
    /// `has_most_workers` were read at its beginning and at its end.
    pub(crate) fn judge(
        &mut self,
        of: &Subject,
        has_most_workers: bool,
        now: Instant,
    ) -> Option<Verdict> {
        let ramp = of.update.ramp.clone().unwrap_or_default();
        let hold = Duration::from_millis(ramp.hold_ms);
        self.began = self.began.or(has_most_workers.then_some(now));
        let end = self.began.unwrap_or(now).plus(hold);
        // A step that waits for calls may do so for days: it is sampled less and less often.
        let watched = now.since(self.began.unwrap_or(now)).max(hold);
        self.due = now.plus((watched / SAMPLES).min(PAUSE_MAX));
        if now < end {
            self.due = self.due.min(end);
        }
        let verdict = |has_passed, reason| Some(Verdict { has_passed, reason });
        if let Some(reason) = of.health_problem() {
            return verdict(false, reason);
        }
        let (Tally { calls, bad }, most) = (self.calls, ramp.errors_max_percent);
        if u128::from(bad) * 100 > u128::from(most) * u128::from(calls.max(SAMPLE_MIN)) {
            let reason = format!("{bad} of {calls} requests failed, more than {most} %");
            return verdict(false, reason);
        }
        let is_complete = now >= end && has_most_workers && calls >= u64::from(ramp.calls_min);
        let is_seen =
            |(id, task): (&TaskId, &&Task)| task.is_available() && !self.silent.contains(id);
        if is_complete && of.tasks.iter().any(is_seen) {
            return verdict(true, format!("{bad} of {calls} requests failed"));
        }
        None
    }
}

impl Subject<'_> {
    /// Why the tasks are not healthy enough. The loss of a worker is not their fault.
    fn health_problem(&self) -> Option<String> {
        let is_new = |at_ms: u64| at_ms > self.since_ms;
        let has_ended = |task: &Task| matches!(task.state, State::Failed | State::Rejected);
        let has_failed = |task: &Task| {
            if has_ended(task) {
                task.lost_ms.is_none() && is_new(task.changed_ms)
            } else {
                task.is_live() && (task.restarting || task.restarted_ms.is_some_and(is_new))
            }
        };
        let tasks = self.tasks.values().copied();
        let failed = tasks.clone().filter(|task| has_failed(task)).count() as u64;
        let all = tasks
            .filter(|task| task.is_live() || has_failed(task))
            .count() as u64;
        (failed * 100 > all * u64::from(self.update.failures_max_percent))
            .then(|| format!("{failed} of {all} tasks failed or were restarted"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::slo::TaskOutcomes;
    use api_types::traffic::TaskTraffic;

    const NEW: TaskId = TaskId(2);

    /// One worker, one task on trial, and the default settings.
    #[derive(Default)]
    struct Script {
        trial: Trial,
        task: Task,
        /// Failed connections to the task.
        refused: u64,
        /// Whether the worker of the task, which is another one, cannot be read.
        is_silent: bool,
    }

    impl Script {
        fn new() -> Self {
            let mut script = Script::default();
            script.task.state = State::Running;
            script.task.worker = Some(base::types::WorkerId(2));
            script
        }

        /// A sample with these calls and errors; none if the worker cannot be read.
        fn sample(&mut self, second: u64, counts: Option<(u64, u64)>) -> Option<(bool, String)> {
            let of = Subject {
                update: &Update::default(),
                since_ms: 1_000,
                tasks: [(NEW, &self.task)].into(),
            };
            if let Some((calls, bad)) = counts {
                let outcomes = |task, calls, bad| TaskOutcomes {
                    task,
                    attempts: Tally { calls, bad },
                    ..TaskOutcomes::default()
                };
                let mut report = ServiceTraffic::default();
                let old = outcomes(TaskId(1), 100 * second, 100 * second);
                report.outcomes.tasks = vec![old, outcomes(NEW, calls, bad)];
                report.tasks.push(TaskTraffic {
                    task: NEW,
                    errors: self.refused,
                    ..TaskTraffic::default()
                });
                self.trial.add("w1", Some(&report), &of);
            }
            self.trial.count(&of, |_| !self.is_silent);
            let now = Instant(Duration::from_secs(second));
            let verdict = self.trial.judge(&of, counts.is_some(), now)?;
            Some((verdict.has_passed, verdict.reason))
        }
    }

    fn ends(has_passed: bool, reason: &str) -> Option<(bool, String)> {
        Some((has_passed, reason.to_owned()))
    }

    /// T-30.
    #[test]
    fn a_step_passes_after_a_minute_whatever_was_before_and_whatever_old_tasks_do() {
        let mut script = Script::new();
        assert_eq!(script.sample(100, Some((50, 50))), None);
        assert_eq!(script.sample(159, Some((100, 51))), None);
        assert_eq!(script.trial.due, Instant(Duration::from_secs(160)));
        let verdict = script.sample(160, Some((150, 55)));
        assert_eq!(verdict, ends(true, "5 of 100 requests failed"));
    }

    /// T-30.
    #[test]
    fn errors_abort_before_the_end_of_the_hold_also_if_retries_hide_them() {
        let mut script = Script::new();
        script.sample(0, Some((0, 0)));
        assert_eq!(script.sample(10, Some((1, 1))), None, "a single error");
        script.refused = 1;
        let verdict = script.sample(20, Some((1, 1)));
        assert_eq!(
            verdict,
            ends(false, "2 of 2 requests failed, more than 5 %")
        );
    }

    /// T-30.
    #[test]
    fn a_restart_during_the_hold_aborts_but_a_lost_worker_does_not() {
        let mut script = Script::new();
        script.task.restarted_ms = Some(900);
        assert_eq!(script.sample(0, Some((0, 0))), None);
        script.task.restarted_ms = Some(1_100);
        let verdict = script.sample(10, None);
        assert_eq!(
            verdict,
            ends(false, "1 of 1 tasks failed or were restarted")
        );
        (script.task.state, script.task.changed_ms) = (State::Failed, 1_200);
        script.task.lost_ms = Some(1_200);
        assert_eq!(script.sample(90, Some((99, 0))), None, "and nothing runs");
    }

    #[test]
    fn silence_is_no_success() {
        let mut script = Script::new();
        assert_eq!(script.sample(0, None), None);
        assert_eq!(script.sample(100, Some((0, 0))), None);
        assert_eq!(script.sample(200, Some((9, 0))), None, "too few calls");
        assert_eq!(
            script.sample(210, Some((10, 0))).map(|verdict| verdict.0),
            Some(true)
        );
        assert_eq!(script.sample(220, None), None, "no report");
    }

    #[test]
    fn the_counts_of_a_new_proxy_are_added() {
        let mut script = Script::new();
        script.sample(0, Some((1_000, 0)));
        script.sample(10, Some((1_030, 0)));
        let verdict = script.sample(60, Some((10, 1)));
        assert_eq!(verdict, ends(true, "1 of 40 requests failed"));
    }

    #[test]
    fn calls_to_a_task_on_a_silent_worker_do_not_count() {
        let mut script = Script::new();
        script.sample(0, Some((0, 0)));
        script.sample(10, Some((10, 0)));
        (script.is_silent, script.refused) = (true, 5);
        assert_eq!(script.sample(60, Some((12, 2))), None);
        (script.is_silent, script.refused) = (false, 9);
        let verdict = script.sample(70, Some((12, 2)));
        assert_eq!(verdict, ends(true, "0 of 10 requests failed"));
    }

    #[test]
    fn a_worker_that_stays_unread_does_not_hide_a_bad_version() {
        let mut script = Script::new();
        script.sample(0, Some((0, 0)));
        script.is_silent = true;
        let mut seconds = (10..200).step_by(10);
        let ended = seconds.find_map(|at| Some((at, script.sample(at, Some((at, at)))?)));
        assert_eq!(
            ended.map(|(at, verdict)| (at, verdict.0)),
            Some((100, false))
        );
    }

    #[test]
    fn a_short_step_without_calls_is_sampled_less_and_less_often() {
        let (mut trial, mut update) = (Trial::default(), Update::default());
        update.ramp.get_or_insert_default().hold_ms = 1_200;
        let of = Subject {
            update: &update,
            since_ms: 0,
            tasks: BTreeMap::new(),
        };
        let pauses_ms = [0, 6, 600].map(|second| {
            let now = Instant(Duration::from_secs(second));
            trial.judge(&of, true, now);
            trial.due.since(now).as_millis()
        });
        assert_eq!(pauses_ms, [200, 1_000, 10_000]);
    }
}
