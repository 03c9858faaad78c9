//! Processor time: work of a process's tasks takes virtual time.
//!
//! A process has one processor, as a manager has on a machine with one or two cores, where the
//! program uses one thread (`src-bin/src/bin/seaworthy/main.rs`). The edges that a poll of a task
//! executes are counted ([`crate::edges`]) and have a price. While the processor is busy, no task
//! of the process is polled: timers fire late, messages wait, heartbeats are missed. I/O threads
//! are real threads in production; `io_thread` charges their jobs in the same way, to the thread.
//!
//! Not faithful: what a poll sends leaves at the beginning of the poll, not at the end of its cost;
//! waiting tasks continue in an order that madsim draws; code of other packages is free, except
//! generic code that is compiled into the node's crates.

use crate::edges;
use crate::plan::Plan;
use crate::polls::PollCounter;
use crate::timer::Timer;
use crate::trace::{Level, Recorder};
use madsim::time::TimeHandle;
use rt::net::BoxFuture;
use rt::tasks::{Spawner, SpawnerDriver};
use std::future::Future;
use std::panic::Location;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

/// Default price of an edge, in picoseconds (docs/internals/simulation.md describes the
/// measurement).
pub const EDGE_PS: u32 = 2_000;

/// Work below this is carried over to the next poll: a timer for each poll would cost more than the
/// run.
const BUSY_MIN_NS: u64 = 50_000;

/// Polls that take at least this long are reported.
const LONG_POLL: Duration = Duration::from_millis(10);

/// The price of work.
#[derive(Clone, Copy)]
pub struct Price {
    /// Returns the number of edges executed so far.
    pub count: fn() -> u64,
    /// Price of an edge, in picoseconds; 0 if work is free.
    pub edge_ps: u32,
}

impl Price {
    pub const FREE: Price = Price {
        count: || 0,
        edge_ps: 0,
    };

    pub fn of(plan: &Plan) -> Price {
        Price {
            count: edges::count_charged,
            edge_ps: plan.edge_ps,
        }
    }

    /// Runs `work`; returns its result and its cost in nanoseconds.
    pub fn measure<T>(self, work: impl FnOnce() -> T) -> (T, u64) {
        let before = (self.count)();
        let result = work();
        let edges = (self.count)() - before;
        let cost_ns = edges * u64::from(self.edge_ps) / 1_000;
        CHARGED_NS.fetch_add(cost_ns, Ordering::Relaxed);
        (result, cost_ns)
    }
}

static CHARGED_NS: AtomicU64 = AtomicU64::new(0);

/// The cost of all work that this process has measured so far, in nanoseconds.
pub(crate) fn charged_ns() -> u64 {
    CHARGED_NS.load(Ordering::Relaxed)
}

/// Receives the duration of a long poll, and the place where its task was started.
type Note = dyn Fn(Duration, &Location<'_>) + Send + Sync;

/// The processor of one process. A clone is the same processor.
#[derive(Clone)]
pub struct Processor {
    time: TimeHandle,
    price: Price,
    /// Usage by all tasks of the process.
    usage: Arc<ProcessorUsage>,
    /// Receives long polls.
    note: Arc<Note>,
}

/// Processor time used by the tasks of a process. Only one of them is polled at a time.
#[derive(Default)]
struct ProcessorUsage {
    /// The processor is busy until this time, nanoseconds since the start of the simulation.
    busy_until_ns: AtomicU64,
    /// Accumulated work that is not included yet, nanoseconds.
    accumulated_ns: AtomicU64,
}

impl Processor {
    /// The spawner for a process of `name` that starts now, inside the simulation.
    pub(crate) fn spawner(plan: &Plan, recorder: &Recorder, name: &str) -> Spawner {
        let counter = PollCounter::new(name, recorder);
        if plan.edge_ps == 0 {
            return Spawner::new(counter);
        }
        let (recorder, name) = (recorder.clone(), name.to_owned());
        let note = move |span: Duration, place: &Location<'_>| {
            let text = format!("works for {span:.1?} in the task of {place}");
            recorder.log(&name, Level::Detail, text);
        };
        Spawner::new(Charged(counter, Processor::new(Price::of(plan), note)))
    }

    /// An idle processor. `note` receives long polls, with the place where their task was started.
    /// Call it inside the simulation.
    pub fn new(
        price: Price,
        note: impl Fn(Duration, &Location<'_>) + Send + Sync + 'static,
    ) -> Self {
        Processor {
            time: TimeHandle::current(),
            price,
            usage: Arc::default(),
            note: Arc::new(note),
        }
    }

    /// No task may continue before this time.
    fn busy_until(&self) -> Duration {
        Duration::from_nanos(self.usage.busy_until_ns.load(Ordering::Relaxed))
    }

    /// Charges `cost_ns` to the processor.
    fn charge(&self, cost_ns: u64) {
        let owed_ns = self.usage.accumulated_ns.load(Ordering::Relaxed) + cost_ns;
        if owed_ns < BUSY_MIN_NS {
            return self.usage.accumulated_ns.store(owed_ns, Ordering::Relaxed);
        }
        let until = self.time.elapsed() + Duration::from_nanos(owed_ns);
        let until_ns = u64::try_from(until.as_nanos()).unwrap_or(u64::MAX);
        self.usage.busy_until_ns.store(until_ns, Ordering::Relaxed);
        self.usage.accumulated_ns.store(0, Ordering::Relaxed);
    }
}

impl SpawnerDriver for Processor {
    fn wrap(
        &self,
        work: BoxFuture<'static, ()>,
        place: &'static Location<'static>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(MeteredTask {
            work,
            place,
            wait: Timer::new(self.time.clone(), Duration::ZERO),
            processor: self.clone(),
        })
    }
}

/// Starts tasks whose polls are counted and charged.
struct Charged(PollCounter, Processor);

impl SpawnerDriver for Charged {
    fn wrap(
        &self,
        work: BoxFuture<'static, ()>,
        place: &'static Location<'static>,
    ) -> BoxFuture<'static, ()> {
        self.1.wrap(self.0.wrap(work, place), place)
    }
}

/// A task that is polled only while the processor is idle, and charged for its polls.
struct MeteredTask {
    work: BoxFuture<'static, ()>,
    /// Place where it was started.
    place: &'static Location<'static>,
    /// Waits until the processor is idle.
    wait: Timer,
    processor: Processor,
}

impl Future for MeteredTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let until = self.processor.busy_until();
        self.wait.set_deadline(until);
        if Pin::new(&mut self.wait).poll(context).is_pending() {
            return Poll::Pending;
        }
        let price = self.processor.price;
        let (result, cost_ns) = price.measure(|| self.work.as_mut().poll(context));
        self.processor.charge(cost_ns);
        let cost = Duration::from_nanos(cost_ns);
        if cost >= LONG_POLL {
            (self.processor.note)(cost, self.place);
        }
        result
    }
}
