//! Draws steps and client settings of a scenario from a seed.
//!
//! Pure except for the random stream that is passed in. The order of draws defines what a seed
//! means, so add new draws at the end of their caller. Network, disks and knobs are not drawn here,
//! because only the simulation has them.

use crate::keys::{ClientConfig, Kind};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use scenarios::{Action, Scenario, Span, Step};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of random shares per step.
pub const SHARES: usize = 4;
/// Clients become busy this long before a step that injects a fault.
const BUSY_BEFORE: Duration = Duration::from_secs(1);
/// Clients stay busy this long after the start of the step. Most faults are shorter.
const BUSY_AFTER: Duration = Duration::from_secs(6);

/// A step with its drawn time and shares.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedStep {
    /// Time since the start of the part with faults.
    pub at: Duration,
    pub step: Step,
    /// Random shares, used in order. Each selects a point of a span.
    pub shares: Vec<f64>,
}

/// Draws the settings of the clients. Kinds of operations are disabled at random (swarm testing),
/// except those in `always`.
pub fn client_config(scenario: &Scenario, rng: &mut ChaCha8Rng) -> ClientConfig {
    let workload = &scenario.workload;
    let mut mix = BTreeMap::new();
    for (name, weight) in &workload.mix {
        let kind =
            Kind::from_name(name).unwrap_or_else(|| panic!("unknown kind of operation '{name}'"));
        let stays = workload.always.contains(name) || rng.random_bool(0.7);
        if stays {
            mix.insert(kind, *weight);
        }
    }
    if mix.is_empty() {
        mix.insert(Kind::Get, 1);
    }
    let pause = &workload.pause_ms;
    ClientConfig {
        mix,
        keys: whole_number(&workload.keys, rng),
        pause: (millis(pause.low), millis(pause.high)),
        timeout: seconds(&workload.timeout_s, share(rng)),
        value_len: value_len(&workload.value_bytes, rng),
        busy: Vec::new(),
        calm_factor: workload.calm_factor,
        speedup: scenario.speedup(),
    }
}

/// The shortest value in half of the seeds, a random length in the others.
fn value_len(span: &Span, rng: &mut ChaCha8Rng) -> usize {
    let share = [0.0, rng.random()][rng.random_range(0..2)];
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "values are small"
    )]
    let length = span.at(share) as usize;
    length
}

/// Returns the time ranges in which clients are busy: around each step that injects a fault.
/// Relative to the start of the part with faults.
pub fn busy_times(steps: &[PlannedStep]) -> Vec<(Duration, Duration)> {
    let breaks = |step: &&PlannedStep| step.step.action.is_fault();
    let around = |step: &PlannedStep| (step.at.saturating_sub(BUSY_BEFORE), step.at + BUSY_AFTER);
    steps.iter().filter(breaks).map(around).collect()
}

/// Draws whether, how often and when a step happens.
pub fn draw_step(step: &Step, rng: &mut ChaCha8Rng) -> Vec<PlannedStep> {
    let times = fixed_or_drawn(&step.times, rng);
    let draw = |_| PlannedStep {
        at: seconds(&step.at_s, share(rng)),
        step: Step {
            times: Span::one(1.0),
            ..step.clone()
        },
        shares: (0..SHARES).map(|_| share(rng)).collect(),
    };
    let mut planned: Vec<PlannedStep> = (0..times).map(draw).collect();
    if !rng.random_bool(step.chance) {
        planned.clear();
    }
    planned
}

/// A whole number of a span. A span with one value draws nothing.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "scenarios are checked for negative counts"
)]
pub fn fixed_or_drawn(span: &Span, rng: &mut ChaCha8Rng) -> u64 {
    let (low, high) = (span.low as u64, span.high as u64);
    if low < high {
        rng.random_range(low..=high)
    } else {
        low
    }
}

/// Draws a share in millionths. Such a number does not change when it is written as text and parsed
/// again.
pub fn share(rng: &mut ChaCha8Rng) -> f64 {
    f64::from(rng.random_range(0..1_000_000_u32)) / 1e6
}

/// A point of a span of seconds.
pub fn seconds(span: &Span, share: f64) -> Duration {
    Duration::from_secs_f64(span.at(share).max(0.0))
}

fn millis(ms: f64) -> Duration {
    Duration::from_secs_f64(ms.max(0.0) / 1_000.0)
}

/// Draws a whole number from a span.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "spans of counts are small"
)]
pub fn whole_number(span: &Span, rng: &mut ChaCha8Rng) -> u32 {
    rng.random_range(span.low as u32..=span.high as u32)
}

impl PlannedStep {
    /// Whether the step destroys acknowledged data of a node. A run may have at most one such step.
    pub fn is_destructive(&self) -> bool {
        if let Action::StorageCrash { how, .. } = &self.step.action {
            return *self.pick(how, 0) == scenarios::StorageCrash::Wipe;
        }
        matches!(
            self.step.action,
            Action::Wipe { .. }
                | Action::BitRot { .. }
                | Action::ReplicaRot { .. }
                | Action::RemoveManager { .. }
                | Action::DiskFalseSyncs { .. }
                | Action::SegmentRot { .. }
                | Action::PartitionLogRot { .. }
                | Action::DeleteSegments { .. }
                | Action::DeletePartition { .. }
                | Action::HideOnlyReplica { .. }
        )
    }

    /// Selects an element by the share with this index.
    pub fn pick<'a, T>(&self, from: &'a [T], share: usize) -> &'a T {
        let place = (self.shares[share] * from.len() as f64).floor();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "below the length"
        )]
        let place = (place as usize).min(from.len() - 1);
        &from[place]
    }
}
