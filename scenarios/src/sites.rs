//! Scenarios with two clusters: a primary and its standby.

use crate::Span;
use serde::{Deserialize, Serialize};

/// Two sites, each as `cluster` describes it. Incidents replace `step`, `workload` and
/// `cluster.duration_s`. After each one, the faults end, an operator lets a fenced site rejoin, and
/// both sites must become equal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sites {
    /// Share of seeds (0 to 1) in mode `lease`. The others use `manual`.
    pub lease_share: f64,
    /// One-way delay between the sites, milliseconds.
    pub delay_ms: Span,
    /// The incidents in order. A seed chooses one of each list.
    pub incidents: Vec<Vec<Incident>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Incident {
    /// A planned failover.
    Switch,
    /// During a planned failover, the link fails in one or both directions.
    CutDuringSwitch,
    /// During a planned failover, the leaders of both sites crash.
    CrashesDuringSwitch,
    /// All managers of the primary lose power, and the failover is forced.
    PrimaryLost,
    /// The primary keeps its clients but loses the link, and the failover is forced.
    PrimaryCutOff,
    /// The standby is off until the primary has compacted its history.
    StandbyFarBehind,
    /// The same, and the primary is lost during the full copy.
    PrimaryLostDuringCopy,
    /// Both sites lose power, and start in any order.
    BothRestart,
}
