//! The images that workers have stored. Nothing here writes to the log, so it works on full disks.

use crate::server::request::ApiRequest;
use crate::services::logs::{WorkerRequest, ask_json};
use crate::workers::nodes;
use api_types::exec::INCARNATION_HEADER;
use api_types::images::{ImagesAnswer, NodeImages, PruneAnswer, Pruned, WORKER_IMAGES_PATH};
use api_types::params::ON_NODE;
use base::error::Error;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::Method;
use scheduler::model::Status;
use serde::de::DeserializeOwned;

/// Workers that are asked at the same time.
const ASKED_MAX: usize = 32;

pub(crate) async fn list(call: ApiRequest) -> Result<ImagesAnswer, Error> {
    let named = |node, own| NodeImages { node, ..own };
    let (nodes, errors) = ask_workers::<NodeImages>(&call, Method::GET, named).await?;
    Ok(ImagesAnswer { nodes, errors })
}

pub(crate) async fn prune(call: ApiRequest) -> Result<PruneAnswer, Error> {
    let named = |node, own| Pruned { node, ..own };
    let (nodes, errors) = ask_workers::<Pruned>(&call, Method::POST, named).await?;
    Ok(PruneAnswer { nodes, errors })
}

/// Returns the responses and the errors. `named` adds a worker's name to its response.
async fn ask_workers<T: DeserializeOwned>(
    call: &ApiRequest,
    method: Method,
    named: fn(String, T) -> T,
) -> Result<(Vec<T>, Vec<String>), Error> {
    let (cluster, _) = call.cluster().await?;
    let fleet = &cluster.fleet;
    let only = match call.get(&ON_NODE) {
        Some(name) => Some(nodes::worker(fleet, &call.api.handle.status(), &name)?.id),
        None => None,
    };
    let (mut asking, mut errors) = (Vec::new(), Vec::new());
    for worker in fleet.view.workers.values() {
        if only.is_some_and(|id| id != worker.id) {
            continue;
        }
        let (name, details) = (worker.name.clone(), fleet.worker_details.get(&worker.id));
        let Some(details) = details.filter(|_| worker.status != Status::Down) else {
            errors.push(format!("worker {name} is down"));
            continue;
        };
        let head = http::Request::get(WORKER_IMAGES_PATH).method(method.clone());
        let request = WorkerRequest {
            head: head.header(INCARNATION_HEADER, details.incarnation.0),
            body: Bytes::new(),
        };
        let asked = ask_json::<T>(&call.api, fleet, worker.id, request);
        asking.push(async move { (name, asked.await) });
    }
    let (mut responses, mut all) = (stream::iter(asking).buffered(ASKED_MAX), Vec::new());
    while let Some((name, response)) = responses.next().await {
        match response {
            Ok(own) => all.push(named(name, own)),
            Err(error) => errors.push(error.message),
        }
    }
    Ok((all, errors))
}
