//! Quotas of Kafka clients.

use crate::header::ReadHeader;
pub use access::Quota;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// Replaces the quota of a user and client. Without any rate, removes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = QuotaRequest { requests_per_s: NonZeroU64::new(500), ..QuotaRequest::default() })]
pub struct QuotaRequest {
    /// The user of the API keys. Absent: the default for each user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Only clients with this `client.id`. The quota of their user applies, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub produce_bytes_per_s: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch_bytes_per_s: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<NonZeroU64>,
}

impl From<QuotaRequest> for Quota {
    fn from(request: QuotaRequest) -> Quota {
        Quota {
            user: request.user,
            client: request.client,
            produce_bytes_per_s: request.produce_bytes_per_s,
            fetch_bytes_per_s: request.fetch_bytes_per_s,
            requests_per_s: request.requests_per_s,
        }
    }
}

/// All quotas, by user and client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotasAnswer {
    pub quotas: Vec<Quota>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}
