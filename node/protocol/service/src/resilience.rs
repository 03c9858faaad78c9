//! The tables inside `[traffic]`: time-outs, retries, load shedding and outlier removal.

use crate::check::TIME_MS_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// Most tries of one request.
const ATTEMPTS_MAX: u32 = 10;
/// Longest pause between two tries, milliseconds.
const DELAY_MS_MAX: u64 = 60_000;
const ANY_TIME: RangeInclusive<u64> = 1..=TIME_MS_MAX;

/// Time limits of calls, milliseconds. A missing one is the default of the proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    /// How long a call waits because of a limit. Default: 10 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub queue_ms: Option<u64>,
    /// Time for connecting to one task. Default: 1.5 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub connect_ms: Option<u64>,
    /// How long a call waits while no task can be reached. Default: 10 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub no_task_ms: Option<u64>,
    /// Time for a task to begin its response. Default: 2 minutes for HTTP/1, otherwise no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub response_ms: Option<u64>,
    /// Time without a byte after which a connection to a task is closed. Default: an hour or more.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub idle_ms: Option<u64>,
}

/// Repeats idempotent requests to routes that got no response, or the status 502, 503 or 504.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Retry {
    /// Tries of one request, including the first.
    #[schemars(range(min = 1, max = ATTEMPTS_MAX))]
    pub attempts: u32,
    /// Pause before the second try, milliseconds.
    #[schemars(range(max = DELAY_MS_MAX))]
    pub delay_ms: u64,
    /// Longest pause, milliseconds.
    #[schemars(range(max = DELAY_MS_MAX))]
    pub delay_max_ms: u64,
    /// Each pause in percent of the one before: 200 doubles it.
    #[schemars(range(min = 100, max = 1_000))]
    pub multiplier_percent: u32,
    /// Whether each pause is random within its upper half.
    pub jitter: bool,
    /// Retries in percent of the requests, besides a reserve of 20 retries.
    #[schemars(range(min = 1, max = 100))]
    pub budget_percent: u32,
}

impl Default for Retry {
    fn default() -> Self {
        Retry {
            attempts: 3,
            delay_ms: 100,
            delay_max_ms: 1_000,
            multiplier_percent: 200,
            jitter: true,
            budget_percent: 20,
        }
    }
}

/// Refuses less important calls before a limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Shed {
    /// Share of the limits from which calls of the class `low` are refused, percent. Those of the
    /// class `normal` are refused halfway between this and 100.
    #[schemars(range(min = 1, max = 100))]
    pub threshold_percent: u32,
}

impl Default for Shed {
    fn default() -> Self {
        Shed {
            threshold_percent: 80,
        }
    }
}

/// Ejects tasks that fail or are slow: they get calls only if no other task can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Outliers {
    /// Consecutive calls with a status from 500, or without a response. Zero: errors eject no task.
    pub errors: u32,
    /// A task is slow if it takes this many times as long as the others. Zero: no task is slow.
    #[schemars(range(max = 1_000))]
    pub latency_factor: u32,
    /// A task that responds within this time is never slow, milliseconds.
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub latency_min_ms: u64,
    /// Duration of the first ejection, milliseconds. Each further one takes twice as long.
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub ejection_ms: u64,
    /// Longest ejection, milliseconds. A task that is back for this long begins anew.
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub ejection_max_ms: u64,
    /// Largest share of the tasks that is ejected, percent.
    #[schemars(range(min = 1, max = 99))]
    pub ejected_max_percent: u32,
}

impl Default for Outliers {
    fn default() -> Self {
        Outliers {
            errors: 5,
            latency_factor: 3,
            latency_min_ms: 100,
            ejection_ms: 30_000,
            ejection_max_ms: 300_000,
            ejected_max_percent: 50,
        }
    }
}

/// Adds an error for each key of `traffic.TABLE` whose value is outside of its range.
fn check_ranges(
    table: &str,
    keys: impl IntoIterator<Item = (&'static str, u64, RangeInclusive<u64>)>,
    faults: &mut Vec<String>,
) {
    for (key, value, range) in keys {
        if !range.contains(&value) {
            let (least, most) = range.into_inner();
            faults.push(format!(
                "`traffic.{table}.{key}` is {value}: it must be {least} to {most}"
            ));
        }
    }
}

impl Timeouts {
    pub(crate) fn check(&self, faults: &mut Vec<String>) {
        let keys = [
            ("queue_ms", self.queue_ms),
            ("connect_ms", self.connect_ms),
            ("no_task_ms", self.no_task_ms),
            ("response_ms", self.response_ms),
            ("idle_ms", self.idle_ms),
        ];
        let set = keys.map(|(key, ms)| Some((key, ms?, ANY_TIME)));
        check_ranges("timeouts", set.into_iter().flatten(), faults);
        if let (Some(idle_ms), Some(response_ms)) = (self.idle_ms, self.response_ms)
            && idle_ms <= response_ms
        {
            faults.push("`traffic.timeouts.idle_ms` must be longer than `response_ms`".to_owned());
        }
    }
}

impl Retry {
    pub(crate) fn check(&self, faults: &mut Vec<String>) {
        let keys = [
            ("attempts", self.attempts.into(), 1..=ATTEMPTS_MAX.into()),
            ("delay_max_ms", self.delay_max_ms, 0..=DELAY_MS_MAX),
            (
                "multiplier_percent",
                self.multiplier_percent.into(),
                100..=1_000,
            ),
            ("budget_percent", self.budget_percent.into(), 1..=100),
        ];
        check_ranges("retry", keys, faults);
        if self.delay_ms > self.delay_max_ms {
            faults.push("`traffic.retry.delay_ms` must be at most `delay_max_ms`".to_owned());
        }
    }
}

impl Shed {
    pub(crate) fn check(&self, faults: &mut Vec<String>) {
        let threshold = ("threshold_percent", self.threshold_percent.into(), 1..=100);
        check_ranges("shed", [threshold], faults);
    }
}

impl Outliers {
    pub(crate) fn check(&self, faults: &mut Vec<String>) {
        let share = self.ejected_max_percent.into();
        let keys = [
            ("latency_min_ms", self.latency_min_ms, ANY_TIME),
            ("ejection_ms", self.ejection_ms, ANY_TIME),
            ("ejection_max_ms", self.ejection_max_ms, ANY_TIME),
            ("ejected_max_percent", share, 1..=99),
        ];
        check_ranges("outliers", keys, faults);
        let mut fault = |text: &str| faults.push(text.to_owned());
        if self.latency_factor == 1 || self.latency_factor > 1_000 {
            fault("`traffic.outliers.latency_factor` must be 2 to 1000, or 0 to turn it off");
        }
        if self.errors == 0 && self.latency_factor == 0 {
            fault("`traffic.outliers` would eject no task: set `errors` or `latency_factor`");
        }
        if self.ejection_ms > self.ejection_max_ms {
            fault("`traffic.outliers.ejection_ms` must be at most `ejection_max_ms`");
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Spec;
    use crate::spec::Traffic;
    use serde_json::{Value, json};

    fn spec(traffic: Value) -> Spec {
        let mut spec = Spec::new("web", &["web"]);
        spec.routes = vec!["web=80".parse().unwrap()];
        spec.traffic = serde_json::from_value(traffic).unwrap();
        spec
    }

    #[test]
    fn empty_tables_have_valid_defaults_and_replace_no_task() {
        let all = spec(json!({
            "connections_max": 100, "waiting_max": 500, "timeouts": { "queue_ms": 500 },
            "retry": {}, "shed": {}, "outliers": {},
        }));
        assert_eq!(all.check(), Ok(()));
        let stored = serde_json::to_value(all.traffic).unwrap();
        assert_eq!(
            serde_json::from_value::<Traffic>(stored).unwrap(),
            all.traffic
        );
        assert!(!all.needs_rollout(&spec(json!({}))));
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for (traffic, expected) in [
            (
                json!({ "timeouts": { "connect_ms": 0 } }),
                "connect_ms` is 0",
            ),
            (json!({ "timeouts": { "queue_ms": 5 } }), "needs a queue"),
            (
                json!({ "timeouts": { "idle_ms": 5, "response_ms": 5 } }),
                "longer than",
            ),
            (json!({ "retry": { "attempts": 11 } }), "1 to 10"),
            (json!({ "retry": { "delay_ms": 1_001 } }), "at most"),
            (json!({ "retry": { "multiplier_percent": 2 } }), "100 to"),
            (json!({ "shed": {} }), "needs a limit"),
            (json!({ "shed": { "threshold_percent": 0 } }), "1 to 100"),
            (
                json!({ "outliers": { "ejected_max_percent": 100 } }),
                "1 to 99",
            ),
            (
                json!({ "outliers": { "errors": 0, "latency_factor": 0 } }),
                "eject no task",
            ),
        ] {
            let faults = spec(traffic).check().unwrap_err().join("\n");
            assert!(faults.contains(expected), "{expected}: {faults}");
        }
        let mut without_routes = spec(json!({ "retry": {} }));
        (without_routes.routes, without_routes.expose) = (Vec::new(), [80].into());
        let faults = without_routes.check().unwrap_err().join("\n");
        assert!(faults.contains("needs a route"), "{faults}");
    }
}
