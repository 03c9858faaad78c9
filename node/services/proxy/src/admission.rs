//! Lets calls in, as far as their limits allow: [`crate::shed`], then [`crate::rate`], then
//! [`crate::gate`]. It protects each service in a proxy, and the HTTP API of a manager.

use crate::addresses::{AddressGuard, Addresses};
use crate::gate::{Entry, Gate};
use crate::rate::Rate;
use crate::shed;
use api_types::traffic::ServiceTraffic;
use base::sync::lock;
use rt::{Clock, Instant};
use service::class::Class;
use service::spec::Traffic;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

/// Why a call was not let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// A limit is reached, and the queue is full or too slow.
    Limit,
    /// The rest of a limit is for more important calls.
    Shed,
}

/// The calls that are inside or wait.
#[derive(Default)]
pub struct Admission(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    limits: Traffic,
    addresses: Addresses,
    gate: Gate,
    rate: Rate,
    /// Calls that wait for their moment.
    delayed: u32,
    /// Tells those in the queue of the gate that they are inside.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    refused: u64,
    /// Those of the refused calls that were shed.
    shed: u64,
}

/// A call that was let in, until this value is dropped.
pub struct Admitted(Arc<Admission>, Option<AddressGuard>);

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut inner = self.0.lock();
        inner.gate.leave();
        inner.admit();
    }
}

/// A call that waits for its moment, until this value is dropped.
struct Delayed<'a>(&'a Admission);

impl Drop for Delayed<'_> {
    fn drop(&mut self) {
        self.0.lock().delayed -= 1;
    }
}

/// A call in the queue of the gate. If its client gives up, dropping it frees its place there, or
/// the place inside that it has just got.
struct Queued<'a> {
    admission: &'a Arc<Admission>,
    ticket: Option<u64>,
}

impl Queued<'_> {
    /// Ends the wait. None if the call is not inside.
    fn end(&mut self) -> Option<Admitted> {
        let ticket = self.ticket.take()?;
        let mut inner = self.admission.lock();
        inner.waiting.remove(&ticket);
        (!inner.gate.give_up(ticket)).then(|| Admitted(Arc::clone(self.admission), None))
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        drop(self.end());
    }
}

impl Inner {
    /// Lets in those whose turn it is.
    fn admit(&mut self) {
        while let Some(ticket) = self.gate.next(self.limits.connections_max) {
            if let Some(waits) = self.waiting.remove(&ticket) {
                waits.send(()).ok(); // See `Queued`.
            }
        }
    }

    fn count(&mut self, client: Option<IpAddr>) -> Result<Option<AddressGuard>, Refused> {
        let most = self.limits.per_address_max as usize;
        let Some(client) = client.filter(|_| most > 0) else {
            return Ok(None);
        };
        let counted = self.addresses.add(client, most);
        self.refused += u64::from(counted.is_none());
        counted.map(Some).ok_or(Refused::Limit)
    }

    fn check_load(&self, class: Class) -> Result<(), Refused> {
        if shed::is_shed(class, self.gate.load(), &self.limits) {
            return Err(Refused::Shed);
        }
        Ok(())
    }

    /// How long a new call must wait because of the rate. If it must, it counts as delayed.
    fn delay(
        &mut self,
        class: Class,
        now: Instant,
        longest: Duration,
    ) -> Result<Duration, Refused> {
        let limits = self.limits;
        if limits.rate_max == 0 {
            return Ok(Duration::ZERO);
        }
        // A call that is shed anyway must not use up the rate.
        self.check_load(class)?;
        let threshold = limits.shed.map(|shed| shed.threshold_percent);
        let threshold = threshold.filter(|_| class != Class::Critical);
        let part = |limit| threshold.map_or(limit, |percent| shed::part(limit, class, percent));
        let burst = match limits.burst_max {
            0 => part(limits.rate_max),
            burst => part(burst),
        };
        let never_waits = threshold.is_some() && class == Class::Low;
        let longest = if never_waits || self.delayed >= part(limits.waiting_max) {
            Duration::ZERO
        } else {
            longest
        };
        let delay = self.rate.reserve(limits.rate_max, burst, now, longest);
        let delay = delay.ok_or(threshold.map_or(Refused::Limit, |_| Refused::Shed))?;
        self.delayed += u32::from(!delay.is_zero());
        Ok(delay)
    }

    /// None if the call is inside. Otherwise its ticket, and what tells it that it is inside.
    fn enter(&mut self, class: Class) -> Result<Option<(u64, oneshot::Receiver<()>)>, Refused> {
        self.check_load(class)?;
        let (open_max, waiting_max) = (self.limits.connections_max, self.limits.waiting_max);
        match self.gate.enter(class, open_max, waiting_max) {
            Entry::Open => Ok(None),
            Entry::Refused => Err(Refused::Limit),
            Entry::Wait(ticket) => {
                let (sender, receiver) = oneshot::channel();
                self.waiting.insert(ticket, sender);
                Ok(Some((ticket, receiver)))
            }
        }
    }
}

impl Admission {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.0)
    }

    /// Sets the limits. Those that wait come in if there is more space now.
    pub fn set_limits(&self, limits: Traffic) {
        let mut inner = self.lock();
        if limits.rate_max != inner.limits.rate_max {
            // What a lower rate has reserved would hold back a higher one.
            inner.rate = Rate::default();
        }
        inner.limits = limits;
        inner.admit();
    }

    /// The calls that wait, those that were refused, and those of them that were shed.
    pub(crate) fn counts(&self) -> ServiceTraffic {
        let inner = self.lock();
        ServiceTraffic {
            waiting: inner.gate.waiting() as u64 + u64::from(inner.delayed),
            refused: inner.refused,
            shed: inner.shed,
            ..ServiceTraffic::default()
        }
    }

    /// Waits for at most `longest` in all, first because of the rate, then for a place. It may be
    /// cancelled.
    pub async fn enter(
        self: &Arc<Self>,
        clock: &Clock,
        class: Class,
        longest: Duration,
    ) -> Result<Admitted, Refused> {
        let entered = self.try_enter(clock, class, longest).await;
        entered.inspect_err(|why| {
            let mut inner = self.lock();
            inner.refused += 1;
            inner.shed += u64::from(*why == Refused::Shed);
        })
    }

    /// As [`Admission::enter`], but refuses a client that has its share inside or waiting.
    pub(crate) async fn enter_from(
        self: &Arc<Self>,
        client: Option<IpAddr>,
        clock: &Clock,
        class: Class,
        longest: Duration,
    ) -> Result<Admitted, Refused> {
        let counted = self.lock().count(client)?;
        let mut admitted = self.enter(clock, class, longest).await?;
        admitted.1 = counted;
        Ok(admitted)
    }

    async fn try_enter(
        self: &Arc<Self>,
        clock: &Clock,
        class: Class,
        longest: Duration,
    ) -> Result<Admitted, Refused> {
        let delay = self.lock().delay(class, clock.now(), longest)?;
        if !delay.is_zero() {
            let _delayed = Delayed(self);
            clock.sleep(delay).await;
        }
        let Some((ticket, inside)) = self.lock().enter(class)? else {
            return Ok(Admitted(Arc::clone(self), None));
        };
        let mut queued = Queued {
            admission: self,
            ticket: Some(ticket),
        };
        // It may come in after the timeout. Under the lock, that is certain.
        clock.timeout(longest - delay, inside).await.ok();
        queued.end().ok_or(Refused::Limit)
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]
mod tests {
    use super::*;
    use futures::FutureExt;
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
            let first = admission.enter(&clock, Class::Normal, longest).await;
            assert!(first.is_ok(), "round {round}: the place was lost");
            let leaves = async {
                clock.sleep(longest).await;
                drop(first);
            };
            let (second, ()) =
                tokio::join!(admission.enter(&clock, Class::Normal, longest), leaves);
            drop(second);
        }
        assert_eq!(admission.counts().waiting, 0);
    }

    #[tokio::test]
    async fn a_client_that_gives_up_keeps_no_place() {
        let clock = real::env("test").unwrap().clock;
        let admission = Arc::new(Admission::default());
        admission.set_limits(Traffic {
            connections_max: 1,
            waiting_max: 1,
            ..Traffic::default()
        });
        let enter = || Box::pin(admission.enter(&clock, Class::Normal, Duration::from_secs(600)));
        let first = enter().await;
        assert!(enter().now_or_never().is_none());
        let mut third = enter();
        assert!((&mut third).now_or_never().is_none(), "the queue is full");
        // It is let in, and gives up before it learns that.
        drop(first);
        drop(third);
        assert!(enter().now_or_never().unwrap().is_ok());
    }

    /// N-F14, N-S4: a rate of 100 with a burst of 200.
    #[test]
    fn a_flood_leaves_a_part_of_the_rate_to_higher_classes() {
        let admission = Admission::default();
        let mut limits = Traffic {
            rate_max: 100,
            burst_max: 200,
            waiting_max: 10,
            shed: Some(service::spec::Shed {
                threshold_percent: 80,
            }),
            ..Traffic::default()
        };
        admission.set_limits(limits);
        let flood = |class| {
            let (now, longest) = (Instant::default(), Duration::from_secs(1));
            let delay = || admission.lock().delay(class, now, longest).ok();
            let (pass, wait): (Vec<_>, Vec<_>) =
                std::iter::from_fn(delay).partition(Duration::is_zero);
            (pass.len(), wait.len())
        };
        let classes = [Class::Low, Class::Normal, Class::Critical];
        assert_eq!(classes.map(flood), [(160, 0), (20, 9), (11, 1)]);
        limits.rate_max = 1_000;
        admission.set_limits(limits);
        assert_eq!(flood(Class::Low), (160, 0), "a new rate applies at once");
    }
}
