//! Passes the requests about programs in tasks to their workers.

use crate::access::caller::user;
use crate::server::request::{ApiRequest, invalid};
use crate::services::find_task;
use crate::services::logs::{WorkerRequest, ask_json, once_only};
use api_types::exec::{
    ExecInput, ExecInputWritten, ExecOutput, ExecRequest, ExecStarted, INCARNATION_HEADER,
};
use api_types::operations::{ShowExec, StartExec, WriteExecInput};
use api_types::params::{EXEC, STDERR_OFFSET, STDOUT_OFFSET, TASK};
use api_types::{Call, CallParts};
use base::error::{Code, Error};
use fleet::Fleet;
use serde::de::DeserializeOwned;

pub(crate) async fn start(call: ApiRequest, body: ExecRequest) -> Result<ExecStarted, Error> {
    let Some(program) = body.command.first().filter(|word| !word.is_empty()) else {
        return Err(invalid("`command` must begin with a program"));
    };
    let task = call.required(&TASK);
    let cluster = call.newest_cluster().await?;
    // Without the arguments, which may contain passwords.
    tracing::info!(user = user(&call), %task, ?program, "starting a command in a task");
    let request = Call::<StartExec>::new().with(&TASK, task).body(&body);
    let started = forward(&call, &cluster.fleet, request.into_parts()).await;
    started.map_err(|error| match error.code {
        // The worker has started nothing: the task is frozen, or there are too many programs.
        Code::Overloaded => Error {
            retryable: true,
            ..error
        },
        _ => once_only(error),
    })
}

pub(crate) async fn input(call: ApiRequest, body: ExecInput) -> Result<ExecInputWritten, Error> {
    let (cluster, _) = call.cluster().await?;
    let request = Call::<WriteExecInput>::new()
        .with(&TASK, call.required(&TASK))
        .with(&EXEC, call.required(&EXEC));
    forward(&call, &cluster.fleet, request.body(&body).into_parts()).await
}

pub(crate) async fn output(call: ApiRequest) -> Result<ExecOutput, Error> {
    let (cluster, _) = call.cluster().await?;
    let request = Call::<ShowExec>::new()
        .with(&TASK, call.required(&TASK))
        .with(&EXEC, call.required(&EXEC))
        .with_some(&STDOUT_OFFSET, call.get(&STDOUT_OFFSET))
        .with_some(&STDERR_OFFSET, call.get(&STDERR_OFFSET));
    forward(&call, &cluster.fleet, request.into_parts()).await
}

/// Sends a request to the worker of the task, which has the same routes.
async fn forward<T: DeserializeOwned>(
    call: &ApiRequest,
    fleet: &Fleet,
    parts: CallParts,
) -> Result<T, Error> {
    let task = find_task(fleet, call.required(&TASK))?;
    let details = task.worker.and_then(|id| fleet.worker_details.get(&id));
    let Some((worker, details)) = task.worker.zip(details) else {
        let error = Error::new(Code::Conflict, format!("task {} is not on a node", task.id));
        return Err(error.hint("`seaworthy service ps` lists the running tasks"));
    };
    let head = http::Request::builder()
        .method(&parts.route.method)
        .uri(parts.target);
    let request = WorkerRequest {
        head: head.header(INCARNATION_HEADER, details.incarnation.0),
        body: parts.body,
    };
    ask_json(&call.api, fleet, worker, request).await
}
