//! One attempt at a restore. It skips what earlier attempts have recorded as done, and each part
//! can be repeated.

use super::changes::Changes;
use super::stored::StoredPoint;
use super::{Work, copy, message, take};
use api_types::Call;
use api_types::operations::DeleteTopic;
use api_types::params::TOPIC;
use api_types::volumes::ImportRequest;
use backup::Manifest;
use backup::fetched::Until;
use fleet::stack::recovery::{RecoveryStep, Restore, StackCopy};
use fleet::stack::{Submission, plan};
use fleet::{Command, Fleet};
use operator::backups::consumers::{Topics, rewind_groups};
use operator::backups::patch::{Patched, Snapshot};
use operator::backups::points::find_corrupt_builtins;
use operator::backups::restore_topic::RestoreTopic;
use operator::backups::{images, point_keys, restore_volumes};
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

/// `copy` is present if the stack is a new copy of another one.
pub(super) async fn run(work: &Work, copy: Option<&StackCopy>) -> Result<(), String> {
    let stack = &work.points.stack;
    let cluster = work.cluster().await?;
    let restore = cluster.fleet.stacks.get(stack).and_then(|it| it.restore());
    let restore = restore.ok_or("the restore has ended")?.clone();
    let mut stored = StoredPoint::read(&work.points, restore.info.point).await?;

    // Until now, the tasks could still create topics.
    wait_until_stopped(work, &restore.info.scope).await?;
    let cluster = work.cluster().await?;
    let changes = match copy {
        None => Changes::new(&work.points, &cluster, &stored, &restore.info.scope).await?,
        Some(copy) => {
            if restore.info.status == RestoreStatus::Saving {
                copy::check_unused(&cluster, &work.remote, stack).await?;
            }
            let isolation = Isolation {
                source: &copy.source,
                copy: stack,
                has_egress: copy.has_egress,
            };
            copy::changes(&work.points, &cluster, &mut stored, isolation).await?
        }
    };

    let restorer = Restorer {
        work,
        source: copy.map(|copy| copy.source.as_str()),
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

        if self.source.is_none() {
            Box::pin(self.read_builtins()).await?;
        }

        let has_point = !self.restore.skips_point;
        if has_point {
            Box::pin(take::run(work, &self.changes)).await.map_err(|why| {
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

    /// Corruption that is found after the first write would leave the stack stopped.
    async fn read_builtins(&self) -> Result<(), String> {
        if !matches!(self.restore.info.scope, RestoreScope::Stack) {
            return Ok(());
        }

        let finding = find_corrupt_builtins(&self.work.points.repository, &self.stored.manifest);
        finding.await.map_err(message)?.pop().map_or(Ok(()), Err)
    }

    /// A new point reuses the data of earlier ones, which the storage may have lost. So what the
    /// restore overwrites is read first, and so is what it writes.
    async fn read_back(&self, undo_point: u64) -> Result<(), String> {
        let unreadable = |what: &str, why: String| {
            format!(
                "{what} cannot be read back from the restore point of the present (`stack backup \
                 --full` repairs it, and --no-restore-point goes on without one): {why}"
            )
        };

        let changes = &self.changes;
        if changes.key_prefix.is_some() || !changes.topics.is_empty() {
            let repository = self.work.points.whole.of_stack(&self.work.points.stack);
            let present = self.present_manifest(undo_point).await?;
            let errors = find_corrupt_builtins(&repository, &present).await;
            if let Some(why) = errors.map_err(message)?.pop() {
                return Err(unreadable("keys or topics", why));
            }
        }

        for name in changes.volumes.iter().chain(&changes.emptied_volumes) {
            let Some(present) = self.present_snapshot(undo_point, name).await? else {
                continue;
            };
            let target = self.target_snapshot(name)?;
            if let Some(target) = &target {
                let reading = target.read_back(Some(&present)).await;
                reading.map_err(|error| format!("volume {name}: {}", message(error)))?;
            }

            let reading = present.read_back(target.as_ref()).await;
            reading.map_err(|error| unreadable(&format!("volume {name}"), message(error)))?;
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

    /// The point that undoes this restore. Unlike the target, that is never in the storage of a
    /// former cluster.
    async fn present_manifest(&self, point: u64) -> Result<Manifest, String> {
        let points = &self.work.points;
        let repository = points.whole.of_stack(&points.stack);
        let cluster = self.work.handle.status().cluster_id;

        let found = backup::points::find(&repository.storage, cluster, point).await;
        let manifest = found.map_err(|error| error.to_string())?;
        Ok(manifest.ok_or("the restore point of the present is gone")?)
    }

    async fn present_snapshot(&self, point: u64, volume: &str) -> Result<Option<Snapshot>, String> {
        let points = &self.work.points;
        let repository = points.whole.of_stack(&points.stack);
        let manifest = self.present_manifest(point).await?;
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

        let rewinding = Box::pin(self.rewind_groups()).await;
        rewinding.map_err(|why| format!("consumer groups: {why}"))
    }

    /// Keeps the consumers from skipping records whose effects on volumes and keys are gone.
    async fn rewind_groups(&self) -> Result<(), String> {
        let info = &self.restore.info;
        match &info.scope {
            // A copy has no groups but those of its point.
            _ if self.source.is_some() => return Ok(()),
            RestoreScope::Topic(name) => return self.keep_groups_back(name).await,
            RestoreScope::Release if self.changes.volumes.is_empty() && info.done.is_empty() => {
                return Ok(());
            }
            _ => {}
        }

        let topics = Topics::All {
            restored: &self.changes.topics,
        };
        let Work { remote, points, .. } = self.work;
        let manifest = &self.stored.manifest;
        let rewinding = rewind_groups(remote, &points.repository, manifest, &points.stack, topics);
        rewinding.await.map_err(message)
    }

    /// A topic that is restored alone brings its offsets. If volumes or keys have gone back since
    /// its point, they have only the effects of what was read until this restore began.
    async fn keep_groups_back(&self, topic: &str) -> Result<(), String> {
        let Work { remote, points, .. } = self.work;
        let cluster = self.work.cluster().await?;
        let stack = cluster.fleet.stacks.get(&points.stack);
        let stack = stack.ok_or("the stack was removed")?;
        if stack.recovery.rewound_at < self.restore.info.point {
            return Ok(());
        }

        // Without a point, nothing says what was read, and the groups return to the start.
        let before = match stack.restore().and_then(|it| it.info.undo_point) {
            Some(point) => self.present_manifest(point).await?,
            None => Manifest::default(),
        };
        let repository = points.whole.of_stack(&points.stack);
        let topics = Topics::Only(topic);
        let rewinding = rewind_groups(remote, &repository, &before, &points.stack, topics);
        rewinding.await.map_err(message)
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

        // Partitions that were added since would keep their records and offsets, and a later
        // setting could delete the restored records.
        let stored = self.stored.manifest.topics.iter();
        let mut definitions = stored.flat_map(|topics| &topics.definitions);
        let stored = definitions.find(|topic| topic.name == original);
        let cluster = self.work.handle.cluster();
        if let Some((stored, present)) = stored.zip(cluster.streams.topics.get(name))
            && (present.partitions.len() > stored.partitions as usize
                || present.settings != stored.settings)
        {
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
