//! I/O threads: a job runs inline, and then its thread sleeps for the time that the simulated disk
//! charged for it.
//!
//! An I/O thread is a task of the madsim node that opened it, so it pauses and dies with the node.
//! A job is atomic in virtual time. To vary when it takes effect, a random part of the last job's
//! cost is slept before it, and the rest of its own cost after it; the caller learns that the job
//! is done after both. If the node is killed in between, the effect is on the disk but was not
//! reported, as in production.
//!
//! Costs below [`SLEEP_COST_MIN`] need no timer: they accumulate until they reach it. The disk's
//! time does not drift with the host's clock. A job that panics ends the simulation, where
//! production would abort.
//!
//! In some runs each of them is a simulated thread instead ([`SimIoThreads::with_threads`]), as it
//! is a real one in production. Disk calls of jobs of different threads then interleave, and on a
//! busy disk a fast job overtakes a slow one. The node's own tasks still start the jobs one after
//! the other: a paused node starts none, but the current job ends.

use crate::task::spawn;
use crate::timer::Timer;
use madsim::time::TimeHandle;
use rand::RngExt;
use rt::Rngs;
use rt::io_thread::{IoThreadDriver, IoThreadsDriver, Job};
use rt::net::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use workloads::salt::Salted;

/// Returns the nanoseconds that file work has cost since the last call, and resets them.
pub type TakeDiskCost = fn() -> u64;

type PowerCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// Gives `host` a disk that others use, too: one sync in ten waits for them. So the job with fewer
/// syncs does not always end first.
pub fn slow_down_some_syncs(host: &str) {
    simdisk::disk(host).set_costs(simdisk::Costs {
        tail_ppm: 100_000,
        tail_max_ns: 40_000_000,
        ..simdisk::Costs::default()
    });
}

/// For runs without a simulated disk: file work costs nothing.
pub fn no_cost() -> u64 {
    0
}

/// Costs below this are carried over to the next job.
pub const SLEEP_COST_MIN: Duration = Duration::from_micros(50);
/// Longest sleep before a job, whatever the last job cost: a stall must not be repeated.
const SLEEP_BEFORE_MAX_NS: u64 = 2_000_000;
/// Maximum number of jobs waiting for one thread: a few for each partition. The queue has no bound
/// in production, so more means that a caller lacks one.
const QUEUE_LEN_MAX: usize = 4 * topics::PARTITIONS_MAX;

/// A job, and the channel to report that it has run.
type Entry = (Job, oneshot::Sender<()>);

pub struct SimIoThreads {
    /// Source of each thread's random stream.
    rngs: Rngs,
    /// Cost of disk work.
    take_debt: TakeDiskCost,
    /// Whether the host has power.
    powered: PowerCheck,
    /// Whether each I/O thread is a simulated thread.
    threads: bool,
}

impl SimIoThreads {
    /// I/O threads with random numbers from `rngs` and costs from `take_debt`.
    pub fn new(rngs: Rngs, take_debt: TakeDiskCost) -> Self {
        SimIoThreads {
            rngs,
            take_debt,
            powered: Arc::new(|| true),
            threads: false,
        }
    }

    /// The same; as simulated threads if `threads` is true.
    pub fn with_threads(self, threads: bool) -> Self {
        SimIoThreads { threads, ..self }
    }

    /// The same on a host that may lose power in the middle of a job: that job is never reported as
    /// done.
    pub fn with_power_check(self, powered: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        SimIoThreads {
            powered: Arc::new(powered),
            ..self
        }
    }
}

impl IoThreadsDriver for SimIoThreads {
    fn open(&self, name: &'static str) -> Arc<dyn IoThreadDriver> {
        let (jobs, queue) = mpsc::channel(QUEUE_LEN_MAX);
        if self.threads {
            let (take_debt, powered) = (self.take_debt, Arc::clone(&self.powered));
            drop(spawn(run_in_thread(queue, take_debt, powered)));
            return Arc::new(SimIoThread { name, jobs });
        }
        let charger = CostCharger {
            time: TimeHandle::current(),
            rng: Salted::new(&self.rngs, &format!("lane.{name}")),
            take_debt: self.take_debt,
            last_cost_ns: 0,
            owed_ns: 0,
        };
        drop(spawn(run(queue, charger, self.powered.clone())));
        Arc::new(SimIoThread { name, jobs })
    }
}

/// The sending end of a thread's queue.
struct SimIoThread {
    /// Name for messages.
    name: &'static str,
    jobs: mpsc::Sender<Entry>,
}

impl IoThreadDriver for SimIoThread {
    fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
        let (done, ran) = oneshot::channel();
        let sent = match self.jobs.try_send((job, done)) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Closed(_)) => false,
            // In production the queue would grow until the node has no memory.
            Err(mpsc::error::TrySendError::Full(_)) => {
                panic!("I/O thread {} has {QUEUE_LEN_MAX} waiting jobs", self.name)
            }
        };
        Box::pin(async move { sent && ran.await.is_ok() })
    }
}

/// Runs the jobs of one I/O thread until its last handle is dropped.
async fn run(mut queue: mpsc::Receiver<Entry>, mut charger: CostCharger, powered: PowerCheck) {
    while let Some((job, done)) = queue.recv().await {
        let ahead_ns = charger.sleep_before_job();
        charger.sleep(ahead_ns).await;
        // Drops costs that a dead process left behind.
        (charger.take_debt)();
        job();
        if !powered() {
            // The process has lost power; the simulator is about to end it.
            return std::future::pending().await;
        }
        let cost_ns = (charger.take_debt)();
        let rest_ns = charger.sleep_after_job(cost_ns, ahead_ns);
        charger.sleep(rest_ns).await;
        // The receiver may be dropped; the job has run anyway.
        done.send(()).ok();
    }
}

/// A job for a thread, and the channel for the virtual time at which it ended, in nanoseconds.
type ThreadJob = (Job, oneshot::Sender<u64>);

/// Passes the jobs of one I/O thread to a simulated thread, one after the other, until the last
/// handle is dropped.
async fn run_in_thread(
    mut queue: mpsc::Receiver<Entry>,
    take_debt: TakeDiskCost,
    powered: PowerCheck,
) {
    let (to_thread, jobs) = std::sync::mpsc::sync_channel::<ThreadJob>(1);
    #[expect(
        clippy::disallowed_methods,
        reason = "simdisk replaces it by a simulated thread"
    )]
    let thread = std::thread::Builder::new().spawn(move || {
        while let Ok((job, ended)) = jobs.recv() {
            job();
            ended.send(simdisk::now_ns()).ok();
        }
    });
    thread.expect("a simulation has no limit of threads");
    let time = TimeHandle::current();
    while let Some((job, done)) = queue.recv().await {
        // Drops costs of other tasks' disk work, which would delay the thread.
        take_debt();
        let (ended, end) = oneshot::channel();
        let sent = to_thread.send((job, ended)).is_ok();
        let Some(end_ns) = end.await.ok().filter(|_| sent && powered()) else {
            // The process has lost power; the simulator is about to end it.
            return std::future::pending().await;
        };
        // A thread may run ahead of the virtual clock.
        Timer::new(time.clone(), Duration::from_nanos(end_ns)).await;
        done.send(()).ok();
    }
}

/// Converts costs into sleeps.
struct CostCharger {
    time: TimeHandle,
    /// Chooses how much is slept before a job.
    rng: Salted,
    /// Cost of disk work.
    take_debt: TakeDiskCost,
    /// Cost of the last job.
    last_cost_ns: u64,
    /// Accumulated costs that are still too small to sleep.
    owed_ns: u64,
}

impl CostCharger {
    /// Time to sleep before the next job: zero, or a part of the last job's cost.
    fn sleep_before_job(&mut self) -> u64 {
        let bound_ns = self.last_cost_ns.min(SLEEP_BEFORE_MAX_NS);
        if bound_ns < nanos(SLEEP_COST_MIN) {
            return 0;
        }
        let ahead_ns = self.rng.random_range(0..=bound_ns);
        if ahead_ns < nanos(SLEEP_COST_MIN) {
            0
        } else {
            ahead_ns
        }
    }

    /// Time to sleep after a job that cost `cost_ns`, if `ahead_ns` were slept before it.
    fn sleep_after_job(&mut self, cost_ns: u64, ahead_ns: u64) -> u64 {
        self.last_cost_ns = cost_ns;
        self.owed_ns += cost_ns.saturating_sub(ahead_ns);
        if self.owed_ns < nanos(SLEEP_COST_MIN) {
            return 0;
        }
        std::mem::take(&mut self.owed_ns)
    }

    /// Sleeps for exactly `span_ns` of virtual time.
    async fn sleep(&self, span_ns: u64) {
        if span_ns > 0 {
            let at = self.time.elapsed() + Duration::from_nanos(span_ns);
            Timer::new(self.time.clone(), at).await;
        }
    }
}

const fn nanos(span: Duration) -> u64 {
    span.as_nanos() as u64
}
