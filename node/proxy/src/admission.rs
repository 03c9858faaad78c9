//! Lets connections in, as far as the limits of their service allow.

use crate::gate::{Entry, Gate};
use crate::rate::Rate;
use rt::Clock;
use service::spec::Traffic;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

/// The connections that are inside or wait.
#[derive(Default)]
pub(crate) struct Admission(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    limits: Traffic,
    gate: Gate,
    rate: Rate,
    /// Connections that wait for their moment.
    delayed: u32,
    /// Tells those in the queue of the gate that they are inside.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    refused: u64,
}

/// A connection that was let in, until this value is dropped.
pub(crate) struct Admitted(Arc<Admission>);

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut inner = self.0.lock();
        inner.gate.leave();
        inner.admit();
    }
}

/// A connection that waits for its moment, until this value is dropped.
struct Delayed<'a>(&'a Admission);

impl<'a> Delayed<'a> {
    fn new(admission: &'a Admission) -> Self {
        admission.lock().delayed += 1;
        Delayed(admission)
    }
}

impl Drop for Delayed<'_> {
    fn drop(&mut self) {
        self.0.lock().delayed -= 1;
    }
}

/// What a connection must do to come in.
enum Turn {
    Inside,
    Wait(u64, oneshot::Receiver<()>),
    Refused,
}

impl Inner {
    /// Lets in those whose turn it is.
    fn admit(&mut self) {
        while let Some(ticket) = self.gate.next(self.limits.connections_max) {
            let waits = self.waiting.remove(&ticket);
            if waits.is_none_or(|waits| waits.send(()).is_err()) {
                self.gate.leave(); // It has given up.
            }
        }
    }

    /// How long a new connection must wait because of the rate; none if it is refused.
    fn delay(&mut self, clock: &Clock, longest: Duration) -> Option<Duration> {
        let Traffic {
            rate_max,
            burst_max,
            waiting_max,
            ..
        } = self.limits;
        if rate_max == 0 {
            return Some(Duration::ZERO);
        }
        let burst = if burst_max == 0 { rate_max } else { burst_max };
        let longest = match self.delayed < waiting_max {
            true => longest,
            false => Duration::ZERO,
        };
        self.rate.reserve(rate_max, burst, clock.now(), longest)
    }

    fn enter(&mut self) -> Turn {
        let Traffic {
            connections_max,
            waiting_max,
            ..
        } = self.limits;
        match self.gate.enter(connections_max, waiting_max) {
            Entry::Open => Turn::Inside,
            Entry::Refused => Turn::Refused,
            Entry::Wait(ticket) => {
                let (sender, receiver) = oneshot::channel();
                self.waiting.insert(ticket, sender);
                Turn::Wait(ticket, receiver)
            }
        }
    }
}

impl Admission {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0
            .lock()
            .expect("no code panics while it holds this lock")
    }

    /// Sets the limits. Those that wait come in if there is more space now.
    pub(crate) fn set_limits(&self, limits: Traffic) {
        let mut inner = self.lock();
        inner.limits = limits;
        inner.admit();
    }

    /// Connections that wait, and how many were refused.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let inner = self.lock();
        let waiting = inner.gate.waiting() as u64 + u64::from(inner.delayed);
        (waiting, inner.refused)
    }

    /// Waits for at most `longest`, first because of the rate, then for a place. None if the
    /// connection is refused.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        clock: &Clock,
        longest: Duration,
    ) -> Option<Admitted> {
        let entered = self.try_enter(clock, longest).await;
        if entered.is_none() {
            self.lock().refused += 1;
        }
        entered
    }

    async fn try_enter(self: &Arc<Self>, clock: &Clock, longest: Duration) -> Option<Admitted> {
        let delay = self.lock().delay(clock, longest)?;
        if !delay.is_zero() {
            let _delayed = Delayed::new(self);
            clock.sleep(delay).await;
        }
        let turn = self.lock().enter();
        let (ticket, mut receiver) = match turn {
            Turn::Inside => return Some(Admitted(Arc::clone(self))),
            Turn::Refused => return None,
            Turn::Wait(ticket, receiver) => (ticket, receiver),
        };
        if let Ok(Ok(())) = clock.timeout(longest, &mut receiver).await {
            return Some(Admitted(Arc::clone(self)));
        }
        let mut inner = self.lock();
        // It may have come in after the timeout. Under the lock, that is certain.
        if receiver.try_recv().is_ok() {
            return Some(Admitted(Arc::clone(self)));
        }
        inner.waiting.remove(&ticket);
        inner.gate.give_up(ticket);
        None
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]
mod tests {
    use super::*;
    use rt::real;

    #[tokio::test]
    async fn no_place_is_lost_when_waiting_and_leaving_coincide() {
        let clock = real::env("test").unwrap().clock;
        let admission = Arc::new(Admission::default());
        admission.set_limits(Traffic {
            connections_max: 1,
            waiting_max: 4,
            ..Traffic::default()
        });
        let longest = Duration::from_millis(2);
        for round in 0..200 {
            let first = admission.enter(&clock, longest).await;
            assert!(first.is_some(), "round {round}: the place was lost");
            let leaves = async {
                clock.sleep(longest).await;
                drop(first);
            };
            let (second, ()) = tokio::join!(admission.enter(&clock, longest), leaves);
            drop(second);
        }
        assert_eq!(admission.counts().0, 0);
    }
}
