//! Upgrades: the feature level of the cluster, and restarts of nodes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The path at which a worker accepts the request of a manager to restart.
pub const WORKER_RESTART_PATH: &str = "/v1/restart";

/// Raises the feature level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = UpgradeRequest::default())]
pub struct UpgradeRequest {
    /// The new level; if absent or zero, the highest one that a manager reads.
    pub level: u32,
    /// Only check whether the level could be raised.
    pub dry_run: bool,
}

/// The feature level was raised, or could be raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeAnswer {
    /// The level before the request.
    pub before: u32,
    /// The new level.
    pub feature_level: u32,
}

/// The node stops now and starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestartAnswer {
    /// Always true: otherwise the response is an error.
    pub restarting: bool,
}
