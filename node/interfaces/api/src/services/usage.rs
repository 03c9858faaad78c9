//! What tasks and machines use, as their workers measure it.

use crate::access::stacks::Visibility;
use crate::server::request::{ApiRequest, not_found};
use crate::services::TaskFilter;
use crate::services::logs::ask_json;
use api_types::Call;
use api_types::operations::ShowUsage;
use api_types::params::{OF_SERVICE, ON_NODE};
use api_types::usage::{NodeUsage, NodesUsageAnswer, UsageAnswer};
use base::error::Error;
use base::types::{TaskId, WorkerId};
use fleet::Fleet;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

/// Workers that are asked at the same time.
const ASKED_MAX: usize = 32;

pub(crate) async fn usage(call: ApiRequest) -> Result<UsageAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    let filter = TaskFilter::of(&call);
    let visible = Visibility::of(&call)?;
    let mut wanted: BTreeMap<WorkerId, BTreeSet<TaskId>> = BTreeMap::new();
    for task in cluster.fleet.view.tasks.values() {
        if let Some(worker) = task.worker
            && !task.state.is_end()
            && !task.is_lost()
            && filter.matches(&cluster.fleet, task)
            && visible.includes_service(&cluster.fleet, Some(task.service))
        {
            wanted.entry(worker).or_default().insert(task.id);
        }
    }
    let mut asking = Vec::new();
    for (worker, tasks) in wanted {
        asking.push(of_worker(&call, &cluster.fleet, worker, tasks));
    }
    let mut answers = stream::iter(asking).buffered(ASKED_MAX);
    let mut all = UsageAnswer::default();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) => all.tasks.extend(answer.tasks),
            Err(error) => all.errors.push(error.message),
        }
    }
    Ok(all)
}

pub(crate) async fn of_nodes(call: ApiRequest) -> Result<NodesUsageAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    let (api, fleet, node) = (&call.api, &cluster.fleet, call.get(&ON_NODE));
    let query = match call.get(&OF_SERVICE) {
        // The name of an existing service needs no escaping.
        Some(name) if fleet.service(&name).is_some() => format!("?service={name}"),
        Some(name) => {
            let services = fleet.view.services.values();
            let names = Vec::from_iter(services.map(|service| service.current.spec.name.as_str()));
            return Err(not_found("service", &name, names.into_iter()));
        }
        None if node.is_some() => "?history".to_owned(),
        None => String::new(),
    };
    let (mut all, mut asking) = (NodesUsageAnswer::default(), Vec::new());
    for worker in fleet.view.workers.values() {
        let (id, name) = (worker.id, worker.name.clone());
        if node.as_ref().is_some_and(|wanted| *wanted != name) {
            continue;
        }
        if worker.status == scheduler::model::Status::Down {
            all.errors.push(format!("worker {name} is down"));
            continue;
        }
        let target = format!("/v1/usage/node{query}");
        asking.push(async move { (name, ask_json::<NodeUsage>(api, fleet, id, target).await) });
    }
    let mut answers = stream::iter(asking).buffered(ASKED_MAX);
    while let Some((name, answer)) = answers.next().await {
        match answer {
            Ok(mut usage) => {
                crate::cluster::disks::complete(api, &cluster, &name, &mut usage.disk);
                all.nodes.insert(name, usage);
            }
            Err(error) => all.errors.push(error.message),
        }
    }
    Ok(all)
}

async fn of_worker(
    call: &ApiRequest,
    fleet: &Fleet,
    worker: WorkerId,
    mut tasks: BTreeSet<TaskId>,
) -> Result<UsageAnswer, Error> {
    let target = Call::<ShowUsage>::new().into_parts().target;
    let mut answer: UsageAnswer = ask_json(&call.api, fleet, worker, target).await?;
    answer.tasks.retain(|usage| tasks.remove(&usage.task));
    Ok(answer)
}
