//! Removes the backups that a retention policy does not keep. It needs no cluster, so it can run on
//! another machine, with the only credentials that may delete.

use super::Repository;
use backup::Manifest;
use backup::manifest::{Position, parse_name};
use backup::prune::Plan;
use base::types::ClusterId;
use cluster_types::backup_schedule::NotPruned;
use cluster_types::retention::Retention;
use rt::storage::Error as StorageError;
use std::collections::BTreeSet;

pub struct PruneOptions {
    pub retention: Retention,
    /// The backup that the caller has just created, if any. Later ones are left alone.
    pub verified: Option<Position>,
    /// Only says what would be removed.
    pub is_dry_run: bool,
}

/// Prunes the backups of one cluster, and everything that only they need.
pub async fn prune(
    repository: &Repository,
    cluster: ClusterId,
    options: &PruneOptions,
) -> Result<Plan, backup::Error> {
    let (storage, now_ms) = (&repository.storage, repository.env.clock.wall_ms());
    let plan = Plan::new(
        storage,
        cluster,
        &options.retention,
        options.verified,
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

/// Prunes the restore points of each stack by itself, so that each keeps its newest ones. One that
/// fails does not stop the others. Returns the plans by stack.
pub async fn prune_points(
    repository: &Repository,
    retention: Retention,
    is_dry_run: bool,
    is_spared: impl Fn(&str) -> bool,
) -> Result<Vec<(String, Plan)>, backup::Error> {
    let options = PruneOptions {
        retention,
        verified: None,
        is_dry_run,
    };

    let mut plans = Vec::new();
    let mut first_error = None;
    for stack in backup::points::stacks(&repository.storage).await? {
        if is_spared(&stack) {
            continue;
        }
        let points = repository.of_stack(&stack);
        for cluster in clusters(&points).await? {
            match Box::pin(prune(&points, cluster, &options)).await {
                Ok(plan) => plans.push((stack.clone(), plan)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
    }
    first_error.map_or(Ok(plans), Err)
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
