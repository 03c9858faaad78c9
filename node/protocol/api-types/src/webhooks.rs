//! Webhooks, which are notified when a health condition begins or ends.

use crate::header::ReadHeader;
pub use cluster_types::webhooks::{WebhookFormat, WebhookSettings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = WebhookRequest::example())]
pub struct WebhookRequest {
    /// An HTTP or HTTPS URL, optionally with `user:password@`. It is stored encrypted, and never
    /// returned.
    pub url: String,
    #[serde(default)]
    pub format: WebhookFormat,
    /// Whether warnings are left out.
    #[serde(default)]
    pub failures_only: bool,
    /// What notifications call the cluster. Default: its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
}

impl WebhookRequest {
    fn example() -> Self {
        WebhookRequest {
            url: "https://alerts.example.com/hook".to_owned(),
            ..WebhookRequest::default()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WebhooksAnswer {
    /// Sorted by name.
    pub webhooks: Vec<WebhookInfo>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookInfo {
    pub name: String,
    #[serde(flatten)]
    pub settings: WebhookSettings,
    /// The number of unresolved alerts.
    pub firing: u64,
    /// The number of firing or resolved notifications that the receiver has not accepted yet.
    pub undelivered: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookTested {
    /// The manager that sent the test.
    pub manager: String,
    /// Null if the receiver has accepted it.
    pub failure: Option<String>,
}
