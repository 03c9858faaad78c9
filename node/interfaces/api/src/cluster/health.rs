//! Health, readiness, liveness, metrics, statistics, and the OpenAPI document.
//!
//! All data comes from the node's published status, so these routes respond even when the replica
//! is busy or poisoned.

use crate::Api;
use crate::cluster::conditions;
use crate::cluster::conditions::READY_LAG_MAX;
use crate::server::reply::{content_response, json_response};
use crate::server::request::ApiRequest;
use crate::services::logs::{self, Clusters};
use crate::workers::nodes;
use api_types::cluster::{
    Component, Components, HealthAnswer, HealthStatus, HttpStats, LiveAnswer, ProcessStats,
    ReadyAnswer, StatsAnswer, StoreStats, TimingSettings, WalStats,
};
use api_types::conditions::{HealthCondition, Severity, Subject, status_of};
use api_types::params::NODE;
use axum::response::Response;
use base::error::{Code, Error};
use base::sync::lock;
use bytes::Bytes;
use http::StatusCode;
use manager_api::{Condition, Status};
use serde::Serialize;
use serde_json::{Map, Value};

/// 200 for a healthy or degraded node, 503 for an unhealthy one. The body has the
/// reasons.
pub(crate) async fn health(call: ApiRequest) -> Result<Response, Error> {
    let answer = own_health(&call.api);
    let status = match answer.status {
        HealthStatus::Healthy | HealthStatus::Degraded => StatusCode::OK,
        HealthStatus::Unhealthy => StatusCode::SERVICE_UNAVAILABLE,
    };
    json_response(status, &answer)
}

/// The health of this node, with its disk, and what it has last seen of the cluster.
pub(crate) fn own_health(api: &Api) -> HealthAnswer {
    let mut found = conditions::of_manager(api);
    found.extend(conditions::counted(api));
    HealthAnswer {
        disk: conditions::disk(api),
        ..answer(&api.handle.status(), found)
    }
}

/// Whether the node should receive traffic.
pub(crate) async fn ready(call: ApiRequest) -> Result<ReadyAnswer, Error> {
    match not_ready(&call.api.handle.status()) {
        None => Ok(ReadyAnswer { ready: true }),
        Some(error) => Err(error),
    }
}

/// An error means that the process should be restarted.
pub(crate) async fn live(call: ApiRequest) -> Result<LiveAnswer, Error> {
    match call.api.handle.status().condition {
        Condition::Poisoned { reason } => {
            Err(Error::new(Code::Poisoned, reason).hint("check the disk, then restart the node"))
        }
        _ => Ok(LiveAnswer { live: true }),
    }
}

pub(crate) async fn metrics(call: ApiRequest) -> Result<Response, Error> {
    Ok(metrics_response(metrics_text(&call.api).into()))
}

/// A worker cannot check API keys, so managers pass its page on.
pub(crate) async fn worker_metrics(call: ApiRequest) -> Result<Response, Error> {
    let (api, cluster) = (&call.api, call.api.handle.cluster());
    let name = call.required(&NODE);
    let worker = nodes::worker(&cluster.fleet, &api.handle.status(), &name)?.id;

    let request = "/metrics".to_owned().into();
    let page = logs::ask(api, &cluster.fleet, worker, request, Clusters::Own).await?;
    Ok(metrics_response(page.body))
}

fn metrics_response(page: Bytes) -> Response {
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    content_response(StatusCode::OK, kind, page)
}

pub(crate) async fn stats(call: ApiRequest) -> Result<StatsAnswer, Error> {
    let page = metrics_text(&call.api);
    let uptime = call.api.clock.now().since(call.api.started_at);
    let process = call.api.process.get().map(|spent| ProcessStats {
        pid: spent.pid,
        cpu_seconds: spent.cpu_seconds,
        write_bytes: spent.write_bytes,
        rss_bytes: spent.rss_bytes,
    });
    Ok(StatsAnswer {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
        node: fields(&call.api.handle.status()),
        limits: fields(&call.api.options.limits),
        timing: TimingSettings {
            profile: call.api.options.profile,
            down_after_ms: call.api.options.worker_down.as_millis() as u64,
        },
        store: StoreStats {
            key_count: sample(&page, "seaworthy_storage_keys_total"),
        },
        wal: WalStats {
            size_bytes: sample(&page, "seaworthy_wal_size_bytes"),
            segments: sample(&page, "seaworthy_wal_segments_total"),
        },
        http: HttpStats {
            connections: sample(&page, "seaworthy_http_connections"),
        },
        process,
    })
}

/// Anybody may ask for the document, so it is built only once.
pub(crate) async fn openapi(call: ApiRequest) -> Result<Response, Error> {
    let mut known = lock(&call.api.openapi);
    let text = known.get_or_insert_with(|| crate::server::openapi::document().to_string().into());
    Ok(content_response(
        StatusCode::OK,
        "application/json",
        text.clone(),
    ))
}

/// The page of metrics, with those that are only read when somebody asks.
fn metrics_text(api: &Api) -> String {
    api.metrics.observe_connections(&api.port);
    conditions::report(api);
    let backup_age_ms = api
        .handle
        .cluster()
        .backup_status
        .age_ms(api.clock.wall_ms());
    api.metrics
        .backup_age_seconds
        .set(backup_age_ms.unwrap_or(0) as f64 / 1e3);
    let point_age_ms =
        crate::stacks::restore::oldest_point_ms(&api.handle.cluster(), api.clock.wall_ms());
    api.metrics.point_age_seconds.set(point_age_ms as f64 / 1e3);
    api.metrics.observe_budget(&api.options.budget);
    if let Some(bytes) = api.process.get().and_then(|usage| usage.rss_bytes) {
        api.metrics.resident_bytes.set(bytes as f64);
    }
    let volumes = crate::volumes::replicas::metrics(&api.handle.cluster().fleet.view);
    api.handle.metrics_text() + volumes.as_str()
}

/// The fields of a struct as JSON.
fn fields(of: &impl Serialize) -> Map<String, Value> {
    match serde_json::to_value(of) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    }
}

/// The value of an integer metric without labels.
fn sample(page: &str, name: &str) -> u64 {
    let line = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.parse().ok())
        .unwrap_or_default()
}

pub(crate) fn answer(status: &Status, conditions: Vec<HealthCondition>) -> HealthAnswer {
    let component = |subject: Subject, healthy: String| {
        let mut own = conditions
            .iter()
            .filter(|condition| condition.kind.info().subject == subject);
        let worst = own.find(|condition| condition.severity == Severity::Failure);
        Component {
            status: status_of(worst),
            message: worst.map_or(healthy, |condition| condition.message.clone()),
        }
    };
    let (role, term, leader) = (status.role, status.term, status.leader);
    let (applied, commit) = (status.applied_index, status.commit_index);
    let components = Components {
        raft: component(
            Subject::Raft,
            format!("{role} in term {term}, leader {leader}"),
        ),
        storage: component(
            Subject::Storage,
            format!("applied index {applied} of {commit}"),
        ),
        api: component(Subject::Api, "serving requests".to_owned()),
    };
    HealthAnswer {
        status: status_of(&conditions),
        node: status.name.clone(),
        created: status.created.clone(),
        components,
        conditions,
        applied_index: applied,
        disk: None,
        is_removed: matches!(status.condition, Condition::Removed),
    }
}

/// The reason why the node should receive no traffic, if any.
pub(crate) fn not_ready(status: &Status) -> Option<Error> {
    let refuse = |code, message: String| Some(Error::new(code, message));
    match &status.condition {
        Condition::Running => {}
        Condition::Stopping => {
            return refuse(Code::ShuttingDown, "the node is stopping".to_owned());
        }
        Condition::Poisoned { reason } => return refuse(Code::Poisoned, reason.clone()),
        Condition::Starting { .. }
        | Condition::Rejoining { .. }
        | Condition::Contested { .. }
        | Condition::Removed => {
            let first = conditions::of_status(status).into_iter().next();
            return refuse(
                Code::TooStale,
                first.map(|condition| condition.message).unwrap_or_default(),
            );
        }
    }
    if status.leader.0 == 0 {
        return refuse(Code::NoLeader, "no leader".to_owned());
    }
    if status.cannot_call_leader {
        return refuse(Code::NoLeader, "it cannot reach the leader".to_owned());
    }
    let lag = status.commit_index.0.saturating_sub(status.applied_index.0);
    (lag > READY_LAG_MAX).then(|| {
        let message = format!("{lag} committed entries are not applied yet");
        Error::new(Code::TooStale, message)
    })
}
