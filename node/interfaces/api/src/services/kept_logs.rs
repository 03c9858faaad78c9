//! The logs of deleted tasks. Only their workers know them, and whose they are.

use crate::access::stacks::Visibility;
use crate::server::request::ApiRequest;
use crate::services::logs::{ask_json, read_page, with_log_query};
use api_types::Call;
use api_types::logs::{KeptLog, KeptLogsResponse, LogsAnswer};
use api_types::operations::{ListKeptLogs, ShowKeptLog};
use api_types::params::{NAME_PREFIX, NODE, OF_TASK, TASK};
use base::error::{Code, Error};
use fleet::Fleet;
use futures::{StreamExt, stream};
use identity::permissions::Kind;
use scheduler::model::{Status, Worker};

/// Workers that are asked at the same time.
const ASKED_MAX: usize = 16;

pub(crate) async fn list(call: ApiRequest) -> Result<KeptLogsResponse, Error> {
    let (cluster, _) = call.cluster().await?;
    let fleet = &cluster.fleet;
    let mut response = KeptLogsResponse::default();

    let mut requests = Vec::new();
    for worker in fleet.view.workers.values() {
        if worker.status == Status::Down {
            let error = format!("worker {} is down", worker.name);
            response.errors.push(error);
        } else {
            requests.push(visible_logs(&call, fleet, worker));
        }
    }

    let prefix = call.get(&NAME_PREFIX).unwrap_or_default();
    let task = call.get(&OF_TASK);
    let is_wanted =
        |log: &KeptLog| log.service.starts_with(&prefix) && task.is_none_or(|id| id == log.task);
    let mut results = stream::iter(requests).buffered(ASKED_MAX);
    while let Some(result) = results.next().await {
        match result {
            Ok(logs) => response.logs.extend(logs.into_iter().filter(is_wanted)),
            Err(error) => response.errors.push(error.message),
        }
    }

    response.logs.sort_by_key(|log| log.task);
    Ok(response)
}

pub(crate) async fn show(call: ApiRequest) -> Result<LogsAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    let fleet = &cluster.fleet;
    let node = call.required(&NODE);
    let task = call.required(&TASK);
    let not_found = || {
        let message = format!("node {} keeps no log of task {task}", node.escape_debug());
        Error::new(Code::NotFound, message).hint("GET /v1/logs lists the kept logs")
    };

    let worker = fleet.worker(&node).ok_or_else(not_found)?;
    let logs = visible_logs(&call, fleet, worker).await?;
    if logs.iter().all(|log| log.task != task) {
        return Err(not_found());
    }

    let request = Call::<ShowKeptLog>::new()
        .with(&NODE, &node)
        .with(&TASK, task);
    let target = with_log_query(&call, request);
    read_page(&call.api, fleet, worker.id, task, target).await
}

/// The logs on `worker` that the caller may read.
async fn visible_logs(
    call: &ApiRequest,
    fleet: &Fleet,
    worker: &Worker,
) -> Result<Vec<KeptLog>, Error> {
    let target = Call::<ListKeptLogs>::new().into_parts().target;
    let mut logs: Vec<KeptLog> = ask_json(&call.api, fleet, worker.id, target).await?;

    let visible = Visibility::of(call)?;
    logs.retain(|log| visible.includes(Kind::Service, log.stack.as_deref(), &log.service));
    for log in &mut logs {
        log.node.clone_from(&worker.name);
    }
    Ok(logs)
}
