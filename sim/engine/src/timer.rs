//! An exact timer on madsim's queue.
//!
//! madsim's `sleep` takes at least 1 ms, but a `Sleep` that is reset keeps its deadline to the
//! nanosecond; links of 50 us and disks of 100 us need that. madsim adds a timer for each poll and
//! cannot remove it: an unused time-out would wake its task long afterwards, and keep it in memory
//! until then. So an alarm arms one timer for a slot that holds the waker; a dropped alarm empties
//! the slot. Time here is virtual time since the runtime started.

use madsim::time::TimeHandle;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// Later deadlines are cut to this distance, so that no sum overflows.
const DISTANCE_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Wakes `waker` when virtual time reaches `deadline`, or immediately if it has.
pub(crate) fn set_timer(time: &TimeHandle, deadline: Duration, waker: &Waker) {
    let distance = deadline.saturating_sub(time.elapsed()).min(DISTANCE_MAX);
    let mut sleep = time.sleep(Duration::ZERO);
    Pin::new(&mut sleep).reset(time.now_instant() + distance);
    let mut context = Context::from_waker(waker);
    if Pin::new(&mut sleep).poll(&mut context).is_ready() {
        waker.wake_by_ref();
    }
}

/// Holds the task that a timer wakes; empty once the alarm is dropped.
#[derive(Default)]
struct WakerSlot {
    waker: Mutex<Option<Waker>>,
}

impl WakerSlot {
    fn set(&self, waker: Option<Waker>) {
        let mut place = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
        let old = std::mem::replace(&mut *place, waker);
        drop(place);
        drop(old);
    }

    /// Whether the task of `waker` is waiting.
    fn is_for(&self, waker: &Waker) -> bool {
        let place = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
        place.as_ref().is_some_and(|held| held.will_wake(waker))
    }
}

impl Wake for WakerSlot {
    /// Called by madsim under its timer lock: waking a task only queues it.
    fn wake(self: Arc<Self>) {
        let mut place = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
        let waker = place.take();
        drop(place);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// A future that ends at a given virtual time.
pub(crate) struct Timer {
    time: TimeHandle,
    /// Deadline, since the runtime started.
    deadline: Duration,
    /// Slot of the armed timer for `deadline`.
    slot: Option<Arc<WakerSlot>>,
}

impl Timer {
    /// An alarm for `deadline`, armed by the first poll.
    pub(crate) fn new(time: TimeHandle, deadline: Duration) -> Self {
        Timer {
            time,
            deadline,
            slot: None,
        }
    }

    /// Moves the deadline; a timer that is already armed then wakes no task.
    pub(crate) fn set_deadline(&mut self, deadline: Duration) {
        if deadline != self.deadline {
            self.deadline = deadline;
            self.clear_waker();
        }
    }

    /// Whether the timer is armed and wakes the task of `waker`.
    pub(crate) fn is_armed_for(&self, waker: &Waker) -> bool {
        self.slot.as_ref().is_some_and(|slot| slot.is_for(waker))
    }

    /// Makes the armed timer wake no task.
    fn clear_waker(&mut self) {
        if let Some(slot) = self.slot.take() {
            slot.set(None);
        }
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.time.elapsed() >= self.deadline {
            return Poll::Ready(());
        }
        match &self.slot {
            Some(slot) if slot.is_for(context.waker()) => {}
            Some(slot) => slot.set(Some(context.waker().clone())),
            None => {
                let slot = Arc::new(WakerSlot::default());
                slot.set(Some(context.waker().clone()));
                set_timer(&self.time, self.deadline, &Waker::from(Arc::clone(&slot)));
                self.slot = Some(slot);
            }
        }
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.clear_waker();
    }
}
