//! A flaky webhook receiver, and what it must have received given the state of the machines.
//!
//! - `outage_not_reported`: a manager was down, the disks were full or nobody led for
//!   [`REPORT_MAX`], and no such alert is firing.
//! - `alert_not_resolved`: an alert keeps firing after the repair.
//! - `notification_repeated`: a notification changes nothing, and no fault explains that.
//! - `heartbeat_wrong`: heartbeats stop although there is a leader, or go on without one.
//! - `webhook_lost`: after the faults, a test does not arrive.
//!
//! The receiver is in no partition. HTTP and TLS to it are not simulated: `ci/e2e` has them.

use super::health;
use crate::cluster::{Cluster, locked, operator};
use crate::env::task::{JoinHandle, spawn};
use crate::planted::MachineBug;
use crate::run::ending::{Attempt, Ending, Workload, eventually};
use crate::run::report::Report;
use crate::trace::{Level, Recorder};
use futures::future::LocalBoxFuture;
use madsim::time::sleep;
use rand::RngExt;
use rt::net::BoxFuture;
use scenarios::{Failure, failure};
use serde_json::Value;
use server::webhooks::{Payload, Sender};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::salt::Salted;

const ALERTS_URL: &str = "https://receiver/alerts";
const HEARTBEAT_URL: &str = "https://receiver/heartbeat";
/// 40 s until a failure fires, one failed delivery, and a margin. Also for heartbeats.
const REPORT_MAX: Duration = Duration::from_secs(80);
/// A manager that is hit this soon after a delivery may not have recorded it.
const RECORD_TIME: Duration = Duration::from_secs(15);
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// A clone is the same receiver.
#[derive(Clone)]
pub(crate) struct Receiver {
    recorder: Recorder,
    inbox: Arc<Mutex<Inbox>>,
    bug: Option<MachineBug>,
}

struct Inbox {
    rng: Salted,
    /// Whether each alert is firing, by kind and object.
    alerts: BTreeMap<(String, String), bool>,
    /// The last notification of each kind.
    received_at: BTreeMap<String, Duration>,
    heartbeat_at: Duration,
    failed_at: Option<Duration>,
    /// By the time at which each began.
    situations: BTreeMap<Duration, Situation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Situation {
    leader: Option<String>,
    stopped: Vec<String>,
    starts: u64,
    has_full_disk: bool,
}

impl Receiver {
    pub(crate) fn new(recorder: Recorder, rng: Salted, bug: Option<MachineBug>) -> Self {
        let inbox = Inbox {
            rng,
            alerts: BTreeMap::new(),
            received_at: BTreeMap::new(),
            heartbeat_at: Duration::ZERO,
            failed_at: None,
            situations: BTreeMap::new(),
        };
        Receiver {
            recorder,
            inbox: Arc::new(Mutex::new(inbox)),
            bug,
        }
    }

    /// Returns the status of the response; none if that is lost.
    fn receive(&self, url: &str, body: &str) -> Option<u16> {
        let (mut inbox, now) = (locked(&self.inbox), self.recorder.now());
        if url == HEARTBEAT_URL {
            inbox.heartbeat_at = now;
        }
        if url != ALERTS_URL {
            return Some(200);
        }
        let may_fail = inbox.failed_at.is_none_or(|at| now - at > REPORT_MAX);
        let status = match inbox.rng.random_range(0..6_u32) {
            0 if may_fail => Some(503),
            1 if may_fail => None,
            _ => Some(200),
        };
        if status != Some(503) {
            let body: Value = serde_json::from_str(body).unwrap_or_default();
            inbox.accept(&body, &self.recorder);
        }
        if status != Some(200) {
            inbox.failed_at = Some(now);
            self.recorder.sometimes("a webhook delivery failed");
            self.recorder
                .log("receiver", Level::Story, "fails a request");
        }
        status
    }
}

impl Sender for Receiver {
    fn post(&self, url: &str, payload: Payload) -> BoxFuture<'static, Result<u16, String>> {
        if self.bug == Some(MachineBug::SentTwice) {
            self.receive(url, &payload.body);
        }
        match self.receive(url, &payload.body) {
            Some(_) if self.bug == Some(MachineBug::StatusIgnored) => Box::pin(async { Ok(200) }),
            Some(status) => Box::pin(async move { Ok(status) }),
            None => Box::pin(std::future::pending()),
        }
    }
}

impl Inbox {
    fn accept(&mut self, body: &Value, recorder: &Recorder) {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (kind, mut has_changed) = (text(&body["groupLabels"]["kind"]), false);
        for alert in body["alerts"].as_array().into_iter().flatten() {
            let (object, status) = (text(&alert["labels"]["object"]), text(&alert["status"]));
            recorder.log(
                "receiver",
                Level::Story,
                format!("{status}: {kind} {object}"),
            );
            let is_firing = status == "firing";
            has_changed |= self.alerts.insert((kind.clone(), object), is_firing) != Some(is_firing);
        }
        if let Some(previous) = self.received_at.insert(kind.clone(), recorder.now())
            && !has_changed
            && !self.may_repeat(&kind, previous)
        {
            recorder.fail(failure!(
                Webhooks,
                "notification_repeated: {kind}, last sent at {previous:.1?}"
            ));
        }
    }

    /// Whether the sender may not know of the notification at `previous`.
    fn may_repeat(&self, kind: &str, previous: Duration) -> bool {
        let then = self.situations.range(..previous).next_back();
        let was_full = then.is_some_and(|(_, situation)| situation.has_full_disk);
        let mut later = self.situations.range(previous..);
        self.failed_at >= Some(previous)
            || later.any(|(began, situation)| {
                // Each loss of quorum is reported, also if the last one is not resolved yet.
                let is_new_loss = kind == "no_leader" && situation.leader.is_some();
                was_full || is_new_loss || *began < previous + RECORD_TIME
            })
    }

    fn firing(&self) -> Vec<(String, String)> {
        let firing = self.alerts.iter().filter(|(_, is_firing)| **is_firing);
        firing.map(|(key, _)| key.clone()).collect()
    }

    fn check(&mut self, situation: &Situation, recorder: &Recorder) -> Result<(), Failure> {
        let now = recorder.now();
        let current = self
            .situations
            .last_key_value()
            .filter(|(_, last)| *last == situation);
        let since = current.map_or(now, |(began, _)| *began);
        self.situations.insert(since, situation.clone());
        if now - since < REPORT_MAX {
            return Ok(());
        }
        let has_leader = situation.leader.is_some();
        if has_leader != (now - self.heartbeat_at < REPORT_MAX) {
            let last = self.heartbeat_at;
            return Err(failure!(
                Webhooks,
                "heartbeat_wrong: the last was at {last:.1?}, in {situation:?}"
            ));
        }
        let firing = self.firing();
        let require = |kind: &str, object: Option<&String>, probe: &'static str| {
            recorder.sometimes(probe);
            if firing
                .iter()
                .any(|key| key.0 == kind && object.is_none_or(|name| *name == key.1))
            {
                return Ok(());
            }
            Err(failure!(
                Webhooks,
                "outage_not_reported: no {kind} since {since:.1?}, in {situation:?}"
            ))
        };
        if !has_leader {
            return require("no_leader", None, "a webhook reported lost quorum");
        }
        for name in &situation.stopped {
            require(
                "manager_unreachable",
                Some(name),
                "a webhook reported a dead manager",
            )?;
        }
        if situation.has_full_disk {
            require("disk_full", None, "a webhook reported a full disk")?;
        }
        Ok(())
    }
}

pub(crate) struct Webhooks {
    cluster: Cluster,
    watching: JoinHandle<()>,
}

impl Webhooks {
    pub(crate) async fn start(cluster: &Cluster) -> Self {
        for line in [
            format!("webhook set ops {ALERTS_URL}"),
            format!("webhook set alive {HEARTBEAT_URL} --format heartbeat"),
        ] {
            let done = eventually(async || match operator::run(cluster, &line).await {
                (0, _) => Ok(()),
                (_, output) => Err(failure!("`{line}` fails: {output}")),
            });
            if let Err(failure) = done.await {
                cluster.recorder.fail(failure);
            }
        }
        Webhooks {
            cluster: cluster.clone(),
            watching: spawn(watch(cluster.clone())),
        }
    }
}

async fn watch(cluster: Cluster) {
    loop {
        sleep(WATCH_INTERVAL).await;
        let (members, running) = (cluster.member_names(), cluster.running_managers());
        let situation = Situation {
            leader: cluster.leader(),
            starts: members.iter().map(|name| cluster.start_count(name)).sum(),
            has_full_disk: running
                .iter()
                .any(|name| simdisk::disk(name).free_bytes() < 1 << 20),
            stopped: members
                .into_iter()
                .filter(|name| !running.contains(name))
                .collect(),
        };
        let checked = locked(&cluster.receiver.inbox).check(&situation, &cluster.recorder);
        // A dead cluster can only be silent.
        if let Err(failure) = checked
            && !running.is_empty()
        {
            return cluster.recorder.fail(failure);
        }
    }
}

impl Workload for Webhooks {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let health = health::ask(&self.cluster)
                .await
                .ok_or("no manager responds")?;
            let mut firing = locked(&self.cluster.receiver.inbox).firing();
            // Some conditions outlast the repair by design.
            for condition in &health.conditions {
                firing
                    .retain(|key| key.0 != condition.kind.info().name || key.1 != condition.object);
            }
            if firing.is_empty() {
                return Ok(());
            }
            // Each attempt lets all other workloads settle again.
            sleep(RECORD_TIME).await;
            Err(failure!(Webhooks, "alert_not_resolved: {firing:?}"))
        })
    }

    /// Most runs are too short for an alert, but the webhooks must have survived them.
    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let began = self.cluster.recorder.now();
            let (code, output) = operator::run(&self.cluster, "webhook test alive").await;
            if code != 0 || locked(&self.cluster.receiver.inbox).heartbeat_at < began {
                return Err(failure!(Webhooks, "webhook_lost: {output}"));
            }
            Ok(())
        })
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, _: &mut Report) {
        self.watching.abort();
    }
}
