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
    match Box::pin(prune(repository, new.cluster, &options)).await {
        Ok(plan) => Ok(plan.removed.iter().map(Manifest::object_name).collect()),
        Err(backup::Error::Storage(StorageError::Denied(_))) => Err(NotPruned::Denied),
        Err(error) => Err(NotPruned::Failed(error.to_string())),
    }
}
