//! Keeps connections between requests. A connection is outside the pool while it carries a
//! request, and returns only after a whole response: one that failed, timed out or was abandoned
//! is never used again.

use crate::errors::{connection_error, timeout_error};
use base::error::{Code, Error};
use base::sync::lock;
use rt::connection::{Connection, Outgoing, RawResponse};
use rt::{Clock, Instant};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// Idle connections that are kept for each endpoint.
const IDLE_LEN_MAX: usize = 8;
/// Idle connections are not reused after this time: the server may be about to close them.
const IDLE_MAX: Duration = Duration::from_secs(4);

/// Idle connections by endpoint, with the time since when they are idle.
type Idle = BTreeMap<String, Vec<(Instant, Connection)>>;

/// The idle connections of one caller. Dropping it closes them.
pub struct Pool {
    clock: Clock,
    idle: Mutex<Idle>,
}

impl Pool {
    pub fn new(clock: Clock) -> Self {
        Pool {
            clock,
            idle: Mutex::default(),
        }
    }

    /// An idle connection to `endpoint`, or one that `open` makes within `limit`.
    pub async fn connection<F>(
        &self,
        endpoint: &str,
        limit: Duration,
        open: impl FnOnce() -> F,
    ) -> Result<Connection, Error>
    where
        F: Future<Output = Result<Connection, String>>,
    {
        if let Some(connection) = self.take(endpoint) {
            return Ok(connection);
        }
        let message = match self.clock.timeout(limit, open()).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(reason)) => format!("cannot reach {endpoint}: {reason}"),
            Err(late) => timeout_error(endpoint, late.after, false).message,
        };
        Err(Error::new(Code::Unreachable, message)
            .hint("check that the node is running and the address is correct"))
    }

    /// Sends a request and returns any response that arrives within `limit`. Without one, the
    /// outcome of a request that `writes` may be unknown.
    pub async fn exchange(
        &self,
        endpoint: &str,
        mut connection: Connection,
        request: http::Request<Outgoing>,
        limit: Duration,
        writes: bool,
    ) -> Result<RawResponse, Error> {
        let sending = connection.exchange(request);
        let answered = self.clock.timeout(limit, sending).await;
        let answered = answered.map_err(|late| timeout_error(endpoint, late.after, writes))?;
        let raw = answered.map_err(|failure| connection_error(endpoint, failure, writes))?;
        self.release(endpoint, connection);
        Ok(raw)
    }

    /// An idle connection that is still usable.
    pub fn take(&self, endpoint: &str) -> Option<Connection> {
        let now = self.clock.now();
        let mut all = lock(&self.idle);
        let idle = all.get_mut(endpoint)?;
        while let Some((since, connection)) = idle.pop() {
            if now.since(since) < IDLE_MAX && connection.is_usable() {
                return Some(connection);
            }
        }
        None
    }

    /// Keeps a connection for reuse, unless there are enough.
    pub fn release(&self, endpoint: &str, connection: Connection) {
        if !connection.is_usable() {
            return;
        }
        let now = self.clock.now();
        let mut all = lock(&self.idle);
        let idle = all.entry(endpoint.to_owned()).or_default();
        idle.retain(|(since, _)| now.since(*since) < IDLE_MAX);
        if idle.len() < IDLE_LEN_MAX {
            idle.push((now, connection));
        }
    }

    /// Closes all idle connections.
    pub fn clear(&self) {
        lock(&self.idle).clear();
    }
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::disallowed_methods,
        reason = "each test builds the runtime it runs on"
    )]

    use super::*;
    use rt::{TaskGroup, real};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_connection_is_reused_only_after_a_whole_response() {
        let (env, tasks) = (real::env("test").unwrap(), TaskGroup::default());
        let mut listener = env.net.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address();
        tasks.spawn(async move {
            // Responds to the first request only.
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            let response = b"HTTP/1.1 204 No Content\r\n\r\n";
            stream.write_all(response).await.unwrap();
            std::future::pending::<()>().await;
        });
        let pool = Pool::new(env.clock.clone());
        let (long, short) = (Duration::from_secs(20), Duration::from_millis(50));
        let open = || Connection::open(&env.net, &tasks, &address);
        let write = |connection, limit| {
            pool.exchange(&address, connection, http::Request::default(), limit, true)
        };
        let connection = pool.connection(&address, long, open).await.unwrap();
        assert_eq!(write(connection, long).await.unwrap().status, 204);
        assert!(pool.take("another:1").is_none());
        let connection = pool.take(&address).expect("the connection was kept");
        let error = write(connection, short).await.err().unwrap();
        assert_eq!((error.code, error.outcome_unknown), (Code::Timeout, true));
        assert!(pool.take(&address).is_none());
        tasks.stop().await;
    }
}
