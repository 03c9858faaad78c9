//! The body and the headers of a notification in each format. Pure.

use super::notifier::Notification;
use crate::cluster::conditions::rough;
use cluster_types::webhooks::{Alert, WebhookFormat};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::time::{Duration, UNIX_EPOCH};

/// Where the package installs it. The Prometheus rules have the same links.
const HANDBOOK: &str = "file:///usr/share/seaworthy/operate/handbook/alerts.md";
/// Discord's Slack-compatible hooks take 2,000 characters, and ntfy 4,096 bytes.
const LINES_BYTES_MAX: usize = 1_500;
/// Alertmanager's `endsAt` of a firing alert.
const NEVER: &str = "0001-01-01T00:00:00Z";
/// RFC 3339 has no later times.
const YEAR_9999_MS: u64 = 253_402_300_799_000;

#[derive(Clone, Debug, Default)]
pub struct Payload {
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
}

pub(super) fn render(notification: &Notification) -> Payload {
    let Some(first) = notification.alerts.first() else {
        return Payload::default();
    };
    // People read only what has changed.
    let changed = Vec::from_iter(
        notification
            .alerts
            .iter()
            .filter(|alert| !alert.is_delivered),
    );
    let (state, priority, tag) = if changed.iter().all(|alert| alert.ended_ms.is_some()) {
        ("RESOLVED", "low", "white_check_mark")
    } else if first.is_failure {
        ("FAILURE", "high", "rotating_light")
    } else {
        ("WARNING", "default", "warning")
    };
    let (what, cluster) = (
        first.kind.replace('_', " "),
        &notification.settings.cluster_name,
    );
    let title = format!("[{state}] {what} (Seaworthy cluster {cluster})");
    match notification.settings.format {
        WebhookFormat::Alertmanager => json_payload(&alertmanager(notification, first)),
        WebhookFormat::Slack => {
            // A task's error message must not become a mention or a link.
            let text = text(&changed).replace('&', "&amp;");
            let text = text.replace('<', "&lt;").replace('>', "&gt;");
            json_payload(&json!({ "text": format!("*{title}*\n{text}") }))
        }
        WebhookFormat::Ntfy => Payload {
            headers: vec![
                ("content-type", "text/plain; charset=utf-8".to_owned()),
                ("x-title", title),
                ("x-priority", priority.to_owned()),
                ("x-tags", tag.to_owned()),
            ],
            body: text(&changed),
        },
        WebhookFormat::Heartbeat => Payload::default(),
    }
}

fn json_payload(body: &Value) -> Payload {
    Payload {
        headers: vec![("content-type", "application/json".to_owned())],
        body: body.to_string(),
    }
}

fn text(alerts: &[&Alert]) -> String {
    let mut text = String::new();
    for (shown, alert) in alerts.iter().enumerate() {
        let line = match alert.ended_ms {
            None => format!("{}\nNext: {}\n", alert.message, alert.advice),
            Some(ended_ms) => {
                let lasted = rough(ended_ms.saturating_sub(alert.started_ms) / 1_000);
                format!("Resolved after {lasted}: {}\n", alert.message)
            }
        };
        if text.len() + line.len() > LINES_BYTES_MAX {
            text += &format!(
                "And {} more: seaworthy cluster health\n",
                alerts.len() - shown
            );
            break;
        }
        text += &line;
    }
    if let Some(alert) = alerts.first() {
        text += &format!("Handbook: {}", handbook(alert));
    }
    text
}

/// Version 4 of the webhook payload, grouped by kind. As in Alertmanager, it has all alerts of the
/// group, and the group is resolved only when they all are.
fn alertmanager(notification: &Notification, first: &Alert) -> Value {
    let (cluster, kind) = (&notification.settings.cluster_name, &first.kind);
    let status = |is_firing: bool| if is_firing { "firing" } else { "resolved" };
    let severity = if first.is_failure {
        "critical"
    } else {
        "warning"
    };
    let common =
        json!({ "alertname": first.name, "cluster": cluster, "kind": kind, "severity": severity });
    let annotations = |alert: &Alert| {
        json!({
            "summary": alert.message,
            "description": format!("Next: {}", alert.advice),
            "runbook_url": handbook(alert),
        })
    };
    let mut alerts = Vec::new();
    for alert in &notification.alerts {
        let mut labels = common.clone();
        if !alert.object.is_empty() {
            labels["object"] = json!(alert.object);
        }
        let digest = Sha256::digest(format!("{cluster}/{}", alert.key()));
        alerts.push(json!({
            "status": status(alert.ended_ms.is_none()),
            "labels": labels,
            "annotations": annotations(alert),
            "startsAt": time(alert.started_ms),
            "endsAt": alert.ended_ms.map_or(NEVER.to_owned(), time),
            "generatorURL": "",
            "fingerprint": base16ct::lower::encode_string(&digest[..8]),
        }));
    }
    let (common_labels, common_annotations) = match alerts.as_slice() {
        [only] => (only["labels"].clone(), annotations(first)),
        _ => (common, json!({ "runbook_url": handbook(first) })),
    };
    json!({
        "version": "4",
        "groupKey": format!("{{}}:{{cluster=\"{cluster}\", kind=\"{kind}\"}}"),
        "truncatedAlerts": 0,
        "status": status(notification.alerts.iter().any(|alert| alert.ended_ms.is_none())),
        "receiver": notification.webhook,
        "groupLabels": { "alertname": first.name, "cluster": cluster, "kind": kind },
        "commonLabels": common_labels,
        "commonAnnotations": common_annotations,
        "externalURL": "",
        "alerts": alerts,
    })
}

fn handbook(alert: &Alert) -> String {
    format!("{HANDBOOK}#{}", alert.name.to_lowercase())
}

fn time(unix_ms: u64) -> String {
    let since_epoch = Duration::from_millis(unix_ms.min(YEAR_9999_MS));
    humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch).to_string()
}
