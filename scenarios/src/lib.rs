//! Scenarios: TOML files that describe a cluster, its clients, the faults and the expected results,
//! and the types that read them. Pure data.
//!
//! A [`Scenario`] has two readers. Operators read it as a page of the handbook. The simulator draws
//! a plan from it for each seed. Every number that a seed may vary is a [`Span`]. This crate does
//! not depend on other crates of the workspace: `sim` carries out the steps, `workloads`
//! runs the clients.

mod auth;
mod checker;
mod defaults;
mod error;
mod freeze;
mod machines;
mod procedure;
mod registry;
mod sites;
mod step;
mod streams;
mod sweep;
mod traffic;
mod variant;
mod volumes;

pub use auth::Auth;
pub use checker::{Checker, Failure};
pub use error::Error;
pub use freeze::{Freeze, NOT_FROZEN};
pub use machines::{MachineOperation, Machines};
pub use procedure::Procedure;
pub use registry::{all, find, with_handbook_page};
pub use sites::{Incident, Sites};
pub use step::{
    Action, Crash, CutDirection, CutShape, GrayFailure, Remedy, Step, StorageCrash, Target,
    TokenKind, Trigger,
};
pub use streams::{Replica, Streams, Topic};
pub use sweep::{Cost, Costs, Sweep};
pub use traffic::{Caller, Ingress, RequestFault};
pub use variant::Variant;
pub use volumes::{VolumeFault, VolumesAlone};

use defaults::{client_timeout, half, is_nothing, is_yes, one, yes, zero};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

/// A range that a seed draws from, both ends included. A single number in TOML is a range with one
/// value.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "SpanText", into = "SpanText")]
pub struct Span {
    pub low: f64,
    pub high: f64,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a number, or two: [from, to]")]
enum SpanText {
    One(f64),
    Two([f64; 2]),
    Full { low: f64, high: f64 },
}

impl TryFrom<SpanText> for Span {
    type Error = &'static str;

    fn try_from(text: SpanText) -> Result<Self, Self::Error> {
        let (low, high) = match text {
            SpanText::One(value) => (value, value),
            SpanText::Two([low, high]) | SpanText::Full { low, high } => (low, high),
        };
        if low.abs() <= 1e15 && high.abs() <= 1e15 {
            Ok(Span { low, high })
        } else {
            Err("the number is too large")
        }
    }
}

impl From<Span> for SpanText {
    fn from(span: Span) -> Self {
        if span.low == span.high {
            SpanText::One(span.low)
        } else {
            SpanText::Two([span.low, span.high])
        }
    }
}

impl Span {
    /// A range with one value.
    pub const fn one(value: f64) -> Self {
        Span {
            low: value,
            high: value,
        }
    }

    /// The value at `share` (0 to 1) of the range.
    pub fn at(&self, share: f64) -> f64 {
        self.low + (self.high - self.low) * share
    }
}

/// One scenario. Files outside of this crate may omit every field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Name in commands and file names: lower case and dashes.
    #[serde(default)]
    pub name: String,
    /// Heading of the handbook page.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub title: String,
    /// One sentence for the handbook's index.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub summary: String,
    /// Whether the scenario has a page in the handbook.
    #[serde(default = "yes", skip_serializing_if = "is_yes")]
    pub handbook: bool,
    /// Whether runs last only seconds. Then clients and operators hurry ([`Scenario::speedup`]),
    /// and fewer seeds draw the expensive features.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub short: bool,
    /// Ids of the requirements that the scenario covers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub covers: Vec<String>,
    /// What an operator sees.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub symptoms: String,
    /// The condition of `cluster health` that the page must show, such as `no_leader`. Without one,
    /// the page shows no health report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// What the cluster does, and why.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub what_happens: String,
    /// What the operator does; often nothing.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub what_to_do: String,
    /// How to make the problem rarer or milder.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prevention: String,
    #[serde(default)]
    pub cluster: Cluster,
    /// What the clients do during the run.
    #[serde(default)]
    pub workload: Workload,
    /// Further topics and Kafka clients.
    #[serde(default, skip_serializing_if = "Streams::is_empty")]
    pub streams: Streams,
    /// If set, each seed draws its own steps, cluster and workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub random: Option<Random>,
    /// If set, the run has two clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sites: Option<Sites>,
    /// If there are any, an operator follows one of these procedures. The seed chooses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub procedure: Vec<Procedure>,
    /// Services that run from the start, written like users' specifications. Their commands say how
    /// their tasks behave.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub service: Vec<toml::Table>,
    /// Steps, in order of time.
    #[serde(default)]
    pub step: Vec<Step>,
    /// Settings and steps that only some seeds have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub variant: Vec<Variant>,
    /// Expected results with their bounds. Lost writes, two leaders in a term and similar errors
    /// fail every run and need no entry.
    #[serde(default)]
    pub expect: Vec<Expectation>,
    /// Alerts that the run raises, by the names of the alert rules. `storm metrics` writes them
    /// into its test.
    #[serde(default, skip_serializing_if = "Alerts::is_empty")]
    pub alerts: Alerts,
    /// Rare events that this scenario must produce. The number N means: on average, at least one of
    /// N runs shows the event. A sweep with 14 N runs and no such event fails, because it has not
    /// tested what it is for.
    #[serde(default)]
    pub probes: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Sweep::is_default")]
    pub sweep: Sweep,
}

/// The alerts of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Alerts {
    /// Alerts that fire at some time of the run. No others do.
    pub fire: Vec<String>,
    /// Those that still fire at its end.
    pub remain: Vec<String>,
}

impl Alerts {
    fn is_empty(&self) -> bool {
        self.fire.is_empty() && self.remain.is_empty()
    }
}

/// Settings of a scenario without a script. Each seed draws the fault families, the time and kind
/// of each fault, the cluster size, the membership changes and the clients. `cluster` and
/// `workload` of the file are ignored, except for `cluster.auth` and `workload.streams`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Random {
    /// Fault families that a seed draws from.
    pub families: Vec<Family>,
    /// Maximum number of steps in a run, without membership changes.
    pub steps_max: u32,
}

/// A family of faults. A seed enables or disables it as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Family {
    /// Processes are killed or stopped, or machines lose power: one, some or all.
    Crashes,
    /// The network is cut, in all shapes and directions.
    Cuts,
    /// Processes are paused and continue.
    Pauses,
    /// Operators transfer leadership.
    Transfers,
    /// Disks stall, are slow, fill up or fail a sync, or the store is lost.
    Disks,
    /// A disk is lost, or its data is corrupted.
    LostDisks,
    /// Clocks drift, jump and stop.
    Clocks,
    /// Managers are added.
    Growth,
    /// Managers are removed. Some of their machines stay on.
    Removal,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Numbers of voters that a seed chooses from.
    pub nodes: Vec<u32>,
    /// Share of seeds (0 to 1) whose cluster is three machines from `init` and `join`, each with a
    /// manager and a worker. Further `workers` join, too. `nodes` and `auth` apply to the other
    /// seeds.
    pub machines: f64,
    /// Profiles that a seed chooses from: `lan`, `edge`, `wan`.
    pub profiles: Vec<String>,
    /// Length of the part with faults, virtual seconds.
    pub duration_s: Span,
    /// Share of seeds (0 to 1) that draw the node's knobs from their simulation ranges. The other
    /// seeds use the defaults.
    #[serde(default = "half")]
    pub random_knobs: f64,
    /// `workers.down_after_ms` in every manager's configuration; `None` for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_after_ms: Option<u64>,
    /// Divides all timers of failover: the product's constants, its knobs, `down_after_ms`, and the
    /// bounds of the checkers. The timers of Raft and of the network stay. `None` for real timers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_scale: Option<NonZeroU32>,
    /// If set, faults are frozen instead of repaired, and availability is checked while they last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<Freeze>,
    /// Number of workers. Zero unless the scenario is about tasks.
    #[serde(default = "zero", skip_serializing_if = "is_nothing")]
    pub workers: Span,
    /// Knobs that every seed sets: names of `base::knobs`, durations in milliseconds.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub knobs: BTreeMap<String, Span>,
    /// Bandwidth of each link, KiB per second; `None` draws one that is never a bottleneck.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_kb_s: Option<Span>,
    /// The auth mode with which the cluster is created; `None` lets each seed draw it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth: Option<Auth>,
}

/// What clients do. Weights are relative. A seed disables whole kinds of operations (swarm
/// testing), except those in `always`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Workload {
    pub generated: Generated,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machines: Option<Machines>,
    /// Number of concurrent clients.
    pub clients: Span,
    /// Number of different keys.
    pub keys: Span,
    /// Pause between two operations of a client, milliseconds.
    pub pause_ms: Span,
    /// Client timeout for one operation, seconds.
    #[serde(default = "client_timeout")]
    pub timeout_s: Span,
    /// Factor for longer pauses while no step injects a fault.
    #[serde(default = "one")]
    pub calm_factor: u32,
    /// Minimum length of a written value, bytes. Large values make log writes that a power loss can
    /// tear. Half of the seeds use the shortest length.
    #[serde(default = "zero")]
    pub value_bytes: Span,
    /// Kinds of operations with their weights: put, get, delete, txn, session_put, bounded_get,
    /// local_get, lease, pages, batch, swap.
    pub mix: std::collections::BTreeMap<String, u32>,
    /// Kinds that no seed disables.
    #[serde(default)]
    pub always: Vec<String>,
    /// Number of watchers that follow all changes from the start.
    #[serde(default)]
    pub watchers: u32,
    /// Pause between two changes that operators make to services and workers, seconds; zero for no
    /// changes.
    #[serde(default = "zero", skip_serializing_if = "is_nothing")]
    pub churn_pause_s: Span,
    /// Whether operators also label workers, stop and remove drained ones, and bring them back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_churn: bool,
    /// In place of clients and steps, an operator draws services and faults, and checks the
    /// predictions of `cluster what-if`. Needs workers and `streams`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub what_if: bool,
    /// In place of a cluster, one proxy gets generated tables and calls.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proxy_alone: bool,
    /// In place of a cluster, storage processes get generated placements, writers and faults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes_alone: Option<VolumesAlone>,
    /// Whether Kafka clients write and read topics in every run. Other scenarios without workers
    /// have them in a share of the runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub streams: bool,
    /// Users who call services through the proxies of the workers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub callers: Vec<Caller>,
}

impl Workload {
    /// Whether one component runs without a cluster.
    pub fn is_standalone(&self) -> bool {
        self.proxy_alone || self.volumes_alone.is_some()
    }
}

/// The share of seeds (0 to 1) that have each generated workload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Generated {
    /// Keys, leases and watches, over HTTP and the etcd API.
    pub keys: f64,
    /// Topics, consumer groups and transactions.
    pub streams: f64,
    /// Compose stacks, their traffic and their volumes. Needs workers.
    pub services: f64,
    /// All operations of the API, with varied permissions and invalid values.
    pub api: f64,
    /// Backups to a storage that fails, and a restore at the end.
    pub backups: f64,
    /// A standby site, which takes over at the end.
    pub standby: f64,
    /// A flaky webhook receiver, which must learn of all long outages.
    pub webhooks: f64,
    /// The users of generated services enter through a floating IP.
    pub floating_ip: f64,
    /// Two stacks whose containers use the built-in Kafka and etcd. Only on whole machines.
    pub builtin: f64,
    /// A stack that exhausts its quota or the disks, beside those two. Only on whole machines.
    pub greedy: f64,
    /// An API key for one stack that attacks another. Only on whole machines.
    pub hostile: f64,
    /// A stack that returns to its restore points, beside the two with built-in services. Only on
    /// whole machines, and in place of `services`, `api`, `backups` and `standby`.
    pub restores: f64,
    /// Workers can replicate volumes, and the generated stacks use that.
    pub replicated_volumes: f64,
    /// The share of the operator's steps in such runs that convert the volumes of a stack.
    pub conversions: f64,
    /// The share of all its steps that first grow a replicated volume.
    pub resizes: f64,
    /// The share of such runs that end with the loss of the replicas on two machines.
    pub promotions: f64,
    /// Whether some seeds have more than a few clients and objects.
    pub scales: bool,
}

const PROFILES: [&str; 3] = ["lan", "edge", "wan"];
/// Most repetitions of a step.
const TIMES_MAX: f64 = 1_000.0;

/// A result that every run must reach.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expectation {
    /// Id of the requirement, such as T-3 (docs/reference/runbooks.md).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// Name of the measure, known to `sim` (`storm list --measures` prints them).
    pub measure: String,
    /// Label of the step from which it is measured, if the measure needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Service or [`Caller`] whose calls, requests or copies are measured; `None` for all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// If set, applies only to runs with this profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// Maximum for any run: a promise. Latencies that depend on luck get a quantile instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<f64>,
    /// Minimum for any run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<f64>,
    /// Maximum median over the runs of a sweep, and of a handbook page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub median_max: Option<f64>,
    /// The same for the 99th percentile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p99_max: Option<f64>,
    /// Unit on the page: `ms`, `writes`, ...
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unit: String,
    /// Description on the page.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// What an older runbook promised, if it differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runbook: Option<String>,
    /// The checker as which a violation counts in the search for planted bugs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checker: Option<Checker>,
}

impl Expectation {
    /// Whether it has only a minimum, so that the smallest value is the worst.
    pub fn is_minimum(&self) -> bool {
        self.max.is_none() && self.min.is_some()
    }

    /// Its bounds for quantiles: the name, the share of runs that may exceed it, and the bound.
    pub fn quantiles(&self) -> impl Iterator<Item = (&'static str, f64, f64)> {
        let median = self.median_max.map(|bound| ("median", 0.5, bound));
        median
            .into_iter()
            .chain(self.p99_max.map(|bound| ("99th percentile", 0.01, bound)))
    }

    /// The key of the measured value: `measure`, `measure@label` or `measure@label of service`.
    pub fn key(&self) -> String {
        let after = self.after.iter().map(|label| format!("@{label}"));
        let service = self.service.iter().map(|name| format!(" of {name}"));
        std::iter::once(self.measure.clone())
            .chain(after)
            .chain(service)
            .collect()
    }

    /// Returns a failure if `value` violates a bound.
    pub fn violation(&self, value: f64) -> Option<Failure> {
        let over = self.max.filter(|max| value > *max);
        let under = self.min.filter(|min| value < *min);
        let bound = over.or(under)?;
        let text = if self.text.is_empty() {
            format!("{}: {value}, the bound is {bound}", self.key())
        } else {
            let (id, text, unit) = (&self.id, &self.text, &self.unit);
            format!("{id} ({text}): {value} {unit}, the bound is {bound}")
        };
        let checker = self.checker;
        Some(Failure { checker, text })
    }
}

impl Scenario {
    /// Reads a scenario file.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let scenario: Scenario =
            toml::from_str(text).map_err(|error| Error::from_toml(&error, text))?;
        let profiles = &scenario.cluster.profiles;
        if let Some(word) = profiles
            .iter()
            .find(|profile| !PROFILES.contains(&profile.as_str()))
        {
            return Err(Error::unknown_name(text, "profile", word, &PROFILES));
        }
        scenario.check()?;
        scenario.check_variants()?;
        Ok(scenario)
    }

    /// The factor by which clients and operators shorten their own timers and limits: leases, the
    /// life of a topic, the start of a task. So a short run reaches what a long one does.
    pub fn speedup(&self) -> u32 {
        if self.short { 4 } else { 1 }
    }

    /// Whether an operator follows a script: a procedure, or the incidents of two sites.
    pub fn has_operator_script(&self) -> bool {
        self.sites.is_some() || !self.procedure.is_empty()
    }

    /// Checks that the rest of the scenario fits its procedure or its sites.
    fn check_script(&self) -> Result<(), &'static str> {
        let is_bare = self.step.is_empty() && self.service.is_empty() && self.random.is_none();
        let has_nodes = self.workload.streams && self.cluster.workers.low >= 1.0;
        if self.workload.what_if && !(is_bare && has_nodes) {
            return Err("what_if needs workers and streams, and draws its own steps and services");
        }
        if self.workload.is_standalone() && !is_bare {
            return Err("proxy_alone and volumes_alone draw their own steps and services");
        }
        if let Some(volumes) = &self.workload.volumes_alone {
            volumes.check()?;
        }
        if !self.has_operator_script() {
            return Ok(());
        }
        if self.random.is_some() || self.workload != Workload::default() {
            return Err("procedures and sites have their own clients: remove random and workload");
        }
        if !self.step.iter().all(|step| step.action.keeps_processes()) {
            return Err(
                "procedures and sites stop processes and cut links themselves: their steps may be \
                 disk_stall, store_stall, disk_slow, clock_drift, clock_jump, clock_freeze or \
                 delay_messages",
            );
        }
        let has_more = !self.procedure.is_empty() || self.cluster.workers.high > 0.0;
        if self.sites.is_some() && has_more {
            return Err("sites have incidents: remove procedure and cluster.workers");
        }
        let mut procedures = self.procedure.iter();
        procedures.try_for_each(|procedure| procedure.check(self))
    }

    /// Checks the shares of seeds, and what the machines and workloads that they draw need.
    fn check_shares(&self) -> Result<(), String> {
        let (cluster, generated) = (&self.cluster, self.workload.generated);
        let machines = self.workload.machines.as_ref();
        let shares = [
            ("machines.share", machines.map_or(0.0, |it| it.share)),
            (
                "machines.interrupted",
                machines.map_or(0.0, |it| it.interrupted),
            ),
            ("cluster.machines", cluster.machines),
            ("cluster.random_knobs", cluster.random_knobs),
            ("generated.keys", generated.keys),
            ("generated.streams", generated.streams),
            ("generated.services", generated.services),
            ("generated.api", generated.api),
            ("generated.backups", generated.backups),
            ("generated.standby", generated.standby),
            ("generated.webhooks", generated.webhooks),
            ("generated.floating_ip", generated.floating_ip),
            ("generated.builtin", generated.builtin),
            ("generated.restores", generated.restores),
            ("generated.greedy", generated.greedy),
            ("generated.hostile", generated.hostile),
            ("generated.replicated_volumes", generated.replicated_volumes),
            ("generated.conversions", generated.conversions),
            ("generated.resizes", generated.resizes),
            ("generated.promotions", generated.promotions),
        ];
        if let Some((name, share)) = shares
            .iter()
            .find(|(_, share)| !(0.0..=1.0).contains(share))
        {
            return Err(format!("{name} is a share of seeds, 0 to 1, not {share}"));
        }
        let has_machines = cluster.machines > 0.0;
        let removes = |step: &Step| matches!(step.action, Action::RemoveManager { .. });
        let conflicts = [
            (
                cluster.freeze.is_some() && (cluster.machines < 1.0 || self.has_operator_script()),
                "cluster.freeze needs cluster.machines = 1, and neither procedures nor sites",
            ),
            (
                cluster.time_scale.is_some_and(|scale| scale.get() > 10),
                "cluster.time_scale must be 1 to 10: Raft and the network keep their timers",
            ),
            (
                has_machines && generated.services > 0.0 && self.step.iter().any(removes),
                "remove_manager leaves a dead worker to generated.services: use workload.machines",
            ),
            (
                machines.is_some_and(|it| {
                    !has_machines || it.operations.is_empty() || it.count.low > it.count.high
                }),
                "workload.machines needs cluster.machines, operations, and a count [low, high]",
            ),
            (
                generated.services > 0.0 && !has_machines && cluster.workers.high < 1.0,
                "generated.services needs workers: set cluster.machines or cluster.workers",
            ),
            (
                has_machines && (cluster.auth == Some(Auth::Off) || !cluster.nodes.contains(&3)),
                "cluster.machines means 3 managers with authentication: remove nodes and auth",
            ),
            (
                has_machines && (self.workload.is_standalone() || !self.procedure.is_empty()),
                "procedures, proxy_alone and volumes_alone do not run on whole machines: remove cluster.machines",
            ),
        ];
        match conflicts.iter().find(|(exists, _)| *exists) {
            Some((_, message)) => Err((*message).to_owned()),
            None => Ok(()),
        }
    }

    /// Checks what the types cannot.
    fn check(&self) -> Result<(), Error> {
        let wrong = |message: String| match self.name.as_str() {
            "" => Err(Error::whole(message)),
            name => Err(Error::whole(format!("{name}: {message}"))),
        };
        if self.cluster.nodes.is_empty() || self.cluster.profiles.is_empty() {
            return wrong("cluster.nodes and cluster.profiles need at least one choice".to_owned());
        }
        if let Err(message) = self.check_script() {
            return wrong(message.to_owned());
        }
        let mut actions = self.step.iter().map(|step| &step.action);
        let needs_streams = !self.streams.is_empty() || actions.any(Action::needs_streams);
        // A seed that draws no streams skips these steps.
        if needs_streams && !self.workload.streams && self.workload.generated.streams == 0.0 {
            return wrong("topics need Kafka clients: set workload.streams".to_owned());
        }
        let churns = |step: &Step| matches!(step.action, Action::GroupChurn { .. });
        let has_group = self.streams.members > 0 || self.step.iter().any(churns);
        if has_group && self.streams.partitions == 0 {
            return wrong("a consumer group needs a topic: set streams.partitions".to_owned());
        }
        if let Some(message) = self.auth_problem() {
            return wrong(message.to_owned());
        }
        if let Some(message) = self.traffic_problem() {
            return wrong(message);
        }
        if let Some(message) = self
            .cluster
            .freeze
            .as_ref()
            .and_then(|it| it.problem(&self.step))
        {
            return wrong(message.to_owned());
        }
        if self.sweep.weight == 0 {
            return wrong("sweep.weight must be at least 1".to_owned());
        }
        let is_count = |span: &Span| 0.0 <= span.low && span.low <= span.high;
        if let Some((knob, _)) = self.cluster.knobs.iter().find(|(_, span)| !is_count(span)) {
            return wrong(format!(
                "knob {knob} must be at least 0, or a range [low, high]"
            ));
        }
        for step in &self.step {
            if !is_count(&step.times) || step.times.high > TIMES_MAX {
                return wrong(format!(
                    "times must be 0 to {TIMES_MAX}, or such a range [low, high]"
                ));
            }
            if let Action::LoseResponses { share, .. } | Action::DelayMessages { share, .. } =
                &step.action
                && !(is_count(share) && share.high <= 1.0)
            {
                return wrong("the share of a step must be 0 to 1".to_owned());
            }
            if let Some(label) = step.label.as_ref().filter(|_| step.times.high > 1.0) {
                return wrong(format!(
                    "step '{label}' has a label, so it can happen only once"
                ));
            }
        }
        for expectation in &self.expect {
            let of_calls = expectation.measure.starts_with("call");
            let known = |name: &String| {
                if of_calls {
                    self.caller(name).is_some()
                } else {
                    self.service_table(name).is_some()
                }
            };
            if let Some(name) = expectation.service.as_ref().filter(|name| !known(name)) {
                return wrong(format!(
                    "expectation {} refers to service '{name}', which does not exist or is not in workload.callers",
                    expectation.id
                ));
            }
            let label = expectation.after.as_deref();
            let known = |label| {
                self.step
                    .iter()
                    .any(|step| step.label.as_deref() == Some(label))
            };
            if let Some(label) = label.filter(|label| !known(*label)) {
                return wrong(format!(
                    "expectation {} refers to label '{label}', which no step has",
                    expectation.id
                ));
            }
            if expectation.max.is_none()
                && expectation.min.is_none()
                && expectation.quantiles().next().is_none()
            {
                return wrong(format!("expectation {} has no bound", expectation.id));
            }
        }
        if let Err(message) = self.check_shares() {
            return wrong(message);
        }
        if !self.service.is_empty() && self.cluster.workers.low < 1.0 && self.cluster.machines < 1.0
        {
            return wrong("services need at least one worker: set cluster.workers".to_owned());
        }
        if let Some((probe, _)) = self.probes.iter().find(|(_, runs)| **runs == 0) {
            return wrong(format!("probe '{probe}' needs a number above 0"));
        }
        Ok(())
    }
}
