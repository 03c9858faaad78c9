//! Removes the backups that a retention policy does not keep. It needs no cluster, so it can run on
//! another machine, with the only credentials that may delete.

use super::Repository;
use backup::Manifest;
use backup::census::{Absence, Census};
use backup::manifest::{Position, parse_name};
use backup::prune::Plan;
use base::types::ClusterId;
use cluster_types::backup_schedule::NotPruned;
use cluster_types::retention::Retention;
use rt::storage::Error as StorageError;
use std::collections::{BTreeMap, BTreeSet};

pub struct PruneOptions {
    pub retention: Retention,
    /// The backup that the caller has just created, if any. Later ones are left alone.
    pub verified: Option<Position>,
    /// Only says what would be removed.
    pub is_dry_run: bool,
}

/// What a pruner knows about a stack, besides what the storage says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StackState {
    Unknown,
    Exists,
    /// A restore needs its point, however old that is.
    Restoring,
}

/// Prunes the backups of one cluster, and everything that only they need.
pub async fn prune(
    repository: &Repository,
    cluster: ClusterId,
    options: &PruneOptions,
) -> Result<Plan, backup::Error> {
    prune_with(repository, cluster, options, None).await
}

async fn prune_with(
    repository: &Repository,
    cluster: ClusterId,
    options: &PruneOptions,
    absence: Option<Absence>,
) -> Result<Plan, backup::Error> {
    let (storage, now_ms) = (&repository.storage, repository.env.clock.wall_ms());
    let plan = Plan::new(
        storage,
        cluster,
        &options.retention,
        options.verified,
        absence,
        now_ms,
    )
    .await?;
    if options.is_dry_run {
        return Ok(plan);
    }

    plan.carry_out(storage).await?;
    let volumes = repository.volumes();
    Box::pin(volumes.prune(cluster, &plan.kept, now_ms)).await?;
    Ok(plan)
}

/// Prunes the restore points of each stack by itself, so that each keeps its newest ones unless it
/// was removed. One that fails does not stop the others. Returns the plans by stack.
pub async fn prune_points(
    repository: &Repository,
    retention: Retention,
    is_dry_run: bool,
    state_of: impl Fn(&str) -> StackState,
) -> Result<Vec<(String, Plan)>, backup::Error> {
    let options = PruneOptions {
        retention,
        verified: None,
        is_dry_run,
    };

    let stacks = backup::points::stacks(&repository.storage).await?;
    if stacks.is_empty() {
        return Ok(Vec::new());
    }
    let mut censuses = BTreeMap::new();
    for cluster in clusters(repository).await? {
        censuses.insert(cluster, Census::read(&repository.storage, cluster).await?);
    }

    let now_ms = repository.env.clock.wall_ms();
    let mut plans = Vec::new();
    let mut first_error = None;
    for stack in stacks {
        let state = state_of(&stack);
        if state == StackState::Restoring {
            continue;
        }

        // An interrupted run may have left data of a cluster that has no points any more.
        let points = repository.of_stack(&stack);
        let mut owners = clusters(&points).await?;
        owners.extend(censuses.keys());
        for cluster in owners {
            let census = censuses.get(&cluster);
            let absence = census.and_then(|census| census.absence(&stack, &retention, now_ms));
            let absence = absence.filter(|_| state == StackState::Unknown);
            match Box::pin(prune_stack(&points, cluster, census, absence, &options)).await {
                Ok(plan) => plans.push((stack.clone(), plan)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
    }
    first_error.map_or(Ok(plans), Err)
}

/// Also deletes the removal markers that the newest backup has made redundant.
async fn prune_stack(
    points: &Repository,
    cluster: ClusterId,
    census: Option<&Census>,
    absence: Option<Absence>,
    options: &PruneOptions,
) -> Result<Plan, backup::Error> {
    let plan = prune_with(points, cluster, options, absence).await?;

    if let Some(index) = census.and_then(Census::index)
        && !options.is_dry_run
    {
        backup::points::forget_removals(&points.storage, cluster, index).await?;
    }
    Ok(plan)
}

/// The clusters that have backups in the storage.
pub async fn clusters(repository: &Repository) -> Result<BTreeSet<ClusterId>, StorageError> {
    let objects = repository.storage.list().await?.into_iter();
    let positions = objects.filter_map(|object| parse_name(&object.name));
    Ok(positions.map(|position| position.cluster).collect())
}

/// Prunes after `new` was created. Returns the names of the removed backups.
pub(super) async fn after_backup(
    repository: &Repository,
    new: &Manifest,
    retention: Retention,
) -> Result<Vec<String>, NotPruned> {
    let options = PruneOptions {
        retention,
        verified: Some(new.position()),
        is_dry_run: false,
    };
    let plan = Box::pin(prune(repository, new.cluster, &options)).await;
    let plan = plan.map_err(not_pruned)?;
    Ok(plan.removed.iter().map(Manifest::object_name).collect())
}

/// What the cluster records about a failure to prune.
pub fn not_pruned(error: backup::Error) -> NotPruned {
    match error {
        backup::Error::Storage(StorageError::Denied(_)) => NotPruned::Denied,
        error => NotPruned::Failed(error.to_string()),
    }
}
