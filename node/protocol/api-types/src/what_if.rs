//! What the loss of machines would do to the cluster, and its single points of failure.

use crate::header::ReadHeader;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Supposed faults, at most 100. Each entry selects machines: by the name of one of their nodes, or
/// by a label as `KEY=VALUE`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(example = WhatIfRequest::example())]
pub struct WhatIfRequest {
    /// These machines stop, and keep their data.
    pub down: Vec<String>,
    /// Their workers are drained, before the other faults happen.
    pub drain: Vec<String>,
    /// These machines stop, and their data is lost.
    pub lose_disk: Vec<String>,
}

impl WhatIfRequest {
    fn example() -> Self {
        WhatIfRequest {
            down: vec!["w1".to_owned()],
            ..WhatIfRequest::default()
        }
    }
}

/// The effects of supposed faults. The lists have only what is affected. Each `summary` says the
/// same as the fields beside it, for people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WhatIfAnswer {
    /// The faults with their machines, such as `m1 and m2 are down`.
    pub faults: String,
    /// What stops or is lost: `managers`, `service/NAME`, `floating-ip/ADDRESS`, `topic/NAME` and
    /// `volume/NAME`.
    pub outages: Vec<String>,
    pub managers: ManagersEffect,
    /// The longest outages first.
    pub services: Vec<ServiceEffect>,
    /// The first 1,000 tasks of the selected machines.
    pub tasks: Vec<TaskEffect>,
    #[serde(default)]
    pub floating_ips: Vec<FloatingIpEffect>,
    pub topics: Vec<TopicEffect>,
    pub volumes: Vec<VolumeEffect>,
    /// Assumptions and further findings, for people.
    pub notes: Vec<String>,
    /// False if the scheduler reached its limit of work. Then more tasks may find a place.
    pub complete: bool,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ManagersEffect {
    pub voters: usize,
    /// Voters that run after the faults.
    pub left: usize,
    /// Without it, no task moves, and no topic accepts records for longer than 30 s.
    pub has_majority: bool,
    pub summary: String,
}

/// For how long a service, or one that it needs, has no running task.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ServiceOutage {
    /// Until the machines return, or an operator acts.
    UntilRepaired,
    /// Until the cluster has started another task.
    UntilReplaced,
    /// A task runs all the time, or the service is a job that runs again.
    None,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceEffect {
    pub name: String,
    pub outage: ServiceOutage,
    /// The service that causes the outage, if that is a direct or indirect dependency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Tasks that run now.
    pub before: usize,
    /// Tasks that run when the cluster has done what it can.
    pub after: usize,
    /// With an outage: up to 20 services that are known to call it, also through others.
    pub callers: Vec<String>,
    pub summary: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskEffect {
    pub service: String,
    pub slot: u64,
    /// Its worker now.
    pub from: String,
    /// The worker of its replacement. Null if there is none.
    pub to: Option<String>,
    /// Why there is none.
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicEffect {
    /// `__consumer_offsets` is the log of consumer groups and transactions.
    pub name: String,
    /// Numbers of the partitions that lose a replica, and keep their quorum.
    pub degraded: Vec<u32>,
    /// Those that lose a replica, and have no quorum.
    pub without_majority: Vec<u32>,
    /// Those of them that have no quorum of disks left. Acknowledged records can be lost.
    pub lost: Vec<u32>,
    pub summary: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeEffect {
    pub name: String,
    pub node: String,
    /// Otherwise it is at worst out of reach for tasks.
    pub is_lost: bool,
    /// Whether a service puts it into backups. That does not mean that one was taken.
    pub is_in_backups: bool,
    pub summary: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FloatingIpEffect {
    pub address: String,
    /// Otherwise it moves to another machine.
    pub is_lost: bool,
    pub summary: String,
}

/// The single points of failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RisksAnswer {
    /// The machines that were tried.
    pub machines: Vec<String>,
    /// The zones that were tried, as `zone=NAME`.
    pub zones: Vec<String>,
    pub risks: Vec<Risk>,
    #[serde(default)]
    pub stacks: Vec<StackRisk>,
    /// Assumptions and further findings, for people.
    pub notes: Vec<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StackRisk {
    pub name: String,
    /// The loss of any of these stops a service of the stack until the machine is repaired. A
    /// service whose peers keep their quorum does not count.
    pub fatal_machines: Vec<String>,
}

/// Something that the loss of one machine or zone stops.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Risk {
    /// `managers`, `service/NAME`, `volume/NAME`, `floating-ip/ADDRESS` or `topic/NAME`.
    pub name: String,
    /// The loss of any one of these machines and zones is enough. Empty if it has stopped already.
    pub causes: Vec<String>,
    /// What happens, for people.
    pub effect: String,
    /// What to change, for people.
    pub advice: String,
    /// Command lines, in their order. On a copy of the state, they have removed the risk. Empty if
    /// commands alone cannot.
    pub commands: Vec<String>,
}
