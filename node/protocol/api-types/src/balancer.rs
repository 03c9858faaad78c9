//! The settings for an external load balancer.

use crate::header::ReadHeader;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use worker_protocol::balancer::{Balancer, HEALTH_PORT, parse_range};

/// Replaces the settings for an external load balancer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = BalancerRequest::default())]
pub struct BalancerRequest {
    /// Null removes them.
    pub settings: Option<Balancer>,
}

/// The settings for an external load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BalancerResponse {
    /// Absent if there is none.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "base::tolerant::read"
    )]
    pub settings: Option<Balancer>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}
