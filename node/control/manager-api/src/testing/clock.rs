//! A clock for tests of timers that run in one thread.
//!
//! It follows the real clock while the thread runs or waits, and stands still while the thread is
//! stalled: by other programs, or by a long computation in unoptimized code. So a busy machine
//! makes such a test slower, but lets no timeout expire early. Sockets and threads stay real.

use rt::clock::{ClockDriver, Sleep};
use rt::{Clock, Env, Instant};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A task reads the clock this often.
const TICK: Duration = Duration::from_millis(3);
/// Of a longer time between two readings, the rest was a stall.
const STEP_MAX: Duration = Duration::from_millis(5);

/// The real environment, with a clock that leaves out stalls. Call it inside a runtime.
pub fn env() -> Env {
    let mut env = rt::real::env("test").expect("the system has random numbers");
    let now = env.clock.now();
    let clock = SteadyClock {
        real: env.clock,
        last: Arc::new(Mutex::new(Reading { real: now, now })),
    };
    env.clock = Clock::new(clock.clone());
    // It ends with the runtime of the test.
    env.tasks().spawn(async move {
        loop {
            clock.real.sleep(TICK).await;
            clock.now();
        }
    });
    env
}

#[derive(Clone)]
struct SteadyClock {
    real: Clock,
    last: Arc<Mutex<Reading>>,
}

/// What both clocks showed at one moment.
struct Reading {
    real: Instant,
    now: Instant,
}

impl ClockDriver for SteadyClock {
    fn now(&self) -> Instant {
        let mut last = self.last.lock().expect("no reader panics");
        let real = self.real.now();
        let now = last.now.plus(real.since(last.real).min(STEP_MAX));
        *last = Reading { real, now };
        now
    }

    fn wall_ms(&self) -> u64 {
        self.real.wall_ms()
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        let clock = self.clone();
        Box::pin(async move {
            // This clock is never faster than the real one, so no sleep is too long.
            loop {
                clock.real.sleep(deadline.since(clock.now())).await;
                if clock.now() >= deadline {
                    return;
                }
            }
        })
    }
}
