//! The priority of calls and services.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Priority under overload. Lower classes are refused first.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// Refused first.
    Low,
    /// The default.
    #[default]
    Normal,
    /// Never shed.
    Critical,
}
