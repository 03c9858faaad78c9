//! What a worker must run: the tasks that managers assign to it.

use base::types::{Epoch, GroupId, ServiceId, TaskId};
use schemars::JsonSchema;
use secrets::Sealed;
use serde::{Deserialize, Serialize};
use service::upstreams::Upstream;
use service::{Desired, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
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

/// A task assigned to this worker. Only `desired`, `replicated` and the sealing of the secrets
/// change during the task's life.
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
    /// For each volume, the id of its copy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, TaskId>,
    /// Volumes whose data was on an earlier disk of this worker.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_volumes: BTreeSet<String>,
    /// Those of its volumes that are replicated.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replicated: BTreeMap<String, Attachment>,
    /// Ports of the worker: one for each of [`Spec::port_targets`], then one for each upstream. A
    /// container with its own network has only one, for tunnels from other workers. Chosen by the
    /// worker: managers send none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// Chosen with `ports`, for a container with its own network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<ContainerAddress>,
}

/// What a worker needs to attach a replicated volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Attachment {
    pub group: GroupId,
    /// Grows with each new writer. Zero: this worker is no longer the writer, and must not attach.
    pub generation: u64,
    pub size_bytes: u64,
}

/// Where a container listens, as seen from its machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContainerAddress {
    pub address: Ipv4Addr,
}

/// Each target of a task with the port on which it listens instead.
pub fn port_map(
    spec: &Spec,
    ports: &[u16],
    container: Option<&ContainerAddress>,
) -> Vec<(u16, u16)> {
    let targets = spec.port_targets();
    let ports = container.map_or(ports, |_| &targets);
    let kept = spec.host_ports().into_iter().map(|port| (port, port));
    kept.chain(targets.iter().copied().zip(ports.iter().copied()))
        .collect()
}

impl Assignment {
    /// See [`port_map`].
    pub fn port_map(&self) -> Vec<(u16, u16)> {
        port_map(&self.spec, &self.ports, self.container.as_ref())
    }

    /// Where its worker reaches the port that the specification calls `target`: `host:port`.
    pub fn local_address(&self, target: u16) -> String {
        if let Some(container) = &self.container {
            return format!("{}:{target}", container.address);
        }
        let found = self
            .port_map()
            .into_iter()
            .rfind(|(named, _)| *named == target);
        format!("127.0.0.1:{}", found.map_or(target, |(_, port)| port))
    }

    /// Each upstream with the loopback port that leads to it.
    pub fn upstreams(&self) -> impl Iterator<Item = (Upstream<'_>, u16)> {
        let named = &self.spec.upstreams;
        let ports = &self.ports[self.ports.len().saturating_sub(named.len())..];
        let both = named.iter().zip(ports);
        both.filter_map(|(text, port)| Some((Upstream::parse(text)?, *port)))
    }

    /// Directory name of a volume of this task.
    pub fn volume_dir(&self, name: &str) -> String {
        volume_dir(name, self.volumes.get(name).copied())
    }
}

/// Directory name of a volume. A volume that was removed and created again under its name gets a
/// new directory, so it begins empty.
pub fn volume_dir(name: &str, copy: Option<TaskId>) -> String {
    match copy {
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

/// An image that a worker must have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pull {
    pub image: String,
    /// Name and value of the secret for its registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<(String, SealedSecret)>,
    /// The stack whose share of the disk it uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
}

/// Response of `GET /v1/images` of a worker: the result of the last pull of each image in its list.
pub type PullResults = BTreeMap<String, Result<(), String>>;
