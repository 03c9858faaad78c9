//! Routes for upgrades: raise the feature level, restart this manager or a worker.

use crate::access::caller;
use crate::keys::{commit_outside_session, unexpected_outcome};
use crate::server::request::ApiRequest;
use crate::services::logs::{WorkerRequest, ask_json, once_only};
use crate::workers::nodes;
use api_types::exec::INCARNATION_HEADER;
use api_types::params::NODE;
use api_types::upgrade::{RestartAnswer, UpgradeAnswer, UpgradeRequest, WORKER_RESTART_PATH};
use base::error::{Code, Error};
use bytes::Bytes;
use state::command::{Done, Op, RaiseLevel};

pub(crate) async fn upgrade(
    call: ApiRequest,
    body: UpgradeRequest,
) -> Result<UpgradeAnswer, Error> {
    let raise = RaiseLevel {
        level: body.level,
        conf_index: 0,
        dry_run: body.dry_run,
    };
    let (_, done) = commit_outside_session(&call, Op::RaiseLevel(raise)).await?;
    match done {
        Done::Level(done) => Ok(UpgradeAnswer {
            before: done.before,
            feature_level: done.level,
        }),
        other => Err(unexpected_outcome(&other)),
    }
}

pub(crate) async fn restart(call: ApiRequest) -> Result<RestartAnswer, Error> {
    call.api.handle.restart().await?;
    Ok(RestartAnswer { restarting: true })
}

pub(crate) async fn restart_worker(call: ApiRequest) -> Result<RestartAnswer, Error> {
    let (name, handle) = (call.required(&NODE), &call.api.handle);
    let cluster = call.newest_cluster().await?;
    let worker = nodes::worker(&cluster.fleet, &handle.status(), &name)?.id;
    let details = cluster.fleet.worker_details.get(&worker);
    let details =
        details.ok_or_else(|| Error::new(Code::Conflict, format!("{name} has no address")))?;
    tracing::info!(
        user = caller::user(&call),
        worker = name,
        "restarting a worker"
    );
    let head = http::Request::post(WORKER_RESTART_PATH);
    let request = WorkerRequest {
        head: head.header(INCARNATION_HEADER, details.incarnation.0),
        body: Bytes::new(),
    };
    let asked = ask_json(&call.api, &cluster.fleet, worker, request).await;
    asked.map_err(once_only)
}
