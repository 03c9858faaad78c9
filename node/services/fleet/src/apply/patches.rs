//! Patches: the imports with which the restore of a stack writes only what differs.
//!
//! A local volume gets a new copy as always, which shares unchanged files with the old one. But a
//! replicated volume is changed in place, unlike in any other transfer. Three rules make that safe:
//!
//! - The volume is incomplete from its beginning until any import succeeds. No task gets it, and
//!   nothing copies it.
//! - The import has a generation of its own. It fences all earlier writers, and each later writer
//!   fences it.
//! - At its end the replicas pass to a new copy, so an export from before cannot continue.

use super::replica_sets::raise_generation;
use super::transfers::conflict;
use crate::Fleet;
use crate::records::Key;
use base::records::{CommandResult, EntryContext, Refused};
use base::types::TaskId;
use scheduler::model::{Transfer, Volume};
use scheduler::replicas::Redundancy;
use worker_protocol::volume::IMAGE_BLOCK_BYTES;

impl Fleet {
    /// Whether a volume can be patched to become an image of this size, or else an archive.
    pub fn can_patch(&self, name: &str, image_bytes: Option<u64>) -> bool {
        let volume = self.view.volumes.get(name);
        let Some(volume) = volume.filter(|it| it.copy.is_some() && !it.is_lost) else {
            return false;
        };
        let Some((set, image_bytes)) = self.view.replica_set(volume).zip(image_bytes) else {
            let has_worker = volume
                .worker
                .is_some_and(|id| self.view.workers.contains_key(&id));
            return has_worker && !volume.is_replicated && image_bytes.is_none();
        };

        // A corrupt block still has its fingerprint, so it would not be replaced.
        let replicas = self.view.replicas(set);
        let mut reports = replicas.iter().filter_map(|replica| replica.report);
        reports.all(|report| report.corrupt_blocks == 0)
            && image_bytes <= set.size_bytes.next_multiple_of(IMAGE_BLOCK_BYTES as u64)
            && self.view.redundancy(set) != Redundancy::Lost
    }

    pub(super) fn patch_volume(
        &mut self,
        name: &str,
        image_bytes: Option<u64>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let mut volume = self.idle_volume(name)?.clone();
        volume.check_has_files().or_else(conflict)?;
        let stack = volume.stack.as_deref();
        if !stack.is_some_and(|stack| self.is_restoring(stack) && self.has_mixture(stack)) {
            return conflict(format!(
                "volume {name} can be patched only by `stack restore`"
            ));
        }
        let Some(to) = volume.worker.filter(|_| self.can_patch(name, image_bytes)) else {
            return conflict(format!("volume {name} must be imported whole"));
        };
        self.check_room(&volume, 1, at)?;

        // Its worker would mount a replicated volume for it, with the generation of the import.
        if let Some(task) = self.volume_holders(name).next() {
            return conflict(format!("task {} still has volume {name}", task.id));
        }
        if volume.is_replicated {
            self.check_can_attach(&volume, to)?;
            self.fence_writers(&volume, at);
            volume.is_incomplete = true;
        } else if !self.is_ready(to) {
            let home = self.view.worker_name(to);
            return conflict(format!("volume {name} is on {home}, which is down"));
        }

        let transfer = Transfer {
            size_bytes: volume.size_bytes,
            is_replicated: volume.is_replicated,
            is_import: true,
            is_patch: true,
            image_bytes,
            ..self.new_transfer(to)
        };
        self.begin_transfer(volume, transfer, at);
        Ok(CommandResult::Nothing)
    }

    /// Gives the replicas of `volume` to the new `copy`.
    pub(super) fn hand_over_replicas(&mut self, volume: &Volume, copy: TaskId, at: EntryContext) {
        let Some(mut set) = self.view.replica_set(volume).cloned() else {
            return;
        };
        self.forget_replica_set(set.clone());

        set.copy = copy;
        let key = (volume.name.clone(), copy);
        self.view.replica_sets.insert(key, set.clone());
        self.mark_dirty(Key::ReplicaSet(volume.name.clone(), copy));

        raise_generation(&mut set, at);
        self.store_replica_set(set, at);
    }

    /// The next writer of `volume` locks out all that have attached until now.
    pub(super) fn fence_writers(&mut self, volume: &Volume, at: EntryContext) {
        if let Some(mut set) = self.view.replica_set(volume).cloned() {
            raise_generation(&mut set, at);
            self.store_replica_set(set, at);
        }
    }

    /// Refuses to accept the data of a stack while one of its volumes is no file system.
    pub(crate) fn check_volumes_complete(&self, stack: &str) -> Result<(), Refused> {
        let volumes = self.view.volumes.values();
        volumes
            .filter(|volume| volume.stack.as_deref() == Some(stack))
            .try_for_each(Volume::check_is_complete)
            .or_else(conflict)
    }
}
