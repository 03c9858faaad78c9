//! The place of a scenario in a sweep, and what its runs cost.

use crate::defaults::{is_none, is_one, one};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The stored costs. `storm run --write-costs` writes this file.
const COSTS: &str = include_str!("../costs.toml");

/// How often a sweep runs a scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sweep {
    /// Share of the CPU time, relative to the weights of other scenarios.
    #[serde(skip_serializing_if = "is_one")]
    pub weight: u32,
    /// Smallest share of the runs, percent.
    #[serde(skip_serializing_if = "is_none")]
    pub percent_min: u32,
    /// Seeds that once failed. Every sweep begins with them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regressions: Vec<u64>,
}

impl Default for Sweep {
    fn default() -> Self {
        Sweep {
            weight: one(),
            percent_min: 0,
            regressions: Vec::new(),
        }
    }
}

impl Sweep {
    pub(crate) fn is_default(&self) -> bool {
        *self == Sweep::default()
    }
}

/// The mean cost of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cost {
    /// CPU time, milliseconds.
    pub ms: u64,
    /// Polls of the nodes' tasks. Unlike the time, they are the same on every machine.
    pub polls: u64,
}

/// The costs of scenarios, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Costs(pub BTreeMap<String, Cost>);

impl Costs {
    /// The costs in `scenarios/costs.toml`.
    pub fn stored() -> Costs {
        Costs(toml::from_str(COSTS).unwrap_or_else(|error| panic!("costs.toml: {error}")))
    }

    /// The cost of a scenario. One that was never measured counts as an ordinary script.
    pub fn of(&self, scenario: &str) -> Cost {
        let ordinary = Cost {
            ms: 1_000,
            polls: 150_000,
        };
        self.0.get(scenario).copied().unwrap_or(ordinary)
    }
}

impl std::fmt::Display for Costs {
    /// Formats the costs as `costs.toml`.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(
            out,
            "# The mean cost of a run. Written by `storm run --seeds 10000 --write-costs`."
        )?;
        for (name, Cost { ms, polls }) in &self.0 {
            writeln!(out, "{name} = {{ ms = {ms}, polls = {polls} }}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_costs_are_written_as_they_are_read_and_name_scenarios() {
        let costs = Costs::stored();
        assert_eq!(costs.to_string(), COSTS);
        for name in costs.0.keys() {
            assert!(crate::find(name).is_some(), "costs.toml: remove {name}");
        }
    }
}
