//! Limits for the connections to the published ports of a service. Each worker applies them to the
//! connections that it forwards.

use crate::is_default;
use crate::resilience::{Outliers, Retry, Shed, Timeouts};
use crate::routes::Route;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Limits for the connections to published ports. They apply to each worker by itself, and a change
/// replaces no tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Traffic {
    /// Connections at the same time. Zero: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub connections_max: u32,
    /// Connections of one client's address at the same time, with those that wait. Calls by name
    /// do not count. Zero: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_address_max: u32,
    /// Connections that may wait when a limit is reached. All others are closed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub waiting_max: u32,
    /// New connections per second. Zero: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rate_max: u32,
    /// New connections at once, after a time with fewer than `rate_max`. Zero: as many as in one
    /// second.
    #[serde(default, skip_serializing_if = "is_default")]
    pub burst_max: u32,
    /// Closes connections immediately while no task can serve them. Without a breaker they wait for
    /// a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub breaker: Option<Breaker>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeouts: Timeouts,
    /// Without it, an idempotent request is repeated only if its connection fails: twice, at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// Without it, all classes of calls are refused only at the limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shed: Option<Shed>,
    /// Without it, no task is ejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outliers: Option<Outliers>,
    /// Share of new connections for tasks of the current version while others still run, percent.
    /// Default: no distinction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 100))]
    pub current_percent: Option<u32>,
}

/// When a task gets no connections because others have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Breaker {
    /// Consecutive failures after which it opens: the task gets no connections.
    #[schemars(range(min = 1))]
    pub failures: u32,
    /// How long it stays open, milliseconds.
    #[schemars(range(min = 1, max = crate::check::TIME_MS_MAX))]
    pub open_ms: u64,
    /// Connections at the same time that then test the task.
    #[schemars(range(min = 1))]
    pub probes: u32,
    /// Successful tests after which it closes. One failure opens it again.
    #[schemars(range(min = 1))]
    pub successes: u32,
}

impl Default for Breaker {
    fn default() -> Self {
        Breaker {
            failures: 5,
            open_ms: 30_000,
            probes: 3,
            successes: 3,
        }
    }
}

impl Traffic {
    /// These settings, but with the limits for connections of `other`.
    pub fn with_limits_of(self, other: &Traffic) -> Traffic {
        Traffic {
            connections_max: other.connections_max,
            per_address_max: other.per_address_max,
            waiting_max: other.waiting_max,
            rate_max: other.rate_max,
            burst_max: other.burst_max,
            shed: other.shed,
            ..self
        }
    }

    /// Adds the errors of the tables in [`crate::resilience`].
    pub(crate) fn check_tables(&self, routes: &[Route], faults: &mut Vec<String>) {
        self.timeouts.check(faults);
        self.retry.inspect(|retry| retry.check(faults));
        self.shed.inspect(|shed| shed.check(faults));
        self.outliers.inspect(|outliers| outliers.check(faults));
        let mut fault = |text: &str| faults.push(text.to_owned());
        if self.timeouts.queue_ms.is_some() && self.waiting_max == 0 {
            fault("`traffic.timeouts.queue_ms` needs a queue: set `traffic.waiting_max`");
        }
        if self.retry.is_some() && routes.is_empty() {
            fault("`traffic.retry` needs a route: only HTTP requests can be retried");
        }
        if self.shed.is_some() && self.connections_max == 0 && self.rate_max == 0 {
            fault("`traffic.shed` needs a limit: set `traffic.connections_max` or `rate_max`");
        }
    }

    /// Adds all errors, one sentence each.
    pub(crate) fn check(&self, is_reachable: bool, faults: &mut Vec<String>) {
        let mut fault = |text: &str| faults.push(text.to_owned());
        if *self != Traffic::default() && !is_reachable {
            fault("`traffic` needs a port: add one to `ports` or `expose`, or remove `traffic`");
        }
        if self.waiting_max > 0 && self.connections_max == 0 && self.rate_max == 0 {
            fault(
                "`traffic.waiting_max` needs a limit: set `traffic.connections_max` or `rate_max`",
            );
        }
        if self.burst_max > 0 && self.rate_max == 0 {
            fault("`traffic.burst_max` needs a rate: set `traffic.rate_max`");
        }
        if self.current_percent.is_some_and(|percent| percent > 100) {
            fault("`traffic.current_percent` must be 0 to 100");
        }
        let Some(breaker) = self.breaker else { return };
        if breaker.failures == 0 || breaker.probes == 0 || breaker.successes == 0 {
            fault(
                "`traffic.breaker` has a zero: `failures`, `probes` and `successes` must be 1 or more",
            );
        }
        if breaker.open_ms == 0 || breaker.open_ms > crate::check::TIME_MS_MAX {
            fault("`traffic.breaker.open_ms` must be 1 or more, and at most a year");
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Spec;
    use crate::spec::{Port, Traffic};

    #[test]
    fn limits_without_effect_are_refused() {
        let mut spec = Spec::new("web", &["web"]);
        spec.traffic = Traffic {
            burst_max: 5,
            waiting_max: 7,
            ..Traffic::default()
        };
        let faults = spec.check().unwrap_err().join("\n");
        for part in ["needs a port", "waiting_max", "burst_max"] {
            assert!(faults.contains(part), "{part}: {faults}");
        }
        spec.ports = vec![Port {
            host: 80,
            ..Port::default()
        }];
        spec.traffic.rate_max = 10;
        assert_eq!(spec.check(), Ok(()));
        assert!(!spec.needs_rollout(&Spec {
            traffic: Traffic::default(),
            ..spec.clone()
        }));
    }
}
