//! What operators do to replicated volumes: convert, grow and promote them.

use super::events::EventSubject;
use super::transfers::conflict;
use crate::Fleet;
use base::error::Refusal;
use base::feature_level;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::{Index, Term, WorkerId};
use cluster_types::storage::{REPLICAS, ReplicaState};
use scheduler::filter::may_store;
use scheduler::model::{Transfer, Volume};
use scheduler::replicas::Redundancy;
use service::Spec;
use service::spec::{REPLICATED_SIZE_BYTES, check_size_limit};
use std::collections::BTreeSet;

/// Terms that a promotion skips. The lost replicas may have had elections that nobody reported.
const TERM_GAP: u64 = 1 << 20;
/// Workers whose missing prerequisites a refusal lists.
const LISTED_WORKERS_MAX: usize = 5;

impl Fleet {
    /// Refuses a new replicated volume unless three workers, up or down, can have replicas.
    pub fn check_can_replicate(&self, volume: &str) -> Result<(), Refused> {
        self.check_storage_workers(volume, REPLICAS)
    }

    /// Refuses a new replicated volume whose services would allow fewer than three replicas.
    fn check_constraints<'a>(
        &self,
        volume: &str,
        constraints: impl IntoIterator<Item = &'a String> + Copy,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let workers = self.view.workers.values();
        let capable = workers.filter(|worker| worker.storage_error.is_none());
        let allowed = capable
            .filter(|worker| may_store(worker, constraints))
            .count();
        if allowed >= REPLICAS || at.feature_level < feature_level::V0_3 {
            return Ok(());
        }
        conflict(format!(
            "replicated volume {volume} needs three machines, and the constraints of its services \
             allow {allowed}: relax them, or keep the volume local"
        ))
    }

    pub(super) fn check_storage_workers(&self, volume: &str, needed: usize) -> Result<(), Refused> {
        let mut errors = Vec::from_iter(self.view.workers.values().filter_map(|worker| {
            Some(format!(
                "; {}: {}",
                worker.name,
                worker.storage_error.as_ref()?
            ))
        }));
        let capable = self.view.workers.len() - errors.len();
        if capable >= needed {
            return Ok(());
        }
        errors.truncate(LISTED_WORKERS_MAX);
        // Converting a volume back needs its quorum.
        let alternative = match self.view.volumes.get(volume) {
            Some(found) if found.is_replicated => " first",
            _ => ", or keep the volume local",
        };
        conflict(format!(
            "replicated volume {volume} needs three machines that can store replicas, and the \
             cluster has {capable}: add machines{alternative}{}",
            errors.concat()
        ))
    }

    /// A service keeps its volumes when machines are lost, and a standby accepts any service.
    pub(super) fn check_replicated_volumes(
        &self,
        spec: &Spec,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let new = spec.volumes.iter().find(|mount| {
            mount.replicated && {
                let volume = self.view.volumes.get(&mount.of_slot(1).volume);
                volume.is_none_or(|volume| !volume.is_replicated)
            }
        });
        match new {
            Some(mount) if !self.view.is_suspended => {
                self.check_can_replicate(&mount.volume)?;
                self.check_constraints(&mount.volume, &spec.placement.constraints, at)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn convert_volume(
        &mut self,
        name: &str,
        is_replicated: bool,
        size_bytes: Option<u64>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let mut volume = self.idle_volume(name)?.clone();
        let size_bytes = size_bytes.unwrap_or(self.requested_size(name));
        check_size_limit(name, size_bytes).or_else(|why| refuse(Refusal::Invalid, why))?;
        if volume.is_replicated == is_replicated {
            self.store_volume(Volume {
                failure: None,
                ..volume
            });
            return Ok(CommandResult::Nothing);
        }
        volume.check_has_files().or_else(conflict)?;
        let size_bytes = if is_replicated {
            self.check_can_replicate(name)?;
            let constraints = self.constraints_of_volume(name).unwrap_or_default();
            self.check_constraints(name, &constraints, at)?;
            if self
                .volume_users(name)
                .any(|(user, mount)| !user.current.spec.can_replicate(mount))
            {
                return conflict(format!(
                    "volume {name} belongs to one worker, and cannot be replicated"
                ));
            }
            size_or_default(size_bytes.max(volume.size_bytes))
        } else {
            size_bytes
        };
        let Some(to) = volume.worker.filter(|_| volume.copy.is_some()) else {
            (volume.is_replicated, volume.size_bytes) = (is_replicated, size_bytes);
            let kind = if is_replicated { "replicated" } else { "local" };
            let message = format!("volume {name} is {kind} now");
            self.emit("volume.converted", EventSubject::default(), message, at);
            self.store_volume(Volume {
                failure: None,
                ..volume
            });
            return Ok(CommandResult::Nothing);
        };
        self.check_room(&volume, 1, at)?;
        self.check_can_attach(&volume, to)?;
        let transfer = Transfer {
            size_bytes,
            is_replicated,
            ..self.new_transfer(to)
        };
        self.begin_transfer(volume, transfer, at);
        Ok(CommandResult::Nothing)
    }

    /// Refuses to stop the tasks of `volume` for a transfer that `worker` could not finish.
    pub(super) fn check_can_attach(
        &self,
        volume: &Volume,
        worker: WorkerId,
    ) -> Result<(), Refused> {
        let (view, name) = (&self.view, &volume.name);
        let obstacle = match view.workers.get(&worker) {
            _ if view
                .replica_set(volume)
                .is_some_and(|set| view.lacks_quorum(set)) =>
            {
                Some("the volume has no quorum; see `volume ls`")
            }
            Some(worker) if !worker.is_gone() => view.storage_error(worker).map(String::as_str),
            _ => Some("it is down or removed"),
        };
        let worker = view.worker_name(worker);
        obstacle.map_or(Ok(()), |why| {
            conflict(format!("{worker} cannot attach volume {name}: {why}"))
        })
    }

    pub(super) fn resize_replicated(
        &mut self,
        name: &str,
        size_bytes: u64,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let volume = self.idle_volume(name)?.clone();
        if size_bytes < volume.size_bytes {
            return conflict(format!(
                "replicated volume {name} has {} bytes, and can only grow: export it, and import \
                 it into a smaller one",
                volume.size_bytes
            ));
        }
        self.store_volume(Volume {
            failure: None,
            ..volume
        });
        self.grow_volume(name, size_bytes, at);
        Ok(CommandResult::Nothing)
    }

    /// Does nothing unless the volume is replicated and smaller.
    pub(super) fn grow_volume(&mut self, name: &str, size_bytes: u64, at: EntryContext) {
        let volume = self.view.volumes.get(name).filter(|volume| {
            volume.is_replicated && volume.transfer.is_none() && volume.size_bytes < size_bytes
        });
        if let Some(volume) = volume.cloned() {
            self.store_volume(Volume {
                size_bytes,
                ..volume
            });
            let message = format!("volume {name} grows to {size_bytes} bytes");
            self.emit("volume.resized", EventSubject::default(), message, at);
        }
    }

    /// The largest size that a service asks for. Zero: none does.
    pub(super) fn requested_size(&self, name: &str) -> u64 {
        self.volume_users(name)
            .map(|(_, mount)| mount.size_bytes)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn promote_replica(
        &mut self,
        name: &str,
        worker: Option<&str>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let Some(mut set) = self.view.replica_set(self.idle_volume(name)?).cloned() else {
            return conflict(format!("volume {name} has no replicas"));
        };
        if self.view.redundancy(&set) != Redundancy::Lost {
            return conflict(format!(
                "a quorum of the replicas of volume {name} still exists: start their machines, or \
                 remove those that are certainly dead with `node rm --force`"
            ));
        }
        let chosen = worker.map(|name| self.known_worker(name)).transpose()?;
        let mut survivors = self.view.replicas(&set);
        survivors.retain(|replica| {
            replica.is_voter
                && !replica.has_state(ReplicaState::Failed)
                && chosen.is_none_or(|chosen| chosen.id == replica.worker.id)
        });
        if survivors.len() > 1 {
            return conflict(format!(
                "several replicas of volume {name} are left: name the worker of the one to keep"
            ));
        }
        let survivor = survivors.first().and_then(|replica| {
            let report = replica
                .report
                .filter(|report| report.state != ReplicaState::Rebuilding)?;
            Some((
                replica.worker.id,
                self.node_of(replica.worker.id)?,
                report.term,
            ))
        });
        let Some((worker, node, term)) = survivor else {
            return conflict(format!(
                "no complete replica of volume {name} has reported from {}: start its machine, \
                 and retry when `volume ls` no longer shows it as down or starting; if none is \
                 left, restore the volume from a backup",
                worker.unwrap_or("a worker that is up")
            ));
        };
        let known = set.reported_at.unwrap_or_default().0.max(term);
        let promotion = known.0.saturating_add(TERM_GAP);
        // The others may have entries that the survivor lacks, so they can only return empty.
        let only = BTreeSet::from([node]);
        set.retired.extend(&set.holders - &only);
        for former in &set.retired {
            set.removed_before.entry(*former).or_default();
        }
        for position in set.removed_before.values_mut() {
            *position = (Index(1), Term(promotion));
        }
        set.removed_before.remove(&node);
        set.founding.clear();
        (set.holders, set.targets, set.voters) = (only.clone(), only.clone(), only);
        (set.wanted, set.version) = (BTreeSet::from([worker]), set.version.saturating_add(1));
        (set.promotion, set.is_restored) = (Some(promotion), false);
        set.reported_at = Some((Term(promotion), Index(0)));
        self.store_replica_set(set, at);
        let message = format!(
            "the replica of volume {name} on {} was promoted: recent writes may be lost",
            self.view.worker_name(worker)
        );
        self.emit("volume.promoted", worker, message, at);
        Ok(CommandResult::Nothing)
    }
}

pub(super) fn size_or_default(size_bytes: u64) -> u64 {
    if size_bytes == 0 {
        REPLICATED_SIZE_BYTES
    } else {
        size_bytes
    }
}
