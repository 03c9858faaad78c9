//! Resolves the hosts of workers for UDP sessions.
//!
//! Anybody can begin a session, and a lookup blocks a thread that no timeout frees. So all sessions
//! to a host share one lookup.

use base::sync::lock;
use rt::net::BoxFuture;
use rt::{Clock, Instant, TaskGroup};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;

/// How long the result of a lookup is used, also an error.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// Sessions that wait for one lookup.
const WAITING_MAX: usize = 1_024;

type Found = Result<Vec<SocketAddr>, String>;
/// None while it runs. Then its end and its result.
type Lookup = watch::Sender<Option<(Instant, Found)>>;

pub(crate) struct Resolver {
    clock: Clock,
    tasks: TaskGroup,
    look_up: fn(String) -> BoxFuture<'static, Found>,
    /// By `host:0`.
    lookups: Mutex<BTreeMap<String, Lookup>>,
}

impl Resolver {
    pub(crate) fn new(clock: &Clock, tasks: &TaskGroup) -> Self {
        Resolver {
            clock: clock.clone(),
            tasks: tasks.clone(),
            look_up: |address| {
                Box::pin(async {
                    let found = tokio::net::lookup_host(address).await;
                    found.map(Vec::from_iter).map_err(|why| why.to_string())
                })
            },
            lookups: Mutex::default(),
        }
    }

    /// The addresses of `host`, with the port 0.
    pub(crate) async fn resolve(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let address = format!("{host}:0");
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let mut lookup = self.join(address)?;
        loop {
            if let Some((_, found)) = &*lookup.borrow_and_update() {
                return found.clone().map_err(io::Error::other);
            }
            lookup.changed().await.map_err(io::Error::other)?;
        }
    }

    /// Starts a lookup, unless one runs or has just ended.
    fn join(&self, address: String) -> io::Result<watch::Receiver<Option<(Instant, Found)>>> {
        let (now, mut lookups) = (self.clock.now(), lock(&self.lookups));
        let is_old = |lookup: &Lookup| matches!(*lookup.borrow(), Some((at, _)) if now.since(at) >= CACHE_TTL);
        if lookups.get(&address).is_none_or(is_old) {
            lookups.retain(|_, lookup| !is_old(lookup));
            let (lookup, clock) = (Lookup::default(), self.clock.clone());
            let finding = (self.look_up)(address.clone());
            lookups.insert(address.clone(), lookup.clone());
            self.tasks.spawn_unfinished(async move {
                let found = finding.await;
                lookup.send_replace(Some((clock.now(), found)));
            });
        }
        if lookups[&address].receiver_count() < WAITING_MAX {
            Ok(lookups[&address].subscribe())
        } else {
            Err(io::Error::other("too many clients wait for its host name"))
        }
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
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn a_lookup_that_hangs_is_not_repeated() {
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let env = rt::real::env("test").unwrap();
        let mut resolver = Resolver::new(&env.clock, &env.tasks());
        let found = resolver.resolve("localhost").await.unwrap();
        assert!(found[0].ip().is_loopback());
        resolver.look_up = |_| {
            STARTED.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::pending())
        };
        for _ in 0..3 {
            assert!(resolver.resolve("w1").now_or_never().is_none());
        }
        let join = || resolver.join("w1:0".to_owned());
        let _waiting = Vec::from_iter((0..WAITING_MAX).map(|_| join().unwrap()));
        assert!(join().is_err());
        assert!(resolver.resolve("[::1]").await.unwrap()[0].is_ipv6());
        assert_eq!(STARTED.load(Ordering::Relaxed), 1);
    }
}
