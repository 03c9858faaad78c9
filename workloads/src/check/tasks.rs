//! Checks the processes that really ran ([`crate::ledger`]) against the contract.
//!
//! | rule | section of docs/reference/orchestration.md |
//! |---|---|
//! | a single-writer volume never has two writers at the same time | 3 (U-9) |
//! | two processes run in one slot only during a replacement, which ends | 3 |
//! | a task runs on one worker, and its attempts run one after the other | 1, 5 |

use super::{Finding, Rule};
use crate::ledger::TaskProcess;
use std::collections::BTreeMap;
use std::time::Duration;

/// Finds volumes with two writers at the same time. Excludes those that an operator allowed
/// ([`TaskProcess::may_share`]).
pub fn writer_conflicts(runs: &[TaskProcess], now: Duration) -> Vec<Finding> {
    let pairs = writer_pairs(runs, now);
    let wrong = pairs
        .into_iter()
        .filter(|(_, run, other, (from, _))| !run.may_share(other, *from));
    wrong
        .map(|(volume, run, other, (from, to))| {
            Finding::new(
                Rule::SingleWriter,
                format!("volume {volume}: task {}.{} on {} and task {}.{} on {} from {from:.3?} to {to:.3?}",
                    run.task, run.attempt, run.host, other.task, other.attempt, other.host),
            )
        })
        .collect()
}

/// Longest time for which a volume had two writers because an operator removed a worker by force;
/// `None` if that did not happen.
pub fn longest_forced_overlap(runs: &[TaskProcess], now: Duration) -> Option<Duration> {
    let pairs = writer_pairs(runs, now).into_iter();
    let forced = pairs.filter(|(_, run, other, (from, _))| run.may_share(other, *from));
    forced.map(|(_, _, _, (from, to))| to - from).max()
}

/// Volume, the two processes, and the time in which both wrote.
type WriterPair<'a> = (
    &'a str,
    &'a TaskProcess,
    &'a TaskProcess,
    (Duration, Duration),
);

/// Finds all pairs of processes that wrote to one volume at the same time.
fn writer_pairs(runs: &[TaskProcess], now: Duration) -> Vec<WriterPair<'_>> {
    let mut of_volume: BTreeMap<&str, Vec<&TaskProcess>> = BTreeMap::new();
    for run in runs {
        for volume in &run.volumes {
            of_volume.entry(volume).or_default().push(run);
        }
    }
    let mut found = Vec::new();
    for (volume, runs) in of_volume {
        for (run, other, (from, to)) in overlaps(&runs, now) {
            if !run.is_frozen(from) && !other.is_frozen(from) {
                found.push((volume, run, other, (from, to)));
            }
        }
    }
    found
}

/// Finds attempts of one task that ran at the same time or on different workers.
pub fn attempt_conflicts(runs: &[TaskProcess], now: Duration) -> Vec<Finding> {
    let mut of_task: BTreeMap<_, Vec<&TaskProcess>> = BTreeMap::new();
    for run in runs {
        of_task.entry(run.task).or_default().push(run);
    }
    let mut found = Vec::new();
    for (task, runs) in of_task {
        for (run, other, (from, _)) in overlaps(&runs, now) {
            found.push(Finding::new(
                Rule::OneAttempt,
                format!(
                    "task {task}: attempts {} on {} and {} on {} at {from:.3?}",
                    run.attempt, run.host, other.attempt, other.host
                ),
            ));
        }
        if let Some(other) = runs.iter().find(|run| run.host != runs[0].host) {
            found.push(Finding::new(
                Rule::OneAttempt,
                format!("task {task} ran on {} and on {}", runs[0].host, other.host),
            ));
        }
    }
    found
}

/// Finds slots with two processes for longer than `bound` allows for the newer one. Time within
/// `excused` (faults and their effects) does not count.
pub fn slot_conflicts(
    runs: &[TaskProcess],
    bound: impl Fn(&TaskProcess) -> Duration,
    excused: &[(Duration, Duration)],
    now: Duration,
) -> Vec<Finding> {
    let mut of_slot: BTreeMap<(&str, u64), Vec<&TaskProcess>> = BTreeMap::new();
    for run in runs {
        of_slot
            .entry((&run.service, run.slot))
            .or_default()
            .push(run);
    }
    let mut found = Vec::new();
    for ((service, slot), runs) in of_slot {
        for (run, other, (from, to)) in overlaps(&runs, now) {
            let long = (to - from).saturating_sub(covered((from, to), excused));
            let newer = if run.started > other.started {
                run
            } else {
                other
            };
            let bound = bound(newer);
            if long > bound {
                found.push(Finding::new(
                    Rule::SlotDoubled,
                    format!("{service} slot {slot}: task {} on {} and task {} on {} for {:.1?} from {from:.3?} on, {bound:.1?} allowed",
                        run.task, run.host, other.task, other.host, to - from),
                ));
            }
        }
    }
    found
}

/// How much of a span is covered by other spans, which may overlap.
fn covered((from, to): (Duration, Duration), others: &[(Duration, Duration)]) -> Duration {
    let mut others = others.to_vec();
    others.sort();
    let (mut sum, mut at) = (Duration::ZERO, from);
    for (begin, end) in others {
        let (begin, end) = (begin.max(at), end.min(to));
        if begin < end {
            sum += end - begin;
            at = end;
        }
    }
    sum
}

/// Finds pairs of processes that run at the same time, with that time.
fn overlaps<'a>(
    runs: &[&'a TaskProcess],
    now: Duration,
) -> Vec<(&'a TaskProcess, &'a TaskProcess, (Duration, Duration))> {
    let mut pairs = Vec::new();
    for (place, run) in runs.iter().enumerate() {
        for other in &runs[place + 1..] {
            if let Some(span) = run.overlap(other, now) {
                pairs.push((*run, *other, span));
            }
        }
    }
    pairs
}

/// Number of serving processes of `service` over time, as steps: each number applies from its time
/// on.
pub fn serving(runs: &[TaskProcess], service: &str, now: Duration) -> Vec<(Duration, i64)> {
    let mut changes: BTreeMap<Duration, i64> = BTreeMap::new();
    let spans = runs
        .iter()
        .filter(|run| run.service == service)
        .filter_map(|run| run.serving_span(now));
    for (from, to) in spans {
        *changes.entry(from).or_default() += 1;
        *changes.entry(to).or_default() -= 1;
    }
    let mut sum = 0;
    let mut steps = Vec::new();
    for (at, change) in changes {
        sum += change;
        steps.push((at, sum));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::TaskId;
    use service::spec::Amounts;

    fn run(task: u64, host: &str, from: u64, to: Option<u64>) -> TaskProcess {
        TaskProcess {
            host: host.to_owned(),
            task: TaskId(task),
            attempt: 1,
            service: "db".to_owned(),
            slot: 1,
            version: 1,
            volumes: vec!["data".to_owned()],
            needs_lease: false,
            short_lease: None,
            ports: Vec::new(),
            reserved: Amounts::default(),
            started: Duration::from_secs(from),
            ready_after: Duration::ZERO,
            stop_requested: None,
            declared_dead: None,
            frozen_since: None,
            ended: to.map(Duration::from_secs),
            reason: String::new(),
        }
    }

    const NOW: Duration = Duration::from_secs(100);

    #[test]
    fn two_writers_are_reported_unless_allowed() {
        let one_after_the_other = [run(1, "w1", 0, Some(5)), run(2, "w2", 5, None)];
        assert!(writer_conflicts(&one_after_the_other, NOW).is_empty());
        let both = [run(1, "w1", 0, None), run(2, "w2", 50, None)];
        assert_eq!(writer_conflicts(&both, NOW).len(), 1);
        assert_eq!(longest_forced_overlap(&both, NOW), None);
        let mut removed = both;
        removed[0].declared_dead = Some(Duration::from_secs(40));
        removed[0].ended = Some(Duration::from_secs(60));
        assert!(writer_conflicts(&removed, NOW).is_empty());
        assert_eq!(
            longest_forced_overlap(&removed, NOW),
            Some(Duration::from_secs(10))
        );
        removed[0].declared_dead = Some(Duration::from_secs(55));
        assert_eq!(
            writer_conflicts(&removed, NOW).len(),
            1,
            "the removal by force came later"
        );
    }

    #[test]
    fn a_writer_must_be_frozen_before_its_successor_starts() {
        let mut both = [run(1, "w1", 0, None), run(2, "w2", 50, None)];
        for (frozen_s, conflicts) in [(49, 0), (51, 1)] {
            both[0].frozen_since = Some(Duration::from_secs(frozen_s));
            assert_eq!(writer_conflicts(&both, NOW).len(), conflicts);
        }
    }

    #[test]
    fn two_processes_in_a_slot_are_reported_after_the_bound() {
        let runs = [run(1, "w1", 0, Some(30)), run(2, "w2", 10, None)];
        let bound = |_: &TaskProcess| Duration::from_secs(15);
        assert_eq!(slot_conflicts(&runs, bound, &[], NOW).len(), 1);
        let cut = (Duration::from_secs(5), Duration::from_secs(25));
        assert!(slot_conflicts(&runs, bound, &[cut], NOW).is_empty());
        let forever = [run(1, "w1", 0, None), run(2, "w2", 10, None)];
        assert_eq!(
            slot_conflicts(&forever, bound, &[cut], NOW).len(),
            1,
            "one cut does not excuse all of it"
        );
        assert!(slot_conflicts(&runs, |_| Duration::from_secs(30), &[], NOW).is_empty());
    }

    #[test]
    fn task_on_two_workers_is_reported() {
        let runs = [run(1, "w1", 0, Some(5)), run(1, "w2", 10, None)];
        assert_eq!(attempt_conflicts(&runs, NOW).len(), 1);
    }

    #[test]
    fn serving_processes_are_counted() {
        let mut slow = run(2, "w2", 10, Some(50));
        slow.ready_after = Duration::from_secs(5);
        slow.stop_requested = Some(Duration::from_secs(40));
        let seconds = |steps: Vec<(Duration, i64)>| -> Vec<(u64, i64)> {
            steps
                .into_iter()
                .map(|(at, many)| (at.as_secs(), many))
                .collect()
        };
        let steps = seconds(serving(&[run(1, "w1", 0, None), slow], "db", NOW));
        assert_eq!(steps, [(0, 1), (15, 2), (40, 1), (100, 0)]);
    }
}
