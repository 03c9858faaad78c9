//! Limits the requests that this manager serves, with the machines that protect services
//! ([`proxy::admission`]). Off by default.
//!
//! The operation decides about the class of a request. The limits apply after the check of
//! permissions, so a stranger can neither use them up nor choose a class.

use crate::access;
use crate::server::request::ApiRequest;
use api_types::operation::{Class as Kind, ExtraPermission};
use api_types::operations::Id;
use api_types::{Role, Route};
use base::config::Limits;
use base::error::{Code, Error};
use http::Method;
use proxy::admission::{Admission, Admitted};
use service::class::Class;
use service::spec::{Shed, Traffic};
use std::sync::Arc;
use std::time::Duration;

/// What a refused client is told to wait, seconds: the least that `Retry-After` can say.
const RETRY_AFTER_S: u16 = 1;

/// None if no limit is set.
pub(crate) fn admission(limits: &Limits) -> Option<Arc<Admission>> {
    if limits.requests_max == 0 && limits.requests_per_s == 0 {
        return None;
    }
    let (admission, threshold_percent) = (Admission::default(), limits.requests_shed_percent);
    admission.set_limits(Traffic {
        connections_max: limits.requests_max,
        waiting_max: limits.requests_waiting_max,
        rate_max: limits.requests_per_s,
        burst_max: limits.requests_burst,
        shed: Some(Shed { threshold_percent }),
        ..Traffic::default()
    });
    Some(Arc::new(admission))
}

/// Waits until a permitted request may be served. It has its place until the result is dropped.
pub(crate) async fn admit(call: &ApiRequest) -> Result<Option<Admitted>, Error> {
    let (api, route) = (&call.api, call.route);
    let Some(admission) = api.admission.as_ref().filter(|_| !is_critical(route)) else {
        return Ok(None);
    };
    // Nothing is reserved for critical requests, so normal ones may use the whole limits.
    let (class, label) = if is_low(route) {
        (Class::Low, "low")
    } else {
        (Class::Critical, "normal")
    };
    let longest = Duration::from_millis(api.options.limits.requests_wait_ms);
    let Ok(admitted) = admission.enter(&api.clock, class, longest).await else {
        api.metrics.count_shed_request(label);
        let message = format!("manager {} has reached its request limit", api.options.name);
        let mut error = Error::new(Code::Overloaded, message);
        error.retry_after_s = Some(RETRY_AFTER_S);
        return Err(error.hint("retry later; the settings are `limits.requests_*`"));
    };
    // The caller may have lost its permissions while the request waited.
    access::check_again(call)?;
    Ok((!mostly_waits(route)).then_some(admitted))
}

/// Whether the cluster, or its repair, depends on the operation. The limits do not count it.
fn is_critical(route: &Route) -> bool {
    let changes = route.method != Method::GET;
    // Workers' messages, and health.
    matches!(route.role, Role::Worker | Role::Anyone)
        // The other site, whose requests renew the lease of the primary.
        || route.extra_permission == Some(ExtraPermission::Replicate)
        || matches!(route.id, Id::KeepLease | Id::ShowMetrics)
        || matches!(route.id, Id::ShowCluster | Id::ShowManagersHealth | Id::ShowSite)
        // Members, failovers, drains, keys.
        || (route.role == Role::Admin && changes)
}

/// Whether the operation reads much, or asks many nodes.
pub(crate) fn is_low(route: &Route) -> bool {
    route.class == Kind::Stream
        || route.name.contains("List")
        || matches!(route.id, Id::PlanService | Id::ExplainService)
        || matches!(route.id, Id::PredictFaults | Id::ShowRisks)
        || matches!(
            route.id,
            Id::ShowTaskLogs
                | Id::ShowKeptLog
                | Id::ShowUsage
                | Id::ShowNodesUsage
                | Id::ShowImages
        )
        || matches!(route.id, Id::ShowTraffic | Id::ShowServiceTraffic)
}

/// Whether a request may wait for long without work. It counts only for the rate.
fn mostly_waits(route: &Route) -> bool {
    route.class == Kind::Stream
        || matches!(
            route.id,
            Id::ReadRecords | Id::ShowExec | Id::ShowProfile | Id::ShowCpuProfile
        )
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]
mod tests {
    use super::*;
    use crate::access::http_tests::set_up;
    use crate::server::contract_tests::sample;
    use crate::test_server::TestServer;
    use ::access::AuthMode;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// The burst is used up much faster than it returns.
    async fn with_low_rate() -> TestServer {
        TestServer::with(Limits {
            requests_per_s: 1,
            requests_burst: 100,
            ..Limits::default()
        })
        .await
    }

    /// Sends a request until it is refused. Returns how many were served, and the refusal.
    async fn until_refused(world: &TestServer, target: &str) -> (u32, String) {
        let request = format!("GET {target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        for served in 0..2_000 {
            let response = world.raw(request.as_bytes()).await;
            if response.starts_with("HTTP/1.1 429") {
                return (served, response);
            }
        }
        panic!("{target} is never refused");
    }

    /// N-F3, N-F15, N-S4.
    #[tokio::test]
    async fn lists_are_refused_first_and_heartbeats_never() {
        let world = with_low_rate().await;
        let (lists, refusal) = until_refused(&world, "/v1/services").await;
        assert!(lists >= 80, "{lists}");
        assert!(refusal.contains("retry-after: 1\r\n"), "{refusal}");
        assert!(refusal.contains("\"retry_after_s\":1"), "{refusal}");
        let (reads, _) = until_refused(&world, "/v1/kv/a").await;
        assert!(reads >= 10, "{reads}");
        for _ in 0..20 {
            for id in [Id::SendHeartbeat, Id::KeepLease, Id::CheckLive] {
                let (target, body) = sample(id);
                let method = id.route().method.as_str();
                let (status, text) = world.request(method, &target, body.as_bytes()).await;
                assert_ne!(status, 429, "{target}: {text}");
            }
        }
        let (_, metrics) = world.request("GET", "/metrics", b"").await;
        for class in ["low", "normal"] {
            let line = format!("seaworthy_http_requests_shed_total{{class=\"{class}\"}} 1\n");
            assert!(metrics.contains(&line), "{metrics}");
        }
        world.stop().await;
    }

    #[tokio::test]
    async fn strangers_do_not_use_up_the_limits() {
        let world = with_low_rate().await;
        set_up(&world, AuthMode::Required, &[]);
        for _ in 0..150 {
            assert_eq!(world.request("GET", "/v1/services", b"").await.0, 403);
        }
        world.stop().await;
    }

    #[tokio::test]
    async fn a_watch_holds_no_place() {
        let world = TestServer::with(Limits {
            requests_max: 1,
            ..Limits::default()
        })
        .await;
        let mut watch = world.connect().await;
        let request = b"GET /v1/watch HTTP/1.1\r\nhost: x\r\n\r\n";
        watch.write_all(request).await.unwrap();
        let mut status = [0; 12];
        watch.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        for _ in 0..3 {
            assert_eq!(world.request("GET", "/v1/services", b"").await.0, 200);
        }
        world.stop().await;
    }

    #[test]
    fn what_keeps_the_cluster_alive_is_critical() {
        for id in [
            Id::RegisterWorker,
            Id::SendReports,
            Id::PollAssignments,
            Id::PollEndpoints,
            Id::ShowHealth,
            Id::ReadSiteState,
            Id::ReadSiteKeys,
            Id::PromoteSite,
            Id::RemoveMember,
        ] {
            assert!(is_critical(id.route()), "{id:?}");
        }
        for id in [Id::PutKey, Id::CreateService, Id::ReadBackupRecords] {
            assert!(!is_critical(id.route()) && !is_low(id.route()), "{id:?}");
        }
    }
}
