//! Commands about volumes.

use super::events::EventSubject;
use crate::records::Key;
use crate::{Fleet, NAMES_MAX};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::{TaskId, WorkerId};
use scheduler::model::Volume;
use scheduler::replicas::Redundancy;
use service::{Spec, check};
use worker_protocol::assignment::volume_dir;

impl Fleet {
    pub(super) fn create_volume(
        &mut self,
        name: &str,
        worker: Option<&str>,
        stack: Option<&str>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if let Err(message) = check::name("the volume's name", name) {
            return refuse(Refusal::Invalid, message);
        }
        if self.view.volumes.contains_key(name) {
            return refuse(Refusal::Conflict, format!("volume {name} already exists"));
        }
        if self.view.volumes.len() >= NAMES_MAX {
            let message =
                format!("the cluster has {NAMES_MAX} volumes, the maximum: remove some first");
            return refuse(Refusal::Conflict, message);
        }
        let place = match worker {
            Some(worker) => Some(self.known_worker(worker)?.id),
            None => None,
        };
        let volume = Volume {
            name: name.to_owned(),
            worker: place,
            stack: self.stack_of_new_volume(name, stack, at)?,
            ..Default::default()
        };
        self.check_volume_share(&volume, at)?;
        self.view.volumes.insert(name.to_owned(), volume);
        self.mark_dirty(Key::Volume(name.to_owned()));
        let message = match worker {
            Some(worker) => format!("volume {name} created on {worker}"),
            None => format!("volume {name} created: its first task decides on which worker"),
        };
        let about = place.map_or_else(EventSubject::default, EventSubject::from);
        self.emit("volume.created", about, message, at);
        Ok(CommandResult::Nothing)
    }

    /// A volume whose worker was removed can be removed although a service uses it: its data will
    /// not come back, and an operator must confirm that the service may start with an empty volume.
    pub(super) fn remove_volume(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let volume = self.idle_volume(name)?;
        let place = volume.worker;
        let orphan = match self.view.replica_set(volume) {
            Some(set) => self.view.redundancy(set) == Redundancy::Lost,
            None => place.is_some_and(|worker| !self.view.workers.contains_key(&worker)),
        };
        let has = |mounts: &[service::spec::Mount]| mounts.iter().any(|mount| mount.volume == name);
        let user = self.view.services.values().find(|service| {
            let mut specs = service.versions().map(|version| &version.spec);
            specs.any(|spec| spec.uses_volume(name, service.current.spec.replicas))
        });
        if let Some(user) = user.filter(|_| !orphan) {
            let user = &user.current.spec.name;
            let message = format!(
                "volume {name} is used by service {user} (in its current or previous version): remove or update the service first"
            );
            return refuse(Refusal::Conflict, message);
        }
        let holder = self.view.tasks.values().find(|task| {
            let waits = task.worker.is_none() && orphan;
            !task.state.is_end() && !waits && has(&task.volumes)
        });
        if let Some(holder) = holder {
            let message = format!(
                "volume {name} is in use by task {}: wait until the task has ended",
                holder.id
            );
            return refuse(Refusal::Conflict, message);
        }
        let files = match place.zip(volume.copy) {
            Some((worker, copy)) if volume.is_replicated => {
                self.discard(worker, name, copy);
                "; the workers delete its replicas".to_owned()
            }
            Some((worker, copy)) if volume.worker_path.is_some() => {
                self.discard(worker, name, copy);
                "; the path for which it stood keeps its files".to_owned()
            }
            Some((worker, copy)) if orphan => format!(
                "; its files remain on {}, in volumes/{}",
                self.view.worker_name(worker),
                volume_dir(name, Some(copy))
            ),
            Some((worker, copy)) => {
                self.discard(worker, name, copy);
                format!("; {} deletes its files", self.view.worker_name(worker))
            }
            None => String::new(),
        };
        if self.seeds.remove(name).is_some() {
            self.mark_dirty(Key::Seed(name.to_owned()));
        }
        self.view.volumes.remove(name);
        self.mark_dirty(Key::Volume(name.to_owned()));
        let about = place.map_or_else(EventSubject::default, EventSubject::from);
        let warning = if orphan {
            "; a task may still write to them if that machine is alive"
        } else {
            ""
        };
        let message = format!("volume {name} removed{files}{warning}");
        self.emit("volume.removed", about, message, at);
        Ok(CommandResult::Nothing)
    }

    /// The volume `name`, unless it has a transfer.
    pub(super) fn idle_volume(&self, name: &str) -> Result<&Volume, Refused> {
        let Some(volume) = self.view.volumes.get(name) else {
            let name = name.escape_debug();
            let message = format!("there is no volume `{name}`: list them with `volume ls`");
            return refuse(Refusal::NotFound, message);
        };
        if volume.transfer.is_some() {
            let message = format!(
                "volume {name} is being moved or imported: wait, or run `volume cancel {name}`"
            );
            return refuse(Refusal::Conflict, message);
        }
        Ok(volume)
    }

    /// Refuses a service that asks for another size limit than a volume has.
    pub(super) fn check_volume_sizes(&self, spec: &Spec) -> Result<(), Refused> {
        // A standby must accept what the primary has.
        if self.view.is_suspended || spec.volumes.iter().all(|mount| mount.size_bytes == 0) {
            return Ok(());
        }
        for (name, volume) in self.view.volumes.iter() {
            // A replicated volume grows by itself, and a conversion sets the size.
            let wanted = spec
                .mount_of(name, spec.replicas)
                .filter(|mount| !mount.replicated && !volume.is_replicated)
                .map_or(0, |mount| mount.size_bytes);
            if wanted > 0 && volume.copy.is_some() && wanted != volume.size_bytes {
                let message = format!(
                    "volume {name} exists without this size limit: first run `volume resize {name} {wanted}`"
                );
                return refuse(Refusal::Conflict, message);
            }
        }
        Ok(())
    }

    /// A task runs, so its volumes have directories again.
    pub(super) fn mark_volumes_found(&mut self, task: TaskId) {
        let mounts = self
            .view
            .tasks
            .get(&task)
            .into_iter()
            .flat_map(|task| &task.volumes);
        let volumes = mounts.filter_map(|mount| self.view.volumes.get(&mount.volume));
        for volume in Vec::from_iter(volumes.filter(|volume| volume.is_lost).cloned()) {
            self.store_volume(Volume {
                is_lost: false,
                ..volume
            });
        }
    }

    pub(super) fn store_volume(&mut self, volume: Volume) {
        self.mark_dirty(Key::Volume(volume.name.clone()));
        self.view.volumes.insert(volume.name.clone(), volume);
    }

    /// Makes `worker`, or all that have replicas, delete a copy, however long they are away.
    pub(super) fn discard(&mut self, worker: WorkerId, name: &str, copy: TaskId) {
        if let Some(set) = self.view.replica_sets.get_mut(&(name.to_owned(), copy)) {
            set.is_deleted = true;
            self.mark_dirty(Key::ReplicaSet(name.to_owned(), copy));
        } else if let Some(details) = self.worker_details.get_mut(&worker) {
            details.discarded.insert(volume_dir(name, Some(copy)));
            self.mark_dirty(Key::Worker(worker));
        }
    }

    pub(super) fn forget_discarded(&mut self, worker: WorkerId, dir: &str) -> CommandResult {
        if let Some(details) = self.worker_details.get_mut(&worker) {
            details.discarded.remove(dir);
            self.mark_dirty(Key::Worker(worker));
        }
        CommandResult::Nothing
    }
}
