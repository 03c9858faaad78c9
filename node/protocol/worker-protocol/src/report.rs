//! What a worker tells managers: who it is, its machine, and the status of its tasks.

use crate::assignment::ContainerAddress;
use crate::preparation::PreparationReport;
use base::feature_level::Release;
use base::types::{ClusterId, Epoch, Incarnation, TaskId, WorkerId};
use schemars::JsonSchema;
use secrets::seal::PublicKey;
use serde::{Deserialize, Deserializer, Serialize};
use service::State;
use service::spec::Amounts;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Identity {
    /// Zero: the worker belongs to no cluster yet.
    pub cluster: ClusterId,
    /// Zero: not registered yet.
    pub worker: WorkerId,
    /// Incarnation of the worker's disk. Reports are numbered within it.
    pub incarnation: Incarnation,
}

/// A worker's registration with a manager.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Registration {
    pub identity: Identity,
    /// Highest epoch received.
    pub epoch: Epoch,
    /// Version of the assignments, within the epoch.
    pub assignments_version: u64,
    /// Whether the worker's process has restarted since that epoch began. If so, it needs a greater
    /// epoch.
    pub process_restarted: bool,
    #[serde(deserialize_with = "by_task")]
    pub tasks: BTreeMap<TaskId, Observation>,
    /// Number of the newest report. Each report up to it is covered by `tasks`, or concerns a task
    /// that managers have removed.
    pub newest_report: u64,
}

/// Deserializes a map with task ids as keys. Inside a tagged enum, serde does not convert JSON keys
/// to numbers.
fn by_task<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<TaskId, Observation>, D::Error> {
    let by_text: BTreeMap<String, Observation> = Deserialize::deserialize(from)?;
    let entry = |(key, seen): (String, Observation)| {
        let id = key.parse().map_err(serde::de::Error::custom)?;
        Ok((TaskId(id), seen))
    };
    by_text.into_iter().map(entry).collect()
}

/// The reported status of one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    /// Counts from 1 within an incarnation of the worker's disk; greater is newer.
    pub number: u64,
    pub task: TaskId,
    #[serde(flatten)]
    pub observation: Observation,
}

/// How a process ended. All fields are unset if the worker did not observe the exit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Exit {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<i32>,
    /// Signal that killed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// Whether it was killed because it exceeded its memory limit.
    #[serde(default)]
    pub oom: bool,
    /// Whether it was killed to free the worker's disk of its files outside volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub evicted: bool,
}

impl Exit {
    /// The worker did not observe the exit.
    pub const UNKNOWN: Exit = Exit {
        code: None,
        signal: None,
        oom: false,
        evicted: false,
    };

    pub fn is_success(self) -> bool {
        self.code == Some(0) && !self.oom
    }

    /// A phrase that follows "it".
    pub fn describe(self) -> String {
        match self {
            Exit { oom: true, .. } => "exceeded its memory limit and was killed".to_owned(),
            Exit { evicted: true, .. } => {
                "was killed to free its worker's disk: it had most files outside volumes".to_owned()
            }
            Exit {
                code: Some(code), ..
            } => format!("exited with code {code}"),
            Exit {
                signal: Some(signal),
                ..
            } => format!("exited on signal {signal}"),
            _ => "exited with an unknown code".to_owned(),
        }
    }
}

/// Explains why a task ended, from its exit and its message. The message often contains the exit
/// already. May be empty.
pub fn exit_reason(exit: Option<Exit>, message: &str) -> String {
    match exit.map(Exit::describe) {
        Some(how) if message.is_empty() => how,
        Some(how) if !message.contains(&how) => format!("{how}: {message}"),
        _ => message.to_owned(),
    }
}

/// The state of a task as its worker reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Observation {
    pub state: State,
    /// Whether it ran, but its process has ended or is not healthy again yet, and the worker
    /// restarts it. The state stays `running`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restarting: bool,
    /// Attempts started so far.
    pub attempts: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Exit>,
    /// Reason for the state; may be empty.
    pub message: String,
    /// Ports that its worker has chosen for it. Empty until its process has started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// Set with `ports`, for a container with its own network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<ContainerAddress>,
}

impl Observation {
    /// Most ports of a task.
    pub const PORTS_MAX: usize = 512;

    /// Whether it is within the limits. No worker of this program exceeds them.
    pub fn is_within_limits(&self) -> bool {
        self.ports.len() <= Self::PORTS_MAX
    }
}

/// What a worker publishes about its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MachineInfo {
    /// Unique among workers. Fixed when the worker joins.
    pub name: String,
    /// HTTP address, `host:port`.
    pub address: String,
    /// Operating system and processor, such as `linux/amd64`.
    pub platform: String,
    /// Whether it can run container images.
    #[serde(default)]
    pub containers: bool,
    /// Whether its containers listen in the network of the machine.
    #[serde(default)]
    pub shares_network: bool,
    /// Why it cannot have replicated volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_error: Option<String>,
    /// Resources for tasks.
    #[serde(deserialize_with = "base::tolerant::read")]
    pub capacity: Amounts,
    /// The key for which the secrets of its tasks are sealed. None: it cannot receive secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub public_key: Option<PublicKey>,
    /// The worker's program.
    #[serde(default)]
    pub release: Release,
    /// Initial labels, used only when the worker joins.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(example = WorkerReports::example())]
pub struct WorkerReports {
    pub worker: WorkerId,
    /// Epoch of its registration.
    pub epoch: Epoch,
    /// Incarnation of its data directory. Reports are numbered within it.
    pub incarnation: Incarnation,
    /// Oldest first.
    pub reports: Vec<Report>,
    /// Reports that the worker could not write to its disk. They are applied, but not acknowledged:
    /// after a crash, their numbers may stand for other reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<Report>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preparations: Vec<PreparationReport>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<crate::floating_ip::AddressReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Box<cluster_types::storage::StorageReport>>,
    /// Announces that its machine shuts down. Sent alone, and repeated until no task is left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shutting_down: bool,
}

impl WorkerReports {
    fn example() -> Self {
        let observation = Observation {
            state: State::Running,
            restarting: false,
            attempts: 1,
            exit: None,
            message: String::new(),
            ports: Vec::new(),
            container: None,
        };
        WorkerReports {
            worker: WorkerId(1),
            epoch: Epoch(3),
            incarnation: Incarnation(7),
            reports: vec![Report {
                number: 5,
                task: TaskId(6),
                observation,
            }],
            ..WorkerReports::default()
        }
    }
}
