//! Brings the data of a lost cluster into the one that `init --from-backup` has restored from it.
//!
//! 1. While no worker runs: [`TotalLoss::remove_workers`], [`TotalLoss::plan`] and
//!    [`TotalLoss::prepare`]. These overwrite keys, topics and offsets, so they must never be
//!    repeated once a task may have started.
//! 2. With the new worker: [`TotalLoss::restore_files`]. Tasks wait for their lost volumes, and it
//!    overwrites no files, so it can be repeated at any time.
//! 3. With the schedule: [`TotalLoss::take_over_schedule`] has the managers restore the releases
//!    that are newer than the backup, as for `stack restore`. Their stacks stay stopped until then.
//!
//! The data does not come back with `stack restore`, which knows one point of one stack. Here a
//! dump or a shared volume may come from a backup, and other stacks may use the same data.

mod plan;
mod releases;

pub use plan::Plan;

use super::consumers::{Topics, rewind_groups};
use super::restore_topic::RestoreTopic;
use super::restore_volumes::{import, is_lost};
use super::{Repository, images, point_keys, reason};
use crate::volumes::{Import, of};
use crate::{Progress, local};
use api_types::Call;
use api_types::backup::BackupScheduleRequest;
use api_types::floating_ips::{FloatingIpRequest, FloatingIpState};
use api_types::nodes::NodeRole;
use api_types::operations::{
    AbortRestore, AddFloatingIp, CancelTransfer, ControlStack, ListFloatingIps, ListNodes,
    ListVolumes, RemoveNode, RemoveStack, SetBackupSchedule, ShowBackupSettings,
};
use api_types::params::{ARCHIVE, FLOATING_IP, FORCE, NODE, OF_ROLE, STACK};
use api_types::stacks::StackActionRequest;
use api_types::volumes::{ImportRequest, VolumeInfo};
use backup::Manifest;
use backup::archive::find_newest;
use backup::fetched::Until;
use backup::manifest::parse_name;
use base::error::{Code, Error as ApiError};
use base::types::{ClusterId, Index};
use client::remote::{Error, Remote};
use cluster_types::backup_schedule::BackupSchedule;
use cluster_types::retention::{HOUR_MS, Retention};
use plan::Origin;
use serde::{Deserialize, Serialize};
use service::release::StackAction;
use service::restore::{key_prefix, topic_prefix};
use std::collections::BTreeMap;
use std::time::Duration;
use worker_protocol::volume::ARCHIVE_END;

/// The managers check or read the storage before they respond.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(180);
/// For a cluster whose schedule was set after its last backup.
const DEFAULT_INTERVAL_MS: u64 = 6 * HOUR_MS;
const DEFAULT_POINT_INTERVAL_MS: u64 = 300_000;

/// What the restore of the manager has found in the state of the lost cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Restored {
    /// The name of the backup.
    pub backup: String,
    pub lost_cluster: ClusterId,
    pub new_cluster: ClusterId,
    /// The clusters from which the lost one was restored.
    pub former_clusters: Vec<ClusterId>,
    /// The last entry of the lost cluster that the backup or its archive had.
    pub index: Index,
    /// Whether the operator has chosen the backup, perhaps to get away from later data.
    pub ignores_later_points: bool,
    pub stacks: BTreeMap<String, KnownStack>,
    /// The new cluster does not inherit it by itself.
    pub schedule: Option<BackupSchedule>,
    /// What was restored and what was lost, for the operator.
    pub report: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KnownStack {
    pub id: u64,
    /// The last one that succeeded.
    pub release: Option<u64>,
    pub newest_release: Option<u64>,
    /// See [`backup::points::Point::release_fingerprint`].
    pub release_fingerprint: String,
    pub is_stopped: bool,
    pub is_restoring: bool,
    pub is_partly_restored: bool,
    pub is_copy: bool,
}

pub struct TotalLoss<'a> {
    /// The new cluster.
    pub remote: &'a Remote,
    /// The storage of the lost one.
    pub repository: &'a Repository,
    /// The storages from which that one descends, newest first. They have the data of which the
    /// lost cluster had no backup of its own yet.
    pub former: &'a [Repository],
    pub restored: &'a Restored,
    pub progress: Progress<'a>,
}

impl TotalLoss<'_> {
    /// Removes all workers. The new one must not have started yet.
    pub async fn remove_workers(&self) -> Result<(), Error> {
        let call = Call::<ListNodes>::new().with(&OF_ROLE, NodeRole::Worker);
        for node in self.remote.list(call).await?.0.nodes {
            // Not the whole machine, because the new manager may have the same name.
            let call = Call::<RemoveNode>::new().with(&NODE, node.name.as_str());
            self.remote.send(call.with(&FORCE, true)).await?;
            (self.progress)(&format!("lost machine {} removed", node.name));
        }
        Ok(())
    }

    /// Does all that must precede the first task.
    pub async fn prepare(&self, plan: &Plan) -> Result<(), Error> {
        // With the schedule it would continue, on top of the data that is restored here.
        for (stack, known) in &self.restored.stacks {
            if known.is_restoring {
                let call = Call::<AbortRestore>::new().with(&STACK, stack.as_str());
                unless_done(self.remote.send(call).await)?;
            }
        }
        for stack in &plan.removed_stacks {
            let call = Call::<RemoveStack>::new().with(&STACK, stack.as_str());
            unless_done(self.remote.send(call).await)?;
        }
        for stack in &plan.stopped_stacks {
            self.stop_stack(stack).await?;
        }

        for (stack, origin) in &plan.later_points {
            Box::pin(self.restore_builtins(stack, origin)).await?;
        }

        for (stack, origins) in &plan.rewinds {
            for origin in origins {
                let (repository, manifest) = self.read(origin).await?;
                let repository = &repository;

                let is_later = plan.later_points.get(stack) == Some(origin);
                let info = backup::points::info(&manifest).filter(|_| is_later);
                let restored = info.map(|info| info.topics).unwrap_or_default();
                let topics = Topics::All {
                    restored: &restored,
                };
                rewind_groups(self.remote, repository, &manifest, stack, topics).await?;
            }
        }
        Ok(())
    }

    /// Restores images and volumes, and takes them off the plan. One that fails does not keep the
    /// others back. Returns a line for each failure.
    pub async fn restore_files(&self, plan: &mut Plan, empties_missing: bool) -> Vec<String> {
        let mut failures = Vec::new();
        for origin in plan.images.clone() {
            match Box::pin(self.restore_images(&origin)).await {
                Ok(()) => _ = plan.images.remove(&origin),
                Err(error) => failures.push(format!("images: {}", reason(&error))),
            }
        }

        for (name, origin) in plan.volumes.clone() {
            match Box::pin(self.restore_volume(&name, &origin)).await {
                Ok(()) => _ = plan.volumes.remove(&name),
                Err(error) => {
                    let advice = origin.stack.map(|stack| {
                        format!(
                            "; if this point is corrupt, restore an older one of `seaworthy stack \
                             points {stack}`"
                        )
                    });
                    let advice = advice.unwrap_or_default();
                    failures.push(format!("volume {name}: {}{advice}", reason(&error)));
                }
            }
        }

        for name in plan.missing_volumes.clone() {
            match Box::pin(self.empty_volume(&name, empties_missing)).await {
                Ok(()) => _ = plan.missing_volumes.remove(&name),
                Err(error) => failures.push(format!("volume {name}: {}", reason(&error))),
            }
        }
        failures
    }

    /// Enables the floating IPs and DNS names, which a restore disables.
    pub async fn take_over_addresses(&self) -> Result<(), Error> {
        let (listed, _) = self.remote.call(Call::<ListFloatingIps>::new()).await?;
        for ip in listed.floating_ips {
            if ip.state == FloatingIpState::Disabled {
                let call = Call::<AddFloatingIp>::new().with(&FLOATING_IP, ip.address.clone());
                let request = FloatingIpRequest { hook: ip.hook };
                self.remote.send(call.body(&request)).await?;
                (self.progress)(&format!("floating IP {} enabled", ip.address));
            }
        }
        Ok(())
    }

    /// The schedule of the lost cluster, if it had one.
    pub fn lost_schedule(&self, plan: &Plan) -> Option<BackupSchedule> {
        // Only a schedule takes points.
        let implied = (!plan.later_points.is_empty()).then(|| BackupSchedule {
            interval_ms: DEFAULT_INTERVAL_MS,
            retention: Some(Retention::default()),
            point_interval_ms: Some(DEFAULT_POINT_INTERVAL_MS),
            ..BackupSchedule::default()
        });
        let lost = self.restored.schedule.clone().or(implied)?;

        Some(BackupSchedule {
            retention: Some(lost.retention()),
            keep: 0,
            without_secrets: false,
            ..lost
        })
    }

    /// Continues `schedule`, unless the operator has set another one, and restores the releases,
    /// for which the managers need its storage. Returns a line for each release that has failed.
    pub async fn take_over_schedule(
        &self,
        plan: &mut Plan,
        schedule: &BackupSchedule,
        variables: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, Error> {
        // A point must not have the newest data of a stack with its earlier release.
        let without_points = BackupSchedule {
            point_interval_ms: None,
            ..schedule.clone()
        };
        if !plan.releases.is_empty() {
            self.reach_former_points(&without_points, variables).await?;
        }
        let failures = Box::pin(self.restore_releases(plan)).await;

        // This also begins a new backup, which has those releases.
        let present = self.present_schedule().await?;
        if present.is_none_or(|present| present == without_points) {
            self.set_schedule(schedule, variables).await?;
            let storage = &schedule.storage;
            (self.progress)(&format!("the backup schedule continues in {storage}"));
        }
        Ok(failures)
    }

    /// The managers find the points of the lost cluster only through the storage of `schedule`.
    async fn reach_former_points(
        &self,
        schedule: &BackupSchedule,
        variables: &BTreeMap<String, String>,
    ) -> Result<(), Error> {
        match self.present_schedule().await? {
            None => self.set_schedule(schedule, variables).await,
            Some(present) if present.storage == schedule.storage => Ok(()),
            Some(present) => Err(local(format!(
                "the schedule for {} hides the lost cluster's restore points: run `seaworthy \
                 backup schedule rm`",
                present.storage
            ))),
        }
    }

    async fn present_schedule(&self) -> Result<Option<BackupSchedule>, Error> {
        let (settings, _) = self.remote.call(Call::<ShowBackupSettings>::new()).await?;
        Ok(settings.status.schedule)
    }

    async fn set_schedule(
        &self,
        schedule: &BackupSchedule,
        variables: &BTreeMap<String, String>,
    ) -> Result<(), Error> {
        let request = BackupScheduleRequest {
            schedule: schedule.clone(),
            variables: variables.clone(),
        };
        let call = Call::<SetBackupSchedule>::new().body(&request);
        Ok(self.patient_remote().send(call).await.map(drop)?)
    }

    fn patient_remote(&self) -> Remote {
        let mut remote = self.remote.clone();
        remote.timeout = remote.timeout.max(STORAGE_TIMEOUT);
        remote
    }

    async fn stop_stack(&self, stack: &str) -> Result<(), Error> {
        let request = StackActionRequest {
            action: StackAction::Stop,
        };
        let call = Call::<ControlStack>::new().with(&STACK, stack);
        unless_done(self.remote.send(call.body(&request)).await)
    }

    /// Replaces the topics and keys of a stack with those of a point.
    async fn restore_builtins(&self, stack: &str, origin: &Origin) -> Result<(), Error> {
        let (repository, manifest) = self.read(origin).await?;
        let repository = &repository;
        let info = backup::points::info(&manifest).unwrap_or_default();

        for topic in &info.topics {
            let restore = RestoreTopic {
                remote: self.remote,
                repository,
                backup: Some(origin.object.clone()),
                until: Until::default(),
                topic: topic.clone(),
                into: topic.clone(),
                partition: None,
                replace: true,
                stopped_groups: Some(topic_prefix(stack)),
                progress: &|_| {},
            };
            Box::pin(restore.run()).await?;
        }

        let keys = manifest.point.as_ref().and_then(|it| it.keys.as_ref());
        let prefix = key_prefix(stack);
        point_keys::restore(self.remote, &repository.storage, keys, &prefix, &prefix).await?;

        if info.keys > 0 || !info.topics.is_empty() {
            let source = self.describe(&manifest);
            (self.progress)(&format!("stack {stack}: keys and topics {source}"));
        }
        Ok(())
    }

    async fn restore_images(&self, origin: &Origin) -> Result<(), Error> {
        let (repository, manifest) = self.read(origin).await?;
        let storage = &repository.storage;

        let name = Some(origin.object.clone());
        for (image, result) in images::restore(self.remote, storage, name, self.progress).await? {
            match result {
                Ok(_) => {}
                Err(why) if manifest.images.configs.contains_key(&image) => {
                    return Err(local(format!("{image}: {why}")));
                }
                // No later attempt would find it.
                Err(why) => (self.progress)(&format!("WARNING: image {image}: {why}")),
            }
        }
        Ok(())
    }

    async fn restore_volume(&self, name: &str, origin: &Origin) -> Result<(), Error> {
        if !self.make_ready_for_import(name).await? {
            return Ok(());
        }

        let (repository, manifest) = self.read(origin).await?;
        let repository = &repository;
        let stored = manifest.consistent_volume(name);
        let stored = stored.ok_or_else(|| local(format!("{} lacks it", origin.object)))?;

        (self.progress)(&format!("restoring volume {name} ..."));
        let request = ImportRequest::default();
        import(self.remote, repository, &manifest, stored, name, request).await?;
        (self.progress)(&format!("volume {name}: {}", self.describe(&manifest)));
        Ok(())
    }

    async fn empty_volume(&self, name: &str, is_allowed: bool) -> Result<(), Error> {
        if !self.make_ready_for_import(name).await? {
            return Ok(());
        }
        if !is_allowed {
            return Err(local(
                "no backup or restore point has it, so its tasks wait; to start them without its \
                 files, add --empty-missing-volumes",
            ));
        }

        let mut import = Import::start(self.remote, name, &ImportRequest::default()).await?;
        let written = import.write(ARCHIVE_END).await;
        import.finish(written).await?;
        (self.progress)(&format!(
            "WARNING: volume {name} starts EMPTY: no backup or restore point has its files"
        ));
        Ok(())
    }

    /// Cancels the import of an interrupted run. Returns false if the volume has files again, or
    /// the operator has removed it.
    async fn make_ready_for_import(&self, name: &str) -> Result<bool, Error> {
        let needs_files = |volume: &VolumeInfo| is_lost(volume) || volume.copy.is_none();
        let listed = self.remote.list(Call::<ListVolumes>::new()).await?.0;
        let mut volumes = listed.volumes.into_iter();
        let Some(volume) = volumes.find(|it| it.name == name).filter(needs_files) else {
            return Ok(false);
        };

        if let Some(transfer) = volume.transfer {
            let call = of::<CancelTransfer>(name).with(&ARCHIVE, transfer.id.0);
            self.remote.send(call).await?;
        }
        Ok(true)
    }

    /// The manifest of `origin`, and the part of a storage that has it.
    async fn read(&self, origin: &Origin) -> Result<(Repository, Manifest), Error> {
        let missing = || local(format!("cannot read {} in the storage", origin.object));
        let whole = self.storages().nth(origin.storage).ok_or_else(missing)?;
        let repository = match &origin.stack {
            Some(stack) => whole.of_stack(stack),
            None => whole.clone(),
        };

        let cluster = parse_name(&origin.object).ok_or_else(missing)?.cluster;
        let has_name = |manifest: &Manifest| manifest.object_name() == origin.object;
        let found = find_newest(&repository.storage, cluster, has_name).await;
        Ok((repository, found.map_err(local)?.ok_or_else(missing)?))
    }

    fn storages(&self) -> impl Iterator<Item = &Repository> {
        std::iter::once(self.repository).chain(self.former)
    }

    fn describe(&self, manifest: &Manifest) -> String {
        let source = match manifest.point {
            Some(_) => format!("point {}", manifest.index),
            None => format!("backup {}", manifest.object_name()),
        };
        let age_s = self.remote.clock.wall_ms().saturating_sub(manifest.time_ms) / 1_000;
        let hours = age_s / 3_600;
        let minutes = age_s / 60 % 60;
        format!("restored from {source}, which is {hours}h {minutes}m old")
    }
}

/// Ignores the refusal of a change to a stack that is already as it should be.
fn unless_done<T>(sent: Result<T, ApiError>) -> Result<(), Error> {
    match sent {
        Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => Ok(()),
        sent => Ok(sent.map(drop)?),
    }
}
