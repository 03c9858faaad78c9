//! What managers read from workers: the output of tasks, and the tasks that a worker has.

use crate::Api;
use crate::server::request::ApiRequest;
use crate::services::find_task;
use crate::workers::nodes;
use access::AuthMode;
use api_types::logs::LogsAnswer;
use api_types::nodes::WorkerTasksAnswer;
use api_types::operations::{ListTasks, ShowTaskLogs};
use api_types::params::{NODE, SINCE_MS_AGO, SINCE_OFFSET, STREAM, TAIL, TASK, TIMESTAMPS};
use api_types::text::to_text;
use api_types::{Call, Operation};
use base::error::{Code, Error};
use base::types::{ClusterId, TaskId, WorkerId};
use bytes::Bytes;
use cluster_types::backup::BackupSettings;
use fleet::Fleet;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use identity::Rejection;
use manager_api::security::certificates::Issuer;
use rt::connection::{Connection, Outgoing};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::time::Duration;
use tls::Expected;

/// Timeout of a request to a worker.
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest accepted response of a worker, bytes. A worker's pages are shorter.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// A request to a worker.
pub(crate) struct WorkerRequest {
    pub(crate) head: http::request::Builder,
    pub(crate) body: Bytes,
}

impl WorkerRequest {
    pub(crate) async fn send(
        self,
        connection: &mut Connection,
        address: &str,
    ) -> Result<NodeResponse, String> {
        let head = self.head.header(http::header::HOST, address);
        let request = head.body(Outgoing::new(self.body));
        let request = request.map_err(|error| error.to_string())?;
        exchange(connection, request, PAGE_BYTES_MAX).await
    }
}

/// The clusters to which a worker may belong that gets a request.
pub(crate) enum Clusters {
    Own,
    /// Also these, which have the same CA. Only to list tasks before an adoption.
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

pub(crate) async fn logs(call: ApiRequest) -> Result<LogsAnswer, Error> {
    let id = call.required(&TASK);
    let (cluster, _) = call.cluster().await?;
    let task = find_task(&cluster.fleet, id)?;
    let Some(worker) = task.worker else {
        let error = Error::new(
            Code::NotFound,
            format!("task {id} has no output: it is not assigned to a node yet"),
        );
        return Err(error.hint("`seaworthy service explain` shows why it is pending"));
    };
    let (fleet, node) = (&cluster.fleet, cluster.fleet.view.worker_name(worker));
    if !fleet.worker_details.contains_key(&worker) {
        let message = format!("the output of task {id} is gone: its node {node} was removed");
        return Err(Error::new(Code::NotFound, message));
    }
    let target = with_log_query(&call, Call::<ShowTaskLogs>::new().with(&TASK, id));
    read_page(&call.api, fleet, worker, id, target).await
}

/// Reads a page of the log of `task`. `target` is the path and query on its worker.
pub(super) async fn read_page(
    api: &Api,
    fleet: &Fleet,
    worker: WorkerId,
    task: TaskId,
    target: String,
) -> Result<LogsAnswer, Error> {
    let page = ask(api, fleet, worker, target.into(), Clusters::Own).await?;
    answer(task, fleet.view.worker_name(worker), page)
}

pub(crate) async fn worker_tasks(call: ApiRequest) -> Result<WorkerTasksAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    let (fleet, name) = (&cluster.fleet, call.required(&NODE));
    let worker = nodes::worker(fleet, &call.api.handle.status(), &name)?.id;
    // The worker's list has the same path as that of managers.
    let target = Call::<ListTasks>::new().into_parts().target;
    let clusters = Clusters::for_task_list(&cluster.backup, worker);
    let response = ask(&call.api, fleet, worker, target.into(), clusters).await?;
    decode(fleet, worker, &response.body)
}

/// Reads JSON from a worker.
pub(crate) async fn ask_json<T: DeserializeOwned>(
    api: &Api,
    fleet: &Fleet,
    worker: WorkerId,
    request: impl Into<WorkerRequest>,
) -> Result<T, Error> {
    let response = ask(api, fleet, worker, request.into(), Clusters::Own).await?;
    decode(fleet, worker, &response.body)
}

fn decode<T: DeserializeOwned>(fleet: &Fleet, worker: WorkerId, body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|error| {
        let reason = format!("its response cannot be decoded: {error}");
        worker_unreachable(fleet, worker, &reason)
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

/// Sends a request to a worker. Returns its response if that is a success.
pub(crate) async fn ask(
    api: &Api,
    fleet: &Fleet,
    worker: WorkerId,
    request: WorkerRequest,
    clusters: Clusters,
) -> Result<NodeResponse, Error> {
    let address = address_of(fleet, worker);
    let asking = async {
        let mut connection = connect(api, Expected::Worker(worker), address, clusters).await?;
        request.send(&mut connection, address).await
    };
    await_response(api, fleet, worker, asking).await
}

/// Returns the response that `asking` gets from a worker, if that is a success, and in time.
pub(crate) async fn await_response(
    api: &Api,
    fleet: &Fleet,
    worker: WorkerId,
    asking: impl Future<Output = Result<NodeResponse, String>>,
) -> Result<NodeResponse, Error> {
    match api.clock.timeout(WORKER_TIMEOUT, asking).await {
        Ok(Ok(response)) => check(&fleet.view.worker_name(worker), response),
        Ok(Err(reason)) => Err(worker_unreachable(fleet, worker, &reason)),
        Err(_) => Err(worker_unreachable(fleet, worker, "no response in time")),
    }
}

/// Empty for a worker that was removed.
pub(crate) fn address_of(fleet: &Fleet, worker: WorkerId) -> &str {
    let details = fleet.worker_details.get(&worker);
    details.map_or("", |details| &details.address)
}

/// Path and query for the worker, which has the same route. Only known parameters are copied.
pub(super) fn with_log_query<O: Operation>(call: &ApiRequest, request: Call<O>) -> String {
    let request = request
        .with(&STREAM, call.get(&STREAM).unwrap_or_default())
        .with_some(&TIMESTAMPS, call.get(&TIMESTAMPS))
        .with_some(&TAIL, call.get(&TAIL))
        .with_some(&SINCE_OFFSET, call.get(&SINCE_OFFSET))
        .with_some(&SINCE_MS_AGO, call.get(&SINCE_MS_AGO));
    request.into_parts().target
}

/// Sends one request, and reads a response of at most `bytes_max`.
pub(crate) async fn exchange(
    connection: &mut Connection,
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
/// The handshake checks the node by the current mode and CA, so the connection must not be kept.
pub(crate) async fn connect(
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

/// Connects to a node of another cluster with the same CA, as a manager of that cluster.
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

fn worker_unreachable(fleet: &Fleet, worker: WorkerId, reason: &str) -> Error {
    let (node, address) = (fleet.view.worker_name(worker), address_of(fleet, worker));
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

fn answer(id: TaskId, node: String, page: NodeResponse) -> Result<LogsAnswer, Error> {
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
    Ok(LogsAnswer {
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
