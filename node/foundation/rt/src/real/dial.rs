//! Name lookups and connection attempts for callers that give up after a second and try again.
//!
//! A silent name server delays each lookup by several seconds, and a filtered address never
//! answers. Neither must make all attempts fail.
#![expect(
    clippy::disallowed_methods,
    reason = "the production implementation of the runtime interface uses the operating system directly"
)]

use crate::net::BoxFuture;
use crate::real::boot_time;
use base::sync::lock;
use futures::future::{Shared, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

/// Wait before the previous answer or the next address is used, as in RFC 8305.
const FALLBACK_DELAY: Duration = Duration::from_millis(250);
/// After this time, the query of a running lookup may be lost, and another one is sent.
const REPEAT_AFTER: Duration = Duration::from_millis(500);
/// An answer is not used for longer than this after the start of its lookup.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(60);
/// Most lookups that a caller waits for. Each one adds a level to the future that it polls.
const WAITING_MAX: u32 = 100;

#[derive(Clone)]
struct Lookup {
    started: Duration,
    /// Number of lookups that can give the answer.
    waiting: u32,
    answer: Shared<BoxFuture<'static, Result<Vec<SocketAddr>, Arc<io::Error>>>>,
}

impl Lookup {
    /// Runs `lookup` to its end, also if nobody waits for it.
    fn start(lookup: BoxFuture<'static, io::Result<Vec<SocketAddr>>>) -> Self {
        let task = tokio::spawn(lookup);
        let answer = async { Ok(task.await.map_err(io::Error::other)??) };
        Lookup {
            started: boot_time(),
            waiting: 1,
            answer: answer.boxed().shared(),
        }
    }

    /// Ends with the first result of the two, unless too many earlier lookups hang.
    fn or(mut self, earlier: Lookup) -> Self {
        if earlier.waiting >= WAITING_MAX {
            return self;
        }
        self.waiting += earlier.waiting;
        let first = select(self.answer, earlier.answer).map(|either| either.factor_first().0);
        self.answer = first.boxed().shared();
        self
    }

    fn age(&self) -> Duration {
        boot_time().saturating_sub(self.started)
    }

    fn is_recent(&self) -> bool {
        self.age() < ANSWER_AGE_MAX
    }
}

/// For each name, the newest lookup and the last successful one before it.
#[derive(Default)]
pub(super) struct Resolver(Mutex<BTreeMap<String, (Lookup, Option<Lookup>)>>);

impl Resolver {
    /// The addresses of `name`. Starts `lookup` unless one has just begun. If that is slow, returns
    /// a recent answer.
    pub(super) async fn resolve(
        &self,
        name: &str,
        lookup: BoxFuture<'static, io::Result<Vec<SocketAddr>>>,
    ) -> io::Result<Vec<SocketAddr>> {
        let (newest, previous) = {
            let mut names = lock(&self.0);
            names.retain(|_, (newest, _)| newest.is_recent());
            let lookups = match names.remove(name) {
                None => (Lookup::start(lookup), None),
                Some((newest, previous)) => match newest.answer.clone().now_or_never() {
                    None if newest.age() < REPEAT_AFTER => (newest, previous),
                    None => (Lookup::start(lookup).or(newest), previous),
                    Some(Ok(_)) => (Lookup::start(lookup), Some(newest)),
                    Some(Err(_)) => (Lookup::start(lookup), previous),
                },
            };
            names.insert(name.to_owned(), lookups.clone());
            lookups
        };
        let answer = match previous.filter(Lookup::is_recent) {
            None => newest.answer.await,
            Some(previous) => match timeout(FALLBACK_DELAY, newest.answer).await {
                Ok(answer) => answer,
                Err(_) => previous.answer.await,
            },
        };
        answer.map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }
}

/// The first connection to one of `addresses`. Tries the next one when an attempt fails or is slow.
pub(super) async fn connect_any<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let (mut addresses, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let mut last_error = io::Error::new(
        io::ErrorKind::InvalidInput,
        "the name does not resolve to any address",
    );
    loop {
        attempts.extend(addresses.next().map(&connect));
        match timeout(FALLBACK_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) => return Err(last_error),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

    fn ports(ports: &[u16]) -> Vec<SocketAddr> {
        Vec::from_iter(ports.iter().map(|port| ([127, 0, 0, 1], *port).into()))
    }

    #[tokio::test]
    async fn a_late_answer_serves_the_next_attempts() {
        let resolver = Resolver::default();
        let (answer, late) = tokio::sync::oneshot::channel();
        let first = resolver.resolve("a", late.map(Result::unwrap).boxed());
        assert!(first.now_or_never().is_none());
        answer.send(Ok(ports(&[1]))).unwrap();
        for _ in 0..3 {
            let next = timeout(WAIT_TIMEOUT, resolver.resolve("a", pending().boxed()));
            assert_eq!(next.await.unwrap().unwrap(), ports(&[1]));
        }
    }

    #[tokio::test]
    async fn lookups_that_hang_do_not_overflow_the_stack() {
        let hanging = (0..100_000).map(|_| Lookup::start(pending().boxed()));
        let all = hanging.reduce(|earlier, next| next.or(earlier)).unwrap();
        assert!(all.answer.now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_lost_query_is_repeated() {
        let resolver = Resolver::default();
        let lost = timeout(2 * REPEAT_AFTER, resolver.resolve("a", pending().boxed()));
        assert!(lost.await.is_err());
        let next = resolver.resolve("a", ready(Ok(ports(&[1]))).boxed());
        assert!(timeout(WAIT_TIMEOUT, next).await.unwrap().is_ok());
    }

    #[tokio::test]
    async fn a_quick_answer_or_error_replaces_the_previous_one() {
        let resolver = Resolver::default();
        for port in [Some(1), Some(2), None, Some(3)] {
            let expected = port.map(|port| ports(&[port]));
            let answer = expected.clone().ok_or(io::Error::other("unknown name"));
            let found = resolver.resolve("a", ready(answer).boxed()).await;
            assert_eq!(found.ok(), expected);
        }
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_others() {
        let connect = |address: SocketAddr| async move {
            match address.port() {
                1 => pending().await,
                2 => Err(io::ErrorKind::ConnectionRefused.into()),
                port => Ok(port),
            }
        };
        let found = timeout(WAIT_TIMEOUT, connect_any(ports(&[1, 2, 3, 4]), connect));
        assert_eq!(found.await.unwrap().unwrap(), 3);
        let refused = connect_any(ports(&[2, 2]), connect).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
