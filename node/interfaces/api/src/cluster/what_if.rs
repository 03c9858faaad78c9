//! The routes that predict outages ([`what_if`]).

use crate::cluster::diagnostics::stopping;
use crate::server::memory::LONG_READ_BYTES;
use crate::server::request::ApiRequest;
use crate::services::plan;
use crate::traffic;
use crate::workers::nodes::LastContacts;
use api_types::header::ReadHeader;
use api_types::what_if::{RisksAnswer, WhatIfAnswer, WhatIfRequest};
use base::error::Error;
use base::types::{NodeId, Role};
use manager_api::Status;
use state::ClusterState;
use std::time::Duration;
use what_if::{Input, Manager};

/// Reserved for each task, volume and partition, bytes: its changed copies and its sentences.
const OBJECT_BYTES: usize = 2 << 10;
/// A worker that is silent for so long counts as down. Before that, it may only change managers.
const SILENCE_MAX: Duration = Duration::from_secs(5);

pub(crate) async fn predict(
    call: ApiRequest,
    request: WhatIfRequest,
) -> Result<WhatIfAnswer, Error> {
    let (answer, fresh) = compute(&call, move |input| what_if::predict(input, &request)).await?;
    Ok(WhatIfAnswer { fresh, ..answer? })
}

pub(crate) async fn risks(call: ApiRequest) -> Result<RisksAnswer, Error> {
    let (answer, fresh) = compute(&call, what_if::risks).await?;
    Ok(RisksAnswer { fresh, ..answer })
}

/// Runs `answer` on a thread of its own, one request at a time.
async fn compute<T: Send + 'static>(
    call: &ApiRequest,
    answer: impl FnOnce(&Input) -> T + Send + 'static,
) -> Result<(T, ReadHeader), Error> {
    let (api, known) = (&call.api, call.api.handle.cluster());
    let objects = known.fleet.view.tasks.len()
        + known.fleet.view.volumes.len()
        + known.streams.partitions.len();
    call.reserve(LONG_READ_BYTES.max(objects * OBJECT_BYTES))
        .await?;
    let calls = traffic::seen_calls(api, &known).await;
    drop(known);
    let held = (plan::permit(call).await?, call.memory.clone());
    let (cluster, fresh) = call.cluster().await?;
    let mut silent = LastContacts::ask(call).await.silent();
    silent.retain(|_, time| *time >= SILENCE_MAX);
    let mut input = Input {
        state: ClusterState::clone(&cluster),
        managers: managers(&api.handle.status()),
        calls,
        down_after_ms: api.options.worker_down.as_millis() as u64,
        now_ms: api.clock.wall_ms().max(cluster.newest_ms()),
    };
    let thread = api.diagnostics.io_threads.open("what-if");
    let done = thread.run(move || {
        // The work goes on if the client leaves, so it keeps the permit and the memory.
        let _held = held;
        silent.into_keys().for_each(|id| input.assume_down(id));
        answer(&input)
    });
    Ok((done.await.map_err(stopping)?, fresh))
}

fn managers(status: &Status) -> Vec<Manager> {
    let managers = status.members.iter().map(|known| {
        let id = NodeId(known.member.id);
        // A voter that has lost its disk runs as a learner with another id.
        let is_replaced = status
            .members
            .iter()
            .any(|other| other.member.replaces == id.0);
        Manager {
            id,
            name: known.member.name.clone(),
            address: known.member.peer.clone(),
            is_voter: known.role != Role::Learner,
            is_up: status.is_connected(id) && !is_replaced,
        }
    });
    managers.collect()
}
