//! What managers report of services and workers, and the scheduler decides on.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Availability of a worker, as set by operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    /// Accepts tasks.
    #[default]
    Active,
    /// Its tasks move to other workers.
    Drain,
}

/// Phase of a rollout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// No rollout yet.
    #[default]
    None,
    /// Replaces tasks step by step.
    Running,
    /// Waits for an operator.
    Paused,
    /// Every slot has the new version.
    Completed,
    /// Returns to the previous version.
    RollingBack,
    /// Every slot has the previous version.
    RolledBack,
}

/// An operator lets in only a part of the calls to a service. It is no part of the specification,
/// so updates and rollbacks keep it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AdmittedShare {
    pub percent: u32,
    /// When it was set, milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// During a gradual resume: the share at which that began. An abort returns to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_from_percent: Option<u32>,
}
