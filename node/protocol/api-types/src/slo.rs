//! Latency, error budgets, and the roots of cascades.

use base::types::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::latency::Histogram;
use service::slo::{Slo, Tally};

/// The outcomes of the requests to one service, through one worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CallOutcomes {
    /// Requests that completed since the proxy started. Bad ones are errors.
    pub ended: Tally,
    /// Requests that were rejected because of an admitted share, the degradation level or a
    /// feature.
    pub switched_off: u64,
    /// Requests with a response, since the proxy started.
    pub latency: Histogram,
    /// The same for the last five minutes.
    pub recent_latency: Histogram,
    pub tasks: Vec<TaskOutcomes>,
    /// Absent if the service has no objective.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub budget: Option<BudgetCounts>,
}

/// The requests that one task has received, without those that could not connect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskOutcomes {
    pub task: TaskId,
    /// Bad ones got a status from 500, or no response to an HTTP request that waited for a second.
    /// They count also if another task made up for them.
    pub attempts: Tally,
    pub latency: Histogram,
}

/// What one proxy has counted for an objective.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BudgetCounts {
    pub slo: Slo,
    /// Differs when the proxy has begun to count anew.
    pub count_id: u64,
    /// For how long the worker's proxies have counted, milliseconds.
    pub counted_ms: u64,
    /// The requests of this count.
    pub total: Tally,
    /// The requests in the window of the objective.
    pub window: Tally,
    /// The requests of the last five minutes, the last hour, and the last six hours.
    pub recent: [Tally; 3],
}

/// Request latency percentiles, estimated from a histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Percentiles {
    pub p50_us: u64,
    pub p95_us: u64,
    pub p99_us: u64,
}

impl Percentiles {
    /// Absent without requests.
    pub fn of(latency: &Histogram) -> Option<Self> {
        Some(Percentiles {
            p50_us: latency.percentile_us(50)?,
            p95_us: latency.percentile_us(95)?,
            p99_us: latency.percentile_us(99)?,
        })
    }
}

/// The error budget of a service, from the counts of all workers that were read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBudget {
    pub service: String,
    pub slo: Slo,
    /// The requests in the window of the objective.
    pub window: Tally,
    /// The part of the window for which all these workers have counted, milliseconds.
    pub covered_ms: u64,
    /// Negative if the budget is overspent.
    pub left_percent: f64,
    /// For the last five minutes, the last hour and the last six hours: the share of bad requests,
    /// divided by the allowed share. At 1, the budget lasts exactly for its window.
    pub burn_rates: [f64; 3],
}

/// A failing service that calls no other failing one, except in a cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CascadeRoot {
    pub service: String,
    /// How it fails.
    pub reason: String,
    /// The shortest chain of calls to it from the service that was asked about, with both ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub path: Vec<String>,
    /// Failing services that it calls and that call it, directly or not. Each may be the root.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cycle: Vec<String>,
}

impl std::fmt::Display for CascadeRoot {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "root cause of failing requests: {}", self.service)?;
        if self.path.len() > 1 {
            write!(out, " ({})", self.path.join(" -> "))?;
        }
        write!(out, ": {}", self.reason)?;
        if !self.cycle.is_empty() {
            write!(out, "; it fails in a cycle with {}", self.cycle.join(", "))?;
        }
        Ok(())
    }
}
