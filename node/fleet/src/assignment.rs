//! What a worker must run: the tasks that managers assign to it.

use base::types::{Epoch, ServiceId, TaskId};
use schemars::JsonSchema;
use secrets::Sealed;
use serde::{Deserialize, Serialize};
use service::{Desired, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// All assignments of a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Assignments {
    /// Epoch of the worker's registration.
    pub epoch: Epoch,
    /// Counts the changes within an epoch, from 1.
    pub assignments_version: u64,
    /// All tasks of the worker. It stops and removes any other task.
    pub tasks: Vec<Assignment>,
}

/// A task assigned to this worker. Only `desired` and the sealing of the secrets change during the
/// task's life.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Assignment {
    pub task: TaskId,
    pub service: ServiceId,
    /// From 1; for a global service, the id of the worker.
    pub slot: u64,
    /// Version of the service, from 1.
    pub version: u64,
    pub desired: Desired,
    /// The specification of that version, with the volumes of this slot. Many assignments share it.
    #[serde(with = "service::serde_arc")]
    #[schemars(with = "Spec")]
    pub spec: Arc<Spec>,
    /// Secrets by name, sealed for this worker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, SealedSecret>,
    /// For each volume, the first task that used it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, TaskId>,
    /// Volumes whose data was on an earlier disk of this worker.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_volumes: BTreeSet<String>,
    /// Ports on which the task listens, for each of [`Spec::port_targets`]. Chosen by the worker:
    /// managers send none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
}

impl Assignment {
    /// The port on which the task listens instead of `target`, as its specification calls it.
    pub fn real_port(&self, target: u16) -> u16 {
        let targets = self.spec.port_targets().into_iter().zip(&self.ports);
        let mut ports = targets.filter(|(named, _)| *named == target);
        ports.next().map_or(target, |(_, port)| *port)
    }

    /// Directory name of a volume of this task.
    pub fn volume_dir(&self, name: &str) -> String {
        volume_dir(name, self.volumes.get(name).copied())
    }
}

/// Directory name of a volume. A volume that was removed and created again under its name gets a
/// new directory, so it begins empty.
pub fn volume_dir(name: &str, first_task: Option<TaskId>) -> String {
    match first_task {
        Some(first) => format!("{name}.{first}"),
        None => name.to_owned(),
    }
}

/// A secret as managers send it to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SealedSecret {
    pub version: u64,
    /// The value, sealed for the worker's key; `None` if managers could not seal it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub sealed: Option<Sealed>,
    /// Why managers could not seal it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
