//! Counts how often the tasks of nodes are polled, and finds tasks that spin.
//!
//! A poll takes 50 to 100 ns of virtual time. So a retry without a pause ends by itself in a run,
//! and no other checker notices it, although it would occupy a core of a real machine.

use crate::cluster::locked;
use crate::trace::Recorder;
use rt::net::BoxFuture;
use rt::tasks::SpawnerDriver;
use std::collections::BTreeMap;
use std::panic::Location;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Most polls of one process within a virtual second. The busiest scenario needs about 75,000.
pub const PER_SECOND_MAX: u64 = 200_000;
/// The checker looks at one of this many polls. A prime, so that it meets each task of a loop.
const SAMPLE_EVERY: u64 = 61;

/// Polls of all nodes. A process of the simulator makes only one run.
static POLLS: AtomicU64 = AtomicU64::new(0);
/// The most polls of one process within a virtual second.
static PEAK: AtomicU64 = AtomicU64::new(0);

/// The polls of all nodes so far.
pub(crate) fn count() -> u64 {
    POLLS.load(Ordering::Relaxed)
}

/// The most polls that one process has had within a virtual second.
pub(crate) fn peak() -> u64 {
    PEAK.load(Ordering::Relaxed)
}

/// Counts the polls of one process. A clone is the same counter.
#[derive(Clone)]
pub struct PollCounter(Arc<Shared>);

struct Shared {
    name: String,
    recorder: Recorder,
    polls: AtomicU64,
    second: Mutex<Second>,
    alive: Mutex<TaskCounts>,
}

/// Numbers of tasks, by the place where they were started.
pub(crate) type TaskCounts = BTreeMap<&'static Location<'static>, usize>;

/// Counts a task until it is dropped.
struct Alive(Arc<Shared>, &'static Location<'static>);

impl Drop for Alive {
    fn drop(&mut self) {
        *locked(&self.0.alive).entry(self.1).or_default() -= 1;
    }
}

/// The samples of the current second.
#[derive(Default)]
struct Second {
    began: Duration,
    samples: u64,
    /// By the place where the task was started.
    by_task: BTreeMap<&'static Location<'static>, u64>,
    /// Whether the process has failed the run; once is enough.
    has_failed: bool,
}

impl PollCounter {
    /// A counter for a process of `name` that starts now. It reports a spinning task to `recorder`.
    pub fn new(name: &str, recorder: &Recorder) -> PollCounter {
        PollCounter(Arc::new(Shared {
            name: name.to_owned(),
            recorder: recorder.clone(),
            polls: AtomicU64::new(0),
            second: Mutex::default(),
            alive: Mutex::default(),
        }))
    }

    /// The tasks that have not ended.
    pub(crate) fn alive(&self) -> TaskCounts {
        locked(&self.0.alive).clone()
    }
}

impl SpawnerDriver for PollCounter {
    fn wrap(
        &self,
        mut work: BoxFuture<'static, ()>,
        place: &'static Location<'static>,
    ) -> BoxFuture<'static, ()> {
        *locked(&self.0.alive).entry(place).or_default() += 1;
        let alive = Alive(Arc::clone(&self.0), place);
        Box::pin(std::future::poll_fn(move |context| {
            let Alive(shared, _) = &alive;
            crate::run::branch::take_due();
            increment(&POLLS);
            if increment(&shared.polls).is_multiple_of(SAMPLE_EVERY) {
                shared.sample(place);
            }
            work.as_mut().poll(context)
        }))
    }
}

/// Adds one, and returns the sum. Tasks are polled by one thread, so this needs no locked
/// instruction.
fn increment(counter: &AtomicU64) -> u64 {
    let sum = counter.load(Ordering::Relaxed) + 1;
    counter.store(sum, Ordering::Relaxed);
    sum
}

impl Shared {
    fn sample(&self, place: &'static Location<'static>) {
        let now = self.recorder.now();
        let mut second = locked(&self.second);
        if now - second.began >= Duration::from_secs(1) {
            (second.began, second.samples) = (now, 0);
            second.by_task.clear();
        }
        second.samples += 1;
        *second.by_task.entry(place).or_default() += 1;
        let polls = second.samples * SAMPLE_EVERY;
        PEAK.fetch_max(polls, Ordering::Relaxed);
        if polls <= PER_SECOND_MAX || std::mem::replace(&mut second.has_failed, true) {
            return;
        }
        let mut tasks: Vec<_> = second.by_task.iter().collect();
        tasks.sort_by_key(|(_, samples)| std::cmp::Reverse(**samples));
        let share = |(place, samples): &(&&Location<'_>, &u64)| {
            format!("{place} ({} %)", **samples * 100 / second.samples)
        };
        let busiest: Vec<String> = tasks.iter().take(3).map(share).collect();
        self.recorder.fail(format!(
            "task_spins: {} was polled {polls} times in {:.1?}, most in the tasks started at {}",
            self.name,
            now - second.began,
            busiest.join(", ")
        ));
    }
}
