//! Scenarios with two clusters: a primary and its standby.

use crate::Span;
use serde::{Deserialize, Serialize};

/// Two sites, each as `cluster` describes it. Incidents replace `workload` and
/// `cluster.duration_s`. After each one, its faults end, an operator lets a fenced site rejoin, and
/// both sites must become equal. Steps add faults of disks and clocks, each at one of the sites.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sites {
    /// Share of seeds (0 to 1) in mode `lease`. The others use `manual`.
    pub lease_share: f64,
    /// One-way delay between the sites, milliseconds.
    pub delay_ms: Span,
    /// Whether a third cluster follows one of the two sites. It has faults of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follower: bool,
    /// Whether the pair has a witness. Then the mode is always `lease`.
    #[serde(default)]
    pub witness: bool,
    /// Whether the standby follows topics, which clients on both sites write to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub topics: bool,
    /// With a witness: the limit for the loss of an automatic failover. Without it there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_max_s: Option<u64>,
    /// Length of an outage that needs no failover. The lease lasts 4 s.
    #[serde(default = "outage_default")]
    pub outage_s: Span,
    /// `site.copy_bytes_per_s` in every manager's configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_bytes_per_s: Option<u64>,
    /// The incidents in order. A seed chooses one of each list.
    pub incidents: Vec<Vec<Incident>>,
}

fn outage_default() -> Span {
    Span {
        low: 8.0,
        high: 10.0,
    }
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
    /// The primary keeps its clients but loses the link, and the failover is forced. A witness
    /// restarts meanwhile.
    PrimaryCutOff,
    /// The standby is off until the primary has compacted its history.
    StandbyFarBehind,
    /// The same, and the primary is lost during the full copy.
    PrimaryLostDuringCopy,
    /// The standby is off until the primary has compacted its history, and then gets a backup.
    StandbySeeded,
    /// An operator follows the runbook for an emergency failover (N-S5), with a dead primary.
    RunbookPrimaryDead,
    /// The same with a primary that responds.
    RunbookPrimaryAlive,
    /// The link fails, and an operator follows the runbook for a split brain (N-S2).
    RunbookSplitBrain,
    /// Both sites lose power, and start in any order.
    BothRestart,
    /// The standby gets the next version and its feature level, then the primary does.
    Upgrade,
    /// The witness is off for an outage.
    WitnessLost,
    /// The witness loses its disk, and an operator pairs the sites with its new token.
    WitnessDiskLost,
    /// An operator removes the pair on the primary, and pairs the sites again after an outage.
    PairRemoved,
    /// The link fails when the primary has yielded. The witness tells it that it may continue.
    LinkLostAfterYield,
    /// The witness is removed, and added again on the primary only. Then the link fails, and the
    /// failover is forced.
    WitnessHalfAdded,
    /// The standby is off for an outage, and the witness restarts meanwhile.
    StandbyLost,
    /// The link between the sites fails for an outage. Both reach the witness.
    LinkLost,
    /// All links between the sites and the witness fail for an outage. No site accepts writes.
    AllLinksLost,
    /// The primary keeps its clients but reaches neither standby nor witness. Nobody intervenes.
    PrimaryIsolated,
    /// All managers of the primary lose power. Nobody intervenes.
    PrimaryFails,
    /// All but one of them do. Nobody intervenes.
    PrimaryLosesMajority,
    /// The link fails for an outage, then the primary. The failover must be left to the operator.
    PrimaryLostWhileBehind,
    /// Primary and witness lose power, and the failover is forced without the witness.
    PrimaryAndWitnessLost,
    /// A service is created and removed again and again, while nothing else changes.
    ServiceFlaps,
}
