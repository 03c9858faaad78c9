//! Decides which notifications a manager sends. Pure: its only clock is the number of ticks.
//!
//! The leader notifies. It writes each alert to the log before it sends it, and again once the
//! receiver has accepted it. So the next leader repeats only what was in flight, and resolves
//! whatever the receiver may have seen.
//!
//! The worst outages are those in which nothing can be written. Sending therefore never depends on
//! the write: changes that the log has not accepted stay here, override the replicated state, and
//! are written when that is possible again.

use api_types::cluster::ManagerHealth;
use api_types::conditions::{ConditionKind as Kind, HealthCondition, Severity, Subject};
use base::map::PersistentMap;
use cluster_types::webhooks::{ALERTS_MAX, Alert, Webhook, WebhookFormat, WebhookSettings};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const TICK: Duration = Duration::from_secs(10);
/// A condition fires when it was present at this many ticks: a failure after 30 s, a warning after
/// 2 min. They need not be consecutive, or a flapping condition would never fire.
pub(super) const FAILURE_TICKS: u64 = 4;
pub(super) const WARNING_TICKS: u64 = 13;
/// A condition has ended when it was absent at this many consecutive ticks.
pub(super) const RESOLVE_TICKS: u64 = 6;
const HEARTBEAT_TICKS: u64 = 6;
const BACKOFF_TICKS_MAX: u64 = 12;
/// After this many consecutive failures, a webhook is a health condition itself.
const FAILURES_REPORTED: u32 = 3;
/// Further objects with the same condition wait for a free slot.
pub(super) const ALERTS_PER_KIND_MAX: usize = 20;
/// Per webhook and tick, because chat services limit the rate.
const NOTIFICATIONS_MAX: usize = 4;
const MESSAGE_CHARS_MAX: usize = 300;

/// Changed alerts that are not in the log yet, by webhook and [`Alert::key`].
pub(super) type Unrecorded = BTreeMap<String, BTreeMap<String, Alert>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Duty {
    /// Another manager notifies.
    #[default]
    Idle,
    /// Reports all conditions.
    Leader,
    /// Reports only that it has no leader: its state may be stale, and it may be the one that is
    /// cut off. The next leader resolves that.
    Survivor,
}

/// The input of a tick.
#[derive(Default)]
pub(super) struct Observation {
    pub(super) duty: Duty,
    /// Whether a quorum has just confirmed this manager's leadership.
    pub(super) has_quorum: bool,
    /// The worst first.
    pub(super) conditions: Vec<HealthCondition>,
    /// Only for the timestamps of alerts.
    pub(super) wall_ms: u64,
}

/// One request to a webhook.
#[derive(Clone, Debug)]
pub(super) struct Notification {
    pub(super) webhook: String,
    pub(super) settings: WebhookSettings,
    /// All alerts of one kind, at least one of them undelivered. Empty for a heartbeat.
    pub(super) alerts: Vec<Alert>,
}

#[derive(Default)]
pub(super) struct Notifier {
    pub(super) unrecorded: Unrecorded,
    tick: u64,
    duty: Duty,
    /// The conditions of the last [`RESOLVE_TICKS`], and those of firing alerts; by key.
    recent: BTreeMap<String, Sighting>,
    /// By webhook.
    attempts: BTreeMap<String, Attempts>,
}

#[derive(Clone, Copy)]
struct Sighting {
    /// At how many ticks the condition was present.
    count: u64,
    last_tick: u64,
    first_ms: u64,
    last_ms: u64,
}

#[derive(Default)]
struct Attempts {
    /// Of the webhook. A new one gets a new attempt at once.
    version: u64,
    next_tick: u64,
    failures: u32,
    last_error: String,
}

impl Notifier {
    /// Returns what to send, grouped by webhook. The caller first tries to write
    /// [`Notifier::unrecorded`].
    pub(super) fn tick(
        &mut self,
        webhooks: &PersistentMap<String, Webhook>,
        seen: &Observation,
    ) -> Vec<Notification> {
        self.tick += 1;
        self.recent
            .retain(|_, sighting| self.tick - sighting.last_tick <= RESOLVE_TICKS);
        self.unrecorded
            .retain(|name, _| webhooks.contains_key(name));
        self.attempts.retain(|name, attempts| {
            webhooks
                .get(name)
                .is_some_and(|webhook| webhook.version == attempts.version)
        });
        if self.duty != seen.duty {
            self.duty = seen.duty;
            self.attempts.clear();
            // Counts go on, or a flapping quorum would never fire. But a new leader has not yet
            // seen that anything was absent.
            if seen.duty == Duty::Leader {
                for sighting in self.recent.values_mut() {
                    sighting.last_tick = self.tick - 1;
                }
            }
        }
        if seen.duty == Duty::Idle {
            return Vec::new();
        }
        let lasting = self.observe(seen);
        let mut notifications = Vec::new();
        for (name, webhook) in webhooks {
            let groups = if webhook.settings.format == WebhookFormat::Heartbeat {
                Vec::from_iter(seen.has_quorum.then(Vec::new))
            } else {
                undelivered_groups(self.update(name, webhook, &lasting, seen))
            };
            let attempts = self.attempts.entry(name.clone()).or_default();
            attempts.version = webhook.version;
            if attempts.next_tick <= self.tick {
                notifications.extend(groups.into_iter().map(|alerts| Notification {
                    webhook: name.clone(),
                    settings: webhook.settings.clone(),
                    alerts,
                }));
            }
        }
        notifications
    }

    /// Takes the result of a notification of this tick.
    pub(super) fn sent(&mut self, notification: &Notification, result: Result<(), String>) {
        let name = &notification.webhook;
        let is_heartbeat = notification.settings.format == WebhookFormat::Heartbeat;
        let attempts = self.attempts.entry(name.clone()).or_default();
        if let Err(error) = result {
            let pause_max = if is_heartbeat {
                HEARTBEAT_TICKS
            } else {
                BACKOFF_TICKS_MAX
            };
            attempts.next_tick = self.tick + 2_u64.saturating_pow(attempts.failures).min(pause_max);
            attempts.failures = attempts.failures.saturating_add(1);
            attempts.last_error = error;
            return;
        }
        attempts.failures = 0;
        if is_heartbeat {
            attempts.next_tick = self.tick + HEARTBEAT_TICKS;
        }
        for alert in notification
            .alerts
            .iter()
            .filter(|alert| !alert.is_delivered)
        {
            self.change(
                name,
                Alert {
                    is_delivered: true,
                    ..alert.clone()
                },
            );
        }
    }

    /// The message of [`Kind::WebhookFails`].
    pub(super) fn problem(&self) -> Option<String> {
        let failing = self
            .attempts
            .iter()
            .filter(|(_, attempts)| attempts.failures >= FAILURES_REPORTED);
        let reasons: Vec<String> = failing
            .map(|(name, attempts)| format!("webhook {name} is failing: {}", attempts.last_error))
            .collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Returns an alert for each present condition that has lasted long enough.
    fn observe(&mut self, seen: &Observation) -> Vec<Alert> {
        let (mut lasting, tick) = (Vec::new(), self.tick);
        for condition in &seen.conditions {
            let mut alert = alert_of(condition);
            let sighting = self.sighting(alert.key(), seen.wall_ms);
            if sighting.count > 0 && sighting.last_tick == tick {
                continue; // A second message about the same object.
            }
            sighting.count += 1;
            (sighting.last_tick, sighting.last_ms) = (tick, seen.wall_ms);
            alert.started_ms = sighting.first_ms;
            let needed = if alert.is_failure {
                FAILURE_TICKS
            } else {
                WARNING_TICKS
            };
            if sighting.count >= needed {
                lasting.push(alert);
            }
        }
        lasting
    }

    /// An unknown condition counts as just seen, so a new leader waits before it resolves one.
    fn sighting(&mut self, key: String, wall_ms: u64) -> &mut Sighting {
        self.recent.entry(key).or_insert(Sighting {
            count: 0,
            last_tick: self.tick,
            first_ms: wall_ms,
            last_ms: wall_ms,
        })
    }

    /// Fires and resolves the alerts of a webhook, and returns all of them.
    fn update(
        &mut self,
        name: &str,
        webhook: &Webhook,
        lasting: &[Alert],
        seen: &Observation,
    ) -> BTreeMap<String, Alert> {
        let is_leader = seen.duty == Duty::Leader;
        let mut alerts = if is_leader {
            webhook.alerts.clone()
        } else {
            BTreeMap::new()
        };
        alerts.extend(self.unrecorded.get(name).cloned().unwrap_or_default());
        alerts.retain(|_, alert| alert.ended_ms.is_none() || !alert.is_delivered);
        for new in lasting
            .iter()
            .filter(|alert| alert.is_failure || !webhook.settings.failures_only)
        {
            let fires = match alerts.get(&new.key()) {
                Some(known) => known.ended_ms.is_some(),
                None => has_room(&alerts, new),
            };
            if fires {
                alerts.insert(new.key(), new.clone());
                self.change(name, new.clone());
            }
        }
        for alert in alerts
            .values_mut()
            .filter(|alert| is_leader && alert.ended_ms.is_none())
        {
            let tick = self.tick;
            let sighting = self.sighting(alert.key(), seen.wall_ms);
            if is_hidden(alert, &seen.conditions) {
                (sighting.last_tick, sighting.last_ms) = (tick, seen.wall_ms);
            } else if tick - sighting.last_tick >= RESOLVE_TICKS {
                alert.ended_ms = Some(sighting.last_ms.max(alert.started_ms));
                alert.is_delivered = false;
                self.change(name, alert.clone());
            }
        }
        alerts
    }

    fn change(&mut self, webhook: &str, alert: Alert) {
        let changes = self.unrecorded.entry(webhook.to_owned()).or_default();
        if changes.len() >= 2 * ALERTS_MAX {
            // This at worst repeats their ends.
            changes.retain(|_, alert| alert.ended_ms.is_none() || !alert.is_delivered);
        }
        changes.insert(alert.key(), alert);
    }
}

/// Whether the manager `name`, which knows no leader, is the one to report that.
///
/// If a manager that it reaches has a leader, that leader reports. Otherwise the one with the
/// newest state does, and the next one too if its deliveries fail. Managers that cannot reach each
/// other all report.
pub(super) fn reports_lost_quorum(name: &str, managers: &[ManagerHealth]) -> bool {
    let mut candidates = Vec::new();
    for manager in managers {
        let Some(health) = &manager.health else {
            continue;
        };
        let has = |kind: Kind| {
            health
                .conditions
                .iter()
                .any(|condition| condition.kind == kind)
        };
        if has(Kind::NoLeader) {
            if manager.name == name || !has(Kind::WebhookFails) {
                candidates.push((Reverse(health.applied_index), manager.name.as_str()));
            }
        } else if !has(Kind::ManagerNotReady) && !has(Kind::ManagerFailed) {
            return false;
        }
    }
    candidates
        .into_iter()
        .min()
        .is_some_and(|(_, first)| first == name)
}

fn alert_of(condition: &HealthCondition) -> Alert {
    Alert {
        kind: condition.kind.info().name.to_owned(),
        object: condition.object.clone(),
        name: condition.alert.clone(),
        // Requests still work, but a disk that corrupts data cannot wait until the morning.
        is_failure: condition.severity == Severity::Failure || condition.kind == Kind::Corruption,
        message: condition.message.chars().take(MESSAGE_CHARS_MAX).collect(),
        advice: condition.next.clone(),
        ..Alert::default()
    }
}

/// Warnings leave room for failures, and those for the late alerts of survivors.
fn has_room(alerts: &BTreeMap<String, Alert>, new: &Alert) -> bool {
    let limit = if new.is_failure {
        ALERTS_MAX - ALERTS_PER_KIND_MAX
    } else {
        ALERTS_MAX / 2
    };
    let of_kind = alerts.values().filter(|alert| alert.kind == new.kind);
    alerts.len() < limit && of_kind.count() < ALERTS_PER_KIND_MAX
}

/// Whether the only node that could report the alert's condition is down. A full disk has not
/// been fixed just because its machine has stopped responding.
fn is_hidden(alert: &Alert, conditions: &[HealthCondition]) -> bool {
    let outage = match Kind::ALL.iter().find(|kind| kind.info().name == alert.kind) {
        Some(Kind::WorkerDiskFull | Kind::WorkerDiskLow | Kind::WorkerDegraded) => Kind::WorkerDown,
        Some(kind) if kind.info().subject == Subject::Storage => Kind::ManagerUnreachable,
        _ => return false,
    };
    conditions
        .iter()
        .any(|condition| condition.kind == outage && condition.object == alert.object)
}

/// The alerts of each kind that has something to deliver, failures first.
fn undelivered_groups(alerts: BTreeMap<String, Alert>) -> Vec<Vec<Alert>> {
    let mut groups: BTreeMap<(bool, String), Vec<Alert>> = BTreeMap::new();
    for alert in alerts.into_values() {
        groups
            .entry((!alert.is_failure, alert.kind.clone()))
            .or_default()
            .push(alert);
    }
    groups
        .into_values()
        .filter(|group| group.iter().any(|alert| !alert.is_delivered))
        .take(NOTIFICATIONS_MAX)
        .collect()
}
