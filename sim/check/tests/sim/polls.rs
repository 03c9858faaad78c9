//! The checker of polls names a task that spins, and leaves a busy one alone.

use crate::support::{MS, S, exact, now, pause, simulate};
use rt::{Spawner, TaskGroup};
use sim::oracle::polls::{PER_SECOND_MAX, PollCounter};
use sim::trace::Recorder;
use std::time::Duration;

/// The failures of a task that is polled twice the limit, with a pause after each hundred polls.
fn failures_with_pauses_of(span: Duration) -> Vec<String> {
    simulate(1, exact(), move |_| async move {
        let recorder = Recorder::new(None, now);
        let tasks = TaskGroup::new(Spawner::new(PollCounter::new("n1", &recorder)));
        tasks.spawn(async move {
            for poll in 0..2 * PER_SECOND_MAX {
                madsim::task::yield_now().await;
                if poll % 100 == 0 && !span.is_zero() {
                    pause(span).await;
                }
            }
        });
        pause(100 * S).await;
        recorder.read(|recorded| recorded.failures.iter().map(ToString::to_string).collect())
    })
}

#[test]
fn spinning_task_fails_the_run_once_and_is_named() {
    let failures = failures_with_pauses_of(Duration::ZERO);
    assert_eq!(failures.len(), 1, "{failures:?}");
    assert!(failures[0].starts_with("task_spins: n1 "), "{failures:?}");
    assert!(failures[0].contains(file!()), "{failures:?}");
}

#[test]
fn same_polls_with_pauses_pass() {
    assert_eq!(failures_with_pauses_of(10 * MS), [] as [&str; 0]);
}
