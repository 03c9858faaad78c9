//! Commands about webhooks. Their URLs are internal secrets.

use super::ClusterState;
use super::records::Key;
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use cluster_types::webhooks::{Alert, WEBHOOKS_MAX, WebhookFormat, WebhookSettings, url_secret};
use fleet::secret::Version;

impl ClusterState {
    pub(super) fn set_webhook(
        &mut self,
        name: &str,
        settings: &WebhookSettings,
        url: &Version,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if !self.webhooks.contains_key(name) && self.webhooks.len() >= WEBHOOKS_MAX {
            let message =
                format!("the cluster has {WEBHOOKS_MAX} webhooks, the maximum: remove one first");
            return refuse(Refusal::Conflict, message);
        }
        self.set_internal_secret(&url_secret(name), Some(url), at)?;
        let webhook = self.webhooks.or_default(name.to_owned());
        webhook.settings = settings.clone();
        webhook.version = at.index;
        if settings.format == WebhookFormat::Heartbeat {
            webhook.alerts.clear();
        }
        // The URL may lead to another receiver, which knows none of them.
        for alert in webhook.alerts.values_mut() {
            alert.is_delivered = false;
        }
        self.mark_dirty(Key::Webhook(name.to_owned()));
        let message = format!("webhook {name} set, with format {}", settings.format);
        self.emit("webhook.updated", message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn remove_webhook(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if !self.webhooks.contains_key(name) {
            let name = name.escape_debug();
            let message = format!("there is no webhook `{name}`: list them with `webhook ls`");
            return refuse(Refusal::NotFound, message);
        }
        self.set_internal_secret(&url_secret(name), None, at)?;
        self.webhooks.remove(name);
        self.mark_dirty(Key::Webhook(name.to_owned()));
        self.emit("webhook.removed", format!("webhook {name} removed"), at);
        Ok(CommandResult::Nothing)
    }

    /// For a restored cluster. If it runs beside the original, its heartbeats would hide the death
    /// of that one. If it replaces the original, the monitor reports that they are missing.
    pub(super) fn remove_heartbeats(&mut self, at: EntryContext) {
        let webhooks = self.webhooks.clone();
        for (name, webhook) in &webhooks {
            if webhook.settings.format == WebhookFormat::Heartbeat {
                let removed = self.remove_webhook(name, at);
                debug_assert!(removed.is_ok());
            }
        }
    }

    pub(super) fn record_alerts(&mut self, name: &str, alerts: &[Alert]) -> CommandResult {
        if let Some(webhook) = self.webhooks.get_mut(name)
            && webhook.settings.format != WebhookFormat::Heartbeat
        {
            for alert in alerts {
                webhook.record(alert);
            }
            self.mark_dirty(Key::Webhook(name.to_owned()));
        }
        CommandResult::Nothing
    }
}
