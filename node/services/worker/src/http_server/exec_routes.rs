//! The worker's routes for programs in tasks. Only managers may use them.

use crate::http_server::status::TaskStatus;
use crate::http_server::{Server, check_manager, worker_status};
use api_types::exec::ExecStarted;
use base::error::{Code, Error};
use base::types::TaskId;
use http::{Method, Request};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use identity::Peer;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of the request with a command or with input.
const BODY_BYTES_MAX: usize = 128 << 10;
/// How long a new program waits for a frozen task. A manager waits a little longer.
const THAW_WAIT_MAX: Duration = Duration::from_secs(3);

/// The task in `/v1/tasks/{id}/exec`, and the program in `/v1/tasks/{id}/exec/{exec}`.
pub(crate) fn route(request: &Request<Incoming>) -> Option<(TaskId, Option<u64>)> {
    let (task, rest) = request
        .uri()
        .path()
        .strip_prefix("/v1/tasks/")?
        .split_once("/exec")?;
    let exec = match *request.method() {
        Method::POST if rest.is_empty() => None,
        Method::GET | Method::POST => Some(rest.strip_prefix('/')?.parse().ok()?),
        _ => return None,
    };
    Some((TaskId(task.parse().ok()?), exec))
}

pub(crate) async fn serve(
    server: &Server,
    peer: Option<&Peer>,
    task: TaskId,
    exec: Option<u64>,
    request: Request<Incoming>,
) -> Result<Value, Error> {
    check_manager(server, peer, request.headers(), "seaworthy service exec").await?;
    if let Some(exec) = exec {
        if request.method() == Method::POST {
            let part = read_body(request, "the input").await?;
            return Ok(json!(server.executor.exec_input(task, exec, part).await?));
        }
        let offsets = ["stdout_offset=", "stderr_offset="].map(|name| {
            let mut pairs = request.uri().query().unwrap_or_default().split('&');
            pairs
                .find_map(|pair| pair.strip_prefix(name)?.parse().ok())
                .unwrap_or(0)
        });
        return Ok(json!(
            server.executor.exec_output(task, exec, offsets).await?
        ));
    }
    let command = read_body(request, "the command").await?;
    let entering = server.gate.enter(&running(server, task).await?.assignment);
    let Ok(_pass) = server.clock.timeout(THAW_WAIT_MAX, entering).await else {
        let message = format!("task {task} is frozen for a snapshot of its volumes");
        return Err(Error::new(Code::Overloaded, message).hint("retry in a few seconds"));
    };
    // The task may have ended meanwhile.
    let found = running(server, task).await?;
    let (assignment, attempt) = (Arc::new(found.assignment), found.observation.attempts);
    let exec = server
        .executor
        .start_exec(assignment, attempt, command)
        .await?;
    Ok(json!(ExecStarted { exec }))
}

async fn running(server: &Server, task: TaskId) -> Result<TaskStatus, Error> {
    let mut tasks = worker_status(server).await?.tasks.into_iter();
    let found = tasks.find(|status| {
        status.task == task && status.process.is_some() && status.desired == service::Desired::Run
    });
    found.ok_or_else(|| {
        let error = Error::new(Code::Conflict, format!("task {task} is not running"));
        error.hint("`seaworthy service ps` lists the running tasks")
    })
}

async fn read_body<T: DeserializeOwned>(
    request: Request<Incoming>,
    what: &str,
) -> Result<T, Error> {
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
    let body = body.await.ok();
    let parsed = body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    parsed.ok_or_else(|| {
        let message = format!("{what} must be JSON of at most {BODY_BYTES_MAX} bytes");
        Error::new(Code::InvalidArgument, message)
    })
}
