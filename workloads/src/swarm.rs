//! Swarm testing: each seed enables a random subset of the operations, at a random scale.
//!
//! With all operations in every run, some would always undo the work of others: deletes keep a
//! store small, and reads keep a queue empty. See Groce et al., "Swarm Testing" (ISSTA 2012).

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};

/// How many clients and objects a workload has. Large ones fill batches, caches and queues. They
/// are expensive, and so they are rare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scale {
    Small,
    Medium,
    Large,
}

impl Scale {
    pub fn draw(rng: &mut impl RngExt) -> Scale {
        match rng.random_range(0..100) {
            0..80 => Scale::Small,
            80..96 => Scale::Medium,
            _ => Scale::Large,
        }
    }

    /// Draws a count from the upper two thirds of this scale's maximum.
    pub fn count(self, maxima: [u32; 3], rng: &mut impl RngExt) -> u32 {
        let max = maxima[self as usize];
        rng.random_range(max.div_ceil(3)..=max)
    }
}

/// The enabled choices of one seed, with their weights.
#[derive(Clone, Debug)]
pub struct Swarm<T>(Vec<(T, u32)>);

impl<T: Clone> Swarm<T> {
    /// Enables all of `always` and some of `optional`, at least one choice in all. Each weight is
    /// multiplied by 1, 2, 4 or 8.
    pub fn draw(always: &[(T, u32)], optional: &[(T, u32)], rng: &mut impl RngExt) -> Self {
        let share = rng.random_range(0.2..0.9);
        let mut enabled = always.to_vec();
        enabled.extend(optional.iter().filter(|_| rng.random_bool(share)).cloned());
        if enabled.is_empty() {
            enabled.extend(optional.choose(rng).cloned());
        }
        for (_, weight) in &mut enabled {
            *weight <<= rng.random_range(0..4);
        }
        Swarm(enabled)
    }

    /// Enables exactly these choices.
    pub fn fixed(choices: impl IntoIterator<Item = (T, u32)>) -> Self {
        Swarm(choices.into_iter().collect())
    }

    /// # Panics
    /// If no choice has a weight.
    pub fn pick(&self, rng: &mut impl RngExt) -> T {
        let total = self.0.iter().map(|(_, weight)| weight).sum();
        let mut rest = rng.random_range(0..total);
        for (choice, weight) in &self.0 {
            if rest < *weight {
                return choice.clone();
            }
            rest -= weight;
        }
        unreachable!("the number is below the sum of the weights")
    }

    pub fn has(&self, choice: &T) -> bool
    where
        T: PartialEq,
    {
        self.0.iter().any(|(enabled, _)| enabled == choice)
    }
}
