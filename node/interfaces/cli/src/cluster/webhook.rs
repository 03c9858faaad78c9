//! `webhook`: sets, lists, tests and removes the receivers of notifications.

use crate::args::one_of;
use crate::{CommandOutput, Context, Error, table};
use api_types::Call;
use api_types::operations::{ListWebhooks, RemoveWebhook, SetWebhook, TestWebhook};
use api_types::params::WEBHOOK;
use api_types::webhooks::{WebhookFormat, WebhookInfo, WebhookRequest};
use clap::Subcommand;
use client::remote::Remote;

const FORMATS: &[&str] = &["alertmanager", "slack", "ntfy", "heartbeat"];

#[derive(Clone, Debug, Subcommand)]
pub enum Webhook {
    /// Create or replace a webhook
    #[command(after_help = "\
Examples:
  seaworthy webhook set phone https://ntfy.sh/my-secret-topic --format ntfy --failures-only
  pass show slack-hook | seaworthy webhook set chat - --format slack --cluster-name prod
  seaworthy webhook set alive https://hc-ping.com/my-check --format heartbeat

A notification is sent when a `cluster health` condition starts (after 30 seconds for a failure, or
2 minutes for a warning) and when it is resolved. The heartbeat format sends a request every minute
while the cluster has quorum.")]
    Set {
        /// Name of the webhook
        name: String,
        /// URL of the receiver, which is stored as a secret; - for standard input
        url: String,
        /// Payload format
        #[arg(long, default_value = "alertmanager", value_parser = one_of::<WebhookFormat>(FORMATS))]
        format: WebhookFormat,
        /// Send only failures, not warnings
        #[arg(long)]
        failures_only: bool,
        /// Cluster name to use in notifications [default: the cluster ID]
        #[arg(long, value_name = "NAME")]
        cluster_name: Option<String>,
    },
    /// List webhooks, without their URLs
    #[command(visible_alias = "list")]
    Ls,
    /// Send a test notification from a manager
    Test {
        /// Name of the webhook
        name: String,
    },
    /// Remove a webhook
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Name of the webhook
        name: String,
    },
}

pub(crate) async fn run(
    verb: Webhook,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    match verb {
        Webhook::Set {
            name,
            mut url,
            format,
            failures_only,
            cluster_name,
        } => {
            if url == "-" {
                url = String::from_utf8_lossy(&context.read("-")?)
                    .trim()
                    .to_owned();
            }
            let body = WebhookRequest {
                url,
                format,
                failures_only,
                cluster_name,
            };
            let text =
                format!("webhook {name} set; check it with: seaworthy webhook test {name}\n");
            let call = Call::<SetWebhook>::new().with(&WEBHOOK, name).body(&body);
            Ok(CommandOutput::new(remote.send(call).await?, text))
        }
        Webhook::Ls => {
            let (answer, json) = remote.call(Call::<ListWebhooks>::new()).await?;
            let header = [
                "name",
                "format",
                "sends",
                "cluster",
                "firing",
                "undelivered",
            ];
            let text = table::table(&header, answer.webhooks.into_iter().map(row));
            Ok(CommandOutput::new(json, text))
        }
        Webhook::Test { name } => {
            let call = Call::<TestWebhook>::new().with(&WEBHOOK, name.clone());
            let (tested, json) = remote.call(call).await?;
            let manager = &tested.manager;
            let text = match &tested.failure {
                None => format!("webhook {name} accepted a test from manager {manager}\n"),
                Some(reason) => format!(
                    "webhook {name} failed on manager {manager}: {reason}\n\
                     check its URL and format, and that the machine can reach the receiver\n"
                ),
            };
            Ok(CommandOutput::of_check(
                json,
                text,
                tested.failure.is_none(),
            ))
        }
        Webhook::Rm { name } => {
            let text = format!("webhook {name} removed\n");
            let call = Call::<RemoveWebhook>::new().with(&WEBHOOK, name);
            Ok(CommandOutput::new(remote.send(call).await?, text))
        }
    }
}

fn row(webhook: WebhookInfo) -> Vec<String> {
    let sends = match webhook.settings.format {
        WebhookFormat::Heartbeat => "heartbeats",
        _ if webhook.settings.failures_only => "failures",
        _ => "failures, warnings",
    };
    vec![
        webhook.name,
        webhook.settings.format.to_string(),
        sends.to_owned(),
        webhook.settings.cluster_name,
        webhook.firing.to_string(),
        webhook.undelivered.to_string(),
    ]
}
