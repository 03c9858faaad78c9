//! The slow-request log of HTTP, etcd and Kafka. A fast request costs one comparison.

use crate::Metrics;
use base::sync::lock;
use rt::{Clock, Instant};
use std::collections::VecDeque;
use std::time::Duration;

/// Requests that take at least this long are recorded.
const SLOW: Duration = Duration::from_millis(500);
const KEPT_MAX: usize = 200;
/// A stalled disk makes all requests slow, and a log line for each would make it worse.
const LOG_PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    pub protocol: &'static str,
    pub operation: &'static str,
    /// Only HTTP has a method and a path.
    pub method: &'static str,
    pub path: String,
    pub client: String,
    /// The HTTP status, gRPC status code or Kafka error code.
    pub code: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub request: Request,
    pub ended_ms: u64,
    pub took_ms: u64,
}

#[derive(Default)]
pub(crate) struct SlowLog {
    /// The newest first.
    entries: VecDeque<Entry>,
    logged_at: Option<Instant>,
    /// Slow requests since the last log line.
    suppressed: u64,
}

impl Metrics {
    /// Records a request that has just ended, if it was slow. `describe` returns none for one that
    /// waits on purpose, such as a watch.
    pub fn record_if_slow(
        &self,
        clock: &Clock,
        took: Duration,
        describe: impl FnOnce() -> Option<Request>,
    ) {
        if took >= SLOW
            && let Some(request) = describe()
        {
            let entry = Entry {
                request,
                ended_ms: clock.wall_ms(),
                took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            };
            lock(&self.0.slow).add(entry, clock.now());
        }
    }

    /// The latest slow requests, the newest first.
    pub fn slow_requests(&self) -> Vec<Entry> {
        lock(&self.0.slow).entries.iter().cloned().collect()
    }
}

impl SlowLog {
    fn add(&mut self, entry: Entry, now: Instant) {
        if self
            .logged_at
            .is_some_and(|last| now.since(last) < LOG_PAUSE)
        {
            self.suppressed += 1;
        } else {
            // Without the path, which may have a key.
            tracing::info!(
                protocol = entry.request.protocol,
                operation = entry.request.operation,
                client = %entry.request.client,
                took_ms = entry.took_ms,
                suppressed = self.suppressed,
                "slow request"
            );
            (self.logged_at, self.suppressed) = (Some(now), 0);
        }
        self.entries.push_front(entry);
        self.entries.truncate(KEPT_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_slow_requests_are_kept() {
        let (metrics, clock) = (Metrics::new(), rt::real::env("test").unwrap().clock);
        metrics.record_if_slow(&clock, SLOW / 2, || {
            panic!("a fast request is not described")
        });
        for code in 0..=200 {
            metrics.record_if_slow(&clock, SLOW, || {
                Some(Request {
                    code,
                    ..Request::default()
                })
            });
        }
        let kept = metrics.slow_requests();
        assert_eq!(kept.len(), KEPT_MAX);
        assert_eq!((kept[0].request.code, kept[0].took_ms), (200, 500));
    }
}
