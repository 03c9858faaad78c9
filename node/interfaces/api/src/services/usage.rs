//! The processor time and memory of tasks, as their workers measure them.

use crate::access::stacks::Visibility;
use crate::server::request::ApiRequest;
use crate::services::TaskFilter;
use crate::services::logs::ask_json;
use api_types::Call;
use api_types::operations::ShowUsage;
use api_types::usage::UsageAnswer;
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
