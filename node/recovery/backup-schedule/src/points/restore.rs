//! One attempt at a restore. It skips what earlier attempts have recorded as done, and each part
//! can be repeated.

use super::changes::Changes;
use super::stored::StoredPoint;
use super::{Work, copy, message, take};
use api_types::Call;
use api_types::operations::DeleteTopic;
use api_types::params::TOPIC;
use api_types::volumes::ImportRequest;
use backup::fetched::Until;
use fleet::stack::recovery::{RecoveryStep, Restore};
use fleet::stack::{Submission, plan};
use fleet::{Command, Fleet};
use operator::backups::patch::{Patched, Snapshot};
use operator::backups::restore_topic::RestoreTopic;
use operator::backups::{images, point_keys, points, restore_volumes};
use operator::volumes::Import;
use service::isolation::Isolation;
use service::restore::{PointReason, RestoreScope, RestoreStatus, key_prefix, topic_prefix};
use std::time::Duration;
use worker_protocol::volume::ARCHIVE_END;

/// How long an attempt waits for tasks to stop, before it reports that they have not.
const STOP_TIMEOUT: Duration = Duration::from_mins(10);

struct Restorer<'a> {
    work: &'a Work,
    /// Present if the stack is a new copy of that one.
    source: Option<&'a str>,
    restore: Restore,
    stored: StoredPoint,
    changes: Changes,
}

pub(super) async fn run(work: &Work, source: Option<&str>) -> Result<(), String> {
    let stack = &work.points.stack;
    let cluster = work.cluster().await?;
    let restore = cluster.fleet.stacks.get(stack).and_then(|it| it.restore());
    let restore = restore.ok_or("the restore has ended")?.clone();
    let mut stored = StoredPoint::read(&work.points, restore.info.point).await?;

    // Until now, the tasks could still create topics.
    wait_until_stopped(work, &restore.info.scope).await?;
    let cluster = work.cluster().await?;
    let changes = match source {
        None => Changes::new(&work.points, &cluster, &stored, &restore.info.scope).await?,
        Some(source) => {
            if restore.info.status == RestoreStatus::Saving {
                copy::check_unused(&cluster, &work.remote, stack).await?;
            }
            let isolation = Isolation {
                source,
                copy: stack,
            };
            copy::changes(&work.points, &cluster, &mut stored, isolation).await?
        }
    };

    let restorer = Restorer {
        work,
        source,
        restore,
        stored,
        changes,
    };
    if restorer.restore.info.status == RestoreStatus::Saving {
        Box::pin(restorer.save()).await?;
    }
    Box::pin(restorer.write()).await?;
    restorer.finish().await
}

async fn wait_until_stopped(work: &Work, scope: &RestoreScope) -> Result<(), String> {
    let stack = &work.points.stack;
    let mut states = work.handle.subscribe_cluster();
    let stopped = states.wait_for(|cluster| !cluster.fleet.has_running_users(stack, scope));
    match work.handle.clock().timeout(STOP_TIMEOUT, stopped).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(format!(
            "its tasks have not stopped: see `seaworthy stack ps {stack}`"
        )),
    }
}

impl Restorer<'_> {
    /// Takes the point that undoes this restore.
    async fn save(&self) -> Result<(), String> {
        let work = self.work;
        self.changes
            .check_consumers(&work.remote, &work.points.stack)
            .await?;

        let has_point = !self.restore.skips_point;
        if has_point {
            Box::pin(take::run(work)).await.map_err(|why| {
                format!(
                    "no restore point of the present could be taken (--no-restore-point goes on \
                     without one): {why}"
                )
            })?;
            Box::pin(self.read_back(work.attempt.id)).await?;
        }

        let volumes = self.changes.shapes(&self.stored);
        work.record(RecoveryStep::Saved { has_point, volumes })
            .await
    }

    /// A new point reuses the data of earlier ones, which the storage may have lost. So what the
    /// restore overwrites is read first, and so is what it writes in place.
    async fn read_back(&self, undo_point: u64) -> Result<(), String> {
        let changes = &self.changes;
        for name in changes.volumes.iter().chain(&changes.emptied_volumes) {
            let Some(present) = self.present_snapshot(undo_point, name).await? else {
                continue;
            };
            let target = self.target_snapshot(name)?;
            let reading = present.read_back(target.as_ref()).await;
            reading.map_err(|error| {
                format!(
                    "volume {name} cannot be read back from the restore point of the present \
                     (--no-restore-point goes on without one): {}",
                    message(error)
                )
            })?;

            if let Some(target) = target.filter(|target| target.image_bytes.is_some()) {
                let reading = target.read_back(Some(&present)).await;
                reading.map_err(|error| format!("volume {name}: {}", message(error)))?;
            }
        }
        Ok(())
    }

    fn target_snapshot(&self, volume: &str) -> Result<Option<Snapshot>, String> {
        let original = self.changes.original(volume);
        Snapshot::find(
            &self.work.points.repository,
            &self.stored.manifest,
            original,
        )
        .map_err(message)
    }

    /// The volume in the point that undoes this restore. Unlike the target, that is never in the
    /// storage of a former cluster.
    async fn present_snapshot(&self, point: u64, volume: &str) -> Result<Option<Snapshot>, String> {
        let points = &self.work.points;
        let repository = points.whole.of_stack(&points.stack);
        let cluster = self.work.handle.status().cluster_id;

        let found = backup::points::find(&repository.storage, cluster, point).await;
        let manifest = found.map_err(|error| error.to_string())?;
        let manifest = manifest.ok_or("the restore point of the present is gone")?;
        Snapshot::find(&repository, &manifest, volume).map_err(message)
    }

    async fn write(&self) -> Result<(), String> {
        let changes = &self.changes;
        for name in changes.volumes.iter().chain(&changes.emptied_volumes) {
            self.once(format!("volume {name}"), self.write_volume(name))
                .await?;
        }
        for name in &changes.topics {
            self.once(format!("topic {name}"), self.write_topic(name))
                .await?;
        }
        for name in &changes.removed_topics {
            let removed = self.remove_topic(name).await;
            removed.map_err(|why| format!("topic {name}: {why}"))?;
        }

        let repository = &self.work.points.repository;
        if let Some(prefix) = &changes.key_prefix {
            let keys = self.stored.point.keys.as_ref();
            let stored_prefix = self.source.map_or_else(|| prefix.clone(), key_prefix);
            let storage = &repository.storage;
            let restoring =
                point_keys::restore(&self.work.remote, storage, keys, &stored_prefix, prefix);
            restoring
                .await
                .map_err(|error| format!("keys: {}", message(error)))?;
        }

        // A restored topic has its offsets. The others keep their records, whose effects on volumes
        // and keys are gone.
        let rewinds_groups = match self.restore.info.scope {
            RestoreScope::Topic(_) => false,
            RestoreScope::Release => {
                !changes.volumes.is_empty() || !self.restore.info.done.is_empty()
            }
            _ => true,
        };
        if rewinds_groups {
            let manifest = &self.stored.manifest;
            let stack = &self.work.points.stack;
            let rewinding = points::rewind_groups(
                &self.work.remote,
                repository,
                manifest,
                stack,
                &changes.topics,
            );
            rewinding
                .await
                .map_err(|error| format!("consumer groups: {}", message(error)))?;
        }
        Ok(())
    }

    /// Writes a part of the data, unless an earlier attempt has.
    async fn once(
        &self,
        part: String,
        writing: impl Future<Output = Result<(), String>>,
    ) -> Result<(), String> {
        if self.restore.info.done.contains(&part) {
            return Ok(());
        }
        Box::pin(writing)
            .await
            .map_err(|why| format!("{part}: {why}"))?;
        self.work.record(RecoveryStep::Wrote(part)).await
    }

    async fn write_volume(&self, name: &str) -> Result<(), String> {
        let work = self.work;
        let cluster = work.cluster().await?;
        let volume = cluster.fleet.view.volumes.get(name);
        if let Some(transfer) = volume.and_then(|volume| volume.transfer) {
            let cancel = Command::VolumeCancel {
                copy: transfer.copy,
                reason: "its stack is being restored".to_owned(),
            };
            work.handle
                .command(&cancel, None)
                .await
                .map_err(|error| error.message)?;
        }

        if Box::pin(self.patch_volume(&cluster.fleet, name)).await? {
            return Ok(());
        }

        let request = ImportRequest {
            replace: true,
            node: self.worker_for(&cluster.fleet, name),
            ..ImportRequest::default()
        };
        let manifest = &self.stored.manifest;
        let original = self.changes.original(name);
        let imported = match manifest
            .volumes
            .iter()
            .find(|stored| stored.name == original)
        {
            Some(stored) => {
                let repository = &work.points.repository;
                restore_volumes::import(&work.remote, repository, manifest, stored, name, request)
                    .await
            }
            None => {
                let mut import = Import::start(&work.remote, name, &request)
                    .await
                    .map_err(message)?;
                let written = import.write(ARCHIVE_END).await;
                import.finish(written).await
            }
        };
        imported.map(drop).map_err(message)
    }

    /// Writes only what differs. Returns false if the volume must be imported whole instead.
    async fn patch_volume(&self, fleet: &Fleet, name: &str) -> Result<bool, String> {
        let target = self.target_snapshot(name)?;
        let Some(target) = target.filter(|it| fleet.can_patch(name, it.image_bytes)) else {
            return Ok(false);
        };
        let stack = fleet.stacks.get(&self.work.points.stack);
        let undo_point = stack.and_then(|stack| stack.restore()?.info.undo_point);

        if target.image_bytes.is_none() {
            let Some(undo_point) = undo_point else {
                return Ok(false);
            };
            let patched = self.patch_files(name, &target, undo_point).await;
            let warn = |error: &String| tracing::warn!(volume = name, error, "restoring it whole");
            return Ok(patched.inspect_err(warn).is_ok());
        }

        // This destroys the present data, so it needs a point, or nothing that is left to destroy.
        if undo_point.is_none() && !fleet.view.volumes[name].is_incomplete {
            return Ok(false);
        }
        let patched = target.patch_image(&self.work.remote, name).await;
        if patched.map_err(message)? == Patched::StillDifferent {
            tracing::warn!(volume = name, "its blocks still differ: restoring it whole");
            return Ok(false);
        }
        Ok(true)
    }

    async fn patch_files(&self, name: &str, target: &Snapshot, undo: u64) -> Result<(), String> {
        let present = self.present_snapshot(undo, name).await?;
        let present = present.ok_or("the restore point of the present lacks it")?;

        let patching = target.patch_files(&self.work.remote, name, &present);
        patching.await.map_err(message)
    }

    /// The worker for a volume that was removed, if no service decides that. Volumes that were
    /// together come together again, because one task may mount them all.
    fn worker_for(&self, fleet: &Fleet, name: &str) -> Option<String> {
        let worker_of = |name: &str| {
            let id = fleet.view.volumes.get(name)?.worker?;
            fleet.view.workers.get(&id).filter(|it| !it.is_gone())
        };
        let mut specs = fleet.view.services.values().map(|it| &it.current.spec);
        if worker_of(name).is_some() || specs.any(|spec| spec.uses_volume(name, spec.replicas)) {
            return None;
        }

        let shapes = &self.stored.definition.volumes;
        let earlier = &shapes.iter().find(|shape| shape.name == name)?.worker;
        let mut neighbours = shapes.iter().filter(|shape| shape.worker == *earlier);
        let worker = neighbours.find_map(|shape| worker_of(&shape.name));
        let worker = worker.or_else(|| fleet.worker(earlier).filter(|it| !it.is_gone()));
        worker.map(|worker| worker.name.clone())
    }

    async fn remove_topic(&self, name: &str) -> Result<(), String> {
        let call = Call::<DeleteTopic>::new().with(&TOPIC, name);
        self.work.remote.call(call).await.map(drop).map_err(message)
    }

    async fn write_topic(&self, name: &str) -> Result<(), String> {
        let original = self.changes.original(name);

        // Partitions that were added since would keep their records and offsets.
        let stored = self
            .stored
            .manifest
            .topics
            .iter()
            .flat_map(|it| &it.partitions);
        let stored_count = stored
            .filter(|partition| partition.topic == original)
            .count();
        let cluster = self.work.handle.cluster();
        let present = cluster.streams.topics.get(name);
        if present.is_some_and(|topic| topic.partitions.len() > stored_count) {
            self.remove_topic(name).await?;
        }

        let restore = RestoreTopic {
            remote: &self.work.remote,
            repository: &self.work.points.repository,
            backup: Some(self.stored.manifest.object_name()),
            until: Until::default(),
            topic: original.to_owned(),
            into: name.to_owned(),
            partition: None,
            replace: true,
            stopped_groups: Some(topic_prefix(&self.work.points.stack)),
            progress: &|_| {},
        };
        restore.run().await.map(drop).map_err(message)
    }

    /// Writes what only the release needs, and submits it.
    async fn finish(&self) -> Result<(), String> {
        let work = self.work;
        let stack = &work.points.stack;
        if !self.restore.info.scope.includes_release() {
            return work.record(RecoveryStep::Finish(None)).await;
        }

        // This comes last, because workers delete an image that no service has.
        self.upload_images().await?;
        for secret in &self.changes.secrets {
            let name = &secret.name;
            let writing =
                work.handle
                    .put_secret_in(Some(stack), name, &secret.value, secret.is_new, None);
            writing
                .await
                .map_err(|error| format!("secret {name}: {}", error.message))?;
        }

        let cluster = work.cluster().await?;
        let point = self.restore.info.point;
        let mut release =
            plan::restore(&cluster.fleet, stack, point, &self.changes.services).submission;
        release.user.clone_from(&self.restore.info.user);
        release.commit.clone_from(&self.stored.definition.commit);
        self.continue_former_cluster(&mut release);
        work.record(RecoveryStep::Finish(Some(Box::new(release))))
            .await
    }

    /// Adjusts the release of a point that a lost cluster has taken.
    fn continue_former_cluster(&self, release: &mut Submission) {
        let point = &self.stored.point;
        let is_own = self.stored.manifest.cluster == self.work.handle.status().cluster_id;
        if is_own || self.source.is_some() {
            return;
        }

        // `--before-release` must find its points by the numbers that it has given out.
        let last = match point.reason {
            PointReason::BeforeRelease(number) => number,
            _ => point.release.unwrap_or(0),
        };
        release.number_min = last + 1;

        // `init --from-backup` brings a stack back as it was.
        if point.is_stopped && self.restore.info.scope == RestoreScope::Release {
            for service in &mut release.services {
                service.spec.stopped = service.spec.builtin.is_none() && !service.is_job;
            }
        }
    }

    async fn upload_images(&self) -> Result<(), String> {
        let manifest = &self.stored.manifest;
        if manifest.images.configs.is_empty() {
            return Ok(());
        }

        let storage = &self.work.points.repository.storage;
        let uploading = images::restore(
            &self.work.remote,
            storage,
            Some(manifest.object_name()),
            &|_| {},
        );
        for (image, result) in Box::pin(uploading).await.map_err(message)? {
            // The preview has named those that the point lacks.
            if let Err(why) = result
                && manifest.images.configs.contains_key(&image)
            {
                return Err(format!("image {image}: {why}"));
            }
        }
        Ok(())
    }
}
