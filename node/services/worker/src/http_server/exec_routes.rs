//! The worker's routes for programs in tasks. Only managers may use them.

use crate::container::helper;
use crate::http_server::status::TaskStatus;
use crate::http_server::{Server, check_manager, worker_status};
use api_types::exec::{ExecRequest, ExecStarted, INPUT_BYTES_MAX};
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

/// Maximum size of the request with a command or with input, which is in base64.
const BODY_BYTES_MAX: usize = 2 * INPUT_BYTES_MAX;
/// How long a new program waits for a frozen task. A manager waits a little longer.
const THAW_WAIT_MAX: Duration = Duration::from_secs(3);

/// What a request to `/v1/tasks/{id}/...` is for.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    Exec,
    Connect,
    Copy,
    /// The input or output of this session. Such a request mostly waits.
    Stream(u64),
}

/// What a new session does.
enum Start {
    Command(ExecRequest),
    Helper(helper::Request),
}

pub(crate) fn route(request: &Request<Incoming>) -> Option<(TaskId, Action)> {
    let path = request.uri().path().strip_prefix("/v1/tasks/")?;
    let (task, rest) = path.split_once('/')?;
    let action = match (request.method(), rest) {
        (&Method::POST, "exec") => Action::Exec,
        (&Method::POST, "connect") => Action::Connect,
        (&Method::POST, "copy") => Action::Copy,
        (&Method::GET | &Method::POST, _) => {
            Action::Stream(rest.strip_prefix("exec/")?.parse().ok()?)
        }
        _ => return None,
    };
    Some((TaskId(task.parse().ok()?), action))
}

pub(crate) async fn serve(
    server: &Server,
    peer: Option<&Peer>,
    task: TaskId,
    action: Action,
    request: Request<Incoming>,
) -> Result<Value, Error> {
    check_manager(server, peer, request.headers(), "seaworthy service exec").await?;

    let what = "the request";
    let start = match action {
        Action::Stream(exec) => return stream(server, task, exec, request).await,
        Action::Exec => Start::Command(read_body(request, what).await?),
        Action::Connect => Start::Helper(helper::Request::Connect(read_body(request, what).await?)),
        Action::Copy => Start::Helper(helper::Request::Copy(read_body(request, what).await?)),
    };
    let exec = start_session(server, task, start).await?;
    Ok(json!(ExecStarted { exec }))
}

async fn stream(
    server: &Server,
    task: TaskId,
    exec: u64,
    request: Request<Incoming>,
) -> Result<Value, Error> {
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
    let output = server.executor.exec_output(task, exec, offsets).await?;
    Ok(json!(output))
}

async fn start_session(server: &Server, task: TaskId, start: Start) -> Result<u64, Error> {
    let entering = server.gate.enter(&running(server, task).await?.assignment);
    let Ok(_pass) = server.clock.timeout(THAW_WAIT_MAX, entering).await else {
        let message = format!("task {task} is frozen for a snapshot of its volumes");
        return Err(Error::new(Code::Overloaded, message).hint("retry in a few seconds"));
    };

    // The task may have ended meanwhile.
    let found = running(server, task).await?;
    let assignment = Arc::new(found.assignment);
    let attempt = found.observation.attempts;
    let started = match start {
        Start::Command(request) => server.executor.start_exec(assignment, attempt, request),
        Start::Helper(request) => server.executor.start_helper(assignment, attempt, request),
    };
    started.await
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
