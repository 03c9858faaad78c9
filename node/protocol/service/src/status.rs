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

/// Longest time for which a worker delays its machine's shutdown while its tasks move.
pub const HANDOVER_MS_MAX: u64 = 60_000;

/// Part of the explanation of a task that keeps running until its replacement is ready.
pub const REPLACEMENT_MESSAGE: &str = "its replacement ";

/// Whether a worker could start a version of a service without delay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// The worker has not reported a result yet.
    #[default]
    Pending,
    Ready,
    /// The worker retries.
    Failed(String),
    /// A retry on this worker is unlikely to help.
    Rejected(String),
}

impl Readiness {
    pub fn error(&self) -> Option<&str> {
        match self {
            Readiness::Failed(error) | Readiness::Rejected(error) => Some(error),
            Readiness::Pending | Readiness::Ready => None,
        }
    }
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
