//! Who needs which replicated volume, which are mounted, and what follows from both.

use super::space::Usage;
use super::{Device, DeviceState};
use crate::task::Task;
use crate::task::types::VolumeState;
use base::types::{ServiceId, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use worker_protocol::assignment::Attachment;

/// Volumes are identified by their directory names.
#[derive(Default)]
pub(super) struct Table {
    pub(super) users: BTreeMap<TaskId, User>,
    /// Transfers and exports, by a serial number.
    pub(super) holds: BTreeMap<u64, (String, Attachment)>,
    pub(super) last_hold: u64,
    /// Each has a supervisor, which removes it.
    pub(super) volumes: BTreeMap<String, Volume>,
    /// Tasks whose last process has ended, but whose exit is not reported yet.
    pub(super) finished: BTreeSet<TaskId>,
    /// Tasks whose replacement was prepared on this worker.
    pub(super) replaced_here: BTreeSet<TaskId>,
    /// Whether the devices of earlier runs are known.
    pub(super) is_adopted: bool,
    /// Whether the machine shuts down.
    pub(super) is_closed: bool,
}

/// A task with replicated volumes that has not ended.
#[derive(PartialEq)]
pub(super) struct User {
    pub(super) service: ServiceId,
    pub(super) volumes: BTreeMap<String, Attachment>,
    has_process: bool,
    /// Whether it must end, and only blocked I/O can keep it from that.
    is_overdue: bool,
    /// Whether it starts no further attempt.
    pub(super) is_leaving: bool,
}

#[derive(Default)]
pub(super) struct Volume {
    /// None once it is being detached.
    pub(super) device: Option<Arc<dyn Device>>,
    /// The tasks that the device knows.
    pub(super) registered: BTreeSet<TaskId>,
    /// Why the last device has ended.
    pub(super) failure: Option<String>,
    pub(super) usage: Option<Usage>,
    /// Whether an attempt was made to limit its space. Nobody may write before that.
    pub(super) is_measured: bool,
    /// Whether the disks of its replicas let it grow no further.
    pub(super) is_out_of_space: bool,
    pub(super) limit_error: Option<String>,
    pub(super) growth_error: Option<String>,
}

impl User {
    pub(super) fn of(task: &Task) -> Option<(TaskId, User)> {
        let assignment = task.assignment();
        let (has_process, is_leaving) = (task.may_have_process(), task.is_leaving());
        if assignment.replicated.is_empty() || is_leaving && !has_process {
            return None;
        }
        let volumes = assignment.replicated.iter();
        let volumes = volumes.map(|(name, attachment)| (assignment.volume_dir(name), *attachment));
        let user = User {
            service: assignment.service,
            volumes: volumes.collect(),
            has_process,
            is_overdue: is_leaving && task.is_beyond_signals(),
            is_leaving,
        };
        Some((assignment.task, user))
    }
}

impl Table {
    pub(super) fn tasks(&self, name: &str) -> BTreeSet<TaskId> {
        let users = self
            .users
            .iter()
            .filter(|(_, user)| user.volumes.contains_key(name));
        users
            .map(|(id, _)| *id)
            .filter(|id| !self.finished.contains(id))
            .collect()
    }

    /// The newest attachment that somebody needs.
    pub(super) fn wanted(&self, name: &str) -> Option<Attachment> {
        let of_tasks = self
            .tasks(name)
            .into_iter()
            .map(|id| self.users[&id].volumes[name]);
        let holds = self.holds.values().filter(|(held, _)| held == name);
        let all = of_tasks.chain(holds.map(|(_, attachment)| *attachment));
        all.max_by_key(|attachment| attachment.generation)
            .filter(|_| !self.is_closed)
    }

    pub(super) fn has_processes(&self, name: &str) -> bool {
        self.tasks(name).iter().any(|id| self.users[id].has_process)
    }

    /// A process that waits for I/O survives SIGKILL. If the quorum never returns, only an abort
    /// lets its task end, and the volume be restored or removed.
    ///
    /// After a failover of the volume, a frozen task gets no grace period. It will never run again,
    /// and its clients would wait on their connections instead of reaching its successor.
    pub(super) fn blocks_stop(&self, name: &str) -> bool {
        let may_abort = |id: &TaskId| {
            let user = &self.users[id];
            let is_replaced = user.is_leaving && user.volumes[name].generation == 0;
            user.is_overdue || is_replaced || !user.has_process
        };
        self.device(name).map(state_of) == Some(DeviceState::Frozen)
            && self.has_processes(name)
            && self.tasks(name).iter().all(may_abort)
    }

    pub(super) fn device(&self, name: &str) -> Option<&Arc<dyn Device>> {
        self.volumes.get(name)?.device.as_ref()
    }

    /// Whether the device must make way for a newer attachment, which locks out the writers that
    /// managers have chosen in between. That is not worth interrupting anybody.
    pub(super) fn is_outdated(&self, name: &str) -> bool {
        let Some((device, wanted)) = self.device(name).zip(self.wanted(name)) else {
            return false;
        };
        let stays = |id: &TaskId| self.users[id].has_process && !self.users[id].is_leaving;
        let is_busy =
            self.tasks(name).iter().any(stays) || self.holds.values().any(|(held, _)| held == name);
        let config = device.config();
        config.group != wanted.group || config.generation < wanted.generation && !is_busy
    }

    /// The worst state among the volumes of each task.
    pub(super) fn states(&self) -> Vec<(TaskId, VolumeState)> {
        let mut states = Vec::new();
        for (id, user) in &self.users {
            if self.is_adopted && !self.finished.contains(id) {
                let all = user.volumes.keys().map(|name| self.state(*id, name));
                states.extend(all.max().map(|worst| (*id, worst)));
            }
        }
        states
    }

    fn state(&self, task: TaskId, name: &str) -> VolumeState {
        let (volume, attachment) = (self.volumes.get(name), self.users[&task].volumes[name]);
        let device = self
            .device(name)
            .filter(|device| device.config().group == attachment.group);
        let may_start = volume
            .is_some_and(|volume| volume.is_measured && volume.registered.contains(&task))
            && attachment.generation > 0
            && !self.is_outdated(name);
        let failure = match device.map(state_of) {
            Some(DeviceState::Mounted) if may_start => return VolumeState::Mounted,
            Some(DeviceState::Mounted) => return VolumeState::Pending,
            Some(DeviceState::Frozen) => return VolumeState::Frozen,
            Some(DeviceState::Ended(why)) => Some(why),
            Some(DeviceState::Attaching) | None => volume.and_then(|volume| volume.failure.clone()),
        };
        let name = name.rsplit_once('.').map_or(name, |(name, _copy)| name);
        VolumeState::Unmounted(failure.map(|why| format!("volume {name} is not mounted: {why}")))
    }
}

pub(super) fn state_of(device: &Arc<dyn Device>) -> DeviceState {
    let states = device.state();
    states.borrow().clone()
}
