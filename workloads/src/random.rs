//! Random scenarios: a seed draws the cluster, the clients, the enabled fault families and each
//! fault.
//!
//! The result is an ordinary scenario with fixed numbers, so a failing run can be shrunk and saved
//! as a file. This is swarm testing: each seed enables half of the families and half of the
//! operations, because faults of one kind can hide those of another. Some seeds have no faults, or
//! clients that hardly write. Some have states and requests that take seconds to send.
//!
//! Faults that no cluster survives are never drawn. Faults end by themselves. The executor of the
//! steps destroys a disk or removes a member only while all other members are intact.

use crate::sampling::share;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use scenarios::{
    Action, Cluster, Crash, CutDirection, CutShape, Family, Random, Scenario, Span, Step, Target,
    TokenKind, Workload,
};
use std::collections::BTreeMap;

/// Longest duration of a fault, seconds. Longer than any election.
const FAULT_MAX_S: f64 = 24.0;
/// Shortest duration of a fault, seconds.
const FAULT_MIN_S: f64 = 0.1;
/// Length of a burst of faults, seconds.
const BURST_S: f64 = 4.0;
/// Share of the faults that return soon after their end, while the cluster recovers from them.
const RELAPSES: f64 = 0.3;
/// Longest time from the end of a fault to its return, seconds.
const RELAPSE_S: f64 = 1.0;

/// Draws the scenario of a seed. Returns `None` if `scenario` has a script.
pub fn draw(scenario: &Scenario, rng: &mut ChaCha8Rng) -> Option<Scenario> {
    let random = scenario.random.as_ref()?;
    let families = families(random, rng);
    let nodes = one_of(&[1, 1, 3, 3, 3, 5, 5], rng);
    let profile = one_of(&["lan", "lan", "edge", "edge", "wan"], rng);
    let duration_s = tenths(rng.random_range(24.0..44.0));
    let load = one_of(&LOADS, rng);
    let mut step = members(&families, nodes, rng);
    step.extend(faults(&families, random.steps_max, duration_s, rng));
    Some(Scenario {
        random: None,
        cluster: Cluster {
            nodes: vec![nodes],
            profiles: vec![profile.to_owned()],
            duration_s: Span::one(duration_s),
            // Heavy load on slow links: a snapshot takes seconds.
            link_kb_s: (load == Load::Heavy)
                .then(|| Span::one(rng.random_range(1_000..6_000).into())),
            auth: scenario.cluster.auth,
            ..Cluster::default()
        },
        workload: Workload {
            streams: scenario.workload.streams,
            ..workload(load, rng)
        },
        step,
        ..scenario.clone()
    })
}

/// Load by clients.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    /// No write for seconds.
    Quiet,
    /// A few requests per second.
    Ordinary,
    /// Hundreds of small requests per second.
    Busy,
    /// Large values and large transactions.
    Heavy,
}

/// Each seed uses one of these.
const LOADS: [Load; 8] = [
    Load::Quiet,
    Load::Quiet,
    Load::Ordinary,
    Load::Ordinary,
    Load::Ordinary,
    Load::Ordinary,
    Load::Busy,
    Load::Heavy,
];

/// Draws the enabled families: about half of them, none in some seeds. Growth is enabled more
/// often.
fn families(random: &Random, rng: &mut ChaCha8Rng) -> Vec<Family> {
    if rng.random_bool(0.05) {
        return Vec::new();
    }
    let mut drawn = Vec::new();
    for family in &random.families {
        let chance = match family {
            Family::Growth => 0.8,
            _ => 0.5,
        };
        if rng.random_bool(chance) {
            drawn.push(*family);
        }
    }
    drawn
}

fn workload(load: Load, rng: &mut ChaCha8Rng) -> Workload {
    let (clients, pause_ms, weights): (u32, (f64, f64), &[(&str, u32)]) = match load {
        Load::Quiet => (
            1,
            (1_000.0, 8_000.0),
            &[("put", 2), ("get", 1), ("session_put", 1)],
        ),
        Load::Ordinary => (rng.random_range(2..=5), (40.0, 250.0), &ORDINARY),
        Load::Busy => (rng.random_range(5..=8), (5.0, 40.0), &ORDINARY),
        Load::Heavy => (
            rng.random_range(2..=4),
            (50.0, 400.0),
            &[("batch", 4), ("pages", 2), ("put", 2)],
        ),
    };
    let mix = weights
        .iter()
        .map(|(kind, weight)| ((*kind).to_owned(), *weight));
    Workload {
        clients: Span::one(clients.into()),
        keys: Span::one(rng.random_range(1..=12).into()),
        pause_ms: Span {
            low: pause_ms.0,
            high: pause_ms.1,
        },
        value_bytes: Span::one([0, 0, 700, 3_000][rng.random_range(0..4)].into()),
        mix: BTreeMap::from_iter(mix),
        always: vec![weights[0].0.to_owned()],
        watchers: rng.random_range(0..=1),
        ..Workload::default()
    }
}

/// Weights of the operations, except for quiet and heavy load.
const ORDINARY: [(&str, u32); 9] = [
    ("put", 6),
    ("get", 4),
    ("session_put", 4),
    ("delete", 1),
    ("txn", 1),
    ("bounded_get", 1),
    ("local_get", 1),
    ("lease", 1),
    ("pages", 1),
];

/// Draws membership changes. A single manager always gets more members if growth is enabled.
fn members(families: &[Family], nodes: u32, rng: &mut ChaCha8Rng) -> Vec<Step> {
    let mut steps = Vec::new();
    let add = || Action::AddManager {
        token: vec![TokenKind::Valid],
        for_s: Span::one(0.0),
    };
    let grows = families.contains(&Family::Growth);
    let more = match (nodes, grows) {
        (_, false) => 0,
        (1, _) => rng.random_range(2..=4),
        _ => rng.random_range(1..=2),
    };
    let mut at = rng.random_range(0.5..3.0);
    for _ in 0..more {
        steps.push(step(at, add()));
        // Some managers join at the same time.
        at += [0.0, rng.random_range(1.0..6.0)][rng.random_range(0..2)];
    }
    if families.contains(&Family::Removal) {
        for _ in 0..rng.random_range(1..=2) {
            let gone = rng.random_range(5.0..22.0);
            let who = one_of(&[Target::Leader, Target::Follower, Target::Any], rng);
            let stays_on = rng.random_bool(0.5);
            let exit = None;
            steps.push(step(
                gone,
                Action::RemoveManager {
                    if_cut_off: false,
                    who,
                    stays_on,
                    exit,
                },
            ));
            if rng.random_bool(0.7) {
                steps.push(step(gone + rng.random_range(0.0..5.0), add()));
            }
        }
    }
    steps
}

/// Draws faults, most of them in bursts: clusters fail when one fault soon follows another.
fn faults(families: &[Family], steps_max: u32, duration_s: f64, rng: &mut ChaCha8Rng) -> Vec<Step> {
    let is_fault = |family: &&Family| !matches!(family, Family::Growth | Family::Removal);
    let families: Vec<Family> = families.iter().filter(is_fault).copied().collect();
    if families.is_empty() {
        return Vec::new();
    }
    let last = duration_s - BURST_S;
    let bursts: Vec<f64> = (0..rng.random_range(1..=3))
        .map(|_| rng.random_range(1.0..last))
        .collect();
    let many = rng.random_range(1..=steps_max.max(1));
    let mut steps = Vec::new();
    let mut relapse = None;
    for _ in 0..many {
        if let Some((at, action)) = relapse.take() {
            steps.push(step(at, action));
            continue;
        }
        let at = if rng.random_bool(0.8) {
            one_of(&bursts, rng) + rng.random_range(0.0..BURST_S)
        } else {
            rng.random_range(1.0..duration_s)
        };
        let for_s = fault_duration(rng);
        let action = fault(one_of(&families, rng), for_s, rng);
        // Most recoveries take a fraction of that time.
        let again = at + for_s.high + RELAPSE_S * share(rng).powi(2);
        if again < duration_s && rng.random_bool(RELAPSES) {
            relapse = Some((again, action.clone()));
        }
        steps.push(step(at, action));
    }
    steps
}

fn fault(family: Family, for_s: Span, rng: &mut ChaCha8Rng) -> Action {
    let single = one_of(&[Target::Leader, Target::Follower, Target::Any], rng);
    let some = one_of(
        &[
            Target::Leader,
            Target::Follower,
            Target::Minority,
            Target::Minority,
            Target::Majority,
            Target::All,
        ],
        rng,
    );
    match family {
        Family::Crashes => Action::Crash {
            who: some,
            how: vec![one_of(
                &[Crash::PowerLoss, Crash::PowerLoss, Crash::Kill, Crash::Stop],
                rng,
            )],
            down_s: for_s,
        },
        Family::Cuts => Action::Partition {
            cut: vec![one_of(&CUTS, rng)],
            flow: vec![one_of(
                &[
                    CutDirection::Symmetric,
                    CutDirection::Symmetric,
                    CutDirection::Outbound,
                    CutDirection::Inbound,
                ],
                rng,
            )],
            for_s,
        },
        Family::Pauses => Action::Pause { who: some, for_s },
        Family::Transfers | Family::Growth | Family::Removal => Action::Transfer,
        Family::Disks => match rng.random_range(0..5) {
            0 => Action::DiskStall { who: single, for_s },
            1 => Action::DiskSlow {
                who: some,
                factor: Span::one(rng.random_range(3..40).into()),
                for_s,
            },
            2 => Action::DiskSyncError {
                who: single,
                down_s: for_s,
            },
            3 => Action::DiskFull {
                who: single,
                left_kb: Span::one(64.0),
                for_s,
            },
            _ => Action::StoreDamage { who: single },
        },
        Family::LostDisks => {
            if rng.random_bool(0.5) {
                Action::Wipe {
                    who: single,
                    down_s: for_s,
                    keeps_config: false,
                }
            } else {
                Action::BitRot {
                    who: single,
                    down_s: for_s,
                }
            }
        }
        Family::Clocks => match rng.random_range(0..3) {
            0 => Action::ClockDrift {
                who: Target::All,
                ppm: Span {
                    low: -500.0,
                    high: 500.0,
                },
            },
            1 => Action::ClockJump {
                who: some,
                by_s: Span::one(tenths(rng.random_range(-3_600.0..3_600.0))),
            },
            _ => Action::ClockFreeze { who: some, for_s },
        },
    }
}

/// Shapes of network cuts.
const CUTS: [CutShape; 6] = [
    CutShape::LeaderAlone,
    CutShape::LeaderInMinority,
    CutShape::LeaderInMajority,
    CutShape::Random,
    CutShape::AllIsolated,
    CutShape::Bridge,
];

fn step(at: f64, action: Action) -> Step {
    Step {
        at_s: Span::one(tenths(at)),
        when: None,
        chance: 1.0,
        times: Span::one(1.0),
        label: None,
        text: String::new(),
        action,
    }
}

/// Draws the duration of a fault. Durations below one second are as frequent as those above ten.
fn fault_duration(rng: &mut ChaCha8Rng) -> Span {
    Span::one(tenths(FAULT_MIN_S * (FAULT_MAX_S / FAULT_MIN_S).powf(share(rng))).max(FAULT_MIN_S))
}

/// Rounds to one decimal place, for readable scenario files.
fn tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Picks a random element.
fn one_of<T: Clone>(from: &[T], rng: &mut ChaCha8Rng) -> T {
    from[rng.random_range(0..from.len())].clone()
}
