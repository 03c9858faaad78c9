//! The degradation level, feature switches, and the admitted share of a service's calls.

use crate::header::ReadHeader;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::policy::DegradationLevel;

/// Sets the share of a service's traffic that the proxies admit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = AdmitRequest { percent: 50 })]
pub struct AdmitRequest {
    /// 0 rejects all new requests, 100 admits all.
    #[schemars(range(max = 100))]
    pub percent: u32,
}

/// Sets the degradation level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = DegradationRequest { level: DegradationLevel::Normal })]
pub struct DegradationRequest {
    pub level: DegradationLevel,
}

/// Switches a feature, or all features of a category, on or off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = FeatureRequest { name: "search".to_owned(), is_category: false, enabled: false })]
pub struct FeatureRequest {
    #[schemars(pattern(service::check::NAME_PATTERN))]
    pub name: String,
    /// Whether `name` is that of a category.
    #[serde(default)]
    pub is_category: bool,
    pub enabled: bool,
}

/// The degradation level and the feature switches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwitchesInfo {
    pub level: DegradationLevel,
    /// The services whose traffic the level restricts.
    pub degraded: Vec<DegradedService>,
    /// The features that services name, and those that are off. Every other feature is on.
    pub features: Vec<FeatureInfo>,
    /// The categories that are off.
    pub categories_off: Vec<String>,
}

/// A service that receives less traffic because of the degradation level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DegradedService {
    pub service: String,
    /// Share of its traffic that the level admits.
    pub admitted_percent: u32,
}

/// A feature and its switch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FeatureInfo {
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub category: Option<String>,
    /// False if the feature or its category is off.
    pub enabled: bool,
    /// The services that name it, for themselves or for a route.
    pub services: Vec<String>,
}

/// Response with the degradation level and the feature switches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwitchesAnswer {
    #[serde(flatten)]
    pub switches: SwitchesInfo,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}
