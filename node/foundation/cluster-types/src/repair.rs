//! Replicated state of automatic repair: the operator's settings, and the repair in progress.
//!
//! The leader decides (`manager::repair`). It records a repair before it changes a member, so the
//! reason is written down first, and the next leader continues the same repair.

use base::types::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Shortest time after which a voter counts as down: an election and a restart must fit.
pub const DOWN_AFTER_MS_MIN: u64 = 10_000;
pub const SPARES_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RepairState {
    /// Null while automatic repair is off.
    pub settings: Option<RepairSettings>,
    /// The repair in progress.
    pub current: Option<Repair>,
    /// When the last repair ended that was not cancelled.
    pub last_ended_ms: Option<u64>,
    /// Why the leader does not start or continue a repair that is due.
    pub blocked: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepairSettings {
    /// A voter is replaced when no manager has reached it for this time. At least 10,000.
    pub down_after_ms: u64,
    /// Time from the end of a repair until the next one may start.
    pub pause_ms: u64,
    /// Learners that may become voters, the preferred one first. At most eight.
    pub spares: Vec<NodeId>,
}

/// The replacement of a voter by a spare.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Repair {
    pub failed: NodeId,
    pub failed_name: String,
    pub spare: NodeId,
    pub spare_name: String,
}

/// What the leader records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairChange {
    Start(Repair),
    /// The failed voter was replaced. With a reason, it stays in the cluster as a learner.
    Complete {
        kept: Option<String>,
    },
    /// The voters are as before, for this reason.
    Cancel(String),
    Blocked(Option<String>),
}

impl RepairState {
    /// Until when the disruption budget allows no further repair.
    pub fn paused_until_ms(&self) -> Option<u64> {
        let pause_ms = self.settings.as_ref()?.pause_ms;
        Some(self.last_ended_ms?.saturating_add(pause_ms))
    }

    pub fn is_paused(&self, now_ms: u64) -> bool {
        self.paused_until_ms().is_some_and(|until| now_ms < until)
    }
}
