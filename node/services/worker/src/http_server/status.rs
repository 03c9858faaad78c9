//! The status of a worker, for its HTTP server and its program.

use crate::task::Task;
use crate::task::types::ProcessHandle;
use base::types::{Epoch, ServiceId, TaskId};
use serde::Serialize;
use service::Desired;
use std::collections::BTreeMap;
use worker_protocol::report::{Identity, Observation};

/// The status of a worker at one moment.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Status {
    pub name: String,
    pub identity: Identity,
    /// Highest epoch received.
    pub epoch: Epoch,
    /// Version of the assignments, within the epoch.
    pub assignments_version: u64,
    /// State of the connection to managers.
    pub connection: ConnectionStatus,
    /// Remaining time of the lease, milliseconds.
    pub lease_left_ms: u64,
    /// Reports that managers have not acknowledged.
    pub reports_waiting: usize,
    /// Effects that wait until the worker's state is durable.
    pub effects_held: usize,
    /// Whether processes run that belong to no task. They may have any volume.
    pub has_orphans: bool,
    /// Whether a task that has ended could start again after a crash, because the disk has failed.
    #[serde(skip)]
    pub has_unsaved_end: bool,
    /// Why the state could not be written; unset if it is written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsaved: Option<String>,
    /// Why the worker rejected a registration; reset at the next successful registration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// Ports, routes and networks that do not work on this worker, one sentence each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unpublished: Vec<String>,
    /// The entry of `unpublished` that says why containers are cut off.
    #[serde(skip)]
    pub network: Option<String>,
    pub tasks: Vec<TaskStatus>,
}

impl Status {
    /// Everything that is wrong, one sentence each.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(why) = &self.unsaved {
            problems.push(format!(
                "{why}: the worker starts no task until its state is written"
            ));
        }
        problems.extend(self.refused.clone());
        problems.extend(self.unpublished.iter().cloned());
        if self.connection.removed {
            problems.extend(self.connection.error.clone());
        } else if !self.connection.registered {
            let why = match self.connection.error.as_deref() {
                Some(why) => format!(" ({why})"),
                None => String::new(),
            };
            problems.push(format!(
                "not registered with managers{why}: running tasks continue"
            ));
        }
        problems
    }
}

/// State of the connection to managers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ConnectionStatus {
    /// Whether the worker is registered.
    pub registered: bool,
    /// Whether the cluster has removed the worker.
    pub removed: bool,
    /// The manager to which the worker connected last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manager: Option<String>,
    /// Why the last registration or connection attempt ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl ConnectionStatus {
    pub(crate) fn on_registered(&mut self) {
        self.registered = true;
        self.removed = false;
        self.error = None;
    }

    /// The registration, or an attempt to begin one, has ended.
    pub(crate) fn on_disconnected(&mut self, why: String) {
        self.registered = false;
        self.error = Some(why);
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct TaskStatus {
    pub task: TaskId,
    pub service: ServiceId,
    pub service_name: String,
    pub slot: u64,
    pub version: u64,
    pub desired: Desired,
    /// What the worker reports to managers.
    #[serde(flatten)]
    pub observation: Observation,
    /// The executor's handle of the process, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub process: Option<ProcessHandle>,
    /// Its volumes, each with the name of its directory.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, String>,
    #[serde(skip)]
    pub assignment: worker_protocol::assignment::Assignment,
}

impl TaskStatus {
    pub(crate) fn of(task: &Task) -> Self {
        let assignment = task.assignment();
        let volumes = assignment.spec.volumes.iter().map(|mount| &mount.volume);
        TaskStatus {
            task: assignment.task,
            service: assignment.service,
            service_name: assignment.spec.name.clone(),
            slot: assignment.slot,
            version: assignment.version,
            desired: assignment.desired,
            assignment: assignment.clone(),
            observation: task.observation(),
            process: task.handle().cloned(),
            volumes: volumes
                .map(|name| (name.clone(), assignment.volume_dir(name)))
                .collect(),
        }
    }
}
