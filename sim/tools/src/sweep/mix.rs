//! Which runs a sweep has. Pure.
//!
//! A sweep is the beginning of an endless list, so a small one is a part of each larger one. The
//! list consists of rounds. In a round, each scenario has a fixed number of runs, at equal
//! distances. Its seeds count up from the first seed of the sweep.

use scenarios::{Costs, Scenario};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Number of runs in which every scenario has its share.
pub const ROUND: u64 = 10_000;
/// Smallest number of runs of a scenario in a round.
const RUNS_MIN: u64 = 2;
/// A script whose run takes more CPU time than this needs only one.
const LONG_RUN_MS: u64 = 1_000;
/// The second run of a script with a handbook page has this seed, so that a sweep repeats one of
/// the plans that the page was measured with.
const HANDBOOK_SEED: u64 = 1;

/// One run of a sweep.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    pub scenario: &'a Scenario,
    pub seed: u64,
}

/// Scenarios, and how a sweep is divided among them.
pub struct Mix {
    scenarios: Vec<Scenario>,
    /// Number of runs of each scenario in a round.
    counts: Vec<u64>,
    /// Whether regressions and the handbook's seed are run, too.
    has_fixed_seeds: bool,
}

impl Mix {
    /// Divides a round so that each scenario gets CPU time by its weight, but at least one
    /// run and its `percent_min`. This is D'Hondt's method: the next run goes to the scenario that
    /// then has used the least time for its weight.
    pub fn by_cost(scenarios: Vec<Scenario>, costs: &Costs) -> Mix {
        let least = |scenario: &Scenario| {
            let is_long = costs.of(&scenario.name).ms > LONG_RUN_MS;
            let runs_min = if is_long { 1 } else { RUNS_MIN };
            (ROUND * u64::from(scenario.sweep.percent_min) / 100).max(runs_min)
        };
        let mut counts: Vec<u64> = scenarios.iter().map(least).collect();
        let with_one_more = |index: usize, count: u64| {
            let scenario = &scenarios[index];
            let used_us = (count + 1) * costs.of(&scenario.name).ms.max(1) * 1_000;
            Reverse((used_us / u64::from(scenario.sweep.weight), index))
        };
        let mut queue: BinaryHeap<_> = (counts.iter().enumerate())
            .map(|(index, count)| with_one_more(index, *count))
            .collect();
        let taken = counts.iter().sum::<u64>() + regressions(&scenarios).count() as u64;
        for _ in taken..ROUND {
            let Some(Reverse((_, index))) = queue.pop() else {
                break;
            };
            counts[index] += 1;
            queue.push(with_one_more(index, counts[index]));
        }
        Mix {
            scenarios,
            counts,
            has_fixed_seeds: true,
        }
    }

    /// Gives each scenario the same number of runs, all with seeds from the first one on.
    pub fn even(scenarios: Vec<Scenario>) -> Mix {
        Mix {
            counts: vec![1; scenarios.len()],
            scenarios,
            has_fixed_seeds: false,
        }
    }

    /// The scenarios, each with its number of runs in a round.
    pub fn shares(&self) -> impl Iterator<Item = (&Scenario, u64)> {
        self.scenarios.iter().zip(self.counts.iter().copied())
    }

    /// The endless list of runs; empty without scenarios.
    pub fn runs(&self, first_seed: u64) -> impl Iterator<Item = Run<'_>> {
        let order = self.order(first_seed);
        let mut made = vec![0; self.scenarios.len()];
        let drawn = order.into_iter().cycle().filter_map(move |index| {
            let (scenario, turn) = (&self.scenarios[index], made[index]);
            made[index] += 1;
            let is_fixed = self.has_fixed_seeds && scenario.handbook && !scenario.short;
            let seed = if is_fixed && turn == 1 {
                HANDBOOK_SEED
            } else {
                first_seed.wrapping_add(turn)
            };
            let is_saved = self.has_fixed_seeds && scenario.sweep.regressions.contains(&seed);
            let is_repeated = is_saved || is_fixed && turn != 1 && seed == HANDBOOK_SEED;
            (!is_repeated).then_some(Run { scenario, seed })
        });
        let saved = regressions(&self.scenarios).filter(|_| self.has_fixed_seeds);
        saved.chain(drawn)
    }

    /// The index of the scenario for each run of a round. Where the runs of a scenario begin
    /// depends on the first seed, so that small sweeps get other scripts each time.
    fn order(&self, first_seed: u64) -> Vec<usize> {
        let mut positions = Vec::new();
        for (index, (scenario, count)) in self.shares().enumerate() {
            let offset = xxh3_64_with_seed(scenario.name.as_bytes(), first_seed) >> 32;
            positions.extend((0..count).map(|turn| (((turn << 32) + offset) / count, index)));
        }
        positions.sort_unstable();
        positions.into_iter().map(|(_, index)| index).collect()
    }
}

fn regressions(scenarios: &[Scenario]) -> impl Iterator<Item = Run<'_>> {
    scenarios.iter().flat_map(|scenario| {
        let seeds = scenario.sweep.regressions.iter();
        seeds.map(move |&seed| Run { scenario, seed })
    })
}

/// One of several parts of a sweep, for one machine.
#[derive(Clone, Copy, Debug)]
pub struct Shard {
    /// From 1 to `count`.
    number: usize,
    count: usize,
}

impl Shard {
    /// The runs of this shard.
    pub fn select<T>(self, runs: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
        runs.skip(self.number - 1).step_by(self.count)
    }
}

impl Default for Shard {
    /// The whole sweep.
    fn default() -> Self {
        Shard {
            number: 1,
            count: 1,
        }
    }
}

impl std::str::FromStr for Shard {
    type Err = &'static str;

    /// Parses `I/N`.
    fn from_str(text: &str) -> Result<Shard, Self::Err> {
        let numbers = text.split_once('/');
        let parsed = numbers.and_then(|(i, n)| Some((i.parse().ok()?, n.parse().ok()?)));
        match parsed {
            Some((number, count)) if (1..=count).contains(&number) => Ok(Shard { number, count }),
            _ => Err("expected I/N with I from 1 to N, for example 2/8"),
        }
    }
}
