//! The task that runs a manager's [`Notifier`]. Without a webhook it has no timer.

use super::deliver;
use super::notifier::{
    Duty, Notification, Notifier, Observation, TICK, Unrecorded, reports_lost_quorum,
};
use crate::Api;
use crate::cluster::managers;
use api_types::conditions::ConditionKind;
use base::sync::lock;
use base::types::{Consistency, Role};
use cluster_types::webhooks::url_secret;
use futures::future::join_all;
use manager_api::Condition;
use rt::{IoThread, IoThreads};
use state::{ClusterState, ControlCommand};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Of the log and the file. A stalled disk must not hold up the notification about it.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(api: Arc<Api>, io_threads: IoThreads, path: PathBuf) {
    if !wait_for_webhooks(&api).await {
        return;
    }
    let (io_thread, source) = (io_threads.open("webhooks"), path.clone());
    let saved = io_thread
        .run(move || load(&source))
        .await
        .unwrap_or_default();
    let mut job = Job {
        api: Arc::clone(&api),
        notifier: Notifier::default(),
        io_thread,
        path,
        saved,
    };
    job.notifier.unrecorded = job.saved.clone();
    let mut pause = api.clock.sleep(TICK);
    loop {
        pause.await;
        pause = api.clock.sleep(TICK);
        // One tick follows the removal of the last webhook, and clears its problem.
        let is_last = api.handle.cluster().webhooks.is_empty();
        if api.handle.is_loaded() {
            job.tick().await;
        }
        if is_last && !wait_for_webhooks(&api).await {
            return;
        }
    }
}

/// False if the node has stopped.
async fn wait_for_webhooks(api: &Api) -> bool {
    let mut states = api.handle.subscribe_cluster();
    states
        .wait_for(|cluster| !cluster.webhooks.is_empty())
        .await
        .is_ok()
}

struct Job {
    api: Arc<Api>,
    notifier: Notifier,
    io_thread: IoThread,
    path: PathBuf,
    /// The content of the file.
    saved: Unrecorded,
}

impl Job {
    async fn tick(&mut self) {
        let api = Arc::clone(&self.api);
        let seen = observe(&api).await;
        let cluster = api.handle.cluster();
        let notifications = self.notifier.tick(&cluster.webhooks, &seen);
        self.record().await;
        let queues: Vec<_> = notifications
            .chunk_by(|a, b| a.webhook == b.webhook)
            .collect();
        let mut sending = Vec::new();
        for &queue in &queues {
            sending.push(send(&api, &cluster, queue));
        }
        let results = join_all(sending).await;
        for (queue, results) in queues.into_iter().zip(results) {
            for (notification, result) in queue.iter().zip(results) {
                self.notifier.sent(notification, result);
            }
        }
        let mut problem = self.notifier.problem();
        if problem.is_none() && seen.duty == Duty::Leader {
            problem = lost_url(&api, &cluster).await;
        }
        lock(&api.webhooks).problem = problem;
        if !notifications.is_empty() {
            self.record().await;
        }
    }

    /// Writes changed alerts to the log, or else to the file. If both fail, they are only in
    /// memory, and a restart repeats them.
    async fn record(&mut self) {
        let handle = &self.api.handle;
        for (name, alerts) in self.notifier.unrecorded.clone() {
            let command = ControlCommand::AlertsRecord {
                webhook: name.clone(),
                alerts: alerts.into_values().collect(),
            };
            let has_leader = handle.borrow_status().leader.0 != 0;
            if !has_leader
                || handle
                    .command(&command, Some(STORAGE_TIMEOUT))
                    .await
                    .is_err()
            {
                break;
            }
            self.notifier.unrecorded.remove(&name);
        }
        if self.saved != self.notifier.unrecorded {
            let (path, alerts) = (self.path.clone(), self.notifier.unrecorded.clone());
            let saving = self.io_thread.run(move || save(&path, &alerts));
            match self.api.clock.timeout(STORAGE_TIMEOUT, saving).await {
                Ok(Ok(Err(error))) => tracing::debug!(%error, "cannot save unrecorded alerts"),
                // After a timeout the write is still queued.
                _ => self.saved.clone_from(&self.notifier.unrecorded),
            }
        }
    }
}

async fn observe(api: &Api) -> Observation {
    let status = api.handle.status();
    let mut seen = Observation {
        wall_ms: api.clock.wall_ms(),
        ..Observation::default()
    };
    if matches!(status.condition, Condition::Removed | Condition::Stopping) {
        return seen;
    }
    if status.role == Role::Leader {
        seen.duty = Duty::Leader;
        seen.conditions = managers::of_cluster(api).await.conditions;
        // After this read, the state has all that earlier leaders have recorded.
        let reading = api
            .handle
            .read_cluster(Consistency::Linearizable, Some(STORAGE_TIMEOUT));
        seen.has_quorum = reading.await.is_ok();
    } else if status.leader.0 == 0 {
        let managers = managers::ask_all(api).await;
        if reports_lost_quorum(&status.name, &managers) {
            let reached = managers
                .iter()
                .filter(|manager| manager.health.is_some())
                .count();
            let (name, all) = (&status.name, managers.len());
            let message = format!(
                "manager {name} has no leader, and reaches {reached} of {all} managers including \
                 itself: quorum is lost, or it is cut off"
            );
            seen.duty = Duty::Survivor;
            seen.conditions = vec![ConditionKind::NoLeader.of(name, message)];
        }
    }
    seen
}

/// A restore without the recovery key loses the URLs. That must show before the first outage.
async fn lost_url(api: &Api, cluster: &ClusterState) -> Option<String> {
    let names = Vec::from_iter(cluster.webhooks.keys().cloned());
    for name in names {
        if let Ok(None) = api.handle.open_secret(cluster, &url_secret(&name)).await {
            return Some(format!(
                "the URL of webhook {name} cannot be decrypted: set it again"
            ));
        }
    }
    None
}

/// Sends the notifications of one webhook in order, until one fails.
async fn send(
    api: &Api,
    cluster: &ClusterState,
    queue: &[Notification],
) -> Vec<Result<(), String>> {
    let mut results = Vec::new();
    for notification in queue {
        results.push(deliver(api, cluster, notification, SEND_TIMEOUT).await);
        if let Some(Err(error)) = results.last() {
            tracing::warn!(webhook = %notification.webhook, %error, "notification failed");
            break;
        }
    }
    results
}

/// An unreadable file counts as empty: it must not keep the manager from notifying.
#[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
fn load(path: &Path) -> Unrecorded {
    serde_json::from_slice(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

fn save(path: &Path, alerts: &Unrecorded) -> io::Result<()> {
    base::files::replace(
        path,
        &path.with_extension("new"),
        &serde_json::to_vec(alerts)?,
    )
}
