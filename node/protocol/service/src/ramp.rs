//! Settings of a ramp: traffic rises in steps, and each step is checked.

use crate::Spec;
use crate::check::{LIST_LEN_MAX, TIME_MS_MAX};
use crate::spec::{OnFailure, Order};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const HOLD_MS_MIN: u64 = 1_000;

/// How traffic is raised: to the new version in a rollout, or to the service in a gradual resume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Ramp {
    /// Shares of the calls, rising, percent.
    #[schemars(length(min = 1, max = LIST_LEN_MAX), inner(range(min = 1, max = 100)))]
    pub steps_percent: Vec<u32>,
    /// How long each step is watched, milliseconds.
    #[schemars(range(min = HOLD_MS_MIN, max = TIME_MS_MAX))]
    pub hold_ms: u64,
    /// The ramp is aborted if more calls of a step fail, percent.
    #[schemars(range(max = 100))]
    pub errors_max_percent: u32,
    /// A step lasts until it has had this many calls. Zero: without calls, health is enough.
    pub calls_min: u32,
}

impl Default for Ramp {
    fn default() -> Self {
        Ramp {
            steps_percent: vec![10, 25, 50, 75, 100],
            hold_ms: 60_000,
            errors_max_percent: 5,
            calls_min: 10,
        }
    }
}

impl Ramp {
    /// The first step above `percent`. After the last one comes 100.
    pub fn step_above(&self, percent: u32) -> u32 {
        let mut steps = self.steps_percent.iter().copied();
        steps.find(|step| *step > percent).unwrap_or(100)
    }
}

impl Spec {
    pub(crate) fn check_ramp(&self, faults: &mut Vec<String>) {
        let update = &self.update;
        let Some(ramp) = &update.ramp else { return };
        let steps = &ramp.steps_percent;
        if !(1..=LIST_LEN_MAX).contains(&steps.len())
            || !steps.is_sorted_by(|a, b| a < b)
            || !steps.iter().all(|step| (1..=100).contains(step))
        {
            faults.push(format!(
                "`update.ramp.steps_percent` must have 1 to {LIST_LEN_MAX} rising steps from 1 to 100, such as [10, 50, 100]"
            ));
        }
        for (is_wrong, text) in [
            (
                !(HOLD_MS_MIN..=TIME_MS_MAX).contains(&ramp.hold_ms),
                "needs a `hold_ms` from a second to a year",
            ),
            (
                ramp.errors_max_percent > 100,
                "needs an `errors_max_percent` of at most 100",
            ),
            (
                self.is_always_stop_first() || self.schedule.is_some(),
                "runs two versions at once, which a single-writer volume, a lease, a host port of a global service and a schedule do not allow: remove it",
            ),
            (
                update.order != Order::StartFirst || update.surge_max == 0,
                "needs `update.order = \"start-first\"` and an `update.surge_max` of 1 or more",
            ),
            (
                update.on_failure == OnFailure::Continue,
                "needs `update.on_failure` to be `rollback` or `pause`",
            ),
            (
                !update.canary_percent.is_empty() || self.traffic.current_percent.is_some(),
                "replaces `update.canary_percent` and `traffic.current_percent`: remove them",
            ),
        ] {
            faults.extend(is_wrong.then(|| format!("`update.ramp` {text}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Spec;

    #[test]
    fn settings_that_cannot_work_are_refused() {
        let check = |lines: &str| {
            let text = format!("name = 'web'\ncommand = ['a']\nexpose = [80]\n{lines}");
            let spec: Spec = toml::from_str(&text).unwrap();
            spec.check().err().unwrap_or_default().join("\n")
        };
        assert_eq!(check("[update.ramp]"), "");
        for (lines, expected) in [
            ("update.ramp.steps_percent = []", "rising"),
            ("update.ramp.steps_percent = [50, 50]", "rising"),
            ("update.ramp.hold_ms = 0", "hold_ms"),
            (
                "update = { ramp = {}, order = 'stop-first' }",
                "start-first",
            ),
            ("update = { ramp = {}, on_failure = 'continue' }", "pause"),
            ("update = { ramp = {}, canary_percent = [5] }", "replaces"),
            ("slo = { objective_percent = 9, window_ms = 1 }", "window"),
            ("feature = { name = 'A' }", "a-z"),
        ] {
            assert!(check(lines).contains(expected), "{lines}: {}", check(lines));
        }
    }
}
