//! Webhooks for health conditions, and the alerts that each has received or still has to receive.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const WEBHOOKS_MAX: usize = 16;
/// Maximum number of unresolved alerts of one webhook.
pub const ALERTS_MAX: usize = 256;

/// The name of the internal secret with a webhook's URL.
pub fn url_secret(webhook: &str) -> String {
    format!("_webhook-{webhook}")
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub settings: WebhookSettings,
    /// The index of the entry that last set it.
    pub version: u64,
    /// By [`Alert::key`].
    pub alerts: BTreeMap<String, Alert>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WebhookSettings {
    pub format: WebhookFormat,
    /// Whether warnings are left out.
    pub failures_only: bool,
    /// What notifications call the cluster. Unlike its id, this survives a restore.
    pub cluster_name: String,
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum WebhookFormat {
    /// The JSON that Alertmanager sends to its webhook receivers.
    #[default]
    Alertmanager,
    /// JSON with a `text` field, for Slack's incoming webhooks and compatible ones.
    Slack,
    /// Plain text with title and priority, for an ntfy topic.
    Ntfy,
    /// No alerts, but an empty request every minute while the cluster has quorum.
    Heartbeat,
}

/// One occurrence of a health condition. It has its own texts, so that a manager of another
/// version can resolve it without knowing its kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub kind: String,
    pub object: String,
    /// The name of its section in the handbook.
    pub name: String,
    pub is_failure: bool,
    pub message: String,
    pub advice: String,
    pub started_ms: u64,
    /// None while it is firing.
    pub ended_ms: Option<u64>,
    /// Whether the receiver has accepted it in its current state, firing or resolved.
    pub is_delivered: bool,
}

impl Alert {
    /// The same for all occurrences of a condition.
    pub fn key(&self) -> String {
        format!("{}/{}", self.kind, self.object)
    }
}

impl Webhook {
    /// Stores the new state of an alert, or forgets it once its end is delivered.
    ///
    /// A manager that could not write reports its alerts late. The last writer wins, which at worst
    /// repeats a notification. But it must not remove a later occurrence, whose end would be lost.
    pub fn record(&mut self, alert: &Alert) {
        let key = alert.key();
        let known = self.alerts.get(&key).map(|known| known.started_ms);
        if alert.ended_ms.is_some() && alert.is_delivered {
            if known == Some(alert.started_ms) {
                self.alerts.remove(&key);
            }
        } else if known.is_some() || self.alerts.len() < ALERTS_MAX {
            self.alerts.insert(key, alert.clone());
        }
    }
}
