//! The result of a rehearsal, which is also the output of `storm rehearse --json`.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rehearsal {
    /// The largest number of runs of one outage.
    pub seeds: u64,
    /// The services, first those that users call. Then the ingress, the keys and the topics.
    pub subjects: Vec<Watched>,
    pub outages: Vec<OutageResult>,
    /// Whether `--outage` chose the outages, so that others were not tried.
    pub are_chosen: bool,
    pub limits: Vec<LimitResult>,
    /// What was assumed or left out for this cluster, in sentences.
    pub notes: Vec<String>,
}

impl Rehearsal {
    /// See [`Watched::label`].
    pub fn label(&self, subject: &Subject) -> String {
        let found = self
            .subjects
            .iter()
            .find(|watched| watched.subject == *subject);
        found.map_or_else(|| subject.to_string(), |watched| watched.label.clone())
    }
}

/// Something that users of the cluster need.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "kind", content = "name", rename_all = "snake_case")]
pub enum Subject {
    Service(String),
    /// The address of one machine, in a cluster without a floating IP or a load balancer.
    Ingress,
    /// Writes to the key-value store. Deployments and rescheduling need the same majority.
    Keys,
    Topic(String),
}

impl fmt::Display for Subject {
    /// As in `--max-outage`: `web`, `keys`, `topic:orders`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Service(name) => out.pad(name),
            Subject::Ingress => out.pad("ingress"),
            Subject::Keys => out.pad("keys"),
            Subject::Topic(name) => out.pad(&format!("topic:{name}")),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    pub subject: Subject,
    /// Its name for people. That of a service is the one in its Compose file.
    pub label: String,
    /// Whether it is a service that clients outside of the cluster call.
    pub is_public: bool,
}

/// One fault, or two at the same time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// As in `--outage`: `machine:a1`, `zone:b`, `leader`, `machine:a1+rollout:web`.
    pub name: String,
    /// Such as "Machine a1 loses power".
    pub title: String,
    pub faults: Vec<Fault>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "of", rename_all = "snake_case")]
pub enum Fault {
    /// This machine loses power.
    Machine(String),
    /// This machine hangs, and its network is silent. It continues later.
    Freeze(String),
    /// This machine shuts down gracefully, and starts again.
    Reboot(String),
    /// All machines of this zone lose power.
    Zone(String),
    /// The machine of the leading manager loses power.
    Leader,
    /// The machines of a majority of the managers lose power.
    Majority,
    /// The machines of all managers lose power.
    Managers,
    /// This machine is cut off from all others, and from the callers.
    CutMachine(String),
    /// This zone is cut off from all others, and from the callers.
    CutZone(String),
    /// These two machines do not reach each other. Callers reach both.
    CutLink(String, String),
    /// The disk of this machine has no free space.
    FullDisk(String),
    /// This machine is half broken, while its worker keeps sending heartbeats.
    Gray(GrayFault, String),
    /// This machine loses power and its disk. It does not come back.
    LostDisk(String),
    /// This service gets a version whose processes never answer, and never pass a health check.
    Rollout(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GrayFault {
    /// Open connections work, but new ones fail in both directions.
    NoConnections,
    /// The interface with the floating IP is down. The cluster uses another one.
    PublicLink,
    /// Large packets vanish between it and the other machines.
    Mtu,
    ReadOnlyDisk,
    HungProxy,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OutageResult {
    pub outage: Outage,
    pub runs: u64,
    /// One for each of [`Rehearsal::subjects`], in that order.
    pub effects: Vec<Effect>,
    /// Runs in which a checker failed. Each shows a bug of Seaworthy or of its simulator.
    pub broken_runs: Vec<BrokenRun>,
}

/// What an outage does to one subject.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Effect {
    pub subject: Subject,
    pub downtime: Spread<Downtime>,
    /// What could not be read or is not simulated, in sentences. Unless this is empty, the real
    /// effect may differ from the figures.
    pub unknown: Vec<String>,
    /// Of five calls a second. None for [`Subject::Ingress`]. With
    /// [`Downtime::UntilRepaired`] or [`Fact::KeepsFailing`], it shows only how long the run was.
    pub failed_calls: Option<Spread<u64>>,
    /// From the repair until the first answer, in the runs in which it was down until then.
    pub after_repair_ms: Option<Spread<u64>>,
    /// Of all runs.
    pub data_at_risk: Vec<DataAtRisk>,
    /// Of the worst run, and [`Fact::KeepsFailing`] of any.
    pub facts: Vec<Fact>,
    pub worst_seed: u64,
    /// The command that writes the replay page of the worst run.
    pub replay: String,
}

/// Minimum, median and maximum over the runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread<T> {
    pub best: T,
    pub usual: T,
    pub worst: T,
}

/// The longest time between two successful responses. Less than 500 ms counts as 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Downtime {
    Ms(u64),
    /// The cluster does not bring the subject back by itself. If the outage has a fixed length:
    /// the subject did not come back after it either.
    UntilRepaired,
}

impl fmt::Display for Downtime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Downtime::Ms(0) => out.pad("none"),
            Downtime::Ms(ms) => out.pad(&format!("{:.1} s", *ms as f64 / 1e3)),
            Downtime::UntilRepaired => out.pad("until repaired"),
        }
    }
}

/// Data whose copies are all, or in their majority, on machines of the outage.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataAtRisk {
    /// None for keys and for the records of a topic.
    pub volume: Option<String>,
    /// The machines of the outage that have it.
    pub machines: Vec<String>,
    /// Whether it needs a backup or a recovery. Otherwise it is out of reach until the repair.
    pub is_lost: bool,
}

/// Something that was seen in a run, and explains its figures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Fact {
    /// So many of its tasks ran on these machines of the outage.
    CopiesHit {
        hit: u32,
        of: u32,
        machines: Vec<String>,
    },
    /// Tasks had no place at the end. The reason is the scheduler's.
    Pending { tasks: u32, reason: String },
    /// The first new process started so long after the fault, on this machine.
    Replaced { after_ms: u64, machine: String },
    /// Only so many managers were left, or replicas of a partition of this topic.
    NoMajority { left: u32, of: u32 },
    /// A task was stopped, because its worker got no lease.
    LeaseEnded,
    /// It depends on this service, whose requests failed too.
    Needs { service: String },
    /// It responds, but this share of the requests still failed at the end.
    KeepsFailing { percent: u32 },
    /// The disk of its volume on this machine was full, so its writes failed.
    DiskFull { machine: String },
    /// What became of the bad version.
    Rollout { was_rolled_back: bool },
    /// It was still out of service after the repair.
    NotBack,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokenRun {
    pub seed: u64,
    pub failure: String,
    pub replay: String,
}

/// A limit of `--max-outage`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitResult {
    pub subject: Subject,
    pub max_ms: u64,
    /// Names of the outages whose worst run exceeds it. Pairs, [`Fault::Majority`] and
    /// [`Fault::Managers`] count only if `--outage` chose them.
    /// [`Fact::KeepsFailing`] and [`Effect::unknown`] exceed every limit.
    pub exceeded_by: Vec<String>,
}
