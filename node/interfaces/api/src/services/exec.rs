//! Creates one-off runs, and passes the requests about exec sessions to their workers.

use crate::access::caller::user;
use crate::server::reply::Reply;
use crate::server::request::{ApiRequest, invalid};
use crate::services::logs::{WorkerRequest, ask_json, once_only};
use crate::services::{find, find_task, write_service};
use api_types::exec::{
    ConnectRequest, CopyRequest, ExecInput, ExecInputWritten, ExecOutput, ExecRequest, ExecStarted,
    INCARNATION_HEADER,
};
use api_types::operations::{ShowExec, StartConnection, StartCopy, StartExec, WriteExecInput};
use api_types::params::{EXEC, SERVICE, STDERR_OFFSET, STDOUT_OFFSET, TASK};
use api_types::services::ServiceWritten;
use api_types::{Call, CallParts};
use base::error::{Code, Error};
use fleet::{Command, Fleet, PutCondition};
use serde::de::DeserializeOwned;
use service::one_off::{RunOptions, run_name};

const PATH_BYTES_MAX: usize = 4096;

pub(crate) async fn run(
    call: ApiRequest,
    options: RunOptions,
) -> Result<Reply<ServiceWritten>, Error> {
    let name = call.required(&SERVICE);
    let cluster = call.newest_cluster().await?;
    let service = find(&cluster, &name)?;
    // The permissions were checked in an older state. The condition holds the run to this one.
    crate::access::check_again(&call)?;
    let condition = PutCondition::Version {
        id: service.id,
        version: service.current.version,
    };

    let command = Command::ServiceRun {
        name: name.clone(),
        condition,
        options: Box::new(options),
    };
    let mut written = write_service(&call, name.clone(), command).await?.body;
    written.name = run_name(&name, written.id);
    Ok(Reply::new(written))
}

pub(crate) async fn start(call: ApiRequest, body: ExecRequest) -> Result<ExecStarted, Error> {
    let Some(program) = body.command.first().filter(|word| !word.is_empty()) else {
        return Err(invalid("`command` must begin with a program"));
    };
    let task = call.required(&TASK);
    // Without the arguments, which may contain passwords.
    tracing::info!(user = user(&call), %task, ?program, "starting a command in a task");
    let request = Call::<StartExec>::new().with(&TASK, task).body(&body);
    start_session(&call, request.into_parts()).await
}

pub(crate) async fn connect(call: ApiRequest, body: ConnectRequest) -> Result<ExecStarted, Error> {
    if body.port == 0 {
        return Err(invalid("`port` must be 1 to 65535"));
    }
    let request = Call::<StartConnection>::new().with(&TASK, call.required(&TASK));
    start_session(&call, request.body(&body).into_parts()).await
}

pub(crate) async fn copy(call: ApiRequest, body: CopyRequest) -> Result<ExecStarted, Error> {
    if !(1..=PATH_BYTES_MAX).contains(&body.path.len()) {
        return Err(invalid(format!(
            "`path` must have 1 to {PATH_BYTES_MAX} bytes"
        )));
    }
    let request = Call::<StartCopy>::new().with(&TASK, call.required(&TASK));
    start_session(&call, request.body(&body).into_parts()).await
}

async fn start_session(call: &ApiRequest, request: CallParts) -> Result<ExecStarted, Error> {
    let cluster = call.newest_cluster().await?;
    let started = forward(call, &cluster.fleet, request).await;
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
