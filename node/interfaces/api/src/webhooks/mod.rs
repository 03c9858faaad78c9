//! Webhooks: notifications when a health condition begins and ends, and heartbeats.
//!
//! Reading order: `notifier`, which decides, and is pure; `payload`, the formats; `job`, which
//! feeds the notifier and delivers for it. The routes are here. Requests leave through a
//! [`Sender`], which the binary and the simulator provide.
//!
//! A URL is a secret: no response, error or log line contains a part of one.

mod job;
mod notifier;
mod payload;
#[cfg(test)]
mod tests;

pub use payload::Payload;

use crate::Api;
use crate::server::request::{ApiRequest, invalid, not_found};
use api_types::header::WriteHeader;
use api_types::params::WEBHOOK;
use api_types::webhooks::{WebhookInfo, WebhookRequest, WebhookTested, WebhooksAnswer};
use base::error::Error;
use base::sync::lock;
use cluster_types::webhooks::{Alert, Webhook, WebhookFormat, WebhookSettings, url_secret};
use notifier::Notification;
use rt::IoThreads;
use rt::net::BoxFuture;
use state::{ClusterState, ControlCommand};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

const URL_BYTES_MAX: usize = 2_048;
/// Of both requests of a test. Clients wait five seconds by default.
const TEST_TIMEOUT: Duration = Duration::from_secs(4);

/// An HTTP client for servers outside the cluster.
pub trait Sender: Send + Sync {
    /// Sends one POST request, and returns the status of its response. It follows no redirect, and
    /// needs no timeout. An error must not contain a part of the URL.
    fn post(&self, url: &str, payload: Payload) -> BoxFuture<'static, Result<u16, String>>;
}

/// The notifications of a manager. They are off until [`Notifications::start`].
pub struct Notifications {
    pub(crate) api: Arc<Api>,
    pub(crate) io_threads: IoThreads,
}

impl Notifications {
    /// Call it at most once. `file` keeps the alerts that cannot be written to the log.
    pub fn start(&self, sender: Arc<dyn Sender>, file: PathBuf) {
        lock(&self.api.webhooks).sender = Some(sender);
        let job = job::run(Arc::clone(&self.api), self.io_threads.clone(), file);
        self.api.dialer.tasks.spawn(job);
    }
}

/// What the job shares with requests.
#[derive(Default)]
pub(crate) struct Shared {
    sender: Option<Arc<dyn Sender>>,
    /// Why this manager's deliveries keep failing.
    pub(crate) problem: Option<String>,
}

pub(crate) async fn set(call: ApiRequest) -> Result<WriteHeader, Error> {
    let (name, handle) = (call.required(&WEBHOOK), &call.api.handle);
    let body: WebhookRequest = call.parse_object().map_err(|error| {
        // The parser's message could quote the URL.
        let (line, column) = (error.line(), error.column());
        invalid(format!(
            "the request body is not the JSON of a webhook (line {line}, column {column})"
        ))
        .hint("GET /openapi.json has the schema of every route")
    })?;
    service::check::name("the webhook's name", &name).map_err(invalid)?;
    if let Some(cluster_name) = &body.cluster_name {
        service::check::name("the cluster's name", cluster_name).map_err(invalid)?;
    }
    if body.failures_only && body.format == WebhookFormat::Heartbeat {
        return Err(invalid(
            "a heartbeat has no alerts: leave out `failures_only`",
        ));
    }
    check_url(&body.url)?;
    let cluster_id = handle.status().cluster_id;
    let settings = WebhookSettings {
        format: body.format,
        failures_only: body.failures_only,
        cluster_name: body.cluster_name.unwrap_or_else(|| cluster_id.to_string()),
    };
    // The data key may have been rotated a moment ago.
    call.newest_cluster().await?;
    let url = Zeroizing::new(body.url.into_bytes());
    let url = handle.seal_secret(&url_secret(&name), 1, &url).await?;
    call.commit(ControlCommand::WebhookSet {
        name,
        settings,
        url,
    })
    .await
}

pub(crate) async fn list(call: ApiRequest) -> Result<WebhooksAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let webhooks = cluster.webhooks.iter();
    let webhooks = webhooks
        .map(|(name, webhook)| info(name, webhook))
        .collect();
    Ok(WebhooksAnswer { webhooks, fresh })
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = call.required(&WEBHOOK);
    call.commit(ControlCommand::WebhookRemove { name }).await
}

pub(crate) async fn test(call: ApiRequest) -> Result<WebhookTested, Error> {
    let (name, api) = (call.required(&WEBHOOK), &call.api);
    let cluster = call.newest_cluster().await?;
    let Some(webhook) = cluster.webhooks.get(&name) else {
        let names = cluster.webhooks.keys().map(String::as_str);
        return Err(not_found("webhook", &name, names));
    };
    let (manager, now_ms) = (api.options.name.clone(), api.clock.wall_ms());
    let deadline = api.clock.now().plus(TEST_TIMEOUT);
    let mut notification = Notification {
        webhook: name,
        settings: webhook.settings.clone(),
        alerts: vec![Alert {
            kind: "test".to_owned(),
            object: manager.clone(),
            name: "SeaworthyTest".to_owned(),
            message: format!("this is a test from manager {manager}"),
            advice: "nothing to do".to_owned(),
            started_ms: now_ms,
            ..Alert::default()
        }],
    };
    let mut result = deliver(api, &cluster, &notification, TEST_TIMEOUT).await;
    if result.is_ok() && webhook.settings.format == WebhookFormat::Alertmanager {
        // Otherwise the receiver would keep an open incident.
        notification.alerts[0].ended_ms = Some(now_ms);
        result = deliver(
            api,
            &cluster,
            &notification,
            deadline.since(api.clock.now()),
        )
        .await;
    }
    let failure = result.err();
    Ok(WebhookTested { manager, failure })
}

fn info(name: &str, webhook: &Webhook) -> WebhookInfo {
    let alerts = || webhook.alerts.values();
    WebhookInfo {
        name: name.to_owned(),
        settings: webhook.settings.clone(),
        firing: alerts().filter(|alert| alert.ended_ms.is_none()).count() as u64,
        undelivered: alerts().filter(|alert| !alert.is_delivered).count() as u64,
    }
}

fn check_url(url: &str) -> Result<(), Error> {
    let is_valid = url.parse::<http::Uri>().is_ok_and(|url| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.host().is_some_and(|host| !host.is_empty())
    });
    if is_valid && url.len() <= URL_BYTES_MAX {
        return Ok(());
    }
    let hint = format!("use http://HOST/PATH or https://HOST/PATH, up to {URL_BYTES_MAX} bytes");
    Err(invalid("the webhook's URL is not valid").hint(hint))
}

/// One attempt. It needs neither a leader nor a write.
async fn deliver(
    api: &Api,
    cluster: &ClusterState,
    notification: &Notification,
    timeout: Duration,
) -> Result<(), String> {
    match api
        .clock
        .timeout(timeout, post(api, cluster, notification))
        .await
    {
        Ok(Ok(200..=299)) => Ok(()),
        Ok(Ok(status)) => Err(format!("the receiver responded with status {status}")),
        Ok(Err(reason)) => Err(reason),
        Err(_) => Err("the receiver did not respond in time".to_owned()),
    }
}

async fn post(
    api: &Api,
    cluster: &ClusterState,
    notification: &Notification,
) -> Result<u16, String> {
    let sender = lock(&api.webhooks).sender.clone();
    let sender = sender.ok_or("this copy of the cluster sends no notifications")?;
    let secret = url_secret(&notification.webhook);
    let opened = api.handle.open_secret(cluster, &secret).await;
    let (_, url) = opened
        .map_err(|error| error.message)?
        .ok_or("its URL cannot be decrypted: set the webhook again")?;
    let posting = sender.post(
        &String::from_utf8_lossy(&url),
        payload::render(notification),
    );
    posting.await
}
