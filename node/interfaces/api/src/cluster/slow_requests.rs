//! The latest requests that took long, for the question why a client was slow.
//!
//! They are kept in memory only. Requests that wait on purpose, such as watches, are not recorded.

use crate::server::request::ApiRequest;
use api_types::Route;
use api_types::cluster::{SlowRequest, SlowRequestsAnswer};
use api_types::operation::Class;
use api_types::operations::Id;
use api_types::params::WAIT_MS;
use base::error::Error;
use base::sync::lock;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

/// Requests that take at least this long are recorded.
const SLOW: Duration = Duration::from_millis(500);
/// Number of requests that are kept.
const KEPT_MAX: usize = 200;
/// Longest part of a path that is kept: keys may be long, characters.
const PATH_CHARS_MAX: usize = 200;

#[derive(Default)]
pub(crate) struct SlowRequests(Mutex<VecDeque<SlowRequest>>);

impl SlowRequests {
    /// Records a request to `path` that ended at `now_ms`, if it was slow.
    pub(crate) fn record(
        &self,
        route: &Route,
        path: &str,
        status: u16,
        took: Duration,
        now_ms: u64,
    ) {
        let waits = || {
            route.has(&WAIT_MS.info)
                || [Id::ReadSiteKeys, Id::ShowProfile, Id::ShowCpuProfile].contains(&route.id)
        };
        if took < SLOW || route.class == Class::Stream || waits() {
            return;
        }
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let request = SlowRequest {
            time_ms: now_ms.saturating_sub(took_ms),
            took_ms,
            operation: route.name.to_owned(),
            method: route.method.to_string(),
            path: path.chars().take(PATH_CHARS_MAX).collect(),
            status,
        };
        let mut kept = lock(&self.0);
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(request);
    }
}

pub(crate) async fn list(call: ApiRequest) -> Result<SlowRequestsAnswer, Error> {
    let kept = lock(&call.api.slow_requests.0);
    let requests = kept.iter().rev().cloned().collect();
    drop(kept);
    Ok(SlowRequestsAnswer { requests })
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::operations::Id;

    #[test]
    fn only_the_latest_slow_requests_are_kept() {
        let (slow, get) = (SlowRequests::default(), Id::GetKey.route());
        slow.record(get, "/v1/kv/fast", 200, SLOW / 2, 1_000);
        slow.record(Id::WatchKeys.route(), "/v1/watch", 200, SLOW * 2, 1_000);
        for number in 0..=KEPT_MAX {
            slow.record(get, &format!("/v1/kv/{number}"), 200, SLOW, 1_000);
        }
        let kept = slow.0.lock().unwrap();
        assert_eq!(kept.len(), KEPT_MAX);
        assert_eq!(kept.back().unwrap().path, format!("/v1/kv/{KEPT_MAX}"));
        assert_eq!((kept[0].path.as_str(), kept[0].time_ms), ("/v1/kv/1", 500));
    }
}
