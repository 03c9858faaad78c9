//! Draws the plan of a live run from a seed, and explains why some scenarios cannot run live.
//!
//! Steps and client settings are drawn by the same functions as in simulation
//! ([`workloads::sampling`]), but from another random stream: seed 3 of a live run is another plan
//! than seed 3 of a simulated one. A plan printed by `storm plan` works too. Settings that only a
//! simulator can apply (network, disks, knobs) are ignored.

use crate::task;
use crate::workers::{SERVICES_CONVERGE_MAX, STABLE_TIME};
use anyhow::{Context, Result, bail, ensure};
use base::knobs::Profile;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use scenarios::{Action, Crash, Scenario, Target, Trigger};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use workloads::clients::ClientConfig;
use workloads::sampling::{self, PlannedStep, SHARES, seconds, share, whole_number};

/// Time limit for everything but the part with faults and the workers: start, agreement, final
/// reads and stop.
const BASE_MAX: Duration = Duration::from_secs(180);
/// Maximum number of workers: all of them run on one machine.
const WORKERS_MAX: u32 = 20;
/// Maximum number of managers.
const NODES_MAX: u32 = 9;

/// Plan of one live run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    /// Number of managers, all voters.
    pub(crate) nodes: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) workers: u32,
    pub(crate) profile: Profile,
    /// Length of the part with faults.
    pub(crate) duration: Duration,
    pub(crate) clients: u32,
    pub(crate) client_config: ClientConfig,
    pub(crate) watchers: u32,
    /// Steps in order of time.
    pub(crate) steps: Vec<PlannedStep>,
    /// An injected bug for simulated nodes. Plans with one are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) planted_bug: Option<serde_json::Value>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// A named random stream of a live run.
pub(crate) fn random_stream(seed: u64, name: &[u8; 8]) -> ChaCha8Rng {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&seed.to_le_bytes());
    key[8..16].copy_from_slice(b"sea-live");
    key[16..24].copy_from_slice(name);
    ChaCha8Rng::from_seed(key)
}

impl Plan {
    /// Draws the plan for `seed`.
    pub(crate) fn draw(scenario: &Scenario, seed: u64) -> Plan {
        let mut rng = random_stream(seed, b"the plan");
        let rng = &mut rng;
        let cluster = &scenario.cluster;
        let nodes = cluster.nodes[rng.random_range(0..cluster.nodes.len())];
        let profile = match cluster.profiles[rng.random_range(0..cluster.profiles.len())].as_str() {
            "lan" => Profile::Lan,
            "wan" => Profile::Wan,
            _ => Profile::Edge,
        };
        let mut client_config = sampling::client_config(scenario, rng);
        let steps = scenario.step.iter();
        let mut steps: Vec<PlannedStep> = steps
            .flat_map(|step| sampling::draw_step(step, rng))
            .collect();
        steps.sort_by_key(|step| step.at);
        client_config.busy = sampling::busy_times(&steps);
        let last = steps.last().map_or(Duration::ZERO, |step| step.at);
        let drawn = seconds(&cluster.duration_s, share(rng));
        Plan {
            nodes,
            workers: whole_number(&cluster.workers, rng),
            profile,
            duration: drawn.max(last + Duration::from_secs(1)),
            clients: whole_number(&scenario.workload.clients, rng),
            client_config,
            watchers: scenario.workload.watchers,
            steps,
            scenario: scenario.clone(),
            seed,
            planted_bug: None,
        }
    }

    /// Parses a plan that `storm live` or `storm plan` printed, perhaps edited by hand.
    pub(crate) fn read(text: &str) -> Result<Plan> {
        let mut plan: Plan = serde_json::from_str(text).context("invalid plan")?;
        plan.steps.sort_by_key(|step| step.at);
        let sound = |step: &PlannedStep| {
            step.shares.len() >= SHARES
                && step.shares.iter().all(|share| (0.0..1.0).contains(share))
        };
        ensure!(
            (1..=NODES_MAX).contains(&plan.nodes),
            "nodes must be 1 to {NODES_MAX}"
        );
        ensure!(
            plan.workers <= WORKERS_MAX,
            "workers must be at most {WORKERS_MAX}"
        );
        ensure!(
            plan.client_config.pause.0 <= plan.client_config.pause.1,
            "client_config.pause: the shorter pause must be first"
        );
        ensure!(
            plan.client_config.mix.values().any(|weight| *weight > 0),
            "client_config.mix needs a kind with a weight above 0"
        );
        ensure!(
            plan.steps.iter().all(sound),
            "each step needs four shares, from 0 to below 1"
        );
        Ok(plan)
    }

    /// Formats the plan as JSON.
    pub(crate) fn to_json(&self) -> Result<String> {
        Ok(serde_json::to_string_pretty(self)?)
    }

    /// The profile's name in scenario files.
    pub(crate) fn profile_name(&self) -> &'static str {
        match self.profile {
            Profile::Lan => "lan",
            Profile::Edge => "edge",
            Profile::Wan => "wan",
        }
    }

    /// The steps that are not skipped.
    pub(crate) fn possible_steps(&self) -> impl Iterator<Item = &PlannedStep> {
        self.steps.iter().filter(|step| skip_reason(step).is_none())
    }

    /// Fails with all reasons if real processes cannot carry out the plan.
    pub(crate) fn check_possible(&self) -> Result<()> {
        // Each reason, and whether it applies to every seed.
        let mut reasons: Vec<(String, bool)> = Vec::new();
        if self.planted_bug.is_some() {
            reasons.push((
                "bugs can only be injected into simulated nodes".to_owned(),
                true,
            ));
        }
        for planned in self.possible_steps() {
            if let Some(why) = unsupported_reason(planned) {
                let (at, step) = (planned.at.as_secs_f64(), &planned.step);
                let reason = format!("\"{}\" (at {at:.1} s): {why}", step.text);
                reasons.push((reason, step.chance >= 1.0));
            }
        }
        for command in self.commands() {
            if let Some(why) = task::unsupported_reason(&command) {
                reasons.push((format!("`{}`: {why}", command.join(" ")), true));
            }
        }
        if self.scenario.workload.churn_pause_s.high > 0.0 {
            let why = "continuous changes by operators are checked at every log entry, and only the simulator sees each entry";
            reasons.push((why.to_owned(), true));
        }
        if !self.scenario.workload.callers.is_empty() {
            reasons.push(("live tasks do not answer requests".to_owned(), true));
        }
        if self.scenario.workload.streams {
            let why = "live managers do not serve Kafka clients";
            reasons.push((why.to_owned(), true));
        }
        if reasons.is_empty() {
            return Ok(());
        }
        let advice = if reasons.iter().any(|(_, always)| *always) {
            "this applies to every seed"
        } else {
            "another seed may draw other steps"
        };
        let reasons: Vec<String> = reasons.into_iter().map(|(reason, _)| reason).collect();
        bail!(
            "{} seed {} cannot run live:\n  - {}\n{advice}; in simulation: storm run --scenario {0}",
            self.scenario.name,
            self.seed,
            reasons.join("\n  - ")
        );
    }

    /// Returns the commands of all services in this run.
    fn commands(&self) -> Vec<Vec<String>> {
        let orders = self
            .steps
            .iter()
            .filter_map(|planned| match &planned.step.action {
                Action::FleetCommand { command } => command.get("spec")?.as_table(),
                _ => None,
            });
        let command = |spec: &toml::Table| {
            let argv = spec.get("command")?.as_array()?.iter();
            Some(
                argv.filter_map(|word| Some(word.as_str()?.to_owned()))
                    .collect(),
            )
        };
        let services = self.scenario.service.iter();
        services.chain(orders).filter_map(command).collect()
    }

    /// Whether this run cuts workers off from managers.
    pub(crate) fn needs_proxies(&self) -> bool {
        let mut steps = self.steps.iter();
        steps.any(|planned| matches!(planned.step.action, Action::CutOff { .. }))
    }

    /// Time limit of the run. A run that takes longer hangs.
    pub(crate) fn time_limit(&self) -> Duration {
        let settled = 3 * SERVICES_CONVERGE_MAX + STABLE_TIME;
        let workers_time = if self.workers > 0 {
            settled
        } else {
            Duration::ZERO
        };
        self.duration + BASE_MAX + workers_time
    }

    /// Describes the differences between this run and the scenario.
    pub(crate) fn differences(&self) -> Vec<String> {
        let mut differences = Vec::new();
        for planned in &self.steps {
            let text = &planned.step.text;
            if let Some(why) = skip_reason(planned) {
                differences.push(format!("\"{text}\": skipped, because {why}"));
            }
            if let Action::CutOff { .. } = &planned.step.action {
                differences.push(format!(
                    "\"{text}\": a proxy between the worker and the managers holds back all data, but still accepts new connections"
                ));
            }
            if targets_workers(&planned.step.action)
                && let Action::Crash { how, .. } = &planned.step.action
                && how.contains(&Crash::PowerLoss)
            {
                differences.push(format!(
                    "\"{text}\": power_loss kills the worker and all its tasks; the kernel keeps what they wrote"
                ));
                continue;
            }
            if let Action::Crash { how, .. } = &planned.step.action
                && how.contains(&Crash::PowerLoss)
            {
                differences.push(format!(
                    "\"{}\": power_loss is not used, because the kernel keeps what a process wrote",
                    planned.step.text
                ));
            }
        }
        if self
            .commands()
            .iter()
            .flatten()
            .any(|word| word == "oom-after")
        {
            differences.push(
                "tasks that run out of memory kill themselves, as the kernel would".to_owned(),
            );
        }
        differences
    }
}

/// Whether an action applies to workers.
fn targets_workers(action: &Action) -> bool {
    let (Action::Crash { who, .. }
    | Action::Pause { who, .. }
    | Action::CutOff { who, .. }
    | Action::ClockDrift { who, .. }
    | Action::ClockJump { who, .. }) = action
    else {
        return false;
    };
    is_workers(who)
}

/// Whether a target is one or more workers.
fn is_workers(who: &Target) -> bool {
    matches!(
        who,
        Target::Worker(_)
            | Target::AnyWorker
            | Target::SomeWorkers
            | Target::AllWorkers
            | Target::WorkerOf(_)
    )
}

const MACHINES: &str = "live runs do not add or remove machines";

/// Why a step is skipped in a live run; `None` for most steps.
fn skip_reason(planned: &PlannedStep) -> Option<&'static str> {
    match &planned.step.action {
        Action::ClockDrift { .. } | Action::ClockJump { .. }
            if targets_workers(&planned.step.action) =>
        {
            Some("all processes share this machine's clock")
        }
        // Steps with a chance below 1 are not essential: some seeds of the scenario run without
        // them.
        Action::AddManager { .. } | Action::RemoveManager { .. } if planned.step.chance < 1.0 => {
            Some(MACHINES)
        }
        _ => None,
    }
}

/// Returns the kinds of crash that are possible for `who`.
pub(crate) fn supported_crashes(who: &Target, how: &[Crash]) -> Vec<Crash> {
    let possible = |crash: &&Crash| **crash != Crash::PowerLoss || is_workers(who);
    how.iter().filter(possible).copied().collect()
}

/// Why real processes cannot carry out a step; `None` if they can.
fn unsupported_reason(planned: &PlannedStep) -> Option<&'static str> {
    if let Some(Trigger::ManagerAdmitted | Trigger::LearnerAdded) = planned.step.when {
        return Some(MACHINES);
    }
    if planned.step.when == Some(Trigger::SnapshotReceived) {
        return Some("a real manager does not report that it has received a snapshot");
    }
    let who = match &planned.step.action {
        Action::Crash { who, how, .. } if supported_crashes(who, how).is_empty() => {
            return Some(
                "a process cannot lose power: the kernel keeps what it wrote; \"kill\" and \"stop\" are possible",
            );
        }
        Action::CutOff {
            who,
            from: Target::All,
            ..
        } if is_workers(who) => return None,
        Action::StoreDamage { who } | Action::Wipe { who, .. } if is_workers(who) => {
            return Some("live runs can only damage the disks of managers");
        }
        Action::Crash { who, .. }
        | Action::Pause { who, .. }
        | Action::StoreDamage { who }
        | Action::Wipe { who, .. } => who,
        Action::Transfer | Action::Command { .. } | Action::FleetCommand { .. } => return None,
        Action::Partition { .. } | Action::CutOff { .. } | Action::ConnectionTableFull { .. } => {
            return Some("loopback cannot be cut between two managers without privileges");
        }
        Action::DiskStall { .. }
        | Action::StoreStall { .. }
        | Action::DiskSlow { .. }
        | Action::DiskSyncError { .. }
        | Action::DiskFull { .. }
        | Action::DiskFalseSyncs { .. }
        | Action::BitRot { .. } => {
            return Some("all nodes share the real disk, and its faults cannot be controlled");
        }
        Action::StealCertificate { .. } | Action::WithholdTokens { .. } => {
            return Some("live runs have no certificates");
        }
        Action::ClockDrift { .. }
        | Action::ClockJump { .. }
        | Action::ClockFreeze { .. }
        | Action::ClockAhead { .. }
        | Action::DaysPass { .. } => {
            return Some("all processes share this machine's clock");
        }
        Action::AddManager { .. } | Action::RemoveManager { .. } => return Some(MACHINES),
        Action::SegmentRot { .. }
        | Action::DeleteSegments { .. }
        | Action::DeletePartition { .. }
        | Action::HideOnlyReplica { .. }
        | Action::CopyDataDir { .. }
        | Action::GroupChurn { .. } => return Some("live runs have no Kafka clients"),
        Action::Shutdown { .. }
        | Action::TaskCrash { .. }
        | Action::RequestsFail { .. }
        | Action::Load { .. }
        | Action::AuthorityDown { .. }
        | Action::Remedy(_)
        | Action::Observe { .. } => return Some("only the simulator has this step"),
        Action::ExecutorFails { .. } => {
            return Some("the operating system cannot be made to refuse a process");
        }
    };
    match who {
        Target::Leader
        | Target::Follower
        | Target::Any
        | Target::Minority
        | Target::Majority
        | Target::All => None,
        who if is_workers(who) => None,
        _ => Some("live runs do not support this target"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(name: &str, seed: u64) -> Plan {
        let scenario = scenarios::find(name).expect("the scenario exists");
        Plan::draw(&scenario, seed)
    }

    #[test]
    fn plan_depends_only_on_the_seed() {
        let text = |seed| plan("leader-crash", seed).to_json().expect("it is data");
        assert_eq!(text(1), text(1));
        assert_ne!(text(1), text(2));
        let read = Plan::read(&text(3)).expect("the text is a valid plan");
        assert_eq!(read.to_json().expect("it is data"), text(3));
    }

    #[test]
    fn process_scenarios_run_live_with_every_seed() {
        for name in [
            "leader-crash",
            "follower-crash",
            "empty-disk",
            "task-crash",
            "worker-crash",
            "worker-cut-off",
            "worker-lease",
            "rolling-update",
            "autonomy",
            "drain",
            "deploy-and-scale",
            "bad-version",
        ] {
            for seed in 1..50 {
                let plan = plan(name, seed);
                plan.check_possible().expect("the plan can run live");
            }
        }
    }

    #[test]
    fn power_loss_that_becomes_a_kill_is_reported() {
        let differences = plan("leader-crash", 1).differences();
        assert!(
            differences[0].starts_with("\"The leader dies.\": power_loss"),
            "{differences:?}"
        );
    }

    #[test]
    fn differences_for_workers_are_reported() {
        let differences = plan("worker-lease", 1).differences().join("\n");
        assert!(
            differences.contains("skipped, because all processes share this machine's clock"),
            "{differences}"
        );
        assert!(
            differences.contains("a proxy between the worker and the managers"),
            "{differences}"
        );
        let differences = plan("worker-crash", 1).differences().join("\n");
        assert!(
            differences.contains("power_loss kills the worker and all its tasks"),
            "{differences}"
        );
    }

    #[test]
    fn impossible_step_is_refused_with_its_text() {
        let error_of = |name| {
            let refused = plan(name, 1).check_possible();
            refused.expect_err("the plan cannot run live").to_string()
        };
        let cut = error_of("partition-heal");
        assert!(cut.contains("loopback cannot be cut"), "{cut}");
        assert!(cut.contains("partition-heal seed 1"), "{cut}");
        assert!(cut.contains("this applies to every seed"), "{cut}");
        assert!(error_of("clock-skew").contains("this machine's clock"));
        assert!(error_of("power-loss").contains("cannot lose power"));
        assert!(error_of("many-faults").contains("how long a process takes to start"));
    }

    #[test]
    fn invalid_plan_is_refused() {
        assert!(Plan::read("{}").is_err());
        let mut spoilt = plan("leader-crash", 1);
        spoilt.nodes = 0;
        let text = spoilt.to_json().expect("it is data");
        let why = Plan::read(&text).expect_err("no nodes").to_string();
        assert_eq!(why, "nodes must be 1 to 9");
    }
}
