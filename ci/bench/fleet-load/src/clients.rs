//! Sends many requests with a few clients, each with one connection and one request in flight.

use crate::connection::{Dialer, ManagerConnection, kind_of};
use api_types::CallParts;
use base::error::{self, Code};
use base::sync::lock;
use bench::report::Tally;
use client::remote::Error;
use client::{Attempts, Retry};
use futures::future::join_all;
use http::Method;
use rand_chacha::ChaCha8Rng;
use rt::Rngs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) struct Clients {
    pub(crate) dialer: Dialer,
    /// Addresses of managers. Clients are spread over them.
    pub(crate) managers: Vec<String>,
    pub(crate) count: u32,
    /// For the pauses between attempts.
    pub(crate) rngs: Rngs,
}

impl Clients {
    /// Sends the requests `request(0)` to `request(requests - 1)`. The latency of each is measured
    /// from its first attempt to its success.
    pub(crate) async fn send(
        &self,
        requests: u64,
        request: impl Fn(u64) -> CallParts,
    ) -> Result<Tally, Error> {
        let (next, tally) = (AtomicU64::new(0), Mutex::new(Tally::new()));
        let clients = (0..self.count).map(|client| {
            let (next, tally, request) = (&next, &tally, &request);
            async move {
                let at = usize::try_from(client).unwrap_or(0) % self.managers.len();
                let mut rng = self.rngs.stream(&format!("bench client {client}"));
                let connection =
                    ManagerConnection::new(self.dialer.clone(), self.managers[at].clone());
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= requests {
                        return Ok(());
                    }
                    self.send_until_done(&connection, request(number), tally, &mut rng)
                        .await?;
                }
            }
        });
        let ended: Result<Vec<()>, Error> = join_all(clients).await.into_iter().collect();
        ended?;
        Ok(tally.into_inner().expect("no client panics while counting"))
    }

    /// Sends one request until it succeeds.
    async fn send_until_done(
        &self,
        connection: &ManagerConnection,
        request: CallParts,
        tally: &Mutex<Tally>,
        rng: &mut ChaCha8Rng,
    ) -> Result<(), Error> {
        let clock = &self.dialer.clock;
        let began = clock.now();
        let mut attempts = Attempts::idempotent(&Retry::default());
        let mut is_retry = false;
        while let Err(error) = connection.send(request.clone(), Duration::ZERO).await {
            if is_retry && was_applied(&request.route.method, &error) {
                break;
            }
            lock(tally).failed(&kind_of(&error));
            let pause = attempts.next(&error, rng);
            clock.sleep(pause.ok_or(error)?).await;
            is_retry = true;
        }
        lock(tally).done(clock.now().since(began), true);
        Ok(())
    }
}

/// Whether the error of a retry means that an earlier attempt was applied.
fn was_applied(method: &Method, error: &error::Error) -> bool {
    match *method {
        Method::POST => error.code == Code::Conflict,
        Method::DELETE => error.code == Code::NotFound,
        _ => false,
    }
}
