//! The service level objective of a service, and its error budget.

use crate::check::TIME_MS_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::AddAssign;
use std::str::FromStr;

/// The windows of burn rates, each with its name: milliseconds.
pub const BURN_WINDOWS: [(&str, u64); 3] = [("5m", 300_000), ("1h", 3_600_000), ("6h", 21_600_000)];
const WINDOW_MS_MIN: u64 = 60_000;
const MILLION: f64 = 1e6;

/// How many calls must be good. The others are the error budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Slo {
    /// Share of the calls that must be good, such as 99.9. Above 0 and below 100.
    #[schemars(with = "f64")]
    pub objective_percent: Objective,
    /// The time over which calls count, milliseconds. Default: 30 days.
    #[serde(default = "window_ms")]
    #[schemars(range(min = WINDOW_MS_MIN, max = TIME_MS_MAX))]
    pub window_ms: u64,
    /// A call with a higher latency is bad too, milliseconds. Default: only errors are bad.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub latency_ms: Option<u64>,
}

fn window_ms() -> u64 {
    30 * 24 * 3_600_000
}

/// Good calls in a million, written as percent. An integer, so that replicas compare it exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct Objective(u32);

/// Calls, and how many of them were bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tally {
    pub calls: u64,
    pub bad: u64,
}

impl Slo {
    /// This objective, with defaults for everything else.
    pub fn new(objective_percent: Objective) -> Self {
        Slo {
            objective_percent,
            window_ms: window_ms(),
            latency_ms: None,
        }
    }

    pub(crate) fn check(&self, faults: &mut Vec<String>) {
        if !(WINDOW_MS_MIN..=TIME_MS_MAX).contains(&self.window_ms) {
            faults.push("`slo.window_ms` must be from a minute to a year".to_owned());
        }
        if self
            .latency_ms
            .is_some_and(|ms| ms == 0 || ms > TIME_MS_MAX)
        {
            faults.push("`slo.latency_ms` must be 1 or more, and at most a year".to_owned());
        }
    }
}

impl Objective {
    /// From 0 to 1.
    pub fn ratio(self) -> f64 {
        f64::from(self.0) / MILLION
    }

    /// The share of bad calls, divided by the allowed share. At 1, the budget lasts exactly for its
    /// window. Zero without calls.
    pub fn burn_rate(self, tally: Tally) -> f64 {
        let allowed = tally.calls.max(1) as f64 * (MILLION - f64::from(self.0));
        tally.bad as f64 * MILLION / allowed
    }

    /// The share of the budget that is left after the calls of a window. Negative if overspent.
    pub fn budget_left(self, window: Tally) -> f64 {
        1.0 - self.burn_rate(window)
    }
}

impl TryFrom<f64> for Objective {
    type Error = String;

    fn try_from(percent: f64) -> Result<Self, String> {
        let millionths = (percent * 1e4).round();
        if !(1.0..MILLION).contains(&millionths) {
            return Err(format!(
                "the objective is {percent} percent: it must be from 0.0001 to 99.9999, such as 99.9"
            ));
        }
        Ok(Objective(millionths as u32))
    }
}

impl From<Objective> for f64 {
    fn from(objective: Objective) -> f64 {
        f64::from(objective.0) / 1e4
    }
}

impl FromStr for Objective {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let percent: f64 = text.parse().map_err(|_| "use a number, such as 99.9")?;
        percent.try_into()
    }
}

impl fmt::Display for Objective {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} %", f64::from(*self))
    }
}

impl Tally {
    /// One call.
    pub fn of(is_bad: bool) -> Self {
        let bad = u64::from(is_bad);
        Tally { calls: 1, bad }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Tally) {
        self.calls = self.calls.saturating_add(other.calls);
        self.bad = self.bad.saturating_add(other.bad);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// N-F6.
    #[test]
    fn bad_calls_use_up_the_budget() {
        let objective: Objective = "99.9".parse().unwrap();
        let left = |calls, bad| objective.budget_left(Tally { calls, bad });
        assert_eq!(
            [left(0, 0), left(4_000, 1), left(1_000, 1)],
            [1.0, 0.75, 0.0]
        );
        assert_eq!(left(1_000, 3), -2.0);
        assert_eq!(objective.burn_rate(Tally::of(true)), 1_000.0);
    }

    #[test]
    fn objectives_survive_json_and_leave_a_budget() {
        for millionths in (1..1_000_000).step_by(997).chain([999_000, 999_999]) {
            let json = serde_json::to_string(&Objective(millionths)).unwrap();
            let read: Objective = serde_json::from_str(&json).unwrap();
            assert_eq!(read, Objective(millionths));
        }
        let whole: Slo = toml::from_str("objective_percent = 99").unwrap();
        assert_eq!(whole, Slo::new(Objective(990_000)));
        for wrong in ["100", "99.99999", "0", "-1", "NaN", "inf", "high"] {
            assert!(wrong.parse::<Objective>().is_err(), "{wrong}");
        }
    }
}
