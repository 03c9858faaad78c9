//! Takes one restore point.

use super::changes::Changes;
use super::stored::{Definition, secret_context};
use super::{Work, message};
use backup::Manifest;
use backup::points::Point;
use base::types::Index;
use fleet::Fleet;
use fleet::stack::recovery::{Coverage, VolumeShape};
use operator::backups::points::{self, Contents};
use operator::backups::topics::TopicChoice;
use rt::storage::Error as StorageError;
use service::release::ReleaseService;
use service::restore::PointReason;
use state::cluster::BackupChange;
use state::{ClusterState, ControlCommand};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::Xxh3;

/// Stores a point with the id of the attempt. It has all that `changes` would overwrite, whatever
/// other points leave out.
pub(super) async fn run(work: &Work, changes: &Changes) -> Result<(), String> {
    // A restore may be reading from the storage of a former cluster.
    let repository = &work.points.whole.of_stack(&work.points.stack);
    start_encrypting(work).await?;
    replace_lost_backup(work).await;

    let contents = describe(work, &*work.cluster().await?, changes).await?;
    let copying = points::copy(&work.remote, repository, contents);
    let manifest = Box::pin(copying).await.map_err(message)?;

    // Otherwise a release or a restore may have changed the data while it was read.
    work.cluster().await?;
    points::publish(repository, &manifest)
        .await
        .map_err(message)
}

async fn start_encrypting(work: &Work) -> Result<(), String> {
    // Unlike the fenced handle, this one may also write for other stacks.
    let handle = &work.points.job.handle;
    handle
        .renew_storage_key()
        .await
        .map_err(|error| error.message)?;
    if handle.cluster().backup.storage_key.is_none() {
        return Err("there is no recovery key: run `seaworthy backup key`".to_owned());
    }

    let status = handle.status();
    let own = status.member(status.id).ok_or("this manager was removed")?;
    let starting = work
        .points
        .whole
        .start_encrypting(&work.remote, &own.member.http);
    starting.await.map_err(message)
}

/// After a total loss, points are of no use without a backup. So one starts now if the storage has
/// lost the last one, as a bucket that was emptied has.
async fn replace_lost_backup(work: &Work) {
    let handle = &work.points.job.handle;
    let status = Arc::clone(&handle.cluster().backup_status);
    let is_idle = !status.is_requested && status.running().is_none();
    let Some(last) = status.scheduled.last_good.as_ref().filter(|_| is_idle) else {
        return;
    };

    let probe = work.points.whole.storage.read(&last.name, 0..1).await;
    if let Err(StorageError::NotFound(_)) = probe {
        tracing::warn!(
            backup = last.name,
            "the storage has lost the last backup; starting another"
        );
        // The next point tries again.
        let request = ControlCommand::from(BackupChange::Request);
        handle.command(&request, None).await.ok();
    }
}

/// Everything that the replicated state says about the point.
async fn describe(
    work: &Work,
    cluster: &ClusterState,
    changes: &Changes,
) -> Result<Contents, String> {
    let fleet = &cluster.fleet;
    let stack = &work.points.stack;
    let record = fleet.stacks.get(stack).ok_or("the stack was removed")?;
    let schedule = cluster.backup_status.schedule.clone().unwrap_or_default();

    let overwritten = [&changes.volumes[..], &changes.emptied_volumes].concat();
    let coverage = fleet.coverage_with(stack, &overwritten);
    let mut lacks = coverage.lacks.clone();
    for volume in &coverage.lost {
        // Nobody must be kept from a repair by data that is gone anyway.
        if matches!(
            work.attempt.reason,
            PointReason::Periodic | PointReason::Manual
        ) {
            return Err(format!(
                "volume {} is lost: restore or remove it",
                volume.name
            ));
        }
        lacks.insert(format!("volume {}", volume.name));
    }

    let mut definition = Definition {
        services: fleet.services_for_point(stack),
        commit: record
            .release(record.current.unwrap_or(0))
            .and_then(|it| it.commit.clone()),
        volumes: shapes(fleet, &coverage),
        ..Definition::default()
    };
    let fingerprint = add_secrets(work, cluster, &mut definition, &mut lacks).await?;

    let images = definition
        .services
        .iter()
        .filter_map(|it| it.spec.image.clone());
    let mut images = BTreeSet::from_iter(images);
    images.retain(|image| service::uploaded::stack_of(image).is_some());
    if schedule.without_images {
        lacks.extend(
            std::mem::take(&mut images)
                .iter()
                .map(|it| format!("image {it}")),
        );
    }

    Ok(Contents {
        stack: stack.clone(),
        manifest: Manifest {
            left_out: lacks.clone(),
            ..manifest(work)
        },
        point: Point {
            stack_id: record.id,
            reason: work.attempt.reason,
            release: record.current,
            lacks,
            is_partial: !coverage.lost.is_empty(),
            release_fingerprint: fleet.release_fingerprint(stack),
            is_stopped: fleet.is_stack_stopped(stack),
            ..Point::default()
        },
        definition: definition.encode(),
        definition_fingerprint: fingerprint,
        volumes: definition.volumes.into_iter().map(|it| it.name).collect(),
        images,
        topics: TopicChoice {
            topics: schedule.topics,
            excluded: schedule.excluded_topics,
            without_topics: schedule.without_topics,
        },
        required_topics: [&changes.topics[..], &changes.removed_topics].concat(),
        is_full: record.recovery.wants_full,
        pause_max: schedule.pause_ms_max.map(Duration::from_millis),
    })
}

fn manifest(work: &Work) -> Manifest {
    let status = work.handle.status();
    let now_ms = work.handle.clock().wall_ms();
    Manifest {
        cluster: status.cluster_id,
        index: Index(work.attempt.id),
        term: status.term,
        time_ms: now_ms,
        started_ms: now_ms,
        node: status.name,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        storage_key: work.points.whole.keys.current().id,
        ..Manifest::default()
    }
}

fn shapes(fleet: &Fleet, coverage: &Coverage<'_>) -> Vec<VolumeShape> {
    let shapes = coverage.volumes.iter().map(|volume| VolumeShape {
        name: volume.name.clone(),
        is_replicated: volume.is_replicated,
        size_bytes: volume.size_bytes,
        worker: volume
            .worker
            .map(|id| fleet.view.worker_name(id))
            .unwrap_or_default(),
    });
    shapes.collect()
}

/// Returns a fingerprint of the definition. Its own bytes differ each time, because of the nonces.
async fn add_secrets(
    work: &Work,
    cluster: &ClusterState,
    definition: &mut Definition,
    lacks: &mut BTreeSet<String>,
) -> Result<String, String> {
    let mut hash = Xxh3::new();
    hash.update(&definition.encode());

    let storage_key = work.points.whole.keys.current().id;
    let key = work.handle.point_secrets_key(cluster, storage_key).await;
    let key = key.map_err(|error| error.message)?;
    let mut rng = work
        .points
        .job
        .setup
        .env
        .rngs
        .unique_stream("point secrets");

    for name in secrets_of(&cluster.fleet, &work.points.stack, &definition.services) {
        let opened = work.handle.open_secret(cluster, &name).await;
        let Some((version, value)) = opened.map_err(|error| error.message)? else {
            lacks.insert(format!("secret {name}"));
            continue;
        };

        let in_log = &cluster.fleet.secrets[&name].versions[&version].sealed;
        hash.update(format!("{name} {}\n", in_log.as_str()).as_bytes());
        let sealed = key.seal(&value, secret_context(&name), &mut rng);
        definition.secrets.insert(name, sealed);
    }
    Ok(format!("{:032x}", hash.digest128()))
}

/// The secrets of a stack, without the uploaded files of its other releases.
fn secrets_of(fleet: &Fleet, stack: &str, services: &[ReleaseService]) -> Vec<String> {
    let secrets = fleet.secrets.iter();
    let own = secrets.filter(|(_, secret)| secret.stack.as_deref() == Some(stack));
    let needed = own.map(|(name, _)| name).filter(|name| {
        service::stack_of_upload(name).is_none()
            || services
                .iter()
                .any(|service| service.spec.uses_secret(name))
    });
    needed.cloned().collect()
}
