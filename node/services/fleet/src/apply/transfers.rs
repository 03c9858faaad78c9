//! Moves and imports of volumes.
//!
//! A transfer never changes the files of a volume. It makes a new copy, in a directory with a new
//! name. One entry then makes that copy the volume and discards the old one, or else discards the
//! new one. So whatever crashes, the record of a volume names a complete copy, and a late request
//! can reach only a copy that is complete or discarded. `patches` and `file_system_checks` are the
//! exceptions.

use super::replication::size_or_default;
use crate::command::VolumeSeed;
use crate::records::Key;
use crate::{Fleet, NAMES_MAX};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::{TaskId, WorkerId};
use cluster_types::storage::ReplicaState;
use scheduler::filter::Requirements;
use scheduler::model::{Service, Status, Task, Transfer, Volume, Worker};
use scheduler::replicas::QUORUM;
use service::release::SEEDED_FILES_MAX;
use service::share::Resource;
use service::spec::{Mode, Mount, check_size_limit, volume_slot};
use service::status::Availability;
use service::{Desired, check};
use std::collections::BTreeSet;
use worker_protocol::volume::IMAGE_BLOCK_BYTES;

const TRANSFERS_MAX: usize = Resource::Transfers.limit() as usize;
const ALL_SEEDED_FILES_MAX: usize = Resource::SeededFiles.limit() as usize;
const REASON_CHARS_MAX: usize = 1_000;

impl Fleet {
    /// `name` and the volumes that must be on its worker. The search ends when there are too many
    /// for a transfer.
    pub fn joined_volumes(&self, name: &str) -> BTreeSet<String> {
        let (mut joined, mut open) = (BTreeSet::new(), BTreeSet::from([name.to_owned()]));
        while let Some(name) = open.pop_first().filter(|_| joined.len() <= TRANSFERS_MAX) {
            joined.insert(name.clone());
            for service in self.view.services.values() {
                let spec = &service.current.spec;
                let beside = &spec.placement.with_volumes;
                if open.len() > TRANSFERS_MAX
                    || !spec.uses_volume(&name, spec.replicas) && !beside.contains(&name)
                {
                    continue;
                }
                // A common volume keeps all replicas on its worker.
                let slots = match volume_slot(&name) {
                    Some(slot) if spec.common_volumes().chain(beside).next().is_none() => {
                        slot..=slot
                    }
                    _ if spec.has_volumes_per_replica() => 1..=u64::from(spec.replicas.max(1)),
                    _ => 1..=1,
                };
                let mounts = slots
                    .take(TRANSFERS_MAX)
                    .flat_map(|slot| spec.volumes_of(slot));
                let names = mounts
                    .map(|mount| mount.volume)
                    .chain(beside.iter().cloned());
                open.extend(names.filter(|name| !joined.contains(name)));
            }
        }
        joined
    }

    /// The tasks that may have a process with the volume `name`.
    pub fn volume_holders(&self, name: &str) -> impl Iterator<Item = &Task> {
        let worker = self.view.volumes.get(name).and_then(|volume| volume.worker);
        let tasks = worker
            .into_iter()
            .flat_map(|id| self.view.tasks.of_worker(id));
        tasks.filter(move |task| {
            !task.state.is_end() && task.volumes.iter().any(|mount| mount.volume == name)
        })
    }

    /// The volumes whose transfer makes the copy `copy`.
    pub fn transferred(&self, copy: TaskId) -> Vec<(Volume, Transfer)> {
        let with_transfer = |volume: &Volume| {
            let transfer = volume.transfer.filter(|transfer| transfer.copy == copy)?;
            Some((volume.clone(), transfer))
        };
        self.view
            .volumes
            .values()
            .filter_map(with_transfer)
            .collect()
    }

    /// Why the transfer of `volume` must be cancelled now: waiting would block its failover, or
    /// keep disks full that other volumes need.
    pub fn transfer_obstacle(&self, volume: &Volume) -> Option<String> {
        let (view, transfer) = (&self.view, volume.transfer?);
        if view.replica_set(volume).is_some() {
            let ids = volume.worker.into_iter().chain([transfer.to]);
            let mut workers = ids.filter_map(|id| view.workers.get(&id));
            if let Some(worker) = workers.find(|worker| worker.is_gone()) {
                return Some(format!("worker {} is unreachable", worker.name));
            }
        }
        let set = view
            .replica_sets
            .get(&(volume.name.clone(), transfer.copy))?;
        let (mut full, mut usable) = (Vec::new(), 0);
        for replica in view.replicas(set) {
            if replica.has_state(ReplicaState::DiskFull) {
                full.push(replica.worker.name.as_str());
            } else if view.is_storage_up(replica.worker) {
                usable += 1;
            }
        }
        (!full.is_empty() && usable < QUORUM).then(|| {
            let names = full.join(", ");
            format!("its replicas do not fit on {names}: free disk space there, and try again")
        })
    }

    /// For a restored state. Discards nothing: the old cluster may have finished these transfers.
    pub fn forget_transfers(&mut self) {
        let volumes = self
            .view
            .volumes
            .values()
            .filter(|volume| volume.transfer.is_some());
        for volume in Vec::from_iter(volumes.cloned()) {
            let failure = Some("the cluster was restored".to_owned());
            self.store_volume(Volume {
                transfer: None,
                failure,
                ..volume
            });
        }
    }

    pub(super) fn move_volume(
        &mut self,
        name: &str,
        worker: Option<&str>,
        size_bytes: Option<u64>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let named = self.idle_volume(name)?;
        check_size_limit(name, size_bytes.unwrap_or(0))
            .or_else(|why| refuse(Refusal::Invalid, why))?;
        if let Some(size_bytes) = size_bytes.filter(|_| named.is_replicated) {
            if worker.is_some() {
                return conflict(format!(
                    "volume {name} is replicated: move and resize it separately"
                ));
            }
            return self.resize_replicated(name, size_bytes, at);
        }
        let joined = self.joined_volumes(name);
        self.check_room(named, joined.len(), at)?;
        let to = self.transfer_target(named, worker, &joined)?;
        let (mut moving, mut staying) = (Vec::new(), Vec::new());
        for other in &joined {
            // One that does not exist yet must not be placed on the old worker meanwhile.
            let volume = self.idle_or_new_volume(other, at)?;
            let size = size_bytes
                .filter(|_| other == name)
                .unwrap_or(volume.size_bytes);
            if volume.worker == Some(to) && size == volume.size_bytes {
                staying.push(volume);
                continue;
            }
            volume.check_has_files().or_else(conflict)?;
            if let Some(from) = volume
                .worker
                .filter(|id| volume.copy.is_some() && !self.is_ready(*id))
            {
                let from = self.view.worker_name(from);
                return conflict(format!(
                    "the files of volume {other} are on {from}, which is down or removed: start it, or restore the volume from a backup"
                ));
            }
            if volume.is_replicated {
                self.check_can_attach(&volume, to)?;
            }
            moving.push((volume, size));
        }
        for volume in staying {
            self.store_volume(Volume {
                failure: None,
                ..volume
            });
        }
        let transfer = self.new_transfer(to);
        for (volume, size_bytes) in moving {
            let is_replicated = volume.is_replicated;
            self.begin_transfer(
                volume,
                Transfer {
                    is_replicated,
                    size_bytes,
                    ..transfer
                },
                at,
            );
        }
        Ok(CommandResult::Nothing)
    }

    pub(super) fn import_volume(
        &mut self,
        name: &str,
        worker: Option<&str>,
        replace: bool,
        image_bytes: Option<u64>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        image_bytes.map_or(Ok(()), check_image_size)?;
        let mut volume = self.idle_or_new_volume(name, at)?;
        volume.check_has_files().or_else(conflict)?;
        self.check_room(&volume, 1, at)?;

        // An earlier attempt at a restore may have chosen a worker that has died since.
        let is_restored = volume
            .stack
            .as_ref()
            .is_some_and(|it| self.is_restoring(it));
        if is_restored && volume.copy.is_none() {
            let workers = &self.view.workers;
            volume
                .worker
                .take_if(|id| workers.get(id).is_none_or(Worker::is_gone));
        }

        let home = volume.worker.and_then(|id| self.view.workers.get(&id));
        if let Some(Worker { name: home, .. }) = home.filter(|home| !self.is_ready(home.id)) {
            return conflict(format!(
                "volume {name} is on {home}, which is down: start it; if its machine is lost, run \
                 `node rm --force {home}`"
            ));
        }
        let has_files = match self.view.replica_set(&volume) {
            Some(set) => self
                .view
                .replicas(set)
                .iter()
                .any(|replica| replica.is_voter),
            None => home.is_some() && volume.copy.is_some() && !volume.is_lost,
        };
        if has_files && !replace {
            return conflict(format!(
                "volume {name} may contain data: to delete its files, add --replace"
            ));
        }
        let joined = self.joined_volumes(name);
        let to = self.transfer_target(&volume, worker, &joined)?;
        if let Some(home) = self.home_of(&volume, &joined).filter(|home| home.id != to) {
            return conflict(format!(
                "volume {name} belongs on {}: import it there, and then run `volume move`",
                home.name
            ));
        }
        let wanted = self
            .volume_users(name)
            .map(|(_, mount)| mount.size_bytes)
            .max();
        let mut size_bytes = wanted
            .filter(|_| volume.copy.is_none())
            .unwrap_or(volume.size_bytes);
        let is_replicated = volume.is_replicated
            || volume.copy.is_none() && self.volume_users(name).any(|(_, mount)| mount.replicated);
        if is_replicated {
            // A restore must not wait for a third machine, and that of an image not for a second.
            let needed = if image_bytes.is_some() { 1 } else { QUORUM };
            self.check_storage_workers(name, needed)?;
            size_bytes = size_or_default(size_bytes.max(volume.size_bytes));
            size_bytes = size_bytes.max(image_bytes.unwrap_or(0));
        }
        let transfer = Transfer {
            size_bytes,
            is_replicated,
            is_import: true,
            image_bytes,
            // Tasks go on with the old files until the new ones are complete.
            is_exclusive: !has_files,
            ..self.new_transfer(to)
        };
        volume.worker.get_or_insert(to);
        self.begin_transfer(volume, transfer, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn seed_volume(
        &mut self,
        seed: &VolumeSeed,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let name = &seed.name;
        let volume = self.idle_or_new_volume(name, at)?;
        // Also one that is lost: its files may be in a backup, and are newer than the project's.
        if volume.copy.is_some() {
            return conflict(format!("volume {name} has data, so it is not seeded again"));
        }
        let known: usize = self.seeds.values().map(Vec::len).sum();
        if seed.manifest.len() > SEEDED_FILES_MAX.min(ALL_SEEDED_FILES_MAX.saturating_sub(known)) {
            return conflict(format!(
                "the cluster cannot track the files of volume {name}: list its directory in `x-data-dirs`"
            ));
        }

        let stack = self.stack_of_new_volume(name, seed.stack.as_deref(), at)?;
        let volume = Volume {
            stack: volume.stack.clone().or(stack),
            is_replicated: seed.is_replicated,
            size_bytes: seed.size_bytes,
            ..volume
        };
        let files = seed.manifest.len() as u64;
        self.check_share(Resource::SeededFiles, volume.stack.as_deref(), files, at)?;
        if !self.view.volumes.contains_key(name) {
            self.check_volume_share(&volume, at)?;
        }

        let mut seeded = self.clone();
        seeded.store_volume(volume);
        seeded.import_volume(name, Some(&seed.worker), false, None, at)?;

        *self = seeded;
        self.seeds.insert(name.clone(), seed.manifest.clone());
        self.mark_dirty(Key::Seed(name.clone()));
        Ok(CommandResult::Nothing)
    }

    pub(super) fn finish_transfer(
        &mut self,
        copy: TaskId,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let volumes = self.transferred(copy);
        for (volume, transfer) in &volumes {
            let details = self.worker_details.get(&transfer.to);
            if details.is_none_or(|details| details.incarnation != transfer.incarnation) {
                return self.cancel_transfer(copy, "the disk with the new copy is gone", at);
            }
            if self.volume_holders(&volume.name).next().is_some() {
                self.set_transfer(
                    volume.clone(),
                    Transfer {
                        is_exclusive: true,
                        ..*transfer
                    },
                    at,
                );
                return Ok(CommandResult::Nothing);
            }
        }
        for (volume, transfer) in volumes {
            let (name, place) = (volume.name.clone(), self.view.worker_name(transfer.to));
            if volume.is_replicated && !volume.is_being_copied() {
                self.store_volume(Volume {
                    worker: Some(transfer.to),
                    transfer: None,
                    ..volume
                });
                continue;
            }
            // The files of a lost volume may turn up, and nobody has agreed to their deletion.
            let is_kept = volume.is_lost && transfer.is_import;
            if transfer.is_in_place() {
                self.hand_over_replicas(&volume, copy, at);
            } else if let Some((worker, old)) = volume.worker.zip(volume.copy).filter(|_| !is_kept)
            {
                self.discard(worker, &name, old);
            }
            let message = format!("volume {name} has its new files on {place}");
            self.emit("volume.transferred", transfer.to, message, at);
            self.store_volume(Volume {
                name,
                worker: Some(transfer.to),
                copy: volume.is_being_copied().then_some(copy),
                stack: volume.stack,
                is_replicated: transfer.is_replicated,
                size_bytes: transfer.size_bytes,
                ..Volume::default()
            });
        }
        Ok(CommandResult::Nothing)
    }

    pub(super) fn cancel_transfer(
        &mut self,
        copy: TaskId,
        reason: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let volumes = self.transferred(copy);
        if volumes.is_empty() {
            return conflict("the move or import is no longer in progress".to_owned());
        }
        let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
        for (volume, transfer) in volumes {
            let outcome = if transfer.is_in_place() {
                self.fence_writers(&volume, at);
                "is only partly restored"
            } else if transfer.is_check {
                self.fence_writers(&volume, at);
                "was not checked completely"
            } else {
                self.discard(transfer.to, &volume.name, copy);
                "stays as it was"
            };
            let message = format!("volume {} {outcome}: {reason}", volume.name);
            self.emit("volume.transfer_failed", transfer.to, message, at);
            self.store_volume(Volume {
                transfer: None,
                failure: Some(reason.clone()),
                ..volume
            });
        }
        Ok(CommandResult::Nothing)
    }

    fn idle_or_new_volume(&self, name: &str, at: EntryContext) -> Result<Volume, Refused> {
        if self.view.volumes.contains_key(name) {
            return self.idle_volume(name).cloned();
        }
        check::name("the volume's name", name).or_else(|why| refuse(Refusal::Invalid, why))?;
        if self.view.volumes.len() >= NAMES_MAX {
            return conflict(format!(
                "the cluster has {NAMES_MAX} volumes, the maximum: remove some first"
            ));
        }

        let volume = Volume {
            name: name.to_owned(),
            stack: self.stack_of_new_volume(name, None, at)?,
            ..Volume::default()
        };
        self.check_volume_share(&volume, at)?;
        Ok(volume)
    }

    /// Refuses `more` transfers for the stack of `volume`, if they would exceed a limit.
    pub(super) fn check_room(
        &self,
        volume: &Volume,
        more: usize,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_share(
            Resource::Transfers,
            volume.stack.as_deref(),
            more as u64,
            at,
        )?;

        let transfers = self
            .view
            .volumes
            .values()
            .filter_map(|volume| volume.transfer);
        if transfers.count() + more > TRANSFERS_MAX {
            return conflict(format!(
                "at most {TRANSFERS_MAX} volumes can be moved or imported at a time"
            ));
        }
        Ok(())
    }

    pub(super) fn is_ready(&self, id: WorkerId) -> bool {
        self.view
            .workers
            .get(&id)
            .is_some_and(|worker| worker.status == Status::Ready)
    }

    pub(crate) fn volume_users(&self, name: &str) -> impl Iterator<Item = (&Service, &Mount)> {
        self.view.services.values().filter_map(move |service| {
            let spec = &service.current.spec;
            Some((service, spec.mount_of(name, spec.replicas)?))
        })
    }

    /// The worker that has `volume`, or else has or gets one of the `joined` ones.
    fn home_of(&self, volume: &Volume, joined: &BTreeSet<String>) -> Option<&Worker> {
        let others = joined.iter().filter(|name| **name != volume.name);
        let others = others.filter_map(|name| self.view.volumes.get(name));
        std::iter::once(volume).chain(others).find_map(|volume| {
            let id = volume
                .transfer
                .map(|transfer| transfer.to)
                .or(volume.worker)?;
            self.view.workers.get(&id)
        })
    }

    /// The worker for a new copy: the `wanted` one, the volume's home, or else the emptiest one.
    fn transfer_target(
        &self,
        volume: &Volume,
        wanted: Option<&str>,
        joined: &BTreeSet<String>,
    ) -> Result<WorkerId, Refused> {
        let chosen = wanted.map(|name| self.known_worker(name)).transpose()?;
        let mut candidates = match chosen.or_else(|| self.home_of(volume, joined)) {
            Some(worker) => vec![worker],
            None => self.view.workers.values().collect(),
        };
        candidates.sort_by_cached_key(|worker| self.view.tasks.of_worker(worker.id).count());
        let mut why = "there are no workers".to_owned();
        for worker in candidates {
            match self.obstacle(volume, joined, worker) {
                Some(obstacle) => why = obstacle,
                None => return Ok(worker.id),
            }
        }
        conflict(format!("volume {} cannot be placed: {why}", volume.name))
    }

    /// Why `worker` cannot get `volume`.
    fn obstacle(
        &self,
        volume: &Volume,
        joined: &BTreeSet<String>,
        worker: &Worker,
    ) -> Option<String> {
        let place = &worker.name;
        if worker.status != Status::Ready {
            return Some(format!("{place} is down"));
        }
        if let Some(error) = self
            .view
            .storage_error(worker)
            .filter(|_| volume.is_replicated)
        {
            return Some(format!("{place} cannot mount replicated volumes: {error}"));
        }
        if volume.worker == Some(worker.id) {
            return None;
        }
        if worker.availability == Availability::Drain {
            return Some(format!("{place} is drained"));
        }
        let mut users = joined.iter().flat_map(|name| self.volume_users(name));
        users.find_map(|(service, mount)| {
            let (spec, name) = (&service.current.spec, &service.current.spec.name);
            if spec.mode == Mode::Global && mount.per_replica {
                let is_own = volume_slot(&volume.name) == Some(worker.id.0);
                return (!is_own)
                    .then(|| format!("service {name} has a separate volume on each worker"));
            }
            let reason = Requirements::new(service.id, spec)
                .matches_constraints(worker)
                .err()?;
            Some(format!(
                "service {name} cannot run on {place}, which {reason}"
            ))
        })
    }

    pub(super) fn new_copy(&mut self) -> TaskId {
        let copy = self.view.next_task.max(TaskId(1));
        self.view.next_task = TaskId(copy.0.saturating_add(1));
        copy
    }

    pub(super) fn new_transfer(&mut self, to: WorkerId) -> Transfer {
        let copy = self.new_copy();
        let incarnation = self
            .worker_details
            .get(&to)
            .map(|details| details.incarnation);
        Transfer {
            copy,
            to,
            incarnation: incarnation.unwrap_or_default(),
            is_exclusive: true,
            ..Transfer::default()
        }
    }

    pub(super) fn begin_transfer(&mut self, volume: Volume, transfer: Transfer, at: EntryContext) {
        let (kind, verb) = if transfer.is_import {
            ("volume.importing", "imported to")
        } else if transfer.is_check {
            ("volume.checking", "checked on")
        } else if volume.is_replicated && transfer.is_replicated {
            ("volume.moving", "handed over to")
        } else {
            ("volume.moving", "copied to")
        };
        let place = self.view.worker_name(transfer.to);
        let message = format!("volume {} is being {verb} {place}", volume.name);
        self.emit(kind, transfer.to, message, at);
        let is_new = transfer.is_import && !transfer.is_in_place() || !volume.is_replicated;
        if transfer.is_replicated && is_new {
            self.create_replica_set(&volume.name, transfer.copy, at);
        }
        self.set_transfer(volume, transfer, at);
    }

    fn set_transfer(&mut self, volume: Volume, transfer: Transfer, at: EntryContext) {
        if transfer.is_exclusive {
            for task in Vec::from_iter(self.volume_holders(&volume.name).map(|task| task.id)) {
                self.set_desired(task, Desired::Stop, at);
            }
        }
        self.store_volume(Volume {
            transfer: Some(transfer),
            failure: None,
            ..volume
        });
    }
}

fn check_image_size(bytes: u64) -> Result<(), Refused> {
    if bytes == 0 || !bytes.is_multiple_of(IMAGE_BLOCK_BYTES as u64) {
        let message = format!("`image_bytes` must be a positive multiple of {IMAGE_BLOCK_BYTES}");
        return refuse(Refusal::Invalid, message);
    }
    check_size_limit("the image", bytes).or_else(|why| refuse(Refusal::Invalid, why))
}

pub(super) fn conflict<T>(message: String) -> Result<T, Refused> {
    refuse(Refusal::Conflict, message)
}
