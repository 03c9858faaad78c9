//! Ejects tasks that fail, or that are much slower than the others. Pure.
//!
//! An ejected task gets calls only if no other one can be reached. A caller can send requests that
//! fail or take long on every task. So only a share of the tasks is ever ejected, errors count only
//! while a task serves nobody, and latency is a median.

use base::types::TaskId;
use rt::Instant;
use service::spec::Outliers as Rules;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Consecutive errors eject a task only if they last this long. A burst of bad requests between
/// good ones ejects none.
const FAILING_TIME_MIN: Duration = Duration::from_secs(1);
/// Responses whose median is the latency of a task.
const WINDOW_LEN: usize = 11;
/// An older latency says nothing about a task.
const LATENCY_AGE_MAX: Duration = Duration::from_secs(60);

/// What became of a call that a task has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sample {
    /// With the time from the end of the request to the response, if the request had ended.
    Served(Option<Duration>),
    /// The response had a status from 500.
    ServerError,
    NoResponse,
}

/// Why a task was ejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Errors,
    Latency,
}

/// The tasks of one service.
#[derive(Clone, Debug, Default)]
pub struct Outliers {
    /// None: no task is ejected.
    rules: Option<Rules>,
    tasks: BTreeMap<TaskId, Record>,
}

#[derive(Clone, Debug, Default)]
struct Record {
    /// Consecutive errors, and the time of the first.
    errors: Option<(u32, Instant)>,
    window: Vec<Duration>,
    /// The median of the last full window, and when that ended.
    latency: Option<(Duration, Instant)>,
    /// The end of the last ejection.
    ejected_until: Instant,
    /// False if that has ended early.
    is_held: bool,
    /// Ejections without a long pause between them.
    ejections: u32,
}

impl Record {
    fn is_ejected(&self, now: Instant) -> bool {
        self.is_held && now < self.ejected_until
    }

    fn latency(&self, now: Instant) -> Option<Duration> {
        let (latency, at) = self.latency?;
        (now.since(at) <= LATENCY_AGE_MAX).then_some(latency)
    }

    /// Returns whether the task has failed often and long enough.
    fn add_error(&mut self, rules: &Rules, now: Instant) -> bool {
        let (count, since) = self.errors.get_or_insert((0, now));
        *count = count.saturating_add(1);
        rules.errors > 0 && *count >= rules.errors && now.since(*since) >= FAILING_TIME_MIN
    }

    /// Returns the new latency if this response completes a window.
    fn add_response(&mut self, took: Option<Duration>, now: Instant) -> Option<Duration> {
        self.errors = None;
        self.window.push(took?);
        if self.window.len() < WINDOW_LEN {
            return None;
        }
        let latency = median(&mut self.window)?;
        self.window.clear();
        self.latency = Some((latency, now));
        Some(latency)
    }

    fn eject(&mut self, rules: &Rules, now: Instant) {
        let is_forgiven =
            now.since(self.ejected_until) >= Duration::from_millis(rules.ejection_max_ms);
        let before = if is_forgiven { 0 } else { self.ejections };
        let span_ms = rules
            .ejection_ms
            .saturating_mul(2u64.saturating_pow(before));
        *self = Record {
            ejected_until: now.plus(Duration::from_millis(span_ms.min(rules.ejection_max_ms))),
            is_held: true,
            ejections: before.saturating_add(1),
            ..Record::default()
        };
    }
}

impl Outliers {
    /// Replaces rules and tasks. If too many of the remaining tasks are ejected, those return whose
    /// ejections end first.
    pub fn update(&mut self, rules: Option<Rules>, tasks: impl Iterator<Item = TaskId>) {
        self.rules = rules;
        let mut known = std::mem::take(&mut self.tasks);
        let tasks = tasks.filter(|_| rules.is_some());
        let tasks = tasks.map(|task| (task, known.remove(&task).unwrap_or_default()));
        self.tasks = tasks.collect();
        let most = self.ejected_max();
        let mut held: Vec<_> = self
            .tasks
            .values_mut()
            .filter(|record| record.is_held)
            .collect();
        held.sort_by_key(|record| Reverse(record.ejected_until));
        for record in held.into_iter().skip(most) {
            record.is_held = false;
        }
    }

    /// Records a call. Returns a reason if the task is ejected because of it. Other tasks for
    /// which `is_stopped` holds count as ejected.
    pub fn observe(
        &mut self,
        task: TaskId,
        sample: Sample,
        now: Instant,
        is_stopped: impl Fn(TaskId) -> bool,
    ) -> Option<Reason> {
        let rules = self.rules?;
        let record = self.tasks.get_mut(&task)?;
        if record.is_ejected(now) {
            return None;
        }
        let reason = match sample {
            Sample::Served(took) => {
                let latency = record.add_response(took, now)?;
                let is_outlier = self.is_slow(task, now)
                    && latency >= self.latency_of_others(task, now)? * rules.latency_factor;
                is_outlier.then_some(Reason::Latency)?
            }
            Sample::ServerError | Sample::NoResponse => {
                record.add_error(&rules, now).then_some(Reason::Errors)?
            }
        };
        let others = self.tasks.iter().filter(|(other, _)| **other != task);
        let out = others.filter(|(other, record)| record.is_ejected(now) || is_stopped(**other));
        if out.count() >= self.ejected_max() {
            return None;
        }
        self.tasks.get_mut(&task)?.eject(&rules, now);
        Some(reason)
    }

    pub fn is_ejected(&self, task: TaskId, now: Instant) -> bool {
        self.tasks
            .get(&task)
            .is_some_and(|record| record.is_ejected(now))
    }

    /// Whether the task is slow enough for a comparison with the others. They need calls for that.
    pub fn is_slow(&self, task: TaskId, now: Instant) -> bool {
        let latency = self.tasks.get(&task).and_then(|record| record.latency(now));
        latency.zip(self.rules).is_some_and(|(latency, rules)| {
            rules.latency_factor > 0 && latency > Duration::from_millis(rules.latency_min_ms)
        })
    }

    /// All tasks return, with a clean record.
    pub fn reset(&mut self) {
        for record in self.tasks.values_mut() {
            *record = Record::default();
        }
    }

    /// Never all tasks.
    fn ejected_max(&self) -> usize {
        let percent = self.rules.map_or(0, |rules| rules.ejected_max_percent);
        self.tasks.len() * percent.min(99) as usize / 100
    }

    fn latency_of_others(&self, task: TaskId, now: Instant) -> Option<Duration> {
        let others = self.tasks.iter().filter(|(other, _)| **other != task);
        let mut latencies: Vec<_> = others
            .filter_map(|(_, record)| record.latency(now))
            .collect();
        median(&mut latencies)
    }
}

/// Of two values in the middle, the greater one.
fn median(values: &mut [Duration]) -> Option<Duration> {
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    impl Outliers {
        fn ejected(&self, now: Instant) -> impl Iterator<Item = TaskId> {
            let tasks = self.tasks.keys().copied();
            tasks.filter(move |task| self.is_ejected(*task, now))
        }
    }

    /// Runs the steps of a script on tasks 1 to 4, and checks the ejected tasks after each.
    /// `1 fails 5` are five errors of task 1, `2 takes 400 11` eleven responses after 400 ms.
    fn script(text: &str) {
        let (mut outliers, mut now) = (Outliers::default(), Instant::default());
        outliers.update(Some(Rules::default()), (1..=4).map(TaskId));
        for (at, line) in text.lines().enumerate() {
            let (step, expected) = line.split_once("->").unwrap();
            let words: Vec<&str> = step.split_whitespace().collect();
            let number = |at: usize| words[at].parse::<u64>().unwrap();
            let mut observe = |sample, count| {
                for _ in 0..count {
                    outliers.observe(TaskId(number(0)), sample, now, |_| false);
                }
            };
            match words[..] {
                [_, "fails", _] => observe(Sample::ServerError, number(2)),
                [_, "takes", _, _] => observe(
                    Sample::Served(Some(Duration::from_millis(number(2)))),
                    number(3),
                ),
                ["wait", _] => now = now.plus(Duration::from_secs(number(1))),
                ["keep", _] => outliers.update(Some(Rules::default()), (1..=number(1)).map(TaskId)),
                ["reset"] => outliers.reset(),
                _ => panic!("{line}"),
            }
            let ejected: Vec<u64> = outliers.ejected(now).map(|task| task.0).collect();
            assert_eq!(format!("{ejected:?}"), expected.trim(), "line {at}: {line}");
        }
    }

    #[test]
    fn each_ejection_takes_twice_as_long_until_the_task_has_worked_for_long() {
        script(
            "1 fails 3   -> []
             wait 1      -> []
             1 fails 1   -> []
             1 fails 1   -> [1]
             wait 29     -> [1]
             wait 1      -> []
             1 fails 4   -> []
             wait 1      -> []
             1 fails 1   -> [1]
             wait 59     -> [1]
             wait 1      -> []
             wait 300    -> []
             1 fails 4   -> []
             wait 1      -> []
             1 fails 1   -> [1]
             wait 30     -> []",
        );
    }

    #[test]
    fn bad_requests_between_good_ones_eject_no_task() {
        script(
            "1 fails 900      -> []
             1 takes 5 1      -> []
             wait 1           -> []
             1 fails 900      -> []
             2 takes 5 11     -> []
             1 takes 9000 5   -> []
             1 takes 5 6      -> []",
        );
    }

    #[test]
    fn at_most_half_of_the_tasks_are_ejected() {
        script(
            "1 fails 5   -> []
             2 fails 5   -> []
             3 fails 5   -> []
             wait 1      -> []
             1 fails 1   -> [1]
             wait 1      -> [1]
             2 fails 1   -> [1, 2]
             3 fails 9   -> [1, 2]
             keep 3      -> [2]
             reset       -> []",
        );
    }

    #[test]
    fn a_task_is_slow_only_in_comparison() {
        script(
            "1 takes 900 11   -> []
             2 takes 400 11   -> []
             1 takes 900 11   -> []
             2 takes 300 11   -> []
             1 takes 900 10   -> []
             1 takes 900 1    -> [1]
             wait 61          -> []
             1 takes 900 11   -> []
             reset            -> []
             2 takes 1 11     -> []
             3 takes 100 11   -> []",
        );
    }

    proptest! {
        /// Whatever the calls and changes of tasks, the share holds, and each ejection ends.
        #[test]
        fn ejections_are_bounded(
            percent in 1u32..100,
            steps in prop::collection::vec((0u8..20, 0u64..6, 0u64..3_000), 0..600),
        ) {
            let rules = Rules { errors: 2, ejected_max_percent: percent, ..Rules::default() };
            let (mut outliers, mut now, mut count) = (Outliers::default(), Instant::default(), 0);
            for (step, task, ms) in steps {
                now = now.plus(Duration::from_millis(ms));
                let sample = match step {
                    0 => {
                        count = task;
                        outliers.update(Some(rules), (0..count).map(TaskId));
                        Sample::NoResponse
                    }
                    1..10 => Sample::ServerError,
                    _ => Sample::Served(Some(Duration::from_millis(ms * task))),
                };
                outliers.observe(TaskId(task), sample, now, |_| false);
                let ejected = outliers.ejected(now).count() as u64;
                prop_assert!(ejected * 100 <= count * u64::from(percent));
                let later = now.plus(Duration::from_millis(rules.ejection_max_ms));
                prop_assert_eq!(outliers.ejected(later).count(), 0);
            }
        }
    }
}
