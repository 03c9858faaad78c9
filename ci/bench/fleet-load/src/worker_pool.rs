//! State shared by all mock workers: their identity and their counts.

use crate::connection::kind_of;
use base::error::Error;
use base::sync::lock;
use bench::report::Tally;
use rt::Instant;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;

/// Counts since the last [`WorkerPool::reset_tasks`], unless noted.
#[derive(Default)]
struct Counts {
    /// Time of the last [`WorkerPool::reset_tasks`].
    began: Instant,
    /// Workers that have registered since the benchmark started, with the time until each was
    /// registered.
    joined: Tally,
    /// Heartbeats, with the time until each response.
    heartbeats: Tally,
    /// Tasks acknowledged as running, with the time since `began`.
    running: Tally,
    /// Tasks acknowledged as stopped, with the time since `began`.
    stopped: Tally,
    /// Errors of workers by kind, since the benchmark started.
    errors: BTreeMap<String, u64>,
}

/// State shared by all mock workers.
pub(crate) struct WorkerPool {
    /// Prefix of the workers' names, and the value of the label by which services select them.
    pub(crate) tag: String,
    pub(crate) token: String,
    pub(crate) managers: Vec<String>,
    /// The lock is never held across an await.
    counts: Mutex<Counts>,
    /// Notified when a count has increased.
    changed: Notify,
}

/// Numbers of registered workers, and of tasks acknowledged as running and as stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) joined: u64,
    pub(crate) running: u64,
    pub(crate) stopped: u64,
}

impl WorkerPool {
    pub(crate) fn new(tag: String, token: String, managers: Vec<String>) -> Self {
        WorkerPool {
            tag,
            token,
            managers,
            counts: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Resets the task counts and their start time.
    pub(crate) fn reset_tasks(&self, now: Instant) {
        let mut counts = lock(&self.counts);
        counts.began = now;
        counts.running = Tally::new();
        counts.stopped = Tally::new();
    }

    /// Counts a worker that was registered for the first time.
    pub(crate) fn count_registration(&self, waited: Duration) {
        lock(&self.counts).joined.done(waited, true);
        self.changed.notify_one();
    }

    pub(crate) fn count_heartbeat(&self, waited: Duration) {
        lock(&self.counts).heartbeats.done(waited, true);
    }

    /// Counts an error of a worker.
    pub(crate) fn count_error(&self, error: &Error) {
        let mut counts = lock(&self.counts);
        *counts.errors.entry(kind_of(error)).or_default() += 1;
    }

    /// Counts tasks that a manager acknowledged as running and as stopped.
    pub(crate) fn count_acknowledged(&self, running: usize, stopped: usize, now: Instant) {
        let mut counts = lock(&self.counts);
        let since = now.since(counts.began);
        (0..running).for_each(|_| counts.running.done(since, true));
        (0..stopped).for_each(|_| counts.stopped.done(since, true));
        drop(counts);
        self.changed.notify_one();
    }

    pub(crate) fn progress(&self) -> Progress {
        let counts = lock(&self.counts);
        Progress {
            joined: counts.joined.finished,
            running: counts.running.finished,
            stopped: counts.stopped.finished,
        }
    }

    /// Waits until `is` returns true for the counts.
    pub(crate) async fn wait_until(&self, is: impl Fn(Progress) -> bool) {
        while !is(self.progress()) {
            self.changed.notified().await;
        }
    }

    pub(crate) fn take_joined(&self) -> Tally {
        std::mem::take(&mut lock(&self.counts).joined)
    }

    pub(crate) fn take_heartbeats(&self) -> Tally {
        std::mem::take(&mut lock(&self.counts).heartbeats)
    }

    pub(crate) fn running(&self) -> Tally {
        lock(&self.counts).running.clone()
    }

    pub(crate) fn stopped(&self) -> Tally {
        lock(&self.counts).stopped.clone()
    }

    pub(crate) fn take_errors(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut lock(&self.counts).errors)
    }
}
