//! Measures one call, from its beginning to its outcome, for `callers` and `outcomes`.

use crate::callers::Caller;
use crate::listener::Shared;
use crate::outcomes::SwitchedOff;
use base::sync::lock;
use base::types::TaskId;
use rt::{Clock, Instant};
use service::policy::Feature;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A request without a response counts against its task if it has waited this long. A task that
/// hangs causes no other error, because clients give up before the proxy does.
const UNANSWERED_MIN: Duration = Duration::from_secs(1);

pub(crate) struct Measured {
    shared: Arc<Shared>,
    clock: Clock,
    caller: Caller,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    began: Instant,
    /// The task that has not responded yet, and since when.
    attempt: Option<(TaskId, Instant)>,
    has_request: bool,
    /// Until the last response.
    latency: Option<Duration>,
    has_ended: bool,
}

impl Measured {
    /// Counts a call, and refuses it if the policy of the service says so. That is an error for
    /// the caller, but not of any task. `feature` is that of the route.
    pub(crate) fn begin(
        shared: &Arc<Shared>,
        clock: &Clock,
        caller: Caller,
        feature: Option<&Feature>,
    ) -> Result<Self, SwitchedOff> {
        let call = Measured {
            shared: Arc::clone(shared),
            clock: clock.clone(),
            caller,
            progress: Mutex::default(),
        };
        lock(&call.progress).began = clock.now();
        shared.callers().begin(caller);
        let decision = shared.outcomes().admit(feature);
        decision.inspect_err(|_| call.end(true)).map(|()| call)
    }

    /// The call goes to `task`, perhaps after another one has failed.
    pub(crate) fn sent_to(&self, task: TaskId) {
        let now = self.clock.now();
        let earlier = lock(&self.progress).attempt.replace((task, now));
        self.unanswered(earlier, now);
    }

    /// The client of a connection has sent bytes. Its silence until the first ones is no latency.
    pub(crate) fn requested(&self) {
        let mut progress = lock(&self.progress);
        if let Some((task, connected)) = progress.attempt.filter(|_| !progress.has_request) {
            let now = self.clock.now();
            progress.began = progress.began.plus(now.since(connected));
            (progress.attempt, progress.has_request) = (Some((task, now)), true);
        }
    }

    /// The task has begun its response. Returns false if it had done so before.
    pub(crate) fn responded(&self, is_error: bool) -> bool {
        let mut progress = lock(&self.progress);
        let Some((task, since)) = progress.attempt.take() else {
            return false;
        };
        let now = self.clock.now();
        progress.latency = Some(now.since(progress.began));
        drop(progress);
        let mut outcomes = self.shared.outcomes();
        outcomes.attempt(task, is_error, Some(now.since(since)));
        true
    }

    /// The time for the response has passed. That counts against the task, however short it is.
    pub(crate) fn timed_out(&self) {
        let attempt = lock(&self.progress).attempt.take();
        if let Some((task, _)) = attempt {
            self.shared.outcomes().attempt(task, true, None);
        }
    }

    /// Records the outcome for the caller, once. A connection that needs no response has none.
    pub(crate) fn end(&self, is_error: bool) {
        let mut progress = lock(&self.progress);
        if std::mem::replace(&mut progress.has_ended, true) {
            return;
        }
        let (attempt, latency) = (progress.attempt.take(), progress.latency);
        drop(progress);
        let now = self.clock.now();
        self.unanswered(attempt, now);
        self.shared.callers().end(self.caller, is_error, now);
        self.shared.outcomes().end(is_error, latency, now);
    }

    fn unanswered(&self, attempt: Option<(TaskId, Instant)>, now: Instant) {
        if let Some((task, _)) = attempt.filter(|(_, since)| now.since(*since) >= UNANSWERED_MIN) {
            self.shared.outcomes().attempt(task, true, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rt::clock::{ClockDriver, Sleep};
    use service::slo::Tally;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// Milliseconds that the test sets.
    struct TestClock(Arc<AtomicU64>);

    impl ClockDriver for TestClock {
        fn now(&self) -> Instant {
            Instant(Duration::from_millis(self.wall_ms()))
        }

        fn wall_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn sleep_until(&self, _: Instant) -> Sleep {
            Box::pin(std::future::pending())
        }
    }

    /// A call that begins at zero, and a function that sets the time.
    fn begin() -> (Measured, impl Fn(u64)) {
        let now_ms = Arc::new(AtomicU64::new(0));
        let clock = Clock::new(TestClock(Arc::clone(&now_ms)));
        let call = Measured::begin(&Arc::default(), &clock, None, None).unwrap();
        (call, move |ms| now_ms.store(ms, Ordering::Relaxed))
    }

    #[test]
    fn the_wait_for_a_task_is_latency_but_the_silence_of_a_client_is_not() {
        let (call, at) = begin();
        at(20);
        call.sent_to(TaskId(1));
        for ms in [5_000, 5_001] {
            at(ms);
            call.requested();
        }
        at(5_003);
        assert!(call.responded(false) && !call.responded(false));
        call.end(false);
        let summary = call.shared.outcomes().summary(call.clock.now());
        assert_eq!(summary.latency.sum_us, 23_000);
        assert_eq!(summary.tasks[0].latency.sum_us, 3_000);
    }

    #[test]
    fn a_request_that_its_client_gives_up_counts_against_a_task_that_hangs() {
        for (ms, expected) in [(999, None), (1_000, Some(Tally::of(true)))] {
            let (call, at) = begin();
            call.sent_to(TaskId(1));
            at(ms);
            call.end(true);
            call.end(true);
            let summary = call.shared.outcomes().summary(call.clock.now());
            assert_eq!(summary.ended, Tally::of(true));
            assert_eq!(
                summary.tasks.first().map(|counts| counts.attempts),
                expected
            );
        }
    }
}
