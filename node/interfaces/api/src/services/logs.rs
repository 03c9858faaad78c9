//! What managers read from workers: the output of tasks, and the tasks that a worker has.

use crate::Api;
use crate::server::reply::{Reply, reply};
use crate::server::request::ApiRequest;
use crate::services::responses::worker_name;
use crate::services::{find_task, read};
use crate::workers::nodes;
use access::AuthMode;
use api_types::Call;
use api_types::logs::LogsAnswer;
use api_types::nodes::WorkerTasksAnswer;
use api_types::operations::{ListTasks, ShowTaskLogs};
use api_types::params::{NODE, SINCE_MS_AGO, SINCE_OFFSET, STREAM, TAIL, TASK};
use api_types::text::to_text;
use base::error::{Code, Error};
use base::types::{ClusterId, TaskId, WorkerId};
use bytes::Bytes;
use cluster_types::backup::BackupSettings;
use handle::certificates::Issuer;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use identity::Rejection;
use rt::connection::{Connection, Outgoing};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::time::Duration;
use tls::Expected;

/// Timeout of a request to a worker.
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest accepted response of a worker, bytes. A worker's pages are shorter.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// A request to a worker.
pub(crate) struct WorkerRequest {
    pub(crate) head: http::request::Builder,
    pub(crate) body: Bytes,
}

/// The clusters to which a worker may belong that gets a request.
enum Clusters {
    Own,
    /// Also these, which have the same authority. Only to list tasks before an adoption.
    Former(BTreeSet<ClusterId>),
}

impl Clusters {
    fn for_task_list(backup: &BackupSettings, worker: WorkerId) -> Clusters {
        if backup.awaits_adoption(worker) {
            Clusters::Former(backup.former.clone())
        } else {
            Clusters::Own
        }
    }

    /// Whether this manager may act as one of `cluster`, which the worker has named.
    fn has_former(&self, cluster: ClusterId) -> bool {
        matches!(self, Clusters::Former(former) if former.contains(&cluster))
    }
}

/// A `GET` of this path and query.
impl From<String> for WorkerRequest {
    fn from(target: String) -> Self {
        WorkerRequest {
            head: Request::get(target),
            body: Bytes::new(),
        }
    }
}

/// The response of another node.
pub(crate) struct NodeResponse {
    status: StatusCode,
    headers: HeaderMap,
    /// Output, or a JSON error.
    pub(crate) body: Bytes,
}

pub(crate) async fn logs(call: ApiRequest) -> Result<Reply<LogsAnswer>, Error> {
    let id = call.required(&TASK);
    let (cluster, _) = read(&call).await?;
    let task = find_task(&cluster.fleet, id)?;
    let Some(worker) = task.worker else {
        let error = Error::new(
            Code::NotFound,
            format!("task {id} has no output: it is not assigned to a node yet"),
        );
        return Err(error.hint("`seaworthy service explain` shows why it is pending"));
    };
    let node = worker_name(&cluster.fleet, worker);
    let details = cluster.fleet.worker_details.get(&worker);
    let Some(address) = details.map(|details| details.address.clone()) else {
        let message = format!("the output of task {id} is gone: its node {node} was removed");
        return Err(Error::new(Code::NotFound, message));
    };
    let target = target(&call, id).into();
    let page = ask(&call.api, worker, &node, &address, target, Clusters::Own).await?;
    answer(id, node, page)
}

pub(crate) async fn worker_tasks(call: ApiRequest) -> Result<Reply<WorkerTasksAnswer>, Error> {
    let (cluster, _) = read(&call).await?;
    let name = call.required(&NODE);
    let worker = nodes::worker(&cluster.fleet, &call.api.handle.status(), &name)?.id;
    let details = cluster.fleet.worker_details.get(&worker);
    let address = details.map_or("", |details| details.address.as_str());
    // The worker's list has the same path as that of managers.
    let target = Call::<ListTasks>::new().into_parts().target;
    let clusters = Clusters::for_task_list(&cluster.backup, worker);
    let response = ask(&call.api, worker, &name, address, target.into(), clusters).await?;
    reply(decode(&name, address, response)?)
}

/// Reads JSON from a worker, given with its name and address.
pub(crate) async fn ask_json<T: DeserializeOwned>(
    call: &ApiRequest,
    worker: (WorkerId, &str, &str),
    target: impl Into<WorkerRequest>,
) -> Result<T, Error> {
    read_json(&call.api, worker, target).await
}

/// As [`ask_json`], without the request of a client.
pub(crate) async fn read_json<T: DeserializeOwned>(
    api: &Api,
    (worker, name, address): (WorkerId, &str, &str),
    target: impl Into<WorkerRequest>,
) -> Result<T, Error> {
    let response = ask(api, worker, name, address, target.into(), Clusters::Own).await?;
    decode(name, address, response)
}

fn decode<T: DeserializeOwned>(
    name: &str,
    address: &str,
    response: NodeResponse,
) -> Result<T, Error> {
    serde_json::from_slice(&check(name, response)?.body).map_err(|error| {
        let reason = format!("its response cannot be decoded: {error}");
        worker_unreachable(name, address, &reason)
    })
}

/// The error of a request that changes something. A worker that has not responded may have carried
/// it out, so a client must not repeat it.
pub(crate) fn once_only(error: Error) -> Error {
    match error.code {
        Code::Unreachable => Error {
            retryable: false,
            ..error.with_unknown_outcome()
        },
        _ => error,
    }
}

/// Sends a request to a worker, given with its name and address.
async fn ask(
    api: &Api,
    worker: WorkerId,
    node: &str,
    address: &str,
    target: WorkerRequest,
    clusters: Clusters,
) -> Result<NodeResponse, Error> {
    let asking = request(api, worker, address, target, clusters);
    match api.clock.timeout(WORKER_TIMEOUT, asking).await {
        Ok(Ok(page)) => Ok(page),
        Ok(Err(reason)) => Err(worker_unreachable(node, address, &reason)),
        Err(_) => Err(worker_unreachable(node, address, "no response in time")),
    }
}

/// Path and query for the worker, which has the same route. Only known parameters are copied.
fn target(call: &ApiRequest, id: TaskId) -> String {
    let request = Call::<ShowTaskLogs>::new()
        .with(&TASK, id)
        .with(&STREAM, call.get(&STREAM).unwrap_or_default())
        .with_some(&TAIL, call.get(&TAIL))
        .with_some(&SINCE_OFFSET, call.get(&SINCE_OFFSET))
        .with_some(&SINCE_MS_AGO, call.get(&SINCE_MS_AGO));
    request.into_parts().target
}

/// Sends a request to a worker. The error is the reason of the failure.
async fn request(
    api: &Api,
    worker: WorkerId,
    address: &str,
    target: WorkerRequest,
    clusters: Clusters,
) -> Result<NodeResponse, String> {
    let connection = connect_in(api, Expected::Worker(worker), address, clusters).await?;
    let request = target
        .head
        .header(http::header::HOST, address)
        .body(Outgoing::new(target.body))
        .map_err(|error| error.to_string())?;
    exchange(connection, request, PAGE_BYTES_MAX).await
}

/// Sends one request, and reads a response of at most `bytes_max`.
pub(crate) async fn exchange(
    mut connection: Connection,
    request: Request<Outgoing>,
    bytes_max: usize,
) -> Result<NodeResponse, String> {
    let started = connection.start(request).await;
    let (head, body) = started.map_err(|failure| failure.reason)?.into_parts();
    let body = Limited::new(body, bytes_max).collect().await;
    Ok(NodeResponse {
        status: head.status,
        headers: head.headers,
        body: body.map_err(|error| error.to_string())?.to_bytes(),
    })
}

/// Connects to another node: with TLS if both have a certificate, and always if auth is `required`.
/// No pool keeps these connections: each request checks the node by the current mode and authority.
pub(crate) async fn connect(
    call: &ApiRequest,
    node: Expected,
    address: &str,
) -> Result<Connection, String> {
    connect_in(&call.api, node, address, Clusters::Own).await
}

async fn connect_in(
    api: &Api,
    node: Expected,
    address: &str,
    clusters: Clusters,
) -> Result<Connection, String> {
    let (env, handle) = (&api.dialer, &api.handle);
    if let Some(tls) = handle.tls().filter(|tls| tls.has_certificate()) {
        let stream = env.net.connect(address).await;
        let stream = stream.map_err(|error| error.to_string())?;
        match tls.connect(stream, node).await {
            Ok((stream, _)) => return Connection::over(stream, &env.tasks).await,
            Err(tls::Error::Rejected(Rejection::OtherCluster(cluster)))
                if clusters.has_former(cluster) =>
            {
                return connect_as(api, cluster, node, address).await;
            }
            Err(error) if handle.auth_mode() == AuthMode::Required => {
                return Err(error.to_string());
            }
            Err(_) => {} // The node has no certificate yet.
        }
    }
    Connection::open(&env.net, &env.tasks, address).await
}

/// Connects to a node of another cluster with the same authority, as a manager of that cluster.
async fn connect_as(
    api: &Api,
    cluster: ClusterId,
    node: Expected,
    address: &str,
) -> Result<Connection, String> {
    let (env, handle) = (&api.dialer, &api.handle);
    let vault = handle.vault().map_err(|error| error.message)?;
    let issuer = Issuer::new(handle, vault.clone());
    let tls = issuer.tls_for_cluster(cluster).await;
    let tls = tls.map_err(|error| error.message)?;
    let stream = env.net.connect(address).await;
    let stream = stream.map_err(|error| error.to_string())?;
    let connected = tls.connect(stream, node).await;
    let (stream, _) = connected.map_err(|error| error.to_string())?;
    Connection::over(stream, &env.tasks).await
}

fn worker_unreachable(node: &str, address: &str, reason: &str) -> Error {
    let message = format!("cannot read from worker {node} at {address}: {reason}");
    let hint =
        "its tasks may still be running; check the node with `seaworthy node ls`, then retry";
    Error::new(Code::Unreachable, message).hint(hint)
}

/// Returns the response if it is a success, otherwise the worker's error. A worker must not send
/// clients to another address: they would show their API key there.
fn check(node: &str, response: NodeResponse) -> Result<NodeResponse, Error> {
    if response.status.is_success() {
        return Ok(response);
    }
    let worker_error = serde_json::from_slice::<Error>(&response.body);
    let worker_error = worker_error.map(|error| Error {
        leader: None,
        retryable: false,
        outcome_unknown: false,
        ..error
    });
    Err(worker_error.unwrap_or_else(|_| {
        let message = format!("{node} responded with status {}", response.status);
        Error::new(Code::Internal, message)
    }))
}

fn answer(id: TaskId, node: String, page: NodeResponse) -> Result<Reply<LogsAnswer>, Error> {
    let page = check(&node, page)?;
    let offset = |name: &str| -> Result<u64, Error> {
        let value = page.headers.get(name).and_then(|value| value.to_str().ok());
        value.and_then(|value| value.parse().ok()).ok_or_else(|| {
            let message = format!(
                "the response of {node} has no {name} header: is this the address of a worker?"
            );
            Error::new(Code::Internal, message)
        })
    };
    let (text, text_base64) = to_text(&page.body);
    reply(LogsAnswer {
        task: id,
        from_offset: offset("seaworthy-log-from")?,
        next_offset: offset("seaworthy-log-next")?,
        text,
        text_base64,
        node,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_cannot_send_clients_to_another_address() {
        let leader = base::error::Leader {
            id: base::types::NodeId(2),
            name: "n2".to_owned(),
            http: "thief:1".to_owned(),
        };
        let worker_error = Error::new(Code::NoLeader, "ask there").leader(Some(leader));
        let response = NodeResponse {
            status: http::StatusCode::SERVICE_UNAVAILABLE,
            headers: http::HeaderMap::new(),
            body: serde_json::to_vec(&worker_error).unwrap().into(),
        };
        let error = check("w1", response).err().unwrap();
        assert_eq!(error.message, "ask there");
        assert!(error.leader.is_none() && !error.retryable);
    }

    #[test]
    fn an_old_certificate_is_only_for_old_workers_before_their_adoption() {
        let mut backup = BackupSettings::default();
        backup.former.insert(ClusterId(8));
        let mut allows = |adopts_workers, worker, cluster| {
            backup.restored = Some(cluster_types::backup::RestoredFrom {
                cluster: ClusterId(8),
                index: base::types::Index(5),
                time_ms: 1,
                adopts_workers,
            });
            Clusters::for_task_list(&backup, WorkerId(worker)).has_former(ClusterId(cluster))
        };
        assert!(allows(false, 5, 8));
        assert!(!allows(false, 5, 9), "an unknown cluster");
        assert!(!allows(false, 6, 8), "a worker that has joined here");
        assert!(!allows(true, 5, 8), "after the adoption");
    }
}
