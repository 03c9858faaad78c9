//! Simulated OS threads: real pthreads of which exactly one runs at a time.
//!
//! The thread that installed the world is thread 0 and runs the scheduler. A worker runs only while
//! it holds the run token. It returns the token when it waits, ends, or has used up its time slice.
//! The seed decides which of several runnable workers runs first.
//!
//! Time: thread 0's time is the executor's clock plus its I/O debt. Each worker has its own clock,
//! which its calls advance. It may run ahead of the executor's clock by its time slice, because the
//! executor's timers have a resolution of only 1 ms. The length of each slice is random (up to
//! `SLICE_MAX_NS`), so that seeds interleave threads finely and coarsely. When a worker and thread
//! 0 wait for each other, the later time wins.
//!
//! Not simulated: preemption between calls. A worker that neither calls nor waits keeps running, so
//! a thread pool that spins without system calls livelocks: fjall must have at most one.

use crate::Rng;
use crate::world::{Inner, with};
use libc::pthread_t;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Waker;

/// Longest time that a worker runs ahead of the clock, nanoseconds.
const SLICE_MAX_NS: u64 = 1_000_000;
/// Cost of sched_yield, nanoseconds. Not zero, so that spinning advances the time.
pub(crate) const YIELD_NS: u64 = 1_000;

/// The run token of a thread.
#[derive(Debug, Default)]
pub(crate) struct RunToken(AtomicU32);

impl RunToken {
    /// Lets the thread that waits for the token run.
    pub(crate) fn give(&self) {
        self.0.store(1, Ordering::Release);
        crate::real::futex_wake(&self.0);
    }

    /// Waits for the token.
    pub(crate) fn take(&self) {
        while self.0.swap(0, Ordering::Acquire) == 0 {
            crate::real::futex_wait(&self.0, 0, None);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// Running, or runnable from this time on.
    Ready(u64),
    /// Waiting for a wake at this address, or until this time.
    Futex(usize, Option<u64>),
    /// Waiting for the end of another thread.
    Join(usize),
    Dead,
}

#[derive(Debug)]
pub(crate) struct Thread {
    pub(crate) state: State,
    /// Passed to the thread when it may run.
    pub(crate) token: Arc<RunToken>,
    /// Its pthread id; 0 until created.
    pub(crate) pthread: pthread_t,
    /// Its own clock, nanoseconds.
    time_ns: u64,
    /// It pauses when its clock passes this, nanoseconds.
    slice_end_ns: u64,
    /// Value of the world's epoch counter when it was created.
    created_at_epoch: u64,
    /// Whether its last wait ended by timeout.
    timed_out: bool,
}

/// How a wait of thread 0 ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitResult {
    /// The awaited event happened.
    Done,
    TimedOut,
    /// No simulated thread can cause the event.
    Stuck,
}

#[derive(Debug)]
pub(crate) struct Scheduler {
    /// By number. Ended threads stay, so numbers are never reused.
    pub(crate) threads: Vec<Thread>,
    /// The thread that holds the run token.
    pub(crate) running: usize,
    /// Latest time seen on the executor's clock, nanoseconds.
    clock_ns: u64,
    /// Decides which thread runs first, and for how long.
    pub(crate) rng: Rng,
    /// Set when a worker became runnable while the pump was asleep.
    pub(crate) pump_wanted: bool,
    pub(crate) pump: Option<Waker>,
    /// Sleeps of thread 0 since anything else happened, to detect a deadlock.
    pub(crate) idle_sleeps: u64,
    /// Number of time slices.
    pub(crate) slices: u64,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Scheduler {
    /// A scheduler with only thread 0.
    pub(crate) fn new(seed: u64) -> Self {
        let mut sched = Self {
            threads: Vec::new(),
            running: 0,
            clock_ns: 0,
            rng: Rng::stream(seed, "sched"),
            pump_wanted: false,
            pump: None,
            idle_sleeps: 0,
            slices: 0,
        };
        sched.add(0, 0);
        // Thread 0 belongs to the simulator, not to a node, so no power loss invalidates it.
        sched.threads[0].created_at_epoch = u64::MAX;
        sched
    }

    /// Adds a thread that may run from `time_ns` on. Returns its number.
    pub(crate) fn add(&mut self, time_ns: u64, born: u64) -> usize {
        self.threads.push(Thread {
            state: State::Ready(time_ns),
            token: Arc::default(),
            pthread: 0,
            time_ns,
            slice_end_ns: 0,
            created_at_epoch: born,
            timed_out: false,
        });
        self.pump_wanted = true;
        self.threads.len() - 1
    }

    /// Number of workers that have not ended.
    pub(crate) fn live(&self) -> usize {
        self.threads
            .iter()
            .skip(1)
            .filter(|t| t.state != State::Dead)
            .count()
    }

    /// Value of the world's epoch counter when the running thread was created.
    pub(crate) fn created_at_epoch(&self) -> u64 {
        self.threads[self.running].created_at_epoch
    }

    /// When the earliest waiting worker can run.
    fn next_due(&self) -> Option<u64> {
        self.threads.iter().skip(1).filter_map(Thread::due).min()
    }

    /// A random worker among those that can run at `now_ns`.
    fn pick(&mut self, now_ns: u64) -> Option<usize> {
        let due = |i: &usize| self.threads[*i].due().is_some_and(|at| at <= now_ns);
        let ready: Vec<usize> = (1..self.threads.len()).filter(due).collect();
        match ready.len() {
            0 => None,
            n => Some(ready[self.rng.below(n as u64) as usize]),
        }
    }

    /// Starts a time slice of thread `i`. Returns its run token and thread 0's.
    fn start_slice(&mut self, i: usize, now_ns: u64) -> (Arc<RunToken>, Arc<RunToken>) {
        let slice = self.rng.below(SLICE_MAX_NS + 1);
        let thread = &mut self.threads[i];
        let due = thread.due().unwrap_or(now_ns);
        thread.timed_out = matches!(thread.state, State::Futex(..));
        thread.time_ns = thread.time_ns.max(due);
        thread.slice_end_ns = now_ns.max(due) + slice;
        thread.state = State::Ready(due);
        self.running = i;
        self.slices += 1;
        self.idle_sleeps = 0;
        (
            Arc::clone(&self.threads[i].token),
            Arc::clone(&self.threads[0].token),
        )
    }

    /// Marks the running worker as waiting. Returns thread 0's run token and its own.
    pub(crate) fn stop_running(&mut self, state: State) -> (Arc<RunToken>, Arc<RunToken>) {
        let me = std::mem::take(&mut self.running);
        self.threads[me].state = state;
        if state == State::Dead {
            self.wake_joiners(me);
        }
        (
            Arc::clone(&self.threads[0].token),
            Arc::clone(&self.threads[me].token),
        )
    }

    /// Wakes the threads that wait for the end of `dead`.
    fn wake_joiners(&mut self, dead: usize) {
        let time = self.threads[dead].time_ns;
        for thread in self
            .threads
            .iter_mut()
            .filter(|t| t.state == State::Join(dead))
        {
            thread.wake(time);
        }
    }
}

impl Thread {
    /// When it can run, if known.
    fn due(&self) -> Option<u64> {
        match self.state {
            State::Ready(at) | State::Futex(_, Some(at)) => Some(at),
            State::Futex(_, None) | State::Join(_) | State::Dead => None,
        }
    }

    /// Ends its wait at `time_ns`.
    fn wake(&mut self, time_ns: u64) {
        self.time_ns = self.time_ns.max(time_ns);
        self.state = State::Ready(self.time_ns);
    }
}

impl Inner {
    /// The executor's clock, nanoseconds.
    pub(crate) fn clock(&mut self) -> u64 {
        if self.sched.running == 0
            && let Some(time) = madsim::time::TimeHandle::try_current()
        {
            let now = time.elapsed().as_nanos() as u64;
            self.sched.clock_ns = self.sched.clock_ns.max(now);
        }
        self.sched.clock_ns
    }

    /// Current time of the running thread, nanoseconds.
    pub(crate) fn caller_time(&mut self) -> u64 {
        match self.sched.running {
            0 => self.clock().saturating_add(self.debt_ns),
            i => self.sched.threads[i].time_ns,
        }
    }

    /// Adds `ns` to the running thread's time.
    pub(crate) fn charge(&mut self, ns: u64) {
        match self.sched.running {
            0 => self.debt_ns = self.debt_ns.saturating_add(ns),
            i => {
                let time = &mut self.sched.threads[i].time_ns;
                *time = time.saturating_add(ns);
            }
        }
    }

    /// If the running thread must let others run before its next call, until when.
    pub(crate) fn pause_due(&self) -> Option<u64> {
        let me = &self.sched.threads[self.sched.running];
        (self.sched.running != 0 && me.time_ns > me.slice_end_ns).then_some(me.time_ns)
    }

    /// Wakes up to `n` simulated threads that wait at `addr`. Returns how many, and the pump's
    /// waker if it must be woken.
    pub(crate) fn wake(&mut self, addr: usize, n: usize) -> (usize, Option<Waker>) {
        let time = self.caller_time();
        let waits = |t: &Thread| matches!(t.state, State::Futex(a, _) if a == addr);
        let mut woken = 0;
        let mut debt = self.debt_ns;
        for (i, thread) in self.sched.threads.iter_mut().enumerate() {
            if woken < n && waits(thread) {
                thread.wake(time);
                woken += 1;
                if i == 0 {
                    // The event that thread 0 waited for happened at the worker's time.
                    debt = debt.max(time.saturating_sub(self.sched.clock_ns));
                }
                self.sched.pump_wanted = true;
            }
        }
        self.debt_ns = debt;
        let pump = if woken > 0 && self.sched.running == 0 {
            self.sched.pump.take()
        } else {
            None
        };
        (woken, pump)
    }

    /// Thread 0 has waited for worker `i`: advance its time at least to the worker's.
    pub(crate) fn catch_up_with(&mut self, i: usize) {
        let late = self.sched.threads[i]
            .time_ns
            .saturating_sub(self.caller_time());
        self.charge(late);
    }

    /// The number of the worker with this pthread id, if it has not ended.
    pub(crate) fn worker(&self, pthread: pthread_t) -> Option<usize> {
        let is_it = |t: &Thread| t.pthread == pthread && t.state != State::Dead;
        self.sched
            .threads
            .iter()
            .skip(1)
            .position(is_it)
            .map(|i| i + 1)
    }
}

/// On thread 0: lets worker `i` run until it waits, ends or has used up its slice.
fn run(i: usize, now_ns: u64) {
    let tokens = with(|w| w.sched.start_slice(i, now_ns));
    if let Some((his, mine)) = tokens {
        his.give();
        mine.take();
    }
}

/// On a worker: waits in `state` until the scheduler continues it. Returns true on timeout.
pub(crate) fn wait_as_worker(state: State) -> bool {
    let Some((main, mine)) = with(|w| w.sched.stop_running(state)) else {
        return false;
    };
    main.give();
    mine.take();
    after_wait()
}

/// On a worker: updates this thread's private clock. Returns true if the wait ended by timeout.
pub(crate) fn after_wait() -> bool {
    let (time_ns, timed_out) = with(|w| {
        let me = &w.sched.threads[w.sched.running];
        (me.time_ns, me.timed_out)
    })
    .unwrap_or_default();
    if let Some(clock) = madsim::time::TimeHandle::try_current() {
        let now = std::time::Duration::from_nanos(time_ns);
        clock.advance(now.saturating_sub(clock.elapsed()));
    }
    timed_out
}

/// On a worker: lets others run if its slice is used up. Called before every simulated call.
pub(crate) fn pause_point() {
    if let Some(Some(at)) = with(|w| w.pause_due()) {
        wait_as_worker(State::Ready(at));
    }
}

/// On thread 0: runs workers until `done` or `deadline_ns`. The time is added to its debt.
pub(crate) fn wait_as_main(done: impl Fn(&Inner) -> bool, deadline_ns: Option<u64>) -> WaitResult {
    loop {
        let step = with(|w| {
            let now = w.caller_time();
            if done(w) {
                return Err(WaitResult::Done);
            }
            if deadline_ns.is_some_and(|d| d <= now) {
                return Err(WaitResult::TimedOut);
            }
            if let Some(i) = w.sched.pick(now) {
                return Ok(Some((i, now)));
            }
            let until = match (w.sched.next_due(), deadline_ns) {
                (Some(due), Some(deadline)) => due.min(deadline),
                (Some(at), None) | (None, Some(at)) => at,
                (None, None) => return Err(WaitResult::Stuck),
            };
            w.charge(until.saturating_sub(now));
            Ok(None)
        });
        match step {
            Some(Ok(Some((i, now)))) => run(i, now),
            Some(Ok(None)) => {}
            Some(Err(end)) => return end,
            None => return WaitResult::Stuck,
        }
    }
}

/// On thread 0: runs every worker that can run now. Returns when the next one can.
pub(crate) fn run_due() -> Option<u64> {
    loop {
        let step = with(|w| {
            let now = w.clock();
            w.sched.pump_wanted = false;
            w.sched
                .pick(now)
                .map_or_else(|| Err(w.sched.next_due()), |i| Ok((i, now)))
        });
        match step {
            Some(Ok((i, now))) => run(i, now),
            Some(Err(next)) => return next,
            None => return None,
        }
    }
}
