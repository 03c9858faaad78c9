//! Health, readiness, liveness, metrics, statistics, and the OpenAPI document.
//!
//! All data comes from the node's published status, so these routes respond even when the replica
//! is busy or poisoned.

use super::Api;
use super::reply::{Reply, content_response, json_response, reply};
use super::request::ApiRequest;
use api_types::cluster::{
    Component, Components, DiskSpace, HealthAnswer, HealthStatus, HttpStats, LiveAnswer,
    ProcessStats, REMOVED, ReadyAnswer, StatsAnswer, StoreStats, WalStats,
};
use axum::response::Response;
use base::error::{Code, Error};
use bytes::Bytes;
use handle::{Condition, Status};
use http::StatusCode;
use serde::Serialize;
use serde_json::{Map, Value};
use service::policy::DegradationLevel;

/// Maximum number of committed but unapplied entries of a node that counts as ready.
const READY_LAG_MAX: u64 = 1_000;

/// 200 for a healthy or degraded node, 503 for an unhealthy one. The body has the
/// reasons.
pub(super) async fn health(call: ApiRequest) -> Result<Response, Error> {
    let answer = own_health(&call.api);
    let status = match answer.status {
        HealthStatus::Healthy | HealthStatus::Degraded => StatusCode::OK,
        HealthStatus::Unhealthy => StatusCode::SERVICE_UNAVAILABLE,
    };
    json_response(status, &answer)
}

/// The health of this node, with its disk.
pub(super) fn own_health(api: &Api) -> HealthAnswer {
    let [free_bytes, size_bytes] = api.metrics.disk();
    let forecast = api.disk_forecast.lock();
    let forecast = forecast.expect("no code panics while it holds this lock");
    let full_in = forecast.full_in(api.clock.now(), free_bytes);
    let disk = DiskSpace {
        free_bytes,
        size_bytes,
        full_in_s: full_in.map(|left| left.as_secs()),
    };
    let (status, fleet) = (api.handle.status(), api.handle.fleet());
    let mut answer = check_health(&status);
    answer.disk = (size_bytes > 0).then_some(disk);
    let broker = fleet.streams.brokers.get(&status.id);
    let problem = if fleet.access.is_read_only(api.handle.log_time_ms()) {
        Some("read-only: an operator has set it; `seaworthy cluster read-only off` ends it")
    } else if broker.is_some_and(|broker| broker.details.is_at_quota) {
        Some(
            "its partitions refuse records: they are near `storage.stream_bytes_max`; raise it, shorten the retention of topics, or remove some",
        )
    } else {
        None
    };
    let storage = &mut answer.components.storage;
    if let Some(message) = problem.filter(|_| storage.status == HealthStatus::Healthy) {
        *storage = component(HealthStatus::Degraded, message);
        answer.status = answer.status.max(HealthStatus::Degraded);
    }
    let level = fleet.switches.level;
    if level != DegradationLevel::Normal && answer.components.api.status == HealthStatus::Healthy {
        let message = format!(
            "the degradation level is {level}: services of lower classes refuse calls; `seaworthy cluster degradation set normal` ends it"
        );
        answer.components.api = component(HealthStatus::Degraded, message);
        answer.status = answer.status.max(HealthStatus::Degraded);
    }
    if let Some(message) = super::exposure::problem(api) {
        answer.components.api = component(HealthStatus::Degraded, message);
        answer.status = answer.status.max(HealthStatus::Degraded);
    }
    answer
}

/// Whether the node should receive traffic.
pub(super) async fn ready(call: ApiRequest) -> Result<Reply<ReadyAnswer>, Error> {
    match not_ready(&call.api.handle.status()) {
        None => reply(ReadyAnswer { ready: true }),
        Some(error) => Err(error),
    }
}

/// An error means that the process should be restarted.
pub(super) async fn live(call: ApiRequest) -> Result<Reply<LiveAnswer>, Error> {
    match call.api.handle.status().condition {
        Condition::Poisoned { reason } => {
            Err(Error::new(Code::Poisoned, reason).hint("check the disk, then restart the node"))
        }
        _ => reply(LiveAnswer { live: true }),
    }
}

pub(super) async fn metrics(call: ApiRequest) -> Result<Response, Error> {
    let page = Bytes::from(call.api.handle.metrics_text());
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    Ok(content_response(StatusCode::OK, kind, page))
}

pub(super) async fn stats(call: ApiRequest) -> Result<Reply<StatsAnswer>, Error> {
    let page = call.api.handle.metrics_text();
    let uptime = call.api.clock.now().since(call.api.started_at);
    let process = call.api.process.get().map(|spent| ProcessStats {
        pid: spent.pid,
        cpu_seconds: spent.cpu_seconds,
        write_bytes: spent.write_bytes,
        rss_bytes: spent.rss_bytes,
    });
    reply(StatsAnswer {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
        node: fields(&call.api.handle.status()),
        limits: fields(&call.api.options.limits),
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

pub(super) async fn openapi(_: ApiRequest) -> Result<Reply<Value>, Error> {
    reply(super::openapi::document())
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

/// Health of each component, and of the node.
pub(super) fn check_health(status: &Status) -> HealthAnswer {
    let components = Components {
        raft: raft(status),
        storage: storage(status),
        api: api(status),
    };
    let parts = [&components.raft, &components.storage, &components.api];
    let worst = parts.iter().map(|part| part.status).max();
    HealthAnswer {
        status: worst.unwrap_or(HealthStatus::Healthy),
        node: status.name.clone(),
        created: status.created.clone(),
        components,
        applied_index: status.applied_index,
        disk: None,
    }
}

fn component(status: HealthStatus, message: impl Into<String>) -> Component {
    Component {
        status,
        message: message.into(),
    }
}

fn raft(status: &Status) -> Component {
    match &status.condition {
        Condition::Starting { waiting_for } => component(
            HealthStatus::Degraded,
            format!("starting: waiting for {waiting_for}"),
        ),
        Condition::Rejoining { reason } => component(
            HealthStatus::Degraded,
            format!("cannot vote until it has rejoined the cluster: {reason}"),
        ),
        Condition::Contested { reason } => {
            component(HealthStatus::Unhealthy, format!("refuses writes: {reason}"))
        }
        Condition::Removed => component(HealthStatus::Unhealthy, REMOVED),
        Condition::Poisoned { reason } => component(HealthStatus::Unhealthy, reason.clone()),
        Condition::Stopping => component(HealthStatus::Unhealthy, "stopping"),
        Condition::Running if status.leader.0 == 0 => {
            let members = status.members.iter();
            let refused = members.filter_map(|one| {
                let reason = one.refusal.as_ref()?;
                Some(format!("; no connection to {}: {reason}", one.member.name))
            });
            let refused: String = refused.collect();
            component(
                HealthStatus::Degraded,
                format!("no leader: writes and linearizable reads are blocked{refused}"),
            )
        }
        Condition::Running => match &status.older_cluster {
            Some(warning) => component(HealthStatus::Degraded, warning.clone()),
            None => component(
                HealthStatus::Healthy,
                format!(
                    "{} in term {}, leader {}",
                    status.role, status.term, status.leader
                ),
            ),
        },
    }
}

/// Checks whether the node accepts writes and the store is up to date with the log.
fn storage(status: &Status) -> Component {
    if let Condition::Poisoned { reason } = &status.condition {
        return component(HealthStatus::Unhealthy, reason.clone());
    }
    if status.read_only {
        return component(
            HealthStatus::Degraded,
            "the disk is nearly full: as a leader, this node refuses writes until space is freed",
        );
    }
    if let Some(reason) = &status.no_snapshot {
        return component(HealthStatus::Degraded, reason.clone());
    }
    let lag = apply_lag(status);
    if lag > READY_LAG_MAX {
        return component(
            HealthStatus::Degraded,
            format!("{lag} committed entries are not applied yet"),
        );
    }
    component(
        HealthStatus::Healthy,
        format!(
            "applied index {} of {}",
            status.applied_index, status.commit_index
        ),
    )
}

/// The API is healthy unless the node is stopping: it is serving this request.
fn api(status: &Status) -> Component {
    match status.condition {
        Condition::Stopping => component(HealthStatus::Unhealthy, "accepts no new connections"),
        _ => component(HealthStatus::Healthy, "serving requests"),
    }
}

fn apply_lag(status: &Status) -> u64 {
    status.commit_index.0.saturating_sub(status.applied_index.0)
}

/// The reason why the node should receive no traffic, if any.
pub(super) fn not_ready(status: &Status) -> Option<Error> {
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
            return refuse(Code::TooStale, raft(status).message);
        }
    }
    if status.leader.0 == 0 {
        return refuse(Code::NoLeader, "no leader".to_owned());
    }
    let lag = apply_lag(status);
    (lag > READY_LAG_MAX).then(|| {
        let message = format!("{lag} committed entries are not applied yet");
        Error::new(Code::TooStale, message)
    })
}
