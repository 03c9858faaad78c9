//! Where tasks and data are before an outage.

use crate::Stage;
use base::types::NodeId;
use scheduler::{ClusterView, Explainer, LeaderContext};
use serde::{Deserialize, Serialize};
use state::ClusterState;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The machine of each running task, by service.
    pub tasks: BTreeMap<String, Vec<String>>,
    /// The machine of each volume, or of its writer.
    pub volumes: BTreeMap<String, String>,
    /// The machines of each replicated volume.
    pub volume_replicas: BTreeMap<String, Vec<String>>,
    pub partitions: Vec<Partition>,
    /// Tasks that have no place without any fault, in sentences.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    pub topic: String,
    pub number: u32,
    /// The machine of the leader, then the others by name.
    pub machines: Vec<String>,
}

impl Partition {
    /// The name under which writes to it are recorded.
    pub fn caller(&self) -> String {
        format!("topic:{}/{}", self.topic, self.number)
    }
}

impl Layout {
    /// Fails with a line for each service that has no running task.
    pub fn of(stage: &Stage, state: &ClusterState) -> Result<Layout, String> {
        let view = &state.fleet.view;
        let (mut layout, mut missing) = (Layout::default(), Vec::new());
        for service in view.services.values() {
            let name = &service.current.spec.name;
            let running = view
                .tasks
                .of_service(service.id)
                .filter(|it| it.is_available());
            let machines =
                Vec::from_iter(running.filter_map(|it| Some(view.worker_name(it.worker?))));
            match (pending(view, name), machines.is_empty()) {
                (Some((_, why)), true) => missing.push(format!("{name} cannot be scheduled: {why}")),
                (Some((count, why)), false) => layout.notes.push(format!(
                    "Even without a fault, {count} of the tasks of {name} cannot be scheduled: {why}."
                )),
                (None, true) if view.tasks.of_service(service.id).next().is_none() => {
                    missing.push(format!(
                        "{name} has no task: no worker meets its constraints"
                    ));
                }
                (None, true) => missing.push(format!("no task of {name} becomes healthy in time")),
                (None, false) => {}
            }
            layout.tasks.insert(name.clone(), machines);
        }
        if !missing.is_empty() {
            return Err(missing.join("\n"));
        }
        let volumes = view.volumes.values();
        layout.volumes = volumes
            .filter_map(|it| Some((it.name.clone(), view.worker_name(it.worker?))))
            .collect();
        for volume in view.volumes.values() {
            if let Some(set) = view.replica_set(volume) {
                let machines = set.wanted.iter().map(|id| view.worker_name(*id));
                layout
                    .volume_replicas
                    .insert(volume.name.clone(), machines.collect());
            }
        }
        let managers = stage.manager_names();
        let machine = |id: &NodeId| managers.get(id.0 as usize - 1).cloned();
        for partition in state.streams.partitions.values() {
            if stage.topics.iter().any(|it| it.name == partition.topic) {
                let mut replicas = partition.replicas.clone();
                replicas.sort_by_key(|id| (*id != partition.leader, *id));
                layout.partitions.push(Partition {
                    topic: partition.topic.clone(),
                    number: partition.number,
                    machines: replicas.iter().filter_map(machine).collect(),
                });
            }
        }
        Ok(layout)
    }

    pub(crate) fn machines_of(&self, service: &str) -> &[String] {
        self.tasks.get(service).map_or(&[], Vec::as_slice)
    }

    /// The partition that is written for all with the same leader and replicas as this one.
    pub(crate) fn probe_of<'a>(&'a self, partition: &'a Partition) -> &'a Partition {
        let mut all = self.partitions.iter();
        all.find(|it| it.machines == partition.machines)
            .unwrap_or(partition)
    }

    /// The partitions that are written.
    pub fn probed(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(|it| self.probe_of(it) == *it)
    }

    /// Whether this machine writes a volume, or has a disk that a partition cannot do without.
    pub(crate) fn has_sole_data(&self, machine: &String) -> bool {
        let needs = |it: &Partition| it.machines.len() < 3 && it.machines.contains(machine);
        self.volumes.values().any(|on| on == machine) || self.partitions.iter().any(needs)
    }
}

/// The number of tasks of a service that have no place, and the scheduler's reason for the first.
pub(crate) fn pending(view: &ClusterView, name: &str) -> Option<(u32, String)> {
    let service = view
        .services
        .values()
        .find(|it| it.current.spec.name == name)?;
    let tasks = Vec::from_iter(
        view.tasks
            .of_service(service.id)
            .filter(|it| it.is_pending()),
    );
    let first = tasks.first()?;
    let why = Explainer::new(view, &LeaderContext::default()).explain(first);
    Some((tasks.len() as u32, why.summary.clone()))
}
