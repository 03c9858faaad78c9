//! Notes in the storage that a stack was removed. Until the next backup, nothing else there says
//! so, and `init --from-backup` would start the stack again.

use super::Points;
use crate::job::Jobs;
use crate::{INTERVAL, leading_term};
use base::types::{Consistency, Index};
use manager_api::Handle;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// All managers watch, so that a new leader completes what the last one has left.
pub(crate) async fn follow(jobs: Jobs, handle: Handle) {
    let mut states = handle.subscribe_cluster();
    // For each stack, the last backup run that had begun while it existed.
    let mut seen: BTreeMap<String, Index> = BTreeMap::new();
    loop {
        let scheduled = states.wait_for(|cluster| cluster.backup_status.schedule.is_some());
        if scheduled.await.is_err() {
            return;
        }

        for stack in observe(&handle, &mut seen) {
            if leading_term(&handle).is_none() {
                break;
            }
            match mark(&jobs, &handle, &stack).await {
                Ok(()) => _ = seen.remove(&stack),
                Err(error) => {
                    tracing::debug!(%error, stack, "cannot note the removal of a stack; retrying");
                    handle.clock().sleep(RETRY_PAUSE).await;
                    break;
                }
            }
        }
        handle.clock().sleep(INTERVAL).await;
    }
}

/// Updates `seen`, and returns the removed stacks that the newest backup may still have.
fn observe(handle: &Handle, seen: &mut BTreeMap<String, Index>) -> Vec<String> {
    let cluster = handle.cluster();
    let status = &cluster.backup_status;
    let run = status.run.as_ref().map_or(status.ended_run, |run| run.id);

    let stacks = &cluster.fleet.stacks;
    seen.extend(stacks.keys().map(|name| (name.clone(), run)));
    if status.scheduled.failure.is_none() {
        seen.retain(|_, last_run| *last_run >= status.ended_run);
    }

    let removed = seen.keys().filter(|name| !stacks.contains_key(*name));
    removed.cloned().collect()
}

async fn mark(jobs: &Jobs, handle: &Handle, stack: &str) -> Result<(), String> {
    let read = handle.read_cluster(Consistency::Linearizable, None).await;
    let (cluster, fresh) = read.map_err(|error| error.message)?;
    if cluster.fleet.stack_names().contains(stack) {
        return Ok(());
    }

    let own = handle.status().cluster_id;
    let work = move |points: Points| async move {
        let storage = &points.repository.storage;
        let marked = backup::points::mark_removed(storage, own, fresh.applied_index).await;
        marked.map_err(|error| error.to_string())
    };
    Points::run(jobs, handle, stack, TIMEOUT, work).await
}
