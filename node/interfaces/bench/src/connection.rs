//! A client: one connection with one request in flight; the plan decides when the next one is sent.

use super::plan::{Due, LoadMode, Plan, Request};
use super::report::Tally;
use super::wire::{Connection, RequestTemplates};
use base::sync::lock;
use rand_chacha::ChaCha8Rng;
use rt::{Clock, Env, Instant, Net};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Pause after an error, so that retries do not overload a cluster in trouble.
const ERROR_PAUSE: Duration = Duration::from_millis(20);
/// Precision of timers. A client that wakes up late by no more than this was not delayed by the
/// cluster.
const TIMER_PRECISION: Duration = Duration::from_millis(2);

/// State shared by all clients.
pub(crate) struct Shared {
    pub(crate) plan: Plan,
    pub(crate) tally: Mutex<Tally>,
    /// Number of requests that were assigned to clients.
    pub(crate) next_request: AtomicU64,
}

impl Shared {
    /// Returns the tally after all clients have ended. Adds the requests that were due but never
    /// sent.
    pub(crate) fn finish(&self, now: Instant) -> Tally {
        let mut tally = std::mem::take(&mut *lock(&self.tally));
        let window = self.plan.window;
        let mut number = self.next_request.load(Ordering::Relaxed);
        while let Due::At(due) = self.plan.due(number) {
            if due >= window.end {
                break;
            }
            if due >= window.measure_from {
                tally.unserved(now.since(due));
            }
            number += 1;
        }
        tally
    }
}

pub(crate) struct Client {
    /// Addresses that the client may use.
    targets: Vec<String>,
    /// Index of the current address.
    target: usize,
    clock: Clock,
    net: Net,
    /// Draws keys and values.
    rng: ChaCha8Rng,
    /// The open connection, with request templates for its host.
    connection: Option<(Connection, RequestTemplates)>,
    /// State shared by all clients.
    shared: Arc<Shared>,
}

impl Client {
    /// Client `number`. Clients are spread over the targets.
    pub(crate) fn new(number: u64, targets: &[String], env: &Env, shared: Arc<Shared>) -> Self {
        let count = targets.len().max(1) as u64;
        Client {
            targets: targets.to_vec(),
            target: usize::try_from(number % count).unwrap_or(0),
            clock: env.clock.clone(),
            net: env.net.clone(),
            rng: env.rngs.stream(&format!("bench-{number}")),
            connection: None,
            shared,
        }
    }

    /// Sends requests until the plan ends.
    pub(crate) async fn run(mut self) {
        loop {
            let number = self.shared.next_request.load(Ordering::Relaxed);
            if self.has_ended(number) {
                return;
            }
            let number = self.shared.next_request.fetch_add(1, Ordering::Relaxed);
            let Some(begin) = self.wait_until_due(number).await else {
                return;
            };
            let request = self.shared.plan.request(number, &mut self.rng);
            let mut result = self.send(request).await;
            for _ in 1..self.shared.plan.tries() {
                if result.is_err() {
                    self.clock.sleep(ERROR_PAUSE).await;
                    result = self.send(request).await;
                }
            }
            self.count(begin, &result);
            if result.is_err() {
                self.clock.sleep(ERROR_PAUSE).await;
            }
        }
    }

    /// Whether the plan has ended. A fill also ends at the first error: keys that are missing
    /// cannot be read.
    fn has_ended(&self, number: u64) -> bool {
        let plan = &self.shared.plan;
        self.clock.now() >= plan.window.end
            || plan.due(number) == Due::Never
            || (plan.pace == LoadMode::Fill && lock(&self.shared.tally).errors > 0)
    }

    /// Waits until request `number` is due. Returns the time from which its latency is measured;
    /// none if the plan has ended.
    async fn wait_until_due(&mut self, number: u64) -> Option<Instant> {
        let now = self.clock.now();
        match self.shared.plan.due(number) {
            Due::Never => None,
            Due::WhenFree => Some(now),
            Due::At(due) if due >= self.shared.plan.window.end => None,
            Due::At(due) if due <= now => Some(due),
            Due::At(due) => {
                self.clock.sleep_until(due).await;
                let woke = self.clock.now();
                // Only a client that was idle when the request became due can be late by the timer
                // precision alone.
                let by_timer = woke.since(due) <= TIMER_PRECISION;
                Some(if by_timer { woke } else { due })
            }
        }
    }

    /// Sends one request, and connects first if necessary. The error is the kind under which it is
    /// counted.
    async fn send(&mut self, request: Request) -> Result<(), String> {
        let timeout = self.shared.plan.timeout;
        let clock = self.clock.clone();
        let result = clock.timeout(timeout, self.exchange(request)).await;
        let result = match result {
            Ok(result) => result.map_err(|error| format!("connection: {}", error.kind())),
            Err(_) => Err("timeout".to_owned()),
        };
        let reads = matches!(request, Request::Get(_));
        match result {
            Ok(200..300) => Ok(()),
            // A stale read may miss a new key; that is a valid response.
            Ok(404) if reads => Ok(()),
            Ok(status) => Err(format!("status {status}")),
            Err(kind) => {
                self.connection = None;
                self.target = (self.target + 1) % self.targets.len().max(1);
                Err(kind)
            }
        }
    }

    async fn exchange(&mut self, request: Request) -> std::io::Result<u16> {
        if self.connection.as_ref().is_none_or(|(open, _)| open.closed) {
            let target = &self.targets[self.target];
            let stream = self.net.connect(target).await?;
            let requests = RequestTemplates::new(target, &self.shared.plan, &mut self.rng);
            self.connection = Some((Connection::new(stream), requests));
        }
        let (connection, requests) = self.connection.as_mut().expect("connected above");
        let bytes = requests.bytes(request, &mut self.rng);
        connection.exchange(bytes).await
    }

    fn count(&self, begin: Instant, result: &Result<(), String>) {
        let window = self.shared.plan.window;
        if begin < window.measure_from {
            return;
        }
        let now = self.clock.now();
        let mut tally = lock(&self.shared.tally);
        match result {
            Ok(()) => tally.done(now.since(begin), now <= window.end),
            Err(kind) => tally.failed(kind),
        }
    }
}
