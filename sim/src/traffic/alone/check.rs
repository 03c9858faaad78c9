//! The rules of docs/use/networking.md and resilience.md, for each call of a round.

use super::setup::{Call, Fault, Model, SILENCE, Setup, Task, Try};
use super::{CALL_MAX, ms};
use crate::trace::Recorder;
use crate::traffic::exchange::Shape;
use api_types::traffic::ServiceTraffic;
use scenarios::failure;
use std::ops::Range;
use std::time::Duration;
use workloads::stacks::Ingress;

/// More than the time that polls and the shortest sleeps take.
const SLACK: Duration = ms(5);
/// The retries that a service has in reserve.
const BUDGET: usize = 20;
/// How long a client may take for a small body.
const READ_MAX: Duration = ms(30_000);

type Verdict = Result<(), &'static str>;

fn ensure(holds: bool, otherwise: &'static str) -> Verdict {
    holds.then_some(()).ok_or(otherwise)
}

impl Call {
    /// That of a task's complete response.
    pub(super) fn status(&self) -> Option<u16> {
        Some(self.response.filter(|response| response.is_of_task)?.status)
    }

    fn is_for(&self, service: usize) -> bool {
        self.to.is_some_and(|to| to.0 == service)
    }

    fn is_abandoned(&self) -> bool {
        self.order.shape == Shape::BrokenRequest
            || self.time_limit < CALL_MAX && self.response.is_none()
    }

    /// Whether the proxy reads the whole request before it sends it.
    fn is_buffered(&self) -> bool {
        let most = if self.order.is_chunked { 0 } else { 64 << 10 };
        self.order.to.ingress == Ingress::Route && self.order.request_bytes <= most
    }

    /// A refusal can also break the connection, unless the proxy has read the whole request.
    fn has_failed_with(&self, status: u16) -> bool {
        let may_break = !self.is_buffered() || self.order.request_bytes > 0;
        self.response
            .map_or(may_break, |response| response.status == status)
    }
}

impl Setup {
    /// The time after which a round has no effect on the limits and probes of the next one.
    pub(super) fn rest(&self, ids: Range<usize>) -> Duration {
        let is_broken = self.calls[ids]
            .iter()
            .any(|call| call.order.shape == Shape::BrokenRequest);
        let has_rate = self
            .services
            .iter()
            .any(|service| service.limits.rate_max > 0);
        ms(if is_broken {
            50_000
        } else if has_rate || self.fault.is_some() {
            10_000
        } else {
            1
        })
    }

    pub(super) fn judge(&mut self, ids: Range<usize>, recorder: &Recorder) {
        if let Some((task, _)) = self.fault {
            self.services[self.tasks[task].service].blamed = Some(recorder.now());
        }
        for id in ids.clone() {
            if let Some((service, _)) = self.calls[id].to {
                self.services[service] = self.case(id, service, &ids).wear(recorder.now());
            }
        }
        for id in ids.clone() {
            let call = &self.calls[id];
            let is_refused = |status| {
                call.tries.is_empty() && (call.is_abandoned() || call.has_failed_with(status))
            };
            let verdict = match call.to {
                None if call.order.has_bad_path() => ensure(is_refused(400), "bad_path_accepted"),
                None => ensure(is_refused(404), "wrong_task: it has no route"),
                Some(_) if call.is_off => ensure(is_refused(503), "switch_ignored"),
                Some((service, _)) => self.case(id, service, &ids).check(),
            };
            if call.tries.len() > 1 {
                recorder.sometimes("a proxy sent a request again");
            }
            if let Err(wrong) = verdict {
                let (service, fault) = (call.to.map(|to| &self.services[to.0]), self.fault);
                recorder.fail(failure!(
                    "{wrong}\ncall {id} of {ids:?}: {call:?}\n{service:?}\nfault: {fault:?}"
                ));
            }
        }
    }

    /// Whether the counters of an idle proxy fit the calls.
    pub(super) fn explains(&self, counts: &ServiceTraffic) -> bool {
        let count = |is_meant: fn(&Call) -> bool| {
            let own = self
                .calls
                .iter()
                .filter(|call| call.is_for(counts.service.0 as usize));
            own.filter(|call| is_meant(call)).count() as u64
        };
        let calls = count(|call| !call.is_abandoned())..=count(|_| true);
        let errors = count(|call| call.response.is_some() && call.status().is_none())
            ..=count(|call| {
                call.status().is_none_or(|status| status >= 500)
                    || call.order.shape == Shape::HalfClose
            });
        calls.contains(
            &counts
                .callers
                .iter()
                .map(|caller| caller.calls)
                .sum::<u64>(),
        ) && errors.contains(
            &counts
                .callers
                .iter()
                .map(|caller| caller.errors)
                .sum::<u64>(),
        ) && counts.waiting == 0
            && counts.tasks.iter().all(|task| task.open == 0)
    }

    fn case(&self, id: usize, service: usize, ids: &Range<usize>) -> Case<'_> {
        let (call, round) = (&self.calls[id], self.calls[ids.clone()].iter());
        let usable = self.tasks.iter().enumerate().filter(|(id, task)| {
            (task.service, task.listed.end) == (service, Duration::MAX)
                && task.is_healthy
                && call.order.to.slot.is_none_or(|slot| slot == task.slot)
                && self.fault_of(*id).is_none()
        });
        let fault = self
            .fault
            .filter(|(task, _)| self.tasks[*task].service == service);
        Case {
            setup: self,
            call,
            service: &self.services[service],
            round: round
                .filter(|call| call.is_for(service) && !call.is_off)
                .collect(),
            usable: usable.map(|(_, task)| task).collect(),
            fault: fault.map(|(_, fault)| fault),
        }
    }
}

/// A call, with what else has happened to its service.
struct Case<'a> {
    setup: &'a Setup,
    call: &'a Call,
    service: &'a Model,
    round: Vec<&'a Call>,
    /// The tasks that can serve it, at the latest after the disturbance.
    usable: Vec<&'a Task>,
    fault: Option<Fault>,
}

impl Case<'_> {
    /// The service after this call.
    fn wear(&self, now: Duration) -> Model {
        let (call, mut service) = (self.call, self.service.clone());
        let (tries, has_fault) = (call.tries.len(), self.fault.is_some());
        if tries > 1 || tries == 1 && call.status().is_none() && !call.is_abandoned() {
            service.blamed = Some(now);
        }
        let may_reconnect = call.order.to.ingress == Ingress::Http2;
        service.spent +=
            if self.steady().is_empty() || has_fault && service.limits.breaker.is_some() {
                BUDGET
            } else if has_fault {
                3 * tries + 1
            } else {
                tries.saturating_sub(1) + usize::from(may_reconnect)
            };
        service
    }

    fn check(&self) -> Verdict {
        ensure(self.took() < CALL_MAX, "call_hangs")?;
        self.check_tasks()?;
        self.check_retries()?;
        if self.call.is_abandoned() {
            return Ok(());
        }
        self.check_wait()?;
        match self.call.status().and(self.call.tries.last()) {
            Some(last) => self.check_limits(last),
            None => ensure(
                self.may_be_refused() || self.may_fail(),
                "call_failed: without a reason",
            ),
        }
    }

    fn check_tasks(&self) -> Verdict {
        let (call, to, limits) = (self.call, &self.call.order.to, &self.service.limits);
        for tried in &call.tries {
            let task = &self.setup.tasks[tried.task];
            ensure(
                call.to == Some((task.service, tried.port)),
                "wrong_task: service or port",
            )?;
            ensure(
                to.slot.is_none_or(|slot| slot == task.slot),
                "wrong_task: slot",
            )?;
            ensure(
                task.is_healthy || to.ingress == Ingress::Name,
                "wrong_task: starting",
            )?;
            ensure(
                tried.arrived.saturating_sub(SLACK) < task.listed.end,
                "wrong_task: taken out",
            )?;
            if let Some(percent @ (0 | 100)) = limits.current_percent
                && (
                    self.service.blamed,
                    limits.outliers,
                    limits.timeouts.idle_ms,
                ) == (None, None, None)
            {
                let has_turn = |task: &Task| task.is_current == (percent == 100);
                ensure(
                    has_turn(task) || !self.steady().into_iter().any(has_turn),
                    "wrong_task: version",
                )?;
            }
        }
        Ok(())
    }

    fn check_retries(&self) -> Verdict {
        let (call, limits) = (self.call, &self.service.limits);
        ensure(
            call.tries.len() <= self.tries_max(),
            "wrong_retry: too many",
        )?;
        for (earlier, later) in call.tries.iter().zip(call.tries.iter().skip(1)) {
            let has_failed = match earlier.shape {
                Shape::NoResponse | Shape::BrokenResponse => true,
                shape => shape == Shape::Unavailable && limits.retry.is_some(),
            };
            let fault = self.setup.fault_of(earlier.task);
            let is_over = has_failed && earlier.done.is_some_and(|done| done <= later.arrived);
            let is_late = limits.retry.is_some()
                && later.arrived + SLACK > earlier.arrived + self.response_max();
            // A write that the first task still carries out could undo a later one.
            let may_leave = call.order.method == "GET" && (is_late || fault.is_some());
            ensure(
                is_over || may_leave || fault == Some(Fault::Crash),
                "wrong_retry: the earlier try has not failed",
            )?;
        }
        if self.fault.is_some() || self.service.spent >= BUDGET {
            return Ok(());
        }
        if let [first, second, ..] = &call.tries[..]
            && (limits.breaker, limits.current_percent) == (None, None)
        {
            ensure(
                first.task != second.task || self.steady().len() < 2,
                "wrong_retry: same task",
            )?;
        }
        let is_late = call.order.method == "GET"
            && call.response.is_some_and(|response| response.status == 504);
        let is_due = limits.retry.is_some() && (is_late || call.status() > Some(500));
        ensure(
            !is_due || call.tries.len() == self.tries_max(),
            "wrong_retry: too few",
        )
    }

    /// Only limits and the lack of a task may hold a call back.
    fn check_wait(&self) -> Verdict {
        let (call, limits) = (self.call, &self.service.limits);
        // A client may not get to the pause in its upload while it waits.
        let mut latest = call.began + call.order.pauses[0];
        if limits.connections_max + limits.rate_max > 0 && self.round.len() > 1 {
            latest += self.queue_max();
        }
        latest += ms(if self.may_starve() || self.may_be_broken() {
            30_000
        } else if self.fault.is_some() {
            5_000
        } else {
            1_500
        });
        let until = call.tries.first().map_or(call.ended, |first| first.arrived);
        ensure(until < latest, "call_hangs: before its first try")
    }

    /// A call that was served has kept all limits.
    fn check_limits(&self, last: &Try) -> Verdict {
        let (call, order, limits) = (self.call, &self.call.order, &self.service.limits);
        ensure(
            last.delay < self.response_max(),
            "limit_exceeded: response_ms",
        )?;
        ensure(
            !call.is_buffered() || order.pauses[0] < READ_MAX,
            "limit_exceeded: upload",
        )?;
        let is_out = self.setup.tasks[last.task].listed.end < call.ended;
        ensure(
            order.is_routed() || !is_out || last.delay < ms(600_000),
            "limit_exceeded: idle with a task that was taken out",
        )?;
        // Other streams keep a connection of HTTP/2 busy.
        let has_paused = order.to.ingress != Ingress::Http2
            && (order.response_bytes > 0 || order.shape == Shape::Upgrade);
        ensure(
            !has_paused || order.pauses[1] < 2 * self.idle_max(),
            "limit_exceeded: idle_ms",
        )?;
        let (at, mut calls) = (call.tries[0].arrived, self.round.clone());
        let exceeds = |calls: &[&Call], most: u32| most > 0 && calls.len() > most as usize;
        calls.retain(|other| other.tries.first().is_some_and(|first| first.arrived <= at));
        let began = calls.iter().map(|other| other.began).min().unwrap_or(at);
        let allowed = ((at + SLACK + ms(1_000) - began) * limits.rate_max).as_secs();
        ensure(!exceeds(&calls, allowed as u32), "limit_exceeded: rate_max")?;
        calls.retain(|other| other.status().is_some() && at + SLACK < other.ended);
        ensure(
            !exceeds(&calls, limits.connections_max),
            "limit_exceeded: connections_max",
        )?;
        calls
            .retain(|other| other.client == call.client && other.order.to.ingress != Ingress::Name);
        ensure(
            !exceeds(&calls, limits.per_address_max),
            "limit_exceeded: per_address_max",
        )
    }

    fn may_be_refused(&self) -> bool {
        let (call, limits) = (self.call, &self.service.limits);
        let is_full = |most: u32| {
            let room = if limits.shed.is_some() && !call.is_critical {
                1
            } else if self.took() >= self.queue_max() {
                most
            } else {
                most + limits.waiting_max
            };
            most > 0 && self.round.len() > room as usize
        };
        let own = self
            .round
            .iter()
            .filter(|other| other.client == call.client);
        let has_share = call.order.to.ingress != Ingress::Name
            && (1..own.count() as u32).contains(&limits.per_address_max);
        let is_limited = is_full(limits.connections_max) || is_full(limits.rate_max) || has_share;
        let has_waited = self.took() >= ms(limits.timeouts.no_task_ms.unwrap_or(10_000));
        let has_no_task = self.may_be_broken() || self.may_starve() && has_waited;
        is_limited && call.tries.is_empty() && call.has_failed_with(429)
            || has_no_task && call.tries.len() < self.tries_max() && call.has_failed_with(503)
    }

    fn may_fail(&self) -> bool {
        let (call, order) = (self.call, &self.call.order);
        let ([upload, download], is_http1) = (order.pauses, order.to.ingress == Ingress::Route);
        let stall_max = if call.is_buffered() {
            READ_MAX
        } else {
            READ_MAX.max(self.response_max())
        };
        // A crash can cost a try that its task has not read yet.
        let is_spent = call.tries.len() + 1 >= self.tries_max() && call.has_failed_with(502);
        if is_http1 && upload > stall_max && call.has_failed_with(408)
            || self.fault == Some(Fault::Crash) && (is_spent || call.response.is_none())
        {
            return true;
        }
        let Some(last) = call.tries.last() else {
            return false;
        };
        let delay = self
            .setup
            .fault_of(last.task)
            .map_or(last.delay, |_| last.delay.max(SILENCE));
        // Without a protocol, a pause looks like the end of the request.
        let waited = if order.is_routed() {
            delay
        } else {
            delay.max(upload)
        };
        let silence = if is_http1 {
            download
        } else {
            download.max(upload).max(delay)
        };
        let is_lost = !is_http1
            && self.setup.tasks[last.task].listed.end < call.ended
            && silence > ms(120_000);
        let is_cut = is_lost || silence > self.idle_max() || last.shape == Shape::BrokenResponse;
        let is_spent = call.tries.len() == self.tries_max() && call.has_failed_with(502);
        waited.min(self.took()) > self.response_max() && call.has_failed_with(504)
            || is_cut && call.response.is_none()
            || (is_cut || last.shape == Shape::NoResponse) && is_spent
    }

    /// Without a budget, each attempt may go to the failing task.
    fn may_starve(&self) -> bool {
        self.usable.is_empty() || self.fault.is_some() && self.service.spent >= BUDGET
    }

    /// Whether breakers may be open, or busy with the probes of other calls.
    fn may_be_broken(&self) -> bool {
        let blamed = self.service.limits.breaker.zip(self.service.blamed);
        blamed.is_some_and(|(rules, at)| {
            self.round.len() > 1 || self.call.began < at + ms(rules.open_ms)
        })
    }

    /// The tasks that were usable during the whole call.
    fn steady(&self) -> Vec<&Task> {
        let usable = self.usable.iter().copied();
        usable
            .filter(|task| task.listed.start < self.call.began)
            .collect()
    }

    fn tries_max(&self) -> usize {
        if !self.call.is_buffered() || ["POST", "PATCH"].contains(&self.call.order.method) {
            return 1;
        }
        self.service
            .limits
            .retry
            .map_or(3, |retry| retry.attempts as usize)
    }

    fn took(&self) -> Duration {
        self.call.ended + SLACK - self.call.began
    }

    fn queue_max(&self) -> Duration {
        ms(self.service.limits.timeouts.queue_ms.unwrap_or(10_000))
    }

    fn response_max(&self) -> Duration {
        let default = (self.call.order.to.ingress == Ingress::Route).then_some(120_000);
        self.service
            .limits
            .timeouts
            .response_ms
            .or(default)
            .map_or(CALL_MAX, ms)
    }

    fn idle_max(&self) -> Duration {
        let hours = if self.call.order.to.ingress == Ingress::Name {
            24
        } else {
            1
        };
        ms(self
            .service
            .limits
            .timeouts
            .idle_ms
            .unwrap_or(hours * 3_600_000))
    }
}
