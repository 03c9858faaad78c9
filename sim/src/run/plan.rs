//! A plan is everything that a run will do, drawn in advance from scenario and seed, as data.

use crate::machines::destroys_disk;
use crate::planted::PlantedBug;
use crate::run::branch::Branch;
use base::knobs::{Knobs, Profile};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use rt::{Rngs, TimeScale};
use scenarios::{Action, Crash, MachineOperation, Scenario, Span, Variant};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use workloads::availability::GRACE;
use workloads::keys::ClientConfig;
use workloads::random;
use workloads::sampling::{self, SHARES, share, whole_number};
pub use workloads::sampling::{PlannedStep, seconds};
use workloads::swarm::Scale;

/// The figures of the handbook come from the seeds up to this one. In a scenario with a page, they
/// draw no settings, so that its times are those of a user's cluster.
pub const PAGE_SEED_MAX: u64 = 2_000;
pub const DEFAULT_PROFILE: &str = "edge";

/// Smallest window of streams between nodes if clients write large batches.
const LARGE_WINDOW_BYTES: usize = 1 << 20;
/// Window of streams if clients swap large values: one value fills it, but it is no bottleneck.
const SWAP_WINDOW_BYTES: usize = 256 << 10;
/// Largest number of managers.
const NODES_MAX: u32 = 9;
/// Share of runs in which storage work interleaves; these runs cost more.
const STORAGE_THREADS: f64 = 0.2;
/// Share of runs without workers in which the managers serve Kafka clients.
const STREAMS: f64 = 0.2;
/// Share of runs without workers in which some clients use etcd's protocol.
const ETCD: f64 = 0.15;
/// Share of runs in which managers of two versions meet.
const TWO_VERSIONS: f64 = 0.25;
/// Share of runs without sites in which the cluster requires authentication.
const AUTH: f64 = 0.18;
/// Share of short runs without whole machines in which a minority of the managers stays broken.
const MAJORITY: f64 = 0.03;
/// Share of short runs in which clients have so little memory that they wait for it.
const LITTLE_MEMORY: f64 = 0.1;
/// Longer runs draw no features whose clients or threads would be busy all the time.
const EXTRAS_DURATION_MAX: Duration = Duration::from_secs(3_600);
/// Managers of a cluster from `init` and `join`.
const MACHINE_MANAGERS: u32 = api_types::tokens::JOIN_MANAGERS_MAX as u32;
/// Largest number of workers.
const WORKERS_MAX: u32 = 50;

/// Everything that one run will do.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub scenario: Scenario,
    pub seed: u64,
    /// The names of the variants that the seed has drawn. `scenario` already has their settings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub variants: Vec<String>,
    /// Number of managers at the start; all are voters.
    pub nodes: u32,
    /// Number of workers.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub workers: u32,
    /// Whether `init` and `join` create the cluster: the first three workers share their machines
    /// with the managers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub machines: bool,
    #[serde(default)]
    pub generated: Generated,
    /// See [`scenarios::Machines`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machine_operations: Vec<MachineOperation>,
    /// Profile of all nodes.
    pub profile: Profile,
    /// Knobs of all nodes.
    pub knobs: Knobs,
    /// Behaviour of the network without faults.
    pub net: crate::env::net::NetConfig,
    /// Whether file names are durable only after a sync of their directory (the minimum that POSIX
    /// guarantees).
    pub strict_names: bool,
    /// Whether the nodes' storage work runs in simulated threads, whose calls interleave, on disks
    /// that others use, too.
    #[serde(default)]
    pub storage_threads: bool,
    /// Whether the managers serve Kafka clients, and such clients write and read topics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub streams: bool,
    /// Whether further clients and a watcher use etcd's protocol.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub etcd: bool,
    /// Whether managers of two versions meet, and an operator raises the feature level.
    #[serde(default)]
    pub two_versions: bool,
    /// Whether the cluster is created with `auth = required`: all connections use TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub auth: bool,
    /// Whether the cluster must work with only a majority, before the final checks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub heals_majority: bool,
    /// See [`scenarios::Freeze`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<Freeze>,
    /// The setting `limits.memory_bytes` of the managers.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub memory_bytes: u32,
    /// Length of the fault phase.
    pub duration: Duration,
    /// Number of clients.
    pub clients: u32,
    /// Behaviour of clients.
    pub client_config: ClientConfig,
    /// Number of watchers.
    pub watchers: u32,
    /// Steps, in order of time.
    pub steps: Vec<PlannedStep>,
    /// Changes of the random streams, in order of time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub branches: Vec<Branch>,
    /// The user's cluster and its outage, in a rehearsal. Such a plan is never written.
    #[serde(skip)]
    pub trial: Option<crate::rehearse::Trial>,
    /// The planted bug; only for tests of the simulator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted_bug: Option<PlantedBug>,
}

/// When faults are frozen, and when they are repaired, since the start of the fault phase.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Freeze {
    pub begin: Duration,
    pub end: Duration,
    pub faults_max: u32,
}

impl Freeze {
    fn draw(scenario: &Scenario, steps: &[PlannedStep], rng: &mut ChaCha8Rng) -> Option<Self> {
        let ranges = scenario.cluster.freeze.as_ref()?;
        let begin = seconds(&ranges.at_s, share(rng));
        let faults_max = ranges.faults_max[rng.random_range(0..ranges.faults_max.len())];

        let mut span = seconds(&ranges.for_s, share(rng));
        if steps.iter().any(stops_only_worker) {
            let down_after = scenario.cluster.down_after_ms.map(Duration::from_millis);
            span += down_after.unwrap_or(Knobs::default().worker_down);
        }

        Some(Freeze {
            begin,
            end: begin + time_scale(scenario).of(span) + GRACE,
            faults_max,
        })
    }
}

/// Whether a step stops a worker for long while its kernel responds, which delays the failover.
fn stops_only_worker(planned: &PlannedStep) -> bool {
    let (who, span) = match &planned.step.action {
        Action::Pause { who, for_s } => (who, for_s),
        Action::Crash { who, how, down_s } if *planned.pick(how, 0) != Crash::PowerLoss => {
            (who, down_s)
        }
        _ => return false,
    };
    !who.is_manager() && seconds(span, 0.0) >= GRACE
}

/// The generated workloads of a run, with their scales. See [`scenarios::Generated`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Generated {
    pub keys: Option<Scale>,
    pub streams: Option<Scale>,
    pub services: Option<Scale>,
    pub api: Option<Scale>,
    pub backups: bool,
    pub standby: bool,
    pub webhooks: bool,
    pub floating_ip: bool,
    pub builtin: bool,
    pub greedy: bool,
    pub hostile: bool,
    pub restores: bool,
    pub replicated_volumes: bool,
}

impl Generated {
    fn draw(shares: scenarios::Generated, has_workers: bool, rng: &mut ChaCha8Rng) -> Self {
        let mut draw = |share| {
            let scale = if shares.scales {
                Scale::draw(rng)
            } else {
                Scale::Small
            };
            rng.random_bool(share).then_some(scale)
        };
        Generated {
            keys: draw(shares.keys),
            streams: draw(shares.streams),
            services: draw(shares.services).filter(|_| has_workers),
            api: draw(shares.api),
            backups: draw(shares.backups).is_some(),
            standby: draw(shares.standby).is_some(),
            ..Generated::default()
        }
    }
}

/// The root of all random streams of a run.
pub fn root_seed(seed: u64) -> [u8; 32] {
    let mut root = [0; 32];
    root[..8].copy_from_slice(&seed.to_le_bytes());
    root[8..16].copy_from_slice(b"seaworth");
    root
}

impl Plan {
    /// The plan of `seed`, with a planted bug if one is given.
    pub fn of(scenario: &Scenario, seed: u64, planted_bug: Option<PlantedBug>) -> Plan {
        let mut rng = ChaCha8Rng::from_seed(root_seed(seed));
        // A sweep runs the same few seeds of every scenario. Each must get other settings.
        rng.set_stream(xxhash_rust::xxh3::xxh3_64(scenario.name.as_bytes()));
        let mut drawn = Plan::draw(scenario, seed, &mut rng);
        match planted_bug {
            None => crate::access::apply_override(&mut drawn),
            Some(planted) if planted.bug.scenarios.contains(&"machine-operations") => {}
            // Other bugs are planted on the first machines, which must stay.
            Some(_) => drawn.machine_operations.clear(),
        }
        let added = planted_bug.and_then(PlantedBug::expectation);
        drawn.scenario.expect.extend(added);
        Plan {
            streams: drawn.streams
                && (planted_bug.is_none()
                    || scenario.workload.streams
                    || drawn.generated.streams.is_some()),
            // Most bugs are proxies, which cannot read TLS.
            auth: planted_bug.map_or(drawn.auth, |_| drawn.machines || scenario.requires_auth()),
            heals_majority: drawn.heals_majority && planted_bug.is_none(),
            planted_bug,
            ..drawn
        }
    }

    /// The plan whose run is that of this one until `at_us`, and differs by `salt` from then on.
    pub fn branch(&self, at_us: u64, salt: u64) -> Plan {
        let mut plan = self.clone();
        plan.branches.retain(|earlier| earlier.at_us < at_us);
        plan.branches.push(Branch { at_us, salt });
        plan
    }

    /// Whether machines come and go during the run.
    pub fn changes_machines(&self) -> bool {
        self.machines && !self.machine_operations.is_empty()
    }

    pub fn time_scale(&self) -> TimeScale {
        time_scale(&self.scenario)
    }

    /// The knobs as a scenario states them, before its time scale is applied.
    pub fn unscaled_knobs(&self) -> Knobs {
        let mut knobs = self.knobs.clone();
        for timer in failover_timers(&mut knobs) {
            *timer *= self.time_scale().0.get();
        }
        knobs
    }

    /// The setting `workers.down_after_ms` of the managers.
    pub fn down_after(&self) -> Option<Duration> {
        let ms = self.scenario.cluster.down_after_ms?;
        Some(self.time_scale().of(Duration::from_millis(ms)))
    }

    /// The plan as readable JSON.
    pub fn to_json(&self) -> Result<String, String> {
        serde_json::to_string_pretty(self).map_err(|error| error.to_string())
    }

    /// Parses and checks a plan: an edited plan must not cause a panic.
    pub fn from_json(text: &str) -> Result<Plan, String> {
        let mut plan: Plan = serde_json::from_str(text).map_err(|error| error.to_string())?;
        plan.steps.sort_by_key(|step| step.at);
        plan.branches.sort_by_key(|branch| branch.at_us);
        plan.check()?;
        Ok(plan)
    }

    /// Checks what a run relies on.
    pub fn check(&self) -> Result<(), String> {
        let sound = |step: &PlannedStep| {
            step.shares.len() >= SHARES
                && step.shares.iter().all(|share| (0.0..1.0).contains(share))
        };
        let rules = [
            (
                (1..=NODES_MAX).contains(&self.nodes),
                "nodes must be 1 to 9",
            ),
            (self.workers <= WORKERS_MAX, "workers must be 50 at most"),
            (
                self.client_config.pause.0 <= self.client_config.pause.1,
                "client_config.pause: the shortest comes first",
            ),
            (
                self.client_config.speedup > 0,
                "client_config.speedup must be at least 1",
            ),
            (
                self.client_config.mix.values().any(|weight| *weight > 0),
                "client_config.mix needs a kind with a weight",
            ),
            (
                self.steps.iter().all(sound),
                "each step needs four shares, from 0 to below 1",
            ),
            (
                self.streams || !self.steps.iter().any(|it| it.step.action.needs_streams()),
                "a step needs streams",
            ),
            (
                (self.streams || self.generated.streams.is_none())
                    && (self.etcd || self.generated.keys.is_none()),
                "generated.streams needs streams, and generated.keys needs etcd",
            ),
            (
                self.freeze
                    .is_none_or(|freeze| self.machines && freeze.begin < freeze.end),
                "freeze needs machines, and must begin before its end",
            ),
            (
                !self.machines
                    || self.auth && self.nodes == MACHINE_MANAGERS && self.workers >= self.nodes,
                "machines need auth, 3 nodes and at least 3 workers",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err((*rule).to_owned()),
            None => Ok(()),
        }
    }

    pub fn draw(scenario: &Scenario, seed: u64, rng: &mut ChaCha8Rng) -> Plan {
        let variants = draw_variants(scenario, seed);
        let scenario = &scenario
            .with_variants(&variants)
            .expect("the variants were checked when the file was read");
        let is_for_page =
            scenario.handbook && !scenario.symptoms.is_empty() && seed <= PAGE_SEED_MAX;
        let drawn = random::draw(scenario, rng)
            .or_else(|| is_for_page.then(|| with_default_settings(scenario)));
        let scenario = drawn.as_ref().unwrap_or(scenario);
        let nodes = scenario.cluster.nodes[rng.random_range(0..scenario.cluster.nodes.len())];
        let profiles = &scenario.cluster.profiles;
        let profile = match profiles[rng.random_range(0..profiles.len())].as_str() {
            "lan" => Profile::Lan,
            "wan" => Profile::Wan,
            _ => Profile::Edge,
        };
        let mut knobs = draw_knobs(scenario, rng);
        for timer in failover_timers(&mut knobs) {
            // Files of scenarios have whole milliseconds.
            *timer = Duration::from_millis(time_scale(scenario).of(*timer).as_millis() as u64);
        }
        let mut net = draw_net(profile, rng);
        if let Some(span) = &scenario.cluster.link_kb_s {
            net.bytes_per_s = u64::from(whole_number(span, rng)) << 10;
        }
        if scenario.workload.mix.contains_key("batch") {
            // As the kernel does for a busy stream.
            net.window_bytes = net.window_bytes.max(LARGE_WINDOW_BYTES);
        }
        if scenario.workload.mix.contains_key("swap") {
            net.window_bytes = SWAP_WINDOW_BYTES;
        }
        let mut client_config = sampling::client_config(scenario, rng);
        let mut steps: Vec<PlannedStep> = scenario
            .step
            .iter()
            .flat_map(|step| sampling::draw_step(step, rng))
            .collect();
        steps.sort_by_key(|step| step.at);
        let freeze = Freeze::draw(scenario, &steps, rng);
        steps.retain(|step| freeze.is_none_or(|freeze| step.at < freeze.begin));
        client_config.busy = sampling::busy_times(&steps);
        let last = steps.last().map_or(Duration::ZERO, |step| step.at);
        let drawn = seconds(&scenario.cluster.duration_s, share(rng));
        let workers = &scenario.cluster.workers;
        let workers = if workers.high > 0.0 {
            whole_number(workers, rng)
        } else {
            0
        };
        // From their own streams, so that these choices change nothing else in the plan.
        let draw_apart = |name: &str, share| {
            Rngs::from_seed(root_seed(seed))
                .stream(&format!("{name} {}", scenario.name))
                .random_bool(share)
        };
        let machines = draw_apart("plan.machines", scenario.cluster.machines);
        let (nodes, workers) = if machines {
            (MACHINE_MANAGERS, workers.max(MACHINE_MANAGERS))
        } else {
            (nodes, workers)
        };
        let shares = scenario.workload.generated;
        let mut generated = Generated::draw(shares, workers > 0, rng);
        generated.webhooks = draw_apart("plan.webhooks", shares.webhooks);
        generated.floating_ip = draw_apart("plan.floating_ip", shares.floating_ip);
        generated.builtin = machines && draw_apart("plan.builtin", shares.builtin);
        generated.replicated_volumes =
            workers >= 3 && draw_apart("plan.replicated_volumes", shares.replicated_volumes);
        if !generated.replicated_volumes {
            steps.retain(|planned| !planned.step.action.needs_replicated_volumes());
        }
        let mut machine_operations = Vec::new();
        if let Some(table) = &scenario.workload.machines
            && machines
            && draw_apart("plan.machine_operations", table.share)
        {
            for _ in 0..whole_number(&table.count, rng) {
                let index = rng.random_range(0..table.operations.len());
                machine_operations.push(table.operations[index]);
            }
            // The models of these assume a fixed set of machines.
            (generated.api, generated.standby) = (None, false);
            // A backup may have records and volumes that the source loses with a disk.
            if generated.backups && machine_operations.iter().copied().any(destroys_disk) {
                (generated.streams, generated.services) = (None, None);
            }
            // Only one machine at a time may lose data, and `join` refuses a wrong clock.
            steps.retain(|planned| {
                !planned.is_destructive()
                    && !matches!(planned.step.action, Action::ClockJump { .. })
            });
        }
        // The times on a page about gray failures need probes, which need the newest level.
        let is_gray =
            |planned: &PlannedStep| matches!(planned.step.action, Action::GrayFailure { .. });
        let needs_probes = !scenario.symptoms.is_empty() && steps.iter().any(is_gray);
        // The copies would need the next version, too. Scenarios of sites upgrade a standby.
        let two_versions = !is_for_page
            && !needs_probes
            && machine_operations.is_empty()
            && !generated.standby
            && !generated.backups
            && draw_apart("plan.versions", TWO_VERSIONS);
        if machines && machine_operations.is_empty() && !two_versions {
            generated.greedy = draw_apart("plan.greedy", shares.greedy);
            generated.hostile = draw_apart("plan.hostile", shares.hostile);
            generated.restores = !generated.greedy
                && freeze.is_none()
                && draw_apart("plan.restores", shares.restores);
            generated.builtin |= generated.greedy || generated.restores;
        }
        // It has the schedule and the model of volumes to itself.
        if generated.restores {
            generated.services = None;
            generated.api = None;
            generated.backups = false;
            generated.standby = false;
        }
        // Generated requests change webhooks, and a standby takes the cluster's place.
        generated.webhooks &= generated.api.is_none() && !generated.standby;
        if let Some(scale) = generated.keys {
            // The checker must read a burst of changes before it is compacted.
            knobs.history_revisions = knobs.history_revisions.max([0, 60, 250][scale as usize]);
        }
        // Each of these makes a run more expensive: by a third, TLS twice, Kafka several times.
        let draw_extra = |name, share: f64, rarer_if_short: f64| {
            let rarer = if scenario.short { rarer_if_short } else { 1.0 };
            drawn <= EXTRAS_DURATION_MAX && draw_apart(name, share / rarer)
        };
        // Scenarios about authentication let weeks pass, which retention would notice.
        let may_draw_clients = workers == 0 && !scenario.has_auth();
        let streams = scenario.workload.streams
            || generated.streams.is_some()
            || may_draw_clients
                && !scenario.short
                && may_have_streams(&steps)
                && draw_apart("plan.streams", STREAMS);
        steps.retain(|planned| streams || !planned.step.action.needs_streams());
        // Such a manager lacks its partitions until the faults are over.
        let rots =
            |planned: &PlannedStep| matches!(planned.step.action, Action::PartitionLogRot { .. });
        if steps.iter().any(rots) {
            steps.retain(|planned| rots(planned) || !planned.is_destructive());
        }
        let etcd = generated.keys.is_some() || workers == 0 && draw_extra("plan.etcd", ETCD, 2.0);
        let auth = machines
            || scenario.requires_auth()
            || scenario.may_draw_auth() && draw_extra("plan.auth", AUTH, 4.0);
        Plan {
            nodes,
            workers,
            machines,
            generated,
            profile,
            knobs,
            net,
            strict_names: rng.random_bool(0.3),
            storage_threads: !is_for_page && draw_extra("plan.storage", STORAGE_THREADS, 2.0),
            streams,
            etcd,
            auth,
            heals_majority: scenario.short && !machines && draw_apart("plan.majority", MAJORITY),
            freeze,
            // Two fetches at a time, or one transaction that reads.
            memory_bytes: if scenario.short
                && !is_for_page
                && draw_apart("plan.memory", LITTLE_MEMORY)
            {
                if streams || generated.builtin {
                    64 << 20
                } else {
                    4 << 20
                }
            } else {
                0
            },
            two_versions,
            duration: drawn.max(last + Duration::from_secs(1)),
            clients: whole_number(&scenario.workload.clients, rng),
            client_config,
            watchers: scenario.workload.watchers,
            steps,
            machine_operations,
            scenario: scenario.clone(),
            seed,
            variants: variants
                .iter()
                .map(|variant| variant.name.clone())
                .collect(),
            branches: Vec::new(),
            trial: None,
            planted_bug: None,
        }
    }
}

/// The variants of `scenario` that `seed` has. Each has its own random stream, so a new variant
/// leaves the seeds without it unchanged.
pub fn draw_variants(scenario: &Scenario, seed: u64) -> Vec<&Variant> {
    let rngs = Rngs::from_seed(root_seed(seed));
    let is_drawn = |variant: &&Variant| {
        let stream = format!("plan.variant {} {}", variant.name, scenario.name);
        rngs.stream(&stream).random_bool(variant.share)
    };
    scenario.variant.iter().filter(is_drawn).collect()
}

/// The scenario with default knobs, on whole machines if it can run there, and with the default
/// profile, except for those that its expectations name.
fn with_default_settings(scenario: &Scenario) -> Scenario {
    let mut cluster = scenario.cluster.clone();
    (cluster.random_knobs, cluster.machines) = (0.0, cluster.machines.ceil());
    if cluster
        .profiles
        .iter()
        .any(|profile| profile == DEFAULT_PROFILE)
    {
        let named = Vec::from_iter(
            scenario
                .expect
                .iter()
                .flat_map(|expectation| &expectation.profile),
        );
        cluster
            .profiles
            .retain(|profile| profile == DEFAULT_PROFILE || named.contains(&profile));
    }
    Scenario {
        cluster,
        ..scenario.clone()
    }
}

/// Whether no step loses data of one node behind its back: a topic without copies may be lost then.
fn may_have_streams(steps: &[PlannedStep]) -> bool {
    !steps.iter().any(|step| {
        matches!(
            step.step.action,
            Action::StoreDamage { .. }
                | Action::BitRot { .. }
                | Action::Wipe { .. }
                | Action::DiskFalseSyncs { .. }
        )
    })
}

/// The nodes' knobs: defaults, or all drawn from their ranges for simulation; the scenario may fix
/// some.
fn draw_knobs(scenario: &Scenario, rng: &mut ChaCha8Rng) -> Knobs {
    let fixed = &scenario.cluster.knobs;
    let mut knobs = serde_json::to_value(base_knobs(scenario, rng)).unwrap_or_default();
    for (name, span) in fixed {
        let number = sampling::fixed_or_drawn(span, rng);
        let known = &mut knobs[name.as_str()];
        // Durations are serialised as seconds and nanoseconds.
        *known = if known.is_object() {
            serde_json::json!(Duration::from_millis(number))
        } else {
            serde_json::json!(number)
        };
    }
    serde_json::from_value(knobs)
        .unwrap_or_else(|error| panic!("cluster.knobs of {}: {error}", scenario.name))
}

fn time_scale(scenario: &Scenario) -> TimeScale {
    scenario
        .cluster
        .time_scale
        .map(TimeScale)
        .unwrap_or_default()
}

/// The timers of failover that are knobs. The product applies the time scale to its constants
/// itself.
fn failover_timers(knobs: &mut Knobs) -> [&mut Duration; 9] {
    [
        &mut knobs.worker_heartbeat,
        &mut knobs.worker_unreachable,
        &mut knobs.worker_down,
        &mut knobs.worker_lease,
        &mut knobs.worker_lease_margin,
        &mut knobs.worker_lease_grace_max,
        &mut knobs.worker_call_timeout,
        &mut knobs.worker_silence_max,
        &mut knobs.worker_retry_max,
    ]
}

/// The knobs that differ from their defaults, as in scenario files: durations in milliseconds.
pub fn fixed_knobs(knobs: &Knobs) -> BTreeMap<String, Span> {
    let all = |knobs: &Knobs| serde_json::to_value(knobs).unwrap_or_default();
    let (drawn, defaults) = (all(knobs), all(&Knobs::default()));
    let number = |value: &serde_json::Value| match value.as_u64() {
        Some(number) => Some(number),
        None => Some(value["secs"].as_u64()? * 1_000 + value["nanos"].as_u64()? / 1_000_000),
    };
    let changed = drawn.as_object().into_iter().flatten();
    let changed = changed.filter(|(name, value)| defaults[name.as_str()] != **value);
    changed
        .filter_map(|(name, value)| Some((name.clone(), Span::one(number(value)? as f64))))
        .collect()
}

/// The nodes' knobs, before the scenario's fixed ones are applied.
fn base_knobs(scenario: &Scenario, rng: &mut ChaCha8Rng) -> Knobs {
    if rng.random_bool(scenario.cluster.random_knobs) {
        return Knobs::randomized(|low, high| rng.random_range(low..=high));
    }
    // Defaults, except for sizes that a run of seconds would never reach, or that its disk could
    // not hold.
    Knobs {
        // 16 KiB are full within a second of writes, so that logs are trimmed.
        segment_bytes: (16 << 10) << (2 * rng.random_range(0..3)),
        snapshot_entries: rng.random_range(100..2_000),
        disk_low_bytes: 2 << 20,
        store_cache_bytes: 256 << 10,
        store_memtable_bytes: 256 << 10,
        stream_segment_bytes: 16 << 10,
        stream_unsaved_bytes: 64 << 10,
        stream_scrub_pause: Duration::from_secs(15),
        stream_compaction_interval: Duration::from_secs(5),
        ..Knobs::default()
    }
}

/// A network that suits the profile.
fn draw_net(profile: Profile, rng: &mut ChaCha8Rng) -> crate::env::net::NetConfig {
    use crate::env::net::config::Span;
    let drawn = crate::env::net::NetConfig::draw(rng);
    // The networks that the profiles are made for. A lost segment is repeated after 200 ms, which
    // is an election time-out of the profile `lan`: only the other two have networks that lose
    // packets.
    let (base, tail_us, loss) = match profile {
        Profile::Lan => (Span::micros(50, 500), 10_000, 0.0),
        Profile::Edge => (
            Span::micros(500, 10_000),
            50_000,
            [0.0, 0.0005][rng.random_range(0..2)],
        ),
        Profile::Wan => (
            Span::micros(5_000, 60_000),
            100_000,
            [0.0, 0.002][rng.random_range(0..2)],
        ),
    };
    let tail = Span::micros(1_000, rng.random_range(2_000..=tail_us));
    let jitter = Duration::from_micros(rng.random_range(0..500));
    crate::env::net::NetConfig {
        base,
        jitter,
        tail,
        loss,
        ..drawn
    }
}

/// Omits zeros from JSON.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}
